//! Quantiles from a DDSketch: counts in buckets of bounded relative width.
//!
//! Each power of two is cut into [`BUCKETS_PER_OCTAVE`] equal buckets, so a value's bucket is a shift of its bits. That
//! needs no logarithm, and is the same on every machine. A bucket `[a, b)` is represented by `2ab / (a + b)`, whose
//! relative error is at most `(b - a) / (b + a)`, below 2^-10 (0.098 %). Buckets hold counts, so merging is exact.

use super::bounded::bounded;
use super::kernels;
use super::lanes::Mask;
use serde::Deserializer;
use serde::{Deserialize, Serialize};
use std::hint::select_unpredictable;

/// The nine leading bits of the mantissa choose the bucket.
const MANTISSA_BITS_KEPT: u32 = 9;
const BUCKETS_PER_OCTAVE: u64 = 1 << MANTISSA_BITS_KEPT;
/// The number of low bits of a float that do not affect which bucket it falls in.
pub(super) const SHIFT: u32 = 52 - MANTISSA_BITS_KEPT;
/// Subnormal floats are multiplied by this factor, 2^54, before their bucket is computed. Their buckets come before
/// those of the normal floats.
const SUBNORMAL_SCALE: f64 = 18_014_398_509_481_984.0;
const SUBNORMAL_OCTAVES: u64 = 54;
/// The number of buckets for each sign, enough to cover every finite float. A sketch that uses every bucket takes 17 MB
/// of memory.
pub(super) const BUCKETS: u64 = (2046 + SUBNORMAL_OCTAVES) * BUCKETS_PER_OCTAVE;
/// The number of bucket counters that are allocated together, as one page. Pages are allocated on demand, so a sketch
/// of ordinary data takes only a few kilobytes.
const PAGE: usize = BUCKETS_PER_OCTAVE as usize;

#[derive(Clone, Debug, Default)]
struct Buckets {
    pages: Vec<Option<Box<[u64; PAGE]>>>,
    allocated_pages: usize,
}

impl PartialEq for Buckets {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Buckets {
    #[inline]
    fn at(&mut self, bucket: u64) -> &mut u64 {
        let bucket = bucket as usize;
        let page = bucket / PAGE;
        if self.pages.len() <= page {
            self.pages.resize(page + 1, None);
        }
        self.allocated_pages += usize::from(self.pages[page].is_none());
        &mut self.pages[page].get_or_insert_with(|| Box::new([0; PAGE]))[bucket % PAGE]
    }

    /// Returns the page of counters for the normal floats whose exponent field is `field`, if that page is allocated.
    /// Each page covers one power of two.
    #[inline(always)]
    fn octave(&mut self, field: usize) -> Option<&mut [u64; PAGE]> {
        // Subnormals all have exponent field 0 but are spread over several pages, so no single page can be returned for
        // them. Infinities and NaN need no check, because their index lies beyond the last page.
        if field == 0 {
            return None;
        }
        self.pages.get_mut(field + (SUBNORMAL_OCTAVES - 1) as usize)?.as_deref_mut()
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, u64)> {
        self.pages.iter().enumerate().filter_map(|(p, page)| page.as_ref().map(|page| (p, page))).flat_map(
            |(p, page)| {
                let counts = page.iter().enumerate().filter(|(_, count)| **count > 0);
                counts.map(move |(i, count)| ((p * PAGE + i) as u64, *count))
            },
        )
    }

    fn merge(&mut self, other: &Self) {
        for (bucket, count) in other.iter() {
            let mine = self.at(bucket);
            *mine = mine.saturating_add(count);
        }
    }
}

/// Returns the bucket of a positive, finite float.
#[inline]
fn bucket(x: f64) -> u64 {
    // Normal floats start at exponent field 1. Offset their buckets so that they come right after the buckets of the
    // subnormals.
    if x >= f64::MIN_POSITIVE {
        (x.to_bits() >> SHIFT) + (SUBNORMAL_OCTAVES - 1) * BUCKETS_PER_OCTAVE
    } else {
        ((x * SUBNORMAL_SCALE).to_bits() >> SHIFT) - BUCKETS_PER_OCTAVE
    }
}

/// Returns the value that represents a bucket.
fn value(bucket: u64) -> f64 {
    let normal = SUBNORMAL_OCTAVES * BUCKETS_PER_OCTAVE;
    let (low_bits, scale) = if bucket >= normal {
        (bucket - normal + BUCKETS_PER_OCTAVE, 1.0)
    } else {
        (bucket + BUCKETS_PER_OCTAVE, 1.0 / SUBNORMAL_SCALE)
    };
    let low = f64::from_bits(low_bits << SHIFT);
    // Compute `2ab / (a + b)` for the bucket `[a, b)` from the ratio of its width to `a`, because the product `ab`
    // could overflow.
    let width = f64::from_bits((low_bits / BUCKETS_PER_OCTAVE) << 52) / BUCKETS_PER_OCTAVE as f64;
    let ratio = width / low;
    low * (2.0 * (1.0 + ratio) / (2.0 + ratio)) * scale
}

/// A sketch of a column's values, shared by all its quantiles.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Sketch {
    negative: Buckets,
    positive: Buckets,
    zero: u64,
    minus_infinity: u64,
    plus_infinity: u64,
    nan: u64,
    /// The least and greatest finite value, to which estimates are clamped.
    range: Option<(f64, f64)>,
}

