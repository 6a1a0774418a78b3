//! Opens the tables of a workbook. They are opened once for all of its passes.

use crate::shared::on_master;
use crate::{CollectedWarnings, PlanError, TableAccess, TableOpener, fit_empty_workbook_columns, stored_warnings};
use quipu_api::workbook::WorkbookTables;
use quipu_calc::ordering::has_operator;
use quipu_calc::syntax::unquoted;
use quipu_calc::table::ColumnRole;
use quipu_dataset::{Cancel, TableUse};
use quipu_node::objects::is_url;
use quipu_spec::error::Code;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::query::TableSource;
use quipu_workbook::{BookTable, Workbook};
use std::path::PathBuf;
use std::sync::Arc;

/// Returns how a workbook uses the columns of its tables: in formulas, as keys or for sorting. The columns in
/// `partition_by`, by which the client partitions the output, also count as keys.
pub fn workbook_table_use(book: &Workbook, partition_by: &[String], limits: &FormulaLimits) -> TableUse {
    let (mut keys, sorted) = (Vec::from_iter(book.keys()), book.sort_keys());
    keys.extend(partition_by.iter().map(String::as_str));
    let mut usage = TableUse::for_formulas(book.formulas(), keys.into_iter(), limits);
    usage.meanings.exclude_own(&usage.words, book.defined_names(), &book.joined_tables(), limits);
    // A key that looks like a formula may be a header too, such as `Price in EUR`.
    for key in sorted.into_iter().filter(|key| !has_operator(key)) {
        let name = unquoted(key).unwrap_or_else(|| key.to_owned());
        usage.roles.entry(name.to_lowercase()).or_default().insert(ColumnRole::Sorted);
    }
    if book.compares_all_columns() {
        usage.roles.entry(ColumnRole::ALL_COLUMNS.to_owned()).or_default().insert(ColumnRole::Key);
    }
    usage
}

/// Opens the tables that a workbook names by absolute paths, or by URLs with `shared = true`, and adds them to
/// `tables`. If a table is outside `access` or cannot be opened, the error is recorded in `book`. Blocks.
pub fn open_shared_tables(book: &mut Workbook, tables: &mut WorkbookTables, access: &TableAccess) {
    let warnings = Arc::new(CollectedWarnings::default());
    let opener = TableOpener {
        storage: access.storage(),
        limits: Arc::new(access.limits.clone()),
        cancel: Cancel::default(),
        observer: warnings.clone(),
    };
    for (name, table) in book.tables() {
        let schemas = &tables.schemas;
        let is_given = name.as_ref().map_or(schemas.input.is_some(), |name| schemas.lookups.contains_key(name));
        let is_shared = |path: &String| path.starts_with('/') || (table.options.shared && is_url(path));
        if is_given || !table.paths.iter().any(is_shared) {
            continue;
        }
        let paths = table.paths.iter().take(access.limits.table_files_max);
        tables.listed.extend(paths.filter(|path| name.is_some() || access.is_listed(path.as_ref())).cloned());
        if let Err(error) = open_table(&opener, book, name, &table, tables) {
            let error = on_master(error);
            book.refuse(&table.at, error.known_code().unwrap_or(Code::UnreadableTable), error.message);
        }
    }
    fit_empty_workbook_columns(book, &mut tables.schemas, &tables.empty, &opener.limits.formula);
    tables.warnings = stored_warnings(&warnings.texts());
}

/// Opens the table of the lookup named `lookup`, or the workbook's input table if `lookup` is `None`, and adds it to
/// `tables`.
fn open_table(
    opener: &TableOpener,
    book: &Workbook,
    lookup: Option<String>,
    table: &BookTable,
    tables: &mut WorkbookTables,
) -> Result<(), PlanError> {
    let files_max = opener.limits.table_files_max;
    if table.paths.len() > files_max {
        let message = format!("the table has more than {files_max} paths (limits.table_files_max)");
        return Err(PlanError::new(Code::TooManyFiles, message));
    }
    if let Some(path) = table.paths.iter().find(|path| !path.starts_with('/') && !is_url(path)) {
        return Err(PlanError::new(Code::BadField, format!("{path:.200} is neither an absolute path nor a URL")));
    }
    table.paths.iter().try_for_each(|path| opener.storage.check_input(path))?;
    let paths = table.paths.iter().map(PathBuf::from).collect();
    let source = TableSource { paths, shared: true, ..table.options.clone() };
    let mut opened = opener.open_and_warn(&source, workbook_table_use(book, &[], &opener.limits.formula))?;
    match &lookup {
        Some(name) => {
            opened.type_open_ends(&book.lookups[name].join);
            tables.lookups.insert(name.clone(), opener.describe_lookup(&opened)?);
        }
        None => tables.input = Some(opened.input()),
    }
    tables.schemas.insert(lookup.as_deref(), opened.schema.clone());
    tables.empty.insert(lookup, opened.empty.clone());
    Ok(())
}
