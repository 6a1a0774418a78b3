//! Tests the migration that assigns owners to the uploads of release 7276611. `scripts/releases check` opens a
//! directory that this release really wrote.

use super::*;
use crate::Layout;
use crate::kv::Writes;
use crate::reads::Reads;
use crate::record::{META_KEY, Meta, Table, encode};
use std::fs;

const DIGEST: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// Returns a data directory with one ownerless upload, after applying `commands`.
fn directory_after(commands: Vec<Command>) -> tempfile::TempDir {
    let directory = tmpfs_dir();
    let store = open(directory.path());
    lead(&store);
    if !commands.is_empty() {
        decide(&store, commands);
    }
    fs::write(Layout::new(directory.path()).uploads().join(DIGEST), "a\n1\n").expect("an upload");
    directory
}

/// Rewrites the head as release 7276611 wrote it: without its last field.
fn downgrade(data_dir: &Path) {
    let opened = Opened::on_disk(data_dir).expect("opens");
    let mut head = encode(&Meta { last_ms: 0, ..opened.meta });
    head.pop();
    opened.kv().commit(Writes::from([((Table::Meta, META_KEY.to_vec()), Some(head.into()))])).expect("commits");
}

fn owners_after_opening(data_dir: &Path) -> Vec<String> {
    Opened::on_disk(data_dir).expect("opens");
    let entries = fs::read_dir(Layout::new(data_dir).uploads()).expect("uploads");
    let names = entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("UTF-8"));
    let mut owners: Vec<String> = names.filter_map(|name| Some(name.split_once('.')?.1.to_owned())).collect();
    owners.sort();
    owners
}

fn map_job(namespace: &str) -> Command {
    let mut job = new_job(None);
    job.facts.namespace = namespace.parse().expect("a namespace");
    job.facts.upload = Some(DIGEST.into());
    submit(job)
}

#[test]
fn migration_assigns_an_upload_to_the_namespaces_of_its_jobs() {
    let directory = directory_after(vec![map_job("a"), map_job("b")]);
    downgrade(directory.path());
    assert_eq!(owners_after_opening(directory.path()), ["a", "b"]);
}

#[test]
fn migration_assigns_an_upload_to_the_namespace_of_its_schedule() {
    let schema = serde_json::json!({"format": "csv", "delimiter": 44, "columns": []});
    let input = serde_json::json!({"uploaded": {"digest": DIGEST}});
    let map = serde_json::json!({"formula": "1", "name": "result", "schema": schema, "input": input});
    let spec = serde_json::json!({"cron": "@daily", "job": {"kind": {"map": map}, "queue": {"namespace": "a"}}});
    let directory = directory_after(vec![Command::AddSchedule { spec: spec.to_string().into(), key: None }]);
    downgrade(directory.path());
    assert_eq!(owners_after_opening(directory.path()), ["a"]);
}

#[test]
fn migration_assigns_an_unused_upload_to_the_default_namespace() {
    let directory = directory_after(Vec::new());
    downgrade(directory.path());
    assert_eq!(owners_after_opening(directory.path()), ["default"]);
}

#[test]
fn migration_adds_no_default_owner_to_an_upload_with_an_owner() {
    let directory = directory_after(Vec::new());
    fs::write(Layout::new(directory.path()).uploads().join(format!("{DIGEST}.a")), "").expect("an owner");
    downgrade(directory.path());
    assert_eq!(owners_after_opening(directory.path()), ["a"]);
}

#[test]
fn migration_assigns_no_upload_owners_if_the_store_is_up_to_date() {
    let directory = directory_after(vec![map_job("a")]);
    assert_eq!(owners_after_opening(directory.path()), Vec::<String>::new());
}
