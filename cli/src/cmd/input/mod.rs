//! Tables for `map`: finds them, copies those that can be read only once, determines their types, and passes them to
//! the cluster.

mod dialect;
mod find;
mod frames;
mod local;
mod many;
mod part;
mod sheet;

pub(crate) use find::{names_files, object_failure, store_failure};
pub(crate) use local::LocalTable;

use crate::cmd::signals::Signals;
use crate::cmd::{Session, parse, runner};
use crate::failure::{Exit, Failure};
use clap::{Args, ValueEnum};
use dialect::DialectArgs;
use futures_util::{StreamExt, TryStreamExt, stream};
use part::{NOT_UTF8, PartReader};
use quipu_calc::formula::{Conjuncts, declare};
use quipu_calc::table::dataset::{DatasetIndex, given_type};
use quipu_calc::table::{self, NOTES_MAX, TableError};
use quipu_dataset::SharedStorage;
use quipu_node::config::{Config, LimitsConfig};
use quipu_spec::dataset::{Dataset, PartPlace, TablePart};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, RowFormat, Scalar, TableFormat, TableInput, TableSchema};
use quipu_spec::lookup::LookupJoin;
use std::collections::BTreeSet;
use std::fs;
use std::io::Seek;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempPath;
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

/// Bytes of one piece of an upload.
const UPLOAD_BYTES: usize = 256 * 1024;
/// Columns that are shown at most.
const COLUMNS_SHOWN_MAX: usize = 30;

/// Which table, and how to read it.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Input")]
pub(crate) struct InputArgs {
    /// The table: files, folders, patterns such as 'sales/**/*.parquet', or URLs; - is standard input
    ///
    /// CSV, JSON, Parquet, Arrow IPC, xlsx or ods; text may be compressed (gzip, zstd, bzip2, xz). URLs begin with s3, gs, az,
    /// http or https. Files follow each other in the order of their names, and folders such as year=2024 are columns.
    #[arg(value_name = "INPUT")]
    pub(crate) paths: Vec<PathBuf>,

    /// Add a column with the name of each row's file
    #[arg(long, value_name = "NAME")]
    file_column: Option<String>,

    /// Don't take folders such as year=2024 as columns
    #[arg(long)]
    no_partitions: bool,

    /// Sheet of a workbook, by its name or its number [default: the first]
    #[arg(long, value_name = "NAME")]
    sheet: Option<String>,

    /// Form of the table; without it, its ending or its first character tells
    #[arg(long, value_name = "FORM")]
    input_format: Option<InputFormat>,

    /// Separator of a CSV table, such as ';' or tab [default: what its first rows have of , ; tab and |]
    #[arg(long, value_name = "CHARACTER", value_parser = parse::delimiter)]
    delimiter: Option<u8>,

    /// Set types of columns: int, float, boolean, string, date or timestamp; repeats
    #[arg(long, value_name = "NAME=TYPE,..")]
    types: Vec<String>,

    #[command(flatten)]
    dialect: DialectArgs,

    /// Don't upload: every node of the cluster can open INPUT by its path
    ///
    /// The cluster allows that for the folders of cluster.shared_paths.
    #[arg(long)]
    shared: bool,

    /// Show types and notes even where standard error is no terminal
    #[arg(long)]
    pub(crate) verbose: bool,
}

impl InputArgs {
    /// The options that hold for a lookup of this table, too.
    pub(crate) fn options_of_lookup(&self, file: &Path) -> Vec<String> {
        let name = file.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_csv = name.split('.').skip(1).filter_map(part::format_of_ending).all(|form| form == TableFormat::Csv);
        self.dialect.null.iter().filter(|_| is_csv).map(|word| format!("--null={word}")).collect()
    }

    /// The table, if the cluster gets a copy of it, or a list of its files.
    pub(crate) fn copied(&self) -> Option<&Path> {
        match &self.paths[..] {
            [one] if self.shared && one.is_file() => None,
            paths => paths.first().map(PathBuf::as_path),
        }
    }

    fn types(&self) -> String {
        self.types.join(",")
    }
}

/// Forms of a table.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum InputFormat {
    /// Comma-separated values with a header
    Csv,
    /// One JSON object a line
    Ndjson,
    /// Apache Parquet
    Parquet,
    /// An Arrow IPC file
    Arrow,
}

