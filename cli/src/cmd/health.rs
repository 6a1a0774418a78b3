//! `quipu health`: the health check of a container, which has neither a shell nor curl, and whose worker has no port.

use crate::failure::{Exit, Failure};
use std::io::{self, Write};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

const ANSWER: &[u8] = b"ready\n";
const PATIENCE: Duration = Duration::from_secs(3);
/// After a connection that could not be accepted, as when no file is left.
const PAUSE: Duration = Duration::from_millis(100);

/// Check that the node in this container is ready and responding
///
/// Exits with 0 if it is, and with 69 otherwise. A master is ready when it serves requests, and a worker when a master
/// has accepted it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  docker exec quipu-worker-1 quipu health")]
pub(crate) struct HealthArgs {}

impl HealthArgs {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let answer = async { UnixStream::connect(socket()?).await?.read_exact(&mut [0; ANSWER.len()]).await };
        match tokio::time::timeout(PATIENCE, answer).await {
            Ok(Ok(_)) => io::stdout().write_all(ANSWER).map_err(|error| Failure::write(&error, &"standard output")),
            Ok(Err(_)) => Err(Failure::new(Exit::Unavailable, "no node of this container is ready")
                .hint("outside a container, `quipu status` shows the state of a cluster")),
            Err(_) => Err(Failure::new(Exit::Unavailable, "the node of this container does not answer")),
        }
    }
}

/// An abstract name, which needs no folder to write to. Containers may share a network, so it has their processes' namespace.
fn socket() -> io::Result<String> {
    Ok(format!("\0quipu-health-{}", std::fs::read_link("/proc/self/ns/pid")?.display()))
}

/// Answers health checks from now on, if this node is the child of the first process.
pub(super) fn answer() {
    if std::os::unix::process::parent_id() != 1 {
        return;
    }
    let Ok(listener) = socket().and_then(UnixListener::bind) else { return };
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((mut asker, _)) => drop(asker.write_all(ANSWER).await),
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    });
}
