//! Fair sharing of a fixed number of permits, for connections, streams and sessions. When the pool is full, a request
//! evicts the longest-idle permit of the largest holder, so one holder cannot lock out the others. The module is pure:
//! time is an argument, and evictions are return values.
//!
//! Holders have two levels: a tenant (a token or namespace) and its clients (addresses). Eviction picks the largest
//! tenant, then that tenant's largest client.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The value stored with a permit. It reports how long the permit has been idle.
pub(crate) trait Occupant {
    /// Returns the time of the last use, or `now_ns` while the permit is in use. The value never decreases.
    fn idle_since_ns(&self, now_ns: u64) -> u64;
}

/// How a request gets a permit from a full pool when it already has its fair share. (A request below its fair share
/// evicts an idle permit of a larger holder instead.)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The request evicts no permit, and is refused.
    Share,
    /// The request evicts the longest-idle permit of the same client, or else an idle permit of any holder.
    Renewal,
    /// The request evicts an idle permit of another tenant, however few permits that tenant has.
    Operator,
}

/// Identifies a permit. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PermitId(u64);

/// A tenant or client, ranked by the number of its permits.
trait Holding {
    fn count(&self) -> usize;
    /// Returns the recorded time of last use of the permit that would be evicted next.
    fn next_ns(&self) -> u64;
}

/// The permits of one client, ordered by their recorded time of last use. Using a permit does not update the recorded
/// time, so that it needs no lock. Stale times are refreshed during eviction instead.
struct Client<P>(BTreeMap<(u64, PermitId), P>);

impl<P> Default for Client<P> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<P> Holding for Client<P> {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn next_ns(&self) -> u64 {
        self.0.first_key_value().map_or(u64::MAX, |((at_ns, _), _)| *at_ns)
    }
}

/// Holders ordered by permit count, largest first. Among holders with equal counts, the holder that has been idle
/// longest comes first.
struct Ranking<K, H> {
    holders: BTreeMap<K, H>,
    ranks: BTreeSet<(Reverse<usize>, u64, K)>,
    count: usize,
}

impl<K, H> Default for Ranking<K, H> {
    fn default() -> Self {
        Self { holders: BTreeMap::new(), ranks: BTreeSet::new(), count: 0 }
    }
}

impl<K: Ord + Clone, H: Holding> Holding for Ranking<K, H> {
    fn count(&self) -> usize {
        self.count
    }

    fn next_ns(&self) -> u64 {
        self.ranks.first().map_or(u64::MAX, |(_, at_ns, _)| *at_ns)
    }
}

impl<K: Ord + Clone, H: Holding + Default> Ranking<K, H> {
    /// Changes a holder and updates its rank. A holder without permits is removed.
    fn change<R>(&mut self, key: &K, change: impl FnOnce(&mut H) -> R) -> R {
        let mut holder = self.holders.remove(key).unwrap_or_default();
        self.ranks.remove(&(Reverse(holder.count()), holder.next_ns(), key.clone()));
        self.count -= holder.count();
        let result = change(&mut holder);
        self.count += holder.count();
        if holder.count() > 0 {
            self.ranks.insert((Reverse(holder.count()), holder.next_ns(), key.clone()));
            self.holders.insert(key.clone(), holder);
        }
        result
    }

    fn count_of(&self, key: &K) -> usize {
        self.holders.get(key).map_or(0, Holding::count)
    }

    /// Returns the holders other than `own` that have more than `count` permits, largest first.
    fn larger(&self, own: Option<&K>, count: usize) -> impl Iterator<Item = (&K, &H)> {
        let larger = self.ranks.iter().take_while(move |(Reverse(theirs), ..)| *theirs > count);
        larger.filter(move |(.., key)| own != Some(key)).filter_map(|(.., key)| Some((key, self.holders.get(key)?)))
    }
}

/// The permits of tenants `T` and their clients `C`. Each permit stores a `P`.
pub(crate) struct Shares<T, C, P> {
    permits_max: usize,
    tenants: Ranking<T, Ranking<C, Client<P>>>,
    /// For each permit: the tenant and the client that hold it, and the recorded time at which the permit was last
    /// used.
    permits: HashMap<PermitId, (T, C, u64)>,
    last_id: u64,
}

