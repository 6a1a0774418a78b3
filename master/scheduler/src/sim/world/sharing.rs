//! Simulates several tenants on one cluster, and measures the share of each.

use super::{Act, World};
use crate::sim::workload;
use crate::sim::workload::MODEST;
use crate::{Millis, SchedulerEvent};
use std::collections::VecDeque;
use std::sync::Arc;

/// Length of the window in which a tenant with work must get half of its share.
const STRETCH_MS: Millis = 10_000;
/// Interval between samples of the tenant's usage.
const SAMPLE_MS: Millis = 250;
/// How long tenants compete.
const DURATION_MS: Millis = 30_000;
/// Time by which the workers have joined and the first jobs are durable.
const BEGUN_MS: Millis = 1_000;

/// Cumulative executor time at one moment.
#[derive(Clone, Copy, Default)]
struct Sample {
    at: Millis,
    /// Time spent on shards of the watched tenant.
    modest_ms: u64,
    /// Time of all executors, busy or idle.
    all_ms: u64,
}

/// The watched tenant's share of executor time so far.
pub(super) struct Sharing {
    /// The watched tenant's weight, and the total of all weights.
    weights: (u64, u64),
    tenants: Vec<Arc<str>>,
    now: Sample,
    /// One sample per [`SAMPLE_MS`], covering the last [`STRETCH_MS`].
    before: VecDeque<Sample>,
}

impl World {
    /// Creates a fault-free cluster whose tenants compete for the executors.
    pub(crate) fn shared(seed: u64) -> Self {
        let mut world = Self::new(seed);
        for process in &mut world.processes {
            process.broken_until = 0;
        }
        let (tenants, jobs) = workload::tenants(&mut world.rng);
        let is_modest = |group: &str| group == MODEST;
        let weight = |is: &dyn Fn(&str) -> bool| -> u64 {
            tenants.iter().filter(|(group, _)| is(group)).map(|(_, terms)| u64::from(terms.weight)).sum()
        };
        world.sharing = Some(Sharing {
            weights: (weight(&is_modest), weight(&|_| true)),
            tenants: tenants.iter().map(|(group, _)| Arc::clone(group)).collect(),
            now: Sample::default(),
            before: VecDeque::new(),
        });
        (world.jobs, world.faults_left) = (jobs, 0);
        // Register the watched tenant last, so that it loses every tie.
        for (group, terms) in tenants.into_iter().rev() {
            world.deliver(SchedulerEvent::GroupChanged { group, terms });
        }
        world
    }

    /// Lets the tenants compete for [`DURATION_MS`].
    pub(crate) fn compete(&mut self) {
        for process in 0..self.processes.len() {
            self.at(0, Act::Start(process));
        }
        for job in 0..self.jobs.len() {
            self.at(self.jobs[job].submitted_at, Act::JobStep(job));
        }
        while self.now < DURATION_MS {
            self.tick();
        }
    }

    /// Accounts for the time until the next act, and checks the watched tenant's usage against its share.
    pub(super) fn watch_sharing(&mut self, at: Millis) {
        let Some(sharing) = &mut self.sharing else { return };
        let elapsed_ms = at - self.now;
        let running = self.processes.iter().flat_map(|process| &process.running);
        let modest =
            running.filter(|run| &*self.jobs[run.lease.job.0 as usize - 1].plan.group == MODEST).count() as u64;
        let slots: usize = self.processes.iter().map(|process| process.slots).sum();
        sharing.now.at = at;
        sharing.now.modest_ms += elapsed_ms * modest;
        sharing.now.all_ms += elapsed_ms * slots as u64;
        let now = sharing.now;
        if at < BEGUN_MS || sharing.before.back().is_some_and(|last| at < last.at + SAMPLE_MS) {
            return;
        }
        while let Some(first) = sharing.before.pop_front_if(|first| first.at + STRETCH_MS <= at) {
            let (had_ms, all_ms) = (now.modest_ms - first.modest_ms, now.all_ms - first.all_ms);
            let (weight, all) = sharing.weights;
            assert!(
                2 * had_ms * all >= all_ms * weight,
                "invariant tenant_has_half_of_its_share: {had_ms} ms of {all_ms} ms from {} to {at}, at weight {weight} of {all} \
                 in {:?}",
                first.at,
                sharing.tenants
            );
        }
        sharing.before.push_back(now);
    }
}
