//! Statistics of a column's sampled cells, collected for each number format and date order that the column may use.

use super::InferRules;
use super::clock_times::ClockTimes;
use super::needed_order;
use crate::cell::{
    CellKind, EXACT_INT_MAX, MomentKind, classify, is_long_int, is_null_word, parse_float, parse_int, trim,
};
use crate::shorten;
use crate::spelling::{WrittenMoment, with_plain_digits};
use quipu_spec::job::{ColumnType, DateOrder, NumberFormat, Spelling};
use std::sync::Arc;

/// Maximum number of bytes that are stored of an example cell. Messages show fewer bytes than this.
const EXAMPLE_BYTES_MAX: usize = 168;

/// A sampled cell that messages can quote as an example.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Example {
    row: u64,
    /// The name of the cell's file, if the table has several files.
    file: Option<String>,
    pub(super) cell: Vec<u8>,
}

impl Example {
    pub(super) fn shown(&self) -> String {
        shorten(&self.cell)
    }

    /// Returns `row N holds "CELL"`.
    pub(super) fn cited(&self) -> String {
        let file = self.file.as_ref().map(|file| format!(" of {file}")).unwrap_or_default();
        format!("row {}{file} holds {}", self.row, self.shown())
    }
}

/// The first sampled cell that meets some condition, if any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct First(Option<Arc<Example>>);

impl First {
    pub(super) fn get(&self) -> Option<&Example> {
        self.0.as_deref()
    }

    pub(super) fn is_some(&self) -> bool {
        self.0.is_some()
    }

    #[inline]
    fn offer(&mut self, sampled: &mut SampledCell<'_>) {
        if self.0.is_none() {
            self.set(sampled);
        }
    }

    #[cold]
    fn set(&mut self, sampled: &mut SampledCell<'_>) {
        let SampledCell { row, text, example } = sampled;
        let cell = || text[..text.len().min(EXAMPLE_BYTES_MAX)].to_vec();
        self.0 =
            Some(Arc::clone(example.get_or_insert_with(|| Arc::new(Example { row: *row, file: None, cell: cell() }))));
    }

    fn merge(&mut self, later: &Self, file: &str) {
        if let (None, Some(later)) = (&self.0, &later.0) {
            self.0 = Some(Arc::new(Example { row: later.row, file: Some(file.to_owned()), cell: later.cell.clone() }));
        }
    }
}

struct SampledCell<'t> {
    row: u64,
    text: &'t [u8],
    /// The cell as an [`Example`]. It is created on first use, and shared by all statistics that refer to the cell.
    example: Option<Arc<Example>>,
}

/// Counts of a column's cells when they are parsed in one number format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NumberTally {
    pub(super) ints: u64,
    /// The number of integers that do not fit in an i64.
    pub(super) long_ints: u64,
    pub(super) floats: u64,
    pub(super) first_text: First,
    /// An example of an integer that a float cannot represent exactly. An integer outside the i64 range is preferred.
    pub(super) inexact: First,
    /// An example of a number that is valid only in this number format.
    pub(super) exclusive: First,
}

impl NumberTally {
    pub(super) fn numbers(&self) -> u64 {
        self.ints + self.long_ints + self.floats
    }

    #[inline(always)]
    fn count(&mut self, kind: NumberKind, cell: &mut SampledCell<'_>) {
        match kind {
            NumberKind::Int => self.ints += 1,
            NumberKind::InexactInt => {
                self.ints += 1;
                self.inexact.offer(cell);
            }
            NumberKind::LongInt => {
                if self.long_ints == 0 {
                    self.inexact = First::default();
                }
                self.long_ints += 1;
                self.inexact.offer(cell);
            }
            NumberKind::Float => self.floats += 1,
            NumberKind::Text => self.first_text.offer(cell),
        }
    }

