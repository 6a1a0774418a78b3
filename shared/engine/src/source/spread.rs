//! Sampling methods: pseudo-random, Latin hypercube, or Sobol sequence.
//!
//! A draw is a monotonic function of one 64-bit word, read as a probability in units of 2^-64. Evenly spread words
//! therefore give evenly spread draws of any distribution. Each word is computed from its row number, without state.

use super::ROWS_MAX;
use super::philox::Stream;
use super::replicates::Replicates;
use quipu_spec::job::SampleMethod;

/// The attempt number of the random words that initialise a Latin hypercube's permutation or a Sobol sequence's
/// scrambling. Draws never use this attempt number.
const SETUP: u32 = u32::MAX;
/// The number of setup words that are reserved for each Latin hypercube or Sobol scrambling of a variable.
const SETUP_WORDS: u64 = 128;
/// The first counter of the second sample of a sensitivity analysis.
pub(super) const SECOND_SAMPLE: u64 = 1 << 62;

/// The generator of one variable's random words.
#[derive(Clone, Debug)]
pub(super) enum Spread {
    Random(Stream),
    Latin(Latin),
    Sobol(Box<Sobol>),
    Replicated(Box<ReplicatedDesign>),
}

impl Spread {
    /// Returns a generator for each variable. `streams` must be in alphabetical order of the variables' names.
    pub(super) fn for_streams(method: SampleMethod, rows: u64, streams: &[Stream]) -> Vec<Self> {
        match method {
            SampleMethod::Random => streams.iter().copied().map(Self::Random).collect(),
            SampleMethod::Latin => streams.iter().map(|stream| Self::Latin(Latin::new(*stream, rows))).collect(),
            SampleMethod::Sobol => {
                let scrambled = |(stream, directions): (&Stream, _)| Self::Sobol(Sobol::new(stream, directions).into());
                // Streams beyond the last Sobol dimension are pseudo-random. Only indexed draws can have that many.
                let padding = streams.iter().skip(super::DRAWS_MAX).copied().map(Self::Random);
                streams.iter().zip(dimensions()).map(scrambled).chain(padding).collect()
            }
        }
    }

    /// Like [`Self::for_streams`], but each replicate gets an independent Latin hypercube or Sobol scrambling. So does
    /// each replicate of the second sample, whose counters start at [`SECOND_SAMPLE`].
    pub(super) fn for_replicates(method: SampleMethod, replicates: Replicates, streams: &[Stream]) -> Vec<Self> {
        let directions = match method {
            SampleMethod::Random => return streams.iter().copied().map(Self::Random).collect(),
            SampleMethod::Latin => Vec::new(),
            SampleMethod::Sobol => dimensions().take(2 * streams.len()).collect(),
        };
        let replicated = |(index, stream): (usize, &Stream)| {
            let sequences = [index, streams.len() + index].map(|own| Some(Sobol::new(stream, *directions.get(own)?)));
            Self::Replicated(Box::new(ReplicatedDesign { stream: *stream, replicates, sequences }))
        };
        streams.iter().enumerate().map(replicated).collect()
    }

    /// Writes the random words of consecutive draws, starting at draw `first`.
    pub(super) fn words(&self, first: u64, out: &mut [u64]) {
        match self {
            Self::Random(stream) => stream.words(first, out),
            Self::Latin(latin) => latin.words(first, out),
            Self::Sobol(sobol) => sobol.words(first, out),
            Self::Replicated(replicated) => replicated.words(first, out),
        }
    }
}

/// One dimension of a sample whose replicates are independent Latin hypercubes or scrambles of Sobol's sequence.
#[derive(Clone, Debug)]
pub(super) struct ReplicatedDesign {
    stream: Stream,
    replicates: Replicates,
    /// The Sobol dimension for the first and for the second sample. `None` selects a Latin hypercube instead.
    sequences: [Option<Sobol>; 2],
}

