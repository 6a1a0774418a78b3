//! Strips: short columns of floats, for kernels that have many stages or different formulas for different rows.
//!
//! Such a kernel is a sequence of calls of [`map`]. Each is a short vectorised loop, whose iterations the processor
//! overlaps; a single long loop would wait for its own results. The rows that need one formula are selected as a
//! [`RowMask`] and packed into a strip of their own, so no vector lane is wasted on the others.

use multiversion::multiversion;
use std::cell::RefCell;
use std::ops::{Deref, DerefMut, Range};

/// The maximum length of a strip. The inputs and outputs of a stage then fit in the L1 cache.
pub const STRIP_ROWS: usize = 512;
/// Fewer rows than this are computed faster without strips.
pub(super) const STRIP_ROWS_MIN: usize = 16;
/// Loops run to a multiple of this many rows, so that they need no scalar remainder. The extra results are ignored.
const LANES: usize = 4;
const WORD_ROWS: usize = u64::BITS as usize;

#[repr(align(64))]
struct Buffer([f64; STRIP_ROWS]);

thread_local! {
    /// The buffers of dropped strips, at most a few dozen. Allocating and clearing one would cost more than a stage.
    #[allow(clippy::vec_box, reason = "strips take the buffers without copying them")]
    static SPARE: RefCell<Vec<Box<Buffer>>> = const { RefCell::new(Vec::new()) };
}

/// Up to [`STRIP_ROWS`] floats.
pub(super) struct Strip {
    /// This is `None` only while the strip is dropped.
    buffer: Option<Box<Buffer>>,
    len: usize,
}

impl Strip {
    /// Returns a strip with arbitrary values.
    #[inline(never)]
    pub(super) fn new(len: usize) -> Self {
        Self { buffer: SPARE.with_borrow_mut(Vec::pop).or_else(allocate), len }
    }

    #[inline(never)]
    pub(super) fn from_slice(values: &[f64]) -> Self {
        let mut strip = Self::new(values.len());
        strip.copy_from_slice(values);
        strip
    }

    #[inline(never)]
    pub(super) fn filled(len: usize, value: f64) -> Self {
        let mut strip = Self::new(len);
        strip.fill(value);
        strip
    }

    #[inline(always)]
    fn padded(&self) -> &[f64; STRIP_ROWS] {
        &self.buffer.as_ref().expect("a strip has a buffer").0
    }

    #[inline(always)]
    fn padded_mut(&mut self) -> &mut [f64; STRIP_ROWS] {
        &mut self.buffer.as_mut().expect("a strip has a buffer").0
    }

    /// Returns the rows whose values are in `range`. A NaN is in no range.
    pub(super) fn rows_in(&self, range: Range<f64>) -> RowMask {
        RowMask { words: mark(self.padded(), self.len, range), len: self.len }
    }

    /// Returns the values of `rows`.
    pub(super) fn gather(&self, rows: &RowMask) -> Self {
        let mut packed = Self::new(rows.count());
        let (from, to) = (self.padded(), packed.padded_mut());
        rows.for_each_run(|row, at, len| to[at..][..len].copy_from_slice(&from[row..][..len]));
        packed
    }

    /// Writes the values of `packed` to `rows`.
    pub(super) fn scatter(&mut self, rows: &RowMask, packed: &Self) {
        let (from, to) = (packed.padded(), self.padded_mut());
        rows.for_each_run(|row, at, len| to[row..][..len].copy_from_slice(&from[at..][..len]));
    }

    /// Sets `rows` to the results of `kernel` for those rows of `x`.
    #[inline(never)]
    pub(super) fn set_rows(&mut self, rows: &RowMask, x: &Self, kernel: fn(&Self) -> Self) {
        if rows.is_full() {
            *self = kernel(x);
        } else if !rows.is_empty() {
            self.scatter(rows, &kernel(&x.gather(rows)));
        }
    }

