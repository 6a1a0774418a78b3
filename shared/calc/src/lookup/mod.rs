//! Lookups: left joins with a small table. The needed columns of the table are read and indexed by key, and each row of
//! a job matches at most one row of the table.

mod index;
mod sorted;
mod table;
#[cfg(test)]
mod tests;
mod window_values;

pub(crate) use index::{IndexNeeds, LookupIndex};
pub(crate) use sorted::numeric_column;
pub use window_values::WindowValues;

use crate::error::{CompileError, RunError, StepError};
use crate::names::add_columns;
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_formula::NameTable;
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::control::RunControl;
use quipu_kernel::memory::{KeptMemory, RunMemory};
use quipu_spec::block::RowError;
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, TableSchema};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupTable};
use quipu_table::columnar::Source;
use quipu_table::columnar::default_type;
use quipu_table::{TableError, arrow_schema, check_formula_inputs, check_schema, column_of, words};
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

/// The maximum number of lookups per job, and of keys per lookup.
pub const LOOKUPS_MAX: usize = 64;
/// The name prefix of the key columns in the output of a workbook's pass.
pub const GROUP_KEY: &str = "_key";
/// The configuration key that limits the size of a job's lookups.
const LIMIT: &str = "limits.formula.lookup_bytes_max";

/// The prefix that marks a table's digest as derived from its file's metadata instead of its content.
const IN_PLACE: &str = "file-";

/// The bytes of a lookup's table, with an index that is built when a shard first needs it.
#[derive(Debug)]
pub struct LoadedLookup {
    lookup: JobLookup,
    /// The content of the table's file, or `None` if the table is read from its path.
    bytes: Option<Bytes>,
    /// A lock that is held while the index is built, so that other shards wait instead of building it again.
    building: Mutex<()>,
    index: Arc<KeptIndex>,
    columns: Arc<sorted::KeptColumns>,
    /// If the lookup holds the values of window functions, the errors of the rows whose window arguments failed, in row
    /// order.
    pub(crate) failures: Arc<[RowError]>,
    /// The values of window functions. If set, shards read these instead of a table and its index.
    pub(crate) window_values: Option<Arc<WindowValues>>,
}

/// A callback that reads a lookup's table, and charges its allocations to the given run memory.
type ReadTable<'a, T> = &'a dyn Fn(Source, &Arc<RunMemory>) -> Result<T, StepError>;

/// A cached index. It is charged to the run memory, evicted when other runs need that memory, and rebuilt on demand.
#[derive(Debug, Default)]
struct KeptIndex(Mutex<Option<Arc<LookupIndex>>>);

impl KeptMemory for KeptIndex {
    fn release(&self) {
        self.0.lock().take_if(|index| Arc::strong_count(index) == 1);
    }
}

// Unwind safety holds because an index is stored only when it is complete. Callers may therefore pass a lookup into
// `catch_unwind`.
impl UnwindSafe for LoadedLookup {}
impl RefUnwindSafe for LoadedLookup {}

impl LoadedLookup {
    /// Creates a lookup from the bytes of its table.
    pub fn new(lookup: JobLookup, bytes: Bytes) -> Self {
        Self {
            lookup,
            bytes: Some(bytes),
            building: Mutex::default(),
            index: Arc::default(),
            columns: Arc::default(),
            failures: Arc::default(),
            window_values: None,
        }
    }

    /// Creates the lookup through which a shard reads the values of window functions.
    pub fn from_window_values(lookup: JobLookup, values: WindowValues) -> Self {
        Self { window_values: Some(Arc::new(values)), ..Self::new(lookup, Bytes::new()) }
    }

    /// For a lookup of window function values, sets the errors of the rows whose window arguments failed. The join
    /// reports these errors again. `failures` must be in row order.
    #[must_use]
    pub fn with_failures(self, failures: Arc<[RowError]>) -> Self {
        Self { failures, ..self }
    }

    /// Creates a lookup that reads its table from the table's path. Returns `None` unless [`describe_file`] described
    /// the table. Only a process that trusts the job may call this, because the job chooses the path.
    pub fn in_place(lookup: &JobLookup) -> Option<Self> {
        let is_in_place = lookup.table.path.is_some() && lookup.table.digest.starts_with(IN_PLACE);
        is_in_place.then(|| Self { bytes: None, ..Self::new(lookup.clone(), Bytes::new()) })
    }

