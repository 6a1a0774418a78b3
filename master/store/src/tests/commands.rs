//! The effects of commands.

use super::*;
use crate::apply::apply;
use crate::command::{CheckpointChunk, JoinCommand, LeftOut, LogEntry, VerifiedCounts};
use crate::keys::{KeyOwner, scoped_key};
use crate::kv::{Draft, Kv, MemoryKv};
use crate::reads::Reads;
use crate::record::{JoinTokenRecord, Meta, OutputState, RunHistory, Table, encode, job_key, pair_key};
use proptest::collection::vec;
use proptest::prelude::{prop_assert_eq, proptest};
use quipu_api::service::{Code, ScheduleChange, ServiceError};
use quipu_spec::access::Namespace;
use quipu_spec::block::RowError;
use quipu_spec::ids::{NodeId, ScheduleId, TokenId};
use std::sync::atomic::{AtomicU64, Ordering};

/// Returns an in-memory store whose clock is fixed at 100 ms, and its epoch.
fn memory() -> (Store, Epoch) {
    by_clock(&Arc::new(AtomicU64::new(100)))
}

fn by_clock(clock: &Arc<AtomicU64>) -> (Store, Epoch) {
    let clock = Arc::clone(clock);
    let store = start(Opened::in_memory().by_clock(move || clock.load(Ordering::Relaxed)));
    let epoch = lead(&store);
    (store, epoch)
}

/// Returns the number of pending dependencies over all jobs.
fn waits(store: &Store) -> usize {
    Draft::new(store.kv()).pairs(Table::Waits, &[], &[0xff; 17]).expect("read").len()
}

fn state(store: &Store, job: u64) -> JobState {
    store.job(JobId(job)).expect("read").expect("exists").state
}

#[test]
fn idempotency_key_identifies_one_job() {
    let (store, _) = memory();
    let mut other = new_job(Some("k"));
    other.digest = [2; 32];
    let outcomes = decide(&store, vec![submit(new_job(Some("k"))), submit(new_job(Some("k"))), submit(other)]);
    assert_eq!(outcomes, [CommandOutcome::Accepted(JobId(1)), CommandOutcome::Known(1), CommandOutcome::KeyReused(1)]);
    assert_eq!(decide(&store, vec![submit(new_job(Some("k")))]), [CommandOutcome::Known(1)], "in a later commit too");
    assert_eq!(decide(&store, vec![submit(new_job(None))]), [CommandOutcome::Accepted(JobId(2))]);
}

#[test]
fn webhook_is_pending_until_it_is_dropped_or_its_job_is_deleted() {
    let (store, epoch) = memory();
    let with_webhook = || {
        let mut job = new_job(None);
        job.notify = Some("https://a.example".into());
        submit(job)
    };
    decide(&store, vec![with_webhook(), submit(new_job(None)), with_webhook(), with_webhook()]);
    decide(&store, vec![conclude(1, epoch, JobState::Succeeded), conclude(3, epoch, JobState::Failed)]);
    let wanted = |after: u64| {
        let mut jobs = Vec::new();
        store.notices(JobId(after), &mut |job| jobs.push(job.0)).expect("read");
        jobs
    };
    assert_eq!((wanted(0), wanted(1), wanted(4)), (vec![1, 3, 4], vec![3, 4], vec![]));
    assert_eq!(store.notice(JobId(1)).expect("read").as_deref(), Some("https://a.example"));
    decide(&store, vec![Command::DropNotice { job: JobId(1) }, Command::Forget { job: JobId(3) }]);
    assert_eq!(wanted(0), [4]);
}

#[test]
fn commit_state_of_an_output_is_cleared_only_when_its_job_succeeds() {
    let (store, epoch) = memory();
    let set = |job, state| Command::SetOutput { job: JobId(job), epoch, state };
    let outputs = || [1, 2].map(|job| store.job(JobId(job)).expect("read").expect("exists").output);
    decide(&store, vec![submit(new_job(None)), submit(new_job(None))]);
    decide(&store, vec![set(1, Some(OutputState::Committing)), set(2, Some(OutputState::Staged))]);
    decide(&store, vec![conclude(1, epoch, JobState::Succeeded), conclude(2, epoch, JobState::Failed)]);
    assert_eq!(outputs(), [None, Some(OutputState::Staged)]);
    decide(&store, vec![set(1, Some(OutputState::Staged)), set(2, None)]);
    assert_eq!(outputs(), [None, None]);
}

#[test]
fn job_waits_for_the_job_that_computes_its_totals() {
    let (store, epoch) = memory();
    let plan = |spec: &'static str, totals| {
        Command::Plan(Box::new(crate::command::PlanStep { job: JobId(1), epoch, spec: spec.into(), totals }))
    };
    let state = || store.job(JobId(1)).expect("read").map(|record| (record.state, record.awaited_totals()));
    decide(&store, vec![submit(new_job(None)), plan("resolved", Some(new_job(None)))]);
    assert_eq!(state(), Some((JobState::Waiting, Some(JobId(2)))));
    assert_eq!(decide(&store, vec![plan("early", None)]), [CommandOutcome::Ignored]);
    decide(&store, vec![conclude(2, epoch, JobState::Failed)]);
    assert_eq!(state(), Some((JobState::Queued, Some(JobId(2)))));
    decide(&store, vec![plan("bound", None)]);
    assert_eq!(state(), Some((JobState::Queued, None)));
    assert_eq!(store.planned_spec(JobId(1)).expect("read").as_deref(), Some(&b"bound"[..]));
    decide(&store, vec![conclude(1, epoch, JobState::Failed), Command::Forget { job: JobId(1) }]);
    assert_eq!(store.planned_spec(JobId(1)).expect("read"), None);
}

