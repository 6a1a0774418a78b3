//! Orders the steps of a workbook by the dependencies between its cells. A step is one query; the documentation calls
//! it a pass.
//!
//! A step computes one result: either the rows, or values of one group. `[reduce]` counts as a group without keys.
//! Steps are planned backwards from the wanted results. If a step reads a value of a group, the value is assigned to an
//! existing step of that group that runs early enough, and a new step is created only if none does. Totals and window
//! functions are left to the job planner.

use super::cells::{CellGraph, ORDER, UNIQUE, WHERE, edits_name, keys_name, value_name};
use super::{BookCellKind, BookSpan};
use quipu_spec::error::Code;
use quipu_spec::job::TableSchema;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of passes per workbook. It equals the limit on lookups, because the last pass may need a lookup
/// for each earlier pass.
const PASSES_MAX: usize = quipu_calc::lookup::LOOKUPS_MAX;

/// The identifier of a pass. Passes run in the sort order of their keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PassKey {
    /// The length of the longest chain of reductions that any value of the pass needs.
    depth: usize,
    pub(crate) result: String,
    /// Whether the pass filters, sorts or renames its groups. If so, other passes cannot look up values in its output.
    is_edited: bool,
}

#[derive(Default)]
pub(crate) struct PassDraft {
    pub(crate) result: String,
    pub(crate) is_wanted: bool,
    pub(crate) makes: BTreeSet<usize>,
    /// The cells that the pass needs for each row.
    pub(crate) needs: BTreeSet<usize>,
    /// The aggregated values that this pass reads, keyed by the earlier pass that computes them.
    pub(crate) reads: BTreeMap<PassKey, Vec<usize>>,
}

impl CellGraph<'_> {
    pub(crate) fn drafts(&mut self, input: &TableSchema, wanted: &[String]) -> Option<BTreeMap<PassKey, PassDraft>> {
        let wanted: BTreeSet<&String> = wanted.iter().collect();
        let mut open: BTreeMap<PassKey, PassDraft> = wanted.into_iter().map(|result| self.whole(result)).collect();
        let (mut done, mut size) = (BTreeMap::new(), 0);
        while let Some((key, mut draft)) = open.pop_last() {
            draft.result.clone_from(&key.result);
            let mut made: Vec<usize> = if self.book.has_columns(&key.result) {
                Vec::new()
            } else {
                Vec::from_iter(draft.makes.iter().copied())
            };
            while let Some(id) = made.pop() {
                made.extend(self.nodes[id].siblings.iter().filter(|sibling| draft.makes.insert(**sibling)));
            }
            draft.needs = self.needs(&draft);
            let mut values: Vec<usize> = draft.needs.iter().copied().filter(|id| self.is_reduced(*id)).collect();
            values.sort_by_key(|id| Reverse(self.nodes[*id].depth));
            for value in values {
                let (depth, group) = (self.nodes[value].depth, self.nodes[value].owner);
                let mut others = open.keys().filter(|other| other.result == group && !other.is_edited);
                let there = others.find(|other| (depth..key.depth).contains(&other.depth)).cloned();
                let maker = there.unwrap_or_else(|| PassKey { depth, result: group.to_owned(), is_edited: false });
                open.entry(maker.clone()).or_default().makes.insert(value);
                draft.reads.entry(maker).or_default().push(value);
                if open.len() > PASSES_MAX {
                    break;
                }
            }
            size += draft.needs.union(&draft.makes).map(|id| self.nodes[*id].size).sum::<usize>();
            // Count the input columns towards the size limit, because each pass has its own copy of the schema.
            size += input.columns.len();
            done.insert(key, draft);
            if done.len() + open.len() > PASSES_MAX {
                let message = format!("the workbook needs more than {PASSES_MAX} passes over its table");
                self.refuse(&BookSpan::default(), Code::BadWorkbook, message);
                return None;
            }
            if !self.fits(size, &BookSpan::default()) {
                return None;
            }
        }
        Some(done)
    }

    fn is_reduced(&self, id: usize) -> bool {
        self.nodes[id].cell.kind == BookCellKind::Reduce
    }

    /// Returns the key and the draft of a pass that computes all columns of `result`.
    fn whole(&self, result: &str) -> (PassKey, PassDraft) {
        let names: Vec<String> = match self.book.groups.get(result) {
            Some(group) => group.values.keys().map(|value| value_name(result, value)).collect(),
            None if self.book.select.is_empty() => self.book.set.keys().cloned().collect(),
            None => self.book.select.iter().map(|column| column.text.clone()).collect(),
        };
        let makes: BTreeSet<usize> = names.iter().map(|name| self.by_name[name]).collect();
        let edits_depth = self.by_name.get(&edits_name(result)).map(|id| self.nodes[*id].depth + 1);
        let depth = if self.book.has_columns(result) {
            None
        } else {
            makes.iter().map(|id| self.nodes[*id].depth).chain(edits_depth).max()
        };
        let is_edited = self.book.edits.contains_key(result);
        let key = PassKey { depth: depth.unwrap_or(usize::MAX), result: result.to_owned(), is_edited };
        (key, PassDraft { is_wanted: true, makes, ..PassDraft::default() })
    }

    /// Returns the cells that a pass needs for each row. An aggregated value is read through a lookup, so the pass
    /// needs the keys of that value's group rather than the value's arguments.
    fn needs(&self, draft: &PassDraft) -> BTreeSet<usize> {
        let row_cells = [WHERE, UNIQUE, ORDER].into_iter().filter_map(|name| self.by_name.get(name));
        let mut open = self.generated_cells();
        if self.book.has_columns(&draft.result) {
            open.extend(draft.makes.iter().chain(row_cells));
        } else {
            open.extend(draft.makes.iter().flat_map(|id| &self.nodes[*id].reads));
        }
        if draft.is_wanted {
            open.extend(self.by_name.get(&edits_name(&draft.result)));
        }
        self.reachable_from(open)
    }

    /// Returns the cells in `open`, and all cells that they read in each row, directly or transitively.
    pub(crate) fn reachable_from(&self, mut open: Vec<usize>) -> BTreeSet<usize> {
        let mut needs = BTreeSet::new();
        while let Some(id) = open.pop() {
            if !needs.insert(id) {
                continue;
            }
            if self.is_reduced(id) {
                open.extend(self.by_name.get(&keys_name(self.nodes[id].owner)));
            } else {
                open.extend(&self.nodes[id].reads);
            }
        }
        needs
    }
}
