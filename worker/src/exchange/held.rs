//! The window arguments and values that the worker of an embedded cluster keeps as columns, instead of in runs.

use parking_lot::Mutex;
use quipu_calc::budget::ByteBudget;
use quipu_dataset::windows::{HeldArguments, HeldValues};
use quipu_spec::stage::StageRun;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// The values of a scan that read all its partitions at once, or `None` if each partition must be scanned alone.
type WholeScan = Arc<OnceLock<Option<Arc<HeldValues>>>>;

/// The columns of one level of a job's window functions. Values do not depend on shards or attempts, so they stay valid
/// if a stage runs again.
pub(crate) struct HeldWindows {
    pub budget: Arc<ByteBudget>,
    /// Each shard's window arguments, keyed by the placeholder run that is reported to the master.
    pub arguments: Mutex<BTreeMap<StageRun, Arc<HeldArguments>>>,
    /// The values of each partition.
    pub values: Mutex<BTreeMap<u64, Arc<HeldValues>>>,
    whole_scans: Mutex<BTreeMap<u64, WholeScan>>,
}

impl HeldWindows {
    pub(super) fn new(budget: &Arc<ByteBudget>) -> Self {
        let (arguments, values, whole_scans) = Default::default();
        Self { budget: Arc::clone(budget), arguments, values, whole_scans }
    }

    pub(crate) fn whole_scan(&self, first_partition: u64) -> WholeScan {
        Arc::clone(self.whole_scans.lock().entry(first_partition).or_default())
    }
}
