//! The progress of one job's [`Stage`]s.
//!
//! ```text
//!  index --rows, as found--> arguments --> scan --> the job's shards --all recorded--> merge --files--> commit
//!  (large shared text)      (for each level of windows)                       (groups, sorted rows)
//! ```
//! The job's shards are durable. A stage is not: its outputs depend only on the input or on those shards, so a new
//! leader runs it again and gets the same outputs. The commit is idempotent; [`crate::outputs`] says when it may begin.
//!
//! A lost run is detected when a shard reads it. The stage that made the run then repeats the lost shards, and all
//! later stages wait. Those shards may detect further lost runs. Files that the commit does not find are written again
//! in the same way.

use crate::merge::{MergeStage, PlannedMerge};
use crate::runs::{HeldRun, HeldRuns};
use bytes::Bytes;
use quipu_api::service::{Code, ErrorKind, ServiceError};
use quipu_calc::estimates::estimate_warnings;
use quipu_master_input::assembly::IndexAssembly;
use quipu_master_store::progress::Progress;
use quipu_net::wire::{RunHolder, RunSource, RunSources};
use quipu_scheduler::{CutShard, Done, JobOutcome, JobPlan, RowRange};
use quipu_spec::block::RowError;
use quipu_spec::ids::NodeId;
use quipu_spec::job::ResultEstimates;
use quipu_spec::stage::WindowStep::{Arguments, Scan};
use quipu_spec::stage::{KeyRange, Stage};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub use crate::runs::RUNS_MAX;

/// The number of input bytes in one unit of work of the index stage.
const UNIT_BYTES: u64 = 1 << 20;
/// The size, in units of `UNIT_BYTES`, of the index stage's first shards. They are short, so that the job's regular
/// shards can begin early.
const INITIAL_UNITS: u64 = 32;
/// The maximum size of an index shard, in units of `UNIT_BYTES`. It bounds the shard's output to 2 MB, even if each
/// record has only two bytes.
const UNITS_MAX: u64 = 256;
/// The maximum number of times that one run is recomputed before its job fails.
pub(crate) const LOSSES_MAX: u32 = 8;
/// The maximum number of times that files are rewritten before their job fails.
pub(crate) const REWRITES_MAX: u32 = 3;

/// Returns the bytes that a shard of the index stage covers.
pub fn bytes_of(RowRange { first_row, rows }: RowRange) -> Range<u64> {
    first_row * UNIT_BYTES..(first_row + rows) * UNIT_BYTES
}

/// The shard sizes of the stages of one level of window functions.
#[derive(Clone)]
pub struct WindowPlan {
    pub arguments: JobPlan,
    pub partitions: u64,
}

/// The stage that follows a job's shards.
pub enum FinalStage {
    Merge(Box<PlannedMerge>),
    /// The commit stage, with the list of files to commit. If the job's regular shards wrote those files, it also has
    /// those shards in row order.
    Commit(Bytes, Vec<RowRange>),
}

/// A stage that the caller must give to the scheduler.
pub struct StageStart {
    pub stage: Stage,
    pub plan: JobPlan,
    pub done: Done,
}

/// The output of a shard of a stage.
#[derive(Default)]
pub struct StageOutput {
    pub bytes: Bytes,
    pub made_by: Option<NodeId>,
    pub has_failed_rows: bool,
    pub first_error: Option<RowError>,
}

#[derive(Clone, Copy, PartialEq)]
enum StageProgress {
    Running,
    /// The stage had finished, and repeats the shards whose runs or files are lost.
    Recovering,
    Finished,
}

pub struct StageGraph {
    /// The job's own plan, with the rows that are known so far.
    plan: JobPlan,
    windows: Vec<WindowPlan>,
    worker_commits: bool,
    progress: BTreeMap<Stage, StageProgress>,
    starts: Vec<StageStart>,
    runs: BTreeMap<Stage, HeldRuns>,
    pub index: Option<IndexAssembly>,
    merge: Option<MergeStage>,
    /// The list of files to commit. After the commit, it lists the files as the manifest does.
    file_list: Bytes,
    /// The shards that wrote the files in `file_list`. Empty if the merge stage wrote them.
    writers: Vec<RowRange>,
    rewrites: u32,
    /// For each stage, the error with the lowest row, partition or key range number.
    errors: BTreeMap<Stage, RowError>,
}

