//! The history checker: a pure function that compares the clients' observations with the job log's guarantees.
//!
//! The checker knows a job only from responses. Two responses are ordered only if one arrived before the other was
//! requested, so a slow client cannot cause a false report.

use super::events::{Event, FailedRows, JobObservation, Moment};
use quipu_api::service::JobState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The outcome of a job.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum End {
    /// The job succeeds with `result`, although the rows in `failed` have errors.
    Succeeded { result: Arc<[u8]>, failed: FailedRows },
    /// The job fails with `code`. If a row is the cause, `failed` names the lowest such row.
    Failed { code: String, failed: Option<FailedRows> },
}

#[derive(Clone, Debug)]
pub(super) struct Expected {
    /// The job's outcome if it runs.
    pub end: End,
    /// Whether a client may have cancelled the job.
    pub may_be_cancelled: bool,
    /// The key of the job's dependency, and whether that dependency must succeed.
    pub after: Option<(String, bool)>,
    /// Whether the job may be retried.
    pub retried: bool,
}

struct Look<'a> {
    asked: Moment,
    at: Moment,
    sight: &'a JobObservation,
}

#[derive(Default)]
struct JobHistory<'a> {
    acknowledged_at: Option<Moment>,
    /// When a client first asked to forget the job, after which it may be missing.
    forgetting_at: Option<Moment>,
    forgotten_at: Option<Moment>,
    looks: Vec<Look<'a>>,
    results: Vec<(Moment, &'a Arc<[u8]>)>,
}

impl<'a> JobHistory<'a> {
    /// Returns whether a request sent at `asked` must find the job.
    fn must_be_there(&self, asked: Moment) -> bool {
        self.acknowledged_at.is_some_and(|then| then < asked) && self.forgetting_at.is_none()
    }

    fn last(&self) -> Option<&'a JobObservation> {
        self.looks.iter().map(|look| look.sight).find(|sight| sight.state.is_final())
    }
}

/// Returns the violations in a history, which is none if the master kept its guarantees.
pub(super) fn check(events: &[Event], expected: &BTreeMap<String, Expected>) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut names = Names::default();
    let mut stories: BTreeMap<u64, JobHistory<'_>> = BTreeMap::new();
    let mut kills = Vec::new();
    for (at, event) in events.iter().enumerate() {
        match event {
            Event::Submitted { key } => names.submitted(key, &mut wrong),
            Event::Acknowledged { key, id } => {
                names.pair(key, *id, at, &mut wrong);
                stories.entry(*id).or_default().acknowledged_at.get_or_insert(at);
            }
            Event::Seen { asked, id, sight } => {
                names.pair(&sight.key, *id, at, &mut wrong);
                if stories.get(id).is_some_and(|story| story.forgotten_at.is_some_and(|then| then < *asked)) {
                    wrong.push(format!("event {at}: job {id} was forgotten and is there"));
                }
                stories.entry(*id).or_default().looks.push(Look { asked: *asked, at, sight });
            }
            Event::Missing { asked, id } => {
                if stories.get(id).is_some_and(|story| story.must_be_there(*asked)) {
                    wrong.push(format!("event {at}: job {id} was acknowledged and is not there"));
                }
            }
            Event::Listed { asked, ids } => {
                for (id, story) in &stories {
                    if story.must_be_there(*asked) && !ids.contains(id) {
                        wrong.push(format!("event {at}: job {id} was acknowledged and is in no list of all jobs"));
                    }
                }
            }
            Event::Forgetting { ids } => {
                for id in ids {
                    stories.entry(*id).or_default().forgetting_at.get_or_insert(at);
                }
            }
            Event::Forgotten { ids } => {
                for id in ids {
                    stories.entry(*id).or_default().forgotten_at.get_or_insert(at);
                }
            }
            Event::Result { id, bytes } => stories.entry(*id).or_default().results.push((at, bytes)),
            Event::Cancelling { .. } | Event::Cancelled { .. } => {}
            Event::MasterEnded => kills.push(at),
            Event::Odd { what } => wrong.push(format!("event {at}: {what}")),
        }
    }
    for key in &names.submitted {
        if names.ids.get(key).is_none_or(|id| stories[id].acknowledged_at.is_none()) {
            wrong.push(format!("{key} was submitted again and again and never acknowledged"));
        }
    }
    for (id, story) in &stories {
        let Some(key) = names.keys.get(id) else {
            wrong.push(format!("job {id} has a result, and was neither acknowledged nor seen"));
            continue;
        };
        let Some(expected) = expected.get(key) else {
            wrong.push(format!("job {id} has the key {key}, which no client submitted"));
            continue;
        };
        check_states(*id, story, expected, &kills, &mut wrong);
        check_end(*id, key, story, expected, &names, &stories, &mut wrong);
        check_order(*id, key, story, expected, &names, &stories, &mut wrong);
    }
    wrong
}

