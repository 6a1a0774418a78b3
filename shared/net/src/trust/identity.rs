//! The certificates of a node, and its TLS configurations.

use super::authority::{Authority, NodeKeyError, Signed, VALID_AFTER};
use super::crypto_provider;
use super::join::{Fingerprint, JoinedWorker, WorkerCredentials};
use super::proof::SecretProof;
use super::secret::{ClusterSecret, check_mode};
use super::verify::{CertificateNames, ChainVerifier, NodeName, TrustAnchor, node_name};
use parking_lot::{Mutex, RwLock};
use quipu_spec::ids::Role;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::collections::HashMap;
use std::fmt;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use uuid::Uuid;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The ALPN name of connections to the link's port that request a certificate rather than a link.
pub(crate) const JOIN_PROTOCOL: &[u8] = b"quipu-join/1";
/// Interval between certificate checks. It is far shorter than their lifetime, so that one failure does no harm.
const RENEWAL_CHECK: Duration = Duration::from_secs(60 * 60);
/// Interval at which the wall clock is polled for the next renewal check.
const CLOCK_CHECK: Duration = Duration::from_secs(10);
/// Number of days before an operator's certificate expires at which daily warnings begin.
const WARNING_DAYS: f64 = 14.0;
const DAY_S: f64 = 86_400.0;

#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error(transparent)]
    NodeKey(#[from] NodeKeyError),
    #[error("read {what} from {path}: {problem}")]
    Pem { what: &'static str, path: PathBuf, problem: String },
    #[error(
        "the certificate {path} has expired: renew it, or set cluster.accept_expired = true, which serves it to \
         clients anyway"
    )]
    Expired { path: PathBuf },
    /// Key and certificate do not match, or the TLS library refuses them.
    #[error("set up TLS with {what}: {problem}")]
    Tls { what: String, problem: String },
}

#[derive(Clone, Debug)]
pub enum Pki {
    Derived,
    /// The operator's certificate, from files. The derived authority is then not trusted.
    Own(OwnCertificate),
}

/// `--tls-cert`, `--tls-key` and `--tls-ca`: PEM files, for the link and for HTTP.
///
/// One DNS name of the certificate must have the node's id as its first label, and the certificate must be valid for
/// server and client use.
#[derive(Clone, Debug)]
pub struct OwnCertificate {
    pub files: CertificateFiles,
    /// The authorities that are trusted.
    pub authorities: PathBuf,
}

/// A certificate in PEM files. They are reread regularly, so writing new files renews it.
#[derive(Clone, Debug)]
pub struct CertificateFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Whether an expired certificate is still served.
    pub accept_expired: bool,
}

impl CertificateFiles {
    fn load(&self) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TrustError> {
        let chain = read_certificates("a certificate", &self.certificate)?;
        let fail = |problem: String| TrustError::Pem { what: "a private key", path: self.key.clone(), problem };
        let file = File::open(&self.key).map_err(|error| fail(error.to_string()))?;
        check_mode(&self.key, &file).map_err(|error| fail(error.to_string()))?;
        let key = PrivateKeyDer::from_pem_reader(file).map_err(|error| fail(error.to_string()))?;
        Ok((chain, key))
    }
}

fn read_certificates(what: &'static str, path: &PathBuf) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let fail = |problem: String| TrustError::Pem { what, path: path.clone(), problem };
    let found: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(|all| all.collect::<Result<_, _>>())
        .map_err(|error| fail(error.to_string()))?;
    if found.is_empty() { Err(fail("it holds no certificate".to_owned())) } else { Ok(found) }
}

/// Returns the earliest expiry time in a certificate chain.
fn end_of(chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let ends = chain.iter().filter_map(|certificate| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        u64::try_from(parsed.validity().not_after.timestamp()).ok()
    });
    ends.min().and_then(|seconds| UNIX_EPOCH.checked_add(Duration::from_secs(seconds)))
}

