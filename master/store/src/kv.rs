//! The key-value layer under the store: ordered tables of bytes, kept in fjall on disk or in a map in memory.

use super::StoreError;
use super::frames::Frame;
use super::record::Table;
use bytes::Bytes;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The writes of one atomic commit, by table and key. A value of `None` removes the key.
pub type Writes = BTreeMap<(Table, Vec<u8>), Option<Bytes>>;

/// A callback that a scan calls with each key and value. It returns `false` to end the scan.
pub type Each<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<bool, StoreError>;

/// Tables of bytes in the order of their keys. Reads see committed data only.
pub trait Kv: Send + Sync {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Calls `each` for the keys in `from..to`, in order. Also fails with any error of `each`.
    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError>;

    /// Makes all of these writes durable, or none. After an error it is not known whether a restart will find them.
    fn commit(&self, writes: Writes) -> Result<(), StoreError>;
}

/// Tables that hold both a replicated log and the state derived from it. All writes are totally ordered, and a power
/// failure loses only the latest writes, so the state never survives without the log entries that produced it.
pub trait LogKv: Kv {
    /// Writes like [`Kv::commit`], but durably only after the next [`Self::sync`].
    fn write(&self, writes: Writes) -> Result<(), StoreError>;

    /// Makes all completed writes durable.
    fn sync(&self) -> Result<(), StoreError>;

    /// Returns a snapshot of all tables, without copying them.
    fn view(&self) -> Arc<dyn View>;

    /// Writes a snapshot from another master beside the current state, without installing it. `next` yields the
    /// snapshot's records sorted by table and key, without the tables that are local to a master ([`Table::is_own`]).
    fn receive(
        self: Arc<Self>,
        next: &mut dyn FnMut() -> Result<Option<Frame>, StoreError>,
    ) -> Result<Box<dyn Received>, StoreError>;
}

/// A read-only snapshot of the tables.
pub trait View: Send + Sync {
    /// Scans the snapshot like [`Kv::scan`].
    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError>;
}

/// A snapshot from another master that can replace the current state. It is discarded if it is dropped without being
/// installed.
pub trait Received: Send {
    /// Replaces the current state atomically and durably, together with `writes`.
    fn install(self: Box<Self>, writes: Writes) -> Result<(), StoreError>;
}

/// Checks that the records of a received snapshot are sorted by table and key, which readers rely on.
#[derive(Default)]
pub struct FrameOrder {
    last: Option<(Table, Vec<u8>)>,
}

impl FrameOrder {
    /// Fails if a record does not sort after the previous one, or belongs to a table that is local to a master.
    pub fn check(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        let is_above = self.last.as_ref().is_none_or(|(last, last_key)| (*last, &last_key[..]) < (table, key));
        if table.is_own() || !is_above {
            return Err(StoreError::corrupt(
                table,
                "a state that was received has its records in a wrong order".into(),
            ));
        }
        self.last = Some((table, key.to_vec()));
        Ok(())
    }
}

#[derive(Debug, Default)]
pub struct MemoryKv {
    pairs: RwLock<BTreeMap<(Table, Vec<u8>), Bytes>>,
}

impl Kv for MemoryKv {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let pairs = self.pairs.read();
        Ok(pairs.get(&(table, key.to_vec())).cloned())
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        let pairs = self.pairs.read();
        for ((_, key), value) in pairs.range((table, from.to_vec())..(table, to.to_vec())) {
            if !each(key, value)? {
                break;
            }
        }
        Ok(())
    }

    fn commit(&self, writes: Writes) -> Result<(), StoreError> {
        let mut pairs = self.pairs.write();
        for (key, value) in writes {
            match value {
                Some(value) => pairs.insert(key, value),
                None => pairs.remove(&key),
            };
        }
        Ok(())
    }
}

/// Uncommitted writes on top of the committed data.
pub struct Draft<'a> {
    base: &'a dyn Kv,
    writes: Writes,
}

impl<'a> Draft<'a> {
    pub fn new(base: &'a dyn Kv) -> Self {
        Self { base, writes: Writes::new() }
    }

    pub(crate) fn into_writes(self) -> Writes {
        self.writes
    }

    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.writes.get(&(table, key.to_vec())) {
            Some(written) => Ok(written.clone()),
            None => self.base.get(table, key),
        }
    }

    pub fn put(&mut self, table: Table, key: &[u8], value: impl Into<Bytes>) {
        self.writes.insert((table, key.to_vec()), Some(value.into()));
    }

    pub fn remove(&mut self, table: Table, key: &[u8]) {
        self.writes.insert((table, key.to_vec()), None);
    }

    /// Returns the keys of [`Self::pairs`].
    pub fn keys(&self, table: Table, from: &[u8], to: &[u8]) -> Result<Vec<Vec<u8>>, StoreError> {
        Ok(self.read_range(table, from, to, |_| Bytes::new())?.into_keys().collect())
    }

    /// Reads the keys and values in `from..to` into memory, including the uncommitted writes.
    pub fn pairs(&self, table: Table, from: &[u8], to: &[u8]) -> Result<BTreeMap<Vec<u8>, Bytes>, StoreError> {
        self.read_range(table, from, to, Bytes::copy_from_slice)
    }

    fn read_range(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        keep: fn(&[u8]) -> Bytes,
    ) -> Result<BTreeMap<Vec<u8>, Bytes>, StoreError> {
        let mut pairs = BTreeMap::new();
        self.base.scan(table, from, to, &mut |key, value| {
            pairs.insert(key.to_vec(), keep(value));
            Ok(true)
        })?;
        for ((_, key), value) in self.writes.range((table, from.to_vec())..(table, to.to_vec())) {
            match value {
                Some(value) => pairs.insert(key.clone(), value.clone()),
                None => pairs.remove(key),
            };
        }
        Ok(pairs)
    }
}
