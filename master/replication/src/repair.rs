//! Keeps a master's blobs in step with its log: fetches missing or damaged ones, and removes unreferenced ones.
//!
//! The entry that forgets a job, or ends it without a result, is the tombstone of its outputs. Job ids are never
//! reused, so a lagging master can tell a deleted job from one that it has not seen yet, and keeps the blobs of the
//! latter.

use super::replicas::{ASKED_MAX, Replicas};
use parking_lot::Mutex;
use quipu_master_cluster::leadership::{Lead, Leadership};
use quipu_master_input::uploads::{SWEEP_PERIOD, UPLOAD_KEPT_MIN};
use quipu_master_jobs::entry::JobTable;
use quipu_master_jobs::schedules::{ScheduledUploads, spec_of};
use quipu_master_store::StoreError;
use quipu_master_store::apply::Changes;
use quipu_master_store::blobs;
use quipu_master_store::blobs::{Blob, BlobReplicas, OutputBlob};
use quipu_master_store::reads::Reads;
use quipu_net::tasks;
use quipu_spec::ids::JobId;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const PERIOD: Duration = Duration::from_millis(500);
/// Pause after a repair pass that left blobs missing.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Maximum number of changes noted between two repair passes. With more changes, the next pass checks all blobs.
const NOTED_MAX: usize = 100_000;

/// The log's changes since the last repair pass.
#[derive(Default)]
struct Noted {
    outputs: Vec<OutputBlob>,
    /// Jobs whose files may no longer be needed.
    jobs: BTreeSet<JobId>,
    uploads: bool,
    everything: bool,
}

impl Noted {
    fn is_empty(&self) -> bool {
        self.outputs.is_empty() && self.jobs.is_empty() && !self.uploads && !self.everything
    }
}

/// Collects the log's changes for [`Repair`], which starts later than the log.
#[derive(Clone, Default)]
pub struct RepairNotes(Arc<Mutex<Noted>>);

impl RepairNotes {
    pub fn apply(&self, changes: &Changes) {
        let mut noted = self.0.lock();
        noted.outputs.extend(&changes.outputs);
        noted.uploads |= changes.schedules;
        for (job, record) in &changes.jobs {
            noted.uploads |= record.as_ref().is_some_and(|record| record.fixed.upload.is_some());
            noted.jobs.extend(record.as_ref().is_none_or(|record| record.state.is_final()).then_some(*job));
        }
        if changes.is_whole_state || noted.outputs.len() + noted.jobs.len() > NOTED_MAX {
            *noted = Noted { everything: true, ..Noted::default() };
        }
    }
}

pub struct Repair {
    pub replicas: Arc<Replicas>,
    jobs: Arc<JobTable>,
    notes: RepairNotes,
    /// The blobs still to fetch. The lock is held during a pass.
    missing: tokio::sync::Mutex<BTreeSet<Blob>>,
    missing_count: AtomicU64,
}

impl Repair {
    pub fn new(replicas: Arc<Replicas>, jobs: Arc<JobTable>, notes: RepairNotes) -> Self {
        notes.0.lock().everything = true;
        Self { replicas, jobs, notes, missing: tokio::sync::Mutex::default(), missing_count: AtomicU64::new(0) }
    }

    /// Returns the number of blobs that the log refers to and this master lacks.
    pub fn missing(&self) -> u64 {
        self.missing_count.load(Ordering::Relaxed)
    }

    /// Marks a received blob for garbage collection, since it may have arrived after its job was deleted.
    pub fn received(&self, blob: &Blob) {
        if let Blob::Output(output) = blob {
            self.notes.0.lock().jobs.insert(output.job);
        }
    }

