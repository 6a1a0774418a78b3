//! Permits for long work that cannot be interrupted. A namespace holds one permit at a time, so its backlog does not
//! delay other namespaces.

use parking_lot::Mutex;
use quipu_api::service::{Code, ServiceError};
use quipu_net::tasks;
use quipu_spec::access::Namespace;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of namespaces that hold a permit at once. The work under each permit uses one CPU, or a few for
/// a sort, and its memory is not charged to any memory budget.
const PERMITS_MAX: usize = 2;

/// The permits for one kind of work.
#[derive(Debug)]
pub struct NamespacePermits {
    all: Arc<Semaphore>,
    /// One semaphore per namespace. Callers who see all namespaces share the semaphore under the key `None`.
    own: Mutex<BTreeMap<Option<Namespace>, Arc<Semaphore>>>,
}

/// A permit, which is released when it is dropped.
#[derive(Debug)]
pub struct NamespacePermit {
    _held: [Option<OwnedSemaphorePermit>; 2],
}

impl Default for NamespacePermits {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(PERMITS_MAX)), own: Mutex::default() }
    }
}

impl NamespacePermits {
    /// Acquires a permit. Waits for the namespace's earlier work, and then for at most one task of each other
    /// namespace.
    pub async fn take(&self, namespace: Option<&Namespace>) -> NamespacePermit {
        let own = {
            let mut own = self.own.lock();
            own.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            Arc::clone(own.entry(namespace.cloned()).or_insert_with(|| Arc::new(Semaphore::new(1))))
        };
        // Acquiring cannot fail, because the semaphores are never closed.
        NamespacePermit { _held: [own.acquire_owned().await.ok(), Arc::clone(&self.all).acquire_owned().await.ok()] }
    }
}

impl NamespacePermit {
    /// Runs `work` on a blocking thread. The permit is held until the work ends, even if the caller stops waiting.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, ServiceError> {
        let done = tasks::spawn_blocking(move || {
            let _permit = self;
            work()
        });
        done.await
            .map_err(|panic| ServiceError::new(Code::Panic, format!("the request hit an internal error: {panic}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn busy_namespace_does_not_starve_others() {
        let permits = NamespacePermits::default();
        let [greedy, second, third] = ["a", "b", "c"].map(|name| name.parse::<Namespace>().expect("a name"));
        let first = permits.take(Some(&greedy)).now_or_never().expect("free");
        let mut again = Box::pin(permits.take(Some(&greedy)));
        assert!((&mut again).now_or_never().is_none());
        let _second = permits.take(Some(&second)).now_or_never().expect("one is left for others");
        let mut later = Box::pin(permits.take(Some(&third)));
        assert!((&mut later).now_or_never().is_none());
        drop(first);
        assert!((&mut again).now_or_never().is_none(), "a namespace without a permit goes first");
        drop(later.now_or_never().expect("its turn"));
        assert!(again.now_or_never().is_some());
    }
}
