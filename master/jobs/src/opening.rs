//! Opens a job: builds its in-memory entry from its stored state.

use crate::admission::{Admission, AdmittedJob};
use crate::entry::{JobEntry, JobTable};
use crate::errors::{no_uploads, store_error, unknown_job, unknown_upload};
use crate::lookups::LookupFiles;
use crate::recheck::{Recheck, SignBytes};
use crate::scan::JobScan;
use crate::schedules::ScheduledUploads;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use quipu_api::service::{Code, JobState, ServiceError};
use quipu_calc::reduce::{JobReducers, ReduceError};
use quipu_calc::table::dataset::DatasetIndex;
use quipu_master_input::dataset::{AdmittedParts, RowIndex};
use quipu_master_input::table_index::{TableIndex, TableLocation};
use quipu_master_input::uploads::Uploads;
use quipu_master_results::local_spill::LocalSpill;
use quipu_master_results::log::{DiskResults, RECORD_BYTES_MAX, ResultLog};
use quipu_master_stages::partials::Recorded;
use quipu_master_store::blobs::{Blob, OutputBlob};
use quipu_master_store::command::Command;
use quipu_master_store::ledger::ByteLedger;
use quipu_master_store::progress::Progress;
use quipu_master_store::reads::Reads;
use quipu_master_store::record::RecheckRecord;
use quipu_master_store::sequencer::unix_ms;
use quipu_master_store::{Store, StoreError, blobs};
use quipu_net::spec_json::SpecJson;
use quipu_node::live::Live;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{Epoch, JobId};
use quipu_spec::job::{JobKind, JobSpec, TableInput, TableSchema};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Where results are kept until they are read.
#[derive(Clone, Debug)]
pub enum ResultStorage {
    /// Results stay in memory for one reader. Used by an embedded master, whose client is in the same process.
    Memory {
        /// Where groups spill, if the process's memory is limited.
        spill: Option<LocalSpill>,
    },
    /// Results go into the store, and into files in a directory.
    Disk {
        dir: PathBuf,
        /// The maximum bytes of one job's results.
        job_bytes_max: u64,
    },
}

impl ResultStorage {
    fn local_spill(&self) -> Option<LocalSpill> {
        if let Self::Memory { spill } = self { spill.clone() } else { None }
    }
}

#[derive(Clone)]
pub struct JobOpener {
    pub store: Arc<Store>,
    /// The rules for admitting jobs.
    pub admission: Live<Admission>,
    /// The uploaded tables; `None` on an embedded master, which takes no uploads.
    pub uploads: Option<Arc<Uploads>>,
    pub results: ResultStorage,
    pub ledger: Arc<ByteLedger>,
    /// The function that signs verification statements; `None` on an embedded master, which issues no statements.
    pub sign: Option<SignBytes>,
}

quipu_spec::impl_send_sync!(JobOpener { store, admission, uploads, results, ledger, sign });

impl JobOpener {
    /// Opens a job. Blocks on the disk. Fails if its table is gone.
    pub fn open(&self, job: JobId, admitted: AdmittedJob) -> Result<JobEntry, ServiceError> {
        let record = self.store.job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        let recorded = self.recorded(job, &admitted)?;
        if let Some(fetch) = self.fetch_uploads([&*admitted.spec]) {
            blobs::wait_for(fetch)?;
        }
        let scan = JobScan::open(&self.admission.get(), &admitted);
        let index = match &admitted.spec.kind {
            JobKind::Map { input, schema, .. } if scan.is_none() => {
                let namespace = &admitted.spec.queue.namespace;
                let early = self.early_input(&admitted.spec);
                let early =
                    early.map_or(Ok(None), |(uploads, digest)| uploads.take_arriving(digest, namespace, job))?;
                Some(Arc::new(match early {
                    Some(upload) => RowIndex::File(Box::new(TableIndex::from_arriving(upload, schema.clone()))),
                    None => self
                        .check_upload(&admitted.spec)
                        .and_then(|()| self.row_index(&admitted, input, schema.clone()))?,
                }))
            }
            _ => None,
        };
        let recheck = record.recheck().map(|asked| self.recheck(job, asked, index.as_deref())).transpose()?;
        let header = Bytes::from(admitted.header.clone());
        let results = match self.disk_results(job, &record.fixed.namespace) {
            Some(disk) if recheck.is_some() || admitted.ends_with_stage() => ResultLog::for_document(disk),
            Some(disk) => {
                let results = ResultLog::on_disk(header, disk).map_err(store_error)?;
                // Nothing is being written yet, so the rewind cannot fail.
                results.rewind();
                results
            }
            None => ResultLog::in_memory(header).with_local_spill(self.results.local_spill()),
        };
        let results = if admitted.selector.is_some() { results.with_hidden_outputs() } else { results };
        let age = Duration::from_millis(unix_ms().saturating_sub(record.fixed.submitted_at_ms));
        let mut entry = JobEntry::new(job, &record, age, admitted, recorded, Arc::new(results), index);
        entry.end_results_before(&entry.recorded().progress.errors);
        entry.recheck = recheck;
        entry.scan = scan.map(Arc::new);
        entry.lookups = Arc::new(LookupFiles::open(self, &entry.admitted.spec)?);
        Ok(entry)
    }

