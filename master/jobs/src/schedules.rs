//! Decides when a recurring job runs, as a pure function of its pattern, the runs already decided and the current time.

use quipu_api::calendar::CronPattern;
use quipu_api::service::{Code, ServiceError};
use quipu_master_store::record::{RunHistory, ScheduleRecord};
use quipu_net::spec_json::SpecJson;
use quipu_spec::access::Namespace;
use quipu_spec::ids::ScheduleId;
use quipu_spec::job::{JobSpec, MissedRuns, Overlap, ScheduleSpec};
use std::collections::BTreeSet;

/// The delay in milliseconds beyond which a run counts as late, because the master was down or the schedule was paused.
const LATE_MS: u64 = 5_000;
/// The maximum number of due runs examined per decision. It bounds the work for a per-second pattern after long
/// downtime.
const DUE_RUNS_MAX: u32 = 10_000;

/// The statistics of one schedule's runs.
#[derive(Clone, Debug, PartialEq)]
pub struct ScheduleFigures {
    pub schedule: ScheduleId,
    pub namespace: Namespace,
    /// The number of skipped runs, for any reason.
    pub skipped: u64,
    pub history: RunHistory,
}

/// A schedule's rules for runs that are late, or overlap an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunRules {
    pub missed: MissedRuns,
    /// The maximum delay in milliseconds of a missed run that is still caught up.
    pub missed_within_ms: Option<u64>,
    /// The maximum number of missed runs that are caught up. The newest are kept.
    pub catch_up_max: u32,
    pub overlap: Overlap,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScheduleDecision {
    /// No run is due before this time. `None` means that the pattern has no further run.
    Wait(Option<u64>),
    /// Submit the run that was due at this time.
    Run { due_ms: u64, earlier: EarlierRuns },
    Skip {
        runs: u64,
        /// The time of the last skipped run.
        up_to_ms: u64,
        reason: SkipReason,
    },
}

/// The treatment of runs that have not ended when the next one is submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierRuns {
    /// Earlier runs, if any, continue concurrently.
    Continue,
    /// The new run waits for the earlier runs to end.
    FinishFirst,
    /// The earlier runs are cancelled.
    Cancel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// The run was due while no master was running, or while the schedule was paused.
    Missed,
    /// An earlier run has not ended.
    Overlap,
}

impl RunRules {
    /// Returns the maximum delay at which a run is still submitted.
    fn window_ms(&self) -> u64 {
        match self.missed {
            MissedRuns::Skip => LATE_MS,
            MissedRuns::Run => self.missed_within_ms.map_or(u64::MAX, |ms| ms.max(LATE_MS)),
        }
    }

    /// Applies the overlap policy to a run that is due while an earlier run is unfinished.
    fn beside_earlier(&self, due_ms: u64, now_ms: u64) -> ScheduleDecision {
        let run = |earlier| ScheduleDecision::Run { due_ms, earlier };
        match self.overlap {
            Overlap::Allow => run(EarlierRuns::Continue),
            Overlap::Queue => run(EarlierRuns::FinishFirst),
            Overlap::Replace => run(EarlierRuns::Cancel),
            // Catch-up runs are all due at once, so queue them; skipping on overlap would run only the first of them.
            Overlap::Skip if is_older(due_ms, LATE_MS, now_ms) => run(EarlierRuns::FinishFirst),
            Overlap::Skip => ScheduleDecision::Skip { runs: 1, up_to_ms: due_ms, reason: SkipReason::Overlap },
        }
    }
}

/// Decides whether to submit, skip or wait for the next runs of a schedule. Runs up to `decided_ms` are already
/// decided, and `is_busy` says whether a submitted run is unfinished.
pub fn decide(
    pattern: &CronPattern,
    decided_ms: u64,
    rules: &RunRules,
    is_busy: bool,
    now_ms: u64,
) -> ScheduleDecision {
    decide_with(|after_ms| pattern.next_after(after_ms), decided_ms, rules, is_busy, now_ms)
}

