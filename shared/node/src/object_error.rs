//! Errors of object stores.

/// The reason why a request to an object store failed.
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
    /// Access was denied. Holds the store's reason and a remedy.
    #[error("access is denied: {0}")]
    Denied(String),
    /// No credentials are available. Holds the cause and a remedy.
    #[error("no credentials: {0}")]
    NoCredentials(String),
    /// The bucket is not in the configured region. Holds the bucket's region, if the store names it.
    #[error("the bucket is in another region; set AWS_REGION={}", .0.as_deref().unwrap_or("REGION"))]
    WrongRegion(Option<String>),
    /// A listing matched an object whose key is not valid in a request.
    #[error(
        "the key {0:?} has a control character, or a part that is empty, . or ..; rename it, or use a pattern that \
         excludes it"
    )]
    UnreadableKey(String),
    /// A precondition of the request failed, because the object has changed.
    #[error("the object was written to concurrently")]
    Changed,
    #[error("the server does not support range requests")]
    NoRanges,
    /// The store rejects conditional writes, or the user has disabled them.
    #[error("the store does not support conditional writes")]
    NoConditions,
    #[error("unexpected response from object storage: {0}")]
    Unavailable(String),
}
