//! The HTTP API of a real master with a real worker: result formats, and the examples in docs/HTTP.md.

use crate::support::http::Client;
use crate::support::{Cluster, Node, quipu};
use quipu_calc::render::IpcJoiner;
use std::fs;
use std::process::{Command, Stdio};

pub(super) fn token(cluster: &Cluster) -> String {
    let mut command = quipu();
    command.args(["secret", "token", "--cluster-id", "test", "--secret-file"]).arg(cluster.secret());
    let output = command.output().expect("a token");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8").trim().to_owned()
}

pub(super) fn client(cluster: &Cluster) -> Client {
    let address = cluster.master.address("http").trim_start_matches("http://").parse().expect("an address");
    Client::new(address, &token(cluster))
}

/// Submits a sweep of 10,000 rows with results in `format`, and returns the job's path.
fn sweep(client: &mut Client, format: &str) -> String {
    let spec = format!(
        r#"{{"kind":{{"sweep":{{"formula":"x * 0.5","name":"y","axes":[{{"name":"x","values":
            {{"int_range":{{"start":0,"stop":10000,"step":1}}}}}}]}}}},"format":"{format}"}}"#
    );
    let json = [("content-type", "application/json")];
    let answer = client.ask("POST", "/v1/jobs", &json, spec.as_bytes()).expect("submitted");
    assert_eq!(answer.status, 202, "{answer:?}");
    format!("/v1/jobs/{}", answer.json()["id"])
}

#[test]
fn results_are_served_only_in_the_format_of_their_job() {
    let cluster = Cluster::start(1);
    let mut client = client(&cluster);
    let stream = "application/vnd.apache.arrow.stream";
    let job = sweep(&mut client, "arrow");
    let answer = client.ask("GET", &format!("{job}/results"), &[("accept", stream)], b"").expect("results");
    assert_eq!((answer.status, answer.media_type.as_str()), (200, stream));
    let mut joiner = IpcJoiner::default();
    let mut file = joiner.push(&answer.body).expect("a stream of Arrow IPC");
    file.append(&mut joiner.finish().expect("a whole stream"));
    let here = cluster.dir.path().join("here.arrow");
    let made = quipu().args(["sweep", "x * 0.5", "--over", "x=0:10000:1", "--as", "y", "-o"]).arg(&here).status();
    assert!(made.expect("runs").success());
    assert!(file == std::fs::read(here).expect("a file"), "the stream is the file that the command makes");

    let job = sweep(&mut client, "ndjson");
    let accept = [("accept", "application/json;q=0.5, application/x-ndjson")];
    let answer = client.ask("GET", &format!("{job}/results"), &accept, b"").expect("results");
    assert_eq!((answer.status, answer.media_type.as_str()), (200, "application/x-ndjson"));
    let lines: Vec<serde_json::Value> = answer
        .body
        .split(|b| *b == b'\n')
        .filter(|l| !l.is_empty())
        .map(|l| serde_json::from_slice(l).expect("JSON"))
        .collect();
    assert_eq!(lines.len(), 10_000);
    assert_eq!(lines[9_999], serde_json::json!({ "x": 9999, "y": 4999.5 }));

    for accept in ["text/csv", "application/json", "application/x-ndjson;q=0, text/*"] {
        let answer = client.ask("GET", &format!("{job}/results"), &[("accept", accept)], b"").expect("an answer");
        assert_eq!((answer.status, answer.code().as_str()), (406, "not_acceptable"), "{accept}");
        assert!(answer.json()["detail"].as_str().is_some_and(|text| text.contains("application/x-ndjson")));
    }
}

