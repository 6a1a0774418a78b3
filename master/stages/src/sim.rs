//! A seeded simulation of the stage graph with the real scheduler. The job has nested window functions, a sort and a
//! commit, and meanwhile workers die, lose their runs, and the leader changes.

use crate::graph::{FinalStage, LOSSES_MAX, StageGraph, StageOutput, WindowPlan};
use crate::merge::MergeInput;
use bytes::Bytes;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::reduce::{row_file, write_entry};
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

fn keys(units: RowRange) -> impl Iterator<Item = [u8; 8]> {
    (span(units).start * KEYS_PER_ROW..span(units).end * KEYS_PER_ROW).map(u64::to_be_bytes)
}

struct SimAttempt {
    worker: WorkerId,
    lease: Lease,
    units: RowRange,
    ranges: Vec<KeyRange>,
    sources: RunSources,
}

struct SimLeader {
    scheduler: Scheduler,
    graph: StageGraph,
    events: VecDeque<SchedulerEvent>,
    attempts: Vec<SimAttempt>,
}

impl SimLeader {
    fn new(epoch: u64) -> Self {
        let mut config = SchedulerConfig::default();
        (config.settings.attempts_max, config.settings.lease_ttl_ms) = (100, 1 << 40);
        let windows = vec![WindowPlan { arguments: plan(), partitions: PARTITIONS }; LEVELS.into()];
        let (scheduler, graph) = (Scheduler::new(Epoch(epoch), config), StageGraph::new(plan(), windows, true));
        Self { scheduler, graph, events: VecDeque::new(), attempts: Vec::new() }
    }
}

struct SimCluster {
    chance: StdRng,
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
}

type SimResult = Result<Option<Bytes>, ServiceError>;

impl SimCluster {
    fn new(seed: u64) -> Self {
        let (stored, job_log, outputs, recovered) = Default::default();
        let (chance, workers) = (StdRng::seed_from_u64(seed), (0..=seed % 4).map(WorkerId).collect());
        Self {
            chance,
            now: 10,
            leader: SimLeader::new(1),
            workers,
            stored,
            job_log,
            outputs,
            failing_ranges: &[],
            keeps_runs: true,
            recovered,
        }
    }

    fn run(&mut self, mut faults: u32) -> Result<Bytes, ServiceError> {
        self.elect();
        for _ in 0..100_000 {
            if let Some(result) = self.settle()? {
                return Ok(result);
            }
            self.now += 10;
            if faults > 0 && self.chance.random_bool(0.06) {
                faults -= 1;
                self.fault();
            } else if !self.leader.attempts.is_empty() {
                let attempt = self.leader.attempts.swap_remove(self.chance.random_range(..self.leader.attempts.len()));
                self.execute(&attempt)?;
            }
            self.leader.events.push_back(SchedulerEvent::TimerFired);
        }
        panic!("the job is stuck in {:?}", self.leader.graph.active());
    }

    fn elect(&mut self) {
        self.leader = SimLeader::new(self.now);
        let done = Done { ranges: self.job_log.iter().map(|(rows, _)| *rows).collect(), ..Done::default() };
        self.leader.graph.begin_windows();
        self.follow();
        self.leader.events.push_back(SchedulerEvent::JobRecovered {
            job: JOB,
            plan: JobPlan { is_paused: true, ..plan() },
            done,
        });
        self.workers.clone().into_iter().for_each(|worker| self.join(worker));
    }

    fn join(&mut self, worker: WorkerId) {
        let facts = WorkerFacts { node: node(worker), slots: 1, credits: 2, zone: String::new(), weight: 1 };
        self.leader.events.push_back(SchedulerEvent::WorkerJoined { worker, facts, held: Vec::new() });
    }

    fn fault(&mut self) {
        let (kind, victim) = (self.chance.random_range(0..4), self.chance.random_range(..self.workers.len()));
        let worker = self.workers[victim];
        if kind == 0 {
            return self.elect();
        }
        self.stored.retain(|(holder, ..), _| *holder != Some(node(worker)));
        if kind > 1 {
            self.leader.attempts.retain(|attempt| attempt.worker != worker);
            self.leader.events.push_back(SchedulerEvent::WorkerLost { worker });
            self.workers[victim] = WorkerId(self.now);
            self.join(WorkerId(self.now));
        }
    }

    fn follow(&mut self) {
        let SimLeader { graph, events, .. } = &mut self.leader;
        for (job, stage) in graph.active().into_iter().map(|stage| (stage.id(JOB), stage)).chain([(JOB, Stage::Rows)]) {
            events.push_back(SchedulerEvent::JobChanged { job, priority: 0, is_paused: graph.is_waiting(stage) });
        }
        for start in graph.take_starts() {
            let plan = JobPlan { is_paused: graph.is_waiting(start.stage), ..start.plan };
            events.push_back(SchedulerEvent::JobRecovered { job: start.stage.id(JOB), plan, done: start.done });
        }
    }

    fn settle(&mut self) -> SimResult {
        while let Some(event) = self.leader.events.pop_front() {
            let mut effects = Vec::new();
            self.leader.scheduler.step(self.now, event, &mut effects);
            for effect in effects {
                if let Some(result) = self.apply(effect)? {
                    return Ok(Some(result));
                }
            }
        }
        Ok(None)
    }

