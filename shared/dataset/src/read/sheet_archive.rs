//! Validates the ZIP archive of a spreadsheet, and reads the metadata that the `calamine` crate does not expose.

use calamine::Dimensions;
use quick_xml::events::{BytesStart, Event};
use std::io::{self, BufReader, Read, Seek, Write};
use zip::ZipArchive;

/// The memory in bytes of one cell of an ods sheet, empty or not, while the sheet is read.
const CELL_BYTES: u64 = 64;
/// The number of bytes that are inspected at the start of each archive entry.
const SMALL_PART_BYTES: u64 = 1 << 20;
/// The longest namespace prefix of a sheet's elements that is searched for.
const PREFIX_BYTES_MAX: usize = 64;

/// Metadata from a spreadsheet's archive, other than the cell values.
#[derive(Default)]
pub(super) struct ArchiveFacts {
    /// The merged cells and uncomputed formulas of each sheet, if the file is ods.
    pub(super) ods: Option<Vec<OdsSheet>>,
    /// The name of each xlsx table that ends with totals, with the cell range of the totals.
    pub(super) totals: Vec<(String, Dimensions)>,
    /// Whether the xlsx file sets `fullCalcOnLoad`, which asks the program that opens it to compute the formulas.
    pub(super) wants_recalculation: bool,
    /// Whether some entry has the name of the xlsx element for merged cells.
    pub(super) may_have_merged_cells: bool,
    /// The first entry with an xlsx sheet that is cut off after its cells, or whose cells end twice. `calamine`
    /// reads such a sheet in part, and refuses one that is cut off earlier.
    pub(super) broken_sheet: Option<String>,
}

/// Counts three words in the bytes that are written to it.
struct WordCounts {
    words: [String; 3],
    counts: [usize; 3],
    /// The last bytes, in which a word may begin.
    window: Vec<u8>,
}

impl WordCounts {
    fn new(words: [String; 3]) -> Self {
        Self { words, counts: [0; 3], window: Vec::new() }
    }
}

impl Write for WordCounts {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (searched, mut longest) = (self.window.len(), 0);
        self.window.extend_from_slice(bytes);
        for (word, count) in self.words.iter().zip(&mut self.counts) {
            let unsearched = &self.window[(searched + 1).saturating_sub(word.len())..];
            *count += memchr::memmem::find_iter(unsearched, word).count();
            longest = longest.max(word.len());
        }
        self.window.drain(..self.window.len().saturating_sub(longest));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct OdsSheet {
    /// Cells that are merged over several rows.
    pub(super) merged: Vec<Dimensions>,
    /// The row and column of each formula without a value.
    pub(super) uncomputed: Vec<(u32, u32)>,
}

pub(super) fn damaged(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("it is a ZIP archive, like a spreadsheet, but damaged: {error}"))
}

/// Refuses an archive that is not a spreadsheet or is too large when decompressed.
pub(super) fn check_archive(file: impl Read + Seek, bytes_max: u64) -> io::Result<ArchiveFacts> {
    let mut archive = ZipArchive::new(file).map_err(damaged)?;
    let too_large =
        || io::Error::other(format!("unpacked it takes more than {bytes_max} bytes (limits.sheet_bytes_max)"));
    let (mut bytes_left, mut facts, mut is_xlsx) = (bytes_max, ArchiveFacts::default(), false);
    let has = |archive: &ZipArchive<_>, name: &str| archive.index_for_name(name).is_some();
    if has(&archive, "xl/workbook.bin") {
        return Err(io::Error::other("it is a binary spreadsheet (xlsb); save it as xlsx"));
    }
    let is_ods = has(&archive, "content.xml") || has(&archive, "encrypted-package");
    if !(is_ods
        || has(&archive, "[Content_Types].xml")
        || has(&archive, "_rels/.rels")
        || has(&archive, "xl/workbook.xml"))
    {
        return Err(no_spreadsheet());
    }
    for entry in 0..archive.len() {
        // Measure each entry by decompressing it, because the sizes that an archive declares may be false.
        let mut entry = archive.by_index(entry).map_err(damaged)?.take(bytes_left.saturating_add(1));
        let mut start = Vec::new();
        entry.by_ref().take(SMALL_PART_BYTES).read_to_end(&mut start).map_err(damaged)?;
        // Identify each archive entry by its root XML element, because entries may have arbitrary names.
        let root = root_element(&start);
        let prefix = root.as_ref().and_then(|root| root.name().0.strip_suffix("worksheet"));
        let prefix = prefix.filter(|prefix| prefix.len() <= PREFIX_BYTES_MAX).unwrap_or_default();
        let mut words =
            WordCounts::new(["mergeCell".into(), format!("</{prefix}sheetData"), format!("</{prefix}worksheet")]);
        let bytes = io::copy(&mut start.as_slice().chain(&mut entry), &mut words).map_err(damaged)?;
        bytes_left = bytes_left.checked_sub(bytes).ok_or_else(too_large)?;
        let [merges, cell_ends, sheet_ends] = words.counts;
        facts.may_have_merged_cells |= merges > 0;
        let contains = |text: &str| String::from_utf8_lossy(&start).contains(text);
        let Some(root) = root else { continue };
        match root.name().0.rsplit(':').next() {
            Some("worksheet") if cell_ends > sheet_ends => {
                facts
                    .broken_sheet
                    .get_or_insert_with(|| String::from_utf8_lossy(entry.get_ref().name_raw()).into_owned());
            }
            Some("workbook") => (is_xlsx, facts.wants_recalculation) = (true, contains("fullCalcOnLoad=\"1\"")),
            Some("table") => facts.totals.extend(totals_of_table(&root)),
            Some("manifest") if contains("encryption-data") => {
                return Err(io::Error::other("it is protected by a password; save it without one"));
            }
            _ => {}
        }
    }
    if is_ods {
        let (bytes, sheets) = survey_ods(archive.by_name("content.xml").map_err(damaged)?)?;
        facts.ods = Some(sheets);
        return if bytes > bytes_max { Err(too_large()) } else { Ok(facts) };
    }
    if is_xlsx { Ok(facts) } else { Err(no_spreadsheet()) }
}

