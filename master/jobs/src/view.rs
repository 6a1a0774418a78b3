//! Converts a job's stored record to the view that clients see.

use quipu_api::service::{JobView, ShardCounts};
use quipu_master_store::progress::Progress;
use quipu_master_store::record::JobRecord;
use quipu_master_store::sequencer::unix_ms;
use quipu_spec::ids::JobId;

/// Returns the view of a job's record. Fields that only a running job has are empty.
pub fn view_of(id: JobId, record: &JobRecord) -> JobView {
    let facts = &record.fixed;
    let verified = record.verified.unwrap_or_default();
    let until_ms = record.ended_at_ms.unwrap_or_else(unix_ms);
    JobView {
        id,
        kind: facts.kind.clone(),
        name: facts.name.clone(),
        namespace: facts.namespace.clone(),
        format: facts.format,
        state: record.state,
        submitted_at_ms: facts.submitted_at_ms,
        elapsed_ms: until_ms.saturating_sub(facts.submitted_at_ms),
        rows_total: record.rows_total,
        rows_estimate: None,
        rows_done: record.rows_done,
        rows_failed: record.rows_failed,
        row_errors: record.row_errors.clone(),
        shards: ShardCounts {
            done: record.shards_done,
            verified: verified.shards,
            verified_alone: verified.alone,
            ..ShardCounts::default()
        },
        error: record.error.clone().map(Into::into),
        traceparent: facts.traceparent.clone(),
        labels: facts.labels.clone(),
        priority: facts.priority,
        paused: record.paused && !record.state.is_final(),
        after: facts.after.clone(),
        not_before_ms: record.not_before_ms,
        ended_at_ms: record.ended_at_ms,
        retries: record.retries,
        retry_of: facts.retry_of,
        schedule: facts.schedule,
        owner: record.owner,
        warnings: Vec::new(),
        estimates: record.estimates.clone().unwrap_or_default(),
        progress: None,
    }
}

/// Returns the view of an unfinished job. Its record gets the counts of rows and shards only when it ends, so they come
/// from `progress`.
pub fn view_with_progress(id: JobId, record: &JobRecord, progress: &Progress) -> JobView {
    let mut view = view_of(id, record);
    (view.rows_done, view.shards.done) = (progress.rows(), progress.shards);
    (view.rows_failed, view.row_errors) = (progress.failed, progress.errors.clone());
    view
}