/// What a job does with its table, as far as that decides on what is read.
#[derive(Default)]
pub(crate) struct TableUse {
    /// The names of computed columns.
    pub(crate) computed: Vec<String>,
    /// The words of its formulas: nested values of JSON that they name become columns.
    pub(crate) words: BTreeSet<String>,
    /// Whether all nested values do.
    pub(crate) reads_all: bool,
    /// Whether all columns are taken in their types, also those that no formula names.
    pub(crate) types_all: bool,
    /// Files are left out if their partitions and `bindings` show that it is true in none of their rows.
    pub(crate) condition: Conjuncts,
    pub(crate) bindings: Vec<(String, Scalar)>,
    /// Columns whose nulls formulas don't see.
    pub(crate) replaced_nulls: Vec<String>,
}

impl TableUse {
    /// That of a `map`, whose schema does not matter yet.
    pub(crate) fn of(spec: &JobSpec, limits: &LimitsConfig) -> Self {
        let condition = match &spec.kind {
            // Draws follow the numbers of rows, which files that are left out would change.
            JobKind::Map { condition: Some(text), .. } if spec.draws.is_none() => {
                Conjuncts::of(text, &spec.symbols, &limits.formula)
            }
            _ => Conjuncts::default(),
        };
        let mut bindings = spec.bindings.clone();
        declare(&mut bindings, &spec.symbols);
        let is_typed = !matches!(spec.format, RowFormat::Csv | RowFormat::Plain);
        let types_all = is_typed && spec.select.is_empty() && !spec.reduces();
        Self { words: words_of(spec), types_all, condition, bindings, ..Self::default() }
    }
}

/// The names of the columns that a job reads or selects, among other words.
pub(crate) fn words_of(spec: &JobSpec) -> BTreeSet<String> {
    spec.formulas().flat_map(table::words).map(str::to_owned).chain(spec.select.iter().cloned()).collect()
}

/// A table whose parts can be read by their paths or URLs.
pub(crate) struct InputTable {
    parts: Vec<TablePart>,
    /// As the user named it.
    name: String,
    /// Names and types of its columns.
    pub(crate) schema: TableSchema,
    /// Places of columns without a value so far, whose types are not given.
    pub(crate) empty: Vec<usize>,
    pub(crate) notes: Vec<String>,
    /// Those of them that tell of a guess which may change a value; they are said without a terminal, too.
    warnings: Vec<String>,
    /// The option that it seems to need, for a job that is refused.
    pub(crate) advice: Option<String>,
    shared: bool,
    storage: SharedStorage,
    /// Keeps the temporary copies of what the cluster can't read as it is.
    _copies: Vec<TempPath>,
}

/// Does work that may block its thread for any time, as reading a pipe may, unless the user interrupts it.
pub(crate) async fn blocking<T: Send + 'static>(
    signals: &Signals,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = signals.first() => {
            // The thread does not get to it before the process ends.
            signals.remove_leftovers();
            Err(runner::interrupted())
        }
        done = tokio::task::spawn_blocking(work) => {
            done.map_err(|error| Failure::new(Exit::Internal, format!("read the table: {error}")))?
        }
    }
}

impl InputTable {
    /// Finds the table and determines its types.
    pub(crate) async fn open_for(
        signals: &Signals,
        limits: &LimitsConfig,
        args: InputArgs,
        usage: TableUse,
    ) -> Result<Self, Failure> {
        let (storage, limits) = (SharedStorage::of_user(limits), limits.clone());
        let reader = PartReader { args, usage, limits, storage, signals: signals.clone(), copied: 0.into() };
        blocking(signals, move || Self::read(reader)).await
    }

