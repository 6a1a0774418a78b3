//! Access control: tokens, browser sessions, fair sharing of limited resources, the audit log, and the membership of
//! workers. `quipu-master-server` applies it to HTTP requests.

pub mod audit;
pub mod pool;
pub mod rate;
pub mod sessions;
pub mod shares;
pub mod tokens;
pub mod workers;