    /// Runs repair passes until the task is aborted.
    pub async fn run(self: Arc<Self>, leadership: Leadership) {
        let (mut swept_at, mut has_failed) = (Instant::now(), false);
        loop {
            let is_idle = self.missing() == 0 && self.notes.0.lock().is_empty();
            let passed = if is_idle { Ok(()) } else { self.pass().await };
            if let (Err(error), false) = (&passed, has_failed) {
                tracing::warn!(%error, missing = self.missing(), "results and uploads are not repaired yet");
            }
            has_failed = passed.is_err();
            // Only a follower removes unused uploads here: the leader's dispatcher does so itself, and a master without
            // a leader may not know every job.
            if swept_at.elapsed() > SWEEP_PERIOD && matches!(leadership.now(), Lead::Elsewhere(_)) {
                swept_at = Instant::now();
                if let Err(error) = self.blocking(Self::sweep_uploads).await {
                    tracing::warn!(%error, "remove unused uploads");
                }
            }
            sleep(if self.missing() > 0 { RETRY_PAUSE } else { PERIOD }).await;
        }
    }

    /// Verifies every blob against its digest once per `period`, until the task is aborted.
    pub(crate) async fn scrub(self: Arc<Self>, period: Duration) {
        loop {
            sleep(period).await;
            let named = self.blocking(|repair| {
                let mut named = repair.uploads()?;
                blobs::all_outputs(&repair.replicas.local.store, &mut |output| named.push(Blob::Output(output)))?;
                Ok(named)
            });
            // Ignore a store error: the next repair pass gets the same error, and reports it.
            for blob in named.await.unwrap_or_default() {
                let (local, read) = (self.replicas.local.clone(), blob.clone());
                let is_damaged = move || local.locate(&read).is_some() && !matches!(local.verified(&read), Ok(Some(_)));
                if spawn_blocking(is_damaged).await.unwrap_or(false) {
                    // Ignore a failed fetch: the next repair pass reports the blob as missing.
                    let _ = self.replicas.fetch(blob).await;
                }
            }
            self.notes.0.lock().everything = true;
        }
    }

    /// Runs one repair pass: fetches every missing blob that the applied entries refer to and that another master has.
    /// Fails if any such blob did not arrive.
    pub async fn pass(self: &Arc<Self>) -> io::Result<()> {
        // Run in a separate task, because cancelling a pass would lose the list of changes that it has taken.
        let repair = Arc::clone(self);
        tasks::spawn(async move { repair.compare_and_fetch().await }).await?
    }

