//! The stored format of idempotency keys.

use bytes::Bytes;
use quipu_net::spec_json::SpecJson;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOwner {
    Job,
    Schedule,
}

quipu_spec::named!(KeyOwner { Job = "job", Schedule = "schedule" });

/// A client's key with its owner and namespace, so that namespaces do not share keys, nor do jobs and schedules. Its
/// text is the key in [`super::record::Table::Keys`]: owner, namespace and key with a space between them. Neither an
/// owner nor a namespace has a space, so that two different keys never have the same text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScopedKey<'a> {
    pub owner: KeyOwner,
    pub namespace: &'a str,
    pub key: &'a str,
}

impl fmt::Display for ScopedKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.owner.name(), self.namespace, self.key)
    }
}

/// Returns the text under which a client's key is stored.
pub fn scoped_key(owner: KeyOwner, namespace: &str, key: &str) -> String {
    ScopedKey { owner, namespace, key }.to_string()
}

impl<'a> ScopedKey<'a> {
    /// Parses a stored text; `None` if an earlier version wrote it, whose keys had no space.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (owner, rest) = text.split_once(' ')?;
        let (namespace, key) = rest.split_once(' ')?;
        let owner = KeyOwner::ALL.into_iter().find(|known| known.name() == owner)?;
        Some(Self { owner, namespace, key })
    }

    /// Returns the text under which earlier versions stored the same key. It is ambiguous, because a key may contain a
    /// slash: an entry found there belongs to this key only if its owner's record confirms it.
    pub fn earlier_text(&self) -> String {
        match self.owner {
            KeyOwner::Job if self.namespace != quipu_spec::access::DEFAULT_NAMESPACE => {
                format!("{}/{}", self.namespace, self.key)
            }
            KeyOwner::Job | KeyOwner::Schedule => self.key.to_owned(),
        }
    }
}

/// Returns whether another version stored this same request. Keys are matched by the digest of a request's JSON, which
/// changes when a version adds a field with a default. `read` returns the stored JSON, whose size is `stored_bytes`. It
/// is not called if the request is far smaller.
pub fn is_of_another_version<T: SpecJson>(
    request: &T,
    stored_bytes: u64,
    read: impl FnOnce() -> Option<Bytes>,
) -> bool {
    let Ok(json) = request.to_json() else { return false };
    let as_now = |stored: Bytes| T::from_json(&stored).ok()?.to_json().ok();
    stored_bytes <= 2 * json.len() as u64 && read().filter(|stored| *stored != json).and_then(as_now) == Some(json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scoped_keys_round_trip_without_collisions() {
        let mut seen = std::collections::BTreeSet::new();
        for owner in KeyOwner::ALL {
            for (namespace, key) in [("default", "k"), ("default", "n/k"), ("n", "k"), ("n", "default k")] {
                let text = scoped_key(owner, namespace, key);
                assert_eq!(ScopedKey::parse(&text), Some(ScopedKey { owner, namespace, key }));
                assert!(seen.insert(text));
            }
        }
        assert_eq!(seen.len(), 8);
    }

    #[test]
    fn legacy_keys_do_not_parse_as_scoped() {
        for text in ["k", "n/k", "job", "other n k", ""] {
            assert_eq!(ScopedKey::parse(text), None, "{text}");
        }
        let earlier = |owner, namespace| ScopedKey { owner, namespace, key: "k" }.earlier_text();
        assert_eq!(earlier(KeyOwner::Job, "default"), "k");
        assert_eq!(earlier(KeyOwner::Job, "n"), "n/k");
        assert_eq!(earlier(KeyOwner::Schedule, "n"), "k");
    }
}
