//! Limits of aggregates and of their partials.

/// Bins of a histogram: its partial then stays below a megabyte, and its JSON below four.
pub const BINS_MAX: u32 = 100_000;

/// Reductions of one job. Each costs a pass over every block.
pub const REDUCTIONS_MAX: usize = 64;

/// Different values up to which `distinct` counts them. Beyond, it estimates with a standard error of 0.41 %.
pub const DISTINCT_EXACT_MAX: usize = 65_536;

/// The largest partial that is read. A sketch with every bucket of both signs is 25 MB, a full histogram 1 MB.
pub const PARTIAL_BYTES_MAX: usize = 32 << 20;

/// Names of inputs, far above the columns of any table that is worth a formula.
pub(super) const INPUTS_MAX: usize = 1 << 16;
