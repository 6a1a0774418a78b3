//! Applies a reloaded configuration to a running master.

use quipu_master_core::dispatcher::{DispatcherHandle, Tunables};
use quipu_master_jobs::admission::Admission;
use quipu_master_store::ledger::ByteLedger;
use quipu_node::config::{LimitsConfig, NamespaceQuota, SchedulerSettings};
use quipu_node::live::Live;
use quipu_spec::access::Namespace;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Changes the settings that are listed in the configuration's `LIVE_KEYS`.
#[derive(Clone)]
pub struct MasterTuner {
    pub(super) http_limits: Live<LimitsConfig>,
    pub(super) admission: Live<Admission>,
    pub(super) tunables: Live<Tunables>,
    pub(super) ledger: Arc<ByteLedger>,
    pub(super) dispatcher: watch::Receiver<Option<DispatcherHandle>>,
}

impl MasterTuner {
    pub fn apply(
        &self,
        limits: &LimitsConfig,
        scheduler: &SchedulerSettings,
        namespaces: &BTreeMap<Namespace, NamespaceQuota>,
    ) {
        self.http_limits.set(limits.clone());
        // Keep the old formula limits: admitted jobs are parsed again when they become active, and must still pass.
        let Admission {
            limits: LimitsConfig { formula, .. },
            tokens,
            dirs,
            output_dirs,
            stores,
            webhooks,
            library,
            data_zones,
            ..
        } = (*self.admission.get()).clone();
        let limits = LimitsConfig { formula, ..limits.clone() };
        self.admission.set(Admission {
            tokens,
            output_dirs,
            stores,
            webhooks,
            library,
            data_zones,
            ..Admission::new(&limits, namespaces, dirs)
        });
        self.tunables.set(Tunables::new(scheduler, namespaces));
        self.ledger.set_quotas(&limits, namespaces);
        if let Some(dispatcher) = &*self.dispatcher.borrow() {
            // A dispatcher that is being restarted begins with the new tunables.
            dispatcher.tunables_changed();
        }
    }
}
