//! Compares every tier with the tree-walking evaluator, on columns that include edge cases.

use super::{Engine, Plan};
use quipu_formula::{Definitions, Evaluator, Formula, FormulaLimits};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowError, RowState, TextList, Texts, Values};
use quipu_spec::calendar::{DATES, TIMESTAMPS};
use quipu_spec::decimal::{Decimal, POWERS_OF_TEN};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{ColumnType, OnError, Scalar, SymbolPolicy};
use std::ops::RangeInclusive;
use std::sync::Arc;

const FLOATS: [f64; 14] = [
    f64::NAN,
    0.0,
    -0.0,
    f64::INFINITY,
    f64::NEG_INFINITY,
    5e-324,
    -2.2e-308,
    1.0,
    -1.5,
    2.5,
    1e300,
    f64::MAX,
    0.3,
    -7.25,
];
const INTS: [i64; 12] = [i64::MIN, i64::MAX, -1, 0, 1, 2, 63, 64, -64, 3_037_000_500, 1 << 52, -4_503_599_627_370_497];

/// Returns a block that pairs every edge case with every other. If `small`, the ints are small instead.
fn block(rows: usize, small: bool) -> Block {
    let ints = |step: usize| {
        let value = |i: usize| if small { (i * step % 2001) as i64 - 1000 } else { INTS[i / step % INTS.len()] };
        Column::Int((0..rows).map(value).collect())
    };
    let floats = |step: usize| Column::Float((0..rows).map(|i| FLOATS[i / step % FLOATS.len()]).collect());
    // Both ends of the supported range, and values between them.
    let moments = |range: &RangeInclusive<i64>, step: usize| -> Vec<i64> {
        let span = range.end() - range.start();
        let value = |i: usize| match i * step % 16 {
            0 => *range.start(),
            1 => *range.end(),
            _ => range.start() + (i * step) as i64 * (span / 4096 / 16 + 1) % span,
        };
        (0..rows).map(value).collect()
    };
    // Generates decimals of up to the maximum precision. If `places` is `None`, the scale varies by row.
    let decimals = |step: usize, places: Option<u8>| {
        let value = |i: usize| {
            let units = match i * step % 11 {
                0 if !small => POWERS_OF_TEN[38] - 1,
                1 if !small => -POWERS_OF_TEN[37],
                2 => 0,
                kind => ((i * step) as i128 - 2000) * POWERS_OF_TEN[kind * if small { 0 } else { 2 }],
            };
            Decimal::new(units, places.unwrap_or((i % 7) as u8)).unwrap()
        };
        Column::Decimal((0..rows).map(value).collect())
    };
    Block {
        first_row: BLOCK_ROWS,
        len: rows,
        columns: vec![
            floats(1),
            floats(14),
            ints(1),
            ints(12),
            Column::Boolean((0..rows).map(|i| i % 3 == 0).collect()),
            Column::Date(moments(&DATES, 1)),
            Column::Date(moments(&DATES, 7)),
            Column::Timestamp(moments(&TIMESTAMPS, 1)),
            decimals(1, Some(2)),
            decimals(3, None),
            Column::String((0..rows).map(|i| TEXTS[i % TEXTS.len()].to_owned()).collect()),
        ],
        nulls: vec![
            None,
            Some((0..rows).map(|i| i % 17 == 5).collect()),
            None,
            Some((0..rows).map(|i| i % 19 == 3).collect()),
            None,
            None,
            Some((0..rows).map(|i| i % 23 == 2).collect()),
            None,
            None,
            Some((0..rows).map(|i| i % 29 == 4).collect()),
            Some((0..rows).map(|i| i % 31 == 8).collect()),
        ],
        bad_rows: (0..rows)
            .filter(|i| i % 101 == 7)
            .map(|i| RowError::new(BLOCK_ROWS + i as u64, Code::CellType, "bad"))
            .collect(),
    }
}

fn columns() -> Vec<(String, ColumnType)> {
    use ColumnType::{Boolean, Date, Decimal, Float, Int, Timestamp};
    let numbers = [("x", Float), ("y", Float), ("i", Int), ("j", Int), ("b", Boolean)];
    let dates = [("d", Date), ("c", Date), ("at", Timestamp)];
    let decimals = [("price", Decimal(Some(2))), ("rate", Decimal(None))];
    let texts = [("land", ColumnType::String)];
    numbers.into_iter().chain(dates).chain(decimals).chain(texts).map(|(name, ty)| (name.into(), ty)).collect()
}

const TEXTS: [&str; 7] = ["DE", "NL", "", "de", "DEU", "\u{d6}sterreich", "NL "];

