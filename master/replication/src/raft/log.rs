//! Raft log storage: the entries and the vote on this master's disk.

use super::vitals::Vitals;
use super::{Entry, LogId, LogTypes, MemberId, Types, Vote};
use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{OptionalSend, RaftLogReader};
use quipu_master_store::StoreError;
use quipu_master_store::files::HighWater;
use quipu_master_store::kv::{Kv, LogKv, Writes};
use quipu_master_store::record::{Table, decode, encode, last_number};
use quipu_master_store::shared::TAIL_KEY;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

/// Key of this master's vote in [`Table::Member`].
const VOTE_KEY: &[u8] = b"vote";
/// Key of this master's [`MemberId`] in [`Table::Member`].
const ID_KEY: &[u8] = b"id";

/// Maximum bytes of entries read for a follower at a time, unless a single entry is larger.
const READ_BYTES_MAX: usize = 4 << 20;
/// An idle log is synced at this interval, so that a hung disk is noticed before a write needs it.
const PROBE_PERIOD: Duration = Duration::from_secs(2);
/// A key that sorts after the key of every log entry.
const ABOVE_ALL: [u8; 9] = [0xff; 9];

/// Where the log begins and ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TailRecord {
    /// Number of writes that other masters rely on: votes and entries. It only grows, unlike the log, which may be
    /// truncated. It must stay the first field: [`promises`](quipu_master_store::shared::promises) reads only that.
    pub promises: u64,
    /// The last entry that was purged from the log, because the state machine already includes its effects.
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
}

pub(super) fn read<T: DeserializeOwned>(kv: &dyn Kv, key: &[u8]) -> Result<Option<T>, StoreError> {
    kv.get(Table::Member, key)?.map(|bytes| decode(Table::Member, &bytes)).transpose()
}

pub(super) fn put<T: Serialize>(writes: &mut Writes, key: &[u8], record: &T) {
    writes.insert((Table::Member, key.to_vec()), Some(encode(record).into()));
}

/// Syncs the log while further writes continue.
pub(super) trait Syncs<C: LogTypes>: Send + Sync {
    /// Notifies `flushed` once everything written so far is durable. `promises` is the number of writes up to this
    /// point.
    fn sync(&self, promises: u64, flushed: IOFlushed<C>);
}

#[derive(Clone)]
pub(super) struct LogReader {
    kv: Arc<dyn LogKv>,
}

impl LogReader {
    /// Reads the entries in `from..to`, up to `bytes_max` bytes but at least one entry.
    fn entries(&self, from: &[u8], to: &[u8], bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let read = self.kv.scan(Table::Log, from, to, &mut |_, value| {
            bytes += value.len();
            if bytes <= bytes_max || entries.is_empty() {
                entries.push(decode(Table::Log, value)?);
            }
            Ok(bytes < bytes_max)
        });
        read.map(|()| entries).map_err(io::Error::other)
    }
}

impl<C: LogTypes> RaftLogReader<C> for LogReader {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => &(index + 1).to_be_bytes()[..],
            Bound::Excluded(index) => &index.to_be_bytes()[..],
            Bound::Unbounded => &ABOVE_ALL[..],
        };
        self.entries(&from.to_be_bytes(), to, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.entries(&start.to_be_bytes(), &end.to_be_bytes(), READ_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        read(&*self.kv, VOTE_KEY).map_err(io::Error::other)
    }
}

/// The only writer of the log.
pub(super) struct LogStore<C: LogTypes> {
    reader: LogReader,
    tail: TailRecord,
    syncs: Arc<dyn Syncs<C>>,
}

impl<C: LogTypes> LogStore<C> {
    pub(super) fn open(kv: Arc<dyn LogKv>, syncs: Arc<dyn Syncs<C>>) -> Result<Self, StoreError> {
        let tail = read(&*kv, TAIL_KEY)?.unwrap_or_default();
        Ok(Self { reader: LogReader { kv }, tail, syncs })
    }

    /// Writes without syncing, and increments the write count `promises`. A truncation needs no sync of its own, since
    /// it is durable before any later write.
    fn write(&mut self, mut writes: Writes, tail: TailRecord) -> io::Result<()> {
        let tail = TailRecord { promises: self.tail.promises + 1, ..tail };
        put(&mut writes, TAIL_KEY, &tail);
        self.reader.kv.write(writes).map_err(io::Error::other)?;
        self.tail = tail;
        Ok(())
    }

    /// Returns the writes that remove the entries in `from..to`.
    fn removal(&self, from: &[u8], to: &[u8]) -> io::Result<Writes> {
        let mut writes = Writes::new();
        let scanned = self.reader.kv.scan(Table::Log, from, to, &mut |key, _| {
            writes.insert((Table::Log, key.to_vec()), None);
            Ok(true)
        });
        scanned.map(|()| writes).map_err(io::Error::other)
    }
}