/// State transitions. After each transition, the caller must start the stages from [`Self::take_starts`], and pause the
/// stages for which [`Self::is_waiting`] returns true.
impl StageGraph {
    pub fn new(plan: JobPlan, windows: Vec<WindowPlan>, worker_commits: bool) -> Self {
        let (progress, starts, runs, index, merge, file_list, writers, rewrites, errors) = Default::default();
        Self {
            plan,
            windows,
            worker_commits,
            progress,
            starts,
            runs,
            index,
            merge,
            file_list,
            writers,
            rewrites,
            errors,
        }
    }

    pub fn take_starts(&mut self) -> Vec<StageStart> {
        std::mem::take(&mut self.starts)
    }

    pub fn rows_known(&mut self, rows: u64, is_final: bool) {
        (self.plan.rows_known, self.plan.rows_final) =
            (self.plan.rows_known.max(rows), self.plan.rows_final || is_final);
    }

    pub fn begin_index(&mut self, assembly: IndexAssembly) {
        if !self.is_active(Stage::Index) {
            self.start(
                Stage::Index,
                JobPlan { initial_rows: INITIAL_UNITS, ..self.units(assembly.bytes().div_ceil(UNIT_BYTES), UNITS_MAX) },
            );
            self.index = Some(assembly);
        }
    }

    /// Starts the next stage of window functions that the job's shards need, if any.
    pub fn begin_windows(&mut self) {
        let mut stages = (0..self.windows.len() as u8).flat_map(|level| [(level, Arguments), (level, Scan)]);
        let Some((level, step)) = stages.find(|(level, step)| !self.has_runs(Stage::Window(*level, *step))) else {
            return;
        };
        let (window, JobPlan { rows_known, rows_final, .. }) = (&self.windows[usize::from(level)], &self.plan);
        let plan = match step {
            Arguments => JobPlan { rows_known: *rows_known, rows_final: *rows_final, ..window.arguments.clone() },
            Scan => self.units(window.partitions, 1),
        };
        if !self.is_active(Stage::Window(level, step)) {
            self.start(Stage::Window(level, step), plan);
        }
    }

    pub fn begin_final(&mut self, stage: FinalStage) {
        match stage {
            FinalStage::Merge(planned) => {
                let PlannedMerge(merge, runs) = *planned;
                // Disable `fail_fast`: key ranges are not leased in key order, so the scheduler cannot tell which error
                // comes first.
                self.start(
                    Stage::Merge,
                    JobPlan { fail_fast: false, ..self.units(merge.units(), merge.shard_ranges()) },
                );
                self.merge = Some(merge);
                self.runs.insert(Stage::Rows, runs);
                self.progress.insert(Stage::Rows, StageProgress::Finished);
            }
            FinalStage::Commit(file_list, writers) => {
                self.writers = writers;
                // Append a newline, because an input that a worker pulls must not be empty.
                self.file_list = [&file_list[..], b"\n"].concat().into();
                self.start(Stage::Commit, self.units(1, 1));
            }
        }
    }

    /// Adds an output that the scheduler has accepted, for any stage but the index. An error ends the job.
    pub fn add_output(&mut self, stage: Stage, units: RowRange, output: StageOutput) -> Result<(), ServiceError> {
        let StageOutput { bytes, made_by, has_failed_rows, first_error } = output;
        if (self.plan.fail_fast || !stage.reads_rows())
            && let Some(error) = first_error
            && self.errors.get(&stage).is_none_or(|lowest| error.row < lowest.row)
        {
            self.errors.insert(stage, error);
        }
        let runs = self.runs.entry(stage).or_default();
        match (stage, self.progress.get(&stage)) {
            _ if self.errors.contains_key(&stage) => {}
            (_, None | Some(StageProgress::Finished)) => {}
            // Rewritten files keep their names, so the file list stays valid.
            (Stage::Rows, _) if !self.writers.is_empty() => {}
            // A recomputed sorted run is written to the output's storage, so no worker holds it.
            (_, Some(StageProgress::Recovering)) => {
                let holder = if stage == Stage::Rows { None } else { made_by };
                runs.replace(units, &bytes, holder)?;
            }
            (Stage::Merge, _) => self.merge.as_mut().map_or(Ok(()), |merge| merge.add(units, bytes))?,
            (Stage::Commit, _) => self.file_list = bytes,
            _ => runs.add(units, &bytes, made_by, has_failed_rows)?,
        }
        Ok(())
    }

