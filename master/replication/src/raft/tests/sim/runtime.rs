//! A deterministic runtime for openraft: tokio on one thread, with a virtual clock and seeded random numbers.

use futures_util::FutureExt;
use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::rt::watch::SendError;
use openraft::rt::{AsyncRuntime, RecvError, Watch, WatchReceiver, WatchSender};
use openraft_rt_tokio::TokioRuntime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

pub(super) type SimRuntime = DeterministicRng<PausedTokio>;

/// Runs `future` to its end. The same seed gives the same schedule.
pub(super) fn simulate<T>(seed: u64, future: impl Future<Output = T>) -> T {
    let mut runtime = SimRuntime::new(1);
    runtime.set_seed(seed);
    runtime.block_on(future)
}

/// When no task can run, the clock jumps to the next timer.
#[derive(Debug)]
pub(crate) struct PausedTokio(tokio::runtime::Runtime);

impl AsyncRuntime for PausedTokio {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = OrderedWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn new(_threads: usize) -> Self {
        Self(tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime"))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        unreachable!("DeterministicRng supplies the random numbers")
    }
}

/// tokio's watch channel wakes its receivers in a random order. Here they wait on one `Notify`, whose order is fixed.
pub(crate) struct OrderedWatch;

pub(crate) struct OrderedSender<T> {
    value: watch::Sender<T>,
    /// Dropped after `value`, so that receivers find the channel closed.
    changes: NotifyOnDrop,
}

pub(crate) struct OrderedReceiver<T> {
    value: watch::Receiver<T>,
    changes: Arc<Notify>,
}

#[derive(Clone, Default)]
struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

impl<T> Clone for OrderedSender<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), changes: self.changes.clone() }
    }
}

impl<T> Clone for OrderedReceiver<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), changes: Arc::clone(&self.changes) }
    }
}

impl Watch for OrderedWatch {
    type Sender<T: Send + Sync> = OrderedSender<T>;
    type Receiver<T: Send + Sync> = OrderedReceiver<T>;
    type Ref<'a, T: Send + 'a> = watch::Ref<'a, T>;

    fn channel<T: Send + Sync>(first: T) -> (OrderedSender<T>, OrderedReceiver<T>) {
        let sender = OrderedSender { value: watch::Sender::new(first), changes: NotifyOnDrop::default() };
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: Send + Sync> WatchSender<OrderedWatch, T> for OrderedSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|error| SendError(error.0))?;
        self.changes.0.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.changes.0.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> <OrderedWatch as Watch>::Ref<'_, T> {
        self.value.borrow()
    }

    fn subscribe(&self) -> <OrderedWatch as Watch>::Receiver<T> {
        OrderedReceiver { value: self.value.subscribe(), changes: Arc::clone(&self.changes.0) }
    }
}

impl<T: Send + Sync> WatchReceiver<OrderedWatch, T> for OrderedReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // A task that has used up its cooperative budget would otherwise miss the change.
            if let Some(changed) = tokio::task::coop::unconstrained(self.value.changed()).now_or_never() {
                return changed.map_err(|_| RecvError(()));
            }
            self.changes.notified().await;
        }
    }

    fn borrow_watched(&self) -> <OrderedWatch as Watch>::Ref<'_, T> {
        self.value.borrow()
    }

    fn borrow_and_update(&mut self) -> <OrderedWatch as Watch>::Ref<'_, T> {
        self.value.borrow_and_update()
    }
}
