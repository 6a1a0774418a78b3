//! `quipu job`: lists, inspects and controls the jobs of a cluster.

mod print;
pub(crate) mod result;
mod verify;

pub use print::print_list;

use crate::cmd::filter::FilterArgs;
use crate::cmd::flags::choice;
use crate::cmd::queue::OnEnd;
use crate::cmd::runner;
use crate::cmd::select::{self, JobChoice, JobFilter, Selector, Selectors, resolve, resolve_one};
use crate::cmd::submit_retry::SubmitRetry;
use crate::cmd::waiting::warn_while_blocked;
use crate::cmd::{Context, Session};
use crate::failure::{Exit, Failure, sanitise};
use crate::output::Format;
use clap::{Args, Subcommand};
use futures_util::StreamExt;
use quipu_api::selection::{ChangedJobs, JobChange, RefusedChange};
use quipu_api::service::{Code, JobQuery, JobState, JobView};
use quipu_spec::ids::JobId;
use std::collections::BTreeSet;
use std::io::{self, Write};

/// List, inspect and control jobs
///
/// JOB is an ID (17), a range (3-9), last, last:5 for the newest five, all, a name (the newest job with that name), or
/// a list of these (3,7-9,last).
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu job list --state queued,running --newest -n 20
  quipu job wait last && quipu job result last -o result.csv
  quipu job show nightly
  quipu job explain 17
  quipu job cancel all --label team=pricing
  quipu job pause 16 && quipu job resume 16
  quipu job set 16 --priority 50
  quipu job retry 1-20 --state failed
  quipu job retry --with-dependents 17
  quipu job verify 17 --share 0.01 -O json > 17.statement
  quipu job forget all --state succeeded")]
pub enum JobCommand {
    /// List jobs, oldest first
    List(ListArgs),
    /// Show the details of a job
    Show(ShowArgs),
    /// Wait for jobs to end
    ///
    /// Exits with the highest of the jobs' exit codes.
    Wait(WaitArgs),
    /// Print a job's result, waiting for it if necessary
    ///
    /// The default format is the one in which the result is stored. -O or the extension of --output converts it.
    Result(result::ResultArgs),
    /// Show what a job is doing or waiting for
    Explain {
        /// The job
        #[arg(value_name = "JOB", value_parser = select::selectors)]
        job: Selectors,
    },
    /// Cancel jobs; ended jobs are not affected
    ///
    /// The job selectors "last" and "all" and ID ranges match only jobs that have not ended, unless --state is given.
    Cancel(SelectArgs),
    /// Pause jobs; their running shards finish
    ///
    /// The job selectors "last" and "all" and ID ranges match only jobs that have not ended, unless --state is given.
    Pause(SelectArgs),
    /// Resume paused jobs
    Resume(SelectArgs),
    /// Change jobs that have not ended
    Set(SetArgs),
    /// Resubmit ended jobs as new jobs, and print their IDs
    ///
    /// The job selectors "last" and "all" and ID ranges match only failed and cancelled jobs, unless --state is given.
    /// A job with dependencies waits for their latest retries, and is rejected if one of them did not succeed. So is a
    /// job whose total, such as sum(x) in x / sum(x), was computed from a file that has changed.
    Retry(RetryArgs),
    /// Recompute shards of a finished job, and compare the results
    ///
    /// Shards run on different workers where possible. If a result differs, the command fails and names the worker.
    /// With -O json it prints a statement signed by the cluster.
    Verify(verify::VerifyJobArgs),
    /// Delete ended jobs and their results
    ///
    /// The job selectors "last" and "all" and ID ranges match only ended jobs, unless --state is given.
    Forget(SelectArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only jobs that come after this one in the list
    #[arg(long, value_name = "N")]
    after: Option<u64>,
    /// List at most this many jobs
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Newest first
    #[arg(long)]
    newest: bool,
    /// Output format: table, json, ndjson, csv or tsv
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
    #[command(flatten)]
    filter: FilterArgs,
}

#[derive(Debug, Args)]
pub struct ShowArgs {
    /// The job
    #[arg(value_name = "JOB", value_parser = select::selectors)]
    job: Selectors,
    /// Output format: table or json
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

/// A selection of jobs.
#[derive(Debug, Args)]
pub struct SelectArgs {
    /// Jobs: 17, 3-9, last, last:5, all, a name, or lists of these
    #[arg(required = true, value_name = "JOB", value_parser = select::selectors)]
    jobs: Vec<Selectors>,
    #[command(flatten)]
    filter: FilterArgs,
}

#[derive(Debug, Args)]
pub struct RetryArgs {
    #[command(flatten)]
    select: SelectArgs,
    /// Also retry their direct and indirect dependents that failed or were cancelled
    #[arg(long)]
    with_dependents: bool,
    /// Only succeeded jobs whose results are missing on every master
    #[arg(long, conflicts_with = "with_dependents")]
    lost: bool,
}

#[derive(Debug, Args)]
pub struct SetArgs {
    /// Priority from -100 to 100; higher runs first
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = crate::cmd::parse::priority)]
    priority: i8,
    #[command(flatten)]
    jobs: SelectArgs,
}

