//! Converts a sheet of a spreadsheet (xlsx, ods) to CSV, using cached values and ignoring display formats.

use super::sheet_archive::{check_archive, damaged};
use calamine::{Data, DataType, Dimensions, ExcelDateTime, Ods, Reader, Sheet, SheetType, SheetVisible, Xlsx};
use quipu_calc::render::write_csv_text;
use quipu_calc::table::cell::{CellKind, classify};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Seek, Write};

/// The maximum numbers of rows and columns in a sheet that spreadsheet programs write.
const ROWS_MAX: u32 = 1 << 20;
const COLUMNS_MAX: u32 = 1 << 14;
/// The memory for the cells of an xlsx sheet between two passes. A larger sheet is parsed for each pass.
const KEPT_BYTES_MAX: usize = 64 << 20;
const SECONDS_A_DAY: f64 = 86_400.0;

/// A cell's zero-based `(row, column)` position.
type Position = (u32, u32);
/// A callback that receives the position and value of a cell, and whether it has a formula.
type CellSink<'s> = &'s mut dyn FnMut(Position, &Data, bool) -> io::Result<()>;
/// Yields the cells of a sheet in row order.
type CellSource<'s> = &'s mut dyn FnMut(CellSink<'_>) -> io::Result<()>;

/// The notes and warnings about the sheet that was read.
#[derive(Default)]
pub(super) struct SheetFacts {
    pub(super) notes: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// A message that names the sheet that was read and the other sheets. It is set only if there are several sheets
    /// and the user chose none.
    pub(super) choice: Option<String>,
    /// The name of the sheet that was read.
    name: String,
    /// The names of the other visible sheets, if the user chose none.
    other_names: Vec<String>,
    /// Warnings about numeric cells that are merged over several rows, keyed by the column's index in the CSV.
    pub(super) merged_numbers: BTreeMap<usize, String>,
}

/// Writes a sheet as CSV to `out`. `wanted` is the sheet's name or number; if `None`, the first visible sheet with
/// values is used.
pub(super) fn sheet_to_csv(
    mut file: impl Read + Seek,
    wanted: Option<&str>,
    bytes_max: u64,
    mut out: impl Write,
) -> io::Result<SheetFacts> {
    let archive = check_archive(&mut file, bytes_max)?;
    file.rewind()?;
    if let Some(mut surveys) = archive.ods {
        let mut book = Ods::new(file).map_err(damaged)?;
        let sheets = book.sheets_metadata().to_vec();
        return first_with_values(&sheets, wanted, &mut |index, name| {
            let sheet = book.worksheet_range(name).map_err(damaged)?;
            let (top, left) = sheet.start().unwrap_or_default();
            let survey = surveys.get_mut(index).map(std::mem::take).unwrap_or_default();
            let mut cells = |visit: CellSink<'_>| {
                survey.uncomputed.iter().try_for_each(|position| visit(*position, &Data::Empty, true))?;
                let mut used = sheet.used_cells();
                used.try_for_each(|(row, column, value)| visit((top + row as u32, left + column as u32), value, false))
            };
            convert(&mut cells, &survey.merged, &[], false, &mut out)
        });
    }
    let mut book = Xlsx::new(file).map_err(damaged)?;
    let sheets = book.sheets_metadata().to_vec();
    if !archive.totals.is_empty() {
        book.load_tables().map_err(damaged)?;
    }
    let mut facts = first_with_values(&sheets, wanted, &mut |_, name| {
        // Finding them takes a pass over the sheet.
        let merged = archive.may_have_merged_cells.then(|| book.merge_cells_by_sheet_name(name));
        let merged = merged.transpose().map_err(damaged)?.unwrap_or_default();
        let own = archive.totals.iter().filter(|(table, _)| book.table_names_in_sheet(name).contains(&table));
        let totals: Vec<Dimensions> = own.map(|(_, cells)| *cells).collect();
        let mut cells = |visit: CellSink<'_>| {
            let mut cells = book.worksheet_cells_reader(name).map_err(damaged)?;
            while let Some(cell) = cells.next_cell_with_formula_metadata().map_err(damaged)? {
                visit(cell.pos, &cell.value.into(), cell.formula.is_some())?;
            }
            Ok(())
        };
        convert(&mut cached(&mut cells, KEPT_BYTES_MAX), &merged, &totals, archive.wants_recalculation, &mut out)
    })?;
    facts.warnings.extend(archive.broken_sheet.map(|entry| {
        format!("the sheet in its entry {entry:?} is cut off or damaged, and may lack rows or merged cells; get a new copy of the file")
    }));
    Ok(facts)
}