#[test]
fn completion_that_overlaps_recorded_rows_is_ignored() {
    let (store, epoch) = memory();
    decide(&store, vec![submit(new_job(None))]);
    let inline = |text: &'static str| OutputRecord::Inline(Bytes::from_static(text.as_bytes()));
    let outcomes = decide(
        &store,
        vec![
            complete(1, epoch, 10, 10, inline("b")),
            complete(1, epoch, 0, 11, inline("x")),
            complete(1, epoch, 19, 1, inline("x")),
            complete(1, epoch, 0, 10, inline("a")),
            complete(1, epoch, 0, 0, inline("x")),
        ],
    );
    assert_eq!(
        outcomes,
        [
            CommandOutcome::Done,
            CommandOutcome::Ignored,
            CommandOutcome::Ignored,
            CommandOutcome::Done,
            CommandOutcome::Ignored
        ]
    );
    let progress = store.progress(JobId(1)).expect("read");
    assert_eq!((progress.ranges, progress.shards, progress.next_shard), (vec![(0, 20)], 2, 11));
    assert_eq!(store.output(JobId(1), 0).expect("read"), Some(inline("a")), "the first completion stands");
}

#[test]
fn rows_are_computed_again_when_their_output_is_lost() {
    let (store, epoch) = memory();
    let filed = || OutputRecord::Filed { len: 3, digest: [7; 32] };
    let again = |job, epoch, shards: &[u64]| Command::RunAgain { job: JobId(job), epoch, shards: shards.to_vec() };
    decide(&store, vec![submit(new_job(None)), submit(new_job(None))]);
    let inline = OutputRecord::Inline(Bytes::from_static(b"x"));
    decide(&store, vec![complete(1, epoch, 0, 5, filed()), complete(1, epoch, 5, 5, inline)]);
    assert_eq!(decide(&store, vec![again(1, Epoch(99), &[0]), again(9, epoch, &[0])])[0], CommandOutcome::Stale);
    assert_eq!(decide(&store, vec![again(1, epoch, &[0, 77])]), [CommandOutcome::Done]);
    let progress = store.progress(JobId(1)).expect("read");
    assert_eq!((progress.ranges, progress.shards), (vec![(5, 10)], 1), "the inline output stays");
    assert_eq!(decide(&store, vec![complete(1, epoch, 0, 5, filed())]), [CommandOutcome::Done], "it counts again");

    // Failed rows are not recorded per shard, so all shards run again.
    let mut failed = complete(2, epoch, 0, 5, filed());
    if let Command::Complete(done) = &mut failed {
        done.failed = 2;
    }
    decide(&store, vec![failed, complete(2, epoch, 5, 5, filed()), again(2, epoch, &[5])]);
    let progress = store.progress(JobId(2)).expect("read");
    assert_eq!((progress.rows(), progress.failed, progress.shards), (0, 0, 0));
}

#[test]
fn command_from_a_stale_epoch_changes_nothing() {
    let (store, old) = memory();
    decide(&store, vec![submit(new_job(None))]);
    let new = lead(&store);
    assert!(new > old);
    let from_old = vec![complete(1, old, 0, 1, OutputRecord::None), conclude(1, old, JobState::Failed)];
    assert_eq!(decide(&store, from_old), [CommandOutcome::Stale, CommandOutcome::Stale]);
    assert_eq!(state(&store, 1), JobState::Queued);
    assert_eq!(decide(&store, vec![conclude(1, new, JobState::Succeeded)]), [CommandOutcome::Done]);
}

#[test]
fn ended_job_ignores_later_commands() {
    let (store, epoch) = memory();
    decide(&store, vec![submit(new_job(None)), conclude(1, epoch, JobState::Succeeded)]);
    let outcomes =
        decide(&store, vec![conclude(1, epoch, JobState::Failed), complete(1, epoch, 0, 1, OutputRecord::None)]);
    assert_eq!(outcomes, [CommandOutcome::Ignored, CommandOutcome::Ignored]);
    assert_eq!(state(&store, 1), JobState::Succeeded);
}

#[test]
fn partials_are_merged_in_batches() {
    use quipu_calc::reduce::{ReducerSet, parse_reductions};
    let (store, epoch) = memory();
    decide(&store, vec![submit(new_job(None))]);
    let empty = ReducerSet::new(&parse_reductions("count").expect("reductions"), &[], false).expect("set").to_bytes();
    for row in 0..200 {
        let partial = OutputRecord::Partial(Bytes::from(empty.clone()));
        assert_eq!(decide(&store, vec![complete(1, epoch, row, 1, partial)]), [CommandOutcome::Done]);
    }
    let mut kept = 0;
    let count = |store: &Store, kept: &mut i32| {
        *kept = 0;
        store
            .shards(JobId(1), &mut |_, _| {
                *kept += 1;
                true
            })
            .expect("read");
    };
    count(&store, &mut kept);
    let progress = store.progress(JobId(1)).expect("read");
    assert_eq!((progress.shards, progress.unmerged, kept), (200, 200 % 64, 200 % 64));
    assert_eq!(progress.partial.as_deref(), Some(&empty[..]));
    decide(&store, vec![conclude(1, epoch, JobState::Succeeded)]);
    count(&store, &mut kept);
    assert_eq!((kept, store.progress(JobId(1)).expect("read").shards), (0, 0));
    assert_eq!(store.job(JobId(1)).expect("read").expect("exists").shards_done, 200);
}

