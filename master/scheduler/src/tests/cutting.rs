//! How rows become shards.

use super::{Fixture, JOB, done, leases, outcome, plan};
use crate::{Effect, JobOutcome, JobPlan, SchedulerConfig, SchedulerEvent};
use cpu_time::ThreadTime;
use quipu_spec::ids::{JobId, WorkerId};
use std::time::Duration;

#[test]
fn shards_cover_all_rows_in_order() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_234));
    let mut sent = leases(&fixture.join(1, 1, 2));
    let (mut next_row, mut ended) = (0, None);
    while !sent.is_empty() {
        let shard = sent.remove(0);
        assert_eq!(shard.first_row, next_row);
        next_row += shard.rows;
        assert!(next_row == 1_234 || shard.rows.is_multiple_of(10));
        let effects = fixture.complete(shard);
        sent.extend(leases(&effects));
        ended = outcome(&effects);
    }
    assert_eq!((next_row, ended), (1_234, Some(JobOutcome::Succeeded)));
}

#[test]
fn shard_size_grows_fourfold_until_the_target_duration() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_000_000));
    let mut sent = leases(&fixture.join(1, 1, 1))[0];
    let mut sizes = vec![];
    for _ in 0..6 {
        sizes.push(sent.rows);
        // 100 rows a millisecond.
        sent = leases(&fixture.complete_in(sent, sent.rows * 10))[0];
    }
    assert_eq!(sizes, [100, 400, 1_600, 6_400, 10_000, 10_000]);
}

#[test]
fn time_factor_multiplies_the_target_shard_duration() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { time_factor: 8, ..plan(1_000_000) });
    let mut sent = leases(&fixture.join(1, 1, 1))[0];
    for _ in 0..6 {
        sent = leases(&fixture.complete_in(sent, sent.rows * 10))[0];
    }
    assert_eq!(sent.rows, 80_000);
}

#[test]
fn shard_size_is_independent_of_the_slots_of_draining_workers() {
    let mut fixture = Fixture::new();
    fixture.join(1, 500, 1_000);
    fixture.step(SchedulerEvent::WorkerDraining { worker: WorkerId(1), returned: vec![] });
    fixture.submit(plan(1_000));
    assert_eq!(leases(&fixture.join(2, 1, 1))[0].rows, 100);
}

#[test]
fn rows_left_by_an_incomplete_result_become_a_new_shard() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_000));
    let first = leases(&fixture.join(1, 1, 1))[0];
    assert_eq!((first.first_row, first.rows), (0, 100));
    let effects = fixture.complete_but(first, 100_000, 75);
    let recorded = effects.iter().find_map(|effect| match *effect {
        Effect::RecordCompletion { first_row, rows, .. } => Some((first_row, rows)),
        _ => None,
    });
    assert_eq!(recorded, Some((0, 25)));
    let mut sent = leases(&effects)[0];
    assert_eq!((sent.first_row, sent.rows), (25, 75));
    assert_ne!(sent.lease.shard, first.lease.shard);
    let mut next_row = 25;
    loop {
        assert_eq!(sent.first_row, next_row);
        assert!(next_row == 25 || sent.rows <= 20, "{} rows after 25 were enough", sent.rows);
        next_row += sent.rows;
        let effects = fixture.complete(sent);
        let Some(next) = leases(&effects).first().copied() else {
            assert_eq!((next_row, outcome(&effects)), (1_000, Some(JobOutcome::Succeeded)));
            return;
        };
        sent = next;
    }
}

#[test]
fn shards_of_a_job_that_was_recovered_inside_a_granule_end_at_granules() {
    for up_to_row in [27, 95, u64::MAX] {
        let mut fixture = Fixture::new();
        let plan = JobPlan { up_to_row, ..plan(1_000) };
        fixture.step(SchedulerEvent::JobRecovered { job: JOB, plan, done: done(&[(0, 25)], 1, None) });
        let first = leases(&fixture.join(1, 1, 1))[0];
        assert_eq!((first.first_row, first.rows), (25, 5));
        let later = leases(&fixture.complete(first));
        assert_eq!(later.is_empty(), up_to_row == 27);
        assert!(later.iter().all(|sent| sent.first_row == 30 && sent.rows % 10 == 0));
    }
}

#[test]
fn slower_worker_gets_smaller_shards() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_000_000));
    let fast = leases(&fixture.join(1, 1, 1))[0];
    let slow = leases(&fixture.join(2, 1, 1))[0];
    assert_eq!(leases(&fixture.complete_in(fast, 25_000))[0].rows, 400);
    assert_eq!(leases(&fixture.complete_in(slow, 500_000))[0].rows, 20);
}

