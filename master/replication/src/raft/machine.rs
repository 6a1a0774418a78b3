//! The Raft state machine: the store's tables, which every master maintains locally.

use super::log::{put, read};
use super::snapshot::{Outgoing, SnapshotData, receive};
use super::{Answer, Entry, LeaderId, LogId, LogTypes, MemberConfig, MemberId, Members, Payload};
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::{OptionalSend, RaftSnapshotBuilder, StoredMembership};
use quipu_master_store::StoreError;
use quipu_master_store::apply::{Applied, Changes, apply};
use quipu_master_store::command::LogEntry;
use quipu_master_store::kv::{Kv, LogKv, View, Writes};
use quipu_master_store::reads::functions;
use quipu_master_store::record::{JoinedRecord, META_KEY, Meta, Table, decode, job_key, last_number};
use quipu_master_store::sequencer::Observer;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, NodeId, TokenId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};

/// The key under which [`Table::Member`] stores the [`AppliedRecord`].
pub(super) const APPLIED_KEY: &[u8] = b"applied";
/// Number of jobs per notification of observers after a snapshot is installed.
const NOTIFY_BATCH_MAX: usize = 1_000;

/// The last entry applied to the tables. It is not synced: after a power failure, a master applies the last entries of
/// its log again.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AppliedRecord {
    pub last: Option<LogId>,
    pub members: Members,
}

pub struct Machine {
    kv: Arc<dyn LogKv>,
    head: Meta,
    applied: AppliedRecord,
    observer: Observer,
    /// Snapshots that may still be in transit to other masters.
    sent: Vec<Weak<dyn View>>,
}

impl Machine {
    /// Opens the state machine. `head` is the store's current metadata record.
    pub fn open(kv: Arc<dyn LogKv>, head: Meta, observer: Observer) -> Result<Self, StoreError> {
        let applied = read(&*kv, APPLIED_KEY)?.unwrap_or_default();
        Ok(Self { kv, head, applied, observer, sent: Vec::new() })
    }

    fn apply_entry(&mut self, entry: Entry) -> Result<Answer, StoreError> {
        let (mut writes, mut changes, mut answer) = (Writes::new(), None, Answer::default());
        match entry.payload {
            Payload::Blank => {}
            Payload::Membership(members) => {
                self.applied.members = StoredMembership::new(Some(entry.log_id), members);
            }
            Payload::Normal(proposal) => {
                let entry = LogEntry::from_bytes(&proposal.0)?;
                let applied: Applied = apply(entry, &*self.kv, self.head)?;
                (writes, changes, self.head) = (applied.writes, Some(applied.changes), applied.meta);
                answer = Answer { outcomes: applied.outcomes, to_settle: applied.to_settle };
            }
        }
        self.applied.last = Some(entry.log_id);
        put(&mut writes, APPLIED_KEY, &self.applied);
        self.kv.write(writes)?;
        if let Some(changes) = changes {
            (self.observer)(&changes);
        }
        Ok(answer)
    }

    /// Returns the entries of this master's log that are not applied yet, committed or not.
    fn rest(&self) -> Result<Vec<Entry>, StoreError> {
        let from = self.applied.last.as_ref().map_or(0, |last| last.index + 1);
        let mut entries: Vec<Entry> = Vec::new();
        self.kv.scan(Table::Log, &from.to_be_bytes(), &[0xff; 9], &mut |_, value| {
            entries.push(decode(Table::Log, value)?);
            Ok(true)
        })?;
        Ok(entries)
    }

    /// Returns the members in the log's last membership entry, applied or not, because elections use that entry. The
    /// tables may lag behind it after any stop, since they are not synced.
    pub fn last_members(&self) -> Result<BTreeSet<MemberId>, StoreError> {
        let membership =
            |entry: Entry| if let Payload::Membership(members) = entry.payload { Some(members) } else { None };
        let last = self.rest()?.into_iter().rev().find_map(membership);
        Ok(last.as_ref().unwrap_or(self.applied.members.membership()).nodes().map(|(member, _)| *member).collect())
    }

    /// Applies the rest of the log, committed or not. Returns the number of entries.
    pub fn apply_rest(&mut self) -> Result<u64, StoreError> {
        let entries = self.rest()?;
        let count = entries.len() as u64;
        entries.into_iter().try_for_each(|entry| self.apply_entry(entry).map(drop))?;
        Ok(count)
    }

    /// Replaces the state with a snapshot.
    fn install(&mut self, applied: AppliedRecord, data: SnapshotData) -> Result<(), StoreError> {
        if self.applied.last.is_none() && self.head.last_applied > 0 {
            return Err(StoreError::Stopped(
                "another cluster's state came to a master that has jobs of its own; a master joins with a new data \
                 directory"
                    .into(),
            ));
        }
        let (state, jobs) = match data {
            SnapshotData::Own(view) => {
                return self.install(applied, receive(Arc::clone(&self.kv), Outgoing::new(view))?);
            }
            SnapshotData::Received { state, jobs } => (state, jobs),
        };
        let before = Known::read(&*self.kv)?;
        let mut writes = Writes::new();
        put(&mut writes, APPLIED_KEY, &applied);
        for job in before.jobs.difference(&jobs) {
            self.kv.scan(Table::SpoolOffsets, &job_key(*job), &job_key(JobId(job.0 + 1)), &mut |key, _| {
                writes.insert((Table::SpoolOffsets, key.to_vec()), None);
                Ok(true)
            })?;
        }
        state.install(writes)?;
        self.applied = applied;
        self.head = match self.kv.get(Table::Meta, META_KEY)? {
            Some(bytes) => decode(Table::Meta, &bytes)?,
            None => Meta::default(),
        };
        self.notify_all(before)
    }

