//! A wrapper that passes every call to a real service, records some of them, and injects faults on request.

mod cluster;
mod data;
mod eval;
mod functions;
mod queue;
mod schedules;
mod status;
mod tokens;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use quipu_api::service::{Code, JobService, ServiceError, SubmitRequest};
use quipu_spec::access::{Caller, Namespace};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;

/// A stream of a job's results.
pub type ResultChunks = BoxStream<'static, Result<Bytes, ServiceError>>;

/// The calls that a [`ServiceSpy`] has received, including refused ones.
#[derive(Clone, Default)]
pub struct RecordedCalls {
    /// Jobs submitted alone or in a batch.
    pub submissions: Vec<SubmitRequest>,
    /// The number of jobs in each batch.
    pub batches: Vec<usize>,
    /// The caller and namespace of each synchronous evaluation or check.
    pub evaluations: Vec<(Caller, Namespace)>,
    pub cluster_reads: usize,
    pub result_reads: usize,
}

#[derive(Default)]
struct InjectedFaults {
    error: Option<ServiceError>,
    job_error: Option<ServiceError>,
    unready: Option<ServiceError>,
    busy: usize,
    panics: bool,
    alterations: VecDeque<Box<dyn FnOnce(ResultChunks) -> ResultChunks + Send>>,
}

/// A real service, observed. Without injected faults it behaves exactly like that service.
pub struct ServiceSpy {
    real: Arc<dyn JobService>,
    calls: Mutex<RecordedCalls>,
    faults: Mutex<InjectedFaults>,
    holds_submissions: watch::Sender<bool>,
    /// Each open watch holds a clone.
    open_watches: Arc<()>,
}

impl ServiceSpy {
    pub fn new(real: Arc<dyn JobService>) -> Arc<Self> {
        Arc::new(Self {
            real,
            calls: Mutex::default(),
            faults: Mutex::default(),
            holds_submissions: watch::Sender::new(false),
            open_watches: Arc::default(),
        })
    }

    /// Returns a copy of the calls so far.
    pub fn calls(&self) -> RecordedCalls {
        self.calls.lock().clone()
    }

    /// Returns the number of streams from `watch` that have not been dropped.
    pub fn open_watches(&self) -> usize {
        Arc::strong_count(&self.open_watches) - 1
    }

    /// Sets or clears the error that every asynchronous method returns.
    pub fn set_error(&self, error: Option<ServiceError>) {
        self.faults.lock().error = error;
    }

    /// Sets or clears the error that `job` returns.
    pub fn set_job_error(&self, error: Option<ServiceError>) {
        self.faults.lock().job_error = error;
    }

    /// Sets or clears the error that `ready` returns.
    pub fn set_unready(&self, error: Option<ServiceError>) {
        self.faults.lock().unready = error;
    }

    /// Refuses the next `count` submitted jobs or calls of `job` as busy, with a retry delay of 0 s.
    pub fn set_busy(&self, count: usize) {
        self.faults.lock().busy = count;
    }

    /// Returns how many refusals from [`Self::set_busy`] are left.
    pub fn busy_left(&self) -> usize {
        self.faults.lock().busy
    }

    /// Makes the next call of `submit` panic.
    pub fn panic_once(&self) {
        self.faults.lock().panics = true;
    }

    /// Makes calls of `submit` wait after they are recorded, or releases them.
    pub fn hold_submissions(&self, holds: bool) {
        self.holds_submissions.send_replace(holds);
    }

    /// Passes one result stream through `alter`. Alterations apply in order, one to each stream that is opened.
    pub fn alter_results(&self, alter: impl FnOnce(ResultChunks) -> ResultChunks + Send + 'static) {
        self.faults.lock().alterations.push_back(Box::new(alter));
    }

    /// Breaks one result stream with an I/O error after `bytes` bytes of its first chunk.
    pub fn break_results_after(&self, bytes: usize) {
        self.alter_results(move |chunks| {
            let first = chunks.take(usize::from(bytes > 0)).map(move |chunk| chunk.map(|chunk| chunk.slice(..bytes)));
            let error = stream::once(async {
                // A server answers an immediate error with a problem document, not with a broken stream.
                tokio::task::yield_now().await;
                Err(ServiceError::new(Code::SpoolRead, "the results cannot be read"))
            });
            first.chain(error).boxed()
        });
    }

    /// Returns the real service, or the injected error.
    fn service(&self) -> Result<&dyn JobService, ServiceError> {
        self.faults.lock().error.clone().map_or(Ok(&*self.real), Err)
    }

    fn take_busy(&self) -> Result<(), ServiceError> {
        let mut faults = self.faults.lock();
        if faults.busy == 0 {
            return Ok(());
        }
        faults.busy -= 1;
        Err(ServiceError::new(Code::TooManyJobs, "the queue is full").retry_after(0))
    }
}

impl JobService for ServiceSpy {}
