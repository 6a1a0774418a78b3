//! What a seed stands for: rounds of jobs and faults. Pure, so that the same seed is the same schedule.

use std::time::Duration;

pub const LANES: usize = 3;
pub const WORKERS: usize = 3;
/// Time within which a round's jobs are submitted and its faults begin.
const ROUND_MS: u64 = 3_500;
/// Of so many rounds the last are quiet: nodes are only looked after, so that nobody has a reason to be called.
const SEASON: u64 = 20;
const QUIET: u64 = 7;
/// Jobs of a round, about.
const JOBS: u64 = 60;
/// What a round's clocks go forward at most. 500 rounds are a year.
const ROUND_MINUTES_MAX: u64 = 35 * 60;
/// How long a trouble lasts that must raise an alert; without workers, half of it.
const LONG: Duration = Duration::from_secs(9);
/// Longest key batch.
const BATCH_JOBS_MAX: u64 = 12;

/// SplitMix64: a few lines that stay the same for ever.
pub struct Dice(u64);

impl Dice {
    pub fn new(seed: u64, round: u64, purpose: u64) -> Self {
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

    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// True so many times of a hundred.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }
}

/// How much work a job is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// Up to some milliseconds.
    Small,
    /// Up to a tenth of a second, or a result of some hundred KiB.
    Medium,
    /// About a second.
    Large,
}

#[derive(Clone, Debug, PartialEq)]
pub struct JobPlan {
    pub key: String,
    /// Which sort of job.
    pub size: Size,
    /// Picks one of the catalogue's jobs of that size.
    pub pick: u64,
    pub priority: i8,
    /// The job that it waits for, and whether for its success only.
    pub after: Option<(String, bool)>,
    /// Time from its submission until it may run.
    pub delay: Option<Duration>,
    pub retries: u32,
    /// When it is cancelled, from its acknowledgement on.
    pub cancel_after: Option<Duration>,
    /// Whether it is submitted once more, later, with the same key.
    pub again: bool,
    /// Whether its result is read while it runs.
    pub stream: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Submission {
    /// Since the beginning of the round.
    pub at: Duration,
    pub jobs: Vec<JobPlan>,
}

/// Harm, and its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    KillMaster,
    /// On the same addresses and folder.
    StartMaster,
    KillWorker(usize),
    /// A new one in its place.
    StartWorker(usize),
    StopMaster,
    ContinueMaster,
    StopWorker(usize),
    ContinueWorker(usize),
    /// The cable between it and the master, and so all others, is cut.
    Cut(usize),
    Mend(usize),
    /// It finishes what it has, and a new one takes its place.
    Drain(usize),
    /// The master reads its configuration again.
    Reload,
    /// Nothing is leased until the end of the round, or until the queue is resumed.
    PauseQueue,
    ResumeQueue,
    Mistake(Mistake),
    /// All nodes are stopped one by one, and started with another configuration, or as another build.
    Upgrade,
    /// One step in the replacement of the cluster's secret, with which all nodes are started again.
    RotateSecret,
    /// Clients get a new token, and the old one is revoked.
    RenewToken,
    /// The master's disk has only so much room, until the end of the round or until that is made.
    FillDisk(Room),
    FreeDisk,
    /// All clocks go forward by so many minutes.
    Jump(i64),
    /// They are so many minutes late, until the end of the round or until they are right again.
    SetBack(i64),
    SetRight,
}

/// What is left of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// Enough to finish what was taken on.
    Little,
    /// Not even enough for the job log.
    None,
}

/// What operators do about jobs, whatever becomes of nodes meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chore {
    /// One that has failed or was cancelled is tried again.
    Retry(u64),
    /// Half of the ended jobs of earlier rounds go.
    Forget,
    /// An open job is paused, and resumed after so many milliseconds.
    Pause(u64, u64),
}

