//! Runs the jobs that compute the totals in a job's formulas, such as `sum(qty)` in `qty / sum(qty)`.
//!
//! The job names the versions of the shared files that its totals have read, and the master refuses it if one has changed.

use super::collect_results;
use crate::service::{Code, JobService, ServiceError, StatusService, SubmitRequest};
use quipu_calc::table::TableFile;
use quipu_calc::totals::TotalsPass;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::JobId;
use quipu_spec::job::{FileVersion, JobKind, JobSpec};
use std::fs::File;
use std::path::{Path, PathBuf};

/// Returns `spec` with its totals bound, once the jobs that compute them have ended.
pub async fn bind_totals(service: &dyn JobService, mut spec: JobSpec) -> Result<JobSpec, ServiceError> {
    let run = |spec| async move {
        let request = SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None };
        let job = service.submit(request).await?.id;
        Ok::<_, ServiceError>((job, collect_results(service, job, |_| Ok::<_, ServiceError>(())).await?))
    };
    // The cluster applies its own limits to each job.
    bind_totals_with(service, &mut spec, &FormulaLimits::CEILING, run).await?;
    Ok(spec)
}

/// Binds the totals of `spec`. `run` runs each job that computes some of them, and returns its id and its output.
pub async fn bind_totals_with<E: From<ServiceError>, F: Future<Output = Result<(JobId, Vec<u8>), E>>>(
    service: &dyn StatusService,
    spec: &mut JobSpec,
    limits: &FormulaLimits,
    mut run: impl FnMut(JobSpec) -> F,
) -> Result<(), E> {
    while let Some(pass) = TotalsPass::next(spec, limits).map_err(ServiceError::from)? {
        pin_local_files(spec).await;
        let (job, output) = run(pass.job.clone()).await?;
        pin_files_of(service, job, spec).await?;
        pass.bind(spec, &output, limits).map_err(ServiceError::from)?;
    }
    Ok(())
}

/// Pins each shared file that has no version to the version that this process sees. Call this before the job that
/// computes a total, because an embedded master cannot report afterwards which versions that job has read.
pub(super) async fn pin_local_files(spec: &mut JobSpec) {
    let JobKind::Map { input, .. } = &mut spec.kind else { return };
    let mut files = input.shared_files_mut();
    files.retain(|(_, version)| version.is_none());
    if files.is_empty() {
        return;
    }
    let paths = Vec::from_iter(files.iter().map(|(path, _)| PathBuf::from(path)));
    let read = move || Vec::from_iter(paths.iter().map(|path| local_version(path)));
    // A master runs workbooks too, and a hung mount must not block the threads of its runtime.
    let versions = match tokio::runtime::Handle::try_current() {
        Ok(runtime) => runtime.spawn_blocking(read).await.unwrap_or_default(),
        Err(_) => read(),
    };
    for ((_, version), current) in files.into_iter().zip(versions) {
        *version = current;
    }
}

fn local_version(path: &Path) -> Option<FileVersion> {
    if !path.is_file() {
        return None;
    }
    Some(TableFile::new(String::new(), File::open(path).ok()?, None).ok()?.version())
}

/// Pins the shared files of `spec` to the versions that the job `total` has read, if the master has kept its spec.
pub(super) async fn pin_files_of(
    service: &dyn StatusService,
    total: JobId,
    spec: &mut JobSpec,
) -> Result<(), ServiceError> {
    let JobKind::Map { input, .. } = &mut spec.kind else { return Ok(()) };
    if input.shared_files_mut().is_empty() {
        return Ok(());
    }
    match service.job_detail(total).await.map(|detail| detail.spec.kind) {
        Ok(JobKind::Map { input: pinned, .. }) => *input = pinned,
        Err(error) if !matches!(error.known_code(), Some(Code::UnknownJob | Code::BadSpec)) => return Err(error),
        _ => {}
    }
    Ok(())
}
