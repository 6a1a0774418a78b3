//! Runs `map` without a cluster, on a table that the host program has in memory.
//!
//! The planner and the shards are those of any other job, so the values and warnings are too. This route only attempts
//! a job: it reports no errors and spills nothing. If it gives up, the host program runs the command on an embedded
//! cluster, which does both.

mod buffer;
mod cache;
mod collect;
mod columns;
mod input;
mod nulls;
mod outline;
mod shards;
mod slices;
mod stores;
mod sums;
mod texts;
mod windows;

pub use buffer::ResultBuffer;
pub use collect::count_kept;
pub use columns::{ColumnNeed, column_needs};
pub use shards::ShardThreads;
pub use stores::UncachedStores;

use crate::host::CommandHost;
use crate::hosted::{HostedCommand, HostedOutput, context_of, terminal_of};
use crate::runner::failed_rows;
use crate::{ClientOptions, DatasetOptions, QueryRun, Terminal};
use cache::{KnownConfig, MemoryPlan, NotedProgram, PlanKey};
use input::FailedRows;
use quipu_calc::estimates::{apply_quantile_default, estimate_warnings};
use quipu_calc::program::{JobProgram, lost_metadata};
use quipu_calc::table::columnar::MemoryTable;
use quipu_calc::totals::{TotalsPass, omitted_rows_warning};
use quipu_dataset::encode::{ClientSpace, LimitReached, SortLimit};
use quipu_node::config::Config;
use quipu_plan::{
    JobTables, PreparedJob, check_variables, column_warnings, prepare_attached, select_advisory, take_row_window,
};
use quipu_spec::job::{JobSpec, QueueOptions, RowFormat};
use quipu_spec::query::Query;
use shards::ShardRunner;
use std::io::{self, Write};
use std::sync::Arc;

/// Returns the query of a command that needs no cluster: it returns values, and has no option that concerns a master.
pub fn plain_query(command: &HostedCommand) -> Option<&Query> {
    let HostedCommand::Run(run) = command else { return None };
    let QueryRun { query, job, output, dataset, rejects, is_pipelined: _, is_verbose: _ } = &**run;
    let returns_values = output.output.is_none()
        && output.format.is_none()
        && *dataset == DatasetOptions::default()
        && !(rejects.reads_table() || rejects.strict_exit);
    let needs_master = query.name.is_some()
        || query.deadline_ms.is_some()
        || query.queue != QueueOptions::default()
        || job.idempotency_key.is_some();
    (returns_values && !needs_master).then_some(query)
}

/// Runs a [plain query](plain_query) on `table`, which is attached to the query's path. Returns `None` if it fails, is
/// interrupted or needs a cluster after all; the messages of `host` must then be discarded.
pub fn attempt(
    query: &Query,
    table: Arc<MemoryTable>,
    options: &ClientOptions,
    host: &Arc<CommandHost>,
    threads: ShardThreads,
) -> Option<HostedOutput> {
    let known = KnownConfig::current(options)?;
    let ui = &terminal_of(options, &known.loaded, host);
    let key = PlanKey::new(query, &table, &host.options, &known);
    if let Some(plan) = key.as_ref().and_then(PlanKey::take) {
        let config = &known.loaded.config;
        let runner = ShardRunner::new(table, &plan.spec, config, host, threads)?;
        return PlainRun { ui, config, host, runner }.run(plan, key);
    }
    let format = if query.reduces() && !query.has_groups() { RowFormat::Ndjson } else { RowFormat::Arrow };
    let (query, mut config) = (Query { format, ..query.clone() }, &known.loaded.config);
    let attached = if config.functions.define.is_empty() { prepare_attached(&query, &table, config) } else { None };
    let mut context;
    let (mut spec, _open) = if let Some(spec) = attached {
        (spec, JobTables::default())
    } else {
        context = context_of(known.sources.clone(), known.loaded.clone(), ui.clone(), host);
        crate::shadowing::check_query(&context, &query);
        if !query.lookups.is_empty() {
            context.fit_limits_to_machine();
        }
        config = context.config();
        crate::parse::check_lookup_keys(&query).ok()?;
        let PreparedJob { spec, tables, .. } = context.table_opener().prepare_in_process(&query, config).ok()?;
        (spec, tables)
    };
    let run = PlainRun { ui, config, host, runner: ShardRunner::new(table, &spec, config, host, threads)? };
    if !outline::may_have_totals(&spec, &config.limits.formula) {
        return run.run(run.plan(spec, query.limit)?, key);
    }
    let (limits, mut key) = (&config.limits.formula, key);
    while let Some(pass) = TotalsPass::next(&spec, limits).ok()? {
        let (output, _) = run.reduce(&pass.job, &mut None)?;
        run.warn(omitted_rows_warning(&pass.job, &output).as_slice())?;
        pass.bind(&mut spec, &output, limits).ok()?;
        key = None;
    }
    run.run(run.plan(spec, query.limit)?, key)
}

struct PlainRun<'a> {
    ui: &'a Terminal,
    config: &'a Config,
    host: &'a CommandHost,
    runner: ShardRunner<'a>,
}

