//! Sends leases to workers, with the data that a worker needs for them.

use super::Context;
use super::peers::Peers;
use super::spans::JobSpans;
use super::transfers::{TransferPeer, Transfers};
use bytes::Bytes;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::table::dataset::ScannedInput;
use quipu_master_input::dataset::RowIndex;
use quipu_master_input::table_index::{PulledShard, TableLocation};
use quipu_master_jobs::attempts::{AttemptPhase, NewAttempt};
use quipu_master_jobs::entry::JobEntry;
use quipu_master_stages::graph::{StageGraph, bytes_of};
use quipu_master_stages::holders::RunHolders;
use quipu_master_stages::outputs::AbortStage;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::wire::{FileRange, Lease, OutputProof, RunSources, ShardInput, WorkerCommand};
use quipu_scheduler::RowRange;
use quipu_scheduler::storage::StorageChecks;
use quipu_spec::ids::{JobId, NodeId, WorkerId};
use quipu_spec::job::JobKind;
use quipu_spec::stage::{Stage, WindowStep};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

/// The parts of the dispatcher's state that granting a lease needs.
pub(super) struct Leasing<'a> {
    pub ctx: &'a Context,
    pub stages: &'a mut BTreeMap<JobId, StageGraph>,
    pub holders: &'a mut RunHolders,
    pub peers: &'a mut Peers,
    pub spans: &'a mut JobSpans,
    pub storage: &'a StorageChecks,
    pub transfers: &'a Transfers,
}

