//! Computes draws for many rows at once. The results are bit-identical to [`Inversion::draw`](super::Inversion::draw).

use super::{BlockDraws, DependentSampler, Variate};
use crate::source::inversion::PROBABILITY_MIN;
use crate::source::parameters::{DrawNumber, check, with_parameters};
use crate::source::sample::fraction;
use quipu_kernel::math::{DistributionFamily, Function1, STRIP_ROWS};
use quipu_spec::block::{Column, Values};
use quipu_spec::job::DrawFamily;

/// The values of a parameter in a block.
#[derive(Clone, Copy)]
enum Numbers<'a> {
    Constant(DrawNumber),
    Floats(&'a [f64]),
    Ints(&'a [i64]),
}

impl Numbers<'_> {
    #[inline(always)]
    fn at(self, row: usize) -> DrawNumber {
        match self {
            Self::Constant(number) => number,
            Self::Floats(floats) => DrawNumber::Float(floats[row]),
            Self::Ints(ints) => DrawNumber::Int(ints[row]),
        }
    }
}

impl DependentSampler {
    /// Computes draws with the family's vector kernel, if any. Returns the rows that still need a draw, in order.
    pub(super) fn draw_batches(
        &self,
        variates: &Column,
        varying: &[Values],
        rows: Vec<usize>,
        out: &mut BlockDraws,
    ) -> Vec<usize> {
        use {DistributionFamily as Kernel, DrawFamily as F};
        let numbers = self.untruncated_numbers(varying);
        let (mut open, mut values) = (Vec::new(), [0.0; STRIP_ROWS]);
        for batch in rows.chunks(STRIP_ROWS) {
            let values = &mut values[..batch.len()];
            // Each arm writes NaN for the rows that it does not compute.
            match (self.family, numbers.as_deref(), variates) {
                (F::Normal, Some(&[mean, sd]), Column::Float(scores)) => {
                    normals(F::Normal, [mean, sd], scores, batch, values);
                }
                (F::LogNormal, Some(&[mean, sd]), Column::Float(scores)) => {
                    let logs = &mut [0.0; STRIP_ROWS][..batch.len()];
                    normals(F::LogNormal, [mean, sd], scores, batch, logs);
                    Function1::Exp.over(logs, values);
                }
                (F::Poisson, Some(&[mean]), Column::Int(words)) => {
                    quantiles(F::Poisson, Kernel::Poisson, [mean], words, batch, values);
                }
                (F::Binomial, Some(&[n, p]), Column::Int(words)) => {
                    quantiles(F::Binomial, Kernel::Binomial, [n, p], words, batch, values);
                }
                (F::Beta, Some(&[a, b]), Column::Int(words)) => {
                    quantiles(F::Beta, Kernel::Beta, [a, b], words, batch, values);
                }
                (F::Gamma, Some(&[shape, scale]), Column::Int(words)) => {
                    quantiles(F::Gamma, Kernel::Gamma, [shape, scale], words, batch, values);
                    values.iter_mut().zip(batch).for_each(|(value, row)| *value *= scale.at(*row).float());
                }
                (F::Student, Some(&[df]), Column::Int(words)) => {
                    quantiles(F::Student, Kernel::Student, [df], words, batch, values);
                }
                (F::Beta | F::Pert | F::Gamma | F::Student | F::Poisson | F::Binomial, _, Column::Int(words)) => {
                    self.draw_deferred(words, varying, batch, out, &mut open);
                    continue;
                }
                _ => return rows,
            }
            for (row, value) in batch.iter().zip(values) {
                if value.is_nan() {
                    open.push(*row);
                } else {
                    out.draws[*row] = DrawNumber::Float(*value);
                }
            }
        }
        open
    }

    /// Returns the parameters, if all are floats or ints and the distribution has no bounds.
    fn untruncated_numbers<'a>(&self, varying: &'a [Values]) -> Option<Vec<Numbers<'a>>> {
        let mut numbers: Vec<_> = self.constants.iter().copied().map(Numbers::Constant).collect();
        for (index, values) in self.varying.iter().zip(varying) {
            numbers[*index] = match &values.column {
                Column::Float(floats) => Numbers::Floats(floats),
                Column::Int(ints) => Numbers::Ints(ints),
                _ => return None,
            };
        }
        (self.has_bounds == [false; 2]).then_some(numbers)
    }

    /// Builds each row's distribution, then computes the quantiles in one batch. Adds unresolved rows to `open`.
    fn draw_deferred(
        &self,
        words: &[i64],
        varying: &[Values],
        rows: &[usize],
        out: &mut BlockDraws,
        open: &mut Vec<usize>,
    ) {
        let mut deferred = Vec::with_capacity(rows.len());
        self.for_each_inversion(varying, rows, &mut out.failures, |row, inversion, _| {
            let word = words[row].cast_unsigned();
            match inversion.deferred(word) {
                Some(draw) => deferred.push((row, draw)),
                None => out.draws[row] = inversion.draw(Variate::Word(word), false),
            }
        });
        let Some((_, first)) = deferred.first() else { return };
        let arguments: Vec<_> = deferred.iter().map(|(_, draw)| draw.arguments).collect();
        let mut quantiles = vec![0.0; arguments.len()];
        first.family.try_quantiles(&arguments, &mut quantiles);
        for ((row, draw), quantile) in deferred.iter().zip(quantiles) {
            if quantile.is_nan() {
                open.push(*row);
            } else {
                out.draws[*row] = draw.finish(quantile);
            }
        }
    }
}

