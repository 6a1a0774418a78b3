//! Simulates masters on one thread with a virtual clock. Logs, tables and the state machine are real; disks and the
//! network are models that fail.
//!
//! A seed injects crashes that lose unsynced writes, one-way and two-way partitions, slow disks, interrupted snapshots
//! and membership changes. Afterwards every acknowledged command must be present exactly once, and all masters must
//! agree. `QUIPU_SIM_SEEDS`, `QUIPU_SIM_FIRST` and `QUIPU_SIM_SEED` work as in the scheduler's simulator, which runs
//! more seeds: one here takes as long as several hundred there.

mod clients;
mod disk;
mod runtime;
mod volumes;

use super::super::log::LogStore;
use super::super::machine::Machine;
use super::super::{Answer, LogTypes, MemberId, Proposal, config, found};
use super::SharedRng;
use super::network::{Network, Rafts};
use clients::Clients;
use disk::{Broken, Disk, Fault, Handle, SimSyncs, States};
use openraft::async_runtime::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, Config, SnapshotPolicy};
use parking_lot::Mutex;
use quipu_api::service::JobState;
use quipu_master_store::apply::{Changes, apply};
use quipu_master_store::command::LogEntry;
use quipu_master_store::kv::{Kv, LogKv};
use quipu_master_store::record::{JobRecord, META_KEY, Meta, Table, decode};
use quipu_master_store::testing::{new_job, submit};
use quipu_spec::ids::JobId;
use runtime::{SimRuntime, simulate};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

openraft::declare_raft_types!(
    /// The types of the log in a simulation.
    pub(crate) SimTypes: D = Proposal, R = Answer, NodeId = MemberId, AsyncRuntime = SimRuntime
);

impl LogTypes for SimTypes {}

type Raft = openraft::Raft<SimTypes, Machine>;

/// Seeds unless the environment sets a number. Each takes seconds unoptimised; `scripts/nightly` runs 40.
const SEEDS_DEFAULT: u64 = 3;
/// Divisor of `QUIPU_SIM_SEEDS`, which counts seeds of the scheduler's simulator.
const SEEDS_FOR_ONE: u64 = 500;
/// The first seed, fixed so that every run is the same. `QUIPU_SIM_FIRST` overrides it.
const FIRST_DEFAULT: u64 = 100;
/// Total number of masters, members or not.
const MASTERS: u64 = 5;
const FAULTS: u64 = 12;
/// Number of seeds within which an injected defect must be detected.
const CONTROL_SEEDS: u64 = 60;
/// Number of jobs stored before the log is founded.
const JOBS_BEFORE: u64 = 3;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Sleeps for a random duration of at most `up_to`.
async fn pause(rng: &SharedRng, up_to: Duration) {
    SimRuntime::sleep(rng.time(up_to)).await;
}

struct World {
    rng: SharedRng,
    rafts: Rafts<SimTypes>,
    network: Network<SimTypes>,
    disks: Vec<Arc<Mutex<Disk>>>,
    /// The job states that each master's observer has seen.
    observed: Vec<Arc<Mutex<BTreeMap<JobId, JobState>>>>,
    states: Arc<Mutex<States>>,
    fault: Option<Fault>,
}

impl World {
    fn new(seed: u64, fault: Option<Fault>) -> Self {
        let (rng, rafts) = (SharedRng::new(seed), Rafts::new());
        let network = Network::new(&rafts, Some(rng.clone()));
        let states = Arc::default();
        let disks = (0..MASTERS).map(|_| Arc::new(Mutex::new(Disk::new(&states)))).collect();
        let observed = (0..MASTERS).map(|_| Arc::default()).collect();
        Self { rng, rafts, network, disks, observed, states, fault }
    }

