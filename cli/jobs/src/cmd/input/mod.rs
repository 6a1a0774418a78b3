//! Input tables on the command line: opens them with [`quipu_dataset`], prints their notes, and uploads them.

mod args;
mod empty;
mod upload;

pub(crate) use args::InputArgs;
pub(crate) use empty::fit_empty_columns;
pub(crate) use quipu_dataset::{LocalTable, TableUse, names_files};

use crate::cmd::signals::Signals;
use crate::cmd::{Session, runner};
use crate::failure::{Exit, Failure};
use quipu_dataset::OpenDataset;
use quipu_net::tasks;
use quipu_node::config::LimitsConfig;
use std::ops::{Deref, DerefMut};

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
        for warning in self.warnings.iter().chain(&self.untyped_columns(&self.schema)) {
            session.ui.warn(&format!("{}: {warning}", self.name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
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
