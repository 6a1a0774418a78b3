//! The environment of the core: a master that can crash, a slow store, an unreliable network, worker processes,
//! clients, and a clock.

mod clients;
mod counting;
mod faults;
mod master;
mod network;
mod sharing;
mod workers;

use super::invariants::leftovers;
use super::ledger::Ledger;
use super::measures::Measures;
use super::process::{Command, Fate, Output, Process, Report};
use super::rng::{Counted, Counts, SimRng};
use super::store::Store;
use super::workload::{self, JobTruth};
use crate::{Effect, JobOutcome, Millis, Scheduler, SchedulerEvent, Verification};
use quipu_spec::ids::{Epoch, JobId, WorkerId};
use quipu_spec::scheduling::Lease;
use quipu_spec::scheduling::PlacementPolicy;
use sharing::Sharing;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Interval between the progress reports of a running attempt.
const PROGRESS_MS: Millis = 1_000;
/// Progress intervals between two offers of an unacknowledged output.
const PERIODS_UNANSWERED_MAX: u64 = 5;
/// Time within which every job ends once faults have stopped: a closed worker, some expired leases, and the work.
const CONVERGENCE_MS_MAX: Millis = 400_000;
/// Time within which every earlier pause and restart is over. Until then, a broken worker may be the only one.
const HEALED_MS_MAX: Millis = 100_000;
/// Time after the last job within which workers have reported their last attempts, or are closed.
const SETTLED_MS_MAX: Millis = 200_000;
/// Number of steps after which a seed counts as a hot loop.
const STEPS_MAX: u64 = 200_000;

/// An event of the simulation.
enum Act {
    ToMaster(WorkerId, Report),
    ToWorker(WorkerId, Command),
    /// The shell has fetched a large output.
    Fetched(WorkerId, Lease, Output),
    RunEnds(usize, u64, u64, Fate, Output),
    ProgressTick(usize, u64),
    Connect(usize, u64),
    Start(usize),
    LinkSeenClosed(WorkerId),
    Timer(Epoch, Millis),
    JobStep(usize),
    /// The store has synced the records before this log position.
    Commit(Epoch, u64),
    Fault,
}

struct Link {
    process: usize,
    up: bool,
    /// The epoch of the master that accepted the link.
    epoch: Epoch,
    /// Earliest delivery times of the next messages to and from the worker, which keep them in order.
    next_at: [Millis; 2],
}

