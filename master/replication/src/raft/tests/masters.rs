//! Masters with real tables, in one process.

use super::network::{Network, Rafts};
use crate::raft::snapshot::{Outgoing, SnapshotData, receive};
use crate::raft::{LogMember, Types, recover};
use bytes::Bytes;
use openraft::BasicNode;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use quipu_api::service::JobState;
use quipu_master_store::command::{Command, CommandOutcome};
use quipu_master_store::kv::{Draft, LogKv};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::{OutputRecord, Table, job_key};
use quipu_master_store::testing::{complete, conclude, cut_journal, lead, new_job, open, submit, tmpfs_dir};
use quipu_master_store::verify::verify;
use quipu_master_store::{Layout, Store, StoreError};
use quipu_spec::ids::{Epoch, JobId};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const LONG: Duration = Duration::from_secs(60);

struct Master {
    store: Store,
    member: LogMember,
    /// The job states that the master's observer has seen.
    jobs: Arc<Mutex<BTreeMap<JobId, JobState>>>,
}

struct Masters {
    rafts: Rafts<Types>,
    network: Network<Types>,
}

impl Masters {
    fn new() -> Self {
        let rafts = Rafts::new();
        Self { network: Network::new(&rafts, None), rafts }
    }

    fn start(&self, dir: &Path) -> Result<Master, StoreError> {
        let jobs: Arc<Mutex<BTreeMap<JobId, JobState>>> = Arc::default();
        let observed = Arc::clone(&jobs);
        let observer = move |changes: &quipu_master_store::apply::Changes| {
            let mut jobs = observed.lock();
            for (job, record) in &changes.jobs {
                match record {
                    Some(record) => jobs.insert(*job, record.state),
                    None => jobs.remove(job),
                };
            }
        };
        let (store, member) = LogMember::start(dir, self.network.clone(), Arc::new(observer))?;
        let kv: Arc<dyn LogKv> = store.disk().expect("an on-disk store");
        self.rafts.insert(member.id, member.raft.clone(), kv);
        Ok(Master { store, member, jobs })
    }

    /// Adds masters with empty directories to the log of `first`, as voters.
    async fn join(&self, first: &Master, others: &[&Master]) {
        for other in others {
            first.member.raft.add_learner(other.member.id, BasicNode::new("other"), true).await.expect("it follows");
        }
        let all = std::iter::once(&first).chain(others).map(|master| master.member.id);
        first
            .member
            .raft
            .change_membership(all.collect::<std::collections::BTreeSet<_>>(), false)
            .await
            .expect("voters");
    }

    fn stop(&self, master: Master) {
        self.rafts.remove(master.member.id);
        drop(master);
    }
}

/// Waits until `master` has applied everything that `with` has committed.
async fn caught_up(master: &Master, with: &Master) {
    // Read the Raft state, since the metrics may lag behind an answered command.
    let last = with.member.raft.with_raft_state(|state| state.local_committed().map(|last| last.index));
    let last = last.await.expect("it runs");
    master.member.raft.wait(Some(LONG)).applied_index_at_least(last, "all of it").await.expect("it follows");
}

/// Proposes commands, and retries while there is no leader. A newly elected one must first hear from its followers.
async fn decide(master: &Master, commands: Vec<Command>) -> Vec<CommandOutcome> {
    let decided = async {
        loop {
            match master.store.decide(commands.clone()).await {
                Err(StoreError::NotLeader { leader: None }) => tokio::task::yield_now().await,
                decided => return decided.expect("decided"),
            }
        }
    };
    tokio::time::timeout(LONG, decided).await.expect("a leader is elected")
}

fn records(store: &Store) -> Vec<(Table, BTreeMap<Vec<u8>, Bytes>)> {
    let draft = Draft::new(store.kv());
    let shared = Table::ALL.into_iter().filter(|table| !table.is_own());
    shared.map(|table| (table, draft.pairs(table, &[], &[0xff; 300]).expect("read"))).collect()
}

