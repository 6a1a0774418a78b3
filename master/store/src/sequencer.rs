//! The sequencer, which orders commands and makes them durable. On a single master it is a thread. A replicated log can
//! take its place without any change to the commands.

use super::StoreError;
use super::apply::{Applied, Changes, apply};
use super::command::{Command, CommandOutcome, LogEntry};
use super::files::HighWater;
use super::kv::Kv;
use super::record::Meta;
use crate::disk_space::DiskWatch;
use crate::metrics::StoreMetrics;
use futures_util::future::BoxFuture;
use parking_lot::{Condvar, Mutex};
use quipu_spec::ids::JobId;
use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Maximum number of commands per commit. The rest wait for the next commit.
const GROUP_COMMANDS_MAX: usize = 20_000;
/// Maximum bytes per commit, unless a single proposal is larger.
const GROUP_BYTES_MAX: usize = 16 << 20;
/// Polling interval for free disk space while a commit waits for it.
const SPACE_POLL_PERIOD: Duration = Duration::from_millis(200);

/// A callback that receives the outcomes of proposed commands, in the order of the commands. It must not propose
/// commands itself.
pub type Decided = Box<dyn FnOnce(Result<Vec<CommandOutcome>, StoreError>) + Send>;

/// A callback that receives the changes of each commit, after they are durable and before their proposers are notified.
pub type Observer = Arc<dyn Fn(&Changes) + Send + Sync>;

pub trait Sequencer: Send + Sync {
    /// Proposes commands, which are applied in order and made durable together.
    fn propose(&self, commands: Vec<Command>, decided: Decided);
    /// Returns the bytes of commands that are not committed yet.
    fn waiting_bytes(&self) -> usize;
    /// Returns the reason why the sequencer has stopped, if it has.
    fn failure(&self) -> Option<StoreError>;
    /// Implements [`Store::confirm_lead`](super::Store::confirm_lead). A single master always leads.
    fn confirm_lead(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async { Ok(()) })
    }
    /// Implements [`Store::limit_features`](super::Store::limit_features).
    fn limit_features(&self, _level: u32) {}
    /// Returns the highest feature level that commands may need.
    fn feature_level(&self) -> u32 {
        super::wire::FEATURE_LEVEL
    }
}

pub(super) struct State {
    pub kv: Arc<dyn Kv>,
    pub meta: Meta,
    /// Returns the system's Unix time in milliseconds.
    pub machine_ms: Box<dyn Fn() -> u64 + Send + Sync>,
    /// The high-water mark, if commits must outlive the process.
    pub mark: Option<HighWater>,
    pub observer: Observer,
    pub metrics: StoreMetrics,
    pub disk: DiskWatch,
}

impl State {
    /// Appends the proposals as one log entry. Then appends the entries that queue or fail the dependents of ended
    /// jobs, since `apply` appends no entries itself.
    fn decide(&mut self, proposals: Vec<Vec<Command>>) -> Result<Vec<Vec<CommandOutcome>>, StoreError> {
        let counts: Vec<usize> = proposals.iter().map(Vec::len).collect();
        let (outcomes, mut to_settle) = self.append(proposals.into_iter().flatten().collect())?;
        while !to_settle.is_empty() {
            (_, to_settle) = self.append(to_settle.into_iter().map(|job| Command::Settle { job }).collect())?;
        }
        let mut outcomes = outcomes.into_iter();
        Ok(counts.into_iter().map(|count| outcomes.by_ref().take(count).collect()).collect())
    }

    /// Applies and commits the next entry.
    fn append(&mut self, commands: Vec<Command>) -> Result<(Vec<CommandOutcome>, Vec<JobId>), StoreError> {
        failpoint("store::before_apply");
        let command_count = commands.len() as u64;
        let entry = LogEntry { now_ms: (self.machine_ms)(), commands };
        let Applied { outcomes, writes, meta, changes, to_settle } = apply(entry, &*self.kv, self.meta)?;
        failpoint("store::after_apply");
        let begun = Instant::now();
        self.kv.commit(writes)?;
        failpoint("store::after_commit");
        self.meta = meta;
        if let Some(mark) = &mut self.mark {
            mark.set(meta.last_applied)?;
        }
        self.metrics.commit.observe_time(begun.elapsed());
        self.metrics.commit_commands.observe(command_count);
        failpoint("store::after_mark");
        (self.observer)(&changes);
        Ok((outcomes, to_settle))
    }
}

/// The sequencer of an in-memory store, which applies commands immediately on the caller's thread.
pub(super) struct Immediate {
    pub state: Mutex<State>,
}

impl Sequencer for Immediate {
    fn propose(&self, commands: Vec<Command>, decided: Decided) {
        let mut state = self.state.lock();
        decided(state.decide(vec![commands]).map(|mut outcomes| outcomes.pop().unwrap_or_default()));
    }

    fn waiting_bytes(&self) -> usize {
        0
    }

    fn failure(&self) -> Option<StoreError> {
        None
    }
}

