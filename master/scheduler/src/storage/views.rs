//! Groups nodes into views, which share one storage, and chooses the view that may write a dataset.
//!
//! Each kind of evidence can be wrong: the recorded mount may have been retired, and two workers on one host lose their
//! mount together. So the strongest evidence decides only if no larger group of nodes contradicts it.

use super::context::{ProbeContext, ProbedNode};
use super::history::{MountHistory, Standing};
use crate::types::Millis;
use quipu_spec::ids::WorkerId;
use quipu_spec::storage::{ProbeFindings, ProbeMark, StorageContent, StorageProblem};
use std::collections::BTreeMap;

/// How long a worker must have been connected before it writes to an unknown mount that no other node shares. Other
/// workers may be about to join.
const SETTLE_MS: Millis = 3_000;
/// Maximum number of nodes named in a message.
const NAMED_MAX: usize = 3;

/// A set of nodes that see the same storage, with the strongest evidence from any of them that it is the right storage.
#[derive(Clone, Debug)]
pub(super) struct SharedView {
    pub nodes: Vec<ProbedNode>,
    /// Whether any of the nodes could create its marker file.
    pub has_writer: bool,
    pub is_accepted: bool,
    is_network: bool,
    standing: Standing,
    content: StorageContent,
    /// The length of the deepest mount point among the nodes. A node that lacks the mount has a shorter one.
    point_len: usize,
}

impl SharedView {
    fn new(node: ProbedNode, has_writer: bool, found: &ProbeFindings, standing: Standing) -> Self {
        let ProbeFindings { mount, content, is_accepted, .. } = found;
        let (is_accepted, is_network, content) = (*is_accepted, mount.is_network, *content);
        Self { nodes: vec![node], has_writer, is_accepted, is_network, standing, content, point_len: mount.point.len() }
    }

    fn merge(&mut self, other: Self) {
        self.nodes.extend(other.nodes);
        self.has_writer |= other.has_writer;
        self.is_accepted |= other.is_accepted;
        self.is_network |= other.is_network;
        self.standing = other.standing.max(self.standing.clone());
        self.content = self.content.max(other.content);
        self.point_len = self.point_len.max(other.point_len);
    }

    /// Returns the evidence that these nodes see the intended shared storage, as a sort key with the strongest evidence
    /// first.
    fn rank(&self) -> (bool, bool, bool, StorageContent) {
        (self.is_accepted, self.is_network, self.is_known(), self.content)
    }

    fn is_known(&self) -> bool {
        self.standing == Standing::Known
    }

    /// Returns whether these nodes find the dataset on the mount that earlier jobs wrote to.
    fn is_in_use(&self) -> bool {
        self.is_known() && self.content == StorageContent::Dataset
    }

    /// Returns whether the only evidence for this storage is the datasets that a read-only node finds there.
    fn is_only_read(&self) -> bool {
        !(self.has_writer || self.is_accepted || self.is_network || self.is_known())
    }

    /// Returns whether there is any sign that this storage is shared: several nodes see it, or it is more than an empty
    /// directory.
    pub(super) fn has_evidence(&self) -> bool {
        self.nodes.len() > 1 || self.rank() > Default::default()
    }

