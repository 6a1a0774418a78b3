//! Correlated draws, `x,y=0.7`, by a Gaussian copula.
//!
//! Each correlated variable has a latent standard normal variable. These get the requested correlations by combining
//! independent normals with the Cholesky factor of the correlation matrix. A draw has the same cumulative probability
//! as its latent variable.

use super::error::SourceError;
use super::spread::Spread;
use super::text::{check_name, split_name};
use multiversion::multiversion;
use quipu_formula::parse_literal;
use quipu_kernel::math::{Function1, normal};
use quipu_spec::job::{Correlation, Scalar};
use std::collections::BTreeMap;

/// The maximum number of correlated variables. The cost of the Cholesky factorisation is cubic in the number of
/// variables.
const CORRELATED_MAX: usize = 64;
/// The minimum variance of a correlated variable, conditional on the other variables. With a smaller variance, rounding
/// errors would dominate.
const VARIANCE_MIN: f64 = 1e-9;
/// The number of rows whose latent values are computed together, so that their temporaries stay in the cache.
const CHUNK_ROWS: usize = 512;

/// Parses one correlation.
pub fn parse_correlation(text: &str) -> Result<Correlation, SourceError> {
    let fail = |problem: String| SourceError::Correlation { input: text.to_owned(), problem };
    let usage = || fail("write two variables, = and a number, as in x,y=0.7".into());
    let (names, r) = split_name(text).ok_or_else(usage)?;
    let (first, second) = names.split_once(',').ok_or_else(usage)?;
    let [first, second] = [first, second].map(|name| name.trim().to_owned());
    check_name(&first)?;
    check_name(&second)?;
    let r = match parse_literal(r) {
        Ok(Scalar::Int(r)) => r as f64,
        Ok(Scalar::Float(r)) => r,
        _ => return Err(fail(format!("{r:?} is not a number"))),
    };
    let correlation = Correlation { first, second, r };
    check(&correlation).map_err(fail)?;
    Ok(correlation)
}

/// Formats a correlation in the syntax of [`parse_correlation`].
pub fn correlation_text(correlation: &Correlation) -> String {
    format!("{},{} = {}", correlation.first, correlation.second, correlation.r)
}

fn check(correlation: &Correlation) -> Result<(), String> {
    let Correlation { first, second, r } = correlation;
    if first == second {
        return Err(format!("{first} appears twice; name two variables"));
    }
    if !(-1.0 < *r && *r < 1.0) {
        return Err(format!(
            "{r} is not between -1 and 1; a variable that follows from another one belongs into the formula"
        ));
    }
    Ok(())
}

/// The latent normal variables of the correlated draws.
#[derive(Clone, Debug, Default)]
pub(super) struct Mixture {
    /// Indexes of the correlated variables, in the order of the factor's rows.
    indexes: Vec<usize>,
    /// The Cholesky factor. It is lower triangular, with one row of coefficients per variable.
    factor: Vec<Vec<f64>>,
}

impl Mixture {
    /// Computes the Cholesky factor of the correlation matrix. `names` must be sorted, so that the draws do not depend
    /// on the order in which the user declares them.
    pub(super) fn new(names: &[&String], correlations: &[Correlation]) -> Result<Self, SourceError> {
        let mut pairs = BTreeMap::new();
        for correlation in correlations {
            let fail = |problem| SourceError::Correlation { input: correlation_text(correlation), problem };
            check(correlation).map_err(fail)?;
            let index = |name: &String| {
                names.binary_search(&name).map_err(|_| fail(format!("no draw is called {name}; add it, or correct it")))
            };
            let (a, b) = (index(&correlation.first)?, index(&correlation.second)?);
            if pairs.insert((a.max(b), a.min(b)), correlation.r).is_some() {
                return Err(fail("the pair is given twice; leave one out".into()));
            }
        }
        let mut indexes: Vec<usize> = pairs.keys().flat_map(|(a, b)| [*a, *b]).collect();
        indexes.sort_unstable();
        indexes.dedup();
        if indexes.len() > CORRELATED_MAX {
            let found = indexes.len().to_string();
            return Err(SourceError::TooMany { what: "correlated variables", found, max: CORRELATED_MAX as u64 });
        }
        let mut factor: Vec<Vec<f64>> = Vec::new();
        for (at, index) in indexes.iter().enumerate() {
            let mut parts = Vec::with_capacity(at + 1);
            for (other, other_parts) in indexes.iter().zip(&factor) {
                let r = pairs.get(&(*index, *other)).copied().unwrap_or_default();
                let known: f64 = parts.iter().zip(other_parts).map(|(a, b)| a * b).sum();
                parts.push((r - known) / other_parts.last().unwrap_or(&1.0));
            }
            let rest = 1.0 - parts.iter().map(|part| part * part).sum::<f64>();
            if rest.is_nan() || rest <= VARIANCE_MIN {
                let with = indexes[..at].iter().filter(|other| pairs.contains_key(&(*index, **other)));
                let with: Vec<&str> = with.map(|other| names[*other].as_str()).collect();
                return Err(SourceError::Contradiction { name: names[*index].clone(), others: with.join(", ") });
            }
            parts.push(rest.sqrt());
            factor.push(parts);
        }
        Ok(Self { indexes, factor })
    }

