//! The syntax of loops and indexes, which is rewritten to plain calls before evalexpr parses a formula.
//!
//! The variable of a loop gets a name that source text cannot have, so it hides other variables only inside its loop.
//! `z[k]` becomes `tuple::element(z, k)`. Brackets are also ordinary letters of a name, as in `length[m]`, so they are
//! an index only after a list, an indexed draw or a function's parameter, or in a formula that has a loop.

use super::definitions::{argument, elements};
use super::error::{ErrorCode, FormulaError, echo};
use super::functions::special_form;
use super::grammar;
use super::inlining::loop_variable_name;
use super::list_syntax::{assigned_lists, join_members};
use super::lowering::{LoopKind, SpecialForm};
use super::names::NameTable;
use super::scan::{self, FormulaToken, Kind};
use super::tree::DECLARATION_MARK;
use quipu_spec::evaluation::FormulaLimits;

/// The function that an index calls.
pub(super) const ELEMENT: &str = "tuple::element";

/// What decides whether a call is a loop, and whether a bracket begins an index.
pub(super) struct LoopSyntax<'a> {
    /// Returns whether a user-defined function has this name.
    pub(super) is_defined: &'a dyn Fn(&str) -> bool,
    pub(super) table: &'a NameTable,
    /// The parameters, if the text defines a function.
    pub(super) parameters: &'a [String],
}

impl LoopSyntax<'_> {
    fn kind(&self, token: &FormulaToken) -> Option<LoopKind> {
        if token.kind != Kind::Function {
            return None;
        }
        let SpecialForm::Loop(kind) = special_form(&token.name)? else { return None };
        (!(self.is_defined)(&token.name)).then_some(kind)
    }

    /// Tokenises `text`. An index has the tokens of a call.
    pub(super) fn scan(&self, text: &str, limits: &FormulaLimits) -> Result<Vec<FormulaToken>, FormulaError> {
        let plain = scan::scan(text, limits)?;
        if !text.contains('[') {
            return Ok(plain);
        }
        let has_variable = |at: usize| plain.get(at + 3).is_some_and(|token| token.kind == Kind::Comma);
        let has_loop = (0..plain.len())
            .any(|at| self.kind(&plain[at]).is_some_and(|kind| !kind.is_quantifier() || has_variable(at)));
        let assigned = assigned_lists(&plain);
        let is_list = |name: &str| self.table.has_elements(name) || assigned.contains(&name);
        let is_parameter = |name: &str| self.parameters.iter().any(|own| own == name);
        let is_name = |word: &str| {
            let is_assigned = || plain.iter().any(|token| token.kind == Kind::Target && token.name == word);
            self.table.column(word).is_some() || self.table.is_other(word) || is_parameter(word) || is_assigned()
        };
        let scan = |is_any: bool| {
            scan::scan_indexes(text, limits, &|base, word| {
                self.table.indexed_variable(base).is_some()
                    || ((is_any || is_parameter(base) || is_list(base)) && !is_name(word))
            })
            .map(|tokens| join_members(text, tokens))
        };
        let is_valid = |tokens: &Vec<FormulaToken>| grammar::check(text, tokens, limits).is_ok();
        let tokens = scan(has_loop)?;
        // `z[min(a, b)]` can only be an index, which lets it be formatted where the draws are not known.
        Ok(if is_valid(&tokens) { tokens } else { scan(true).ok().filter(is_valid).unwrap_or(tokens) })
    }

    /// Rewrites tokens that have passed the grammar check. Returns `None` if they have neither loops nor indexes.
    pub(super) fn rewrite(
        &self,
        text: &str,
        given: &[FormulaToken],
    ) -> Result<Option<Vec<FormulaToken>>, FormulaError> {
        let is_rewritten = |token: &FormulaToken| {
            self.kind(token).is_some() || is_bracket(text, token) || self.table.indexed_variable(&token.name).is_some()
        };
        if !given.iter().any(is_rewritten) {
            return Ok(None);
        }
        let mut tokens = indexes_as_calls(text, given)?;
        // Rewrite inner loops first, so that their variables shadow those of outer loops.
        for at in (0..tokens.len()).rev() {
            if let Some(kind) = self.kind(&tokens[at])
                && (!kind.is_over_list() || self.expand_list_call(text, kind, at, &mut tokens)?)
            {
                bind_variable(text, kind, at, &mut tokens[at + 1..])?;
            }
        }
        for token in tokens.iter_mut().filter(|token| token.kind != Kind::Function) {
            if let Some(variable) = self.table.indexed_variable(&token.name) {
                variable.clone_into(&mut token.name);
            }
        }
        Ok(Some(tokens))
    }
}

pub(super) fn is_bracket(text: &str, token: &FormulaToken) -> bool {
    matches!(token.kind, Kind::Open | Kind::Close)
        && token.name.is_empty()
        && text[token.start..].starts_with(['[', ']'])
}

fn indexes_as_calls(text: &str, given: &[FormulaToken]) -> Result<Vec<FormulaToken>, FormulaError> {
    let (mut tokens, mut open) = (Vec::<FormulaToken>::with_capacity(given.len()), Vec::new());
    for token in given {
        let is_index = is_bracket(text, token);
        let error = |code, message: &str| Err(FormulaError::at(code, message.into(), text, token.start));
        match token.kind {
            Kind::Open => open.push(is_index),
            Kind::Close if open.pop() != Some(is_index) => {
                return error(ErrorCode::UnmatchedParenthesis, "close [ with ], and ( with )");
            }
            Kind::Comma | Kind::Semicolon if open.last() == Some(&true) => {
                return error(ErrorCode::Malformed, "an index is one int, as in z[12 * i + k]");
            }
            _ => {}
        }
        match tokens.pop_if(|_| is_index && token.kind == Kind::Open) {
            Some(base) => tokens.extend([
                FormulaToken { name: ELEMENT.into(), ..base.clone() },
                token.clone(),
                FormulaToken { kind: Kind::Name, ..base },
                FormulaToken { kind: Kind::Comma, ..token.clone() },
            ]),
            None => tokens.push(token.clone()),
        }
    }
    Ok(tokens)
}

/// Renames the variable of the loop whose arguments begin `tokens`. A malformed loop is left for the check to report.
fn bind_variable(text: &str, kind: LoopKind, number: usize, tokens: &mut [FormulaToken]) -> Result<(), FormulaError> {
    let lengths: Vec<usize> = elements(argument(tokens)).iter().map(|element| element.len()).collect();
    let Some(repeated) = kind.repeated_arguments(lengths.len()) else { return Ok(()) };
    if lengths[0] != 1 || tokens[1].kind != Kind::Name || scan::quoted_name(&tokens[1].name).is_some() {
        return Ok(());
    }
    let renamed = loop_variable_name(&tokens[1].name, number);
    let name = std::mem::replace(&mut tokens[1].name, format!("{DECLARATION_MARK}{renamed}"));
    let offset = |argument: usize| 1 + argument + lengths[..argument].iter().sum::<usize>();
    for token in tokens[offset(repeated.start)..offset(repeated.end)].iter_mut().filter(|token| token.name == name) {
        match token.kind {
            Kind::Name => token.name.clone_from(&renamed),
            Kind::Target => {
                let message =
                    format!("{} is the variable of a loop and cannot be assigned: use another name", echo(&name));
                return Err(
                    FormulaError::new(ErrorCode::InvalidAssignment, message).with_span(text, token.start..token.end)
                );
            }
            _ => {}
        }
    }
    Ok(())
}
