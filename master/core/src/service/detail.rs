//! Builds the detailed views of jobs, attempts and the cluster.

use super::MasterService;
use quipu_api::detail::{
    AttemptList, ClusterView, FORMULAS_REPORTED_MAX, FormulaPlanView, JobDetail, JobTally, NODES_REPORTED_MAX,
    NodeAttempt, PausedView, RUNNING_REPORTED_MAX, RunningJob, ShardMap, StateCounts, StorageView,
};
use quipu_api::service::{ClusterService as _, JobState, JobView, ServiceError, StagedProgress};
use quipu_calc::estimates::estimate_warnings;
use quipu_calc::program::{JobProgram, lost_metadata};
use quipu_calc::totals::with_placeholders;
use quipu_master_jobs::errors::{store_error, unknown_job};
use quipu_master_jobs::view::view_of;
use quipu_master_stages::figures::JobFigures;
use quipu_master_store::ledger::StoredKind;
use quipu_master_store::reads::Reads;
use quipu_master_store::sequencer::unix_ms;
use quipu_plan::select_advisory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::access::Namespace;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::ids::{JobId, NodeId};
use quipu_spec::job::{JobKind, JobSpec};
use std::collections::BTreeMap;

const NODE_ATTEMPTS_MAX: usize = 50;

impl MasterService {
    /// Compiles a job. Returns its program, or `None` if the spec no longer compiles, and the warnings of both the
    /// client and the compiler.
    pub(super) fn review(&self, spec: &JobSpec) -> (Option<JobProgram>, Vec<String>) {
        let limits = &self.opener.admission.get().limits.formula;
        let (spec, passes) = with_placeholders(spec, limits).unwrap_or_else(|_| (spec.clone(), Vec::new()));
        let compile = |spec: &JobSpec| JobProgram::compile(spec, limits, TierChoice::Auto).ok();
        let (program, passes) = (compile(&spec), Vec::from_iter(passes.iter().filter_map(|pass| compile(&pass.job))));
        let notes = passes.iter().chain(&program).flat_map(JobProgram::notes);
        let notes = notes.chain(select_advisory(&spec).map(String::from));
        let mut warnings = spec.warnings.clone();
        for warning in notes.chain(lost_metadata(&spec, spec.cell_format(), limits)) {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        (program, warnings)
    }

    pub(super) fn detail_of(&self, view: &JobView) -> Result<JobDetail, ServiceError> {
        let mut spec = self.spec(view.id)?;
        spec.listings.clear();
        let (program, mut warnings) = self.review(&spec);
        let form = program.as_ref().and_then(describe_formula);
        warnings.extend(estimate_warnings(&view.estimates));
        warnings.extend(quipu_api::client_rows::warning(view, &spec));
        let formulas = match &mut spec.kind {
            JobKind::Eval { formulas } => {
                let count = formulas.len() as u64;
                formulas.truncate(FORMULAS_REPORTED_MAX);
                count
            }
            _ => 1,
        };
        Ok(JobDetail { spec, formulas, form, warnings })
    }

    pub(super) fn shard_map(&self, job: JobId) -> Result<ShardMap, ServiceError> {
        if let Some(entry) = self.jobs.get(job) {
            let view = entry.view();
            let ranges = entry.recorded().progress.ranges.clone();
            // While the length of the input is unknown, the map ends with the last shard.
            let known = ranges.last().map_or(0, |&(_, end)| end).max(view.rows_done);
            let mut map = ShardMap::new(view.rows_total.unwrap_or(known), entry.admitted.plan.granule);
            self.jobs.attempts.fill(job, &mut map, Some(&ranges));
            return Ok(map);
        }
        let record = self.opener.store.job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        let rows = record.rows_total.unwrap_or(record.rows_done);
        let plan = self.spec(job).ok().and_then(|spec| self.admission().plan_of(&spec));
        let granule = plan.map_or(BLOCK_ROWS, |plan| plan.granule);
        let mut map = ShardMap::new(rows, granule);
        let whole = [(0, rows)];
        let done: Option<&[(u64, u64)]> = match record.state {
            _ if view_of(job, &record).has_results() => Some(&whole),
            state if !state.is_final() => Some(&[]),
            _ => None,
        };
        if !self.jobs.attempts.fill(job, &mut map, done) {
            map.cells.clear();
        }
        Ok(map)
    }

    pub(super) fn cluster_view(&self) -> ClusterView {
        let mut nodes = self.nodes.all();
        let nodes_total = nodes.len() as u64;
        if nodes.len() > NODES_REPORTED_MAX {
            nodes.sort_by_key(|node| node.state.is_gone());
            nodes.truncate(NODES_REPORTED_MAX);
            nodes.sort_by(|a, b| a.id.cmp(&b.id));
        }
        let (jobs, jobs_running) = running(self.jobs.active().into_iter().map(|entry| entry.view()));
        let jobs_pending = self.jobs.index(|index| index.pending_count()) as u64;
        let (paused, storage, warnings) = (self.paused(None), self.storage(), self.warnings());
        let storage_faults = self.nodes.storage_faults();
        ClusterView { nodes, nodes_total, jobs, jobs_running, jobs_pending, paused, storage, warnings, storage_faults }
    }

    fn paused(&self, wanted: Option<&Namespace>) -> PausedView {
        self.jobs.index(|index| {
            let (namespaces, queue) = index.pauses();
            let namespaces = namespaces.iter().filter(|name| wanted.is_none_or(|wanted| wanted == *name));
            PausedView { queue, namespaces: namespaces.cloned().collect(), jobs: index.paused_count(wanted) }
        })
    }

    pub(super) fn tally(&self, wanted: Option<&Namespace>) -> JobTally {
        let counts = self.jobs.counts().into_iter().filter(|(name, _)| wanted.is_none_or(|wanted| wanted == name));
        let counts = counts.map(|(name, counts)| {
            let mut reported = StateCounts::default();
            JobState::ALL.into_iter().for_each(|state| *reported.count_mut(state) = counts.states[state as usize]);
            (name, reported)
        });
        JobTally { paused: self.paused(wanted), ..JobTally::new(counts.collect()) }
    }

    /// Returns the storage totals over all namespaces.
    fn storage(&self) -> StorageView {
        let ledger = &self.opener.ledger;
        let space = ledger.disk().space();
        let stored = ledger.stored();
        let sum = |kind: StoredKind| stored.iter().map(|(_, bytes)| bytes[kind as usize]).sum();
        StorageView {
            disk_free_bytes: space.map(|space| space.free_bytes),
            disk_free_min_bytes: space.map(|space| space.free_min_bytes),
            result_bytes: sum(StoredKind::Results),
            upload_bytes: sum(StoredKind::Uploads),
            jobs_held: self.jobs.running().jobs_held,
        }
    }

    pub(super) fn attempts_of(&self, job: JobId) -> Result<AttemptList, ServiceError> {
        self.view(job)?;
        Ok(self.jobs.attempts.for_job(job, unix_ms()))
    }

    /// Returns the progress of an inactive job, if this leader has run any of its stages.
    pub(super) fn staged_progress(&self, job: JobId) -> Option<StagedProgress> {
        self.jobs.attempts.figures(job, JobFigures::progress).flatten()
    }

    pub(super) fn attempts_on(&self, node: &NodeId) -> Vec<NodeAttempt> {
        self.jobs.attempts.on_node(node, NODE_ATTEMPTS_MAX)
    }
}

/// Returns the running jobs among `views`, and their total number. The cap of [`RUNNING_REPORTED_MAX`] applies per
/// namespace, since a watcher may see only one namespace.
fn running(views: impl Iterator<Item = JobView>) -> (Vec<RunningJob>, u64) {
    let (mut jobs, mut count) = (Vec::new(), 0);
    let mut reported: BTreeMap<Namespace, usize> = BTreeMap::new();
    for view in views.filter(|view| view.state == JobState::Running) {
        count += 1;
        let reported = reported.entry(view.namespace.clone()).or_default();
        if *reported < RUNNING_REPORTED_MAX {
            *reported += 1;
            let rows_per_s = view.rows_done as f64 * 1000.0 / view.elapsed_ms.max(1) as f64;
            jobs.push(RunningJob { view, rows_per_s });
        }
    }
    (jobs, count)
}

/// Describes how a job's only formula is evaluated. Returns `None` if the job has several formulas.
fn describe_formula(program: &JobProgram) -> Option<FormulaPlanView> {
    let (description, columns) = program.facts()?;
    Some(FormulaPlanView {
        value_type: description.result_type.map(|ty| ty.name().to_owned()),
        cost_ns: description.cost_ns,
        columns: columns.iter().map(|(name, ty)| format!("{name}: {}", ty.name())).collect(),
        lines: description.instructions.unwrap_or_default(),
        because: description.because,
    })
}

#[cfg(test)]
mod tests {
    use super::{JobState, JobView, RUNNING_REPORTED_MAX, describe_formula, running};
    use quipu_calc::program::JobProgram;
    use quipu_spec::evaluation::TierChoice;
    use quipu_spec::ids::JobId;
    use quipu_spec::job::JobSpec;

