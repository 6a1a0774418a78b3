//! Workbook requests, their input tables and their progress events. [`crate::driver`] runs the passes.

use crate::eval::Variables;
use crate::job::JobView;
use quipu_calc::table::{InferOptions, Inferred, TableError, apply_types, delimiter_of, infer_bytes};
use quipu_spec::access::Namespace;
use quipu_spec::error::{Code, ServiceError};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{RowFormat, TableFormat, TableInput, TableSchema};
use quipu_spec::lookup::LookupTable;
use quipu_workbook::{BookPlan, BookSchemas, BookTable, Workbook};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use utoipa::ToSchema;

/// A workbook with its included files and tables. A master opens a table that the workbook names only if the table's
/// path is absolute and within the shared directories.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WorkbookRequest {
    /// The workbook's TOML text.
    pub workbook: String,
    /// File contents, by the paths that the workbook names: included files, and small tables as CSV or JSON lines.
    #[serde(default)]
    pub files: BTreeMap<String, String>,
    /// The input table, if it is not among `files`.
    #[serde(default)]
    pub input: Option<WorkbookInput>,
    /// The tables of lookups that are not among `files`, by the names of the lookups.
    #[serde(default)]
    pub lookups: BTreeMap<String, LookupTable>,
    /// Values that override the defaults of the workbook's variables.
    #[serde(default)]
    pub variables: Variables,
    /// The results to compute: `rows`, `reduce`, or names of groups. By default, those that have a file, or else the
    /// main result.
    #[serde(default)]
    pub results: Vec<String>,
    /// The format of the result `rows`; JSON lines by default. Groups are always JSON lines.
    #[serde(default)]
    pub format: Option<RowFormat>,
    /// The namespace of the workbook's jobs.
    #[serde(default)]
    pub namespace: Namespace,
}

/// The input table of a workbook, described as in a `map` job.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WorkbookInput {
    /// The table's types and format.
    pub schema: TableSchema,
    /// The location of the table's bytes.
    pub input: TableInput,
}

/// A progress event of a running workbook. The last event is `done` or `error`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum WorkbookEvent {
    Plan(BookPlan),
    /// The job of a pass, at its start and at each change.
    Pass {
        number: usize,
        job: Box<JobView>,
    },
    /// The job that holds each result, by the result's name.
    Done(BTreeMap<String, quipu_spec::ids::JobId>),
    Error(ServiceError),
}

/// The indexes of the columns that have neither a sampled value nor a declared type, by the name of their lookup; `None`
/// for the input.
pub type EmptyColumns = BTreeMap<Option<String>, Vec<usize>>;

/// The tables of a workbook: those that the cluster can already read, and inline texts that are still to be stored.
#[derive(Debug, Default)]
pub struct WorkbookTables {
    pub schemas: BookSchemas,
    pub empty: EmptyColumns,
    pub input: Option<TableInput>,
    pub lookups: BTreeMap<String, LookupTable>,
    /// Inline tables, each with its lookup's name (`None` for the input) and its schema.
    pub texts: Vec<(Option<String>, TableSchema, String)>,
    /// The directories, patterns and lookup files that a master has opened, and that workers must confirm.
    pub listed: Vec<String>,
    /// Warnings about the tables that were opened by path.
    pub warnings: Vec<String>,
}

impl WorkbookTables {
    /// Adds the inline text of a lookup, or of the input. Applies the types that `table` declares for its columns.
    pub fn add_inline(&mut self, lookup: Option<&str>, table: &BookTable, text: String) -> Result<(), TableError> {
        let format = if text.trim_start().starts_with('{') { TableFormat::Ndjson } else { TableFormat::Csv };
        let options = InferOptions { format, delimiter: delimiter_of(text.as_bytes(), true, None) };
        let Inferred { mut schema, mut empty, .. } = infer_bytes(text.as_bytes(), true, options)?;
        let mut table = table.clone();
        table
            .options
            .types
            .retain(|(name, _)| schema.columns.iter().any(|own| own.name == *name || own.variable == *name));
        apply_types(&mut schema, &table.types_text())?;
        empty.retain(|index| !schema.columns[*index].is_declared);
        self.empty.insert(lookup.map(str::to_owned), empty);
        self.schemas.insert(lookup, schema.clone());
        self.texts.push((lookup.map(str::to_owned), schema, text));
        Ok(())
    }

