//! State that a command shares with its host: a program, such as Python, that runs the command in-process.

use crate::failure::Failure;
pub use crate::output::progress::ReportedProgress;
use crate::signals::Signals;
use parking_lot::Mutex;
use quipu_api::service::{JobView, ServiceError};
use quipu_calc::program::{CompileError, JobProgram, RunControl, sort_column};
use quipu_calc::table::render::{OutputCell, OutputLayout};
use quipu_calc::totals::{bound_total, unbound_call};
use quipu_calc::windows::{ROW_NUMBER, reads_row_number};
pub use quipu_plan::ColumnCaveat;
use quipu_sdk::Cluster;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, OnError, Reduction};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::sync::watch;

/// The options that apply only when a host program, such as Python, runs the command.
#[derive(Clone, Default)]
pub struct HostOptions {
    /// Whether the job may run on a remote cluster. If false, it runs in this process regardless of the configuration.
    pub is_remote: bool,
    pub token: Option<String>,
    /// Whether the host program has the input table in memory.
    pub is_in_memory: bool,
    /// Whether the result omits the input columns. A [`RowLayout`] then tells the host program how to add them.
    pub keeps_input: bool,
    /// Whether the host program has appended a column of row numbers to its table. It must do so if rows are kept whose
    /// condition fails, because all computed values of such a row are null, including its number.
    pub numbers_rows: bool,
    /// Whether the input is one partition of a table.
    pub is_partition: bool,
    /// The host program's warnings about its arguments. `--strict` and `--quiet` apply to them as to any other warning.
    pub warnings: Vec<String>,
    pub caveats: Vec<ColumnCaveat>,
}

/// Describes how the host program assembles the output from its input table and the job's result. The result starts
/// with the computed columns.
#[derive(Clone, Debug)]
pub struct RowLayout {
    /// For each output column, its index in the input table, or `None` if it is the next computed column of the result.
    pub columns: Vec<Option<usize>>,
    /// The new name of each renamed input column, keyed by the column's index in the input table.
    pub new_names: BTreeMap<usize, String>,
    /// Whether the result's last column holds input row numbers, counted from 1. If false, the result has one row for
    /// every input row, in input order.
    pub has_row_numbers: bool,
}

/// Replaces the terminal and signals for a command that runs inside a host program.
#[derive(Default)]
pub struct CommandHost {
    pub(crate) options: HostOptions,
    pub(crate) signals: Signals,
    /// Cancels the shards that run without a cluster.
    pub(crate) control: Arc<RunControl>,
    pub(crate) progress: watch::Sender<ReportedProgress>,
    pub(crate) layout: OnceLock<RowLayout>,
    /// The job that the command submitted, showed, waited for or cancelled.
    pub(crate) job: OnceLock<JobView>,
    /// For a pass without a cluster: the table's row count, and how many times `control` counts each row.
    pass: Mutex<Option<(u64, u64)>>,
    /// Whether an attempt has given up because it would probably miss its deadline.
    is_too_long: AtomicBool,
    clusters: Mutex<Vec<Cluster>>,
    messages: Mutex<Vec<String>>,
}

impl CommandHost {
    pub fn new(options: HostOptions) -> Self {
        Self { options, ..Self::default() }
    }

    /// Creates a host whose [attempt without a cluster](crate::in_memory::attempt) gives up at `deadline`.
    pub fn with_deadline(options: HostOptions, deadline: Instant) -> Self {
        Self { options, control: Arc::new(RunControl::new(Some(deadline))), ..Self::default() }
    }

    /// Returns whether work that is estimated at `nanoseconds` will end well before the deadline, if there is one.
    pub(crate) fn has_time_for(&self, nanoseconds: f64) -> bool {
        let left = self.control.deadline().map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let is_too_long = left.is_some_and(|left| nanoseconds > left.as_nanos() as f64 / 4.0);
        self.is_too_long.store(is_too_long, Ordering::Relaxed);
        !is_too_long
    }

    /// Returns whether an attempt that has given up might succeed without its deadline.
    pub fn needs_more_time(&self) -> bool {
        self.is_too_long.load(Ordering::Relaxed) || self.control.deadline().is_some_and(|end| Instant::now() >= end)
    }

    /// Ends the command as Ctrl-C does.
    pub fn interrupt(&self) {
        self.signals.interrupt();
        self.control.cancel();
    }

    /// Returns the progress of the current job.
    pub fn progress(&self) -> ReportedProgress {
        match *self.pass.lock() {
            Some((rows, readings)) => (self.control.rows_done() / readings, Some(rows), None),
            None => self.progress.borrow().clone(),
        }
    }

    /// Begins to report the progress of shards without a cluster, which read each of `rows` rows `readings` times.
    pub(crate) fn begin_pass(&self, rows: u64, readings: u64) {
        self.control.begin();
        *self.pass.lock() = Some((rows, readings));
    }

    /// Takes the lines that the command would have printed on standard error.
    pub fn take_messages(&self) -> Vec<String> {
        std::mem::take(&mut *self.messages.lock())
    }

    pub(crate) fn say(&self, text: String) {
        self.messages.lock().push(text);
    }

    pub(crate) fn stop_later(&self, cluster: &Cluster) {
        self.clusters.lock().push(cluster.clone());
    }