/// The remaining lifetime of a certificate that this node presents.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CertificateLife {
    /// `link` or `http`.
    pub certificate: &'static str,
    /// Whether the operator supplies the certificate, and so must renew it.
    pub is_own: bool,
    /// Days until expiry; negative once expired.
    pub days_left: f64,
}

/// A certificate that can be replaced while a server or client runs: new connections use the new one.
#[derive(Debug)]
pub(crate) struct CertifiedIdentity {
    current: RwLock<Current>,
}

#[derive(Debug)]
struct Current {
    key: Arc<CertifiedKey>,
    made_at: SystemTime,
}

impl CertifiedIdentity {
    fn new(key: CertifiedKey, made_at: SystemTime) -> Self {
        Self { current: RwLock::new(Current { key: Arc::new(key), made_at }) }
    }

    pub fn current(&self) -> Arc<CertifiedKey> {
        self.current.read().key.clone()
    }

    /// Returns whether half of the certificate's lifetime has passed, or the clock was set back to before its creation.
    fn is_due(&self, now: SystemTime) -> bool {
        let made_at = self.current.read().made_at;
        now.duration_since(made_at).map_or(true, |age| age >= VALID_AFTER / 2)
    }

    fn replace(&self, key: CertifiedKey, made_at: SystemTime) {
        *self.current.write() = Current { key: Arc::new(key), made_at };
    }
}

impl CertifiedIdentity {
    /// Rereads the files. Returns whether the certificate changed.
    fn reread(&self, files: &CertificateFiles, provider: &CryptoProvider, now: SystemTime) -> Result<bool, TrustError> {
        let key = certify_own(files, provider, now)?;
        let renewed = key.cert != self.current().cert;
        if renewed {
            self.replace(key, now);
        }
        Ok(renewed)
    }
}

impl ResolvesServerCert for CertifiedIdentity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for CertifiedIdentity {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
    fn has_certs(&self) -> bool {
        true
    }
}

/// Everything that a node needs for mutual trust: its certificates, the cluster's authorities, and the secret's proof.
pub struct NodeTrust {
    name: NodeName,
    source: CertificateSource,
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    proof: SecretProof,
    link: Arc<CertifiedIdentity>,
    http: Mutex<Vec<(HttpSource, Arc<CertifiedIdentity>)>>,
}

enum HttpSource {
    Signed(Vec<String>),
    Files(CertificateFiles),
}

enum CertificateSource {
    Derived {
        /// The signing authority. Its certificate is sent with the link's to a joining worker, which knows only its
        /// fingerprint.
        authority: Box<Authority>,
        /// Certificates of the authorities of all secrets.
        certificates: Vec<CertificateDer<'static>>,
    },
    Own(OwnCertificate),
    /// A master issued the certificate, because this worker does not hold the secret.
    Master,
}

impl fmt::Debug for NodeTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeTrust").field("name", &self.name).finish_non_exhaustive()
    }
}

impl NodeTrust {
    /// Creates the certificates of a node with this name, valid from `now`.
    pub fn new(
        secret: &ClusterSecret,
        cluster_id: &str,
        name: NodeName,
        pki: &Pki,
        now: SystemTime,
    ) -> Result<Self, TrustError> {
        let provider = crypto_provider();
        let mut roots = RootCertStore::empty();
        let source = match pki {
            Pki::Derived => {
                let mut authorities = Authority::derive_all(secret, cluster_id)?;
                let certificates: Vec<_> =
                    authorities.iter().map(|authority| authority.certificate().clone()).collect();
                for certificate in &certificates {
                    add_root(&mut roots, certificate.clone(), "the derived authority")?;
                }
                CertificateSource::Derived { authority: Box::new(authorities.swap_remove(0)), certificates }
            }
            Pki::Own(files) => {
                for certificate in read_certificates("authorities", &files.authorities)? {
                    add_root(&mut roots, certificate, &files.authorities.display().to_string())?;
                }
                CertificateSource::Own(files.clone())
            }
        };
        let link = match &source {
            CertificateSource::Derived { authority, .. } => {
                certify(authority.sign_node(name.as_str(), now)?, &provider)?
            }
            CertificateSource::Own(own) => certify_own(&own.files, &provider, now)?,
            // Only `of_joined` creates this source.
            CertificateSource::Master => {
                return Err(NodeKeyError::new("a node's certificate", "it holds no secret").into());
            }
        };
        let link = Arc::new(CertifiedIdentity::new(link, now));
        let roots = Arc::new(roots);
        let proof = SecretProof::new(secret, cluster_id);
        let trust = Self { name, source, roots, provider, proof, link, http: Mutex::default() };
        trust.check_own_name()?;
        Ok(trust)
    }

