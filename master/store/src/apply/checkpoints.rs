//! The command that records a checkpoint of merged groups, one chunk at a time. See [`StoredRuns`].

use super::Applier;
use crate::StoreError;
use crate::command::{CheckpointPiece, CommandOutcome};
use crate::progress::{Checkpoint, StoredRuns};
use crate::record::{OutputRecord, Progress, ShardRecord, Table, encode, job_key};
use crate::shard_key::ShardKey;
use quipu_calc::reduce::JobReducers;
use quipu_spec::ids::{JobId, ShardId};

/// Records the next chunk of a checkpoint. Ignores a chunk that is out of order, or that covers no more rows than the
/// current checkpoint.
pub(super) fn add_piece(applier: &mut Applier<'_>, piece: CheckpointPiece) -> Result<CommandOutcome, StoreError> {
    let CheckpointPiece { job, epoch, ranges, number, is_last, partial } = piece;
    if let Err(refused) = applier.open_job(job, epoch)? {
        return Ok(refused);
    }
    let mut progress: Progress = applier.read(Table::Progress, &job_key(job))?.unwrap_or_default();
    let covered = Progress { ranges, ..Progress::default() };
    let rows = covered.rows();
    let is_current_pass = JobReducers::pass_of(&partial) == progress.pass();
    let Some(StoredRuns { present, coming }) =
        progress.runs.as_mut().filter(|runs| is_current_pass && rows > runs.present.rows)
    else {
        return Ok(CommandOutcome::Ignored);
    };
    if number == 0 {
        remove_pieces(applier, job, std::mem::replace(coming, Checkpoint::without_pieces(rows, present.pieces.end)));
    } else if (rows, number) != (coming.rows, coming.piece_count()) {
        return Ok(CommandOutcome::Ignored);
    }
    let record = ShardRecord { shard: ShardId(0), rows: 0, output: OutputRecord::Run(partial), made_by: None };
    applier.draft.put(Table::Shards, &ShardKey::Piece(coming.pieces.end).encode(job), encode(&record));
    coming.pieces.end = coming.pieces.end.next();
    if is_last {
        let whole = std::mem::replace(coming, Checkpoint::without_pieces(0, coming.pieces.end));
        remove_pieces(applier, job, std::mem::replace(present, whole));
        let (from, to) = ShardKey::shard_bounds(job);
        for shard in applier.draft.keys(Table::Shards, &from, &to)? {
            if let ShardKey::Shard { first_row } = ShardKey::decode(&shard)
                && covered.overlaps(first_row, first_row + 1)
            {
                applier.draft.remove(Table::Shards, &shard);
                progress.unmerged = progress.unmerged.saturating_sub(1);
            }
        }
        // Every checkpoint includes the partials that were merged before the first sorted run.
        progress.partial = progress.partial.as_deref().and_then(JobReducers::start_of_pass);
    }
    applier.draft.put(Table::Progress, &job_key(job), encode(&progress));
    Ok(CommandOutcome::Done)
}

fn remove_pieces(applier: &mut Applier<'_>, job: JobId, checkpoint: Checkpoint) {
    for key in ShardKey::pieces(checkpoint.pieces) {
        applier.draft.remove(Table::Shards, &key.encode(job));
    }
}
