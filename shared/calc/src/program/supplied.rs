//! Supplied values: variables that formulas can read but that no formula computes, such as lookup columns, draws and
//! row numbers.
//!
//! Each supplied value is added to the job's sheet of formulas as the placeholder formula `true`. Evaluating the
//! placeholder marks the rows that are filtered out or unreadable, and its result is then replaced by the supplied
//! values. Supplied values are therefore ordered and pruned like any formula, and a lookup key may be any formula.

use super::compile::refuse;
use super::draws::{DependentDraw, DrawRun, ParameterParser, ParameterScope, ParsedDraw};
use super::sheet::own_name;
use super::{CompileError, JobProgram, RunControl};
use crate::error::{RunError, StepError};
use crate::lookup::{
    JoinColumns, LOOKUPS_MAX, LoadedLookup, LookupIndex, WindowValues, check_keys, check_named_columns, check_size,
    lookup_error, numeric_column,
};
use crate::row_number::{ROW_NUMBER, has_window_values, reads_row_number};
use quipu_engine::source::{EmpiricalValues, ROWS_MAX, RowSource, SampleSource};
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_keys::{LookupKeyType, converted_keys, has_aliases};
use quipu_reduce::column_of_values;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, ERRORS_KEPT_MAX, RowError, RowState, Values};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, OnError, Scalar, TableColumn};
use quipu_spec::lookup::{JobLookup, LookupJoin, OnMissing};
use quipu_table::is_identifier;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// A named value that no formula computes.
#[derive(Debug)]
pub(super) struct Supplied {
    /// The distinct names of the inputs and formulas that the value depends on.
    pub(super) reads: Vec<String>,
    pub(super) ty: ColumnType,
    source: Supplier,
}

#[derive(Debug)]
enum Supplier {
    /// Supplies the number of the matching row in a lookup's table. `compared` holds the key values as indexes into
    /// [`Supplied::reads`], and `wanted` holds the types of the table's key columns.
    Row {
        lookup: usize,
        compared: Vec<usize>,
        wanted: Vec<LookupKeyType>,
        join: LookupJoin,
    },
    /// A column of the matching row of a lookup.
    Cell {
        lookup: usize,
        column: usize,
    },
    Draw(Box<SampleSource>),
    /// A draw whose parameters are formulas. [`Supplied::check`] compiles it once the types of the variables that the
    /// parameters read are known.
    Dependent {
        index: usize,
        variates: Box<SampleSource>,
        parsed: Box<ParsedDraw>,
        compiled: OnceLock<Arc<DependentDraw>>,
    },
    /// The row's number. The field is the number of the first row.
    RowNumber(i64),
    /// A total that is null.
    Null,
}

/// The formulas and supplied values that lookups and draws add to a sheet.
#[derive(Debug, Default)]
pub(super) struct Supplies {
    /// Maps names to formula text. It has a placeholder for each supplied value, and the formulas that come with
    /// supplied values, such as lookup keys.
    pub(super) formulas: BTreeMap<String, String>,
    pub(super) values: HashMap<String, Arc<Supplied>>,
}

/// Returns the internal name of the raw drawn value, for a draw `name` that applies a transform formula to that value.
pub(super) fn drawn_name(name: &str) -> String {
    format!("draw {name}")
}

impl Supplies {
    /// Collects the supplied values of a job. `is_known` returns true for the names of the job's inputs and formulas.
    pub(super) fn for_job(job: &JobProgram, is_known: impl Fn(&str) -> bool) -> Result<Self, CompileError> {
        let spec = &job.spec;
        if spec.lookups.len() > LOOKUPS_MAX {
            return Err(refuse(Code::BadLookup)(&format!("a job has at most {LOOKUPS_MAX} lookups")));
        }
        let bytes = spec.lookups.values().fold(0_u64, |sum, lookup| sum.saturating_add(lookup.table.bytes));
        check_size(bytes, job.limits.effective().lookup_bytes_max)?;
        let is_taken = |name: &str| is_known(name) || spec.bindings.iter().any(|(bound, _)| bound == name);
        let mut supplies = Self::default();
        supplies.add_draws(job)?;
        for (name, ty) in &spec.null_types {
            supplies.add(name.clone(), Vec::new(), *ty, Supplier::Null);
        }
        if reads_row_number(spec) {
            supplies.add(ROW_NUMBER.into(), Vec::new(), ColumnType::Int, Supplier::RowNumber(1));
        }
        for (index, (name, lookup)) in spec.lookups.iter().enumerate() {
            supplies
                .add_lookup(job, index, (name, lookup), &is_known, &is_taken)
                .map_err(|error| lookup_error(name, &error))?;
        }
        match supplies.formulas.keys().find(|name| is_taken(name)) {
            None => Ok(supplies),
            Some(name) => {
                let message = format!("{name} is drawn or looked up, and the name of something else too; rename one");
                Err(refuse(Code::BadName)(&message))
            }
        }
    }

