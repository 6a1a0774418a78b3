//! The keys of the configuration, derived from its defaults.

use super::{Config, NamespaceQuota};
use quipu_spec::access::Namespace;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The section whose subsections have user-chosen names.
const NAMESPACES: &str = "namespaces";

/// Configuration keys of earlier releases, as (section, name). They no longer have an effect, but files and environment
/// variables may still set them.
pub(super) const RETIRED_KEYS: [(&str, &str); 1] = [("limits", "sessions_max")];

pub(super) static KNOWN_KEYS: LazyLock<BTreeMap<String, serde_json::Value>> = LazyLock::new(known_keys);

/// Returns every configuration key with its default value. The namespace name in `namespaces.NAME.KEY` appears as `*`.
pub(super) fn known_keys() -> BTreeMap<String, serde_json::Value> {
    let any = Namespace::default();
    let mut config = Config::default();
    config.namespaces.insert(any.clone(), NamespaceQuota::default());
    let named = format!("{NAMESPACES}.{any}.");
    let rename = |key: String| key.strip_prefix(&named).map(|rest| format!("{NAMESPACES}.*.{rest}")).unwrap_or(key);
    leaves(&config).into_iter().map(|(key, value)| (rename(key), value)).collect()
}

/// Replaces the namespace name in a key such as `namespaces.NAME.weight` with `*`.
pub(super) fn generic(key: &str) -> String {
    let mut parts: Vec<&str> = key.split('.').collect();
    if let [NAMESPACES, name, ..] = &mut parts[..] {
        *name = "*";
    }
    parts.join(".")
}

/// Returns every key with its value, sorted by key.
pub(super) fn leaves(config: &impl Serialize) -> BTreeMap<String, serde_json::Value> {
    let mut found = BTreeMap::new();
    let mut open = vec![(String::new(), serde_json::to_value(config).unwrap_or_default())];
    while let Some((path, value)) = open.pop() {
        match value {
            serde_json::Value::Object(section) => {
                let dot = if path.is_empty() { "" } else { "." };
                open.extend(section.into_iter().map(|(key, value)| (format!("{path}{dot}{key}"), value)));
            }
            leaf => {
                found.insert(path, leaf);
            }
        }
    }
    found
}

/// Returns the known name or section that is most similar to `name`, if any is close.
pub(super) fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<String> {
    // The maximum edit distance of a suggestion. It covers only typos, because less similar suggestions would confuse.
    const EDITS_MAX: usize = 2;
    known
        .flat_map(|key| [Some(key), key.split_once('.').map(|(section, _)| section)])
        .flatten()
        .map(|candidate| (strsim::damerau_levenshtein(name, candidate), candidate))
        .filter(|(edits, _)| *edits <= EDITS_MAX)
        .min()
        .map(|(_, candidate)| candidate.to_owned())
}
