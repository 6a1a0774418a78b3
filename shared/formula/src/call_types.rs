//! The part of [type inference](super::types) that checks a call against its function's signature, and derives the
//! type of its result.

use super::check::written_arguments;
use super::custom::CustomFunction;
use super::dates;
use super::error::{ErrorCode, echo};
use super::functions::{Arguments, FunctionInfo};
use super::lowering::{LoopKind, Lowering, SpecialForm};
use super::meter::ValueFailure;
use super::scan::Kind;
use super::tables::TableRole;
use super::tree::{SpecialCall, special_call, unwrapped};
use super::types::{Basis, Findings, InferredType, literal_text, moment_hint};
use evalexpr::{Node, Operator, Value};
use quipu_kernel::calendar::{DateUnit, Precision};
use quipu_spec::job::ColumnType;
use quipu_syntax::signature::{CallForm, ParameterType, TypeTest, find_fault};
use quipu_syntax::type_set::{ElementTypes, TypeSet, ValueShape};
use std::slice;

/// A call of a built-in function (`info`) or of a custom one (`own`).
struct Call<'a> {
    name: &'a str,
    info: Option<&'static FunctionInfo>,
    own: Option<&'a CustomFunction>,
    arity: Arguments,
    /// The arguments as written. A single one may be a tuple that supplies all arguments.
    nodes: &'a [Node],
    token: Option<usize>,
}

impl<'a> Findings<'a> {
    pub(super) fn call(&mut self, name: &'a str, argument: &'a Node, token: Option<usize>) -> ValueShape {
        let list = unwrapped(argument);
        let nodes = if *list.operator() == Operator::Tuple { list.children() } else { slice::from_ref(list) };
        let mut given = Vec::with_capacity(nodes.len());
        for node in nodes {
            given.push(self.infer(node));
        }
        let info = self.formula.function(name);
        let own = self.formula.custom_functions().iter().find(|function| function.name() == name);
        let Some(arity) = info.map(|info| info.arguments).or(own.map(CustomFunction::arguments)) else {
            return TypeSet::ANY.into();
        };
        let call = Call { name, info, own, arity, nodes, token };
        if let ([only], "min" | "max") = (&given[..], name)
            && self.symbols.allows_totals
            && written_arguments(list).is_none()
            && only.shape.types.is_never(TypeSet::TUPLE)
        {
            self.note(format!(
                "{name}{} of one value is a total, which only a job such as map computes",
                self.position_text(token)
            ));
            return only.shape.clone();
        }
        let faults = self.faults;
        self.check_each_argument(&call, &given);
        // Name checking already reports a wrong argument count and a malformed loop.
        let is_well_formed = written_arguments(list).is_none_or(|count| arity.takes(count));
        if self.faults == faults && is_well_formed && !info.is_some_and(FunctionInfo::is_loop) {
            self.check_signature(&call, &given);
        }
        self.note_call(&call, &given);
        self.call_result(&call, &given)
    }

    /// Checks the arguments of mathematical, date, decimal and custom functions. As with an operator, a wrong one is an
    /// error even in a branch.
    fn check_each_argument(&mut self, call: &Call<'_>, given: &[InferredType]) {
        if matches!(given, [only] if only.shape.types.may_be(TypeSet::TUPLE | TypeSet::EMPTY)) {
            return;
        }
        let typed = call.info.filter(|info| info.has_typed_signature());
        for (index, (node, argument)) in call.nodes.iter().zip(given).enumerate() {
            let declared = call.info.and_then(FunctionInfo::takes).or_else(|| call.own?.parameter(index));
            let wanted = match (declared, typed.and_then(|info| info.parameter(index))) {
                (Some(ColumnType::Float), _) => TypeSet::NUMBER,
                (None, Some((_, types))) => ParameterType::parse(types).types,
                (ty, _) => TypeSet::from_column(ty),
            };
            self.want(call.name, wanted, argument.shape.types, call.token);
            let text = call.info.zip(literal_text(node));
            if let Some(failure) = text.and_then(|(info, text)| dates::check_text_argument(info, index, text)) {
                self.refuse(call.token, failure);
            }
        }
    }

