//! From cells to passes over the table.
//!
//! A pass is a job with one result: the rows, or values of one group, where `[reduce]` is the group without keys. Planning goes
//! backwards from the results that are wanted. A value that a pass reads is put into a pass of its group that is there anyway and
//! early enough, and gets a new one only where there is none.

use super::cells::{CellGraph, WHERE, keys_name, value_name};
use super::{BookCell, BookCellKind, BookError, BookSchemas, BookSpan, REDUCE, ROWS, Workbook};
use crate::program::JobProgram;
use quipu_kernel::syntax::unquoted;
use quipu_spec::error::Code;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, RowFormat, TableColumn, TableFormat, TableInput, TableSchema};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupKey, LookupTable};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Passes of one workbook: the last may have a lookup for each of the others.
const PASSES_MAX: usize = crate::lookup::LOOKUPS_MAX;
/// The jobs of all passes may take so many times the bytes of a workbook: each has its own functions and schemas.
const JOBS_FACTOR: usize = 32;

/// The plan of a workbook.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BookPlan {
    /// Its errors, in source order; at most 100.
    pub errors: Vec<BookError>,
    /// Its cells, each after those that it reads.
    pub cells: Vec<BookCell>,
    /// Its passes over the table, in order; none where it has errors or a table is not known.
    pub passes: Vec<BookPass>,
}

/// One pass over the table: a job.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BookPass {
    /// From 1.
    pub number: usize,
    /// What it makes: `rows`, or values of `reduce` or of a group.
    pub result: String,
    /// Whether its output is that whole result, and was asked for.
    pub is_wanted: bool,
    /// Whether later passes look values up in its output.
    pub is_read: bool,
    /// Names of the cells that it makes.
    pub makes: Vec<String>,
    /// The passes whose values it reads.
    pub after: Vec<usize>,
    /// Estimated nanoseconds per row of its formulas, with shared subexpressions counted once.
    pub cost_ns: f64,
    /// The columns of its output as a table, where it reduces.
    #[serde(skip)]
    pub schema: TableSchema,
    /// The bytes of its job as JSON.
    #[serde(skip)]
    pub spec_bytes: usize,
    /// Its job, without the bytes of tables.
    #[serde(skip)]
    spec: JobSpec,
}

impl BookPass {
    /// The name of its output among the lookups of later passes.
    pub fn lookup_name(&self) -> String {
        format!("_pass{}", self.number)
    }

    /// Its job, with rows as JSON lines unless it was told otherwise. `tables` has the workbook's lookups and the outputs of earlier passes, by name.
    pub fn job(&self, table: &TableInput, tables: &BTreeMap<String, LookupTable>) -> JobSpec {
        let mut spec = self.spec.clone();
        if let JobKind::Map { input, .. } = &mut spec.kind {
            *input = table.clone();
        }
        for (name, lookup) in &mut spec.lookups {
            if let Some(table) = tables.get(name) {
                lookup.table = table.clone();
            }
        }
        spec
    }

    /// Has the rows rendered in this form, if this is the pass that makes them.
    pub fn render_rows(&mut self, format: RowFormat) {
        if self.result == ROWS {
            self.spec.format = format;
        }
    }

    /// A job that copies its output, which is at `input`, for whoever wants that in another form.
    pub fn copy_job(&self, input: TableInput) -> JobSpec {
        let (name, schema) = (self.result.clone(), self.schema.clone());
        let select = schema.columns.iter().map(|column| column.variable.clone()).collect();
        let kind = JobKind::Map { formula: String::new(), condition: None, name, schema, input };
        JobSpec { select, name: self.spec.name.clone(), ..JobSpec::new(kind) }
    }

    /// The output of its job as JSON lines: the values of `[reduce]` are one row.
    ///
    /// # Errors
    /// The output is not that of this pass.
    pub fn rows_of(&self, output: Vec<u8>) -> Result<Vec<u8>, serde_json::Error> {
        if self.result != REDUCE {
            return Ok(output);
        }
        Ok(format!("{}\n", serde_json::from_slice::<serde_json::Value>(&output)?["result"]).into_bytes())
    }
}

