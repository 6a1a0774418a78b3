//! Measures the stages of one job, and derives its progress and its remaining work.
//!
//! These statistics are for clients and the autoscaler. No result depends on them, and they are not recorded. Callers
//! pass in the current time.

use quipu_api::stages::{ShardTimes, SlowWorker, StageState, StageView, StagedProgress};
use quipu_net::wire::RunBytes;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::ids::NodeId;
use quipu_spec::stage::{Stage, WindowStep};
use std::collections::BTreeMap;

const PERMILLE: u64 = 1000;
/// The share of a job's progress that its totals account for. It is fixed, because the later stages are unknown while
/// the totals are computed.
const TOTALS_PERMILLE: u64 = 333;
/// The maximum number of sampled shard times. At this limit, every second sample is dropped.
const SAMPLES_MAX: usize = 256;
/// A partition is skewed if it reads at least `SKEW_FACTOR` times the mean bytes per partition, and at least
/// `SKEW_BYTES_MIN`.
const SKEW_FACTOR: u64 = 4;
const SKEW_BYTES_MIN: u64 = 512 << 10;
/// A worker is slow if its time per unit of work is at least `SLOW_PERCENT` percent of the other workers' time. It is
/// compared only after `SLOW_SHARDS_MIN` shards and `SLOW_BUSY_US_MIN` of work.
const SLOW_PERCENT: u32 = 200;
const SLOW_SHARDS_MIN: u64 = 3;
const SLOW_BUSY_US_MIN: u64 = 500_000;

/// A stage as clients see it, in the order of execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StageKey {
    /// All stages of the jobs that compute this job's totals.
    Totals,
    /// A stage of the job itself. The job's regular shards are counted under [`Stage::Rows`].
    Own(Stage),
}

const ROWS: StageKey = StageKey::Own(Stage::Rows);

impl StageKey {
    pub fn name(self) -> String {
        let Self::Own(stage) = self else { return "totals".into() };
        let name = match stage {
            Stage::Index => "index",
            Stage::Window(_, WindowStep::Arguments) => "window arguments",
            Stage::Window(_, WindowStep::Scan) => "window scan",
            Stage::Rows => "rows",
            Stage::Merge => "merge",
            Stage::Commit => "commit",
            Stage::Abort => "abort",
        };
        match stage {
            Stage::Window(level, _) if level > 0 => format!("{name} {}", level + 1),
            _ => name.into(),
        }
    }

    fn reads_rows(self) -> bool {
        matches!(self, Self::Own(stage) if stage.reads_rows())
    }

    /// Returns whether the stage processes all rows of the job. Such stages have equal weights in the job's progress,
    /// and the measured time of one estimates the time of the others.
    fn is_full_pass(self) -> bool {
        matches!(self, Self::Own(Stage::Window(..) | Stage::Rows | Stage::Merge))
    }

    /// Returns whether the stage's units of work take about equal time, so that the speeds of workers can be compared.
    fn has_equal_units(self) -> bool {
        self.reads_rows() || matches!(self, Self::Own(Stage::Index | Stage::Merge))
    }
}

/// A shard whose output was accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct MeasuredShard<'a> {
    pub node: Option<&'a NodeId>,
    pub units: u64,
    pub busy_us: u64,
    pub bytes: RunBytes,
}

/// The remaining work of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StageBacklog {
    /// The remaining slot time; `None` if there is no measurement to estimate it from.
    pub work_us: Option<f64>,
    /// The mean slot time of one full pass over the rows, once one is measured.
    pub pass_us: Option<f64>,
    /// The maximum number of shards that an unfinished stage can run concurrently.
    pub shards: u64,
    /// Whether workers hold runs that a stage has yet to read, or are writing them.
    pub holds_runs: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct MeasuredWork {
    shards: u64,
    units: u64,
    busy_us: u64,
}

impl MeasuredWork {
    fn add(&mut self, shard: &MeasuredShard<'_>) {
        self.shards += 1;
        self.units = self.units.saturating_add(shard.units);
        self.busy_us = self.busy_us.saturating_add(shard.busy_us);
    }

