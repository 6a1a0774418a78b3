//! Lookup tables: fetched from the master under the lease of a waiting shard, and cached by digest for later shards and
//! jobs of the same namespace.
//!
//! The cache has a byte limit. A shard reserves capacity for all its tables at once, in queue order, which prevents
//! deadlock. The tables' indexes are charged to the memory budget of runs.

use crate::task::ShardTask;
use bytes::{Bytes, BytesMut};
use quipu_calc::lookup::LoadedLookup;
use quipu_net::wire::{Lease, WorkerEvent};
use quipu_spec::access::Namespace;
use quipu_spec::error::Code;
use quipu_spec::job::JobSpec;
use quipu_spec::lookup::JobLookup;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The maximum number of cached tables, however small they are.
const KEPT_MAX: usize = 256;

/// The lengths of files in bytes, keyed by namespace and digest.
type Files = BTreeMap<(Namespace, String), u64>;

/// A job's lookup files would not fit even into an empty cache.
#[derive(Debug, thiserror::Error)]
#[error(
    "the files of the job's lookups have {bytes} bytes, and a worker's limit is {max} (a quarter of \
     worker.memory_bytes_max)"
)]
pub(super) struct LookupsTooLarge {
    bytes: u64,
    max: u64,
}

#[derive(Debug)]
pub(super) struct LookupCache {
    bytes_max: u64,
    /// Whether jobs come from this process, so that a table may be read from its path.
    is_embedded: bool,
    /// The cached tables, from least to most recently used.
    kept: VecDeque<(Namespace, Arc<LoadedLookup>)>,
    fetches: Vec<LookupFetch>,
}

#[derive(Debug)]
struct LookupFetch {
    lease: Lease,
    namespace: Namespace,
    name: String,
    lookup: JobLookup,
    /// The table's offset in the concatenation of its job's lookup tables.
    start: u64,
    bytes: BytesMut,
    hasher: blake3::Hasher,
}

impl LookupFetch {
    fn offset(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn request(&self) -> WorkerEvent {
        WorkerEvent::LookupWanted { lease: self.lease, offset: self.offset() }
    }
}

fn file_of(namespace: &Namespace, lookup: &JobLookup) -> ((Namespace, String), u64) {
    ((namespace.clone(), lookup.table.digest.clone()), lookup.table.bytes)
}

fn files_of(spec: &JobSpec) -> Files {
    spec.lookups.values().map(|lookup| file_of(&spec.queue.namespace, lookup)).collect()
}

fn total(files: &Files) -> u64 {
    files.values().copied().fold(0, u64::saturating_add)
}

impl LookupCache {
    pub(super) fn new(bytes_max: u64, is_embedded: bool) -> Self {
        Self { bytes_max, is_embedded, kept: VecDeque::new(), fetches: Vec::new() }
    }

    /// Checks that a job's lookup files fit into an empty cache.
    pub(super) fn check(&self, spec: &JobSpec) -> Result<(), LookupsTooLarge> {
        let (bytes, max) = (total(&files_of(spec)), self.bytes_max);
        if bytes <= max { Ok(()) } else { Err(LookupsTooLarge { bytes, max }) }
    }

    /// Gives queued tasks their lookup tables, in queue order, as long as the tables fit into the cache. Returns the
    /// requests for missing tables.
    pub(super) fn supply_all<'t>(&mut self, queue: impl Iterator<Item = &'t mut ShardTask>) -> Vec<WorkerEvent> {
        let mut waiting = queue.filter(|task| !task.has_lookups()).peekable();
        if waiting.peek().is_none() {
            return Vec::new();
        }
        let held = self.kept.iter().filter(|(_, kept)| Arc::strong_count(kept) > 1);
        let mut needed: Files = held.map(|(owner, kept)| file_of(owner, kept.lookup())).collect();
        needed.extend(self.fetches.iter().map(|fetch| file_of(&fetch.namespace, &fetch.lookup)));
        let mut requests = Vec::new();
        for task in waiting {
            let mut with_own = needed.clone();
            with_own.extend(files_of(&task.job.spec));
            if total(&with_own) > self.bytes_max {
                break;
            }
            needed = with_own;
            requests.extend(self.supply(task));
        }
        self.evict(&needed);
        requests
    }

    /// Drops the fetches of shards that are no longer queued. The next shard that needs the table fetches it from the
    /// start.
    pub(super) fn retain_fetches(&mut self, is_queued: impl Fn(Lease) -> bool) {
        self.fetches.retain(|fetch| is_queued(fetch.lease));
    }

