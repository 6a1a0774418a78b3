//! A seeded simulation of the stage graph with the real scheduler. The job has nested window functions, a sort and a
//! commit, and meanwhile workers die, lose their runs, and the leader changes. The job may be cancelled at any step,
//! and workers may execute leases long after they have lost them.

use crate::graph::{FinalStage, LOSSES_MAX, REWRITES_MAX, StageGraph, StageOutput, WindowPlan};
use crate::merge::MergeInput;
use crate::outputs::{AbortOutcome, DirectOutputs, Grant, HeldEnd, OutputEffect};
use bytes::Bytes;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::reduce::{row_file, write_entry};
use quipu_master_store::record::OutputState;
use quipu_net::wire::{Lease, RunSource, RunSources};
use quipu_scheduler::{
    Done, Effect, JobOutcome, JobPlan, RowRange, Scheduler, SchedulerConfig, SchedulerEvent, WorkerFacts,
};
use quipu_spec::block::RowError;
use quipu_spec::dataset::{DatasetFile, ShardFiles};
use quipu_spec::ids::{Epoch, JobId, NodeId, WorkerId};
use quipu_spec::stage::WindowStep::{Arguments, Scan};
use quipu_spec::stage::{KeyRange, Stage, StageRun};
use rand::prelude::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::LazyLock;

const JOB: JobId = JobId(1);
const ROWS: u64 = 24;
const KEYS_PER_ROW: u64 = 400;
const PARTITIONS: u64 = 3;
const LEVELS: u8 = 2;

fn plan() -> JobPlan {
    JobPlan {
        granule: 1,
        rows_known: ROWS,
        rows_final: true,
        initial_rows: 2,
        shard_rows_max: 5,
        time_factor: 1,
        prefetches: false,
        straggler_min_ms: 0,
        fail_fast: true,
        deadline_at: None,
        up_to_row: u64::MAX,
        priority: 0,
        is_paused: false,
        affinity: 0,
        data_zone: None,
        group: "default".into(),
        verification: Default::default(),
    }
}

fn node(worker: WorkerId) -> NodeId {
    format!("w{worker}").try_into().unwrap()
}

fn span(units: RowRange) -> Range<u64> {
    units.first_row..units.first_row + units.rows
}

/// Returns the keys of these rows, in ascending order.
fn keys(units: RowRange) -> &'static [[u8; 8]] {
    static ALL: LazyLock<Vec<[u8; 8]>> = LazyLock::new(|| (0..ROWS * KEYS_PER_ROW).map(u64::to_be_bytes).collect());
    &ALL[(span(units).start * KEYS_PER_ROW) as usize..(span(units).end * KEYS_PER_ROW) as usize]
}

struct SimAttempt {
    worker: WorkerId,
    lease: Lease,
    units: RowRange,
    ranges: Vec<KeyRange>,
    sources: RunSources,
    file_list: Bytes,
}

enum SimRecord {
    Output(Option<OutputState>),
    End(Result<Bytes, ServiceError>),
}

/// The job's run in the output's storage.
#[derive(Clone, Debug, PartialEq)]
enum SimRun {
    Uncommitted,
    Committed(Bytes),
    Aborted,
}

struct SimLeader {
    scheduler: Scheduler,
    graph: StageGraph,
    outputs: DirectOutputs,
    /// The records proposed to the job log, which are lost with this leader.
    proposals: VecDeque<SimRecord>,
    /// Whether the job's end is held back or being recorded.
    is_ending: bool,
    /// The error with which the job ends.
    error: Option<ServiceError>,
    abort_output: Bytes,
    events: VecDeque<SchedulerEvent>,
    attempts: Vec<SimAttempt>,
}

impl SimLeader {
    fn new(epoch: u64) -> Self {
        let mut config = SchedulerConfig::default();
        (config.settings.attempts_max, config.settings.lease_ttl_ms) = (100, 1 << 40);
        let windows = vec![WindowPlan { arguments: plan(), partitions: PARTITIONS }; LEVELS.into()];
        let (scheduler, graph) = (Scheduler::new(Epoch(epoch), config), StageGraph::new(plan(), windows, true));
        let (outputs, proposals, is_ending, error, abort_output, events, attempts) = Default::default();
        Self { scheduler, graph, outputs, proposals, is_ending, error, abort_output, events, attempts }
    }
}

