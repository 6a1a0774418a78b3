//! Describes the plan of a query without running it.

use crate::lower::limit_rows;
use crate::prepare::add_definitions;
use crate::resolve::ResolveHints;
use crate::{JobTables, PlanError, Planner, job_warnings, select_advisory};
use quipu_calc::formula::FunctionLibrary;
use quipu_calc::lower::lower_without_row_limit;
use quipu_calc::program::JobProgram;
use quipu_calc::totals::with_placeholders;
use quipu_calc::windows::{WindowCall, WindowFunction};
use quipu_spec::dataset::CommitMode;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, SortKey};
use quipu_spec::query::{Query, QueryFormula};
use serde::Serialize;

/// One stage of a query. It waits for the stages before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlanStage {
    /// The kind of stage: `window`, `totals`, `until`, `result`, `merge` or `commit`.
    pub kind: &'static str,
    /// The stage's operations, in order.
    pub steps: Vec<PlanOperation>,
}

/// One operation of a stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlanOperation {
    /// The name of the operation, such as `read`, `filter` or `group`.
    pub operation: &'static str,
    /// The operation's table, formula or keys.
    pub detail: String,
}

impl PlanStage {
    fn new(kind: &'static str) -> Self {
        Self { kind, steps: Vec::new() }
    }

    /// Adds an operation whose detail is the comma-separated `items`. Does nothing if there are no items.
    fn push(&mut self, operation: &'static str, items: impl IntoIterator<Item = String>) {
        let detail = Vec::from_iter(items).join(", ");
        self.steps.extend((!detail.is_empty()).then_some(PlanOperation { operation, detail }));
    }
}

impl Planner {
    /// Returns the stages of a query, and reports its warnings. It lists and samples the tables, but uploads nothing.
    ///
    /// # Errors
    /// The query or one of its tables is invalid.
    pub async fn explain(&self, query: &Query) -> Result<Vec<PlanStage>, PlanError> {
        let mut spec = lower_without_row_limit(query)?;
        add_definitions(&mut spec, &FunctionLibrary::read(&self.config.functions.define));
        if self.is_remote {
            self.add_cluster_functions(&mut spec).await?;
        }
        let (sources, query) = (spec.sources.take().unwrap_or_default(), query.clone());
        self.blocking(move |opener| {
            let (tables, limits) =
                (opener.resolve(&mut spec, &sources, &ResolveHints::default())?, &opener.limits.formula);
            let stages = stages(&query, &spec, &tables, limits)?;
            select_advisory(&spec).iter().for_each(|text| opener.observer.advise(text));
            job_warnings(&spec, limits)?.iter().for_each(|warning| opener.observer.warn(warning));
            Ok(stages)
        })
        .await
    }
}

fn stages(
    query: &Query,
    spec: &JobSpec,
    tables: &JobTables,
    limits: &FormulaLimits,
) -> Result<Vec<PlanStage>, PlanError> {
    let (last, passes) = with_placeholders(spec, limits)?;
    let mut stages = Vec::new();
    for pass in &passes {
        let (kind, job) = (if pass.condition().is_some() { "until" } else { "totals" }, &pass.job);
        let mut stage = begin_stage(kind, job, tables, limits, &mut stages)?;
        stage.push("reduce", job.aggregates.iter().filter_map(|total| total.name.clone()));
        stage.push("test", pass.condition().map(|text| format!("{text}, doubling the rows until it holds")));
        stages.push(stage);
    }
    let mut stage = begin_stage("result", &last, tables, limits, &mut stages)?;
    let named =
        |own: &QueryFormula| own.name.as_ref().map_or(own.formula.clone(), |name| format!("{name} = {}", own.formula));
    stage.push("group", query.by.iter().map(named));
    stage.push("reduce", query.reduce.iter().map(named));
    stage.push("reduce", query.sensitivity.then(|| "Sobol indices".into()));
    let replicates = spec.uncertainty.replicate_count().map(|count| format!("from {count} replicates"));
    stage.push("errors", replicates.or_else(|| query.errors.then(|| "from independent rows".into())));
    let mut limited = spec.clone();
    limit_rows(&mut limited, query.limit);
    if query.output.is_some() && (limited.reduces() || limited.selects_rows()) {
        stages.push(std::mem::replace(&mut stage, PlanStage::new("merge")));
        let items = if limited.reduces() { "groups" } else { "rows" };
        let manner = if limited.merges_serially() { "on one worker" } else { "by key range" };
        stage.push("merge", [format!("{items} {manner}")]);
    }
    stage.push("having", query.having.clone());
    stage.push("sort", spec.sort.iter().map(ordered));
    stage.push("limit", query.limit.map(|rows| rows.to_string()));
    stage.push("select", query.select.clone());
    stage.push("drop", query.drop.clone());
    stage.push("rename", query.rename.iter().map(|(old, new)| format!("{old} to {new}")));
    stage.push("write", query.output.as_ref().map(|output| output.directory.clone()));
    stages.push(stage);
    if let Some(output) = &query.output {
        let mode = match output.mode {
            CommitMode::Create => "create",
            CommitMode::Append => "append to",
            CommitMode::Overwrite => "overwrite",
            CommitMode::OverwritePartitions => "overwrite partitions of",
        };
        let mut commit = PlanStage::new("commit");
        commit.push("commit", [format!("{mode} {}", output.directory)]);
        stages.push(commit);
    }
    Ok(stages)
}

