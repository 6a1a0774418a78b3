//! Tokenises a formula with the signs, quotes and literals of other languages.
//!
//! A sign without a standard kind, such as `?`, and a word such as `and` are tokens of the kind [`Kind::Name`]. Their
//! position decides what they mean.

use super::detect::is_ambiguous;
use super::operators::is_operator_word;
use super::{FunctionKind, Vocabulary};
use crate::error::{ErrorCode, FormulaError};
use crate::limits;
use crate::scan::{self, FormulaToken, Kind, NULL};
use quipu_kernel::syntax::{VARIABLE_BYTES_MAX, is_identifier, is_name_char, is_other_sign, leading_string};
use quipu_spec::evaluation::FormulaLimits;
use std::collections::HashSet;

/// The operator symbols that have a standard equivalent. A symbol is listed before any of its prefixes.
const SYNONYMS: [(&str, Kind, &str); 12] = [
    ("===", Kind::Equal, "=="),
    ("!==", Kind::NotEqual, "!="),
    ("<>", Kind::NotEqual, "!="),
    ("≠", Kind::NotEqual, "!="),
    ("≤", Kind::LessEqual, "<="),
    ("≥", Kind::GreaterEqual, ">="),
    ("**", Kind::Hat, "^"),
    ("×", Kind::Star, "*"),
    ("÷", Kind::Slash, "/"),
    ("−", Kind::Minus, "-"),
    ("[", Kind::Open, "("),
    ("{", Kind::Open, "("),
];

/// The operator symbols without a standard equivalent, apart from `&` and `|`.
const SIGNS: [&str; 13] = ["<=>", "<<", ">>", "=>", "=<", "> =", "< =", "= =", "=~", "!~", "??", "?:", "?"];

/// Returns whether a token of the kind [`Kind::Name`] is an operator symbol.
pub(super) fn is_sign(name: &str) -> bool {
    SIGNS.contains(&name) || matches!(name, "&" | "|" | ":")
}

/// Returns the literal that a word such as `TRUE` or `None` stands for.
pub(super) fn literal_for(word: &str) -> Option<&'static str> {
    let literal = ["true", "false", NULL].into_iter().find(|literal| literal.eq_ignore_ascii_case(word));
    literal.or((word == "None").then_some(NULL))
}

/// Returns whether a formula begins with `=`, as in a spreadsheet.
pub fn is_spreadsheet(text: &str) -> bool {
    text.trim_start().strip_prefix('=').is_some_and(|rest| !rest.starts_with('='))
}

/// Tokenises a formula in any spelling, without knowing its variables and functions. Returns no tokens on an error.
pub(super) fn tokens_without_context(text: &str, limits: &FormulaLimits) -> Vec<FormulaToken> {
    let standard = scan::scan(text, limits);
    let has_sign = |token: &FormulaToken| token.name.contains(|c| is_other_sign(c) && !matches!(c, '[' | ']' | ':'));
    let has_list = |token: &FormulaToken| token.name.starts_with('[');
    if standard.as_ref().is_ok_and(|tokens| !tokens.iter().any(|token| has_sign(token) || has_list(token))) {
        return standard.unwrap_or_default();
    }
    let vocabulary =
        Vocabulary { function: &|_| None, is_variable: &|_| false, calls: &HashSet::new(), is_condition: false };
    lex(text, 0, vocabulary, limits).or(standard).unwrap_or_default()
}

struct Lexer<'a> {
    text: &'a str,
    at: usize,
    vocabulary: Vocabulary<'a>,
    is_spreadsheet: bool,
    tokens: Vec<FormulaToken>,
    /// For each open bracket or brace, whether it begins an index.
    brackets: Vec<bool>,
    /// The number of `?` operators that still need their `:`. While it is 0, `:` is an ordinary character of a name.
    questions: usize,
    /// The offset of the last `:`. After it, `?` is an ordinary character of a name.
    last_colon: usize,
    has_loop: bool,
}

