//! Client-side procedures that take several calls of a [`JobService`](crate::service::JobService).

mod eval;
mod workbook;

pub use eval::{FORMULAS_AT_ONCE_MAX, evaluate_at_once};
pub use workbook::WorkbookRun;