    /// Handles the scheduler's outcome of any stage but the index stage. Returns the job's list of files if this was
    /// the job's last stage. `reason` is why the last attempt failed.
    pub fn end(&mut self, stage: Stage, outcome: JobOutcome, reason: &str) -> Result<Option<Bytes>, ServiceError> {
        self.progress.insert(stage, StageProgress::Finished);
        if let Some(error) = self.errors.remove(&stage) {
            let message = if stage.reads_rows() { failed_row_message(&error) } else { error.message };
            let is_limit = error.code == Code::TooManyGroups.as_str();
            let kind = if is_limit { Code::TooManyGroups.kind() } else { ErrorKind::Evaluation };
            return Err(ServiceError { kind, code: error.code, message, place: None, retry_after_s: None });
        }
        match (stage, outcome) {
            (Stage::Merge, JobOutcome::Succeeded) => match self.merge.take().map(|merge| merge.file_list()) {
                Some(file_list) if self.worker_commits => self.begin_final(FinalStage::Commit(file_list, Vec::new())),
                file_list => return Ok(file_list),
            },
            (Stage::Commit, JobOutcome::Succeeded) => return Ok(Some(self.file_list.clone())),
            (Stage::Rows, JobOutcome::Succeeded) if !self.writers.is_empty() => {
                self.start(Stage::Commit, self.units(1, 1));
            }
            (_, JobOutcome::Succeeded) => self.begin_windows(),
            (_, JobOutcome::Poisoned { attempts, .. }) => {
                let message = format!("{} failed {attempts} times: {reason}", activity(stage));
                return Err(ServiceError::new(Code::PoisonShard, message));
            }
            _ => {
                return Err(ServiceError::new(
                    Code::ResultsDiffer,
                    format!("two workers disagreed while {}", activity(stage)),
                ));
            }
        }
        Ok(None)
    }

    /// Interrupts a stage. Returns false if the stage is not in the scheduler.
    pub fn stop(&mut self, stage: Stage) -> bool {
        match self.progress.get(&stage) {
            Some(StageProgress::Running) => self.progress.remove(&stage),
            Some(StageProgress::Recovering) => self.progress.insert(stage, StageProgress::Finished),
            _ => return false,
        };
        self.errors.remove(&stage);
        if stage == Stage::Index {
            self.index = None;
        }
        true
    }

    /// Recomputes a run that a worker could not read, all other runs on the same worker, and the runs of disconnected
    /// workers. Returns the number of shards that run again, which is 0 for an outdated report. An error ends the job.
    pub fn lose(&mut self, source: &RunSource, is_gone: impl Fn(&NodeId) -> bool) -> Result<usize, ServiceError> {
        let stage = source.stage;
        if !self.has_runs(stage) || self.is_active(stage) {
            return Ok(0);
        }
        let Some(HeldRuns(runs)) = self.runs.get(&stage) else { return Ok(0) };
        let Some(named) = runs.get(&source.run.first_row).filter(|held| held.losses == source.losses) else {
            return Ok(0);
        };
        if named.losses >= LOSSES_MAX {
            let message = format!(
                "intermediate data was lost more than {LOSSES_MAX} times; workers must outlive the job, and worker.spill_dir must be readable"
            );
            return Err(ServiceError::new(Code::PoisonShard, message));
        }
        let is_lost = |held: &&HeldRun| {
            held.units == named.units
                || held.holder.as_ref().is_some_and(|node| held.holder == named.holder || is_gone(node))
        };
        let mut lost = Vec::from_iter(runs.values().filter(is_lost).map(|held| held.units));
        if stage == Stage::Rows
            && let Some(merge) = self.merge.as_ref()
        {
            let unneeded = merge.unneeded(lost.iter().map(|units| units.first_row).collect());
            lost.retain(|units| !unneeded.contains(&units.first_row));
        }
        let made_by = named.holder.clone();
        self.repeat(stage, &lost, made_by.as_ref());
        Ok(lost.len())
    }

