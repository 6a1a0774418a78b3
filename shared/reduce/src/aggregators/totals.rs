//! Per-group running totals in plain 64-bit ints: a fast path that collects rows before they are added to the
//! aggregators' exact states.
//!
//! Each row is converted to a few small ints, called terms, which are added to its group's totals (a cell) without an
//! overflow check. An upper bound on the sum of all terms so far proves that no cell has overflowed. The totals are
//! exact, so a state is the same with or without them.

use super::NO_GROUP;
use super::float_products::{ExponentWindow, PRODUCTS_WIDTH, SQUARES_WIDTH, TERM_MAX, add_products, add_squares};
use crate::prefetch::{ROWS_AHEAD, is_beyond_cache, prefetch_at};
use multiversion::multiversion;
use quipu_kernel::columns::bounds;
use quipu_spec::block::{Column, Decimals};
use std::borrow::Cow;

/// For the running totals, each float is split into two fixed-point integers of this many bits.
pub(super) const FLOAT_TERM_BITS: i32 = 42;
/// Headroom in bits when a block's fixed-point unit is chosen, so that larger floats in later blocks can use the same
/// unit. Within these bounds, it is a third of the bits that the block's own floats leave unused.
const FLOAT_MARGIN_BITS: [i32; 2] = [2, 8];
/// The fixed-point unit is chosen anew if a block's largest float is more than this many bits below the largest value
/// that the current unit can represent, because the current unit then came from an outlier.
const FLOAT_SLACK_BITS: i32 = 24;
/// A block's floats are converted to fixed point only if the exponent of the largest is within plus or minus this
/// bound, so that no part of a split float overflows or is subnormal.
const FLOAT_EXPONENT_MAX: i32 = 900;
/// With fewer groups than this, each group's totals are kept in several copies, and consecutive rows add to different
/// copies. The CPU can then run the additions in parallel.
const FEW_GROUPS: usize = 16;
const COPIES: usize = 4;
/// The number of floats that are split at once, so that their parts stay in the L1 cache.
const SPLIT_ROWS: usize = 1024;
/// The totals of products of floats stop growing at this size if every group has a state as well.
const FLOAT_PRODUCTS_BYTES_MAX: usize = 2 << 20;
static NO_DECIMALS: Decimals = Decimals::Any(Vec::new());

/// The kind of per-group running totals that an aggregator needs.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Needs {
    Count,
    /// The sum of ints or floats.
    Sum,
    DecimalSum,
    /// The sum of a column, and the sum of its squares.
    Squares,
    /// The sum of each of two columns, the sum of their products, and possibly the sums of their squares.
    Products {
        squares: bool,
    },
}

/// Describes what the running totals of one group contain. In every layout, the first total is the group's row count.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum TotalsLayout {
    #[default]
    Count,
    /// The sum of ints, or of the unscaled integers of decimals that all have this `scale`.
    Ints {
        scale: u8,
    },
    /// The layout for decimals of `scale` mixed with integers, as `if(paid, price, 0)` produces. It holds the count of
    /// the decimals, their sum, and the sum of the integers.
    TwoScales {
        scale: u8,
    },
    /// A sum of floats, held in two totals as `high * 2^(exponent + FLOAT_TERM_BITS) + low * 2^exponent`.
    Floats {
        exponent: i32,
    },
    /// For two int columns y and x: the sums of `y`, `x`, `x * y`, `y * y` and `x * x`, and the number of rows in which
    /// `x * y` is negative.
    Products,
    /// The cells of [`float_products`](super::float_products) for one column, and for two.
    FloatSquares(ExponentWindow),
    FloatProducts([ExponentWindow; 2]),
}

impl TotalsLayout {
    /// Returns whether the count is followed by 128-bit sums, each a low and a high word.
    fn has_wide_sums(self) -> bool {
        matches!(self, Self::FloatSquares(_) | Self::FloatProducts(_))
    }

    fn width(self) -> usize {
        match self {
            Self::Count => 1,
            Self::Ints { .. } => 2,
            Self::Floats { .. } => 3,
            Self::TwoScales { .. } => 4,
            Self::Products => 7,
            Self::FloatSquares(_) => SQUARES_WIDTH,
            Self::FloatProducts(_) => PRODUCTS_WIDTH,
        }
    }
}

