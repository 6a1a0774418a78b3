//! Lookups: small tables in which each row of a job finds a row by its keys.

use crate::job::TableSchema;
use serde::{Deserialize, Serialize};

/// A table of a job whose columns formulas read as `NAME.column`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct JobLookup {
    /// The table.
    pub table: LookupTable,
    /// How a matching row is found.
    pub join: LookupJoin,
}

/// The bytes of a lookup. Workers fetch them from the master, and keep them by their digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LookupTable {
    /// Types and format of the table.
    pub schema: TableSchema,
    /// BLAKE3 of the bytes, in hexadecimal, as an upload returns it.
    pub digest: String,
    /// Size in bytes.
    pub bytes: u64,
    /// The absolute path by which the master opens the file; without it the table is an upload.
    #[serde(default)]
    pub path: Option<String>,
}

/// How a row of a job finds its row of a lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct LookupJoin {
    /// Columns that must be equal to a value of the row.
    pub keys: Vec<LookupKey>,
    /// Among the rows with matching keys, selects the one whose column is greatest without exceeding the job row's
    /// value.
    pub as_of: Option<LookupKey>,
    /// With `as_of`: a column that must exceed the job row's value, or be empty. Rows are then ranges, which must not
    /// overlap.
    pub to: Option<String>,
    /// The columns that formulas may read. If empty, all except those in `keys`, `as_of` and `to`.
    pub columns: Vec<String>,
    /// What happens to a row that has no match.
    pub missing: OnMissing,
}

/// A column of a lookup, and what it is compared with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LookupKey {
    /// The column of the lookup.
    pub column: String,
    /// A formula of the job's row, such as the name of a column.
    pub on: String,
}

/// Policy for rows that find no row in a lookup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum OnMissing {
    /// The lookup's columns are null.
    #[default]
    Null,
    /// The row fails.
    Error,
}

impl LookupJoin {
    /// Returns the compared columns: the keys, then `as_of`.
    pub fn compared(&self) -> impl Iterator<Item = &LookupKey> {
        self.keys.iter().chain(&self.as_of)
    }
}

impl LookupKey {
    /// Parses `COLUMN=FORMULA`, or `COLUMN`, which is short for `COLUMN=COLUMN`.
    pub fn parse(text: &str) -> Self {
        let (column, on) = text.split_once('=').unwrap_or((text, text));
        Self { column: column.trim().to_owned(), on: on.trim().to_owned() }
    }
}
