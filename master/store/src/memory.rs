//! Accounts the memory that clients and workers can make a master allocate, per namespace and in total.
//!
//! | kind | memory | when it is exhausted |
//! |---|---|---|
//! | bodies | requests, and responses until they are sent | the request is refused (429) |
//! | outputs | results of shards between their worker and the disk | the next output waits |
//! | jobs | merged partials and table indexes of active jobs | the job fails |
//!
//! Bytes are charged before they are allocated. Caches have their own limits, and each result stream holds one chunk.

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_calc::budget::{ByteBudget, Charge, OverBudget};
use quipu_node::config::LimitsConfig;
use quipu_spec::access::Namespace;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One namespace may use at most `1 / NAMESPACE_PART` of the memory limits for bodies and for jobs, so that some memory
/// is left for other namespaces.
const NAMESPACE_PART: u64 = 2;
/// Bytes of output memory per semaphore permit.
const PERMIT_BYTES: u64 = 1 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldKind {
    Bodies,
    Outputs,
    Jobs,
}

impl HeldKind {
    /// All kinds of accounted memory.
    pub const ALL: [Self; 3] = [Self::Bodies, Self::Outputs, Self::Jobs];

    pub fn name(self) -> &'static str {
        match self {
            Self::Bodies => "bodies",
            Self::Outputs => "outputs",
            Self::Jobs => "jobs",
        }
    }

    fn limit(self) -> &'static str {
        match self {
            Self::Bodies => "limits.body_memory_bytes_max",
            Self::Outputs => "limits.output_memory_bytes_max",
            Self::Jobs => "limits.job_memory_bytes_max",
        }
    }
}

/// The memory budgets of a namespace, one for each kind in the order of [`HeldKind::ALL`].
type Account = [Arc<ByteBudget>; HeldKind::ALL.len()];

#[derive(Debug)]
pub struct MemoryLedger {
    all: Account,
    /// Accounts by namespace. Callers with access to all namespaces share the key `None`.
    accounts: Mutex<BTreeMap<Option<Namespace>, Account>>,
    /// The semaphore that grants memory for shard outputs, first come, first served.
    outputs: Arc<Semaphore>,
    output_permits: u32,
}

/// A reservation of memory for an output, released on drop.
#[derive(Debug)]
pub struct OutputReservation {
    _permits: Option<OwnedSemaphorePermit>,
    _charge: Option<Charge>,
}

impl MemoryLedger {
    /// Creates a ledger with `max` bytes for each kind, in the order of [`HeldKind::ALL`].
    pub fn new(max: [u64; HeldKind::ALL.len()]) -> Self {
        let permits = (max[HeldKind::Outputs as usize] / PERMIT_BYTES)
            .clamp(1, (Semaphore::MAX_PERMITS as u64).min(u32::MAX.into()));
        let all = HeldKind::ALL.map(|kind| match kind {
            // The budget for outputs is unlimited, because the `outputs` semaphore enforces their limit. An output
            // larger than that limit takes all permits.
            HeldKind::Outputs => ByteBudget::new(kind.limit(), u64::MAX),
            kind => ByteBudget::new(kind.limit(), max[kind as usize]),
        });
        Self {
            all,
            accounts: Mutex::default(),
            outputs: Arc::new(Semaphore::new(permits as usize)),
            output_permits: permits as u32,
        }
    }

    /// Returns the budget of a namespace or, for `None`, that of callers with access to all namespaces.
    pub fn budget(&self, kind: HeldKind, namespace: Option<&Namespace>) -> Arc<ByteBudget> {
        let mut accounts = self.accounts.lock();
        let owner = namespace.cloned();
        if let Some(account) = accounts.get(&owner) {
            return Arc::clone(&account[kind as usize]);
        }
        // Drop the accounts of namespaces that hold nothing, so that the map does not grow without bound.
        accounts.retain(|_, account| account.iter().any(|budget| Arc::strong_count(budget) > 1));
        let account = HeldKind::ALL.map(|kind| {
            let all = &self.all[kind as usize];
            let part = if namespace.is_some() && kind != HeldKind::Outputs { NAMESPACE_PART } else { 1 };
            all.part(kind.limit(), all.max() / part)
        });
        let budget = Arc::clone(&account[kind as usize]);
        accounts.insert(owner, account);
        budget
    }

