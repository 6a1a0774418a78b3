//! Analyses a workbook for an editor. The schemas of its tables are read only from the first bytes of plain files, so
//! that the analysis never blocks typing.

use crate::cmd::workbook::WorkbookDir;
use quipu_calc::table::columnar::Source;
use quipu_calc::table::{InferOptions, delimiter_of, infer, infer_columnar};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{TableFormat, TableSchema};
use quipu_workbook::{BookPlan, BookSchemas, BookTable};
use std::fs::File;
use std::io::Read;

/// Number of bytes read to detect a table's delimiter.
const HEAD_BYTES: u64 = 64 * 1024;

/// Returns the plan of a workbook. Errors in included files are reported at the workbook's start.
pub(super) fn plan(dir: &WorkbookDir, name: &str, text: &str, limits: &FormulaLimits) -> BookPlan {
    let (book, mut schemas) = (dir.read(name, text, limits), BookSchemas::default());
    for (lookup, table) in book.tables() {
        if let Some(schema) = schema_of(dir, &table) {
            schemas.insert(lookup.as_deref(), schema);
        }
    }
    let mut plan = book.plan(&schemas, &book.results(), limits);
    for error in plan.errors.iter_mut().filter(|error| error.file != name) {
        (error.message, error.bytes) = (error.to_string(), 0..0);
    }
    plan
}

fn schema_of(dir: &WorkbookDir, table: &BookTable) -> Option<TableSchema> {
    if table.has_dialect() {
        return None;
    }
    let [path] = &table.paths[..] else { return None };
    let path = dir.resolve(path).ok().filter(|path| path.is_file())?;
    let file = File::open(&path).ok()?;
    let inferred = match path.extension()?.to_str()? {
        "parquet" => infer_columnar(TableFormat::Parquet, Source::file(file).ok()?),
        "ndjson" | "jsonl" => infer(file, InferOptions { format: TableFormat::Ndjson, ..InferOptions::default() }),
        "csv" | "tsv" => {
            let mut head = Vec::new();
            let is_whole = ((&file).take(HEAD_BYTES).read_to_end(&mut head).ok()? as u64) < HEAD_BYTES;
            let options = InferOptions { delimiter: delimiter_of(&head, is_whole, None), ..InferOptions::default() };
            infer(head.chain(file), options)
        }
        _ => return None,
    };
    let mut inferred = inferred.ok()?;
    inferred.apply_types(&table.types_text()).ok()?;
    Some(inferred.schema)
}
