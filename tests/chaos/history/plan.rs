//! Derives rounds of jobs and faults from a seed. The code is pure, so a seed always gives the same schedule.

use std::time::Duration;

pub(super) const LANES: usize = 3;
pub(super) const WORKERS: usize = 3;
/// Time within which a round's jobs are submitted and its faults begin.
const ROUND_MS: u64 = 3_500;
/// Length of a cycle of rounds. Its last `QUIET` rounds have only operator actions and maintenance, during which alerts
/// should clear.
const SEASON: u64 = 20;
const QUIET: u64 = 7;
/// Approximate number of jobs in a round.
const JOBS: u64 = 60;
/// Largest forward jump of the clocks in a round. On average, 500 rounds make a year.
const ROUND_MINUTES_MAX: u64 = 35 * 60;
/// Duration of a fault that must raise an alert. The loss of all workers lasts half as long.
const LONG: Duration = Duration::from_secs(9);
/// Largest number of jobs in a batch.
const BATCH_JOBS_MAX: u64 = 12;

/// A `SplitMix64` generator, implemented here so that no dependency update changes a seed's schedule.
pub(super) struct Dice(u64);

impl Dice {
    pub(super) fn new(seed: u64, round: u64, purpose: u64) -> Self {
        let mut dice =
            Self(seed ^ round.wrapping_mul(0xa076_1d64_78bd_642f) ^ purpose.wrapping_mul(0xe703_7ed1_a0b4_28db));
        dice.next();
        dice
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut x = self.0;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// Returns true with a probability of `percent` in 100.
    pub(super) fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(super) fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }
}

/// How much work a job is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Size {
    /// A job of a few milliseconds at most.
    Small,
    /// A job of up to a tenth of a second, or with a result of a few hundred KiB.
    Medium,
    /// A job of about a second.
    Large,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct JobPlan {
    pub key: String,
    pub size: Size,
    /// A random number that selects one of the catalogue's jobs of this size.
    pub pick: u64,
    pub priority: i8,
    /// The key of the job's dependency, and whether that dependency must succeed.
    pub after: Option<(String, bool)>,
    /// Time from the job's submission until it may run.
    pub delay: Option<Duration>,
    pub retries: u32,
    /// Time from the job's acknowledgement until a client cancels it.
    pub cancel_after: Option<Duration>,
    /// Whether the job is resubmitted later with the same key.
    pub again: bool,
    /// Whether the job's result is read while it runs.
    pub stream: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Submission {
    /// Time since the start of the round.
    pub at: Duration,
    pub jobs: Vec<JobPlan>,
}

/// A fault, an operator's action, or the end of either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    KillMaster,
    /// Restarts the master on the same addresses and data.
    StartMaster,
    KillWorker(usize),
    /// Starts a replacement for the worker.
    StartWorker(usize),
    StopMaster,
    ContinueMaster,
    StopWorker(usize),
    ContinueWorker(usize),
    /// Partitions the worker from the master, and so from all other nodes.
    Cut(usize),
    Mend(usize),
    /// Drains the worker, and starts a replacement.
    Drain(usize),
    /// Makes the master reload its configuration.
    Reload,
    /// Pauses the queue until it is resumed or the round ends.
    PauseQueue,
    ResumeQueue,
    Mistake(Mistake),
    /// Restarts all nodes one at a time, with another configuration or binary.
    Upgrade,
    /// Takes one step in the rotation of the cluster's secret, and restarts all nodes.
    RotateSecret,
    /// Clients get a new token, and the old one is revoked.
    RenewToken,
    /// Limits the free space on the master's disk until `FreeDisk` or the end of the round.
    FillDisk(FreeSpace),
    FreeDisk,
    /// Moves all clocks forward by this number of minutes.
    Jump(i64),
    /// Sets all clocks back by this number of minutes, until `SetRight` or the end of the round.
    SetBack(i64),
    SetRight,
}

/// The free space that remains on a filled disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FreeSpace {
    /// Enough space to finish the accepted jobs.
    Little,
    /// Too little space even for the job log.
    None,
}

/// An operator's action on jobs, independent of the faults of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobOperation {
    /// Retries a failed or cancelled job, which the number selects.
    Retry(u64),
    /// Forgets half of the finished jobs of earlier rounds.
    Forget,
    /// Pauses the open job that the first number selects, for the second number of milliseconds.
    Pause(u64, u64),
}