/// Returns a source that reads `cells` only once, if they fit in `bytes_max`.
fn cached(cells: CellSource<'_>, bytes_max: usize) -> impl FnMut(CellSink<'_>) -> io::Result<()> {
    let (mut kept, mut bytes) = (Vec::<(Position, Data, bool)>::new(), 0);
    move |visit| {
        if !kept.is_empty() {
            return kept.iter().try_for_each(|(position, value, has_formula)| visit(*position, value, *has_formula));
        }
        cells(&mut |position, value, has_formula| {
            bytes += size_of::<(Position, Data, bool)>() + value.get_string().map_or(0, str::len);
            if bytes <= bytes_max {
                kept.push((position, value.clone(), has_formula));
            } else {
                kept = Vec::new();
            }
            visit(position, value, has_formula)
        })
    }
}

/// The result of converting a sheet: its notes and warnings and the number of columns written, or `None` if the sheet
/// has no values.
type Converted = Option<(SheetFacts, u32)>;

/// Calls `convert` with the index and name of the `wanted` sheet. If `wanted` is `None`, tries each visible sheet in
/// turn until a sheet has values.
fn first_with_values(
    sheets: &[Sheet],
    wanted: Option<&str>,
    convert: &mut dyn FnMut(usize, &str) -> io::Result<Converted>,
) -> io::Result<SheetFacts> {
    let is_hidden = |sheet: &Sheet| sheet.visible != SheetVisible::Visible;
    let worksheets = || sheets.iter().enumerate().filter(|(_, sheet)| sheet.typ == SheetType::WorkSheet);
    let listed = |(_, sheet): (_, &Sheet)| format!("{}{}", sheet.name, if is_hidden(sheet) { " (hidden)" } else { "" });
    let choice = format!("--sheet takes one of {}", worksheets().map(listed).collect::<Vec<_>>().join(", "));
    let candidates: Vec<_> = match wanted {
        Some(text) => {
            let by_name = worksheets().find(|(_, sheet)| sheet.name == text);
            let by_number = || worksheets().find(|(index, _)| text.parse() == Ok(index + 1));
            let by_other_case = || worksheets().find(|(_, sheet)| sheet.name.to_lowercase() == text.to_lowercase());
            let found = by_name.or_else(by_number).or_else(by_other_case);
            vec![found.ok_or_else(|| io::Error::other(format!("it has no sheet {text:?}; {choice}")))?]
        }
        None => worksheets().filter(|(_, sheet)| !is_hidden(sheet)).collect(),
    };
    for (tried, (index, sheet)) in candidates.iter().enumerate() {
        let Some((mut facts, columns)) = convert(*index, &sheet.name)? else { continue };
        facts.name.clone_from(&sheet.name);
        facts.other_names =
            candidates.iter().filter(|(other, _)| other != index).map(|(_, other)| other.name.clone()).collect();
        let read = format!("its sheet {:?} is read", sheet.name);
        facts.choice = (wanted.is_none() && worksheets().count() > 1).then(|| format!("{read}; {choice}"));
        if columns == 1 && tried + 1 < candidates.len() {
            facts.warnings.push(format!("{read}, which has only one column and may be a cover sheet; {choice}"));
        } else {
            facts.notes.insert(0, facts.choice.clone().unwrap_or(read));
        }
        return Ok(facts);
    }
    Err(io::Error::other(match wanted {
        Some(text) => format!("its sheet {text:?} is empty; {choice}"),
        None => format!("it has no visible sheet with values; {choice}"),
    }))
}

/// Returns a warning if one of a table's `files` has a sheet of the name that is read in another, but gives other rows.
pub(super) fn differing_sheets_warning(files: &[(&str, &SheetFacts)]) -> Option<String> {
    let read = BTreeMap::from_iter(files.iter().rev().map(|(file, sheet)| (sheet.name.as_str(), file)));
    files.iter().find_map(|(file, sheet)| {
        let (name, other) = sheet.other_names.iter().find_map(|name| read.get_key_value(name.as_str()))?;
        let own = &sheet.name;
        Some(format!(
            "the sheet {own:?} of {file} is read, but {name:?} of {other}; --sheet with a name or a number selects the \
             same sheet in every file"
        ))
    })
}

/// Formats a cell position as a spreadsheet reference such as `C2`.
fn cell_name((row, column): Position) -> String {
    let columns = std::iter::successors(Some(column), |rest| (rest / 26).checked_sub(1));
    let letters: Vec<char> = columns.map(|rest| char::from(b'A' + (rest % 26) as u8)).collect();
    format!("{}{}", String::from_iter(letters.iter().rev()), u64::from(row) + 1)
}

