//! Runs operations on strings over a block.
//!
//! If an operation fails or builds a long string, its row is marked as failed, and the tree-walking evaluator computes
//! that row again. So this module neither reports errors nor counts fuel exactly.

mod answers;
mod conversions;
mod entries;
mod kernels;
mod memo;

pub(super) use answers::EntryAnswers;
pub(super) use entries::EntryResults;
pub(super) use memo::Memo;

use super::lanes::{DecimalLanes, Lanes};
use conversions::{TextTemplate, date_writer, text_parser, unix_time_converter};
use foldhash::fast::RandomState;
use quipu_formula::ValueRef;
use quipu_ir::{BodyCall, Comparison, ExpensiveFunction, RegisterType, TextTest};
use quipu_kernel::control::RunControl;
use quipu_kernel::text::{head, heads, tail, tails, word_mask};
use quipu_spec::block::{TextList, Texts};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::Scalar;
use std::cmp::Ordering;
use std::collections::HashSet;
use std::sync::Arc;

/// The maximum total size in bytes of the strings that one formula may build for a block. Once the limit is reached,
/// further rows are marked as failed.
pub(super) const BLOCK_BYTES_MAX: usize = 8 << 20;
/// Rows between two checks for cancellation or a passed deadline. A row takes at most a millisecond.
const ROWS_UNCHECKED: usize = 64;

/// A string operand.
#[derive(Clone, Copy)]
pub(super) enum TextLanes<'a> {
    Each(&'a Texts),
    All(&'a str),
}

impl<'a> TextLanes<'a> {
    #[inline(always)]
    fn at(self, row: usize) -> &'a str {
        match self {
            Self::Each(texts) => &texts[row],
            Self::All(text) => text,
        }
    }

    /// Returns the first `rows` rows as a column.
    pub(super) fn to_column(self, rows: usize) -> Texts {
        match self {
            Self::Each(texts) if texts.len() == rows => texts.clone(),
            Self::Each(texts) => texts.iter().take(rows).collect(),
            Self::All(text) => Texts::Coded { dictionary: Arc::new([text].iter().collect()), codes: vec![0; rows] },
        }
    }
}

/// An argument of a call.
#[derive(Clone, Copy)]
pub(super) enum CallArgument<'a> {
    Bits(RegisterType, Lanes<'a>),
    Decimal(DecimalLanes<'a>),
    Text(TextLanes<'a>),
}

impl<'a> CallArgument<'a> {
    fn is_constant(self) -> bool {
        matches!(
            self,
            Self::Bits(_, Lanes::All(_)) | Self::Decimal(DecimalLanes::All(_)) | Self::Text(TextLanes::All(_))
        )
    }

    /// Turns a column whose dictionary has one entry, such as the result of a call with constant arguments, into a
    /// constant. Kernels compile a constant pattern only once.
    fn simplified(self) -> Self {
        match self {
            Self::Text(TextLanes::Each(Texts::Coded { dictionary, .. })) if dictionary.len() == 1 => {
                Self::Text(TextLanes::All(dictionary.get(0)))
            }
            _ => self,
        }
    }

    #[inline]
    fn at(self, row: usize) -> ValueRef<'a> {
        match self {
            Self::Text(texts) => ValueRef::String(texts.at(row)),
            Self::Decimal(decimals) => ValueRef::Decimal(decimals.at(row)),
            Self::Bits(RegisterType::Float, bits) => ValueRef::Float(f64::from_bits(bits.at(row))),
            Self::Bits(RegisterType::Boolean, bits) => ValueRef::Boolean(bits.at(row) != 0),
            Self::Bits(RegisterType::Date, bits) => ValueRef::Date(bits.at(row).cast_signed()),
            Self::Bits(RegisterType::Timestamp, bits) => ValueRef::Timestamp(bits.at(row).cast_signed()),
            Self::Bits(_, bits) => ValueRef::Int(bits.at(row).cast_signed()),
        }
    }
}

/// The output buffer of a call.
pub(super) enum Target<'a> {
    Bits(RegisterType, &'a mut [u64]),
    Decimal(&'a mut [Decimal]),
    Text(&'a mut Texts),
}

/// The resource limits of a call.
#[derive(Clone, Copy)]
pub(super) struct TextLimits<'a> {
    /// The fuel that the call may use in each row.
    pub(super) fuel: u64,
    /// The maximum length in bytes of one string that the call builds.
    pub(super) text_bytes: usize,
    /// The maximum total size in bytes of all strings that the call builds for the block.
    pub(super) block_bytes: usize,
    pub(super) control: Option<&'a RunControl>,
}

/// The rows that a call skips, and those in which it has failed.
struct CallRows<'a> {
    limits: TextLimits<'a>,
    /// Nonzero for each row that is not computed.
    skipped: &'a [u64],
    failed: Vec<usize>,
}

impl CallRows<'_> {
    /// Writes the value of each row. A row for which `compute` returns `None` has failed.
    #[inline(always)]
    fn values<T>(&mut self, out: &mut [T], mut compute: impl FnMut(usize) -> Option<T>) {
        for ((out, skipped), row) in out.iter_mut().zip(self.skipped).zip(0_usize..) {
            if *skipped != 0 {
                continue;
            }
            match compute(row) {
                Some(value) => *out = value,
                None => self.failed.push(row),
            }
        }
    }

    /// Like [`Self::values`], for strings, which `write` appends to a buffer.
    #[inline(always)]
    fn texts(&mut self, out: &mut Texts, mut write: impl FnMut(usize, &mut String) -> Option<()>) {
        out.clear();
        let (out, TextLimits { text_bytes, block_bytes, .. }) = (out.plain(), self.limits);
        for (row, skipped) in self.skipped.iter().enumerate() {
            let fits = |buffer: &mut String| {
                let start = buffer.len();
                *skipped != 0
                    || (start < block_bytes && write(row, buffer).is_some() && buffer.len() - start <= text_bytes)
            };
            if !out.push_with(fits) {
                self.failed.push(row);
            }
        }
    }
}

