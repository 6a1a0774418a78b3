//! Tests of the warnings that `quipu status` shows.

use super::Bench;
use quipu_api::service::ClusterService;
use quipu_master_access::storage_calls::WARN_AFTER;
use quipu_master_store::StoreError;
use quipu_master_store::command::Command;
use quipu_master_store::sequencer::{Decided, Sequencer};
use std::sync::{Arc, OnceLock};

struct ReportsFailure {
    sequencer: Box<dyn Sequencer>,
    failure: Arc<OnceLock<StoreError>>,
}

impl Sequencer for ReportsFailure {
    fn propose(&self, commands: Vec<Command>, decided: Decided) {
        self.sequencer.propose(commands, decided);
    }

    fn waiting_bytes(&self) -> usize {
        self.sequencer.waiting_bytes()
    }

    fn failure(&self) -> Option<StoreError> {
        self.failure.get().cloned()
    }
}

#[tokio::test]
async fn stopped_job_log_is_a_warning() {
    let stopped = Arc::new(OnceLock::new());
    let failure = Arc::clone(&stopped);
    let bench = Bench::start_with(1, |kv| kv, |sequencer| Box::new(ReportsFailure { sequencer, failure })).await;
    assert_eq!(bench.master.warnings(), [""; 0]);
    let error = stopped.get_or_init(|| StoreError::Stopped("a failed write".into()));
    assert_eq!(bench.master.warnings(), [error.to_string()]);
    bench.tree.stop().await;
}

#[tokio::test]
async fn hung_storage_is_a_warning_until_it_responds() {
    let bench = Bench::start(1, |kv| kv).await;
    tokio::time::pause();
    let call = bench.jobs().storage_calls.begin_workbook(&Default::default(), "/hung".into());
    assert_eq!(bench.master.warnings(), [""; 0]);
    tokio::time::advance(WARN_AFTER).await;
    tokio::time::resume();
    let warning = bench.master.warnings().concat();
    assert!(warning.contains("in shared storage for over 10 s"), "{warning}");
    assert!(!warning.contains("/hung"), "every namespace sees the warning");
    drop(call);
    assert_eq!(bench.master.warnings(), [""; 0]);
    bench.tree.stop().await;
}
