//! Issues and renews the certificate of a worker that lacks the cluster's secret.
//!
//! The worker dials the link's port with a separate ALPN protocol, sends one request and reads one response:
//!
//! ```text
//!  worker                                                       master
//!     | TLS 1.3; first time: the authority's fingerprint is known    |
//!     |          later: both with certificates                       |
//!     | request: join token (first time), node id, PKCS #10          |
//!     |------------------------------------------------------------->| counts a use, notes the worker: durable
//!     |<-------------------------------------------------------------| certificate and authorities, or why not
//! ```
//! The [`WorkerRegistry`] decides which workers may join and which are still members. It is consulted again for each
//! link.

use super::handshake::HandshakeError;
use crate::backoff::Backoff;
use crate::trust::tls::join_client_config;
use crate::trust::{CertificateRequest, JoinToken, JoinedWorker, NodeTrust, TrustError, WorkerCredentials};
use async_trait::async_trait;
use quipu_spec::ids::{NodeId, TokenId};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

/// The maximum size of a join request or response, which holds at most a few certificates.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// How long a master may take to answer a join request, including the time to sync its record to disk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest delay between two requests to the masters.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
/// The delay between two rounds of join requests.
const RETRY_BACKOFF: Backoff = Backoff::new(RETRY_PAUSE_MIN, Duration::from_secs(5));
/// The interval at which a worker checks whether its certificate is due for renewal. A worker without a link also
/// checks whether it is still a member. The interval is short, so that a revoked worker learns of its revocation before
/// it reports that the master is missing.
const RENEWAL_CHECK: Duration = Duration::from_secs(2);

/// A master's registry of the workers that joined with a token instead of the cluster secret.
#[async_trait]
pub trait WorkerRegistry: Send + Sync + 'static {
    /// Counts a use of a join token and durably records the worker. Idempotent: a repeated request gets the same
    /// answer, and counts once.
    async fn join(&self, application: JoinApplication<'_>) -> Result<JoinedWorker, JoinRefusal>;
    /// Records the renewal of a worker's certificate.
    async fn renew(&self, worker: &JoinedWorker) -> Result<(), JoinRefusal>;
    /// Returns whether the worker is currently a member of the cluster.
    fn has(&self, worker: &JoinedWorker) -> bool;
    /// Returns the lifetime of the certificates that are issued.
    fn certificate_life(&self) -> Duration;
}

/// The request of a worker to join.
#[derive(Clone, Copy, Debug)]
pub struct JoinApplication<'a> {
    pub token: TokenId,
    /// Digest of the token's secret.
    pub secret: [u8; 32],
    pub node_id: &'a NodeId,
    /// The digest of the certificate signing request. Only the worker has the request's private key.
    pub request: [u8; 32],
}

/// The reason why a worker may not join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JoinRefusal {
    #[error("the join token is unknown, used up, or has expired; `quipu token join` makes another one")]
    BadToken,
    #[error(
        "there is a worker {0} already, which is connected or has joined with another token; choose another --node-id. \
         `quipu node revoke {0}` frees the name, but also revokes the token that it joined with"
    )]
    NodeTaken(NodeId),
    #[error("worker {0} was revoked, or its certificate has expired; it needs a new join token")]
    NotMember(NodeId),
    #[error("there are {0} joined workers already (limits.joined_workers_max)")]
    Full(u32),
    #[error("the master can't answer now: {0}")]
    #[serde(rename = "Trouble")]
    Unavailable(String),
    #[error("the master is a follower, and the leader is at {0}")]
    NotLeader(SocketAddr),
}

impl JoinRefusal {
    /// Whether the same request may be granted later.
    fn is_passing(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::NotLeader(_))
    }
}

#[derive(Serialize, Deserialize)]
struct JoinRequest {
    /// The id and secret of the join token; `None` for a renewal, where the worker presents its current certificate.
    token: Option<(TokenId, String)>,
    node_id: NodeId,
    /// The certificate signing request, as DER-encoded PKCS #10.
    request: Vec<u8>,
}

impl Drop for JoinRequest {
    fn drop(&mut self) {
        if let Some((_, secret)) = &mut self.token {
            zeroize::Zeroize::zeroize(secret);
        }
    }
}

#[derive(Serialize, Deserialize)]
enum JoinAnswer {
    Granted { certificate: Vec<u8>, authorities: Vec<Vec<u8>> },
    Refused(JoinRefusal),
}

