//! Compiles a spec into a program. This is the only place that defines what a spec means.

use super::columnar::OpenFile;
use super::draws::{DrawStep, latin_warning};
use super::duplicates::UniqueColumns;
use super::filter::Filter;
use super::formulas::{FormulaSet, Reduced};
use super::order_checks::check_renamed_keys;
use super::results::ResultShape;
use super::sensitivity::Sensitivity;
use super::slices::SlicePlan;
use super::sort_keys::{CopiedKey, HiddenKey};
use super::totals::bind_windows;
use super::uncertainty::{check_uncertainty, replicates_of};
use super::until::unmet_warning;
use super::windows::{WindowPass, has_window_call};
use super::worker_spec::{lean, without_typed_nulls};
use crate::error::CompileError;
use crate::estimates::as_computed;
use crate::indexed::{check_lengths, explain_plain_draw};
use crate::names::{name_table, text_views};
use crate::result_list::with_complete_groups;
use crate::row_number::reads_row_number;
use quipu_engine::source::{EmpiricalColumn, RowSource, SampleSource, SweepSource, SweptSample};
use quipu_engine::{FormulaFacts, Plan};
use quipu_formula::FormulaType;
use quipu_formula::{Definitions, Formula, FormulaLimits, Symbols};
use quipu_reduce::{ColumnReducers, JobReducers, NamedResult, ReduceError, ReducerSet, reduction_name};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{Axis, ColumnType, JobKind, JobSpec, Reduction, RowFormat, SampleMethod};
use quipu_table::columnar::{RowPredicate, nested_variables};
use quipu_table::render::{
    KeyedWriter, MapRenderer, OutputCell, OutputColumns, OutputLayout, RESULT_BYTES_GUESS, ResultColumn, RowRenderer,
    columnar_header, keyed_schema, unit_rows as unit_rows_of,
};
use quipu_table::{check_formula_inputs, check_output_name, check_schema, check_text_output};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::{Arc, OnceLock};

/// The cost in nanoseconds of generating and reducing one value.
const SOURCE_NS: f64 = 1.0;
/// The assumed size in bytes of a text record.
const RECORD_BYTES_GUESS: u64 = 128;
/// The assumed size in bytes of a cell of a columnar table.
const CELL_BYTES_GUESS: u64 = 16;
/// The maximum number of an `eval` job's formulas that [`JobProgram::notes`] checks for warnings.
const FORMULAS_NOTED_MAX: usize = 1_000;

/// Rejects fields that do not apply to this kind of job.
fn check_fields(spec: &JobSpec) -> Result<(), CompileError> {
    let message = match spec.kind.name() {
        "eval" if !spec.lookups.is_empty() => "eval has no rows; lookups are for map, sweep and sample",
        kind if kind != "sample" && !spec.over.is_empty() => "only a sample is swept with over",
        kind if kind != "map" && spec.draws.is_some() => "only a map has draws beside its rows",
        kind if (kind == "eval" || (spec.reduces() && !spec.has_groups()))
            && (spec.limit.is_some() || !spec.sort.is_empty()) =>
        {
            "a job sorts and limits only rows or groups (--by)"
        }
        "eval"
            if spec.unique.is_some()
                || !(spec.order_by.is_empty() && spec.drop.is_empty() && spec.rename.is_empty()) =>
        {
            "eval has no columns; unique, order_by, drop and rename are for map, sweep and sample"
        }
        _ if spec.by.is_empty() && spec.having.is_some() => "having filters groups (--by)",
        _ if spec.by_names.len() > spec.by.len() => "by_names has more entries than by",
        kind if !spec.sort_columns.is_empty()
            && (kind == "eval" || spec.reduces() || spec.format != RowFormat::Arrow || spec.keyed_text.is_some()) =>
        {
            "sort_columns is for rows in the format arrow, without keyed_text"
        }
        _ if spec.selects_rows() && (spec.keyed_text.is_some() || !spec.sort_columns.is_empty()) => {
            "keyed_text and sort_columns are for rows that a client sorts, and exclude sort and limit"
        }
        _ if spec.selects_rows() && spec.limit == Some(0) => "a limit is at least 1",
        kind if spec.keyed_text.is_some()
            && (kind == "eval"
                || spec.reduces()
                || spec.format != RowFormat::Arrow
                || spec.cell_format().is_columnar()) =>
        {
            "keyed_text is for rows in the format arrow, and names a text format"
        }
        _ if spec.aggregates.is_empty() && !spec.results.is_empty() => "results are made of aggregates",
        _ => return Ok(()),
    };
    Err(refuse(Code::BadField)(&message))
}

