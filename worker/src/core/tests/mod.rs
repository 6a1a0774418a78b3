//! Tests of the worker's state machine, and their harness.

use super::*;
use quipu_net::wire::{Payload, ShardOutput};
use quipu_spec::error::Code;
use quipu_spec::evaluation::{EvalTier, FormulaLimits};
use quipu_spec::ids::{AttemptId, Role, ShardId};
use quipu_spec::job::{JobKind, JobSpec, QueueOptions};

mod adopting;
mod lookups;

const EPOCH: Epoch = Epoch(3);

fn lease(shard: u64) -> Lease {
    Lease { epoch: EPOCH, job: JobId(1), shard: ShardId(shard), attempt: AttemptId(shard) }
}

fn spec() -> Arc<JobSpec> {
    Arc::new(JobSpec::new(JobKind::Eval { formulas: vec![] }))
}

struct Bench {
    core: WorkerCore,
    sent: Vec<WorkerEvent>,
    executed: Vec<(Slot, ShardTask)>,
    /// The first byte of each spilled chunk.
    spilled: Vec<u8>,
    left: bool,
    now: Instant,
}

impl Bench {
    /// Returns a connected and welcomed worker, with job 1 open and every executor ready.
    fn new(slots: u32, credits: u32) -> Self {
        let identity = WorkerIdentity {
            node_id: NodeId::random(Role::Worker),
            generation: Generation(1),
            boot_id: uuid::Uuid::nil(),
            slots,
            credits,
            zone: String::new(),
            weight: 1,
            tier: Default::default(),
        };
        let core = WorkerCore::new(identity, Retirement::default(), false, 1 << 20);
        let mut bench =
            Self { core, sent: vec![], executed: vec![], spilled: vec![], left: false, now: Instant::now() };
        for slot in 0..slots as usize {
            bench.step(CoreEvent::ExecutorReady(slot));
        }
        bench.step(CoreEvent::Connected);
        assert!(matches!(bench.sent.pop(), Some(WorkerEvent::Joined(_))));
        bench.command(WorkerCommand::Welcome { epoch: EPOCH, lease_ttl_ms: 1000, store: uuid::Uuid::nil() });
        let limits = FormulaLimits::default();
        bench.command(WorkerCommand::OpenJob {
            job: JobId(1),
            spec: spec(),
            limits,
            traceparent: None,
            is_recheck: false,
        });
        bench
    }

    fn step(&mut self, event: CoreEvent) {
        let mut effects = vec![];
        self.core.step(self.now, event, &mut effects);
        for effect in effects {
            match effect {
                CoreEffect::Send(event) => self.sent.push(event),
                CoreEffect::Execute { slot, task } => self.executed.push((slot, task)),
                CoreEffect::Spill(_, chunk) => self.spilled.push(chunk[0]),
                CoreEffect::Leave => self.left = true,
            }
        }
    }

    fn command(&mut self, command: WorkerCommand) {
        self.step(CoreEvent::Commanded(command));
    }

    fn lease(&mut self, shard: u64, input: ShardInput) {
        self.command(WorkerCommand::LeaseShard {
            lease: lease(shard),
            first_row: 0,
            rows: 1,
            input,
            deadline_ms: None,
            runs: Default::default(),
            trace: None,
            proof: None,
        });
    }

    fn finish(&mut self, slot: Slot, shard: u64, bytes: &[u8]) {
        let output = ProgramOutput {
            tier: EvalTier::Jit,
            rows: 1,
            failed: 0,
            errors: vec![],
            bytes: Bytes::copy_from_slice(bytes),
            charge: None,
            rows_left: 0,
        };
        self.step(CoreEvent::AttemptFinished { slot, lease: lease(shard), busy_us: 7, result: Ok(output) });
    }

    fn sent(&mut self) -> Vec<WorkerEvent> {
        std::mem::take(&mut self.sent)
    }

    fn executed_shards(&self) -> Vec<(Slot, u64)> {
        self.executed.iter().map(|(slot, task)| (*slot, task.lease.shard.0)).collect()
    }
}

