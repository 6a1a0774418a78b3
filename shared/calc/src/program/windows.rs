//! Window functions: calls such as `lag(x)` and `over(sum(x), region)`, which read other rows.
//!
//! A [`WindowPass`] computes the arguments of the calls, and each of its [`WindowScan`]s computes window values from
//! those arguments. A shard of the job receives the values for its rows as a lookup that is keyed by row number. The
//! column headers of that lookup are the texts of the calls.

use super::JobProgram;
use super::compile::refuse;
use super::duplicates::UniqueColumns;
use super::sort_keys::exceeds_formula_type;
use crate::error::CompileError;
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use quipu_formula::FormulaType;
use quipu_spec::block::RowError;
use quipu_spec::error::Code;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, OnError, RowFormat, TableColumn, TableFormat};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupKey, LookupTable, OnMissing};
use quipu_table::columnar::{default_type, infer_types};
use quipu_table::render::OutputCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

pub(crate) use super::window_call::has_window_call;
pub use super::window_call::{WindowCall, WindowFunction};
use crate::row_number::ROW_COLUMN;
pub use crate::row_number::{ROW_NUMBER, reads_row_number};

/// The number of partitions into which a scan with group keys is divided. At most this many slots can work on the scan
/// in parallel.
pub const PARTITIONS: u64 = 32;
const TEXT_BYTES_GUESS: usize = 256;
const ARGUMENT: &str = "window argument ";

/// A set of window calls that are computed together. Their arguments may read other window functions only if an earlier
/// pass computes those.
#[derive(Debug)]
pub struct WindowPass {
    /// The program that computes the arguments. Its Arrow output has the row number, then a column for each distinct
    /// formula of the calls.
    pub arguments: JobProgram,
    /// The pass's scans, ordered by their ranges of partition numbers.
    pub scans: Vec<WindowScan>,
}

/// The window calls of a pass that share their group keys and row order, and so are computed in one scan over the rows.
#[derive(Debug)]
pub struct WindowScan {
    /// The name of the lookup that holds the scan's values.
    pub name: String,
    /// The lookup that joins the scan's values to the job's rows. Its table has a schema, but no bytes.
    pub lookup: JobLookup,
    /// The indexes of the columns that the scan reads from the pass's arguments: the row number, the values of each
    /// call, the group keys, and then the order keys.
    pub columns: Vec<usize>,
    /// For each call, the range of `columns` that holds the call's argument values.
    pub values: Vec<Range<usize>>,
    /// The indexes of the group keys in `columns`.
    pub keys: Range<usize>,
    /// The indexes in `columns` of the keys that order the scan's rows, and whether each descends. Empty for the input
    /// order.
    pub order: Vec<(usize, bool)>,
    /// The indexes in `columns` of the decimals that are stored as text, because their scale depends on the row.
    pub decimal_texts: Vec<usize>,
    /// The calls that the scan computes.
    pub calls: Vec<WindowCall>,
    /// The schema of the scan's output: the row number, then one column for each call.
    pub types: SchemaRef,
    /// Whether the scan reads the rows in reverse order, so that `lead` can be computed like `lag`.
    pub is_reversed: bool,
    /// The range of partition numbers that belong to this scan. A partition is the unit of work of the scan stage, and
    /// all rows of a group are in the same partition.
    pub partitions: Range<u64>,
}

/// The group keys and row order that all calls of a scan share. Columns are identified by their index in the output of
/// [`WindowPass::arguments`].
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ScanShape {
    keys: Vec<usize>,
    is_reversed: bool,
    order: Vec<(usize, bool)>,
    aggregates: bool,
}

