//! `quipu schedule`: recurring jobs.

use crate::cmd::flags::choice;
use crate::cmd::job::print_list;
use crate::cmd::queue::{MISSED_RUNS, OVERLAPS, ms};
use crate::cmd::submit_retry::SubmitRetry;
use crate::cmd::{Context, Session, job, parse};
use crate::failure::{Exit, Failure, sanitise};
use crate::output::Format;
use crate::output::safe_json::write_pretty_json;
use clap::{Args, Subcommand};
use quipu_api::calendar::{CronPattern, rfc3339};
use quipu_api::service::{ScheduleChange, ScheduleView};
use quipu_net::spec_json::SpecJson;
use quipu_run::select;
use quipu_spec::dataset::CommitMode;
use quipu_spec::job::{MissedRuns, Overlap, ScheduleSpec};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use uuid::Uuid;

/// Manage recurring jobs
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu submit eval '1 + 1' --cron '30 6 * * MON-FRI' --tz Europe/Paris
  quipu schedule list
  quipu schedule show nightly
  quipu schedule run-now 3 --wait
  quipu schedule edit 3 --cron @hourly --overlap queue
  quipu schedule pause 3
  quipu schedule resume 3
  quipu schedule remove 3 4")]
pub(crate) enum ScheduleCommand {
    /// List schedules
    List(ListArgs),
    /// Show the details of a schedule
    Show(ShowArgs),
    /// Submit a schedule's job now, and print its ID
    ///
    /// The job runs even if another run is in progress. The schedule is not affected.
    #[command(name = "run-now")]
    RunNow(RunArgs),
    /// Change a schedule
    ///
    /// Jobs that it has already submitted are not affected. A new cron pattern restarts its sequence of runs.
    Edit(EditArgs),
    /// Pause schedules
    Pause(IdsArgs),
    /// Resume schedules; runs that were due in between count as missed
    Resume(IdsArgs),
    /// Remove schedules; the jobs that they submitted are kept
    Remove(IdsArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Output format: table, json, ndjson or csv
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// A schedule, by ID or name
    #[arg(value_name = "SCHEDULE")]
    schedule: String,
    /// Output format: table or json
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// A schedule, by ID or name
    #[arg(value_name = "SCHEDULE")]
    schedule: String,
    /// Wait for the job to end, and exit with its exit code
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct EditArgs {
    /// A schedule, by ID or name
    #[arg(value_name = "SCHEDULE")]
    schedule: String,
    #[command(flatten)]
    changes: Changes,
}

/// The changes to a schedule, of which at least one is required.
#[derive(Debug, Default, Args)]
#[group(required = true, multiple = true)]
struct Changes {
    /// The whole schedule as JSON, like `spec` in `quipu schedule show -O json`; - is standard input
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// New cron pattern
    #[arg(long, value_name = "PATTERN")]
    cron: Option<String>,
    /// New time zone, such as Europe/Paris
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// What to do with runs that were due while no master was running
    #[arg(long, value_name = "WHAT", value_parser = choice(MISSED_RUNS))]
    missed: Option<MissedRuns>,
    /// Catch up on runs that are at most this late, such as 1h; skip older ones
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, conflicts_with = "missed")]
    missed_within: Option<Duration>,
    /// What to do when a run is due before the previous one has ended
    #[arg(long, value_name = "WHAT", value_parser = choice(OVERLAPS))]
    overlap: Option<Overlap>,
    /// New name for its jobs
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// New priority for its jobs
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = parse::priority)]
    priority: Option<i8>,
}

#[derive(Debug, Args)]
pub(crate) struct IdsArgs {
    /// Schedules, by ID or name
    #[arg(required = true, value_name = "SCHEDULE")]
    schedules: Vec<String>,
}

const HEADER: [&str; 9] = ["schedule", "cron", "zone", "next", "last job", "outcome", "runs", "name", "namespace"];

