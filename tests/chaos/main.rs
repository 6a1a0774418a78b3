//! Tests that kill, stop and partition busy nodes. They are a separate binary, so that nextest can start them early
//! and give them longer timeouts.

#![allow(clippy::print_stderr, reason = "tests say what they measured or skipped")]

mod delay;
mod history;
mod job;
mod masters;
mod nodes;
mod partition;
mod quorum;
mod regions;
mod runbook;
mod stages;
#[path = "../support/mod.rs"]
mod support;
mod up;

use parking_lot::{Mutex, MutexGuard};

/// Serialises the tests of this process under `cargo test`, which cannot reserve cores for the check of the alerts.
fn alone() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    RUNNING.lock()
}
