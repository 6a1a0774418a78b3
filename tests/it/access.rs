//! Tests tokens, namespaces and certificates through the command line, against real processes.

use crate::support::{Cluster, START_TIMEOUT, http, quipu, wait_for};
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

const NOT_ALLOWED: Option<i32> = Some(77);

/// Creates a token, and returns the path of a file that holds it.
fn token(cluster: &Cluster, args: &[&str]) -> PathBuf {
    let text = cluster.output(&[&["token", "new"], args].concat());
    assert!(text.starts_with("qp_") && text.trim_end().len() == 46, "{text:?}");
    let path = cluster.dir.path().join(format!("{}.token", args[0]));
    fs::write(&path, text).expect("token file");
    path
}

/// Runs a client command that has a token as its only credential.
fn client(cluster: &Cluster, token: &Path, args: &[&str]) -> Output {
    let mut command = quipu();
    command.args(args).args(["--cluster", &cluster.master.address("http"), "--token-file"]).arg(token);
    command.output().expect("client runs")
}

fn stdout(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).expect("UTF-8")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn token_grants_its_role_until_revoked() {
    let mut cluster = Cluster::start(1);
    let (read, submit) = (token(&cluster, &["reader", "--role", "read"]), token(&cluster, &["ci", "--role", "submit"]));
    assert_eq!(stdout(&client(&cluster, &submit, &["eval", "--name", "job", "6 * 7"])), "42\n");
    for eval in [&["eval", "6 * 7"][..], &["eval", "--name", "job", "6 * 7"]] {
        let refused = client(&cluster, &read, eval);
        assert_eq!(refused.status.code(), NOT_ALLOWED);
        let words = "the token \"reader\" has the role read, and this request needs submit";
        assert!(stderr(&refused).contains(words), "{refused:?}");
    }
    let worker = cluster.workers[0].id();
    assert_eq!(client(&cluster, &submit, &["node", "drain", &worker]).status.code(), NOT_ALLOWED);
    assert_eq!(client(&cluster, &submit, &["token", "list"]).status.code(), NOT_ALLOWED);

    cluster.restart_master();
    cluster.wait_for_workers(1);
    let listed: Value = serde_json::from_str(&cluster.output(&["token", "list", "-O", "json"])).expect("JSON");
    let names: Vec<&str> = listed.as_array().expect("tokens").iter().filter_map(|t| t["name"].as_str()).collect();
    assert_eq!(names, ["reader", "ci"]);
    assert!(client(&cluster, &read, &["status"]).status.success());
    cluster.output(&["token", "revoke", "1"]);
    let revoked = client(&cluster, &read, &["status"]);
    assert_eq!(revoked.status.code(), NOT_ALLOWED, "{revoked:?}");
    assert!(client(&cluster, &submit, &["status"]).status.success());

    // The token's secret must not appear in the data directory, the log or the audit log.
    let text = fs::read_to_string(&submit).expect("token");
    let data = cluster.dir.path().join("data");
    let mut files = vec![cluster.master.log.clone()];
    files.extend(walk(&data));
    for file in files {
        let bytes = fs::read(&file).expect("reads");
        let needle = text.trim_end().as_bytes();
        assert!(!bytes.windows(needle.len()).any(|window| window == needle), "{}", file.display());
    }
    let audit = data.join("audit.ndjson");
    assert_eq!(fs::metadata(&audit).expect("audit log").permissions().mode() & 0o777, 0o600);
    let reported = wait_for("the audit log", START_TIMEOUT, || {
        let text = fs::read_to_string(&audit).ok()?;
        let entries: Vec<Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        entries.iter().any(|entry| entry["path"] == "/v1/tokens/1").then_some(entries)
    });
    let entry_for =
        |method: &str, path: &str| reported.iter().find(|e| e["method"] == method && e["path"] == path).expect(path);
    assert_eq!(entry_for("POST", "/v1/tokens")["caller"], "cluster");
    assert!(
        reported.iter().any(|entry| entry["caller"] == "ci" && entry["path"] == "/v1/jobs" && entry["status"] == 202)
    );
    assert!(reported.iter().any(|entry| entry["status"] == 403 && entry["path"] == "/v1/jobs"));
}

