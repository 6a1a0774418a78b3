//! Tracks which master leads when several share one job log. A single master always leads.
//!
//! Only the leader schedules jobs, serves workers and runs time-driven work. Followers forward client requests to it.

use quipu_spec::ids::NodeId;
use std::net::SocketAddr;
use tokio::sync::watch;

/// Another master, which leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub node_id: NodeId,
    /// Where it serves clients.
    pub http: SocketAddr,
    /// Where it listens for workers.
    pub rpc: Option<SocketAddr>,
}

/// The state of this master's copy of a replicated job log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// It has no vote yet.
    Joining,
    /// It has not caught up with a leader since its start, so it may lack the revocation of a token.
    CatchingUp,
    Current,
    Removed,
}

/// Who leads, as far as this master knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lead {
    /// This master, in this term.
    Here {
        term: u64,
    },
    Elsewhere(Leader),
    /// There is no quorum, or an election is in progress.
    Unknown,
}

impl Lead {
    /// The term in which this master leads, if it does.
    pub fn term(&self) -> Option<u64> {
        match *self {
            Self::Here { term } => Some(term),
            Self::Elsewhere(_) | Self::Unknown => None,
        }
    }
}

/// Follows who leads.
#[derive(Clone, Debug)]
pub struct Leadership(watch::Receiver<Lead>);

impl Leadership {
    /// Of a master that has its store for itself.
    pub fn alone() -> Self {
        let (_, lead) = watch::channel(Lead::Here { term: 0 });
        Self(lead)
    }

    /// Of a master that hears of it from the log.
    pub fn following(lead: watch::Receiver<Lead>) -> Self {
        Self(lead)
    }

    /// Whether another master may lead, now or later.
    pub fn is_shared(&self) -> bool {
        self.0.has_changed().is_ok()
    }

    pub fn now(&self) -> Lead {
        self.0.borrow().clone()
    }

    /// The address at which workers reach the leader, if that is another master.
    pub fn leader_rpc(&self) -> Option<SocketAddr> {
        if let Lead::Elsewhere(leader) = &*self.0.borrow() { leader.rpc } else { None }
    }

    pub fn is_here(&self) -> bool {
        self.term().is_some()
    }

    /// The term in which this master leads, if it does.
    pub fn term(&self) -> Option<u64> {
        self.0.borrow().term()
    }

    /// Waits until this master leads; gives the term.
    pub async fn won(&self) -> u64 {
        let mut following = self.clone();
        loop {
            match following.term() {
                Some(term) => return term,
                None => following.changed().await,
            };
        }
    }

    /// Waits until it is somebody else who leads, or another term.
    pub async fn over(&self, lead: &Lead) {
        let mut following = self.clone();
        while following.now() == *lead {
            following.changed().await;
        }
    }

    /// Waits until another one leads than the last time, and says who; for ever, where that can't change.
    pub async fn changed(&mut self) -> Lead {
        match self.0.changed().await {
            Ok(()) => self.0.borrow_and_update().clone(),
            Err(_) => std::future::pending().await,
        }
    }
}