const FORMULAS: [&str; 164] = [
    "x + y * 2 - x / y",
    "x % y",
    "-x",
    "i + j",
    "i - j",
    "i * j",
    "i / j",
    "i % j",
    "-i",
    "math::abs(i) + math::abs(j)",
    "math::abs(x)",
    "floor(x) + ceil(y) + round(x * 3.7)",
    "math::sqrt(x)",
    "math::sin(x) * math::exp(y) + math::ln(x)",
    "x ^ y",
    "x ^ 2",
    "2 ^ x",
    "i ^ j",
    "math::atan2(x, y) + math::hypot(x, 3)",
    "math::log(x, 2) + math::cbrt(y)",
    "min(x, y, 0.0)",
    "max(x, y)",
    "min(i, j, 3)",
    "max(-1, i)",
    "bitand(i, j) + bitor(1, bitxor(i, 2)) ",
    "bitnot(i)",
    "shl(i, j)",
    "shr(i, j)",
    "shl(1, 3) + i",
    "i < j",
    "x <= y",
    "i >= y",
    "i == x",
    "x != i || i < y",
    "i > 2.5 && i != 2.0",
    "x <= 9007199254740993",
    "i == j && x != y || !b",
    "b == (x > 0.0)",
    "if(b, x, y)",
    "if(i > j, i / 3, j % 7)",
    "is_null(y)",
    "coalesce(y, x)",
    "coalesce(y, 1.0) + coalesce(j, 2) + x",
    "coalesce(i / j, j, -1)",
    "if(is_null(y), x, y * 2.0)",
    "if(is_null(y) && i > 0, i / j, i)",
    "if(b, y, x)",
    "if(y > 1.0, null, 3)",
    "if(b, null, if(x > 0.0, null, x))",
    "nullif(x, y)",
    "nullif(coalesce(j, 0), 1) / i",
    "t = y; u = t + 1.0; if(is_null(u), 0.0, u)",
    "b || y > 1.0",
    "coalesce(b && i / j > 0, is_null(j))",
    "if(j == 0, 0, i / j)",
    "j != 0 && i / j > 3",
    "i > 0 || math::abs(i) > 7 && -i < 9",
    "if(b, if(i < 0, -i, i + j), shl(i, j))",
    "if(i / j > 1, j / i, 0) + i / j",
    "if(b, (t = i * j; t - i), (t = j; t)) + t",
    "if(b, (i = 3; 1), i % j) * i",
    "math::is_nan(x) || math::is_finite(y) && math::is_infinite(x) != math::is_normal(y)",
    "t = x * x; u = t + y; t += 1.0; t * u",
    "i / j; 1.5",
    "x / y; 2",
    "i * i * i - 2 * i * j + 7",
    "3.5",
    "round(x, 2) + round_even(y, -1) + round_even(x) + trunc(y)",
    "sign(x) + sign(i)",
    "clamp(x, -1.0, y) + clamp(i, -3, j)",
    "mod(x, y) + floor_div(x, 3)",
    "mod(i, j)",
    "floor_div(i, j)",
    "sum(i, j, x) + mean(x, i, y)",
    "median(x, y, 1) + median(i, x, y, j)",
    "gcd(i, j) - lcm(i, 6)",
    "int(x) + int(b) + int(i) + int(y / 3.0)",
    "if(bool(i) == bool(x), float(b), float(i) + float(int(x)))",
    "binomial(i, j) + factorial(i)",
    "contains((1, 2.0, 3, 64, true), i)",
    "contains((0.0, nan, x, 7), y) || contains((i, 1), i / j)",
    "lookup(i, (1, x), (2.0, y), (j, 0.5), -1.0)",
    "lookup(b, (true, i), 0) + lookup(x > y, (b, 1), (!b, 2), 3)",
    "step(x, 0, (-1.5, 1), (0, 2), (2.5, 3), (1e300, j))",
    "step(i, false, (0, true), (1.5, b))",
    "interpolate(x, (-7.5, 1), (0, 2), (0.3, -1e300), (1e3, 0.1))",
    "interpolate(i, (-100, x), (1, y), (64.5, 3))",
    "polynomial(x, 1, 0.5, i, y)",
    "try(i / j, -1) + try(i % j, -2)",
    "try(i + j, 1) - try(i - j, 2) / 3",
    "try(i * j, 7)",
    "try(-i, 5) + try(math::abs(j), 6)",
    "try(shl(i, j), 0) + try(shr(i, j), 1)",
    "try(int(x * 1e17), try(int(y), factorial(5)))",
    "try(factorial(i) * factorial(j), i / j)",
    "try(i / j + j / i, if(b, i / j, 9)) + i / 3",
    "t = 1; try((t = i * j; t + i), t) + t",
    "if(b, try(i * i, null), coalesce(try(j / i, j), 4))",
    "polynomial(i, y) + polynomial(1.5, x, x)",
    "tau * erf(x) + expm1(y) - log1p(x) + norm_inv(norm_cdf(x)) + gamma(y) + lgamma(x) + degrees(radians(x)) + erfc(y)",
    "d + 1",
    "d - i",
    "d - c",
    "1 + min(c, d)",
    "if(b, d, c) > \"2024-02-29\"",
    "\"2024-02-29T10:00+01:00\" != at",
    "year(d) * 400 + yearday(d) + weekday(c)",
    "week(d) + month(at) * quarter(c) - day(at)",
    "hour(at) * 3600 + minute(at) * 60 + second(at)",
    "hour(at, \"Asia/Kolkata\") + year(at, \"Europe/Berlin\")",
    "date(at)",
    "date(at, \"America/New_York\")",
    "timestamp(d)",
    "timestamp(c, \"Europe/Berlin\")",
    "trunc(d, \"week\")",
    "trunc(at, \"month\", \"Europe/Berlin\")",
    "trunc(at, \"minute\")",
    "date_add(d, i, \"month\")",
    "date_add(at, j, \"days\", \"Europe/Berlin\")",
    "date_diff(c, d, \"year\")",
    "date_diff(at, timestamp(d), \"hour\")",
    "date(2000 + i % 100, 1 + mod(i, 12), 1 + mod(j, 31))",
    "if(b, d + i, date(i))",
    "if(is_null(c), d, c + j)",
    "coalesce(c, date(\"2024-02-29\"))",
    "price + rate",
    "price * i - rate",
    "price * 0.19 + dec(\"0.005\")",
    "round(price * rate, 2)",
    "round_even(price, -1) + floor(rate) + ceil(rate) + trunc(price)",
    "divide(price, rate, 3)",
    "if(rate == 0, price, divide_even(price, rate, 2))",
    "if(b, price, -abs(rate)) > i",
    "price >= rate || rate < 2.5",
    "min(price, rate, i) + max(price, 0)",
    "sum(price, i, 1.25)",
    "clamp(rate, -1, price)",
    "int(price) % 100 + i",
    "float(rate) * x + sqrt(price)",
    "price ^ 2",
    "if(b, rate, 1) * price",
    "float(if(b, rate, i))",
    "bool(price) && is_null(rate)",
    "coalesce(rate, price)",
    "y > 1.0 || price > 3",
    "if(price * i > 7, null, y)",
    "coalesce(nullif(price, j), rate) > 1.5 && b",
    "nullif(price, 0)",
    "nullif(i, price) + 1",
    "if(is_null(rate), dec(i), rate * 1.5)",
    "total = price; total += 1; total * 2",
    "dec(x) + price",
    "lookup(price, (0, 1.5), (-19.5, 2.5), 0.5)",
    "step(rate, dec(\"0.1\"), (0, dec(\"0.2\")), (100, dec(\"0.30\")))",
    "land == \"DE\"",
    "\"DE\" != land && x > 0",
    "land < \"NL\" || \"E\" >= land",
    "starts_with(land, \"DE\") || ends_with(land, \" \")",
    "contains((\"DE\", \"NL\", \"\"), land)",
    "lookup(land, (\"DE\", 19), (\"NL\", i), (\"DE\", 7), j)",
    "if(land == \"DE\", price * 1.19, price)",
    "if(is_null(land), 0.0, if(land == \"NL\", x, y))",
    "coalesce(land == \"DE\", b)",
    "if(land == \"NL\", 100 / i, 0)",
];

