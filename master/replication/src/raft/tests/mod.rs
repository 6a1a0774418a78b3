//! Tests of the replicated log: openraft's own suite on real tables, three masters in one process, and thousands of
//! simulated clusters under faults.

mod masters;
mod network;
mod sim;
mod suite;
mod wire;

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A seeded random number generator. Clones share one sequence.
#[derive(Clone)]
struct SharedRng(Arc<Mutex<u64>>);

impl SharedRng {
    fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(seed)))
    }

    /// Returns a number in `0..end`, from SplitMix64.
    fn below(&self, end: u64) -> u64 {
        let mut state = self.0.lock();
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = *state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Returns a random duration of at most `up_to`.
    fn time(&self, up_to: Duration) -> Duration {
        Duration::from_micros(self.below(up_to.as_micros() as u64 + 1))
    }
}