    fn add(&mut self, name: String, reads: Vec<String>, ty: ColumnType, source: Supplier) {
        self.formulas.insert(name.clone(), "true".into());
        self.values.insert(name, Arc::new(Supplied { reads, ty, source }));
    }

    fn add_draws(&mut self, job: &JobProgram) -> Result<(), CompileError> {
        let Some(drawn) = &job.spec.draws else { return Ok(()) };
        let source = |draws| SampleSource::new(draws, ROWS_MAX, drawn.seed).map_err(|e| refuse(Code::BadDraw)(&e));
        // Build a source of all draws only to validate their number and their names.
        source(&drawn.variables[..])?;
        let mut parser = ParameterParser::new(job);
        for (index, draw) in drawn.variables.iter().enumerate() {
            if job.definitions.name_table().is_indexed(&draw.name) {
                self.add(draw.name.clone(), Vec::new(), ColumnType::Int, Supplier::RowNumber(0));
                continue;
            }
            let source = Box::new(source(std::slice::from_ref(draw))?);
            let name = if draw.formula.is_some() { drawn_name(&draw.name) } else { draw.name.clone() };
            self.formulas.extend(draw.formula.clone().map(|formula| (draw.name.clone(), formula)));
            match parser.parse(draw)?.map(Box::new) {
                None => self.add(name, Vec::new(), source.column_types()[0], Supplier::Draw(source)),
                Some(parsed) => {
                    let (reads, ty) = (parsed.reads.clone(), parsed.column_type());
                    self.add(
                        name,
                        reads,
                        ty,
                        Supplier::Dependent { index, variates: source, parsed, compiled: OnceLock::new() },
                    );
                }
            }
        }
        Ok(())
    }

    fn add_lookup(
        &mut self,
        job: &JobProgram,
        lookup: usize,
        (name, JobLookup { table, join }): (&str, &JobLookup),
        is_known: &impl Fn(&str) -> bool,
        is_taken: &impl Fn(&str) -> bool,
    ) -> Result<(), CompileError> {
        if !is_identifier(name) || name.contains('.') {
            return Err(refuse(Code::BadLookup)(&"choose a name of letters, digits and underscores"));
        }
        let columns = JoinColumns::new(&table.schema, join)?;
        check_named_columns((name, &table.schema), job.spec.formulas())?;
        let (mut reads, mut compared, mut wanted) = (Vec::new(), Vec::new(), Vec::new());
        for (key, column) in join.compared().zip(&columns.compared) {
            let own = format!("{name}.{}", table.schema.columns[*column].variable);
            let is_float32 = job.definitions.name_table().column(&own).is_some_and(|own| own.is_float32);
            let TableColumn { ty, is_declared, .. } = table.schema.columns[*column];
            wanted.push(LookupKeyType { ty, is_float32, is_declared_text: is_declared && ty == ColumnType::String });
            let mut read = if is_float32 { job.argument(&key.on) } else { job.key(&key.on) };
            if !is_known(&read) {
                let name = format!("key {}", own_name(&read));
                self.formulas.insert(name.clone(), std::mem::replace(&mut read, name));
            }
            compared.push(reads.iter().position(|known| *known == read).unwrap_or_else(|| {
                reads.push(read);
                reads.len() - 1
            }));
        }
        let named = |index: &usize| (table.schema.columns[*index].variable.clone(), table.schema.columns[*index].ty);
        let row = format!("lookup {name}");
        let source = Supplier::Row { lookup, compared, wanted, join: join.clone() };
        self.add(row.clone(), reads, ColumnType::Int, source);
        for (column, (variable, ty)) in columns.values.iter().map(named).enumerate() {
            if has_window_values(join) {
                let call = table.schema.columns[columns.values[column]].name.clone();
                self.add(call, vec![row.clone()], ty, Supplier::Cell { lookup, column });
                continue;
            }
            self.add(format!("{name}.{variable}"), vec![row.clone()], ty, Supplier::Cell { lookup, column });
            if columns.values.len() == 1 && !is_taken(name) && !self.formulas.contains_key(name) {
                self.add(name.to_owned(), vec![row.clone()], ty, Supplier::Cell { lookup, column });
            }
        }
        Ok(())
    }
}

