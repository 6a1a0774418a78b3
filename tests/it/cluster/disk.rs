//! Tests a master whose disk is nearly full, full or read-only, or whose results directory is briefly missing. The disk
//! tests mount a small tmpfs, and are skipped without root.

use crate::support::disk::SmallDisk;
use crate::support::{Cluster, START_TIMEOUT, quipu, wait_for};
use std::fs;
use std::process::Command;

/// Returns an adapter that moves a master's data directory to `disk`, and reserves `free_min` bytes there.
fn on(disk: &SmallDisk, free_min: &'static str) -> impl FnOnce(Command) -> Command + use<> {
    let there = disk.path.join("data");
    move |mut command| {
        fs::create_dir_all(&there).expect("a directory");
        let data =
            command.get_args().skip_while(|argument| *argument != "--data-dir").nth(1).expect("a data directory");
        // The link already exists when the master restarts.
        let _ = std::os::unix::fs::symlink(&there, data);
        command.env("QUIPU_LIMITS__DISK_FREE_MIN_BYTES", free_min);
        command
    }
}

fn master_on(disk: &SmallDisk, free_min: &'static str) -> Cluster {
    Cluster::master_on("127.0.0.1:0", on(disk, free_min))
}

fn readiness(cluster: &Cluster) -> (u16, String) {
    use std::io::{Read, Write};
    let address = cluster.master.address("http");
    let host = address.trim_start_matches("http://");
    let mut stream = std::net::TcpStream::connect(host).expect("connects");
    write!(stream, "GET /readyz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("answered");
    (answer.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status"), answer)
}

fn submit(cluster: &Cluster) -> std::process::Output {
    cluster.run(&["submit", "eval", "1 + 1", "--no-wait"])
}

#[test]
fn nearly_full_disk_rejects_new_work() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = SmallDisk::mount(dir.path(), "400m") else { return };
    let cluster = master_on(&disk, "268435456");
    assert!(submit(&cluster).status.success());
    assert_eq!(readiness(&cluster).0, 200);
    disk.remount("size=100m");
    let refused = submit(&cluster);
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(75), "{text}");
    assert!(text.contains("limits.disk_free_min_bytes") && text.contains("new work is rejected"), "{text}");
    let (status, answer) = readiness(&cluster);
    assert!(status == 503 && answer.contains("limits.disk_free_min_bytes"), "{answer}");
    assert_eq!(cluster.jobs().len(), 1, "stored data stays readable");
    disk.remount("size=400m");
    assert!(submit(&cluster).status.success(), "it passes by itself");
    assert_eq!(readiness(&cluster).0, 200);
}

/// Reserved disk space, in bytes, for the tests of jobs that wait for space.
const FREE_MIN: &str = "67108864";

/// Runs a client command in `namespace`, asserts that it succeeds, and returns its stdout.
fn in_namespace(cluster: &Cluster, namespace: &str, args: &[&str]) -> String {
    cluster.output(&[args, &["--namespace", namespace]].concat())
}

fn state(cluster: &Cluster, job: &str) -> String {
    let view: serde_json::Value =
        serde_json::from_str(&cluster.output(&["job", "show", job, "-O", "json"])).expect("JSON");
    view["state"].as_str().expect("a state").to_owned()
}

/// Submits 10^9 rows, which no test disk can hold, and waits until the job is held. Returns the job's id.
fn fill(cluster: &Cluster) -> String {
    let sweep = ["submit", "sweep", "x + 1", "--over", "x=1:1000000000:1", "--no-wait"];
    let job = in_namespace(cluster, "filler", &sweep).trim().to_owned();
    until_held(cluster, &job);
    job
}

fn until_held(cluster: &Cluster, job: &str) {
    const HELD: &str = "the job continues when space is available";
    super::http::client(cluster).wait_until_explained(job.parse().expect("a job's id"), HELD);
    wait_for("a job that is held", START_TIMEOUT, || {
        cluster.output(&["job", "explain", job]).contains(HELD).then_some(())
    });
}

