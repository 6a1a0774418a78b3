//! A model of the store: records are proposed in order, committed in groups after a while, and lost if the master
//! crashes in between. It is independent of the scheduler, and panics on records that must never be durable. Every
//! committed record is also applied to the real store, which must agree.

use crate::{Done, JobOutcome, JobPlan, RowRange};
use quipu_api::service::{CodeText, JobState};
use quipu_master_store::apply::apply;
use quipu_master_store::command::{Command, CommandOutcome, Completion, Conclusion, LogEntry};
use quipu_master_store::kv::{Kv, MemoryKv};
use quipu_master_store::progress::Progress;
use quipu_master_store::record::{Meta, OutputRecord, Table, decode, job_key};
use quipu_master_store::testing::new_job;
use quipu_spec::block::RowError;
use quipu_spec::ids::{Epoch, JobId, ShardId};
use std::collections::{BTreeMap, VecDeque};

/// The facts that the shell makes durable.
#[derive(Clone, Debug)]
pub(super) enum Record {
    Submitted { job: JobId, plan: JobPlan },
    Completed { job: JobId, shard: ShardId, first_row: u64, rows: u64, failed_row: Option<u64> },
    Ended { job: JobId, outcome: JobOutcome },
}

/// A job as a new master finds it.
#[derive(Clone, Debug)]
pub(super) struct DurableJob {
    pub plan: JobPlan,
    /// Recorded ranges: first row to (end row, shard).
    pub ranges: BTreeMap<u64, (u64, ShardId)>,
    pub failed_row: Option<u64>,
    pub outcome: Option<JobOutcome>,
}

impl DurableJob {
    pub(super) fn done(&self) -> Done {
        let range =
            |(&first_row, &(end_row, _)): (&u64, &(u64, ShardId))| RowRange { first_row, rows: end_row - first_row };
        Done {
            cut: Vec::new(),
            ranges: self.ranges.iter().map(range).collect(),
            shards: self.ranges.len() as u64,
            next_shard: self.ranges.values().map(|(_, shard)| shard.0 + 1).max().unwrap_or(0),
            failed_row: self.failed_row,
        }
    }

    pub(super) fn overlaps(&self, first_row: u64, end_row: u64) -> bool {
        self.ranges.range(..end_row).next_back().is_some_and(|(_, &(end, _))| end > first_row)
    }
}

/// The committed records of all masters, and the uncommitted ones of the current master.
#[derive(Default)]
pub(super) struct Store {
    jobs: BTreeMap<JobId, DurableJob>,
    pending: VecDeque<Record>,
    committed: u64,
    machine: StateMachine,
}

impl Store {
    /// Returns the end of the log, including uncommitted records.
    pub(super) fn proposed(&self) -> u64 {
        self.committed + self.pending.len() as u64
    }

    /// Returns the end of the committed part of the log.
    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    pub(super) fn propose(&mut self, record: Record) {
        self.pending.push_back(record);
    }

    pub(super) fn is_submit_pending(&self, wanted: JobId) -> bool {
        self.pending.iter().any(|record| matches!(record, Record::Submitted { job, .. } if *job == wanted))
    }

    /// Commits all records before position `up_to`, and returns them.
    pub(super) fn commit(&mut self, up_to: u64) -> Vec<Record> {
        let count = up_to.saturating_sub(self.committed).min(self.pending.len() as u64);
        let group: Vec<Record> = self.pending.drain(..count as usize).collect();
        self.committed += count;
        for record in &group {
            self.apply(record);
        }
        group
    }

    /// Drops the proposed records, except for the first `durable`, which are committed without an acknowledgement.
    /// Returns the number lost.
    pub(super) fn crash(&mut self, durable: u64) -> usize {
        self.commit(self.committed + durable);
        let lost = self.pending.len();
        self.pending.clear();
        for (job, durable) in self.jobs.iter().filter(|(_, durable)| durable.outcome.is_none()) {
            self.machine.check(*job, durable);
        }
        self.machine.lead();
        lost
    }

    pub(super) fn recover(&self) -> &BTreeMap<JobId, DurableJob> {
        &self.jobs
    }

