//! Tables uploaded by clients, stored in files named by the digest of their contents.
//!
//! An upload belongs to the namespaces that have sent all of its bytes; knowing the digest grants no access. The bytes
//! are stored once, next to an empty file `DIGEST.NAMESPACE` for each owner.
//!
//! If the client announces the digest, one job may read the bytes as they arrive ([`ArrivingUpload`]). The marker file
//! `early-DIGEST-JOB` exists until that job has read all of them. A master that finds the marker at startup trusts none
//! of the job's shards.

use crate::batches::UploadBatch;
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use parking_lot::Mutex;
use quipu_api::service::{Code, ServiceError, Upload};
use quipu_calc::budget::Charge;
use quipu_master_store::files;
use quipu_master_store::ledger::{ByteLedger, StoredKind};
use quipu_master_store::upload_names::{early_digest, owner_name, parse_name};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tempfile::NamedTempFile;

/// Interval between sweeps for unused uploads.
pub const SWEEP_PERIOD: Duration = Duration::from_secs(600);
/// Minimum lifetime of an upload that no job uses, because its job may be about to be submitted.
pub const UPLOAD_KEPT_MIN: Duration = Duration::from_secs(3600);
/// Maximum number of uploads that may be read as they arrive, in total and per namespace. Each occupies a thread.
const ARRIVING_MAX: usize = 32;
const NAMESPACE_ARRIVING_MAX: usize = 4;

#[derive(Debug)]
pub struct Uploads {
    dir: PathBuf,
    bytes_max: u64,
    ledger: Arc<ByteLedger>,
    /// The quota charge of each upload, by digest and owner.
    owned: Mutex<BTreeMap<(String, Namespace), Option<Charge>>>,
    arriving: Mutex<ArrivingUploads>,
}

/// Arriving uploads by digest and sender. A value becomes `None` when a job takes it.
type ArrivingUploads = BTreeMap<(String, Namespace), Option<Arc<ArrivingUpload>>>;

/// The bytes of an upload received so far. The digest and durability are confirmed only when the upload ends, so a job
/// that reads it can't succeed earlier, and fails if the upload fails.
#[derive(Debug)]
struct ArrivingUpload {
    file: File,
    end: OnceLock<Result<(), ServiceError>>,
}

/// A job's handle on an upload that is still arriving.
#[derive(Debug)]
pub struct ArrivingTable {
    upload: Arc<ArrivingUpload>,
    /// The path that the finished upload will have.
    pub(crate) path: PathBuf,
    mark: PathBuf,
}

impl ArrivingTable {
    pub(crate) fn file(&self) -> &File {
        &self.upload.file
    }

    /// Reads bytes at `offset`. Returns 0 at the end of the finished upload, and `None` if the bytes have not arrived
    /// yet.
    pub(crate) fn read_at(&self, bytes: &mut [u8], offset: u64) -> Result<Option<usize>, ServiceError> {
        let is_whole = self.upload.end.get().cloned().transpose()?.is_some();
        let read = self.file().read_at(bytes, offset);
        let len = read.map_err(|error| ServiceError::new(Code::SpoolRead, format!("read the upload: {error}")))?;
        if is_whole && len == 0 {
            // If the marker can't be removed, a restart fails the job unnecessarily.
            let _ = std::fs::remove_file(&self.mark);
        }
        Ok((len > 0 || is_whole).then_some(len))
    }
}

/// Registers an upload as arriving. Dropping this guard before the upload ends marks the upload as interrupted.
struct Announcement<'a> {
    uploads: &'a Uploads,
    key: (String, Namespace),
    upload: Arc<ArrivingUpload>,
}

impl Drop for Announcement<'_> {
    fn drop(&mut self) {
        self.upload
            .end
            .get_or_init(|| Err(ServiceError::new(Code::UploadBroken, "the upload of the table was interrupted")));
        self.uploads.arriving.lock().remove(&self.key);
    }
}

impl Uploads {
    /// Opens the uploads in `dir`, creating the directory if needed. `bytes_max` limits the size of one upload.
    /// Fails if the directory can't be created.
    pub fn open(dir: PathBuf, bytes_max: u64, ledger: Arc<ByteLedger>) -> std::io::Result<Self> {
        std::fs::create_dir_all(&dir)?;
        let mut owned = BTreeMap::new();
        for file in std::fs::read_dir(&dir)?.flatten() {
            if let Some((digest, Some(owner))) = file.file_name().to_str().and_then(parse_name)
                && let Ok(bytes) = std::fs::metadata(dir.join(digest))
            {
                let charge = ledger.found(&owner, StoredKind::Uploads, bytes.len());
                owned.insert((digest.to_owned(), owner), charge);
            }
        }
        Ok(Self { dir, bytes_max, ledger, owned: Mutex::new(owned), arriving: Mutex::default() })
    }