/// Writes a sheet's cells as CSV, omitting the cell ranges in `totals`. Writes nothing and returns `None` if the sheet
/// has no values.
fn convert(
    cells: CellSource<'_>,
    merged: &[Dimensions],
    totals: &[Dimensions],
    wants_recalculation: bool,
    out: &mut dyn Write,
) -> io::Result<Converted> {
    let total_rows: BTreeMap<u32, &Dimensions> = totals.iter().map(|area| (area.end.0, area)).collect();
    let is_total =
        |(row, column): Position| total_rows.range(row..).next().is_some_and(|(_, area)| area.contains(row, column));
    let (mut left, mut right, mut last) = (u32::MAX, 0, None);
    // `missing` tracks formulas without a cached value, and `zeros` formulas whose cached value is 0. Each holds a
    // count and the first position.
    let (mut missing, mut zeros, mut has_results) = ((0_u64, None), (0_u64, None), false);
    cells(&mut |position @ (row, column), value, has_formula| {
        let count =
            |(count, first): &mut (u64, Option<Position>)| (*count, *first) = (*count + 1, first.or(Some(position)));
        match value {
            _ if is_total(position) => return Ok(()),
            Data::Empty if has_formula => count(&mut missing),
            Data::Float(number) if has_formula && *number == 0.0 => count(&mut zeros),
            _ => has_results |= has_formula,
        }
        if *value == Data::Empty {
            return Ok(());
        }
        let fits = row < ROWS_MAX && column < COLUMNS_MAX && last < Some(position);
        (left, right, last) = (left.min(column), right.max(column), Some(position));
        if fits { Ok(()) } else { Err(damaged("a cell is out of order")) }
    })?;
    if last.is_none() {
        return Ok(None);
    }
    let mut facts = SheetFacts::default();
    let remedy = "open the file in a spreadsheet program and save it";
    let which = |count: u64, first: Position| match count {
        1 => format!("the formula in {} has", cell_name(first)),
        _ => format!("{count} formulas, first in {}, have", cell_name(first)),
    };
    if let (count, Some(first)) = missing {
        facts.warnings.push(format!("{} no stored value, which is read as null; {remedy}", which(count, first)));
    }
    if let (count, Some(first)) = zeros
        && wants_recalculation
        && !has_results
    {
        facts
            .warnings
            .push(format!("{} the stored value 0, which may be a placeholder; {remedy}", which(count, first)));
    }
    facts
        .notes
        .extend(totals.first().map(|area| format!("its totals in row {} are left out", u64::from(area.end.0) + 1)));
    let merged = merged.iter().filter(|area| area.end.0 > area.start.0).map(|area| (area.start, area.end.0)).collect();
    let mut rows =
        RowWriter { out, left, right, line: 0, row: 0, cells: BTreeMap::new(), merged, carried: BTreeMap::new() };
    // The columns that have had a text cell holding a number with separators. These columns may later be parsed with a
    // decimal comma.
    let mut spelled = BTreeSet::new();
    cells(&mut |position, value, _| {
        if *value == Data::Empty || is_total(position) {
            return Ok(());
        }
        if matches!(value, Data::Int(_) | Data::Float(_)) && rows.merged.contains_key(&position) {
            facts.merged_numbers.entry((position.1 - left) as usize).or_insert_with(|| {
                let cell = cell_name(position);
                format!("the number in {cell} is merged over several rows, and counts once for each; unmerge it to count it once")
            });
        }
        let mut field = field_of(value);
        match value {
            Data::String(text) if has_separators(text) => drop(spelled.insert(position.1)),
            // Append a zero to a float with three decimal places. If the column is parsed with a decimal comma, 1.125
            // would silently be read as 1125, whereas 1.1250 gives an error.
            Data::Float(number)
                if spelled.contains(&position.1) && number.abs() < 1e3 && field.iter().rev().nth(3) == Some(&b'.') =>
            {
                field.push(b'0');
            }
            _ => {}
        }
        rows.add(position, field)
    })?;
    rows.end_row()?;
    rows.out.flush()?;
    Ok(Some((facts, right - left + 1)))
}

/// Writes cells, which come in row order, as CSV. Empty rows become blank lines.
struct RowWriter<'o> {
    out: &'o mut dyn Write,
    /// `left` and `right` are the indexes of the first and last columns that hold a value.
    left: u32,
    right: u32,
    /// The sheet row that corresponds to the next line of the output.
    line: u32,
    /// The current row, and its fields by column.
    row: u32,
    cells: BTreeMap<u32, Vec<u8>>,
    /// Maps the first cell of each merged area to the area's last row.
    merged: BTreeMap<Position, u32>,
    /// For each column within a merged area, the area's last row and the CSV field to repeat down to that row.
    carried: BTreeMap<u32, (u32, Vec<u8>)>,
}

