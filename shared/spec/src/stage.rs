//! Stages: the sets of shards that a job runs before or after those of its rows.

use crate::ids::JobId;
use serde::{Deserialize, Serialize};

/// Job ids never reach this bit, so the bits from here up can encode a stage.
const STAGE_SHIFT: u32 = 56;
/// Maximum nesting depth of window functions.
pub const WINDOW_LEVELS_MAX: u8 = 16;

/// An auxiliary stage of a job. The scheduler and the workers treat it as a separate job, whose id derives from the id
/// of the job that owns it. A stage's progress is not recorded, so a new leader runs the stage again. A stage reads
/// only the outputs of stages that sort before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// Finds the records of text files. Its units are byte ranges.
    Index,
    /// Computes the window functions of one level of nesting.
    Window(u8, WindowStep),
    /// Re-executes the job's shards whose intermediate runs were lost. Its units are rows.
    Rows,
    /// Merges the runs of the job's shards. Its units are key ranges.
    Merge,
    /// Adds the job's files to the manifest of their dataset. The stage is a single unit of work.
    Commit,
    /// Removes the files of a job that has failed or was cancelled, and fences its commit. The stage is a single unit
    /// of work.
    Abort,
}

/// The two stages of window functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WindowStep {
    /// Evaluates the functions' arguments, and partitions them by group. Its units are rows.
    Arguments,
    /// Computes the functions' values in row order. Its units are partitions.
    Scan,
}

impl Stage {
    /// Returns the id under which this stage of a job is scheduled.
    pub fn id(self, job: JobId) -> JobId {
        let number = match self {
            Self::Index => 1,
            Self::Rows => 2,
            Self::Merge => 3,
            Self::Commit => 4,
            Self::Abort => 64,
            Self::Window(level, step) => 5 + 2 * u64::from(level) + step as u64,
        };
        JobId(job.0 | number << STAGE_SHIFT)
    }

    /// Returns the stage that `id` encodes; `None` for the id of a job.
    pub fn from_id(id: JobId) -> Option<Self> {
        Some(match (id.0 >> STAGE_SHIFT) as u8 {
            0 => return None,
            1 => Self::Index,
            2 => Self::Rows,
            3 => Self::Merge,
            4 => Self::Commit,
            64 => Self::Abort,
            number if number % 2 == 1 => Self::Window((number - 5) / 2, WindowStep::Arguments),
            number => Self::Window((number - 5) / 2, WindowStep::Scan),
        })
    }

    /// Returns whether the stage's shards evaluate formulas over the job's input.
    pub fn reads_rows(self) -> bool {
        matches!(self, Self::Rows | Self::Window(_, WindowStep::Arguments))
    }
}

impl JobId {
    /// Returns the job that a [`Stage`] belongs to. The id of a job is returned unchanged.
    pub fn owner(self) -> Self {
        Self(self.0 & ((1 << STAGE_SHIFT) - 1))
    }
}

/// Identifies a run: the data that a shard leaves for a later stage. The shard's output begins with this header, or is
/// empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StageRun {
    /// The first unit of the shard that wrote the run.
    pub first_row: u64,
    /// The offset of the run's index, which follows the data and ends the run.
    pub index_offset: u64,
    /// The run's size in bytes.
    pub bytes: u64,
    /// The checksum of the index, which holds the checksums of the data.
    pub checksum: u64,
}

/// One unit of [`Stage::Merge`]. Keys are compared in their encoded form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The range's position in key order.
    pub number: u64,
    /// The inclusive lower bound.
    pub start: Vec<u8>,
    /// The exclusive upper bound; `None` for the last range.
    pub end: Option<Vec<u8>>,
    /// The runs that may have keys in the range, each identified by its first row.
    pub runs: Vec<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_ids_round_trip() {
        let job = JobId((1 << 53) + 7);
        assert_eq!((Stage::from_id(job), job.owner()), (None, job));
        let windows = [Stage::Window(0, WindowStep::Arguments), Stage::Window(WINDOW_LEVELS_MAX, WindowStep::Scan)];
        for stage in [Stage::Index, Stage::Rows, Stage::Merge, Stage::Commit, Stage::Abort].into_iter().chain(windows) {
            assert_eq!((Stage::from_id(stage.id(job)), stage.id(job).owner()), (Some(stage), job));
        }
    }
}
