//! Asks the cluster for a snapshot each second, and sends the user's requests.

use super::app::{AppInput, ClusterSnapshot, Request};
use quipu_api::service::{ErrorKind, JobQuery, JobService, JobState, JobView, ServiceError};
use quipu_spec::ids::JobId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Time between two snapshots.
const PERIOD: Duration = Duration::from_secs(1);
/// Timeout after which the master counts as unreachable. The client's own timeout is longer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of jobs to fetch. It applies separately to the newest jobs and to the unfinished jobs.
const JOBS_MAX: usize = 200;

pub(super) async fn fetch(service: &dyn JobService) -> Result<ClusterSnapshot, ServiceError> {
    let newest = JobQuery { limit: JOBS_MAX, newest_first: true, ..JobQuery::default() };
    let states = JobState::ALL.into_iter().filter(|state| !state.is_final()).collect();
    let pending = JobQuery { states, ..newest.clone() };
    let (nodes, newest, pending) = tokio::join!(service.nodes(), service.jobs(newest), service.jobs(pending));
    let jobs: BTreeMap<JobId, JobView> = newest?.into_iter().chain(pending?).map(|job| (job.id, job)).collect();
    Ok(ClusterSnapshot { nodes: nodes?, jobs: jobs.into_values().rev().collect() })
}

/// Fetches a snapshot of the cluster each second and sends it to `inputs`, until that channel is closed.
pub(super) async fn follow(service: Arc<dyn JobService>, inputs: mpsc::Sender<AppInput>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        let input = match tokio::time::timeout(TIMEOUT, fetch(&*service)).await {
            Ok(Ok(snapshot)) => AppInput::ClusterSnapshot(Box::new(snapshot)),
            Ok(Err(error)) => AppInput::Error(error.message),
            Err(_) => AppInput::Error(format!("the master has not answered for {} s", TIMEOUT.as_secs())),
        };
        if inputs.send(input).await.is_err() {
            return;
        }
    }
}

/// Carries out a request of the user, and reports its outcome.
pub(super) async fn carry_out(service: Arc<dyn JobService>, order: Request, inputs: mpsc::Sender<AppInput>) {
    let input = match order {
        Request::Cancel(job) => notice(service.cancel(job).await, format!("job {job} is being cancelled")),
        Request::Drain(node) => notice(service.drain(node.clone()).await, format!("{node} is draining")),
        Request::Explain(job) => match service.explain(job).await {
            Ok(lines) => AppInput::Explained(job, lines),
            Err(error) => AppInput::Explained(job, vec![error.message]),
        },
        Request::Quit => return,
    };
    // Sending fails only if the UI has exited, and then the outcome does not matter.
    let _ = inputs.send(input).await;
}

fn notice(done: Result<(), ServiceError>, text: String) -> AppInput {
    match done {
        Ok(()) => AppInput::Notice(text),
        Err(error) if matches!(error.kind, ErrorKind::Forbidden | ErrorKind::Unauthenticated) => {
            AppInput::Notice(format!("not allowed: {}", error.message))
        }
        Err(error) => AppInput::Notice(error.message),
    }
}
