//! The clients' observations, in the order in which they were made.

use parking_lot::Mutex;
use quipu_api::service::{JobState, JobView};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

pub(super) type Moment = usize;

/// The state of a job in one response.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct JobObservation {
    /// The job's name, which equals its idempotency key.
    pub key: String,
    pub state: JobState,
    pub code: Option<String>,
    pub failed: FailedRows,
}

/// A summary of the failed rows that a job reports.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct FailedRows {
    pub count: u64,
    pub first: Option<u64>,
    /// Hash of all reported rows, codes and messages.
    pub digest: u64,
}

impl FailedRows {
    pub(super) fn from_view(view: &JobView) -> Self {
        let mut hasher = DefaultHasher::new();
        for error in &view.row_errors {
            (error.row, &error.code, &error.message).hash(&mut hasher);
        }
        Self { count: view.rows_failed, first: view.row_errors.first().map(|error| error.row), digest: hasher.finish() }
    }
}

/// An action or observation of a client. `asked` is the moment just before the request was sent. A response may be
/// older than events that were recorded meanwhile, but not older than `asked`.
#[derive(Clone, Debug)]
pub(super) enum Event {
    Submitted {
        key: String,
    },
    Acknowledged {
        key: String,
        id: u64,
    },
    Seen {
        asked: Moment,
        id: u64,
        sight: JobObservation,
    },
    Missing {
        asked: Moment,
        id: u64,
    },
    Listed {
        asked: Moment,
        ids: BTreeSet<u64>,
    },
    /// A client is about to request the job's cancellation.
    Cancelling {
        id: u64,
    },
    /// The master acknowledged the cancellation.
    Cancelled {
        id: u64,
    },
    /// A client is about to request that the jobs be forgotten.
    Forgetting {
        ids: BTreeSet<u64>,
    },
    /// The master acknowledged that the jobs are forgotten.
    Forgotten {
        ids: BTreeSet<u64>,
    },
    Result {
        id: u64,
        bytes: Arc<[u8]>,
    },
    MasterEnded,
    /// A response that no fault explains.
    Odd {
        what: String,
    },
}

/// A thread-safe log of events.
#[derive(Default)]
pub(super) struct Recorder {
    events: Mutex<Recorded>,
}

#[derive(Default)]
struct Recorded {
    events: Vec<Event>,
    /// The distinct results, so that equal results share their memory.
    results: BTreeSet<Arc<[u8]>>,
}

impl Recorder {
    /// Returns the current moment, which is the index of the next event.
    pub(super) fn now(&self) -> Moment {
        self.events.lock().events.len()
    }

    pub(super) fn record(&self, event: Event) {
        self.events.lock().events.push(event);
    }

    pub(super) fn record_result(&self, id: u64, bytes: &[u8]) {
        let mut recorded = self.events.lock();
        let bytes = recorded.results.get(bytes).cloned().unwrap_or_else(|| bytes.into());
        recorded.results.insert(Arc::clone(&bytes));
        recorded.events.push(Event::Result { id, bytes });
    }

    pub(super) fn events(&self) -> Vec<Event> {
        self.events.lock().events.clone()
    }
}
