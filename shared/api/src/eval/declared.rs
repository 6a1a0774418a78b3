//! Converts the JSON values of a request to the types that the request declares.

use super::{EvalRequest, EvalRequestError, EvalSubject, Variables};
use quipu_calc::formula;
use quipu_spec::job::{ColumnType, Scalar, SymbolPolicy, VariableType};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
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
    /// without a declared type, ints among floats become floats. Absent variables get the values that the request
    /// implies, and its lists are added to the symbols. This must precede evaluation.
    pub fn declare(&mut self) {
        self.add_absent(&BTreeMap::new());
        self.infer_lists();
        let Self { subject, variables, symbols, .. } = self;
        let types = declared_types(symbols);
        let convert = |variables: &mut Variables| {
            for (name, value) in &mut variables.0 {
                if let Some(ty) = types.get(name.as_str()) {
                    formula::become_type(value, *ty);
                }
            }
        };
        convert(variables);
        match subject {
            EvalSubject::One(_) => {}
            EvalSubject::Many(evaluations) => evaluations.iter_mut().for_each(|one| convert(&mut one.variables)),
            EvalSubject::Rows(_, columns) => {
                for (name, values) in columns {
                    if let Some(ty) = types.get(name.as_str()) {
                        let others = values.iter_mut().filter(|value| !has_type(value, Some(*ty)));
                        others.for_each(|value| formula::become_type(value, *ty));
                    } else if values.iter().any(|value| matches!(value, Scalar::Float(_))) {
                        values.iter_mut().filter(|value| matches!(value, Scalar::Int(_))).for_each(as_float);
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
        self.add_absent(types);
        let declared = (numbers == Numbers::Float).then(|| declared_types(&self.symbols));
        // A variable's type, and whether its ints become floats.
        let target = |name: &str| match types.get(name) {
            Some(ty) => (Some(*ty), *ty == ColumnType::Float),
            None => (None, declared.as_ref().is_some_and(|declared| !declared.contains_key(name))),
        };
        let one = |name: &str, (wanted, is_float): (Option<ColumnType>, bool), value: &mut Scalar| {
            if is_float {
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
                (Some(wanted), None) if *value != Scalar::Empty => {
                    Err(wrong_type(name, wanted, format!("a tuple: declare a list as list({})", wanted.name())))
                }
                _ => Ok(()),
            }
        };
        let all = |variables: &mut Variables| {
            variables.0.iter_mut().try_for_each(|(name, value)| one(name, target(name), value))
        };
        all(&mut self.variables)?;
        match &mut self.subject {
            EvalSubject::One(_) => Ok(()),
            EvalSubject::Many(evaluations) => evaluations.iter_mut().try_for_each(|own| all(&mut own.variables)),
            EvalSubject::Rows(_, columns) => columns.iter_mut().try_for_each(|(name, values)| {
                let target = target(name);
                if target == (None, false) {
                    return Ok(());
                }
                let others = values.iter_mut().zip(1_usize..).filter(|(value, _)| !has_type(value, target.0));
                for (value, row) in others {
                    one(name, target, value)
                        .map_err(|error| EvalRequestError::InRow { row, error: Box::new(error) })?;
                }
                Ok(())
            }),
        }
    }
}

/// Returns whether a value already has the type `ty`. This test is faster than attempting a conversion.
fn has_type(value: &Scalar, ty: Option<ColumnType>) -> bool {
    ty.is_some() && value.column_type() == ty
}

fn wrong_type(name: &str, wanted: ColumnType, given: String) -> EvalRequestError {
    EvalRequestError::WrongType { name: name.to_owned(), wanted: wanted.name(), given }
}

/// Moves the lists among `types` to `symbols`, and returns the other types.
pub(super) fn split_types(
    types: BTreeMap<String, VariableType>,
    symbols: &mut SymbolPolicy,
) -> BTreeMap<String, ColumnType> {
    types.into_iter().filter_map(|(name, ty)| symbols.declare_if_list(&name, ty).map(|ty| (name, ty))).collect()
}

/// Returns the types that `symbols` declare for variables, or for their elements.
fn declared_types(symbols: &SymbolPolicy) -> BTreeMap<&str, ColumnType> {
    let allowed = symbols.vars_only.iter().flatten().filter_map(|(name, ty)| Some((name.as_str(), (*ty)?)));
    allowed.chain(symbols.lists.iter().filter_map(|list| Some((list.name.as_str(), list.element?)))).collect()
}

fn as_float(value: &mut Scalar) {
    match value {
        Scalar::Int(int) => *value = Scalar::Float(*int as f64),
        Scalar::Tuple(elements) => elements.iter_mut().for_each(as_float),
        _ => {}
    }
}
