//! Tracks the connected workers that hold runs. Issues tickets for reading those runs, and relays chunks between
//! workers that cannot connect to each other.

use bytes::Bytes;
use quipu_net::ticket::TicketKey;
use quipu_net::trust::NodeName;
use quipu_net::wire::{
    CHUNK_BYTES, ExchangeCommand, FETCHES_PER_SLOT, PeerAccess, RunAnswer, RunPart, RunSources, SPARE_SLOTS,
};
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, NodeId, WorkerId};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// A command and its recipient.
pub type Addressed = (WorkerId, ExchangeCommand);

struct LinkedHolder {
    node: NodeId,
    name: NodeName,
    relays_max: usize,
    port: Option<(SocketAddr, TicketKey)>,
}

struct PendingChunk {
    reader: WorkerId,
    /// The id that the requesting worker gave this request.
    request: u64,
    len: u64,
}

#[derive(Default)]
pub struct RunHolders {
    workers: BTreeMap<WorkerId, LinkedHolder>,
    by_node: BTreeMap<NodeId, WorkerId>,
    /// The relayed requests that await an answer, keyed by the worker that holds the run and by serial number.
    pending: BTreeMap<(WorkerId, u64), PendingChunk>,
    serial: u64,
}

impl RunHolders {
    pub fn join(&mut self, worker: WorkerId, node: NodeId, name: NodeName, slots: u32) {
        self.by_node.insert(node.clone(), worker);
        let relays_max = FETCHES_PER_SLOT * (slots as usize + SPARE_SLOTS as usize);
        self.workers.insert(worker, LinkedHolder { node, name, relays_max, port: None });
    }

    pub fn open_port(&mut self, worker: WorkerId, address: SocketAddr, key: TicketKey) {
        self.workers.entry(worker).and_modify(|holder| holder.port = Some((address, key)));
    }

    /// Removes a worker, and returns a "missing" answer for each relayed request that it has not answered.
    pub fn leave(&mut self, worker: WorkerId) -> Vec<Addressed> {
        if let Some(holder) = self.workers.remove(&worker) {
            self.by_node.remove(&holder.node);
        }
        let owed = Vec::from_iter(self.owed_by(worker).map(|((_, serial), _)| *serial));
        owed.into_iter().filter_map(|serial| self.deliver(worker, serial, None)).collect()
    }

    pub fn is_linked(&self, node: &NodeId) -> bool {
        self.by_node.contains_key(node)
    }

    /// Gives `reader` an access ticket for each other worker in `sources` that has an open exchange port.
    pub fn issue_tickets(&mut self, sources: &mut RunSources, reader: WorkerId, namespace: &Namespace, job: JobId) {
        self.serial += 1;
        let access = |node: &NodeId| {
            let holder = self.workers.get(self.by_node.get(node).filter(|holder| **holder != reader)?)?;
            let (address, key) = holder.port.as_ref()?;
            let ticket = key.issue(&self.workers.get(&reader)?.name, namespace, job, self.serial);
            Some(PeerAccess { name: holder.name.to_string(), address: *address, ticket })
        };
        sources.holders.iter_mut().for_each(|holder| holder.access = access(&holder.node));
    }

    /// Forwards a request for a chunk to the worker that holds the run, or returns the answer directly if the request
    /// cannot be forwarded. The caller must have checked that `reader` has a lease of this job.
    pub fn relay(
        &mut self,
        (reader, request): (WorkerId, u64),
        holder: &NodeId,
        (namespace, job): (Namespace, JobId),
        part: RunPart,
    ) -> Result<Addressed, RunAnswer> {
        if part.len > CHUNK_BYTES as u64 {
            return Err(RunAnswer::Refused);
        }
        let own = self.workers.get(&reader).ok_or(RunAnswer::Refused)?;
        let holder = *self.by_node.get(holder).ok_or(RunAnswer::Missing)?;
        // Limit pending requests per target worker, so that one unresponsive worker does not delay reads from other
        // workers.
        if self.owed_by(holder).filter(|(_, chunk)| chunk.reader == reader).count() >= own.relays_max {
            return Err(RunAnswer::Unreachable);
        }
        self.serial += 1;
        self.pending.insert((holder, self.serial), PendingChunk { reader, request, len: part.len });
        Ok((holder, ExchangeCommand::ReadRun { request: self.serial, namespace, job, part }))
    }

    /// Forwards the answer of the worker that holds a run to the requesting worker. Returns `None` if there is no such
    /// request.
    pub fn deliver(&mut self, holder: WorkerId, serial: u64, bytes: Option<Bytes>) -> Option<Addressed> {
        let PendingChunk { reader, request, len } = self.pending.remove(&(holder, serial))?;
        let answer = bytes.filter(|bytes| bytes.len() as u64 == len).map_or(RunAnswer::Missing, RunAnswer::Found);
        Some((reader, ExchangeCommand::DeliverRun { request, answer }))
    }

    fn owed_by(&self, holder: WorkerId) -> impl Iterator<Item = (&(WorkerId, u64), &PendingChunk)> {
        self.pending.range((holder, 0)..=(holder, u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_net::trust::node_name;
    use quipu_spec::ids::Role;
    use quipu_spec::stage::StageRun;

    const READER: WorkerId = WorkerId(1);
    const HOLDER: WorkerId = WorkerId(2);

    fn two_workers() -> RunHolders {
        let mut holders = RunHolders::default();
        for worker in [READER, HOLDER] {
            let node = NodeId::try_from(format!("w{worker}")).unwrap();
            holders.join(worker, node.clone(), node_name(Role::Worker, &node, Default::default()), 1);
        }
        holders
    }

    fn ask(holders: &mut RunHolders, len: u64) -> Result<Addressed, RunAnswer> {
        let part = RunPart { run: StageRun { first_row: 0, index_offset: 0, bytes: len, checksum: 0 }, offset: 0, len };
        holders.relay((READER, 7), &"w2".to_owned().try_into().unwrap(), (Namespace::default(), JobId(1)), part)
    }

    #[test]
    fn only_the_first_answer_from_the_worker_holding_a_run_is_relayed() {
        let mut holders = two_workers();
        let Ok((HOLDER, ExchangeCommand::ReadRun { request, .. })) = ask(&mut holders, 3) else {
            panic!("not relayed")
        };
        let delivered = (READER, ExchangeCommand::DeliverRun { request: 7, answer: RunAnswer::Found("run".into()) });
        let answers = [READER, HOLDER, HOLDER].map(|from| holders.deliver(from, request, Some("run".into())));
        assert_eq!(answers, [None, Some(delivered), None]);
    }

    #[test]
    fn runs_on_a_disconnected_worker_are_reported_as_missing() {
        let mut holders = two_workers();
        ask(&mut holders, 3).unwrap();
        assert_eq!(
            holders.leave(HOLDER),
            [(READER, ExchangeCommand::DeliverRun { request: 7, answer: RunAnswer::Missing })]
        );
        assert_eq!(ask(&mut holders, 3), Err(RunAnswer::Missing));
    }

    #[test]
    fn relayed_requests_are_limited_in_size_and_number() {
        let mut holders = two_workers();
        assert_eq!(ask(&mut holders, CHUNK_BYTES as u64 + 1), Err(RunAnswer::Refused));
        assert_eq!((0..100).flat_map(|_| ask(&mut holders, 3)).count(), FETCHES_PER_SLOT * (1 + SPARE_SLOTS as usize));
    }
}
