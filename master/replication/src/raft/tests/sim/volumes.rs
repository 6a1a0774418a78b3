//! Simulates lost volumes, old snapshots and hung disks. Masters vote only as their [`Fitness`] allows.

use super::clients::Clients;
use super::disk::Disk;
use super::runtime::{SimRuntime, simulate};
use super::{World, from_env, pause, seconds, settle};
use crate::fitness::{Fitness, Observation};
use crate::health::{HealthTable, MasterHealth, PeerHealth, ReplicaReport};
use crate::raft::MemberId;
use openraft::async_runtime::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, Instant};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

const POLL_PERIOD: Duration = Duration::from_millis(100);
const SEEDS_DEFAULT: u64 = 3;

/// One process's knowledge of itself and of the other masters.
#[derive(Default)]
struct SimProcess {
    boot: Uuid,
    promises_at_start: u64,
    uptime: Duration,
    fitness: Fitness,
    heard: HealthTable,
}

struct Orchestrated {
    world: World,
    processes: Mutex<BTreeMap<MemberId, SimProcess>>,
    /// False in the negative control, in which a master votes even after losing writes.
    obeys_fitness: bool,
}

impl Orchestrated {
    async fn start(&self, id: MemberId) {
        let boot = Uuid::from_u128(self.world.rng.below(u64::MAX).into());
        let promises_at_start = self.world.disks[id as usize].lock().promises();
        self.world.start(id).await;
        let process = SimProcess { boot, promises_at_start, ..SimProcess::default() };
        self.processes.lock().insert(id, process);
        self.poll(Duration::ZERO);
    }

    fn crash(&self, id: MemberId) {
        self.world.crash(id);
        self.processes.lock().remove(&id);
    }

    /// Lets all running masters exchange reports, and applies their verdicts.
    fn poll(&self, elapsed: Duration) {
        let mut processes = self.processes.lock();
        let (mut reports, mut observations) = (Vec::new(), Vec::new());
        for (&id, process) in processes.iter() {
            let raft = self.world.rafts.get(id).expect("it runs");
            let now = raft.metrics().borrow_watched().clone();
            let has_lease = raft.is_leader()
                && now.last_applied.is_some_and(|last| last.leader_id.term == now.current_term)
                && now.last_quorum_acked.as_ref().is_some_and(|acked| acked.elapsed() < seconds(2));
            let applied = now.last_applied.map(|last| last.index);
            let replica = ReplicaReport {
                boot: process.boot,
                promises: self.world.disks[id as usize].lock().promises(),
                is_current: process.fitness.is_current(),
                applied,
                leads: has_lease.then_some(now.current_term),
                members: now.membership_config.nodes().map(|(member, _)| *member).collect(),
                witnessed: process.heard.witnessed(),
                ..ReplicaReport::default()
            };
            let health = MasterHealth { replica: Some(replica), ..MasterHealth::default() };
            reports.push(PeerHealth { member: id, age: Duration::ZERO, health });
            let voters = now.membership_config.membership().get_joint_config().clone();
            observations.push((raft, Observation { me: id, voters, applied, has_lease, ..Observation::default() }));
        }
        let mut abstainers = self.world.network.abstainers.lock();
        abstainers.clear();
        for (process, (raft, now)) in processes.values_mut().zip(observations) {
            let peers: Vec<PeerHealth> = reports.iter().filter(|peer| peer.member != now.me).cloned().collect();
            peers.iter().for_each(|peer| process.heard.heard(peer.member, peer.health.clone()));
            process.uptime += elapsed;
            let (me, SimProcess { boot, promises_at_start, uptime, .. }) = (now.me, &*process);
            let now = Observation { boot: *boot, promises_at_start: *promises_at_start, uptime: *uptime, peers, ..now };
            process.fitness.observe(&now);
            let may_vote = process.fitness.may_vote(now.uptime) || !self.obeys_fitness;
            raft.runtime_config().elect(may_vote);
            abstainers.extend((!may_vote).then_some(me));
        }
    }

