//! Tells the service manager how this process is (`sd_notify`), where one listens.

use sd_notify::NotifyState;

fn tell(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "service manager not notified");
    }
}

/// It does not serve yet.
pub(crate) fn starting(status: &str) {
    tell(&[NotifyState::Status(status)]);
}

/// It serves. From now on the manager also hears that the runtime is alive, if it wants to.
pub(crate) fn ready(status: &str) {
    super::health::answer();
    tell(&[NotifyState::Ready, NotifyState::Status(status)]);
    if let Some(patience) = sd_notify::watchdog_enabled() {
        tokio::spawn(async move {
            loop {
                tell(&[NotifyState::Watchdog]);
                tokio::time::sleep(patience / 2).await;
            }
        });
    }
}

/// It was told to end, and finishes what it has.
pub(crate) fn stopping() {
    tell(&[NotifyState::Stopping, NotifyState::Status("stopping: finishing work in progress first")]);
}

/// Reads its configuration again.
pub(crate) fn reload(read: impl FnOnce()) {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => tell(&[NotifyState::Reloading, now]),
        Err(_) => tell(&[NotifyState::Reloading]),
    }
    read();
    tell(&[NotifyState::Ready]);
}
