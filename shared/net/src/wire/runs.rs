//! The messages about runs: the intermediate data that workers hold for the later stages of a job.

use super::{CHUNK_BYTES, Lease};
use crate::ticket::{RunTicket, TicketKey};
use bytes::Bytes;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, NodeId};
use quipu_spec::stage::{Stage, StageRun};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The maximum number of requests for runs that one attempt has in flight at the same time.
pub const FETCHES_PER_SLOT: usize = 4;

/// The runs that a shard reads.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunSources {
    /// The runs, ordered by stage and first row.
    pub runs: Vec<RunSource>,
    pub holders: Vec<RunHolder>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunSource {
    /// The stage that computes the run.
    pub stage: Stage,
    pub run: StageRun,
    /// The index in [`RunSources::holders`] of the worker that holds the run, if that worker is known.
    pub holder: Option<u32>,
    /// The number of times that the run has been lost and recomputed. It lets the master distinguish a new loss from a
    /// late report of an earlier loss.
    pub losses: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunHolder {
    pub node: NodeId,
    /// How to reach the worker that holds the run; `None` if it does not listen for other workers.
    pub access: Option<PeerAccess>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PeerAccess {
    /// The node name with which the worker that holds the run must authenticate.
    pub name: String,
    pub address: SocketAddr,
    pub ticket: RunTicket,
}

/// A byte range of a run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunPart {
    pub run: StageRun,
    pub offset: u64,
    pub len: u64,
}

impl RunPart {
    /// Splits the range into parts of at most [`CHUNK_BYTES`].
    pub fn chunks(self) -> impl Iterator<Item = Self> {
        let end = self.offset.saturating_add(self.len);
        let chunk = move |offset| Self { offset, len: (end - offset).min(CHUNK_BYTES as u64), ..self };
        (self.offset..end).step_by(CHUNK_BYTES).map(chunk)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RunAnswer {
    Found(Bytes),
    Missing,
    /// The request was refused, because its ticket or lease is not valid.
    Refused,
    /// The worker that holds the run cannot be reached at present.
    Unreachable,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExchangeCommand {
    /// Asks the worker to send a chunk of a run, which the master relays to another worker.
    ReadRun { request: u64, namespace: Namespace, job: JobId, part: RunPart },
    /// The answer to [`ExchangeEvent::RunWanted`].
    DeliverRun { request: u64, answer: RunAnswer },
    /// Tells the worker to drop the runs of jobs that have ended. Sent in answer to [`ExchangeEvent::RunsHeld`].
    DropRuns { jobs: Vec<JobId> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExchangeEvent {
    /// Reports the address at which the worker serves its runs, and its key for tickets. Sent after each
    /// [`Welcome`](super::WorkerCommand::Welcome), if the worker listens for other workers.
    PortOpened { address: SocketAddr, key: TicketKey },
    /// Asks the master to fetch a chunk of a run from the worker `holder`, and to relay it.
    RunWanted { lease: Lease, request: u64, holder: NodeId, part: RunPart },
    /// The answer to [`ExchangeCommand::ReadRun`].
    RunRead { request: u64, bytes: Option<Bytes> },
    /// Lists the jobs for which the worker holds runs. Sent every second while it holds any.
    RunsHeld { jobs: Vec<JobId> },
}
