//! Prints jobs.

use crate::failure::sanitise;
use crate::output::Format;
use crate::output::safe_json::{write_json_line, write_pretty_json};
use crate::output::table::TextTable;
use quipu_api::calendar::rfc3339;
use quipu_api::detail::JobDetail;
use quipu_api::service::{JobState, JobView, ShardCounts};
use quipu_api::stages::StageView;
use quipu_calc::render::record::csv_line;
use quipu_spec::job::{Dependency, DependencyEnd};
use std::io::{self, Write};

const HEADER: [&str; 11] =
    ["job", "kind", "state", "priority", "rows", "failed", "seconds", "name", "submitted", "namespace", "labels"];
const STAGE_HEADER: [&str; 10] =
    ["stage", "state", "seconds", "rows", "shards", "median s", "longest s", "runs MB", "spilled MB", "exchanged MB"];

pub(super) fn jobs(format: Format, jobs: &[JobView], out: &mut dyn Write) -> io::Result<()> {
    print_list(format, jobs, &HEADER, list_cells, out)
}

fn list_cells(job: &JobView) -> Vec<String> {
    let rows = match job.rows_total {
        Some(total) if job.state == JobState::Succeeded || total == job.rows_done => total.to_string(),
        Some(total) => format!("{} of {total}", job.rows_done),
        None => job.rows_done.to_string(),
    };
    vec![
        job.id.to_string(),
        job.kind.clone(),
        state(job),
        job.priority.to_string(),
        rows,
        job.rows_failed.to_string(),
        seconds(job.elapsed_ms),
        job.name.clone().unwrap_or_default(),
        rfc3339(job.submitted_at_ms / 1000 * 1000),
        job.namespace.to_string(),
        labels(job),
    ]
}

fn labels(job: &JobView) -> String {
    job.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
}

/// Prints `things` in `format`: serialised as objects for JSON and NDJSON, and otherwise as the rows that `cells`
/// returns.
pub fn print_list<T: serde::Serialize>(
    format: Format,
    things: &[T],
    header: &[&str],
    cells: impl Fn(&T) -> Vec<String>,
    out: &mut dyn Write,
) -> io::Result<()> {
    match format {
        Format::Json => write_pretty_json(out, things),
        Format::Ndjson => things.iter().try_for_each(|thing| write_json_line(out, thing)),
        Format::Csv | Format::Tsv => {
            let delimiter = if format == Format::Tsv { b'\t' } else { b',' };
            let line = |cells: Vec<String>| {
                let line = csv_line(cells, delimiter);
                String::from_utf8_lossy(&line).trim_end_matches('\n').to_owned()
            };
            writeln!(out, "{}", header.join(&char::from(delimiter).to_string()))?;
            things.iter().try_for_each(|thing| writeln!(out, "{}", sanitise(&line(cells(thing)))))
        }
        Format::Plain => things
            .iter()
            .try_for_each(|thing| writeln!(out, "{}", sanitise(cells(thing).first().map_or("", String::as_str)))),
        Format::Table => {
            let mut table = TextTable::new(header.iter().copied());
            for thing in things {
                table.row(cells(thing), out)?;
            }
            table.finish(out)
        }
        Format::Parquet | Format::Arrow | Format::Xlsx | Format::Chart | Format::Svg => {
            Err(io::Error::other("a list can't be written in a binary format or as a chart; give -O json or csv"))
        }
    }
}

