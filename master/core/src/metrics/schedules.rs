//! Metrics of recurring jobs: the outcomes of their runs.

use super::jobs::OTHERS;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use quipu_master_jobs::entry::JobTable;
use quipu_master_jobs::schedules::ScheduleFigures;
use quipu_master_store::collect::{counters, gauges};
use quipu_master_store::record::RunHistory;
use std::fmt;
use std::sync::Arc;

/// The maximum number of schedules that get their own metrics (seven lines each). The oldest schedules are exported.
const SCHEDULES_EXPORTED_MAX: usize = 100;

/// The exported values of one schedule, or the sum of all schedules beyond the limit.
#[derive(Debug, Default, PartialEq)]
struct Line {
    schedule: String,
    namespace: String,
    runs: [(&'static str, u64); 6],
    failures_in_a_row: u64,
}

/// Reads the dispatcher's statistics of schedules at each scrape.
pub struct SchedulesCollector {
    pub jobs: Arc<JobTable>,
}

impl fmt::Debug for SchedulesCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SchedulesCollector").finish_non_exhaustive()
    }
}

impl Collector for SchedulesCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let lines = lines(&self.jobs.schedule_figures());
        let line_labels = |line: &Line| [("schedule", line.schedule.clone()), ("namespace", line.namespace.clone())];
        let runs = lines.iter().flat_map(|line| {
            line.runs.map(|(outcome, count)| {
                let [schedule, namespace] = line_labels(line);
                ([schedule, namespace, ("outcome", outcome.to_owned())], count)
            })
        });
        counters(&mut encoder, "quipu_schedule_runs", "Scheduled runs that finished or were skipped", runs)?;
        let failures = lines.iter().map(|line| (line_labels(line), line.failures_in_a_row as i64));
        let help = "Runs of a schedule that failed or were refused since the last success";
        gauges(&mut encoder, "quipu_schedule_failures_in_a_row", help, failures)
    }
}

fn lines(all: &[ScheduleFigures]) -> Vec<Line> {
    let (named, others) = all.split_at(all.len().min(SCHEDULES_EXPORTED_MAX));
    let mut lines: Vec<Line> = named.iter().map(line).collect();
    let together = others.iter().map(line).reduce(|mut sum, line| {
        sum.runs.iter_mut().zip(line.runs).for_each(|((_, sum), (_, count))| *sum += count);
        sum.failures_in_a_row = sum.failures_in_a_row.max(line.failures_in_a_row);
        sum
    });
    lines.extend(together.map(|sum| Line { schedule: OTHERS.into(), namespace: OTHERS.into(), ..sum }));
    lines
}

fn line(figures: &ScheduleFigures) -> Line {
    let RunHistory { succeeded, failed, cancelled, refused, overlapped, failures_in_a_row, .. } = figures.history;
    let missed = figures.skipped.saturating_sub(refused + overlapped);
    let runs = [
        ("succeeded", succeeded),
        ("failed", failed),
        ("cancelled", cancelled),
        ("refused", refused),
        ("overlapped", overlapped),
        ("missed", missed),
    ];
    let (schedule, namespace) = (figures.schedule.to_string(), figures.namespace.to_string());
    Line { schedule, namespace, runs, failures_in_a_row }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::access::Namespace;
    use quipu_spec::ids::ScheduleId;

    #[test]
    fn metrics_of_schedules_beyond_the_limit_are_aggregated() {
        let figures = |number: usize| ScheduleFigures {
            schedule: ScheduleId(number as u64),
            namespace: Namespace::default(),
            skipped: 6,
            history: RunHistory { refused: 1, overlapped: 2, failures_in_a_row: number as u64, ..Default::default() },
        };
        let all: Vec<_> = (1..=SCHEDULES_EXPORTED_MAX + 2).map(figures).collect();
        let lines = lines(&all);
        assert_eq!(lines.len(), SCHEDULES_EXPORTED_MAX + 1);
        assert_eq!((lines[0].schedule.as_str(), lines[0].runs[5]), ("1", ("missed", 3)));
        let last = lines.last().expect("others");
        assert_eq!((last.schedule.as_str(), last.runs[5], last.failures_in_a_row), (OTHERS, ("missed", 6), 102));
    }
}
