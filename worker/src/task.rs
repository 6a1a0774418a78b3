//! The work of an executor: one attempt at one shard.

use crate::exchange::spilled_input::SpilledInput;
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::program::{
    CompileError, Fingerprints, JobProgram, ProgramInput, ProgramOutput, RunControl, RunError, SharedThreshold,
};
use quipu_calc::reduce::RunIndex;
use quipu_calc::table::dataset::ScannedInput;
use quipu_net::wire::{FileRange, Lease, OutputProof, RunBytes, RunSource, RunSources};
use quipu_spec::dataset::DatasetSink;
use quipu_spec::error::Code;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::evaluation::{EvalTier, TierChoice};
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, JobSpec, TableSchema};
use quipu_spec::stage::{KeyRange, Stage};
use quipu_spec::storage::StorageFault;
use quipu_spec::trace::{TraceParent, trace_id_of};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

#[derive(Debug)]
pub struct JobSink {
    pub dataset: DatasetSink,
    pub watch: quipu_dataset::RunWatch,
    pub enums: quipu_dataset::EnumColumns,
}

#[derive(Debug)]
pub struct OpenJob {
    pub id: JobId,
    pub spec: Arc<JobSpec>,
    /// W3C trace context of the client's command.
    pub traceparent: Option<String>,
    /// Whether the job only verifies an earlier job. It must then not write, because the dataset may have been replaced
    /// since. Its shards end where the recorded ones do, whichever release has cut those.
    pub is_recheck: bool,
    pub fingerprints: Fingerprints,
    pub limits: FormulaLimits,
    tier: TierChoice,
    /// The partial that each shard starts from, in the second and later passes over the rows.
    start: OnceLock<Bytes>,
    /// The destination of the job's rows, if they do not go to the master. Set before its first shard.
    pub sink: OnceLock<JobSink>,
    /// The scan of the job's table, if a master in this process shares one. Set before its first shard.
    pub scan: OnceLock<ScannedInput>,
    /// Whether this worker has already checked that the output dataset allows the job's commit.
    pub sink_checked: Mutex<bool>,
    /// A cache of run indexes, keyed by checksum, with their total size in bytes. Every shard of the job needs these
    /// indexes.
    pub run_indexes: Mutex<(HashMap<u64, Arc<RunIndex>>, usize)>,
    pub threshold: SharedThreshold,
    program: OnceLock<Result<JobProgram, CompileError>>,
}

impl OpenJob {
    pub fn new(
        id: JobId,
        spec: Arc<JobSpec>,
        limits: FormulaLimits,
        tier: TierChoice,
        traceparent: Option<String>,
    ) -> Self {
        Self {
            id,
            spec,
            traceparent,
            is_recheck: false,
            limits,
            tier,
            start: OnceLock::new(),
            sink: OnceLock::new(),
            scan: OnceLock::new(),
            sink_checked: Mutex::new(false),
            run_indexes: Mutex::default(),
            threshold: SharedThreshold::default(),
            program: OnceLock::new(),
            fingerprints: Fingerprints::default(),
        }
    }

    /// Sets the partial that each shard starts from, for a second or later pass over the job's rows. Call this before
    /// the first shard runs.
    pub fn begin_pass(&self, start: &Bytes) {
        self.start.get_or_init(|| start.clone());
    }

    /// Returns the schema of the job's table.
    pub fn schema(&self) -> Result<&TableSchema, RunError> {
        match &self.spec.kind {
            JobKind::Map { schema, .. } => Ok(schema),
            _ => Err(RunError::Input("a file came for a job without a table".into())),
        }
    }

    pub fn trace_id(&self) -> String {
        trace_id_of(self.traceparent.as_deref())
    }

    /// Returns the compiled job; the first executor that needs it compiles it. The master has checked the spec, so an
    /// error means that master and worker have different versions or limits.
    pub fn program(&self) -> Result<&JobProgram, CompileError> {
        self.program
            .get_or_init(|| {
                let mut spec = self.spec.shard_spec();
                if self.spec.sorts_rows() {
                    // A shard drops the rows beyond the limit in the same way, whichever process sorts them.
                    spec.to_mut().client_limit = self.spec.limit;
                }
                let program = JobProgram::compile(&spec, &self.limits, self.tier)?;
                self.start.get().into_iter().try_fold(program, |program, start| program.in_pass(start))
            })
            .as_ref()
            .map_err(Clone::clone)
    }

