//! Test support for commands: a session on a cluster in memory.

use crate::cmd::signals::Signals;
use crate::cmd::{Session, Terminal};
use crate::output::progress::ProgressMode;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream;
use quipu_api::fake::{self, Fake, eval_spec};
use quipu_api::service::{ErrorKind, JobState, JobView, ServiceError};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::JobId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// Pieces of a results stream.
pub(crate) type Pieces = Vec<Result<Bytes, ServiceError>>;

pub(crate) fn succeeded(job: &mut JobView) {
    (job.state, job.rows_total, job.rows_done) = (JobState::Succeeded, Some(10), 10);
}

/// A cluster whose jobs succeed; the first job that is read has these results.
pub(crate) fn with(pieces: Pieces) -> Fake {
    let mut cluster = Fake::default();
    cluster.prepare = succeeded;
    cluster.watches_end = true;
    *cluster.results.lock().unwrap() = Some(stream::iter(pieces).boxed());
    cluster
}

pub(crate) fn with_jobs(count: u64) -> Fake {
    let cluster = with(Vec::new());
    for _ in 0..count {
        cluster.add(&eval_spec());
    }
    cluster
}

/// Like [`with`], but the stream stays open after its pieces until a job is cancelled. The flag is set once all pieces
/// were read.
pub(crate) fn endless(pieces: Pieces) -> (Fake, Arc<AtomicBool>) {
    let cluster = with(Vec::new());
    let (streaming, mut done) = (Arc::new(AtomicBool::new(false)), cluster.done.subscribe());
    let flag = Arc::clone(&streaming);
    let last = stream::once(async move {
        flag.store(true, Ordering::SeqCst);
        let _ = done.wait_for(|done| has_cancel(done)).await;
        Err(error(ErrorKind::Cancelled, "the job was cancelled"))
    });
    *cluster.results.lock().unwrap() = Some(stream::iter(pieces).chain(last).boxed());
    (cluster, streaming)
}

pub(crate) fn refusing(error: ServiceError) -> Fake {
    let cluster = with(Vec::new());
    *cluster.error.lock().unwrap() = Some(error);
    cluster
}

fn has_cancel(done: &[String]) -> bool {
    done.iter().any(|done| done.starts_with("cancel "))
}

pub(crate) fn was_cancelled(cluster: &Fake) -> bool {
    has_cancel(&cluster.done.borrow())
}

pub(crate) fn error(kind: ErrorKind, message: &str) -> ServiceError {
    ServiceError { message: message.into(), ..fake::error(kind, "test") }
}

pub(crate) fn view(id: JobId) -> JobView {
    let mut view = fake::view(id, &eval_spec());
    succeeded(&mut view);
    view
}

/// A session on `cluster`, and the sender that interrupts it.
pub(crate) fn session(cluster: Arc<Fake>) -> (watch::Sender<bool>, Session) {
    let (interrupt, signals) = Signals::silent();
    let ui = Terminal {
        warnings: super::warnings::Warnings::leaked(false),
        stdout_terminal: false,
        stderr_terminal: false,
        colour: false,
        quiet: true,
        progress: ProgressMode::Never,
    };
    let traceparent = quipu_node::telemetry::new_trace(1.0).to_string();
    let formula_limits = FormulaLimits::default();
    (
        interrupt,
        Session {
            service: cluster,
            _cluster: None,
            remote: false,
            ui,
            signals,
            traceparent,
            formula_limits,
            table_limits: Default::default(),
            upload: Default::default(),
        },
    )
}
