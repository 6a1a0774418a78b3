//! Writes one xlsx sheet. A value that a spreadsheet would change is written as text, with a warning.

use super::{EncodeError, Warn, excerpt};
use quipu_calc::calendar::{parse_date, parse_timestamp};
use quipu_spec::job::ColumnType;
use rust_xlsxwriter::{DocProperties, ExcelDateTime, Format, Workbook, XlsxError};
use std::io::{self, BufWriter, Seek, Write};
use std::ops::RangeInclusive;

const ROWS_MAX: u32 = 1 << 20;
const COLUMNS_MAX: usize = 1 << 14;
/// Spreadsheets round numbers to this many significant digits when they show or save them.
const DIGITS_MAX: usize = 15;
/// The most decimal places that a number format can have.
const PLACES_MAX: usize = 30;
/// The dates that are written as date cells: 1900-03-01 to 9999-12-31, in days since the Unix epoch. Spreadsheet
/// programs disagree about earlier dates, because Excel treats 1900 as a leap year.
const DAYS: RangeInclusive<i64> = -25_508..=2_932_896;
/// The spreadsheet serial number (day count) of 1970-01-01.
const EPOCH_SERIAL: i64 = 25_569;
const MILLISECONDS_A_DAY: i64 = 86_400_000;
/// The minimum and maximum width of a column, in characters.
const WIDTHS: RangeInclusive<usize> = 9..=60;
/// Upper bounds for estimating a cell's XML size: the bytes of its tags, and the bytes to which escaping can expand one
/// byte of text.
const TAG_BYTES_MAX: u64 = 120;
const ESCAPE_BYTES_MAX: u64 = 7;

/// What a cell holds.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Cell<'a> {
    Text(&'a str),
    Boolean(bool),
    Number(f64),
    /// A number, and how many decimal places to display.
    Decimal(f64, usize),
    /// A date as a spreadsheet serial number. `Seconds` and `Milliseconds` are serial numbers too.
    Date(f64),
    Seconds(f64),
    Milliseconds(f64),
}

impl<'a> Cell<'a> {
    /// Parses `text`, a value of type `ty` in its CSV spelling. Returns `None` if a spreadsheet cell of that type
    /// cannot hold the value exactly.
    fn typed(ty: ColumnType, text: &'a str) -> Option<Self> {
        match ty {
            ColumnType::String => Some(Self::Text(text)),
            ColumnType::Boolean => text.parse().ok().map(Self::Boolean),
            ColumnType::Float => text.parse().ok().filter(|x: &f64| x.is_normal() || *x == 0.0).map(Self::Number),
            ColumnType::Int | ColumnType::Decimal(_) => {
                let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
                let (whole, significant) = (whole.trim_start_matches(['-', '0']), fraction.trim_end_matches('0'));
                let significant = if whole.is_empty() { significant.trim_start_matches('0') } else { significant };
                let fits = whole.len() + significant.len() <= DIGITS_MAX && fraction.len() <= PLACES_MAX;
                if !fits {
                    return None;
                }
                // Excel's General format shows numbers of 12 or more digits with an exponent, so those need an explicit
                // number format.
                let is_general = fraction.is_empty() && whole.len() < 12;
                let value = text.parse().ok()?;
                Some(if is_general { Self::Number(value) } else { Self::Decimal(value, fraction.len()) })
            }
            ColumnType::Date => {
                let days = parse_date(text.as_bytes()).filter(|days| DAYS.contains(days))?;
                Some(Self::Date((days + EPOCH_SERIAL) as f64))
            }
            ColumnType::Timestamp => {
                let fraction = text.split_once('.').map_or("", |(_, digits)| digits.trim_end_matches(['Z', '0']));
                if fraction.len() > 3 {
                    return None;
                }
                let milliseconds = parse_timestamp(text.as_bytes())? / 1_000;
                if !DAYS.contains(&milliseconds.div_euclid(MILLISECONDS_A_DAY)) {
                    return None;
                }
                let serial = (milliseconds + EPOCH_SERIAL * MILLISECONDS_A_DAY) as f64 / MILLISECONDS_A_DAY as f64;
                Some(if fraction.is_empty() { Self::Seconds(serial) } else { Self::Milliseconds(serial) })
            }
        }
    }
}

struct Formats {
    header: Format,
    date: Format,
    seconds: Format,
    milliseconds: Format,
    /// The decimal formats, indexed by the number of decimal places.
    decimals: Vec<Format>,
}