    fn unit_us(self) -> Option<f64> {
        (self.units > 0).then(|| self.busy_us as f64 / self.units as f64)
    }
}

#[derive(Debug, Default)]
struct StageFigures {
    state: StageState,
    /// Unix times of the stage's first lease, and of its last lease or completion.
    span_ms: Option<(u64, u64)>,
    units_total: Option<u64>,
    units_done: u64,
    /// The number of rows, for a stage that does not measure its work in rows.
    rows: Option<u64>,
    measured: MeasuredWork,
    bytes: RunBytes,
    read_bytes_max: u64,
    busy_us_range: Option<(u64, u64)>,
    /// The execution time of every shard whose number is a multiple of `1 << halvings`.
    samples_us: Vec<u64>,
    halvings: u32,
    /// The work measured on each worker. It is reduced to `slow_worker` when the stage ends, because the statistics are
    /// kept after the job ends.
    by_worker: BTreeMap<NodeId, MeasuredWork>,
    slow_worker: Option<SlowWorker>,
}

impl StageFigures {
    fn is_finished(&self) -> bool {
        self.state == StageState::Finished
    }

    fn units_left(&self) -> Option<u64> {
        self.units_total.map(|total| total.saturating_sub(self.units_done))
    }

    fn permille(&self) -> u64 {
        if self.is_finished() {
            return PERMILLE;
        }
        self.units_total.map_or(0, |total| permille_of(self.units_done, total))
    }

    fn sample(&mut self, busy_us: u64) {
        let (min, max) = self.busy_us_range.unwrap_or((busy_us, busy_us));
        self.busy_us_range = Some((min.min(busy_us), max.max(busy_us)));
        if self.measured.shards.is_multiple_of(1 << self.halvings) {
            self.samples_us.push(busy_us);
        }
        if self.samples_us.len() == SAMPLES_MAX {
            self.samples_us = self.samples_us.iter().copied().step_by(2).collect();
            self.halvings += 1;
        }
    }

    fn end(&mut self, state: StageState) {
        self.state = state;
        self.slow_worker = self.find_slow_worker();
        self.by_worker.clear();
    }

    fn shard_times(&self) -> Option<ShardTimes> {
        let (min_us, max_us) = self.busy_us_range?;
        let mut sorted = self.samples_us.clone();
        sorted.sort_unstable();
        let percentile = |percent: usize| sorted[(sorted.len() * percent).div_ceil(100) - 1] / 1000;
        Some(ShardTimes {
            min_ms: min_us / 1000,
            median_ms: percentile(50),
            p90_ms: percentile(90),
            max_ms: max_us / 1000,
        })
    }

    /// Returns the largest partition's share of the bytes read, if the stage is skewed. That partition tends to finish
    /// last, so this returns `None` until the stage has finished.
    fn skew_percent(&self) -> Option<u32> {
        if !self.is_finished() {
            return None;
        }
        let mean = self.bytes.read.checked_div(self.measured.shards)?;
        let is_skewed = self.read_bytes_max >= mean.saturating_mul(SKEW_FACTOR).max(SKEW_BYTES_MIN);
        is_skewed.then(|| (permille_of(self.read_bytes_max, self.bytes.read) / 10) as u32)
    }

    fn find_slow_worker(&self) -> Option<SlowWorker> {
        let compare = |(node, own): (&NodeId, &MeasuredWork)| {
            let others = MeasuredWork {
                shards: self.measured.shards - own.shards,
                units: self.measured.units - own.units,
                busy_us: self.measured.busy_us - own.busy_us,
            };
            let is_measured = own.shards.min(others.shards) >= SLOW_SHARDS_MIN && own.busy_us >= SLOW_BUSY_US_MIN;
            let time_percent = (100.0 * own.unit_us()? / others.unit_us().filter(|us| *us > 0.0)?) as u32;
            (is_measured && time_percent >= SLOW_PERCENT).then(|| SlowWorker { node: node.clone(), time_percent })
        };
        let slowest = self.by_worker.iter().filter_map(compare).max_by_key(|slow| slow.time_percent);
        slowest.or_else(|| self.slow_worker.clone())
    }
}

