//! Parses the parameters of a function's signature, and matches the types of arguments against them.
//!
//! Parameters are written as in `x: number, places: int = 0`, or without names as in `number, int?`. `..` repeats the
//! parameter before it. A type is that of a column, `number`, `scalar`, `any`, `tuple` or `pair`. `or` joins types, and
//! `of` precedes the types of elements.

use crate::type_set::{ElementTypes, TypeSet, ValueShape};
use quipu_spec::job::ColumnType;

/// The values that a parameter accepts, or that a function returns.
#[derive(Clone, Copy, Debug, Default)]
pub struct ParameterType {
    /// The types of the value.
    pub types: TypeSet,
    /// The types of a tuple's elements, if they are restricted.
    pub elements: Option<TypeSet>,
    is_pair: bool,
}

impl ParameterType {
    /// Parses one parameter, or a result type.
    pub fn parse(text: &str) -> Self {
        let mut parsed = Self::default();
        for word in text.trim_end_matches('?').split_ascii_whitespace().take_while(|word| *word != "=") {
            parsed.is_pair |= word == "pair";
            let named = match word {
                "or" => continue,
                "of" => {
                    parsed.elements = Some(TypeSet::NONE);
                    continue;
                }
                _ if word.ends_with(':') => continue,
                "number" => TypeSet::NUMBER,
                "scalar" => TypeSet::SCALAR,
                "tuple" | "pair" => TypeSet::TUPLE,
                _ => TypeSet::from_column(ColumnType::ALL.into_iter().find(|ty| ty.name() == word)),
            };
            let types = parsed.elements.as_mut().unwrap_or(&mut parsed.types);
            *types = *types | named;
        }
        parsed
    }

    fn fault(self, given: &ValueShape, is_wrong: TypeTest) -> Option<ArgumentFault> {
        if is_wrong(given.types, self.types) {
            return Some(ArgumentFault::Type { wanted: self.types, given: given.types });
        }
        if self.is_pair && matches!(&given.elements, ElementTypes::Each(each) if each.len() != 2) {
            return Some(ArgumentFault::NoPair);
        }
        let wanted = self.elements?;
        let given = *given.elements.sets().iter().find(|given| is_wrong(**given, wanted))?;
        Some(ArgumentFault::Element { wanted, given })
    }
}

/// Takes the actual and the expected types, and returns whether they conflict.
pub type TypeTest = fn(TypeSet, TypeSet) -> bool;

/// Why a parameter does not accept an argument.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the fields are the types of the parameter and of the argument")]
pub enum ArgumentFault {
    /// The argument has a wrong type.
    Type { wanted: TypeSet, given: TypeSet },
    /// An element of the argument has a wrong type.
    Element { wanted: TypeSet, given: TypeSet },
    /// The argument is a tuple, but does not have exactly two elements.
    NoPair,
}

/// One overload of a function: a list of parameters with which it can be called.
#[derive(Clone, Debug, Default)]
pub struct CallForm {
    parameters: Vec<ParameterType>,
    required: usize,
    /// The index of the parameter that takes any further arguments.
    repeated: Option<usize>,
}

impl CallForm {
    /// Parses a list of parameters.
    pub fn parse(parameters: &str) -> Self {
        let mut form = Self::default();
        for text in parameters.split(',') {
            if text.ends_with("..") {
                form.repeated = form.parameters.len().checked_sub(1);
            } else {
                form.required += usize::from(!text.contains(['=', '?']));
                form.parameters.push(ParameterType::parse(text));
            }
        }
        form
    }

    /// Creates a form with one required parameter for each of `types`.
    pub fn from_types(types: &[TypeSet]) -> Self {
        let parameters = types.iter().map(|&types| ParameterType { types, ..ParameterType::default() }).collect();
        Self { parameters, required: types.len(), repeated: None }
    }

    /// Returns the minimum number of arguments of this signature.
    pub fn required(&self) -> usize {
        self.required
    }

    fn takes(&self, count: usize) -> bool {
        count >= self.required && (self.repeated.is_some() || count <= self.parameters.len())
    }

    fn first_fault(&self, arguments: &[ValueShape], is_wrong: TypeTest) -> Option<(usize, ArgumentFault)> {
        let further = arguments.len().saturating_sub(self.parameters.len());
        arguments.iter().enumerate().find_map(|(index, argument)| {
            let repeats = self.repeated.map_or(0, |repeated| index.saturating_sub(repeated).min(further));
            Some((index, self.parameters[index - repeats].fault(argument, is_wrong)?))
        })
    }
}

/// Returns the index of the first argument that rules out all remaining forms, and the reason. Returns `None` if a form
/// accepts all arguments, or if no form takes this number of arguments.
pub fn find_fault(forms: &[CallForm], arguments: &[ValueShape], is_wrong: TypeTest) -> Option<(usize, ArgumentFault)> {
    let mut last: Option<(usize, ArgumentFault)> = None;
    for form in forms.iter().filter(|form| form.takes(arguments.len())) {
        let (index, fault) = form.first_fault(arguments, is_wrong)?;
        match (&mut last, fault) {
            (Some((at, ArgumentFault::Type { wanted, .. })), ArgumentFault::Type { wanted: more, .. })
                if *at == index =>
            {
                *wanted = *wanted | more;
            }
            (Some((at, _)), _) if *at >= index => {}
            _ => last = Some((index, fault)),
        }
    }
    last
}

impl ArgumentFault {
    /// Returns the message for the argument at `index`, in a call of `name` with `count` arguments.
    pub fn message(self, name: &str, index: usize, count: usize) -> String {
        let position = if count > 1 { format!(" as argument {}", index + 1) } else { String::new() };
        match self {
            Self::Type { wanted, given } => {
                let hint = conversion(wanted, given).map(|function| format!(": convert it with {function}(..)"));
                format!(
                    "{name} takes {}{position}, not {}{}",
                    wanted.describe(),
                    given.describe(),
                    hint.unwrap_or_default()
                )
            }
            Self::Element { wanted, given } => {
                format!(
                    "{name} takes a tuple{position} in which each element is {}, not {}",
                    wanted.describe(),
                    given.describe()
                )
            }
            Self::NoPair => format!("{name} takes a pair such as (1, 2.5){position}"),
        }
    }
}

/// Returns the function that converts the `given` types to one that is `wanted`.
fn conversion(wanted: TypeSet, given: TypeSet) -> Option<&'static str> {
    let (plain, times) = (TypeSet::NUMBER | TypeSet::BOOLEAN | TypeSet::STRING, TypeSet::MOMENT | TypeSet::STRING);
    let functions = [
        ("float", plain, TypeSet::FLOAT),
        ("int", plain, TypeSet::INT),
        ("date", times, TypeSet::DATE),
        ("timestamp", times, TypeSet::TIMESTAMP),
    ];
    let found = functions.into_iter().find(|(_, from, to)| given.is_always(*from) && wanted.may_be(*to));
    let is_text = wanted & TypeSet::SCALAR == TypeSet::STRING && given.is_always(TypeSet::SCALAR);
    found.map(|(name, ..)| name).or(is_text.then_some("str"))
}
