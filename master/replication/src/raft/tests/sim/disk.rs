//! A simulated disk: tables over one journal. A power failure keeps what was synced, and some of the later writes.

use super::super::SharedRng;
use super::runtime::SimRuntime;
use super::{SimTypes, pause};
use crate::raft::log::Syncs;
use crate::raft::machine::{APPLIED_KEY, AppliedRecord};
use bytes::Bytes;
use openraft::async_runtime::AsyncRuntime;
use openraft::storage::IOFlushed;
use parking_lot::{Mutex, MutexGuard};
use quipu_master_store::StoreError;
use quipu_master_store::frames::Frame;
use quipu_master_store::kv::{Each, FrameOrder, Kv, LogKv, Received, View, Writes};
use quipu_master_store::record::{META_KEY, Meta, Table, decode, encode};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

type Records = BTreeMap<(Table, Vec<u8>), Bytes>;

/// A defect that the simulation must notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A write is acknowledged before it is synced.
    AcknowledgedTooEarly,
    /// The state of a master depends on its own clock.
    ReadsItsClock,
    /// A snapshot lacks the table of idempotency keys.
    SnapshotLacksATable,
}

/// Which writes of a disk fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Broken {
    All,
    /// Only writes of the state fail. The log is still written.
    State,
}

/// The digest of the state after each entry, as reported by the first master to reach it.
#[derive(Default)]
pub(super) struct States {
    by_entry: BTreeMap<u64, (u128, u64)>,
    pub problem: Option<String>,
}

impl States {
    fn reached(&mut self, entry: u64, digest: u128, master: u64) {
        let (known, first) = *self.by_entry.entry(entry).or_insert((digest, master));
        if known != digest {
            let what = || format!("after entry {entry}, master {master} has another state than master {first}");
            self.problem.get_or_insert_with(what);
        }
    }
}

#[derive(Clone, Default)]
struct Tables {
    /// Shared with views, and copied only if a write happens while a view is alive.
    records: Arc<Records>,
    /// The sum of the digests of all replicated records. It does not depend on the order of writes.
    digest: u128,
}

impl Tables {
    /// Applies `writes`, and returns the writes that undo them.
    fn write(&mut self, mut writes: Writes) -> Writes {
        let records = Arc::make_mut(&mut self.records);
        for (key, value) in &mut writes {
            let digest_of = |value: &Option<Bytes>| value.as_ref().map_or(0, |value| digest(key.0, &key.1, value));
            let added = digest_of(value);
            *value = match value.take() {
                Some(new) => records.insert(key.clone(), new),
                None => records.remove(key),
            };
            self.digest = self.digest.wrapping_add(added).wrapping_sub(digest_of(value));
        }
        writes
    }
}

fn digest(table: Table, key: &[u8], value: &[u8]) -> u128 {
    if table.is_own() {
        return 0;
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[table as u8, key.len() as u8]).update(key).update(value);
    u128::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("it is longer"))
}

#[derive(Clone, Default)]
pub(super) struct Disk {
    now: Tables,
    /// The undo log: for each write since the last sync, its number and the values that it replaced.
    unsynced: VecDeque<(u64, Writes)>,
    written: u64,
    /// Incremented by each power failure, so that late writes of an earlier process are refused.
    process: u64,
    pub is_slow: bool,
    /// Whether syncs never return.
    pub is_hung: bool,
    pub broken: Option<Broken>,
    states: Arc<Mutex<States>>,
}

impl Disk {
    pub(super) fn new(states: &Arc<Mutex<States>>) -> Self {
        Self { states: Arc::clone(states), ..Self::default() }
    }

    /// Applies `writes`, and returns the writes that undo them. If they record a newly applied entry, reports the
    /// state's digest.
    fn apply(&mut self, writes: Writes, master: u64) -> Result<Writes, StoreError> {
        let last = match writes.get(&(Table::Member, APPLIED_KEY.to_vec())) {
            Some(Some(applied)) => decode::<AppliedRecord>(Table::Member, applied)?.last,
            _ => None,
        };
        let undo = self.now.write(writes);
        if let Some(last) = last {
            self.states.lock().reached(last.index, self.now.digest, master);
        }
        Ok(undo)
    }

    fn sync(&mut self, up_to: u64) {
        let synced = self.unsynced.partition_point(|(number, _)| *number <= up_to);
        self.unsynced.drain(..synced);
    }

    pub(super) fn lose_power(&mut self, rng: &SharedRng) {
        self.process += 1;
        let left = rng.below(self.unsynced.len() as u64 + 1) as usize;
        for (_, undo) in self.unsynced.drain(left..).rev() {
            self.now.write(undo);
        }
        self.unsynced.clear();
    }

    /// Replaces the contents with those of another disk. No process may be using this one.
    pub(super) fn restore(&mut self, copy: Self) {
        *self = Self { process: self.process, ..copy };
    }

    /// Returns the number of synced votes and appends.
    pub(super) fn promises(&self) -> u64 {
        let key = (Table::Member, quipu_master_store::shared::TAIL_KEY.to_vec());
        let replaced = self.unsynced.iter().find_map(|(_, undo)| undo.get(&key));
        let tail = replaced.map_or_else(|| self.now.records.get(&key), Option::as_ref);
        tail.map_or(0, |bytes| decode(Table::Member, bytes).expect("a tail"))
    }

