//! Samples: random draws.
//!
//! Draw i of a variable is a pure function of the seed, the variable's name and i. It is a monotonic function of one
//! random 64-bit word ([`Spread`]). Below, k52 and k53 are the word's upper 52 and 53 bits, read as integers.
//! - `uniform(a,b)`: a + (b - a) * u, where u = k53 / 2^53 is in [0, 1). A value that rounds up to b is replaced by the
//!   largest float below b.
//! - `normal(mean,sd)`: mean + sd * z, where z is the normal quantile of (k52 + 1/2) / 2^52.
//! - `exponential(rate)`: -ln(u) / rate, where u = 1 - k53 / 2^53 is in (0, 1].
//! - `bernoulli(p)`: true if 1 - (k53 + 1) / 2^53 < p.
//! - `integer(lo,hi)` and `choice`: the high half of the 128-bit product word * n, where n is the number of values. A
//!   word that would bias the result is rejected, and the draw is retried with a new word (Lemire 2019).
//! - all others: the distribution's quantile of (k52 + 1/2) / 2^52 ([`Quantile`]).
//!
//! For a distribution whose parameters are formulas, the source yields the random inputs of a
//! [`DependentSampler`](super::DependentSampler): standard normal floats, or the words themselves as ints.

use super::correlation::{Mixture, words_of_scores};
use super::empirical::EmpiricalColumn;
use super::error::{DistributionError, SourceError};
use super::indexed::{DrawElements, ELEMENTS_MAX};
use super::parameters::{DrawNumber, bounds, check, only_value};
use super::philox::Stream;
use super::quantile::{Bounds, Quantile, Truncation};
use super::replicates::Replicates;
use super::spread::{SECOND_SAMPLE, Spread};
use super::text::{LIST_LEN_MAX, check_names};
use super::{DRAWS_MAX, ROWS_MAX, RowSource, begin_block, booleans, codes, floats, ints, list_column, longest_text};
use multiversion::multiversion;
use quipu_formula::IndexedValues;
use quipu_kernel::math::{Function1, normal};
use quipu_spec::block::{Block, Column};
use quipu_spec::job::{ColumnType, Correlation, Distribution, Draw, DrawFamily, SampleMethod};
use std::sync::Arc;

/// The number of random words that are generated in one batch. A batch fits in the L1 cache.
const CHUNK: usize = 512;
/// 2^-53: the spacing of uniform fractions.
pub(super) const SPACING_53: f64 = 1.0 / 9_007_199_254_740_992.0;
/// The maximum total number of entries in the probability tables of a sample's discrete distributions. It allows 64
/// lists of the maximum length.
const TABLED_MAX: usize = 64 * LIST_LEN_MAX;

/// The draws of a sample.
#[derive(Clone, Debug)]
pub struct SampleSource {
    variables: Vec<String>,
    types: Vec<ColumnType>,
    draws: Vec<Variable>,
    /// The generator of random words for each variable, in alphabetical order of the variables' names, and then for
    /// each element of an indexed draw.
    spreads: Vec<Spread>,
    mixture: Mixture,
    rows: u64,
    replicates: Option<Replicates>,
    /// The random generator's counter for row 0. It is nonzero only in the sample that [`Self::second`] returns.
    first_counter: u64,
}

#[derive(Clone, Debug)]
struct Variable {
    /// The variable's position when the names are sorted alphabetically. Using this position keeps the variable's
    /// values independent of the order of declaration.
    rank: usize,
    stream: Stream,
    sampler: Sampler,
    /// For an indexed draw, the type of its elements and the stream of each.
    elements: Option<(ColumnType, Vec<Stream>)>,
}

/// The sampler of a distribution, with its precomputed state.
#[derive(Clone, Debug)]
pub(super) enum Sampler {
    Uniform {
        a: f64,
        b: f64,
    },
    Normal {
        mean: f64,
        sd: f64,
    },
    Exponential {
        rate: f64,
    },
    Bernoulli {
        p: f64,
    },
    /// A uniform distribution over `span` consecutive integers, starting at `lo`. A `span` of 0 means 2^64.
    Integer {
        lo: i64,
        span: u64,
    },
    Choice(Column),
    Empirical(Arc<EmpiricalColumn>),
    Float(Quantile, Option<Truncation>),
    /// A distribution of integers.
    Int(Quantile, Option<Truncation>),
}

