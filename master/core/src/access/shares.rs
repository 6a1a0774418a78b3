//! Places that many share: connections, streams, sessions. When all are taken, a newcomer gets the place that was silent
//! for longest of the holder that has most, so that nobody who takes many keeps others out. Pure: time comes in as an
//! argument, and what is to end goes out as a value.
//!
//! Holders have two levels: a tenant (a token, a namespace), and a client of it (an address). The largest tenant gives, and
//! of it the largest client.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The holder of a place, which knows since when it is silent.
pub(crate) trait Occupant {
    /// The time of its last use; `now` while it is in use. It never goes back.
    fn silent_since_ns(&self, now_ns: u64) -> u64;
}

/// The rights of a newcomer if no other holder has more places than it would have then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// It is refused.
    Share,
    /// It takes the place of its own holder's oldest silent one, or else of anybody's.
    Renewal,
    /// It takes the place of another tenant's, however few that has.
    Operator,
}

/// A place, by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PlaceId(u64);

/// Something that holds places, and ranks among others by how many.
trait Holding {
    fn count(&self) -> usize;
    /// When the place was used last that it would give, as far as is known.
    fn next_ns(&self) -> u64;
}

/// The places of one client, the one first that is noted as silent for longest. What is noted may be out of date: it is
/// brought up to date when it is looked at, so that using a place costs no lock.
struct Client<P>(BTreeMap<(u64, PlaceId), P>);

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

/// Holders by how many places they have, the largest first, and of equal ones the one that is silent for longest.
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
    /// Changes a holder and ranks it anew; one without places is forgotten.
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

    /// Others than `own` that have more than `count` places, the largest first.
    fn larger(&self, own: Option<&K>, count: usize) -> impl Iterator<Item = (&K, &H)> {
        let larger = self.ranks.iter().take_while(move |(Reverse(theirs), ..)| *theirs > count);
        larger.filter(move |(.., key)| own != Some(key)).filter_map(|(.., key)| Some((key, self.holders.get(key)?)))
    }
}

/// The places of tenants `T` with clients `C`, and in each a `P`.
pub(crate) struct Shares<T, C, P> {
    places_max: usize,
    tenants: Ranking<T, Ranking<C, Client<P>>>,
    /// Whose each place is, and the time that is noted of it.
    places: HashMap<PlaceId, (T, C, u64)>,
    last_id: u64,
}

impl<T: Ord + Clone, C: Ord + Clone, P: Occupant> Shares<T, C, P> {
    pub fn new(places_max: usize) -> Self {
        Self { places_max, tenants: Ranking::default(), places: HashMap::new(), last_id: 0 }
    }

    /// How many places are taken.
    pub fn count(&self) -> usize {
        self.places.len()
    }

    /// Takes a place; gives its number and whoever has to leave for it. Errors: Gives the newcomer back where there is
    /// no place for it.
    pub fn enter(
        &mut self,
        tenant: &T,
        client: &C,
        claim: Claim,
        newcomer: P,
        now_ns: u64,
    ) -> Result<(PlaceId, Option<P>), P> {
        let mut left = None;
        if self.places.len() >= self.places_max {
            left = self.make_room(tenant, client, claim, now_ns);
            if left.is_none() {
                return Err(newcomer);
            }
        }
        self.last_id += 1;
        let id = PlaceId(self.last_id);
        self.put(id, tenant, client, now_ns, newcomer);
        Ok((id, left))
    }

    /// Gives a place back; none where it had to be given up already.
    pub fn leave(&mut self, id: PlaceId) -> Option<P> {
        let (tenant, client, noted_ns) = self.places.remove(&id)?;
        self.tenants.change(&tenant, |clients| clients.change(&client, |places| places.0.remove(&(noted_ns, id))))
    }

    fn put(&mut self, id: PlaceId, tenant: &T, client: &C, at_ns: u64, place: P) {
        self.places.insert(id, (tenant.clone(), client.clone(), at_ns));
        self.tenants.change(tenant, |clients| clients.change(client, |places| places.0.insert((at_ns, id), place)));
    }

    /// The place that a newcomer may have. What is noted of a place can only be too old: so the first whose note is right is
    /// the one that is silent for longest, and each look brings one note up to date.
    fn make_room(&mut self, tenant: &T, client: &C, claim: Claim, now_ns: u64) -> Option<P> {
        loop {
            let (owner, place) = self.candidate(tenant, client, claim, now_ns)?;
            let (noted_ns, id) = place;
            let (of, by) = owner;
            let occupant = self.leave(id)?;
            let since_ns = occupant.silent_since_ns(now_ns);
            if since_ns <= noted_ns {
                return Some(occupant);
            }
            self.put(id, &of, &by, since_ns, occupant);
        }
    }

