//! Window functions: calls such as `lag(x)` and `cumsum(x, region)`, which read other rows in row order.
//!
//! A [`WindowPass`] computes their arguments, and each of its [`WindowScan`]s turns those into values. A shard of the job
//! gets the values of its rows as a lookup by row number, whose headers are the texts of the calls.

use super::JobProgram;
use super::compile::refuse;
use crate::error::CompileError;
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use quipu_formula::FormulaType;
use quipu_reduce::split_list;
use quipu_spec::block::RowError;
use quipu_spec::error::Code;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobSpec, OnError, RowFormat, Scalar, TableFormat};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupKey, LookupTable, OnMissing};
use quipu_table::columnar::infer_types;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::row_number::ROW_COLUMN;
pub use crate::row_number::{ROW_NUMBER, reads_row_number};

/// The partitions of a scan with group keys, and so the most slots that work on it.
const PARTITIONS: u64 = 32;
const TEXT_BYTES_GUESS: usize = 256;
const ARGUMENT: &str = "window argument ";

/// What a window function computes from the rows of its window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "they are named like their functions")]
pub enum WindowFunction {
    Lag,
    Lead,
    Sum,
    Mean,
    Min,
    Max,
}

impl WindowFunction {
    pub(crate) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "lag" => Self::Lag,
            "lead" => Self::Lead,
            "cumsum" | "moving_sum" => Self::Sum,
            "cummin" | "moving_min" => Self::Min,
            "cummax" | "moving_max" => Self::Max,
            "moving_mean" => Self::Mean,
            _ => return None,
        })
    }
}

/// A call of a window function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowCall {
    /// As it is written.
    pub text: String,
    /// What it computes.
    pub function: WindowFunction,
    /// The offset of `lag` and `lead`, or else the length of the window, which ends at the current row.
    pub rows: usize,
    /// The formula of the values, then those of the group keys.
    pub formulas: Vec<String>,
}

impl WindowCall {
    /// Parses the `text` of a call. Its number of rows may be one of the `bindings`.
    pub(crate) fn parse(
        text: &str,
        function: WindowFunction,
        bindings: &[(String, Scalar)],
    ) -> Result<Self, CompileError> {
        let (name, list) = text.strip_suffix(')').and_then(|text| text.split_once('(')).unwrap_or_default();
        let is_cumulative = name.starts_with("cum");
        let is_shift = matches!(function, WindowFunction::Lag | WindowFunction::Lead);
        let least = usize::from(!is_shift);
        let invalid = || {
            let message = match is_cumulative {
                true => format!("{text:.80}: write {name}(X), or {name}(X, KEY, ..) for each group"),
                false => format!(
                    "{text:.80}: write {name}(X, N), or {name}(X, N, KEY, ..) for each group, where N is an int literal \
                     or a --var of at least {least}"
                ),
            };
            CompileError::Spec { code: Code::BadReduction, message }
        };
        let mut formulas: Vec<String> =
            split_list(list).map_err(|_| invalid())?.into_iter().map(|text| text.trim().to_owned()).collect();
        let count = |text: String| match bindings.iter().find(|(name, _)| *name == text) {
            Some((_, Scalar::Int(count))) => usize::try_from(*count).ok(),
            _ => text.parse().ok(),
        };
        let rows = match formulas.len() {
            0 => None,
            _ if is_cumulative => Some(usize::MAX),
            1 => is_shift.then_some(1),
            _ => count(formulas.remove(1)).filter(|rows| *rows >= least),
        };
        // A number is no key. In SQL, the third argument of `lag` is its default.
        if let Some(key) = formulas.iter().skip(1).find(|key| quipu_formula::parse_literal(key).is_ok()) {
            let message = format!(
                "{text:.80}: the group key {key:.20} is a constant; name a column without quotes, or use coalesce(..) for a default"
            );
            return Err(CompileError::Spec { code: Code::BadReduction, message });
        }
        let rows = rows.filter(|_| formulas.iter().all(|text| !text.is_empty())).ok_or_else(invalid)?;
        Ok(Self { text: text.to_owned(), function, rows, formulas })
    }

    fn check_type(&self, ty: FormulaType) -> Result<(), CompileError> {
        use ColumnType::{Date, Decimal, String, Timestamp};
        let problem = match (self.function, ty) {
            (_, FormulaType::Any) => {
                "its argument is a tuple, or its type depends on the row; write float(..) or str(..) around it"
            }
            (_, FormulaType::One(Decimal(None))) => {
                "its decimal places depend on the row; write round(X, 2), or read it as decimal(2)"
            }
            (WindowFunction::Sum | WindowFunction::Mean, FormulaType::One(String | Date | Timestamp)) => {
                "it takes numbers or booleans"
            }
            _ => return Ok(()),
        };
        Err(CompileError::Spec { code: Code::WrongType, message: format!("{:.80}: {problem}", self.text) })
    }
}

/// The calls whose arguments read no other window function, except those of earlier passes.
#[derive(Debug)]
pub struct WindowPass {
    /// Its Arrow output has the row number, then a column for each distinct formula of the calls.
    pub arguments: JobProgram,
    /// In the order of their partitions.
    pub scans: Vec<WindowScan>,
}

/// The calls of a pass that have the same group keys, and read the rows in the same direction.
#[derive(Debug)]
pub struct WindowScan {
    /// The name of its lookup.
    pub name: String,
    /// The join of its values. The table has a schema, but no bytes.
    pub lookup: JobLookup,
    /// The columns of the arguments that it reads: the row number, a value for each call, then the keys.
    pub columns: Vec<usize>,
    /// Its calls.
    pub calls: Vec<WindowCall>,
    /// The types of the row number, and of the value of each call.
    pub types: SchemaRef,
    /// Whether it reads the last row first, which turns `lead` into `lag`.
    pub is_reversed: bool,
    /// Its units in the scan stage. All rows of a group are in one.
    pub partitions: Range<u64>,
}