    /// Like [`Self::set_rows`], with a scalar function.
    #[inline(never)]
    pub(super) fn set_each(&mut self, rows: &RowMask, x: &Self, function: fn(f64) -> f64) {
        rows.for_each_descending(|row| self[row] = function(x[row]));
    }
}

#[cold]
#[inline(never)]
fn allocate() -> Option<Box<Buffer>> {
    Some(Box::new(Buffer([0.0; STRIP_ROWS])))
}

impl Drop for Strip {
    #[inline(never)]
    fn drop(&mut self) {
        SPARE.with_borrow_mut(|spare| spare.extend(self.buffer.take()));
    }
}

impl Deref for Strip {
    type Target = [f64];

    #[inline(always)]
    fn deref(&self) -> &[f64] {
        &self.padded()[..self.len]
    }
}

impl DerefMut for Strip {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [f64] {
        let len = self.len;
        &mut self.padded_mut()[..len]
    }
}

/// A set of the rows of a strip.
pub(super) struct RowMask {
    words: [u64; STRIP_ROWS / WORD_ROWS],
    /// The length of the strip.
    len: usize,
}

impl RowMask {
    #[inline(never)]
    fn count(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).fold(0, usize::wrapping_add)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.words.iter().fold(0, |all, word| all | word) == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.count() == self.len
    }

    #[inline(never)]
    pub(super) fn complement(&self) -> Self {
        Self { words: std::array::from_fn(|at| !self.words[at] & rows_of_word(self.len, at)), len: self.len }
    }

    #[inline(always)]
    pub(super) fn for_each_descending(&self, mut visit: impl FnMut(usize)) {
        for at in (0..self.len.div_ceil(WORD_ROWS)).rev() {
            // Without BMI, finding the lowest bit is much faster than finding the highest.
            let mut word = self.words[at].reverse_bits();
            while word != 0 {
                visit(at * WORD_ROWS + (WORD_ROWS - 1 - word.trailing_zeros() as usize));
                word &= word - 1;
            }
        }
    }

    /// Calls `visit(first row, number of earlier rows in the set, length)` for runs of rows that cover the set.
    #[inline(always)]
    fn for_each_run(&self, mut visit: impl FnMut(usize, usize, usize)) {
        let mut earlier = 0;
        for (at, mut word) in self.words.into_iter().enumerate() {
            if word == u64::MAX {
                visit(at * WORD_ROWS, earlier, WORD_ROWS);
                earlier += WORD_ROWS;
                continue;
            }
            while word != 0 {
                visit((at * WORD_ROWS + word.trailing_zeros() as usize) % STRIP_ROWS, earlier % STRIP_ROWS, 1);
                earlier = earlier.wrapping_add(1);
                word &= word - 1;
            }
        }
    }
}

/// Returns the bits of word `at` that stand for rows of a strip of length `len`.
#[inline(always)]
fn rows_of_word(len: usize, at: usize) -> u64 {
    !u64::MAX.unbounded_shl(len.saturating_sub(at * WORD_ROWS) as u32)
}

#[multiversion(targets("x86_64+avx2+avx"))]
fn mark(values: &[f64; STRIP_ROWS], len: usize, range: Range<f64>) -> [u64; STRIP_ROWS / WORD_ROWS] {
    let mut words = [0; STRIP_ROWS / WORD_ROWS];
    for (at, values) in values.as_chunks::<WORD_ROWS>().0.iter().enumerate().take(len.div_ceil(WORD_ROWS)) {
        let mut word = 0;
        for (bit, x) in values.iter().enumerate() {
            word |= u64::from((range.start <= *x) & (*x < range.end)) << bit;
        }
        words[at] = word & rows_of_word(len, at);
    }
    words
}

/// The results of an iteration whose rows end after different numbers of steps. Rows that have ended are removed from
/// the iteration's state.
pub(super) struct FinishedRows {
    results: Strip,
    /// The original position of each remaining row.
    positions: [u16; STRIP_ROWS],
}

