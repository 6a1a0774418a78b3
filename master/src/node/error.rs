//! Why a master fails to start, or stops by itself.

use quipu_master_cluster::conflicts::ConflictingMaster;
use quipu_master_replication::{LogEnd, PeersError};
use quipu_master_server::http::HttpError;
use quipu_master_store::StoreError;
use quipu_net::link::LinkError;
use quipu_net::membership::GossipError;

#[derive(Debug, thiserror::Error)]
pub enum MasterNodeError {
    #[error(transparent)]
    Gossip(#[from] GossipError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("start the master's actors: {0}")]
    Spawn(#[from] ractor::SpawnErr),
    #[error("start the dispatcher's thread: {0}")]
    Thread(std::io::Error),
    /// Two masters with separate stores would compete for the same workers.
    #[error("master {0} already runs in this cluster, with a separate store")]
    Conflict(ConflictingMaster),
    /// The cluster already has a different store. `contents` describes this master's store, or is `None` if that store
    /// was unused and has been removed.
    #[error("{cause}. {}", advice(.contents.as_deref()))]
    OtherStore { cause: Box<Self>, contents: Option<String> },
    #[error(transparent)]
    Peers(PeersError),
    #[error(transparent)]
    LogEnded(LogEnd),
    /// The supervisor has exhausted its restarts.
    #[error("the master's supervisor gave up; the log says why")]
    GaveUp,
}

fn advice(contents: Option<&str>) -> String {
    let apart = "to run a separate cluster, give this master another --cluster-id and no seed of that cluster";
    match contents {
        None => format!(
            "This master had no data, and has left none. To join, start it with --expect N, or with --join (and --replace \
             NODE if it has lost its disk); {apart}"
        ),
        Some(contents) => format!(
            "This master's data directory holds data that the other store lacks ({contents}); `quipu job list` shows the \
             other's jobs. To keep this store, stop the other's masters first; to join them, keep this directory and \
             give a new --data-dir with --expect N or --join; {apart}"
        ),
    }
}

impl From<PeersError> for MasterNodeError {
    fn from(error: PeersError) -> Self {
        match error {
            PeersError::Link(error) => Self::Link(error),
            PeersError::Store(error) => Self::Store(error),
            PeersError::Ended(end) => Self::LogEnded(end),
            error @ PeersError::Listen { .. } => Self::Peers(error),
        }
    }
}
