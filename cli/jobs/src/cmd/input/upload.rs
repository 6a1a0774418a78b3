//! Uploads a table to a remote cluster: whole, or only the columns that a reduction reads.

use super::{InputTable, blocking};
use crate::cmd::{Session, patience};
use crate::failure::{Exit, Failure};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use quipu_calc::program::JobProgram;
use quipu_calc::table::TableProjection;
use quipu_dataset::words_of;
use quipu_net::tasks;
use quipu_spec::dataset::{Dataset, PartPlace, TablePart};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, TableInput, TableSchema};
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::{fs, io};

/// Bytes per chunk of an upload.
const UPLOAD_BYTES: u64 = 256 * 1024;
/// A smaller file is uploaded whole.
const PROJECTED_BYTES_MIN: u64 = 4 << 20;

impl InputTable {
    /// Makes the table readable for the cluster.
    pub(crate) async fn hand_over(&self, session: &Session) -> Result<TableInput, Failure> {
        let mut parts = self.parts().to_vec();
        let upload = if session.remote && !self.shared { self.upload(session, &mut parts).await? } else { None };
        Ok(match (self.local_file(), upload) {
            (_, None) => self.input(),
            (Some(_), Some(digest)) => TableInput::Uploaded { digest },
            (None, upload) => TableInput::Dataset(Dataset { parts, upload }),
        })
    }

    /// Uploads only the columns that `spec` reads, and returns them as a table. Returns `None` if that does not apply.
    pub(crate) async fn hand_over_columns(
        &self,
        session: &Session,
        spec: &JobSpec,
    ) -> Result<Option<(TableInput, TableSchema)>, Failure> {
        let source =
            self.local_file().filter(|_| session.remote && !self.shared).and_then(|path| fs::File::open(path).ok());
        let is_large = |file: &fs::File| file.metadata().is_ok_and(|file| file.len() >= PROJECTED_BYTES_MIN);
        let Some(source) = source.filter(is_large) else { return Ok(None) };
        let Some(projection) = projection_for(spec, &session.formula_limits) else { return Ok(None) };
        // After any error the whole file is uploaded, and the job reports what is wrong with it.
        let write = move || {
            let file = tempfile::tempfile().ok().filter(|out| projection.write(source, out).is_ok());
            Ok(file.map(|file| (Arc::new(file), projection.schema)))
        };
        let Some((file, schema)) = blocking(&session.signals, write).await? else { return Ok(None) };
        let (kept, all) = (schema.columns.len(), self.schema.columns.len());
        session.note(format_args!("uploading {kept} of {all} columns of {}", self.name));
        let upload = patience::upload(session, || chunks(Arc::clone(&file), u64::MAX)).await?;
        Ok(Some((TableInput::Uploaded { digest: upload.digest }, schema)))
    }

    /// Like `hand_over`, but does not wait for the upload of a single text file to finish.
    pub(crate) async fn begin_hand_over(&self, session: &Session) -> Result<TableInput, Failure> {
        let is_early = session.remote && !self.shared && !self.schema.format.is_columnar();
        let Some(path) = self.local_file().filter(|_| is_early) else { return self.hand_over(session).await };
        let (path, name) = (path.to_owned(), self.name.clone());
        let digested = move || -> io::Result<_> {
            let file = fs::File::open(path)?;
            let digest = blake3::Hasher::new().update_reader(&file)?.finalize().to_string();
            Ok((file, digest))
        };
        let (file, digest) =
            blocking(&session.signals, move || digested().map_err(|error| Failure::read(&error, &name))).await?;
        session.note(format_args!("uploading {}", self.name));
        patience::begin_upload(session, digest.clone(), chunks(Arc::new(file), u64::MAX)).await?;
        Ok(TableInput::Uploaded { digest })
    }

    /// Uploads the local parts as one blob, and records their offsets in it.
    async fn upload(&self, session: &Session, parts: &mut [TablePart]) -> Result<Option<String>, Failure> {
        let (mut files, mut offset) = (Vec::new(), 0);
        for part in parts {
            let PartPlace::Shared { path, .. } = &part.place else { continue };
            let bytes = fs::metadata(path).map_err(|error| Failure::read(&error, &part.name))?.len();
            files.push((path.clone(), bytes));
            part.place = PartPlace::Uploaded { offset, bytes };
            offset += bytes;
        }
        if files.is_empty() {
            return Ok(None);
        }
        let read = |(path, bytes): (String, u64)| async move {
            io::Result::Ok(chunks(Arc::new(tokio::fs::File::open(path).await?.into_std().await), bytes))
        };
        session.note(format_args!("uploading {}", self.name));
        let open = || stream::iter(files.clone()).then(read).try_flatten().boxed();
        let upload = patience::upload(session, open).await?;
        match upload.bytes == offset {
            true => Ok(Some(upload.digest)),
            false => Err(Failure::new(Exit::Data, format!("{}: a file became shorter during the upload", self.name))),
        }
    }
}

/// Streams a file from its start, up to `bytes_max`. It uses no file position, so a retry can share the file.
fn chunks(file: Arc<fs::File>, bytes_max: u64) -> BoxStream<'static, io::Result<Bytes>> {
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

/// Returns the columns that a reduction needs, if they are at most half, and the job means the same without the others.
fn projection_for(spec: &JobSpec, limits: &FormulaLimits) -> Option<TableProjection> {
    let compile = |spec: &JobSpec| JobProgram::compile(spec, limits, TierChoice::Auto).ok();
    let whole = Some(spec).filter(|spec| spec.reduces()).and_then(compile)?;
    let mut narrowed = spec.clone();
    let JobKind::Map { schema, .. } = &mut narrowed.kind else { return None };
    // A column that is named but not read may still hide a constant.
    let words = words_of(spec);
    let named = (0..schema.columns.len()).filter(|index| words.contains(&schema.columns[*index].variable));
    let mut columns: BTreeSet<usize> = named.chain(whole.source_columns().iter().copied()).collect();
    if columns.is_empty() {
        // Any column has the rows, and numbers are short.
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