/// The mapping between idempotency keys and job ids.
#[derive(Default)]
struct Names {
    submitted: BTreeSet<String>,
    ids: BTreeMap<String, u64>,
    keys: BTreeMap<u64, String>,
}

impl Names {
    fn submitted(&mut self, key: &str, wrong: &mut Vec<String>) {
        if !self.submitted.insert(key.to_owned()) {
            wrong.push(format!("the harness chose {key} twice"));
        }
    }

    fn pair(&mut self, key: &str, id: u64, at: Moment, wrong: &mut Vec<String>) {
        if !self.submitted.contains(key) {
            wrong.push(format!("event {at}: job {id} has the key {key} before that was submitted"));
        }
        let known = *self.ids.entry(key.to_owned()).or_insert(id);
        if known != id {
            wrong.push(format!("event {at}: {key} is job {id}, and was job {known}"));
        }
        let known = self.keys.entry(id).or_insert_with(|| key.to_owned());
        if known != key {
            wrong.push(format!("event {at}: job {id} has the key {key}, and had {known}"));
        }
    }
}

/// Returns whether legal transitions lead from `from` to `to`. Only a job that may be retried can return to
/// `Scheduled`.
fn may_become(from: JobState, to: JobState, retried: bool) -> bool {
    let mut seen = vec![from];
    let mut next = 0;
    while let Some(&state) = seen.get(next) {
        next += 1;
        for reached in JobState::ALL {
            let backwards = matches!(state, JobState::Queued | JobState::Running) && reached == JobState::Scheduled;
            if state.may_become(reached) && (retried || !backwards) && !seen.contains(&reached) {
                seen.push(reached);
            }
        }
    }
    seen.contains(&to)
}

fn check_states(id: u64, story: &JobHistory<'_>, expected: &Expected, kills: &[Moment], wrong: &mut Vec<String>) {
    let mut ended: Option<&Look<'_>> = None;
    for (number, look) in story.looks.iter().enumerate() {
        // A state is observed many times, so compare only with its latest observation.
        let mut before: BTreeMap<&str, &Look<'_>> = BTreeMap::new();
        if !look.sight.state.is_final() || ended.is_none() {
            for earlier in story.looks[..number].iter().filter(|earlier| earlier.at < look.asked) {
                before.insert(earlier.sight.state.name(), earlier);
            }
        } else if let Some(end) = ended {
            before.insert(end.sight.state.name(), end);
        }
        for earlier in before.values() {
            let (from, to) = (earlier.sight.state, look.sight.state);
            if from != to && !may_become(from, to, expected.retried) {
                wrong.push(format!(
                    "job {id} was {} at event {} and {} at event {}",
                    from.name(),
                    earlier.at,
                    to.name(),
                    look.at
                ));
            }
            let killed = || kills.iter().any(|kill| (earlier.asked..=look.at).contains(kill));
            if (from, to) == (JobState::Running, JobState::Queued) && !expected.retried && !killed() {
                wrong.push(format!(
                    "job {id} was running at event {} and queued at event {}, with one master",
                    earlier.at, look.at
                ));
            }
        }
        if look.sight.state.is_final() {
            match ended {
                None => ended = Some(look),
                Some(end) if end.sight != look.sight => wrong.push(format!(
                    "job {id} has ended twice: {:?} at event {}, {:?} at event {}",
                    end.sight, end.at, look.sight, look.at
                )),
                Some(_) => {}
            }
        }
    }
}

