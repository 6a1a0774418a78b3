//! The results of a finished job that are estimates.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The aggregates of a job that are estimates, by name. With groups, those that are an estimate in any group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResultEstimates {
    /// Quantiles, each with a finite bound on its absolute error.
    pub quantiles: BTreeMap<String, f64>,
    /// Counts of distinct values.
    pub distinct_counts: BTreeSet<String>,
    /// Whether workers merged the groups, which rules out the further passes of exact quantiles.
    pub is_direct: bool,
}

/// Equality is reflexive, because no error bound is NaN.
impl Eq for ResultEstimates {}

impl ResultEstimates {
    /// Returns whether every result is exact.
    pub fn is_empty(&self) -> bool {
        self.quantiles.is_empty() && self.distinct_counts.is_empty()
    }

    /// Adds a quantile, or raises its error bound.
    pub fn add_quantile(&mut self, name: &str, error: f64) {
        let bound = self.quantiles.entry(name.to_owned()).or_default();
        *bound = bound.max(error);
    }

    /// Adds the estimates of other groups of the same job.
    pub fn merge(&mut self, other: Self) {
        other.quantiles.iter().for_each(|(name, error)| self.add_quantile(name, *error));
        self.distinct_counts.extend(other.distinct_counts);
        self.is_direct |= other.is_direct;
    }
}
