//! A map that counts the entries that are read, so that tests can check that the cost of a step does not grow with the
//! number of jobs, workers or attempts.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

thread_local! {
    static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Returns the number of entries that this thread has visited.
pub fn visits() -> u64 {
    VISITS.get()
}

/// Counts a visit to one entry of a table or of an index.
#[inline]
pub(crate) fn visit() {
    VISITS.set(VISITS.get() + 1);
}

#[derive(Clone, Debug)]
pub struct CountedTable<K, V>(BTreeMap<K, V>);

impl<K, V> Default for CountedTable<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord, V> CountedTable<K, V> {
    pub fn get(&self, key: &K) -> Option<&V> {
        visit();
        self.0.get(key)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        visit();
        self.0.get_mut(key)
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        visit();
        self.0.contains_key(key)
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        visit();
        self.0.insert(key, value)
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        visit();
        self.0.remove(key)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().inspect(|_| visit())
    }

    pub fn range(&self, keys: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        self.0.range(keys).inspect(|_| visit())
    }

    pub fn range_mut(&mut self, keys: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &mut V)> {
        self.0.range_mut(keys).inspect(|_| visit())
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.values_mut().inspect(|_| visit())
    }
}
