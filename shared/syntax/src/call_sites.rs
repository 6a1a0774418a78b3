//! Finds the function calls in the text of a formula, so that a call of an aggregate, such as `sum(qty)`, can be
//! replaced by a variable.

use super::scan::{self, FormulaToken, Kind};
use quipu_spec::evaluation::FormulaLimits;
use std::collections::HashSet;
use std::ops::Range;

/// A call whose arguments are in parentheses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallSite {
    /// The name of the called function.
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
    let tokens = scan::scan(text, &limits.effective()).unwrap_or_default();
    let site = |(first, last): (usize, usize)| CallSite {
        name: tokens[first].name.clone(),
        range: tokens[first].start..tokens[last].end,
    };
    spans(&tokens).into_iter().map(site).collect()
}

/// Replaces calls with variable reads. If the source text of a call, such as `sum(qty)`, is in `variables`, the call's
/// tokens become one token that reads the variable with that name.
pub fn read_as_variables(text: &str, tokens: &mut Vec<FormulaToken>, variables: &HashSet<String>) {
    if variables.is_empty() {
        return;
    }
    let (mut kept, mut next) = (Vec::with_capacity(tokens.len()), 0);
    for (first, last) in spans(tokens) {
        let (start, end) = (tokens[first].start, tokens[last].end);
        if first >= next && variables.contains(&text[start..end]) {
            kept.extend_from_slice(&tokens[next..first]);
            let name = scan::escaped_name(&text[start..end]);
            kept.push(FormulaToken { kind: Kind::Name, start, end, name, inside: None });
            next = last + 1;
        }
    }
    kept.extend_from_slice(&tokens[next..]);
    *tokens = kept;
}
