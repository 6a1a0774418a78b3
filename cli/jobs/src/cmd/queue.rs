//! The options for when a detached job runs: after a time, after other jobs, or repeatedly.

use crate::cmd::select::{self, FilterArgs, Selectors};
use crate::cmd::{Session, parse};
use crate::failure::{Exit, Failure};
use clap::{Args, ValueEnum};
use quipu_master_core::calendar::{CronPattern, parse_time, rfc3339};
use quipu_spec::job::{Dependency, DependencyEnd, JobSpec, MissedRuns, Overlap, QueueOptions, ScheduleSpec};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// When a job runs, and how long it is kept.
#[derive(Debug, Args)]
#[command(next_help_heading = "Queue")]
pub(crate) struct QueueArgs {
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
    pub cron: Option<String>,

    /// Time zone of --at and --cron, such as Europe/Paris [default: the local time zone]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,

    /// What to do with runs that were due while no master was running
    #[arg(long, value_name = "WHAT", default_value = "skip", requires = "cron")]
    missed: MissedArg,

    /// Catch up on runs that are at most this late, such as 1h; skip older ones
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, requires = "cron", conflicts_with = "missed")]
    missed_within: Option<Duration>,

    /// What to do when a run is due before the previous one has ended
    #[arg(long, value_name = "WHAT", default_value = "skip", requires = "cron")]
    overlap: OverlapArg,

    /// With --cron: snapshot the input file now, and use that snapshot for every run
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

    /// Named concurrency limit: with license=5, at most 5 jobs with that limit run concurrently; repeatable
    #[arg(long, value_name = "NAME=JOBS", value_parser = parse::limit)]
    limit: Vec<(String, u32)>,

    /// Webhook URL that the master calls when the job ends; an operator must allow its host
    #[arg(long, value_name = "URL")]
    notify: Option<String>,
}

/// [`MissedRuns`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum MissedArg {
    /// Skip them
    Skip,
    /// Run them late
    Run,
}

/// [`Overlap`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum OverlapArg {
    /// Skip the new run
    Skip,
    /// Wait for the previous run
    Queue,
    /// Cancel the previous run
    Replace,
    /// Run both concurrently
    Allow,
}

impl From<OverlapArg> for Overlap {
    fn from(arg: OverlapArg) -> Self {
        match arg {
            OverlapArg::Skip => Self::Skip,
            OverlapArg::Queue => Self::Queue,
            OverlapArg::Replace => Self::Replace,
            OverlapArg::Allow => Self::Allow,
        }
    }
}

impl From<MissedArg> for MissedRuns {
    fn from(arg: MissedArg) -> Self {
        match arg {
            MissedArg::Skip => Self::Skip,
            MissedArg::Run => Self::Run,
        }
    }
}

impl QueueArgs {
    pub fn check(&self) -> Result<(), Failure> {
        if let Some(pattern) = &self.cron {
            CronPattern::parse(pattern, &self.zone()?).map_err(|error| Failure::usage(error.to_string()))?;
        }
        self.not_before(now_ms()).map(drop)
    }

    /// Refuses a schedule whose later runs would compute a file of today, unless that is asked for. `remedy` is how runs
    /// read it anew, where they can.
    pub(crate) fn check_file(&self, file: Option<&Path>, remedy: &str) -> Result<(), Failure> {
        let Some(file) = file.filter(|_| self.cron.is_some() && !self.frozen) else { return Ok(()) };
        let message = format!("every run would use today's copy of {}, even after the file changes", file.display());
        Err(Failure::usage(message).hint(format!("{remedy}to use that copy, add --frozen")))
    }

    fn zone(&self) -> Result<String, Failure> {
        if let Some(zone) = &self.tz {
            return Ok(zone.clone());
        }
        match jiff::tz::TimeZone::system().iana_name() {
            // A machine without a time zone shows UTC everywhere else, too.
            Some("Etc/Unknown") => Ok("UTC".into()),
            Some(name) => Ok(name.into()),
            None => Err(Failure::new(Exit::Config, "the time zone of this machine has no name")
                .hint("give --tz with an IANA name such as Europe/Paris, or UTC")),
        }
    }

    fn not_before(&self, now_ms: u64) -> Result<Option<u64>, Failure> {
        if let Some(delay) = self.after {
            return Ok(Some(now_ms.saturating_add(ms(delay))));
        }
        let Some(text) = &self.at else { return Ok(None) };
        parse_time(text, now_ms, &self.zone()?).map(Some).map_err(|error| Failure::usage(format!("--at: {error}")))
    }

    /// Fills in the start time and the dependencies.
    pub async fn complete(&self, session: &Session, queue: &mut QueueOptions) -> Result<(), Failure> {
        for (selections, on) in [(&self.after_job, DependencyEnd::Success), (&self.after_job_any, DependencyEnd::Any)] {
            if !selections.is_empty() {
                let jobs = select::resolve(session, selections, &FilterArgs::default()).await?;
                queue.after.extend(jobs.into_iter().map(|job| Dependency { job, on }));
            }
        }
        let now_ms = now_ms();
        queue.not_before_ms = self.not_before(now_ms)?;
        if let Some(at_ms) = queue.not_before_ms.filter(|at_ms| *at_ms < now_ms) {
            session.ui.alert(&format!("{} has passed: the job runs immediately", rfc3339(at_ms)));
        }
        queue.retries = self.retries;
        queue.verify_permille = self.verify;
        queue.limits = self.limit.iter().cloned().collect();
        queue.notify.clone_from(&self.notify);
        queue.retention_ms = self.retention.map(ms);
        Ok(())
    }

    /// The schedule, if the job is to recur.
    pub fn schedule(&self, job: JobSpec) -> Result<Result<ScheduleSpec, Box<JobSpec>>, Failure> {
        let Some(cron) = self.cron.clone() else { return Ok(Err(Box::new(job))) };
        let missed = if self.missed_within.is_some() { MissedRuns::Run } else { self.missed.into() };
        let (time_zone, missed_within_ms) = (self.zone()?, self.missed_within.map(ms));
        Ok(Ok(ScheduleSpec { cron, time_zone, missed, missed_within_ms, overlap: self.overlap.into(), job }))
    }
}

pub fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::harness::{session, with_jobs};
    use clap::Parser;
    use quipu_spec::ids::JobId;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        queue: QueueArgs,
    }

    fn parsed(args: &[&str]) -> Result<QueueArgs, clap::Error> {
        Line::try_parse_from(["x"].iter().chain(args)).map(|line| line.queue)
    }

    #[tokio::test]
    async fn options_are_completed() {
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
    fn times_are_absolute_or_relative() {
        let at = |args: &[&str]| parsed(args).unwrap().not_before(1_000_000).map_err(|failure| failure.exit);
        assert_eq!(at(&["--after", "10m"]), Ok(Some(1_600_000)));
        assert_eq!(at(&["--at", "1970-01-02 00:00", "--tz", "UTC"]), Ok(Some(86_400_000)));
        assert_eq!(at(&["--at", "00:20", "--tz", "UTC"]), Ok(Some(1_200_000)));
        assert_eq!(at(&["--at", "soon", "--tz", "UTC"]), Err(Exit::Usage));
        assert_eq!(at(&["--at", "00:20", "--tz", "Mars/Base"]), Err(Exit::Usage));
        assert!(parsed(&["--at", "00:20", "--after", "1s"]).is_err());
    }

    #[test]
    fn a_file_is_frozen_for_a_schedule_only_where_that_is_asked_for() {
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
    fn patterns_are_checked_before_anything_is_sent() {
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
