//! Computes the bound of each loop from the formula's constants, and checks the worst-case cost against `fuel_max`.
//! Nothing is iterated, so the time does not depend on the bounds.

use super::error::{ErrorCode, FormulaError};
use super::evaluate::from_scalar;
use super::functions;
use super::lowering::LoopKind;
use super::meter::Meter;
use super::operators;
use super::parse::Formula;
use super::quadrature::PANEL_POINTS;
use super::roots::SOLVE_STEPS_MAX;
use super::scan::Kind;
use super::stack::with_levels;
use super::tree::{LoopCall, SpecialCall, assigns, special_call, target, unwrapped, walk};
use super::value::Value;
use evalexpr::{Node, Operator};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::Scalar;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The bounds of a formula's loops, for one set of constants.
#[derive(Default)]
pub struct LoopBounds {
    /// The maximum number of steps, by [`LoopCall::id`].
    steps: BTreeMap<usize, u64>,
    /// The work units of one step. A loop over a list has no static bound, so it is charged step by step.
    step_units: BTreeMap<usize, u64>,
    /// The work units of all loops in one row.
    pub(super) units: u64,
    /// The variables that a bound reads, and whose values are not known. Such a bound counts as 1.
    pub(super) pending: BTreeSet<String>,
}

impl LoopBounds {
    pub(super) fn step_units(&self, id: usize) -> usize {
        self.step_units.get(&id).map_or(1, |units| *units as usize)
    }

    /// Returns the most steps that the loop with this id takes.
    pub fn steps(&self, id: usize) -> u64 {
        self.steps.get(&id).copied().unwrap_or(0)
    }
}

/// What is known about a value before any row is evaluated.
#[derive(Clone)]
enum Folded {
    Constant(Value),
    /// The value is constant if all of these variables turn out to be constants.
    Pending(BTreeSet<String>),
    /// The value depends on the row, fails, or is not a number.
    Other,
}

impl Folded {
    /// Classifies an input variable that is not a column.
    fn from_binding(name: &str, value: Option<&Scalar>) -> Self {
        match (value, functions::constant(name)) {
            (Some(value @ (Scalar::Int(_) | Scalar::Float(_) | Scalar::Boolean(_))), _) => {
                Self::Constant(from_scalar(value))
            }
            (Some(_), _) => Self::Other,
            (None, Some(constant)) => Self::Constant(Value::Float(constant)),
            (None, None) => Self::Pending([name.to_owned()].into()),
        }
    }
}

impl Formula {
    /// Returns the input variables that the bounds of loops read. They must be constants.
    pub fn bound_variables(&self) -> BTreeSet<String> {
        self.loop_bounds(&|_| false, &[], u64::MAX).map(|bounds| bounds.pending).unwrap_or_default()
    }

    /// Returns the bounds for these columns and constants. If a constant is repeated, its last value wins.
    pub fn loop_bounds(
        &self,
        is_column: &dyn Fn(&str) -> bool,
        bindings: &[(String, Scalar)],
        fuel_max: u64,
    ) -> Result<LoopBounds, FormulaError> {
        if !self.names().has_loops {
            return Ok(LoopBounds::default());
        }
        let input = |name: &String| {
            if self.assigned().contains(name) || is_column(name) {
                return Folded::Other;
            }
            Folded::from_binding(name, bindings.iter().rfind(|(known, _)| known == name).map(|(_, value)| value))
        };
        let variables = self.variables().iter().map(|name| (name.as_str(), input(name))).collect();
        let mut assignments = HashMap::new();
        for token in self.tokens().iter().filter(|token| token.kind == Kind::Target) {
            *assignments.entry(token.name.as_str()).or_insert(0) += 1;
        }
        let meter = Meter::new(&FormulaLimits::default());
        let bounds = LoopBounds::default();
        let mut walker = Walker { formula: self, variables, assignments, meter, fuel_max, depth: 0, bounds };
        with_levels(2 * self.tree().depth(), || walker.units(self.tree().root())).map_err(|error| *error)?;
        Ok(walker.bounds)
    }
}

struct Walker<'a> {
    formula: &'a Formula,
    /// The inputs, and the local variables so far that have a single assignment.
    variables: HashMap<&'a str, Folded>,
    /// The number of assignments to each variable.
    assignments: HashMap<&'a str, usize>,
    meter: Meter,
    fuel_max: u64,
    /// The number of enclosing loops.
    depth: usize,
    bounds: LoopBounds,
}

type Units = Result<u64, Box<FormulaError>>;

/// Returns the number of assignments within a node. `try` and loops save or reset a variable for each.
fn assignments_in(node: &Node) -> u64 {
    node.iter().filter(|node| assigns(node.operator())).count() as u64
}

impl<'a> Walker<'a> {
    /// Returns the work units of one evaluation of `node`: one for each operator and call, and at least one for each
    /// argument and statement.
    fn units(&mut self, node: &'a Node) -> Units {
        let is_list = matches!(node.operator(), Operator::Tuple | Operator::Chain);
        let mut units = match special_call(node) {
            Some(SpecialCall::Loop(call)) => return self.loop_units(node, call),
            Some(SpecialCall::Try([value, _])) if self.depth > 0 => 1 + assignments_in(value),
            _ => u64::from(!(is_list || node.children().is_empty() || *node.operator() == Operator::RootNode)),
        };
        for child in node.children() {
            units = units.saturating_add(self.units(child)?.max(is_list.into()));
        }
        if let Some(name) = target(node)
            && self.assignments.get(name) == Some(&1)
            && !self.variables.contains_key(name)
        {
            self.variables.insert(name, self.fold(&node.children()[1]));
        }
        Ok(units)
    }