#[test]
fn fully_written_checkpoint_replaces_the_partials_that_it_covers() {
    use CommandOutcome::{Done, Ignored};
    let (store, epoch) = memory();
    let run = |row, text: &'static str| complete(1, epoch, row, 1, OutputRecord::Run(text.into()));
    let chunk = |rows, number, is_last, text: &'static str| {
        let (job, ranges, partial) = (JobId(1), vec![(0, rows)], text.into());
        Command::AddChunk(Box::new(CheckpointChunk { job, epoch, ranges, number, is_last, partial }))
    };
    // Lists the stored partials. Those that do not count yet are in parentheses.
    let kept = || {
        let (progress, mut texts) = (store.progress(JobId(1)).expect("read"), Vec::new());
        let mut each = |key, shard: crate::record::ShardRecord| {
            let text = String::from_utf8_lossy(shard.output.partial().expect("a partial")).into_owned();
            texts.push(if progress.counts(key) { text } else { format!("({text})") });
            true
        };
        store.shards(JobId(1), &mut each).expect("read");
        (texts.join(" "), progress.unmerged)
    };
    decide(&store, vec![submit(new_job(None)), run(0, "a"), run(1, "b"), run(2, "c"), run(3, "d")]);
    for (command, outcome, texts, unmerged) in [
        (chunk(2, 1, true, "early"), Ignored, "a b c d", 4),
        (chunk(1, 0, false, "A1"), Done, "a b c d (A1)", 4),
        (chunk(1, 1, false, "A2"), Done, "a b c d (A1) (A2)", 4),
        (chunk(2, 0, false, "B1"), Done, "a b c d (B1)", 4),
        (chunk(1, 1, true, "of another"), Ignored, "a b c d (B1)", 4),
        (chunk(2, 1, true, "B2"), Done, "c d B1 B2", 2),
        (chunk(2, 0, true, "again"), Ignored, "c d B1 B2", 2),
        (chunk(4, 0, true, "D"), Done, "D", 0),
        (conclude(1, epoch, JobState::Succeeded), Done, "", 0),
        (chunk(5, 0, true, "late"), Ignored, "", 0),
    ] {
        assert_eq!((decide(&store, vec![command]), kept()), (vec![outcome], (texts.to_owned(), unmerged)));
    }
}

#[test]
fn job_keeps_the_errors_of_its_lowest_numbered_failed_rows() {
    let (store, epoch) = memory();
    decide(&store, vec![submit(new_job(None))]);
    for row in (0..30_u64).rev() {
        let Command::Complete(mut done) = complete(1, epoch, row, 1, OutputRecord::None) else { unreachable!() };
        done.failed = 1;
        done.errors = vec![RowError::new(row, Code::IntOverflow, "m")];
        decide(&store, vec![Command::Complete(done)]);
    }
    decide(&store, vec![conclude(1, epoch, JobState::Succeeded)]);
    let record = store.job(JobId(1)).expect("read").expect("exists");
    assert_eq!(record.rows_failed, 30);
    assert_eq!(record.row_errors.iter().map(|error| error.row).collect::<Vec<_>>(), (0..10).collect::<Vec<_>>());
}

#[test]
fn dependent_jobs_are_queued_or_failed_when_a_dependency_ends() {
    let (store, epoch) = memory();
    let (success, any) = (DependencyEnd::Success, DependencyEnd::Any);
    decide(
        &store,
        vec![
            submit(new_job(None)),
            submit(new_job(None)),
            submit(waiting_job(&[(1, success), (2, any)])),
            submit(waiting_job(&[(2, success)])),
            submit(waiting_job(&[(4, success)])),
            submit(waiting_job(&[(5, any)])),
        ],
    );
    assert_eq!([3, 4, 5, 6].map(|job| state(&store, job)), [JobState::Waiting; 4]);
    decide(&store, vec![conclude(1, epoch, JobState::Succeeded)]);
    assert_eq!(state(&store, 3), JobState::Waiting);
    decide(&store, vec![conclude(2, epoch, JobState::Failed)]);
    assert_eq!(
        [3, 4, 5, 6].map(|job| state(&store, job)),
        [JobState::Queued, JobState::Failed, JobState::Failed, JobState::Queued]
    );
    let error = store.job(JobId(5)).expect("read").expect("exists").error.expect("why");
    assert_eq!((error.code.as_str(), error.message.contains("job 4")), ("dependency_failed", true));
    // An ended dependency takes effect immediately, and an unknown one is refused, so there are no cycles.
    let outcomes = decide(
        &store,
        vec![
            submit(waiting_job(&[(2, success)])),
            submit(waiting_job(&[(1, success)])),
            submit(waiting_job(&[(9, any)])),
        ],
    );
    assert_eq!(
        outcomes,
        [CommandOutcome::Accepted(JobId(7)), CommandOutcome::Accepted(JobId(8)), CommandOutcome::Unknown]
    );
    assert_eq!([7, 8].map(|job| state(&store, job)), [JobState::Failed, JobState::Queued]);
}

