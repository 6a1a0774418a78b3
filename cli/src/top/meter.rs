//! Measures rows per second from the progress of jobs between snapshots.

use quipu_api::service::JobView;
use quipu_spec::ids::JobId;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Number of measurements kept for the chart.
const HISTORY_MAX: usize = 240;
/// Weight of the newest measurement in a job's moving average, which adapts within a few seconds without jumping.
const WEIGHT: f64 = 0.5;

#[derive(Debug, Default)]
pub(super) struct RateMeter {
    at: Option<Duration>,
    rows: BTreeMap<JobId, u64>,
    rates: BTreeMap<JobId, f64>,
    history: VecDeque<u64>,
}

impl RateMeter {
    pub(super) fn record(&mut self, now: Duration, jobs: &[JobView]) {
        let elapsed_s = self.at.map(|at| now.saturating_sub(at).as_secs_f64()).filter(|elapsed_s| *elapsed_s > 0.0);
        let rows: BTreeMap<JobId, u64> = jobs.iter().map(|job| (job.id, job.rows_done)).collect();
        if let Some(elapsed_s) = elapsed_s {
            let mut sum = 0.0;
            let mut rates = BTreeMap::new();
            for job in jobs {
                // A job that is missing from the previous snapshot is assumed to have had 0 rows done. The subtraction
                // below saturates, because a job's progress can decrease when a master restarts.
                let before = self.rows.get(&job.id).copied().unwrap_or(0);
                let known = self.rows.contains_key(&job.id);
                let newest = job.rows_done.saturating_sub(before) as f64 / elapsed_s;
                // Ignore a finished job that was not in the previous snapshot, because it is unknown when its rows were
                // computed.
                let newest = if known || !job.state.is_final() { newest } else { 0.0 };
                sum += newest;
                if !job.state.is_final() {
                    let rate = self.rates.get(&job.id).map_or(newest, |rate| rate + WEIGHT * (newest - rate));
                    rates.insert(job.id, rate);
                }
            }
            self.rates = rates;
            if self.history.len() == HISTORY_MAX {
                self.history.pop_front();
            }
            self.history.push_back(sum as u64);
        }
        self.at = Some(now);
        self.rows = rows;
    }

    pub(super) fn rate(&self, job: JobId) -> Option<f64> {
        self.rates.get(&job).copied()
    }

    pub(super) fn total(&self) -> u64 {
        self.history.back().copied().unwrap_or(0)
    }

    /// Returns the last `most` measurements, oldest first.
    pub(super) fn history(&self, most: usize) -> Vec<u64> {
        self.history.iter().skip(self.history.len().saturating_sub(most)).copied().collect()
    }
}
