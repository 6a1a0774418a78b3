//! What kills, stops and partitions nodes while they work. A binary of its own, so that nextest can run these tests one
//! at a time and give them longer.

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

/// Lets one test of this process run at a time, where a runner starts several: they measure deadlines.
fn alone() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}
