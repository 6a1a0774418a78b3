//! Tests of merging, spilling and storing groups.

use super::{Bench, results_of, sweep, work_on, work_with_pause};
use futures_util::StreamExt;
use quipu_api::service::{Code, DataService, JobState, QueueService, StatusService};
use quipu_master_store::memory::HeldKind;
use quipu_master_store::reads::Reads as _;
use quipu_master_store::record::OutputRecord;
use quipu_node::config::LimitsConfig;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, Reduction, RowFormat};
use std::sync::Arc;

/// Returns a job of `blocks` blocks, each of which contains all `BLOCK_ROWS` groups once.
fn grouped(blocks: u64) -> JobSpec {
    let by = vec![format!("x % {BLOCK_ROWS}")];
    JobSpec { by, reductions: vec![Reduction::Count], format: RowFormat::Ndjson, ..sweep((blocks * BLOCK_ROWS) as i64) }
}

/// Like [`grouped`], with 400 kB of groups in each block.
fn with_large_partials(blocks: u64) -> JobSpec {
    let mut spec = grouped(blocks);
    spec.by.push("str::repeat(\"k\", 80)".into());
    spec
}

/// Waits until a job has ended and is no longer served, and returns its error code.
async fn end_of(bench: &Bench, job: JobId) -> Option<Code> {
    bench.until(job, JobState::is_final).await;
    while bench.jobs().get(job).is_some() {
        tokio::task::yield_now().await;
    }
    bench.master.job(job).await.expect("the job").error.and_then(|error| error.known_code())
}

#[tokio::test]
async fn groups_are_compacted_or_spilled_to_fit_the_memory_limit() {
    // The groups take 25,000 bytes, and the index of their spill file takes 2,000.
    for (bytes_max, error) in [(400_000, None), (40_000, None), (2_000, Some(Code::JobMemory))] {
        let bench = Bench::start(10, |kv| kv).await;
        bench.opener.ledger.memory().set_max(HeldKind::Jobs, bytes_max);
        let _worker = work_on(&bench, &grouped(24)).await;
        let job = bench.submit(grouped(24)).await;
        assert_eq!(end_of(&bench, job).await, error);
        if error.is_none() {
            let result = String::from_utf8(results_of(&bench, job).await).expect("text");
            assert_eq!(result.lines().filter(|line| line.ends_with(":24}")).count() as u64, BLOCK_ROWS);
        }
        bench.tree.stop().await;
    }
}

#[tokio::test]
async fn checkpoints_include_each_partial_result_exactly_once() {
    let bench = Bench::start(10, |kv| kv).await;
    bench.opener.ledger.memory().set_max(HeldKind::Jobs, 4_000_000);
    let spec = with_large_partials(60);
    // Checkpoints are recorded in the background, so the last block waits until one was checked.
    let resume = Arc::new(tokio::sync::Notify::new());
    let _worker = work_with_pause(&bench, &spec, 59 * BLOCK_ROWS, Arc::clone(&resume)).await;
    let job = bench.submit(spec).await;
    let groups_with = |result: &[u8], blocks: u64| {
        String::from_utf8_lossy(result).lines().filter(|line| line.ends_with(&format!(":{blocks}}}"))).count() as u64
    };
    while !bench.master.job(job).await.expect("the job").state.is_final() {
        tokio::task::yield_now().await;
        // Check the state that a master starting now would recover.
        let Some(entry) = bench.jobs().get(job) else { continue };
        let recorded = bench.opener.recorded(job, &entry.admitted).expect("reads");
        let (rows, Some(runs)) = (recorded.progress.rows(), recorded.progress.runs) else { continue };
        let result = recorded.reducers.expect("groups").finish(rows, 0).expect("a result");
        assert_eq!(groups_with(&result, rows / BLOCK_ROWS), BLOCK_ROWS);
        if runs.present.rows > 0 && bench.opener.ledger.document_bytes(job) > 0 {
            resume.notify_one();
        }
    }
    assert_eq!(groups_with(&results_of(&bench, job).await, 60), BLOCK_ROWS);
    bench.tree.stop().await;
}