struct SimCluster {
    rng: StdRng,
    now: u64,
    leader: SimLeader,
    workers: Vec<WorkerId>,
    /// The runs that exist, with the units of their shards. `None` is the output's storage.
    stored: BTreeMap<(Option<NodeId>, Stage, StageRun), RowRange>,
    job_log: Vec<(RowRange, StageOutput)>,
    outputs: BTreeMap<Lease, StageOutput>,
    failing_ranges: &'static [u64],
    keeps_runs: bool,
    recovered: BTreeSet<Stage>,
    run: SimRun,
    /// The job's output state in the job log.
    output_state: Option<OutputState>,
    end: Option<Result<Bytes, ServiceError>>,
    /// The commits of paused workers, which happen when these wake up.
    late_commits: Vec<Bytes>,
    /// The job is cancelled some steps after this stage has begun.
    cancelled_in: Option<Stage>,
}

fn cancelled() -> ServiceError {
    ServiceError::new(Code::Cancelled, "cancelled")
}

impl SimCluster {
    fn new(seed: u64) -> Self {
        let (stored, job_log, outputs, recovered) = Default::default();
        let (rng, workers) = (StdRng::seed_from_u64(seed), (0..=seed % 4).map(WorkerId).collect());
        Self {
            rng,
            now: 10,
            leader: SimLeader::new(1),
            workers,
            stored,
            job_log,
            outputs,
            failing_ranges: &[],
            keeps_runs: true,
            recovered,
            run: SimRun::Uncommitted,
            output_state: None,
            end: None,
            late_commits: Vec::new(),
            cancelled_in: None,
        }
    }

    /// Runs until the job has ended and its files are committed or removed. Checks that the reported end matches the
    /// storage.
    fn run(&mut self, mut faults: u32) -> Result<Bytes, ServiceError> {
        self.elect();
        for _ in 0..100_000 {
            self.settle();
            if self.output_state.is_none()
                && let Some(end) = self.end.clone()
            {
                while !self.late_commits.is_empty() {
                    self.wake();
                }
                assert_eq!(self.run, end.clone().map_or(SimRun::Aborted, SimRun::Committed));
                return end;
            }
            self.now += 10;
            let is_eventful = self.cancelled_in.is_some() && (self.leader.is_ending || self.is_in(Stage::Commit));
            let may_fail = is_eventful || self.cancelled_in != Some(Stage::Commit);
            if faults > 0 && may_fail && self.rng.random_bool(if is_eventful { 0.3 } else { 0.06 }) {
                faults -= 1;
                self.fault();
            } else if self.cancelled_in.is_some_and(|stage| self.is_in(stage)) && self.rng.random_bool(0.3) {
                self.stop(cancelled());
            } else if !self.late_commits.is_empty() && self.rng.random_bool(0.2) {
                self.wake();
            } else if let Some(record) = self.leader.proposals.pop_front() {
                self.record(record);
            } else if !self.leader.attempts.is_empty() {
                let attempt = self.leader.attempts.swap_remove(self.rng.random_range(..self.leader.attempts.len()));
                if let Err(error) = self.execute(&attempt) {
                    self.stop(error);
                }
            }
            self.leader.outputs.tick(self.now);
            self.leader.events.push_back(SchedulerEvent::TimerFired);
        }
        panic!("the job is stuck in {:?}", self.leader.graph.active());
    }

    fn is_in(&self, stage: Stage) -> bool {
        self.leader.graph.is_active(stage)
    }

    fn elect(&mut self) {
        self.pause(|_| true);
        self.leader = SimLeader::new(self.now);
        let has_ended = self.end.is_some();
        let held = self.output_state.clone().and_then(|state| self.leader.outputs.recover(JOB, state, has_ended));
        self.leader.is_ending = has_ended || held.is_some();
        self.leader.error = held.map(Into::into);
        if !self.leader.is_ending {
            let done = Done { ranges: self.job_log.iter().map(|(rows, _)| *rows).collect(), ..Done::default() };
            self.leader.graph.begin_windows();
            self.follow();
            let plan = JobPlan { is_paused: true, ..plan() };
            self.leader.events.push_back(SchedulerEvent::JobRecovered { job: JOB, plan, done });
        }
        self.workers.clone().into_iter().for_each(|worker| self.join(worker));
    }