    /// Whether the namespace is sending this upload, and no job has taken it yet.
    pub fn is_arriving(&self, digest: &str, namespace: &Namespace) -> bool {
        self.arriving.lock().get(&(digest.to_owned(), namespace.clone())).is_some_and(Option::is_some)
    }

    /// Takes an arriving upload for the one job that may read it. This call blocks. Fails if the job was interrupted
    /// while reading the upload earlier.
    pub fn take_arriving(
        &self,
        digest: &str,
        namespace: &Namespace,
        job: JobId,
    ) -> Result<Option<ArrivingTable>, ServiceError> {
        let mark = self.dir.join(format!("early-{digest}-{job}"));
        if early_digest(&format!("early-{digest}-{job}")).is_some() && mark.exists() {
            let message =
                format!("job {job} was interrupted before the upload of its table had ended; submit it again");
            return Err(ServiceError::new(Code::UploadBroken, message));
        }
        if self.is_owned(digest, namespace) {
            return Ok(None);
        }
        let key = (digest.to_owned(), namespace.clone());
        let upload = self.arriving.lock().get_mut(&key).and_then(Option::take);
        let Some(upload) = upload else { return Ok(None) };
        let marked = File::create(&mark).and_then(|_| files::sync_dir(&self.dir));
        marked
            .map_err(|error| ServiceError::new(Code::SpoolWrite, format!("mark job {job} as begun early: {error}")))?;
        Ok(Some(ArrivingTable { upload, path: self.dir.join(digest), mark }))
    }

