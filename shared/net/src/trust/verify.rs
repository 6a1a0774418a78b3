//! Names of nodes, in certificates and on the link.

use super::join::Fingerprint;
use quipu_spec::ids::{NodeId, Role};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, alg_id};
use std::fmt;
use std::sync::Arc;
use uuid::Uuid;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// Longest node name: a role, a node id, a boot id and two hyphens.
pub(crate) const NODE_NAME_BYTES_MAX: usize = 6 + 1 + 64 + 1 + UUID_CHARS;
/// Characters of a UUID with hyphens.
const UUID_CHARS: usize = 36;

/// Returns the name of a node, which consists of its role, its id and its boot id. A restarted node thus has a new
/// name.
///
/// The role is added as a prefix only if the id does not already begin with it. Randomly generated ids always do.
pub fn node_name(role: Role, id: &NodeId, boot_id: Uuid) -> NodeName {
    let role_text = role.to_string();
    let named = id.as_str().strip_prefix(&role_text).is_some_and(|rest| rest.starts_with('-'));
    let text = if named { format!("{id}-{boot_id}") } else { format!("{role_text}-{id}-{boot_id}") };
    NodeName { text, role, boot_id }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName {
    text: String,
    role: Role,
    boot_id: Uuid,
}

#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a node name of the form role-id-<boot uuid>")]
pub struct NodeNameError(String);

impl NodeName {
    pub fn parse(text: &str) -> Result<Self, NodeNameError> {
        let refuse = || NodeNameError(text.chars().take(NODE_NAME_BYTES_MAX).collect());
        let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if text.len() > NODE_NAME_BYTES_MAX || !text.bytes().all(plain) || text.len() < UUID_CHARS + 2 {
            return Err(refuse());
        }
        let (front, boot) = text.split_at(text.len() - UUID_CHARS);
        let boot_id = Uuid::try_parse(boot).map_err(|_| refuse())?;
        let front = front.strip_suffix('-').ok_or_else(refuse)?;
        let role = match front.split_once('-') {
            Some(("master", id)) if !id.is_empty() => Role::Master,
            Some(("worker", id)) if !id.is_empty() => Role::Worker,
            _ => return Err(refuse()),
        };
        Ok(Self { text: text.to_owned(), role, boot_id })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn role(&self) -> Role {
        self.role
    }

    pub fn boot_id(&self) -> Uuid {
        self.boot_id
    }

    /// Returns the name without its boot id, as in a certificate from the operator's authority.
    pub(crate) fn without_boot(&self) -> &str {
        &self.text[..self.text.len() - UUID_CHARS - 1]
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Returns whether one of the authorities in `authorities_pem` signed the bytes
/// ([`Authority::sign_bytes`](super::Authority::sign_bytes)).
pub fn is_signed_by(authorities_pem: &[u8], bytes: &[u8], signature: &[u8]) -> bool {
    let provider = super::crypto_provider();
    let algorithms = provider.signature_verification_algorithms.all;
    let ed25519 = algorithms.iter().find(|algorithm| algorithm.signature_alg_id() == alg_id::ED25519);
    CertificateDer::pem_slice_iter(authorities_pem).flatten().any(|authority| {
        let Ok((_, parsed)) = X509Certificate::from_der(&authority) else { return false };
        let key = &parsed.public_key().subject_public_key.data;
        ed25519.is_some_and(|algorithm| algorithm.verify_signature(key, bytes, signature).is_ok())
    })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateNames(Vec<String>);

impl CertificateNames {
    /// Reads the DNS names of a verified certificate. The list is empty if the certificate has none.
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Self(Vec::new()) };
        let Ok(Some(names)) = parsed.subject_alternative_name() else { return Self(Vec::new()) };
        let dns = names.value.general_names.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        });
        Self(dns.collect())
    }

    /// Returns whether the certificate's only name is `name`, including the boot id. A derived authority issues
    /// certificates in this form.
    pub(crate) fn is_exactly(&self, name: &NodeName) -> bool {
        self.0 == [name.as_str()]
    }

    /// Whether the certificate was made for a master that holds the secret.
    pub(crate) fn is_of_a_master(&self) -> bool {
        matches!(&self.0[..], [name] if NodeName::parse(name).is_ok_and(|name| name.role() == Role::Master))
    }

    /// Returns whether the first label of any DNS name in the certificate is the node id in `name`, with or without the
    /// role prefix. The boot id is ignored, because the operator's certificate authority can't know it.
    pub(crate) fn begins_with(&self, name: &NodeName) -> bool {
        let with_role = name.without_boot();
        let bare = with_role.split_once('-').map_or(with_role, |(_, id)| id);
        self.0
            .iter()
            .filter_map(|dns| dns.split('.').next())
            .any(|label| label.eq_ignore_ascii_case(with_role) || label.eq_ignore_ascii_case(bare))
    }
}

impl fmt::Display for CertificateNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { f.write_str("no name") } else { f.write_str(&self.0.join(", ")) }
    }
}

/// The certificate authority that must have signed a server's certificate.
#[derive(Debug)]
pub(crate) enum TrustAnchor {
    /// The cluster's authorities.
    Roots(Arc<RootCertStore>),
    /// The authority's fingerprint, which is all that a joining worker knows. The server must be a master.
    Fingerprint(Fingerprint),
}

/// Verifies that a server's certificate chains to the trust anchor, without checking a host name, because links are
/// dialed by address. After the handshake, the certificate's names are checked against the name that the peer
/// announces.
#[derive(Debug)]
pub(crate) struct ChainVerifier {
    pub(crate) anchor: TrustAnchor,
    pub(crate) provider: Arc<CryptoProvider>,
}

/// Finds the authority with the fingerprint `wanted` in the server's certificate chain, and returns it as the only
/// trusted root. Fails if the server is not a master.
fn authority_of_master(
    wanted: Fingerprint,
    end_entity: &CertificateDer<'_>,
    chain: &[CertificateDer<'_>],
) -> Result<Arc<RootCertStore>, rustls::Error> {
    let authority = chain.iter().find(|certificate| Fingerprint::from_certificate(certificate) == wanted);
    let mut roots = RootCertStore::empty();
    roots.add(authority.ok_or(CertificateError::UnknownIssuer)?.clone().into_owned())?;
    // Require a master's name in the certificate. Only a holder of the cluster secret can sign a certificate with such
    // a name.
    if !CertificateNames::from_certificate(end_entity).is_of_a_master() {
        return Err(CertificateError::ApplicationVerificationFailure.into());
    }
    Ok(Arc::new(roots))
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let (roots, intermediates) = match &self.anchor {
            TrustAnchor::Roots(roots) => (Arc::clone(roots), intermediates),
            TrustAnchor::Fingerprint(wanted) => (authority_of_master(*wanted, end_entity, intermediates)?, &[][..]),
        };
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