#[test]
fn failure_propagates_along_a_long_chain_of_dependent_jobs() {
    let (store, epoch) = memory();
    decide(&store, vec![submit(new_job(None))]);
    for job in 1..2_000 {
        decide(&store, vec![submit(waiting_job(&[(job, DependencyEnd::Success)]))]);
    }
    decide(&store, vec![conclude(1, epoch, JobState::Cancelled)]);
    assert_eq!(state(&store, 2_000), JobState::Failed);
    assert_eq!(waits(&store), 0);
}

#[test]
fn dependent_jobs_beyond_the_limit_are_refused() {
    let (store, _) = memory();
    decide(&store, vec![submit(new_job(None))]);
    let mut waiting = waiting_job(&[(1, DependencyEnd::Any)]);
    waiting.dependents_max = 1;
    let outcomes = decide(&store, vec![submit(waiting.clone()), submit(waiting)]);
    assert_eq!(outcomes, [CommandOutcome::Accepted(JobId(2)), CommandOutcome::TooManyDependents(JobId(1))]);
}

#[test]
fn scheduled_job_is_released_only_at_its_start_time() {
    let clock = Arc::new(AtomicU64::new(100));
    let (store, epoch) = by_clock(&clock);
    let mut later = new_job(None);
    later.not_before_ms = Some(2_000);
    decide(&store, vec![submit(later)]);
    assert_eq!(state(&store, 1), JobState::Scheduled);
    for (now_ms, outcome) in
        [(1_999, CommandOutcome::Ignored), (2_000, CommandOutcome::Done), (2_001, CommandOutcome::Ignored)]
    {
        clock.store(now_ms, Ordering::Relaxed);
        assert_eq!(decide(&store, vec![Command::Release { job: JobId(1) }]), [outcome]);
    }
    let error = crate::record::ErrorRecord {
        kind: quipu_api::service::ErrorKind::Internal,
        code: "spool_write".into(),
        message: "m".into(),
        position: None,
    };
    decide(&store, vec![complete(1, epoch, 0, 5, OutputRecord::None)]);
    decide(&store, vec![Command::Postpone { job: JobId(1), epoch, not_before_ms: 9_000, error }]);
    let record = store.job(JobId(1)).expect("read").expect("exists");
    assert_eq!((record.state, record.retries), (JobState::Scheduled, 1));
    assert_eq!(store.progress(JobId(1)).expect("read").rows(), 5, "completed rows are kept");
}

#[test]
fn deleted_job_leaves_no_records() {
    let (store, epoch) = memory();
    let forget = || Command::Forget { job: JobId(1) };
    decide(
        &store,
        vec![submit(new_job(Some("k"))), complete(1, epoch, 0, 1, OutputRecord::Inline(Bytes::from_static(b"x")))],
    );
    assert_eq!(decide(&store, vec![forget()]), [CommandOutcome::NotEnded]);
    decide(&store, vec![conclude(1, epoch, JobState::Succeeded), forget()]);
    assert_eq!(decide(&store, vec![forget()]), [CommandOutcome::Unknown]);
    assert_eq!(
        (
            store.job(JobId(1)).expect("read"),
            store.spec(JobId(1)).expect("read"),
            store.result(JobId(1)).expect("read")
        ),
        (None, None, None)
    );
    assert_eq!(store.output(JobId(1), 0).expect("read"), None);
    assert_eq!(
        decide(&store, vec![submit(new_job(Some("k")))]),
        [CommandOutcome::Accepted(JobId(2))],
        "job ids are not reused"
    );
}

#[test]
fn scheduled_run_is_submitted_once() {
    let (store, _) = memory();
    let add = || Command::AddSchedule { spec: Bytes::from_static(b"{}"), key: Some(("s".into(), [3; 32])) };
    assert_eq!(
        decide(&store, vec![add(), add()]),
        [CommandOutcome::Scheduled(ScheduleId(1)), CommandOutcome::Known(1)]
    );
    let run = |due_ms| {
        let mut job = new_job(None);
        (job.facts.schedule, job.due_ms) = (Some(ScheduleId(1)), Some(due_ms));
        submit(job)
    };
    assert_eq!(
        decide(&store, vec![run(200), run(200), run(100)]),
        [CommandOutcome::Accepted(JobId(1)), CommandOutcome::Ignored, CommandOutcome::Ignored]
    );
    let skip = |up_to_ms| Command::SkipRuns { schedule: ScheduleId(1), up_to_ms, runs: 2, reason: LeftOut::Missed };
    assert_eq!(
        decide(&store, vec![skip(400), skip(300), run(300)]),
        [CommandOutcome::Done, CommandOutcome::Ignored, CommandOutcome::Ignored]
    );
    let change = |change| Command::ChangeSchedule { schedule: ScheduleId(1), change };
    assert_eq!(
        decide(&store, vec![change(ScheduleChange::Pause), run(500)]),
        [CommandOutcome::Done, CommandOutcome::Ignored]
    );
    assert_eq!(
        decide(&store, vec![change(ScheduleChange::Resume), run(500)]),
        [CommandOutcome::Done, CommandOutcome::Accepted(JobId(2))]
    );
    let record = store.schedule(ScheduleId(1)).expect("read").expect("exists");
    assert_eq!((record.runs, record.missed, record.last_job, record.last_at_ms), (2, 2, Some(JobId(2)), Some(500)));
    assert_eq!(
        decide(&store, vec![change(ScheduleChange::Remove), run(600)]),
        [CommandOutcome::Done, CommandOutcome::Unknown]
    );
}