impl Sampler {
    /// Validates a draw. Returns its sampler and the type of the sampler's values.
    pub(super) fn new(draw: &Draw) -> Result<(Self, ColumnType), DistributionError> {
        let ty = check(&draw.distribution)?;
        match &draw.distribution {
            Distribution::Dependent(_) if (draw.lo, draw.hi) != (None, None) => Err(DistributionError::LiteralBounds),
            // Supply standard normal floats rather than random words for these families. A correlated draw can then use
            // its latent normal value directly, without rounding it to a word.
            Distribution::Dependent(dependent)
                if matches!(dependent.family, DrawFamily::Normal | DrawFamily::LogNormal)
                    && !dependent.is_truncated() =>
            {
                Ok((Self::Normal { mean: 0.0, sd: 1.0 }, ColumnType::Float))
            }
            Distribution::Dependent(_) => Ok((Self::Integer { lo: 0, span: 0 }, ColumnType::Int)),
            distribution => {
                let kept = bounds(distribution, [draw.lo, draw.hi], ty)?;
                match only_value(distribution) {
                    Some(mean) => Ok((Self::Normal { mean, sd: 0.0 }, ty)),
                    None => Ok((Self::from_parts(distribution, ty, kept, Quantile::new)?, ty)),
                }
            }
        }
    }

    /// Returns the sampler of a distribution that has passed [`check`]. `kept` is the result of [`bounds`] for the
    /// distribution.
    pub(super) fn from_parts(
        distribution: &Distribution,
        ty: ColumnType,
        kept: Option<(Bounds, Bounds)>,
        quantile: fn(&Distribution, Bounds) -> Option<Quantile>,
    ) -> Result<Self, DistributionError> {
        Ok(match (distribution, kept) {
            (Distribution::Uniform(a, b), None) => Self::Uniform { a: *a, b: *b },
            (Distribution::Uniform(..), Some((kept, _))) => Self::Uniform { a: kept.lo, b: kept.hi },
            (Distribution::Integer(lo, hi), kept) => {
                // `kept` holds floats, which may not represent large ints exactly, so clamp its ends to the
                // distribution's int range.
                let least = kept.map_or(*lo, |(kept, _)| (kept.lo as i64).max(*lo));
                let greatest = kept.map_or(*hi, |(kept, _)| (kept.hi as i64).min(*hi));
                Self::Integer { lo: least, span: least.abs_diff(greatest).wrapping_add(1) }
            }
            (Distribution::Normal(mean, sd), None) => Self::Normal { mean: *mean, sd: *sd },
            (Distribution::Exponential(rate), None) => Self::Exponential { rate: *rate },
            (Distribution::Bernoulli(p), _) => Self::Bernoulli { p: *p },
            (Distribution::Choice(values), _) => Self::Choice(list_column(values, ty)),
            (Distribution::Empirical { lookup, column }, _) => Self::Empirical(EmpiricalColumn::new(lookup, column)),
            (distribution, kept) => {
                let Some(quantile) = quantile(distribution, kept.map_or(Bounds::NONE, |(kept, _)| kept)) else {
                    unreachable!("every remaining distribution has a quantile function");
                };
                let truncation = match kept {
                    Some((kept, support)) if !quantile.is_table() => Some(Truncation::new(&quantile, support, kept)?),
                    _ => None,
                };
                if ty == ColumnType::Int { Self::Int(quantile, truncation) } else { Self::Float(quantile, truncation) }
            }
        })
    }

    pub(super) fn empirical_column(&self) -> Option<Arc<EmpiricalColumn>> {
        if let Self::Empirical(column) = self { Some(Arc::clone(column)) } else { None }
    }

    /// Converts one random word to a draw. Supports only truncated distributions and distributions that have a
    /// [`Quantile`].
    pub(super) fn draw_one(&self, word: u64) -> DrawNumber {
        let mut out = [0.0];
        match self {
            Self::Uniform { a, b } => uniform(&[word], &mut out, *a, *b),
            Self::Float(quantile, truncation) | Self::Int(quantile, truncation) => {
                quantiles(&[word], &mut out, quantile, truncation);
            }
            Self::Integer { lo, span } => {
                // `below` may reject the word and need further random words, which it normally derives from the row
                // number. No row number is available here, so pass the word itself instead.
                return DrawNumber::Int(lo.wrapping_add(below(Stream::new(0, ""), *span, word, word) as i64));
            }
            Self::Normal { .. }
            | Self::Exponential { .. }
            | Self::Bernoulli { .. }
            | Self::Choice(_)
            | Self::Empirical(_) => {
                unreachable!("`Inversion` handles these distributions")
            }
        }
        DrawNumber::Float(out[0])
    }

