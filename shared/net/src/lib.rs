//! How nodes find, trust and talk to each other.
//!
//! Reading order: [`trust`] (secret, certificates, tokens), [`membership`] (gossip), [`wire`] (the messages of master
//! and worker), [`link`] (the connection that carries them), [`supervise`] (restarts of actors), [`host`] (a host's
//! load), [`backoff`] (delays between retries), [`tasks`].
//!
//! Belongs here: everything that two nodes must agree on to work together. Does not belong here: the meaning of jobs
//! (`quipu-spec`, `quipu-calc`), the distribution of shards (the master), the clients' API (`quipu-api`), settings
//! files (`quipu-node`).

pub mod backoff;
pub mod exchange;
pub mod host;
pub mod link;
pub mod log_rate;
pub mod membership;
pub mod names;
pub mod spec_json;
pub mod supervise;
pub mod tasks;
pub mod ticket;
pub mod trust;
pub mod wire;

/// The version of the messages in [`wire`]. A node with another version is refused, and the error states both versions.
pub const PROTOCOL_VERSION: u32 = 22;
