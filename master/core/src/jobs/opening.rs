//! Opens a job: builds the entry that serves it from its stored state.

use crate::errors::{no_uploads, repeated_sink, store_error, unknown_job, unknown_upload};
use crate::jobs::admission::{Admission, AdmittedJob};
use crate::jobs::entry::{JobEntry, JobTable};
use crate::jobs::lookups::LookupFiles;
use crate::jobs::planning::CheckedJob;
use crate::jobs::recheck::{Recheck, SignBytes};
use crate::jobs::totals::stale_total;
use crate::schedules::ScheduledUploads;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use quipu_api::service::{Code, JobState, ServiceError, SubmitRequest};
use quipu_calc::budget::Charge;
use quipu_calc::estimates::apply_quantile_default;
use quipu_calc::reduce::{JobReducers, ReduceError};
use quipu_calc::run_ids::{identity_of, identity_of_key, with_identity};
use quipu_calc::table::dataset::DatasetIndex;
use quipu_calc::totals::bound_total;
use quipu_calc::workbook::value_of_earlier_pass;
use quipu_master_input::dataset::{AdmittedParts, RowIndex};
use quipu_master_input::table_index::{TableIndex, TableLocation};
use quipu_master_input::uploads::Uploads;
use quipu_master_results::log::{DiskResults, RECORD_BYTES_MAX, ResultLog};
use quipu_master_stages::partials::Recorded;
use quipu_master_store::blobs;
use quipu_master_store::blobs::{Blob, OutputBlob};
use quipu_master_store::command::{Command, NewJob};
use quipu_master_store::index::Opener;
use quipu_master_store::keys::{KeyOwner, scoped_key};
use quipu_master_store::ledger::ByteLedger;
use quipu_master_store::memory::HeldKind;
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{JobFacts, RecheckRecord};
use quipu_master_store::sequencer::unix_ms;
use quipu_master_store::{Store, StoreError};
use quipu_net::spec_json::SpecJson;
use quipu_node::files::SharedDirs;
use quipu_node::live::Live;
use quipu_spec::access::Namespace;
use quipu_spec::dataset::run_id;
use quipu_spec::ids::{Epoch, JobId, ScheduleId};
use quipu_spec::job::{JobKind, JobSpec, ResultFormat, TableInput, TableSchema};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The number of copies that a new job makes of a function: in its spec, in the spec for workers, as JSON, and in the
/// store's buffers.
const FUNCTIONS_FACTOR: u64 = 6;

/// The storage of results until they are read.
#[derive(Clone, Debug)]
pub enum ResultStorage {
    /// In memory, for one reader: an embedded master, whose client is in the same process.
    Memory,
    /// In the store, and in files below `folder`.
    Disk {
        folder: PathBuf,
        /// The maximum bytes of one job's results.
        job_bytes_max: u64,
    },
}

