//! Input tables on the command line: opens them with [`quipu_dataset`], prints their notes, and uploads them.

mod args;
mod empty;

pub(crate) use args::InputArgs;
pub(crate) use empty::fit_empty_columns;
pub(crate) use quipu_dataset::{LocalTable, TableUse, names_files};

use crate::cmd::signals::Signals;
use crate::cmd::{Session, runner};
use crate::failure::{Exit, Failure};
use futures_util::{StreamExt, TryStreamExt, stream};
use quipu_dataset::OpenDataset;
use quipu_net::tasks;
use quipu_node::config::LimitsConfig;
use quipu_spec::dataset::{Dataset, PartPlace, TablePart};
use quipu_spec::job::TableInput;
use std::fs;
use std::io::Seek;
use std::ops::{Deref, DerefMut};
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

/// Bytes per chunk of an upload.
const UPLOAD_BYTES: usize = 256 * 1024;
/// The most columns that are listed.
const COLUMNS_SHOWN_MAX: usize = 30;

/// An open dataset, and how it reaches the cluster.
pub(crate) struct InputTable {
    dataset: OpenDataset,
    /// Whether the nodes open its files by path, so that nothing is uploaded.
    shared: bool,
}

impl Deref for InputTable {
    type Target = OpenDataset;

    fn deref(&self) -> &OpenDataset {
        &self.dataset
    }
}

impl DerefMut for InputTable {
    fn deref_mut(&mut self) -> &mut OpenDataset {
        &mut self.dataset
    }
}

/// Runs work that may block indefinitely, such as reading a pipe, unless the user interrupts.
pub(crate) async fn blocking<T: Send + 'static>(
    signals: &Signals,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = signals.first() => {
            // The process exits before the thread can remove its temporary files.
            signals.cancel.cancel();
            Err(runner::interrupted())
        }
        done = tasks::spawn_blocking(work) => {
            done.map_err(|error| Failure::new(Exit::Internal, format!("read the table: {error}")))?
        }
    }
}

impl InputTable {
    /// Opens the table, unless the user interrupts.
    pub(crate) async fn open_for(
        signals: &Signals,
        limits: &LimitsConfig,
        args: InputArgs,
        usage: TableUse,
    ) -> Result<Self, Failure> {
        let shared = args.shared;
        let (paths, options) = args.into_options(usage, limits.clone());
        let cancel = signals.cancel.clone();
        let dataset = blocking(signals, move || Ok(quipu_dataset::open(&paths, &options, &cancel)?)).await?;
        Ok(Self { dataset, shared })
    }

    pub(crate) fn tell(&self, session: &Session, verbose: bool) {
        let say = |text: std::fmt::Arguments<'_>| if verbose { session.ui.say(text) } else { session.note(text) };
        let mut columns: Vec<String> = self
            .schema
            .columns
            .iter()
            .take(COLUMNS_SHOWN_MAX)
            .map(|column| format!("{} {}", column.variable, column.ty.name()))
            .collect();
        if self.schema.columns.len() > COLUMNS_SHOWN_MAX {
            columns.push(format!("and {} more", self.schema.columns.len() - COLUMNS_SHOWN_MAX));
        }
        say(format_args!("columns: {}", columns.join(", ")));
        self.notes
            .iter()
            .filter(|note| !self.warnings.contains(note))
            .for_each(|note| say(format_args!("note: {note}")));
        self.warnings.iter().for_each(|warning| session.ui.warn(warning));
    }

    /// Prints only the warnings, for a table other than the job's input.
    pub(crate) fn warn(&self, session: &Session) {
        self.warnings.iter().for_each(|warning| session.ui.warn(&format!("{}: {warning}", self.name)));
    }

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

    /// Like `hand_over`, but does not wait for the upload of a single text file to finish.
    pub(crate) async fn begin_hand_over(&self, session: &Session) -> Result<TableInput, Failure> {
        let is_early = session.remote && !self.shared && !self.schema.format.is_columnar();
        let Some(path) = self.local_file().filter(|_| is_early) else { return self.hand_over(session).await };
        let (path, name) = (path.to_owned(), self.name.clone());
        let digested = move || -> std::io::Result<_> {
            let mut file = fs::File::open(path)?;
            let digest = blake3::Hasher::new().update_reader(&file)?.finalize().to_string();
            file.rewind().map(|()| (file, digest))
        };
        let (file, digest) =
            blocking(&session.signals, move || digested().map_err(|error| Failure::read(&error, &name))).await?;
        session.note(format_args!("uploading {}", self.name));
        let bytes = ReaderStream::with_capacity(tokio::fs::File::from_std(file), UPLOAD_BYTES);
        super::patience::begin_upload(session, digest.clone(), bytes.boxed()).await?;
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
            tokio::fs::File::open(path).await.map(|file| ReaderStream::with_capacity(file.take(bytes), UPLOAD_BYTES))
        };
        session.note(format_args!("uploading {}", self.name));
        let open = || stream::iter(files.clone()).then(read).try_flatten().boxed();
        let upload = super::patience::upload(session, open).await?;
        match upload.bytes == offset {
            true => Ok(Some(upload.digest)),
            false => Err(Failure::new(Exit::Data, format!("{}: a file became shorter during the upload", self.name))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn args(path: &Path) -> InputArgs {
        let mut args = InputArgs::default();
        args.paths.push(path.to_path_buf());
        args
    }

    async fn open(args: InputArgs) -> Result<InputTable, Failure> {
        let usage = TableUse { computed: vec!["result".into()], ..TableUse::default() };
        InputTable::open_for(&Signals::silent().1, &LimitsConfig::default(), args, usage).await
    }

    #[tokio::test]
    async fn what_is_wrong_decides_the_exit_code() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: &[u8]| {
            let path = folder.path().join(name);
            fs::write(&path, bytes).unwrap();
            path
        };
        let missing = folder.path().join("missing.csv");
        assert_eq!(open(args(&missing)).await.err().unwrap().exit, Exit::NoInput);
        assert_eq!(open(args(folder.path())).await.err().unwrap().exit, Exit::NoInput);
        let empty = write("empty.csv", b"");
        assert_eq!(open(args(&empty)).await.err().unwrap().exit, Exit::Data);
        assert_eq!(open(args(&write("a.parquet", b"x"))).await.err().unwrap().exit, Exit::Data);
        for (name, bytes) in
            [("a.json", &b"x"[..]), ("a.csv.gz", b"\x1f\x8bx"), ("a.xlsx", b"PK\x03\x04"), ("b.csv", b"PAR1")]
        {
            assert_eq!(open(args(&write(name, bytes))).await.err().unwrap().exit, Exit::Data, "{name}");
        }
        let mut packed = args(&write("b.gz", b"\x1f\x8b"));
        packed.shared = true;
        assert_eq!(open(packed).await.err().unwrap().exit, Exit::Usage);
        let good = write("good.csv", b"x,result\n1,2\n");
        assert_eq!(open(args(&good)).await.err().unwrap().exit, Exit::Usage);
        let mut typed = args(&good);
        typed.types.push("z=int".into());
        assert_eq!(open(typed).await.err().unwrap().exit, Exit::Usage);
    }
}
