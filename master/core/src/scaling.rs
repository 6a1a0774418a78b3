//! Tells autoscalers how many workers to run. [`ScalePolicy`] decides; this module gives it the leader's measurements.

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use quipu_api::scale::{ScaleBounds, ScaleView};
use quipu_api::service::NodeState;
use quipu_master_cluster::nodes::NodeTable;
use quipu_master_cluster::scaling::{ClusterLoad, JobBacklog, ScalePolicy};
use quipu_master_jobs::entry::{JobEntry, JobTable};
use quipu_master_stages::figures::StageBacklog;
use quipu_master_store::collect::gauge;
use quipu_node::config::ScaleConfig;
use quipu_spec::ids::Role;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// Computes the wanted worker count by advancing the scaling policy on each request.
pub struct Autoscaler {
    config: ScaleConfig,
    jobs: Arc<JobTable>,
    nodes: Arc<NodeTable>,
    started: Instant,
    /// The policy, with the leader's term that it belongs to.
    policy: Mutex<Option<(u64, ScalePolicy)>>,
}

impl Autoscaler {
    pub fn new(config: ScaleConfig, jobs: &Arc<JobTable>, nodes: &Arc<NodeTable>) -> Arc<Self> {
        let (jobs, nodes) = (Arc::clone(jobs), Arc::clone(nodes));
        Arc::new(Self { config, jobs, nodes, started: Instant::now(), policy: Mutex::default() })
    }

    /// Advances the scaling policy and returns its recommendation, or `None` if this master is not the leader.
    pub(crate) fn view(&self, bounds: ScaleBounds) -> Option<ScaleView> {
        let (term, load) = (self.nodes.term()?, self.load());
        let mut policy = self.policy.lock();
        let now_ms = self.started.elapsed().as_millis() as u64;
        policy.take_if(|(own, _)| *own != term);
        let (_, policy) = policy.get_or_insert_with(|| (term, ScalePolicy::new(now_ms, load.workers)));
        Some(policy.step(now_ms, &load, &self.config, bounds))
    }

    fn load(&self) -> ClusterLoad {
        let mut workers = self.nodes.all();
        // After an election, workers are known through gossip before they connect.
        workers.retain(|node| node.role == Role::Worker && matches!(node.state, NodeState::Up | NodeState::Known));
        let slots: u64 = workers.iter().map(|node| u64::from(node.slots)).sum();
        let mut active = self.jobs.active();
        let jobs_waiting = self.jobs.index(|index| {
            active.retain(|entry| index.paused_by(entry.id).is_none() && !entry.is_held.load(Ordering::Relaxed));
            index.waiting_count()
        });
        ClusterLoad {
            jobs: active.iter().map(|entry| self.backlog_of(entry)).collect(),
            jobs_waiting,
            shard_us: self.nodes.shard_us(),
            workers: workers.len() as u32,
            slots_per_worker: (!workers.is_empty()).then(|| slots as f64 / workers.len() as f64),
        }
    }

    fn backlog_of(&self, entry: &JobEntry) -> JobBacklog {
        let stages = self.jobs.attempts.figures(entry.id, |figures| figures.backlog());
        let stages = stages.unwrap_or(StageBacklog { shards: 1, ..StageBacklog::default() });
        // If this job computes totals, add the work of the job that waits for them: that job is not active yet, and
        // will read the same rows.
        let owner_us = if entry.totals_for.is_some() { stages.pass_us.unwrap_or(0.0) } else { 0.0 };
        JobBacklog {
            work_ms: stages.work_us.map(|own_us| (own_us + owner_us) / 1e3),
            shards: stages.shards,
            holds_runs: stages.holds_runs,
            age_ms: entry.age_ms(),
            deadline_ms: entry.admitted.spec.deadline_ms,
        }
    }
}

pub struct ScaleCollector(pub Arc<Autoscaler>);

impl fmt::Debug for ScaleCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScaleCollector").finish_non_exhaustive()
    }
}

impl Collector for ScaleCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        match self.0.view(ScaleBounds::default()) {
            Some(view) => gauge(
                &mut encoder,
                "quipu_workers_wanted",
                "Workers that the leader asks autoscalers for",
                i64::from(view.wanted),
            ),
            None => Ok(()),
        }
    }
}