    /// Removes the attempts of paused workers from the leader. Their commits still happen later.
    fn pause(&mut self, is_paused: impl Fn(&SimAttempt) -> bool) {
        let paused = self.leader.attempts.extract_if(.., |attempt| is_paused(attempt));
        let commits = paused.filter(|attempt| attempt.lease.job == Stage::Commit.id(JOB));
        self.late_commits.extend(commits.map(|attempt| attempt.file_list));
    }

    fn wake(&mut self) {
        if let Some(file_list) = self.late_commits.pop() {
            self.commit(file_list);
        }
    }

    /// Commits the files. Returns false if the run is fenced.
    fn commit(&mut self, file_list: Bytes) -> bool {
        if self.run == SimRun::Uncommitted {
            self.run = SimRun::Committed(file_list);
        }
        self.run != SimRun::Aborted
    }

    /// Ends the job with an error, as the dispatcher does.
    fn stop(&mut self, error: ServiceError) {
        if std::mem::replace(&mut self.leader.is_ending, true) {
            return;
        }
        self.stop_stages();
        self.leader.events.push_back(SchedulerEvent::JobCancelled { job: JOB });
        self.pause(|attempt| attempt.lease.job == Stage::Commit.id(JOB));
        let ends_at = self.now + self.rng.random_range(0..50);
        assert!(self.leader.outputs.abort(JOB, error.clone().into(), ends_at), "a shard was leased");
        self.leader.error = Some(error);
        // The leases of paused workers expire.
        for worker in self.workers.clone() {
            self.leader.events.push_back(SchedulerEvent::WorkerLost { worker });
        }
        self.leader.attempts.clear();
        self.workers.iter_mut().for_each(|worker| worker.0 += 1 << 32);
        self.workers.clone().into_iter().for_each(|worker| self.join(worker));
    }

    fn stop_stages(&mut self) {
        for stage in self.leader.graph.active() {
            self.leader.graph.stop(stage);
            self.leader.events.push_back(SchedulerEvent::JobCancelled { job: stage.id(JOB) });
        }
    }

    fn record(&mut self, record: SimRecord) {
        match record {
            SimRecord::Output(state) => {
                state.iter().for_each(|state| self.leader.outputs.recorded(JOB, state, self.now));
                self.output_state = state;
            }
            SimRecord::End(end) => {
                if end.is_ok() {
                    self.output_state = None;
                }
                assert_eq!(self.end.replace(end), None, "a job ends once");
            }
        }
    }

    fn follow_outputs(&mut self) {
        while let Some(effect) = self.leader.outputs.next_effect() {
            let SimLeader { proposals, events, error, .. } = &mut self.leader;
            match effect {
                OutputEffect::Record(_, state) => proposals.push_back(SimRecord::Output(state)),
                OutputEffect::Send(grant) if self.workers.contains(&grant.worker) => self.lease(grant),
                OutputEffect::Send(_) => {}
                OutputEffect::AllowCommit(_) => self.follow(),
                OutputEffect::StartAbort(_) => {
                    let plan = JobPlan { rows_known: 1, ..plan() };
                    events.push_back(SchedulerEvent::JobSubmitted { job: Stage::Abort.id(JOB), plan });
                }
                OutputEffect::End(_, HeldEnd::Committed(files)) => proposals.push_back(SimRecord::End(Ok(files))),
                OutputEffect::End(..) => proposals.push_back(SimRecord::End(Err(error.clone().unwrap()))),
            }
        }
    }

    fn join(&mut self, worker: WorkerId) {
        let facts = WorkerFacts { node: node(worker), slots: 1, credits: 2, zone: String::new(), weight: 1 };
        self.leader.events.push_back(SchedulerEvent::WorkerJoined { worker, facts, held: Vec::new() });
    }

    fn fault(&mut self) {
        let (kind, victim) = (self.rng.random_range(0..4), self.rng.random_range(..self.workers.len()));
        let worker = self.workers[victim];
        if kind == 0 {
            return self.elect();
        }
        self.stored.retain(|(holder, ..), _| *holder != Some(node(worker)));
        if kind > 1 {
            self.pause(|attempt| attempt.worker == worker);
            self.leader.events.push_back(SchedulerEvent::WorkerLost { worker });
            self.workers[victim] = WorkerId(self.now);
            self.join(WorkerId(self.now));
        }
    }

