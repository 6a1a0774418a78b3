//! Rechecks: jobs that run shards of a succeeded job again and compare the digests of their results with the recorded
//! ones. The result is a signed statement.
//!
//! Each shard covers the same rows as before, so its digest must match. A job with reductions keeps no shards, so it is
//! recomputed in full and its result document is compared.

use crate::errors::{store_error, unknown_job};
use crate::opening::JobOpener;
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_api::service::{Code, JobState, ServiceError};
use quipu_api::statement::{DIFFERING_REPORTED_MAX, DifferingRows, SignedStatement, Statement, VerifiedShards};
use quipu_master_results::log::ResultLog;
use quipu_master_store::command::VerifiedCounts;
use quipu_master_store::progress::Progress;
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{OutputRecord, RecheckRecord, ResultHead};
use quipu_master_store::sequencer::unix_ms;
use quipu_scheduler::{CutShard, Done, JobPlan, RowRange, Verification};
use quipu_spec::ids::NodeId;
use quipu_spec::job::{JobSpec, QueueOptions};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The default number of shards to verify. A job with at most this many shards is verified in full; of a larger job,
/// about this many shards are verified.
const SMALL_JOB_SHARDS: u64 = 1_000;
/// The maximum number of shards that one verification job executes, since it keeps their digests in memory.
const SHARDS_MAX: u64 = 10_000;

/// Signs bytes with the key of the cluster's authority, if this master has it.
pub type SignBytes = Arc<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// The recorded size, digest and worker of a shard.
struct MadeShard {
    rows: u64,
    digest: [u8; 32],
    by: Option<NodeId>,
}

pub struct Recheck {
    /// The verification statement, with the fields that are known before verification starts.
    statement: Statement,
    rows_total: u64,
    /// The shards that are executed again, by first row.
    made: BTreeMap<u64, MadeShard>,
    /// The digest of the original job's result, if that job has reductions.
    document: Option<[u8; 32]>,
    found: Mutex<VerifiedShards>,
    /// Whether a shard has ended at another row than the original, so that their digests cannot be compared.
    has_other_rows: AtomicBool,
    sign: Option<SignBytes>,
}

/// Returns the fraction of shards to execute again, in thousandths.
fn permille(asked: Option<u32>, shards: u64) -> u32 {
    let part_of = |wanted: u64| (wanted * 1_000 / shards.max(1)).clamp(1, 1_000) as u32;
    asked.unwrap_or_else(|| part_of(SMALL_JOB_SHARDS)).min(part_of(SHARDS_MAX))
}

/// Returns the digest of what a job computes, ignoring its name and queue options.
fn program_digest(spec: JobSpec) -> Result<String, ServiceError> {
    let program = JobSpec { name: None, queue: QueueOptions::default(), ..spec };
    let json = serde_json::to_vec(&program).map_err(|error| ServiceError::new(Code::BadSpec, error.to_string()))?;
    Ok(blake3::hash(&json).to_hex().to_string())
}

