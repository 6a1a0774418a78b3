//! Exponential backoff with jitter. This module only computes delays: the caller counts the retries, draws the random
//! number and sleeps.

use std::time::Duration;

/// A delay that doubles with each retry, up to a maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
}

/// The range from which a delay is drawn, so that nodes that failed together do not retry together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Jitter {
    /// From 0.5 to 1 times the delay, so the result never exceeds the backoff's maximum.
    UpperHalf,
    /// From 0.5 to 1.5 times the delay. The mean is unchanged, and the result may be 1.5 times the backoff's maximum.
    Centred,
}

impl Backoff {
    /// Creates a backoff that starts at `first` and stops growing at `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// Returns the first delay doubled `doublings` times, or the maximum if that is less.
    pub fn delay(self, doublings: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(doublings)).min(self.max)
    }

    /// Returns [`Self::delay`] with jitter. `random` is uniform in `0..=1`; other values are clamped to that range.
    pub fn jittered(self, doublings: u32, jitter: Jitter, random: f64) -> Duration {
        let width = match jitter {
            Jitter::UpperHalf => 0.5,
            Jitter::Centred => 1.0,
        };
        let factor = 0.5 + width * random.clamp(0.0, 1.0);
        let delay = self.delay(doublings);
        Duration::try_from_secs_f64(delay.as_secs_f64() * factor).unwrap_or(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

    fn jittered_ms(doublings: u32, jitter: Jitter, random: [f64; 3]) -> [u128; 3] {
        random.map(|random| BACKOFF.jittered(doublings, jitter, random).as_millis())
    }

    #[test]
    fn delay_doubles_up_to_maximum() {
        let delays = [0, 1, 2, 3, 4, 5].map(|doublings| BACKOFF.delay(doublings).as_millis());
        assert_eq!(delays, [100, 200, 400, 800, 1000, 1000]);
    }

    #[test]
    fn backoff_delay_stays_at_its_maximum_after_many_doublings() {
        assert_eq!([32, 64, u32::MAX].map(|doublings| BACKOFF.delay(doublings)), [Duration::from_secs(1); 3]);
    }

    #[test]
    fn first_backoff_delay_does_not_exceed_the_maximum() {
        assert_eq!(Backoff::new(Duration::from_secs(9), Duration::from_secs(1)).delay(0), Duration::from_secs(1));
    }

    #[test]
    fn upper_half_jitter_does_not_exceed_the_maximum_delay() {
        assert_eq!(jittered_ms(9, Jitter::UpperHalf, [0.0, 0.5, 1.0]), [500, 750, 1000]);
    }

    #[test]
    fn centred_jitter_keeps_the_mean_delay() {
        assert_eq!(jittered_ms(1, Jitter::Centred, [0.0, 0.5, 1.0]), [100, 200, 300]);
    }

    #[test]
    fn random_input_of_jitter_is_clamped() {
        assert_eq!(jittered_ms(0, Jitter::Centred, [-1.0, 7.0, f64::NAN]), [50, 150, 100]);
    }

    #[test]
    fn jitter_does_not_overflow() {
        assert_eq!(Backoff::new(Duration::MAX, Duration::MAX).jittered(1, Jitter::Centred, 1.0), Duration::MAX);
    }
}