    /// Returns whether this storage is certainly shared, and not just an empty mount point on one host.
    pub(super) fn is_certain(&self) -> bool {
        self.nodes.len() > 1 && self.rank() > Default::default()
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ViewChoice<'a> {
    Chosen(&'a SharedView),
    /// The only worker has just joined, and others may follow.
    TooEarly,
    Undecided,
}

#[derive(Clone, Debug)]
pub(super) struct Views {
    views: Vec<SharedView>,
    /// Number of workers whose storage is unknown, because they have not answered.
    unknown: usize,
    is_bucket: bool,
}

impl Views {
    pub(super) fn new(
        dir: &str,
        marks: &BTreeMap<WorkerId, ProbeMark>,
        reports: &BTreeMap<ProbedNode, ProbeFindings>,
        unknown: usize,
        history: &MountHistory,
    ) -> Self {
        let mut by_first = BTreeMap::<ProbedNode, SharedView>::new();
        for (&node, found) in reports {
            let own = if let ProbedNode::Worker(worker) = node { marks.get(&worker) } else { None };
            let first = found.seen.first().map(|mark| ProbedNode::Worker(WorkerId(mark.number)));
            // Visibility must be mutual: a worker on an overlay file system sees the other workers' files, but they do
            // not see its files.
            let is_seen_by = |first: &ProbedNode| {
                own.is_none_or(|own| reports.get(first).is_some_and(|report| report.seen.binary_search(own).is_ok()))
            };
            let view = SharedView::new(node, own.is_some(), found, history.standing(dir, &found.mount));
            let key = first.filter(is_seen_by).unwrap_or(node);
            match by_first.get_mut(&key) {
                Some(known) => known.merge(view),
                None => drop(by_first.insert(key, view)),
            }
        }
        let mut views = Vec::from_iter(by_first.into_values());
        // A read-only node need not have the mount, so it counts only if it finds datasets. Those may be old local
        // files, but the agreement of other nodes does not prove that: workers on one host share a bare mount point.
        views.retain(|view| !view.is_only_read() || view.content > StorageContent::Nothing);
        Self { views, unknown, is_bucket: is_bucket(dir) }
    }

    /// Returns whether a read-only node finds datasets elsewhere that are as good evidence as that for `chosen`.
    pub(super) fn is_doubted(&self, chosen: &SharedView) -> bool {
        self.views.iter().any(|view| view.is_only_read() && view.rank() >= chosen.rank())
    }

    /// Returns whether the master must be probed too. That is unnecessary if several workers agree on a recorded mount.
    /// In a bucket they must also find the dataset, because two object stores may share an endpoint name.
    pub(super) fn need_witness(&self, context: &ProbeContext) -> bool {
        let views = Vec::from_iter(self.views.iter().filter(|view| !view.is_only_read()));
        let is_settled = matches!(&views[..], [only] if only.nodes.len() > 1
            && only.is_known()
            && (!self.is_bucket || only.content == StorageContent::Dataset));
        !is_settled && (!self.is_bucket || context.buckets_unreachable_until <= context.now)
    }

    pub(super) fn choose(&self, context: &ProbeContext) -> ViewChoice<'_> {
        let order = |view: &SharedView| (view.rank(), view.nodes.len());
        let Some(best) = self.views.iter().max_by_key(|view| order(view)) else { return ViewChoice::Undecided };
        let size = best.nodes.len();
        let is_competitor = |other: &SharedView| {
            if other.rank() == best.rank() {
                // The larger group may have a private dataset beneath the mount point of the read-only node.
                other.nodes.len() + self.unknown >= size || (other.is_only_read() && other.point_len > best.point_len)
            } else if best.is_accepted {
                // A backup of the storage in use may contain an acceptance that was already used.
                other.is_in_use()
                    && !best.is_known()
                    && other.is_network >= best.is_network
                    && other.nodes.len() >= size
            } else {
                other.nodes.len() > size && other.is_network == best.is_network
            }
        };
        if self.views.iter().filter(|other| other.nodes != best.nodes).any(is_competitor) {
            return ViewChoice::Undecided;
        }
        if best.is_accepted || best.is_known() {
            return ViewChoice::Chosen(best);
        }
        let is_confirmed = match best.standing {
            Standing::Unmounted(_) => false,
            Standing::Replaced => size > self.unknown.max(1),
            _ => size > self.unknown || best.content > StorageContent::Nothing,
        };
        let has_just_joined =
            |worker| context.workers.get(worker).is_some_and(|at| context.now < at.joined_at + SETTLE_MS);
        match &best.nodes[..] {
            _ if !is_confirmed => ViewChoice::Undecided,
            [ProbedNode::Worker(worker)] if self.views.len() == 1 && has_just_joined(worker) => ViewChoice::TooEarly,
            _ => ViewChoice::Chosen(best),
        }
    }

    /// Returns why a node that has answered the probe may not write the dataset.
    pub(super) fn problem(
        &self,
        node: ProbedNode,
        choice: ViewChoice<'_>,
        context: &ProbeContext,
    ) -> Option<StorageProblem> {
        let (own, others): (Vec<_>, Vec<_>) = self.views.iter().partition(|view| view.nodes.contains(&node));
        let other = match choice {
            ViewChoice::Chosen(view) if view.nodes.contains(&node) => return None,
            ViewChoice::TooEarly => return None,
            ViewChoice::Chosen(view) => Some(view),
            // Only one view is named, because a list of nodes suggests that they share their storage.
            ViewChoice::Undecided => others.into_iter().max_by_key(|view| (view.rank(), view.nodes.len())),
        };
        Some(match own.first().map(|view| &view.standing) {
            Some(Standing::Unmounted(point)) => StorageProblem::Unmounted(point.clone()),
            _ if let Some(other) = other => StorageProblem::Separate(names(&other.nodes, context)),
            Some(Standing::Replaced) => StorageProblem::Replaced,
            _ => StorageProblem::Unconfirmed,
        })
    }
}

pub(super) fn is_bucket(dir: &str) -> bool {
    !dir.starts_with('/')
}

fn names(nodes: &[ProbedNode], context: &ProbeContext) -> String {
    let mut names = Vec::from_iter(nodes.iter().take(NAMED_MAX).map(|node| context.name(*node)));
    if nodes.len() > NAMED_MAX {
        names.push(format!("{} more", nodes.len() - NAMED_MAX));
    }
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { last } else { format!("{} and {last}", names.join(", ")) }
}