fn failed(reason: &str, code: Option<Code>) -> Result<ProgramOutput, AttemptFailure> {
    Err(AttemptFailure::new(reason.into(), code))
}

fn is_completed(event: &WorkerEvent, shard: u64) -> bool {
    matches!(event, WorkerEvent::ShardCompleted { lease: done, .. } if *done == lease(shard))
}

#[test]
fn worker_rejects_more_leases_than_it_has_credits() {
    let mut bench = Bench::new(1, 2);
    for shard in 0..3 {
        bench.lease(shard, ShardInput::Generated);
    }
    assert_eq!(bench.executed_shards(), [(0, 0)]);
    let sent = bench.sent();
    assert_eq!(sent[..2], [WorkerEvent::ShardAccepted(lease(0)), WorkerEvent::ShardAccepted(lease(1))]);
    assert!(matches!(&sent[2], WorkerEvent::ShardRejected { lease: third, .. } if *third == lease(2)), "{sent:?}");
    bench.finish(0, 0, b"x");
    assert_eq!(bench.executed_shards(), [(0, 0), (0, 1)]);
}

#[test]
fn lease_of_another_epoch_is_refused() {
    let mut bench = Bench::new(1, 2);
    let stale = Lease { epoch: Epoch(2), ..lease(0) };
    let input = ShardInput::Generated;
    bench.command(WorkerCommand::LeaseShard {
        lease: stale,
        first_row: 0,
        rows: 1,
        input,
        deadline_ms: None,
        runs: Default::default(),
        trace: None,
        proof: None,
    });
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardRejected { lease, .. }] if *lease == stale));
    assert!(bench.executed.is_empty());
}

#[test]
fn unacknowledged_output_survives_reconnect() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.finish(0, 0, b"x");
    assert!(is_completed(&bench.sent()[1], 0));
    bench.step(CoreEvent::Disconnected);
    bench.step(CoreEvent::Connected);
    match &bench.sent()[..] {
        [WorkerEvent::Joined(hello)] => {
            assert_eq!(hello.held.iter().map(|held| held.lease).collect::<Vec<_>>(), [lease(0)]);
        }
        other => panic!("{other:?}"),
    }
    bench.command(WorkerCommand::Welcome { epoch: EPOCH, lease_ttl_ms: 1000, store: uuid::Uuid::nil() });
    assert!(is_completed(&bench.sent()[0], 0));
    bench.command(WorkerCommand::AcknowledgeShard { lease: lease(0) });
    bench.step(CoreEvent::Disconnected);
    bench.step(CoreEvent::Connected);
    bench.sent();
    bench.command(WorkerCommand::Welcome { epoch: EPOCH, lease_ttl_ms: 1000, store: uuid::Uuid::nil() });
    assert_eq!(bench.sent(), []);
}

#[test]
fn unacknowledged_output_is_sent_again() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.finish(0, 0, b"x");
    bench.sent();
    for _ in 1..PERIODS_UNANSWERED_MAX {
        bench.step(CoreEvent::ProgressDue);
        assert_eq!(bench.sent(), []);
    }
    bench.step(CoreEvent::ProgressDue);
    assert!(is_completed(&bench.sent()[0], 0));
}

