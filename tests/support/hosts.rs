//! Hosts of a test's own: network namespaces, which need root and iproute2.

use super::environment::copy_environment;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

/// How many sets of hosts this process has made.
static MADE: AtomicUsize = AtomicUsize::new(0);

fn ip(args: &[&str]) -> Result<(), String> {
    let output = Command::new("ip").args(args).output().map_err(|error| format!("ip: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("ip {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
}

/// One namespace for the master, one for each worker, each worker on a cable of its own to the master.
pub struct Hosts {
    prefix: String,
    pub workers: usize,
    owned: bool,
}

impl Hosts {
    /// Makes them; they go with this value.
    pub fn new(workers: usize) -> Result<Self, String> {
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let hosts = Self { prefix: format!("qp{}x{number}", std::process::id()), workers, owned: true };
        let master = hosts.master();
        ip(&["netns", "add", &master])?;
        ip(&["-n", &master, "link", "set", "lo", "up"])?;
        ip(&["-n", &master, "addr", "add", &format!("{}/32", Self::HOME), "dev", "lo"])?;
        for worker in 0..workers {
            let (name, cable, end) = (hosts.worker(worker), format!("m{worker}"), format!("w{worker}"));
            let subnet = |host| format!("{}/30", hosts.address(worker, host));
            ip(&["netns", "add", &name])?;
            ip(&["-n", &name, "link", "set", "lo", "up"])?;
            ip(&["-n", &master, "link", "add", &cable, "type", "veth", "peer", "name", &end, "netns", &name])?;
            ip(&["-n", &master, "addr", "add", &subnet(1), "dev", &cable])?;
            ip(&["-n", &name, "addr", "add", &subnet(2), "dev", &end])?;
            ip(&["-n", &master, "link", "set", &cable, "up"])?;
            ip(&["-n", &name, "link", "set", &end, "up"])?;
            // Everything else of the cluster is reached through the master's host.
            ip(&["-n", &name, "route", "add", "default", "via", &hosts.address(worker, 1)])?;
        }
        let forward = ["netns", "exec", &master, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"];
        ip(&forward)?;
        Ok(hosts)
    }

    /// An address of the master's host that stays whatever becomes of cables.
    pub const HOME: &str = "10.77.255.1";

    /// Hosts that another process has made, by the name of the master's.
    pub fn of(master: &str, workers: usize) -> Self {
        let prefix = master.strip_suffix('m').expect("the name of a master's host").to_owned();
        Self { prefix, workers, owned: false }
    }

    pub fn master(&self) -> String {
        format!("{}m", self.prefix)
    }

    pub fn worker(&self, worker: usize) -> String {
        format!("{}w{worker}", self.prefix)
    }

    /// Address of the master's (1) or the worker's (2) end of a worker's cable.
    pub fn address(&self, worker: usize, host: u8) -> String {
        format!("10.77.{worker}.{host}")
    }

    pub fn on(&self, host: &str, command: &Command) -> Command {
        let mut there = Command::new("ip");
        there.args(["netns", "exec", host]).arg(command.get_program()).args(command.get_args());
        copy_environment(command, &mut there);
        there.stdin(Stdio::null());
        there
    }

    /// A firewall for a worker's host: nothing comes in but answers of this port.
    pub fn let_in_only_answers_of(&self, worker: usize, port: &str) {
        let (name, end) = (self.worker(worker), format!("w{worker}"));
        let rule = |args: &[&str]| ip(&[&["-n", &name, "rule"], args].concat()).expect("a rule of routing");
        // What is not delivered by the table of local addresses does not arrive.
        rule(&["add", "pref", "10", "lookup", "local"]);
        rule(&["add", "pref", "1", "iif", &end, "ipproto", "tcp", "sport", port, "lookup", "local"]);
        rule(&["add", "pref", "2", "iif", &end, "ipproto", "tcp", "blackhole"]);
        rule(&["add", "pref", "3", "iif", &end, "ipproto", "udp", "blackhole"]);
        rule(&["del", "pref", "0"]);
    }

    /// Lets the master's host drop what it is to pass on from one worker's host to another (`add`), or no more (`del`).
    pub fn black_hole(&self, change: &str, from: usize, to: usize) {
        let (from, to) = (self.address(from, 2), self.address(to, 2));
        ip(&["-n", &self.master(), "rule", change, "pref", "100", "from", &from, "to", &to, "blackhole"])
            .expect("a rule of routing");
    }

    /// Cuts a worker's cable (`down`) or mends it (`up`).
    pub fn cable(&self, worker: usize, state: &str) {
        ip(&["-n", &self.master(), "link", "set", &format!("m{worker}"), state]).expect("the cable is there");
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if !self.owned {
            return;
        }
        for name in (0..self.workers).map(|worker| self.worker(worker)).chain([self.master()]) {
            let _ = ip(&["netns", "del", &name]);
        }
    }
}
