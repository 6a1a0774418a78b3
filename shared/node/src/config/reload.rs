//! Changes of the configuration: which settings a running node adopts, and which need a restart.

use super::Config;
use super::keys::leaves;
use quipu_spec::ids::Role;
use std::collections::BTreeSet;

/// The configuration keys whose changes take effect without a restart. `SECTION.*` stands for all keys of a section.
const LIVE_KEYS: [&str; 24] = [
    "log.level",
    "limits.jobs_pending_max",
    "limits.pending_bytes_max",
    "limits.dependents_max",
    "limits.dependencies_max",
    "limits.labels_max",
    "limits.namespaces_max",
    "limits.namespaces_per_token_max",
    "limits.retention_max_ms",
    "limits.namespace_result_bytes_max",
    "limits.namespace_upload_bytes_max",
    "limits.namespace_schedule_bytes_max",
    "limits.namespace_schedules_max",
    "limits.schedules_max",
    "limits.library_functions_max",
    "limits.library_bytes_max",
    "limits.schedule_bytes_max",
    "limits.formulas_per_job_max",
    "limits.rows_max",
    "limits.request_bytes_max",
    "limits.requests_per_client_max",
    "limits.batch_jobs_max",
    "scheduler.*",
    "namespaces.*",
];

/// The sections that each role ignores.
const OTHERS: [(Role, &[&str]); 2] = [
    (Role::Master, &["client", "worker"]),
    (Role::Worker, &["client", "functions", "master", "limits", "scheduler", "namespaces"]),
];

/// A key whose value has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The full name of the key, such as `limits.rows_max`.
    pub key: String,
    /// The old value in TOML; empty if it was not set. It is never a secret, because the configuration holds only the
    /// paths of secret files.
    pub before: String,
    /// The new value in TOML; empty if it is not set.
    pub after: String,
    /// Whether the change takes effect without a restart.
    pub is_live: bool,
}

/// Whether a key takes effect without a restart.
pub fn is_live(key: &str) -> bool {
    LIVE_KEYS.iter().any(|live| match live.strip_suffix('*') {
        Some(section) => key.starts_with(section),
        None => key == *live,
    })
}

/// Returns the changes that affect a node of this role.
pub fn changes(role: Role, before: &Config, after: &Config) -> Vec<Change> {
    let (before, after) = (leaves(before), leaves(after));
    let others = OTHERS.iter().find(|(owner, _)| *owner == role).map_or(&[][..], |(_, sections)| *sections);
    let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let text = |value: Option<&serde_json::Value>| match value {
        None | Some(serde_json::Value::Null) => String::new(),
        Some(value) => value.to_string(),
    };
    keys.into_iter()
        .filter(|key| before.get(*key) != after.get(*key))
        .filter(|key| !others.iter().any(|section| key.split('.').next() == Some(*section)))
        .map(|key| Change {
            key: key.clone(),
            before: text(before.get(key)),
            after: text(after.get(key)),
            is_live: is_live(key),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{NamespaceQuota, PlacementPolicy};

    #[test]
    fn every_reloadable_config_key_exists() {
        let known = leaves(&Config::default());
        for live in LIVE_KEYS.iter().filter(|live| **live != "namespaces.*") {
            let exists = match live.strip_suffix('*') {
                Some(section) => known.keys().any(|key| key.starts_with(section)),
                None => known.contains_key(*live),
            };
            assert!(exists, "{live}");
        }
    }

    #[test]
    fn config_changes_are_reported_per_node_role() {
        let before = Config::default();
        let mut after = before.clone();
        after.scheduler.placement = PlacementPolicy::RoundRobin;
        after.limits.tokens_max += 1;
        after.worker.slots = 3;
        after.cluster.id = "other".into();
        let quota = NamespaceQuota { rows_per_s_max: Some(9), ..NamespaceQuota::default() };
        after.namespaces.insert("ci".parse().unwrap(), quota);
        let changes_for = |role| changes(role, &before, &after);
        let keys = |role| changes_for(role).into_iter().map(|change| (change.key, change.is_live)).collect::<Vec<_>>();
        let master = keys(Role::Master);
        for expected in [
            ("cluster.id", false),
            ("limits.tokens_max", false),
            ("scheduler.placement", true),
            ("namespaces.ci.rows_per_s_max", true),
        ] {
            assert!(master.contains(&(expected.0.to_owned(), expected.1)), "{expected:?} in {master:?}");
        }
        assert!(!master.iter().any(|(key, _)| key.starts_with("worker.")), "{master:?}");
        assert_eq!(keys(Role::Worker), [("cluster.id".to_owned(), false), ("worker.slots".to_owned(), false)]);
        let placement =
            changes_for(Role::Master).into_iter().find(|change| change.key == "scheduler.placement").unwrap();
        assert_eq!((placement.before.as_str(), placement.after.as_str()), ("\"least-loaded\"", "\"round-robin\""));
        assert_eq!(changes(Role::Master, &before, &before), []);
    }
}