impl Workbook {
    /// Checks all of the workbook, and plans the passes that make the `wanted` results.
    pub fn plan(&self, schemas: &BookSchemas, wanted: &[String], limits: &FormulaLimits) -> BookPlan {
        let mut graph = CellGraph::new(self, schemas, limits);
        graph.check_results(wanted);
        let is_known = self.lookups.keys().all(|name| schemas.lookups.contains_key(name));
        let input = schemas.input.as_ref().filter(|_| is_known && graph.errors.is_empty());
        let passes = input.and_then(|input| graph.passes(input, wanted)).unwrap_or_default();
        let CellGraph { nodes, order, mut errors, .. } = graph;
        errors.sort_by(|a, b| (&a.file, a.line, a.column).cmp(&(&b.file, b.line, b.column)));
        errors.dedup();
        BookPlan { errors, cells: order.into_iter().map(|place| nodes[place].cell.clone()).collect(), passes }
    }
}

/// The depth of a pass's deepest value, and its result. Passes run in this order.
type PassKey = (usize, String);

#[derive(Default)]
struct PassDraft {
    is_wanted: bool,
    makes: BTreeSet<usize>,
    /// The cells that it needs for each row.
    needs: BTreeSet<usize>,
    /// The reduced values that it reads, by the pass that makes them.
    reads: BTreeMap<PassKey, Vec<usize>>,
}