    fn loop_units(&mut self, node: &Node, call: LoopCall<'a>) -> Units {
        let (mut once, mut step) = (1_u64, 1_u64);
        for argument in call.evaluated_once() {
            once = once.saturating_add(self.units(argument)?);
        }
        let count = call.count().map_or(Ok(1), |count| self.count(node, call.kind, count))?;
        let steps = match call.kind {
            LoopKind::For | LoopKind::Any | LoopKind::All | LoopKind::Map => count,
            LoopKind::Solve => SOLVE_STEPS_MAX,
            LoopKind::Integrate => count.saturating_mul(PANEL_POINTS),
        };
        self.bounds.steps.insert(call.id(), steps);
        self.depth += 1;
        for argument in call.repeated() {
            step = step.saturating_add(self.units(argument)?);
        }
        self.depth -= 1;
        self.bounds.step_units.insert(call.id(), step);
        let units = step.saturating_mul(steps.max(1));
        let total = self.bounds.units.saturating_add(units);
        if total > self.fuel_max {
            let message = format!(
                "with {steps} steps of {step} work units here, the loops of one row need {total} units where {} are \
                 allowed (fuel_max): take fewer steps, or raise the limit",
                self.fuel_max
            );
            return Err(self.error(node, ErrorCode::TooMuchWork, message));
        }
        if self.depth == 0 {
            self.bounds.units = total;
        }
        Ok(units.saturating_add(once).saturating_add(assignments_in(node)))
    }

    /// Returns the number of steps or panels that the argument `count` of the loop `node` gives.
    fn count(&mut self, node: &Node, kind: LoopKind, count: &Node) -> Units {
        let (what, least) = if kind == LoopKind::For { ("steps of for", 0) } else { ("panels of integrate", 1) };
        let (code, problem) = match self.fold(count) {
            Folded::Constant(Value::Int(int)) if int >= least => return Ok(int.cast_unsigned()),
            Folded::Constant(Value::Float(float)) if float >= least as f64 && float.fract() == 0.0 => {
                return Ok(float as u64);
            }
            Folded::Pending(names) => {
                self.bounds.pending.extend(names);
                return Ok(1);
            }
            Folded::Constant(value) => {
                (ErrorCode::ArgumentOutOfRange, format!("a whole number from {least}, not {value}"))
            }
            Folded::Other => {
                let hint = if kind == LoopKind::For { "; to end early, write for(k, 100, BODY, k < n)" } else { "" };
                (ErrorCode::NotALiteral, format!("a literal or a constant (-v){hint}"))
            }
        };
        Err(self.error(node, code, format!("the number of {what} must be {problem}")))
    }

    fn fold(&self, node: &Node) -> Folded {
        let node = unwrapped(node);
        match (node.operator(), node.children()) {
            (Operator::Const { value: evalexpr::Value::String(_) }, _) => Folded::Other,
            (Operator::Const { value }, _) => Folded::Constant(value.into()),
            (Operator::VariableIdentifierRead { identifier }, _) => {
                self.variables.get(identifier.as_str()).cloned().unwrap_or(Folded::Other)
            }
            (Operator::Chain, [.., last]) => self.fold(last),
            (Operator::Tuple, _) => Folded::Other,
            (Operator::FunctionIdentifier { .. }, [list]) if *unwrapped(list).operator() == Operator::Tuple => {
                self.apply(node.operator(), unwrapped(list).children())
            }
            (operator, operands) => self.apply(operator, operands),
        }
    }

    fn apply(&self, operator: &Operator, operands: &[Node]) -> Folded {
        let (mut values, mut pending) = (Vec::new(), BTreeSet::new());
        for operand in operands {
            match self.fold(operand) {
                Folded::Constant(value) => values.push(value),
                Folded::Pending(mut names) => pending.append(&mut names),
                Folded::Other => return Folded::Other,
            }
        }
        if !pending.is_empty() {
            return Folded::Pending(pending);
        }
        let value = match (operator, &values[..]) {
            (Operator::FunctionIdentifier { identifier }, _) => {
                let argument = if values.len() == 1 { values.remove(0) } else { Value::Tuple(values) };
                let function = self.formula.function(identifier).filter(|info| info.from_scalars);
                function.map(|info| info.call(&argument, &self.meter))
            }
            (Operator::Neg, [a]) => Some(operators::negate(a)),
            (_, [a, b]) => self.formula.binary_body(operator).map(|body| body(a, b, &self.meter)),
            _ => None,
        };
        value.and_then(Result::ok).map_or(Folded::Other, Folded::Constant)
    }

    fn error(&self, node: &Node, code: ErrorCode, message: String) -> Box<FormulaError> {
        let mut position = None;
        walk(self.formula.tree(), self.formula.tokens(), |other, token| {
            if std::ptr::eq(other, node) {
                position = token;
            }
        });
        Box::new(self.formula.error_at(position, code, message))
    }
}