fn no_spreadsheet() -> io::Error {
    io::Error::other("it is a ZIP archive, not a spreadsheet (xlsx, ods); unpack it, or save it as a spreadsheet")
}

fn root_element(xml: &[u8]) -> Option<BytesStart<'_>> {
    let mut reader = quick_xml::Reader::from_reader(xml);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) | Event::Empty(tag) => return Some(tag),
            Event::Eof => return None,
            _ => {}
        }
    }
}

/// Returns the name of an xlsx table and the cells of its totals, if it has any.
fn totals_of_table(table: &BytesStart<'_>) -> Option<(String, Dimensions)> {
    let attribute = |name: &str| Some(table.try_get_attribute(name).ok()??.value.to_string());
    let rows_above_last = attribute("totalsRowCount")?.parse::<u32>().ok()?.checked_sub(1)?;
    let range = attribute("ref")?;
    let (first, last) = range.split_once(':')?;
    let (first, last) = (cell_position(first)?, cell_position(last)?);
    Some((attribute("displayName")?, Dimensions::new((last.0.checked_sub(rows_above_last)?, first.1), last)))
}

/// Returns the row and column, from 0, of a reference such as `C2`.
fn cell_position(reference: &str) -> Option<(u32, u32)> {
    let (letters, digits) = reference.split_at(reference.bytes().take_while(u8::is_ascii_uppercase).take(3).count());
    let column = letters.bytes().fold(0, |column, letter| column * 26 + u32::from(letter - b'A') + 1);
    Some((digits.parse::<u32>().ok()?.checked_sub(1)?, column.checked_sub(1)?))
}

/// Scans the content XML of an ods file. Returns the estimated memory needed to load its sheets, and each sheet's
/// merged cells and uncomputed formulas. The estimate is needed because a few bytes of XML can repeat a cell a billion
/// times.
fn survey_ods(content: impl Read) -> io::Result<(u64, Vec<OdsSheet>)> {
    let (mut sheets, mut sheet) = (Vec::new(), OdsSheet::default());
    let count = |tag: &BytesStart<'_>, name: &str| match tag.try_get_attribute(name).map_err(damaged)? {
        Some(attribute) => attribute.value.parse::<u32>().map(f64::from).map_err(damaged),
        None => Ok(1.0),
    };
    let (mut xml, mut buffer) = (quick_xml::Reader::from_reader(BufReader::new(content)), Vec::new());
    // `row` and `column` are the end of the current cell, `down` and `across` its repeat counts, and `height` and
    // `width` the extent of all cells with values. They are floats, which don't overflow.
    let ([mut row, mut column, mut down, mut across, mut height, mut width], mut bytes) = ([0.0_f64; 6], 0.0);
    loop {
        buffer.clear();
        let event = xml.read_event_into(&mut buffer).map_err(damaged)?;
        let (Event::Start(tag) | Event::Empty(tag)) = &event else {
            match event {
                Event::Eof => return Ok(((bytes + height * width * CELL_BYTES as f64) as u64, sheets)),
                Event::End(tag) if tag.name().0 == "table:table" => {
                    bytes += height * width * CELL_BYTES as f64;
                    [row, across, height, width] = [0.0; 4];
                    sheets.push(std::mem::take(&mut sheet));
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
                let start = ((row - down) as u32, column as u32);
                let spanned = count(tag, "table:number-rows-spanned")? as u32;
                if spanned > 1 {
                    sheet.merged.push(Dimensions::new(start, (start.0.saturating_add(spanned - 1), start.1)));
                }
                if tag.contains("table:formula") && !tag.contains("office:value-type") {
                    sheet.uncomputed.push(start);
                }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_counted_once_across_writes() {
        let text = "abc</x:long word>abcabc ab c</x:long word";
        for chunk_bytes in 1..=text.len() {
            let mut words = WordCounts::new(["abc", "</x:long word", "z"].map(String::from));
            text.as_bytes().chunks(chunk_bytes).for_each(|chunk| words.write_all(chunk).unwrap());
            assert_eq!(words.counts, [3, 2, 0]);
        }
    }

    #[test]
    fn sheet_without_an_end_or_with_two_ends_of_its_cells_is_broken() {
        for (sheet, is_broken) in [
            ("<worksheet><sheetData/></worksheet>\n", false),
            ("<x:worksheet><x:sheetData></x:sheetData></x:worksheet>", false),
            ("<worksheet/>", false),
            ("<worksheet><sheetData></sheetData>", true),
            ("<x:worksheet><x:sheetData></x:sheetData><x:row/></x:sheetData></x:worksheet>", true),
        ] {
            let mut archive = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
            for (name, xml) in [("xl/workbook.xml", "<workbook/>"), ("one.xml", sheet)] {
                archive.start_file(name, zip::write::SimpleFileOptions::default()).unwrap();
                archive.write_all(xml.as_bytes()).unwrap();
            }
            let facts = check_archive(archive.finish().unwrap(), 1_000).unwrap();
            assert_eq!(facts.broken_sheet.as_deref(), is_broken.then_some("one.xml"), "{sheet}");
        }
    }
}