/// Returns whether `parameters` are valid. When inlined with a constant `family`, this is only a few comparisons.
#[inline(always)]
fn is_valid(family: DrawFamily, parameters: &[DrawNumber]) -> bool {
    matches!(&with_parameters(family, parameters), Ok(distribution) if check(distribution).is_ok())
}

#[inline(always)]
fn normals(family: DrawFamily, [mean, sd]: [Numbers<'_>; 2], scores: &[f64], rows: &[usize], out: &mut [f64]) {
    for (row, out) in rows.iter().zip(out) {
        let (mean, sd) = (mean.at(*row), sd.at(*row));
        *out = if is_valid(family, &[mean, sd]) { mean.float() + sd.float() * scores[*row] } else { f64::NAN };
    }
}

#[inline(always)]
fn quantiles<const N: usize>(
    family: DrawFamily,
    kernel: DistributionFamily,
    parameters: [Numbers<'_>; N],
    words: &[i64],
    rows: &[usize],
    out: &mut [f64],
) {
    let least = if family == DrawFamily::Student { PROBABILITY_MIN } else { 0.0 };
    let (mut arguments, mut invalid) = (Vec::with_capacity(rows.len()), Vec::new());
    for (at, row) in rows.iter().enumerate() {
        // If `N` is 1, `b` repeats `a`, and the kernel ignores it.
        let (a, b) = (parameters[0].at(*row), parameters[N - 1].at(*row));
        if is_valid(family, &[a, b][..N]) {
            arguments.push([fraction(words[*row].cast_unsigned()).max(least), a.float(), b.float()]);
        } else {
            // These placeholder arguments are valid for every kernel.
            arguments.push([0.5, 1.0, 1.0]);
            invalid.push(at);
        }
    }
    kernel.try_quantiles(&arguments, out);
    invalid.into_iter().for_each(|at| out[at] = f64::NAN);
}

#[cfg(test)]
mod tests {
    use super::{BlockDraws, Column, DependentSampler, DrawNumber, Values};
    use crate::source::{RowSource, SampleSource, parse_draw};
    use quipu_formula::parse_literal;
    use quipu_spec::block::{Block, RowState};
    use quipu_spec::job::Distribution;

    #[test]
    fn batched_sampling_matches_row_by_row_sampling() {
        const ROWS: usize = 1500;
        // Each range includes invalid parameter values, so that some rows fail.
        let names = ["a", "p", "n"];
        let parameters = ["a=uniform(-2,40)", "p=uniform(-0.05,1.05)", "n=integer(-5,300)"];
        let distributions = "normal(n,a) lognormal(n,a) poisson(a) poisson(n) binomial(n,p) binomial(a,p) \
            binomial(20,p) gamma(a,p) beta(a,n) beta(a,a) pert(p,a,30) pert(a,a,a) student(a) \
            truncated(poisson(a),3,n) truncated(binomial(n,p),a,) truncated(gamma(a,2),p,n) truncated(student(a),p,) \
            truncated(beta(a,n),,p)";
        for text in distributions.split_whitespace().map(|text| format!("x={text}")) {
            let draws: Vec<_> = parameters.into_iter().chain([&*text]).map(|text| parse_draw(text).unwrap()).collect();
            let Distribution::Dependent(dependent) = &draws[3].distribution else { panic!("{text} has no formula") };
            let mut block = Block::default();
            SampleSource::new(&draws, ROWS as u64, 1).unwrap().fill(0, ROWS, &mut block);
            let (mut constants, mut varying) = (Vec::new(), Vec::new());
            for formula in dependent.formulas() {
                let index = names.iter().position(|name| *name == formula);
                constants.push(index.is_none().then(|| parse_literal(formula).unwrap()));
                varying.extend(index.map(|index| Values { column: block.columns[index].clone(), ..Values::default() }));
            }
            let sampler = DependentSampler::new(&text, dependent, &constants, false).unwrap();
            let rows: Vec<usize> = (0..ROWS).filter(|row| row % 7 != 3).collect();
            let mut states = vec![RowState::Null; ROWS];
            rows.iter().for_each(|row| states[*row] = RowState::Valid);
            let variates: &Column = &block.columns[3];
            let mut single = BlockDraws { draws: vec![DrawNumber::Int(0); ROWS], failures: Vec::new() };
            sampler.draw_rows(variates, &varying, &rows, &mut single);
            let expected = (sampler.column(&single.draws), single.failures);
            assert_eq!(sampler.draw(variates, &varying, &states), expected, "{text}");
        }
    }
}
