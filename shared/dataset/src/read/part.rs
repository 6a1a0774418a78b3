//! Prepares one file of a table: detects its format, converts it if workers cannot read it in place, and infers its
//! schema.

use super::copying::{BackgroundCopy, BoundedCopy};
use super::dialect::{Dialect, FileFacts, HEAD_BYTES, TextEncoding};
use super::format::{PARQUET, ZIP, detect_format, extension_of};
use super::guesses::LayoutGuesses;
use super::many::is_below;
use super::options::{ReadOptions, TableUse};
use super::pattern::{FileOrigin, FoundFile};
use super::sheet::{SheetFacts, sheet_to_csv};
use crate::cancel::Cancel;
use crate::dir::WrittenTypes;
use crate::error::DatasetError;
use crate::storage::SharedStorage;
use crate::temporary::is_memory_file;
use arrow_schema::SchemaRef;
use parking_lot::Mutex;
use quipu_calc::table::columnar::{ColumnarFile, Source, infer_file};
use quipu_calc::table::dataset::{PartBytes, PartOpener};
use quipu_calc::table::{
    INFER_ROWS_MAX, InferOptions, InferRules, Inferred, TableError, TableFile, TableWarning, infer_with, quote_warning,
    read_sample, totals_warning_unless,
};
use quipu_node::objects::ObjectError;
use quipu_spec::dataset::{CountedRows, PartLocation, TablePart};
use quipu_spec::job::{Spelling, TableColumn, TableFormat};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tempfile::TempPath;

/// Bytes per request while an object is copied.
const COPIED_AT_ONCE: usize = 8 * 1024 * 1024;
/// The number of leading elements of a JSON array that become columns when all nested values are read, even if no
/// formula names them.
const ELEMENTS_SHOWN: u32 = 3;
/// The number of lines that are searched for a misplaced header.
const LINES_ADVISED: usize = 20;
/// Bytes at the end of a file that are searched for a row of totals.
const TAIL_BYTES: usize = 4096;
/// The maximum size of a file for which a temporary copy is made just to remove an unnamed, empty last column.
const TIDIED_BYTES_MAX: u64 = 64 << 20;

/// One file of a table, either in a format that workers can read or converted to such a format.
pub(super) struct ReadyPart {
    pub(super) part: TablePart,
    /// The path of a local file. Its links are resolved unless the table is shared.
    pub(super) real_path: Option<String>,
    options: InferOptions,
    /// Whether the file is CSV that a manifest lists.
    is_written: bool,
    /// Notes for the user on how the original file was converted.
    pub(super) remarks: Vec<String>,
    /// Warnings about the conversion.
    warnings: Vec<String>,
    /// The uncertain guesses about the file's layout.
    pub(super) guesses: LayoutGuesses,
    /// The notes and warnings about the sheet, if the file is a spreadsheet.
    pub(super) sheet: Option<SheetFacts>,
    /// A hint that suggests `--skip-lines`, if the header seems to be below the file's first line.
    pub(super) advice: Option<String>,
    /// Whether a column that the job needs is empty in the sampled rows, while the file has more rows that were not
    /// sampled.
    pub(super) may_have_later_values: bool,
    /// The temporary copy, which is removed on drop.
    pub(super) copy: Option<TempPath>,
    /// The background thread that writes the temporary copy, while the copy is unfinished.
    pub(super) background: Option<BackgroundCopy>,
    /// A local Parquet file, which stays open from the detection of its format until [`PartReader::infer_part`].
    opened: Option<PartBytes>,
}

/// Opens, converts and samples the files of a table according to the read options. Its methods block.
pub(super) struct PartReader<'a> {
    pub(super) options: &'a ReadOptions,
    pub(super) storage: SharedStorage,
    pub(super) cancel: &'a Cancel,
    /// The total bytes written to all temporary copies so far.
    pub(super) copied: Arc<AtomicU64>,
    /// What the manifests record about the table's files.
    pub(super) written: WrittenTypes,
    /// The warnings about files that do not have the size in their manifest. Empty files yield no part that could hold them.
    resized: Mutex<BTreeSet<String>>,
    /// The type inference rules: index 0 for text files, 1 for spreadsheets, and 2 for CSV files that a manifest lists.
    rules: [Arc<InferRules>; 3],
    /// The canonical paths of the directories of the files so far.
    dirs: Mutex<HashMap<OsString, PathBuf>>,
    /// The types and the schema of the latest columnar file.
    latest: Mutex<Option<(SchemaRef, Arc<Inferred>)>>,
}

