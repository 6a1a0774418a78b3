//! Support for unit tests of code that calls a `JobService`. This crate is only a dev-dependency.
//!
//! [`TestMaster`] is a real master whose one worker holds every shard until the test completes or fails it.
//! [`ServiceSpy`] wraps a real service, records calls and injects faults. No rule of the service is implemented here.

mod master;
mod spy;
mod worker;

pub use master::{JobLog, TestMaster};
pub use spy::{RecordedCalls, ResultChunks, ServiceSpy};

use quipu_api::service::{CodeText, ErrorKind, ServiceError};
use quipu_spec::job::{JobKind, JobSpec};
use std::time::{Duration, Instant};

/// Long enough for a loaded machine. A test that waits this long fails.
const DEADLINE: Duration = Duration::from_secs(20);

/// Returns a job with one formula.
pub fn eval_spec() -> JobSpec {
    eval_spec_with_rows(1)
}

/// Returns a job with `rows` formulas, which [`TestMaster::emit`] completes one at a time.
pub fn eval_spec_with_rows(rows: usize) -> JobSpec {
    JobSpec::new(JobKind::Eval { formulas: vec!["1+2".into(); rows] })
}

/// Returns an error of any kind and code, with the message "`code` happened".
pub fn error(kind: ErrorKind, code: &str) -> ServiceError {
    let message = format!("{code} happened");
    ServiceError { kind, code: CodeText::received(code), message, place: None, retry_after_s: None }
}

/// Returns the digest that names an upload of `bytes`.
pub fn digest_of(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_string()
}

/// Yields to other tasks until `condition` is true. Uses the wall clock, so it also works while tokio's is paused.
pub async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < DEADLINE, "not in time: {what}");
        tokio::task::yield_now().await;
    }
}
