//! Plans a job when it leaves the queue: resolves its shared inputs, and schedules the passes that compute its totals.
//!
//! ```text
//!  queued --resolve--> a total is unbound? --yes--> waiting for the job of that pass --its end--> queued --bind--+
//!                            | no     ^------------------------------------------------------------------------+
//!                            v
//!                          active
//! ```
//! Each step is recorded with the spec so far, so a new leader continues with the same files. The submitted spec is
//! kept too, and a retry starts from it. Each totals pass runs as a separate job, because it may need any kind of stage
//! and may read its rows several times.

use crate::admission::{Admission, AdmittedJob};
use crate::errors::{store_error, unknown_job};
use crate::opening::JobOpener;
use crate::submission::{JobOrigin, new_job, to_json};
use quipu_api::service::{Code, JobState, ServiceError};
use quipu_calc::estimates::estimate_warnings;
use quipu_calc::totals::{TotalsPass, omitted_rows_warning, unbound_total, unmet_warning, with_placeholders};
use quipu_master_store::command::{Command, CommandOutcome, NewJob, PlanStep};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{JobRecord, ResultHead};
use quipu_master_store::sequencer::unix_ms;
use quipu_plan::resolve_shared;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::{Epoch, JobId};
use quipu_spec::job::{JobSpec, WARNING_BYTES_MAX, WARNINGS_MAX};
use std::sync::Arc;

/// Returns whether a job has unresolved sources or unbound totals.
fn needs_planning(spec: &JobSpec, limits: &FormulaLimits) -> bool {
    spec.is_unresolved() || unbound_total(spec, limits).is_some()
}

/// A new job that has passed its checks.
pub struct CheckedJob {
    pub spec: Arc<JobSpec>,
    /// The job's row count, if it is known.
    pub(crate) rows: Option<u64>,
    /// The admitted job; `None` if planning is deferred until the job leaves the queue.
    pub admitted: Option<AdmittedJob>,
}

fn rows(admitted: &AdmittedJob) -> Option<u64> {
    admitted.plan.rows_final.then_some(admitted.plan.rows_known)
}

/// Adds warnings to a job's spec. Fails instead if the job commits with `--strict`, which makes warnings errors.
fn add_warnings(spec: &mut JobSpec, warnings: Vec<String>) -> Result<(), ServiceError> {
    if !warnings.is_empty() && spec.commit.is_some_and(|commit| commit.strict) {
        let message = format!("{}; nothing was committed, because --strict makes warnings errors", warnings.join("; "));
        return Err(ServiceError::new(Code::CommitRefused, message));
    }
    for mut warning in warnings {
        warning.truncate(warning.floor_char_boundary(WARNING_BYTES_MAX));
        if spec.warnings.len() < WARNINGS_MAX && !spec.warnings.contains(&warning) {
            spec.warnings.push(warning);
        }
    }
    Ok(())
}

impl JobOpener {
    /// Checks a new job, or the job of a schedule, as far as that is possible without computing anything. With
    /// `resolves_now`, its shared tables are resolved for its first run, which blocks.
    pub fn check_new(
        &self,
        admission: &Admission,
        spec: &mut JobSpec,
        resolves_now: bool,
    ) -> Result<CheckedJob, ServiceError> {
        admission.complete_new(spec)?;
        // An in-memory store keeps no specs, so planning cannot be deferred. The client must supply the job's totals.
        let (limits, is_stored) = (&admission.limits.formula, self.store.is_durable());
        if spec.is_unresolved() && (resolves_now || !is_stored) {
            let mut sources = spec.sources.clone();
            self.resolve(admission, spec)?;
            sources.iter_mut().for_each(|sources| sources.is_resolved = true);
            spec.sources = sources;
        }
        if !is_stored || !needs_planning(spec, limits) {
            let admitted = admission.admit(spec)?;
            return Ok(CheckedJob {
                spec: Arc::clone(&admitted.spec),
                rows: rows(&admitted),
                admitted: Some(admitted),
            });
        }
        self.store.check_planning().map_err(store_error)?;
        let rows = if spec.is_unresolved() {
            admission.check_unresolved(spec).map(|()| None)?
        } else {
            let admitted = admission.admit(&with_placeholders(spec, limits)?.0)?;
            if spec.uncertainty.until.is_some() { None } else { rows(&admitted) }
        };
        Ok(CheckedJob { spec: Arc::new(spec.clone()), rows, admitted: None })
    }

