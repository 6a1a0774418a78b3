//! Drives the merging of groups with random partials, compactions and disk space.

use super::rng::SimRng;
use crate::merging::{DiskSpace, MergeGoal, MergeState, RunStatus, SURPLUS_BYTES_MAX};
use quipu_spec::ids::JobId;
use std::collections::BTreeMap;

const JOB: JobId = JobId(1);
const MEMORY_BYTES_MAX: u64 = 48 << 20;

#[test]
fn kind_of_compaction_depends_on_memory_and_disk_state() {
    let in_memory = RunStatus { can_compact: true, can_spill: true, ..RunStatus::default() };
    let with_files = RunStatus { has_files: true, ..in_memory };
    for (runs, goal) in [
        (in_memory, None),
        (RunStatus { is_spill_due: true, ..in_memory }, Some(MergeGoal::All)),
        (RunStatus { disk: DiskSpace::Exhausted, ..in_memory }, Some(MergeGoal::AllInMemory)),
        (RunStatus { is_spill_due: true, ..with_files }, Some(MergeGoal::Spill)),
        (RunStatus { exceeds_memory: true, ..with_files }, Some(MergeGoal::Spill)),
        (RunStatus { is_compaction_due: true, ..with_files }, Some(MergeGoal::All)),
        (RunStatus { disk: DiskSpace::Low, ..with_files }, Some(MergeGoal::All)),
        (RunStatus { disk: DiskSpace::Exhausted, is_spill_due: true, ..with_files }, None),
    ] {
        let mut state = MergeState::default();
        assert!(state.admit(JOB, runs, 1));
        assert_eq!(state.begin_compaction(JOB, runs), goal, "{runs:?}");
    }
}

#[test]
fn low_disk_space_lowers_the_checkpoint_threshold() {
    for (disk, stored_bytes) in [(DiskSpace::Ample, 200), (DiskSpace::Low, 125)] {
        let mut state = MergeState::default();
        assert!(!state.begin_checkpoint(JOB, stored_bytes, 100, disk));
        assert!(state.begin_checkpoint(JOB, stored_bytes + 1, 100, disk));
        assert!(!state.begin_checkpoint(JOB, 1_000, 100, disk), "one checkpoint runs at a time");
        assert!(state.end_checkpoint(JOB));
    }
}

/// A simulated job that models each run by its size alone. All of its keys are distinct.
#[derive(Default)]
struct SimulatedJob {
    in_memory: Vec<u64>,
    files: usize,
    /// The running compaction, and the number of runs in memory that it merges.
    compaction: Option<(MergeGoal, usize)>,
}

impl SimulatedJob {
    fn memory_bytes(&self) -> u64 {
        self.in_memory.iter().sum()
    }

    fn follow(&mut self, (state, id): (&mut MergeState, JobId), disk: DiskSpace, new_bytes: u64) {
        let runs = RunStatus {
            exceeds_memory: self.memory_bytes() > MEMORY_BYTES_MAX,
            can_compact: self.in_memory.len() + self.files > 1,
            is_compaction_due: self.in_memory.len() + self.files > 8,
            can_spill: !self.in_memory.is_empty(),
            is_spill_due: self.memory_bytes() > MEMORY_BYTES_MAX / 2,
            has_files: self.files > 0,
            disk,
        };
        if !state.admit(id, runs, new_bytes) {
            self.in_memory.fill(0);
            self.files += 1;
        }
        if let Some(goal) = state.begin_compaction(id, runs) {
            assert_eq!(self.compaction.replace((goal, self.in_memory.len())), None, "two compactions at once");
        }
        assert!(!state.is_behind(id) || self.compaction.is_some(), "nothing would resume the job");
    }

    fn end_compaction(&mut self, (state, id): (&mut MergeState, JobId), disk: DiskSpace) {
        assert_eq!(state.end_compaction(id), self.compaction.is_some());
        let Some((goal, runs)) = self.compaction.take() else { return };
        let merged = self.in_memory.drain(..runs).sum();
        match goal {
            MergeGoal::AllInMemory => self.in_memory.insert(0, merged),
            MergeGoal::All => self.files = 1,
            MergeGoal::Spill => self.files += 1,
        }
        self.follow((state, id), disk, 0);
    }
}

#[test]
fn simulated_jobs_stay_within_memory() {
    for seed in 0..200 {
        let (mut random, mut state) = (SimRng::new(seed), MergeState::default());
        let (mut jobs, mut disk) = (BTreeMap::<JobId, SimulatedJob>::new(), DiskSpace::Ample);
        for _ in 0..300 {
            let id = JobId(random.within(0..4));
            let job = jobs.entry(id).or_default();
            match random.within(0..20) {
                0 => {
                    state.forget(id);
                    jobs.remove(&id);
                }
                1 => disk = random.pick(&[DiskSpace::Ample, DiskSpace::Low, DiskSpace::Exhausted]),
                2..6 => job.end_compaction((&mut state, id), disk),
                _ => {
                    let bytes = random.within(1..24 << 20);
                    job.in_memory.push(bytes);
                    job.follow((&mut state, id), disk, bytes);
                }
            }
            let excess: u64 = jobs.values().map(|job| job.memory_bytes().saturating_sub(MEMORY_BYTES_MAX)).sum();
            assert!(excess <= SURPLUS_BYTES_MAX, "seed {seed}: {excess} bytes over the limits");
        }
        for (id, job) in &mut jobs {
            (0..4).for_each(|_| job.end_compaction((&mut state, *id), disk));
            assert!(!state.is_compacting(*id) && !state.is_behind(*id), "seed {seed}: {state:?}");
        }
    }
}
