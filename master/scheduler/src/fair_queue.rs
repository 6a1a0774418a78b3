//! A fair queue of requests: the payer that has used the least time is served first.
//!
//! The queue is pure, with no clock or thread; its caller reports the cost of each time slice. All payers share one
//! virtual clock, which starts with the master. A payer that returns after a pause starts at most `CREDIT` behind the
//! payer being served, and a new payer starts with the same usage as the payer being served. An occasional small
//! request therefore waits only for work in progress, and two busy payers get equal shares however many requests each
//! sends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The maximum unused time that a payer saves up while it is idle.
const CREDIT: Duration = Duration::from_millis(100);
/// Number of accounts kept before idle ones are swept. Equals the default limit on tokens.
const ACCOUNTS_KEPT: usize = 10_000;

/// A bounded queue of items that serves their payers fairly.
pub struct FairQueue<K, T> {
    max: usize,
    count: usize,
    /// The number of items that [`Self::take`] has returned and whose cost has not been reported yet.
    taken: usize,
    /// The virtual clock: the usage that the last payer had when it was served. It never decreases.
    now: Duration,
    /// The highest usage of any payer.
    latest: Duration,
    accounts: BTreeMap<K, Account<T>>,
    /// Payers with waiting items, ordered by usage.
    order: BTreeSet<(Duration, K)>,
    /// Number of accounts above which idle ones are dropped.
    sweep_at: usize,
}

struct Account<T> {
    used: Duration,
    waiting: VecDeque<T>,
    /// The number of this payer's items that are being processed.
    taken: usize,
}

impl<T> Account<T> {
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.taken == 0
    }
}

impl<K: Ord + Clone, T> FairQueue<K, T> {
    /// Creates a queue for at most `max` items.
    pub fn new(max: usize) -> Self {
        let (accounts, order) = (BTreeMap::new(), BTreeSet::new());
        let (now, latest) = (Duration::ZERO, Duration::ZERO);
        Self { max, count: 0, taken: 0, now, latest, accounts, order, sweep_at: ACCOUNTS_KEPT }
    }

    /// Adds an item. If the queue is full, evicts and returns the newest item of the payer with the most items, which
    /// may be `item` itself.
    pub fn push(&mut self, payer: &K, item: T) -> Option<T> {
        let mut refused = None;
        if self.count >= self.max {
            let waiting = |payer: &K| self.accounts.get(payer).map_or(0, |account| account.waiting.len());
            let own = waiting(payer);
            let most = self.order.iter().map(|(_, other)| other).max_by_key(|other| waiting(other));
            let other = most.filter(|other| waiting(other) > own + 1).cloned();
            let Some(other) = other else { return Some(item) };
            refused = self.accounts.get_mut(&other).and_then(|account| account.waiting.pop_back());
            self.count -= 1;
        }
        let new = Account { used: self.now, waiting: VecDeque::new(), taken: 0 };
        let account = self.accounts.entry(payer.clone()).or_insert(new);
        if account.is_idle() {
            account.used = account.used.max(self.now.saturating_sub(CREDIT));
        }
        account.waiting.push_back(item);
        self.order.insert((account.used, payer.clone()));
        self.count += 1;
        refused
    }

    /// Takes the next item. The caller must report its cost to [`Self::give_back`].
    pub fn take(&mut self) -> Option<(K, T)> {
        let (used, payer) = self.order.pop_first()?;
        let account = self.accounts.get_mut(&payer)?;
        let item = account.waiting.pop_front()?;
        account.taken += 1;
        if !account.waiting.is_empty() {
            self.order.insert((used, payer.clone()));
        }
        self.now = self.now.max(used);
        self.count -= 1;
        self.taken += 1;
        Some((payer, item))
    }