/// A block, prepared for adding to the totals.
#[derive(Clone, Copy)]
pub(super) struct BlockTerms<'a> {
    needs: Needs,
    layout: TotalsLayout,
    /// An upper bound on how much the block changes any total.
    bound: i64,
    ints: [&'a [i64]; 2],
    floats: &'a [f64],
    columns: [&'a Column; 2],
    decimals: &'a Decimals,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    layout: TotalsLayout,
    /// An upper bound on the magnitude of every total.
    bound: i64,
    cells: Vec<i64>,
}

impl Totals {
    /// Prepares a block for [`Self::add`]. Returns `None` if its values have an unsupported type or are too large.
    pub(super) fn terms<'a>(
        &self,
        needs: Needs,
        columns @ [first, second]: [&'a Column; 2],
        rows: usize,
    ) -> Option<BlockTerms<'a>> {
        let greatest = |ints: &[i64]| {
            let (low, high) = bounds(ints);
            Some(low.checked_abs()?.max(high).max(1))
        };
        let (mut ints, mut floats): ([&[i64]; 2], &[f64]) = Default::default();
        let mut decimals = &NO_DECIMALS;
        // Once the `TwoScales` layout is in use, keep it even for a block with a single scale, because changing the
        // layout has to visit every group.
        let kept_scale = if let TotalsLayout::TwoScales { scale } = self.layout { Some(scale) } else { None };
        let (layout, term_max) = match (needs, first, second) {
            (Needs::Count, ..) => (TotalsLayout::Count, 1),
            (Needs::Sum, Column::Int(units), _) => {
                ints[0] = units;
                (TotalsLayout::Ints { scale: 0 }, greatest(units)?)
            }
            (Needs::DecimalSum, Column::Decimal(Decimals::Scaled { units, scale }), _) if kept_scale.is_none() => {
                ints[0] = units;
                (TotalsLayout::Ints { scale: *scale }, greatest(units)?)
            }
            (Needs::DecimalSum, Column::Decimal(all), _) => {
                decimals = all;
                let (scale, greatest) = scale_and_magnitude(all, kept_scale.unwrap_or(0))?;
                (TotalsLayout::TwoScales { scale }, greatest)
            }
            (Needs::Sum, Column::Float(all), _) => {
                floats = all;
                (TotalsLayout::Floats { exponent: self.exponent_for(all)? }, 1 << FLOAT_TERM_BITS)
            }
            (Needs::Squares | Needs::Products { .. }, Column::Float(all), _)
            | (Needs::Products { .. }, _, Column::Float(all)) => {
                floats = all;
                // The windows are kept, because changing the layout has to visit every group.
                let current = match self.layout {
                    TotalsLayout::FloatSquares(window) => [Some(window), None],
                    TotalsLayout::FloatProducts(windows) => windows.map(Some),
                    _ => [None; 2],
                };
                let window = |column: usize| ExponentWindow::covering(columns[column], current[column]);
                match needs {
                    Needs::Squares => (TotalsLayout::FloatSquares(window(0)?), TERM_MAX),
                    _ => (TotalsLayout::FloatProducts([window(0)?, window(1)?]), TERM_MAX),
                }
            }
            (Needs::Squares | Needs::Products { .. }, Column::Int(y), Column::Int(x)) => {
                ints = [y, x];
                (
                    TotalsLayout::Products,
                    greatest(y)?.max(greatest(x)?).checked_pow(2).filter(|square| *square < 1 << 62)?,
                )
            }
            _ => return None,
        };
        Some(BlockTerms { needs, layout, bound: term_max.checked_mul(rows as i64)?, ints, floats, columns, decimals })
    }

    /// Returns the binary exponent of the fixed-point unit in which `floats` are summed. The current exponent is kept
    /// if it fits the magnitude of `floats`.
    fn exponent_for(&self, floats: &[f64]) -> Option<i32> {
        // Every value is below 2^top. Infinities and NaN have the greatest exponent.
        let top = greatest_exponent(floats) - 1022;
        match self.layout {
            TotalsLayout::Floats { exponent }
                if (0..=FLOAT_SLACK_BITS).contains(&(exponent + 2 * FLOAT_TERM_BITS - top)) =>
            {
                Some(exponent)
            }
            _ => (top.abs() <= FLOAT_EXPONENT_MAX).then(|| {
                let least = floats.iter().filter(|x| **x != 0.0).fold(f64::MAX, |least, x| least.min(x.abs()));
                let used = top - (greatest_exponent(&[least]) - 1022) + f64::MANTISSA_DIGITS as i32;
                let margin = ((2 * FLOAT_TERM_BITS - used) / 3).clamp(FLOAT_MARGIN_BITS[0], FLOAT_MARGIN_BITS[1]);
                top + margin - 2 * FLOAT_TERM_BITS
            }),
        }
    }

    /// Returns whether a block can be added to the current totals: it must have the same layout, and must not risk an
    /// overflow. If not, the caller must first move the totals into the aggregator's states.
    pub(super) fn accepts(&mut self, terms: &BlockTerms<'_>) -> bool {
        // The bound assumes that all rows are in one group, so the actual totals of many groups are far below it.
        if self.bound.checked_add(terms.bound).is_none() {
            // The low words of 128-bit sums may wrap around, so only every other word counts.
            let step = if self.layout.has_wide_sums() { 2 } else { 1 };
            let totals = self.cells.chunks(self.layout.width()).flat_map(|cell| cell.iter().step_by(step));
            let greatest = totals.fold(0, |greatest, total| total.saturating_abs().max(greatest));
            // A bound that leaves little headroom would soon cause another scan.
            if greatest < i64::MAX / 2 {
                self.bound = greatest + 1;
            }
        }
        self.cells.is_empty() || (self.layout == terms.layout && self.bound.checked_add(terms.bound).is_some())
    }

    /// Adds each row to the totals of its group, and ignores rows whose group index is `count` or more. Returns the
    /// rows that were not added because their floats do not fit the fixed-point format.
    pub(super) fn add(&mut self, terms: BlockTerms<'_>, groups: &[u32], count: usize) -> Vec<usize> {
        let BlockTerms { needs, layout, bound, ints: [y, x], floats, columns, decimals } = terms;
        // Blocks before the first group have added nothing, so `accepts` does not limit the sum of their bounds.
        (self.layout, self.bound) = (layout, if self.cells.is_empty() { bound } else { self.bound + bound });
        self.cells.resize(count * layout.width(), 0);
        match layout {
            TotalsLayout::Count => scatter(&mut self.cells, groups, groups.iter().map(|_| [1])),
            TotalsLayout::Ints { .. } => scatter(&mut self.cells, groups, y.iter().map(|y| [1, *y])),
            TotalsLayout::TwoScales { .. } => {
                let terms = decimals.iter().map(|value| {
                    let (units, has_places) = (value.units() as i64, i64::from(value.scale() != 0));
                    [1, has_places, units & -has_places, units & (has_places - 1)]
                });
                scatter(&mut self.cells, groups, terms);
            }
            TotalsLayout::Products => {
                let terms = |(&y, &x): (&i64, &i64)| {
                    let xy = x.wrapping_mul(y);
                    [1, y, x, xy, y.wrapping_mul(y), x.wrapping_mul(x), (xy < 0).into()]
                };
                scatter(&mut self.cells, groups, y.iter().zip(x).map(terms));
            }
            TotalsLayout::FloatSquares(window) => return add_squares(&mut self.cells, groups, window, floats),
            TotalsLayout::FloatProducts(windows) => {
                let add = if needs == (Needs::Products { squares: true }) {
                    add_products::<true>
                } else {
                    add_products::<false>
                };
                return add(&mut self.cells, groups, windows, columns);
            }
            TotalsLayout::Floats { exponent } => {
                let (split, mut parts, mut refused) = (FloatSplit::new(exponent), [[0; 2]; SPLIT_ROWS], Vec::new());
                for (chunk, (floats, groups)) in floats.chunks(SPLIT_ROWS).zip(groups.chunks(SPLIT_ROWS)).enumerate() {
                    let mut groups = Cow::Borrowed(groups);
                    if !split_all(&split, floats, &mut parts) {
                        // Floats of a wide range would make a branch unpredictable.
                        let mut len = refused.len();
                        refused.resize(len + floats.len(), 0);
                        for ((group, x), row) in groups.to_mut().iter_mut().zip(floats).zip(chunk * SPLIT_ROWS..) {
                            let is_refused = !split.parts(*x).1 & ((*group as usize) < count);
                            refused[len] = row;
                            len += usize::from(is_refused);
                            *group |= u32::from(is_refused).wrapping_mul(NO_GROUP);
                        }
                        refused.truncate(len);
                    }
                    scatter(&mut self.cells, &groups, parts.iter().map(|[high, low]| [1, *high, *low]));
                }
                return refused;
            }
        }
        Vec::new()
    }

    /// Returns the running totals of a group, or `None` if no row of the group has been added to them.
    #[inline(always)]
    pub(super) fn get(&self, group: usize) -> Option<(TotalsLayout, &[i64])> {
        let width = self.layout.width();
        Some((self.layout, self.cells.get(group * width..(group + 1) * width).filter(|cell| cell[0] > 0)?))
    }

    pub(super) fn has_large_products(&self) -> bool {
        self.layout.has_wide_sums() && self.memory_bytes() >= FLOAT_PRODUCTS_BYTES_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.cells)
    }
}

