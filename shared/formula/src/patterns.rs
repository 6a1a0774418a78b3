//! Regular expression functions. They use the `regex` crate, whose time is linear in both the text and the pattern.
//!
//! Each thread caches the patterns that it compiled recently. The fuel of a call does not depend on that cache, because
//! every worker must reject the same rows.

use super::calls::{Outcome, exactly, int, string, wrong_count};
use super::error::echo;
use super::functions::FunctionInfo;
use super::meter::{Meter, ValueFailure};
use super::numbers::out_of_range;
use super::value::Value;
use regex::{Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind};
use std::cell::RefCell;
use std::rc::Rc;

/// The maximum size of a compiled regex. For scale, `\w+@\w+\.\w+` takes half of this limit. Compiling a regex of the
/// maximum size takes about 3 ms.
const PATTERN_BYTES_MAX: usize = 512 * 1024;
/// Maximum cache size of each lazy DFA of a pattern. The cache lives as long as the pattern.
const RUN_BYTES_MAX: usize = 256 * 1024;
/// Number of compiled patterns that a thread caches.
const PATTERNS_KEPT: usize = 16;
/// The fuel that each call is charged for compiling its regex. With the default `fuel_max`, a row can make 50 such
/// calls.
const COMPILE_UNITS: usize = 20_000;
/// Searching costs one unit of fuel per byte of text for every this many states of the regex.
const STATES_PER_UNIT: usize = 4;

/// A compiled regex, or the error message for an invalid one. Errors are cached too, because a failed compilation takes
/// as long as a successful one.
type CompiledPattern = Result<Rc<Pattern>, String>;

thread_local! {
    /// The cache of compilations, most recently used last.
    static PATTERNS: RefCell<Vec<(String, CompiledPattern)>> = const { RefCell::new(Vec::new()) };
}

/// A compiled pattern. It is shared and never cloned, because a cloned [`Regex`] must rebuild its search cache.
struct Pattern {
    regex: Regex,
    /// The number of states that can be active at once, which bounds the cost per byte of text.
    states: usize,
}

impl Pattern {
    fn compile(text: &str) -> Result<Self, String> {
        let hir = regex_syntax::parse(text).map_err(|error| match error {
            regex_syntax::Error::Parse(error) => error.kind().to_string(),
            regex_syntax::Error::Translate(error) => error.kind().to_string(),
            _ => "it is malformed".into(),
        })?;
        let mut builder = RegexBuilder::new(text);
        let regex = builder.size_limit(PATTERN_BYTES_MAX).dfa_size_limit(RUN_BYTES_MAX).build();
        let regex = regex.map_err(|_| "it is too large: repeat less in it".to_owned())?;
        Ok(Self { regex, states: states(&hir) })
    }

    /// Charges fuel for searching `bytes` bytes.
    fn pay(&self, meter: &Meter, bytes: usize) -> Result<(), ValueFailure> {
        meter.charge(bytes.saturating_mul(1 + self.states / STATES_PER_UNIT))
    }
}

fn states(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => 0,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(_) => 1,
        HirKind::Repetition(repetition) => {
            let times = repetition.max.unwrap_or(repetition.min).max(1);
            states(&repetition.sub).saturating_mul(usize::try_from(times).unwrap_or(usize::MAX))
        }
        HirKind::Capture(capture) => states(&capture.sub),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().fold(0, |sum, part| sum.saturating_add(states(part)))
        }
    }
}

/// Charges fuel for a compilation, and returns the compiled pattern.
fn pattern(info: &FunctionInfo, text: &str, meter: &Meter) -> Result<Rc<Pattern>, ValueFailure> {
    meter.charge(COMPILE_UNITS)?;
    let compiled = PATTERNS.with_borrow_mut(|kept| {
        let entry = match kept.iter().position(|(known, _)| known == text) {
            Some(at) => kept.remove(at),
            None => (text.to_owned(), Pattern::compile(text).map(Rc::new)),
        };
        if kept.len() == PATTERNS_KEPT {
            drop(kept.remove(0));
        }
        let compiled = entry.1.clone();
        kept.push(entry);
        compiled
    });
    compiled.map_err(|reason| out_of_range(info, &format!("can't use the pattern \"{}\": {reason}", echo(text))))
}

pub(super) fn regex_matches(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [text, wanted] = exactly(info, argument)?;
    let text = string(info, text)?;
    let pattern = pattern(info, string(info, wanted)?, meter)?;
    pattern.pay(meter, text.len())?;
    Ok(Value::Boolean(pattern.regex.is_match(text)))
}

pub(super) fn regex_extract(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let (text, wanted, group) = match argument {
        Value::Tuple(elements) => match elements.as_slice() {
            [text, wanted] => (text, wanted, 0),
            [text, wanted, group] => (text, wanted, int(info, group)?),
            _ => return Err(wrong_count(info, argument)),
        },
        _ => return Err(wrong_count(info, argument)),
    };
    let text = string(info, text)?;
    let pattern = pattern(info, string(info, wanted)?, meter)?;
    let group = usize::try_from(group).ok().filter(|group| *group < pattern.regex.captures_len());
    let group = group.ok_or_else(|| out_of_range(info, "finds no group of this number in the pattern"))?;
    pattern.pay(meter, text.len())?;
    let found = pattern.regex.captures(text).and_then(|captures| captures.get(group));
    Ok(Value::String(found.map_or_else(String::new, |found| found.as_str().into())))
}

pub(super) fn regex_replace(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [text, wanted, replacement] = exactly(info, argument)?;
    let (text, replacement) = (string(info, text)?, string(info, replacement)?);
    let pattern = pattern(info, string(info, wanted)?, meter)?;
    let groups = replacement.matches('$').count();
    let (mut replaced, mut end) = (String::new(), 0);
    pattern.pay(meter, text.len())?;
    for captures in pattern.regex.captures_iter(text) {
        let Some(whole) = captures.get(0) else { break };
        // Compute an upper bound on the bytes to append. Each `$` in the replacement expands to a capture group, which
        // is at most as long as the whole match.
        let bytes = (whole.start() - end) + replacement.len().saturating_add(groups.saturating_mul(whole.len()));
        meter.admit_bytes(replaced.len().saturating_add(bytes))?;
        meter.charge(bytes)?;
        replaced.push_str(&text[end..whole.start()]);
        captures.expand(replacement, &mut replaced);
        end = whole.end();
        // Charge fuel for the next search, which may scan all the remaining text.
        pattern.pay(meter, text.len() - end)?;
    }
    meter.admit_bytes(replaced.len() + text.len() - end)?;
    replaced.push_str(&text[end..]);
    Ok(Value::String(replaced))
}
