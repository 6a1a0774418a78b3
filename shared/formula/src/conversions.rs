//! Type conversions. A string that cannot be parsed gives an error that quotes it.

use super::calls::{Outcome, string, wrong_count, wrong_type};
use super::error::{ErrorCode, echo};
use super::functions::FunctionInfo;
use super::meter::{Meter, ValueFailure};
use super::numbers::out_of_range;
use super::value::Value;
use quipu_kernel::decimal;
use quipu_kernel::math;
use std::borrow::Cow;

/// The maximum length of a string that is parsed as a number. No float needs this many digits.
const NUMBER_BYTES_MAX: usize = 1100;

pub(super) fn unreadable(info: &FunctionInfo, text: &str, wanted: &str) -> ValueFailure {
    let message = format!("{} can't read \"{}\" as {wanted}", info.name, echo(text));
    ValueFailure::new(ErrorCode::UnreadableText, message)
}

/// Returns the error for converting a date to a number, which is ambiguous without a unit.
fn no_number(info: &FunctionInfo, date: &Value) -> ValueFailure {
    wrong_type(info, "numbers, booleans and text (date_diff counts days and other units)", date)
}

pub(super) fn int(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let found = match argument {
        Value::Int(int) => *int,
        Value::Boolean(boolean) => i64::from(*boolean),
        Value::Float(float) => math::float_to_int(*float)
            .ok_or_else(|| out_of_range(info, &format!("has no int of 64 bits for {float:?}")))?,
        Value::String(text) => text.trim().parse().map_err(|_| unreadable(info, text, "an int of 64 bits"))?,
        Value::Decimal(number) => decimal::to_int(*number)
            .ok_or_else(|| out_of_range(info, &format!("has no int of 64 bits for {number}")))?,
        Value::Date(_) | Value::Timestamp(_) => return Err(no_number(info, argument)),
        Value::Tuple(_) | Value::Empty => return Err(wrong_count(info, argument)),
    };
    Ok(Value::Int(found))
}

pub(super) fn float(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let found = match argument {
        Value::Int(int) => *int as f64,
        Value::Boolean(boolean) => f64::from(*boolean),
        Value::Float(float) => *float,
        Value::String(text) => {
            let number = text.trim();
            let parsed = if number.len() <= NUMBER_BYTES_MAX { number.parse().ok() } else { None };
            parsed.ok_or_else(|| unreadable(info, text, "a float"))?
        }
        Value::Decimal(number) => decimal::to_float(*number),
        Value::Date(_) | Value::Timestamp(_) => return Err(no_number(info, argument)),
        Value::Tuple(_) | Value::Empty => return Err(wrong_count(info, argument)),
    };
    Ok(Value::Float(found))
}

pub(super) fn boolean(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    const TRUE: [&str; 4] = ["true", "yes", "on", "1"];
    const FALSE: [&str; 4] = ["false", "no", "off", "0"];
    let found = match argument {
        Value::Int(int) => *int != 0,
        Value::Boolean(boolean) => *boolean,
        Value::Float(float) => *float != 0.0,
        Value::String(text) => {
            let word = text.trim();
            let is_one_of = |words: &[&str]| words.iter().any(|known| known.eq_ignore_ascii_case(word));
            let is_true = is_one_of(&TRUE);
            if !is_true && !is_one_of(&FALSE) {
                return Err(unreadable(info, text, "true or false (yes/no, on/off, 1/0)"));
            }
            is_true
        }
        Value::Decimal(number) => number.units() != 0,
        Value::Date(_) | Value::Timestamp(_) => return Err(no_number(info, argument)),
        Value::Tuple(_) | Value::Empty => return Err(wrong_count(info, argument)),
    };
    Ok(Value::Boolean(found))
}

/// The number format of a locale.
struct NumberStyle {
    /// Separators between groups of digits.
    groups: &'static [char],
    /// The decimal separator.
    point: char,
    /// Whether digit groups other than the last may have 2 digits, as in India.
    short_groups: bool,
}

const SPACES: &[char] = &[' ', '\u{a0}', '\u{202f}', '\u{2009}'];
const APOSTROPHES: &[char] = &['\'', '\u{2019}'];

