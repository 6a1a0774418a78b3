//! Stores the results of jobs and streams them to readers: the outputs of shards in row order ([`log`]), large
//! documents in chunks ([`chunks`]), and temporary files for groups and sorted rows ([`spill`], and [`local_spill`]
//! for an embedded master).
//!
//! Deciding when a shard or a job is done belongs in `quipu-master-core`, and records and blobs in
//! `quipu-master-store`.

pub mod chunks;
pub mod local_spill;
pub mod log;
pub mod spill;
