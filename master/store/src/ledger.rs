//! Accounts stored bytes per namespace, so that no namespace can crowd out the others. Bytes are charged before they
//! are written: first against the namespace's quota, then against the free disk space.

use crate::disk_space::{DiskReservation, DiskWatch};
use crate::memory::MemoryLedger;
use parking_lot::Mutex;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::budget::{ByteBudget, Charge};
use quipu_node::config::{LimitsConfig, NamespaceQuota};
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, ScheduleId};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// The number of copies of a record on disk: the job log writes each record to its journal and to its tables.
pub const RECORD_COPIES: u64 = 2;

/// Kinds of stored data that count against a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredKind {
    /// Results, for as long as their jobs are kept.
    Results,
    /// Uploaded tables, counted once for each namespace that uploaded them.
    Uploads,
    /// Specs of schedules, which are kept both in the job log and in memory.
    Schedules,
}

impl StoredKind {
    /// All kinds of stored data.
    pub const ALL: [Self; 3] = [Self::Results, Self::Uploads, Self::Schedules];

    pub fn name(self) -> &'static str {
        match self {
            Self::Results => "results",
            Self::Uploads => "uploads",
            Self::Schedules => "schedules",
        }
    }

    /// Returns the configuration key of the limit for namespaces without their own quota.
    fn limit(self) -> &'static str {
        match self {
            Self::Results => "limits.namespace_result_bytes_max",
            Self::Uploads => "limits.namespace_upload_bytes_max",
            Self::Schedules => "limits.namespace_schedule_bytes_max",
        }
    }
}

#[derive(Debug)]
pub struct ByteLedger {
    disk: DiskWatch,
    memory: Arc<MemoryLedger>,
    inner: Mutex<LedgerState>,
}

#[derive(Debug, Default)]
struct LedgerState {
    quotas: Quotas,
    accounts: BTreeMap<Namespace, Account>,
    /// Charges for the result files of jobs.
    results: BTreeMap<JobId, Charge>,
    /// Charges for large records in the job log: the partials of a reduction, and later its result.
    documents: BTreeMap<JobId, StorageReservation>,
    schedules: BTreeMap<ScheduleId, (Namespace, Charge)>,
}

/// Limits of the bytes that namespaces store.
#[derive(Debug, Default)]
struct Quotas {
    /// The limits of namespaces that are not configured by name, in the order of [`StoredKind::ALL`].
    unnamed: [u64; StoredKind::ALL.len()],
    named: BTreeMap<Namespace, NamespaceQuota>,
}

/// The stored bytes of a namespace.
#[derive(Debug)]
struct Account {
    all: Arc<ByteBudget>,
    /// The budget of each kind of data within `all`, in the order of [`StoredKind::ALL`].
    kinds: [Arc<ByteBudget>; StoredKind::ALL.len()],
}

impl Account {
    /// Returns whether any charge still refers to one of this account's budgets. A charge of 0 bytes counts too, since
    /// other charges may be merged into it.
    fn is_charged(&self) -> bool {
        self.kinds.iter().any(|kind| Arc::strong_count(kind) > 1)
    }
}

/// A reservation of disk space and quota for bytes that are about to be written.
#[derive(Debug, Default)]
pub struct StorageReservation {
    _promise: DiskReservation,
    charge: Option<Charge>,
}

impl StorageReservation {
    /// Returns whether the reservation is for a file. Output that goes into the job log has no charge.
    pub fn is_charged(&self) -> bool {
        self.charge.is_some()
    }

    /// Releases the reserved disk space; call this once the bytes are written. Returns the charge, which keeps counting
    /// the bytes against their namespace's quota.
    pub fn written(self) -> Option<Charge> {
        self.charge
    }
}

impl Quotas {
    fn max(&self, namespace: &Namespace, kind: StoredKind) -> u64 {
        let own = self.named.get(namespace).and_then(|quota| match kind {
            StoredKind::Results => quota.result_bytes_max,
            StoredKind::Uploads => quota.upload_bytes_max,
            StoredKind::Schedules => quota.schedule_bytes_max,
        });
        own.unwrap_or(self.unnamed[kind as usize])
    }
}

impl LedgerState {
    fn account(&mut self, namespace: &Namespace) -> &Account {
        if !self.accounts.contains_key(namespace) {
            // Drop the accounts of namespaces that store nothing, so that the map does not grow without bound.
            self.accounts.retain(|_, account| account.is_charged());
            let all = ByteBudget::new("limits.disk_free_min_bytes", u64::MAX);
            let kinds = StoredKind::ALL.map(|kind| all.part(kind.limit(), self.quotas.max(namespace, kind)));
            self.accounts.insert(namespace.clone(), Account { all, kinds });
        }
        &self.accounts[namespace]
    }
}

