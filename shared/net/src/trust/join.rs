//! The join token and the certificate of a worker without the cluster's secret.
//!
//! A join token contains the fingerprint of the cluster's certificate authority, so that the first connection is
//! mutually authenticated. The worker generates its own key; the master signs a certificate for its node id and zone,
//! valid only for dialing a link. The worker never learns the secret, so it cannot derive the gossip keys, the
//! authority's key or the cluster's token.

use super::authority::NodeKeyError;
use super::identity::TrustError;
use super::secret::{SecretError, random_token, write_guarded};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quipu_spec::ids::{NodeId, TokenId};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use sha2::{Digest, Sha256};
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};
use zeroize::Zeroizing;

/// The prefix of a join token, by which people and secret scanners recognise it.
const JOIN_TOKEN_PREFIX: &str = "qpj";
/// The last DNS label of the name in the certificate of a worker that joined with a token. The names of nodes that hold
/// the secret have no dots, so the two kinds cannot be confused.
const JOINED_LABEL: &str = "joined";

/// SHA-256 of an authority's certificate, as `openssl x509 -fingerprint -sha256` prints it, without the colons.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        Self(Sha256::digest(certificate).into())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Fingerprint {
    type Err = JoinTokenError;

    fn from_str(text: &str) -> Result<Self, JoinTokenError> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| JoinTokenError)?;
        Ok(Self(bytes))
    }
}

/// The error for text that is not a join token. The message does not quote the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a join token from `quipu token join`")]
pub struct JoinTokenError;

/// A token that lets a worker join the cluster. Its text format is `qpj.ID.FINGERPRINT.SECRET`.
#[derive(Clone)]
pub struct JoinToken {
    /// The id under which the master stores the token.
    pub id: TokenId,
    /// The fingerprint of the cluster's certificate authority. The worker trusts only masters that this authority has
    /// certified.
    pub authority: Fingerprint,
    /// The token's secret: 256 random bits as text. The master stores only the digest of the secret.
    pub secret: Zeroizing<String>,
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("id", &self.id).finish_non_exhaustive()
    }
}

impl JoinToken {
    /// Generates a token's secret. Fails if the operating system provides no random bytes.
    pub fn new_secret() -> Result<Zeroizing<String>, SecretError> {
        random_token("")
    }

    /// Returns the digest of a secret, which is what the master stores.
    pub fn digest_of(secret: &str) -> [u8; 32] {
        *blake3::hash(secret.as_bytes()).as_bytes()
    }

    /// Formats the whole token as text.
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{JOIN_TOKEN_PREFIX}.{}.{}.{}", self.id, self.authority, *self.secret))
    }

    /// Parses a token, ignoring surrounding whitespace.
    pub fn parse(text: &str) -> Result<Self, JoinTokenError> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let [JOIN_TOKEN_PREFIX, id, authority, secret] = parts[..] else { return Err(JoinTokenError) };
        let id = id.parse().map(TokenId).map_err(|_| JoinTokenError)?;
        if secret.is_empty() || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(JoinTokenError);
        }
        Ok(Self { id, authority: authority.parse()?, secret: Zeroizing::new(secret.to_owned()) })
    }
}

/// The identity of a worker that joined with a token, as stated in its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedWorker {
    pub node_id: NodeId,
    /// A number that distinguishes this worker from others that joined with the same node id.
    pub number: u64,
    /// The worker's zone, which its join token determined.
    pub zone: String,
}

impl JoinedWorker {
    pub(super) fn dns_name(&self) -> String {
        format!("{}.{}.{JOINED_LABEL}", self.node_id, self.number)
    }

    /// Reads the identity from a verified certificate. Returns `None` for a node that holds the secret.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let names = parsed.subject_alternative_name().ok()??;
        let [GeneralName::DNSName(name)] = names.value.general_names[..] else { return None };
        let mut labels = name.split('.');
        let (Some(node_id), Some(number), Some(JOINED_LABEL), None) =
            (labels.next(), labels.next(), labels.next(), labels.next())
        else {
            return None;
        };
        let zone = parsed.subject().iter_locality().next().map_or(Some(""), |zone| zone.as_str().ok())?;
        Some(Self {
            node_id: NodeId::try_from(node_id.to_owned()).ok()?,
            number: number.parse().ok()?,
            zone: zone.to_owned(),
        })
    }
}

/// A newly generated private key, and the certificate signing request for it.
pub(crate) struct CertificateRequest {
    key: KeyPair,
    /// The certificate signing request, as DER-encoded PKCS #10.
    pub der: Vec<u8>,
}

impl CertificateRequest {
    /// Generates a key pair and its signing request.
    pub(crate) fn new() -> Result<Self, NodeKeyError> {
        let fail = |error: rcgen::Error| NodeKeyError::new("a certificate request", error);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(fail)?;
        // The request contains no subject names, because the master assigns all names in the certificate.
        let der = CertificateParams::default().serialize_request(&key).map_err(fail)?.der().to_vec();
        Ok(Self { key, der })
    }

