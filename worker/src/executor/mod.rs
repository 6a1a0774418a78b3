//! Executors: one for each slot, each on an OS thread of its own.
//!
//! The worker's supervisor restarts an executor when it panics. The new executor reports to the agent, which then hands
//! the shard back to the master. CPU work stays on these threads, so the runtime never stalls.

use crate::cache::ShardCache;
use crate::commit;
use crate::core::{CoreEvent, Slot};
use crate::exchange::{RunExchange, RunReader};
use crate::message::{AgentMessage, ExecutorMessage};
use crate::task::{AttemptFailure, ShardTask, TaskInput};
use crate::{limit, sink, stages, windows};
use bytes::Bytes;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::memory::RunMemory;
use quipu_calc::program::{JobProgram, ProgramInput, ProgramOutput, RunError};
use quipu_calc::table::TableFile;
use quipu_calc::table::dataset::range_index::record_after;
use quipu_calc::table::dataset::{PartBytes, PartSlices};
use quipu_dataset::SharedStorage;
use quipu_dataset::windows::ShardArguments;
use quipu_net::wire::FileRange;
use quipu_node::telemetry::spans::{SpanKind, TraceSpan};
use quipu_spec::error::Code;
use quipu_spec::job::{JobKind, TableInput};
use quipu_spec::stage::{Stage, WindowStep};
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SpawnErr};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::oneshot;

/// A hook that is called with each task before it runs. Tests use it to inject a panic.
pub(crate) type BeforeTask = Arc<dyn Fn(&ShardTask) + Send + Sync>;

#[derive(Clone)]
pub(crate) struct ExecutorArgs {
    pub slot: Slot,
    pub agent: ActorRef<AgentMessage>,
    /// The memory budget that all executors of the process share.
    pub memory: Arc<RunMemory>,
    /// The shared storage in which tables may be opened by path.
    pub storage: Arc<SharedStorage>,
    pub exchange: Arc<RunExchange>,
    /// The cache of shard outputs, if `worker.cache_dir` is set.
    pub cache: Option<Arc<ShardCache>>,
    pub before_task: Option<BeforeTask>,
}

pub(crate) struct Executor;

impl Executor {
    /// Starts an executor on a new thread, which ends with it.
    ///
    /// The thread's runtime has no I/O driver, because a running shard would block it. ractor's thread-local spawner
    /// has one, which takes four file descriptors, and panics if it cannot get them or a thread.
    pub(crate) async fn start(
        args: ExecutorArgs,
        supervisor: ActorCell,
    ) -> Result<ActorRef<ExecutorMessage>, SpawnErr> {
        let failure = |error| SpawnErr::StartupFailed(format!("start an executor's thread: {error}").into());
        let (sender, started) = oneshot::channel();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(failure);
            let spawned = runtime.and_then(|runtime| {
                Ok((runtime.block_on(Actor::spawn_linked(None, Self, args, supervisor))?, runtime))
            });
            match spawned {
                Ok(((executor, ended), runtime)) => {
                    // The supervisor stops the executor even if the caller is gone, and learns how it ended.
                    let _ = sender.send(Ok(executor));
                    let _ = runtime.block_on(ended);
                }
                Err(error) => drop(sender.send(Err(error))),
            }
        };
        std::thread::Builder::new().spawn(run).map_err(failure)?;
        started.await.map_err(|error| SpawnErr::StartupFailed(error.into()))?
    }
}

impl Actor for Executor {
    type Msg = ExecutorMessage;
    type State = ExecutorArgs;
    type Arguments = ExecutorArgs;

    async fn pre_start(
        &self,
        myself: ActorRef<ExecutorMessage>,
        args: ExecutorArgs,
    ) -> Result<ExecutorArgs, ActorProcessingErr> {
        args.agent.cast(AgentMessage::ExecutorReady { slot: args.slot, executor: myself })?;
        Ok(args)
    }

    async fn handle(
        &self,
        myself: ActorRef<ExecutorMessage>,
        message: ExecutorMessage,
        state: &mut ExecutorArgs,
    ) -> Result<(), ActorProcessingErr> {
        let task = match message {
            ExecutorMessage::Execute(task) => task,
            ExecutorMessage::ServeAgent(agent) => {
                agent.cast(AgentMessage::ExecutorReady { slot: state.slot, executor: myself })?;
                state.agent = agent;
                return Ok(());
            }
        };
        let span = tracing::info_span!(
            "execute",
            job_id = %task.lease.job,
            shard_id = %task.lease.shard,
            attempt = %task.lease.attempt,
            trace_id = task.job.trace_id(),
        );
        let _entered = span.enter();
        if let Some(before_task) = &state.before_task {
            before_task(&task);
        }
        let mut traced = TraceSpan::within("execute shard", SpanKind::Server, task.trace);
        let start = Instant::now();
        let result = crate::storage::guarded(&task, &state.storage, || execute(&task, state));
        describe(&mut traced, &task, &result);
        drop(traced);
        let elapsed = start.elapsed();
        tracing::debug!(
            rows = task.rows,
            elapsed_ms = elapsed.as_millis() as u64,
            ok = result.is_ok(),
            "shard executed"
        );
        let busy_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let finished = CoreEvent::AttemptFinished { slot: state.slot, lease: task.lease, busy_us, result };
        // Drop the task before notifying the agent, so that the agent sees the task's lookup tables as unused.
        drop(task);
        // Ignore a failed send: if the agent has stopped, the restarted agent is announced with `ServeAgent`.
        let _ = state.agent.cast(AgentMessage::Core(finished));
        Ok(())
    }
}

