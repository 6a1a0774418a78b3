//! A worker's side of the exchange: it stores runs, serves them to other workers, and fetches runs from other workers.

mod held;
mod reader;
pub mod spilled_input;
mod store;

pub(crate) use held::HeldWindows;
pub(crate) use reader::RunReader;
pub(crate) use store::NewRun;
pub use store::{RunStore, SpillDirError};

use crate::message::SendToMaster;
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_net::exchange::{ExchangeClient, ExchangeServer};
use quipu_net::link::PeerChannel;
use quipu_net::tasks;
use quipu_net::wire::{ExchangeCommand, ExchangeEvent, Lease, PeerAccess, RunAnswer, RunPart, WorkerEvent};
use quipu_spec::ids::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use uuid::Uuid;

/// How long a worker counts as unreachable after the master has had to relay its runs.
const UNREACHABLE_FOR: Duration = Duration::from_secs(600);

pub struct RunExchange {
    pub(crate) store: Arc<RunStore>,
    /// The client for fetching runs from other workers. `None` in an embedded cluster, whose only worker holds all
    /// runs.
    client: Option<(ExchangeClient, Handle)>,
    /// The server for other workers, with its advertised address.
    server: Option<(ExchangeServer, SocketAddr)>,
    master: Mutex<MasterSide>,
}

#[derive(Default)]
struct MasterSide {
    /// Sends events to the master. It is set from the master's `Welcome` until the link closes.
    send: Option<SendToMaster>,
    store: Option<Uuid>,
    requests: BTreeMap<u64, Sender<RunAnswer>>,
    last_request: u64,
    relayed_at: Option<Instant>,
}

impl MasterSide {
    fn send(&self, event: ExchangeEvent) {
        if let Some(send) = &self.send {
            send(WorkerEvent::Exchange(event));
        }
    }
}

impl RunExchange {
    pub fn embedded(store: RunStore) -> Arc<Self> {
        Arc::new(Self { store: Arc::new(store), client: None, server: None, master: Mutex::default() })
    }

    /// Starts the exchange. `port` is a listener with its advertised address. Must be called within a Tokio runtime.
    pub(crate) fn start(store: RunStore, channel: PeerChannel, port: Option<(TcpListener, SocketAddr)>) -> Arc<Self> {
        let store = Arc::new(store);
        let server = port.map(|(listener, address)| {
            let store = Arc::clone(&store);
            let read = Arc::new(move |namespace: &_, job, part| store.read(namespace, job, part));
            (ExchangeServer::start(listener, channel.clone(), read), address)
        });
        let client = Some((ExchangeClient::new(channel), Handle::current()));
        Arc::new(Self { store, client, server, master: Mutex::default() })
    }

    /// Returns whether this is the only worker that its cluster can have.
    pub(crate) fn is_embedded(&self) -> bool {
        self.client.is_none()
    }

    /// Returns whether other workers are expected to fetch this worker's runs without a relay.
    pub(crate) fn is_reachable(&self) -> bool {
        let was_relayed = self.master.lock().relayed_at.is_some_and(|at| at.elapsed() < UNREACHABLE_FOR);
        self.is_embedded() || (self.server.is_some() && !was_relayed)
    }

    pub(crate) fn welcomed(&self, store: Uuid, send: Option<SendToMaster>) {
        let mut master = self.master.lock();
        if master.store.replace(store) != Some(store) {
            // Drop all runs, because the master has a different store, in which the same ids refer to different jobs.
            drop(self.store.take_jobs(&self.store.jobs()));
        }
        master.send = send;
        master.requests.clear();
        if let Some((server, address)) = &self.server {
            master.send(ExchangeEvent::PortOpened { address: *address, key: server.rotate_key() });
        }
    }

    pub(crate) fn disconnected(&self) {
        let mut master = self.master.lock();
        master.send = None;
        master.requests.clear();
    }

    /// Closes idle connections and reports the held runs; called periodically. Returns whether a linked master may
    /// still need runs of this worker.
    pub(crate) fn tick(&self) -> bool {
        self.client.iter().for_each(|(client, _)| client.sweep());
        let (jobs, master) = (self.store.jobs(), self.master.lock());
        let is_needed = !jobs.is_empty() && master.send.is_some();
        if is_needed {
            master.send(ExchangeEvent::RunsHeld { jobs });
        }
        is_needed
    }

    pub(crate) fn handle_command(&self, command: ExchangeCommand) {
        let mut master = self.master.lock();
        match command {
            ExchangeCommand::ReadRun { request, namespace, job, part } => {
                let (store, Some(send)) = (Arc::clone(&self.store), master.send.clone()) else { return };
                master.relayed_at = Some(Instant::now());
                tasks::spawn_blocking(move || {
                    let bytes = store.read(&namespace, job, part).map(Bytes::from);
                    send(WorkerEvent::Exchange(ExchangeEvent::RunRead { request, bytes }));
                });
            }
            // The requesting attempt may have ended, so the send may fail.
            ExchangeCommand::DeliverRun { request, answer } => {
                drop(master.requests.remove(&request).map(|to| to.send(answer)));
            }
            ExchangeCommand::DropRuns { jobs } => {
                let runs = self.store.take_jobs(&jobs);
                tasks::spawn_blocking(move || drop(runs));
            }
        }
    }

    fn ask_peer(&self, access: &PeerAccess, part: RunPart) -> Receiver<RunAnswer> {
        let (sender, answer) = channel();
        if let Some((client, runtime)) = &self.client {
            let (fetch, _entered) = (client.fetch(access.clone(), part), runtime.enter());
            tasks::spawn(async move { drop(sender.send(fetch.await)) });
        }
        answer
    }

    /// Requests a chunk through the master. The returned channel closes without an answer if the link closes.
    fn ask_master(&self, lease: Lease, holder: &NodeId, part: RunPart) -> Receiver<RunAnswer> {
        let ((sender, answer), mut master) = (channel(), self.master.lock());
        if master.send.is_some() {
            master.last_request += 1;
            let request = master.last_request;
            master.requests.insert(request, sender);
            master.send(ExchangeEvent::RunWanted { lease, request, holder: holder.clone(), part });
        }
        answer
    }
}
