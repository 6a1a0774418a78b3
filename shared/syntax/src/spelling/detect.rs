//! Detects formulas that may be rewritten from another language's syntax: they pass the grammar check, but have no
//! valid meaning in the standard syntax.

use super::lexer::{self, literal_for};
use super::operators::is_operator_word;
use super::{FunctionKind, Vocabulary};
use crate::scan::{self, FormulaToken, Kind};
use quipu_kernel::syntax::is_other_sign;
use quipu_spec::evaluation::FormulaLimits;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};

/// Returns whether `name` could be read as a literal or as containing an operator, if no variable has that name.
pub fn is_ambiguous(name: &str) -> bool {
    name.contains(is_other_sign) || literal_for(name).is_some() || name.eq_ignore_ascii_case("not")
}

/// Returns the names whose existence as variables can change how `text` is read, in sorted order.
pub fn ambiguous_names(text: &str) -> Vec<String> {
    let names = RefCell::new(BTreeSet::new());
    let is_variable = |name: &str| {
        names.borrow_mut().insert(name.to_owned());
        false
    };
    let vocabulary =
        Vocabulary { function: &|_| None, is_variable: &is_variable, calls: &HashSet::new(), is_condition: false };
    let limits = FormulaLimits::CEILING;
    let scans = [scan::scan(text, &limits), lexer::lex(text, 0, vocabulary, &limits)];
    let mut names = names.into_inner();
    for tokens in scans.iter().flatten() {
        for (at, token) in tokens.iter().enumerate() {
            let has_no_operator =
                tokens.get(at + 1).is_some_and(|next| next.kind.begins_value() && next.kind != Kind::Open);
            if is_suspect(tokens, at) || (has_no_operator && matches!(token.kind, Kind::Name | Kind::Function)) {
                names.insert(token.name.clone());
            }
        }
    }
    names.into_iter().collect()
}

/// Returns the words such as `True` or `None` in a formula that has no leading `=`. Each word has a flag that is set if
/// it is an operand of arithmetic or of `<`, where only a variable makes sense.
pub fn literal_words(text: &str) -> Vec<(String, bool)> {
    let tokens = scan::scan(text, &FormulaLimits::CEILING).unwrap_or_default();
    let computes = |at: usize| {
        use Kind::{Hat, Minus, Negate, Percent, Plus, Slash, Star};
        kind_at(&tokens, at).is_some_and(|kind| {
            kind.is_ordering() || matches!(kind, Plus | Minus | Negate | Star | Slash | Percent | Hat)
        })
    };
    let is_word = |token: &FormulaToken| {
        token.kind == Kind::Name && literal_for(&token.name).is_some() && !lexer::is_spreadsheet(text)
    };
    let words = tokens.iter().enumerate().filter(|(_, token)| is_word(token));
    words.map(|(at, token)| (token.name.clone(), computes(at.wrapping_sub(1)) || computes(at + 1))).collect()
}

fn kind_at(tokens: &[FormulaToken], at: usize) -> Option<Kind> {
    tokens.get(at).map(|token| token.kind)
}

/// Returns whether a token reads a variable that may be another spelling, such as `and` in `day and -x`.
fn is_suspect(tokens: &[FormulaToken], at: usize) -> bool {
    let FormulaToken { kind, name, .. } = &tokens[at];
    let is_argument = kind_at(tokens, at.wrapping_sub(1)) == Some(Kind::Function);
    *kind == Kind::Name && (is_ambiguous(name) || (is_argument && is_operator_word(name)))
}

/// Returns whether a formula with statements assigns `name`, or a loop declares it.
pub(super) fn is_local(tokens: &[FormulaToken], name: &str, vocabulary: Vocabulary<'_>) -> bool {
    let is_loop = |token: &FormulaToken| {
        token.kind == Kind::Function && (vocabulary.function)(&token.name) == Some(FunctionKind::Loop)
    };
    // In `any(True, x)`, `True` is an argument and not a loop variable.
    let is_loop = |token: &FormulaToken| is_loop(token) && !matches!(token.name.as_str(), "any" | "all");
    let is_declaration = |run: &[FormulaToken]| run[3].kind == Kind::Comma && run[2].name == name && is_loop(&run[0]);
    let is_assigned = tokens.iter().any(|token| token.kind == Kind::Target && token.name == name);
    tokens.windows(4).any(is_declaration) || (is_assigned && tokens.iter().any(|token| token.kind == Kind::Semicolon))
}