#[derive(Debug, Args)]
pub struct WaitArgs {
    #[command(flatten)]
    select: SelectArgs,
    #[command(flatten)]
    on_end: OnEnd,
}

impl SelectArgs {
    /// Resolves the selection to job IDs. If the selection has a range, `last` or `all` and the user gave no `--state`,
    /// only jobs in `states` are selected.
    async fn resolve(self, session: &Session, states: &[JobState]) -> Result<Selected, Failure> {
        let several = self
            .jobs
            .iter()
            .flat_map(|s| s.iter())
            .any(|s| !matches!(s, JobChoice::Numbered(Selector::One(_)) | JobChoice::Named(_)));
        let filter = if several { self.filter.0.or_states(states) } else { self.filter.0 };
        let jobs = resolve(session, &self.jobs, &filter).await?;
        Ok(Selected { several: several || jobs.len() > 1, jobs })
    }
}

struct Selected {
    jobs: Vec<JobId>,
    several: bool,
}

impl Selected {
    /// Adds to the selection every job that depends on a selected job and matches `filter`.
    async fn add_dependents(&mut self, session: &Session, filter: &JobFilter) -> Result<(), Failure> {
        let mut all: BTreeSet<JobId> = self.jobs.iter().copied().collect();
        for job in &self.jobs {
            let query = JobQuery { dependents_of: Some(*job), ..filter.query(usize::MAX)? };
            all.extend(select::list(session, query, |_| true).await?.iter().map(|job| job.id));
        }
        self.several |= all.len() > 1;
        self.jobs = all.into_iter().collect();
        Ok(())
    }
}

/// Maximum number of job selectors per request. A longer list of IDs is split into several requests, to stay within the
/// size limit of a selection.
const REQUEST_SELECTORS_MAX: usize = 10_000;
const UNSUCCESSFUL: [JobState; 2] = [JobState::Failed, JobState::Cancelled];