    fn apply(&mut self, effect: Effect) -> SimResult {
        let SimLeader { graph, events, attempts, .. } = &mut self.leader;
        match effect {
            Effect::LeaseShard { worker, lease, .. }
                if Stage::of(lease.job).is_some_and(|stage| !graph.is_active(stage)) =>
            {
                events.push_back(SchedulerEvent::ShardRejected { worker, lease });
            }
            Effect::LeaseShard { worker, lease, first_row, rows, .. } => {
                let (stage, units) = (Stage::of(lease.job).unwrap_or(Stage::Rows), RowRange { first_row, rows });
                let ranges =
                    if stage == Stage::Merge { graph.key_ranges(units, &node(worker)).unwrap() } else { Vec::new() };
                let sources = graph.sources(stage, units, &ranges).expect("its inputs are computed");
                attempts.push(SimAttempt { worker, lease, units, ranges, sources });
            }
            Effect::RecordCompletion { job, lease, first_row, rows, .. } => {
                let (units, output) = (RowRange { first_row, rows }, self.outputs.remove(&lease).unwrap());
                match Stage::of(job) {
                    Some(stage) => graph.add_output(stage, units, output)?,
                    None => self.job_log.push((units, output)),
                }
            }
            Effect::EndJob { job: JOB, .. } => {
                for stage in graph.active() {
                    graph.stop(stage);
                    events.push_back(SchedulerEvent::JobCancelled { job: stage.id(JOB) });
                }
                let mut input = MergeInput::new(u64::MAX);
                self.job_log
                    .iter()
                    .try_for_each(|(rows, output)| input.add(*rows, &output.bytes, output.made_by.clone()))?;
                graph.begin_final(FinalStage::Merge(Box::new(input.plan(Some(1)))));
                self.follow();
            }
            Effect::EndJob { job, outcome } if outcome != JobOutcome::Cancelled => {
                let result = graph.end(Stage::of(job).unwrap(), outcome, "");
                self.follow();
                return result;
            }
            _ => {}
        }
        Ok(None)
    }

    fn execute(&mut self, attempt: &SimAttempt) -> Result<(), ServiceError> {
        let SimAttempt { worker, lease, ref sources, .. } = *attempt;
        let read = |source: &RunSource| {
            let holder = source.holder.map(|holder| sources.holders[holder as usize].node.clone());
            let units =
                [holder, None].into_iter().find_map(|place| self.stored.get(&(place, source.stage, source.run)));
            units.map(|units| (source.stage, *units)).ok_or(*source)
        };
        let event = match sources.runs.iter().map(read).collect::<Result<Vec<_>, _>>() {
            Ok(inputs) => {
                let output = self.compute(attempt, &inputs);
                let (failed_row, busy_us) =
                    (output.first_error.as_ref().map(|error| error.row), self.chance.random_range(1..200_000));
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
        let (stage, units) = (Stage::of(attempt.lease.job).unwrap_or(Stage::Rows), attempt.units);
        let read = |from| {
            Vec::from_iter(inputs.iter().filter(|(stage, _)| *stage == from).flat_map(|(_, units)| span(*units)))
        };
        match stage {
            Stage::Commit => return StageOutput { bytes: self.leader.graph.file_list().clone(), ..Default::default() },
            Stage::Merge => return self.merge(&attempt.ranges, inputs),
            Stage::Window(level, Scan) => assert_eq!(read(Stage::Window(level, Arguments)), Vec::from_iter(0..ROWS)),
            _ => {
                let scans = (0..LEVELS).map(|level| Stage::Window(level, Scan)).filter(|scan| *scan < stage);
                scans.for_each(|scan| assert_eq!(read(scan), Vec::from_iter(0..PARTITIONS)));
            }
        }
        let mut entries = Vec::new();
        keys(units)
            .step_by(if stage == Stage::Rows { 1 } else { KEYS_PER_ROW as usize })
            .for_each(|key| write_entry(&mut entries, &key, &[]));
        let (_, summary) = row_file(entries, units.first_row).unwrap().unwrap();
        let holder = (attempt.lease.job != Stage::Rows.id(JOB)).then(|| node(attempt.worker));
        self.stored.extend(self.keeps_runs.then_some(((holder, stage, summary.file), units)));
        StageOutput { bytes: summary.to_bytes().into(), ..Default::default() }
    }

    fn merge(&self, ranges: &[KeyRange], inputs: &[(Stage, RowRange)]) -> StageOutput {
        let line = |range: &KeyRange| {
            let is_inside =
                |key: &[u8; 8]| *range.start <= key[..] && range.end.as_ref().is_none_or(|end| key[..] < **end);
            let runs = inputs.iter().filter(|(_, units)| range.runs.contains(&units.first_row));
            let rows = runs.flat_map(|(_, units)| keys(*units)).filter(is_inside).count() as u64;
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
fn result_is_the_same_after_any_faults() {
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
fn lowest_failing_range_is_reported() {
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
