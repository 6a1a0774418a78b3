//! Keeps a group's keys identical between the pass that computes the group and the passes that look up its values.
//!
//! A total in a group key could differ between passes: `exact` applies only to passes that reduce, and
//! `on_error = "skip"` drops a row from all totals that are computed together. The total is therefore computed once, by
//! the first pass whose output is looked up, and all later passes reuse that value.

use super::BookPass;
use super::cells::{CellGraph, keys_name};
use super::steps::PassDraft;
use quipu_calc::totals::{PassCall, bind_total};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, JobSpec, OnError, Scalar};
use std::collections::{BTreeMap, BTreeSet};

/// The values of the totals in group keys that have been computed during one run of a workbook. A null total is stored
/// with its type.
#[derive(Debug, Default)]
pub struct KeyTotals(BTreeMap<String, (Scalar, Option<ColumnType>)>);

impl KeyTotals {
    /// Binds in `spec`, the job of `pass`, each total in the pass's group keys whose value is already known.
    pub fn bind(&self, pass: &BookPass, spec: &mut JobSpec) {
        for (name, (value, ty)) in pass.key_totals.iter().filter_map(|name| self.0.get_key_value(name)) {
            bind_total(spec, name, value.clone(), *ty);
        }
    }

    /// Records the values of the totals in the group keys of `pass`. `spec` is the pass's job, with all its totals
    /// bound.
    pub fn remember(&mut self, pass: &BookPass, spec: &JobSpec) {
        for (name, value) in spec.bindings.iter().filter(|(name, _)| pass.key_totals.contains(name)) {
            self.0.insert(name.clone(), (value.clone(), spec.null_types.get(name).copied()));
        }
    }
}

impl CellGraph<'_> {
    /// Finds the groups that any of `drafts` looks up, and returns the totals that the keys of those groups read.
    /// Records an error and returns `None` if such a key has a window function whose values could differ between
    /// passes.
    pub(crate) fn totals_in_keys<'d>(
        &mut self,
        drafts: impl Iterator<Item = &'d PassDraft>,
    ) -> Option<BTreeSet<usize>> {
        let makers = drafts.flat_map(|draft| draft.reads.keys());
        let keys = makers.filter_map(|maker| self.by_name.get(&keys_name(&maker.result)).copied()).collect();
        let calls = self.reachable_from(keys).into_iter().filter(|id| self.nodes[*id].call.is_some());
        let (windows, totals): (BTreeSet<usize>, BTreeSet<usize>) =
            calls.partition(|id| self.nodes[*id].call.as_ref().is_some_and(PassCall::is_window));
        if self.book.on_error == OnError::Skip
            && let Some(id) = windows.first()
        {
            let (call, at) = (&self.nodes[*id].cell.name, self.nodes[*id].at.clone());
            let message = format!(
                "{call:.80} cannot be in the key of a group that formulas read, because each pass may skip other rows; \
                 write on_error = \"null\""
            );
            self.refuse(&at, Code::BadLookup, message);
            return None;
        }
        Some(totals)
    }
}
