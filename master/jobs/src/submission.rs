//! Turns a request for a new job into the command that accepts it.

use crate::admission::AdmittedJob;
use crate::errors::{repeated_sink, store_error};
use crate::lookups::LookupFiles;
use crate::opening::JobOpener;
use crate::planning::CheckedJob;
use crate::totals::stale_total;
use bytes::Bytes;
use quipu_api::service::{Code, ServiceError, SubmitRequest};
use quipu_calc::budget::Charge;
use quipu_calc::estimates::apply_quantile_default;
use quipu_calc::run_ids::{identity_of, identity_of_key, with_identity};
use quipu_calc::table::dataset::in_parallel;
use quipu_calc::totals::bound_total;
use quipu_master_store::command::{Command, NewJob};
use quipu_master_store::index::Opener;
use quipu_master_store::keys::{KeyOwner, clear_assigned, scoped_key};
use quipu_master_store::memory::HeldKind;
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{JobFacts, RecheckRecord};
use quipu_master_store::sequencer::unix_ms;
use quipu_net::spec_json::SpecJson;
use quipu_node::files::SharedDirs;
use quipu_spec::dataset::run_id;
use quipu_spec::ids::{JobId, ScheduleId};
use quipu_spec::job::{FileVersion, JobKind, JobSpec, ResultFormat, TableInput};
use quipu_workbook::value_of_earlier_pass;
use std::os::unix::fs::MetadataExt;

/// The number of copies of a function definition that a new job makes: in its spec, in the spec for workers, as JSON,
/// and in the store's buffers.
const FUNCTIONS_FACTOR: u64 = 6;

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
    /// A run of a schedule that was due at `due_ms`, or was started manually. The files of a due run must already be
    /// pinned with [`JobOpener::note_version`], so that its submission cannot block on shared storage.
    Schedule {
        schedule: ScheduleId,
        due_ms: Option<u64>,
    },
}

impl JobOrigin {
    /// Returns false if a job's tables are not opened until it starts.
    pub fn may_open_tables(self, spec: &JobSpec) -> bool {
        match self {
            Self::Client => !spec.is_unresolved() || spec.queue.after.is_empty(),
            Self::Retry(_) | Self::Schedule { .. } => spec.sources.is_none(),
            Self::Recheck { .. } => true,
        }
    }
}

