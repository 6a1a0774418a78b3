//! The exchange of prefaces, which follows the TLS handshake and precedes handing the stream to ractor_cluster.
//!
//! The accepting end sends its preface first: its name, its clock, and its proofs that it knows the cluster's secret.
//! The dialing end then sends its own. Because of this order, a worker that is already linked to the master can close
//! the connection before the master does any work for it.

use super::LINK_VERSION;
use super::config::MasterStatus;
use super::join::JoinRefusal;
use crate::trust::proof::{PROOF_BYTES, Side};
use crate::trust::secret::SECRETS_MAX;
use crate::trust::verify::NODE_NAME_BYTES_MAX;
use crate::trust::{CertificateNames, JoinedWorker, NodeName, NodeTrust, node_name};
use quipu_spec::ids::Role;
use rustls::CertificateError;
use rustls_pki_types::CertificateDer;
use std::io;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use uuid::Uuid;

/// The first bytes of a preface. They let a node tell a foreign protocol from another version of this protocol.
const MAGIC: [u8; 4] = *b"QLNK";
/// The clock skew between peers above which a warning is logged, because gossip drops datagrams that are older than
/// this.
const CLOCK_SKEW_S_MAX: u64 = 60;
/// The TLS exporter label (RFC 8446, section 7.5) for both the proof and the session token, which use different
/// exporter contexts.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-quipu-link";

/// Why a connection did not become a link.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("{0}{hint}", hint = certificate_hint(.0))]
    Io(#[from] io::Error),
    #[error("it took longer than {0:?}")]
    Timeout(std::time::Duration),
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error("the peer does not speak the link's protocol")]
    Foreign,
    #[error("the peer speaks version {0} of the link, this node {LINK_VERSION}: run one version of quipu")]
    Version(u8),
    #[error("the peer's preface is malformed")]
    Malformed,
    #[error("the peer showed no certificate")]
    NoCertificate,
    #[error("the peer calls itself {announced}, but its certificate is for {certified}")]
    WrongName { announced: String, certified: String },
    #[error("{0} has another cluster secret")]
    WrongSecret(String),
    #[error("{0} was revoked")]
    Revoked(quipu_spec::ids::NodeId),
    #[error("a worker that wants to join: {0}")]
    NotJoined(JoinRefusal),
    #[error("{0} is not a {1}")]
    WrongRole(String, Role),
    #[error("this node dialed itself")]
    Oneself,
    #[error("there is a link to {0} already")]
    Duplicate(NodeName),
    #[error("there are {0} peers already")]
    Full(usize),
    #[error("another master has begun to lead meanwhile")]
    LeaderChanged,
}

/// Returns a hint to append to the message of `error` if a certificate was rejected, and otherwise an empty string.
fn certificate_hint(error: &io::Error) -> &'static str {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        // A certificate authority that is derived from the secret is named after its cluster, so an unknown issuer
        // suggests another cluster id.
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            ": the peer has another cluster id, or other authorities"
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::BadSignature)) => {
            ": the peer has the same cluster id and another secret"
        }
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_)) => {
            ": do both nodes have the same cluster id, secret or authorities, and are their clocks right?"
        }
        _ => "",
    }
}

/// Identifies one TLS session; only its two ends know it.
pub(super) type SessionToken = [u8; 16];

/// Values that both ends derive from their TLS session.
pub(super) struct Channel {
    pub(super) proof: [u8; 32],
    pub(super) token: SessionToken,
    pub(super) certified: CertificateNames,
    /// The peer's identity, if its certificate is that of a worker that joined with a token.
    pub(super) joined: Option<JoinedWorker>,
}

impl Channel {
    pub(super) fn from_server(tls: &rustls::ServerConnection) -> Result<Self, HandshakeError> {
        Self::new(tls.peer_certificates(), |proof, token| {
            tls.export_keying_material(proof, EXPORTER_LABEL, Some(b"proof"))?;
            tls.export_keying_material(token, EXPORTER_LABEL, Some(b"session")).map(drop)
        })
    }

    pub(super) fn from_client(tls: &rustls::ClientConnection) -> Result<Self, HandshakeError> {
        Self::new(tls.peer_certificates(), |proof, token| {
            tls.export_keying_material(proof, EXPORTER_LABEL, Some(b"proof"))?;
            tls.export_keying_material(token, EXPORTER_LABEL, Some(b"session")).map(drop)
        })
    }

