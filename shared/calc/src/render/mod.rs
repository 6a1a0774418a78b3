//! Renders values as text. This module re-exports the renderers of `quipu-table`, and formats the results of `eval`.
//!
//! Results of `eval` are sent as JSON lines ([`write_eval_line`]). Every other format is derived from such a line, so
//! that the output is the same wherever the formula ran.

mod eval;

pub use eval::{
    EVAL_CSV_HEADER, EvalFailure, EvalOutcome, EvalResult, ValueType, csv_of, plain_of, write_eval_line,
    write_eval_object, write_typed_value,
};
pub use quipu_table::render::*;
