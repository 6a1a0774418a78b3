//! Pins the bytes of Raft's stored records and messages. `golden.txt` has those of openraft 0.10.0-alpha.37, which
//! older releases use: a difference breaks rolling upgrades or stored logs, so do not regenerate it.

use crate::raft::log::TailRecord;
use crate::raft::machine::AppliedRecord;
use crate::raft::wire::{AppendReply, VoteMessage};
use crate::raft::{Entry, LeaderId, LogId, MemberConfig, MemberId, Members, Payload, Proposal, Types, Vote};
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, SnapshotMeta};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};

const ONE: MemberId = 0xfedc_ba98_7654_3210;

fn leader(term: u64) -> LeaderId {
    LeaderId { term, node_id: ONE }
}

fn vote() -> Vote {
    Vote::new_committed(300, ONE)
}

fn log_id(index: u64) -> LogId {
    LogId::new(leader(299), index)
}

/// Returns a joint membership with a learner.
fn joint() -> MemberConfig {
    let nodes = [1, 2, 3, ONE].map(|id| (id, BasicNode::new(format!("m{} at 10.0.0.1:7403", id % 10))));
    let voters = vec![BTreeSet::from([1, ONE]), BTreeSet::from([2, ONE])];
    MemberConfig::new(voters, BTreeMap::from(nodes)).expect("every voter has a node")
}

fn members() -> Members {
    Members::new(Some(log_id(1_003)), joint())
}

fn entries() -> Vec<Entry> {
    let payloads = [Payload::Blank, Payload::Normal(Proposal(b"commands"[..].into())), Payload::Membership(joint())];
    payloads.into_iter().zip(1_001..).map(|(payload, index)| Entry { log_id: log_id(index), payload }).collect()
}

fn append(prev_log_id: Option<LogId>, entries: Vec<Entry>) -> AppendEntriesRequest<Types> {
    AppendEntriesRequest { vote: vote(), prev_log_id, entries, leader_commit: Some(log_id(999)) }
}

/// Returns a line of `golden.txt`, after checking that the bytes decode to the same value.
fn line<T: Serialize + DeserializeOwned>(name: &str, value: T) -> String {
    let bytes = postcard::to_stdvec(&value).expect("encodes");
    let (decoded, rest): (T, _) = postcard::take_from_bytes(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(rest.is_empty(), "{name}");
    assert_eq!(postcard::to_stdvec(&decoded).expect("encodes"), bytes, "{name}");
    bytes.iter().fold(format!("{name} "), |line, byte| format!("{line}{byte:02x}"))
}

fn lines() -> Vec<String> {
    let transferred = |result: TransferLeaderResponse<Types>| result;
    let not_flushed = TransferLeaderError::LogNotFlushed { expected: Some(log_id(1_003)), actual: None };
    let vote_changed = TransferLeaderError::VoteChanged { expected: vote(), actual: Vote::new(301, 2) };
    let snapshot = SnapshotMeta { last_log_id: Some(log_id(1_003)), last_membership: members() };
    vec![
        line("stored-vote", vote()),
        line("stored-entries", entries()),
        line("stored-tail", TailRecord { promises: 7, purged: Some(log_id(1_000)), last: Some(log_id(1_003)) }),
        line("stored-applied", AppliedRecord { last: Some(log_id(1_003)), members: members() }),
        line("stored-applied-empty", AppliedRecord::default()),
        line("append", append(Some(log_id(1_000)), entries())),
        line("heartbeat", append(None, Vec::new())),
        line("append-success", AppendReply::Success),
        line("append-partial", AppendReply::PartialSuccess(Some(log_id(1_001)))),
        line("append-conflict", AppendReply::Conflict),
        line("append-higher-vote", AppendReply::HigherVote(vote())),
        line("vote", campaign(None)),
        line("vote-after-transfer", campaign(Some(vote()))),
        line("vote-response", VoteResponse::<Types>::new(vote(), Some(log_id(1_003)), true)),
        line("transfer", TransferLeaderRequest::<Types>::new(vote(), 2, Some(log_id(1_003)))),
        line("transfer-accepted", transferred(Ok(()))),
        line("transfer-vote-changed", transferred(Err(vote_changed))),
        line("transfer-not-flushed", transferred(Err(not_flushed))),
        line("snapshot-header", (vote(), snapshot)),
        line("snapshot-response", SnapshotResponse::<Types>::new(vote())),
    ]
}

fn campaign(leadership_transfer_from: Option<Vote>) -> VoteMessage {
    let (vote, last_log_id) = (Vote::new(301, 2), Some(log_id(1_003)));
    VoteMessage::new(VoteRequest::<Types> { vote, last_log_id, leadership_transfer_from })
}

#[test]
fn wire_format_matches_older_releases() {
    assert_eq!(lines(), include_str!("golden.txt").lines().collect::<Vec<_>>());
}

#[test]
fn append_results_round_trip() {
    let request = append(Some(log_id(1_000)), entries());
    let conflict = AppendError::Conflict { log_id: log_id(1_000), hint: None };
    for result in [Ok(Some(log_id(1_003))), Err(conflict), Err(AppendError::HigherVote(Vote::new(301, 2)))] {
        assert_eq!(AppendReply::new::<Types>(result.clone()).into_result(&request).expect("valid"), result);
    }
}

#[test]
fn conflict_reply_to_an_append_without_a_previous_entry_is_an_error() {
    assert!(AppendReply::Conflict.into_result(&append(None, entries())).is_err());
}

#[test]
fn leadership_transfer_does_not_override_the_lease_of_a_later_term() {
    let overridden = |message: VoteMessage, own| message.into_request::<Types>(own).leadership_transfer_from;
    assert_eq!(overridden(campaign(Some(vote())), vote()), Some(vote()));
    assert_eq!(overridden(campaign(Some(vote())), Vote::new_committed(301, 1)), None);
    assert_eq!(overridden(campaign(None), vote()), None);
}
