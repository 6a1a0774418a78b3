//! Estimates the cost of a formula per row, to choose a tier, to size shards and to inform users.

use super::TextKernel as K;
use super::{BinaryOperation, ExpensiveFunction, LoopKind, LoopStage, Operation, TypedFormula, UnaryOperation};
use quipu_kernel::math::{Function1, Function2};

/// Nanoseconds per row of an operation on cached blocks, on a 2020s CPU with 256-bit vectors.
const SIMPLE_NS: f64 = 0.15;
const DIVIDE_NS: f64 = 0.6;
const CHECKED_NS: f64 = 0.4;
const INT_DIVIDE_NS: f64 = 3.0;
const FUNCTION_NS: f64 = 2.5;
const POWER_NS: f64 = 8.0;
const REMAINDER_NS: f64 = 10.0;
const SPECIAL_NS: f64 = 15.0;
const INT_FUNCTION_NS: f64 = 30.0;
const DATE_NS: f64 = 5.0;
const DECIMAL_NS: f64 = 4.0;
const DISTRIBUTION_NS: f64 = 500.0;
/// The assumed nanoseconds per call of a WebAssembly function, whose real cost is unknown.
const MODULE_NS: f64 = 100.0;
const TEXT_TEST_NS: f64 = 4.0;
const TEXT_KERNEL_NS: f64 = 10.0;
const BODY_NS: f64 = 80.0;
const ELEMENT_NS: f64 = 4.0;
/// The typical number of steps of `solve`, and the nanoseconds that each takes to choose the next point.
const SOLVE_STEPS: f64 = 12.0;
const SOLVE_STEP_NS: f64 = 3.0;

impl TypedFormula {
    /// Returns the estimated nanoseconds per row of vectorised evaluation.
    pub fn cost_ns(&self) -> f64 {
        let tests = self.tests().len() as f64 * TEXT_TEST_NS;
        let mut loops = Vec::new();
        for own in self.loops() {
            let stage = |stage: &LoopStage| match stage {
                LoopStage::Formula(formula) => formula.cost_ns(),
                LoopStage::Call(function, ..) => {
                    cost_with_loops(Operation::Binary(BinaryOperation::Call(*function), 0, 0), &loops)
                }
            };
            let step: f64 = own.stages.iter().map(stage).sum();
            loops.push(if own.kind == LoopKind::Solve {
                SOLVE_STEPS * (step + SOLVE_STEP_NS)
            } else {
                own.steps as f64 * step
            });
        }
        tests
            + self.instructions().iter().map(|instruction| cost_with_loops(instruction.operation, &loops)).sum::<f64>()
    }
}

/// Returns the estimated nanoseconds of an operation. `loops` holds the estimate for each loop.
fn cost_with_loops(operation: Operation, loops: &[f64]) -> f64 {
    match operation {
        Operation::Binary(BinaryOperation::Call(ExpensiveFunction::Loop(index)), ..) => loops[usize::from(index)],
        other => cost_of(other),
    }
}

pub(super) fn cost_of(operation: Operation) -> f64 {
    use BinaryOperation as B;
    use UnaryOperation as U;
    match operation {
        Operation::Constant(_) | Operation::Binary(B::Argument, ..) => 0.0,
        Operation::Binary(B::Call(ExpensiveFunction::LoopState(..) | ExpensiveFunction::Defer), ..) => SIMPLE_NS,
        Operation::Binary(B::Call(ExpensiveFunction::Element(_)), ..) => ELEMENT_NS,
        Operation::Binary(B::Call(ExpensiveFunction::Module(_)), ..) => MODULE_NS,
        Operation::Binary(B::Call(ExpensiveFunction::Distribution(_)), ..) => DISTRIBUTION_NS,
        Operation::Binary(
            B::Call(ExpensiveFunction::Text(K::RegexMatches | K::RegexExtract | K::RegexReplace)),
            ..,
        ) => BODY_NS,
        Operation::Binary(B::Call(ExpensiveFunction::Text(_)), ..) => TEXT_KERNEL_NS,
        Operation::Binary(B::Call(ExpensiveFunction::Body(_)), ..) => BODY_NS,
        Operation::Unary(
            U::Math(
                Function1::Erf
                | Function1::Erfc
                | Function1::Gamma
                | Function1::LnGamma
                | Function1::NormCdf
                | Function1::NormInv,
            ),
            _,
        ) => SPECIAL_NS,
        Operation::Unary(U::Math(_), _) => FUNCTION_NS,
        Operation::Unary(U::Sqrt, _) | Operation::Binary(B::DivFloat, ..) => DIVIDE_NS,
        Operation::Binary(B::DivInt | B::RemInt, ..) => INT_DIVIDE_NS,
        Operation::Binary(B::Math(Function2::Pow | Function2::Log), ..) => POWER_NS,
        Operation::Binary(B::Math(Function2::Rem | Function2::Mod | Function2::FloorDiv), ..) => REMAINDER_NS,
        Operation::Binary(B::Math(_), ..) => 2.0 * FUNCTION_NS,
        Operation::Unary(U::Date(..), _) | Operation::Binary(B::Date(..), ..) => DATE_NS,
        Operation::Unary(U::FloatToDecimal | U::DecimalToInt | U::DecimalToFloat | U::Decimal(_), _)
        | Operation::Binary(B::Decimal(_) | B::CompareDecimal(_) | B::CompareDecimalFloat(_), ..) => DECIMAL_NS,
        other if other.is_int_function() => INT_FUNCTION_NS,
        Operation::Binary(B::CompareMixed(_), ..) => CHECKED_NS,
        other if other.can_fail() => CHECKED_NS,
        _ => SIMPLE_NS,
    }
}
