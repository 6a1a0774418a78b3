//! Access control on a master: tokens, browser sessions, fair sharing of limited resources, rate limits, the audit log,
//! and the allowlist of webhook hosts.
//!
//! Jobs belong in `quipu-master-core`, and HTTP in `quipu-master-server`.

pub mod audit;
pub mod permits;
pub mod pool;
mod rate;
pub mod sessions;
pub mod shares;
pub mod storage_calls;
pub mod tokens;
pub mod webhook_hosts;
