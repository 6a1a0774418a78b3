//! Certificates with their keys: read from the operator's files or signed by an authority, and replaced while in use.

use super::authority::{Signed, VALID_AFTER};
use super::identity::TrustError;
use super::join::WorkerCredentials;
use super::secret::check_mode;
use parking_lot::RwLock;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_parser::prelude::{FromDer, X509Certificate};

#[derive(Clone, Debug)]
pub enum Pki {
    Derived,
    /// The node uses a certificate that the operator supplies in files. The authority derived from the secret is then
    /// not trusted.
    Own(OwnCertificate),
}

/// The PEM files from `--tls-cert`, `--tls-key` and `--tls-ca`, which are used for the link and for HTTP.
///
/// One DNS name of the certificate must have the node's id as its first label, and the certificate must be valid for
/// server and client use.
#[derive(Clone, Debug)]
pub struct OwnCertificate {
    pub files: CertificateFiles,
    /// The PEM file with the trusted certificate authorities.
    pub authorities: PathBuf,
}

/// The PEM files of a certificate and its key. The files are reread regularly, so overwriting them renews the
/// certificate.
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

pub(super) fn read_certificates(
    what: &'static str,
    path: &PathBuf,
) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let fail = |problem: String| TrustError::Pem { what, path: path.clone(), problem };
    let found: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(|all| all.collect::<Result<_, _>>())
        .map_err(|error| fail(error.to_string()))?;
    if found.is_empty() { Err(fail("it holds no certificate".to_owned())) } else { Ok(found) }
}

/// Returns the earliest expiry time in a certificate chain.
pub(super) fn end_of(chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let ends = chain.iter().filter_map(|certificate| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        u64::try_from(parsed.validity().not_after.timestamp()).ok()
    });
    ends.min().and_then(|seconds| UNIX_EPOCH.checked_add(Duration::from_secs(seconds)))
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
    pub(super) fn new(key: CertifiedKey, made_at: SystemTime) -> Self {
        Self { current: RwLock::new(Current { key: Arc::new(key), made_at }) }
    }

    pub(crate) fn current(&self) -> Arc<CertifiedKey> {
        self.current.read().key.clone()
    }

    /// Returns whether half of the certificate's lifetime has passed, or the clock was set back to before its creation.
    pub(super) fn is_due(&self, now: SystemTime) -> bool {
        let made_at = self.current.read().made_at;
        now.duration_since(made_at).map_or(true, |age| age >= VALID_AFTER / 2)
    }

    pub(super) fn replace(&self, key: CertifiedKey, made_at: SystemTime) {
        *self.current.write() = Current { key: Arc::new(key), made_at };
    }

    /// Rereads the certificate and its key from `files`. Returns whether the certificate changed.
    pub(super) fn reread(
        &self,
        files: &CertificateFiles,
        provider: &CryptoProvider,
        now: SystemTime,
    ) -> Result<bool, TrustError> {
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

pub(super) fn certify_joined(
    credentials: &WorkerCredentials,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, TrustError> {
    certify(Signed { certificate: credentials.certificate.clone(), key: credentials.key.clone_key() }, provider)
}

pub(super) fn add_root(
    roots: &mut RootCertStore,
    certificate: CertificateDer<'static>,
    what: &str,
) -> Result<(), TrustError> {
    roots.add(certificate).map_err(|error| TrustError::Tls { what: what.to_owned(), problem: error.to_string() })
}

pub(super) fn certify(signed: Signed, provider: &CryptoProvider) -> Result<CertifiedKey, TrustError> {
    CertifiedKey::from_der(vec![signed.certificate], signed.key, provider)
        .map_err(|error| TrustError::Tls { what: "a signed certificate".to_owned(), problem: error.to_string() })
}

pub(super) fn certify_own(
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
