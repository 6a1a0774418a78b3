//! Converts between strings, Unix times and other values without allocating. A row that this module declines is computed
//! by the function's body, called directly or by the tree-walking evaluator. The body defines the result and all errors.

use super::{CallArgument, TextLanes, TextLimits};
use quipu_formula::{FUNCTIONS, ValueRef};
use quipu_ir::RegisterType;
use quipu_kernel::calendar::{self, DateUnit, Precision, write_day, write_moment};
use quipu_kernel::math::canonical;
use quipu_spec::calendar::TIMESTAMPS;
use std::fmt::Write;

/// The longest string that is parsed as a float here.
const FLOAT_BYTES_MAX: usize = 512;

/// A call of `str`, or of `format` with a constant pattern whose only placeholder is `{}`.
pub(super) struct TextTemplate<'a> {
    start: &'a str,
    /// Each value, and the literal text after it.
    parts: Vec<(CallArgument<'a>, &'a str)>,
    bytes_max: usize,
    scratch: Vec<u8>,
}

impl<'a> TextTemplate<'a> {
    pub(super) fn new(function: u16, arguments: &[CallArgument<'a>], limits: TextLimits<'_>) -> Option<Self> {
        let (pattern, values) = match (FUNCTIONS[usize::from(function)].name, arguments) {
            ("str" | "str::from", [_]) => ("{}", arguments),
            ("format", [CallArgument::Text(TextLanes::All(pattern)), _, ..]) => (*pattern, &arguments[1..]),
            _ => return None,
        };
        let literals = Vec::from_iter(pattern.split("{}"));
        let is_plain = literals.len() == values.len() + 1 && !literals.iter().any(|text| text.contains(['{', '}']));
        is_plain.then(|| Self {
            start: literals[0],
            parts: values.iter().copied().zip(literals[1..].iter().copied()).collect(),
            // The body charges at most two units of fuel for a byte.
            bytes_max: (limits.fuel / 2).min(limits.text_bytes as u64) as usize,
            scratch: Vec::new(),
        })
    }

    /// Appends the string of a row. Appends nothing and returns false if it may exceed a limit.
    pub(super) fn write(&mut self, row: usize, out: &mut String) -> bool {
        let start = out.len();
        push_literal(out, self.start);
        for (value, literal) in &self.parts {
            let is_written = push_value(out, value.at(row), &mut self.scratch).is_some();
            push_literal(out, literal);
            if !is_written || out.len() - start > self.bytes_max {
                out.truncate(start);
                return false;
            }
        }
        true
    }
}

/// Saves the call of `memcpy` for an empty string.
#[inline(always)]
fn push_literal(out: &mut String, literal: &str) {
    if !literal.is_empty() {
        out.push_str(literal);
    }
}

#[inline(always)]
fn push_value(out: &mut String, value: ValueRef<'_>, scratch: &mut Vec<u8>) -> Option<()> {
    scratch.clear();
    match value {
        ValueRef::String(text) => out.push_str(text),
        ValueRef::Int(int) => out.push_str(itoa::Buffer::new().format(int)),
        ValueRef::Float(float) => push_float(out, float)?,
        ValueRef::Boolean(boolean) => out.push_str(if boolean { "true" } else { "false" }),
        ValueRef::Decimal(decimal) => write!(out, "{decimal}").ok()?,
        ValueRef::Date(days) => write_day(scratch, days),
        ValueRef::Timestamp(microseconds) => write_moment(scratch, microseconds),
        ValueRef::Null => return None,
    }
    if !scratch.is_empty() {
        out.push_str(str::from_utf8(scratch).ok()?);
    }
    Some(())
}

/// Appends a float as `Display` does.
fn push_float(out: &mut String, float: f64) -> Option<()> {
    // `zmij` writes no exponent in this range.
    if (1e-4..1e15).contains(&float.abs()) {
        let mut buffer = zmij::Buffer::new();
        let text = buffer.format_finite(float);
        // The two differ if the float lies halfway between two shortest decimals. Those have at least 16 digits, and
        // the float at most 18, which rules out more than 26 binary places.
        let scaled = float * f64::from(1 << 26);
        if text.len() <= 16 || (scaled.abs() < 1e18 && (scaled as i64 as f64).to_bits() != scaled.to_bits()) {
            out.push_str(text.strip_suffix(".0").unwrap_or(text));
            return Some(());
        }
    }
    write!(out, "{float}").ok()
}

/// For a call that parses strings, with at most a constant pattern, returns a function from a row to the bits of its
/// result. It declines hardly any row for which the body succeeds.
pub(super) fn text_parser<'a>(
    function: u16,
    arguments: &[CallArgument<'a>],
) -> Option<impl Fn(usize) -> Option<u64> + use<'a>> {
    let (texts, pattern) = match *arguments {
        [CallArgument::Text(texts)] => (texts, None),
        [CallArgument::Text(texts), CallArgument::Text(TextLanes::All(pattern))] => (texts, Some(pattern)),
        _ => return None,
    };
    let parse: fn(&str, &str) -> Option<i64> = match (FUNCTIONS[usize::from(function)].name, pattern) {
        ("int", None) => |text, _| text.parse().or_else(|_| text.trim().parse()).ok(),
        ("float", None) => |text, _| {
            let float = (text.len() <= FLOAT_BYTES_MAX).then(|| text.parse().or_else(|_| text.trim().parse()))?;
            float.ok().map(|float| canonical(float).to_bits().cast_signed())
        },
        ("timestamp", None) => |text, _| calendar::parse_timestamp(text.as_bytes()),
        ("date_parse", Some(_)) => |text, pattern| calendar::parse_date_as(pattern, text).ok(),
        ("timestamp_parse", Some(_)) => |text, pattern| calendar::parse_timestamp_as(pattern, text, None).ok(),
        _ => return None,
    };
    Some(move |row| parse(texts.at(row), pattern.unwrap_or_default()).map(i64::cast_unsigned))
}

