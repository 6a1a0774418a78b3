//! A run plays a seed's rounds of jobs and faults, lets the cluster settle, and checks the history.

use super::alerts::Alerts;
use super::arena::Arena;
use super::catalogue::Catalogue;
use super::check::{Expected, check};
use super::clients::{Clients, again, wait_until};
use super::events::Recorder;
use super::plan::{self, Action, Round};
use super::recurring::Recurring;
use crate::support::hosts::Hosts;
use crate::support::wait_for;
use quipu_api::api::NODES_PATH;
use quipu_api::service::JobState;
use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

/// Number of threads that poll jobs.
const OBSERVERS: usize = 2;
/// Number of open jobs at which a round waits before it ends, so that a slow machine does not fall ever further behind.
pub(super) const OPEN_MAX: usize = 150;
/// Timeout for all open jobs to finish: ten times what they take on a busy machine.
pub(super) const END_TIMEOUT: Duration = Duration::from_secs(200);
/// Largest number of violations that a failure prints.
pub(super) const SHOWN_MAX: usize = 40;

/// Stops the observers on drop, because `thread::scope` joins its threads before it propagates a panic.
pub(super) struct Stop<'a>(pub &'a Clients<'a>);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Which part of a seed's schedule is played.
pub(super) struct Part {
    pub seed: u64,
    pub first: u64,
    pub rounds: u64,
    /// Actions that are left out, as `ROUND.ACTION`.
    pub without: BTreeSet<String>,
}

impl Part {
    fn command(&self) -> String {
        let Self { seed, first, rounds, without } = self;
        let without = if without.is_empty() {
            String::new()
        } else {
            format!(" --without {}", without.iter().map(String::as_str).collect::<Vec<_>>().join(","))
        };
        format!("scripts/chaos-year --seed {seed} --first {first} --rounds {rounds}{without}")
    }
}

pub(super) fn run(part: &Part, hosts: Option<Hosts>) {
    let begun = Instant::now();
    let recorder = Recorder::default();
    let mut arena = Arena::start(hosts, &recorder);
    let mut catalogue = Catalogue::make(arena.dir.path());
    let digest = Clients::upload(arena.client(), &catalogue.table);
    catalogue.use_upload(&digest);
    let mut expected = BTreeMap::new();
    let mut recurring = Recurring::start(arena.client(), arena.clock.unix_s());
    let clients = Clients::new(arena.client(), arena.clock.clone(), &catalogue, &recorder);
    let alerts = Alerts::new(arena.faults.clone());
    let mut wrong = Vec::new();
    let result = thread::scope(|scope| {
        let stop = Stop(&clients);
        scope.spawn(|| alerts.watch(&clients));
        for number in 0..OBSERVERS {
            let clients = &clients;
            scope.spawn(move || clients.observe(clients.client(), number));
        }
        for number in part.first..part.first + part.rounds {
            let mut round = plan::round(part.seed, number);
            expect(&round, &catalogue, &mut expected);
            let actions = std::mem::take(&mut round.actions);
            let steps = actions.iter().enumerate().map(|(action, _)| format!("{number}.{action}"));
            let actions = steps.zip(&actions).filter(|(step, _)| !part.without.contains(step));
            let actions: Vec<Step> = actions.map(|(step, (at, action))| (step, *at, *action)).collect();
            play(&round, &actions, &mut arena, &clients, &recorder);
            wrong.extend(arena.dead());
            let is_filled = |(_, _, action): &Step| matches!(action, Action::FillDisk(_));
            wrong.extend(recurring.check(&clients, actions.iter().any(is_filled)));
            if !wrong.is_empty() {
                break;
            }
            clients.list();
            wait_for("the number of open jobs to fall", END_TIMEOUT, || {
                (clients.open().len() < OPEN_MAX).then_some(())
            });
            let seconds = begun.elapsed().as_secs();
            eprintln!(
                "round {number} ended at {seconds} s: {} acknowledged, {} open",
                clients.ids().len(),
                clients.open().len()
            );
        }
        let ended = settle(&clients);
        drop(stop);
        ended
    });
    wrong.extend(result.err());
    wrong.extend(judge(&clients, expected));
    wrong.extend(arena.defects());
    match alerts.judge(arena.dir.path()) {
        Ok(judgement) => {
            let (due, wrong_ones) = (judgement.due, judgement.wrong.len());
            eprintln!("alerts: {due} were due, {wrong_ones} false or missed; steps of 15 s: {:?}", judgement.fired);
            wrong.extend(judgement.wrong);
        }
        Err(reason) => eprintln!("alerts: not judged: {reason}"),
    }
    eprintln!(
        "seed {}: {} rounds, {} jobs acknowledged, {} events, {} s; {:?}",
        part.seed,
        part.rounds,
        clients.ids().len(),
        recorder.now(),
        begun.elapsed().as_secs(),
        arena.done
    );

    if wrong.is_empty() {
        arena.verify_store();
        return;
    }
    arena.dir.disable_cleanup(true);
    let shown: Vec<String> = wrong.iter().take(SHOWN_MAX).cloned().collect();
    panic!(
        "seed {}: {} things are wrong (logs are in {}):\n{}\nto play the same again: {}",
        part.seed,
        wrong.len(),
        arena.dir.path().display(),
        shown.join("\n"),
        part.command()
    );
}