fn walk(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a directory").flatten();
    entries.flat_map(|entry| if entry.path().is_dir() { walk(&entry.path()) } else { vec![entry.path()] }).collect()
}

#[test]
fn namespaces_are_isolated() {
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.env("QUIPU_NAMESPACES__B__JOBS_PENDING_MAX", "2").env("QUIPU_NAMESPACES__B__FUNCTIONS", "none");
        command
    });
    let [a, b] = ["a", "b"].map(|name| token(&cluster, &[name, "--role", "submit", "--in", name]));
    let submit = |token: &Path, args: &[&str]| client(&cluster, token, &[&["submit", "eval"], args].concat());
    let first = submit(&a, &["1 + 1"]);
    assert_eq!(stdout(&first), "1\n", "{first:?}");
    let jobs = |token: &Path| stdout(&client(&cluster, token, &["job", "list", "-O", "ndjson"])).lines().count();
    assert_eq!((jobs(&a), jobs(&b)), (1, 0));
    for args in [&["job", "show", "1"][..], &["job", "cancel", "1"], &["job", "result", "1"]] {
        let other = client(&cluster, &b, args);
        assert_eq!(other.status.code(), Some(66), "{args:?}: {other:?}");
    }
    let waits = submit(&b, &["1", "--after-job", "1"]);
    assert_eq!(waits.status.code(), Some(66), "a job of another namespace is not there: {waits:?}");
    // Without a worker, submitted jobs stay pending.
    assert!(submit(&b, &["1"]).status.success() && submit(&b, &["2"]).status.success());
    let over = submit(&b, &["3", "--no-wait"]);
    assert_eq!(over.status.code(), Some(75), "{over:?}");
    assert!(stderr(&over).contains("namespaces.b.jobs_pending_max"), "{over:?}");
    assert!(submit(&a, &["3"]).status.success(), "the other namespace is below its quota");
    // The operator sees all namespaces.
    let listed = cluster.output(&["job", "list", "-O", "ndjson"]);
    let spaces: Vec<Value> = listed.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")).collect();
    assert_eq!(spaces.iter().filter(|job| job["namespace"] == "b").count(), 2);
    assert!(spaces.iter().all(|job| job["owner"] == if job["namespace"] == "a" { 1 } else { 2 }), "{listed}");
    assert_eq!(cluster.output(&["job", "list", "--namespace", "b", "-O", "ndjson"]).lines().count(), 2);
    cluster.add_worker();
    cluster.wait_for_workers(1);
    // Check both synchronous evaluation and a job.
    for eval in [&["eval", "math::sqrt(4.0)"][..], &["eval", "math::sqrt(4.0)", "--name", "job"]] {
        let narrowed = client(&cluster, &b, eval);
        assert!(!narrowed.status.success() && stderr(&narrowed).contains("math::sqrt"), "{narrowed:?}");
        assert_eq!(stdout(&client(&cluster, &a, eval)), "2\n");
    }
    let offers_sqrt = |token: &Path| {
        let address = cluster.master.address("http").trim_start_matches("http://").parse().expect("an address");
        let mut client = http::Client::new(address, fs::read_to_string(token).expect("a token").trim());
        let listed = client.get("/v1/functions").expect("an answer").json();
        listed["functions"].as_array().expect("a list").iter().any(|function| function["name"] == "math::sqrt")
    };
    assert_eq!((offers_sqrt(&a), offers_sqrt(&b)), (true, false));
    // With `--namespace`, that namespace's rules also apply to synchronous evaluation.
    let own = cluster.dir.path().join("own.token");
    fs::write(&own, cluster.output(&["secret", "token"])).expect("token file");
    let listed = || cluster.output(&["job", "list", "--namespace", "b", "-O", "ndjson"]).lines().count();
    let before = listed();
    let named = client(&cluster, &own, &["eval", "math::sqrt(4.0)", "--namespace", "b"]);
    assert!(stderr(&named).contains("math::sqrt"), "{named:?}");
    assert_eq!(stdout(&client(&cluster, &own, &["eval", "4.0", "--namespace", "b"])), "4\n");
    assert_eq!(listed(), before, "no job was made for them");
}

