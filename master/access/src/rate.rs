//! A rate limiter that allows debt. A request is refused once the budget is spent, and its cost is charged afterwards,
//! when it is known.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Upper bound on the debt, so that one expensive request cannot lock its token out for the rest of the day.
const DEBT_MAX: Duration = Duration::from_secs(60);

/// A limit in units per second, with a burst of one second's units.
#[derive(Debug)]
pub(crate) struct UnitRate {
    begun: Instant,
    /// Nanoseconds in which the budget regains one unit.
    interval_ns: u64,
    /// The time, counted from `begun`, by which the rate will have replenished all used units. The budget is spent when
    /// this time is one second ahead of the clock.
    paid_ns: AtomicU64,
}

impl UnitRate {
    /// Creates a limiter. A rate of zero is treated as one unit per second.
    pub(crate) fn per_second(units: u32) -> Self {
        let interval_ns = SECOND_NS / u64::from(units.max(1));
        Self { begun: Instant::now(), interval_ns: interval_ns.max(1), paid_ns: AtomicU64::new(0) }
    }

    /// Takes one unit. If the budget is spent, returns the time to wait as the error.
    pub(crate) fn take_one(&self) -> Result<(), Duration> {
        self.take_one_at(self.now_ns())
    }

    /// Charges units that were already used, even if that exceeds the budget.
    pub(crate) fn charge(&self, units: u64) {
        self.charge_at(units, self.now_ns());
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn take_one_at(&self, now_ns: u64) -> Result<(), Duration> {
        let taken = self.paid_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |paid_ns| {
            let after_ns = paid_ns.max(now_ns) + self.interval_ns;
            (after_ns <= now_ns + SECOND_NS).then_some(after_ns)
        });
        taken.map(drop).map_err(|paid_ns| Duration::from_nanos(paid_ns + self.interval_ns - now_ns - SECOND_NS))
    }

    fn charge_at(&self, units: u64, now_ns: u64) {
        let most_ns = now_ns + SECOND_NS + DEBT_MAX.as_nanos() as u64;
        // The closure always returns `Some`, so the update cannot fail.
        let _ = self.paid_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |paid_ns| {
            let after_ns = paid_ns.max(now_ns).saturating_add(units.saturating_mul(self.interval_ns));
            Some(after_ns.min(most_ns.max(paid_ns)))
        });
    }
}

const SECOND_NS: u64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_limited_to_one_second_of_the_rate() {
        let rate = UnitRate::per_second(4);
        (0..4).for_each(|_| assert_eq!(rate.take_one_at(0), Ok(())));
        assert_eq!(rate.take_one_at(0), Err(Duration::from_millis(250)));
        assert_eq!(rate.take_one_at(SECOND_NS / 4), Ok(()));
        assert_eq!(rate.take_one_at(SECOND_NS / 4), Err(Duration::from_millis(250)));
        // Unused units are not saved up.
        let later = 100 * SECOND_NS;
        assert_eq!((0..9).filter_map(|_| rate.take_one_at(later).ok()).count(), 4);
    }

    #[test]
    fn wait_after_exceeding_the_rate_is_capped() {
        let rate = UnitRate::per_second(10);
        rate.charge_at(20, 0);
        assert_eq!(rate.take_one_at(0), Err(Duration::from_millis(1_100)));
        assert_eq!(rate.take_one_at(SECOND_NS * 11 / 10), Ok(()));
        rate.charge_at(u64::MAX, 0);
        let wait = rate.take_one_at(0).expect_err("used up");
        assert!(wait > DEBT_MAX && wait < DEBT_MAX + Duration::from_secs(1), "{wait:?}");
        rate.charge_at(1, 0);
        assert_eq!(rate.take_one_at(0), Err(wait), "the debt is capped");
    }
}
