//! Runs the jobs and checks of the history test on three masters and four workers, each on its own host. Every round
//! has one fault of the masters, and often kills a worker. Partitions never separate clients from masters.

use super::catalogue::Catalogue;
use super::clients::{Clients, wait_until};
use super::events::Recorder;
use super::plan::{self, Dice, LANES, Round};
use super::run::{END_TIMEOUT, OPEN_MAX, Part, SHOWN_MAX, Stop, expect, judge, settle, while_submitting};
use crate::delay::DelayedNetwork;
use crate::support::clock::Clock;
use crate::support::disk::SmallDisk;
use crate::support::hosts::Hosts;
use crate::support::masters::{Ensemble, MASTERS, Site, name};
use crate::support::{Node, START_TIMEOUT, quipu, wait_for};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::thread;
use std::time::{Duration, Instant};

const WORKERS: usize = 4;
pub(super) const HOSTS: usize = MASTERS + WORKERS;
/// Size of each master's disk, which holds all results of a run.
const DISK: &str = "2g";
/// Round trips of 15 to 36 ms between the masters, with reordering and loss, as arguments of `delay.py`.
const LOSSY_NETWORK: [&str; 7] = ["5", "10", "20", "--jitter-ms", "3", "--loss-percent", "1"];
/// Errors that the faults of disks and clocks explain.
const REASONS: [&str; 5] = ["No space left", "Read-only", "StorageFull", "earlier write failed", "clock is off"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MasterFault {
    LeaderAlone,
    LeaderWithHalfOfTheWorkers,
    /// Drops all packets to a master, or all packets from it.
    OneWay,
    /// Two masters reach each other only through the third.
    Bridge,
    Flapping,
    KillOne,
    KillTwo,
    KillAll,
    /// Stops the leader with SIGSTOP for longer than its lease.
    StopLeader,
    FullDisk,
    ReadOnlyDisk,
    ClockJump,
    /// A master is lost with its disk, and a new master replaces it.
    Replace,
    /// A master gets SIGTERM, and restarts.
    Restart,
    /// A master restarts with an empty directory, and the same command.
    LostVolume,
    /// All masters restart, each with the ports of another.
    SwappedAddresses,
    /// A master restarts from an older copy of its directory.
    OldSnapshot,
    HungDisk,
}

/// Returns the fault of a round. Rounds go through all faults, in a new random order each time.
fn fault_of(seed: u64, round: u64) -> MasterFault {
    use MasterFault as F;
    let mut all = [
        F::LeaderAlone,
        F::LeaderWithHalfOfTheWorkers,
        F::OneWay,
        F::Bridge,
        F::Flapping,
        F::KillOne,
        F::KillTwo,
        F::KillAll,
        F::StopLeader,
        F::FullDisk,
        F::ReadOnlyDisk,
        F::ClockJump,
        F::Replace,
        F::Restart,
        F::LostVolume,
        F::SwappedAddresses,
        F::OldSnapshot,
        F::HungDisk,
    ];
    let count = all.len() as u64;
    let mut dice = Dice::new(seed, round / count, 200);
    all.sort_by_cached_key(|_| dice.below(u64::MAX));
    all[(round % count) as usize]
}

/// The nodes of a run.
struct FaultCluster {
    /// The masters' disks. Declared first, so that they are unmounted before the ensemble removes their directory.
    disks: Vec<SmallDisk>,
    ensemble: Ensemble,
    /// Whether two builds are running, in which case a leader may refuse the other build's workers.
    has_two_builds: bool,
}

fn let_pass(milliseconds: u64) {
    wait_until(Instant::now() + Duration::from_millis(milliseconds));
}

impl FaultCluster {
    fn new(hosts: Option<Hosts>) -> Self {
        let mut ensemble = Ensemble::new(hosts.map_or(Site::Loopback, Site::Hosts));
        // Never fail a shard because of injected faults.
        ensemble.settings = vec![("QUIPU_SCHEDULER__LEASE_TTL_MS", "3000"), ("QUIPU_SCHEDULER__ATTEMPTS_MAX", "1000")];
        Self { disks: Vec::new(), ensemble, has_two_builds: false }
    }

    /// Drops packets from the first host of each pair to the second for `milliseconds`. Returns `None` without hosts.
    fn cut(&self, pairs: &[(usize, usize)], milliseconds: u64) -> Option<()> {
        let Site::Hosts(hosts) = &self.ensemble.site else { return None };
        pairs.iter().for_each(|&(from, to)| hosts.black_hole("add", from, to));
        let_pass(milliseconds);
        pairs.iter().for_each(|&(from, to)| hosts.black_hole("del", from, to));
        Some(())
    }

    /// Injects a fault and heals it, but does not restart dead nodes. Returns `None` if this machine cannot inject it.
    fn suffer(&mut self, fault: MasterFault, dice: &mut Dice) -> Option<()> {
        let leader = self.ensemble.leader();
        let one = (leader + *dice.pick(&[0, 0, 1, 2])) % MASTERS;
        let (next, lasts_ms) = ((one + 1) % MASTERS, 2_200 + dice.below(2_000));
        eprintln!("{fault:?} for {lasts_ms} ms; {} leads, and {} is chosen", name(leader), name(one));
        let pairs = |is_cut: &dyn Fn(usize, usize) -> bool| -> Vec<(usize, usize)> {
            (0..HOSTS * HOSTS).map(|pair| (pair / HOSTS, pair % HOSTS)).filter(|&(from, to)| is_cut(from, to)).collect()
        };
        let apart = |side: &[usize]| pairs(&|from, to| side.contains(&from) != side.contains(&to));
        let mut kill = |masters: &[usize]| {
            masters.iter().for_each(|master| self.ensemble.kill(*master));
            let_pass(dice.below(lasts_ms));
        };
        match fault {
            MasterFault::KillOne => kill(&[one]),
            MasterFault::KillTwo => kill(&[one, next]),
            MasterFault::KillAll => kill(&[0, 1, 2]),
            MasterFault::LeaderAlone => self.cut(&apart(&[leader]), lasts_ms)?,
            MasterFault::LeaderWithHalfOfTheWorkers => self.cut(&apart(&[leader, MASTERS, MASTERS + 1]), lasts_ms)?,
            MasterFault::OneWay if lasts_ms.is_multiple_of(2) => self.cut(&pairs(&|from, _| from == one), lasts_ms)?,
            MasterFault::OneWay => self.cut(&pairs(&|_, to| to == one), lasts_ms)?,
            MasterFault::Bridge => self.cut(&[(one, next), (next, one)], lasts_ms)?,
            MasterFault::Flapping => {
                for _ in 0..4 {
                    self.cut(&apart(&[one]), 200 + dice.below(900))?;
                    let_pass(dice.below(500));
                }
            }
            MasterFault::StopLeader => {
                self.ensemble.masters[&leader].signal(Signal::SIGSTOP);
                let_pass(lasts_ms);
                self.ensemble.masters[&leader].signal(Signal::SIGCONT);
            }
            MasterFault::FullDisk => self.fill_disk(one, *dice.pick(&[0, 8 << 20, 100 << 20]), lasts_ms)?,
            MasterFault::ReadOnlyDisk => self.protect_disk(one)?,
            MasterFault::ClockJump => {
                let clock = self.ensemble.clocks.get(&one).filter(|clock| clock.can_jump())?;
                let seconds = *dice.pick(&[-600, -20, 20, 600]);
                clock.jump(seconds);
                let_pass(lasts_ms);
                clock.jump(-seconds);
            }
            MasterFault::Replace => replace(&mut self.ensemble, one),
            MasterFault::Restart => self.ensemble.stop(one),
            MasterFault::LostVolume => {
                self.ensemble.kill(one);
                std::fs::remove_dir_all(self.ensemble.data(one)).expect("removed");
                self.assert_degraded();
            }
            MasterFault::SwappedAddresses => {
                self.ensemble.masters.clear();
                self.ensemble.swap_addresses();
            }
            MasterFault::OldSnapshot => {
                let (data, copy) = (self.ensemble.data(one), self.ensemble.home(one).join("snapshot"));
                self.ensemble.kill(one);
                Ensemble::copy_directory(&data, &copy);
                self.ensemble.start(one);
                let_pass(lasts_ms);
                self.ensemble.kill(one);
                Ensemble::copy_directory(&copy, &data);
            }
            MasterFault::HungDisk => {
                let _hang = self.ensemble.hang_disk(one)?;
                self.assert_degraded();
                let_pass(lasts_ms);
            }
        }
        Some(())
    }

    /// Asserts that `master status` reports a degraded cluster, which the loss of another master would stop.
    fn assert_degraded(&self) {
        wait_for("a degraded status", START_TIMEOUT, || {
            (self.ensemble.run(&["master", "status"]).status.code() == Some(75)).then_some(())
        });
    }

    fn wait_for_other_leader(&self, master: usize) {
        wait_for("another leader", START_TIMEOUT, || (self.ensemble.leader() != master).then_some(()));
    }

    fn fill_disk(&mut self, master: usize, left_bytes: u64, lasts_ms: u64) -> Option<()> {
        let disk = self.disks.get(master)?;
        disk.leave(left_bytes);
        let_pass(lasts_ms);
        self.wait_for_other_leader(master);
        disk.remount(&format!("size={DISK}"));
        if left_bytes == 0 {
            // A failed write may have made the master exit, so restart it in any case.
            self.ensemble.kill(master);
        }
        Some(())
    }

    /// Restarts a master on a read-only disk, as after a boot with a bad disk. The remount needs all files closed.
    fn protect_disk(&mut self, master: usize) -> Option<()> {
        let disk = self.disks.get(master)?;
        self.ensemble.kill(master);
        disk.remount("ro");
        self.ensemble.start(master);
        let mut refused = self.ensemble.masters.remove(&master)?;
        assert!(
            !refused.wait(START_TIMEOUT).success() && refused.logged().contains("Read-only"),
            "{}",
            refused.logged()
        );
        self.wait_for_other_leader(master);
        disk.remount("rw");
        Some(())
    }

    /// Returns the log lines that indicate a bug, and the last lines of nodes that exited unexpectedly.
    fn defects(&mut self) -> Vec<String> {
        let is_of_two_builds = |line: &str| self.has_two_builds && line.contains("run the same version on both");
        let has_reason = |line: &str| REASONS.iter().any(|reason| line.contains(reason)) || is_of_two_builds(line);
        let mut found = self.ensemble.logged(|line| {
            let is_error = line.contains("\"level\":\"ERROR\"") && !has_reason(line);
            is_error || line.contains("panicked") || line.contains("no master has their results")
        });
        found.extend(
            self.ensemble.masters.values_mut().chain(self.ensemble.workers.values_mut()).filter_map(Node::last_words),
        );
        found
    }

    /// Asserts that each master's own store has every job, result and upload.
    fn verify_stores(&mut self) {
        self.ensemble.wait_for_masters("the end of the log", |masters| {
            masters.iter().all(|master| master.behind == Some(0)).then_some(())
        });
        for master in 0..MASTERS {
            // The master already votes, so this command only waits until it has caught up.
            self.ensemble.output(&["master", "add", &name(master)]);
        }
        self.ensemble.masters.clear();
        for master in 0..MASTERS {
            let verified =
                quipu().args(["store", "verify", "--data-dir"]).arg(self.ensemble.data(master)).output().expect("runs");
            assert!(verified.status.success(), "{verified:?}");
        }
    }

    /// Plays the rounds, calling `meanwhile` in each, and checks the history.
    fn play(mut self, part: &Part, adapt: impl Fn(Round) -> Round, mut meanwhile: impl FnMut(&mut Self, u64)) {
        let (begun, recorder, mut expected) = (Instant::now(), Recorder::default(), BTreeMap::new());
        let mut catalogue = Catalogue::make(self.ensemble.dir.path());
        self.ensemble.start_all(WORKERS);
        catalogue.use_upload(&Clients::upload(self.ensemble.client(), &catalogue.table));
        let clients =
            &Clients::new(self.ensemble.client(), Clock::true_one(self.ensemble.dir.path()), &catalogue, &recorder);
        let settled = thread::scope(|scope| {
            let _stop = Stop(clients);
            for master in 0..MASTERS {
                // Each observer keeps polling one master, even while that master is partitioned.
                let client = self.ensemble.client_of([master]);
                scope.spawn(move || clients.observe(client, master));
            }
            for number in part.first..part.first + part.rounds {
                let round = adapt(plan::round(part.seed, number));
                expect(&round, &catalogue, &mut expected);
                while_submitting(&round, clients, |_| meanwhile(&mut self, number));
                wait_for("the number of open jobs to fall", END_TIMEOUT, || {
                    (clients.open().len() < OPEN_MAX).then_some(())
                });
                clients.list();
                let (seconds, jobs, open) = (begun.elapsed().as_secs(), clients.ids().len(), clients.open().len());
                eprintln!("round {number} ended at {seconds} s: {jobs} acknowledged, {open} open");
            }
            settle(clients)
        });
        // An election briefly requeues running jobs. The history has no events for elections, so treat them as retries.
        expected.values_mut().for_each(|job| job.retried = true);
        let mut wrong = Vec::from_iter(settled.err());
        wrong.extend(judge(clients, expected));
        wrong.extend(self.defects());
        let (seed, count) = (part.seed, wrong.len());
        assert!(
            wrong.is_empty(),
            "seed {seed}: {count} things are wrong:\n{}",
            wrong[..count.min(SHOWN_MAX)].join("\n")
        );
        self.verify_stores();
        let (jobs, terms) = (clients.ids().len(), self.ensemble.leads());
        eprintln!(
            "seed {seed}: {} rounds, {jobs} jobs acknowledged, {terms} times a new leader, {} events",
            part.rounds,
            recorder.now()
        );
    }
}

pub(super) fn faults(part: &Part, hosts: Option<Hosts>) {
    inject_faults(part, hosts, |round| round);
}

/// Injects faults with delay and loss between the masters. TCP then carries less than 1 MB/s, and a replaced master
/// copies every result, so only one job of a round may have a large result.
pub(super) fn faults_on_lossy_network(part: &Part, hosts: Hosts, clients: usize) {
    assert!((1..=LANES).contains(&clients), "there are 1 to {LANES} clients");
    let (directory, seed) = (tempfile::tempdir().expect("a directory"), part.seed.to_string());
    let network = DelayedNetwork::start(&[&LOSSY_NETWORK[..], &["--seed", &seed]].concat(), directory.path());
    let injected = inject_faults(part, Some(hosts), |round| round.lightened(clients));
    assert_eq!(injected, part.rounds, "faults were skipped");
    let packets = network.stop();
    assert!(packets.dropped > 0, "the loss was not in effect: {packets:?}");
    eprintln!("network: {} packets delayed, {} dropped", packets.forwarded, packets.dropped);
}

/// Returns the number of injected faults, which is below the number of rounds if this machine cannot inject some.
fn inject_faults(part: &Part, hosts: Option<Hosts>, adapt: impl Fn(Round) -> Round) -> u64 {
    let mut victims = FaultCluster::new(hosts);
    victims.ensemble.expects = true;
    for master in 0..MASTERS {
        let home = victims.ensemble.home(master);
        victims.disks.extend(SmallDisk::mount(&home, DISK));
        victims.ensemble.clocks.insert(master, Clock::true_one(&home));
    }
    let mut done = BTreeMap::<MasterFault, u64>::new();
    victims.play(part, adapt, |victims, round| {
        let (fault, mut dice) = (fault_of(part.seed, round), Dice::new(part.seed, round, 201));
        let_pass(dice.below(1_500));
        match victims.suffer(fault, &mut dice) {
            Some(()) => *done.entry(fault).or_default() += 1,
            None => eprintln!("skipped: {fault:?} needs root, iproute2, libfaketime and strace"),
        }
        // Kill a worker in half of the rounds. In the others, the index is out of range.
        victims.ensemble.workers.remove(&(dice.below(2 * WORKERS as u64) as usize));
        victims.ensemble.start_all(WORKERS);
    });
    eprintln!("{done:?}");
    done.values().sum()
}

/// Starts all nodes with the binary `old`, upgrades them one by one to the build under test, and downgrades them again.
/// Half of the workers change before the masters, so that every leader has workers of its own version. Each combination
/// runs for `rounds`, in which the masters lead in turn. While the masters' builds differ, each build also sends a
/// snapshot to the other.
pub(super) fn upgrade(seed: u64, rounds: u64, old: &OsString) {
    let up: [&[usize]; 5] = [&[MASTERS, MASTERS + 1], &[0], &[1], &[2], &[MASTERS + 2, MASTERS + 3]];
    let steps: Vec<&[usize]> = up.into_iter().chain(up.into_iter().rev()).collect();
    let mut victims = FaultCluster { has_two_builds: true, ..FaultCluster::new(None) };
    victims.ensemble.builds = (0..HOSTS).map(|host| (host, old.clone())).collect();
    let part = Part { seed, first: 0, rounds: rounds * steps.len() as u64, without: Default::default() };
    victims.play(&part, std::convert::identity, |FaultCluster { ensemble, .. }, round| {
        if round.is_multiple_of(rounds) {
            for &host in steps[(round / rounds) as usize] {
                if ensemble.builds.remove(&host).is_none() {
                    ensemble.builds.insert(host, old.clone());
                }
                restart(ensemble, host);
            }
        }
        eprintln!("hosts with the old build: {:?}", ensemble.builds.keys());
        for master in 0..MASTERS {
            ensemble.wait_until_well();
            ensemble.output(&["master", "transfer", &name(master)]);
            let_pass(1_000);
        }
        if ensemble.builds.contains_key(&0) != ensemble.builds.contains_key(&2) {
            let (leader, replaced) = if ensemble.builds.contains_key(&1) { (2, 0) } else { (0, 2) };
            ensemble.output(&["master", "transfer", &name(leader)]);
            replace(ensemble, replaced);
        }
    });
}

/// Replaces a master with an empty one, which receives a snapshot from the leader.
fn replace(ensemble: &mut Ensemble, master: usize) {
    ensemble.kill(master);
    std::fs::remove_dir_all(ensemble.data(master)).expect("removed");
    // The new master has the same name, so wait until the old one is seen as down.
    ensemble.wait_for_masters("its absence", |masters| (!masters.get(master)?.up).then_some(()));
    ensemble.start_with(master, &["--join", "--replace", &name(master)]);
    ensemble.wait_for_masters("its vote", |masters| {
        (masters.len() == MASTERS && masters.iter().all(|view| view.up)).then_some(())
    });
}

fn restart(ensemble: &mut Ensemble, host: usize) {
    let Some(worker) = host.checked_sub(MASTERS) else {
        ensemble.stop(host);
        return ensemble.start(host);
    };
    let mut node = ensemble.workers.remove(&worker).expect("it runs");
    node.signal(Signal::SIGTERM);
    assert!(node.wait(END_TIMEOUT).success(), "{}", node.logged());
    ensemble.start_worker(worker);
}
