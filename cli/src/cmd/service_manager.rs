//! Reports this process's state to the service manager (`sd_notify`), if there is one.

use quipu_net::tasks;
use sd_notify::NotifyState;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Sends `states` to the service manager. This does not use `sd_notify::notify`, which would mistake the address of an
/// abstract socket (with a leading `@`) for a path.
fn notify(states: &[NotifyState<'_>]) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let message: String = states.iter().map(|state| format!("{state}\n")).collect();
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}

fn report(states: &[NotifyState<'_>]) {
    if let Err(error) = notify(states) {
        tracing::warn!(%error, "service manager not notified");
    }
}

/// Reports the status of a node that is still starting.
pub(crate) fn starting(status: &str) {
    report(&[NotifyState::Status(status)]);
}

/// Reports that the node is ready, and starts the watchdog pings if the service manager wants them.
pub(crate) fn ready(status: &str) {
    super::health::started();
    report(&[NotifyState::Ready, NotifyState::Status(status)]);
    if let Some(time_limit) = sd_notify::watchdog_enabled() {
        tasks::spawn(async move {
            loop {
                report(&[NotifyState::Watchdog]);
                tokio::time::sleep(time_limit / 2).await;
            }
        });
    }
}

/// Reports that the node was asked to stop and is finishing its work.
pub(crate) fn stopping() {
    report(&[NotifyState::Stopping, NotifyState::Status("stopping: finishing work in progress first")]);
}

/// Runs `read`, and reports the state "reloading" to the service manager while it runs.
pub(crate) fn reload(read: impl FnOnce()) {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => report(&[NotifyState::Reloading, now]),
        Err(_) => report(&[NotifyState::Reloading]),
    }
    read();
    report(&[NotifyState::Ready]);
}