/// A sequencer with its own thread. Commands that arrive during the sync of a commit share the next commit.
pub(super) struct GroupCommit {
    shared: Arc<CommitQueue>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct CommitQueue {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    proposals: VecDeque<(Vec<Command>, usize, Decided)>,
    /// Bytes of the queued proposals, and of those being committed.
    bytes: usize,
    closed: bool,
    failure: Option<StoreError>,
}

impl GroupCommit {
    pub(crate) fn start(state: State) -> std::io::Result<Self> {
        let shared = Arc::new(CommitQueue::default());
        let theirs = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("store".into()).spawn(move || run(&theirs, state))?;
        Ok(Self { shared, thread: Some(thread) })
    }
}

impl Drop for GroupCommit {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // Ignore a panic of the commit thread, which was already logged.
            let _ = thread.join();
        }
    }
}

impl Sequencer for GroupCommit {
    fn propose(&self, commands: Vec<Command>, decided: Decided) {
        let bytes = commands.iter().map(bytes_of).sum();
        let mut queue = self.shared.queue.lock();
        if let Some(failure) = &queue.failure {
            let failure = failure.clone();
            drop(queue);
            return decided(Err(failure));
        }
        queue.bytes += bytes;
        queue.proposals.push_back((commands, bytes, decided));
        drop(queue);
        self.shared.changed.notify_one();
    }

    fn waiting_bytes(&self) -> usize {
        self.shared.queue.lock().bytes
    }

    fn failure(&self) -> Option<StoreError> {
        self.shared.queue.lock().failure.clone()
    }
}

fn run(shared: &CommitQueue, mut state: State) {
    while let Some(group) = next_group(shared) {
        let (mut commands, mut waiting, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (proposed, proposed_bytes, decided) in group {
            commands.push(proposed);
            waiting.push(decided);
            bytes += proposed_bytes;
        }
        wait_for_space(shared, &state.disk);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| state.decide(commands)))
            .unwrap_or_else(|_| Err(StoreError::Stopped("an internal error; see the log".into())));
        match outcome {
            Ok(outcomes) => {
                shared.queue.lock().bytes -= bytes;
                for (decided, outcomes) in waiting.into_iter().zip(outcomes) {
                    decided(Ok(outcomes));
                }
            }
            Err(error) => {
                tracing::error!(error = %error, "the store has failed; nothing more is accepted");
                let stopped = StoreError::Stopped(error.to_string());
                let mut queue = shared.queue.lock();
                queue.failure = Some(stopped.clone());
                queue.bytes = 0;
                let rest = std::mem::take(&mut queue.proposals);
                drop(queue);
                for decided in waiting.into_iter().chain(rest.into_iter().map(|(.., decided)| decided)) {
                    decided(Err(stopped.clone()));
                }
                return;
            }
        }
    }
}

/// Waits until the disk has space for a commit, or the store is closed. Proposers get no answer until then.
fn wait_for_space(shared: &CommitQueue, disk: &DiskWatch) {
    if disk.has_log_space() {
        return;
    }
    tracing::error!("the disk of the data directory is full: the job log waits for space");
    let mut queue = shared.queue.lock();
    while !queue.closed && !disk.has_log_space() {
        shared.changed.wait_for(&mut queue, SPACE_POLL_PERIOD);
    }
    tracing::info!("the job log has resumed");
}

type CommitGroup = Vec<(Vec<Command>, usize, Decided)>;

/// Takes the next commands that fit one commit. Returns `None` when the store is closed and the queue is empty.
fn next_group(shared: &CommitQueue) -> Option<CommitGroup> {
    let mut queue = shared.queue.lock();
    while queue.proposals.is_empty() {
        if queue.closed {
            return None;
        }
        shared.changed.wait(&mut queue);
    }
    let (mut group, mut commands, mut bytes) = (CommitGroup::new(), 0, 0);
    while let Some((proposed, proposed_bytes, _)) = queue.proposals.front() {
        commands += proposed.len();
        bytes += proposed_bytes;
        if !group.is_empty() && (commands > GROUP_COMMANDS_MAX || bytes > GROUP_BYTES_MAX) {
            break;
        }
        group.extend(queue.proposals.pop_front());
    }
    Some(group)
}

/// The most bytes that one job result adds to the count of bytes waiting for a commit. Counting a larger result in full
/// would block the submissions of every namespace; such a result is limited by its namespace's permit instead.
pub const COUNTED_RESULT_BYTES_MAX: usize = 1 << 20;

/// Returns the approximate memory size of a command, in bytes.
pub fn bytes_of(command: &Command) -> usize {
    use super::record::{OutputRecord, ResultHead};
    const BASE: usize = 256;
    BASE + match command {
        Command::Submit(job) => job.spec.len() + job.facts.after.len() * 16,
        Command::Complete(done) => match &done.output {
            OutputRecord::Partial(bytes) | OutputRecord::Run(bytes) | OutputRecord::Inline(bytes) => bytes.len(),
            OutputRecord::None | OutputRecord::Spooled { .. } | OutputRecord::Filed { .. } => 0,
        },
        Command::Plan(step) => step.spec.len() + step.totals.as_ref().map_or(0, |job| job.spec.len()),
        Command::AddChunk(chunk) => chunk.partial.len(),
        Command::Conclude(end) => match &end.result {
            Some(ResultHead::Document(bytes)) => bytes.len().min(COUNTED_RESULT_BYTES_MAX),
            _ => 0,
        },
        Command::AddSchedule { spec, .. } | Command::EditSchedule { spec, .. } => spec.len(),
        _ => 0,
    }
}

pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// A failpoint, at which crash tests abort the process.
#[inline]
fn failpoint(_name: &str) {
    #[cfg(test)]
    super::tests::crash::reach(_name);
}