#[test]
fn large_output_is_pulled_in_chunks() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    let bytes = vec![9; INLINE_BYTES_MAX + 5];
    bench.finish(0, 0, &bytes);
    match &bench.sent()[1] {
        WorkerEvent::ShardCompleted { output: ShardOutput { payload: Payload::Ready { len, digest }, .. }, .. } => {
            assert_eq!((*len, *digest), (bytes.len() as u64, *blake3::hash(&bytes).as_bytes()));
        }
        other => panic!("{other:?}"),
    }
    for (offset, expected) in
        [(0, CHUNK_BYTES), (CHUNK_BYTES, bytes.len() - CHUNK_BYTES), (bytes.len(), 0), (usize::MAX, 0)]
    {
        bench.command(WorkerCommand::FetchOutput { lease: lease(0), offset: offset as u64 });
        match bench.sent().pop() {
            Some(WorkerEvent::OutputDelivered { bytes, .. }) => assert_eq!(bytes.len(), expected),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn two_input_chunks_are_requested_at_a_time() {
    let mut bench = Bench::new(1, 2);
    let chunk = CHUNK_BYTES as u64;
    let len = 2 * chunk + 1;
    bench.lease(0, ShardInput::Pulled { len });
    let wanted = |offset| WorkerEvent::InputWanted { lease: lease(0), offset };
    assert_eq!(bench.sent(), [WorkerEvent::ShardAccepted(lease(0)), wanted(0), wanted(chunk)]);
    assert!(bench.executed.is_empty());
    let deliver = |offset: u64, size: u64| WorkerCommand::DeliverInput {
        lease: lease(0),
        offset,
        bytes: vec![1; size as usize].into(),
    };
    bench.command(deliver(0, chunk));
    assert_eq!(bench.sent(), [wanted(2 * chunk)]);
    bench.command(deliver(chunk, chunk));
    bench.command(deliver(2 * chunk, 1));
    match &bench.executed[0].1.input {
        TaskInput::Here(ProgramInput::Records(bytes)) => assert_eq!(bytes.len() as u64, len),
        other => panic!("{other:?}"),
    }
}

#[test]
fn input_chunks_may_arrive_out_of_order() {
    let mut bench = Bench::new(1, 2);
    let chunk = CHUNK_BYTES;
    bench.lease(0, ShardInput::Pulled { len: 2 * chunk as u64 });
    let mut deliver = |offset: usize, byte: u8| {
        let bytes = vec![byte; chunk].into();
        bench.command(WorkerCommand::DeliverInput { lease: lease(0), offset: offset as u64, bytes });
    };
    deliver(chunk, 2);
    deliver(0, 1);
    match &bench.executed[0].1.input {
        TaskInput::Here(ProgramInput::Records(bytes)) => {
            assert_eq!(bytes[..], [vec![1; chunk], vec![2; chunk]].concat()[..]);
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn missing_input_fails_attempt() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Pulled { len: 10 });
    bench.sent();
    bench.command(WorkerCommand::DeliverInput { lease: lease(0), offset: 0, bytes: Bytes::new() });
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardFailed { lease: failed, .. }] if *failed == lease(0)));
}

#[test]
fn large_input_is_spilled_in_order_before_its_shard_runs() {
    let mut bench = Bench::new(1, 2);
    let chunks = SHARD_INPUT_BYTES_MAX / CHUNK_BYTES as u64 + 2;
    bench.lease(0, ShardInput::Pulled { len: chunks * CHUNK_BYTES as u64 });
    for chunk in (0..chunks).map(|chunk| chunk ^ 1) {
        assert!(bench.executed.is_empty());
        let (offset, bytes) = (chunk * CHUNK_BYTES as u64, vec![chunk as u8; CHUNK_BYTES].into());
        bench.command(WorkerCommand::DeliverInput { lease: lease(0), offset, bytes });
    }
    assert_eq!(bench.spilled, Vec::from_iter((0..chunks).map(|chunk| chunk as u8)));
    assert!(matches!(bench.executed[0].1.input, TaskInput::Spilled(_)));
}

#[test]
fn input_that_cannot_be_spilled_is_not_pulled_further() {
    let config = quipu_node::config::WorkerConfig { spill_bytes_max: 1, ..Default::default() };
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Pulled { len: 2 * SHARD_INPUT_BYTES_MAX });
    let TaskInput::Spilled(input) = &bench.core.queue[0].task.input else { panic!("the input is in memory") };
    input.append(&crate::exchange::RunStore::new(&config, 0, false), b"a");
    bench.command(WorkerCommand::DeliverInput { lease: lease(0), offset: 0, bytes: vec![0; CHUNK_BYTES].into() });
    assert_eq!(bench.executed.len(), 1);
}

#[test]
fn shard_of_a_recheck_has_a_fixed_end() {
    for is_recheck in [false, true] {
        let (mut bench, limits) = (Bench::new(1, 2), FormulaLimits::default());
        bench.command(WorkerCommand::OpenJob { job: JobId(1), spec: spec(), limits, traceparent: None, is_recheck });
        bench.lease(0, ShardInput::Generated);
        assert_eq!(bench.executed[0].1.control.has_fixed_end(), is_recheck);
    }
}

