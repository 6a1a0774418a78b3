//! What a master knows about its cluster: the [`nodes`], the [`leadership`], the workers that joined with a token
//! ([`joined_workers`]), masters with a separate store ([`conflicts`]), and the wanted number of workers ([`scaling`]).
//!
//! Jobs belong in `quipu-master-core`, Raft in `quipu-master-replication`, and gossip and links in `quipu-net`.

pub mod conflicts;
pub mod joined_workers;
pub mod leadership;
pub mod metrics;
pub mod nodes;
pub mod scaling;
