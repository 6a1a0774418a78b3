//! Omits the requests that would only tell a follower that a job's progress is committed.
//!
//! openraft follows each committed entry with an empty request, which doubles the messages of a lightly loaded leader.
//! The next entry or heartbeat carries the same commit index. That is early enough for jobs, which the leader serves,
//! but not for tokens, functions or members, which every master reads from its own state.

use super::{Entry, LogId, LogTypes, Payload};
use futures_util::{Stream, StreamExt, future};
use openraft::raft::AppendEntriesRequest;
use quipu_master_store::command::{Command, LogEntry};

/// Filters one stream of requests to a follower. The first request, which may be a probe or a heartbeat, is always
/// sent.
pub(crate) fn without_needless_notices<C: LogTypes>(
    requests: impl Stream<Item = AppendEntriesRequest<C>> + Unpin,
) -> impl Stream<Item = AppendEntriesRequest<C>> + Unpin {
    // The last entry that the follower must apply promptly, and the last commit that it was sent.
    let (mut urgent, mut announced): (Option<LogId>, _) = (None, None);
    requests.enumerate().filter_map(move |(number, request)| {
        if number == 0 {
            // The contents of earlier entries are unknown.
            urgent = request.prev_log_id;
        } else if request.entries.is_empty() && announced >= urgent {
            return future::ready(None);
        }
        urgent = urgent.max(request.entries.iter().rfind(|entry| !is_job_progress(entry)).map(|entry| entry.log_id));
        announced = request.leader_commit;
        future::ready(Some(request))
    })
}

fn is_job_progress(entry: &Entry) -> bool {
    let Payload::Normal(proposal) = &entry.payload else { return false };
    let is_progress = |command: &Command| {
        matches!(command, Command::Submit(_) | Command::Complete(_) | Command::SetOutput { .. } | Command::Conclude(_))
    };
    LogEntry::from_bytes(&proposal.0).is_ok_and(|entry| entry.commands.iter().all(is_progress))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{LeaderId, Proposal, Types, Vote};
    use futures_util::{FutureExt, stream};
    use quipu_spec::ids::{Epoch, JobId, TokenId};

    const PROGRESS: Option<Command> = Some(Command::SetOutput { job: JobId(1), epoch: Epoch(1), state: None });
    const URGENT: Option<Command> = Some(Command::RevokeToken(TokenId(1)));

    /// Takes requests as an optional entry and a commit index, for a follower whose log ends at index 5. Returns the
    /// commit indexes of those that are sent.
    fn sent<const N: usize>(requests: [(Option<Command>, u64); N]) -> Vec<u64> {
        let (log_id, mut last) = (|index| LogId::new(LeaderId { term: 1, node_id: 1 }, index), 5);
        let requests = requests.map(|(command, commit)| {
            let prev_log_id = Some(log_id(last));
            let entries = Vec::from_iter(command.map(|command| {
                last += 1;
                let bytes = LogEntry { now_ms: 0, commands: vec![command] }.to_bytes();
                Entry { log_id: log_id(last), payload: Payload::Normal(Proposal(bytes.into())) }
            }));
            let leader_commit = Some(log_id(commit));
            AppendEntriesRequest::<Types> { vote: Vote::new_committed(1, 1), prev_log_id, entries, leader_commit }
        });
        let sent = without_needless_notices(stream::iter(requests));
        sent.map(|request| request.leader_commit.unwrap().index).collect().now_or_never().unwrap()
    }

    #[test]
    fn heartbeat_is_sent() {
        assert_eq!(sent([(None, 5)]), [5]);
    }

    #[test]
    fn commit_of_job_progress_waits_for_the_next_entry() {
        assert_eq!(sent([(PROGRESS, 5), (None, 6), (PROGRESS, 6), (None, 7)]), [5, 6]);
    }

    #[test]
    fn commits_are_announced_up_to_a_revocation() {
        let requests = [(PROGRESS, 5), (URGENT, 5), (PROGRESS, 5), (None, 6), (None, 7), (None, 8)];
        assert_eq!(sent(requests), [5, 5, 5, 6, 7]);
    }

    #[test]
    fn commit_of_an_entry_before_the_stream_is_announced() {
        assert_eq!(sent([(PROGRESS, 4), (None, 5), (None, 6)]), [4, 5]);
    }
}
