//! Finds the function calls in the text of a formula, so that a call of an aggregate, such as `sum(qty)`, can be
//! replaced by a variable.

use super::lexer::{is_spreadsheet, tokens_without_context};
use crate::scan::{self, FormulaToken, Kind};
use quipu_spec::evaluation::FormulaLimits;
use std::collections::HashSet;
use std::ops::Range;

/// A call whose arguments are in parentheses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallSite {
    /// The name of the called function. After a leading `=` it is in lower case, and `AVERAGE` is `mean`.
    pub name: String,
    /// The byte range of the whole call in the formula's text.
    pub range: Range<usize>,
}

/// Returns the indices of the first and last token of each call, sorted by the first index.
fn spans(tokens: &[FormulaToken]) -> Vec<(usize, usize)> {
    let (mut open, mut spans) = (Vec::new(), Vec::new());
    for (index, token) in tokens.iter().enumerate() {
        match token.kind {
            Kind::Open => open.push(index.checked_sub(1).filter(|name| tokens[*name].kind == Kind::Function)),
            Kind::Close => spans.extend(open.pop().flatten().map(|name| (name, index))),
            _ => {}
        }
    }
    spans.sort_unstable();
    spans
}

/// Returns the function calls in `text`. An outer call comes before the calls nested in its arguments. The list is
/// empty if `text` cannot be tokenised.
pub fn call_sites(text: &str, limits: &FormulaLimits) -> Vec<CallSite> {
    let tokens = tokens_without_context(text, &limits.effective());
    let name = |written: &str| match written.to_ascii_lowercase().as_str() {
        _ if !is_spreadsheet(text) => written.to_owned(),
        "average" | "avg" => "mean".to_owned(),
        lower => lower.to_owned(),
    };
    let site = |(first, last): (usize, usize)| CallSite {
        name: name(&tokens[first].name),
        range: tokens[first].start..tokens[last].end,
    };
    spans(&tokens).into_iter().map(site).collect()
}

/// Returns the byte ranges of the tokens in `text` other than strings, in order. Returns `None` if it has no valid tokens.
pub fn code_ranges(text: &str, limits: &FormulaLimits) -> Option<Vec<Range<usize>>> {
    let tokens = tokens_without_context(text, &limits.effective());
    let code = tokens.iter().filter(|token| token.kind != Kind::Text);
    (!tokens.is_empty()).then(|| code.map(|token| token.start..token.end).collect())
}

/// Replaces calls with variable reads. If the source text of a call, such as `sum(qty)`, is in `variables`, the call's
/// tokens become one token that reads the variable with that name.
pub(super) fn read_as_variables(text: &str, tokens: &mut Vec<FormulaToken>, variables: &HashSet<String>) {
    if variables.is_empty() {
        return;
    }
    let (mut kept, mut next) = (Vec::with_capacity(tokens.len()), 0);
    for (first, last) in spans(tokens) {
        let (start, end) = (tokens[first].start, tokens[last].end);
        let call = &text[start..end];
        // A call without arguments, such as `row_number()`, matches its variable in any letter case.
        let folded = || if last == first + 2 { variables.get(&call.to_ascii_lowercase()) } else { None };
        if first >= next
            && let Some(variable) = variables.get(call).or_else(folded)
        {
            kept.extend_from_slice(&tokens[next..first]);
            let name = scan::escaped_name(variable);
            kept.push(FormulaToken { kind: Kind::Name, start, end, name, inside: None });
            next = last + 1;
        }
    }
    kept.extend_from_slice(&tokens[next..]);
    *tokens = kept;
}