#[test]
fn last_shards_of_a_job_shrink_to_the_minimum_duration() {
    let mut fixture = Fixture::new();
    fixture.submit(plan(1_200));
    let first = leases(&fixture.join(1, 1, 1))[0];
    fixture.join(2, 1, 1);
    // 100 and 100 rows are leased; 1 row a millisecond would want 100, and 1,000 rows over two slots allow 250.
    let second = leases(&fixture.complete_in(first, 100_000))[0];
    assert_eq!(second.rows, 100);
    let mut sizes = vec![];
    let mut sent = second;
    loop {
        let next = leases(&fixture.complete_in(sent, sent.rows * 1_000));
        let Some(&next) = next.first() else { break };
        sizes.push(next.rows);
        sent = next;
    }
    assert!(sizes.windows(2).all(|pair| pair[0] >= pair[1]), "{sizes:?}");
    // The last shard is the remainder, and may be smaller.
    sizes.pop();
    assert_eq!(sizes.last(), Some(&20));
}

#[test]
fn lower_minimum_shard_duration_applies_only_to_short_jobs() {
    // At 10 rows a millisecond, 20 ms are 200 rows.
    for (rows, short_job_shard_min_ms, expected) in [(800, 20, 200), (800, 2, 100), (8_000, 2, 200)] {
        let config = SchedulerConfig { spare_credits: 0, short_job_shard_min_ms, ..SchedulerConfig::default() };
        let mut fixture = Fixture::with(config);
        fixture.submit(plan(rows));
        let first = leases(&fixture.join(1, 1, 1)).pop();
        let shards = std::iter::successors(first, |sent| leases(&fixture.complete_in(*sent, sent.rows * 100)).pop());
        let sizes: Vec<u64> = shards.map(|sent| sent.rows).collect();
        // The last shard is the remainder.
        assert_eq!(sizes[sizes.len() - 2], expected, "{sizes:?}");
    }
}

#[test]
fn job_counts_as_short_even_if_its_row_count_arrives_late() {
    let config = SchedulerConfig { spare_credits: 0, short_job_shard_min_ms: 2, ..SchedulerConfig::default() };
    let mut fixture = Fixture::with(config);
    fixture.submit(JobPlan { rows_final: false, ..plan(0) });
    fixture.step(SchedulerEvent::RowsKnown { job: JOB, rows: 800, last: true });
    let first = leases(&fixture.join(1, 1, 1)).pop();
    let shards = std::iter::successors(first, |sent| leases(&fixture.complete_in(*sent, sent.rows * 100)).pop());
    let sizes: Vec<u64> = shards.map(|sent| sent.rows).collect();
    assert_eq!(sizes[sizes.len() - 2], 100, "{sizes:?}");
}

#[test]
fn incomplete_block_is_not_leased_until_the_input_ends() {
    let mut fixture = Fixture::new();
    fixture.join(1, 4, 8);
    assert_eq!(leases(&fixture.submit(JobPlan { rows_known: 15, rows_final: false, ..plan(0) })).len(), 1);
    assert_eq!(leases(&fixture.step(SchedulerEvent::RowsKnown { job: JOB, rows: 19, last: false })), []);
    let rest = leases(&fixture.step(SchedulerEvent::RowsKnown { job: JOB, rows: 23, last: true }));
    assert_eq!(rest.iter().map(|sent| (sent.first_row, sent.rows)).collect::<Vec<_>>(), [(10, 10), (20, 3)]);
}

#[test]
fn job_whose_rows_end_early_finishes_its_shards() {
    let mut fixture = Fixture::new();
    fixture.join(1, 1, 1);
    let sent = leases(&fixture.submit(JobPlan { rows_final: false, ..plan(1 << 40) }))[0];
    assert_eq!(outcome(&fixture.step(SchedulerEvent::RowsEnded { job: JOB })), None);
    assert_eq!(outcome(&fixture.complete(sent)), Some(JobOutcome::Succeeded));
}

#[test]
fn streaming_job_ends_only_after_its_row_count_is_final() {
    let mut fixture = Fixture::new();
    fixture.join(1, 1, 2);
    let sent = leases(&fixture.submit(JobPlan { rows_final: false, ..plan(10) }))[0];
    assert_eq!(outcome(&fixture.complete(sent)), None);
    let effects = fixture.step(SchedulerEvent::RowsKnown { job: JOB, rows: 10, last: true });
    assert_eq!(outcome(&effects), Some(JobOutcome::Succeeded));
}

