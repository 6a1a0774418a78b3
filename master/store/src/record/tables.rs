//! The tables of the store, and the keys of their records.

use quipu_spec::ids::JobId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Holds a single [`Meta`](super::Meta) record, under [`META_KEY`].
    Meta,
    /// Maps a job id to its [`JobRecord`](super::JobRecord).
    Jobs,
    /// Maps a job id to its submitted spec, and [`planned_spec_key`] to its planned spec. Specs are stored as JSON,
    /// which stays readable when the spec's type changes.
    Specs,
    /// Maps an idempotency key to its [`KeyRecord`](super::KeyRecord).
    Keys,
    /// Maps a job id to its [`Progress`](crate::progress::Progress), from the job's first completed shard until its
    /// end.
    Progress,
    /// Maps a job id and a [`ShardKey`](crate::shard_key::ShardKey) to a [`ShardRecord`](super::ShardRecord).
    Shards,
    /// Maps a job id to its [`ResultHead`](super::ResultHead).
    Results,
    /// Dependencies between jobs. The key is a job and a job that waits for it; the value is empty.
    Waits,
    /// Maps a schedule id to its [`ScheduleRecord`](super::ScheduleRecord).
    Schedules,
    /// Maps a token id to its [`TokenRecord`](super::TokenRecord).
    Tokens,
    /// Maps a token id to its [`JoinTokenRecord`](super::JoinTokenRecord). Join tokens and client tokens get their ids
    /// from one counter.
    JoinTokens,
    /// Maps a worker's node id to its [`JoinedRecord`](super::JoinedRecord).
    JoinedWorkers,
    /// Pauses: the key is the name of a paused namespace or [`PAUSED_QUEUE_KEY`], and the value is empty. The table
    /// also holds [`MOUNTS_KEY`] and [`ROLLBACK_KEY`].
    Pauses,
    /// Maps a job id to its [`NoticeRecord`](super::NoticeRecord), until the job's webhook is delivered.
    Notices,
    /// Maps a [`SessionId::key`](super::SessionId::key) to its [`LogoutRecord`](super::LogoutRecord).
    Logouts,
    /// Maps a job id and a shard's first row to a [`SpoolRecord`](super::SpoolRecord).
    SpoolOffsets,
    /// Maps a [`FunctionRecord::key`](super::FunctionRecord::key) to its [`FunctionRecord`](super::FunctionRecord).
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

/// The key of [`Table::Pauses`] that holds all [`MountRecord`](super::MountRecord)s. They have no table of their own,
/// because older masters would refuse a snapshot or a backup with an unknown table. Older masters skip this key,
/// because it is not a namespace's name.
pub(crate) const MOUNTS_KEY: &[u8] = b"*mounts";

/// The key of [`Table::Pauses`] that holds the Unix time of the last [rollback](crate::rollback). Older masters
/// skip it too.
pub(crate) const ROLLBACK_KEY: &[u8] = b"*rollback";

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