    /// Returns the indexes of the variables that are [mixed](Self::is_mixed).
    pub(super) fn mixed_indexes(&self) -> impl Iterator<Item = usize> {
        self.indexes.iter().copied().filter(|index| self.is_mixed(*index))
    }

    /// Returns whether a variable's latent values depend on other variables. For the first variable of a correlated
    /// group, they are just the normal quantiles of its own random words.
    pub(super) fn is_mixed(&self, index: usize) -> bool {
        self.indexes.binary_search(&index).is_ok_and(|at| self.factor[at][..at].iter().any(|part| *part != 0.0))
    }

    /// Returns the latent normal values of each correlated variable, keyed by its index.
    pub(super) fn scores(&self, spreads: &[Spread], first_row: u64, len: usize) -> BTreeMap<usize, Vec<f64>> {
        if self.indexes.is_empty() {
            return BTreeMap::new();
        }
        let mut scores: Vec<Vec<f64>> = self.indexes.iter().map(|_| Vec::with_capacity(len)).collect();
        let (mut words, mut independent) = ([0; CHUNK_ROWS], vec![[0.0; CHUNK_ROWS]; self.indexes.len()]);
        for first in (0..len).step_by(CHUNK_ROWS) {
            let words = &mut words[..CHUNK_ROWS.min(len - first)];
            for (index, values) in self.indexes.iter().zip(&mut independent) {
                spreads[*index].words(first_row + first as u64, words);
                normal::quantiles(words, &mut values[..words.len()], 0.0, 1.0);
            }
            for (sums, parts) in scores.iter_mut().zip(&self.factor) {
                sums.resize(first + words.len(), 0.0);
                for (part, values) in parts.iter().zip(&independent).filter(|(part, _)| **part != 0.0) {
                    add_multiple(&mut sums[first..], *part, values);
                }
            }
        }
        self.indexes.iter().copied().zip(scores).collect()
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn add_multiple(sums: &mut [f64], factor: f64, values: &[f64]) {
    for (sum, value) in sums.iter_mut().zip(values) {
        *sum += factor * value;
    }
}

/// Converts standard normal values to `u64` values that, read as fractions of 2^64, are their cumulative probabilities.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn words_of_scores(scores: &[f64], out: &mut [u64]) {
    let lower: Vec<f64> = scores.iter().map(|z| -z.abs()).collect();
    Function1::NormCdf.over(&lower, bytemuck::cast_slice_mut(out));
    for (word, z) in out.iter_mut().zip(scores) {
        let below = fixed_point(f64::from_bits(*word));
        *word = if *z > 0.0 { !below } else { below };
    }
}

/// Returns `floor(p * 2^64)` for `p` in [0, 1). Uses shifts, because a cast does not vectorise with AVX2.
#[inline(always)]
fn fixed_point(p: f64) -> u64 {
    let significand = (p.to_bits() << 11) | (1 << 63);
    let shift = (0.5_f64.to_bits() >> 52).wrapping_sub(p.to_bits() >> 52);
    if shift < 64 { significand >> shift } else { 0 }
}

#[cfg(test)]
mod tests {
    #[test]
    fn fixed_point_matches_a_cast() {
        let powers = (1..1100).map(|exponent| 0.5_f64.powi(exponent));
        for p in powers.flat_map(|power| [power, power.next_down(), power * 1.234_567_890_123]) {
            assert_eq!(super::fixed_point(p), (p * 2.0_f64.powi(64)) as u64, "{p:e}");
        }
    }
}
