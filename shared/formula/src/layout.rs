//! The `format` function, as in `format("{}: {:>9,.2}", name, total)`.

use super::calls::{Outcome, string, string_from, wrong_count};
use super::decimals::text_with_places;
use super::functions::FunctionInfo;
use super::meter::{Meter, ValueFailure};
use super::numbers::out_of_range;
use super::value::Value;
use quipu_kernel::math::{Function2, PLACES_MAX};

/// Maximum number of decimal places. Further digits of a float are not significant.
const DIGITS_MAX: usize = 100;
/// The initial capacity of a result, which most results do not exceed.
const CAPACITY_BYTES: usize = 24;

/// Replaces each `{}` in the first argument by one of the other arguments.
pub(super) fn format(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let Value::Tuple(arguments) = argument else { return Err(wrong_count(info, argument)) };
    let [pattern, values @ ..] = arguments.as_slice() else { return Err(wrong_count(info, argument)) };
    let mut rest = string(info, pattern)?;
    let mut out = String::with_capacity(CAPACITY_BYTES);
    let mut append = |text: &str| -> Result<(), ValueFailure> {
        meter.admit_bytes(out.len() + text.len())?;
        meter.charge(text.len())?;
        out.push_str(text);
        Ok(())
    };
    let mut next = 0;
    while let Some(at) = rest.bytes().position(|byte| matches!(byte, b'{' | b'}')) {
        append(&rest[..at])?;
        rest = &rest[at..];
        if rest.starts_with("{{") || rest.starts_with("}}") {
            append(&rest[..1])?;
            rest = &rest[2..];
            continue;
        }
        if let (Some(after), Some(value)) = (rest.strip_prefix("{}"), values.get(next)) {
            append(string(info, &string_from(info, value, meter)?)?)?;
            (rest, next) = (after, next + 1);
            continue;
        }
        let Some(end) = rest.find('}').filter(|end| *end > 0) else {
            return Err(out_of_range(info, "has an unmatched { or }: write {{ or }} for a literal brace"));
        };
        let placeholder = &rest[..=end];
        let (index, specifier) = rest[1..end].split_once(':').unwrap_or((&rest[1..end], ""));
        rest = &rest[end + 1..];
        let index = if index.is_empty() { Some(next) } else { index.parse().ok() };
        let value = index.and_then(|index: usize| values.get(index));
        let value = value.ok_or_else(|| out_of_range(info, &format!("has no argument for {placeholder}")))?;
        let specifier = FormatSpecifier::parse(specifier).ok_or_else(|| {
            out_of_range(
                info,
                &format!("can't read {placeholder}: write it as {{:>9,.2}}, in this order, or leave parts out"),
            )
        })?;
        next += 1;
        meter.admit_bytes(specifier.width)?;
        append(&specifier.write(info, value, meter)?)?;
    }
    append(rest)?;
    Ok(Value::String(out))
}

/// A format specifier: `[[fill]align][+][0][width][,][.places][%]`.
struct FormatSpecifier {
    fill: char,
    align: Option<char>,
    plus: bool,
    zeros: bool,
    width: usize,
    groups: bool,
    places: Option<usize>,
    percent: bool,
}

impl FormatSpecifier {
    fn parse(text: &str) -> Option<Self> {
        let is_align = |c: &char| matches!(c, '<' | '^' | '>');
        let mut letters = text.chars();
        let (first, second) = (letters.next(), letters.next());
        let (fill, align, mut rest) = match (first, second.filter(is_align), first.filter(is_align)) {
            (Some(fill), Some(align), _) => (fill, Some(align), letters.as_str()),
            (_, None, Some(align)) => (' ', Some(align), &text[1..]),
            _ => (' ', None, text),
        };
        let (plus, zeros) = (take(&mut rest, '+'), take(&mut rest, '0'));
        let width = number(&mut rest)?.unwrap_or(0);
        let (groups, has_places) = (take(&mut rest, ','), take(&mut rest, '.'));
        let places = number(&mut rest)?;
        let percent = rest == "%";
        let is_whole = (percent || rest.is_empty()) && has_places == places.is_some();
        let fits = places.is_none_or(|places| places <= DIGITS_MAX);
        (is_whole && fits).then_some(Self { fill, align, plus, zeros, width, groups, places, percent })
    }