    /// Returns the lookup's specification.
    pub fn lookup(&self) -> &JobLookup {
        &self.lookup
    }

    /// Returns the bytes of the table, or `None` if it is read in place.
    pub fn bytes(&self) -> Option<&Bytes> {
        self.bytes.as_ref()
    }

    /// Validates the lookup by reading and indexing its whole table, as the first shard of a job would.
    ///
    /// # Errors
    /// A cell does not fit its type, two rows have the same key, or the index takes more than `bytes_max`.
    pub fn check(&self, name: &str, bytes_max: u64) -> Result<(), CompileError> {
        let control = RunControl::default();
        self.read_apart(bytes_max, &|source, memory| {
            LookupIndex::build(&self.lookup, source, None, bytes_max, memory, &control)
        })
        .map(drop)
        .map_err(|error| match error {
            RunError::Lookup(error) => lookup_error(name, &error),
            error => lookup_error(name, &refused(error)),
        })
    }

    /// Reads the table for a shard. A table that is read in place is not charged to the shard's `memory`.
    fn read_for_run<T>(
        &self,
        name: &str,
        bytes_max: u64,
        memory: &Arc<RunMemory>,
        read: ReadTable<'_, T>,
    ) -> Result<T, StepError> {
        let built = match self.bytes {
            Some(_) => self.read(memory, read),
            None => self.read_apart(bytes_max, read).map_err(StepError::Run),
        };
        built.map_err(|error| match error {
            StepError::Run(RunError::Lookup(error)) => RunError::Lookup(lookup_error(name, &error)).into(),
            error => error,
        })
    }

    /// Reads the table under a separate memory budget, instead of charging a run's memory.
    fn read_apart<T>(&self, bytes_max: u64, read: ReadTable<'_, T>) -> Result<T, RunError> {
        // The budget is twice `bytes_max`, to leave memory for the data that is being decoded.
        let memory = RunMemory::new(ByteBudget::new(LIMIT, bytes_max.saturating_mul(2)));
        self.read(&memory, read).map_err(|error| match error {
            StepError::Run(error) => error,
            StepError::Memory(_) => RunError::Lookup(too_large(bytes_max)),
        })
    }

    fn read<T>(&self, memory: &Arc<RunMemory>, read: ReadTable<'_, T>) -> Result<T, StepError> {
        if let Some(bytes) = &self.bytes {
            return read(Source::bytes(bytes.clone()), memory);
        }
        let path = self.lookup.table.path.as_deref().unwrap_or_default();
        let unreadable = |error: io::Error| RunError::Lookup(table::unreadable(format!("{path}: {error}")));
        let file = File::open(path).map_err(unreadable)?;
        let built = read(file.try_clone().and_then(Source::file).map_err(unreadable)?, memory);
        if identity(&file.metadata().map_err(unreadable)?) != self.lookup.table.digest {
            return Err(RunError::from_file_error(path, quipu_table::TableError::Changed).into());
        }
        built
    }

    /// Returns an index with at least the columns and key aliases in `needs`. Reuses the cached index if it is
    /// sufficient.
    pub(crate) fn index(
        &self,
        name: &str,
        mut needs: IndexNeeds,
        bytes_max: u64,
        memory: &Arc<RunMemory>,
        control: &RunControl,
    ) -> Result<Arc<LookupIndex>, StepError> {
        let _building = self.building.lock();
        let kept = self.index.0.lock().take();
        if let Some(index) = kept {
            // Keep the columns of the cached index too, because another job may read other columns of the same table.
            needs.values.extend(index.values());
            if index.values().count() == needs.values.len() && index.fits_keys(&needs) {
                return Ok(Arc::clone(self.index.0.lock().insert(index)));
            }
        }
        let index = Arc::new(self.read_for_run(name, bytes_max, memory, &|source, memory| {
            LookupIndex::build(&self.lookup, source, Some(&needs), bytes_max, memory, control)
        })?);
        *self.index.0.lock() = Some(Arc::clone(&index));
        memory.keep(&self.index);
        Ok(index)
    }
}