fn object_error(error: &io::Error) -> Option<&ObjectError> {
    error.get_ref()?.downcast_ref()
}

fn head_of(source: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    source.take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok(head)
}

/// Returns the absolute path by which other nodes open the file. Symbolic links are not resolved, because a link may
/// point to a new file by a schedule's next run.
fn shared_path(path: &Path) -> io::Result<PathBuf> {
    let absolute = std::path::absolute(path)?;
    match (absolute.parent(), absolute.file_name()) {
        (Some(dir), Some(name)) if dir.components().any(|part| part == Component::ParentDir) => {
            Ok(fs::canonicalize(dir)?.join(name))
        }
        _ => Ok(absolute),
    }
}

fn location_of(path: &Path) -> Option<PartLocation> {
    Some(PartLocation::Shared { path: path.to_str()?.to_owned(), version: None })
}

/// A file whose first bytes have been read.
struct Begun {
    head: Vec<u8>,
    rest: Box<dyn Read + Send>,
    /// The location and the length, if workers can read the file in place.
    location: Option<(PartLocation, u64)>,
    /// The local file that `rest` reads.
    local: Option<TableFile>,
}

impl<'a> PartReader<'a> {
    pub(super) fn new(options: &'a ReadOptions, storage: SharedStorage, cancel: &'a Cancel) -> Self {
        let rules = [(false, false), (true, false), (false, true)]
            .map(|(is_sheet, has_header)| Arc::new(InferRules { has_header, ..options.infer_rules(is_sheet) }));
        Self {
            options,
            storage,
            cancel,
            copied: Arc::default(),
            written: WrittenTypes::default(),
            resized: Mutex::default(),
            rules,
            dirs: Mutex::default(),
            latest: Mutex::default(),
        }
    }

    /// Makes the reader use what the manifests record, instead of detecting it.
    pub(super) fn use_manifests(&mut self, written: WrittenTypes, spellings: &BTreeMap<String, Spelling>) {
        self.written = written;
        for rules in self.rules.iter_mut().filter(|rules| !rules.is_sheet) {
            Arc::make_mut(rules).recorded.clone_from(spellings);
        }
    }

    /// Returns a warning if a file that was prepared does not have the size in its manifest.
    pub(super) fn size_warning(&self) -> Option<String> {
        let resized = self.resized.lock();
        let more = if resized.len() > 1 { format!(", as are {} more", resized.len() - 1) } else { String::new() };
        Some(format!("{}{more}; restore it, or rewrite the dataset to accept its rows", resized.first()?))
    }

    /// Like [`fs::canonicalize`], but resolves each directory once, because that takes a system call for each level.
    fn canonical(&self, path: &Path, may_be_link: bool) -> io::Result<PathBuf> {
        let is_link = may_be_link && path.is_symlink();
        if is_link && is_memory_file(path) {
            return Ok(path.to_owned());
        }
        let parts = path.parent().zip(path.file_name());
        let Some((dir, name)) = parts.filter(|(dir, _)| !dir.as_os_str().is_empty() && !is_link) else {
            return fs::canonicalize(path);
        };
        if let Some(known) = self.dirs.lock().get(dir.as_os_str()) {
            return Ok(known.join(name));
        }
        let canonical = fs::canonicalize(dir)?;
        Ok(self.dirs.lock().entry(dir.into()).or_insert(canonical).join(name))
    }

