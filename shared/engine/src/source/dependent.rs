//! Draws from distributions whose parameters are formulas. The caller evaluates the formulas, and a
//! [`SampleSource`](super::SampleSource) supplies the random input (the variate) of each draw.

mod batches;

use super::error::{DistributionError, SourceError};
use super::inversion::{Inversion, Variate};
use super::parameters::{DrawNumber, check_signature, with_parameters};
use quipu_spec::block::{Column, RowState, Values};
use quipu_spec::job::{ColumnType, DependentDistribution, Draw, DrawFamily, Scalar};

/// Cumulative probabilities are cached once this many consecutive rows have had the same distribution parameters.
const REPEATS_MIN: usize = 32;
/// Estimated nanoseconds per draw, in order: a closed-form quantile, a Poisson or binomial count, and a quantile that
/// is computed numerically.
const CLOSED_FORM_NS: f64 = 15.0;
const COUNT_NS: f64 = 30.0;
const INVERSION_NS: f64 = 300.0;

/// The draws of a block, and its rows with invalid parameters.
struct BlockDraws {
    draws: Vec<DrawNumber>,
    failures: Vec<(usize, String)>,
}

/// Draws from a [`DependentDistribution`].
#[derive(Debug)]
pub struct DependentSampler {
    family: DrawFamily,
    ty: ColumnType,
    /// Whether the distribution has a lower bound, and whether it has an upper bound. The bounds' values come after the
    /// parameters' values.
    has_bounds: [bool; 2],
    /// The value of each parameter or bound whose formula is constant. The entries of the other formulas are
    /// placeholders.
    constants: Vec<DrawNumber>,
    /// The indexes of the formulas that are not constant.
    varying: Vec<usize>,
    /// The validated distribution, built once for all rows. It is `None` unless all parameters and bounds are constant.
    folded: Option<Inversion>,
    /// Whether the random words are bitwise complemented before they are transformed into draws.
    is_reversed: bool,
}

impl DependentSampler {
    /// Creates a sampler. `constants` has one entry for each of [`DependentDistribution::formulas`]: the formula's
    /// value if it is the same in all rows, and otherwise `None`. `label` names the draw in error messages.
    ///
    /// # Errors
    /// If the number of parameters is wrong, a constant is not a number, or all are constant and out of range.
    pub fn new(
        label: &str,
        dependent: &DependentDistribution,
        constants: &[Option<Scalar>],
        is_correlated: bool,
    ) -> Result<Self, SourceError> {
        let fail = |error: DistributionError| SourceError::Draw { input: label.to_owned(), problem: error.to_string() };
        let number = |constant: &Option<Scalar>| constant.as_ref().map_or(Ok(DrawNumber::Int(0)), DrawNumber::new);
        let mut sampler = Self {
            family: dependent.family,
            ty: check_signature(dependent).map_err(fail)?,
            has_bounds: [dependent.lo.is_some(), dependent.hi.is_some()],
            constants: constants.iter().map(number).collect::<Result<_, _>>().map_err(fail)?,
            varying: (0..constants.len()).filter(|index| constants[*index].is_none()).collect(),
            folded: None,
            // Reverse only correlated Bernoulli draws, because the copula needs draws that increase with their random
            // word. An independent Bernoulli draw is true for the smallest words, and changing that would change
            // existing seeded samples.
            is_reversed: is_correlated && dependent.family == DrawFamily::Bernoulli,
        };
        if sampler.varying.is_empty() {
            sampler.folded = Some(sampler.inversion(&sampler.constants).map_err(fail)?);
        }
        Ok(sampler)
    }

    /// Returns an equivalent draw called `name` with literal parameters, or `None` if a parameter or bound varies.
    pub fn fixed(&self, name: &str) -> Option<Draw> {
        let bounds = usize::from(self.has_bounds[0]) + usize::from(self.has_bounds[1]);
        let (parameters, limits) = self.constants.split_at(self.constants.len() - bounds);
        let distribution = with_parameters(self.family, parameters).ok()?;
        let [lo, hi] = DrawNumber::bounds(limits, self.has_bounds).ok()?;
        self.varying.is_empty().then(|| Draw { name: name.to_owned(), distribution, lo, hi, formula: None })
    }

    /// Returns the estimated nanoseconds per row, excluding the evaluation of the parameter formulas.
    pub fn cost_ns(&self) -> f64 {
        use DrawFamily::{Beta, Binomial, Gamma, Pert, Poisson, Student};
        match self.family {
            Pert | Beta | Gamma | Student => INVERSION_NS,
            Poisson | Binomial if self.folded.is_none() && self.has_bounds != [false; 2] => INVERSION_NS,
            Poisson | Binomial => COUNT_NS,
            _ => CLOSED_FORM_NS + self.constants.len() as f64,
        }
    }

