//! Errors of loading the configuration.

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A file exists (or was asked for) and can't be read.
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
        /// The file, variable or flag.
        origin: String,
        /// The most similar known key.
        nearest: Option<String>,
    },
    /// A value of the wrong type or outside its range.
    #[error("{origin}: {key} is invalid: {problem}")]
    BadValue {
        key: String,
        /// The file, variable or flag.
        origin: String,
        /// The problem, and a correct example.
        problem: String,
    },
    #[error("{origin}: there is no profile {name:?}; there are {}", known.join(", "))]
    UnknownProfile {
        name: String,
        /// The variable or flag.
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
        /// The variable, flag or file.
        origin: String,
        known: Vec<String>,
    },
    /// The variable contains a secret, not the name of its file.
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
