//! A job is one trace from the command to the executor, and an unresponsive collector blocks no process.

use crate::collector::{Collected, Collector};
use crate::support::command::finish;
use crate::support::{Cluster, Node, START_TIMEOUT, quipu, wait_for};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::Read;
use std::net::TcpListener;
use std::process::Stdio;

const CALLER: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const SWEEP: [&str; 7] = ["sweep", "x * x", "--over", "x=0:20000:1", "--reduce", "sum", "-q"];
const INTERNAL: i32 = 1;
const SERVER: i32 = 2;
const CLIENT: i32 = 3;

fn traced_cluster(url: &str) -> Cluster {
    cluster_with(&[(ENDPOINT, url)])
}

/// Starts a master and a worker with these environment variables.
fn cluster_with(variables: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.envs(variables.iter().copied());
        command
    });
    let mut worker = cluster.worker_command(&cluster.master.address("gossip"));
    worker.envs(variables.iter().copied());
    cluster.workers.push(Node::start(worker, cluster.dir.path().join("worker.log")));
    cluster.wait_for_workers(1);
    cluster
}

/// Returns the children of `parent` that have `name`.
fn below<'a>(spans: &'a [Collected], parent: &Collected, name: &str) -> Vec<&'a Collected> {
    spans.iter().filter(|span| span.parent == parent.id && span.name == name).collect()
}

fn the<'a>(spans: &'a [Collected], parent: &Collected, name: &str) -> &'a Collected {
    match below(spans, parent, name)[..] {
        [span] => span,
        ref found => panic!("{} spans {name:?} below {:?} in {spans:#?}", found.len(), parent.name),
    }
}

#[test]
fn one_job_is_one_trace_of_three_processes() {
    let collector = Collector::start();
    let cluster = traced_cluster(&collector.url);
    let output = cluster
        .client(&SWEEP)
        .args(["--otlp-endpoint", &collector.url])
        .env("TRACEPARENT", CALLER)
        .output()
        .expect("client runs");
    assert!(output.status.success(), "{output:?}");
    let spans = wait_for("the whole trace", START_TIMEOUT, || {
        let spans: Vec<Collected> = collector.spans().into_iter().filter(|span| span.trace_id == TRACE).collect();
        let named = |name: &str| spans.iter().filter(|span| span.name == name).count();
        let leases = named("lease shard");
        (named("quipu sweep") == 1 && named("job sweep") == 1 && leases > 0 && named("execute shard") == leases)
            .then_some(spans)
    });

    let root = spans.iter().find(|span| span.name == "quipu sweep").expect("found above");
    assert_eq!((root.parent.as_str(), root.kind, root.service()), ("b7ad6b7169203331", INTERNAL, "quipu-client"));
    assert_eq!(root.attributes["process.exit.code"], "0");
    let call = the(&spans, root, "POST /v1/jobs");
    assert_eq!((call.kind, call.service(), call.failed), (CLIENT, "quipu-client", false));
    assert_eq!(call.attributes["http.response.status_code"], "202");
    let request = the(&spans, call, "POST /v1/jobs");
    assert_eq!((request.kind, request.service()), (SERVER, "quipu-master"));
    assert_eq!(request.attributes["http.route"], "/v1/jobs");
    assert_eq!(request.attributes["client.address"], "127.0.0.1");
    assert_eq!(the(&spans, request, "admit job").service(), "quipu-master");
    assert_eq!(the(&spans, request, "store commit").attributes["db.operation.batch.size"], "1");
    let job = the(&spans, request, "job sweep");
    assert_eq!((job.kind, job.failed, job.attributes["quipu.job.state"].as_str()), (INTERNAL, false, "succeeded"));
    assert_eq!(job.attributes["quipu.rows.count"], "20000");
    assert_eq!(job.resource["service.instance.id"], cluster.master.id());
    the(&spans, job, "store commit");

    let leases = below(&spans, job, "lease shard");
    assert_eq!(leases.len().to_string(), job.attributes["quipu.shards.count"]);
    let mut rows = 0;
    for lease in leases {
        assert_eq!((lease.kind, lease.attributes["quipu.attempt.outcome"].as_str()), (CLIENT, "completed"));
        assert_eq!(lease.attributes["quipu.node.id"], cluster.workers[0].id());
        the(&spans, lease, "store commit");
        let attempt = the(&spans, lease, "execute shard");
        assert_eq!((attempt.kind, attempt.service()), (SERVER, "quipu-worker"));
        assert_eq!(attempt.resource["service.instance.id"], cluster.workers[0].id());
        assert_eq!(attempt.resource["service.version"], env!("CARGO_PKG_VERSION"));
        assert_eq!(attempt.attributes["quipu.shard.id"], lease.attributes["quipu.shard.id"]);
        assert!(lease.begun_ns <= attempt.begun_ns && attempt.ended_ns <= lease.ended_ns, "{lease:?} {attempt:?}");
        rows += attempt.attributes["quipu.rows.count"].parse::<u64>().expect("a number");
    }
    assert_eq!(rows, 20_000);
    let results = the(&spans, root, "GET /v1/jobs/{id}/results");
    the(&spans, results, "GET /v1/jobs/{job}/results");
    let known: BTreeSet<&str> = spans.iter().map(|span| span.id.as_str()).collect();
    for span in &spans {
        assert!(span.id == root.id || known.contains(span.parent.as_str()), "{span:?} has no parent");
    }
    let said = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap_or_default();
        line["message"] == "job succeeded" && line["trace_id"] == TRACE
    };
    assert!(cluster.master.logged().lines().any(said), "the log names the same trace:\n{}", cluster.master.logged());
}