    /// Returns a future that fetches the jobs' uploads from other masters, or `None` if this master has them all.
    pub fn fetch_uploads<'a>(
        &self,
        specs: impl IntoIterator<Item = &'a JobSpec>,
    ) -> Option<BoxFuture<'static, Result<(), ServiceError>>> {
        let (replicas, uploads) = (self.store.replicas()?, self.uploads.as_ref()?);
        let mut missing = ScheduledUploads::from_jobs(specs).into_all();
        missing.retain(|(digest, owner)| !uploads.is_owned(digest, owner) || uploads.path(digest).is_none());
        if missing.is_empty() {
            return None;
        }
        Some(Box::pin(async move {
            for (digest, owner) in missing {
                // If no master has the upload, the error is reported when the job opens it.
                replicas.fetch(Blob::Upload { digest, owner }).await?;
            }
            Ok(())
        }))
    }

    /// Returns the recorded outputs of a job that no master has any more. Blocks.
    pub fn lost_outputs(&self, job: JobId) -> Result<Vec<OutputBlob>, ServiceError> {
        let ResultStorage::Disk { dir, .. } = &self.results else { return Ok(Vec::new()) };
        let mut missing = blobs::outputs(&self.store, job).map_err(store_error)?;
        missing.retain(|blob| blobs::locate(&*self.store, dir, blob).is_none());
        if !missing.is_empty()
            && let Some(replicas) = self.store.replicas()
        {
            let asked = missing.iter().copied().map(Blob::Output).collect();
            let lost = BTreeSet::from_iter(blobs::wait_for(async move { Ok(replicas.lost(asked).await) })?);
            missing.retain(|blob| lost.contains(&Blob::Output(*blob)));
        }
        Ok(missing)
    }

    /// Marks shards to be run again if no master has their outputs any more. Blocks.
    pub fn run_lost_again(&self, job: JobId, epoch: Epoch) -> Result<(), ServiceError> {
        if self.store.progress(job).map_err(store_error)?.shards == 0 {
            return Ok(());
        }
        let shards: Vec<u64> = self.lost_outputs(job)?.iter().filter_map(|blob| blob.first_row).collect();
        if shards.is_empty() {
            return Ok(());
        }
        tracing::warn!(job_id = %job, shards = shards.len(), "shards run again: no master has their results");
        self.store.decide_blocking(vec![Command::RunAgain { job, epoch, shards }]).map(drop).map_err(store_error)
    }

    /// Opens a verification job: loads the row ranges to execute again, and the comparisons recorded so far.
    fn recheck(&self, job: JobId, asked: RecheckRecord, index: Option<&RowIndex>) -> Result<Recheck, ServiceError> {
        let recheck = Recheck::open(self, asked)?;
        if recheck.compares_shards()
            && let Some(index) = index
        {
            // The shard boundaries are already fixed, so the byte offsets of their rows are needed immediately.
            index.build(!self.store.is_durable(), |_| {})?;
        }
        let read = self.store.shards(job, &mut |first_row, shard| {
            recheck.compare(first_row, shard.rows, &shard.output, shard.made_by.as_ref());
            true
        });
        read.map_err(store_error)?;
        Ok(recheck)
    }

    /// Returns a job's spec with all planning steps so far applied.
    pub fn spec(&self, job: JobId) -> Result<JobSpec, ServiceError> {
        match self.store.planned_spec(job).map_err(store_error)? {
            Some(json) => parse_spec(job, &json),
            None => self.submitted_spec(job),
        }
    }

    pub fn submitted_spec(&self, job: JobId) -> Result<JobSpec, ServiceError> {
        parse_spec(job, &self.store.spec(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?)
    }

    /// Reads a job's progress, and merges the partials that it counts. Blocks on the disk.
    ///
    /// The progress and the partials are separate reads of the store, and a commit may come between them, such as a
    /// checkpoint from before the job was postponed. The result or error then mixes two states, so both are read again.
    pub fn recorded(&self, job: JobId, admitted: &AdmittedJob) -> Result<Recorded, ServiceError> {
        let mut progress = self.store.progress(job).map_err(store_error)?;
        loop {
            let recorded = self.read_partials(job, admitted, &progress);
            if progress.shards == 0 {
                return recorded;
            }
            let latest = self.store.progress(job).map_err(store_error)?;
            if latest == progress {
                return recorded;
            }
            progress = latest;
        }
    }

    fn read_partials(&self, job: JobId, admitted: &AdmittedJob, progress: &Progress) -> Result<Recorded, ServiceError> {
        let bad = |cause: ReduceError| {
            let code = if let ReduceError::Storage { code, .. } = cause { code } else { Code::BadPartial };
            ServiceError::new(code, format!("read the partials of job {job}: {cause}"))
        };
        let start = progress.partial.as_deref().and_then(JobReducers::start_of_pass);
        let further = start.as_deref().map(JobReducers::from_bytes).transpose().map_err(bad)?;
        let reducers = further.or_else(|| admitted.reducers.clone());
        let mut recorded = Recorded { progress: progress.clone(), reducers, start, run_bytes: 0 };
        if recorded.reducers.is_some() && progress.shards > 0 {
            let disk = self.disk_results(job, &admitted.spec.queue.namespace);
            let space = disk.as_ref().map(|disk| disk as _);
            let mut merged = progress.partial.iter().try_for_each(|bytes| recorded.append(bytes));
            // Exclude the store's own merged partial from `run_bytes`, because no checkpoint frees it.
            recorded.run_bytes = 0;
            let read = self.store.shards(job, &mut |first_row, shard| {
                if merged.is_ok()
                    && progress.counts(first_row)
                    && let Some(bytes) = shard.output.partial()
                {
                    merged = recorded.append(bytes);
                }
                if merged.is_ok() && recorded.run_status(space).is_spill_due {
                    merged = recorded.shrink(space);
                }
                merged.is_ok()
            });
            read.map_err(store_error)?;
            merged.map_err(bad)?;
        }
        Ok(recorded)
    }

    /// Returns the location of a job's results on the disk, or `None` if results are kept in memory.
    pub fn disk_results(&self, job: JobId, namespace: &Namespace) -> Option<DiskResults> {
        match &self.results {
            ResultStorage::Memory { .. } => None,
            ResultStorage::Disk { dir, job_bytes_max } => Some(DiskResults {
                store: Arc::clone(&self.store),
                job,
                namespace: namespace.clone(),
                ledger: Arc::clone(&self.ledger),
                path: dir.join(job.to_string()),
                bytes_max: *job_bytes_max,
            }),
        }
    }

    pub fn remove_results(&self, job: JobId) {
        let ResultStorage::Disk { dir, .. } = &self.results else { return };
        self.ledger.document_removed(job);
        match blobs::remove(dir, job) {
            Ok(()) => self.ledger.results_removed(job),
            Err(cause) => tracing::warn!(job_id = %job, error = %cause, "remove results"),
        }
    }

    /// Removes result files left by a crash: those of jobs that were removed, or have no results. Only a leader may
    /// call this, because a follower may not know every job yet.
    pub fn sweep_results(&self, jobs: &JobTable) {
        let ResultStorage::Disk { dir, .. } = &self.results else { return };
        for job in blobs::jobs(dir) {
            let is_orphan = match jobs.index(|index| index.state(job)) {
                None => true,
                Some(JobState::Failed | JobState::Cancelled) => matches!(self.store.result(job), Ok(None)),
                Some(_) => false,
            };
            if is_orphan {
                self.remove_results(job);
            }
        }
    }

    /// Charges the results and large partials that are stored in the job log to their namespaces. This reads all of
    /// them, so a new leader runs it in the background.
    pub fn count_documents(&self, jobs: &JobTable) {
        let namespace_of = |job| jobs.index(|index| index.namespace_of(job));
        let count = |lengths: Result<Vec<(JobId, u64)>, StoreError>| {
            let lengths = lengths.inspect_err(|error| tracing::warn!(%error, "count the records of reductions"));
            for (job, bytes) in lengths.unwrap_or_default() {
                if let Some(namespace) = namespace_of(job) {
                    self.ledger.document_found(job, &namespace, bytes);
                }
            }
        };
        count(self.store.run_lengths());
        // Release the charges of ended jobs: their partials are deleted, even if a job ended under another leader.
        let has_ended = |job: &JobId| jobs.index(|index| index.state(*job)).is_some_and(JobState::is_final);
        self.ledger.documents().into_iter().filter(has_ended).for_each(|job| self.ledger.document_removed(job));
        count(self.store.result_lengths(RECORD_BYTES_MAX));
        // Release the charges of jobs that were forgotten meanwhile, or while another master led.
        for job in self.ledger.documents().into_iter().filter(|job| namespace_of(*job).is_none()) {
            self.ledger.document_removed(job);
        }
    }

    /// Like [`Self::check_input`], but requires the complete upload. If a job was accepted during its upload, that
    /// upload may have been aborted, and another namespace may have sent the same digest.
    pub(crate) fn check_upload(&self, spec: &JobSpec) -> Result<(), ServiceError> {
        let JobKind::Map { input, .. } = &spec.kind else { return Ok(()) };
        let Some(digest) = input.upload() else { return Ok(()) };
        match &self.uploads {
            Some(uploads) if !uploads.is_owned(digest, &spec.queue.namespace) => Err(unknown_upload(digest)),
            _ => self.upload_location(digest).map(drop),
        }
    }

    /// Returns a job's upload if the job may read it while it is still arriving. A job with retries must wait for the
    /// whole upload, because an aborted upload would fail it permanently.
    pub(crate) fn early_input<'a>(&'a self, spec: &'a JobSpec) -> Option<(&'a Uploads, &'a str)> {
        let JobKind::Map { input: TableInput::Uploaded { digest }, schema, .. } = &spec.kind else { return None };
        (!schema.format.is_columnar() && spec.queue.retries == 0).then_some((self.uploads.as_deref()?, digest))
    }

    /// Returns the location of a shared file. Fails if the namespace may not read the path.
    pub(crate) fn shared_location(&self, namespace: &Namespace, path: &str) -> Result<TableLocation, ServiceError> {
        let dir = self.admission.get().dir_of(namespace, path)?;
        Ok(TableLocation { path: PathBuf::from(path), dir, version: None })
    }

    /// Returns the location of an upload. Fails if this master does not have it.
    fn upload_location(&self, digest: &str) -> Result<TableLocation, ServiceError> {
        let path = self.uploads.as_ref().ok_or_else(no_uploads)?.path(digest).ok_or_else(|| unknown_upload(digest))?;
        Ok(TableLocation { path, dir: None, version: None })
    }

    fn row_index(
        &self,
        admitted: &AdmittedJob,
        input: &TableInput,
        schema: TableSchema,
    ) -> Result<RowIndex, ServiceError> {
        let namespace = &admitted.spec.queue.namespace;
        let index = match input {
            TableInput::Shared { path, version } => {
                TableIndex::new(TableLocation { version: *version, ..self.shared_location(namespace, path)? }, schema)
            }
            TableInput::Uploaded { digest } => {
                TableIndex::new(self.upload_location(digest)?, schema).sending(admitted.all_read_columns())
            }
            TableInput::Dataset(dataset) => {
                let upload = dataset.upload.as_deref().map(|digest| self.upload_location(digest)).transpose()?;
                let admission = self.admission.get();
                let parts = AdmittedParts::new(admission.dirs_of(namespace), Arc::clone(&admission.stores), upload)?;
                let index = DatasetIndex::new(dataset.parts.clone(), schema, Arc::new(parts));
                return Ok(RowIndex::Dataset(Box::new(index.sending(admitted.all_read_columns()))));
            }
        };
        Ok(RowIndex::File(Box::new(index)))
    }
}

fn parse_spec(job: JobId, json: &[u8]) -> Result<JobSpec, ServiceError> {
    JobSpec::from_json(json)
        .map_err(|cause| ServiceError::new(Code::BadSpec, format!("read the spec of job {job}: {cause}")))
}
