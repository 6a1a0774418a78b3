//! Parses the literals of `-v name=value` and of value lists.

use super::error::{ErrorCode, FormulaError, echo};
use super::evaluate::{Evaluator, into_scalar};
use super::notation::has_floor_division;
use super::parse::Formula;
use super::scan::Kind;
use super::value::Value;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::Scalar;
use quipu_syntax::spelling::is_spreadsheet;

/// Reads a formula literal: an int, a float, a boolean, a string in double quotes, a negative number, or a tuple of
/// those in parentheses.
pub fn parse_literal(text: &str) -> Result<Scalar, FormulaError> {
    literal(text, false)
}

/// Like [`parse_literal`], but also reads `True`, `'text'` and `[1, 2]`. Use it where the text cannot be a name.
pub fn parse_spelled_literal(text: &str) -> Result<Scalar, FormulaError> {
    literal(text, !is_spreadsheet(text))
}

fn literal(text: &str, takes_spellings: bool) -> Result<Scalar, FormulaError> {
    let limits = FormulaLimits::default();
    let trimmed = text.trim();
    // Parse negative ints directly. The formula parser would read them as a negation, which fails for `i64::MIN`
    // because its magnitude does not fit in an `i64`.
    if trimmed.starts_with('-')
        && let Ok(int) = trimmed.parse::<i64>()
    {
        super::limits::check_bytes(&limits, text)?;
        return Ok(into_scalar(Value::Int(int)));
    }
    let formula = Formula::parse(text, &limits)?;
    if has_floor_division(&formula, !takes_spellings) || (formula.is_respelled() && !takes_spellings) {
        return Err(not_a_literal(text, &formula, None));
    }
    let tokens = formula.tokens();
    let mut negated = false;
    let mut values = 0_usize;
    for (at, token) in tokens.iter().enumerate() {
        let fits = match token.kind {
            Kind::Literal => true,
            Kind::Text => !negated,
            Kind::Negate => !negated,
            // Reject negated tuples such as `-(1, 2)`, and empty tuple elements such as in `(1,,2)`.
            Kind::Open | Kind::Close | Kind::Comma => {
                let before = at.checked_sub(1).map(|before| tokens[before].kind);
                !negated && (token.kind == Kind::Open || !matches!(before, None | Some(Kind::Open | Kind::Comma)))
            }
            _ => false,
        };
        if !fits {
            return Err(not_a_literal(text, &formula, Some(at)));
        }
        negated = token.kind == Kind::Negate;
        values += usize::from(matches!(token.kind, Kind::Literal | Kind::Text));
    }
    if values == 0 || tokens.last().is_some_and(|token| token.kind == Kind::Comma) {
        return Err(not_a_literal(text, &formula, tokens.len().checked_sub(1)));
    }
    let value = Evaluator::new(&formula, &[], &[], &limits).evaluate_once()?;
    match value {
        Scalar::Empty => Err(not_a_literal(text, &formula, None)),
        value => Ok(value),
    }
}

fn not_a_literal(text: &str, formula: &Formula, token: Option<usize>) -> FormulaError {
    let message = format!(
        "{:?} is not a literal: write a number, true, false, \"text\" in double quotes, or a tuple of those in \
         parentheses",
        echo(text)
    );
    formula.error_at(token, ErrorCode::NotALiteral, message)
}