/// Formulas whose result is an int in only some rows.
const MIXED_FORMULAS: [&str; 8] = [
    "if(b, price * (1 - price), 0)",
    "if(like(land, \"D%\"), i, price)",
    "coalesce(price, 0)",
    "if(b, price, if(x > 0, null, j))",
    "if(b, price, 0) * i - 1",
    "try(price * i, 0)",
    "lookup(land, (\"DE\", price), 7)",
    "if(price > 0, x, 0)",
];

/// A formula with its plan for each tier under test. Blocks share the plans, so the JIT compiles the formula only once.
struct Case<'a> {
    text: &'a str,
    bindings: &'a [(String, Scalar)],
    formula: Formula,
    plans: Vec<(TierChoice, Arc<Plan>)>,
}

impl<'a> Case<'a> {
    fn new(text: &'a str, bindings: &'a [(String, Scalar)], choices: &[TierChoice]) -> Self {
        let limits = FormulaLimits::default();
        let formula = Formula::parse(text, &limits).unwrap();
        let mut plans = Vec::new();
        for &choice in choices {
            let plan = Plan::new(&formula, &columns(), bindings, &limits, choice);
            assert!(plan.vectorised().is_some(), "{text}: {:?}", plan.typed());
            assert_eq!(plan.typed().is_ok(), !MIXED_FORMULAS.contains(&text), "{text}: {:?}", plan.typed());
            plans.push((choice, Arc::new(plan)));
        }
        Self { text, bindings, formula, plans }
    }

