//! Unit tests of the core, one behaviour each. [`super::sim`] checks the invariants of every history.

mod adopting;
mod breaking;
mod cost;
mod cutting;
mod leases;
mod outcomes;
mod pausing;
mod pressure;
mod priorities;
mod quotas;
mod restricting;
mod shares;
mod verifying;

use super::{
    Done, Effect, JobOutcome, JobPlan, Millis, ResultDigest, RowRange, Scheduler, SchedulerConfig, SchedulerEvent,
    Verification, WorkerFacts,
};
use quipu_spec::ids::{Epoch, JobId, NodeId, WorkerId};
use quipu_spec::scheduling::{HeldShard, Lease};

const JOB: JobId = JobId(1);
const EPOCH: Epoch = Epoch(7);

struct Fixture {
    core: Scheduler,
    now: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Sent {
    worker: WorkerId,
    lease: Lease,
    first_row: u64,
    rows: u64,
    speculative: bool,
}

pub(crate) fn plan(rows: u64) -> JobPlan {
    JobPlan {
        granule: 10,
        rows_known: rows,
        rows_final: true,
        initial_rows: 100,
        shard_rows_max: u64::MAX,
        time_factor: 1,
        prefetches: true,
        straggler_min_ms: 0,
        fail_fast: false,
        deadline_at: None,
        up_to_row: u64::MAX,
        priority: 0,
        is_paused: false,
        affinity: 0,
        data_zone: None,
        group: "".into(),
        verification: Verification::default(),
    }
}

/// Returns progress in which each range (first row, rows) is one completed shard.
fn done(ranges: &[(u64, u64)], next_shard: u64, failed_row: Option<u64>) -> Done {
    Done {
        cut: Vec::new(),
        ranges: ranges.iter().map(|&(first_row, rows)| RowRange { first_row, rows }).collect(),
        shards: ranges.len() as u64,
        next_shard,
        failed_row,
    }
}

fn leases(effects: &[Effect]) -> Vec<Sent> {
    effects
        .iter()
        .filter_map(|effect| match *effect {
            Effect::LeaseShard { worker, lease, first_row, rows, speculative } => {
                Some(Sent { worker, lease, first_row, rows, speculative })
            }
            _ => None,
        })
        .collect()
}

fn outcome(effects: &[Effect]) -> Option<JobOutcome> {
    effects.iter().find_map(|effect| match *effect {
        Effect::EndJob { outcome, .. } => Some(outcome),
        _ => None,
    })
}

fn cancelled(effects: &[Effect]) -> Vec<Lease> {
    effects
        .iter()
        .filter_map(|effect| match *effect {
            Effect::CancelAttempt { lease, .. } => Some(lease),
            _ => None,
        })
        .collect()
}

fn armed(effects: &[Effect]) -> Vec<Millis> {
    effects
        .iter()
        .filter_map(|effect| match *effect {
            Effect::ArmTimer(at) => Some(at),
            _ => None,
        })
        .collect()
}

impl Fixture {
    fn new() -> Self {
        Self::with(SchedulerConfig { spare_credits: 0, ..SchedulerConfig::default() })
    }

    fn with(config: SchedulerConfig) -> Self {
        Self { core: Scheduler::new(EPOCH, config), now: 0 }
    }

    fn step(&mut self, event: SchedulerEvent) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.core.step(self.now, event, &mut effects);
        effects
    }

    fn submit(&mut self, plan: JobPlan) -> Vec<Effect> {
        self.step(SchedulerEvent::JobSubmitted { job: JOB, plan })
    }

    fn join(&mut self, worker: u64, slots: u32, credits: u32) -> Vec<Effect> {
        self.join_with(worker, slots, credits, Vec::new())
    }

    fn join_with(&mut self, worker: u64, slots: u32, credits: u32, held: Vec<HeldShard>) -> Vec<Effect> {
        let node = NodeId::try_from(format!("worker-{worker}")).expect("a node id");
        let facts = WorkerFacts { node, slots, credits, zone: String::new(), weight: 1 };
        self.step(SchedulerEvent::WorkerJoined { worker: WorkerId(worker), facts, held })
    }

    fn complete(&mut self, sent: Sent) -> Vec<Effect> {
        self.complete_in(sent, 100_000)
    }

    fn complete_in(&mut self, sent: Sent, busy_us: u64) -> Vec<Effect> {
        self.complete_with(sent, busy_us, [0; 32])
    }

    fn complete_with(&mut self, sent: Sent, busy_us: u64, digest: ResultDigest) -> Vec<Effect> {
        let Sent { worker, lease, .. } = sent;
        self.step(SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row: None, digest, rows_left: 0 })
    }

    /// Completes a shard except for its last `rows_left` rows.
    fn complete_but(&mut self, sent: Sent, busy_us: u64, rows_left: u64) -> Vec<Effect> {
        let Sent { worker, lease, .. } = sent;
        let (failed_row, digest) = (None, [0; 32]);
        self.step(SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest, rows_left })
    }

    fn fail_row(&mut self, sent: Sent, row: u64) -> Vec<Effect> {
        self.step(SchedulerEvent::ShardCompleted {
            worker: sent.worker,
            lease: sent.lease,
            busy_us: 100_000,
            failed_row: Some(row),
            digest: [0; 32],
            rows_left: 0,
        })
    }

    fn accept(&mut self, sent: Sent) -> Vec<Effect> {
        self.step(SchedulerEvent::ShardAccepted { worker: sent.worker, lease: sent.lease })
    }

    fn timer(&mut self, now: Millis) -> Vec<Effect> {
        self.now = now;
        self.step(SchedulerEvent::TimerFired)
    }

    fn progress(&mut self, sent: Sent) -> Vec<Effect> {
        self.step(SchedulerEvent::ShardProgressed { worker: sent.worker, lease: sent.lease, rows_done: 1 })
    }

    fn reject(&mut self, sent: Sent) -> Vec<Effect> {
        self.step(SchedulerEvent::ShardRejected { worker: sent.worker, lease: sent.lease })
    }

    fn panic(&mut self, sent: Sent) -> Vec<Effect> {
        self.step(SchedulerEvent::ShardFailed { worker: sent.worker, lease: sent.lease })
    }

    /// Fails an attempt, and advances the time past the shard's backoff. Returns the effects of both.
    fn panic_and_wait(&mut self, sent: Sent) -> Vec<Effect> {
        let mut effects = self.panic(sent);
        effects.extend(self.timer(self.now + 200));
        effects
    }

    fn lose(&mut self, worker: u64) -> Vec<Effect> {
        self.step(SchedulerEvent::WorkerLost { worker: WorkerId(worker) })
    }
}
