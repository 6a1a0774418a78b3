//! Uploads a table to a remote cluster: whole, or only the columns that a reduction reads.

use crate::lookups::LookupBytes;
use crate::{OpenTable, PlanError, Planner, TableOpener};
use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use quipu_api::service::{Code, ErrorKind, ServiceError, Upload};
use quipu_calc::program::JobProgram;
use quipu_calc::table::TableProjection;
use quipu_dataset::words_of;
use quipu_net::tasks;
use quipu_spec::access::Namespace;
use quipu_spec::dataset::{Dataset, PartLocation, TablePart};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, TableInput, TableSchema};
use quipu_spec::lookup::LookupTable;
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};
use tokio::sync::watch;

/// Bytes per chunk of an upload.
const UPLOAD_BYTES: u64 = 256 * 1024;
/// The minimum file size for uploading only the needed columns. A smaller file is uploaded whole.
const PROJECTED_BYTES_MIN: u64 = 4 << 20;
/// The maximum number of attempts at an upload. An upload is retried if the master becomes unreachable or loses its
/// leadership.
const UPLOAD_TRIES_MAX: u32 = 5;
/// The pause between upload attempts, unless the cluster's error specifies a delay.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest plausible duration of a leader election. An upload that has found no leader for longer than this is not
/// retried.
const ELECTION_MAX: Duration = Duration::from_secs(20);
/// After this many bytes have been sent, the master is known to have started receiving an upload, because the socket
/// buffers cannot hold this much.
const UPLOAD_BEGUN_BYTES: usize = 16 << 20;

/// A future for the completion of an upload that continues while its job runs.
pub type UploadEnd = Shared<BoxFuture<'static, Result<Upload, ServiceError>>>;

type Chunks = BoxStream<'static, io::Result<Bytes>>;

impl Planner {
    /// Uploads a table unless the cluster can read it in place, and returns the location to put in the job's spec.
    ///
    /// # Errors
    /// A file cannot be read, or the upload fails.
    pub async fn provide_table(&self, table: &OpenTable) -> Result<TableInput, PlanError> {
        let mut parts = table.parts().to_vec();
        let upload = if self.uploads(table) { self.upload_parts(&table.name, &mut parts).await? } else { None };
        Ok(match (table.local_file(), upload) {
            // A table that was specified as a directory or pattern is described as a dataset even if it has only one
            // file, so that the master can detect new files that a retry would miss.
            (_, None) if !(self.is_remote && table.is_listed) => table.input(),
            (Some(_), Some(digest)) => TableInput::Uploaded { digest },
            (_, upload) => TableInput::Dataset(Dataset { parts, upload }),
        })
    }

    /// Uploads a lookup table if the cluster is remote, and returns the description by which the master finds it.
    ///
    /// # Errors
    /// The table is not a single local file, is too large or unreadable, or the upload fails.
    pub async fn provide_lookup(&self, table: &OpenTable) -> Result<LookupTable, PlanError> {
        if !self.is_remote {
            return self.opener.describe_lookup(table);
        }
        let LookupBytes { file, bytes, .. } = self.opener.lookup_file(table)?;
        let file = Arc::new(file);
        let upload = self.upload(&|| chunks(Arc::clone(&file), bytes)).await?;
        Ok(LookupTable { schema: table.schema.clone(), digest: upload.digest, bytes: upload.bytes, path: None })
    }

    fn uploads(&self, table: &OpenTable) -> bool {
        self.is_remote && !table.shared
    }

    /// Uploads only the columns that `spec` reads, and returns the location and schema of the reduced table. Returns
    /// `None` if the table is not uploaded at all, or has to be uploaded whole.
    pub(crate) async fn upload_columns(
        &self,
        table: &OpenTable,
        spec: &JobSpec,
    ) -> Result<Option<(TableInput, TableSchema)>, PlanError> {
        if !self.uploads(table) {
            return Ok(None);
        }
        let source = table.local_file().and_then(|path| fs::File::open(path).ok());
        let is_large = |file: &fs::File| file.metadata().is_ok_and(|file| file.len() >= PROJECTED_BYTES_MIN);
        let Some(source) = source.filter(is_large) else { return Ok(None) };
        let Some(projection) = projection_for(spec, &self.opener.limits.formula) else { return Ok(None) };
        // Ignore errors in extracting the columns: the whole file is then uploaded, and the job reports what is wrong
        // with the file.
        let write = move |_: &TableOpener| {
            let file = tempfile::tempfile().ok().filter(|out| projection.write(source, out).is_ok());
            Ok(file.map(|file| (Arc::new(file), projection.schema)))
        };
        let Some((file, schema)) = self.blocking(write).await? else { return Ok(None) };
        let (kept, all) = (schema.columns.len(), table.schema.columns.len());
        self.opener.observer.note(&format!("uploading {kept} of {all} columns of {}", table.name));
        let upload = self.upload(&|| chunks(Arc::clone(&file), u64::MAX)).await?;
        Ok(Some((TableInput::Uploaded { digest: upload.digest }, schema)))
    }

