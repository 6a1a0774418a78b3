//! What a master keeps about its callers: tokens, browser sessions, fair shares of limited resources, rates, the audit
//! log, and the hosts that their webhooks may call.
//!
//! Jobs belong in `quipu-master-core`, and HTTP in `quipu-master-server`.

pub mod audit;
pub mod permits;
pub mod pool;
mod rate;
pub mod sessions;
pub mod shares;
pub mod tokens;
pub mod webhook_hosts;
