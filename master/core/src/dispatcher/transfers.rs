//! Bulk transfers between master and workers: tables that workers pull, and outputs that the master pulls and stores.
//!
//! The bytes bypass the dispatcher's mailbox. [`super::DispatcherHandle`] routes requests and chunks here. The
//! dispatcher decides what may be read and which outputs are wanted, and is notified when a transfer ends. Tables are
//! read and outputs are written on blocking threads. Each pull is its own task, which ends when its last reference is
//! dropped.

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quipu_api::service::ServiceError;
use quipu_calc::table::dataset::ScannedInput;
use quipu_dataset::encode::count_arrow_rows;
use quipu_master_results::log::{ResultLog, StoredRows};
use quipu_master_store::ledger::StorageReservation;
use quipu_master_store::memory::{MemoryLedger, OutputReservation};
use quipu_master_store::record::OutputRecord;
use quipu_net::tasks;
use quipu_net::wire::{CHUNK_BYTES, CHUNKS_IN_FLIGHT, Lease, ShardOutput, WorkerCommand};
use quipu_scheduler::ResultDigest;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{AttemptId, Epoch, JobId, ShardId, WorkerId};
use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// The maximum size in bytes of a shard's output that a master pulls.
pub(super) const SHARD_OUTPUT_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The timeout for each chunk of an output. A stalled transfer would block other outputs that wait for its reserved
/// memory.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum interval between renewals of a lease whose output waits for memory.
const RENEWAL_PERIOD_MIN: Duration = Duration::from_millis(10);

pub trait WorkerConnection: Send + Sync + 'static {
    /// Sends a command. Never blocks; a command that can't be sent is lost with the connection, and its lease expires.
    fn send(&self, command: WorkerCommand);
    /// Passes the scan of an open job's table to a worker in this process, in order with the commands.
    fn share_scan(&self, _job: JobId, _scan: ScannedInput) {}
    /// Closes the connection. The close is reported like any other disconnect.
    fn close(&self);
    /// Returns whether the worker holds the cluster's secret, and so is fully trusted.
    fn holds_secret(&self) -> bool {
        true
    }
}

/// Reads a chunk of a shard's input, given its offset and maximum length. May block.
pub(super) type ReadInput = Arc<dyn Fn(u64, usize) -> io::Result<Vec<u8>> + Send + Sync>;

/// The worker's side of a transfer: its id, connection and lease.
#[derive(Clone)]
pub(super) struct TransferPeer {
    pub worker: WorkerId,
    pub link: Arc<dyn WorkerConnection>,
    pub lease: Lease,
}

pub(super) enum OutputDestination {
    /// The output goes into the shard's record, as a partial.
    Partial,
    /// The output goes into the shard's record, unchanged.
    Record,
    /// The output is discarded, because it contains a failed row that fails the whole job.
    Nowhere,
    /// The output goes into the job's result rows, using the reserved disk space.
    Rows(Arc<ResultLog>, StorageReservation),
}

impl OutputDestination {
    pub(super) fn blocks(&self) -> bool {
        matches!(self, Self::Rows(results, reservation) if results.is_on_disk() && reservation.is_charged())
    }

    pub(super) fn store(self, bytes: Bytes) -> Result<StoredOutput, ServiceError> {
        Ok(match self {
            Self::Partial => StoredOutput::in_record(OutputRecord::Partial(bytes)),
            Self::Record => StoredOutput::in_record(OutputRecord::Inline(bytes)),
            Self::Nowhere => StoredOutput::in_record(OutputRecord::None),
            Self::Rows(results, reservation) => {
                let hidden_rows = if results.hides_outputs() { count_arrow_rows(&bytes) } else { 0 };
                let (stored, record) = results.put(bytes, reservation)?;
                StoredOutput { rows: Some(stored), record, hidden_rows }
            }
        })
    }
}

#[derive(Debug)]
pub(super) struct StoredOutput {
    pub rows: Option<StoredRows>,
    pub record: OutputRecord,
    /// The number of rows in the output if the master will sort or limit them, and 0 otherwise.
    pub hidden_rows: u64,
}

