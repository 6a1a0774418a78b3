//! Addresses of objects, and which of them nodes may use for tenants.

use crate::object_error::ObjectError;
use object_store::path::Path;
use reqwest::Url;
use std::fmt;

const SCHEMES: [&str; 5] = ["s3", "gs", "az", "http", "https"];
const URL_BYTES_MAX: usize = 4096;

/// Whether a text is meant as the address of an object, and not as a path.
pub fn is_url(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, _)| SCHEMES.contains(&scheme))
}

/// A store, and a key or a prefix in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectUrl {
    /// `s3://bucket`, `https://host:port`.
    pub(crate) root: String,
    pub(crate) key: Path,
}

impl ObjectUrl {
    /// Keys of buckets are taken as they are written; those of web servers are percent-encoded.
    pub fn parse(text: &str) -> Result<Self, ObjectError> {
        // The text is not repeated: what is wrong with it may be a secret in it.
        let bad = ObjectError::BadUrl;
        let (scheme, rest) = text.split_once("://").filter(|_| is_url(text)).ok_or(bad("has no known scheme"))?;
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let (root, key) = if text.len() > URL_BYTES_MAX {
            return Err(bad("is too long"));
        } else if scheme.starts_with("http") {
            let url = Url::parse(text).map_err(|_| bad("does not parse"))?;
            if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
                return Err(bad("has a user name, a password or a query, which a job would keep; pipe it from curl"));
            }
            (url.origin().ascii_serialization(), Path::from_url_path(url.path()))
        } else if !bucket.is_empty() && bucket.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)) {
            (format!("{scheme}://{bucket}"), Path::parse(key))
        } else {
            return Err(bad("names no bucket; credentials come from the environment"));
        };
        Ok(Self { root, key: key.map_err(|_| bad("has a control character, or a part that is empty, . or .."))? })
    }

    /// Whether it is of a web server, which can be neither listed nor written to.
    pub fn is_web(&self) -> bool {
        self.root.starts_with("http")
    }

    /// Whether it is the prefix itself or below it, part by part: `s3://a/b` is not below `s3://a/bc`.
    pub fn is_below(&self, prefix: &str) -> bool {
        Self::parse(prefix).is_ok_and(|prefix| prefix.root == self.root && self.key.prefix_matches(&prefix.key))
    }
}

impl fmt::Display for ObjectUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.root, self.key)
    }
}

/// The URLs that nodes may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedUrls {
    /// All that this process reaches: a command acts with the rights of its user.
    Any,
    /// Those below these prefixes.
    Below(Vec<String>),
}

impl SharedUrls {
    /// Refuses a URL that is not among them; `key` is where an operator lists them.
    pub fn check(&self, url: &str, key: &'static str) -> Result<(), ObjectError> {
        let url = ObjectUrl::parse(url)?;
        match self {
            Self::Below(prefixes) if !prefixes.iter().any(|prefix| url.is_below(prefix)) => {
                Err(ObjectError::NotAllowed { url: url.to_string(), key })
            }
            _ => Ok(()),
        }
    }
}
