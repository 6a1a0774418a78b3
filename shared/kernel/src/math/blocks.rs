//! Kernels over blocks of rows, compiled for several vector widths and selected at run time.

use crate::prefetch::BlockPrefetcher;
use multiversion::multiversion;

/// The number of rows between two checks for arguments that need the slow path. That many rows fit in the L1 cache.
const CHUNK_ROWS: usize = 512;
/// Rows that a kernel computes at once in [`Kernel1::in_stages`].
pub(super) const BATCH_ROWS: usize = 128;

pub(super) type Batch = [f64; BATCH_ROWS];

/// The intermediate values of a kernel that runs in several loops, aligned to the widest vector.
#[repr(align(64))]
struct StageBuffers([Batch; 3]);

/// Returns a negative number if `x` is NaN or greater than `limit`. Neither argument may be negative. Callers combine
/// the results with bitwise OR, which checks a batch in fewer instructions than float comparisons would.
#[inline(always)]
pub(super) fn exceeds(x: f64, limit: f64) -> i64 {
    limit.to_bits().wrapping_sub(x.to_bits()).cast_signed()
}

/// A function of one float.
pub(super) trait Kernel1 {
    /// Whether the kernel implements [`Self::in_stages`].
    const IS_STAGED: bool = false;

    /// Computes the function without branches. Valid unless [`Self::is_hard`] returns true for the argument.
    fn fast(x: f64) -> f64;

    /// Returns whether the argument needs [`Self::slow`].
    #[inline(always)]
    fn is_hard(_x: f64) -> bool {
        false
    }

    /// Computes the function for an argument that [`Self::fast`] cannot handle.
    fn slow(x: f64) -> f64 {
        Self::fast(x)
    }

    /// Computes a batch in several short loops, which a processor pipelines better than one long dependency chain.
    /// Returns false if any argument is outside the range that these loops support.
    #[inline(always)]
    fn in_stages(_x: &Batch, _out: &mut Batch, _scratch: &mut [Batch; 3]) -> bool {
        false
    }

    /// Computes the function of one value.
    #[inline(always)]
    fn apply(x: f64) -> f64 {
        if Self::is_hard(x) { Self::slow(x) } else { Self::fast(x) }
    }
}

/// A function of two floats.
pub(super) trait Kernel2 {
    /// Computes the function without branches. Valid unless [`Self::is_hard`] returns true for the arguments.
    fn fast(x: f64, y: f64) -> f64;

    /// Returns whether the arguments need [`Self::slow`].
    #[inline(always)]
    fn is_hard(_x: f64, _y: f64) -> bool {
        false
    }

    /// Computes the function for arguments that [`Self::fast`] cannot handle.
    fn slow(x: f64, y: f64) -> f64 {
        Self::fast(x, y)
    }

    /// Computes the function of one pair.
    #[inline(always)]
    fn apply(x: f64, y: f64) -> f64 {
        if Self::is_hard(x, y) { Self::slow(x, y) } else { Self::fast(x, y) }
    }
}

#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl+avx512bw+avx2+avx", "x86_64+avx2+avx"))]
pub(super) fn each1<K: Kernel1>(x: &[f64], out: &mut [f64], prefetcher: &mut BlockPrefetcher) {
    let mut buffers =
        if K::IS_STAGED && x.len() >= BATCH_ROWS { Some(StageBuffers([[0.0; BATCH_ROWS]; 3])) } else { None };
    let rows = if K::IS_STAGED { BATCH_ROWS } else { CHUNK_ROWS };
    for (x, out) in x.chunks(rows).zip(out.chunks_mut(rows)) {
        prefetcher.advance(x.len());
        if let (Some(x), Some(out), Some(buffers)) = (x.as_array(), out.as_mut_array(), &mut buffers)
            && K::in_stages(x, out, &mut buffers.0)
        {
            continue;
        }
        let mut hard = false;
        for (x, out) in x.iter().zip(out.iter_mut()) {
            *out = K::fast(*x);
            hard |= K::is_hard(*x);
        }
        if hard {
            for (x, out) in x.iter().zip(out).filter(|(x, _)| K::is_hard(**x)) {
                *out = K::slow(*x);
            }
        }
    }
}

#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl+avx512bw+avx2+avx", "x86_64+avx2+avx"))]
pub(super) fn each2<K: Kernel2>(x: &[f64], y: &[f64], out: &mut [f64]) {
    for ((x, y), out) in x.chunks(CHUNK_ROWS).zip(y.chunks(CHUNK_ROWS)).zip(out.chunks_mut(CHUNK_ROWS)) {
        let mut hard = false;
        for ((x, y), out) in x.iter().zip(y).zip(out.iter_mut()) {
            *out = K::fast(*x, *y);
            hard |= K::is_hard(*x, *y);
        }
        if hard {
            for ((x, y), out) in x.iter().zip(y).zip(out).filter(|((x, y), _)| K::is_hard(**x, **y)) {
                *out = K::slow(*x, *y);
            }
        }
    }
}

/// Applies the kernel `K` to each element of `x`, with the constant `y` as the second argument.
#[multiversion(targets("x86_64+avx512f+avx512dq+avx512vl+avx512bw+avx2+avx", "x86_64+avx2+avx"))]
pub(super) fn each_first<K: Kernel2>(x: &[f64], y: f64, out: &mut [f64]) {
    for (x, out) in x.chunks(CHUNK_ROWS).zip(out.chunks_mut(CHUNK_ROWS)) {
        let mut hard = false;
        for (x, out) in x.iter().zip(out.iter_mut()) {
            *out = K::fast(*x, y);
            hard |= K::is_hard(*x, y);
        }
        if hard {
            for (x, out) in x.iter().zip(out).filter(|(x, _)| K::is_hard(**x, y)) {
                *out = K::slow(*x, y);
            }
        }
    }
}
