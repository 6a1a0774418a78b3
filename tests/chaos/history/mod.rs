//! Random faults, and what operators do on purpose and by mistake, over a cluster of real processes while clients submit
//! jobs of every kind: nothing that was acknowledged is lost, nothing is done twice, every result has the right bits,
//! whatever the schedule.
//!
//! `QUIPU_CHAOS_ROUNDS` says how many rounds to play, `QUIPU_CHAOS_SEED` with which schedule, `QUIPU_CHAOS_FIRST` from which
//! round on, and `QUIPU_CHAOS_WITHOUT` which actions to leave out (`12.3,12.5`): `scripts/chaos-year` runs a year of it, and
//! makes what fails smaller. Where network namespaces can be made (root, iproute2) the faults are also partitions: the run
//! then takes place in the master's namespace. Root is also needed to fill a disk, and libfaketime to change clocks.
//!
//! Reading order: [`plan`] makes rounds of jobs and faults of a seed; [`catalogue`] has the jobs and what each must
//! give; [`arena`] holds the processes and does them harm; [`clients`] submit and look, and write down what they saw as
//! [`events`]; [`check`] says what is wrong with that, and [`recurring`] whether a schedule kept to its days; [`alerts`] judges who would
//! have been called. [`linear`] checks that each job is linearizable, and [`several`] does harm to three masters.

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

/// Rounds of a run that nobody has asked more of.
const ROUNDS: u64 = 6;
/// Its schedule has every kind of fault.
const SEED: u64 = 313;
/// Name of the master's host, for the run within it.
const INSIDE: &str = "CHAOS_HISTORY_HOST";

fn number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

#[test]
fn random_faults_lose_nothing_that_was_acknowledged() {
    on_hosts("history::random_faults_lose_nothing_that_was_acknowledged", WORKERS, ROUNDS, run);
}

#[test]
#[ignore = "takes minutes: docs/TESTING.md has its command"]
fn three_masters_lose_nothing_and_are_linearizable() {
    on_hosts("history::three_masters_lose_nothing_and_are_linearizable", several::HOSTS, 18, several::faults);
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
fn rolling_upgrade_and_downgrade_lose_nothing() {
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
        return run(&part, Some(Hosts::of(&host, count)));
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
    assert!(status.success(), "the run in the master's namespace says why");
}

#[test]
fn a_seed_is_a_schedule() {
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
