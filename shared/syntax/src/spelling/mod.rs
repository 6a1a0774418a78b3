//! Rewrites the spellings of spreadsheets, SQL and rule languages, such as `x not in ('a', 'b')`, to standard tokens.
//!
//! Only a formula that is an error in the standard syntax is rewritten, so no word is reserved. Each new token has the
//! span of the word that it stands for. In reading order:
//!
//! - `detect` decides whether the standard tokens have a meaning.
//! - `lexer` tokenises the text again, with the signs and quotes of other languages.
//! - `rewriter` has the state, and `operators`, `operands`, `calls` and `sql` find the operands of each spelling.
//! - `cells` converts the operands as a spreadsheet does, after a leading `=`.
//! - `fragment` combines the operands into standard tokens, within the limits.
//! - `aliases` has the functions of other languages, and [`crate::remedies`] the advice for refused spellings.

mod aliases;
mod call_sites;
mod calls;
mod cells;
mod detect;
mod fragment;
mod lexer;
mod operands;
mod operators;
mod rewriter;
mod sql;

pub use aliases::is_alias;
pub use call_sites::{CallSite, call_sites, code_ranges};
pub use detect::{ambiguous_names, is_ambiguous, literal_words};
pub use lexer::is_spreadsheet;

use crate::error::{ErrorCode, FormulaError};
use crate::scan::{FormulaToken, Kind, quoted_name};
use crate::{grammar, limits};
use quipu_kernel::syntax::quoted;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::ColumnType;
use rewriter::Rewriter;
use std::collections::HashSet;

/// What the name of a call refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionKind {
    /// A built-in function, with its result type if that is fixed.
    BuiltIn(Option<ColumnType>),
    /// A loop, whose arguments may assign.
    Loop,
    /// A user-defined function.
    Defined,
}

/// The names that a formula can use. They take precedence over any other spelling.
#[derive(Clone, Copy)]
pub struct Vocabulary<'a> {
    /// Returns the function that has exactly this name.
    pub function: &'a dyn Fn(&str) -> Option<FunctionKind>,
    /// Returns whether a name is known to be a variable.
    pub is_variable: &'a dyn Fn(&str) -> bool,
    /// The calls that are read as variables, such as `sum(qty)`.
    pub calls: &'a HashSet<String>,
    /// Whether the value must be a boolean, so that `x = 5` cannot be an assignment.
    pub is_condition: bool,
}

/// A formula that is not written in the standard syntax.
#[derive(Clone, Debug)]
pub struct Respelled {
    /// The standard tokens, which have passed the grammar check.
    pub tokens: Vec<FormulaToken>,
    /// The tokens as the user wrote them, in source order.
    pub written: Vec<FormulaToken>,
    /// Warnings about text that means something else in the language that it seems to come from.
    pub warnings: Vec<String>,
    /// Pairs of a variable's name and the warning to give if its value is negative.
    pub signed: Vec<(String, &'static str)>,
}

/// How a formula is read.
#[derive(Debug)]
pub enum FormulaReading {
    /// The formula is in the standard syntax.
    Standard(Vec<FormulaToken>),
    /// The formula is in the standard syntax, but has unknown names. The error is reported if they remain unknown.
    Doubtful(Vec<FormulaToken>, FormulaError),
    /// The formula was rewritten from other spellings.
    Respelled(Respelled),
}

/// Reads the formula that begins at the offset `begin` of `text`. `scanned` is the result of its standard scan.
///
/// # Errors
/// The text is not valid in any supported syntax, or exceeds a limit.
pub fn read(
    text: &str,
    begin: usize,
    scanned: Result<Vec<FormulaToken>, FormulaError>,
    vocabulary: Vocabulary<'_>,
    limits: &FormulaLimits,
) -> Result<FormulaReading, FormulaError> {
    limits::check_bytes(limits, text)?;
    let (mut tokens, scan) = scanned.map_or_else(|error| (Vec::new(), Err(error)), |tokens| (tokens, Ok(())));
    call_sites::read_as_variables(text, &mut tokens, vocabulary.calls);
    let standard = scan.and_then(|()| grammar::check(text, &tokens, limits));
    let is_variable = |name: &str| {
        let may_be_local = standard.is_ok() || !name.contains('\'');
        (vocabulary.is_variable)(name) || (may_be_local && detect::is_local(&tokens, name, vocabulary))
    };
    let vocabulary = Vocabulary { is_variable: &is_variable, ..vocabulary };
    let is_error = standard.is_err() || detect::must_fail(&tokens, vocabulary);
    if !is_error && !detect::has_unknown_name(text, &tokens, vocabulary) {
        return Ok(FormulaReading::Standard(tokens));
    }
    match (Rewriter::rewrite(text, begin, vocabulary, limits), &standard) {
        (Ok(other), _) if !is_error && detect::is_same(text, &tokens, &other.tokens) => {
            Ok(FormulaReading::Standard(tokens))
        }
        (Ok(other), _) => Ok(FormulaReading::Respelled(other)),
        // Prefer the error of the standard grammar check, which names the exceeded limit more precisely.
        (Err(_), Err(error)) if error.code == ErrorCode::RunTooLong => Err(error.clone()),
        (Err(error), _) if is_error => Err(error),
        (Err(error), _) => Ok(FormulaReading::Doubtful(tokens, error)),
    }
}

impl Respelled {
    /// Returns the formula `text` in the standard spelling with its comments, and the tokens of that new text.
    pub fn standard(&self, text: &str) -> (String, Vec<FormulaToken>) {
        let starts = [0].into_iter().chain(self.written.iter().map(|token| token.end));
        let ends = self.written.iter().map(|token| token.start).chain([text.len()]);
        let gaps = starts.zip(ends).map(|(start, end)| (end, text[start..end].trim_start().trim_start_matches('=')));
        let mut comments = gaps.filter(|(_, gap)| !gap.trim().is_empty()).peekable();
        let (mut standard, mut tokens) = (String::new(), Vec::<FormulaToken>::new());
        for token in &self.tokens {
            let source = &text[token.start..token.end];
            let is_call = token.kind == Kind::Open && tokens.last().is_some_and(|last| last.kind == Kind::Function);
            while let Some((_, comment)) = comments.next_if(|(end, _)| *end <= token.start && !is_call) {
                standard.extend([" ", comment.trim(), "\n"]);
            }
            if tokens.last().is_some_and(|last| last.kind.is_apart_from(token.kind)) {
                standard.push(' ');
            }
            let start = standard.len();
            match quoted_name(&token.name) {
                Some(name) if source.starts_with('[') => standard.push_str(&quoted(&name)),
                None if !token.name.is_empty() => standard.push_str(&token.name),
                _ => standard.push_str(source),
            }
            tokens.push(FormulaToken { start, end: standard.len(), ..token.clone() });
        }
        comments.for_each(|(_, comment)| standard.extend([" ", comment.trim(), "\n"]));
        (standard, tokens)
    }
}
