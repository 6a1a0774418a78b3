//! Tests that the evaluation over intervals never excludes a row that satisfies its condition.

use crate::program::intervals::IntervalPredicate;
use proptest::prelude::*;
use proptest::sample::select;
use quipu_formula::{Evaluator, Formula};
use quipu_ir::TypedFormula;
use quipu_kernel::compare::order;
use quipu_spec::decimal::Decimal;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{ColumnType, Scalar};
use quipu_table::columnar::{ColumnBounds, RowPredicate};

const COLUMNS: [(&str, ColumnType); 6] = [
    ("n", ColumnType::Int),
    ("x", ColumnType::Float),
    ("d", ColumnType::Decimal(Some(1))),
    ("s", ColumnType::String),
    ("t", ColumnType::Timestamp),
    ("b", ColumnType::Boolean),
];

/// For each column, the index of one of its five values; 5 is null.
type Row = [usize; 6];

fn cell(column: usize, choice: usize) -> Scalar {
    match (COLUMNS[column].1, choice as i64) {
        (_, 5) => Scalar::Empty,
        (ColumnType::Int, int) => Scalar::Int(int - 1),
        (ColumnType::Float, _) => Scalar::Float([-0.0, 0.0, 1.0, 2.5, f64::NAN][choice]),
        (ColumnType::Decimal(_), int) => Scalar::Decimal(Decimal::from_i64_units(5 * int - 5, 1)),
        (ColumnType::String, _) => Scalar::String(["", "a", "ab", "b", "c"][choice].into()),
        (ColumnType::Timestamp, int) => Scalar::Timestamp((int - 1) * 20 * 86_400_000_000),
        (_, int) => Scalar::Boolean(int > 2),
    }
}

fn statistics(rows: &[Row], column: usize) -> ColumnBounds {
    let mut values = Vec::from_iter(rows.iter().map(|row| cell(column, row[column])));
    if values.iter().all(|value| *value == Scalar::Empty) {
        return ColumnBounds::Null;
    }
    values.retain(|value| order(value, value).is_some());
    values.sort_by(|a, b| order(a, b).unwrap());
    let ends = values.first().cloned().zip(values.last().cloned());
    ends.map_or(ColumnBounds::Unknown, |ends| ColumnBounds::Between(ends.into()))
}

fn excludes(formula: &Formula, rows: &[Row]) -> bool {
    let typed = TypedFormula::new(formula, &COLUMNS.map(|(name, ty)| (name.to_owned(), ty)), &[]);
    typed.ok().and_then(|typed| IntervalPredicate::new(typed, &|_| true)).is_some_and(|predicate| {
        predicate.excludes(&Vec::from_iter(predicate.columns().iter().map(|column| statistics(rows, *column))))
    })
}

fn condition() -> impl Strategy<Value = String> {
    let number = select(
        &[
            "n",
            "x",
            "d",
            "0",
            "1",
            "1.5",
            "3 - 1",
            "month(t)",
            "float(n)",
            "coalesce(n, 2)",
            "if(b, x, 1.0)",
            "nullif(n, 1)",
        ][..],
    );
    let others = select(&[("s", "\"ab\""), ("\"a\"", "s"), ("date(t)", "\"1970-01-21\""), ("year(t)", "1970")][..]);
    let compared =
        (prop_oneof![2 => (number.clone(), number), 1 => others], select(&["<", "<=", "==", "!=", ">=", ">"][..]));
    let tests = [
        "b",
        "b == false",
        "is_null(x)",
        "starts_with(s, \"a\")",
        "contains((\"a\", \"c\"), s)",
        "contains((0, 2), n)",
    ];
    let leaf = prop_oneof![
        3 => compared.prop_map(|((a, b), sign)| format!("{a} {sign} {b}")),
        1 => select(tests.to_vec()).prop_map(String::from),
    ];
    leaf.prop_recursive(3, 8, 2, |inner| {
        let parts = (select(&["", "!"][..]), inner.clone(), select(&["&&", "||"][..]), inner);
        parts.prop_map(|(not, a, sign, b)| format!("{not}(({a}) {sign} ({b}))"))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]

    #[test]
    fn condition_is_false_or_null_in_pruned_rows(
        text in condition(),
        rows in prop::collection::vec(prop::array::uniform6(0..6_usize), 1..4),
    ) {
        let limits = FormulaLimits::default();
        let formula = Formula::parse(&text, &limits).unwrap();
        for row in if excludes(&formula, &rows) { &rows[..] } else { &[] } {
            let values = Vec::from_iter((0..6).map(|column| (COLUMNS[column].0.to_owned(), cell(column, row[column]))));
            let value = Evaluator::new(&formula, &[], &values, &limits).evaluate_once();
            prop_assert!(matches!(value, Ok(Scalar::Boolean(false) | Scalar::Empty)), "{value:?} for {values:?}");
        }
    }
}

#[test]
fn common_conditions_exclude_rows() {
    for text in [
        "n > 3 - 1",
        "d < -0.25",
        "b",
        "!(n < 5)",
        "year(t) == 1971",
        "month(t) == 2",
        "date(t) > date(\"1970-02-01\") - 7",
        "starts_with(s, \"b\")",
        "contains((\"\", \"c\"), s)",
        "(n > 5 && n < 9) || (x > 3 && x < 4)",
    ] {
        assert!(
            excludes(&Formula::parse(text, &FormulaLimits::default()).unwrap(), &[[1; 6], [2; 6], [5; 6]]),
            "{text}"
        );
    }
}
