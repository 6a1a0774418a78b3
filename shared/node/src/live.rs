//! A shared value that may be replaced while other threads read it.

use parking_lot::RwLock;
use std::sync::Arc;

/// Settings that may change while a node runs. Clones share the value, and a reader keeps the snapshot that it got.
#[derive(Debug, Default)]
pub struct Live<T>(Arc<RwLock<Arc<T>>>);

impl<T> Clone for Live<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Live<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(value))))
    }

    pub fn get(&self) -> Arc<T> {
        Arc::clone(&self.0.read())
    }

    pub fn set(&self, value: T) {
        *self.0.write() = Arc::new(value);
    }
}

#[cfg(test)]
mod tests {
    use super::Live;

    #[test]
    fn new_value_is_seen_by_clones_but_not_by_earlier_snapshots() {
        let live = Live::new(1);
        let (clone, taken) = (live.clone(), live.get());
        live.set(2);
        assert_eq!((*clone.get(), *taken), (2, 1));
    }
}
