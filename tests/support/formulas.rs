//! Compares the engine's tiers with evalexpr's evaluator, on random formulas over columns of edge cases.
//!
//! All randomness comes from [`Choices`], which draws from a seed or from a fuzzer's bytes, so cases are reproducible.

use quipu_calc::engine::{Engine, Plan};
use quipu_calc::formula::{Definitions, Evaluator, Formula, FormulaLimits, FormulaType, hostile};
use quipu_spec::block::{Block, Column, Decimals, RowState, Texts, Values};
use quipu_spec::calendar::{DATES, TIMESTAMPS};
use quipu_spec::decimal::{Decimal, POWERS_OF_TEN};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{ColumnType, OnError, Scalar};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// A source of random decisions.
pub(crate) struct Choices<'a> {
    state: u64,
    /// The fuzzer's remaining input. Once it is used up, decisions come from `state`.
    bytes: &'a [u8],
}

impl<'a> Choices<'a> {
    pub(crate) fn from_seed(seed: u64) -> Self {
        Self { state: seed, bytes: &[] }
    }

    #[allow(dead_code, reason = "the fuzz target's entry")]
    pub(crate) fn from_bytes(bytes: &'a [u8]) -> Self {
        Self { state: 0, bytes }
    }

    /// SplitMix64 (Steele, Lea, Flood 2014).
    fn word(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, n: usize) -> usize {
        match self.bytes {
            [first, rest @ ..] => {
                self.bytes = rest;
                usize::from(*first) % n
            }
            [] => (self.word() % n as u64) as usize,
        }
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Type {
    Int,
    Float,
    Boolean,
    Date,
    Timestamp,
    Decimal,
    Text,
}

const TYPES: [Type; 7] =
    [Type::Int, Type::Float, Type::Boolean, Type::Date, Type::Timestamp, Type::Decimal, Type::Text];

const COLUMNS: [(&str, ColumnType); 17] = [
    ("x", ColumnType::Float),
    ("y", ColumnType::Float),
    ("z", ColumnType::Float),
    ("i", ColumnType::Int),
    ("j", ColumnType::Int),
    ("k", ColumnType::Int),
    ("p", ColumnType::Boolean),
    ("q", ColumnType::Boolean),
    ("d", ColumnType::Date),
    ("c", ColumnType::Date),
    ("t", ColumnType::Timestamp),
    ("u", ColumnType::Timestamp),
    ("m", ColumnType::Decimal(Some(2))),
    ("n", ColumnType::Decimal(None)),
    ("o", ColumnType::Decimal(Some(5))),
    ("s", ColumnType::String),
    ("r", ColumnType::String),
];

/// Values of the text columns, which formulas also use as literals.
const TEXTS: [&str; 12] =
    ["", "a", "ab", "b", "\u{e4}", "abc", " A b ", "a,b,,ab", "12", "\u{130}\u{df}\u{3a3}", "abab_%", "2024-02-29"];
const LIKE_PATTERNS: [&str; 10] = ["", "%", "a%", "%b", "%a%b%", "_", "a_%", "%ab", "ab", "%_\u{df}%"];

const DATE_UNITS: [&str; 5] = ["day", "weeks", "month", "quarter", "years"];
const TIME_UNITS: [&str; 8] = ["microsecond", "millisecond", "seconds", "minute", "hour", "day", "week", "month"];
/// Optional time zone arguments, including zones with unusual rules.
const ZONES: [&str; 8] = [
    "",
    "",
    "",
    ", \"UTC\"",
    ", \"Europe/Berlin\"",
    ", \"Australia/Lord_Howe\"",
    ", \"Pacific/Apia\"",
    ", \"Africa/Casablanca\"",
];
const PARTS: [&str; 7] = ["year", "quarter", "month", "week", "day", "weekday", "yearday"];
const TIME_PARTS: [&str; 5] = ["hour", "minute", "second", "day", "year"];

const FLOAT_FUNCTIONS: [&str; 36] = [
    "math::sin",
    "math::cos",
    "math::tan",
    "math::exp",
    "math::exp2",
    "math::ln",
    "math::log2",
    "math::log10",
    "math::cbrt",
    "math::asin",
    "math::acos",
    "math::atan",
    "math::sinh",
    "math::cosh",
    "math::tanh",
    "math::asinh",
    "math::acosh",
    "math::atanh",
    "math::sqrt",
    "floor",
    "ceil",
    "round",
    "round_even",
    "trunc",
    "sign",
    "math::expm1",
    "math::log1p",
    "math::erf",
    "math::erfc",
    "math::gamma",
    "math::lgamma",
    "math::norm_cdf",
    "math::norm_inv",
    "math::degrees",
    "math::radians",
    "median",
];

/// User-defined functions that generated formulas may call.
const DEFINITIONS: [&str; 4] = [
    // Writes to its memory, then divides, which may trap. Adds the value that it found in memory to the quotient.
    "module(int, int) -> int = wasm AGFzbQEAAAABBwFgAn5+AX4DAgEABQMBAAEHCgEGbW9kdWxlAAAKFgEUAEEAKQMAQQAgADcDACAAIAF/fAs=",
    "own_float(a, b) = t = a * b; if(own_test(t, b), t - 0.5, coalesce(a, b))",
    "own_int(a, b) = if(a == 0, b, (a = b / a; a + 1))",
    "own_test(a, b) = is_null(a) || a > b",
];

/// Generates a formula. Most are well typed, some are not, and a few are hostile or corrupted.
fn formula(choices: &mut Choices<'_>) -> String {
    match choices.below(40) {
        0 => {
            let cases = hostile::cases();
            let at = choices.below(cases.len());
            cases[at].1.chars().take(4000).collect()
        }
        1 | 2 => torn(choices),
        3..6 => {
            let ty = choices.pick(&TYPES);
            let first = expression(choices, ty, 3);
            let second = expression(choices, ty, 3);
            let sign = choices.pick(&["=", "+=", "-=", "*=", "/=", "%=", "^=", "&&=", "||="]);
            format!("v = {first}; v {sign} {second}; v")
        }
        6..9 => looped(choices),
        _ => {
            let ty = if choices.one_in(3) { Type::Float } else { choices.pick(&TYPES) };
            let depth = 2 + choices.below(4);
            expression(choices, ty, depth)
        }
    }
}

/// Generates a formula with loops. Their variables and state have the names of columns, so that expressions read them.
fn looped(choices: &mut Choices<'_>) -> String {
    let start = choices.pick(&["", "x = 0.5; ", "i = 1; p = true; ", "x = y; i = j % 5; "]);
    let (first, other) = (one_loop(choices, 1), expression(choices, Type::Boolean, 1));
    let value = match choices.below(6) {
        0 => format!("try({first}, -1)"),
        1 => format!("if({other}, {first}, null)"),
        _ => first,
    };
    format!("{start}v = {value}; {}", choices.pick(&["v", "v", "x", "i", "v + x", "coalesce(x, y)", "p", "d"]))
}

/// Generates a loop with up to `depth` levels of loops inside.
fn one_loop(choices: &mut Choices<'_>, depth: usize) -> String {
    let (f, end) = (expression(choices, Type::Float, 1), leaf(choices, Type::Float));
    match choices.below(12) {
        0 => format!("solve(z, -5, {end}, z - {f})"),
        1 if depth > 0 => format!("integrate(z, {end}, 2, {f})"),
        kind => {
            let body = Vec::from_iter((0..=choices.below(2)).map(|_| statement(choices, depth))).join("; ");
            let condition = match kind {
                ..5 => format!(", {}", expression(choices, Type::Boolean, 2)),
                5 | 6 => ", k < j % 5".into(),
                _ => String::new(),
            };
            format!("for(k, {}, ({body}){condition})", choices.below(5))
        }
    }
}

fn statement(choices: &mut Choices<'_>, depth: usize) -> String {
    let float = expression(choices, Type::Float, 2);
    match choices.below(11) {
        0 | 1 if depth > 0 => format!("x += {}", one_loop(choices, depth - 1)),
        2 => format!("if({}, ({}), ())", expression(choices, Type::Boolean, 1), statement(choices, 0)),
        3 | 4 => format!("i {} {}", choices.pick(&["=", "+=", "*=", "/="]), expression(choices, Type::Int, 1)),
        5 => format!("p {} {}", choices.pick(&["=", "&&=", "||="]), expression(choices, Type::Boolean, 1)),
        6 => format!("w = {float}; x = y; y = w"),
        7 => format!("d = {}", expression(choices, Type::Date, 1)),
        8 => format!("x += table[{}]", choices.pick(&["k", "k - 1", "j % 3"])),
        _ => format!("x {} {float}", choices.pick(&["=", "+=", "*="])),
    }
}

/// Generates a formula with a random substring removed or duplicated.
fn torn(choices: &mut Choices<'_>) -> String {
    let text: Vec<char> = expression(choices, Type::Float, 4).chars().collect();
    let from = choices.below(text.len() + 1);
    let to = from + choices.below(text.len() - from + 1);
    let twice = choices.one_in(2);
    text[..if twice { to } else { from }].iter().chain(&text[if twice { from } else { to }..]).collect()
}

fn expression(choices: &mut Choices<'_>, ty: Type, depth: usize) -> String {
    // Occasionally switch the type, which causes an error or selects another overload.
    let ty = if choices.one_in(60) { choices.pick(&TYPES) } else { ty };
    if depth == 0 || choices.one_in(8) {
        return leaf(choices, ty);
    }
    let below = depth - 1;
    if choices.one_in(12) {
        return untyped_expression(choices, ty, below);
    }
    let own = match ty {
        Type::Float => Some(("own_float", Type::Float)),
        Type::Int => Some(("own_int", Type::Int)),
        Type::Boolean => Some(("own_test", Type::Float)),
        Type::Date | Type::Timestamp | Type::Decimal | Type::Text => None,
    };
    if let Some((function, operand)) = own
        && choices.one_in(30)
    {
        return format!("{function}({}, {})", expression(choices, operand, below), expression(choices, operand, below));
    }
    match ty {
        Type::Float => {
            let (a, b) = (expression(choices, Type::Float, below), expression(choices, Type::Float, below));
            match choices.below(14) {
                0..5 => format!("({a} {} {b})", choices.pick(&["+", "-", "*", "/", "%"])),
                5 => format!("({a} ^ {b})"),
                6 => format!("(-{a})"),
                7 | 8 => format!("{}({a})", choices.pick(&FLOAT_FUNCTIONS)),
                9 => format!(
                    "{}({a}, {b})",
                    choices.pick(&[
                        "min",
                        "max",
                        "math::atan2",
                        "math::hypot",
                        "math::pow",
                        "math::log",
                        "mod",
                        "floor_div",
                        "mean",
                        "sum",
                    ])
                ),
                10 => {
                    let int = expression(choices, Type::Int, below);
                    match choices.below(12) {
                        8 => format!("lookup({int}, (1, {a}), ({int}, {b}), 0.5)"),
                        9 => format!("step({a}, 1.5, (-2, {b}), (0.5, {a}), ({int}, 0.0))"),
                        10 => format!("interpolate({a}, (-2, 1.5), (0, {b}), (3.5, {int}))"),
                        11 => format!("polynomial({a}, {b}, {int}, 0.25)"),
                        0 => format!("median({a}, {b}, {int})"),
                        1 => format!("clamp({a}, {b}, 1.0)"),
                        2 => format!("{}({a}, {})", choices.pick(&["round", "round_even"]), choices.below(25)),
                        _ => format!("({a} {} {int})", choices.pick(&["+", "-", "*", "/"])),
                    }
                }
                11 if choices.one_in(3) => {
                    let function = choices.pick(&["float", "math::sqrt", "mean"]);
                    format!("{function}({})", expression(choices, Type::Decimal, below))
                }
                11 => format!("{}({a}, {b})", choices.pick(&["coalesce", "nullif"])),
                12 => format!("if({}, {a}, null)", expression(choices, Type::Boolean, below)),
                _ => {
                    let condition = expression(choices, Type::Boolean, below);
                    format!("if({condition}, {a}, math::abs({b}))")
                }
            }
        }
        Type::Int => {
            let (a, b) = (expression(choices, Type::Int, below), expression(choices, Type::Int, below));
            match choices.below(12) {
                11 if choices.one_in(4) => format!("int({})", expression(choices, Type::Decimal, below)),
                11 if choices.one_in(3) => int_of_text(choices, below),
                11 => int_of_dates(choices, below),
                0..5 => format!("({a} {} {b})", choices.pick(&["+", "-", "*", "/", "%"])),
                5 => format!("(-{a})"),
                6 => format!(
                    "{}({a}, {b})",
                    choices.pick(&[
                        "bitand",
                        "bitor",
                        "bitxor",
                        "shl",
                        "shr",
                        "mod",
                        "floor_div",
                        "gcd",
                        "lcm",
                        "binomial"
                    ])
                ),
                7 if choices.one_in(2) => format!("try({a}, {b})"),
                7 => format!("{}({a})", choices.pick(&["math::abs", "bitnot", "sign", "factorial"])),
                8 if choices.one_in(3) => format!("int({})", expression(choices, Type::Float, below)),
                8 => format!("{}({a}, {b}, {a})", choices.pick(&["min", "max", "sum", "clamp"])),
                9 => format!("{}({a}, {b})", choices.pick(&["coalesce", "nullif"])),
                _ => {
                    let condition = expression(choices, Type::Boolean, below);
                    format!("if({condition}, {a}, {b})")
                }
            }
        }
        Type::Date | Type::Timestamp => moment(choices, ty, below),
        Type::Decimal => decimal(choices, below),
        Type::Text => text(choices, below),
        Type::Boolean => match choices.below(11) {
            10 => text_test(choices, below),
            9 => {
                let text = choices.pick(&["\"2024-02-29\"", "\"1582-10-15\"", "\"someday\""]);
                let ty = choices.pick(&[Type::Date, Type::Timestamp]);
                format!("({} {} {text})", expression(choices, ty, below), choices.pick(&["<", ">=", "==", "!="]))
            }
            0..3 => {
                let ty = choices.pick(&[Type::Int, Type::Float, Type::Date, Type::Timestamp, Type::Decimal]);
                let other = if ty == Type::Decimal && choices.one_in(3) { Type::Int } else { ty };
                let (a, b) = (expression(choices, ty, below), expression(choices, other, below));
                format!("({a} {} {b})", choices.pick(&["<", "<=", ">", ">=", "==", "!="]))
            }
            3 | 4 => {
                let (a, b) = (expression(choices, Type::Boolean, below), expression(choices, Type::Boolean, below));
                format!("({a} {} {b})", choices.pick(&["&&", "||", "==", "!="]))
            }
            5 => format!("(!{})", expression(choices, Type::Boolean, below)),
            7 => {
                let ty = choices.pick(&TYPES);
                format!("is_null({})", expression(choices, ty, below))
            }
            6 => {
                let (a, b) = (expression(choices, Type::Int, below), expression(choices, Type::Float, below));
                format!("({a} {} {b})", choices.pick(&["<", "<=", ">", ">=", "==", "!="]))
            }
            8 if choices.one_in(2) => {
                let (a, b) = (expression(choices, Type::Int, below), expression(choices, Type::Float, below));
                format!("contains((1, {a}, 2.5, {a}), {b})")
            }
            _ => {
                let test = choices.pick(&["math::is_nan", "math::is_finite", "math::is_infinite", "math::is_normal"]);
                format!("{test}({})", expression(choices, Type::Float, below))
            }
        },
    }
}

/// Generates an expression that the engine computes by cases, by calls, or through evalexpr.
fn untyped_expression(choices: &mut Choices<'_>, ty: Type, depth: usize) -> String {
    let (a, b, int) =
        (expression(choices, ty, depth), expression(choices, ty, depth), expression(choices, Type::Int, depth));
    match (ty, choices.below(12)) {
        (Type::Float, 0..4) => {
            format!("{}({a}, {int})", choices.pick(&["min", "max", "coalesce", "nullif", "try", "round"]))
        }
        (Type::Float, 4 | 5) => format!("if({}, {int}, {a})", expression(choices, Type::Boolean, depth)),
        (Type::Float, 6) => format!("clamp({a}, 0, {int})"),
        (Type::Float, 7) => format!("lookup({int}, (0, 1), (1, {a}), {int})"),
        (Type::Float, 8) => format!("interpolate({a}, (-1, 1e308), ({b}, -1e308), (9, number(0)))"),
        (Type::Float, 9) => {
            let family = choices.pick(&["gamma", "student", "poisson", "beta", "binomial"]);
            let first = if family.starts_with('b') { "7, " } else { "" };
            format!("{family}_{}({a}, {first}{b})", choices.pick(&["cdf", "inv"]))
        }
        (Type::Float, 10) => format!("beta({a}, {int})"),
        (Type::Int, 0..6) => format!("module({a}, {b})"),
        (Type::Boolean, 0..3) => format!("bool({int})"),
        (Type::Boolean, 3) => "ends_with(s, \"b\")".into(),
        (Type::Decimal, 0) => format!("if({}, {a}, {int})", expression(choices, Type::Boolean, depth)),
        (Type::Decimal, 1) => format!("coalesce({a}, {int})"),
        (Type::Decimal, 2 | 3) => format!("{}({a}, {b})", choices.pick(&["mod", "floor_div"])),
        (Type::Decimal, 4 | 5) => format!("({a} % {b})"),
        (Type::Decimal, 6 | 7) => format!("sum({int}, sign({a}), {b})"),
        _ => format!("try({a}, {b})"),
    }
}

/// Generates a part of a date, or the difference between two dates.
fn int_of_dates(choices: &mut Choices<'_>, depth: usize) -> String {
    let ty = choices.pick(&[Type::Date, Type::Timestamp]);
    let (a, b) = (expression(choices, ty, depth), expression(choices, ty, depth));
    match (ty, choices.below(4)) {
        (Type::Date, 0) => format!("({a} - {b})"),
        (Type::Date, 1) => format!("date_diff({a}, {b}, \"{}\")", choices.pick(&DATE_UNITS)),
        (Type::Date, _) => format!("{}({a})", choices.pick(&PARTS)),
        (_, 0) => format!("date_diff({a}, {b}, \"{}\"{})", choices.pick(&TIME_UNITS), choices.pick(&ZONES)),
        (_, 1) => format!("{}({a}{})", choices.pick(&PARTS), choices.pick(&ZONES)),
        _ => format!("{}({a}{})", choices.pick(&TIME_PARTS), choices.pick(&ZONES)),
    }
}

/// Generates a date or timestamp expression.
fn moment(choices: &mut Choices<'_>, ty: Type, depth: usize) -> String {
    let (a, b) = (expression(choices, ty, depth), expression(choices, ty, depth));
    let count = if choices.one_in(3) { expression(choices, Type::Int, depth) } else { "mod(i, 5000)".into() };
    match (ty, choices.below(9)) {
        (_, 0) => format!("{}({a}, {b})", choices.pick(&["min", "max", "coalesce", "nullif"])),
        (_, 1) => format!("if({}, {a}, {b})", expression(choices, Type::Boolean, depth)),
        (Type::Date, 2 | 3) => format!("({a} {} {count})", choices.pick(&["+", "-"])),
        (Type::Date, 4) => format!("date_add({a}, {count}, \"{}\")", choices.pick(&DATE_UNITS)),
        (Type::Date, 5) => format!("trunc({a}, \"{}\")", choices.pick(&DATE_UNITS)),
        (Type::Date, 6) => "date(1990 + i % 50, 1 + mod(j, 12), 1 + mod(k, 31))".into(),
        (Type::Date, _) => {
            format!("date({}{})", expression(choices, Type::Timestamp, depth), choices.pick(&ZONES))
        }
        (_, 2..5) => format!("date_add({a}, {count}, \"{}\"{})", choices.pick(&TIME_UNITS), choices.pick(&ZONES)),
        (_, 5 | 6) => format!("trunc({a}, \"{}\"{})", choices.pick(&TIME_UNITS), choices.pick(&ZONES)),
        _ => format!("timestamp({}{})", expression(choices, Type::Date, depth), choices.pick(&ZONES)),
    }
}

/// Generates a condition on texts.
fn text_test(choices: &mut Choices<'_>, depth: usize) -> String {
    let (a, b, literal) =
        (expression(choices, Type::Text, depth), expression(choices, Type::Text, depth), choices.pick(&TEXTS));
    match choices.below(7) {
        0 => format!("{}({a}, {b})", choices.pick(&["starts_with", "ends_with", "like", "contains"])),
        1 => format!("contains((\"{literal}\", \"ab\"), {a})"),
        2 | 3 => format!("like({a}, \"{}\")", choices.pick(&LIKE_PATTERNS)),
        4 => format!("regex_matches({a}, \"{}\")", choices.pick(&["^a", "b$", "[0-9]+", "("])),
        _ => format!("({a} {} {b})", choices.pick(&["<", "<=", ">", ">=", "==", "!="])),
    }
}

fn int_of_text(choices: &mut Choices<'_>, depth: usize) -> String {
    let (a, b) = (expression(choices, Type::Text, depth), expression(choices, Type::Text, depth));
    match choices.below(3) {
        0 => format!("str::{}({a}, {b})", choices.pick(&["find", "levenshtein"])),
        _ => format!("{}({a})", choices.pick(&["len", "str::char_len", "str::code", "int", "hash"])),
    }
}

fn text(choices: &mut Choices<'_>, depth: usize) -> String {
    let (a, b) = (expression(choices, Type::Text, depth), expression(choices, Type::Text, depth));
    let count = choices.pick(&["0", "1", "2", "-1", "i % 5", "mod(j, 4)"]);
    match choices.below(12) {
        0 | 1 => format!("({a} + {b})"),
        2 | 3 => format!("str::{}({a})", choices.pick(&["to_lowercase", "to_uppercase", "trim", "reverse"])),
        4 | 5 => format!("str::{}({a}, {count})", choices.pick(&["left", "right", "substring", "repeat", "pad_left"])),
        6 => format!("str::substring({a}, {count}, {})", choices.below(4)),
        7 => format!("str::replace({a}, {b}, \"{}\")", choices.pick(&TEXTS)),
        8 => format!("str::part({a}, {b}, {count})"),
        9 => format!("{}({a}, {b})", choices.pick(&["min", "max", "coalesce", "nullif"])),
        10 => {
            let ty = choices.pick(&TYPES);
            format!("str({})", expression(choices, ty, depth))
        }
        _ => format!("if({}, {a}, {b})", expression(choices, Type::Boolean, depth)),
    }
}

/// Generates a decimal expression, whose operands may also be integers or floats.
fn decimal(choices: &mut Choices<'_>, depth: usize) -> String {
    let a = expression(choices, Type::Decimal, depth);
    let other = if choices.one_in(4) { choices.pick(&[Type::Int, Type::Float]) } else { Type::Decimal };
    let b = expression(choices, other, depth);
    match choices.below(12) {
        0..5 => format!("({a} {} {b})", choices.pick(&["+", "-", "*"])),
        5 => format!("{}({a}, {b})", choices.pick(&["min", "max", "sum"])),
        6 => format!("{}({a}, {})", choices.pick(&["round", "round_even"]), choices.below(8) as i64 - 2),
        7 => format!("{}({a})", choices.pick(&["floor", "ceil", "trunc", "round", "math::abs", "-"])),
        8 => format!("{}({a}, {b}, {})", choices.pick(&["divide", "divide_even"]), choices.below(6)),
        9 => format!("{}({a}, {b})", choices.pick(&["coalesce", "nullif"])),
        10 => format!("dec({b})"),
        _ => format!("if({}, {a}, {b})", expression(choices, Type::Boolean, depth)),
    }
}

fn leaf(choices: &mut Choices<'_>, ty: Type) -> String {
    match (ty, choices.below(3)) {
        (Type::Float, 0) => {
            choices.pick(&["0.0", "1.0", "2.0", "0.5", "1e300", "5e-324", "nan", "inf", "3.7", "bound", "pi"]).into()
        }
        (Type::Float, _) => choices.pick(&["x", "y", "z"]).into(),
        (Type::Int, 0) => choices.pick(&["0", "1", "2", "7", "63", "64", "9223372036854775807", "4294967296"]).into(),
        (Type::Int, _) => choices.pick(&["i", "j", "k"]).into(),
        (Type::Boolean, 0) => choices.pick(&["true", "false"]).into(),
        (Type::Boolean, _) => choices.pick(&["p", "q"]).into(),
        (Type::Date, 0) => {
            choices.pick(&["date(\"2024-02-29\")", "date(1)", "date(9999, 12, 31)", "date(1900)"]).into()
        }
        (Type::Date, _) => choices.pick(&["d", "c"]).into(),
        (Type::Timestamp, 0) => {
            choices.pick(&["timestamp(\"2024-03-31T00:59:59Z\")", "timestamp(\"0001-01-01\")"]).into()
        }
        (Type::Timestamp, _) => choices.pick(&["t", "u"]).into(),
        (Type::Decimal, 0) => choices.pick(&["dec(\"0.19\")", "dec(\"-100\")", "dec(0)", "dec(2.50)"]).into(),
        (Type::Decimal, _) => choices.pick(&["m", "m", "o", "n"]).into(),
        (Type::Text, 0) => format!("\"{}\"", choices.pick(&TEXTS)),
        (Type::Text, _) => choices.pick(&["s", "r"]).into(),
    }
}

const FLOATS: [f64; 20] = [
    f64::NAN,
    0.0,
    -0.0,
    f64::INFINITY,
    f64::NEG_INFINITY,
    5e-324,
    -5e-324,
    2.2e-308,
    f64::MIN_POSITIVE,
    1.0,
    -1.0,
    0.5,
    -2.5,
    1e300,
    -1e300,
    f64::MAX,
    f64::MIN,
    709.8,
    1e16,
    -0.75,
];
const INTS: [i64; 18] = [
    i64::MIN,
    i64::MIN + 1,
    i64::MAX,
    i64::MAX - 1,
    -1,
    0,
    1,
    2,
    3,
    62,
    63,
    64,
    -64,
    3_037_000_499,
    -3_037_000_500,
    1 << 52,
    (1 << 53) + 1,
    -4_294_967_296,
];

/// Generates dates or timestamps in `range`: near its ends (`kind` 0), around 1970 (1), or anywhere.
fn moments(rows: usize, kind: usize, range: &RangeInclusive<i64>, mut next: impl FnMut() -> u64) -> Vec<i64> {
    let span = range.end().abs_diff(*range.start());
    let one = |_| match (kind, next()) {
        (0, word) if word.is_multiple_of(2) => range.start() + (word / 2 % 40) as i64,
        (0, word) => range.end() - (word / 2 % 40) as i64,
        (1, word) => (word % (span / 100)) as i64 - (span / 200) as i64,
        (_, word) => range.start() + (word % span) as i64,
    };
    (0..rows).map(one).collect()
}

/// Generates decimals of up to the maximum number of digits. Columns that fit in 64 bits are stored that way.
fn decimals(rows: usize, kind: usize, places: Option<u8>, mut next: impl FnMut() -> u64) -> Decimals {
    let is_narrow = places.is_some() && next().is_multiple_of(2);
    let one = |_| {
        let word = next();
        let places = places.unwrap_or((word % 5) as u8 * if kind == 0 { 7 } else { 1 });
        let units = match (kind, word / 8 % 16) {
            (0, _) if is_narrow => INTS[(word / 8 % 18) as usize].max(-i64::MAX).into(),
            (2, digits) if is_narrow => ((word / 128).cast_signed() >> (3 * digits)).into(),
            (0, 0) => POWERS_OF_TEN[38] - 1 - i128::from(word % 3),
            (0, 1) => 1 - POWERS_OF_TEN[38],
            (1, _) => i128::from(word / 128 % 2_000_001) - 1_000_000,
            (_, digits) => {
                i128::from((word / 128).cast_signed()) % POWERS_OF_TEN[digits as usize] * POWERS_OF_TEN[digits as usize]
            }
        };
        Decimal::new(if word.is_multiple_of(2) { units } else { -units }, places).expect("at most 38 digits")
    };
    let mut column = Decimals::with_scale(places);
    (0..rows).map(one).for_each(|value| column.push(value));
    column
}

/// Generates a text column, which is plain if `kind` is 0 and dictionary-encoded otherwise.
fn texts(rows: usize, kind: usize, mut next: impl FnMut() -> u64) -> Texts {
    let codes: Vec<u32> = (0..rows).map(|_| (next() % TEXTS.len() as u64) as u32).collect();
    if kind == 0 {
        return codes.iter().map(|code| TEXTS[*code as usize]).collect();
    }
    let mut column = Texts::default();
    column.append_coded(&Arc::new(TEXTS.into_iter().collect()), &codes);
    column
}

/// Generates a block whose columns hold edge cases, ordinary values or both. Some columns have nulls.
pub(crate) fn block(choices: &mut Choices<'_>, rows: usize) -> Block {
    let mut columns = Vec::new();
    let mut nulls = Vec::new();
    for (_, ty) in COLUMNS {
        let kind = choices.below(3);
        let mut next = || choices.word();
        columns.push(match ty {
            ColumnType::Float => Column::Float(
                (0..rows)
                    .map(|_| match (kind, next()) {
                        (0, word) => FLOATS[(word % 20) as usize],
                        (1, word) => (word >> 11) as f64 / (1_u64 << 50) as f64 - 4.0,
                        (_, word) if word.is_multiple_of(4) => FLOATS[(word / 4 % 20) as usize],
                        (_, word) => f64::from_bits(word),
                    })
                    .collect(),
            ),
            ColumnType::Int => Column::Int(
                (0..rows)
                    .map(|_| match (kind, next()) {
                        (0, word) => INTS[(word % 18) as usize],
                        (1, word) => (word % 2001) as i64 - 1000,
                        (_, word) if word.is_multiple_of(4) => INTS[(word / 4 % 18) as usize],
                        (_, word) => (word as i64) >> (word % 60),
                    })
                    .collect(),
            ),
            ColumnType::Date => Column::Date(moments(rows, kind, &DATES, next)),
            ColumnType::Timestamp => Column::Timestamp(moments(rows, kind, &TIMESTAMPS, next)),
            ColumnType::Decimal(places) => Column::Decimal(decimals(rows, kind, places, next)),
            ColumnType::String => Column::String(texts(rows, kind, next)),
            ColumnType::Boolean => Column::Boolean((0..rows).map(|_| next().is_multiple_of(2)).collect()),
        });
        nulls.push(choices.one_in(6).then(|| (0..rows).map(|_| choices.word().is_multiple_of(16)).collect()));
    }
    Block { first_row: 0, len: rows, columns, nulls, bad_rows: Vec::new() }
}

/// Runs a random formula over `block` on every tier. Returns the number of rows compared, which is 0 if the formula has
/// no intermediate representation.
///
/// # Panics
/// If a tier differs from evalexpr in a value's bits, in its type, or in which rows fail.
pub(crate) fn compare(choices: &mut Choices<'_>, block: &Block) -> usize {
    let text = formula(choices);
    let definitions = Definitions::parse(&DEFINITIONS.map(String::from), &FormulaLimits::default(), &[]);
    compare_formula(&text, &definitions.expect("definitions"), choices, block)
}

/// Runs the comparison of [`compare`] on the formula `text`.
pub(crate) fn compare_formula(
    text: &str,
    definitions: &Arc<Definitions>,
    choices: &mut Choices<'_>,
    block: &Block,
) -> usize {
    let limits = FormulaLimits::default();
    let Ok(formula) = Formula::parse_with(text, &limits, definitions) else { return 0 };
    let columns = COLUMNS.map(|(name, ty)| (name.to_owned(), ty));
    let names = COLUMNS.map(|(name, _)| name.to_owned());
    let table = Scalar::Tuple([0.5, -2.0, 1e300].map(Scalar::Float).into());
    let bindings = [("bound".to_owned(), Scalar::Float(-1.25)), ("table".to_owned(), table)];
    let plan = |choice| Arc::new(Plan::new(&formula, &columns, &bindings, &limits, choice));
    let interpreted = plan(TierChoice::Interpreter);
    if interpreted.vectorised().is_none() {
        let values = Evaluator::new(&formula, &names, &bindings, &limits).evaluate_where(
            block,
            Some(&first_rows(block)),
            OnError::Null,
        );
        check_types(&values, interpreted.value_type(), text);
        return 0;
    }
    let on_error = choices.pick(&[OnError::Fail, OnError::Null, OnError::Skip]);
    let selected: Option<Vec<bool>> =
        choices.one_in(4).then(|| (0..block.len).map(|_| !choices.word().is_multiple_of(3)).collect());
    let selected = selected.as_deref();
    let expected = Evaluator::new(&formula, &names, &bindings, &limits).evaluate_where(block, selected, on_error);
    for (choice, plan) in [(TierChoice::Interpreter, interpreted), (TierChoice::Jit, plan(TierChoice::Jit))] {
        let mut values = Values::default();
        Engine::new(&plan).evaluate(block, selected, on_error, &mut values);
        assert_eq!(values.states, expected.states, "{choice:?}: states of {text}");
        let failed = |values: &Values| values.errors.iter().map(|error| error.row).collect::<Vec<_>>();
        assert_eq!(failed(&values), failed(&expected), "{choice:?}: failed rows of {text}");
        for (ours, theirs) in values.errors.iter().zip(&expected.errors) {
            assert!(ours == theirs || ours.code.is_empty(), "{choice:?}: {ours:?} for {theirs:?} of {text}");
        }
        compare_values(&values, &expected, &format!("{choice:?}: {text}"), block);
    }
    block.len
}

/// Selects enough rows to take each branch, but few enough to be cheap.
fn first_rows(block: &Block) -> Vec<bool> {
    (0..block.len).map(|row| row < 128).collect()
}

/// Asserts that every value has the `promised` type, which is inferred before any row is evaluated.
fn check_types(values: &Values, promised: FormulaType, text: &str) {
    for row in (0..values.states.len()).filter(|row| values.states[*row] == RowState::Valid) {
        let value = values.column.get(row);
        let fits = match promised {
            // A formula's scale is an upper bound on the scales of its rows.
            FormulaType::One(ColumnType::Decimal(Some(most))) => {
                matches!(&value, Scalar::Decimal(decimal) if decimal.scale() <= most)
            }
            FormulaType::One(ty) => value.column_type().is_some_and(|found| ty.takes(found)),
            FormulaType::IntOrFloat => matches!(value, Scalar::Int(_) | Scalar::Float(_)),
            FormulaType::Any => true,
        };
        assert!(fits, "{text} gives {value:?}, and not {promised:?}");
    }
}

fn compare_values(ours: &Values, theirs: &Values, what: &str, block: &Block) {
    let valid = || (0..block.len).filter(|row| theirs.states[*row] == RowState::Valid);
    if valid().next().is_none() {
        return;
    }
    let inputs = |row: usize| block.columns.iter().map(|column| column.get(row)).collect::<Vec<_>>();
    match (&ours.column, &theirs.column) {
        (Column::Float(a), Column::Float(b)) => {
            let differs = valid().find(|row| a[*row].to_bits() != b[*row].to_bits());
            assert!(
                differs.is_none(),
                "{what}: {:?} of {:?}",
                differs.map(|row| (a[row], b[row])),
                differs.map(inputs)
            );
        }
        (Column::Int(a), Column::Int(b))
        | (Column::Date(a), Column::Date(b))
        | (Column::Timestamp(a), Column::Timestamp(b)) => {
            let differs = valid().find(|row| a[*row] != b[*row]);
            assert!(differs.is_none(), "{what}: {:?}", differs.map(|row| (a[row], b[row], inputs(row))));
        }
        (Column::Decimal(a), Column::Decimal(b)) => {
            let differs = valid().find(|row| a.get(*row) != b.get(*row));
            assert!(differs.is_none(), "{what}: {:?}", differs.map(|row| (a.get(row), b.get(row), inputs(row))));
        }
        (Column::String(a), Column::String(b)) => {
            let differs = valid().find(|row| a[*row] != b[*row]);
            assert!(differs.is_none(), "{what}: {:?}", differs.map(|row| (&a[row], &b[row], inputs(row))));
        }
        (Column::Boolean(a), Column::Boolean(b)) => {
            let differs = valid().find(|row| a[*row] != b[*row]);
            assert!(differs.is_none(), "{what}: {:?}", differs.map(|row| (a[row], b[row], inputs(row))));
        }
        (Column::Mixed(a), Column::Mixed(b)) => {
            let differs = valid().find(|row| match (&a[*row], &b[*row]) {
                (Scalar::Float(a), Scalar::Float(b)) => a.to_bits() != b.to_bits(),
                (a, b) => a != b,
            });
            assert!(differs.is_none(), "{what}: {:?}", differs.map(|row| (&a[row], &b[row], inputs(row))));
        }
        _ => panic!("{what}: a value of another type"),
    }
}