impl FinishedRows {
    #[inline(never)]
    pub(super) fn new(len: usize) -> Self {
        Self { results: Strip::new(len), positions: std::array::from_fn(|row| row as u16) }
    }

    /// Records the results of `rows`, which are in the first strip of `state`, and moves the last rows of the state
    /// into their positions.
    pub(super) fn remove<const N: usize>(&mut self, rows: &RowMask, mut state: [&mut Strip; N]) {
        let mut len = rows.len;
        let results = self.results.padded_mut();
        let mut columns = state.each_mut().map(|strip| strip.padded_mut());
        rows.for_each_descending(|row| {
            len -= 1;
            results[usize::from(self.positions[row])] = columns[0][row];
            self.positions[row] = self.positions[len];
            columns.iter_mut().for_each(|column| column[row] = column[len]);
        });
        state.iter_mut().for_each(|strip| strip.len = len);
    }

    /// Records the results of all remaining rows, and returns those of all rows in their original order.
    pub(super) fn finish(mut self, remaining: &[f64]) -> Strip {
        for (position, value) in self.positions.iter().zip(remaining) {
            self.results[usize::from(*position)] = *value;
        }
        self.results
    }
}

/// Computes up to four strips from the rows of strips of one length. `function` must have no branches or calls, and
/// must accept any floats.
#[inline(always)]
pub(super) fn map<const I: usize, const O: usize>(
    inputs: [&Strip; I],
    function: impl Fn([f64; I]) -> [f64; O],
) -> [Strip; O] {
    const { assert!(O <= 4) };
    let mut outputs = new_strips(inputs[0].len);
    let [a, b, c, d] = output_slices(&mut outputs);
    map_rows(inputs.map(Strip::padded), inputs[0].len, function, a, b, c, d);
    outputs
}

#[inline(never)]
fn new_strips<const N: usize>(len: usize) -> [Strip; N] {
    std::array::from_fn(|_| Strip::new(len))
}

#[inline(always)]
fn output_slices(strips: &mut [Strip]) -> [&mut [f64]; 4] {
    let mut slices: [&mut [f64]; 4] = Default::default();
    for (slice, strip) in slices.iter_mut().zip(strips) {
        *slice = strip.padded_mut();
    }
    slices
}

/// The outputs are separate arguments, because only then does the compiler know that they overlap no other strip.
#[multiversion(targets("x86_64+avx2+avx"))]
fn map_rows<const I: usize, const O: usize, F: Fn([f64; I]) -> [f64; O]>(
    inputs: [&[f64; STRIP_ROWS]; I],
    len: usize,
    function: F,
    a: &mut [f64],
    b: &mut [f64],
    c: &mut [f64],
    d: &mut [f64],
) {
    let outputs = [a, b, c, d];
    for output in &outputs[..O] {
        assert!(output.len() == STRIP_ROWS);
    }
    #[allow(clippy::needless_range_loop, reason = "the row indexes every input and output")]
    for row in 0..((len + LANES - 1) & !(LANES - 1)).min(STRIP_ROWS) {
        let results = function(row_values(inputs, row));
        for at in 0..O {
            outputs[at][row] = results[at];
        }
    }
}

#[inline(always)]
fn row_values<const N: usize>(columns: [&[f64; STRIP_ROWS]; N], row: usize) -> [f64; N] {
    let mut values = [0.0; N];
    for at in 0..N {
        values[at] = columns[at][row];
    }
    values
}

/// Calls [`map`] on the named strips, with a body in which each name is the value of one row. The result is an array of
/// strips after `=>`, and one strip after `->`.
macro_rules! stage {
    ($($input:ident),+ => $body:expr) => {
        $crate::math::strip::map([$(std::borrow::Borrow::borrow(&$input)),+], #[inline(always)] move |[$($input),+]| $body)
    };
    ($($input:ident),+ -> $body:expr) => {{
        let [strip] = stage!($($input),+ => [$body]);
        strip
    }};
}
pub(super) use stage;
