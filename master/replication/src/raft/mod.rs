//! The job log, replicated with Raft. openraft orders the entries and elects the leader; every master applies the same
//! entries to its own tables with [`apply`](quipu_master_store::apply).
//!
//! ```text
//!   Store::propose --> Replicated (leader): entry with its time --> log of every master, synced by a quorum
//!                                                                     |
//!                 caller <-- outcomes <-- observer <-- tables <-- apply, in the log's order, at every master
//! ```
//!
//! [`log`] stores entries and votes, [`machine`] is the state machine, [`snapshot`] streams the state to masters that
//! lag, and [`replicated`] proposes commands. Log and state share one database, so a power failure never leaves a state
//! without its entries. The caller supplies the network, and [`wire`] has the formats of its messages.
//!
//! A log starts on one master, with that master's state ([`LogMember::found`]). All others start from a snapshot.

pub(crate) mod commit_notices;
mod log;
mod machine;
mod replicated;
pub(crate) mod snapshot;
#[cfg(test)]
mod tests;
pub mod vitals;
pub(crate) mod wire;

use bytes::Bytes;
use log::{LogStore, SyncThread};
use machine::Machine;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::leader_id_adv;
use openraft::network::NetSnapshot;
use openraft::{BasicNode, ChangeMembers, Config, EntryPayload, RaftNetworkFactory, RaftTypeConfig, SnapshotPolicy};
use quipu_master_store::command::CommandOutcome;
use quipu_master_store::disk::GENERATION_KEY;
use quipu_master_store::files::HighWater;
use quipu_master_store::kv::{Kv, LogKv, Writes};
use quipu_master_store::record::{META_KEY, Table, decode, encode};
use quipu_master_store::sequencer::{Observer, unix_ms};
use quipu_master_store::{Layout, Opened, Store, StoreError};
use quipu_spec::ids::JobId;
use replicated::Replicated;
use serde::{Deserialize, Serialize};
use snapshot::SnapshotData;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use vitals::Vitals;

/// The number of entries between snapshots, after which older entries may be purged. Making a snapshot costs nothing,
/// so the log can be short.
const SNAPSHOT_ENTRIES: u64 = 1_000;
/// Entries kept before a snapshot, for masters that lag slightly.
const KEPT_ENTRIES: u64 = 1_000;

/// Timeout for each step of bootstrapping a log.
const FOUNDING: Duration = Duration::from_secs(60);

/// Identifies a master in the log. It is random and stored in the data directory, so a master whose disk was replaced
/// is a new member.
pub type MemberId = u64;
pub type LeaderId = leader_id_adv::LeaderId<u64, MemberId>;
pub type LogId = openraft::LogId<LeaderId>;
pub type Vote = openraft::Vote<LeaderId>;
pub type MemberConfig = openraft::Membership<MemberId, BasicNode>;
pub type MemberChange = ChangeMembers<MemberId, BasicNode>;
pub type Payload = EntryPayload<Proposal, MemberConfig>;
pub type Entry = openraft::Entry<LeaderId, Payload>;
pub type Members = openraft::StoredMembership<LeaderId, MemberConfig>;

/// A serialised [`LogEntry`](quipu_master_store::command::LogEntry).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal(pub Bytes);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The outcome of an entry, for its proposer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    pub outcomes: Vec<CommandOutcome>,
    /// As in [`Applied::to_settle`](quipu_master_store::apply::Applied::to_settle).
    pub to_settle: Vec<JobId>,
}

/// The Raft types of the log, independent of the runtime.
pub trait LogTypes:
    RaftTypeConfig<
        D = Proposal,
        R = Answer,
        NodeId = MemberId,
        Node = BasicNode,
        Term = u64,
        LeaderId = LeaderId,
        Vote = Vote,
        Membership = MemberConfig,
        MembershipEdit = MemberChange,
        Payload = Payload,
        Entry = Entry,
    >
{
}

openraft::declare_raft_types!(
    /// The Raft type configuration for the tokio runtime.
    pub Types: D = Proposal, R = Answer, NodeId = MemberId, AsyncRuntime = openraft_rt_tokio::TokioRuntime
);

impl LogTypes for Types {}

pub type Raft = openraft::Raft<Types, Machine>;

