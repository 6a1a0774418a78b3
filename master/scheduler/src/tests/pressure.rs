//! Host pressure, and how the placement policies react to it.

use super::{Fixture, JOB, leases, plan};
use crate::{JobPlan, SchedulerEvent};
use quipu_spec::ids::WorkerId;
use quipu_spec::scheduling::HostLoad;
use quipu_spec::scheduling::PlacementPolicy;

fn press(fixture: &mut Fixture, worker: u64, cpu_pressure: u8) -> Vec<super::Sent> {
    let host = HostLoad { cpu_pressure, ..HostLoad::default() };
    leases(&fixture.step(SchedulerEvent::HostReported { worker: WorkerId(worker), host }))
}

#[test]
fn overloaded_worker_is_used_only_as_a_last_resort() {
    let mut fixture = Fixture::new();
    fixture.join(1, 1, 4);
    fixture.join(2, 1, 2);
    press(&mut fixture, 1, 96);
    let sent = leases(&fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000) }));
    assert_eq!(sent.iter().map(|sent| sent.worker.0).collect::<Vec<_>>(), [2, 2]);
    let lines = fixture.core.explain(JOB);
    assert!(lines.contains(&"workers on overloaded hosts: 1; they get no new shards".to_owned()), "{lines:?}");
    // A pressure equal to the threshold is allowed.
    assert_eq!(press(&mut fixture, 1, 95).len(), 2, "two credits per slot");
    let mut fixture = Fixture::new();
    fixture.join(1, 1, 2);
    fixture.join(2, 1, 2);
    press(&mut fixture, 1, 100);
    press(&mut fixture, 2, 100);
    assert_eq!(leases(&fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000) })).len(), 4);
}

#[test]
fn worker_under_memory_pressure_counts_as_overloaded() {
    let mut fixture = Fixture::new();
    fixture.join(1, 1, 1);
    fixture.join(2, 1, 1);
    let little = HostLoad { memory_available_bytes: Some((128 << 20) - 1), ..HostLoad::default() };
    fixture.step(SchedulerEvent::HostReported { worker: WorkerId(1), host: little });
    let sent = leases(&fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000) }));
    assert_eq!(sent.iter().map(|sent| sent.worker.0).collect::<Vec<_>>(), [2]);
    let thrashing = HostLoad { memory_pressure: 41, ..HostLoad::default() };
    // With both beyond a threshold, both work.
    let sent = leases(&fixture.step(SchedulerEvent::HostReported { worker: WorkerId(2), host: thrashing }));
    assert_eq!(sent.iter().map(|sent| sent.worker.0).collect::<Vec<_>>(), [1]);
}

#[test]
fn placement_policy_can_be_changed_at_runtime() {
    let mut fixture = Fixture::new();
    fixture.join(1, 4, 8);
    fixture.join(2, 4, 8);
    let mut config = fixture.core.context.config.clone();
    config.settings.placement = PlacementPolicy::ConsistentHash;
    fixture.step(SchedulerEvent::ConfigChanged { config: Box::new(config.clone()) });
    let sent = leases(&fixture.submit(JobPlan { initial_rows: 10, affinity: 7, ..plan(30) }));
    let home = sent[0].worker;
    assert!(sent.len() > 1 && sent.iter().all(|sent| sent.worker == home), "all shards go to one worker: {sent:?}");
    let lines = fixture.core.explain(JOB);
    let expected = format!("placement policy: consistent-hash, which prefers worker-{home} for this formula");
    assert!(lines.contains(&expected), "{lines:?}");
    config.settings.placement = PlacementPolicy::RoundRobin;
    fixture.step(SchedulerEvent::ConfigChanged { config: Box::new(config) });
    assert!(fixture.core.explain(JOB).contains(&"placement policy: round-robin".to_owned()));
}

#[test]
fn shards_are_placed_by_worker_weight_in_an_idle_cluster() {
    let mut fixture = Fixture::new();
    fixture.core.context.config.settings.placement = PlacementPolicy::Weighted;
    fixture.join(1, 100, 200);
    fixture.join(2, 100, 200);
    fixture.core.workers.get_mut(WorkerId(2)).expect("joined").facts.weight = 3;
    let sent = leases(&fixture.submit(JobPlan { initial_rows: 10, ..plan(1_000) }));
    let sent_to = |worker| sent.iter().filter(|sent| sent.worker == WorkerId(worker)).count();
    assert!((sent_to(2)).abs_diff(3 * sent_to(1)) <= 3 && sent.len() >= 100, "{} and {}", sent_to(1), sent_to(2));
}

#[test]
fn workers_nearest_to_the_data_get_shards_first() {
    let mut fixture = Fixture::new();
    for (worker, zone) in [(1, "us/a"), (2, "eu/b"), (3, "eu/a")] {
        let node = quipu_spec::ids::NodeId::try_from(format!("worker-{worker}")).expect("a node id");
        let facts = crate::WorkerFacts { node, slots: 1, credits: 2, zone: zone.into(), weight: 1 };
        fixture.step(SchedulerEvent::WorkerJoined { worker: WorkerId(worker), facts, held: Vec::new() });
    }
    let sent = leases(&fixture.submit(JobPlan { initial_rows: 10, data_zone: Some("eu/a".into()), ..plan(1_000) }));
    assert_eq!(sent.iter().map(|sent| sent.worker.0).collect::<Vec<_>>(), [3, 3, 2, 2, 1, 1]);
}