/// Returns `part / whole` in thousandths, rounded down and capped at 1000.
fn permille_of(part: u64, whole: u64) -> u64 {
    (u128::from(part.min(whole)) * u128::from(PERMILLE) / u128::from(whole.max(1))) as u64
}

/// The statistics of all stages of a job. Events of a stage that was neither planned nor begun are ignored.
#[derive(Debug, Default)]
pub struct JobFigures {
    stages: BTreeMap<StageKey, StageFigures>,
    /// The highest progress so far, in thousandths. Later passes and restarted stages do not lower it.
    permille: u64,
}

/// Methods that update the statistics when an event occurs.
impl JobFigures {
    /// Records that the job waits for a pass that computes its totals.
    pub fn plan_totals(&mut self) {
        self.begin(StageKey::Totals, Some(PERMILLE));
        self.stages.entry(ROWS).or_default();
    }

    /// Notes that the job is scheduled, for the first time or again.
    pub fn plan(&mut self, window_levels: u8, merges: bool, commits: bool) {
        self.finish(StageKey::Totals);
        let windows = (0..window_levels)
            .flat_map(|level| [WindowStep::Arguments, WindowStep::Scan].map(|step| Stage::Window(level, step)));
        for stage in windows.chain(merges.then_some(Stage::Merge)).chain(commits.then_some(Stage::Commit)) {
            self.stages.entry(StageKey::Own(stage)).or_default();
        }
        self.begin(ROWS, None);
    }

    /// Starts or restarts a stage with no work done. A stage that reads rows gets its size from [`Self::set_rows`].
    pub fn begin(&mut self, key: StageKey, units: Option<u64>) {
        let stage = self.stages.entry(key).or_default();
        (stage.state, stage.units_done) = (StageState::Pending, 0);
        if !key.reads_rows() {
            stage.units_total = units;
        }
    }

    pub fn leased(&mut self, key: StageKey, now_ms: u64) {
        if let Some(stage) = self.stages.get_mut(&key).filter(|stage| !stage.is_finished()) {
            stage.state = StageState::Running;
            stage.span_ms = Some((stage.span_ms.map_or(now_ms, |(first, _)| first), now_ms));
        }
    }

    pub fn completed(&mut self, key: StageKey, shard: &MeasuredShard<'_>, now_ms: u64) {
        // Mark the stage as running, in case the attempt was adopted and so never leased by this leader.
        self.leased(key, now_ms);
        let Some(stage) = self.stages.get_mut(&key) else { return };
        stage.sample(shard.busy_us);
        stage.measured.add(shard);
        stage.bytes.add(shard.bytes);
        stage.read_bytes_max = stage.read_bytes_max.max(shard.bytes.read);
        if stage.is_finished() {
            return;
        }
        if key != ROWS && key != StageKey::Totals {
            stage.units_done += shard.units;
        }
        if key.has_equal_units()
            && let Some(node) = shard.node
        {
            stage.by_worker.entry(node.clone()).or_default().add(shard);
        }
    }

    /// Sets the completed and total rows of the job's regular shards. `done` includes the rows that earlier leaders
    /// recorded.
    pub fn set_rows(&mut self, done: u64, total: Option<u64>) {
        for (key, stage) in self.stages.iter_mut().filter(|(key, _)| key.reads_rows()) {
            stage.units_total = total;
            if *key == ROWS {
                stage.units_done = done;
            }
        }
    }

    pub fn set_merged_rows(&mut self, rows: u64) {
        self.stages.entry(StageKey::Own(Stage::Merge)).and_modify(|stage| stage.rows = Some(rows));
    }

    /// Sets the progress of the current pass of totals, and the rows that it has read.
    pub fn set_totals(&mut self, (done, total): (u64, u64), rows: u64) {
        if let Some(stage) = self.stages.get_mut(&StageKey::Totals) {
            (stage.units_done, stage.rows) = (permille_of(done, total), Some(rows));
        }
    }