/// Tokenises `text` from the offset `begin`, without a leading `=`.
pub(super) fn lex(
    text: &str,
    begin: usize,
    vocabulary: Vocabulary<'_>,
    limits: &FormulaLimits,
) -> Result<Vec<FormulaToken>, FormulaError> {
    limits::check_bytes(limits, text)?;
    let is_spreadsheet = is_spreadsheet(&text[begin..]);
    let mut lexer = Lexer {
        text,
        at: text.len() - text[begin..].trim_start().len() + usize::from(is_spreadsheet),
        vocabulary,
        is_spreadsheet,
        tokens: Vec::new(),
        brackets: Vec::new(),
        questions: 0,
        last_colon: text.rfind(':').unwrap_or(0),
        has_loop: false,
    };
    while let Some(first) = lexer.rest().chars().next() {
        lexer.step(first)?;
        if let Some(token) = lexer.tokens.get(limits.tokens_max) {
            return Err(scan::too_many_tokens(text, token.start, limits));
        }
    }
    Ok(lexer.tokens)
}

impl<'a> Lexer<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn push(&mut self, kind: Kind, bytes: usize, name: &str) {
        self.tokens.push(FormulaToken { kind, start: self.at, end: self.at + bytes, name: name.into(), inside: None });
        self.at += bytes;
    }

    fn step(&mut self, first: char) -> Result<(), FormulaError> {
        let rest = self.rest();
        if first.is_whitespace() {
            self.at += first.len_utf8();
        } else if first.is_control() {
            return Err(scan::control_character(self.text, self.at, first));
        } else if rest.starts_with("//") || rest.starts_with("/*") {
            self.at = scan::comment_end(self.text, self.at)?;
        } else if let Some(name) = self.variable() {
            self.push(Kind::Name, name.len(), name);
        } else if let Some((name, bytes)) = self.column_in_brackets() {
            let is_plain = is_identifier(name) && !is_ambiguous(name);
            self.push(Kind::Name, bytes, &if is_plain { name.into() } else { scan::escaped_name(name) });
        } else if matches!(first, '"' | '\'' | '‘' | '’' | '“' | '”') {
            self.string(first)?;
        } else if !self.sign(first) {
            self.word()?;
        }
        Ok(())
    }

    /// Returns the variable that begins here, if its name would otherwise be read as something else.
    fn variable(&self) -> Option<&'a str> {
        let rest = &self.rest()[..self.rest().floor_char_boundary(2 * VARIABLE_BYTES_MAX)];
        let whole = &rest[..rest.find(|letter| !is_name_char(letter)).unwrap_or(rest.len())];
        let is_variable =
            |word: &&str| is_ambiguous(word) && !scan::is_literal(word) && (self.vocabulary.is_variable)(word);
        [whole, scan::leading_word(whole)].into_iter().find(is_variable)
    }

    /// Returns the name and the length of a spreadsheet's `[Unit Price]`, `[@Qty]` or `[@[Unit Price]]`.
    fn column_in_brackets(&self) -> Option<(&'a str, usize)> {
        // After `in` or a value, a bracket begins a list or an index.
        let follows_word = self.tokens.last().is_some_and(|last| {
            matches!(last.kind, Kind::Name | Kind::Close | Kind::Text | Kind::Literal) && !is_sign(&last.name)
        });
        if !self.is_spreadsheet || follows_word {
            return None;
        }
        let rest = &self.rest()[..self.rest().floor_char_boundary(VARIABLE_BYTES_MAX)];
        let (open, close) =
            [("[@[", "]]"), ("[@", "]"), ("[", "]")].into_iter().find(|(open, _)| rest.starts_with(open))?;
        let (name, _) = rest[open.len()..].split_once(close)?;
        let is_other = |letter: char| letter.is_control() || ",;[]\"`".contains(letter);
        (name.starts_with(char::is_alphabetic) && !name.contains(is_other))
            .then_some((name, open.len() + name.len() + close.len()))
    }

    fn string(&mut self, quote: char) -> Result<(), FormulaError> {
        if quote == '"' && !self.is_spreadsheet {
            self.push(Kind::Text, scan::string_end(self.text, self.at)? - self.at, "");
            return Ok(());
        }
        let Some((value, bytes)) = leading_string(self.rest()) else {
            let message = format!("the string that begins here does not end: close it with {quote}");
            return Err(FormulaError::at(ErrorCode::UnmatchedQuote, message, self.text, self.at));
        };
        self.push(Kind::Text, bytes, &format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"")));
        Ok(())
    }

    /// Consumes an operator symbol, and returns whether there was one.
    fn sign(&mut self, first: char) -> bool {
        let rest = self.rest();
        if let Some((sign, kind, standard)) = SYNONYMS.into_iter().find(|(sign, ..)| rest.starts_with(sign)) {
            self.brackets.extend((kind == Kind::Open).then_some(false));
            self.push(kind, sign.len(), standard);
        } else if let Some(sign) = SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
            self.questions += usize::from(sign == "?");
            self.push(Kind::Name, sign.len(), sign);
        } else if let Some((kind, bytes)) = scan::operator(first, rest.chars().nth(1), rest.chars().nth(2)) {
            if let (Kind::Open, Some(last)) = (kind, self.tokens.last_mut())
                && last.kind == Kind::Name
                && !is_sign(&last.name)
            {
                last.kind = Kind::Function;
                self.has_loop |=
                    (self.vocabulary.function)(&last.name.to_ascii_lowercase()) == Some(FunctionKind::Loop);
            }
            self.push(kind, bytes, "");
        } else if matches!(first, ']' | '}') {
            let is_index = self.brackets.pop() == Some(true);
            self.push(Kind::Close, 1, if is_index { "" } else { ")" });
        } else if matches!(first, '&' | '|') || (first == ':' && self.questions > 0) {
            self.questions -= usize::from(first == ':');
            self.push(Kind::Name, 1, &rest[..1]);
        } else {
            return false;
        }
        true
    }

    /// Returns the offset at which the word that begins at `start` ends.
    fn word_end(&self, start: usize) -> usize {
        let rest = &self.text[start..];
        let is_end = |&(at, letter): &(usize, char)| {
            let (before, after) = (&rest[..at], &rest[at + letter.len_utf8()..]);
            match letter {
                '`' => at == 0 || before.ends_with('.'),
                ':' => self.questions > 0 && !before.ends_with(':') && !after.starts_with(':'),
                '?' => start + at < self.last_colon || after.starts_with('?'),
                '\'' | '‘' | '’' => is_operator_word(before),
                _ => !is_name_char(letter) || is_other_sign(letter),
            }
        };
        start + rest.char_indices().find(is_end).map_or(rest.len(), |(at, _)| at)
    }

    fn word(&mut self) -> Result<(), FormulaError> {
        let (text, start) = (self.text, self.at);
        let end = self.word_end(start);
        let (word, after) = (&text[start..end], &text[end..]);
        let is_variable = self.vocabulary.is_variable;
        if after.starts_with('`') {
            let (name, end) = scan::name_in_backticks(text, end)?;
            self.push(Kind::Name, end - start, &scan::escaped_name(&format!("{word}{name}")));
        } else if scan::is_literal(word) {
            self.push(Kind::Literal, word.len(), "");
        } else if let Some(sign) = after.chars().next().filter(|sign| matches!(sign, '+' | '-' | '−'))
            && let number = &text[start..self.word_end(end + sign.len_utf8())]
            && let standard = number.replace('−', "-")
            && standard.parse::<f64>().is_ok()
        {
            self.push(Kind::Literal, number.len(), &standard);
        } else if after.starts_with('[') && (!is_operator_word(word) || is_variable(word)) {
            self.bracketed(word);
        } else if let Some(literal) = literal_for(word)
            && !is_variable(word)
            && (self.vocabulary.function)(word).is_none()
        {
            self.push(Kind::Literal, word.len(), literal);
        } else if self.is_spreadsheet && word.contains('$') && is_cell(word) && !is_variable(word) {
            self.push(Kind::Name, word.len(), &word.replace('$', ""));
        } else {
            self.push(Kind::Name, word.len(), word);
        }
        Ok(())
    }

    /// Consumes a name such as `length[m]`, or `base` and the `[` of its index.
    fn bracketed(&mut self, base: &str) {
        let (word, is_variable) = (scan::leading_word(self.rest()), self.vocabulary.is_variable);
        let mut open = 0;
        let close = word.find(|letter| {
            open += i32::from(letter == '[') - i32::from(letter == ']');
            letter == ']' && open == 0
        });
        let name = close.map(|close| &self.text[self.at..self.word_end(self.at + close + 1)]);
        match name.filter(|name| is_variable(name) || !(is_variable(base) || self.has_loop)) {
            Some(name) => self.push(Kind::Name, name.len(), name),
            None => {
                self.push(Kind::Name, base.len(), base);
                self.push(Kind::Open, 1, "");
                self.brackets.push(true);
            }
        }
    }
}

/// Returns whether a word is the address of a cell, such as `$A$1`.
fn is_cell(word: &str) -> bool {
    let column = word.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let letters = column.trim_matches('$');
    column.len() < word.len() && !letters.is_empty() && letters.chars().all(|letter| letter.is_ascii_alphabetic())
}