    /// Reruns the shards that wrote the files at `positions`, and then the commit stage, which the caller must have
    /// stopped. If the merge stage wrote the files, the caller must restart that stage. An error ends the job.
    pub fn lose_files(&mut self, positions: &[u64], reason: String) -> Result<(), ServiceError> {
        let writer = |row: &u64| self.writers.partition_point(|shard| shard.first_row <= *row).checked_sub(1);
        let numbers = BTreeSet::from_iter(positions.iter().filter_map(writer));
        let lost = Vec::from_iter(numbers.into_iter().map(|number| self.writers[number]));
        if self.rewrites == REWRITES_MAX || (lost.is_empty() && !self.writers.is_empty()) {
            return Err(ServiceError::new(Code::CommitRefused, reason));
        }
        self.rewrites += 1;
        if !lost.is_empty() {
            self.repeat(Stage::Rows, &lost, None);
        }
        Ok(())
    }

    /// Reruns the given shards of a finished stage. `shards` must be in ascending order.
    fn repeat(&mut self, stage: Stage, shards: &[RowRange], made_by: Option<&NodeId>) {
        let (mut done, mut end) = (Done::default(), 0);
        for rows in shards {
            done.ranges.push(RowRange { first_row: end, rows: rows.first_row - end });
            done.cut.push(CutShard { rows: *rows, made_by: made_by.cloned() });
            end = rows.first_row + rows.rows;
        }
        self.progress.insert(stage, StageProgress::Recovering);
        self.starts.push(StageStart { stage, plan: JobPlan { fail_fast: false, ..self.units(end, u64::MAX) }, done });
        // Start any missing window stages. A new leader skips them if the job's regular shards were already done.
        self.begin_windows();
    }

    /// Returns the key ranges that a shard merges on `worker`. Omits the ranges after a range that has failed.
    pub fn key_ranges(&mut self, units: RowRange, worker: &NodeId) -> Option<Vec<KeyRange>> {
        let mut ranges = self.merge.as_mut()?.assign(units, worker)?;
        ranges.retain(|range| self.errors.get(&Stage::Merge).is_none_or(|error| range.number < error.row));
        Some(ranges)
    }

    fn start(&mut self, stage: Stage, plan: JobPlan) {
        self.runs.remove(&stage);
        self.progress.insert(stage, StageProgress::Running);
        self.starts.push(StageStart { stage, plan, done: Done::default() });
    }

    /// Returns the plan of a stage with `count` units of work. It inherits the job's placement and fair-share settings.
    fn units(&self, count: u64, shard_units: u64) -> JobPlan {
        let (initial_rows, shard_rows_max) = (shard_units, shard_units);
        JobPlan {
            granule: 1,
            rows_known: count,
            rows_final: true,
            initial_rows,
            shard_rows_max,
            fail_fast: true,
            ..self.plan.clone()
        }
    }
}

/// Read-only queries of the stages. In these methods, [`Stage::Rows`] also refers to the job's regular shards.
impl StageGraph {
    /// Returns the stages that are in the scheduler.
    pub fn active(&self) -> Vec<Stage> {
        self.progress.keys().copied().filter(|stage| self.is_active(*stage)).collect()
    }

    pub(crate) fn is_active(&self, stage: Stage) -> bool {
        self.progress.get(&stage).is_some_and(|progress| *progress != StageProgress::Finished)
    }

    fn has_runs(&self, stage: Stage) -> bool {
        self.progress.get(&stage).is_some_and(|progress| *progress != StageProgress::Running)
    }

