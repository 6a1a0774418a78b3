//! The syntax of lists of objects, which is rewritten to plain calls before evalexpr parses a formula.
//!
//! There are no object values. A list of objects is a list for each member, such as `items.qty`.
//!
//! | text | meaning |
//! |---|---|
//! | `items[0].qty` | `items.qty[0]` |
//! | `any(i, items, i.qty > 5)` | `any(i, indexes(items.qty), items.qty[i] > 5)` |
//! | `any(items.qty > 5)` | the same |

use super::definitions::{argument, elements};
use super::error::{ErrorCode, FormulaError};
use super::functions::{self, Arguments};
use super::loop_syntax::{ELEMENT, LoopSyntax, is_bracket};
use super::lowering::LoopKind;
use super::scan::{FormulaToken, Kind, escaped_name, quoted_name};
use quipu_kernel::syntax::VARIABLE_BYTES_MAX;
use quipu_spec::evaluation::FormulaLimits;

/// The function that gives the indexes of a list.
pub(super) const INDEXES: &str = "tuple::indexes";
/// The variable of `any(xs > 0)`. Source text cannot have this name.
const IMPLICIT_INDEX: &str = "index\u{4}";

/// Rewrites `items[0].qty` to `items.qty[0]`. The closing bracket's span is extended over the member's text.
pub(super) fn join_members(text: &str, given: Vec<FormulaToken>) -> Vec<FormulaToken> {
    let (mut tokens, mut open, mut base) = (Vec::<FormulaToken>::with_capacity(given.len()), Vec::new(), None::<usize>);
    for token in given {
        if let (Some(base), Some(close)) = (base.take(), tokens.last_mut())
            && token.kind == Kind::Name
            && token.start == close.end
            && token.name.starts_with('.')
        {
            close.end = token.end;
            tokens[base].name.push_str(&token.name);
            continue;
        }
        match token.kind {
            Kind::Open if is_bracket(text, &token) => open.push(tokens.len().checked_sub(1)),
            Kind::Close if is_bracket(text, &token) => base = open.pop().flatten(),
            _ => {}
        }
        tokens.push(token);
    }
    tokens
}

/// Returns the variables that are assigned a tuple literal, or the result of a function that gives a tuple.
pub(super) fn assigned_lists(tokens: &[FormulaToken]) -> Vec<&str> {
    let lists = (0..tokens.len()).filter_map(|at| {
        let [target, FormulaToken { kind: Kind::Assign, .. }, value @ ..] = &tokens[at..] else { return None };
        let is_list = match value.first()?.kind {
            Kind::Function => functions::find(&value[0].name)?.signature.contains("-> tuple"),
            _ => elements(argument(value)).len() > 1,
        };
        is_list.then_some(target.name.as_str())
    });
    lists.collect()
}

/// Returns the variable that a token reads, without backticks.
fn variable(token: &FormulaToken) -> Option<String> {
    (token.kind == Kind::Name).then(|| quoted_name(&token.name).unwrap_or_else(|| token.name.clone()))
}

/// Returns tokens with the span of `at`.
fn generated<const N: usize>(at: &FormulaToken, tokens: [(Kind, &str); N]) -> [FormulaToken; N] {
    tokens.map(|(kind, name)| FormulaToken { kind, name: name.into(), ..at.clone() })
}

/// Returns the arguments of a loop whose variable is an index. `lists` has, for each token of `body` that stands for
/// an element, the list of that element.
fn over_indexes(index: &FormulaToken, body: &[FormulaToken], lists: &[Option<String>]) -> Vec<FormulaToken> {
    let [open, comma, close] = [Kind::Open, Kind::Comma, Kind::Close].map(|kind| (kind, ""));
    let (mut head, mut steps) = (Vec::new(), Vec::new());
    for (token, list) in body.iter().zip(lists) {
        let Some(list) = list else {
            steps.push(token.clone());
            continue;
        };
        let list = (Kind::Name, list.as_str());
        if head.is_empty() {
            head.push(index.clone());
            head.extend(generated(token, [comma, (Kind::Function, INDEXES), open, list, close, comma]));
        }
        steps
            .extend(generated(token, [(Kind::Function, ELEMENT), open, list, comma, (Kind::Name, &index.name), close]));
    }
    [head, steps].concat()
}

