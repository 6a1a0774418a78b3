//! Faults that orchestrators cause in replicated masters: lost or copied volumes, swapped addresses, hung disks and
//! wrong clocks.

use crate::alone;
use crate::support::clock::Clock;
use crate::support::masters::{Ensemble, MASTERS, Site, name};
use crate::support::{Node, START_TIMEOUT, quipu, wait_for};
use std::fs;
use std::process::{Command, Output};

fn ensemble(expects: bool) -> Ensemble {
    let mut ensemble = Ensemble::new(Site::Loopback);
    ensemble.expects = expects;
    ensemble
}

fn submit(ensemble: &Ensemble, formula: &str) -> String {
    ensemble.output(&["submit", "eval", formula, "-q"]).trim().to_owned()
}

fn job_count(ensemble: &Ensemble) -> usize {
    ensemble.output(&["job", "list", "-O", "plain"]).lines().count()
}

fn destroy(ensemble: &mut Ensemble, master: usize) {
    ensemble.kill(master);
    fs::remove_dir_all(ensemble.data(master)).expect("removed");
}

/// Runs a command against one master.
fn at(ensemble: &Ensemble, master: usize, args: &[&str]) -> Output {
    let mut command = quipu();
    command.args(args).args([
        "--secret-file",
        "secret",
        "--cluster",
        &format!("http://{}", ensemble.addresses(master)[0]),
    ]);
    command.current_dir(ensemble.dir.path()).output().expect("runs")
}

#[track_caller]
fn wait_for_status(ensemble: &Ensemble, master: usize, code: i32, said: &str) {
    wait_for(&format!("status {code} at {}: {said}", name(master)), START_TIMEOUT, || {
        let output = at(ensemble, master, &["master", "status"]);
        (output.status.code() == Some(code) && String::from_utf8_lossy(&output.stderr).contains(said)).then_some(())
    });
}

#[track_caller]
fn wait_until_unready(ensemble: &Ensemble, master: usize, said: &str) {
    let mut client = ensemble.client_of([master]);
    wait_for(said, START_TIMEOUT, || {
        client
            .get("/readyz")
            .ok()
            .filter(|answer| answer.status == 503 && String::from_utf8_lossy(&answer.body).contains(said))
    });
}

#[track_caller]
fn assert_refused(ensemble: &mut Ensemble, master: usize, said: &str) {
    let mut node = ensemble.masters.remove(&master).expect("it was started");
    assert_eq!(node.wait(START_TIMEOUT).code(), Some(78), "{}", node.logged());
    assert!(node.logged().contains(said), "{}", node.logged());
}

#[test]
fn masters_with_the_expect_flag_bootstrap_the_job_log_only_once() {
    let _alone = alone();
    let mut ensemble = ensemble(true);
    (0..2).for_each(|master| ensemble.start(master));
    wait_for_status(&ensemble, 0, 69, "2 of 3 expected masters");
    wait_until_unready(&ensemble, 0, "has not joined");
    ensemble.start_all(0);
    for master in 0..MASTERS {
        submit(&ensemble, "1");
        destroy(&mut ensemble, master);
        ensemble.start_all(0);
        wait_for_status(&ensemble, master, 0, "");
    }
    ensemble.masters.clear();
    ensemble.swap_addresses();
    ensemble.start_all(0);
    (0..MASTERS).for_each(|master| wait_for_status(&ensemble, master, 0, ""));
    assert_eq!(job_count(&ensemble), MASTERS);
    assert_eq!(ensemble.output(&["master", "list", "-O", "plain"]).lines().count(), MASTERS);
    assert_eq!(ensemble.logged(|line| line.contains("founding the job log\"") && !line.contains("another")).len(), 1);
}