impl WindowPass {
    /// Compiles the arguments of `calls`. The `job` has the named formulas that they read.
    pub(super) fn new(
        mut job: JobSpec,
        calls: Vec<WindowCall>,
        limits: &FormulaLimits,
        tier: TierChoice,
    ) -> Result<Self, CompileError> {
        (job.format, job.exact, job.select) = (RowFormat::Arrow, false, vec![ROW_NUMBER.into()]);
        let mut column = |text: &String| {
            job.select.iter().position(|name| job.set.get(name) == Some(text)).unwrap_or_else(|| {
                let name = format!("{ARGUMENT}{}", job.select.len());
                job.set.insert(name.clone(), text.clone());
                job.select.push(name);
                job.select.len() - 1
            })
        };
        let mut alike: BTreeMap<(Vec<usize>, bool), Vec<_>> = BTreeMap::new();
        for call in calls {
            let (value, keys) = (column(&call.formulas[0]), call.formulas[1..].iter().map(&mut column).collect());
            alike.entry((keys, call.function == WindowFunction::Lead)).or_default().push((call, value));
        }
        let mut arguments = JobProgram::compile_bound(&job, limits, tier);
        if let Err(CompileError::Formula { error, .. }) = &mut arguments {
            name_call(&mut error.message, &job, alike.values().flatten().map(|(call, _)| call));
        }
        let mut pass = Self { arguments: arguments?, scans: Vec::new() };
        let names = (1..).map(|number| format!("_window{number}")).filter(|name| !job.lookups.contains_key(name));
        for (((keys, is_reversed), calls), name) in alike.into_iter().zip(names) {
            let (types, first) = (pass.value_types(&calls)?, pass.partitions());
            pass.scans.push(WindowScan {
                name,
                lookup: lookup_of(&types, job.on_error)?,
                partitions: first..first + if keys.is_empty() { 1 } else { PARTITIONS },
                columns: [0].into_iter().chain(calls.iter().map(|(_, value)| *value)).chain(keys).collect(),
                calls: calls.into_iter().map(|(call, _)| call).collect(),
                types: Arc::new(types),
                is_reversed,
            });
        }
        Ok(pass)
    }

    fn value_types(&self, calls: &[(WindowCall, usize)]) -> Result<Schema, CompileError> {
        let (computed, arguments) = (self.arguments.computed_types(), self.argument_types());
        let mut fields = vec![Field::new(ROW_COLUMN, DataType::Int64, true)];
        for (call, value) in calls {
            call.check_type(computed[*value])?;
            let ty = match (call.function, arguments.field(*value).data_type()) {
                (WindowFunction::Mean, _) => DataType::Float64,
                (WindowFunction::Sum, DataType::Boolean) => DataType::Int64,
                (_, ty) => ty.clone(),
            };
            fields.push(Field::new(&call.text, ty, true));
        }
        Ok(Schema::new(fields))
    }

    /// The column types of the output of [`Self::arguments`].
    pub fn argument_types(&self) -> SchemaRef {
        self.arguments.output_types().cloned().unwrap_or_else(|| Arc::new(Schema::empty()))
    }

    /// The expected bytes of the values of one row.
    pub fn row_bytes(&self) -> u64 {
        let fields = self.scans.iter().flat_map(|scan| scan.types.fields());
        fields.map(|field| field.data_type().primitive_width().unwrap_or(TEXT_BYTES_GUESS) as u64).sum()
    }

    /// The units of its scan stage.
    pub fn partitions(&self) -> u64 {
        self.scans.last().map_or(0, |scan| scan.partitions.end)
    }

    /// Makes an error of [`Self::arguments`] name its call.
    pub fn name_call(&self, error: &mut RowError) {
        name_call(&mut error.message, &self.arguments.spec, self.scans.iter().flat_map(|scan| &scan.calls));
    }
}

/// Replaces the internal name of an argument of `job` with the text of its call.
fn name_call<'a>(message: &mut String, job: &JobSpec, mut calls: impl Iterator<Item = &'a WindowCall>) {
    if let Some((before, rest)) = message.split_once(ARGUMENT)
        && let Some((number, reason)) = rest.split_once(": ")
        && let Some(formula) = job.set.get(&format!("{ARGUMENT}{number}"))
        && let Some(call) = calls.find(|call| call.formulas.contains(formula))
    {
        *message = format!("{before}{:.80}: {reason}", call.text);
    }
}

fn lookup_of(types: &Schema, on_error: OnError) -> Result<JobLookup, CompileError> {
    let schema = infer_types(TableFormat::Arrow, types, 0).map_err(|error| refuse(Code::BadReduction)(&error))?.schema;
    let keys = vec![LookupKey { column: ROW_COLUMN.into(), on: ROW_NUMBER.into() }];
    // The join fails the rows whose arguments have failed, unless the first of them has ended the job.
    let missing = if on_error == OnError::Fail { OnMissing::Null } else { OnMissing::Error };
    let table = LookupTable { schema, digest: String::new(), bytes: 0, path: None };
    Ok(JobLookup { table, join: LookupJoin { keys, missing, ..LookupJoin::default() } })
}

/// Whether the text of a formula has the name of a window function.
pub(super) fn may_call_window(text: &str) -> bool {
    text.contains('(') && quipu_table::words(text).any(|word| WindowFunction::named(word).is_some())
}