impl Formats {
    fn new() -> Self {
        let number_format = |pattern: &str| Format::new().set_num_format(pattern);
        let decimal = |places: usize| number_format(format!("0.{}", "0".repeat(places)).trim_end_matches('.'));
        Self {
            header: Format::new().set_bold(),
            date: number_format("yyyy-mm-dd"),
            seconds: number_format("yyyy-mm-dd hh:mm:ss"),
            milliseconds: number_format("yyyy-mm-dd hh:mm:ss.000"),
            decimals: (0..=PLACES_MAX).map(decimal).collect(),
        }
    }
}

/// Writes an xlsx sheet row by row. Only the current row is in memory; earlier rows are in a temporary file.
pub(super) struct SheetWriter {
    book: Workbook,
    formats: Formats,
    names: Vec<String>,
    widths: Vec<usize>,
    /// The index of the last row; the header is 0.
    row: u32,
    /// An upper bound on the size of the sheet's XML.
    xml_bytes: u64,
    /// The number of values written as text because a typed cell can't hold them exactly, and a description of the
    /// first such value.
    as_text: (u64, String),
    empty_texts: u64,
    blank_rows: u64,
}

impl SheetWriter {
    /// Begins a sheet with this header.
    pub(super) fn new(names: Vec<String>) -> io::Result<Self> {
        if names.len() > COLUMNS_MAX {
            return Err(EncodeError::SheetColumns(names.len()).into());
        }
        let (mut book, formats) = (Workbook::new(), Formats::new());
        // Use a fixed creation date, so that the same rows always give the same file.
        let created = ExcelDateTime::from_ymd(1980, 1, 1).map_err(failed)?;
        book.set_properties(&DocProperties::new().set_creation_datetime(&created));
        let sheet = book.add_worksheet_with_constant_memory().map_err(failed)?;
        sheet.set_freeze_panes(1, 0).map_err(failed)?;
        for (column, name) in names.iter().enumerate() {
            let written = sheet.write_string_with_format(0, column as u16, name, &formats.header);
            written.map_err(|error| failed_cell(error, 0, name))?;
        }
        let widths = names.iter().map(String::len).collect();
        let as_text = (0, String::new());
        Ok(Self { book, formats, names, widths, row: 0, xml_bytes: 0, as_text, empty_texts: 0, blank_rows: 0 })
    }

    /// Appends a row. Each value is null, or has a type and is spelled as in CSV output.
    pub(super) fn row(&mut self, values: &mut dyn Iterator<Item = Option<(ColumnType, &[u8])>>) -> io::Result<()> {
        self.row += 1;
        if self.row >= ROWS_MAX {
            return Err(EncodeError::SheetRows.into());
        }
        let mut is_blank = true;
        for (column, value) in values.take(self.names.len()).enumerate() {
            match value {
                None => {}
                Some((_, b"")) => self.empty_texts += 1,
                Some((ty, text)) => {
                    is_blank = false;
                    self.cell(column, ty, &String::from_utf8_lossy(text))?;
                }
            }
        }
        self.blank_rows += u64::from(is_blank);
        Ok(())
    }

    fn cell(&mut self, column: usize, ty: ColumnType, text: &str) -> io::Result<()> {
        let name = &self.names[column];
        let cell = Cell::typed(ty, text).unwrap_or_else(|| {
            if self.as_text.0 == 0 {
                self.as_text.1 = format!("{} in row {}, column {name:?}", excerpt(text), self.row);
            }
            self.as_text.0 += 1;
            // Strip the `Z` suffix from a timestamp that is written as text, because the column's other timestamp cells
            // show no time zone.
            Cell::Text(if ty == ColumnType::Timestamp { text.trim_end_matches('Z') } else { text })
        });
        self.widths[column] = self.widths[column].max(text.len());
        self.xml_bytes += TAG_BYTES_MAX + ESCAPE_BYTES_MAX * text.len() as u64;
        let sheet = self.book.worksheet_from_index(0).map_err(failed)?;
        let (row, column, formats) = (self.row, column as u16, &self.formats);
        let written = match cell {
            Cell::Text(text) => sheet.write_string(row, column, text),
            Cell::Boolean(value) => sheet.write_boolean(row, column, value),
            Cell::Number(value) => sheet.write_number(row, column, value),
            Cell::Decimal(value, places) => {
                sheet.write_number_with_format(row, column, value, &formats.decimals[places])
            }
            Cell::Date(serial) => sheet.write_number_with_format(row, column, serial, &formats.date),
            Cell::Seconds(serial) => sheet.write_number_with_format(row, column, serial, &formats.seconds),
            Cell::Milliseconds(serial) => sheet.write_number_with_format(row, column, serial, &formats.milliseconds),
        };
        written.map(drop).map_err(|error| failed_cell(error, row, name))
    }

