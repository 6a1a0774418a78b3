//! Opens the files and tables of a workbook, and runs it or its tests.

mod run;
mod trial;

pub use run::WorkbookCommand;

use crate::failure::{Exit, Failure};
use crate::{Context, Session};
use quipu_calc::formula::FunctionLibrary;
use quipu_calc::workbook::{BookPlan, BookSchemas, BookTable, Workbook};
use quipu_plan::{JobTables, OpenTable, workbook_table_use};
use quipu_spec::error::Code;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::Scalar;
use quipu_spec::query::TableSource;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The folder of a workbook, which none of its paths may leave.
#[derive(Clone)]
pub struct BookFolder(pub PathBuf);

impl BookFolder {
    /// Where a path of the workbook is. Its text was checked when the workbook was read; here its links are.
    pub fn resolve(&self, path: &str) -> Result<PathBuf, String> {
        if path.contains("://") {
            return Ok(path.into());
        }
        let folder = Path::new(".").join(&self.0).canonicalize().map_err(|error| error.to_string())?;
        let whole = folder.join(path);
        // An output need not be there yet.
        let there = whole.ancestors().find(|part| part.symlink_metadata().is_ok()).unwrap_or(&whole);
        match there.canonicalize() {
            // A file of this name is not standard input.
            Ok(real) if real.starts_with(&folder) => Ok(if path == "-" { whole } else { self.0.join(path) }),
            _ => Err(format!("{path} follows a symbolic link that leads out of the workbook's directory")),
        }
    }

    /// Reads a workbook of this folder from its text.
    pub fn read(&self, name: &str, text: &str, limits: &FormulaLimits) -> Workbook {
        let read = |path: &str| read_text(&self.resolve(path)?, limits).map_err(|error| error.to_string());
        Workbook::read(name, text, limits, &read)
    }
}

/// The text of a file, or enough of it to show that it is too long.
fn read_text(path: &Path, limits: &FormulaLimits) -> io::Result<String> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a file"));
    }
    let (mut bytes, max) = (Vec::new(), limits.effective().workbook_bytes_max);
    if File::open(path)?.take(max as u64 + 1).read_to_end(&mut bytes)? > max {
        return Ok(String::from_utf8_lossy(&bytes).into_owned());
    }
    String::from_utf8(bytes).map_err(io::Error::other)
}

/// A workbook with those of its tables that have been opened.
pub struct OpenBook {
    pub book: Workbook,
    folder: BookFolder,
    tables: JobTables,
    /// The columns by which its output is partitioned.
    partition_by: Vec<String>,
    pub schemas: BookSchemas,
}

impl OpenBook {
    pub async fn read(
        context: &Context,
        session: &Session,
        path: &Path,
        variables: &[(String, Scalar)],
    ) -> Result<Self, Failure> {
        let limits = &session.formula_limits;
        let text = read_text(path, limits).map_err(|error| Failure::read(&error, &path.display()))?;
        let folder = BookFolder(path.parent().map(Path::to_owned).unwrap_or_default());
        let mut book = folder.read(&path.file_name().unwrap_or_default().to_string_lossy(), &text, limits);
        let of_cluster = session.cluster_functions(context).await?;
        let own = FunctionLibrary::read(&context.config().functions.define);
        book.complete(|symbols, formulas| {
            quipu_calc::formula::add_needed(&mut symbols.definitions, &[&own, &of_cluster], formulas);
        });
        for (name, value) in variables {
            if let Err(message) = book.set_variable(name, value.clone()) {
                book.refuse(&Default::default(), Code::BadWorkbook, format!("-v: {message}"));
            }
        }
        Ok(Self {
            book,
            folder,
            tables: JobTables::default(),
            partition_by: Vec::new(),
            schemas: BookSchemas::default(),
        })
    }

    /// Opens all tables, `inputs` in place of the workbook's own. One that can't be opened is an error of the workbook.
    pub async fn open_tables(&mut self, session: &Session, inputs: &[PathBuf]) -> Result<(), Failure> {
        for (name, table) in self.book.tables() {
            let given = if name.is_none() { inputs } else { &[] };
            if given.is_empty() && table.paths.is_empty() {
                continue;
            }
            match self.open_table(session, &table, given).await {
                Ok(mut opened) => {
                    if let Some(lookup) = name.as_ref().and_then(|name| self.book.lookups.get(name)) {
                        opened.type_open_ends(&lookup.join);
                    }
                    self.schemas.insert(name.as_deref(), opened.schema.clone());
                    match name {
                        Some(name) => drop(self.tables.lookups.insert(name, opened)),
                        None => self.tables.table = Some(opened),
                    }
                }
                Err(failure) if failure.exit == Exit::Interrupted || !given.is_empty() => return Err(failure),
                Err(failure) => self.book.refuse(&table.at, Code::UnreadableTable, failure.message),
            }
        }
        Ok(())
    }

    async fn open_table(&self, session: &Session, table: &BookTable, given: &[PathBuf]) -> Result<OpenTable, Failure> {
        let paths = match given {
            [] => table.paths.iter().map(|path| self.folder.resolve(path)).collect(),
            given => Ok(given.to_vec()),
        };
        let source = TableSource { paths: paths.map_err(Failure::usage)?, ..table.options.clone() };
        let usage = workbook_table_use(&self.book, &self.partition_by, &session.formula_limits);
        let opened = session
            .signals
            .interruptible(session.planner.blocking(move |opener| opener.open_and_warn(&source, usage)))
            .await?;
        // A folder or a pattern may have links among its files.
        for name in opened.names().filter(|_| given.is_empty()) {
            let within = Path::new(name).strip_prefix(&self.folder.0).ok().and_then(Path::to_str);
            self.folder.resolve(within.unwrap_or(name)).map_err(Failure::usage)?;
        }
        Ok(opened)
    }

    /// Reads the lookups, and records their duplicate keys and overlapping ranges as errors of the workbook.
    pub fn check_lookups(&mut self, session: &Session) -> Result<(), Failure> {
        for (name, input) in &self.tables.lookups {
            let own = self.book.lookups[name].clone();
            let loaded = session.planner.opener.load_lookup(input, &own.join)?;
            if let Err(error) = loaded.check(name, session.formula_limits.effective().lookup_bytes_max) {
                self.book.refuse(&own.table.at, error.code(), error.to_string());
            }
        }
        Ok(())
    }

    /// The plan for these results, or for the workbook's own choice. Errors name files as the shell finds them.
    pub fn plan(&self, session: &Session, wanted: Option<Vec<String>>) -> BookPlan {
        let wanted = wanted.unwrap_or_else(|| self.book.default_results());
        let mut plan = self.book.plan(&self.schemas, &wanted, &session.formula_limits);
        for error in &mut plan.errors {
            error.file = self.folder.0.join(&error.file).display().to_string();
        }
        plan
    }
}

/// Prints the errors of a plan, a line each, and fails if there are any.
pub fn require_sound(session: &Session, plan: &BookPlan) -> Result<(), Failure> {
    plan.errors.iter().for_each(|error| session.ui.say(format_args!("{error}")));
    if plan.errors.is_empty() { Ok(()) } else { Err(Failure::silent(Exit::Data)) }
}

/// Prints a line on standard output.
pub fn print(line: &dyn std::fmt::Display) -> Result<(), Failure> {
    use io::Write;
    writeln!(io::stdout(), "{line}").map_err(|error| Failure::write(&error, &"standard output"))
}
