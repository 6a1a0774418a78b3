//! The flags for when a submitted job runs, and for what happens at its end.

use crate::cmd::flags::{choice, options_from_flags};
use crate::cmd::parse::{self, SubmitLimit};
use crate::cmd::select::{self, Selectors};
use clap::Args;
pub use quipu_run::queue::ms;
use quipu_run::{EndCommand, QueueRequest};
use quipu_spec::job::{MissedRuns, Overlap};
use std::time::Duration;

/// The values of `--missed`.
pub const MISSED_RUNS: &[(&str, MissedRuns, &str)] =
    &[("skip", MissedRuns::Skip, "Skip them"), ("run", MissedRuns::Run, "Run them late")];

/// The values of `--overlap`.
pub const OVERLAPS: &[(&str, Overlap, &str)] = &[
    ("skip", Overlap::Skip, "Skip the new run"),
    ("queue", Overlap::Queue, "Wait for the previous run"),
    ("replace", Overlap::Replace, "Cancel the previous run"),
    ("allow", Overlap::Allow, "Run both concurrently"),
];

/// When a job runs, and how long it is kept.
#[derive(Debug, Args)]
#[command(next_help_heading = "Queue")]
struct QueueFlags {
    /// Run after these jobs succeed, and fail if one of them does not; repeatable
    #[arg(long, value_name = "JOB,..", value_parser = select::selectors)]
    after_job: Vec<Selectors>,

    /// Run after these jobs end, whatever their outcome; repeatable
    #[arg(long, value_name = "JOB,..", value_parser = select::selectors)]
    after_job_any: Vec<Selectors>,

    /// Run after this delay, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, conflicts_with = "at")]
    after: Option<Duration>,

    /// Run at this time: 2026-12-01T06:00:00Z, or '2026-12-01 06:00' or 06:00 in the time zone of --tz
    #[arg(long, value_name = "TIME")]
    at: Option<String>,

    /// Run on a schedule: a cron pattern such as '30 6 * * MON-FRI', or @daily
    ///
    /// The fields are minute, hour, day of month, month and day of week; with six fields, seconds come first. Creates a
    /// schedule and prints its ID; see `quipu schedule`.
    #[arg(long, value_name = "PATTERN", conflicts_with_all = ["after", "at", "after_job", "after_job_any"])]
    cron: Option<String>,

    /// With --cron: let each run wait for the latest runs of these schedules, which must succeed; repeatable
    #[arg(long, value_name = "SCHEDULE,..", value_delimiter = ',', requires = "cron")]
    after_schedule: Vec<String>,

    /// Time zone of --at and --cron, such as Europe/Paris [default: the local time zone]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,

    /// What to do with runs that were due while no master was running
    #[arg(long, value_name = "WHAT", default_value = "skip", requires = "cron", value_parser = choice(MISSED_RUNS))]
    missed: MissedRuns,

    /// Catch up on runs that are at most this late, such as 1h; skip older ones
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, requires = "cron", conflicts_with = "missed")]
    missed_within: Option<Duration>,

    /// What to do when a run is due before the previous one has ended
    #[arg(long, value_name = "WHAT", default_value = "skip", requires = "cron", value_parser = choice(OVERLAPS))]
    overlap: Overlap,

    /// With --cron: snapshot the input and the lookups now, and use that snapshot for every run
    #[arg(long, requires = "cron")]
    frozen: bool,

    /// Retry the job up to this many times after an infrastructure error, such as a full disk
    #[arg(long, value_name = "N", default_value_t = 0)]
    retries: u32,

    /// Keep the ended job and its result for this long, such as 7d [default: the master's setting]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    retention: Option<Duration>,

    /// Recompute this fraction of the shards on another worker, such as 0.01, and fail if a result differs
    #[arg(long, value_name = "SHARE", default_value = "0", value_parser = parse::permille)]
    verify: u32,

    /// With N, keep only the first N rows or groups; with NAME=JOBS, run at most JOBS jobs with that NAME at once;
    /// repeatable
    #[arg(long, value_name = "N|NAME=JOBS", value_parser = parse::limit)]
    limit: Vec<SubmitLimit>,

    /// Webhook URL that the master calls when the job ends; an operator must allow its host
    #[arg(long, value_name = "URL")]
    notify: Option<String>,
}

options_from_flags!(QueueArgs(QueueRequest) from QueueFlags { after_job, after_job_any, after, at, cron, after_schedule, tz, missed, missed_within, overlap, frozen, retries, retention, verify, limit, notify });

#[derive(Clone, Debug, Default, Args)]
struct OnEndFlags {
    /// Run this shell command when the job ends; with `quipu submit`, requires --wait
    ///
    /// Its environment has JOB_ID, JOB_STATE (succeeded, failed or cancelled), JOB_NAME and JOB_ERROR. Its exit code is
    /// ignored.
    #[arg(long, value_name = "COMMAND", help_heading = "Submission")]
    on_end: Option<String>,
}