impl StoredOutput {
    pub(super) fn in_record(record: OutputRecord) -> Self {
        Self { rows: None, record, hidden_rows: 0 }
    }

    /// Returns the digest of those parts of a shard's result that do not depend on its worker.
    pub(super) fn digest(&self, counts: &ShardOutput) -> ResultDigest {
        let mut hasher = blake3::Hasher::new();
        match (&self.record, &self.rows) {
            (OutputRecord::Partial(bytes) | OutputRecord::Run(bytes) | OutputRecord::Inline(bytes), _)
            | (_, Some(StoredRows::Memory(bytes))) => {
                hasher.update(blake3::hash(bytes).as_bytes());
            }
            (OutputRecord::Spooled { digest, .. } | OutputRecord::Filed { digest, .. }, _)
            | (_, Some(StoredRows::Spooled { digest, .. })) => {
                hasher.update(digest);
            }
            (OutputRecord::None, _) => {}
        }
        hasher.update(&counts.rows.to_le_bytes()).update(&counts.failed.to_le_bytes());
        hasher.update(&counts.rows_left.to_le_bytes());
        for error in &counts.errors {
            hasher.update(&error.row.to_le_bytes()).update(error.code.as_bytes());
        }
        *hasher.finalize().as_bytes()
    }
}

/// Why an output did not arrive.
#[derive(Debug)]
pub(super) enum TransferError {
    /// The worker does not have the output, or sent something else: its attempt has failed.
    Broken(String),
    /// The output can't be stored, so its job fails or waits for disk space.
    NotStored(ServiceError),
}

/// A request to fetch a shard's output from its worker.
pub(super) struct PullRequest {
    pub from: TransferPeer,
    /// The namespace of the output's job.
    pub namespace: Namespace,
    pub len: u64,
    pub digest: [u8; 32],
    pub destination: OutputDestination,
    /// The interval at which the lease is renewed while the pull waits for memory, and while bytes arrive.
    pub renew_every: Duration,
    /// The memory ledger that the output is charged to until it is stored.
    pub memory: Arc<MemoryLedger>,
}

struct Input {
    to: TransferPeer,
    read: ReadInput,
    /// The number of chunks being read. A worker may request at most `CHUNKS_IN_FLIGHT` at a time.
    reading: Arc<AtomicUsize>,
}

struct Pull {
    worker: WorkerId,
    /// A serial number that distinguishes this pull from an earlier one under the same lease.
    number: u64,
    /// The channel to the pull's task; `None` once more chunks have arrived than were requested.
    chunks: Option<mpsc::Sender<(u64, Bytes)>>,
}

#[derive(Default)]
struct OpenTransfers {
    inputs: BTreeMap<Lease, Input>,
    lookups: BTreeMap<Lease, Input>,
    pulls: BTreeMap<Lease, Pull>,
    last_pull: u64,
}

#[derive(Default)]
pub(crate) struct Transfers {
    inner: Mutex<OpenTransfers>,
}

impl Transfers {
    /// Lets a worker pull the input of an attempt. Call it before the lease is sent.
    pub(super) fn offer_input(&self, to: TransferPeer, read: ReadInput) {
        self.inner.lock().inputs.insert(to.lease, Input { to, read, reading: Arc::default() });
    }

    /// Lets a worker pull the lookup tables of an attempt's job.
    pub(super) fn offer_lookups(&self, to: TransferPeer, read: ReadInput) {
        self.inner.lock().lookups.insert(to.lease, Input { to, read, reading: Arc::default() });
    }

    /// Stops offering the input of an attempt that has ended. A transfer of its output continues, because the output
    /// may still be accepted.
    pub(super) fn end_input(&self, lease: &Lease) {
        let mut inner = self.inner.lock();
        inner.inputs.remove(lease);
        inner.lookups.remove(lease);
    }

