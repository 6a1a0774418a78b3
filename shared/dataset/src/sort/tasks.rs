//! Runs tasks on other threads, and returns their results in order.

use std::collections::VecDeque;
use std::io;
use std::thread::{Builder, JoinHandle};

/// A task that takes milliseconds, so that starting a thread for it costs little.
pub(crate) type SortTask<T> = Box<dyn FnOnce() -> io::Result<T> + Send>;

/// A bounded queue of running tasks. If it is dropped, its tasks finish unobserved.
pub(crate) struct OrderedTasks<T> {
    threads: usize,
    running: VecDeque<JoinHandle<io::Result<T>>>,
}

impl<T: Send + 'static> OrderedTasks<T> {
    /// Creates a queue for `threads` cores. With one core, tasks run on the calling thread.
    pub(crate) fn new(threads: usize) -> Self {
        Self { threads, running: VecDeque::new() }
    }

    /// Starts a task. If there are then more tasks than cores, waits for the oldest and returns its result.
    pub(crate) fn push(&mut self, task: SortTask<T>) -> io::Result<Option<T>> {
        if self.threads == 1 {
            return task().map(Some);
        }
        self.running.push_back(Builder::new().name("sort".into()).spawn(task).map_err(io::Error::other)?);
        if self.running.len() > self.threads { self.pop() } else { Ok(None) }
    }

    /// Waits for the oldest task, and returns its result.
    pub(crate) fn pop(&mut self) -> io::Result<Option<T>> {
        let join = |task: JoinHandle<_>| task.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.running.pop_front().map(join).transpose()
    }
}