impl LoopSyntax<'_> {
    /// Rewrites the call of `any`, `all` or `map` at the token `at`. Returns whether it is a loop.
    pub(super) fn expand_list_call(
        &self,
        text: &str,
        kind: LoopKind,
        at: usize,
        tokens: &mut Vec<FormulaToken>,
    ) -> Result<bool, FormulaError> {
        let call = argument(&tokens[at + 1..]);
        let [FormulaToken { kind: Kind::Open, .. }, inner @ .., _] = call else { return Ok(false) };
        let (index, body, lists) = match elements(call)[..] {
            [[_, _, ..]] if kind.is_quantifier() => {
                let Some(lists) = self.compared_lists(inner) else { return Ok(false) };
                let [index] = generated(&tokens[at], [(Kind::Name, IMPLICIT_INDEX)]);
                (index, inner, lists)
            }
            [[item], list, _, ..] if item.kind == Kind::Name => {
                let body = &inner[list.len() + 3..];
                let Some(lists) = member_lists(&item.name, list, body) else {
                    return Ok(!kind.is_quantifier() || body.iter().any(|token| token.name == item.name));
                };
                (item.clone(), body, lists)
            }
            _ => return Ok(false),
        };
        let (replaced, arguments) = (at + 2..at + 2 + inner.len(), over_indexes(&index, body, &lists));
        tokens.splice(replaced, arguments);
        // Each enclosing loop may expand the same names again.
        if tokens.len() > FormulaLimits::CEILING.tokens_max {
            let message = "the formula reads too many members of lists: split it".into();
            return Err(FormulaError::at(ErrorCode::TooManyTokens, message, text, tokens[at].start));
        }
        Ok(true)
    }

    /// Finds the lists that stand for their elements in `condition`: those that no function takes as a whole. Returns
    /// `None` unless they are one list, or members of one list of objects.
    fn compared_lists(&self, condition: &[FormulaToken]) -> Option<Vec<Option<String>>> {
        // The function and the argument's index, for each open parenthesis.
        let mut calls = Vec::new();
        let (mut lists, mut parent) = (vec![None; condition.len()], None);
        for (at, token) in condition.iter().enumerate() {
            let (before, after) = (condition[..at].last(), condition.get(at + 1));
            match token.kind {
                Kind::Open => calls.push((before.filter(|name| name.kind == Kind::Function), 0)),
                Kind::Close => calls.truncate(calls.len().saturating_sub(1)),
                Kind::Comma => calls.last_mut()?.1 += 1,
                _ => {}
            }
            let Some(name) = variable(token).filter(|name| self.table.is_list(name)) else { continue };
            if let Some((Some(function), index)) = calls.last()
                && let around @ (Kind::Open | Kind::Comma, Kind::Close | Kind::Comma) = (before?.kind, after?.kind)
                && self.takes_list(&function.name, *index, around == (Kind::Open, Kind::Close))
            {
                continue;
            }
            let own = self.table.outer_list(&name);
            if parent.get_or_insert_with(|| own.to_owned()) != own {
                return None;
            }
            lists[at] = Some(token.name.clone());
        }
        parent.and(Some(lists))
    }

    /// Returns whether a function may take a whole list as its argument at `index`.
    fn takes_list(&self, function: &str, index: usize, is_only: bool) -> bool {
        (self.is_defined)(function)
            || functions::find(function).is_none_or(|info| {
                (is_only && matches!(info.arguments, Arguments::AtLeast(_)))
                    || info.parameter(index).is_some_and(|(_, types)| types.contains("tuple"))
                    || (index == 1 && matches!(info.name, "any" | "all"))
            })
    }
}

/// Maps each token of `body` that reads the loop variable `item` to a list, such as `i.qty` to `items.qty`. Returns
/// `None` if `list` is not a variable, or no member is read.
fn member_lists(item: &str, list: &[FormulaToken], body: &[FormulaToken]) -> Option<Vec<Option<String>>> {
    let [list] = list else { return None };
    let name = variable(list).filter(|name| name.len() <= VARIABLE_BYTES_MAX)?;
    let member_list = |token: &FormulaToken| {
        let read = variable(token)?;
        let member = read.strip_prefix(item).filter(|rest| rest.is_empty() || rest.starts_with('.'))?;
        let (full, is_plain) = (format!("{name}{member}"), name == list.name && read == token.name);
        Some(if is_plain { full } else { escaped_name(&full) })
    };
    let lists: Vec<_> = body.iter().map(member_list).collect();
    lists.iter().flatten().any(|read| *read != list.name).then_some(lists)
}
