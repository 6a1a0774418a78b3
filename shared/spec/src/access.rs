//! Authorisation: each token has a role and, unless it covers the whole cluster, a namespace.

use crate::ids::TokenId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Maximum length of a namespace's name, which is that of a DNS label (RFC 1123).
const NAMESPACE_BYTES_MAX: usize = 63;
/// Maximum length of a token's name.
pub const TOKEN_NAME_BYTES_MAX: usize = 128;
/// The namespace used when none is given.
pub const DEFAULT_NAMESPACE: &str = "default";

/// Rights of a token. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum AccessRole {
    /// View jobs, results and nodes.
    Read,
    /// Also submit, cancel and forget jobs, and evaluate formulas.
    Submit,
    /// Also drain nodes, create and revoke tokens, and take profiles.
    Operate,
}

crate::named!(AccessRole { Read = "read", Submit = "submit", Operate = "operate" });

impl FromStr for AccessRole {
    // The error type stays `String` for backward compatibility of the public API.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|role| role.name() == text)
            .ok_or_else(|| format!("{text:?} is not a role; the roles are read, submit and operate"))
    }
}

/// An isolated tenant of the cluster, with its own jobs, schedules, tokens and quotas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "openapi", schema(value_type = String, pattern = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$"))]
pub struct Namespace(Arc<str>);

impl Namespace {
    /// Returns the namespace's name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether this is [`DEFAULT_NAMESPACE`].
    pub fn is_default(&self) -> bool {
        &*self.0 == DEFAULT_NAMESPACE
    }
}

impl Default for Namespace {
    fn default() -> Self {
        Self(DEFAULT_NAMESPACE.into())
    }
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<Namespace> for String {
    fn from(namespace: Namespace) -> Self {
        namespace.0.as_ref().to_owned()
    }
}

impl TryFrom<String> for Namespace {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl FromStr for Namespace {
    // The error type stays `String` for backward compatibility of the public API.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let fits = (1..=NAMESPACE_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| plain(byte) || byte == b'-')
            && text.bytes().next().is_some_and(plain)
            && text.bytes().last().is_some_and(plain);
        if fits {
            return Ok(Self(text.into()));
        }
        let shown: String = text.chars().take(NAMESPACE_BYTES_MAX + 1).collect();
        Err(format!(
            "{shown:?} is not a valid namespace: it takes 1 to {NAMESPACE_BYTES_MAX} lower-case letters, digits and \
             hyphens, with no hyphen at its ends"
        ))
    }
}

/// The authenticated identity behind a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The caller's token; `None` for the cluster token, which is derived from the secret.
    pub token: Option<TokenId>,
    /// The token's name, for the audit log.
    pub name: Arc<str>,
    /// The caller's rights.
    pub role: AccessRole,
    /// The namespace that the caller is scoped to; `None` for all namespaces.
    pub namespace: Option<Namespace>,
}

impl Caller {
    /// Returns the identity of the cluster token, which in-process calls also use.
    pub fn cluster() -> Self {
        Self { token: None, name: "cluster".into(), role: AccessRole::Operate, namespace: None }
    }

    /// Returns whether the caller may see the contents of `namespace`.
    pub fn sees(&self, namespace: &Namespace) -> bool {
        self.namespace.as_ref().is_none_or(|own| own == namespace)
    }
}

/// A token to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// A descriptive name, also used in the audit log.
    pub name: String,
    /// The token's rights.
    pub role: AccessRole,
    /// The namespace that the token is scoped to; absent for all namespaces.
    #[serde(default)]
    pub namespace: Option<Namespace>,
    /// Milliseconds until the token expires; absent if it never expires.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 3_153_600_000_000_i64))]
    pub expires_in_ms: Option<u64>,
    /// The token's rate limit in requests per second; by default the master's configured limit.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub requests_per_s: Option<u32>,
}

