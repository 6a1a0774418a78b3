//! Evaluates a condition over intervals of values, to decide from a file's statistics that no row can satisfy it.
//!
//! The evaluation runs on the intermediate representation, in which constants are already folded.

use quipu_ir::{
    BinaryOperation, Comparison, DateFunction, Input, Operation, Precision, RegisterType, TextTest, TypedFormula,
    UnaryOperation,
};
use quipu_kernel::calendar::DateField;
use quipu_kernel::compare::order;
use quipu_spec::job::Scalar;
use quipu_table::columnar::{ColumnBounds, RowPredicate};
use std::cmp::Ordering;

/// The maximum number of columns whose null and non-null rows are evaluated separately. Each column doubles the cost.
const SPLIT_COLUMNS_MAX: usize = 3;

/// The least and the greatest value of a register, or `None` if they are unknown. A float may also be NaN. In rows with
/// a null, an input has an arbitrary value that does not affect the result, so those rows need not be covered.
type Interval = Option<[Scalar; 2]>;

/// A conjunct of a job's condition that cannot fail.
#[derive(Debug)]
pub(super) struct IntervalPredicate {
    typed: TypedFormula,
    /// The columns that the conjunct reads and that have usable statistics.
    columns: Vec<usize>,
    /// The columns whose null and non-null rows are evaluated separately.
    split: Vec<usize>,
}

impl IntervalPredicate {
    /// Wraps a formula that is lowered for the table's columns. Returns `None` if it can fail, or is not boolean.
    pub(super) fn new(typed: TypedFormula, has_statistics: &dyn Fn(usize) -> bool) -> Option<Self> {
        if typed.can_fail() || typed.is_mixed() || typed.result_type() != RegisterType::Boolean {
            return None;
        }
        let reads = typed.reads().iter().filter(|read| has_statistics(read.column));
        let split =
            reads.clone().filter(|read| !read.is_strict).take(SPLIT_COLUMNS_MAX).map(|read| read.column).collect();
        let columns = reads.map(|read| read.column).collect();
        Some(Self { typed, columns, split })
    }
}

impl RowPredicate for IntervalPredicate {
    fn columns(&self) -> &[usize] {
        &self.columns
    }

    fn excludes(&self, bounds: &[ColumnBounds]) -> bool {
        // Three-valued logic reads a null flag several times, so its intervals are tight only if the flag is known.
        // Evaluate one case for each subset of the `split` columns, assuming that this subset is null.
        (0..1 << self.split.len()).all(|case: u32| {
            let state_of = |column: usize| {
                let position = self.columns.iter().position(|own| *own == column);
                let bounds = position.map_or(&ColumnBounds::Unknown, |position| &bounds[position]);
                let assumed = self.split.iter().position(|own| *own == column).map(|bit| case >> bit & 1 == 1);
                ColumnState { bounds, is_null: if *bounds == ColumnBounds::Null { Some(true) } else { assumed } }
            };
            self.typed.reads().iter().any(|read| read.is_strict && state_of(read.column).is_null == Some(true))
                || evaluate(&self.typed, &state_of) == Some(false)
                || self.typed.nulls().is_some_and(|is_null| evaluate(is_null, &state_of) == Some(true))
        })
    }
}

struct ColumnState<'b> {
    bounds: &'b ColumnBounds,
    /// Whether the column is null, if that is the same in all rows.
    is_null: Option<bool>,
}

/// Returns the value of a boolean formula, if it is the same in all rows.
fn evaluate<'b>(typed: &TypedFormula, state_of: &dyn Fn(usize) -> ColumnState<'b>) -> Option<bool> {
    let mut registers = Vec::<Interval>::with_capacity(typed.instructions().len());
    for instruction in typed.instructions() {
        let at = |register: u32| &registers[register as usize];
        let interval = match instruction.operation {
            Operation::Input(index) => {
                let own = &typed.inputs()[index as usize];
                let ColumnState { bounds, is_null } = state_of(own.column);
                if own.nulls { is_null.map(always) } else { input(typed, own, bounds) }
            }
            Operation::Constant(bits) => constant(typed, bits, instruction.ty).map(|value| [value.clone(), value]),
            Operation::Unary(UnaryOperation::Not, a) => truth(at(a)).map(|holds| always(!holds)),
            Operation::Unary(operation, a) => at(a).as_ref().and_then(|ends| monotonic(operation, ends)),
            Operation::Binary(operation, a, b) => logical(operation, at(a), at(b)).map(always),
            Operation::Select(condition, then, otherwise) => {
                truth(at(condition)).and_then(|holds| at(if holds { then } else { otherwise }).clone())
            }
        };
        registers.push(interval);
    }
    truth(&registers[typed.result() as usize])
}

fn always(holds: bool) -> [Scalar; 2] {
    [Scalar::Boolean(holds), Scalar::Boolean(holds)]
}