    #[inline(always)]
    fn inversion(&self, numbers: &[DrawNumber]) -> Result<Inversion, DistributionError> {
        let bounds = usize::from(self.has_bounds[0]) + usize::from(self.has_bounds[1]);
        let (parameters, limits) = numbers.split_at(numbers.len() - bounds);
        Inversion::new(
            with_parameters(self.family, parameters)?,
            DrawNumber::bounds(limits, self.has_bounds)?,
            bounds > 0,
        )
    }

    /// Returns a draw for each row whose state is valid. Rows whose parameters are out of range get no draw, and are
    /// returned with their index and error. `varying` has the values of the formulas that are not constant.
    ///
    /// # Panics
    /// If `variates` is not the column that a [`SampleSource`](super::SampleSource) yields for the distribution.
    pub fn draw(&self, variates: &Column, varying: &[Values], states: &[RowState]) -> (Column, Vec<(usize, String)>) {
        let mut out = BlockDraws { draws: vec![DrawNumber::Int(0); states.len()], failures: Vec::new() };
        let mut rows: Vec<usize> = (0..states.len()).collect();
        rows.retain(|row| states[*row] == RowState::Valid);
        let open = self.draw_batches(variates, varying, rows, &mut out);
        self.draw_rows(variates, varying, &open, &mut out);
        (self.column(&out.draws), out.failures)
    }

    fn draw_rows(&self, variates: &Column, varying: &[Values], rows: &[usize], out: &mut BlockDraws) {
        let variate = |row: usize| match variates {
            Column::Float(scores) => Variate::Score(scores[row]),
            Column::Int(words) if self.is_reversed => Variate::Word(!words[row].cast_unsigned()),
            Column::Int(words) => Variate::Word(words[row].cast_unsigned()),
            _ => unreachable!("variates are floats or ints"),
        };
        self.for_each_inversion(varying, rows, &mut out.failures, |row, inversion, is_reused| {
            out.draws[row] = inversion.draw(variate(row), is_reused);
        });
    }

    /// Calls `visit` with each row, its distribution, and whether many rows have that distribution. Rows with invalid
    /// parameters are added to `failures` instead.
    fn for_each_inversion(
        &self,
        varying: &[Values],
        rows: &[usize],
        failures: &mut Vec<(usize, String)>,
        mut visit: impl FnMut(usize, &Inversion, bool),
    ) {
        if let Some(folded) = &self.folded {
            return rows.iter().for_each(|row| visit(*row, folded, true));
        }
        let (mut numbers, mut last, mut repeats) = (self.constants.clone(), None, 0);
        for &row in rows {
            let visited = self.load(varying, row, &mut numbers).and_then(|has_changed| {
                if has_changed {
                    (last, repeats) = (None, 0);
                }
                repeats += 1;
                let inversion = match &mut last {
                    Some(inversion) => inversion,
                    none => none.insert(self.inversion(&numbers)?),
                };
                visit(row, inversion, repeats > REPEATS_MIN);
                Ok(())
            });
            if let Err(error) = visited {
                last = None;
                failures.push((row, error.to_string()));
            }
        }
    }

    /// Writes the parameters of a row into `numbers`, and returns whether any has changed.
    #[inline(always)]
    fn load(&self, varying: &[Values], row: usize, numbers: &mut [DrawNumber]) -> Result<bool, DistributionError> {
        let mut has_changed = false;
        for (index, values) in self.varying.iter().zip(varying) {
            let number = match &values.column {
                Column::Float(floats) => DrawNumber::Float(floats[row]),
                Column::Int(ints) => DrawNumber::Int(ints[row]),
                column => DrawNumber::new(&column.get(row))?,
            };
            // Compare the bits, so that a change between -0 and +0 is detected. Otherwise a draw could depend on the
            // previous row's parameters.
            has_changed |= match (std::mem::replace(&mut numbers[*index], number), number) {
                (DrawNumber::Float(old), DrawNumber::Float(new)) => old.to_bits() != new.to_bits(),
                (old, new) => old != new,
            };
        }
        Ok(has_changed)
    }

    fn column(&self, draws: &[DrawNumber]) -> Column {
        let int = |draw: &DrawNumber| match *draw {
            DrawNumber::Int(k) => k,
            DrawNumber::Float(x) => x as i64,
        };
        match self.ty {
            ColumnType::Boolean => Column::Boolean(draws.iter().map(|draw| int(draw) != 0).collect()),
            ColumnType::Int => Column::Int(draws.iter().map(int).collect()),
            _ => Column::Float(draws.iter().map(|draw| draw.float()).collect()),
        }
    }
}
