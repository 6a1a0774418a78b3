//! The tables of lookups: fetched from the master under the lease of a shard that waits for them, and kept by their digests
//! for later shards and later jobs of the same namespace.

use crate::task::ShardTask;
use bytes::{Bytes, BytesMut};
use quipu_calc::lookup::LoadedLookup;
use quipu_net::wire::{Lease, WorkerEvent};
use quipu_spec::access::Namespace;
use quipu_spec::error::Code;
use quipu_spec::lookup::JobLookup;
use std::collections::VecDeque;
use std::sync::Arc;

/// Tables that are kept at most, however small they are.
const KEPT_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct LookupCache {
    /// The one that was used last comes last.
    kept: VecDeque<(Namespace, Arc<LoadedLookup>)>,
    fetches: Vec<LookupFetch>,
}

#[derive(Debug)]
struct LookupFetch {
    lease: Lease,
    namespace: Namespace,
    lookup: JobLookup,
    /// Where the table begins among those of its job.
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

impl LookupCache {
    /// Forgets the fetches of shards that wait no longer; the next shard that needs the table begins again.
    pub(super) fn retain_fetches(&mut self, is_queued: impl Fn(Lease) -> bool) {
        self.fetches.retain(|fetch| is_queued(fetch.lease));
    }

    /// Gives a task those of its tables that are here. Returns the request for the next one, unless that is on its way.
    pub(super) fn supply(&mut self, task: &mut ShardTask) -> Option<WorkerEvent> {
        let spec = Arc::clone(&task.job.spec);
        let namespace = &spec.queue.namespace;
        for lookup in spec.lookups.values().skip(task.lookups.len()) {
            if let Some(loaded) = self.find(namespace, lookup) {
                task.lookups.push(loaded);
                self.evict(task.job.lookup_bytes_max());
                continue;
            }
            if self.fetches.iter().any(|fetch| fetch.namespace == *namespace && fetch.lookup.table == lookup.table) {
                return None;
            }
            // A lease has one fetch at a time: the table of an earlier one came for another job meanwhile.
            self.fetches.retain(|fetch| fetch.lease != task.lease);
            self.fetches.push(LookupFetch {
                lease: task.lease,
                namespace: namespace.clone(),
                lookup: lookup.clone(),
                start: task.lookups.iter().map(|loaded| loaded.lookup().table.bytes).sum(),
                bytes: BytesMut::new(),
                hasher: blake3::Hasher::new(),
            });
            return self.fetches.last().map(LookupFetch::request);
        }
        None
    }

    /// The lookup with its index if another shard has made that, or with bytes that came for another join.
    fn find(&mut self, namespace: &Namespace, lookup: &JobLookup) -> Option<Arc<LoadedLookup>> {
        let same = self.kept.iter().position(|(owner, kept)| owner == namespace && kept.lookup() == lookup);
        let loaded = match same {
            Some(place) => self.kept.remove(place)?.1,
            None if lookup.table.bytes == 0 => Arc::new(LoadedLookup::new(lookup.clone(), Bytes::new())),
            None => {
                let mut own = self.kept.iter().filter(|(owner, _)| owner == namespace).map(|(_, kept)| kept);
                let kept = own.find(|kept| kept.lookup().table.digest == lookup.table.digest)?;
                Arc::new(LoadedLookup::new(lookup.clone(), kept.bytes().clone()))
            }
        };
        self.kept.push_back((namespace.clone(), Arc::clone(&loaded)));
        Some(loaded)
    }

    /// Keeps what one job may have: `bytes_max` of files, and as much of indexes. Tables that shards hold stay too.
    fn evict(&mut self, bytes_max: u64) {
        let mut bytes: u64 = self.kept.iter().map(|(_, kept)| kept.memory_bytes()).sum();
        let mut count = self.kept.len();
        self.kept.retain(|(_, kept)| {
            let stays = (bytes <= 2 * bytes_max && count <= KEPT_MAX) || Arc::strong_count(kept) > 1;
            if !stays {
                (bytes, count) = (bytes.saturating_sub(kept.memory_bytes()), count - 1);
            }
            stays
        });
    }

    /// Takes a chunk. Returns the next request, or the failure of the shard.
    pub(super) fn take(&mut self, lease: Lease, offset: u64, chunk: &[u8]) -> Option<WorkerEvent> {
        let place = self.fetches.iter().position(|fetch| fetch.lease == lease && fetch.offset() == offset)?;
        let fetch = &mut self.fetches[place];
        fetch.bytes.extend_from_slice(chunk);
        fetch.hasher.update(chunk);
        if !chunk.is_empty() && (fetch.bytes.len() as u64) < fetch.lookup.table.bytes {
            return Some(fetch.request());
        }
        let LookupFetch { namespace, lookup, bytes, hasher, .. } = self.fetches.swap_remove(place);
        if chunk.is_empty() {
            let reason = format!("the table of a lookup did not arrive from byte {} on", bytes.len());
            return Some(WorkerEvent::ShardFailed { lease, reason, code: None });
        }
        if hasher.finalize().to_hex().as_str() != lookup.table.digest {
            let reason = "the table of a lookup does not have the digest that its job names".into();
            return Some(WorkerEvent::ShardFailed { lease, reason, code: Some(Code::TableChanged.into()) });
        }
        self.kept.push_back((namespace, Arc::new(LoadedLookup::new(lookup, bytes.freeze()))));
        None
    }
}
