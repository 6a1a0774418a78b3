//! Tests that the evaluation over intervals never excludes a row that satisfies its condition, or fails in it.

use crate::program::intervals::{ComputedColumns, PushedFormula, predicates};
use crate::program::sheet::ValueSource;
use proptest::prelude::*;
use proptest::sample::select;
use quipu_engine::Plan;
use quipu_formula::{Evaluator, Formula, FormulaError};
use quipu_ir::TypedFormula;
use quipu_kernel::compare::order;
use quipu_spec::decimal::Decimal;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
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

fn parse(text: &str) -> Formula {
    Formula::parse(text, &FormulaLimits::default()).unwrap()
}

/// Evaluates a formula as a job does, for which a null in a strict column is the result, whatever else might fail.
fn evaluate(formula: &Formula, values: &[(String, Scalar)]) -> Result<Scalar, FormulaError> {
    if values.iter().any(|(name, value)| *value == Scalar::Empty && formula.names().strict.contains(name)) {
        return Ok(Scalar::Empty);
    }
    Evaluator::new(formula, &[], values, &FormulaLimits::default()).evaluate_once()
}

/// Returns whether statistics exclude `rows`. Each of `replaced` computes a column anew, before the `conjuncts` run.
fn excludes(replaced: &[(usize, String)], conjuncts: &[Formula], rows: &[Row]) -> bool {
    let (limits, mut columns) = (FormulaLimits::default(), COLUMNS.map(|(name, ty)| (name.to_owned(), ty)));
    let (mut computed, mut sources) = (ComputedColumns::new(), Vec::from_iter((0..6).map(ValueSource::Input)));
    for (index, (column, text)) in replaced.iter().enumerate() {
        let plan = Plan::new(&parse(text), &columns, &[], &limits, TierChoice::Auto);
        let Some((typed, ty)) = plan.vectorised().zip(plan.value_type().one()) else { return false };
        computed.insert(index, PushedFormula::new(typed.clone(), sources.clone(), &limits));
        (sources[*column], columns[*column].1) = (ValueSource::Formula(index), ty);
    }
    let typed = conjuncts.iter().map_while(|formula| TypedFormula::new(formula, &columns, &[]).ok());
    let mut pushed = typed.map(|typed| PushedFormula::new(typed, sources.clone(), &limits));
    predicates(&computed, &mut pushed, &|_| true).iter().any(|predicate| {
        predicate.excludes(&Vec::from_iter(predicate.columns().iter().map(|column| statistics(rows, *column))))
    })
}

fn replacement() -> impl Strategy<Value = (usize, String)> {
    let others = [(3, "left(s, 1)"), (3, "coalesce(s, 'b')"), (3, "if(b, s, 'a')"), (4, "date(t)"), (4, "date(t) + n")];
    prop_oneof![
        2 => (0..3_usize, number()),
        1 => (Just(5), condition()),
        1 => select(others.to_vec()).prop_map(|(column, text)| (column, text.to_owned())),
    ]
}

fn number() -> impl Strategy<Value = String> {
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
    number.prop_map(String::from).prop_recursive(2, 3, 2, move |inner| {
        (select(forms.to_vec()), inner.clone(), inner)
            .prop_map(|(form, a, b)| form.replacen('B', &b, 1).replacen('A', &a, 1))
    })
}

fn condition() -> impl Strategy<Value = String> {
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
        (prop_oneof![2 => (number(), number()), 1 => others], select(&["<", "<=", "==", "!=", ">=", ">"][..]));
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
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn condition_is_false_or_null_in_pruned_rows(
        replaced in prop::collection::vec(replacement(), 0..3),
        texts in prop::collection::vec(condition(), 1..3),
        rows in prop::collection::vec(prop::array::uniform6(0..6_usize), 1..4),
    ) {
        let conjuncts = Vec::from_iter(texts.iter().map(|text| parse(text)));
        for row in if excludes(&replaced, &conjuncts, &rows) { &rows[..] } else { &[] } {
            let mut values = Vec::from_iter((0..6).map(|at| (COLUMNS[at].0.to_owned(), cell(at, row[at]))));
            for (column, text) in &replaced {
                values[*column].1 = evaluate(&parse(text), &values).unwrap();
            }
            let mut results = conjuncts.iter().map(|own| evaluate(own, &values));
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
        "(n == 5 && s == 'a') || (n == 7 && x < 0.5 && d > 0)",
        "(s == 'a' && x < 0.5 && d > 0 && n == 5) || n == 7",
        "2 * n + 1 > 5",
        "abs(x - 5) < 2",
        "d * 100 > 200 / 3.0",
        "date(t) in ('1971-01-01', '1972-01-01')",
        "date(t, 'Asia/Tokyo') + 7 > eomonth('1970-01-05')",
        "s like 'b%c'",
        "left(s, 1) == lower('B')",
        "s ilike '%a%'; n % 2 == 0; n * n < 9; x > 3",
    ] {
        let conjuncts = Vec::from_iter(text.split(';').map(parse));
        assert!(excludes(&[], &conjuncts, &[[1; 6], [2; 6], [5; 6]]), "{text}");
    }
}

#[test]
fn computed_columns_exclude_rows_unless_they_may_fail() {
    for (column, formula, condition, is_excluded) in [
        (0, "year(t)", "n == 1971", true),
        (2, "d * n", "d > 100", true),
        (3, "left(s, 1)", "s == 'b'", true),
        (4, "date(t)", "t > '1971-01-01'", true),
        (5, "n > 5 && n < 9", "b", true),
        (0, "n + 1", "x > 3", true),
        (0, "1 % n", "x > 3", false),
        (0, "n + 5", "n > 3", false),
        (0, "coalesce(n, 7)", "n > 3", false),
    ] {
        let found = excludes(&[(column, formula.into())], &[parse(condition)], &[[1; 6], [2; 6], [5; 6]]);
        assert_eq!(found, is_excluded, "{formula}: {condition}");
    }
}

#[test]
fn failure_between_the_ends_prevents_pruning() {
    for text in [
        format!("if(b, dec('0.1{}'), d) * 10000000000 > 1e12", "0".repeat(29)),
        format!("abs(d) - dec('1{}') > 0", "0".repeat(37)),
        "try(len(upper(s)) % 2, 10) > 9".into(),
    ] {
        assert!(!excludes(&[], &[parse(&text)], &[[0; 6], [1; 6], [3; 6]]), "{text}");
    }
}
