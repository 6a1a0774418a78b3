//! Keeps the keys of a group identical in the pass that makes it and in those that look it up.
//!
//! A total in such a key could differ between passes: `exact` applies only to passes that reduce, and
//! `on_error = "skip"` drops a row from all totals that are computed together. The first pass that is read therefore
//! computes the total for all later ones.

use super::BookPass;
use super::cells::{CellGraph, keys_name};
use super::steps::PassDraft;
use crate::totals::{PassCall, bind_total};
use quipu_spec::error::Code;
use quipu_spec::job::{ColumnType, JobSpec, OnError, Scalar};
use std::collections::{BTreeMap, BTreeSet};

/// The totals in group keys that one run of a workbook has computed. A null total is stored with its type.
#[derive(Debug, Default)]
pub struct KeyTotals(BTreeMap<String, (Scalar, Option<ColumnType>)>);

impl KeyTotals {
    /// Binds the known totals of `pass` in its job.
    pub fn bind(&self, pass: &BookPass, spec: &mut JobSpec) {
        for (name, (value, ty)) in pass.key_totals.iter().filter_map(|name| self.0.get_key_value(name)) {
            bind_total(spec, name, value.clone(), *ty);
        }
    }

    /// Records the totals of `pass` from its job, in which they are all bound.
    pub fn remember(&mut self, pass: &BookPass, spec: &JobSpec) {
        for (name, value) in spec.bindings.iter().filter(|(name, _)| pass.key_totals.contains(name)) {
            self.0.insert(name.clone(), (value.clone(), spec.null_types.get(name).copied()));
        }
    }
}

impl CellGraph<'_> {
    /// Returns the totals that are read by the keys of groups that any of `drafts` looks up. Records an error and
    /// returns `None` if such a key has a window function whose values could differ between passes.
    pub(super) fn totals_in_keys<'d>(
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