    /// Replaces the sources of a job by the current versions of their files.
    fn resolve(&self, admission: &Admission, spec: &mut JobSpec) -> Result<(), ServiceError> {
        let warnings = resolve_shared(spec, &admission.table_access(&spec.queue.namespace))?;
        self.note_version(spec, JobOrigin::Client)?;
        add_warnings(spec, warnings)
    }

    /// Admits a stored job, after any planning that it needs. Returns `None` if it now waits for its totals. Blocks.
    pub fn plan(&self, job: JobId, mut spec: JobSpec, epoch: Epoch) -> Result<Option<AdmittedJob>, ServiceError> {
        let admission = self.admission.get();
        let limits = &admission.limits.formula;
        if !needs_planning(&spec, limits) {
            return admission.admit(&spec).map(Some);
        }
        let record = self.store.job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        if spec.is_unresolved() {
            self.resolve(&admission, &mut spec)?;
        }
        // The totals are valid only for these files, so a copy of the planned spec must not resolve its sources again.
        spec.sources = None;
        let computed = record.awaited_totals();
        if let Some(totals) = computed {
            self.bind_totals(&mut spec, totals, limits)?;
        }
        let (admitted, totals) = match TotalsPass::next(&spec, limits)? {
            Some(mut pass) => {
                pass.job.listings.clone_from(&spec.listings);
                (None, Some(self.job_of_pass(pass, &record)?))
            }
            None => (Some(admission.admit(&spec)?), None),
        };
        let step = Command::Plan(Box::new(PlanStep { job, epoch, spec: to_json(&spec)?.into(), totals }));
        let outcomes = self.store.decide_blocking(vec![step]).map_err(store_error)?;
        if outcomes != [CommandOutcome::Done] {
            // The job has ended, or another dispatcher has taken it over.
            return Err(ServiceError::new(Code::Undecided, format!("the plan of job {job} was not recorded")));
        }
        if let Some(totals) = computed {
            self.forget_totals(totals);
        }
        Ok(admitted)
    }

    /// Binds the results of the helper job `totals` as variables in `spec`, or returns that job's error. If that job
    /// was deleted, binds nothing, so that the totals are computed again.
    fn bind_totals(&self, spec: &mut JobSpec, totals: JobId, limits: &FormulaLimits) -> Result<(), ServiceError> {
        let Some(record) = self.store.job(totals).map_err(store_error)? else { return Ok(()) };
        if record.state != JobState::Succeeded
            && let Some(error) = record.error
        {
            return Err(error.into());
        }
        let Some(pass) = TotalsPass::next(spec, limits)? else { return Ok(()) };
        let output = match self.store.result(totals).map_err(store_error)? {
            Some(ResultHead::Document(output)) => output,
            Some(_) => return Err(ServiceError::new(Code::TooManyVariables, "the totals of the job are too large")),
            None => return Ok(()),
        };
        pass.bind(spec, &output, limits)?;
        add_warnings(spec, Vec::from_iter(omitted_rows_warning(&pass.job, &output)))?;
        add_warnings(spec, Vec::from_iter(unmet_warning(spec)))?;
        add_warnings(spec, estimate_warnings(&record.estimates.unwrap_or_default()))
    }

    /// Builds the helper job that computes one pass of totals. It reads the same file versions as `owner`, and runs
    /// under the deadline and concurrency limits of `owner`.
    fn job_of_pass(&self, pass: TotalsPass, owner: &JobRecord) -> Result<NewJob, ServiceError> {
        let mut spec = JobSpec { deadline_ms: None, ..pass.job };
        (spec.queue.priority, spec.queue.retries) = (owner.fixed.priority, owner.fixed.retries_max);
        let rows = rows(&self.admission.get().admit(&spec)?);
        let mut new = new_job(&spec, spec.symbols.definitions.len(), rows, unix_ms(), 1)?;
        (new.owner, new.opened_by) = (owner.owner, owner.opened_by);
        new.facts.traceparent.clone_from(&owner.fixed.traceparent);
        Ok(new)
    }

    /// Deletes the helper job of a finished totals pass. Errors are ignored, because the job then expires like any
    /// other.
    fn forget_totals(&self, job: JobId) {
        if self.store.decide_blocking(vec![Command::Forget { job }]).is_ok_and(|done| done == [CommandOutcome::Done]) {
            self.remove_results(job);
        }
    }
}
