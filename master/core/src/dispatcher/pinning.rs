//! Pins the file versions of a frozen schedule's run outside the housekeeping round, because a mount may hang. Nothing is
//! recorded or reserved here: a later round decides about the run again, and submits it.

use super::{Context, DispatcherMessage};
use quipu_api::service::{Code, ServiceError};
use quipu_master_jobs::submission::JobOrigin;
use quipu_net::tasks;
use quipu_spec::job::{JobKind, JobSpec};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio_util::task::AbortOnDropHandle;

/// The job of a run, while its files are opened. Dropping it discards the result.
pub(super) struct Pinning {
    pinned: oneshot::Receiver<Result<JobSpec, ServiceError>>,
    _task: Option<AbortOnDropHandle<()>>,
}

impl Pinning {
    /// Begins to pin a job's files. A job without frozen shared files is ready at once. For any other, `is_ready` is set
    /// later, and the dispatcher gets a tick.
    pub(super) fn begin(ctx: &Context, mut spec: JobSpec, origin: JobOrigin, is_ready: &Arc<AtomicBool>) -> Self {
        let files = match (&mut spec.kind, &spec.sources) {
            (JobKind::Map { input, .. }, None) => input.shared_files_mut(),
            _ => Vec::new(),
        };
        let opener = ctx.args.opener.clone();
        let storage = opener.storage_of_paths(&spec.queue.namespace, files.into_iter().map(|(path, _)| path));
        let (sender, pinned) = oneshot::channel();
        let pin = move || {
            let noted = if origin.may_open_tables(&spec) { opener.note_version(&mut spec, origin) } else { Ok(()) };
            // The schedule may have been paused, edited or removed.
            let _ = sender.send(noted.map(|()| spec));
        };
        let Some(storage) = storage else {
            pin();
            return Self { pinned, _task: None };
        };
        let (jobs, dispatcher, is_ready) = (Arc::clone(&ctx.args.jobs), ctx.myself.clone(), Arc::clone(is_ready));
        let task = tasks::spawn(async move {
            let permit = jobs.storage_calls.begin_submission(storage).await;
            tasks::spawn_blocking(move || {
                let _permit = permit;
                pin();
                is_ready.store(true, Ordering::Release);
                // If the dispatcher has stopped, its successor finds the due run.
                let _ = dispatcher.cast(DispatcherMessage::Tick);
            });
        });
        Self { pinned, _task: Some(AbortOnDropHandle::new(task)) }
    }

    /// Takes the job with its files' versions, if it is ready.
    pub(super) fn take(&mut self) -> Option<Result<JobSpec, ServiceError>> {
        match self.pinned.try_recv() {
            Ok(pinned) => Some(pinned),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Closed) => {
                Some(Err(ServiceError::new(Code::Panic, "opening the run's files hit an internal error")))
            }
        }
    }
}
