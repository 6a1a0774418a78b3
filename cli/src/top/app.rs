//! The state of `quipu top`. It is pure: keys, time and the cluster's responses are arguments, and requests are
//! returned.

use super::meter::RateMeter;
use quipu_api::service::{JobView, NodeState, NodeView};
use quipu_spec::ids::{JobId, NodeId, Role};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time without a snapshot after which the master counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
const NOTICE_FOR: Duration = Duration::from_secs(6);
const PAGE_ROWS: usize = 10;
const FILTER_CHARS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Char(char),
    Up,
    Down,
    PageUp,
    PageDown,
    Home,
    End,
    Tab,
    Enter,
    Esc,
    Backspace,
    /// Ctrl-C.
    Interrupt,
}

/// One snapshot of the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterSnapshot {
    /// The nodes, sorted by ID.
    pub nodes: Vec<NodeView>,
    /// The jobs, newest first.
    pub jobs: Vec<JobView>,
}

/// Inputs of the state machine.
#[derive(Debug)]
pub(super) enum AppInput {
    Key(Key),
    ClusterSnapshot(Box<ClusterSnapshot>),
    /// The request for a snapshot failed.
    Error(String),
    Notice(String),
    /// Why a job is in its present state.
    Explained(JobId, Vec<String>),
    Tick,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Cancel(JobId),
    Drain(NodeId),
    Explain(JobId),
    Quit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pane {
    Nodes,
    Jobs,
}

/// The overlay that covers the panes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Overlay {
    None,
    Help,
    /// The details of the selected node or job.
    Details,
    /// A prompt to confirm the request before it is sent.
    Confirm(Request),
    Filter,
}

pub(super) struct App {
    pub cluster: String,
    pub colour: bool,
    pub pane: Pane,
    pub overlay: Overlay,
    pub filter: String,
    pub meter: RateMeter,
    /// The IDs of the selected node and job, so that the selection survives changes of the lists.
    node: Option<NodeId>,
    job: Option<JobId>,
    snapshot: ClusterSnapshot,
    /// Arrival time of the last snapshot.
    snapshot_at: Option<Duration>,
    now: Duration,
    error: Option<String>,
    notice: Option<(String, Duration)>,
    explained: BTreeMap<JobId, Vec<String>>,
}

impl App {
    pub(super) fn new(cluster: String, colour: bool) -> Self {
        Self {
            cluster,
            colour,
            pane: Pane::Jobs,
            overlay: Overlay::None,
            filter: String::new(),
            meter: RateMeter::default(),
            node: None,
            job: None,
            snapshot: ClusterSnapshot::default(),
            snapshot_at: None,
            now: Duration::ZERO,
            error: None,
            notice: None,
            explained: BTreeMap::new(),
        }
    }

    /// Applies an input, and returns the request that it causes, if any. `now` is the time since any fixed origin.
    pub(super) fn step(&mut self, now: Duration, input: AppInput) -> Option<Request> {
        self.now = self.now.max(now);
        self.notice.take_if(|(_, until)| *until <= self.now);
        match input {
            AppInput::Key(key) => return self.press(key),
            AppInput::ClusterSnapshot(snapshot) => {
                self.meter.record(self.now, &snapshot.jobs);
                self.snapshot = *snapshot;
                self.snapshot_at = Some(self.now);
                self.error = None;
                self.settle();
                // Refresh the explanation while the details are open.
                if self.overlay == Overlay::Details {
                    return self.explain();
                }
            }
            AppInput::Error(error) => self.error = Some(error),
            AppInput::Notice(text) => self.notice = Some((text, self.now + NOTICE_FOR)),
            AppInput::Explained(job, lines) => self.explained = BTreeMap::from([(job, lines)]),
            AppInput::Tick => {}
        }
        None
    }

