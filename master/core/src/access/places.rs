//! [`Shares`] with a clock and a lock. Places are taken and given back under the lock; that one is used is an atomic, so
//! that a request costs no more.

use super::shares::{Claim, Occupant, PlaceId, Shares};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The client that an address belongs to: the address itself for IPv4, its network for IPv6, in which one machine has as
/// many addresses as it likes.
pub fn client_of(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
        address => address,
    }
}

/// When a place was used, and whether it has to be given up.
#[derive(Debug)]
pub struct PlaceUsage {
    begun: Instant,
    used_at_ns: AtomicU64,
    in_use: AtomicUsize,
    evicted: CancellationToken,
}

impl PlaceUsage {
    fn now_ns(&self) -> u64 {
        ns_since(self.begun)
    }

    /// It was used just now.
    pub fn touch(&self) {
        self.used_at_ns.store(self.now_ns(), Ordering::Relaxed);
    }

    /// It is in use until the guard is dropped.
    pub fn begin(self: &Arc<Self>) -> InUse {
        self.in_use.fetch_add(1, Ordering::Relaxed);
        InUse(Arc::clone(self))
    }

    /// Cancelled when another takes the place.
    pub fn evicted(&self) -> &CancellationToken {
        &self.evicted
    }
}

impl Occupant for Arc<PlaceUsage> {
    fn silent_since_ns(&self, now_ns: u64) -> u64 {
        if self.in_use.load(Ordering::Relaxed) > 0 { now_ns } else { self.used_at_ns.load(Ordering::Relaxed) }
    }
}

/// Somebody uses a place.
pub struct InUse(Arc<PlaceUsage>);

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.touch();
        self.0.in_use.fetch_sub(1, Ordering::Relaxed);
    }
}

fn ns_since(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Places that end when they are told to.
pub struct SharedPlaces<T, C> {
    begun: Instant,
    shares: Mutex<Shares<T, C, Arc<PlaceUsage>>>,
    /// Told when a place is free. One that falls silent tells nobody.
    freed: Notify,
}

impl<T: Ord + Clone, C: Ord + Clone> SharedPlaces<T, C> {
    pub fn new(places_max: usize) -> Arc<Self> {
        let shares = Mutex::new(Shares::new(places_max));
        Arc::new(Self { begun: Instant::now(), shares, freed: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, Shares<T, C, Arc<PlaceUsage>>> {
        self.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn count(&self) -> usize {
        self.lock().count()
    }

    /// A place; whoever has to leave for it is told. None where nobody has to.
    pub fn enter(self: &Arc<Self>, tenant: &T, client: &C, claim: Claim) -> Option<HeldPlace<T, C>> {
        let now_ns = ns_since(self.begun);
        let usage = Arc::new(PlaceUsage {
            begun: self.begun,
            used_at_ns: AtomicU64::new(now_ns),
            in_use: AtomicUsize::new(0),
            evicted: CancellationToken::new(),
        });
        let (id, left) = self.lock().enter(tenant, client, claim, Arc::clone(&usage), now_ns).ok()?;
        if let Some(left) = left {
            left.evicted.cancel();
        }
        Some(HeldPlace { places: Arc::clone(self), id, usage })
    }

    /// Waits until a place was given back.
    pub async fn freed(&self) {
        self.freed.notified().await;
    }
}

/// A place, until it is dropped.
pub struct HeldPlace<T: Ord + Clone, C: Ord + Clone> {
    places: Arc<SharedPlaces<T, C>>,
    id: PlaceId,
    usage: Arc<PlaceUsage>,
}

impl<T: Ord + Clone, C: Ord + Clone> HeldPlace<T, C> {
    pub fn usage(&self) -> &Arc<PlaceUsage> {
        &self.usage
    }
}

impl<T: Ord + Clone, C: Ord + Clone> Drop for HeldPlace<T, C> {
    fn drop(&mut self) {
        self.places.lock().leave(self.id);
        self.places.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_machine_are_one_client() {
        let of = |text: &str| client_of(text.parse().unwrap());
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
        assert_ne!(of("192.0.2.2"), of("192.0.2.1"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::2"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_ne!(of("::1"), of("::2"));
    }

    #[test]
    fn who_leaves_is_told_and_places_in_use_stay() {
        let places = SharedPlaces::new(1);
        let first = places.enter(&1, &(), Claim::Renewal).unwrap();
        let used = first.usage().begin();
        assert!(places.enter(&2, &(), Claim::Renewal).is_none() && !first.usage().evicted().is_cancelled());
        drop(used);
        let second = places.enter(&2, &(), Claim::Renewal).unwrap();
        assert!(first.usage().evicted().is_cancelled());
        drop(first);
        assert_eq!(places.count(), 1, "what was given up already is not given back again");
        drop(second);
        assert_eq!(places.count(), 0);
    }
}
