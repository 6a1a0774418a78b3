//! What a master keeps about its callers: browser sessions, fair shares of limited resources, rates, and the audit log.
//!
//! Jobs and tokens belong in `quipu-master-core`, and HTTP in `quipu-master-server`.

pub mod audit;
pub mod pool;
pub mod rate;
pub mod sessions;
pub mod shares;