impl ScheduleCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        context.require_cluster()?;
        let session = Session::open(context).await?;
        match self {
            Self::List(args) => {
                let schedules = session.service.schedules(None).await?;
                print_list(args.format, &schedules, &HEADER, cells, &mut io::stdout().lock())
                    .map_err(|error| Failure::write(&error, &"standard output"))
            }
            Self::Show(args) => {
                let found = session.service.schedule(select::schedule(&session, &args.schedule).await?).await?;
                show(args.format, &found, &mut io::stdout().lock())
                    .map_err(|error| Failure::write(&error, &"standard output"))
            }
            Self::RunNow(args) => {
                let (schedule, key) = (select::schedule(&session, &args.schedule).await?, Uuid::new_v4().to_string());
                let mut retry = SubmitRetry::new(&session, false);
                let job = retry.call(async |service| service.run_schedule(schedule, Some(key.clone())).await).await?.id;
                writeln!(io::stdout().lock(), "{job}").map_err(|error| Failure::write(&error, &"standard output"))?;
                if args.wait { job::wait_all(&session, &[job], async |_| Ok(())).await } else { Ok(()) }
            }
            Self::Edit(args) => {
                let id = select::schedule(&session, &args.schedule).await?;
                let mut spec = session.service.schedule(id).await?.spec;
                args.changes.apply(&mut spec)?;
                let view = session.service.edit_schedule(id, spec).await?;
                session.note(format_args!("schedule {id}: the next run is {}", next(&view)));
                Ok(())
            }
            Self::Pause(args) => change(&session, args, ScheduleChange::Pause).await,
            Self::Resume(args) => change(&session, args, ScheduleChange::Resume).await,
            Self::Remove(args) => change(&session, args, ScheduleChange::Remove).await,
        }
    }
}

impl Changes {
    fn apply(self, spec: &mut ScheduleSpec) -> Result<(), Failure> {
        if let Some(file) = &self.file {
            *spec = read_spec(file)?;
        }
        if let Some(cron) = self.cron {
            spec.cron = cron;
        }
        if let Some(zone) = self.tz {
            spec.time_zone = zone;
        }
        if let Some(missed) = self.missed {
            (spec.missed, spec.missed_within_ms) = (missed, None);
        }
        if let Some(within) = self.missed_within {
            (spec.missed, spec.missed_within_ms) = (MissedRuns::Run, Some(ms(within)));
        }
        spec.overlap = self.overlap.unwrap_or(spec.overlap);
        if self.name.is_some() {
            spec.job.name = self.name;
        }
        spec.job.queue.priority = self.priority.unwrap_or(spec.job.queue.priority);
        CronPattern::parse(&spec.cron, &spec.time_zone).map_err(|error| Failure::usage(error.to_string())).map(drop)
    }
}

fn read_spec(file: &Path) -> Result<ScheduleSpec, Failure> {
    let text = if file == Path::new("-") { io::read_to_string(io::stdin()) } else { std::fs::read_to_string(file) };
    let text = text.map_err(|error| Failure::read(&error, &file.display()))?;
    ScheduleSpec::from_json(text.as_bytes()).map_err(|error| {
        Failure::new(Exit::Data, format!("{}: {error}", file.display()))
            .hint("it is the field `spec` of quipu schedule show -O json")
    })
}

async fn change(session: &Session, args: IdsArgs, change: ScheduleChange) -> Result<(), Failure> {
    for schedule in args.schedules {
        let schedule = select::schedule(session, &schedule).await?;
        let view = session.service.change_schedule(schedule, change).await?;
        match (change, view.next_at_ms) {
            (ScheduleChange::Pause, _) => session.note(format_args!("schedule {schedule} is paused")),
            (ScheduleChange::Resume, Some(at)) => {
                session.note(format_args!("schedule {schedule} runs next at {}", rfc3339(at)));
            }
            (ScheduleChange::Resume, None) => session.note(format_args!("schedule {schedule} has no further run")),
            (ScheduleChange::Remove, _) => session.note(format_args!("schedule {schedule} is removed")),
        }
    }
    Ok(())
}

