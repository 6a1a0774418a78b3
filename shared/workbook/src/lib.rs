//! Workbooks: TOML files of formulas, draws, lookups and reductions that refer to each other.
//!
//! Start with [`Workbook::read`], which parses the text and records the span of each item. [`Workbook::plan`] orders
//! the cells, infers their types, and then plans the passes over the table. Each [`BookPass`] is a query, and later
//! passes read its aggregates through a lookup. Nothing here opens a file or runs a job.

#![warn(missing_docs, unnameable_types)]

mod calls;
mod cells;
mod key_totals;
mod model;
mod plan;
mod query;
mod read;
mod schema;
mod steps;
mod values;

pub use cells::{BookCell, BookCellKind};
pub use key_totals::KeyTotals;
pub use plan::{BookPass, BookPlan};
pub use query::value_of_earlier_pass;
pub use schema::json_schema;

use model::{BookModel, SENSITIVITY};
use quipu_calc::lower::no_schema;
use quipu_calc::names::set_variable;
use quipu_formula::{FormulaError, become_type, name_tokens};
use quipu_spec::error::{Code, CodeText};
use quipu_spec::job::{OnError, Scalar, SortKey, SymbolPolicy, TableSchema};
use quipu_spec::lookup::LookupJoin;
use quipu_spec::query::TableSource;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

/// The name of the result that has one output row for each input row.
pub const ROWS: &str = "rows";
/// The name of the result that has the values of `[reduce]`.
pub const REDUCE: &str = "reduce";
/// The maximum number of errors that are reported together. Users would not read a longer list.
const ERRORS_MAX: usize = 100;

/// A parsed workbook, merged with the files that it includes. All paths are relative to its directory.
#[derive(Clone, Debug, Default)]
pub struct Workbook {
    /// The input table, from the section `[input]`.
    pub input: BookTable,
    /// The lookups by name, from the sections `[lookup.NAME]`.
    pub lookups: BTreeMap<String, BookLookup>,
    /// The output file of each result that has one, from the section `[output]`.
    pub outputs: BTreeMap<String, BookText>,
    /// The test cases by name, from the sections `[test.NAME]`.
    pub tests: BTreeMap<String, BookTest>,
    /// The names that formulas may use, including the functions of `define`.
    symbols: SymbolPolicy,
    variables: BTreeMap<String, (BookSpan, Scalar)>,
    model: BookModel,
    lets: BTreeMap<String, BookText>,
    set: BTreeMap<String, BookText>,
    condition: Option<BookText>,
    unique: Option<(BookSpan, Vec<BookText>)>,
    order_by: Vec<BookSortKey>,
    /// The `having`, `sort`, `limit`, `drop` and `rename` options of each result, keyed by the result's name.
    edits: BTreeMap<String, BookEdits>,
    /// The groups by name, from the sections `[group.NAME]`. The section `[reduce]` is stored as a group without keys.
    groups: BTreeMap<String, BookGroup>,
    select: Vec<BookText>,
    on_error: OnError,
    exact: bool,
    defined_at: BookSpan,
    /// The name and text of each source file. The main workbook file comes first, followed by its includes.
    files: Vec<(String, String)>,
    errors: Vec<BookError>,
    /// Whether some definitions are missing, because a file could not be read or parsed, or a group was rejected.
    /// Unknown names are then not reported as errors.
    is_partial: bool,
}

/// A byte range in one of the files of a workbook.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BookSpan {
    file: usize,
    bytes: Range<usize>,
}

/// A string value in a workbook, with its location in the source.
#[derive(Clone, Debug, Default)]
pub struct BookText {
    /// The string's value.
    pub text: String,
    /// The span of the string in the source.
    pub at: BookSpan,
}

/// A table that a workbook reads.
#[derive(Clone, Debug, Default)]
pub struct BookTable {
    /// The paths of the table's files.
    pub paths: Vec<String>,
    /// The column types and the dialect. The field `options.paths` is unused.
    pub options: TableSource,
    /// The span of the table's definition.
    pub at: BookSpan,
}

/// A lookup of a workbook.
#[derive(Clone, Debug, Default)]
pub struct BookLookup {
    /// The lookup's table.
    pub table: BookTable,
    /// The join that finds the matching row.
    pub join: LookupJoin,
    /// The key formulas of the join, with their spans.
    keys: Vec<BookText>,
}

#[derive(Clone, Debug, Default)]
struct BookGroup {
    by: Vec<BookText>,
    values: BTreeMap<String, BookText>,
    at: BookSpan,
}

#[derive(Clone, Debug)]
struct BookSortKey {
    key: SortKey,
    at: BookSpan,
}

impl BookSortKey {
    fn formula(&self) -> BookText {
        BookText { text: self.key.column.clone(), at: self.at.clone() }
    }
}