impl Supplied {
    /// Returns whether the value can make a row fail. `read` holds the types of [`Self::reads`].
    pub(super) fn can_fail(&self, read: &[(String, ColumnType)]) -> bool {
        matches!(&self.source, Supplier::Row { join, .. } if join.missing == OnMissing::Error)
            || self.dependent().is_some_and(|draw| draw.can_fail())
            || self.aliased(read).is_some_and(|(_, aliased)| aliased.iter().any(Option::is_some))
    }

    /// If this value is the matching row of a lookup, returns the lookup's index and the key types that need aliases
    /// ([`IndexNeeds::aliased`](crate::lookup::IndexNeeds::aliased)).
    pub(super) fn aliased(&self, read: &[(String, ColumnType)]) -> Option<(usize, Vec<Option<ColumnType>>)> {
        let Supplier::Row { lookup, compared, wanted, join } = &self.source else { return None };
        let keys = compared.iter().zip(wanted).take(join.keys.len());
        Some((
            *lookup,
            keys.map(|(index, wanted)| {
                Some(read[*index].1).filter(|given| has_aliases(*given, wanted.ty) && !wanted.is_declared_text)
            })
            .collect(),
        ))
    }

    /// Returns whether this value's error messages already name the window call or draw that failed, and so need no
    /// prefix.
    pub(super) fn names_errors(&self) -> bool {
        self.is_window() || self.dependent().is_some()
    }

    /// Returns whether this value locates the row's results of window functions.
    pub(super) fn is_window(&self) -> bool {
        matches!(&self.source, Supplier::Row { join, .. } if has_window_values(join))
    }

    fn dependent(&self) -> Option<&Arc<DependentDraw>> {
        if let Supplier::Dependent { compiled, .. } = &self.source { compiled.get() } else { None }
    }

    /// Returns warnings about the parameters of a draw.
    pub(super) fn notes(&self) -> &[String] {
        self.dependent().map_or(&[], |draw| &draw.notes)
    }

    /// For a column of a lookup, returns the indexes of the lookup and of the column.
    pub(super) fn cell(&self) -> Option<(usize, usize)> {
        if let Supplier::Cell { lookup, column } = self.source { Some((lookup, column)) } else { None }
    }

    /// Checks the types of lookup keys, and compiles the parameters of a draw. The columns of `scope` are those of
    /// [`Self::reads`].
    pub(super) fn check(&self, name: &str, scope: &ParameterScope<'_>) -> Result<(), CompileError> {
        if let Supplier::Dependent { parsed, compiled, .. } = &self.source {
            let draw = Arc::new(parsed.compile(scope, false)?);
            compiled.get_or_init(|| draw);
        }
        let Supplier::Row { compared, wanted, join, .. } = &self.source else { return Ok(()) };
        let given: Vec<ColumnType> = compared.iter().map(|index| scope.columns[*index].1).collect();
        let wanted: Vec<ColumnType> = wanted.iter().map(|wanted| wanted.ty).collect();
        check_keys(join, &wanted, &given).map_err(|error| refuse(error.code())(&format!("{name}: {error}")))
    }
}

impl JobProgram {
    /// Adds the columns that supplied draws sample from to `self.empirical`. Then checks that every entry of that list
    /// is a numeric column of a lookup.
    pub(super) fn take_empirical_columns(&mut self) -> Result<(), CompileError> {
        for supplied in self.formulas.iter().flat_map(|set| &set.formulas).flat_map(|formula| &formula.supplied) {
            if let Supplier::Draw(source) = &supplied.source {
                self.empirical.extend(source.empirical_columns());
            }
        }
        self.empirical.iter().try_for_each(|own| {
            let (name, column) = (&own.lookup, &own.column);
            let lookup = self.spec.lookups.get(name).ok_or_else(|| {
                refuse(Code::BadDraw)(&format!(
                    "empirical({name:.80}.{column:.80}) needs a lookup, as in --lookup {name:.80}=FILE"
                ))
            })?;
            numeric_column(&lookup.table.schema, column).map(drop).map_err(|error| lookup_error(name, &error))
        })
    }
}

/// The source of a lookup's values in a shard.
enum ShardLookup {
    Table(Arc<LookupIndex>),
    Window {
        values: Arc<WindowValues>,
        _charge: Charge,
    },
    /// A table that needs no index, because no formula looks up its rows. Empirical draws may still sample from it.
    Unindexed,
}

