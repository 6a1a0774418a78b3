//! The jobs of a simulation, and their expected outcomes.

use super::process::Fate;
use super::rng::SimRng;
use crate::{GroupTerms, JobOutcome, JobPlan, Millis, Verification};
use std::ops::Range;
use std::sync::Arc;

/// A job, and the expected behaviour of its rows.
#[derive(Debug)]
pub(super) struct JobTruth {
    pub plan: JobPlan,
    pub rows: u64,
    pub submitted_at: Millis,
    pub rows_per_ms: u64,
    pub failing_rows: Vec<u64>,
    /// Rows whose shards never complete, and what they do instead.
    pub poison: Option<(Range<u64>, Fate)>,
    pub window_rows: Option<u64>,
    pub cancel_at: Option<Millis>,
    /// Interval at which input arrives and the reader advances.
    pub step_ms: Millis,
    /// Whether this is the healthy job that is submitted after the faults have stopped.
    pub is_probe: bool,
    /// Whether some of its shards take much longer than others of their size.
    pub is_uneven: bool,
}

impl JobTruth {
    pub(super) fn fate(&self, first_row: u64, rows: u64) -> Fate {
        match &self.poison {
            Some((poison, fate)) if first_row < poison.end && poison.start < first_row + rows => *fate,
            _ => Fate::Completes,
        }
    }

    pub(super) fn failed_row(&self, first_row: u64, rows: u64) -> Option<u64> {
        self.failing_rows.iter().copied().filter(|row| (first_row..first_row + rows).contains(row)).min()
    }

    /// Returns the job's outcome in the absence of external faults.
    pub(super) fn outcome(&self) -> JobOutcome {
        match self.failing_rows.iter().min() {
            Some(&row) if self.plan.fail_fast => JobOutcome::FailedRow { row },
            _ => JobOutcome::Succeeded,
        }
    }
}

/// The group with a rate limit. All other jobs are in an unnamed group.
pub(super) const GROUP: &str = "metered";

fn job(rng: &mut SimRng, rows: u64, submitted_at: Millis) -> JobTruth {
    let granule = rng.pick(&[1, 8, 64]);
    let is_streamed = rng.permille(300);
    // Keep at least a fiftieth of the rows. A window of one shard costs a round trip per shard, and would look stuck.
    let lowest_window = (rows / 50).max(1);
    let window_rows = rng.permille(300).then(|| rng.within(lowest_window..rows.max(lowest_window + 1)));
    JobTruth {
        plan: JobPlan {
            granule,
            rows_known: if is_streamed { rng.within(0..rows + 1) } else { rows },
            rows_final: !is_streamed,
            initial_rows: rng.within(1..200),
            shard_rows_max: u64::MAX,
            time_factor: 1,
            prefetches: true,
            straggler_min_ms: 0,
            fail_fast: rng.permille(500),
            deadline_at: rng.permille(100).then(|| submitted_at + rng.within(500..40_000)),
            up_to_row: window_rows.unwrap_or(u64::MAX),
            priority: rng.pick(&[0, 0, 0, -100, 7, 100]),
            is_paused: false,
            affinity: rng.within(0..3),
            data_zone: None,
            verification: Verification::default(),
            group: if rng.permille(300) { GROUP.into() } else { "".into() },
        },
        rows,
        submitted_at,
        rows_per_ms: rng.pick(&[1, 2, 4]),
        failing_rows: Vec::new(),
        poison: None,
        window_rows,
        cancel_at: rng.permille(50).then(|| submitted_at + rng.within(1..20_000)),
        step_ms: rng.within(20..600),
        is_probe: false,
        is_uneven: false,
    }
}