    /// Combines the key with the signed certificate and the master's authorities. Fails if the certificate does not
    /// name a worker that joined with a token.
    pub(crate) fn granted(
        self,
        certificate: Vec<u8>,
        authorities: Vec<Vec<u8>>,
    ) -> Result<WorkerCredentials, TrustError> {
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.key.serialize_der()));
        let authorities = authorities.into_iter().map(CertificateDer::from).collect();
        WorkerCredentials::new(key, CertificateDer::from(certificate), authorities)
    }
}

/// The credentials of a worker that joined with a token instead of the cluster secret.
pub struct WorkerCredentials {
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) certificate: CertificateDer<'static>,
    pub(super) authorities: Vec<CertificateDer<'static>>,
    worker: JoinedWorker,
    made_at: SystemTime,
    expires_at: SystemTime,
}

impl fmt::Debug for WorkerCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerCredentials").field("worker", &self.worker).finish_non_exhaustive()
    }
}

impl WorkerCredentials {
    fn new(
        key: PrivateKeyDer<'static>,
        certificate: CertificateDer<'static>,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, TrustError> {
        let fail = |problem: &str| TrustError::Tls {
            what: "the certificate of a joined worker".to_owned(),
            problem: problem.to_owned(),
        };
        let worker = JoinedWorker::from_certificate(&certificate).ok_or_else(|| fail("it names no joined worker"))?;
        let (_, parsed) = X509Certificate::from_der(&certificate).map_err(|_| fail("it can't be parsed"))?;
        let at = |time: x509_parser::time::ASN1Time| {
            UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
        };
        let made_at = at(parsed.validity().not_before) + super::authority::VALID_BEFORE;
        let expires_at = at(parsed.validity().not_after);
        if authorities.is_empty() {
            return Err(fail("there is no authority with it"));
        }
        Ok(Self { key, certificate, authorities, worker, made_at, expires_at })
    }

    /// Parses the output of [`Self::to_pem`]. `path` is only for error messages.
    pub fn from_pem(pem: &[u8], path: &Path) -> Result<Self, TrustError> {
        let fail = |problem: String| TrustError::Pem { what: "a worker's certificate", path: path.to_owned(), problem };
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(|error| fail(error.to_string()))?;
        let mut certificates = CertificateDer::pem_slice_iter(pem)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| fail(error.to_string()))?
            .into_iter();
        let certificate = certificates.next().ok_or_else(|| fail("it holds no certificate".to_owned()))?;
        Self::new(key, certificate, certificates.collect())
    }

    /// Returns the key, certificate and authorities as PEM, for a file that only its owner can read.
    pub(crate) fn to_pem(&self) -> Zeroizing<String> {
        // Reserve the full size, so that a reallocation leaves no copy of the key behind.
        let certificates = || std::iter::once(&self.certificate).chain(&self.authorities);
        let bytes = self.key.secret_der().len() + certificates().map(|certificate| certificate.len()).sum::<usize>();
        let mut text = Zeroizing::new(String::with_capacity(2 * bytes + 128 * (2 + self.authorities.len())));
        push_pem("PRIVATE KEY", self.key.secret_der(), &mut text);
        certificates().for_each(|certificate| push_pem("CERTIFICATE", certificate, &mut text));
        text
    }

    /// Writes the credentials to `path`, so that the worker can reuse them after a restart.
    pub fn write(&self, path: &Path) -> Result<(), SecretError> {
        write_guarded(path, self.to_pem().as_bytes())
    }

    /// Returns the subject of the certificate.
    pub fn worker(&self) -> &JoinedWorker {
        &self.worker
    }

    /// Returns when the certificate was signed.
    pub(crate) fn made_at(&self) -> SystemTime {
        self.made_at
    }

    /// Returns when the certificate expires.
    pub fn expires_at(&self) -> SystemTime {
        self.expires_at
    }

    /// Returns whether the certificate should be renewed: half of its lifetime has passed, or `now` is far earlier than
    /// the time at which the master signed it.
    pub fn is_due(&self, now: SystemTime) -> bool {
        let life = self.expires_at.duration_since(self.made_at).unwrap_or_default();
        now.duration_since(self.made_at).map_or_else(|early| early.duration() > life / 4, |age| age >= life / 2)
    }
}

/// Appends one PEM block (RFC 7468).
fn push_pem(label: &str, der: &[u8], text: &mut String) {
    let body = Zeroizing::new(STANDARD.encode(der));
    text.extend(["-----BEGIN ", label, "-----\n"]);
    for line in body.as_bytes().chunks(64) {
        text.extend(line.iter().map(|&byte| char::from(byte)));
        text.push('\n');
    }
    text.extend(["-----END ", label, "-----\n"]);
}
