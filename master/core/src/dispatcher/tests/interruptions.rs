//! Tests of cancellations and deadlines that arrive during other steps of a job.

use super::{Bench, sweep, work_on};
use bytes::Bytes;
use quipu_api::service::{Code, JobState, QueueService, StatusService, SubmitRequest};
use quipu_master_store::StoreError;
use quipu_master_store::apply::Changes;
use quipu_master_store::command::Command;
use quipu_master_store::kv::{Each, Kv, Writes};
use quipu_master_store::record::Table;
use quipu_master_store::sequencer::{Decided, Sequencer};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, Reduction};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The queue advances while its jobs are cancelled, so some jobs are opened while their ends are being written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_that_is_cancelled_while_opening_is_never_scheduled() {
    let bench = Bench::start(3, |kv| kv).await;
    for round in 0..40 {
        let requests = (0..40).map(|_| {
            let spec = sweep(1);
            SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None }
        });
        let accepted = bench.master.submit_batch(requests.collect()).await.expect("accepted");
        let cancel = accepted.into_iter().map(|job| bench.master.cancel(job.expect("accepted")));
        assert!(futures_util::future::join_all(cancel).await.iter().all(Result::is_ok), "round {round}");
        let total = bench.master.count_jobs(None).await.expect("counted").total;
        assert_eq!((total.pending(), total.cancelled), (0, 40 * (round + 1)), "round {round}");
        assert!(bench.jobs().active().is_empty(), "round {round}");
    }
    // The scheduler has no cancelled job left, so the only credit goes to the next job.
    let next = bench.submit(sweep(1)).await;
    let mut worker = bench.join(1, 1).await;
    assert_eq!(worker.leased().await.0.job, next);
    bench.tree.stop().await;
}

/// Calls the proposer of a completion with the store's decision.
type LateAnswer = Box<dyn FnOnce() + Send>;

/// A sequencer that lets the test decide when the dispatcher learns that a completion is recorded.
struct DelaysCompletions {
    sequencer: Box<dyn Sequencer>,
    answers: mpsc::UnboundedSender<LateAnswer>,
}

impl Sequencer for DelaysCompletions {
    fn propose(&self, commands: Vec<Command>, decided: Decided) {
        if !matches!(commands[..], [Command::Complete(_)]) {
            return self.sequencer.propose(commands, decided);
        }
        let answers = self.answers.clone();
        self.sequencer.propose(commands, Box::new(move |outcome| drop(answers.send(Box::new(|| decided(outcome))))));
    }

    fn waiting_bytes(&self) -> usize {
        self.sequencer.waiting_bytes()
    }

    fn failure(&self) -> Option<StoreError> {
        self.sequencer.failure()
    }
}

async fn delaying_completions() -> (Bench, mpsc::UnboundedReceiver<LateAnswer>) {
    let (answers, late) = mpsc::unbounded_channel();
    (Bench::start_with(1, |kv| kv, |sequencer| Box::new(DelaysCompletions { sequencer, answers })).await, late)
}

/// Returns a job that reads its one shard twice.
fn two_passes() -> JobSpec {
    JobSpec { reductions: vec![Reduction::AutoHistogram { bins: 2 }], ..sweep(BLOCK_ROWS as i64) }
}

pub(super) async fn assert_ends_with(bench: &Bench, job: JobId, code: Code) {
    let end = tokio::time::timeout(Duration::from_secs(20), bench.until(job, JobState::is_final));
    end.await.expect("the job ends");
    assert_eq!(bench.recorded_error(job).known_code(), Some(code));
}

#[tokio::test]
async fn cancelling_a_job_as_its_first_pass_ends_prevents_the_second_pass() {
    let (bench, mut late) = delaying_completions().await;
    let _worker = work_on(&bench, &two_passes()).await;
    let job = bench.submit(two_passes()).await;
    let answer = late.recv().await.expect("a completion");
    bench.dispatcher().cancel(vec![job]).expect("the dispatcher is running");
    answer();
    assert_ends_with(&bench, job, Code::Cancelled).await;
    bench.tree.stop().await;
}

#[test]
fn deadline_ends_a_job_that_is_merging_its_partial_results() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    runtime.expect("a runtime").block_on(async {
        let (bench, mut late) = delaying_completions().await;
        let _worker = work_on(&bench, &two_passes()).await;
        let job = bench.submit(JobSpec { deadline_ms: Some(1_500), ..two_passes() }).await;
        let (_release, released) = std::sync::mpsc::channel::<()>();
        let jobs = Arc::clone(&bench.master.jobs);
        tokio::spawn(async move {
            let Some(answer) = late.recv().await else { return };
            // The merge that ends the pass needs the only blocking thread.
            tokio::task::spawn_blocking(move || released.recv());
            // So does a round of housekeeping that begins before the deadline.
            jobs.apply(&Changes { schedules: true, ..Changes::default() });
            answer();
        });
        assert_ends_with(&bench, job, Code::DeadlinePassed).await;
        bench.tree.stop().await;
    });
}

/// Tables in which the progress of jobs cannot be read until a leader is elected.
struct Leaderless(Arc<dyn Kv>);

impl Kv for Leaderless {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if table == Table::Progress && std::thread::current().name() != Some("store") {
            return Err(StoreError::NotLeader { leader: None });
        }
        self.0.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], each: Each<'_>) -> Result<(), StoreError> {
        self.0.scan(table, from, to, each)
    }

    fn commit(&self, writes: Writes) -> Result<(), StoreError> {
        self.0.commit(writes)
    }
}

#[tokio::test]
async fn deadline_ends_job_that_cannot_be_opened() {
    let bench = Bench::start(1, |kv| Arc::new(Leaderless(kv))).await;
    let job = bench.submit(JobSpec { deadline_ms: Some(150), ..sweep(10) }).await;
    assert_ends_with(&bench, job, Code::DeadlinePassed).await;
    bench.tree.stop().await;
}
