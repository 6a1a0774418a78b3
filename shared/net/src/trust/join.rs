//! Workers without the cluster's secret: the token with which one joins, and the certificate that it has then.
//!
//! A join token names the authority by its fingerprint, so that the first contact is authenticated in both directions. The
//! worker makes its key itself; the master signs a certificate for its node id and zone, good for the dialing end of a link
//! and for nothing else. What such a worker is never told: the secret, and with it the keys of gossip, the authority's key
//! and the cluster's token.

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

/// The beginning of a join token's text, by which people and scanners for secrets recognise it.
const JOIN_TOKEN_PREFIX: &str = "qpj";
/// Last label of the name in a joined worker's certificate. Names of nodes that hold the secret have no dots.
const JOINED_LABEL: &str = "joined";

/// SHA-256 of an authority's certificate, as `openssl x509 -fingerprint -sha256` prints it, without the colons.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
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

/// Text that is no join token. Says nothing of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a join token from `quipu token join`")]
pub struct JoinTokenError;

/// The right to join as a worker: `qpj.ID.FINGERPRINT.SECRET`.
#[derive(Clone)]
pub struct JoinToken {
    /// Its number at the master.
    pub id: TokenId,
    /// The authority whose masters are to be trusted.
    pub authority: Fingerprint,
    /// 256 random bits as text. The master keeps its digest.
    pub secret: Zeroizing<String>,
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("id", &self.id).finish_non_exhaustive()
    }
}

impl JoinToken {
    /// A new secret for a token. Fails where the operating system gives no random bytes.
    pub fn new_secret() -> Result<Zeroizing<String>, SecretError> {
        random_token("")
    }

    /// The digest of a secret, which the master keeps.
    pub fn digest_of(secret: &str) -> [u8; 32] {
        *blake3::hash(secret.as_bytes()).as_bytes()
    }

    /// The whole token as text.
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{JOIN_TOKEN_PREFIX}.{}.{}.{}", self.id, self.authority, *self.secret))
    }

    /// Reads a token; blanks around it do not matter. Fails where the text is none.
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

/// A worker without the secret, as its certificate has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedWorker {
    pub node_id: NodeId,
    /// Tells this joining from others under the same node id.
    pub number: u64,
    /// The zone from its join token.
    pub zone: String,
}

impl JoinedWorker {
    pub(super) fn dns_name(&self) -> String {
        format!("{}.{}.{JOINED_LABEL}", self.node_id, self.number)
    }

    /// Reads a certificate that was verified; none if it is of a node that holds the secret.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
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

/// A key that has no certificate yet, and the request for one.
pub struct CertificateRequest {
    key: KeyPair,
    /// PKCS #10, DER.
    pub der: Vec<u8>,
}

impl CertificateRequest {
    /// Makes a key pair. Fails where the cryptography fails.
    pub fn new() -> Result<Self, NodeKeyError> {
        let fail = |error: rcgen::Error| NodeKeyError::new("a certificate request", error);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(fail)?;
        // The master decides about every name.
        let der = CertificateParams::default().serialize_request(&key).map_err(fail)?.der().to_vec();
        Ok(Self { key, der })
    }

    /// With the certificate that the master has signed, and the authorities that it named. Fails where that is not the
    /// certificate of a joined worker.
    pub fn granted(self, certificate: Vec<u8>, authorities: Vec<Vec<u8>>) -> Result<WorkerCredentials, TrustError> {
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.key.serialize_der()));
        let authorities = authorities.into_iter().map(CertificateDer::from).collect();
        WorkerCredentials::new(key, CertificateDer::from(certificate), authorities)
    }
}

/// The credentials of a worker without the secret.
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
        let worker = JoinedWorker::of(&certificate).ok_or_else(|| fail("it names no joined worker"))?;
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

    /// Reads what [`Self::to_pem`] gives; `path` is for messages. Fails where it is something else.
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

    /// Key, certificate and authorities, for a file that nobody else can read.
    pub fn to_pem(&self) -> Zeroizing<String> {
        // Reserved in full, so that growing leaves no copy of the key behind.
        let certificates = || std::iter::once(&self.certificate).chain(&self.authorities);
        let bytes = self.key.secret_der().len() + certificates().map(|certificate| certificate.len()).sum::<usize>();
        let mut text = Zeroizing::new(String::with_capacity(2 * bytes + 128 * (2 + self.authorities.len())));
        push_pem("PRIVATE KEY", self.key.secret_der(), &mut text);
        certificates().for_each(|certificate| push_pem("CERTIFICATE", certificate, &mut text));
        text
    }

    /// Keeps them for the next start. Fails where the file can't be written.
    pub fn write(&self, path: &Path) -> Result<(), SecretError> {
        write_guarded(path, self.to_pem().as_bytes())
    }

    /// The subject of the certificate.
    pub fn worker(&self) -> &JoinedWorker {
        &self.worker
    }

    /// When it was signed.
    pub fn made_at(&self) -> SystemTime {
        self.made_at
    }

    /// From when on no master takes it.
    pub fn expires_at(&self) -> SystemTime {
        self.expires_at
    }

    /// Whether half of its life is over, or the clock is far behind that of the master which signed it.
    pub fn is_due(&self, now: SystemTime) -> bool {
        let life = self.expires_at.duration_since(self.made_at).unwrap_or_default();
        now.duration_since(self.made_at).map_or_else(|early| early.duration() > life / 4, |age| age >= life / 2)
    }
}

/// One block of a PEM text (RFC 7468).
fn push_pem(label: &str, der: &[u8], text: &mut String) {
    let body = Zeroizing::new(STANDARD.encode(der));
    text.extend(["-----BEGIN ", label, "-----\n"]);
    for line in body.as_bytes().chunks(64) {
        text.extend(line.iter().map(|&byte| char::from(byte)));
        text.push('\n');
    }
    text.extend(["-----END ", label, "-----\n"]);
}
