//! Updates the views of jobs and nodes that clients read.

use super::DispatcherState;
use crate::dispatcher::peers::ConnectedWorker;
use quipu_api::service::{BreakerState, ShardCounts};
use quipu_net::wire::Hello;
use quipu_scheduler::Millis;
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::stage::Stage;

impl DispatcherState {
    pub(super) fn show_load(&mut self, worker: WorkerId) {
        let leased = self.core.leased_by(worker);
        if let Some(ConnectedWorker { hello: Some(hello), leased_shown, .. }) = self.peers.get_mut(worker)
            && std::mem::replace(leased_shown, leased) != leased
        {
            self.ctx.args.nodes.leased(&hello.node_id, leased);
        }
    }

    pub(super) fn show_breaker(&mut self, worker: WorkerId, state: BreakerState, open_ms: Millis) {
        let Some(Hello { node_id: node, .. }) = self.peers.hello(worker) else { return };
        match state {
            BreakerState::Open => {
                tracing::warn!(node_id = %node, open_ms, "worker quarantined: its attempts keep failing");
            }
            BreakerState::HalfOpen => tracing::info!(node_id = %node, "quarantined worker tried with one shard"),
            BreakerState::Closed => tracing::info!(node_id = %node, "worker released from quarantine"),
        }
        self.ctx.args.nodes.breaker(node, state, open_ms);
    }

    pub(super) fn show_progress(&self, job: JobId) {
        let Some(entry) = self.ctx.job(job) else { return };
        let job = entry.id;
        let running = self.ctx.attempts().rows_running(job);
        // Use the recorded progress, because the scheduler also counts completions whose records are still being
        // written.
        let (done, shards) = {
            let recorded = entry.recorded();
            (recorded.progress.rows(), recorded.progress.shards)
        };
        // The scheduler may have no counts: it drops a job at its last completion, before that completion is recorded.
        let stage = self.stages_of(job).into_iter().find(|stage| *stage != Stage::Index);
        let counts = self.core.job_counts(stage.map_or(job, |stage| stage.id(job)));
        let rows_total = entry.rows_total();
        let rows_done = rows_total.map_or(done + running, |total| (done + running).min(total));
        let progress = self.ctx.attempts().figures(job, |figures| {
            figures.set_rows(rows_done, rows_total);
            figures.progress()
        });
        entry.update(|view| {
            if !view.state.is_final() {
                (view.rows_done, view.progress) = (rows_done, progress.flatten());
                let ShardCounts { verified, verified_alone, .. } = view.shards;
                view.shards = ShardCounts { done: shards, verified, verified_alone, ..counts.unwrap_or(view.shards) };
            }
        });
        if let Some(owner) = entry.totals_for {
            let completion = entry.view().completion().unwrap_or((0, 1));
            self.ctx.attempts().figures(owner, |figures| figures.set_totals(completion, rows_done));
        }
    }
}
