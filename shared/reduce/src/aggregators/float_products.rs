//! The [running totals](super::totals) of floats and of their products, in 128-bit fixed point.
//!
//! All groups share one window of exponents for each column, so a row is added without rescaling or overflow checks.
//! A cell has a count and then these sums, of two words each: `y`, and both halves of `y * y`; with two columns also
//! `x`, and both halves of `x * x` and of `x * y`. One of two columns may hold ints, which serve as mantissas.

use super::dyadic::{ExactSum, ProductSum, SHIFT_MAX};
use crate::prefetch::{ROWS_AHEAD, prefetch_whole};
use multiversion::multiversion;
use quipu_kernel::columns::bounds;
use quipu_spec::block::Column;
use std::iter::zip;

/// The difference between the greatest and the least exponent of a window.
const WINDOW_BITS: u32 = 22;
/// A window's headroom for larger floats in later blocks.
const MARGIN_BITS: u32 = 2;
/// The biased exponent of the greatest finite floats.
const FIELD_MAX: u32 = 2046;
/// A block takes another path if more than one of this many floats is outside the window.
const ROWS_PER_OUTLIER: usize = 16;
/// An upper bound on how much a row changes the high word of a sum.
pub(super) const TERM_MAX: i64 = 1 << (SHIFT_MAX + 2 * WINDOW_BITS - 64);
/// The number of words in a cell for one column, and for two.
pub(super) const SQUARES_WIDTH: usize = 7;
pub(super) const PRODUCTS_WIDTH: usize = 17;

/// Zero, and the normal floats whose biased exponent exceeds the given one by at most [`WINDOW_BITS`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ExponentWindow(u32);

impl ExponentWindow {
    /// The window whose unit is 1.
    const INTS: Self = Self(1075);

    /// Returns the `current` window, or a new one if there is none, provided that it contains nearly all of `column`.
    pub(super) fn covering(column: &Column, current: Option<Self>) -> Option<Self> {
        let floats = match column {
            Column::Float(floats) => floats,
            Column::Int(ints) if current.is_none_or(|own| own == Self::INTS) && fit_mantissas(ints) => {
                return Some(Self::INTS);
            }
            _ => return None,
        };
        let window = current.unwrap_or_else(|| {
            let top = super::totals::greatest_exponent(floats).cast_unsigned() + MARGIN_BITS;
            Self(top.clamp(WINDOW_BITS + 1, FIELD_MAX) - WINDOW_BITS)
        });
        (count_outliers(window, floats) <= floats.len() / ROWS_PER_OUTLIER).then_some(window)
    }

    /// Returns the binary exponent of the fixed-point unit.
    fn unit(self) -> i32 {
        self.0.cast_signed() - 1075
    }

    /// Returns the signed mantissa of `x`, and the shift that aligns it. An outlier's shift exceeds [`WINDOW_BITS`].
    #[inline(always)]
    fn split(self, x: f64) -> (i64, u64) {
        let bits = x.to_bits();
        let sign = bits.cast_signed() >> 63;
        let unless_zero = u64::from(bits << 1 != 0).wrapping_neg();
        let mantissa = ((bits & ((1 << 52) - 1) | 1 << 52) & unless_zero).cast_signed();
        ((mantissa ^ sign).wrapping_sub(sign), (bits << 1 >> 53).wrapping_sub(self.0.into()) & unless_zero)
    }
}

/// Returns whether no int has more bits than the mantissa of a float.
fn fit_mantissas(ints: &[i64]) -> bool {
    let (least, greatest) = bounds(ints);
    least.unsigned_abs().max(greatest.unsigned_abs()) < 1 << f64::MANTISSA_DIGITS
}

#[multiversion(targets("x86_64+avx2"))]
fn count_outliers(window: ExponentWindow, floats: &[f64]) -> usize {
    let mut count = 0_usize;
    for x in floats {
        count = count.wrapping_add((window.split(*x).1 > WINDOW_BITS.into()).into());
    }
    count
}

#[inline(always)]
fn sum_at(cell: &[i64], index: usize) -> i128 {
    i128::from(cell[2 * index + 2]) << 64 | i128::from(cell[2 * index + 1].cast_unsigned())
}

#[inline(always)]
fn add_term(cell: &mut [i64], index: usize, (units, shift): (i64, u64)) {
    // A load and a multiplication are cheaper than a 128-bit shift.
    static POWERS: [i64; 64] = {
        let (mut powers, mut shift) = ([0; 64], 0);
        while shift < 64 {
            powers[shift] = 1 << shift;
            shift += 1;
        }
        powers
    };
    let sum = sum_at(cell, index).wrapping_add(i128::from(units).wrapping_mul(POWERS[shift as usize].into()));
    (cell[2 * index + 1], cell[2 * index + 2]) = (sum as i64, (sum >> 64) as i64);
}

