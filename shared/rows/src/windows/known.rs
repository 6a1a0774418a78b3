//! Keeps the groups of a scan's rows from one pass to the next, so that each key is hashed only once.

use quipu_calc::budget::{ByteBudget, Charge};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The group of each row, by the position of its input in a pass.
pub(super) struct KnownGroups {
    inputs: BTreeMap<usize, Vec<u32>>,
    /// `None` if nothing may be kept.
    charge: Option<Charge>,
}

impl KnownGroups {
    pub(super) fn new(budget: Option<&Arc<ByteBudget>>) -> Self {
        Self { inputs: BTreeMap::new(), charge: budget.and_then(|budget| budget.charge(0).ok()) }
    }

    /// Keeps the groups of an input, if they fit in the budget.
    pub(super) fn insert(&mut self, input: usize, groups: Vec<u32>) {
        if self.charge.as_mut().is_some_and(|charge| charge.grow(size_of_val(&*groups) as u64).is_ok()) {
            self.inputs.insert(input, groups);
        }
    }

    pub(super) fn remove(&mut self, input: usize) -> Option<Vec<u32>> {
        let (groups, charge) = self.inputs.remove(&input).zip(self.charge.as_mut())?;
        charge.shrink_to(charge.bytes() - size_of_val(&*groups) as u64);
        Some(groups)
    }
}
