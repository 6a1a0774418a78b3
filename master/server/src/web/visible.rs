//! Filters responses by namespace: jobs of other namespaces appear not to exist.

use quipu_api::detail::NodeAttempt;
use quipu_api::service::{JobService, JobView, ServiceError};
use quipu_master_jobs::errors::unknown_job;
use quipu_spec::access::Caller;
use quipu_spec::ids::{JobId, NodeId};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

pub(crate) async fn visible_job(
    service: &dyn JobService,
    caller: &Caller,
    job: JobId,
) -> Result<JobView, ServiceError> {
    let view = service.job(job).await?;
    if caller.sees(&view.namespace) { Ok(view) } else { Err(unknown_job(job)) }
}

/// Returns the attempts on a node, without those of hidden jobs.
pub(crate) async fn visible_attempts(
    service: &dyn JobService,
    caller: &Caller,
    node: NodeId,
) -> Result<Vec<NodeAttempt>, ServiceError> {
    let mut attempts = service.node_attempts(node).await?;
    if caller.namespace.is_some() {
        let mut jobs: BTreeMap<JobId, bool> = BTreeMap::new();
        for attempt in &attempts {
            if let Entry::Vacant(job) = jobs.entry(attempt.job) {
                // The job may have been removed in the meantime; its attempts are then hidden.
                job.insert(service.job(attempt.job).await.is_ok_and(|view| caller.sees(&view.namespace)));
            }
        }
        attempts.retain(|attempt| jobs.get(&attempt.job) == Some(&true));
    }
    Ok(attempts)
}
