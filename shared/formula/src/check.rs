//! Name resolution: checks the variables and functions of a formula against the symbol table and its policy.

use super::cells;
use super::custom::CustomFunction;
use super::error::{ErrorCode, FormulaError, echo};
use super::functions::{self, Arguments, FunctionInfo};
use super::help;
use super::loop_row::malformed_loop;
use super::names::viewed_column;
use super::parse::Formula;
use super::scan::Kind;
use super::table::FUNCTIONS;
use super::tree::{special_call, walk};
use evalexpr::{Node, Operator};
use quipu_kernel::calendar;
use quipu_kernel::decimal;
use quipu_kernel::math;
use quipu_kernel::syntax::quoted;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, FunctionSet, Scalar, SymbolPolicy, VariableType};
use quipu_syntax::{remedies, spelling};
use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};

/// Minimum similarity of a suggested name; 1 means identical.
const SIMILARITY_MIN: f64 = 0.75;
/// The maximum number of errors of each kind that one check of a formula reports.
pub const ERRORS_EACH_MAX: usize = 16;

/// The variables and functions that a formula may refer to.
#[derive(Clone, Debug, Default)]
pub struct Symbols {
    /// Columns, axes, draws and bindings, with their types where those are known.
    pub variables: Vec<(String, Option<ColumnType>)>,
    /// The variables that are tuples, with the distinct types of their elements.
    pub tuples: Vec<(String, Vec<ColumnType>)>,
    /// The constants that are numbers or booleans, which the bound of a loop may read.
    pub constants: Vec<(String, Scalar)>,
    /// Whether the bounds of loops are left for each evaluation to check, because its constants are not known yet.
    pub defers_bounds: bool,
    /// Whether a call with wrong argument types is an error even in a branch that might never be taken. Otherwise it is
    /// a warning there, so that the other rows can be evaluated.
    pub checks_every_branch: bool,
    /// Whether the formula may be meant for a job, where `max(x)` is a total.
    pub allows_totals: bool,
    /// The variables whose types are defaults. They are not checked against the signatures of functions.
    pub assumed: HashSet<String>,
    /// The variables and functions that a formula may name.
    pub policy: SymbolPolicy,
}

/// Converts the values of `variables` to the types that `policy` declares for them, using [`become_type`]. Call this
/// before evaluating with values from an external source. If a value cannot be converted, [`Formula::check`] rejects
/// its variable.
pub fn declare(variables: &mut [(String, Scalar)], policy: &SymbolPolicy) {
    let declared = policy.vars_only.iter().flatten().filter_map(|(name, ty)| Some((name.as_str(), (*ty)?)));
    let lists = policy.lists.iter().filter_map(|list| Some((list.name.as_str(), list.element?)));
    let types: HashMap<&str, ColumnType> = declared.chain(lists).collect();
    for (name, value) in variables {
        if let Some(ty) = types.get(name.as_str()) {
            become_type(value, *ty);
        }
    }
}

/// Converts a value to `ty` if that is lossless: an int to a float, a string to a date or timestamp, a number or string
/// to a decimal. The elements of a tuple are converted one by one.
pub fn become_type(value: &mut Scalar, ty: ColumnType) {
    if let Scalar::Tuple(elements) = value {
        return elements.iter_mut().for_each(|element| become_type(element, ty));
    }
    let found = match (&*value, ty) {
        (Scalar::Int(int), ColumnType::Float) if math::order(*int, *int as f64).is_some_and(Ordering::is_eq) => {
            Some(Scalar::Float(*int as f64))
        }
        (Scalar::String(text), ColumnType::Date) => calendar::parse_date(text.as_bytes()).map(Scalar::Date),
        (Scalar::String(text), ColumnType::Timestamp) => {
            calendar::parse_timestamp(text.as_bytes()).map(Scalar::Timestamp)
        }
        (value, ColumnType::Decimal(places)) => as_decimal(value, places).map(Scalar::Decimal),
        _ => None,
    };
    if let Some(found) = found {
        *value = found;
    }
}

