//! An appended field gets its default only if the record ends exactly before it.

use crate::progress::{Checkpoint, Progress, StoredRuns};
use crate::record::{FORMAT_VERSION, Meta, OutputRecord, ShardRecord, Table, decode, encode};
use crate::shard_key::ChunkId;
use quipu_spec::ids::{NodeId, ShardId};

/// Decodes a record of shard 1 with 2 rows and no output, followed by the bytes `made_by`.
fn shard(made_by: &[u8]) -> Option<ShardRecord> {
    decode(Table::Shards, &[&[FORMAT_VERSION, 1, 2, 0], made_by].concat()).ok()
}

/// Decodes an empty progress record followed by the bytes `end`.
fn progress(end: &[u8]) -> Option<Progress> {
    decode(Table::Progress, &[&encode(&Progress::default()), end].concat()).ok()
}

#[test]
fn old_record_without_an_appended_field_gets_the_default() {
    let expected = ShardRecord { shard: ShardId(1), rows: 2, output: OutputRecord::None, made_by: None };
    assert_eq!(shard(&[]), Some(expected));
}

#[test]
fn appended_field_is_decoded_when_the_record_has_it() {
    assert_eq!(shard(&[1, 1, b'w']).expect("decodes").made_by, NodeId::try_from("w".to_owned()).ok());
}

#[test]
fn record_with_a_damaged_appended_field_is_rejected() {
    assert_eq!(shard(&[7, 1, b'w']), None);
}

#[test]
fn record_with_a_truncated_appended_field_is_rejected() {
    assert_eq!(shard(&[1]), None);
    assert_eq!(shard(&[1, 2, b'w']), None);
}

#[test]
fn record_that_ends_within_a_number_is_rejected() {
    let bytes = encode(&Meta { last_ms: 300, ..Meta::default() });
    assert!(decode::<Meta>(Table::Meta, &bytes[..bytes.len() - 1]).is_err());
}

#[test]
fn old_progress_record_that_ends_with_a_file_length_is_decoded() {
    for length in [0_u64, 4_097, 1 << 40] {
        assert_eq!(progress(&encode(&length)[1..]), Some(Progress::default()), "{length}");
    }
}

#[test]
fn progress_record_with_damaged_checkpoints_is_rejected() {
    let checkpoint = Checkpoint::without_chunks(5, ChunkId(9));
    let runs = encode(&Some(StoredRuns { present: checkpoint.clone(), coming: checkpoint })).split_off(1);
    assert!(progress(&runs).expect("decodes").runs.is_some());
    for len in 1..runs.len() {
        assert_eq!(progress(&runs[..len]), None, "truncated to {len} bytes");
    }
    assert_eq!(progress(&[&[3], &runs[1..]].concat()), None);
}
