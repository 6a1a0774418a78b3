//! Refuses a job if its client computed the job's totals from data that has changed since.

use crate::lookups::LookupFiles;
use crate::opening::JobOpener;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::totals::bound_total;
use quipu_master_input::dataset::changed_object;
use quipu_spec::job::{JobKind, JobSpec, TableInput};

pub(crate) fn stale_total(total: &str, table: &str) -> ServiceError {
    let message = format!("{table} has changed since {total:.80} was computed from it; submit the job again");
    ServiceError::new(Code::TableChanged, message)
}

impl JobOpener {
    /// Checks that a retried job's stored objects and lookup tables have not changed since its totals were computed;
    /// [`Self::submission`] checks its shared files. Blocks.
    pub fn check_totals(&self, spec: &JobSpec) -> Result<(), ServiceError> {
        let Some(total) = bound_total(spec) else { return Ok(()) };
        if let JobKind::Map { input: TableInput::Dataset(dataset), .. } = &spec.kind {
            let admission = self.admission.get();
            admission.check_parts(&spec.queue.namespace, dataset)?;
            changed_object(&admission.stores, dataset).map_or(Ok(()), |url| Err(stale_total(total, url)))?;
        }
        LookupFiles::changed(self, spec)?.map_or(Ok(()), |path| Err(stale_total(total, path)))
    }
}