fn execute(task: &ShardTask, args: &ExecutorArgs) -> Result<ProgramOutput, AttemptFailure> {
    let ExecutorArgs { memory, storage, exchange, .. } = args;
    memory.fit_columns(task.job.schema().map_or(0, |schema| schema.columns.len()));
    let (reader, stage) = (RunReader { task, exchange, storage, memory }, Stage::from_id(task.lease.job));
    if let Some(Stage::Window(level, WindowStep::Scan)) = stage {
        return windows::scan(reader, level);
    }
    let nested_mounts = || task.proof.as_ref().map(|proof| proof.nested_mounts.clone()).unwrap_or_default();
    if stage == Some(Stage::Abort) {
        return commit::abort(&task.job, nested_mounts(), storage);
    }
    let input = match &task.input {
        TaskInput::Spilled(spilled) => {
            // The failure has no code, so the shard is retried: another worker may have space.
            let bytes =
                spilled.bytes().map_err(|error| AttemptFailure::new(format!("keep the input: {error}"), None))?;
            let mapped = ShardTask { input: TaskInput::Here(ProgramInput::Records(bytes)), ..task.clone() };
            return execute(&mapped, args);
        }
        TaskInput::Unindexed(range) => return Ok(stages::index_file(task, open(range, storage)?, range)?),
        TaskInput::Here(ProgramInput::Records(list)) if stage == Some(Stage::Index) => {
            return Ok(stages::index_spans(task, &parse_spans(list, storage)?)?);
        }
        TaskInput::Groups(ranges) => {
            let merged = stages::merge(reader, ranges);
            return merged.or_else(|failure| commit::unless_committed(failure, ranges.len(), &task.job, storage));
        }
        TaskInput::Here(ProgramInput::Records(file_list)) if stage == Some(Stage::Commit) => {
            return commit::commit(&task.job, file_list, nested_mounts(), storage);
        }
        TaskInput::File(range) => &locate(task, range, storage)?,
        TaskInput::Here(input) => input,
    };
    let rows = task.first_row..task.first_row + task.rows;
    if let Some(Stage::Window(level, _)) = stage {
        let arguments =
            || window_arguments(task, level, &rows, (input, &windows::lookups(reader, &rows, input)?), args);
        return windows::keep_arguments(reader, level, commit::checked(task, storage, arguments)?);
    }
    let run_as = |rows: Range<u64>, other: Option<&JobProgram>| -> Result<ProgramOutput, AttemptFailure> {
        let parts = dataset_parts(task, input, storage)?;
        let input = parts.as_ref().unwrap_or(input);
        Ok(run(task, other, rows.clone(), input, &windows::lookups(reader, &rows, input)?, args)?)
    };
    let run = |rows: Range<u64>| commit::checked(task, storage, || run_as(rows, None));
    let Some(sink) = task.job.sink.get() else {
        let output = run(rows.clone())?;
        return match &*task.job.spec {
            spec if spec.sorts_rows() => limit::top_rows(reader, output),
            spec if spec.selects_rows() => {
                limit::before_failure(&task.job, output, |program| run_as(rows, Some(program)))
            }
            _ => Ok(output),
        };
    };
    if !task.job.spec.reduces() && !task.job.spec.selects_rows() {
        return sink::write_shard(task, sink, storage, memory, run);
    }
    let mut output = run(rows.clone())?;
    while let Some(end) = stages::earlier_end(reader, &output) {
        drop(output);
        output = run(rows.start..end)?;
        output.rows_left += rows.end - end;
    }
    if task.job.spec.fails_with(output.failed) {
        return Ok(output);
    }
    let output = if task.job.spec.selects_rows() { limit::top_rows(reader, output)? } else { output };
    stages::write_run(reader, sink, output)
}

/// Evaluates the arguments of the window functions at `level`. They are encoded only for the cache.
fn window_arguments(
    task: &ShardTask,
    level: u8,
    rows: &Range<u64>,
    (input, lookups): (&ProgramInput, &[Arc<LoadedLookup>]),
    args: &ExecutorArgs,
) -> Result<ShardArguments, AttemptFailure> {
    let pass = windows::pass_of(task, level)?;
    let parts = dataset_parts(task, input, &args.storage)?;
    let input = parts.as_ref().unwrap_or(input);
    if task.job.spec.queue.cache && args.cache.is_some() {
        return Ok(ShardArguments::decode(pass, run(task, None, rows.clone(), input, lookups, args)?)?);
    }
    let (output, batches) =
        pass.arguments.run_unencoded(rows.clone(), (input, lookups), &task.control, &args.memory)?;
    Ok(ShardArguments { output, batches })
}