    /// Notifies observers of an installed snapshot, as the changes from `before`.
    fn notify_all(&self, before: Known) -> Result<(), StoreError> {
        let after = Known::read(&*self.kv)?;
        let mut changes = Changes { schedules: true, is_whole_state: true, ..Changes::default() };
        changes.jobs.extend(before.jobs.difference(&after.jobs).map(|job| (*job, None)));
        changes.tokens.extend(before.tokens.difference(&after.tokens).map(|token| (*token, None)));
        changes.expelled.extend(before.workers.difference(&after.workers).map(|(node, _)| node.clone()));
        let functions = functions(&*self.kv)?;
        let are_there: BTreeSet<_> = functions.iter().map(|record| (&record.namespace, &record.name)).collect();
        let gone = before.functions.iter().filter(|(namespace, name)| !are_there.contains(&(namespace, name)));
        changes.functions.extend(gone.map(|(namespace, name)| (namespace.clone(), name.clone(), None)));
        let there =
            functions.iter().map(|record| (record.namespace.clone(), record.name.clone(), Some(record.clone())));
        changes.functions.extend(there);
        // A token never changes, so only new ones are reported.
        self.kv.scan(Table::Tokens, &[], &[0xff; 9], &mut |key, value| {
            let token = TokenId(last_number(key));
            if !before.tokens.contains(&token) {
                changes.tokens.push((token, Some(decode(Table::Tokens, value)?)));
            }
            Ok(true)
        })?;
        self.kv.scan(Table::Jobs, &[], &[0xff; 9], &mut |key, value| {
            changes.jobs.push((JobId(last_number(key)), Some(decode(Table::Jobs, value)?)));
            if changes.jobs.len() >= NOTIFY_BATCH_MAX {
                (self.observer)(&std::mem::take(&mut changes));
            }
            Ok(true)
        })?;
        (self.observer)(&changes);
        Ok(())
    }

    fn view(&self) -> StateView {
        StateView { view: self.kv.view(), applied: self.applied.clone() }
    }
}

/// The ids that observers track, used to compute the changes that a snapshot brings.
struct Known {
    jobs: BTreeSet<JobId>,
    tokens: BTreeSet<TokenId>,
    functions: BTreeSet<(Namespace, String)>,
    /// The joined workers, each with the number of its join command.
    workers: BTreeSet<(NodeId, u64)>,
}

impl Known {
    fn read(kv: &dyn Kv) -> Result<Self, StoreError> {
        let numbers = |table| {
            let mut numbers = Vec::new();
            kv.scan(table, &[], &[0xff; 9], &mut |key, _| {
                numbers.push(last_number(key));
                Ok(true)
            })?;
            Ok::<_, StoreError>(numbers)
        };
        let mut workers = BTreeSet::new();
        kv.scan(Table::JoinedWorkers, &[], &[0xff], &mut |key, value| {
            let record: JoinedRecord = decode(Table::JoinedWorkers, value)?;
            let node = NodeId::try_from(String::from_utf8_lossy(key).into_owned());
            workers.extend(node.ok().map(|node| (node, record.number)));
            Ok(true)
        })?;
        let jobs = numbers(Table::Jobs)?.into_iter().map(JobId).collect();
        let functions = functions(kv)?.into_iter().map(|record| (record.namespace, record.name)).collect();
        Ok(Self { jobs, tokens: numbers(Table::Tokens)?.into_iter().map(TokenId).collect(), functions, workers })
    }
}

/// A snapshot of the state, which later entries do not affect.
pub struct StateView {
    view: Arc<dyn View>,
    applied: AppliedRecord,
}

type StateSnapshot = Snapshot<LeaderId, MemberConfig, SnapshotData>;

impl StateView {
    fn snapshot(&self) -> StateSnapshot {
        let AppliedRecord { last, members } = self.applied.clone();
        let meta = SnapshotMeta { last_log_id: last, last_membership: members };
        Snapshot { meta, snapshot: SnapshotData::Own(Arc::clone(&self.view)) }
    }
}

impl<C: LogTypes> RaftSnapshotBuilder<C> for StateView {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<StateSnapshot> {
        Ok(self.snapshot())
    }
}

impl<C: LogTypes> RaftStateMachine<C> for Machine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = StateView;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Members)> {
        let AppliedRecord { last, members } = self.applied.clone();
        Ok((last, members))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let answer = self.apply_entry(entry).map_err(io::Error::other)?;
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    /// Postpones a snapshot while another is being sent, because entries are purged after each. The receiver needs the
    /// entries that follow its snapshot, or it would get one snapshot after another.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<StateView> {
        (force || self.sent.iter().all(|view| view.strong_count() == 0)).then(|| self.view())
    }

    async fn get_snapshot_builder(&mut self) -> StateView {
        self.view()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<LeaderId, MemberConfig>,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let applied = AppliedRecord { last: meta.last_log_id, members: meta.last_membership.clone() };
        self.install(applied, snapshot).map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<StateSnapshot>> {
        let state = self.view();
        self.sent.retain(|view| view.strong_count() > 0);
        self.sent.push(Arc::downgrade(&state.view));
        Ok(self.applied.last.is_some().then(|| state.snapshot()))
    }
}
