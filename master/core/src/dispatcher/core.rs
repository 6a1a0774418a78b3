//! Wraps the scheduler with its clock, its timer, its current tunables and an event queue. An event caused by an effect
//! is handled after all other effects of the same step.

use super::recording::CompletedOutput;
use super::{DispatcherMessage, Tunables};
use crate::metrics::DispatchMetrics;
use quipu_api::detail::AttemptOutcome;
use quipu_api::service::ShardCounts;
use quipu_net::wire::Lease;
use quipu_scheduler::{AttemptCounts, Effect, Millis, Scheduler, SchedulerEvent};
use quipu_spec::ids::{Epoch, JobId, WorkerId};
use ractor::ActorRef;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::AbortHandle;

pub(super) struct SchedulerStep {
    /// The effects, in execution order.
    pub effects: Vec<Effect>,
    /// The output of the completed shard, if this step's effects record one.
    pub output: Option<CompletedOutput>,
    /// The outcome of attempts that this step cancels.
    pub cancelled_as: AttemptOutcome,
    /// The worker that the event was about.
    pub worker: Option<WorkerId>,
}

pub(super) struct Core {
    scheduler: Scheduler,
    started_at: Instant,
    /// The tunables that the scheduler was last given; compared with the current ones to find changes.
    tunables: Arc<Tunables>,
    /// The attempt counts already added to the metrics.
    counted: AttemptCounts,
    timer: Option<AbortHandle>,
    events: VecDeque<(SchedulerEvent, Option<CompletedOutput>)>,
    /// Whether a caller is currently executing the scheduler's effects.
    is_stepping: bool,
}

impl Core {
    pub(super) fn new(epoch: Epoch, tunables: &Tunables) -> Self {
        Self {
            scheduler: Scheduler::new(epoch, tunables.scheduler.clone()),
            started_at: Instant::now(),
            tunables: Arc::default(),
            counted: AttemptCounts::default(),
            timer: None,
            events: VecDeque::new(),
            is_stepping: false,
        }
    }

    pub(super) fn now(&self) -> Millis {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Queues a scheduler event. Returns true if the caller must now process the queue, and false if a caller further
    /// up the stack is already processing it.
    pub(super) fn enqueue(&mut self, event: SchedulerEvent, output: Option<CompletedOutput>) -> bool {
        self.events.push_back((event, output));
        !std::mem::replace(&mut self.is_stepping, true)
    }

    /// Steps the scheduler with the next queued event. Returns `None` when the queue is empty.
    pub(super) fn next_step(&mut self, metrics: &DispatchMetrics) -> Option<SchedulerStep> {
        let Some((event, output)) = self.events.pop_front() else {
            self.is_stepping = false;
            return None;
        };
        let cancelled_as = match event {
            SchedulerEvent::TimerFired => AttemptOutcome::Expired,
            _ => AttemptOutcome::Stopped,
        };
        let worker = event.worker();
        let mut effects = Vec::new();
        self.scheduler.step(self.now(), event, &mut effects);
        let counts = self.scheduler.attempt_counts();
        if counts != self.counted {
            metrics.attempts(&self.counted, &counts);
            self.counted = counts;
        }
        Some(SchedulerStep { effects, output, cancelled_as, worker })
    }

    pub(super) fn arm_timer(&mut self, at: Millis, dispatcher: &ActorRef<DispatcherMessage>) {
        if let Some(timer) = self.timer.take() {
            timer.abort();
        }
        let wait = Duration::from_millis(at.saturating_sub(self.now()));
        self.timer = Some(dispatcher.send_after(wait, || DispatcherMessage::TimerFired).abort_handle());
    }

    /// Stores new tunables, and returns the events that report the differences to the scheduler.
    pub(super) fn follow_tunables(&mut self, new: Arc<Tunables>) -> Vec<SchedulerEvent> {
        let old = std::mem::replace(&mut self.tunables, Arc::clone(&new));
        let mut events = Vec::new();
        if old.scheduler != new.scheduler {
            events.push(SchedulerEvent::ConfigChanged { config: Box::new(new.scheduler.clone()) });
        }
        let names: BTreeSet<&Arc<str>> = old.namespaces.keys().chain(new.namespaces.keys()).collect();
        for group in names.into_iter().cloned() {
            let terms = |tunables: &Tunables| tunables.namespaces.get(&group).copied().unwrap_or_default();
            let (before, terms) = (terms(&old), terms(&new));
            if before != terms {
                events.push(SchedulerEvent::GroupChanged { group, terms });
            }
        }
        events
    }

    /// Returns the minimum fraction of a namespace's shards that are verified, in thousandths.
    pub(super) fn verified_permille(&self, namespace: &str) -> u32 {
        self.tunables.verified_permille.get(namespace).copied().unwrap_or_default()
    }

    /// Returns whether a job's shards are verified by comparing results.
    pub(super) fn verifies(&self, job: JobId) -> bool {
        self.scheduler.verifies(job)
    }

    pub(super) fn lease_ttl_ms(&self) -> u64 {
        self.tunables.scheduler.settings.lease_ttl_ms
    }

    pub(super) fn has_untried_node(&self, lease: &Lease) -> bool {
        self.scheduler.has_untried_node(lease)
    }

    /// Returns whether an output of this attempt would be recorded now.
    pub(super) fn wants(&self, lease: &Lease) -> bool {
        self.scheduler.wants(lease)
    }

    /// Returns an upper bound on an attempt's execution time, in microseconds.
    pub(super) fn busy_us_max(&self, lease: &Lease) -> u64 {
        self.scheduler.busy_us_max(lease, self.now())
    }

    /// Returns whether `lease` was granted to a different node than the one that `worker` is connected as.
    pub(super) fn belongs_to_other_node(&self, worker: WorkerId, lease: &Lease) -> bool {
        self.scheduler.belongs_to_other_node(worker, lease)
    }

    pub(super) fn leased_by(&self, worker: WorkerId) -> u32 {
        self.scheduler.worker_load(worker).map_or(0, |load| load.leased)
    }

    pub(super) fn job_counts(&self, job: JobId) -> Option<ShardCounts> {
        self.scheduler.job_counts(job)
    }

    pub(super) fn explain(&self, job: JobId) -> Vec<String> {
        self.scheduler.explain(job)
    }
}
