//! Test support for commands: sessions on real masters, and views as plain data.

use crate::cmd::Session;
use quipu_api::service::{JobState, JobView};
use quipu_spec::ids::JobId;
use quipu_test_master::{ServiceSpy, TestMaster, eval_spec};
use std::sync::Arc;
use tokio::sync::watch;

/// Returns a master with `count` queued jobs.
pub(crate) async fn with_jobs(count: usize) -> TestMaster {
    let master = TestMaster::start().await;
    master.add_queued(&eval_spec(), count).await;
    master
}

/// Returns the view of a job that has succeeded with 10 rows.
pub(crate) fn view(id: JobId) -> JobView {
    let queued = JobView::queued(id, &eval_spec(), 1_700_000_000_000);
    JobView { state: JobState::Succeeded, elapsed_ms: 5, rows_total: Some(10), rows_done: 10, ..queued }
}

/// Returns a session on `service`, and the sender that interrupts it.
pub(crate) fn session(service: &Arc<ServiceSpy>) -> (watch::Sender<bool>, Session) {
    Session::detached(service.clone())
}
