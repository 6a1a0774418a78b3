//! Limits of aggregates and of their partials.

/// Maximum number of bins in a histogram. At this limit, the histogram's partial stays below 1 MB, and its JSON below 4
/// MB.
pub(super) const BINS_MAX: u32 = 100_000;

/// Maximum number of reductions in one job. Each reduction costs one loop over every block.
pub const REDUCTIONS_MAX: usize = 64;

/// Maximum number of distinct values that `distinct` counts exactly. Larger counts are estimated, with a standard error
/// of 0.41 %.
pub const DISTINCT_EXACT_MAX: usize = 65_536;

/// Maximum size of a serialized partial that is accepted. For comparison, a quantile sketch that uses every bucket
/// takes 25 MB, and the largest histogram takes 1 MB.
pub(super) const PARTIAL_BYTES_MAX: usize = 32 << 20;

/// Maximum number of input variable names in a partial. No realistic table has nearly this many columns.
pub(super) const INPUTS_MAX: usize = 1 << 16;
