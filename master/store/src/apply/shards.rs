//! Commands on shards: record a completion, merge small partials, and revert shards whose outputs are lost.

use super::Applier;
use crate::StoreError;
use crate::command::{CommandOutcome, Completion};
use crate::progress::{Progress, merge_partial};
use crate::record::{OutputBlob, OutputRecord, ShardRecord, SpoolRecord, Table, decode, encode, job_key};
use crate::shard_key::ShardKey;
use quipu_calc::reduce::JobReducers;
use quipu_spec::ids::{Epoch, JobId};

/// Maximum number of unmerged partials per job. Merging each on arrival would rewrite the merged state every time.
const UNMERGED_MAX: u32 = 64;
/// Size above which a partial is merged immediately, because a merge holds all unmerged partials in memory.
pub const UNMERGED_BYTES_MAX: usize = 256 << 10;
/// Large partials of grouped reductions stay unmerged until they total about this many bytes, because their merged
/// result keeps growing. The store merges such partials only if it is in memory, or while some master does not support
/// [`StoredRuns`](crate::progress::StoredRuns).
const UNMERGED_GROUP_BYTES_MAX: usize = 64 << 20;

pub(super) fn complete(applier: &mut Applier<'_>, done: Completion) -> Result<CommandOutcome, StoreError> {
    if let Err(refused) = applier.open_job(done.job, done.epoch)? {
        return Ok(refused);
    }
    let key = job_key(done.job);
    let mut progress: Progress = applier.read(Table::Progress, &key)?.unwrap_or_default();
    let partial: &[u8] = done.output.partial().map_or(&[], |bytes| bytes);
    let begins_pass = JobReducers::pass_of(partial) > progress.pass();
    if begins_pass && done.rows > 0 {
        remove_shards(applier, done.job)?;
        progress.begin_pass();
    }
    if !progress.complete(&done) {
        return Ok(CommandOutcome::Ignored);
    }
    if begins_pass && progress.runs.is_some() {
        progress.partial = JobReducers::start_of_pass(partial);
    }
    let is_large = if JobReducers::has_groups(partial) {
        partial.len().saturating_mul(progress.unmerged as usize) > UNMERGED_GROUP_BYTES_MAX
    } else {
        partial.len() > UNMERGED_BYTES_MAX
    };
    if !matches!(done.output, OutputRecord::None) {
        let record = ShardRecord { shard: done.shard, rows: done.rows, output: done.output, made_by: done.made_by };
        put_output(applier, done.job, done.first_row, &record, done.spool);
    }
    // Also merge the partials when a new pass begins, because the pass number is stored in the merged partial.
    if progress.runs.is_none() && (progress.unmerged >= UNMERGED_MAX || is_large || begins_pass) {
        merge_partials(applier, done.job, &mut progress)?;
    }
    applier.draft.put(Table::Progress, &key, encode(&progress));
    Ok(CommandOutcome::Done)
}

pub(super) fn put_output(
    applier: &mut Applier<'_>,
    job: JobId,
    first_row: u64,
    record: &ShardRecord,
    spool: Option<SpoolRecord>,
) {
    applier.changes.outputs.extend(OutputBlob::from_record(job, first_row, &record.output));
    let shard = ShardKey::Shard { first_row }.encode(job);
    match spool {
        Some(spool) => applier.draft.put(Table::SpoolOffsets, &shard, encode(&spool)),
        // The output is stored in its own blob file and has no offset. Remove any offset left by a lost shard that
        // began at the same row.
        None if matches!(record.output, OutputRecord::Filed { .. }) => {
            applier.draft.remove(Table::SpoolOffsets, &shard);
        }
        None => {}
    }
    applier.draft.put(Table::Shards, &shard, encode(record));
}

pub(super) fn run_again(
    applier: &mut Applier<'_>,
    job: JobId,
    epoch: Epoch,
    shards: &[u64],
) -> Result<CommandOutcome, StoreError> {
    if let Err(refused) = applier.open_job(job, epoch)? {
        return Ok(refused);
    }
    let key = job_key(job);
    let mut progress: Progress = applier.read(Table::Progress, &key)?.unwrap_or_default();
    if progress.failed > 0 {
        // The job has failed rows, and the store does not record which shards they belong to. So every shard must run
        // again, not only the lost shards.
        remove_shards(applier, job)?;
        progress = Progress { next_shard: progress.next_shard, ..Progress::default() };
    }
    for &first_row in shards {
        let shard = ShardKey::Shard { first_row }.encode(job);
        let Some(record) = applier.read::<ShardRecord>(Table::Shards, &shard)? else { continue };
        progress.take_back(first_row, first_row.saturating_add(record.rows));
        applier.draft.remove(Table::Shards, &shard);
        applier.draft.remove(Table::SpoolOffsets, &shard);
    }
    applier.draft.put(Table::Progress, &key, encode(&progress));
    Ok(CommandOutcome::Done)
}

fn merge_partials(applier: &mut Applier<'_>, job: JobId, progress: &mut Progress) -> Result<(), StoreError> {
    let mut shards = shards(applier, job)?;
    shards.retain(|(_, record)| matches!(record.output, OutputRecord::Partial(_)));
    let unmerged = shards.iter().filter_map(|(_, record)| match &record.output {
        OutputRecord::Partial(bytes) => Some(bytes),
        _ => None,
    });
    let mut merged = None;
    // If a worker's partial is invalid, skip the merge instead of stopping the store. The dispatcher gets the same
    // error, and fails the job.
    if progress.partial.iter().chain(unmerged).try_for_each(|bytes| merge_partial(&mut merged, bytes)).is_err() {
        return Ok(());
    }
    for (key, _) in &shards {
        applier.draft.remove(Table::Shards, key);
    }
    progress.partial = merged.map(|merged| merged.to_bytes().into());
    progress.unmerged = 0;
    // Store a large merged partial with groups in a shard's record instead of the progress record, because the progress
    // record is rewritten whenever a shard completes.
    if let Some((key, record)) = shards.pop()
        && let Some(bytes) =
            progress.partial.take_if(|bytes| JobReducers::has_groups(bytes) && bytes.len() > UNMERGED_BYTES_MAX)
    {
        progress.partial = JobReducers::start_of_pass(&bytes);
        applier.draft.put(Table::Shards, &key, encode(&ShardRecord { output: OutputRecord::Partial(bytes), ..record }));
        progress.unmerged = 1;
    }
    Ok(())
}

fn shards(applier: &Applier<'_>, job: JobId) -> Result<Vec<(Vec<u8>, ShardRecord)>, StoreError> {
    let (from, to) = ShardKey::bounds(job);
    let pairs = applier.draft.pairs(Table::Shards, &from, &to)?;
    pairs.into_iter().map(|(key, bytes)| Ok((key, decode(Table::Shards, &bytes)?))).collect()
}

pub(super) fn remove_shards(applier: &mut Applier<'_>, job: JobId) -> Result<(), StoreError> {
    let (from, to) = ShardKey::bounds(job);
    for table in [Table::Shards, Table::SpoolOffsets] {
        for shard in applier.draft.keys(table, &from, &to)? {
            applier.draft.remove(table, &shard);
        }
    }
    Ok(())
}