    /// Charges `cost` to `payer` for a taken item, and requeues `item` if it is unfinished.
    pub fn give_back(&mut self, payer: &K, cost: Duration, item: Option<T>) {
        let Some(account) = self.accounts.get_mut(payer) else { return };
        self.order.remove(&(account.used, payer.clone()));
        account.used += cost;
        account.taken -= 1;
        self.taken -= 1;
        self.latest = self.latest.max(account.used);
        if let Some(item) = item {
            account.waiting.push_back(item);
            self.count += 1;
        }
        if !account.waiting.is_empty() {
            self.order.insert((account.used, payer.clone()));
        }
        if self.count == 0 && self.taken == 0 {
            // The queue is empty, so advance the virtual clock: past usage no longer counts against any payer.
            self.now = self.latest;
        }
        if self.accounts.len() > self.sweep_at {
            // The payer of a dropped account loses only the unused time that it had saved up.
            self.accounts.retain(|_, account| !account.is_idle() || account.used > self.now);
            self.sweep_at = self.accounts.len() * 2 + ACCOUNTS_KEPT;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLICE: Duration = Duration::from_millis(9);
    /// A payer with cheap requests. Its id is the highest, so it loses every tie.
    const BYSTANDER: u32 = u32::MAX;

    /// Models one thread. Every payer but the bystander always has unfinished requests.
    struct Pool {
        queue: FairQueue<u32, u32>,
        time: Duration,
        used: BTreeMap<u32, Duration>,
    }

    impl Pool {
        fn new(payers: u32, requests: impl Fn(u32) -> usize) -> Self {
            let mut queue = FairQueue::new(10_000);
            for payer in 1..=payers {
                (0..requests(payer)).for_each(|_| assert!(queue.push(&payer, payer).is_none()));
            }
            Self { queue, time: Duration::ZERO, used: BTreeMap::new() }
        }

        /// Serves the next slice, and returns its payer.
        fn serve(&mut self) -> u32 {
            let (payer, item) = self.queue.take().expect("an item is queued");
            let is_done = payer == BYSTANDER;
            let cost = if is_done { Duration::from_micros(20) } else { SLICE };
            self.time += cost;
            *self.used.entry(payer).or_default() += cost;
            self.queue.give_back(&payer, cost, (!is_done).then_some(item));
            payer
        }

        fn serve_many(&mut self, slices: u32) {
            for _ in 0..slices {
                self.serve();
            }
        }
    }

    #[test]
    fn payer_with_least_usage_is_served_next() {
        for attackers in [1, 4, 32, 500] {
            let mut pool = Pool::new(attackers, |_| 4);
            // Serve each attacker once.
            pool.serve_many(attackers);
            for pause in 0..200 {
                pool.serve_many(pause % 7);
                assert!(pool.queue.push(&BYSTANDER, 0).is_none());
                assert_eq!(pool.serve(), BYSTANDER, "{attackers} attackers, after {:?}", pool.time);
            }
        }
    }

    #[test]
    fn new_payers_do_not_overtake_a_payer_with_low_usage() {
        let mut pool = Pool::new(1, |_| 1);
        assert!(pool.queue.push(&BYSTANDER, 0).is_none());
        pool.serve_many(50);
        (2..500).for_each(|payer| assert!(pool.queue.push(&payer, payer).is_none()));
        for _ in 0..100 {
            assert!(pool.queue.push(&BYSTANDER, 0).is_none());
            assert_eq!(pool.serve(), BYSTANDER);
            pool.serve();
        }
    }

    #[test]
    fn time_shares_are_independent_of_request_count() {
        let mut pool = Pool::new(4, |payer| [0, 1, 3, 50, 200][payer as usize]);
        pool.serve_many(4_000);
        for (payer, used) in &pool.used {
            assert!(used.abs_diff(pool.time / 4) <= SLICE, "{payer} has used {used:?} of {:?}", pool.time);
        }
    }

    #[test]
    fn idle_payer_accumulates_only_bounded_credit() {
        let mut pool = Pool::new(2, |_| 1);
        let (payer, _) = pool.queue.take().expect("both payers have an item");
        pool.queue.give_back(&payer, SLICE, None);
        pool.serve_many(1_000);
        assert!(pool.queue.push(&payer, payer).is_none());
        let ahead = (0..1_000).take_while(|_| pool.serve() == payer).count();
        let credit = (CREDIT.as_micros() / SLICE.as_micros()) as usize;
        assert!((credit..credit + 3).contains(&ahead), "{ahead} slices in a row");
    }

    #[test]
    fn full_queue_evicts_from_the_payer_with_most_items() {
        let mut queue = FairQueue::new(4);
        (0..4).for_each(|number| assert_eq!(queue.push(&"many", number), None));
        assert_eq!(queue.push(&"many", 4), Some(4), "the largest payer loses its new item");
        assert_eq!(queue.push(&"few", 10), Some(3), "the largest payer loses its newest item");
        assert_eq!(queue.push(&"few", 11), Some(2));
        assert_eq!(queue.push(&"few", 12), Some(12), "an equally large payer evicts nothing");
        let mut left = Vec::new();
        while let Some((payer, item)) = queue.take() {
            queue.give_back(&payer, SLICE, None);
            left.push(item);
        }
        left.sort_unstable();
        assert_eq!(left, [0, 1, 10, 11]);
    }

    #[test]
    fn idle_accounts_are_swept() {
        let mut queue = FairQueue::new(10);
        for payer in 0..100_000 {
            assert_eq!(queue.push(&payer, ()), None);
            assert!(queue.take().is_some());
            queue.give_back(&payer, SLICE, None);
        }
        assert!(queue.accounts.len() <= 2 * ACCOUNTS_KEPT, "{}", queue.accounts.len());
    }
}
