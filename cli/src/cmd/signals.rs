//! Ctrl-C: the first one asks the command to cancel its job and clean up, the second one ends the process at once.

use crate::failure::{Exit, Failure};
use quipu_dataset::Cancel;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Signals that come together are one request to stop: `timeout` sends one to its command, and one to their group.
const ONE_REQUEST: Duration = Duration::from_millis(100);

/// Requests to stop, by SIGINT, SIGTERM, and where it is said by SIGHUP.
pub(crate) struct StopRequests {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Option<Signal>,
    last: Option<Instant>,
}

impl StopRequests {
    pub(crate) fn listen() -> std::io::Result<Self> {
        let (interrupt, terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        Ok(Self { interrupt, terminate, hang_up: None, last: None })
    }

    /// A terminal that closes sends SIGHUP.
    pub(crate) fn and_hang_up(self) -> std::io::Result<Self> {
        Ok(Self { hang_up: Some(signal(SignalKind::hangup())?), ..self })
    }

    pub(crate) async fn next(&mut self) {
        let Self { interrupt, terminate, hang_up, last } = self;
        loop {
            let hung_up = async {
                match hang_up {
                    Some(hang_up) => hang_up.recv().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                _ = hung_up => {}
            }
            if last.is_none_or(|last| last.elapsed() >= ONE_REQUEST) {
                *last = Some(Instant::now());
                return;
            }
        }
    }
}

/// Runs a command that has nothing to cancel or clean up, so that the first signal ends it.
pub(crate) async fn until_interrupted(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let mut requests =
        StopRequests::listen().map_err(|error| Failure::new(Exit::Internal, format!("listen for signals: {error}")))?;
    tokio::select! {
        outcome = command => outcome,
        () = requests.next() => Err(super::runner::interrupted()),
    }
}

#[derive(Clone)]
pub(crate) struct Signals {
    interrupted: watch::Receiver<bool>,
    pub(crate) cancel: Cancel,
}

impl Signals {
    pub(crate) fn listen() -> std::io::Result<Self> {
        let mut requests = StopRequests::listen()?;
        let (sender, interrupted) = watch::channel(false);
        let signals = Self { interrupted, cancel: Cancel::default() };
        let own = signals.clone();
        tokio::spawn(async move {
            loop {
                requests.next().await;
                if sender.send_replace(true) {
                    // The command's own task may be stuck in a write to a reader that does not read.
                    own.cancel.cancel();
                    std::process::exit(i32::from(Exit::Interrupted as u8));
                }
            }
        });
        Ok(signals)
    }

    /// Signals that never come, for tests.
    #[cfg(test)]
    pub(crate) fn silent() -> (watch::Sender<bool>, Self) {
        let (sender, interrupted) = watch::channel(false);
        (sender, Self { interrupted, cancel: Cancel::default() })
    }

    pub(crate) async fn first(&self) {
        let mut interrupted = self.interrupted.clone();
        if interrupted.wait_for(|came| *came).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Registers a temporary file that a second signal removes before the process ends. It can stay registered after
    /// its end, because no other file gets its random name.
    pub(crate) fn leftover(&self, path: Option<PathBuf>) {
        if let Some(path) = path {
            self.cancel.remove_on_cancel(path);
        }
    }
}