/// Returns a closure that reports whether the run is cancelled or past its deadline. The closure checks `control` only
/// on every `ROWS_UNCHECKED`th call. The values of an interrupted run are discarded.
fn watch(control: Option<&RunControl>) -> impl FnMut() -> bool {
    let (mut calls, mut is_over) = (0_usize, false);
    move || {
        calls += 1;
        is_over |= calls.is_multiple_of(ROWS_UNCHECKED) && control.is_some_and(|control| control.check().is_err());
        is_over
    }
}

/// Calls a function in the rows that are not `skipped`. Returns the rows that failed.
pub(super) fn call(
    function: ExpensiveFunction,
    arguments: &[CallArgument<'_>],
    skipped: &[u64],
    limits: TextLimits<'_>,
    target: Target<'_>,
) -> Vec<usize> {
    let arguments = &Vec::from_iter(arguments.iter().map(|argument| argument.simplified()));
    let combinations = if matches!(target, Target::Decimal(_)) { None } else { Combinations::new(arguments, skipped) };
    let Some(Combinations { count, columns, codes }) = combinations else {
        return call_rows(function, arguments, skipped, limits, target);
    };
    let mut columns = columns.iter();
    let combined = |argument: &CallArgument<'_>| match *argument {
        CallArgument::Text(TextLanes::Each(_)) => {
            columns.next().map(|column| CallArgument::Text(TextLanes::Each(column)))
        }
        _ => None,
    };
    let combined: Vec<Option<CallArgument<'_>>> = arguments.iter().map(combined).collect();
    let arguments: Vec<CallArgument<'_>> =
        combined.iter().zip(arguments).map(|(own, constant)| own.unwrap_or(*constant)).collect();
    let run = |target: Target<'_>| call_rows(function, &arguments, &vec![0; count], limits, target);
    let mut results = Texts::default();
    let (failed, text_target) = match target {
        Target::Bits(ty, out) => {
            let mut values = vec![0; count];
            let failed = run(Target::Bits(ty, &mut values));
            out.iter_mut().zip(&codes).for_each(|(out, code)| *out = values[*code as usize]);
            (failed, None)
        }
        Target::Text(out) => (run(Target::Text(&mut results)), Some(out)),
        Target::Decimal(_) => unreachable!("decimals are computed row by row"),
    };
    let has_failed = |row: &usize| skipped[*row] == 0 && failed.binary_search(&(codes[*row] as usize)).is_ok();
    let failed = if failed.is_empty() { Vec::new() } else { (0..skipped.len()).filter(has_failed).collect() };
    if let Some(out) = text_target {
        *out = Texts::Coded { dictionary: Arc::new(std::mem::take(results.plain())), codes };
    }
    failed
}