    /// Stops the command's embedded clusters and their threads. Only a host program needs this: on the command line,
    /// they end when the process exits.
    pub(crate) async fn stop_clusters(&self) {
        let clusters = std::mem::take(&mut *self.clusters.lock());
        for cluster in clusters {
            cluster.stop().await;
        }
    }

    /// Adjusts the spec of a `map` job to the host program's options. It is compiled unless its `output` is known.
    pub(crate) fn adapt(
        &self,
        spec: &mut JobSpec,
        has_limit: bool,
        output: Option<OutputLayout>,
        limits: &FormulaLimits,
    ) -> Result<(), Failure> {
        if self.options.is_partition {
            check_partitionable(spec, has_limit)?;
        }
        if self.options.keeps_input
            && !spec.reduces()
            && let Some(layout) =
                omit_inputs(spec, has_limit, self.options.numbers_rows, output, limits).map_err(ServiceError::from)?
        {
            self.layout.get_or_init(|| layout);
        }
        Ok(())
    }
}

/// Narrows the columns that `spec` outputs to the computed and filled columns, the sort keys, the renamed columns and
/// the row numbers. Returns the layout with which the host program restores the full output.
fn omit_inputs(
    spec: &mut JobSpec,
    has_limit: bool,
    is_numbered: bool,
    output: Option<OutputLayout>,
    limits: &FormulaLimits,
) -> Result<Option<RowLayout>, CompileError> {
    let JobKind::Map { schema, condition, .. } = &spec.kind else { return Ok(None) };
    let compile = || JobProgram::compile(&JobSpec { sort: Vec::new(), ..spec.clone() }, limits, TierChoice::Auto);
    let layout = output.map_or_else(|| compile().map(|program| program.layout().clone()), Ok)?;
    let numbers = is_numbered.then(|| schema.columns.len() - 1);
    let variable = |input: usize| schema.columns[input].variable.clone();
    let (mut columns, mut names, mut select) = (Vec::new(), Vec::new(), Vec::new());
    for (cell, name) in layout.cells().iter().zip(layout.headers(|input| &schema.columns[input].name)) {
        let (kept, selected) = match *cell {
            OutputCell::Input(input) if Some(input) == numbers => continue,
            // A binding that has the name of a column replaces that column's nulls.
            OutputCell::Input(input) if spec.bindings.iter().any(|(bound, _)| *bound == variable(input)) => {
                (None, Some(variable(input)))
            }
            OutputCell::Input(input) => (Some(input), None),
            OutputCell::Computed(_) => {
                // A replaced column is selected by its variable, because `select` ignores the blanks around a header.
                let name = spec.old_name(name);
                let replaced = schema.columns.iter().position(|column| column.name == name);
                (None, Some(replaced.map_or_else(|| name.to_owned(), variable)))
            }
        };
        columns.push(kept);
        names.push(kept.map_or(name, |input| &schema.columns[input].name));
        select.extend(selected);
    }
    let inputs = || columns.iter().flatten().copied();
    let new_names = BTreeMap::from_iter(inputs().filter_map(|input| Some((input, layout.new_name(input)?.to_owned()))));
    if spec.unique.as_ref().is_some_and(Vec::is_empty) {
        // An empty `unique` compares all output columns. List them explicitly, because `select` will no longer include
        // the input columns.
        spec.unique = Some(inputs().map(variable).chain(select.iter().cloned()).collect());
    }
    let sorted = spec.sort.iter().filter_map(|key| columns[sort_column(key, &names).ok()?]);
    for variable in sorted.chain(new_names.keys().copied()).map(variable) {
        if !select.contains(&variable) {
            select.push(variable);
        }
    }
    (spec.select, spec.drop) = (select, Vec::new());
    let drops_rows = condition.is_some() || spec.unique.is_some() || has_limit || spec.on_error == OnError::Skip;
    let keeps_rows = !drops_rows && spec.sort.is_empty();
    let has_row_numbers = !keeps_rows || spec.select.is_empty();
    if has_row_numbers {
        spec.select.push(numbers.map_or_else(|| ROW_NUMBER.into(), variable));
    }
    Ok(Some(RowLayout { columns, new_names, has_row_numbers }))
}

/// Refuses a job whose result would depend on how its input table is partitioned.
pub(crate) fn check_partitionable(spec: &JobSpec, has_limit: bool) -> Result<(), Failure> {
    use Reduction::{Argmax, Argmin, Bottom, First, Last, Top};
    let spec = &*quipu_calc::result_list::with_complete_groups(spec);
    let mut reductions = spec.reductions.iter().chain(spec.aggregates.iter().map(|one| &one.reduction));
    let window = unbound_call(spec, &FormulaLimits::CEILING);
    let feature = match bound_total(spec).or(window.as_deref()) {
        Some(call) => call,
        _ if reads_row_number(spec) => ROW_NUMBER,
        _ if spec.draws.is_some() => "draw",
        _ if !spec.reduces() && (has_limit || !spec.sort.is_empty()) => "sorting or limiting rows",
        _ if reductions.any(|one| matches!(one, First | Last | Argmin | Argmax | Top { .. } | Bottom { .. })) => {
            "each of first, last, argmin, argmax, top and bottom"
        }
        _ => return Ok(()),
    };
    Err(needs_whole_table(feature))
}

pub(crate) fn needs_whole_table(feature: &str) -> Failure {
    Failure::usage(format!("{feature} needs the whole table, and so cannot run on partitions"))
        .hint("use the engine's own function for it, or a Quipu cluster")
}
