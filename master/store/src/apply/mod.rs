//! The effects of entries on the store. State and entry alone decide, so that every replay of the same entries gives the
//! same state: no clock, no randomness, no unordered maps.
//!
//! ```text
//!   Submit ----> scheduled --Release--> waiting --Conclude of others--> queued --Conclude--> succeeded, failed, cancelled
//!                    ^                                                   |
//!                    +---------------------- Postpone -------------------+
//! ```

use super::StoreError;
use super::command::{
    CheckpointPiece, Command, CommandOutcome, Completion, Conclusion, JoinCommand, LeftOut, LogEntry, Logout, NewJob,
};
use super::keys::{KeyOwner, ScopedKey};
use super::kv::{Draft, Kv, Writes};
use super::progress::{Checkpoint, FIRST_PIECE, StoredRuns, merge_partial};
use super::record::{
    ErrorRecord, FunctionRecord, JobRecord, JoinTokenRecord, JoinedRecord, KeyRecord, LogoutRecord, META_KEY, Meta,
    NoticeRecord, OutputBlob, OutputRecord, PAUSED_QUEUE_KEY, PlaceRecord, Progress, ResultHead, RunHistory,
    ScheduleRecord, ShardRecord, Table, TokenRecord, VerifiedRecord, decode, encode, job_key, last_number, pair_key,
};
use bytes::Bytes;
use quipu_api::service::{Code, JobState, ScheduleChange, ServiceError};
use quipu_calc::reduce::JobReducers;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{Epoch, JobId, NodeId, ScheduleId, ShardId, TokenId};
use quipu_spec::job::{DependencyEnd, ScheduleSpec};
use serde::de::DeserializeOwned;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Shards of a job with reductions whose partials are kept unmerged: merging each at once would rewrite the whole set
/// each time.
const UNMERGED_MAX: u32 = 64;
/// Larger ones are merged at once: all that are unmerged are in memory when they are merged.
pub const UNMERGED_BYTES_MAX: usize = 256 << 10;
/// Partials of groups grow as they are merged, so that large ones wait until they take about so many bytes together. There
/// are such only in a store in memory, and while a master does not know [`StoredRuns`].
const UNMERGED_GROUP_BYTES_MAX: usize = 64 << 20;

/// A clock that is further behind the log is believed: the one before it was wrong, and what has ended in a far future would
/// never be forgotten.
const BEHIND_MAX_MS: u64 = 3_600_000;

/// The effects of an entry.
#[derive(Debug)]
pub struct Applied {
    /// In the order of its commands.
    pub outcomes: Vec<CommandOutcome>,
    /// To be committed at once.
    pub writes: Writes,
    /// The new head, which is among them.
    pub meta: Meta,
    pub changes: Changes,
    /// Jobs that have ended, while others still wait for them. These are settled by an entry of its own, because a chain of
    /// jobs may be long.
    pub to_settle: Vec<JobId>,
}

/// The changed records, for observers that keep them in memory.
#[derive(Debug, Default)]
pub struct Changes {
    /// Jobs with their new records; `None` for removed ones.
    pub jobs: Vec<(JobId, Option<JobRecord>)>,
    pub schedules: bool,
    /// Tokens of clients, like the jobs.
    pub tokens: Vec<(TokenId, Option<TokenRecord>)>,
    /// Functions of namespaces, like the jobs.
    pub functions: Vec<(Namespace, String, Option<FunctionRecord>)>,
    /// Workers that belong to the cluster no more.
    pub expelled: Vec<NodeId>,
    /// Outputs in files that were recorded.
    pub outputs: Vec<OutputBlob>,
    /// Whether another master's state has taken the place of this one.
    pub is_whole_state: bool,
}

/// Applies the next entry to the state in `kv`, whose head is `meta`. Fails where the state can't be read, or breaks an
/// invariant of the store.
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