/// Repeats a sample at each point of the axes, if there are any.
fn swept(sample: SampleSource, axes: &[Axis]) -> Result<Box<dyn RowSource>, CompileError> {
    Ok(match axes {
        [] => Box::new(sample),
        axes => Box::new(SweptSample::new(axes, sample).map_err(|error| refuse(Code::BadAxis)(&error))?),
    })
}

pub(super) fn refuse(code: Code) -> impl Fn(&dyn Display) -> CompileError {
    move |error| CompileError::Spec { code, message: error.to_string() }
}

/// A compiled job: its formulas are parsed and checked, its types are resolved, and its source is built.
///
/// Master, worker and client compile the same spec and so agree on what it means.
pub struct JobProgram {
    /// The submitted spec, without the formulas of an `eval` and without queue options.
    given: Arc<JobSpec>,
    /// The spec in `given`, extended by the internal lookups that supply the values of its window functions.
    pub(super) spec: Arc<JobSpec>,
    pub(super) windows: Vec<WindowPass>,
    /// Set if the program computes the arguments of `unique`, and may drop duplicates.
    pub(super) unique_columns: Option<UniqueColumns>,
    pub(super) limits: FormulaLimits,
    /// The functions that formulas may call.
    pub(super) definitions: Arc<Definitions>,
    /// The row formulas and the condition. `None` for `eval`, whose formulas come with each shard.
    pub(super) formulas: Option<FormulaSet>,
    /// The filter that evaluates the condition, or its leading conjuncts, before any formula runs.
    pub(super) filter: Option<Filter>,
    /// The layout of the output columns, if the job outputs rows.
    pub(super) layout: OutputLayout,
    /// The row sort keys that are not among the output columns, and are computed.
    pub(super) hidden_keys: Vec<HiddenKey>,
    /// The row sort keys that are not among the output columns, and are copied from the input.
    pub(super) copied_keys: Vec<CopiedKey>,
    /// The inputs of the reductions.
    pub(super) reduced: Reduced,
    /// The names of the `let` formulas that no other part of the job reads.
    pub(super) unused: Vec<String>,
    /// The source of generated rows.
    pub(super) source: Option<Box<dyn RowSource>>,
    /// The steps that turn a sample's generated columns into its final draws, in execution order. Each comes with the
    /// index of the column that it replaces.
    pub(super) draw_steps: Vec<(usize, DrawStep)>,
    /// The lookup columns that empirical distributions draw from. Their values are bound when a shard starts.
    pub(super) empirical: Vec<Arc<EmpiricalColumn>>,
    /// Warnings about the draws.
    pub(super) draw_notes: Vec<String>,
    /// The columns of a block, in order.
    pub(super) columns: Vec<(String, ColumnType)>,
    /// For a table, the index in `variables` of each of `columns`.
    pub(super) wanted: Vec<usize>,
    /// For each extra variable that comes after the table's own columns in `variables`, the table column that it is
    /// read from. An extra variable is a value nested in a column, or a column's unparsed text.
    nested: Vec<usize>,
    /// For each entry of `wanted`, the index of the table column that the variable is read from.
    pub(super) wanted_columns: Vec<usize>,
    /// The columns of a block that are only copied to the output, and that no formula reads.
    pub(super) copied: Vec<usize>,
    /// The leading conjuncts of the condition, for predicate pushdown.
    pub(super) predicates: Vec<Arc<dyn RowPredicate>>,
    /// The columns of a columnar output.
    pub(super) output: Option<OutputColumns>,
    /// If the job writes text rows together with their sort keys, the full schema of that output. `output` then holds
    /// only the key columns.
    pub(super) keyed_schema: Option<arrow_schema::SchemaRef>,
    /// The file of a columnar table.
    pub(super) file: OpenFile,
    /// The result of [`Self::slice_plan`].
    pub(super) slices: OnceLock<Option<SlicePlan>>,
    /// The name and type of every per-row variable, including those that are not loaded into blocks.
    pub(super) variables: Vec<(String, ColumnType)>,
    header: Vec<u8>,
    pub(super) reducers: Option<JobReducers>,
    pub(super) shape: Arc<ResultShape>,
    pub(super) sensitivity: Option<Sensitivity>,
    /// For an `eval` job, its number of formulas and the text of the first `FORMULAS_NOTED_MAX` formulas.
    pub(super) batch: (u64, Vec<String>),
}

