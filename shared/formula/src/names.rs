//! The column and variable names that a job's formulas can use, and the alternative spellings that also refer to a
//! column.

use super::indexed::{IndexedValues, IndexedVariable};
use quipu_spec::job::{ColumnType, Scalar};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// Suffix of the variable that holds the original text of a column's cells.
const TEXT_VIEW: &str = " as text";

/// A column of a table, as formulas see it.
#[derive(Clone, Debug)]
pub struct NamedColumn {
    /// The header in the file.
    pub header: String,
    /// The identifier that formulas use for the column.
    pub variable: String,
    /// The column's type.
    pub ty: ColumnType,
    /// Whether the column's values are parsed from text. If so, string functions can read the original text instead of
    /// the parsed values.
    pub has_text: bool,
    /// Whether the file stores the column as 32-bit floats.
    pub is_float32: bool,
}

/// The column and variable names of a job. A name that is not in this table is left as it is written.
#[derive(Clone, Debug, Default)]
pub struct NameTable {
    columns: Vec<NamedColumn>,
    by_variable: HashMap<String, usize>,
    by_header: HashMap<String, usize>,
    /// Column indices by case-folded name; `None` where several columns have the same folded name.
    by_folded: HashMap<String, Option<usize>>,
    others: HashSet<String>,
    /// The names in `others` that are the text of a call, such as `sum(qty)`.
    calls: HashSet<String>,
    /// The values of the float, string and tuple constants. When a column is compared with a constant, the constant's
    /// value determines how the column is read.
    constants: HashMap<String, Scalar>,
    /// The indexed draws, by the name before the bracket.
    indexed: HashMap<String, IndexedVariable>,
    /// Further variables, with their declared types. They keep a name such as `True` from being read as another spelling.
    declared: HashMap<String, Option<ColumnType>>,
    /// The text of the formula that must be a boolean.
    condition: Option<String>,
    /// The variables that are known to be lists.
    pub(super) lists: BTreeSet<String>,
}

fn folded(name: &str) -> String {
    name.trim().to_lowercase()
}

/// Returns the variable that holds the original text of the column `variable`.
pub(super) fn text_view(variable: &str) -> String {
    format!("{variable}{TEXT_VIEW}")
}

/// Returns the column whose original text the variable `name` holds, if it is such a variable.
pub fn viewed_column(name: &str) -> Option<&str> {
    name.strip_suffix(TEXT_VIEW)
}

impl NameTable {
    /// Adds a column.
    pub fn add_column(&mut self, column: NamedColumn) {
        let index = self.columns.len();
        self.by_variable.insert(column.variable.clone(), index);
        self.by_header.entry(column.header.clone()).or_insert(index);
        for name in [&column.header, &column.variable] {
            let found = self.by_folded.entry(folded(name)).or_insert(Some(index));
            *found = found.filter(|other| *other == index);
        }
        self.columns.push(column);
    }

    /// Adds a variable that is not a column. If its name is the text of a call, such as `sum(qty)`, that call in a
    /// formula reads the variable.
    pub fn add_variable(&mut self, name: &str) {
        if name.ends_with(')') {
            self.calls.insert(name.to_owned());
        }
        self.others.insert(name.to_owned());
    }

    /// Declares a variable that hides no column, so that its name is never read as another spelling.
    pub fn declare(&mut self, name: &str) {
        self.declare_as(name, None);
    }

    pub(super) fn declare_as(&mut self, name: &str, ty: Option<ColumnType>) {
        self.declared.insert(name.to_owned(), ty);
    }

    pub(super) fn declared_type(&self, name: &str) -> Option<ColumnType> {
        *self.declared.get(name)?
    }

    /// Sets the text of the formula that must be a boolean. In it, `x = 5` is a comparison.
    pub fn set_condition(&mut self, text: Option<&str>) {
        self.condition = text.map(|text| text.trim().to_owned());
    }

    pub(super) fn is_condition(&self, text: &str) -> bool {
        self.condition.as_ref().is_some_and(|own| own == text.trim())
    }

    /// Returns whether `name` refers to any column or variable. For an indexed draw, `z` does but `z[n]` does not.
    pub(super) fn knows(&self, name: &str) -> bool {
        let is_column = self.has_columns() && self.by_folded.contains_key(&folded(name));
        let is_other = self.others.contains(name) || self.declared.contains_key(name);
        is_column || (is_other && !self.is_indexed(name)) || self.indexed.contains_key(name) || self.has_elements(name)
    }

    pub(super) fn declared_bytes(&self) -> usize {
        self.declared.keys().map(|name| size_of::<String>() + name.len()).sum()
    }

    /// Adds an indexed draw whose elements have the type `ty`. If `variable` is `z[252]`, then `z[k]` reads that
    /// variable, which must hold the row's counter. Without `values`, formulas can be checked but not evaluated.
    pub fn add_indexed(&mut self, variable: &str, ty: ColumnType, values: Option<Arc<dyn IndexedValues>>) {
        let base = variable.split('[').next().unwrap_or(variable);
        self.indexed.insert(base.to_owned(), IndexedVariable { variable: variable.to_owned(), ty, values });
        self.add_variable(variable);
    }