#[test]
fn executor_restart_fails_only_its_attempt() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.sent();
    bench.step(CoreEvent::ExecutorReady(0));
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardFailed { lease: failed, .. }] if *failed == lease(0)));
    bench.lease(1, ShardInput::Generated);
    assert_eq!(bench.executed_shards(), [(0, 0), (0, 1)]);
}

#[test]
fn running_and_queued_leases_are_both_renewed() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.lease(1, ShardInput::Generated);
    bench.sent();
    bench.executed[0].1.control.add_rows(5);
    bench.step(CoreEvent::ProgressDue);
    assert_eq!(
        bench.sent(),
        [
            WorkerEvent::ShardProgressed { lease: lease(0), rows_done: 5 },
            WorkerEvent::ShardProgressed { lease: lease(1), rows_done: 0 },
        ]
    );
}

#[test]
fn cancellation_is_answered_for_queued_running_and_unknown_attempts() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.lease(1, ShardInput::Generated);
    bench.sent();
    bench.command(WorkerCommand::CancelAttempt { lease: lease(1) });
    bench.command(WorkerCommand::CancelAttempt { lease: lease(5) });
    let rejected = bench.sent();
    assert_eq!(rejected.len(), 2);
    bench.command(WorkerCommand::CancelAttempt { lease: lease(0) });
    assert!(bench.executed[0].1.control.is_cancelled());
    assert_eq!(bench.sent(), [], "the executor has not stopped yet");
    bench.step(CoreEvent::AttemptFinished { slot: 0, lease: lease(0), busy_us: 1, result: failed("cancelled", None) });
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardRejected { .. }]));
}

#[test]
fn shard_failure_is_reported_with_its_error_code() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.sent();
    let result = failed("a page of 1 GB", Some(Code::WorkerMemory));
    bench.step(CoreEvent::AttemptFinished { slot: 0, lease: lease(0), busy_us: 1, result });
    let (reason, code) = ("a page of 1 GB".into(), Some(Code::WorkerMemory.into()));
    assert_eq!(bench.sent(), [WorkerEvent::ShardFailed { lease: lease(0), reason, code }]);
}

#[test]
fn draining_worker_finishes_running_shards_and_returns_queued_ones() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.lease(1, ShardInput::Generated);
    bench.sent();
    bench.command(WorkerCommand::DrainWorker);
    assert_eq!(bench.sent(), [WorkerEvent::DrainStarted { returned: vec![lease(1)] }]);
    bench.lease(2, ShardInput::Generated);
    assert!(matches!(&bench.sent()[..], [WorkerEvent::ShardRejected { .. }]));
    bench.finish(0, 0, b"x");
    assert!(is_completed(&bench.sent()[0], 0));
    assert!(!bench.left);
    bench.command(WorkerCommand::AcknowledgeShard { lease: lease(0) });
    assert_eq!(bench.sent(), []);
    // Without the master's confirmation, the worker would count as lost.
    assert!(!bench.left);
    bench.command(WorkerCommand::DrainWorker);
    assert!(bench.left);
}

#[test]
fn draining_worker_leaves_after_a_timeout_without_confirmation() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.step(CoreEvent::DrainRequested);
    bench.step(CoreEvent::Disconnected);
    bench.step(CoreEvent::Connected);
    bench.sent();
    bench.command(WorkerCommand::Welcome { epoch: EPOCH, lease_ttl_ms: 1000, store: uuid::Uuid::nil() });
    assert_eq!(bench.sent(), [WorkerEvent::DrainStarted { returned: vec![] }]);
    bench.finish(0, 0, b"x");
    bench.command(WorkerCommand::AcknowledgeShard { lease: lease(0) });
    assert!(!bench.left);
    let mut effects = vec![];
    bench.core.step(Instant::now() + FAREWELL_TIMEOUT, CoreEvent::ProgressDue, &mut effects);
    assert!(effects.iter().any(|effect| matches!(effect, CoreEffect::Leave)));
}