/// Returns whether the tokens call an unknown function, or read an unknown variable that may be another spelling.
pub(super) fn has_unknown_name(text: &str, tokens: &[FormulaToken], vocabulary: Vocabulary<'_>) -> bool {
    tokens.iter().enumerate().any(|(at, token)| match token.kind {
        // The scanner marks the `z` of `z[k]` as a function, but it is a variable.
        Kind::Function
            if tokens
                .get(at + 1)
                .is_some_and(|next| next.kind == Kind::Open && text[next.start..].starts_with('[')) =>
        {
            (is_ambiguous(&token.name) || is_operator_word(&token.name)) && !(vocabulary.is_variable)(&token.name)
        }
        Kind::Function if (vocabulary.function)(&token.name).is_none() => true,
        // In `code like "A%"`, the scanner marks both `code` and `like` as functions.
        Kind::Function => tokens.get(at + 1..at + 3).is_some_and(|next| {
            is_operator_word(&next[0].name)
                && next[0].kind == Kind::Function
                && matches!((vocabulary.function)(&next[0].name), Some(FunctionKind::BuiltIn(_)))
                && next[1].kind != Kind::Open
                && (matches!(next[1].kind, Kind::Text | Kind::Literal) || (vocabulary.is_variable)(&token.name))
        }),
        _ => is_suspect(tokens, at) && !(vocabulary.is_variable)(&token.name),
    })
}

/// The state of [`must_fail`] within one pair of parentheses.
#[derive(Default)]
struct Level {
    needs_boolean: bool,
    /// Whether `<`, `<=`, `>` or `>=` has occurred since the last `&&`, `||` or separator.
    orders: bool,
    /// Whether the first element is an assignment with `=`.
    assigns: bool,
    has_separator: bool,
    /// Whether the opening parenthesis begins the enclosing level.
    is_first: bool,
}

/// Returns whether the tokens have a type error whatever the variables are: `a < b < c` applies `<` to a boolean, and
/// in `if(a = 1, ..)` or `(a = 1) && b` an assignment stands for a boolean.
pub(super) fn must_fail(tokens: &[FormulaToken], vocabulary: Vocabulary<'_>) -> bool {
    let is_logic = |at: usize| matches!(kind_at(tokens, at), Some(Kind::And | Kind::Or | Kind::Not));
    let (mut level, mut outer) = (Level { needs_boolean: vocabulary.is_condition, ..Level::default() }, Vec::new());
    for (at, token) in tokens.iter().enumerate() {
        match token.kind {
            kind if kind.is_ordering() && level.orders => return true,
            kind if kind.is_ordering() => level.orders = true,
            Kind::Open => {
                let callee = tokens.get(at.wrapping_sub(1)).filter(|before| before.kind == Kind::Function);
                let needs_boolean = callee.map_or(is_logic(at.wrapping_sub(1)), |callee| callee.name == "if");
                let is_first = matches!(kind_at(tokens, at.wrapping_sub(1)), None | Some(Kind::Open));
                let inner = Level { needs_boolean, is_first, ..Level::default() };
                outer.push((std::mem::replace(&mut level, inner), callee.is_some()));
            }
            Kind::Close => {
                let (parent, is_call) = outer.pop().unwrap_or_default();
                if level.assigns && (level.needs_boolean || (!is_call && is_logic(at + 1))) {
                    return true;
                }
                // Parentheses around a whole element have its value.
                let is_whole = matches!(kind_at(tokens, at + 1), None | Some(Kind::Close | Kind::Comma));
                let assigns = level.assigns && level.is_first && is_whole && !is_call && !level.has_separator;
                level = Level { assigns: parent.assigns || assigns, ..parent };
            }
            Kind::Comma => (level.orders, level.has_separator) = (false, true),
            Kind::Semicolon => level = Level { has_separator: true, ..Level::default() },
            Kind::Assign => level.assigns |= !level.has_separator,
            Kind::And | Kind::Or => level.orders = false,
            _ => {}
        }
    }
    level.assigns && level.needs_boolean
}

/// Returns whether `rewritten` has the same tokens as `standard`, except that `=` may have become `==`.
pub(super) fn is_same(text: &str, standard: &[FormulaToken], rewritten: &[FormulaToken]) -> bool {
    let is_same = |(a, b): (&FormulaToken, &FormulaToken)| {
        (a.kind, b.kind) == (Kind::Assign, Kind::Equal) || a.spelling(text) == b.spelling(text)
    };
    standard.len() == rewritten.len() && standard.iter().zip(rewritten).all(is_same)
}
