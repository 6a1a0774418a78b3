//! What the user's options and the job's formulas tell inference about a text table.

use quipu_spec::job::{DateOrder, NumberFormat, TableColumn};
use std::collections::{BTreeMap, BTreeSet};

/// A way in which a job uses a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ColumnRole {
    /// A formula or an aggregate calculates with the column, instead of using it only as text.
    Calculated,
    /// A formula that reads the column has a `/`, whose result depends on whether the operands are ints.
    Divided,
    /// The job takes the column's least or greatest values.
    Compared,
    /// The output is sorted by the column.
    Sorted,
    /// The column's values are counted or picked, as by `count` and `first`, so it matters which are null.
    Picked,
    /// Rows with equal values form a group, a window or a partition, or match in a lookup.
    Key,
    /// A lookup matches the column with numbers.
    Matched,
}

/// The roles of columns, by their lowercase names.
pub type ColumnRoles = BTreeMap<String, BTreeSet<ColumnRole>>;

impl ColumnRole {
    /// The key in [`ColumnRoles`] whose roles apply to every column.
    pub const ALL_COLUMNS: &str = "\0";

    /// Returns whether a column has this role, under its variable or its header.
    pub fn applies(self, roles: &ColumnRoles, column: &TableColumn) -> bool {
        let names = [column.variable.as_str(), column.name.trim(), Self::ALL_COLUMNS];
        names.iter().any(|name| roles.get(&name.to_lowercase()).is_some_and(|own| own.contains(&self)))
    }
}

/// What is known about a text table besides its bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InferRules {
    /// The number format of a CSV table; detected if `None`.
    pub numbers: Option<NumberFormat>,
    /// The order of dates; detected if `None`.
    pub date_order: Option<DateOrder>,
    /// Whether blanks around the strings of a CSV table are padding, whatever its header looks like.
    pub trim: bool,
    /// The explicit column types, as `NAME=TYPE,..`. The caller applies them; inference only avoids warning about them.
    pub types: String,
    /// Whether the text came from a spreadsheet, whose numeric cells are plain and whose number-like text cells are
    /// quoted.
    pub is_sheet: bool,
    /// The lowercase names of the columns that the job calculates with, instead of using them only as text or as group
    /// keys; `None` if that is unknown.
    pub calculated: Option<BTreeSet<String>>,
    /// The other roles that the job gives its columns.
    pub roles: ColumnRoles,
}

impl InferRules {
    /// Returns whether the job calculates with a column, if that is known.
    pub(super) fn calculates(&self, column: &TableColumn) -> Option<bool> {
        let names = self.calculated.as_ref()?;
        Some([column.variable.as_str(), column.name.trim()].iter().any(|name| names.contains(&name.to_lowercase())))
    }
}
