//! Removes files that a worker writes after their run has ended, which can happen if the worker was paused or
//! disconnected.

use crate::dir::DatasetDir;
use crate::error::DatasetError;
use crate::storage::SharedStorage;
use parking_lot::Mutex;
use quipu_node::objects::is_url;
use quipu_spec::dataset::DatasetSink;
use std::time::{Duration, Instant};

/// The minimum interval between a worker's reads of the manifest for one job, unless an attempt was cancelled.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Lets a worker detect that a run has ended, without asking the master.
#[derive(Debug, Default)]
pub struct RunWatch {
    /// The last time at which the manifest showed that the run had not ended.
    open_at: Mutex<Option<Instant>>,
}

impl RunWatch {
    /// Removes the run's uncommitted files if the run has ended. Call it after an attempt has written files. An abort
    /// or commit that this check misses will find and remove the files itself. This method blocks.
    pub fn discard_late_files(
        &self,
        sink: &DatasetSink,
        storage: &SharedStorage,
        is_cancelled: bool,
    ) -> Result<(), DatasetError> {
        let open_at = || self.open_at.lock();
        let (dir, now) = (DatasetDir::for_worker(sink, storage)?, Instant::now());
        let is_due = is_cancelled || open_at().is_none_or(|at| now >= at + CHECK_INTERVAL);
        if !is_due && is_url(&dir.root) {
            return Ok(());
        }
        // Check the abort marker before the manifest. Another run's commit records the abort in the manifest and then
        // removes the marker, so this order cannot miss the abort.
        if dir.is_marked_aborted(&sink.run)? {
            return dir.reclaim();
        }
        if is_due {
            if dir.manifest()?.manifest.ended_runs().contains(sink.run.as_str()) {
                return dir.reconcile(&[]).map(drop);
            }
            *open_at() = Some(now);
        }
        Ok(())
    }
}
