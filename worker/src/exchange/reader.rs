//! Reads each run that a shard needs from the first source that has it: this worker, the worker that holds the run, the
//! output's storage, or a relay through the master.

use super::RunExchange;
use crate::sink;
use crate::task::{AttemptFailure, ShardTask};
use bytes::Bytes;
use quipu_calc::memory::RunMemory;
use quipu_calc::program::RunError;
use quipu_calc::reduce::{ReduceError, RunIndex};
use quipu_dataset::SharedStorage;
use quipu_net::wire::{FETCHES_PER_SLOT, RunAnswer, RunBytes, RunPart, RunSource};
use quipu_spec::dataset::ByteRanges;
use quipu_spec::error::Code;
use quipu_spec::ids::NodeId;
use quipu_spec::stage::Stage;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, io};

/// The maximum bytes of cached run indexes per stage. Further indexes are read on each use.
const INDEX_BYTES_MAX: usize = 64 << 20;
/// How often a waiting attempt checks whether it is cancelled, or asks the master again.
const POLL_PERIOD: Duration = Duration::from_millis(50);
/// A run is lost if the master cannot get a chunk of it in this time.
const RELAY_TIMEOUT: Duration = Duration::from_secs(10);

/// A function that reads the needed bytes of a run. Its first argument is the run's position in the list of sources.
type SelectBytes<'a> = &'a (dyn Fn(usize, &RunIndex, &dyn ByteRanges) -> Result<Bytes, ReduceError> + Sync);

/// What an attempt needs to read and write runs.
#[derive(Clone, Copy)]
pub(crate) struct RunReader<'a> {
    pub task: &'a ShardTask,
    pub exchange: &'a RunExchange,
    pub storage: &'a SharedStorage,
    pub memory: &'a RunMemory,
}

impl<'a> RunReader<'a> {
    /// Returns the runs of a stage that the shard reads, in the order of their first rows.
    pub(crate) fn runs_of(&self, stage: Stage) -> &'a [RunSource] {
        let all = &self.task.runs.runs;
        &all[all.partition_point(|source| source.stage < stage)..all.partition_point(|source| source.stage <= stage)]
    }

    pub(crate) fn is_local(&self, source: &RunSource) -> bool {
        self.exchange.store.has(&self.task.job.spec.queue.namespace, self.task.lease.job.owner(), &source.run)
    }

    /// Passes the selected bytes of each source to `consume`, in order. Meanwhile, other threads prefetch the next
    /// remote sources.
    pub(crate) fn read_all<T>(
        &self,
        sources: &[RunSource],
        select: SelectBytes<'_>,
        consume: impl FnOnce(&mut dyn Iterator<Item = Result<Bytes, AttemptFailure>>) -> T,
    ) -> T {
        let remote = &Vec::from_iter((0..sources.len()).filter(|position| !self.is_local(&sources[*position])));
        let read = &|position: usize| self.read(&sources[position], position, select);
        std::thread::scope(|scope| {
            let start_fetcher = |first: usize| {
                let (sender, fetched) = sync_channel(0);
                let mut own = remote[first..].iter().step_by(FETCHES_PER_SLOT);
                let fetch: Box<dyn FnOnce() -> bool + Send> =
                    Box::new(move || own.all(|position| sender.send(read(*position)).is_ok()));
                scope.spawn(fetch);
                fetched
            };
            let fetchers = Vec::from_iter((0..remote.len().min(FETCHES_PER_SLOT)).map(start_fetcher));
            // A fetcher thread ends early only if it panics, and the scope then propagates that panic.
            consume(&mut (0..sources.len()).map(|position| match remote.binary_search(&position) {
                Ok(number) => {
                    fetchers[number % FETCHES_PER_SLOT].recv().unwrap_or_else(|_| Err(RunError::Cancelled.into()))
                }
                Err(_) => read(position),
            }))
        })
    }

    fn read(&self, source: &RunSource, position: usize, select: SelectBytes<'_>) -> Result<Bytes, AttemptFailure> {
        self.task.control.check().map_err(RunError::from)?;
        let run = OpenRun { reader: *self, source, stored: OnceLock::new(), failure: OnceLock::new() };
        self.index_of(&run).and_then(|index| select(position, &index, &run)).map_err(|_| {
            run.failure.into_inner().unwrap_or_else(|| {
                self.exchange.store.remove(self.task.lease.job.owner(), &source.run);
                AttemptFailure::lost(source)
            })
        })
    }

    fn index_of(&self, run: &OpenRun<'_>) -> Result<Arc<RunIndex>, ReduceError> {
        let (cache, id) = (&self.task.job.run_indexes, run.source.run);
        if let Some(index) = cache.lock().0.get(&id.checksum) {
            return Ok(Arc::clone(index));
        }
        let index = Arc::new(RunIndex::read(run, &id)?);
        let (indexes, cached_bytes) = &mut *cache.lock();
        if *cached_bytes < INDEX_BYTES_MAX && indexes.insert(id.checksum, Arc::clone(&index)).is_none() {
            *cached_bytes += index.memory_bytes();
        }
        Ok(index)
    }
}

