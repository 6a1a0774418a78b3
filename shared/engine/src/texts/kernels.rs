//! The column kernels of string functions. For each row, a kernel either computes the same value as the function's
//! row-by-row implementation, or leaves the row to the tree-walking evaluator.

use super::{CallArgument, CallRows, Target, TextLanes, membership, watch};
use crate::lanes::Lanes;
use memchr::memmem::Finder;
use quipu_ir::{Comparison, RegexCall, TextKernel};
use quipu_kernel::text::{self, LikePattern};
use quipu_spec::block::Texts;

/// The arguments of a kernel, whose types the lowering has checked.
#[derive(Clone, Copy)]
struct Arguments<'a>(&'a [CallArgument<'a>]);

impl<'a> Arguments<'a> {
    fn text(self, index: usize) -> TextLanes<'a> {
        if let Some(CallArgument::Text(texts)) = self.0.get(index) { *texts } else { TextLanes::All("") }
    }

    fn int(self, index: usize) -> Option<Lanes<'a>> {
        if let CallArgument::Bits(_, ints) = self.0.get(index)? { Some(*ints) } else { None }
    }

    /// Returns an int argument, or `None` if it is negative.
    #[inline(always)]
    fn count(self, index: usize, row: usize) -> Option<usize> {
        usize::try_from(self.int(index)?.at(row).cast_signed()).ok()
    }
}

pub(super) fn run(kernel: TextKernel, arguments: &[CallArgument<'_>], rows: &mut CallRows<'_>, target: Target<'_>) {
    match target {
        Target::Bits(_, out) => to_bits(kernel, Arguments(arguments), rows, out),
        Target::Text(out) => to_texts(kernel, Arguments(arguments), rows, out),
        Target::Decimal(_) => unreachable!("no kernel gives decimals"),
    }
}

fn to_bits(kernel: TextKernel, arguments: Arguments<'_>, rows: &mut CallRows<'_>, out: &mut [u64]) {
    let (a, b) = (arguments.text(0), arguments.text(1));
    match kernel {
        TextKernel::Compare(Comparison::Equal) => rows.values(out, |row| Some((a.at(row) == b.at(row)).into())),
        TextKernel::Compare(comparison) => {
            rows.values(out, |row| Some(comparison.holds(Some(a.at(row).cmp(b.at(row)))).into()));
        }
        TextKernel::IsOneOf => {
            let is_member = membership((1..arguments.0.len()).map(|index| arguments.text(index).at(0)).collect());
            rows.values(out, |row| Some(is_member(a.at(row)).into()));
        }
        TextKernel::StartsWith => rows.values(out, |row| Some(a.at(row).starts_with(b.at(row)).into())),
        TextKernel::EndsWith => rows.values(out, |row| Some(a.at(row).ends_with(b.at(row)).into())),
        TextKernel::Len => rows.values(out, |row| Some(a.at(row).len() as u64)),
        TextKernel::CharLen => rows.values(out, |row| Some(a.at(row).chars().count() as u64)),
        TextKernel::Find => {
            let finder = finder_of(b);
            let found = |row| match &finder {
                Some(finder) => finder.find(a.at(row).as_bytes()),
                None => a.at(row).find(b.at(row)),
            };
            rows.values(out, |row| Some(found(row).map_or(u64::MAX, |at| at as u64)));
        }
        TextKernel::Like => like(a, b, rows, out),
        TextKernel::RegexMatches => {
            let (mut call, mut is_over) = (regex_call(rows), watch(rows.limits.control));
            rows.values(out, |row| if is_over() { None } else { call.matches(a.at(row), b.at(row)).map(u64::from) });
        }
        _ => unreachable!("the other kernels give strings"),
    }
}

fn regex_call<'a>(rows: &CallRows<'_>) -> RegexCall<'a> {
    RegexCall::new(rows.limits.fuel, rows.limits.text_bytes)
}

