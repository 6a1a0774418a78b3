//! Stages: the sets of shards that a job runs before or after those of its rows.

use crate::ids::JobId;
use serde::{Deserialize, Serialize};

/// Job ids never reach this bit, so the bits from here on can name a stage.
const STAGE_SHIFT: u32 = 60;

/// An auxiliary stage of a job. The scheduler and the workers treat it as a job of its own, whose id derives from its
/// owner's. Its progress is not recorded: a new leader runs it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Finds the records of text files. Its units are byte ranges.
    Index = 1,
    /// Merges the groups or sorted rows that the job's shards have written. Its units are key ranges.
    Merge = 2,
    /// Adds the job's files to the manifest of their dataset. It has one unit.
    Commit = 3,
}

impl Stage {
    /// Every stage.
    pub const ALL: [Self; 3] = [Self::Index, Self::Merge, Self::Commit];

    /// The id under which this stage of a job is scheduled.
    pub fn id(self, job: JobId) -> JobId {
        JobId(job.0 | (self as u64) << STAGE_SHIFT)
    }

    /// The stage that an id names; `None` for the id of a job.
    pub fn of(id: JobId) -> Option<Self> {
        Self::ALL.into_iter().find(|stage| id.0 >> STAGE_SHIFT == *stage as u64)
    }
}

impl JobId {
    /// The job that a [`Stage`] belongs to. The id of a job stays as it is.
    pub fn owner(self) -> Self {
        Stage::of(self).map_or(self, |stage| Self(self.0 ^ (stage as u64) << STAGE_SHIFT))
    }
}

/// The sorted groups or rows of one shard, in a file in the job's output directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFile {
    /// The first row of its shard.
    pub first_row: u64,
    /// The offset of its index, which follows the groups and ends the file.
    pub index_offset: u64,
    /// The checksum of its index, which has the checksums of the groups.
    pub checksum: u64,
}

/// One unit of [`Stage::Merge`]. Keys are compared in their encoded form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Vec<u8>,
    /// The exclusive upper bound; `None` for the last range.
    pub end: Option<Vec<u8>>,
    /// The files that may have such keys.
    pub files: Vec<GroupFile>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_ids_name_their_job_and_stage() {
        let job = JobId((1 << 53) + 7);
        assert_eq!((Stage::of(job), job.owner()), (None, job));
        for stage in Stage::ALL {
            assert_eq!((Stage::of(stage.id(job)), stage.id(job).owner()), (Some(stage), job));
        }
    }
}
