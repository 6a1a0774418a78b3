//! Warnings about notation that is valid here, but means something else in spreadsheets, SQL, Python or everyday
//! writing.
//!
//! These warnings depend on spelling and spacing, so they are found in the tokens. Warnings that depend on types are
//! in [`types`](super::types).

use super::error::echo;
use super::functions::{self, Arguments};
use super::lowering::Lowering;
use super::parse::Formula;
use super::reading::WrittenForm;
use super::scan::{FormulaToken, Kind};
use std::ops::RangeInclusive;

/// The range of years in which `a-b-c` is reported as a likely date.
const YEARS: RangeInclusive<u32> = 1900..=2199;

/// Returns the warnings about a formula and the user-defined functions that it calls.
pub(super) fn notes<'a>(
    formula: &'a Formula,
    is_variable: &'a dyn Fn(&str) -> bool,
) -> impl Iterator<Item = String> + 'a {
    let bodies = formula.definitions().bodies_called_by(formula.given_tokens());
    let body_notes = bodies.flat_map(|body| {
        let is_parameter = |word: &str| body.parameters.iter().any(|own| own == word);
        let notes = notes_of(&body.text, &body.tokens, &body.spelling, &is_parameter);
        notes.into_iter().map(|note| format!("in the function {}: {note}", echo(&body.name)))
    });
    notes_of(formula.text(), formula.given_tokens(), formula.spelling(), is_variable).into_iter().chain(body_notes)
}

fn notes_of(
    text: &str,
    tokens: &[FormulaToken],
    spelling: &WrittenForm,
    is_variable: &dyn Fn(&str) -> bool,
) -> Vec<String> {
    match &spelling.respelled {
        Some(own) => [own.warnings.clone(), Source { text, tokens: &own.written }.notes(is_variable)].concat(),
        None => Source { text, tokens }.notes(is_variable),
    }
}

/// Returns whether the formula has a `//` comment that the user may have meant as floor division. Without
/// `has_variables`, a word in the comment is not taken for a divisor.
pub(super) fn has_floor_division(formula: &Formula, has_variables: bool) -> bool {
    let source = Source { text: formula.text(), tokens: formula.given_tokens() };
    (0..source.tokens.len()).any(|at| source.floor_division(at, &|_| has_variables).is_some())
}

fn is_name_letter(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '.' | ':')
}

/// The text of a formula with its tokens. The methods identify a token by its index.
struct Source<'a> {
    text: &'a str,
    tokens: &'a [FormulaToken],
}

/// One level of nesting: the whole text, or the contents of a pair of parentheses.
#[derive(Default)]
struct Level {
    /// The index of the opening parenthesis.
    open: Option<usize>,
    commas: Vec<usize>,
    /// The index of the first token of the current statement.
    statement: usize,
}

