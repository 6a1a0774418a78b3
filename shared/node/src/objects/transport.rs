//! The HTTP layer below `object_store`: sets timeouts, and adapts requests and responses that `object_store` would
//! mishandle.

use super::list::UnreadableKeys;
use super::reason::{METADATA_PATHS, word_of};
use super::web::GuardedWeb;
use super::{ObjectError, REQUEST_TIMEOUT, xml};
use async_trait::async_trait;
use futures_util::StreamExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::header::{self, HeaderMap, HeaderValue};
use reqwest::{Method, StatusCode, Url};
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The lowest upload rate that is tolerated, in bytes per second. An upload's timeout is computed from this rate,
/// because its progress cannot be observed.
const UPLINK_RATE_MIN: usize = 16 * 1024;
/// The maximum size of a response body that is read into memory. It must hold one page of a listing, which has up to
/// 5,000 keys of 1 KiB.
const BODY_BYTES_MAX: usize = 64 << 20;
/// The number of attempts to connect to a cloud metadata service that has never answered. It is low, because most
/// machines have no metadata service.
const METADATA_ATTEMPTS: usize = 3;
/// Codes of a `400 Bad Request` that AWS's own clients retry.
const TRANSIENT_CODES: [&str; 4] = ["RequestTimeout", "RequestTimeoutException", "PriorRequestNotComplete", "SlowDown"];
/// The headers that make a write conditional.
const CONDITION_HEADERS: [&str; 3] = ["if-match", "if-none-match", "x-goog-if-generation-match"];

/// A request extension that marks a request as the read of an object, and tells the transport which kind of server it
/// goes to.
#[derive(Clone, Debug)]
pub(super) enum ObjectRead {
    /// A read from a web server, at exactly this URL.
    Web(Url),
    /// A read from Google Cloud Storage, which decompresses an object with `Content-Encoding: gzip` unless the request
    /// accepts gzip.
    Google,
}

/// A request extension that marks a request as using features that the store may lack. If the store refuses the
/// request, the error becomes [`ObjectError::Denied`], and the request is not retried.
#[derive(Clone, Debug)]
pub(super) struct TentativeRequest;

/// Creates the HTTP clients of one store.
#[derive(Debug, Default)]
pub(super) struct Connector {
    /// Restricts the IP addresses at which a web server may be contacted.
    pub(super) guard: Option<GuardedWeb>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let timeouts = |options: &ClientOptions| {
            [ClientConfigKey::Timeout, ClientConfigKey::ReadTimeout].map(|key| options.get_config_value(&key))
        };
        let (client, upload_options) = match &self.guard {
            Some(guard) => (guard.connect(options)?, None),
            // Keep the user's timeouts, which were set with a variable such as `AWS_TIMEOUT`.
            None if timeouts(options) != timeouts(&ClientOptions::new()) => {
                (ReqwestConnector::default().connect(options)?, None)
            }
            None => {
                let unlimited = options.clone().with_timeout_disabled();
                let reading = unlimited.clone().with_read_timeout(REQUEST_TIMEOUT);
                (ReqwestConnector::default().connect(&reading)?, Some(unlimited))
            }
        };
        let (uploader, has_answered) = Default::default();
        Ok(HttpClient::new(Transport { client, upload_options, uploader, has_answered }))
    }
}