    fn follow(&mut self) {
        let SimLeader { graph, outputs, events, .. } = &mut self.leader;
        if graph.is_active(Stage::Commit) {
            outputs.begin_commit(JOB);
        }
        let starts = graph.take_starts();
        let is_waiting = |stage| graph.is_waiting(stage) || (stage == Stage::Commit && !outputs.may_commit(JOB));
        for (job, stage) in graph.active().into_iter().map(|stage| (stage.id(JOB), stage)).chain([(JOB, Stage::Rows)]) {
            events.push_back(SchedulerEvent::JobChanged { job, priority: 0, is_paused: is_waiting(stage) });
        }
        for start in starts {
            let plan = JobPlan { is_paused: is_waiting(start.stage), ..start.plan };
            events.push_back(SchedulerEvent::JobRecovered { job: start.stage.id(JOB), plan, done: start.done });
        }
    }

    fn settle(&mut self) {
        self.follow_outputs();
        while let Some(event) = self.leader.events.pop_front() {
            let mut effects = Vec::new();
            self.leader.scheduler.step(self.now, event, &mut effects);
            for effect in effects {
                if let Err(error) = self.apply(effect) {
                    self.stop(error);
                }
                self.follow_outputs();
            }
        }
    }

    fn lease(&mut self, grant: Grant) {
        let SimLeader { graph, outputs, is_ending, events, attempts, .. } = &mut self.leader;
        let Grant { worker, lease, range: units, .. } = grant;
        let stage = Stage::from_id(lease.job).unwrap_or(Stage::Rows);
        if stage != Stage::Abort {
            if *is_ending || Stage::from_id(lease.job).is_some_and(|stage| !graph.is_active(stage)) {
                return events.push_back(SchedulerEvent::ShardRejected { worker, lease });
            }
            outputs.leased(lease.job);
            if outputs.defer(grant) {
                return;
            }
        }
        assert!(self.output_state.is_some(), "the next leader would not know that the job may have files");
        let ranges = if stage == Stage::Merge { graph.key_ranges(units, &node(worker)).unwrap() } else { Vec::new() };
        let sources = graph.sources(stage, units, &ranges).expect("the stage's inputs are computed");
        attempts.push(SimAttempt { worker, lease, units, ranges, sources, file_list: graph.file_list().clone() });
    }

    fn apply(&mut self, effect: Effect) -> Result<(), ServiceError> {
        let SimLeader { graph, outputs, proposals, is_ending, abort_output, .. } = &mut self.leader;
        let abort = Stage::Abort.id(JOB);
        match effect {
            Effect::LeaseShard { worker, lease, first_row, rows, speculative } => {
                self.lease(Grant { worker, lease, range: RowRange { first_row, rows }, speculative });
            }
            Effect::RecordCompletion { job, lease, first_row, rows, .. } => {
                let (units, output) = (RowRange { first_row, rows }, self.outputs.remove(&lease).unwrap());
                match Stage::from_id(job) {
                    Some(Stage::Abort) => *abort_output = output.bytes,
                    Some(stage) => graph.add_output(stage, units, output)?,
                    None => self.job_log.push((units, output)),
                }
            }
            Effect::EndJob { job, .. } if job == abort => {
                // An abort may also fail after it has taken effect.
                let has_failed = self.rng.random_bool(0.2);
                let outcome = if has_failed {
                    AbortOutcome::Failed(String::new())
                } else {
                    AbortOutcome::Answered(abort_output.clone())
                };
                outputs.abort_ended(JOB, outcome, self.now);
            }
            Effect::EndJob { .. } if *is_ending => {}
            Effect::EndJob { job: JOB, .. } => {
                self.stop_stages();
                let mut input = MergeInput::new(u64::MAX);
                self.job_log
                    .iter()
                    .try_for_each(|(rows, output)| input.add(*rows, &output.bytes, output.made_by.clone()))?;
                self.leader.graph.begin_final(FinalStage::Merge(Box::new(input.plan(Some(1)))));
                self.follow();
            }
            Effect::EndJob { job, outcome } if outcome != JobOutcome::Cancelled => {
                if let Some(file_list) = graph.end(Stage::from_id(job).unwrap(), outcome, "")? {
                    *is_ending = true;
                    outputs.succeeded(JOB);
                    proposals.push_back(SimRecord::End(Ok(file_list)));
                }
                self.follow();
            }
            _ => {}
        }
        Ok(())
    }