options_from_flags!(OnEnd(EndCommand) from OnEndFlags { on_end });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::harness::{session, with_jobs};
    use crate::failure::Exit;
    use clap::Parser;
    use quipu_spec::ids::JobId;
    use quipu_spec::job::{Dependency, DependencyEnd, JobSpec, QueueOptions};
    use std::path::Path;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        queue: QueueArgs,
    }

    fn parsed(args: &[&str]) -> Result<QueueArgs, clap::Error> {
        Line::try_parse_from(["x"].iter().chain(args)).map(|line| line.queue)
    }

    #[tokio::test]
    async fn queue_flags_fill_queue_options() {
        let master = with_jobs(5).await;
        let (_interrupt, session) = session(&master.spy);
        let mut queue = QueueOptions { priority: 3, ..QueueOptions::default() };
        let args = [
            "--after-job",
            "last:2",
            "--after-job-any",
            "1",
            "--retries",
            "2",
            "--retention",
            "7d",
            "--verify",
            "0.01",
            "--limit",
            "license=5",
            "--notify",
            "https://a.example",
        ];
        parsed(&args).unwrap().complete(&session, &mut queue).await.unwrap();
        let on = |job, on| Dependency { job: JobId(job), on };
        let expected = [on(4, DependencyEnd::Success), on(5, DependencyEnd::Success), on(1, DependencyEnd::Any)];
        assert_eq!(queue.after, expected);
        assert_eq!((queue.priority, queue.retries, queue.retention_ms), (3, 2, Some(604_800_000)));
        assert_eq!(queue.limits, [("license".to_owned(), 5)].into());
        assert!(parsed(&["--limit", "license=0"]).is_err() && parsed(&["--limit", "license"]).is_err());
        assert_eq!((queue.verify_permille, queue.notify.as_deref()), (10, Some("https://a.example")));
        assert!(parsed(&["--verify", "1.1"]).is_err());
        assert_eq!(queue.not_before_ms, None);
    }

    #[test]
    fn start_time_can_be_absolute_or_relative() {
        let at = |args: &[&str]| parsed(args).unwrap().not_before(1_000_000).map_err(|failure| failure.exit);
        assert_eq!(at(&["--after", "10m"]), Ok(Some(1_600_000)));
        assert_eq!(at(&["--at", "1970-01-02 00:00", "--tz", "UTC"]), Ok(Some(86_400_000)));
        assert_eq!(at(&["--at", "00:20", "--tz", "UTC"]), Ok(Some(1_200_000)));
        assert_eq!(at(&["--at", "soon", "--tz", "UTC"]), Err(Exit::Usage));
        assert_eq!(at(&["--at", "00:20", "--tz", "Mars/Base"]), Err(Exit::Usage));
        assert!(parsed(&["--at", "00:20", "--after", "1s"]).is_err());
    }

    #[test]
    fn scheduling_a_job_over_a_local_file_requires_the_frozen_flag() {
        let check = |args: &[&str], file: &str| {
            let checked = parsed(args).unwrap().check_file(Some(Path::new(file)), "read it anew; ");
            checked.map_err(|failure| (failure.exit, failure.hint.unwrap_or_default()))
        };
        let (exit, hint) = check(&["--cron", "@daily"], "sales.csv").unwrap_err();
        assert_eq!((exit, hint.as_str()), (Exit::Usage, "read it anew; to use that copy, add --frozen"));
        assert_eq!(check(&["--cron", "@daily", "--frozen"], "sales.csv"), Ok(()));
        assert_eq!(check(&[], "sales.csv"), Ok(()), "a job that runs once has no later file");
    }

    #[test]
    fn cron_flags_are_validated_locally() {
        let check = |args: &[&str]| parsed(args).unwrap().check().map_err(|failure| failure.exit);
        assert_eq!(check(&["--cron", "@daily", "--tz", "Europe/Paris"]), Ok(()));
        assert_eq!(check(&["--cron", "0 0 30 2 *", "--tz", "UTC"]), Err(Exit::Usage));
        assert_eq!(check(&["--cron", "nonsense", "--tz", "UTC"]), Err(Exit::Usage));
        assert!(parsed(&["--cron", "@daily", "--after", "1s"]).is_err());
        assert!(parsed(&["--missed", "run"]).is_err());
        assert!(parsed(&["--frozen"]).is_err());
        let spec: JobSpec = serde_json::from_str(r#"{"kind":{"eval":{"formulas":["1"]}}}"#).unwrap();
        let args = parsed(&["--cron", "@daily", "--tz", "Asia/Tokyo", "--missed", "run"]).unwrap();
        let schedule = args.schedule(spec.clone()).unwrap().unwrap();
        assert_eq!((schedule.cron.as_str(), schedule.time_zone.as_str()), ("@daily", "Asia/Tokyo"));
        assert_eq!((schedule.missed, &schedule.job), (MissedRuns::Run, &spec));
        let args = parsed(&["--cron", "@daily", "--tz", "UTC", "--missed-within", "1h", "--overlap", "queue"]).unwrap();
        let schedule = args.schedule(spec.clone()).unwrap().unwrap();
        assert_eq!((schedule.missed, schedule.missed_within_ms), (MissedRuns::Run, Some(3_600_000)));
        assert_eq!(schedule.overlap, Overlap::Queue);
        assert_eq!(parsed(&[]).unwrap().schedule(spec.clone()).unwrap(), Err(Box::new(spec)));
    }
}