/// A token's metadata. Its secret is not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenView {
    /// The token's id.
    pub id: TokenId,
    /// A descriptive name, also used in the audit log.
    pub name: String,
    /// The token's rights.
    pub role: AccessRole,
    /// The namespace that the token is scoped to; absent for all namespaces.
    pub namespace: Option<Namespace>,
    /// Unix time at which the token was created.
    pub created_at_ms: u64,
    /// Unix time at which the token expires.
    pub expires_at_ms: Option<u64>,
    /// The token's rate limit in requests per second, if it has its own.
    pub requests_per_s: Option<u32>,
}

/// A new token with its secret, which is shown only once.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct IssuedToken {
    /// The token's metadata.
    pub token: TokenView,
    /// The bearer token.
    pub secret: String,
}

impl fmt::Debug for IssuedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedToken").field("token", &self.token).finish_non_exhaustive()
    }
}

impl Drop for IssuedToken {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.secret);
    }
}

/// Maximum number of workers that may join with one token.
pub const JOIN_TOKEN_USES_MAX: u32 = 1_000;
/// Maximum lifetime of a join token: 30 days.
pub const JOIN_TOKEN_EXPIRES_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// A join token to create, with which workers join without the cluster's secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewJoinToken {
    /// The zone of workers that join with the token.
    #[serde(default)]
    pub zone: String,
    /// The number of workers that may join with the token.
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 1000))]
    pub uses: u32,
    /// Milliseconds until the token expires.
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 2_592_000_000_i64))]
    pub expires_in_ms: u64,
}

/// A join token with which a worker may still join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JoinTokenView {
    /// The token's id, by which it can be revoked like any other token.
    pub id: TokenId,
    /// The zone of workers that join with the token.
    pub zone: String,
    /// The number of workers that may still join with the token.
    pub uses_left: u32,
    /// Unix time at which the token was created.
    pub created_at_ms: u64,
    /// Unix time at which the token expires.
    pub expires_at_ms: u64,
}

/// A new join token with its secret, which is shown only once.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct IssuedJoinToken {
    /// The token's id, by which it can be revoked like any other token.
    pub id: TokenId,
    /// The zone of workers that join with the token.
    pub zone: String,
    /// The number of workers that may join with the token.
    pub uses: u32,
    /// Unix time at which the token expires.
    pub expires_at_ms: u64,
    /// The text to pass to a worker's `--join`.
    pub secret: String,
}

impl fmt::Debug for IssuedJoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedJoinToken").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Drop for IssuedJoinToken {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.secret);
    }
}

#[cfg(test)]
mod tests {
    use super::{AccessRole, Caller, IssuedToken, Namespace, TokenView};
    use crate::ids::TokenId;

    #[test]
    fn higher_role_includes_lower_roles() {
        assert!(AccessRole::Read < AccessRole::Submit && AccessRole::Submit < AccessRole::Operate);
        for role in AccessRole::ALL {
            assert_eq!(role.name().parse(), Ok(role));
        }
        assert!("root".parse::<AccessRole>().is_err());
    }

    #[test]
    fn namespace_names_must_be_dns_labels() {
        for good in ["default", "a", "team-7", "0", &"x".repeat(63)] {
            assert_eq!(good.parse::<Namespace>().expect(good).as_str(), good);
        }
        for bad in ["", "-a", "a-", "A", "a.b", "a/b", "é", "a b", &"x".repeat(64)] {
            assert!(bad.parse::<Namespace>().is_err(), "{bad}");
        }
        assert!(serde_json::from_str::<Namespace>("\"../x\"").is_err());
    }

    #[test]
    fn scoped_caller_sees_only_own_namespace() {
        let (mine, other): (Namespace, Namespace) = ("mine".parse().unwrap(), "other".parse().unwrap());
        let caller = Caller { namespace: Some(mine.clone()), ..Caller::cluster() };
        assert!(caller.sees(&mine) && !caller.sees(&other));
        assert!(Caller::cluster().sees(&other));
    }

    #[test]
    fn debug_output_omits_token_secret() {
        let view = TokenView {
            id: TokenId(1),
            name: "ci".into(),
            role: AccessRole::Read,
            namespace: None,
            created_at_ms: 0,
            expires_at_ms: None,
            requests_per_s: None,
        };
        let issued = IssuedToken { token: view, secret: "qp_secret".into() };
        assert!(!format!("{issued:?}").contains("qp_secret"));
    }
}