    fn execute(&mut self, attempt: &SimAttempt) -> Result<(), ServiceError> {
        let SimAttempt { worker, lease, ref sources, .. } = *attempt;
        let read = |source: &RunSource| {
            let holder = source.holder.map(|holder| sources.holders[holder as usize].node.clone());
            let units =
                [holder, None].into_iter().find_map(|location| self.stored.get(&(location, source.stage, source.run)));
            units.map(|units| (source.stage, *units)).ok_or(*source)
        };
        let event = match sources.runs.iter().map(read).collect::<Result<Vec<_>, _>>() {
            Ok(inputs) => {
                let output = self.compute(attempt, &inputs);
                let (failed_row, busy_us) =
                    (output.first_error.as_ref().map(|error| error.row), self.rng.random_range(1..200_000));
                self.outputs.insert(lease, StageOutput { made_by: Some(node(worker)), ..output });
                SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest: [0; 32], rows_left: 0 }
            }
            Err(source) => {
                let is_gone = |holder: &NodeId| self.workers.iter().all(|worker| node(*worker) != *holder);
                if self.leader.scheduler.wants(&lease) && self.leader.graph.lose(&source, is_gone)? > 0 {
                    self.recovered.insert(source.stage);
                }
                self.follow();
                SchedulerEvent::ShardRejected { worker, lease }
            }
        };
        self.leader.events.push_back(event);
        Ok(())
    }

    /// Checks that a shard was given each unit of the stages that it reads exactly once, and returns its output.
    fn compute(&mut self, attempt: &SimAttempt, inputs: &[(Stage, RowRange)]) -> StageOutput {
        let (stage, units) = (Stage::from_id(attempt.lease.job).unwrap_or(Stage::Rows), attempt.units);
        let read = |from| {
            Vec::from_iter(inputs.iter().filter(|(stage, _)| *stage == from).flat_map(|(_, units)| span(*units)))
        };
        match stage {
            Stage::Commit => {
                assert!(self.commit(attempt.file_list.clone()), "no commit is leased after an abort");
                return StageOutput { bytes: attempt.file_list.clone(), ..Default::default() };
            }
            Stage::Abort => {
                if let SimRun::Committed(files) = &self.run {
                    return StageOutput { bytes: files.clone(), ..Default::default() };
                }
                self.run = SimRun::Aborted;
                return StageOutput::default();
            }
            Stage::Merge => return self.merge(&attempt.ranges, inputs),
            Stage::Window(level, Scan) => assert_eq!(read(Stage::Window(level, Arguments)), Vec::from_iter(0..ROWS)),
            _ => {
                let scans = (0..LEVELS).map(|level| Stage::Window(level, Scan)).filter(|scan| *scan < stage);
                scans.for_each(|scan| assert_eq!(read(scan), Vec::from_iter(0..PARTITIONS)));
            }
        }
        let mut entries = Vec::new();
        keys(units)
            .iter()
            .step_by(if stage == Stage::Rows { 1 } else { KEYS_PER_ROW as usize })
            .for_each(|key| write_entry(&mut entries, key, &[]));
        let (_, summary) = row_file(entries, units.first_row).unwrap().unwrap();
        let holder = (attempt.lease.job != Stage::Rows.id(JOB)).then(|| node(attempt.worker));
        self.stored.extend(self.keeps_runs.then_some(((holder, stage, summary.file), units)));
        StageOutput { bytes: summary.to_bytes().into(), ..Default::default() }
    }

    fn merge(&self, ranges: &[KeyRange], inputs: &[(Stage, RowRange)]) -> StageOutput {
        let line = |range: &KeyRange| {
            let count_inside = |keys: &[[u8; 8]]| {
                let start = keys.partition_point(|key| key[..] < *range.start);
                keys[start..].partition_point(|key| range.end.as_ref().is_none_or(|end| key[..] < **end)) as u64
            };
            let runs = inputs.iter().filter(|(_, units)| range.runs.contains(&units.first_row));
            let rows = runs.map(|(_, units)| count_inside(keys(*units))).sum::<u64>();
            let files = vec![DatasetFile { path: range.number.to_string(), rows, bytes: 0, blake3: String::new() }];
            serde_json::to_string(&ShardFiles { files, ..ShardFiles::default() }).unwrap() + "\n"
        };
        let failed =
            ranges.iter().map(|range| range.number).filter(|number| self.failing_ranges.contains(number)).min();
        let first_error = failed.map(|number| RowError::new(number, Code::IntOverflow, format!("range {number}")));
        StageOutput { bytes: ranges.iter().map(line).collect::<String>().into(), first_error, ..Default::default() }
    }
}