impl ByteLedger {
    /// Creates an empty ledger.
    pub fn new(disk: DiskWatch, limits: &LimitsConfig, namespaces: &BTreeMap<Namespace, NamespaceQuota>) -> Self {
        let ledger = Self { disk, memory: Arc::new(MemoryLedger::from(limits)), inner: Mutex::default() };
        ledger.set_quotas(limits, namespaces);
        ledger
    }

    pub fn disk(&self) -> &DiskWatch {
        &self.disk
    }

    pub fn memory(&self) -> &Arc<MemoryLedger> {
        &self.memory
    }

    /// Sets the quotas of all namespaces. Bytes already stored stay, even beyond a new quota.
    pub fn set_quotas(&self, limits: &LimitsConfig, namespaces: &BTreeMap<Namespace, NamespaceQuota>) {
        let LedgerState { quotas, accounts, .. } = &mut *self.inner.lock();
        let unnamed =
            [limits.namespace_result_bytes_max, limits.namespace_upload_bytes_max, limits.namespace_schedule_bytes_max];
        *quotas = Quotas { unnamed, named: namespaces.clone() };
        for (namespace, account) in accounts {
            for kind in StoredKind::ALL {
                account.kinds[kind as usize].set_max(quotas.max(namespace, kind));
            }
        }
    }

    /// Reserves space for a namespace's bytes, before they are fetched and written. Fails with
    /// [`Code::NamespaceStorage`] over the quota, and with the transient [`Code::DiskFull`] if only the disk lacks
    /// space.
    pub fn reserve(
        &self,
        namespace: &Namespace,
        kind: StoredKind,
        bytes: u64,
    ) -> Result<StorageReservation, ServiceError> {
        let mut inner = self.inner.lock();
        let account = inner.account(namespace);
        let held = account.all.used();
        let charge = account.kinds[kind as usize].charge(bytes).map_err(|over| {
            let (kind, used, max, limit) = (kind.name(), over.used, over.max, over.limit);
            let message = format!(
                "the {kind} of namespace {namespace} take {used} bytes, and {bytes} more are over its quota of {max} \
                 ({limit}, or that of namespaces.{namespace})"
            );
            ServiceError::new(Code::NamespaceStorage, message)
        })?;
        let promise = match kind {
            StoredKind::Results | StoredKind::Uploads => self.disk.promise(bytes, held)?,
            StoredKind::Schedules => DiskReservation::default(),
        };
        Ok(StorageReservation { _promise: promise, charge: Some(charge) })
    }

    /// Charges bytes that are already stored, such as those found at start-up, regardless of the quota.
    pub fn found(&self, namespace: &Namespace, kind: StoredKind, bytes: u64) -> Option<Charge> {
        let mut inner = self.inner.lock();
        let budget = &inner.account(namespace).kinds[kind as usize];
        let max = budget.max();
        budget.set_max(u64::MAX);
        let charge = budget.charge(bytes);
        budget.set_max(max);
        charge.ok()
    }

    /// Adds a charge for bytes written to a job's result file. It lasts until the file is removed.
    pub fn results_written(&self, job: JobId, charge: Charge) {
        match self.inner.lock().results.entry(job) {
            Entry::Occupied(mut file) => file.get_mut().absorb(charge),
            Entry::Vacant(none) => drop(none.insert(charge)),
        }
    }

    /// Shrinks the charge of a job's result file, which was truncated to `bytes`.
    pub fn results_cut(&self, job: JobId, bytes: u64) {
        if let Some(file) = self.inner.lock().results.get_mut(&job) {
            file.shrink_to(bytes);
        }
    }

    /// Replaces the charge of a job's results by `bytes`, regardless of the quota.
    pub fn results_found(&self, job: JobId, namespace: &Namespace, bytes: u64) {
        self.results_removed(job);
        if let Some(charge) = self.found(namespace, StoredKind::Results, bytes) {
            self.results_written(job, charge);
        }
    }

    /// Releases the charge of a job's removed result file.
    pub fn results_removed(&self, job: JobId) {
        self.inner.lock().results.remove(&job);
    }

    /// Checks that there is space for a large record of the job log. Fails like [`Self::reserve`].
    pub fn check_record(&self, namespace: &Namespace, bytes: u64) -> Result<(), ServiceError> {
        let _charged = self.reserve(namespace, StoredKind::Results, bytes)?;
        self.disk.promise((RECORD_COPIES - 1) * bytes, 0).map(drop)
    }

