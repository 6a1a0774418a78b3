//! The table of built-in functions. An entry gives a function's signature, lowering, body and help.

use super::calls;
use super::cells;
use super::conversions;
use super::dates;
use super::decimals;
use super::error::ErrorCode::{
    ArgumentOutOfRange, DecimalOverflow, DivisionByZero, IntOverflow, ShiftOutOfRange, SubstringOutOfRange,
    TooMuchWork, UnreadableText,
};
use super::finance;
use super::functions::{FunctionBody, FunctionInfo, function};
use super::indexed;
use super::json;
use super::layout;
use super::list_row;
use super::list_syntax::INDEXES;
use super::loop_row;
use super::loop_syntax::ELEMENT;
use super::lowering::{CellUse, LoopKind, Lowering, SpecialForm, TextKernel};
use super::numbers;
use super::patterns;
use super::rounding;
use super::tables;
use super::text;
use quipu_kernel::calendar::DateField;
use quipu_kernel::decimal::Rounding;
use quipu_kernel::math::DistributionFamily::{Beta, Binomial, Gamma, Poisson, Student};
use quipu_kernel::math::DistributionFunction;
use quipu_kernel::math::DistributionFunction::{Cdf, Quantile};
use quipu_kernel::math::{Function1, Function2, IntFunction};
use std::ops::{BitAnd, BitOr, BitXor, Not};

const fn math(
    name: &'static str,
    body: Function1,
    summary: &'static str,
    example: (&'static str, &'static str),
) -> FunctionInfo {
    function(name, "x: number -> float", Lowering::Math(body), FunctionBody::Math(body), summary, example)
}

const fn distribution(
    name: &'static str,
    signature: &'static str,
    body: DistributionFunction,
    summary: &'static str,
    example: (&'static str, &'static str),
) -> FunctionInfo {
    function(name, signature, Lowering::Distribution(body), FunctionBody::Distribution(body), summary, example)
        .fails(&[ArgumentOutOfRange])
}

const EXTREME_FORMS: &[&str] = &["number, number, ..", "date, date, ..", "timestamp, timestamp, .."];

const DATE_SIGNATURE: &str = "d: date or timestamp, zone: string = \"UTC\" -> int";
const TIMESTAMP_SIGNATURE: &str = "t: timestamp, zone: string = \"UTC\" -> int";

const fn part(
    name: &'static str,
    signature: &'static str,
    field: DateField,
    summary: &'static str,
    example: (&'static str, &'static str),
) -> FunctionInfo {
    let is_time = matches!(field, DateField::Hour | DateField::Minute | DateField::Second);
    function(name, signature, Lowering::DateField(field), FunctionBody::DateField(field), summary, example)
        .forms(if is_time { &[] } else { &["date or timestamp", "timestamp, string"] })
        .fails(&[ArgumentOutOfRange])
}

const fn cell(
    name: &'static str,
    signature: &'static str,
    usage: CellUse,
    summary: &'static str,
    example: (&'static str, &'static str),
) -> FunctionInfo {
    let (lowering, body) = (Lowering::Special(SpecialForm::Cell(usage)), FunctionBody::General(cells::convert));
    function(name, signature, lowering, body, summary, example)
        .with_nulls("a variable that is null is a blank cell, which is 0, false or \"\"; any other null gives null")
}

