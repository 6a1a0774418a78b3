//! Opening locked or damaged data directories: each refusal says what to do, and loses no data.

use super::*;
use crate::reads::Reads;
use crate::{Layout, StoreError};
use std::fs;

fn filled(jobs: usize) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    lead(&store);
    for _ in 0..jobs {
        decide(&store, vec![submit(new_job(None))]);
    }
    dir
}

fn refusal(dir: &Path) -> StoreError {
    Opened::on_disk(dir).err().expect("refused")
}

#[test]
fn committed_commands_survive_restart() {
    let dir = filled(3);
    let store = open(dir.path());
    let mut jobs = Vec::new();
    store
        .jobs(&mut |job, record| {
            jobs.push((job.0, record.state));
            true
        })
        .expect("read");
    assert_eq!(jobs, [1, 2, 3].map(|job| (job, JobState::Queued)));
    assert_eq!(lead(&store), Epoch(5), "the epoch is the number of its command");
}

#[test]
fn data_directory_is_locked_by_one_master() {
    let dir = filled(1);
    let _first = open(dir.path());
    let second = refusal(dir.path());
    assert!(
        matches!(second, StoreError::Locked { .. }) && second.to_string().contains("in use by another master"),
        "{second}"
    );
}

#[test]
fn store_with_another_format_version_is_refused() {
    let dir = filled(1);
    fs::write(Layout::new(dir.path()).store().join("format"), "quipu store 99\n").expect("written");
    let refused = refusal(dir.path());
    assert!(
        refused.to_string().contains("has format 99") && refused.to_string().contains("quipu store export"),
        "{refused}"
    );
    fs::remove_file(Layout::new(dir.path()).store().join("format")).expect("removed");
    assert!(matches!(refusal(dir.path()), StoreError::Format { .. }));
}

#[test]
fn truncated_journal_is_detected() {
    let dir = filled(20);
    cut_journal(dir.path());
    let refused = refusal(dir.path());
    let text = refused.to_string();
    assert!(matches!(refused, StoreError::Truncated { acknowledged: 21, .. }), "{refused:?}");
    assert!(text.contains("21 were acknowledged") && text.contains("--accept-loss"), "{text}");
    assert!(matches!(refusal(dir.path()), StoreError::Truncated { .. }), "the refusal persists");
}

#[test]
fn torn_journal_tail_is_tolerated_if_it_was_not_acknowledged() {
    let dir = filled(5);
    let path = journal(dir.path());
    let mut bytes = fs::read(&path).expect("read");
    bytes.truncate(written_len(&bytes));
    bytes.extend_from_slice(&[1, 2, 3]);
    fs::write(&path, &bytes).expect("torn");
    assert!(open(dir.path()).job(JobId(5)).expect("read").is_some());
}

#[test]
fn corrupt_journal_is_detected() {
    let dir = filled(20);
    let path = journal(dir.path());
    let mut bytes = fs::read(&path).expect("read");
    let middle = written_len(&bytes) / 2;
    for byte in &mut bytes[middle..middle + 40] {
        *byte ^= 0x5a;
    }
    fs::write(&path, &bytes).expect("damaged");
    let refused = refusal(dir.path());
    assert!(matches!(refused, StoreError::Truncated { .. } | StoreError::Corrupt { .. }), "{refused:?}");
}

#[test]
fn missing_files_of_a_store_are_detected() {
    let dir = filled(5);
    fs::remove_dir_all(Layout::new(dir.path()).store().join("tables")).expect("removed");
    let refused = refusal(dir.path());
    assert!(
        matches!(refused, StoreError::Truncated { found: 0, acknowledged: 6, .. } | StoreError::Format { .. }),
        "{refused:?}"
    );
}

#[test]
fn queued_proposals_are_answered_in_order() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    lead(&store);
    let (sender, receiver) = std::sync::mpsc::channel();
    for n in 0..2_000_u64 {
        let sender = sender.clone();
        let answer =
            move |decided: Result<Vec<CommandOutcome>, StoreError>| drop(sender.send((n, decided.expect("decided"))));
        store.propose(vec![submit(new_job(None))], Box::new(answer));
    }
    drop(sender);
    let answers: Vec<(u64, Vec<CommandOutcome>)> = receiver.iter().collect();
    let expected: Vec<_> = (0..2_000).map(|n| (n, vec![CommandOutcome::Accepted(JobId(n + 1))])).collect();
    assert_eq!(answers, expected, "in their order");
    assert_eq!(store.check_capacity().map_err(|error| error.to_string()), Ok(()));
}

#[test]
fn large_result_does_not_block_submissions() {
    use crate::{WAITING_BYTES_MAX, sequencer};
    let Command::Conclude(mut end) = conclude(1, Epoch(1), JobState::Succeeded) else { panic!("a conclusion") };
    end.result = Some(crate::record::ResultHead::Document(vec![0; WAITING_BYTES_MAX + 1].into()));
    assert!(sequencer::bytes_of(&Command::Conclude(end)) < WAITING_BYTES_MAX / 8);
}

#[test]
fn store_stops_merging_grouped_partials_when_a_job_has_over_24_mib() {
    let dir = filled(0);
    let (store, grouped, other) = (open(dir.path()), [0xf2; 100], [2; 100]);
    assert!(!store.takes_as_run(&grouped, 24 << 20) && store.takes_as_run(&grouped, (24 << 20) + 1));
    assert!(!store.takes_as_run(&other, u64::MAX));
}
