//! Tests that time-driven work continues under load and after errors.

use super::{Bench, sweep};
use parking_lot::Mutex;
use quipu_master_store::StoreError;
use quipu_master_store::command::Command;
use quipu_master_store::sequencer::{Decided, Sequencer};
use std::sync::Arc;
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
    error: Arc<Mutex<Option<StoreError>>>,
}

impl Sequencer for RefusesFirstRemoval {
    fn propose(&self, commands: Vec<Command>, decided: Decided) {
        if matches!(commands[..], [Command::Forget { .. }])
            && let Some(error) = self.error.lock().take()
        {
            return decided(Err(error));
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

async fn assert_removal_is_retried_after(error: StoreError) {
    let unused = Arc::new(Mutex::new(Some(error)));
    let error = Arc::clone(&unused);
    let bench = Bench::start_with(1, |kv| kv, |sequencer| Box::new(RefusesFirstRemoval { sequencer, error })).await;
    assert_job_expires(&bench, || {}).await;
    assert!(unused.lock().is_none());
    bench.tree.stop().await;
}

#[tokio::test]
async fn refused_housekeeping_is_retried() {
    assert_removal_is_retried_after(StoreError::OlderMaster { needed: 2, agreed: 1 }).await;
}

#[tokio::test]
async fn housekeeping_continues_after_a_brief_loss_of_quorum() {
    assert_removal_is_retried_after(StoreError::NotLeader { leader: None }).await;
}