/// Returns this master's id, and generates a random one if the data directory has none.
pub(super) fn member_id(kv: &dyn LogKv) -> Result<MemberId, StoreError> {
    if let Some(bytes) = kv.get(Table::Member, ID_KEY)? {
        return Ok(last_number(&bytes));
    }
    let (id, _) = uuid::Uuid::new_v4().as_u64_pair();
    let bytes = Bytes::copy_from_slice(&id.to_be_bytes());
    kv.commit(Writes::from([((Table::Member, ID_KEY.to_vec()), Some(bytes))]))?;
    Ok(id)
}

impl<C: LogTypes> RaftLogStorage<C> for LogStore<C> {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let TailRecord { purged, last, .. } = self.tail.clone();
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let mut writes = Writes::new();
        put(&mut writes, VOTE_KEY, vote);
        self.write(writes, self.tail.clone())?;
        let (sender, synced) = C::oneshot();
        self.syncs.sync(self.tail.promises, IOFlushed::signal(sender));
        synced.await.map_err(|_| io::Error::other("the log's thread ended"))?
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (mut writes, mut tail) = (Writes::new(), self.tail.clone());
        for entry in entries {
            let key = entry.log_id.index.to_be_bytes().to_vec();
            writes.insert((Table::Log, key), Some(encode(&entry).into()));
            tail.last = Some(entry.log_id);
        }
        self.write(writes, tail)?;
        self.syncs.sync(self.tail.promises, flushed);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.as_ref().map_or(0, |last| last.index + 1);
        let writes = self.removal(&from.to_be_bytes(), &ABOVE_ALL)?;
        let last = last.min(self.tail.last);
        self.write(writes, TailRecord { last, ..self.tail.clone() })
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let writes = self.removal(&[], &(upto.index + 1).to_be_bytes())?;
        // After a snapshot from another master, the log may end before `upto`.
        let last = self.tail.last.max(Some(upto));
        self.write(writes, TailRecord { purged: Some(upto), last, ..self.tail.clone() })
    }
}

/// Syncs the log on a dedicated thread. Requests that arrive during a sync are served together by the next sync.
pub(super) struct SyncThread {
    queue: Option<mpsc::Sender<(u64, IOFlushed<Types>)>>,
    thread: Option<JoinHandle<()>>,
}

impl SyncThread {
    /// Starts the sync thread. It records the write count in `mark` before acknowledging a write, so that a loss can be
    /// detected: fjall drops damaged data at the end of its journal, and a master that has lost an acknowledged write
    /// must not continue.
    pub(super) fn start(kv: Arc<dyn LogKv>, mut mark: HighWater, vitals: Arc<Vitals>) -> io::Result<Self> {
        let (queue, waiting) = mpsc::channel::<(u64, IOFlushed<Types>)>();
        let run = move || {
            loop {
                let first = match waiting.recv_timeout(PROBE_PERIOD) {
                    Ok(first) => first,
                    Err(mpsc::RecvTimeoutError::Disconnected) => return,
                    Err(mpsc::RecvTimeoutError::Timeout) => {
                        // Ignore the error: after a failed sync the database refuses writes, so the next write reports
                        // it.
                        let _ = vitals.while_syncing(|| kv.sync());
                        continue;
                    }
                };
                let group: Vec<_> = std::iter::once(first).chain(waiting.try_iter()).collect();
                let promises = group.iter().map(|(promises, _)| *promises).max().unwrap_or(0);
                let synced = vitals.while_syncing(|| kv.sync()).and_then(|()| mark.set(promises));
                if synced.is_ok() {
                    vitals.synced(promises);
                }
                for (_, flushed) in group {
                    flushed.io_completed(synced.clone().map_err(io::Error::other));
                }
            }
        };
        let thread = std::thread::Builder::new().name("log".into()).spawn(run)?;
        Ok(Self { queue: Some(queue), thread: Some(thread) })
    }
}

impl Syncs<Types> for SyncThread {
    fn sync(&self, promises: u64, flushed: IOFlushed<Types>) {
        if let Some(queue) = &self.queue
            && let Err(mpsc::SendError((_, flushed))) = queue.send((promises, flushed))
        {
            flushed.io_completed(Err(io::Error::other("the log's thread ended")));
        }
    }
}

impl Drop for SyncThread {
    fn drop(&mut self) {
        drop(self.queue.take());
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was logged where it happened.
            let _ = thread.join();
        }
    }
}
