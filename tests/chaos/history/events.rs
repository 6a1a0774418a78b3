//! What clients saw, in the order in which they saw it.

use quipu_api::service::{JobState, JobView};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub type Moment = usize;

/// A job as an answer showed it.
#[derive(Clone, Debug, PartialEq)]
pub struct Sight {
    /// Its name, which is the key that it was submitted with.
    pub key: String,
    pub state: JobState,
    pub code: Option<String>,
    pub failed: FailedRows,
}

/// What is told of the rows of a job that failed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FailedRows {
    pub count: u64,
    pub first: Option<u64>,
    /// Of all rows, codes and messages that are told.
    pub digest: u64,
}

impl FailedRows {
    pub fn of(view: &JobView) -> Self {
        let mut hasher = DefaultHasher::new();
        for error in &view.row_errors {
            (error.row, &error.code, &error.message).hash(&mut hasher);
        }
        Self { count: view.rows_failed, first: view.row_errors.first().map(|error| error.row), digest: hasher.finish() }
    }
}

/// One thing that a client did or saw. `asked` is the moment before the request was sent: an answer may be older than
/// what others have written down meanwhile, but not older than that.
#[derive(Clone, Debug)]
pub enum Event {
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
        sight: Sight,
    },
    Missing {
        asked: Moment,
        id: u64,
    },
    Listed {
        asked: Moment,
        ids: BTreeSet<u64>,
    },
    /// A request to cancel it is sent.
    Cancelling {
        id: u64,
    },
    /// It was answered.
    Cancelled {
        id: u64,
    },
    /// A request to forget these is sent.
    Forgetting {
        ids: BTreeSet<u64>,
    },
    /// It was answered.
    Forgotten {
        ids: BTreeSet<u64>,
    },
    Result {
        id: u64,
        bytes: Arc<[u8]>,
    },
    MasterEnded,
    /// An answer that no fault explains.
    Odd {
        what: String,
    },
}

/// Writes events down, for any number of threads.
#[derive(Default)]
pub struct Recorder {
    events: Mutex<Recorded>,
}

#[derive(Default)]
struct Recorded {
    events: Vec<Event>,
    /// Every result once, so that ten thousand equal ones cost one.
    results: BTreeSet<Arc<[u8]>>,
}

impl Recorder {
    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The moment to ask at.
    pub fn now(&self) -> Moment {
        self.lock().events.len()
    }

    pub fn record(&self, event: Event) {
        self.lock().events.push(event);
    }

    pub fn record_result(&self, id: u64, bytes: &[u8]) {
        let mut recorded = self.lock();
        let bytes = recorded.results.get(bytes).cloned().unwrap_or_else(|| bytes.into());
        recorded.results.insert(Arc::clone(&bytes));
        recorded.events.push(Event::Result { id, bytes });
    }

    pub fn events(&self) -> Vec<Event> {
        self.lock().events.clone()
    }
}