    /// Compiles a variant of the job that processes only the rows before `end_row`.
    pub(crate) fn program_before(&self, end_row: u64) -> Result<JobProgram, CompileError> {
        let spec = JobSpec { end_row: Some(end_row), ..self.spec.shard_spec().into_owned() };
        JobProgram::compile(&spec, &self.limits, self.tier)
    }
}

#[derive(Clone, Debug)]
pub enum TaskInput {
    Here(ProgramInput),
    /// Pulled bytes in a file, which the executor maps.
    Spilled(Arc<SpilledInput>),
    /// A range of a file, which the executor opens because that may block.
    File(FileRange),
    /// A shard of the index stage.
    Unindexed(FileRange),
    /// A shard of the merge stage.
    Groups(Vec<KeyRange>),
}

#[derive(Clone, Debug)]
pub struct ShardTask {
    pub lease: Lease,
    pub job: Arc<OpenJob>,
    pub first_row: u64,
    pub rows: u64,
    pub input: TaskInput,
    pub runs: RunSources,
    /// The job's lookup tables that have arrived. The task waits for the rest.
    pub lookups: Vec<Arc<LoadedLookup>>,
    /// The tracing span of the lease, if the attempt is traced.
    pub trace: Option<TraceParent>,
    /// The storage on which the attempt may write its job's output.
    pub proof: Option<Box<OutputProof>>,
    pub control: Arc<RunControl>,
    pub run_bytes: Arc<RunByteCounter>,
}

/// Counts the bytes of runs that one attempt reads and writes. The attempt's threads share the counter.
#[derive(Debug, Default)]
pub struct RunByteCounter(Mutex<RunBytes>);

impl RunByteCounter {
    pub(crate) fn add(&self, more: RunBytes) {
        self.0.lock().add(more);
    }

    pub(crate) fn total(&self) -> RunBytes {
        *self.0.lock()
    }
}

impl ShardTask {
    /// Returns whether the task has all the lookup tables that it needs.
    pub(crate) fn has_lookups(&self) -> bool {
        !Stage::from_id(self.lease.job).is_none_or(Stage::reads_rows)
            || self.lookups.len() == self.job.spec.lookups.len()
    }
}

/// Returns the output of a shard that evaluates no row.
pub(crate) fn output_without_rows(bytes: Bytes) -> ProgramOutput {
    let tier = EvalTier::default();
    ProgramOutput { tier, rows: 0, failed: 0, errors: Vec::new(), bytes, charge: None, rows_left: 0 }
}

/// Why an attempt has no output.
#[derive(Debug)]
pub struct AttemptFailure {
    /// A message for users and logs.
    pub reason: String,
    /// The error code, if every attempt would fail in the same way.
    pub code: Option<Code>,
    /// A lost run that must be recomputed before this shard can succeed.
    pub lost: Option<Box<RunSource>>,
    /// The fault in this worker's shared storage, if that caused the failure.
    pub fault: Option<Box<StorageFault>>,
    /// The positions of missing files that must be written again before the commit.
    pub missing_files: Option<Vec<u64>>,
}

impl AttemptFailure {
    pub fn new(reason: String, code: Option<Code>) -> Self {
        Self { reason, code, lost: None, fault: None, missing_files: None }
    }

    pub(crate) fn lost(source: &RunSource) -> Self {
        Self { lost: Some(Box::new(*source)), ..Self::new("a run that it reads is lost".into(), None) }
    }

    pub(crate) fn storage(fault: StorageFault) -> Self {
        Self { fault: Some(Box::new(fault)), ..Self::new("its shared storage cannot be used".into(), None) }
    }
}

impl From<RunError> for AttemptFailure {
    fn from(error: RunError) -> Self {
        Self::new(error.to_string(), error.code())
    }
}
