//! How the planner reports warnings and progress.

use parking_lot::Mutex;
use quipu_dataset::OpenDataset;
use std::sync::Arc;

/// Receives the planner's warnings and progress. It may be called from any thread.
pub trait PlanObserver: Send + Sync {
    /// Reports a warning that the result may not be what the user intended. The same text may be reported more than
    /// once.
    fn warn(&self, text: &str);

    /// Reports an advisory: a warning that leaves the job's result valid, and so is no error in strict mode.
    fn advise(&self, text: &str) {
        self.warn(text);
    }

    /// Reports progress, such as the start of an upload.
    fn note(&self, _text: &str) {}

    /// Reports that the job's input table has been opened. It is called before the table's warnings are reported.
    fn opened(&self, _table: &OpenDataset) {}
}

/// An observer that keeps each distinct warning, and ignores notes.
#[derive(Debug, Default)]
pub struct CollectedWarnings(Mutex<Vec<String>>);

impl CollectedWarnings {
    /// Returns the warnings so far, in order.
    pub fn texts(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    /// Adds a warning, and returns whether it is new.
    pub fn insert(&self, text: &str) -> bool {
        let mut texts = self.0.lock();
        let is_new = texts.iter().all(|earlier| earlier != text);
        texts.extend(is_new.then(|| text.to_owned()));
        is_new
    }
}

impl PlanObserver for CollectedWarnings {
    fn warn(&self, text: &str) {
        self.insert(text);
    }
}

/// An observer that ignores advisories, for a caller that turns all collected warnings into errors.
pub(crate) struct StrictWarnings(pub(crate) Arc<CollectedWarnings>);

impl PlanObserver for StrictWarnings {
    fn warn(&self, text: &str) {
        self.0.warn(text);
    }

    fn advise(&self, _text: &str) {}
}
