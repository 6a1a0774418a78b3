//! Converts the JSON values of a request to the types that the request declares.

use super::{EvalRequest, EvalRequestError, EvalSubject, Variables};
use quipu_calc::formula;
use quipu_spec::job::{ColumnType, Scalar};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// How numbers of a request are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Numbers {
    /// Numbers without a decimal point or an exponent are ints, and all others are floats.
    #[default]
    Written,
    /// All numbers are floats. This suits JavaScript, which writes 8.0 as 8.
    Float,
}

impl EvalRequest {
    /// Converts each value to the type that the request's symbols declare for it, if it can have that type. In a column
    /// without a declared type, ints among floats become floats. This must precede evaluation.
    pub fn declare(&mut self) {
        let Self { subject, variables, symbols, .. } = self;
        formula::declare(&mut variables.0, symbols);
        match subject {
            EvalSubject::One(_) => {}
            EvalSubject::Many(evaluations) => {
                for one in evaluations {
                    formula::declare(&mut one.variables.0, symbols);
                }
            }
            EvalSubject::Rows(_, columns) => {
                for (name, values) in columns {
                    let declared = symbols.vars_only.iter().flatten().find(|(known, _)| known == name);
                    let declared = declared.and_then(|(_, ty)| *ty);
                    let is_float = |value: &Scalar| matches!(value, Scalar::Float(_));
                    if let Some(ty) = declared {
                        values.iter_mut().for_each(|value| formula::become_type(value, ty));
                    } else if values.iter().any(is_float) {
                        values.iter_mut().for_each(as_float);
                    }
                }
            }
        }
    }

    /// [`Self::apply_types`] with a string error, kept for compatibility with an earlier release.
    #[doc(hidden)]
    pub fn convert(&mut self, numbers: Numbers, types: &BTreeMap<String, ColumnType>) -> Result<(), String> {
        self.apply_types(numbers, types).map_err(|error| error.to_string())
    }

    /// Converts values according to the request's `numbers` and `types` members. Fails if a value cannot have its type.
    pub fn apply_types(
        &mut self,
        numbers: Numbers,
        types: &BTreeMap<String, ColumnType>,
    ) -> Result<(), EvalRequestError> {
        if numbers == Numbers::Written && types.is_empty() {
            return Ok(());
        }
        let typed = self.symbols.vars_only.iter().flatten().filter(|(_, ty)| ty.is_some());
        let declared: BTreeSet<&str> = typed.map(|(name, _)| name.as_str()).collect();
        let one = |name: &str, value: &mut Scalar| {
            let wanted = types.get(name).copied();
            if wanted.map_or(numbers == Numbers::Float && !declared.contains(name), |ty| ty == ColumnType::Float) {
                as_float(value);
            } else if let Some(wanted) = wanted {
                formula::become_type(value, wanted);
            }
            match (wanted, value.column_type()) {
                (Some(wanted), Some(given)) if !wanted.takes(given) => {
                    let text = if let Scalar::String(text) = value {
                        format!(" {:?}", format!("{text:.40}"))
                    } else {
                        String::new()
                    };
                    Err(wrong_type(name, wanted, format!("{}{text}", given.name())))
                }
                (Some(wanted), None) if *value != Scalar::Empty => Err(wrong_type(name, wanted, "a tuple".to_owned())),
                _ => Ok(()),
            }
        };
        let all = |variables: &mut Variables| variables.0.iter_mut().try_for_each(|(name, value)| one(name, value));
        all(&mut self.variables)?;
        match &mut self.subject {
            EvalSubject::One(_) => Ok(()),
            EvalSubject::Many(evaluations) => evaluations.iter_mut().try_for_each(|own| all(&mut own.variables)),
            EvalSubject::Rows(_, columns) => columns.iter_mut().try_for_each(|(name, values)| {
                let in_row = |(value, row)| {
                    one(name, value).map_err(|error| EvalRequestError::InRow { row, error: Box::new(error) })
                };
                values.iter_mut().zip(1_usize..).try_for_each(in_row)
            }),
        }
    }
}

fn wrong_type(name: &str, wanted: ColumnType, given: String) -> EvalRequestError {
    EvalRequestError::WrongType { name: name.to_owned(), wanted: wanted.name(), given }
}

fn as_float(value: &mut Scalar) {
    if let Scalar::Int(int) = value {
        *value = Scalar::Float(*int as f64);
    }
}