    /// Compares each plan with one run of the tree evaluator.
    fn check(&self, block: &Block, selected: Option<&[bool]>, on_error: OnError) {
        let names: Vec<String> = columns().into_iter().map(|(name, _)| name).collect();
        let mut evaluator = Evaluator::new(&self.formula, &names, self.bindings, &FormulaLimits::default());
        let expected = evaluator.evaluate_where(block, selected, on_error);
        for (choice, plan) in &self.plans {
            let mut engine = Engine::new(plan);
            let mut values = Values::default();
            // Evaluate twice, to expose bugs in the reuse of buffers.
            for _ in 0..2 {
                engine.evaluate(block, selected, on_error, &mut values);
            }
            assert_same(self.text, *choice, &values, &expected);
        }
    }
}

#[test]
fn end_user_division_fails_in_the_same_rows_on_every_tier() {
    let (limits, policy) = (FormulaLimits::default(), SymbolPolicy { end_user: true, ..SymbolPolicy::default() });
    let (definitions, block) = (Definitions::from_policy(&policy, &limits, &[]).unwrap(), block(300, false));
    let divisions =
        ["x / y", "i / j", "y % x", "mod(x, j)", "floor_div(i, y)", "x / 0", "1 / 0", "x / 2", "x / max(y, 0)"];
    for division in divisions {
        for around in ["_", "try(_, -1.0)", "if(b, _, 2.0)", "coalesce(_, 2.0)", "try(_, try(_, 3.0)) + if(b, _, 0.0)"]
        {
            let text = around.replace('_', division);
            let formula = Formula::parse_with(&text, &limits, &definitions).unwrap();
            let plan = |choice| (choice, Arc::new(Plan::new(&formula, &columns(), &[], &limits, choice)));
            let plans = Vec::from([TierChoice::Interpreter, TierChoice::Jit].map(plan));
            assert!(plans[0].1.vectorised().is_some(), "{text}");
            Case { text: &text, bindings: &[], formula, plans }.check(&block, None, OnError::Null);
        }
    }
}

#[test]
fn tiers_agree_on_spreadsheet_formulas() {
    let (limits, blocks) = (FormulaLimits::default(), [block(340, false), block(100, true)]);
    for text in [
        "=x*y-j+b",
        "=i/j",
        "=x/rate/b",
        "=IFERROR(SQRT(y)/j,-1.0)",
        "=y^j",
        "=y*0.1=x/10",
        "=ROUND(j/7,2)+cell::key(y/3)",
        "=rate+price",
        "=IF(c>d,c,d)-c",
        "=land&y&b&j",
        "=land<LEFT(land,1)",
        "=MAX(y,j)",
        "=MIN(0,y,x)",
        "=MIN(c,d)",
        "=MAX(rate,price)",
        "=AVERAGE(y,j)",
        "=IFS(j>0,1,y>0,2)",
        "=AND(j,y<1)",
    ] {
        let formula = Formula::parse(text, &limits).unwrap();
        let values = |choice| {
            let plan = Arc::new(Plan::new(&formula, &columns(), &[], &limits, choice));
            assert!(choice == TierChoice::Evalexpr || plan.vectorised().is_some(), "{text}: {:?}", plan.typed());
            blocks.each_ref().map(|block| {
                let mut values = Values::default();
                Engine::new(&plan).evaluate(block, None, OnError::Skip, &mut values);
                values
            })
        };
        let expected = values(TierChoice::Evalexpr);
        assert!(!expected[0].states.contains(&RowState::Null), "{text}");
        for choice in [TierChoice::Interpreter, TierChoice::Jit] {
            values(choice).iter().zip(&expected).for_each(|(found, wanted)| assert_same(text, choice, found, wanted));
        }
    }
}