    /// Returns whether `variable` holds the counter of an indexed draw.
    pub fn is_indexed(&self, variable: &str) -> bool {
        self.indexed(variable).is_some()
    }

    /// Returns the indexed variable of this name, if any.
    pub fn indexed(&self, variable: &str) -> Option<&IndexedVariable> {
        self.indexed.get(variable.split_once('[')?.0).filter(|draw| draw.variable == variable)
    }

    /// Returns the variable of the indexed draw that formulas call `base`.
    pub fn indexed_variable(&self, base: &str) -> Option<&str> {
        self.indexed.get(base).map(|draw| draw.variable.as_str())
    }

    /// Records that a variable is a list, so that brackets after its name are an index.
    pub(crate) fn add_list(&mut self, name: &str) {
        self.lists.insert(name.to_owned());
    }

    pub(super) fn is_list(&self, name: &str) -> bool {
        self.lists.contains(name)
    }

    /// Returns the list of objects that has the member `name`, or else `name`.
    pub(super) fn outer_list<'n>(&self, name: &'n str) -> &'n str {
        name.match_indices('.').map(|(at, _)| &name[..at]).find(|outer| self.is_list(outer)).unwrap_or(name)
    }

    /// Returns whether `name` or one of its members is a list.
    pub(super) fn has_elements(&self, name: &str) -> bool {
        // `/` follows `.` in ASCII, so this range holds exactly the names that start with `name.`.
        self.is_list(name) || self.lists.range(format!("{name}.")..format!("{name}/")).next().is_some()
    }

    /// Adds a constant. A constant that has the name of a column replaces that column's nulls.
    pub fn add_binding(&mut self, name: &str, value: &Scalar) {
        if let Some(index) = self.by_variable.get(name) {
            // This constant replaces the column's nulls. It has the column's type and no original text, so formulas can
            // no longer read the column as text.
            self.columns[*index].has_text = false;
            return;
        }
        if let Scalar::Tuple(_) = value {
            self.add_list(name);
        }
        if matches!(value, Scalar::Float(_) | Scalar::String(_) | Scalar::Tuple(_)) {
            self.constants.insert(name.to_owned(), value.clone());
        }
        self.add_variable(name);
    }

    /// Returns the column that the whole of `text` refers to. `text` may be the column's header or variable name,
    /// optionally in backticks or in another letter case. If `text` is the name of a variable that is not a column, it
    /// does not match a column by header or by letter case.
    pub fn column_named(&self, text: &str) -> Option<&NamedColumn> {
        match quipu_kernel::syntax::unquoted(text.trim()) {
            Some(name) => self.quoted(&name),
            None if self.others.contains(text.trim()) => self.column(text.trim()),
            None if super::functions::constant(text.trim()).is_some() => self.column(text.trim()),
            None => self.column(text.trim()).or_else(|| self.quoted(text)),
        }
    }

    /// Returns the column whose variable name is `variable`.
    pub fn column(&self, variable: &str) -> Option<&NamedColumn> {
        self.by_variable.get(variable).map(|index| &self.columns[*index])
    }

    pub(super) fn with_header(&self, header: &str) -> Option<&NamedColumn> {
        self.by_header.get(header).map(|index| &self.columns[*index])
    }

    /// Returns the only column whose name differs from `name` at most in letter case and surrounding blanks.
    pub(super) fn similar(&self, name: &str) -> Option<&NamedColumn> {
        self.by_folded.get(&folded(name)).copied().flatten().map(|index| &self.columns[index])
    }

    /// Returns the column that a name in backticks stands for.
    pub(super) fn quoted(&self, name: &str) -> Option<&NamedColumn> {
        let exact = self.with_header(name).or_else(|| self.column(name));
        exact.or_else(|| if self.others.contains(name) { None } else { self.similar(name) })
    }

    /// Returns a column whose header has several words and starts with `word`.
    pub(super) fn starting_with(&self, word: &str) -> Option<&NamedColumn> {
        let starts = |column: &&NamedColumn| {
            column.header.trim().split_once([' ', '(']).is_some_and(|(first, _)| first.eq_ignore_ascii_case(word))
        };
        self.columns.iter().find(starts)
    }

    /// Whether `name` is a variable other than a column. Such a variable shadows a column of that name.
    pub(super) fn is_other(&self, name: &str) -> bool {
        self.others.contains(name)
    }

    pub(super) fn calls(&self) -> &HashSet<String> {
        &self.calls
    }

    pub(super) fn constant(&self, name: &str) -> Option<&Scalar> {
        self.constants.get(name)
    }

    pub(super) fn has_columns(&self) -> bool {
        !self.columns.is_empty()
    }
}
