//! Converts a sheet of a spreadsheet (xlsx, ods) to CSV, using cached values and ignoring display formats.

use calamine::{Data, ExcelDateTime, Ods, Reader, Xlsx};
use quick_xml::events::{BytesStart, Event};
use quipu_calc::render::write_csv_text;
use std::io::{self, BufReader, Read, Seek, Write};
use zip::ZipArchive;

/// The largest sheet that spreadsheet programs write.
const ROWS_MAX: u32 = 1 << 20;
const COLUMNS_MAX: u32 = 1 << 14;
/// Memory of a cell of an ods sheet, empty or not, while the sheet is read.
const CELL_BYTES: u64 = 64;
const SECONDS_A_DAY: f64 = 86_400.0;

/// Takes the row, the column and the value of a cell.
type CellSink<'s> = &'s mut dyn FnMut(u32, u32, &Data) -> io::Result<()>;

fn damaged(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("it is a ZIP archive, like a spreadsheet, but damaged: {error}"))
}

/// Writes the sheet with this name or number, or else the first. Returns a note if it chose the first of several.
pub(super) fn sheet_to_csv(
    mut file: impl Read + Seek,
    wanted: Option<&str>,
    bytes_max: u64,
    out: impl Write,
) -> io::Result<Option<String>> {
    let is_ods = check_archive(&mut file, bytes_max)?;
    file.rewind()?;
    if is_ods {
        let mut book = Ods::new(file).map_err(damaged)?;
        let (name, note) = choose(&book.sheet_names(), wanted)?;
        let sheet = book.worksheet_range(&name).map_err(damaged)?;
        let (top, left) = sheet.start().unwrap_or_default();
        write_cells(out, |tell| {
            sheet.used_cells().try_for_each(|(row, column, value)| tell(top + row as u32, left + column as u32, value))
        })?;
        return Ok(note);
    }
    let mut book = Xlsx::new(file).map_err(damaged)?;
    let (name, note) = choose(&book.sheet_names(), wanted)?;
    write_cells(out, |tell| {
        let mut cells = book.worksheet_cells_reader(&name).map_err(damaged)?;
        while let Some(cell) = cells.next_cell().map_err(damaged)? {
            let ((row, column), value) = (cell.get_position(), Data::from(cell.get_value().clone()));
            if value != Data::Empty {
                tell(row, column, &value)?;
            }
        }
        Ok(())
    })?;
    Ok(note)
}

/// Refuses an archive that is not a spreadsheet or is too large when decompressed. Returns whether it is ods.
fn check_archive(file: impl Read + Seek, bytes_max: u64) -> io::Result<bool> {
    let mut archive = ZipArchive::new(file).map_err(damaged)?;
    let [is_ods, is_xlsx] = ["content.xml", "xl/workbook.xml"].map(|name| archive.index_for_name(name).is_some());
    if !(is_ods || is_xlsx) {
        return Err(io::Error::other(
            "it is a ZIP archive, not a spreadsheet (xlsx, ods); unpack it, or save it as a spreadsheet",
        ));
    }
    let too_large =
        || io::Error::other(format!("unpacked it takes more than {bytes_max} bytes (limits.sheet_bytes_max)"));
    let mut room = bytes_max;
    for entry in 0..archive.len() {
        // The sizes that an archive declares need not be true.
        let mut entry = archive.by_index(entry).map_err(damaged)?.take(room.saturating_add(1));
        room = room.checked_sub(io::copy(&mut entry, &mut io::sink()).map_err(damaged)?).ok_or_else(too_large)?;
    }
    if is_ods && expanded_bytes(archive.by_name("content.xml").map_err(damaged)?)? > bytes_max {
        return Err(too_large());
    }
    Ok(is_ods)
}

