//! The runs that the shards of one stage have produced, and the workers that hold them.

use quipu_api::service::{Code, ServiceError};
use quipu_scheduler::RowRange;
use quipu_spec::ids::NodeId;
use quipu_spec::stage::StageRun;
use std::collections::BTreeMap;

/// The maximum number of runs of a stage. A lease may list them all, and must fit into one message.
pub const RUNS_MAX: usize = 200_000;

pub(crate) struct HeldRun {
    pub run: StageRun,
    /// The range of work (rows or partitions) of the shard that produced the run.
    pub units: RowRange,
    pub holder: Option<NodeId>,
    pub has_failed_rows: bool,
    pub losses: u32,
}

/// The runs of a stage, keyed by the start of their shard's range.
#[derive(Default)]
pub(crate) struct HeldRuns(pub BTreeMap<u64, HeldRun>);

impl HeldRuns {
    /// Adds the run of a shard, unless its output is empty.
    pub(crate) fn add(
        &mut self,
        units: RowRange,
        output: &[u8],
        holder: Option<NodeId>,
        has_failed_rows: bool,
    ) -> Result<(), ServiceError> {
        if output.is_empty() {
            return Ok(());
        }
        if self.0.len() == RUNS_MAX {
            let message =
                format!("a sort, a merge or a window function has at most {RUNS_MAX} shards; split the input");
            return Err(ServiceError::new(Code::TooManyRows, message));
        }
        self.0.insert(
            units.first_row,
            HeldRun { run: run_of(units, output)?, units, holder, has_failed_rows, losses: 0 },
        );
        Ok(())
    }

    /// Replaces a run with its recomputed copy. Later stages were planned with the run's rows, so the copy must cover
    /// exactly the same rows.
    pub(crate) fn replace(
        &mut self,
        units: RowRange,
        output: &[u8],
        holder: Option<NodeId>,
    ) -> Result<(), ServiceError> {
        let Some(held) = self.0.get_mut(&units.first_row).filter(|held| held.units == units) else {
            let message = format!("the lost shard at row {} ended early when it was computed again", units.first_row);
            return Err(ServiceError::new(Code::ResultsDiffer, message));
        };
        (held.run, held.holder, held.losses) = (run_of(units, output)?, holder, held.losses + 1);
        Ok(())
    }
}

fn run_of(RowRange { first_row, .. }: RowRange, output: &[u8]) -> Result<StageRun, ServiceError> {
    let run = postcard::from_bytes::<StageRun>(output).ok().filter(|run| run.first_row == first_row);
    run.ok_or_else(|| ServiceError::new(Code::BadPartial, format!("the shard at row {first_row} names no run")))
}
