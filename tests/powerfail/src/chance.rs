//! Seeded random numbers (SplitMix64): the same seed gives the same sequence on every machine.

/// A seeded random number generator.
#[derive(Clone, Debug)]
pub struct Chance(u64);

impl Chance {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `0..=max`.
    pub fn up_to(&mut self, max: usize) -> usize {
        let outcomes = max as u64 + 1;
        usize::try_from(self.next() % outcomes).unwrap_or(max)
    }

    /// Returns true or false with equal probability.
    pub fn coin(&mut self) -> bool {
        self.next() >> 63 == 1
    }
}
