//! Prepares a store that may lack its latest commands, after a restore, a lost quorum or an accepted loss.

use crate::kv::Writes;
use crate::reads::{ABOVE_ALL, Reads};
use crate::record::{
    JobRecord, META_KEY, Meta, OutputState, ROLLBACK_KEY, Table, decode, encode, job_key, last_number,
};
use crate::{Opened, StoreError};
use quipu_net::spec_json::SpecJson;
use quipu_spec::ids::JobId;
use quipu_spec::job::JobSpec;

/// The end of the error of a job that [may be a repeat](JobRecord::may_be_repeat).
pub const REPEAT_HINT: &str = "; this run was due before the job log was restored, so if it writes a dataset, the rows \
                               may be committed";

/// An unfinished job whose workers commit to a dataset.
pub struct UnfinishedWrite {
    pub job: JobId,
    pub dataset: String,
    record: JobRecord,
}

impl Opened {
    /// Returns the unfinished jobs whose workers commit to a dataset. Corrupt records are skipped, so that they do not
    /// stop a recovery; verification reports them.
    pub fn unfinished_writes(&self) -> Result<Vec<UnfinishedWrite>, StoreError> {
        let (mut unfinished, mut writes) = (Vec::new(), Vec::new());
        self.kv().scan(Table::Jobs, &[], &ABOVE_ALL, &mut |key, value| {
            if decode::<JobRecord>(Table::Jobs, value).is_ok_and(|record| !record.state.is_final()) {
                unfinished.push(JobId(last_number(key)));
            }
            Ok(true)
        })?;
        for job in unfinished {
            let spec = self.spec(job)?.and_then(|json| JobSpec::from_json(&json).ok());
            if let Some(sink) = spec.filter(JobSpec::worker_commits).and_then(|spec| spec.sink) {
                writes.extend(self.job(job)?.map(|record| UnfinishedWrite { job, dataset: sink.folder, record }));
            }
        }
        Ok(writes)
    }

    /// Gives the store a [new identity](Meta::restored), and returns the writes that the caller must commit.
    ///
    /// An unfinished job may have committed its dataset since the store's last command. The writes record that, so such
    /// a job does not fail before a worker has checked the dataset.
    pub fn after_rollback(&mut self, now_ms: u64) -> Result<Writes, StoreError> {
        let head: Meta = self.head().restored(now_ms);
        self.set_head(head);
        let mut writes = Writes::from([((Table::Meta, META_KEY.to_vec()), Some(encode(&head).into()))]);
        writes.insert((Table::Pauses, ROLLBACK_KEY.to_vec()), Some(encode(&now_ms).into()));
        for UnfinishedWrite { job, mut record, .. } in self.unfinished_writes()? {
            let was_due = record.not_before_ms.is_none_or(|at_ms| at_ms <= now_ms);
            if was_due && matches!(record.output, None | Some(OutputState::Staged)) {
                record.output = Some(OutputState::Committing);
                writes.insert((Table::Jobs, job_key(job).to_vec()), Some(encode(&record).into()));
            }
        }
        Ok(writes)
    }
}
