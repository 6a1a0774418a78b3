//! Tests that an index is charged to the run memory.

use super::{LoadedLookup, describe_table};
use crate::error::{RunError, StepError};
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::control::RunControl;
use quipu_kernel::memory::RunMemory;
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupKey};
use quipu_table::infer_bytes;

const BYTES_MAX: u64 = 1 << 30;

/// Returns a lookup whose index takes about 90 kB.
fn lookup() -> LoadedLookup {
    let keys: Vec<String> = (0..10_000).map(|key| key.to_string()).collect();
    let text = format!("k\n{}\n", keys.join("\n"));
    let schema = infer_bytes(text.as_bytes(), true, Default::default()).expect("a table").schema;
    let table = describe_table(schema, text.as_bytes()).expect("read");
    let join = LookupJoin { keys: vec![LookupKey::parse("k")], ..LookupJoin::default() };
    LoadedLookup::new(JobLookup { table, join }, text.into())
}

#[test]
fn unused_lookup_index_is_evicted_when_memory_is_needed() {
    let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 200_000));
    let (first, second) = (lookup(), lookup());
    let index =
        |lookup: &LoadedLookup| lookup.index("l", Default::default(), BYTES_MAX, &memory, &RunControl::default());
    let Ok(used) = index(&first) else { panic!("one index exceeds the budget") };
    assert_eq!(memory.budget().used(), used.memory_bytes());
    assert!(matches!(index(&second), Err(StepError::Memory(_))));
    drop(used);
    assert!(memory.budget().used() > 0, "the index is cached for the next shard");
    assert!(index(&second).is_ok());
    assert!(index(&first).is_ok(), "the evicted index is rebuilt");
    drop((first, second));
    assert_eq!(memory.budget().used(), 0);
}

#[test]
fn cancelled_index_build_can_be_retried() {
    let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", BYTES_MAX));
    let (lookup, cancelled) = (lookup(), RunControl::default());
    cancelled.cancel();
    assert!(matches!(
        lookup.index("l", Default::default(), BYTES_MAX, &memory, &cancelled),
        Err(StepError::Run(RunError::Cancelled))
    ));
    assert!(lookup.index("l", Default::default(), BYTES_MAX, &memory, &RunControl::default()).is_ok());
}
