//! Contexts: clusters by name, for commands that use one.
//!
//! A context is a configuration file in the user's directory, and a file beside it names the current one. `quipu up` has
//! one called [`LOCAL`] while it runs; a lock on the file says that it does.

use super::{Config, ConfigError, Surroundings};
use crate::private::own_folder;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

/// The cluster of `quipu up`.
pub const LOCAL: &str = "local";
/// The environment variable for a context.
pub(super) const CONTEXT_VARIABLE: &str = "QUIPU_CONTEXT";
/// Characters of a name, which is that of a file too.
const NAME_CHARS_MAX: usize = 64;
const ENDING: &str = "toml";

/// The contexts of a user.
#[derive(Clone, Debug)]
pub struct Contexts {
    folder: PathBuf,
}

impl Contexts {
    /// `None` for a user without a home.
    pub fn of(surroundings: &Surroundings) -> Option<Self> {
        surroundings.user_folder().map(|folder| Self { folder: folder.join("contexts") })
    }

    /// Whether a context may have this name: letters, digits, `-`, `_` and inner points.
    pub fn is_name(name: &str) -> bool {
        let fits = |sign: char| sign.is_ascii_alphanumeric() || "-_.".contains(sign);
        !name.is_empty() && name.len() <= NAME_CHARS_MAX && !name.starts_with('.') && name.chars().all(fits)
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.{ENDING}"))
    }

    fn chosen(&self) -> PathBuf {
        self.folder.join("in-use")
    }

    /// The name of the one in use.
    pub fn in_use(&self) -> Option<String> {
        let name = fs::read_to_string(self.chosen()).ok()?;
        Some(name.trim().to_owned()).filter(|name| Self::is_name(name))
    }

    /// The names in their order, without that of a local cluster that has gone.
    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let name = |entry: fs::DirEntry| {
            let path = entry.path();
            let name = path.file_stem()?.to_str()?.to_owned();
            (path.extension()? == ENDING && Self::is_name(&name)).then_some(name)
        };
        let mut names: Vec<String> = entries.filter_map(name).filter(|name| self.is_there(name)).collect();
        names.sort_unstable();
        names
    }

    /// Whether there is such a context. [`LOCAL`] is there while its cluster is.
    pub(super) fn is_there(&self, name: &str) -> bool {
        match File::open(self.file(name)) {
            Ok(file) if name == LOCAL => file.try_lock_shared().is_err(),
            opened => opened.is_ok(),
        }
    }

    /// Makes a context of how this configuration reaches its cluster, or changes it.
    pub fn save(&self, name: &str, config: &Config) -> io::Result<()> {
        own_folder(&self.folder, |_| true)?;
        let path = self.file(name);
        // Whole or not at all: another command may read it now.
        let new = path.with_extension("new");
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&new)?;
        file.write_all(text(config).as_bytes())?;
        fs::rename(new, path)
    }

    /// The same for the cluster of `quipu up`, for as long as the file is held. `None` while another one has the name.
    pub fn hold_local(&self, config: &Config) -> io::Result<Option<File>> {
        own_folder(&self.folder, |_| true)?;
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(self.file(LOCAL))?;
        if file.try_lock().is_err() {
            return Ok(None);
        }
        file.set_len(0)?;
        (&file).write_all(text(config).as_bytes())?;
        Ok(Some(file))
    }

    /// Uses this one from now on, or none.
    pub fn choose(&self, name: Option<&str>) -> io::Result<()> {
        match name {
            Some(name) => {
                own_folder(&self.folder, |_| true)?;
                fs::write(self.chosen(), format!("{name}\n"))
            }
            None => match fs::remove_file(self.chosen()) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed,
            },
        }
    }

    /// Removes a context; if it is in use, none is afterwards.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.file(name))?;
        if self.in_use().as_deref() == Some(name) { self.choose(None) } else { Ok(()) }
    }

    pub(super) fn unknown(&self, name: &str, place: &str) -> ConfigError {
        ConfigError::UnknownContext { name: name.into(), place: place.into(), known: self.names() }
    }
}

/// The keys that a context has, so that nothing of another cluster is sent to its own: neither token nor namespace.
pub(super) const KEYS: [&str; 6] =
    ["client.cluster", "client.token_file", "client.ca_file", "client.namespace", "cluster.id", "cluster.secret_file"];

/// The file of a context.
fn text(config: &Config) -> String {
    let leaves = super::layers::leaves(config);
    let mut text = String::new();
    for key in KEYS {
        let Some(value) = leaves.get(key).filter(|value| !value.is_null()) else { continue };
        text += &format!("{key} = {value}\n");
    }
    text
}