    fn begin(&self, origin: &FileOrigin) -> io::Result<Begun> {
        let mut local = None;
        let (mut rest, location): (Box<dyn Read + Send>, _) = match origin {
            FileOrigin::Stdin => (Box::new(io::stdin()), None),
            FileOrigin::Path { path, may_be_link } => {
                let file = Arc::new(self.storage.folders.open(None, path)?);
                let whole = || if self.options.shared { shared_path(path) } else { self.canonical(path, *may_be_link) };
                let facts = file.metadata()?;
                let location = if facts.is_file() { location_of(&whole()?).zip(Some(facts.len())) } else { None };
                local = Some(TableFile::with_metadata(String::new(), Arc::clone(&file), &facts)?);
                (Box::new(file), location)
            }
            FileOrigin::Object(object) => {
                let mut rest = Arc::new(Source::Ranges(self.storage.stores.open(object))).reader();
                // Read an object by ranges only if it has a strong ETag, because otherwise two requests could read
                // different versions.
                let is_pinned = !(object.etag.is_empty() || object.etag.starts_with("W/"));
                if is_pinned {
                    match head_of(&mut rest) {
                        Ok(head) => {
                            let rest = Box::new(BufReader::with_capacity(COPIED_AT_ONCE, rest));
                            let location = Some((PartLocation::Object(object.clone()), object.bytes));
                            return Ok(Begun { head, rest, location, local });
                        }
                        Err(error) if matches!(object_error(&error), Some(ObjectError::NoRanges)) => {}
                        Err(error) => return Err(error),
                    }
                }
                (Box::new(self.storage.stores.download(&object.url)?), None)
            }
        };
        let mut magic = Vec::new();
        (&mut rest).take(PARQUET.len() as u64).read_to_end(&mut magic)?;
        // Nothing else is detected from the start of a Parquet file.
        let is_parquet = magic == PARQUET && self.options.format.is_none();
        let head = if is_parquet { magic } else { head_of(magic.as_slice().chain(&mut rest))? };
        Ok(Begun { head, rest, location, local })
    }

    fn bounded(&self, file: &File) -> io::Result<BoundedCopy> {
        let (cancel, copied) = (self.cancel.clone(), Arc::clone(&self.copied));
        let bytes_max = self.options.limits.table_copy_bytes_max;
        Ok(BoundedCopy { file: file.try_clone()?, cancel, copied, bytes_max, growing: None })
    }

    /// Detects a file's format, and converts it into a temporary copy if necessary. With `may_overlap`, the copy of a
    /// large text file may still be in progress on a background thread when this returns.
    pub(super) fn prepare(
        &self,
        file: &FoundFile,
        values: Vec<Option<String>>,
        may_overlap: bool,
    ) -> Result<ReadyPart, DatasetError> {
        self.prepare_as(&self.options.dialect, file, values, may_overlap)
    }