    /// Sets the bytes that are charged for a job's records in the job log, until the job is forgotten. Also reserves
    /// that much disk space, because compaction makes a copy of the records.
    pub fn document_found(&self, job: JobId, namespace: &Namespace, bytes: u64) {
        self.document_removed(job);
        let charge = self.found(namespace, StoredKind::Results, bytes);
        self.inner.lock().documents.insert(job, StorageReservation { _promise: self.disk.set_aside(bytes), charge });
    }

    /// Returns the bytes charged for a job's records in the job log, or 0 if they are too small to count.
    pub fn document_bytes(&self, job: JobId) -> u64 {
        self.inner
            .lock()
            .documents
            .get(&job)
            .and_then(|reservation| reservation.charge.as_ref())
            .map_or(0, Charge::bytes)
    }

    pub fn document_removed(&self, job: JobId) {
        self.inner.lock().documents.remove(&job);
    }

    /// Returns the jobs whose records in the job log are charged.
    pub fn documents(&self) -> Vec<JobId> {
        self.inner.lock().documents.keys().copied().collect()
    }

    /// Keeps a schedule's charge against its namespace's quota until the schedule is removed.
    pub fn schedule_added(&self, schedule: ScheduleId, namespace: Namespace, charge: Charge) {
        self.inner.lock().schedules.entry(schedule).or_insert((namespace, charge));
    }

    pub fn schedule_removed(&self, schedule: ScheduleId) {
        self.inner.lock().schedules.remove(&schedule);
    }

    pub fn schedules(&self, namespace: Option<&Namespace>) -> Vec<ScheduleId> {
        let inner = self.inner.lock();
        let seen = inner.schedules.iter().filter(|(_, (owner, _))| namespace.is_none_or(|wanted| wanted == owner));
        seen.map(|(schedule, _)| *schedule).collect()
    }

    /// Returns the bytes that each namespace stores, in the order of [`StoredKind::ALL`].
    pub fn stored(&self) -> Vec<(Namespace, [u64; StoredKind::ALL.len()])> {
        let inner = self.inner.lock();
        let accounts = inner.accounts.iter();
        accounts.map(|(name, account)| (name.clone(), account.kinds.each_ref().map(|kind| kind.used()))).collect()
    }
}

impl Default for ByteLedger {
    /// Returns the ledger of an embedded master, which stores nothing.
    fn default() -> Self {
        let ledger = Self::new(DiskWatch::default(), &LimitsConfig::default(), &BTreeMap::new());
        Self { memory: Arc::default(), ..ledger }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_already_stored_count_against_the_namespace_quota() {
        let [small, other] = ["small", "other"].map(|name| name.parse::<Namespace>().expect("a name"));
        let quota = |bytes| NamespaceQuota { result_bytes_max: Some(bytes), ..NamespaceQuota::default() };
        let limits = LimitsConfig { namespace_upload_bytes_max: 50, ..LimitsConfig::default() };
        let ledger = ByteLedger::new(DiskWatch::default(), &limits, &BTreeMap::from([(small.clone(), quota(100))]));
        let results = |namespace, bytes| ledger.reserve(namespace, StoredKind::Results, bytes);
        let first = results(&small, 80).expect("within the limit").written().expect("charged");
        ledger.results_written(JobId(1), first);
        let refused = results(&small, 30).expect_err("over its quota");
        assert_eq!(refused.code, "namespace_storage");
        assert!(refused.message.contains("quota of 100"), "{}", refused.message);
        assert!(results(&other, 1 << 30).is_ok(), "quotas are per namespace");
        assert!(ledger.reserve(&other, StoredKind::Uploads, 51).is_err());
        ledger.results_cut(JobId(1), 60);
        assert!(results(&small, 30).is_ok(), "truncation releases quota");
        let found = ledger.found(&small, StoredKind::Results, 70).expect("it is there");
        ledger.results_written(JobId(2), found);
        assert_eq!(ledger.stored(), [(other.clone(), [0; 3]), (small.clone(), [130, 0, 0])]);
        ledger.results_removed(JobId(2));
        let third = "third".parse::<Namespace>().expect("a name");
        assert!(results(&third, 1).is_ok());
        assert_eq!(
            ledger.stored(),
            [(small.clone(), [60, 0, 0]), (third.clone(), [0; 3])],
            "empty accounts are dropped"
        );
        ledger.set_quotas(&limits, &BTreeMap::from([(small.clone(), quota(61))]));
        assert!(results(&small, 1).is_ok() && results(&small, 2).is_err(), "a quota may change");
    }
}