impl std::fmt::Debug for JobProgram {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JobProgram").field("columns", &self.columns).finish_non_exhaustive()
    }
}

impl JobProgram {
    /// Compiles a job. `tier` selects how its formulas are evaluated, and never changes a value.
    ///
    /// The formulas of an `eval` are not checked here: an invalid one becomes a failed row.
    ///
    /// # Errors
    /// Returns the first error in the spec.
    pub fn compile(spec: &JobSpec, limits: &FormulaLimits, tier: TierChoice) -> Result<Self, CompileError> {
        check_fields(spec)?;
        check_uncertainty(spec, limits)?;
        check_lengths(spec)?;
        check_renamed_keys(spec)?;
        let spec = &*with_complete_groups(spec);
        if !has_window_call(spec) {
            return Self::compile_bound(spec, limits, tier);
        }
        let mut given = lean(spec);
        let mut bound = given.clone();
        let (windows, _) = bind_windows(&mut bound, limits, tier)?;
        // Disable the result cache if there are window functions. The cache key covers only a shard's own rows, but a
        // window function also reads rows of other shards.
        given.queue.cache &= windows.is_empty();
        Ok(Self { given: Arc::new(given), windows, ..Self::compile_bound(&bound, limits, tier)? })
    }

    /// Compiles a job whose window functions have already been bound to lookups.
    pub(super) fn compile_bound(
        spec: &JobSpec,
        limits: &FormulaLimits,
        tier: TierChoice,
    ) -> Result<Self, CompileError> {
        let definitions =
            Definitions::from_policy(&spec.symbols, limits, &[]).map_err(|error| refuse(error.code)(&error.message))?;
        let lean = Arc::new(lean(spec));
        let definitions = definitions.with_names(name_table(&lean));
        let mut job = Self {
            spec: without_typed_nulls(&lean),
            given: lean,
            windows: Vec::new(),
            unique_columns: None,
            limits: limits.clone(),
            definitions,
            formulas: None,
            filter: None,
            layout: OutputLayout::all(0, Vec::new()),
            hidden_keys: Vec::new(),
            copied_keys: Vec::new(),
            reduced: Reduced { columns: vec![0], ..Reduced::default() },
            unused: Vec::new(),
            source: None,
            draw_steps: Vec::new(),
            empirical: Vec::new(),
            draw_notes: Vec::new(),
            columns: Vec::new(),
            wanted: Vec::new(),
            nested: Vec::new(),
            wanted_columns: Vec::new(),
            predicates: Vec::new(),
            copied: Vec::new(),
            output: None,
            keyed_schema: None,
            file: OpenFile::default(),
            slices: OnceLock::new(),
            variables: Vec::new(),
            header: Vec::new(),
            reducers: None,
            shape: Arc::default(),
            sensitivity: None,
            batch: (0, Vec::new()),
        };
        match &spec.kind {
            JobKind::Eval { formulas } => {
                job.batch = (formulas.len() as u64, formulas.iter().take(FORMULAS_NOTED_MAX).cloned().collect());
                if spec.reduces() {
                    return Err(refuse(Code::NoReductions)(&"eval has no rows to reduce; use sweep, sample or map"));
                }
                if !(spec.set.is_empty() && spec.lets.is_empty() && spec.select.is_empty()) {
                    let message = "eval has no columns; set, let and select are for map, sweep and sample";
                    return Err(refuse(Code::BadField)(&message));
                }
            }
            JobKind::Sweep { formula, name, axes } => {
                let source = SweepSource::new(axes).map_err(|error| refuse(Code::BadAxis)(&error))?;
                job.take_source(Box::new(source));
                job.take_formulas(formula, name, None, tier)?;
            }
            JobKind::Sample { formula, name, rows, seed, draws, correlations, method } => {
                let draws = &job.with_fixed_elements(draws, correlations)?;
                let source = SampleSource::with_indexed(draws, &job.element_counts(), *rows, *seed)
                    .and_then(|source| source.replicated(replicates_of(spec)).spread(*method).correlate(correlations))
                    .map_err(|error| refuse(Code::BadDraw)(&error))?;
                job.take_elements(&source);
                if *method == SampleMethod::Latin {
                    job.draw_notes.extend(latin_warning(&source));
                }
                job.draw_notes.extend(unmet_warning(spec));
                let second = if spec.uncertainty.sensitivity { source.second().zip(replicates_of(spec)) } else { None };
                job.take_source(swept(source, &spec.over)?);
                job.take_draw_steps(draws, correlations, tier)?;
                job.take_formulas(formula, name, None, tier)?;
                if let Some((second, replicates)) = second {
                    job.take_sensitivity((draws, correlations), swept(second, &spec.over)?, replicates)?;
                }
            }
            JobKind::Map { formula, condition, name, schema, .. } => {
                check_schema(schema).map_err(|error| refuse(Code::BadSchema)(&error))?;
                job.take_row_elements()?;
                job.variables = schema.columns.iter().map(|column| (column.variable.clone(), column.ty)).collect();
                let nested =
                    nested_variables(schema, spec.formulas()).map_err(|error| refuse(Code::BadSchema)(&error))?;
                let is_formula = |name: &str| spec.set.contains_key(name) || spec.lets.contains_key(name);
                for (name, (column, ty)) in nested.into_iter().filter(|(name, _)| !is_formula(name)) {
                    job.variables.push((name.to_owned(), ty));
                    job.nested.push(column);
                }
                for (name, column) in text_views(&job.spec, schema, &job.definitions, limits) {
                    job.variables.push((name, ColumnType::String));
                    job.nested.push(column);
                }
                job.take_formulas(formula, name, condition.as_deref(), tier)?;
            }
        }
        job.take_empirical_columns()?;
        job.take_output()?;
        if let Some(mut formulas) = job.formulas.take() {
            formulas.guard = formulas.guard(&job, tier).map(Arc::new);
            job.filter = formulas.filter(&job, tier);
            job.formulas = Some(formulas);
        }
        job.predicates = job.leading_predicates().unwrap_or_default();
        if !job.predicates.is_empty() {
            job.filter.get_or_insert_with(Filter::without_steps);
        }
        if spec.exact && !spec.reduces() {
            return Err(refuse(Code::BadReduction)(&ReduceError::ExactWithoutReductions));
        }
        if spec.reduces() && job.reducers.is_none() {
            job.reducers = Some(job.plain_reducers().map_err(|error| refuse(Code::BadReduction)(&error))?);
        }
        Ok(job)
    }

