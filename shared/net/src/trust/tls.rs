//! The TLS configurations of the link, of joining, and of HTTP.

use super::certificates::{CertificateFiles, CertifiedIdentity, add_root, certify, certify_own};
use super::crypto_provider;
use super::identity::{CertificateSource, HttpSource, NodeTrust, TrustError};
use super::join::Fingerprint;
use super::verify::{ChainVerifier, TrustAnchor};
use rustls::client::Resumption;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::sync::Arc;
use std::time::SystemTime;

/// The ALPN name of connections to the link's port that request a certificate rather than a link.
pub(crate) const JOIN_PROTOCOL: &[u8] = b"quipu-join/1";

impl NodeTrust {
    /// Returns the TLS configuration of the link's accepting end: TLS 1.3, with a required client certificate.
    pub(crate) fn link_server_config(&self) -> Result<Arc<ServerConfig>, TrustError> {
        let fail = |problem: String| TrustError::Tls { what: "the link's certificate".to_owned(), problem };
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots.clone(), self.provider.clone())
            .build()
            .map_err(|error| fail(error.to_string()))?;
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| fail(error.to_string()))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(self.link.clone());
        // Disable TLS session resumption: it saves nothing on long-lived links, and every session must present its
        // certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Returns the server configuration for join and renewal requests, where a client certificate is optional. Returns
    /// `None` without a derived authority.
    pub(crate) fn join_server_config(&self) -> Result<Option<Arc<ServerConfig>>, TrustError> {
        let CertificateSource::Derived { authority, .. } = &self.source else { return Ok(None) };
        let fail = |problem: String| TrustError::Tls { what: "the link's certificate".to_owned(), problem };
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots.clone(), self.provider.clone())
            .allow_unauthenticated()
            .build()
            .map_err(|error| fail(error.to_string()))?;
        let with_authority =
            Arc::new(WithAuthority { link: self.link.clone(), authority: authority.certificate().clone() });
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| fail(error.to_string()))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(with_authority);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols = vec![JOIN_PROTOCOL.to_vec()];
        Ok(Some(Arc::new(config)))
    }

    /// Returns the client configuration with which a joined worker renews its certificate.
    pub(crate) fn renew_client_config(&self) -> Result<Arc<ClientConfig>, TrustError> {
        let mut config = Arc::unwrap_or_clone(self.link_client_config()?);
        config.alpn_protocols = vec![JOIN_PROTOCOL.to_vec()];
        Ok(Arc::new(config))
    }

    pub(crate) fn link_client_config(&self) -> Result<Arc<ClientConfig>, TrustError> {
        let verifier =
            Arc::new(ChainVerifier { anchor: TrustAnchor::Roots(self.roots.clone()), provider: self.provider.clone() });
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| TrustError::Tls { what: "the link's certificate".to_owned(), problem: error.to_string() })?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(self.link.clone());
        config.resumption = Resumption::disabled();
        // Send no SNI, because the server is dialed by IP address, not by name; see `ChainVerifier`.
        config.enable_sni = false;
        Ok(Arc::new(config))
    }

    /// Returns the TLS configuration of the HTTP server. It uses the certificate in `files`, else the operator's node
    /// certificate, else one that the derived authority signs for `hosts`.
    ///
    /// It allows TLS 1.2 and 1.3, without client certificates. A derived authority signs with Ed25519, which browsers
    /// do not accept, so serving browsers requires `files`.
    pub fn http_server_config(
        &self,
        hosts: &[String],
        files: Option<&CertificateFiles>,
        now: SystemTime,
    ) -> Result<Arc<ServerConfig>, TrustError> {
        let source = match (files, &self.source) {
            (Some(files), _) => Some((HttpSource::Files(files.clone()), certify_own(files, &self.provider, now)?)),
            (None, CertificateSource::Derived { authority, .. }) => {
                let key = certify(authority.sign_http(hosts, now)?, &self.provider)?;
                Some((HttpSource::Signed(hosts.to_vec()), key))
            }
            (None, CertificateSource::Own(_) | CertificateSource::Master) => None,
        };
        let identity = match source {
            None => self.link.clone(),
            Some((source, key)) => {
                let identity = Arc::new(CertifiedIdentity::new(key, now));
                let mut made = self.http.lock();
                made.push((source, identity.clone()));
                identity
            }
        };
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| TrustError::Tls { what: "the HTTP certificate".to_owned(), problem: error.to_string() })?
            .with_no_client_auth()
            .with_cert_resolver(identity);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

/// Returns the TLS configuration of an HTTP client that trusts only the certificates in `ca_pem`.
pub fn http_client_config(ca_pem: &[u8]) -> Result<ClientConfig, TrustError> {
    let fail = |problem: String| TrustError::Tls { what: "the given authorities".to_owned(), problem };
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_pem) {
        let certificate = certificate.map_err(|error| fail(error.to_string()))?;
        add_root(&mut roots, certificate, "the given authorities")?;
    }
    if roots.is_empty() {
        return Err(fail("there is no certificate in it".to_owned()));
    }
    Ok(ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| fail(error.to_string()))?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// Returns the TLS client configuration of a joining worker. It trusts only masters certified by the authority that has
/// the given fingerprint.
pub(crate) fn join_client_config(authority: Fingerprint) -> Result<Arc<ClientConfig>, TrustError> {
    let provider = crypto_provider();
    let verifier = Arc::new(ChainVerifier { anchor: TrustAnchor::Fingerprint(authority), provider: provider.clone() });
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| TrustError::Tls { what: "a join token".to_owned(), problem: error.to_string() })?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    config.alpn_protocols = vec![JOIN_PROTOCOL.to_vec()];
    Ok(Arc::new(config))
}

/// A certificate resolver that presents the node's link certificate, followed by the certificate of the authority that
/// signed it.
#[derive(Debug)]
struct WithAuthority {
    link: Arc<CertifiedIdentity>,
    authority: CertificateDer<'static>,
}

impl ResolvesServerCert for WithAuthority {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut key = CertifiedKey::clone(&self.link.current());
        key.cert.push(self.authority.clone());
        Some(Arc::new(key))
    }
}