/// Reads all jobs and results once more, and returns the violations in the whole history.
pub(super) fn judge(clients: &Clients<'_>, mut expected: BTreeMap<String, Expected>) -> Vec<String> {
    let mut wrong = Vec::new();
    for key in clients.retried() {
        let job = Expected { may_be_cancelled: false, ..expected[&key].clone() };
        expected.insert(again(&key), job);
    }
    if let Some(all) = clients.list() {
        // Old results must also have survived the restarts.
        let mut client = clients.client();
        for (&id, _) in all.iter().filter(|(_, state)| **state == JobState::Succeeded) {
            wait_for("a result", END_TIMEOUT, || clients.read_result(&mut client, id).then_some(()));
        }
        let kept = expected.len() - clients.forgotten();
        if all.len() != kept {
            wrong.push(format!("{kept} keys were chosen and not forgotten, and there are {} jobs", all.len()));
        }
        let mut ends: BTreeMap<&str, u64> = BTreeMap::new();
        all.values().for_each(|state| *ends.entry(state.name()).or_default() += 1);
        eprintln!("{ends:?}");
    }
    let events = clients.recorder.events();
    [wrong, check(&events, &expected), super::linear::check(&events)].concat()
}

/// Adds the expected outcomes of a round's jobs to `expected`.
pub(super) fn expect(round: &Round, catalogue: &Catalogue, expected: &mut BTreeMap<String, Expected>) {
    for plan in round.lanes.iter().flatten().flat_map(|submission| &submission.jobs) {
        let job = Expected {
            end: catalogue.job(plan).end.clone(),
            may_be_cancelled: plan.cancel_after.is_some(),
            after: plan.after.clone(),
            retried: plan.retries > 0,
        };
        expected.insert(plan.key.clone(), job);
    }
}

/// An action with its name (`ROUND.ACTION`) and its time within the round.
type Step = (String, Duration, Action);

/// Runs a round's clients, and meanwhile calls `meanwhile` with the round's start time.
pub(super) fn while_submitting(round: &Round, clients: &Clients<'_>, meanwhile: impl FnOnce(Instant)) {
    clients.begin_round();
    let begun = Instant::now();
    thread::scope(|scope| {
        for lane in &round.lanes {
            scope.spawn(move || clients.submit_all(begun, lane));
        }
        scope.spawn(move || clients.run_operations(begun, &round.operations));
        meanwhile(begun);
    });
}

fn play(round: &Round, actions: &[Step], arena: &mut Arena, clients: &Clients<'_>, recorder: &Recorder) {
    while_submitting(round, clients, |begun| {
        for (step, at, action) in actions {
            wait_until(begun + *at);
            arena.step.clone_from(step);
            arena.act(*action, recorder);
        }
        arena.heal(recorder);
    });
    arena.wait_for_workers(|| {
        let answer = clients.client().get(NODES_PATH).ok()?.json();
        let nodes = answer["nodes"].as_array()?;
        Some(nodes.iter().filter(|node| node["role"] == "worker" && node["state"] == "up").count())
    });
}

pub(super) fn settle(clients: &Clients<'_>) -> Result<(), String> {
    let deadline = Instant::now() + END_TIMEOUT;
    while !clients.open().is_empty() {
        if Instant::now() > deadline {
            let mut client = clients.client();
            let open = clients.open();
            let why = open.iter().take(5).map(|id| {
                let why = client.get(&format!("/v1/jobs/{id}/explain")).map(|answer| answer.json().to_string());
                let job = client.get(&format!("/v1/jobs/{id}")).map(|answer| answer.json().to_string());
                format!("job {id}: {why:?} {job:?}")
            });
            return Err(format!("{} jobs have not ended: {}", open.len(), why.collect::<Vec<_>>().join("\n")));
        }
        thread::park_timeout(Duration::from_millis(50));
    }
    Ok(())
}
