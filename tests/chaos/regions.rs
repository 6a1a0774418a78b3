//! Three regions with round trips of 80, 130 and 150 ms, configured as docs/REGIONS.md advises. Each has one master.

use crate::alone;
use crate::delay::DelayedNetwork;
use crate::support::hosts::Hosts;
use crate::support::masters::{Ensemble, MASTERS, Site, name};
use crate::support::{Node, START_TIMEOUT, quipu, wait_for};
use std::process::Command;
use std::time::Instant;

const TEST: &str = "regions::running_job_survives_lost_region";
/// Environment variable with the name of the router's namespace, set when the test reruns itself there.
const INSIDE: &str = "CHAOS_REGIONS_HOST";
const ZONES: [&str; MASTERS] = ["eu/a", "us/a", "ap/a"];
const DELAYS_MS: [&str; MASTERS] = ["30", "50", "100"];
const JOB: [&str; 6] = ["sweep", "math::sin(x) * math::exp(x)", "--over", "x=0.0:1.0/3000000000", "--reduce", "sum"];

fn start(hosts: Hosts) -> (Ensemble, Vec<Node>) {
    let mut ensemble = Ensemble::new(Site::Hosts(hosts));
    ensemble.settings = vec![
        ("QUIPU_MASTER__ELECTION_MS", "2000"),
        ("QUIPU_MASTER__LEADER_ZONE", "ap"),
        ("QUIPU_SCHEDULER__SHARD_TARGET_MS", "500"),
        ("QUIPU_GOSSIP__PERIOD_MS", "1000"),
        ("QUIPU_GOSSIP__SUSPICION_MS", "3000"),
    ];
    for (master, zone) in ZONES.into_iter().enumerate() {
        ensemble.start_with(master, &["--expect", "3", "--zone", zone]);
    }
    // Start two workers, so that each has a core, and both are far from the leader.
    let worker = |host: usize| {
        let args = ["worker", "--gossip", "0.0.0.0:0", "--slots", "1", "--zone", ZONES[host]];
        ensemble.launch(host, &format!("w{host}"), &args)
    };
    let workers = (0..2).map(worker).collect();
    (ensemble, workers)
}

fn wait_for_preferred_leader(ensemble: &Ensemble) {
    ensemble.wait_until_well();
    wait_for("the preferred leader", 2 * START_TIMEOUT, || (ensemble.leader() == 2).then_some(()));
    ensemble.output(&["sweep", "x", "--over", "x=0:9"]);
}

/// Runs the job, and returns the seconds that the leader measured for it.
fn timed(ensemble: &Ensemble, expected: &str) -> f64 {
    let job = ensemble.output(&[&["submit"], &JOB[..]].concat());
    finish(ensemble, job.trim(), expected)
}

fn finish(ensemble: &Ensemble, job: &str, expected: &str) -> f64 {
    ensemble.output(&["job", "wait", job]);
    assert_eq!(ensemble.output(&["job", "result", job, "-O", "json"]), expected);
    let view = ensemble.client_of([0]).get(&format!("/v1/jobs/{job}")).expect("an answer").json();
    view["elapsed_ms"].as_f64().expect("a time") / 1e3
}

#[test]
#[ignore = "needs root, and takes minutes: docs/REGIONS.md has its command"]
fn running_job_survives_lost_region() {
    let _alone = alone();
    let Ok(router) = std::env::var(INSIDE) else {
        let hosts = Hosts::new(MASTERS).expect("network namespaces");
        let mut inside = Command::new(std::env::current_exe().expect("this test"));
        inside.args(["--exact", TEST, "--include-ignored", "--nocapture"]).env(INSIDE, hosts.master());
        return assert!(hosts.on(&hosts.master(), &inside).status().expect("runs").success());
    };
    let local = quipu().args(JOB).args(["-O", "json"]).output().expect("runs");
    let expected = String::from_utf8(local.stdout).expect("UTF-8");
    let (ensemble, _workers) = start(Hosts::attach(&router, MASTERS));
    wait_for_preferred_leader(&ensemble);
    let near_s = timed(&ensemble, &expected);

    let _delay = DelayedNetwork::start(&DELAYS_MS, ensemble.dir.path());
    let (mut leader, spec) = (ensemble.client_of([2]), br#"{"kind":{"eval":{"formulas":["1"]}}}"#);
    let begun = Instant::now();
    assert_eq!(
        leader.ask("POST", "/v1/jobs", &[("content-type", "application/json")], spec).expect("an answer").status,
        202
    );
    assert!(begun.elapsed().as_millis() >= 130, "the delay is not in effect");
    let far_s = timed(&ensemble, &expected);
    eprintln!("the job takes {near_s:.1} s without delay and {far_s:.1} s with it: {:.2} of the rate", near_s / far_s);

    let job = ensemble.output(&[&["submit"], &JOB[..]].concat());
    let mut client = ensemble.client_of([0]);
    wait_for("progress", START_TIMEOUT, || {
        client.get(&format!("/v1/jobs/{}", job.trim())).ok()?.json()["rows_done"].as_u64().filter(|rows| *rows > 0)
    });
    let hosts = Hosts::attach(&router, MASTERS);
    hosts.cable(2, "down");
    let cut = Instant::now();
    ensemble.output(&["submit", "eval", "1"]);
    eprintln!("a job is accepted {:.1} s after the region of {} was cut off", cut.elapsed().as_secs_f64(), name(2));
    finish(&ensemble, job.trim(), &expected);
    hosts.cable(2, "up");
    wait_for_preferred_leader(&ensemble);
}