fn ordered(key: &SortKey) -> String {
    format!("{}{}", key.column, if key.descending { ":desc" } else { "" })
}

fn scanned(call: &WindowCall) -> String {
    match call.function {
        WindowFunction::Unique => format!("first row of ({})", call.keys.join(", ")),
        _ => call.text.clone(),
    }
}

/// Appends the stages for the job's window functions to `earlier`. Returns the job's own stage, filled with its
/// operations from reading the input to computing the row formulas.
fn begin_stage(
    kind: &'static str,
    job: &JobSpec,
    tables: &JobTables,
    limits: &FormulaLimits,
    earlier: &mut Vec<PlanStage>,
) -> Result<PlanStage, PlanError> {
    let program = JobProgram::compile(&job.shard_spec(), limits, TierChoice::Auto)?;
    for pass in program.window_passes() {
        let mut stage = PlanStage::new("window");
        stage.push("read", [rows(job, &pass.arguments, tables)]);
        stage.push("order", job.order_by.iter().map(ordered));
        stage.push("scan", pass.scans.iter().flat_map(|scan| &scan.calls).map(scanned));
        earlier.push(stage);
    }
    let mut stage = PlanStage::new(kind);
    stage.push("read", [rows(job, &program, tables)]);
    for (name, table) in &tables.lookups {
        let Some(lookup) = job.lookups.get(name) else { continue };
        let keys = Vec::from_iter(lookup.join.compared().map(|key| key.column.as_str())).join(", ");
        stage.push("lookup", [format!("{name}: {} by {keys}", table.name)]);
    }
    let (formula, name) = match &job.kind {
        JobKind::Map { formula, name, condition, .. } => {
            stage.push("filter", condition.clone());
            (formula, name)
        }
        JobKind::Sweep { formula, name, .. } | JobKind::Sample { formula, name, .. } => (formula, name),
        JobKind::Eval { .. } => return Ok(stage),
    };
    stage.push("unique", job.unique.as_ref().map(|keys| if keys.is_empty() { "*".into() } else { keys.join(", ") }));
    let formulas = job.lets.iter().chain(&job.set).chain((!formula.is_empty()).then_some((name, formula)));
    formulas.for_each(|(name, formula)| stage.push("compute", [format!("{name} = {formula}")]));
    Ok(stage)
}

/// Describes where the rows of a stage come from.
fn rows(job: &JobSpec, program: &JobProgram, tables: &JobTables) -> String {
    let (JobKind::Map { schema, .. }, Some(table)) = (&job.kind, &tables.table) else {
        return format!("{} rows of a {}", program.rows().unwrap_or(0), job.kind.name());
    };
    let parsed = program.formula_columns().filter_map(|index| schema.columns.get(index));
    let parsed = Vec::from_iter(parsed.map(|column| format!("{} {}", column.variable, column.ty.name())));
    let columns = if parsed.is_empty() { String::new() } else { format!(": {}", parsed.join(", ")) };
    format!("{}, {} of {} columns in formulas{columns}", table.name, parsed.len(), schema.columns.len())
}
