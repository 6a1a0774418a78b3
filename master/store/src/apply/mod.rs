//! Applies log entries to the store. The result depends only on the state and the entry, so every replay reaches the
//! same state: no clock, no randomness, no unordered maps.
//!
//! One match here routes each command to the module of its family. The commands move a job through these states:
//!
//! ```text
//!   Submit ----> scheduled --Release--> waiting --Conclude of others--> queued --Conclude--> succeeded, failed, cancelled
//!                    ^                    ^                              | |
//!                    |                    +----- Plan, with totals ------+ |
//!                    +---------------------- Postpone ---------------------+
//! ```

mod checkpoints;
mod dependencies;
mod functions;
mod idempotency;
mod jobs;
mod planning;
mod schedules;
mod shards;
mod tokens;
mod workers;

pub use shards::UNMERGED_BYTES_MAX;

use crate::StoreError;
use crate::command::{Command, CommandOutcome, LogEntry};
use crate::kv::{Draft, Kv, Writes};
use crate::record::{
    FunctionRecord, JobRecord, META_KEY, Meta, OutputBlob, ScheduleRecord, Table, TokenRecord, decode, encode, job_key,
};
use quipu_spec::access::Namespace;
use quipu_spec::ids::{Epoch, JobId, NodeId, ScheduleId, TokenId};
use serde::de::DeserializeOwned;

/// How far a master's clock may be behind the time of the last log entry before that entry's time is considered wrong.
/// Without this limit, jobs whose recorded end is far in the future would never expire.
const BEHIND_MAX_MS: u64 = 3_600_000;

/// The effects of an entry.
#[derive(Debug)]
pub struct Applied {
    /// The outcome of each command, in order.
    pub outcomes: Vec<CommandOutcome>,
    /// The writes, which must be committed atomically.
    pub writes: Writes,
    /// The store's new metadata record, which `writes` includes.
    pub meta: Meta,
    pub changes: Changes,
    /// Ended jobs whose dependents still wait. A separate log entry queues or fails the dependents, because a chain of
    /// jobs may be long.
    pub to_settle: Vec<JobId>,
}

/// The changed records, for observers that keep them in memory.
#[derive(Debug, Default)]
pub struct Changes {
    /// Jobs with their new records; `None` for removed ones.
    pub jobs: Vec<(JobId, Option<JobRecord>)>,
    pub schedules: bool,
    /// Client tokens with their new records; `None` for revoked ones.
    pub tokens: Vec<(TokenId, Option<TokenRecord>)>,
    /// Functions with their new records; `None` for removed ones.
    pub functions: Vec<(Namespace, String, Option<FunctionRecord>)>,
    /// Workers whose membership was revoked.
    pub expelled: Vec<NodeId>,
    /// Newly recorded outputs that are stored in files.
    pub outputs: Vec<OutputBlob>,
    /// Whether a snapshot from another master replaced the whole state.
    pub is_whole_state: bool,
}

/// Applies the next entry to the state in `kv`, whose metadata record is `meta`. Fails if the state cannot be read, or
/// breaks an invariant of the store.
pub fn apply(entry: LogEntry, kv: &dyn Kv, meta: Meta) -> Result<Applied, StoreError> {
    let mut applier = Applier {
        draft: Draft::new(kv),
        meta: Meta { last_ms: next_ms(meta.last_ms, entry.now_ms), ..meta },
        changes: Changes::default(),
        to_settle: Vec::new(),
    };
    let outcomes = entry.commands.into_iter().map(|command| applier.apply(command)).collect::<Result<_, _>>()?;
    let Applier { mut draft, meta, changes, to_settle } = applier;
    draft.put(Table::Meta, META_KEY, encode(&meta));
    Ok(Applied { outcomes, writes: draft.into_writes(), meta, changes, to_settle })
}

/// Returns the timestamp of the next log entry. If this master's clock is behind the last entry, the timestamp stays at
/// `last_ms` until the clock catches up, unless the clock is more than [`BEHIND_MAX_MS`] behind.
fn next_ms(last_ms: u64, now_ms: u64) -> u64 {
    if last_ms.saturating_sub(now_ms) > BEHIND_MAX_MS { now_ms } else { now_ms.max(last_ms) }
}

/// The uncommitted state while one entry is applied.
struct Applier<'a> {
    draft: Draft<'a>,
    meta: Meta,
    changes: Changes,
    to_settle: Vec<JobId>,
}

