//! The certificate authority that is derived from the cluster secret. Every node with the secret derives the same
//! certificate, byte for byte.

use super::join::JoinedWorker;
use super::secret::{ClusterSecret, INFO_CA};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, SanType, SerialNumber, SigningKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};
use zeroize::Zeroizing;

/// The bytes before an Ed25519 seed in its PKCS#8 version 1 encoding (RFC 8410, section 7).
const PKCS8_ED25519_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
/// Serial number of every derived authority: it must not vary between nodes.
const CA_SERIAL: u8 = 1;
/// A certificate is valid from this long before its creation, for peers whose clocks are behind.
pub(super) const VALID_BEFORE: Duration = Duration::from_secs(60 * 60);
/// A certificate is valid for this long after its creation.
pub(super) const VALID_AFTER: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// An error in creating a key or certificate. It names what could not be created.
#[derive(Debug, thiserror::Error)]
#[error("make {what}: {problem}")]
pub struct NodeKeyError {
    what: &'static str,
    problem: String,
}

impl NodeKeyError {
    pub(crate) fn new(what: &'static str, problem: impl fmt::Display) -> Self {
        Self { what, problem: problem.to_string() }
    }
}

/// A certificate authority derived from one secret.
pub struct Authority {
    key: KeyPair,
    params: CertificateParams,
    certificate: Certificate,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority")
    }
}

#[derive(Debug)]
pub struct Signed {
    pub certificate: CertificateDer<'static>,
    pub key: PrivateKeyDer<'static>,
}

impl Authority {
    /// Derives one certificate authority from each secret. The first authority signs certificates, and all are trusted.
    pub fn derive_all(secret: &ClusterSecret, cluster_id: &str) -> Result<Vec<Self>, NodeKeyError> {
        secret.derive_all(cluster_id, INFO_CA).into_iter().map(|seed| Self::from_seed(seed, cluster_id)).collect()
    }

    pub fn from_seed(seed: [u8; 32], cluster_id: &str) -> Result<Self, NodeKeyError> {
        let fail = |error: rcgen::Error| NodeKeyError::new("the cluster's certificate authority", error);
        let seed = Zeroizing::new(seed);
        let mut pkcs8 = Zeroizing::new(PKCS8_ED25519_PREFIX.to_vec());
        pkcs8.extend_from_slice(&*seed);
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8.as_slice()), &PKCS_ED25519)
            .map_err(fail)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = name(cluster_id);
        params.serial_number = Some(SerialNumber::from_slice(&[CA_SERIAL]));
        // The dates are fixed, so that all nodes derive an identical certificate, which stays valid for as long as the
        // secret is used.
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(2200, 1, 1);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(fail)?;
        Ok(Self { key, params, certificate })
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        self.certificate.der()
    }

    pub fn pem(&self) -> String {
        self.certificate.pem()
    }

    /// Signs arbitrary bytes with the authority's key. The bytes must not look like a certificate, which begins with
    /// 0x30.
    pub fn sign_bytes(&self, bytes: &[u8]) -> Result<Vec<u8>, NodeKeyError> {
        self.key.sign(bytes).map_err(|error| NodeKeyError::new("a signature", error))
    }

    /// Issues a node's link certificate, valid for both server and client use.
    pub(crate) fn sign_node(&self, node_name: &str, now: SystemTime) -> Result<Signed, NodeKeyError> {
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(node_name, &[node_name.to_owned()], usages, now)
    }

    /// Issues a certificate for a worker's signing request (PKCS #10, DER). The certificate is valid only for dialing a
    /// master. Only the public key is taken from the request.
    pub(crate) fn sign_worker(
        &self,
        request: &[u8],
        worker: &JoinedWorker,
        now: SystemTime,
        life: Duration,
    ) -> Result<CertificateDer<'static>, NodeKeyError> {
        let fail = |error: rcgen::Error| NodeKeyError::new("a worker's certificate", error);
        let request = CertificateSigningRequestParams::from_der(&request.into()).map_err(fail)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = name(worker.node_id.as_str());
        params.distinguished_name.push(DnType::LocalityName, worker.zone.as_str());
        let dns_name = worker.dns_name().try_into().map_err(fail)?;
        params.subject_alt_names.push(SanType::DnsName(dns_name));
        params.not_before = (now - VALID_BEFORE).into();
        params.not_after = (now + life).into();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_params(&self.params, &self.key);
        Ok(params.signed_by(&request.public_key, &issuer).map_err(fail)?.der().clone())
    }

    /// Issues a certificate for an HTTP server with these host names and addresses.
    pub fn sign_http(&self, hosts: &[String], now: SystemTime) -> Result<Signed, NodeKeyError> {
        self.sign("quipu", hosts, vec![ExtendedKeyUsagePurpose::ServerAuth], now)
    }

    fn sign(
        &self,
        common_name: &str,
        hosts: &[String],
        usages: Vec<ExtendedKeyUsagePurpose>,
        now: SystemTime,
    ) -> Result<Signed, NodeKeyError> {
        let fail = |error: rcgen::Error| NodeKeyError::new("a certificate", error);
        // Generate a P-256 key, because every TLS client supports that curve.
        let key = KeyPair::generate().map_err(fail)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = name(common_name);
        for host in hosts {
            params.subject_alt_names.push(match host.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.as_str().try_into().map_err(fail)?),
            });
        }
        params.not_before = (now - VALID_BEFORE).into();
        params.not_after = (now + VALID_AFTER).into();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_params(&self.params, &self.key);
        let certificate = params.signed_by(&key, &issuer).map_err(fail)?;
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        Ok(Signed { certificate: certificate.der().clone(), key })
    }
}

fn name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}
