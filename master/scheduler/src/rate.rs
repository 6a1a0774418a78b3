//! Measures throughput in rows per microsecond, and derives the size of shards from it.

use super::types::{JobPlan, SchedulerConfig};

/// Weight of the newest measurement in the moving average. The average follows a change within a few shards, and one
/// slow shard lowers it by at most 30 %.
const RATE_WEIGHT: f64 = 0.3;
/// Until throughput is measured, the last shards of a job have at least `initial_rows / INITIAL_ROWS_DIVISOR_MAX` rows.
const INITIAL_ROWS_DIVISOR_MAX: u64 = 8;
/// Rows that are divided evenly give shards of at least `initial_rows / EVEN_ROWS_DIVISOR_MAX` rows.
const EVEN_ROWS_DIVISOR_MAX: u64 = 32;
/// The last shards of a short job shrink to `rows per slot / SLOT_SHARDS_MIN` rows, so that all slots finish together.
const SLOT_SHARDS_MIN: u64 = 8;

/// The throughput of completed shards, as a moving average.
#[derive(Clone, Debug)]
pub(super) struct Rate {
    pub rows_per_us: f64,
    /// Rows of the largest measured shard.
    proven_rows: u64,
}

impl Rate {
    pub(crate) fn first(rows: u64, busy_us: u64) -> Self {
        Self { rows_per_us: rows as f64 / busy_us.max(1) as f64, proven_rows: rows }
    }

    pub(crate) fn update(&mut self, rows: u64, busy_us: u64) {
        let newest = rows as f64 / busy_us.max(1) as f64;
        self.rows_per_us += RATE_WEIGHT * (newest - self.rows_per_us);
        self.proven_rows = self.proven_rows.max(rows);
    }

    /// Adds a measurement to `rate`, or initialises it with the first one.
    pub(crate) fn measure(rate: &mut Option<Self>, rows: u64, busy_us: u64) {
        match rate {
            Some(rate) => rate.update(rows, busy_us),
            None => *rate = Some(Self::first(rows, busy_us)),
        }
    }

    /// Returns the number of rows computed in `ms` milliseconds, saturating.
    fn rows_in_ms(&self, ms: u64) -> u64 {
        (self.rows_per_us * ms as f64 * 1_000.0) as u64
    }

    /// Returns the microseconds needed for `rows` rows, saturating.
    pub(crate) fn us_for(&self, rows: u64) -> u64 {
        (rows as f64 / self.rows_per_us.max(f64::MIN_POSITIVE)) as u64
    }
}

/// Returns the row count of the next shard: a positive multiple of the granule, not yet limited to the rows that exist.
pub(super) fn shard_rows(
    config: &SchedulerConfig,
    plan: &JobPlan,
    rate: Option<&Rate>,
    rows_total: Option<u64>,
    uncut_rows: u64,
    slots: u64,
) -> u64 {
    // Guided self-scheduling: the last rows are spread over all slots, so that the slots finish at about the same time.
    // Without prefetching, a slot holds only one shard, so that shard can be longer.
    let guided = uncut_rows / (slots + if plan.prefetches { slots } else { slots / 2 }).max(2);
    let (wanted, floor) = match rate {
        None => (plan.initial_rows, plan.initial_rows / INITIAL_ROWS_DIVISOR_MAX),
        Some(rate) => (
            rate.rows_in_ms(config.settings.shard_target_ms.saturating_mul(plan.time_factor))
                .min(rate.proven_rows.saturating_mul(config.shard_growth_max)),
            rate.rows_in_ms(config.shard_min_ms * plan.time_factor),
        ),
    };
    let shortest = match rate {
        Some(rate) if plan.time_factor == 1 && rows_total.is_some() => rate.rows_in_ms(config.short_job_shard_min_ms),
        _ => floor / plan.time_factor.max(1),
    };
    let slot_shards = if plan.prefetches { SLOT_SHARDS_MIN } else { SLOT_SHARDS_MIN / 2 };
    let floor = (rows_total.unwrap_or(0) / (slot_shards * slots.max(1))).max(shortest).min(floor);
    let rows = wanted.min(guided.max(floor));
    (rows / plan.granule * plan.granule).max(plan.granule)
}

/// Returns the row count of a worker's first shard of a job without prefetching. Each such shard ends by syncing a
/// file or by sorting its groups, which costs more than slots that finish at different times. A short job is therefore
/// divided evenly among the idle slots.
pub(super) fn even_rows(plan: &JobPlan, uncut_rows: u64, idle_slots: u64) -> u64 {
    let share = uncut_rows.div_ceil(idle_slots.max(1)).next_multiple_of(plan.granule);
    let rows = share.clamp(plan.initial_rows / EVEN_ROWS_DIVISOR_MAX, plan.initial_rows);
    (rows / plan.granule * plan.granule).max(plan.granule)
}