    fn merge(&mut self, later: &Self, file: &str) {
        if self.long_ints == 0 && later.long_ints > 0 {
            self.inexact = First::default();
        }
        self.ints += later.ints;
        self.long_ints += later.long_ints;
        self.floats += later.floats;
        self.first_text.merge(&later.first_text, file);
        self.inexact.merge(&later.inexact, file);
        self.exclusive.merge(&later.exclusive, file);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NumberKind {
    Int,
    InexactInt,
    LongInt,
    Float,
    Text,
}

impl NumberKind {
    fn new(kind: CellKind, cell: &[u8]) -> Self {
        match kind {
            CellKind::Int if parse_int(cell).is_some_and(|int| int.unsigned_abs() > EXACT_INT_MAX) => Self::InexactInt,
            CellKind::Int => Self::Int,
            CellKind::Float if is_long_int(cell) => Self::LongInt,
            CellKind::Float => Self::Float,
            CellKind::Empty | CellKind::Boolean | CellKind::Text => Self::Text,
        }
    }

    fn in_format(format: NumberFormat, cell: &[u8]) -> Self {
        with_plain_digits(format, cell, |plain| Some(Self::new(classify(plain), plain))).unwrap_or(Self::Text)
    }
}

/// Counts of a column's cells when they are parsed with one order of day and month.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DateTally {
    /// The number of cells that are dates or timestamps, counting only those whose kind is compatible with the earlier
    /// cells.
    pub(super) count: u64,
    pub(super) kind: Option<MomentKind>,
    /// The first text cell that `count` does not include.
    pub(super) first_other: First,
}

impl DateTally {
    /// Counts `count` more cells of this `kind`. Returns false, and counts nothing, if `kind` is `None` or incompatible
    /// with the earlier cells.
    fn add(&mut self, kind: Option<MomentKind>, count: u64) -> bool {
        let Some(both) = kind.and_then(|kind| self.kind.unwrap_or(kind).with(kind)) else { return false };
        (self.kind, self.count) = (Some(both), self.count + count);
        true
    }
}

/// Statistics of a column's sampled cells, from which its type and its number or date format are inferred.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Evidence {
    filled: u64,
    /// The column's spelling according to the manifest of its dataset.
    pub(super) recorded: Option<Spelling>,
    pub(super) booleans: u64,
    /// The number of JSON strings `"NaN"`, `"inf"` and `"-inf"`. They are read as floats if the column's other values
    /// are numbers, and as text otherwise.
    pub(super) float_words: u64,
    pub(super) nested: u64,
    /// The counts when cells are parsed as plain numbers, with a decimal point and no thousands separators.
    pub(super) plain: NumberTally,
    /// The counts when cells are parsed in the format `1,234.5`. They equal `plain` if the user specifies a number
    /// format.
    pub(super) point: NumberTally,
    /// The counts when cells are parsed in the format `1.234,5`, or in the number format that the user specifies.
    pub(super) other: NumberTally,
    /// The number of cells that parse as numbers in the format of `point`, of `other`, or both.
    pub(super) in_either: u64,
    /// Whether the column has floats that the file format stores as numbers, as JSON and spreadsheets do. Such floats
    /// say nothing about which separators the table's text uses.
    pub(super) has_typed_floats: bool,
    /// An example of a number, such as `1.200`, whose value depends on whether the decimal separator is a point or a
    /// comma.
    pub(super) ambiguous: First,
    /// Whether a number with an ambiguous separator ends with a zero, as `1.200` does. The shortest representation of a
    /// float would omit that zero.
    pub(super) has_ambiguous_zero: bool,
    /// The number of integers that contain ordinary spaces. Such cells may be telephone numbers.
    pub(super) spaced: u64,
    /// The number of plain numbers that are quoted in CSV, or stored as text cells in a spreadsheet.
    pub(super) quoted: u64,
    /// The number of text cells that `number()` can convert: JSON strings of digits, amounts of money and percentages.
    pub(super) convertible: u64,
    /// The number of cells that are digits with a leading `0` or `+`, such as `007`. If there are any, the column's
    /// other numbers are treated as codes too, and not as quantities.
    pub(super) codes: u64,
    /// The counts when dates are parsed with the day first, and with the month first. If the user specifies an order,
    /// both entries use that order.
    pub(super) dates: [DateTally; 2],
    /// The number of dates and timestamps in ISO 8601 format, with or without an offset.
    pub(super) iso_moments: u64,
    /// The number of dates and timestamps of any kind, in either order of day and month.
    pub(super) moments: u64,
    /// An example of a date or timestamp that is not in ISO 8601 format.
    pub(super) written: First,
    /// Whether the value of some date depends on whether the day or the month comes first.
    pub(super) needs_order: bool,
    pub(super) has_short_years: bool,
    /// Whether some timestamp ends with a non-zero UTC offset.
    pub(super) has_offsets: bool,
    /// Whether some text cell has leading or trailing blanks.
    has_blanks: bool,
    /// Whether leading and trailing blanks are padding, and are removed from text cells.
    pub(super) trims: bool,
    /// An example of two cells with the same value but different text, such as `1.1` and `1.10`, formatted for a
    /// message.
    pub(super) twins: Option<Box<str>>,
    /// Statistics of the cells that can be parsed as floats, including codes such as `007` and JSON strings of digits.
    pub(super) numerals: Numerals,
    /// The tally of times of day, such as `9:05`.
    pub(super) clock_times: ClockTimes,
    /// Whether some cell has a comma that must be a decimal comma. `1,2` does not qualify, because it may be a list of
    /// two integers.
    pub(super) proves_decimal_comma: bool,
    /// Whether the file has rows after the sampled ones.
    pub(super) is_partial: bool,
    /// Whether a column of integers gets the type float, provided that floats represent all of the integers exactly.
    pub(super) prefers_float: bool,
}

