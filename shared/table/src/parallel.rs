//! Runs blocking work on scoped threads.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Runs `work` on all items with up to `threads` threads, and returns the results in the items' order.
pub fn in_parallel<T: Sync, R: Send>(items: &[T], threads: usize, work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let take = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        indexes.map_while(|index| Some((index, work(items.get(index)?)))).collect::<VecDeque<_>>()
    };
    let mut runs = std::thread::scope(|scope| {
        // If no thread can be started, the current thread does all the work.
        let start = |_| std::thread::Builder::new().spawn_scoped(scope, take).ok();
        let others: Vec<_> = (1..threads.min(items.len())).filter_map(start).collect();
        let mut runs = vec![take()];
        for other in others {
            runs.push(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        runs
    });
    // Each thread's results are in order, so merging moves a result once. Results can be large.
    let mut owners = vec![0; items.len()];
    for (owner, run) in runs.iter().enumerate() {
        for (index, _) in run {
            owners[*index] = owner;
        }
    }
    let mut results = Vec::with_capacity(items.len());
    results.extend(owners.into_iter().filter_map(|owner| runs[owner].pop_front()).map(|(_, result)| result));
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parallel_results_keep_the_order_of_items() {
        for (count, threads) in [(0, 2), (1, 8), (5, 0), (500, 2), (500, 7)] {
            let items = Vec::from_iter(0..count);
            let work = |item: &u32| {
                std::thread::yield_now();
                *item
            };
            assert_eq!(in_parallel(&items, threads, work), items);
        }
    }
}
