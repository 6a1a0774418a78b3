//! Follows the changes of a job for a client that watches it.

use super::MasterService;
use quipu_api::service::{JobState, JobView};
use quipu_master_jobs::entry::JobEntry;
use quipu_spec::ids::JobId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The minimum interval between the updates sent to a watcher.
const WATCH_PERIOD: Duration = Duration::from_millis(100);

/// How often a watcher checks the progress of the totals that its job waits for.
const TOTALS_WATCH_PERIOD: Duration = Duration::from_millis(500);

/// The state of a stream of updates about one job. The job has an entry only while it is active.
pub(super) struct WatchState {
    service: MasterService,
    job: JobId,
    first: Option<JobView>,
    entry: Option<(Arc<JobEntry>, watch::Receiver<JobView>)>,
    ended: bool,
}

impl WatchState {
    pub(super) fn new(service: MasterService, job: JobId, first: JobView) -> Self {
        Self { service, job, first: Some(first), entry: None, ended: false }
    }

    pub(super) async fn next(&mut self) -> Option<JobView> {
        if self.ended {
            return None;
        }
        let view = match self.first.take() {
            Some(view) => view,
            None => self.change().await?,
        };
        self.ended = view.state.is_final();
        Some(view)
    }

    async fn change(&mut self) -> Option<JobView> {
        loop {
            let Some((entry, changes)) = &mut self.entry else {
                let served = tokio::select! {
                    served = self.service.until_served(self.job) => served.ok()?,
                    () = self.service.until_totals_advance(self.job) => None,
                };
                match served {
                    Some(entry) => {
                        let changes = entry.subscribe();
                        self.entry = Some((Arc::clone(&entry), changes));
                        return Some(entry.view());
                    }
                    None => return self.service.view(self.job).ok(),
                }
            };
            // A retry replaces the job's entry.
            let waits_again = entry.view().state == JobState::Scheduled;
            if waits_again {
                self.entry = None;
                continue;
            }
            changes.changed().await.ok()?;
            // Progress is throttled, but the job's end is reported at once.
            drop(tokio::time::timeout(WATCH_PERIOD, changes.wait_for(|view| view.state.is_final())).await);
            let view = entry.timed(changes.borrow_and_update().clone());
            return Some(view);
        }
    }
}

impl MasterService {
    /// Waits until the progress of an inactive job changes, which happens while its totals are computed.
    async fn until_totals_advance(&self, job: JobId) {
        let before = self.staged_progress(job);
        while self.staged_progress(job) == before {
            tokio::time::sleep(TOTALS_WATCH_PERIOD).await;
        }
    }
}
