//! Tests that the evaluation over intervals never excludes a row that satisfies its condition, or fails in it.

use crate::program::intervals::predicates;
use proptest::prelude::*;
use proptest::sample::select;
use quipu_formula::{Evaluator, Formula};
use quipu_ir::TypedFormula;
use quipu_kernel::compare::order;
use quipu_spec::decimal::Decimal;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{ColumnType, Scalar};
use quipu_table::columnar::ColumnBounds;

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

fn excludes(conjuncts: &[Formula], rows: &[Row]) -> bool {
    let lower = |formula| TypedFormula::new(formula, &COLUMNS.map(|(name, ty)| (name.to_owned(), ty)), &[]).ok();
    predicates(&mut conjuncts.iter().map_while(lower), &|_| true, &FormulaLimits::default()).iter().any(|predicate| {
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
            "4611686018427387904",
            "(1.0 / 3)",
            "int(\"2\")",
            "len(s)",
            "quarter(t, \"America/Lima\")",
            "(date(t) - date(1970))",
        ][..],
    );
    let forms = [
        "(A + B)",
        "(A - B)",
        "(A * B)",
        "(A / B)",
        "(A % B)",
        "floor_div(A, B)",
        "max(A, B)",
        "try(A, B)",
        "(-(A))",
        "abs(A)",
        "round(A)",
        "sqrt(A)",
        "int(A)",
        "float(A)",
    ];
    let number = number.prop_map(String::from).prop_recursive(2, 3, 2, move |inner| {
        (select(forms.to_vec()), inner.clone(), inner)
            .prop_map(|(form, a, b)| form.replacen('B', &b, 1).replacen('A', &a, 1))
    });
    let others = select(
        &[
            ("s", "\"ab\""),
            ("\"a\"", "s"),
            ("date(t)", "\"1970-01-21\""),
            ("year(t)", "1970"),
            ("date(t, \"America/Lima\")", "\"1969-12-31\""),
            ("date(t) + n", "eomonth(\"1969-12-05\")"),
            ("date_add(t, n * 100000000, \"hour\")", "from_unix_time(0)"),
            ("left(s, 1)", "lower(\"A\")"),
            ("left(s, n)", "\"a\" + \"b\""),
        ][..],
    )
    .prop_map(|(a, b)| (a.to_owned(), b.to_owned()));
    let compared =
        (prop_oneof![2 => (number.clone(), number), 1 => others], select(&["<", "<=", "==", "!=", ">=", ">"][..]));
    let tests = [
        "b",
        "b == false",
        "is_null(x)",
        "like(s, \"a_%\")",
        "like(s, \"%b\")",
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
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn condition_is_false_or_null_in_pruned_rows(
        texts in prop::collection::vec(condition(), 1..3),
        rows in prop::collection::vec(prop::array::uniform6(0..6_usize), 1..4),
    ) {
        let limits = FormulaLimits::default();
        let conjuncts = Vec::from_iter(texts.iter().map(|text| Formula::parse(text, &limits).unwrap()));
        for row in if excludes(&conjuncts, &rows) { &rows[..] } else { &[] } {
            let values = Vec::from_iter((0..6).map(|column| (COLUMNS[column].0.to_owned(), cell(column, row[column]))));
            let mut results = conjuncts.iter().map(|own| Evaluator::new(own, &[], &values, &limits).evaluate_once());
            let value = results.find(|value| !matches!(value, Ok(Scalar::Boolean(true))));
            prop_assert!(matches!(value, Some(Ok(Scalar::Boolean(false) | Scalar::Empty))), "{value:?} for {values:?}");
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
        "2 * n + 1 > 5",
        "abs(x - 5) < 2",
        "d * 100 > 200 / 3.0",
        "date(t) in ('1971-01-01', '1972-01-01')",
        "date(t, 'Asia/Tokyo') + 7 > eomonth('1970-01-05')",
        "s like 'b%c'",
        "left(s, 1) == lower('B')",
        "s ilike '%a%'; n % 2 == 0; n * n < 9; x > 3",
    ] {
        let conjuncts =
            Vec::from_iter(text.split(';').map(|own| Formula::parse(own, &FormulaLimits::default()).unwrap()));
        assert!(excludes(&conjuncts, &[[1; 6], [2; 6], [5; 6]]), "{text}");
    }
}
