//! Why a master fails to start, or stops by itself.

use quipu_master_core::rivals::Rival;
use quipu_master_replication::PeersError;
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
    /// Two masters with separate stores would compete for the same workers.
    #[error(
        "master {0} already runs in this cluster, with a separate store. To join it, give this one an empty data \
         directory and --join; to replace it, stop it first; to run a separate cluster, give this one another \
         --cluster-id and no seed of that cluster"
    )]
    Rival(Rival),
    #[error(transparent)]
    Peers(PeersError),
    /// This master cannot follow the replicated log.
    #[error("this master no longer takes part in the job log: {0}")]
    LogEnded(String),
    /// The supervisor has exhausted its restarts.
    #[error("the master's supervisor gave up; the log says why")]
    GaveUp,
}

impl From<PeersError> for MasterNodeError {
    fn from(error: PeersError) -> Self {
        match error {
            PeersError::Link(error) => Self::Link(error),
            PeersError::Store(error) => Self::Store(error),
            error => Self::Peers(error),
        }
    }
}
