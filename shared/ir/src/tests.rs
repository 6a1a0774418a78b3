//! Tests of lowering: which formulas it accepts, and which instructions it shares and keeps.

use super::{TypedFormula, Untyped};
use quipu_formula::{Formula, FormulaLimits};
use quipu_spec::job::{ColumnType, Scalar};

fn typed(text: &str) -> Result<TypedFormula, Untyped> {
    let formula = Formula::parse(text, &FormulaLimits::default()).unwrap();
    let variables = [
        ("x", ColumnType::Float),
        ("y", ColumnType::Float),
        ("i", ColumnType::Int),
        ("j", ColumnType::Int),
        ("b", ColumnType::Boolean),
        ("s", ColumnType::String),
    ]
    .map(|(name, ty)| (name.to_string(), ty));
    TypedFormula::new(&formula, &variables, &[("k".into(), Scalar::Int(2)), ("t".into(), Scalar::String("a".into()))])
}

fn shown(text: &str) -> String {
    typed(text).unwrap().to_string()
}

#[test]
fn identical_operations_share_one_register() {
    assert_eq!(
        shown("x * x + x * x"),
        "%0 = column 0: float\n%1 = MulFloat %0 %0: float\n%2 = AddFloat %1 %1: float\nresult %2"
    );
}

#[test]
fn constant_expressions_are_folded() {
    assert_eq!(shown("k * 3 + 1"), "%0 = 7: int\nresult %0");
    assert_eq!(shown("x + k"), "%0 = column 0: float\n%1 = 2.0: float\n%2 = AddFloat %0 %1: float\nresult %2");
}

#[test]
fn unused_fallible_operations_are_kept() {
    assert_eq!(
        shown("i / j; 1.5"),
        "%0 = column 2: int\n%1 = column 3: int\n%2 = DivInt %0 %1: int\n%3 = 1.5: float\nresult %3"
    );
    assert_eq!(shown("x / y; 1.5"), "%0 = 1.5: float\nresult %0");
}

#[test]
fn fallible_operations_in_a_branch_are_guarded() {
    assert_eq!(
        shown("i; j; if(b, i / j, 0)"),
        "%0 = column 2: int\n%1 = column 3: int\n%2 = column 4: boolean\n%3 = 1: int\n%4 = Select %2 %1 %3: int\n\
         %5 = DivInt %0 %4: int\n%6 = 0: int\n%7 = Select %2 %5 %6: int\nresult %7"
    );
    assert!(shown("b && i / j > 1").contains("Select"));
    // An operation needs no guard if it can't fail, or if the row computes it anyway.
    assert!(!shown("b && i / 3 > 1").contains("Select"));
    assert!(!shown("b && x / y > 1.0").contains("Select"));
    assert!(!shown("i / j > 2 || i / j < -2").contains("Select"));
    assert_eq!(shown("if(true, 1, 9223372036854775807 + 1)"), "%0 = 1: int\nresult %0");
}

#[test]
fn integer_operations_never_fail_on_their_placeholder_operands() {
    use super::BinaryOperation as B;
    use super::{UnaryOperation as U, apply_binary, apply_unary, lower};
    use quipu_kernel::math::IntFunction;
    let whole = [IntFunction::Gcd, IntFunction::Lcm, IntFunction::Binomial].map(B::Whole);
    let operators = [B::AddInt, B::SubInt, B::MulInt, B::DivInt, B::RemInt, B::ShiftLeft, B::ShiftRight];
    for operation in operators.into_iter().chain(whole) {
        for a in [i64::MIN, -1, 0, 1, i64::MAX] {
            let b = lower::guards::harmless(operation);
            assert!(apply_binary(operation, a.cast_unsigned(), b).is_some(), "{operation:?} {a} {b}");
        }
    }
    for operation in [U::NegateInt, U::AbsInt, U::FloatToInt, U::Factorial] {
        assert!(apply_unary(operation, 0).is_some(), "{operation:?}");
    }
}

