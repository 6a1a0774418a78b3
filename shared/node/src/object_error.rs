//! Errors of object stores.

/// Why a store did not do what was asked.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("the URL {0}")]
    BadUrl(&'static str),
    #[error("{url} is below none of the prefixes that an operator has listed ({key})")]
    NotAllowed { url: String, key: &'static str },
    #[error("{0}")]
    PrivateHost(String),
    #[error("there is no such object or bucket")]
    NotFound,
    #[error("the store denies access; look at the credentials in the environment, and at this machine's clock")]
    Denied,
    #[error(
        "the environment has no credentials, and this machine gives none; a public bucket needs AWS_SKIP_SIGNATURE=true"
    )]
    NoCredentials,
    /// A condition of the request does not hold.
    #[error("the object was written to meanwhile")]
    Changed,
    #[error("the server sends whole files only")]
    NoRanges,
    #[error("the store does not answer as it should: {0}")]
    Unavailable(String),
}
