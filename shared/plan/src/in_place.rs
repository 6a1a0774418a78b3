//! Decides whether a cluster can read a client's files in place, although the client has not said that they are shared.
//!
//! The same path may refer to different files on different machines, so a probe job reads the table's first row. The
//! master then records the size and modification time of each file, and leases the job only to a worker that sees the
//! same size and time.

use crate::{OpenTable, Planner};
use quipu_api::driver::collect_results;
use quipu_api::service::SubmitRequest;
use quipu_calc::table::TableFile;
use quipu_spec::error::ServiceError;
use quipu_spec::job::{JobKind, JobSpec, OnError, QueueOptions, Reduction, TableInput};
use std::fs::File;
use std::path::Path;

/// The minimum size of a table for which a probe job tests reading in place. Uploading a smaller table is faster than
/// running the probe.
const PROBED_BYTES_MIN: u64 = 1 << 20;
/// How long the probe may wait for a worker.
const PROBE_DEADLINE_MS: u64 = 3_000;

impl Planner {
    /// Returns whether the master and a worker see the same files as this process. Returns false after any error.
    pub(crate) async fn proves_in_place(&self, table: &OpenTable, spec: &JobSpec) -> bool {
        let mut input = table.input();
        if !self.is_remote
            || table.shared
            || table.has_copies()
            || input.shared_files_mut().len() != table.parts().len()
        {
            return false;
        }
        let paths = Vec::from_iter(input.shared_files_mut().into_iter().map(|(path, _)| path.to_owned()));
        let bytes: u64 = paths.iter().filter_map(|path| Path::new(path).metadata().ok()).map(|file| file.len()).sum();
        if bytes < PROBED_BYTES_MIN {
            return false;
        }
        let Ok(storage) = self.service.storage(self.namespace(spec).as_ref()).await else { return false };
        let is_allowed = |path: &String| storage.shared_paths.iter().any(|shared| Path::new(path).starts_with(shared));
        if !paths.iter().all(is_allowed) {
            return false;
        }
        let is_proved = match self.probe(table, spec).await {
            Ok(JobKind::Map { input, .. }) => has_local_versions(input),
            _ => false,
        };
        let outcome =
            if is_proved { "read in place" } else { "uploaded: no worker has confirmed that it sees the same files" };
        self.opener.observer.note(&format!("note: {} is {outcome}", table.name));
        is_proved
    }

    /// Runs the probe job, and returns its [`JobKind`] as the master has stored it, with file versions.
    async fn probe(&self, table: &OpenTable, owner: &JobSpec) -> Result<JobKind, ServiceError> {
        let (schema, input) = (table.schema.clone(), table.input());
        let QueueOptions { namespace, priority, .. } = owner.queue.clone();
        let spec = JobSpec {
            name: Some("probe of shared files".into()),
            reductions: vec![Reduction::Count],
            end_row: Some(1),
            on_error: OnError::Skip,
            deadline_ms: Some(PROBE_DEADLINE_MS),
            queue: QueueOptions { namespace, priority, retention_ms: Some(60_000), ..QueueOptions::default() },
            ..JobSpec::new(JobKind::Map {
                formula: String::new(),
                condition: None,
                name: "result".into(),
                schema,
                input,
            })
        };
        let request = SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None };
        let job = self.service.submit(request).await?.id;
        let ended = collect_results(&*self.service, job, |_| Ok::<_, ServiceError>(())).await;
        let detail = self.service.job_detail(job).await;
        // Ignore a failure to delete the probe job, because the job expires soon anyway.
        let _ = self.service.forget(job).await;
        ended.and(detail).map(|detail| detail.spec.kind)
    }
}

fn has_local_versions(mut input: TableInput) -> bool {
    input.shared_files_mut().into_iter().all(|(path, version)| {
        let file = File::open(path).ok().and_then(|file| TableFile::new(String::new(), file, None).ok());
        file.is_some_and(|file| Some(file.version()) == *version)
    })
}
