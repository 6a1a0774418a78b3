//! Faults while workers merge the groups or sorted rows of a job, or while the master sorts its rows.

use crate::alone;
use crate::support::command::{run, wait};
use crate::support::manifest::dataset_digests;
use crate::support::masters::{Ensemble, Site};
use crate::support::{START_TIMEOUT, wait_for};
use quipu_api::api::JOBS_PATH;

const GROUPS: &str =
    "sweep --over i=0:600000 --set k=i*7919%200003 --by k --reduce sum(i*0.1) --direct --file-rows 1024";
const SORT: &str = "sweep --over i=0:600000 --set k=i*7919%200003 --sort k --direct --file-rows 2048";

#[test]
fn grouped_job_survives_killed_workers_and_a_killed_leader() {
    survives_faults(GROUPS, &[], &["-O", "csv"]);
}

#[test]
fn submitted_job_commits_despite_killed_workers_and_a_killed_leader() {
    survives_faults(GROUPS, &["submit"], &["--wait"]);
}

#[test]
fn sorted_job_survives_killed_workers_and_a_killed_leader() {
    survives_faults(SORT, &[], &["-O", "csv"]);
}

#[test]
fn window_functions_survive_killed_workers_and_a_killed_leader() {
    survives_faults(&format!("{SORT} --set total=cumsum(i*0.1,k%100)"), &[], &["-O", "csv"]);
}

#[test]
fn new_leader_repeats_interrupted_sort() {
    const ROWS: u64 = 600_000;
    let _alone = alone();
    let job = format!("sweep --over i=0:{ROWS} --set k=i*7919%200003 --sort k");
    let job: Vec<&str> = job.split(' ').collect();
    let expected = run(&[&job[..], &["-O", "csv", "-q"]].concat()).ok();

    let mut cluster = Ensemble::new(Site::Loopback);
    cluster.start_all(1);
    let (leader, mut client) = (cluster.leader(), cluster.client());
    cluster.output(&[&["submit"], &job[..]].concat());
    // The sort starts after the last shard and lasts for many polls, so the kill interrupts it.
    wait_for("the last shard", 2 * START_TIMEOUT, || {
        (client.get(&format!("{JOBS_PATH}/1")).ok()?.json()["rows_done"] == ROWS).then_some(())
    });
    cluster.kill(leader);

    assert!(cluster.output(&["job", "result", "1", "-O", "csv"]) == expected);
    let has_concluded = || cluster.masters.values().any(|master| master.logged().contains("job succeeded"));
    wait_for("the end of the job on the new leader", START_TIMEOUT, || has_concluded().then_some(()));
}

fn survives_faults(job: &str, command: &[&str], options: &[&str]) {
    let _alone = alone();
    let out = tempfile::tempdir().expect("a directory");
    let [local, remote] = ["local/", "remote/"].map(|name| out.path().join(name).display().to_string());
    let job = |to| job.split(' ').chain(["-o", to]).collect::<Vec<&str>>();
    // `-q` hides the warning about sorting after a window function.
    run(&[&job(&local)[..], &["-O", "csv", "-q"]].concat()).ok();

    let mut cluster = Ensemble::new(Site::Loopback);
    cluster.settings.push(("QUIPU_CLUSTER__OUTPUT_PATHS", out.path().display().to_string().leak()));
    cluster.start_all(4);
    let mut client = cluster.command(&[command, &job(&remote), options].concat()).spawn().expect("the client starts");
    cluster.client().wait_until_explained(1, "rows are done");
    cluster.workers.remove(&0);
    cluster.client().wait_until_explained(1, "workers are merging");
    cluster.kill(cluster.leader());
    cluster.client().wait_until_explained(1, "workers are merging");
    cluster.workers.remove(&1);

    assert!(wait(&mut client).success());
    assert_eq!(dataset_digests(remote.as_ref()), dataset_digests(local.as_ref()));
}