fn next(view: &ScheduleView) -> String {
    match view.next_at_ms {
        _ if view.paused => "paused".into(),
        Some(at) => rfc3339(at),
        None => "never".into(),
    }
}

/// Describes the outcome of the last run that has ended or was refused.
fn outcome(view: &ScheduleView) -> String {
    let last = match (&view.refused, &view.last_end) {
        (Some(_), _) => "refused",
        (None, Some(end)) => end.state.name(),
        (None, None) => return String::new(),
    };
    match view.failures_in_a_row {
        0 | 1 => last.to_owned(),
        count => format!("{last}, {count} failures in a row"),
    }
}

fn cells(view: &ScheduleView) -> Vec<String> {
    vec![
        view.id.to_string(),
        view.spec.cron.clone(),
        view.spec.time_zone.clone(),
        next(view),
        view.last_job.map(|job| job.to_string()).unwrap_or_default(),
        outcome(view),
        view.runs.to_string(),
        view.spec.job.name.clone().unwrap_or_default(),
        view.spec.job.queue.namespace.to_string(),
    ]
}

fn show(format: Format, view: &ScheduleView, out: &mut dyn Write) -> io::Result<()> {
    match format {
        Format::Json => write_pretty_json(out, view),
        Format::Table => {
            let missed = match (view.spec.missed, view.spec.missed_within_ms) {
                (MissedRuns::Skip, _) => "skipped".to_owned(),
                (MissedRuns::Run, None) => "caught up".to_owned(),
                (MissedRuns::Run, Some(ms)) => format!("caught up if they are at most {} s late", ms / 1000),
            };
            let overlap = match view.spec.overlap {
                Overlap::Skip => "a run is skipped while an earlier one is running",
                Overlap::Queue => "a run waits for the earlier one",
                Overlap::Replace => "a run cancels the earlier one",
                Overlap::Allow => "runs may overlap",
            };
            let failed = view.last_end.as_ref().and_then(|end| {
                let error = end.error.as_ref()?;
                Some(("error", format!("job {} at {}: {}", end.job, rfc3339(end.at_ms), error.message)))
            });
            let refused = view
                .refused
                .as_ref()
                .map(|run| ("refused", format!("the run of {}: {}", rfc3339(run.at_ms), run.error.message)));
            let lines = [
                ("schedule", view.id.to_string()),
                ("cron", view.spec.cron.clone()),
                ("time zone", view.spec.time_zone.clone()),
                ("kind", view.spec.job.kind.name().to_owned()),
                ("name", view.spec.job.name.clone().unwrap_or_default()),
                ("next", next(view)),
                ("last", view.last_at_ms.map(rfc3339).unwrap_or_default()),
                ("last job", view.last_job.map(|job| job.to_string()).unwrap_or_default()),
                ("outcome", outcome(view)),
                ("runs", view.runs.to_string()),
                ("skipped", format!("{}; missed runs are {missed}", view.missed)),
                ("overlap", overlap.to_owned()),
            ];
            let output = view.spec.job.sink.as_ref().zip(view.spec.job.commit).map(|(sink, commit)| {
                let mode = match commit.mode {
                    CommitMode::Append => "append",
                    CommitMode::OverwritePartitions => "overwrite partitions",
                    CommitMode::Create | CommitMode::Overwrite => "overwrite",
                };
                ("output", format!("{} ({mode})", sink.folder))
            });
            let earlier = Vec::from_iter(view.spec.after.iter().map(|other| format!("schedule {other}")));
            let after = (!earlier.is_empty()).then(|| ("after", earlier.join(", ")));
            for (name, value) in lines.into_iter().chain(after).chain(output).chain(failed).chain(refused) {
                writeln!(out, "{name:<10} {}", sanitise(&value))?;
            }
            Ok(())
        }
        Format::Plain
        | Format::Ndjson
        | Format::Csv
        | Format::Tsv
        | Format::Xlsx
        | Format::Parquet
        | Format::Arrow
        | Format::Chart
        | Format::Svg => print_list(format, std::slice::from_ref(view), &HEADER, cells, out),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_api::service::{Code, EndedRun, JobState, RefusedRun, ServiceError};
    use quipu_spec::ids::{JobId, ScheduleId};

    fn view() -> ScheduleView {
        let spec =
            r#"{"cron":"@daily","time_zone":"Asia/Tokyo","job":{"kind":{"eval":{"formulas":["1"]}},"name":"n"}}"#;
        ScheduleView {
            id: ScheduleId(3),
            spec: serde_json::from_str(spec).unwrap(),
            paused: false,
            next_at_ms: Some(1_800_000_000_000),
            last_at_ms: Some(1_799_913_600_000),
            last_job: Some(JobId(17)),
            runs: 2,
            missed: 1,
            refused: None,
            last_end: Some(EndedRun {
                job: JobId(17),
                state: JobState::Succeeded,
                at_ms: 1_799_913_601_000,
                error: None,
            }),
            failures_in_a_row: 0,
        }
    }

    #[test]
    fn editing_a_schedule_changes_only_the_given_fields() {
        let before = view().spec;
        let edited = |changes: Changes| {
            let mut spec = before.clone();
            changes.apply(&mut spec).map(|()| spec).map_err(|failure| failure.exit)
        };
        let hourly = edited(Changes { cron: Some("@hourly".into()), ..Changes::default() }).unwrap();
        assert_eq!(hourly, ScheduleSpec { cron: "@hourly".into(), ..before.clone() });
        let within = Changes { missed_within: Some(Duration::from_secs(60)), ..Changes::default() };
        let within = edited(within).unwrap();
        assert_eq!((within.missed, within.missed_within_ms), (MissedRuns::Run, Some(60_000)));
        assert_eq!(edited(Changes { cron: Some("often".into()), ..Changes::default() }), Err(Exit::Usage));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, serde_json::to_string(&hourly).unwrap()).unwrap();
        let from_file = Changes { file: Some(file.path().into()), tz: Some("UTC".into()), ..Changes::default() };
        assert_eq!(edited(from_file).unwrap(), ScheduleSpec { time_zone: "UTC".into(), ..hourly });
    }

    #[test]
    fn schedule_is_printed_as_a_table_row_or_in_detail() {
        assert_eq!(
            cells(&view()),
            ["3", "@daily", "Asia/Tokyo", "2027-01-15T08:00:00Z", "17", "succeeded", "2", "n", "default"]
        );
        assert_eq!(cells(&ScheduleView { paused: true, ..view() })[3], "paused");
        assert_eq!(cells(&ScheduleView { next_at_ms: None, ..view() })[3], "never");
        let mut out = Vec::new();
        show(Format::Table, &view(), &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.contains("last       2027-01-14T08:00:00Z\n"), "{text}");
        assert!(text.contains("skipped    1; missed runs are skipped\n") && !text.contains("refused"), "{text}");
        let error = ServiceError::new(Code::NamespaceJobs, "too many jobs");
        let last_end = Some(EndedRun {
            job: JobId(16),
            state: JobState::Failed,
            at_ms: 1_799_913_600_000,
            error: Some(ServiceError::new(Code::RowFailed, "row 7 divides by zero")),
        });
        let failed = ScheduleView { last_end, failures_in_a_row: 1, ..view() };
        assert_eq!(cells(&failed)[5], "failed");
        let mut out = Vec::new();
        show(Format::Table, &failed, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.ends_with("error      job 16 at 2027-01-14T08:00:00Z: row 7 divides by zero\n"), "{text}");
        let refused = Some(RefusedRun { at_ms: 1_799_913_600_000, error });
        assert_eq!(
            cells(&ScheduleView { refused: refused.clone(), failures_in_a_row: 3, ..failed })[5],
            "refused, 3 failures in a row"
        );
        let mut out = Vec::new();
        show(Format::Table, &ScheduleView { refused, ..view() }, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.ends_with("refused    the run of 2027-01-14T08:00:00Z: too many jobs\n"), "{text}");
    }
}