#[test]
fn wiped_bootstrap_master_does_not_replace_the_log_of_the_majority() {
    let _alone = alone();
    let mut ensemble = ensemble(false);
    ensemble.start_all(0);
    submit(&ensemble, "1");
    ensemble.masters.clear();
    fs::remove_dir_all(ensemble.data(0)).expect("removed");
    ensemble.start(0);
    wait_for_status(&ensemble, 0, 75, "the loss of a master would stop the cluster");
    (1..MASTERS).for_each(|master| ensemble.start(master));
    assert_refused(&mut ensemble, 0, "had no data");
    assert!(!ensemble.data(0).exists());
    assert_eq!(job_count(&ensemble), 1);

    fs::create_dir(ensemble.data(0)).expect("made");
    ensemble.start(0);
    assert_refused(&mut ensemble, 0, "with a separate store");
    assert_eq!(fs::read_dir(ensemble.data(0)).expect("it stays").count(), 0);
    ensemble.expects = true;
    ensemble.start_all(0);
    wait_for_status(&ensemble, 0, 0, "");
}

#[test]
fn master_does_not_bootstrap_a_log_until_a_seed_name_resolves() {
    if !Command::new("unshare").args(["--net", "true"]).status().is_ok_and(|status| status.success()) {
        return eprintln!("skipped: network namespaces can't be made here");
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mut command, data) = (Command::new("unshare"), dir.path().join("data"));
    crate::support::environment::copy_environment(&quipu(), &mut command);
    command.arg("--net").arg(quipu().get_program()).args([
        "master",
        "--peers",
        "127.0.0.1",
        "--seed",
        "m.invalid:7400",
    ]);
    command.arg("--data-dir").arg(&data);
    let node = Node::launch(command, dir.path().join("log"));
    wait_for("the warning", START_TIMEOUT, || node.logged().contains("no seed resolves").then_some(()));
    assert!(!data.join("store").exists());
}

#[test]
fn stale_master_catches_up_but_cloned_or_removed_master_is_refused() {
    let _alone = alone();
    let mut ensemble = ensemble(true);
    ensemble.start_all(0);
    let (data, copy) = (ensemble.data(2), ensemble.data(3));
    ensemble.stop(2);
    Ensemble::copy_directory(&data, &copy);
    ensemble.start_all(0);
    ensemble.start(3);
    assert_refused(&mut ensemble, 3, "is a copy of that of master m2");

    (0..5).for_each(|_| drop(submit(&ensemble, "1")));
    wait_for_status(&ensemble, 0, 0, "");
    ensemble.stop(2);
    Ensemble::copy_directory(&copy, &data);
    ensemble.start_all(0);
    ensemble.stop(1);
    submit(&ensemble, "1");
    assert_eq!(job_count(&ensemble), 6);

    ensemble.start_all(0);
    ensemble.output(&["master", "remove", "m2"]);
    wait_for_status(&ensemble, 2, 75, "m2: it was removed");
    ensemble.stop(2);
    ensemble.start(2);
    wait_until_unready(&ensemble, 2, "was removed");
    wait_for_status(&ensemble, 0, 75, "it has 2");
}

#[test]
fn leader_whose_disk_hangs_is_replaced() {
    let _alone = alone();
    let mut ensemble = ensemble(true);
    ensemble.start_all(0);
    let leader = ensemble.leader();
    let Some(hang) = ensemble.hang_disk(leader) else { return eprintln!("skipped: it needs strace") };
    let other = (leader + 1) % MASTERS;
    let submitted = at(&ensemble, other, &["submit", "eval", "1"]);
    assert!(submitted.status.success(), "{submitted:?}");
    for master in [other, leader] {
        wait_for_status(&ensemble, master, 75, "its disk hangs");
    }
    drop(hang);
    wait_for_status(&ensemble, leader, 0, "");
    assert_eq!(job_count(&ensemble), 1);
}

