//! The syntax of window functions, and the types of their values.

use super::totals::exact_aggregate;
use crate::error::CompileError;
use crate::row_number::{ROW_NUMBER, UNIQUE};
use arrow_schema::DataType;
use quipu_formula::FormulaType;
use quipu_reduce::{NamedResult, result_type, split_list};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, JobKind, JobSpec, Reduction, Scalar, SortKey};
use quipu_table::render::arrow_type;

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
    FillForward,
    RowNumber,
    Rank,
    DenseRank,
    Over,
    /// The internal function behind `unique`: true for the first row of each group. Formulas cannot call it.
    Unique,
}

impl WindowFunction {
    fn named(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "lag" => Self::Lag,
            "lead" => Self::Lead,
            "cumsum" | "moving_sum" => Self::Sum,
            "cummin" | "moving_min" => Self::Min,
            "cummax" | "moving_max" => Self::Max,
            "moving_mean" => Self::Mean,
            "fill_forward" => Self::FillForward,
            "row_number" => Self::RowNumber,
            "rank" => Self::Rank,
            "dense_rank" => Self::DenseRank,
            "over" => Self::Over,
            _ => return None,
        })
    }

    /// Returns the window function for `call`, which is the text of a call of `name`. Returns `None` if `name` is not a
    /// window function, and for [`ROW_NUMBER`] without keys, which needs no scan.
    pub(super) fn from_call(name: &str, call: &str) -> Option<Self> {
        let has_no_keys = call.get(..ROW_NUMBER.len()).is_some_and(|start| start.eq_ignore_ascii_case(ROW_NUMBER));
        if has_no_keys { None } else { Self::named(name) }
    }

    /// Returns whether the function is `rank` or `dense_rank`.
    pub(super) fn is_rank(self) -> bool {
        matches!(self, Self::Rank | Self::DenseRank)
    }
}

/// Whether a job has `unique`, or a formula whose text may call a window function.
pub(crate) fn has_window_call(spec: &JobSpec) -> bool {
    let has_call = |text: &str| {
        quipu_table::words(text).any(|word| {
            let call = &text[word.as_ptr().addr() - text.as_ptr().addr()..];
            // Accept `/` as well as `(` after the name, because a comment may come between the name and the
            // parenthesis.
            WindowFunction::from_call(word, call).is_some() && call[word.len()..].trim_start().starts_with(['(', '/'])
        })
    };
    !matches!(spec.kind, JobKind::Eval { .. })
        && (spec.unique.is_some() || spec.formulas().any(|text| text.contains('(') && has_call(text)))
}

/// A call of a window function.
#[derive(Clone, Debug, PartialEq)]
pub struct WindowCall {
    /// The source text of the call.
    pub text: String,
    /// The called function.
    pub function: WindowFunction,
    /// For `lag` and `lead`, the offset in rows. For other functions, the number of rows in the window, which ends at
    /// the current row.
    pub rows: usize,
    /// For a call of `over`, the aggregate to compute.
    pub reduction: Option<Reduction>,
    /// The argument formulas whose values the call reads. There are none if the call only counts rows, and two for an
    /// aggregate of two arguments.
    pub values: Vec<String>,
    /// The formulas of the call's group keys.
    pub keys: Vec<String>,
    /// The formulas that order the call's rows; empty for input order.
    pub order: Vec<SortKey>,
}

fn invalid(text: &str, problem: &str) -> CompileError {
    CompileError::Spec { code: Code::BadReduction, message: format!("{text:.80}: {problem}") }
}

impl WindowCall {
    /// Creates a call without arguments, whose window covers all earlier rows.
    pub fn new(text: &str, function: WindowFunction) -> Self {
        let (values, keys, order) = Default::default();
        Self { text: text.to_owned(), function, rows: usize::MAX, reduction: None, values, keys, order }
    }

    /// Creates the call that finds the first row for each value of `keys`.
    pub(super) fn unique(keys: Vec<String>) -> Result<Self, CompileError> {
        Self::new(UNIQUE, WindowFunction::Unique).with_keys(keys)
    }

