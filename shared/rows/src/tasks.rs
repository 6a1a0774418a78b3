//! Runs tasks on other threads, and returns their results in order.

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::sync_channel;
use std::thread::{Builder, JoinHandle};

/// A task that takes milliseconds, so that starting a thread for it costs little.
pub type OrderedTask<T> = Box<dyn FnOnce() -> io::Result<T> + Send>;

/// A bounded queue of running tasks. If it is dropped, its tasks finish unobserved.
pub struct OrderedTasks<T> {
    threads: usize,
    running: VecDeque<JoinHandle<io::Result<T>>>,
}

impl<T: Send + 'static> OrderedTasks<T> {
    /// Creates a queue for `threads` cores. With one core, tasks run on the calling thread.
    pub fn new(threads: usize) -> Self {
        Self { threads, running: VecDeque::new() }
    }

    /// Returns the number of tasks whose results have not been returned.
    pub fn pending(&self) -> usize {
        self.running.len()
    }

    /// Starts a task. If there are then more tasks than cores, waits for the oldest and returns its result.
    pub fn push(&mut self, task: OrderedTask<T>) -> io::Result<Option<T>> {
        if self.threads == 1 {
            return task().map(Some);
        }
        self.running.push_back(Builder::new().name("sort".into()).spawn(task).map_err(io::Error::other)?);
        if self.running.len() > self.threads { self.pop() } else { Ok(None) }
    }

    /// Waits for the oldest task, and returns its result.
    pub fn pop(&mut self) -> io::Result<Option<T>> {
        let join = |task: JoinHandle<_>| task.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.running.pop_front().map(join).transpose()
    }
}

/// Maps `items` on up to `threads` threads, and passes the results to `sink` in order, on the calling thread. Unlike
/// [`OrderedTasks`], this suits items that take too little time for a thread each. A thread holds at most two results.
pub fn map_in_order<T: Send, U: Send>(
    items: Vec<T>,
    threads: usize,
    map: &(dyn Fn(T) -> U + Sync),
    sink: &mut dyn FnMut(U) -> io::Result<()>,
) -> io::Result<()> {
    let threads = threads.min(items.len());
    if threads <= 1 {
        return items.into_iter().map(map).try_for_each(sink);
    }
    let mut shares = Vec::from_iter((0..threads).map(|_| Vec::new()));
    items.into_iter().enumerate().for_each(|(index, item)| shares[index % threads].push(item));
    std::thread::scope(|scope| {
        let mut results = Vec::new();
        for share in shares {
            let (sender, receiver) = sync_channel(1);
            let work = move || share.into_iter().try_for_each(|item| sender.send(map(item)));
            Builder::new().name("map".into()).spawn_scoped(scope, work)?;
            results.push(receiver);
        }
        // A channel closes early only if its thread panics, and then the scope panics too.
        results.iter().cycle().map_while(|receiver| receiver.recv().ok()).try_for_each(sink)
    })
}
