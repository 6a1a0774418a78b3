//! Follows the procedures of docs/HIGH-AVAILABILITY.md, and checks that results and uploads survive them.

use crate::alone;
use crate::support::masters::{Ensemble, MASTERS, Site, name};
use crate::support::{START_TIMEOUT, quipu, wait_for};
use std::fs;
use std::path::PathBuf;

/// Returns a cluster whose timeouts are long enough that a busy node is not mistaken for a dead one.
fn ensemble_with_long_timeouts() -> Ensemble {
    let mut ensemble = Ensemble::new(Site::Loopback);
    ensemble.settings = vec![("QUIPU_MASTER__ELECTION_MS", "2000"), ("QUIPU_GOSSIP__SUSPICION_MS", "6000")];
    ensemble
}

/// Runs a job over a new upload, and returns its result, which is too large to inline in the job log.
fn map(ensemble: &Ensemble, first: u64) -> String {
    let rows: String = (first..first + 9_000).map(|x| format!("{x}\n")).collect();
    fs::write(ensemble.dir.path().join("table.csv"), format!("x\n{rows}")).expect("a table");
    let result = ensemble.output(&["map", "x * 3", "table.csv", "-O", "csv"]);
    assert_eq!(result.lines().count(), 9_001);
    result
}

#[track_caller]
fn assert_result(ensemble: &Ensemble, job: &str, expected: &str) {
    assert!(ensemble.output(&["job", "result", job, "-O", "csv"]) == expected, "job {job} has another result");
}

/// Asserts that a job's result and its upload both still exist.
#[track_caller]
fn assert_kept(ensemble: &Ensemble, job: &str, expected: &str) {
    assert_result(ensemble, job, expected);
    assert_result(ensemble, ensemble.output(&["job", "retry", job]).trim(), expected);
}

fn blobs(ensemble: &Ensemble, master: usize, job: u64) -> Vec<PathBuf> {
    let files = fs::read_dir(ensemble.data(master).join(format!("results/{job}.blobs")));
    let whole = files.into_iter().flatten().flatten().filter(|file| file.file_name().len() == 64);
    whole.map(|file| file.path()).collect()
}

/// Simulates the loss of a master's machine and its disk.
fn destroy(ensemble: &mut Ensemble, master: usize) {
    ensemble.kill(master);
    fs::remove_dir_all(ensemble.data(master)).expect("removed");
}

#[track_caller]
fn store(ensemble: &Ensemble, master: usize, args: &[&str]) {
    let mut command = quipu();
    command.arg("store").args(args).arg("--data-dir").arg(ensemble.data(master)).current_dir(ensemble.dir.path());
    let output = command.output().expect("runs");
    assert!(output.status.success(), "{output:?}");
}

/// Waits until `quipu master status` exits with `code` and prints `said` to stderr.
#[track_caller]
fn status(ensemble: &Ensemble, code: i32, said: &str) {
    wait_for(&format!("status {code}: {said}"), START_TIMEOUT, || {
        let output = ensemble.run(&["master", "status"]);
        (output.status.code() == Some(code) && String::from_utf8_lossy(&output.stderr).contains(said)).then_some(())
    });
}

/// Starts a master without replication, and one new worker.
fn go_on_alone(ensemble: &mut Ensemble, master: usize) {
    ensemble.workers.clear();
    ensemble.start_alone(master, &[]);
    ensemble.start_worker(0);
    ensemble.wait_for_workers();
}

#[test]
fn large_grouped_result_survives_the_loss_of_the_leader() {
    let _alone = alone();
    let mut ensemble = ensemble_with_long_timeouts();
    ensemble.start_all(1);
    let job = ["sweep", "--over", "i=0:250000:1", "--by", "i", "--reduce", "sum(i / 7.0),max(i / 3.0)", "-O", "csv"];
    let expected = ensemble.output(&job);
    assert_eq!(expected.lines().count(), 250_001);
    let leader = ensemble.leader();
    assert_eq!(blobs(&ensemble, leader, 1).len(), expected.len().div_ceil(4 << 20));
    destroy(&mut ensemble, leader);
    assert_result(&ensemble, "1", &expected);
}