    /// Returns the reducers for a job that has a single formula and applies all reductions to it.
    fn plain_reducers(&self) -> Result<JobReducers, ReduceError> {
        let (spec, inputs) = (&*self.spec, self.column_names());
        let set = ReducerSet::new(&spec.reductions, &inputs, spec.exact)?;
        if !spec.exact_quantiles {
            return Ok(JobReducers::One(Box::new(set)));
        }
        // Name each result after the reduction that the user wrote, even if its exact variant is computed.
        let named = |reduction| NamedResult {
            name: reduction_name(reduction),
            column: 0,
            reduction: as_computed(spec, reduction),
        };
        ColumnReducers::new(spec.reductions.iter().map(named).collect(), &[None], &inputs, spec.exact)
            .map(JobReducers::Several)
    }

    /// Sets the source of generated rows. Its blocks contain a column for every variable.
    fn take_source(&mut self, source: Box<dyn RowSource>) {
        self.variables = source.variables().iter().cloned().zip(source.column_types().iter().copied()).collect();
        self.columns = self.variables.clone();
        self.source = Some(source);
    }

    /// Compiles the formulas of the job and of its sort keys.
    fn take_formulas(
        &mut self,
        text: &str,
        name: &str,
        condition: Option<&str>,
        tier: TierChoice,
    ) -> Result<(), CompileError> {
        self.take_own_formulas(text, name, condition, tier).map_err(|error| explain_plain_draw(&self.spec, error))?;
        // Hidden sort keys are those that the output lacks, so they can be found only now that the output layout is
        // known.
        let keys = self.find_hidden_keys()?;
        if keys.is_empty() {
            return Ok(());
        }
        for key in keys {
            match CopiedKey::new(&self.spec, &key) {
                Some(copied) => self.copied_keys.push(copied),
                None => self.hidden_keys.push(key),
            }
        }
        self.take_sheet((name, text), condition, tier)
    }