    pub(super) fn end_job(&self, epoch: Epoch, job: JobId) {
        let lease = |shard, attempt| Lease { epoch, job, shard: ShardId(shard), attempt: AttemptId(attempt) };
        let (first, last) = (lease(0, 0), lease(u64::MAX, u64::MAX));
        let mut inner = self.inner.lock();
        let inputs: Vec<Lease> = inner.inputs.range(first..=last).map(|(lease, _)| *lease).collect();
        let pulls: Vec<Lease> = inner.pulls.range(first..=last).map(|(lease, _)| *lease).collect();
        inner.lookups.retain(|lease, _| !(first..=last).contains(lease));
        inputs.iter().for_each(|lease| drop(inner.inputs.remove(lease)));
        pulls.iter().for_each(|lease| drop(inner.pulls.remove(lease)));
    }

    pub(super) fn end_worker(&self, worker: WorkerId) {
        let mut inner = self.inner.lock();
        inner.inputs.retain(|_, input| input.to.worker != worker);
        inner.lookups.retain(|_, input| input.to.worker != worker);
        inner.pulls.retain(|_, pull| pull.worker != worker);
    }

    /// Reads a requested chunk of input on a blocking thread, and sends it from there. Returns false if the attempt has
    /// no input.
    pub(super) fn input_wanted(&self, worker: WorkerId, lease: Lease, offset: u64) -> bool {
        let deliver = move |bytes| WorkerCommand::DeliverInput { lease, offset, bytes };
        Self::send_chunk(self.inner.lock().inputs.get(&lease), worker, offset, deliver)
    }

    /// Like [`Self::input_wanted`], for a chunk of a lookup table.
    pub(super) fn lookup_wanted(&self, worker: WorkerId, lease: Lease, offset: u64) -> bool {
        let deliver = move |bytes| WorkerCommand::DeliverLookup { lease, offset, bytes };
        Self::send_chunk(self.inner.lock().lookups.get(&lease), worker, offset, deliver)
    }

    fn send_chunk(
        input: Option<&Input>,
        worker: WorkerId,
        offset: u64,
        deliver: impl FnOnce(Bytes) -> WorkerCommand + Send + 'static,
    ) -> bool {
        let (lease, link, read, reading) = match input {
            Some(input) if input.to.worker == worker => {
                (input.to.lease, Arc::clone(&input.to.link), Arc::clone(&input.read), Arc::clone(&input.reading))
            }
            _ => return false,
        };
        if reading.fetch_add(1, Ordering::Relaxed) >= CHUNKS_IN_FLIGHT {
            // Drop the excess request, to avoid needless disk reads. The chunks requested earlier are still on their
            // way.
            reading.fetch_sub(1, Ordering::Relaxed);
            return true;
        }
        tasks::spawn_blocking(move || {
            let bytes = read(offset, CHUNK_BYTES).unwrap_or_else(|error| {
                tracing::error!(job_id = %lease.job, shard_id = %lease.shard, error = %error, "read a table for a worker");
                Vec::new()
            });
            // Decrement before sending, because the worker requests the next chunk as soon as this one arrives.
            reading.fetch_sub(1, Ordering::Relaxed);
            link.send(deliver(bytes.into()));
        });
        true
    }

    /// Passes a chunk of output to the transfer that requested it, or drops the chunk if there is no such transfer.
    pub(super) fn output_delivered(&self, worker: WorkerId, lease: Lease, offset: u64, bytes: Bytes) {
        let mut inner = self.inner.lock();
        if let Some(pull) = inner.pulls.get_mut(&lease)
            && pull.worker == worker
            && let Some(chunks) = &pull.chunks
            && chunks.try_send((offset, bytes)).is_err()
        {
            pull.chunks = None;
        }
    }

    /// Stores an output that arrived inline with its completion. `done` is called on a blocking thread.
    pub(super) fn store(
        destination: OutputDestination,
        bytes: Bytes,
        done: impl FnOnce(Result<StoredOutput, TransferError>) + Send + 'static,
    ) {
        tasks::spawn_blocking(move || done(destination.store(bytes).map_err(TransferError::NotStored)));
    }