fn assert_same(text: &str, choice: TierChoice, values: &Values, expected: &Values) {
    assert_eq!(values.first_row, expected.first_row, "{text}");
    assert_eq!(values.states, expected.states, "{text}");
    assert_eq!(values.errors.len(), expected.errors.len(), "{text}");
    for (ours, theirs) in values.errors.iter().zip(&expected.errors) {
        assert_eq!(ours.row, theirs.row, "{text}");
        assert!(ours == theirs || ours.code.is_empty(), "{text}: {ours:?} but {theirs:?}");
    }
    for row in (0..values.states.len()).filter(|row| values.states[*row] == RowState::Valid) {
        let (ours, theirs) = (values.column.get(row), expected.column.get(row));
        let same = match (&ours, &theirs) {
            (Scalar::Float(a), Scalar::Float(b)) => a.to_bits() == b.to_bits(),
            (a, b) => a == b,
        };
        assert!(same, "{text} ({choice:?}) at {row}: {ours:?} but evalexpr says {theirs:?}");
    }
}

#[test]
fn tiers_agree_on_blocks_without_nulls() {
    let blocks = [false, true].map(|small| Block { nulls: Vec::new(), ..block(1025, small) });
    let null_tests = ["sin(if(is_null(y), 1.0, 2.0))", "1 / if(is_null(j), 1, 0) > 0 || !is_null(y)"];
    for text in FORMULAS.into_iter().chain(MIXED_FORMULAS).chain(null_tests) {
        let case = Case::new(text, &[], &[TierChoice::Interpreter, TierChoice::Jit]);
        for block in &blocks {
            case.check(block, None, OnError::Null);
        }
    }
}

#[test]
fn logical_operators_read_no_null_flags_in_a_block_without_nulls() {
    let limits = FormulaLimits::default();
    let plan =
        Plan::new(&Formula::parse("x > 0 && y > 0", &limits).unwrap(), &columns(), &[], &limits, TierChoice::Auto);
    let inputs = |block: Block| plan.for_block(&block).vectorised().unwrap().inputs().len();
    assert_eq!(inputs(block(9, true)), 4);
    assert_eq!(inputs(Block { nulls: Vec::new(), ..block(9, true) }), 2);
}

#[test]
fn tiers_agree_with_evalexpr_on_edge_cases() {
    let blocks = [false, true].map(|small| [1, 9, 1023, 1024, 1025, 4096].map(|rows| block(rows, small)));
    let selected: Vec<bool> = (0..4096).map(|i| i % 5 != 1).collect();
    for text in FORMULAS.into_iter().chain(MIXED_FORMULAS) {
        let every_tier = Case::new(text, &[], &[TierChoice::Auto, TierChoice::Interpreter, TierChoice::Jit]);
        let interpreted = Case::new(text, &[], &[TierChoice::Interpreter]);
        for block in blocks.as_flattened() {
            every_tier.check(block, None, OnError::Null);
            interpreted.check(block, Some(&selected[..block.len]), OnError::Skip);
        }
    }
}

#[test]
fn tiers_agree_on_loops() {
    let bindings = [("rates".to_owned(), Scalar::Tuple([0.5, -1.0, 3.0].map(Scalar::Float).into()))];
    let blocks = [block(200, false), block(1100, true)];
    for text in [
        "u = 0.0; v = 0.0; for(k, 20, (t = u * u - v * v + i / 700.0; v = 2.0 * u * v + y; u = t), u * u + v * v <= 4.0)",
        "for(k, 6, i = if(i % 2 == 0, i / 2, 3 * i + 1), i != 1); i",
        "for(k, 3, (t = x; x = y; y = t)); x",
        "u = x; v = y; for(k, 2, (u = 1.5; v = u)); u + v",
        "s = 0; for(k, 3, for(m, 4, s += 100 / (i - m), m <= k + j % 2)); s",
        "s = 1; try(for(k, 9, s *= i), -1) + s",
        "s = 0.0; if(b, for(k, 4, s += coalesce(y, 1.0), k < j), 7) + s",
        "n = 0; for(k, 4, if(y > k, n += 1, ())); n",
        "for(k, 3, x = nullif(x + 1.0, 3.0)); is_null(x)",
        "for(k, 0, x = 1.0 / 0); x",
        "for(k, 3, 1 / (i - k))",
        "for(k, 3, d = date_add(d, i, \"month\")); d",
        "for(k, 3, x += rates[k] * rates[i % 4] + float(price)); x",
        "for(k, 2, x = gamma_cdf(x, k + 1)); x + len(land)",
        "solve(a, -4, 4, a - 0.5 * sin(a) - i / 200.0)",
        "try(solve(a, x, y, a - 0.7), -1.0)",
        "integrate(t, 0, y, max(t - x, 0))",
    ] {
        let case = Case::new(text, &bindings, &[TierChoice::Interpreter, TierChoice::Jit]);
        blocks.iter().for_each(|block| case.check(block, None, OnError::Null));
    }
}