    async fn compare_and_fetch(self: &Arc<Self>) -> io::Result<()> {
        let mut missing = self.missing.lock().await;
        let (noted, before) = (std::mem::take(&mut *self.notes.0.lock()), std::mem::take(&mut *missing));
        let compared = self.blocking(move |repair| repair.compare(noted, before)).await;
        *missing = compared.inspect_err(|_| self.notes.0.lock().everything = true)?;
        self.missing_count.store(missing.len() as u64, Ordering::Relaxed);
        let mut outcome = Ok(());
        for blobs in Vec::from_iter(missing.clone()).chunks(ASKED_MAX) {
            let holders = self.replicas.holders(blobs, &BTreeSet::new()).await;
            for (blob, holder) in blobs.iter().zip(holders.by_blob) {
                let is_fetched = match holder {
                    Some(holder) if self.replicas.fetch_from(holder, blob).await.is_ok() => Ok(true),
                    Some(_) => self.replicas.fetch(blob.clone()).await.map_err(io::Error::other),
                    None if holders.is_sure => Ok(false),
                    None => Err(io::Error::other("a quorum of masters is unreachable")),
                };
                match is_fetched {
                    Ok(true) => {
                        self.received(blob);
                        missing.remove(blob);
                        self.missing_count.store(missing.len() as u64, Ordering::Relaxed);
                    }
                    Ok(false) => {}
                    Err(error) => {
                        outcome = Err(error);
                        break;
                    }
                }
            }
        }
        outcome
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> io::Result<T> {
        let repair = Arc::clone(self);
        spawn_blocking(move || work(&repair)).await?.map_err(io::Error::other)
    }

    /// Removes unreferenced files, and returns the missing blobs.
    fn compare(&self, mut noted: Noted, before: BTreeSet<Blob>) -> Result<BTreeSet<Blob>, StoreError> {
        let local = &self.replicas.local;
        let mut missing = BTreeSet::new();
        let mut check = |blob: Blob| missing.extend(local.locate(&blob).is_none().then_some(blob));
        for blob in before {
            match blob {
                Blob::Output(output) => noted.outputs.push(output),
                Blob::Upload { .. } => noted.uploads = true,
            }
        }
        if noted.everything {
            noted.jobs.extend(blobs::jobs(&local.results));
            blobs::all_outputs(&local.store, &mut |output| check(Blob::Output(output)))?;
        }
        for OutputBlob { job, first_row, .. } in noted.outputs {
            // Read the record again, since the job may have been removed meanwhile.
            let Some(first_row) = first_row else { continue };
            let recorded =
                local.store.output(job, first_row)?.and_then(|output| OutputBlob::from_record(job, first_row, &output));
            recorded.map(Blob::Output).into_iter().for_each(&mut check);
        }
        if noted.uploads || noted.everything {
            self.uploads()?.into_iter().for_each(&mut check);
        }
        noted.jobs.into_iter().try_for_each(|job| self.collect(job))?;
        Ok(missing)
    }

    /// Removes those of a job's files that no record will ever refer to, and charges its remaining files to its
    /// namespace.
    fn collect(&self, job: JobId) -> Result<(), StoreError> {
        let local = &self.replicas.local;
        // Read the store's metadata before the job's record. Otherwise a job added between the two reads would look
        // like a removed job.
        let is_known = local.store.meta()?.is_some_and(|meta| job.0 <= meta.last_job);
        let record = local.store.job(job)?;
        if !is_known || record.as_ref().is_some_and(|record| !record.state.is_final()) {
            return Ok(());
        }
        let named: BTreeSet<_> =
            blobs::outputs(&local.store, job)?.iter().map(|blob| blob.path(&local.results)).collect();
        let kept = if named.is_empty() { None } else { record };
        let removed = match kept {
            None => blobs::remove(&local.results, job).map(|()| local.ledger.results_removed(job)),
            Some(record) => {
                let files = std::fs::read_dir(blobs::job_dir(&local.results, job)).into_iter().flatten().flatten();
                // A file that is not named by a digest is still being written.
                let whole = files.filter(|file| blake3::Hash::from_hex(file.file_name().as_encoded_bytes()).is_ok());
                let removed = whole
                    .map(|file| file.path())
                    .filter(|path| !named.contains(path))
                    .try_for_each(std::fs::remove_file);
                local.ledger.results_found(job, &record.fixed.namespace, blobs::stored_bytes(&local.results, job));
                removed
            }
        };
        if let Err(error) = removed {
            tracing::warn!(job_id = %job, %error, "remove results");
        }
        Ok(())
    }

    /// Returns the uploads that jobs and schedules read.
    fn uploads(&self) -> Result<Vec<Blob>, StoreError> {
        let mut read = self.jobs.index(|index| index.used_uploads());
        read.extend(self.scheduled()?.into_all());
        Ok(read.into_iter().map(|(digest, owner)| Blob::Upload { digest, owner }).collect())
    }

    fn scheduled(&self) -> Result<ScheduledUploads, StoreError> {
        let schedules = self.replicas.local.store.schedules()?;
        let specs: Vec<_> = schedules.iter().filter_map(|(_, record)| spec_of(record).ok()).collect();
        Ok(ScheduledUploads::from_schedules(&specs))
    }

    fn sweep_uploads(&self) -> Result<(), StoreError> {
        let scheduled = self.scheduled()?;
        self.replicas.local.uploads.sweep(UPLOAD_KEPT_MIN, |digest, owner| {
            scheduled.reads(digest, owner) || self.jobs.index(|index| index.uses_upload(digest, owner))
        });
        Ok(())
    }
}
