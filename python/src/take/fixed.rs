//! Takes rows from fixed-width columns.

use super::{ColumnTake, ROWS_AHEAD, TURN_ROWS};
use quipu_kernel::prefetch::{LINE_BYTES, prefetch_line};
use quipu_run::in_memory::UncachedStores;

/// Takes values of `N` bytes.
struct FixedTake<'a, const N: usize, F> {
    value: F,
    /// The address of the first input value, unless the values are computed.
    address: Option<usize>,
    /// The space that is not written yet.
    out: &'a mut [[u8; N]],
    stores: UncachedStores<'a>,
}

/// Takes `values` of `width` bytes into `out`, which is aligned for them.
pub(super) fn take_values<'a>(values: &'a [u8], width: usize, out: &'a mut [u8]) -> Box<dyn ColumnTake + 'a> {
    fn with<'a, const N: usize>(bytes: &'a [u8], out: &'a mut [u8]) -> Box<dyn ColumnTake + 'a> {
        let values = bytes.as_chunks::<N>().0;
        boxed(move |index| values[index as usize], Some(bytes.as_ptr().addr()), out)
    }
    match width {
        1 => with::<1>(values, out),
        2 => with::<2>(values, out),
        4 => with::<4>(values, out),
        8 => with::<8>(values, out),
        _ => with::<16>(values, out),
    }
}

/// Writes the indexes themselves.
pub(super) fn take_indexes(out: &mut [u8]) -> Box<dyn ColumnTake + '_> {
    boxed(u64::to_ne_bytes, None, out)
}

fn boxed<'a, const N: usize>(
    value: impl Fn(u64) -> [u8; N] + Copy + 'a,
    address: Option<usize>,
    out: &'a mut [u8],
) -> Box<dyn ColumnTake + 'a> {
    Box::new(FixedTake { value, address, out: out.as_chunks_mut().0, stores: UncachedStores::default() })
}

impl<const N: usize, F: Fn(u64) -> [u8; N] + Copy> ColumnTake for FixedTake<'_, N, F> {
    fn turn(&mut self, indexes: &[u64]) -> usize {
        let (value, unaligned) = (self.value, self.out.as_ptr().addr().wrapping_neg() % LINE_BYTES / N);
        // Narrow values use ordinary stores, because memory bandwidth is not their bottleneck.
        if N < size_of::<u64>() || unaligned > 0 || indexes.len() < TURN_ROWS {
            let rows = indexes.len().min(if unaligned > 0 { unaligned } else { LINE_BYTES });
            let cells = self.out.split_off_mut(..rows).expect("each row has space");
            cells.iter_mut().zip(indexes).for_each(|(cell, index)| *cell = value(*index));
            return rows;
        }
        let cells = self.out.split_off_mut(..TURN_ROWS).expect("each row has space");
        let later = &indexes[ROWS_AHEAD.min(indexes.len() - TURN_ROWS)..][..TURN_ROWS];
        let rows = indexes[..TURN_ROWS].chunks_exact(LINE_BYTES / N).zip(later.chunks_exact(LINE_BYTES / N));
        for (line, (own, later)) in cells.as_flattened_mut().as_chunks_mut().0.iter_mut().zip(rows) {
            if let Some(address) = self.address {
                for quarter in 0..4 {
                    prefetch_line(address.wrapping_add((later[quarter * later.len() / 4] as usize).wrapping_mul(N)));
                }
            }
            let mut bytes = [0; LINE_BYTES];
            bytes.as_chunks_mut().0.iter_mut().zip(own).for_each(|(cell, index)| *cell = value(*index));
            self.stores.write(line, bytes);
        }
        TURN_ROWS
    }
}