    /// Like [`Self::prepare`], with another dialect than that of the options.
    pub(super) fn prepare_as(
        &self,
        dialect: &Dialect,
        file: &FoundFile,
        values: Vec<Option<String>>,
        may_overlap: bool,
    ) -> Result<ReadyPart, DatasetError> {
        if self.cancel.is_cancelled() {
            return Err(DatasetError::Cancelled);
        }
        let name = file.name.clone();
        let read = |error| DatasetError::read(&file.name, error);
        let Begun { head, rest, location, local } = self.begin(&file.origin).map_err(read)?;
        if let Some(warning) = location.as_ref().and_then(|(_, bytes)| self.written.size_warning(&name, *bytes)) {
            self.resized.lock().insert(warning);
        }
        let written_delimiter = self.written.delimiter(&name, &head, head.len() < HEAD_BYTES);
        // A decimal separator that the user gives also decides between delimiters, as it does for the table's other files.
        let decimal = dialect.numbers().map(|format| format.decimal);
        let written_delimiter = written_delimiter.filter(|delimiter| Some(*delimiter) != decimal);
        let is_written = written_delimiter.is_some();
        let is_workbook = head.starts_with(ZIP);
        if self.options.sheet.is_some() && !is_workbook {
            return Err(DatasetError::options(format!(
                "{name} is not a spreadsheet (xlsx, ods), and --sheet applies only to spreadsheets"
            )));
        }
        let (extension, data) = (extension_of(&name), |error| DatasetError::convert(&file.name, error));
        let format = |head: &[u8]| {
            if is_workbook || is_written { Ok(TableFormat::Csv) } else { self.format(&file.name, &extension, head) }
        };
        let bytes = location.as_ref().map_or(0, |(_, bytes)| *bytes);
        let has_partitions = values.len() > usize::from(self.options.file_column.is_some());
        let facts = FileFacts {
            format: &|head| format(head).ok(),
            delimiter: if is_workbook { Some(b',') } else { self.options.delimiter.or(written_delimiter) },
            is_written,
            extension: &extension,
            avoids_copy: self.options.shared || bytes > TIDIED_BYTES_MAX,
            usage: &self.options.usage,
            is_partition: &|name| has_partitions && is_below(file, name),
        };
        let real_path = location.as_ref().and_then(|(place, _)| match place {
            PartLocation::Shared { path, .. } => Some(path.clone()),
            _ => None,
        });
        let ready = |part, head: &[u8], delimiter: Option<u8>| -> Result<_, DatasetError> {
            let options = InferOptions { format: format(head)?, delimiter: delimiter.unwrap_or(b',') };
            let advice =
                (options.format == TableFormat::Csv && !is_written).then(|| self.header_advice(head)).flatten();
            Ok(ReadyPart {
                part,
                real_path,
                options,
                is_written,
                remarks: Vec::new(),
                warnings: Vec::new(),
                guesses: LayoutGuesses::default(),
                sheet: None,
                advice,
                may_have_later_values: false,
                copy: None,
                background: None,
                opened: None,
            })
        };
        if let Some((location, _)) = location
            && !is_workbook
            && let Some(arrangement) = dialect.in_place(&head, &facts).map_err(data)?
        {
            let ready = ready(
                TablePart { name, place: location, values, rewritten: false, counted: None },
                &head,
                arrangement.delimiter(),
            )?;
            let kept = if ready.options.format == TableFormat::Parquet { local } else { None };
            let opened = kept.map(|file| PartBytes::File(Arc::new(file)));
            return Ok(ReadyPart { guesses: arrangement.guesses(&head), opened, ..ready });
        }
        if self.options.shared {
            return Err(DatasetError::InvalidOptions {
                message: format!("{name} can't be --shared: nodes read files as they are"),
                hint: Some(
                    "leave --shared out; it needs uncompressed UTF-8 with the header in the first line, and none of --null, \
                     --pad, --comment, --quote, --no-header, --names, --skip-lines, --skip-footer and --encoding",
                ),
            });
        }
        let no_copy = |error| DatasetError::TemporaryFile { name: file.name.clone(), error };
        let (out, copy) = tempfile::Builder::new().prefix("quipu-input-").tempfile().map_err(no_copy)?.into_parts();
        self.cancel.remove_on_cancel(copy.to_path_buf());
        let location = location_of(&copy).ok_or_else(|| no_copy(io::ErrorKind::InvalidFilename.into()))?;
        let (mut source, mut sheet): (Box<dyn Read + Send>, _) = (Box::new(io::Cursor::new(head).chain(rest)), None);
        if is_workbook {
            let (text, found) = self.sheet(source).map_err(data)?;
            (source, sheet) = (Box::new(text), Some(found));
        }
        let mut out = self.bounded(&out).map_err(no_copy)?;
        let dialect = if is_workbook { &dialect.for_workbook() } else { dialect };
        let (made, write) = dialect.begin_copy(source, &facts).map_err(data)?;
        let mut background = if may_overlap && !matches!(dialect.encoding, Some(TextEncoding::Auto)) {
            BackgroundCopy::start(write, out).map_err(data)?
        } else {
            write(&mut out).map(|()| None).map_err(data)?
        };
        let head = File::open(&copy).and_then(head_of).map_err(read)?;
        let part =
            TablePart { name, place: location, values, rewritten: is_workbook || !made.keeps_lines, counted: None };
        let ready = ready(part, &head, made.delimiter)?;
        // Wait for the whole copy of a columnar file, because its metadata is in a footer at the end.
        if ready.options.format.is_columnar() {
            background.take().map_or(Ok(()), BackgroundCopy::finish).map_err(data)?;
        }
        let guessed = made.guessed.get().map(|encoding| format!("it is not UTF-8, and is read as {}", encoding.name()));
        Ok(ReadyPart {
            remarks: sheet.iter().flat_map(|sheet| sheet.notes.clone()).chain(made.notes).collect(),
            warnings: sheet.iter().flat_map(|sheet| sheet.warnings.clone()).chain(guessed).collect(),
            guesses: made.guesses,
            sheet,
            copy: Some(copy),
            background,
            ..ready
        })
    }

    /// Returns a `--skip-lines` hint if the column names that the job uses appear in a later line instead of the first
    /// line.
    fn header_advice(&self, head: &[u8]) -> Option<String> {
        let lines = head.split(|byte| *byte == b'\n').take(LINES_ADVISED).map(String::from_utf8_lossy);
        let mut lines = lines.enumerate().filter(|(_, line)| line.contains(char::is_alphanumeric));
        let has_names = |line: &str| line.split([',', ';', '\t', '|']).any(|cell| self.options.usage.names(cell));
        lines.next().filter(|(_, first)| !has_names(first))?;
        let (above, _) = lines.find(|(_, line)| has_names(line))?;
        // A copy may already have empty lines in place of the skipped ones.
        let skipped = self.options.dialect.skip_lines.unwrap_or(0);
        let is_counted = head.iter().take_while(|byte| **byte == b'\n').count() as u64 >= skipped;
        let above = above as u64 + if is_counted { 0 } else { skipped };
        Some(format!("if line {} is the header, give --skip-lines {above}", above + 1))
    }