impl<T: Ord + Clone, C: Ord + Clone, P: Occupant> Shares<T, C, P> {
    pub(crate) fn new(permits_max: usize) -> Self {
        Self { permits_max, tenants: Ranking::default(), permits: HashMap::new(), last_id: 0 }
    }

    /// Returns the number of permits in use or idle.
    pub(crate) fn count(&self) -> usize {
        self.permits.len()
    }

    /// Acquires a permit that stores `newcomer`. Returns the permit's id and, if another permit was evicted for
    /// it, that permit's value. Returns `newcomer` as the error if the pool is full and no permit can be evicted.
    pub(crate) fn acquire(
        &mut self,
        tenant: &T,
        client: &C,
        claim: Claim,
        newcomer: P,
        now_ns: u64,
    ) -> Result<(PermitId, Option<P>), P> {
        let mut evicted = None;
        if self.permits.len() >= self.permits_max {
            evicted = self.evict(tenant, client, claim, now_ns);
            if evicted.is_none() {
                return Err(newcomer);
            }
        }
        self.last_id += 1;
        let id = PermitId(self.last_id);
        self.put(id, tenant, client, now_ns, newcomer);
        Ok((id, evicted))
    }

    /// Releases a permit and returns its value, or `None` if it was already evicted.
    pub(crate) fn release(&mut self, id: PermitId) -> Option<P> {
        let (tenant, client, noted_ns) = self.permits.remove(&id)?;
        self.tenants.change(&tenant, |clients| clients.change(&client, |permits| permits.0.remove(&(noted_ns, id))))
    }

    fn put(&mut self, id: PermitId, tenant: &T, client: &C, at_ns: u64, permit: P) {
        self.permits.insert(id, (tenant.clone(), client.clone(), at_ns));
        self.tenants.change(tenant, |clients| clients.change(client, |permits| permits.0.insert((at_ns, id), permit)));
    }

    /// Evicts a permit for a request. A recorded time of last use may be too early but never too late, so the first
    /// candidate whose time is up to date has been idle longest. Each iteration refreshes one stale time.
    fn evict(&mut self, tenant: &T, client: &C, claim: Claim, now_ns: u64) -> Option<P> {
        loop {
            let (owner, permit) = self.candidate(tenant, client, claim, now_ns)?;
            let (noted_ns, id) = permit;
            let (tenant_key, by) = owner;
            let occupant = self.release(id)?;
            let since_ns = occupant.idle_since_ns(now_ns);
            if since_ns <= noted_ns {
                return Some(occupant);
            }
            self.put(id, &tenant_key, &by, since_ns, occupant);
        }
    }

