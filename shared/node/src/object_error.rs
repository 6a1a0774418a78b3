//! Errors of object stores.

/// Why a store did not do what was asked.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("the URL {0}")]
    BadUrl(&'static str),
    #[error("{url} is not under any allowed prefix ({key})")]
    NotAllowed { url: String, key: &'static str },
    #[error("{0}")]
    PrivateHost(String),
    #[error("there is no such object or bucket")]
    NotFound,
    #[error("object storage denies access; check the credentials in the environment, and this machine's clock")]
    Denied,
    #[error(
        "the environment has no credentials, and this machine gives none; a public bucket needs AWS_SKIP_SIGNATURE=true"
    )]
    NoCredentials,
    /// A condition of the request does not hold.
    #[error("the object was written to concurrently")]
    Changed,
    #[error("the server does not support range requests")]
    NoRanges,
    #[error("unexpected response from object storage: {0}")]
    Unavailable(String),
}