#[test]
fn only_the_job_that_fills_the_disk_waits_for_space() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = SmallDisk::mount(dir.path(), "120m") else { return };
    let mut cluster = master_on(&disk, FREE_MIN);
    cluster.add_worker();
    cluster.wait_for_workers(1);
    let filler = fill(&cluster);
    for is_again in [false, true] {
        if is_again {
            cluster.restart_master_with(on(&disk, FREE_MIN));
            cluster.wait_for_workers(1);
            until_held(&cluster, &filler);
        }
        assert_eq!(readiness(&cluster).0, 200);
        for rows in ["x=0:10:1", "x=0:50000:1"] {
            let sweep = ["sweep", "x * 2.0", "--over", rows];
            let job = in_namespace(&cluster, "other", &[&["submit"], &sweep[..], &["--no-wait"]].concat());
            in_namespace(&cluster, "other", &["job", "wait", job.trim()]);
            let expected = quipu().args(sweep).output().expect("runs").stdout;
            assert!(
                cluster.run(&["job", "result", job.trim()]).stdout == expected,
                "the result equals that of a run on an empty disk"
            );
            in_namespace(&cluster, "other", &["job", "forget", job.trim()]);
        }
        let free = nix::sys::statvfs::statvfs(&disk.path).expect("a disk");
        // Only the job log may use the reserve, and it has little to write.
        assert!(free.blocks_available() * free.fragment_size() > 48 << 20, "{free:?}");
        assert!(["queued", "running"].contains(&&*state(&cluster, &filler)));
    }
    cluster.output(&["job", "cancel", &filler]);
    wait_for("the end of the cancelled job", START_TIMEOUT, || (state(&cluster, &filler) == "cancelled").then_some(()));
    wait_for("the space of the job's results to be freed", START_TIMEOUT, || {
        let free = nix::sys::statvfs::statvfs(&disk.path).expect("a disk");
        (free.blocks_available() * free.fragment_size() > 100 << 20).then_some(())
    });
}

#[test]
fn job_waiting_for_disk_space_resumes_or_times_out() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = SmallDisk::mount(dir.path(), "80m") else { return };
    let mut cluster = master_on(&disk, FREE_MIN);
    cluster.add_worker();
    cluster.wait_for_workers(1);
    let sweep = ["sweep", "x * 2.0", "--over", "x=0:2000000:1"];
    let job = cluster.output(&[&["submit"], &sweep[..], &["--no-wait"]].concat());
    until_held(&cluster, job.trim());
    disk.remount("size=400m");
    cluster.output(&["job", "wait", job.trim()]);
    let expected = quipu().args(sweep).output().expect("runs").stdout;
    assert!(
        cluster.run(&["job", "result", job.trim()]).stdout == expected,
        "the result equals that of a run with enough disk space"
    );
    // The next job fills the disk, which takes long on a slow machine unless little is free.
    disk.leave(80 << 20);
    cluster.restart_master_with(|command| {
        let mut command = on(&disk, FREE_MIN)(command);
        command.env("QUIPU_LIMITS__DISK_WAIT_MS", "1500");
        command
    });
    cluster.wait_for_workers(1);
    let endless = ["submit", "sweep", "x + 1", "--over", "x=1:1000000000:1", "--no-wait"];
    let job = cluster.output(&endless);
    wait_for("the end of a job without disk space", START_TIMEOUT, || {
        (state(&cluster, job.trim()) == "failed").then_some(())
    });
    let explained = cluster.output(&["job", "explain", job.trim()]);
    assert!(explained.contains("limits.disk_wait_ms") && explained.contains("(disk_full)"), "{explained}");
}

#[test]
fn job_log_waits_for_disk_space() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = SmallDisk::mount(dir.path(), "200m") else { return };
    let cluster = master_on(&disk, FREE_MIN);
    assert!(submit(&cluster).status.success());
    cluster.output(&["job", "cancel", "1"]);
    wait_for("the end of the job", START_TIMEOUT, || (state(&cluster, "1") == "cancelled").then_some(()));
    let foreign = disk.path.join("foreign");
    let full = std::io::copy(&mut std::io::repeat(1), &mut fs::File::create(&foreign).expect("file"));
    assert_eq!(full.expect_err("the disk is full").kind(), std::io::ErrorKind::StorageFull);
    let mut forget = cluster.client(&["job", "forget", "1"]).spawn().expect("runs");
    wait_for("the job log to wait", START_TIMEOUT, || {
        cluster.master.logged().contains("the job log waits for space").then_some(())
    });
    let (status, answer) = readiness(&cluster);
    assert!(status == 503 && answer.contains("limits.disk_free_min_bytes"), "{answer}");
    fs::remove_file(&foreign).expect("removed");
    assert!(forget.wait().expect("ends").success(), "the command succeeds once the job is forgotten");
    assert!(submit(&cluster).status.success());
}

#[test]
fn exceeded_result_quota_does_not_fail_jobs_of_other_namespaces() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let config = dir.path().join("quipu.toml");
    fs::write(&config, "[namespaces.small]\nresult_bytes_max = 1000000\n").expect("written");
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.arg("--config").arg(&config);
        command
    });
    cluster.add_worker();
    cluster.wait_for_workers(1);
    let sweep = ["submit", "sweep", "x + 1", "--over", "x=0:1000000:1", "--no-wait"];
    let [small, other] = ["small", "other"].map(|name| in_namespace(&cluster, name, &sweep).trim().to_owned());
    wait_for("the end of the job over its quota", START_TIMEOUT, || {
        (state(&cluster, &small) == "failed").then_some(())
    });
    let explained = cluster.output(&["job", "explain", &small]);
    assert!(explained.contains("(namespace_storage)") && explained.contains("quota of 1000000"), "{explained}");
    cluster.output(&["job", "wait", &other]);
}

