//! Reports the events of a job's stages to its statistics ([`JobFigures`]). A job that computes totals for another job
//! also reports to that job's statistics.

use super::DispatcherState;
use crate::dispatcher::recording::CompletedOutput;
use quipu_master_jobs::entry::JobEntry;
use quipu_master_stages::figures::{JobFigures, MeasuredShard, StageKey};
use quipu_master_store::sequencer::unix_ms;
use quipu_spec::ids::JobId;
use quipu_spec::stage::Stage;

impl DispatcherState {
    pub(super) fn plan_figures(&self, entry: &JobEntry) {
        let job = &entry.admitted;
        let plan = |figures: &mut JobFigures| {
            figures.plan(job.windows.len() as u8, job.workers_merge(), job.spec.worker_commits());
        };
        self.ctx.attempts().plan_stages(entry.id, entry.totals_for, plan);
        self.show_progress(entry.id);
    }

    /// Reports an event to a job's statistics. `id` identifies the job or one of its stages.
    fn report(&self, id: JobId, event: impl Fn(&mut JobFigures, StageKey)) {
        let key = StageKey::Own(Stage::from_id(id).unwrap_or(Stage::Rows));
        self.ctx.attempts().figures(id.owner(), |figures| event(figures, key));
        if let Some(owner) = self.ctx.job(id).and_then(|entry| entry.totals_for) {
            self.ctx.attempts().figures(owner, |figures| event(figures, StageKey::Totals));
        }
    }

    pub(super) fn measure_lease(&self, id: JobId) {
        let now_ms = unix_ms();
        self.report(id, |figures, key| figures.leased(key, now_ms));
    }

    pub(super) fn measure_shard(&self, id: JobId, units: u64, output: &CompletedOutput) {
        let (node, now_ms) = (output.made_by.as_ref(), unix_ms());
        let shard = MeasuredShard { node, units, busy_us: output.busy_us, bytes: output.counts.run_bytes };
        self.report(id, |figures, key| figures.completed(key, &shard, now_ms));
    }

    pub(super) fn measure_end(&self, id: JobId) {
        self.report(id, |figures, key| {
            // A totals job may have stages of its own. Only its main shards finish its owner's totals stage.
            if key != StageKey::Totals || Stage::from_id(id).is_none() {
                figures.finish(key);
            }
        });
        self.show_progress(id);
    }
}