fn check_end(
    id: u64,
    key: &str,
    story: &JobHistory<'_>,
    expected: &Expected,
    names: &Names,
    stories: &BTreeMap<u64, JobHistory<'_>>,
    wrong: &mut Vec<String>,
) {
    let results: BTreeSet<&[u8]> = story.results.iter().map(|(_, bytes)| &***bytes).collect();
    if results.len() > 1 {
        wrong.push(format!("job {id} ({key}) has {} different results", results.len()));
    }
    let Some(last) = story.last() else {
        wrong.push(format!("job {id} ({key}) never ended"));
        return;
    };
    if last.state != JobState::Succeeded && !results.is_empty() {
        wrong.push(format!("job {id} ({key}) gave a result and is {}", last.state.name()));
    }
    if last.state == JobState::Cancelled {
        if !expected.may_be_cancelled {
            wrong.push(format!("job {id} ({key}) is cancelled, but no client asked for that"));
        }
        return;
    }
    let broken = expected.after.as_ref().filter(|(_, success)| *success).is_some_and(|(other, _)| {
        let other = names.ids.get(other).and_then(|id| stories[id].last());
        other.is_some_and(|other| other.state != JobState::Succeeded)
    });
    let dependency_failed = End::Failed { code: "dependency_failed".into(), failed: None };
    let end = if broken { &dependency_failed } else { &expected.end };
    match end {
        End::Succeeded { result, failed } => {
            if last.state != JobState::Succeeded || last.failed != *failed {
                wrong.push(format!("job {id} ({key}) should have succeeded with {failed:?}: {last:?}"));
            } else if results.is_empty() {
                wrong.push(format!("job {id} ({key}) succeeded, and its result was never read"));
            }
            if let Some(other) = results.iter().find(|bytes| ***bytes != **result) {
                wrong.push(format!("job {id} ({key}) has a wrong result: {}", difference(other, result)));
            }
        }
        End::Failed { code, failed } => {
            let has_expected_error =
                last.code.as_ref() == Some(code) && failed.as_ref().is_none_or(|failed| last.failed == *failed);
            if last.state != JobState::Failed || !has_expected_error {
                wrong.push(format!("job {id} ({key}) should have failed with {code} and {failed:?}: {last:?}"));
            }
        }
    }
}

/// Checks that a job runs only after its dependency has ended.
fn check_order(
    id: u64,
    key: &str,
    story: &JobHistory<'_>,
    expected: &Expected,
    names: &Names,
    stories: &BTreeMap<u64, JobHistory<'_>>,
    wrong: &mut Vec<String>,
) {
    let Some((other, _)) = &expected.after else { return };
    let runs = |look: &&Look<'_>| matches!(look.sight.state, JobState::Running | JobState::Succeeded);
    let (Some(other), Some(ran)) = (names.ids.get(other), story.looks.iter().find(runs)) else { return };
    for look in &stories[other].looks {
        if look.asked > ran.at && !look.sight.state.is_final() {
            wrong.push(format!(
                "job {id} ({key}) ran at event {}, and job {other}, which it waits for, was {} at event {}",
                ran.at,
                look.sight.state.name(),
                look.at
            ));
        }
    }
}

/// Describes the first difference between two results.
fn difference(found: &[u8], expected: &[u8]) -> String {
    let at = found.iter().zip(expected).take_while(|(a, b)| a == b).count();
    let around = |bytes: &[u8]| {
        let (from, to) = (at.saturating_sub(20).min(bytes.len()), (at + 40).min(bytes.len()));
        String::from_utf8_lossy(&bytes[from..to]).into_owned()
    };
    format!("{} bytes for {}, at byte {at} {:?} for {:?}", found.len(), expected.len(), around(found), around(expected))
}

#[cfg(test)]
mod tests;