impl Leasing<'_> {
    /// Sends a shard's lease to a worker. A returned error is a failure of the job, not of the worker.
    pub(super) fn lease(
        &mut self,
        entry: &JobEntry,
        worker: WorkerId,
        lease: Lease,
        range: RowRange,
        speculative: bool,
    ) -> Result<(), ServiceError> {
        let RowRange { first_row, rows } = range;
        let Some(node) = self.peers.hello(worker).map(|hello| hello.node_id.clone()) else { return Ok(()) };
        let no_input = || ServiceError::new(Code::NoInput, format!("rows {first_row}.. have no known input"));
        let input = self.input_of(entry, lease.job, range, &node).ok_or_else(no_input)?;
        let mut runs = RunSources::default();
        if let Some(graph) = self.stages.get(&entry.id) {
            let ranges = if let ShardInput::Groups(ranges) = &input { &ranges[..] } else { &[] };
            runs =
                graph.sources(Stage::from_id(lease.job).unwrap_or(Stage::Rows), range, ranges).ok_or_else(no_input)?;
            self.holders.issue_tickets(&mut runs, worker, &entry.admitted.spec.queue.namespace, entry.id);
        }
        if speculative {
            tracing::debug!(job_id = %lease.job, shard_id = %lease.shard, attempt = %lease.attempt, worker_id = %worker, "speculative attempt");
        } else {
            tracing::debug!(job_id = %lease.job, shard_id = %lease.shard, attempt = %lease.attempt, worker_id = %worker, first_row, rows, "shard leased");
        }
        if self.peers.open_job(worker, lease.job) {
            let (spec, traceparent) = (Arc::clone(&entry.admitted.lean_spec), entry.traceparent.clone());
            let (limits, is_recheck) = (self.ctx.args.formula_limits.clone(), entry.recheck.is_some());
            self.peers.send(worker, WorkerCommand::OpenJob { job: lease.job, spec, limits, traceparent, is_recheck });
            if let (Some(scan), Some(order), Some(peer)) = (&entry.scan, entry.block_order(), self.peers.get(worker)) {
                peer.link.share_scan(lease.job, ScannedInput { scan: Arc::clone(&scan.text), order });
            }
            if let Some(mut sink) = entry.admitted.spec.sink.clone() {
                if !entry.admitted.workers_merge() {
                    // Workers start a new file after this many rows: the requested count, as rounded by the job's plan.
                    sink.file_rows = Some(entry.admitted.plan.granule);
                }
                self.peers.send(worker, WorkerCommand::WriteFiles { job: lease.job, sink: Box::new(sink) });
            }
            if let Some(start) = entry.recorded().start.clone() {
                self.peers.send(worker, WorkerCommand::BeginPass { job: lease.job, start });
            }
        }
        let deadline_ms = entry.admitted.spec.deadline_ms.map(|ms| ms.saturating_sub(entry.age_ms()));
        let span = self.spans.lease(lease, &node, first_row, rows, speculative);
        let trace = span.as_ref().and_then(|span| span.context());
        self.offer_input(entry, worker, lease, range);
        self.offer_lookups(entry, worker, lease);
        let proof = self.proof_of(lease.job, worker);
        self.peers
            .send(worker, WorkerCommand::LeaseShard { lease, first_row, rows, input, runs, deadline_ms, trace, proof });
        let phase = AttemptPhase::Offered { since: Instant::now() };
        let now_ms = unix_ms();
        self.ctx.attempts().begin(NewAttempt {
            lease,
            worker,
            node,
            first_row,
            rows,
            speculative,
            now_ms,
            phase,
            span,
        });
        Ok(())
    }

    /// Sends the lease for an abort stage, which removes a job's uncommitted files. The job may already have ended.
    pub(super) fn lease_abort(&mut self, abort: AbortStage, worker: WorkerId, lease: Lease, speculative: bool) {
        let Some(node) = self.peers.hello(worker).map(|hello| hello.node_id.clone()) else { return };
        if self.peers.open_job(worker, lease.job) {
            let (job, spec, limits) = (lease.job, abort.spec, self.ctx.args.formula_limits.clone());
            self.peers.send(worker, WorkerCommand::OpenJob { job, spec, limits, traceparent: None, is_recheck: false });
            self.peers.send(worker, WorkerCommand::WriteFiles { job, sink: Box::new(abort.sink) });
        }
        let (first_row, rows, input, runs) = (0, 1, ShardInput::Generated, RunSources::default());
        let proof = self.proof_of(lease.job, worker);
        let command =
            WorkerCommand::LeaseShard { lease, first_row, rows, input, runs, deadline_ms: None, trace: None, proof };
        self.peers.send(worker, command);
        let (phase, now_ms, span) = (AttemptPhase::Offered { since: Instant::now() }, unix_ms(), None);
        self.ctx.attempts().begin(NewAttempt {
            lease,
            worker,
            node,
            first_row,
            rows,
            speculative,
            now_ms,
            phase,
            span,
        });
    }

    /// Lets a worker continue an attempt that was leased in an earlier epoch.
    pub(super) fn adopt(&mut self, worker: WorkerId, held: Lease, lease: Lease, range: RowRange) {
        let Some(node) = self.peers.hello(worker).map(|hello| hello.node_id.clone()) else { return };
        if let Some(entry) = self.ctx.job(lease.job) {
            self.offer_input(&entry, worker, lease, range);
        }
        let RowRange { first_row, rows } = range;
        let (speculative, phase, now_ms) = (false, AttemptPhase::Running, unix_ms());
        self.ctx.attempts().begin(NewAttempt {
            lease,
            worker,
            node,
            first_row,
            rows,
            speculative,
            now_ms,
            phase,
            span: None,
        });
        self.peers.send(worker, WorkerCommand::AdoptShard { held, lease });
    }

    fn proof_of(&self, id: JobId, worker: WorkerId) -> Option<Box<OutputProof>> {
        let mount = self.storage.mount_of(id, worker)?.clone();
        Some(Box::new(OutputProof {
            mount,
            mark: self.storage.mark_of(id, worker),
            nested_mounts: self.storage.nested_mounts(id),
        }))
    }

    fn offer_lookups(&self, entry: &JobEntry, worker: WorkerId, lease: Lease) {
        if !entry.admitted.spec.lookups.is_empty()
            && let Some(peer) = self.peers.get(worker)
        {
            let to = TransferPeer { worker, link: Arc::clone(&peer.link), lease };
            let files = Arc::clone(&entry.lookups);
            self.transfers.offer_lookups(to, Arc::new(move |offset, len| files.read(offset, len)));
        }
    }

    /// Returns the input of a shard. `id` identifies the job or one of its stages.
    fn input_of(&mut self, entry: &JobEntry, id: JobId, range: RowRange, node: &NodeId) -> Option<ShardInput> {
        let RowRange { first_row, rows } = range;
        if let Some(list) = self.list_of_stage(entry, id, range) {
            return Some(ShardInput::Pulled { len: list.len() as u64 });
        }
        match Stage::from_id(id) {
            Some(Stage::Index) => {
                let location = entry.index.as_ref()?.as_file()?.location();
                return file_range(location, bytes_of(range), [0; 2]).map(ShardInput::Unindexed);
            }
            Some(Stage::Merge) => {
                return self.stages.get_mut(&entry.id)?.key_ranges(range, node).map(ShardInput::Groups);
            }
            Some(Stage::Window(_, WindowStep::Scan)) => return Some(ShardInput::Generated),
            _ => {}
        }
        match &entry.admitted.spec.kind {
            JobKind::Eval { formulas } => {
                let first = usize::try_from(first_row).ok()?;
                let formulas = formulas.get(first..first + usize::try_from(rows).ok()?)?;
                Some(ShardInput::Formulas(formulas.to_vec()))
            }
            JobKind::Sweep { .. } | JobKind::Sample { .. } => Some(ShardInput::Generated),
            JobKind::Map { .. } if entry.scan.is_some() => Some(ShardInput::Generated),
            JobKind::Map { .. } => {
                let index = entry.index.as_ref()?;
                if self.opens_files(entry)
                    && let Some(index) = index.as_file()
                {
                    let [start, end] = index.range(first_row, rows)?;
                    let records_after = [start.records_after, end.records_after];
                    file_range(index.location(), start.offset..end.offset, records_after).map(ShardInput::File)
                } else {
                    let shard = pulled_shard(entry, id, range);
                    Some(ShardInput::Pulled { len: index.pulled_bytes(&shard)? })
                }
            }
        }
    }

    /// Returns the input list of a stage's shard: the files to commit, or the byte ranges of a dataset to index.
    fn list_of_stage(&self, entry: &JobEntry, id: JobId, units: RowRange) -> Option<Bytes> {
        let graph = self.stages.get(&entry.id)?;
        match (Stage::from_id(id)?, entry.index.as_deref()) {
            (Stage::Commit, _) => Some(graph.file_list().clone()),
            (Stage::Index, Some(RowIndex::Dataset(index))) => {
                Some(index.unindexed_input(graph.index.as_ref()?.ranges(bytes_of(units))).into())
            }
            _ => None,
        }
    }

    /// Returns whether workers open a job's table by its path.
    fn opens_files(&self, entry: &JobEntry) -> bool {
        self.ctx.args.shared_files || entry.admitted.shared_input
    }

    /// Lets a worker pull a table that it can't open itself, or a stage's input list.
    fn offer_input(&self, entry: &JobEntry, worker: WorkerId, lease: Lease, range: RowRange) {
        let Some(peer) = self.peers.get(worker) else { return };
        let to = TransferPeer { worker, link: Arc::clone(&peer.link), lease };
        if let Some(list) = self.list_of_stage(entry, lease.job, range) {
            let read = move |offset: u64, len: usize| {
                let rest = list.get(offset as usize..).unwrap_or_default();
                Ok(rest[..len.min(rest.len())].to_vec())
            };
            self.transfers.offer_input(to, Arc::new(read));
        } else if let Some(index) = entry.index.clone()
            && Stage::from_id(lease.job).is_none_or(Stage::reads_rows)
            && !(self.opens_files(entry) && index.as_file().is_some())
        {
            let shard = pulled_shard(entry, lease.job, range);
            let read = move |offset, len| index.read_pulled(&shard, offset, len);
            self.transfers.offer_input(to, Arc::new(read));
        }
    }
}

fn pulled_shard(entry: &JobEntry, id: JobId, RowRange { first_row, rows }: RowRange) -> PulledShard {
    let columns = match Stage::from_id(id) {
        Some(Stage::Window(level, _)) => &entry.admitted.windows[usize::from(level)].1,
        _ => &entry.admitted.read_columns,
    };
    PulledShard::new(first_row, rows, columns)
}

fn file_range(location: &TableLocation, bytes: Range<u64>, records_after: [u8; 2]) -> Option<FileRange> {
    let text = |path: &PathBuf| path.to_str().map(str::to_owned);
    let (path, dir) = (text(&location.path)?, location.dir.as_ref().and_then(text));
    let (offset, len) = (bytes.start, bytes.end - bytes.start);
    Some(FileRange { path, dir, version: location.version, offset, len, records_after })
}
