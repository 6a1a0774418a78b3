//! Who asks, and what they may: tokens have a role and, unless they are the operators' own, a namespace.

use crate::ids::TokenId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Longest name of a namespace: that of a DNS label (RFC 1123).
pub const NAMESPACE_BYTES_MAX: usize = 63;
/// Longest name of a token.
pub const TOKEN_NAME_BYTES_MAX: usize = 128;
/// The namespace of who names none.
pub const DEFAULT_NAMESPACE: &str = "default";

/// Rights of a token. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum AccessRole {
    /// View jobs, results and nodes.
    Read,
    /// Submit, cancel and forget jobs, too; evaluate formulas.
    Submit,
    /// Drain nodes, make and revoke tokens, take profiles, too.
    Operate,
}

crate::named!(AccessRole { Read = "read", Submit = "submit", Operate = "operate" });

impl FromStr for AccessRole {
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
    /// Its name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether it is the one of who names none.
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

/// Who asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The token that they came with; none for the cluster's own, which its secret gives.
    pub token: Option<TokenId>,
    /// Its name, for the audit log.
    pub name: Arc<str>,
    /// Their rights.
    pub role: AccessRole,
    /// The namespace that they are kept to; none for all of them.
    pub namespace: Option<Namespace>,
}

impl Caller {
    /// Who holds the cluster's own token, or is this process itself.
    pub fn cluster() -> Self {
        Self { token: None, name: "cluster".into(), role: AccessRole::Operate, namespace: None }
    }

    /// Whether they may see what belongs to a namespace.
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
    /// Its rights.
    pub role: AccessRole,
    /// The namespace that it is scoped to; absent for all namespaces.
    #[serde(default)]
    pub namespace: Option<Namespace>,
    /// Milliseconds until it expires; absent for a token that never expires.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 3_153_600_000_000_i64))]
    pub expires_in_ms: Option<u64>,
    /// Its rate limit in requests per second; by default the master's configured limit.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub requests_per_s: Option<u32>,
}

/// A token's metadata. Its secret is not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenView {
    /// Its id.
    pub id: TokenId,
    /// A descriptive name, also used in the audit log.
    pub name: String,
    /// Its rights.
    pub role: AccessRole,
    /// The namespace that it is scoped to; absent for all namespaces.
    pub namespace: Option<Namespace>,
    /// Unix time at which it was made.
    pub created_at_ms: u64,
    /// Unix time at which it expires.
    pub expires_at_ms: Option<u64>,
    /// Its rate limit in requests per second, if it has its own.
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

/// Most workers that may join with one token.
pub const JOIN_TOKEN_USES_MAX: u32 = 1_000;
/// Longest life of a join token: 30 days.
pub const JOIN_TOKEN_EXPIRES_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// A join token to create, with which workers join without the cluster's secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewJoinToken {
    /// The zone of workers that join with it.
    #[serde(default)]
    pub zone: String,
    /// How many may join with it.
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 1000))]
    pub uses: u32,
    /// Milliseconds until it expires.
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 2_592_000_000_i64))]
    pub expires_in_ms: u64,
}

/// A join token with which a worker may still join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JoinTokenView {
    /// Its id, by which it can be revoked like any token.
    pub id: TokenId,
    /// The zone of workers that join with it.
    pub zone: String,
    /// How many may still join with it.
    pub uses_left: u32,
    /// Unix time at which it was made.
    pub created_at_ms: u64,
    /// Unix time at which it expires.
    pub expires_at_ms: u64,
}

/// A new join token with its secret, which is shown only once.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct IssuedJoinToken {
    /// Its id, by which it can be revoked like any token.
    pub id: TokenId,
    /// The zone of workers that join with it.
    pub zone: String,
    /// How many may join with it.
    pub uses: u32,
    /// Unix time at which it expires.
    pub expires_at_ms: u64,
    /// Text that a worker takes with `--join`.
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
    fn roles_include_those_before_them() {
        assert!(AccessRole::Read < AccessRole::Submit && AccessRole::Submit < AccessRole::Operate);
        for role in AccessRole::ALL {
            assert_eq!(role.name().parse(), Ok(role));
        }
        assert!("root".parse::<AccessRole>().is_err());
    }

    #[test]
    fn namespaces_are_dns_labels() {
        for good in ["default", "a", "team-7", "0", &"x".repeat(63)] {
            assert_eq!(good.parse::<Namespace>().expect(good).as_str(), good);
        }
        for bad in ["", "-a", "a-", "A", "a.b", "a/b", "é", "a b", &"x".repeat(64)] {
            assert!(bad.parse::<Namespace>().is_err(), "{bad}");
        }
        assert!(serde_json::from_str::<Namespace>("\"../x\"").is_err());
    }

    #[test]
    fn who_has_a_namespace_sees_that_one_alone() {
        let (mine, other): (Namespace, Namespace) = ("mine".parse().unwrap(), "other".parse().unwrap());
        let caller = Caller { namespace: Some(mine.clone()), ..Caller::cluster() };
        assert!(caller.sees(&mine) && !caller.sees(&other));
        assert!(Caller::cluster().sees(&other));
    }

    #[test]
    fn the_text_of_a_token_is_not_in_its_debug_form() {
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