/// Hashes the bytes of a table, and returns a table description with the resulting digest and the size in bytes.
///
/// # Errors
/// Reading `bytes` fails.
pub fn describe_table(schema: TableSchema, bytes: impl Read) -> io::Result<LookupTable> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(bytes)?;
    Ok(LookupTable { schema, digest: hasher.finalize().to_hex().to_string(), bytes: hasher.count(), path: None })
}

/// Describes a table by its path and file metadata, without reading it. This is for an embedded cluster; see
/// [`LoadedLookup::in_place`].
///
/// # Errors
/// The file does not exist.
pub fn describe_file(schema: TableSchema, path: String) -> io::Result<LookupTable> {
    let metadata = std::fs::metadata(&path)?;
    Ok(LookupTable { schema, digest: identity(&metadata), bytes: metadata.len(), path: Some(path) })
}

fn identity(file: &Metadata) -> String {
    format!("{IN_PLACE}{}-{}-{}-{}.{}", file.dev(), file.ino(), file.len(), file.mtime(), file.mtime_nsec())
}

/// Checks the total size of a job's lookups against `bytes_max`.
///
/// # Errors
/// [`Code::LookupTooLarge`].
pub fn check_size(bytes: u64, bytes_max: u64) -> Result<(), CompileError> {
    if bytes <= bytes_max { Ok(()) } else { Err(too_large(bytes_max)) }
}

fn too_large(bytes_max: u64) -> CompileError {
    let message =
        format!("the lookups of a job take at most {bytes_max} bytes, in their files and in memory ({LIMIT})");
    CompileError::Spec { code: Code::LookupTooLarge, message }
}

fn refused(message: impl ToString) -> CompileError {
    CompileError::Spec { code: Code::BadLookup, message: message.to_string() }
}

/// Prefixes `error` with the name of its lookup.
pub(crate) fn lookup_error(name: &str, error: &CompileError) -> CompileError {
    let message = with_lookup_options(name, &error.to_string());
    CompileError::Spec { code: error.code(), message: format!("lookup {name}: {message}") }
}

/// Rewrites the input options in `message`, such as `--types`, to the matching options of the lookup `name`.
pub fn with_lookup_options(name: &str, message: &str) -> String {
    let message = message.replace("--types ", &format!("--lookup-types {name}."));
    // Suggest `--null` instead of `--on-error`, which does not apply to the rows of a lookup's table.
    let message = message.replace("--on-error null reads the others", "--null TEXT,.. reads the others");
    let message = message.replace("--no-header", &format!("--lookup-option {name}.no-header"));
    let message = ['"', '\''].iter().fold(message, |message, quote| {
        message.replace(&format!("--json-key {quote}"), &format!("--lookup-option {name}.json-key={quote}"))
    });
    ["skip-lines", "skip-footer", "delimiter", "quote", "names"].iter().fold(message, |message, option| {
        message.replace(&format!("--{option} "), &format!("--lookup-option {name}.{option}="))
    })
}

/// The columns that a join names, as indexes into the table.
#[derive(Clone, Debug)]
pub struct JoinColumns {
    /// The key columns, in the order of [`LookupJoin::compared`].
    pub(crate) compared: Vec<usize>,
    to: Option<usize>,
    /// The columns that formulas may read.
    pub values: Vec<usize>,
}

