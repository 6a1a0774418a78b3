//! Keeps the output of a command in memory, for the program that runs it.

use quipu_spec::job::JobSpec;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub(crate) struct CapturedOutput {
    /// The job's spec, if `bytes` are its results exactly as the cluster sent them.
    pub(crate) spec: Option<JobSpec>,
    /// The output, once it is complete.
    pub(crate) bytes: Option<Vec<u8>>,
}

#[derive(Clone, Debug, Default)]
pub struct Capture(Arc<Mutex<CapturedOutput>>);

impl Capture {
    fn lock(&self) -> MutexGuard<'_, CapturedOutput> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn expect_results(&self, spec: Option<JobSpec>) {
        self.lock().spec = spec;
    }

    pub(crate) fn commit(&self, bytes: Vec<u8>) {
        self.lock().bytes = Some(bytes);
    }

    pub(crate) fn take(&self) -> CapturedOutput {
        std::mem::take(&mut self.lock())
    }
}