impl JobOpener {
    /// Checks a new job, and builds the command that accepts it. Every submission goes through here, whatever its
    /// origin, and must have reserved capacity ([`crate::entry::JobTable::reserve_capacity`]).
    /// Fails if the job is invalid, or its namespace does not allow it.
    pub fn submission(
        &self,
        mut request: SubmitRequest,
        origin: JobOrigin,
    ) -> Result<(Command, CheckedJob), ServiceError> {
        let admission = self.admission.get();
        let listings = std::mem::take(&mut request.spec.listings);
        match origin {
            JobOrigin::Retry(_) => request.spec.listings = listings,
            // The pass of a workbook names the paths that this master has opened. An older master could not read them.
            JobOrigin::Client if !listings.is_empty() && self.store.check_planning().is_ok() => {
                let access = admission.table_access(&request.spec.queue.namespace);
                request.spec.listings = access.listings(listings.into_keys())?;
            }
            _ => {}
        }
        match (origin, &mut request.spec.sources) {
            (JobOrigin::Retry(_) | JobOrigin::Schedule { .. }, Some(sources)) => sources.is_resolved = false,
            (JobOrigin::Recheck { .. }, sources) => *sources = None,
            _ => {}
        }
        if !request.spec.is_unresolved() && !matches!(origin, JobOrigin::Schedule { due_ms: Some(_), .. }) {
            self.note_version(&mut request.spec, origin)?;
        }
        // A verification job must not use the cache, because a cached output would verify nothing.
        request.spec.queue.cache &= !matches!(origin, JobOrigin::Recheck { .. });
        let (worker_commits, is_retry) = (request.spec.worker_commits(), matches!(origin, JobOrigin::Retry(_)));
        if let Some(sink) = &mut request.spec.sink {
            if worker_commits {
                // Only a retry may keep the identity of the dataset write. Otherwise a new job that copies an earlier
                // spec would count as a duplicate, and commit no rows.
                let kept = (is_retry && !sink.run.is_empty()).then(|| identity_of(&sink.run).to_owned());
                let key = self.key_of_due_run(origin)?.or_else(|| request.idempotency_key.clone());
                let key_identity = key.as_ref().map(|key| identity_of_key(&request.spec.queue.namespace, key));
                // In an embedded cluster, the process holds a lock under the run id that it has chosen, so that id must
                // not change.
                let is_claimed = admission.dirs == SharedDirs::Any
                    && !is_retry
                    && key_identity.as_deref() == Some(identity_of(&sink.run));
                if !is_claimed {
                    let run = run_id(unix_ms(), rand::random());
                    sink.run =
                        kept.or(key_identity).map_or_else(|| run.clone(), |identity| with_identity(&run, &identity));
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
        new.opened_by = (!admission.is_declared(&spec.queue.namespace)).then_some(opener.number());
        new.owner = request.token;
        new.facts.retention_ms = new.facts.retention_ms.map(|ms| ms.min(admission.limits.retention_max_ms));
        new.facts.traceparent = request.traceparent;
        new.facts.idempotency_key = request.idempotency_key.map(|key| scoped_key(KeyOwner::Job, namespace, &key));
        match origin {
            JobOrigin::Client => new.digest = digest.unwrap_or(new.digest),
            JobOrigin::Retry(job) => {
                new.facts.retry_of = Some(job);
                // The digest covers only the retried job's id, so a repeated request still matches after other jobs
                // were retried.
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

    /// Returns the key under which a due run of a schedule writes its dataset. A master that is restored from
    /// a backup derives the same key. A client cannot choose it, because it contains spaces.
    fn key_of_due_run(&self, origin: JobOrigin) -> Result<Option<String>, ServiceError> {
        let JobOrigin::Schedule { schedule, due_ms: Some(due_ms) } = origin else { return Ok(None) };
        // The creation time distinguishes the schedules of two clusters that write to one dataset.
        let record = self.store.schedule(schedule).map_err(store_error)?;
        Ok(record.map(|record| format!("schedule {schedule} {} {due_ms}", record.created_at_ms)))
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

    /// Pins the current versions of a job's shared files, which other programs may change. Blocks on their disk.
    pub fn note_version(&self, spec: &mut JobSpec, origin: JobOrigin) -> Result<(), ServiceError> {
        /// Opening fewer files takes less time than starting a thread.
        const THREAD_FILES_MIN: usize = 64;
        let total = bound_total(spec).or_else(|| value_of_earlier_pass(spec));
        let checks_total = matches!(origin, JobOrigin::Client | JobOrigin::Retry(_));
        let total = if checks_total { total.map(str::to_owned) } else { None };
        let JobKind::Map { input, .. } = &mut spec.kind else { return Ok(()) };
        self.admission.get().check_files(input)?;
        // A client in this process has already opened these files to count their rows, so a `stat` call is enough.
        let are_readable = self.admission.get().dirs == SharedDirs::Any
            && matches!(input, TableInput::Dataset(dataset) if dataset.parts.iter().all(|part| part.counted.is_some()));
        let files = input.shared_files_mut();
        let threads = quipu_calc::cores().min(files.len() / THREAD_FILES_MIN);
        let versions = in_parallel(&files, threads, |(path, _)| {
            if are_readable && let Ok(facts) = std::fs::metadata(path) {
                return Ok(FileVersion::from_stat(facts.len(), facts.mtime(), facts.mtime_nsec()));
            }
            self.shared_location(&spec.queue.namespace, path)?.open().map(|file| file.version())
        });
        for ((path, version), current) in files.into_iter().zip(versions) {
            let current = current?;
            // A changed file is an error only if a total was computed from the version that the client or an earlier
            // run saw.
            if let (Some(total), Some(seen)) = (&total, version.replace(current))
                && seen != current
            {
                return Err(stale_total(total, path));
            }
        }
        Ok(())
    }
}

/// Returns the store's record for a newly accepted job. The first `defined` function definitions in `spec` came from
/// the client.
pub(crate) fn new_job(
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
        && spec.listings.is_empty()
        && !spec.exact_quantiles
        && spec.symbols.definitions.len() == defined
    {
        return Ok(*blake3::hash(json).as_bytes());
    }
    let mut written = JobSpec { exact_quantiles: false, listings: Default::default(), ..spec.clone() };
    clear_assigned(&mut written);
    written.symbols.definitions.truncate(defined);
    let json = serde_json::to_vec(&written)
        .map_err(|cause| ServiceError::new(Code::BadSpec, format!("write the job's spec: {cause}")))?;
    Ok(*blake3::hash(&json).as_bytes())
}

pub(crate) fn to_json(spec: &JobSpec) -> Result<Vec<u8>, ServiceError> {
    let failure = |cause| ServiceError::new(Code::BadSpec, format!("write the job's spec: {cause}"));
    spec.to_json().map(String::into_bytes).map_err(failure)
}
