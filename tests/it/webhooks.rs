//! Notifications of a job's end: webhooks to allowed hosts, and the `--on-end` command of a waiting client.

use crate::support::{Cluster, START_TIMEOUT};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};

/// Accepts one request, and responds with 204. Returns the lines of its head, and its body.
fn call(listener: &TcpListener) -> (Vec<String>, Vec<u8>) {
    let (socket, _) = listener.accept().expect("a call");
    socket.set_read_timeout(Some(START_TIMEOUT)).expect("a timeout");
    let mut reader = BufReader::new(socket);
    let lines = reader.by_ref().lines().map(|line| line.expect("a line"));
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = header(&head, "content-length").parse().expect("a length");
    let mut body = vec![0; length];
    reader.read_exact(&mut body).expect("a whole body");
    reader.get_mut().write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").expect("answered");
    (head, body)
}

fn header<'a>(head: &'a [String], name: &str) -> &'a str {
    let values = head.iter().filter_map(|line| line.split_once(": "));
    values.filter(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value).next().expect("the header")
}

/// Computes HMAC-SHA256 with openssl, as an independent receiver would.
fn hmac(key: &str, text: &[u8]) -> String {
    let mut openssl = Command::new("openssl")
        .args(["dgst", "-sha256", "-r", "-hmac", key])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("openssl runs");
    openssl.stdin.take().expect("piped").write_all(text).expect("written");
    let output = openssl.wait_with_output().expect("openssl ends");
    String::from_utf8_lossy(&output.stdout).split(' ').next().unwrap_or_default().to_owned()
}

#[test]
fn finished_job_sends_notifications() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (config, notification) = (dir.path().join("quipu.toml"), dir.path().join("ended"));
    fs::write(&config, "[master]\nwebhook_hosts = ['127.0.0.1']\n").expect("written");
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.arg("--config").arg(&config);
        command
    });
    cluster.add_worker();
    let refused = cluster.run(&["submit", "eval", "1", "--notify", "http://localhost/"]);
    assert_eq!(refused.status.code(), Some(77), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("master.webhook_hosts"), "{refused:?}");

    let url = format!("http://{}/hook", listener.local_addr().expect("an address"));
    let command = format!("echo \"$JOB_ID $JOB_STATE\" >> '{}'", notification.display());
    let submit = ["submit", "eval", "6 * 7", "--notify", &url, "--wait", "--on-end", &command];
    assert_eq!(cluster.output(&submit), "1\n");
    cluster.output(&["job", "wait", "1", "--on-end", &command]);
    assert_eq!(fs::read_to_string(&notification).expect("the command's output"), "1 succeeded\n1 succeeded\n");

    let (head, body) = call(&listener);
    assert_eq!(head[0], "POST /hook HTTP/1.1");
    let notification: Value = serde_json::from_slice(&body).expect("JSON");
    assert_eq!(
        (&notification["event"], &notification["job"]["state"]),
        (&"job_ended".into(), &"succeeded".into()),
        "{notification}"
    );
    let signature = header(&head, "quipu-signature");
    let (at, signature) = signature.strip_prefix("t=").and_then(|rest| rest.split_once(",v1=")).expect("a signature");
    let key = cluster.output(&["secret", "webhook"]);
    assert_eq!(hmac(key.trim_end(), &[at.as_bytes(), b".", &body].concat()), signature);
}