impl RowWriter<'_> {
    fn add(&mut self, position @ (row, column): Position, field: Vec<u8>) -> io::Result<()> {
        if row != self.row {
            self.end_row()?;
            self.row = row;
        }
        if let Some(last) = self.merged.get(&position) {
            self.carried.insert(column, (*last, field.clone()));
        }
        self.cells.insert(column, field);
        Ok(())
    }

    fn end_row(&mut self) -> io::Result<()> {
        if self.cells.is_empty() {
            return Ok(());
        }
        self.carried.retain(|_, (last, _)| *last >= self.row);
        self.out.write_all(&b"\n".repeat((self.row - self.line) as usize))?;
        for column in self.left..=self.right {
            let field = self.cells.get(&column).or_else(|| self.carried.get(&column).map(|(_, field)| field));
            self.out.write_all(field.map_or(&[], Vec::as_slice))?;
            self.out.write_all(if column == self.right { b"\n" } else { b"," })?;
        }
        self.cells.clear();
        self.line = self.row + 1;
        Ok(())
    }
}

/// Returns whether a text is a number with a comma or a point.
fn has_separators(text: &str) -> bool {
    text.contains([',', '.']) && !text.contains(char::is_alphabetic)
}

/// Returns a cell as a CSV field. A text that looks like a number is quoted, which tells inference that it is text.
fn field_of(value: &Data) -> Vec<u8> {
    let text = match value {
        // Write a large float with an exponent, because in plain digits it would look like an exact integer.
        Data::Float(number) if number.abs() >= 1e15 => format!("{number:?}"),
        Data::DateTime(moment) => moment_text(moment),
        Data::DurationIso(text) => duration_text(text).unwrap_or_else(|| text.clone()),
        Data::String(text) if matches!(classify(text.as_bytes()), CellKind::Int | CellKind::Float) => {
            return format!("\"{text}\"").into_bytes();
        }
        value => value.to_string(),
    };
    let mut field = Vec::new();
    // Leave an empty cell unquoted, so that it is read as null.
    if !text.is_empty() {
        write_csv_text(&mut field, text.as_bytes(), b',');
    }
    field
}

/// Converts an ods time such as `PT10H10M10S` to the text that xlsx gives: a time of day, or a number of seconds if it
/// is 24 hours or more.
fn duration_text(text: &str) -> Option<String> {
    let (hours, rest) = text.strip_prefix("PT")?.strip_suffix('S')?.split_once('H')?;
    let (minutes, seconds) = rest.split_once('M')?;
    let (hours, minutes, seconds) =
        (hours.parse::<u32>().ok()?, minutes.parse::<u32>().ok()?, seconds.parse::<f64>().ok()?);
    Some(match hours {
        24.. => (f64::from(hours) * 3600.0 + f64::from(minutes) * 60.0 + seconds).to_string(),
        _ if seconds.fract() == 0.0 => format!("{hours:02}:{minutes:02}:{seconds:02}"),
        _ => format!("{hours:02}:{minutes:02}:{seconds:06.3}"),
    })
}

fn moment_text(moment: &ExcelDateTime) -> String {
    // The spreadsheet serial number of the first day of the year 10000.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_parsed_again_only_beyond_the_memory_limit() {
        let sheet = Vec::from_iter((0..10).map(|row| ((row, 0), Data::String("x".repeat(100)), row % 2 == 0)));
        for (bytes_max, expected) in [(2_000, 1), (1_000, 2), (0, 2)] {
            let mut passes = 0;
            let mut cells = |visit: CellSink<'_>| {
                passes += 1;
                sheet.iter().try_for_each(|(position, value, has_formula)| visit(*position, value, *has_formula))
            };
            let mut source = cached(&mut cells, bytes_max);
            for _ in 0..2 {
                let mut seen = Vec::new();
                let mut visit = |position, value: &Data, has_formula| {
                    seen.push((position, value.clone(), has_formula));
                    Ok(())
                };
                source(&mut visit).unwrap();
                assert_eq!(seen, sheet);
            }
            drop(source);
            assert_eq!(passes, expected);
        }
    }

    #[test]
    fn ambiguous_float_in_a_decimal_comma_column_gets_a_trailing_zero() {
        let (text, number) = (Data::String("1,5".into()), Data::Float(1.125));
        let sheet = [((0, 0), &text), ((0, 1), &number), ((1, 0), &number), ((1, 1), &number)];
        let mut cells =
            |visit: CellSink<'_>| sheet.iter().try_for_each(|(position, value)| visit(*position, value, false));
        let mut csv = Vec::new();
        convert(&mut cells, &[], &[], false, &mut csv).unwrap();
        assert_eq!(String::from_utf8(csv).unwrap(), "\"1,5\",1.125\n1.1250,1.125\n");
    }
}