    #[test]
    fn list_of_running_jobs_is_capped_per_namespace() {
        let mut spec: JobSpec = serde_json::from_str("{\"kind\":{\"eval\":{\"formulas\":[]}}}").unwrap();
        let mut job = |id, namespace: &str| {
            spec.queue.namespace = namespace.parse().unwrap();
            JobView { state: JobState::Running, ..JobView::queued(JobId(id), &spec, 0) }
        };
        let mut jobs: Vec<JobView> = (0..500).map(|id| job(id, "many")).collect();
        jobs.push(job(500, "one"));
        let (reported, count) = running(jobs.into_iter());
        assert_eq!((reported.len(), count), (RUNNING_REPORTED_MAX + 1, 501));
        assert_eq!(reported.last().map(|job| job.view.id), Some(JobId(500)));
    }

    fn describe(kind: &str) -> Option<quipu_api::detail::FormulaPlanView> {
        let spec: JobSpec = serde_json::from_str(&format!("{{\"kind\":{kind}}}")).unwrap();
        describe_formula(&JobProgram::compile(&spec, &Default::default(), TierChoice::Auto).ok()?)
    }

    #[test]
    fn formula_description_lists_the_compiled_instructions() {
        let axes = r#"[{"name":"unused","values":{"list":[{"int":1}]}},
            {"name":"x","values":{"int_range":{"start":0,"stop":9,"step":1}}}]"#;
        let description = describe(&format!(r#"{{"sweep":{{"formula":"x * 2","name":"r","axes":{axes}}}}}"#)).unwrap();
        assert_eq!(description.value_type.as_deref(), Some("int"));
        assert_eq!(description.columns, ["x: int"]);
        assert!(description.lines.iter().any(|line| line.contains("column 0")), "{:?}", description.lines);
        assert!(description.cost_ns > 0.0 && description.because.is_none());
    }

    #[test]
    fn formula_description_says_why_a_formula_is_not_compiled() {
        let description = describe(r#"{"eval":{"formulas":["len((1, 2))"]}}"#).unwrap();
        assert_eq!(description.value_type.as_deref(), Some("int"));
        assert!(description.lines.is_empty() && description.because.is_some());
        assert!(describe(r#"{"eval":{"formulas":["1","2"]}}"#).is_none());
    }
}
