//! Byte budgets. Code charges a budget before it allocates memory or disk space, and releases the charge once the bytes
//! are free again.
//!
//! Budgets can be nested, as a tenant's is within the process's. A charge then counts against both.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A limit on the bytes that may be in use at the same time.
#[derive(Debug)]
pub struct ByteBudget {
    limit: &'static str,
    max: AtomicU64,
    used: AtomicU64,
    parent: Option<Arc<ByteBudget>>,
}

/// The error for a charge that does not fit its budget. No bytes were reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{wanted} more bytes do not fit: {used} of {max} are in use ({limit})")]
pub struct OverBudget {
    /// The configuration key of the budget that is full.
    pub limit: &'static str,
    /// Bytes requested.
    pub wanted: u64,
    /// Bytes already in use.
    pub used: u64,
    /// The budget's size in bytes.
    pub max: u64,
}

impl OverBudget {
    /// Returns whether the requested bytes exceed the whole budget, in which case waiting for free space cannot help.
    pub fn is_final(&self) -> bool {
        self.wanted > self.max
    }
}

impl ByteBudget {
    /// Creates a budget of `max` bytes. `limit` is the configuration key that sets it, which errors report.
    pub fn new(limit: &'static str, max: u64) -> Arc<Self> {
        Arc::new(Self { limit, max: AtomicU64::new(max), used: AtomicU64::new(0), parent: None })
    }

    /// Creates a child budget. Bytes that are charged to the child also count against `self`.
    pub fn part(self: &Arc<Self>, limit: &'static str, max: u64) -> Arc<Self> {
        let parent = Some(Arc::clone(self));
        Arc::new(Self { limit, max: AtomicU64::new(max), used: AtomicU64::new(0), parent })
    }

    /// Reserves `bytes` until the returned charge is dropped.
    ///
    /// # Errors
    /// If this budget or an ancestor is full.
    pub fn charge(self: &Arc<Self>, bytes: u64) -> Result<Charge, OverBudget> {
        let mut charge = Charge { budget: Arc::clone(self), bytes: 0 };
        charge.grow(bytes)?;
        Ok(charge)
    }

    /// Returns the bytes in use.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns the budget's size in bytes.
    pub fn max(&self) -> u64 {
        self.max.load(Ordering::Relaxed)
    }

    /// Changes the budget's size. Bytes that are already reserved stay reserved.
    pub fn set_max(&self, max: u64) {
        self.max.store(max, Ordering::Relaxed);
    }

    pub(crate) fn raise_max(&self, max: u64) {
        self.max.fetch_max(max, Ordering::Relaxed);
    }

    fn take(&self, wanted: u64) -> Result<(), OverBudget> {
        let max = self.max();
        let taken = self.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            used.checked_add(wanted).filter(|&after| after <= max)
        });
        taken.map_err(|used| OverBudget { limit: self.limit, wanted, used, max })?;
        if let Some(parent) = &self.parent
            && let Err(over) = parent.take(wanted)
        {
            self.used.fetch_sub(wanted, Ordering::Relaxed);
            return Err(over);
        }
        Ok(())
    }

    fn give_back(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(parent) = &self.parent {
            parent.give_back(bytes);
        }
    }
}

/// Bytes reserved from a budget, and released on drop.
#[derive(Debug)]
pub struct Charge {
    budget: Arc<ByteBudget>,
    bytes: u64,
}

impl Charge {
    /// Reserves `more` bytes. On error, the charge is unchanged.
    ///
    /// # Errors
    /// If the budget or an ancestor is full.
    pub fn grow(&mut self, more: u64) -> Result<(), OverBudget> {
        self.budget.take(more)?;
        self.bytes += more;
        Ok(())
    }

    /// Grows or shrinks the charge to `bytes`. On error, the charge does not grow.
    ///
    /// # Errors
    /// If the budget or an ancestor is full.
    pub fn resize(&mut self, bytes: u64) -> Result<(), OverBudget> {
        self.shrink_to(bytes);
        self.grow(bytes - self.bytes)
    }

    /// Merges `other`, which must be a charge on the same budget, into this charge.
    pub fn absorb(&mut self, mut other: Self) {
        debug_assert!(Arc::ptr_eq(&self.budget, &other.budget), "the charges belong to different budgets");
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Shrinks the charge to `bytes`, and releases the excess. Does nothing if the charge is already that small.
    pub fn shrink_to(&mut self, bytes: u64) {
        let less = self.bytes.saturating_sub(bytes);
        self.budget.give_back(less);
        self.bytes -= less;
    }

    /// Returns the bytes that the charge holds.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.give_back(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_count_against_all_ancestor_budgets() {
        let all = ByteBudget::new("limits.all", 100);
        let (one, other) = (all.part("limits.each", 80), all.part("limits.each", 80));
        let mut first = one.charge(70).expect("within the budget");
        assert_eq!(one.charge(20).expect_err("full").limit, "limits.each");
        let over = other.charge(40).expect_err("the parent budget is full");
        assert_eq!((over.limit, over.wanted, over.used, over.max, over.is_final()), ("limits.all", 40, 70, 100, false));
        assert_eq!((other.used(), all.used()), (0, 70));
        let mut second = other.charge(10).expect("within the budget");
        second.grow(20).expect("within the budget");
        second.grow(1).expect_err("full");
        assert_eq!((second.bytes(), all.used()), (30, 100));
        second.shrink_to(5);
        assert_eq!((second.bytes(), other.used(), all.used()), (5, 5, 75));
        first.absorb(one.charge(3).expect("within the budget"));
        assert_eq!((first.bytes(), one.used(), all.used()), (73, 73, 78));
        drop((first, second));
        assert_eq!((one.used(), other.used(), all.used()), (0, 0, 0));
        assert!(one.charge(u64::MAX).expect_err("larger than the budget").is_final());
    }
}
