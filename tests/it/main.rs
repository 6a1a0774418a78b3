//! Tests that run the real binary, and checks of the source tree and the documentation. They share one test binary,
//! because each would link the whole product. Tests that kill and partition nodes are in `tests/chaos`.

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
mod sdk_driver;
mod search;
#[path = "../support/mod.rs"]
mod support;
mod tenants;
mod tidy;
mod top;
mod tracing;
mod up;
mod verifying;
mod version;
mod webhooks;
