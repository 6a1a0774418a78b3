//! The state of a rewrite: a cursor over the written tokens, the limits, and the errors and warnings.

use super::cells::Conversion;
use super::fragment::Fragment;
use super::lexer::{self, is_sign};
use super::operands::ListRole;
use super::operators::is_operator_word;
use super::{Respelled, Vocabulary, call_sites};
use crate::error::{ErrorCode, FormulaError, echo};
use crate::scan::{FormulaToken, Kind};
use crate::{grammar, remedies};
use quipu_spec::evaluation::FormulaLimits;

/// The stack bytes that one level of nesting may need in an unoptimised build.
const LEVEL_BYTES: usize = 128 * 1024;
/// The number of bytes by which the stack grows when it runs low.
const SEGMENT_BYTES: usize = 1024 * 1024;

pub(super) type Rewritten = Result<Fragment, FormulaError>;

pub(super) struct Rewriter<'a> {
    pub(super) text: &'a str,
    pub(super) vocabulary: Vocabulary<'a>,
    pub(super) limits: &'a FormulaLimits,
    /// The tokens of the text. Their kinds are corrected as their roles become known.
    pub(super) written: Vec<FormulaToken>,
    /// The index of the next token.
    pub(super) at: usize,
    /// Whether the formula begins with `=`.
    pub(super) is_spreadsheet: bool,
    /// Whether `name = ..` is an assignment, because a later statement or loop step could read the variable.
    pub(super) may_assign: bool,
    /// Whether an infinity or NaN is an error: after a leading `=`, and in the first argument of `IFERROR`.
    pub(super) is_guarded: bool,
    pub(super) copied_tokens: usize,
    pub(super) copied_bytes: usize,
    /// The index of the token after the last power.
    pub(super) power_end: usize,
    pub(super) signed: Vec<(String, &'static str)>,
    depth: usize,
    warnings: Vec<String>,
}

impl<'a> Rewriter<'a> {
    pub(super) fn rewrite(
        text: &'a str,
        begin: usize,
        vocabulary: Vocabulary<'a>,
        limits: &'a FormulaLimits,
    ) -> Result<Respelled, FormulaError> {
        let mut written = lexer::lex(text, begin, vocabulary, limits)?;
        call_sites::read_as_variables(text, &mut written, vocabulary.calls);
        if written.is_empty() {
            return Err(grammar::unexpected_end(text, "="));
        }
        let is_spreadsheet = lexer::is_spreadsheet(&text[begin..]);
        let mut own = Self {
            text,
            vocabulary,
            limits,
            written,
            at: 0,
            is_spreadsheet,
            may_assign: false,
            is_guarded: is_spreadsheet,
            copied_tokens: 0,
            copied_bytes: 0,
            power_end: 0,
            signed: Vec::new(),
            depth: 0,
            warnings: Vec::new(),
        };
        let whole = own.list(None, ListRole::default())?.joined();
        let whole = own.cell(0, Conversion::Value, whole)?;
        own.check_size(own.written.len() - 1, &whole)?;
        grammar::check(text, &whole.tokens, limits)?;
        Ok(Respelled { tokens: whole.tokens, written: own.written, warnings: own.warnings, signed: own.signed })
    }

    /// Runs one level of the recursion, on a stack that is large enough.
    pub(super) fn nested(&mut self, work: &mut dyn FnMut(&mut Self) -> Rewritten) -> Rewritten {
        if self.depth > self.limits.nesting_max + self.limits.run_max {
            let message = "the formula is nested too deeply here (nesting_max): name parts of it with =".into();
            return Err(self.error(self.at, ErrorCode::NestedTooDeep, message));
        }
        self.depth += 1;
        let result = stacker::maybe_grow(LEVEL_BYTES, SEGMENT_BYTES, || work(self));
        self.depth -= 1;
        result
    }

    pub(super) fn kind(&self, at: usize) -> Option<Kind> {
        self.written.get(at).map(|token| token.kind)
    }