/// The per-shard state of a job's lookups and draws.
pub(super) struct SupplyRun {
    lookups: Vec<ShardLookup>,
    failures: Vec<Arc<[RowError]>>,
    _empirical: Vec<Arc<EmpiricalValues>>,
    /// The state of each dependent draw by its index, created on first use.
    draws: HashMap<usize, DrawRun>,
    memory: Arc<RunMemory>,
    control: Arc<RunControl>,
}

impl SupplyRun {
    /// Prepares the lookups for a shard. `loaded` holds the job's lookups, ordered by name.
    pub(super) fn new(
        job: &JobProgram,
        loaded: &[Arc<LoadedLookup>],
        memory: &Arc<RunMemory>,
        control: &Arc<RunControl>,
    ) -> Result<Self, StepError> {
        if loaded.len() != job.spec.lookups.len() {
            return Err(RunError::Input("a shard came without the lookups of its job".into()).into());
        }
        let bytes_max = job.limits.effective().lookup_bytes_max;
        let (mut lookups, mut bytes) = (Vec::with_capacity(loaded.len()), 0);
        let mut empirical = Vec::new();
        let read = job.formulas.as_ref().map(|formulas| formulas.looked_up(loaded.len())).unwrap_or_default();
        for ((name, lookup), read) in job.spec.lookups.keys().zip(loaded).zip(read) {
            if let Some(values) = lookup.window_values.clone() {
                lookups.push(ShardLookup::Window { _charge: memory.charge(values.memory_bytes())?, values });
                continue;
            }
            let mut is_drawn = false;
            for own in job.empirical.iter().filter(|own| own.lookup == *name) {
                let values = own.bind(lookup.sorted((name, &own.column), bytes_max, memory, control)?);
                if !empirical.iter().any(|known| Arc::ptr_eq(known, &values)) {
                    bytes += values.memory_bytes();
                    check_size(bytes, bytes_max).map_err(RunError::Lookup)?;
                    empirical.push(values);
                }
                is_drawn = true;
            }
            if read.aliased.is_none() && (is_drawn || lookup.lookup().join.compared().next().is_none()) {
                lookups.push(ShardLookup::Unindexed);
                continue;
            }
            let index = lookup.index(name, read, bytes_max, memory, control)?;
            bytes += index.memory_bytes();
            check_size(bytes, bytes_max).map_err(RunError::Lookup)?;
            lookups.push(ShardLookup::Table(index));
        }
        let failures = loaded.iter().map(|lookup| Arc::clone(&lookup.failures)).collect();
        Ok(Self {
            lookups,
            failures,
            _empirical: empirical,
            draws: HashMap::new(),
            memory: Arc::clone(memory),
            control: Arc::clone(control),
        })
    }

    /// Returns whether `supplied` is a window value that neither fails nor is true in any of the input `rows`.
    pub(super) fn is_never_true(&self, supplied: &Supplied, rows: Range<u64>) -> bool {
        let Some((lookup, call)) = supplied.cell() else { return false };
        let ShardLookup::Window { values, .. } = &self.lookups[lookup] else { return false };
        let Column::Boolean(flags) = &values.calls[call].column else { return false };
        let index = |row: u64| values.positions.len().min(row.saturating_sub(values.first_row) as usize);
        let positions = &values.positions[index(rows.start)..index(rows.end)];
        self.failures[lookup].is_empty() && !positions.iter().any(|position| flags[*position as usize])
    }

