//! Keeps the output of a command in memory, for the host program that runs the command.

use parking_lot::Mutex;
use quipu_spec::job::JobSpec;
use std::sync::Arc;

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
    pub(crate) fn expect_results(&self, spec: Option<JobSpec>) {
        self.0.lock().spec = spec;
    }

    pub(crate) fn commit(&self, bytes: Vec<u8>) {
        self.0.lock().bytes = Some(bytes);
    }

    pub(crate) fn take(&self) -> CapturedOutput {
        std::mem::take(&mut *self.0.lock())
    }
}