    /// Finishes a stage, and with it all earlier ones.
    pub fn finish(&mut self, key: StageKey) {
        for (_, stage) in self.stages.range_mut(..=key).filter(|(_, stage)| !stage.is_finished()) {
            stage.end(StageState::Finished);
        }
    }

    /// Marks the running stages as stopped, when this leader no longer schedules the job.
    pub fn stop(&mut self, now_ms: u64) {
        for stage in self.stages.values_mut().filter(|stage| stage.state == StageState::Running) {
            stage.span_ms = stage.span_ms.map(|(first, _)| (first, now_ms));
            stage.end(StageState::Stopped);
        }
    }
}

/// Read-only queries of the statistics, and the progress derived from them.
impl JobFigures {
    /// Returns the stages that may be in the scheduler, each under a job id of its own.
    pub fn own_stages(&self) -> Vec<Stage> {
        self.stages.keys().filter_map(|key| if let StageKey::Own(stage) = key { Some(*stage) } else { None }).collect()
    }

    /// Returns the progress over all stages, or `None` if the job has a single pass, whose row count is its progress.
    pub fn progress(&mut self) -> Option<StagedProgress> {
        let passes = self.stages.iter().filter(|(key, _)| key.is_full_pass());
        let (count, sum) = passes.fold((0_u64, 0_u64), |(count, sum), (_, stage)| (count + 1, sum + stage.permille()));
        let own = sum.checked_div(count)?;
        let permille = match self.stages.get(&StageKey::Totals) {
            Some(totals) => (totals.permille() * TOTALS_PERMILLE + own * (PERMILLE - TOTALS_PERMILLE)) / PERMILLE,
            None if count > 1 => own,
            None => return None,
        };
        self.permille = self.permille.max(permille).min(PERMILLE - 1);
        // Skip the index stage, because it runs concurrently with the stage that follows it.
        let current =
            self.stages.iter().position(|(key, stage)| !stage.is_finished() && *key != StageKey::Own(Stage::Index));
        let position = current.unwrap_or(self.stages.len() - 1);
        Some(StagedProgress {
            stage: self.stages.keys().nth(position)?.name(),
            number: position as u32 + 1,
            stages: self.stages.len() as u32,
            permille: self.permille as u32,
        })
    }

    /// Estimates the remaining work. A stage is estimated from its own completed shards, or else as the mean time of
    /// the measured passes over all rows.
    pub fn backlog(&self) -> StageBacklog {
        let passes = self.stages.iter().filter(|(key, _)| key.is_full_pass());
        let measured = passes.filter_map(|(_, stage)| Some(stage.measured.unit_us()? * stage.units_total? as f64));
        let (count, sum_us) = measured.fold((0.0_f64, 0.0_f64), |(count, sum), us| (count + 1.0, sum + us));
        let pass_us = (count > 0.0).then(|| sum_us / count);
        let blocks =
            self.stages.get(&ROWS).and_then(|rows| rows.units_total).map_or(1, |rows| rows.div_ceil(BLOCK_ROWS));
        let (mut work_us, mut shards) = (Some(0.0_f64), 0_u64);
        for (key, stage) in self.stages.iter().filter(|(_, stage)| !stage.is_finished()) {
            let own_us = match stage.units_left().zip(stage.measured.unit_us()) {
                Some((units, unit_us)) => Some(units as f64 * unit_us),
                None if key.is_full_pass() => pass_us,
                None => Some(0.0),
            };
            work_us = work_us.zip(own_us).map(|(sum, own)| sum + own);
            shards = shards.max(match stage.units_left() {
                Some(rows) if key.reads_rows() => rows.div_ceil(BLOCK_ROWS),
                Some(units) => units,
                None if key.is_full_pass() => blocks,
                None => 1,
            });
        }
        let passes = || self.stages.iter().filter(|(key, _)| key.is_full_pass()).map(|(_, stage)| stage.state);
        let holds_runs = passes().count() > 1
            && passes().any(|state| state != StageState::Pending)
            && passes().any(|state| state != StageState::Finished);
        StageBacklog { work_us, pass_us, shards, holds_runs }
    }