    /// Creates the trust of a worker that joined without the secret, under the node id in its certificate.
    pub fn of_joined(credentials: &WorkerCredentials, boot_id: Uuid) -> Result<Self, TrustError> {
        let provider = crypto_provider();
        let mut roots = RootCertStore::empty();
        for authority in &credentials.authorities {
            add_root(&mut roots, authority.clone(), "the cluster's authorities")?;
        }
        let name = node_name(Role::Worker, &credentials.worker().node_id, boot_id);
        let link = CertifiedIdentity::new(certify_joined(credentials, &provider)?, credentials.made_at());
        let (source, link, roots) = (CertificateSource::Master, Arc::new(link), Arc::new(roots));
        Ok(Self { name, source, roots, provider, proof: SecretProof::none(), link, http: Mutex::default() })
    }

    /// Replaces the certificate that new links present. New authorities take effect only at the node's next start.
    pub(crate) fn replace_joined(&self, credentials: &WorkerCredentials) -> Result<(), TrustError> {
        self.link.replace(certify_joined(credentials, &self.provider)?, credentials.made_at());
        Ok(())
    }

    /// Whether this node holds the cluster's secret.
    pub fn holds_secret(&self) -> bool {
        !matches!(self.source, CertificateSource::Master)
    }

    /// Returns the fingerprint by which workers without the secret identify this cluster, or `None` if this node has no
    /// derived authority.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        match &self.source {
            CertificateSource::Derived { authority, .. } => Some(Fingerprint::of(authority.certificate())),
            CertificateSource::Own(_) | CertificateSource::Master => None,
        }
    }

    /// Signs bytes with the authority's key. Returns `None` if this node has no authority.
    pub fn sign_bytes(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        match &self.source {
            CertificateSource::Derived { authority, .. } => authority.sign_bytes(bytes).ok(),
            CertificateSource::Own(_) | CertificateSource::Master => None,
        }
    }

    /// Signs the request of an admitted worker. Returns its certificate and the authorities that it must trust.
    pub(crate) fn sign_worker(
        &self,
        request: &[u8],
        worker: &JoinedWorker,
        now: SystemTime,
        life: Duration,
    ) -> Result<(CertificateDer<'static>, Vec<CertificateDer<'static>>), NodeKeyError> {
        match &self.source {
            CertificateSource::Derived { authority, certificates } => {
                Ok((authority.sign_worker(request, worker, now, life)?, certificates.clone()))
            }
            CertificateSource::Own(_) | CertificateSource::Master => {
                Err(NodeKeyError::new("a worker's certificate", "this node has no authority of its own"))
            }
        }
    }

    /// Reports an operator's certificate with the wrong name at startup, rather than at the first refused connection.
    fn check_own_name(&self) -> Result<(), TrustError> {
        let current = self.link.current();
        let names = current
            .cert
            .first()
            .map_or_else(|| CertificateNames::of(&CertificateDer::from(&[][..])), CertificateNames::of);
        if self.accepts_name(&names, &self.name) {
            return Ok(());
        }
        Err(TrustError::Tls {
            what: "the node's certificate".to_owned(),
            problem: format!(
                "it has {names}, and none begins with the node's id {}: give --node-id or another certificate",
                self.name.without_boot()
            ),
        })
    }

    /// Returns a copy that announces a name which its certificate does not cover.
    #[cfg(test)]
    pub(crate) fn posing_as(&self, name: NodeName) -> Self {
        let Self { roots, provider, proof, link, .. } = self;
        let (roots, provider, proof, link) = (roots.clone(), provider.clone(), proof.clone(), link.clone());
        Self { name, source: CertificateSource::Master, roots, provider, proof, link, http: Mutex::default() }
    }

    pub fn name(&self) -> &NodeName {
        &self.name
    }

    pub(crate) fn proof(&self) -> &SecretProof {
        &self.proof
    }

    #[cfg(test)]
    pub(crate) fn link_identity(&self) -> &Arc<CertifiedIdentity> {
        &self.link
    }

    /// Whether a peer's certificate lets it announce this name.
    pub(crate) fn accepts_name(&self, names: &CertificateNames, announced: &NodeName) -> bool {
        match self.source {
            CertificateSource::Derived { .. } => names.is_exactly(announced),
            CertificateSource::Own(_) => names.begins_with(announced),
            // Only a holder of the secret can sign a master's name.
            CertificateSource::Master => names.is_exactly(announced) && announced.role() == Role::Master,
        }
    }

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
        // Links are long-lived, so resuming sessions saves nothing, and every session must present its certificate.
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
        // The server is addressed by IP, not by name; see `ChainVerifier`.
        config.enable_sni = false;
        Ok(Arc::new(config))
    }

    /// Returns the TLS configuration of the HTTP server. It uses the certificate in `files`, else the operator's node
    /// certificate, else one that the derived authority signs for `hosts`.
    ///
    /// It allows TLS 1.2 and 1.3, without client certificates. A derived authority signs with Ed25519, which browsers
    /// do not accept, so they need `files`.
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

    /// Warns about certificates that expire soon, and checks hourly whether one is due for renewal. Never returns. The
    /// node must spawn this after creating all its certificates.
    pub async fn keep_renewed(self: Arc<Self>) {
        let mut told = HashMap::new();
        loop {
            for CertificateLife { certificate, days_left, .. } in self.ends_soon(SystemTime::now()) {
                let days_left = days_left.floor();
                if told.insert(certificate, days_left) != Some(days_left) {
                    tracing::warn!(certificate, days_left, "certificate expires soon; write a new one to its file");
                }
            }
            until_next_check(SystemTime::now).await;
            self.renew();
        }
    }

    /// Renews the certificates that are due, and logs the outcome.
    pub fn renew(&self) {
        match self.renew_if_due(SystemTime::now()) {
            Ok(true) => tracing::info!(node_name = %self.name, "renewed the node's certificates"),
            Ok(false) => {}
            Err(error) => tracing::error!(%error, "certificate not renewed; the previous one is still in use"),
        }
    }

    /// Returns the remaining lifetime of each of this node's certificates.
    pub fn lives(&self, now: SystemTime) -> Vec<CertificateLife> {
        let life = |certificate, is_own, identity: &CertifiedIdentity| {
            let end = end_of(&identity.current().cert)?;
            let left =
                end.duration_since(now).map_or_else(|passed| -passed.duration().as_secs_f64(), |d| d.as_secs_f64());
            Some(CertificateLife { certificate, is_own, days_left: left / DAY_S })
        };
        let is_own = matches!(self.source, CertificateSource::Own(_));
        let http = self.http.lock();
        let http = http.iter().map(|(source, identity)| life("http", matches!(source, HttpSource::Files(_)), identity));
        [life("link", is_own, &self.link)].into_iter().chain(http).flatten().collect()
    }

    /// Returns the certificates that the operator should renew.
    fn ends_soon(&self, now: SystemTime) -> Vec<CertificateLife> {
        let mut lives = self.lives(now);
        lives.retain(|life| life.is_own && life.days_left < WARNING_DAYS);
        lives
    }

    /// Replaces derived certificates that are past half their lifetime, and rereads the operator's. Returns whether any
    /// changed. After an error the old certificate stays in use, and the others are still renewed.
    pub(crate) fn renew_if_due(&self, now: SystemTime) -> Result<bool, TrustError> {
        let mut outcomes = vec![self.renew_link(now)];
        let http = self.http.lock();
        outcomes.extend(http.iter().map(|(source, identity)| self.renew_http(source, identity, now)));
        let outcomes: Vec<bool> = outcomes.into_iter().collect::<Result<_, _>>()?;
        Ok(outcomes.contains(&true))
    }

    fn renew_link(&self, now: SystemTime) -> Result<bool, TrustError> {
        match &self.source {
            CertificateSource::Own(own) => self.link.reread(&own.files, &self.provider, now),
            CertificateSource::Derived { authority, .. } if self.link.is_due(now) => {
                let signed = authority.sign_node(self.name.as_str(), now)?;
                self.link.replace(certify(signed, &self.provider)?, now);
                Ok(true)
            }
            CertificateSource::Derived { .. } | CertificateSource::Master => Ok(false),
        }
    }

    fn renew_http(
        &self,
        source: &HttpSource,
        identity: &CertifiedIdentity,
        now: SystemTime,
    ) -> Result<bool, TrustError> {
        match (source, &self.source) {
            (HttpSource::Files(files), _) => identity.reread(files, &self.provider, now),
            (HttpSource::Signed(hosts), CertificateSource::Derived { authority, .. }) if identity.is_due(now) => {
                identity.replace(certify(authority.sign_http(hosts, now)?, &self.provider)?, now);
                Ok(true)
            }
            (HttpSource::Signed(_), _) => Ok(false),
        }
    }
}