/// Otherwise each refused worker would delay a rolling upgrade by the whole drain timeout.
#[test]
fn refused_worker_can_drain_despite_unacknowledged_outputs() {
    let mut bench = Bench::new(1, 2);
    bench.lease(0, ShardInput::Generated);
    bench.finish(0, 0, b"x");
    bench.step(CoreEvent::Disconnected);
    bench.step(CoreEvent::Connected);
    bench.step(CoreEvent::DrainRequested);
    assert!(!bench.left);
    bench.command(WorkerCommand::Refuse { reason: "another protocol".into() });
    assert!(bench.left);
}

#[test]
fn idle_worker_drains_without_master() {
    let mut bench = Bench::new(1, 2);
    bench.step(CoreEvent::Disconnected);
    bench.step(CoreEvent::DrainRequested);
    assert!(bench.left);
}

#[test]
fn closing_a_job_drops_its_attempts() {
    let mut bench = Bench::new(1, 3);
    bench.lease(0, ShardInput::Generated);
    bench.finish(0, 0, b"x");
    bench.lease(1, ShardInput::Generated);
    bench.lease(2, ShardInput::Generated);
    bench.sent();
    bench.command(WorkerCommand::CloseJob { job: JobId(1) });
    assert!(bench.executed[1].1.control.is_cancelled());
    assert_eq!(bench.sent().len(), 1, "the queued one is answered");
    assert!(bench.core.outputs.is_empty());
}

#[test]
fn worker_drains_after_its_idle_timeout_or_lifetime() {
    let begun = Instant::now();
    let after = |seconds| begun + Duration::from_secs(seconds);
    let tick = |bench: &mut Bench, now| {
        bench.core.step(now, CoreEvent::ProgressDue, &mut vec![]);
        bench.core.draining
    };
    let mut bench = Bench::new(1, 2);
    bench.core.retirement.idle = Some(Duration::from_secs(60));
    assert!(!tick(&mut bench, after(0)));
    bench.lease(0, ShardInput::Generated);
    // The idle time starts only after the long shard has ended.
    assert!(!tick(&mut bench, after(100)));
    bench.finish(0, 0, b"x");
    bench.command(WorkerCommand::AcknowledgeShard { lease: lease(0) });
    assert!(!tick(&mut bench, after(159)));
    assert!(tick(&mut bench, after(160)));

    let mut bench = Bench::new(1, 2);
    bench.core.retirement.at = Some(after(10));
    bench.lease(0, ShardInput::Generated);
    assert!(!tick(&mut bench, after(9)));
    assert!(tick(&mut bench, after(10)) && !bench.core.left, "the worker finishes its current shards");
}

#[test]
fn shard_uses_a_spare_slot_if_another_namespace_runs_long_shards() {
    let mut bench = Bench::new(1, 2);
    bench.step(CoreEvent::ExecutorReady(1));
    let other = JobSpec {
        queue: QueueOptions { namespace: "other".parse().expect("a name"), ..Default::default() },
        ..(*spec()).clone()
    };
    let (spec, limits) = (Arc::new(other), FormulaLimits::default());
    bench.command(WorkerCommand::OpenJob { job: JobId(2), spec, limits, traceparent: None, is_recheck: false });
    let lease_other = |bench: &mut Bench, shard| {
        let (lease, input) = (Lease { job: JobId(2), ..lease(shard) }, ShardInput::Generated);
        bench.command(WorkerCommand::LeaseShard {
            lease,
            first_row: 0,
            rows: 1,
            input,
            deadline_ms: None,
            runs: Default::default(),
            trace: None,
            proof: None,
        });
    };
    bench.lease(0, ShardInput::Generated);
    bench.lease(1, ShardInput::Generated);
    lease_other(&mut bench, 2);
    assert_eq!(bench.executed_shards(), [(0, 0)], "the shard may be a short one");
    bench.now += LONG_SHARD;
    bench.step(CoreEvent::ProgressDue);
    assert_eq!(bench.executed_shards(), [(0, 0), (1, 2)], "one beside it, and none of the first namespace");
    bench.finish(0, 0, b"x");
    assert_eq!(bench.executed_shards(), [(0, 0), (1, 2), (0, 1)]);
}
