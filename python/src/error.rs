//! Raises the exceptions and warnings of `quipu._errors`.

use pyo3::prelude::*;
use quipu_calc::FormulaError;
use quipu_calc::program::CompileError;
use quipu_run::failure::{self, Exit, Failure};
use quipu_spec::error::{Code, ErrorKind, ServiceError};

pub(crate) fn raised(failure: impl Into<Failure>) -> PyErr {
    let failure = failure.into();
    let mut text = Vec::new();
    failure::print(&failure, &mut text, false);
    let position = failure.position.as_ref().map(|position| (position.line, position.column));
    let arguments =
        (String::from_utf8_lossy(&text), failure.exit as u8, failure.code.as_deref(), failure.is_from_client, position);
    Python::attach(|py| {
        let error = py.import("quipu._errors").and_then(|errors| errors.call_method1("from_failure", arguments));
        error.map_or_else(|other| other, PyErr::from_value)
    })
}

/// Returns the exception for an invalid argument or variable.
pub(crate) fn invalid(code: Code, message: impl ToString) -> PyErr {
    raised(ServiceError::new(code, message.to_string()).with_kind(ErrorKind::Usage))
}

/// Returns the exception for an error in compiling (`Exit::Data`) or evaluating (`Exit::Evaluation`) a formula.
pub(crate) fn formula_error(text: &str, mut error: FormulaError, exit: Exit) -> PyErr {
    if exit == Exit::Data && error.line.is_none() {
        (error.line, error.column) = (Some(1), Some(1));
    }
    raised(Failure { exit, ..ServiceError::from(CompileError::Formula { text: text.into(), error }).into() })
}

pub(crate) fn warn(py: Python<'_>, message: &str) -> PyResult<()> {
    py.import("quipu._errors")?.call_method1("warn", (message,)).map(drop)
}