#[derive(Clone)]
pub struct JobOpener {
    pub store: Arc<Store>,
    /// The limits on what is admitted.
    pub admission: Live<Admission>,
    /// The uploaded tables; `None` on an embedded master, which takes no uploads.
    pub uploads: Option<Arc<Uploads>>,
    pub results: ResultStorage,
    pub ledger: Arc<ByteLedger>,
    /// The signer of verification statements; `None` on an embedded master, which makes none.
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
        let index = match &admitted.spec.kind {
            JobKind::Map { input, schema, .. } => {
                let namespace = &admitted.spec.queue.namespace;
                let early = self.early_input(&admitted.spec);
                let early =
                    early.map_or(Ok(None), |(uploads, digest)| uploads.take_arriving(digest, namespace, job))?;
                Some(Arc::new(match early {
                    Some(upload) => RowIndex::File(Box::new(TableIndex::of_arriving(upload, schema.clone()))),
                    None => self
                        .check_upload(&admitted.spec)
                        .and_then(|()| self.row_index(namespace, input, schema.clone()))?,
                }))
            }
            _ => None,
        };
        let recheck = record.recheck().map(|asked| self.recheck(job, asked, index.as_deref())).transpose()?;
        let header = Bytes::from(admitted.header.clone());
        let results = match self.disk_results(job, &record.fixed.namespace) {
            Some(disk) if recheck.is_some() || admitted.ends_with_stage() => ResultLog::of_document(disk),
            Some(disk) => {
                let results = ResultLog::on_disk(header, disk).map_err(store_error)?;
                // Nothing is being written yet, so the rewind cannot fail.
                results.rewind();
                results
            }
            None => ResultLog::in_memory(header),
        };
        let results = if admitted.selector.is_some() { results.with_hidden_outputs() } else { results };
        let age = Duration::from_millis(unix_ms().saturating_sub(record.fixed.submitted_at_ms));
        let mut entry = JobEntry::new(job, &record, age, admitted, recorded, Arc::new(results), index);
        entry.end_results_before(&entry.recorded().progress.errors);
        entry.recheck = recheck;
        entry.lookups = Arc::new(LookupFiles::open(self, &entry.admitted.spec)?);
        Ok(entry)
    }

    /// Returns a future that fetches the jobs' uploads from other masters, or `None` if this master has them all.
    pub fn fetch_uploads<'a>(
        &self,
        specs: impl IntoIterator<Item = &'a JobSpec>,
    ) -> Option<BoxFuture<'static, Result<(), ServiceError>>> {
        let (replicas, uploads) = (self.store.replicas()?, self.uploads.as_ref()?);
        let mut missing = ScheduledUploads::of_jobs(specs).into_all();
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
        let ResultStorage::Disk { folder, .. } = &self.results else { return Ok(Vec::new()) };
        let mut missing = blobs::outputs(&self.store, job).map_err(store_error)?;
        missing.retain(|blob| blobs::locate(&*self.store, folder, blob).is_none());
        if !missing.is_empty()
            && let Some(replicas) = self.store.replicas()
        {
            let asked = missing.iter().copied().map(Blob::Output).collect();
            let lost = BTreeSet::from_iter(blobs::wait_for(async move { Ok(replicas.lost(asked).await) })?);
            missing.retain(|blob| lost.contains(&Blob::Output(*blob)));
        }
        Ok(missing)
    }

    /// Marks the shards whose outputs no master has to run again. Blocks.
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

    /// Opens a recheck: the ranges to execute again, and the comparisons recorded so far.
    fn recheck(&self, job: JobId, asked: RecheckRecord, index: Option<&RowIndex>) -> Result<Recheck, ServiceError> {
        let recheck = Recheck::open(self, asked)?;
        if recheck.compares_shards()
            && let Some(index) = index
        {
            // The shards are already cut, so the offsets of their rows are needed immediately.
            index.build(|_| {})?;
        }
        let read = self.store.shards(job, &mut |first_row, shard| {
            recheck.compare(first_row, shard.rows, &shard.output, shard.made_by.as_ref());
            true
        });
        read.map_err(store_error)?;
        Ok(recheck)
    }

    /// Returns the spec of a job, as far as it is planned.
    pub fn spec(&self, job: JobId) -> Result<JobSpec, ServiceError> {
        match self.store.planned_spec(job).map_err(store_error)? {
            Some(json) => parse_spec(job, &json),
            None => self.submitted_spec(job),
        }
    }

    pub fn submitted_spec(&self, job: JobId) -> Result<JobSpec, ServiceError> {
        parse_spec(job, &self.store.spec(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?)
    }

    pub fn recorded(&self, job: JobId, admitted: &AdmittedJob) -> Result<Recorded, ServiceError> {
        loop {
            let recorded = self.read_recorded(job, admitted)?;
            // A checkpoint that was begun before the job was postponed may have ended meanwhile.
            if recorded.progress.runs.is_none() || recorded.progress == self.store.progress(job).map_err(store_error)? {
                return Ok(recorded);
            }
        }
    }

    fn read_recorded(&self, job: JobId, admitted: &AdmittedJob) -> Result<Recorded, ServiceError> {
        let progress = self.store.progress(job).map_err(store_error)?;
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
            // The partial that the store has merged does not count, because no checkpoint frees it.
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
            ResultStorage::Memory => None,
            ResultStorage::Disk { folder, job_bytes_max } => Some(DiskResults {
                store: Arc::clone(&self.store),
                job,
                namespace: namespace.clone(),
                ledger: Arc::clone(&self.ledger),
                path: folder.join(job.to_string()),
                bytes_max: *job_bytes_max,
            }),
        }
    }

    pub fn remove_results(&self, job: JobId) {
        let ResultStorage::Disk { folder, .. } = &self.results else { return };
        self.ledger.document_removed(job);
        match blobs::remove(folder, job) {
            Ok(()) => self.ledger.results_removed(job),
            Err(cause) => tracing::warn!(job_id = %job, error = %cause, "remove results"),
        }
    }

    /// Removes result files left by a crash: those of jobs that were removed, or have no results. Only a leader may
    /// call this, because a follower may not know every job yet.
    pub fn sweep_results(&self, jobs: &JobTable) {
        let ResultStorage::Disk { folder, .. } = &self.results else { return };
        for job in blobs::jobs(folder) {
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
        // The partials of ended jobs are deleted, even if the job ended while another master led.
        let has_ended = |job: &JobId| jobs.index(|index| index.state(*job)).is_some_and(JobState::is_final);
        self.ledger.documents().into_iter().filter(has_ended).for_each(|job| self.ledger.document_removed(job));
        count(self.store.result_lengths(RECORD_BYTES_MAX));
        // Release the charges of jobs that were forgotten meanwhile, or while another master led.
        for job in self.ledger.documents().into_iter().filter(|job| namespace_of(*job).is_none()) {
            self.ledger.document_removed(job);
        }
    }

    /// Checks a new job, and builds the command that accepts it. Every submission goes through here, whatever its
    /// origin, and must have reserved capacity ([`JobTable::make_room`](crate::jobs::entry::JobTable::make_room)).
    /// Fails if the job is invalid, or its namespace does not allow it.
    pub fn submission(
        &self,
        mut request: SubmitRequest,
        origin: JobOrigin,
    ) -> Result<(Command, CheckedJob), ServiceError> {
        let admission = self.admission.get();
        match (origin, &mut request.spec.sources) {
            (JobOrigin::Retry(_) | JobOrigin::Schedule { .. }, Some(sources)) => sources.is_resolved = false,
            (JobOrigin::Recheck { .. }, sources) => *sources = None,
            _ => {}
        }
        if !request.spec.is_unresolved() {
            self.note_version(&mut request.spec, origin)?;
        }
        // An output from a cache would verify nothing.
        request.spec.queue.cache &= !matches!(origin, JobOrigin::Recheck { .. });
        let (worker_commits, is_retry) = (request.spec.worker_commits(), matches!(origin, JobOrigin::Retry(_)));
        if let Some(sink) = &mut request.spec.sink {
            if worker_commits {
                // Only a retry may keep the run's identity. A new job that copies an earlier spec would otherwise
                // commit no rows.
                let kept = (is_retry && !sink.run.is_empty()).then(|| identity_of(&sink.run).to_owned());
                let of_key =
                    request.idempotency_key.as_ref().map(|key| identity_of_key(&request.spec.queue.namespace, key));
                // An embedded cluster's process holds a lock under the run id that it has chosen, so that id must stay.
                let is_claimed = admission.folders == SharedDirs::Any
                    && !is_retry
                    && of_key.as_deref() == Some(identity_of(&sink.run));
                if !is_claimed {
                    let run = run_id(unix_ms(), rand::random());
                    sink.run = kept.or(of_key).map_or_else(|| run.clone(), |identity| with_identity(&run, &identity));
                }
            } else if is_retry || matches!(origin, JobOrigin::Schedule { .. }) {
                return Err(repeated_sink());
            }
        }
        if origin == JobOrigin::Client {
            apply_quantile_default(&mut request.spec);
        }
        let defined = request.spec.symbols.definitions.len();
        let resolves_now =
            origin == JobOrigin::Client && request.spec.is_unresolved() && request.spec.queue.after.is_empty();
        // Compute the digest before resolving, so that a repeated request matches even if the files have changed.
        let digest =
            resolves_now.then(|| request_digest(&request.spec, defined, &to_json(&request.spec)?)).transpose()?;
        let checked = self.check_new(&admission, &mut request.spec, resolves_now)?;
        let spec = &request.spec;
        if (spec.selects_rows() || checked.admitted.as_ref().is_some_and(AdmittedJob::ends_with_stage))
            && matches!(origin, JobOrigin::Recheck { .. })
        {
            let message = "output that workers merged, and sorted or limited rows, can't be verified afterwards; to \
                           verify a job while it runs, submit it with --verify";
            return Err(ServiceError::new(Code::NotVerifiable, message));
        }
        if origin == JobOrigin::Client {
            self.check_input(spec)?;
        }
        let mut new = new_job(spec, defined, checked.rows, unix_ms(), admission.limits.dependents_max)?;
        let namespace = spec.queue.namespace.as_str();
        let opener = request.token.map_or(Opener::Cluster, Opener::Token);
        new.opened_by = (!admission.has_place(&spec.queue.namespace)).then_some(opener.number());
        new.owner = request.token;
        new.facts.retention_ms = new.facts.retention_ms.map(|ms| ms.min(admission.limits.retention_max_ms));
        new.facts.traceparent = request.traceparent;
        new.facts.idempotency_key = request.idempotency_key.map(|key| scoped_key(KeyOwner::Job, namespace, &key));
        match origin {
            JobOrigin::Client => new.digest = digest.unwrap_or(new.digest),
            JobOrigin::Retry(job) => {
                new.facts.retry_of = Some(job);
                // The digest covers only the job's id, so a repeated request matches whatever was retried in between.
                new.digest = *blake3::hash(&job.0.to_be_bytes()).as_bytes();
            }
            JobOrigin::Schedule { schedule, due_ms } => {
                (new.facts.schedule, new.due_ms) = (Some(schedule), due_ms);
            }
            JobOrigin::Recheck { job, permille } => {
                (new.facts.retry_of, new.facts.format) = (Some(job), ResultFormat::Json);
                new.recheck = Some(RecheckRecord { job, permille, key: rand::random() });
            }
        }
        if !self.store.is_durable() {
            new.spec = Bytes::new();
        }
        Ok((Command::Submit(Box::new(new)), checked))
    }

    /// Reserves memory for the namespace's functions that [`Self::submission`] will copy into a job. Hold the charge
    /// until the job is recorded. Fails with [`Code::BodyMemory`].
    pub fn charge_functions(&self, spec: &JobSpec) -> Result<Option<Charge>, ServiceError> {
        let (admission, namespace) = (self.admission.get(), &spec.queue.namespace);
        if !admission.library.has_own(namespace) {
            return Ok(None);
        }
        let mut definitions = spec.symbols.definitions.clone();
        admission.library.complete(namespace, &mut definitions, spec.formulas());
        let bytes = definitions[spec.symbols.definitions.len()..].iter().map(|text| text.len() as u64).sum::<u64>();
        let charged = self.ledger.memory().charge(HeldKind::Bodies, Some(namespace), bytes * FUNCTIONS_FACTOR);
        charged.map(Some).map_err(|over| {
            let message = format!("no memory for the {bytes} bytes of functions that the job calls: {over}");
            ServiceError::new(Code::BodyMemory, message).retry_after(1)
        })
    }

    /// Checks that a job may read its table. An upload belongs to the namespaces that have sent it; all others get
    /// [`Code::UnknownUpload`].
    pub fn check_input(&self, spec: &JobSpec) -> Result<(), ServiceError> {
        if let Some(sources) = spec.sources.as_ref().filter(|sources| !sources.is_resolved) {
            let mut fixed = JobSpec { sources: None, ..spec.clone() };
            fixed.lookups.retain(|name, _| !sources.lookups.contains_key(name));
            return self.check_input(&fixed);
        }
        LookupFiles::find(self, spec)?;
        match self.early_input(spec) {
            Some((uploads, digest)) if uploads.is_arriving(digest, &spec.queue.namespace) => Ok(()),
            _ => self.check_upload(spec),
        }
    }

    /// Like [`Self::check_input`], but requires the complete upload. If a job was accepted during its upload, that
    /// upload may have been aborted, and another namespace may have sent the same digest.
    fn check_upload(&self, spec: &JobSpec) -> Result<(), ServiceError> {
        let JobKind::Map { input, .. } = &spec.kind else { return Ok(()) };
        let Some(digest) = input.upload() else { return Ok(()) };
        match &self.uploads {
            Some(uploads) if !uploads.is_owned(digest, &spec.queue.namespace) => Err(unknown_upload(digest)),
            _ => self.upload_place(digest).map(drop),
        }
    }

    /// Returns the upload of a job that may read it while it is still arriving. A job with retries may not, because an
    /// aborted upload would fail it permanently.
    fn early_input<'a>(&'a self, spec: &'a JobSpec) -> Option<(&'a Uploads, &'a str)> {
        let JobKind::Map { input: TableInput::Uploaded { digest }, schema, .. } = &spec.kind else { return None };
        (!schema.format.is_columnar() && spec.queue.retries == 0).then_some((self.uploads.as_deref()?, digest))
    }

    /// Pins the current versions of a job's shared files, which other programs may change. Blocks on their disk.
    pub(super) fn note_version(&self, spec: &mut JobSpec, origin: JobOrigin) -> Result<(), ServiceError> {
        let total = bound_total(spec).or_else(|| value_of_earlier_pass(spec));
        let checks_total = matches!(origin, JobOrigin::Client | JobOrigin::Retry(_));
        let total = if checks_total { total.map(str::to_owned) } else { None };
        let JobKind::Map { input, .. } = &mut spec.kind else { return Ok(()) };
        self.admission.get().check_files(input)?;
        for (path, version) in input.shared_files_mut() {
            let current = self.shared_place(&spec.queue.namespace, path)?.open()?.version();
            // The version that a client or an earlier run has seen matters only if a total was computed from it.
            if let (Some(total), Some(seen)) = (&total, version.replace(current))
                && seen != current
            {
                return Err(stale_total(total, path));
            }
        }
        Ok(())
    }

    /// Returns the location of a shared file. Fails if the namespace may not read the path.
    fn shared_place(&self, namespace: &Namespace, path: &str) -> Result<TableLocation, ServiceError> {
        let folder = self.admission.get().folder_of(namespace, path)?;
        Ok(TableLocation { path: PathBuf::from(path), folder, version: None })
    }

    /// Returns the location of an upload. Fails if this master does not have it.
    fn upload_place(&self, digest: &str) -> Result<TableLocation, ServiceError> {
        let path = self.uploads.as_ref().ok_or_else(no_uploads)?.path(digest).ok_or_else(|| unknown_upload(digest))?;
        Ok(TableLocation { path, folder: None, version: None })
    }

    fn row_index(
        &self,
        namespace: &Namespace,
        input: &TableInput,
        schema: TableSchema,
    ) -> Result<RowIndex, ServiceError> {
        let place = match input {
            TableInput::Shared { path, version } => {
                TableLocation { version: *version, ..self.shared_place(namespace, path)? }
            }
            TableInput::Uploaded { digest } => self.upload_place(digest)?,
            TableInput::Dataset(dataset) => {
                let upload = dataset.upload.as_deref().map(|digest| self.upload_place(digest)).transpose()?;
                let admission = self.admission.get();
                let parts = AdmittedParts::new(admission.folders_of(namespace), Arc::clone(&admission.stores), upload)?;
                let index = DatasetIndex::new(dataset.parts.clone(), schema, Arc::new(parts));
                return Ok(RowIndex::Dataset(Box::new(index)));
            }
        };
        Ok(RowIndex::File(Box::new(TableIndex::new(place, schema))))
    }
}