impl PlainRun<'_> {
    /// Reports warnings. Returns `None` if strict mode turns them into errors.
    fn warn(&self, warnings: &[String]) -> Option<()> {
        warnings.iter().for_each(|warning| self.ui.warn(warning));
        self.ui.check_strict().ok()
    }

    fn column_warnings(&self, spec: &JobSpec) -> Option<Vec<String>> {
        column_warnings(spec, &self.host.options.caveats, true, &self.config.limits.formula).ok()
    }

    fn compile(&self, spec: &JobSpec) -> Option<JobProgram> {
        JobProgram::compile(spec, &self.config.limits.formula, self.config.worker.tier).ok()
    }

    /// Plans a job whose totals are bound.
    fn plan(&self, mut spec: JobSpec, limit: Option<u64>) -> Option<MemoryPlan> {
        // The planner gives advisories, which strict mode must tell from warnings.
        if select_advisory(&spec).is_some() {
            return None;
        }
        let (limits, mut warnings) = (&self.config.limits.formula, self.ui.given_warnings());
        let output = outline::output_layout(&spec);
        self.host.adapt(&mut spec, limit.is_some(), output, limits).ok()?;
        if !spec.sort.is_empty() {
            warnings.extend(self.column_warnings(&spec)?);
        }
        let window = take_row_window(&mut spec, limit);
        warnings.extend(lost_metadata(&spec, RowFormat::Csv, limits));
        if let Some(window) = window.as_ref().filter(|window| !window.sort.is_empty()) {
            warnings.extend(self.compile(&spec)?.sort_note(&window.sort));
        }
        Some(MemoryPlan { spec, layout: self.host.layout.get().cloned(), window, warnings, compiled: None })
    }

    /// Checks and compiles a job, unless it is already `compiled`, and gives its warnings.
    fn admit<'p>(&self, spec: &JobSpec, compiled: &'p mut Option<NotedProgram>) -> Option<&'p JobProgram> {
        if compiled.is_none() {
            let mut spec = spec.clone();
            apply_quantile_default(&mut spec);
            check_variables(&spec).ok()?;
            let program = self.compile(&spec)?;
            *compiled =
                Some(NotedProgram { warnings: [self.column_warnings(&spec)?, program.notes()].concat(), program });
        }
        let NotedProgram { program, warnings } = compiled.as_ref()?;
        self.warn(warnings).map(|()| program)
    }

    /// Runs a plan, and then keeps it under `key`.
    fn run(&self, mut plan: MemoryPlan, key: Option<PlanKey>) -> Option<HostedOutput> {
        let outcome = self.output(&mut plan);
        if let Some(key) = key {
            key.keep(plan);
        }
        let (output, failed) = outcome?;
        let warning = (failed.count > 0).then(|| failed_rows(failed.count, self.runner.rows, &failed.first));
        self.warn(warning.as_slice()).map(|()| output)
    }

    fn output(&self, plan: &mut MemoryPlan) -> Option<(HostedOutput, FailedRows)> {
        let MemoryPlan { spec, layout, window, warnings, compiled } = plan;
        self.warn(warnings)?;
        let (bytes, failed) = match window {
            Some(window) => self.select(spec.clone(), window, compiled)?,
            None if spec.reduces() => self.reduce(spec, compiled)?,
            None => {
                let layout = layout.clone()?;
                let (rows, failed) = self.runner.collected(self.admit(spec, compiled)?, layout.has_row_numbers)?;
                return Some((HostedOutput::Collected(rows, layout), failed));
            }
        };
        Some((HostedOutput::from_results(spec, bytes, layout.clone()).ok()?, failed))
    }

    /// Runs all passes of a job with reductions, and returns its result.
    fn reduce(&self, spec: &JobSpec, compiled: &mut Option<NotedProgram>) -> Option<(Vec<u8>, FailedRows)> {
        self.admit(spec, compiled)?;
        // A later pass's program depends on the data, so it is moved out of `compiled` and not cached.
        let mut later: Option<JobProgram> = None;
        loop {
            let program = later.as_ref().or(compiled.as_ref().map(|own| &own.program))?;
            let (merged, failed) = self.runner.partial(program)?;
            if let Some(next) = merged.next_pass().ok()? {
                later = Some(later.or(compiled.take().map(|own| own.program))?.in_pass(&next.to_bytes()).ok()?);
                continue;
            }
            let (shape, rows, bytes_max) = (program.result_shape(), self.runner.rows, self.runner.group_bytes_max());
            let (result, estimates) = shape.finish_with_estimates(merged, rows, failed.count, bytes_max).ok()?;
            return self.warn(&estimate_warnings(&estimates)).map(|()| (result, failed));
        }
    }

    /// Returns the sorted and limited rows of a job.
    fn select(
        &self,
        mut spec: JobSpec,
        window: &SortLimit,
        compiled: &mut Option<NotedProgram>,
    ) -> Option<(Vec<u8>, FailedRows)> {
        spec.client_limit = window.row_limit();
        let space = ClientSpace::new(&self.config.worker, quipu_net::host::memory_bytes_max(), None);
        let full = LimitReached::default();
        let mut encoder = window.encoder_within(&mut spec, &full, Box::new(space));
        let program = self.admit(&spec, compiled)?;
        let (chunks, failed) = self.runner.encoded(program, window.sort.is_empty().then_some(window.limit))?;
        // Whether a failed row counts depends on which side of the limit it lies.
        if window.sort.is_empty() && failed.count > 0 {
            return None;
        }
        let mut out = InterruptibleBuffer { bytes: Vec::new(), host: self.host };
        encoder.push(program.header(), &mut out).ok()?;
        for chunk in chunks.into_iter().take_while(|_| !full.is_set()) {
            self.host.control.check().ok()?;
            encoder.push_shared(chunk, &mut out).ok()?;
        }
        encoder.finish(&mut out).ok()?;
        Some((out.bytes, failed))
    }
}

/// A buffer whose writes fail after Ctrl-C, which interrupts a long merge.
struct InterruptibleBuffer<'a> {
    bytes: Vec<u8>,
    host: &'a CommandHost,
}

impl Write for InterruptibleBuffer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.host.control.check().is_ok() { self.bytes.write(bytes) } else { Err(io::Error::other("interrupted")) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
