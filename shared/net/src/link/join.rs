//! How a worker without the cluster's secret gets its certificate, and a new one before that ends.
//!
//! It dials the link's port with an application protocol of its own (ALPN), sends one request and reads one answer:
//!
//! ```text
//!  worker                                                       master
//!     | TLS 1.3; first time: the authority's fingerprint is known    |
//!     |          later: both with certificates                       |
//!     | request: join token (first time), node id, PKCS #10          |
//!     |------------------------------------------------------------->| counts a use, notes the worker: durable
//!     |<-------------------------------------------------------------| certificate and authorities, or why not
//! ```
//! The [`WorkerRegistry`] decides who may join and who still belongs to the cluster; it is asked again for each link.

use super::handshake::HandshakeError;
use crate::backoff::Backoff;
use crate::trust::identity::join_client_config;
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

/// Largest request or answer: a few certificates.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// How long a master may take to answer; it waits for its disk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest delay between two requests to the masters.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
/// The delay between two rounds of join requests.
const RETRY_BACKOFF: Backoff = Backoff::new(RETRY_PAUSE_MIN, Duration::from_secs(5));
/// How often a worker looks whether its certificate is due, or it has no link and should ask whether it still belongs here.
/// One that was revoked hears of it before it wonders why it has no master.
const RENEWAL_CHECK: Duration = Duration::from_secs(2);

/// The workers without the secret, as a master keeps them.
#[async_trait]
pub trait WorkerRegistry: Send + Sync + 'static {
    /// Counts a use of a join token and notes the worker; durable when this returns. The same request again is answered
    /// likewise, and counts once.
    async fn join(&self, application: JoinApplication<'_>) -> Result<JoinedWorker, JoinRefusal>;
    /// Notes that a worker gets another certificate.
    async fn renew(&self, worker: &JoinedWorker) -> Result<(), JoinRefusal>;
    /// Whether a worker belongs to the cluster now.
    fn has(&self, worker: &JoinedWorker) -> bool;
    /// How long certificates are good for.
    fn certificate_life(&self) -> Duration;
}

/// The request of a worker to join.
#[derive(Clone, Copy, Debug)]
pub struct JoinApplication<'a> {
    pub token: TokenId,
    /// Digest of the token's secret.
    pub secret: [u8; 32],
    pub node_id: &'a NodeId,
    /// Digest of the request, whose key only the worker has.
    pub request: [u8; 32],
}

/// Why a worker is not taken.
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
    Trouble(String),
    #[error("the master is a follower, and the leader is at {0}")]
    NotLeader(SocketAddr),
}

impl JoinRefusal {
    /// Whether the same request may be granted later.
    fn is_passing(&self) -> bool {
        matches!(self, Self::Trouble(_) | Self::NotLeader(_))
    }
}

#[derive(Serialize, Deserialize)]
struct JoinRequest {
    /// Number and secret of the join token; none where a certificate is shown.
    token: Option<(TokenId, String)>,
    node_id: NodeId,
    /// PKCS #10, DER.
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
    // Holds a token's secret.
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

/// The master's end. `certified` is whom the worker's certificate names, if it has shown one. `leader` is set at a
/// follower.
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
        // A follower may lack a new token.
        (JoinRefusal::Trouble(_) | JoinRefusal::BadToken, Some(leader)) => JoinRefusal::NotLeader(leader),
        (refusal, _) => refusal,
    });
    let signed = decided.and_then(|worker| {
        let life = registry.certificate_life();
        trust
            .sign_worker(&asked.request, &worker, SystemTime::now(), life)
            .map(|signed| (worker, signed))
            .map_err(|error| JoinRefusal::Trouble(error.to_string()))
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
            // Closed in order, or the answer could be lost with the connection.
            stream.shutdown().await?;
            return Err(HandshakeError::NotJoined(refusal));
        }
    }
    Ok(stream.shutdown().await?)
}

/// Why a worker has no certificate.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The master has decided.
    #[error("the master refuses this worker: {0}")]
    Refused(#[from] JoinRefusal),
    /// No answer, or none that can be trusted.
    #[error("ask {master} for a certificate: {problem}")]
    Unanswered {
        master: String,
        /// The answer or error that came instead.
        problem: String,
    },
    /// A certificate can't be made, or is not what was asked for.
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

/// Asks the masters at these `HOST:PORT`, one after the other, until one decides. Fails where the token is refused.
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

/// Asks one master for a new certificate, with the one that there is.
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

/// Keeps a joined worker's certificate good and in its file. Ends only when the worker does not belong to the cluster any
/// more: the file is removed then, so that the next start joins anew. `is_linked` says whether there is a link, since who is
/// revoked has none.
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
    // A link takes a moment after the start.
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

/// A certificate with a very short life is looked at more often.
fn renewal_check(credentials: &WorkerCredentials) -> Duration {
    let life = credentials.expires_at().duration_since(credentials.made_at()).unwrap_or_default();
    RENEWAL_CHECK.min(life / 8).max(RETRY_PAUSE_MIN)
}
