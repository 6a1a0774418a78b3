//! Contexts: named clusters for client commands.
//!
//! A context is a configuration file in the user's directory, and another file in that directory records which context
//! is current. `quipu up` provides the context [`LOCAL`], and holds a lock on that context's file while it runs.

use super::{Config, ConfigError, ConfigSources};
use crate::private::own_dir;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

/// Name of the context for the cluster of `quipu up`.
pub const LOCAL: &str = "local";
/// The environment variable that selects a context.
pub(super) const CONTEXT_VARIABLE: &str = "QUIPU_CONTEXT";
/// Maximum length of a context's name, which is also a file name.
const NAME_CHARS_MAX: usize = 64;
const EXTENSION: &str = "toml";

/// The contexts of a user.
#[derive(Clone, Debug)]
pub struct Contexts {
    dir: PathBuf,
}

impl Contexts {
    /// Returns the user's contexts, or `None` if the user has no home directory.
    pub fn from_sources(config_sources: &ConfigSources) -> Option<Self> {
        config_sources.user_dir().map(|dir| Self { dir: dir.join("contexts") })
    }

    /// Whether `name` is a valid context name: letters, digits, `-`, `_` and `.`, without a leading dot.
    pub fn is_name(name: &str) -> bool {
        let fits = |sign: char| sign.is_ascii_alphanumeric() || "-_.".contains(sign);
        !name.is_empty() && name.len() <= NAME_CHARS_MAX && !name.starts_with('.') && name.chars().all(fits)
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.{EXTENSION}"))
    }

    fn chosen(&self) -> PathBuf {
        self.dir.join("in-use")
    }

    /// Returns the name of the current context.
    pub fn in_use(&self) -> Option<String> {
        self.read_in_use().ok()?
    }

    /// Like [`Self::in_use`], but reports a failure of the storage, which must not send a job to another cluster.
    pub(super) fn read_in_use(&self) -> Result<Option<String>, ConfigError> {
        use io::ErrorKind::{InvalidData, NotADirectory, NotFound, PermissionDenied};
        match fs::read_to_string(self.chosen()) {
            Ok(name) => Ok(Some(name.trim().to_owned()).filter(|name| Self::is_name(name))),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied | InvalidData) => Ok(None),
            Err(source) => Err(ConfigError::Read { path: self.chosen(), source }),
        }
    }

    /// Returns the sorted names of all contexts. Omits [`LOCAL`] if its cluster has stopped.
    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let name = |entry: fs::DirEntry| {
            let path = entry.path();
            let name = path.file_stem()?.to_str()?.to_owned();
            (path.extension()? == EXTENSION && Self::is_name(&name)).then_some(name)
        };
        let mut names: Vec<String> = entries.filter_map(name).filter(|name| self.is_there(name)).collect();
        names.sort_unstable();
        names
    }

    /// Whether the context exists. [`LOCAL`] exists only while its cluster runs.
    pub(super) fn is_there(&self, name: &str) -> bool {
        match File::open(self.file(name)) {
            Ok(file) if name == LOCAL => file.try_lock_shared().is_err(),
            opened => opened.is_ok(),
        }
    }

    /// Creates or replaces a context with the connection settings of `config`.
    pub fn save(&self, name: &str, config: &Config) -> io::Result<()> {
        own_dir(&self.dir, |_| true)?;
        let path = self.file(name);
        // Replace the file atomically, because another command may be reading it.
        let new = path.with_extension("new");
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&new)?;
        file.write_all(text(config).as_bytes())?;
        fs::rename(new, path)
    }

    /// Saves the `local` context for `quipu up`. The context is valid until the returned file is closed. Returns `None`
    /// if another local cluster is already using the context.
    pub fn hold_local(&self, config: &Config) -> io::Result<Option<File>> {
        own_dir(&self.dir, |_| true)?;
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(self.file(LOCAL))?;
        if file.try_lock().is_err() {
            return Ok(None);
        }
        file.set_len(0)?;
        (&file).write_all(text(config).as_bytes())?;
        Ok(Some(file))
    }

    /// Makes `name` the current context. With `None`, no context is current.
    pub fn choose(&self, name: Option<&str>) -> io::Result<()> {
        match name {
            Some(name) => {
                own_dir(&self.dir, |_| true)?;
                fs::write(self.chosen(), format!("{name}\n"))
            }
            None => match fs::remove_file(self.chosen()) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed,
            },
        }
    }

    /// Removes a context, and deselects it if it is the current one.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.file(name))?;
        if self.in_use().as_deref() == Some(name) { self.choose(None) } else { Ok(()) }
    }

    pub(super) fn unknown(&self, name: &str, origin: &str) -> ConfigError {
        ConfigError::UnknownContext { name: name.into(), origin: origin.into(), known: self.names() }
    }
}

/// The configuration keys that a context always overrides, so that a token or namespace that is configured for another
/// cluster is never sent to the context's cluster.
pub(super) const KEYS: [&str; 6] =
    ["client.cluster", "client.token_file", "client.ca_file", "client.namespace", "cluster.id", "cluster.secret_file"];

/// Returns the connection settings of `config` as the text of a context file.
fn text(config: &Config) -> String {
    let leaves = super::keys::leaves(config);
    let mut text = String::new();
    for key in KEYS {
        let Some(value) = leaves.get(key).filter(|value| !value.is_null()) else { continue };
        text += &format!("{key} = {value}\n");
    }
    text
}
