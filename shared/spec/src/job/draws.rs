//! Random variables and their distributions.

use super::{DependentDistribution, Scalar};
use serde::{Deserialize, Serialize};

/// One random variable of a sample.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Draw {
    /// The variable.
    pub name: String,
    /// The variable's distribution.
    pub distribution: Distribution,
    /// The lower bound, if the distribution is truncated below.
    #[serde(default)]
    pub lo: Option<f64>,
    /// The upper bound, if the distribution is truncated above.
    #[serde(default)]
    pub hi: Option<f64>,
    /// A formula that transforms the draw. In it, the variable's own name is the value drawn from the distribution; it
    /// may also read other variables. By default, the drawn value.
    #[serde(default)]
    pub formula: Option<String>,
}

impl Draw {
    /// Returns the lookup and the column of an empirical distribution.
    pub fn empirical(&self) -> Option<(&str, &str)> {
        if let Distribution::Empirical { lookup, column } = &self.distribution { Some((lookup, column)) } else { None }
    }

    /// Returns the formulas of the parameters and bounds, and the one that transforms the draw.
    pub fn formulas(&self) -> impl Iterator<Item = &String> {
        let dependent =
            if let Distribution::Dependent(dependent) = &self.distribution { Some(dependent) } else { None };
        dependent.into_iter().flat_map(DependentDistribution::formulas).chain(&self.formula)
    }
}

/// Random variables of the rows of a table: row i has draw i of a sample with this seed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RowDraws {
    /// The seed of all draws.
    #[serde(default)]
    pub seed: u64,
    /// The variables; their formulas may read columns.
    pub variables: Vec<Draw>,
}

/// The correlation between two random variables.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Correlation {
    /// The first variable.
    pub first: String,
    /// The second variable.
    pub second: String,
    /// Between -1 and 1: the correlation parameter of a Gaussian copula.
    pub r: f64,
}

/// How the draws of a variable are spread over its distribution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum SampleMethod {
    /// Independent draws.
    #[default]
    Random,
    /// A Latin hypercube: one draw in each of n equally likely strata, where n is the number of rows.
    Latin,
    /// A scrambled Sobol sequence, which covers the joint space of all variables evenly.
    Sobol,
}

/// Distributions of draws. Parameters are finite.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// Uniform over `[a, b)`.
    Uniform(f64, f64),
    /// Normal with mean and standard deviation.
    Normal(f64, f64),
    /// Exponential with a rate.
    Exponential(f64),
    /// True with this probability.
    Bernoulli(f64),
    /// Uniform integers, both ends included.
    Integer(i64, i64),
    /// One of these values, each equally likely. All have the same type.
    Choice(Vec<Scalar>),
    /// A float whose logarithm is normal with this mean and standard deviation.
    LogNormal(f64, f64),
    /// Triangular: least value, likeliest value, greatest value.
    Triangular(f64, f64, f64),
    /// PERT, a beta distribution of three estimates: least value, likeliest value, greatest value.
    Pert(f64, f64, f64),
    /// Beta with two shapes.
    Beta(f64, f64),
    /// Gamma with shape and scale.
    Gamma(f64, f64),
    /// Weibull with shape and scale.
    Weibull(f64, f64),
    /// Student's t with degrees of freedom.
    Student(f64),
    /// Poisson with a mean.
    Poisson(f64),
    /// The number of successes in independent trials.
    Binomial {
        /// Number of trials.
        #[cfg_attr(feature = "openapi", schema(maximum = 1_000_000_000_000_i64))]
        n: u64,
        /// Probability of success.
        p: f64,
    },
    /// The number of the first successful trial, counted from 1, given the probability of success.
    Geometric(f64),
    /// An integer from 0, with probability proportional to the weight at that index.
    Discrete(Vec<f64>),
    /// A distribution whose parameters are formulas.
    Dependent(DependentDistribution),
    /// Gumbel, the distribution of maxima, with location and scale.
    Gumbel(f64, f64),
    /// Pareto with shape and scale. The scale is the least value.
    Pareto(f64, f64),
    /// A float between two positive bounds, whose logarithm is uniform.
    LogUniform(f64, f64),
    /// One of the numbers in a column of a lookup, as a float; each row is equally likely.
    Empirical {
        /// The name of the lookup, which needs no key.
        lookup: String,
        /// The column's header, or its name in formulas.
        column: String,
    },
}
