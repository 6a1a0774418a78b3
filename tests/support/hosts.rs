//! Simulates hosts with network namespaces, which need root and iproute2.

use super::environment::copy_environment;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Number of sets of hosts that this process has created.
static MADE: AtomicUsize = AtomicUsize::new(0);

fn ip(args: &[&str]) -> Result<(), String> {
    let output = Command::new("ip").args(args).output().map_err(|error| format!("ip: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("ip {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
}

/// Network namespaces for a master and for each worker. A veth pair connects each worker to the master.
pub(crate) struct Hosts {
    prefix: String,
    pub workers: usize,
    owned: bool,
}

impl Hosts {
    /// Creates the namespaces, which are deleted on drop.
    pub(crate) fn new(workers: usize) -> Result<Self, String> {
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
            // The master's host routes the traffic between workers.
            ip(&["-n", &name, "route", "add", "default", "via", &hosts.address(worker, 1)])?;
        }
        let forward = ["netns", "exec", &master, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"];
        ip(&forward)?;
        Ok(hosts)
    }

    /// An address of the master's host that stays assigned when a veth pair goes down.
    pub(crate) const HOME: &str = "10.77.255.1";

    /// Refers to the hosts that another process created, given the name of the master's namespace.
    pub(crate) fn attach(master: &str, workers: usize) -> Self {
        let prefix = master.strip_suffix('m').expect("the name of a master's host").to_owned();
        Self { prefix, workers, owned: false }
    }

    pub(crate) fn master(&self) -> String {
        format!("{}m", self.prefix)
    }

    pub(crate) fn worker(&self, worker: usize) -> String {
        format!("{}w{worker}", self.prefix)
    }

    /// Returns the address of the master's (1) or the worker's (2) end of a worker's veth pair.
    pub(crate) fn address(&self, worker: usize, host: u8) -> String {
        format!("10.77.{worker}.{host}")
    }

    pub(crate) fn on(&self, host: &str, command: &Command) -> Command {
        let mut there = Command::new("ip");
        there.args(["netns", "exec", host]).arg(command.get_program()).args(command.get_args());
        copy_environment(command, &mut there);
        there.stdin(Stdio::null());
        there
    }

    /// Firewalls a worker's host: drops all incoming UDP, and all incoming TCP whose source port is not `port`.
    pub(crate) fn let_in_only_answers_of(&self, worker: usize, port: &str) {
        let (name, end) = (self.worker(worker), format!("w{worker}"));
        let rule = |args: &[&str]| ip(&[&["-n", &name, "rule"], args].concat()).expect("a rule of routing");
        // A packet is delivered only if it reaches the `local` routing table, so the blackhole rules go first.
        rule(&["add", "pref", "10", "lookup", "local"]);
        rule(&["add", "pref", "1", "iif", &end, "ipproto", "tcp", "sport", port, "lookup", "local"]);
        rule(&["add", "pref", "2", "iif", &end, "ipproto", "tcp", "blackhole"]);
        rule(&["add", "pref", "3", "iif", &end, "ipproto", "udp", "blackhole"]);
        rule(&["del", "pref", "0"]);
    }

    /// Adds (`add`) or removes (`del`) a rule that drops the packets from one worker's host to another.
    pub(crate) fn black_hole(&self, change: &str, from: usize, to: usize) {
        let (from, to) = (self.address(from, 2), self.address(to, 2));
        ip(&["-n", &self.master(), "rule", change, "pref", "100", "from", &from, "to", &to, "blackhole"])
            .expect("a rule of routing");
    }

    /// Sets a worker's veth pair `down` or `up`.
    pub(crate) fn cable(&self, worker: usize, state: &str) {
        ip(&["-n", &self.master(), "link", "set", &format!("m{worker}"), state]).expect("the veth pair exists");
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
