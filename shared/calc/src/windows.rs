//! Window functions: calls such as `lag(x)` and `cumsum(x, region)`, which read other rows in row order.
//!
//! A [`WindowPass`] computes their arguments. The client scans those, and joins the values to the job as a lookup by row
//! number, whose headers are the texts of the calls. So the job's shards stay independent of each other.

use crate::error::CompileError;
use crate::program::JobProgram;
use quipu_formula::FormulaType;
use quipu_reduce::split_list;
use quipu_spec::error::Code;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobSpec, OnError, RowFormat, Scalar};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupKey, LookupTable, OnMissing};

pub use crate::row_number::{ROW_COLUMN, ROW_NUMBER, has_window_values, reads_row_number};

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
                    "{text:.80}: write {name}(X, N), or {name}(X, N, KEY, ..) for each group, where N is a constant int \
                     of at least {least}"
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
            (_, FormulaType::Any) => "its type depends on the row; write float(..) or str(..) around its argument",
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

/// A job that computes the arguments of window functions for another job.
#[derive(Clone, Debug)]
pub struct WindowPass {
    /// The job to run. Its Arrow output has the row number, then a column for each distinct formula of the calls.
    pub job: JobSpec,
    /// Each call, with the output columns of its formulas.
    pub calls: Vec<(WindowCall, Vec<usize>)>,
}

impl WindowPass {
    /// Completes `job`, which has the named formulas that the calls read.
    pub(crate) fn new(mut job: JobSpec, calls: Vec<WindowCall>, limits: &FormulaLimits) -> Result<Self, CompileError> {
        job.format = RowFormat::Arrow;
        job.name = Some("windows".into());
        job.select = vec![ROW_NUMBER.into()];
        let mut column = |text: &String| {
            job.select.iter().position(|name| job.set.get(name) == Some(text)).unwrap_or_else(|| {
                let name = format!("window argument {}", job.select.len());
                job.set.insert(name.clone(), text.clone());
                job.select.push(name);
                job.select.len() - 1
            })
        };
        let columns: Vec<Vec<usize>> =
            calls.iter().map(|call| call.formulas.iter().map(&mut column).collect()).collect();
        let types = JobProgram::compile(&job, limits, TierChoice::Auto)?.computed_types();
        calls.iter().zip(&columns).try_for_each(|(call, columns)| call.check_type(types[columns[0]]))?;
        Ok(Self { job, calls: calls.into_iter().zip(columns).collect() })
    }

    /// Joins the values of the calls to `spec`. The `table` has [`ROW_COLUMN`], and a column named like each call. Returns
    /// the name of the new lookup.
    pub fn bind(&self, spec: &mut JobSpec, table: LookupTable) -> String {
        let keys = vec![LookupKey { column: ROW_COLUMN.into(), on: ROW_NUMBER.into() }];
        // A row that this pass has skipped must be skipped by the job too.
        let missing = if spec.on_error == OnError::Skip { OnMissing::Error } else { OnMissing::Null };
        let mut names = (1..).map(|number| format!("_window{number}"));
        let name = names.find(|name| !spec.lookups.contains_key(name)).unwrap_or_default();
        spec.lookups
            .insert(name.clone(), JobLookup { table, join: LookupJoin { keys, missing, ..LookupJoin::default() } });
        name
    }
}

/// Whether the text of a formula has the name of a window function.
pub fn may_call_window(text: &str) -> bool {
    text.contains('(') && quipu_table::words(text).any(|word| WindowFunction::named(word).is_some())
}