    /// Parses the `text` of a call. The offset or window length may be an int literal or the name of one of the
    /// `bindings`.
    pub(super) fn parse(
        text: &str,
        function: WindowFunction,
        bindings: &[(String, Scalar)],
    ) -> Result<Self, CompileError> {
        use WindowFunction::{DenseRank, Lag, Lead, Over, Rank, RowNumber};
        let (name, list) = text.strip_suffix(')').and_then(|text| text.split_once('(')).unwrap_or_default();
        let is_shift = matches!(function, Lag | Lead);
        let (has_length, least) = (is_shift || name.to_ascii_lowercase().starts_with("moving"), usize::from(!is_shift));
        let usage = || {
            let advice = match function {
                RowNumber => "write row_number(), or row_number(KEY, ..) for each group".to_owned(),
                Over => {
                    "write over(AGGREGATE, KEY, ..) with one aggregate that gives one value, as in over(sum(x), region) \
                     or over(count(*), region)"
                        .to_owned()
                }
                _ if has_length => format!(
                    "write {name}(X, N), or {name}(X, N, KEY, ..) for each group, where N is an int literal or a --var of \
                     at least {least}"
                ),
                _ => format!("write {name}(X), or {name}(X, KEY, ..) for each group"),
            };
            invalid(text, &advice)
        };
        let mut call = Self::new(text, function);
        if function.is_rank() && list.trim().is_empty() {
            return Ok(call);
        }
        let mut arguments = split_list(list).map_err(|_| usage())?.into_iter().map(str::to_owned);
        if function != RowNumber {
            let first = arguments.next().ok_or_else(usage)?;
            match function {
                Rank | DenseRank => call.order.push(SortKey::parse(&first)),
                Over => {
                    let aggregate = exact_aggregate(&first).ok_or_else(usage)?;
                    call.values.extend(aggregate.counts_rows().then(|| "true".to_owned()));
                    call.values.extend(aggregate.formulas().cloned());
                    call.reduction = Some(aggregate.reduction);
                }
                _ => call.values.push(first),
            }
        }
        if has_length {
            let count = |text: String| match bindings.iter().find(|(name, _)| *name == text) {
                Some((_, Scalar::Int(count))) => usize::try_from(*count).ok(),
                _ => text.parse().ok(),
            };
            let rows = arguments.next().map_or(is_shift.then_some(1), count);
            call.rows = rows.filter(|rows| *rows >= least).ok_or_else(usage)?;
        }
        call.with_keys(arguments.collect())
    }

    fn with_keys(self, keys: Vec<String>) -> Result<Self, CompileError> {
        Self { keys, ..self }.without_constant_keys(&|key| quipu_formula::parse_literal(key).is_ok())
    }

    /// Rejects constant group keys. They may be a mistake by a user of SQL, where the third argument of `lag` is a
    /// default value.
    pub(super) fn without_constant_keys(self, is_constant: &dyn Fn(&str) -> bool) -> Result<Self, CompileError> {
        if let Some(key) = self.keys.iter().find(|key| is_constant(key)) {
            let remedy = if self.function.is_rank() {
                "write a direction as in rank(X:desc)"
            } else {
                "use coalesce(..) for a default"
            };
            let problem = format!("the group key {key:.20} is a constant; name a column without quotes, or {remedy}");
            return Err(invalid(&self.text, &problem));
        }
        Ok(self)
    }

    /// Returns all formulas that the call reads.
    pub fn formulas(&self) -> impl Iterator<Item = &String> {
        self.values.iter().chain(&self.keys).chain(self.order.iter().map(|key| &key.column))
    }

    /// Returns whether the call depends on the row order and has no order of its own.
    pub(super) fn needs_order(&self) -> bool {
        self.order.is_empty() && matches!(self.reduction, None | Some(Reduction::First | Reduction::Last))
    }

    /// Applies `order` to the call, if it [needs one](Self::needs_order).
    pub(super) fn ordered(self, order: &[SortKey]) -> Result<Self, CompileError> {
        if !self.needs_order() {
            return Ok(self);
        }
        if order.is_empty() && self.function.is_rank() {
            return Err(invalid(
                &self.text,
                "say what is ranked, as in rank(X) or rank(X:desc, KEY), or give --order-by",
            ));
        }
        if let Some(key) = order.iter().find(|key| quipu_formula::parse_literal(&key.column).is_ok()) {
            return Err(invalid(&self.text, &format!("the key {:.20} of --order-by is a constant", key.column)));
        }
        Ok(Self { order: order.to_vec(), ..self })
    }

    /// Returns the call's result type. `values` holds the types of the formulas in `self.values`, and `order` holds the
    /// types of those in `self.order`.
    pub(super) fn value_type(&self, values: &[FormulaType], order: &[FormulaType]) -> Result<DataType, CompileError> {
        use ColumnType::{Boolean, Date, Decimal, Float, Int, String, Timestamp};
        use WindowFunction::{Mean, Sum, Unique};
        let wrong = |problem: &str| CompileError::Spec {
            code: Code::WrongType,
            message: format!("{:.80}: {problem}", self.text),
        };
        let known = |ty: &FormulaType| {
            ty.in_groups().ok_or_else(|| {
                wrong("its argument is a tuple, or its type depends on the row; write float(..) or str(..) around it")
            })
        };
        order.iter().try_for_each(|ty| known(ty).map(drop))?;
        let values = values.iter().map(known).collect::<Result<Vec<_>, _>>()?;
        if values.contains(&Decimal(None)) && !matches!(self.reduction, Some(Reduction::Count | Reduction::Distinct)) {
            return Err(wrong("its decimal places depend on the row; write round(X, 2), or read it as decimal(2)"));
        }
        Ok(arrow_type(match (self.function, &self.reduction, values.first().copied()) {
            (_, Some(reduction), Some(ty)) => {
                let result = NamedResult { name: self.text.clone(), column: 0, reduction: reduction.clone() };
                let checked = values.iter().try_for_each(|ty| result.check_type(*ty));
                checked.map_err(|error| CompileError::Spec { code: error.code(), message: error.to_string() })?;
                result_type(reduction, ty)
            }
            (Sum | Mean, _, Some(String | Date | Timestamp)) => return Err(wrong("it takes numbers or booleans")),
            (Mean, ..) => Float,
            (Unique, ..) => Boolean,
            (Sum, _, Some(Boolean)) | (_, _, None) => Int,
            (_, _, Some(ty)) => ty,
        }))
    }
}