    fn check_signature(&mut self, call: &Call<'_>, given: &[InferredType]) {
        // A null argument skips the call, so no type error can occur. The default of an inline table is an exception.
        let is_default =
            |index| call.info.is_some_and(|info| TableRole::new(info, index, given.len()) == TableRole::Default);
        if given.iter().enumerate().any(|(index, argument)| argument.shape.types == TypeSet::NONE && !is_default(index))
        {
            return;
        }
        let shapes = |is_hidden: fn(Basis) -> bool| {
            let shape =
                |own: &InferredType| if is_hidden(own.basis) { ValueShape::default() } else { own.shape.clone() };
            Vec::from_iter(given.iter().map(shape))
        };
        if let Some(mut failure) = call.failure(&shapes(|basis| basis.is_assumed), TypeSet::is_never) {
            let has_semicolon = || self.formula.given_tokens().iter().any(|token| token.kind == Kind::Semicolon);
            if matches!(call.nodes, [only] if *only.operator() == Operator::Chain) && has_semicolon() {
                failure.message =
                    format!("{}; separate arguments with a comma, because ; discards a value", failure.message);
            }
            self.refuse_where_reached(call.token, failure);
        } else if self.is_strict {
            let known = shapes(|basis| basis.is_assumed || basis.is_unknown);
            if let Some(failure) = call.failure(&known, |given, wanted| !given.is_always(wanted)) {
                self.doubt(call.token, &failure.message);
            } else if call.depends_on_length(&known) {
                self.doubt(call.token, &format!("{} takes its arguments from a tuple of unknown length", call.name));
            }
        }
    }

    fn note_call(&mut self, call: &Call<'_>, given: &[InferredType]) {
        let (Some(info), name) = (call.info, call.name) else { return };
        match (info.lowering, given) {
            (Lowering::Sum | Lowering::Mean | Lowering::Median, [only])
                if !only.shape.types.may_be(TypeSet::TUPLE | TypeSet::EMPTY)
                    && !matches!(call.nodes[0].operator(), Operator::Const { .. }) =>
            {
                let position = self.position_text(call.token);
                self.note(format!(
                    "{name}{position} gets one value and returns it: to aggregate a column, pass its values as one tuple, or \
                     use a job such as map"
                ));
            }
            // No warning is needed: `step` and `interpolate` fail for incomparable keys, and `element` has no keys.
            (Lowering::Step | Lowering::Interpolate | Lowering::Element, _) => {}
            (_, [_, _, ..]) if info.takes_null_entries => self.note_never_equal(call, info, given),
            _ => {}
        }
    }

    /// Warns if the value that a function searches for can never equal a key.
    fn note_never_equal(&mut self, call: &Call<'_>, info: &FunctionInfo, given: &[InferredType]) {
        // Collect the types of the first argument, and separately those of all other arguments.
        let mut compared = [Vec::new(), Vec::new()];
        for (index, InferredType { shape, .. }) in given.iter().enumerate() {
            let compared = &mut compared[usize::from(index > 0)];
            match (TableRole::new(info, index, given.len()), &shape.elements) {
                (TableRole::Subject, _) => compared.push(shape.types),
                (TableRole::Default, _) => {}
                _ if info.lowering == Lowering::Lookup => compared.push(pair(shape)[0]),
                (_, ElementTypes::All(types)) => compared.extend(types.members()),
                (_, elements) => compared.extend_from_slice(elements.sets()),
            }
        }
        for types in &mut compared {
            types.sort_unstable();
            types.dedup();
        }
        let [first, second] = &compared;
        let mut pairs = first.iter().flat_map(|left| second.iter().map(move |right| (*left, *right)));
        let Some((left, right)) = pairs.find(|(left, right)| left.is_never_equal(*right)) else { return };
        let hint = match moment_hint(left, right, false) {
            "" => ": give both one type, as with str(..) or int(..)",
            hint => hint,
        };
        let (position, left, right) = (self.position_text(call.token), left.describe(), right.describe());
        self.note(format!("{}{position} compares {left} with {right}, which are never equal{hint}", call.name));
    }