    async fn start(&self, id: MemberId) {
        let config = Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(40),
            max_in_snapshot_log_to_keep: 10,
            purge_batch_size: 1,
            // The delays of the simulated disks and network are chosen for these.
            election_timeout_min: 600,
            election_timeout_max: 1_200,
            ..Config::clone(&config(quipu_node::config::ELECTION_MS).expect("valid"))
        };
        let handle = Handle::open(&self.disks[id as usize], self.fault, id);
        let kv: Arc<dyn LogKv> = handle.clone();
        let observed = Arc::clone(&self.observed[id as usize]);
        *observed.lock() = states(&*kv);
        let observer = move |changes: &Changes| {
            let mut observed = observed.lock();
            for (job, record) in &changes.jobs {
                match record {
                    Some(record) => observed.insert(*job, record.state),
                    None => observed.remove(job),
                };
            }
        };
        let syncs = SimSyncs { handle, rng: self.rng.clone() };
        let log = LogStore::open(Arc::clone(&kv), Arc::new(syncs)).expect("a log");
        let machine = Machine::open(Arc::clone(&kv), head(&*kv), Arc::new(observer)).expect("a machine");
        let network = self.network.for_member(id);
        let raft = Raft::new(id, Arc::new(config), network, log, machine).await.expect("a Raft node");
        self.rafts.insert(id, raft, kv);
    }

    /// Kills a master immediately. It may lose its unsynced writes.
    fn crash(&self, id: MemberId) {
        let raft = self.rafts.remove(id);
        self.disks[id as usize].lock().lose_power(&self.rng);
        if let Some(raft) = raft {
            SimRuntime::spawn(async move { drop(raft.shutdown().await) });
        }
    }

    /// Stores the jobs that precede the log.
    fn fill(&self, id: MemberId) {
        let kv = Handle::open(&self.disks[id as usize], None, id);
        let commands = (0..JOBS_BEFORE).map(|number| submit(new_job(Some(&format!("before-{number}"))))).collect();
        let applied = apply(LogEntry { now_ms: 1, commands }, &*kv, Meta::default()).expect("applied");
        kv.commit(applied.writes).expect("written");
    }

    /// Starts all masters, and makes three of them voters.
    async fn begin(&self) -> Result<(), String> {
        self.fill(0);
        for id in 0..MASTERS {
            self.start(id).await;
        }
        let first = self.rafts.get(0).expect("it runs");
        found(&first, 0, "").await.map_err(|error| error.to_string())?;
        for id in 1..3 {
            first.add_learner(id, BasicNode::default(), true).await.map_err(|error| error.to_string())?;
        }
        first.change_membership([0, 1, 2], false).await.map_err(|error| error.to_string())?;
        Ok(())
    }

    async fn change_members(&self) {
        let Some((_, leader)) = self.rafts.leader() else { return };
        let voters: BTreeSet<MemberId> = leader.voter_ids().collect();
        let id = self.rng.below(MASTERS);
        // Keep at least three voters, so that one may be down.
        let change = if voters.contains(&id) {
            if voters.len() <= 3 {
                return;
            }
            ChangeMembers::RemoveVoters([id].into())
        } else {
            let joined = leader.add_learner(id, BasicNode::default(), false);
            if !matches!(SimRuntime::timeout(seconds(2), joined).await, Ok(Ok(_))) {
                return;
            }
            ChangeMembers::AddVoterIds([id].into())
        };
        // Ignore the outcome: the next change starts from whatever membership results.
        let _ = SimRuntime::timeout(seconds(3), leader.change_membership(change, true)).await;
    }

    async fn inject(&self) {
        let rng = &self.rng;
        match rng.below(8) {
            0 => {
                let id = rng.below(MASTERS);
                self.crash(id);
                pause(rng, seconds(3)).await;
                self.start(id).await;
            }
            1 => {
                (0..MASTERS).for_each(|id| self.crash(id));
                pause(rng, seconds(1)).await;
                for id in 0..MASTERS {
                    self.start(id).await;
                }
            }
            2 => {
                let (lone, is_deaf) = (rng.below(MASTERS), rng.one_in(2));
                self.network.cut(lone, &Vec::from_iter(0..MASTERS), is_deaf);
                pause(rng, seconds(4)).await;
                self.network.mend();
            }
            3 => {
                if let Some((id, _)) = self.rafts.leader() {
                    self.crash(id);
                    pause(rng, seconds(3)).await;
                    self.start(id).await;
                }
            }
            4 => {
                let disk = &self.disks[rng.below(MASTERS) as usize];
                disk.lock().is_slow = true;
                pause(rng, seconds(4)).await;
                disk.lock().is_slow = false;
            }
            5 => {
                if let Some((_, leader)) = self.rafts.leader() {
                    let _ = leader.trigger().transfer_leader(rng.below(MASTERS)).await;
                }
            }
            6 => {
                let id = rng.below(MASTERS);
                let broken = if rng.one_in(2) { Broken::All } else { Broken::State };
                self.disks[id as usize].lock().broken = Some(broken);
                pause(rng, seconds(3)).await;
                self.crash(id);
                self.disks[id as usize].lock().broken = None;
                self.start(id).await;
            }
            _ => self.change_members().await,
        }
    }
}

