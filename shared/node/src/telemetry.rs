//! Logs and traces.
//!
//! Logs go to stderr, or to the file of `log.file`; stdout is for data. A line has a constant lower-case message and
//! its data in fields, which have the same names everywhere:
//!
//! | field | meaning |
//! |---|---|
//! | `job_id shard_id attempt epoch` | the unit of work |
//! | `node_id worker_id role generation` | the node; `worker_id` is one connection of one worker |
//! | `elapsed_ms bytes rows` | quantities, with their units |
//! | `error` | the error, formatted with `%` |
//! | `trace_id` | ties together what one command caused, on all nodes |
//!
//! ERROR means that a person must act, WARN that a person may want to know, INFO reports normal events, with lines per
//! job or node but not per shard. Events of single shards are logged at DEBUG.
//!
//! One trace id connects the client's command with the executor's span. The client creates a [`TraceParent`], or takes
//! its caller's, and sends it with the job. Each process passes it on, except that a process that exports traces passes
//! on the context of its own [`spans::TraceSpan`], which has the same trace id. Log lines have that id in a field, so
//! that lines and traces can be matched, whether or not traces are exported ([`export`]).

pub mod export;
mod file;
pub mod spans;

use crate::config::{LogConfig, LogFormat};
use file::LogFile;
use parking_lot::Mutex;
use quipu_spec::trace::TraceParent;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::OnceLock;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Registry, reload};

/// Prefix of the log targets of our own crates.
const OWN: &str = "quipu";
/// The log filter for dependencies, whose INFO and DEBUG messages only help their authors. `ractor_cluster` is limited
/// to errors, because it warns even about planned disconnects, which the link already logs with their reason.
/// `openraft` is off, because it reports every unanswered message, and masters already log leader changes and why the
/// job log stopped.
const LIBRARIES: &str = "warn,ractor_cluster=error,openraft=off";

static LEVEL: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();
/// The log file; unset if logs go to stderr.
static FILE: OnceLock<Mutex<LogFile>> = OnceLock::new();

#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    #[error("log level {level:?}: {source}; use error, warn, info, debug, trace or off, or info,quipu_master=debug")]
    BadLevel { level: String, source: tracing_subscriber::filter::ParseError },
    /// Logging is not initialised, so its level can't be changed.
    #[error("change the log level: logging was not started")]
    NotStarted,
    #[error("open the log file {path} (log.file): {problem}")]
    File { path: PathBuf, problem: io::Error },
    #[error("start logging: {0}")]
    AlreadyStarted(#[from] TryInitError),
    #[error("export traces to {endpoint}: {problem}; telemetry.otlp_endpoint is such as http://127.0.0.1:4317")]
    Collector { endpoint: String, problem: String },
}