impl ReplicatedDesign {
    fn words(&self, first: u64, out: &mut [u64]) {
        let sample = first / SECOND_SAMPLE;
        for run in self.replicates.runs(first % SECOND_SAMPLE, out.len()) {
            let setup = (1 + 2 * run.replicate + sample) * SETUP_WORDS;
            let (counter, out) = (first + run.offsets.start as u64, &mut out[run.offsets]);
            if let Some(Some(sobol)) = self.sequences.get(sample as usize) {
                sobol.words(run.first_point, out);
                scramble_nested(out, std::array::from_fn(|index| self.stream.word(setup + index as u64, SETUP)));
            } else {
                self.stream.words(counter, out);
                Latin::from_setup(self.stream, self.replicates.size(run.replicate), setup)
                    .stratify(run.first_point, out);
            }
        }
    }
}

/// XORs each bit with a hash of the more significant bits, which approximates Owen's nested scrambling. The errors of
/// replicates are then close to normal, whereas a linear scrambling alone gives them heavy tails.
#[multiversion::multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn scramble_nested(words: &mut [u64], keys: [u64; 8]) {
    for word in words {
        // Hash the bits in reverse order, because carries propagate upwards and each bit must depend on higher bits.
        let mut x = word.reverse_bits();
        for [summand, factor] in keys.as_chunks::<2>().0 {
            x = x.wrapping_add(*summand);
            x ^= x.wrapping_mul(factor << 1);
        }
        *word = x.reverse_bits();
    }
}

/// The number of mixing rounds in the Latin hypercube's permutation. It is more than enough for each output bit to
/// depend on all input bits.
const ROUNDS: usize = 6;

/// One dimension of a Latin hypercube. The range of random words is divided into one equal interval per row. The
/// intervals are assigned to the rows in random order, and each row draws a word from its interval.
#[derive(Clone, Debug)]
pub(super) struct Latin {
    stream: Stream,
    /// The number of intervals, which is the number of rows but at least 2.
    intervals: u64,
    /// 2^128 divided by the number of intervals, rounded up.
    width: u128,
    /// A multiplier and an addend for each round of the permutation.
    keys: [[u64; 2]; ROUNDS],
}

impl Latin {
    fn new(stream: Stream, rows: u64) -> Self {
        Self::from_setup(stream, rows, 0)
    }

    /// Creates a Latin hypercube. Its permutation keys are random words of attempt [`SETUP`], from index `setup` on.
    fn from_setup(stream: Stream, rows: u64, setup: u64) -> Self {
        let intervals = rows.max(2);
        let key = |round: usize| [0, 1].map(|part| stream.word(setup + 2 * round as u64 + part, SETUP));
        Self { stream, intervals, width: u128::MAX / u128::from(intervals) + 1, keys: std::array::from_fn(key) }
    }

    fn words(&self, first: u64, out: &mut [u64]) {
        self.stream.words(first, out);
        self.stratify(first, out);
    }

    /// Scales each random word in `out` into the interval that is assigned to its row. `out[0]` is row `first`.
    fn stratify(&self, first: u64, out: &mut [u64]) {
        // Intervals start at rounded multiples of 2^64 / `intervals`. The last one ends at 2^64, which wraps to 0.
        let start = |interval: u64| (u128::from(interval).wrapping_mul(self.width) >> 64) as u64;
        for (row, word) in (first..).zip(out) {
            let interval = self.interval(row);
            let from = start(interval);
            let size = start(interval.wrapping_add(1)).wrapping_sub(from);
            let within = (u128::from(*word).wrapping_mul(size.into()) >> 64) as u64;
            *word = from.wrapping_add(within);
        }
    }

    /// Maps each row to a distinct interval by cycle walking: a permutation of a power-of-two range is repeated until
    /// the result is a valid interval.
    fn interval(&self, row: u64) -> u64 {
        let bits = u64::BITS - (self.intervals - 1).leading_zeros();
        let mask = u64::MAX >> (u64::BITS - bits);
        let mut x = row;
        loop {
            for [factor, summand] in self.keys {
                x = x.wrapping_mul(factor | 1).wrapping_add(summand) & mask;
                x ^= x >> bits.div_ceil(2);
            }
            if x < self.intervals {
                return x;
            }
        }
    }
}

/// The maximum number of bits in a row number.
const ROW_BITS: usize = 50;
const _: () = assert!(ROWS_MAX < 1 << ROW_BITS, "every row has a point");

/// The direction numbers of one Sobol dimension. Entry i is XORed into a point if bit i of the point's index is set.
type Directions = [u64; ROW_BITS];

