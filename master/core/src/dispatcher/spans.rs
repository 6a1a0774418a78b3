//! Trace spans of jobs, leases and commits. Nothing is kept if traces are not exported.

use quipu_api::service::JobView;
use quipu_master_jobs::entry::JobEntry;
use quipu_net::wire::Lease;
use quipu_node::telemetry::export::is_on;
use quipu_node::telemetry::spans::{SpanKind, TraceSpan};
use quipu_spec::ids::{JobId, NodeId};
use quipu_spec::trace::TraceParent;
use std::collections::BTreeMap;
use std::time::SystemTime;

/// The number of attempts at the start of a job that are traced without sampling.
const ATTEMPTS_TRACED_FIRST: u64 = 64;
/// After the first attempts, one attempt in this many is traced. A job may have millions of attempts, and a trace with
/// thousands of spans is unreadable.
const ATTEMPTS_TRACED_EVERY: u64 = 64;

/// The trace spans of active jobs. The spans of their leases are in the attempt table.
#[derive(Default)]
pub(super) struct JobSpans {
    jobs: BTreeMap<JobId, JobSpan>,
}

struct JobSpan {
    span: TraceSpan,
    attempts: u64,
}

/// Begins the span of a commit, which lasts from its proposal until it is on disk.
pub(crate) fn commit(commands: usize, parent: Option<TraceParent>) -> TraceSpan {
    let mut span = TraceSpan::within("store commit", SpanKind::Internal, parent);
    span.set("db.system.name", "fjall");
    span.set("db.operation.name", "commit");
    span.set_number("db.operation.batch.size", commands as u64);
    span
}

impl JobSpans {
    /// Begins the span of an active job, backdated to when the job was accepted.
    pub(super) fn begin(&mut self, entry: &JobEntry) {
        if !is_on() {
            return;
        }
        let Some(parent) = entry.traceparent.as_deref().and_then(|text| text.parse().ok()) else {
            return;
        };
        let kind = entry.admitted.spec.kind.name();
        let accepted_at = SystemTime::now().checked_sub(entry.accepted_at.elapsed()).unwrap_or_else(SystemTime::now);
        let mut span = TraceSpan::begun_at(format!("job {kind}"), SpanKind::Internal, Some(parent), accepted_at);
        span.set_number("quipu.job.id", entry.id.0);
        span.set("quipu.job.kind", kind);
        if let Some(name) = &entry.admitted.spec.name {
            span.set_with("quipu.job.name", || name.clone());
        }
        span.set_number("quipu.job.retries", u64::from(entry.retries));
        span.event("served");
        self.jobs.insert(entry.id, JobSpan { span, attempts: 0 });
    }

    /// Begins the span of a lease, if this attempt is traced.
    pub(super) fn lease(
        &mut self,
        lease: Lease,
        node: &NodeId,
        first_row: u64,
        rows: u64,
        speculative: bool,
    ) -> Option<TraceSpan> {
        let job = self.jobs.get_mut(&lease.job)?;
        job.attempts += 1;
        let traced =
            speculative || job.attempts <= ATTEMPTS_TRACED_FIRST || job.attempts.is_multiple_of(ATTEMPTS_TRACED_EVERY);
        if !traced || !job.span.is_recording() {
            return None;
        }
        let mut span = TraceSpan::within("lease shard", SpanKind::Client, job.span.context());
        span.set_number("quipu.job.id", lease.job.0);
        span.set_number("quipu.shard.id", lease.shard.0);
        span.set_number("quipu.attempt.id", lease.attempt.0);
        span.set("quipu.attempt.speculative", speculative);
        span.set_number("quipu.rows.first", first_row);
        span.set_number("quipu.rows.count", rows);
        span.set_with("quipu.node.id", || node.to_string());
        Some(span)
    }

    /// Begins the span of the commit that records a job's end.
    pub(super) fn conclude(&self, job: JobId) -> TraceSpan {
        commit(1, self.jobs.get(&job).and_then(|job| job.span.context()))
    }

    /// Ends the span of a job that has ended, or waits for a retry.
    pub(super) fn end(&mut self, job: JobId, view: impl FnOnce() -> JobView) {
        let Some(JobSpan { mut span, .. }) = self.jobs.remove(&job) else { return };
        let view = view();
        span.set("quipu.job.state", view.state.name());
        span.set_number("quipu.rows.count", view.rows_done);
        span.set_number("quipu.rows.failed", view.rows_failed);
        span.set_number("quipu.shards.count", view.shards.done);
        span.set_number("quipu.shards.retried", view.shards.retried);
        if let Some(error) = &view.error {
            span.fail(&error.code, &error.message);
        }
    }

    /// Drops the span of a job whose outcome this dispatcher does not know.
    pub(super) fn forget(&mut self, job: JobId) {
        self.jobs.remove(&job);
    }
}
