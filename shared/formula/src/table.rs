//! The table of built-in functions. An entry gives a function's signature, lowering, body and help.

use super::calls;
use super::conversions;
use super::dates;
use super::decimals;
use super::error::ErrorCode::{
    ArgumentOutOfRange, DecimalOverflow, DivisionByZero, IntOverflow, ShiftOutOfRange, SubstringOutOfRange,
    UnreadableText,
};
use super::functions::{FunctionBody, FunctionInfo, function};
use super::json;
use super::layout;
use super::lowering::{Lowering, SpecialForm};
use super::numbers;
use super::patterns;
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

const OF_DATES: &str = "d: date or timestamp, zone: string = \"UTC\" -> int";
const OF_TIMESTAMPS: &str = "t: timestamp, zone: string = \"UTC\" -> int";

const fn part(
    name: &'static str,
    signature: &'static str,
    field: DateField,
    summary: &'static str,
    example: (&'static str, &'static str),
) -> FunctionInfo {
    function(name, signature, Lowering::DateField(field), FunctionBody::DateField(field), summary, example)
        .fails(&[ArgumentOutOfRange])
}

/// Every function, in the order of the documentation.
pub static FUNCTIONS: &[FunctionInfo] = &[
    function(
        "min",
        "a: number, b: number, .. -> number",
        Lowering::Min,
        FunctionBody::General(calls::min),
        "the least argument, of its type",
        ("min(3, 1.5)", "1.5"),
    ),
    function(
        "max",
        "a: number, b: number, .. -> number",
        Lowering::Max,
        FunctionBody::General(calls::max),
        "the greatest argument, of its type",
        ("max(3, 1.5)", "3"),
    ),
    function(
        "clamp",
        "x: number, low: number, high: number -> number",
        Lowering::Clamp,
        FunctionBody::General(numbers::clamp),
        "`min(max(x, low), high)`",
        ("clamp(7, 0, 5)", "5"),
    ),
    function(
        "sum",
        "a: number, .. -> number",
        Lowering::Sum,
        FunctionBody::General(numbers::sum),
        "the sum of the arguments, or of one tuple's elements, as by `+`",
        ("sum(1, 2, 0.5)", "3.5"),
    )
    .fails(&[IntOverflow]),
    function(
        "mean",
        "a: number, .. -> float",
        Lowering::Mean,
        FunctionBody::General(numbers::mean),
        "their sum as floats, divided by their number",
        ("mean(1, 2, 6)", "3.0"),
    ),
    function(
        "median",
        "a: number, .. -> float",
        Lowering::Median,
        FunctionBody::General(numbers::median),
        "the middle one, or the mean of the middle two",
        ("median(9, 1, 5, 2)", "3.5"),
    ),
    function(
        "floor",
        "x: number -> float or decimal",
        Lowering::Floor,
        FunctionBody::General(decimals::floor),
        "the greatest whole number not above",
        ("floor(-2.5)", "-3.0"),
    ),
    function(
        "ceil",
        "x: number -> float or decimal",
        Lowering::Ceil,
        FunctionBody::General(decimals::ceil),
        "the least whole number not below",
        ("ceil(2.1)", "3.0"),
    ),
    function(
        "trunc",
        "x: number or date or timestamp, unit: string = none, zone: string = \"UTC\" -> float or decimal or date or timestamp",
        Lowering::Trunc,
        FunctionBody::General(dates::trunc),
        "the whole number towards 0; of a date, where its `week`, `month` or other unit begins",
        ("trunc(-2.7)", "-2.0"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "round",
        "x: number, places: int = 0 -> float or decimal",
        Lowering::Round,
        FunctionBody::General(numbers::round),
        "the nearest number with so many decimal places; halves away from 0",
        ("round(2.675, 2)", "2.68"),
    )
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "round_even",
        "x: number, places: int = 0 -> float or decimal",
        Lowering::RoundEven,
        FunctionBody::General(numbers::round_even),
        "the same with halves to the even digit",
        ("round_even(2.5)", "2.0"),
    )
    .fails(&[ArgumentOutOfRange, DecimalOverflow]),
    function(
        "sign",
        "x: number -> number",
        Lowering::Sign,
        FunctionBody::General(numbers::sign),
        "-1, 0 or 1, of the argument's type",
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
        "the greatest whole number not above `a / b`",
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
        "the product of all ints from 1 to `n`, which is 0 to 20",
        ("factorial(5)", "120"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "binomial",
        "n: int, k: int -> int",
        Lowering::IntPair(IntFunction::Binomial),
        FunctionBody::General(numbers::binomial),
        "how many sets of `k` there are of `n`",
        ("binomial(49, 6)", "13983816"),
    )
    .fails(&[ArgumentOutOfRange, IntOverflow]),
    function(
        "int",
        "x: any -> int",
        Lowering::ToInt,
        FunctionBody::General(conversions::int),
        "a float cut towards 0, 0 or 1 of a boolean, or the int that a text says",
        ("int(\"42\")", "42"),
    )
    .fails(&[ArgumentOutOfRange, UnreadableText]),
    function(
        "float",
        "x: any -> float",
        Lowering::ToFloat,
        FunctionBody::General(conversions::float),
        "the number as a float, 0.0 or 1.0 of a boolean, or the number that a text says",
        ("float(\"1.5e3\")", "1500.0"),
    )
    .fails(&[UnreadableText]),
    function(
        "bool",
        "x: any -> boolean",
        Lowering::ToBool,
        FunctionBody::General(conversions::boolean),
        "whether a number is not 0; of text, `true` or `false`, `yes` or `no`, `on` or `off`, `1` or `0`",
        ("bool(\"Yes\")", "true"),
    )
    .fails(&[UnreadableText]),
    function(
        "str",
        "x: any -> string",
        Lowering::TreeOnly,
        FunctionBody::General(calls::string_from),
        "the value as text, as `str::from`",
        ("str(1.5) + \" m\"", "\"1.5 m\""),
    )
    .takes_any()
    .outside_math(),
    function(
        "number",
        "text: string, language: string = \"en\" -> float",
        Lowering::ToNumber,
        FunctionBody::General(conversions::parse_number),
        "the number that a text says as people of a language write it, with groups, currency or percent",
        ("number(\"1.234,50 €\", \"de\")", "1234.5"),
    )
    .fails(&[ArgumentOutOfRange, UnreadableText]),
    function(
        "dec",
        "x: number or string -> decimal",
        Lowering::ToDecimal,
        FunctionBody::General(decimals::dec),
        "the decimal that a text says, with all its places, or that a number is written as",
        ("dec(\"0.10\") * 3", "dec(\"0.30\")"),
    )
    .fails(&[UnreadableText, ArgumentOutOfRange]),
    function(
        "divide",
        "a: number, b: number, places: int -> decimal",
        Lowering::Divide(Rounding::HalfUp),
        FunctionBody::General(decimals::divide_up),
        "`a / b` as a decimal with so many places; halves away from 0",
        ("divide(dec(\"10.00\"), 3, 2)", "dec(\"3.33\")"),
    )
    .fails(&[DivisionByZero, ArgumentOutOfRange, DecimalOverflow]),
    function(
        "divide_even",
        "a: number, b: number, places: int -> decimal",
        Lowering::Divide(Rounding::HalfEven),
        FunctionBody::General(decimals::divide_even),
        "the same with halves to the even digit",
        ("divide_even(1, 8, 2)", "dec(\"0.12\")"),
    )
    .fails(&[DivisionByZero, ArgumentOutOfRange, DecimalOverflow]),
    function(
        "if",
        "condition: boolean, yes: any, no: any -> any",
        Lowering::Special(SpecialForm::If),
        FunctionBody::General(calls::choose),
        "the second argument if the first is true, else the third",
        ("if(2 > 1, \"more\", \"less\")", "\"more\""),
    )
    .with_nulls("the row is null if it is the condition or the value that is taken"),
    function(
        "is_null",
        "x: any -> boolean",
        Lowering::Special(SpecialForm::IsNull),
        FunctionBody::General(calls::is_null),
        "whether it is null",
        ("is_null(null)", "true"),
    )
    .with_nulls("the value is true"),
    function(
        "coalesce",
        "a: any, b: any, .. -> any",
        Lowering::Special(SpecialForm::Coalesce),
        FunctionBody::General(calls::unpacked),
        "the first argument that is not null",
        ("coalesce(null, 2)", "2"),
    )
    .with_nulls("the next argument is taken; the row is null if all are"),
    function(
        "nullif",
        "a: any, b: any -> any",
        Lowering::Special(SpecialForm::NullIf),
        FunctionBody::General(calls::unpacked),
        "`a`, or null if both are equal",
        ("nullif(3, -1)", "3"),
    )
    .with_nulls("the row is null if it is `a`; a null `b` is equal to nothing"),
    function(
        "date",
        "x: string or date or timestamp or int, month_or_zone: int or string = 1, day: int = 1 -> date",
        Lowering::Date,
        FunctionBody::General(dates::date),
        "the date that a text says, that of a timestamp (in UTC or a time zone), or that of a year, month and day",
        ("date(2024, 2, 28) + 1", "date(\"2024-02-29\")"),
    )
    .fails(&[UnreadableText, ArgumentOutOfRange]),
    function(
        "timestamp",
        "x: string or date or timestamp, zone: string = \"UTC\" -> timestamp",
        Lowering::Timestamp,
        FunctionBody::General(dates::timestamp),
        "the moment that a text says, which is of the time zone if it has no offset, or where a date begins there",
        ("timestamp(\"2024-02-29T10:00\", \"Europe/Berlin\")", "timestamp(\"2024-02-29T09:00:00Z\")"),
    )
    .fails(&[UnreadableText, ArgumentOutOfRange]),
    part("year", OF_DATES, DateField::Year, "its year", ("year(date(\"2024-02-29\"))", "2024")),
    part("quarter", OF_DATES, DateField::Quarter, "its quarter of the year, from 1", ("quarter(date(\"2024-02-29\"))", "1")),
    part("month", OF_DATES, DateField::Month, "its month, from 1", ("month(date(\"2024-02-29\"))", "2")),
    part("week", OF_DATES, DateField::Week, "its week of the year as ISO 8601 counts: the first one has the year's first Thursday", ("week(date(\"2024-02-29\"))", "9")),
    part("day", OF_DATES, DateField::Day, "its day of the month", ("day(date(\"2024-02-29\"))", "29")),
    part("weekday", OF_DATES, DateField::Weekday, "1 for Monday to 7 for Sunday", ("weekday(date(\"2024-02-29\"))", "4")),
    part("yearday", OF_DATES, DateField::YearDay, "its day of the year, from 1", ("yearday(date(\"2024-02-29\"))", "60")),
    part("hour", OF_TIMESTAMPS, DateField::Hour, "its hour, 0 to 23", ("hour(timestamp(\"2024-02-29T13:05:07Z\"), \"Asia/Kolkata\")", "18")),
    part("minute", OF_TIMESTAMPS, DateField::Minute, "its minute, 0 to 59", ("minute(timestamp(\"2024-02-29T13:05:07Z\"))", "5")),
    part("second", OF_TIMESTAMPS, DateField::Second, "its second without the fraction, 0 to 59", ("second(timestamp(\"2024-02-29T13:05:07Z\"))", "7")),
    function(
        "date_add",
        "d: date or timestamp, count: int, unit: string, zone: string = \"UTC\" -> date or timestamp",
        Lowering::DateAdd,
        FunctionBody::General(dates::date_add),
        "so many units later, `day`, `week`, `month`, `quarter`, `year`, of timestamps also smaller ones; the last day of \
         a month that has no such day",
        ("date_add(date(\"2024-01-31\"), 1, \"month\")", "date(\"2024-02-29\")"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "date_diff",
        "from: date or timestamp, to: date or timestamp, unit: string, zone: string = \"UTC\" -> int",
        Lowering::DateDiff,
        FunctionBody::General(dates::date_diff),
        "the whole units from one to the other: as many as `date_add` can add without going beyond it",
        ("date_diff(date(\"2000-02-29\"), date(\"2024-02-28\"), \"year\")", "23"),
    )
    .fails(&[ArgumentOutOfRange]),
    function(
        "date_format",
        "d: date or timestamp, pattern: string, zone: string = \"UTC\" -> string",
        Lowering::TreeOnly,
        FunctionBody::General(dates::date_format),
        "as text by a pattern of strftime",
        ("date_format(date(\"2024-02-29\"), \"%-d %B %Y\")", "\"29 February 2024\""),
    )
    .outside_math()
    .fails(&[ArgumentOutOfRange]),
    function(
        "date_parse",
        "text: string, pattern: string -> date",
        Lowering::TreeOnly,
        FunctionBody::General(dates::date_parse),
        "the date that a text says by a pattern of strptime",
        ("date_parse(\"29.02.2024\", \"%d.%m.%Y\")", "date(\"2024-02-29\")"),
    )
    .outside_math()
    .fails(&[UnreadableText]),
    function(
        "timestamp_parse",
        "text: string, pattern: string, zone: string = \"UTC\" -> timestamp",
        Lowering::TreeOnly,
        FunctionBody::General(dates::timestamp_parse),
        "the moment that a text says by a pattern, of the time zone if it has no offset",
        ("timestamp_parse(\"29.02.24 14:05\", \"%d.%m.%y %H:%M\")", "timestamp(\"2024-02-29T14:05:00Z\")"),
    )
    .outside_math()
    .fails(&[UnreadableText, ArgumentOutOfRange]),
    function(
        "try",
        "x: any, otherwise: any -> any",
        Lowering::Special(SpecialForm::Try),
        FunctionBody::General(calls::unpacked),
        "the first argument, or the second where the first fails, as for a division by 0 or a text that can't be read",
        ("try(int(\"n/a\"), -1)", "-1"),
    )
    .with_nulls("the row is null if it is the value that is taken"),
    function(
        "math::abs",
        "x: number -> number",
        Lowering::Abs,
        FunctionBody::General(calls::abs),
        "the absolute value, of the argument's type",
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
        "the square root of the sum of both squares",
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
    math("math::exp", Function1::Exp, "e to the power", ("exp(0)", "1.0")),
    math("math::exp2", Function1::Exp2, "2 to the power", ("exp2(10)", "1024.0")),
    math("math::expm1", Function1::Expm1, "e to the power, minus 1: precise near 0", ("expm1(0)", "0.0")),
    math("math::ln", Function1::Ln, "the natural logarithm", ("ln(e)", "1.0")),
    math("math::log1p", Function1::Log1p, "the natural logarithm of `1 + x`: precise near 0", ("log1p(0)", "0.0")),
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
    math("math::sin", Function1::Sin, "the sine of radians", ("sin(pi / 2)", "1.0")),
    math("math::cos", Function1::Cos, "the cosine of radians", ("cos(0)", "1.0")),
    math("math::tan", Function1::Tan, "the tangent of radians", ("tan(0)", "0.0")),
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
    math("math::degrees", Function1::Degrees, "radians in degrees", ("degrees(pi)", "180.0")),
    math("math::radians", Function1::Radians, "degrees in radians", ("radians(180) == pi", "true")),
    math("math::erf", Function1::Erf, "the error function", ("erf(0)", "0.0")),
    math("math::erfc", Function1::Erfc, "`1 - erf(x)`: precise far from 0", ("erfc(0)", "1.0")),
    math("math::gamma", Function1::Gamma, "the gamma function: `(n - 1)!` for a whole `n`", ("gamma(5)", "24.0")),
    math("math::lgamma", Function1::LnGamma, "the natural logarithm of its magnitude", ("lgamma(1)", "0.0")),
    math(
        "math::norm_cdf",
        Function1::NormCdf,
        "the probability that a standard normal variable is below `x`",
        ("norm_cdf(0)", "0.5"),
    ),
    math("math::norm_inv", Function1::NormInv, "the value with probability `x` below it", ("norm_inv(0.5)", "0.0")),
distribution("math::beta", "a: number, b: number -> float", DistributionFunction::Beta, "the beta function: `gamma(a) * gamma(b) / gamma(a + b)`", ("round(beta(2, 4), 9)", "0.05")),
distribution("math::beta_cdf", "x: number, a: number, b: number -> float", Cdf(Beta), "the probability that a beta variable of two shapes is at most `x`", ("round(beta_cdf(0.5, 2, 1), 3)", "0.25")),
distribution("math::beta_inv", "p: number, a: number, b: number -> float", Quantile(Beta), "the least `x` for which `beta_cdf` is at least `p`", ("round(beta_inv(0.25, 2, 1), 3)", "0.5")),
distribution("math::gamma_cdf", "x: number, shape: number -> float", Cdf(Gamma), "the probability that a gamma variable of scale 1 is at most `x`", ("round(gamma_cdf(1, 1), 3)", "0.632")),
distribution("math::gamma_inv", "p: number, shape: number -> float", Quantile(Gamma), "the least `x` for which `gamma_cdf` is at least `p`", ("round(gamma_inv(0.5, 1), 3)", "0.693")),
distribution("math::student_cdf", "x: number, df: number -> float", Cdf(Student), "the probability that a variable of Student's t distribution is at most `x`", ("round(student_cdf(1, 1), 3)", "0.75")),
distribution("math::student_inv", "p: number, df: number -> float", Quantile(Student), "the least `x` for which `student_cdf` is at least `p`", ("round(student_inv(0.975, 10), 3)", "2.228")),
distribution("math::poisson_cdf", "x: number, mean: number -> float", Cdf(Poisson), "the probability that a Poisson count is at most `x`", ("round(poisson_cdf(2, 3), 3)", "0.423")),
distribution("math::poisson_inv", "p: number, mean: number -> int", Quantile(Poisson), "the least `x` for which `poisson_cdf` is at least `p`", ("poisson_inv(0.5, 3)", "3")),
distribution("math::binomial_cdf", "x: number, trials: number, chance: number -> float", Cdf(Binomial), "the probability that the number of successes is at most `x`", ("round(binomial_cdf(1, 3, 0.5), 3)", "0.5")),
distribution("math::binomial_inv", "p: number, trials: number, chance: number -> int", Quantile(Binomial), "the least `x` for which `binomial_cdf` is at least `p`", ("binomial_inv(0.9, 10, 0.5)", "7")),
    function(
        "math::is_nan",
        "x: number -> boolean",
        Lowering::IsNan,
        FunctionBody::Test(f64::is_nan),
        "whether it is NaN",
        ("is_nan(0.0 / 0)", "true"),
    ),
    function(
        "math::is_finite",
        "x: number -> boolean",
        Lowering::IsFinite,
        FunctionBody::Test(f64::is_finite),
        "whether it is neither infinite nor NaN",
        ("is_finite(1.0 / 0)", "false"),
    ),
    function(
        "math::is_infinite",
        "x: number -> boolean",
        Lowering::IsInfinite,
        FunctionBody::Test(f64::is_infinite),
        "whether it is infinite",
        ("is_infinite(1.0 / 0)", "true"),
    ),
    function(
        "math::is_normal",
        "x: number -> boolean",
        Lowering::IsNormal,
        FunctionBody::Test(f64::is_normal),
        "whether it is neither 0, subnormal, infinite nor NaN",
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
        "shifted left by 0 to 63 bits",
        ("shl(1, 4)", "16"),
    )
    .fails(&[ShiftOutOfRange]),
    function(
        "shr",
        "a: int, bits: int -> int",
        Lowering::ShiftRight,
        FunctionBody::General(calls::shr),
        "shifted right by 0 to 63 bits, keeping the sign",
        ("shr(-16, 2)", "-4"),
    )
    .fails(&[ShiftOutOfRange]),
    function(
        "len",
        "x: string or tuple -> int",
        Lowering::TreeOnly,
        FunctionBody::General(calls::len),
        "the bytes of a string, the elements of a tuple",
        ("len(\"é\")", "2"),
    )
    .takes_any()
    .outside_math(),
    function(
        "typeof",
        "x: any -> string",
        Lowering::TreeOnly,
        FunctionBody::General(calls::type_of),
        "the name of its type: int, float, boolean, string, date, timestamp, decimal, tuple, empty",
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
    .with_tables()
    .outside_math(),
    function(
        "lookup",
        "x: any, entry: tuple, .., otherwise: any -> any",
        Lowering::Lookup,
        FunctionBody::General(tables::lookup),
        "the value of the first entry `(key, value)` whose key is equal to `x`, else the last argument",
        ("lookup(\"NL\", (\"DE\", 19), (\"NL\", 21), 0)", "21"),
    )
    .with_tables(),
    function(
        "step",
        "x: any, before: any, entry: tuple, .. -> any",
        Lowering::Step,
        FunctionBody::General(tables::step),
        "the value of the last entry `(from, value)` that begins at `x` or below, else the second argument",
        ("step(30000, 0.0, (12000, 0.2), (40000, 0.4))", "0.2"),
    )
    .with_tables(),
    function(
        "interpolate",
        "x: number, point: tuple, point: tuple, .. -> float",
        Lowering::Interpolate,
        FunctionBody::General(tables::interpolate),
        "the value at `x` of the line through the points `(x, y)`, from left to right; level beyond both ends",
        ("interpolate(2.5, (0, 0), (2, 10), (4, 30))", "15.0"),
    )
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
        Lowering::TreeOnly,
        FunctionBody::General(calls::contains_any),
        "whether the tuple has an element of the second tuple",
        ("contains_any((1, 2), (2, 5))", "true"),
    )
    .outside_math(),
    function(
        "str::from",
        "x: any -> string",
        Lowering::TreeOnly,
        FunctionBody::General(calls::string_from),
        "the value as text",
        ("str::from(1.5)", "\"1.5\""),
    )
    .takes_any()
    .outside_math(),
    function(
        "str::to_lowercase",
        "text: string -> string",
        Lowering::TreeOnly,
        FunctionBody::General(calls::to_lowercase),
        "in lower case",
        ("str::to_lowercase(\"Ab\")", "\"ab\""),
    )
    .outside_math(),
    function(
        "str::to_uppercase",
        "text: string -> string",
        Lowering::TreeOnly,
        FunctionBody::General(calls::to_uppercase),
        "in upper case",
        ("str::to_uppercase(\"Ab\")", "\"AB\""),
    )
    .outside_math(),
    function(
        "str::trim",
        "text: string -> string",
        Lowering::TreeOnly,
        FunctionBody::General(calls::trim),
        "without white space at its ends",
        ("str::trim(\" a b \")", "\"a b\""),
    )
    .outside_math(),
    function(
        "str::substring",
        "text: string, from: int, to: int = len(text) -> string",
        Lowering::TreeOnly,
        FunctionBody::General(calls::substring),
        "the bytes from one index up to another",
        ("str::substring(\"abcd\", 1, 3)", "\"bc\""),
    )
    .fails(&[SubstringOutOfRange])
    .outside_math(),
    function(
        "str::char_len",
        "text: string -> int",
        Lowering::TreeOnly,
        FunctionBody::General(text::char_len),
        "the number of its characters; `len` counts bytes",
        ("str::char_len(\"é\")", "1"),
    )
    .outside_math(),
    function(
        "str::starts_with",
        "text: string, part: string -> boolean",
        Lowering::StartsWith,
        FunctionBody::General(text::starts_with),
        "whether it begins with a part",
        ("starts_with(\"abc\", \"ab\")", "true"),
    )
    .outside_math(),
    function(
        "str::ends_with",
        "text: string, part: string -> boolean",
        Lowering::EndsWith,
        FunctionBody::General(text::ends_with),
        "whether it ends with a part",
        ("ends_with(\"a.csv\", \".csv\")", "true"),
    )
    .outside_math(),
    function(
        "str::find",
        "text: string, part: string -> int",
        Lowering::TreeOnly,
        FunctionBody::General(text::find),
        "the byte where a part begins first, as `str::substring` counts, or -1",
        ("str::find(\"abcabc\", \"ca\")", "2"),
    )
    .outside_math(),
    function(
        "str::replace",
        "text: string, from: string, to: string -> string",
        Lowering::TreeOnly,
        FunctionBody::General(text::replace),
        "every `from` replaced",
        ("replace(\"a-b-c\", \"-\", \"+\")", "\"a+b+c\""),
    )
    .outside_math(),
    function(
        "str::split",
        "text: string, separator: string -> tuple",
        Lowering::TreeOnly,
        FunctionBody::General(text::split),
        "the parts between separators",
        ("split(\"a,b\", \",\")", "(\"a\", \"b\")"),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::part",
        "text: string, separator: string, number: int -> string",
        Lowering::TreeOnly,
        FunctionBody::General(text::part),
        "one of them, counted from 1, or from -1 backwards; empty where there is none",
        ("part(\"a/b/c\", \"/\", -1)", "\"c\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::left",
        "text: string, count: int -> string",
        Lowering::TreeOnly,
        FunctionBody::General(text::left),
        "its first characters",
        ("left(\"héllo\", 2)", "\"hé\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::right",
        "text: string, count: int -> string",
        Lowering::TreeOnly,
        FunctionBody::General(text::right),
        "its last characters",
        ("right(\"hello\", 2)", "\"lo\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::pad_left",
        "text: string, width: int, fill: string = \" \" -> string",
        Lowering::TreeOnly,
        FunctionBody::General(text::pad_left),
        "filled before it up to a width in characters",
        ("pad_left(\"7\", 3, \"0\")", "\"007\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::pad_right",
        "text: string, width: int, fill: string = \" \" -> string",
        Lowering::TreeOnly,
        FunctionBody::General(text::pad_right),
        "filled after it up to a width in characters",
        ("pad_right(\"ab\", 4, \".\")", "\"ab..\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::repeat",
        "text: string, count: int -> string",
        Lowering::TreeOnly,
        FunctionBody::General(text::repeat),
        "so many copies of it",
        ("repeat(\"ab\", 3)", "\"ababab\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::reverse",
        "text: string -> string",
        Lowering::TreeOnly,
        FunctionBody::General(text::reverse),
        "its characters from the last to the first",
        ("reverse(\"abc\")", "\"cba\""),
    )
    .outside_math(),
    function(
        "str::char",
        "code: int -> string",
        Lowering::TreeOnly,
        FunctionBody::General(text::character),
        "the character with a code of Unicode",
        ("char(65)", "\"A\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::code",
        "text: string -> int",
        Lowering::TreeOnly,
        FunctionBody::General(text::code),
        "the code of its first character",
        ("code(\"A\")", "65"),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::levenshtein",
        "a: string, b: string -> int",
        Lowering::TreeOnly,
        FunctionBody::General(text::levenshtein),
        "how many characters must be changed, added or left out to make one of the other",
        ("levenshtein(\"kitten\", \"sitting\")", "3"),
    )
    .outside_math(),
    function(
        "like",
        "text: string, pattern: string -> boolean",
        Lowering::TreeOnly,
        FunctionBody::General(text::like),
        "whether it fits a pattern in which `%` is any text and `_` one character, as in SQL",
        ("like(\"invoice 17\", \"%17\")", "true"),
    )
    .outside_math(),
    function(
        "str::regex_matches",
        "text: string, pattern: string -> boolean",
        Lowering::TreeOnly,
        FunctionBody::General(patterns::regex_matches),
        "whether a regular expression matches somewhere",
        ("regex_matches(\"ab12\", \"[0-9]+$\")", "true"),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::regex_extract",
        "text: string, pattern: string, group: int = 0 -> string",
        Lowering::TreeOnly,
        FunctionBody::General(patterns::regex_extract),
        "what it matches first, or a group of it; empty where it does not",
        ("regex_extract(\"id=17;\", \"id=([0-9]+)\", 1)", "\"17\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "str::regex_replace",
        "text: string, pattern: string, to: string -> string",
        Lowering::TreeOnly,
        FunctionBody::General(patterns::regex_replace),
        "every match replaced; `$1` is its first group",
        ("regex_replace(\"a1b22\", \"[0-9]+\", \"#\")", "\"a#b#\""),
    )
    .fails(&[ArgumentOutOfRange])
    .outside_math(),
    function(
        "format",
        "pattern: string, value: any, .. -> string",
        Lowering::TreeOnly,
        FunctionBody::General(layout::format),
        "the pattern with values for its `{}`, laid out as `{:>9,.2}` says: side, width, groups of thousands, decimal places",
        ("format(\"{}: {:,.2} ({:.1%})\", \"sum\", 1234.5, 0.125)", "\"sum: 1,234.50 (12.5%)\""),
    )
    .outside_math()
    .fails(&[ArgumentOutOfRange]),
    function(
        "json",
        "text: string, path: string -> any",
        Lowering::TreeOnly,
        FunctionBody::General(json::json),
        "the value at a path of a text that is JSON; an array is a tuple",
        ("json(\"{\\\"a\\\": [{\\\"b\\\": 7}]}\", \"a[0].b\")", "7"),
    )
    .outside_math()
    .with_nulls("the row is null, as it is where the text has nothing at the path, or null")
    .fails(&[UnreadableText]),
    function(
        "hash",
        "x: any -> int",
        Lowering::TreeOnly,
        FunctionBody::General(text::hash),
        "the first 8 bytes, lowest first, of the BLAKE3 hash of the value as text",
        ("(hash(1) == hash(\"1\"))", "true"),
    )
    .takes_any()
    .outside_math(),
];
