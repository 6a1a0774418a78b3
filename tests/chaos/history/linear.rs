//! Checks that each job's history is linearizable: each submit, cancel, forget and read must fit at one moment between
//! its request and its response, in an order that a single copy of the job could produce.
//!
//! ```text
//!   absent --submit--> open --cancel, or by itself--> ended, in one state --forget--> gone
//! ```
//! A job never returns to an earlier phase, so no search is needed. An order exists if and only if each transition has
//! a moment after the request that causes it, after every request that read an earlier phase, and before every response
//! with this or a later phase. A request without a response may take effect at any later time, or never.

use super::events::{Event, Moment};
use quipu_api::service::JobState;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum JobPhase {
    Open,
    Ended,
    Gone,
}

#[derive(Default)]
struct Operations {
    /// When the first request of each kind was sent.
    submit: Option<Moment>,
    cancel: Option<Moment>,
    forget: Option<Moment>,
    /// When the last request that read each phase was sent.
    last_asked: BTreeMap<JobPhase, Moment>,
    /// When the first response that showed each phase arrived.
    first_answered: BTreeMap<JobPhase, Moment>,
    ends: BTreeSet<&'static str>,
}

impl Operations {
    fn reached(&mut self, phase: JobPhase, at: Moment) {
        self.first_answered.entry(phase).or_insert(at);
    }

    fn read(&mut self, phase: JobPhase, asked: Moment, at: Moment) {
        self.reached(phase, at);
        let last = self.last_asked.entry(phase).or_default();
        *last = asked.max(*last);
    }

    fn violation(&self) -> Option<String> {
        if self.ends.len() > 1 {
            return Some(format!("it has the ends {:?}", self.ends));
        }
        let end = if self.ends.contains(JobState::Cancelled.name()) { self.cancel } else { self.submit };
        let mut earliest = 0;
        for (phase, cause) in [(JobPhase::Open, self.submit), (JobPhase::Ended, end), (JobPhase::Gone, self.forget)] {
            let latest = self.first_answered.range(phase..).map(|(_, at)| *at).min()?;
            let Some(cause) = cause else {
                return Some(format!("{phase:?} at event {latest}, which no client asked for"));
            };
            earliest = self.last_asked.range(..phase).map(|(_, asked)| *asked).fold(earliest.max(cause), Moment::max);
            if earliest > latest {
                return Some(format!("{phase:?} by event {latest}, and not yet at event {earliest}"));
            }
        }
        None
    }
}

/// Returns a violation for each job whose history is not linearizable.
pub(super) fn check(events: &[Event]) -> Vec<String> {
    let (mut jobs, mut submits) = (BTreeMap::<u64, Operations>::new(), BTreeMap::new());
    for (at, event) in events.iter().enumerate() {
        match event {
            Event::Submitted { key } => drop(submits.entry(key).or_insert(at)),
            Event::Acknowledged { key, id } => {
                let job = jobs.entry(*id).or_default();
                job.submit = submits.get(key).copied();
                job.reached(JobPhase::Open, at);
            }
            Event::Seen { asked, id, sight } => {
                let job = jobs.entry(*id).or_default();
                job.submit = submits.get(&sight.key).copied();
                job.ends.extend(sight.state.is_final().then(|| sight.state.name()));
                job.read(if sight.state.is_final() { JobPhase::Ended } else { JobPhase::Open }, *asked, at);
            }
            // Clients ask only for jobs that were acknowledged.
            Event::Missing { asked, id } => jobs.entry(*id).or_default().read(JobPhase::Gone, *asked, at),
            Event::Cancelling { id } => drop(jobs.entry(*id).or_default().cancel.get_or_insert(at)),
            Event::Cancelled { id } => jobs.entry(*id).or_default().reached(JobPhase::Ended, at),
            Event::Forgetting { ids } => {
                for id in ids {
                    jobs.entry(*id).or_default().forget.get_or_insert(at);
                }
            }
            Event::Forgotten { ids } => {
                ids.iter().for_each(|id| jobs.entry(*id).or_default().reached(JobPhase::Gone, at));
            }
            Event::Listed { .. } | Event::Result { .. } | Event::MasterEnded | Event::Odd { .. } => {}
        }
    }
    jobs.iter().filter_map(|(id, job)| Some(format!("job {id} is not linearizable: {}", job.violation()?))).collect()
}

#[test]
fn slow_reads_are_linearizable_but_stale_reads_are_not() {
    use JobState::{Cancelled, Queued, Succeeded};
    let seen = |asked, state| {
        let sight = super::events::JobObservation { key: "k".into(), state, code: None, failed: Default::default() };
        Event::Seen { asked, id: 1, sight }
    };
    let (cancelling, cancelled) = (|| Event::Cancelling { id: 1 }, || Event::Cancelled { id: 1 });
    let (forgetting, missing) = (|| Event::Forgetting { ids: [1].into() }, |asked| Event::Missing { asked, id: 1 });
    // Each case starts at event 2, after the submission and its acknowledgement.
    for (events, is_linearizable) in [
        (vec![seen(2, Succeeded), seen(2, Queued)], true),
        (vec![seen(2, Succeeded), seen(3, Queued)], false),
        (vec![cancelling(), cancelled(), seen(3, Queued)], true),
        (vec![cancelling(), cancelled(), seen(4, Queued)], false),
        (vec![cancelling(), cancelled(), seen(4, Succeeded)], true),
        (vec![cancelling(), seen(3, Queued), seen(4, Cancelled)], true),
        (vec![seen(2, Cancelled), cancelling()], false),
        (vec![cancelling(), seen(2, Cancelled), seen(2, Succeeded)], false),
        (vec![missing(2)], false),
        (vec![missing(2), forgetting()], false),
        (vec![forgetting(), missing(2), seen(3, Succeeded)], true),
        (vec![forgetting(), missing(2), seen(4, Succeeded)], false),
    ] {
        let submit = vec![Event::Submitted { key: "k".into() }, Event::Acknowledged { key: "k".into(), id: 1 }];
        assert_eq!(check(&[submit, events.clone()].concat()).is_empty(), is_linearizable, "{events:?}");
    }
}