    /// Returns why the snapshot is stale, or `None` if it is current.
    pub(super) fn stale_reason(&self) -> Option<&str> {
        let is_old = self.snapshot_at.is_none_or(|at| self.now.saturating_sub(at) >= UNREACHABLE_AFTER);
        match &self.error {
            Some(error) => Some(error),
            None if is_old => Some("no updates from the master"),
            None => None,
        }
    }

    pub(super) fn notice(&self) -> Option<&str> {
        self.notice.as_ref().map(|(text, _)| text.as_str())
    }

    pub(super) fn explanation(&self, job: JobId) -> &[String] {
        self.explained.get(&job).map_or(&[], Vec::as_slice)
    }

    pub(super) fn all_nodes(&self) -> &[NodeView] {
        &self.snapshot.nodes
    }

    pub(super) fn all_jobs(&self) -> &[JobView] {
        &self.snapshot.jobs
    }

    pub(super) fn nodes(&self) -> Vec<&NodeView> {
        let mut nodes: Vec<&NodeView> = self.snapshot.nodes.iter().filter(|node| self.fits(&node_text(node))).collect();
        nodes.sort_by_key(|node| (node.role != Role::Master, node.state.is_gone(), &node.id));
        nodes
    }

    /// Returns the jobs that match the filter: unfinished ones first, and each group newest first.
    pub(super) fn jobs(&self) -> Vec<&JobView> {
        let mut jobs: Vec<&JobView> = self.snapshot.jobs.iter().filter(|job| self.fits(&job_text(job))).collect();
        jobs.sort_by_key(|job| (job.state.is_final(), std::cmp::Reverse(job.id)));
        jobs
    }

    /// Returns whether `text` contains every word of the filter, ignoring case.
    fn fits(&self, text: &str) -> bool {
        let text = text.to_lowercase();
        self.filter.split_whitespace().all(|word| text.contains(&word.to_lowercase()))
    }

    /// Returns the index of the selected item in the list of `pane`.
    pub(super) fn chosen_index(&self, pane: Pane) -> Option<usize> {
        match pane {
            Pane::Nodes => self.nodes().iter().position(|node| Some(&node.id) == self.node.as_ref()),
            Pane::Jobs => self.jobs().iter().position(|job| Some(job.id) == self.job),
        }
    }

    pub(super) fn chosen_node(&self) -> Option<&NodeView> {
        self.nodes().into_iter().find(|node| Some(&node.id) == self.node.as_ref())
    }

    pub(super) fn chosen_job(&self) -> Option<&JobView> {
        self.jobs().into_iter().find(|job| Some(job.id) == self.job)
    }

    /// Selects the first item if none is selected, or the selected one is gone.
    fn settle(&mut self) {
        for pane in [Pane::Nodes, Pane::Jobs] {
            if self.chosen_index(pane).is_none() {
                self.choose(pane, 0);
            }
        }
    }

    fn choose(&mut self, pane: Pane, index: usize) {
        match pane {
            Pane::Nodes => self.node = self.nodes().get(index).map(|node| node.id.clone()),
            Pane::Jobs => self.job = self.jobs().get(index).map(|job| job.id),
        }
    }

    fn shown(&self) -> usize {
        match self.pane {
            Pane::Nodes => self.nodes().len(),
            Pane::Jobs => self.jobs().len(),
        }
    }

