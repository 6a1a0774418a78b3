//! The evaluation engine's thread pool, fed by the fair queue.
//!
//! The threads are separate from the async runtime, so a formula that takes 35 ms does not delay other requests. Work
//! runs in time slices and is requeued between them, so a request with many rows delays others by at most one slice.

use parking_lot::{Condvar, Mutex};
use quipu_master_access::tokens::Token;
use quipu_scheduler::fair_queue::FairQueue;
use quipu_spec::ids::TokenId;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

/// How long a task runs before it yields to others. A single evaluation is never interrupted.
const SLICE: Duration = Duration::from_millis(5);

pub(super) trait PoolTask: Send {
    /// Runs until about `until`. Returns true if the task is done.
    fn run(&mut self, until: Instant) -> bool;

    /// Ends the task without running it, because the queue is full.
    fn refuse(self: Box<Self>);
}

/// A task, and the token whose rate limit is charged for it. `token` is `None` for the cluster token, which is not
/// charged.
struct Charged {
    token: Option<Arc<Token>>,
    task: Box<dyn PoolTask>,
}

/// The thread pool. Its threads start with the first task, and end when it is dropped.
pub(super) struct Pool {
    threads: usize,
    shared: Arc<Shared>,
    started: OnceLock<()>,
}

struct Shared {
    state: Mutex<State>,
    /// Notified when a task is queued, and when the pool closes.
    changed: Condvar,
}

struct State {
    queue: FairQueue<Option<TokenId>, Charged>,
    is_closed: bool,
}

impl Pool {
    pub(super) fn new(threads: usize, queue_max: usize) -> Self {
        let state = State { queue: FairQueue::new(queue_max), is_closed: false };
        let shared = Shared { state: Mutex::new(state), changed: Condvar::new() };
        Self { threads, shared: Arc::new(shared), started: OnceLock::new() }
    }

    /// Queues a task. If the queue is full, refuses a task of the token with the most queued tasks.
    pub(super) fn run(&self, token: Option<Arc<Token>>, task: Box<dyn PoolTask>) {
        self.started.get_or_init(|| self.start());
        let payer = token.as_ref().map(|token| token.id());
        let refused = self.shared.state.lock().queue.push(&payer, Charged { token, task });
        self.shared.changed.notify_one();
        if let Some(charged) = refused {
            charged.task.refuse();
        }
    }

    fn start(&self) {
        for index in 0..self.threads {
            let shared = Arc::clone(&self.shared);
            let thread = thread::Builder::new().name(format!("eval-{index}")).spawn(move || shared.work());
            if let Err(error) = thread {
                // The error is only logged. If no thread starts at all, requests time out at their deadline.
                tracing::error!(%error, "thread for evaluations not started");
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.changed.notify_all();
    }
}

impl Shared {
    fn work(&self) {
        let mut state = self.state.lock();
        while !state.is_closed {
            let Some((payer, mut charged)) = state.queue.take() else {
                self.changed.wait(&mut state);
                continue;
            };
            drop(state);
            let begun = Instant::now();
            // Catch a panic of the task, so that this thread survives. The panic's message goes to stderr, and the
            // task's caller sees its reply channel closed.
            let is_done = catch_unwind(AssertUnwindSafe(|| charged.task.run(begun + SLICE))).unwrap_or_else(|_| {
                tracing::error!("an evaluation hit an internal error");
                true
            });
            let cost = begun.elapsed();
            if let Some(token) = &charged.token {
                token.charge_time(cost);
            }
            let rest = (!is_done).then_some(charged);
            state = self.state.lock();
            state.queue.give_back(&payer, cost, rest);
        }
    }
}
