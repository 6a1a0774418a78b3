//! Decides when the master merges, spills and checkpoints a job's runs of groups: a state machine with no clock and no
//! I/O.
//!
//! A job whose runs exceed its namespace's memory limit is *behind*: none of its shards is leased until the runs are
//! compacted, and only then is it known whether the job fits. The partials of shards that are still running count
//! against an allowance for excess memory (the *surplus*) that all jobs share.

use quipu_spec::ids::JobId;
use std::collections::{BTreeMap, BTreeSet};

/// Limit on the total bytes by which all jobs may exceed their memory limits. Beyond it, the dispatcher compacts runs
/// synchronously, and accepts no partials meanwhile.
pub(crate) const SURPLUS_BYTES_MAX: u64 = 64 << 20;

/// The present state of a job's runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunStatus {
    pub exceeds_memory: bool,
    /// Whether the job has several runs, so that they can be merged.
    pub can_compact: bool,
    pub is_compaction_due: bool,
    /// Whether some runs are in memory, and the master has a disk.
    pub can_spill: bool,
    pub is_spill_due: bool,
    pub has_files: bool,
    pub disk: DiskSpace,
}

impl RunStatus {
    /// Returns which merge frees memory, for a caller that cannot wait for a background compaction.
    pub fn urgent_goal(self) -> Option<MergeGoal> {
        if self.can_spill {
            Some(MergeGoal::Spill)
        } else {
            (self.can_compact && !self.has_files).then_some(MergeGoal::AllInMemory)
        }
    }
}

/// How much disk space a job can still use, given the free space and its namespace's quota.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum DiskSpace {
    #[default]
    Ample,
    /// The free space is smaller than the job's stored partials.
    Low,
    /// Like `Low`, and there is also too little space for a file of all the job's runs.
    Exhausted,
}

/// Which runs of a job to merge, and where to put the result.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MergeGoal {
    /// Merge all runs, into a file if the result is large.
    All,
    AllInMemory,
    /// Merge the runs that are in memory into a file.
    Spill,
}

#[derive(Debug, Default)]
pub struct MergeState {
    compacting: BTreeSet<JobId>,
    checkpointing: BTreeSet<JobId>,
    /// The jobs that exceed their memory limit and wait for a compaction, each with the bytes that it has added since.
    behind: BTreeMap<JobId, u64>,
}

impl MergeState {
    /// Records that a job's runs have changed, and grown by `new_bytes`. Returns false if the caller must shrink the
    /// runs synchronously.
    pub fn admit(&mut self, job: JobId, runs: RunStatus, new_bytes: u64) -> bool {
        let may_shrink = runs.can_compact || runs.can_spill;
        if runs.exceeds_memory && may_shrink && new_bytes <= SURPLUS_BYTES_MAX - self.behind.values().sum::<u64>() {
            *self.behind.entry(job).or_default() += new_bytes;
            return true;
        }
        self.behind.remove(&job);
        !runs.exceeds_memory
    }

    /// Returns the compaction that the caller must start, if any.
    pub fn begin_compaction(&mut self, job: JobId, runs: RunStatus) -> Option<MergeGoal> {
        let is_low = runs.disk != DiskSpace::Ample;
        // A checkpoint may free disk space, but an optional merge must not use up the remaining space for its file.
        let can_merge = runs.can_compact && !(runs.has_files && runs.disk == DiskSpace::Exhausted);
        let is_due = runs.is_compaction_due || (is_low && can_merge && !self.checkpointing.contains(&job));
        let is_wanted = self.is_behind(job) || is_due || (runs.is_spill_due && !is_low);
        let can_merge_in_memory = runs.can_compact && !runs.has_files;
        let goal = if can_merge_in_memory && is_low {
            MergeGoal::AllInMemory
        } else if !can_merge_in_memory && runs.can_spill && !is_due {
            MergeGoal::Spill
        } else {
            // While no run is in a file, the merged run may still fit into memory.
            MergeGoal::All
        };
        (is_wanted && self.compacting.insert(job)).then_some(goal)
    }

    /// Ends a job's compaction. Returns false if the job has ended meanwhile.
    pub fn end_compaction(&mut self, job: JobId) -> bool {
        self.compacting.remove(&job)
    }

    /// Returns whether the caller must replace the job's stored partials with its compacted groups.
    pub fn begin_checkpoint(&mut self, job: JobId, stored_bytes: u64, compacted_bytes: u64, disk: DiskSpace) -> bool {
        let saving_min = if disk == DiskSpace::Ample { compacted_bytes } else { compacted_bytes / 4 };
        stored_bytes > compacted_bytes + saving_min && self.checkpointing.insert(job)
    }

    /// Ends a job's checkpoint. Returns false if the job has ended meanwhile.
    pub fn end_checkpoint(&mut self, job: JobId) -> bool {
        self.checkpointing.remove(&job)
    }

    pub fn is_compacting(&self, job: JobId) -> bool {
        self.compacting.contains(&job)
    }

    pub fn is_behind(&self, job: JobId) -> bool {
        self.behind.contains_key(&job)
    }

    /// Removes a job that has ended.
    pub fn forget(&mut self, job: JobId) {
        self.compacting.remove(&job);
        self.checkpointing.remove(&job);
        self.behind.remove(&job);
    }
}