fn head(kv: &dyn Kv) -> Meta {
    kv.get(Table::Meta, META_KEY)
        .expect("read")
        .map_or(Meta::default(), |bytes| decode(Table::Meta, &bytes).expect("a head"))
}

fn states(kv: &dyn Kv) -> BTreeMap<JobId, JobState> {
    records(kv, |record| record.state)
}

/// Returns `project` applied to the record of each job.
fn records<T>(kv: &dyn Kv, project: impl Fn(&JobRecord) -> T) -> BTreeMap<JobId, T> {
    use quipu_master_store::reads::Reads;
    struct Tables<'a>(&'a dyn Kv);
    impl Reads for Tables<'_> {
        fn kv(&self) -> &dyn Kv {
            self.0
        }
    }
    let mut found = BTreeMap::new();
    let read = Tables(kv).jobs(&mut |job, record| {
        found.insert(job, project(&record));
        true
    });
    read.expect("read");
    found
}

/// Runs one seed. Returns the number of acknowledged commands, or the violation found.
async fn run(seed: u64, fault: Option<Fault>) -> Result<u64, String> {
    let world = World::new(seed, fault);
    let ran = live(&world).await;
    // Report diverged states first, since they cause any other failure.
    let problem = world.states.lock().problem.take();
    problem.map_or(ran, Err)
}

async fn live(world: &World) -> Result<u64, String> {
    world.begin().await?;
    let clients = Clients::start(&world.rafts, &world.rng);
    for _ in 0..FAULTS {
        pause(&world.rng, seconds(1)).await;
        world.inject().await;
    }
    settle(world, clients).await
}

/// Stops the clients, and checks all masters against what was acknowledged.
async fn settle(world: &World, clients: Clients) -> Result<u64, String> {
    let outcomes = clients.stop().await?;
    // Wait for a stable leader, and then add the removed masters back as learners.
    SimRuntime::sleep(seconds(5)).await;
    let (_, leader) = world.rafts.leader().ok_or("no leader after the faults ended")?;
    for id in 0..MASTERS {
        let joined = leader.add_learner(id, BasicNode::default(), false);
        SimRuntime::timeout(seconds(5), joined).await.map_err(|_| "no answer")?.map_err(|error| error.to_string())?;
    }
    let last = leader.write_blank().await.map_err(|error| error.to_string())?.log_id;
    for id in 0..MASTERS {
        let raft = world.rafts.get(id).ok_or("it runs")?;
        let wait = raft.wait(Some(seconds(30)));
        wait.applied_index_at_least(Some(last.index), "all of it").await.map_err(|error| format!("{id}: {error}"))?;
    }
    let tables: Vec<_> = world.disks.iter().map(|disk| disk.lock().shared_records()).collect();
    for id in 1..MASTERS as usize {
        if let Some(((table, key), _)) = tables[0].iter().find(|(key, value)| tables[id].get(*key) != Some(*value)) {
            return Err(format!("master {id} has another state: table {}, key {key:?}", table.name()));
        }
        if tables[id].len() != tables[0].len() {
            return Err(format!("master {id} has {} records, and the first {}", tables[id].len(), tables[0].len()));
        }
    }
    for id in 0..MASTERS {
        let kv = Handle::open(&world.disks[id as usize], None, id);
        if *world.observed[id as usize].lock() != states(&*kv) {
            return Err(format!("the observer of master {id} knows other jobs than its tables"));
        }
    }
    outcomes.check(&*Handle::open(&world.disks[0], None, 0))
}

fn outcome(seed: u64, fault: Option<Fault>) -> Result<u64, String> {
    let ran = catch_unwind(AssertUnwindSafe(|| simulate(seed, run(seed, fault))));
    ran.unwrap_or_else(|_| Err("a panic".into()))
}

