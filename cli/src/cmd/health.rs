//! `quipu health`: health probes for containers. The image has neither a shell nor curl, and a worker has no HTTP port.

use crate::failure::{Exit, Failure};
use quipu_net::tasks;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

const TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after a failed `accept`, for example when file descriptors have run out.
const PAUSE: Duration = Duration::from_millis(100);

/// Whether this process has printed its ready line.
static HAS_STARTED: AtomicBool = AtomicBool::new(false);
/// The readiness check, which returns whether this node can work now.
static IS_READY: OnceLock<Box<dyn Fn() -> bool + Send + Sync>> = OnceLock::new();

/// A node's answer to a health probe. Each state implies the states listed before it.
#[derive(Clone, Copy, Debug)]
enum ProbeState {
    Live,
    Started,
    Ready,
}

/// Check the node in this container
///
/// Exits with 0 if the node has started and responds, and with 69 otherwise. A master has started when it first serves
/// requests, and a worker when a master first accepts it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  docker exec quipu-worker-1 quipu health
  kubectl exec quipu-master-0 -- quipu health --ready")]
pub(crate) struct HealthArgs {
    /// Liveness: only require that the process responds, even if it has no master or leader
    #[arg(long, conflicts_with = "ready")]
    live: bool,
    /// Readiness: also require that a worker has a master now, or that a master has caught up and knows the leader
    #[arg(long)]
    ready: bool,
}

impl HealthArgs {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (wanted, word) = if self.live {
            (ProbeState::Live, "live")
        } else if self.ready {
            (ProbeState::Ready, "ready")
        } else {
            (ProbeState::Started, "ready")
        };
        let answer = async { UnixStream::connect(socket()?).await?.read_u8().await };
        match tokio::time::timeout(TIMEOUT, answer).await {
            Ok(Ok(state)) if state >= wanted as u8 => {
                writeln!(io::stdout(), "{word}").map_err(|error| Failure::write(&error, &"standard output"))
            }
            Ok(Ok(_)) => {
                Err(Failure::new(Exit::Unavailable, "the node of this container is not ready; its log says why"))
            }
            Ok(Err(_)) => Err(Failure::new(Exit::Unavailable, "no node of this container is ready")
                .hint("outside a container, `quipu status` shows the state of a cluster")),
            Err(_) => Err(Failure::new(Exit::Unavailable, "the node of this container does not answer")),
        }
    }
}

/// Returns the name of the probe socket. It is abstract, so that it needs no writable directory, and includes the PID
/// namespace, because containers may share a network namespace.
fn socket() -> io::Result<String> {
    Ok(format!("\0quipu-health-{}", std::fs::read_link("/proc/self/ns/pid")?.display()))
}

/// Starts answering probes, if this node is a child of PID 1. A second call has no effect.
pub(super) fn serve() {
    if std::os::unix::process::parent_id() != 1 {
        return;
    }
    let Ok(listener) = socket().and_then(UnixListener::bind) else { return };
    tasks::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((mut probe, _)) => drop(probe.write_u8(state() as u8).await),
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    });
}

fn state() -> ProbeState {
    if !HAS_STARTED.load(Ordering::Relaxed) {
        ProbeState::Live
    } else if IS_READY.get().is_none_or(|is_ready| is_ready()) {
        ProbeState::Ready
    } else {
        ProbeState::Started
    }
}

pub(super) fn started() {
    HAS_STARTED.store(true, Ordering::Relaxed);
    serve();
}

/// Sets the function that readiness probes call to find out whether this node is ready.
pub(super) fn follow(is_ready: impl Fn() -> bool + Send + Sync + 'static) {
    IS_READY.get_or_init(|| Box::new(is_ready));
}
