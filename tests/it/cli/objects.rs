//! Reads tables from a local web server that misbehaves on demand. `scripts/objects` tests real object stores.

use super::datasets::{Files, rows, says};
use crate::support::{Cluster, Node};
use parking_lot::Mutex;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq)]
enum ServerBehaviour {
    Proper,
    /// Of every three requests, one is throttled and one is truncated.
    Flaky,
    WithoutRanges,
    /// Range requests return another version of the object, and preconditions are ignored.
    Changed,
    Redirecting,
}

/// Serves `files` until the process exits. Returns the port, and a handle to change the server's behaviour.
fn serve(files: &Arc<Files>) -> (u16, Arc<Mutex<ServerBehaviour>>) {
    let (listener, behaviour) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(Mutex::new(ServerBehaviour::Proper)));
    let (port, files, shared) = (listener.local_addr().unwrap().port(), Arc::downgrade(files), Arc::clone(&behaviour));
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().flatten().enumerate() {
            let behaviour = *shared.lock();
            files.upgrade().and_then(|files| answer(stream, &files, behaviour, number));
        }
    });
    (port, behaviour)
}

fn answer(mut stream: TcpStream, files: &Files, behaviour: ServerBehaviour, number: usize) -> Option<()> {
    let head: Vec<_> =
        BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let path = head.first()?.split(' ').nth(1)?;
    let name = path.rsplit('/').next()?;
    let all = files.read(name);
    let range = head.iter().find_map(|line| line.strip_prefix("range: bytes=")?.split_once('-'));
    let (status, mut body) = match (behaviour, range) {
        (ServerBehaviour::Flaky, _) if number.is_multiple_of(3) => ("503 Slow Down".to_owned(), &all[..0]),
        (ServerBehaviour::Redirecting, _) if path.starts_with("/open") => {
            (format!("302 Found\r\nLocation: /{name}"), &all[..0])
        }
        (ServerBehaviour::WithoutRanges, _) | (_, None) => ("200 OK".to_owned(), &all[..]),
        (_, Some((first, last))) => (
            format!("206 Partial Content\r\nContent-Range: bytes {first}-{last}/{}", all.len()),
            &all[first.parse().ok()?..=last.parse().ok()?],
        ),
    };
    let (etag, len) = (behaviour == ServerBehaviour::Changed && range.is_some(), body.len());
    write!(stream, "HTTP/1.1 {status}\r\nETag: \"{etag}\"\r\nContent-Length: {len}\r\nConnection: close\r\n\r\n")
        .ok()?;
    if behaviour == ServerBehaviour::Flaky && number % 3 == 1 {
        body = &body[..len / 2];
    }
    stream.write_all(if head[0].starts_with("HEAD") { &[] } else { body }).ok()
}

#[test]
fn reading_a_remote_object_fails_if_the_object_changes() {
    let files = Arc::new(Files::new(&[("a.csv", &rows(0..40_000))]));
    files.run("map id a.csv --as y -o a.parquet").ok();
    let (expected, (port, behaviour)) = (files.run("map x a.csv --reduce sum").ok(), serve(&files));
    for name in ["a.csv", "a.parquet"] {
        let line = format!("map x http://127.0.0.1:{port}/open/{name} --reduce sum");
        for now in [
            ServerBehaviour::Proper,
            ServerBehaviour::Flaky,
            ServerBehaviour::WithoutRanges,
            ServerBehaviour::Redirecting,
        ] {
            *behaviour.lock() = now;
            assert_eq!(files.run(&line).ok(), expected);
        }
        *behaviour.lock() = ServerBehaviour::Changed;
        says(files.run(&line).fails(65), &[name, "written to"]);
    }
    for url in ["http://me:hush@localhost/a.csv", "http://localhost/a.csv?key=hush", "s3://me:hush@lake/a.csv"] {
        assert!(!files.run(&format!("map x {url}")).fails(2).contains("hush"));
    }
}

#[test]
fn nodes_read_only_allowed_urls() {
    let files = Arc::new(Files::new(&["a.csv", "b.csv", "c.csv"].map(|name| (name, "x\n1\n2\n"))));
    let (port, behaviour) = serve(&files);
    let urls = format!("shared_urls = ['http://127.0.0.1:{port}/open', 'http://localhost:{port}/open']");
    files.write("node.toml", format!("[namespaces.b]\nshared_urls = []\n[cluster]\n{urls}\n"));
    let configured = |mut command: std::process::Command, networks: &str| {
        command.env("QUIPU_CONFIG", files.0.path().join("node.toml")).env("QUIPU_CLUSTER__SHARED_NETWORKS", networks);
        command
    };
    let cluster = Cluster::master_on("127.0.0.1:0", |command| configured(command, "10.0.0.0/8"));
    for host in ["127.0.0.1", "localhost"] {
        let ran = files.run_on(&cluster, &format!("map x http://{host}:{port}/open/a.csv"));
        says(ran.fails(65), &["cluster.shared_networks"]);
    }

    let mut cluster = Cluster::master_on("127.0.0.1:0", |command| configured(command, "127.0.0.1"));
    let worker = configured(cluster.worker_command(&cluster.master.address("gossip")), "127.0.0.1");
    cluster.workers.push(Node::start(worker, cluster.dir.path().join("one")));
    cluster.wait_for_workers(1);
    let map = |rest: &str| files.run_on(&cluster, &format!("map x -O plain http://127.0.0.1:{port}/{rest}"));
    assert_eq!(map("open/a.csv b.csv").ok(), "1\n2\n1\n2\n");
    for refused in ["a.csv", "opened/a.csv", "open/../a.csv", "open/%2e%2e/a.csv", "open/a.csv --namespace b"] {
        says(map(refused).fails(77), &["cluster.shared_urls"]);
    }
    *behaviour.lock() = ServerBehaviour::Redirecting;
    says(map("open/c.csv").fails(65), &["302"]);
}