    /// Lets a job read this file while it is written, unless too many uploads are already arriving.
    fn announce(&self, digest: &str, namespace: &Namespace, file: File) -> Option<Announcement<'_>> {
        let (key, mut arriving) = ((digest.to_owned(), namespace.clone()), self.arriving.lock());
        let own = arriving.keys().filter(|(_, sender)| sender == namespace).count();
        let has_capacity = arriving.len() < ARRIVING_MAX && own < NAMESPACE_ARRIVING_MAX;
        if !has_capacity || arriving.contains_key(&key) || !matches!(parse_name(digest), Some((_, None))) {
            return None;
        }
        let upload = Arc::new(ArrivingUpload { file, end: OnceLock::new() });
        arriving.insert(key.clone(), Some(Arc::clone(&upload)));
        Some(Announcement { uploads: self, key, upload })
    }

    /// Returns the file of an upload, if it exists. Validates `digest`, so that the path can't escape the directory.
    pub fn path(&self, digest: &str) -> Option<PathBuf> {
        let path = self.dir.join(digest);
        (matches!(parse_name(digest), Some((_, None))) && path.is_file()).then_some(path)
    }

    /// Returns up to `max` uploads of one namespace or of all, each with its Unix time and owner, newest first. Blocks
    /// on the disk.
    pub fn list(&self, namespace: Option<&Namespace>, max: usize) -> Vec<(u64, Namespace, Upload)> {
        let is_asked = |(_, owner): &&(String, Namespace)| namespace.is_none_or(|namespace| namespace == owner);
        let owned: Vec<_> = self.owned.lock().keys().filter(is_asked).take(max).cloned().collect();
        let described = |(digest, owner): (String, Namespace)| {
            let bytes = std::fs::metadata(self.dir.join(&digest)).ok()?.len();
            // Use the owner marker's time: the data file's would reveal when another namespace sent the same bytes.
            let sent = std::fs::metadata(self.dir.join(owner_name(&digest, &owner))).ok()?.modified().ok()?;
            Some((sent.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs() * 1000, owner, Upload { digest, bytes }))
        };
        let mut listed: Vec<_> = owned.into_iter().filter_map(described).collect();
        listed.sort_by_key(|(at_ms, ..)| std::cmp::Reverse(*at_ms));
        listed
    }

    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Returns whether `namespace` has uploaded the file with this digest.
    pub fn is_owned(&self, digest: &str, namespace: &Namespace) -> bool {
        self.owned.lock().contains_key(&(digest.to_owned(), namespace.clone()))
    }

    /// Removes unused uploads older than `kept_min`, and the temporary files of interrupted uploads. `is_used` returns
    /// whether a job reads the upload with a given digest; it considers the jobs of the given namespace, or all jobs
    /// for `None`.
    pub fn sweep(&self, kept_min: Duration, is_used: impl Fn(&str, Option<&Namespace>) -> bool) {
        let Ok(files) = std::fs::read_dir(&self.dir) else { return };
        let mut names: Vec<String> = files.flatten().filter_map(|file| file.file_name().into_string().ok()).collect();
        // Visit owner markers, whose names are longer, before their data file.
        names.sort_by_key(|name| std::cmp::Reverse(name.len()));
        for name in names {
            let path = self.dir.join(&name);
            let age = std::fs::metadata(&path).and_then(|file| file.modified()).ok().and_then(|at| at.elapsed().ok());
            let mut owned = self.owned.lock();
            let is_kept = parse_name(&name).is_some_and(|(digest, owner)| {
                // The owners of a digest are adjacent in the map, so if the digest has any owner, a neighbour of this
                // key is an owner.
                let at = (digest.to_owned(), Namespace::default());
                let has_owner = || {
                    let before = owned.range::<(String, Namespace), _>(..&at).next_back();
                    let after = owned.range::<(String, Namespace), _>(&at..).next();
                    [before, after].into_iter().flatten().any(|((other, _), _)| other == digest)
                };
                is_used(digest, owner.as_ref()) || (owner.is_none() && has_owner())
            });
            let is_kept = is_kept || early_digest(&name).is_some_and(|digest| is_used(digest, None));
            if is_kept || age.is_none_or(|age| age < kept_min) {
                continue;
            }
            match std::fs::remove_file(&path) {
                Ok(()) => {
                    if let Some((digest, Some(owner))) = parse_name(&name) {
                        owned.remove(&(digest.to_owned(), owner));
                    }
                }
                Err(error) => tracing::warn!(error = %error, path = %path.display(), "remove an upload"),
            }
        }
    }

    /// Receives an upload of a namespace. The file appears under its digest once it is complete. Fails if the stream
    /// breaks, or the upload exceeds the size limit, the free disk space or the namespace's quota.
    pub async fn receive(
        &self,
        namespace: &Namespace,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        self.write(self.new_part()?, namespace, None, bytes).await
    }

    /// Like [`Self::receive`], but the bytes must match `digest`. If `is_read_early`, a job may read them as they
    /// arrive.
    pub async fn receive_announced(
        &self,
        namespace: &Namespace,
        digest: &str,
        is_read_early: bool,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        let part = self.new_part()?;
        let file = if is_read_early { part.reopen().ok() } else { None };
        let announcement = file.and_then(|file| self.announce(digest, namespace, file));
        let received = self.write(part, namespace, Some(digest), bytes).await;
        if let Some(announcement) = &announcement {
            announcement.upload.end.get_or_init(|| received.clone().map(drop));
        }
        received
    }

    fn new_part(&self) -> Result<NamedTempFile, ServiceError> {
        let part = tempfile::Builder::new().prefix(".part-").tempfile_in(&self.dir);
        part.map_err(|error| disk("create a file for the upload", &self.dir, &error))
    }

    async fn write(
        &self,
        part: NamedTempFile,
        namespace: &Namespace,
        announced: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        let mut file = part.reopen().map_err(|error| disk("open the upload's file", part.path(), &error))?;
        let mut bytes = bytes.fuse();
        let mut hasher = blake3::Hasher::new();
        let mut len = 0_u64;
        let mut charge = self.ledger.reserve(namespace, StoredKind::Uploads, 0)?.written();
        loop {
            let mut batch = UploadBatch::default();
            let read = batch.read(&mut bytes).await;
            len += batch.bytes as u64;
            if len > self.bytes_max {
                return Err(ServiceError::new(
                    Code::UploadTooLarge,
                    format!("the upload is over the limit of {} bytes (limits.upload_bytes_max)", self.bytes_max),
                ));
            }
            read.map_err(|error| {
                ServiceError::new(Code::UploadBroken, format!("the upload was interrupted after {len} bytes: {error}"))
            })?;
            if batch.bytes == 0 {
                break;
            }
            let reservation = self.ledger.reserve(namespace, StoredKind::Uploads, batch.bytes as u64)?;
            let written = blocking(move || batch.store(&mut hasher, &mut file).map(|()| (file, hasher)));
            (file, hasher) = written.await.map_err(|error| disk("write the upload", part.path(), &error))?;
            if let (Some(all), Some(more)) = (&mut charge, reservation.written()) {
                all.absorb(more);
            }
        }
        // The job that reads the upload may be acknowledged next, so the file must be durable.
        blocking(move || file.sync_all()).await.map_err(|error| disk("sync the upload", part.path(), &error))?;
        let digest = hasher.finalize().to_hex().to_string();
        if announced.is_some_and(|announced| announced != digest) {
            let message = format!("the upload's digest is {digest}, not the declared one; has the file changed?");
            return Err(ServiceError::new(Code::UploadBroken, message));
        }
        let target = self.dir.join(&digest);
        let mark = self.dir.join(owner_name(&digest, namespace));
        {
            // The lock keeps a sweep from running between storing the data file and its owner marker.
            let mut owned = self.owned.lock();
            part.persist(&target).map_err(|error| disk("name the upload", &target, &error.error))?;
            File::create(&mark).map_err(|error| disk("mark the upload's owner", &mark, &error))?;
            owned.insert((digest.clone(), namespace.clone()), charge);
        }
        let dir = self.dir.clone();
        let synced = blocking(move || files::sync_dir(&dir)).await;
        synced.map_err(|error| disk("sync the directory of uploads", &self.dir, &error))?;
        Ok(Upload { digest, bytes: len })
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> std::io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn disk(doing: &str, path: &Path, error: &std::io::Error) -> ServiceError {
    match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
            ServiceError::new(Code::DiskFull, format!("{doing}: {error}")).retry_after(5)
        }
        _ => ServiceError::new(Code::SpoolWrite, format!("{doing} ({}): {error}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use quipu_api::service::ErrorKind;

    fn chunks(parts: &[&'static str]) -> BoxStream<'static, std::io::Result<Bytes>> {
        let parts: Vec<_> = parts.iter().map(|part| Ok(Bytes::from_static(part.as_bytes()))).collect();
        stream::iter(parts).boxed()
    }

    fn open(dir: &Path, bytes_max: u64) -> Uploads {
        Uploads::open(dir.to_owned(), bytes_max, Arc::default()).expect("open")
    }

    #[tokio::test]
    async fn upload_is_found_by_its_digest() {
        let dir = tempfile::tempdir().expect("a directory");
        let uploads = open(&dir.path().join("uploads"), 100);
        let upload = uploads.receive(&Namespace::default(), chunks(&["a,b\n", "1,2\n"])).await.expect("received");
        assert_eq!(upload.bytes, 8);
        let path = uploads.path(&upload.digest).expect("found");
        assert_eq!(std::fs::read(path).expect("read"), b"a,b\n1,2\n");
        assert_eq!(uploads.path("../../etc/passwd"), None);
        assert_eq!(uploads.path(&format!("{}.default", upload.digest)), None, "an owner marker is not an upload");
    }

    #[tokio::test]
    async fn digest_alone_grants_no_access() {
        let dir = tempfile::tempdir().expect("a directory");
        let [one, other] = ["one", "other"].map(|name| name.parse::<Namespace>().expect("a name"));
        let uploads = open(dir.path(), 100);
        let digest = uploads.receive(&one, chunks(&["1234"])).await.expect("received").digest;
        assert_eq!([&one, &other].map(|name| uploads.is_owned(&digest, name)), [true, false]);
    }

    #[tokio::test]
    async fn uploader_keeps_access_after_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        let [one, other] = ["one", "other"].map(|name| name.parse::<Namespace>().expect("a name"));
        let uploads = open(dir.path(), 100);
        let digest = uploads.receive(&one, chunks(&["1234"])).await.expect("received").digest;
        assert_eq!(uploads.receive(&other, chunks(&["12", "34"])).await.expect("received").digest, digest);
        drop(uploads);
        let uploads = open(dir.path(), 100);
        assert_eq!([&one, &other].map(|name| uploads.is_owned(&digest, name)), [true, true]);
        assert_eq!(uploads.ledger.stored(), [(one.clone(), [0, 4, 0]), (other.clone(), [0, 4, 0])]);
        uploads.sweep(Duration::ZERO, |_, owner| owner == Some(&other));
        assert_eq!([&one, &other].map(|name| uploads.is_owned(&digest, name)), [false, true]);
        assert!(uploads.path(&digest).is_some(), "the other namespace still owns the upload");
        assert_eq!(uploads.ledger.stored(), [(one, [0; 3]), (other, [0, 4, 0])]);
        uploads.sweep(Duration::ZERO, |_, _| false);
        assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0);
    }

    #[tokio::test]
    async fn sweep_removes_old_unused_uploads() {
        let dir = tempfile::tempdir().expect("a directory");
        let uploads = open(dir.path(), 100);
        let namespace = Namespace::default();
        let used = uploads.receive(&namespace, chunks(&["1"])).await.expect("received").digest;
        let unused = uploads.receive(&namespace, chunks(&["2"])).await.expect("received").digest;
        uploads.sweep(Duration::from_secs(60), |_, _| false);
        assert!(uploads.path(&unused).is_some(), "a new upload may still get a job");
        uploads.sweep(Duration::ZERO, |digest, _| digest == used);
        assert_eq!((uploads.path(&used).is_some(), uploads.path(&unused)), (true, None));
    }

    #[tokio::test]
    async fn upload_reports_its_outcome_to_a_job_that_is_already_reading_it() {
        use futures_util::FutureExt;
        let dir = tempfile::tempdir().expect("a directory");
        let (uploads, namespace) = (open(dir.path(), 100), Namespace::default());
        let (other, digest) = ("other".parse::<Namespace>().expect("a name"), blake3::hash(b"1234").to_string());
        let mut job = JobId(0);
        for (sent, is_finished, end) in
            [("1234", false, Err("upload_broken")), ("1235", true, Err("upload_broken")), ("1234", true, Ok(Some(0)))]
        {
            job.0 += 1;
            let (release, gate) = tokio::sync::oneshot::channel::<()>();
            let bytes = stream::once(gate.map(|_| Ok(Bytes::new()))).chain(chunks(&[sent])).boxed();
            let mut receiving = Box::pin(uploads.receive_announced(&namespace, &digest, true, bytes));
            assert!((&mut receiving).now_or_never().is_none());
            assert!(
                matches!(uploads.take_arriving(&digest, &other, job), Ok(None))
                    && !uploads.is_owned(&digest, &namespace)
            );
            let upload =
                uploads.take_arriving(&digest, &namespace, job).expect("marked").expect("the upload is arriving");
            assert!(!uploads.is_arriving(&digest, &namespace), "a job has taken the upload");
            assert_eq!(upload.read_at(&mut [0; 8], 0), Ok(None));
            drop(release);
            if is_finished {
                assert_eq!((&mut receiving).await.is_ok(), end.is_ok());
            }
            drop(receiving);
            assert_eq!(
                upload.read_at(&mut [0; 8], 4).map_err(|error| error.code.to_string()),
                end.map_err(String::from)
            );
            assert_eq!(uploads.is_owned(&digest, &namespace), end.is_ok());
            assert_eq!(uploads.take_arriving(&digest, &namespace, job).is_ok(), end.is_ok(), "opened again");
        }
    }

    #[tokio::test]
    async fn oversized_upload_leaves_no_file_or_quota_charge() {
        let dir = tempfile::tempdir().expect("a directory");
        let uploads = open(dir.path(), 5);
        let error = uploads.receive(&Namespace::default(), chunks(&["123", "456"])).await.expect_err("too large");
        assert_eq!(error.kind, ErrorKind::TooLarge);
        assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0);
        assert_eq!(uploads.ledger.stored(), [(Namespace::default(), [0; 3])]);
    }

    #[tokio::test]
    async fn upload_fails_when_storage_runs_out() {
        use quipu_master_store::disk_space::DiskWatch;
        let dir = tempfile::tempdir().expect("a directory");
        let limits = quipu_node::config::LimitsConfig { namespace_upload_bytes_max: 5, ..Default::default() };
        for (free_min, code) in [(0, "namespace_storage"), (u64::MAX, "disk_full")] {
            let ledger = ByteLedger::new(DiskWatch::new(dir.path().into(), free_min), &limits, &BTreeMap::new());
            let uploads = Uploads::open(dir.path().to_owned(), 100, Arc::new(ledger)).expect("open");
            let error =
                uploads.receive(&Namespace::default(), chunks(&["123", "456"])).await.expect_err("no disk space");
            assert_eq!((error.kind, error.code.as_str()), (ErrorKind::Busy, code));
            assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0);
        }
    }
}
