//! Budgets of bytes: code that is about to take memory or disk space charges a budget first, and gives the bytes back
//! when they are free again.
//!
//! A budget may be part of another one, as that of a tenant is part of the process's: a charge counts against both.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A number of bytes that may be taken at the same time.
#[derive(Debug)]
pub struct ByteBudget {
    limit: &'static str,
    max: AtomicU64,
    used: AtomicU64,
    parent: Option<Arc<ByteBudget>>,
}

/// The error for a charge that does not fit its budget. Nothing was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{wanted} more bytes do not fit: {used} of {max} are in use ({limit})")]
pub struct OverBudget {
    /// The configuration key of the budget that is full.
    pub limit: &'static str,
    /// Bytes that were asked for.
    pub wanted: u64,
    /// Bytes that were taken already.
    pub used: u64,
    /// Bytes that the budget has in all.
    pub max: u64,
}

impl OverBudget {
    /// Whether the charge would not even fit an empty budget, so that waiting is of no use.
    pub fn is_final(&self) -> bool {
        self.wanted > self.max
    }
}

impl ByteBudget {
    /// A budget of `max` bytes. `limit` is the configuration key that sets it; errors name it.
    pub fn new(limit: &'static str, max: u64) -> Arc<Self> {
        Arc::new(Self { limit, max: AtomicU64::new(max), used: AtomicU64::new(0), parent: None })
    }

    /// A budget whose charges count against `self`, too.
    pub fn part(self: &Arc<Self>, limit: &'static str, max: u64) -> Arc<Self> {
        let parent = Some(Arc::clone(self));
        Arc::new(Self { limit, max: AtomicU64::new(max), used: AtomicU64::new(0), parent })
    }

    /// Takes bytes until the charge is dropped.
    ///
    /// # Errors
    /// If this budget or one above it is full.
    pub fn charge(self: &Arc<Self>, bytes: u64) -> Result<Charge, OverBudget> {
        let mut charge = Charge { budget: Arc::clone(self), bytes: 0 };
        charge.grow(bytes)?;
        Ok(charge)
    }

    /// Bytes that are taken now.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Bytes that may be taken.
    pub fn max(&self) -> u64 {
        self.max.load(Ordering::Relaxed)
    }

    /// Changes the size. What is taken already stays taken.
    pub fn set_max(&self, max: u64) {
        self.max.store(max, Ordering::Relaxed);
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

/// Bytes that are taken from a budget, given back on drop.
#[derive(Debug)]
pub struct Charge {
    budget: Arc<ByteBudget>,
    bytes: u64,
}

impl Charge {
    /// Takes more. After an error the charge is what it was.
    ///
    /// # Errors
    /// If the budget or one above it is full.
    pub fn grow(&mut self, more: u64) -> Result<(), OverBudget> {
        self.budget.take(more)?;
        self.bytes += more;
        Ok(())
    }

    /// Grows or shrinks to `bytes`. After an error it is no larger than it was.
    ///
    /// # Errors
    /// If the budget or one above it is full.
    pub fn resize(&mut self, bytes: u64) -> Result<(), OverBudget> {
        self.shrink_to(bytes);
        self.grow(bytes - self.bytes)
    }

    /// Takes over what another charge of the same budget holds.
    pub fn absorb(&mut self, mut other: Self) {
        debug_assert!(Arc::ptr_eq(&self.budget, &other.budget), "charges of two budgets");
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Gives back all but `bytes`; never takes more.
    pub fn shrink_to(&mut self, bytes: u64) {
        let less = self.bytes.saturating_sub(bytes);
        self.budget.give_back(less);
        self.bytes -= less;
    }

    /// Bytes that it holds.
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
    fn charges_count_against_every_budget_above_and_come_back() {
        let all = ByteBudget::new("limits.all", 100);
        let (one, other) = (all.part("limits.each", 80), all.part("limits.each", 80));
        let mut first = one.charge(70).expect("room");
        assert_eq!(one.charge(20).expect_err("full").limit, "limits.each");
        let over = other.charge(40).expect_err("the whole is full");
        assert_eq!((over.limit, over.wanted, over.used, over.max, over.is_final()), ("limits.all", 40, 70, 100, false));
        assert_eq!((other.used(), all.used()), (0, 70));
        let mut second = other.charge(10).expect("room");
        second.grow(20).expect("room");
        second.grow(1).expect_err("full");
        assert_eq!((second.bytes(), all.used()), (30, 100));
        second.shrink_to(5);
        assert_eq!((second.bytes(), other.used(), all.used()), (5, 5, 75));
        first.absorb(one.charge(3).expect("room"));
        assert_eq!((first.bytes(), one.used(), all.used()), (73, 73, 78));
        drop((first, second));
        assert_eq!((one.used(), other.used(), all.used()), (0, 0, 0));
        assert!(one.charge(u64::MAX).expect_err("never").is_final());
    }
}
