//! Uploads to S3 with an unsigned payload: the signature covers a CRC of the body instead of its SHA-256, because
//! SHA-256 can cost as much CPU time as computing the file. A CRC detects damage but not tampering, so these uploads
//! need a connection that prevents tampering.

use super::{endpoint, is_set, is_true};
use crate::objects::ObjectError;
use crate::objects::transport::TentativeRequest;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{ObjectStore, PutOptions, PutPayload};
use reqwest::Url;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The minimum body size for an unsigned upload. For smaller bodies, the saving does not justify building a second
/// client.
const BODY_BYTES_MIN: usize = 256 * 1024;

/// An additional S3 client for a bucket, which sends unsigned payloads. It is built at the first large upload.
pub(crate) struct UnsignedUploads {
    builder: AmazonS3Builder,
    store: OnceLock<Option<AmazonS3>>,
    is_refused: AtomicBool,
}

impl UnsignedUploads {
    /// Creates the unsigned uploader from the bucket's regular client and its builder. Returns `None` if the connection
    /// uses neither TLS nor loopback, or if the user has configured payload signing or checksums.
    pub(crate) fn new(builder: AmazonS3Builder, signed: &AmazonS3) -> Option<Self> {
        let has_choice = is_set("AWS_UNSIGNED_PAYLOAD") || is_set("AWS_CHECKSUM_ALGORITHM");
        if has_choice || is_true("AWS_SKIP_SIGNATURE") || !endpoint(&builder).is_none_or(|url| is_protected(&url)) {
            return None;
        }
        let builder = builder
            .with_credentials(Arc::clone(signed.credentials()))
            .with_unsigned_payload(true)
            .with_checksum_algorithm(Checksum::CRC64NVME);
        Some(Self { builder, store: OnceLock::new(), is_refused: AtomicBool::new(false) })
    }

    /// Returns whether a body of `bytes` bytes should be sent unsigned.
    pub(crate) fn takes(&self, bytes: usize) -> bool {
        bytes >= BODY_BYTES_MIN && !self.is_refused.load(Ordering::Relaxed)
    }

    /// Returns whether no unsigned body has been sent yet.
    pub(crate) fn is_untried(&self) -> bool {
        self.store.get().is_none()
    }

    /// Uploads an unsigned body. If the store refuses it and accepts the `signed` request, later bodies are signed:
    /// a bucket's policy may require that, and some stores do not support the CRC checksum.
    pub(crate) async fn put(
        &self,
        key: &Path,
        body: PutPayload,
        signed: impl Future<Output = Result<(), ObjectError>>,
    ) -> Result<(), ObjectError> {
        let Some(store) = self.store.get_or_init(|| self.builder.clone().build().ok()) else { return signed.await };
        let mut options = PutOptions::default();
        options.extensions.insert(TentativeRequest);
        match store.put_opts(key, body, options).await.map(drop).map_err(ObjectError::from) {
            Err(ObjectError::Denied(_)) => signed.await.inspect(|()| self.is_refused.store(true, Ordering::Relaxed)),
            written => written,
        }
    }
}

/// Returns whether requests to an endpoint use TLS or stay on this machine.
fn is_protected(endpoint: &str) -> bool {
    let is_loopback = |host: &str| {
        host == "localhost"
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    };
    Url::parse(endpoint).is_ok_and(|url| url.scheme() == "https" || url.host_str().is_some_and(is_loopback))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_or_loopback_endpoint_counts_as_protected() {
        for url in ["https://s3.example.com", "http://127.0.0.1:9000", "http://[::1]:9000", "http://localhost"] {
            assert!(is_protected(url), "{url}");
        }
    }

    #[test]
    fn remote_endpoint_without_tls_is_classified_as_insecure() {
        for url in ["http://minio:9000", "http://192.0.2.1", "http://localhost.example.com", "localhost:9000"] {
            assert!(!is_protected(url), "{url}");
        }
    }
}