/// The time of the next entry. The clocks of masters differ, and people set them; the log's time waits for one that is behind.
fn next_ms(last_ms: u64, now_ms: u64) -> u64 {
    if last_ms.saturating_sub(now_ms) > BEHIND_MAX_MS { now_ms } else { now_ms.max(last_ms) }
}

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
                self.find_unsettled()?;
                Ok(CommandOutcome::Leading(Epoch(self.meta.epoch)))
            }
            Command::Submit(job) => self.submit(*job),
            Command::Complete(completion) => self.complete(*completion),
            Command::Conclude(conclusion) => self.conclude(*conclusion),
            Command::Postpone { job, epoch, not_before_ms, error } => self.postpone(job, epoch, not_before_ms, error),
            Command::Settle { job } => {
                let succeeded = self.job(job)?.is_none_or(|record| record.state == JobState::Succeeded);
                self.settle(job, succeeded)?;
                Ok(CommandOutcome::Done)
            }
            Command::Release { job } => self.release(job),
            Command::ChangeJob { job, paused, priority } => self.change_job(job, paused, priority),
            Command::PauseQueue { namespace, paused } => {
                let key = namespace.as_ref().map_or(PAUSED_QUEUE_KEY, |namespace| namespace.as_str().as_bytes());
                match paused {
                    true => self.draft.put(Table::Pauses, key, Bytes::new()),
                    false => self.draft.remove(Table::Pauses, key),
                }
                Ok(CommandOutcome::Done)
            }
            Command::DropNotice { job } => {
                self.draft.remove(Table::Notices, &job_key(job));
                Ok(CommandOutcome::Done)
            }
            Command::Forget { job } => self.forget(job),
            Command::AddSchedule { spec, key } => self.add_schedule(spec, key),
            Command::EditSchedule { schedule, spec, decided_ms } => self.edit_schedule(schedule, spec, decided_ms),
            Command::ChangeSchedule { schedule, change } => self.change_schedule(schedule, change),
            Command::SkipRuns { schedule, up_to_ms, runs, reason } => self.skip_runs(schedule, up_to_ms, runs, reason),
            Command::AddToken(record) => {
                self.meta.last_token += 1;
                let token = TokenId(self.meta.last_token);
                self.draft.put(Table::Tokens, &token.0.to_be_bytes(), encode(&*record));
                self.changes.tokens.push((token, Some(*record)));
                Ok(CommandOutcome::TokenAdded(token))
            }
            Command::RevokeToken(token) => {
                let key = token.0.to_be_bytes();
                let mut known = false;
                for table in [Table::Tokens, Table::JoinTokens] {
                    known |= self.draft.get(table, &key)?.is_some();
                    self.draft.remove(table, &key);
                }
                for logout in self.logouts(token.0)?.keys() {
                    self.draft.remove(Table::Logouts, logout);
                }
                self.changes.tokens.push((token, None));
                Ok(if known { CommandOutcome::Done } else { CommandOutcome::Unknown })
            }
            Command::AddJoinToken(record) => self.add_join_token(&record),
            Command::Join(join) => self.join(*join),
            Command::RenewWorker { node_id, number, expires_at_ms } => {
                let Some(mut record) = self.joined(&node_id)?.filter(|record| record.number == number) else {
                    return Ok(CommandOutcome::Unknown);
                };
                record.expires_at_ms = record.expires_at_ms.max(expires_at_ms);
                self.draft.put(Table::JoinedWorkers, node_id.as_str().as_bytes(), encode(&record));
                Ok(CommandOutcome::Done)
            }
            Command::RevokeWorker(node_id) => {
                let Some(record) = self.joined(&node_id)? else { return Ok(CommandOutcome::Unknown) };
                self.draft.remove(Table::JoinedWorkers, node_id.as_str().as_bytes());
                self.draft.remove(Table::JoinTokens, &record.token.0.to_be_bytes());
                self.changes.expelled.push(node_id);
                Ok(CommandOutcome::Done)
            }
            Command::LogOut(logout) => self.log_out(*logout),
            Command::AddFunction(mut record) => {
                let key = FunctionRecord::key(&record.namespace, &record.name);
                let before: Option<FunctionRecord> = self.read(Table::Functions, &key)?;
                (record.version, record.added_at_ms) = (before.map_or(0, |before| before.version) + 1, self.now_ms());
                self.draft.put(Table::Functions, &key, encode(&*record));
                self.changes.functions.push((record.namespace.clone(), record.name.clone(), Some(*record)));
                Ok(CommandOutcome::Done)
            }
            Command::RemoveFunction { namespace, name } => {
                let key = FunctionRecord::key(&namespace, &name);
                if self.draft.get(Table::Functions, &key)?.is_none() {
                    return Ok(CommandOutcome::Unknown);
                }
                self.draft.remove(Table::Functions, &key);
                self.changes.functions.push((namespace, name, None));
                Ok(CommandOutcome::Done)
            }
            Command::RunAgain { job, epoch, shards } => self.run_again(job, epoch, &shards),
            Command::AddPiece(piece) => self.add_piece(*piece),
        }
    }

    /// Unix time of all that the entry does.
    fn now_ms(&self) -> u64 {
        self.meta.last_ms
    }

    /// Finds the jobs for whose end others still wait: the last leader died before it had settled them.
    fn find_unsettled(&mut self) -> Result<(), StoreError> {
        let mut last = None;
        for key in self.draft.pairs(Table::Waits, &[], &[0xff; 17])?.keys() {
            let job = JobId(last_number(&key[..key.len().min(8)]));
            if last.replace(job) != Some(job) && self.job(job)?.is_none_or(|record| record.state.is_final()) {
                self.to_settle.push(job);
            }
        }
        Ok(())
    }

    /// Adds a join token, and drops those that are worth nothing any more.
    fn add_join_token(&mut self, record: &JoinTokenRecord) -> Result<CommandOutcome, StoreError> {
        self.drop_expired(Table::JoinTokens, |token: &JoinTokenRecord| token.expires_at_ms)?;
        self.meta.last_token += 1;
        let token = TokenId(self.meta.last_token);
        self.draft.put(Table::JoinTokens, &token.0.to_be_bytes(), encode(record));
        Ok(CommandOutcome::TokenAdded(token))
    }

    fn join(&mut self, join: JoinCommand) -> Result<CommandOutcome, StoreError> {
        let JoinCommand { token, node_id, request, workers_max, expires_at_ms } = join;
        self.drop_expired(Table::JoinedWorkers, |worker: &JoinedRecord| worker.expires_at_ms)?;
        if let Some(JoinedRecord { number, zone, .. }) =
            self.joined(&node_id)?.filter(|known| known.token == token && known.request == request)
        {
            return Ok(CommandOutcome::Joined { number, zone });
        }
        let token_key = token.0.to_be_bytes();
        let known = self.read::<JoinTokenRecord>(Table::JoinTokens, &token_key)?;
        let now_ms = self.now_ms();
        let is_good = |token: &JoinTokenRecord| token.uses_left > 0 && token.expires_at_ms > now_ms;
        let Some(mut right) = known.filter(is_good) else { return Ok(CommandOutcome::Unknown) };
        if self.joined(&node_id)?.is_some() {
            return Ok(CommandOutcome::NodeTaken);
        }
        if self.draft.pairs(Table::JoinedWorkers, &[], &[0xff])?.len() >= workers_max as usize {
            return Ok(CommandOutcome::TooManyWorkers);
        }
        right.uses_left -= 1;
        self.draft.put(Table::JoinTokens, &token_key, encode(&right));
        let (number, zone) = (self.meta.last_applied, right.zone);
        let record = JoinedRecord { number, token, zone: zone.clone(), request, expires_at_ms };
        self.draft.put(Table::JoinedWorkers, node_id.as_str().as_bytes(), encode(&record));
        Ok(CommandOutcome::Joined { number, zone })
    }

    /// The sessions of a token that have ended; of the cluster's own for 0.
    fn logouts(&self, token: u64) -> Result<BTreeMap<Vec<u8>, Bytes>, StoreError> {
        let from = token.to_be_bytes();
        self.draft.pairs(Table::Logouts, &from, &[&from[..], &[0xff; 17]].concat())
    }

    fn log_out(&mut self, logout: Logout) -> Result<CommandOutcome, StoreError> {
        let Logout { session, ends_at_ms, kept_max } = logout;
        self.drop_expired(Table::Logouts, |logout: &LogoutRecord| logout.ends_at_ms)?;
        let mut kept = Vec::new();
        for (key, record) in self.logouts(session.token.map_or(0, |token| token.0))? {
            kept.push((decode::<LogoutRecord>(Table::Logouts, &record)?.ends_at_ms, key));
        }
        kept.sort();
        let over = (kept.len() + 1).saturating_sub(kept_max.max(1) as usize);
        for (_, key) in kept.iter().take(over) {
            self.draft.remove(Table::Logouts, key);
        }
        self.draft.put(Table::Logouts, &session.key(), encode(&LogoutRecord { ends_at_ms }));
        Ok(CommandOutcome::Done)
    }

    fn joined(&self, node_id: &NodeId) -> Result<Option<JoinedRecord>, StoreError> {
        self.read(Table::JoinedWorkers, node_id.as_str().as_bytes())
    }

    /// Removes the records of a table whose time is over.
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

    /// The outcome for a key that was used before.
    fn known(&self, key: &str, digest: [u8; 32]) -> Result<Option<CommandOutcome>, StoreError> {
        let known: Option<KeyRecord> = match self.read(Table::Keys, key.as_bytes())? {
            Some(known) => Some(known),
            None => self.known_from_earlier(key)?,
        };
        Ok(known.map(|known| match known.digest == digest {
            true => CommandOutcome::Known(known.id),
            false => CommandOutcome::KeyReused(known.id),
        }))
    }

    /// The same for a key of an earlier version, whose text did not say to whom it belongs: the owner's record does.
    fn known_from_earlier(&self, key: &str) -> Result<Option<KeyRecord>, StoreError> {
        let Some(scoped) = ScopedKey::parse(key) else { return Ok(None) };
        let earlier = scoped.earlier_text();
        let Some(known) = self.read::<KeyRecord>(Table::Keys, earlier.as_bytes())? else { return Ok(None) };
        let is_its_own = match scoped.owner {
            KeyOwner::Job => self.job(JobId(known.id))?.is_some_and(|job| {
                job.fixed.idempotency_key.as_ref() == Some(&earlier) && job.fixed.namespace.as_str() == scoped.namespace
            }),
            KeyOwner::Schedule => self.schedule(ScheduleId(known.id))?.is_some_and(|schedule| {
                schedule.idempotency_key.as_ref() == Some(&earlier)
                    && serde_json::from_slice::<ScheduleSpec>(&schedule.spec)
                        .is_ok_and(|spec| spec.job.queue.namespace.as_str() == scoped.namespace)
            }),
        };
        Ok(Some(known).filter(|_| is_its_own))
    }

    fn submit(&mut self, new: NewJob) -> Result<CommandOutcome, StoreError> {
        if let Some(key) = &new.facts.idempotency_key
            && let Some(outcome) = self.known(key, new.digest)?
        {
            return Ok(outcome);
        }
        let job = JobId(self.meta.last_job + 1);
        if let Some(schedule) = new.facts.schedule {
            let Some(mut record) = self.schedule(schedule)? else { return Ok(CommandOutcome::Unknown) };
            if let Some(due_ms) = new.due_ms {
                if record.paused || due_ms <= record.decided_at(self.now_ms()) {
                    return Ok(CommandOutcome::Ignored);
                }
                record.decided_ms = due_ms;
            }
            record.last_at_ms = new.due_ms.or(Some(new.facts.submitted_at_ms));
            record.last_job = Some(job);
            record.refused = None;
            record.runs += 1;
            self.put_schedule(schedule, &record);
        }
        let mut waits = Vec::new();
        let mut broken = None;
        for dependency in &new.facts.after {
            // A job may not wait for a job of another namespace.
            let other = self.job(dependency.job)?.filter(|other| other.fixed.namespace == new.facts.namespace);
            let Some(other) = other else { return Ok(CommandOutcome::Unknown) };
            if !other.state.is_final() {
                let key = pair_key(dependency.job, 0);
                let waiting = self.draft.pairs(Table::Waits, &key, &job_key(JobId(dependency.job.0 + 1)))?;
                if waiting.len() >= new.dependents_max as usize {
                    return Ok(CommandOutcome::TooManyDependents(dependency.job));
                }
                waits.push(dependency.job);
            } else if dependency.on == DependencyEnd::Success && other.state != JobState::Succeeded {
                broken = Some(dependency.job);
            }
        }
        if let Some(failed) = broken.filter(|_| new.facts.retry_of.is_some()) {
            return Ok(CommandOutcome::Hopeless(failed));
        }
        self.meta.last_job = job.0;
        for other in &waits {
            self.draft.put(Table::Waits, &pair_key(*other, job.0), Bytes::new());
        }
        if let Some(key) = &new.facts.idempotency_key {
            self.draft.put(Table::Keys, key.as_bytes(), encode(&KeyRecord { id: job.0, digest: new.digest }));
        }
        if !new.spec.is_empty() {
            self.draft.put(Table::Specs, &job_key(job), new.spec);
        }
        if let Some(url) = new.notify {
            self.draft.put(Table::Notices, &job_key(job), encode(&NoticeRecord { url }));
        }
        let now_ms = new.facts.submitted_at_ms;
        let state = match (broken, new.not_before_ms) {
            (Some(_), _) => JobState::Failed,
            (None, Some(at_ms)) if at_ms > now_ms => JobState::Scheduled,
            (None, _) if !waits.is_empty() => JobState::Waiting,
            (None, _) => JobState::Queued,
        };
        let record = JobRecord {
            state,
            not_before_ms: new.not_before_ms,
            retries: 0,
            error: broken.map(dependency_failed),
            ended_at_ms: broken.map(|_| now_ms),
            rows_total: new.facts.rows_total,
            rows_done: 0,
            rows_failed: 0,
            row_errors: Vec::new(),
            shards_done: 0,
            paused: false,
            verified: new.recheck.map(|recheck| VerifiedRecord { recheck: Some(recheck), ..VerifiedRecord::default() }),
            limits: new.limits,
            opened_by: new.opened_by,
            owner: new.owner,
            fixed: new.facts,
        };
        self.put_job(job, record);
        Ok(CommandOutcome::Accepted(job))
    }

    /// The record of a job that has not ended, if `epoch` leads.
    fn of_leader(&self, job: JobId, epoch: Epoch) -> Result<Result<JobRecord, CommandOutcome>, StoreError> {
        Ok(match self.job(job)? {
            _ if epoch.0 != self.meta.epoch => Err(CommandOutcome::Stale),
            None => Err(CommandOutcome::Unknown),
            Some(record) if record.state.is_final() => Err(CommandOutcome::Ignored),
            Some(record) => Ok(record),
        })
    }

    fn complete(&mut self, done: Completion) -> Result<CommandOutcome, StoreError> {
        if let Err(refused) = self.of_leader(done.job, done.epoch)? {
            return Ok(refused);
        }
        let key = job_key(done.job);
        let mut progress: Progress = self.read(Table::Progress, &key)?.unwrap_or_default();
        let partial: &[u8] = done.output.partial().map_or(&[], |bytes| bytes);
        let begins_pass = JobReducers::pass_of(partial) > progress.pass();
        if begins_pass && done.rows > 0 {
            self.remove_shards(done.job)?;
            progress.begin_pass();
        }
        if !progress.complete(&done) {
            return Ok(CommandOutcome::Ignored);
        }
        if begins_pass && progress.runs.is_some() {
            progress.partial = JobReducers::start_of_pass(partial);
        }
        let is_large = match JobReducers::has_groups(partial) {
            true => partial.len().saturating_mul(progress.unmerged as usize) > UNMERGED_GROUP_BYTES_MAX,
            false => partial.len() > UNMERGED_BYTES_MAX,
        };
        if !matches!(done.output, OutputRecord::None) {
            let record = ShardRecord { shard: done.shard, rows: done.rows, output: done.output, made_by: done.made_by };
            self.put_output(done.job, done.first_row, &record, done.place);
        }
        // The merged partial tells which pass it is.
        if progress.runs.is_none() && (progress.unmerged >= UNMERGED_MAX || is_large || begins_pass) {
            self.merge_partials(done.job, &mut progress)?;
        }
        self.draft.put(Table::Progress, &key, encode(&progress));
        Ok(CommandOutcome::Done)
    }

    fn put_output(&mut self, job: JobId, first_row: u64, record: &ShardRecord, place: Option<PlaceRecord>) {
        self.changes.outputs.extend(OutputBlob::of(job, first_row, &record.output));
        let shard = pair_key(job, first_row);
        match place {
            Some(place) => self.draft.put(Table::Places, &shard, encode(&place)),
            // The output is a blob, and a shard that was lost may have begun at the same row.
            None if matches!(record.output, OutputRecord::Filed { .. }) => self.draft.remove(Table::Places, &shard),
            None => {}
        }
        self.draft.put(Table::Shards, &shard, encode(record));
    }

    /// Ignores a piece that is out of its turn, or of a checkpoint that is behind the present one.
    fn add_piece(&mut self, piece: CheckpointPiece) -> Result<CommandOutcome, StoreError> {
        let CheckpointPiece { job, epoch, ranges, number, is_last, partial } = piece;
        if let Err(refused) = self.of_leader(job, epoch)? {
            return Ok(refused);
        }
        let mut progress: Progress = self.read(Table::Progress, &job_key(job))?.unwrap_or_default();
        let covered = Progress { ranges, ..Progress::default() };
        let (rows, is_of_pass) = (covered.rows(), JobReducers::pass_of(&partial) == progress.pass());
        let Some(StoredRuns { present, coming }) =
            progress.runs.as_mut().filter(|runs| is_of_pass && rows > runs.present.rows)
        else {
            return Ok(CommandOutcome::Ignored);
        };
        if number == 0 {
            self.remove_pieces(job, std::mem::replace(coming, Checkpoint::without_pieces(rows, present.pieces.end)));
        } else if (rows, number) != (coming.rows, coming.pieces.end - coming.pieces.start) {
            return Ok(CommandOutcome::Ignored);
        }
        let record = ShardRecord { shard: ShardId(0), rows: 0, output: OutputRecord::Run(partial), made_by: None };
        self.draft.put(Table::Shards, &pair_key(job, coming.pieces.end), encode(&record));
        coming.pieces.end += 1;
        if is_last {
            let whole = std::mem::replace(coming, Checkpoint::without_pieces(0, coming.pieces.end));
            self.remove_pieces(job, std::mem::replace(present, whole));
            for shard in self.draft.keys(Table::Shards, &pair_key(job, 0), &pair_key(job, FIRST_PIECE))? {
                if covered.overlaps(last_number(&shard), last_number(&shard) + 1) {
                    self.draft.remove(Table::Shards, &shard);
                    progress.unmerged = progress.unmerged.saturating_sub(1);
                }
            }
            // What was merged before the first run is in every checkpoint.
            progress.partial = progress.partial.as_deref().and_then(JobReducers::start_of_pass);
        }
        self.draft.put(Table::Progress, &job_key(job), encode(&progress));
        Ok(CommandOutcome::Done)
    }

    fn remove_pieces(&mut self, job: JobId, of: Checkpoint) {
        of.pieces.for_each(|piece| self.draft.remove(Table::Shards, &pair_key(job, piece)));
    }

    fn run_again(&mut self, job: JobId, epoch: Epoch, shards: &[u64]) -> Result<CommandOutcome, StoreError> {
        if let Err(refused) = self.of_leader(job, epoch)? {
            return Ok(refused);
        }
        let key = job_key(job);
        let mut progress: Progress = self.read(Table::Progress, &key)?.unwrap_or_default();
        if progress.failed > 0 {
            // Nobody has recorded which shards the failed rows were in.
            self.remove_shards(job)?;
            progress = Progress { next_shard: progress.next_shard, ..Progress::default() };
        }
        for first_row in shards {
            let shard = pair_key(job, *first_row);
            let Some(record) = self.read::<ShardRecord>(Table::Shards, &shard)? else { continue };
            progress.take_back(*first_row, first_row.saturating_add(record.rows));
            self.draft.remove(Table::Shards, &shard);
            self.draft.remove(Table::Places, &shard);
        }
        self.draft.put(Table::Progress, &key, encode(&progress));
        Ok(CommandOutcome::Done)
    }

    fn merge_partials(&mut self, job: JobId, progress: &mut Progress) -> Result<(), StoreError> {
        let mut shards = self.shards(job)?;
        shards.retain(|(_, record)| matches!(record.output, OutputRecord::Partial(_)));
        let unmerged = shards.iter().filter_map(|(_, record)| match &record.output {
            OutputRecord::Partial(bytes) => Some(bytes),
            _ => None,
        });
        let mut merged = None;
        // What a worker has sent must not stop the store. The dispatcher meets the same error, and fails the job.
        if progress.partial.iter().chain(unmerged).try_for_each(|bytes| merge_partial(&mut merged, bytes)).is_err() {
            return Ok(());
        }
        shards.iter().for_each(|(key, _)| self.draft.remove(Table::Shards, key));
        progress.partial = merged.map(|merged| merged.to_bytes().into());
        progress.unmerged = 0;
        // The progress is written anew with each shard, so many groups stay in the record of a shard.
        if let Some((key, record)) = shards.pop()
            && let Some(bytes) =
                progress.partial.take_if(|bytes| JobReducers::has_groups(bytes) && bytes.len() > UNMERGED_BYTES_MAX)
        {
            progress.partial = JobReducers::start_of_pass(&bytes);
            self.draft.put(
                Table::Shards,
                &key,
                encode(&ShardRecord { output: OutputRecord::Partial(bytes), ..record }),
            );
            progress.unmerged = 1;
        }
        Ok(())
    }

    fn shards(&self, job: JobId) -> Result<Vec<(Vec<u8>, ShardRecord)>, StoreError> {
        let pairs = self.draft.pairs(Table::Shards, &pair_key(job, 0), &job_key(JobId(job.0 + 1)))?;
        pairs.into_iter().map(|(key, bytes)| Ok((key, decode(Table::Shards, &bytes)?))).collect()
    }

    fn remove_shards(&mut self, job: JobId) -> Result<(), StoreError> {
        for table in [Table::Shards, Table::Places] {
            for shard in self.draft.keys(table, &pair_key(job, 0), &job_key(JobId(job.0 + 1)))? {
                self.draft.remove(table, &shard);
            }
        }
        Ok(())
    }

    fn conclude(&mut self, end: Conclusion) -> Result<CommandOutcome, StoreError> {
        let mut record = match self.of_leader(end.job, end.epoch)? {
            Ok(record) => record,
            Err(refused) => return Ok(refused),
        };
        let key = job_key(end.job);
        let progress: Progress = self.read(Table::Progress, &key)?.unwrap_or_default();
        if progress.unmerged > 0 || progress.runs.is_some() || end.result.is_none() {
            // The result is in the conclusion, or there is none.
            self.remove_shards(end.job)?;
        }
        if let Some(ResultHead::Pieces(pieces)) = &end.result {
            for (piece, row) in pieces.iter().zip(0..) {
                let record = ShardRecord { shard: ShardId(0), rows: 1, output: piece.output.clone(), made_by: None };
                self.put_output(end.job, row, &record, piece.place);
            }
        }
        self.draft.remove(Table::Progress, &key);
        record.state = end.state;
        record.error = end.error;
        record.ended_at_ms = Some(self.now_ms());
        record.rows_done = progress.rows();
        record.shards_done = progress.shards;
        (record.rows_failed, record.row_errors) = match end.only_row {
            None => (progress.failed, progress.errors),
            Some(row) => (1, progress.errors.into_iter().filter(|error| error.row == row).collect()),
        };
        if end.result.is_some() {
            record.rows_total = Some(record.rows_done);
        }
        if let Some(result) = end.result {
            self.draft.put(Table::Results, &key, encode(&result));
        }
        let succeeded = end.state == JobState::Succeeded;
        if let Some(verified) = end.verified {
            let count = |record: &mut JobRecord| {
                let counts = record.verified.get_or_insert_default();
                // The same shards may have been verified before, so that the sum of both would be too high.
                if (counts.shards, Reverse(counts.alone)) < (verified.shards, Reverse(verified.alone)) {
                    (counts.shards, counts.alone) = (verified.shards, verified.alone);
                }
            };
            if verified.job == end.job {
                count(&mut record);
            } else if let Some(mut other) = self.job(verified.job)? {
                count(&mut other);
                self.put_job(verified.job, other);
            }
        }
        if let Some(schedule) = record.fixed.schedule
            && let Some(mut owner) = self.schedule(schedule)?
        {
            owner.history.ended(end.job, &record);
            self.put_schedule(schedule, &owner);
        }
        self.put_job(end.job, record);
        self.settle(end.job, succeeded)?;
        Ok(CommandOutcome::Done)
    }

    /// Jobs that waited for the ended one continue, or fail with it.
    fn settle(&mut self, ended: JobId, succeeded: bool) -> Result<(), StoreError> {
        let waiting = self.draft.pairs(Table::Waits, &pair_key(ended, 0), &job_key(JobId(ended.0 + 1)))?;
        for key in waiting.keys() {
            self.draft.remove(Table::Waits, key);
            let waiter = JobId(last_number(key));
            let Some(mut record) = self.job(waiter)?.filter(|record| !record.state.is_final()) else { continue };
            let wants_success =
                record.fixed.after.iter().any(|other| other.job == ended && other.on == DependencyEnd::Success);
            if wants_success && !succeeded {
                record.state = JobState::Failed;
                record.error = Some(dependency_failed(ended));
                record.ended_at_ms = Some(self.now_ms());
                self.to_settle.push(waiter);
            } else if record.state == JobState::Waiting && !self.waits(&record)? {
                record.state = JobState::Queued;
            } else {
                continue;
            }
            self.put_job(waiter, record);
        }
        Ok(())
    }

    fn waits(&self, record: &JobRecord) -> Result<bool, StoreError> {
        for dependency in &record.fixed.after {
            // A dependency without a record was removed after its end, so it counts as ended.
            if self.job(dependency.job)?.is_some_and(|other| !other.state.is_final()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn postpone(
        &mut self,
        job: JobId,
        epoch: Epoch,
        not_before_ms: u64,
        error: ErrorRecord,
    ) -> Result<CommandOutcome, StoreError> {
        let mut record = match self.of_leader(job, epoch)? {
            Ok(record) => record,
            Err(refused) => return Ok(refused),
        };
        record.state = JobState::Scheduled;
        record.not_before_ms = Some(not_before_ms);
        record.retries += 1;
        record.error = Some(error);
        self.put_job(job, record);
        Ok(CommandOutcome::Done)
    }

    fn release(&mut self, job: JobId) -> Result<CommandOutcome, StoreError> {
        let Some(mut record) = self.job(job)? else { return Ok(CommandOutcome::Unknown) };
        if record.state != JobState::Scheduled || record.not_before_ms.is_some_and(|at_ms| at_ms > self.now_ms()) {
            return Ok(CommandOutcome::Ignored);
        }
        record.state = if self.waits(&record)? { JobState::Waiting } else { JobState::Queued };
        self.put_job(job, record);
        Ok(CommandOutcome::Done)
    }

    fn change_job(
        &mut self,
        job: JobId,
        paused: Option<bool>,
        priority: Option<i8>,
    ) -> Result<CommandOutcome, StoreError> {
        let Some(mut record) = self.job(job)? else { return Ok(CommandOutcome::Unknown) };
        if record.state.is_final() {
            return Ok(CommandOutcome::Ended);
        }
        let before = (record.paused, record.fixed.priority);
        record.paused = paused.unwrap_or(record.paused);
        record.fixed.priority = priority.unwrap_or(record.fixed.priority);
        if before == (record.paused, record.fixed.priority) {
            return Ok(CommandOutcome::Ignored);
        }
        self.put_job(job, record);
        Ok(CommandOutcome::Done)
    }

    fn forget(&mut self, job: JobId) -> Result<CommandOutcome, StoreError> {
        let Some(record) = self.job(job)? else { return Ok(CommandOutcome::Unknown) };
        if !record.state.is_final() {
            return Ok(CommandOutcome::NotEnded);
        }
        let key = job_key(job);
        self.remove_shards(job)?;
        for table in [Table::Jobs, Table::Specs, Table::Results, Table::Notices] {
            self.draft.remove(table, &key);
        }
        if let Some(idempotency_key) = &record.fixed.idempotency_key {
            self.draft.remove(Table::Keys, idempotency_key.as_bytes());
        }
        for dependency in &record.fixed.after {
            self.draft.remove(Table::Waits, &pair_key(dependency.job, job.0));
        }
        self.changes.jobs.push((job, None));
        Ok(CommandOutcome::Done)
    }

    fn schedule(&self, schedule: ScheduleId) -> Result<Option<ScheduleRecord>, StoreError> {
        self.read(Table::Schedules, &schedule.0.to_be_bytes())
    }

    fn put_schedule(&mut self, schedule: ScheduleId, record: &ScheduleRecord) {
        self.draft.put(Table::Schedules, &schedule.0.to_be_bytes(), encode(record));
        self.changes.schedules = true;
    }

    fn add_schedule(&mut self, spec: Bytes, key: Option<(String, [u8; 32])>) -> Result<CommandOutcome, StoreError> {
        if let Some((key, digest)) = &key
            && let Some(outcome) = self.known(key, *digest)?
        {
            return Ok(outcome);
        }
        self.meta.last_schedule += 1;
        let schedule = ScheduleId(self.meta.last_schedule);
        if let Some((key, digest)) = &key {
            self.draft.put(Table::Keys, key.as_bytes(), encode(&KeyRecord { id: schedule.0, digest: *digest }));
        }
        let record = ScheduleRecord {
            spec,
            created_at_ms: self.now_ms(),
            paused: false,
            decided_ms: self.now_ms(),
            last_at_ms: None,
            last_job: None,
            runs: 0,
            missed: 0,
            idempotency_key: key.map(|(key, _)| key),
            refused: None,
            history: RunHistory::default(),
        };
        self.put_schedule(schedule, &record);
        Ok(CommandOutcome::Scheduled(schedule))
    }

    fn edit_schedule(
        &mut self,
        schedule: ScheduleId,
        spec: Bytes,
        decided_ms: Option<u64>,
    ) -> Result<CommandOutcome, StoreError> {
        let Some(mut record) = self.schedule(schedule)? else { return Ok(CommandOutcome::Unknown) };
        record.spec = spec;
        record.decided_ms = record.decided_at(self.now_ms()).max(decided_ms.unwrap_or(0));
        self.put_schedule(schedule, &record);
        Ok(CommandOutcome::Done)
    }

    fn change_schedule(&mut self, schedule: ScheduleId, change: ScheduleChange) -> Result<CommandOutcome, StoreError> {
        let Some(mut record) = self.schedule(schedule)? else { return Ok(CommandOutcome::Unknown) };
        match change {
            ScheduleChange::Pause => record.paused = true,
            ScheduleChange::Resume => record.paused = false,
            ScheduleChange::Remove => {
                self.draft.remove(Table::Schedules, &schedule.0.to_be_bytes());
                if let Some(key) = &record.idempotency_key {
                    self.draft.remove(Table::Keys, key.as_bytes());
                }
                self.changes.schedules = true;
                return Ok(CommandOutcome::Done);
            }
        }
        self.put_schedule(schedule, &record);
        Ok(CommandOutcome::Done)
    }

    fn skip_runs(
        &mut self,
        schedule: ScheduleId,
        up_to_ms: u64,
        runs: u64,
        reason: LeftOut,
    ) -> Result<CommandOutcome, StoreError> {
        let Some(mut record) = self.schedule(schedule)? else { return Ok(CommandOutcome::Unknown) };
        if up_to_ms <= record.decided_at(self.now_ms()) {
            return Ok(CommandOutcome::Ignored);
        }
        record.decided_ms = up_to_ms;
        record.missed += runs;
        match reason {
            LeftOut::Missed => {}
            LeftOut::Overlap => record.history.overlapped += runs,
            LeftOut::Refused(error) => {
                record.refused = Some((up_to_ms, error));
                record.history.refused += runs;
                record.history.failures_in_a_row += runs;
            }
        }
        self.put_schedule(schedule, &record);
        Ok(CommandOutcome::Done)
    }
}

fn dependency_failed(job: JobId) -> ErrorRecord {
    ServiceError::new(Code::DependencyFailed, format!("job {job}, which this one waited for, did not succeed")).into()
}
