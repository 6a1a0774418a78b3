//! String functions. Each charges its worst-case fuel before it starts, and rejects a result that would be too large.

use super::calls::{Outcome, exactly, int, string, string_from, wrong_count};
use super::functions::FunctionInfo;
use super::meter::{ELEMENT_BYTES, Meter, ValueFailure};
use super::numbers::out_of_range;
use super::value::Value;
use quipu_kernel::text::{self, LikePattern};

/// Number of hash bytes that form the int result.
const HASH_BYTES: usize = 8;

fn strings<'v, const N: usize>(info: &FunctionInfo, argument: &'v Value) -> Result<[&'v str; N], ValueFailure> {
    let elements = exactly::<N>(info, argument)?;
    let mut found = [""; N];
    for (found, element) in found.iter_mut().zip(elements) {
        *found = string(info, element)?;
    }
    Ok(found)
}

/// Returns a string argument and a non-negative count of characters or copies.
fn string_and_count<'v>(info: &FunctionInfo, argument: &'v Value) -> Result<(&'v str, usize), ValueFailure> {
    let [text, count] = exactly(info, argument)?;
    Ok((string(info, text)?, count_of(info, count)?))
}

fn count_of(info: &FunctionInfo, value: &Value) -> Result<usize, ValueFailure> {
    let count = int(info, value)?;
    usize::try_from(count).map_err(|_| out_of_range(info, &format!("takes no negative number of characters: {count}")))
}

fn length(bytes: usize) -> Value {
    Value::Int(i64::try_from(bytes).unwrap_or(i64::MAX))
}

pub(super) fn char_len(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    Ok(length(string(info, argument)?.chars().count()))
}

pub(super) fn starts_with(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let [text, part] = strings(info, argument)?;
    Ok(Value::Boolean(text.starts_with(part)))
}

pub(super) fn ends_with(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let [text, part] = strings(info, argument)?;
    Ok(Value::Boolean(text.ends_with(part)))
}

pub(super) fn find(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let [text, part] = strings(info, argument)?;
    Ok(text.find(part).map_or(Value::Int(-1), length))
}

pub(super) fn replace(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [text, from, to] = strings(info, argument)?;
    if from.is_empty() {
        return Ok(Value::String(text.into()));
    }
    let count = text.matches(from).count();
    let bytes = (text.len() - count * from.len()).saturating_add(count.saturating_mul(to.len()));
    meter.admit_bytes(bytes)?;
    meter.charge(bytes)?;
    Ok(Value::String(text.replace(from, to)))
}

fn check_separator(info: &FunctionInfo, by: &str) -> Result<(), ValueFailure> {
    if by.is_empty() { Err(out_of_range(info, "takes a separator of at least one character")) } else { Ok(()) }
}

pub(super) fn split(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [text, by] = strings(info, argument)?;
    check_separator(info, by)?;
    // Searching for one byte needs none of the set-up of a substring search.
    let sign = if let [byte] = *by.as_bytes() { Some(char::from(byte)) } else { None };
    let count =
        1 + sign.map_or_else(|| text.matches(by).count(), |sign| text.bytes().filter(|own| *own == sign as u8).count());
    let bytes = text.len() + count * ELEMENT_BYTES;
    meter.admit_bytes(bytes)?;
    meter.charge(bytes)?;
    let (mut parts, part) = (Vec::with_capacity(count), |part: &str| Value::String(part.into()));
    match sign {
        Some(sign) => parts.extend(text.split([sign]).map(part)),
        None => parts.extend(text.split(by).map(part)),
    }
    Ok(Value::Tuple(parts))
}

pub(super) fn part(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let [text, by, number] = exactly(info, argument)?;
    let (text, by) = (string(info, text)?, string(info, by)?);
    check_separator(info, by)?;
    let found = text::part(text, by, int(info, number)?);
    let found = found.ok_or_else(|| out_of_range(info, "counts parts from 1, and from -1 backwards"))?;
    Ok(Value::String(found.into()))
}