    pub fn views(&self, now_ms: u64) -> Vec<StageView> {
        let view = |(key, stage): (&StageKey, &StageFigures)| {
            let is_scan = matches!(key, StageKey::Own(Stage::Window(_, WindowStep::Scan)));
            let rows = match key {
                _ if key.reads_rows() => Some(stage.units_done),
                StageKey::Own(Stage::Window(level, _)) if stage.is_finished() => {
                    let arguments = self.stages.get(&StageKey::Own(Stage::Window(*level, WindowStep::Arguments)));
                    arguments.map(|arguments| arguments.units_done)
                }
                _ => stage.rows,
            };
            let end_ms = |last_ms: u64| if stage.state == StageState::Running { now_ms } else { last_ms };
            StageView {
                name: key.name(),
                state: stage.state,
                permille: stage.permille() as u32,
                started_at_ms: stage.span_ms.map(|(first, _)| first),
                elapsed_ms: stage.span_ms.map_or(0, |(first, last)| end_ms(last).saturating_sub(first)),
                rows,
                shards: stage.measured.shards,
                shard_times: stage.shard_times(),
                written_bytes: stage.bytes.written,
                spilled_bytes: stage.bytes.spilled,
                exchanged_bytes: stage.bytes.fetched,
                skew_percent: if is_scan { stage.skew_percent() } else { None },
                slow_worker: stage.find_slow_worker(),
            }
        };
        self.stages.iter().map(view).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARGUMENTS: StageKey = StageKey::Own(Stage::Window(0, WindowStep::Arguments));
    const SCAN: StageKey = StageKey::Own(Stage::Window(0, WindowStep::Scan));
    const MERGE: StageKey = StageKey::Own(Stage::Merge);
    const JOB_ROWS: u64 = 10 * BLOCK_ROWS;

    fn shard(units: u64, busy_ms: u64) -> MeasuredShard<'static> {
        MeasuredShard { units, busy_us: busy_ms * 1000, ..MeasuredShard::default() }
    }

    fn planned(window_levels: u8, merges: bool) -> JobFigures {
        let mut figures = JobFigures::default();
        figures.plan(window_levels, merges, true);
        figures.set_rows(0, Some(JOB_ROWS));
        figures
    }

    fn progress(figures: &mut JobFigures) -> (String, u32) {
        let progress = figures.progress().unwrap();
        (progress.to_string(), progress.permille)
    }

    fn view(figures: &JobFigures, key: StageKey) -> StageView {
        figures.views(100).into_iter().find(|view| view.name == key.name()).unwrap()
    }

    #[test]
    fn progress_counts_all_stages() {
        let mut figures = planned(1, true);
        figures.completed(ARGUMENTS, &shard(JOB_ROWS / 2, 1), 0);
        assert_eq!(progress(&mut figures), ("window arguments (1 of 5)".into(), 125));
        figures.finish(ROWS);
        assert_eq!(progress(&mut figures), ("merge (4 of 5)".into(), 750));
        figures.finish(MERGE);
        assert_eq!(progress(&mut figures), ("commit (5 of 5)".into(), 999));
    }

    #[test]
    fn job_with_a_single_pass_reports_no_stage_progress() {
        let mut figures = planned(0, false);
        figures.leased(ROWS, 0);
        assert_eq!(figures.progress(), None);
        assert!(!figures.backlog().holds_runs);
    }

    #[test]
    fn second_pass_of_totals_does_not_reset_progress() {
        let mut figures = JobFigures::default();
        figures.plan_totals();
        figures.set_totals((1, 2), 10);
        assert_eq!(progress(&mut figures), ("totals (1 of 2)".into(), 166));
        figures.plan_totals();
        assert_eq!(progress(&mut figures).1, 166);
        figures.plan(0, true, false);
        assert_eq!(progress(&mut figures), ("rows (2 of 3)".into(), 333));
    }