#[test]
fn full_disk_loses_no_acknowledged_job() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = SmallDisk::mount(dir.path(), "10m") else { return };
    let mut cluster = master_on(&disk, "0");
    let formulas = dir.path().join("formulas.txt");
    // Long texts fill the disk quickly, and are cheap to compile.
    let long = "a".repeat(800);
    let text: String = (0..15_000).map(|n| format!("{n} + len(\"{long}\")\n")).collect();
    fs::write(&formulas, text).expect("file");
    let formulas = formulas.to_str().expect("UTF-8");
    let filled = cluster.run(&["submit", "eval", "-f", formulas, "--each", "--no-wait"]);
    let acknowledged: Vec<u64> =
        String::from_utf8_lossy(&filled.stdout).lines().filter_map(|line| line.parse().ok()).collect();
    let said = String::from_utf8_lossy(&filled.stderr).into_owned();
    assert!(!filled.status.success() && !acknowledged.is_empty(), "{said}");
    assert!(said.contains("the store has stopped") && said.contains("free disk space"), "{said}");
    let (status, answer) = readiness(&cluster);
    assert!(status == 503 && answer.contains("free disk space"), "{answer}");
    assert!(!cluster.jobs().is_empty(), "stored data stays readable");
    disk.remount("size=400m");
    cluster.restart_master_with(on(&disk, "0"));
    for job in [acknowledged.first(), acknowledged.last()].into_iter().flatten() {
        cluster.output(&["job", "show", &job.to_string()]);
    }
    assert!(submit(&cluster).status.success());
}

#[test]
fn read_only_data_directory_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = SmallDisk::mount(dir.path(), "40m") else { return };
    drop(master_on(&disk, "0"));
    disk.remount("ro");
    let secret = dir.path().join("secret");
    fs::write(&secret, quipu().args(["secret", "new"]).output().expect("secret").stdout).expect("file");
    fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o600)).expect("permissions");
    let mut command = quipu();
    command.args(["master", "--http", "127.0.0.1:0", "--rpc", "127.0.0.1:0", "--gossip", "127.0.0.1:0"]);
    command.arg("--secret-file").arg(&secret).arg("--data-dir").arg(disk.path.join("data"));
    let refused = command.output().expect("runs");
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && text.contains("Read-only file system"), "{text}");
    assert!(text.contains("disk/data"), "the message names the directory: {text}");
}

#[test]
fn job_with_retries_survives_temporary_errors_in_writing_results() {
    const SWEEP: [&str; 4] = ["sweep", "x * 2.0", "--over", "x=0.0:1.0/200000"];
    let cluster = Cluster::start(1);
    let results = cluster.dir.path().join("data/results");
    let away = cluster.dir.path().join("away");
    fs::rename(&results, &away).expect("moved");
    fs::write(&results, "in the way").expect("file");
    let submit = |retries: &str| cluster.output(&[&["submit"], &SWEEP[..], &["--retries", retries]].concat());
    assert_eq!((submit("20"), submit("0"), submit("20")), ("1\n".into(), "2\n".into(), "3\n".into()));
    let show = |job: &str| -> serde_json::Value {
        serde_json::from_str(&cluster.output(&["job", "show", job, "-O", "json"])).expect("JSON")
    };
    for job in ["1", "3"] {
        wait_for("a failed attempt", START_TIMEOUT, || {
            let view = show(job);
            (view["state"] == "scheduled" && view["retries"].as_u64()? >= 1).then_some(())
        });
    }
    // The job may be running its next retry.
    let explained = wait_for("a pause between retries", START_TIMEOUT, || {
        Some(cluster.output(&["job", "explain", "1"])).filter(|text| text.contains("retried after this error"))
    });
    assert!(explained.contains("file of results"), "{explained}");
    wait_for("the end of the job without retries", START_TIMEOUT, || (show("2")["state"] == "failed").then_some(()));
    cluster.output(&["job", "cancel", "3"]);
    wait_for("the end of the cancelled job", START_TIMEOUT, || (show("3")["state"] == "cancelled").then_some(()));
    fs::remove_file(&results).expect("removed");
    fs::rename(&away, &results).expect("moved back");
    cluster.output(&["job", "wait", "1"]);
    let expected = quipu().args(SWEEP).output().expect("runs").stdout;
    assert!(cluster.run(&["job", "result", "1"]).stdout == expected, "the result equals that of a run without faults");
}