impl Source<'_> {
    /// Returns at most one warning of each kind.
    fn notes(&self, is_variable: &dyn Fn(&str) -> bool) -> Vec<String> {
        let first = |check: &dyn Fn(usize) -> Option<String>| (0..self.tokens.len()).find_map(check);
        let (semicolon, comma) = self.separators();
        let notes = [
            first(&|at| self.floor_division(at, is_variable)),
            semicolon,
            comma,
            first(&|at| self.percent(at)),
            first(&|at| self.date(at)),
            first(&|at| self.operator(at)),
        ];
        notes.into_iter().flatten().collect()
    }

    fn kind(&self, at: usize) -> Option<Kind> {
        self.tokens.get(at).map(|token| token.kind)
    }

    fn spelling(&self, at: usize) -> &str {
        self.span(at, at)
    }

    fn span(&self, first: usize, last: usize) -> &str {
        let ends = self.tokens.get(first).zip(self.tokens.get(last));
        ends.and_then(|(first, last)| self.text.get(first.start..last.end)).unwrap_or_default()
    }

    /// Returns whether a token is directly adjacent to the next one.
    fn touches_next(&self, at: usize) -> bool {
        self.tokens.get(at).zip(self.tokens.get(at + 1)).is_some_and(|(token, next)| token.end == next.start)
    }

    /// Returns the spelling of a literal that has only decimal digits.
    fn digits(&self, at: usize) -> Option<&str> {
        let is_digits = |text: &&str| text.bytes().all(|byte| byte.is_ascii_digit());
        (self.kind(at) == Some(Kind::Literal)).then(|| self.spelling(at)).filter(is_digits)
    }

    /// Warns about `a // b`, which looks like floor division but starts a comment. The warning applies if the comment
    /// follows a value on the same line, and its text starts with something that could be a divisor.
    fn floor_division(&self, at: usize, is_variable: &dyn Fn(&str) -> bool) -> Option<String> {
        let token = self.tokens.get(at).filter(|token| token.kind.ends_value())?;
        let end = self.tokens.get(at + 1).map_or(self.text.len(), |next| next.start);
        let line = self.text.get(token.end..end)?.lines().next()?;
        let comment = line.trim_start().strip_prefix("//")?.trim_start_matches([' ', '\t', '=']);
        let operand = comment.strip_prefix('-').unwrap_or(comment);
        let (word, rest) = operand.split_at(operand.find(|letter| !is_name_letter(letter)).unwrap_or(operand.len()));
        let is_prose = rest.trim_start().starts_with(char::is_alphabetic);
        let is_divisor = match word {
            "" => rest.starts_with(['(', '`']),
            _ if word.trim_start_matches('.').starts_with(|first: char| first.is_ascii_digit()) => true,
            _ if rest.starts_with('(') => true,
            _ => !is_prose && (is_variable(word) || functions::constant(word).is_some()),
        };
        is_divisor.then(|| {
            "// begins a comment: write floor_div(a, b) for the whole part of a quotient, or /* .. */ for a comment"
                .into()
        })
    }

    /// Returns the warnings about the first misused semicolon and the first misused comma.
    fn separators(&self) -> (Option<String>, Option<String>) {
        let (mut semicolon, mut comma) = (None, None);
        let mut levels = vec![Level::default()];
        let mut last_assignment = None;
        for (at, token) in self.tokens.iter().enumerate() {
            let Some(level) = levels.last_mut() else { break };
            match token.kind {
                Kind::Open => levels.push(Level { open: Some(at), commas: Vec::new(), statement: at + 1 }),
                Kind::Close => {
                    comma = comma.or_else(|| self.commas(level));
                    levels.pop();
                }
                Kind::Comma if self.spelling(at) == "," => level.commas.push(at),
                Kind::Semicolon => {
                    let assigns = last_assignment.is_some_and(|assignment| assignment >= level.statement);
                    // Skip a semicolon at the end of the formula, because another warning covers that case.
                    if !assigns && at > level.statement && at + 1 < self.tokens.len() {
                        semicolon.get_or_insert(match level.open {
                            Some(_) => "; discards the value before it: separate arguments with a comma",
                            None => {
                                "; discards the value before it: remove that value, or join the two with an operator"
                            }
                        });
                    }
                    level.statement = at + 1;
                }
                kind if kind.is_assignment() => last_assignment = Some(at),
                _ => {}
            }
        }
        (semicolon.map(String::from), comma.or_else(|| self.commas(levels.first()?)))
    }

    /// Whether a comma has digits directly on both sides.
    fn is_within_digits(&self, comma: usize) -> bool {
        let is_number = |at: usize| {
            self.kind(at) == Some(Kind::Literal) && self.spelling(at).starts_with(|first: char| first.is_ascii_digit())
        };
        comma > 0 && (comma - 1..=comma).all(|at| self.touches_next(at)) && is_number(comma - 1) && is_number(comma + 1)
    }

    /// Warns about a comma that seems to be a thousands separator (`1,000`) or a decimal comma (`1,19`). Argument lists
    /// without spaces, such as `clamp(x,0,255)`, look the same, so digits on both sides of a comma are not enough for a
    /// warning.
    fn commas(&self, level: &Level) -> Option<String> {
        let name = level.open.and_then(|open| self.tokens.get(open.checked_sub(1)?));
        let name = name.filter(|name| name.kind == Kind::Function);
        let function = name.and_then(|name| functions::find(&name.name));
        // Only tuples and variadic functions accept an accidental extra element. In a function of fixed arity, an extra
        // argument is already an error.
        let is_list = name.is_none() || function.is_some_and(|info| matches!(info.arguments, Arguments::AtLeast(_)));
        let is_spaced_list = is_list && level.commas.iter().any(|comma| !self.touches_next(*comma));
        let rounds = function.is_some_and(|info| matches!(info.lowering, Lowering::Round | Lowering::RoundEven));
        level.commas.iter().copied().filter(|comma| self.is_within_digits(*comma)).find_map(|comma| {
            let (left, right) = (self.spelling(comma - 1), self.spelling(comma + 1));
            let whole = right.split('.').next().unwrap_or_default();
            // A leading zero after the comma, as in `1,05`, suggests that both sides are one number. The exception is
            // `date(2024,03,01)`, whose arguments are zero-padded.
            let is_padded = whole.len() > 1
                && whole.starts_with('0')
                && function.is_none_or(|info| info.lowering != Lowering::Date);
            let is_outside = level.open.is_none();
            let is_int = self.digits(comma - 1).is_some();
            if is_int && left.len() <= 3 && left != "0" && whole.len() == 3 {
                let is_misread = is_outside || is_padded || is_spaced_list || self.is_neutral(comma - 1) || rounds;
                return is_misread.then(|| {
                    let right = echo(right);
                    format!("a comma separates values, also between digits: write {left}{right} for {left},{right}")
                });
            }
            let is_grouped = left.split_once('.').is_some_and(|(high, low)| high.len() <= 3 && low.len() == 3);
            self.digits(comma + 1)?;
            // A call of `round` is suspicious if it would have no effect: if it rounds an int literal, or rounds to
            // more than the 15 digits of a float.
            let is_idle_round = rounds
                && is_int
                && (level.open == comma.checked_sub(2)
                    || right.parse().map_or(true, |places: u32| places > f64::DIGITS));
            let is_alone = is_outside && level.commas.len() == 1;
            let is_misread = is_padded || is_alone || is_spaced_list || is_idle_round || self.is_neutral(comma - 1);
            ((is_int || is_grouped && (is_alone || is_padded)) && is_misread).then(|| {
                let (number, left, right) = (echo(&left.replace('.', "")), echo(left), echo(right));
                format!(
                    "a comma separates values, also between digits: write {number}.{right} for one number, or {left}, \
                     {right} for two"
                )
            })
        })
    }

    /// Returns whether the token at `at` is a literal 0 or 1 that makes the preceding operator pointless, as in `x * 1`
    /// and `x + 0`.
    fn is_neutral(&self, at: usize) -> bool {
        let operator = at.checked_sub(1).and_then(|before| self.kind(before));
        matches!(
            (operator, self.spelling(at)),
            (Some(Kind::Star | Kind::Slash | Kind::Hat), "0" | "1")
                | (Some(Kind::Plus | Kind::Minus | Kind::Negate), "0")
        )
    }

    /// Warns about a `%` that looks like a percent sign but is the remainder operator, as in `15% - 20` and
    /// `15% (a + b)`.
    fn percent(&self, at: usize) -> Option<String> {
        if self.kind(at) != Some(Kind::Percent) {
            return None;
        }
        let before = at.checked_sub(1)?;
        let is_number = self.kind(before) == Some(Kind::Literal);
        let is_suffix = self.touches_next(before) && !self.touches_next(at);
        let is_misread = match self.kind(at + 1)? {
            Kind::Negate => is_suffix || !self.touches_next(at + 1) || is_number && self.touches_next(before),
            Kind::Literal => false,
            _ => is_number && is_suffix,
        };
        is_misread.then(|| {
            "% is the remainder of a division: write 0.15 for 15%, or a space on both sides of % for a remainder, as in \
             7 % -3"
                .into()
        })
    }

    /// Warns about an unquoted date that is parsed as arithmetic, such as `2024-03-01`, `2024/03/01`, `01/03/2024` or
    /// `2024-03`.
    fn date(&self, at: usize) -> Option<String> {
        let separator = self.kind(at + 1).filter(|kind| matches!(kind, Kind::Minus | Kind::Slash))?;
        let part = |index: usize| {
            let own = at + 2 * index;
            let is_joined = index == 0
                || self.kind(own - 1) == Some(separator) && self.touches_next(own - 2) && self.touches_next(own - 1);
            if is_joined { self.digits(own) } else { None }
        };
        let is_in = |text: &str, range: RangeInclusive<u32>| text.parse().is_ok_and(|number| range.contains(&number));
        let is_year = |text: &str| is_in(text, YEARS);
        let is_month = |text: &str| is_in(text, 1..=12);
        let is_day = |text: &str| is_in(text, 1..=31);
        let is_padded = |text: &str| text.len() == 2 && text.starts_with('0');
        let (first, second) = (part(0)?, part(1)?);
        let (example, last) = match part(2) {
            Some(day) if is_year(first) && is_month(second) && is_day(day) => {
                (format!("{first}-{second:0>2}-{day:0>2}"), at + 4)
            }
            Some(year)
                if is_day(first)
                    && is_day(second)
                    && (is_month(first) || is_month(second))
                    && (is_year(year) || year.len() == 2 && (is_padded(first) || is_padded(second))) =>
            {
                ("YYYY-MM-DD".into(), at + 4)
            }
            None if is_year(first) && is_month(second) && is_padded(second) => (format!("{first}-{second}-01"), at + 2),
            _ => return None,
        };
        Some(format!("{} is arithmetic, not a date: write date(\"{}\")", echo(self.span(at, last)), echo(&example)))
    }

    /// Warns about `a -- comment`, `x^1/3` and `x == nan`.
    fn operator(&self, at: usize) -> Option<String> {
        let is_nan = |at: usize| self.kind(at) == Some(Kind::Literal) && self.spelling(at).eq_ignore_ascii_case("nan");
        let note = match (self.kind(at)?, self.kind(at + 1)?) {
            (Kind::Minus, Kind::Negate) if self.touches_next(at) && !self.touches_next(at + 1) => {
                "-- subtracts a negated value: write // for a comment, or + to add"
            }
            (Kind::Hat, Kind::Literal)
                if self.spelling(at + 1) == "1"
                    && self.kind(at + 2) == Some(Kind::Slash)
                    && self.touches_next(at + 1) =>
            {
                "^ binds tighter than /: write x ^ (1.0 / 3) for a root"
            }
            (Kind::Equal | Kind::NotEqual, _) if is_nan(at + 1) || at.checked_sub(1).is_some_and(is_nan) => {
                "nothing is equal to nan, not even nan: write is_nan(..)"
            }
            _ => return None,
        };
        Some(note.into())
    }
}
