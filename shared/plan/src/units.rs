//! Finds where a job combines times or durations that are stored in different units. Formulas and lookups read both as
//! plain ints, so 5 seconds would be less than 1,000 milliseconds.
//!
//! A value keeps the unit of its column through sums, selections and named formulas. Any other operation, such as a
//! multiplication, gives a value without a unit, which fits every other.

use crate::lookups::is_read;
use arrow_schema::{DataType, TimeUnit};
use evalexpr::{Node, Operator};
use quipu_calc::formula::Formula;
use quipu_calc::formula::tree::{comparison_of, nodes_of, unwrapped};
use quipu_calc::lookup::JoinColumns;
use quipu_calc::ordering::{bare_key, formula_of, has_operator};
use quipu_calc::table::columnar::nested_types;
use quipu_calc::table::{arrow_schema, similar_column};
use quipu_spec::error::{Code, ErrorKind, ServiceError};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{JobKind, JobSpec, Reduction, TableSchema};
use quipu_spec::lookup::LookupJoin;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::{ptr, slice};

/// The functions whose arguments and result have one unit.
const COMBINING: &str = "abs clamp coalesce float int max mean median min nullif sum try";
/// The functions whose result has the unit of their first argument.
const KEEPING: &str = "cummax cummin cumsum fill_forward first lag last lead moving_max moving_mean moving_min \
                       moving_sum over quantile stddev";
/// The length of the longest chain of named formulas that is followed.
const CHAIN_MAX: usize = 16;

/// The unit of a value, and the column from which it has that unit.
#[derive(Clone, PartialEq)]
struct Measure {
    column: String,
    unit: TimeUnit,
}

/// The measures of names, in lower case.
type Measures = HashMap<String, Measure>;

/// Returns a warning for each formula that combines two units.
///
/// # Errors
/// A lookup that the job reads compares keys in different units.
pub(crate) fn unit_warnings(spec: &JobSpec, limits: &FormulaLimits) -> Result<Vec<String>, ServiceError> {
    let columns = stored_measures(spec);
    if BTreeSet::from_iter(columns.values().map(|own| own.unit)).len() < 2 {
        return Ok(Vec::new());
    }
    let units = JobUnits::new(spec, &columns, limits);
    for (name, lookup) in &spec.lookups {
        if let Some(problem) = units.join_problem(name, &lookup.join)
            && is_read(spec, name)
        {
            let error = ServiceError::new(Code::BadLookup, format!("lookup {name}: {problem}"));
            return Err(error.with_kind(ErrorKind::Usage));
        }
    }
    let name_of = |text: &str| named_formulas(spec).find(|(_, own)| ptr::eq(*own, text)).map_or("", |(name, _)| name);
    let mut warnings = Vec::new();
    for text in spec.formulas() {
        let Some([one, other]) = units.analyse(name_of(text), text).conflict else { continue };
        let (coarse, fine) = if one.unit < other.unit { (&one, &other) } else { (&other, &one) };
        let converted = conversion(&coarse.column, coarse.unit, fine.unit);
        warnings.push(format!("{}, and formulas read both as ints; write {converted}", contrast(&one, &other)));
    }
    Ok(warnings)
}

fn unit_of(ty: &DataType) -> Option<TimeUnit> {
    if let DataType::Time32(unit) | DataType::Time64(unit) | DataType::Duration(unit) = ty { Some(*unit) } else { None }
}

/// Returns the measures of the columns of a job's tables, under each name by which formulas can read them.
fn stored_measures(spec: &JobSpec) -> Measures {
    let mut found = Measures::new();
    for (name, lookup) in &spec.lookups {
        let schema = &lookup.table.schema;
        add_columns(&mut found, &format!("{name}."), schema);
        // The lookup's name alone is its only value.
        if !found.is_empty()
            && let Ok([only]) = JoinColumns::new(schema, &lookup.join).map(|columns| columns.values).as_deref()
            && let Some(own) = found.get(&format!("{name}.{}", schema.columns[*only].variable).to_lowercase())
        {
            found.insert(name.to_lowercase(), own.clone());
        }
    }
    if let JobKind::Map { schema, .. } = &spec.kind {
        if !found.is_empty() {
            schema.columns.iter().for_each(|column| drop(found.remove(&column.variable.to_lowercase())));
        }
        add_columns(&mut found, "", schema);
        for (name, ty) in nested_types(schema, spec.formulas()) {
            found.extend(unit_of(&ty).map(|unit| (name.to_lowercase(), Measure { column: name.to_owned(), unit })));
        }
    }
    found
}