fn finder_of(needle: TextLanes<'_>) -> Option<Finder<'_>> {
    if let TextLanes::All(needle) = needle { Some(Finder::new(needle)) } else { None }
}

fn like(texts: TextLanes<'_>, patterns: TextLanes<'_>, rows: &mut CallRows<'_>, out: &mut [u64]) {
    let (fuel, mut is_over) = (rows.limits.fuel, watch(rows.limits.control));
    let is_paid = |text_bytes: usize, pattern: &str| text_bytes.saturating_mul(pattern.len()) as u64 <= fuel;
    let TextLanes::All(source) = patterns else {
        return rows.values(out, |row| {
            let (text, pattern) = (texts.at(row), patterns.at(row));
            (is_paid(text.len(), pattern) && !is_over()).then(|| LikePattern::new(pattern).matches(text).into())
        });
    };
    let pattern = LikePattern::new(source);
    match (texts, pattern.required()) {
        // Every match contains a fixed literal. Search the column's whole buffer for that literal, which is faster than
        // searching row by row, and match the pattern only against the few rows that contain it.
        (TextLanes::Each(all @ Texts::Plain(list)), Some(finder)) if is_paid(all.longest(), source) => {
            let (buffer, spans) = list.parts();
            // `free` is a byte range of the buffer in which no occurrence of the pattern's literal starts.
            let mut free = 0..0;
            rows.values(out, |row| {
                let (start, end) = spans[row];
                if start < end && (start < free.start || start >= free.end) {
                    free = start..finder.find(&buffer.as_bytes()[start..]).map_or(buffer.len(), |at| start + at);
                }
                Some((free.end < end && pattern.matches(list.get(row))).into())
            });
        }
        _ => rows.values(out, |row| {
            let text = texts.at(row);
            (is_paid(text.len(), source) && !is_over()).then(|| pattern.matches(text).into())
        }),
    }
}

fn to_texts(kernel: TextKernel, arguments: Arguments<'_>, rows: &mut CallRows<'_>, out: &mut Texts) {
    let (a, b) = (arguments.text(0), arguments.text(1));
    match kernel {
        TextKernel::Concat => rows.texts(out, |row, buffer| {
            buffer.push_str(a.at(row));
            push(buffer, b.at(row))
        }),
        TextKernel::Lowercase => {
            rows.texts(out, |row, buffer| {
                push_in_case(buffer, a.at(row), str::make_ascii_lowercase, str::to_lowercase)
            });
        }
        TextKernel::Uppercase => {
            rows.texts(out, |row, buffer| {
                push_in_case(buffer, a.at(row), str::make_ascii_uppercase, str::to_uppercase)
            });
        }
        TextKernel::Trim => rows.texts(out, |row, buffer| push(buffer, a.at(row).trim())),
        TextKernel::Left => {
            rows.texts(out, |row, buffer| push(buffer, text::left(a.at(row), arguments.count(1, row)?)));
        }
        TextKernel::Right => {
            rows.texts(out, |row, buffer| push(buffer, text::right(a.at(row), arguments.count(1, row)?)));
        }
        TextKernel::Substring => rows.texts(out, |row, buffer| {
            let text = a.at(row);
            let end = if arguments.int(2).is_some() { arguments.count(2, row)? } else { text.len() };
            push(buffer, text.get(arguments.count(1, row)?..end)?)
        }),
        TextKernel::Part => rows.texts(out, |row, buffer| {
            let separator = Some(b.at(row)).filter(|separator| !separator.is_empty())?;
            push(buffer, text::part(a.at(row), separator, arguments.int(2)?.at(row).cast_signed())?)
        }),
        TextKernel::Replace => {
            let (finder, to, bytes_max) = (finder_of(b), arguments.text(2), rows.limits.text_bytes);
            rows.texts(out, |row, buffer| {
                let (mut rest, from, start) = (a.at(row), b.at(row), buffer.len());
                let find =
                    |rest: &str| finder.as_ref().map_or_else(|| rest.find(from), |own| own.find(rest.as_bytes()));
                while !from.is_empty()
                    && let Some(at) = find(rest)
                {
                    if buffer.len() - start > bytes_max {
                        return None;
                    }
                    buffer.push_str(&rest[..at]);
                    buffer.push_str(to.at(row));
                    rest = &rest[at + from.len()..];
                }
                push(buffer, rest)
            });
        }
        TextKernel::RegexExtract => {
            let (mut call, mut is_over) = (regex_call(rows), watch(rows.limits.control));
            rows.texts(out, |row, buffer| {
                let group = arguments.int(2).map_or(0, |groups| groups.at(row).cast_signed());
                if is_over() { None } else { push(buffer, call.extract(a.at(row), b.at(row), group)?) }
            });
        }
        TextKernel::RegexReplace => {
            let (mut call, mut is_over, to) = (regex_call(rows), watch(rows.limits.control), arguments.text(2));
            rows.texts(
                out,
                |row, buffer| if is_over() { None } else { call.replace(a.at(row), b.at(row), to.at(row), buffer) },
            );
        }
        _ => unreachable!("the other kernels give no strings"),
    }
}

#[inline(always)]
fn push(buffer: &mut String, text: &str) -> Option<()> {
    buffer.push_str(text);
    Some(())
}

#[inline(always)]
fn push_in_case(buffer: &mut String, text: &str, ascii: fn(&mut str), any: fn(&str) -> String) -> Option<()> {
    if !text.is_ascii() {
        return push(buffer, &any(text));
    }
    let start = buffer.len();
    buffer.push_str(text);
    ascii(&mut buffer[start..]);
    Some(())
}