    /// Returns whether [`Self::invert`] supports this sampler.
    pub(super) fn inverts_words(&self) -> bool {
        matches!(self, Self::Uniform { .. } | Self::Normal { .. } | Self::Float(..))
    }

    /// Converts random words to float draws by inverse transform sampling.
    pub(super) fn invert(&self, words: &[u64], out: &mut [f64]) {
        for (words, out) in words.chunks(CHUNK).zip(out.chunks_mut(CHUNK)) {
            match self {
                Self::Uniform { a, b } => uniform(words, out, *a, *b),
                Self::Normal { mean, sd } => normal::quantiles(words, out, *mean, *sd),
                Self::Float(quantile, truncation) => quantiles(words, out, quantile, truncation),
                _ => unreachable!("the caller has checked `inverts_words`"),
            }
        }
    }

    /// Returns `len` independent draws from `first_row` on.
    pub(super) fn column(&self, stream: Stream, spread: &Spread, first_row: u64, len: usize) -> Column {
        let mut column = Column::Float(Vec::new());
        fill(self, stream, Words { spread, scores: None, first_row }, len, &mut column);
        column
    }
}

impl SampleSource {
    /// Creates a sample of independent draws.
    ///
    /// # Errors
    /// If a name, a distribution or the number of rows is invalid.
    pub fn new(draws: &[Draw], rows: u64, seed: u64) -> Result<Self, SourceError> {
        let variables = check_names("draw", DRAWS_MAX, draws.iter().map(|draw| &draw.name))?;
        if rows > ROWS_MAX {
            return Err(SourceError::TooMany { what: "rows", found: rows.to_string(), max: ROWS_MAX });
        }
        let mut names: Vec<&String> = variables.iter().collect();
        names.sort_unstable();
        let mut types = Vec::with_capacity(draws.len());
        let mut samplers = Vec::with_capacity(draws.len());
        let mut tabled = 0;
        for draw in draws {
            let (sampler, ty) = Sampler::new(draw)
                .map_err(|error| SourceError::Draw { input: draw.name.clone(), problem: error.to_string() })?;
            if let Sampler::Int(quantile, _) = &sampler {
                tabled += quantile.table_len();
            }
            if tabled > TABLED_MAX {
                let what = "different counts of all draws";
                return Err(SourceError::TooMany { what, found: tabled.to_string(), max: TABLED_MAX as u64 });
            }
            types.push(ty);
            let rank = names.binary_search(&&draw.name).unwrap_or_default();
            samplers.push(Variable { rank, stream: Stream::new(seed, &draw.name), sampler, elements: None });
        }
        let source = Self {
            variables,
            types,
            draws: samplers,
            spreads: Vec::new(),
            mixture: Mixture::default(),
            rows,
            replicates: None,
            first_counter: 0,
        };
        Ok(source.spread(SampleMethod::Random))
    }

    /// Sets the replicates, each of which gets its own Latin hypercube or Sobol sequence. Call this before
    /// [`Self::spread`], which builds them.
    #[must_use]
    pub fn replicated(self, replicates: Option<Replicates>) -> Self {
        Self { replicates, ..self }
    }

    /// Returns an independent sample of the same variables, or `None` if this one has no replicates.
    pub fn second(&self) -> Option<Self> {
        self.replicates.map(|_| Self { first_counter: SECOND_SAMPLE, ..self.clone() })
    }

    /// Sets the sampling method.
    #[must_use]
    pub fn spread(mut self, method: SampleMethod) -> Self {
        let mut streams: Vec<(usize, Stream)> = self.draws.iter().map(|draw| (draw.rank, draw.stream)).collect();
        let elements = self.indexed().into_iter().flat_map(|(_, _, elements)| elements.iter().copied());
        streams.extend((self.draws.len()..).zip(elements));
        streams.sort_unstable_by_key(|(rank, _)| *rank);
        let streams: Vec<Stream> = streams.into_iter().map(|(_, stream)| stream).collect();
        self.spreads = match self.replicates {
            Some(replicates) => Spread::for_replicates(method, replicates, &streams),
            None => Spread::for_streams(method, self.rows, &streams),
        };
        self
    }

