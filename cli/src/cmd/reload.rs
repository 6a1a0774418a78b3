//! Reloads a running node's configuration on SIGHUP, or when one of its files changes. SIGHUP also reopens the log
//! file.
//!
//! An error is logged, and the node keeps its configuration. A valid configuration is compared with the old one: each
//! key that differs is logged with both values, and is either applied or reported to need a restart.

use super::service_manager;
use crate::cmd::Sources;
use quipu_net::tasks;
use quipu_node::config::{Change, Config, ConfigError, Loaded, Shown, changes, is_live};
use quipu_node::live::Live;
use quipu_node::telemetry;
use quipu_spec::ids::Role;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The interval at which the configuration files are checked for changes. It is long enough to be cheap, and short
/// enough for an operator who waits for a change to take effect.
const PERIOD: Duration = Duration::from_secs(2);

/// A file's modification time and size. Saving the file in any editor changes at least one of the two.
type FileStamp = Option<(SystemTime, u64)>;

fn stamp(file: &Path) -> FileStamp {
    let facts = std::fs::metadata(file).ok()?;
    Some((facts.modified().ok()?, facts.len()))
}

fn stamp_all(files: &[PathBuf]) -> Vec<FileStamp> {
    files.iter().map(|file| stamp(file)).collect()
}

pub(crate) struct ConfigReloader {
    role: Role,
    sources: Sources,
    current: Loaded,
    stamps: Vec<FileStamp>,
    watched: Vec<WatchedFiles>,
    in_force: Live<Vec<Shown>>,
}

/// Files that the configuration names, with the callback that reloads them.
struct WatchedFiles {
    files: Vec<PathBuf>,
    stamps: Vec<FileStamp>,
    read: Box<dyn FnMut() + Send>,
}

#[derive(Debug)]
enum ReloadOutcome {
    Nothing,
    Changes(Vec<Change>),
    Refused(ConfigError),
}

impl ConfigReloader {
    pub(crate) fn new(role: Role, sources: Sources, current: Loaded) -> Self {
        // Record the files' modification times and sizes now, so that the first poll detects every change since the
        // start.
        let stamps = stamp_all(&current.files);
        Self { role, sources, current, stamps, watched: Vec::new(), in_force: Live::default() }
    }

    /// Makes each reload update the values of the reloadable configuration keys in `in_force`. The other keys keep the
    /// values that they had when the node started.
    pub(crate) fn showing(self, in_force: Live<Vec<Shown>>) -> Self {
        Self { in_force, ..self }
    }

    /// Calls `read` when one of these files has changed, and on SIGHUP.
    pub(crate) fn watch(mut self, files: Vec<PathBuf>, read: impl FnMut() + Send + 'static) -> Self {
        let stamps = stamp_all(&files);
        self.watched.push(WatchedFiles { files, stamps, read: Box::new(read) });
        self
    }

    fn read_watched(&mut self, is_asked: bool) {
        for WatchedFiles { files, stamps, read } in &mut self.watched {
            let before = std::mem::replace(stamps, stamp_all(files));
            if *stamps != before || is_asked {
                read();
            }
        }
    }

    /// Spawns a task that reloads the configuration on SIGHUP or when a file changes, until the node stops. `apply` is
    /// called with every valid new configuration, and must ignore the keys that need a restart.
    pub(crate) fn spawn(mut self, apply: impl Fn(&Config) + Send + 'static) -> std::io::Result<()> {
        let mut hangup: Signal = signal(SignalKind::hangup())?;
        tasks::spawn(async move {
            loop {
                let is_asked = tokio::select! {
                    _ = hangup.recv() => true,
                    () = tokio::time::sleep(PERIOD) => false,
                };
                if is_asked {
                    service_manager::reload(|| self.read(true, &apply));
                } else {
                    self.read(false, &apply);
                }
            }
        });
        Ok(())
    }

    fn read(&mut self, is_asked: bool, apply: &impl Fn(&Config)) {
        if is_asked && let Err(error) = telemetry::reopen_file() {
            tracing::error!(%error, "log file not reopened; still writing to the old one");
        }
        let outcome = self.reload(is_asked);
        if is_asked && let ReloadOutcome::Changes(changes) = &outcome {
            tracing::info!(changes = changes.len(), "configuration reloaded on SIGHUP");
        }
        self.report(outcome, apply);
        self.read_watched(is_asked);
    }

