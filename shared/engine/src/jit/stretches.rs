//! Runs compiled code as the inner loop over a short axis, with little work between two calls.

use super::{Compiled, PASS_ROWS, Scratch};
use smallvec::SmallVec;

/// Divides the rows of a call into stretches of equal length.
pub(crate) struct Stretches<'a> {
    pub len: usize,
    /// The position of the first row in its stretch.
    pub offset: usize,
    /// Marks the inputs that follow the stretches. A uniform one then has a value for each stretch, and any other has
    /// the values of one stretch, which repeat.
    pub inputs: &'a [bool],
}

impl Compiled {
    /// Returns whether the formula is one loop, without kernels.
    pub(crate) fn is_one_loop(&self) -> bool {
        self.plan.slots == 0 && self.plan.steps.len() == 1
    }

    /// Like [`Self::run`], for code that [is one loop](Self::is_one_loop).
    pub(crate) fn run_stretches(
        &self,
        scratch: &mut Scratch,
        inputs: &[&[u64]],
        outs: &mut [&mut [u64]],
        stretches: &Stretches<'_>,
    ) -> bool {
        assert!(
            self.is_one_loop() && !self.options.sums && outs.len() == self.results,
            "the code does not fit the call"
        );
        let (follows, uniform) = (&stretches.inputs[..self.inputs], &self.options.uniform[..self.inputs]);
        scratch.prepare(self);
        scratch.table.resize(self.inputs + self.results, 0);
        let (all, mut done, mut offset, mut stretch) = (outs[0].len(), 0, stretches.offset, 0);
        while done < all {
            let rows = (stretches.len - offset).min(all - done);
            let input = |index: usize| match (uniform[index], follows[index]) {
                (true, follows) => &inputs[index][if follows { stretch } else { 0 }..][..1],
                (false, follows) => &inputs[index][if follows { offset } else { done }..][..rows],
            };
            let own_outs = outs.iter_mut().map(|out| &mut out[done..][..rows]);
            if rows < PASS_ROWS {
                let inputs: SmallVec<[_; 16]> = (0..self.inputs).map(input).collect();
                self.padded(scratch, &inputs, &mut own_outs.collect::<SmallVec<[_; 16]>>(), rows);
            } else {
                let (of_inputs, of_outs) = scratch.table.split_at_mut(self.inputs);
                for (index, entry) in of_inputs.iter_mut().enumerate() {
                    let values = input(index);
                    *entry = if uniform[index] { values[0] } else { values.as_ptr().expose_provenance() as u64 };
                }
                for (entry, out) in of_outs.iter_mut().zip(own_outs) {
                    *entry = out.as_mut_ptr().expose_provenance() as u64;
                }
                // SAFETY: the code has no slots, each address is that of a slice of `rows` values, and the results are
                // borrowed mutably.
                #[allow(unsafe_code, reason = "machine code is called by address")]
                unsafe {
                    self.code.call(0, &scratch.table, rows, scratch.frame.rows_mut());
                }
            }
            (done, offset, stretch) = (done + rows, 0, stretch + 1);
        }
        scratch.has_failed()
    }
}