/// Converts a value to a decimal, with the scale `places` if given.
fn as_decimal(value: &Scalar, places: Option<u8>) -> Option<Decimal> {
    let found = match value {
        Scalar::Int(int) => Decimal::from(*int),
        Scalar::Float(float) => decimal::from_float(*float)?,
        Scalar::String(text) => Decimal::parse(text.trim().as_bytes())?,
        Scalar::Decimal(decimal) => *decimal,
        _ => return None,
    };
    places.map_or(Some(found), |places| decimal::with_places(found, places))
}

/// Returns the distinct types of the elements of a tuple. Nulls contribute no type. With a nested tuple, the list is
/// empty, which stands for unknown types.
pub fn element_types(elements: &[Scalar]) -> Vec<ColumnType> {
    let mut types = Vec::new();
    if elements.iter().any(|element| matches!(element, Scalar::Tuple(_))) {
        return types;
    }
    for ty in elements.iter().filter_map(Scalar::column_type) {
        if !types.contains(&ty) {
            types.push(ty);
        }
    }
    types
}

impl FunctionInfo {
    /// Returns whether the function belongs to `set`.
    pub fn is_in(&self, set: FunctionSet) -> bool {
        set == FunctionSet::All || (set == FunctionSet::Math && self.math)
    }
}

impl Symbols {
    /// Creates symbols from typed columns and from bindings, which have the types of their values.
    pub fn new(columns: &[(String, ColumnType)], bindings: &[(String, Scalar)], policy: &SymbolPolicy) -> Self {
        let columns = columns.iter().map(|(name, ty)| (name.clone(), Some(*ty)));
        let mut symbols = Self { variables: columns.collect(), policy: policy.clone(), ..Self::default() };
        bindings.iter().for_each(|(name, value)| symbols.add_constant(name, value));
        symbols
    }

    /// Adds a variable whose type is the type of `value`. If a variable with this name already exists, the existing
    /// variable takes precedence.
    pub fn add_constant(&mut self, name: &str, value: &Scalar) {
        if let Scalar::Tuple(elements) = value
            && self.variables.iter().all(|(known, _)| known != name)
        {
            self.tuples.push((name.to_owned(), element_types(elements)));
        }
        if matches!(value, Scalar::Int(_) | Scalar::Float(_) | Scalar::Boolean(_)) {
            self.constants.push((name.to_owned(), value.clone()));
        }
        self.variables.push((name.to_owned(), value.column_type()));
    }

    /// Returns whether a variable has a known type and is not one of `constants`. A constant that has the name of a
    /// column only replaces that column's nulls.
    fn varies(&self, name: &str) -> bool {
        let typed = self.variables.iter().filter(|(known, ty)| known == name && ty.is_some());
        typed.count() > self.constants.iter().filter(|(known, _)| known == name).count()
    }

    pub(super) fn elements_of(&self, name: &str) -> Option<&[ColumnType]> {
        self.tuples.iter().find(|(known, _)| known == name).map(|(_, types)| types.as_slice())
    }
}

impl Formula {
    /// Checks the formula against `symbols`. Every variable must be known (or assigned before it is read), and allowed
    /// by the policy. Every function must be known, allowed, and called with a valid number of arguments. No
    /// subexpression may have a type error that fails every row that evaluates it. Loops must have constant bounds
    /// within the limit; a variable of unknown type is assumed to be a constant.
    ///
    /// `vars_only` restricts only the formula's inputs, not the variables that it assigns. With the profile for end
    /// users, forbidden syntax and warnings are errors too.
    ///
    /// # Errors
    /// The first error in the order of the text.
    pub fn check(&self, symbols: &Symbols) -> Result<(), FormulaError> {
        self.errors(symbols, 1).into_iter().next().map_or(Ok(()), Err)
    }

