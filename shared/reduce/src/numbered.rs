//! Aggregates rows by group numbers that the caller assigns, instead of by keys. The states and results are the same as
//! for `--by`.

use super::ReduceError;
use super::aggregators::{Accumulators, AggregateResult, PassNeed};
use quipu_spec::block::{Block, Values};
use quipu_spec::job::{ColumnType, Reduction, Scalar};

/// Reductions of one column, or of one pair of columns, for groups that are numbered from 0.
#[derive(Clone, Debug)]
pub struct NumberedGroups {
    states: Accumulators,
    groups: usize,
}

impl NumberedGroups {
    /// Creates the reductions, with no groups yet. Each reduction must accept the column `types`, and must yield a
    /// single value.
    pub fn new(reductions: &[Reduction], types: &[ColumnType]) -> Self {
        let wanted = Vec::from_iter(reductions.iter().map(|reduction| (0, reduction)));
        Self { states: Accumulators::new(&wanted, types, &[], false), groups: 0 }
    }

    /// Adds empty groups until there are at least `groups`.
    pub fn grow(&mut self, groups: usize) {
        self.groups = self.groups.max(groups);
        self.states.resize(self.groups);
    }

    /// Adds at most one block of rows. `groups` holds each row's group, which must already exist; if it is `None`, all
    /// rows go to group 0. The reductions `first` and `last` take the row order from [`Values::first_row`].
    pub fn push(&mut self, columns: &[&Values], groups: Option<&[u32]>) {
        self.states.push(&Block::default(), columns, groups, None);
    }

    /// Merges the states of `other` into these, group by group.
    ///
    /// # Errors
    /// If `other` has different reductions.
    pub fn merge(&mut self, other: &Self) -> Result<(), ReduceError> {
        self.grow(other.groups);
        let mut bytes = Vec::new();
        (0..other.groups).try_for_each(|group| {
            bytes.clear();
            other.states.write(group, &mut bytes);
            self.states.absorb(group, &bytes)
        })
    }

    /// If an exact quantile needs another pass over the rows, prepares the states for that pass and returns true. The
    /// caller must then push all rows again.
    ///
    /// # Errors
    /// If a state is damaged.
    pub fn begin_next_pass(&mut self) -> Result<bool, ReduceError> {
        let mut bytes = Vec::new();
        let is_wanted = |group: usize| {
            bytes.clear();
            self.states.write_next_pass(group, &mut bytes) == PassNeed::Wanted
        };
        if !(self.states.may_take_passes() && (0..self.groups).any(is_wanted)) {
            return Ok(false);
        }
        for group in 0..self.groups {
            bytes.clear();
            self.states.write_next_pass(group, &mut bytes);
            self.states.reset(group);
            self.states.absorb(group, &bytes)?;
        }
        Ok(true)
    }

    /// Returns a group's result for the reduction at `index`.
    ///
    /// # Errors
    /// If the result overflows, or needs a further pass.
    pub fn result(&self, group: usize, index: usize) -> Result<Scalar, ReduceError> {
        Ok(match self.states.result(group, index)? {
            AggregateResult::Scalar(value) => value,
            AggregateResult::Estimate { value, .. } => Scalar::Float(value),
            AggregateResult::Json(text) => Scalar::String(text),
        })
    }

    /// Returns the approximate bytes of memory of all states.
    pub fn memory_bytes(&self) -> usize {
        self.states.memory_bytes()
    }
}