    /// Returns the selected sheet of a spreadsheet as CSV.
    fn sheet(&self, mut workbook: impl Read) -> io::Result<(File, SheetFacts)> {
        // Copy the spreadsheet to a temporary file first, because reading a ZIP archive needs seeking, which a pipe
        // does not allow.
        let (archive, mut text) = (tempfile::tempfile()?, tempfile::tempfile()?);
        io::copy(&mut workbook, &mut self.bounded(&archive)?)?;
        let (archive, out) = (BufReader::new(archive), BufWriter::new(self.bounded(&text)?));
        let convert = || sheet_to_csv(archive, self.options.sheet.as_deref(), self.options.limits.sheet_bytes_max, out);
        let facts =
            catch_unwind(AssertUnwindSafe(convert)).map_err(|_| io::Error::other("the spreadsheet is damaged"))??;
        text.rewind()?;
        Ok((text, facts))
    }

    /// Opens a columnar file, and returns what `read` finds in its footer.
    pub(super) fn read_footer<T>(
        &self,
        ready: &ReadyPart,
        read: impl FnOnce(&ColumnarFile) -> Result<T, TableError>,
    ) -> Result<T, TableError> {
        let bytes = ready.opened.clone().map_or_else(|| self.storage.open(&ready.part, None), Ok)?;
        let found = ColumnarFile::open(ready.options.format, bytes.source()?).and_then(|file| read(&file));
        // The row count of an `opened` file is used only for the version from before this read, so a change during the
        // read is handled like a change after it.
        if found.is_ok() && ready.opened.is_some() { found } else { bytes.check(found) }
    }

    /// Like [`Self::infer_unless_empty`], for one of many files. Closes a local Parquet file, and records its row count.
    pub(super) fn infer_part(&self, ready: &mut ReadyPart, rows: u64) -> Result<Option<Arc<Inferred>>, DatasetError> {
        let format = ready.options.format;
        if !format.is_columnar() {
            return Ok(self.infer_unless_empty(ready, rows)?.map(Arc::new));
        }
        let found = self.read_footer(ready, |file| Ok((self.shared_schema(format, file)?, file.rows())));
        let (inferred, rows) = found.map_err(|error| DatasetError::Table(error.in_part(&ready.part.name)))?;
        if let Some(PartBytes::File(file)) = ready.opened.take() {
            ready.part.counted = Some(CountedRows { version: file.version(), rows });
        }
        Ok(Some(inferred))
    }

    /// Returns the schema of a columnar file. Consecutive files with equal types share one copy.
    fn shared_schema(&self, format: TableFormat, file: &ColumnarFile) -> Result<Arc<Inferred>, TableError> {
        // Merging schemas only needs to know whether a file has rows, so files of different lengths can share a schema.
        let rows_seen = file.rows().min(1);
        let null_floats = file.null_floats();
        if let Some((types, known)) = &*self.latest.lock()
            && (known.schema.format, known.rows_seen, types) == (format, rows_seen, file.types())
            && known.null_floats() == null_floats
            && known.int96_columns() == file.int96_columns()
        {
            return Ok(Arc::clone(known));
        }
        let mut own = infer_file(file)?;
        own.rows_seen = rows_seen;
        Ok(Arc::clone(&self.latest.lock().insert((Arc::clone(file.types()), Arc::new(own))).1))
    }