/// Every function, in the order of the documentation.
pub static FUNCTIONS: &[FunctionInfo] = &[
    function(
        "min",
        "a: number, b: number, .. -> number",
        Lowering::Min,
        FunctionBody::General(calls::min),
        "the smallest argument",
        ("min(3, 1.5)", "1.5"),
    )
    .forms(EXTREME_FORMS),
    function(
        "max",
        "a: number, b: number, .. -> number",
        Lowering::Max,
        FunctionBody::General(calls::max),
        "the largest argument",
        ("max(3, 1.5)", "3"),
    )
    .forms(EXTREME_FORMS),
    function(
        "clamp",
        "x: number, low: number, high: number -> number",
        Lowering::Clamp,
        FunctionBody::General(numbers::clamp),
        "`min(max(x, low), high)`",
        ("clamp(7, 0, 5)", "5"),
    )
    .forms(&["number, number, number", "date, date, date", "timestamp, timestamp, timestamp"]),
    function(
        "sum",
        "a: number, .. -> number",
        Lowering::Sum,
        FunctionBody::General(numbers::sum),
        "the sum of the arguments, or of one tuple's elements",
        ("sum(1, 2, 0.5)", "3.5"),
    )
    .fails(&[IntOverflow]),
    function(
        "mean",
        "a: number, .. -> float",
        Lowering::Mean,
        FunctionBody::General(numbers::mean),
        "the arithmetic mean of the arguments",
        ("mean(1, 2, 6)", "3.0"),
    ),
    function(
        "median",
        "a: number, .. -> float",
        Lowering::Median,
        FunctionBody::General(numbers::median),
        "the median of the arguments",
        ("median(9, 1, 5, 2)", "3.5"),
    ),
    function(
        "floor",
        "x: number, multiple: number = 1 -> float or decimal",
        Lowering::Floor,
        FunctionBody::General(rounding::floor),
        "rounds down to a multiple",
        ("floor(-2.5)", "-3.0"),
    )
    .fails(&[DivisionByZero, ArgumentOutOfRange, DecimalOverflow]),
    function(
        "ceil",
        "x: number, multiple: number = 1 -> float or decimal",
        Lowering::Ceil,
        FunctionBody::General(rounding::ceil),
        "rounds up to a multiple",
        ("ceil(2.1)", "3.0"),
    )
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "ceiling",
        "x: number, multiple: number = 1 -> float or decimal",
        Lowering::Ceil,
        FunctionBody::General(rounding::ceil),
        "the same as `ceil`",
        ("ceiling(4.42, 0.05)", "4.45"),
    )
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "trunc",
        "x: number or date or timestamp, places_or_unit: int or string = 0, zone: string = \"UTC\" -> float or decimal or date or timestamp",
        Lowering::Trunc,
        FunctionBody::General(dates::trunc),
        "rounds to decimal places, towards zero; truncates a date or timestamp to a unit such as `month`",
        ("trunc(-2.7)", "-2.0"),
    )
    .forms(&["number, int?", "date or timestamp, string", "timestamp, string, string"])
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "round",
        "x: number, places: int = 0 -> float or decimal",
        Lowering::Round,
        FunctionBody::General(numbers::round),
        "rounds to decimal places, half away from zero",
        ("round(2.675, 2)", "2.68"),
    )
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "round_even",
        "x: number, places: int = 0 -> float or decimal",
        Lowering::RoundEven,
        FunctionBody::General(numbers::round_even),
        "rounds to decimal places, half to even",
        ("round_even(2.5)", "2.0"),
    )
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "roundup",
        "x: number, places: int = 0 -> float or decimal",
        Lowering::RoundUp,
        FunctionBody::General(rounding::up),
        "rounds to decimal places, away from zero",
        ("roundup(-3.141, 2)", "-3.15"),
    )
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "rounddown",
        "x: number, places: int = 0 -> float or decimal",
        Lowering::RoundDown,
        FunctionBody::General(rounding::down),
        "rounds to decimal places, towards zero",
        ("rounddown(-3.149, 2)", "-3.14"),
    )
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "mround",
        "x: number, multiple: number -> float or decimal",
        Lowering::RoundMultiple,
        FunctionBody::General(rounding::nearest_multiple),
        "rounds to the nearest multiple, half away from zero",
        ("mround(12, 5)", "10.0"),
    )
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "sign",
        "x: number -> number",
        Lowering::Sign,
        FunctionBody::General(numbers::sign),
        "-1, 0 or 1, in the argument's type",
        ("sign(-2.5)", "-1.0"),
    ),
    function(
        "mod",
        "a: number, b: number -> number",
        Lowering::Mod,
        FunctionBody::General(numbers::modulo),
        "the remainder with the sign of `b`",
        ("mod(-7, 3)", "2"),
    )
    .fails(&[DivisionByZero, IntOverflow]),
    function(
        "floor_div",
        "a: number, b: number -> number",
        Lowering::FloorDiv,
        FunctionBody::General(numbers::floor_div),
        "`a / b`, rounded down",
        ("floor_div(-7, 2)", "-4"),
    )
    .fails(&[DivisionByZero, IntOverflow]),
    function(
        "gcd",
        "a: int, b: int -> int",
        Lowering::IntPair(IntFunction::Gcd),
        FunctionBody::General(numbers::gcd),
        "the greatest common divisor",
        ("gcd(12, 18)", "6"),
    )
    .fails(&[IntOverflow]),
    function(
        "lcm",
        "a: int, b: int -> int",
        Lowering::IntPair(IntFunction::Lcm),
        FunctionBody::General(numbers::lcm),
        "the least common multiple",
        ("lcm(4, 6)", "12"),
    )
    .fails(&[IntOverflow]),
    function(
        "factorial",
        "n: int -> int",
        Lowering::Factorial,
        FunctionBody::General(numbers::factorial),
        "the factorial of `n`, from 0 to 20",
        ("factorial(5)", "120"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "binomial",
        "n: int, k: int -> int",
        Lowering::IntPair(IntFunction::Binomial),
        FunctionBody::General(numbers::binomial),
        "the binomial coefficient, `n` choose `k`",
        ("binomial(49, 6)", "13983816"),
    )
    .fails(&[ArgumentOutOfRange, IntOverflow]),
    function(
        "int",
        "x: number or boolean or string -> int",
        Lowering::ToInt,
        FunctionBody::General(conversions::int),
        "converts to an int, truncating towards zero",
        ("int(\"42\")", "42"),
    )
    .fails(&[ArgumentOutOfRange, UnreadableText]),
    function(
        "float",
        "x: number or boolean or string -> float",
        Lowering::ToFloat,
        FunctionBody::General(conversions::float),
        "converts to a float",
        ("float(\"1.5e3\")", "1500.0"),
    )
    .fails(&[UnreadableText]),
    function(
        "float32",
        "x: number -> float",
        Lowering::Body,
        FunctionBody::Float(numbers::as_float32),
        "rounds to single precision, and gives the shortest decimal number of that value",
        ("float32(19.989999771118164)", "19.99"),
    ),
    function(
        "bool",
        "x: number or boolean or string -> boolean",
        Lowering::ToBool,
        FunctionBody::General(conversions::boolean),
        "converts a number, or parses `true`/`false`, `yes`/`no`, `on`/`off` or `1`/`0`",
        ("bool(\"Yes\")", "true"),
    )
    .fails(&[UnreadableText]),
    function(
        "str",
        "x: any -> string",
        Lowering::Body,
        FunctionBody::General(calls::string_from),
        "converts to a string",
        ("str(1.5) + \" m\"", "\"1.5 m\""),
    )
    .takes_any()
    .outside_math(),
    function(
        "number",
        "text: string, language: string = \"en\" -> float",
        Lowering::ToNumber,
        FunctionBody::General(conversions::parse_number),
        "parses a localised number, with separators, currency or percent sign",
        ("number(\"1.234,50 €\", \"de\")", "1234.5"),
    )
    .forms(&["string or int or float, string?"])
    .fails(&[ArgumentOutOfRange, UnreadableText]),
    function(
        "dec",
        "x: number or string -> decimal",
        Lowering::ToDecimal,
        FunctionBody::General(decimals::dec),
        "converts to a decimal, keeping all decimal places",
        ("dec(\"0.10\") * 3", "dec(\"0.30\")"),
    )
    .fails(&[UnreadableText, ArgumentOutOfRange]),
    function(
        "divide",
        "a: number, b: number, places: int -> decimal",
        Lowering::Divide(Rounding::HalfUp),
        FunctionBody::General(decimals::divide_up),
        "decimal division, rounding half away from zero",
        ("divide(dec(\"10.00\"), 3, 2)", "dec(\"3.33\")"),
    )
    .fails(&[DivisionByZero, ArgumentOutOfRange, DecimalOverflow]),
    function(
        "divide_even",
        "a: number, b: number, places: int -> decimal",
        Lowering::Divide(Rounding::HalfEven),
        FunctionBody::General(decimals::divide_even),
        "decimal division, rounding half to even",
        ("divide_even(1, 8, 2)", "dec(\"0.12\")"),
    )
    .fails(&[DivisionByZero, ArgumentOutOfRange, DecimalOverflow]),
    function(
        "pmt",
        "rate: number, periods: number, pv: number, fv: number = 0, due: number or boolean = 0 -> float",
        Lowering::Body,
        FunctionBody::General(finance::pmt),
        "the payment per period of a loan or savings plan; money paid is negative",
        ("round(pmt(0.05 / 12, 360, 200000), 2)", "-1073.64"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "pv",
        "rate: number, periods: number, payment: number, fv: number = 0, due: number or boolean = 0 -> float",
        Lowering::Body,
        FunctionBody::General(finance::pv),
        "the present value of equal payments",
        ("round(pv(0.1, 2, -121), 2)", "210.0"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "fv",
        "rate: number, periods: number, payment: number, pv: number = 0, due: number or boolean = 0 -> float",
        Lowering::Body,
        FunctionBody::General(finance::fv),
        "the future value of equal payments",
        ("round(fv(0.1, 2, -100), 2)", "210.0"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "npv",
        "rate: number, flow: number or tuple of number, .. -> float",
        Lowering::Body,
        FunctionBody::General(finance::npv),
        "the net present value of cash flows, the first of them one period from now",
        ("npv(0.25, 125, 625)", "500.0"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "irr",
        "flows: number or tuple of number, flow_or_guess: number, .. -> float",
        Lowering::Body,
        FunctionBody::General(finance::irr),
        "the internal rate of return of the arguments, or of a tuple with an optional guess",
        ("round(irr((-100, 0, 144)), 9)", "0.2"),
    )
    .forms(&["number, number, ..", "tuple of number, number"])
    .metered()
    .fails(&[ArgumentOutOfRange]),
    function(
        "if",
        "condition: boolean, yes: any, no: any -> any",
        Lowering::Special(SpecialForm::If),
        FunctionBody::General(calls::choose),
        "`yes` if the condition is true, otherwise `no`",
        ("if(2 > 1, \"more\", \"less\")", "\"more\""),
    )
    .with_nulls("the result is null if the condition or the chosen value is null"),
    function(
        "is_null",
        "x: any -> boolean",
        Lowering::Special(SpecialForm::IsNull),
        FunctionBody::General(calls::is_null),
        "whether `x` is null",
        ("is_null(null)", "true"),
    )
    .with_nulls("the result is true"),
    function(
        "coalesce",
        "a: any, b: any, .. -> any",
        Lowering::Special(SpecialForm::Coalesce),
        FunctionBody::General(calls::unpacked),
        "the first non-null argument",
        ("coalesce(null, 2)", "2"),
    )
    .with_nulls("null arguments are skipped; the result is null if all are null"),
    function(
        "nullif",
        "a: any, b: any -> any",
        Lowering::Special(SpecialForm::NullIf),
        FunctionBody::General(calls::unpacked),
        "null if `a == b`, otherwise `a`",
        ("nullif(3, -1)", "3"),
    )
    .with_nulls("the result is null if `a` is null; a null `b` never matches"),
    function(
        "date",
        "x: string or date or timestamp or int, month_or_zone: int or string = 1, day: int = 1 -> date",
        Lowering::Date,
        FunctionBody::General(dates::date),
        "a date from an ISO string, a timestamp, or a year, month and day",
        ("date(2024, 2, 28) + 1", "date(\"2024-02-29\")"),
    )
    .forms(&["string or date or timestamp or int", "timestamp, string", "int, int, int?"])
    .fails(&[UnreadableText, ArgumentOutOfRange]),
    function(
        "timestamp",
        "x: string or date or timestamp, zone: string = \"UTC\" -> timestamp",
        Lowering::Timestamp,
        FunctionBody::General(dates::timestamp),
        "a timestamp from an ISO string or a date; `zone` applies if there is no offset",
        ("timestamp(\"2024-02-29T10:00\", \"Europe/Berlin\")", "timestamp(\"2024-02-29T09:00:00Z\")"),
    )
    .forms(&["string or date or timestamp", "string or date, string"])
    .fails(&[UnreadableText, ArgumentOutOfRange]),
    part("year", DATE_SIGNATURE, DateField::Year, "the year", ("year(date(\"2024-02-29\"))", "2024")),
    part("quarter", DATE_SIGNATURE, DateField::Quarter, "the quarter, 1 to 4", ("quarter(date(\"2024-02-29\"))", "1")),
    part("month", DATE_SIGNATURE, DateField::Month, "the month, 1 to 12", ("month(date(\"2024-02-29\"))", "2")),
    part("week", DATE_SIGNATURE, DateField::Week, "the ISO 8601 week number", ("week(date(\"2024-02-29\"))", "9")),
    part("day", DATE_SIGNATURE, DateField::Day, "the day of the month", ("day(date(\"2024-02-29\"))", "29")),
    part("weekday", DATE_SIGNATURE, DateField::Weekday, "1 for Monday to 7 for Sunday", ("weekday(date(\"2024-02-29\"))", "4")),
    part("yearday", DATE_SIGNATURE, DateField::YearDay, "the day of the year, from 1", ("yearday(date(\"2024-02-29\"))", "60")),
    part("hour", TIMESTAMP_SIGNATURE, DateField::Hour, "the hour, 0 to 23", ("hour(timestamp(\"2024-02-29T13:05:07Z\"), \"Asia/Kolkata\")", "18")),
    part("minute", TIMESTAMP_SIGNATURE, DateField::Minute, "the minute, 0 to 59", ("minute(timestamp(\"2024-02-29T13:05:07Z\"))", "5")),
    part("second", TIMESTAMP_SIGNATURE, DateField::Second, "the whole second, 0 to 59", ("second(timestamp(\"2024-02-29T13:05:07Z\"))", "7")),
    function(
        "date_add",
        "d: date or timestamp, count: int, unit: string, zone: string = \"UTC\" -> date or timestamp",
        Lowering::DateAdd,
        FunctionBody::General(dates::date_add),
        "adds `count` units, such as `day` or `month`, clamping to the end of the month",
        ("date_add(date(\"2024-01-31\"), 1, \"month\")", "date(\"2024-02-29\")"),
    )
    .forms(&["date or timestamp, int, string", "timestamp, int, string, string"])
    .fails(&[ArgumentOutOfRange]),
    function(
        "date_diff",
        "from: date or timestamp, to: date or timestamp, unit: string, zone: string = \"UTC\" -> int",
        Lowering::DateDiff,
        FunctionBody::General(dates::date_diff),
        "the number of complete units between two dates or timestamps",
        ("date_diff(date(\"2000-02-29\"), date(\"2024-02-28\"), \"year\")", "23"),
    )
    .forms(&["date, date, string", "timestamp, timestamp, string, string?"])
    .fails(&[ArgumentOutOfRange]),
    function(
        "eomonth",
        "d: date or timestamp or string, months: int = 0 -> date",
        Lowering::Body,
        FunctionBody::General(dates::end_of_month),
        "the last day of the month that is `months` after `d`",
        ("eomonth(date(\"2024-01-15\"), 1)", "date(\"2024-02-29\")"),
    )
    .fails(&[UnreadableText, ArgumentOutOfRange]),
    function(
        "unix_time",
        "t: date or timestamp, resolution: string = \"second\" -> int",
        Lowering::Body,
        FunctionBody::General(dates::unix_time),
        "the seconds, milliseconds or microseconds since 1970-01-01T00:00:00Z, rounded down",
        ("unix_time(date(\"1970-01-02\"))", "86400"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "from_unix_time",
        "count: number, resolution: string = \"second\" -> timestamp",
        Lowering::Body,
        FunctionBody::General(dates::from_unix_time),
        "the timestamp of a Unix time, to the nearest microsecond",
        ("from_unix_time(1700000000)", "timestamp(\"2023-11-14T22:13:20Z\")"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "date_format",
        "d: date or timestamp, pattern: string, zone: string = \"UTC\" -> string",
        Lowering::Body,
        FunctionBody::General(dates::date_format),
        "formats with a strftime pattern",
        ("date_format(date(\"2024-02-29\"), \"%-d %B %Y\")", "\"29 February 2024\""),
    )
    .forms(&["date or timestamp, string", "timestamp, string, string"])
    .outside_math()
    .fails(&[ArgumentOutOfRange]),
    function(
        "date_parse",
        "text: string, pattern: string -> date",
        Lowering::Body,
        FunctionBody::General(dates::date_parse),
        "parses a date with a strptime pattern",
        ("date_parse(\"29.02.2024\", \"%d.%m.%Y\")", "date(\"2024-02-29\")"),
    )
    .outside_math()
    .fails(&[UnreadableText]),
    function(
        "timestamp_parse",
        "text: string, pattern: string, zone: string = \"UTC\" -> timestamp",
        Lowering::Body,
        FunctionBody::General(dates::timestamp_parse),
        "parses a timestamp with a strptime pattern; `zone` applies if there is no offset",
        ("timestamp_parse(\"29.02.24 14:05\", \"%d.%m.%y %H:%M\")", "timestamp(\"2024-02-29T14:05:00Z\")"),
    )
    .outside_math()
    .fails(&[UnreadableText, ArgumentOutOfRange]),
    function(
        "try",
        "x: any, otherwise: any -> any",
        Lowering::Special(SpecialForm::Try),
        FunctionBody::General(calls::unpacked),
        "`x`, or `otherwise` if evaluating `x` fails",
        ("try(int(\"n/a\"), -1)", "-1"),
    )
    .with_nulls("the result is null if the chosen value is null"),
    function(
        "for",
        "k: name, steps: int, body: any, condition: boolean = true -> int",
        Lowering::Special(SpecialForm::Loop(LoopKind::For)),
        FunctionBody::General(loop_row::malformed),
        "evaluates `body` for `k` from 0 while `condition` holds, at most `steps` times; gives the number of steps run",
        ("(s = 0; for(k, 5, s += k); s)", "10"),
    )
    .with_nulls("a null condition makes the result null, and every variable that `body` assigns")
    .fails(&[TooMuchWork]),
    function(
        "solve",
        "x: name, lo: number, hi: number, f: number -> float",
        Lowering::Special(SpecialForm::Loop(LoopKind::Solve)),
        FunctionBody::General(loop_row::malformed),
        "an `x` between `lo` and `hi` at which `f` changes sign",
        ("solve(x, 0, 5, x * x - 9)", "3.0"),
    )
    .fails(&[ArgumentOutOfRange, TooMuchWork]),
    function(
        "integrate",
        "x: name, lo: number, hi: number, f: number, panels: int = 1 -> float",
        Lowering::Special(SpecialForm::Loop(LoopKind::Integrate)),
        FunctionBody::General(loop_row::malformed),
        "the integral of `f` over `x`, by a Gauss-Legendre rule with 32 points in each panel",
        ("round(integrate(x, 0, 3, x * x), 12)", "9.0"),
    )
    .fails(&[ArgumentOutOfRange, TooMuchWork]),
    function(
        ELEMENT,
        "values: tuple, index: int -> any",
        Lowering::Element,
        FunctionBody::General(indexed::element),
        "an element of a tuple or of an indexed draw, counted from 0; also written `values[index]`",
        ("element((4, 5, 6), 1)", "5"),
    )
    .with_null_entries("the result is null if the index or the chosen element is null")
    .fails(&[ArgumentOutOfRange]),
    function(
        INDEXES,
        "values: tuple -> tuple of int",
        Lowering::Body,
        FunctionBody::General(list_row::indexes),
        "the indexes of a tuple, from 0",
        ("indexes((4, 5, 6))", "(0, 1, 2)"),
    )
    .takes_any()
    .metered(),
    function(
        "any",
        "a: boolean, b: boolean, .. -> boolean",
        Lowering::Special(SpecialForm::Loop(LoopKind::Any)),
        FunctionBody::General(list_row::any),
        "whether any argument is true; `any(x, list, condition)` tests the elements of a list",
        ("any(x, (1, 5), x > 3)", "true"),
    )
    .with_nulls("the result is null if an argument is null, or if the condition is null for one element and true for none")
    .fails(&[TooMuchWork]),
    function(
        "all",
        "a: boolean, b: boolean, .. -> boolean",
        Lowering::Special(SpecialForm::Loop(LoopKind::All)),
        FunctionBody::General(list_row::all),
        "whether every argument is true; `all(x, list, condition)` tests the elements of a list",
        ("all(x, (1, 5), x > 3)", "false"),
    )
    .with_nulls("the result is null if an argument is null, or if the condition is null for one element and false for none")
    .fails(&[TooMuchWork]),
    function(
        "map",
        "x: name, list: tuple, value: any, condition: boolean = true -> tuple",
        Lowering::Special(SpecialForm::Loop(LoopKind::Map)),
        FunctionBody::General(loop_row::malformed),
        "`value` for each element `x` of a list for which `condition` holds",
        ("map(x, (1, 2, 3), x * x, x > 1)", "(4, 9)"),
    )
    .with_nulls("the result is null if the list is null; a null value is kept, and a null condition does not hold")
    .fails(&[TooMuchWork]),
    function(
        "math::abs",
        "x: number -> number",
        Lowering::Abs,
        FunctionBody::General(calls::abs),
        "the absolute value",
        ("abs(-3)", "3"),
    )
    .fails(&[IntOverflow]),
    function(
        "math::sqrt",
        "x: number -> float",
        Lowering::Sqrt,
        FunctionBody::Float(f64::sqrt),
        "the square root",
        ("sqrt(9)", "3.0"),
    ),
    math("math::cbrt", Function1::Cbrt, "the cube root", ("cbrt(27)", "3.0")),
    function(
        "math::hypot",
        "x: number, y: number -> float",
        Lowering::MathPair(Function2::Hypot),
        FunctionBody::MathPair(Function2::Hypot),
        "`sqrt(x * x + y * y)`",
        ("hypot(3, 4)", "5.0"),
    ),
    function(
        "math::pow",
        "x: number, y: number -> float",
        Lowering::MathPair(Function2::Pow),
        FunctionBody::MathPair(Function2::Pow),
        "`x ^ y`",
        ("pow(2, 10)", "1024.0"),
    ),
    math("math::exp", Function1::Exp, "`e ^ x`", ("exp(0)", "1.0")),
    math("math::exp2", Function1::Exp2, "`2 ^ x`", ("exp2(10)", "1024.0")),
    math("math::expm1", Function1::Expm1, "`exp(x) - 1`, accurate near 0", ("expm1(0)", "0.0")),
    math("math::ln", Function1::Ln, "the natural logarithm", ("ln(e)", "1.0")),
    math("math::log1p", Function1::Log1p, "`ln(1 + x)`, accurate near 0", ("log1p(0)", "0.0")),
    function(
        "math::log",
        "x: number, base: number -> float",
        Lowering::MathPair(Function2::Log),
        FunctionBody::MathPair(Function2::Log),
        "the logarithm to a base",
        ("log(8, 2)", "3.0"),
    ),
    math("math::log2", Function1::Log2, "the logarithm to base 2", ("log2(8)", "3.0")),
    math("math::log10", Function1::Log10, "the logarithm to base 10", ("log10(1000)", "3.0")),
    math("math::sin", Function1::Sin, "the sine of an angle in radians", ("sin(pi / 2)", "1.0")),
    math("math::cos", Function1::Cos, "the cosine of an angle in radians", ("cos(0)", "1.0")),
    math("math::tan", Function1::Tan, "the tangent of an angle in radians", ("tan(0)", "0.0")),
    math("math::asin", Function1::Asin, "the arc sine in radians", ("degrees(asin(1))", "90.0")),
    math("math::acos", Function1::Acos, "the arc cosine in radians", ("acos(1)", "0.0")),
    math("math::atan", Function1::Atan, "the arc tangent in radians", ("degrees(atan(1))", "45.0")),
    function(
        "math::atan2",
        "y: number, x: number -> float",
        Lowering::MathPair(Function2::Atan2),
        FunctionBody::MathPair(Function2::Atan2),
        "the angle of the point (x, y) in radians",
        ("degrees(atan2(1, 0))", "90.0"),
    ),
    math("math::sinh", Function1::Sinh, "the hyperbolic sine", ("sinh(0)", "0.0")),
    math("math::cosh", Function1::Cosh, "the hyperbolic cosine", ("cosh(0)", "1.0")),
    math("math::tanh", Function1::Tanh, "the hyperbolic tangent", ("tanh(0)", "0.0")),
    math("math::asinh", Function1::Asinh, "the inverse hyperbolic sine", ("asinh(0)", "0.0")),
    math("math::acosh", Function1::Acosh, "the inverse hyperbolic cosine", ("acosh(1)", "0.0")),
    math("math::atanh", Function1::Atanh, "the inverse hyperbolic tangent", ("atanh(0)", "0.0")),
    math("math::degrees", Function1::Degrees, "converts radians to degrees", ("degrees(pi)", "180.0")),
    math("math::radians", Function1::Radians, "converts degrees to radians", ("radians(180) == pi", "true")),
    math("math::erf", Function1::Erf, "the error function", ("erf(0)", "0.0")),
    math("math::erfc", Function1::Erfc, "`1 - erf(x)`, accurate for large `x`", ("erfc(0)", "1.0")),
    math("math::gamma", Function1::Gamma, "the gamma function: `(n - 1)!` for a whole `n`", ("gamma(5)", "24.0")),
    math("math::lgamma", Function1::LnGamma, "`ln(abs(gamma(x)))`", ("lgamma(1)", "0.0")),
    math(
        "math::norm_cdf",
        Function1::NormCdf,
        "the standard normal CDF",
        ("norm_cdf(0)", "0.5"),
    ),
    math("math::norm_inv", Function1::NormInv, "the standard normal quantile function", ("norm_inv(0.5)", "0.0")),
distribution("math::beta", "a: number, b: number -> float", DistributionFunction::Beta, "the beta function: `gamma(a) * gamma(b) / gamma(a + b)`", ("round(beta(2, 4), 9)", "0.05")),
distribution("math::beta_cdf", "x: number, a: number, b: number -> float", Cdf(Beta), "the CDF of the beta distribution", ("round(beta_cdf(0.5, 2, 1), 3)", "0.25")),
distribution("math::beta_inv", "p: number, a: number, b: number -> float", Quantile(Beta), "the quantile function of the beta distribution", ("round(beta_inv(0.25, 2, 1), 3)", "0.5")),
distribution("math::gamma_cdf", "x: number, shape: number -> float", Cdf(Gamma), "the CDF of the gamma distribution with scale 1", ("round(gamma_cdf(1, 1), 3)", "0.632")),
distribution("math::gamma_inv", "p: number, shape: number -> float", Quantile(Gamma), "the quantile function of the gamma distribution with scale 1", ("round(gamma_inv(0.5, 1), 3)", "0.693")),
distribution("math::student_cdf", "x: number, df: number -> float", Cdf(Student), "the CDF of Student's t distribution", ("round(student_cdf(1, 1), 3)", "0.75")),
distribution("math::student_inv", "p: number, df: number -> float", Quantile(Student), "the quantile function of Student's t distribution", ("round(student_inv(0.975, 10), 3)", "2.228")),
distribution("math::poisson_cdf", "x: number, mean: number -> float", Cdf(Poisson), "the CDF of the Poisson distribution", ("round(poisson_cdf(2, 3), 3)", "0.423")),
distribution("math::poisson_inv", "p: number, mean: number -> int", Quantile(Poisson), "the quantile function of the Poisson distribution", ("poisson_inv(0.5, 3)", "3")),
distribution("math::binomial_cdf", "x: number, trials: number, chance: number -> float", Cdf(Binomial), "the CDF of the binomial distribution", ("round(binomial_cdf(1, 3, 0.5), 3)", "0.5")),
distribution("math::binomial_inv", "p: number, trials: number, chance: number -> int", Quantile(Binomial), "the quantile function of the binomial distribution", ("binomial_inv(0.9, 10, 0.5)", "7")),
    function(
        "math::is_nan",
        "x: number -> boolean",
        Lowering::IsNan,
        FunctionBody::Test(f64::is_nan),
        "whether `x` is NaN",
        ("is_nan(0.0 / 0)", "true"),
    ),
    function(
        "math::is_finite",
        "x: number -> boolean",
        Lowering::IsFinite,
        FunctionBody::Test(f64::is_finite),
        "whether `x` is neither infinite nor NaN",
        ("is_finite(1.0 / 0)", "false"),
    ),
    function(
        "math::is_infinite",
        "x: number -> boolean",
        Lowering::IsInfinite,
        FunctionBody::Test(f64::is_infinite),
        "whether `x` is infinite",
        ("is_infinite(1.0 / 0)", "true"),
    ),
    function(
        "math::is_normal",
        "x: number -> boolean",
        Lowering::IsNormal,
        FunctionBody::Test(f64::is_normal),
        "whether `x` is not zero, subnormal, infinite or NaN",
        ("is_normal(1)", "true"),
    ),
    function(
        "bitand",
        "a: int, b: int -> int",
        Lowering::BitAnd,
        FunctionBody::IntPair(BitAnd::bitand),
        "bitwise and",
        ("bitand(6, 5)", "4"),
    ),
    function(
        "bitor",
        "a: int, b: int -> int",
        Lowering::BitOr,
        FunctionBody::IntPair(BitOr::bitor),
        "bitwise or",
        ("bitor(6, 5)", "7"),
    ),
    function(
        "bitxor",
        "a: int, b: int -> int",
        Lowering::BitXor,
        FunctionBody::IntPair(BitXor::bitxor),
        "bitwise exclusive or",
        ("bitxor(6, 5)", "3"),
    ),
    function(
        "bitnot",
        "a: int -> int",
        Lowering::BitNot,
        FunctionBody::Int(Not::not),
        "bitwise complement",
        ("bitnot(0)", "-1"),
    ),
    function(
        "shl",
        "a: int, bits: int -> int",
        Lowering::ShiftLeft,
        FunctionBody::General(calls::shl),
        "shifts left by 0 to 63 bits",
        ("shl(1, 4)", "16"),
    )
    .fails(&[ShiftOutOfRange]),
    function(
        "shr",
        "a: int, bits: int -> int",
        Lowering::ShiftRight,
        FunctionBody::General(calls::shr),
        "shifts right by 0 to 63 bits, keeping the sign",
        ("shr(-16, 2)", "-4"),
    )
    .fails(&[ShiftOutOfRange]),
    function(
        "len",
        "x: string or tuple -> int",
        Lowering::Text(TextKernel::Len),
        FunctionBody::General(calls::len),
        "the number of bytes in a string, or of elements in a tuple",
        ("len(\"é\")", "2"),
    )
    .takes_any()
    .outside_math(),
    function(
        "typeof",
        "x: any -> string",
        Lowering::Body,
        FunctionBody::General(calls::type_of),
        "the name of the value's type",
        ("typeof(1.5)", "\"float\""),
    )
    .takes_any()
    .outside_math(),
    function(
        "contains",
        "elements: tuple, x: any -> boolean",
        Lowering::Contains,
        FunctionBody::General(calls::contains),
        "whether the tuple has an element equal to `x`",
        ("contains((1, 2, 3), 2)", "true"),
    )
    .forms(&["tuple, scalar"])
    .with_null_entries("the result is null if `x` is null, or if an element is null and no other is equal")
    .with_tables()
    .outside_math(),
    function(
        "lookup",
        "x: any, entry: tuple, .., otherwise: any -> any",
        Lowering::Lookup,
        FunctionBody::General(tables::lookup),
        "the value of the first `(key, value)` entry whose key equals `x`, or else `otherwise`",
        ("lookup(\"NL\", (\"DE\", 19), (\"NL\", 21), 0)", "21"),
    )
    .forms(&["any, pair, .., any"])
    .with_null_entries("the result is null if `x` or the chosen value is null; a null key never matches")
    .with_tables(),
    function(
        "step",
        "x: any, before: any, entry: tuple, .. -> any",
        Lowering::Step,
        FunctionBody::General(tables::step),
        "the value of the last `(from, value)` entry with `from <= x`, or else `before`",
        ("step(30000, 0.0, (12000, 0.2), (40000, 0.4))", "0.2"),
    )
    .forms(&["any, any, pair, .."])
    .with_null_entries("the result is null if `x` or the chosen value is null; a null `from` is never reached")
    .with_tables(),
    function(
        "interpolate",
        "x: number, point: tuple, point: tuple, .. -> float",
        Lowering::Interpolate,
        FunctionBody::General(tables::interpolate),
        "linear interpolation between ascending `(x, y)` points; constant beyond the ends",
        ("interpolate(2.5, (0, 0), (2, 10), (4, 30))", "15.0"),
    )
    .forms(&["number, pair of number, pair of number, .."])
    .with_null_entries("the result is null if any `x` is null, or a `y` that it depends on")
    .fails(&[ArgumentOutOfRange])
    .with_tables(),
    function(
        "polynomial",
        "x: number, c0: number, .. -> float",
        Lowering::Polynomial,
        FunctionBody::General(tables::polynomial),
        "`c0 + c1 * x + c2 * x ^ 2 + ..`, by Horner's rule",
        ("polynomial(2, 1, 0, 3)", "13.0"),
    ),
    function(
        "contains_any",
        "elements: tuple, others: tuple -> boolean",
        Lowering::Body,
        FunctionBody::General(calls::contains_any),
        "whether the tuples have an element in common",
        ("contains_any((1, 2), (2, 5))", "true"),
    )
    .forms(&["tuple, tuple of scalar"])
    .with_null_entries("the result is null if an element is null and no others are equal")
    .outside_math(),
    function(
        "str::from",
        "x: any -> string",
        Lowering::Body,
        FunctionBody::General(calls::string_from),
        "converts to a string",
        ("str::from(1.5)", "\"1.5\""),
    )
    .takes_any()
    .outside_math(),
    function(
        "str::to_lowercase",
        "text: string -> string",
        Lowering::Text(TextKernel::Lowercase),
        FunctionBody::General(calls::to_lowercase),
        "converts to lower case",
        ("str::to_lowercase(\"Ab\")", "\"ab\""),
    )
    .outside_math(),
    function(
        "str::to_uppercase",
        "text: string -> string",
        Lowering::Text(TextKernel::Uppercase),
        FunctionBody::General(calls::to_uppercase),
        "converts to upper case",
        ("str::to_uppercase(\"Ab\")", "\"AB\""),
    )
    .outside_math(),
    function(
        "str::trim",
        "text: string -> string",
        Lowering::Text(TextKernel::Trim),
        FunctionBody::General(calls::trim),
        "removes leading and trailing whitespace",
        ("str::trim(\" a b \")", "\"a b\""),
    )
    .outside_math(),
    function(
        "str::substring",
        "text: string, from: int, to: int = len(text) -> string",
        Lowering::Text(TextKernel::Substring),
        FunctionBody::General(calls::substring),
        "the bytes from index `from` up to but excluding `to`",
        ("str::substring(\"abcd\", 1, 3)", "\"bc\""),
    )
    .fails(&[SubstringOutOfRange])
    .outside_math(),
    function(
        "str::char_len",
        "text: string -> int",
        Lowering::Text(TextKernel::CharLen),
        FunctionBody::General(text::char_len),
        "the number of characters; `len` counts bytes",
        ("str::char_len(\"é\")", "1"),
    )
    .outside_math(),
    function(
        "str::starts_with",
        "text: string, part: string -> boolean",
        Lowering::Text(TextKernel::StartsWith),
        FunctionBody::General(text::starts_with),
        "whether the text starts with `part`",
        ("starts_with(\"abc\", \"ab\")", "true"),
    )
    .outside_math(),
    function(
        "str::ends_with",
        "text: string, part: string -> boolean",
        Lowering::Text(TextKernel::EndsWith),
        FunctionBody::General(text::ends_with),
        "whether the text ends with `part`",
        ("ends_with(\"a.csv\", \".csv\")", "true"),
    )
    .outside_math(),
    function(
        "str::find",
        "text: string, part: string -> int",
        Lowering::Text(TextKernel::Find),
        FunctionBody::General(text::find),
        "the byte index of the first occurrence of `part`, or -1",
        ("str::find(\"abcabc\", \"ca\")", "2"),
    )
    .outside_math(),
    function(
        "str::replace",
        "text: string, from: string, to: string -> string",
        Lowering::Text(TextKernel::Replace),
        FunctionBody::General(text::replace),
        "replaces every occurrence of `from`",
        ("replace(\"a-b-c\", \"-\", \"+\")", "\"a+b+c\""),
    )
    .outside_math(),
    function(
        "str::split",
        "text: string, separator: string -> tuple of string",
        Lowering::Body,
        FunctionBody::General(text::split),
        "splits at a separator",
        ("split(\"a,b\", \",\")", "(\"a\", \"b\")"),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::part",
        "text: string, separator: string, number: int -> string",
        Lowering::Text(TextKernel::Part),
        FunctionBody::General(text::part),
        "one field of the text, split and counted from the start (1) or from the end (-1); empty if missing",
        ("part(\"a/b/c\", \"/\", -1)", "\"c\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::left",
        "text: string, count: int -> string",
        Lowering::Text(TextKernel::Left),
        FunctionBody::General(text::left),
        "the first `count` characters",
        ("left(\"héllo\", 2)", "\"hé\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::right",
        "text: string, count: int -> string",
        Lowering::Text(TextKernel::Right),
        FunctionBody::General(text::right),
        "the last `count` characters",
        ("right(\"hello\", 2)", "\"lo\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::pad_left",
        "text: string, width: int, fill: string = \" \" -> string",
        Lowering::Body,
        FunctionBody::General(text::pad_left),
        "pads on the left to `width` characters",
        ("pad_left(\"7\", 3, \"0\")", "\"007\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::pad_right",
        "text: string, width: int, fill: string = \" \" -> string",
        Lowering::Body,
        FunctionBody::General(text::pad_right),
        "pads on the right to `width` characters",
        ("pad_right(\"ab\", 4, \".\")", "\"ab..\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::repeat",
        "text: string, count: int -> string",
        Lowering::Body,
        FunctionBody::General(text::repeat),
        "repeats the text `count` times",
        ("repeat(\"ab\", 3)", "\"ababab\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::reverse",
        "text: string -> string",
        Lowering::Body,
        FunctionBody::General(text::reverse),
        "reverses the characters",
        ("reverse(\"abc\")", "\"cba\""),
    )
    .outside_math(),
    function(
        "str::char",
        "code: int -> string",
        Lowering::Body,
        FunctionBody::General(text::character),
        "the character with a Unicode code point",
        ("char(65)", "\"A\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::code",
        "text: string -> int",
        Lowering::Body,
        FunctionBody::General(text::code),
        "the code point of the first character",
        ("code(\"A\")", "65"),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::levenshtein",
        "a: string, b: string -> int",
        Lowering::Body,
        FunctionBody::General(text::levenshtein),
        "the edit distance in characters",
        ("levenshtein(\"kitten\", \"sitting\")", "3"),
    )
    .outside_math(),
    function(
        "like",
        "text: string, pattern: string -> boolean",
        Lowering::Text(TextKernel::Like),
        FunctionBody::General(text::like),
        "SQL `LIKE`: `%` matches any text and `_` one character",
        ("like(\"invoice 17\", \"%17\")", "true"),
    )
    .outside_math(),
    function(
        "str::regex_matches",
        "text: string, pattern: string -> boolean",
        Lowering::Text(TextKernel::RegexMatches),
        FunctionBody::General(patterns::regex_matches),
        "whether a regular expression matches somewhere",
        ("regex_matches(\"ab12\", \"[0-9]+$\")", "true"),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::regex_extract",
        "text: string, pattern: string, group: int = 0 -> string",
        Lowering::Text(TextKernel::RegexExtract),
        FunctionBody::General(patterns::regex_extract),
        "the first match, or one of its capture groups; empty if there is none",
        ("regex_extract(\"id=17;\", \"id=([0-9]+)\", 1)", "\"17\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::regex_replace",
        "text: string, pattern: string, to: string -> string",
        Lowering::Text(TextKernel::RegexReplace),
        FunctionBody::General(patterns::regex_replace),
        "replaces every match; `$1` is the first capture group",
        ("regex_replace(\"a1b22\", \"[0-9]+\", \"#\")", "\"a#b#\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "format",
        "pattern: string, value: any, .. -> string",
        Lowering::Body,
        FunctionBody::General(layout::format),
        "Python-style formatting, with alignment, width, thousands separators and precision",
        ("format(\"{}: {:,.2} ({:.1%})\", \"sum\", 1234.5, 0.125)", "\"sum: 1,234.50 (12.5%)\""),
    )
    .outside_math()
    .fails(&[ArgumentOutOfRange]),
    function(
        "json",
        "text: string, path: string -> any",
        Lowering::Body,
        FunctionBody::General(json::json),
        "the value at a path in a JSON string; an array becomes a tuple",
        ("json(\"{\\\"a\\\": [{\\\"b\\\": 7}]}\", \"a[0].b\")", "7"),
    )
    .outside_math()
    .with_nulls("the result is null, as it is for a missing path or a JSON null")
    .fails(&[UnreadableText]),
    function(
        "hash",
        "x: any -> int",
        Lowering::Body,
        FunctionBody::General(text::hash),
        "the first 8 bytes, little-endian, of the BLAKE3 hash of `str(x)`",
        ("(hash(1) == hash(\"1\"))", "true"),
    )
    .takes_any()
    .outside_math(),
    cell(
        "cell::value",
        "x: any -> any",
        CellUse::Value,
        "`x`, or the zero of its type if it is a variable that is null",
        ("cell::value(2)", "2"),
    ),
    cell(
        "cell::number",
        "x: number or boolean or date or timestamp -> any",
        CellUse::Number,
        "an operand of a spreadsheet's arithmetic: a boolean is 0 or 1",
        ("cell::number(true)", "1"),
    ),
    cell(
        "cell::key",
        "x: any -> any",
        CellUse::Key,
        "an operand of a spreadsheet's comparison: lower case, or 15 significant digits",
        ("cell::key(0.1 + 0.2)", "0.3"),
    ),
    cell(
        "cell::text",
        "x: any -> string",
        CellUse::Text,
        "the text of a value in a spreadsheet",
        ("cell::text(1 < 2)", "\"TRUE\""),
    )
    .outside_math(),
    cell(
        "cell::divisor",
        "x: number or boolean -> float",
        CellUse::Divisor,
        "`x` as a float; fails if it is 0",
        ("cell::divisor(2)", "2.0"),
    )
    .fails(&[DivisionByZero]),
    cell(
        "cell::finite",
        "x: number -> number",
        CellUse::Finite,
        "`x`; fails if it is infinite or NaN",
        ("cell::finite(1.5)", "1.5"),
    )
    .fails(&[ArgumentOutOfRange]),
    cell(
        "cell::matched",
        "x: boolean -> boolean",
        CellUse::Match,
        "true; fails if `x` is false",
        ("cell::matched(1 < 2)", "true"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "cell::list",
        "a: any, .. -> tuple",
        Lowering::Special(SpecialForm::CellList),
        FunctionBody::General(calls::unpacked),
        "the arguments that are not null",
        ("cell::list(1, null, 3)", "(1, 3)"),
    )
    .with_nulls("null arguments are skipped"),
];
