//! The identity of a node: its certificates, the authorities that it trusts, and renewal.

use super::authority::{Authority, NodeKeyError};
use super::certificates::{
    CertificateFiles, CertifiedIdentity, OwnCertificate, Pki, add_root, certify, certify_joined, certify_own, end_of,
    read_certificates,
};
use super::crypto_provider;
use super::join::{Fingerprint, JoinedWorker, WorkerCredentials};
use super::proof::SecretProof;
use super::secret::ClusterSecret;
use super::verify::{CertificateNames, NodeName, node_name};
use parking_lot::Mutex;
use quipu_spec::ids::Role;
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls_pki_types::CertificateDer;
use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use uuid::Uuid;

/// Interval between renewal checks. It is far shorter than a certificate's lifetime, so one failed check does no harm.
const RENEWAL_CHECK: Duration = Duration::from_secs(60 * 60);
/// The interval at which the wall clock is polled to see whether the next renewal check is due.
const CLOCK_CHECK: Duration = Duration::from_secs(10);
/// Daily warnings begin this many days before an operator-supplied certificate expires.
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

/// The remaining lifetime of a certificate that this node presents.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CertificateLife {
    /// The use of the certificate: `link` or `http`.
    pub certificate: &'static str,
    /// Whether the operator supplies the certificate, and so must renew it.
    pub is_own: bool,
    /// Days until expiry; negative once expired.
    pub days_left: f64,
}

/// Everything that a node needs for mutual authentication: its certificates, the cluster's certificate authorities, and
/// the keys that prove that it knows the secret.
pub struct NodeTrust {
    name: NodeName,
    pub(super) source: CertificateSource,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) provider: Arc<CryptoProvider>,
    proof: SecretProof,
    pub(super) link: Arc<CertifiedIdentity>,
    pub(super) http: Mutex<Vec<(HttpSource, Arc<CertifiedIdentity>)>>,
}

pub(super) enum HttpSource {
    Signed(Vec<String>),
    Files(CertificateFiles),
}

pub(super) enum CertificateSource {
    Derived {
        /// The signing authority. Its certificate is sent along with the link certificate to a joining worker, which
        /// knows only the authority's fingerprint.
        authority: Box<Authority>,
        /// The certificates of the derived authorities, one for each cluster secret.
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
            // This case cannot occur, because only `for_joined_worker` creates `CertificateSource::Master`.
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

    /// Creates the `NodeTrust` of a worker that joined with a token instead of the secret. The node id is taken from
    /// the worker's certificate.
    pub fn for_joined_worker(credentials: &WorkerCredentials, boot_id: Uuid) -> Result<Self, TrustError> {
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

    /// Returns the fingerprint by which workers with a join token identify this cluster, or `None` if this node has no
    /// derived authority.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        match &self.source {
            CertificateSource::Derived { authority, .. } => {
                Some(Fingerprint::from_certificate(authority.certificate()))
            }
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

    /// Signs the certificate request of a worker that was admitted to the cluster. Returns the worker's certificate,
    /// and the authorities that the worker must trust.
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

    /// Checks that the node's certificate matches the node's name, so that a wrong operator-supplied certificate is
    /// reported at startup rather than at the first refused connection.
    fn check_own_name(&self) -> Result<(), TrustError> {
        let current = self.link.current();
        let names = current.cert.first().map_or_else(
            || CertificateNames::from_certificate(&CertificateDer::from(&[][..])),
            CertificateNames::from_certificate,
        );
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

    /// Returns a copy of this identity that announces `name`, although the certificate does not cover that name.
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

    /// Returns whether a peer whose certificate contains `names` may identify itself as `announced`.
    pub(crate) fn accepts_name(&self, names: &CertificateNames, announced: &NodeName) -> bool {
        match self.source {
            CertificateSource::Derived { .. } => names.is_exactly(announced),
            CertificateSource::Own(_) => names.begins_with(announced),
            // A joined worker trusts the name, because only a node with the cluster secret can sign a certificate for a
            // master's name.
            CertificateSource::Master => names.is_exactly(announced) && announced.role() == Role::Master,
        }
    }

    /// Warns about certificates that expire soon, and checks hourly whether one is due for renewal. Never returns. The
    /// node must spawn this after creating all its certificates.
    pub async fn keep_renewed(self: Arc<Self>) {
        let mut warned = HashMap::new();
        loop {
            for CertificateLife { certificate, days_left, .. } in self.ends_soon(SystemTime::now()) {
                let days_left = days_left.floor();
                if warned.insert(certificate, days_left) != Some(days_left) {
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

    /// Returns the operator-supplied certificates that expire within [`WARNING_DAYS`].
    fn ends_soon(&self, now: SystemTime) -> Vec<CertificateLife> {
        let mut lives = self.lives(now);
        lives.retain(|life| life.is_own && life.days_left < WARNING_DAYS);
        lives
    }

    /// Replaces derived certificates that are past half their lifetime, and rereads operator-supplied certificates.
    /// Returns whether any certificate changed. If renewing one certificate fails, its old version stays in use, and
    /// the other certificates are still renewed.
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

/// Waits until [`RENEWAL_CHECK`] has passed on either the monotonic clock or the wall clock. The wall clock is checked
/// because certificates may expire while the host is suspended or when its clock is set, and the monotonic clock shows
/// neither.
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