/// Statistics on the notation of a column's numeric cells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Numerals {
    pub(super) count: u64,
    /// The least and the greatest number of bytes before the decimal point.
    pub(super) widths: Option<(usize, usize)>,
    /// Whether some number contains a minus sign or an exponent.
    is_irregular: bool,
    /// Whether some number has a trailing zero after the decimal point, as `1.50` does. A float would lose that zero.
    pub(super) has_trailing_zero: bool,
}

impl Numerals {
    fn add(&mut self, text: &[u8]) {
        let width = text.iter().position(|byte| *byte == b'.').unwrap_or(text.len());
        self.merge(Self {
            count: 1,
            widths: Some((width, width)),
            is_irregular: text.iter().any(|byte| matches!(byte, b'-' | b'e' | b'E')),
            has_trailing_zero: width < text.len() && text.ends_with(b"0"),
        });
    }

    #[inline]
    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.widths = self.widths.into_iter().chain(other.widths).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        self.is_irregular |= other.is_irregular;
        self.has_trailing_zero |= other.has_trailing_zero;
    }

    /// Returns whether sorting the numbers as text gives the same order as sorting them by value.
    pub(super) fn sort_as_text(&self) -> bool {
        !self.is_irregular && self.widths.is_none_or(|(least, greatest)| least == greatest)
    }
}

/// The normalised value of a cell, used to find cells that have the same value but different text.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum TwinKey {
    Int(i64),
    FloatBits(u64),
    Text(Vec<u8>),
}

/// Returns whether a timestamp's UTC offset is zero.
fn is_utc(time: &[u8]) -> bool {
    let sign = time.iter().rposition(|byte| b"+-".contains(byte));
    time.last().is_some_and(u8::is_ascii_alphabetic)
        || sign.is_some_and(|sign| time[sign + 1..].iter().all(|byte| b"0:".contains(byte)))
}

impl Evidence {
    /// Returns the number format that the user or a manifest specifies.
    pub(super) fn given_numbers(&self, rules: &InferRules) -> Option<NumberFormat> {
        rules.numbers.or_else(|| self.recorded?.numbers)
    }

    /// Returns the date order that the user or a manifest specifies.
    pub(super) fn given_order(&self, rules: &InferRules) -> Option<DateOrder> {
        rules.date_order.or_else(|| needed_order(self.recorded?))
    }

    pub(super) fn filled(&self) -> u64 {
        self.filled
    }

    pub(super) fn csv(&mut self, text: &[u8], is_quoted: bool, row: u64, rules: &InferRules) {
        if self.add_plain_number(text, is_quoted || !rules.is_sheet, row, rules) {
            self.quoted += u64::from(is_quoted);
        } else {
            self.any_csv(text, is_quoted, row, rules);
        }
    }

    /// A fast path for [`Self::add`], which reads a number such as `-12` or `0.5` in one pass. `is_spelled` applies
    /// to floats. Returns whether the cell was added.
    #[inline(always)]
    fn add_plain_number(&mut self, text: &[u8], is_spelled: bool, row: u64, rules: &InferRules) -> bool {
        use NumberKind::{Float, Int, Text};
        let unsigned = text.strip_prefix(b"-").unwrap_or(text);
        let (whole, rest) = unsigned.split_at(unsigned.iter().take_while(|byte| byte.is_ascii_digit()).count());
        if whole.len() > f64::DIGITS as usize || matches!(whole, [] | [b'0', _, ..]) || text == b"-0" {
            return false;
        }
        let cell = &mut SampledCell { row, text, example: None };
        match rest {
            [] => self.count(CellKind::Int, [Int; 3], cell),
            [b'.', places @ ..]
                if !places.is_empty()
                    && places.iter().all(u8::is_ascii_digit)
                    && self.given_numbers(rules).is_none() =>
            {
                self.has_typed_floats |= !is_spelled;
                let may_be_thousands = is_spelled && places.len() == 3 && whole.len() <= 3 && whole != b"0";
                self.count(CellKind::Float, [Float, Float, if may_be_thousands { Int } else { Text }], cell);
            }
            _ => return false,
        }
        let width = text.len() - rest.len();
        self.filled += 1;
        self.numerals.merge(Numerals {
            count: 1,
            widths: Some((width, width)),
            is_irregular: unsigned.len() < text.len(),
            has_trailing_zero: rest.ends_with(b"0"),
        });
        true
    }