/// The serialized form of [`Sketch`] in a partial. Each non-empty bucket is stored as its delta-encoded index and its
/// count.
#[derive(Serialize, Deserialize)]
pub(super) struct SketchRepr {
    #[serde(deserialize_with = "bounded_buckets")]
    negative: Vec<(u64, u64)>,
    #[serde(deserialize_with = "bounded_buckets")]
    positive: Vec<(u64, u64)>,
    zero: u64,
    minus_infinity: u64,
    plus_infinity: u64,
    nan: u64,
    range: Option<(u64, u64)>,
}

impl Sketch {
    pub(super) fn memory_bytes(&self) -> usize {
        let bytes = |own: &Buckets| own.allocated_pages * size_of::<[u64; PAGE]>() + size_of_val(&*own.pages);
        bytes(&self.negative) + bytes(&self.positive)
    }

    pub(super) fn push<M: Mask>(&mut self, values: &[f64], mask: M) {
        for (x, i) in values.iter().zip(0_usize..) {
            let bits = x.to_bits();
            let buckets = select_unpredictable(bits >> 63 == 0, &mut self.positive, &mut self.negative);
            // Take the fast path if the value is a normal float whose page of counters is already allocated, which is
            // nearly always the case.
            let key = (bits & (u64::MAX >> 1)) >> SHIFT;
            let octave = (key / BUCKETS_PER_OCTAVE) as usize;
            match buckets.octave(octave) {
                Some(page) => {
                    let counter = &mut page[(key % BUCKETS_PER_OCTAVE) as usize];
                    *counter = counter.wrapping_add(u64::from(M::DENSE || mask.valid(i)));
                }
                None if mask.valid(i) => self.count(*x),
                None => {}
            }
        }
        let (mut least, mut greatest, _) = kernels::bounds(values, mask);
        if !(least.is_finite() && greatest.is_finite()) {
            let finite = (0..values.len()).filter(|&i| mask.valid(i)).map(|i| values[i]).filter(|x| x.is_finite());
            (least, greatest) = finite.fold((f64::INFINITY, f64::NEG_INFINITY), |(least, greatest), x| {
                (if x < least { x } else { least }, if x > greatest { x } else { greatest })
            });
        }
        if let Some((a, b)) = self.range {
            least = if a < least { a } else { least };
            greatest = if b > greatest { b } else { greatest };
        }
        // Adding 0.0 turns -0 into 0, so that the stored range does not depend on whether -0 or +0 came first in the
        // rows.
        self.range = (least <= greatest).then_some((least + 0.0, greatest + 0.0));
    }

    #[cold]
    fn count(&mut self, x: f64) {
        let counter = if x.is_finite() {
            if x > 0.0 {
                self.positive.at(bucket(x))
            } else if x < 0.0 {
                self.negative.at(bucket(-x))
            } else {
                &mut self.zero
            }
        } else if x.is_nan() {
            &mut self.nan
        } else if x > 0.0 {
            &mut self.plus_infinity
        } else {
            &mut self.minus_infinity
        };
        *counter = counter.wrapping_add(1);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.negative.merge(&other.negative);
        self.positive.merge(&other.positive);
        self.zero = self.zero.saturating_add(other.zero);
        self.minus_infinity = self.minus_infinity.saturating_add(other.minus_infinity);
        self.plus_infinity = self.plus_infinity.saturating_add(other.plus_infinity);
        self.nan = self.nan.saturating_add(other.nan);
        self.range = match (self.range, other.range) {
            (Some((a, b)), Some((c, d))) => Some((if c < a { c } else { a }, if d > b { d } else { b })),
            (mine, theirs) => mine.or(theirs),
        };
    }

    pub(super) fn has_nan(&self) -> bool {
        self.nan > 0
    }

    /// Returns the least and the greatest value, if all values are finite.
    pub(super) fn finite_range(&self) -> Option<(f64, f64)> {
        if self.nan | self.minus_infinity | self.plus_infinity == 0 { self.range } else { None }
    }

