//! Running sums of ints, which shards compute in parallel: each needs only the total of the rows before it.

use super::UncachedStores;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, Int64Array};
use arrow_buffer::{BooleanBuffer, NullBuffer, ScalarBuffer};
use arrow_schema::DataType;
use multiversion::multiversion;
use quipu_calc::prefetch::LINE_BYTES;
use quipu_calc::windows::{WindowCall, WindowFunction, WindowPass, WindowScan};
use quipu_spec::job::JobKind;
use std::ops::Range;
use std::sync::Arc;

/// Returns the pass's scan, if it computes only running sums of ints, over all rows in input order.
pub(super) fn only_int_sums(pass: &WindowPass) -> Option<&WindowScan> {
    let ([scan], spec) = (&pass.scans[..], pass.arguments.spec()) else { return None };
    let is_sum = |call: &WindowCall| call.function == WindowFunction::Sum && call.rows == usize::MAX;
    let has_all_rows = matches!(spec.kind, JobKind::Map { condition: None, .. }) && spec.unique.is_none();
    let are_ints = pass.argument_types().fields().iter().all(|field| *field.data_type() == DataType::Int64);
    (has_all_rows && are_ints && scan.keys.is_empty() && scan.order.is_empty() && scan.calls.iter().all(is_sum))
        .then_some(scan)
}

/// The terms of one running sum in one shard.
pub(super) struct ShardSums {
    first_row: u64,
    /// A null is 0.
    terms: ScalarBuffer<i64>,
    /// The number of leading rows whose sum is null.
    unknown: usize,
    /// The wrapping sum of the terms.
    total: i64,
    /// An upper bound on the magnitude of a term.
    magnitude: u64,
    /// The sum of the rows before the shard.
    start: i64,
}

#[multiversion(targets("x86_64+avx2"))]
fn total_and_magnitude(terms: &[i64]) -> (i64, u64) {
    let (mut total, mut bits) = (0_i64, 0);
    let mut add = |term: i64| (total, bits) = (total.wrapping_add(term), bits | (term ^ (term >> 63)));
    // Memory is read faster in several streams than in one.
    let len = terms.len() / 4;
    let [a, b, c, d] = [0, 1, 2, 3].map(|quarter| &terms[quarter * len..][..len]);
    for (((a, b), c), d) in a.iter().zip(b).zip(c).zip(d) {
        for term in [a, b, c, d] {
            add(*term);
        }
    }
    terms[4 * len..].iter().copied().for_each(add);
    (total, bits.cast_unsigned() + 1)
}

impl ShardSums {
    pub(super) fn new(arguments: &ArrayRef, first_row: u64) -> Option<Self> {
        let (mut terms, mut unknown) = (arguments.as_primitive_opt::<Int64Type>()?.values().clone(), 0);
        if let Some(valid) = arguments.nulls().filter(|valid| valid.null_count() > 0) {
            let mut filled = terms.to_vec();
            (!valid.inner()).set_indices().for_each(|row| filled[row] = 0);
            (terms, unknown) = (filled.into(), valid.valid_indices().next().unwrap_or(valid.len()));
        }
        let (total, magnitude) = total_and_magnitude(&terms);
        Some(Self { first_row, terms, unknown, total, magnitude, start: 0 })
    }

    /// Continues `sum`, which is `None` while all terms have been null. Returns `None` if a row's sum overflows.
    pub(super) fn follow(&mut self, sum: &mut Option<i64>) -> Option<()> {
        if let Some(start) = *sum {
            (self.start, self.unknown) = (start, 0);
        }
        let bound = self.magnitude.saturating_mul(self.terms.len() as u64).saturating_add(self.start.unsigned_abs());
        if i64::try_from(bound).is_err() {
            self.terms.iter().try_fold(self.start, |sum, term| sum.checked_add(*term))?;
        }
        *sum = (self.unknown < self.terms.len()).then(|| self.start.wrapping_add(self.total));
        Some(())
    }

    /// Writes the sums of `rows`, and returns their nulls. `last` carries the sum from the shard's preceding rows.
    /// With `is_uncached`, the sums bypass the CPU caches.
    #[inline(never)]
    pub(super) fn write(
        &self,
        rows: &Range<u64>,
        last: &mut Option<i64>,
        out: &mut [i64],
        is_uncached: bool,
    ) -> Option<NullBuffer> {
        const LINE_ROWS: usize = LINE_BYTES / size_of::<i64>();
        let (first, mut sum) = ((rows.start - self.first_row) as usize, last.unwrap_or(self.start));
        let mut add = |term: i64| {
            sum = sum.wrapping_add(term);
            sum
        };
        let mut done = 0;
        if is_uncached && out.as_ptr().addr().is_multiple_of(LINE_BYTES) {
            let (lines, mut stores) = (out.as_chunks_mut::<LINE_ROWS>().0, UncachedStores::default());
            done = lines.len() * LINE_ROWS;
            for (line, terms) in lines.iter_mut().zip(self.terms[first..].as_chunks::<LINE_ROWS>().0) {
                let mut sums = *terms;
                for cell in &mut sums {
                    *cell = add(*cell);
                }
                stores.write(bytemuck::cast_mut(line), bytemuck::cast(sums));
            }
        }
        out[done..].iter_mut().zip(&self.terms[first + done..]).for_each(|(cell, term)| *cell = add(*term));
        *last = Some(sum);
        (first < self.unknown).then(|| BooleanBuffer::collect_bool(out.len(), |row| first + row >= self.unknown).into())
    }

    /// Returns the sums of `rows`.
    pub(super) fn to_array(&self, rows: &Range<u64>) -> ArrayRef {
        let mut sums = vec![0; (rows.end - self.first_row) as usize];
        let nulls = self.write(&(self.first_row..rows.end), &mut None, &mut sums, false);
        let all = Int64Array::new(sums.into(), nulls);
        Arc::new(all.slice((rows.start - self.first_row) as usize, (rows.end - rows.start) as usize))
    }
}