    /// Pulls an output and stores it, unless a pull is already running. Calls `renew` while bytes arrive, and `done` at
    /// the end unless the job or the connection has ended first.
    pub(super) fn pull(
        self: &Arc<Self>,
        request: PullRequest,
        renew: impl Fn() + Send + Sync + 'static,
        done: impl FnOnce(Result<StoredOutput, TransferError>) + Send + 'static,
    ) {
        let (sender, chunks) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let PullRequest { from, namespace, len, digest, destination, renew_every, memory } = request;
        let number = {
            let mut inner = self.inner.lock();
            if inner.pulls.get(&from.lease).is_some_and(|pull| pull.worker == from.worker) {
                return;
            }
            inner.last_pull += 1;
            let number = inner.last_pull;
            inner.pulls.insert(from.lease, Pull { worker: from.worker, number, chunks: Some(sender) });
            number
        };
        // Hold only a weak reference: dropping `Transfers` then drops the chunk sender, which ends this task.
        let transfers = Arc::downgrade(self);
        tasks::spawn(async move {
            let lease = from.lease;
            let is_wanted =
                |transfers: &OpenTransfers| transfers.pulls.get(&lease).is_some_and(|pull| pull.number == number);
            let mut reservation = pin!(memory.output(&namespace, len));
            let reservation: OutputReservation = loop {
                match timeout(renew_every.max(RENEWAL_PERIOD_MIN), &mut reservation).await {
                    Ok(reservation) => break reservation,
                    Err(_) => match transfers.upgrade() {
                        Some(transfers) if is_wanted(&transfers.inner.lock()) => renew(),
                        _ => return,
                    },
                }
            };
            let received = receive(&from, len, chunks, renew_every, renew).await;
            let Some(transfers) = transfers.upgrade() else { return };
            {
                let mut inner = transfers.inner.lock();
                if !is_wanted(&inner) {
                    return;
                }
                inner.pulls.remove(&lease);
            }
            let store = move || {
                let _reservation = reservation;
                done(received.and_then(|bytes| {
                    if *blake3::hash(&bytes).as_bytes() != digest {
                        let reason = "the output does not have the digest that was announced";
                        return Err(TransferError::Broken(reason.into()));
                    }
                    destination.store(bytes).map_err(TransferError::NotStored)
                }));
            };
            tasks::spawn_blocking(store);
        });
    }
}