#[test]
fn membership_changes_keep_all_data() {
    let _alone = alone();
    let mut ensemble = ensemble_with_long_timeouts();
    go_on_alone(&mut ensemble, 0);
    let first_result = map(&ensemble, 0);
    ensemble.stop(0);
    ensemble.start(0);
    ensemble.start(1);
    ensemble.wait_until_well();
    ensemble.start_with(2, &["--join", "--standby"]);
    assert!(!ensemble.wait_for_masters("a third master", |masters| masters.get(2).map(|third| third.votes)));
    ensemble.output(&["master", "add", "m2"]);
    assert!(!blobs(&ensemble, 2, 1).is_empty(), "every voter has the results");
    let second_result = map(&ensemble, 1);

    destroy(&mut ensemble, 0);
    status(&ensemble, 75, "--replace m0");
    let refused = ensemble.run(&["master", "remove", "m1"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("would have no quorum"), "{refused:?}");
    // Reusing the name must not add a fourth voter, with which the next failure would cost the quorum.
    ensemble.start_with(0, &["--join"]);
    wait_for("the refusal of its name", START_TIMEOUT, || {
        ensemble.logged(|line| line.contains("m0 already exists")).pop()
    });
    status(&ensemble, 75, "--replace m0");
    destroy(&mut ensemble, 0);
    ensemble.start_with(3, &["--join", "--replace", "m0"]);
    ensemble.wait_until_well();
    status(&ensemble, 0, "");

    for master in [1, 2] {
        ensemble.output(&["master", "remove", &name(master)]);
        destroy(&mut ensemble, master);
    }
    ensemble.stop(3);
    store(&ensemble, 3, &["verify"]);
    // Run as master 0, because only the first three masters are seeds.
    fs::rename(ensemble.data(3), ensemble.data(0)).expect("moved");
    go_on_alone(&mut ensemble, 0);
    assert_kept(&ensemble, "1", &first_result);
    assert_kept(&ensemble, "2", &second_result);
}

#[test]
fn blob_replicas_converge_after_faults() {
    let _alone = alone();
    let mut ensemble = ensemble_with_long_timeouts();
    ensemble.settings.push(("QUIPU_MASTER__SCRUB_MS", "300"));
    ensemble.start_all(1);
    map(&ensemble, 0);
    wait_for("a third copy", START_TIMEOUT, || blobs(&ensemble, 2, 1).pop());
    ensemble.kill(2);
    ensemble.output(&["job", "forget", "1"]);
    let result = map(&ensemble, 1);
    let leader = ensemble.leader();
    destroy(&mut ensemble, leader);
    ensemble.start(2);
    ensemble.wait_until_well();
    ensemble.output(&["master", "transfer", "m2"]);
    assert_kept(&ensemble, "2", &result);
    let left = [1 - leader, 2];
    wait_for("the removal of forgotten results", START_TIMEOUT, || {
        left.iter().all(|&master| blobs(&ensemble, master, 1).is_empty()).then_some(())
    });

    let file = blobs(&ensemble, left[0], 2).pop().expect("a copy");
    let sound = fs::read(&file).expect("read");
    fs::write(&file, vec![b'?'; sound.len()]).expect("damaged");
    wait_for("the repair of a file that no client reads", START_TIMEOUT, || {
        fs::read(&file).ok().filter(|bytes| *bytes == sound)
    });

    assert_eq!(ensemble.output(&["job", "retry", "--lost", "all"]), "");
    left.into_iter().for_each(|master| ensemble.kill(master));
    left.into_iter()
        .flat_map(|master| blobs(&ensemble, master, 2))
        .for_each(|file| fs::remove_file(file).expect("removed"));
    left.into_iter().for_each(|master| ensemble.start(master));
    ensemble.leader();
    let lost = ensemble.run(&["job", "result", "2"]);
    assert!(lost.status.code() == Some(66) && String::from_utf8_lossy(&lost.stderr).contains("--lost 2"), "{lost:?}");
    assert_eq!(ensemble.output(&["job", "retry", "--lost", "all"]), "4\n");
    assert_result(&ensemble, "4", &result);
}

#[test]
fn lost_quorum_is_recoverable() {
    let _alone = alone();
    let mut ensemble = ensemble_with_long_timeouts();
    ensemble.start_all(1);
    let result = map(&ensemble, 0);
    ensemble.output(&["master", "backup", "backup.tar"]);
    // Keep the leader, which has all the data.
    let last = ensemble.leader();
    (0..MASTERS).filter(|master| *master != last).for_each(|master| destroy(&mut ensemble, master));

    let mut client = ensemble.client().with_timeout(START_TIMEOUT);
    assert_eq!(
        client.get("/v1/jobs/1").expect("an answer").code(),
        "no_leader",
        "it asks the others before it answers"
    );
    assert_eq!(client.get("/v1/jobs/1?stale=1").expect("an answer").status, 200);
    status(&ensemble, 69, "1 of 3 voting masters are up");
    for (path, accept, said) in [
        ("/readyz", "*/*", "quipu master status"),
        ("/", "text/html", "quipu master status"),
        ("/metrics", "text/plain", "quipu_leader_known 0"),
        ("/metrics", "text/plain", "quipu_masters{state=\"away\"} 2"),
    ] {
        let answer = client.ask("GET", path, &[("accept", accept)], b"").expect("an answer");
        assert!(String::from_utf8_lossy(&answer.body).contains(said), "{path} says {said}");
    }

    ensemble.stop(last);
    ensemble.start_alone(last, &[]);
    let refused = ensemble.masters.remove(&last).expect("started").wait(START_TIMEOUT);
    assert_eq!(refused.code(), Some(78), "only an operator may decide to continue without a quorum");
    store(&ensemble, last, &["recover"]);
    go_on_alone(&mut ensemble, last);
    assert_kept(&ensemble, "1", &result);
    let alone = map(&ensemble, 1);
    let jobs = ensemble.output(&["job", "list", "--newest", "-O", "ndjson", "-n", "1"]);
    let newest = &serde_json::from_str::<serde_json::Value>(&jobs).expect("a job")["id"].to_string();
    ensemble.output(&["master", "backup", "alone.tar"]);

    for (backup, job, result) in [("backup.tar", "1", &result), ("alone.tar", newest, &alone)] {
        destroy(&mut ensemble, last);
        store(&ensemble, last, &["import", backup]);
        store(&ensemble, last, &["verify"]);
        go_on_alone(&mut ensemble, last);
        assert_kept(&ensemble, job, result);
    }
}