#[test]
fn priority_cannot_starve_other_namespace() {
    let cluster = Cluster::start(1);
    let [a, b] = ["a", "b"].map(|name| token(&cluster, &[name, "--role", "submit", "--in", name]));
    let endless = ["submit", "sweep", "math::sin(x)", "--over", "x=0:100000000000:1", "--reduce", "sum"];
    for _ in 0..3 {
        let submitted = client(&cluster, &a, &[&endless[..], &["--priority", "100"]].concat());
        assert!(submitted.status.success(), "{submitted:?}");
    }
    wait_for("rows of the endless job", START_TIMEOUT, || {
        let jobs = cluster.jobs();
        jobs.iter().any(|job| job["rows_done"].as_u64().is_some_and(|rows| rows > 0)).then_some(())
    });
    for _ in 0..5 {
        let small = client(&cluster, &b, &["eval", "--name", "small", "1 + 1"]);
        assert_eq!(stdout(&small), "2\n", "{small:?}");
    }
    // Without fair shares, the small jobs would run only after the large ones.
    let jobs = cluster.jobs();
    let large = jobs.iter().filter(|job| job["kind"] == "sweep");
    let unfinished = large.filter(|job| job["state"] == "running" || job["state"] == "queued");
    assert_eq!(unfinished.count(), 3, "{jobs:?}");
}

#[test]
fn idempotency_keys_are_per_namespace() {
    let cluster = Cluster::master();
    let [a, b] = ["a", "b"].map(|name| token(&cluster, &[name, "--role", "submit", "--in", name]));
    let submit = |token: &Path, args: &[&str]| {
        client(&cluster, token, &[&["submit", "eval", "--idempotency-key", "same"], args].concat())
    };
    let yearly = ["1 + 1", "--cron", "0 0 1 1 *"];
    for args in [&["1 + 1"][..], &yearly] {
        let ids = [submit(&a, args), submit(&b, args), submit(&a, args)].map(|output| stdout(&output).to_owned());
        assert_eq!(ids, ["1\n", "2\n", "1\n"], "{args:?}");
    }
    for (args, owner) in [(&["2"][..], "job 2"), (&["2", "--cron", "0 0 1 1 *"], "schedule 2")] {
        let refused = submit(&b, args);
        assert_eq!(refused.status.code(), Some(65), "{refused:?}");
        assert!(stderr(&refused).contains(&format!("used for {owner} with another body")), "{refused:?}");
    }
    // The operator's key must not collide with a namespace's key.
    let slash = cluster.output(&["submit", "eval", "1 + 1", "--idempotency-key", "a/same"]);
    assert_eq!(slash, "3\n");
    assert_eq!(stdout(&submit(&a, &["1 + 1"])), "1\n");
}

