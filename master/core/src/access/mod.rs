//! Who may ask: tokens, the sessions of browsers, shares of what is scarce, and the log of who did what; and which workers
//! belong to the cluster. How that is asked over HTTP is
//! [`quipu_master_server::http`]'s.

pub mod audit;
pub mod pool;
pub mod rate;
pub mod sessions;
pub mod shares;
pub mod tokens;
pub mod workers;
