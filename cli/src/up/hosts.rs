//! The hosts file of `quipu up --hosts`: one host on each line.
//!
//! ```text
//! # large machines
//! crunch@10.0.0.11 slots=16 zone=rack-1
//! node7.example    port=2222           # its sshd listens elsewhere
//! gw               advertise=10.0.0.9  # a name of ~/.ssh/config: give the address that other nodes use
//! ```

use quipu_node::config::{SLOTS_MAX, parse_ip};
use std::net::IpAddr;

/// Maximum number of hosts. Each host needs an ssh process on this machine, so larger clusters should use a service
/// manager.
pub(crate) const HOSTS_MAX: usize = 256;
/// Maximum length of a DNS name.
const NAME_BYTES_MAX: usize = 253;
/// Maximum length of a zone in gossip.
const ZONE_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    /// The line number, counted from 1.
    pub(crate) line: usize,
    /// The ssh user. `None` leaves the choice to ssh.
    pub(crate) user: Option<String>,
    /// The host's DNS name, its IP address, or an alias from the ssh configuration.
    pub(crate) name: String,
    /// The ssh port. `None` leaves the choice to ssh.
    pub(crate) port: Option<u16>,
    /// Number of slots. Defaults to one per core.
    pub(crate) slots: Option<u32>,
    pub(crate) zone: Option<String>,
    /// Address at which other nodes reach the host, if that differs from the address that its name resolves to.
    pub(crate) advertise: Option<IpAddr>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub(crate) struct HostsError {
    /// The line number, counted from 1.
    pub(crate) line: usize,
    pub(crate) problem: HostsProblem,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HostsProblem {
    #[error("{0:?} is not [user@]host: letters, digits, '.', '_', '-' (not first), or an IPv6 address")]
    Name(String),
    /// A word after the host is not a known option.
    #[error("{0:?} is not an option; the options are slots=N, zone=Z, port=P and advertise=IP")]
    Option(String),
    #[error("{0} appears twice")]
    Repeated(String),
    #[error("{option}={value:?} is not {expected}")]
    Value { option: &'static str, value: String, expected: &'static str },
    #[error("{name} is already on line {first}; one worker uses a whole machine, and slots=N sets its concurrency")]
    Duplicate { name: String, first: usize },
    #[error("more than {HOSTS_MAX} hosts; start that many workers by a service manager (scripts/systemd)")]
    TooMany,
    #[error("the file names no host")]
    Empty,
}

/// Reads a hosts file. A comment begins with `#` at the beginning of a word.
pub(crate) fn parse(text: &str) -> Result<Vec<Host>, HostsError> {
    let mut hosts: Vec<Host> = Vec::new();
    for (line, text) in (1..).zip(text.lines()) {
        let refuse = |problem| HostsError { line, problem };
        let mut words = text.split_whitespace().take_while(|word| !word.starts_with('#'));
        let Some(target) = words.next() else { continue };
        let host = host(line, target, words).map_err(refuse)?;
        let same = |other: &&Host| other.name.eq_ignore_ascii_case(&host.name) && other.port == host.port;
        if let Some(other) = hosts.iter().find(same) {
            return Err(refuse(HostsProblem::Duplicate { name: host.name, first: other.line }));
        }
        if hosts.len() == HOSTS_MAX {
            return Err(refuse(HostsProblem::TooMany));
        }
        hosts.push(host);
    }
    if hosts.is_empty() {
        Err(HostsError { line: text.lines().count().max(1), problem: HostsProblem::Empty })
    } else {
        Ok(hosts)
    }
}

fn host<'a>(line: usize, target: &str, options: impl Iterator<Item = &'a str>) -> Result<Host, HostsProblem> {
    let (user, name) = match target.rsplit_once('@') {
        Some((user, name)) => (Some(user), name),
        None => (None, target),
    };
    // ssh takes IPv6 addresses without brackets.
    let name = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    let word = |text: &str| {
        // Reject a user or host name that begins with '-'. ssh would parse it as an option, and one ssh option runs
        // commands on this machine.
        !text.is_empty()
            && !text.starts_with('-')
            && text.len() <= NAME_BYTES_MAX
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    if !user.is_none_or(word) || !(word(name) || name.parse::<IpAddr>().is_ok()) {
        return Err(HostsProblem::Name(target.to_owned()));
    }
    let (user, name) = (user.map(ToOwned::to_owned), name.to_owned());
    let mut host = Host { line, user, name, port: None, slots: None, zone: None, advertise: None };
    for word in options {
        let (option, value) = word.split_once('=').ok_or_else(|| HostsProblem::Option(word.to_owned()))?;
        let refuse = |option, expected| HostsProblem::Value { option, value: value.to_owned(), expected };
        let repeated = match option {
            "slots" => {
                let slots = value.parse().ok().filter(|slots| (1..=SLOTS_MAX).contains(slots));
                host.slots.replace(slots.ok_or_else(|| refuse("slots", "a number from 1 to 1024"))?).is_some()
            }
            "zone" => {
                let zone = zone(value);
                host.zone.replace(zone.ok_or_else(|| refuse("zone", ZONE_EXPECTED))?).is_some()
            }
            "port" => {
                let port = value.parse().ok().filter(|port| *port != 0);
                host.port.replace(port.ok_or_else(|| refuse("port", "a port of an sshd, from 1 to 65535"))?).is_some()
            }
            "advertise" => {
                let address = parse_ip(value).filter(|address| !address.is_unspecified());
                host.advertise.replace(address.ok_or_else(|| refuse("advertise", "an IP address"))?).is_some()
            }
            _ => return Err(HostsProblem::Option(word.to_owned())),
        };
        if repeated {
            return Err(HostsProblem::Repeated(option.to_owned()));
        }
    }
    Ok(host)
}

const ZONE_EXPECTED: &str = "1 to 64 letters, digits, '.', '_' or '-'";

fn zone(text: &str) -> Option<String> {
    let fits = (1..=ZONE_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    fits.then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{prop_assert, proptest};

    fn problem(text: &str) -> (usize, String) {
        let error = parse(text).unwrap_err();
        (error.line, error.problem.to_string())
    }

    #[test]
    fn host_line_is_parsed_with_or_without_its_optional_fields() {
        let text = "# ours\n\n  a.example  # the first\ncrunch@10.0.0.1 slots=4 zone=rack-1 port=2222\n[fd00::1]\tadvertise=fd00::1\n";
        let hosts = parse(text).unwrap();
        let plain = Host {
            line: 3,
            user: None,
            name: "a.example".into(),
            port: None,
            slots: None,
            zone: None,
            advertise: None,
        };
        assert_eq!(hosts[0], plain);
        let crunch = Host {
            line: 4,
            user: Some("crunch".into()),
            name: "10.0.0.1".into(),
            port: Some(2222),
            slots: Some(4),
            zone: Some("rack-1".into()),
            advertise: None,
        };
        assert_eq!(hosts[1], crunch);
        let six = Host { line: 5, name: "fd00::1".into(), advertise: "fd00::1".parse().ok(), ..plain };
        assert_eq!(hosts[2..], [six]);
    }

    #[test]
    fn crlf_line_endings_are_accepted() {
        assert_eq!(parse("a slots=2\r\nb\r\n").unwrap().len(), 2);
    }

    #[test]
    fn hosts_file_error_gives_the_line_number_and_the_problem() {
        assert_eq!(problem("a\nb slots=0").0, 2);
        assert_eq!(problem("a slots=0").1, "slots=\"0\" is not a number from 1 to 1024");
        assert_eq!(problem("a slots=2 slots=3").1, "slots appears twice");
        assert!(problem("a cores=2").1.contains("the options are slots=N"));
        assert!(problem("a b").1.contains("\"b\" is not an option"));
        assert!(problem("a port=0").1.contains("1 to 65535"));
        assert!(problem("a zone=").1.contains("letters"));
        assert!(problem("a advertise=0.0.0.0").1.contains("an IP address"));
        assert!(problem("a\n\nA").1.starts_with("A is already on line 1"));
        assert_eq!(problem("# empty\n\n"), (2, "the file names no host".into()));
        assert_eq!(problem(""), (1, "the file names no host".into()));
    }

    #[test]
    fn unsafe_host_names_are_rejected() {
        for target in [
            "-oProxyCommand=x",
            "-a",
            "-u@a",
            "u@-a",
            "@a",
            "a@",
            "a;b",
            "a$b",
            "`a`",
            "a/b",
            "a:b:c",
            "é",
            "u@v@w",
            "::g",
        ] {
            assert!(matches!(parse(target).unwrap_err().problem, HostsProblem::Name(_)), "{target}");
        }
    }

    #[test]
    fn error_for_too_many_hosts_gives_the_first_line_over_the_limit() {
        let text: String = (0..=HOSTS_MAX).map(|n| format!("h{n}\n")).collect();
        assert_eq!(parse(&text).unwrap_err(), HostsError { line: HOSTS_MAX + 1, problem: HostsProblem::TooMany });
    }

    proptest! {
        #[test]
        fn parsed_hosts_never_look_like_options(text in "[-a-z@:#=. \n\\[\\]0-9]{0,200}|\\PC{0,100}") {
            for host in parse(&text).unwrap_or_default() {
                prop_assert!(!host.name.starts_with('-') && !host.name.is_empty());
                prop_assert!(host.user.is_none_or(|user| !user.starts_with('-') && !user.is_empty()));
            }
        }
    }
}
