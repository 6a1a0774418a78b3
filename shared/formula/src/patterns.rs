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
use quipu_spec::evaluation::FormulaLimits;
use regex::{CaptureLocations, Match, Regex, RegexBuilder};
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
    /// For each group that has a fixed distance from both ends of every match, these distances in bytes. Finding a match
    /// is several times faster than resolving its groups.
    margins: Vec<Option<(usize, usize)>>,
    locations: RefCell<CaptureLocations>,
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
        let (margins, locations) = (margins(&hir, regex.captures_len()), regex.capture_locations().into());
        Ok(Self { regex, states: states(&hir), margins, locations })
    }

    /// Returns `group` as an index, if the pattern has such a group.
    fn group(&self, group: i64) -> Option<usize> {
        usize::try_from(group).ok().filter(|group| *group < self.margins.len())
    }

    /// Returns a group of the first match, or an empty string.
    fn extract<'t>(&self, text: &'t str, group: usize) -> &'t str {
        let span = match self.margins[group] {
            Some((before, after)) => self.regex.find(text).map(|found| (found.start() + before, found.end() - after)),
            None => {
                let mut locations = self.locations.borrow_mut();
                self.regex.captures_read(&mut locations, text).and_then(|_| locations.get(group))
            }
        };
        span.map_or("", |(start, end)| &text[start..end])
    }

    /// Appends `text` to `out`, with every match replaced.
    fn replace(&self, text: &str, replacement: &str, meter: &Meter, out: &mut String) -> Result<(), ValueFailure> {
        let groups = replacement.bytes().filter(|byte| *byte == b'$').count();
        let (start, mut end) = (out.len(), 0);
        self.pay(meter, text.len())?;
        let mut replace = |whole: Match<'_>, expand: &dyn Fn(&mut String)| {
            // Compute an upper bound on the bytes to append. Each `$` in the replacement expands to a capture group,
            // which is at most as long as the whole match.
            let bytes = (whole.start() - end) + replacement.len().saturating_add(groups.saturating_mul(whole.len()));
            meter.admit_bytes((out.len() - start).saturating_add(bytes))?;
            meter.charge(bytes)?;
            out.push_str(&text[end..whole.start()]);
            expand(out);
            end = whole.end();
            // Charge fuel for the next search, which may scan all the remaining text.
            self.pay(meter, text.len() - end)
        };
        if groups == 0 {
            self.regex.find_iter(text).try_for_each(|whole| replace(whole, &|out| out.push_str(replacement)))?;
        } else {
            for captures in self.regex.captures_iter(text) {
                let Some(whole) = captures.get(0) else { break };
                replace(whole, &|out| captures.expand(replacement, out))?;
            }
        }
        meter.admit_bytes(out.len() - start + text.len() - end)?;
        out.push_str(&text[end..]);
        Ok(())
    }

    /// Charges fuel for searching `bytes` bytes.
    fn pay(&self, meter: &Meter, bytes: usize) -> Result<(), ValueFailure> {
        meter.charge(bytes.saturating_mul(1 + self.states / STATES_PER_UNIT))
    }
}

/// Returns [`Pattern::margins`] for a pattern with `groups` groups.
fn margins(hir: &Hir, groups: usize) -> Vec<Option<(usize, usize)>> {
    let parts = if let HirKind::Concat(parts) = hir.kind() { parts } else { std::slice::from_ref(hir) };
    let fixed_len =
        |part: &Hir| part.properties().minimum_len().filter(|len| part.properties().maximum_len() == Some(*len));
    // The number of bytes before each part, for as long as it is fixed.
    let offsets = |parts: &mut dyn Iterator<Item = &Hir>| {
        Vec::from_iter(std::iter::successors(Some(0_usize), |sum| sum.checked_add(fixed_len(parts.next()?)?)))
    };
    let (before, after) = (offsets(&mut parts.iter()), offsets(&mut parts.iter().rev()));
    let mut margins = vec![None; groups];
    margins[0] = Some((0, 0));
    for (index, part) in parts.iter().enumerate() {
        if let HirKind::Capture(capture) = part.kind()
            && let Some(own) = margins.get_mut(capture.index as usize)
        {
            *own = before.get(index).copied().zip(after.get(parts.len() - 1 - index).copied());
        }
    }
    margins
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
    compiled(text).map_err(|reason| out_of_range(info, &format!("can't use the pattern \"{}\": {reason}", echo(text))))
}

