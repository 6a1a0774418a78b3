//! Selects the jobs of a command: `17`, `3-9`, `last`, `last:5`, `all`, a name, lists of these, and filters.

use crate::failure::{Exit, Failure};
use crate::parse::ValueError;
use crate::{Session, parse};
use quipu_api::selection::JobSelection;
pub use quipu_api::selection::JobSelector as Selector;
use quipu_api::service::{JobQuery, JobState, JobView};
use quipu_spec::ids::{JobId, ScheduleId};
use std::collections::HashSet;
use std::sync::Arc;

/// Number of jobs fetched per request.
const PAGE: usize = 1_000;
/// A list of job selectors, which clap treats as a single value.
pub type Selectors = Arc<[JobChoice]>;

/// A job selector from the command line: either a numeric selector or a job name.
#[derive(Clone, Debug)]
pub enum JobChoice {
    Numbered(Selector),
    /// The newest job of this name.
    Named(String),
}

/// Resolves `text`, a schedule's ID or name, to the ID. Fails unless a name matches exactly one schedule.
pub async fn schedule(session: &Session, text: &str) -> Result<ScheduleId, Failure> {
    if let Ok(number) = text.parse() {
        return Ok(ScheduleId(number));
    }
    let mut named = session.service.schedules(None).await?;
    named.retain(|view| view.spec.job.name.as_deref() == Some(text));
    let failure = match &named[..] {
        [only] => return Ok(only.id),
        [] => Failure::new(Exit::NoInput, format!("there is no schedule named {text:?}")),
        several => Failure::usage(format!("{} schedules are named {text:?}", several.len())),
    };
    Err(failure.hint("quipu schedule list has their names and numbers"))
}

/// Parses a list of selectors, such as `17,3-9,last:5,nightly`.
pub fn selectors(text: &str) -> Result<Selectors, ValueError> {
    let mut choices = Vec::new();
    for part in text.split(',').map(str::trim) {
        match Selector::list(part) {
            Ok(numbered) => choices.extend(numbered.into_iter().map(JobChoice::Numbered)),
            Err(_) if part.starts_with(char::is_alphabetic) && !part.starts_with("last:") => {
                choices.push(JobChoice::Named(part.to_owned()));
            }
            Err(problem) => return Err(ValueError::refused(problem.to_string())),
        }
    }
    Ok(choices.into())
}

/// Returns the selectors with each name replaced by the ID of the newest job with that name.
pub async fn numbered(
    session: &Session,
    selections: &[Selectors],
    filter: &JobFilter,
) -> Result<Vec<Selector>, Failure> {
    let mut selectors = Vec::new();
    for choice in selections.iter().flat_map(|choices| choices.iter()) {
        selectors.push(match choice {
            JobChoice::Numbered(selector) => *selector,
            JobChoice::Named(name) => {
                let query = JobQuery { name: Some(name.clone()), newest_first: true, ..filter.query(1)? };
                let newest = session.service.jobs(query).await?.pop();
                Selector::One(newest.ok_or_else(|| no_job(&format!("named {name:?}"), filter))?.id.0)
            }
        });
    }
    Ok(selectors)
}

/// Conditions on state, labels, name and schedule that selected jobs must meet.
#[derive(Clone, Debug, Default)]
pub struct JobFilter {
    /// Only jobs in these states.
    pub states: Vec<JobState>,
    /// Only jobs with this label; if repeated, all labels must match.
    pub labels: Vec<(String, String)>,
    /// Only jobs with this name.
    pub name: Option<String>,
    /// Only jobs submitted by the schedule with this ID.
    pub schedule: Option<u64>,
}

impl JobFilter {
    pub fn query(&self, limit: usize) -> Result<JobQuery, Failure> {
        Ok(JobQuery {
            limit,
            states: self.states.clone(),
            labels: parse::labels(&self.labels)?,
            name: self.name.clone(),
            schedule: self.schedule.map(ScheduleId),
            ..JobQuery::default()
        })
    }

    /// Combines the selectors `jobs` with this filter into a [`JobSelection`] for a request.
    pub fn selection(&self, jobs: &[Selector]) -> Result<JobSelection, Failure> {
        let JobQuery { states, labels, name, namespace, schedule, .. } = self.query(0)?;
        Ok(JobSelection { jobs: jobs.to_vec(), states, labels, name, namespace, schedule })
    }

    fn is_plain(&self) -> bool {
        self.states.is_empty() && self.labels.is_empty() && self.name.is_none() && self.schedule.is_none()
    }

    /// Returns the filter restricted to `states`, unless the user has already chosen states.
    pub fn or_states(mut self, states: &[JobState]) -> Self {
        if self.states.is_empty() {
            self.states = states.to_vec();
        }
        self
    }
}

/// Returns the IDs of the selected jobs without duplicates, in the order of the selectors. If `filter` is empty, a job
/// given by its ID is not checked for existence: the caller's next request reports a missing job.
pub async fn resolve(session: &Session, selections: &[Selectors], filter: &JobFilter) -> Result<Vec<JobId>, Failure> {
    let plain = filter.is_plain();
    let mut found = Vec::new();
    let selectors = numbered(session, selections, filter).await?;
    for selector in &selectors {
        match *selector {
            Selector::One(job) if plain => found.push(JobId(job)),
            Selector::One(job) => {
                let view = session.service.job(JobId(job)).await?;
                found.extend(filter.query(1)?.fits(&view).then_some(view.id));
            }
            Selector::Range(first, last) => {
                let mut query = filter.query(usize::MAX)?;
                query.after = first.checked_sub(1).map(JobId);
                found.extend(list(session, query, |job| job.id.0 <= last).await?.iter().map(|job| job.id));
            }
            Selector::Last(count) => {
                let query = JobQuery { newest_first: true, ..filter.query(count as usize)? };
                found.extend(list(session, query, |_| true).await?.iter().rev().map(|job| job.id));
            }
            Selector::All => {
                found.extend(list(session, filter.query(usize::MAX)?, |_| true).await?.iter().map(|job| job.id));
            }
        }
    }
    let mut seen = HashSet::new();
    found.retain(|job| seen.insert(*job));
    if found.is_empty() { none_found(&selectors, filter).map(|()| found) } else { Ok(found) }
}