    /// Compiles the job's only formula, or its named formulas.
    fn take_own_formulas(
        &mut self,
        text: &str,
        name: &str,
        condition: Option<&str>,
        tier: TierChoice,
    ) -> Result<(), CompileError> {
        let spec = Arc::clone(&self.spec);
        self.check_bindings()?;
        let is_one = spec.set.is_empty() && spec.lets.is_empty() && spec.select.is_empty();
        let needs_no_formula = spec.reduces() || self.source.is_none();
        let is_plain = spec.aggregates.is_empty() && spec.by.is_empty() && !(text.is_empty() && needs_no_formula);
        let is_plain = is_plain
            && spec.null_types.is_empty()
            && spec.lookups.is_empty()
            && spec.draws.is_none()
            && spec.uncertainty.is_default()
            && spec.drop.is_empty()
            && spec.rename.is_empty()
            && (spec.reduces() || !self.has_counters())
            && !reads_row_number(&spec);
        if !(is_one && is_plain) || spec.reductions.iter().any(|reduction| reduction.takes_two()) {
            return self.take_sheet((name, text), condition, tier);
        }
        self.check_result_name(name)?;
        let formula = self.parse(text)?;
        let has_extremes = spec.reductions.contains(&Reduction::Min) || spec.reductions.contains(&Reduction::Max);
        if has_extremes && formula.value_type(&self.symbols()) == FormulaType::One(ColumnType::String) {
            return self.take_sheet((name, text), condition, tier);
        }
        let condition = condition.map(|condition| self.parse(condition)).transpose()?;
        let is_read = |variable: &String| {
            let others = condition.as_ref().map_or(&[][..], Formula::variables);
            formula.variables().contains(variable) || others.contains(variable)
        };
        let read = self.variables.iter().enumerate().filter(|(_, (variable, _))| is_read(variable));
        let read = read.map(|(index, _)| index).collect();
        self.layout = OutputLayout::all(self.own_columns(), vec![(0, name.to_owned())]);
        self.take_columns(&read)?;
        let plan = |formula: &Formula| {
            Plan::new(formula, &self.columns, &spec.bindings, &self.limits, tier).for_rows(self.rows())
        };
        self.formulas = Some(FormulaSet::from_single(plan(&formula), condition.as_ref().map(plan)));
        Ok(())
    }

    /// Returns the number of variables that are whole columns of the source.
    pub(super) fn own_columns(&self) -> usize {
        self.variables.len() - self.nested.len()
    }

    /// Rejects a result name that collides with an input or is invalid in the output.
    pub(super) fn check_result_name(&self, name: &str) -> Result<(), CompileError> {
        if let JobKind::Map { schema, .. } = &self.spec.kind {
            return check_output_name(schema, name).map_err(|error| refuse(Code::BadName)(&error));
        }
        if self.variables.iter().any(|(variable, _)| variable == name) {
            let message = format!("{name} is a variable already; give the result another name (--as)");
            return Err(refuse(Code::BadName)(&message));
        }
        Ok(())
    }

    /// Chooses which variables of a table are loaded into blocks: the variables in `read`, and the input columns whose
    /// parsed values the output needs.
    pub(super) fn take_columns(&mut self, read: &BTreeSet<usize>) -> Result<(), CompileError> {
        let spec = Arc::clone(&self.spec);
        let JobKind::Map { schema, .. } = &spec.kind else { return Ok(()) };
        let has_rows = !spec.reduces();
        let names: Vec<String> = read.iter().map(|index| self.variables[*index].0.clone()).collect();
        check_formula_inputs(schema, &names).map_err(|error| refuse(Code::UnreadableColumn)(&error))?;
        let kept: BTreeSet<usize> = self.written_inputs().collect();
        if has_rows {
            check_text_output(schema, spec.cell_format(), |index| kept.contains(&index))
                .map_err(|error| refuse(Code::ColumnWithoutText)(&error))?;
        }
        self.check_null_values(schema)?;
        // Collect the input columns that must be parsed only for the output. A columnar file needs none, because its
        // decoded batches are written to the output directly.
        let mut written = BTreeSet::new();
        if has_rows && !schema.format.is_columnar() {
            written.extend(self.replaced_columns().iter().map(|replaced| replaced.column));
            if spec.format.is_columnar() {
                written.extend(self.typed_layout().inputs());
            }
        }
        self.wanted = read.union(&written).copied().collect();
        self.copied = (0..self.wanted.len()).filter(|slot| !read.contains(&self.wanted[*slot])).collect();
        let column = |index: &usize| index.checked_sub(self.own_columns()).map_or(*index, |nested| self.nested[nested]);
        self.wanted_columns = self.wanted.iter().map(column).collect();
        self.columns = self.wanted.iter().map(|index| self.variables[*index].clone()).collect();
        Ok(())
    }

