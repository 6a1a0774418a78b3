//! Tracks which master leads when several share one job log. A single master always leads.
//!
//! Only the leader schedules jobs, serves workers and runs time-driven work. Followers forward client requests to it.

use quipu_spec::ids::NodeId;
use std::net::SocketAddr;
use tokio::sync::watch;

/// The identity and addresses of another master that is the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub node_id: NodeId,
    /// The address on which the leader serves clients.
    pub http: SocketAddr,
    /// The address on which the leader listens for workers.
    pub rpc: Option<SocketAddr>,
}

/// The state of this master's copy of a replicated job log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// The master is not a voter yet.
    Joining,
    /// The master has not caught up with a leader since its start, so it may lack the revocation of a token.
    CatchingUp,
    Current,
    Removed,
}

/// The current leader, as far as this master knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lead {
    /// This master leads, in the given term.
    Here {
        term: u64,
    },
    Elsewhere(Leader),
    /// There is no quorum, or an election is in progress.
    Unknown,
}

impl Lead {
    /// Returns the term in which this master leads, if it does.
    pub fn term(&self) -> Option<u64> {
        match *self {
            Self::Here { term } => Some(term),
            Self::Elsewhere(_) | Self::Unknown => None,
        }
    }
}

/// A receiver that tracks the current leader.
#[derive(Clone, Debug)]
pub struct Leadership(watch::Receiver<Lead>);

impl Leadership {
    /// Returns the leadership of a single master, which always leads.
    pub fn alone() -> Self {
        let (_, lead) = watch::channel(Lead::Here { term: 0 });
        Self(lead)
    }

    /// Tracks leadership as the Raft log reports it.
    pub fn following(lead: watch::Receiver<Lead>) -> Self {
        Self(lead)
    }

    /// Returns whether another master may lead, now or later.
    pub fn is_shared(&self) -> bool {
        self.0.has_changed().is_ok()
    }

    pub fn now(&self) -> Lead {
        self.0.borrow().clone()
    }

    /// Returns the address at which workers reach the leader, if that is another master.
    pub fn leader_rpc(&self) -> Option<SocketAddr> {
        if let Lead::Elsewhere(leader) = &*self.0.borrow() { leader.rpc } else { None }
    }

    pub fn is_here(&self) -> bool {
        self.term().is_some()
    }

    /// Returns the term in which this master leads, if it does.
    pub fn term(&self) -> Option<u64> {
        self.0.borrow().term()
    }

    /// Waits until this master leads, and returns the term.
    pub async fn won(&self) -> u64 {
        let mut following = self.clone();
        loop {
            match following.term() {
                Some(term) => return term,
                None => following.changed().await,
            };
        }
    }

    /// Waits until the leader or the term differs from `lead`.
    pub async fn over(&self, lead: &Lead) {
        let mut following = self.clone();
        while following.now() == *lead {
            following.changed().await;
        }
    }

    /// Waits for the next change of leadership, and returns the new leader. Never resolves on a single master.
    pub async fn changed(&mut self) -> Lead {
        match self.0.changed().await {
            Ok(()) => self.0.borrow_and_update().clone(),
            Err(_) => std::future::pending().await,
        }
    }
}