impl WindowPass {
    /// Compiles the arguments of `calls` and plans their scans. `job` holds the named formulas that the calls read.
    pub(super) fn new(
        mut job: JobSpec,
        calls: Vec<WindowCall>,
        limits: &FormulaLimits,
        tier: TierChoice,
    ) -> Result<Self, CompileError> {
        (job.format, job.exact, job.select) = (RowFormat::Arrow, false, vec![ROW_NUMBER.into()]);
        let (opaque, inexact) = (input_variables(&job, is_opaque), input_variables(&job, is_inexact));
        let mut known = HashMap::new();
        let mut column = |text: &String, is_copied: bool| {
            *known.entry((text.clone(), is_copied)).or_insert_with(|| {
                let name = if is_copied { text.clone() } else { format!("{ARGUMENT}{}", job.select.len()) };
                job.set.extend((!is_copied).then(|| (name.clone(), text.clone())));
                job.select.push(name);
                job.select.len() - 1
            })
        };
        let mut alike: BTreeMap<ScanShape, Vec<_>> = BTreeMap::new();
        for call in calls {
            let is_copied = |key: &String| {
                call.function == WindowFunction::Unique && (opaque.contains(key) || inexact.contains(key))
            };
            let order = call.order.iter().map(|key| (&key.column, key.descending));
            let values: Vec<usize> = call.values.iter().map(|text| column(text, false)).collect();
            let shape = ScanShape {
                keys: call.keys.iter().map(|key| column(key, is_copied(key))).collect(),
                is_reversed: call.function == WindowFunction::Lead,
                order: order.map(|(key, descending)| (column(key, inexact.contains(key)), descending)).collect(),
                aggregates: call.function == WindowFunction::Over,
            };
            alike.entry(shape).or_default().push((call, values));
        }
        let mut arguments = JobProgram::compile_bound(&job, limits, tier);
        if let Err(error) = &mut arguments {
            let message = match error {
                CompileError::Formula { error, .. } => &mut error.message,
                CompileError::Spec { message, .. } => message,
            };
            name_call(message, &job, alike.values().flatten().map(|(call, _)| call));
        }
        let mut pass = Self { arguments: arguments?, scans: Vec::new() };
        let names = (1..).map(|number| format!("_window{number}")).filter(|name| !job.lookups.contains_key(name));
        for ((shape, calls), name) in alike.into_iter().zip(names) {
            pass.scans.push(pass.next_scan(name, shape, calls)?);
        }
        pass.arguments.unique_columns = UniqueColumns::for_pass(&pass);
        Ok(pass)
    }

    /// Plans one scan. Each entry of `calls` holds a call and the indexes of its argument columns.
    fn next_scan(
        &self,
        name: String,
        shape: ScanShape,
        calls: Vec<(WindowCall, Vec<usize>)>,
    ) -> Result<WindowScan, CompileError> {
        let mut formulas = self.arguments.computed_types().into_iter();
        let type_of = |cell: &OutputCell| matches!(cell, OutputCell::Computed(_)).then(|| formulas.next()).flatten();
        let cells = self.arguments.layout().cells().iter();
        let computed = Vec::from_iter(cells.map(type_of));
        let order_types = Vec::from_iter(shape.order.iter().filter_map(|(column, _)| computed[*column]));
        let mut fields = vec![Field::new(ROW_COLUMN, DataType::Int64, true)];
        let mut columns = vec![0];
        let mut append = |more: &[usize]| {
            columns.extend(more);
            columns.len() - more.len()..columns.len()
        };
        let mut values = Vec::new();
        for (call, own) in &calls {
            let ty =
                call.value_type(&Vec::from_iter(own.iter().filter_map(|column| computed[*column])), &order_types)?;
            fields.push(Field::new(&call.text, ty, true));
            values.push(append(own));
        }
        let keys = append(&shape.keys);
        let order = shape.order.iter().map(|(column, descending)| (append(&[*column]).start, *descending)).collect();
        let is_decimal_text =
            |index: &usize| computed[columns[*index]] == Some(FormulaType::One(ColumnType::Decimal(None)));
        let (types, first) = (Schema::new(fields), self.partitions());
        Ok(WindowScan {
            name,
            lookup: lookup_of(&types, self.arguments.spec.on_error)?,
            partitions: first..first + if keys.is_empty() { 1 } else { PARTITIONS },
            decimal_texts: (0..columns.len()).filter(is_decimal_text).collect(),
            columns,
            values,
            keys,
            order,
            calls: calls.into_iter().map(|(call, _)| call).collect(),
            types: Arc::new(types),
            is_reversed: shape.is_reversed,
        })
    }

    /// Returns the column types of the output of [`Self::arguments`].
    pub fn argument_types(&self) -> SchemaRef {
        self.arguments.output_types().cloned().unwrap_or_else(|| Arc::new(Schema::empty()))
    }

