//! Indexed draws, such as `z[252]`. Each element has its own random stream and sampling dimension. The draw's column
//! holds only each row's generator counter, from which an element is computed when a formula reads it.

use super::philox::Stream;
use super::sample::Sampler;
use super::spread::Spread;
use multiversion::multiversion;
use quipu_formula::IndexedValues;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::Column;
use std::cell::RefCell;

/// The maximum number of elements in all indexed draws of a job. Each adds up to 2 KiB to the compiled job.
pub(super) const ELEMENTS_MAX: usize = 20_000;
/// The requested counters are generated as one contiguous range only if the range's length is at most `GAP_MAX` times
/// the number of counters.
const GAP_MAX: u64 = 64;

thread_local! {
    /// Scratch buffers for random words: one for a whole range of counters, and one for the requested counters.
    static WORDS: RefCell<[Vec<u64>; 2]> = RefCell::default();
}

/// The elements of one indexed draw.
#[derive(Debug)]
pub(super) struct DrawElements {
    pub(super) sampler: Sampler,
    pub(super) elements: Vec<(Stream, Spread)>,
}

impl IndexedValues for DrawElements {
    fn count(&self) -> usize {
        self.elements.len()
    }

    fn fill(&self, counters: &[u64], index: usize, out: &mut [u64]) {
        let Some(&first) = counters.first() else { return };
        if are_consecutive(counters) {
            return self.fill_range(index, (first, counters.len()), None, out);
        }
        let (least, greatest) = quipu_kernel::columns::bounds(bytemuck::cast_slice(counters));
        let (first, span) = (least.cast_unsigned(), greatest.abs_diff(least) + 1);
        if span <= BLOCK_ROWS.min(GAP_MAX * counters.len() as u64) {
            return self.fill_range(index, (first, span as usize), Some(counters), out);
        }
        for is_low in [true, false] {
            let half =
                counters.iter().copied().enumerate().filter(|(_, counter)| (counter - first < span / 2) == is_low);
            let (lanes, counters): (Vec<usize>, Vec<u64>) = half.unzip();
            let mut values = vec![0; lanes.len()];
            self.fill(&counters, index, &mut values);
            lanes.into_iter().zip(values).for_each(|(lane, value)| out[lane] = value);
        }
    }
}

impl DrawElements {
    /// Writes element `index` for each counter in `first..first + len`, or only for the `wanted` counters if given.
    fn fill_range(&self, index: usize, (first, len): (u64, usize), wanted: Option<&[u64]>, out: &mut [u64]) {
        let (stream, spread) = &self.elements[index];
        let pick = |all: &[u64], out: &mut [u64]| match wanted {
            Some(wanted) => {
                out.iter_mut().zip(wanted).for_each(|(own, counter)| *own = all[counter.wrapping_sub(first) as usize]);
            }
            None => out.copy_from_slice(all),
        };
        if self.sampler.inverts_words() {
            // Generate words for the whole range, which is cheap, but compute quantiles only for the wanted words.
            return WORDS.with_borrow_mut(|[all, picked]| {
                all.resize(len, 0);
                spread.words(first, all);
                if wanted.is_some() {
                    picked.resize(out.len(), 0);
                    pick(all, picked);
                }
                self.sampler.invert(if wanted.is_some() { picked } else { all }, bytemuck::cast_slice_mut(out));
            });
        }
        match self.sampler.column(*stream, spread, first, len) {
            Column::Float(floats) => pick(bytemuck::cast_slice(&floats), out),
            Column::Int(ints) => pick(bytemuck::cast_slice(&ints), out),
            Column::Boolean(booleans) => pick(&Vec::from_iter(booleans.into_iter().map(u64::from)), out),
            _ => unreachable!("an indexed draw has ints, floats or booleans"),
        }
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn are_consecutive(counters: &[u64]) -> bool {
    let (mut expected, mut differences) = (counters[0], 0);
    for counter in counters {
        differences |= counter ^ expected;
        expected = expected.wrapping_add(1);
    }
    differences == 0
}
