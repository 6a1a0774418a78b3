//! Metrics of the queue: jobs by state, submitted and ended jobs, and the shards of active jobs.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use quipu_api::service::JobState;
use quipu_master_jobs::admission::Admission;
use quipu_master_jobs::entry::JobTable;
use quipu_master_store::collect::{counters, gauge, gauges};
use quipu_master_store::index::JobCounts;
use quipu_node::live::Live;
use quipu_spec::access::Namespace;
use std::fmt;
use std::sync::Arc;

/// The maximum number of namespaces that get their own metrics (about ten lines each). The namespaces that had a job
/// first are exported.
pub(super) const NAMESPACES_EXPORTED_MAX: usize = 100;
/// The label under which the other namespaces are summed up; no namespace can have this name.
pub(super) const OTHERS: &str = "_other";

/// Reads the table of jobs at each scrape.
pub struct JobsCollector {
    pub jobs: Arc<JobTable>,
    pub admission: Live<Admission>,
}

impl fmt::Debug for JobsCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobsCollector").finish_non_exhaustive()
    }
}

impl Collector for JobsCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let running = self.jobs.running();
        let (pending, active) = self.jobs.index(|index| (index.pending_count(), index.active_count()));
        let by_namespace = by_namespace(self.jobs.counts());
        let states = by_namespace.iter().flat_map(|(namespace, counts)| {
            JobState::ALL.map(|state| (labels(namespace, state), counts.states[state as usize] as i64))
        });
        gauges(
            encoder,
            "quipu_jobs",
            "Jobs by namespace and state, including finished jobs that are retained",
            states,
        )?;
        let submitted =
            by_namespace.iter().map(|(namespace, counts)| ([("namespace", namespace.as_str())], counts.submitted));
        counters(encoder, "quipu_jobs_submitted", "Jobs that were accepted", submitted)?;
        let ended = by_namespace.iter().flat_map(|(namespace, counts)| {
            let finals = JobState::ALL.into_iter().filter(|state| state.is_final());
            finals.map(move |state| (labels(namespace, state), counts.ended[state as usize]))
        });
        counters(encoder, "quipu_jobs_ended", "Finished jobs, by outcome", ended)?;
        gauge(encoder, "quipu_jobs_pending", "Unfinished jobs", pending as i64)?;
        let max = i64::try_from(self.admission.get().limits.jobs_pending_max).unwrap_or(i64::MAX);
        gauge(encoder, "quipu_jobs_pending_limit", "Limit on pending jobs (limits.jobs_pending_max)", max)?;
        gauge(encoder, "quipu_jobs_served", "Active jobs, whose shards may be leased", active as i64)?;
        let held = running.jobs_held as i64;
        gauge(encoder, "quipu_jobs_held", "Jobs waiting for disk space for their results", held)?;
        let shards = [("queued", running.shards_queued), ("leased", running.shards_leased)];
        let shards = shards.map(|(state, count)| ([("state", state)], count as i64));
        gauges(encoder, "quipu_shards", "Unfinished shards of active jobs", shards)
    }
}

fn labels(namespace: &str, state: JobState) -> [(&'static str, &str); 2] {
    [("namespace", namespace), ("state", state.name())]
}

/// Returns the counts by namespace, with those beyond the limit summed under [`OTHERS`].
fn by_namespace(counts: Vec<(Namespace, JobCounts)>) -> Vec<(String, JobCounts)> {
    let mut named: Vec<(String, JobCounts)> = Vec::new();
    let mut others = None;
    for (namespace, counts) in counts {
        if named.len() < NAMESPACES_EXPORTED_MAX {
            named.push((namespace.to_string(), counts));
        } else {
            others.get_or_insert_with(JobCounts::default).add(&counts);
        }
    }
    named.extend(others.map(|counts| (OTHERS.to_owned(), counts)));
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_of_namespaces_beyond_the_limit_are_summed() {
        let name = |number: usize| -> Namespace { format!("ns-{number}").parse().expect("a name") };
        let mut queued = JobCounts { submitted: 3, ..JobCounts::default() };
        queued.states[JobState::Queued as usize] = 3;
        let many = (0..NAMESPACES_EXPORTED_MAX + 5).map(|number| (name(number), queued)).collect();
        let by_namespace = by_namespace(many);
        assert_eq!(by_namespace.len(), NAMESPACES_EXPORTED_MAX + 1);
        let (last, counts) = by_namespace.last().expect("others");
        assert_eq!((last.as_str(), counts.submitted, counts.states[JobState::Queued as usize]), (OTHERS, 15, 15));
        assert!(OTHERS.parse::<Namespace>().is_err(), "no namespace can have the label of the others");
    }
}