    fn new(
        certificates: Option<&[CertificateDer<'_>]>,
        export: impl FnOnce(&mut [u8; 32], &mut SessionToken) -> Result<(), rustls::Error>,
    ) -> Result<Self, HandshakeError> {
        let leaf = certificates.and_then(<[_]>::first).ok_or(HandshakeError::NoCertificate)?;
        let (certified, joined) = (CertificateNames::from_certificate(leaf), JoinedWorker::from_certificate(leaf));
        let mut channel = Self { proof: [0; 32], token: [0; 16], certified, joined };
        export(&mut channel.proof, &mut channel.token)?;
        Ok(channel)
    }

    /// Returns the peer's identity, if it is a worker that joined with a token and this node's authority signed its
    /// certificate.
    pub(super) fn joined(&self, trust: &NodeTrust) -> Option<&JoinedWorker> {
        if trust.fingerprint().is_some() { self.joined.as_ref() } else { None }
    }
}

pub(super) async fn write_preface<S: AsyncWrite + Unpin>(
    stream: &mut S,
    side: Side,
    channel: &Channel,
    trust: &NodeTrust,
) -> Result<(), HandshakeError> {
    let name = trust.name().as_str();
    let proofs = trust.proof().make(side, &channel.proof, name);
    let mut bytes = Vec::with_capacity(16 + name.len() + proofs.len() * PROOF_BYTES);
    bytes.extend_from_slice(&MAGIC);
    bytes.push(LINK_VERSION);
    bytes.extend_from_slice(&unix_s().to_be_bytes());
    bytes.push(u8::try_from(name.len()).map_err(|_| HandshakeError::Malformed)?);
    bytes.extend_from_slice(name.as_bytes());
    bytes.push(u8::try_from(proofs.len()).map_err(|_| HandshakeError::Malformed)?);
    proofs.iter().for_each(|proof| bytes.extend_from_slice(proof));
    stream.write_all(&bytes).await?;
    stream.flush().await?;
    Ok(())
}

/// Reads and checks the peer's preface, without reading past its end. `side` is the peer's side of the connection.
pub(super) async fn read_preface<S: AsyncRead + Unpin>(
    stream: &mut S,
    side: Side,
    channel: &Channel,
    trust: &NodeTrust,
) -> Result<NodeName, HandshakeError> {
    let mut magic = [0; MAGIC.len()];
    stream.read_exact(&mut magic).await?;
    if magic != MAGIC {
        return Err(HandshakeError::Foreign);
    }
    let version = stream.read_u8().await?;
    if version != LINK_VERSION {
        return Err(HandshakeError::Version(version));
    }
    let clock_s = stream.read_u64().await?;
    let mut name = [0; NODE_NAME_BYTES_MAX];
    let name = name.get_mut(..stream.read_u8().await?.into()).ok_or(HandshakeError::Malformed)?;
    stream.read_exact(name).await?;
    let mut proofs = [[0; PROOF_BYTES]; SECRETS_MAX];
    let proofs = proofs.get_mut(..stream.read_u8().await?.into()).ok_or(HandshakeError::Malformed)?;
    for proof in &mut *proofs {
        stream.read_exact(proof).await?;
    }

    let name = std::str::from_utf8(name).map_err(|_| HandshakeError::Malformed)?;
    let name = NodeName::parse(name).map_err(|_| HandshakeError::Malformed)?;
    let joined = channel.joined(trust);
    let is_certified = match joined {
        Some(worker) => node_name(Role::Worker, &worker.node_id, name.boot_id()) == name,
        None => trust.accepts_name(&channel.certified, &name),
    };
    if !is_certified {
        let (announced, certified) = (name.to_string(), channel.certified.to_string());
        return Err(HandshakeError::WrongName { announced, certified });
    }
    // If either end lacks the cluster secret, both ends are authenticated by their certificates alone.
    let with_secret = joined.is_none() && trust.holds_secret();
    if with_secret && !trust.proof().check(side, &channel.proof, name.as_str(), proofs) {
        return Err(HandshakeError::WrongSecret(name.to_string()));
    }
    if name == *trust.name() {
        return Err(HandshakeError::Oneself);
    }
    let skew_s = clock_s.abs_diff(unix_s());
    if skew_s > CLOCK_SKEW_S_MAX {
        tracing::warn!(node_name = %name, skew_s, "clock of a peer differs: set both clocks, or gossip will fail");
    }
    Ok(name)
}

/// Sends this master's store and leadership term to a worker, after the preface.
pub(super) async fn write_status<S: AsyncWrite + Unpin>(
    stream: &mut S,
    status: MasterStatus,
) -> Result<(), HandshakeError> {
    stream.write_all(status.store.as_bytes()).await?;
    // The term is sent as `term + 1`, and 0 means that this master is not the leader.
    stream.write_u64(status.leads.map_or(0, |term| term.saturating_add(1))).await?;
    stream.flush().await?;
    Ok(())
}

pub(super) async fn read_status<S: AsyncRead + Unpin>(stream: &mut S) -> Result<MasterStatus, HandshakeError> {
    let mut store = [0; 16];
    stream.read_exact(&mut store).await?;
    Ok(MasterStatus { store: Uuid::from_bytes(store), leads: stream.read_u64().await?.checked_sub(1) })
}

fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