#[inline(always)]
fn scatter<const N: usize>(all: &mut Vec<i64>, groups: &[u32], terms: impl Iterator<Item = [i64; N]>) {
    let cells = all.as_chunks_mut::<N>().0;
    let add = |cell: &mut [i64; N], terms: [i64; N]| *cell = std::array::from_fn(|at| cell[at].wrapping_add(terms[at]));
    if cells.len() < FEW_GROUPS {
        let mut copies = [[[0; N]; COPIES]; FEW_GROUPS];
        for ((group, terms), row) in groups.iter().zip(terms).zip(0_usize..) {
            add(&mut copies[(*group as usize).min(FEW_GROUPS - 1)][row % COPIES], terms);
        }
        return cells.iter_mut().zip(copies).for_each(|(cell, own)| own.into_iter().for_each(|copy| add(cell, copy)));
    }
    // Excluded rows are added to a spare cell, because nulls make a branch unpredictable.
    let count = cells.len();
    all.extend([0; N]);
    let cells = &mut all.as_chunks_mut::<N>().0[..=count];
    if is_beyond_cache(cells) {
        for ((group, terms), row) in groups.iter().zip(terms).zip(0_usize..) {
            if let Some(later) = groups.get(row.wrapping_add(2 * ROWS_AHEAD)) {
                prefetch_at(cells, (*later as usize).min(count));
            }
            add(&mut cells[(*group as usize).min(count)], terms);
        }
    } else {
        groups.iter().zip(terms).for_each(|(group, terms)| add(&mut cells[(*group as usize).min(count)], terms));
    }
    all.truncate(count * N);
}