    /// Returns the errors that [`Formula::check`] finds, in source order. The list has at most `each_max` errors about
    /// unknown variables, at most `each_max` about functions, and a limited number of type errors. `each_max` bounds
    /// the cost, because suggesting a name for an error scans all known names.
    pub fn errors(&self, symbols: &Symbols, each_max: usize) -> Vec<FormulaError> {
        let mut errors = Vec::from_iter(self.forbidden_syntax().take(each_max));
        if !errors.is_empty() {
            let calls_unknown = self.functions().iter().any(|name| self.arguments_of(name).is_none());
            return match &self.spelling().doubt {
                Some(doubt) if calls_unknown => vec![doubt.clone()],
                _ => errors,
            };
        }
        let mut refused = Vec::new();
        let mut unknown: Vec<(Option<usize>, &str)> = Vec::new();
        for name in self.variables() {
            match self.check_variable(name, symbols) {
                Ok(true) => {}
                Ok(false) => unknown.push((self.token_named(&[Kind::Name, Kind::Target], name), name)),
                Err(error) => {
                    errors.push(error);
                    refused.push(name.as_str());
                }
            }
        }
        unknown.sort_by_key(|(token_index, _)| *token_index);
        let known = || symbols.variables.iter().map(|(name, _)| name.as_str());
        errors.extend(unknown.iter().take(each_max).map(|(_, name)| self.unknown_variable(name, known())));
        let mut calls = Vec::new();
        walk(self.tree(), self.tokens(), |node, token| {
            if let Operator::FunctionIdentifier { identifier } = node.operator() {
                calls.push((identifier.as_str(), node, token));
            }
        });
        calls.sort_by_key(|(.., token)| *token);
        let allowed = symbols.policy.functions;
        let wrong =
            calls.into_iter().filter_map(|(name, call, token)| self.check_function(name, call, token, allowed).err());
        errors.extend(wrong.take(each_max));
        errors.extend(self.type_errors(symbols, &refused));
        if !symbols.defers_bounds {
            errors.extend(self.loop_bounds(&|name| symbols.varies(name), &symbols.constants, self.fuel_max()).err());
        }
        if errors.is_empty() && self.is_end_user() {
            let notes = self.notes_with_unknown_variables(symbols).into_iter();
            errors.extend(notes.map(|note| FormulaError::new(ErrorCode::FormulaWarning, note)));
        }
        errors.sort_by_key(|error| (error.line, error.column));
        self.explained(errors)
    }

    /// Returns whether a variable that the formula reads is known.
    fn check_variable(&self, name: &str, symbols: &Symbols) -> Result<bool, FormulaError> {
        let known = symbols.variables.iter().find(|(known, _)| known == name);
        let token = self.token_named(&[Kind::Name, Kind::Target], name);
        let is_declared =
            symbols.policy.vars_only.iter().flatten().any(|(declared, _)| declared == name) || known.is_some();
        if !is_declared && functions::constant(name).is_some() {
            return Ok(true);
        }
        if let Some(allowed) = &symbols.policy.vars_only {
            let Some((_, wanted)) = allowed.iter().find(|(allowed, _)| allowed == viewed_column(name).unwrap_or(name))
            else {
                let allowed = list(allowed.iter().map(|(name, _)| name.as_str()));
                let hint = remedies::for_name(name).map_or_else(String::new, |remedy| format!("; {remedy}"));
                let message = format!("the variable {} is not allowed here, only {allowed}{hint}", echo(name));
                let error = self.error_at(token, ErrorCode::VariableNotAllowed, message);
                return Err(self.doubt_about(name).unwrap_or(error));
            };
            if let (Some(wanted), Some((_, Some(actual)))) = (wanted, known)
                && !wanted.takes(*actual)
                && viewed_column(name).is_none()
            {
                let message =
                    format!("the variable {} must be {}, but is {}", echo(name), wanted.name(), actual.name());
                return Err(self.error_at(token, ErrorCode::WrongVariableType, message));
            }
            if let Some(wanted) = wanted
                && symbols.elements_of(name).is_some()
            {
                let message = format!("the variable {} must be {}, but is a tuple", echo(name), wanted.name());
                return Err(self.error_at(token, ErrorCode::WrongVariableType, message));
            }
        }
        if let Some(list) = symbols.policy.lists.iter().find(|list| list.name == name && !list.is_inferred) {
            let mut elements = symbols.elements_of(name).unwrap_or_default().iter();
            let other = elements.find(|given| list.element.is_some_and(|wanted| !wanted.takes(**given)));
            let single = known.and_then(|(_, ty)| ty.map(|ty| ("is", ty)));
            if let Some((verb, given)) = single.or(other.map(|ty| ("has an element of type", *ty))) {
                let wanted = VariableType::List(list.element);
                let message = format!("the variable {} must be {wanted}, but {verb} {}", echo(name), given.name());
                return Err(self.error_at(token, ErrorCode::WrongVariableType, message));
            }
        }
        Ok(known.is_some())
    }