fn add_columns(found: &mut Measures, prefix: &str, schema: &TableSchema) {
    let Ok(Some(types)) = arrow_schema(schema) else { return };
    for (column, field) in schema.columns.iter().zip(types.fields()) {
        let Some(unit) = unit_of(field.data_type()) else { continue };
        // Names are folded, so a column that differs from this one only in case would get its unit.
        if similar_column(schema, &column.variable).is_none() {
            continue;
        }
        let measure = Measure { column: format!("{prefix}{}", column.variable), unit };
        for name in [column.name.trim(), &column.variable] {
            found.insert(format!("{prefix}{name}").to_lowercase(), measure.clone());
        }
    }
}

/// Returns the name and text of each named formula, and of each named aggregate that has the unit of its argument.
fn named_formulas(spec: &JobSpec) -> impl Iterator<Item = (&str, &str)> {
    use Reduction::{First, Last, Max, Mean, Min, Quantile, Stddev, Sum};
    let aggregates = spec.aggregates.iter().filter_map(|own| match own.reduction {
        First | Last | Max | Mean | Min | Quantile { .. } | Stddev | Sum => own.name.as_ref().zip(own.of.as_ref()),
        _ => None,
    });
    spec.set.iter().chain(&spec.lets).chain(aggregates).map(|(name, text)| (name.as_str(), text.as_str()))
}

#[derive(Default)]
struct FormulaUnits {
    result: Option<Measure>,
    /// Two operands that need the same unit, but differ in it.
    conflict: Option<[Measure; 2]>,
}

struct JobUnits<'a> {
    limits: &'a FormulaLimits,
    columns: &'a Measures,
    /// The measures of the named formulas, which hide columns of their names.
    named: HashMap<String, Option<Measure>>,
}

impl<'a> JobUnits<'a> {
    fn new(spec: &JobSpec, columns: &'a Measures, limits: &'a FormulaLimits) -> Self {
        let named = named_formulas(spec).map(|(name, _)| (name.to_lowercase(), None)).collect();
        let mut units = Self { limits, columns, named };
        for _ in 0..CHAIN_MAX {
            let measure = |(name, text): (&str, &str)| (name.to_lowercase(), units.analyse(name, text).result);
            let named = named_formulas(spec).map(measure).collect();
            if std::mem::replace(&mut units.named, named) == units.named {
                break;
            }
        }
        units
    }

    /// Returns the measure of `name` in the formula named `reader`, which reads the column that it replaces.
    fn variable(&self, name: &str, reader: &str) -> Option<&Measure> {
        let name = bare_key(name.trim()).to_lowercase();
        match self.named.get(&name) {
            Some(named) if name != reader.to_lowercase() => named.as_ref(),
            _ => self.columns.get(&name),
        }
    }

    /// Finds the units in the formula `text`, whose name is `reader`.
    fn analyse(&self, reader: &str, text: &str) -> FormulaUnits {
        // A header that stands alone needs no backticks.
        if let Some(own) = self.variable(text, reader) {
            return FormulaUnits { result: Some(own.clone()), conflict: None };
        }
        let Ok(formula) = Formula::parse(text, self.limits) else { return FormulaUnits::default() };
        let (root, mut conflict) = (formula.tree().root(), None);
        let mut measures = HashMap::<*const Node, &Measure>::new();
        let scaled = HashSet::<*const Node>::from_iter(nodes_of(root).flat_map(scaled_quotient).map(ptr::from_ref));
        // In this order, a node follows its operands.
        for node in Vec::from_iter(nodes_of(root)).into_iter().rev() {
            let (operands, keeps_unit) = alike_operands(node);
            let mut known = operands.iter().filter_map(|operand| measures.get(&ptr::from_ref(operand)).copied());
            let first = known.next();
            if let Some((one, other)) = first.and_then(|one| Some((one, known.find(|other| other.unit != one.unit)?)))
                && !scaled.contains(&ptr::from_ref(node))
            {
                conflict = Some([one.clone(), other.clone()]);
            }
            let own = match node.operator() {
                Operator::VariableIdentifierRead { identifier } => self.variable(identifier, reader),
                _ if keeps_unit => first,
                _ => None,
            };
            measures.extend(own.map(|own| (ptr::from_ref(node), own)));
        }
        FormulaUnits { result: measures.get(&ptr::from_ref(root)).copied().cloned(), conflict }
    }