    /// Like [`Self::new`], but `counts` names the draws that are indexed, with their numbers of elements. The column of
    /// such a draw holds the counter from which [`Self::elements`] computes its elements.
    ///
    /// # Errors
    /// As [`Self::new`], and for too many elements or a distribution that cannot be indexed.
    pub fn with_indexed(draws: &[Draw], counts: &[(&str, usize)], rows: u64, seed: u64) -> Result<Self, SourceError> {
        let total = counts.iter().fold(0_usize, |total, (_, count)| total.saturating_add(*count));
        if total > ELEMENTS_MAX {
            return Err(SourceError::TooMany {
                what: "elements of indexed draws",
                found: total.to_string(),
                max: ELEMENTS_MAX as u64,
            });
        }
        let mut source = Self::new(draws, rows, seed)?;
        for ((draw, variable), ty) in draws.iter().zip(&mut source.draws).zip(&mut source.types) {
            let Some((name, count)) = counts.iter().find(|(name, _)| *name == draw.name) else { continue };
            if *ty == ColumnType::String || matches!(draw.distribution, Distribution::Dependent(_)) {
                let problem =
                    "an indexed draw needs a distribution of numbers or booleans with fixed parameters".into();
                return Err(SourceError::Draw { input: draw.name.clone(), problem });
            }
            let base = name.split('[').next().unwrap_or(name);
            let streams = (0..*count).map(|index| Stream::new(seed, &format!("{base}[{index}]")));
            variable.elements = Some((std::mem::replace(ty, ColumnType::Int), streams.collect()));
        }
        Ok(source.spread(SampleMethod::Random))
    }

    /// Returns the column, the element type and the streams of each indexed draw, in alphabetical order.
    fn indexed(&self) -> Vec<(usize, ColumnType, &[Stream])> {
        let draws = self.draws.iter().enumerate();
        let mut indexed = Vec::from_iter(
            draws.filter_map(|(column, draw)| draw.elements.as_ref().map(|(ty, own)| (column, *ty, &own[..]))),
        );
        indexed.sort_unstable_by_key(|(column, ..)| self.draws[*column].rank);
        indexed
    }

    /// Returns the name, the element type and the elements of each indexed draw.
    pub fn elements(&self) -> Vec<(&str, ColumnType, Arc<dyn IndexedValues>)> {
        let (mut spreads, mut all) = (self.spreads[self.draws.len()..].iter().cloned(), Vec::new());
        for (column, ty, streams) in self.indexed() {
            let elements = streams.iter().copied().zip(&mut spreads).collect();
            let values: Arc<dyn IndexedValues> =
                Arc::new(DrawElements { sampler: self.draws[column].sampler.clone(), elements });
            all.push((self.variables[column].as_str(), ty, values));
        }
        all
    }

    /// Adds correlations between the draws.
    ///
    /// # Errors
    /// If a correlation does not fit these draws, or the correlations are jointly impossible.
    pub fn correlate(mut self, correlations: &[Correlation]) -> Result<Self, SourceError> {
        let mut names: Vec<&String> = self.variables.iter().collect();
        names.sort_unstable();
        self.mixture = Mixture::new(&names, correlations)?;
        Ok(self)
    }

    /// Returns the columns of the empirical distributions. Each must be bound before rows are drawn.
    pub fn empirical_columns(&self) -> impl Iterator<Item = Arc<EmpiricalColumn>> {
        self.draws.iter().filter_map(|draw| draw.sampler.empirical_column())
    }

    /// Returns the names of the variables whose latent values the copula computes as a combination of several
    /// independent normal variables. The names are in alphabetical order.
    pub fn mixed_variables(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.variables.iter().map(String::as_str).collect();
        names.sort_unstable();
        self.mixture.mixed_indexes().map(|index| names[index]).collect()
    }
}

impl RowSource for SampleSource {
    fn variables(&self) -> &[String] {
        &self.variables
    }

    fn column_types(&self) -> &[ColumnType] {
        &self.types
    }

    fn rows(&self) -> u64 {
        self.rows
    }

    fn text_bytes_max(&self) -> u64 {
        let choices = self.draws.iter().filter_map(|draw| match &draw.sampler {
            Sampler::Choice(values) => Some(longest_text(values)),
            _ => None,
        });
        choices.sum()
    }

