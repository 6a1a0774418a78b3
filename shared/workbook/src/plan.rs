//! The plan of a workbook: its errors, its cells, and a checked job for each of its [steps](super::steps).

use super::cells::CellGraph;
use super::query::PASS_PREFIX;
use super::steps::PassKey;
use super::{BookCell, BookError, BookSchemas, BookSpan, REDUCE, ROWS, Workbook};
use quipu_calc::lower::no_schema;
use quipu_calc::program::{CompileError, JobProgram};
use quipu_calc::totals::with_placeholders;
use quipu_spec::error::Code;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, RowFormat, TableInput, TableSchema};
use quipu_spec::lookup::LookupTable;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum total size of the job specs of all passes, as a multiple of the limit on a workbook's size. The specs
/// are larger than the workbook because each repeats the functions and schemas.
const JOBS_FACTOR: usize = 32;

/// The plan of a workbook.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct BookPlan {
    /// The workbook's errors, in source order; at most 100.
    pub errors: Vec<BookError>,
    /// The workbook's cells, in dependency order.
    pub cells: Vec<BookCell>,
    /// The passes over the table, in order; empty if the workbook has errors or a table is unknown.
    pub passes: Vec<BookPass>,
}

/// One pass over the table: a job.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct BookPass {
    /// The pass's number, from 1.
    pub number: usize,
    /// The result that the pass computes: `rows`, `reduce`, or the name of a group.
    pub result: String,
    /// Whether the pass's output is a complete, requested result.
    pub is_wanted: bool,
    /// Whether later passes look up values in this pass's output.
    pub is_read: bool,
    /// The names of the cells that the pass computes.
    pub makes: Vec<String>,
    /// The earlier passes whose values this pass reads.
    pub after: Vec<usize>,
    /// Estimated nanoseconds per row of the pass's formulas, with shared subexpressions counted once.
    pub cost_ns: f64,
    /// The schema of the pass's output as a table, if the pass reduces.
    #[serde(skip)]
    pub schema: TableSchema,
    /// The maximum number of rows or groups in the result. The pass's job limits only groups.
    #[serde(skip)]
    pub limit: Option<u64>,
    /// The size in bytes of the pass's job as JSON.
    #[serde(skip)]
    pub spec_bytes: usize,
    /// The call texts of this pass's totals that occur in the keys of a group that some pass looks up.
    #[serde(skip)]
    pub(crate) key_totals: Vec<String>,
    /// The pass's job spec. It has the schemas of its tables, but not their content or location.
    #[serde(skip)]
    pub(crate) spec: JobSpec,
}

impl BookPass {
    /// Returns the name by which later passes look up this pass's output.
    pub fn lookup_name(&self) -> String {
        format!("{PASS_PREFIX}{}", self.number)
    }

    /// Returns the job of the pass. The job outputs JSON lines unless [`Self::render_rows`] chose another format.
    /// `tables` has the workbook's lookups and the outputs of earlier passes, by name.
    pub fn job(&self, table: &TableInput, tables: &BTreeMap<String, LookupTable>) -> JobSpec {
        let mut spec = self.spec.clone();
        if let JobKind::Map { input, .. } = &mut spec.kind {
            *input = table.clone();
        }
        for (name, lookup) in &mut spec.lookups {
            if let Some(table) = tables.get(name) {
                // A lookup keeps the schema with which it was planned, in which empty columns have their types.
                let schema = if name.starts_with(PASS_PREFIX) { &table.schema } else { &lookup.table.schema };
                lookup.table = LookupTable { schema: schema.clone(), ..table.clone() };
            }
        }
        spec
    }

    /// Sets the output format if this pass produces the result `rows`. Does nothing for other passes.
    pub fn render_rows(&mut self, format: RowFormat) {
        if self.result == ROWS {
            self.spec.format = format;
        }
    }

    /// Returns a job that copies this pass's output from `input`, in order to convert it to another format.
    pub fn copy_job(&self, input: TableInput) -> JobSpec {
        let (name, schema) = (self.result.clone(), self.schema.clone());
        let select = schema.columns.iter().map(|column| column.variable.clone()).collect();
        let kind = JobKind::Map { formula: String::new(), condition: None, name, schema, input };
        JobSpec { select, name: self.spec.name.clone(), ..JobSpec::new(kind) }
    }

    /// Converts the output of the pass's job to JSON lines. The values of `[reduce]` become one row.
    ///
    /// # Errors
    /// `output` is not the output of this pass.
    pub fn rows_of(&self, output: Vec<u8>) -> Result<Vec<u8>, serde_json::Error> {
        if self.result != REDUCE {
            return Ok(output);
        }
        Ok(format!("{}\n", serde_json::from_slice::<serde_json::Value>(&output)?["result"]).into_bytes())
    }
}

impl Workbook {
    /// Checks the whole workbook, and plans the passes that compute the `wanted` results.
    pub fn plan(&self, schemas: &BookSchemas, wanted: &[String], limits: &FormulaLimits) -> BookPlan {
        let mut book = self.with_set_variables(schemas);
        let generated = self.generates_rows().then(|| BookSchemas { input: Some(no_schema()), ..schemas.clone() });
        if generated.is_some() && (schemas.input.is_some() || !self.input.paths.is_empty()) {
            book.refuse(&self.input.at, Code::BadWorkbook, "a workbook with sample.rows or [over] has no input table");
        }
        let schemas = generated.as_ref().unwrap_or(schemas);
        let book = book.with_selected_variables(schemas);
        let mut graph = CellGraph::new(&book, schemas, limits);
        graph.check_results(wanted);
        let input = if graph.knows_tables() && graph.errors.is_empty() { schemas.input.as_ref() } else { None };
        let passes = input.and_then(|input| graph.passes(input, wanted)).unwrap_or_default();
        let CellGraph { nodes, order, mut errors, .. } = graph;
        errors.sort_by(|a, b| (&a.file, a.line, a.column).cmp(&(&b.file, b.line, b.column)));
        errors.dedup();
        let cells = order.into_iter().map(|id| &nodes[id]).filter(|node| node.caller.is_none());
        BookPlan { errors, cells: cells.map(|node| node.cell.clone()).collect(), passes }
    }
}