    fn any_csv(&mut self, text: &[u8], is_quoted: bool, row: u64, rules: &InferRules) {
        let kind = classify(text);
        self.quoted += u64::from(is_quoted && matches!(kind, CellKind::Int | CellKind::Float));
        // A spreadsheet stores numeric cells as numbers, so their decimal points say nothing about the table's number
        // format.
        let is_spelled = match kind {
            CellKind::Float => is_quoted || !rules.is_sheet,
            CellKind::Text => !trim(text)[0].is_ascii_alphabetic(),
            CellKind::Empty | CellKind::Boolean | CellKind::Int => false,
        };
        self.add(kind, is_spelled, &mut SampledCell { row, text, example: None }, rules);
    }

    pub(super) fn json(&mut self, json: &str, row: u64, rules: &InferRules) {
        let cell = |text| SampledCell { row, text, example: None };
        match json.as_bytes() {
            b"null" => {}
            b"\"NaN\"" | b"\"inf\"" | b"\"-inf\"" => {
                (self.filled, self.float_words) = (self.filled + 1, self.float_words + 1);
            }
            [b'{' | b'[', ..] => (self.filled, self.nested) = (self.filled + 1, self.nested + 1),
            [b'"', text @ .., b'"'] => {
                // Some JSON writers escape the slashes in a date as `\/`, so unescape them.
                let unescaped = json.contains("\\/").then(|| json[1..json.len() - 1].replace("\\/", "/"));
                let text = unescaped.as_ref().map_or(text, String::as_bytes);
                self.convertible += u64::from(matches!(classify(text), CellKind::Int | CellKind::Float));
                self.add(CellKind::Text, false, &mut SampledCell { row, text, example: None }, rules);
            }
            token if self.add_plain_number(token, false, row, rules) => {}
            token => self.add(classify(token), false, &mut cell(token), rules),
        }
    }

    fn add(&mut self, kind: CellKind, mut is_spelled: bool, cell: &mut SampledCell<'_>, rules: &InferRules) {
        self.filled += u64::from(kind != CellKind::Empty);
        match kind {
            CellKind::Empty => return,
            CellKind::Boolean => return self.booleans += 1,
            CellKind::Text => {
                let iso = MomentKind::from_cell(cell.text);
                // An ISO 8601 date is not a number in any format.
                is_spelled &= iso.is_none();
                self.add_text(cell, iso, rules);
            }
            CellKind::Int | CellKind::Float => self.numerals.add(trim(cell.text)),
        }
        let plain = NumberKind::new(kind, cell.text);
        let (point, other) = match self.given_numbers(rules) {
            _ if !is_spelled && kind == CellKind::Float => (plain, NumberKind::Text),
            _ if !is_spelled => (plain, plain),
            Some(given) => (plain, NumberKind::in_format(given, cell.text)),
            None if plain == NumberKind::Float && has_evident_point(cell.text) => (plain, NumberKind::Text),
            None => (
                NumberKind::in_format(NumberFormat::POINT, cell.text),
                NumberKind::in_format(NumberFormat::COMMA, cell.text),
            ),
        };
        self.has_typed_floats |= !is_spelled && kind == CellKind::Float;
        self.count(kind, [plain, point, other], cell);
    }

