//! Profiles: named sets of values for one kind of environment, chosen by `--profile` or `QUIPU_PROFILE`.
//!
//! The built-in settings are in [`built_in`]. A file extends a profile, or defines a new one, with a table
//! `[profiles.NAME.SECTION]`. That table overrides the rest of its file, but not files of higher precedence.

use figment::value::{Dict, Value};

pub(super) const PROFILE_VARIABLE: &str = "QUIPU_PROFILE";
/// The section that holds a file's profiles.
pub(super) const PROFILES: &str = "profiles";

/// Profiles that exist without any file.
pub(super) const BUILT_IN: [&str; 2] = ["dev", "prod"];

/// Returns the defaults that a profile overrides, by key:
/// - `dev` enables Quipu's debug logs.
/// - `prod` makes a node refuse to start without a secret, and a master also without a data directory.
pub(super) fn built_in(profile: &str) -> Vec<(&'static str, Value)> {
    match profile {
        "dev" => vec![("log.level", Value::from("info,quipu=debug,quipu_master=debug,quipu_worker=debug"))],
        "prod" => vec![("cluster.strict", Value::from(true))],
        _ => Vec::new(),
    }
}

/// The section [`PROFILES`], or one of its profiles, is not a table.
#[derive(Debug, thiserror::Error)]
#[error("it holds tables; write the keys of one under [{}.NAME.SECTION]", PROFILES)]
pub(super) struct MalformedProfiles;

/// Removes the profiles from a file's values, and returns them.
pub(super) fn take_profiles(values: &mut Dict) -> Result<Vec<(String, Dict)>, MalformedProfiles> {
    let Some(profiles) = values.remove(PROFILES) else { return Ok(Vec::new()) };
    let profiles = profiles.into_dict().ok_or(MalformedProfiles)?;
    let table = |(name, table): (String, Value)| match table.into_dict() {
        Some(table) => Ok((name, table)),
        None => Err(MalformedProfiles),
    };
    profiles.into_iter().map(table).collect()
}