#[test]
fn only_the_lowest_shard_may_exceed_the_backpressure_window() {
    let mut fixture = Fixture::new();
    fixture.join(1, 4, 8);
    let sent = leases(&fixture.submit(JobPlan { up_to_row: 5, ..plan(1_000) }));
    assert_eq!(sent.iter().map(|sent| (sent.first_row, sent.rows)).collect::<Vec<_>>(), [(0, 10)]);
    let sent = leases(&fixture.step(SchedulerEvent::WindowMoved { job: JOB, up_to_row: 35 }));
    assert_eq!(sent.iter().map(|sent| sent.rows).sum::<u64>(), 20);
}

#[test]
fn leasing_stops_when_the_backpressure_window_is_full() {
    let mut fixture = Fixture::new();
    fixture.join(1, 4, 8);
    let sent = leases(&fixture.submit(JobPlan { up_to_row: 10, ..plan(1_000) }));
    assert_eq!(leases(&fixture.complete(sent[0])), []);
}

#[test]
fn requeued_shard_is_not_leased_beyond_the_backpressure_window() {
    let mut fixture = Fixture::new();
    fixture.join(1, 1, 2);
    let sent = leases(&fixture.submit(plan(400)));
    fixture.step(SchedulerEvent::WindowMoved { job: JOB, up_to_row: 10 });
    assert_eq!(leases(&fixture.panic_and_wait(sent[1])), []);
    assert_eq!(leases(&fixture.panic_and_wait(sent[0]))[0].first_row, sent[0].first_row);
}

#[test]
fn recovered_job_leases_unfinished_rows_under_new_shard_ids() {
    let mut fixture = Fixture::new();
    fixture.join(1, 8, 16);
    let done = done(&[(30, 50), (0, 20)], 10, None);
    let effects = fixture.step(SchedulerEvent::JobRecovered { job: JOB, plan: plan(95), done });
    let sent = leases(&effects);
    assert_eq!(sent.iter().map(|sent| (sent.first_row, sent.rows)).collect::<Vec<_>>(), [(20, 10), (80, 10), (90, 5)]);
    assert_eq!(sent.iter().map(|sent| sent.lease.shard.0).collect::<Vec<_>>(), [10, 11, 12]);
    assert_eq!(fixture.core.job_rows(JOB), Some((70, 95)));
}

#[test]
fn recovered_complete_job_ends_immediately() {
    let mut fixture = Fixture::new();
    let done = done(&[(0, 10)], 1, None);
    let effects = fixture.step(SchedulerEvent::JobRecovered { job: JOB, plan: plan(10), done });
    assert_eq!(outcome(&effects), Some(JobOutcome::Succeeded));
}

#[test]
fn scheduler_stays_fast_with_many_outstanding_shards() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { granule: 1, initial_rows: 1, ..plan(100_000) });
    fixture.step(SchedulerEvent::JobSubmitted { job: JobId(2), plan: plan(100_000) });
    let sent = leases(&fixture.join(1, 100_000, 200_000));
    assert!(sent.len() > 100_000);
    let begun_at = ThreadTime::now();
    for &sent in &sent {
        fixture.progress(sent);
    }
    fixture.lose(1);
    let again = leases(&fixture.join(2, 100_000, 200_000));
    assert_eq!(again.len(), sent.len());
    for &sent in again.iter().rev() {
        fixture.complete(sent);
    }
    assert_eq!(fixture.core.job_counts(JOB), None);
    // The 300,000 steps take about a second of CPU time. If a step were linear in the outstanding shards, they would
    // take hours.
    assert!(begun_at.elapsed() < Duration::from_secs(60), "{:?}", begun_at.elapsed());
}

#[test]
fn job_without_prefetch_waits_for_idle_slot() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { prefetches: false, ..plan(1_000_000) });
    let sent = leases(&fixture.join(1, 2, 4));
    assert_eq!(sent.len(), 2);
    assert_eq!(leases(&fixture.complete(sent[0])).len(), 1);
    let other = SchedulerEvent::JobSubmitted { job: JobId(2), plan: plan(1_000_000) };
    assert_eq!(leases(&fixture.step(other)).len(), 2, "several jobs use all credits");
}

#[test]
fn short_job_without_prefetch_is_split_evenly_among_slots() {
    let mut fixture = Fixture::new();
    fixture.submit(JobPlan { prefetches: false, granule: 1, initial_rows: 16, ..plan(13) });
    let sent = leases(&fixture.join(1, 4, 8));
    assert_eq!(Vec::from_iter(sent.iter().map(|lease| lease.rows)), [4, 3, 3, 3]);
}