    /// Returns the records that must be identical on every master.
    pub(super) fn shared_records(&self) -> Records {
        let records = &self.now.records;
        records
            .iter()
            .filter(|((table, _), _)| !table.is_own())
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }
}

/// One process's handle to a disk.
pub(super) struct Handle {
    disk: Arc<Mutex<Disk>>,
    process: u64,
    fault: Option<Fault>,
    id: u64,
}

impl Handle {
    pub(super) fn open(disk: &Arc<Mutex<Disk>>, fault: Option<Fault>, id: u64) -> Arc<Self> {
        let process = disk.lock().process;
        Arc::new(Self { disk: Arc::clone(disk), process, fault, id })
    }

    fn lock(&self) -> Result<MutexGuard<'_, Disk>, StoreError> {
        let disk = self.disk.lock();
        if disk.process == self.process { Ok(disk) } else { Err(StoreError::Stopped("a power cut".into())) }
    }
}

fn scan(records: &Records, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
    for ((_, key), value) in records.range((table, from.to_vec())..(table, to.to_vec())) {
        if !each(key, value)? {
            break;
        }
    }
    Ok(())
}

impl Kv for Handle {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.lock()?.now.records.get(&(table, key.to_vec())).cloned())
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        let records = Arc::clone(&self.lock()?.now.records);
        scan(&records, table, from, to, each)
    }

    fn commit(&self, writes: Writes) -> Result<(), StoreError> {
        self.write(writes)?;
        self.sync()
    }
}

impl LogKv for Handle {
    fn write(&self, mut writes: Writes) -> Result<(), StoreError> {
        if self.fault == Some(Fault::ReadsItsClock)
            && let Some(Some(head)) = writes.get_mut(&(Table::Meta, META_KEY.to_vec()))
        {
            let meta: Meta = decode(Table::Meta, head)?;
            *head = encode(&Meta { last_ms: meta.last_ms + self.id, ..meta }).into();
        }
        let mut disk = self.lock()?;
        let is_state_write = writes.contains_key(&(Table::Member, APPLIED_KEY.to_vec()));
        if disk.broken == Some(Broken::All) || disk.broken == Some(Broken::State) && is_state_write {
            return Err(StoreError::io("write to the store", "", "the disk is broken"));
        }
        let undo = disk.apply(writes, self.id)?;
        disk.written += 1;
        let number = disk.written;
        disk.unsynced.push_back((number, undo));
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.lock()?.sync(u64::MAX);
        Ok(())
    }

    fn view(&self) -> Arc<dyn View> {
        Arc::new(Copied(Arc::clone(&self.disk.lock().now.records)))
    }

    fn receive(
        self: Arc<Self>,
        next: &mut dyn FnMut() -> Result<Option<Frame>, StoreError>,
    ) -> Result<Box<dyn Received>, StoreError> {
        let (mut records, mut order) = (Records::new(), FrameOrder::default());
        while let Some((table, key, value)) = next()? {
            order.check(table, &key)?;
            if self.fault == Some(Fault::SnapshotLacksATable) && table == Table::Keys {
                continue;
            }
            records.insert((table, key), value.into());
        }
        Ok(Box::new(Aside { handle: self, records }))
    }
}

struct Copied(Arc<Records>);

impl View for Copied {
    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        scan(&self.0, table, from, to, each)
    }
}

struct Aside {
    handle: Arc<Handle>,
    records: Records,
}

impl Received for Aside {
    fn install(self: Box<Self>, writes: Writes) -> Result<(), StoreError> {
        let mut disk = self.handle.lock()?;
        disk.sync(u64::MAX);
        let gone = disk.now.records.keys().filter(|(table, _)| !table.is_own()).map(|key| (key.clone(), None));
        let mut all: Writes = gone.collect();
        all.extend(self.records.into_iter().map(|(key, value)| (key, Some(value))));
        all.extend(writes);
        // An installation is durable at once, so it has no entry in the undo log.
        disk.apply(all, self.handle.id).map(drop)
    }
}

pub(super) struct SimSyncs {
    pub handle: Arc<Handle>,
    pub rng: SharedRng,
}

impl Syncs<SimTypes> for SimSyncs {
    fn sync(&self, _: u64, flushed: IOFlushed<SimTypes>) {
        if self.handle.fault == Some(Fault::AcknowledgedTooEarly) {
            return flushed.io_completed(Ok(()));
        }
        let (handle, rng) = (Arc::clone(&self.handle), self.rng.clone());
        let Ok((written, is_slow)) = handle.lock().map(|disk| (disk.written, disk.is_slow)) else { return };
        SimRuntime::spawn(async move {
            pause(&rng, Duration::from_millis(if is_slow { 400 } else { 3 })).await;
            while handle.lock().is_ok_and(|disk| disk.is_hung) {
                SimRuntime::sleep(Duration::from_millis(100)).await;
            }
            // A process that has died gets no completion.
            if let Ok(mut disk) = handle.lock() {
                disk.sync(written);
                drop(disk);
                flushed.io_completed(Ok(()));
            }
        });
    }
}
