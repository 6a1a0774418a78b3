//! The messages about runs, which workers hold for the later stages of a job.

use super::{CHUNK_BYTES, Lease};
use crate::ticket::{RunTicket, TicketKey};
use bytes::Bytes;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, NodeId};
use quipu_spec::stage::{Stage, StageRun};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Maximum concurrent fetches of one attempt.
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
    /// An index into [`RunSources::holders`], if its worker is known.
    pub holder: Option<u32>,
    /// How often the run has been recomputed, which distinguishes a new loss from a late report.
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
    /// The ticket or the lease is not valid.
    Refused,
    /// The holder cannot be asked at present.
    Unreachable,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExchangeCommand {
    /// Send a chunk, which the master relays to another worker.
    ReadRun { request: u64, namespace: Namespace, job: JobId, part: RunPart },
    /// The answer to [`ExchangeEvent::RunWanted`].
    DeliverRun { request: u64, answer: RunAnswer },
    /// The answer to [`ExchangeEvent::RunsHeld`], if some of those jobs have ended.
    DropRuns { jobs: Vec<JobId> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExchangeEvent {
    /// Sent after each [`Welcome`](super::WorkerCommand::Welcome), if the worker listens for other workers.
    PortOpened { address: SocketAddr, key: TicketKey },
    /// Asks the master to relay a chunk.
    RunWanted { lease: Lease, request: u64, holder: NodeId, part: RunPart },
    /// The answer to [`ExchangeCommand::ReadRun`].
    RunRead { request: u64, bytes: Option<Bytes> },
    /// Sent each second while the worker holds runs.
    RunsHeld { jobs: Vec<JobId> },
}