fn from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

#[test]
#[expect(clippy::print_stderr, reason = "prints a summary of the run")]
fn sim_masters_keep_acknowledged_commands() {
    let (first, seeds) = match from_env("QUIPU_SIM_SEED") {
        Some(seed) => (seed, 1),
        None => {
            let seeds = from_env("QUIPU_SIM_SEEDS").map_or(SEEDS_DEFAULT, |seeds| (seeds / SEEDS_FOR_ONE).max(1));
            (from_env("QUIPU_SIM_FIRST").unwrap_or(FIRST_DEFAULT), seeds)
        }
    };
    let next = std::sync::atomic::AtomicU64::new(first);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let (acknowledged, failures) = (std::sync::atomic::AtomicU64::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    if seed >= first + seeds || !failures.lock().is_empty() {
                        break;
                    }
                    match outcome(seed, None) {
                        Ok(count) => drop(acknowledged.fetch_add(count, std::sync::atomic::Ordering::Relaxed)),
                        Err(problem) => failures.lock().push(format!("seed {seed}: {problem}")),
                    }
                }
            });
        }
    });
    let failures = failures.into_inner();
    assert!(
        failures.is_empty(),
        "{failures:?}; replay one: QUIPU_SIM_SEED=N cargo nextest run -p quipu-master-replication sim_masters"
    );
    eprintln!("{seeds} seeds from {first} on: {} commands were acknowledged", acknowledged.into_inner());
}

/// Negative control: the simulation must detect each injected defect, and the same seeds must pass without it.
#[test]
#[ignore = "long: scripts/nightly runs it"]
fn sim_detects_injected_defects() {
    let mut passed = 0;
    for fault in [Fault::AcknowledgedTooEarly, Fault::ReadsItsClock, Fault::SnapshotLacksATable] {
        let noticed = (1..=CONTROL_SEEDS).find(|seed| outcome(*seed, Some(fault)).is_err());
        let noticed = noticed.unwrap_or_else(|| panic!("{fault:?} is not noticed"));
        for seed in passed + 1..=noticed {
            outcome(seed, None).unwrap_or_else(|problem| panic!("seed {seed} fails without {fault:?}, too: {problem}"));
        }
        passed = passed.max(noticed);
    }
}

/// Proposes a command until a leader accepts it, and returns that leader.
async fn accepted(world: &World, number: u64) -> Result<MemberId, String> {
    let ask = async {
        loop {
            if let Some((id, leader)) = world.rafts.leader() {
                let entry = LogEntry { now_ms: number, commands: vec![submit(new_job(Some(&number.to_string())))] };
                let asked = leader.client_write(Proposal(entry.to_bytes().into()));
                if let Ok(Ok(_)) = SimRuntime::timeout(seconds(2), asked).await {
                    return id;
                }
            }
            pause(&world.rng, Duration::from_millis(100)).await;
        }
    };
    SimRuntime::timeout(seconds(30), ask).await.map_err(|_| "nothing is accepted".to_owned())
}

#[test]
fn sim_broken_disk_stops_only_the_master_that_owns_it() {
    for (seed, broken) in [(1, Broken::State), (2, Broken::All)] {
        let ran = simulate(seed, async {
            let world = World::new(seed, None);
            world.begin().await?;
            let leader = accepted(&world, 0).await?;
            world.disks[leader as usize].lock().broken = Some(broken);
            let asked = accepted(&world, 1).await?;
            let next = accepted(&world, 2).await?;
            let has_stopped = |id: MemberId| {
                let raft = world.rafts.get(id).expect("it was started");
                raft.metrics().borrow_watched().running_state.is_err()
            };
            let stopped: Vec<MemberId> = (0..MASTERS).filter(|id| has_stopped(*id)).collect();
            Ok::<_, String>((leader, asked, next, stopped))
        });
        let (leader, asked, next, stopped) = ran.expect("the others go on");
        assert_eq!(stopped, [leader], "{broken:?}");
        assert!(asked != leader && next != leader, "{broken:?}");
    }
}

/// A seed gives the same outcome each time, so that a failure can be replayed.
#[test]
fn sim_seed_is_reproducible() {
    assert_eq!(outcome(7, None), outcome(7, None));
}
