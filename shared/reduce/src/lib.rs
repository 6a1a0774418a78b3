//! Aggregates and groups whose results are bit-identical for any sharding. Evaluating formulas does not belong here.
//!
//! A [`ReducerSet`] takes blocks ([`ReducerSet::push`]), merges with other sets of the same job in any order
//! ([`ReducerSet::merge`]) and yields one JSON document ([`ReducerSet::finish`]). Each aggregator that processes whole
//! blocks has its own file. [`sum`](self) sums each block in a fixed number of lanes and adds the block sums exactly,
//! variance merges blocks along a fixed binary tree of block numbers, minimum and maximum use a total order of (value,
//! row), and histograms add integer counts. The other reductions use the same aggregators as grouped jobs, with a
//! single group.
//!
//! A row without a value (null, filtered or failed) is ignored. With no values, `count` and `sum` are 0, `any` is
//! false, `all` is true, `histogram` has zeros, and everything else is null. `variance` and `stddev` need two values.
//!
//! In exact mode, a set adds every value and its square to wide accumulators, so that `sum`, `mean`, `variance` and
//! `stddev` are the correctly rounded true values. Its quantiles may take further passes ([`JobReducers::next_pass`]).

#![warn(missing_docs, unnameable_types)]

mod aggregators;
mod bounded;
mod cells;
mod confidence;
mod decimals;
mod encoding;
mod error;
mod exact;
mod extremes;
mod groups;
mod histogram;
mod job;
mod json;
mod kernels;
mod key_column;
mod lanes;
mod limits;
mod moments;
mod numbered;
mod parse;
mod partial;
mod prefetch;
mod radix;
mod set;
mod sketch;
mod split;
mod sum;
mod wide;

#[cfg(test)]
mod tests;

pub use aggregators::VALUES_KEPT_MAX;
pub use confidence::{ErrorBar, finite_floats, number_of, sobol_sums};
pub use error::ReduceError;
#[doc(hidden)]
pub use groups::KeyNumbers;
pub use groups::{
    CompactedRuns, EntrySorter, GroupPlan, GroupReducers, GroupSummary, KeyRanges, KeySamples, RowsSink, RunFile,
    RunIndex, RunStorage, column_of_values, count_entries, first_entries, group_file, result_type, row_file,
    sorted_values, write_entry,
};
pub use job::{ColumnReducers, FurtherPass, JobReducers, NamedResult};
pub use json::scalar_json;
pub use key_column::KeyColumn;
pub use limits::{DISTINCT_EXACT_MAX, REDUCTIONS_MAX};
pub use numbered::NumberedGroups;
pub use parse::{aggregate_name, parse_aggregates, parse_reductions, plain_reductions, reduction_name, split_list};
pub use parse::{check_aggregates, is_reduction, median_option, ranked_rows, split_name};
pub use set::{ReducerSet, takes};
