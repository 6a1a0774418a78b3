//! Commands, records and stores for the tests of this crate and of the crates that depend on it. They are always
//! compiled, so that tests and the product are built with the same features.

use crate::command::{Command, CommandOutcome, Completion, Conclusion, NewJob};
use crate::record::{JobFacts, JobRecord, OutputRecord, ResultHead};
use crate::{Layout, Opened, Store};
use bytes::Bytes;
use quipu_api::service::JobState;
use quipu_spec::access::Namespace;
use quipu_spec::ids::{Epoch, JobId, ShardId};
use quipu_spec::job::{Dependency, DependencyEnd, ResultFormat};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

pub fn job_facts() -> JobFacts {
    JobFacts {
        namespace: Namespace::default(),
        kind: "eval".into(),
        name: None,
        format: ResultFormat::Ndjson,
        submitted_at_ms: 1_000,
        deadline_at_ms: None,
        traceparent: None,
        labels: Default::default(),
        priority: 0,
        after: Vec::new(),
        retries_max: 0,
        retention_ms: None,
        idempotency_key: None,
        spec_bytes: 2,
        rows_total: Some(1),
        upload: None,
        retry_of: None,
        schedule: None,
    }
}

pub fn job_record(state: JobState) -> JobRecord {
    JobRecord {
        state,
        fixed: job_facts(),
        not_before_ms: None,
        retries: 0,
        error: None,
        ended_at_ms: None,
        rows_total: None,
        rows_done: 0,
        rows_failed: 0,
        row_errors: Vec::new(),
        shards_done: 0,
        paused: false,
        verified: None,
        limits: BTreeMap::new(),
        opened_by: None,
        owner: None,
        estimates: None,
        output: None,
        totals: None,
        may_be_repeat: false,
    }
}

pub fn new_job(key: Option<&str>) -> NewJob {
    let mut facts = job_facts();
    facts.idempotency_key = key.map(Into::into);
    NewJob {
        facts,
        not_before_ms: None,
        spec: Bytes::from_static(b"{}"),
        digest: [1; 32],
        due_ms: None,
        dependents_max: 100,
        recheck: None,
        limits: BTreeMap::new(),
        opened_by: None,
        owner: None,
        notify: None,
    }
}

pub fn waiting_job(after: &[(u64, DependencyEnd)]) -> NewJob {
    let mut job = new_job(None);
    job.facts.after = after.iter().map(|(job, on)| Dependency { job: JobId(*job), on: *on }).collect();
    job
}

pub fn submit(job: NewJob) -> Command {
    Command::Submit(Box::new(job))
}

pub fn complete(job: u64, epoch: Epoch, first_row: u64, rows: u64, output: OutputRecord) -> Command {
    Command::Complete(Box::new(Completion {
        job: JobId(job),
        epoch,
        shard: ShardId(first_row),
        first_row,
        rows,
        failed: 0,
        errors: Vec::new(),
        output,
        made_by: None,
        spool: None,
    }))
}

pub fn conclude(job: u64, epoch: Epoch, state: JobState) -> Command {
    let result = ResultHead::Rows { header: Bytes::new(), rows: 1 };
    Command::Conclude(Box::new(Conclusion {
        job: JobId(job),
        epoch,
        state,
        error: None,
        only_row: None,
        result: (state == JobState::Succeeded).then_some(result),
        verified: None,
        estimates: None,
        committed_rows: None,
    }))
}

pub fn decide(store: &Store, commands: Vec<Command>) -> Vec<CommandOutcome> {
    try_decide(store, commands).expect("decided")
}

fn try_decide(store: &Store, commands: Vec<Command>) -> Result<Vec<CommandOutcome>, super::StoreError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    store.propose(commands, Box::new(move |decided| drop(sender.send(decided))));
    receiver.recv().expect("an answer")
}

pub fn lead(store: &Store) -> Epoch {
    match decide(store, vec![Command::BeginLeader])[..] {
        [CommandOutcome::Leading(epoch)] => epoch,
        ref other => panic!("{other:?}"),
    }
}

pub fn start(opened: Opened) -> Store {
    opened.start(Arc::new(|_| {})).expect("starts")
}

/// Returns a temporary directory on tmpfs if the system has one. Creating a store syncs dozens of files, which is slow
/// on a disk and has no effect that a test without a power failure can observe.
pub fn tmpfs_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory")
}

pub fn open(data_dir: &Path) -> Store {
    start(Opened::on_disk(data_dir).expect("opens"))
}

pub fn journal(dir: &Path) -> std::path::PathBuf {
    let tables = Layout::new(dir).store().join("tables");
    let files = fs::read_dir(tables).expect("tables").map(|file| file.expect("entry").path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "jnl")).max().expect("a journal")
}

/// Returns the written length of a journal, without its preallocated zeros.
pub fn written_len(bytes: &[u8]) -> usize {
    // Skip whole blocks first: an unoptimised loop over 64 MiB of zeros takes most of a second.
    let zeros = [0_u8; 4096];
    let blocks = bytes.chunks(zeros.len()).rposition(|block| *block != zeros[..block.len()]).map_or(0, |at| at + 1);
    let written = &bytes[..bytes.len().min(blocks * zeros.len())];
    written.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)
}

/// Truncates the journal to the first half of its written bytes.
pub fn cut_journal(dir: &Path) {
    let path = journal(dir);
    let bytes = fs::read(&path).expect("read");
    fs::write(&path, &bytes[..written_len(&bytes) / 2]).expect("cut");
}
