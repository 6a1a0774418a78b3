//! Trust between nodes, which is based on the shared cluster secret.
//!
//! From the cluster secret every node derives the same keys and the same certificate authority, byte for byte, and
//! signs its own certificate with that authority. So an operator distributes only a secret file, whose holder has full
//! access to the cluster. With the operator's certificates ([`Pki::Own`]) the derived authority is not trusted; the
//! secret is still needed, since both ends of a link prove that they have it (`proof`).
//!
//! A worker can run without the secret: a master signs a certificate that is valid only for that worker's links
//! (`join`).
//!
//! Reading order: `secret` (the file and what is derived from it), `authority` (the certificate authority),
//! `certificates`, `identity` (a node's certificates and their renewal), `tls` (its TLS configurations), `verify`
//! (names in certificates), `proof`, `join`.

mod authority;
mod certificates;
mod identity;
mod join;
pub(crate) mod proof;
pub(crate) mod secret;
mod session;
pub(crate) mod tls;
pub(crate) mod verify;

pub use authority::{Authority, NodeKeyError};
pub use certificates::{CertificateFiles, OwnCertificate, Pki};
pub use identity::{CertificateLife, NodeTrust, TrustError};
pub(crate) use join::CertificateRequest;
pub use join::{Fingerprint, JoinToken, JoinTokenError, JoinedWorker, WorkerCredentials};
pub use secret::{ClusterSecret, HttpTokens, SecretError, WebhookKey, random_token, read_guarded};
pub use session::SessionKeys;
pub use tls::http_client_config;
pub(crate) use verify::CertificateNames;
pub use verify::{NodeName, NodeNameError, is_signed_by, node_name};

use rustls::crypto::CryptoProvider;
use std::sync::Arc;

/// Returns the crypto provider that every TLS configuration in this crate uses instead of the process's default
/// provider.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Installs the provider that [`crypto_provider`] returns as the process default, for libraries that need a default
/// (reqwest). Idempotent.
pub fn install_crypto_provider() {
    // Ignore the error, which means that a default provider is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
}

#[cfg(test)]
mod tests;