/// Returns the format for a locale tag such as `de`, `de-CH` or `pt_BR`, or `None` if the tag is unknown.
fn style(locale: &str) -> Option<NumberStyle> {
    let (language, region) = locale.split_once(['-', '_']).unwrap_or((locale, ""));
    let is_usual = !language.bytes().any(|byte| byte.is_ascii_uppercase());
    let language = if is_usual { Cow::Borrowed(language) } else { language.to_ascii_lowercase().into() };
    let style = |groups, point, short_groups| Some(NumberStyle { groups, point, short_groups });
    match (&*language, region.to_ascii_uppercase().as_str()) {
        ("de" | "fr" | "it" | "en", "CH") | ("de", "LI") => style(APOSTROPHES, '.', false),
        ("es", "MX" | "US") => style(&[','], '.', false),
        ("en" | "hi", "IN") | ("hi", "") => style(&[','], '.', true),
        ("en" | "ja" | "ko" | "zh" | "th" | "he", _) => style(&[','], '.', false),
        ("da" | "de" | "el" | "es" | "hr" | "id" | "it" | "nl" | "pt" | "ro" | "sl" | "tr" | "vi", _) => {
            style(&['.'], ',', false)
        }
        ("bg" | "cs" | "et" | "fi" | "fr" | "hu" | "lt" | "lv" | "nb" | "no" | "pl" | "ru" | "sk" | "sv" | "uk", _) => {
            style(SPACES, ',', false)
        }
        _ => None,
    }
}

/// Returns whether a word is a currency symbol, or a code such as EUR.
fn is_currency(word: &str) -> bool {
    const SIGNS: &str = "$€£¥¢₣₤₦₩₪₫₱₴₸₹₺₽₿฿";
    let mut characters = word.chars();
    match (characters.next(), characters.next()) {
        (Some(sign), None) => SIGNS.contains(sign),
        _ => word.len() == 3 && word.bytes().all(|byte| byte.is_ascii_uppercase()),
    }
}

/// Strips a leading or trailing currency symbol or currency code.
fn without_currency(text: &str) -> &str {
    let is_part = |c: char| {
        !c.is_ascii_digit() && !c.is_whitespace() && !matches!(c, '.' | ',' | '-' | '+' | '(' | ')' | '%' | '\'')
    };
    let rest = text.trim_start_matches(is_part);
    if rest.len() < text.len() {
        return if is_currency(&text[..text.len() - rest.len()]) { rest.trim_start() } else { text };
    }
    let rest = text.trim_end_matches(is_part);
    if rest.len() < text.len() && is_currency(&text[rest.len()..]) { rest.trim_end() } else { text }
}

/// A fast path of [`read_number`], for a short ASCII number with at most a minus and a dollar sign before it.
fn read_short_number(text: &str, style: &NumberStyle) -> Option<f64> {
    /// A float holds any number of this many digits and any such power of ten, so their quotient is rounded only once.
    const DIGITS_MAX: usize = 15;
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (mut units, mut divisor, mut digits) = (0_u64, None::<u64>, 0);
    // The number of digits before the last separator of groups.
    let mut grouped = None::<usize>;
    let ends_group = |grouped: Option<usize>, digits: usize| grouped.is_none_or(|before| digits - before == 3);
    for byte in unsigned.strip_prefix('$').unwrap_or(unsigned).bytes() {
        match char::from(byte) {
            '0'..='9' if digits < DIGITS_MAX => {
                (units, divisor, digits) =
                    (10 * units + u64::from(byte - b'0'), divisor.map(|own| 10 * own), digits + 1);
            }
            _ if divisor.is_some() || !ends_group(grouped, digits) => return None,
            sign if sign == style.point => divisor = Some(1),
            sign if sign == style.groups[0]
                && !style.short_groups
                && (1..=3).contains(&(digits - grouped.unwrap_or(0))) =>
            {
                grouped = Some(digits);
            }
            _ => return None,
        }
    }
    let size = (digits > 0 && (divisor.is_some() || ends_group(grouped, digits)))
        .then(|| units as f64 / divisor.unwrap_or(1) as f64)?;
    Some(if unsigned.len() < text.len() { -size } else { size })
}