    async fn leader_and_followers(&self) -> Result<(MemberId, Vec<MemberId>), String> {
        SimRuntime::sleep(seconds(4)).await;
        let (leader, raft) = self.world.rafts.leader().ok_or("there is no leader")?;
        Ok((leader, raft.voter_ids().filter(|voter| *voter != leader).collect()))
    }

    /// Injects the worst case: the leader dies, and the only other master with the latest entries returns from an old
    /// snapshot.
    async fn restore_old_snapshot(&self) -> Result<(), String> {
        let (leader, followers) = self.leader_and_followers().await?;
        let (restored, disk) = (followers[0], &self.world.disks[followers[0] as usize]);
        let mut copy = disk.lock().clone();
        copy.lose_power(&self.world.rng);
        self.world.network.cut(followers[1], &[leader], true);
        SimRuntime::sleep(seconds(1)).await;
        self.crash(leader);
        self.crash(restored);
        disk.lock().restore(copy);
        self.world.network.mend();
        self.start(restored).await;
        SimRuntime::sleep(seconds(5)).await;
        self.start(leader).await;
        Ok(())
    }

    async fn hang_disk(&self) -> Result<(), String> {
        let (leader, followers) = self.leader_and_followers().await?;
        let disk = &self.world.disks[leader as usize];
        disk.lock().is_hung = true;
        SimRuntime::sleep(seconds(4)).await;
        // The leader stops sending once it notices the hung disk.
        self.world.network.cut(leader, &followers, false);
        pause(&self.world.rng, seconds(4)).await;
        disk.lock().is_hung = false;
        self.world.network.mend();
        Ok(())
    }

    /// Loses a follower's volume. It returns empty under the new id `spare`, and replaces its former member.
    async fn lose_volume(&self, spare: MemberId) -> Result<(), String> {
        let (leader, followers) = self.leader_and_followers().await?;
        let raft = self.world.rafts.get(leader).ok_or("it runs")?;
        self.crash(followers[0]);
        self.world.disks[followers[0] as usize].lock().restore(Disk::new(&self.world.states));
        raft.add_learner(spare, BasicNode::default(), true).await.map_err(|error| error.to_string())?;
        let voters = ChangeMembers::ReplaceAllVoters(BTreeSet::from([leader, followers[1], spare]));
        raft.change_membership(voters, false).await.map_err(|error| error.to_string())?;
        self.start(followers[0]).await;
        Ok(())
    }
}

fn outcome(seed: u64, obeys_fitness: bool) -> Result<u64, String> {
    let run = async {
        let cluster =
            Arc::new(Orchestrated { world: World::new(seed, None), processes: Mutex::default(), obeys_fitness });
        cluster.world.begin().await?;
        let first = |id| (id, SimProcess { boot: Uuid::max(), ..SimProcess::default() });
        cluster.processes.lock().extend((0..3).map(first));
        let polled = Arc::downgrade(&cluster);
        SimRuntime::spawn(async move {
            while polled.upgrade().map(|cluster| cluster.poll(POLL_PERIOD)).is_some() {
                SimRuntime::sleep(POLL_PERIOD).await;
            }
        });
        let clients = Clients::start(&cluster.world.rafts, &cluster.world.rng);
        cluster.restore_old_snapshot().await?;
        cluster.hang_disk().await?;
        cluster.lose_volume(3).await?;
        let settled = settle(&cluster.world, clients).await;
        let problem = cluster.world.states.lock().problem.take();
        problem.map_or(settled, Err)
    };
    catch_unwind(AssertUnwindSafe(|| simulate(seed, run))).unwrap_or_else(|_| Err("a panic".into()))
}

#[test]
fn sim_volume_faults_lose_no_acknowledged_commands() {
    let seeds = from_env("QUIPU_SIM_SEEDS").map_or(SEEDS_DEFAULT, |seeds| (seeds / super::SEEDS_FOR_ONE).max(1));
    for seed in 1..=seeds {
        assert!(outcome(seed, true).unwrap_or_else(|problem| panic!("seed {seed}: {problem}")) > 0);
    }
}

#[test]
fn sim_data_is_lost_if_a_master_restored_from_an_old_snapshot_votes() {
    assert!((1..=SEEDS_DEFAULT).any(|seed| outcome(seed, false).is_err()));
}