impl JobCommand {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        if let Self::Verify(args) = &self
            && let Some(statement) = &args.statement
        {
            return args.check(context.config(), statement);
        }
        context.require_cluster()?;
        self.run_in(&Session::open(context).await?).await
    }

    async fn run_in(self, session: &Session) -> Result<(), Failure> {
        match self {
            Self::List(args) => list(session, &args).await,
            Self::Show(args) => {
                let job = session.service.job(resolve_one(session, &args.job).await?).await?;
                // Ignore an error in fetching the details, so that a job is shown even if its spec cannot be read.
                let detail = session.service.job_detail(job.id).await.ok();
                let stages = session.service.job_attempts(job.id).await.map(|list| list.stages).unwrap_or_default();
                print::job(args.format, &job, detail.as_ref(), &stages, &mut io::stdout().lock())
                    .map_err(|error| Failure::write(&error, &"standard output"))
            }
            Self::Wait(args) => {
                let jobs = args.select.resolve(session, &[]).await?.jobs;
                let report = async |job: &JobView| {
                    args.on_end.run(session, job).await;
                    Ok(())
                };
                wait_all(session, &jobs, report).await
            }
            Self::Result(args) => args.run(session).await,
            Self::Explain { job } => {
                let lines = session.service.explain(resolve_one(session, &job).await?).await?;
                let text: String = lines.iter().map(|line| format!("{}\n", sanitise(line))).collect();
                write(&text)
            }
            Self::Cancel(args) => change(session, &args, JobChange::Cancel, "cancelled").await,
            Self::Retry(RetryArgs { select, lost: true, .. }) => {
                let selected = select.resolve(session, &[JobState::Succeeded]).await?;
                retry(session, Selected { jobs: lost(session, selected.jobs).await?, several: true }).await
            }
            Self::Retry(args) => {
                let dependents = args.with_dependents.then(|| args.select.filter.0.clone().or_states(&UNSUCCESSFUL));
                let mut selected = args.select.resolve(session, &UNSUCCESSFUL).await?;
                if let Some(filter) = dependents {
                    selected.add_dependents(session, &filter).await?;
                }
                retry(session, selected).await
            }
            Self::Pause(args) => change(session, &args, JobChange::Pause, "paused").await,
            Self::Resume(args) => change(session, &args, JobChange::Resume, "resumed").await,
            Self::Set(SetArgs { priority, jobs }) => {
                change(session, &jobs, JobChange::Prioritise(priority), "changed").await
            }
            Self::Verify(args) => args.run(session).await,
            Self::Forget(args) => change(session, &args, JobChange::Forget, "forgotten").await,
        }
    }
}

fn write(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .map_err(|error| Failure::write(&error, &"standard output"))
}

/// Applies `change` to all selected jobs. If the change is refused for one job, the other jobs are still changed.
async fn change(session: &Session, args: &SelectArgs, change: JobChange, done: &str) -> Result<(), Failure> {
    let selectors = select::numbered(session, &args.jobs, &args.filter).await?;
    let only = if let [Selector::One(job)] = selectors[..] { Some(JobId(job)) } else { None };
    let several = only.is_none();
    let (mut all, mut worst) = (ChangedJobs::default(), None);
    for selectors in selectors.chunks(REQUEST_SELECTORS_MAX) {
        let selection = args.filter.selection(selectors)?;
        // Cancelling a job that writes a dataset waits for its storage.
        let warnings = async { Some(warn_while_blocked(session, only?).await) };
        let changed = tokio::select! {
            biased;
            () = session.signals.first() => return Err(runner::interrupted()),
            changed = session.service.change_jobs(selection, change) => changed?,
            Some(never) = warnings => match never {},
        };
        all.selected += changed.selected;
        all.changed += changed.changed;
        all.refused_total += changed.refused_total - changed.refused.len() as u64;
        for RefusedChange { job, error } in changed.refused {
            keep_worst(session, &mut worst, error.into(), several.then_some(job));
        }
    }
    if all.selected == 0 {
        select::none_found(&selectors, &args.filter)?;
    }
    if all.refused_total > 0 {
        session.ui.say(format_args!("error: and {} more jobs", all.refused_total));
    }
    if several && !session.ui.quiet {
        let count = all.changed;
        session.ui.say(format_args!("{count} {} {done}", if count == 1 { "job" } else { "jobs" }));
    }
    worst.map_or(Ok(()), Err)
}

/// Returns the jobs whose stored results are lost. No result is downloaded, because the master reports a loss before it
/// sends the first byte.
async fn lost(session: &Session, jobs: Vec<JobId>) -> Result<Vec<JobId>, Failure> {
    let mut lost = Vec::new();
    for job in jobs {
        match session.service.results(job).await {
            Err(error) if error.known_code() == Some(Code::OutputLost) => lost.push(job),
            Err(error) if session.service.job(job).await?.has_results() => return Err(error.into()),
            _ => {}
        }
    }
    Ok(lost)
}