fn compiled(text: &str) -> CompiledPattern {
    PATTERNS.with_borrow_mut(|kept| {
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
    })
}

/// One call site of a regular expression function, for the rows of a block. Its methods return `None` where the function
/// fails or exceeds a limit.
pub struct RegexCall<'a> {
    meter: Meter,
    /// The pattern of the previous row.
    last: Option<(&'a str, Rc<Pattern>)>,
}

impl<'a> RegexCall<'a> {
    /// Creates a call site. Each call gets `fuel`, and may build strings of up to `text_bytes_max`.
    pub fn new(fuel: u64, text_bytes_max: usize) -> Self {
        let limits = FormulaLimits { fuel_max: fuel, value_bytes_max: text_bytes_max, ..FormulaLimits::default() };
        Self { meter: Meter::new(&limits), last: None }
    }

    fn begin(&mut self, source: &'a str) -> Option<(&Pattern, &Meter)> {
        self.meter.refill();
        self.meter.charge(COMPILE_UNITS).ok()?;
        if !self.last.as_ref().is_some_and(|(last, _)| std::ptr::eq(*last, source)) {
            self.last = Some((source, compiled(source).ok()?));
        }
        Some((&self.last.as_ref()?.1, &self.meter))
    }

    /// Computes `regex_matches`.
    pub fn matches(&mut self, text: &str, pattern: &'a str) -> Option<bool> {
        let (pattern, meter) = self.begin(pattern)?;
        pattern.pay(meter, text.len()).ok()?;
        Some(pattern.regex.is_match(text))
    }

    /// Computes `regex_extract`.
    pub fn extract<'t>(&mut self, text: &'t str, pattern: &'a str, group: i64) -> Option<&'t str> {
        let (pattern, meter) = self.begin(pattern)?;
        pattern.pay(meter, text.len()).ok()?;
        Some(pattern.extract(text, pattern.group(group)?))
    }

    /// Appends the result of `regex_replace` to `out`.
    pub fn replace(&mut self, text: &str, pattern: &'a str, replacement: &str, out: &mut String) -> Option<()> {
        let (pattern, meter) = self.begin(pattern)?;
        pattern.replace(text, replacement, meter, out).ok()
    }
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
    let group =
        pattern.group(group).ok_or_else(|| out_of_range(info, "finds no group of this number in the pattern"))?;
    pattern.pay(meter, text.len())?;
    Ok(Value::String(pattern.extract(text, group).into()))
}

pub(super) fn regex_replace(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let [text, wanted, replacement] = exactly(info, argument)?;
    let (text, replacement) = (string(info, text)?, string(info, replacement)?);
    let pattern = pattern(info, string(info, wanted)?, meter)?;
    let mut replaced = String::new();
    pattern.replace(text, replacement, meter, &mut replaced)?;
    Ok(Value::String(replaced))
}

#[cfg(test)]
mod tests {
    use super::{Regex, RegexCall};
    use proptest::prelude::{prop_assert_eq, proptest};

    const PARTS: &[&str] =
        &["a", "é", "(a+)", "(b|é)", "([^/]*?)", "(a)?", "/", ".", "[ab]", "^", "$", "b*", "((a)b)", "|", "(?i:k)"];

    proptest! {
        #[test]
        fn calls_match_the_regex_crate(
            parts in proptest::collection::vec(proptest::sample::select(PARTS), 1..5),
            texts in proptest::collection::vec("[abé/k\u{212a}]{0,8}", 8),
        ) {
            let source = parts.concat();
            let (regex, mut call) = (Regex::new(&source).unwrap(), RegexCall::new(100_000, 1_000));
            for text in &texts {
                for group in 0..regex.captures_len() {
                    let expected = regex.captures(text).and_then(|all| all.get(group)).map_or("", |own| own.as_str());
                    prop_assert_eq!(call.extract(text, &source, group as i64), Some(expected));
                }
                for replacement in ["#", "<$1>"] {
                    let mut replaced = String::new();
                    call.replace(text, &source, replacement, &mut replaced);
                    prop_assert_eq!(replaced, regex.replace_all(text, replacement));
                }
            }
        }
    }
}