    fn apply(&mut self, record: &Record) {
        self.machine.follow(record);
        match record {
            Record::Submitted { job, plan } => {
                let new = DurableJob { plan: plan.clone(), ranges: BTreeMap::new(), failed_row: None, outcome: None };
                let old = self.jobs.insert(*job, new);
                assert!(old.is_none(), "invariant job_is_durable_once: {record:?}");
            }
            Record::Completed { job, shard, first_row, rows, failed_row } => {
                let found = self.jobs.get_mut(job).filter(|job| job.outcome.is_none());
                let state = found.unwrap_or_else(|| panic!("invariant record_is_of_an_open_durable_job: {record:?}"));
                let end_row = first_row + rows;
                assert!(!state.overlaps(*first_row, end_row), "invariant row_is_durable_once: {record:?}");
                let mut ids = state.ranges.values();
                assert!(ids.all(|(_, used)| used != shard), "invariant durable_shard_id_is_used_once: {record:?}");
                state.ranges.insert(*first_row, (end_row, *shard));
                if let Some(row) = *failed_row
                    && state.plan.fail_fast
                {
                    state.failed_row = Some(state.failed_row.map_or(row, |lowest| lowest.min(row)));
                }
            }
            Record::Ended { job, outcome } => {
                let found = self.jobs.get_mut(job).filter(|job| job.outcome.is_none());
                let state = found.unwrap_or_else(|| panic!("invariant job_ends_once_in_the_store: {record:?}"));
                state.outcome = Some(*outcome);
            }
        }
    }
}

/// The real store's state machine, over in-memory tables.
#[derive(Default)]
struct StateMachine {
    tables: MemoryKv,
    meta: Meta,
    /// Maps the simulation's job ids to the store's. They differ, because lost submissions are retried in another
    /// order.
    ids: BTreeMap<JobId, JobId>,
}

impl StateMachine {
    fn decide(&mut self, command: Command) -> CommandOutcome {
        let entry = LogEntry { now_ms: 0, commands: vec![command] };
        let applied = apply(entry, &self.tables, self.meta).expect("tables in memory can be read");
        self.tables.commit(applied.writes).expect("tables in memory can be written");
        self.meta = applied.meta;
        applied.outcomes.into_iter().next().expect("one command has one outcome")
    }

    fn lead(&mut self) {
        let outcome = self.decide(Command::BeginLeader);
        assert!(matches!(outcome, CommandOutcome::Leading(_)), "invariant store_accepts_leader: {outcome:?}");
    }

    fn follow(&mut self, record: &Record) {
        if self.meta.epoch == 0 {
            self.lead();
        }
        let epoch = Epoch(self.meta.epoch);
        let command = match record {
            Record::Submitted { .. } => Command::Submit(Box::new(new_job(None))),
            Record::Completed { job, shard, first_row, rows, failed_row } => Command::Complete(Box::new(Completion {
                job: self.ids[job],
                epoch,
                shard: *shard,
                first_row: *first_row,
                rows: *rows,
                failed: u64::from(failed_row.is_some()),
                errors: failed_row
                    .map(|row| RowError { row, code: CodeText::default(), message: String::new() })
                    .into_iter()
                    .collect(),
                output: OutputRecord::None,
                made_by: None,
                spool: None,
            })),
            Record::Ended { job, outcome } => Command::Conclude(Box::new(Conclusion {
                job: self.ids[job],
                epoch,
                state: match outcome {
                    JobOutcome::Succeeded => JobState::Succeeded,
                    JobOutcome::Cancelled => JobState::Cancelled,
                    JobOutcome::FailedRow { .. }
                    | JobOutcome::Poisoned { .. }
                    | JobOutcome::Disputed { .. }
                    | JobOutcome::DeadlinePassed => JobState::Failed,
                },
                error: None,
                only_row: None,
                result: None,
                verified: None,
                estimates: None,
                committed_rows: None,
            })),
        };
        match (self.decide(command), record) {
            (CommandOutcome::Accepted(id), Record::Submitted { job, .. }) => drop(self.ids.insert(*job, id)),
            (CommandOutcome::Done, Record::Completed { .. } | Record::Ended { .. }) => {}
            (outcome, record) => panic!("invariant store_agrees: {outcome:?} for {record:?}"),
        }
    }

    /// Checks the state that a new master would read of a job.
    fn check(&self, job: JobId, durable: &DurableJob) {
        let bytes = self.tables.get(Table::Progress, &job_key(self.ids[&job])).expect("readable");
        let progress: Progress =
            bytes.map(|bytes| decode(Table::Progress, &bytes).expect("a record")).unwrap_or_default();
        let done = durable.done();
        let rows: u64 = done.ranges.iter().map(|range| range.rows).sum();
        let failed_row = if durable.plan.fail_fast { progress.errors.first().map(|error| error.row) } else { None };
        assert_eq!(
            (progress.rows(), progress.shards, progress.next_shard, failed_row),
            (rows, done.shards, done.next_shard, done.failed_row),
            "invariant store_recovers_committed_records: job {job}"
        );
        for range in &done.ranges {
            let end_row = range.first_row + range.rows;
            assert!(
                progress.overlaps(range.first_row, end_row),
                "invariant store_recovers_committed_records: {range:?}"
            );
        }
    }
}