/// What an operator starts by mistake, until the end of the round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// A second worker under the name of this one.
    SameName(usize),
    /// A worker with the secret of another cluster.
    OtherSecret,
    /// A worker that is told another cluster id.
    OtherCluster,
    /// A master with a store of its own.
    SecondMaster,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Round {
    pub lanes: Vec<Vec<Submission>>,
    pub actions: Vec<(Duration, Action)>,
    pub chores: Vec<(Duration, Chore)>,
}

impl Round {
    /// Keeps the jobs of the first `lanes` clients, and makes all but one of them small.
    pub fn lightened(mut self, lanes: usize) -> Self {
        self.lanes.truncate(lanes);
        let jobs = self.lanes.iter_mut().flatten().flat_map(|submission| &mut submission.jobs);
        jobs.filter(|job| job.size != Size::Small).skip(1).for_each(|job| job.size = Size::Small);
        self
    }
}

pub fn round(seed: u64, number: u64) -> Round {
    let lanes = (0..LANES as u64).map(|lane| submissions(seed, number, lane)).collect();
    let is_quiet = number % SEASON >= SEASON - QUIET;
    let mut actions = if is_quiet { Vec::new() } else { faults(&mut Dice::new(seed, number, 100)) };
    actions.extend(operators(&mut Dice::new(seed, number, 101)));
    actions.extend(upkeep(&mut Dice::new(seed, number, 102)));
    actions.sort_by_key(|(at, _)| *at);
    Round { lanes, actions, chores: chores(&mut Dice::new(seed, number, 103)) }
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
                // Others of the same request have no number yet that it could name.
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

/// What operators do, beside the faults.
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

/// What a year brings: time goes by, and things are renewed before they end.
fn upkeep(dice: &mut Dice) -> Vec<(Duration, Action)> {
    let mut at = |from, to| Duration::from_millis(from + dice.below(to - from));
    let (first, second) = (at(0, ROUND_MS), at(0, ROUND_MS));
    let soon = second + at(300, 1_500);
    let mut actions = vec![(first, Action::Jump(dice.below(ROUND_MINUTES_MAX).cast_signed()))];
    match dice.below(20) {
        // As time servers do.
        0..=2 => {
            let minutes = 1 + dice.below(90).cast_signed();
            actions.extend([(second, Action::SetBack(minutes)), (soon, Action::SetRight)]);
        }
        3..=4 => actions.extend([(second, Action::FillDisk(Room::Little)), (soon, Action::FreeDisk)]),
        5..=6 => actions.extend([(second, Action::FillDisk(Room::None)), (soon, Action::FreeDisk)]),
        7..=8 => actions.push((second, Action::Upgrade)),
        9..=10 => actions.push((second, Action::RotateSecret)),
        11 => actions.push((second, Action::RenewToken)),
        // Longer than anybody should have to wait for an operator.
        12 => actions.extend([(first, Action::FillDisk(Room::Little)), (first + LONG, Action::FreeDisk)]),
        13 => {
            for worker in 0..WORKERS {
                actions.extend([(first, Action::KillWorker(worker)), (first + LONG / 2, Action::StartWorker(worker))]);
            }
        }
        _ => {}
    }
    actions
}

fn chores(dice: &mut Dice) -> Vec<(Duration, Chore)> {
    let mut chores = Vec::new();
    for _ in 0..dice.below(3) {
        let chore = match dice.below(5) {
            0..=1 => Chore::Retry(dice.below(1 << 32)),
            2 => Chore::Forget,
            _ => Chore::Pause(dice.below(1 << 32), dice.below(1_000)),
        };
        chores.push((Duration::from_millis(dice.below(ROUND_MS)), chore));
    }
    chores.sort_by_key(|(at, _)| *at);
    chores
}

fn faults(dice: &mut Dice) -> Vec<(Duration, Action)> {
    let mut actions = Vec::new();
    for _ in 0..=dice.below(3) {
        let at = Duration::from_millis(100 + dice.below(ROUND_MS - 500));
        let down = Duration::from_millis(dice.below(900));
        // Mostly short, since a round is; at most 6 s.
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