impl CellGraph<'_> {
    /// Refuses names of results and of selected columns that are none.
    fn check_results(&mut self, wanted: &[String]) {
        let (book, top) = (self.book, BookSpan::default());
        let named = book.outputs.iter().chain(book.tests.values().flat_map(|test| &test.expected));
        let asked = wanted.iter().filter(|name| !book.outputs.contains_key(*name)).map(|name| (name, &top));
        let known = book.results().join(", ");
        for (name, at) in named.map(|(name, text)| (name, &text.at)).chain(asked) {
            if name != ROWS && !book.groups.contains_key(name) && !book.is_partial {
                self.refuse(at, Code::BadName, format!("there is no result {name:.80}, only {known:.200}"));
            }
        }
        let tables = book.lookups.values().map(|lookup| &lookup.table).chain([&book.input]);
        let mut files: BTreeSet<&String> = tables.flat_map(|table| &table.paths).collect();
        for file in book.outputs.values().filter(|file| !files.insert(&file.text)) {
            self.refuse(&file.at, Code::BadWorkbook, format!("{} is an input or another output too", file.text));
        }
        for column in &book.select {
            if !self.by_name.contains_key(&column.text) && !self.may_exist(&column.text) {
                self.refuse(&column.at, Code::BadName, format!("there is no column {:.80} to select", column.text));
            }
        }
    }

    fn passes(&mut self, input: &TableSchema, wanted: &[String]) -> Option<Vec<BookPass>> {
        let drafts = self.drafts(input, wanted)?;
        let mut passes: BTreeMap<&PassKey, BookPass> = BTreeMap::new();
        let (mut bytes, bytes_max) = (0, JOBS_FACTOR * self.limits.effective().workbook_bytes_max);
        for (key, draft) in &drafts {
            let (number, result) = (passes.len() + 1, key.1.clone());
            let mut spec = self.job(input, &result, draft);
            draft.reads.iter().for_each(|(maker, values)| self.add_reads(&mut spec, &passes[maker], values));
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
            let program = JobProgram::compile(&spec, self.limits, TierChoice::Auto);
            let program = program.map_err(|error| self.refuse(&at, error.code(), format!("{result}: {error}"))).ok()?;
            draft.needs.union(&draft.makes).for_each(|place| self.nodes[*place].cell.passes.push(number));
            let pass = BookPass {
                number,
                is_wanted: draft.is_wanted,
                is_read: drafts.values().any(|later| later.reads.contains_key(key)),
                makes: draft.makes.iter().map(|place| self.nodes[*place].cell.name.clone()).collect(),
                after: draft.reads.keys().map(|maker| passes[maker].number).collect(),
                cost_ns: program.row_cost_ns(),
                schema: self.output_schema(&result, &spec, draft),
                result,
                spec_bytes,
                spec,
            };
            passes.insert(key, pass);
        }
        Some(passes.into_values().collect())
    }

    fn drafts(&mut self, input: &TableSchema, wanted: &[String]) -> Option<BTreeMap<PassKey, PassDraft>> {
        let wanted: BTreeSet<&String> = wanted.iter().collect();
        let mut open: BTreeMap<PassKey, PassDraft> = wanted.into_iter().map(|result| self.whole(result)).collect();
        let (mut done, mut size) = (BTreeMap::new(), 0);
        while let Some((key, mut draft)) = open.pop_last() {
            draft.needs = self.needs(&key.1, &draft.makes);
            let mut values: Vec<usize> = draft.needs.iter().copied().filter(|place| self.is_reduced(*place)).collect();
            values.sort_by_key(|place| Reverse(self.nodes[*place].depth));
            for value in values {
                let (depth, group) = (self.nodes[value].depth, self.nodes[value].owner);
                let there = open.keys().find(|(other, result)| result == group && (depth..key.0).contains(other));
                let maker = there.cloned().unwrap_or_else(|| (depth, group.to_owned()));
                open.entry(maker.clone()).or_default().makes.insert(value);
                draft.reads.entry(maker).or_default().push(value);
                if open.len() > PASSES_MAX {
                    break;
                }
            }
            size += draft.needs.union(&draft.makes).map(|place| self.nodes[*place].size).sum::<usize>();
            // Each pass has a copy of the schema.
            size += input.columns.len();
            done.insert(key, draft);
            if done.len() + open.len() > PASSES_MAX {
                let message = format!("the workbook needs more than {PASSES_MAX} passes over its table");
                self.refuse(&BookSpan::default(), Code::BadWorkbook, message);
                return None;
            }
            self.fits(size, &BookSpan::default()).then_some(())?;
        }
        Some(done)
    }

    fn is_reduced(&self, place: usize) -> bool {
        self.nodes[place].cell.kind == BookCellKind::Reduce
    }

    /// The pass that makes all of a result.
    fn whole(&self, result: &str) -> (PassKey, PassDraft) {
        let names: Vec<String> = match self.book.groups.get(result) {
            Some(group) => group.values.keys().map(|value| value_name(result, value)).collect(),
            None if self.book.select.is_empty() => self.book.set.keys().cloned().collect(),
            None => self.book.select.iter().map(|column| column.text.clone()).collect(),
        };
        let makes: BTreeSet<usize> = names.iter().map(|name| self.by_name[name]).collect();
        let depth = makes.iter().map(|place| self.nodes[*place].depth).max().filter(|_| result != ROWS);
        ((depth.unwrap_or(usize::MAX), result.to_owned()), PassDraft { is_wanted: true, makes, ..PassDraft::default() })
    }

    /// What a pass needs for each row. Of a reduced value it needs the keys, by which it is looked up.
    fn needs(&self, result: &str, makes: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut open: Vec<usize> = match result {
            ROWS => makes.iter().chain(self.by_name.get(WHERE)).copied().collect(),
            _ => makes.iter().flat_map(|place| &self.nodes[*place].reads).copied().collect(),
        };
        let mut needs = BTreeSet::new();
        while let Some(place) = open.pop() {
            match (needs.insert(place), self.is_reduced(place)) {
                (true, true) => open.extend(self.by_name.get(&keys_name(self.nodes[place].owner))),
                (true, false) => open.extend(&self.nodes[place].reads),
                (false, _) => {}
            }
        }
        needs
    }

    fn job(&self, input: &TableSchema, result: &str, draft: &PassDraft) -> JobSpec {
        let book = self.book;
        let mut spec = JobSpec::new(JobKind::Map {
            formula: String::new(),
            condition: book.condition.as_ref().map(|condition| condition.text.clone()),
            name: result.to_owned(),
            schema: input.clone(),
            input: TableInput::Uploaded { digest: String::new() },
        });
        (spec.symbols, spec.on_error, spec.format) = (book.symbols.clone(), book.on_error, RowFormat::Ndjson);
        let name = format!("{}: {result}", book.files[0].0);
        spec.name = Some(name[..name.floor_char_boundary(100)].to_owned());
        for node in draft.needs.iter().map(|place| &self.nodes[*place]) {
            let named = [(node.cell.name.clone(), node.cell.formula.clone())];
            match node.cell.kind {
                BookCellKind::Set if result == ROWS => spec.set.extend(named),
                BookCellKind::Let | BookCellKind::Set => spec.lets.extend(named),
                BookCellKind::Var => spec.bindings.extend(named.map(|(name, _)| {
                    let value = book.variables[&name].1.clone();
                    (name, value)
                })),
                BookCellKind::Lookup if !spec.lookups.contains_key(node.owner) => {
                    let lookup = lookup(&self.schemas.lookups[node.owner], book.lookups[node.owner].join.clone());
                    spec.lookups.insert(node.owner.to_owned(), lookup);
                }
                _ => {}
            }
        }
        if let Some(group) = book.groups.get(result) {
            spec.aggregates = draft.makes.iter().filter_map(|place| self.nodes[*place].aggregate.cloned()).collect();
            spec.by = group.by.iter().map(|key| key.text.trim().to_owned()).collect();
            spec.exact = book.exact;
        } else if draft.makes.is_empty() {
            spec.select = input.columns.iter().map(|column| column.variable.clone()).collect();
        } else {
            spec.select = book.select.iter().map(|column| column.text.clone()).collect();
        }
        spec
    }

    /// Lets a job look values up in the output of an earlier pass, under their own names.
    fn add_reads(&self, spec: &mut JobSpec, maker: &BookPass, values: &[usize]) {
        let keys = maker.schema.columns.iter().zip(&maker.spec.by);
        let keys = keys.map(|(column, on)| LookupKey { column: column.variable.clone(), on: on.clone() }).collect();
        let mut join = LookupJoin { keys, ..LookupJoin::default() };
        for node in values.iter().map(|place| &self.nodes[*place]) {
            let column = node.aggregate.and_then(|aggregate| aggregate.name.clone()).unwrap_or_default();
            spec.lets.insert(node.cell.name.clone(), format!("{}.{column}", maker.lookup_name()));
            join.columns.push(column);
        }
        spec.lookups.insert(maker.lookup_name(), lookup(&maker.schema, join));
    }

    /// The keys and values of a pass that reduces.
    fn output_schema(&self, result: &str, spec: &JobSpec, draft: &PassDraft) -> TableSchema {
        let types = self.by_name.get(&keys_name(result)).map_or(&[][..], |place| &self.nodes[*place].types);
        let headers: Vec<String> = spec.by.iter().map(|key| unquoted(key).unwrap_or_else(|| key.clone())).collect();
        let keys = headers
            .iter()
            .zip(types)
            .enumerate()
            .map(|(at, (name, ty))| (name, format!("{}{at}", crate::lookup::GROUP_KEY), *ty));
        let names = spec.aggregates.iter().filter_map(|aggregate| aggregate.name.as_ref());
        let values = names.zip(&draft.makes).map(|(name, place)| (name, name.clone(), self.nodes[*place].cell.ty));
        let columns = keys
            .chain(values)
            .map(|(name, variable, ty)| TableColumn::new(name, variable, ty.unwrap_or(ColumnType::String)));
        TableSchema { format: TableFormat::Ndjson, delimiter: b',', columns: columns.collect(), arrow: None }
    }
}

/// A lookup whose bytes are not known yet.
fn lookup(schema: &TableSchema, join: LookupJoin) -> JobLookup {
    JobLookup { table: LookupTable { schema: schema.clone(), digest: String::new(), bytes: 0, path: None }, join }
}
