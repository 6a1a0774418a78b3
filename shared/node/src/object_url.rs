//! URLs of objects, and the check of which URLs a node may access on behalf of tenants.

use crate::object_error::ObjectError;
use object_store::path::Path;
use reqwest::Url;
use std::fmt;

const URL_BYTES_MAX: usize = 4096;
/// The domains of Azure accounts in `abfss://CONTAINER@ACCOUNT.DOMAIN`.
const AZURE_DOMAINS: [&str; 3] = [".dfs.core.windows.net", ".blob.core.windows.net", ".fabric.microsoft.com"];

/// Returns whether a text begins with `scheme://`, and so is never a path. The scheme may be unknown.
pub fn is_url(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, _)| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b))
    })
}

/// A parsed URL: a bucket or web server, and an object key or key prefix in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectUrl {
    /// The scheme and authority, such as `s3://bucket` or `https://host:port`. Aliases such as `s3a` are replaced by
    /// the main scheme.
    pub(crate) root: String,
    /// The key or prefix. Empty for a web URL whose path is not a valid key.
    pub(crate) key: Path,
    /// For a web server, the exact URL to request. It is kept because `key` cannot represent every URL path.
    pub(crate) web: Option<Url>,
}

impl ObjectUrl {
    /// Parses a URL. Bucket keys are taken verbatim, and the paths of web URLs are percent-decoded.
    ///
    /// Errors do not repeat the text, which may contain a secret.
    pub fn parse(text: &str) -> Result<Self, ObjectError> {
        let bad = ObjectError::BadUrl;
        if text.len() > URL_BYTES_MAX {
            return Err(bad("is too long"));
        }
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" | "https" => return Self::parse_web(text),
            "s3" | "s3a" => "s3",
            "gs" => "gs",
            "az" | "abfs" | "abfss" | "adl" | "azure" => "az",
            _ => return Err(bad("has an unknown scheme; use s3://, gs://, az://, abfss://, https:// or a local path")),
        };
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name =
            |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
        match bucket.split_once('@') {
            None if is_name(bucket) => {}
            Some((container, host)) if scheme == "az" => {
                if !(is_name(container) && is_name(host) && AZURE_DOMAINS.iter().any(|domain| host.ends_with(domain))) {
                    return Err(bad("names no Azure account; write abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/"));
                }
            }
            _ => return Err(bad("names no bucket; credentials come from the environment")),
        }
        let key = Path::parse(key).map_err(|_| bad("has a control character, or a part that is empty, . or .."))?;
        Ok(Self { root: format!("{scheme}://{bucket}"), key, web: None })
    }

    fn parse_web(text: &str) -> Result<Self, ObjectError> {
        let bad = ObjectError::BadUrl;
        let mut url = Url::parse(text).map_err(|_| bad("does not parse"))?;
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
            return Err(bad("has a user name, a password or a query, which a job would keep; pipe it from curl"));
        }
        url.set_fragment(None);
        Ok(Self { root: url.origin().ascii_serialization(), key: web_key(&url).unwrap_or_default(), web: Some(url) })
    }

    /// Returns whether the URL is on a web server, which can be neither listed nor written to.
    pub fn is_web(&self) -> bool {
        self.web.is_some()
    }

    /// Returns whether the path splits into segments unambiguously, so that it can be compared with a prefix.
    pub(crate) fn has_key(&self) -> bool {
        self.web.as_ref().is_none_or(|url| web_key(url).is_some())
    }

    /// Returns whether the URL equals `prefix` or is below it, segment by segment: `s3://a/b` is not below `s3://a/bc`.
    pub fn is_below(&self, prefix: &str) -> bool {
        let contains =
            |prefix: Self| prefix.has_key() && prefix.root == self.root && self.key.prefix_matches(&prefix.key);
        self.has_key() && Self::parse(prefix).is_ok_and(contains)
    }
}

/// Converts the path of a web URL to an object key. Returns `None` for a path with an empty segment or an encoded
/// slash, which servers interpret in different ways.
fn web_key(url: &Url) -> Option<Path> {
    let is_ambiguous = url.path().contains("//") || url.path().to_ascii_lowercase().contains("%2f");
    if is_ambiguous { None } else { Path::from_url_path(url.path()).ok() }
}

impl fmt::Display for ObjectUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.web {
            Some(url) => url.fmt(f),
            None => write!(f, "{}/{}", self.root, self.key),
        }
    }
}

/// The URLs that nodes may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedUrls {
    /// Any URL that this process can reach: a command acts with the rights of its user.
    Any,
    /// Only URLs below these prefixes.
    Below(Vec<String>),
}

impl SharedUrls {
    /// Rejects a URL that is not allowed. `key` is the configuration key in which an operator lists the prefixes.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn is_below(url: &str, prefix: &str) -> bool {
        ObjectUrl::parse(url).unwrap().is_below(prefix)
    }

    #[test]
    fn url_scheme_aliases_refer_to_the_same_object_store() {
        assert!(is_below("s3a://lake/a/b", "s3://lake/a"));
        assert!(is_below("S3://lake/a/b", "s3a://lake"));
        assert!(is_below("abfs://box/a", "az://box"));
        assert!(is_below("abfss://box@one.dfs.core.windows.net/a", "az://box@one.dfs.core.windows.net"));
    }

    #[test]
    fn different_azure_accounts_are_different_object_stores() {
        assert!(!is_below("abfss://box@one.dfs.core.windows.net/a", "az://box"));
        assert!(!is_below("abfss://box@one.dfs.core.windows.net/a", "abfss://box@two.dfs.core.windows.net"));
    }

    #[test]
    fn url_with_unknown_scheme_is_refused() {
        for text in ["hdfs://a/b", "file:///tmp/a", "git+ssh://a", "s3n://a/b", "abfss://box@a.example/b"] {
            assert!(is_url(text), "{text}");
            assert!(matches!(ObjectUrl::parse(text), Err(ObjectError::BadUrl(_))), "{text}");
        }
    }

    #[test]
    fn text_without_leading_scheme_is_not_url() {
        for text in ["./s3://a", "a:b", "://a", "link == \"http://a\""] {
            assert!(!is_url(text), "{text}");
        }
    }

    #[test]
    fn web_url_with_an_ambiguous_path_matches_no_allowed_prefix() {
        for path in ["open%2Fa", "open/..%2fa", "open//a", "/open/a"] {
            assert!(!is_below(&format!("http://localhost/{path}"), "http://localhost/"), "{path}");
        }
        assert!(!is_below("http://localhost/a", "http://localhost/open%2Fb"));
    }
}
