//! Finds the cluster secret file that this user's nodes generated, and converts errors in reading a secret into
//! failures.

use crate::failure::{Exit, Failure};
use quipu_net::trust::SecretError;
use quipu_node::config::ClusterConfig;
use std::io::ErrorKind;
use std::path::PathBuf;

/// Name of the secret file in the state directory.
pub const SECRET: &str = "secret";

/// Returns the secret file that this user's nodes generate when no secret is configured, if that file exists.
pub fn local_secret(config: &ClusterConfig) -> Option<PathBuf> {
    Some(state_dir(config).ok()?.join(SECRET)).filter(|path| !config.strict && path.is_file())
}

/// Returns the directory for the files that a node generates, such as the cluster secret.
pub fn state_dir(config: &ClusterConfig) -> Result<PathBuf, Failure> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    config
        .data_dir
        .clone()
        .or_else(|| Some(variable("XDG_STATE_HOME")?.join("quipu")))
        .or_else(|| Some(variable("HOME")?.join(".local/state/quipu")))
        .ok_or_else(|| {
            Failure::new(Exit::Config, "there is no home directory for a secret; give --secret-file".to_owned())
        })
}

pub fn failure(error: &SecretError) -> Failure {
    let exit = match error {
        SecretError::Io { source, .. } if source.kind() == ErrorKind::PermissionDenied => Exit::NotAllowed,
        SecretError::Io { .. } => Exit::NoInput,
        SecretError::ModeTooWide { .. }
        | SecretError::Line { .. }
        | SecretError::Empty { .. }
        | SecretError::TooMany { .. }
        | SecretError::TooLarge { .. } => Exit::Config,
        SecretError::Random(_) => Exit::Internal,
    };
    Failure::new(exit, error.to_string())
}
