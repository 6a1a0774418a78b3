//! What runs the real binary, and what keeps the tree and its documents honest: one binary, since each one links
//! everything. What kills and partitions nodes is in `tests/chaos`.

#![allow(clippy::print_stderr, reason = "tests say what they measured or skipped")]

mod access;
mod builders;
mod cli;
mod cluster;
mod collector;
mod container;
mod differential;
mod documents;
#[path = "../support/formulas.rs"]
mod formulas;
mod grpc;
mod harness;
mod help;
mod joining;
mod library;
mod masters;
mod memory;
mod metrics;
mod permissions;
#[path = "../releases/fixtures/mod.rs"]
mod releases;
mod reload;
mod rogue;
mod search;
#[path = "../support/mod.rs"]
mod support;
mod telling;
mod tenants;
mod tidy;
mod top;
mod tracing;
mod up;
mod verifying;