/// One dimension of Sobol's sequence, scrambled.
///
/// The scrambling is a random matrix and a random shift (Matousek 1998). It makes each word uniform by itself, and
/// keeps the points as evenly spread as before.
#[derive(Clone, Debug)]
pub(super) struct Sobol {
    shift: u64,
    directions: Directions,
    /// Prefix XORs of `directions`. Entry i is the change to the point when bits 0 to i of the row number flip.
    steps: Directions,
}

impl Sobol {
    fn new(stream: &Stream, directions: Directions) -> Self {
        // Build the scrambling matrix, which XORs each bit of a value with a random subset of the more significant
        // bits.
        let rows: [u64; 64] = std::array::from_fn(|row| {
            let own = 1 << 63 >> row;
            own | stream.word(row as u64, SETUP) & !(u64::MAX >> row)
        });
        let scramble = |x: u64| rows.iter().fold(0, |sum, row| sum << 1 | u64::from((row & x).count_ones() & 1));
        let directions = directions.map(scramble);
        let mut steps = directions;
        for bit in 1..ROW_BITS {
            steps[bit] ^= steps[bit - 1];
        }
        Self { shift: stream.word(64, SETUP), directions, steps }
    }

    fn words(&self, first: u64, out: &mut [u64]) {
        let bits = self.directions.iter().enumerate().filter(|(bit, _)| first >> bit & 1 == 1);
        let mut point = bits.fold(self.shift, |point, (_, direction)| point ^ direction);
        for (next, word) in (first + 1..).zip(out) {
            *word = point;
            // Advance to the next row's point. Incrementing the row number flips its bits from 0 up to the lowest set
            // bit of `next`, and `steps` holds the combined effect of those bits.
            point ^= self.steps[next.trailing_zeros() as usize];
        }
    }
}

/// Returns the direction numbers of each dimension.
fn dimensions() -> impl Iterator<Item = Directions> {
    let first = std::array::from_fn(|bit| 1 << 63 >> bit);
    let lines = include_str!("joe-kuo.txt").lines().filter(|line| !line.starts_with('#'));
    std::iter::once(first).chain(lines.map(|line| {
        let mut numbers = line.split(' ').map(|number| number.parse::<u64>().expect("the table has integers"));
        let polynomial = numbers.next().unwrap_or_default();
        let mut directions = [0; ROW_BITS];
        let mut degree = 0;
        for (slot, number) in directions.iter_mut().zip(numbers) {
            *slot = number << (63 - degree);
            degree += 1;
        }
        for bit in degree..ROW_BITS {
            let last = directions[bit - degree];
            let inner = (1..degree).filter(|back| polynomial >> (degree - 1 - back) & 1 == 1);
            directions[bit] = inner.fold(last ^ last >> degree, |sum, back| sum ^ directions[bit - back]);
        }
        directions
    }))
}

#[cfg(test)]
mod tests {
    use super::{Latin, Sobol, Spread, dimensions};
    use crate::source::DRAWS_MAX;
    use crate::source::philox::Stream;
    use quipu_spec::job::SampleMethod;

    /// Compares points 1, 2, 3, 5 and 1,000 with SciPy's unscrambled sequence.
    #[test]
    fn sobol_direction_numbers_match_those_of_joe_and_kuo() {
        assert_eq!(dimensions().count(), DRAWS_MAX);
        let known = [
            (1, [0.5, 0.25, 0.75, 0.625, 0.092_773_437_5]),
            (2, [0.5, 0.75, 0.25, 0.125, 0.161_132_812_5]),
            (3, [0.5, 0.75, 0.25, 0.875, 0.450_195_312_5]),
            (4, [0.5, 0.75, 0.25, 0.625, 0.909_179_687_5]),
            (11, [0.5, 0.25, 0.75, 0.125, 0.231_445_312_5]),
            (501, [0.5, 0.75, 0.25, 0.125, 0.930_664_062_5]),
            (1000, [0.5, 0.25, 0.75, 0.875, 0.901_367_187_5]),
        ];
        for (dimension, values) in known {
            let directions = dimensions().nth(dimension - 1).unwrap();
            for (point, value) in [1_u64, 2, 3, 5, 1000].into_iter().zip(values) {
                let bits = directions.iter().enumerate().filter(|(bit, _)| point >> bit & 1 == 1);
                let word = bits.fold(0, |word, (_, direction)| word ^ direction);
                assert_eq!(word as f64 / 2.0_f64.powi(64), value, "dimension {dimension}, point {point}");
            }
        }
    }

