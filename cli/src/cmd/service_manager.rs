//! Tells the service manager how this process is (`sd_notify`), where one listens.

use quipu_net::tasks;
use sd_notify::NotifyState;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Sends the states. A leading `@` names an abstract socket, which `sd_notify::notify` would take for a path.
fn notify(states: &[NotifyState<'_>]) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let message: String = states.iter().map(|state| format!("{state}\n")).collect();
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}

fn tell(states: &[NotifyState<'_>]) {
    if let Err(error) = notify(states) {
        tracing::warn!(%error, "service manager not notified");
    }
}

/// It does not serve yet.
pub(crate) fn starting(status: &str) {
    tell(&[NotifyState::Status(status)]);
}

/// It serves. From now on the manager also hears that the runtime is alive, if it wants to.
pub(crate) fn ready(status: &str) {
    super::health::started();
    tell(&[NotifyState::Ready, NotifyState::Status(status)]);
    if let Some(patience) = sd_notify::watchdog_enabled() {
        tasks::spawn(async move {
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