struct OpenRun<'a> {
    reader: RunReader<'a>,
    source: &'a RunSource,
    /// The run's copy in the output's storage, opened on first use.
    stored: OnceLock<Option<Arc<dyn ByteRanges>>>,
    /// The reason why fetching the run's bytes failed. An error without such a reason means that the run is damaged.
    failure: OnceLock<AttemptFailure>,
}

impl fmt::Debug for OpenRun<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt(f)
    }
}

impl ByteRanges for OpenRun<'_> {
    fn bytes(&self) -> u64 {
        self.source.run.bytes
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let part = RunPart { run: self.source.run, offset, len: len as u64 };
        self.fetch(part).map_err(|failure| io::Error::other(self.failure.get_or_init(|| failure).reason.clone()))
    }
}

impl OpenRun<'_> {
    fn fetch(&self, part: RunPart) -> Result<Vec<u8>, AttemptFailure> {
        let RunReader { task, exchange, storage, memory } = self.reader;
        if part.len == 0 {
            return Ok(Vec::new());
        }
        if part.len > memory.budget().max() {
            let reason = format!("a shard reads {} bytes at once; raise worker.memory_bytes_max", part.len);
            return Err(AttemptFailure::new(reason, Some(Code::WorkerMemory)));
        }
        let local = exchange.store.read(&task.job.spec.queue.namespace, task.lease.job.owner(), part);
        let fetched = if local.is_some() { 0 } else { part.len };
        task.run_bytes.add(RunBytes { read: part.len, fetched, ..RunBytes::default() });
        if let Some(bytes) = local {
            return Ok(bytes);
        }
        let mut holder = self.source.holder.and_then(|holder| task.runs.holders.get(holder as usize));
        if let Some(access) = holder.and_then(|holder| holder.access.as_ref()) {
            match self.wait(&exchange.ask_peer(access, part), None)? {
                RunAnswer::Found(bytes) => return Ok(bytes.into()),
                RunAnswer::Missing => holder = None,
                RunAnswer::Refused | RunAnswer::Unreachable => {}
            }
        }
        let open = || {
            if self.source.stage != Stage::Rows {
                return None;
            }
            let sink = task.job.sink.get()?;
            sink::open(sink, storage, &sink::run_path(sink, &part.run)).ok()
        };
        if let Some(Ok(bytes)) =
            self.stored.get_or_init(open).as_ref().map(|file| file.read(part.offset, part.len as usize))
        {
            return Ok(bytes);
        }
        let (holder, mut bytes) = (holder.ok_or_else(|| AttemptFailure::lost(self.source))?, Vec::new());
        for chunk in part.chunks() {
            bytes.extend_from_slice(&self.relay(&holder.node, chunk)?);
        }
        Ok(bytes)
    }

    fn relay(&self, holder: &NodeId, chunk: RunPart) -> Result<Bytes, AttemptFailure> {
        let deadline = Instant::now() + RELAY_TIMEOUT;
        loop {
            match self.wait(&self.reader.exchange.ask_master(self.reader.task.lease, holder, chunk), Some(deadline))? {
                RunAnswer::Found(bytes) => return Ok(bytes),
                RunAnswer::Unreachable if Instant::now() < deadline => std::thread::sleep(POLL_PERIOD),
                RunAnswer::Missing | RunAnswer::Unreachable => return Err(AttemptFailure::lost(self.source)),
                RunAnswer::Refused => {
                    return Err(AttemptFailure::new("its lease ended while it read a run".into(), None));
                }
            }
        }
    }

    fn wait(&self, answer: &Receiver<RunAnswer>, deadline: Option<Instant>) -> Result<RunAnswer, RunError> {
        while deadline.is_none_or(|deadline| Instant::now() < deadline) {
            self.reader.task.control.check()?;
            match answer.recv_timeout(POLL_PERIOD) {
                Err(RecvTimeoutError::Timeout) => {}
                answer => return Ok(answer.unwrap_or(RunAnswer::Refused)),
            }
        }
        Ok(RunAnswer::Unreachable)
    }
}