/// Estimates the memory of ods sheets, in which a few bytes can repeat a cell a billion times.
fn expanded_bytes(content: impl Read) -> io::Result<u64> {
    let count = |tag: &BytesStart<'_>, name: &str| match tag.try_get_attribute(name).map_err(damaged)? {
        Some(attribute) => attribute.value.parse::<u32>().map(f64::from).map_err(damaged),
        None => Ok(1.0),
    };
    let (mut xml, mut buffer) = (quick_xml::Reader::from_reader(BufReader::new(content)), Vec::new());
    // Floats don't overflow. The end of the cell at hand, how often it repeats, and the end of all cells with values.
    let ([mut row, mut column, mut down, mut across, mut height, mut width], mut bytes) = ([0.0_f64; 6], 0.0);
    loop {
        buffer.clear();
        let event = xml.read_event_into(&mut buffer).map_err(damaged)?;
        let (Event::Start(tag) | Event::Empty(tag)) = &event else {
            match event {
                Event::Eof => return Ok((bytes + height * width * CELL_BYTES as f64) as u64),
                Event::End(tag) if tag.name().0 == "table:table" => {
                    bytes += height * width * CELL_BYTES as f64;
                    [row, across, height, width] = [0.0; 4];
                }
                Event::End(_) => {}
                text => bytes += text.len() as f64 * down * across,
            }
            continue;
        };
        match tag.name().0 {
            "table:table-row" => {
                down = count(tag, "table:number-rows-repeated")?.max(1.0);
                (row, column, across) = (row + down, 0.0, 0.0);
            }
            "table:table-cell" | "table:covered-table-cell" => {
                across = count(tag, "table:number-columns-repeated")?;
                column += across;
                if tag.contains("office:") || tag.contains("table:formula") {
                    (height, width) = (row, width.max(column));
                    bytes += tag.len() as f64 * down * across;
                } else {
                    across = 0.0;
                }
            }
            _ => bytes += count(tag, "text:c")? * down * across,
        }
    }
}

fn choose(names: &[String], wanted: Option<&str>) -> io::Result<(String, Option<String>)> {
    let (text, all) = (wanted.unwrap_or("1"), names.join(", "));
    let by_number = || names.get(text.parse::<usize>().ok()?.checked_sub(1)?);
    let name = names.iter().find(|name| Some(name.as_str()) == wanted).or_else(by_number);
    let name = name.ok_or_else(|| io::Error::other(format!("it has no sheet {text:?}; --sheet takes one of {all}")))?;
    let note = format!("its first sheet is read; --sheet takes one of {all}");
    Ok((name.clone(), (wanted.is_none() && names.len() > 1).then_some(note)))
}

/// Writes the cells that `each` yields in row order; it is called twice. Empty rows become blank lines.
fn write_cells(mut out: impl Write, mut each: impl FnMut(CellSink<'_>) -> io::Result<()>) -> io::Result<()> {
    let (mut left, mut right, mut last) = (u32::MAX, 0, None);
    each(&mut |row, column, _| {
        let fits = row < ROWS_MAX && column < COLUMNS_MAX && last < Some((row, column));
        (left, right, last) = (left.min(column), right.max(column), Some((row, column)));
        if fits { Ok(()) } else { Err(damaged("a cell is out of order")) }
    })?;
    let commas = |from: u32, to: u32| ",".repeat((to - from) as usize);
    let mut at: Option<(u32, u32)> = None;
    each(&mut |row, column, value| {
        let between = match at.replace((row, column)) {
            Some((same, before)) if same == row => commas(before, column),
            Some((above, end)) => commas(end, right) + &"\n".repeat((row - above) as usize) + &commas(left, column),
            None => "\n".repeat(row as usize) + &commas(left, column),
        };
        let mut bytes = between.into_bytes();
        let text = cell_text(value);
        // An empty cell is null, which has no quotes.
        if !text.is_empty() {
            write_csv_text(&mut bytes, text.as_bytes(), b',');
        }
        out.write_all(&bytes)
    })?;
    if let Some((_, end)) = at {
        writeln!(out, "{}", commas(end, right))?;
    }
    out.flush()
}

fn cell_text(value: &Data) -> String {
    match value {
        // All digits of it would look like an exact whole number.
        Data::Float(number) if number.abs() >= 1e15 => format!("{number:?}"),
        Data::DateTime(moment) => moment_text(moment),
        value => value.to_string(),
    }
}

fn moment_text(moment: &ExcelDateTime) -> String {
    // The first day of the year 10000.
    const DAYS_MAX: f64 = 2_958_466.0;
    let days = moment.as_f64();
    if moment.is_duration() {
        return ((days * SECONDS_A_DAY * 1e3).round() / 1e3).to_string();
    }
    if !(0.0..DAYS_MAX).contains(&days) {
        return format!("{days:?}");
    }
    let (year, month, day, hour, minute, second, milli) = moment.to_ymd_hms_milli();
    let fraction = if milli == 0 { String::new() } else { format!(".{milli:03}") };
    let (date, time) =
        (format!("{year:04}-{month:02}-{day:02}"), format!("{hour:02}:{minute:02}:{second:02}{fraction}"));
    match days {
        ..1.0 => time,
        _ if days.fract() == 0.0 => date,
        _ => format!("{date}T{time}"),
    }
}
