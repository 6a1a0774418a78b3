//! Empirical distributions. Lookup tables are unavailable when a job is compiled, so each shard supplies the values.

use parking_lot::Mutex;
use quipu_kernel::budget::Charge;
use std::sync::{Arc, Weak};

/// The values of an empirical distribution. They are sorted, so that a draw increases with its random word.
#[derive(Debug)]
pub struct EmpiricalValues {
    pub(super) sorted: Vec<f64>,
    _charge: Charge,
}

impl EmpiricalValues {
    /// Sorts `values`, or returns `None` if it is empty. `charge` accounts for its memory.
    pub fn new(mut values: Vec<f64>, charge: Charge) -> Option<Self> {
        values.sort_unstable_by(f64::total_cmp);
        (!values.is_empty()).then_some(Self { sorted: values, _charge: charge })
    }

    /// Returns the size of the values in bytes.
    pub fn memory_bytes(&self) -> u64 {
        size_of_val(&*self.sorted) as u64
    }
}

/// The column from which a variable is drawn. It does not own the values, so an idle job holds no memory for them.
#[derive(Debug)]
pub struct EmpiricalColumn {
    /// The name of the lookup.
    pub lookup: String,
    /// The name of the column.
    pub column: String,
    values: Mutex<Weak<EmpiricalValues>>,
}

impl EmpiricalColumn {
    pub(super) fn new(lookup: &str, column: &str) -> Arc<Self> {
        Arc::new(Self { lookup: lookup.into(), column: column.into(), values: Mutex::default() })
    }

    /// Sets the column's values, unless another shard has already set them, and returns the values in use. The column
    /// keeps only a weak reference, so the caller must hold the result while it draws.
    #[must_use]
    pub fn bind(&self, values: Arc<EmpiricalValues>) -> Arc<EmpiricalValues> {
        let mut bound = self.values.lock();
        let values = bound.upgrade().unwrap_or(values);
        *bound = Arc::downgrade(&values);
        values
    }

    pub(super) fn values(&self) -> Arc<EmpiricalValues> {
        self.values.lock().upgrade().expect("a shard binds the values of empirical distributions before it draws")
    }
}
