//! The tables of the store, and the keys of their records.

use quipu_spec::ids::JobId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// One record under [`META_KEY`]: [`Meta`](super::Meta).
    Meta,
    /// [`JobRecord`](super::JobRecord) by job.
    Jobs,
    /// The spec as JSON, by job, and the planned spec by [`planned_spec_key`]. JSON outlives changes of the spec's
    /// type.
    Specs,
    /// [`KeyRecord`](super::KeyRecord) by idempotency key.
    Keys,
    /// [`Progress`](crate::progress::Progress) by job, from its first completed shard to its end.
    Progress,
    /// [`ShardRecord`](super::ShardRecord) by job and [`ShardKey`](crate::shard_key::ShardKey).
    Shards,
    /// [`ResultHead`](super::ResultHead) by job.
    Results,
    /// Dependencies between jobs. The key is a job and a job that waits for it; the value is empty.
    Waits,
    /// [`ScheduleRecord`](super::ScheduleRecord) by schedule.
    Schedules,
    /// [`TokenRecord`](super::TokenRecord) by token.
    Tokens,
    /// [`JoinTokenRecord`](super::JoinTokenRecord) by token. Join tokens and client tokens share one counter.
    JoinTokens,
    /// [`JoinedRecord`](super::JoinedRecord) by the worker's node id.
    JoinedWorkers,
    /// Pauses: the key is the name of a paused namespace or [`PAUSED_QUEUE_KEY`], and the value is empty. The table
    /// also holds [`MOUNTS_KEY`].
    Pauses,
    /// [`NoticeRecord`](super::NoticeRecord) by job, until its webhook was delivered.
    Notices,
    /// [`LogoutRecord`](super::LogoutRecord) by [`SessionId::key`](super::SessionId::key).
    Logouts,
    /// [`SpoolRecord`](super::SpoolRecord) by job and first row.
    SpoolOffsets,
    /// [`FunctionRecord`](super::FunctionRecord) by [`FunctionRecord::key`](super::FunctionRecord::key).
    Functions,
    /// Entries of the replicated log, by index.
    Log,
    /// This master's Raft state, such as its vote. The replication crate defines the keys.
    Member,
}

impl Table {
    /// Returns true if the table is local to this master. All other tables are identical on every master.
    pub fn is_own(self) -> bool {
        self == Self::SpoolOffsets || self.is_raft_log()
    }

    /// Returns true if the table belongs to the Raft log, and not to the state machine.
    pub(crate) fn is_raft_log(self) -> bool {
        matches!(self, Self::Log | Self::Member)
    }
}

quipu_spec::named!(Table {
    Meta = "meta",
    Jobs = "jobs",
    Specs = "specs",
    Keys = "keys",
    Progress = "progress",
    Shards = "shards",
    Results = "results",
    Waits = "waits",
    Schedules = "schedules",
    Tokens = "tokens",
    JoinTokens = "join-tokens",
    JoinedWorkers = "joined-workers",
    Pauses = "pauses",
    Notices = "notices",
    Logouts = "logouts",
    SpoolOffsets = "places",
    Functions = "functions",
    Log = "log",
    Member = "member",
});

/// The only key of [`Table::Meta`].
pub const META_KEY: &[u8] = b"meta";

/// The key of [`Table::Pauses`] under which the whole queue is paused; no namespace can have this name.
pub(crate) const PAUSED_QUEUE_KEY: &[u8] = b"*";

/// The key of [`Table::Pauses`] that holds all [`MountRecord`](super::MountRecord)s. Older masters skip this key,
/// which names no namespace, but would refuse a snapshot or a backup with another table.
pub(crate) const MOUNTS_KEY: &[u8] = b"*mounts";

pub fn job_key(job: JobId) -> [u8; 8] {
    job.0.to_be_bytes()
}

/// Returns a key made of a job and a second number, such as a shard's first row or the id of a dependent job.
pub(crate) fn pair_key(job: JobId, second: u64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&job.0.to_be_bytes());
    key[8..].copy_from_slice(&second.to_be_bytes());
    key
}

/// Returns the key of the spec of a job that was planned at its start.
pub(crate) fn planned_spec_key(job: JobId) -> [u8; 16] {
    pair_key(job, 0)
}

/// Returns the number in the last eight bytes of a key.
pub fn last_number(key: &[u8]) -> u64 {
    key.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