    /// Like `provide_table`, but if the table is a single text file, returns as soon as a job can start reading the
    /// upload, while the upload continues in the background. A background upload is not retried.
    pub(crate) async fn begin_upload(&self, table: &OpenTable) -> Result<(TableInput, Option<UploadEnd>), PlanError> {
        let is_early = self.uploads(table) && !table.schema.format.is_columnar();
        let path = if is_early { table.local_file() } else { None };
        let Some(path) = path else {
            return Ok((self.provide_table(table).await?, None));
        };
        let (path, name) = (path.to_owned(), table.name.clone());
        let digested = move || -> io::Result<_> {
            let file = fs::File::open(path)?;
            let digest = blake3::Hasher::new().update_reader(&file)?.finalize().to_string();
            Ok((file, digest))
        };
        let (file, digest) = self.blocking(move |_| digested().map_err(|error| PlanError::read(&name, error))).await?;
        self.opener.observer.note(&format!("uploading {}", table.name));
        let (service, announced, (count, mut sent)) = (Arc::clone(&self.service), digest.clone(), watch::channel(0));
        let counted = move |chunk: &Bytes| count.send_modify(|sent| *sent += chunk.len());
        let bytes = chunks(Arc::new(file), u64::MAX).inspect_ok(counted).boxed();
        let send = async move { service.upload_announced(&Namespace::default(), Some(&announced), bytes).await };
        let end = send.boxed().shared();
        tasks::spawn(end.clone());
        let has_begun = async move { sent.wait_for(|sent| *sent >= UPLOAD_BEGUN_BYTES).await.is_ok() };
        tokio::select! {
            biased;
            ended = end.clone() => drop(ended?),
            true = has_begun => {}
        }
        Ok((TableInput::Uploaded { digest }, Some(end)))
    }

    /// Uploads the table's local files as one concatenated blob, and records each file's offset in `parts`.
    async fn upload_parts(&self, name: &str, parts: &mut [TablePart]) -> Result<Option<String>, PlanError> {
        let (mut files, mut offset) = (Vec::new(), 0);
        for part in parts {
            let PartLocation::Shared { path, .. } = &part.place else { continue };
            let bytes = fs::metadata(path).map_err(|error| PlanError::read(&part.name, error))?.len();
            files.push((path.clone(), bytes));
            part.place = PartLocation::Uploaded { offset, bytes };
            offset += bytes;
        }
        if files.is_empty() {
            return Ok(None);
        }
        let read = |(path, bytes): (String, u64)| async move {
            let file = tokio::fs::File::open(&path).await;
            let file = file.map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))?;
            io::Result::Ok(chunks(Arc::new(file.into_std().await), bytes))
        };
        self.opener.observer.note(&format!("uploading {name}"));
        let upload = self.upload(&|| stream::iter(files.clone()).then(read).try_flatten().boxed()).await?;
        if upload.bytes != offset {
            return Err(PlanError::new(Code::TableChanged, format!("{name}: a file became shorter during the upload")));
        }
        Ok(Some(upload.digest))
    }

    /// Uploads the stream that `open` returns, and restarts with a new stream after a leader change. Restarting is
    /// safe, because identical bytes are stored as one upload.
    async fn upload(&self, open: &(dyn Fn() -> Chunks + Sync)) -> Result<Upload, ServiceError> {
        // Pass the default namespace, which the client replaces with its own namespace if it has one.
        let (namespace, mut tries) = (Namespace::default(), 1);
        loop {
            let begun = Instant::now();
            match self.service.upload(&namespace, open()).await {
                Err(error) if error.known_code() == Some(Code::NoLeader) && begun.elapsed() > ELECTION_MAX => {
                    return Err(error);
                }
                Err(error) if error.kind == ErrorKind::Unreachable && tries < UPLOAD_TRIES_MAX => {
                    tokio::time::sleep(error.retry_after_s.map_or(PAUSE, Duration::from_secs)).await;
                    tries += 1;
                }
                answer => return answer,
            }
        }
    }
}

/// Streams up to `bytes_max` bytes from the start of a file. The reads are positional, so a retry can use the same file
/// handle.
fn chunks(file: Arc<fs::File>, bytes_max: u64) -> Chunks {
    let next = move |offset: u64| {
        let file = Arc::clone(&file);
        let read = move || {
            let mut chunk = vec![0; (bytes_max - offset).min(UPLOAD_BYTES) as usize];
            let len = file.read_at(&mut chunk, offset)?;
            chunk.truncate(len);
            io::Result::Ok((len > 0).then(|| (chunk.into(), offset + len as u64)))
        };
        async { tasks::spawn_blocking(read).await.map_err(io::Error::other)? }
    };
    stream::try_unfold(0, next).boxed()
}

/// Returns the columns that a reduction needs, if they are at most half of the table's columns and dropping the others
/// does not change the job's meaning.
fn projection_for(spec: &JobSpec, limits: &FormulaLimits) -> Option<TableProjection> {
    let compile = |spec: &JobSpec| JobProgram::compile(spec, limits, TierChoice::Auto).ok();
    let whole = Some(spec).filter(|spec| spec.reduces()).and_then(compile)?;
    let mut narrowed = spec.clone();
    let JobKind::Map { schema, .. } = &mut narrowed.kind else { return None };
    // Keep each column that a formula mentions, even if it is not read, because it may shadow a constant.
    let words = words_of(spec);
    let named = (0..schema.columns.len()).filter(|index| words.contains(&schema.columns[*index].variable));
    let mut columns: BTreeSet<usize> = named.chain(whole.source_columns().iter().copied()).collect();
    if columns.is_empty() {
        // The job reads no column, but one is needed for the row count. Prefer a non-text column, because its cells are
        // short.
        columns.insert(schema.columns.iter().position(|column| column.ty != ColumnType::String).unwrap_or(0));
    }
    if 2 * columns.len() > schema.columns.len() {
        return None;
    }
    let projection = TableProjection::new(schema, columns.into_iter().collect())?;
    schema.clone_from(&projection.schema);
    let narrowed = compile(&narrowed)?;
    (narrowed.columns() == whole.columns() && narrowed.notes() == whole.notes()).then_some(projection)
}
