//! The memory budget that all runs in one process share.
//!
//! A run charges bytes before it allocates them: decoded pages, indexes of lookups, a block's strings, rendered rows.
//! If other runs have taken the budget, the run waits for them to end, and restarts with exclusive use of it. If the
//! run does not fit even then, its job fails.

use crate::budget::{ByteBudget, Charge, OverBudget};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How long an exclusive run waits for the master to fetch the outputs of earlier runs.
const OUTPUTS_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which an exclusive run checks whether the outputs were fetched.
const OUTPUTS_PERIOD: Duration = Duration::from_millis(10);

/// The memory that one run may need for a column: a dictionary and a page of the usual 1 MiB, and their decoded values.
const COLUMN_BYTES: u64 = 4 << 20;
/// A run may need this many copies of the data that it collects: for example a hash table, its sorted keys and their bytes.
const COLLECTED_COPIES: u64 = 4;
/// The data that a run may always collect. With less, its fixed costs would dominate.
const COLLECTED_BYTES_MIN: u64 = 4 << 20;
/// Data that expands by a greater factor when it is decoded is treated as a decompression bomb.
pub const EXPANSION_MAX: u64 = 100;

/// A cache whose memory stays charged to the budget between runs. The cache is emptied when a run needs the memory.
pub trait KeptMemory: std::fmt::Debug + Send + Sync {
    /// Releases the memory that no run is using.
    fn release(&self);
}

/// How far a budget grows for a table with many columns, for wide groups, or for large allocations. By default, it does
/// not grow.
#[derive(Clone, Copy, Debug, Default)]
pub struct BudgetGrowth {
    /// The number of concurrent runs in a process that runs whole jobs. It is 0 for a worker of a cluster.
    pub slots: u32,
    /// The size beyond which the budget does not grow.
    pub bytes_max: u64,
}

/// A memory budget that runs share, with a lock that lets one run use it exclusively.
#[derive(Debug)]
pub struct RunMemory {
    budget: Arc<ByteBudget>,
    /// The size of the budget before it has grown.
    initial_bytes: u64,
    growth: BudgetGrowth,
    /// Each run holds this lock for reading. A run that needs the whole budget holds it for writing.
    runs: RwLock<()>,
    /// Caches that are emptied when the budget is full.
    kept: Mutex<Vec<Weak<dyn KeptMemory>>>,
}

// `RunMemory` is unwind-safe because a panic cannot leave its locked data inconsistent. The evaluators of the public
// Rust library need these impls in order to be unwind-safe themselves.
impl UnwindSafe for RunMemory {}
impl RefUnwindSafe for RunMemory {}

impl RunMemory {
    /// Creates the shared memory of the runs that charge `budget`.
    pub fn new(budget: Arc<ByteBudget>) -> Arc<Self> {
        Self::growing(budget, BudgetGrowth::default())
    }

    /// Like [`Self::new`], for a budget that may be raised within `growth`.
    pub fn growing(budget: Arc<ByteBudget>, growth: BudgetGrowth) -> Arc<Self> {
        Arc::new(Self { initial_bytes: budget.max(), budget, growth, runs: RwLock::default(), kept: Mutex::default() })
    }

    /// Raises the budget, as far as it may grow, to what all slots and their output need for this many columns.
    pub fn fit_columns(&self, columns: usize) {
        let needed = (COLUMN_BYTES * (u64::from(self.growth.slots) + 1)).saturating_mul(columns as u64);
        self.budget.raise_max(needed.min(self.growth.bytes_max));
    }

    /// Raises the budget to its initial size plus `bytes` for each slot. Returns false, and changes nothing, if it may not
    /// grow that far.
    pub fn fit_slots(&self, bytes: u64) -> bool {
        let needed = self.initial_bytes.saturating_add(bytes.saturating_mul(self.growth.slots.into()));
        let fits = needed <= self.growth.bytes_max;
        if fits {
            self.budget.raise_max(needed);
        }
        fits
    }

    /// Returns the size of collected rows or groups at which a run should end, so that all slots fit in a configured budget.
    /// A worker of a cluster has no such limit, because verification compares its shards with those of other workers.
    pub fn collected_bytes_max(&self) -> u64 {
        match self.growth {
            BudgetGrowth { slots: slots @ 1.., bytes_max: 0 } => {
                (self.initial_bytes / u64::from(slots) / COLLECTED_COPIES).max(COLLECTED_BYTES_MIN)
            }
            _ => u64::MAX,
        }
    }