    /// Reloads the configuration if a file has changed or `is_asked` is set.
    fn reload(&mut self, is_asked: bool) -> ReloadOutcome {
        let stamps = stamp_all(&self.current.files);
        if std::mem::replace(&mut self.stamps, stamps) == self.stamps && !is_asked {
            return ReloadOutcome::Nothing;
        }
        match self.sources.load() {
            Ok(new) => {
                let changes = changes(self.role, &self.current.config, &new.config);
                self.current = new;
                ReloadOutcome::Changes(changes)
            }
            Err(error) => ReloadOutcome::Refused(error),
        }
    }

    fn report(&self, outcome: ReloadOutcome, apply: &impl Fn(&Config)) {
        let changes = match outcome {
            ReloadOutcome::Nothing => return,
            ReloadOutcome::Refused(error) => {
                tracing::error!(%error, "configuration is invalid; keeping the previous one");
                return;
            }
            ReloadOutcome::Changes(changes) => changes,
        };
        for Change { key, before, after, is_live } in &changes {
            if *is_live {
                tracing::info!(key, before, after, "configuration changed");
            } else {
                tracing::warn!(key, before, after, "configuration changed; this key needs a restart");
            }
        }
        if changes.iter().any(|change| change.key == "log.level") {
            let level = &self.current.config.log.level;
            if let Err(error) = telemetry::set_level(level) {
                tracing::error!(%error, "log level not changed");
            }
        }
        if changes.iter().any(|change| change.is_live) {
            apply(&self.current.config);
            let mut in_force = self.in_force.get().to_vec();
            in_force.retain(|setting| !is_live(&setting.key));
            in_force.extend(self.current.show().into_iter().filter(|setting| is_live(&setting.key)));
            in_force.sort_by(|one, other| one.key.cmp(&other.key));
            self.in_force.set(in_force);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_node::config::{ConfigSources, Overrides};
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::fs;

    fn reloader(dir: &Path) -> ConfigReloader {
        let config_sources =
            ConfigSources { working_dir: dir.to_owned(), environment: BTreeMap::new(), system_dir: dir.join("system") };
        let sources = Sources { config_sources, overrides: Overrides::new() };
        let loaded = sources.load().expect("a valid configuration");
        ConfigReloader::new(Role::Master, sources, loaded)
    }

    #[test]
    fn watched_files_reload_on_change_or_request() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let certificate = dir.path().join("cert.pem");
        fs::write(&certificate, "one").expect("written");
        let (reads, count) = std::sync::mpsc::channel();
        let files = vec![certificate.clone(), dir.path().join("key.pem")];
        let mut reloader = reloader(dir.path()).watch(files, move || reads.send(()).expect("counted"));
        let mut reads_after = |is_asked| {
            reloader.read_watched(is_asked);
            count.try_iter().count()
        };
        assert_eq!((reads_after(false), reads_after(true), reads_after(false)), (0, 1, 0));
        fs::write(&certificate, "another").expect("written");
        assert_eq!((reads_after(false), reads_after(false)), (1, 0));
        fs::write(dir.path().join("key.pem"), "a key").expect("written");
        assert_eq!(reads_after(false), 1);
    }

    #[test]
    fn config_reload_applies_only_keys_that_need_no_restart() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("quipu.toml");
        let mut reloader = reloader(dir.path());
        let applied = RefCell::new(Vec::new());
        let follow = |reloader: &mut ConfigReloader, is_asked| {
            let outcome = reloader.reload(is_asked);
            let described = format!("{outcome:?}");
            reloader.report(outcome, &|config: &Config| applied.borrow_mut().push(config.limits.rows_max));
            described
        };
        assert_eq!(follow(&mut reloader, false), "Nothing");
        // The file did not exist at the start.
        fs::write(&file, "[limits]\nrows_max = 1000\n").expect("written");
        assert!(follow(&mut reloader, false).contains("limits.rows_max"));
        assert_eq!(follow(&mut reloader, false), "Nothing");
        // An invalid value is refused with its key, and the old value stays, also for the next comparison.
        fs::write(&file, "[limits]\nrows_max = 0 # wrong\n").expect("written");
        assert!(follow(&mut reloader, false).contains("limits.rows_max"));
        assert_eq!(reloader.current.config.limits.rows_max, 1_000);
        // A key that needs a restart is reported and not applied.
        fs::write(&file, "[limits]\nrows_max = 1000\ntokens_max = 5\n").expect("written");
        let described = follow(&mut reloader, false);
        assert!(described.contains("tokens_max") && described.contains("is_live: false"), "{described}");
        assert_eq!(*applied.borrow(), [1_000]);
        // SIGHUP reloads even an unchanged file.
        assert_eq!(follow(&mut reloader, true), "Changes([])");
        fs::remove_file(&file).expect("removed");
        assert!(follow(&mut reloader, false).contains("limits.rows_max"));
        assert_eq!(applied.borrow().last(), Some(&Config::default().limits.rows_max));
    }
}