    fn all(method: SampleMethod, rows: u64, variables: usize) -> Vec<Vec<u64>> {
        let streams: Vec<Stream> = (0..variables).map(|i| Stream::new(7, &format!("x{i:03}"))).collect();
        let points = Spread::for_streams(method, rows, &streams);
        assert_eq!(points.len(), variables);
        let words = |points: &Spread| {
            let mut words = vec![0; rows as usize];
            points.words(0, &mut words);
            words
        };
        points.iter().map(words).collect()
    }

    /// Counts the words in each of `intervals` equal intervals.
    fn counts(words: &[u64], intervals: usize) -> Vec<u32> {
        let mut counts = vec![0; intervals];
        for word in words {
            counts[((u128::from(*word) * intervals as u128) >> 64) as usize] += 1;
        }
        counts
    }

    #[test]
    fn latin_and_sobol_samples_have_one_point_in_each_stratum() {
        for method in [SampleMethod::Latin, SampleMethod::Sobol] {
            for words in all(method, 4096, 60) {
                assert!(counts(&words, 4096).iter().all(|count| *count == 1), "{method:?}");
            }
        }
        for rows in [2, 3, 1000, 4097, 65_537] {
            let words = all(SampleMethod::Latin, rows, 1).remove(0);
            assert!(counts(&words, rows as usize).iter().all(|count| *count == 1), "{rows}");
        }
        assert_eq!(all(SampleMethod::Latin, 1, 1)[0].len(), 1);
    }

    /// Each of 256 rectangles of equal area contains one of 256 points, whatever the aspect ratio.
    #[test]
    fn first_two_sobol_dimensions_have_one_point_per_grid_cell() {
        let words = all(SampleMethod::Sobol, 256, 2);
        for bits in 0..=8 {
            let mut seen = [false; 256];
            for (x, y) in words[0].iter().zip(&words[1]) {
                let cell = x.unbounded_shr(64 - bits) << (8 - bits) | y.unbounded_shr(56 + bits);
                assert!(!std::mem::replace(&mut seen[cell as usize], true), "{bits} bits of the first");
            }
        }
    }

    #[test]
    fn random_words_are_the_same_in_batches_and_one_at_a_time() {
        let stream = Stream::new(3, "x");
        let last = crate::source::ROWS_MAX - 9;
        let directions = dimensions().nth(2).unwrap();
        for points in
            [Spread::Latin(Latin::new(stream, last + 9)), Spread::Sobol(Sobol::new(&stream, directions).into())]
        {
            for first in [0, 1, 4095, last] {
                let mut words = [0; 9];
                points.words(first, &mut words);
                for (row, word) in (first..).zip(words) {
                    let mut alone = [0];
                    points.words(row, &mut alone);
                    assert_eq!(alone[0], word, "{row} from {first} on");
                }
            }
        }
    }

    /// Pairs from neighbouring rows, and from the same row of two variables, are uniform over 64 cells.
    #[test]
    fn latin_hypercube_order_is_random() {
        let words = all(SampleMethod::Latin, 50_000, 2);
        let check = |what: &str, pairs: &mut dyn Iterator<Item = (&u64, &u64)>| {
            let mut cells = [0.0_f64; 64];
            let mut count = 0.0;
            for (x, y) in pairs {
                cells[(x >> 61 << 3 | y >> 61) as usize] += 1.0;
                count += 1.0;
            }
            let expected = count / 64.0;
            let chi: f64 = cells.iter().map(|cell| (cell - expected) * (cell - expected) / expected).sum();
            // There are 49 degrees of freedom, since the row and column totals are fixed.
            assert!(chi < 100.0, "{what}: {chi}");
        };
        check("neighbours", &mut words[0].iter().zip(&words[0][1..]));
        check("second neighbours", &mut words[0].iter().zip(&words[0][2..]));
        check("variables", &mut words[0].iter().zip(&words[1]));
    }
}