    /// Raises the budget, as far as it may grow, so that its initial size is still free after a charge of `bytes`. Does
    /// nothing for the usual size of a page.
    pub fn fit_large(&self, bytes: u64) {
        if bytes > COLUMN_BYTES {
            let needed = self.budget.used().saturating_add(bytes).saturating_add(self.initial_bytes);
            self.budget.raise_max(needed.min(self.growth.bytes_max));
        }
    }

    /// Like [`Self::fit_large`] for `decoded` bytes, unless they exceed `stored` bytes of a file by [`EXPANSION_MAX`].
    pub fn fit_decoded(&self, stored: u64, decoded: u64) {
        if decoded <= stored.saturating_mul(EXPANSION_MAX) {
            self.fit_large(decoded);
        }
    }

    /// Like [`Self::grow`], for `copies` of rows that take `bytes`. The budget [is raised](Self::fit_large) if they
    /// take much of it, unless the rows far exceed all memory in use, as the repeated values of a dictionary can.
    ///
    /// # Errors
    /// As [`Self::charge`].
    pub fn grow_for_copies(&self, charge: &mut Charge, bytes: u64, copies: u64) -> Result<(), OverBudget> {
        let more = bytes.saturating_mul(copies);
        if more > self.initial_bytes / 4 && bytes / 2 <= self.budget.used() {
            self.fit_large(more);
        }
        self.grow(charge, more)
    }

    /// Returns the budget.
    pub fn budget(&self) -> &Arc<ByteBudget> {
        &self.budget
    }

    /// Reserves `bytes` until the returned charge is dropped.
    ///
    /// # Errors
    /// If the budget is full even after the caches are emptied.
    pub fn charge(&self, bytes: u64) -> Result<Charge, OverBudget> {
        self.budget.charge(bytes).or_else(|_| {
            self.drop_kept();
            self.budget.charge(bytes)
        })
    }

    /// Grows an existing charge by `more` bytes.
    ///
    /// # Errors
    /// As [`Self::charge`].
    pub fn grow(&self, charge: &mut Charge, more: u64) -> Result<(), OverBudget> {
        charge.grow(more).or_else(|_| {
            self.drop_kept();
            charge.grow(more)
        })
    }

    /// Grows or shrinks a charge to this many bytes.
    pub fn resize(&self, charge: &mut Charge, bytes: u64) -> Result<(), OverBudget> {
        charge.shrink_to(bytes);
        self.grow(charge, bytes - charge.bytes())
    }

