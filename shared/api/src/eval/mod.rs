//! Requests and responses of synchronous evaluation, for HTTP and gRPC.
//!
//! Output values have the format of `quipu eval -O json`. Input values are plain JSON: a number without a decimal point or
//! an exponent is an int, any other number is a float, an array is a tuple, and null is the empty value. For values that
//! JSON or a client's encoder cannot express (JavaScript writes `2.0` as `2`), a request uses the tagged form of [`Scalar`],
//! such as `{"float": 2}` or `{"float": "NaN"}`, or declares the types of its variables ([`declared`]).
//!
//! The formulas and types in the [`body`] of a request decide how its values are read: [`document`] parses what the
//! formulas [mention](mentions), [`flatten`] names it, and [`implied`] adds what is absent.

mod body;
mod check;
mod cursor;
mod declared;
mod document;
mod evaluated;
mod flatten;
mod implied;
mod mentions;
mod schema;
#[cfg(test)]
mod tests;
mod value;

pub use check::{CheckAnswer, CheckRequest, CheckedColumn, CheckedError, FunctionList};
pub use declared::Numbers;
pub use evaluated::{EvalNote, Evaluated};
pub use schema::EvalAnswer;

use quipu_calc::render::EvalFailure;
use quipu_calc::table::VARIABLE_BYTES_MAX;
use quipu_spec::access::Namespace;
use quipu_spec::job::{Scalar, SymbolPolicy};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Maximum number of variables in one evaluation. Each is looked up by name, and listed in messages.
pub const VARIABLES_MAX: usize = 1_000;

/// The prefix of the message of [`EvalRequestError::Syntax`]. It identifies the error, because serde keeps only the
/// text.
pub const INVALID_VALUES: &str = "invalid JSON in `variables` or `columns`";

/// The value of a formula, or why it has none.
pub type Outcome = Result<Scalar, EvalFailure>;

/// Formulas to evaluate synchronously: the body of `POST /v1/eval`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "body::EvalBody<'static>", into = "SentBody")]
pub struct EvalRequest {
    pub subject: EvalSubject,
    /// Variables shared by all evaluations. An evaluation's own variables take precedence.
    pub variables: Variables,
    /// The shared variables that are null because they are declared but not given, which [`Self::declare`] finds. A
    /// formula that cannot have a value without one of them reports it as unknown.
    pub absent: Vec<String>,
    /// The symbols that the formulas may use.
    pub symbols: SymbolPolicy,
    /// Whether values may be cached for the next request with the same formula and variables, which helps if formulas
    /// are slow.
    pub cache: bool,
    /// Whether a formula that has a warning fails with `formula_warning`.
    pub strict: bool,
    /// The namespace whose rules apply, as for a job.
    pub namespace: Namespace,
}

/// Why the members of a request do not make an [`EvalRequest`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalRequestError {
    #[error("give `formula`, or `formula` and `columns`, or `evaluations`")]
    Subject,
    #[error("`columns` names no column")]
    NoColumns,
    #[error("`columns` are not all of one length")]
    UnequalColumns,
    /// A value does not have its declared type. `given` describes the value.
    #[error("the variable {name:?} must be {wanted}, but is {given}")]
    WrongType { name: String, wanted: &'static str, given: String },
    /// An error in one row of the columns, counted from 1.
    #[error("the row at index {}: {error}", .row.saturating_sub(1))]
    InRow { row: usize, error: Box<EvalRequestError> },
    #[error("`variables` and `columns` must each be an object of names and values")]
    NoObject,
    /// The values have JSON that can be skipped but not parsed, such as the number `1e999`.
    #[error("{INVALID_VALUES}: {0}")]
    Syntax(&'static str),
    #[error("the variable {name:?} has an invalid tagged value: {reason}")]
    Tagged { name: String, reason: String },
    #[error("{0:?} is given twice")]
    Repeated(String),
    #[error("the column {0:?} must be an array of values")]
    NoArray(String),
    #[error("the column {0:?} has objects: a formula can only read their members")]
    ReadsObject(String),
    #[error("more than {VARIABLES_MAX} names, or one of over {VARIABLE_BYTES_MAX} bytes")]
    TooManyNames,
    #[error("the values are nested too deeply, or the objects of a list have too few members in common")]
    TooComplex,
}

/// The formulas of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum EvalSubject {
    One(String),
    /// One formula, evaluated for each row of equally long columns.
    Rows(String, Vec<(String, Vec<Scalar>)>),
    Many(Vec<Evaluation>),
}

impl EvalSubject {
    pub fn formulas(&self) -> impl Iterator<Item = &str> {
        let (one, several) = match self {
            Self::One(formula) | Self::Rows(formula, _) => (Some(formula), &[][..]),
            Self::Many(evaluations) => (None, evaluations.as_slice()),
        };
        one.into_iter().chain(several.iter().map(|one| &one.formula)).map(String::as_str)
    }

    /// Creates [`Self::Rows`]. Fails if there is no column, or if the columns differ in length.
    pub fn rows(formula: String, columns: Vec<(String, Vec<Scalar>)>) -> Result<Self, EvalRequestError> {
        let rows = columns.first().map(|(_, values)| values.len());
        let Some(rows) = rows else { return Err(EvalRequestError::NoColumns) };
        if columns.iter().any(|(_, values)| values.len() != rows) {
            return Err(EvalRequestError::UnequalColumns);
        }
        Ok(Self::Rows(formula, columns))
    }
}

/// One formula of several.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Evaluation {
    /// The formula.
    pub formula: String,
    /// The formula's variables.
    #[serde(default, skip_serializing_if = "Variables::is_empty")]
    pub variables: Variables,
}

/// Variables with their values, in their given order; no name occurs twice.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Variables(pub Vec<(String, Scalar)>);

impl Variables {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl EvalRequest {
    pub fn one(formula: impl Into<String>, variables: Variables) -> Self {
        Self {
            subject: EvalSubject::One(formula.into()),
            variables,
            absent: Vec::new(),
            symbols: SymbolPolicy::default(),
            cache: false,
            strict: false,
            namespace: Namespace::default(),
        }
    }

    pub fn evaluations(&self) -> usize {
        match &self.subject {
            EvalSubject::One(_) => 1,
            EvalSubject::Rows(_, columns) => columns.first().map_or(0, |(_, values)| values.len()),
            EvalSubject::Many(evaluations) => evaluations.len(),
        }
    }
}

/// The JSON form of a request whose values already have their declared types.
#[derive(Serialize)]
struct SentBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    formula: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    columns: Option<value::Columns>,
    #[serde(skip_serializing_if = "Option::is_none")]
    evaluations: Option<Vec<Evaluation>>,
    #[serde(skip_serializing_if = "Variables::is_empty")]
    variables: Variables,
    symbols: SymbolPolicy,
    cache: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    strict: bool,
    #[serde(skip_serializing_if = "Namespace::is_default")]
    namespace: Namespace,
}

impl From<EvalRequest> for SentBody {
    fn from(request: EvalRequest) -> Self {
        let EvalRequest { subject, variables, absent: _, symbols, cache, strict, namespace } = request;
        let (formula, columns, evaluations) = match subject {
            EvalSubject::One(formula) => (Some(formula), None, None),
            EvalSubject::Rows(formula, columns) => (Some(formula), Some(value::Columns(columns)), None),
            EvalSubject::Many(evaluations) => (None, None, Some(evaluations)),
        };
        Self { formula, columns, evaluations, variables, symbols, cache, strict, namespace }
    }
}
