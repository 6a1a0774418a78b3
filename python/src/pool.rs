//! Threads that assist a call, and are kept for the next call.
//!
//! Unlike with a rayon scope, a call never waits for a thread to wake up, which takes as long as evaluating 10,000
//! rows. The pool also works in a forked process.

use crate::morsels::lock;
use pyo3::Python;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// How long a thread polls before it sleeps: about the cost of waking it.
const SPIN: Duration = Duration::from_micros(50);

type Task<'a> = &'a (dyn Fn() + Sync);

#[derive(Default)]
struct Assignment {
    task: Option<Task<'static>>,
    panic: Option<Box<dyn Any + Send>>,
}

#[derive(Default)]
struct TaskSlot {
    /// The slot's thread holds this lock while it runs the task.
    assignment: Mutex<Assignment>,
    /// Whether a task is waiting or running. Only a hint for polling.
    is_busy: AtomicBool,
}

impl TaskSlot {
    fn spin_until(&self, is_busy: bool) -> bool {
        let begun = Instant::now();
        while self.is_busy.load(Ordering::Acquire) != is_busy {
            if begun.elapsed() > SPIN {
                return false;
            }
            std::hint::spin_loop();
        }
        true
    }

    fn serve(&self) {
        loop {
            while !self.spin_until(true) {
                thread::park();
            }
            let mut assignment = lock(&self.assignment);
            if let Some(task) = assignment.task.take() {
                assignment.panic = catch_unwind(AssertUnwindSafe(task)).err();
            }
            self.is_busy.store(false, Ordering::Release);
        }
    }

    /// Withdraws the task, or waits for it to finish if it has started.
    fn recall(&self) -> MutexGuard<'_, Assignment> {
        let mut assignment = self.assignment.try_lock().unwrap_or_else(|_| {
            self.spin_until(false);
            lock(&self.assignment)
        });
        assignment.task = None;
        self.is_busy.store(false, Ordering::Release);
        assignment
    }
}

struct PoolThread(Arc<TaskSlot>, Thread);

struct ThreadPool {
    process: u32,
    started: usize,
    idle: Vec<PoolThread>,
}

impl ThreadPool {
    /// Locks the pool. This needs the GIL, so the pool is never locked during `os.fork`. A child process starts its own
    /// threads.
    fn get(_: Python<'_>) -> MutexGuard<'static, Self> {
        static POOL: Mutex<ThreadPool> = Mutex::new(ThreadPool { process: 0, started: 0, idle: Vec::new() });
        let (mut pool, process) = (lock(&POOL), std::process::id());
        if pool.process != process {
            *pool = Self { process, started: 0, idle: Vec::new() };
        }
        pool
    }

    fn take(&mut self, started_max: usize) -> Option<PoolThread> {
        if !self.idle.is_empty() || self.started >= started_max {
            return self.idle.pop();
        }
        let slot = Arc::<TaskSlot>::default();
        let served = Arc::clone(&slot);
        let handle = thread::Builder::new().name("quipu-eval".into()).spawn(move || served.serve()).ok()?;
        self.started += 1;
        Some(PoolThread(slot, handle.thread().clone()))
    }
}

/// The threads that were offered the task of one call.
pub(crate) struct Assistants<'a> {
    task: Task<'a>,
    wanted: usize,
    threads: Vec<PoolThread>,
}

impl Assistants<'_> {
    /// Offers the task to more threads, if other calls have released any.
    pub(crate) fn top_up(&mut self, py: Python<'_>) {
        while self.threads.len() < self.wanted
            && let Some(thread) = ThreadPool::get(py).take(self.wanted)
        {
            let PoolThread(slot, thread) = self.threads.push_mut(thread);
            let mut assignment = lock(&slot.assignment);
            #[allow(unsafe_code, reason = "the threads outlive the task")]
            // SAFETY: the task is used only under this lock. Before `assisted` returns or unwinds, it removes the task
            // from every thread.
            let task = unsafe { std::mem::transmute::<Task<'_>, Task<'static>>(self.task) };
            assignment.task = Some(task);
            slot.is_busy.store(true, Ordering::Release);
            drop(assignment);
            thread.unpark();
        }
    }
}

/// Runs `lead` without the GIL, while up to `wanted` other threads run `task`. Those threads may all start too late, so
/// `lead` must be able to do all the work.
pub(crate) fn assisted<R: Send>(
    py: Python<'_>,
    wanted: usize,
    task: Task<'_>,
    lead: impl FnOnce(&mut Assistants<'_>) -> R + Send,
) -> R {
    let mut assistants = Assistants { task, wanted, threads: Vec::new() };
    assistants.top_up(py);
    let outcome = py.detach(|| {
        let own = catch_unwind(AssertUnwindSafe(|| lead(&mut assistants)));
        assistants.threads.iter().fold(own, |outcome, thread| thread.0.recall().panic.take().map_or(outcome, Err))
    });
    if !assistants.threads.is_empty() {
        ThreadPool::get(py).idle.append(&mut assistants.threads);
    }
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}