/// The filter, sort order, limit and column changes that apply to a result's output. They do not affect formulas that
/// read the values of a group.
#[derive(Clone, Debug, Default)]
struct BookEdits {
    having: Option<BookText>,
    sort: Vec<BookSortKey>,
    limit: Option<u64>,
    drop: Vec<String>,
    rename: BTreeMap<String, String>,
    at: BookSpan,
}

/// A test case: input rows, and the results that the workbook must produce. Tables are CSV.
#[derive(Clone, Debug, Default)]
pub struct BookTest {
    /// The table that replaces the input.
    pub input: String,
    /// The tables that replace the files of lookups, by name.
    pub lookups: BTreeMap<String, String>,
    /// The values that replace the defaults of variables.
    pub variables: Vec<(String, Scalar)>,
    /// The expected table for each result. It may omit some of the result's columns.
    pub expected: BTreeMap<String, BookText>,
    /// The relative tolerance for comparing a float with its expected value.
    pub tolerance: f64,
    at: BookSpan,
}

/// The schemas of a workbook's tables. If a schema is missing, any name that could be one of its columns is accepted.
#[derive(Clone, Debug, Default)]
pub struct BookSchemas {
    /// The schema of the input.
    pub input: Option<TableSchema>,
    /// The schemas of the lookups, by name.
    pub lookups: BTreeMap<String, TableSchema>,
}

/// An error in a workbook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error, utoipa::ToSchema)]
#[error("{file}:{line}:{column}: {message}")]
pub struct BookError {
    /// The workbook, or a file that it includes.
    pub file: String,
    /// The line, from 1.
    pub line: usize,
    /// The column in characters, from 1.
    pub column: usize,
    /// Stable error code.
    #[schema(value_type = String)]
    pub code: CodeText,
    /// The error code that a query would report for the same mistake. It is either equal to `code` or more specific.
    #[schema(value_type = String)]
    pub query_code: CodeText,
    /// Human-readable message.
    pub message: String,
    /// The byte range of the error in the file.
    #[serde(skip)]
    pub bytes: Range<usize>,
}

/// Why a variable of a workbook cannot be overridden.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BookVariableError {
    /// The workbook has no variable of this name.
    #[error("the workbook has no variable {0:.80} under [vars]")]
    Unknown(String),
    /// The value does not convert to the type of the default.
    #[error("the variable {name} must be {wanted}, as its default is")]
    WrongType {
        /// The name of the variable.
        name: String,
        /// The name of the default's type.
        wanted: &'static str,
    },
}

impl BookSchemas {
    /// Adds the schema of the lookup named `lookup`, or the schema of the input table if `lookup` is `None`.
    pub fn insert(&mut self, lookup: Option<&str>, schema: TableSchema) {
        match lookup {
            Some(name) => drop(self.lookups.insert(name.to_owned(), schema)),
            None => self.input = Some(schema),
        }
    }
}

impl BookTable {
    /// Returns the column types in the syntax of `--types`.
    pub fn types_text(&self) -> String {
        self.options.types.iter().map(|(name, ty)| format!("{name}={}", ty.name())).collect::<Vec<_>>().join(",")
    }

    /// Returns whether the table has options other than column types.
    pub fn has_dialect(&self) -> bool {
        TableSource { types: Vec::new(), ..self.options.clone() } != TableSource::default()
    }
}

impl Workbook {
    /// Returns the text of the workbook's file, and of each included file.
    pub fn source_texts(&self) -> impl Iterator<Item = &str> {
        self.files.iter().map(|(_, text)| text.as_str())
    }

    /// Returns the input table, and each lookup's table with the lookup's name.
    pub fn tables(&self) -> Vec<(Option<String>, BookTable)> {
        let lookups = self.lookups.iter().map(|(name, lookup)| (Some(name.clone()), lookup.table.clone()));
        [(None, self.input.clone())].into_iter().chain(lookups).collect()
    }

    /// Overrides a variable of `[vars]`. The value must convert to the type of the default.
    ///
    /// # Errors
    /// There is no such variable, or the value has another type.
    pub fn assign(&mut self, name: &str, mut value: Scalar) -> Result<(), BookVariableError> {
        let Some((_, own)) = self.variables.get_mut(name) else {
            return Err(BookVariableError::Unknown(name.to_owned()));
        };
        if let Some(ty) = own.column_type() {
            become_type(&mut value, ty);
            if value.column_type() != Some(ty) {
                return Err(BookVariableError::WrongType { name: name.to_owned(), wanted: ty.name() });
            }
        }
        *own = value;
        Ok(())
    }

