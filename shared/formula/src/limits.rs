//! Resource limits of a formula.

use super::error::{ErrorCode, FormulaError};
use quipu_spec::evaluation::FormulaLimits;

/// Refuses a text for its length alone.
pub(super) fn check_bytes(limits: &FormulaLimits, text: &str) -> Result<(), FormulaError> {
    if text.len() <= limits.formula_bytes_max {
        return Ok(());
    }
    Err(FormulaError::new(
        ErrorCode::FormulaTooLong,
        format!(
            "the formula has {} bytes where {} are allowed (formula_bytes_max): split it, or move data into \
             variables",
            text.len(),
            limits.formula_bytes_max
        ),
    ))
}
