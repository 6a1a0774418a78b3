//! A lookup table is transferred once, and waits for cache capacity.

use super::{Bench, lease, spec};
use crate::core::CoreEvent;
use crate::core::lookups::LookupCache;
use bytes::Bytes;
use quipu_calc::lookup::describe_table;
use quipu_calc::table::infer_bytes;
use quipu_net::wire::{ShardInput, WorkerCommand, WorkerEvent};
use quipu_spec::error::Code;
use quipu_spec::ids::JobId;
use quipu_spec::lookup::JobLookup;

const TABLE: &[u8] = b"v\n1\n";

/// Opens job 1 anew with the lookup, and leases these shards.
fn open(bench: &mut Bench, namespace: &str, shards: std::ops::Range<u64>) {
    let schema = infer_bytes(TABLE, true, Default::default()).expect("a table").schema;
    let lookup = JobLookup { table: describe_table(schema, TABLE).expect("read"), join: Default::default() };
    let mut spec = (*spec()).clone();
    spec.lookups.insert("l".into(), lookup);
    spec.queue.namespace = namespace.parse().expect("a name");
    let limits = Default::default();
    bench.command(WorkerCommand::OpenJob {
        job: JobId(1),
        spec: spec.into(),
        limits,
        traceparent: None,
        is_recheck: false,
    });
    shards.for_each(|shard| bench.lease(shard, ShardInput::Generated));
}

fn deliver(bench: &mut Bench, shard: u64, offset: u64, bytes: &'static [u8]) {
    bench.command(WorkerCommand::DeliverLookup { lease: lease(shard), offset, bytes: Bytes::from_static(bytes) });
}

/// Returns the shard and offset of each lookup request since the last call.
fn wanted(bench: &mut Bench) -> Vec<(u64, u64)> {
    let request = |event| match event {
        WorkerEvent::LookupWanted { lease, offset } => Some((lease.shard.0, offset)),
        _ => None,
    };
    bench.sent().into_iter().filter_map(request).collect()
}

#[test]
fn lookup_table_is_fetched_once_per_namespace() {
    let mut bench = Bench::new(4, 4);
    open(&mut bench, "a", 0..2);
    deliver(&mut bench, 0, 0, &TABLE[..2]);
    assert!(bench.executed.is_empty());
    deliver(&mut bench, 0, 2, &TABLE[2..]);
    open(&mut bench, "a", 2..3);
    open(&mut bench, "b", 3..4);
    assert_eq!((wanted(&mut bench), bench.executed.len()), (vec![(0, 0), (0, 2), (3, 0)], 3));
}

#[test]
fn refetched_lookup_table_with_a_wrong_digest_is_rejected() {
    let mut bench = Bench::new(2, 2);
    open(&mut bench, "a", 0..2);
    bench.command(WorkerCommand::CancelAttempt { lease: lease(0) });
    assert_eq!(wanted(&mut bench), [(0, 0), (1, 0)]);
    deliver(&mut bench, 1, 0, b"v\n2\n");
    let (sent, changed) = (bench.sent(), Some(Code::TableChanged.into()));
    assert!(matches!(&sent[..], [WorkerEvent::ShardFailed { code, .. }] if *code == changed), "{sent:?}");
    assert!(format!("{sent:?}").contains("lookup l: its content has changed"), "{sent:?}");
    assert!(bench.executed.is_empty());
}

#[test]
fn lookup_table_is_not_fetched_until_it_fits_into_the_cache() {
    let mut bench = Bench::new(4, 4);
    bench.core.lookups = LookupCache::new(TABLE.len() as u64 + 1, false);
    open(&mut bench, "a", 0..1);
    deliver(&mut bench, 0, 0, TABLE);
    open(&mut bench, "b", 1..2);
    open(&mut bench, "a", 2..3);
    assert_eq!(
        (wanted(&mut bench), bench.executed.len()),
        (vec![(0, 0)], 1),
        "no later shard overtakes the waiting one"
    );
    bench.executed.clear();
    bench.step(CoreEvent::ProgressDue);
    deliver(&mut bench, 1, 0, TABLE);
    assert_eq!((wanted(&mut bench), bench.executed.len()), (vec![(1, 0)], 1));
    bench.executed.clear();
    bench.step(CoreEvent::ProgressDue);
    assert_eq!(wanted(&mut bench), [(2, 0)], "the first table was evicted");
}

#[test]
fn lookup_table_larger_than_the_cache_fails_the_job() {
    let mut bench = Bench::new(1, 1);
    bench.core.lookups = LookupCache::new(TABLE.len() as u64 - 1, false);
    open(&mut bench, "a", 0..1);
    let (sent, full) = (bench.sent(), Some(Code::WorkerMemory.into()));
    assert!(matches!(&sent[..], [_, WorkerEvent::ShardFailed { code, .. }] if *code == full), "{sent:?}");
}
