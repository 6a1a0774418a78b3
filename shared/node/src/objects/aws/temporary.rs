//! Fetches temporary AWS credentials, and renews them before they expire.
//!
//! No error message quotes the output of a process or the body of a response, which may contain secrets.

use super::super::reason::word_of;
use super::super::transport::{Connector, read_text};
use super::super::xml;
use crate::object_error::ObjectError;
use async_trait::async_trait;
use jiff::Timestamp;
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::{HttpConnector, HttpRequest, HttpRequestBody};
use object_store::{ClientOptions, CredentialProvider};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Method, Url};
use serde::Deserialize;
use std::fmt;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::sync::Mutex;

/// Credentials are renewed this many seconds before they expire. Short-lived credentials are renewed after half of
/// their lifetime instead, if that is later.
const RENEWAL_MARGIN_S: i64 = 300;
/// The timeout of a `credential_process`. It is long, because the process may wait for the user to log in.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(300);
const OUTPUT_BYTES_MAX: u64 = 64 * 1024;
/// Pauses before the retries of a request for credentials.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];

/// Where credentials come from.
pub(super) enum Issuer {
    /// The command line of a `credential_process`.
    Process(String),
    /// STS `AssumeRole` with these parameters, signed with the credentials of `source`.
    Role { source: AwsCredentialProvider, endpoint: String, region: String, parameters: Vec<(&'static str, String)> },
    /// The credential endpoint of a container, and its authorization token.
    Container { url: String, token: Option<String> },
}

#[derive(Debug, thiserror::Error)]
enum IssueError {
    #[error("credential_process is not a valid command line")]
    CommandLine,
    #[error("run credential_process: {0}")]
    Run(#[from] std::io::Error),
    #[error("credential_process ended with {0}")]
    Exit(std::process::ExitStatus),
    #[error("credential_process did not end within {} s", PROCESS_TIMEOUT.as_secs())]
    Timeout,
    #[error("{0} did not return AccessKeyId and SecretAccessKey in the format that AWS documents")]
    Format(&'static str),
    #[error("the credentials have expired; renew them")]
    Expired,
    #[error("the endpoint or the token of {0} is invalid")]
    Request(&'static str),
    #[error("{0} is unreachable")]
    Unreachable(&'static str),
    #[error("{0} answered {1}")]
    Refused(&'static str, String),
    #[error(transparent)]
    Store(#[from] ObjectError),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Issued {
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "Token")]
    session_token: Option<String>,
    expiration: Option<String>,
}

/// Builds an AWS credential. Returns `None` if the key id or the token is not a valid HTTP header value.
pub(super) fn credential(key_id: &str, secret_key: &str, token: Option<&str>) -> Option<AwsCredential> {
    let token = token.filter(|token| !token.is_empty());
    let is_valid = [key_id, token.unwrap_or_default()].iter().all(|part| HeaderValue::from_str(part).is_ok());
    is_valid.then(|| AwsCredential {
        key_id: key_id.into(),
        secret_key: secret_key.into(),
        token: token.map(Into::into),
    })
}

pub(super) struct TemporaryCredentials {
    /// The AWS profile or environment variable that configured the issuer, for error messages.
    origin: String,
    issuer: Issuer,
    /// The cached credential, with the Unix time in seconds at which it is renewed.
    current: Mutex<Option<(Arc<AwsCredential>, i64)>>,
}

impl fmt::Debug for TemporaryCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TemporaryCredentials").field("origin", &self.origin).finish_non_exhaustive()
    }
}

impl TemporaryCredentials {
    pub(super) fn provider(origin: String, issuer: Issuer) -> AwsCredentialProvider {
        Arc::new(Self { origin, issuer, current: Mutex::default() })
    }

    async fn fetch(&self) -> Result<(Arc<AwsCredential>, i64), IssueError> {
        let (name, issued) = match &self.issuer {
            Issuer::Process(line) => {
                let output = tokio::time::timeout(PROCESS_TIMEOUT, run(line)).await.map_err(|_| IssueError::Timeout)?;
                ("credential_process", serde_json::from_slice(&output?).ok())
            }
            Issuer::Role { source, endpoint, region, parameters } => {
                ("STS", assume_role(source, endpoint, region, parameters).await?)
            }
            Issuer::Container { url, token } => {
                const NAME: &str = "the credential service";
                let mut request = HttpRequest::new(HttpRequestBody::empty());
                *request.uri_mut() = valid_url(url, NAME)?.as_str().parse().map_err(|_| IssueError::Request(NAME))?;
                if let Some(token) = token {
                    request.headers_mut().insert(AUTHORIZATION, token.parse().map_err(|_| IssueError::Request(NAME))?);
                }
                (NAME, serde_json::from_str(&send(request, NAME).await?).ok())
            }
        };
        let issued: Issued = issued.ok_or(IssueError::Format(name))?;
        let now = Timestamp::now().as_second();
        let renewal = match &issued.expiration {
            None => i64::MAX,
            Some(text) => {
                let end = text.parse::<Timestamp>().map_err(|_| IssueError::Format(name))?.as_second();
                if end <= now {
                    return Err(IssueError::Expired);
                }
                end - RENEWAL_MARGIN_S.min((end - now) / 2)
            }
        };
        let credential = credential(&issued.access_key_id, &issued.secret_access_key, issued.session_token.as_deref());
        Ok((Arc::new(credential.ok_or(IssueError::Format(name))?), renewal))
    }
}

#[async_trait]
impl CredentialProvider for TemporaryCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut current = self.current.lock().await;
        if let Some((credential, renewal)) = &*current
            && Timestamp::now().as_second() < *renewal
        {
            return Ok(Arc::clone(credential));
        }
        let fetched = self.fetch().await.map_err(|error| {
            let error = match error {
                IssueError::Store(error) => error,
                IssueError::Unreachable(_) => ObjectError::Unavailable(format!("{}: {error}", self.origin)),
                error => ObjectError::NoCredentials(format!("{}: {error}", self.origin)),
            };
            object_store::Error::Generic { store: "S3", source: Box::new(error) }
        })?;
        Ok(Arc::clone(&current.insert(fetched).0))
    }
}

/// Runs a command without a shell, and returns its standard output.
async fn run(line: &str) -> Result<Vec<u8>, IssueError> {
    let words = shlex::split(line).unwrap_or_default();
    let (program, arguments) = words.split_first().ok_or(IssueError::CommandLine)?;
    let mut command = Command::new(program);
    // Do not pass on standard input, which may carry the input table.
    let mut child = command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await?;
    }
    let status = child.wait().await?;
    if status.success() { Ok(output) } else { Err(IssueError::Exit(status)) }
}

fn valid_url(text: &str, service: &'static str) -> Result<Url, IssueError> {
    Url::parse(text).ok().filter(|url| url.scheme().starts_with("http")).ok_or(IssueError::Request(service))
}

async fn assume_role(
    source: &AwsCredentialProvider,
    endpoint: &str,
    region: &str,
    parameters: &[(&str, String)],
) -> Result<Option<Issued>, IssueError> {
    let url = valid_url(endpoint, "STS")?;
    let mut form = url.clone();
    form.query_pairs_mut().extend_pairs([("Action", "AssumeRole"), ("Version", "2011-06-15")]).extend_pairs(parameters);
    let mut request = HttpRequest::new(form.query().unwrap_or_default().to_owned().into());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = url.as_str().parse().map_err(|_| IssueError::Request("STS"))?;
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
    let credential = source.get_credential().await.map_err(ObjectError::from)?;
    AwsAuthorizer::new(&credential, "sts", region).try_authorize(&mut request, None).map_err(ObjectError::from)?;
    let body = send(request, "STS").await?;
    let keys = xml::text_of(&body, "AccessKeyId").zip(xml::text_of(&body, "SecretAccessKey"));
    Ok(keys.map(|(access_key_id, secret_access_key)| Issued {
        access_key_id,
        secret_access_key,
        session_token: xml::text_of(&body, "SessionToken"),
        expiration: xml::text_of(&body, "Expiration"),
    }))
}

/// Sends a request for credentials, retrying transient failures, and returns the body of the successful response.
async fn send(request: HttpRequest, service: &'static str) -> Result<String, IssueError> {
    let client =
        Connector::default().connect(&ClientOptions::new().with_allow_http(true)).map_err(ObjectError::from)?;
    for pause in [Duration::ZERO].into_iter().chain(RETRY_PAUSES) {
        tokio::time::sleep(pause).await;
        let Ok(response) = client.execute(request.clone()).await else { continue };
        let status = response.status();
        let Ok(body) = read_text(response.into_body()).await else { continue };
        let reason = word_of(&body, "Code").unwrap_or_else(|| status.to_string());
        if status.is_success() {
            return Ok(body);
        } else if !(status.is_server_error() || status.as_u16() == 429 || reason == "Throttling") {
            return Err(IssueError::Refused(service, reason));
        }
    }
    Err(IssueError::Unreachable(service))
}
