//! Calls compiled code once per stretch (a run of rows along a grid's short inner axes), with little overhead per call.

use super::{Compiled, PASS_ROWS, Scratch};
use multiversion::multiversion;
use smallvec::SmallVec;

/// Divides the rows of a call into stretches of equal length.
pub(crate) struct Stretches<'a> {
    /// `rows` is the total number of rows, and `len` is the number of rows per stretch.
    pub rows: usize,
    pub len: usize,
    /// The position of the first row in its stretch.
    pub offset: usize,
    /// For each input, whether it is indexed by stretch. If so, a uniform input holds one value per stretch, and any
    /// other input holds the values of a single stretch, which every stretch reuses.
    pub inputs: &'a [bool],
}

impl Compiled {
    /// Returns whether the formula is one loop, without kernels.
    pub(crate) fn is_one_loop(&self) -> bool {
        self.plan.slots == 0 && self.plan.steps.len() == 1
    }
}

/// Returns `lanes` rotated left by `first % PASS_ROWS`.
#[inline(always)]
pub(crate) fn rotated(lanes: &[f64; PASS_ROWS], first: usize) -> [f64; PASS_ROWS] {
    let mut rotated = *lanes;
    if !first.is_multiple_of(PASS_ROWS) {
        rotated.copy_from_slice(&[*lanes; 2].as_flattened()[first % PASS_ROWS..][..PASS_ROWS]);
    }
    rotated
}

/// Like [`Compiled::run`] or [`Compiled::sum`], but calls the code once per stretch. The code must have no kernels.
#[multiversion(targets("x86_64+avx2"))]
pub(crate) fn run_stretches(
    compiled: &Compiled,
    scratch: &mut Scratch,
    inputs: &[&[u64]],
    outs: &mut [&mut [u64]],
    lanes: &mut [f64; PASS_ROWS],
    stretches: &Stretches<'_>,
) -> bool {
    /// When flattened, the `PASS_ROWS` entries starting at index n are a mask for the last n lanes.
    static LAST_LANES: [[u64; PASS_ROWS]; 2] = [[0; PASS_ROWS], [u64::MAX; PASS_ROWS]];
    let (&Stretches { rows: all, len, mut offset, inputs: follows }, sums) = (stretches, compiled.options.sums);
    let uniform = &compiled.options.uniform;
    assert!(
        compiled.is_one_loop() && inputs.len() == compiled.inputs && offset < len,
        "the code does not fit the call"
    );
    assert_eq!(outs.len(), if sums { 0 } else { compiled.results }, "wrong number of result columns");
    let mut table = SmallVec::<[u64; 32]>::new();
    // The table entries to update for each stretch: uniform values (`changing`) and column addresses (`advancing`).
    let (mut changing, mut advancing) = (SmallVec::<[usize; 16]>::new(), SmallVec::<[usize; 16]>::new());
    for (index, input) in inputs.iter().enumerate() {
        let values = if uniform[index] { input } else { &input[..if follows[index] { len } else { all }] };
        table.push(if uniform[index] { values[0] } else { values.as_ptr().expose_provenance() as u64 });
        match (uniform[index], follows[index]) {
            (true, true) => changing.push(index),
            (false, false) => advancing.push(index),
            _ => {}
        }
    }
    advancing.extend(inputs.len()..inputs.len() + outs.len());
    table.extend(outs.iter_mut().map(|out| out[..all].as_mut_ptr().expose_provenance() as u64));
    table.resize(compiled.inputs + compiled.results, 0);
    let (table, changing, advancing) = (&mut table[..], &changing[..], &advancing[..]);
    // Point each address at the start of the first stretch, which is `offset` rows before the start of the column.
    advancing.iter().for_each(|index| table[*index] = table[*index].wrapping_sub((offset * size_of::<u64>()) as u64));
    scratch.prepare(compiled);
    let (mut done, mut stretch, mut next_lanes) = (0, 0, *lanes);
    while done < all {
        let rows = (len - offset).min(all - done);
        let (end, tail) = (offset + rows, if sums { rows % PASS_ROWS } else { 0 });
        changing.iter().for_each(|index| table[*index] = inputs[*index][stretch]);
        // SAFETY: the code has no slots, and is called only for rows in `offset..end`. That range is within one
        // stretch. In an advancing column it maps to `done..done + rows`, which is within the column's `all` rows.
        // Results are borrowed mutably.
        #[allow(unsafe_code, reason = "machine code is called by address")]
        let call =
            |scratch: &mut Scratch, rows| unsafe { compiled.code.call(0, table, rows, scratch.frame.rows_mut()) };
        if rows < PASS_ROWS {
            let input = |index: usize| match (uniform[index], follows[index]) {
                (true, _) => &table[index..=index],
                (false, follows) => &inputs[index][if follows { offset } else { done }..],
            };
            let inputs: SmallVec<[_; 16]> = (0..inputs.len()).map(input).collect();
            let mut outs: SmallVec<[_; 16]> = outs.iter_mut().map(|out| &mut out[done..][..rows]).collect();
            *scratch.sums() = [0.0; PASS_ROWS];
            compiled.padded(scratch, &inputs, &mut outs, rows);
            *scratch.sums() = rotated(scratch.sums(), rows);
        } else {
            *scratch.sums() = next_lanes;
            call(scratch, offset..end - tail);
            next_lanes = std::mem::take(scratch.sums());
            if tail > 0 {
                call(scratch, end - PASS_ROWS..end);
            }
        }
        if tail > 0 {
            // The frame's last `tail` lanes hold the results of the leftover rows. Rotate the sums to line up with
            // them, which also puts the sum for the next stretch's first row in lane 0.
            next_lanes = rotated(&next_lanes, tail);
            let (results, masks) = (*scratch.sums(), &LAST_LANES.as_flattened()[tail..][..PASS_ROWS]);
            for lane in 0..PASS_ROWS {
                next_lanes[lane] += f64::from_bits(results[lane].to_bits() & masks[lane]);
            }
        }
        advancing.iter().for_each(|index| table[*index] = table[*index].wrapping_add((len * size_of::<u64>()) as u64));
        (done, offset, stretch) = (done + rows, 0, stretch + 1);
    }
    *lanes = rotated(&next_lanes, all.wrapping_neg());
    scratch.has_failed()
}
