//! Handles Ctrl-C. The first signal asks the command to cancel its job and clean up; the second ends the process at
//! once.

use crate::failure::{Exit, Failure};
use quipu_dataset::Cancel;
use quipu_net::tasks;
use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Signals within this interval count as one request to stop, because the `timeout` utility signals both its child and
/// the whole process group.
const ONE_REQUEST: Duration = Duration::from_millis(100);

/// A stream of stop requests: SIGINT, SIGTERM and optionally SIGHUP.
pub struct StopRequests {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Option<Signal>,
    last: Option<Instant>,
}

impl StopRequests {
    pub fn listen() -> std::io::Result<Self> {
        let (interrupt, terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        Ok(Self { interrupt, terminate, hang_up: None, last: None })
    }

    /// Also listens for SIGHUP, which a closing terminal sends.
    pub fn and_hang_up(self) -> std::io::Result<Self> {
        Ok(Self { hang_up: Some(signal(SignalKind::hangup())?), ..self })
    }

    pub async fn next(&mut self) {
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

/// Tracks whether a command has been interrupted by a signal. Until [`Self::listen`] is called, a signal has its
/// default effect.
#[derive(Clone, Default)]
pub struct Signals {
    interrupted: watch::Sender<bool>,
    /// Whether the command must keep running after the first signal, because it is cleaning up or may have committed
    /// its output.
    is_handled: Arc<AtomicBool>,
    pub(crate) cancel: Cancel,
}

impl Signals {
    /// Installs the signal handlers. Call it at most once.
    pub fn listen(&self) -> Result<Self, Failure> {
        let mut requests = StopRequests::listen()
            .map_err(|error| Failure::new(Exit::Internal, format!("listen for signals: {error}")))?;
        let own = self.clone();
        tasks::spawn(async move {
            loop {
                requests.next().await;
                if own.interrupted.send_replace(true) {
                    // This is the second signal. Exit from this task, because the command's task may be blocked on a
                    // write to a stalled reader.
                    own.cancel.cancel();
                    std::process::exit(i32::from(Exit::Interrupted as u8));
                }
            }
        });
        Ok(self.clone())
    }

    /// Interrupts the command as a first signal would.
    pub(crate) fn interrupt(&self) {
        self.interrupted.send_replace(true);
    }

    /// Returns `Signals` for tests, which ignore real signals, and a sender that simulates a signal.
    pub(crate) fn silent() -> (watch::Sender<bool>, Self) {
        let signals = Self::default();
        (signals.interrupted.clone(), signals)
    }

    /// Runs a command. The first signal drops the command's future, unless the command is waiting in [`Self::first`] in
    /// order to clean up.
    pub async fn supervise(&self, command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
        let is_unhandled = async {
            self.arrival().await;
            // Yield, so that the command is polled first and can handle the signal.
            tokio::task::yield_now().await;
            !self.is_handled.load(Ordering::Relaxed)
        };
        tokio::select! {
            biased;
            outcome = command => outcome,
            true = is_unhandled => Err(super::runner::interrupted()),
        }
    }

    /// Waits for the first signal. The caller must then end the command.
    pub async fn first(&self) {
        // The watch channel wakes its receivers one by one, so `supervise` may poll this future before the channel has
        // woken it. Check `has_arrived` on each poll, so that the signal is not missed.
        let mut arrival = pin!(self.arrival());
        poll_fn(|context| if self.has_arrived() { Poll::Ready(()) } else { arrival.as_mut().poll(context) }).await;
        self.is_handled.store(true, Ordering::Relaxed);
    }

    /// Makes `supervise` let the command finish after a first signal. Call it once the output may get committed,
    /// because the exit code must show whether the commit happened. [`Self::first`] still returns on a signal.
    pub(crate) fn await_outcome(&self) {
        self.is_handled.store(true, Ordering::Relaxed);
    }

    /// Returns whether a signal has arrived, without waiting. Synchronous code uses this instead of [`Self::first`].
    pub(crate) fn has_arrived(&self) -> bool {
        *self.interrupted.borrow()
    }

    async fn arrival(&self) {
        // `wait_for` fails only if the channel has no sender. `self` holds a sender, so the result can be ignored.
        let _ = self.interrupted.subscribe().wait_for(|came| *came).await;
    }

    /// Awaits `work`, a file operation that may block indefinitely, such as reading a pipe. Fails as soon as the user
    /// interrupts.
    pub(crate) async fn interruptible<T, E: Into<Failure>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            () = self.first() => {
                // Remove the temporary files here, because the process would exit before the blocked thread could
                // remove them.
                self.cancel.cancel();
                Err(super::runner::interrupted())
            }
            done = work => done.map_err(Into::into),
        }
    }

    /// Registers a temporary file that a second signal removes before the process exits. The path can stay registered
    /// after the file is gone, because no other file gets its random name.
    pub fn leftover(&self, path: Option<PathBuf>) {
        if let Some(path) = path {
            self.cancel.remove_on_cancel(path);
        }
    }
}

/// Runs `work`, which may block indefinitely, such as on a pipe, on a blocking thread. Fails as soon as the user
/// interrupts.
pub async fn blocking<T: Send + 'static>(
    signals: &Signals,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let crashed = |error| Failure::new(Exit::Internal, format!("read the table: {error}"));
    signals.interruptible(async { tasks::spawn_blocking(work).await.map_err(crashed)? }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_signal_ends_pending_command() {
        let (interrupt, signals) = Signals::silent();
        interrupt.send_replace(true);
        assert_eq!(signals.supervise(std::future::pending()).await.unwrap_err().exit, Exit::Interrupted);
    }

    #[tokio::test(start_paused = true)]
    async fn signal_during_commit_lets_the_command_finish() {
        let (interrupt, signals) = Signals::silent();
        let command = async {
            signals.await_outcome();
            interrupt.send_replace(true);
            tokio::time::sleep(Duration::from_secs(60)).await;
            Ok(())
        };
        assert!(signals.supervise(command).await.is_ok());
    }

    #[test]
    fn polling_detects_a_signal_before_the_task_is_woken() {
        let (interrupt, signals) = Signals::silent();
        let (mut first, mut context) =
            (pin!(signals.first()), std::task::Context::from_waker(std::task::Waker::noop()));
        assert!(first.as_mut().poll(&mut context).is_pending());
        interrupt.send_if_modified(|came| std::mem::replace(came, true));
        assert!(first.poll(&mut context).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn handled_signal_lets_cleanup_finish() {
        let (interrupt, signals) = Signals::silent();
        interrupt.send_replace(true);
        let command = async {
            signals.first().await;
            tokio::time::sleep(Duration::from_secs(60)).await;
            Err(Failure::usage("cleaned up"))
        };
        assert_eq!(signals.supervise(command).await.unwrap_err().exit, Exit::Usage);
    }
}