/// Returns the Raft configuration. openraft starts an election after the leader's lease, `election_timeout_max`, plus a
/// random time between the two timeouts: together about `election_ms` after the last heartbeat.
fn config(election_ms: u64) -> Result<Arc<Config>, StoreError> {
    let config = Config {
        cluster_name: "quipu".into(),
        heartbeat_interval: election_ms * 20 / 100,
        // A recent entry serves as a heartbeat. Both intervals together must be below the shorter timeout.
        heartbeat_min_interval: Some(election_ms * 9 / 100),
        election_timeout_min: election_ms * 30 / 100,
        election_timeout_max: election_ms * 55 / 100,
        // A master that returns from a partition must not disturb the leader.
        enable_pre_vote: Some(true),
        // Otherwise a restarted leader would campaign at once, before it is known whether its data directory is an old
        // copy.
        enable_leader_restore: Some(false),
        // A master that was started from an older copy of its directory is brought up to date.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
        max_in_snapshot_log_to_keep: KEPT_ENTRIES,
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(stopped)
}

fn stopped(error: impl fmt::Display) -> StoreError {
    StoreError::Stopped(error.to_string())
}

/// This master's Raft node.
#[derive(Clone)]
pub struct LogMember {
    pub id: MemberId,
    pub raft: Raft,
    pub vitals: Arc<Vitals>,
    /// The count of durable writes ([`Vitals::promises`]) when the data directory was opened.
    pub promises_at_start: u64,
    kv: Arc<dyn LogKv>,
}

impl LogMember {
    /// Opens the store of a data directory and takes part in its log, or waits to be added to one. Fails like
    /// [`Opened::on_disk`], and if this master has lost writes that it acknowledged to other masters.
    #[cfg(test)]
    pub fn start<N>(data_dir: &Path, network: N, observer: Observer) -> Result<(Store, Self), StoreError>
    where
        N: RaftNetworkFactory<Types>,
        N::Network: NetSnapshot<Types, SnapshotData = SnapshotData>,
    {
        // Tests share their machine, so elections need a longer timeout.
        let election_ms = 2 * quipu_node::config::ELECTION_MS;
        let vitals = Arc::new(Vitals::new(Duration::from_millis(election_ms)));
        Self::open(Opened::on_disk(data_dir)?, data_dir, network, observer, election_ms, vitals)
    }

    /// Takes part in the log of an opened store, or waits to be added to one.
    pub fn open<N>(
        opened: Opened,
        data_dir: &Path,
        network: N,
        observer: Observer,
        election_ms: u64,
        vitals: Arc<Vitals>,
    ) -> Result<(Store, Self), StoreError>
    where
        N: RaftNetworkFactory<Types>,
        N::Network: NetSnapshot<Types, SnapshotData = SnapshotData>,
    {
        let disk = opened.disk().ok_or_else(|| StoreError::Missing { path: data_dir.to_owned() })?;
        let meta = opened.head();
        if disk.get(Table::Meta, META_KEY)?.is_none() {
            // Write the store's metadata record now: other masters get the store's id from a snapshot, which may
            // precede the first command.
            disk.commit(Writes::from([((Table::Meta, META_KEY.to_vec()), Some(encode(&meta).into()))]))?;
        }
        let (mark, _) = HighWater::open(Layout::new(data_dir).promises())?;
        let kv: Arc<dyn LogKv> = Arc::clone(&disk) as Arc<dyn LogKv>;
        let id = log::member_id(&*kv)?;
        let promises_at_start = quipu_master_store::shared::promises(&*kv)?;
        kv.sync()?;
        vitals.synced(promises_at_start);
        let syncs = SyncThread::start(Arc::clone(&kv), mark, Arc::clone(&vitals))
            .map_err(|error| StoreError::io("start the log's thread", data_dir, error))?;
        let log = LogStore::open(Arc::clone(&kv), Arc::new(syncs))?;
        let machine = Machine::open(Arc::clone(&kv), meta, observer)?;
        let (sequencer, raft) =
            Replicated::start(id, config(election_ms)?, network, log, machine, opened.metrics(), Arc::clone(&vitals))?;
        Ok((opened.start_replicated(Box::new(sequencer)), Self { id, raft, vitals, promises_at_start, kv }))
    }

    /// Writes a snapshot from another master to separate tables, leaving this master's state unchanged. Blocks, and
    /// fails like [`snapshot::receive`].
    pub fn receive(&self, stream: impl Read) -> Result<SnapshotData, StoreError> {
        snapshot::receive(Arc::clone(&self.kv), stream)
    }

    /// Returns the latest term that this master knows of.
    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// Returns the term in which this master leads, as far as it knows.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        (now.current_leader == Some(self.id)).then_some(now.current_term)
    }

    pub fn members(&self) -> Arc<Members> {
        Arc::clone(&self.raft.metrics().borrow_watched().membership_config)
    }

    /// Returns all other members, voters or not.
    pub fn others(&self) -> BTreeSet<MemberId> {
        self.members().nodes().map(|(member, _)| *member).filter(|member| *member != self.id).collect()
    }

    /// Returns whether `masters` are a quorum. During a membership change, that takes a majority of both the old and
    /// the new voters.
    pub(crate) fn is_quorum(&self, masters: &BTreeSet<MemberId>) -> bool {
        is_quorum(self.members().membership().get_joint_config(), masters)
    }

    /// Bootstraps a new replicated log; see [`found`].
    pub async fn found(&self, address: &str) -> Result<(), StoreError> {
        found(&self.raft, self.id, address).await
    }
}

