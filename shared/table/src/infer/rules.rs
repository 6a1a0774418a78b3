//! The inputs to type inference that come from the user's options and the job's formulas.

use quipu_spec::job::{ColumnType, DateOrder, NumberFormat, Spelling, TableColumn};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the order of `spelling`, unless its dates, such as `2025/01/31`, are the same in every order.
pub(crate) fn needed_order(spelling: Spelling) -> Option<DateOrder> {
    spelling.dates.filter(|order| *order != DateOrder::Ymd || spelling.short_years)
}

/// Returns the part of `spelling` that applies to numbers or dates of the type `ty`.
pub(crate) fn spelling_for(ty: ColumnType, spelling: Spelling) -> Spelling {
    let plain = Spelling::default();
    match ty {
        ColumnType::Int | ColumnType::Float | ColumnType::Decimal(_) => Spelling { numbers: spelling.numbers, ..plain },
        ColumnType::Date | ColumnType::Timestamp => Spelling { numbers: None, trim: false, ..spelling },
        ColumnType::Boolean | ColumnType::String => plain,
    }
}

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
    /// An aggregate such as `count` or `first` counts or selects the column's values, so its result depends on which
    /// cells are null.
    Picked,
    /// The column is a key: it defines groups, windows or partitions, or is matched in a lookup.
    Key,
    /// A lookup compares the column with numeric keys.
    Matched,
    /// The column is compared by order with other values, as by `<` or in an as-of lookup.
    Bounded,
}

/// The roles of columns, by their lowercase names.
pub type ColumnRoles = BTreeMap<String, BTreeSet<ColumnRole>>;

impl ColumnRole {
    /// The key in [`ColumnRoles`] whose roles apply to every column.
    pub const ALL_COLUMNS: &str = "\0";

    /// Returns whether `roles` gives this role to `column`, which is looked up by its variable name and by its header.
    pub fn applies(self, roles: &ColumnRoles, column: &TableColumn) -> bool {
        let names = [column.variable.as_str(), column.name.trim(), Self::ALL_COLUMNS];
        names.iter().any(|name| roles.get(&name.to_lowercase()).is_some_and(|own| own.contains(&self)))
    }
}

/// The user's options and the job's use of columns, which guide type inference for a text table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InferRules {
    /// The number format of a CSV table; detected if `None`.
    pub numbers: Option<NumberFormat>,
    /// The order of day, month and year in dates; detected if `None`.
    pub date_order: Option<DateOrder>,
    /// Whether to remove leading and trailing blanks from the strings of a CSV table, even if its header is not padded.
    pub trim: bool,
    /// The explicit column types, as `NAME=TYPE,..`. The caller applies them; inference only avoids warning about them.
    pub types: String,
    /// Whether the CSV was converted from a spreadsheet. In that case numeric cells are unquoted plain numbers, and
    /// text cells that look like numbers are quoted.
    pub is_sheet: bool,
    /// The lowercase names of the columns that the job calculates with, instead of using them only as text or as group
    /// keys; `None` if that is unknown.
    pub calculated: Option<BTreeSet<String>>,
    /// The ways in which the job uses each column, apart from the calculations listed in `calculated`.
    pub roles: ColumnRoles,
    /// Whether the job calls a calendar function, such as `month`, and names no time zone.
    pub uses_utc_calendar: bool,
    /// Whether the first record of a CSV file is known to be its header.
    pub has_header: bool,
    /// The spellings that a dataset's manifest records, by trimmed lowercase header. `numbers` and `date_order`
    /// override them.
    pub recorded: BTreeMap<String, Spelling>,
}

impl InferRules {
    pub(super) fn recorded_for(&self, header: &str) -> Option<Spelling> {
        if self.recorded.is_empty() { None } else { self.recorded.get(&header.trim().to_lowercase()).copied() }
    }

    /// Returns the spelling of a column whose type is declared: the recorded one, or else the `detected` one.
    pub(crate) fn declared_spelling(&self, column: &TableColumn, detected: Spelling) -> Spelling {
        let recorded = if self.numbers.is_none() { self.recorded_for(&column.name) } else { None };
        spelling_for(column.ty, recorded.unwrap_or(detected))
    }

    /// Returns whether the job calculates with a column, if that is known.
    pub(super) fn calculates(&self, column: &TableColumn) -> Option<bool> {
        let names = self.calculated.as_ref()?;
        Some([column.variable.as_str(), column.name.trim()].iter().any(|name| names.contains(&name.to_lowercase())))
    }
}