#[tokio::test]
async fn large_group_result_is_stored_in_chunks() {
    let bench = Bench::start(10, |kv| kv).await;
    let mut spec = with_large_partials(16);
    spec.by[0] = "x".into();
    // The groups take 6 MB, and their rows more.
    bench.opener.ledger.memory().set_max(HeldKind::Jobs, 8_000_000);
    let _worker = work_on(&bench, &spec).await;
    let job = bench.submit(spec).await;
    assert_eq!(end_of(&bench, job).await, None);
    let (head, result) = (bench.opener.store.result(job).expect("reads"), results_of(&bench, job).await);
    assert!(
        matches!(&head, Some(quipu_master_store::record::ResultHead::Chunks(chunks)) if chunks.len() == result.len().div_ceil(4 << 20)),
        "{head:?}"
    );
    let key = |line: &str| line.strip_prefix("{\"x\":")?.split_once(',')?.0.parse().ok();
    assert!(String::from_utf8_lossy(&result).lines().map(key).eq((0..16 * BLOCK_ROWS).map(Some)));
    let rest = bench.master.results_from(job, 5_000_000).await.expect("results");
    assert!(rest.map(|chunk| chunk.expect("bytes")).collect::<Vec<_>>().await.concat() == result[5_000_000..]);
    // A checkpoint may still have a file open.
    while bench.opener.ledger.stored() != [(Namespace::default(), [result.len() as u64, 0, 0])] {
        tokio::task::yield_now().await;
    }
    bench.tree.stop().await;
}

#[tokio::test]
async fn new_leader_counts_stored_partials_only_of_unfinished_jobs() {
    use quipu_master_store::testing::{complete, conclude, new_job, submit};
    let bench = Bench::start(1, |kv| kv).await;
    let (store, ledger, held) = (&bench.opener.store, &bench.opener.ledger, bench.hold());
    let epoch = quipu_spec::ids::Epoch(store.meta().expect("reads").expect("a leader has begun").epoch);
    let run = complete(1, epoch, 0, 1, OutputRecord::Run(vec![0; 300_000].into()));
    for (commands, kilobytes) in
        [(vec![submit(new_job(None)), run], 300), (vec![conclude(1, epoch, JobState::Cancelled)], 0)]
    {
        store.decide(commands).await.expect("decided");
        bench.opener.count_documents(bench.jobs());
        assert_eq!(ledger.document_bytes(JobId(1)) / 1_000, kilobytes);
    }
    drop(held);
    bench.tree.stop().await;
}

#[tokio::test]
async fn grouped_results_count_against_storage_and_memory_limits() {
    let bench = Bench::start(10, |kv| kv).await;
    let (ledger, _worker) = (&bench.opener.ledger, work_on(&bench, &grouped(1)).await);
    let limits = LimitsConfig { namespace_result_bytes_max: 150_000, ..LimitsConfig::default() };
    ledger.set_quotas(&limits, &Default::default());
    ledger.memory().set_max(HeldKind::Bodies, 300_000);
    let run = async || end_of(&bench, bench.submit(grouped(1)).await).await;
    assert_eq!([run().await, run().await], [None, Some(Code::NamespaceStorage)]);
    ledger.document_removed(JobId(1));
    bench.opener.count_documents(bench.jobs());
    assert_eq!(run().await, Some(Code::NamespaceStorage), "a new master also counts stored results");

    let unread = bench.master.results(JobId(1)).await.expect("results");
    assert_eq!(bench.master.results(JobId(1)).await.err().and_then(|error| error.known_code()), Some(Code::BodyMemory));
    drop(unread);
    assert!(results_of(&bench, JobId(1)).await.len() > 100_000);
    bench.master.forget(JobId(1)).await.expect("forgotten");
    assert_eq!(run().await, None);
    bench.tree.stop().await;
}