    /// Returns whether a stage must not be leased, because an earlier stage is active. No stage waits for the index
    /// stage.
    pub fn is_waiting(&self, stage: Stage) -> bool {
        self.progress.range(..stage).any(|(earlier, _)| *earlier != Stage::Index && self.is_active(*earlier))
    }

    /// Returns the rows that the merge stage has written, while it is active.
    pub fn merged_rows(&self) -> Option<u64> {
        self.merge.as_ref().map(|merge| merge.groups)
    }

    pub fn file_list(&self) -> &Bytes {
        &self.file_list
    }

    /// Returns the runs that a shard reads, without access tickets. Returns `None` if an earlier stage has not
    /// finished.
    pub fn sources(&self, stage: Stage, units: RowRange, ranges: &[KeyRange]) -> Option<RunSources> {
        let (mut sources, mut numbers) = (RunSources::default(), BTreeMap::new());
        let mut add = |stage: Stage, is_read: &dyn Fn(&HeldRun) -> bool| {
            for held in self.runs.get(&stage).into_iter().flat_map(|runs| runs.0.values()).filter(|held| is_read(held))
            {
                let holder = held.holder.as_ref().map(|node| {
                    *numbers.entry(node).or_insert_with(|| {
                        sources.holders.push(RunHolder { node: node.clone(), access: None });
                        sources.holders.len() as u32 - 1
                    })
                });
                sources.runs.push(RunSource { stage, run: held.run, holder, losses: held.losses });
            }
            self.has_runs(stage).then_some(())
        };
        match stage {
            Stage::Index | Stage::Commit | Stage::Abort => {}
            Stage::Merge => {
                let read = BTreeSet::from_iter(ranges.iter().flat_map(|range| &range.runs));
                add(Stage::Rows, &|held| read.contains(&held.units.first_row))?;
            }
            Stage::Window(level, Scan) => add(Stage::Window(level, Arguments), &|_| true)?,
            Stage::Window(_, Arguments) | Stage::Rows => {
                let overlaps = |own: RowRange| {
                    own.first_row < units.first_row + units.rows && units.first_row < own.first_row + own.rows
                };
                for level in (0..self.windows.len() as u8).filter(|level| Stage::Window(*level, Scan) < stage) {
                    add(Stage::Window(level, Arguments), &|held| held.has_failed_rows && overlaps(held.units))?;
                    add(Stage::Window(level, Scan), &|_| true)?;
                }
            }
        }
        Some(sources)
    }

    /// Describes what an active stage is doing.
    pub fn explain(&self, stage: Stage) -> String {
        let detail = match &self.merge {
            Some(merge) if stage == Stage::Merge => {
                format!(": {} of {} key ranges are done", merge.ranges_done(), merge.ranges.count())
            }
            _ if self.has_runs(stage) => " again, because a worker lost its intermediate data".into(),
            _ => String::new(),
        };
        format!("workers are {}{detail}", activity(stage))
    }
}

fn activity(stage: Stage) -> &'static str {
    match stage {
        Stage::Index => "finding the records of the table",
        Stage::Window(_, Arguments) => "computing the arguments of window functions",
        Stage::Window(_, Scan) => "computing window functions",
        Stage::Rows => "computing shards",
        Stage::Merge => "merging sorted runs",
        Stage::Commit => "committing the files",
        Stage::Abort => "removing the files",
    }
}

/// Returns the error message of a job that failed on a row.
pub fn failed_row_message(error: &RowError) -> String {
    format!("{error}; use --on-error null or skip to continue past such rows")
}

/// Returns an error if a job with a strict commit has anything that would otherwise be a warning: failed rows, or
/// results that are estimates.
pub fn check_strict(progress: &Progress, estimates: &ResultEstimates) -> Result<(), ServiceError> {
    let mut warnings = estimate_warnings(estimates);
    if let Some(first) = progress.errors.first() {
        warnings.push(format!(
            "{} of {} rows failed; first: {first} ({})",
            progress.failed,
            progress.rows(),
            first.code
        ));
    }
    if warnings.is_empty() {
        return Ok(());
    }
    let message = format!("{}; nothing was committed, because --strict makes warnings errors", warnings.join("; "));
    Err(ServiceError::new(Code::CommitRefused, message))
}
