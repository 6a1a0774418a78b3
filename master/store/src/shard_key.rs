//! The keys of the `Shards` table, which holds both the shards of a job and the chunks of its checkpoints.
//!
//! A key is the job's id and a *position*, each as eight big-endian bytes. Positions below 2^63 are the first rows of
//! shards; the others are chunks. A scan of one job therefore yields its shards in row order, and then its chunks.

use super::record::{job_key, last_number, pair_key};
use quipu_spec::ids::JobId;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Identifies a chunk among all checkpoints of one job. It is stored as its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ChunkId(pub(crate) u64);

impl ChunkId {
    /// The first chunk of a job's first checkpoint.
    pub const FIRST: Self = Self(1 << 63);

    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Names one record of a job in the `Shards` table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ShardKey {
    /// The output of the shard that starts at this row.
    Shard { first_row: u64 },
    /// A chunk of a checkpoint.
    Chunk(ChunkId),
}

impl ShardKey {
    /// Returns the key at a position, such as those that [`Reads::shards`](crate::reads::Reads::shards) yields.
    pub(crate) fn at(position: u64) -> Self {
        if position < ChunkId::FIRST.0 { Self::Shard { first_row: position } } else { Self::Chunk(ChunkId(position)) }
    }

    /// Returns the keys of a range of chunks, in order.
    pub(crate) fn chunks(range: Range<ChunkId>) -> impl Iterator<Item = Self> {
        (range.start.0..range.end.0).map(|position| Self::Chunk(ChunkId(position)))
    }

    pub(crate) fn decode(key: &[u8]) -> Self {
        Self::at(last_number(key))
    }

    pub(crate) fn encode(self, job: JobId) -> [u8; 16] {
        match self {
            Self::Shard { first_row } => pair_key(job, first_row),
            Self::Chunk(chunk) => pair_key(job, chunk.0),
        }
    }

    /// Returns the start and the exclusive end of a scan over all shards and chunks of a job.
    pub(crate) fn bounds(job: JobId) -> ([u8; 16], [u8; 8]) {
        (pair_key(job, 0), job_key(JobId(job.0 + 1)))
    }

    /// Returns the start and the exclusive end of a scan over the shards of a job, without its chunks.
    pub(crate) fn shard_bounds(job: JobId) -> ([u8; 16], [u8; 16]) {
        (pair_key(job, 0), pair_key(job, ChunkId::FIRST.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_key_is_the_job_id_and_the_first_row() {
        let key = ShardKey::Shard { first_row: 0x0102 }.encode(JobId(7));
        assert_eq!(key, [0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 1, 2]);
    }

    #[test]
    fn chunk_key_has_the_top_bit_of_its_position_set() {
        let key = ShardKey::Chunk(ChunkId::FIRST.next()).encode(JobId(7));
        assert_eq!(key, [0, 0, 0, 0, 0, 0, 0, 7, 0x80, 0, 0, 0, 0, 0, 0, 1]);
    }

    #[test]
    fn highest_shard_key_and_lowest_chunk_key_round_trip() {
        for key in [ShardKey::Shard { first_row: (1 << 63) - 1 }, ShardKey::Chunk(ChunkId::FIRST)] {
            assert_eq!(ShardKey::decode(&key.encode(JobId(7))), key);
        }
    }
}