    /// Like [`Self::assign`], with the error as text. Kept for backward compatibility.
    #[doc(hidden)]
    pub fn set_variable(&mut self, name: &str, value: Scalar) -> Result<(), String> {
        self.assign(name, value).map_err(|error| error.to_string())
    }

    /// Calls `complete` with the workbook's symbol policy and formulas. The callback can add the user-defined functions
    /// that the formulas call, and restrict the policy.
    pub fn complete(&mut self, complete: impl FnOnce(&mut SymbolPolicy, std::vec::IntoIter<&str>)) {
        let mut symbols = std::mem::take(&mut self.symbols);
        complete(&mut symbols, self.formulas().collect::<Vec<_>>().into_iter());
        self.symbols = symbols;
    }

    /// Returns the text of each formula, reduction and selected column.
    pub fn formulas(&self) -> impl Iterator<Item = &str> {
        let keys = self.lookups.values().flat_map(|lookup| &lookup.keys);
        let groups = self.groups.values();
        let reduced = groups.flat_map(|group| group.by.iter().chain(group.values.values()));
        let all = self.lets.values().chain(self.set.values()).chain(&self.condition).chain(keys).chain(reduced);
        let having = self.edits.values().flat_map(|edits| &edits.having);
        let all = all.chain(&self.select).chain(self.unique.iter().flat_map(|(_, keys)| keys)).chain(having);
        let sorted = self.order_by.iter().chain(self.edits.values().flat_map(|edits| &edits.sort));
        let drawn = self.model.draws.iter().flat_map(|(_, draw)| draw.formulas()).map(String::as_str);
        all.chain(&self.model.until)
            .map(|formula| formula.text.as_str())
            .chain(drawn)
            .chain(sorted.map(|own| own.key.column.as_str()))
    }

