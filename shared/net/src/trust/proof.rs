//! Proves that a peer knows the cluster's secret. Each proof is bound to one TLS session.
//!
//! ractor_cluster's own cookie handshake is not enough: a party without the cookie can pass it by a reflection attack,
//! and it allows only one cookie per process, so a secret could not be replaced node by node. Instead, each end of a
//! link sends one MAC per secret, computed over the session's exported key, the sender's side and the sender's name.
//! One matching MAC is enough. A reflected proof fails because it has the wrong side, and a relayed proof because it
//! has the wrong session.

use super::secret::{ClusterSecret, INFO_LINK_PROOF};
use std::fmt;
use zeroize::Zeroize;

pub(crate) const PROOF_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Server,
    Client,
}

#[derive(Clone)]
pub(crate) struct SecretProof {
    keys: Vec<[u8; 32]>,
}

impl fmt::Debug for SecretProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretProof({} keys)", self.keys.len())
    }
}

impl Drop for SecretProof {
    fn drop(&mut self) {
        self.keys.zeroize();
    }
}

impl SecretProof {
    pub(crate) fn new(secret: &ClusterSecret, cluster_id: &str) -> Self {
        Self { keys: secret.derive_all(cluster_id, INFO_LINK_PROOF) }
    }

    /// Creates a `SecretProof` without keys, for a node that lacks the cluster secret. It makes no proofs and accepts
    /// none.
    pub(super) fn none() -> Self {
        Self { keys: Vec::new() }
    }

    pub(crate) fn make(&self, side: Side, channel: &[u8; 32], node_name: &str) -> Vec<[u8; PROOF_BYTES]> {
        self.keys.iter().map(|key| *mac(key, side, channel, node_name).as_bytes()).collect()
    }

    /// Whether one of the peer's proofs is valid.
    pub(crate) fn check(&self, side: Side, channel: &[u8; 32], node_name: &str, proofs: &[[u8; PROOF_BYTES]]) -> bool {
        let mut good = false;
        for key in &self.keys {
            let expected = mac(key, side, channel, node_name);
            // Avoid a timing side channel: BLAKE3 hashes are compared in constant time, and all proofs are compared
            // even after a match.
            good |= proofs.iter().fold(false, |found, proof| found | (expected == blake3::Hash::from_bytes(*proof)));
        }
        good
    }
}

fn mac(key: &[u8; 32], side: Side, channel: &[u8; 32], node_name: &str) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new_keyed(key);
    hasher.update(match side {
        Side::Server => b"S",
        Side::Client => b"C",
    });
    hasher.update(channel);
    hasher.update(node_name.as_bytes());
    hasher.finalize()
}
