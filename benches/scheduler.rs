//! The scheduler's load in large clusters, on a virtual clock: `scripts/bench scheduler`.
//!
//! Workers of ten slots run one sweep that lasts ten times `scheduler.shard_target_ms`. Messages take no time. Only the
//! scheduler's own steps are timed, without the links and the job log of a real leader.
#![allow(clippy::print_stdout, reason = "figures go to stdout")]

use quipu_scheduler::{
    Effect, JobOutcome, JobPlan, Millis, Scheduler, SchedulerConfig, SchedulerEvent, Verification, WorkerFacts,
};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::ids::{Epoch, JobId, NodeId, Role, WorkerId};
use quipu_spec::scheduling::{CREDITS_PER_SLOT, Lease, SchedulerSettings};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::{Duration, Instant};

const SLOTS: u32 = 10;
const ROWS_PER_MS: u64 = 100_000;
const PROGRESS_MS: Millis = 1_000;

#[derive(Default)]
struct SimulatedFleet {
    events: BTreeMap<Millis, Vec<SchedulerEvent>>,
    /// The times at which the slots of each worker become free.
    free_at: Vec<BinaryHeap<Reverse<Millis>>>,
}

impl SimulatedFleet {
    fn send(&mut self, at: Millis, event: SchedulerEvent) {
        self.events.entry(at).or_default().push(event);
    }

    fn join(&mut self) {
        let (worker, node) = (WorkerId(self.free_at.len() as u64), NodeId::random(Role::Worker));
        let facts = WorkerFacts { node, slots: SLOTS, credits: SLOTS * CREDITS_PER_SLOT, zone: "".into(), weight: 1 };
        self.free_at.push((0..SLOTS).map(|_| Reverse(0)).collect());
        self.send(0, SchedulerEvent::WorkerJoined { worker, facts, held: Vec::new() });
    }

    fn run_shard(&mut self, now: Millis, worker: WorkerId, lease: Lease, rows: u64) {
        let slots = &mut self.free_at[worker.0 as usize];
        let start = slots.pop().map_or(now, |Reverse(free)| free.max(now));
        let end = start + rows.div_ceil(ROWS_PER_MS);
        slots.push(Reverse(end));
        self.send(now, SchedulerEvent::ShardAccepted { worker, lease });
        let first_report = now + PROGRESS_MS - (now + worker.0) % PROGRESS_MS;
        for at in (first_report..end).step_by(PROGRESS_MS as usize) {
            let rows_done = at.saturating_sub(start) * ROWS_PER_MS;
            self.send(at, SchedulerEvent::ShardProgressed { worker, lease, rows_done });
        }
        let (busy_us, digest) = (1_000 * (end - start), [0; 32]);
        self.send(
            end,
            SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row: None, digest, rows_left: 0 },
        );
    }
}

fn sweep(rows: u64) -> JobPlan {
    JobPlan {
        granule: BLOCK_ROWS,
        rows_known: rows,
        rows_final: true,
        initial_rows: 1 << 20,
        shard_rows_max: u64::MAX,
        time_factor: 1,
        prefetches: true,
        straggler_min_ms: 0,
        fail_fast: true,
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

fn simulate(cores: u64, shard_target_ms: u64) {
    let config = SchedulerConfig::from(SchedulerSettings { shard_target_ms, ..SchedulerSettings::default() });
    let (mut scheduler, mut fleet) = (Scheduler::new(Epoch(1), config), SimulatedFleet::default());
    (0..cores / u64::from(SLOTS)).for_each(|_| fleet.join());
    let work_ms = 10 * shard_target_ms;
    fleet.send(0, SchedulerEvent::JobSubmitted { job: JobId(1), plan: sweep(cores * work_ms * ROWS_PER_MS) });
    let (mut effects, mut cpu, mut steps, mut shards) = (Vec::new(), Duration::ZERO, 0, 0);
    let end_ms = 'job: loop {
        let (now, events) = fleet.events.pop_first().expect("the job ends");
        steps += events.len() as u64;
        let start = Instant::now();
        events.into_iter().for_each(|event| scheduler.step(now, event, &mut effects));
        cpu += start.elapsed();
        for effect in effects.drain(..) {
            match effect {
                Effect::LeaseShard { worker, lease, rows, .. } => fleet.run_shard(now, worker, lease, rows),
                Effect::RecordCompletion { .. } => shards += 1,
                Effect::ArmTimer(at) => fleet.send(at.max(now), SchedulerEvent::TimerFired),
                Effect::EndJob { outcome: JobOutcome::Succeeded, .. } => break 'job now,
                _ => {}
            }
        }
    };
    let [shards_per_s, steps_per_s] = [shards, steps].map(|count| 1_000 * count / end_ms);
    let (step_us, load) = (1e6 * cpu.as_secs_f64() / steps as f64, 1e3 * cpu.as_secs_f64() / end_ms as f64);
    let busy = 100 * work_ms / end_ms;
    println!(
        "| {cores} | {shard_target_ms} | {busy} % | {shards_per_s} | {steps_per_s} | {step_us:.1} us | {load:.2} |"
    );
}

fn main() {
    if !std::env::args().any(|argument| argument == "--bench") {
        return; // Built and listed along with tests.
    }
    println!("| cores | shard, ms | slots busy | shards/s | messages/s | one step | scheduler's cores |");
    println!("{}|", "|---".repeat(7));
    for cores in [1_000, 10_000, 100_000] {
        for shard_target_ms in [100, 2_000] {
            simulate(cores, shard_target_ms);
        }
    }
}