#[test]
fn replacing_a_null_loop_result_with_an_int_has_type_int_or_float() {
    for text in ["coalesce(solve(a, 0, 1, a - y), 0)", "for(k, 2, x += y); if(is_null(x), 0, x)"] {
        let limits = FormulaLimits::default();
        let plan = Plan::new(&Formula::parse(text, &limits).unwrap(), &columns(), &[], &limits, TierChoice::Auto);
        assert_eq!(plan.value_type(), quipu_formula::FormulaType::IntOrFloat, "{text}");
    }
}

#[test]
fn cancellation_interrupts_a_loop() {
    use quipu_kernel::{budget::ByteBudget, control::RunControl, memory::RunMemory};
    let limits = FormulaLimits::CEILING;
    let formula = Formula::parse("for(k, 10000, for(m, 10000, x += 1.0))", &limits).unwrap();
    let plan = Arc::new(Plan::new(&formula, &columns(), &[], &limits, TierChoice::Interpreter));
    let (control, mut values) = (Arc::new(RunControl::default()), Values::default());
    let mut engine = Engine::new(&plan).for_run(&RunMemory::new(ByteBudget::new("test", 1 << 20)), &control).unwrap();
    control.cancel();
    engine.evaluate(&block(4096, true), None, OnError::Skip, &mut values);
    assert!(!values.states.contains(&RowState::Valid));
}

#[test]
fn tiers_agree_on_regular_expressions() {
    for text in [
        r#"regex_matches("NL", land)"#,
        r#"regex_matches(land, "(")"#,
        r#"regex_extract(land, "[EL]")"#,
        r#"regex_extract(land, "(D)(E+)?", i % 4)"#,
        r#"regex_replace(land, "[DL]", land)"#,
        r#"regex_replace(land, "(.)(.)", "$2$1")"#,
    ] {
        Case::new(text, &[], &[TierChoice::Interpreter]).check(&block(1025, true), None, OnError::Null);
    }
}

#[test]
fn tiers_agree_when_bindings_replace_nulls() {
    let bindings = [("y".to_owned(), Scalar::Float(0.25)), ("j".to_owned(), Scalar::Int(0))];
    let block = block(4096, true);
    for text in ["x * y", "i / j", "if(is_null(j), 1, i / (j + 2000))", "coalesce(y, 1.0) + if(b, y, x)", "j"] {
        Case::new(text, &bindings, &[TierChoice::Interpreter, TierChoice::Jit]).check(&block, None, OnError::Null);
    }
}

#[test]
fn comparison_fails_when_a_string_exceeds_a_limit() {
    let formula = Formula::parse("s == \"DE\"", &FormulaLimits::default()).unwrap();
    let columns = [("s".to_owned(), ColumnType::String)];
    let texts = |long: usize| Column::String((0..100).map(|i| "x".repeat(if i == 50 { long } else { i })).collect());
    for (limits, long, failed) in [
        (FormulaLimits::default(), 32 * 1024, 0),
        (FormulaLimits::default(), 32 * 1024 + 1, 1),
        (FormulaLimits { value_bytes_max: 200, ..FormulaLimits::default() }, 201, 1),
        (FormulaLimits { fuel_max: 300, ..FormulaLimits::default() }, 1_000, 1),
    ] {
        let block = Block { len: 100, columns: vec![texts(long)], nulls: vec![None], ..Block::default() };
        let plan = Arc::new(Plan::new(&formula, &columns, &[], &limits, TierChoice::Interpreter));
        assert!(plan.typed().is_ok());
        let mut values = Values::default();
        Engine::new(&plan).evaluate(&block, None, OnError::Null, &mut values);
        let expected = Evaluator::new(&formula, &["s".to_owned()], &[], &limits).evaluate(&block, OnError::Null);
        assert_eq!((&values.errors, &values.states), (&expected.errors, &expected.states), "{limits:?}");
        assert_eq!(values.errors.len(), failed, "{limits:?}: {:?}", values.errors);
    }
}

#[test]
fn row_errors_beyond_the_limit_have_no_details() {
    let formula = Formula::parse("1 / i", &FormulaLimits::default()).unwrap();
    let columns = vec![("i".to_string(), ColumnType::Int)];
    let plan = Arc::new(Plan::new(&formula, &columns, &[], &FormulaLimits::default(), TierChoice::Interpreter));
    let block = Block { len: 4096, columns: vec![Column::Int(vec![0; 4096])], ..Block::default() };
    let mut values = Values::default();
    Engine::new(&plan).evaluate(&block, None, OnError::Skip, &mut values);
    assert_eq!(values.errors.len(), 4096);
    assert_eq!(values.errors[999].code, "division_by_zero");
    assert_eq!(values.errors[1000].code, "");
}