#[test]
fn stored_data_of_a_namespace_is_hidden_from_other_namespaces() {
    let cluster = Cluster::master();
    let http = cluster.master.address("http").trim_start_matches("http://").parse().expect("an address");
    let [mut a, mut b] = ["a", "b"].map(|name| {
        let token = token(&cluster, &[name, "--role", "submit", "--in", name]);
        http::Client::new(http, fs::read_to_string(token).expect("a token").trim())
    });
    let json = [("content-type", "application/json")];
    let table = b"x\n1\n2\n";
    let digest = a.ask("PUT", "/v1/uploads", &[], table).expect("an answer").json()["digest"].clone();
    let map = |digest: &Value| {
        let schema = r#"{"format":"csv","delimiter":44,"columns":[{"name":"x","variable":"x","ty":"int"}]}"#;
        let input = format!(r#"{{"uploaded":{{"digest":{digest}}}}}"#);
        format!(r#"{{"kind":{{"map":{{"formula":"x + 1","name":"y","schema":{schema},"input":{input}}}}}}}"#)
    };
    let yearly = |job: &str| format!(r#"{{"cron":"0 0 1 1 *","job":{job}}}"#);
    let missing = Value::from("0".repeat(64));
    for (path, body) in [("/v1/jobs", map(&digest)), ("/v1/schedules", yearly(&map(&digest)))] {
        let refused = b.ask("POST", path, &json, body.as_bytes()).expect("an answer");
        assert_eq!((refused.status, refused.code().as_str()), (404, "unknown_upload"), "{path}");
        let body = body.replace(digest.as_str().expect("text"), missing.as_str().expect("text"));
        let unknown = b.ask("POST", path, &json, body.as_bytes()).expect("an answer");
        let reported =
            |answer: &http::Answer| String::from_utf8_lossy(&answer.body).replace(|c: char| c.is_ascii_hexdigit(), "");
        assert_eq!(reported(&refused), reported(&unknown), "the response is the same as for an unknown id");
    }
    assert_eq!(a.ask("POST", "/v1/jobs", &json, map(&digest).as_bytes()).expect("an answer").status, 202);
    assert_eq!(b.ask("PUT", "/v1/uploads", &[], table).expect("an answer").json()["digest"], digest);
    assert_eq!(b.ask("POST", "/v1/jobs", &json, map(&digest).as_bytes()).expect("an answer").status, 202);

    let added = a.ask("POST", "/v1/schedules", &json, yearly(&map(&digest)).as_bytes()).expect("an answer").json();
    let one = format!("/v1/schedules/{}", added["id"]);
    assert_eq!(a.get(&one).expect("an answer").json(), added);
    assert_eq!(b.get(&one).expect("an answer").code(), "unknown_schedule");
    assert_eq!(b.ask("DELETE", &one, &[], b"").expect("an answer").status, 404);
    let listed =
        |client: &mut http::Client| client.get("/v1/schedules").expect("an answer").json()["schedules"].clone();
    assert_eq!((listed(&mut a)[0].clone(), listed(&mut b)), (added, Value::Array(Vec::new())));
    // Schedules stay in memory, so their size per namespace has a small limit.
    let large = yearly(&format!(r#"{{"kind":{{"eval":{{"formulas":["{}"]}}}}}}"#, " ".repeat(3 << 20)));
    let refused = a.ask("POST", "/v1/schedules", &json, large.as_bytes()).expect("an answer");
    assert_eq!((refused.status, refused.code().as_str()), (429, "namespace_storage"));
}

/// Creates a CA, and a certificate for `names` and 127.0.0.1. Returns the PEM files of the certificate, key and CA.
pub(super) fn own_certificate(dir: &Path, names: &[&str]) -> [PathBuf; 3] {
    let run = |args: &[&str]| {
        let output = Command::new("openssl").args(args).current_dir(dir).output().expect("openssl runs");
        assert!(output.status.success(), "{args:?}: {output:?}");
    };
    let alt = names.iter().map(|name| format!("DNS:{name}")).collect::<Vec<_>>().join(",");
    fs::write(dir.join("ext"), format!("subjectAltName={alt},IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n"))
        .expect("extensions");
    let curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"];
    let ca = ["req", "-x509", "-subj", "/CN=test authority", "-days", "2", "-keyout", "ca.key", "-out", "ca.pem"];
    run(&[&ca[..], &curve].concat());
    run(&[&["req", "-subj", "/CN=quipu", "-keyout", "key.pem", "-out", "request.pem"][..], &curve].concat());
    let sign = ["x509", "-req", "-in", "request.pem", "-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial"];
    run(&[&sign[..], &["-days", "2", "-extfile", "ext", "-out", "cert.pem"]].concat());
    ["cert.pem", "key.pem", "ca.pem"].map(|name| dir.join(name))
}

#[test]
fn http_serves_custom_certificate() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [certificate, key, authority] = own_certificate(dir.path(), &["localhost"]);
    let cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.arg("--http-cert").arg(&certificate).arg("--http-key").arg(&key);
        command
    });
    let url = cluster.master.address("http");
    assert!(url.starts_with("https://"), "{url}");
    let trusting = |ca: &Path| {
        let mut command = quipu();
        command.args(["status", "--cluster-id", "test", "--cluster", &url, "--ca-file"]).arg(ca);
        command.arg("--secret-file").arg(cluster.secret()).output().expect("client runs")
    };
    let good = trusting(&authority);
    assert!(good.status.success(), "{good:?}");
    let derived =
        quipu().args(["secret", "ca", "--cluster-id", "test", "--secret-file"]).arg(cluster.secret()).output();
    let other = dir.path().join("derived.pem");
    fs::write(&other, derived.expect("authority").stdout).expect("written");
    assert_eq!(trusting(&other).status.code(), Some(69), "the derived authority did not sign this one");
}

#[test]
fn nodes_connect_to_each_other_with_custom_certificates() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [certificate, key, authority] = own_certificate(dir.path(), &["localhost", "m1.example", "w1.example"]);
    let with = |mut command: Command, id: &str| {
        command.arg("--tls-cert").arg(&certificate).arg("--tls-key").arg(&key).arg("--tls-ca").arg(&authority);
        command.args(["--node-id", id]);
        command
    };
    let mut cluster = Cluster::master_on("127.0.0.1:0", |command| with(command, "m1"));
    let worker = with(cluster.worker_command(&cluster.master.address("gossip")), "w1");
    let log = cluster.dir.path().join("w1.log");
    cluster.workers.push(crate::support::Node::start(worker, log));
    cluster.wait_for_workers(1);
    assert_eq!(cluster.output(&["eval", "--name", "job", "6 * 7"]), "42\n");
}

#[test]
fn streams_end_when_their_token_is_revoked() {
    let cluster = Cluster::master();
    let reader = token(&cluster, &["reader", "--role", "read"]);
    // Without a worker, the job stays pending.
    assert_eq!(cluster.output(&["submit", "eval", "1"]), "1\n");
    let address = cluster.master.address("http");
    let bearer = fs::read_to_string(&reader).expect("token");
    let mut streams = ["/v1/jobs/1/events", "/v1/events", "/v1/jobs/1/results"].map(|path| {
        let mut socket = TcpStream::connect(address.trim_start_matches("http://")).expect("connects");
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        let bearer = bearer.trim_end();
        write!(socket, "GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {bearer}\r\n\r\n")
            .expect("sent");
        let mut status = [0; 12];
        socket.read_exact(&mut status).expect("an answer");
        assert_eq!(&status, b"HTTP/1.1 200", "{path}");
        socket
    });
    cluster.output(&["token", "revoke", "1"]);
    for stream in &mut streams {
        let mut rest = Vec::new();
        // The result stream is aborted. An event stream ends cleanly, and its connection may stay open.
        let mut chunk = [0; 4096];
        while !rest.ends_with(b"0\r\n\r\n") {
            match stream.read(&mut chunk) {
                Ok(0) => break,
                Ok(read) => rest.extend(&chunk[..read]),
                Err(error) => {
                    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}");
                    break;
                }
            }
        }
    }
}

#[test]
fn job_names_cannot_inject_terminal_escape_codes() {
    const HOSTILE: &str = "a\u{202e}b\u{9b}2Jc\u{2066}";
    let cluster = Cluster::master();
    cluster.output(&["submit", "eval", "1", "--label", "note=x", "--name", HOSTILE]);
    for args in [&["job", "show", "1"][..], &["job", "list"]] {
        for format in ["json", "ndjson", "table", "csv", "plain"] {
            let text = cluster.output(&[args, &["-O", format]].concat());
            let harmful =
                |c: char| matches!(c, '\u{80}'..='\u{9f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            assert!(!text.contains(harmful), "{args:?} -O {format}: {text:?}");
            if format == "json" {
                let value: Value = serde_json::from_str(&text).expect("JSON");
                let job = if value.is_array() { &value[0] } else { &value };
                assert_eq!(job["name"], HOSTILE);
            }
        }
    }
}