/// Synchronous evaluation gives the same bits, types and errors as a job.
#[test]
fn synchronous_evaluation_matches_job() {
    let cluster = Cluster::start(1);
    let mut client = client(&cluster);
    let formulas = [
        "10 + 2 * 3",
        "7 / 2",
        "0.1 + 0.2",
        "2 ^ 0.5",
        "math::sin(1e10)",
        "0.0 / 0",
        "-1.0 / 0",
        "(1, 2.0, \"x\")",
        "1 / 0",
        "1 +",
        "9223372036854775807 + 1",
        "str::to_uppercase(\"é\")",
        "foo(1)",
        "a",
        "a = 3; a * a",
        "1 == 1.0",
    ];
    let file = cluster.dir.path().join("formulas");
    std::fs::write(&file, formulas.join("\n")).expect("formulas");
    let file = file.to_str().expect("a path");
    let ran = cluster.run(&["eval", "-O", "json", "-f", file, "--name", "job"]);
    let job: serde_json::Value = serde_json::from_slice(&ran.stdout).expect("JSON");
    let evaluations: Vec<_> = formulas.iter().map(|formula| serde_json::json!({ "formula": formula })).collect();
    let body = serde_json::json!({ "evaluations": evaluations }).to_string();
    let json = [("content-type", "application/json")];
    let answer = client.ask("POST", "/v1/eval", &json, body.as_bytes()).expect("evaluated");
    assert_eq!(answer.status, 200);
    let mut results = answer.json()["results"].take();
    // A job reports its warnings separately from its results.
    assert!(results[1].as_object_mut().expect("an outcome").remove("notes").is_some());
    assert_eq!(results, job);
    // Without `--name`, `quipu eval` evaluates synchronously, with identical output.
    let jobs = cluster.jobs().len();
    for format in ["plain", "ndjson", "json", "csv", "table"] {
        let args = ["eval", "-O", format, "-f", file];
        let (at_once, as_job) = (cluster.run(&args), cluster.run(&[&args[..], &["--name", "job"]].concat()));
        assert_eq!(at_once, as_job, "{format}");
    }
    for formula in formulas {
        let args = ["eval", formula, "-v", "b=1.5"];
        let (at_once, as_job) = (cluster.run(&args), cluster.run(&[&args[..], &["--name", "job"]].concat()));
        assert_eq!(at_once, as_job, "{formula}");
    }
    let named = 5 + formulas.len();
    assert_eq!(cluster.jobs().len(), jobs + named, "an evaluation without --name creates no job");
}

/// `quipu explain`, `/v1/check` and a job's detail describe a formula identically.
#[test]
fn cli_api_and_job_detail_describe_a_formula_identically() {
    let cluster = Cluster::start(1);
    let mut client = client(&cluster);
    let json = [("content-type", "application/json")];
    let mut ask = |method: &str, path: &str, body: serde_json::Value| {
        let answer = client.ask(method, path, &json, body.to_string().as_bytes()).expect("an answer");
        assert!([200, 202].contains(&answer.status), "{answer:?}");
        answer.json()
    };
    let axis = serde_json::json!({ "name": "x", "values": { "int_range": { "start": 0, "stop": 9, "step": 1 } } });
    for formula in ["x / 2", "x * 0.5 + math::sin(x)", "len(str::from(x)) > 1"] {
        let sweep = serde_json::json!({ "formula": formula, "name": "y", "axes": [axis] });
        let job = ask("POST", "/v1/jobs", serde_json::json!({ "kind": { "sweep": sweep } }));
        let checked = ask("POST", "/v1/check", serde_json::json!({ "formula": formula, "types": { "x": "int" } }));
        let ran = cluster.run(&["explain", formula, "--types", "x=int", "-O", "json"]);
        let explained: serde_json::Value = serde_json::from_slice(&ran.stdout).expect("JSON");
        for field in ["type", "because", "cost_ns_per_row", "columns", "typed_form", "notes"] {
            assert_eq!(explained[field], checked[field], "{field} of {formula}");
        }
        let detail = ask("GET", &format!("/v1/jobs/{}/detail", job["id"]), serde_json::Value::Null);
        let ir = &detail["form"];
        assert_eq!((&ir["type"], &ir["cost_ns"]), (&checked["type"], &checked["cost_ns_per_row"]), "{formula}");
    }
}

/// Returns a document's code blocks in one language.
fn examples(document: &str, language: &str) -> Vec<String> {
    let mut blocks: Vec<String> = Vec::new();
    let mut within = false;
    for line in document.lines() {
        if line.starts_with("```") {
            within = !within && line.strip_prefix("```") == Some(language);
            if within {
                blocks.push(String::new());
            }
        } else if within && let Some(block) = blocks.last_mut() {
            *block += line;
            block.push('\n');
        }
    }
    blocks
}

#[test]
fn shell_examples_work() {
    let files = tempfile::tempdir().expect("a directory");
    let [tables, config] = ["tables", "quipu.toml"].map(|name| files.path().join(name));
    fs::create_dir(&tables).expect("a directory");
    fs::write(tables.join("sales.csv"), "region,price\nnorth,1.0\nsouth,3.0\n").expect("written");
    fs::write(&config, format!("[cluster]\nshared_paths = [{tables:?}]\n")).expect("written");
    let configured = |mut command: Command| {
        command.env("QUIPU_CONFIG", &config);
        command
    };
    let cluster = Cluster::master_on("127.0.0.1:0", configured);
    let worker = configured(cluster.worker_command(&cluster.master.address("gossip")));
    let _worker = Node::start(worker, files.path().join("worker.log"));
    let document = include_str!("../../../docs/HTTP.md").replace("/srv/tables", tables.to_str().expect("a path"));
    let blocks = examples(&document, "sh");
    let ([begin, examples @ ..], true) = (&blocks[..], blocks.len() > 4) else { panic!("{blocks:?}") };
    let settings: String = begin.lines().filter(|line| line.starts_with("api()")).collect();
    let mut scripts = 0;
    for example in examples {
        let script = format!("set -euo pipefail\n{settings}\n{example}");
        let mut shell = Command::new("bash");
        shell.arg("-c").arg(&script).stdin(Stdio::null());
        shell.env("url", cluster.master.address("http")).env("token", token(&cluster));
        let output = shell.output().expect("bash, curl and python3");
        assert!(output.status.success(), "{example}\n{output:?}");
        let printed = String::from_utf8_lossy(&output.stdout);
        for shown in example.lines().filter_map(|line| line.strip_prefix("# ")).filter(|shown| !shown.contains("..")) {
            assert!(printed.contains(shown), "{example}\nprinted: {printed}");
        }
        scripts += 1;
    }
    assert!(scripts >= 4);
}