    /// Writes the xlsx file to `out`. Warns about values written as text, empty strings and blank rows.
    pub(super) fn finish(mut self, warn: &mut Warn, out: &mut dyn Write) -> io::Result<()> {
        let sheet = self.book.worksheet_from_index(0).map_err(failed)?;
        // Fit each column's width to its contents, because a date or number that is wider than its column is shown as
        // ####.
        for (column, width) in self.widths.iter().enumerate() {
            let width = (width + 1).clamp(*WIDTHS.start(), *WIDTHS.end());
            sheet.set_column_width(column as u16, width as f64).map_err(failed)?;
        }
        // Enable ZIP64 only for a sheet that may need it, because some programs cannot read ZIP64.
        self.book.use_zip_large_file(self.xml_bytes >= u64::from(u32::MAX / 2));
        // Save to a temporary file first, because `save_to_writer` needs a writer that is `Send`, and `out` is not.
        let mut file = BufWriter::new(tempfile::tempfile()?);
        self.book.save_to_writer(&mut file).map_err(failed)?;
        let mut file = file.into_inner()?;
        file.rewind()?;
        io::copy(&mut file, out)?;
        let remedy = "Parquet and JSON keep them";
        if let (count @ 1.., first) = &self.as_text {
            warn(&format!("values that xlsx cannot hold exactly are written as text ({count}; first: {first})"));
        }
        if self.empty_texts > 0 {
            warn(&format!("empty strings are written as empty cells ({}); {remedy}", self.empty_texts));
        }
        if self.blank_rows > 0 {
            warn(&format!("rows without a value are blank, and readers skip them ({}); {remedy}", self.blank_rows));
        }
        Ok(())
    }
}

fn failed(error: XlsxError) -> io::Error {
    // Avoid `ErrorKind::Other`, which callers report as a failure to read the job's results.
    io::Error::new(io::ErrorKind::WriteZero, format!("build the sheet in a temporary file: {error}"))
}

fn failed_cell(error: XlsxError, row: u32, column: &str) -> io::Error {
    match error {
        XlsxError::MaxStringLengthExceeded => EncodeError::CellLength { row, column: excerpt(column) }.into(),
        error => failed(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DECIMAL: ColumnType = ColumnType::Decimal(None);

    #[test]
    fn values_within_spreadsheet_limits_keep_their_type() {
        for (ty, text, cell) in [
            (ColumnType::Int, "-999999999999999", Cell::Decimal(-999_999_999_999_999.0, 0)),
            (ColumnType::Float, "1e300", Cell::Number(1e300)),
            (DECIMAL, "1.500000000000000000", Cell::Decimal(1.5, 18)),
            (DECIMAL, "0.000000000000000012", Cell::Decimal(1.2e-17, 18)),
            (ColumnType::Date, "1900-03-01", Cell::Date(61.0)),
            (ColumnType::Date, "9999-12-31", Cell::Date(2_958_465.0)),
            (ColumnType::Timestamp, "1970-01-01T12:00:00Z", Cell::Seconds(25_569.5)),
            (ColumnType::String, "=1+1", Cell::Text("=1+1")),
        ] {
            assert_eq!(Cell::typed(ty, text), Some(cell), "{text}");
        }
    }

    #[test]
    fn values_beyond_spreadsheet_limits_get_no_typed_cell() {
        for (ty, text) in [
            (ColumnType::Int, "1000000000000000"),
            (ColumnType::Float, "NaN"),
            (ColumnType::Float, "-inf"),
            (ColumnType::Float, "5e-324"),
            (DECIMAL, "1.000000000000001"),
            (ColumnType::Date, "1900-02-28"),
            (ColumnType::Timestamp, "1899-12-31T10:00:00Z"),
            (ColumnType::Timestamp, "2026-01-05T10:00:00.000000001"),
        ] {
            assert_eq!(Cell::typed(ty, text), None, "{text}");
        }
    }

    #[test]
    fn row_past_sheet_limit_is_refused() {
        let mut sheet = SheetWriter::new(vec!["n".into()]).unwrap();
        sheet.row = ROWS_MAX - 2;
        let mut append = || sheet.row(&mut [Some((ColumnType::Int, &b"1"[..]))].into_iter());
        append().unwrap();
        assert!(matches!(EncodeError::within(&append().unwrap_err()), Some(EncodeError::SheetRows)));
    }

    #[test]
    fn column_past_sheet_limit_is_refused() {
        let error = SheetWriter::new(vec![String::new(); COLUMNS_MAX + 1]).err().unwrap();
        assert!(matches!(EncodeError::within(&error), Some(EncodeError::SheetColumns(16_385))));
    }
}
