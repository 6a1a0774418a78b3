//! The evaluation engine's thread pool, fed by the fair queue.
//!
//! The threads are separate from the async runtime, so a formula that takes 35 ms does not delay other requests. Work
//! runs in time slices and is requeued between them, so a request with many rows delays others by at most one slice.

use quipu_master_access::tokens::Token;
use quipu_scheduler::fair_queue::FairQueue;
use quipu_spec::ids::TokenId;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// How long a piece of work goes on before others have their turn. One evaluation is never interrupted.
const SLICE: Duration = Duration::from_millis(5);

pub(super) trait PoolTask: Send {
    /// Goes on until about this time; says whether it is done.
    fn run(&mut self, until: Instant) -> bool;

    /// Ends it without having done it: there is no room.
    fn refuse(self: Box<Self>);
}

/// Work with who pays for it: the cluster's own token has no account, and pays nothing.
struct Charged {
    token: Option<Arc<Token>>,
    task: Box<dyn PoolTask>,
}

/// The threads; they start with the first task and end when the pool is dropped.
pub(super) struct Pool {
    threads: usize,
    shared: Arc<Shared>,
    started: OnceLock<()>,
}

struct Shared {
    state: Mutex<State>,
    /// Told when something waits, and at the end.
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

    /// Queues a task; where the queue is full, one of who has most in it is refused.
    pub(super) fn run(&self, token: Option<Arc<Token>>, task: Box<dyn PoolTask>) {
        self.started.get_or_init(|| self.start());
        let payer = token.as_ref().map(|token| token.id());
        let refused = self.shared.lock().queue.push(&payer, Charged { token, task });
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
                // With none at all, requests wait for their deadline.
                tracing::error!(%error, "thread for evaluations not started");
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.lock().is_closed = true;
        self.shared.changed.notify_all();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        let mut state = self.lock();
        while !state.is_closed {
            let Some((payer, mut charged)) = state.queue.take() else {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            drop(state);
            let begun = Instant::now();
            // The panic's message is on stderr; whoever waits for the task sees its reply gone.
            let is_done = catch_unwind(AssertUnwindSafe(|| charged.task.run(begun + SLICE))).unwrap_or_else(|_| {
                tracing::error!("an evaluation hit an internal error");
                true
            });
            let cost = begun.elapsed();
            if let Some(token) = &charged.token {
                token.charge_time(cost);
            }
            let rest = (!is_done).then_some(charged);
            state = self.lock();
            state.queue.give_back(&payer, cost, rest);
        }
    }
}