    /// Fills the valid rows of `out` with the supplied values. `read` has the columns of [`Supplied::reads`]. If
    /// `offsets` is set, `read` holds only the rows at those positions of the source block.
    pub(super) fn fill(
        &mut self,
        supplied: &Supplied,
        read: &Block,
        offsets: Option<&[u32]>,
        on_error: OnError,
        out: &mut Values,
    ) -> Result<(), StepError> {
        match &supplied.source {
            Supplier::Row { lookup, compared, wanted, join } => {
                repeat_failures(&self.failures[*lookup], read.first_row, offsets, on_error, out);
                let ShardLookup::Table(index) = &self.lookups[*lookup] else {
                    out.column = Column::Int(vec![0; read.len]);
                    return Ok(());
                };
                let rows = match converted_keys(read, compared, wanted) {
                    Some(keys) => index.find(&keys, &Vec::from_iter(0..compared.len()), out),
                    None => index.find(read, compared, out),
                };
                if join.missing == OnMissing::Error && !has_window_values(join) {
                    let reason =
                        |row| format!("its table has no row for {}", LookupIndex::shown_key(read, compared, row));
                    fail_rows(&rows, read, Code::MissingKey, reason, on_error, out);
                }
                let reason = |row| {
                    format!(
                        "its table has several rows for {}, which differ in spelling or time of day; give both keys one type",
                        LookupIndex::shown_key(read, compared, row)
                    )
                };
                let ambiguous = index.take_ambiguous(out);
                fail_rows(&ambiguous, read, Code::DuplicateKey, reason, on_error, out);
            }
            Supplier::Cell { lookup, column } => match &self.lookups[*lookup] {
                ShardLookup::Table(index) => index.gather(*column, read, out),
                ShardLookup::Window { values, .. } => values.fill(*column, read.first_row, offsets, out),
                ShardLookup::Unindexed => unreachable!("a lookup that a formula reads is indexed"),
            },
            Supplier::Null => {
                let valid = out.states.iter_mut().filter(|state| **state == RowState::Valid);
                valid.for_each(|state| *state = RowState::Null);
                (out.column, _) = column_of_values(supplied.ty, &mut std::iter::repeat_n(Scalar::Empty, read.len));
            }
            Supplier::RowNumber(start) => {
                // Unreadable rows also get a row number.
                for state in &mut out.states {
                    *state = std::hint::select_unpredictable(*state == RowState::Null, RowState::Valid, *state);
                }
                let first = read.first_row as i64 + start;
                out.column = Column::Int(match offsets {
                    Some(offsets) => offsets.iter().map(|offset| first + i64::from(*offset)).collect(),
                    None => (first..first + read.len as i64).collect(),
                });
            }
            Supplier::Draw(source) => out.column = draws_of(source, read, offsets),
            Supplier::Dependent { index, variates, compiled, .. } => {
                let draw = compiled.get().ok_or_else(|| RunError::Input("a draw is not compiled".into()))?;
                let run = match self.draws.entry(*index) {
                    Entry::Occupied(run) => run.into_mut(),
                    Entry::Vacant(none) => none.insert(DrawRun::new(draw, &self.memory, &self.control)?),
                };
                run.fill(read, &draws_of(variates, read, offsets), on_error, out)?;
            }
        }
        Ok(())
    }
}

/// Generates a draw for each row of `read` from `source`, which has a single column. If `offsets` is set, it holds the
/// positions of those rows in the unfiltered block.
fn draws_of(source: &SampleSource, read: &Block, offsets: Option<&[u32]>) -> Column {
    let len = offsets.and_then(<[u32]>::last).map_or(read.len, |last| *last as usize + 1);
    let mut block = Block::default();
    source.fill(read.first_row, len, &mut block);
    let mut column = block.columns.swap_remove(0);
    offsets.into_iter().for_each(|offsets| column.keep(offsets));
    column
}

/// Adds to `out` the errors in `failures` that belong to the block starting at `first_row`. Rows that are already
/// invalid are skipped.
fn repeat_failures(
    failures: &[RowError],
    first_row: u64,
    offsets: Option<&[u32]>,
    on_error: OnError,
    out: &mut Values,
) {
    let later = &failures[failures.partition_point(|error| error.row < first_row)..];
    for error in later.iter().take_while(|error| (first_row..first_row + BLOCK_ROWS).contains(&error.row)) {
        let offset = (error.row - first_row) as u32;
        let row = offsets.map_or(Ok(offset as usize), |offsets| offsets.binary_search(&offset)).ok();
        let Some(row) = row.filter(|row| out.states.get(*row) == Some(&RowState::Valid)) else { continue };
        out.errors.push(RowError { row: first_row + row as u64, ..error.clone() });
        if on_error != OnError::Null {
            out.states[row] = RowState::Hole;
        }
    }
    out.errors.sort_by_key(|error| error.row);
}

fn fail_rows(
    rows: &[usize],
    read: &Block,
    code: Code,
    reason: impl Fn(usize) -> String,
    on_error: OnError,
    out: &mut Values,
) {
    for (count, row) in rows.iter().enumerate() {
        let message = if count < ERRORS_KEPT_MAX { reason(*row) } else { String::new() };
        out.errors.push(RowError::new(read.first_row + *row as u64, code, message));
        if on_error != OnError::Null {
            out.states[*row] = RowState::Hole;
        }
    }
    out.errors.sort_by_key(|error| error.row);
}