/// Writes log lines to the log file if there is one, and otherwise to stderr.
struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match FILE.get() {
            Some(file) => file.lock().write(line),
            None => io::stderr().write(line),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts logging to the configured file or to stderr, at `level` instead of the configured level. Call it once, at
/// startup.
///
/// Colours are used only on terminals, and never if `NO_COLOR` is set. Fails if `level` does not parse, the file can't
/// be written, or logging has already started.
pub fn init(config: &LogConfig, level: &str) -> Result<(), TelemetryError> {
    let (filter, handle) = reload::Layer::new(filter(level)?);
    // Ignore the error if `LEVEL` is already set: a second call of `init` fails at `try_init` below.
    let _ = LEVEL.set(handle);
    if let Some(path) = &config.file {
        let file = LogFile::open(path, config.file_bytes_max)
            .map_err(|problem| TelemetryError::File { path: path.clone(), problem })?;
        let _ = FILE.set(Mutex::new(file));
    }
    let registry = tracing_subscriber::registry().with(filter);
    match config.format {
        LogFormat::Text => {
            let is_terminal = config.file.is_none() && io::stderr().is_terminal();
            let colours = colours(is_terminal, std::env::var_os("NO_COLOR").as_deref());
            let layer = tracing_subscriber::fmt::layer().with_writer(|| LogWriter).with_ansi(colours);
            registry.with(layer).try_init()?;
        }
        LogFormat::Json => {
            let layer = tracing_subscriber::fmt::layer().with_writer(|| LogWriter).json().flatten_event(true);
            registry.with(layer).try_init()?;
        }
    }
    Ok(())
}

/// Reopens the log file, which may have been moved. Does nothing if logs go to stderr.
pub fn reopen_file() -> io::Result<()> {
    FILE.get().map_or(Ok(()), |file| file.lock().reopen())
}

/// Changes the level of the log that [`init`] started. Fails if `level` does not parse, or logging was not started.
pub fn set_level(level: &str) -> Result<(), TelemetryError> {
    let filter = filter(level)?;
    LEVEL.get().ok_or(TelemetryError::NotStarted)?.reload(filter).map_err(|_| TelemetryError::NotStarted)
}

/// Builds the log filter. A bare level applies to our own crates; dependencies log from WARN up, unless a directive
/// names them.
fn filter(level: &str) -> Result<EnvFilter, TelemetryError> {
    let bad = |source| TelemetryError::BadLevel { level: level.to_owned(), source };
    // Validate `level` as it was given, because the rewriting below could hide a syntax error.
    EnvFilter::try_new(level).map_err(bad)?;
    let directives = level.split(',').map(|directive| match directive.trim().parse::<LevelFilter>() {
        Ok(own) if own >= LevelFilter::WARN && !directive.trim().is_empty() => format!("{LIBRARIES},{OWN}={own}"),
        _ => directive.to_owned(),
    });
    EnvFilter::try_new(directives.collect::<Vec<_>>().join(",")).map_err(bad)
}

/// Whether to use colours. Any non-empty `NO_COLOR` disables them; see <https://no-color.org>.
fn colours(terminal: bool, no_color: Option<&std::ffi::OsStr>) -> bool {
    terminal && no_color.is_none_or(std::ffi::OsStr::is_empty)
}

/// Begins a new trace, which is marked as sampled with probability `sample_ratio`. The decision is the same that the
/// OpenTelemetry SDK's sampler makes for the trace id.
pub fn new_trace(sample_ratio: f64) -> TraceParent {
    // All bits of the trace id are random, because samplers decide by its low bits. Zero is not a valid trace id.
    let trace_id = rand::random::<u128>().max(1);
    // Like the OpenTelemetry SDK, sample by comparing 63 bits of the trace id with a bound. An `f64` is precise enough
    // to compute the bound.
    let bound = (sample_ratio.clamp(0.0, 1.0) * (1_u64 << 63) as f64) as u64;
    let flags = if (trace_id as u64) >> 1 < bound { TraceParent::SAMPLED } else { 0 };
    TraceParent { trace_id, parent_id: rand::random::<u64>().max(1), flags }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::sync::Arc;

    #[derive(Clone, Default)]
    struct Captured(Arc<Mutex<Vec<u8>>>);

    impl Write for Captured {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    impl Captured {
        fn text(&self) -> String {
            String::from_utf8(self.0.lock().clone()).unwrap()
        }
    }

    fn logged(level: &str, log: impl FnOnce()) -> String {
        let captured = Captured::default();
        let writer = captured.clone();
        let layer = tracing_subscriber::fmt::layer().json().flatten_event(true).with_writer(move || writer.clone());
        let subscriber = tracing_subscriber::registry().with(filter(level).unwrap()).with(layer);
        tracing::subscriber::with_default(subscriber, log);
        captured.text()
    }

    #[test]
    fn new_traces_follow_sample_ratio() {
        let sampled = |ratio| (0..2000).map(|_| usize::from(new_trace(ratio).is_sampled())).sum::<usize>();
        assert_eq!((sampled(0.0), sampled(1.0)), (0, 2000));
        // Twenty standard deviations either way.
        assert!((553..=1447).contains(&sampled(0.5)));
    }

    #[test]
    fn dependencies_log_at_warn_level_by_default() {
        let chat = || {
            tracing::info!(target: "ractor::actor", "chatter");
            tracing::info!(target: "a_library_of_next_year", "chatter");
            tracing::warn!(target: "ractor_cluster::node", "a session has ended");
            tracing::warn!(target: "ractor::actor", "an actor has failed");
            tracing::debug!(target: "quipu_master", "detail");
        };
        let lines = |level| logged(level, chat).lines().count();
        assert_eq!(lines("info"), 1);
        assert_eq!(lines("debug"), 2);
        assert_eq!(lines("info,ractor=info"), 2);
        assert_eq!(lines("quipu_master=debug,INFO"), 2);
        assert_eq!(lines("info,ractor_cluster=info"), 2);
        assert_eq!(lines("warn"), 1);
        assert_eq!(lines("error"), 0);
        assert_eq!(lines("off"), 0);
    }

    #[test]
    fn error_names_the_invalid_log_level() {
        let error = filter("quipu=loud").err().unwrap().to_string();
        assert!(error.contains("quipu=loud") && error.contains("debug"), "{error}");
    }

    #[test]
    fn log_colours_need_a_terminal_and_can_be_disabled_by_the_environment() {
        let set = |value: &'static str| Some(std::ffi::OsStr::new(value));
        assert!(colours(true, None));
        assert!(colours(true, set("")));
        assert!(!colours(true, set("1")));
        assert!(!colours(false, None));
    }

    #[test]
    fn initialising_logging_twice_is_an_error() {
        let first = init(&LogConfig { format: LogFormat::Json, ..LogConfig::default() }, "warn");
        let second = init(&LogConfig::default(), "info");
        assert!(first.is_ok());
        assert!(matches!(second, Err(TelemetryError::AlreadyStarted(_))));
    }
}