/// For `date_format` with a constant pattern and no zone, returns a function that appends the string of a row. That
/// function appends nothing and returns false if it declines the row.
pub(super) fn date_writer<'a>(
    function: u16,
    arguments: &[CallArgument<'a>],
    fuel: u64,
) -> Option<impl Fn(usize, &mut String) -> bool + use<'a>> {
    let [CallArgument::Bits(ty, values), CallArgument::Text(TextLanes::All(pattern))] = *arguments else { return None };
    let precision = match (FUNCTIONS[usize::from(function)].name, ty) {
        ("date_format", RegisterType::Date) => Precision::Day,
        ("date_format", RegisterType::Timestamp) => Precision::Microsecond,
        _ => return None,
    };
    Some(move |row, out: &mut String| {
        let start = out.len();
        let is_written = calendar::simple::write(precision, values.at(row).cast_signed(), pattern, out).is_some()
            && (out.len() - start) as u64 <= fuel;
        if !is_written {
            out.truncate(start);
        }
        is_written
    })
}

/// For `unix_time` of timestamps or `from_unix_time` of ints, with a constant resolution, returns a function from a row to
/// the bits of its result.
pub(super) fn unix_time_converter<'a>(
    function: u16,
    arguments: &[CallArgument<'a>],
) -> Option<impl Fn(usize) -> Option<u64> + use<'a>> {
    let (to_count, values, resolution) = match (FUNCTIONS[usize::from(function)].name, arguments) {
        ("unix_time", [CallArgument::Bits(RegisterType::Timestamp, values), rest @ ..]) => (true, *values, rest),
        ("from_unix_time", [CallArgument::Bits(RegisterType::Int, values), rest @ ..]) => (false, *values, rest),
        _ => return None,
    };
    let unit = match resolution {
        [] => DateUnit::Second,
        [CallArgument::Text(TextLanes::All(name))] => DateUnit::named(name)?,
        _ => return None,
    };
    Some(move |row| {
        let value = values.at(row).cast_signed();
        let convert = |length: i64| {
            if to_count {
                Some(value.div_euclid(length))
            } else {
                value.checked_mul(length).filter(|moment| TIMESTAMPS.contains(moment))
            }
        };
        // Each arm has a constant divisor, which compiles to a multiplication.
        let converted = match unit {
            DateUnit::Second => convert(1_000_000),
            DateUnit::Millisecond => convert(1_000),
            DateUnit::Microsecond => convert(1),
            _ => None,
        };
        converted.map(i64::cast_unsigned)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lanes::{DecimalLanes, Lanes};
    use quipu_formula::function_index;
    use quipu_ir::BodyCall;
    use quipu_spec::decimal::Decimal;
    use quipu_spec::job::Scalar;

    fn text(text: &str) -> CallArgument<'_> {
        CallArgument::Text(TextLanes::All(text))
    }

    fn by_body(function: u16, arguments: &[CallArgument<'_>], (fuel, bytes): (u64, usize)) -> Option<Scalar> {
        let mut body = BodyCall::new(function, arguments.len(), fuel, bytes);
        arguments.iter().enumerate().for_each(|(index, argument)| body.set(index, argument.at(0)));
        body.call()
    }

    #[test]
    fn floats_have_the_text_of_display() {
        for (exponent, zeros) in (1000..1085_u64).flat_map(|exponent| (0..=52).map(move |zeros| (exponent, zeros))) {
            for draw in 0..40 {
                let random = (draw + 40 * exponent).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let float = f64::from_bits(random << 63 | exponent << 52 | random >> 12 >> zeros << zeros);
                let mut out = String::new();
                push_float(&mut out, float);
                assert_eq!(out, float.to_string());
            }
        }
    }

    #[test]
    fn templates_agree_with_the_bodies_under_any_limit() {
        use RegisterType::{Boolean, Date, Float, Int, Timestamp};
        let ints = [0, 1, -1, 4_000_000].map(i64::cast_unsigned);
        let bits = [Int, Boolean, Date, Timestamp].into_iter().flat_map(|ty| ints.map(|int| (ty, int)));
        let bits = bits.chain([-0.0, 3.0, 0.1, 1e21, f64::NAN, f64::INFINITY].map(|float| (Float, float.to_bits())));
        let others = [text("é{}"), CallArgument::Decimal(DecimalLanes::All(Decimal::parse(b"-1.50").unwrap()))];
        for value in bits.map(|(ty, bits)| CallArgument::Bits(ty, Lanes::All(bits))).chain(others) {
            let patterns = [("{}{}", true), ("<{}, {}>", true), ("{{}}{}", false), ("{}{}{}", false), ("{}{}}", false)];
            let calls = patterns.map(|(pattern, is_plain)| ("format", vec![text(pattern), value, value], is_plain));
            for (name, arguments, is_plain) in calls.into_iter().chain([("str", vec![value], true)]) {
                let function = function_index(name).unwrap() as u16;
                for (fuel, text_bytes) in (0..=120).flat_map(|limit| [(limit as u64, 120), (120, limit)]) {
                    let limits = TextLimits { fuel, text_bytes, block_bytes: usize::MAX, control: None };
                    let mut out = String::new();
                    if TextTemplate::new(function, &arguments, limits).is_some_and(|mut own| own.write(0, &mut out)) {
                        assert_eq!(Some(Scalar::String(out)), by_body(function, &arguments, (fuel, text_bytes)));
                    } else {
                        assert!(out.is_empty() && (!is_plain || fuel < 120 || text_bytes < 120));
                    }
                }
            }
        }
    }

    #[test]
    fn unix_times_agree_with_the_bodies() {
        let ends = [*TIMESTAMPS.start(), *TIMESTAMPS.end(), 0].map(|end| [end, end / 1_000, end / 1_000_000]);
        let ints = ends.as_flattened().iter().flat_map(|end| end - 1..=end + 1).chain([i64::MIN, i64::MAX]);
        for (name, ty) in [("unix_time", RegisterType::Timestamp), ("from_unix_time", RegisterType::Int)] {
            let function = function_index(name).unwrap() as u16;
            for int in ints.clone() {
                for resolution in [None, Some("second"), Some("millisecond"), Some("microsecond"), Some("day")] {
                    let value = CallArgument::Bits(ty, Lanes::All(int.cast_unsigned()));
                    let arguments = Vec::from_iter([value].into_iter().chain(resolution.map(text)));
                    let expected = match by_body(function, &arguments, (0, 0)) {
                        Some(Scalar::Int(int) | Scalar::Timestamp(int)) => Some(int.cast_unsigned()),
                        _ => None,
                    };
                    let converted = unix_time_converter(function, &arguments).unwrap()(0);
                    assert_eq!(converted, expected, "{name}({int}, {resolution:?})");
                }
            }
        }
    }

    #[test]
    fn parsed_strings_agree_with_the_bodies() {
        let numbers = ["7", " +007\n", "-0", "1.5e3", "9223372036854775808", "-inf", "-nan", "", "1,5"];
        let times = ["2024-02-29", " 2024-02-29 10:00+01", "29.02.2024 10:00", "29.2.2024 9:00", "30.02.2024 10:00"];
        let pattern = Some("%d.%m.%Y %H:%M");
        let calls = [
            ("int", None),
            ("float", None),
            ("timestamp", None),
            ("date_parse", pattern),
            ("timestamp_parse", pattern),
        ];
        for ((name, pattern), input) in
            calls.iter().flat_map(|call| numbers.iter().chain(&times).map(move |own| (call, own)))
        {
            let function = function_index(name).unwrap() as u16;
            let arguments = Vec::from_iter([*input].into_iter().chain(*pattern).map(text));
            let expected = match by_body(function, &arguments, (0, 0)) {
                Some(Scalar::Int(int) | Scalar::Date(int) | Scalar::Timestamp(int)) => Some(int.cast_unsigned()),
                Some(Scalar::Float(float)) => Some(float.to_bits()),
                _ => None,
            };
            assert_eq!(text_parser(function, &arguments).unwrap()(0), expected, "{name}({input})");
        }
    }

    #[test]
    fn formatted_dates_agree_with_the_body_under_any_fuel() {
        let function = function_index("date_format").unwrap() as u16;
        for (ty, fuel) in
            [RegisterType::Date, RegisterType::Timestamp].into_iter().flat_map(|ty| (0..20).map(move |fuel| (ty, fuel)))
        {
            for pattern in ["%d.%m.%Y", "%F %T"] {
                let (arguments, mut out) = ([CallArgument::Bits(ty, Lanes::All(20_000)), text(pattern)], String::new());
                let is_written = date_writer(function, &arguments, fuel).unwrap()(0, &mut out);
                assert_eq!(is_written, !out.is_empty());
                assert_eq!(is_written.then_some(Scalar::String(out)), by_body(function, &arguments, (fuel, 100)));
            }
        }
    }
}
