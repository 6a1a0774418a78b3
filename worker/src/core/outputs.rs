//! Finished attempts, kept until the master acknowledges them.

use bytes::Bytes;
use quipu_calc::budget::Charge;
use quipu_calc::program::ProgramOutput;
use quipu_net::wire::{HeldShard, Lease, Payload, RunBytes, ShardOutput, WorkerEvent};
use std::collections::BTreeMap;

/// The total bytes of unacknowledged outputs above which no lease is accepted. A master that leases and never
/// acknowledges (because of a stuck disk, for example) must not fill this machine's memory. Normal operation needs far
/// less.
pub(super) const UNACKNOWLEDGED_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// A generous estimate of an output's overhead in bytes, so that many empty outputs count too.
const OUTPUT_OVERHEAD_BYTES: u64 = 1024;

#[derive(Debug)]
pub(super) struct Finished {
    pub first_row: u64,
    pub rows: u64,
    pub busy_us: u64,
    pub output: ShardOutput,
    /// The output's bytes, if they are not sent inline with the completion message.
    pub bytes: Bytes,
    /// The number of progress periods since the completion was sent.
    pub periods_unanswered: u32,
    /// The memory charge for the output's bytes, if the master still has to fetch them.
    _charge: Option<Charge>,
}

impl Finished {
    /// Creates a finished attempt. A payload of up to `inline_bytes_max` is sent inline with the completion.
    pub(super) fn new(
        first_row: u64,
        rows: u64,
        busy_us: u64,
        raw: ProgramOutput,
        run_bytes: RunBytes,
        inline_bytes_max: usize,
    ) -> Self {
        let (payload, bytes, charge) = if raw.bytes.len() <= inline_bytes_max {
            (Payload::Inline(raw.bytes), Bytes::new(), None)
        } else {
            let len = raw.bytes.len() as u64;
            (Payload::Ready { len, digest: *blake3::hash(&raw.bytes).as_bytes() }, raw.bytes, raw.charge)
        };
        let ProgramOutput { tier, rows: evaluated, failed, errors, rows_left, .. } = raw;
        let output = ShardOutput { tier, rows: evaluated, rows_left, failed, errors, payload, run_bytes };
        Self { first_row, rows, busy_us, output, bytes, periods_unanswered: 0, _charge: charge }
    }

    pub(super) fn completed(&self, lease: Lease) -> WorkerEvent {
        WorkerEvent::ShardCompleted { lease, busy_us: self.busy_us, output: self.output.clone() }
    }

    fn size(&self) -> u64 {
        let payload = match &self.output.payload {
            Payload::Inline(bytes) => bytes.len() as u64,
            Payload::Ready { len, .. } => *len,
        };
        let errors: usize = self.output.errors.iter().map(|error| size_of_val(error) + error.message.len()).sum();
        OUTPUT_OVERHEAD_BYTES + payload + errors as u64
    }
}

/// The unacknowledged outputs, and their total size in memory.
#[derive(Debug, Default)]
pub(super) struct Outputs {
    by_lease: BTreeMap<Lease, Finished>,
    bytes: u64,
}

impl Outputs {
    pub(super) fn keep(&mut self, lease: Lease, finished: Finished) {
        self.remove(&lease);
        self.bytes += finished.size();
        self.by_lease.insert(lease, finished);
    }

    pub(super) fn remove(&mut self, lease: &Lease) -> Option<Finished> {
        let finished = self.by_lease.remove(lease)?;
        self.bytes -= finished.size();
        Some(finished)
    }

    pub(super) fn retain(&mut self, which: impl Fn(&Lease) -> bool) {
        self.by_lease.retain(|lease, _| which(lease));
        self.bytes = self.by_lease.values().map(Finished::size).sum();
    }

    pub(super) fn get(&self, lease: &Lease) -> Option<&Finished> {
        self.by_lease.get(lease)
    }

    pub(super) fn get_mut(&mut self, lease: &Lease) -> Option<&mut Finished> {
        self.by_lease.get_mut(lease)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Lease, &mut Finished)> {
        self.by_lease.iter_mut()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_lease.is_empty()
    }

    /// Returns whether the worker should reject further leases.
    pub(super) fn is_over_limit(&self) -> bool {
        self.bytes >= UNACKNOWLEDGED_BYTES_MAX
    }

    pub(super) fn held(&self) -> impl Iterator<Item = HeldShard> + '_ {
        let held = |(&lease, finished): (&Lease, &Finished)| HeldShard {
            lease,
            first_row: finished.first_row,
            rows: finished.rows,
        };
        self.by_lease.iter().map(held)
    }
}