    fn fill(&self, first_row: u64, len: usize, block: &mut Block) {
        begin_block(block, self.draws.len(), first_row, len);
        let first_row = self.first_counter + first_row;
        let scores = self.mixture.scores(&self.spreads, first_row, len);
        for (draw, column) in self.draws.iter().zip(&mut block.columns) {
            if draw.elements.is_some() {
                let counters = ints(column);
                counters.clear();
                counters.extend((first_row..first_row + len as u64).map(u64::cast_signed));
                continue;
            }
            let scores = scores.get(&draw.rank).map(Vec::as_slice);
            if let (Sampler::Normal { mean, sd }, Some(scores)) = (&draw.sampler, scores) {
                let out = floats(column);
                out.clear();
                out.extend(scores.iter().map(|z| mean + sd * z));
                continue;
            }
            let is_mixed = self.mixture.is_mixed(draw.rank);
            // Skip this fast path for a mixed variable: its seeded draws depend on rounding its scores to words.
            if !is_mixed
                && let (Sampler::Float(Quantile::LogNormal { mean, sd }, None), Some(scores)) = (&draw.sampler, scores)
            {
                let out = floats(column);
                out.clear();
                out.extend(scores.iter().map(|z| mean + sd * z));
                super::quantile::apply(Function1::Exp, out);
                continue;
            }
            let scores = if is_mixed { scores } else { None };
            let words = Words { spread: &self.spreads[draw.rank], scores, first_row };
            fill(&draw.sampler, draw.stream, words, len, column);
        }
    }
}

/// The random words of one variable's draws in a block.
#[derive(Clone, Copy)]
struct Words<'a> {
    spread: &'a Spread,
    /// The variable's latent normal values from the copula, if they depend on other variables.
    scores: Option<&'a [f64]>,
    first_row: u64,
}

impl Words<'_> {
    fn write(self, first: usize, out: &mut [u64]) {
        match self.scores {
            None => self.spread.words(self.first_row + first as u64, out),
            Some(scores) => words_of_scores(&scores[first..first + out.len()], out),
        }
    }
}

fn fill(sampler: &Sampler, stream: Stream, words: Words<'_>, len: usize, column: &mut Column) {
    match sampler {
        Sampler::Uniform { a, b } => {
            in_chunks(words, len, floats(column), |_, words, chunk| uniform(words, chunk, *a, *b));
        }
        Sampler::Normal { mean, sd } => {
            in_chunks(words, len, floats(column), |_, words, chunk| normal::quantiles(words, chunk, *mean, *sd));
        }
        Sampler::Exponential { rate } => exponential(words, len, *rate, floats(column)),
        Sampler::Bernoulli { p } => {
            in_chunks(words, len, booleans(column), |_, words, chunk| bernoulli(words, chunk, *p));
        }
        Sampler::Integer { lo, span } => {
            each(words, len, ints(column), |i, word| lo.wrapping_add(below(stream, *span, i, word) as i64));
        }
        Sampler::Empirical(table) => choose(stream, words, len, floats(column), &table.values().sorted),
        Sampler::Choice(Column::Int(values)) => choose(stream, words, len, ints(column), values),
        Sampler::Choice(Column::Float(values)) => choose(stream, words, len, floats(column), values),
        Sampler::Choice(Column::Boolean(values)) => choose(stream, words, len, booleans(column), values),
        Sampler::Choice(Column::String(values)) => {
            let span = values.len() as u64;
            each(words, len, codes(column, values), |i, word| below(stream, span, i, word) as u32);
        }
        Sampler::Choice(Column::Mixed(_) | Column::Date(_) | Column::Timestamp(_) | Column::Decimal(_)) => {
            unreachable!("a choice has values of one type, no dates and no decimals")
        }
        Sampler::Float(quantile, truncation) => {
            in_chunks(words, len, floats(column), |_, words, chunk| quantiles(words, chunk, quantile, truncation));
        }
        Sampler::Int(quantile, truncation) => {
            let mut values = [0.0; CHUNK];
            in_chunks(words, len, ints(column), |_, words, chunk| {
                let values = &mut values[..chunk.len()];
                quantiles(words, values, quantile, truncation);
                chunk.iter_mut().zip(values).for_each(|(slot, value)| *slot = *value as i64);
            });
        }
    }
}