#[test]
fn faults_do_not_change_result() {
    let expected = SimCluster::new(0).run(0).unwrap();
    let lines = serde_json::Deserializer::from_slice(&expected).into_iter::<ShardFiles>();
    let files = Vec::from_iter(lines.flat_map(|line| line.unwrap().files));
    assert_eq!(files.iter().map(|file| file.rows).sum::<u64>(), ROWS * KEYS_PER_ROW);
    assert!(files.iter().enumerate().all(|(number, file)| file.path == number.to_string()));
    let mut recovered = BTreeSet::new();
    for seed in 0..300 {
        let mut cluster = SimCluster::new(seed);
        assert_eq!(cluster.run(LOSSES_MAX), Ok(expected.clone()), "seed {seed}");
        recovered.extend(cluster.recovered);
    }
    assert_eq!(recovered.len(), usize::from(2 * LEVELS + 1), "{recovered:?}");
}

#[test]
fn error_of_the_lowest_failing_key_range_is_reported() {
    for seed in 0..40 {
        let error = SimCluster { failing_ranges: &[1, 3, 4], ..SimCluster::new(seed) }.run(3).unwrap_err();
        assert_eq!(error.message, "range 1", "seed {seed}");
    }
}

#[test]
fn job_fails_if_its_runs_are_always_lost() {
    let error = SimCluster { keeps_runs: false, ..SimCluster::new(1) }.run(0).unwrap_err();
    assert_eq!(error.known_code(), Some(Code::PoisonShard));
}

#[test]
fn cancelled_job_is_aborted_despite_injected_faults() {
    let ends = (0..60).map(|seed| SimCluster { cancelled_in: Some(Stage::Merge), ..SimCluster::new(seed) }.run(4));
    let errors = Vec::from_iter(ends.filter_map(Result::err));
    assert!(errors.iter().all(|error| *error == cancelled()), "{errors:?}");
    assert!(errors.len() > 20, "{}", errors.len());
}

#[test]
fn job_cancelled_during_its_commit_either_succeeds_or_is_cancelled() {
    let ends = (0..300).map(|seed| SimCluster { cancelled_in: Some(Stage::Commit), ..SimCluster::new(seed) }.run(4));
    let (succeeded, stopped): (Vec<_>, Vec<_>) = ends.partition(Result::is_ok);
    assert!(stopped.iter().all(|end| *end == Err(cancelled())));
    assert!(succeeded.len() > 30 && stopped.len() > 30, "{} and {}", succeeded.len(), stopped.len());
}

/// Returns the graph of a job without a merge, whose three shards of eight rows have written their files.
fn committing() -> StageGraph {
    let mut graph = StageGraph::new(plan(), Vec::new(), true);
    let shards = [0, 8, 16].map(|first_row| RowRange { first_row, rows: 8 });
    graph.begin_final(FinalStage::Commit(Bytes::new(), shards.to_vec()));
    graph.take_starts();
    graph
}

/// Reports files as missing at the commit, and returns the first rows of the shards that rewrite them.
fn rewrite(graph: &mut StageGraph, positions: &[u64]) -> Result<Vec<u64>, ServiceError> {
    assert!(graph.stop(Stage::Commit));
    graph.lose_files(positions, "a file is not there".into())?;
    assert_eq!(graph.active(), [Stage::Rows]);
    let shards = graph.take_starts().remove(0).done.cut;
    for shard in &shards {
        graph.add_output(Stage::Rows, shard.rows, StageOutput::default())?;
    }
    assert_eq!(graph.end(Stage::Rows, JobOutcome::Succeeded, "")?, None);
    assert_eq!(graph.take_starts().remove(0).stage, Stage::Commit);
    Ok(shards.iter().map(|shard| shard.rows.first_row).collect())
}

#[test]
fn only_the_shards_that_wrote_lost_files_are_run_again() {
    assert_eq!(rewrite(&mut committing(), &[16, 4, 20]), Ok(vec![0, 16]));
}

#[test]
fn job_fails_if_its_files_are_always_lost() {
    let mut graph = committing();
    for _ in 0..REWRITES_MAX {
        rewrite(&mut graph, &[8]).unwrap();
    }
    assert_eq!(rewrite(&mut graph, &[8]).unwrap_err().known_code(), Some(Code::CommitRefused));
}