fn dirs<const N: usize>() -> [TempDir; N] {
    std::array::from_fn(|_| tmpfs_dir())
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_survive_the_loss_of_the_master_that_bootstrapped_the_log() {
    let [one, two, three] = dirs();
    {
        // Start from a standalone store, with a job that has an output in a file.
        let store = open(one.path());
        let epoch = lead(&store);
        let done = complete(1, epoch, 0, 5, OutputRecord::Filed { len: 3, digest: [7; 32] });
        store.decide(vec![submit(new_job(Some("before"))), done]).await.expect("decided");
    }
    let masters = Masters::new();
    let [first, second, third] = [&one, &two, &three].map(|dir| masters.start(dir.path()).expect("starts"));
    let refused = second.store.decide(vec![submit(new_job(None))]).await;
    assert!(matches!(refused, Err(StoreError::NotLeader { leader: None })), "{refused:?}");
    first.member.found("first").await.expect("it leads");
    masters.join(&first, &[&second, &third]).await;
    assert_eq!(decide(&first, vec![submit(new_job(Some("before")))]).await, [CommandOutcome::Known(1)]);
    assert_eq!(decide(&first, vec![submit(new_job(Some("after")))]).await, [CommandOutcome::Accepted(JobId(2))]);
    let refused = second.store.decide(vec![submit(new_job(None))]).await;
    assert!(
        matches!(&refused, Err(StoreError::NotLeader { leader: Some(leader) }) if leader == "first"),
        "{refused:?}"
    );
    for other in [&second, &third] {
        caught_up(other, &first).await;
        assert_eq!(records(&other.store), records(&first.store));
        assert_eq!(other.jobs.lock().len(), 2, "observers know what came as a snapshot");
    }
    assert_eq!(quipu_master_store::blobs::outputs(&second.store, JobId(1)).expect("read").len(), 1);

    let gone = first.member.id;
    masters.stop(first);
    let elected = |now: &openraft::RaftMetrics<Types>| now.current_leader.is_some_and(|leader| leader != gone);
    let seen = second.member.raft.wait(Some(LONG)).metrics(elected, "another one leads").await.expect("elected");
    let (leader, other) =
        if seen.current_leader == Some(second.member.id) { (&second, &third) } else { (&third, &second) };
    let [CommandOutcome::Leading(epoch)] = decide(leader, vec![Command::BeginLeader]).await[..] else {
        panic!("leads")
    };
    assert!(epoch > Epoch(1));
    let outcomes = decide(leader, vec![submit(new_job(Some("after"))), conclude(1, epoch, JobState::Succeeded)]).await;
    assert_eq!(outcomes, [CommandOutcome::Known(2), CommandOutcome::Done]);

    // The old leader returns with its directory, as a follower.
    let first = masters.start(one.path()).expect("starts");
    caught_up(&first, leader).await;
    caught_up(other, leader).await;
    assert_eq!(records(&first.store), records(&leader.store));
    assert_eq!(first.store.job(JobId(1)).expect("read").expect("exists").state, JobState::Succeeded);
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_fails_all_dependents_of_a_failed_job() {
    let [dir] = dirs();
    let masters = Masters::new();
    let master = masters.start(dir.path()).expect("starts");
    master.member.found("alone").await.expect("it leads");
    let [CommandOutcome::Leading(epoch)] = decide(&master, vec![Command::BeginLeader]).await[..] else {
        panic!("leads")
    };
    decide(&master, vec![submit(new_job(None))]).await;
    for job in 1..20 {
        let waiting = quipu_master_store::testing::waiting_job(&[(job, quipu_spec::job::DependencyEnd::Success)]);
        decide(&master, vec![submit(waiting)]).await;
    }
    decide(&master, vec![conclude(1, epoch, JobState::Failed)]).await;
    assert_eq!(master.store.job(JobId(20)).expect("read").expect("exists").state, JobState::Failed);
    assert_eq!(master.store.waiting_bytes(), 0);
}

/// A failed log must give a retryable error, or clients would give up although the other masters continue.
#[tokio::test(flavor = "multi_thread")]
async fn proposal_after_raft_shutdown_gets_a_retryable_error() {
    let [dir] = dirs();
    let master = Masters::new().start(dir.path()).expect("starts");
    master.member.found("alone").await.expect("it leads");
    master.member.raft.shutdown().await.expect("it ends");
    let refused = master.store.decide(vec![submit(new_job(None))]).await;
    assert!(matches!(refused, Err(StoreError::Undecided)), "{refused:?}");
    master.store.check_capacity().expect("the next proposal is admitted too");
}

#[tokio::test(flavor = "multi_thread")]
async fn master_that_lost_acknowledged_writes_must_be_replaced() {
    let [one, two, lost, new] = dirs();
    let masters = Masters::new();
    let [first, second, third] = [&one, &two, &lost].map(|dir| masters.start(dir.path()).expect("starts"));
    first.member.found("first").await.expect("it leads");
    masters.join(&first, &[&second, &third]).await;
    for _ in 0..20 {
        decide(&first, vec![submit(new_job(None))]).await;
        // Otherwise the follower may receive all entries at once, and the end of its journal would hold no promise.
        caught_up(&third, &first).await;
    }
    masters.stop(third);
    cut_journal(lost.path());
    let refused = masters.start(lost.path()).err().expect("refused").to_string();
    assert!(
        refused.contains("has lost what this master has promised") && refused.contains("join as a new master"),
        "{refused}"
    );
    let accepted = verify(lost.path(), true);
    assert!(matches!(accepted, Err(StoreError::Forgotten { .. })), "lost promises cannot be accepted");
    let report = verify(lost.path(), false).expect("read");
    assert!(report.problems.contains(&refused), "{report:?}");

    let third = masters.start(new.path()).expect("starts");
    masters.join(&first, &[&second, &third]).await;
    caught_up(&third, &first).await;
    assert_eq!(records(&third.store), records(&first.store));
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_recovered_as_standalone_keeps_the_replicated_state() {
    let [one, two] = dirs();
    let masters = Masters::new();
    let [first, second] = [&one, &two].map(|dir| masters.start(dir.path()).expect("starts"));
    first.member.found("first").await.expect("it leads");
    decide(&first, vec![submit(new_job(None))]).await;
    masters.join(&first, &[&second]).await;
    decide(&first, vec![submit(new_job(None))]).await;
    caught_up(&second, &first).await;
    let (before, head) = (records(&second.store), second.store.meta().expect("read").expect("a head"));
    masters.stop(first);
    masters.stop(second);
    for _ in 0..2 {
        recover(two.path()).expect("recovers");
    }
    let alone = open(two.path());
    assert_ne!(alone.id(), head.id, "epochs may be used a second time");
    let now = alone.meta().expect("read").expect("a head");
    assert_eq!((now.last_applied, now.epoch, now.last_ms), (head.last_applied, head.epoch, head.last_ms));
    assert!(now.last_job >= head.last_job + 1_000_000, "the ids of lost jobs are skipped");
    let mut after = records(&alone);
    let (_, pauses) = after.iter_mut().find(|(table, _)| *table == Table::Pauses).expect("every table");
    assert!(pauses.remove(&b"*rollback"[..]).is_some(), "the recovery records its time");
    assert_eq!(after[1..], before[1..], "all tables after that of the head");
    let next = alone.decide(vec![submit(new_job(None))]).await.expect("decided");
    assert_eq!(next, [CommandOutcome::Accepted(JobId(now.last_job + 1))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn last_master_can_run_standalone_before_a_member_removal_is_applied() {
    use crate::raft::machine::APPLIED_KEY;
    let [one, two] = dirs();
    let masters = Masters::new();
    let [first, second] = [&one, &two].map(|dir| masters.start(dir.path()).expect("starts"));
    first.member.found("first").await.expect("it leads");
    masters.join(&first, &[&second]).await;
    let before = first.store.kv().get(Table::Member, APPLIED_KEY).expect("read");
    first.member.raft.change_membership([first.member.id], false).await.expect("removed");
    masters.stop(first);
    masters.stop(second);
    let mut opened = quipu_master_store::Opened::on_disk(one.path()).expect("opens");
    let disk: Arc<dyn LogKv> = opened.disk().expect("an on-disk store");
    disk.commit([((Table::Member, APPLIED_KEY.to_vec()), before)].into()).expect("written");
    crate::raft::go_on_alone(&mut opened, one.path()).expect("the log has no other member");
    assert!(!opened.is_shared().expect("read"));
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_can_add_a_master_after_purging_its_log() {
    let [one, two] = dirs();
    let masters = Masters::new();
    let [first, second] = [&one, &two].map(|dir| masters.start(dir.path()).expect("starts"));
    first.member.found("first").await.expect("it leads");
    for _ in 0..5 {
        decide(&first, vec![submit(new_job(None))]).await;
    }
    let raft = &first.member.raft;
    let last = raft.metrics().borrow_watched().last_applied;
    raft.trigger().snapshot().await.expect("asked");
    // The metrics may lag slightly.
    let is_whole = |now: &openraft::RaftMetrics<Types>| now.snapshot >= last && now.snapshot == now.last_applied;
    let last = raft.wait(Some(LONG)).metrics(is_whole, "a snapshot of it all").await.expect("made").snapshot;
    raft.trigger().purge_log(last.map_or(0, |last| last.index)).await.expect("asked");
    let is_empty =
        |now: &openraft::RaftMetrics<Types>| now.purged == last && now.last_log_index == last.map(|last| last.index);
    raft.wait(Some(LONG)).metrics(is_empty, "no entry is left").await.expect("purged");
    masters.join(&first, &[&second]).await;
    caught_up(&second, &first).await;
    assert_eq!(records(&second.store), records(&first.store));
}

#[test]
fn snapshot_omits_only_local_tables() {
    let [from, to] = dirs();
    let (sender, receiver) = (open(from.path()), open(to.path()));
    let disk = |store: &Store| -> Arc<dyn LogKv> { store.disk().expect("an on-disk store") };
    for (store, text) in [(&sender, "theirs"), (&receiver, "ours")] {
        let one_each = Table::ALL.map(|table| ((table, b"key".to_vec()), Some(Bytes::from_static(text.as_bytes()))));
        disk(store).commit(one_each.into()).expect("written");
    }
    let Ok(SnapshotData::Received { state, .. }) = receive(disk(&receiver), Outgoing::new(disk(&sender).view())) else {
        panic!("it is complete")
    };
    state.install(Default::default()).expect("installed");
    for table in Table::ALL {
        let found = disk(&receiver).get(table, b"key").expect("read").expect("exists");
        assert_eq!(found, if table.is_own() { "ours" } else { "theirs" }, "{}", table.name());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_installs_atomically() {
    use std::io::Read;
    let [from, to] = dirs();
    let (sender, receiver) = (open(from.path()), open(to.path()));
    for store in [&sender, &receiver] {
        lead(store);
    }
    let jobs = (0..3_000).map(|_| {
        let mut job = new_job(None);
        job.spec = vec![b' '; 1_000].into();
        submit(job)
    });
    sender.decide(jobs.collect()).await.expect("decided");
    let disk = |store: &Store| -> Arc<dyn LogKv> { store.disk().expect("an on-disk store") };
    let mut bytes = Vec::new();
    Outgoing::new(disk(&sender).view()).read_to_end(&mut bytes).expect("read");
    let before = records(&receiver);
    let (middle, end) = (bytes.len() / 2, bytes.len() - 1);
    for cut in [0, 3, middle, end] {
        assert!(receive(disk(&receiver), &bytes[..cut]).is_err(), "cut at {cut}");
    }
    for offset in [20, middle, end] {
        let mut damaged = bytes.clone();
        damaged[offset] ^= 1;
        assert!(receive(disk(&receiver), &damaged[..]).is_err(), "damaged at {offset}");
    }
    let Ok(SnapshotData::Received { state, jobs }) = receive(disk(&receiver), &bytes[..]) else {
        panic!("it is complete")
    };
    assert_eq!((jobs.len(), records(&receiver) == before), (3_000, true), "until it is installed");
    let view = disk(&receiver).view();
    state.install(Default::default()).expect("installed");
    assert_eq!(records(&receiver), records(&sender));
    let mut seen = 0;
    let count = &mut |_: &[u8], _: &[u8]| {
        seen += 1;
        Ok(true)
    };
    view.scan(Table::Jobs, &[], &job_key(JobId(u64::MAX)), count).expect("read");
    assert_eq!(seen, 0, "an open view keeps the old state");
    drop((view, receiver));
    assert_eq!(records(&open(to.path())), records(&sender), "after a restart, too");
    assert!(Layout::new(to.path()).store().exists());
}
