//! Finds the settings in environment variables.

use super::context::CONTEXT_VARIABLE;
use super::keys::{KNOWN_KEYS, RETIRED_KEYS, generic, nearest};
use super::profile::PROFILE_VARIABLE;
use super::{ConfigError, ConfigSources};

/// The prefix of all environment variables.
const PREFIX: &str = "QUIPU_";
/// The environment variable that names a configuration file to read instead of the default files.
pub(super) const FILE_VARIABLE: &str = "QUIPU_CONFIG";

/// The short names of environment variables, each with the configuration key that it sets. Every key can also be set as
/// `QUIPU_SECTION__KEY`.
const VARIABLES: [(&str, &str); 14] = [
    ("QUIPU_CLUSTER", "client.cluster"),
    ("QUIPU_TOKEN_FILE", "client.token_file"),
    ("QUIPU_CA_FILE", "client.ca_file"),
    ("QUIPU_OUTPUT", "client.output"),
    ("QUIPU_NAMESPACE", "client.namespace"),
    ("QUIPU_CLUSTER_ID", "cluster.id"),
    ("QUIPU_SECRET_FILE", "cluster.secret_file"),
    ("QUIPU_DATA_DIR", "cluster.data_dir"),
    ("QUIPU_SEEDS", "gossip.seeds"),
    ("QUIPU_ADVERTISE", "gossip.advertise"),
    ("QUIPU_SLOTS", "worker.slots"),
    ("QUIPU_LOG_LEVEL", "log.level"),
    ("QUIPU_LOG_FORMAT", "log.format"),
    ("QUIPU_OTLP_ENDPOINT", "telemetry.otlp_endpoint"),
];

/// Environment variables that are rejected, each with the variable to use instead. Secrets must be in files, because
/// the environment of a process is visible to its children, in crash reports and in `ps`.
const SECRET_VARIABLES: [(&str, &str); 2] =
    [("QUIPU_SECRET", "QUIPU_SECRET_FILE"), ("QUIPU_TOKEN", "QUIPU_TOKEN_FILE")];

/// Returns the settings in the environment as (variable, key, text).
pub(super) fn variables(
    config_sources: &ConfigSources,
    warnings: &mut Vec<String>,
) -> Result<Vec<(String, String, String)>, ConfigError> {
    for (variable, instead) in SECRET_VARIABLES {
        if config_sources.variable(variable).is_some() {
            return Err(ConfigError::SecretInEnvironment { variable, instead });
        }
    }
    let mut found: Vec<(String, String, String)> = Vec::new();
    for name in config_sources.environment.keys().filter(|name| {
        name.starts_with(PREFIX) && ![FILE_VARIABLE, PROFILE_VARIABLE, CONTEXT_VARIABLE].contains(&name.as_str())
    }) {
        let Some(text) = config_sources.variable(name) else { continue };
        let short = VARIABLES.iter().find(|(variable, _)| variable == name).map(|(_, key)| (*key).to_owned());
        let key = short.or_else(|| {
            let (section, key) = name.strip_prefix(PREFIX)?.split_once("__")?;
            Some(format!("{}.{}", section.to_lowercase(), key.replace("__", ".").to_lowercase()))
        });
        match key {
            Some(key) if KNOWN_KEYS.contains_key(&generic(&key)) => found.push((name.clone(), key, text.to_owned())),
            Some(key) if key.split_once('.').is_some_and(|key| RETIRED_KEYS.contains(&key)) => {}
            Some(key) => {
                let nearest = nearest(&key, KNOWN_KEYS.keys().map(String::as_str));
                return Err(ConfigError::UnknownKey { key, origin: name.clone(), nearest });
            }
            // An unknown `QUIPU_*` variable only causes a warning, because other programs also set variables with this
            // prefix. Kubernetes does so for a service named quipu.
            None => {
                if let Some(nearest) = nearest(name, VARIABLES.iter().map(|(variable, _)| *variable)) {
                    warnings.push(format!("environment variable {name} is not known; did you mean {nearest}?"));
                }
            }
        }
    }
    // Sort the `QUIPU_SECTION__KEY` variables last, so that they override the short names.
    found.sort_by_key(|(name, ..)| name.contains("__"));
    Ok(found)
}