    /// Computes the header and the column types of a job that outputs rows.
    fn take_output(&mut self) -> Result<(), CompileError> {
        let spec = Arc::clone(&self.spec);
        if spec.reduces() {
            return Ok(());
        }
        let Some(formulas) = &self.formulas else { return Ok(()) };
        let format = spec.cell_format();
        let text_header = match &spec.kind {
            _ if format.is_columnar() => None,
            JobKind::Map { schema, .. } => MapRenderer::new(schema, &self.layout, format).header(),
            _ => RowRenderer::new(&self.column_names(), &self.layout, format).header(),
        };
        self.header = text_header.unwrap_or_default();
        if spec.format.is_columnar() {
            let layout = self.typed_layout().into_owned();
            let results = layout.formulas().map(|index| result_column(formulas.formulas[index].value_type())).collect();
            let (output, inputs) = match &spec.kind {
                JobKind::Map { schema, .. } => {
                    let output = OutputColumns::for_table(schema, &layout, results);
                    let output = output.map(|output| self.with_filled_types(schema, output));
                    let inputs = if schema.format.is_columnar() {
                        self.rows_request(0..0).columns(schema)
                    } else {
                        self.wanted.clone()
                    };
                    (output.map_err(|error| refuse(Code::BadSchema)(&error))?, inputs)
                }
                _ => {
                    let output = OutputColumns::for_inputs(&self.variables, &layout, results);
                    (output, (0..self.variables.len()).collect())
                }
            };
            let hidden = self.hidden_columns();
            let hidden_type = |(index, _): &(usize, String)| result_column(formulas.formulas[*index].value_type());
            let mut output = output.with_sort_keys(&hidden, &Vec::from_iter(hidden.iter().map(hidden_type)));
            for key in &self.copied_keys {
                output = output.with_input_sort_key(key.input, &key.name, key.stored.clone());
            }
            self.keyed_schema = spec.keyed_text.as_ref().map(|_| keyed_schema(&output, &self.header));
            let header = match &self.keyed_schema {
                Some(schema) => KeyedWriter::header(schema).map_err(Into::into),
                None => columnar_header(spec.format, &output),
            };
            self.header = header.map_err(|error| {
                refuse(Code::ColumnWithoutForm)(&format!("the output can't keep the table's columns: {error}"))
            })?;
            self.output = Some(output.with_inputs(&inputs));
        }
        Ok(())
    }

    /// Rejects bindings that conflict with an input.
    fn check_bindings(&self) -> Result<(), CompileError> {
        for (name, value) in &self.spec.bindings {
            let Some((_, ty)) = self.variables.iter().find(|(input, _)| input == name) else { continue };
            // A binding with the name of a column replaces that column's nulls. Generated rows have no nulls, so there
            // such a binding is an error.
            if self.source.is_some() {
                let message = format!("{name} is an input of the job and bound with -v too");
                return Err(refuse(Code::BoundTwice)(&message));
            }
            if !value.column_type().is_some_and(|given| ty.takes(given)) {
                let message = format!("the value for empty cells of {name} must be {}, as the column is", ty.name());
                return Err(refuse(Code::WrongVariableType)(&message));
            }
        }
        Ok(())
    }

    /// Parses a formula and checks it against the job's variables and bindings.
    fn parse(&self, text: &str) -> Result<Formula, CompileError> {
        Formula::parse_with(text, &self.limits, &self.definitions)
            .and_then(|formula| formula.check(&self.symbols()).map(|()| formula))
            .map_err(|error| CompileError::Formula { text: text.to_owned(), error })
    }

    /// Returns the spec that workers receive. It lacks the formulas of an `eval`, which come with each shard, and the
    /// options that only the queue uses.
    #[expect(clippy::misnamed_getters, reason = "callers must not see the internal lookups of window functions")]
    pub fn spec(&self) -> &Arc<JobSpec> {
        &self.given
    }

    /// Returns the passes of the window functions, which run in this order before the job's own shards.
    pub fn window_passes(&self) -> &[WindowPass] {
        &self.windows
    }

