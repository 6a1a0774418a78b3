//! The command that records a checkpoint of merged groups, one chunk at a time. See [`StoredRuns`].

use super::Applier;
use crate::StoreError;
use crate::command::{CheckpointChunk, CommandOutcome};
use crate::progress::{Checkpoint, Progress, StoredRuns};
use crate::record::{OutputRecord, ShardRecord, Table, encode, job_key};
use crate::shard_key::ShardKey;
use quipu_calc::reduce::JobReducers;
use quipu_spec::ids::{JobId, ShardId};

/// Records the next chunk of a checkpoint. Ignores a chunk that is out of order, or that covers no more rows than the
/// current checkpoint.
pub(super) fn add_chunk(applier: &mut Applier<'_>, chunk: CheckpointChunk) -> Result<CommandOutcome, StoreError> {
    let CheckpointChunk { job, epoch, ranges, number, is_last, partial } = chunk;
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
        remove_chunks(applier, job, std::mem::replace(coming, Checkpoint::without_chunks(rows, present.chunks.end)));
    } else if (rows, number) != (coming.rows, coming.chunk_count()) {
        return Ok(CommandOutcome::Ignored);
    }
    let record = ShardRecord { shard: ShardId(0), rows: 0, output: OutputRecord::Run(partial), made_by: None };
    applier.draft.put(Table::Shards, &ShardKey::Chunk(coming.chunks.end).encode(job), encode(&record));
    coming.chunks.end = coming.chunks.end.next();
    if is_last {
        let whole = std::mem::replace(coming, Checkpoint::without_chunks(0, coming.chunks.end));
        remove_chunks(applier, job, std::mem::replace(present, whole));
        let (from, to) = ShardKey::shard_bounds(job);
        for shard in applier.draft.keys(Table::Shards, &from, &to)? {
            if let ShardKey::Shard { first_row } = ShardKey::decode(&shard)
                && covered.overlaps(first_row, first_row + 1)
            {
                applier.draft.remove(Table::Shards, &shard);
                progress.unmerged = progress.unmerged.saturating_sub(1);
            }
        }
        // Reset `progress.partial` to a partial without rows, because the new checkpoint already includes the rows that
        // were merged into it before the first `OutputRecord::Run`.
        progress.partial = progress.partial.as_deref().and_then(JobReducers::start_of_pass);
    }
    applier.draft.put(Table::Progress, &job_key(job), encode(&progress));
    Ok(CommandOutcome::Done)
}

fn remove_chunks(applier: &mut Applier<'_>, job: JobId, checkpoint: Checkpoint) {
    for key in ShardKey::chunks(checkpoint.chunks) {
        applier.draft.remove(Table::Shards, &key.encode(job));
    }
}
