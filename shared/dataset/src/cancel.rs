//! Cancellation of blocking work from another thread.

use parking_lot::Mutex;
use std::panic::RefUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Cancels [`open`](crate::open) and removes temporary files. Clones share their state.
///
/// The thread that cancels also removes the temporary files, because the working thread may be blocked on a pipe until
/// the process exits.
#[derive(Clone, Debug, Default)]
pub struct Cancel(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_cancelled: AtomicBool,
    temporary_files: Mutex<Vec<PathBuf>>,
}

// A panic cannot leave the list of files inconsistent, so callers may pass a `Cancel` into `catch_unwind`.
impl RefUnwindSafe for State {}

impl Cancel {
    /// Asks the blocking work to stop, and removes the registered temporary files. These include the temporary copies
    /// of every dataset that was opened with this handle.
    pub fn cancel(&self) {
        self.0.is_cancelled.store(true, Ordering::SeqCst);
        for path in self.0.temporary_files.lock().drain(..) {
            let _ = std::fs::remove_file(path);
        }
    }

    /// Returns whether [`cancel`](Self::cancel) was called.
    pub fn is_cancelled(&self) -> bool {
        self.0.is_cancelled.load(Ordering::SeqCst)
    }

    /// Registers a temporary file that [`cancel`](Self::cancel) removes. The file's name must be random, because the
    /// path stays registered after the file is gone.
    pub fn remove_on_cancel(&self, path: PathBuf) {
        self.0.temporary_files.lock().push(path);
    }
}