pub(super) fn job(
    format: Format,
    job: &JobView,
    detail: Option<&JobDetail>,
    stages: &[StageView],
    out: &mut dyn Write,
) -> io::Result<()> {
    let warnings = detail.map_or(&[][..], |detail| &detail.warnings);
    let output = detail.and_then(|detail| Some(detail.spec.sink.as_ref()?.folder.clone()));
    if format != Format::Table {
        return if format == Format::Json {
            let mut document = serde_json::to_value(job)?;
            if !warnings.is_empty() {
                document["warnings"] = warnings.into();
            }
            if let Some(output) = output {
                document["output"] = output.into();
            }
            if !stages.is_empty() {
                document["stages"] = serde_json::to_value(stages)?;
            }
            write_pretty_json(out, &document)
        } else {
            print_list(format, std::slice::from_ref(job), &HEADER, list_cells, out)
        };
    }
    let mut lines = vec![
        ("job", job.id.to_string()),
        ("kind", job.kind.clone()),
        ("name", job.name.clone().unwrap_or_default()),
        ("state", state(job)),
        ("priority", job.priority.to_string()),
        ("namespace", job.namespace.to_string()),
        ("labels", labels(job)),
        ("submitted", rfc3339(job.submitted_at_ms)),
        ("not before", job.not_before_ms.map(rfc3339).unwrap_or_default()),
        ("after", job.after.iter().map(dependency).collect::<Vec<_>>().join(", ")),
        ("schedule", job.schedule.map(|id| id.to_string()).unwrap_or_default()),
        ("retry of", job.retry_of.map(|id| id.to_string()).unwrap_or_default()),
        ("retries", job.retries.to_string()),
        ("ended", job.ended_at_ms.map(rfc3339).unwrap_or_default()),
        ("seconds", seconds(job.elapsed_ms)),
        ("rows", job.rows_total.map_or_else(|| "not known yet".into(), |n| n.to_string())),
        ("rows done", job.rows_done.to_string()),
        ("rows failed", job.rows_failed.to_string()),
        ("shards done", job.shards.done.to_string()),
        ("shards leased", job.shards.leased.to_string()),
        ("shards waiting", job.shards.queued.to_string()),
        ("shards verified", verified(&job.shards)),
        ("attempts retried", job.shards.retried.to_string()),
        ("attempts speculative", job.shards.speculative.to_string()),
        ("trace", job.traceparent.clone().unwrap_or_default()),
    ];
    lines.extend(job.progress.iter().map(|progress| ("progress", format!("{} %, {progress}", progress.permille / 10))));
    lines.extend(output.map(|output| ("output", output)));
    if detail.is_some_and(|detail| detail.spec.commit.as_ref().is_some_and(|commit| commit.by_client)) {
        lines.push(("commit", "by the client, after the job has succeeded".into()));
    }
    lines.extend(warnings.iter().map(|warning| ("warning", warning.clone())));
    lines.extend(stages.iter().flat_map(StageView::warnings).map(|warning| ("bottleneck", warning)));
    lines.extend(job.error.iter().map(|error| ("error", format!("{} ({})", error.message, error.code))));
    lines.extend(job.row_errors.iter().map(|error| ("failed row", format!("{error} ({})", error.code))));
    for (name, value) in lines {
        writeln!(out, "{name:<21} {}", sanitise(&value))?;
    }
    if stages.len() > 1 {
        writeln!(out)?;
        print_list(Format::Table, stages, &STAGE_HEADER, stage_cells, out)?;
    }
    Ok(())
}

fn stage_cells(stage: &StageView) -> Vec<String> {
    let megabytes = |bytes: u64| format!("{:.1}", bytes as f64 / 1e6);
    vec![
        stage.name.clone(),
        stage.state.to_string(),
        seconds(stage.elapsed_ms),
        stage.rows.map(|rows| rows.to_string()).unwrap_or_default(),
        stage.shards.to_string(),
        stage.shard_times.map(|times| seconds(times.median_ms)).unwrap_or_default(),
        stage.shard_times.map(|times| seconds(times.max_ms)).unwrap_or_default(),
        megabytes(stage.written_bytes),
        megabytes(stage.spilled_bytes),
        megabytes(stage.exchanged_bytes),
    ]
}

fn state(job: &JobView) -> String {
    format!("{}{}", job.state.name(), if job.paused { ", paused" } else { "" })
}

fn dependency(dependency: &Dependency) -> String {
    match dependency.on {
        DependencyEnd::Success => format!("success of {}", dependency.job),
        DependencyEnd::Any => format!("any end of {}", dependency.job),
    }
}

fn verified(shards: &ShardCounts) -> String {
    match shards.verified_alone {
        0 => shards.verified.to_string(),
        alone => format!("{}, of which {alone} by one worker alone", shards.verified),
    }
}

fn seconds(ms: u64) -> String {
    format!("{}.{:03}", ms / 1000, ms % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::harness::view;
    use quipu_spec::ids::{JobId, ScheduleId};

    #[test]
    fn job_table_shows_queue_fields() {
        let on = |job, on| Dependency { job: JobId(job), on };
        let shown = JobView {
            labels: [("team".into(), "pricing".into()), ("tier".into(), "1".into())].into(),
            priority: -5,
            state: JobState::Queued,
            paused: true,
            after: vec![on(3, DependencyEnd::Success), on(4, DependencyEnd::Any)],
            not_before_ms: Some(1_800_000_000_000),
            ended_at_ms: Some(1_800_000_000_500),
            retries: 2,
            retry_of: Some(JobId(7)),
            schedule: Some(ScheduleId(8)),
            ..view(JobId(17))
        };
        let mut out = Vec::new();
        job(Format::Table, &shown, None, &[], &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        for (name, value) in [
            ("state", "queued, paused"),
            ("priority", "-5"),
            ("labels", "team=pricing tier=1"),
            ("not before", "2027-01-15T08:00:00Z"),
            ("after", "success of 3, any end of 4"),
            ("schedule", "8"),
            ("retry of", "7"),
            ("retries", "2"),
            ("ended", "2027-01-15T08:00:00.5Z"),
        ] {
            assert!(text.contains(&format!("{name:<21} {value}\n")), "{name}: {text}");
        }
    }

    #[test]
    fn job_list_has_one_cell_for_each_header_column() {
        assert_eq!(list_cells(&view(JobId(17))).len(), HEADER.len());
    }
}
