//! The attempts that a worker keeps across a restart of its master.

use super::*;
use quipu_spec::evaluation::EvalTier;

const NEXT: Epoch = Epoch(EPOCH.0 + 1);
const STORE: Uuid = Uuid::nil();

/// Returns the lease under which the next epoch adopts an attempt of [`super::lease`].
fn renewed(attempt: u64) -> Lease {
    Lease { epoch: NEXT, job: JobId(1), shard: ShardId(40), attempt: AttemptId(attempt) }
}

impl Bench {
    /// Drops and restores the link, and returns the worker's `Hello`.
    fn reconnect(&mut self) -> Hello {
        self.step(CoreEvent::Disconnected);
        self.step(CoreEvent::Connected);
        match self.sent().pop() {
            Some(WorkerEvent::Joined(hello)) => hello,
            other => panic!("{other:?}"),
        }
    }

    fn welcome(&mut self, epoch: Epoch, store: Uuid) {
        self.command(WorkerCommand::Welcome { epoch, lease_ttl_ms: 1000, store });
    }

    /// Returns a worker with one finished and one running attempt, after a restart of its master.
    fn restarted() -> Self {
        let mut bench = Self::new(2, 4);
        bench.lease(0, ShardInput::Generated);
        bench.lease(1, ShardInput::Generated);
        bench.finish(0, 0, b"x");
        bench.reconnect();
        bench.welcome(NEXT, STORE);
        assert_eq!(bench.sent(), [], "nothing of an older epoch is offered");
        bench
    }
}

#[test]
fn hello_message_lists_finished_attempts_first() {
    let mut bench = Bench::new(2, 4);
    for shard in 0..3 {
        let (first_row, rows, input) = (shard * 10, 10, ShardInput::Generated);
        bench.command(WorkerCommand::LeaseShard {
            lease: lease(shard),
            first_row,
            rows,
            input,
            deadline_ms: None,
            runs: Default::default(),
            trace: None,
            proof: None,
        });
    }
    bench.finish(1, 1, b"x");
    let hello = bench.reconnect();
    assert_eq!(hello.store, Some(STORE));
    let held = |shard: u64| HeldShard { lease: lease(shard), first_row: shard * 10, rows: 10 };
    assert_eq!(hello.held, [held(1), held(0), held(2)]);
}

#[test]
fn first_hello_message_has_no_store_id() {
    let bench = Bench::new(1, 2);
    let core = WorkerCore::new(bench.core.identity.clone(), Retirement::default(), false, 0);
    assert_eq!((core.hello().store, core.hello().held), (None, vec![]));
}

#[test]
fn output_of_an_adopted_attempt_is_reported_under_the_new_lease() {
    let mut bench = Bench::restarted();
    bench.command(WorkerCommand::AdoptShard { held: lease(0), lease: renewed(7) });
    let sent = bench.sent();
    assert!(matches!(&sent[..], [WorkerEvent::ShardCompleted { lease, busy_us: 7, .. }] if *lease == renewed(7)));
    assert_eq!(bench.reconnect().held.iter().map(|held| held.lease).collect::<Vec<_>>(), [renewed(7), lease(1)]);
    bench.command(WorkerCommand::AcknowledgeShard { lease: renewed(7) });
    assert!(bench.core.outputs.is_empty());
}

#[test]
fn adopted_attempt_continues_under_new_lease() {
    let mut bench = Bench::restarted();
    bench.command(WorkerCommand::AdoptShard { held: lease(1), lease: renewed(8) });
    assert_eq!(bench.sent(), [WorkerEvent::ShardAccepted(renewed(8))]);
    bench.step(CoreEvent::ProgressDue);
    assert_eq!(bench.sent(), [WorkerEvent::ShardProgressed { lease: renewed(8), rows_done: 0 }]);
    // The executor still reports under the original lease.
    bench.finish(1, 1, b"y");
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardCompleted { lease, .. }] if *lease == renewed(8)));
    assert!(!bench.executed[1].1.control.is_cancelled());
}

#[test]
fn cancelled_or_failed_adopted_attempt_reports_its_new_lease() {
    let mut bench = Bench::restarted();
    bench.command(WorkerCommand::AdoptShard { held: lease(1), lease: renewed(8) });
    bench.command(WorkerCommand::CancelAttempt { lease: renewed(8) });
    assert!(bench.executed[1].1.control.is_cancelled());
    bench.sent();
    bench.step(CoreEvent::AttemptFinished { slot: 1, lease: lease(1), busy_us: 1, result: failed("cancelled", None) });
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardRejected { lease, .. }] if *lease == renewed(8)));

    let mut bench = Bench::restarted();
    bench.command(WorkerCommand::AdoptShard { held: lease(1), lease: renewed(8) });
    bench.sent();
    bench.step(CoreEvent::ExecutorReady(1));
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardFailed { lease, .. }] if *lease == renewed(8)));
}

#[test]
fn every_command_to_adopt_an_attempt_is_answered() {
    let mut bench = Bench::restarted();
    bench.command(WorkerCommand::AdoptShard { held: lease(9), lease: renewed(9) });
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardRejected { lease, .. }] if *lease == renewed(9)));
    for _ in 0..2 {
        bench.command(WorkerCommand::AdoptShard { held: lease(0), lease: renewed(7) });
        assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardCompleted { lease, .. }] if *lease == renewed(7)));
        bench.command(WorkerCommand::AdoptShard { held: lease(1), lease: renewed(8) });
        assert_eq!(bench.sent(), [WorkerEvent::ShardAccepted(renewed(8))]);
    }
    let stale = Lease { epoch: EPOCH, ..renewed(10) };
    bench.command(WorkerCommand::AdoptShard { held: renewed(7), lease: stale });
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardRejected { lease, .. }] if *lease == stale));
}