    /// Sets the limit of a kind. Call this before anything is charged.
    pub fn set_max(&self, kind: HeldKind, max: u64) {
        self.all[kind as usize].set_max(max);
    }

    /// Charges `bytes` of memory to a namespace until the returned charge is dropped.
    pub fn charge(&self, kind: HeldKind, namespace: Option<&Namespace>, bytes: u64) -> Result<Charge, OverBudget> {
        self.budget(kind, namespace).charge(bytes)
    }

    /// Reserves memory for a shard's output that is about to be fetched. Waits until all earlier reservations have been
    /// granted.
    pub async fn output(&self, namespace: &Namespace, bytes: u64) -> OutputReservation {
        let permits = u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX).min(self.output_permits);
        // Acquiring cannot fail, because the semaphore is never closed.
        let permits = Arc::clone(&self.outputs).acquire_many_owned(permits).await.ok();
        OutputReservation { _permits: permits, _charge: self.charge(HeldKind::Outputs, Some(namespace), bytes).ok() }
    }

    /// Returns the bytes that each namespace holds, in the order of [`HeldKind::ALL`]. `None` stands for callers with
    /// access to all namespaces.
    pub fn held(&self) -> Vec<(Option<Namespace>, [u64; HeldKind::ALL.len()])> {
        let accounts = self.accounts.lock();
        accounts.iter().map(|(name, account)| (name.clone(), account.each_ref().map(|budget| budget.used()))).collect()
    }
}

impl From<&LimitsConfig> for MemoryLedger {
    fn from(limits: &LimitsConfig) -> Self {
        Self::new([limits.body_memory_bytes_max, limits.output_memory_bytes_max, limits.job_memory_bytes_max])
    }
}

impl Default for MemoryLedger {
    /// Returns the unlimited ledger of an embedded master, whose only client is its own process.
    fn default() -> Self {
        Self::new([u64::MAX; HeldKind::ALL.len()])
    }
}

/// Wraps `bytes` so that `charge` is held until their last copy is dropped.
pub fn charged_bytes(bytes: Bytes, charge: Charge) -> Bytes {
    struct Charged(Bytes, #[expect(dead_code, reason = "it is held, not read")] Charge);
    impl AsRef<[u8]> for Charged {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Charged(bytes, charge))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn namespace_gets_at_most_half_of_memory() {
        let ledger = MemoryLedger::new([100, 0, 100]);
        let [greedy, other] = ["greedy", "other"].map(|name| name.parse::<Namespace>().expect("a name"));
        let bodies = |namespace, bytes| ledger.charge(HeldKind::Bodies, namespace, bytes);
        let held = bodies(Some(&greedy), 50).expect("half of it");
        assert_eq!(bodies(Some(&greedy), 1).expect_err("full").limit, "limits.body_memory_bytes_max");
        let copy = charged_bytes(Bytes::from_static(b"abc"), bodies(None, 50).expect("the rest"));
        let part = copy.slice(1..);
        drop(copy);
        assert!(bodies(Some(&other), 1).is_err() && part == b"bc"[..], "a part of the bytes keeps all of their charge");
        drop(part);
        assert_eq!(ledger.held(), [(None, [0; 3]), (Some(greedy.clone()), [50, 0, 0]), (Some(other.clone()), [0; 3])]);
        drop(held);
        let third = "third".parse::<Namespace>().expect("a name");
        drop(bodies(Some(&third), 1).expect("within the limit"));
        assert_eq!(ledger.held(), [(Some(third), [0; 3])]);
    }

    #[test]
    fn shard_outputs_are_granted_memory_in_fifo_order() {
        let ledger = MemoryLedger::new([0, 10 * PERMIT_BYTES, 0]);
        let namespace = Namespace::default();
        let output = |permits| ledger.output(&namespace, permits * PERMIT_BYTES);
        let first = output(6).now_or_never().expect("within the limit");
        let (mut huge, mut small) = (Box::pin(output(99)), Box::pin(output(1)));
        assert!(
            (&mut huge).now_or_never().is_none() && (&mut small).now_or_never().is_none(),
            "a small output cannot overtake"
        );
        drop(first);
        let huge = huge.now_or_never().expect("all of it");
        assert!((&mut small).now_or_never().is_none());
        assert_eq!(ledger.held()[0].1[HeldKind::Outputs as usize], 99 * PERMIT_BYTES);
        drop(huge);
        assert!(small.now_or_never().is_some());
    }
}