/// Returns two to four jobs, the first of which has many shards.
pub(super) fn jobs(rng: &mut SimRng) -> Vec<JobTruth> {
    let mut first = job(rng, 0, 0);
    let rows = rng.within(6_000..12_000);
    first.plan = JobPlan { rows_known: rows, rows_final: true, up_to_row: u64::MAX, deadline_at: None, ..first.plan };
    (first.rows, first.rows_per_ms, first.window_rows, first.cancel_at) = (rows, 1, None, None);
    let mut jobs = vec![first];
    for _ in 0..rng.within(1..4) {
        let rows = rng.pick(&[0, 1, 50, 1_000, 4_000]);
        let submitted_at = rng.within(0..3_000);
        jobs.push(job(rng, rows, submitted_at));
    }
    for (index, truth) in jobs.iter_mut().enumerate().filter(|(_, truth)| truth.rows > 0) {
        // Put failing rows late in the first job, so that each seed leases enough shards.
        let lowest = if index == 0 { truth.rows / 4 * 3 } else { 0 };
        if rng.permille(300) {
            truth.failing_rows = (0..rng.within(1..4)).map(|_| rng.within(lowest..truth.rows)).collect();
        }
        if rng.permille(80) {
            let row = rng.within(lowest..truth.rows);
            truth.poison = Some((row..row + 1, rng.pick(&[Fate::Panics, Fate::KillsItsProcess])));
        } else if index > 0 && rng.permille(80) {
            // Models a missing input, or a formula that kills every executor.
            truth.poison = Some((0..truth.rows, Fate::Panics));
        }
    }
    jobs
}

/// Returns a job whose outcome must depend only on its rows, regardless of earlier and concurrent jobs.
pub(super) fn probe(rng: &mut SimRng) -> JobTruth {
    let mut truth = job(rng, 1_000, 0);
    truth.plan.deadline_at = None;
    truth.failing_rows = if rng.permille(500) { vec![rng.within(0..1_000), rng.within(0..1_000)] } else { vec![] };
    JobTruth { cancel_at: None, is_probe: true, ..truth }
}

/// The tenant whose share is watched.
pub(super) const MODEST: &str = "modest";
/// More rows than any simulation completes.
const ROWS_ENDLESS: u64 = 1 << 40;

/// Returns one tenant with endless work at the lowest priority, and others that try to monopolise the cluster.
pub(super) fn tenants(rng: &mut SimRng) -> (Vec<(Arc<str>, GroupTerms)>, Vec<JobTruth>) {
    let endless = |rng: &mut SimRng, group: &str, priority: i8| {
        let mut truth = plain(rng, ROWS_ENDLESS, 0, group);
        truth.plan.priority = priority;
        truth
    };
    let mut tenants: Vec<(Arc<str>, u32, Option<u64>)> = vec![(MODEST.into(), rng.pick(&[1, 1, 3]), None)];
    let mut jobs = vec![endless(rng, MODEST, -100)];
    for _ in 0..rng.within(1..4) {
        let name = rng.pick(&["endless", "many", "long", "metered", "uneven"]);
        if tenants.iter().any(|(other, ..)| &**other == name) {
            continue;
        }
        let mut rows_per_s = None;
        match name {
            "many" => jobs.extend((0..60).map(|_| {
                let (rows, submitted_at) = (rng.within(1..2_000), rng.within(0..20_000));
                let mut truth = plain(rng, rows, submitted_at, name);
                truth.plan.priority = 100;
                truth
            })),
            _ => {
                let mut truth = endless(rng, name, 100);
                if name == "long" {
                    // A shard takes seconds on the slowest workers.
                    (truth.plan.granule, truth.rows_per_ms) = (rng.within(500..1_250), 1);
                }
                truth.is_uneven = name == "uneven";
                rows_per_s = (name == "metered").then_some(3_000);
                jobs.push(truth);
            }
        }
        tenants.push((name.into(), rng.pick(&[1, 1, 2]), rows_per_s));
    }
    let terms = |(name, weight, rows_per_s)| (name, GroupTerms { weight, rows_per_s });
    (tenants.into_iter().map(terms).collect(), jobs)
}

/// Returns a healthy job with no window, deadline or cancellation.
fn plain(rng: &mut SimRng, rows: u64, submitted_at: Millis, group: &str) -> JobTruth {
    let mut truth = job(rng, rows, submitted_at);
    let plan = JobPlan { rows_known: rows, rows_final: true, up_to_row: u64::MAX, deadline_at: None, ..truth.plan };
    truth.plan = JobPlan { group: group.into(), ..plan };
    JobTruth { window_rows: None, cancel_at: None, ..truth }
}
