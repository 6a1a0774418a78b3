//! Namespace functions: the roles that may add and call them, and the version that a job uses.

use crate::support::command::finish;
use crate::support::{Cluster, START_TIMEOUT, quipu, wait_for};
use serde_json::Value;
use std::fs;
use std::process::{Command, Output, Stdio};

/// Creates a token, and returns a function that runs client commands with it.
fn client(cluster: &Cluster, name: &str, args: &[&str]) -> impl Fn(&[&str]) -> Output + use<> {
    let path = cluster.dir.path().join(name);
    fs::write(&path, cluster.output(&[&["token", "new", name], args].concat())).expect("a token file");
    let address = cluster.master.address("http");
    move |args| {
        let mut command: Command = quipu();
        command.args(args).args(["--cluster", &address, "--token-file"]).arg(&path);
        command.output().expect("a client runs")
    }
}

fn text(output: &Output) -> (Option<i32>, String) {
    let text = if output.status.success() { &output.stdout } else { &output.stderr };
    (output.status.code(), String::from_utf8_lossy(text).into_owned())
}

#[test]
fn namespace_functions_are_versioned() {
    let mut cluster = Cluster::start(1);
    let lead = client(&cluster, "lead", &["--role", "operate", "--in", "a"]);
    let user = client(&cluster, "user", &["--role", "submit", "--in", "a"]);
    let other = client(&cluster, "other", &["--role", "submit", "--in", "b"]);
    let ran = |output: Output| {
        let (code, text) = text(&output);
        assert_eq!(code, Some(0), "{text}");
        text
    };

    let add = ["function", "add", "twice(x) = g(x) + g(x)", "g(x) = x", "--note", "reviewed"];
    let (code, refused) = text(&user(&add));
    assert!(code == Some(77) && refused.contains("this request needs operate"), "{refused}");
    let (code, refused) = text(&lead(&[&add[..], &["--namespace", "b"]].concat()));
    assert!(code == Some(77) && refused.contains("scoped to namespace a"), "{refused}");
    ran(lead(&add));
    let broken = text(&lead(&["function", "add", "h(x) = y"]));
    assert!(broken.0 == Some(65) && broken.1.contains("unknown variable y"), "{broken:?}");

    for args in [&["eval", "twice(21)"][..], &["eval", "twice(21)", "--name", "job"]] {
        assert_eq!(ran(user(args)), "42\n", "{args:?}");
        assert_ne!(text(&other(args)).0, Some(0), "the function belongs to another namespace");
    }
    assert!(ran(user(&["explain", "twice(x)", "--types", "x=int"])).contains("type     int"));
    assert_eq!(ran(other(&["function", "list", "-O", "ndjson"])), "");

    // A queued job keeps the version that it was submitted with. The next job gets the new version.
    cluster.output(&["queue", "pause"]);
    let submit = ["submit", "eval", "twice(33)", "--idempotency-key", "k"];
    let job = ran(user(&submit)).trim().to_owned();
    ran(lead(&["function", "add", "g(x) = 5"]));
    assert_eq!(ran(user(&submit)).trim(), job, "the same request is the same job");
    cluster.output(&["queue", "resume"]);
    let result = ran(user(&["job", "result", &job]));
    assert!(result.contains("66"), "{result}");
    assert_eq!(ran(user(&["eval", "twice(33)", "--name", "job"])), "10\n");

    cluster.restart_master();
    cluster.wait_for_workers(1);
    assert_eq!(ran(user(&["eval", "twice(33)"])), "10\n");
    let shown: Value = serde_json::from_str(&ran(user(&["function", "show", "g", "-O", "json"]))).expect("JSON");
    assert_eq!(
        (&shown["version"], &shown["added_by"], &shown["definition"]),
        (&2.into(), &"lead".into(), &"g(x) = 5".into())
    );
    let (code, refused) = text(&lead(&["function", "remove", "g"]));
    assert!(code == Some(65) && refused.contains("other functions call g"), "{refused}");
    ran(lead(&["function", "remove", "twice", "g"]));
    assert_eq!(text(&user(&["eval", "twice(1)"])).0, Some(65));

    let audit = cluster.dir.path().join("data/audit.ndjson");
    wait_for("the audit log", START_TIMEOUT, || {
        let text = fs::read_to_string(&audit).ok()?;
        let entries = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let lead_entries = entries.filter(|entry| entry["caller"] == "lead" && entry["status"] == 200);
        (lead_entries
            .filter(|entry| entry["path"].as_str().is_some_and(|path| path.starts_with("/v1/library")))
            .count()
            == 4)
            .then_some(())
    });
}

/// A module whose `f(int) -> int` loops forever.
const ENDLESS: &str = "f(int) -> int = wasm AGFzbQEAAAABBgFgAX4BfgMCAQAHBQEBZgAACgsBCQADQAwAC0IACw==";

#[test]
fn endless_wasm_function_does_not_delay_cancellation() {
    // Even on a busy machine, a synchronous evaluation must run out of fuel before it runs out of time.
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.env("QUIPU_LIMITS__EVAL_DEADLINE_MS", "60000");
        command.env("QUIPU_LIMITS__FORMULA__FUEL_MAX", "100000000");
        command
    });
    cluster.add_worker();
    cluster.wait_for_workers(1);
    let job = cluster.output(&[
        "submit",
        "sweep",
        "f(x)",
        "--over",
        "x=0:1000000000:1",
        "--define",
        ENDLESS,
        "--on-error",
        "null",
        "--reduce",
        "count",
    ]);
    let job = job.trim();
    wait_for("the job to run", START_TIMEOUT, || {
        let shown: Value = serde_json::from_str(&cluster.output(&["job", "show", job, "-O", "json"])).ok()?;
        (shown["state"] == "running").then_some(())
    });
    cluster.output(&["job", "cancel", job]);
    // With this much fuel, the current block would far outlast the command's deadline.
    let next = cluster.client(&["eval", "6 * 7", "--name", "next"]).stdout(Stdio::piped()).spawn();
    assert_eq!(finish(next.expect("the client starts"), Vec::new()).ok(), "42\n", "its only slot is free again");
    assert_eq!(cluster.node_state(&cluster.workers[0].id()).as_deref(), Some("up"));
    let refused = cluster.run(&["eval", "f(1)", "--define", ENDLESS]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("fuel_max"), "{refused:?}");
}

#[test]
fn namespace_functions_can_be_wasm() {
    let cluster = Cluster::start(1);
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/modules/steps.wasm");
    cluster.output(&["function", "add", module, "--signature", "steps(int) -> int"]);
    assert_eq!(cluster.output(&["eval", "steps(27)"]), "111\n");
    assert_eq!(cluster.output(&["sweep", "steps(x)", "--over", "x=1,2,27", "-O", "plain"]), "0\n1\n111\n");
    assert!(cluster.output(&["function", "list"]).contains("steps(int) -> int = wasm, about"));
    assert!(cluster.output(&["explain", "steps(x)", "--types", "x=int"]).contains("tier     interpreter"));
}