/// A misconfigured process, which runs until the end of the round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    /// A second worker with this worker's node id.
    SameName(usize),
    /// A worker with the secret of another cluster.
    OtherSecret,
    /// A worker with another cluster id.
    OtherCluster,
    /// A second master with a separate store.
    SecondMaster,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Round {
    pub lanes: Vec<Vec<Submission>>,
    pub actions: Vec<(Duration, Action)>,
    pub operations: Vec<(Duration, JobOperation)>,
}

impl Round {
    /// Keeps the jobs of the first `lanes` clients, and makes all but one of them small.
    pub(super) fn lightened(mut self, lanes: usize) -> Self {
        self.lanes.truncate(lanes);
        let jobs = self.lanes.iter_mut().flatten().flat_map(|submission| &mut submission.jobs);
        jobs.filter(|job| job.size != Size::Small).skip(1).for_each(|job| job.size = Size::Small);
        self
    }
}

pub(super) fn round(seed: u64, number: u64) -> Round {
    let lanes = (0..LANES as u64).map(|lane| submissions(seed, number, lane)).collect();
    let is_quiet = number % SEASON >= SEASON - QUIET;
    let mut actions = if is_quiet { Vec::new() } else { faults(&mut Dice::new(seed, number, 100)) };
    actions.extend(operators(&mut Dice::new(seed, number, 101)));
    actions.extend(upkeep(&mut Dice::new(seed, number, 102)));
    actions.sort_by_key(|(at, _)| *at);
    Round { lanes, actions, operations: operations(&mut Dice::new(seed, number, 103)) }
}

fn submissions(seed: u64, round: u64, lane: u64) -> Vec<Submission> {
    let mut dice = Dice::new(seed, round, lane);
    let mut submissions = Vec::new();
    let mut keys: Vec<String> = Vec::new();
    let mut left = JOBS / LANES as u64;
    while left > 0 {
        let count = if dice.percent(15) { 2 + dice.below(BATCH_JOBS_MAX - 1) } else { 1 }.min(left);
        left -= count;
        let at = Duration::from_millis(dice.below(ROUND_MS));
        submissions.push((at, count));
    }
    submissions.sort();
    let mut planned = Vec::new();
    for (at, count) in submissions {
        let first = keys.len();
        let jobs = (0..count)
            .map(|_| {
                let key = format!("s{seed}-r{round}-l{lane}-{}", keys.len());
                // A job cannot depend on one in the same batch, which has no id yet.
                let after = if first > 0 && dice.percent(8) {
                    Some((dice.pick(&keys[..first]).clone(), dice.percent(60)))
                } else {
                    None
                };
                keys.push(key.clone());
                job(&mut dice, key, after, count == 1)
            })
            .collect();
        planned.push(Submission { at, jobs });
    }
    planned
}

fn job(dice: &mut Dice, key: String, after: Option<(String, bool)>, alone: bool) -> JobPlan {
    let size = match dice.below(100) {
        0..=1 if alone => Size::Large,
        0..=17 => Size::Medium,
        _ => Size::Small,
    };
    let milliseconds = |dice: &mut Dice, bound| Duration::from_millis(dice.below(bound));
    JobPlan {
        key,
        size,
        pick: dice.below(1 << 32),
        priority: if dice.percent(25) { dice.below(21) as i8 - 10 } else { 0 },
        after,
        delay: dice.percent(6).then(|| milliseconds(dice, 1_500)),
        retries: if dice.percent(10) { 2 } else { 0 },
        cancel_after: (alone && dice.percent(8)).then(|| milliseconds(dice, 300)),
        again: dice.percent(10),
        stream: alone && dice.percent(15),
    }
}

/// Generates operator actions and mistakes.
fn operators(dice: &mut Dice) -> Vec<(Duration, Action)> {
    let mut actions = Vec::new();
    for _ in 0..dice.below(3) {
        let worker = dice.below(WORKERS as u64) as usize;
        let at = Duration::from_millis(dice.below(ROUND_MS));
        let action = match dice.below(10) {
            0..=1 => Action::Drain(worker),
            2 => Action::Reload,
            3 => Action::Mistake(Mistake::SameName(worker)),
            4 => Action::Mistake(Mistake::OtherSecret),
            5 => Action::Mistake(Mistake::OtherCluster),
            6..=7 => Action::Mistake(Mistake::SecondMaster),
            _ => {
                actions.push((at + Duration::from_millis(dice.below(1_500)), Action::ResumeQueue));
                Action::PauseQueue
            }
        };
        actions.push((at, action));
    }
    actions
}