    /// Returns the arity of a built-in or custom function.
    pub(super) fn arguments_of(&self, name: &str) -> Option<Arguments> {
        let own = || self.custom_functions().iter().find(|function| function.name() == name);
        self.function(name).map(|info| info.arguments).or_else(|| own().map(CustomFunction::arguments))
    }

    fn check_function(
        &self,
        name: &str,
        call: &Node,
        token: Option<usize>,
        allowed: FunctionSet,
    ) -> Result<(), FormulaError> {
        let given = call.children().first().and_then(written_arguments);
        let Some(arguments) = self.arguments_of(name) else { return Err(self.unknown_function(token)) };
        // A custom function is always allowed, because the caller registered it. The numeric `cell::` functions are
        // parts of operators.
        let is_operator = |info: &FunctionInfo| info.math && name.starts_with(cells::MODULE);
        if self.function(name).is_some_and(|info| !info.is_in(allowed) && !is_operator(info)) {
            let set = match allowed {
                FunctionSet::None => "operators may be used (--functions none)",
                _ => "functions of the set math may be called (--functions math)",
            };
            let message = format!("{name} is not allowed here: only {set}");
            return Err(self.error_at(token, ErrorCode::FunctionNotAllowed, message));
        }
        match given {
            Some(given) if !arguments.takes(given) => {
                Err(self.error_at(token, ErrorCode::WrongArgumentCount, arguments.count_message(name, given)))
            }
            _ => match self
                .function(name)
                .filter(|info| info.is_loop() && special_call(call).is_none())
                .map(malformed_loop)
            {
                Some(failure) => Err(self.error_at(token, failure.code, failure.message)),
                None => Ok(()),
            },
        }
    }

    /// Returns the error for an unknown variable, with a suggestion.
    pub(super) fn unknown_variable<'n>(&self, name: &str, known: impl Iterator<Item = &'n str>) -> FormulaError {
        if let Some(error) = self.doubt_about(name) {
            return error;
        }
        let known: Vec<&str> = known.collect();
        let constants = || functions::CONSTANTS.iter().map(|(name, _)| *name);
        let factor = name.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
        let is_qualified = |own: &&str| own.rsplit_once('.').is_some_and(|(_, member)| member == name);
        let is_typo = || functions::find(name).is_some() || nearest(name, known.iter().copied()).is_some();
        let hint = if let Some(remedy) = remedies::for_name(name)
            && (!name.contains(':') || !is_typo())
        {
            remedy
        } else if factor != name && (known.contains(&factor) || factor == "pi") {
            format!("write {} * {}", echo(&name[..name.len() - factor.len()]), echo(factor))
        } else if name.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
            "numbers are written as in 1000, 2.5, 1e-3 or 0x1f".into()
        } else if self.names().has_loops && self.assigned().iter().any(|own| own == name) {
            "assign it before the loop or branch".into()
        } else if let Some(column) = self.definitions().name_table().starting_with(name) {
            format!("did you mean {}?", echo(&quoted(&column.header)))
        } else if let Some(near) =
            known.iter().copied().find(is_qualified).or_else(|| nearest(name, known.iter().copied()))
        {
            format!("did you mean {}?", echo(near))
        } else if let Some(constant) = constants().find(|own| own.len() > 1 && own.eq_ignore_ascii_case(name)) {
            format!("did you mean {constant}?")
        } else if functions::find(name).is_some() || self.definitions().has(name) {
            format!("{name} is a function: write {name}(...)")
        } else if known.is_empty() {
            "there are no variables here: give it a value".into()
        } else {
            format!("known here: {}", list(known.iter().copied()))
        };
        let token = self.token_named(&[Kind::Name, Kind::Target], name);
        self.error_at(token, ErrorCode::UnknownVariable, format!("unknown variable {}: {hint}", echo(name)))
    }

    /// Returns the error for an unknown function, with a suggestion.
    pub(super) fn unknown_function(&self, token: Option<usize>) -> FormulaError {
        let name = token.and_then(|token| self.tokens().get(token)).map_or("", |token| token.name.as_str());
        if let Some(error) = &self.spelling().doubt {
            return error.clone();
        }
        if let Some(column) = self.definitions().name_table().starting_with(name) {
            let message =
                format!("unknown function {}: to read the column, write {}", echo(name), echo(&quoted(&column.header)));
            return self.error_at(token, ErrorCode::UnknownFunction, message);
        }
        let own = self.custom_functions().iter().map(CustomFunction::name).chain(self.definitions().names());
        self.error_at(token, ErrorCode::UnknownFunction, unknown_function(name, own))
    }
}