#[test]
fn schedule_keeps_its_history_after_its_jobs_are_deleted() {
    let (store, epoch) = memory();
    let schedule = ScheduleId(1);
    decide(&store, vec![Command::AddSchedule { spec: Bytes::from_static(b"{}"), key: None }]);
    let run = |due_ms| {
        let mut job = new_job(None);
        (job.facts.schedule, job.due_ms) = (Some(schedule), Some(due_ms));
        submit(job)
    };
    let end = |job, state| conclude(job, epoch, state);
    decide(&store, vec![run(200), run(300), run(400), run(500)]);
    let error = ServiceError::new(Code::NamespaceJobs, "full").into();
    decide(
        &store,
        vec![
            end(1, JobState::Succeeded),
            end(2, JobState::Failed),
            end(3, JobState::Cancelled),
            Command::SkipRuns { schedule, up_to_ms: 600, runs: 1, reason: LeftOut::Refused(error) },
            Command::Forget { job: JobId(3) },
        ],
    );
    let history = || store.schedule(schedule).expect("read").expect("exists").history;
    let RunHistory { succeeded, failed, cancelled, refused, failures_in_a_row, last_end, .. } = history();
    assert_eq!((succeeded, failed, cancelled, refused, failures_in_a_row), (1, 1, 1, 1, 2));
    assert_eq!(last_end.map(|end| (end.job, end.state)), Some((JobId(3), JobState::Cancelled)));
    decide(&store, vec![end(4, JobState::Succeeded)]);
    assert_eq!(history().failures_in_a_row, 0);
}

#[test]
fn manual_run_does_not_advance_its_schedule() {
    let (store, _) = memory();
    let schedule = ScheduleId(1);
    decide(&store, vec![Command::AddSchedule { spec: Bytes::from_static(b"{}"), key: None }]);
    let run = |due_ms| {
        let mut job = new_job(None);
        (job.facts.schedule, job.due_ms) = (Some(schedule), due_ms);
        submit(job)
    };
    let record = || store.schedule(schedule).expect("read").expect("exists");
    decide(&store, vec![Command::ChangeSchedule { schedule, change: ScheduleChange::Pause }]);
    assert_eq!(decide(&store, vec![run(None)]), [CommandOutcome::Accepted(JobId(1))], "also while it is paused");
    assert_eq!((record().decided_ms, record().last_job, record().runs), (100, Some(JobId(1)), 1));
    let edit = |decided_ms| Command::EditSchedule { schedule, spec: Bytes::from_static(b"[]"), decided_ms };
    decide(&store, vec![edit(None)]);
    assert_eq!((record().decided_ms, &record().spec[..]), (100, &b"[]"[..]));
    decide(&store, vec![edit(Some(300)), edit(Some(200))]);
    assert_eq!(record().decided_ms, 300, "no run is decided twice");
    decide(&store, vec![Command::ChangeSchedule { schedule, change: ScheduleChange::Remove }]);
    assert_eq!(decide(&store, vec![run(None), edit(None)]), [CommandOutcome::Unknown, CommandOutcome::Unknown]);
}

#[test]
fn schedule_created_while_the_clock_was_ahead_still_advances() {
    const DAY: u64 = 86_400_000;
    let clock = Arc::new(AtomicU64::new(200 * DAY));
    let (store, _) = by_clock(&clock);
    let schedule = ScheduleId(1);
    decide(&store, vec![Command::AddSchedule { spec: Bytes::from_static(b"{}"), key: None }]);
    clock.store(DAY, Ordering::Relaxed);
    let skip = |up_to_ms| vec![Command::SkipRuns { schedule, up_to_ms, runs: 1, reason: LeftOut::Missed }];
    assert_eq!(decide(&store, skip(DAY)), [CommandOutcome::Done]);
    assert_eq!(store.schedule(schedule).expect("read").expect("exists").decided_ms, DAY);
    assert_eq!(decide(&store, skip(DAY)), [CommandOutcome::Ignored], "once");
}

#[test]
fn store_state_is_independent_of_batching_and_storage_backend() {
    let bytes = |store: &Store| {
        let mut all = Vec::new();
        for table in crate::record::Table::ALL {
            // The store's id does not depend on the commands.
            if table == crate::record::Table::Meta {
                continue;
            }
            store
                .kv()
                .scan(table, &[], &[0xff; 20], &mut |key, value| {
                    all.push((table, key.to_vec(), value.to_vec()));
                    Ok(true)
                })
                .expect("read");
        }
        all
    };
    let commands = |epoch| {
        let mut commands: Vec<Command> = (0..50).map(|n| submit(new_job(Some(&format!("k{n}"))))).collect();
        commands.extend(
            (0..50).map(|n| complete(1 + n % 7, epoch, n, 1, OutputRecord::Inline(Bytes::from(vec![n as u8])))),
        );
        commands.extend(
            (1..20).map(|n| conclude(n, epoch, if n % 3 == 0 { JobState::Failed } else { JobState::Succeeded })),
        );
        commands.extend((5..9).map(|n| Command::Forget { job: JobId(n) }));
        commands
    };
    let ((one, epoch), (other, _)) = (memory(), memory());
    decide(&one, commands(epoch));
    for command in commands(epoch) {
        decide(&other, vec![command]);
    }
    assert_eq!(bytes(&one), bytes(&other), "batching does not affect the state");
    let dir = tempfile::tempdir().expect("a directory");
    let disk = start(Opened::on_disk(dir.path()).expect("opens").by_clock(|| 100));
    let epoch = lead(&disk);
    decide(&disk, commands(epoch));
    assert_eq!(bytes(&one), bytes(&disk), "disk and memory agree");
}

