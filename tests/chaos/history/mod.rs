//! Injects random faults, maintenance and operator mistakes into a cluster of real processes while clients submit jobs
//! of every kind. Under any schedule, no acknowledged job is lost or duplicated, and every result is bit-identical to
//! the expected one.
//!
//! `QUIPU_CHAOS_ROUNDS` sets the number of rounds, `QUIPU_CHAOS_SEED` the schedule, `QUIPU_CHAOS_FIRST` the first
//! round, and `QUIPU_CHAOS_WITHOUT` the actions to skip (`12.3,12.5`). `scripts/chaos-year` simulates a year, and
//! shrinks failures. If network namespaces are available (root, iproute2), the faults include partitions, and the test
//! runs in the master's namespace. Filling a disk also needs root, and changing clocks needs libfaketime.
//!
//! Reading order: [`plan`] derives rounds of jobs and faults from a seed. [`catalogue`] has the jobs and their expected
//! results. [`arena`] runs the processes and injects the faults. [`clients`] submit and poll jobs, and record
//! [`events`], which [`check`] and [`linear`] verify. [`recurring`] checks a daily schedule, and [`alerts`] the
//! alerting rules. [`several`] injects faults into three masters.

mod alerts;
mod arena;
mod catalogue;
mod check;
mod clients;
mod events;
mod linear;
mod plan;
mod recurring;
mod run;
mod several;

use crate::alone;
use crate::support::hosts::Hosts;
use plan::{Action, WORKERS, round};
use run::{Part, run};
use std::env;

/// Default number of rounds.
const ROUNDS: u64 = 6;
/// The default seed, whose schedule has every kind of fault.
const SEED: u64 = 313;
/// Environment variable with the name of the master's namespace, set when the test reruns itself there.
const INSIDE: &str = "CHAOS_HISTORY_HOST";

fn number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

#[test]
fn random_faults_lose_no_acknowledged_job() {
    on_hosts("history::random_faults_lose_no_acknowledged_job", WORKERS, ROUNDS, run);
}

#[test]
#[ignore = "takes minutes: docs/TESTING.md has its command"]
fn three_masters_are_linearizable() {
    on_hosts("history::three_masters_are_linearizable", several::HOSTS, 18, several::faults);
}

#[test]
#[ignore = "needs root, and takes minutes: scripts/chaos-masters"]
fn lossy_network_between_masters_loses_nothing() {
    on_hosts("history::lossy_network_between_masters_loses_nothing", several::HOSTS, 18, |part, hosts| {
        let clients = number("QUIPU_CHAOS_CLIENTS", plan::LANES as u64) as usize;
        several::faults_on_lossy_network(part, hosts.expect("network namespaces"), clients);
    });
}

#[test]
#[ignore = "needs two builds: scripts/rolling-upgrade"]
fn rolling_upgrade_round_trip_loses_nothing() {
    let old = env::var_os(arena::OTHER_BUILD).expect("the old build");
    several::upgrade(number("QUIPU_CHAOS_SEED", SEED), number("QUIPU_CHAOS_ROUNDS", 1), &old);
}

/// Runs a test again on `count` hosts in network namespaces, if those can be created.
fn on_hosts(test: &str, count: usize, rounds: u64, run: fn(&Part, Option<Hosts>)) {
    let _alone = alone();
    let part = Part {
        seed: number("QUIPU_CHAOS_SEED", SEED),
        first: number("QUIPU_CHAOS_FIRST", 0),
        rounds: number("QUIPU_CHAOS_ROUNDS", rounds),
        without: env::var("QUIPU_CHAOS_WITHOUT").iter().flat_map(|steps| steps.split(',')).map(str::to_owned).collect(),
    };
    if let Ok(host) = env::var(INSIDE) {
        return run(&part, Some(Hosts::attach(&host, count)));
    }
    let hosts = match Hosts::new(count) {
        Ok(hosts) => hosts,
        Err(reason) => {
            eprintln!("no partitions: network namespaces can't be made here: {reason}");
            return run(&part, None);
        }
    };
    let mut inside = std::process::Command::new(env::current_exe().expect("this test"));
    inside.args(["--exact", test, "--include-ignored", "--nocapture"]);
    inside.env(INSIDE, hosts.master());
    let status = hosts.on(&hosts.master(), &inside).status().expect("runs");
    assert!(status.success(), "the run in the master's namespace failed; see its output");
}

#[test]
fn seed_determines_schedule() {
    let rounds: Vec<_> = (0..200).map(|number| round(SEED, number)).collect();
    assert!(rounds.iter().zip(0..).all(|(planned, number)| *planned == round(SEED, number)), "the same each time");
    assert!((0..200).any(|number| round(SEED, number) != round(SEED + 1, number)), "other seeds are other schedules");
    let jobs = rounds.iter().flat_map(|round| round.lanes.iter().flatten()).map(|submission| submission.jobs.len());
    assert!(jobs.sum::<usize>() >= 10_000, "as many jobs as the long run is to show");
    let actions: Vec<Action> =
        rounds[..ROUNDS as usize].iter().flat_map(|round| &round.actions).map(|(_, a)| *a).collect();
    let is_in = |wanted: fn(&Action) -> bool| actions.iter().any(wanted);
    assert!(is_in(|action| *action == Action::KillMaster), "{actions:?}");
    assert!(is_in(|action| *action == Action::StopMaster), "{actions:?}");
    assert!(is_in(|action| matches!(action, Action::KillWorker(_))), "{actions:?}");
    assert!(is_in(|action| matches!(action, Action::StopWorker(_))), "{actions:?}");
    assert!(is_in(|action| matches!(action, Action::Cut(_))), "{actions:?}");
    assert!(is_in(|action| matches!(action, Action::Drain(_))), "{actions:?}");
    assert!(is_in(|action| matches!(action, Action::Mistake(_))), "{actions:?}");
    assert!(is_in(|action| *action == Action::PauseQueue), "{actions:?}");
    assert!(is_in(|action| matches!(action, Action::FillDisk(_))), "{actions:?}");
    assert!(is_in(|action| matches!(action, Action::SetBack(_))), "{actions:?}");
    assert!(is_in(|action| matches!(action, Action::Upgrade | Action::RotateSecret)), "{actions:?}");
}
