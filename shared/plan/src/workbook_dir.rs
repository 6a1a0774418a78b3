//! Opens the files of a workbook within its directory, for the command line and the library.

use crate::{JobTables, OpenTable, PlanError, TableOpener, fit_empty_workbook_columns, workbook_table_use};
use quipu_api::workbook::WorkbookTables;
use quipu_dataset::TableUse;
use quipu_spec::error::{Code, ServiceError};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::query::TableSource;
use quipu_workbook::{BookTable, Workbook};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The directory of a workbook. All files that the workbook refers to must be inside this directory. Its methods block.
#[derive(Clone)]
pub struct WorkbookDir(pub PathBuf);

/// Why a path in a workbook cannot be resolved.
#[derive(Debug, thiserror::Error)]
pub enum WorkbookPathError {
    /// The workbook's directory is missing or unreadable.
    #[error(transparent)]
    Dir(#[from] io::Error),
    /// The path leaves the workbook's directory.
    #[error("{0} follows a symbolic link that leads out of the workbook's directory")]
    Escapes(String),
}

impl WorkbookDir {
    /// Resolves a path that appears in the workbook against the workbook's directory. The path's syntax was already
    /// checked when the workbook was read.
    ///
    /// # Errors
    /// The directory is missing, or a symbolic link leads out of it.
    pub fn resolve(&self, path: &str) -> Result<PathBuf, WorkbookPathError> {
        if path.contains("://") {
            return Ok(path.into());
        }
        let dir = Path::new(".").join(&self.0).canonicalize()?;
        let whole = dir.join(path);
        // Check the nearest existing ancestor, because an output file need not exist yet.
        let there = whole.ancestors().find(|part| part.symlink_metadata().is_ok()).unwrap_or(&whole);
        match there.canonicalize() {
            // Make a file named `-` absolute, so that it is not taken for standard input.
            Ok(real) if real.starts_with(&dir) => Ok(if path == "-" { whole } else { self.0.join(path) }),
            _ => Err(WorkbookPathError::Escapes(path.to_owned())),
        }
    }

    /// Parses a workbook from `text`, and reads the files that it includes from this directory.
    pub fn read(&self, name: &str, text: &str, limits: &FormulaLimits) -> Workbook {
        Workbook::read(name, text, limits, &|path| self.read_included(path, limits))
    }

    /// Returns the text of a file that a workbook includes.
    ///
    /// # Errors
    /// [`Self::resolve`] or [`read_workbook_text`] fails.
    pub fn read_included(&self, path: &str, limits: &FormulaLimits) -> io::Result<String> {
        read_workbook_text(&self.resolve(path).map_err(io::Error::other)?, limits)
    }

    /// Opens a table of a workbook, and reports its warnings.
    ///
    /// # Errors
    /// [`TableOpener::open`] fails, or one of the table's files is outside the directory.
    pub fn open_table(&self, opener: &TableOpener, table: &BookTable, usage: TableUse) -> Result<OpenTable, PlanError> {
        let resolve =
            |path: &str| self.resolve(path).map_err(|error| PlanError::new(Code::BadField, error.to_string()));
        let paths = table.paths.iter().map(|path| resolve(path)).collect::<Result<_, _>>()?;
        let opened = opener.open_and_warn(&TableSource { paths, ..table.options.clone() }, usage)?;
        // Check every file of the table too, because a directory or glob pattern may contain symbolic links that lead
        // out of the workbook's directory.
        for name in opened.names() {
            let within = Path::new(name).strip_prefix(&self.0).ok().and_then(Path::to_str);
            resolve(within.unwrap_or(name))?;
        }
        Ok(opened)
    }

    /// Opens the workbook's tables that are not yet in `known`, and adds their schemas. If a table cannot be opened,
    /// the error is recorded in `book`.
    pub fn open_missing(&self, opener: &TableOpener, book: &mut Workbook, known: &mut WorkbookTables) -> JobTables {
        let WorkbookTables { schemas, empty, .. } = known;
        let (mut tables, usage) = (JobTables::default(), workbook_table_use(book, &[], &opener.limits.formula));
        for (name, table) in book.tables() {
            let is_given = name.as_ref().map_or(schemas.input.is_some(), |name| schemas.lookups.contains_key(name));
            if is_given || table.paths.is_empty() {
                continue;
            }
            match (self.open_table(opener, &table, usage.clone()), name) {
                (Ok(mut opened), Some(name)) => {
                    opened.type_open_ends(&book.lookups[&name].join);
                    schemas.lookups.insert(name.clone(), opened.schema.clone());
                    tables.lookups.insert(name, opened);
                }
                (Ok(opened), None) => {
                    schemas.input = Some(opened.schema.clone());
                    tables.table = Some(opened);
                }
                (Err(error), _) => {
                    let ServiceError { code, message, .. } = error.into();
                    book.refuse_as(&table.at, Code::UnreadableTable, code, message);
                }
            }
        }
        empty.extend(tables.empty_columns());
        fit_empty_workbook_columns(book, schemas, empty, &opener.limits.formula);
        tables
    }
}

/// Returns the text of a workbook file. An oversized file is read only to one byte past the limit, so that the caller
/// can reject it. Blocks.
///
/// # Errors
/// `path` is not a readable UTF-8 file.
pub fn read_workbook_text(path: &Path, limits: &FormulaLimits) -> io::Result<String> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a file"));
    }
    let (mut bytes, max) = (Vec::new(), limits.effective().workbook_bytes_max);
    if File::open(path)?.take(max as u64 + 1).read_to_end(&mut bytes)? > max {
        return Ok(String::from_utf8_lossy(&bytes).into_owned());
    }
    String::from_utf8(bytes).map_err(io::Error::other)
}