/// Returns the error message for a call of the unknown function `name`. `own` lists the user-defined functions.
pub(super) fn unknown_function<'n>(name: &str, own: impl Iterator<Item = &'n str>) -> String {
    if let Some(message) = help::for_window_function(name) {
        return message;
    }
    let names = FUNCTIONS.iter().map(|info| info.name).chain(own);
    let remedy = remedies::for_function(name);
    if spelling::is_alias(&name.to_ascii_lowercase()) {
        let hint = remedy.as_deref().unwrap_or("check their number, and put them in parentheses");
        return format!("{} does not take these arguments here: {hint}", echo(name));
    }
    let hint = if let Some(remedy) = remedy {
        remedy
    } else if let Some(names) = help::window_functions_for(name) {
        format!("the window functions are {names}")
    } else if let Some(near) = help::for_function(name) {
        format!("the closest is {}", functions::find(near).map_or_else(|| near.into(), FunctionInfo::usage))
    } else if let Some(near) = nearest(name, names) {
        format!("did you mean {near}?")
    } else if let Some(remedy) = remedies::for_name(name)
        && !name.contains("::")
    {
        remedy
    } else if functions::is_number_like(name) {
        "an operator is missing after it".into()
    } else if name.contains('.') && name.contains(char::is_lowercase) {
        remedies::METHOD.into()
    } else {
        "see the list of functions, and write * to multiply".into()
    };
    format!("unknown function {}: {hint}", echo(name))
}

/// The error for a name that no built-in function has. Its message suggests the most similar name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnknownFunctionError(String);

/// Returns the function of this name, or an error that suggests the most similar one.
pub fn function_named(name: &str) -> Result<&'static FunctionInfo, UnknownFunctionError> {
    functions::find(name).ok_or_else(|| {
        let near = help::for_function(name).or_else(|| nearest(name, FUNCTIONS.iter().map(|info| info.name)));
        let hint = near.map_or_else(String::new, |near| format!(": did you mean {near}?"));
        let message = help::for_window_function(name);
        UnknownFunctionError(message.unwrap_or_else(|| format!("there is no function {}{hint}", echo(name))))
    })
}

/// Returns the number of arguments of a call, if it is known from the syntax alone. It is known if the argument node is
/// a tuple, a literal or an operator.
pub(super) fn written_arguments(mut argument: &Node) -> Option<usize> {
    while argument.operator() == &Operator::RootNode {
        match argument.children().first() {
            Some(only) => argument = only,
            None => return Some(0),
        }
    }
    match argument.operator() {
        Operator::Tuple => Some(argument.children().len()),
        Operator::VariableIdentifierRead { .. } | Operator::FunctionIdentifier { .. } | Operator::Chain => None,
        _ => Some(1),
    }
}

/// Returns the known name most similar to `name`, if it is similar enough.
pub(super) fn nearest<'n>(name: &str, known: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    // Skip long names, because the edit distance takes time proportional to the product of both lengths.
    if name.len() > 64 {
        return None;
    }
    let folded = name.to_lowercase();
    known
        .filter(|known| known.len() <= 64)
        .map(|known| (strsim::normalized_damerau_levenshtein(&folded, &known.to_lowercase()), known))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, known)| known)
}

/// Formats the first few names for a message.
fn list<'n>(names: impl Iterator<Item = &'n str>) -> String {
    const SHOWN: usize = 5;
    let names: Vec<&str> = names.collect();
    let mut text = names.iter().take(SHOWN).map(|name| echo(name)).collect::<Vec<_>>().join(", ");
    if names.len() > SHOWN {
        text.push_str(&format!(" and {} more", names.len() - SHOWN));
    }
    if text.is_empty() { "none".into() } else { text }
}