#[test]
fn assignments_are_lowered_to_registers() {
    assert_eq!(shown("a = x * y; a += a; a"), shown("x * y + x * y"));
    assert_eq!(shown("x = y; x"), shown("y"));
    assert_eq!(typed("x = 1.0; x + y").unwrap().inputs().len(), 1);
    assert_eq!(shown("if(b, (u = x * y; u + u), x)"), shown("if(b, x * y + x * y, x)"));
    assert_eq!(shown("if(b, (y = x; 0), 0); x; y"), shown("b; x; if(b, x, y)"));
}

#[test]
fn text_predicates_are_lowered_to_boolean_inputs() {
    for text in [
        "s == \"a\"",
        "t != s && x > 1.0",
        "starts_with(s, t) || ends_with(s, \"b\")",
        "contains((\"a\", \"b\"), s)",
        "lookup(s, (\"a\", 1.5), (\"b\", x), 0.0)",
        "if(s < \"m\", x, y)",
    ] {
        let typed = typed(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert!(!typed.tests().is_empty(), "{text}");
    }
    // Equal predicates share one input.
    assert_eq!(typed("s == \"a\" || s == \"a\"").unwrap().inputs().len(), 1);
}

#[test]
fn lowering_errors_state_their_reason() {
    for (text, reason) in [
        ("if(b, 1, true)", "the type of if depends on the row: int or boolean at character 1"),
        ("x = min(i, x); x", "whether x keeps its type depends on the row at character 3"),
        ("(x, y)", "its value is a tuple"),
        ("x + b", "+ of a boolean fails in every row at character 3"),
        ("b && i", "&& takes booleans: with ints it fails in every row at character 3"),
        ("a = 1; a = 1.5; a", "a variable that holds int is assigned float, which fails in every row at character 10"),
        ("len((x, y))", "len is not computed by the engine at character 1"),
        ("unknown", "it reads an unknown variable at character 1"),
        ("if(b, (u = x; 0), 0); u", "what u holds depends on the row at character 23"),
        ("nullif(dec(i), x)", "its value is a decimal that depends on a comparison or conversion between types"),
        ("a = 1", "an assignment has no value"),
        ("a = 1;", "its value is empty"),
    ] {
        assert_eq!(typed(text).map_err(|untyped| untyped.to_string()), Err(reason.to_string()), "{text}");
    }
}

#[test]
fn values_of_different_types_are_never_equal() {
    assert_eq!(shown("b == 1"), "%0 = false: boolean\nresult %0");
    assert_eq!(shown("b != 1"), "%0 = true: boolean\nresult %0");
}

#[test]
fn ints_and_floats_are_compared_by_value() {
    assert_eq!(shown("x >= i"), "%0 = column 0: float\n%1 = column 2: int\n%2 = LessEqual %1 %0: boolean\nresult %2");
    for (mixed, same) in [
        ("i < 2.5", "i < 3"),
        ("i <= 2.5", "i <= 2"),
        ("i > -2.5", "i > -3"),
        ("2.5 >= i", "i <= 2"),
        ("i == 2.0", "i == 2"),
        ("i == 2.5", "false"),
        ("i != 2.5", "true"),
        ("i < 1e19", "true"),
        ("i >= 9223372036854775808", "false"),
        ("i == nan", "false"),
        ("x < 3", "x < 3.0"),
        ("3 < x", "x > 3.0"),
    ] {
        assert_eq!(shown(mixed), shown(same), "{mixed}");
    }
    // This int is not representable as a float.
    assert!(shown("x == 9007199254740993").contains("9007199254740993"));
}

#[test]
fn slower_formulas_have_higher_cost_estimates() {
    let cost = |text: &str| typed(text).unwrap().cost_ns();
    assert!(cost("x ^ y") > cost("math::sin(x)"));
    assert!(cost("math::sin(x)") > cost("x * y"));
    assert_eq!(cost("1 + 2"), 0.0);
}

#[test]
fn lowering_a_deep_formula_does_not_overflow_a_small_stack() {
    let limits = FormulaLimits { tokens_max: 16_000, tree_depth_max: 8_000, ..FormulaLimits::CEILING };
    let work = move || {
        let sum = Formula::parse(&format!("x{}", "+x".repeat(7_900)), &limits).unwrap();
        TypedFormula::new(&sum, &[("x".into(), ColumnType::Float)], &[]).is_ok()
    };
    assert!(std::thread::Builder::new().stack_size(256 * 1024).spawn(work).unwrap().join().is_ok());
}