    fn read(reader: PartReader) -> Result<Self, Failure> {
        let (ready, inferred) = reader.table()?;
        let PartReader { args, usage, storage, .. } = reader;
        let name = if let [one] = &ready[..] { one.part.name.clone() } else { format!("{} files", ready.len()) };
        let schema = inferred.schema;
        for computed in &usage.computed {
            table::check_output_name(&schema, computed).map_err(|error| table_failure(&error.in_part(&name)))?;
        }
        let remarks: BTreeSet<&String> = ready.iter().flat_map(|ready| &ready.remarks).collect();
        let mut notes: Vec<String> = remarks.into_iter().take(NOTES_MAX).cloned().collect();
        if schema.format == TableFormat::Csv && schema.delimiter != b',' && args.delimiter.is_none() {
            notes.push(format!("its columns are separated by {:?}", char::from(schema.delimiter)));
        }
        notes.extend(inferred.notes);
        let types = args.types();
        let is_used = |variable: &&str| usage.types_all || usage.words.contains(*variable);
        let guessed = || table::variables(&schema).filter(is_used).filter(|word| given_type(&types, word).is_none());
        let warns = |note: &&String| note.starts_with(NOT_UTF8) || guessed().any(|word| table::warns_of(note, word));
        let warnings = notes.iter().filter(warns).cloned().collect();
        let mut empty = inferred.empty;
        empty.retain(|place| given_type(&types, &schema.columns[*place].name).is_none());
        let advice = ready.iter().find_map(|ready| ready.advice.clone());
        let (parts, copies): (_, Vec<_>) = ready.into_iter().map(|ready| (ready.part, ready.copy)).unzip();
        let _copies = copies.into_iter().flatten().collect();
        Ok(Self { parts, name, schema, empty, notes, warnings, advice, shared: args.shared, storage, _copies })
    }

    /// Where no range of a lookup has an end, that column gets the type of their starts.
    pub(crate) fn type_open_ends(&mut self, join: &LookupJoin) {
        let columns = &mut self.schema.columns;
        let place = |name: &String| columns.iter().position(|column| [&column.name, &column.variable].contains(&name));
        let (from, to) = (join.as_of.as_ref().and_then(|key| place(&key.column)), join.to.as_ref().and_then(place));
        if let Some((from, to)) = from.zip(to).filter(|(_, to)| self.empty.contains(to)) {
            (columns[to].ty, columns[to].needs_offset) = (columns[from].ty, columns[from].needs_offset);
        }
    }

    pub(crate) fn files(&self) -> usize {
        self.parts.len()
    }

    /// Its file, if it is one file of this machine.
    pub(crate) fn local_file(&self) -> Option<&Path> {
        match &self.parts[..] {
            [TablePart { place: PartPlace::Shared { path, .. }, values, .. }] if values.is_empty() => {
                Some(path.as_ref())
            }
            _ => None,
        }
    }

    /// The table for this process to read, as long as this one lives.
    pub(crate) fn local(&self, config: &Config) -> LocalTable {
        let index = DatasetIndex::new(self.parts.clone(), self.schema.clone(), Arc::new(self.storage.clone()));
        LocalTable::new(index, self.schema.clone(), config)
    }

    /// Why a column that formulas name is not what they may take it for.
    pub(crate) fn surprise(&self, words: &BTreeSet<String>) -> Option<String> {
        let is_of_text =
            |note: &&String| words.iter().any(|word| note.contains(&format!("{word:?} is taken as string")));
        let uncut = self.schema.columns.iter().filter(|_| self.schema.format == TableFormat::Csv).find_map(|column| {
            let cuts =
                |sign: &char| column.name.contains(*sign) && column.name.split(*sign).any(|of| words.contains(of));
            let sign = ",;\t|: ".chars().find(cuts)?;
            Some(format!("{:?} is one column; if it is several, give --delimiter {sign:?}", column.name))
        });
        self.notes.iter().find(is_of_text).cloned().or(uncut.filter(|_| self.schema.columns.len() == 1))
    }

    /// How to read as text a column that formulas name, and that was taken for dates.
    pub(crate) fn dates_as_text(&self, words: &BTreeSet<String>) -> Option<String> {
        let mut named = self.schema.columns.iter().filter(|column| words.contains(&column.variable));
        let column = named.find(|column| matches!(column.ty, ColumnType::Date | ColumnType::Timestamp))?;
        let (name, ty) = (&column.variable, column.ty.name());
        (!self.schema.format.is_columnar()).then(|| format!("{name} is a {ty}; --types {name}=string reads it as text"))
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
        for note in &self.notes {
            match self.warnings.contains(note) && !session.ui.quiet {
                true => session.ui.say(format_args!("note: {note}")),
                false => say(format_args!("note: {note}")),
            }
        }
    }

    /// Says only what may change a value, of a table that is not the job's own.
    pub(crate) fn warn(&self, session: &Session) {
        for warning in self.warnings.iter().filter(|_| !session.ui.quiet) {
            session.ui.say(format_args!("note: {}: {warning}", self.name));
        }
    }