impl Applier<'_> {
    fn apply(&mut self, command: Command) -> Result<CommandOutcome, StoreError> {
        self.meta.last_applied += 1;
        match command {
            Command::BeginLeader => {
                self.meta.epoch = self.meta.last_applied;
                dependencies::find_unsettled(self)?;
                Ok(CommandOutcome::Leading(Epoch(self.meta.epoch)))
            }
            Command::Submit(job) => jobs::submit(self, *job, None),
            Command::Complete(completion) => shards::complete(self, *completion),
            Command::Conclude(conclusion) => jobs::conclude(self, *conclusion),
            Command::Postpone { job, epoch, not_before_ms, error } => {
                jobs::postpone(self, job, epoch, not_before_ms, error)
            }
            Command::Settle { job } => dependencies::settle_ended(self, job),
            Command::Release { job } => jobs::release(self, job),
            Command::ChangeJob { job, paused, priority } => jobs::change_job(self, job, paused, priority),
            Command::PauseQueue { namespace, paused } => jobs::pause_queue(self, namespace, paused),
            Command::DropNotice { job } => jobs::drop_notice(self, job),
            Command::Forget { job } => jobs::forget(self, job),
            Command::AddSchedule { spec, key } => schedules::add_schedule(self, spec, key),
            Command::EditSchedule { schedule, spec, decided_ms } => {
                schedules::edit_schedule(self, schedule, spec, decided_ms)
            }
            Command::ChangeSchedule { schedule, change } => schedules::change_schedule(self, schedule, change),
            Command::SkipRuns { schedule, up_to_ms, runs, reason } => {
                schedules::skip_runs(self, schedule, up_to_ms, runs, reason)
            }
            Command::AddToken(record) => tokens::add_token(self, *record),
            Command::RevokeToken(token) => tokens::revoke_token(self, token),
            Command::AddJoinToken(record) => workers::add_join_token(self, &record),
            Command::Join(join) => workers::join(self, *join),
            Command::RenewWorker { node_id, number, expires_at_ms } => {
                workers::renew_worker(self, node_id, number, expires_at_ms)
            }
            Command::RevokeWorker(node_id) => workers::revoke_worker(self, node_id),
            Command::LogOut(logout) => tokens::log_out(self, *logout),
            Command::AddFunction(record) => functions::add_function(self, *record),
            Command::RemoveFunction { namespace, name } => functions::remove_function(self, namespace, name),
            Command::RunAgain { job, epoch, shards } => shards::run_again(self, job, epoch, &shards),
            Command::AddChunk(chunk) => checkpoints::add_chunk(self, *chunk),
            Command::RecordMounts(mounts) => Ok(workers::record_mounts(self, &mounts)),
            Command::SetOutput { job, epoch, state } => jobs::set_output(self, job, epoch, state),
            Command::Plan(step) => planning::plan(self, *step),
        }
    }

    /// Returns the Unix time of the entry.
    fn now_ms(&self) -> u64 {
        self.meta.last_ms
    }

    /// Removes the expired records of a table.
    fn drop_expired<T: DeserializeOwned>(
        &mut self,
        table: Table,
        expires_at_ms: impl Fn(&T) -> u64,
    ) -> Result<(), StoreError> {
        for (key, bytes) in self.draft.pairs(table, &[], &[0xff])? {
            if expires_at_ms(&decode(table, &bytes)?) <= self.now_ms() {
                self.draft.remove(table, &key);
            }
        }
        Ok(())
    }

    fn read<T: DeserializeOwned>(&self, table: Table, key: &[u8]) -> Result<Option<T>, StoreError> {
        self.draft.get(table, key)?.map(|bytes| decode(table, &bytes)).transpose()
    }

    fn job(&self, job: JobId) -> Result<Option<JobRecord>, StoreError> {
        self.read(Table::Jobs, &job_key(job))
    }

    fn put_job(&mut self, job: JobId, record: JobRecord) {
        self.draft.put(Table::Jobs, &job_key(job), encode(&record));
        self.changes.jobs.push((job, Some(record)));
    }

    /// Returns the record of an unfinished job. The inner error is the outcome to report if `epoch` is stale, or the
    /// job is unknown or has ended.
    fn open_job(&self, job: JobId, epoch: Epoch) -> Result<Result<JobRecord, CommandOutcome>, StoreError> {
        Ok(match self.job(job)? {
            _ if epoch.0 != self.meta.epoch => Err(CommandOutcome::Stale),
            None => Err(CommandOutcome::Unknown),
            Some(record) if record.state.is_final() => Err(CommandOutcome::Ignored),
            Some(record) => Ok(record),
        })
    }

    fn schedule(&self, schedule: ScheduleId) -> Result<Option<ScheduleRecord>, StoreError> {
        self.read(Table::Schedules, &schedule.0.to_be_bytes())
    }

    fn put_schedule(&mut self, schedule: ScheduleId, record: &ScheduleRecord) {
        self.draft.put(Table::Schedules, &schedule.0.to_be_bytes(), encode(record));
        self.changes.schedules = true;
    }
}
