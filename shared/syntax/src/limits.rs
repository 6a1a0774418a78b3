//! Resource limits of a formula.

use super::error::{ErrorCode, FormulaError};
use quipu_spec::evaluation::FormulaLimits;

/// Rejects a formula that is longer than `formula_bytes_max`.
pub fn check_bytes(limits: &FormulaLimits, text: &str) -> Result<(), FormulaError> {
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