pub(super) fn to_json(spec: &JobSpec) -> Result<Vec<u8>, ServiceError> {
    let failure = |cause| ServiceError::new(Code::BadSpec, format!("write the job's spec: {cause}"));
    spec.to_json().map(String::into_bytes).map_err(failure)
}

fn parse_spec(job: JobId, json: &[u8]) -> Result<JobSpec, ServiceError> {
    JobSpec::from_json(json)
        .map_err(|cause| ServiceError::new(Code::BadSpec, format!("read the spec of job {job}: {cause}")))
}

/// The submitter of a new job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobOrigin {
    Client,
    /// A retry of this job, with the same spec.
    Retry(JobId),
    /// A verification that executes `permille` thousandths of the shards of `job` again.
    Recheck {
        job: JobId,
        permille: Option<u32>,
    },
    /// A run of a schedule that was due at `due_ms`, or was started manually.
    Schedule {
        schedule: ScheduleId,
        due_ms: Option<u64>,
    },
}

/// Returns the store's record of a job that is accepted now. Its first `defined` functions are the client's.
pub(super) fn new_job(
    spec: &JobSpec,
    defined: usize,
    rows_total: Option<u64>,
    now_ms: u64,
    dependents_max: u32,
) -> Result<NewJob, ServiceError> {
    let json = to_json(spec)?;
    let facts = JobFacts {
        kind: spec.kind.name().to_owned(),
        name: spec.name.clone(),
        namespace: spec.queue.namespace.clone(),
        format: spec.result_format(),
        submitted_at_ms: now_ms,
        deadline_at_ms: spec.deadline_ms.map(|ms| now_ms.saturating_add(ms)),
        traceparent: None,
        labels: spec.queue.labels.clone(),
        priority: spec.queue.priority,
        after: spec.queue.after.clone(),
        retries_max: spec.queue.retries,
        retention_ms: spec.queue.retention_ms,
        idempotency_key: None,
        spec_bytes: json.len() as u64,
        rows_total,
        upload: Some(spec.uploads().collect::<Vec<_>>().join(" ")).filter(|digests| !digests.is_empty()),
        retry_of: None,
        schedule: None,
    };
    let digest = request_digest(spec, defined, &json)?;
    let (not_before_ms, limits) = (spec.queue.not_before_ms, spec.queue.limits.clone());
    Ok(NewJob {
        facts,
        not_before_ms,
        spec: json.into(),
        digest,
        due_ms: None,
        dependents_max,
        recheck: None,
        limits,
        opened_by: None,
        owner: None,
        notify: spec.queue.notify.clone(),
    })
}

/// Returns the digest that identifies an idempotent request. It covers the spec as the client wrote it, and so ignores
/// later changes to the table and to the namespace's functions.
fn request_digest(spec: &JobSpec, defined: usize, json: &[u8]) -> Result<[u8; 32], ServiceError> {
    if !spec.reads_shared_file()
        && !spec.worker_commits()
        && !spec.exact_quantiles
        && spec.symbols.definitions.len() == defined
    {
        return Ok(*blake3::hash(json).as_bytes());
    }
    let mut written = JobSpec { exact_quantiles: false, ..spec.clone() };
    if let JobKind::Map { input, .. } = &mut written.kind {
        input.shared_files_mut().into_iter().for_each(|(_, version)| *version = None);
    }
    if spec.worker_commits()
        && let Some(sink) = written.sink.as_mut()
    {
        sink.run.clear();
    }
    written.symbols.definitions.truncate(defined);
    let json = serde_json::to_vec(&written)
        .map_err(|cause| ServiceError::new(Code::BadSpec, format!("write the job's spec: {cause}")))?;
    Ok(*blake3::hash(&json).as_bytes())
}
