//! The order and format of a job's output.

use serde::{Deserialize, Serialize};

/// Rows of text that can be sorted without being parsed again. Their Arrow batches have the key columns, then a binary
/// column with each row's text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct KeyedText {
    /// The format of the text: `csv`, `ndjson` or `plain`.
    pub format: RowFormat,
    /// The sort keys.
    pub keys: Vec<SortKey>,
}

/// A key by which rows or groups are sorted. Nulls come last in both directions, and NaN is the greatest number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SortKey {
    /// The name of a column, which need not be in the output, or a formula.
    pub column: String,
    /// Whether the greatest value comes first.
    #[serde(default)]
    pub descending: bool,
}

impl SortKey {
    /// Parses `COLUMN`, `COLUMN:asc` or `COLUMN:desc`.
    pub fn parse(text: &str) -> Self {
        let (column, descending) = match text.rsplit_once(':') {
            Some((column, order)) if order.trim().eq_ignore_ascii_case("desc") => (column, true),
            Some((column, order)) if order.trim().eq_ignore_ascii_case("asc") => (column, false),
            _ => (text, false),
        };
        Self { column: column.trim().to_owned(), descending }
    }
}

/// How rows are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RowFormat {
    /// Comma-separated values; the stream begins with a header row.
    #[default]
    Csv,
    /// One JSON object per line.
    Ndjson,
    /// The computed value alone, one per line.
    Plain,
    /// Row groups of Apache Parquet.
    Parquet,
    /// A stream of Arrow IPC messages.
    Arrow,
}

impl RowFormat {
    /// Returns whether the format stores typed columns, as opposed to text.
    pub fn is_columnar(self) -> bool {
        match self {
            Self::Csv | Self::Ndjson | Self::Plain => false,
            Self::Parquet | Self::Arrow => true,
        }
    }
}

/// The format of a results stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ResultFormat {
    /// Rows as comma-separated values.
    Csv,
    /// Rows as one JSON object per line.
    Ndjson,
    /// The computed values, one per line.
    Plain,
    /// Small Parquet files, each prefixed with its length: one without rows, then one per row group.
    Parquet,
    /// A stream of Arrow IPC messages, without the end-of-stream marker.
    Arrow,
    /// One JSON document of the reductions.
    Json,
}
