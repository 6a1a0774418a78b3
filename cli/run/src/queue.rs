//! The options that say when a submitted job runs: at a later time, after other jobs, or on a schedule.

use crate::Session;
use crate::failure::{Exit, Failure};
use crate::parse::SubmitLimit;
use crate::select::{self, JobFilter, Selectors};
use quipu_api::calendar::{CronPattern, parse_time, rfc3339};
use quipu_plan::Resolution;
use quipu_spec::error::Code;
use quipu_spec::job::{Dependency, DependencyEnd, JobSpec, MissedRuns, Overlap, QueueOptions, ScheduleSpec};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// When a job runs, and how long it is kept.
#[derive(Clone, Debug, Default)]
pub struct QueueRequest {
    /// Run after these jobs succeed, and fail if one of them does not.
    pub after_job: Vec<Selectors>,
    /// Run after these jobs end, whatever their outcome.
    pub after_job_any: Vec<Selectors>,
    /// Run after this delay, such as 10m.
    pub after: Option<Duration>,
    /// Run at this time: 2026-12-01T06:00:00Z, or '2026-12-01 06:00' or 06:00 in the time zone of --tz.
    pub at: Option<String>,
    /// Run on a schedule: a cron pattern such as '30 6 * * MON-FRI', or @daily.
    pub cron: Option<String>,
    /// With --cron: let each run wait for the latest runs of these schedules, by id or name.
    pub after_schedule: Vec<String>,
    /// Time zone of --at and --cron, such as Europe/Paris.
    pub tz: Option<String>,
    /// What to do with runs that were due while no master was running.
    pub missed: MissedRuns,
    /// Catch up on runs that are at most this late, such as 1h; skip older ones.
    pub missed_within: Option<Duration>,
    /// What to do when a run is due before the previous one has ended.
    pub overlap: Overlap,
    /// With --cron: snapshot the input and the lookups now, and use that snapshot for every run.
    pub frozen: bool,
    /// Retry the job up to this many times after an infrastructure error, such as a full disk.
    pub retries: u32,
    /// Keep the ended job and its result for this long, such as 7d.
    pub retention: Option<Duration>,
    /// The fraction of the shards to recompute on another worker, in thousandths. The job fails if a result differs.
    pub verify: u32,
    /// The values of `--limit`. A number keeps only the first N rows or groups. `NAME=JOBS`, such as `license=5`, lets
    /// at most that many jobs with the same limit name run concurrently.
    pub limit: Vec<SubmitLimit>,
    /// Webhook URL that the master calls when the job ends; an operator must allow its host.
    pub notify: Option<String>,
}

impl QueueRequest {
    pub fn check(&self) -> Result<(), Failure> {
        if let Some(pattern) = &self.cron {
            CronPattern::parse(pattern, &self.zone()?)
                .map_err(|error| Failure::usage(error.to_string()).with_code(Code::BadCron))?;
        }
        self.not_before(now_ms()).map(drop)
    }

    /// Rejects a `--cron` schedule without `--frozen` that reads `file`, because every run would use the copy taken at
    /// submission. `remedy` is the start of the error's hint: it says how runs can reread the file, or is empty if they
    /// can't.
    pub fn check_file(&self, file: Option<&Path>, remedy: &str) -> Result<(), Failure> {
        if self.cron.is_none() || self.frozen {
            return Ok(());
        }
        let Some(file) = file else { return Ok(()) };
        let message = format!("every run would use today's copy of {}, even after the file changes", file.display());
        Err(Failure::usage(message).hint(format!("{remedy}to use that copy, add --frozen")))
    }

    /// Returns the N of `--limit N`: the maximum number of rows or groups that the job keeps.
    pub fn row_limit(&self) -> Result<Option<u64>, Failure> {
        let mut rows =
            self.limit.iter().filter_map(|own| if let SubmitLimit::Rows(rows) = own { Some(*rows) } else { None });
        match (rows.next(), rows.next()) {
            (limit, None) => Ok(limit),
            _ => Err(Failure::usage("--limit N is given twice")),
        }
    }

    /// Returns the moment at which the paths of the job's shared tables are resolved to files.
    pub(crate) fn resolution(&self) -> Resolution {
        match &self.cron {
            Some(_) if self.frozen => Resolution::Frozen,
            Some(_) => Resolution::EachRun,
            None if self.after_job.is_empty() && self.after_job_any.is_empty() => Resolution::FirstRun,
            None => Resolution::AfterDependencies,
        }
    }

    fn zone(&self) -> Result<String, Failure> {
        if let Some(zone) = &self.tz {
            return Ok(zone.clone());
        }
        match jiff::tz::TimeZone::system().iana_name() {
            // If the machine has no time zone configured, use UTC, as its other programs do.
            Some("Etc/Unknown") => Ok("UTC".into()),
            Some(name) => Ok(name.into()),
            None => Err(Failure::new(Exit::Config, "the time zone of this machine has no name")
                .hint("give --tz with an IANA name such as Europe/Paris, or UTC")),
        }
    }

    pub fn not_before(&self, now_ms: u64) -> Result<Option<u64>, Failure> {
        if let Some(delay) = self.after {
            return Ok(Some(now_ms.saturating_add(ms(delay))));
        }
        let Some(text) = &self.at else { return Ok(None) };
        parse_time(text, now_ms, &self.zone()?).map(Some).map_err(|error| Failure::usage(format!("--at: {error}")))
    }

    /// Copies these options into `queue`, resolving the start time and the IDs of the dependencies.
    pub async fn complete(&self, session: &Session, queue: &mut QueueOptions) -> Result<(), Failure> {
        for (selections, on) in [(&self.after_job, DependencyEnd::Success), (&self.after_job_any, DependencyEnd::Any)] {
            if !selections.is_empty() {
                let jobs = select::resolve(session, selections, &JobFilter::default()).await?;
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
        queue.limits = Default::default();
        for limit in &self.limit {
            if let SubmitLimit::Jobs(name, jobs) = limit {
                queue.limits.insert(name.clone(), *jobs);
            }
        }
        queue.notify.clone_from(&self.notify);
        queue.retention_ms = self.retention.map(ms);
        Ok(())
    }

    /// Wraps `job` in a schedule. If there is no cron pattern, returns `job` unchanged as the inner `Err`.
    pub fn schedule(&self, job: JobSpec) -> Result<Result<ScheduleSpec, Box<JobSpec>>, Failure> {
        let Some(cron) = self.cron.clone() else { return Ok(Err(Box::new(job))) };
        let missed = if self.missed_within.is_some() { MissedRuns::Run } else { self.missed };
        let (time_zone, missed_within_ms) = (self.zone()?, self.missed_within.map(ms));
        Ok(Ok(ScheduleSpec {
            cron,
            time_zone,
            missed,
            missed_within_ms,
            overlap: self.overlap,
            after: Vec::new(),
            job,
        }))
    }
}

pub fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, ms)
}