    fn press(&mut self, key: Key) -> Option<Request> {
        if key == Key::Interrupt {
            return Some(Request::Quit);
        }
        match &self.overlay {
            Overlay::Confirm(order) => {
                let order = order.clone();
                self.overlay = Overlay::None;
                return matches!(key, Key::Char('y' | 'Y')).then_some(order);
            }
            Overlay::Filter => {
                self.type_filter(key);
                return None;
            }
            Overlay::Help => {
                self.overlay = Overlay::None;
                return (key == Key::Char('q')).then_some(Request::Quit);
            }
            Overlay::Details if matches!(key, Key::Esc | Key::Enter | Key::Backspace) => {
                self.overlay = Overlay::None;
                return None;
            }
            Overlay::Details | Overlay::None => {}
        }
        match key {
            Key::Char('q') => return Some(Request::Quit),
            Key::Char('?') => self.overlay = Overlay::Help,
            Key::Char('/') => self.overlay = Overlay::Filter,
            Key::Char('c') => return self.ask_to_cancel(),
            Key::Char('d') => return self.ask_to_drain(),
            Key::Enter => {
                if self.chosen_index(self.pane).is_some() {
                    self.overlay = Overlay::Details;
                    return self.explain();
                }
            }
            Key::Tab => {
                self.pane = if self.pane == Pane::Nodes { Pane::Jobs } else { Pane::Nodes };
                return self.explain_if_shown();
            }
            Key::Esc => {
                self.filter.clear();
                self.settle();
            }
            Key::Up | Key::Char('k') => return self.move_by(-1),
            Key::Down | Key::Char('j') => return self.move_by(1),
            Key::PageUp => return self.move_by(-(PAGE_ROWS as isize)),
            Key::PageDown => return self.move_by(PAGE_ROWS as isize),
            Key::Home | Key::Char('g') => return self.move_by(isize::MIN),
            Key::End | Key::Char('G') => return self.move_by(isize::MAX),
            Key::Char(_) | Key::Backspace | Key::Interrupt => {}
        }
        None
    }

    fn move_by(&mut self, rows: isize) -> Option<Request> {
        let last = self.shown().checked_sub(1)?;
        let index = self.chosen_index(self.pane).unwrap_or(0).saturating_add_signed(rows).min(last);
        self.choose(self.pane, index);
        self.explain_if_shown()
    }

    fn explain_if_shown(&self) -> Option<Request> {
        if self.overlay == Overlay::Details { self.explain() } else { None }
    }

    fn explain(&self) -> Option<Request> {
        if self.pane != Pane::Jobs {
            return None;
        }
        let job = self.chosen_job()?;
        Some(Request::Explain(job.id))
    }

    fn type_filter(&mut self, key: Key) {
        match key {
            Key::Enter => self.overlay = Overlay::None,
            Key::Esc => {
                self.filter.clear();
                self.overlay = Overlay::None;
            }
            Key::Backspace => drop(self.filter.pop()),
            Key::Char(letter) if self.filter.chars().count() < FILTER_CHARS_MAX => self.filter.push(letter),
            _ => return,
        }
        self.settle();
    }

    fn ask_to_cancel(&mut self) -> Option<Request> {
        let chosen = if self.pane == Pane::Jobs { self.chosen_job() } else { None };
        match chosen {
            Some(job) if !job.state.is_final() => self.overlay = Overlay::Confirm(Request::Cancel(job.id)),
            Some(job) => self.say(format!("job {} has ended: {}", job.id, job.state.name())),
            None => self.say("choose a job to cancel (tab switches to the jobs)".to_owned()),
        }
        None
    }

    fn ask_to_drain(&mut self) -> Option<Request> {
        let chosen = if self.pane == Pane::Nodes { self.chosen_node() } else { None };
        match chosen {
            Some(node) if node.role == Role::Worker && node.state == NodeState::Up => {
                self.overlay = Overlay::Confirm(Request::Drain(node.id.clone()));
            }
            Some(node) => self.say(format!("{} is not a worker that can be drained now", node.id)),
            None => self.say("choose a worker to drain (tab switches to the nodes)".to_owned()),
        }
        None
    }

    fn say(&mut self, text: String) {
        self.notice = Some((text, self.now + NOTICE_FOR));
    }
}

fn node_text(node: &NodeView) -> String {
    format!("{} {} {} {}", node.id, node.role, node.state.name(), node.zone)
}

fn job_text(job: &JobView) -> String {
    let labels: String = job.labels.iter().map(|(key, value)| format!(" {key}={value}")).collect();
    format!("{} {} {} {}{labels}", job.id, job.kind, job.state.name(), job.name.as_deref().unwrap_or_default())
}
