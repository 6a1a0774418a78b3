//! The partials that the master merges itself.
//!
//! Every partial enters through [`Recorded::append`], whether it is new or read from the job log. Runs of groups are
//! merged only by [`merge_runs`], as [`quipu_scheduler::merging`] decides.

use bytes::Bytes;
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_calc::reduce::{CompactedRuns, GroupReducers, JobReducers, ReduceError, RunStorage};
use quipu_master_store::command::Completion;
use quipu_master_store::progress::Progress;
use quipu_scheduler::merging::{MergeGoal, RunStatus};

/// The storage for spilling large runs; `None` on an embedded master whose memory is not limited.
pub type SpillSpace<'a> = Option<&'a dyn RunStorage>;

/// The part of a job's recorded progress that the master keeps in memory.
#[derive(Default)]
pub struct Recorded {
    pub progress: Progress,
    /// The merged partials, if the job has reductions.
    pub reducers: Option<JobReducers>,
    /// The partial that each shard starts from, in the second and later passes over the rows.
    pub start: Option<Bytes>,
    /// Bytes of the partials that the store keeps without merging them.
    pub run_bytes: u64,
}

impl Recorded {
    /// Adds a completion that the store has recorded. Fails if its partial is invalid, or the job is over a limit.
    pub fn complete(&mut self, done: &Completion) -> Result<(), ReduceError> {
        if self.progress.complete(done)
            && let Some(partial) = done.output.partial()
        {
            self.progress.unmerged = 0;
            self.append(partial)?;
        }
        self.check_size()
    }

    /// Adds a partial. Its groups are kept as a separate run.
    pub fn append(&mut self, partial: &Bytes) -> Result<(), ReduceError> {
        self.run_bytes += if self.progress.runs.is_some() { partial.len() as u64 } else { 0 };
        self.reducers.as_mut().map_or(Ok(()), |reducers| reducers.append(JobReducers::from_shared(partial)?))
    }

    pub fn groups(&mut self) -> Option<&mut GroupReducers> {
        self.reducers.as_mut()?.groups()
    }

    /// Returns the status of the runs, without the memory and disk limits, which only the caller knows.
    pub fn run_status(&mut self, space: SpillSpace<'_>) -> RunStatus {
        self.groups().map_or_else(RunStatus::default, |groups| RunStatus {
            can_compact: groups.can_compact(),
            is_compaction_due: groups.is_compaction_due(),
            can_spill: space.is_some() && groups.unspilled_bytes() > 0,
            // Spill early, because the next partials may not fit into memory together with the unspilled runs.
            is_spill_due: space.is_some_and(|space| groups.unspilled_bytes() / 2 > space.memory_bytes_max()),
            has_files: groups.files() > 0,
            ..RunStatus::default()
        })
    }

    /// Applies the result of [`merge_runs`]. Fails if the job turns out to have too many groups.
    pub fn adopt(&mut self, compacted: CompactedRuns) -> Result<(), ReduceError> {
        if let Some(groups) = self.groups() {
            groups.adopt(compacted);
        }
        self.check_size()
    }

    /// Frees memory by merging runs on this thread, which is slow.
    pub fn shrink(&mut self, space: SpillSpace<'_>) -> Result<(), ReduceError> {
        if let (Some(goal), Some(groups)) = (self.run_status(space).urgent_goal(), self.groups()) {
            groups.adopt(merge_runs(groups, goal, space)?);
        }
        Ok(())
    }

    fn check_size(&self) -> Result<(), ReduceError> {
        self.reducers.as_ref().map_or(Ok(()), JobReducers::check_size)
    }

    /// Returns the number of passes over the rows that preceded the current one.
    pub fn pass(&self) -> u8 {
        self.reducers.as_ref().map_or(0, JobReducers::pass)
    }

    /// Takes over the state in `earlier` that is not in the store: the first pass's partials, or the pass after it.
    pub fn take_unstored(&mut self, earlier: &mut Self) {
        match (earlier.reducers.take(), earlier.start.take()) {
            (Some(reducers), Some(start)) => self.begin_pass(reducers, start),
            (reducers, _) => self.reducers = reducers,
        }
    }

    pub fn begin_pass(&mut self, reducers: JobReducers, start: Bytes) {
        self.progress.begin_pass();
        (self.reducers, self.start, self.run_bytes) = (Some(reducers), Some(start), 0);
    }
}

/// Merges several runs into one run. `groups` may be a clone, so that the merge can happen on another thread.
pub fn merge_runs(
    groups: &GroupReducers,
    goal: MergeGoal,
    space: SpillSpace<'_>,
) -> Result<CompactedRuns, ReduceError> {
    match (goal, space) {
        (MergeGoal::Spill, Some(space)) => groups.spilled(space),
        (MergeGoal::All, _) => groups.compacted(space),
        _ => groups.compacted(None),
    }
}

/// Converts an error from merging a job's partials into the job's error.
pub fn job_error(error: ReduceError) -> ServiceError {
    let failure = ServiceError::new(error.code(), error.to_string());
    match error.code() {
        Code::TooManyGroups | Code::BadPartial => failure,
        _ if matches!(error, ReduceError::Storage { .. }) => failure,
        _ => failure.with_kind(ErrorKind::Evaluation),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_calc::reduce::ReducerSet;
    use quipu_spec::job::Reduction;

    #[test]
    fn take_unstored_resets_progress_only_after_the_first_pass() {
        for (start, rows) in [(None, 9), (Some(Bytes::from_static(b"start")), 0)] {
            let reducers = JobReducers::One(Box::new(ReducerSet::new(&[Reduction::Count], &[], false).unwrap()));
            let mut stored = Recorded::default();
            stored.progress.ranges.push((0, 9));
            stored.take_unstored(&mut Recorded {
                reducers: Some(reducers),
                start: start.clone(),
                ..Recorded::default()
            });
            assert_eq!((stored.progress.rows(), stored.start, stored.reducers.is_some()), (rows, start, true));
        }
    }
}
