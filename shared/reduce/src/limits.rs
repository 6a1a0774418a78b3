//! Limits of aggregates and of their partials.

/// Most bins of a histogram. Its partial then stays below 1 MB, and its JSON below 4 MB.
pub(super) const BINS_MAX: u32 = 100_000;

/// Most reductions of one job. Each costs a pass over every block.
pub const REDUCTIONS_MAX: usize = 64;

/// Most distinct values that `distinct` counts exactly. Above that, it estimates with a standard error of 0.41 %.
pub const DISTINCT_EXACT_MAX: usize = 65_536;

/// The largest partial that is read. A sketch with every bucket of both signs is 25 MB, a full histogram 1 MB.
pub(super) const PARTIAL_BYTES_MAX: usize = 32 << 20;

/// Most input names in a partial, far more than the columns of any realistic table.
pub(super) const INPUTS_MAX: usize = 1 << 16;