    /// Returns the text of a token, or an empty text past the end.
    pub(super) fn source(&self, at: usize) -> &'a str {
        self.written.get(at).map_or("", |token| &self.text[token.start..token.end])
    }

    pub(super) fn shown(&self, at: usize) -> String {
        echo(self.source(at))
    }

    pub(super) fn is(&self, at: usize, word: &str) -> bool {
        self.source(at).eq_ignore_ascii_case(word)
    }

    /// Returns whether there is no space between a token and the one before it.
    pub(super) fn is_attached(&self, at: usize) -> bool {
        let pair = self.written.get(at.wrapping_sub(1)).zip(self.written.get(at));
        pair.is_some_and(|(before, token)| before.end == token.start)
    }

    /// Returns whether a token begins a value, and cannot continue the expression before it.
    pub(super) fn begins_value(&self, at: usize) -> bool {
        let source = self.source(at);
        self.kind(at).is_some_and(Kind::begins_value) && !is_sign(source) && !is_operator_word(source)
    }

    /// Consumes an operator, and returns its index.
    pub(super) fn advance(&mut self) -> usize {
        if self.kind(self.at) == Some(Kind::Function) {
            self.written[self.at].kind = Kind::Name;
        }
        self.at += 1;
        self.at - 1
    }

    /// Consumes `word` if it is next.
    pub(super) fn accept(&mut self, word: &str) -> bool {
        let is_next = self.is(self.at, word);
        if is_next {
            self.advance();
        }
        is_next
    }

    /// Consumes `word`, or fails with an error about the construct that starts at the token `owner`.
    pub(super) fn expect(&mut self, owner: usize, word: &str) -> Result<(), FormulaError> {
        if self.accept(word) {
            return Ok(());
        }
        if self.begins_value(self.at) && remedies::for_operator(self.source(self.at)).is_some() {
            return Err(self.missing_operator());
        }
        let message = format!("this {} lacks its {word}{}", self.shown(owner), self.hint(owner));
        Err(self.error(owner, ErrorCode::MissingOperator, message))
    }

    pub(super) fn warn(&mut self, warning: &str) {
        if self.warnings.iter().all(|known| known != warning) {
            self.warnings.push(warning.into());
        }
    }

    pub(super) fn error(&self, at: usize, code: ErrorCode, message: String) -> FormulaError {
        let span = self.written.get(at).map_or(self.text.len()..self.text.len(), |token| token.start..token.end);
        FormulaError::new(code, message).with_span(self.text, span)
    }

    fn hint(&self, at: usize) -> String {
        remedies::for_operator(self.source(at)).map_or_else(String::new, |remedy| format!(": {remedy}"))
    }

    /// Returns the error for a symbol or keyword of another language that has no meaning here.
    pub(super) fn unsupported(&self, at: usize) -> FormulaError {
        let code = if is_sign(self.source(at)) { ErrorCode::UnexpectedCharacter } else { ErrorCode::MissingOperator };
        self.error(at, code, format!("{} cannot be used like this{}", self.shown(at), self.hint(at)))
    }

    /// Returns the error for the next token, which follows a complete expression.
    pub(super) fn missing_operator(&self) -> FormulaError {
        let (at, word) = (self.at, self.source(self.at));
        if self.kind(at).is_some_and(Kind::is_assignment) {
            return grammar::invalid_assignment(self.text, &self.written[at]);
        }
        if is_sign(word) || remedies::for_operator(word).is_some() {
            return self.unsupported(at);
        }
        let is_factor = |at: usize| self.kind(at) != Some(Kind::Text);
        let hint = match remedies::for_name(word) {
            Some(remedy) => format!(": {remedy}"),
            None if ["asc", "desc"].iter().any(|own| word.eq_ignore_ascii_case(own)) => {
                format!(": the direction of a sort key follows a colon, as in x:{}", word.to_ascii_lowercase())
            }
            None if self.kind(at) == Some(Kind::Name) && self.begins_value(at + 1) => {
                return self.error(at, ErrorCode::MissingOperator, format!("{} is not an operator", echo(word)));
            }
            None if is_factor(at) && is_factor(at.wrapping_sub(1)) => ": write * to multiply".into(),
            None if word.starts_with('"') && self.is_attached(at) => ": write \\\" for a quote in a string".into(),
            None => ": write + to join strings".into(),
        };
        self.error(at, ErrorCode::MissingOperator, format!("an operator is missing before {}{hint}", echo(word)))
    }

    /// Returns the error for the next token, which stands where a value is needed.
    pub(super) fn missing_operand(&self) -> FormulaError {
        match self.written.get(self.at) {
            None => grammar::unexpected_end(self.text, self.source(self.at.wrapping_sub(1))),
            Some(token) if token.kind.is_assignment() => grammar::invalid_assignment(self.text, token),
            Some(token) => grammar::missing_operand(self.text, token),
        }
    }
}
