//! Builds the command lines of local and ssh nodes. They never contain the secret, which goes through standard input
//! (`--secret-file -`).

use crate::up::hosts::Host;
use crate::up::ready::Ready;
use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Invocation {
    pub(crate) program: OsString,
    pub(crate) args: Vec<OsString>,
}

/// The settings that all nodes share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Common {
    pub(crate) cluster_id: String,
    pub(crate) log_level: String,
    /// The nodes' log format: `text` or `json`.
    pub(crate) log_format: String,
    /// The configuration file for nodes on this machine; by default they search for one.
    pub(crate) config_file: Option<PathBuf>,
    /// Profile of the configuration for nodes on this machine.
    pub(crate) profile: Option<String>,
}

impl Common {
    /// Returns the additional arguments for nodes on this machine, which refer to local files.
    pub(crate) fn args_here(&self) -> impl Iterator<Item = OsString> {
        let file = self.config_file.iter().flat_map(|file| ["--config".into(), file.clone().into_os_string()]);
        let profile = self.profile.iter().flat_map(|profile| ["--profile".into(), profile.into()]);
        file.chain(profile)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MasterPlan {
    pub(crate) node_id: String,
    pub(crate) http: SocketAddr,
    pub(crate) rpc: SocketAddr,
    pub(crate) gossip: SocketAddr,
    /// The address at which other nodes reach the master.
    pub(crate) advertise: Option<IpAddr>,
    pub(crate) data_dir: Option<PathBuf>,
    /// Replication settings, if the masters share a job log.
    pub(crate) peers: Option<PeersPlan>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeersPlan {
    /// The listen address for the other masters.
    pub(crate) bind: SocketAddr,
    /// Whether this master joins the first master's job log.
    pub(crate) join: bool,
    /// The gossip addresses of all masters.
    pub(crate) seeds: Vec<SocketAddr>,
}

impl MasterPlan {
    /// Replaces each port 0 with the port that the master bound at its first start, so that clients and workers find
    /// the master again after a restart.
    pub(crate) fn pin(&mut self, ready: &Ready) {
        for (address, port) in [
            (&mut self.http, ready.http_port()),
            (&mut self.rpc, ready.rpc.map(|address| address.port())),
            (&mut self.gossip, Some(ready.gossip.port())),
        ] {
            if address.port() == 0
                && let Some(port) = port
            {
                address.set_port(port);
            }
        }
    }

    /// Returns the seed address for workers, or `None` if the master listens on all addresses and advertises none.
    pub(crate) fn seed(&self, ready: &Ready) -> Option<SocketAddr> {
        let ip = self.advertise.unwrap_or(ready.gossip.ip());
        (!ip.is_unspecified()).then(|| SocketAddr::new(ip, ready.gossip.port()))
    }

    pub(crate) fn args(&self, common: &Common) -> Vec<OsString> {
        let mut args = Args::new("master", &self.node_id, common);
        args.option("--http", self.http).option("--rpc", self.rpc).option("--gossip", self.gossip);
        if let Some(advertise) = self.advertise {
            args.option("--advertise", advertise);
        }
        if let Some(PeersPlan { bind, join, seeds }) = &self.peers {
            args.option("--peers", bind);
            for seed in seeds {
                args.option("--seed", seed);
            }
            args.0.extend(join.then(|| "--join".to_owned()));
        }
        let mut args: Vec<OsString> = args.0.into_iter().map(OsString::from).collect();
        if let Some(data_dir) = &self.data_dir {
            args.extend(["--data-dir".into(), data_dir.clone().into_os_string()]);
        }
        args.extend(common.args_here());
        args
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WorkerPlan {
    pub(crate) node_id: String,
    /// The gossip addresses of all masters.
    pub(crate) seeds: Vec<SocketAddr>,
    /// The address at which other nodes reach the worker.
    pub(crate) advertise: IpAddr,
    /// Number of slots. Defaults to one per core.
    pub(crate) slots: Option<u32>,
    pub(crate) zone: Option<String>,
}

impl WorkerPlan {
    /// Returns the arguments of `quipu` as strings, because a remote shell accepts only text.
    pub(crate) fn args(&self, common: &Common) -> Vec<String> {
        let mut args = Args::new("worker", &self.node_id, common);
        for seed in &self.seeds {
            args.option("--seed", seed);
        }
        args.option("--gossip", bind_for(self.advertise, 0));
        args.option("--advertise", self.advertise);
        if let Some(slots) = self.slots {
            args.option("--slots", slots);
        }
        if let Some(zone) = &self.zone {
            args.option("--zone", zone);
        }
        args.0
    }
}

struct Args(Vec<String>);

impl Args {
    fn new(command: &str, node_id: &str, common: &Common) -> Self {
        let mut args = Self(vec![command.to_owned()]);
        args.option("--node-id", node_id).option("--cluster-id", &common.cluster_id);
        args.option("--secret-file", "-").0.push("--until-stdin-closes".to_owned());
        args.option("--log-level", &common.log_level).option("--log-format", &common.log_format);
        // Log to standard error, which `up` reads.
        args.option("--log-file", "-");
        args
    }

    /// Adds name and value as one word, so that a value that begins with '-' is not taken for an option.
    fn option(&mut self, name: &str, value: impl std::fmt::Display) -> &mut Self {
        self.0.push(format!("{name}={value}"));
        self
    }
}

/// Returns the listen address of a node that is reached at `advertise`. This is `advertise` if it is a loopback
/// address, and otherwise the wildcard address, since behind NAT `advertise` may not be a local address.
pub(crate) fn bind_for(advertise: IpAddr, port: u16) -> SocketAddr {
    let ip = match advertise {
        ip if ip.is_loopback() => ip,
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    SocketAddr::new(ip, port)
}

/// Options for every ssh command. The user's options come first, and ssh uses the first value of each.
///
/// - `BatchMode`: a password prompt could not be answered.
/// - `ConnectTimeout`, `ServerAlive*`: detect a lost host, so that its worker is started again.
/// - `ControlPath`: a shared connection would outlive the worker that opened it; closing it would end other workers.
/// - `ClearAllForwardings`: forwardings of the user's configuration are for shells, and can be opened only once.
const SSH_OPTIONS: [&str; 6] = [
    "BatchMode=yes",
    "ConnectTimeout=10",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
    "ControlPath=none",
    "ClearAllForwardings=yes",
];

/// A remote command can't be quoted for a shell.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} can't be passed to a remote shell: it holds a zero byte")]
pub(crate) struct QuoteError(String);

/// Splits the value of `--ssh` into words as a shell does. Returns `None` if it is empty or has an unclosed quote.
pub(crate) fn split_ssh(text: &str) -> Option<Vec<String>> {
    shlex::split(text).filter(|words| words.first().is_some_and(|program| !program.is_empty()))
}

/// Builds the ssh command that runs the worker on a host.
///
/// The remote command is one argument, quoted for a POSIX shell, because ssh joins arguments with spaces and passes
/// them to the host's login shell. With `exec`, no shell remains that could outlive the worker or hide its exit.
pub(crate) fn over_ssh(
    ssh: &[String],
    host: &Host,
    remote_quipu: &str,
    args: &[String],
) -> Result<Invocation, QuoteError> {
    let (program, own) =
        ssh.split_first().map_or((OsStr::new("ssh"), &[][..]), |(program, own)| (OsStr::new(program), own));
    let mut command = "exec".to_owned();
    for word in std::iter::once(remote_quipu).chain(args.iter().map(String::as_str)) {
        let quoted = shlex::try_quote(word).map_err(|_| QuoteError(word.to_owned()))?;
        command.push(' ');
        command.push_str(&quoted);
    }
    let mut words: Vec<String> = own.to_vec();
    words.push("-T".to_owned());
    words.extend(SSH_OPTIONS.iter().flat_map(|option| ["-o".to_owned(), (*option).to_owned()]));
    if let Some(port) = host.port {
        words.extend(["-p".to_owned(), port.to_string()]);
    }
    if let Some(user) = &host.user {
        words.extend(["-l".to_owned(), user.clone()]);
    }
    words.extend(["--".to_owned(), host.name.clone(), command]);
    Ok(Invocation { program: program.to_owned(), args: words.into_iter().map(OsString::from).collect() })
}

/// Derives a worker's node ID from its host's name, replacing the characters that IDs can't contain.
pub(crate) fn node_id_of(host: &Host, number: usize) -> String {
    // Append `number` to keep the IDs unique, because two host names may differ only in characters that are replaced.
    let tail = format!("-{number}");
    let kept: String = host
        .name
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' })
        .take(NODE_ID_BYTES_MAX - "worker-".len() - tail.len())
        .collect();
    format!("worker-{kept}{tail}")
}

/// The maximum length of a [`quipu_spec::ids::NodeId`].
const NODE_ID_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests;
