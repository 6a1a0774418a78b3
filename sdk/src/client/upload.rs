//! Sends the body of an upload.

use super::{HttpClient, RequestFailure, answered, compression, read_answer, traced};
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use quipu_api::service::{Code, ServiceError, Upload};
use quipu_node::config::parse_ip;
use reqwest::header::CONTENT_ENCODING;
use reqwest::{Body, Method};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The first protocol version whose masters decompress uploads.
const DECODING_PROTOCOL_MIN: u32 = 17;

impl HttpClient {
    /// Returns whether the master is on another machine and can decompress uploads.
    pub(super) async fn is_worth_compressing(&self) -> Result<bool, ServiceError> {
        let is_loopback = |host: &str| host == "localhost" || parse_ip(host).is_some_and(|ip| ip.is_loopback());
        let is_local = self.base().host_str().is_some_and(is_loopback);
        Ok(!is_local && self.version().await?.protocol >= DECODING_PROTOCOL_MIN)
    }

    pub(super) async fn put_upload(
        &self,
        path: &str,
        chunks: BoxStream<'static, std::io::Result<Bytes>>,
        compresses: bool,
    ) -> Result<Upload, ServiceError> {
        let source = Arc::new((AtomicU64::new(0), OnceLock::new()));
        let (bytes_read, read_error) = &*Arc::clone(&source);
        let chunks = chunks.inspect(move |chunk| match chunk {
            Ok(chunk) => _ = source.0.fetch_add(chunk.len() as u64, Ordering::Relaxed),
            Err(error) => _ = source.1.set(error.to_string()),
        });
        let request = self.request(Method::PUT, path);
        let request = if compresses {
            request.header(CONTENT_ENCODING, "zstd").body(Body::wrap_stream(compression::compressed(chunks.boxed())))
        } else {
            request.body(Body::wrap_stream(chunks))
        };
        let sent = traced::send(request, self.trace).await;
        if let Some(error) = read_error.get() {
            return Err(ServiceError::new(Code::UploadSource, format!("read what is to be uploaded: {error}")));
        }
        self.reached.fetch_or(sent.is_ok(), Ordering::Relaxed);
        let response = sent.map_err(|error| RequestFailure::from_reqwest(self.base(), &error).error)?;
        let body = read_answer(self.base(), answered(self.base(), response).await?).await?;
        let upload: Upload = serde_json::from_slice(&body).map_err(|error| {
            ServiceError::new(Code::BadAnswer, format!("read the answer of {}: {error}", self.base()))
        })?;
        if compresses && upload.bytes != bytes_read.load(Ordering::Relaxed) {
            let message =
                "the upload was not decompressed; upgrade all masters, and let proxies pass Content-Encoding on";
            return Err(ServiceError::new(Code::UploadBroken, message));
        }
        Ok(upload)
    }
}