    /// Gives a task its cached lookup tables. Returns the request for the first missing table, unless that table is
    /// already being fetched.
    fn supply(&mut self, task: &mut ShardTask) -> Option<WorkerEvent> {
        let spec = Arc::clone(&task.job.spec);
        let namespace = &spec.queue.namespace;
        for (name, lookup) in spec.lookups.iter().skip(task.lookups.len()) {
            if let Some(loaded) = self.find(namespace, lookup) {
                task.lookups.push(loaded);
                continue;
            }
            if self.fetches.iter().any(|fetch| fetch.namespace == *namespace && fetch.lookup.table == lookup.table) {
                return None;
            }
            // A lease has one fetch at a time. Any earlier fetch of this lease is obsolete, because its table has
            // arrived for another job.
            self.fetches.retain(|fetch| fetch.lease != task.lease);
            self.fetches.push(LookupFetch {
                lease: task.lease,
                namespace: namespace.clone(),
                name: name.clone(),
                lookup: lookup.clone(),
                start: task.lookups.iter().map(|loaded| loaded.lookup().table.bytes).sum(),
                bytes: BytesMut::new(),
                hasher: blake3::Hasher::new(),
            });
            return self.fetches.last().map(LookupFetch::request);
        }
        None
    }

    /// Returns a cached lookup table, with its index if another shard has built it. Otherwise reuses the bytes of the
    /// same file, if they were fetched for another join.
    fn find(&mut self, namespace: &Namespace, lookup: &JobLookup) -> Option<Arc<LoadedLookup>> {
        let same = self.kept.iter().position(|(owner, kept)| owner == namespace && kept.lookup() == lookup);
        let loaded = match same {
            Some(index) => self.kept.remove(index)?.1,
            None if self.is_embedded
                && let Some(loaded) = LoadedLookup::in_place(lookup) =>
            {
                Arc::new(loaded)
            }
            None if lookup.table.bytes == 0 => Arc::new(LoadedLookup::new(lookup.clone(), Bytes::new())),
            None => {
                let mut own = self.kept.iter().filter(|(owner, _)| owner == namespace).map(|(_, kept)| kept);
                let kept = own.find(|kept| kept.lookup().table.digest == lookup.table.digest)?;
                Arc::new(LoadedLookup::new(lookup.clone(), kept.bytes()?.clone()))
            }
        };
        self.kept.push_back((namespace.clone(), Arc::clone(&loaded)));
        Some(loaded)
    }

    /// Evicts the least recently used tables that do not fit beside the `needed` ones.
    fn evict(&mut self, needed: &Files) {
        let (mut files, mut bytes) = (needed.clone(), total(needed));
        for (newer, index) in (0..self.kept.len()).rev().enumerate() {
            let (owner, kept) = &self.kept[index];
            let (file, len) = file_of(owner, kept.lookup());
            let more = if files.contains_key(&file) { 0 } else { len };
            if Arc::strong_count(kept) > 1 || (newer < KEPT_MAX && bytes + more <= self.bytes_max) {
                files.insert(file, len);
                bytes += more;
            } else {
                self.kept.remove(index);
            }
        }
    }

    /// Appends a chunk to a lookup table that is being fetched. Returns the request for the next chunk, or the failure
    /// of the shard.
    pub(super) fn take(&mut self, lease: Lease, offset: u64, chunk: &[u8]) -> Option<WorkerEvent> {
        let index = self.fetches.iter().position(|fetch| fetch.lease == lease && fetch.offset() == offset)?;
        let fetch = &mut self.fetches[index];
        // Reserve the full size, because growing the buffer would briefly hold it in memory twice.
        fetch.bytes.reserve((fetch.lookup.table.bytes as usize).saturating_sub(fetch.bytes.len()));
        fetch.bytes.extend_from_slice(chunk);
        fetch.hasher.update(chunk);
        if !chunk.is_empty() && (fetch.bytes.len() as u64) < fetch.lookup.table.bytes {
            return Some(fetch.request());
        }
        let LookupFetch { namespace, name, lookup, bytes, hasher, .. } = self.fetches.swap_remove(index);
        let described = |problem: &str| match &lookup.table.path {
            Some(path) => format!("lookup {name:.100} ({path:.300}): {problem}; check the file and the master's mount"),
            None => format!("lookup {name:.100}: {problem}"),
        };
        if chunk.is_empty() {
            let reason = described(&format!("the master cannot read byte {}", bytes.len()));
            return Some(WorkerEvent::ShardFailed { lease, reason, code: None });
        }
        if hasher.finalize().to_hex().as_str() != lookup.table.digest {
            let reason = described("its content has changed since the job was planned");
            return Some(WorkerEvent::ShardFailed { lease, reason, code: Some(Code::TableChanged.into()) });
        }
        self.kept.push_back((namespace, Arc::new(LoadedLookup::new(lookup, bytes.freeze()))));
        None
    }
}