    /// Returns the expected size in bytes of the window values for one row.
    pub fn row_bytes(&self) -> u64 {
        let fields = self.scans.iter().flat_map(|scan| scan.types.fields());
        // A shard is charged as much for a boolean as for an int.
        let width = |ty: &DataType| ty.primitive_width().or((*ty == DataType::Boolean).then_some(size_of::<i64>()));
        fields.map(|field| width(field.data_type()).unwrap_or(TEXT_BYTES_GUESS) as u64).sum()
    }

    /// Returns whether the pass computes only `unique`, and known duplicates may be omitted from its arguments.
    pub fn drops_duplicates(&self) -> bool {
        self.arguments.unique_columns.is_some()
    }

    /// Returns the total number of partitions of all scans. A partition is the unit of work of the scan stage.
    pub fn partitions(&self) -> u64 {
        self.scans.last().map_or(0, |scan| scan.partitions.end)
    }

    /// Rewrites a row error from [`Self::arguments`] so that it names the window call instead of an internal argument
    /// column.
    pub fn name_call(&self, error: &mut RowError) {
        name_call(&mut error.message, &self.arguments.spec, self.scans.iter().flat_map(|scan| &scan.calls));
    }
}

/// Returns whether a formula may be unable to read a column, such as one of nested values or very long strings.
/// `unique` only needs to compare such a column, so it copies it like an output column instead of evaluating it.
fn is_opaque(ty: ColumnType, stored: Option<&DataType>) -> bool {
    stored.map_or(ty == ColumnType::String, |stored| default_type(stored).is_none())
}

/// Returns whether a formula cannot read a column exactly, although the user has not asked for another type. Such a
/// column is copied if it is a key of `unique` or of an order.
fn is_inexact(ty: ColumnType, stored: Option<&DataType>) -> bool {
    stored.is_some_and(|stored| exceeds_formula_type(stored) && default_type(stored) == Some(ty))
}

/// Returns the variables of the input columns that no formula replaces, and whose type and stored type pass `test`.
fn input_variables(job: &JobSpec, test: fn(ColumnType, Option<&DataType>) -> bool) -> HashSet<String> {
    let JobKind::Map { schema, .. } = &job.kind else { return HashSet::new() };
    let types = quipu_table::arrow_schema(schema).ok().flatten();
    let passes = |(index, column): &(usize, &TableColumn)| {
        let stored = types.as_ref().map(|types| types.field(*index).data_type());
        !job.set.contains_key(&column.variable) && test(column.ty, stored)
    };
    schema.columns.iter().enumerate().filter(passes).map(|(_, column)| column.variable.clone()).collect()
}

/// In `message`, replaces the internal name of a window argument of `job` with the text of the call that has that
/// argument, or with `--order-by` if only that option has it.
fn name_call<'a>(message: &mut String, job: &JobSpec, mut calls: impl Iterator<Item = &'a WindowCall>) {
    if let Some((before, rest)) = message.split_once(ARGUMENT)
        && let Some((number, reason)) = rest.split_once(": ")
        && let Some(formula) = job.set.get(&format!("{ARGUMENT}{number}"))
        && let Some(call) = calls.find(|call| call.formulas().any(|own| own == formula))
    {
        let is_order = job.order_by.iter().any(|key| key.column == *formula)
            && !call.values.contains(formula)
            && !call.keys.contains(formula);
        *message = format!("{before}{:.80}: {reason}", if is_order { "--order-by" } else { &call.text });
    }
}

fn lookup_of(types: &Schema, on_error: OnError) -> Result<JobLookup, CompileError> {
    let schema = infer_types(TableFormat::Arrow, types, 0).map_err(|error| refuse(Code::BadReduction)(&error))?.schema;
    let keys = vec![LookupKey { column: ROW_COLUMN.into(), on: ROW_NUMBER.into() }];
    // A row whose window arguments failed must fail in the join too. With `OnError::Fail` that is unnecessary, because
    // such a row has already failed the job.
    let missing = if on_error == OnError::Fail { OnMissing::Null } else { OnMissing::Error };
    let table = LookupTable { schema, digest: String::new(), bytes: 0, path: None };
    Ok(JobLookup { table, join: LookupJoin { keys, missing, ..LookupJoin::default() } })
}