pub(super) struct World {
    pub core: Scheduler,
    pub counts: Counts,
    pub measures: Measures,
    pub steps: u64,
    rng: SimRng,
    ledger: Ledger,
    now: Millis,
    sequence: u64,
    acts: BTreeMap<(Millis, u64), Act>,
    processes: Vec<Process>,
    links: BTreeMap<WorkerId, Link>,
    last_link: u64,
    last_run: u64,
    jobs: Vec<JobTruth>,
    faults_left: u64,
    fault_spacing_ms: u64,
    master_paused_until: Millis,
    /// Number of effects until the master crashes.
    crash_after: Option<u64>,
    store: Store,
    is_committing: bool,
    /// The rate limit of the metered group.
    rows_per_s: Option<u64>,
    /// Acknowledgements in log order, each waiting for the log to be committed up to its position.
    held_back: VecDeque<(u64, Effect)>,
    /// Jobs that were acknowledged to clients; none may be lost.
    acknowledged_submits: BTreeSet<JobId>,
    acknowledged_ends: BTreeMap<JobId, JobOutcome>,
    /// Randomness for pausing, resuming and reprioritising jobs, if enabled. It is separate from `rng`, so that the
    /// seeds of other simulations keep their histories.
    changes: Option<SimRng>,
    /// The share of the watched tenant, in simulations of fairness.
    sharing: Option<Sharing>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(seed);
        let config = faults::config(&mut rng);
        let mut processes: Vec<Process> = (0..rng.within(3..6))
            .map(|_| {
                let slots = rng.within(1..4) as usize;
                let (zone, weight) = (rng.pick(&["a", "b", ""]), rng.pick(&[1, 2, 7]));
                Process { zone, weight, ..Process::new(slots, slots * 2, rng.within(500..2_000)) }
            })
            .collect();
        let mut counts = Counts::default();
        if rng.permille(100) {
            counts.note(Counted::WorkerBrokenForGood);
            processes[0].broken_until = Millis::MAX;
            processes[0].broken_fate = rng.pick(&[Fate::Panics, Fate::KillsItsProcess]);
        }
        let rows_per_s = rng.pick(&faults::RATES);
        let mut jobs = workload::jobs(&mut rng);
        if processes[0].broken_until == Millis::MAX {
            // No shard may kill processes, so that the broken worker is the only unhealthy one.
            for (_, fate) in jobs.iter_mut().filter_map(|truth| truth.poison.as_mut()) {
                *fate = Fate::Panics;
            }
        }
        for _ in jobs.iter().filter(|truth| truth.poison.as_ref().is_some_and(|(rows, _)| rows.end - rows.start > 1)) {
            counts.note(Counted::JobThatFailsEverywhere);
        }
        let (faults_left, fault_spacing_ms) = (rng.within(6..25), rng.pick(&[50, 300, 1_500]));
        Self {
            core: Scheduler::new(Epoch(1), config.clone()),
            counts,
            measures: Measures::default(),
            steps: 0,
            ledger: Ledger::new(config),
            now: 0,
            sequence: 0,
            acts: BTreeMap::new(),
            processes,
            links: BTreeMap::new(),
            last_link: 0,
            last_run: 0,
            jobs,
            faults_left,
            fault_spacing_ms,
            master_paused_until: 0,
            crash_after: None,
            store: Store::default(),
            is_committing: false,
            rows_per_s,
            held_back: VecDeque::new(),
            acknowledged_submits: BTreeSet::new(),
            acknowledged_ends: BTreeMap::new(),
            changes: None,
            sharing: None,
            rng,
        }
    }

    /// Creates a world in which some shards are verified.
    pub(super) fn verified(seed: u64) -> Self {
        let mut world = Self::new(seed);
        for truth in &mut world.jobs {
            truth.plan.verification = Verification { permille: 300, key: seed };
        }
        world
    }

    /// Creates a world like [`Self::verified`], whose clients pause and resume jobs and change their priorities.
    pub(super) fn changing(seed: u64) -> Self {
        Self { changes: Some(SimRng::new(!seed)), ..Self::verified(seed) }
    }

    /// Creates a world that starts with the given placement policy.
    pub(super) fn placed(seed: u64, placement: PlacementPolicy) -> Self {
        let mut world = Self::new(seed);
        world.ledger.config.settings.placement = placement;
        world.core = Scheduler::new(Epoch(1), world.ledger.config.clone());
        world
    }

    pub(super) fn shards_leased(&self) -> usize {
        self.ledger.shards_leased.len()
    }

    /// Returns whether any job is in the metered group.
    pub(super) fn is_metered(&self) -> bool {
        self.jobs.iter().any(|job| &*job.plan.group == workload::GROUP)
    }

    /// Runs phase 1 until the last fault, then phase 2 until every job has ended.
    pub(super) fn run(&mut self) {
        self.set_rate();
        for process in 0..self.processes.len() {
            self.at(0, Act::Start(process));
        }
        for job in 0..self.jobs.len() {
            self.at(self.jobs[job].submitted_at, Act::JobStep(job));
        }
        self.at(self.fault_spacing_ms, Act::Fault);
        while self.faults_left > 0 {
            self.tick();
        }
        let calm_at = self.now;
        self.calm();
        let probe = workload::probe(&mut self.rng);
        let is_any_broken = self.processes.iter().any(|process| process.broken_until == Millis::MAX);
        let probed_at = self.now + if is_any_broken { HEALED_MS_MAX } else { 0 };
        self.jobs.push(JobTruth { submitted_at: probed_at, ..probe });
        self.at(probed_at, Act::JobStep(self.jobs.len() - 1));
        while !self.all_ended() {
            self.tick();
            assert!(
                self.now < calm_at + CONVERGENCE_MS_MAX,
                "invariant every_job_ends: {:#?}",
                self.ledger.jobs.keys().map(|&job| (job, self.core.explain(job))).collect::<Vec<_>>()
            );
        }
        self.measures.see_convergence(self.now - calm_at);
        let ended_at = self.now;
        while !leftovers(&self.core).is_empty() {
            self.tick();
            assert!(
                self.now < ended_at + SETTLED_MS_MAX,
                "invariant nothing_is_left_of_ended_jobs: {:?}",
                leftovers(&self.core)
            );
        }
        self.measures.see_master_end(&self.core.attempt_counts());
        self.check_promises();
        self.check_outcomes();
    }

    fn all_ended(&self) -> bool {
        self.acknowledged_ends.len() == self.jobs.len()
    }

    /// Turns the faults off, and lets workers recover.
    fn calm(&mut self) {
        self.crash_after = None;
        for index in 0..self.processes.len() {
            if self.processes[index].broken_until < Millis::MAX {
                self.processes[index].broken_until = 0;
            }
            self.processes[index].rejects_until = 0;
            if self.processes[index].draining {
                self.kill(index);
            }
        }
    }

    /// Checks that every job has the outcome that its rows imply, or a legitimate other one. The probe job must have
    /// the implied outcome.
    fn check_outcomes(&self) {
        for (&outcome, truth) in self.acknowledged_ends.values().zip(&self.jobs) {
            let excused = match outcome {
                JobOutcome::Cancelled => truth.cancel_at.is_some(),
                JobOutcome::DeadlinePassed => truth.plan.deadline_at.is_some(),
                JobOutcome::Poisoned { .. } => !truth.is_probe,
                JobOutcome::Disputed { .. } => false,
                JobOutcome::Succeeded | JobOutcome::FailedRow { .. } => outcome == truth.outcome(),
            };
            assert!(excused, "invariant every_job_ends_as_its_rows_say: {outcome:?} of {truth:?}");
        }
    }

    fn is_calm(&self) -> bool {
        self.faults_left == 0
    }

    fn fault(&mut self, permille: u64, what: Counted) -> bool {
        let strikes = !self.is_calm() && self.rng.permille(permille);
        if strikes {
            self.counts.note(what);
        }
        strikes
    }

    fn at(&mut self, at: Millis, act: Act) {
        self.sequence += 1;
        self.acts.insert((at.max(self.now), self.sequence), act);
    }

    fn tick(&mut self) {
        let ((at, _), act) = self.acts.pop_first().expect("an event is pending");
        self.watch_sharing(at);
        self.now = at;
        match act {
            Act::ToMaster(link, report) => self.reach_master(link, report),
            Act::ToWorker(link, command) => self.reach_worker(link, command),
            Act::Fetched(link, lease, output) => {
                if self.master_holds(link, Act::Fetched, lease, output) {
                    self.deliver_completion(link, lease, output);
                }
            }
            Act::RunEnds(process, incarnation, run, fate, output) => {
                self.end_run(process, incarnation, run, fate, output);
            }
            Act::ProgressTick(process, incarnation) => self.report_progress(process, incarnation),
            Act::Connect(process, incarnation) => self.connect(process, incarnation),
            Act::Start(process) => {
                if !self.processes[process].up {
                    self.processes[process].up = true;
                    let incarnation = self.processes[process].incarnation;
                    self.at(self.now + PROGRESS_MS, Act::ProgressTick(process, incarnation));
                    self.connect(process, incarnation);
                }
            }
            Act::LinkSeenClosed(link) => {
                if let Some(closed) = self.links.remove(&link)
                    && closed.epoch == self.ledger.epoch
                {
                    self.deliver(SchedulerEvent::WorkerLost { worker: link });
                }
            }
            Act::Timer(epoch, at) => {
                if epoch != self.ledger.epoch || self.ledger.armed_at != Some(at) {
                } else if self.master_paused_until > self.now {
                    self.at(self.master_paused_until, Act::Timer(epoch, at));
                } else {
                    self.deliver(SchedulerEvent::TimerFired);
                }
            }
            Act::JobStep(job) => self.step_job(job),
            Act::Commit(epoch, up_to) => self.commit(epoch, up_to),
            Act::Fault => self.inject_fault(),
        }
    }
}