/// Like [`decide`], with the pattern given as a function that returns the first due time after its argument.
fn decide_with(
    next_after: impl Fn(u64) -> Option<u64>,
    decided_ms: u64,
    rules: &RunRules,
    is_busy: bool,
    now_ms: u64,
) -> ScheduleDecision {
    let Some(first_ms) = next_after(decided_ms) else { return ScheduleDecision::Wait(None) };
    if first_ms > now_ms {
        return ScheduleDecision::Wait(Some(first_ms));
    }
    let due = std::iter::successors(Some(first_ms), |last_ms| next_after(*last_ms));
    let due: Vec<u64> = due.take_while(|due_ms| *due_ms <= now_ms).take(DUE_RUNS_MAX as usize).collect();
    // The due times ascend, so the runs that are too old come first. Among the remaining late runs, the newest are
    // kept.
    let too_old = due.partition_point(|due_ms| is_older(*due_ms, rules.window_ms(), now_ms));
    let late = due.partition_point(|due_ms| is_older(*due_ms, LATE_MS, now_ms));
    let skipped = too_old.max(late.saturating_sub(rules.catch_up_max as usize));
    match skipped.checked_sub(1).and_then(|last| due.get(last)) {
        Some(&up_to_ms) => ScheduleDecision::Skip { runs: skipped as u64, up_to_ms, reason: SkipReason::Missed },
        None if is_busy => rules.beside_earlier(first_ms, now_ms),
        None => ScheduleDecision::Run { due_ms: first_ms, earlier: EarlierRuns::Continue },
    }
}

fn is_older(due_ms: u64, age_ms: u64, now_ms: u64) -> bool {
    due_ms.saturating_add(age_ms) < now_ms
}

/// Parses a schedule's stored spec. Fails if the record is damaged.
pub fn spec_of(record: &ScheduleRecord) -> Result<ScheduleSpec, ServiceError> {
    ScheduleSpec::from_json(&record.spec)
        .map_err(|cause| ServiceError::new(Code::BadSpec, format!("read a schedule's spec: {cause}")))
}

/// The uploads that schedules read, with their namespaces. They must be kept even while no job reads them.
#[derive(Debug, Default)]
pub struct ScheduledUploads(BTreeSet<(String, Namespace)>);