async fn read_message<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let len = stream.read_u32().await? as usize;
    if len > MESSAGE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("a message of {len} bytes")));
    }
    // Zero the buffer on drop, because the message may contain a token's secret.
    let mut bytes = Zeroizing::new(vec![0; len]);
    stream.read_exact(&mut bytes).await?;
    postcard::from_bytes(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

async fn write_message(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_stdvec(message).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let bytes = Zeroizing::new(bytes);
    stream.write_u32(bytes.len() as u32).await?;
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Answers a join or renewal request on the master. `certified` is the worker named in the client certificate, if one
/// was presented. `leader` is set on a follower.
pub(super) async fn answer(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    certified: Option<JoinedWorker>,
    trust: &NodeTrust,
    registry: &dyn WorkerRegistry,
    leader: Option<SocketAddr>,
) -> Result<(), HandshakeError> {
    let asked: JoinRequest = read_message(stream).await?;
    let decided = match (&asked.token, certified) {
        (None, Some(worker)) => registry.renew(&worker).await.map(|()| worker),
        (Some((token, secret)), _) => {
            let (secret, request) = (JoinToken::digest_of(secret), *blake3::hash(&asked.request).as_bytes());
            registry.join(JoinApplication { token: *token, secret, node_id: &asked.node_id, request }).await
        }
        (None, None) => Err(JoinRefusal::BadToken),
    };
    let decided = decided.map_err(|refusal| match (refusal, leader) {
        // Redirect the worker to the leader, because this follower may not have replicated a new token yet.
        (JoinRefusal::Unavailable(_) | JoinRefusal::BadToken, Some(leader)) => JoinRefusal::NotLeader(leader),
        (refusal, _) => refusal,
    });
    let signed = decided.and_then(|worker| {
        let life = registry.certificate_life();
        trust
            .sign_worker(&asked.request, &worker, SystemTime::now(), life)
            .map(|signed| (worker, signed))
            .map_err(|error| JoinRefusal::Unavailable(error.to_string()))
    });
    match signed {
        Ok((worker, (certificate, authorities))) => {
            let renewed = asked.token.is_none();
            tracing::info!(node_id = %worker.node_id, zone = worker.zone, renewed, "signed a worker's certificate");
            let authorities = authorities.iter().map(|authority| authority.to_vec()).collect();
            write_message(stream, &JoinAnswer::Granted { certificate: certificate.to_vec(), authorities }).await?;
        }
        Err(refusal) => {
            write_message(stream, &JoinAnswer::Refused(refusal.clone())).await?;
            // Shut down cleanly, or the response could be lost with the connection.
            stream.shutdown().await?;
            return Err(HandshakeError::NotJoined(refusal));
        }
    }
    Ok(stream.shutdown().await?)
}

/// Why a worker has no certificate.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The master refused the request.
    #[error("the master refuses this worker: {0}")]
    Refused(#[from] JoinRefusal),
    /// The master did not respond, or its response could not be trusted.
    #[error("ask {master} for a certificate: {problem}")]
    Unanswered {
        master: String,
        /// The error that prevented a trusted response.
        problem: String,
    },
    /// The certificate can't be created, or does not match the request.
    #[error(transparent)]
    Trust(#[from] TrustError),
}

/// Sends one request to one master.
async fn ask(address: SocketAddr, tls: Arc<ClientConfig>, request: &JoinRequest) -> Result<JoinAnswer, JoinError> {
    let exchange = async {
        let stream = TcpStream::connect(address).await?;
        let mut stream = TlsConnector::from(tls).connect(ServerName::IpAddress(address.ip().into()), stream).await?;
        write_message(&mut stream, request).await?;
        read_message(&mut stream).await
    };
    let answered = tokio::time::timeout(ANSWER_TIMEOUT, exchange).await;
    let answered = answered.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    answered.map_err(|error| JoinError::Unanswered { master: address.to_string(), problem: error.to_string() })
}

/// Sends a request to a master, and to the leader if that master names one.
async fn ask_leader(
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    request: &JoinRequest,
) -> Result<JoinAnswer, JoinError> {
    match ask(address, Arc::clone(&tls), request).await? {
        JoinAnswer::Refused(JoinRefusal::NotLeader(leader)) => ask(leader, tls, request).await,
        answer => Ok(answer),
    }
}

/// Requests a certificate from each master (`HOST:PORT`) in turn, retrying until a master grants or refuses it. Fails
/// on a permanent refusal.
pub async fn join(masters: &[String], token: &JoinToken, node_id: &NodeId) -> Result<WorkerCredentials, JoinError> {
    let tls = join_client_config(token.authority)?;
    let made = CertificateRequest::new().map_err(TrustError::from)?;
    let secret = token.secret.as_str().to_owned();
    let request = JoinRequest { token: Some((token.id, secret)), node_id: node_id.clone(), request: made.der.clone() };
    let mut retries = 0_u32;
    let mut last_problem = String::new();
    loop {
        for master in masters {
            let addresses = match lookup_host(master).await {
                Ok(addresses) => addresses.collect(),
                Err(error) => {
                    tracing::warn!(master, %error, "resolve the name of a master");
                    Vec::new()
                }
            };
            for address in addresses {
                let problem = match ask_leader(address, tls.clone(), &request).await {
                    Ok(JoinAnswer::Granted { certificate, authorities }) => {
                        return Ok(made.granted(certificate, authorities)?);
                    }
                    Ok(JoinAnswer::Refused(refusal)) if !refusal.is_passing() => return Err(refusal.into()),
                    Ok(JoinAnswer::Refused(refusal)) => refusal.to_string(),
                    Err(error) => error.to_string(),
                };
                if problem != last_problem {
                    tracing::warn!(%address, error = problem, "not joined yet, trying again");
                    last_problem = problem;
                }
            }
        }
        tokio::time::sleep(RETRY_BACKOFF.delay(retries)).await;
        retries = retries.saturating_add(1);
    }
}

/// Requests a new certificate from one master, authenticating with the worker's current certificate.
pub(super) async fn renew(
    address: SocketAddr,
    trust: &NodeTrust,
    node_id: &NodeId,
) -> Result<WorkerCredentials, JoinError> {
    let made = CertificateRequest::new().map_err(TrustError::from)?;
    let request = JoinRequest { token: None, node_id: node_id.clone(), request: made.der.clone() };
    match ask_leader(address, trust.renew_client_config()?, &request).await? {
        JoinAnswer::Granted { certificate, authorities } => Ok(made.granted(certificate, authorities)?),
        JoinAnswer::Refused(refusal) => Err(refusal.into()),
    }
}

/// Keeps renewing the certificate of a worker that joined with a token, and saves each new certificate to `file`.
/// Returns only when the worker is no longer a member, after removing the file so that the worker joins again at its
/// next start. `is_linked` returns whether the worker is connected to a master, which a revoked worker never is.
pub async fn keep_joined(
    trust: Arc<NodeTrust>,
    credentials: WorkerCredentials,
    file: &Path,
    masters: watch::Receiver<BTreeSet<SocketAddr>>,
    is_linked: impl Fn() -> bool,
) -> JoinRefusal {
    let refusal = keep_renewed(&trust, credentials, file, &masters, is_linked).await;
    if let Err(error) = std::fs::remove_file(file) {
        tracing::warn!(path = %file.display(), %error, "remove an invalid certificate");
    }
    refusal
}

async fn keep_renewed(
    trust: &NodeTrust,
    mut credentials: WorkerCredentials,
    file: &Path,
    masters: &watch::Receiver<BTreeSet<SocketAddr>>,
    is_linked: impl Fn() -> bool,
) -> JoinRefusal {
    let node_id = credentials.worker().node_id.clone();
    // Assume at first that the worker is linked, because connecting takes a moment after startup.
    let mut was_linked = true;
    loop {
        tokio::time::sleep(renewal_check(&credentials)).await;
        if SystemTime::now() >= credentials.expires_at() {
            return JoinRefusal::NotMember(node_id);
        }
        let is_linked = is_linked();
        let is_due = credentials.is_due(SystemTime::now()) || !(is_linked || was_linked);
        was_linked = is_linked;
        if !is_due {
            continue;
        }
        let addresses = masters.borrow().clone();
        for address in addresses {
            let renewed = renew(address, trust, &node_id).await.and_then(|renewed| {
                trust.replace_joined(&renewed)?;
                Ok(renewed)
            });
            match renewed {
                Ok(renewed) => {
                    tracing::info!(%address, "renewed the certificate");
                    if let Err(error) = renewed.write(file) {
                        tracing::warn!(path = %file.display(), %error, "keep the certificate for the next start");
                    }
                    credentials = renewed;
                    break;
                }
                Err(JoinError::Refused(refusal)) if !refusal.is_passing() => return refusal,
                Err(error) => tracing::debug!(%error, "certificate not renewed"),
            }
        }
    }
}

/// Returns the interval between renewal checks, which is shorter for a very short-lived certificate.
fn renewal_check(credentials: &WorkerCredentials) -> Duration {
    let life = credentials.expires_at().duration_since(credentials.made_at()).unwrap_or_default();
    RENEWAL_CHECK.min(life / 8).max(RETRY_PAUSE_MIN)
}
