//! Runs of groups are compacted on threads that may block, so that the jobs of others go on meanwhile.
//!
//! A job whose runs take more than its namespace may is *behind*: nothing more of it is leased until they are compacted, and
//! only then is it known whether it fits. The partials of the shards that still run are kept as a surplus.

use super::{Context, DispatcherMessage};
use crate::jobs::entry::JobEntry;
use crate::permits::{NamespacePermit, NamespacePermits};
use quipu_api::service::ServiceError;
use quipu_calc::budget::{ByteBudget, Charge};
use quipu_spec::ids::JobId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The surplus of all jobs. Beyond it the dispatcher compacts runs itself, and so takes no more partials.
const SURPLUS_BYTES_MAX: u64 = 64 << 20;

pub(super) struct Merging {
    /// For compacting groups, and for making their results.
    pub permits: Arc<NamespacePermits>,
    /// Those of large results whose records are being written.
    pub recording: BTreeMap<JobId, NamespacePermit>,
    running: BTreeSet<JobId>,
    surplus: Arc<ByteBudget>,
    behind: BTreeMap<JobId, Charge>,
}

impl Default for Merging {
    fn default() -> Self {
        let (permits, recording, running, behind) = Default::default();
        let surplus = ByteBudget::new("limits.job_memory_bytes_max", SURPLUS_BYTES_MAX);
        Self { permits, recording, running, surplus, behind }
    }
}

impl Merging {
    /// Charges the partials of a job, of which so many bytes are new, and has its groups compacted where that is due. Fails
    /// where they can't fit.
    pub fn follow(&mut self, ctx: &Context, entry: &Arc<JobEntry>, new_bytes: u64) -> Result<(), ServiceError> {
        let memory = ctx.args.opener.ledger.memory();
        let fits = entry.charge_as_it_is(memory).is_ok();
        let can_compact = entry.recorded().groups().is_some_and(|groups| groups.can_compact());
        let is_behind = !fits && can_compact && self.add_surplus(entry.id, new_bytes);
        if !is_behind {
            self.behind.remove(&entry.id);
            if !fits {
                entry.charge_memory(memory)?;
            }
        }
        let is_due = is_behind || entry.recorded().groups().is_some_and(|groups| groups.is_compaction_due());
        if is_due && self.running.insert(entry.id) {
            self.compact(ctx, entry);
        }
        Ok(())
    }

    fn add_surplus(&mut self, job: JobId, bytes: u64) -> bool {
        match self.behind.get_mut(&job) {
            Some(surplus) => surplus.grow(bytes).is_ok(),
            None => self.surplus.charge(bytes).map(|surplus| self.behind.insert(job, surplus)).is_ok(),
        }
    }

    /// The run comes back as [`DispatcherMessage::Compacted`].
    fn compact(&self, ctx: &Context, entry: &Arc<JobEntry>) {
        let (job, namespace) = (entry.id, entry.admitted.spec.queue.namespace.clone());
        // A job that ends while it waits gives its memory back at once.
        let (entry, permits, dispatcher) = (Arc::downgrade(entry), Arc::clone(&self.permits), ctx.myself.clone());
        tokio::spawn(async move {
            let permit = permits.take(Some(&namespace)).await;
            let Some(groups) = entry.upgrade().and_then(|entry| entry.recorded().groups().cloned()) else { return };
            let compacted = permit.run(move || groups.compacted().map_err(super::reducing::job_error)).await;
            // A dispatcher that is gone is started again, and reads the partials again.
            let _ = dispatcher.cast(DispatcherMessage::Compacted(job, compacted.and_then(|compacted| compacted)));
        });
    }

    pub fn is_running(&self, job: JobId) -> bool {
        self.running.contains(&job)
    }

    pub fn is_behind(&self, job: JobId) -> bool {
        self.behind.contains_key(&job)
    }

    /// A compaction has ended; false if nobody waits for it.
    pub fn compacted(&mut self, job: JobId) -> bool {
        self.running.remove(&job)
    }

    /// The job has ended.
    pub fn forget(&mut self, job: JobId) {
        self.running.remove(&job);
        self.behind.remove(&job);
    }
}