/// Runs the example in docs/HTTP.md for a language. Its comments are the expected output.
fn check_client_example(language: &str, comment: &str, interpreter: &mut Command) {
    let cluster = Cluster::start(1);
    let blocks = examples(include_str!("../../../docs/HTTP.md"), language);
    let [example] = &blocks[..] else { panic!("expected one example in {language}: {blocks:?}") };
    interpreter.arg(example).env("url", cluster.master.address("http")).env("token", token(&cluster));
    let output = interpreter.stdin(Stdio::null()).output().expect("the interpreter is installed");
    assert!(output.status.success(), "{output:?}");
    let expected: Vec<_> = example.lines().filter_map(|line| line.strip_prefix(comment)).collect();
    assert_eq!(String::from_utf8_lossy(&output.stdout).lines().collect::<Vec<_>>(), expected);
}

#[test]
fn python_example_works() {
    check_client_example("python", "# ", Command::new("python3").arg("-c"));
}

#[test]
fn javascript_example_works() {
    if Command::new("node").arg("--version").output().is_err() {
        eprintln!("skipped: node is not installed");
        return;
    }
    check_client_example("js", "// ", Command::new("node").args(["--input-type=module", "--eval"]));
}

#[test]
fn workbook_run_is_idempotent() {
    let cluster = Cluster::start(1);
    let mut client = client(&cluster);
    let mut run = |formula: &str, key: &str| {
        let book = format!("input.paths = 'a.csv'\nset.y = '{formula}'\ngroup.k.total = 'sum(x)'");
        let body = serde_json::json!({ "workbook": book, "files": { "a.csv": "k,x\na,1\nb,0\na,3\n" } }).to_string();
        let headers = [("content-type", "application/json"), ("idempotency-key", key)];
        let answer = client.ask("POST", "/v1/workbooks:run", &headers, body.as_bytes()).expect("answered");
        (answer.status, String::from_utf8_lossy(&answer.body).trim().lines().last().expect("a line").to_owned())
    };
    for _ in 0..2 {
        assert_eq!(run("k.total - x", "a"), (200, r#"data: {"done":{"rows":2}}"#.into()));
    }
    assert!(cluster.output(&["job", "result", "2"]).starts_with(r#"{"k":"a","x":1,"y":3}"#));
    let (_, failed) = run("x / k.total", "b");
    assert!(failed.starts_with(r#"data: {"error":"#) && failed.contains("row 2"), "{failed}");
    let (status, refused) = run("z", "c");
    assert!(status == 422 && refused.contains("workbook:2:10"), "{status} {refused}");
}

#[test]
fn lookup_cannot_read_server_files_or_uploads_of_other_namespaces() {
    use serde_json::{Value, json};
    let cluster = Cluster::master();
    let mut client = client(&cluster);
    let upload = client.ask("PUT", "/v1/uploads?namespace=a", &[], b"v\n1\n").expect("uploaded").json();
    let mut submit = |namespace: &str, path: Value| {
        let schema =
            json!({ "format": "csv", "delimiter": 44, "columns": [{ "name": "v", "variable": "v", "ty": "int" }] });
        let table = json!({ "schema": schema, "digest": upload["digest"], "bytes": 4, "path": path });
        let kind =
            json!({ "sweep": { "formula": "l", "axes": [{ "name": "x", "values": { "list": [{ "int": 1 }] } }] } });
        let spec = json!({ "kind": kind, "lookups": { "l": { "table": table, "join": {} } }, "queue": { "namespace": namespace } });
        let json = [("content-type", "application/json")];
        client.ask("POST", "/v1/jobs", &json, spec.to_string().as_bytes()).expect("answered")
    };
    assert_eq!(submit("a", Value::Null).status, 202);
    assert_eq!(submit("b", Value::Null).code(), "unknown_upload");
    assert_eq!(submit("a", json!(cluster.secret())).code(), "shared_paths_off");
}