    fn call_result(&mut self, call: &Call<'_>, given: &[InferredType]) -> ValueShape {
        let fixed = call.info.and_then(|info| info.result).or_else(|| call.own?.result());
        let (Some(info), None) = (call.info, fixed) else {
            self.basis = Basis::default();
            return TypeSet::from_column(fixed).into();
        };
        let written = Vec::from_iter(given.iter().map(|argument| argument.shape.types));
        let arguments = match given {
            [only] if !only.shape.elements.sets().is_empty() => only.shape.elements.sets(),
            [only] if only.shape.types.may_be(TypeSet::TUPLE) => &[TypeSet::ANY],
            _ => written.as_slice(),
        };
        let declared = ParameterType::parse(info.signature_parts().1);
        let is_cell_list = || matches!(special_call(&call.nodes[0]), Some(SpecialCall::CellList(_)));
        let result: ValueShape = match (info.lowering, given) {
            (Lowering::Lookup | Lowering::Step, [_, _, ..]) => {
                let value = |(index, own): (usize, &InferredType)| match TableRole::new(info, index, given.len()) {
                    TableRole::Subject => TypeSet::NONE,
                    TableRole::Default => own.shape.types,
                    TableRole::Entry => pair(&own.shape)[1],
                };
                return TypeSet::union(given.iter().enumerate().map(value)).into();
            }
            (Lowering::Element, [tuple, _]) => match (&tuple.shape.elements, unwrapped(&call.nodes[1]).operator()) {
                (ElementTypes::Each(each), Operator::Const { value: Value::Int(index) }) => {
                    each.get(*index as usize).copied().unwrap_or(TypeSet::ANY).into()
                }
                (elements, _) => elements.one().into(),
            },
            // A filtering `map` may give an empty list, whose sum is the int 0.
            (Lowering::Sum, [list])
                if list.shape.types == TypeSet::TUPLE
                    && self.formula.functions().iter().any(|name| name == LoopKind::Map.name()) =>
            {
                (common_type(info.lowering, arguments) | TypeSet::INT).into()
            }
            // Any of the cells may be the only one that is not blank.
            (Lowering::Min | Lowering::Max, [_]) if is_cell_list() => TypeSet::union(arguments.iter().copied()).into(),
            _ if declared.types == TypeSet::TUPLE => {
                self.basis = Basis::default();
                ValueShape::tuple(declared.elements.map_or(ElementTypes::Unknown, ElementTypes::All))
            }
            _ if declared.types == TypeSet::NUMBER => common_type(info.lowering, arguments).into(),
            _ if declared.types == TypeSet::ANY => return TypeSet::ANY.into(),
            // The result's type follows the first argument: a date, timestamp or decimal keeps its type, and an int or
            // float gives a float.
            _ => {
                let first = arguments.first().copied().unwrap_or_default();
                let floats = if first.may_be(TypeSet::INT | TypeSet::FLOAT) { TypeSet::FLOAT } else { TypeSet::NONE };
                return ((first & (TypeSet::MOMENT | TypeSet::DECIMAL)) | floats).into();
            }
        };
        let is_direct = result.types == TypeSet::union(written) && result.types.is_always(TypeSet::NUMBER);
        self.basis.is_indirect |= !is_direct && result.types != TypeSet::ANY;
        result
    }
}