    /// Returns the text of every group key, every key of `unique`, and every equality key of a lookup.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        let matched = self.lookups.values().flat_map(|lookup| &lookup.join.keys).map(|key| key.on.as_str());
        let grouped = self.groups.values().flat_map(|group| &group.by);
        let named = grouped.clone().map(|key| quipu_reduce::split_name(&key.text).1);
        let unique = self.unique.iter().flat_map(|(_, keys)| if keys.is_empty() { &self.select } else { keys });
        grouped.chain(unique).map(|key| key.text.as_str()).chain(named).chain(matched)
    }

    /// Returns the names that formulas can read besides the columns, each with its formula or an empty text. A bare `count`
    /// is one of them.
    pub fn defined_names(&self) -> impl Iterator<Item = (&str, &str)> {
        let totals = self.groups.get(REDUCE).into_iter().flat_map(|group| &group.values);
        let computed = self.lets.iter().chain(&self.set).chain(totals).map(|(name, own)| (&**name, &*own.text));
        let bare =
            self.groups.values().flat_map(|group| group.values.values()).filter(|own| own.text.trim() == "count");
        let reading = self.formulas().filter(|text| name_tokens(text).iter().any(|name| name == "count"));
        let is_column = reading.count() > bare.count();
        let given = self.variables.keys().chain(self.model.names()).map(String::as_str);
        computed.chain(given.chain((!is_column).then_some("count")).map(|name| (name, "")))
    }

    /// Returns the names of the lookups and the groups, whose columns formulas read as `NAME.COLUMN`.
    pub fn joined_tables(&self) -> Vec<&str> {
        self.lookups.keys().chain(self.groups.keys()).map(String::as_str).collect()
    }

    /// Whether `unique` compares every column of the table.
    pub fn compares_all_columns(&self) -> bool {
        self.select.is_empty() && self.unique.as_ref().is_some_and(|(_, keys)| keys.is_empty())
    }

    /// Returns the columns and formulas that the results are sorted by, under their names before `rename`.
    pub fn sort_keys(&self) -> Vec<&str> {
        let mut keys = Vec::from_iter(self.order_by.iter().map(|own| own.key.column.as_str()));
        for edits in self.edits.values() {
            for BookSortKey { key, .. } in &edits.sort {
                let renamed = edits.rename.iter().find(|(_, new)| **new == key.column);
                keys.push(renamed.map_or(&key.column, |(old, _)| old));
            }
        }
        keys
    }

    /// Replaces each key of `[set]` with the name by which formulas read its column.
    fn with_set_variables(&self, schemas: &BookSchemas) -> Self {
        let (mut book, unknown) = (self.clone(), no_schema());
        for (key, formula) in std::mem::take(&mut book.set) {
            let (name, at) =
                (set_variable(schemas.input.as_ref().unwrap_or(&unknown), &key, &formula.text), formula.at.clone());
            if name.trim().is_empty() || cells::is_internal(&name) {
                book.refuse(&at, Code::BadName, format!("a column of a workbook cannot have the name {name:?}"));
            } else if book.set.insert(name.clone(), formula).is_some() {
                book.refuse(&at, Code::BadName, format!("the name {name} is given to two formulas"));
            }
        }
        book
    }

    /// Replaces each column header in `select` with that column's variable name. A name that the workbook defines takes
    /// precedence over a header.
    fn with_selected_variables(&self, schemas: &BookSchemas) -> Cow<'_, Self> {
        let columns = schemas.input.as_ref().map_or(&[][..], |schema| &schema.columns[..]);
        let mut book = Cow::Borrowed(self);
        for (position, BookText { text, .. }) in self.select.iter().enumerate() {
            let owner = text.split('.').next().unwrap_or_default();
            let is_hidden = [&self.set, &self.lets].iter().any(|named| named.contains_key(text))
                || self.lookups.contains_key(owner)
                || self.groups.contains_key(owner)
                || columns.iter().any(|column| column.variable == *text);
            if !is_hidden && let Some(column) = columns.iter().find(|column| column.name == *text) {
                book.to_mut().select[position].text.clone_from(&column.variable);
            }
        }
        book
    }

    /// Returns the names of the results, the main one first: `rows` if the workbook computes or selects columns, then
    /// `[reduce]`, then the groups. In a sample, `sensitivity` comes first, and `rows` last.
    pub fn results(&self) -> Vec<String> {
        let has_columns = !(self.set.is_empty() && self.select.is_empty());
        let has_rows = has_columns || self.edits.contains_key(ROWS) || self.groups.is_empty();
        let is_stopped = self.model.until.is_some() && (self.model.sensitivity || !self.groups.is_empty());
        let has_rows = has_rows && (!is_stopped || self.outputs.contains_key(ROWS));
        let mut names: Vec<String> = self.groups.keys().cloned().chain(has_rows.then(|| ROWS.to_owned())).collect();
        names.sort_by_key(|name| ((name == ROWS) == self.model.rows.is_some(), name != REDUCE));
        if self.model.sensitivity {
            names.insert(0, SENSITIVITY.to_owned());
        }
        names
    }

    /// Returns the results to compute if the caller requests none: the results listed in `[output]`, or else the main
    /// result.
    pub fn default_results(&self) -> Vec<String> {
        if self.outputs.is_empty() {
            self.results().into_iter().take(1).collect()
        } else {
            self.outputs.keys().cloned().collect()
        }
    }

    /// Records an error that the caller found, such as a table that can't be opened. [`Self::plan`] reports it together
    /// with the errors from planning.
    pub fn refuse(&mut self, at: &BookSpan, code: Code, message: impl Into<String>) {
        self.refuse_as(at, code, code.into(), message);
    }

    /// Like [`Self::refuse`], but also records `query_code`, the error code that the same mistake has in a query.
    pub fn refuse_as(&mut self, at: &BookSpan, code: Code, query_code: CodeText, message: impl Into<String>) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(BookError { query_code, ..self.error(at, code, message) });
        }
    }

    /// Creates an error at the span `at`.
    pub fn error(&self, at: &BookSpan, code: Code, message: impl Into<String>) -> BookError {
        let (file, text) = self.files.get(at.file).map_or(("", ""), |(name, text)| (&**name, &**text));
        let before = &text[..text.floor_char_boundary(at.bytes.start)];
        let line = before.bytes().filter(|byte| *byte == b'\n').count() + 1;
        let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
        let bytes = before.len()..text.floor_char_boundary(at.bytes.end.max(before.len()));
        let (code, query_code) = (code.into(), code.into());
        BookError { file: file.to_owned(), line, column, code, query_code, message: message.into(), bytes }
    }

    /// Returns the source span of the substring `part` of `string`. Falls back to the span of the whole string if TOML
    /// escapes prevent finding `part` in the source.
    fn span_within(&self, string: &BookText, part: &str) -> BookSpan {
        let BookSpan { file, bytes } = string.at.clone();
        let found = self.files[file].1.get(bytes.clone()).and_then(|written| written.find(part));
        BookSpan { file, bytes: found.map(|at| bytes.start + at).map_or(bytes, |start| start..start + part.len()) }
    }

    /// Returns the source span of an error in `formula`. Falls back to the span of the whole formula if TOML escapes
    /// prevent finding its text in the source.
    fn span_of(&self, formula: &BookText, error: &FormulaError) -> BookSpan {
        let BookSpan { file, bytes } = formula.at.clone();
        let written = self.files[file].1.get(bytes.clone()).unwrap_or_default();
        let found = written.rfind(&formula.text).map(|at| bytes.start + at).zip(error.range.as_ref());
        BookSpan { file, bytes: found.map_or(bytes, |(start, range)| start + range.start..start + range.end) }
    }
}