/// Waits for [`RENEWAL_CHECK`] on the monotonic or the wall clock, whichever is first. After a host sleeps or its clock
/// is set, its certificates are older than the monotonic clock says, and may have expired.
pub(super) async fn until_next_check(clock: impl Fn() -> SystemTime) {
    let (begun, begun_at) = (tokio::time::Instant::now(), clock());
    let has_passed = |now: SystemTime| now.duration_since(begun_at).map_or(true, |passed| passed >= RENEWAL_CHECK);
    while begun.elapsed() < RENEWAL_CHECK && !has_passed(clock()) {
        tokio::time::sleep(CLOCK_CHECK).await;
    }
}

impl ClusterSecret {
    /// Returns the certificates of the derived authorities as PEM, for an HTTP client's `--ca-file`.
    pub fn ca_pem(&self, cluster_id: &str) -> Result<String, NodeKeyError> {
        Ok(Authority::derive_all(self, cluster_id)?.iter().map(Authority::pem).collect())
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

/// Returns the client configuration of a joining worker, which trusts masters of the authority with this fingerprint.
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

/// Serves the link's certificate, followed by its authority's.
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

fn certify_joined(credentials: &WorkerCredentials, provider: &CryptoProvider) -> Result<CertifiedKey, TrustError> {
    certify(Signed { certificate: credentials.certificate.clone(), key: credentials.key.clone_key() }, provider)
}

fn add_root(roots: &mut RootCertStore, certificate: CertificateDer<'static>, what: &str) -> Result<(), TrustError> {
    roots.add(certificate).map_err(|error| TrustError::Tls { what: what.to_owned(), problem: error.to_string() })
}

fn certify(signed: Signed, provider: &CryptoProvider) -> Result<CertifiedKey, TrustError> {
    CertifiedKey::from_der(vec![signed.certificate], signed.key, provider)
        .map_err(|error| TrustError::Tls { what: "a signed certificate".to_owned(), problem: error.to_string() })
}

fn certify_own(
    files: &CertificateFiles,
    provider: &CryptoProvider,
    now: SystemTime,
) -> Result<CertifiedKey, TrustError> {
    let (chain, key) = files.load()?;
    if !files.accept_expired && end_of(&chain).is_some_and(|end| end <= now) {
        return Err(TrustError::Expired { path: files.certificate.clone() });
    }
    CertifiedKey::from_der(chain, key, provider)
        .map_err(|error| TrustError::Tls { what: files.certificate.display().to_string(), problem: error.to_string() })
}