#[test]
fn column_of_an_unexpected_type_falls_back_to_evalexpr() {
    let formula = Formula::parse("i + 1", &FormulaLimits::default()).unwrap();
    let columns = vec![("i".to_string(), ColumnType::Int)];
    let plan = Arc::new(Plan::new(&formula, &columns, &[], &FormulaLimits::default(), TierChoice::Interpreter));
    let block = Block { len: 2, columns: vec![Column::Float(vec![0.5, 1.5])], ..Block::default() };
    let mut values = Values::default();
    Engine::new(&plan).evaluate(&block, None, OnError::Skip, &mut values);
    assert_eq!(values.column, Column::Float(vec![1.5, 2.5]));
}

#[test]
fn memoised_calls_match_the_tree_evaluator() {
    // With these days, a memo hits, fills up and restarts, gives up, and meets a call that fails.
    let days: [fn(i64) -> i64; 4] = [|row| row * 7 % 300, |row| row / 4, |row| row, |row| 3 - row / 4000];
    let mut block = block(3000, true);
    let selected = Vec::from_iter((0..block.len).map(|row| row % 50 != 0));
    for (text, days) in [
        (r#"date_format(d, "%Y é %j")"#, &days[..3]),
        (r#"if(date_format(c, "%d") < "15", date_format(d, "%m") + date_format(d, ""), null)"#, &days[..1]),
        (r#"repeat("é", i)"#, &days[3..]),
        ("eomonth(d, 1)", &days[..2]),
    ] {
        let case = Case::new(text, &[], &[TierChoice::Interpreter]);
        let (choice, plan) = &case.plans[0];
        for day in days {
            let mut engine = Engine::new(plan);
            let mut values = Values::default();
            for first in (0..21_000).step_by(block.len) {
                let days = Vec::from_iter((first..).take(block.len).map(day));
                block.columns[2] = Column::Int(days.clone());
                block.columns[5..7].fill(Column::Date(days));
                engine.evaluate(&block, Some(&selected), OnError::Null, &mut values);
                let expected = plan.evaluator().evaluate_where(&block, Some(&selected), OnError::Null);
                assert_same(text, *choice, &values, &expected);
            }
            assert_eq!(engine.main_tier(), quipu_spec::evaluation::EvalTier::Interpreter, "{text}");
        }
    }
}

#[test]
fn calls_on_the_date_of_a_timestamp_match_the_tree_evaluator() {
    let block = block(100, true);
    let formats = ('A'..='Z').chain('a'..='z').map(|letter| format!(r#"date_format(at, "%%H %{letter} %-{letter}")"#));
    for text in formats.chain(["eomonth(at)", "eomonth(at, -13)", "eomonth(at, 96000)"].map(String::from)) {
        let case = Case::new(&text, &[], &[TierChoice::Interpreter]);
        let (choice, plan) = &case.plans[0];
        let mut values = Values::default();
        Engine::new(plan).evaluate(&block, None, OnError::Null, &mut values);
        assert_same(&text, *choice, &values, &plan.evaluator().evaluate_where(&block, None, OnError::Null));
    }
}

#[test]
fn memoised_strings_keep_their_dictionary() {
    let case = Case::new(r#"date_format(d, "%Y")"#, &[], &[TierChoice::Interpreter]);
    let mut engine = Engine::new(&case.plans[0].1);
    let mut dictionary = || {
        let mut values = Values::default();
        engine.evaluate(&block(300, true), None, OnError::Null, &mut values);
        let Column::String(Texts::Coded { dictionary, .. }) = values.column else { panic!("the strings are plain") };
        dictionary
    };
    assert!(Arc::ptr_eq(&dictionary(), &dictionary()));
}

#[test]
fn computed_constant_patterns_match_the_tree_evaluator() {
    for text in [r#"like(lower(land), lower("%E%"))"#, r#"if(b, like(land, upper("%ö%")), like(land, trim(" ")))"#] {
        Case::new(text, &[], &[TierChoice::Interpreter]).check(&block(300, true), None, OnError::Null);
    }
}

#[test]
fn long_lists_match_the_tree_evaluator() {
    let list = |step: i64| Vec::from_iter((-20..40).map(|index| (index * step).to_string())).join(", ");
    let (threes, sevens) = (list(3), list(7));
    for text in [
        format!("j in ({threes}, 3, 9223372036854775807)"),
        format!("i * j not in ({threes}) && i * j != 5"),
        format!("i in ({threes}, j, {sevens}) || j == 1"),
        format!("int(i in ({threes})) + int(i in ({threes}, {sevens})) + int(3 == i)"),
        format!("if(j in ({sevens}), i / j, null)"),
        format!("price in ({threes})"),
        format!("land in ('NL', '', '{}')", threes.replace(", ", "', '")),
        format!("b || lower(land) + str(j) not in ('de{}')", threes.replace(", ", "', 'de")),
        "upper(land) in ('DE', 'nl', '', 'DEU')".into(),
    ] {
        let case = Case::new(&text, &[], &[TierChoice::Interpreter]);
        for small in [false, true] {
            case.check(&block(1100, small), None, OnError::Null);
        }
    }
}

#[test]
fn comparisons_across_types_match_the_tree_evaluator() {
    for text in [
        "price > x",
        "y != rate",
        "if(price > x, price, -price)",
        "price == float(price) && price <= float(price) * 1.0000000000000002",
        "price * 100000000000 + 0.01 == float(price * 100000000000 + 0.01)",
        "if(b, 100.0 / 3 >= price, dec(1) == x)",
        r#"c in ("0001-01-01", d, "9999-12-31")"#,
        r#"at not in ("0001-01-01", "2024-01-01T10:00:00Z")"#,
        r#"step(c, 0, ("0100-01-01", 1), ("2000-01-01", 2)) + lookup(d, ("9999-12-31", 5), 0)"#,
        r#"timestamp(if(b, "2024-07-01 10:00", land), "Europe/Berlin")"#,
    ] {
        let case = Case::new(text, &[], &[TierChoice::Interpreter, TierChoice::Jit]);
        for small in [false, true] {
            case.check(&block(300, small), None, OnError::Null);
        }
    }
}

#[test]
fn long_list_is_not_compiled() {
    let list = Vec::from_iter((-100..100).map(|int| int.to_string())).join(", ");
    let text = format!("j in ({list})");
    let case = Case::new(&text, &[], &[TierChoice::Auto]);
    assert_eq!(case.plans[0].1.long_run_tier(), quipu_spec::evaluation::EvalTier::Interpreter);
}

#[test]
fn results_for_dictionary_entries_follow_the_dictionary() {
    let dictionaries = [0..2, 3..5, 0..1, 0..7, 1..300]
        .map(|entries| Arc::new(entries.map(|entry| TEXTS[entry % 7]).collect::<TextList>()));
    let mut block = block(200, true);
    for text in [
        r#"land like "%E%""#,
        r#"land ilike "%E%""#,
        r#"if(b, upper(land) + "é", land)"#,
        "str::substring(land, 1)",
        "repeat(land, 2)",
        r#"like("de", lower(land))"#,
        "lower(land) + upper(land)",
    ] {
        let case = Case::new(text, &[], &[TierChoice::Interpreter]);
        let (choice, plan) = &case.plans[0];
        let (mut engine, mut values) = (Engine::new(plan), Values::default());
        for (shift, index) in [0, 0, 1, 1, 2, 0, 3, 3, 4, 3, 4, 4, 4, 0].into_iter().enumerate() {
            let dictionary = Arc::clone(&dictionaries[index]);
            let codes = (0..block.len).map(|row| ((row + shift) % dictionary.len()) as u32).collect();
            block.columns[10] = Column::String(Texts::Coded { dictionary, codes });
            engine.evaluate(&block, None, OnError::Null, &mut values);
            assert_same(text, *choice, &values, &plan.evaluator().evaluate_where(&block, None, OnError::Null));
        }
    }
}

#[test]
fn results_for_dictionary_entries_are_computed_once() {
    let case = Case::new(r#"lower(land) + lower("X")"#, &[], &[TierChoice::Interpreter]);
    let (mut engine, mut block) = (Engine::new(&case.plans[0].1), block(200, true));
    block.columns[10] =
        Column::String(Texts::Coded { dictionary: Arc::new(TEXTS.iter().collect()), codes: vec![1; 200] });
    let mut dictionary = || {
        let mut values = Values::default();
        engine.evaluate(&block, None, OnError::Null, &mut values);
        let Column::String(Texts::Coded { dictionary, .. }) = values.column else { panic!("the strings are plain") };
        dictionary
    };
    assert!(Arc::ptr_eq(&dictionary(), &dictionary()));
}

#[test]
fn long_formulas_with_decimals_or_strings_are_interpreted() {
    let list = Vec::from_iter((-100..100).map(|int| int.to_string())).join(", ");
    for text in [format!("price in ({list})"), format!(r#"if(j in ({list}), str::from(i + 1), str::from(j - 1))"#)] {
        let case = Case::new(&text, &[], &[TierChoice::Interpreter]);
        assert_eq!(case.plans[0].1.facts().because, None);
        for small in [false, true] {
            case.check(&block(1100, small), None, OnError::Null);
        }
    }
}