/// Parses a formatted number such as `1,234.50`, `(1.234,50 €)` or `-12 %`.
fn read_number(text: &str, style: &NumberStyle) -> Option<f64> {
    let mut rest = text.trim();
    if rest.len() > NUMBER_BYTES_MAX {
        return None;
    }
    let mut is_negative = false;
    if let Some(inner) = rest.strip_prefix('(') {
        (rest, is_negative) = (inner.strip_suffix(')')?.trim(), true);
    }
    let sign = |rest: &mut &str, is_negative: &mut bool| {
        if let Some(after) = rest.strip_prefix(['-', '\u{2212}', '+'])
            && !*is_negative
        {
            *is_negative = !rest.starts_with('+');
            *rest = after.trim_start();
        }
    };
    sign(&mut rest, &mut is_negative);
    rest = without_currency(rest);
    // The sign may also come between the currency and the number.
    sign(&mut rest, &mut is_negative);
    let percent = rest.strip_suffix('%').map(str::trim_end);
    let number = percent.unwrap_or(rest);
    let (whole, fraction) = number.split_once(style.point).unwrap_or((number, ""));
    let mut digits = String::with_capacity(number.len() + 4);
    let mut groups = whole.split(|c: char| style.groups.contains(&c)).peekable();
    let (mut is_first, has_groups) = (true, whole.contains(|c: char| style.groups.contains(&c)));
    while let Some(group) = groups.next() {
        let is_last = groups.peek().is_none();
        let is_whole = match group.len() {
            _ if !has_groups => true,
            1 | 2 if is_first => true,
            2 => style.short_groups && !is_last,
            3 => is_last || !style.short_groups,
            _ => false,
        };
        if !is_whole || !group.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        digits.push_str(group);
        is_first = false;
    }
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) || digits.len() + fraction.len() == 0 {
        return None;
    }
    digits.push('.');
    digits.push_str(fraction);
    // Apply a percent sign as the exponent `e-2` rather than by division. The value is then rounded only once, so that
    // 10 % equals the float 0.1.
    digits.push_str(if percent.is_some() { "e-2" } else { "e0" });
    let size: f64 = digits.parse().ok()?;
    Some(if is_negative { -size } else { size })
}

pub(super) fn parse_number(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (text, locale) = match argument {
        Value::Tuple(elements) => match elements.as_slice() {
            [text, locale] => (text, string(info, locale)?),
            _ => return Err(wrong_count(info, argument)),
        },
        text => (text, "en"),
    };
    match text {
        Value::Int(int) => return Ok(Value::Float(*int as f64)),
        Value::Float(_) => return Ok(text.clone()),
        Value::String(_) => {}
        _ => return Err(wrong_type(info, "a string", text)),
    }
    let text = string(info, text)?;
    let style = style(locale).ok_or_else(|| {
        let message = format!("does not know the language \"{}\": write one such as en, de, fr or de-CH", echo(locale));
        out_of_range(info, &message)
    })?;
    read_short_number(text, &style).or_else(|| read_number(text, &style)).map(Value::Float).ok_or_else(|| {
        let wanted = format!("a number of the language {}, as 1{}234{}5", echo(locale), style.groups[0], style.point);
        unreadable(info, text, &wanted)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn short_numbers_agree_with_the_general_parser(
            texts in proptest::collection::vec("[-$]{0,2}[0-9]{0,4}([,. '][0-9]{3}){0,3}([,.][0-9]{0,9})?[,%]?", 20),
        ) {
            for (text, locale) in texts.iter().flat_map(|text| ["en", "de", "fr", "de-CH", "hi"].map(|own| (text, own))) {
                let style = style(locale).unwrap();
                let [short, general] = [read_short_number, read_number].map(|read| read(text, &style).map(f64::to_bits));
                assert_eq!(short.or(general), general, "{text} in {locale}");
            }
        }
    }

    #[test]
    fn amounts_of_money_are_short_numbers() {
        assert_eq!(read_short_number("-$1,234,567.50", &style("en").unwrap()), Some(-1_234_567.5));
    }
}