/// The Cartesian product of the dictionaries of a call's dictionary-encoded arguments.
struct Combinations {
    count: usize,
    /// For each non-constant argument, a column with that argument's string in each combination.
    columns: Vec<Texts>,
    /// The index of each row's combination.
    codes: Vec<u32>,
}

impl Combinations {
    /// Builds the combinations. Returns `None` unless all arguments are constant or dictionary-encoded, with fewer
    /// combinations than rows.
    fn new(arguments: &[CallArgument<'_>], skipped: &[u64]) -> Option<Self> {
        let mut coded = Vec::new();
        for argument in arguments.iter().filter(|argument| !argument.is_constant()) {
            let CallArgument::Text(TextLanes::Each(Texts::Coded { dictionary, codes })) = argument else { return None };
            coded.push((dictionary, codes));
        }
        let count = coded.iter().try_fold(1_usize, |count, (dictionary, _)| count.checked_mul(dictionary.len()))?;
        if count >= skipped.iter().filter(|skipped| **skipped == 0).count() {
            return None;
        }
        let (mut columns, mut combined, mut stride) = (Vec::new(), vec![0_u32; skipped.len()], 1);
        for (dictionary, codes) in coded {
            let size = dictionary.len() as u32;
            let entries = (0..count as u32).map(|combination| combination / stride % size).collect();
            columns.push(Texts::Coded { dictionary: Arc::clone(dictionary), codes: entries });
            combined.iter_mut().zip(codes).for_each(|(all, code)| *all = all.wrapping_add(code.wrapping_mul(stride)));
            stride *= size;
        }
        Some(Self { count, columns, codes: combined })
    }
}

fn call_rows(
    function: ExpensiveFunction,
    arguments: &[CallArgument<'_>],
    skipped: &[u64],
    limits: TextLimits<'_>,
    target: Target<'_>,
) -> Vec<usize> {
    let mut rows = CallRows { limits, skipped, failed: Vec::new() };
    match function {
        ExpensiveFunction::Text(kernel) => kernels::run(kernel, arguments, &mut rows, target),
        ExpensiveFunction::Body(function) => call_body(function, arguments, &mut rows, target),
        _ => {
            unreachable!("modules and distributions take no strings")
        }
    }
    rows.failed
}

fn call_body(function: u16, arguments: &[CallArgument<'_>], rows: &mut CallRows<'_>, target: Target<'_>) {
    let mut body = BodyCall::new(function, arguments.len(), rows.limits.fuel, rows.limits.text_bytes);
    let (mut is_over, float_body) = (watch(rows.limits.control), body.float_body());
    let (constant, varying): (Vec<_>, Vec<_>) = arguments.iter().enumerate().partition(|(_, own)| own.is_constant());
    constant.iter().for_each(|(index, argument)| body.set(*index, argument.at(0)));
    let mut value = |row: usize| {
        varying.iter().for_each(|(index, argument)| body.set(*index, argument.at(row)));
        if is_over() { None } else { body.call() }
    };
    match target {
        Target::Text(out) => {
            let mut template = TextTemplate::new(function, arguments, rows.limits);
            let write_date = date_writer(function, arguments, rows.limits.fuel);
            rows.texts(out, |row, buffer| {
                if !template.as_mut().is_some_and(|template| template.write(row, buffer))
                    && !write_date.as_ref().is_some_and(|write| write(row, buffer))
                {
                    let Scalar::String(text) = value(row)? else { return None };
                    buffer.push_str(&text);
                }
                Some(())
            });
        }
        Target::Decimal(out) => {
            rows.values(out, |row| if let Scalar::Decimal(decimal) = value(row)? { Some(decimal) } else { None });
        }
        Target::Bits(ty, out) if let Some(convert) = unix_time_converter(function, arguments) => {
            rows.values(out, |row| convert(row).or_else(|| bits_of(ty, &value(row)?)));
        }
        Target::Bits(_, out)
            if let (Some(body), [CallArgument::Bits(RegisterType::Float, values)]) = (float_body, arguments) =>
        {
            rows.values(out, |row| Some(body(f64::from_bits(values.at(row))).to_bits()));
        }
        Target::Bits(_, out) if let Some(parse) = text_parser(function, arguments) => rows.values(out, parse),
        Target::Bits(ty, out) => rows.values(out, |row| bits_of(ty, &value(row)?)),
    }
}

fn bits_of(ty: RegisterType, value: &Scalar) -> Option<u64> {
    match (ty, value) {
        (RegisterType::Int, Scalar::Int(int))
        | (RegisterType::Date, Scalar::Date(int))
        | (RegisterType::Timestamp, Scalar::Timestamp(int)) => Some(int.cast_unsigned()),
        (RegisterType::Float, Scalar::Float(float)) => Some(float.to_bits()),
        (RegisterType::Boolean, Scalar::Boolean(boolean)) => Some((*boolean).into()),
        _ => None,
    }
}

/// Writes `yes` where the condition is true and `no` elsewhere. Returns the rows that failed.
pub(super) fn select(
    condition: Lanes<'_>,
    [yes, no]: [TextLanes<'_>; 2],
    len: usize,
    limits: TextLimits<'_>,
    out: &mut Texts,
) -> Vec<usize> {
    let is_small = |branch: &TextLanes<'_>| match branch {
        TextLanes::Each(Texts::Coded { dictionary, .. }) => {
            dictionary.len() < len && 2 * dictionary.memory_bytes() < limits.block_bytes
        }
        TextLanes::Each(Texts::Plain(_)) => false,
        TextLanes::All(_) => true,
    };
    if [yes, no].iter().all(is_small) {
        let mut dictionary = TextList::default();
        let [yes, no] = [yes, no].map(|branch| {
            let first = dictionary.len() as u32;
            if let TextLanes::Each(Texts::Coded { dictionary: own, codes }) = branch {
                dictionary.append(own);
                return (first, &codes[..]);
            }
            dictionary.push(branch.at(0));
            (first, &[][..])
        });
        let code = |row| {
            let (first, codes) = if condition.at(row) == 0 { no } else { yes };
            first + codes.get(row).copied().unwrap_or(0)
        };
        *out = Texts::Coded { dictionary: Arc::new(dictionary), codes: (0..len).map(code).collect() };
        return Vec::new();
    }
    let mut rows = CallRows { limits, skipped: &vec![0; len], failed: Vec::new() };
    rows.texts(out, |row, buffer| {
        buffer.push_str(if condition.at(row) == 0 { no.at(row) } else { yes.at(row) });
        Some(())
    });
    rows.failed
}

/// Evaluates a text predicate for the first `len` rows.
fn answer(test: &TextTest, texts: &Texts, len: usize, answers: &mut Vec<u64>) {
    answers.clear();
    match test {
        TextTest::Compare(comparison @ (Comparison::Equal | Comparison::NotEqual), other) => {
            let wanted = *comparison == Comparison::Equal;
            answer_with(texts, len, answers, |text| are_equal(text, other) == wanted);
        }
        TextTest::IsOneOf(all) => {
            answer_with(texts, len, answers, membership(all.iter().map(String::as_str).collect()));
        }
        _ if matches!(texts, Texts::Coded { dictionary, .. } if dictionary.len() < len) => {
            answer_with(texts, len, answers, |text| test.holds(text));
        }
        TextTest::Compare(comparison, other) => {
            let [before, after] = [Ordering::Less, Ordering::Greater].map(|order| comparison.holds(Some(order)));
            let (heads, other) = (heads(texts), head(other.as_bytes()));
            answers.extend(heads[..len].iter().map(|head| u64::from(if *head < other { before } else { after })));
            decide_rows(test, texts, answers, |row| heads[row] == other);
        }
        TextTest::StartsWith(part) | TextTest::EndsWith(part) => {
            let is_prefix = matches!(test, TextTest::StartsWith(_));
            let (words, wanted) =
                if is_prefix { (heads(texts), head(part.as_bytes())) } else { (tails(texts), tail(part.as_bytes())) };
            let mask = word_mask(part.len());
            answers.extend(words[..len].iter().map(|word| u64::from(word & mask == wanted)));
            if part.len() > size_of::<u64>() || part.contains('\0') {
                decide_rows(test, texts, answers, |row| words[row] & mask == wanted);
            }
        }
    }
}

/// Evaluates a predicate on the whole strings of the rows for which eight bytes leave it open.
fn decide_rows(test: &TextTest, texts: &Texts, answers: &mut [u64], is_open: impl Fn(usize) -> bool) {
    for (answer, row) in answers.iter_mut().zip(0_usize..).filter(|(_, row)| is_open(*row)) {
        *answer = test.holds(&texts[row]).into();
    }
}

fn answer_with(texts: &Texts, len: usize, answers: &mut Vec<u64>, holds: impl Fn(&str) -> bool) {
    match texts {
        Texts::Coded { dictionary, codes } if dictionary.len() < len => {
            let entry_answers: Vec<u64> = dictionary.iter().map(|text| holds(text).into()).collect();
            answers.extend(codes[..len].iter().map(|code| entry_answers[*code as usize]));
        }
        _ => answers.extend(texts.iter().take(len).map(|text| u64::from(holds(text)))),
    }
}

/// Returns a test of whether a string is in `list`.
fn membership(list: Vec<&str>) -> impl Fn(&str) -> bool {
    /// A longer list is hashed.
    const SCANNED_MAX: usize = 8;
    let set: Option<HashSet<&str, RandomState>> = (list.len() > SCANNED_MAX).then(|| list.iter().copied().collect());
    move |text| match &set {
        Some(set) => set.contains(text),
        None => list.iter().any(|other| are_equal(text, other)),
    }
}

/// Returns `a == b`. Most unequal strings of one length differ at an end, which saves the call to `memcmp`.
#[inline(always)]
fn are_equal(a: &str, b: &str) -> bool {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    match a.len() {
        len if len != b.len() => false,
        0 => true,
        len @ 1..4 => (a[0] == b[0]) & (a[len / 2] == b[len / 2]) & (a[len - 1] == b[len - 1]),
        len => a.first_chunk::<4>() == b.first_chunk() && a.last_chunk::<4>() == b.last_chunk() && (len <= 8 || a == b),
    }
}

#[cfg(test)]
mod tests {
    use super::{Arc, Comparison, TextList, TextTest, Texts, answer};

    #[test]
    fn orders_and_affixes_agree_with_whole_strings() {
        use Comparison::{Greater, GreaterEqual, Less, LessEqual};
        let text = |n: usize| ["a".repeat(n % 10), "a".repeat(n / 10 % 3 * 4)].join(["", "b", "é", "\0"][n / 30]);
        let list: TextList = (0..120).map(text).collect();
        let coded = Texts::Coded { dictionary: Arc::new(list.clone()), codes: (0..100).map(|n| n * 7 % 120).collect() };
        let mut answers = Vec::new();
        for (texts, literal) in
            [&Texts::Plain(list.clone()), &coded].into_iter().flat_map(|texts| list.iter().map(move |own| (texts, own)))
        {
            let orders = [Less, LessEqual, Greater, GreaterEqual].map(|own| TextTest::Compare(own, literal.into()));
            for test in
                orders.into_iter().chain([TextTest::StartsWith(literal.into()), TextTest::EndsWith(literal.into())])
            {
                answer(&test, texts, 99, &mut answers);
                assert_eq!(answers, Vec::from_iter(texts.iter().take(99).map(|text| u64::from(test.holds(text)))));
            }
        }
    }

    #[test]
    fn equality_sees_a_difference_at_any_position() {
        let text = |n: usize| ["a".repeat(n % 7), "a".repeat(n / 7 % 7)].join(["", "b", "é"][n / 49]);
        let list: TextList = (0..147).map(text).collect();
        let coded =
            |rows| Texts::Coded { dictionary: Arc::new(list.clone()), codes: (0..rows).map(|n| n * 5 % 147).collect() };
        let mut answers = Vec::new();
        for texts in [Texts::Plain(list.clone()), coded(100), coded(200)] {
            for literal in list.iter() {
                let tests = [Comparison::Equal, Comparison::NotEqual].map(|own| TextTest::Compare(own, literal.into()));
                for test in tests.into_iter().chain([TextTest::IsOneOf(vec!["ab".into(), literal.into()])]) {
                    answer(&test, &texts, texts.len(), &mut answers);
                    assert_eq!(answers, Vec::from_iter(texts.iter().map(|text| u64::from(test.holds(text)))));
                }
            }
        }
    }
}