/// Returns the upper 53 bits as a fraction in [0, 1).
#[inline(always)]
pub(super) fn fraction(word: u64) -> f64 {
    // AVX2 cannot convert ints to floats. The upper 52 bits become the significand of a float in [1, 2), and the next
    // bit selects what is subtracted from it. The difference is exact.
    const ONE: u64 = 1.0_f64.to_bits();
    f64::from_bits(ONE | (word >> 12)) - f64::from_bits(ONE - ((word >> 11) & 1))
}

/// Maps `word`, the random word of draw `i`, to a uniform integer below `span` (0 means 2^64). A word that would bias
/// the result is rejected, and replaced with the word of the draw's next attempt.
#[inline(always)]
fn below(stream: Stream, span: u64, i: u64, word: u64) -> u64 {
    if span == 0 {
        return word;
    }
    // Use `wrapping_mul` to avoid an overflow check, which would cost more than the multiplication. The product of two
    // 64-bit values always fits in 128 bits.
    let product = |word: u64| u128::from(word).wrapping_mul(u128::from(span));
    let mut scaled = product(word);
    if (scaled as u64) < span {
        let refused = span.wrapping_neg() % span;
        let mut attempt = 1;
        while (scaled as u64) < refused {
            scaled = product(stream.word(i, attempt));
            attempt = attempt.wrapping_add(1);
        }
    }
    (scaled >> 64) as u64
}

/// Writes uniform floats in `[a, b)`.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn uniform(words: &[u64], out: &mut [f64], a: f64, b: f64) {
    let (width, top) = (b - a, b.next_down());
    for (slot, word) in out.iter_mut().zip(words) {
        let x = a + width * fraction(*word);
        *slot = if x < b { x } else { top };
    }
}

/// Writes Bernoulli draws, which are true for the largest random words.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn bernoulli(words: &[u64], out: &mut [bool], p: f64) {
    for (slot, word) in out.iter_mut().zip(words) {
        *slot = fraction(!*word) < p;
    }
}

fn quantiles(words: &[u64], out: &mut [f64], quantile: &Quantile, truncation: &Option<Truncation>) {
    if let Some(truncation) = truncation {
        return truncation.over(quantile, words, out);
    }
    quantile.over_words(words, out);
}

/// Writes a draw for each row, chunk by chunk, by calling `sampler(first row, words, draws)`.
#[inline(always)]
fn in_chunks<T: Clone + Default>(
    source: Words<'_>,
    len: usize,
    out: &mut Vec<T>,
    mut sampler: impl FnMut(u64, &[u64], &mut [T]),
) {
    out.resize(len, T::default());
    let mut words = [0; CHUNK];
    for (first, chunk) in (0..).step_by(CHUNK).zip(out.chunks_mut(CHUNK)) {
        let words = &mut words[..chunk.len()];
        source.write(first, words);
        sampler(source.first_row + first as u64, words, chunk);
    }
}

/// Writes a draw for each row: `sampler(row, word)`.
#[inline(always)]
fn each<T: Copy + Default>(words: Words<'_>, len: usize, out: &mut Vec<T>, sampler: impl Fn(u64, u64) -> T) {
    in_chunks(words, len, out, |row, words, chunk| {
        for (i, (slot, word)) in (row..).zip(chunk.iter_mut().zip(words)) {
            *slot = sampler(i, *word);
        }
    });
}

fn exponential(words: Words<'_>, len: usize, rate: f64, out: &mut Vec<f64>) {
    in_chunks(words, len, out, |_, words, chunk| {
        chunk.iter_mut().zip(words).for_each(|(slot, word)| *slot = 1.0 - fraction(*word));
    });
    let mut logs = [0.0; CHUNK];
    for chunk in out.chunks_mut(CHUNK) {
        let logs = &mut logs[..chunk.len()];
        Function1::Ln.over(chunk, logs);
        for (slot, log) in chunk.iter_mut().zip(logs) {
            // Negate by subtracting from 0, because unary minus would give -0 for ln 1.
            *slot = (0.0 - *log) / rate;
        }
    }
}

fn choose<T: Copy + Default>(stream: Stream, words: Words<'_>, len: usize, out: &mut Vec<T>, values: &[T]) {
    let span = values.len() as u64;
    each(words, len, out, |i, word| values[below(stream, span, i, word) as usize]);
}