    /// Counts a cell in the tally of each number format.
    #[inline(always)]
    fn count(&mut self, kind: CellKind, [plain, point, other]: [NumberKind; 3], cell: &mut SampledCell<'_>) {
        self.in_either += u64::from(point != NumberKind::Text || other != NumberKind::Text);
        self.plain.count(plain, cell);
        self.point.count(point, cell);
        self.other.count(other, cell);
        match (point, other) {
            (NumberKind::Text, NumberKind::Text) => {}
            (_, NumberKind::Text) => self.point.exclusive.offer(cell),
            (NumberKind::Text, _) => {
                self.other.exclusive.offer(cell);
                self.proves_decimal_comma |= !may_be_list(trim(cell.text));
            }
            _ if point != other => {
                self.ambiguous.offer(cell);
                self.has_ambiguous_zero |= trim(cell.text).ends_with(b"0");
            }
            _ => self.spaced += u64::from(kind == CellKind::Text && trim(cell.text).contains(&b' ')),
        }
    }

    fn add_text(&mut self, cell: &mut SampledCell<'_>, iso: Option<MomentKind>, rules: &InferRules) {
        let text = trim(cell.text);
        self.has_blanks |= text.len() < cell.text.len();
        if iso.is_none() {
            self.codes += u64::from(
                matches!(text, [b'0' | b'+', rest @ ..] if !rest.is_empty() && rest.iter().all(u8::is_ascii_digit)),
            );
            self.convertible += u64::from(is_amount(text));
            if text.last().is_some_and(u8::is_ascii_digit) && parse_float(text).is_some() {
                self.numerals.add(text);
            }
            self.clock_times.add(text);
        }
        self.iso_moments += u64::from(iso.is_some());
        let written = if iso.is_none() { WrittenMoment::parse(text) } else { None };
        let kind = iso.or(written.map(|moment| moment.kind));
        self.has_offsets |= kind == Some(MomentKind::Absolute) && !is_utc(text);
        let (given_order, mut is_moment) = (self.given_order(rules), iso.is_some());
        for (tally, order) in self.dates.iter_mut().zip([DateOrder::Dmy, DateOrder::Mdy]) {
            let written = written.filter(|moment| moment.microseconds(given_order.unwrap_or(order)).is_some());
            if let Some(moment) = written {
                is_moment = true;
                self.written.offer(cell);
                self.needs_order |= moment.needs_order();
                self.has_short_years |= moment.has_short_year();
            }
            if !tally.add(iso.or(written.map(|moment| moment.kind)), 1) {
                tally.first_other.offer(cell);
            }
        }
        self.moments += u64::from(is_moment);
    }

    /// Merges in the statistics of the same column from a later file, whose name is `file`.
    pub(super) fn merge(&mut self, later: &Self, file: &str) {
        self.filled += later.filled;
        self.recorded = self.recorded.or(later.recorded);
        self.booleans += later.booleans;
        self.float_words += later.float_words;
        self.nested += later.nested;
        self.plain.merge(&later.plain, file);
        self.point.merge(&later.point, file);
        self.other.merge(&later.other, file);
        self.ambiguous.merge(&later.ambiguous, file);
        self.has_ambiguous_zero |= later.has_ambiguous_zero;
        self.in_either += later.in_either;
        self.has_typed_floats |= later.has_typed_floats;
        self.spaced += later.spaced;
        self.quoted += later.quoted;
        self.convertible += later.convertible;
        self.codes += later.codes;
        for (own, other) in self.dates.iter_mut().zip(&later.dates) {
            own.first_other.merge(&other.first_other, file);
            if other.count > 0 && !own.add(other.kind, other.count) {
                own.first_other.merge(&later.plain.first_text, file);
            }
        }
        self.iso_moments += later.iso_moments;
        self.moments += later.moments;
        self.written.merge(&later.written, file);
        self.needs_order |= later.needs_order;
        self.has_short_years |= later.has_short_years;
        self.has_offsets |= later.has_offsets;
        self.trims |= later.trims;
        self.numerals.merge(later.numerals);
        self.clock_times.merge(later.clock_times);
        self.proves_decimal_comma |= later.proves_decimal_comma;
        self.is_partial |= later.is_partial;
        self.prefers_float |= later.prefers_float;
        self.twins = self.twins.take().or_else(|| later.twins.clone());
    }

    /// Returns the column's type under this tally's number format: numeric, boolean, or else string.
    pub(super) fn type_under(&self, tally: &NumberTally) -> ColumnType {
        let (numbers, floats) = (tally.numbers(), tally.floats + self.float_words);
        if numbers == 0 || numbers + self.float_words < self.filled {
            return if self.booleans == self.filled.max(1) { ColumnType::Boolean } else { ColumnType::String };
        }
        match (floats, tally.ints) {
            (1.., _) => ColumnType::Float,
            (0, 1..) if self.prefers_float && !tally.inexact.is_some() => ColumnType::Float,
            // Integers may be ids, so they are never rounded to floats implicitly. An integer outside the i64 range
            // fails its row. If all integers are outside that range, the column is a string.
            (0, 1..) => ColumnType::Int,
            (0, 0) => ColumnType::String,
        }
    }

