//! A thread-safe pool of permits: [`Shares`] with a clock and a lock. Acquiring and releasing take the lock. Marking a
//! permit as used is an atomic operation, so that requests do not contend.

use super::shares::{Claim, Occupant, PermitId, Shares};
use parking_lot::Mutex;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Returns the key that identifies the client at `peer`: the address itself for IPv4, and its /64 network for IPv6,
/// because one machine can have any number of IPv6 addresses.
pub fn client_of(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
        address => address,
    }
}

/// When a permit was last used, and whether it has been evicted.
#[derive(Debug)]
pub struct PermitUsage {
    begun: Instant,
    used_at_ns: AtomicU64,
    in_use: AtomicUsize,
    evicted: CancellationToken,
}

impl PermitUsage {
    fn now_ns(&self) -> u64 {
        ns_since(self.begun)
    }

    /// Records a use at the current time.
    pub fn touch(&self) {
        self.used_at_ns.store(self.now_ns(), Ordering::Relaxed);
    }

    /// Marks the permit as in use until the guard is dropped.
    pub fn begin(self: &Arc<Self>) -> InUse {
        self.in_use.fetch_add(1, Ordering::Relaxed);
        InUse(Arc::clone(self))
    }

    /// Returns a token that is cancelled when the permit is evicted.
    pub fn evicted(&self) -> &CancellationToken {
        &self.evicted
    }
}

impl Occupant for Arc<PermitUsage> {
    fn idle_since_ns(&self, now_ns: u64) -> u64 {
        if self.in_use.load(Ordering::Relaxed) > 0 { now_ns } else { self.used_at_ns.load(Ordering::Relaxed) }
    }
}

/// A guard that marks a permit as in use. The permit cannot be evicted while the guard exists.
pub struct InUse(Arc<PermitUsage>);

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.touch();
        self.0.in_use.fetch_sub(1, Ordering::Relaxed);
    }
}

fn ns_since(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// A bounded pool of permits. Idle permits can be evicted.
pub struct PermitPool<T, C> {
    begun: Instant,
    shares: Mutex<Shares<T, C, Arc<PermitUsage>>>,
    /// Notified when a permit is released, but not when a permit becomes idle.
    freed: Notify,
}

impl<T: Ord + Clone, C: Ord + Clone> PermitPool<T, C> {
    pub fn new(permits_max: usize) -> Arc<Self> {
        let shares = Mutex::new(Shares::new(permits_max));
        Arc::new(Self { begun: Instant::now(), shares, freed: Notify::new() })
    }

    pub fn count(&self) -> usize {
        self.shares.lock().count()
    }

    /// Acquires a permit and notifies the holder evicted for it, if any. Returns `None` if the pool is full and no
    /// permit can be evicted.
    pub fn acquire(self: &Arc<Self>, tenant: &T, client: &C, claim: Claim) -> Option<Permit<T, C>> {
        let now_ns = ns_since(self.begun);
        let usage = Arc::new(PermitUsage {
            begun: self.begun,
            used_at_ns: AtomicU64::new(now_ns),
            in_use: AtomicUsize::new(0),
            evicted: CancellationToken::new(),
        });
        let (id, evicted) = self.shares.lock().acquire(tenant, client, claim, Arc::clone(&usage), now_ns).ok()?;
        if let Some(usage) = evicted {
            usage.evicted.cancel();
        }
        Some(Permit { pool: Arc::clone(self), id, usage })
    }

    /// Waits until a permit is released.
    pub async fn freed(&self) {
        self.freed.notified().await;
    }
}

/// A permit of a [`PermitPool`], released on drop.
pub struct Permit<T: Ord + Clone, C: Ord + Clone> {
    pool: Arc<PermitPool<T, C>>,
    id: PermitId,
    usage: Arc<PermitUsage>,
}

impl<T: Ord + Clone, C: Ord + Clone> Permit<T, C> {
    pub fn usage(&self) -> &Arc<PermitUsage> {
        &self.usage
    }
}

impl<T: Ord + Clone, C: Ord + Clone> Drop for Permit<T, C> {
    fn drop(&mut self) {
        self.pool.shares.lock().release(self.id);
        self.pool.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_machine_are_one_client() {
        let client = |text: &str| client_of(text.parse().unwrap());
        assert_eq!(client("::ffff:192.0.2.1"), client("192.0.2.1"));
        assert_ne!(client("192.0.2.2"), client("192.0.2.1"));
        assert_eq!(client("2001:db8::1"), client("2001:db8::2"));
        assert_ne!(client("2001:db8::1"), client("2001:db8:0:1::1"));
        assert_ne!(client("::1"), client("::2"));
    }

    #[test]
    fn only_idle_permits_are_evicted() {
        let pool = PermitPool::new(1);
        let first = pool.acquire(&1, &(), Claim::Renewal).unwrap();
        let used = first.usage().begin();
        assert!(pool.acquire(&2, &(), Claim::Renewal).is_none() && !first.usage().evicted().is_cancelled());
        drop(used);
        let second = pool.acquire(&2, &(), Claim::Renewal).unwrap();
        assert!(first.usage().evicted().is_cancelled());
        drop(first);
        assert_eq!(pool.count(), 1, "an evicted permit is not released twice");
        drop(second);
        assert_eq!(pool.count(), 0);
    }
}