/// Generates the passage of time, and maintenance such as upgrades and the renewal of credentials.
fn upkeep(dice: &mut Dice) -> Vec<(Duration, Action)> {
    let mut at = |from, to| Duration::from_millis(from + dice.below(to - from));
    let (first, second) = (at(0, ROUND_MS), at(0, ROUND_MS));
    let soon = second + at(300, 1_500);
    let mut actions = vec![(first, Action::Jump(dice.below(ROUND_MINUTES_MAX).cast_signed()))];
    match dice.below(20) {
        // Step the clock back, as NTP may.
        0..=2 => {
            let minutes = 1 + dice.below(90).cast_signed();
            actions.extend([(second, Action::SetBack(minutes)), (soon, Action::SetRight)]);
        }
        3..=4 => actions.extend([(second, Action::FillDisk(FreeSpace::Little)), (soon, Action::FreeDisk)]),
        5..=6 => actions.extend([(second, Action::FillDisk(FreeSpace::None)), (soon, Action::FreeDisk)]),
        7..=8 => actions.push((second, Action::Upgrade)),
        9..=10 => actions.push((second, Action::RotateSecret)),
        11 => actions.push((second, Action::RenewToken)),
        // These two faults last long enough to require an alert.
        12 => actions.extend([(first, Action::FillDisk(FreeSpace::Little)), (first + LONG, Action::FreeDisk)]),
        13 => {
            for worker in 0..WORKERS {
                actions.extend([(first, Action::KillWorker(worker)), (first + LONG / 2, Action::StartWorker(worker))]);
            }
        }
        _ => {}
    }
    actions
}

fn operations(dice: &mut Dice) -> Vec<(Duration, JobOperation)> {
    let mut operations = Vec::new();
    for _ in 0..dice.below(3) {
        let operation = match dice.below(5) {
            0..=1 => JobOperation::Retry(dice.below(1 << 32)),
            2 => JobOperation::Forget,
            _ => JobOperation::Pause(dice.below(1 << 32), dice.below(1_000)),
        };
        operations.push((Duration::from_millis(dice.below(ROUND_MS)), operation));
    }
    operations.sort_by_key(|(at, _)| *at);
    operations
}

fn faults(dice: &mut Dice) -> Vec<(Duration, Action)> {
    let mut actions = Vec::new();
    for _ in 0..=dice.below(3) {
        let at = Duration::from_millis(100 + dice.below(ROUND_MS - 500));
        let down = Duration::from_millis(dice.below(900));
        // Most faults are short, like the round. None exceeds 6 s.
        let mut while_ = Duration::from_millis(1_000 + dice.below(2_000));
        if dice.percent(12) {
            while_ *= 2;
        }
        let worker = dice.below(WORKERS as u64) as usize;
        match dice.below(100) {
            0..=27 => actions.extend([(at, Action::KillMaster), (at + down, Action::StartMaster)]),
            28..=42 => actions.extend([(at, Action::KillWorker(worker)), (at + down, Action::StartWorker(worker))]),
            43..=52 => {
                for worker in 0..WORKERS {
                    actions.extend([(at, Action::KillWorker(worker)), (at + down, Action::StartWorker(worker))]);
                }
            }
            53..=64 => {
                actions.extend([(at, Action::KillMaster), (at + down, Action::StartMaster)]);
                for worker in 0..WORKERS {
                    let down = Duration::from_millis(dice.below(900));
                    actions.extend([(at, Action::KillWorker(worker)), (at + down, Action::StartWorker(worker))]);
                }
            }
            65..=72 => actions.extend([(at, Action::StopMaster), (at + while_, Action::ContinueMaster)]),
            73..=82 => {
                actions.extend([(at, Action::StopWorker(worker)), (at + while_, Action::ContinueWorker(worker))]);
            }
            83..=91 => {
                for worker in 0..WORKERS {
                    actions.extend([(at, Action::Cut(worker)), (at + while_, Action::Mend(worker))]);
                }
            }
            _ => actions.extend([(at, Action::Cut(worker)), (at + while_, Action::Mend(worker))]),
        }
    }
    actions
}
