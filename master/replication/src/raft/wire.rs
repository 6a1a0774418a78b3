//! The Raft messages that have a format of their own between masters.
//!
//! Masters of different releases replicate to each other, and postcard has no field names, so no message may change its
//! layout. The other messages and the stored records are openraft's own types; `tests/golden.txt` pins the bytes of
//! all.

use super::{LogId, LogTypes, Vote};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};
use std::io;

/// A follower's response to entries or a heartbeat. It has no conflict hint, so the leader finds the common prefix by
/// binary search.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    Success,
    /// The follower accepted the entries up to this id. No release sends this variant, but removing it would renumber
    /// the later variants.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendReply {
    pub(crate) fn new<C: LogTypes>(result: AppendResult<C>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Returns the result of `request`. Fails for a conflict with a request that has no previous entry.
    pub(crate) fn into_result<C: LogTypes>(self, request: &AppendEntriesRequest<C>) -> io::Result<AppendResult<C>> {
        Ok(match self {
            Self::Success => Ok(request.last_log_id()),
            Self::PartialSuccess(last) => Ok(last),
            Self::Conflict => {
                let log_id =
                    request.prev_log_id.ok_or_else(|| io::Error::other("a conflict before the first entry"))?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A request for a vote or a pre-vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteMessage {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether the leader of the previous term has transferred leadership to the candidate.
    is_transfer: bool,
}

impl VoteMessage {
    pub(crate) fn new<C: LogTypes>(request: VoteRequest<C>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }

    /// Returns the request for a voter whose current vote is `own`.
    ///
    /// A transfer overrides the lease of the leader that authorised it, which the message does not name. The candidate
    /// campaigns in the term after that leader's, so a delayed request does not override the lease of a later term.
    pub(crate) fn into_request<C: LogTypes>(self, own: Vote) -> VoteRequest<C> {
        let Self { vote, last_log_id, is_transfer } = self;
        let is_next_term = vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
        VoteRequest { vote, last_log_id, leadership_transfer_from: (is_transfer && is_next_term).then_some(own) }
    }
}