/// Returns whether `masters` are a majority of each set of voters.
pub(crate) fn is_quorum(voters: &[BTreeSet<MemberId>], masters: &BTreeSet<MemberId>) -> bool {
    voters.iter().all(|voters| voters.intersection(masters).count() * 2 > voters.len())
}

/// Turns a replicated store into a standalone one, including every entry of its own log. Returns the number of entries
/// that were not yet applied. The other masters must be gone permanently, or their state would diverge.
///
/// The store gets a new id, because epochs and terms that only the others knew may be used again.
pub fn recover(data_dir: &Path) -> Result<u64, StoreError> {
    leave_log(&mut Opened::existing(data_dir)?.checked(data_dir)?, data_dir, |opened| opened.after_rollback(unix_ms()))
}

/// Turns the store of a log's last member into a standalone one. Fails with [`StoreError::Shared`] if the log has other
/// members.
pub fn go_on_alone(opened: &mut Opened, data_dir: &Path) -> Result<(), StoreError> {
    let shared = || StoreError::Shared { path: data_dir.to_owned() };
    let kv: Arc<dyn LogKv> = opened.disk().ok_or_else(shared)?;
    let me = log::member_id(&*kv)?;
    if Machine::open(kv, opened.head(), Arc::new(|_| {}))?.last_members()? != BTreeSet::from([me]) {
        return Err(shared());
    }
    leave_log(opened, data_dir, |_| Ok(Writes::new())).map(drop)
}

/// Applies the rest of the log and removes it, in one commit with the writes from `prepare`. Returns the number of entries
/// applied.
fn leave_log(
    opened: &mut Opened,
    data_dir: &Path,
    prepare: fn(&mut Opened) -> Result<Writes, StoreError>,
) -> Result<u64, StoreError> {
    let kv: Arc<dyn LogKv> = opened.disk().ok_or_else(|| StoreError::Missing { path: data_dir.to_owned() })?;
    let count = Machine::open(Arc::clone(&kv), opened.head(), Arc::new(|_| {}))?.apply_rest()?;
    let head = kv.get(Table::Meta, META_KEY)?.map_or(Ok(opened.head()), |bytes| decode(Table::Meta, &bytes))?;
    opened.set_head(head);
    let mut writes = prepare(opened)?;
    // Reset the high-water mark of durable writes first, so that deleting the log does not look like data loss.
    let promises = Layout::new(data_dir).promises();
    HighWater::reset(&promises)?;
    writes.insert((Table::Meta, META_KEY.to_vec()), Some(encode(&opened.head()).into()));
    for table in [Table::Log, Table::Member] {
        kv.scan(table, &[], &[0xff; 9], &mut |key, _| {
            // Keep the generation key, which identifies the keyspaces that hold the state installed from a snapshot.
            if key != GENERATION_KEY {
                writes.insert((table, key.to_vec()), None);
            }
            Ok(true)
        })?;
    }
    kv.commit(writes)?;
    Ok(count)
}

/// Bootstraps a log from this master's current state and becomes its leader, or resumes an interrupted bootstrap. The
/// other masters get that state as a snapshot, since no entry contains the data from before the log.
async fn found<C: LogTypes>(raft: &openraft::Raft<C, Machine>, id: MemberId, address: &str) -> Result<(), StoreError> {
    if !raft.is_initialized().await.map_err(stopped)? {
        raft.initialize(BTreeMap::from([(id, BasicNode::new(address))])).await.map_err(stopped)?;
    }
    let wait = || raft.wait(Some(FOUNDING));
    wait().current_leader(id, "the only master leads").await.map_err(stopped)?;
    let first = Some(raft.write_blank().await.map_err(stopped)?.log_id);
    raft.trigger().snapshot().await.map_err(stopped)?;
    let seen = wait().metrics(|now| now.snapshot >= first, "a snapshot with the first entry").await.map_err(stopped)?;
    raft.trigger().purge_log(seen.snapshot.map_or(0, |last| last.index)).await.map_err(stopped)?;
    wait().metrics(|now| now.purged >= first, "the first entries are gone").await.map_err(stopped)?;
    Ok(())
}