    /// Infers the schema of one file. For a text file, about `rows` rows are sampled.
    pub(super) fn infer(&self, ready: &ReadyPart, rows: u64) -> Result<Inferred, TableError> {
        if ready.options.format.is_columnar() {
            return self.read_footer(ready, infer_file);
        }
        let bytes = self.storage.open(&ready.part, None)?;
        let source = Arc::new(bytes.source()?);
        let (head, is_whole) = read_sample(Arc::clone(&source).reader(), ready.options, rows)?;
        let rules = Arc::clone(&self.rules[if ready.is_written { 2 } else { usize::from(ready.sheet.is_some()) }]);
        let mut inferred = infer_with(&head, is_whole, ready.options, rules)?;
        let is_named = |name: &str| self.options.usage.names(name);
        // In a table of many objects, skip the check for a totals row, because reading the end of each object would
        // cost one more request.
        let is_far = matches!(ready.part.place, PartLocation::Object(_)) && rows < INFER_ROWS_MAX;
        let is_foreign_csv = ready.options.format == TableFormat::Csv && !ready.is_written;
        if is_foreign_csv && (is_whole || !is_far) && ready.background.is_none() {
            let read_tail = || source.read_up_to(source.len().saturating_sub(TAIL_BYTES as u64), TAIL_BYTES);
            let is_handled = |column: &TableColumn, label: &str| self.options.usage.may_test_for(column, label);
            let tail = (!is_whole).then(read_tail).transpose()?;
            inferred.warnings.extend(totals_warning_unless(&inferred.schema, &head, tail.as_deref(), &is_handled));
        }
        let merged = ready.sheet.iter().flat_map(|sheet| &sheet.merged_numbers);
        let is_used = |index: usize| inferred.schema.columns.get(index).is_some_and(|column| is_named(&column.name));
        let merged: Vec<_> = merged.filter(|(index, _)| is_used(**index)).map(|(_, warning)| warning).collect();
        if is_foreign_csv && ready.sheet.is_none() && self.options.dialect.quote.is_none() {
            let is_parsed = |index: usize| self.options.usage.parses(&inferred.schema.columns[index]);
            inferred.warnings.extend(quote_warning(&inferred.schema, &head, &is_parsed));
        }
        let file_warnings = ready.warnings.iter().chain(&ready.guesses.warnings).chain(merged);
        inferred.warnings.extend(file_warnings.map(|text| TableWarning { column: None, text: text.clone() }));
        let TableUse { words, reads_all, .. } = &self.options.usage;
        if ready.options.format == TableFormat::Ndjson && (*reads_all || words.iter().any(|word| word.contains('.'))) {
            let is_first =
                |name: &str| name.split('.').filter_map(|part| part.parse::<u32>().ok()).all(|at| at < ELEMENTS_SHOWN);
            inferred.add_nested(&head, &|name| (*reads_all && is_first(name)) || words.contains(name));
        }
        Ok(inferred)
    }

    /// Like `infer`, but returns `None` for an empty file. Some programs leave empty files in the datasets that they
    /// write.
    pub(super) fn infer_unless_empty(&self, ready: &ReadyPart, rows: u64) -> Result<Option<Inferred>, DatasetError> {
        match self.infer(ready, rows) {
            Err(TableError::NoHeader | TableError::NoRecords) => Ok(None),
            inferred => inferred.map(Some).map_err(|error| DatasetError::Table(error.in_part(&ready.part.name))),
        }
    }

    /// Returns the explicit format, or detects it from the first bytes or the extension.
    fn format(&self, name: &str, extension: &str, head: &[u8]) -> Result<TableFormat, DatasetError> {
        let format = self.options.format.map_or_else(|| detect_format(extension, head), Ok);
        format.map_err(|kind| DatasetError::data(format!("{name} is {kind}")))
    }
}

#[test]
fn shared_schemas_equal_those_of_single_files() {
    use arrow_array::{ArrayRef, Int64Array, RecordBatch};
    let (options, cancel) = (ReadOptions::default(), Cancel::default());
    let reader = PartReader::new(&options, SharedStorage::for_user(&options.limits), &cancel);
    let schemas = [("a", 2), ("a", 3), ("a", 0), ("é", 0), ("é", 1), ("a", 1)].map(|(name, rows)| {
        let column: ArrayRef = Arc::new(Int64Array::from(vec![7; rows]));
        let batch = RecordBatch::try_from_iter([(name, column)]).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut writer = parquet::arrow::ArrowWriter::try_new(&file, batch.schema(), None).unwrap();
        writer.write(&batch).unwrap();
        writer.close().unwrap();
        let mut ready = reader.prepare(&FoundFile::at(file.path().into()), Vec::new(), false).unwrap();
        let shared = reader.infer_part(&mut ready, 1).unwrap().unwrap();
        assert_eq!(shared.schema, reader.infer(&ready, 1).unwrap().schema);
        assert_eq!(shared.rows_seen > 0, rows > 0);
        assert_eq!(ready.part.counted.unwrap().rows, rows as u64);
        shared
    });
    assert!(Arc::ptr_eq(&schemas[0], &schemas[1]));
}
