//! gRPC against a real master: a job from submission to results, and backpressure on an unread evaluation stream.

use crate::support::{Cluster, START_TIMEOUT};
use futures_util::{StreamExt, stream};
use quipu_master_server::http::grpc::proto::evaluate_response::Outcome;
use quipu_master_server::http::grpc::proto::quipu_client::QuipuClient;
use quipu_master_server::http::grpc::proto::{
    EvaluateRequest, Formulas, JobState, ResultsRequest, SubmitRequest, Value, WatchRequest, WorkbookCall,
    submit_request, value,
};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

/// Peak memory, in bytes, that an idle master must stay under, including its buffers.
const MEMORY_MAX: u64 = 256 * 1024 * 1024;

fn with<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", MetadataValue::try_from(format!("Bearer {token}")).expect("ASCII"));
    request
}

/// Calls `client` with a gRPC connection to the master and the cluster's token.
fn within<F: Future<Output = ()>>(cluster: &Cluster, client: impl FnOnce(QuipuClient<Channel>, String) -> F) {
    let token = cluster.output(&["secret", "token"]).trim().to_owned();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let endpoint = Endpoint::from_shared(cluster.master.address("http")).expect("a URL");
        let channel = endpoint.connect().await.expect("connects");
        client(QuipuClient::new(channel), token).await;
    });
}

#[test]
fn submitted_job_streams_its_results() {
    let cluster = Cluster::start(1);
    within(&cluster, |client, token| async move { follow_a_job(client, &token).await });
}

async fn follow_a_job(mut client: QuipuClient<Channel>, token: &str) {
    let job = submit_request::Job::Formulas(Formulas { formulas: vec!["6 * 7".into(), "1.5 + 1".into()] });
    let submit = SubmitRequest { job: Some(job), idempotency_key: "once".into() };
    let job = client.submit(with(token, submit.clone())).await.expect("is accepted").into_inner();
    assert_eq!(client.submit(with(token, submit)).await.expect("is known").into_inner().id, job.id);
    let mut watched = client.watch(with(token, WatchRequest { id: job.id })).await.expect("is watched").into_inner();
    let mut last = job;
    while let Some(next) = timeout(START_TIMEOUT, watched.message()).await.expect("in time").expect("no error") {
        last = next;
    }
    assert_eq!((last.state(), last.rows_done), (JobState::Succeeded, 2));
    let results = client.results(with(token, ResultsRequest { id: last.id, offset: 0 })).await.expect("are read");
    let chunks: Vec<_> = results.into_inner().map(|chunk| chunk.expect("no error").data).collect().await;
    let expected = "{\"index\":0,\"type\":\"int\",\"value\":42}\n{\"index\":1,\"type\":\"float\",\"value\":2.5}\n";
    assert_eq!(String::from_utf8(chunks.concat()).expect("UTF-8"), expected);
}

#[test]
fn unread_stream_applies_backpressure() {
    let cluster = Cluster::master();
    within(&cluster, |client, token| async move { ask_without_reading(client, &token).await });
    assert!(cluster.master.peak_memory() < MEMORY_MAX, "{} bytes", cluster.master.peak_memory());
}

async fn ask_without_reading(mut client: QuipuClient<Channel>, token: &str) {
    const COUNT: u64 = 500_000;
    let (give, taken) = mpsc::channel(1);
    let requests = stream::unfold(taken, |mut taken| async { taken.recv().await.map(|request| (request, taken)) });
    let answers = client.evaluate(with(token, requests)).await.expect("is opened");
    let mut answers = answers.into_inner();
    // Each request has 1,000 bytes, so accepting them all would take 500 MB.
    let text = Value { kind: Some(value::Kind::Text("x".repeat(1000))) };
    let request = |id| EvaluateRequest {
        id,
        formula: "x".into(),
        variables: [("x".to_owned(), text.clone())].into(),
        ..EvaluateRequest::default()
    };
    let mut given = 0;
    // Buffers hold the first 100 requests, so a pause before that is no backpressure.
    let pause_max = |given: u64| if given < 100 { START_TIMEOUT } else { Duration::from_secs(2) };
    while given < COUNT && timeout(pause_max(given), give.send(request(given))).await.is_ok() {
        given += 1;
    }
    assert!((100..100_000).contains(&given), "{given} were taken of a client that reads nothing");
    drop(give);
    let mut read = 0;
    while let Some(answer) = timeout(START_TIMEOUT, answers.message()).await.expect("in time").expect("no error") {
        assert!(matches!(answer.outcome, Some(Outcome::Value(value)) if value == text), "{}", answer.id);
        read += 1;
    }
    assert_eq!(read, given);
}

#[test]
fn workbook_runs_over_grpc() {
    let cluster = Cluster::start(1);
    let book = "input.paths = 'a.csv'\nset.share = 'x / total'\nreduce.total = 'sum(x)'";
    let request = serde_json::json!({ "workbook": book, "files": { "a.csv": "x\n1.0\n3.0\n" }, "format": "csv" });
    let call = WorkbookCall { request_json: request.to_string(), idempotency_key: String::new() };
    within(&cluster, |mut client, token| async move {
        let plan = client.check_workbook(with(&token, call.clone())).await.expect("a plan").into_inner().json;
        assert!(plan.starts_with(r#"{"errors":[],"#), "{plan}");
        let events: Vec<_> = client.run_workbook(with(&token, call)).await.expect("runs").into_inner().collect().await;
        assert_eq!(events.last().expect("an end").as_ref().expect("no error").json, r#"{"done":{"rows":2}}"#);
    });
    assert_eq!(cluster.output(&["job", "result", "2"]), "x,share\n1.0,0.25\n3.0,0.75\n");
}
