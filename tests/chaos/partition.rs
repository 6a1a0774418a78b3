//! Partitions a worker in the middle of a job, and reconnects it. Hosts are network namespaces, so the tests are
//! skipped without root and iproute2.

use crate::alone;
use crate::job::{JOB_TIMEOUT, Job};
use crate::support::hosts::Hosts;
use crate::support::{Cluster, Node, quipu, wait_for};
use std::process::Command;

fn hosts(workers: usize) -> Option<Hosts> {
    let hosts = Hosts::new(workers);
    if let Err(reason) = &hosts {
        eprintln!("skipped: network namespaces can't be made here: {reason}");
    }
    hosts.ok()
}

fn on_master(hosts: &Hosts) -> impl Fn(Command) -> Command {
    |mut command| {
        command.args(["--advertise", &hosts.address(0, 1)]);
        for worker in 1..hosts.workers {
            command.args(["--host-name", &hosts.address(worker, 1)]);
        }
        hosts.on(&hosts.master(), &command)
    }
}

fn port(cluster: &Cluster, field: &str) -> String {
    cluster.master.address(field).rsplit(':').next().map(ToOwned::to_owned).expect("a port")
}

/// Makes clients run on the master's host.
fn serve_clients(cluster: &mut Cluster, hosts: &Hosts) {
    let url = format!("https://{}:{}", hosts.address(0, 1), port(cluster, "http"));
    let (client, secret) = (hosts.on(&hosts.master(), &quipu()), cluster.secret());
    cluster.through(move |args| {
        let mut command = Command::new(client.get_program());
        command.args(client.get_args()).args(args);
        command.args(["--cluster", &url, "--cluster-id", "test", "--secret-file"]).arg(&secret);
        command
    });
}

#[test]
fn partitioned_worker_rejoins() {
    let _alone = alone();
    let Some(hosts) = hosts(3) else { return };
    let mut cluster = Cluster::master_on("0.0.0.0:0", on_master(&hosts));
    let gossip = port(&cluster, "gossip");
    for worker in 0..hosts.workers {
        let seed = format!("{}:{gossip}", hosts.address(0, 1));
        let mut command = quipu();
        command.args(["worker", "--seed", &seed, "--slots", "1", "--cluster-id", "test", "--log-format", "json"]);
        command.args(["--gossip", &format!("{}:0", hosts.address(worker, 2)), "--secret-file"]).arg(cluster.secret());
        let log = cluster.dir.path().join(format!("worker-{worker}.log"));
        cluster.workers.push(Node::start(hosts.on(&hosts.worker(worker), &command), log));
    }
    serve_clients(&mut cluster, &hosts);
    cluster.wait_for_workers(3);
    let job = Job::start(&cluster, |args| cluster.client(args));
    hosts.cable(2, "down");
    wait_for("the loss of the partitioned worker", JOB_TIMEOUT, || {
        cluster.master.logged().contains("worker lost").then_some(())
    });
    hosts.cable(2, "up");
    cluster.wait_for_workers(3);
    job.finish(&cluster);
}

#[test]
fn worker_needs_no_inbound_connections() {
    let _alone = alone();
    let Some(hosts) = hosts(1) else { return };
    let mut cluster = Cluster::master_on("0.0.0.0:0", on_master(&hosts));
    let link = port(&cluster, "rpc");
    hosts.let_in_only_answers_of(0, &link);
    let mut command = quipu();
    command.args(["worker", "--master", &format!("{}:{link}", hosts.address(0, 1)), "--slots", "1"]);
    command.args(["--cluster-id", "test", "--log-format", "json", "--secret-file"]).arg(cluster.secret());
    let log = cluster.dir.path().join("worker.log");
    cluster.workers.push(Node::start(hosts.on(&hosts.worker(0), &command), log));
    serve_clients(&mut cluster, &hosts);
    let count = |cluster: &Cluster, name: &str| {
        let counted = cluster.output(&["sweep", "x", "--over", "x=0:100000:1", "--reduce", name, "-O", "json"]);
        assert!(counted.contains(&format!("\"{name}\"")), "{counted}");
    };
    count(&cluster, "count");
    cluster.restart_master_with(on_master(&hosts));
    cluster.wait_for_workers(1);
    count(&cluster, "max");
}