impl CellGraph<'_> {
    /// Reports references to results or selected columns that do not exist.
    fn check_results(&mut self, wanted: &[String]) {
        let (book, top) = (self.book, BookSpan::default());
        let named = book.outputs.iter().chain(book.tests.values().flat_map(|test| &test.expected));
        let asked = wanted.iter().filter(|name| !book.outputs.contains_key(*name)).map(|name| (name, &top));
        let edited = book.edits.iter().map(|(name, edits)| (name, &edits.at));
        let known = book.results().join(", ");
        for (name, at) in named.map(|(name, text)| (name, &text.at)).chain(asked).chain(edited) {
            if !book.has_columns(name) && !book.groups.contains_key(name) && !book.is_partial {
                let is_list = ["sort", "drop"].contains(&name.as_str());
                let hint = if is_list { format!("; the option {name} takes a list") } else { String::new() };
                self.refuse(at, Code::BadName, format!("there is no result {name:.80}, only {known:.200}{hint}"));
            }
        }
        let tables = book.lookups.values().map(|lookup| &lookup.table).chain([&book.input]);
        let mut files: BTreeSet<&String> = tables.flat_map(|table| &table.paths).collect();
        for file in book.outputs.values().filter(|file| !files.insert(&file.text)) {
            self.refuse(&file.at, Code::BadWorkbook, format!("{} is an input or another output too", file.text));
        }
        for column in &book.select {
            self.check_lengths(column);
            if !self.by_name.contains_key(&column.text) && !self.may_exist(&column.text) {
                self.refuse(&column.at, Code::BadName, format!("there is no column {:.80} to select", column.text));
            }
        }
    }

    fn passes(&mut self, input: &TableSchema, wanted: &[String]) -> Option<Vec<BookPass>> {
        let drafts = self.drafts(input, wanted)?;
        let key_totals = self.totals_in_keys(drafts.values())?;
        let mut passes: BTreeMap<&PassKey, BookPass> = BTreeMap::new();
        let (mut bytes, bytes_max) = (0, JOBS_FACTOR * self.limits.effective().workbook_bytes_max);
        for (key, draft) in &drafts {
            let (number, result) = (passes.len() + 1, key.result.clone());
            let is_read = drafts.values().any(|later| later.reads.contains_key(key));
            let earlier = Vec::from_iter(draft.reads.iter().map(|(maker, values)| (&passes[maker], &values[..])));
            let spec = self.job(input, draft, &earlier).map_err(|error| self.refuse_pass(&result, &error)).ok()?;
            let at = self.book.groups.get(&result).map(|group| group.at.clone()).unwrap_or_default();
            let spec_bytes = serde_json::to_vec(&spec).map_or(0, |json| json.len());
            bytes += spec_bytes;
            if bytes > bytes_max {
                let message = format!(
                    "the jobs of the passes take more than {bytes_max} bytes ({JOBS_FACTOR} times \
                     limits.formula.workbook_bytes_max)"
                );
                self.refuse(&at, Code::BadWorkbook, message);
                return None;
            }
            let program = with_placeholders(&spec, self.limits)
                .and_then(|(job, _)| JobProgram::compile(&job.shard_spec(), self.limits, TierChoice::Auto));
            let program = program.map_err(|error| self.refuse_pass(&result, &error)).ok()?;
            draft.needs.union(&draft.makes).for_each(|id| self.nodes[*id].cell.passes.push(number));
            let own_totals = key_totals.intersection(&draft.needs).map(|id| self.nodes[*id].cell.name.clone());
            let pass = BookPass {
                number,
                is_wanted: draft.is_wanted,
                is_read,
                makes: draft.makes.iter().map(|id| self.nodes[*id].cell.name.clone()).collect(),
                after: draft.reads.keys().map(|maker| passes[maker].number).collect(),
                cost_ns: program.row_cost_ns(),
                schema: self.output_schema(&spec, draft),
                limit: if draft.is_wanted { self.book.edits.get(&result).and_then(|edits| edits.limit) } else { None },
                key_totals: own_totals.collect(),
                result,
                spec_bytes,
                spec,
            };
            passes.insert(key, pass);
        }
        Some(passes.into_values().collect())
    }

    /// Reports an error from compiling the job of a pass. The error's location is the offending formula if that can be
    /// found, or else the definition of `result`.
    fn refuse_pass(&mut self, result: &str, error: &CompileError) {
        let (book, edits) = (self.book, self.book.edits.get(result));
        let formula_span = match error {
            CompileError::Formula { text, error } => {
                let having = edits.into_iter().flat_map(|edits| &edits.having);
                let mut formulas =
                    having.chain(&book.model.until).chain(self.nodes.iter().flat_map(|node| &node.texts));
                formulas.find(|own| own.text == *text).map(|own| book.span_of(own, error))
            }
            CompileError::Spec { code: Code::BadDraw, .. } => Some(book.model.at.clone()),
            CompileError::Spec { .. } => None,
        };
        let result_span = edits.map(|edits| &edits.at).or(book.groups.get(result).map(|group| &group.at));
        self.refuse(
            &formula_span.or(result_span.cloned()).unwrap_or_default(),
            error.code(),
            format!("{result}: {error}"),
        );
    }
}
