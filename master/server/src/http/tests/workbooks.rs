//! Repeated requests to run a workbook.

use super::start_on;
use quipu_spec::ids::JobId;
use quipu_test_master::JobLog;

#[tokio::test]
async fn workbook_is_not_resumed_with_other_files() {
    let (server, dir) = (start_on(JobLog::Disk, |_| {}).await, tempfile::tempdir().unwrap());
    std::fs::write(dir.path().join("a.csv"), "x\n1\n").unwrap();
    let book = format!("input.paths = '{}/'\nreduce.total = 'sum(x)'", dir.path().display());
    let body = serde_json::json!({ "workbook": book }).to_string();
    let headers = [("Content-Type", "application/json"), ("Idempotency-Key", "k")];
    let run = async || server.ask("POST", "/v1/workbooks:run", &headers, &body).await.text().to_owned();
    let cancel = async {
        while server.master.jobs().await.is_empty() {}
        server.master.cancel(JobId(1)).await;
    };
    server.master.pause_queue(true).await;
    tokio::time::timeout(std::time::Duration::from_secs(60), async { tokio::join!(run(), cancel) }).await.unwrap();
    assert!(run().await.contains("job 1 was cancelled"));
    std::fs::write(dir.path().join("b.csv"), "x\n2\n").unwrap();
    let refused = run().await;
    assert!(refused.contains("idempotency_key_reused"), "{refused}");
    assert!(refused.contains("the files that it reads have changed"), "{refused}");
}