    /// Describes the first keys or bounds of the lookup `name` that differ in their unit.
    fn join_problem(&self, name: &str, join: &LookupJoin) -> Option<String> {
        let stored = |column: &str| self.columns.get(&format!("{name}.{}", bare_key(column.trim())).to_lowercase());
        let of_keys = join.compared().find_map(|key| {
            let (column, given) = (stored(&key.column)?, self.analyse("", &key.on).result?);
            let on = if has_operator(&key.on) { format!("({})", key.on) } else { formula_of(&bare_key(key.on.trim())) };
            let converted = conversion(&on, given.unit, column.unit);
            (column.unit != given.unit).then(|| format!("{}; use {converted} as the key", contrast(column, &given)))
        });
        of_keys.or_else(|| {
            let (from, to) = (stored(&join.as_of.as_ref()?.column)?, stored(join.to.as_ref()?)?);
            (from.unit != to.unit).then(|| format!("{}; store both in one unit", contrast(from, to)))
        })
    }
}

/// Returns the operands of `node` that need one unit, and whether its value has that unit.
fn alike_operands(node: &Node) -> (&[Node], bool) {
    match (node.operator(), node.children()) {
        (Operator::RootNode | Operator::Neg | Operator::Add | Operator::Sub, operands) => (operands, true),
        (Operator::Div | Operator::Mod, operands) => (operands, false),
        (Operator::FunctionIdentifier { identifier }, [argument]) => {
            let (argument, name) = (unwrapped(argument), identifier.to_lowercase());
            let is_tuple = *argument.operator() == Operator::Tuple;
            let arguments = if is_tuple { argument.children() } else { slice::from_ref(argument) };
            let is_among = |names: &str| names.split_whitespace().any(|own| own == name);
            match arguments {
                [_, branches @ ..] if name == "if" => (branches, true),
                [first, ..] if is_among(KEEPING) => (slice::from_ref(first), true),
                _ if is_among(COMBINING) => (arguments, true),
                _ => (&[], false),
            }
        }
        (operator, operands) if comparison_of(operator).is_some() => (operands, false),
        _ => (&[], false),
    }
}

/// Returns the quotient that `node` multiplies or divides by a power of 1,000, which is taken for a conversion of units.
fn scaled_quotient(node: &Node) -> Option<&Node> {
    let is_factor = |node: &Node| match node.operator() {
        Operator::Const { value } => value.as_number().is_ok_and(|factor| [1e3, 1e6, 1e9].contains(&factor)),
        _ => false,
    };
    let (Operator::Mul | Operator::Div, [left, right]) = (node.operator(), node.children()) else { return None };
    let (left, right) = (unwrapped(left), unwrapped(right));
    let other = if is_factor(right) { left } else { is_factor(left).then_some(right)? };
    (*other.operator() == Operator::Div).then_some(other)
}

/// Returns the name of a unit, and its length in nanoseconds.
fn describe(unit: TimeUnit) -> (&'static str, u64) {
    match unit {
        TimeUnit::Second => ("seconds", 1_000_000_000),
        TimeUnit::Millisecond => ("milliseconds", 1_000_000),
        TimeUnit::Microsecond => ("microseconds", 1_000),
        TimeUnit::Nanosecond => ("nanoseconds", 1),
    }
}

fn contrast(one: &Measure, other: &Measure) -> String {
    let [one, other] = [one, other].map(|own| format!("{:.80} counts {}", own.column, describe(own.unit).0));
    format!("{one}, but {other}")
}

/// Returns the formula that converts `value` from `unit` to `wanted`, for a message.
fn conversion(value: &str, unit: TimeUnit, wanted: TimeUnit) -> String {
    let ((_, own), (_, wanted)) = (describe(unit), describe(wanted));
    if own > wanted { format!("{value:.80} * {}", own / wanted) } else { format!("{value:.80} / {}.0", wanted / own) }
}
