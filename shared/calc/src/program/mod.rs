//! Compiled programs: [`JobProgram`] is a job that is compiled once and run shard by shard, and [`FormulaProgram`] is a
//! formula outside a job.

mod call_finder;
mod columnar;
mod compile;
mod copying;
mod cutoff;
mod draws;
mod duplicates;
mod edits;
mod elements;
mod error_bars;
mod filter;
mod fingerprint;
mod formula_program;
mod formula_run;
mod formulas;
mod grid;
mod group_notes;
mod guard;
mod intervals;
mod key_encoding;
mod keyed;
mod metadata;
mod nesting;
mod notes;
mod nulls;
pub mod order_checks;
mod output;
mod pushdown;
mod ranks;
mod reductions;
mod results;
mod run;
mod scope;
mod sensitivity;
mod shared_threshold;
mod sheet;
mod slices;
mod sort_keys;
mod sorted_rows;
mod spilled_rows;
mod streamed;
mod supplied;
mod text_rows;
mod threshold;
pub mod totals;
mod uncertainty;
mod until;
mod window_call;
pub mod windows;
mod worker_spec;

pub use crate::error::{CompileError, RunError};
pub(crate) use compile::result_column;
pub use compile::{JobProgram, is_stringified};
pub use fingerprint::Fingerprints;
pub use formula_program::{FormulaContext, FormulaProgram, RefusedFormula};
pub use key_encoding::{KeyEncoder, canonical_floats, numeric_keys};
pub use metadata::lost_metadata;
pub use notes::stringified_note;
pub use quipu_kernel::control::RunControl;
pub(crate) use results::scalar_of_json;
pub use results::{GroupBlockSink, ResultShape};
pub use shared_threshold::SharedThreshold;
#[doc(hidden)]
pub use slices::{SlicePlan, SliceStep};
pub use sort_keys::sort_column;
pub use threshold::THRESHOLD_ROWS_MAX;
pub use worker_spec::converted_bindings;

use bytes::Bytes;
use quipu_kernel::budget::Charge;
use quipu_spec::block::RowError;
use quipu_spec::evaluation::EvalTier;
use quipu_table::TableFile;
use quipu_table::dataset::{PartSlices, ScannedInput};
use std::sync::Arc;

/// The locally available input of a shard.
#[derive(Clone, Debug)]
pub enum ProgramInput {
    /// Rows that are generated from the spec.
    Generated,
    /// Formulas of an `eval`.
    Formulas(Vec<String>),
    /// A byte range of a file.
    File {
        /// The open file.
        file: Arc<TableFile>,
        /// The offset of the first byte.
        offset: u64,
        /// The length in bytes.
        len: u64,
    },
    /// The bytes of whole records.
    Records(Bytes),
    /// Rows of the parts of a dataset.
    Dataset(Arc<PartSlices>),
    /// Blocks of a text table that this process reads once for all shards.
    Scanned(ScannedInput),
}

/// The output of a shard.
#[derive(Debug)]
pub struct ProgramOutput {
    /// The tier that evaluated most of the shard's rows.
    pub tier: EvalTier,
    /// The number of evaluated rows.
    pub rows: u64,
    /// The number of failed rows.
    pub failed: u64,
    /// The errors of the first failed rows.
    pub errors: Vec<RowError>,
    /// The rendered rows or, if the job has reductions, the serialised reducers.
    pub bytes: Bytes,
    /// The memory charge for `bytes` against the run's memory budget.
    pub charge: Option<Charge>,
    /// The number of rows at the end of the shard that were not processed, because the output would have become too
    /// large.
    pub rows_left: u64,
}

#[cfg(test)]
mod tests;