impl ScheduledUploads {
    pub fn from_schedules<'a>(specs: impl IntoIterator<Item = &'a ScheduleSpec>) -> Self {
        Self::from_jobs(specs.into_iter().map(|spec| &spec.job))
    }

    pub(crate) fn from_jobs<'a>(specs: impl IntoIterator<Item = &'a JobSpec>) -> Self {
        let uploads =
            |spec: &'a JobSpec| spec.uploads().map(|digest| (digest.to_owned(), spec.queue.namespace.clone()));
        Self(specs.into_iter().flat_map(uploads).collect())
    }

    /// Returns the uploads as pairs of digest and owner.
    pub fn into_all(self) -> BTreeSet<(String, Namespace)> {
        self.0
    }

    /// Returns whether any schedule of `namespace` reads this upload. `None` means any namespace.
    pub fn reads(&self, digest: &str, namespace: Option<&Namespace>) -> bool {
        match namespace {
            Some(namespace) => self.0.contains(&(digest.to_owned(), namespace.clone())),
            None => self.0.iter().any(|(read, _)| read == digest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const MINUTE: u64 = 60_000;
    const MISSED: SkipReason = SkipReason::Missed;

    fn rules(missed: MissedRuns, overlap: Overlap) -> RunRules {
        RunRules { missed, missed_within_ms: None, catch_up_max: 3, overlap }
    }

    fn run(minute: u64, earlier: EarlierRuns) -> ScheduleDecision {
        ScheduleDecision::Run { due_ms: minute * MINUTE, earlier }
    }

    fn decide_by(minutes: f64, rules: &RunRules, is_busy: bool) -> ScheduleDecision {
        let pattern = CronPattern::parse("* * * * *", "UTC").expect("a pattern");
        decide(&pattern, 0, rules, is_busy, (minutes * MINUTE as f64) as u64)
    }

    fn decide_at(minutes: f64, missed: MissedRuns) -> ScheduleDecision {
        decide_by(minutes, &rules(missed, Overlap::Skip), false)
    }

    #[test]
    fn scheduled_run_is_submitted_when_due() {
        assert_eq!(decide_at(0.5, MissedRuns::Skip), ScheduleDecision::Wait(Some(MINUTE)));
        assert_eq!(decide_at(1.0, MissedRuns::Skip), run(1, EarlierRuns::Continue));
        assert_eq!(decide_at(1.05, MissedRuns::Run), run(1, EarlierRuns::Continue));
    }

    #[test]
    fn skip_policy_drops_missed_runs() {
        let skip = |runs| ScheduleDecision::Skip { runs, up_to_ms: runs * MINUTE, reason: MISSED };
        assert_eq!(decide_at(4.5, MissedRuns::Skip), skip(4));
        assert_eq!(decide_at(4.01, MissedRuns::Skip), skip(3), "the fourth is not late");
    }

    #[test]
    fn missed_runs_are_caught_up_within_limits() {
        assert_eq!(decide_at(3.5, MissedRuns::Run), run(1, EarlierRuns::Continue));
        let skip = |runs| ScheduleDecision::Skip { runs, up_to_ms: runs * MINUTE, reason: MISSED };
        assert_eq!(decide_at(5.5, MissedRuns::Run), skip(2));
        let within = RunRules { missed_within_ms: Some(2 * MINUTE), ..rules(MissedRuns::Run, Overlap::Skip) };
        assert_eq!(decide_by(3.5, &within, false), skip(1));
        assert_eq!(decide_by(2.5, &within, false), run(1, EarlierRuns::Continue));
    }

    #[test]
    fn overlap_policy_applies_when_the_previous_run_is_unfinished() {
        let meet = |minutes, missed, overlap| decide_by(minutes, &rules(missed, overlap), true);
        let skipped = ScheduleDecision::Skip { runs: 1, up_to_ms: MINUTE, reason: SkipReason::Overlap };
        assert_eq!(meet(1.0, MissedRuns::Skip, Overlap::Skip), skipped);
        assert_eq!(meet(1.0, MissedRuns::Skip, Overlap::Queue), run(1, EarlierRuns::FinishFirst));
        assert_eq!(meet(1.0, MissedRuns::Skip, Overlap::Replace), run(1, EarlierRuns::Cancel));
        assert_eq!(meet(1.0, MissedRuns::Skip, Overlap::Allow), run(1, EarlierRuns::Continue));
        assert_eq!(
            meet(1.5, MissedRuns::Run, Overlap::Skip),
            run(1, EarlierRuns::FinishFirst),
            "a catch-up run is queued"
        );
    }

    #[test]
    fn runs_missed_in_a_long_downtime_are_skipped_in_batches() {
        let pattern = CronPattern::parse("* * * * * *", "UTC").expect("a pattern");
        let now_ms = 365 * 24 * 60 * MINUTE;
        match decide(&pattern, 0, &rules(MissedRuns::Run, Overlap::Skip), false, now_ms) {
            ScheduleDecision::Skip { runs, .. } => assert_eq!(runs, u64::from(DUE_RUNS_MAX) - 3),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn schedule_keeps_its_upload_in_use() {
        let spec = r#"{"cron":"@monthly","job":{"queue":{"namespace":"a"},"kind":{"map":{"formula":"x","name":"y",
            "schema":{"format":"csv","delimiter":44,"columns":[]},"input":{"uploaded":{"digest":"d"}}}}}}"#;
        let uploads = ScheduledUploads::from_schedules(&[serde_json::from_str(spec).expect("a spec")]);
        let [own, other]: [Namespace; 2] = ["a", "b"].map(|name| name.parse().expect("a name"));
        assert!(uploads.reads("d", None) && uploads.reads("d", Some(&own)));
        assert!(!uploads.reads("d", Some(&other)) && !uploads.reads("e", None));
    }

    /// Weeks with a daylight saving transition: in both directions, by 60 or 30 minutes, at night or at midnight.
    const CHANGES: [(&str, &str); 7] = [
        ("Europe/Paris", "2026-03-26T00:00:00Z"),
        ("Europe/Paris", "2026-10-22T00:00:00Z"),
        ("America/New_York", "2026-03-05T00:00:00Z"),
        ("Australia/Lord_Howe", "2026-10-01T00:00:00Z"),
        ("Australia/Lord_Howe", "2026-04-02T00:00:00Z"),
        ("Africa/Cairo", "2026-04-21T00:00:00Z"),
        ("UTC", "2026-01-01T00:00:00Z"),
    ];
    const PATTERNS: [&str; 5] = ["*/7 * * * *", "0 * * * *", "30 2 * * *", "15 0,1,2,3 * * *", "30 0 * * MON-FRI"];

    fn moment(text: &str) -> u64 {
        quipu_api::calendar::parse_time(text, 0, "UTC").expect("a time")
    }

    /// Returns a pattern's `next_after`, memoised across cases because the search takes most of a case's time.
    fn memoised_pattern(text: &'static str, zone: &'static str) -> impl Fn(u64) -> Option<u64> {
        type Search = (u64, &'static str, &'static str);
        static FOUND: Mutex<BTreeMap<Search, Option<u64>>> = Mutex::new(BTreeMap::new());
        let pattern = CronPattern::parse(text, zone).expect("a pattern");
        move |after_ms| *FOUND.lock().entry((after_ms, text, zone)).or_insert_with(|| pattern.next_after(after_ms))
    }

    fn any_rules() -> impl Strategy<Value = RunRules> {
        let overlap = vec![Overlap::Skip, Overlap::Queue, Overlap::Replace, Overlap::Allow];
        let missed = vec![MissedRuns::Skip, MissedRuns::Run];
        let within = prop::option::of(0..600 * MINUTE);
        (prop::sample::select(missed), within, 0..20_u32, prop::sample::select(overlap)).prop_map(
            |(missed, missed_within_ms, catch_up_max, overlap)| RunRules {
                missed,
                missed_within_ms,
                catch_up_max,
                overlap,
            },
        )
    }

    proptest! {
        /// Simulates a master with periods of downtime, and runs of varying duration.
        #[test]
        fn each_due_run_is_submitted_or_skipped_exactly_once(
            transition in prop::sample::select(&CHANGES[..]),
            pattern in prop::sample::select(&PATTERNS[..]),
            rules in any_rules(),
            absences in prop::collection::vec((1..900 * MINUTE, 1..900 * MINUTE), 0..6),
            lengths in prop::collection::vec(1..300 * MINUTE, 1..8),
        ) {
            let next_after = memoised_pattern(pattern, transition.0);
            let start_ms = moment(transition.1);
            let end_ms = start_ms + 6 * 24 * 60 * MINUTE;
            // The periods in which the master is down.
            let (mut away, mut at_ms) = (Vec::new(), start_ms);
            for (awake, absent) in absences {
                away.push(at_ms + awake..at_ms + awake + absent);
                at_ms += awake + absent;
            }
            let (mut now_ms, mut decided_ms) = (start_ms, start_ms);
            // The number of submitted runs, and the time by which all of them have ended.
            let (mut runs, mut busy_until_ms) = (0_usize, 0_u64);
            let mut decided = 0;
            while now_ms < end_ms {
                if let Some(absence) = away.iter().find(|absence| absence.contains(&now_ms)) {
                    now_ms = absence.end;
                }
                let is_busy = busy_until_ms > now_ms;
                match decide_with(&next_after, decided_ms, &rules, is_busy, now_ms) {
                    ScheduleDecision::Wait(Some(at_ms)) => {
                        prop_assert!(at_ms > now_ms);
                        now_ms = at_ms;
                    }
                    ScheduleDecision::Wait(None) => prop_assert!(false, "the pattern has an end"),
                    ScheduleDecision::Skip { runs: skipped, up_to_ms, reason } => {
                        prop_assert!(up_to_ms > decided_ms && up_to_ms <= now_ms);
                        let late = is_older(up_to_ms, LATE_MS, now_ms);
                        match reason {
                            SkipReason::Missed => prop_assert!(late),
                            SkipReason::Overlap => {
                                prop_assert!(!late && is_busy && rules.overlap == Overlap::Skip && skipped == 1);
                            }
                        }
                        decided += skipped;
                        decided_ms = up_to_ms;
                    }
                    ScheduleDecision::Run { due_ms, earlier } => {
                        prop_assert_eq!(Some(due_ms), next_after(decided_ms));
                        prop_assert!(due_ms <= now_ms && now_ms - due_ms <= rules.window_ms());
                        let begin_ms =
                            if earlier == EarlierRuns::FinishFirst { busy_until_ms.max(now_ms) } else { now_ms };
                        if earlier == EarlierRuns::Cancel {
                            busy_until_ms = busy_until_ms.min(now_ms);
                        }
                        prop_assert!(busy_until_ms <= begin_ms || rules.overlap == Overlap::Allow, "two runs overlap");
                        busy_until_ms = busy_until_ms.max(begin_ms + lengths[runs % lengths.len()]);
                        runs += 1;
                        decided += 1;
                        decided_ms = due_ms;
                    }
                }
            }
            let due = std::iter::successors(next_after(start_ms), |last_ms| next_after(*last_ms));
            prop_assert_eq!(decided, due.take_while(|due_ms| *due_ms <= decided_ms).count() as u64);
        }

        #[test]
        fn daily_schedule_runs_once_per_day_across_dst_changes(
            transition in prop::sample::select(&CHANGES[..]),
            (hour, minute) in (0..24, 0..60),
        ) {
            let pattern = CronPattern::parse(&format!("{minute} {hour} * * *"), transition.0).expect("a pattern");
            let zone = jiff::tz::TimeZone::get(transition.0).expect("a zone");
            let day = |ms: u64| jiff::Timestamp::from_millisecond(ms as i64).expect("a time").to_zoned(zone.clone()).date();
            let runs =
                std::iter::successors(pattern.next_after(moment(transition.1)), |last_ms| pattern.next_after(*last_ms));
            let days: Vec<_> = runs.take(7).map(day).collect();
            for pair in days.windows(2) {
                prop_assert_eq!(pair[0].tomorrow().expect("a day"), pair[1]);
            }
        }
    }
}
