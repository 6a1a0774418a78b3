//! Adds delay and loss between a test's first hosts, using `delay.py`. The test must run in the router's namespace.

use crate::support::{Node, START_TIMEOUT, wait_for};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// A running `delay.py`, through which the hosts' packets pass.
pub(crate) struct DelayedNetwork(Node);

#[derive(Debug)]
pub(crate) struct PacketCounts {
    pub forwarded: u64,
    pub dropped: u64,
}

impl DelayedNetwork {
    /// Starts `delay.py` with `args`, and writes its log to `directory`.
    pub(crate) fn start(args: &[&str], directory: &Path) -> Self {
        let mut command = Command::new("python3");
        command.args(["-c", include_str!("delay.py")]).args(args);
        let mut node = Node::launch(command, directory.join("delay"));
        wait_for("the delay", START_TIMEOUT, || {
            assert_eq!(node.last_words(), None);
            node.logged().contains("ready").then_some(())
        });
        Self(node)
    }

    pub(crate) fn stop(mut self) -> PacketCounts {
        self.0.signal(Signal::SIGTERM);
        assert!(self.0.wait(START_TIMEOUT).success(), "{}", self.0.logged());
        let counts: Value = serde_json::from_str(self.0.logged().lines().last().expect("a line")).expect("JSON");
        let count = |name: &str| counts[name].as_u64().expect("a count");
        PacketCounts { forwarded: count("forwarded"), dropped: count("dropped") }
    }
}