/// Evaluates rows with the program of the task's stage, or with `other` if it is given. Outputs of `other` are not
/// cached.
fn run(
    task: &ShardTask,
    other: Option<&JobProgram>,
    range: Range<u64>,
    input: &ProgramInput,
    lookups: &[Arc<LoadedLookup>],
    ExecutorArgs { memory, cache, exchange, .. }: &ExecutorArgs,
) -> Result<ProgramOutput, RunError> {
    let stage = Stage::from_id(task.lease.job);
    let program = match (other, stage) {
        (Some(program), _) => program,
        (None, Some(Stage::Window(level, _))) => &windows::pass_of(task, level)?.arguments,
        _ => task.job.program()?,
    };
    let cache = if task.job.spec.queue.cache && other.is_none() { cache.as_ref() } else { None };
    let entry =
        cache.and_then(|cache| Some((cache, task.job.fingerprints.for_shard(program, &range, input, &task.control)?)));
    if let Some(output) = entry.and_then(|(cache, key)| cache.get(&key, memory)) {
        tracing::debug!(first_row = task.first_row, "shard found in the cache");
        return Ok(output);
    }
    // An output that is stored or compared must not depend on other shards.
    let is_read_once = exchange.is_embedded()
        && entry.is_none()
        && task.job.sink.get().is_none()
        && task.job.spec.queue.verify_permille == 0;
    let threshold =
        (is_read_once && other.is_none() && matches!(stage, None | Some(Stage::Rows))).then_some(&task.job.threshold);
    let output = program.run_sharing(range, (input, lookups), threshold, &task.control, memory)?;
    if let Some(Err(error)) = entry.map(|(cache, key)| cache.put(&key, &output)) {
        tracing::error!(error = %error, "write to the cache (worker.cache_dir)");
    }
    Ok(output)
}

/// Locates the files of a dataset's shard, if `input` is their encoded list.
fn dataset_parts(
    task: &ShardTask,
    input: &ProgramInput,
    storage: &Arc<SharedStorage>,
) -> Result<Option<ProgramInput>, RunError> {
    let (ProgramInput::Records(pulled), JobKind::Map { input: TableInput::Dataset(_), schema, .. }) =
        (input, &task.job.spec.kind)
    else {
        return Ok(None);
    };
    let parts = parse_spans(pulled, storage)?.locate(schema).map_err(RunError::from_table_error)?;
    Ok(Some(ProgramInput::Dataset(Arc::new(parts))))
}

fn parse_spans(pulled: &Bytes, storage: &Arc<SharedStorage>) -> Result<PartSlices, RunError> {
    PartSlices::parse(pulled, storage.clone()).map_err(|error| RunError::Input(error.to_string()))
}

fn open(range: &FileRange, storage: &SharedStorage) -> Result<TableFile, RunError> {
    let FileRange { path, dir, version, .. } = range;
    let file = storage
        .folders
        .open(dir.as_deref().map(Path::new), Path::new(path))
        .map_err(|error| RunError::Input(format!("this worker can't read the table: {error}")))?;
    TableFile::new(path.clone(), file, *version).map_err(|error| RunError::from_file_error(path, error))
}

/// Opens a shard's file, and finds the exact byte offsets at which the shard's records start and end.
fn locate(task: &ShardTask, range: &FileRange, storage: &SharedStorage) -> Result<ProgramInput, RunError> {
    let (file, schema) = (Arc::new(open(range, storage)?), task.job.schema()?);
    let bytes = PartBytes::File(Arc::clone(&file));
    let find = |offset, records| {
        record_after(&bytes, schema, offset, records).map_err(|error| RunError::from_file_error(&range.path, error))
    };
    let (offset, _) = find(range.offset, range.records_after[0])?;
    let (end, _) = find(range.offset.saturating_add(range.len), range.records_after[1])?;
    Ok(ProgramInput::File { file, offset, len: end.saturating_sub(offset) })
}

/// Sets the attributes of an attempt's span.
fn describe(span: &mut TraceSpan, task: &ShardTask, result: &Result<ProgramOutput, AttemptFailure>) {
    if !span.is_recording() {
        return;
    }
    span.set_number("quipu.job.id", task.lease.job.0);
    span.set_number("quipu.shard.id", task.lease.shard.0);
    span.set_number("quipu.attempt.id", task.lease.attempt.0);
    span.set_number("quipu.rows.first", task.first_row);
    span.set_number("quipu.rows.count", task.rows);
    match result {
        Ok(output) => {
            span.set_number("quipu.rows.failed", output.failed);
            span.set_number("quipu.output.bytes", output.bytes.len() as u64);
        }
        Err(_) if task.control.is_cancelled() => span.set("quipu.attempt.outcome", "cancelled"),
        Err(failure) => span.fail(failure.code.map_or("attempt_failed", Code::as_str), &failure.reason),
    }
}