    /// Adds a cache that may be emptied when the budget is full.
    pub fn keep(&self, cache: &Arc<impl KeptMemory + 'static>) {
        let cache = Arc::downgrade(cache);
        let cache: Weak<dyn KeptMemory> = cache;
        let mut kept = self.kept.lock();
        kept.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&cache));
        kept.push(cache);
    }

    fn drop_kept(&self) {
        for cache in self.kept.lock().iter().filter_map(Weak::upgrade) {
            cache.release();
        }
    }

    /// Begins a run that shares the budget with others.
    pub fn enter(&self) -> RwLockReadGuard<'_, ()> {
        self.runs.read()
    }

    /// Begins a run with exclusive use of the budget. Waits for the other runs to end. Then waits for their outputs to
    /// be fetched, until a timeout or until `is_over` returns true. Returns the lock guard, and a flag that is false if
    /// unfetched outputs still hold part of the budget.
    pub fn enter_alone(&self, is_over: impl Fn() -> bool) -> (RwLockWriteGuard<'_, ()>, bool) {
        let alone = self.runs.write();
        self.drop_kept();
        let since = Instant::now();
        while self.budget.used() > 0 && since.elapsed() < OUTPUTS_TIMEOUT && !is_over() {
            std::thread::sleep(OUTPUTS_PERIOD);
        }
        (alone, self.budget.used() == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::{BudgetGrowth, RunMemory};
    use crate::budget::ByteBudget;
    use std::sync::Barrier;
    use std::time::{Duration, Instant};

    #[test]
    fn exclusive_run_waits_until_the_whole_memory_budget_is_free() {
        let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 100));
        let output = memory.charge(60).expect("within the budget");
        let entered = Barrier::new(2);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let beside = memory.enter();
                entered.wait();
                drop(beside);
                // Once no reader can enter, the exclusive run has requested the lock.
                let deadline = Instant::now() + Duration::from_secs(30);
                while memory.runs.try_read().is_some() {
                    assert!(Instant::now() < deadline, "the exclusive run never requested the lock");
                    std::thread::yield_now();
                }
                drop(output);
            });
            entered.wait();
            let (_alone, has_all) = memory.enter_alone(|| false);
            assert!(has_all && memory.charge(100).is_ok());
        });
        let _output = memory.charge(60).expect("within the budget");
        assert!(!memory.enter_alone(|| true).1, "an output still holds part of the budget");
    }

    #[test]
    fn memory_charge_can_be_resized_within_its_budget() {
        let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 100));
        let mut charge = memory.charge(40).expect("within the budget");
        memory.resize(&mut charge, 90).expect("within the budget");
        assert_eq!(memory.resize(&mut charge, 101).expect_err("full").wanted, 11);
        memory.resize(&mut charge, 10).expect("within the budget");
        assert_eq!(memory.budget().used(), 10);
    }

    #[test]
    fn budget_grows_for_large_allocations_up_to_its_limit() {
        const MIB: u64 = 1 << 20;
        let growth = BudgetGrowth { slots: 2, bytes_max: 500 * MIB };
        let memory = RunMemory::growing(ByteBudget::new("memory", 100 * MIB), growth);
        let _used = memory.charge(90 * MIB).unwrap();
        for (bytes, max) in [(MIB, 100 * MIB), (150 * MIB, 340 * MIB), (10 * MIB, 340 * MIB), (u64::MAX, 500 * MIB)] {
            memory.fit_large(bytes);
            assert_eq!(memory.budget().max(), max);
        }
    }

    #[test]
    fn budget_grows_for_copies_only_of_rows_that_are_in_memory() {
        const MIB: u64 = 1 << 20;
        let growth = BudgetGrowth { slots: 1, bytes_max: u64::MAX };
        let memory = RunMemory::growing(ByteBudget::new("memory", 100 * MIB), growth);
        let mut charge = memory.charge(MIB).unwrap();
        assert!(memory.grow_for_copies(&mut charge, 60 * MIB, 3).is_err());
        memory.grow(&mut charge, 59 * MIB).unwrap();
        memory.grow_for_copies(&mut charge, 5 * MIB, 2).unwrap();
        assert_eq!(memory.budget().max(), 100 * MIB);
        memory.grow_for_copies(&mut charge, 60 * MIB, 3).unwrap();
        assert_eq!(memory.budget().max(), 350 * MIB);
    }

    #[test]
    fn budget_does_not_grow_for_a_decompression_bomb() {
        let memory = RunMemory::growing(ByteBudget::new("memory", 100), BudgetGrowth { slots: 1, bytes_max: u64::MAX });
        memory.fit_decoded(1_000_000, 100_000_001);
        assert_eq!(memory.budget().max(), 100);
        memory.fit_decoded(1_000_000, 100_000_000);
        assert_eq!(memory.budget().max(), 100_000_100);
    }

    #[test]
    fn only_runs_with_a_configured_budget_in_one_process_end_early() {
        for (slots, bytes_max, expected) in
            [(2, 0, 16 << 20), (64, 0, 4 << 20), (2, 1 << 30, u64::MAX), (0, 0, u64::MAX)]
        {
            let memory = RunMemory::growing(ByteBudget::new("memory", 128 << 20), BudgetGrowth { slots, bytes_max });
            assert_eq!(memory.collected_bytes_max(), expected);
        }
    }

    #[test]
    fn budget_grows_for_all_slots_or_not_at_all() {
        let memory = RunMemory::growing(ByteBudget::new("memory", 100), BudgetGrowth { slots: 2, bytes_max: 200 });
        for (bytes, expected) in [(51, (false, 100)), (20, (true, 140)), (20, (true, 140)), (50, (true, 200))] {
            assert_eq!((memory.fit_slots(bytes), memory.budget().max()), expected);
        }
    }

    #[test]
    fn budget_grows_with_the_widest_table_up_to_its_limit() {
        let budget = ByteBudget::new("memory", 256 << 20);
        let memory = RunMemory::growing(budget, BudgetGrowth { slots: 1, bytes_max: 1000 << 20 });
        for (columns, mebibytes) in [(32, 256), (100, 800), (1, 800), (usize::MAX, 1000)] {
            memory.fit_columns(columns);
            assert_eq!(memory.budget().max(), mebibytes << 20);
        }
    }
}