impl Recheck {
    /// Reads the records and the whole result of the job to verify. Blocks.
    pub fn open(opener: &JobOpener, asked: RecheckRecord) -> Result<Self, ServiceError> {
        let RecheckRecord { job, permille: share, key } = asked;
        let record = opener.store.job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        if record.state != JobState::Succeeded {
            return Err(ServiceError::new(Code::NotVerifiable, format!("job {job} is {}", record.state.name())));
        }
        // Serialise the reads of large documents: each is read whole, and many verifications may be opened at once.
        static READING: Mutex<()> = Mutex::new(());
        let is_long = opener.ledger.document_bytes(job) > 0;
        let _alone = is_long.then(|| READING.lock());
        let head = opener.store.result(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        let disk = opener.disk_results(job, &record.fixed.namespace).ok_or_else(|| unknown_job(job))?;
        let spec = opener.spec(job)?;
        // A job with a sink is compared by shard: its shard records list the written files, and are kept after the
        // commit.
        let has_rows = matches!(head, ResultHead::Rows { .. }) || spec.sink.is_some();
        let (result, result_bytes) = ResultLog::ended(disk, head).map_err(store_error)?.digest()?;
        let document = (!has_rows).then(|| *result.as_bytes());
        let statement = Statement {
            job,
            submitted_at_ms: record.fixed.submitted_at_ms,
            ended_at_ms: record.ended_at_ms.unwrap_or_default(),
            program: program_digest(spec)?,
            inputs: record.fixed.upload.iter().flat_map(|all| all.split(' ')).map(str::to_owned).collect(),
            result: result.to_hex().to_string(),
            result_bytes,
            numerics: quipu_calc::NUMERICS_VERSION,
            verified: VerifiedShards::default(),
        };
        let shards_total = if document.is_some() { 1 } else { record.shards_done };
        let chosen = Verification { permille: permille(share, shards_total), key };
        // Always verify at least one shard.
        let (surely, mut number) = (key % shards_total.max(1), 0);
        let mut made = BTreeMap::new();
        let read = opener.store.shards(job, &mut |first_row, shard| {
            let digest = match shard.output {
                OutputRecord::Inline(rows) => *blake3::hash(&rows).as_bytes(),
                OutputRecord::Spooled { digest, .. } | OutputRecord::Filed { digest, .. } => digest,
                OutputRecord::None | OutputRecord::Partial(_) | OutputRecord::Run(_) => return true,
            };
            if (chosen.chooses(first_row) || number == surely) && (made.len() as u64) < SHARDS_MAX {
                made.insert(first_row, MadeShard { rows: shard.rows, digest, by: shard.made_by });
            }
            number += 1;
            true
        });
        read.map_err(store_error)?;
        let found = Mutex::new(VerifiedShards { shards_total, ..VerifiedShards::default() });
        let rows_total = record.rows_total.unwrap_or(record.rows_done);
        Ok(Self {
            statement,
            rows_total,
            made,
            document,
            found,
            has_other_rows: false.into(),
            sign: opener.sign.clone(),
        })
    }

    /// Returns whether the recheck compares the digests of shards, rather than a result document.
    pub fn compares_shards(&self) -> bool {
        self.document.is_none()
    }

    /// Returns the progress to submit to the scheduler: all rows count as done except the shards left to verify.
    pub fn schedule(&self, plan: &mut JobPlan, progress: &Progress) -> Done {
        if !self.compares_shards() {
            return Done { next_shard: progress.next_shard, ..Done::default() };
        }
        (plan.rows_known, plan.rows_final, plan.fail_fast) = (self.rows_total, true, false);
        let is_left = |&(first_row, shard): &(&u64, &MadeShard)| !progress.overlaps(*first_row, first_row + shard.rows);
        let cut = self.made.iter().filter(is_left).map(|(&first_row, shard)| CutShard {
            rows: RowRange { first_row, rows: shard.rows },
            made_by: shard.by.clone(),
        });
        let cut: Vec<CutShard> = cut.collect();
        let (mut ranges, mut next) = (Vec::new(), 0);
        for CutShard { rows: RowRange { first_row, rows }, .. } in &cut {
            ranges.push(RowRange { first_row: next, rows: first_row - next });
            next = first_row + rows;
        }
        ranges.push(RowRange { first_row: next, rows: self.rows_total.saturating_sub(next) });
        Done { ranges, shards: progress.shards, next_shard: progress.next_shard, failed_row: None, cut }
    }

    /// Compares a recorded shard of this recheck with the original.
    pub fn compare(&self, first_row: u64, rows: u64, output: &OutputRecord, again_by: Option<&NodeId>) {
        let (Some(made), OutputRecord::Inline(digest)) = (self.made.get(&first_row), output) else { return };
        if made.rows == rows {
            self.count((first_row, rows), made.digest[..] == digest[..], made.by.as_ref(), again_by);
        } else {
            self.has_other_rows.store(true, Ordering::Relaxed);
        }
    }

    fn count(&self, (first_row, rows): (u64, u64), is_same: bool, made_by: Option<&NodeId>, again_by: Option<&NodeId>) {
        let mut found = self.found.lock();
        found.shards += 1;
        found.rows += rows;
        found.alone += u64::from(made_by.is_some() && made_by == again_by);
        if !is_same {
            found.differ += 1;
            if found.differing.len() < DIFFERING_REPORTED_MAX {
                let (made_by, again_by) = (made_by.cloned(), again_by.cloned());
                found.differing.push(DifferingRows { first_row, rows, made_by, again_by });
            }
        }
    }

    /// Returns the signed statement, once all shards are done. `document` is the digest of the recomputed reductions.
    pub fn finish(&self, document: Option<blake3::Hash>) -> Result<Bytes, ServiceError> {
        if let (Some(before), Some(document)) = (&self.document, document) {
            self.count((0, self.rows_total), document.as_bytes() == before, None, None);
        }
        let mut verified = self.found.lock().clone();
        if verified.shards == 0 && self.has_other_rows.load(Ordering::Relaxed) {
            let message = format!(
                "no shard of job {} can be compared, because this version ends its shards at other rows; run it again",
                self.statement.job
            );
            return Err(ServiceError::new(Code::NotVerifiable, message));
        }
        verified.at_ms = unix_ms();
        verified.differing.sort_by_key(|rows| rows.first_row);
        let statement = Statement { verified, ..self.statement.clone() };
        let signature = self.sign.as_ref().and_then(|sign| sign(&statement.signed_bytes()));
        let signature = signature.map(hex::encode);
        let mut json = serde_json::to_vec(&SignedStatement { statement, signature })
            .map_err(|error| ServiceError::new(Code::BadSpec, format!("write the statement: {error}")))?;
        json.push(b'\n');
        Ok(json.into())
    }

    /// Returns the counts of the verified job's shards whose results matched.
    pub fn verified(&self) -> VerifiedCounts {
        let found = self.found.lock();
        let shards = found.shards - found.differ;
        VerifiedCounts { job: self.statement.job, shards, alone: found.alone.min(shards) }
    }
}

#[cfg(test)]
mod tests {
    use super::permille;

    #[test]
    fn fraction_of_verified_shards_shrinks_for_large_jobs() {
        assert_eq!(
            [1, 1_000, 2_000, 100_000, 50_000_000].map(|shards| permille(None, shards)),
            [1_000, 1_000, 500, 10, 1]
        );
        assert_eq!(
            [10, 100_000].map(|shards| permille(Some(1_000), shards)),
            [1_000, 100],
            "the share is capped by memory"
        );
        assert_eq!(permille(Some(5), 10), 5);
    }
}