    /// Returns the names that formulas may use.
    pub(super) fn symbols(&self) -> Symbols {
        Symbols::new(&self.variables, &self.spec.bindings, &self.spec.symbols)
    }

    /// Returns the number of rows, or of formulas for an `eval`. `None` for a table, whose rows are counted where it is
    /// stored.
    pub fn rows(&self) -> Option<u64> {
        match &self.spec.kind {
            JobKind::Eval { .. } => Some(self.batch.0),
            _ => self.source.as_ref().map(|source| source.rows()),
        }
    }

    /// Returns the name and type of each column of a block, in order. Partials use these names when they report the
    /// input values of a row.
    pub fn columns(&self) -> &[(String, ColumnType)] {
        &self.columns
    }

    pub(super) fn column_names(&self) -> Vec<String> {
        self.columns.iter().map(|(name, _)| name.clone()).collect()
    }

    /// For a table, returns the schema index of the column that each of [`Self::columns`] is read from.
    pub fn source_columns(&self) -> &[usize] {
        &self.wanted_columns
    }

    /// Returns the [source columns](Self::source_columns) that formulas read, omitting columns that are only copied to
    /// the output.
    pub fn formula_columns(&self) -> impl Iterator<Item = usize> {
        let columns = self.wanted_columns.iter().enumerate();
        columns.filter(|(slot, _)| !self.copied.contains(slot)).map(|(_, column)| *column)
    }

    /// Returns the types of the computed output columns, in order.
    pub fn computed_types(&self) -> Vec<FormulaType> {
        let types = |set: &FormulaSet| self.layout.formulas().map(|index| set.formulas[index].value_type()).collect();
        self.formulas.as_ref().map(types).unwrap_or_default()
    }

    /// Returns the names of the columns that a columnar row output writes as text even though their values may have
    /// another type.
    pub fn stringified_columns(&self) -> Vec<String> {
        self.stringified_columns_with(&is_stringified)
    }

    /// Returns the number of computed columns of a row output whose type depends on the row.
    #[doc(hidden)]
    pub fn mixed_column_count(&self) -> usize {
        let Some(set) = &self.formulas else { return 0 };
        self.layout.formulas().filter(|index| set.formulas[*index].value_type().one().is_none()).count()
    }

    /// Returns the names of the decimal columns whose scale varies, in a columnar output of rows or groups.
    pub fn varying_decimals(&self) -> Vec<String> {
        let rows = self.stringified_columns_with(&|ty| ty == FormulaType::One(ColumnType::Decimal(None)));
        if self.spec.reduces() { self.shape.stringified_columns().map(String::from).collect() } else { rows }
    }

    fn stringified_columns_with(&self, is_wanted: &dyn Fn(FormulaType) -> bool) -> Vec<String> {
        let Some(output) = &self.output else { return Vec::new() };
        let layout = self.typed_layout().into_owned().with_computed(&self.hidden_columns());
        let type_of = |cell: &OutputCell| match cell {
            OutputCell::Input(index) => Some(FormulaType::One(self.variables[*index].1)),
            OutputCell::Computed(index) => self.formulas.as_ref().map(|set| set.formulas[*index].value_type()),
        };
        let columns = layout.cells().iter().zip(output.schema().fields());
        let stringified =
            columns.filter(|(cell, field)| type_of(cell).is_some_and(is_wanted) && field.data_type().is_string());
        stringified.map(|(_, field)| field.name().clone()).collect()
    }

    /// Returns the layout of the output columns, for a job that outputs rows.
    pub fn layout(&self) -> &OutputLayout {
        &self.layout
    }

    /// Returns the bytes that precede the first row of the output.
    pub fn header(&self) -> &[u8] {
        &self.header
    }

    /// Returns the number of rows per unit of columnar output, such as a Parquet row group. `None` for text output.
    pub fn unit_rows(&self) -> Option<u64> {
        self.output.as_ref().map(|output| unit_rows_of(self.spec.format, output))
    }

    /// Returns the column types of a columnar output of rows.
    pub fn output_types(&self) -> Option<&arrow_schema::SchemaRef> {
        self.output.as_ref().map(OutputColumns::schema)
    }

    /// Returns the reducers in their initial state, if the job has reductions.
    pub fn reducers(&self) -> Option<&JobReducers> {
        self.reducers.as_ref()
    }

