//! The output formats, and the encoders and destinations that write them.

pub(crate) mod capture;
pub(crate) mod chart;
pub mod destination;
pub mod encoder;
pub mod eval;
pub mod progress;
pub mod safe_json;
pub mod table {
    pub use quipu_dataset::encode::TextTable;
}

use crate::failure::Failure;
use quipu_node::config::OutputFormat;
use quipu_spec::job::RowFormat;
use std::path::Path;

/// Output formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Plain,
    Json,
    Ndjson,
    Csv,
    Tsv,
    Table,
    Parquet,
    Arrow,
    Xlsx,
    Chart,
    Svg,
}

impl Format {
    /// The formats, each with its name and description.
    pub const CHOICES: &[(&str, Self, &str)] = &[
        ("plain", Self::Plain, "Values only, one per line"),
        ("json", Self::Json, "One JSON document"),
        ("ndjson", Self::Ndjson, "One JSON object per line"),
        ("csv", Self::Csv, "Comma-separated values with a header"),
        ("tsv", Self::Tsv, "Tab-separated values with a header"),
        ("table", Self::Table, "Aligned columns for reading"),
        ("parquet", Self::Parquet, "Rows as Apache Parquet"),
        ("arrow", Self::Arrow, "Rows as an Arrow IPC file"),
        ("xlsx", Self::Xlsx, "An Excel workbook with one sheet"),
        ("chart", Self::Chart, "A chart as text"),
        ("svg", Self::Svg, "A chart as SVG"),
    ];
}

impl From<OutputFormat> for Format {
    fn from(format: OutputFormat) -> Self {
        match format {
            OutputFormat::Plain => Self::Plain,
            OutputFormat::Json => Self::Json,
            OutputFormat::Ndjson => Self::Ndjson,
            OutputFormat::Csv => Self::Csv,
            OutputFormat::Table => Self::Table,
        }
    }
}

impl Format {
    /// Returns the format that a file's extension names. An unknown extension is an error.
    pub(crate) fn from_extension(path: &Path) -> Result<Self, Failure> {
        let extension = path.extension().and_then(|e| e.to_str()).unwrap_or_default().to_ascii_lowercase();
        match extension.as_str() {
            "csv" => Ok(Self::Csv),
"tsv" => Ok(Self::Tsv),
"xlsx" => Ok(Self::Xlsx),
            "ndjson" | "jsonl" => Ok(Self::Ndjson),
            "json" => Ok(Self::Json),
            "svg" => Ok(Self::Svg),
            "txt" => Ok(Self::Plain),
            "parquet" | "pq" => Ok(Self::Parquet),
            "arrow" | "ipc" | "feather" => Ok(Self::Arrow),
            _ => Err(Failure::usage(format!("the extension of {} does not identify an output format", path.display()))
                .hint("give -O FORMAT, use one of the extensions .csv .tsv .xlsx .ndjson .json .txt .parquet .arrow .svg, or \
                     end a directory with a slash")),
        }
    }

    /// Returns the format in which the service must render rows for this output format.
    pub(crate) fn rows(self) -> RowFormat {
        match self {
            Self::Plain => RowFormat::Plain,
            Self::Csv | Self::Tsv => RowFormat::Csv,
            Self::Json | Self::Ndjson | Self::Table | Self::Chart | Self::Svg => RowFormat::Ndjson,
            Self::Parquet => RowFormat::Parquet,
            Self::Arrow | Self::Xlsx => RowFormat::Arrow,
        }
    }

    pub fn is_chart(self) -> bool {
        matches!(self, Self::Chart | Self::Svg)
    }

    /// Refuses the columnar and chart formats, which only the results of `map`, `sweep` and `sample` support. `what`
    /// names the output in the error.
    pub fn for_text(self, what: &str) -> Result<Self, Failure> {
        match self {
            Self::Parquet | Self::Arrow => Err(Failure::usage(format!("{what} can't be written in a columnar format"))
                .hint("rows of map, sweep and sample can, and groups of --by; give -O json or csv")),
            Self::Chart | Self::Svg => Err(Failure::usage(format!("{what} can't be drawn"))
                .hint("results of map, sweep and sample can; give -O json or csv")),
            text => Ok(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[test]
    fn file_extension_selects_the_output_format() {
        for (name, format) in [
            ("out.csv", Format::Csv),
            ("a.b/OUT.NDJSON", Format::Ndjson),
            ("x.jsonl", Format::Ndjson),
            ("x.json", Format::Json),
            ("x.txt", Format::Plain),
            ("x.tsv", Format::Tsv),
            ("x.xlsx", Format::Xlsx),
            ("x.parquet", Format::Parquet),
            ("x.arrow", Format::Arrow),
        ] {
            assert_eq!(Format::from_extension(Path::new(name)).unwrap(), format, "{name}");
        }
        for name in ["out", "out.xls", ".csv"] {
            assert_eq!(Format::from_extension(Path::new(name)).unwrap_err().exit, Exit::Usage, "{name}");
        }
    }
}
