//! Procedures that take several calls of a [`JobService`](crate::service::JobService). The command line, the library and
//! the HTTP server share them.
//!
//! | procedure | the driver decides | the caller provides |
//! |---|---|---|
//! | [`evaluate`] | whether formulas are evaluated synchronously or as a job | an [`EvalRunner`] |
//! | [`WorkbookRun`] | the order of passes, their input tables, and which outputs are results | a [`PassRunner`] |
//!
//! A runner submits each job, reports its progress and decides where its output goes. The futures of the driver are `Send`
//! if those of the runner are.

mod eval;
mod results;
mod totals;
mod workbook;

pub use eval::{EvalRunner, SYNCHRONOUS_FORMULAS_MAX, evaluate, evaluate_synchronously};
pub use results::collect_results;
pub use totals::{bind_totals, bind_totals_with};
pub use workbook::{PassRunner, WorkbookRun};