    /// Returns the plan that turns the job's aggregates into its results.
    pub fn result_shape(&self) -> &Arc<ResultShape> {
        &self.shape
    }

    /// Returns this program with its reducers set to the partial `start`, so that its shards run an additional pass
    /// over the rows (see [`JobReducers::next_pass`]).
    ///
    /// # Errors
    /// `start` is not a valid partial.
    pub fn in_pass(mut self, start: &[u8]) -> Result<Self, CompileError> {
        self.reducers = Some(JobReducers::from_bytes(start).map_err(|error| refuse(error.code())(&error))?);
        Ok(self)
    }

    /// Whether rows must be computed in whole blocks, as reductions and Arrow record batches require.
    pub(super) fn needs_whole_blocks(&self) -> bool {
        self.reducers.is_some() || self.spec.format == RowFormat::Arrow
    }

    /// Returns the expected output size per row, in bytes.
    pub fn row_bytes(&self) -> u64 {
        let results = self.layout.names().len().max(1);
        let result = (RESULT_BYTES_GUESS * results) as u64;
        match &self.spec.kind {
            JobKind::Eval { .. } => 2 * result,
            JobKind::Map { schema, .. } if schema.format.is_columnar() => {
                CELL_BYTES_GUESS * schema.columns.len() as u64 + result
            }
            JobKind::Map { .. } => RECORD_BYTES_GUESS + result,
            JobKind::Sweep { .. } | JobKind::Sample { .. } => {
                (RESULT_BYTES_GUESS * (self.columns.len() + results)) as u64
            }
        }
    }

    /// Returns the expected cost of a generated row on one core, in nanoseconds.
    pub fn row_cost_ns(&self) -> f64 {
        let derived: f64 = self.draw_steps.iter().map(|(_, step)| step.cost_ns()).sum();
        let evaluations = self.sensitivity.as_ref().map_or(1, Sensitivity::evaluations) as f64;
        evaluations * self.formulas.as_ref().map_or(0.0, FormulaSet::cost_ns)
            + derived
            + SOURCE_NS * self.columns.len() as f64
    }

    /// Returns a description of how the formulas are evaluated, and the columns that they read. Returns `None` for an
    /// `eval` job that has several formulas or an invalid formula.
    pub fn facts(&self) -> Option<(FormulaFacts, Vec<(String, ColumnType)>)> {
        let formula = match &self.formulas {
            None => match &self.batch.1[..] {
                [text] => Formula::parse_with(text, &self.limits, &self.definitions).ok()?,
                _ => return None,
            },
            Some(formulas) => match formulas.only() {
                Some(plan) => plan.formula().clone(),
                // The description of a formula set already names its columns, so no column list is returned.
                None => return Some((formulas.facts(), Vec::new())),
            },
        };
        // Pass only the columns that the formula reads. The intermediate representation refers to columns by index, and
        // those indexes must match the returned list.
        let read = self.variables.iter().filter(|(name, _)| formula.variables().contains(name)).cloned();
        let columns: Vec<_> = read.collect();
        let plan = Plan::new(&formula, &columns, &self.spec.bindings, &self.limits, TierChoice::Auto);
        Some((plan.facts(), columns))
    }
}

/// Whether values of type `ty` are converted to text for output, because no Arrow type can hold all of them.
pub fn is_stringified(ty: FormulaType) -> bool {
    result_column(ty) == ResultColumn::Text && ty != FormulaType::One(ColumnType::String)
}

/// Returns the type of the output column that holds a formula's values.
pub(crate) fn result_column(ty: FormulaType) -> ResultColumn {
    match ty {
        FormulaType::One(ColumnType::Int) => ResultColumn::Int,
        FormulaType::One(ColumnType::Float) | FormulaType::IntOrFloat => ResultColumn::Float,
        FormulaType::One(ColumnType::Boolean) => ResultColumn::Boolean,
        FormulaType::One(ColumnType::Date) => ResultColumn::Date,
        FormulaType::One(ColumnType::Timestamp) => ResultColumn::Timestamp,
        FormulaType::One(ColumnType::Decimal(Some(places))) => ResultColumn::Decimal(places),
        // A decimal whose scale depends on the row is written as text, which preserves that scale.
        FormulaType::One(ColumnType::Decimal(None) | ColumnType::String) | FormulaType::Any => ResultColumn::Text,
    }
}