    /// Returns the value that represents each bucket, with the bucket's count, in ascending order.
    pub(super) fn buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        std::iter::once((f64::NEG_INFINITY, self.minus_infinity))
            .chain(self.negative.iter().rev().map(|(bucket, count)| (-value(bucket), count)))
            .chain([(0.0, self.zero)])
            .chain(self.positive.iter().map(|(bucket, count)| (value(bucket), count)))
            .chain([(f64::INFINITY, self.plus_infinity)])
    }

    /// Returns an estimate of the value at `rank`, counted from 0, and a bound on its absolute error. The estimate is
    /// in the same bucket as the value, and is exact for the first and last rank.
    pub(super) fn at_rank(&self, rank: u64) -> Option<(f64, f64)> {
        let n = self
            .negative
            .iter()
            .chain(self.positive.iter())
            .map(|(_, count)| count)
            .chain([self.zero, self.minus_infinity, self.plus_infinity])
            .fold(0, u64::saturating_add);
        let mut passed = 0_u64;
        for (x, count) in self.buckets() {
            passed = passed.saturating_add(count);
            if passed > rank {
                return Some(match self.range {
                    Some((least, _)) if x.is_finite() && rank == 0 => (least, 0.0),
                    Some((_, greatest)) if x.is_finite() && rank == n - 1 => (greatest, 0.0),
                    Some((least, greatest)) if x.is_finite() => {
                        // The error is below 2^-10 of the true value, and so at most 1/1023 of the estimate.
                        let (near, reach) = (x.clamp(least, greatest), x.abs() / (2 * BUCKETS_PER_OCTAVE - 1) as f64);
                        (near, (near - (x - reach).max(least)).max((x + reach).min(greatest) - near))
                    }
                    _ => (x, 0.0),
                });
            }
        }
        None
    }

    pub(super) fn to_repr(&self) -> SketchRepr {
        let steps = |buckets: &Buckets| {
            let mut next = 0;
            let step = |(bucket, count)| {
                let step = bucket - next;
                next = bucket + 1;
                (step, count)
            };
            buckets.iter().map(step).collect()
        };
        SketchRepr {
            negative: steps(&self.negative),
            positive: steps(&self.positive),
            zero: self.zero,
            minus_infinity: self.minus_infinity,
            plus_infinity: self.plus_infinity,
            nan: self.nan,
            range: self.range.map(|(least, greatest)| (least.to_bits(), greatest.to_bits())),
        }
    }

    pub(super) fn from_repr(repr: &SketchRepr) -> Option<Self> {
        let buckets = |steps: &[(u64, u64)]| {
            let mut buckets = Buckets::default();
            let mut next = 0_u64;
            for &(step, count) in steps {
                let bucket = next.checked_add(step).filter(|bucket| *bucket < BUCKETS && count > 0)?;
                *buckets.at(bucket) = count;
                next = bucket + 1;
            }
            Some(buckets)
        };
        let range = match repr.range.map(|(least, greatest)| (f64::from_bits(least), f64::from_bits(greatest))) {
            Some((least, greatest)) if !(least <= greatest && least.is_finite() && greatest.is_finite()) => {
                return None;
            }
            range => range,
        };
        Some(Self {
            negative: buckets(&repr.negative)?,
            positive: buckets(&repr.positive)?,
            zero: repr.zero,
            minus_infinity: repr.minus_infinity,
            plus_infinity: repr.plus_infinity,
            nan: repr.nan,
            range,
        })
    }
}

fn bounded_buckets<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<(u64, u64)>, D::Error> {
    bounded::<_, _, { BUCKETS as usize }>(d)
}

#[cfg(test)]
mod tests {
    use super::{BUCKETS, bucket, value};
    use proptest::prelude::{prop_assert, proptest};

    fn check(x: f64) -> (u64, f64) {
        let b = bucket(x);
        (b, (value(b) - x).abs() / x)
    }

    proptest! {
        #[test]
        fn relative_error_of_the_sketch_is_at_most_one_per_mille(bits in (1_u64 << 52)..(0x7ff << 52)) {
            let x = f64::from_bits(bits);
            let (b, error) = check(x);
            prop_assert!(b < BUCKETS);
            prop_assert!(error <= 1e-3, "{x:e} is answered with {:e}", value(b));
            prop_assert!(bucket(x.next_down()) <= b);
        }

        #[test]
        fn estimate_of_a_subnormal_is_within_one_per_mille_or_one_ulp(bits in 1_u64..(1 << 52)) {
            let x = f64::from_bits(bits);
            let b = bucket(x);
            let off = (value(b) - x).abs();
            prop_assert!(off <= x * 1e-3 || off <= f64::from_bits(1), "{x:e} is answered with {:e}", value(b));
            prop_assert!(bucket(x.next_up()) >= b);
        }
    }

    #[test]
    fn buckets_cover_all_positive_floats() {
        assert!(bucket(f64::from_bits(1)) < BUCKETS);
        assert_eq!(bucket(f64::MAX), BUCKETS - 1);
        assert!(value(BUCKETS - 1).is_finite());
        let boundary = bucket(f64::MIN_POSITIVE);
        assert_eq!(bucket(f64::MIN_POSITIVE.next_down()), boundary - 1);
    }
}