fn job_in(namespace: &str, key: &str, digest: u8) -> Command {
    let mut job = new_job(Some(key));
    job.facts.namespace = namespace.parse().expect("a namespace");
    job.digest = [digest; 32];
    submit(job)
}

fn schedule_in(namespace: &str, key: &str, digest: u8) -> Command {
    let spec = format!(
        r#"{{"cron":"* * * * *","job":{{"kind":{{"eval":{{"formulas":["1"]}}}},"queue":{{"namespace":"{namespace}"}}}}}}"#
    );
    serde_json::from_str::<quipu_spec::job::ScheduleSpec>(&spec).expect("a spec");
    Command::AddSchedule { spec: spec.into(), key: Some((key.into(), [digest; 32])) }
}

fn with_key(owner: KeyOwner, namespace: &str, key: &str, digest: u8) -> Command {
    let scoped = scoped_key(owner, namespace, key);
    match owner {
        KeyOwner::Job => job_in(namespace, &scoped, digest),
        KeyOwner::Schedule => schedule_in(namespace, &scoped, digest),
    }
}

#[test]
fn idempotency_keys_are_scoped_by_namespace_and_kind() {
    use KeyOwner::{Job, Schedule};
    let (store, _) = memory();
    let keys = [
        with_key(Job, "default", "n/k", 1),
        with_key(Job, "n", "k", 1),
        with_key(Schedule, "default", "k", 1),
        with_key(Schedule, "n", "k", 1),
        with_key(Job, "default", "k", 1),
    ];
    let first = decide(&store, keys.to_vec());
    assert_eq!(
        first,
        [
            CommandOutcome::Accepted(JobId(1)),
            CommandOutcome::Accepted(JobId(2)),
            CommandOutcome::Scheduled(ScheduleId(1)),
            CommandOutcome::Scheduled(ScheduleId(2)),
            CommandOutcome::Accepted(JobId(3)),
        ]
    );
    assert_eq!(decide(&store, keys.to_vec()), [1, 2, 1, 2, 3].map(CommandOutcome::Known));
    let others = vec![with_key(Schedule, "n", "k", 2), with_key(Job, "n", "k", 2)];
    assert_eq!(decide(&store, others), [2, 2].map(CommandOutcome::KeyReused));
}

#[test]
fn legacy_idempotency_key_matches_only_its_namespace_and_kind() {
    use KeyOwner::{Job, Schedule};
    let (store, epoch) = memory();
    // The legacy format: `key` in the default namespace and for schedules, `namespace/key` otherwise.
    let old = decide(
        &store,
        vec![
            job_in("default", "k", 1),
            job_in("n", "n/k", 1),
            job_in("default", "m/k", 1),
            schedule_in("n", "nightly", 1),
        ],
    );
    assert!(matches!(
        old[..],
        [
            CommandOutcome::Accepted(_),
            CommandOutcome::Accepted(_),
            CommandOutcome::Accepted(_),
            CommandOutcome::Scheduled(_)
        ]
    ));
    let again = vec![
        with_key(Job, "default", "k", 1),
        with_key(Job, "n", "k", 1),
        with_key(Job, "default", "m/k", 1),
        with_key(Schedule, "n", "nightly", 1),
    ];
    assert_eq!(decide(&store, again), [1, 2, 3, 1].map(CommandOutcome::Known));
    assert_eq!(decide(&store, vec![with_key(Job, "n", "k", 2)]), [CommandOutcome::KeyReused(2)]);
    // A key with the same legacy text but another owner is a new key.
    let others = vec![
        with_key(Job, "m", "k", 1),
        with_key(Job, "default", "n/k", 1),
        with_key(Schedule, "default", "nightly", 1),
        with_key(Schedule, "default", "k", 1),
        with_key(Job, "n", "nightly", 1),
    ];
    let accepted = decide(&store, others);
    assert!(
        accepted.iter().all(|outcome| matches!(outcome, CommandOutcome::Accepted(_) | CommandOutcome::Scheduled(_))),
        "{accepted:?}"
    );
    // Forgetting a job removes its legacy key.
    decide(&store, vec![conclude(2, epoch, JobState::Failed), Command::Forget { job: JobId(2) }]);
    assert!(matches!(decide(&store, vec![with_key(Job, "n", "k", 1)])[..], [CommandOutcome::Accepted(_)]));
}

/// Returns a join command whose certificate expires at 1,100 ms.
fn join(token: u64, node: &str, request: u8) -> Command {
    Command::Join(Box::new(JoinCommand {
        token: TokenId(token),
        node_id: NodeId::try_from(node.to_owned()).expect("a node id"),
        request: [request; 32],
        workers_max: 3,
        expires_at_ms: 1_100,
    }))
}

