//! Tests that time-driven work continues under load and after errors.

use super::{Bench, sweep};
use quipu_master_store::StoreError;
use quipu_master_store::command::Command;
use quipu_master_store::sequencer::{Decided, Sequencer};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Ends a job with a short retention, and calls `meanwhile` until the job is removed.
async fn assert_job_expires(bench: &Bench, meanwhile: impl Fn()) {
    let mut spec = sweep(1);
    spec.queue.retention_ms = Some(1);
    let job = bench.submit(spec).await;
    bench.dispatcher().cancel(vec![job]).expect("the dispatcher is running");
    let removed = async {
        let mut polls = tokio::time::interval(Duration::from_millis(10));
        while bench.jobs().index(|index| index.state(job)).is_some() {
            meanwhile();
            polls.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), removed).await.expect("the job is removed");
}

#[tokio::test]
async fn steady_submissions_do_not_postpone_housekeeping() {
    let bench = Bench::start(1, |kv| kv).await;
    assert_job_expires(&bench, || bench.dispatcher().jobs_submitted()).await;
    bench.tree.stop().await;
}

struct RefusesFirstRemoval {
    sequencer: Box<dyn Sequencer>,
    has_refused: AtomicBool,
}

impl Sequencer for RefusesFirstRemoval {
    fn propose(&self, commands: Vec<Command>, decided: Decided) {
        if matches!(commands[..], [Command::Forget { .. }]) && !self.has_refused.swap(true, Ordering::Relaxed) {
            return decided(Err(StoreError::OlderMaster { needed: 2, agreed: 1 }));
        }
        self.sequencer.propose(commands, decided);
    }

    fn waiting_bytes(&self) -> usize {
        self.sequencer.waiting_bytes()
    }

    fn failure(&self) -> Option<StoreError> {
        self.sequencer.failure()
    }
}

#[tokio::test]
async fn refused_housekeeping_is_retried() {
    let has_refused = AtomicBool::new(false);
    let bench =
        Bench::start_with(1, |kv| kv, |sequencer| Box::new(RefusesFirstRemoval { sequencer, has_refused })).await;
    assert_job_expires(&bench, || {}).await;
    bench.tree.stop().await;
}
