//! Jobs whose results have no room on the disk. Nothing of them runs, so that they take no worker's time from others, and
//! the outputs that have no room are dropped. When there is room they go on from what is recorded, as after a restart.

use super::DispatcherMessage;
use quipu_api::service::ServiceError;
use quipu_spec::ids::JobId;
use ractor::ActorRef;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The disk is looked at this often while a job is held.
const LOOK_PERIOD: Duration = Duration::from_secs(1);

/// A job that has found no room.
pub(super) struct HeldJob {
    /// When it found none first since something of it was recorded.
    since: Instant,
    /// Bytes of the output that had no room.
    wanted: u64,
    why: ServiceError,
    /// Whether it is held now: else it has been let go on, and has nothing recorded yet.
    is_held: bool,
}

/// The jobs that are held.
#[derive(Default)]
pub(super) struct Holding {
    jobs: BTreeMap<JobId, HeldJob>,
    is_watching: bool,
}

impl Holding {
    /// Holds a job; true if it was not held.
    pub fn hold(&mut self, job: JobId, wanted: u64, why: ServiceError) -> bool {
        let since = self.jobs.get(&job).map_or_else(Instant::now, |held| held.since);
        let before = self.jobs.insert(job, HeldJob { since, wanted, why, is_held: true });
        before.is_none_or(|before| !before.is_held)
    }

    pub fn is_held(&self, job: JobId) -> bool {
        self.jobs.get(&job).is_some_and(|held| held.is_held)
    }

    /// Bytes that a job needs to go on, as far as that is known.
    pub fn wanted(&self, job: JobId) -> u64 {
        self.jobs.get(&job).map_or(0, |held| held.wanted)
    }

    /// The job goes on.
    pub fn resume(&mut self, job: JobId) {
        if let Some(held) = self.jobs.get_mut(&job) {
            held.is_held = false;
        }
    }

    /// Something of the job is recorded: its wait begins anew, if it has to wait again.
    pub fn progressed(&mut self, job: JobId) {
        match self.jobs.get_mut(&job) {
            Some(held) if held.is_held => held.since = Instant::now(),
            Some(_) => drop(self.jobs.remove(&job)),
            None => {}
        }
    }

    /// The job has ended.
    pub fn forget(&mut self, job: JobId) {
        self.jobs.remove(&job);
    }

    /// The held jobs, each with the time so far and the reason.
    pub fn held(&self) -> Vec<(JobId, Duration, ServiceError)> {
        let held = self.jobs.iter().filter(|(_, held)| held.is_held);
        held.map(|(job, held)| (*job, held.since.elapsed(), held.why.clone())).collect()
    }

    /// Why a job does not go on, for people.
    pub fn explain(&self, job: JobId, wait_max: Duration) -> Option<String> {
        let held = self.jobs.get(&job).filter(|held| held.is_held)?;
        Some(format!(
            "blocked for {} s: {}; the job continues when space is available, or fails after {} s (limits.disk_wait_ms)",
            held.since.elapsed().as_secs(),
            held.why.message,
            wait_max.as_secs()
        ))
    }

    /// Sets the clock for the next look at the disk, while there is something to look for.
    pub fn watch(&mut self, dispatcher: &ActorRef<DispatcherMessage>) {
        if !self.is_watching && self.jobs.values().any(|held| held.is_held) {
            self.is_watching = true;
            dispatcher.send_after(LOOK_PERIOD, || DispatcherMessage::LookForRoom);
        }
    }

    /// The disk is looked at now.
    pub fn looked(&mut self) {
        self.is_watching = false;
    }
}