    /// Its files and objects, as messages name them.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().map(|part| part.name.as_str())
    }

    /// Makes the table readable for the cluster.
    pub(crate) async fn hand_over(&self, session: &Session) -> Result<TableInput, Failure> {
        let mut parts = self.parts.clone();
        let upload = if session.remote && !self.shared { self.upload(session, &mut parts).await? } else { None };
        Ok(match (self.local_file(), upload) {
            (Some(_), Some(digest)) => TableInput::Uploaded { digest },
            (Some(path), None) => TableInput::Shared { path: path.display().to_string(), version: None },
            (None, upload) => TableInput::Dataset(Dataset { parts, upload }),
        })
    }

    /// The same without waiting for the end of the upload, where the table is one file of text.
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

    /// Sends the parts that are files of this machine as one upload, and gives them their places in it.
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

pub(crate) fn table_failure(error: &TableError) -> Failure {
    let exit = match error.cause() {
        TableError::Io(_) => Exit::NoInput,
        TableError::BadDelimiter { .. }
        | TableError::BadTypes { .. }
        | TableError::UnknownType { .. }
        | TableError::TypeOfFile { .. }
        | TableError::UnknownColumn { .. }
        | TableError::TypeGivenTwice { .. }
        | TableError::OutputNameTaken { .. }
        | TableError::OutputName { .. } => Exit::Usage,
        _ => Exit::Data,
    };
    Failure::new(exit, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(path: &Path) -> InputArgs {
        InputArgs { paths: vec![path.to_path_buf()], ..InputArgs::default() }
    }

    async fn open(args: InputArgs) -> Result<InputTable, Failure> {
        let usage = TableUse { computed: vec!["result".into()], ..TableUse::default() };
        InputTable::open_for(&Signals::silent().1, &LimitsConfig::default(), args, usage).await
    }

    fn types(table: &InputTable) -> Vec<(&str, &str)> {
        table.schema.columns.iter().map(|c| (c.variable.as_str(), c.ty.name())).collect()
    }

    #[tokio::test]
    async fn endings_and_first_characters_tell_the_form() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text, format) in [
            ("a.csv", "x,y\n1,2.5\n", TableFormat::Csv),
            ("a.tsv", "x\ty\n1\t2.5\n", TableFormat::Csv),
            ("a.ndjson", "{\"x\":1,\"y\":2.5}\n", TableFormat::Ndjson),
            ("a.JSONL", "{\"x\":1,\"y\":2.5}\n", TableFormat::Ndjson),
            ("a.data", "\n {\"x\":1,\"y\":2.5}\n", TableFormat::Ndjson),
            ("a", "x,y\n1,2.5\n", TableFormat::Csv),
            ("b.csv", "x;y\n1;2.5\n", TableFormat::Csv),
            ("a.json", "[{\"x\":1,\n\"y\":2.5}]", TableFormat::Ndjson),
        ] {
            let path = folder.path().join(name);
            fs::write(&path, text).unwrap();
            let table = open(args(&path)).await.unwrap_or_else(|f| panic!("{name}: {}", f.message));
            assert_eq!(table.schema.format, format, "{name}");
            assert_eq!(types(&table), [("x", "int"), ("y", "float")], "{name}");
        }
    }

    #[tokio::test]
    async fn types_and_delimiter_can_be_given() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.csv");
        fs::write(&path, "x;y\n1;2\n").unwrap();
        let given =
            InputArgs { delimiter: Some(b';'), types: vec!["x=float".into(), "y=string".into()], ..args(&path) };
        assert_eq!(types(&open(given).await.unwrap()), [("x", "float"), ("y", "string")]);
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
        let packed = InputArgs { shared: true, ..args(&write("b.gz", b"\x1f\x8b")) };
        assert_eq!(open(packed).await.err().unwrap().exit, Exit::Usage);
        let good = write("good.csv", b"x,result\n1,2\n");
        assert_eq!(open(args(&good)).await.err().unwrap().exit, Exit::Usage);
        let typed = InputArgs { types: vec!["z=int".into()], ..args(&good) };
        assert_eq!(open(typed).await.err().unwrap().exit, Exit::Usage);
    }
}