/// Requests chunks, a few at once, until the output is complete.
async fn receive(
    from: &TransferPeer,
    len: u64,
    mut chunks: mpsc::Receiver<(u64, Bytes)>,
    renew_every: Duration,
    renew: impl Fn(),
) -> Result<Bytes, TransferError> {
    let broken = |reason: String| Err(TransferError::Broken(reason));
    let (mut bytes, mut asked) = (BytesMut::with_capacity(len as usize), 0);
    let mut renewed_at = Instant::now();
    while (bytes.len() as u64) < len {
        let bound = (bytes.len() + CHUNKS_IN_FLIGHT * CHUNK_BYTES) as u64;
        while asked < len && asked < bound {
            from.link.send(WorkerCommand::FetchOutput { lease: from.lease, offset: asked });
            asked += CHUNK_BYTES as u64;
        }
        let (offset, chunk) = match timeout(CHUNK_TIMEOUT, chunks.recv()).await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => return broken("more chunks arrived than were requested".into()),
            Err(_) => return broken(format!("no data arrived for {} s", CHUNK_TIMEOUT.as_secs())),
        };
        let expected = bytes.len() as u64;
        if offset != expected || chunk.is_empty() || expected + chunk.len() as u64 > len {
            return broken(format!("chunk at {offset} of {} bytes where {expected} was expected", chunk.len()));
        }
        bytes.extend_from_slice(&chunk);
        if renewed_at.elapsed() >= renew_every {
            renewed_at = Instant::now();
            renew();
        }
    }
    Ok(bytes.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Condvar;
    use tokio::sync::oneshot;

    const CHUNK: u64 = CHUNK_BYTES as u64;

    struct Sent(mpsc::UnboundedSender<WorkerCommand>);

    impl WorkerConnection for Sent {
        fn send(&self, command: WorkerCommand) {
            // The test may have ended and no longer listen.
            let _ = self.0.send(command);
        }

        fn close(&self) {}
    }

    fn lease(job: u64) -> Lease {
        Lease { epoch: Epoch(1), job: JobId(job), shard: ShardId(0), attempt: AttemptId(0) }
    }

    fn peer(job: u64) -> (TransferPeer, mpsc::UnboundedReceiver<WorkerCommand>) {
        let (sender, sent) = mpsc::unbounded_channel();
        (TransferPeer { worker: WorkerId(1), link: Arc::new(Sent(sender)), lease: lease(job) }, sent)
    }

    type Done = oneshot::Receiver<Result<StoredOutput, TransferError>>;

    /// Starts a pull of `bytes`. Returns a receiver for its outcome, and a counter of the lease's renewals.
    fn pull(transfers: &Arc<Transfers>, from: &TransferPeer, bytes: &[u8]) -> (Done, Arc<AtomicUsize>) {
        pull_within(&Arc::default(), transfers, from, bytes)
    }

    fn pull_within(
        memory: &Arc<MemoryLedger>,
        transfers: &Arc<Transfers>,
        from: &TransferPeer,
        bytes: &[u8],
    ) -> (Done, Arc<AtomicUsize>) {
        let (sender, done) = oneshot::channel();
        let renewed = Arc::new(AtomicUsize::new(0));
        let renewals = Arc::clone(&renewed);
        let request = PullRequest {
            from: from.clone(),
            len: bytes.len() as u64,
            digest: *blake3::hash(bytes).as_bytes(),
            destination: OutputDestination::Partial,
            renew_every: Duration::ZERO,
            namespace: Namespace::default(),
            memory: Arc::clone(memory),
        };
        let renew = move || {
            renewals.fetch_add(1, Ordering::Relaxed);
        };
        transfers.pull(request, renew, move |result| drop(sender.send(result)));
        (done, renewed)
    }

    async fn asked(sent: &mut mpsc::UnboundedReceiver<WorkerCommand>) -> u64 {
        match sent.recv().await {
            Some(WorkerCommand::FetchOutput { offset, .. }) => offset,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn output_transfer_keeps_two_chunks_in_flight() {
        let bytes = vec![7; CHUNK_BYTES * 3 + 1];
        let (transfers, (from, mut sent)) = (Arc::new(Transfers::default()), peer(1));
        let (done, renewed) = pull(&transfers, &from, &bytes);
        assert_eq!([asked(&mut sent).await, asked(&mut sent).await], [0, CHUNK]);
        let (mut again, _) = pull(&transfers, &from, &bytes);
        assert!(again.try_recv().is_err() && sent.try_recv().is_err(), "a repeated announcement requests no chunk");
        for (number, chunk) in bytes.chunks(CHUNK_BYTES).enumerate() {
            let offset = number as u64 * CHUNK;
            transfers.output_delivered(WorkerId(2), from.lease, offset, Bytes::from_static(b"wrong worker"));
            transfers.output_delivered(from.worker, from.lease, offset, chunk.to_vec().into());
            if number < 2 {
                assert_eq!(asked(&mut sent).await, offset + 2 * CHUNK);
            }
        }
        let stored = done.await.expect("an end").expect("whole");
        assert_eq!(stored.record, OutputRecord::Partial(bytes.into()));
        assert_eq!(renewed.load(Ordering::Relaxed), 4, "each chunk renews the lease");
        assert!(transfers.inner.lock().pulls.is_empty());
    }

    #[tokio::test]
    async fn lease_is_renewed_while_an_output_transfer_waits_for_memory() {
        let memory = Arc::new(MemoryLedger::new([0, CHUNK, 0]));
        let transfers = Arc::new(Transfers::default());
        let ((first, mut first_sent), (second, mut second_sent)) = (peer(1), peer(2));
        let bytes = vec![7; CHUNK_BYTES];
        let (first_done, _) = pull_within(&memory, &transfers, &first, &bytes);
        asked(&mut first_sent).await;
        let (second_done, renewed) = pull_within(&memory, &transfers, &second, &bytes);
        while renewed.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        assert!(second_sent.try_recv().is_err(), "no output is fetched before its memory is reserved");
        transfers.output_delivered(first.worker, first.lease, 0, bytes.clone().into());
        assert!(matches!(first_done.await, Ok(Ok(_))));
        assert_eq!(asked(&mut second_sent).await, 0);
        transfers.output_delivered(second.worker, second.lease, 0, bytes.into());
        assert!(matches!(second_done.await, Ok(Ok(_))));
    }

    #[tokio::test]
    async fn output_transfer_fails_on_corrupt_data() {
        for wrong in [&b"abd"[..], b"", b"abcd"] {
            let (transfers, (from, mut sent)) = (Arc::new(Transfers::default()), peer(1));
            let (done, _) = pull(&transfers, &from, b"abc");
            asked(&mut sent).await;
            transfers.output_delivered(from.worker, from.lease, 0, Bytes::from_static(wrong));
            assert!(matches!(done.await, Ok(Err(TransferError::Broken(_)))), "{wrong:?}");
        }
    }

    #[tokio::test]
    async fn output_transfer_fails_on_unrequested_chunks() {
        let bytes = vec![7; CHUNK_BYTES * 9];
        let (transfers, (from, _sent)) = (Arc::new(Transfers::default()), peer(1));
        let (done, _) = pull(&transfers, &from, &bytes);
        // The test has not yielded, so the pull's task has received none of these chunks.
        for number in 0..=CHUNKS_IN_FLIGHT as u64 {
            transfers.output_delivered(from.worker, from.lease, number * CHUNK, vec![7; CHUNK_BYTES].into());
        }
        assert!(matches!(done.await, Ok(Err(TransferError::Broken(_)))));
    }

    #[tokio::test]
    async fn output_transfer_stops_when_its_job_worker_or_dispatcher_ends() {
        for end in 0..3 {
            let (transfers, (from, mut sent)) = (Arc::new(Transfers::default()), peer(1));
            let (other, mut others) = peer(2);
            let other = TransferPeer { worker: WorkerId(2), ..other };
            for to in [&from, &other] {
                transfers.offer_input(to.clone(), Arc::new(|_, _| Ok(vec![1])));
            }
            let ((done, _), (mut kept, _)) = (pull(&transfers, &from, b"abc"), pull(&transfers, &other, b"abc"));
            asked(&mut sent).await;
            asked(&mut others).await;
            match end {
                0 => transfers.end_job(Epoch(1), JobId(1)),
                1 => transfers.end_worker(WorkerId(1)),
                _ => drop(transfers),
            }
            assert!(done.await.is_err(), "the ended pull reports no outcome");
            if end < 2 {
                assert!(
                    matches!(kept.try_recv(), Err(oneshot::error::TryRecvError::Empty)),
                    "the other pull continues"
                );
            }
        }
    }

    #[tokio::test]
    async fn blocked_input_read_does_not_delay_other_transfers() {
        let gate = Arc::new((Mutex::new(false), Condvar::new()));
        let (transfers, (slow, mut to_slow), (quick, mut to_quick)) = (Transfers::default(), peer(1), peer(2));
        let theirs = Arc::clone(&gate);
        let read: ReadInput = Arc::new(move |offset, _| {
            let (open, changed) = &*theirs;
            changed.wait_while(&mut open.lock(), |open| !*open);
            Ok(vec![offset as u8])
        });
        transfers.offer_input(slow.clone(), read);
        transfers.offer_input(quick.clone(), Arc::new(|offset, len| Ok(vec![offset as u8; len.min(3)])));
        assert!(transfers.input_wanted(slow.worker, slow.lease, 1));
        assert!(transfers.input_wanted(quick.worker, quick.lease, 2));
        match to_quick.recv().await {
            Some(WorkerCommand::DeliverInput { offset: 2, bytes, .. }) => assert_eq!(bytes, [2; 3][..]),
            other => panic!("{other:?}"),
        }
        assert!(to_slow.try_recv().is_err(), "the slow read is still blocked");
        *gate.0.lock() = true;
        gate.1.notify_all();
        assert!(matches!(to_slow.recv().await, Some(WorkerCommand::DeliverInput { offset: 1, .. })));
        transfers.end_input(&quick.lease);
        assert!(!transfers.input_wanted(quick.worker, quick.lease, 2));
        assert!(!transfers.input_wanted(WorkerId(9), slow.lease, 2), "wrong worker");
    }
}