#[test]
fn attempts_that_are_not_adopted_are_cancelled_under_the_old_lease() {
    let mut bench = Bench::restarted();
    for shard in 0..2 {
        bench.command(WorkerCommand::AcknowledgeShard { lease: lease(shard) });
        bench.command(WorkerCommand::CancelAttempt { lease: lease(shard) });
    }
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardRejected { lease: first, .. }] if *first == lease(0)));
    assert!(bench.executed[1].1.control.is_cancelled());
    // The attempt finished despite its cancellation, so the answer is its completion.
    bench.finish(1, 1, b"y");
    assert!(is_completed(&bench.sent()[0], 1));
    bench.command(WorkerCommand::AcknowledgeShard { lease: lease(1) });
    assert!(bench.core.outputs.is_empty());
}

#[test]
fn output_is_not_sent_to_a_new_leader_until_it_adopts_the_attempt() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.reconnect();
    bench.finish(0, 0, b"x");
    bench.welcome(NEXT, STORE);
    assert_eq!(bench.sent(), []);
    bench.command(WorkerCommand::AdoptShard { held: lease(0), lease: renewed(1) });
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardCompleted { lease, .. }] if *lease == renewed(1)));
}

#[test]
fn adopted_output_keeps_its_count_of_unprocessed_rows() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    // The worker announces the whole shard to the next master, which assigns all of its rows to the new lease.
    bench.reconnect();
    let (tier, errors, bytes) = (EvalTier::Jit, vec![], Bytes::from_static(b"x"));
    let output = ProgramOutput { tier, rows: 1, failed: 0, errors, bytes, charge: None, rows_left: 1 };
    bench.step(CoreEvent::AttemptFinished { slot: 0, lease: lease(0), busy_us: 7, result: Ok(output) });
    bench.welcome(NEXT, STORE);
    bench.command(WorkerCommand::AdoptShard { held: lease(0), lease: renewed(1) });
    let sent = bench.sent();
    assert!(matches!(&sent[..], [WorkerEvent::ShardCompleted { output, .. }] if output.rows_left == 1), "{sent:?}");
}

#[test]
fn output_is_sent_once_after_reconnecting_in_the_same_epoch() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.reconnect();
    bench.finish(0, 0, b"x");
    assert_eq!(bench.sent(), []);
    bench.welcome(EPOCH, STORE);
    let sent = bench.sent();
    assert!(sent.len() == 1 && is_completed(&sent[0], 0), "{sent:?}");
}

#[test]
fn output_is_eventually_sent_even_if_its_attempt_is_not_adopted() {
    let mut bench = Bench::restarted();
    bench.command(WorkerCommand::CancelAttempt { lease: lease(1) });
    for _ in 0..PERIODS_UNANSWERED_MAX {
        bench.step(CoreEvent::ProgressDue);
    }
    assert!(bench.sent().iter().any(|event| is_completed(event, 0)));
}

#[test]
fn attempts_are_dropped_silently_if_the_master_has_another_store() {
    let mut bench = Bench::new(2, 4);
    for shard in 0..3 {
        bench.lease(shard, ShardInput::Generated);
    }
    bench.finish(0, 0, b"x");
    bench.reconnect();
    // The other store's master may have the same epoch and the same attempt ids.
    bench.welcome(EPOCH, Uuid::from_u128(9));
    assert!(bench.executed[1..].iter().all(|(_, task)| task.control.is_cancelled()));
    assert!(bench.core.outputs.is_empty());
    bench.finish(0, 2, b"x");
    bench.step(CoreEvent::AttemptFinished { slot: 1, lease: lease(1), busy_us: 1, result: failed("cancelled", None) });
    assert_eq!(bench.sent(), []);
    assert_eq!((bench.core.hello().store, bench.core.hello().held), (Some(Uuid::from_u128(9)), vec![]));
    assert_eq!(bench.core.busy_slots(), 0);
    bench.lease(0, ShardInput::Generated);
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardRejected { .. }]), "its job is not open");
}

#[test]
fn leases_are_rejected_while_too_much_output_is_unacknowledged() {
    let mut bench = Bench::new(1, 2);
    let bytes = Bytes::from(vec![0; 64 * 1024 * 1024]);
    for shard in 0..4 {
        bench.lease(shard, ShardInput::Generated);
        let (tier, errors, bytes) = (EvalTier::Jit, vec![], bytes.clone());
        let output = ProgramOutput { tier, rows: 1, failed: 0, errors, bytes, charge: None, rows_left: 0 };
        bench.step(CoreEvent::AttemptFinished { slot: 0, lease: lease(shard), busy_us: 7, result: Ok(output) });
    }
    bench.sent();
    bench.lease(4, ShardInput::Generated);
    match &bench.sent()[..] {
        [WorkerEvent::ShardRejected { reason, .. }] => assert!(reason.contains("acknowledgement"), "{reason}"),
        other => panic!("{other:?}"),
    }
    bench.command(WorkerCommand::AcknowledgeShard { lease: lease(2) });
    bench.lease(4, ShardInput::Generated);
    assert_eq!(bench.sent(), [WorkerEvent::ShardAccepted(lease(4))]);
}
