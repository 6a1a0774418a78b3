//! The thread that runs the dispatcher and the links to workers.
//!
//! A worker's message passes through a chain of tasks, each of which wakes the next. On a runtime with several threads,
//! that also wakes idle threads, which costs CPU time and gains nothing. A thread of its own also keeps leases,
//! requests and gossip from delaying each other.

use quipu_net::tasks;
use std::{io, panic};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// A runtime with one thread. Dropping it cancels its tasks.
pub(super) struct DispatchThread {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
}

impl DispatchThread {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("dispatch").enable_all().build()?;
        Ok(Self { runtime: Some(runtime) })
    }

    /// Spawns a task on this thread. The tasks, actors and sockets that it creates belong to this thread too.
    pub(super) fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let _entered = self.runtime.as_ref().map(Runtime::enter);
        tasks::spawn(task)
    }

    /// Like [`Self::spawn`], and returns the task's result.
    pub(super) async fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> T {
        self.spawn(task).await.unwrap_or_else(|error| panic::resume_unwind(error.into_panic()))
    }
}

impl Drop for DispatchThread {
    fn drop(&mut self) {
        // An ordinary drop waits for blocking tasks, which is not allowed within another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::thread;

    #[tokio::test]
    async fn nested_task_stays_on_the_thread() {
        let dispatch = DispatchThread::start().unwrap();
        let ids = async { (thread::current().id(), tasks::spawn(async { thread::current().id() }).await.unwrap()) };
        let (outer, inner) = dispatch.run(ids).await;
        assert_eq!(inner, outer);
        assert_ne!(inner, thread::current().id());
    }

    #[tokio::test]
    async fn drop_does_not_wait_for_a_blocked_task() {
        let dispatch = DispatchThread::start().unwrap();
        let ((release, gate), (started, has_started)) = (mpsc::channel(), mpsc::channel());
        let blocked = move || started.send(()).map(|()| gate.recv());
        let [blocked] = dispatch.run(async { [tasks::spawn_blocking(blocked)] }).await;
        has_started.recv().unwrap();
        drop(dispatch);
        release.send(7).unwrap();
        assert_eq!(blocked.await.unwrap(), Ok(Ok(7)));
    }
}