    #[test]
    fn remaining_work_is_extrapolated_from_measured_stages() {
        let mut figures = planned(1, true);
        assert_eq!(figures.backlog().work_us, None);
        figures.completed(ARGUMENTS, &shard(JOB_ROWS / 2, 1_024), 0);
        assert_eq!(figures.backlog().work_us, Some(7.0 * 1_024_000.0));
        figures.finish(ROWS);
        let backlog = figures.backlog();
        assert_eq!((backlog.work_us, backlog.shards), (Some(2_048_000.0), 10));
        figures.begin(MERGE, Some(4));
        figures.completed(MERGE, &shard(1, 100), 0);
        let backlog = figures.backlog();
        assert_eq!((backlog.work_us, backlog.shards), (Some(300_000.0), 3));
    }

    #[test]
    fn runs_are_held_until_the_last_stage_that_reads_them_ends() {
        let mut figures = planned(0, true);
        assert!(!figures.backlog().holds_runs);
        figures.leased(ROWS, 0);
        assert!(figures.backlog().holds_runs);
        figures.finish(ROWS);
        assert!(figures.backlog().holds_runs);
        figures.finish(MERGE);
        assert!(!figures.backlog().holds_runs);
    }

    #[test]
    fn recomputed_shard_adds_to_the_byte_count_but_not_the_row_count() {
        let mut figures = planned(1, false);
        let bytes = RunBytes { written: 10, spilled: 4, ..RunBytes::default() };
        let all_rows = MeasuredShard { bytes, ..shard(JOB_ROWS, 1) };
        figures.leased(ARGUMENTS, 2);
        figures.completed(ARGUMENTS, &all_rows, 5);
        figures.finish(ARGUMENTS);
        figures.completed(ARGUMENTS, &all_rows, 50);
        let view = view(&figures, ARGUMENTS);
        assert_eq!((view.state, view.elapsed_ms, view.rows), (StageState::Finished, 3, Some(JOB_ROWS)));
        assert_eq!((view.shards, view.written_bytes, view.spilled_bytes), (2, 20, 8));
    }

    #[test]
    fn large_partition_is_reported_as_skew() {
        let skew = |largest_mb: u64| {
            let mut figures = planned(1, false);
            for megabytes in [1; 10].into_iter().chain([largest_mb]) {
                let bytes = RunBytes { read: megabytes << 20, ..RunBytes::default() };
                figures.completed(SCAN, &MeasuredShard { bytes, ..shard(1, 1) }, 0);
            }
            figures.finish(SCAN);
            view(&figures, SCAN).skew_percent
        };
        assert_eq!([skew(2), skew(90)], [None, Some(90)]);
    }

    #[test]
    fn slow_worker_is_detected_by_its_time_per_row() {
        let [one, other] = ["w1", "w2"].map(|name| NodeId::try_from(name.to_owned()).unwrap());
        let slow_worker = |other_rows: u64| {
            let mut figures = planned(0, false);
            for _ in 0..3 {
                figures.completed(ROWS, &MeasuredShard { node: Some(&one), ..shard(4_000, 200) }, 0);
                figures.completed(ROWS, &MeasuredShard { node: Some(&other), ..shard(other_rows, 200) }, 0);
            }
            figures.finish(ROWS);
            view(&figures, ROWS).slow_worker
        };
        assert_eq!(slow_worker(3_000), None);
        assert_eq!(slow_worker(1_000), Some(SlowWorker { node: other.clone(), time_percent: 400 }));
    }

    #[test]
    fn shard_duration_statistics_use_bounded_memory() {
        let mut figures = planned(0, false);
        for busy_ms in 1..=10_000 {
            figures.completed(ROWS, &shard(1, busy_ms), 0);
        }
        assert!(figures.stages[&ROWS].samples_us.len() < SAMPLES_MAX);
        let times = view(&figures, ROWS).shard_times.unwrap();
        assert_eq!((times.min_ms, times.max_ms), (1, 10_000));
        assert!(times.median_ms.abs_diff(5_000) < 100, "{times:?}");
        assert!(times.p90_ms.abs_diff(9_000) < 100, "{times:?}");
    }
}