fn truth(interval: &Interval) -> Option<bool> {
    match interval {
        Some([Scalar::Boolean(least), Scalar::Boolean(greatest)]) if least == greatest => Some(*least),
        _ => None,
    }
}

/// Returns the interval of an input. Dates and timestamps become ints, as in the registers.
fn input(typed: &TypedFormula, input: &Input, bounds: &ColumnBounds) -> Interval {
    match (bounds, input.test) {
        (ColumnBounds::Between([Scalar::String(least), Scalar::String(greatest)]), Some(test)) => {
            text_test(&typed.tests()[test], least, greatest).map(always)
        }
        (ColumnBounds::Between(ends), None) if order(&ends[0], &ends[1])?.is_le() => {
            Some(ends.clone().map(|end| match end {
                Scalar::Date(int) | Scalar::Timestamp(int) => Scalar::Int(int),
                end => end,
            }))
        }
        _ => None,
    }
}

fn constant(typed: &TypedFormula, bits: u64, ty: RegisterType) -> Option<Scalar> {
    Some(match ty {
        RegisterType::Int | RegisterType::Date | RegisterType::Timestamp => Scalar::Int(bits.cast_signed()),
        RegisterType::Float => Scalar::Float(f64::from_bits(bits)),
        RegisterType::Boolean => Scalar::Boolean(bits != 0),
        RegisterType::Decimal => Scalar::Decimal(*typed.decimals().get(bits as usize)?),
        RegisterType::Text => return None,
    })
}

/// Applies `operation` to both ends of an interval. Returns `None` unless it is known to be non-decreasing there.
fn monotonic(operation: UnaryOperation, ends: &[Scalar; 2]) -> Interval {
    let [Scalar::Int(least), Scalar::Int(greatest)] = *ends else { return None };
    match operation {
        UnaryOperation::IntToFloat => Some([least, greatest].map(|end| Scalar::Float(end as f64))),
        UnaryOperation::IntToDecimal => Some([least, greatest].map(|end| Scalar::Decimal(end.into()))),
        // Date functions in a local time zone are excluded: they are not monotonic, because clocks can be set back.
        UnaryOperation::Date(precision @ (Precision::Day | Precision::Microsecond), function) => {
            let year = |end| DateFunction::Field(DateField::Year).apply(precision, end);
            match function {
                DateFunction::Convert | DateFunction::Truncate(_) | DateFunction::Field(DateField::Year) => {}
                DateFunction::Field(DateField::Month) if year(least) == year(greatest) => {}
                _ => return None,
            }
            Some([function.apply(precision, least)?, function.apply(precision, greatest)?].map(Scalar::Int))
        }
        _ => None,
    }
}

/// Returns the value of a comparison or a logical operation, if it is the same in all rows.
fn logical(operation: BinaryOperation, a: &Interval, b: &Interval) -> Option<bool> {
    use BinaryOperation as B;
    let compared = |comparison| {
        let (a, b) = a.as_ref().zip(b.as_ref())?;
        uniform(comparison, order(&a[0], &b[1])?, order(&a[1], &b[0])?)
    };
    match operation {
        B::And | B::Or => {
            let (deciding, both) = (Some(operation == B::Or), [truth(a), truth(b)]);
            if both.contains(&deciding) { deciding } else { both[0].and(both[1]) }
        }
        B::EqualBoolean => compared(Comparison::Equal),
        B::NotEqualBoolean => compared(Comparison::NotEqual),
        B::CompareInt(comparison) | B::CompareDecimal(comparison) => compared(comparison),
        // Statistics ignore NaN, so the result is valid only if a comparison with NaN gives the same result.
        B::CompareFloat(comparison) | B::CompareMixed(comparison) => {
            compared(comparison).filter(|holds| *holds == comparison.holds(None))
        }
        _ => None,
    }
}

/// Returns the result of `comparison`, if it is the same for every `Ordering` from `least` to `greatest`.
fn uniform(comparison: Comparison, least: Ordering, greatest: Ordering) -> Option<bool> {
    let middle = if least == greatest { least } else { Ordering::Equal };
    let results = [least, middle, greatest].map(|order| comparison.holds(Some(order)));
    (results == [results[0]; 3]).then_some(results[0])
}

/// Returns the result of a test, if it is the same for all strings from `least` to `greatest`.
fn text_test(test: &TextTest, least: &str, greatest: &str) -> Option<bool> {
    let is_outside = |text: &String| !(least..=greatest).contains(&text.as_str());
    match test {
        _ if least > greatest => None,
        _ if least == greatest => Some(test.holds(least)),
        TextTest::Compare(comparison, text) => uniform(*comparison, least.cmp(text), greatest.cmp(text)),
        TextTest::StartsWith(prefix) => (is_outside(prefix) && !test.holds(least)).then_some(false),
        TextTest::IsOneOf(texts) => texts.iter().all(is_outside).then_some(false),
        TextTest::EndsWith(_) => None,
    }
}
