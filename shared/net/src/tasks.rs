//! Spawns tasks on Tokio's runtime.
//!
//! Tokio instantiates its task machinery for each type of future or closure, which is a large part of a crate's build
//! time. These functions box their argument, so that all calls with one output type share one instantiation.

use futures_util::FutureExt;
use tokio::task::JoinHandle;

/// Spawns a task like [`tokio::spawn`], but boxes the future to reduce build time.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Spawns a blocking task like [`tokio::task::spawn_blocking`], but boxes the closure to reduce build time.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}