    /// Returns whether a column is mostly of one type, given that `count` cells have that type. That is so if they are
    /// at least half of the cells, or if `other`, the first cell of another type, is a placeholder such as `NA`.
    pub(super) fn mostly(&self, count: u64, other: &First) -> bool {
        count > 0 && (2 * count >= self.filled || other.get().is_some_and(|other| is_null_word(&other.cell)))
    }

    pub(super) fn is_numeric(&self) -> bool {
        self.plain.numbers() == self.filled
    }

    pub(super) fn may_have_twins(&self) -> bool {
        if self.is_numeric() { self.quoted > 0 && self.plain.floats > 0 } else { self.has_blanks && !self.trims }
    }

    pub(super) fn twin_key(&self, text: &[u8]) -> Option<TwinKey> {
        if !self.is_numeric() {
            return Some(trim(text)).filter(|text| !text.is_empty()).map(|text| TwinKey::Text(text.to_vec()));
        }
        match parse_int(text).filter(|int| int.unsigned_abs() > EXACT_INT_MAX) {
            Some(int) => Some(TwinKey::Int(int)),
            None => parse_float(text).map(|float| TwinKey::FloatBits(float.to_bits())),
        }
    }
}

/// Returns whether a plain float has a point that cannot separate thousands, because it is not followed by three bytes.
fn has_evident_point(float: &[u8]) -> bool {
    trim(float).iter().rev().position(|byte| *byte == b'.').is_some_and(|after| after != 3)
}

/// Returns whether a text is a comma-separated list of positive integers.
fn may_be_list(text: &[u8]) -> bool {
    text.split(|byte| *byte == b',').all(|part| parse_int(part).is_some_and(|number| number > 0))
}

/// Returns whether a text is a number with a currency sign, a percent sign, or a negative in accounting notation, such
/// as `(5)` or `5-`.
fn is_amount(text: &[u8]) -> bool {
    const SIGNS: [char; 9] = ['$', '€', '£', '¥', '₹', '%', '(', ')', '-'];
    let is_word = text.first().is_none_or(u8::is_ascii_alphabetic);
    if is_word {
        return false;
    }
    let Ok(text) = str::from_utf8(text) else { return false };
    let digits = text.trim_matches(|c: char| SIGNS.contains(&c) || c.is_whitespace());
    let is_number = |format| with_plain_digits(format, digits.as_bytes(), parse_float).is_some();
    digits != text.trim_start_matches('-') && (is_number(NumberFormat::POINT) || is_number(NumberFormat::COMMA))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_numbers_give_the_evidence_of_the_general_path() {
        let wholes = ["", "0", "00", "07", "7", "120", "1234", "999999999999999", "9007199254740993"];
        let long = format!(".{}", "1".repeat(400));
        let ends = ["", ".", ".0", ".25", ".000", ".125", ".1250", &long, ".1.2", ".5e3", ",5", " "];
        for (is_sheet, numbers) in [(false, None), (true, None), (false, Some(NumberFormat::COMMA))] {
            let rules = InferRules { is_sheet, numbers, ..InferRules::default() };
            for (sign, is_quoted) in [("", false), ("", true), ("-", false), ("+", false)] {
                for text in wholes.iter().flat_map(|whole| ends.map(|end| format!("{sign}{whole}{end}"))) {
                    let (mut quick, mut general) = (Evidence::default(), Evidence::default());
                    quick.csv(text.as_bytes(), is_quoted, 1, &rules);
                    general.any_csv(text.as_bytes(), is_quoted, 1, &rules);
                    assert_eq!(quick, general, "{text}");
                }
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn unambiguous_decimal_point_matches_only_one_number_format(
            text in r" ?-?(0|[1-9][0-9]{0,4})?\.[0-9]{0,7}(e-?[0-9])? ?",
        ) {
            let text = text.as_bytes();
            if classify(text) == CellKind::Float && has_evident_point(text) {
                assert!(NumberKind::in_format(NumberFormat::POINT, text) == NumberKind::Float);
                assert!(NumberKind::in_format(NumberFormat::COMMA, text) == NumberKind::Text);
            }
        }
    }
}
