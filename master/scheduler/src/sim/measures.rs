//! Measures of scheduling quality, for comparing two schedulers on the same seeds. Nothing here is asserted.

use crate::{AttemptCounts, Effect, Millis};
use std::fmt;
use std::hash::{Hash, Hasher};

/// Figures of one run, or of several together.
#[derive(Clone, Default)]
pub(super) struct Measures {
    runs: u64,
    /// A hash of all effects. Two schedulers with the same digest had the same effects for every seed.
    digest: u64,
    steps: u64,
    converge_ms: u64,
    converge_ms_max: u64,
    job_ms: u64,
    attempts: AttemptCounts,
    /// Time that executors spent on attempts, and the part of it whose results were recorded.
    busy_ms: u64,
    useful_ms: u64,
    /// Jobs that ended as poisoned although every row of them can be computed.
    wrongly_poisoned: u64,
}

impl Measures {
    pub(super) fn see_effect(&mut self, now: Millis, effect: &Effect) {
        let mut hasher = Fnv(self.digest ^ now);
        // Formatting is slow, so the frequent effects are hashed by their fields.
        match *effect {
            Effect::LeaseShard { worker, lease, first_row, rows, speculative } => {
                (0_u8, worker, lease, first_row, rows, speculative).hash(&mut hasher);
            }
            Effect::RecordCompletion { job, shard, lease, first_row, rows } => {
                (1_u8, job, shard, lease, first_row, rows).hash(&mut hasher);
            }
            Effect::AcknowledgeShard { worker, lease } => (2_u8, worker, lease).hash(&mut hasher),
            Effect::CancelAttempt { worker, lease } => (3_u8, worker, lease).hash(&mut hasher),
            Effect::ArmTimer(at) => (4_u8, at).hash(&mut hasher),
            _ => format!("{effect:?}").hash(&mut hasher),
        }
        self.digest = hasher.finish();
    }

    pub(super) fn see_step(&mut self) {
        self.steps += 1;
    }

    pub(super) fn see_execution(&mut self, busy_us: u64) {
        self.busy_ms += busy_us / 1_000;
    }

    pub(super) fn see_record(&mut self, busy_us: u64) {
        self.useful_ms += busy_us / 1_000;
    }

    pub(super) fn see_job_end(&mut self, after_ms: u64, is_wrongly_poisoned: bool) {
        self.job_ms += after_ms;
        self.wrongly_poisoned += u64::from(is_wrongly_poisoned);
    }

    /// Adds the attempt counts of a master that crashed or reached the end of the run.
    pub(super) fn see_master_end(&mut self, attempts: &AttemptCounts) {
        let (mine, theirs) = (&mut self.attempts, attempts);
        mine.granted += theirs.granted;
        mine.adopted += theirs.adopted;
        mine.retried += theirs.retried;
        mine.speculative += theirs.speculative;
        mine.completed += theirs.completed;
        mine.superseded += theirs.superseded;
        mine.unwanted += theirs.unwanted;
        mine.expired += theirs.expired;
        mine.failed += theirs.failed;
        mine.returned += theirs.returned;
        mine.lost += theirs.lost;
    }

    /// Records that the last job ended `after_ms` after the last fault.
    pub(super) fn see_convergence(&mut self, after_ms: u64) {
        self.runs += 1;
        self.converge_ms += after_ms;
        self.converge_ms_max = self.converge_ms_max.max(after_ms);
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.digest = self.digest.wrapping_add(other.digest);
        self.steps += other.steps;
        self.converge_ms += other.converge_ms;
        self.converge_ms_max = self.converge_ms_max.max(other.converge_ms_max);
        self.job_ms += other.job_ms;
        self.see_master_end(&other.attempts);
        self.busy_ms += other.busy_ms;
        self.useful_ms += other.useful_ms;
        self.wrongly_poisoned += other.wrongly_poisoned;
    }
}

impl fmt::Display for Measures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let attempts = &self.attempts;
        let wasted = attempts.granted - attempts.completed;
        let wasted_percent = 100 * wasted / attempts.granted.max(1);
        writeln!(f, "digest {:016x}", self.digest)?;
        writeln!(f, "steps {}", self.steps)?;
        writeln!(f, "converged after {} ms, at most {} ms", self.converge_ms / self.runs.max(1), self.converge_ms_max)?;
        writeln!(f, "jobs took {} s together, {} were wrongly poisoned", self.job_ms / 1_000, self.wrongly_poisoned)?;
        write!(f, "attempts {}, {wasted_percent} % wasted:", attempts.granted)?;
        attempts.outcomes().iter().try_for_each(|(outcome, count)| write!(f, " {outcome} {count}"))?;
        writeln!(f)?;
        writeln!(f, "executors were busy for {} s, {} s for results", self.busy_ms / 1_000, self.useful_ms / 1_000)
    }
}

/// An FNV-1a hasher.
struct Fnv(u64);

impl Hasher for Fnv {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