/// Splits the product as [`ProductSum::add`] does, because the halves are serialized separately.
#[inline(always)]
fn add_product(cell: &mut [i64], index: usize, a: (i64, u64), b: (i64, u64)) {
    let product = i128::from(a.0).wrapping_mul(b.0.into());
    add_term(cell, index, (product as i64 & ((1 << SHIFT_MAX) - 1), a.1 + b.1));
    add_term(cell, index + 1, ((product >> SHIFT_MAX) as i64, a.1 + b.1));
}

/// Adds each float to the cell of its group, if there is one. Returns the rows that were left out as outliers.
pub(super) fn add_squares(cells: &mut [i64], groups: &[u32], window: ExponentWindow, floats: &[f64]) -> Vec<usize> {
    add_rows::<SQUARES_WIDTH, true>(cells, groups, floats.iter().map(|y| [window.split(*y); 2]))
}

/// Like [`add_squares`], for two columns, of which one may hold ints. Their squares are added only if `SQUARES` is set.
pub(super) fn add_products<const SQUARES: bool>(
    cells: &mut [i64],
    groups: &[u32],
    [first, second]: [ExponentWindow; 2],
    columns: [&Column; 2],
) -> Vec<usize> {
    match columns {
        [Column::Float(ys), Column::Float(xs)] => add_rows::<PRODUCTS_WIDTH, SQUARES>(
            cells,
            groups,
            zip(ys, xs).map(|(y, x)| [first.split(*y), second.split(*x)]),
        ),
        [Column::Float(ys), Column::Int(xs)] => {
            add_rows::<PRODUCTS_WIDTH, SQUARES>(cells, groups, zip(ys, xs).map(|(y, x)| [first.split(*y), (*x, 0)]))
        }
        [Column::Int(ys), Column::Float(xs)] => {
            add_rows::<PRODUCTS_WIDTH, SQUARES>(cells, groups, zip(ys, xs).map(|(y, x)| [(*y, 0), second.split(*x)]))
        }
        _ => unreachable!("other columns have another layout"),
    }
}

/// `terms` has the mantissa and the shift of `y` and of `x` in each row.
#[inline(never)]
fn add_rows<const WIDTH: usize, const SQUARES: bool>(
    cells: &mut [i64],
    groups: &[u32],
    terms: impl Iterator<Item = [(i64, u64); 2]>,
) -> Vec<usize> {
    let (cells, mut excluded, mut refused) = (cells.as_chunks_mut::<WIDTH>().0, [0; WIDTH], Vec::new());
    for ((group, [y, x]), row) in zip(groups, terms).zip(0_usize..) {
        if let Some(later) = groups.get(row + ROWS_AHEAD / 2) {
            prefetch_whole(cells.get(*later as usize).unwrap_or(&excluded));
        }
        if y.1 > WINDOW_BITS.into() || x.1 > WINDOW_BITS.into() {
            refused.push(row);
            continue;
        }
        let cell = cells.get_mut(*group as usize).unwrap_or(&mut excluded);
        cell[0] = cell[0].wrapping_add(1);
        add_term(cell, 0, y);
        if SQUARES {
            add_product(cell, 1, y, y);
        }
        if WIDTH == PRODUCTS_WIDTH {
            add_term(cell, 3, x);
            if SQUARES {
                add_product(cell, 4, x, x);
            }
            add_product(cell, 6, x, y);
        }
    }
    refused.retain(|row| (groups[*row] as usize) < cells.len());
    refused
}

/// Adds a cell's totals of `column` (0 for `y`, 1 for `x`) to the exact sums of its values and of their squares.
pub(super) fn read_column(
    cell: &[i64],
    column: usize,
    window: ExponentWindow,
    sum: &mut ExactSum,
    squares: Option<&mut ProductSum>,
) {
    sum.add_any(sum_at(cell, 3 * column), window.unit());
    if let Some(squares) = squares {
        squares.add_halves([1, 2].map(|half| sum_at(cell, 3 * column + half)), 2 * window.unit());
    }
}

/// Adds a cell's total of `x * y` to `products`.
pub(super) fn read_products(cell: &[i64], [y, x]: [ExponentWindow; 2], products: &mut ProductSum) {
    products.add_halves([sum_at(cell, 6), sum_at(cell, 7)], y.unit() + x.unit());
}
