//! Recognises the jobs whose stored rows are not final, because their client sorts or limits them.

use crate::service::{JobService, JobView, ServiceError};
use quipu_spec::job::{JobSpec, ResultFormat};

/// Returns whether the view is that of a job whose rows a client can sort or limit. A verification has the spec of the
/// job that it verifies, but no rows.
fn has_selectable_rows(view: &JobView) -> bool {
    view.kind != "eval" && matches!(view.format, ResultFormat::Csv | ResultFormat::Ndjson | ResultFormat::Arrow)
}

/// Returns the spec of a job if its client sorts or limits the rows.
///
/// # Errors
/// The job's detail cannot be read.
pub async fn selecting_spec(service: &dyn JobService, view: &JobView) -> Result<Option<JobSpec>, ServiceError> {
    if !has_selectable_rows(view) {
        return Ok(None);
    }
    let spec = service.job_detail(view.id).await?.spec;
    Ok(spec.client_selects_rows().then_some(spec))
}

/// Returns a warning for readers of a job's stored result, if its client sorts or limits the rows.
pub fn warning(view: &JobView, spec: &JobSpec) -> Option<String> {
    (has_selectable_rows(view) && spec.client_selects_rows()).then(|| {
        format!(
            "the stored rows are not sorted or limited, and may be in an internal format, because the job's client does \
             that; `quipu job result {}` gives its output",
            view.id
        )
    })
}

/// Like [`warning`], but reads the spec from `service`.
///
/// # Errors
/// The job's detail cannot be read.
pub async fn read_warning(service: &dyn JobService, view: &JobView) -> Result<Option<String>, ServiceError> {
    Ok(selecting_spec(service, view).await?.and_then(|spec| warning(view, &spec)))
}
