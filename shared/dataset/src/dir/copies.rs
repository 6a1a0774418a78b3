//! Runs the server-side copies that publish a run's objects, with as many concurrent requests as the store sustains.
//!
//! A cloud store is limited by its latency, so it is fastest with many concurrent copies. A small server is limited by
//! its processors and its memory, and many concurrent copies take it up to twice as long as a few. The two differ in
//! whether a copy gets slower when others are added.

use parking_lot::{Condvar, Mutex};
use quipu_calc::table::dataset::in_parallel;
use quipu_node::objects::ObjectError;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// The bounds of the number of concurrent copies.
const CONCURRENCY: RangeInclusive<usize> = 2..=32;
/// Concurrent copies of this many bytes in all overload no store.
const INITIAL_BYTES: u64 = 16 << 20;
/// A copy that takes more than this multiple of the latency at the initial limit shows an overload.
const LATENCY_FACTOR: f64 = 1.25;

/// The limit on concurrent copies. Each fast copy raises it by one, which doubles it per round trip, and each slow one
/// lowers it by one. Copies must start in descending order of size, so that a larger file is not taken for an overload.
struct ConcurrencyLimit {
    initial: usize,
    current: usize,
    /// The latencies of the latest copies that started at the initial limit. If they were unusually short, the limit
    /// returns there, and they are replaced.
    baseline: VecDeque<Duration>,
}

impl ConcurrencyLimit {
    fn new(largest_bytes: u64) -> Self {
        let count = usize::try_from(INITIAL_BYTES / largest_bytes.max(1)).unwrap_or(usize::MAX);
        let initial = count.clamp(*CONCURRENCY.start(), *CONCURRENCY.end());
        Self { initial, current: initial, baseline: VecDeque::new() }
    }

    /// Adjusts the limit to the latency of a copy that started while the limit was `limit_at_start`.
    fn record(&mut self, limit_at_start: usize, latency: Duration) {
        if limit_at_start == self.initial {
            self.baseline.push_front(latency);
            self.baseline.truncate(self.initial);
        }
        let is_fast = self.baseline.iter().any(|known| latency <= known.mul_f64(LATENCY_FACTOR));
        let next = if is_fast { self.current + 1 } else { self.current - 1 };
        self.current = next.clamp(self.initial, *CONCURRENCY.end());
    }
}

struct Progress {
    limit: ConcurrencyLimit,
    started: usize,
    finished: usize,
}

/// Makes copies wait until the limit allows them.
struct CopyQueue {
    progress: Mutex<Progress>,
    has_changed: Condvar,
}

impl CopyQueue {
    fn start_next(&self) -> RunningCopy<'_> {
        let mut progress = self.progress.lock();
        self.has_changed.wait_while(&mut progress, |own| own.started - own.finished >= own.limit.current);
        let number = progress.started;
        progress.started += 1;
        RunningCopy { queue: self, number, limit_at_start: progress.limit.current, started_at: Instant::now() }
    }
}

/// Counts towards the limit until it is dropped, so that a panic does not block the other threads.
struct RunningCopy<'a> {
    queue: &'a CopyQueue,
    /// The number of copies that have started before this one.
    number: usize,
    limit_at_start: usize,
    started_at: Instant,
}

impl Drop for RunningCopy<'_> {
    fn drop(&mut self) {
        let mut progress = self.queue.progress.lock();
        progress.finished += 1;
        progress.limit.record(self.limit_at_start, self.started_at.elapsed());
        self.queue.has_changed.notify_all();
    }
}

/// Calls `copy` with the index of each of `sizes`, which are in bytes. Returns the results in the order of `sizes`.
pub(super) fn copy_all(
    sizes: &[u64],
    copy: &(dyn Fn(usize) -> Result<(), ObjectError> + Sync),
) -> Vec<Result<(), ObjectError>> {
    let mut order = Vec::from_iter(0..sizes.len());
    order.sort_by_key(|index| Reverse(sizes[*index]));
    let limit = ConcurrencyLimit::new(order.first().map_or(0, |index| sizes[*index]));
    let progress = Mutex::new(Progress { limit, started: 0, finished: 0 });
    let queue = CopyQueue { progress, has_changed: Condvar::new() };
    // A thread gets its file after it has waited, because threads wake in any order.
    let mut results = in_parallel(sizes, *CONCURRENCY.end(), |_| {
        let running = queue.start_next();
        let index = order[running.number];
        (index, copy(index))
    });
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    const LARGE: u64 = 100 << 20;

    /// Returns the limit before each of 40 rounds of concurrent copies. `latency_ms` takes the round and its limit.
    fn limits(latency_ms: impl Fn(usize, usize) -> usize) -> Vec<usize> {
        let mut limit = ConcurrencyLimit::new(LARGE);
        let play = |round| {
            let count = limit.current;
            (0..count).for_each(|_| limit.record(count, Duration::from_millis(latency_ms(round, count) as u64)));
            count
        };
        (0..40).map(play).collect()
    }

    #[test]
    fn limit_doubles_while_latency_is_constant() {
        assert_eq!(limits(|_, _| 200)[..6], [2, 4, 8, 16, 32, 32]);
    }

    #[test]
    fn limit_stays_near_the_capacity_of_a_saturated_store() {
        for cores in [2, 8] {
            assert_eq!(limits(|_, count| 50 * count.max(cores)).into_iter().max(), Some(2 * cores));
        }
    }

    #[test]
    fn limit_recovers_from_unusually_fast_first_copies() {
        assert_eq!(limits(|round, _| if round == 0 { 20 } else { 200 })[..7], [2, 4, 2, 4, 8, 16, 32]);
    }

    #[test]
    fn small_files_start_at_the_highest_limit() {
        let initial = [0, 512 << 10, 5 << 20, u64::MAX].map(|bytes| ConcurrencyLimit::new(bytes).current);
        assert_eq!(initial, [32, 32, 3, 2]);
    }

    #[test]
    fn each_file_is_copied_once_and_gets_its_own_result() {
        for count in [0, 1, 100] {
            let sizes = Vec::from_iter((0..count).map(|index| LARGE + index * 37 % 11));
            let calls = AtomicUsize::new(0);
            let copy = |index: usize| {
                calls.fetch_add(1, Ordering::Relaxed);
                if index.is_multiple_of(3) { Err(ObjectError::NotFound) } else { Ok(()) }
            };
            let failed = Vec::from_iter(copy_all(&sizes, &copy).iter().map(Result::is_err));
            assert_eq!(failed, Vec::from_iter((0..count).map(|index| index.is_multiple_of(3))));
            assert_eq!(calls.into_inner(), sizes.len());
        }
    }

    #[test]
    #[should_panic(expected = "no response")]
    fn panic_in_a_copy_does_not_block_the_others() {
        copy_all(&[LARGE; 40], &|_| panic!("no response"));
    }
}