impl JoinColumns {
    /// Finds the columns of `join` in `schema`, or fails if one is missing or has an unsuitable type.
    pub fn new(schema: &TableSchema, join: &LookupJoin) -> Result<Self, CompileError> {
        check_schema(schema).map_err(refused)?;
        if join.keys.len() > LOOKUPS_MAX || join.columns.len() > schema.columns.len() {
            return Err(refused(format!("it has more than {LOOKUPS_MAX} keys, or more columns than its table")));
        }
        if join.to.is_some() && join.as_of.is_none() {
            return Err(refused("its ranges have a column for their end, but none for their start"));
        }
        let mut names = NameTable::default();
        add_columns(&mut names, "", schema);
        let find_column = |name: &String| {
            names.column_named(name).and_then(|column| column_of(schema, &column.variable)).ok_or_else(|| {
                let known: Vec<&str> = quipu_table::variables(schema).take(LOOKUPS_MAX).collect();
                refused(format!("its table has no column {name:.80}, only {}", known.join(", ")))
            })
        };
        let compared = join.compared().map(|key| find_column(&key.column)).collect::<Result<Vec<_>, _>>()?;
        let to = join.to.as_ref().map(find_column).transpose()?;
        if let Some((to, from)) = to.zip(compared.last()) {
            let is_open =
                arrow_schema(schema).map_err(refused)?.is_some_and(|types| types.field(to).data_type().is_null());
            let [to, from] = [to, *from].map(|index| &schema.columns[index]);
            if !is_open && !is_comparable(from.ty, to.ty, true) {
                return Err(refused(format!(
                    "{} is {}, but {} is {}",
                    from.name,
                    from.ty.name(),
                    to.name,
                    to.ty.name()
                )));
            }
        }
        let mut values = join.columns.iter().map(find_column).collect::<Result<Vec<_>, _>>()?;
        if values.is_empty() {
            let types = arrow_schema(schema).map_err(refused)?;
            let is_readable =
                |index: usize| types.as_ref().is_none_or(|all| default_type(all.field(index).data_type()).is_some());
            let others = (0..schema.columns.len()).filter(|index| !compared.contains(index) && Some(*index) != to);
            values.extend(others.filter(|index| is_readable(*index)));
        }
        let columns = Self { compared, to, values };
        let read: Vec<String> = columns.read().iter().map(|index| schema.columns[*index].variable.clone()).collect();
        check_readable(schema, &read)?;
        Ok(columns)
    }

    /// Returns the types of the compared columns.
    pub fn compared_types(&self, schema: &TableSchema) -> Vec<ColumnType> {
        self.compared.iter().map(|index| schema.columns[*index].ty).collect()
    }

    /// Returns all columns of the join, deduplicated and in table order.
    fn read(&self) -> Vec<usize> {
        let mut read: Vec<usize> = self.compared.iter().chain(&self.to).chain(&self.values).copied().collect();
        read.sort_unstable();
        read.dedup();
        read
    }
}

/// Fails if one of `formulas` names a column of the lookup `name` that no formula can read, or a value inside it.
pub(crate) fn check_named_columns<'f>(
    (name, schema): (&str, &TableSchema),
    formulas: impl Iterator<Item = &'f str>,
) -> Result<(), CompileError> {
    let column_in = |word: &str| Some(word.strip_prefix(name)?.strip_prefix('.')?.split('.').next()?.to_owned());
    check_readable(schema, &Vec::from_iter(formulas.flat_map(words).filter_map(column_in)))
}

fn check_readable(schema: &TableSchema, columns: &[String]) -> Result<(), CompileError> {
    check_formula_inputs(schema, columns).map_err(|error| match error {
        TableError::Unreadable { column, stored } => refused(format!(
            "its column {column:?} is {stored}, which a formula can't read; first write the values inside a struct or list to \
             columns of their own, with quipu map TABLE --set"
        )),
        error => refused(error),
    })
}

/// Rejects lookup keys whose types can never match. `columns` holds the types of the table's key columns, and `given`
/// the types of the job's key formulas.
pub fn check_keys(join: &LookupJoin, columns: &[ColumnType], given: &[ColumnType]) -> Result<(), CompileError> {
    for (index, (key, (column, given))) in join.compared().zip(columns.iter().zip(given)).enumerate() {
        let by_order = index == join.keys.len();
        if !is_comparable(*given, *column, by_order) && !quipu_keys::is_converted(*given, *column, by_order) {
            let (column, given) = (column.name(), given.name());
            return Err(refused(format!(
                "its column {} is {column}, but {} is {given}; set a type with --lookup-types or --types, or convert the key with int(..), float(..), date(..) or str(..)",
                key.column, key.on
            )));
        }
    }
    Ok(())
}

/// Returns whether a lookup can compare values of two types. A float and a decimal can be compared by order but not for
/// equality, because a float rarely equals the decimal that it was parsed from.
fn is_comparable(first: ColumnType, second: ColumnType, by_order: bool) -> bool {
    use ColumnType::{Decimal, Float, Int};
    match (first, second) {
        (Float, Decimal(_)) | (Decimal(_), Float) => by_order,
        (Int | Float | Decimal(_), Int | Float | Decimal(_)) => true,
        _ => first == second,
    }
}