#[test]
fn join_token_limits_are_enforced() {
    let clock = Arc::new(AtomicU64::new(50));
    let (store, _) = by_clock(&clock);
    let at = |now_ms, commands| {
        clock.store(now_ms, Ordering::Relaxed);
        decide(&store, commands)
    };
    let token = |uses_left, expires_at_ms| {
        let digest = [7; 32];
        let record = JoinTokenRecord { digest, zone: "z".into(), uses_left, created_at_ms: 0, expires_at_ms };
        Command::AddJoinToken(Box::new(record))
    };
    let added = decide(&store, vec![token(1, 100), token(9, 100), token(9, 10_000)]);
    assert_eq!(added, [1, 2, 3].map(|id| CommandOutcome::TokenAdded(TokenId(id))));
    let joined = |outcome: &CommandOutcome| match outcome {
        CommandOutcome::Joined { number, zone } if zone == "z" => *number,
        other => panic!("{other:?}"),
    };
    let outcomes = at(50, vec![join(1, "a", 1), join(1, "a", 1), join(1, "b", 2), join(4, "b", 2)]);
    assert_eq!(joined(&outcomes[0]), joined(&outcomes[1]), "the same request again, whose answer was lost");
    assert_eq!(outcomes[2..], [CommandOutcome::Unknown, CommandOutcome::Unknown], "exhausted token; unknown token");
    let taken = at(99, vec![join(2, "a", 3), join(2, "b", 3)]);
    assert_eq!(taken[0], CommandOutcome::NodeTaken);
    joined(&taken[1]);
    let outcomes = at(100, vec![join(2, "c", 3), join(3, "c", 3), join(3, "d", 3)]);
    assert_eq!(
        (&outcomes[0], &outcomes[2]),
        (&CommandOutcome::Unknown, &CommandOutcome::TooManyWorkers),
        "expired; full"
    );
    let later = at(1_100, vec![join(3, "d", 3)]);
    assert!(joined(&later[0]) > joined(&outcomes[1]), "expired workers do not count against the limit");
}

#[test]
fn revoking_a_worker_also_revokes_its_join_token() {
    let (store, _) = memory();
    let record =
        JoinTokenRecord { digest: [7; 32], zone: String::new(), uses_left: 9, created_at_ms: 0, expires_at_ms: 200 };
    decide(&store, vec![Command::AddJoinToken(Box::new(record)), join(1, "a", 1), join(1, "b", 2)]);
    let node = |id: &str| NodeId::try_from(id.to_owned()).expect("a node id");
    let number = store.joined_worker(&node("a")).expect("reads").expect("joined").number;
    let renew = |number| Command::RenewWorker { node_id: node("a"), number, expires_at_ms: 9_000 };
    assert_eq!(decide(&store, vec![renew(number + 1), renew(number)]), [CommandOutcome::Unknown, CommandOutcome::Done]);
    let revoke = || Command::RevokeWorker(node("a"));
    let outcomes = decide(&store, vec![revoke(), revoke(), renew(number), join(1, "c", 3)]);
    assert_eq!(
        outcomes,
        [CommandOutcome::Done, CommandOutcome::Unknown, CommandOutcome::Unknown, CommandOutcome::Unknown]
    );
    assert!(store.joined_worker(&node("a")).expect("reads").is_none());
    assert!(store.joined_worker(&node("b")).expect("reads").is_some(), "other workers of the token stay");
}

#[test]
fn pauses_and_priority_changes_survive_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let team: Namespace = "team".parse().expect("a name");
    {
        let store = open(dir.path());
        let (job, queue) = (JobId(1), |namespace, paused| Command::PauseQueue { namespace, paused });
        let outcomes = decide(
            &store,
            vec![
                submit(new_job(None)),
                Command::ChangeJob { job, paused: Some(true), priority: Some(9) },
                Command::ChangeJob { job, paused: Some(true), priority: None },
                Command::ChangeJob { job: JobId(2), paused: Some(true), priority: None },
                queue(None, true),
                queue(Some(team.clone()), true),
                queue(Some(Namespace::default()), true),
                queue(Some(Namespace::default()), false),
            ],
        );
        assert_eq!(outcomes[1..4], [CommandOutcome::Done, CommandOutcome::Ignored, CommandOutcome::Unknown]);
    }
    let store = open(dir.path());
    let record = store.job(JobId(1)).expect("read").expect("exists");
    assert_eq!((record.paused, record.fixed.priority), (true, 9));
    assert_eq!(store.pauses().expect("read"), ([team].into(), true));
    let epoch = lead(&store);
    let change = Command::ChangeJob { job: JobId(1), paused: Some(false), priority: None };
    let outcomes = decide(&store, vec![conclude(1, epoch, JobState::Failed), change]);
    assert_eq!(outcomes, [CommandOutcome::Done, CommandOutcome::Ended]);
}

#[test]
fn reverified_shards_are_counted_once() {
    let (store, epoch) = memory();
    let verify = |job: u64, shards, alone| match conclude(job, epoch, JobState::Succeeded) {
        Command::Conclude(mut end) => {
            end.verified = Some(VerifiedCounts { job: JobId(1), shards, alone });
            Command::Conclude(end)
        }
        other => other,
    };
    decide(&store, (1..=4).map(|_| submit(new_job(None))).collect());
    for (job, (shards, alone), kept) in
        [(1, (2, 1), (2, 1)), (2, (9, 9), (9, 9)), (3, (9, 0), (9, 0)), (4, (3, 0), (9, 0))]
    {
        assert_eq!(decide(&store, vec![verify(job, shards, alone)]), [CommandOutcome::Done]);
        let verified = store.job(JobId(1)).expect("read").expect("exists").verified.expect("counts");
        assert_eq!((verified.shards, verified.alone), kept);
    }
}