#[test]
fn master_with_wrong_clock_does_not_lead() {
    let _alone = alone();
    let mut ensemble = ensemble(true);
    (0..MASTERS).for_each(|master| drop(ensemble.clocks.insert(master, Clock::true_one(&ensemble.home(master)))));
    if !ensemble.clocks[&0].can_jump() {
        return eprintln!("skipped: it needs libfaketime");
    }
    ensemble.start_all(1);
    ensemble.output(&["submit", "eval", "5", "--retention", "10m", "--wait", "--name", "kept"]);
    let leader = ensemble.leader();
    ensemble.clocks[&leader].jump(1_800);
    let other = (leader + 1) % MASTERS;
    wait_for_status(&ensemble, other, 75, "its clock differs");
    wait_for("another leader", START_TIMEOUT, || (ensemble.leader() != leader).then_some(()));
    let refused = at(&ensemble, other, &["master", "transfer", &name(leader)]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("can't lead: its clock differs"), "{refused:?}");
    assert!(at(&ensemble, other, &["job", "result", "kept"]).status.success());
}

#[test]
fn token_revocation_survives_a_crash_but_not_a_backup_restore() {
    let _alone = alone();
    let mut ensemble = ensemble(true);
    ensemble.start_all(0);
    let token = ensemble.output(&["token", "new", "leaver", "--role", "read"]);
    ensemble.output(&["master", "backup", "backup.tar"]);
    let lost: u64 = submit(&ensemble, "1").parse().expect("an id");
    let follower = (ensemble.leader() + 1) % MASTERS;
    ensemble.kill(follower);
    ensemble.output(&["token", "revoke", "1"]);
    ensemble.masters.clear();
    ensemble.start(follower);
    wait_until_unready(&ensemble, follower, "no leader");
    let mut leaver = crate::support::http::Client::new(ensemble.addresses(follower)[0].parse().unwrap(), token.trim());
    assert_eq!(leaver.get("/v1/jobs?stale=1").expect("an answer").code(), "no_leader");
    ensemble.start_all(0);
    assert_eq!(leaver.get("/v1/jobs?stale=1").expect("an answer").status, 401);

    (0..MASTERS).for_each(|master| destroy(&mut ensemble, master));
    let mut import = quipu();
    import.args(["store", "import", "-", "--data-dir"]).arg(ensemble.data(1));
    let imported = import.stdin(fs::File::open(ensemble.dir.path().join("backup.tar")).unwrap()).output().unwrap();
    assert!(String::from_utf8_lossy(&imported.stderr).contains("after the backup: 1 (leaver)"), "{imported:?}");
    ensemble.start_all(0);
    assert!(ensemble.output(&["token", "list"]).contains("leaver"));
    assert!(submit(&ensemble, "2").parse::<u64>().expect("an id") > lost);
}

#[test]
fn workers_find_leader_through_follower() {
    let _alone = alone();
    let mut ensemble = ensemble(true);
    ensemble.start_all(0);
    let follower = (ensemble.leader() + 1) % MASTERS;
    let (address, dir) = (ensemble.addresses(follower)[1].clone(), ensemble.dir.path().to_owned());
    let mut join = quipu();
    join.args(["worker", "--master", &address, "--slots", "1", "--join", "-", "--data-dir", "guest"]).current_dir(&dir);
    fs::write(dir.join("join"), ensemble.output(&["token", "join"])).expect("written");
    let mut shell = Command::new("sh");
    crate::support::environment::copy_environment(&join, &mut shell);
    shell.args(["-c", "exec \"$@\" < join", "sh"]).arg(join.get_program()).args(join.get_args()).current_dir(&dir);
    let _guest = Node::start(shell, dir.join("guest.log"));
    let _own = ensemble.launch(MASTERS, "own", &["worker", "--master", &address, "--slots", "1"]);
    for next in [ensemble.leader(), (follower + 1) % MASTERS, follower] {
        ensemble.output(&["master", "transfer", &name(next)]);
        let mut client = ensemble.client_of([follower]);
        wait_for("both workers", START_TIMEOUT, || {
            let nodes = client.get("/v1/nodes?state=up").ok()?.json();
            (nodes["nodes"].as_array()?.iter().filter(|node| node["role"] == "worker").count() == 2).then_some(())
        });
        let scale =
            |master| ensemble.client_of([master]).get("/v1/scale?min=3").expect("an answer").json()["wanted"].clone();
        assert_eq!([scale(0), scale(1), scale(2)], [3, 3, 3]);
    }
}
