//! Recognises the format of a file by its name and its first bytes.

use super::dialect::BOM;
use quipu_calc::table::columnar::is_arrow_stream;
use quipu_spec::job::TableFormat;
use std::path::Path;

pub(super) const PARQUET: &[u8] = b"PAR1";
pub(super) const ZIP: &[u8] = b"PK\x03\x04";

/// Signatures of unsupported file types, as `(offset, magic bytes, description with advice)`.
const OTHER_KINDS: [(usize, &[u8], &str); 14] = [
    (0, ZIP, "a ZIP archive within a compressed file; unpack it"),
    (0, b"\xd0\xcf\x11\xe0", "an xls or password-protected spreadsheet; save it as xlsx without a password"),
    (0, b"SQLite format 3\0", "an SQLite database; export the table as CSV"),
    (8, b"DUCK\x40\0", "a DuckDB database; export the table as Parquet"),
    (0, b"Obj\x01", "an Avro file; convert it to Parquet"),
    (0, b"\x89HDF", "an HDF5 file; convert it to Parquet"),
    (0, b"\x93NUMPY", "a NumPy array; convert it to Parquet"),
    (0, b"\x04\x22\x4d\x18", "compressed with LZ4; pipe it from lz4cat"),
    (0, b"7z\xbc\xaf", "a 7z archive; unpack it"),
    (257, b"ustar\0", "a tar archive; unpack it, and give its directory"),
    (257, b"ustar  \0", "a tar archive; unpack it, and give its directory"),
    (0, b"%PDF-", "a PDF document, not a table"),
    (0, b"<?xml", "an XML document, not a table"),
    (0, b"<!doctype html", "a web page, not a table; has a download failed?"),
];
const DAMAGED_COLUMNAR: &str = "not a Parquet or Arrow file, despite its extension; is its start damaged?";
const UNKNOWN_BINARY: &str = "neither text nor a columnar file; if it is UTF-16, give --encoding utf-16le";

/// Returns the format of a file that begins with the uncompressed bytes `head`, or a description of what else it is.
pub(crate) fn detect_format(extension: &str, head: &[u8]) -> Result<TableFormat, &'static str> {
    let text = head.strip_prefix(BOM).unwrap_or(head).trim_ascii_start();
    Ok(match format_of_extension(extension) {
        _ if head.starts_with(PARQUET) => TableFormat::Parquet,
        _ if head.starts_with(b"ARROW1") || is_arrow_stream(head) => TableFormat::Arrow,
        _ if text.starts_with(b"{\"") => TableFormat::Ndjson,
        _ if let Some(kind) = other_kind(head) => return Err(kind),
        Some(format) if format.is_columnar() && is_binary(head) => return Err(DAMAGED_COLUMNAR),
        _ if is_binary(head) => return Err(UNKNOWN_BINARY),
        Some(format) => format,
        None if text.starts_with(b"{") => TableFormat::Ndjson,
        None => TableFormat::Csv,
    })
}

/// Returns whether `head` starts a ZIP archive with the entry names of xlsx, or the media type of ods.
pub(crate) fn is_spreadsheet(head: &[u8]) -> bool {
    let has = |mark: &&str| head.windows(mark.len()).any(|part| part == mark.as_bytes());
    head.starts_with(ZIP) && ["xl/workbook", "xl/worksheets", "opendocument.spreadsheet"].iter().any(has)
}

/// Returns the format of the last table extension in the file name of `path`. Spreadsheets are read as CSV.
pub(crate) fn format_of_name(path: &str) -> Option<TableFormat> {
    let (_, extensions) = path.rsplit('/').next()?.split_once('.')?;
    extensions.to_lowercase().rsplit('.').find_map(|extension| match extension {
        "xlsx" | "ods" => Some(TableFormat::Csv),
        _ => format_of_extension(extension),
    })
}

/// Returns the lowercase extension of a file name, ignoring a compression suffix: `csv` for `sales.csv.gz`.
pub(super) fn extension_of(name: &str) -> String {
    let last = |path: &Path| path.extension().and_then(|e| e.to_str()).unwrap_or_default().to_ascii_lowercase();
    match last(Path::new(name)).as_str() {
        "gz" | "zst" | "xz" | "bz2" => {
            Path::new(name).file_stem().map(|inner| last(inner.as_ref())).unwrap_or_default()
        }
        extension => extension.to_owned(),
    }
}

/// Returns the format that a lowercase file extension stands for.
pub fn format_of_extension(extension: &str) -> Option<TableFormat> {
    match extension {
        "csv" | "tsv" => Some(TableFormat::Csv),
        "ndjson" | "jsonl" | "json" => Some(TableFormat::Ndjson),
        "parquet" | "pq" => Some(TableFormat::Parquet),
        "arrow" | "ipc" | "feather" => Some(TableFormat::Arrow),
        _ => None,
    }
}

/// If the first bytes show that a file is not a supported table, returns a description of the file with advice.
fn other_kind(head: &[u8]) -> Option<&'static str> {
    let has = |at: usize, mark: &[u8]| head.get(at..at + mark.len()).is_some_and(|own| own.eq_ignore_ascii_case(mark));
    OTHER_KINDS.iter().find(|(at, mark, _)| has(*at, mark)).map(|(.., kind)| *kind)
}

fn is_binary(head: &[u8]) -> bool {
    head.iter().take_while(|byte| **byte != b'\n').any(|byte| *byte == 0)
}