pub(super) fn left(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (text, count) = string_and_count(info, argument)?;
    Ok(Value::String(text::left(text, count).into()))
}

pub(super) fn right(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let (text, count) = string_and_count(info, argument)?;
    Ok(Value::String(text::right(text, count).into()))
}

pub(super) fn repeat(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let (text, count) = string_and_count(info, argument)?;
    let bytes = text.len().saturating_mul(count);
    meter.admit_bytes(bytes)?;
    meter.charge(bytes)?;
    Ok(Value::String(text.repeat(count)))
}

pub(super) fn pad_left(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    pad(info, argument, meter, true)
}

pub(super) fn pad_right(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    pad(info, argument, meter, false)
}

fn pad(info: &FunctionInfo, argument: &Value, meter: &Meter, is_left: bool) -> Outcome {
    let (text, width, fill) = match argument {
        Value::Tuple(elements) => match elements.as_slice() {
            [text, width] => (text, width, " "),
            [text, width, fill] => (text, width, string(info, fill)?),
            _ => return Err(wrong_count(info, argument)),
        },
        _ => return Err(wrong_count(info, argument)),
    };
    let (text, width) = (string(info, text)?, count_of(info, width)?);
    let mut letters = fill.chars();
    let (Some(fill), None) = (letters.next(), letters.next()) else {
        return Err(out_of_range(info, "fills with one character"));
    };
    let missing = width.saturating_sub(text.chars().count());
    let bytes = text.len().saturating_add(missing.saturating_mul(fill.len_utf8()));
    meter.admit_bytes(bytes)?;
    meter.charge(bytes)?;
    let (mut padded, (before, after)) = (String::with_capacity(bytes), if is_left { ("", text) } else { (text, "") });
    padded.push_str(before);
    padded.extend(std::iter::repeat_n(fill, missing));
    Ok(Value::String(padded + after))
}

pub(super) fn reverse(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let text = string(info, argument)?;
    let ascii = text.is_ascii().then(|| String::from_utf8(text.bytes().rev().collect()).ok()).flatten();
    Ok(Value::String(ascii.unwrap_or_else(|| text.chars().rev().collect())))
}

pub(super) fn character(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let code = int(info, argument)?;
    let found = u32::try_from(code).ok().and_then(char::from_u32);
    found
        .map(|character| Value::String(character.into()))
        .ok_or_else(|| out_of_range(info, &format!("knows no character {code}")))
}

pub(super) fn code(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    let first = string(info, argument)?.chars().next();
    first
        .map(|first| Value::Int(u32::from(first).into()))
        .ok_or_else(|| out_of_range(info, "takes a string that is not empty"))
}

/// Returns the edit distance of two strings, and charges the product of their lengths as fuel.
pub(super) fn levenshtein(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [a, b] = strings(info, argument)?;
    meter.charge(a.len().saturating_mul(b.len()))?;
    Ok(length(strsim::levenshtein(a, b)))
}

/// Matches a SQL `LIKE` pattern: `%` matches any text, `_` one character, and a backslash escapes the next character.
pub(super) fn like(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [text, pattern] = strings(info, argument)?;
    // In the worst case, each character is compared with each character of the pattern.
    meter.charge(text.len().saturating_mul(pattern.len()))?;
    Ok(Value::Boolean(LikePattern::new(pattern).matches(text)))
}

/// Returns the first 8 bytes, little-endian, of the BLAKE3 hash of the value's text.
pub(super) fn hash(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let text = match argument {
        Value::String(_) => None,
        _ => Some(string_from(info, argument, meter)?),
    };
    let hash = blake3::hash(string(info, text.as_ref().unwrap_or(argument))?.as_bytes());
    let mut bytes = [0; HASH_BYTES];
    bytes.copy_from_slice(&hash.as_bytes()[..HASH_BYTES]);
    Ok(Value::Int(i64::from_le_bytes(bytes)))
}
