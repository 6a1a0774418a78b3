//! Faults while workers merge the groups or sorted rows of a job, or while the master sorts its rows.

use crate::support::command::{run, wait};
use crate::support::masters::{Ensemble, Site};
use crate::support::tables::dataset_digests;
use crate::support::{START_PATIENCE, wait_for};
use quipu_api::api::JOBS_PATH;

const GROUPS: &str =
    "sweep --over i=0:600000 --set k=i*7919%200003 --by k --reduce sum(i*0.1) --direct --file-rows 1024";
const SORT: &str = "sweep --over i=0:600000 --set k=i*7919%200003 --sort k --direct --file-rows 2048";

#[test]
fn files_are_identical_after_losing_workers_in_each_stage_and_the_leader_between_them() {
    survives_faults(GROUPS, &[], &["-O", "csv"]);
}

#[test]
fn a_worker_commits_identical_files_after_the_same_faults() {
    survives_faults(GROUPS, &["submit"], &["--wait"]);
}

#[test]
fn sorted_rows_are_identical_after_the_same_faults() {
    survives_faults(SORT, &[], &["-O", "csv"]);
}

#[test]
fn window_functions_are_identical_after_the_same_faults() {
    survives_faults(&format!("{SORT} --set total=cumsum(i*0.1,k%100)"), &[], &["-O", "csv"]);
}

#[test]
fn new_leader_repeats_the_sort_of_a_submitted_job() {
    const ROWS: u64 = 600_000;
    let job = format!("sweep --over i=0:{ROWS} --set k=i*7919%200003 --sort k");
    let job: Vec<&str> = job.split(' ').collect();
    let expected = run(&[&job[..], &["-O", "csv", "-q"]].concat()).ok();

    let mut cluster = Ensemble::new(Site::Loopback);
    cluster.start_all(1);
    let (leader, mut client) = (cluster.leader(), cluster.client());
    cluster.output(&[&["submit"], &job[..]].concat());
    // The sort begins after the last shard, and takes hundreds of polls.
    wait_for("the last shard", 2 * START_PATIENCE, || {
        (client.get(&format!("{JOBS_PATH}/1")).ok()?.json()["rows_done"] == ROWS).then_some(())
    });
    cluster.kill(leader);

    assert!(cluster.output(&["job", "result", "1", "-O", "csv"]) == expected);
    let has_concluded = || cluster.masters.values().any(|master| master.logged().contains("job succeeded"));
    wait_for("the end of the job on the new leader", START_PATIENCE, || has_concluded().then_some(()));
}

fn survives_faults(job: &str, command: &[&str], options: &[&str]) {
    let out = tempfile::tempdir().expect("a directory");
    let [local, remote] = ["local/", "remote/"].map(|name| out.path().join(name).display().to_string());
    let job = |to| job.split(' ').chain(["-o", to]).collect::<Vec<&str>>();
    // Sorting after a window function has a warning.
    run(&[&job(&local)[..], &["-O", "csv", "-q"]].concat()).ok();

    let mut cluster = Ensemble::new(Site::Loopback);
    cluster.settings.push(("QUIPU_CLUSTER__OUTPUT_PATHS", out.path().display().to_string().leak()));
    cluster.start_all(4);
    let mut client = cluster.command(&[command, &job(&remote), options].concat()).spawn().expect("the client starts");
    let explains = |cluster: &Ensemble, part: &str| {
        let has_part = || String::from_utf8_lossy(&cluster.run(&["job", "explain", "1"]).stdout).contains(part);
        wait_for(part, 2 * START_PATIENCE, || has_part().then_some(()));
    };
    explains(&cluster, "rows are done");
    cluster.workers.remove(&0);
    explains(&cluster, "workers are merging");
    cluster.kill(cluster.leader());
    explains(&cluster, "workers are merging");
    cluster.workers.remove(&1);

    assert!(wait(&mut client).success());
    assert_eq!(dataset_digests(remote.as_ref()), dataset_digests(local.as_ref()));
}
