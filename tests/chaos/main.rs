//! Tests that kill, stop and partition busy nodes. They are a separate binary, so that nextest can run them one at a
//! time and with longer timeouts.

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

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Serialises the tests of this process under a multithreaded runner, because they measure deadlines.
fn alone() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}