#[test]
fn new_leader_queues_jobs_whose_dependencies_have_ended() {
    let (store, epoch) = memory();
    decide(&store, vec![submit(new_job(None)), submit(waiting_job(&[(1, DependencyEnd::Success)]))]);
    let (waits_key, waits_for) = (pair_key(JobId(1), 2), |store: &Store| state(store, 2));
    decide(&store, vec![conclude(1, epoch, JobState::Succeeded)]);
    assert_eq!(waits_for(&store), JobState::Queued);
    // Recreate the state of a leader that died before settling the job.
    let mut waiting = store.job(JobId(2)).expect("read").expect("exists");
    waiting.state = JobState::Waiting;
    let writes = [
        ((Table::Waits, waits_key.to_vec()), Some(Bytes::new())),
        ((Table::Jobs, job_key(JobId(2)).to_vec()), Some(encode(&waiting).into())),
    ];
    store.kv().commit(writes.into()).expect("written");
    lead(&store);
    assert_eq!((waits_for(&store), waits(&store)), (JobState::Queued, 0));
}

#[test]
fn log_timestamps_do_not_decrease_when_the_clock_is_behind() {
    const NOW_MS: u64 = 1_800_000_000_000;
    const MINUTE_MS: u64 = 60_000;
    let dir = tempfile::tempdir().expect("a directory");
    let lead_by = |clock_ms| {
        let store = start(Opened::on_disk(dir.path()).expect("opens").by_clock(move || clock_ms));
        let epoch = lead(&store);
        (store, epoch)
    };
    let (store, _) = lead_by(NOW_MS);
    decide(&store, vec![submit(new_job(None)), submit(waiting_job(&[(1, DependencyEnd::Success)]))]);
    drop(store);
    let (store, epoch) = lead_by(NOW_MS - 10 * MINUTE_MS);
    decide(&store, vec![conclude(1, epoch, JobState::Failed)]);
    let ended = [1, 2].map(|job| store.job(JobId(job)).expect("read").expect("exists").ended_at_ms);
    assert_eq!(ended, [Some(NOW_MS); 2]);
    assert_eq!(store.meta().expect("read").expect("exists").last_ms, NOW_MS);
    drop(store);
    for (clock_ms, last_ms) in [(2, 2), (1, 2), (-24 * 60, -24 * 60)] {
        let at = |minutes: i64| NOW_MS.saturating_add_signed(minutes * 60_000);
        let (store, _) = lead_by(at(clock_ms));
        assert_eq!(
            store.meta().expect("read").expect("exists").last_ms,
            at(last_ms),
            "a time a day ahead is discarded"
        );
    }
}

/// The tables and the head of one replica.
#[derive(Default)]
struct Replica {
    tables: MemoryKv,
    meta: Meta,
}

impl Replica {
    fn apply(&mut self, entry: LogEntry) -> (Vec<CommandOutcome>, Vec<JobId>) {
        let applied = apply(entry, &self.tables, self.meta).expect("applied");
        self.tables.commit(applied.writes).expect("written");
        self.meta = applied.meta;
        (applied.outcomes, applied.to_settle)
    }

    fn records(&self) -> Vec<(Table, BTreeMap<Vec<u8>, Bytes>)> {
        let draft = Draft::new(&self.tables);
        Table::ALL.into_iter().map(|table| (table, draft.pairs(table, &[], &[0xff; 300]).expect("read"))).collect()
    }
}

/// Returns a command that changes jobs, chosen by `kind`.
fn any_command(kind: u8, job: u64, number: u64) -> Command {
    let (id, epoch) = (JobId(job), Epoch(1));
    match kind {
        0 => submit(new_job(None)),
        1 => submit(new_job(Some(&format!("key-{number}")))),
        2 => submit(waiting_job(&[(job, DependencyEnd::Success)])),
        3 => submit(waiting_job(&[(job, DependencyEnd::Any), (number, DependencyEnd::Success)])),
        4 => complete(job, epoch, number * 5, 7, OutputRecord::Inline(Bytes::from_static(b"x"))),
        5 => complete(job, epoch, number, 1, OutputRecord::None),
        6 => conclude(job, epoch, JobState::Succeeded),
        7 => conclude(job, epoch, JobState::Failed),
        8 => Command::Postpone {
            job: id,
            epoch,
            not_before_ms: number * 100,
            error: ServiceError::new(Code::Panic, "m").into(),
        },
        9 => Command::Release { job: id },
        10 => Command::Forget { job: id },
        _ => Command::ChangeJob { job: id, paused: Some(number.is_multiple_of(2)), priority: Some(3) },
    }
}

proptest! {
    #[test]
    fn replicas_that_apply_the_same_log_entries_have_the_same_state(
        steps in vec(vec((0..40_u8, 1..8_u64, 0..9_u64), 1..6), 1..40),
    ) {
        let (mut leader, mut follower) = (Replica::default(), Replica::default());
        for (now_ms, commands) in steps.into_iter().enumerate() {
            let mut commands: Vec<_> =
                commands.into_iter().map(|(kind, job, number)| any_command(kind % 12, job, number)).collect();
            if now_ms == 0 {
                commands.insert(0, Command::BeginLeader);
            }
            while !commands.is_empty() {
                let entry = LogEntry { now_ms: now_ms as u64 * 100, commands };
                let sent = entry.to_bytes();
                let (outcomes, to_settle) = leader.apply(entry);
                let received = LogEntry::from_bytes(&sent).expect("reads");
                prop_assert_eq!(&follower.apply(received), &(outcomes, to_settle.clone()));
                commands = to_settle.into_iter().map(|job| Command::Settle { job }).collect();
            }
        }
        prop_assert_eq!(leader.records(), follower.records());
    }
}