/// Returns the one nonzero scale that occurs in `decimals` or as `scale` (0 if none does), and an upper bound on the
/// magnitude of the unscaled integers. Returns `None` if several nonzero scales occur, or the bound exceeds `i64`.
fn scale_and_magnitude(decimals: &Decimals, scale: u8) -> Option<(u8, i64)> {
    let (scales, bits) = decimals.iter().fold((1_u64 << scale, 1), |(scales, bits), value| {
        (scales | 1 << value.scale(), bits | value.units().unsigned_abs())
    });
    ((scales >> 1).count_ones() <= 1).then_some((scales.ilog2() as u8, bits.try_into().ok()?))
}

/// Returns the biased exponent of the greatest absolute value in `floats`.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn greatest_exponent(floats: &[f64]) -> i32 {
    floats.iter().fold(0, |greatest, x| greatest.max((x.to_bits() >> 32) as i32 & i32::MAX)) >> 20
}

/// Splits floats into two fixed-point integers. Adding a large constant rounds a float to a multiple of a power of two,
/// and the low bits of the sum then hold that multiple (Rump, Ogita and Oishi, "Accurate floating-point summation",
/// 2008).
struct FloatSplit {
    high: f64,
    low: f64,
}

impl FloatSplit {
    fn new(exponent: i32) -> Self {
        // Builds the float 1.5 * 2^(unit + 52), whose least significant bit has the value 2^unit.
        let constant = |unit: i32| f64::from_bits(((unit + 52 + 1023) as u64) << 52 | 1 << 51);
        Self { high: constant(exponent + FLOAT_TERM_BITS), low: constant(exponent) }
    }

    /// Returns the high and the low fixed-point part of `x`, and whether they represent `x` exactly.
    #[inline(always)]
    fn parts(&self, x: f64) -> ([i64; 2], bool) {
        let units = |sum: f64, constant: f64| sum.to_bits().wrapping_sub(constant.to_bits()).cast_signed();
        let high = x + self.high;
        let rest = x - (high - self.high);
        let low = rest + self.low;
        ([units(high, self.high), units(low, self.low)], low - self.low == rest)
    }
}

/// Splits each float into its `parts`. Returns whether all are exact.
#[multiversion(targets("x86_64+avx2"))]
fn split_all(split: &FloatSplit, floats: &[f64], parts: &mut [[i64; 2]]) -> bool {
    let mut inexact = 0_u64;
    for (x, parts) in floats.iter().zip(parts) {
        let (own, is_exact) = split.parts(*x);
        *parts = own;
        inexact = inexact.wrapping_add((!is_exact).into());
    }
    inexact == 0
}
