//! The JSON form of a request, and the two ways to read it.
//!
//! Serde keeps the text of the values until the formulas and types are known, and explains errors.
//! [`EvalRequest::from_valid_json`] parses the values in the first pass, and again only if a later member changes them.

use super::cursor::{BodyCursor, END};
use super::declared::split_types;
use super::flatten::{ValueReader, WrittenValues};
use super::{EvalRequest, EvalRequestError, EvalSubject, Evaluation, Numbers};
use quipu_spec::access::Namespace;
use quipu_spec::job::{SymbolPolicy, VariableType};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;

/// The members that are present determine the request's [`EvalSubject`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EvalBody<'j> {
    formula: Option<String>,
    columns: Option<WrittenValues<'j>>,
    evaluations: Option<Vec<EvaluationBody<'j>>>,
    #[serde(default, deserialize_with = "present")]
    variables: Option<WrittenValues<'j>>,
    #[serde(default)]
    types: BTreeMap<String, VariableType>,
    #[serde(default)]
    numbers: Numbers,
    #[serde(default)]
    symbols: SymbolPolicy,
    #[serde(default)]
    cache: bool,
    #[serde(default)]
    strict: bool,
    #[serde(default)]
    namespace: Namespace,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EvaluationBody<'j> {
    formula: String,
    #[serde(default, deserialize_with = "present")]
    variables: Option<WrittenValues<'j>>,
}

/// Reads a member for which null does not mean absent.
pub(super) fn present<'de, D: Deserializer<'de>>(d: D) -> Result<Option<WrittenValues<'static>>, D::Error> {
    Deserialize::deserialize(d).map(Some)
}

impl TryFrom<EvalBody<'_>> for EvalRequest {
    type Error = EvalRequestError;

    fn try_from(body: EvalBody<'_>) -> Result<Self, Self::Error> {
        let EvalBody {
            formula,
            columns,
            evaluations,
            variables,
            types,
            numbers,
            mut symbols,
            cache,
            strict,
            namespace,
        } = body;
        let types = split_types(types, &mut symbols);
        let reader = ValueReader::new(&types, &symbols, evaluations.as_ref().map_or(1, Vec::len));
        let evaluation = |EvaluationBody { formula, variables }| {
            reader.variables(variables, &[&formula]).map(|variables| Evaluation { formula, variables })
        };
        let subject = match (formula, columns, evaluations) {
            (Some(formula), None, None) => EvalSubject::One(formula),
            (Some(formula), Some(columns), None) => {
                let columns = reader.columns(columns, &formula)?;
                EvalSubject::rows(formula, columns)?
            }
            (None, None, Some(all)) => EvalSubject::Many(all.into_iter().map(evaluation).collect::<Result<_, _>>()?),
            _ => return Err(EvalRequestError::Subject),
        };
        let variables = match &subject {
            EvalSubject::One(formula) | EvalSubject::Rows(formula, _) => reader.variables(variables, &[formula]),
            EvalSubject::Many(_) => reader.variables(variables, &Vec::from_iter(subject.formulas())),
        }?;
        let mut request = Self { subject, variables, absent: Vec::new(), symbols, cache, strict, namespace };
        request.apply_types(numbers, &types)?;
        Ok(request)
    }
}

impl EvalRequest {
    /// Returns the request that deserialising `json` gives, but faster. Returns `None` for every error, and for rare
    /// forms such as a null in place of a member.
    #[doc(hidden)]
    pub fn from_valid_json(json: &[u8]) -> Option<Self> {
        let cursor = &mut BodyCursor::new(std::str::from_utf8(json).ok()?);
        let (mut formula, mut columns, mut evaluations, mut variables, mut types) = (None, None, None, None, None);
        let (mut numbers, mut symbols, mut cache, mut strict, mut namespace) = (None, None, None, None, None);
        let mut has_more = cursor.begin(b'{', b'}')?;
        while has_more {
            match &*cursor.name()? {
                "formula" => set_once(&mut formula, cursor.string()),
                "columns" => set_once(&mut columns, WrittenValues::parse(cursor, formula.as_deref())),
                "evaluations" => set_once(&mut evaluations, read_evaluations(cursor)),
                "variables" => set_once(&mut variables, WrittenValues::parse(cursor, formula.as_deref())),
                "types" => set_once(&mut types, cursor.deserialize()),
                "numbers" => set_once(&mut numbers, cursor.deserialize()),
                "symbols" => set_once(&mut symbols, cursor.deserialize()),
                "cache" => set_once(&mut cache, cursor.deserialize()),
                "strict" => set_once(&mut strict, cursor.deserialize()),
                "namespace" => set_once(&mut namespace, cursor.deserialize()),
                _ => None,
            }?;
            has_more = cursor.has_more(b'}')?;
        }
        if cursor.peek() != END {
            return None;
        }
        let body = EvalBody {
            formula: formula.map(String::from),
            columns,
            evaluations,
            variables,
            types: types.unwrap_or_default(),
            numbers: numbers.unwrap_or_default(),
            symbols: symbols.unwrap_or_default(),
            cache: cache.unwrap_or_default(),
            strict: strict.unwrap_or_default(),
            namespace: namespace.unwrap_or_default(),
        };
        body.try_into().ok()
    }
}

fn read_evaluations<'j>(cursor: &mut BodyCursor<'j>) -> Option<Vec<EvaluationBody<'j>>> {
    let mut evaluations = Vec::new();
    let mut has_more = cursor.begin(b'[', b']')?;
    while has_more {
        let (mut formula, mut variables) = (None, None);
        let mut has_member = cursor.begin(b'{', b'}')?;
        while has_member {
            match &*cursor.name()? {
                "formula" => set_once(&mut formula, cursor.string()),
                "variables" => set_once(&mut variables, WrittenValues::parse(cursor, formula.as_deref())),
                _ => None,
            }?;
            has_member = cursor.has_more(b'}')?;
        }
        evaluations.push(EvaluationBody { formula: formula?.into(), variables });
        has_more = cursor.has_more(b']')?;
    }
    Some(evaluations)
}

fn set_once<T>(member: &mut Option<T>, value: Option<T>) -> Option<()> {
    member.replace(value?).is_none().then_some(())
}
