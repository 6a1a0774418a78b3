//! Errors of loading the configuration.

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A configuration file can't be read, although it exists or the user named it explicitly.
    #[error("read configuration {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("configuration {} is not valid TOML: {problem}", path.display())]
    Syntax {
        path: PathBuf,
        /// The parser's message, with line and column.
        problem: String,
    },
    /// A key that does not exist.
    #[error("{origin}: unknown key {key}; {}", suggestion(nearest.as_deref()))]
    UnknownKey {
        key: String,
        /// The file, environment variable or flag that set the key.
        origin: String,
        /// The most similar known key.
        nearest: Option<String>,
    },
    /// A value of the wrong type or outside its range.
    #[error("{origin}: {key} is invalid: {problem}")]
    BadValue {
        key: String,
        /// The file, environment variable or flag that set the value.
        origin: String,
        /// What is wrong with the value, and an example of a valid value.
        problem: String,
    },
    #[error("{origin}: there is no profile {name:?}; there are {}", known.join(", "))]
    UnknownProfile {
        name: String,
        /// The environment variable or flag that selected the profile.
        origin: String,
        /// The defined profiles.
        known: Vec<String>,
    },
    #[error("{origin}: there is no context {name:?}; {}", if known.is_empty() {
        "`quipu context add` creates one, and `quipu context use --none` selects none".into()
    } else {
        format!("the contexts are: {}; `quipu context use` chooses another one, or --none", known.join(", "))
    })]
    UnknownContext {
        name: String,
        /// The environment variable, flag or file that selected the context.
        origin: String,
        known: Vec<String>,
    },
    /// An environment variable contains a secret itself, instead of the path of a file with the secret.
    #[error("{variable} is not read; write the secret to a file that only you can read, and set {instead} to its path")]
    SecretInEnvironment {
        variable: &'static str,
        /// The variable to use instead.
        instead: &'static str,
    },
}

fn suggestion(nearest: Option<&str>) -> String {
    match nearest {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => "see quipu config show for all keys".into(),
    }
}
