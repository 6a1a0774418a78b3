//! Options for opening a table.

use super::dialect::Dialect;
use quipu_calc::formula::{Conjuncts, declare};
use quipu_calc::table;
use quipu_node::config::LimitsConfig;
use quipu_spec::job::{JobKind, JobSpec, RowFormat, Scalar, TableFormat};
use std::collections::BTreeSet;

/// How to read a table. By default the format, compression, delimiter and column types are detected.
#[derive(Default)]
pub struct ReadOptions {
    /// The format of every file; detected from its first bytes or its extension if `None`.
    pub format: Option<TableFormat>,
    /// The CSV delimiter; detected from the first rows if `None`.
    pub delimiter: Option<u8>,
    /// Column types that override inference, each written as `NAME=TYPE` or a comma-separated list of those.
    pub types: Vec<String>,
    /// How the text deviates from UTF-8 CSV with a header.
    pub dialect: Dialect,
    /// The sheet of a spreadsheet, by name or 1-based number; the first if `None`.
    pub sheet: Option<String>,
    /// The name of an extra column that holds each row's file name.
    pub file_column: Option<String>,
    /// Do not turn directories such as `year=2024` into columns.
    pub no_partitions: bool,
    /// Other machines open the files by path, so a file that needs a temporary copy is an error.
    pub shared: bool,
    /// Which columns and partitions the job needs.
    pub usage: TableUse,
    /// Limits on the number of files, the size of copies and requests to object stores.
    pub limits: LimitsConfig,
}

impl ReadOptions {
    pub(super) fn types_text(&self) -> String {
        self.types.join(",")
    }
}

/// How a job uses its table, which determines the columns and files that are read.
#[derive(Default)]
pub struct TableUse {
    /// The names of computed columns.
    pub computed: Vec<String>,
    /// The identifiers in its formulas. Nested JSON values that they name become columns.
    pub words: BTreeSet<String>,
    /// Whether all nested JSON values become columns.
    pub reads_all: bool,
    /// Whether all columns are parsed as their types, including those that no formula names.
    pub types_all: bool,
    /// A file is skipped if its partition values and `bindings` make this false for every row.
    pub condition: Conjuncts,
    /// The job's bound variables.
    pub bindings: Vec<(String, Scalar)>,
    /// Columns whose nulls are replaced before formulas see them.
    pub replaced_nulls: Vec<String>,
}

impl TableUse {
    /// Returns the usage of a `map` job. The schema in `spec` is ignored.
    pub fn of(spec: &JobSpec, limits: &LimitsConfig) -> Self {
        let condition = match &spec.kind {
            // Random draws depend on row numbers, which skipping files would change.
            JobKind::Map { condition: Some(text), .. } if spec.draws.is_none() => {
                Conjuncts::of(text, &spec.symbols, &limits.formula)
            }
            _ => Conjuncts::default(),
        };
        let mut bindings = spec.bindings.clone();
        declare(&mut bindings, &spec.symbols);
        let is_typed = !matches!(spec.format, RowFormat::Csv | RowFormat::Plain);
        let types_all = is_typed && spec.select.is_empty() && !spec.reduces();
        Self { words: words_of(spec), types_all, condition, bindings, ..Self::default() }
    }
}

/// Returns a superset of the names of the columns that a job reads or selects.
pub fn words_of(spec: &JobSpec) -> BTreeSet<String> {
    spec.formulas().flat_map(table::words).map(str::to_owned).chain(spec.select.iter().cloned()).collect()
}
