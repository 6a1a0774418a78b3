//! Distributions whose parameters are formulas.

use super::ColumnType;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A distribution whose parameters and bounds are formulas, which are evaluated for each row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DependentDistribution {
    /// The kind of distribution.
    pub family: DrawFamily,
    /// One formula for each parameter, in the order of the distribution with fixed parameters.
    pub parameters: Vec<String>,
    /// If given, what the parameters are instead: `mean` and `sd` of the variable, or two percentiles such as `p5` and
    /// `p95`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// The formula of the lower bound, if the distribution is truncated below.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lo: Option<String>,
    /// The formula of the upper bound, if the distribution is truncated above.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hi: Option<String>,
}

impl DependentDistribution {
    /// Returns the formulas of the parameters, then those of the bounds.
    pub fn formulas(&self) -> impl Iterator<Item = &String> {
        self.parameters.iter().chain(&self.lo).chain(&self.hi)
    }

    /// Returns whether the distribution has a bound.
    pub fn is_truncated(&self) -> bool {
        self.lo.is_some() || self.hi.is_some()
    }
}

/// Formats the distribution in the syntax of `--draw`.
impl fmt::Display for DependentDistribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named =
            Vec::from_iter(self.names.iter().zip(&self.parameters).map(|(name, text)| format!("{name}={text}")));
        let (name, parameters) =
            (self.family.name(), if named.is_empty() { &self.parameters } else { &named }.join(","));
        if !self.is_truncated() {
            return write!(f, "{name}({parameters})");
        }
        let [lo, hi] = [&self.lo, &self.hi].map(|bound| bound.as_deref().unwrap_or_default());
        write!(f, "truncated({name}({parameters}),{lo},{hi})")
    }
}

/// A kind of distribution with numeric parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum DrawFamily {
    /// `uniform(a,b)`
    Uniform,
    /// `normal(mean,sd)`
    Normal,
    /// `lognormal(mu,sigma)`
    LogNormal,
    /// `exponential(rate)`
    Exponential,
    /// `triangular(lo,mode,hi)`
    Triangular,
    /// `pert(lo,mode,hi)`
    Pert,
    /// `beta(a,b)`
    Beta,
    /// `gamma(shape,scale)`
    Gamma,
    /// `weibull(shape,scale)`
    Weibull,
    /// `student(df)`
    Student,
    /// `bernoulli(p)`
    Bernoulli,
    /// `integer(lo,hi)`
    Integer,
    /// `poisson(mean)`
    Poisson,
    /// `binomial(n,p)`
    Binomial,
    /// `geometric(p)`
    Geometric,
    /// `discrete(w0,w1,..)`
    Discrete,
    /// `gumbel(location,scale)`
    Gumbel,
    /// `pareto(shape,scale)`
    Pareto,
    /// `loguniform(a,b)`
    LogUniform,
}

impl DrawFamily {
    /// Every family.
    pub const ALL: [Self; 19] = [
        Self::Uniform,
        Self::Normal,
        Self::LogNormal,
        Self::Exponential,
        Self::Triangular,
        Self::Pert,
        Self::Beta,
        Self::Gamma,
        Self::Weibull,
        Self::Student,
        Self::Bernoulli,
        Self::Integer,
        Self::Poisson,
        Self::Binomial,
        Self::Geometric,
        Self::Discrete,
        Self::Gumbel,
        Self::Pareto,
        Self::LogUniform,
    ];

    /// Returns the family's name in `--draw` and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Normal => "normal",
            Self::LogNormal => "lognormal",
            Self::Exponential => "exponential",
            Self::Triangular => "triangular",
            Self::Pert => "pert",
            Self::Beta => "beta",
            Self::Gamma => "gamma",
            Self::Weibull => "weibull",
            Self::Student => "student",
            Self::Bernoulli => "bernoulli",
            Self::Integer => "integer",
            Self::Poisson => "poisson",
            Self::Binomial => "binomial",
            Self::Geometric => "geometric",
            Self::Discrete => "discrete",
            Self::Gumbel => "gumbel",
            Self::Pareto => "pareto",
            Self::LogUniform => "loguniform",
        }
    }

    /// Returns the type of the drawn values.
    pub fn column_type(self) -> ColumnType {
        match self {
            Self::Bernoulli => ColumnType::Boolean,
            Self::Integer | Self::Poisson | Self::Binomial | Self::Geometric | Self::Discrete => ColumnType::Int,
            _ => ColumnType::Float,
        }
    }

    /// Returns whether the parameter at `index` must be a whole number.
    pub fn takes_int(self, index: usize) -> bool {
        matches!((self, index), (Self::Integer, 0 | 1) | (Self::Binomial, 0))
    }
}