impl Call<'_> {
    fn forms(&self) -> Vec<CallForm> {
        if let Some(info) = self.info {
            return info.call_forms();
        }
        let types = (0..).map_while(|index| self.own?.parameter(index)).map(|ty| match ty {
            ColumnType::Float => TypeSet::INT | TypeSet::FLOAT,
            ty => TypeSet::from_column(Some(ty)),
        });
        vec![CallForm::from_types(&Vec::from_iter(types))]
    }

    /// Returns the error of a call with these written arguments.
    fn failure(&self, given: &[ValueShape], is_wrong: TypeTest) -> Option<ValueFailure> {
        let [only] = given else {
            return if self.arity == Arguments::Any { None } else { self.list_failure(given, is_wrong) };
        };
        let lowering = self.info.map(|info| info.lowering);
        // These special forms do not accept a tuple as their argument list.
        if matches!(lowering, Some(Lowering::Special(SpecialForm::Coalesce | SpecialForm::NullIf | SpecialForm::Try))) {
            return Some(self.count_failure(1));
        }
        if self.arity == Arguments::Any || (self.arity == Arguments::One && self.info.is_some()) {
            return self.list_failure(given, is_wrong);
        }
        match &only.elements {
            // A tuple that contains a null is itself null, so the function is not called.
            ElementTypes::Each(each) if each.contains(&TypeSet::NONE) => None,
            ElementTypes::Each(each) => {
                self.list_failure(&Vec::from_iter(each.iter().map(|&own| own.into())), is_wrong)
            }
            ElementTypes::All(types) if self.info.is_some() => {
                // If every overload fails with its minimum number of arguments, a list of any length fails.
                let failure = |form: &CallForm| self.list_failure(&vec![(*types).into(); form.required()], is_wrong);
                self.forms().iter().map(failure).collect::<Option<Vec<_>>>()?.into_iter().next()
            }
            _ if only.types == TypeSet::EMPTY => self.list_failure(&[], is_wrong),
            _ if only.types.is_never(TypeSet::TUPLE | TypeSet::EMPTY) => self.list_failure(given, is_wrong),
            _ => None,
        }
    }

    /// Returns whether an argument is a tuple of unknown length, and the call's validity depends on that length.
    fn depends_on_length(&self, given: &[ValueShape]) -> bool {
        let is_list = |own: &ValueShape| own.types == TypeSet::TUPLE && !matches!(own.elements, ElementTypes::Each(_));
        match (given, self.info) {
            ([only], _) => is_list(only) && !matches!(self.arity, Arguments::Any | Arguments::AtLeast(_)),
            (_, Some(info)) if matches!(info.lowering, Lowering::Lookup | Lowering::Step | Lowering::Interpolate) => {
                let is_entry = |index| TableRole::new(info, index, given.len()) == TableRole::Entry;
                given.iter().enumerate().any(|(index, own)| is_entry(index) && is_list(own))
            }
            _ => false,
        }
    }

    fn count_failure(&self, count: usize) -> ValueFailure {
        ValueFailure::new(ErrorCode::WrongArgumentCount, self.arity.count_message(self.name, count))
    }

    /// Returns the error of a call whose function receives `arguments`.
    fn list_failure(&self, arguments: &[ValueShape], is_wrong: TypeTest) -> Option<ValueFailure> {
        if !self.arity.takes(arguments.len()) {
            return Some(self.count_failure(arguments.len()));
        }
        let (name, lowering) = (self.name, self.info.map(|info| info.lowering));
        let message = match (find_fault(&self.forms(), arguments, is_wrong), lowering, arguments) {
            (Some((0, _)), Some(Lowering::Contains), [text, _]) if text.types == TypeSet::STRING => {
                format!("{name} takes a tuple, not a string: to search a string, write find(text, part) >= 0")
            }
            (Some((index, fault)), ..) => fault.message(name, index, arguments.len()),
            (None, Some(Lowering::Step), [x, _, entries @ ..]) if x.types != TypeSet::NONE => {
                let ordered = TypeSet::union(TypeSet::ANY.members().filter(|key| x.types.may_be_ordered(*key)));
                let is_unordered = |key: &TypeSet| {
                    *key != TypeSet::NONE
                        && (ordered == TypeSet::NONE || (*key != TypeSet::ANY && is_wrong(*key, ordered)))
                };
                let key = entries.iter().map(|entry| pair(entry)[0]).find(is_unordered)?;
                format!("{name} cannot order {} and {}", x.types.describe(), key.describe())
            }
            (None, _, [date, ..]) if date.types == TypeSet::DATE => return self.unit_failure(),
            _ => return None,
        };
        Some(ValueFailure::new(ErrorCode::WrongType, message))
    }

    /// Returns the error for a literal unit that a timestamp has but a date lacks.
    fn unit_failure(&self) -> Option<ValueFailure> {
        let info = self.info?;
        let mut names = (0..).map_while(|index| info.parameter(index));
        let unit = literal_text(self.nodes.get(names.position(|(name, _)| name.ends_with("unit"))?)?)?;
        (!DateUnit::named(unit)?.applies_to(Precision::Day)).then(|| {
            let message =
                format!("{} takes {} for dates, not \"{}\"", self.name, DateUnit::names(Precision::Day), echo(unit));
            ValueFailure::new(ErrorCode::ArgumentOutOfRange, message)
        })
    }
}

/// Returns the types of the key and of the value in an entry of a table.
fn pair(entry: &ValueShape) -> [TypeSet; 2] {
    match *entry.elements.sets() {
        [key, value] => [key, value],
        _ => [entry.elements.one(); 2],
    }
}

/// Returns the result types of a function that gives the type of its arguments.
fn common_type(lowering: Lowering, arguments: &[TypeSet]) -> TypeSet {
    let all = TypeSet::union(arguments.iter().copied());
    let selects = matches!(lowering, Lowering::Min | Lowering::Max | Lowering::Clamp);
    match all {
        TypeSet::DATE | TypeSet::TIMESTAMP if selects => all,
        _ if !all.is_always(TypeSet::NUMBER) => TypeSet::ANY,
        _ if selects && !arguments.contains(&TypeSet::DECIMAL) => all,
        _ => arguments.iter().copied().filter(|types| *types != TypeSet::NONE).reduce(TypeSet::promoted).unwrap_or(all),
    }
}