/// Returns the outcome for a selection that matched no job: an error, unless the selectors include `all`.
pub fn none_found(selectors: &[Selector], filter: &JobFilter) -> Result<(), Failure> {
    if selectors.contains(&Selector::All) {
        return Ok(());
    }
    let names: Vec<String> = selectors.iter().map(ToString::to_string).collect();
    Err(no_job(&names.join(","), filter))
}

fn no_job(which: &str, filter: &JobFilter) -> Failure {
    let problem = format!("there is no job {which}{}", if filter.is_plain() { "" } else { " that fits" });
    Failure::new(Exit::NoInput, problem).hint("quipu job list names them")
}

/// Resolves a selection that must contain exactly one job.
pub async fn resolve_one(session: &Session, selectors: &Selectors) -> Result<JobId, Failure> {
    let found = resolve(session, std::slice::from_ref(selectors), &JobFilter::default()).await?;
    match found[..] {
        [job] => Ok(job),
        [] => Err(Failure::new(Exit::NoInput, "there is no job yet")),
        _ => Err(Failure::usage(format!("{} jobs are named; this command takes one", found.len()))),
    }
}

/// Fetches the jobs that match `query` page by page, and stops at the first job for which `is_wanted` is false.
pub async fn list(
    session: &Session,
    mut query: JobQuery,
    is_wanted: impl Fn(&JobView) -> bool,
) -> Result<Vec<JobView>, Failure> {
    let limit = query.limit;
    let mut jobs = Vec::new();
    while jobs.len() < limit {
        query.limit = PAGE.min(limit - jobs.len());
        let asked = query.limit;
        let page = session.service.jobs(query.clone()).await?;
        let (came, before) = (page.len(), jobs.len());
        query.after = page.last().map(|job| job.id);
        jobs.extend(page.into_iter().take_while(|job| is_wanted(job)));
        if came < asked || jobs.len() - before < came {
            break;
        }
    }
    Ok(jobs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{session, with_jobs};
    use quipu_api::service::Code;
    use quipu_test_master::{TestMaster, eval_spec};

    fn parsed(texts: &[&str]) -> Vec<Selectors> {
        texts.iter().map(|text| selectors(text).unwrap()).collect()
    }

    #[tokio::test]
    async fn selectors_resolve_to_unique_ordered_ids() {
        let master = TestMaster::start().await;
        for _ in 1..=6 {
            master.submit(&eval_spec()).await;
        }
        master.add_failed(&eval_spec(), Code::RowFailed).await;
        master.submit(&eval_spec()).await;
        let mut with_label = eval_spec();
        with_label.queue.labels = [("k".into(), "v".into())].into();
        master.submit(&with_label).await;
        master.add_queued(&eval_spec(), 2_491).await;
        let (_interrupt, session) = session(&master.spy);
        let ids = async |texts: &[&str], filter: JobFilter| {
            let found = resolve(&session, &parsed(texts), &filter).await;
            found.map(|jobs| jobs.iter().map(|job| job.0).collect::<Vec<_>>()).map_err(|failure| failure.exit)
        };
        let plain = JobFilter::default;
        assert_eq!(ids(&["9,3-5", "4"], plain()).await, Ok(vec![9, 3, 4, 5]));
        assert_eq!(ids(&["last"], plain()).await, Ok(vec![2_500]));
        assert_eq!(ids(&["last:3"], plain()).await, Ok(vec![2_498, 2_499, 2_500]));
        assert_eq!(ids(&["0-2"], plain()).await, Ok(vec![1, 2]));
        assert_eq!(ids(&["2499-9999999"], plain()).await, Ok(vec![2_499, 2_500]));
        assert_eq!(ids(&["all"], plain()).await.unwrap().len(), 2_500);
        // A job given by its ID is not looked up.
        assert_eq!(ids(&["99999"], plain()).await, Ok(vec![99_999]));
        assert_eq!(ids(&["9000-9999"], plain()).await, Err(Exit::NoInput));
        let failed = JobFilter { states: vec![JobState::Failed], ..plain() };
        assert_eq!(ids(&["all"], failed.clone()).await, Ok(vec![7]));
        assert_eq!(ids(&["6,7"], failed.clone()).await, Ok(vec![7]));
        assert_eq!(ids(&["6"], failed.clone()).await, Err(Exit::NoInput));
        assert_eq!(ids(&["99999"], failed).await, Err(Exit::NoInput));
        let labelled = JobFilter { labels: vec![("k".into(), "v".into())], ..plain() };
        assert_eq!(ids(&["last:2"], labelled.clone()).await, Ok(vec![9]));
        let none = JobFilter { name: Some("missing".into()), ..labelled };
        assert_eq!(ids(&["all"], none).await, Ok(vec![]));
    }

    #[tokio::test]
    async fn single_job_selection_must_match_exactly_one_job() {
        let master = with_jobs(3).await;
        let (_interrupt, session) = session(&master.spy);
        let one = async |text: &str| resolve_one(&session, &selectors(text).unwrap()).await.map_err(|f| f.exit);
        assert_eq!(one("last").await, Ok(JobId(3)));
        assert_eq!(one("2").await, Ok(JobId(2)));
        assert_eq!(one("1-2").await, Err(Exit::Usage));
    }
}
