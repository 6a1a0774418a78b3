//! A table as a user names it: its paths and its dialect.

use crate::job::{ColumnType, DateOrder, Scalar, TableFormat};
use crate::shorthand;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The files of a table, and how to read them. Options that are not given are detected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct TableSource {
    /// Files, directories, glob patterns or URLs. A master takes absolute paths in its shared directories.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub paths: Vec<PathBuf>,
    /// Whether the nodes open the files by their paths, so that a client uploads nothing. A master always does.
    #[serde(skip_serializing_if = "is_default")]
    pub shared: bool,
    /// The format of every file.
    #[serde(skip_serializing_if = "is_default")]
    pub format: Option<TableFormat>,
    /// Column types that override inference.
    #[serde(skip_serializing_if = "is_default", with = "shorthand::pairs")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, ColumnType>))]
    pub types: Vec<(String, ColumnType)>,
    /// The name of an extra column that holds each row's file name.
    #[serde(skip_serializing_if = "is_default")]
    pub file_column: Option<String>,
    /// Do not turn directories such as `year=2024` into columns.
    #[serde(skip_serializing_if = "is_default")]
    pub no_partitions: bool,
    /// The sheet of a spreadsheet, by name or number.
    #[serde(skip_serializing_if = "is_default")]
    pub sheet: Option<String>,
    /// The CSV delimiter: one ASCII character, or `tab`.
    #[serde(skip_serializing_if = "is_default")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub delimiter: Option<AsciiChar>,
    /// The first row is data, and the columns are named `c1`, `c2` and so on.
    #[serde(skip_serializing_if = "is_default")]
    pub no_header: bool,
    /// The column names of a table without a header.
    #[serde(skip_serializing_if = "is_default")]
    pub names: Vec<String>,
    /// The number of lines to skip at the start.
    #[serde(skip_serializing_if = "is_default")]
    pub skip_lines: Option<u64>,
    /// The number of rows to skip at the end of each file.
    #[serde(skip_serializing_if = "is_default")]
    pub skip_footer: u8,
    /// Lines that begin with this character are skipped.
    #[serde(skip_serializing_if = "is_default")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub comment: Option<AsciiChar>,
    /// The CSV quote character, or `none`.
    #[serde(skip_serializing_if = "is_default")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub quote: Option<CsvQuote>,
    /// Pad short rows with empty cells.
    #[serde(skip_serializing_if = "is_default")]
    pub pad: bool,
    /// Cells that mean null, such as `NA`.
    #[serde(skip_serializing_if = "is_default")]
    pub null: Vec<String>,
    /// The decimal separator.
    #[serde(skip_serializing_if = "is_default")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub decimal: Option<AsciiChar>,
    /// The thousands separator.
    #[serde(skip_serializing_if = "is_default")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub thousands: Option<AsciiChar>,
    /// The order of dates such as `01/02/2025`.
    #[serde(skip_serializing_if = "is_default")]
    pub date_order: Option<DateOrder>,
    /// Remove the blanks around text cells.
    #[serde(skip_serializing_if = "is_default")]
    pub trim: bool,
    /// The key of a JSON document that holds its rows.
    #[serde(skip_serializing_if = "is_default")]
    pub json_key: Option<String>,
    /// The text encoding: `auto`, or a label such as `windows-1252`.
    #[serde(skip_serializing_if = "is_default")]
    pub encoding: Option<String>,
}

impl TableSource {
    /// Returns the table at this path or URL.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { paths: vec![path.into()], ..Self::default() }
    }
}

/// The tables of a job that are resolved when it starts: their files are listed, and their schemas inferred.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct JobSources {
    /// The table of a `map`.
    #[serde(skip_serializing_if = "is_default")]
    pub table: Option<TableSource>,
    /// The tables of lookups, by name. Lookups that are not listed are uploads.
    #[serde(skip_serializing_if = "is_default")]
    pub lookups: BTreeMap<String, TableSource>,
    /// Values for the empty cells of columns of `table`.
    #[serde(skip_serializing_if = "is_default", with = "shorthand::literals")]
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, shorthand::PlainOrTagged>))]
    pub null_as: Vec<(String, Scalar)>,
    /// Whether `table` holds the points of a sweep.
    #[serde(skip_serializing_if = "is_default")]
    pub is_points: bool,
    /// Whether the job is complete for its first run, so that only a retry resolves these tables.
    #[serde(skip_serializing_if = "is_default")]
    pub is_resolved: bool,
}

impl JobSources {
    /// Returns the job's input table and the tables of its lookups.
    pub fn tables(&self) -> impl Iterator<Item = &TableSource> {
        self.table.iter().chain(self.lookups.values())
    }
}

/// A character of a CSV dialect. As text it is that character, or `tab`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AsciiChar(pub u8);

/// The error of parsing an [`AsciiChar`].
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("write one ASCII character, or tab")]
pub struct NotOneCharacter;

impl FromStr for AsciiChar {
    type Err = NotOneCharacter;

    fn from_str(text: &str) -> Result<Self, NotOneCharacter> {
        match text.as_bytes() {
            b"tab" | b"\\t" => Ok(Self(b'\t')),
            [byte] => Ok(Self(*byte)),
            _ => Err(NotOneCharacter),
        }
    }
}

impl TryFrom<String> for AsciiChar {
    type Error = NotOneCharacter;

    fn try_from(text: String) -> Result<Self, NotOneCharacter> {
        text.parse()
    }
}

impl From<AsciiChar> for String {
    fn from(character: AsciiChar) -> Self {
        char::from(character.0).into()
    }
}

/// The quote character of a CSV table, if it has one. As text it is that character, or `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CsvQuote(pub Option<AsciiChar>);

impl FromStr for CsvQuote {
    type Err = NotOneCharacter;

    fn from_str(text: &str) -> Result<Self, NotOneCharacter> {
        (text != "none").then(|| text.parse()).transpose().map(Self)
    }
}

impl TryFrom<String> for CsvQuote {
    type Error = NotOneCharacter;

    fn try_from(text: String) -> Result<Self, NotOneCharacter> {
        text.parse()
    }
}

impl From<CsvQuote> for String {
    fn from(quote: CsvQuote) -> Self {
        quote.0.map_or_else(|| "none".into(), Self::from)
    }
}