    /// [`Self::add_inline`] with a string error, kept for compatibility with an earlier release.
    #[doc(hidden)]
    pub fn add_text(&mut self, lookup: Option<&str>, table: &BookTable, text: String) -> Result<(), String> {
        self.add_inline(lookup, table, text).map_err(|error| error.to_string())
    }
}

/// Returns the text of an included file by its path, or why it cannot be read.
pub type ReadIncluded<'a> = &'a dyn Fn(&str) -> io::Result<String>;

impl WorkbookRequest {
    /// Reads and plans the workbook; `complete` adds the functions of its namespace.
    pub fn plan(self, limits: &FormulaLimits, complete: impl FnOnce(&mut Workbook)) -> (BookPlan, WorkbookTables) {
        self.plan_with(limits, None, complete, |_, _| {})
    }

    /// Plans like [`Self::plan`]. `open` adds the tables that the request does not hold, or records why it cannot. For
    /// a workbook in a directory, `include` reads the included files, and its tables may not have absolute paths.
    pub fn plan_with(
        self,
        limits: &FormulaLimits,
        include: Option<ReadIncluded<'_>>,
        complete: impl FnOnce(&mut Workbook),
        open: impl FnOnce(&mut Workbook, &mut WorkbookTables),
    ) -> (BookPlan, WorkbookTables) {
        let read = |path: &str| match (self.files.get(path), include) {
            (Some(text), _) => Ok(text.clone()),
            (None, Some(include)) => include(path),
            (None, None) => Err(io::Error::other("it is not among the files")),
        };
        let mut book = match include {
            Some(_) => Workbook::read("workbook", &self.workbook, limits, &read),
            None => Workbook::read_for_cluster("workbook", &self.workbook, limits, &read),
        };
        complete(&mut book);
        for (name, value) in self.variables.0 {
            if let Err(error) = book.assign(&name, value) {
                book.refuse(&Default::default(), Code::BadWorkbook, error.to_string());
            }
        }
        let (schema, input) = self.input.map(|given| (given.schema, given.input)).unzip();
        let lookups = self.lookups.iter().map(|(name, table)| (name.clone(), table.schema.clone())).collect();
        let schemas = BookSchemas { input: schema, lookups };
        let mut tables = WorkbookTables { schemas, input, lookups: self.lookups, ..WorkbookTables::default() };
        // An inline table is copied for each lookup that names it, so limit the total size of the copies.
        let mut bytes_left = 2 * self.files.values().map(String::len).sum::<usize>() + limits.workbook_bytes_max;
        for (name, table) in book.tables() {
            let is_given = name.as_ref().map_or(tables.input.is_some(), |name| tables.lookups.contains_key(name));
            if is_given {
                continue;
            }
            let Some(text) = table.paths.first().and_then(|path| self.files.get(path)) else {
                continue;
            };
            bytes_left = bytes_left.saturating_sub(text.len());
            let added = if table.paths.len() != 1 || table.has_dialect() {
                Err("a table among the files is one text, with no options but types".into())
            } else if bytes_left == 0 {
                Err("too many lookups name the same text; upload it".into())
            } else {
                tables.add_inline(name.as_deref(), &table, text.clone()).map_err(|error| error.to_string())
            };
            if let Err(message) = added {
                book.refuse(&table.at, Code::UnreadableTable, message);
            }
        }
        open(&mut book, &mut tables);
        let wanted = if self.results.is_empty() { book.default_results() } else { self.results };
        let mut plan = book.plan(&tables.schemas, &wanted, limits);
        plan.passes.iter_mut().for_each(|pass| pass.render_rows(self.format.unwrap_or(RowFormat::Ndjson)));
        (plan, tables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_size_of_the_job_specs_of_a_workbook_is_limited() {
        let errors = |columns: usize| {
            let names: Vec<String> = (0..columns).map(|number| format!("c{number}")).collect();
            let files = [("a.csv".into(), format!("{}\n{}\n", names.join(","), vec!["1"; columns].join(",")))].into();
            let workbook = "input.paths = 'a.csv'\nset.y = 'c0'".into();
            let limits = FormulaLimits { workbook_bytes_max: 200, ..FormulaLimits::default() };
            let (plan, _) = WorkbookRequest { workbook, files, ..WorkbookRequest::default() }.plan(&limits, |_| {});
            plan.errors.iter().map(ToString::to_string).collect::<String>()
        };
        assert_eq!(errors(2), "");
        assert!(errors(300).contains("the jobs of the passes take more than 6400 bytes"));
    }
}