/// Resubmits the selected jobs. The master refuses a job until its selected dependencies have been resubmitted, so
/// refused jobs are tried again in another round. Jobs are submitted in ID order, so one round is usually enough.
async fn retry(session: &Session, selected: Selected) -> Result<(), Failure> {
    let Selected { mut jobs, several } = selected;
    jobs.sort_unstable();
    let mut retry = SubmitRetry::new(session, false);
    let (mut count, mut worst) = (0_u64, None);
    while !jobs.is_empty() {
        let mut refused = Vec::new();
        for &job in &jobs {
            let key = uuid::Uuid::new_v4().to_string();
            let answer = retry.call(async |service| match service.retry(job, Some(key.clone())).await {
                Err(error) if error.known_code() == Some(Code::DependencyFailed) => Ok(Err(error)),
                answer => answer.map(Ok),
            });
            match answer.await {
                Ok(Ok(new)) => {
                    write(&format!("{}\n", new.id))?;
                    new.warnings.iter().for_each(|warning| session.ui.alert(&sanitise(warning)));
                    count += 1;
                }
                Ok(Err(error)) => refused.push((job, error)),
                Err(failure) if failure.exit == Exit::Interrupted => return Err(failure),
                Err(failure) => keep_worst(session, &mut worst, failure, several.then_some(job)),
            }
        }
        if refused.len() == jobs.len() {
            for (job, error) in refused {
                keep_worst(session, &mut worst, error.into(), several.then_some(job));
            }
            break;
        }
        jobs = refused.into_iter().map(|(job, _)| job).collect();
    }
    if several && !session.ui.quiet {
        session.ui.say(format_args!("{count} {} submitted again", if count == 1 { "job" } else { "jobs" }));
    }
    worst.map_or(Ok(()), Err)
}

/// Stores `failure` in `worst` if its exit code is the highest so far. `job` is given if the command acts on several
/// jobs, and the failure is then printed at once with that job's ID.
fn keep_worst(session: &Session, worst: &mut Option<Failure>, failure: Failure, job: Option<JobId>) {
    let failure = match job {
        Some(job) => {
            if !failure.message.is_empty() {
                session.ui.say(format_args!("error: job {job}: {}", failure.message));
            }
            Failure::silent(failure.exit)
        }
        None => failure,
    };
    if worst.as_ref().is_none_or(|worst| (worst.exit as u8) < failure.exit as u8) {
        *worst = Some(failure);
    }
}

async fn list(session: &Session, args: &ListArgs) -> Result<(), Failure> {
    let query =
        JobQuery { after: args.after.map(JobId), newest_first: args.newest, ..args.filter.query(args.limit as usize)? };
    let jobs = select::list(session, query, |_| true).await?;
    print::jobs(args.format, &jobs, &mut io::stdout().lock())
        .map_err(|error| Failure::write(&error, &"standard output"))
}

/// Waits until all `jobs` have ended, and calls `report` with the final status of each job. Returns the failure with
/// the highest exit code.
pub async fn wait_all(
    session: &Session,
    jobs: &[JobId],
    mut report: impl AsyncFnMut(&JobView) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut worst = None;
    for &job in jobs {
        let ended = tokio::select! {
            ended = wait(session, job) => ended?,
            never = warn_while_blocked(session, job) => match never {},
        };
        report(&ended).await?;
        match runner::verdict(session, &ended) {
            Ok(()) => {}
            Err(failure) => keep_worst(session, &mut worst, failure, (jobs.len() > 1).then_some(job)),
        }
    }
    worst.map_or(Ok(()), Err)
}

async fn wait(session: &Session, id: JobId) -> Result<JobView, Failure> {
    let job = session.service.job(id).await?;
    if job.state.is_final() {
        return Ok(job);
    }
    let mut views = session.service.watch(id).await?;
    let mut progress = session.ui.progress(false);
    let mut last = None;
    loop {
        let view = tokio::select! {
            biased;
            // This command did not start the job, so an interrupt does not cancel the job.
            () = session.signals.first() => {
                progress.clear();
                return Err(runner::interrupted());
            }
            view = views.next() => view,
        };
        let Some(view) = view else { break };
        progress.update(&view);
        last = Some(view);
    }
    progress.clear();
    match last {
        Some(view) if view.state.is_final() => Ok(view),
        _ => Ok(session.service.job(id).await?),
    }
}

#[cfg(test)]
mod tests;
