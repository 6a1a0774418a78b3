//! Aggregates, and the results that are computed from them.

use serde::{Deserialize, Serialize};

/// One result of a job that aggregates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ResultFormula {
    /// The result's name. Without a formula, the result is the aggregate of this name.
    pub name: String,
    /// A formula over the aggregates, the keys and earlier results, each by its name: `sum(a) / sum(b)`.
    #[serde(default)]
    pub formula: Option<String>,
}

/// A reduction of a column or formula.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Aggregate {
    /// How values are reduced.
    pub reduction: Reduction,
    /// The formula to reduce, which may name columns and other formulas. By default, the job's only computed column.
    /// `count` counts rows if this is `*`, or if this is absent and the job has several computed columns.
    #[serde(default)]
    pub of: Option<String>,
    /// The second formula of a reduction that has two, such as the weights of a mean.
    #[serde(default)]
    pub with: Option<String>,
    /// The name of the result; without it, the reduction as it is written.
    #[serde(default)]
    pub name: Option<String>,
}

impl Aggregate {
    /// Returns whether this is `count(*)`.
    pub fn counts_rows(&self) -> bool {
        self.reduction == Reduction::Count && self.of.as_deref() == Some("*")
    }

    /// Returns the formulas that are reduced.
    pub fn formulas(&self) -> impl Iterator<Item = &String> {
        let first = if self.counts_rows() { None } else { self.of.as_ref() };
        first.into_iter().chain(&self.with)
    }
}

/// An aggregate that merges the partials of shards into one value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Reduction {
    /// The number of rows with a value.
    Count,
    /// Sum.
    Sum,
    /// Arithmetic mean.
    Mean,
    /// Least value; NaN if any is NaN.
    Min,
    /// Greatest value; NaN if any is NaN.
    Max,
    /// The first row with the least value, with its inputs.
    Argmin,
    /// The first row with the greatest value, with its inputs.
    Argmax,
    /// Sample variance (n - 1).
    Variance,
    /// Square root of the sample variance.
    Stddev,
    /// True where any value is true.
    Any,
    /// True where all values are true.
    All,
    /// Counts in equal bins over `[lo, hi]`.
    Histogram {
        /// Lower edge.
        lo: f64,
        /// Upper edge, included in the last bin.
        hi: f64,
        /// Number of bins.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 100_000))]
        bins: u32,
    },
    /// Quantile with linear interpolation. Above 65,536 values it is an estimate within 0.1 %, unless the job has `exact` or
    /// `exact_quantiles`.
    Quantile(f64),
    /// Quantile with a choice of interpolation, optionally exact for any number of values.
    #[serde(rename = "quantile_by")]
    QuantileBy {
        /// The probability, from 0 to 1.
        p: f64,
        /// The interpolation between two values.
        #[serde(default)]
        method: QuantileMethod,
        /// Whether to read the rows up to four times, if that is needed for an exact result.
        #[serde(default)]
        exact: bool,
    },
    /// The quantile 0.5.
    Median,
    /// The value of the first row that has one.
    First,
    /// The value of the last row that has one.
    Last,
    /// The number of different values: exact up to 65,536, and an estimate beyond.
    Distinct,
    /// Product, as a float.
    Product,
    /// Geometric mean.
    Geomean,
    /// Mean with the second formula as weights.
    #[serde(rename = "weighted_mean")]
    WeightedMean,
    /// Sample covariance (n - 1) of two formulas.
    Cov,
    /// Pearson's correlation of two formulas.
    Corr,
    /// Slope of the least-squares line of the first formula over the second.
    Slope,
    /// Intercept of the least-squares line of the first formula over the second.
    Intercept,
    /// The greatest values, with their rows.
    Top {
        /// The number of values to keep.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 1_000))]
        rows: u32,
    },
    /// The least values, with their rows.
    Bottom {
        /// The number of values to keep.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 1_000))]
        rows: u32,
    },
    /// Counts in equal bins from the least to the greatest finite value; rows are read twice.
    #[serde(rename = "auto_histogram")]
    AutoHistogram {
        /// Number of bins.
        #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 100_000))]
        bins: u32,
    },
    /// Quantile in one pass, even with `exact_quantiles`: above 65,536 values, an estimate within 0.1 %.
    #[serde(rename = "quantile_estimate")]
    QuantileEstimate {
        /// The probability, from 0 to 1.
        p: f64,
        /// The interpolation between two values.
        #[serde(default)]
        method: QuantileMethod,
    },
    /// Sample skewness, adjusted for bias.
    Skewness,
    /// Sample excess kurtosis, adjusted for bias.
    Kurtosis,
    /// Expected shortfall: the mean of the values beyond the quantile of this probability. Rows may be read several times.
    Shortfall(f64),
    /// The shortest interval that holds a share of the values. Rows may be read up to four times.
    Interval {
        /// The share, from 0 to 1.
        p: f64,
        /// Which end of the interval to return. By default, the result is an object with both ends.
        #[serde(default)]
        end: Option<IntervalEnd>,
    },
}

/// One end of an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum IntervalEnd {
    /// The lower end.
    Low,
    /// The upper end.
    High,
}

impl Reduction {
    /// Returns the probability and interpolation of a quantile; `None` for other reductions.
    pub fn as_quantile(&self) -> Option<(f64, QuantileMethod)> {
        match *self {
            Self::Median => Some((0.5, QuantileMethod::Linear)),
            Self::Quantile(p) => Some((p, QuantileMethod::Linear)),
            Self::QuantileBy { p, method, .. } | Self::QuantileEstimate { p, method } => Some((p, method)),
            _ => None,
        }
    }

    /// Returns whether the reduction takes two formulas.
    pub fn takes_two(&self) -> bool {
        matches!(self, Self::WeightedMean | Self::Cov | Self::Corr | Self::Slope | Self::Intercept)
    }
}

/// How a quantile is interpolated when its position, `p * (n - 1)`, lies between two values. The names are those of
/// numpy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum QuantileMethod {
    /// Linear interpolation.
    #[default]
    Linear,
    /// The lower value.
    Lower,
    /// The higher value.
    Higher,
    /// The nearer value; on a tie, the one of even rank.
    Nearest,
    /// Gives the lower end of the quantile's 95 % confidence interval, assuming that the values are independent.
    #[serde(rename = "ci_low")]
    CiLow,
    /// The upper end of that interval. An end is infinite if there are too few values.
    #[serde(rename = "ci_high")]
    CiHigh,
    /// The value half a rank below Hazen's quantile, for the error bars of replicates.
    #[serde(rename = "hazen_low")]
    HazenLow,
    /// The value half a rank above it.
    #[serde(rename = "hazen_high")]
    HazenHigh,
}