    fn write(&self, info: &FunctionInfo, value: &Value, meter: &Meter) -> Result<String, ValueFailure> {
        let is_number = matches!(value, Value::Int(_) | Value::Float(_) | Value::Decimal(_));
        let mut text = match (value, self.places) {
            (Value::Int(int), Some(places)) if !self.percent => match places {
                0 => int.to_string(),
                places => format!("{int}.{:0places$}", 0),
            },
            (Value::Int(int), _) if self.percent => percent(format!("{int}.{:01$}", 0, self.places.unwrap_or(0) + 2)),
            (Value::Float(float), _) if self.percent => percent(decimal(*float, self.places.unwrap_or(0) + 2)),
            (Value::Float(float), Some(places)) => decimal(*float, places),
            (Value::Decimal(value), _) if self.percent => {
                percent(text_with_places(*value, self.places.unwrap_or(0) + 2))
            }
            (Value::Decimal(value), Some(places)) => text_with_places(*value, places),
            (Value::String(text), Some(places)) => text.chars().take(places).collect(),
            _ => match string_from(info, value, meter)? {
                Value::String(text) => text,
                _ => String::new(),
            },
        };
        if is_number {
            let begin = usize::from(text.starts_with('-'));
            if self.groups {
                let whole = text[begin..].find(|c: char| !c.is_ascii_digit()).map_or(text.len(), |end| begin + end);
                let offsets = (begin + 1..whole).rev().filter(|at| (whole - at).is_multiple_of(3));
                offsets.for_each(|at| text.insert(at, ','));
            }
            if self.plus && begin == 0 {
                text.insert(0, '+');
            }
            if self.percent {
                text.push('%');
            }
        }
        let missing = self.width.saturating_sub(text.chars().count());
        if missing == 0 {
            return Ok(text);
        }
        let fill = |count: usize, fill: char| std::iter::repeat_n(fill, count).collect::<String>();
        if self.zeros && is_number && self.align.is_none() {
            text.insert_str(usize::from(text.starts_with(['-', '+'])), &fill(missing, '0'));
            return Ok(text);
        }
        let before = match self.align {
            Some('<') => 0,
            Some('^') => missing / 2,
            None if !is_number => 0,
            _ => missing,
        };
        Ok(fill(before, self.fill) + &text + &fill(missing - before, self.fill))
    }
}

/// Consumes `sign` if the text begins with it.
fn take(text: &mut &str, sign: char) -> bool {
    let after = text.strip_prefix(sign);
    *text = after.unwrap_or(text);
    after.is_some()
}

/// Consumes the leading digits. Returns `Some(None)` if there are none, and `None` on overflow.
fn number(text: &mut &str) -> Option<Option<usize>> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    *text = rest;
    if digits.is_empty() { Some(None) } else { digits.parse().ok().map(Some) }
}

/// Multiplies an already formatted number by 100, by moving its decimal point. A float multiplication would round the
/// number a second time.
fn percent(decimal: String) -> String {
    let Some((whole, (hundredths, rest))) = decimal.split_once('.').map(|(whole, rest)| (whole, rest.split_at(2)))
    else {
        return decimal;
    };
    let (sign, whole) = whole.strip_prefix('-').map_or(("", whole), |digits| ("-", digits));
    let digits = format!("{whole}{hundredths}");
    let digits = digits.trim_start_matches('0');
    let digits = if digits.is_empty() { "0" } else { digits };
    if rest.is_empty() { format!("{sign}{digits}") } else { format!("{sign}{digits}.{rest}") }
}

/// Formats `x` with `places` decimal places, rounded as `round` does.
fn decimal(x: f64, places: usize) -> String {
    let rounded = if places as i64 <= PLACES_MAX { Function2::RoundTo.apply(x, places as f64) } else { x };
    format!("{rounded:.places$}")
}