#[test]
fn otel_variables_control_export() {
    let collector = Collector::start();
    for (service, variable, value) in [
        ("disabled", "OTEL_SDK_DISABLED", "true"),
        ("no-exporter", "OTEL_TRACES_EXPORTER", "none"),
        ("unsampled", "OTEL_TRACES_SAMPLER", "always_off"),
        ("http", "OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
        ("exported", "OTEL_TRACES_SAMPLER", "parentbased_always_off"),
    ] {
        let mut command = quipu();
        command.args(SWEEP).env(ENDPOINT, &collector.url).env("TRACEPARENT", CALLER);
        let output = command.env("OTEL_SERVICE_NAME", service).env(variable, value).output().expect("runs");
        assert!(output.status.success(), "{output:?}");
    }
    wait_for("the last command's spans", START_TIMEOUT, || collector.spans().pop());
    let services: BTreeSet<String> = collector.spans().iter().map(|span| span.service().to_owned()).collect();
    assert_eq!(services, BTreeSet::from(["exported".to_owned()]));
}

#[test]
fn root_span_decides_whether_a_trace_is_sampled() {
    let collector = Collector::start();
    let cluster = traced_cluster(&collector.url);
    let unsampled = CALLER.replace("-01", "-00");
    for (caller, ratio) in [(Some(unsampled.as_str()), "1.0"), (None, "0.0"), (Some(CALLER), "0.0")] {
        let mut client = cluster.client(&SWEEP);
        client.args(["--otlp-endpoint", &collector.url]).env("QUIPU_TELEMETRY__SAMPLE_RATIO", ratio);
        caller.map(|caller| client.env("TRACEPARENT", caller));
        let output = client.output().expect("client runs");
        assert!(output.status.success(), "{output:?}");
    }
    // Only the last job is sampled, and its span is exported after any span of the others would be.
    wait_for("the sampled job", START_TIMEOUT, || {
        collector.spans().iter().any(|span| span.name == "job sweep").then_some(())
    });
    let jobs: Vec<Collected> = collector.spans().into_iter().filter(|span| span.name == "job sweep").collect();
    assert_eq!(jobs.len(), 1, "{jobs:#?}");
    assert_eq!(jobs[0].trace_id, TRACE);
    // A client propagates its trace context even if it exports nothing.
    let traces: BTreeSet<String> =
        cluster.jobs().iter().map(|job| job["traceparent"].as_str().expect("a trace")[3..35].to_owned()).collect();
    assert_eq!(traces.len(), 2, "two of the caller's and one of its own: {traces:?}");
}

/// Starts a collector that never responds, and returns its URL.
fn unresponsive_collector() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    std::thread::spawn(move || {
        // Read each connection until the peer closes it, and never respond.
        while let Ok((mut stream, _)) = listener.accept() {
            std::thread::spawn(move || std::io::copy(&mut stream.by_ref(), &mut std::io::sink()));
        }
    });
    url
}

fn sweep_with(cluster: &Cluster, variables: &[(&str, &str)]) {
    let mut client = cluster.client(&SWEEP);
    client.envs(variables.iter().copied()).stdout(Stdio::piped()).stderr(Stdio::piped());
    finish(client.spawn().expect("client runs"), Vec::new()).ends(0);
}

fn stop_master(cluster: &mut Cluster) {
    cluster.master.signal(Signal::SIGTERM);
    let status = cluster.master.wait(START_TIMEOUT);
    assert!(status.success(), "{status}");
}

#[test]
fn unresponsive_collector_blocks_nothing() {
    let url = unresponsive_collector();
    // An export outlasts the test, so a process that waits for one never finishes.
    let variables = [(ENDPOINT, url.as_str()), ("OTEL_EXPORTER_OTLP_TIMEOUT", "86400000")];
    let mut cluster = cluster_with(&variables);
    // This command waits only briefly for the collector when it exits. Meanwhile, the nodes begin their exports.
    sweep_with(&cluster, &variables);
    (0..20).for_each(|_| sweep_with(&cluster, &[]));
    stop_master(&mut cluster);
}

#[test]
fn export_timeout_is_logged_once() {
    let mut cluster = cluster_with(&[(ENDPOINT, &unresponsive_collector()), ("OTEL_EXPORTER_OTLP_TIMEOUT", "10")]);
    let complaints = |cluster: &Cluster| cluster.master.logged().matches("spans not exported").count();
    sweep_with(&cluster, &[]);
    wait_for("the master's log message", START_TIMEOUT, || (complaints(&cluster) > 0).then_some(()));
    sweep_with(&cluster, &[]);
    stop_master(&mut cluster);
    assert_eq!(complaints(&cluster), 1);
}