#[derive(Debug)]
struct Transport {
    client: HttpClient,
    /// The client options for uploads. They have no timeouts, because reqwest's read timeout also runs while the
    /// request body is being sent.
    upload_options: Option<ClientOptions>,
    uploader: OnceLock<Option<HttpClient>>,
    /// Whether the metadata service has ever answered, which shows that it exists.
    has_answered: AtomicBool,
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let listing = request.extensions().get::<UnreadableKeys>().cloned();
        match request.extensions().get::<ObjectRead>().cloned() {
            Some(ObjectRead::Web(url)) => return self.read_web(request, &url).await,
            Some(ObjectRead::Google) => {
                request.headers_mut().insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
            }
            None if METADATA_PATHS.iter().any(|(path, _)| request.uri().path().starts_with(path)) => {
                return self.ask_metadata(request).await;
            }
            None => {}
        }
        let is_conditional_write = request.method() == Method::PUT
            && CONDITION_HEADERS.iter().any(|name| request.headers().contains_key(*name));
        let is_tentative = request.extensions().get::<TentativeRequest>().is_some();
        let (mut head, mut body) = self.send(request).await?.into_parts();
        if is_conditional_write && head.status == StatusCode::NOT_IMPLEMENTED {
            // Use the error kind `Unknown`, so that `object_store` does not retry the request as it would after a
            // server error.
            return Err(HttpError::new(HttpErrorKind::Unknown, ObjectError::NoConditions));
        }
        drop_unreadable_headers(&mut head.headers);
        let region = head.headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        if head.status == StatusCode::MOVED_PERMANENTLY && !head.headers.contains_key(header::LOCATION) {
            // Turn the redirect into an error response with the region in its body, because `object_store` discards the
            // headers of an error and the body of a redirect.
            let region = region.unwrap_or_default();
            body = format!("<Code>PermanentRedirect</Code><Region>{region}</Region>").into();
            head.status = StatusCode::BAD_REQUEST;
        } else if head.status == StatusCode::BAD_REQUEST {
            let mut text = read_text(body).await?;
            if word_of(&text, "Code").is_some_and(|code| TRANSIENT_CODES.contains(&code.as_str())) {
                head.status = StatusCode::REQUEST_TIMEOUT;
            }
            if let Some(region) = region
                && !text.is_empty()
                && xml::text_of(&text, "Region").is_none()
            {
                text.push_str(&format!("<Region>{region}</Region>"));
            }
            body = text.into();
        } else if let Some(unreadable) = listing
            && head.status.is_success()
        {
            // Read the body here, so that a truncated body makes the request fail and be retried.
            body = unreadable.take_from(&read_text(body).await?).into();
        }
        if is_tentative && [StatusCode::BAD_REQUEST, StatusCode::NOT_IMPLEMENTED].contains(&head.status) {
            head.status = StatusCode::FORBIDDEN;
        }
        Ok(HttpResponse::from_parts(head, body))
    }
}

impl Transport {
    /// Sends a request. The timeout of an upload grows with its size.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let seconds = request.body().content_length() / UPLINK_RATE_MIN;
        let connect = || ReqwestConnector::default().connect(self.upload_options.as_ref()?).ok();
        let is_upload = seconds > 0 && request.method() == Method::PUT;
        let uploader = if is_upload { self.uploader.get_or_init(connect).as_ref() } else { None };
        let Some(uploader) = uploader else { return self.client.execute(request).await };
        let upload = async {
            let (head, body) = uploader.execute(request).await?.into_parts();
            Ok(HttpResponse::from_parts(head, read_text(body).await?.into()))
        };
        let sent = tokio::time::timeout(REQUEST_TIMEOUT + Duration::from_secs(seconds as u64), upload).await;
        sent.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }

    async fn ask_metadata(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        for _ in 0..METADATA_ATTEMPTS {
            match self.client.execute(request.clone()).await {
                Err(error) if error.kind() == HttpErrorKind::Connect && !self.has_answered.load(Ordering::Relaxed) => {}
                response => return response.inspect(|_| self.has_answered.store(true, Ordering::Relaxed)),
            }
        }
        // Use the error kind `Unknown`, so that `object_store` does not retry the request.
        Err(HttpError::new(HttpErrorKind::Unknown, io::Error::from(io::ErrorKind::HostUnreachable)))
    }

    /// Reads from a plain web server, and adapts the response for `object_store`, which expects a WebDAV server that
    /// implements HEAD and sends the length of every response.
    async fn read_web(&self, mut request: HttpRequest, url: &Url) -> Result<HttpResponse, HttpError> {
        *request.uri_mut() = url.as_str().parse().map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let mut response = self.client.execute(request.clone()).await?;
        let status = response.status();
        let is_refused = status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS;
        if request.method() == Method::HEAD && (is_refused || status == StatusCode::NOT_IMPLEMENTED) {
            *request.method_mut() = Method::GET;
            response = self.client.execute(request).await?;
        }
        let is_whole = response.status() == StatusCode::OK;
        let headers = response.headers_mut();
        drop_unreadable_headers(headers);
        headers.remove(header::LAST_MODIFIED);
        if *headers.entry(header::CONTENT_LENGTH).or_insert(HeaderValue::from_static("0")) == "0" && is_whole {
            // The length may be unknown, so remove the ETag. The file is then downloaded in one request, until the
            // response body ends.
            headers.remove(header::ETAG);
        }
        Ok(response)
    }
}

/// Removes headers whose values are not ASCII, such as some file names. `object_store` fails on those headers, and none
/// of them is needed.
fn drop_unreadable_headers(headers: &mut HeaderMap) {
    let unreadable = headers.iter().filter(|(_, value)| value.to_str().is_err());
    for name in unreadable.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Reads a whole response body as text. If the body is truncated, returns an error kind that `object_store` retries.
pub(super) async fn read_text(body: HttpResponseBody) -> Result<String, HttpError> {
    let mut chunks = body.bytes_stream();
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await {
        bytes.extend_from_slice(&chunk.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))?);
        if bytes.len() > BODY_BYTES_MAX {
            return Err(HttpError::new(HttpErrorKind::Decode, io::Error::other("the response is too large")));
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