    /// The place to look at next, with its holder. Those that are in use now are noted as such, and passed over.
    fn candidate(&self, tenant: &T, client: &C, claim: Claim, now_ns: u64) -> Option<((T, C), (u64, PlaceId))> {
        let silent = |places: &Client<P>| places.0.first_key_value().map(|(key, _)| *key).filter(|key| key.0 < now_ns);
        let of_tenant = |of: &T, clients: &Ranking<C, Client<P>>, but: Option<&C>, count: usize| {
            let mut larger = clients.larger(but, count);
            larger.find_map(|(by, places)| Some(((of.clone(), by.clone()), silent(places)?)))
        };
        let of_others = |count: usize| {
            self.tenants.larger(Some(tenant), count).find_map(|(of, clients)| of_tenant(of, clients, None, 0))
        };
        let own = self.tenants.holders.get(tenant);
        let own_client = own.map_or(0, |clients| clients.count_of(client));
        let fair = || {
            of_others(self.tenants.count_of(tenant) + 1)
                .or_else(|| of_tenant(tenant, own?, Some(client), own_client + 1))
        };
        match claim {
            Claim::Share => fair(),
            Claim::Renewal => fair()
                .or_else(|| Some(((tenant.clone(), client.clone()), silent(own?.holders.get(client)?)?)))
                .or_else(|| of_tenant(tenant, own?, None, 0))
                .or_else(|| of_others(0)),
            Claim::Operator => fair().or_else(|| of_others(0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::cell::Cell;
    use std::rc::Rc;

    /// A guest with a name, the time of its last use, and whether it is in use.
    #[derive(Clone, Debug, PartialEq)]
    struct Guest(u32, Rc<Cell<u64>>, Rc<Cell<bool>>);

    impl Occupant for Guest {
        fn silent_since_ns(&self, now_ns: u64) -> u64 {
            if self.2.get() { now_ns } else { self.1.get() }
        }
    }

    fn guest(name: u32, at_ns: u64) -> Guest {
        Guest(name, Rc::new(Cell::new(at_ns)), Rc::default())
    }

    type Test = Shares<&'static str, u8, Guest>;

    fn enter(shares: &mut Test, holder: (&'static str, u8), claim: Claim, name: u32, now: u64) -> Option<Option<u32>> {
        let entered = shares.enter(&holder.0, &holder.1, claim, guest(name, now), now);
        entered.ok().map(|(_, left)| left.map(|guest| guest.0))
    }

    #[test]
    fn largest_holder_gives_the_place_that_is_silent_for_longest() {
        let mut shares = Test::new(4);
        let many: Vec<Guest> = (0..3).map(|name| guest(name, name.into())).collect();
        for (now, guest) in (0..).zip(&many) {
            assert!(shares.enter(&"many", &1, Claim::Share, guest.clone(), now).is_ok());
        }
        assert_eq!(enter(&mut shares, ("few", 1), Claim::Share, 3, 3), Some(None));
        many[0].1.set(10);
        many[1].2.set(true);
        let left = enter(&mut shares, ("few", 1), Claim::Share, 4, 20);
        assert_eq!(left, Some(Some(2)), "not the one that was used since, nor the one that is in use");
        assert_eq!(enter(&mut shares, ("few", 1), Claim::Share, 5, 21), None, "three and one would be no better");
        assert_eq!(enter(&mut shares, ("new", 1), Claim::Share, 5, 22), Some(Some(3)), "of equal ones the oldest");
        assert_eq!(enter(&mut shares, ("newer", 1), Claim::Share, 6, 23), Some(Some(0)));
        assert_eq!(enter(&mut shares, ("newest", 1), Claim::Share, 7, 24), None, "everybody has one");
        assert_eq!(shares.count(), 4);
    }

    #[test]
    fn who_has_most_is_refused_or_renews_its_own() {
        let mut shares = Test::new(2);
        for name in 0..2 {
            enter(&mut shares, ("many", 1), Claim::Share, name, name.into());
        }
        assert_eq!(enter(&mut shares, ("many", 1), Claim::Share, 2, 5), None);
        assert_eq!(enter(&mut shares, ("many", 1), Claim::Operator, 2, 6), None, "there is nobody else");
        assert_eq!(enter(&mut shares, ("many", 1), Claim::Renewal, 2, 7), Some(Some(0)));
        assert_eq!(enter(&mut shares, ("one", 1), Claim::Share, 3, 8), Some(Some(1)));
        assert_eq!(enter(&mut shares, ("third", 1), Claim::Share, 4, 9), None);
        assert_eq!(enter(&mut shares, ("third", 1), Claim::Operator, 4, 10), Some(Some(2)));
    }

    #[test]
    fn clients_of_one_tenant_share_likewise() {
        let mut shares = Test::new(3);
        for name in 0..3 {
            enter(&mut shares, ("team", 1), Claim::Share, name, name.into());
        }
        assert_eq!(enter(&mut shares, ("team", 2), Claim::Share, 3, 5), Some(Some(0)));
        assert_eq!(enter(&mut shares, ("team", 2), Claim::Share, 4, 6), None);
    }

    #[test]
    fn places_in_use_are_nobody_elses() {
        let mut shares = Test::new(1);
        let busy = guest(0, 0);
        busy.2.set(true);
        let (id, _) = shares.enter(&"many", &1, Claim::Renewal, busy.clone(), 0).unwrap();
        for claim in [Claim::Share, Claim::Renewal, Claim::Operator] {
            assert_eq!(enter(&mut shares, ("other", 1), claim, 1, 5), None);
        }
        assert_eq!(shares.leave(id), Some(busy));
        assert_eq!((shares.leave(id), shares.count()), (None, 0));
        assert!(shares.tenants.holders.is_empty() && shares.tenants.ranks.is_empty(), "nothing is left of a holder");
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Enter(u8, u8, u8),
        Leave(usize),
        Use(usize),
        Hold(usize, bool),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..4u8, 0..3u8, 0..3u8).prop_map(|(tenant, client, claim)| Step::Enter(tenant, client, claim)),
            1 => (0..64usize).prop_map(Step::Leave),
            2 => (0..64usize).prop_map(Step::Use),
            1 => (0..64usize, any::<bool>()).prop_map(|(place, held)| Step::Hold(place, held)),
        ]
    }

    proptest! {
        /// Against a plain list that is searched as a whole.
        #[test]
        fn whoever_leaves_is_the_longest_silent_one_of_a_holder_that_has_enough(
            places_max in 1..12usize,
            steps in prop::collection::vec(step(), 1..200),
        ) {
            let mut shares: Shares<u8, u8, Guest> = Shares::new(places_max);
            let mut list: Vec<(PlaceId, u8, u8, Guest)> = Vec::new();
            for (now, step) in (1u64..).zip(steps) {
                match step {
                    Step::Enter(tenant, client, claim) => {
                        let claim = [Claim::Share, Claim::Renewal, Claim::Operator][usize::from(claim)];
                        let count = |of: u8| list.iter().filter(|place| place.1 == of).count();
                        let own = count(tenant);
                        let silent: Vec<_> = list.iter().filter(|place| !place.3.2.get()).collect();
                        let newcomer = guest(u32::try_from(now).unwrap(), now);
                        match shares.enter(&tenant, &client, claim, newcomer.clone(), now) {
                            Ok((id, None)) => {
                                prop_assert!(list.len() < places_max);
                                list.push((id, tenant, client, newcomer));
                            }
                            Ok((id, Some(left))) => {
                                prop_assert_eq!(list.len(), places_max);
                                let at = list.iter().position(|place| place.3 == left).expect("it was there");
                                let (_, of, by, _) = list[at].clone();
                                prop_assert!(!left.2.get(), "it was in use");
                                let same = silent.iter().filter(|place| (place.1, place.2) == (of, by));
                                prop_assert!(same.into_iter().all(|place| place.3.1.get() >= left.1.get()));
                                if let Some(most) = silent.iter().map(|place| count(place.1)).max()
                                    && most > own + 1
                                {
                                    prop_assert_eq!(count(of), most, "the largest gives");
                                }
                                if claim == Claim::Share && of != tenant {
                                    prop_assert!(count(of) > own + 1);
                                }
                                list.remove(at);
                                list.push((id, tenant, client, newcomer));
                            }
                            Err(_) => {
                                prop_assert_eq!(list.len(), places_max);
                                prop_assert!(claim != Claim::Renewal || silent.is_empty());
                                prop_assert!(silent.iter().all(|place| place.1 == tenant || count(place.1) <= own + 1));
                            }
                        }
                    }
                    Step::Leave(place) if place < list.len() => {
                        let (id, _, _, guest) = list.remove(place);
                        prop_assert_eq!(shares.leave(id), Some(guest));
                    }
                    Step::Use(place) if place < list.len() => list[place].3.1.set(now),
                    Step::Hold(place, held) if place < list.len() => {
                        list[place].3.1.set(now);
                        list[place].3.2.set(held);
                    }
                    _ => {}
                }
                prop_assert_eq!(shares.count(), list.len());
            }
        }
    }
}