    /// Returns the next eviction candidate and its holder. Skips permits whose recorded time is `now_ns`: they are in
    /// use.
    fn candidate(&self, tenant: &T, client: &C, claim: Claim, now_ns: u64) -> Option<((T, C), (u64, PermitId))> {
        let idle = |permits: &Client<P>| permits.0.first_key_value().map(|(key, _)| *key).filter(|key| key.0 < now_ns);
        let victim_in_tenant = |tenant_key: &T, clients: &Ranking<C, Client<P>>, but: Option<&C>, count: usize| {
            let mut larger = clients.larger(but, count);
            larger.find_map(|(by, permits)| Some(((tenant_key.clone(), by.clone()), idle(permits)?)))
        };
        let victim_among_others = |count: usize| {
            self.tenants
                .larger(Some(tenant), count)
                .find_map(|(tenant_key, clients)| victim_in_tenant(tenant_key, clients, None, 0))
        };
        let own = self.tenants.holders.get(tenant);
        let own_client = own.map_or(0, |clients| clients.count_of(client));
        let fair = || {
            victim_among_others(self.tenants.count_of(tenant) + 1)
                .or_else(|| victim_in_tenant(tenant, own?, Some(client), own_client + 1))
        };
        match claim {
            Claim::Share => fair(),
            Claim::Renewal => fair()
                .or_else(|| Some(((tenant.clone(), client.clone()), idle(own?.holders.get(client)?)?)))
                .or_else(|| victim_in_tenant(tenant, own?, None, 0))
                .or_else(|| victim_among_others(0)),
            Claim::Operator => fair().or_else(|| victim_among_others(0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::cell::Cell;
    use std::rc::Rc;

    /// A permit holder with a name, the time of its last use, and whether it is in use.
    #[derive(Clone, Debug, PartialEq)]
    struct Guest(u32, Rc<Cell<u64>>, Rc<Cell<bool>>);

    impl Occupant for Guest {
        fn idle_since_ns(&self, now_ns: u64) -> u64 {
            if self.2.get() { now_ns } else { self.1.get() }
        }
    }

    fn guest(name: u32, at_ns: u64) -> Guest {
        Guest(name, Rc::new(Cell::new(at_ns)), Rc::default())
    }

    type Test = Shares<&'static str, u8, Guest>;

    fn acquire(
        shares: &mut Test,
        holder: (&'static str, u8),
        claim: Claim,
        name: u32,
        now: u64,
    ) -> Option<Option<u32>> {
        let acquired = shares.acquire(&holder.0, &holder.1, claim, guest(name, now), now);
        acquired.ok().map(|(_, evicted)| evicted.map(|guest| guest.0))
    }

    #[test]
    fn full_pool_evicts_longest_idle_permit_of_largest_tenant() {
        let mut shares = Test::new(4);
        let many: Vec<Guest> = (0..3).map(|name| guest(name, name.into())).collect();
        for (now, guest) in (0..).zip(&many) {
            assert!(shares.acquire(&"many", &1, Claim::Share, guest.clone(), now).is_ok());
        }
        assert_eq!(acquire(&mut shares, ("few", 1), Claim::Share, 3, 3), Some(None));
        many[0].1.set(10);
        many[1].2.set(true);
        let evicted = acquire(&mut shares, ("few", 1), Claim::Share, 4, 20);
        assert_eq!(evicted, Some(Some(2)), "not the one that was used since, nor the one that is in use");
        assert_eq!(acquire(&mut shares, ("few", 1), Claim::Share, 5, 21), None, "eviction would not improve fairness");
        assert_eq!(acquire(&mut shares, ("new", 1), Claim::Share, 5, 22), Some(Some(3)), "ties evict the longest idle");
        assert_eq!(acquire(&mut shares, ("newer", 1), Claim::Share, 6, 23), Some(Some(0)));
        assert_eq!(acquire(&mut shares, ("newest", 1), Claim::Share, 7, 24), None, "every tenant has one");
        assert_eq!(shares.count(), 4);
    }

    #[test]
    fn renewal_and_operator_claims_can_evict_when_share_claims_cannot() {
        let mut shares = Test::new(2);
        for name in 0..2 {
            acquire(&mut shares, ("many", 1), Claim::Share, name, name.into());
        }
        assert_eq!(acquire(&mut shares, ("many", 1), Claim::Share, 2, 5), None);
        assert_eq!(acquire(&mut shares, ("many", 1), Claim::Operator, 2, 6), None, "there is no other tenant");
        assert_eq!(acquire(&mut shares, ("many", 1), Claim::Renewal, 2, 7), Some(Some(0)));
        assert_eq!(acquire(&mut shares, ("one", 1), Claim::Share, 3, 8), Some(Some(1)));
        assert_eq!(acquire(&mut shares, ("third", 1), Claim::Share, 4, 9), None);
        assert_eq!(acquire(&mut shares, ("third", 1), Claim::Operator, 4, 10), Some(Some(2)));
    }

    #[test]
    fn clients_of_one_tenant_share_permits_fairly() {
        let mut shares = Test::new(3);
        for name in 0..3 {
            acquire(&mut shares, ("team", 1), Claim::Share, name, name.into());
        }
        assert_eq!(acquire(&mut shares, ("team", 2), Claim::Share, 3, 5), Some(Some(0)));
        assert_eq!(acquire(&mut shares, ("team", 2), Claim::Share, 4, 6), None);
    }

    #[test]
    fn permits_in_use_are_never_evicted() {
        let mut shares = Test::new(1);
        let busy = guest(0, 0);
        busy.2.set(true);
        let (id, _) = shares.acquire(&"many", &1, Claim::Renewal, busy.clone(), 0).unwrap();
        for claim in [Claim::Share, Claim::Renewal, Claim::Operator] {
            assert_eq!(acquire(&mut shares, ("other", 1), claim, 1, 5), None);
        }
        assert_eq!(shares.release(id), Some(busy));
        assert_eq!((shares.release(id), shares.count()), (None, 0));
        assert!(shares.tenants.holders.is_empty() && shares.tenants.ranks.is_empty(), "nothing is left of a holder");
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Acquire(u8, u8, u8),
        Release(usize),
        Use(usize),
        Hold(usize, bool),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..4u8, 0..3u8, 0..3u8).prop_map(|(tenant, client, claim)| Step::Acquire(tenant, client, claim)),
            1 => (0..64usize).prop_map(Step::Release),
            2 => (0..64usize).prop_map(Step::Use),
            1 => (0..64usize, any::<bool>()).prop_map(|(permit, held)| Step::Hold(permit, held)),
        ]
    }

    proptest! {
        /// The reference model is a plain list with linear search.
        #[test]
        fn eviction_picks_the_same_permit_as_a_linear_search(
            permits_max in 1..12usize,
            steps in prop::collection::vec(step(), 1..200),
        ) {
            let mut shares: Shares<u8, u8, Guest> = Shares::new(permits_max);
            let mut list: Vec<(PermitId, u8, u8, Guest)> = Vec::new();
            for (now, step) in (1u64..).zip(steps) {
                match step {
                    Step::Acquire(tenant, client, claim) => {
                        let claim = [Claim::Share, Claim::Renewal, Claim::Operator][usize::from(claim)];
                        let count = |holder: u8| list.iter().filter(|permit| permit.1 == holder).count();
                        let own = count(tenant);
                        let idle: Vec<_> = list.iter().filter(|permit| !permit.3.2.get()).collect();
                        let newcomer = guest(u32::try_from(now).unwrap(), now);
                        match shares.acquire(&tenant, &client, claim, newcomer.clone(), now) {
                            Ok((id, None)) => {
                                prop_assert!(list.len() < permits_max);
                                list.push((id, tenant, client, newcomer));
                            }
                            Ok((id, Some(evicted))) => {
                                prop_assert_eq!(list.len(), permits_max);
                                let at = list.iter().position(|permit| permit.3 == evicted).expect("it was there");
                                let (_, holder, by, _) = list[at].clone();
                                prop_assert!(!evicted.2.get(), "it was in use");
                                let same = idle.iter().filter(|permit| (permit.1, permit.2) == (holder, by));
                                prop_assert!(same.into_iter().all(|permit| permit.3.1.get() >= evicted.1.get()));
                                if let Some(most) = idle.iter().map(|permit| count(permit.1)).max()
                                    && most > own + 1
                                {
                                    prop_assert_eq!(count(holder), most, "the largest holder is evicted");
                                }
                                if claim == Claim::Share && holder != tenant {
                                    prop_assert!(count(holder) > own + 1);
                                }
                                list.remove(at);
                                list.push((id, tenant, client, newcomer));
                            }
                            Err(_) => {
                                prop_assert_eq!(list.len(), permits_max);
                                prop_assert!(claim != Claim::Renewal || idle.is_empty());
                                prop_assert!(idle.iter().all(|permit| permit.1 == tenant || count(permit.1) <= own + 1));
                            }
                        }
                    }
                    Step::Release(permit) if permit < list.len() => {
                        let (id, _, _, guest) = list.remove(permit);
                        prop_assert_eq!(shares.release(id), Some(guest));
                    }
                    Step::Use(permit) if permit < list.len() => list[permit].3.1.set(now),
                    Step::Hold(permit, held) if permit < list.len() => {
                        list[permit].3.1.set(now);
                        list[permit].3.2.set(held);
                    }
                    _ => {}
                }
                prop_assert_eq!(shares.count(), list.len());
            }
        }
    }
}
