//! Autoscaling for `--workers MIN..MAX`: polls the cluster for the number of workers that it needs.

use quipu_api::scale::ScaleBounds;
use quipu_api::service::ClusterService;
use quipu_sdk::client::HttpClient;
use std::str::FromStr;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum number of local workers. Each is a process with its own threads.
const WORKERS_MAX: u32 = 1024;
const POLL_PERIOD: Duration = Duration::from_millis(500);

/// The number of local workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WorkerRange {
    pub(crate) min: u32,
    pub(crate) max: u32,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WorkerRangeError {
    #[error("the smaller number comes first: {smaller}..{larger}")]
    Reversed { smaller: u32, larger: u32 },
    #[error("give a number from 0 to {WORKERS_MAX}, or a range such as 1..8")]
    Invalid,
}

impl FromStr for WorkerRange {
    type Err = WorkerRangeError;

    fn from_str(text: &str) -> Result<Self, WorkerRangeError> {
        let (min, max) = text.split_once("..").unwrap_or((text, text));
        match (min.parse(), max.parse()) {
            (Ok(min), Ok(max)) if min <= max && max <= WORKERS_MAX => Ok(Self { min, max }),
            (Ok(min), Ok(max)) if min > max => Err(WorkerRangeError::Reversed { smaller: max, larger: min }),
            _ => Err(WorkerRangeError::Invalid),
        }
    }
}

/// Polls the cluster for the number of workers that it needs, and sends that number to `wanted` until no receiver is
/// left. The number is unchanged while the cluster does not answer.
pub(crate) async fn poll(client: HttpClient, bounds: ScaleBounds, wanted: watch::Sender<usize>) {
    while !wanted.is_closed() {
        match client.scale(bounds).await {
            Ok(view) if view.wanted as usize != *wanted.borrow() => {
                tracing::info!(workers = view.wanted, reason = ?view.reason, "scaling");
                wanted.send_replace(view.wanted as usize);
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "ask for the number of workers"),
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_count_is_parsed_as_a_number_or_a_range() {
        assert_eq!("3".parse(), Ok(WorkerRange { min: 3, max: 3 }));
        assert_eq!("0..8".parse(), Ok(WorkerRange { min: 0, max: 8 }));
        for bad in ["8..1", "1..", "..2", "1025", "1-8", ""] {
            assert!(bad.parse::<WorkerRange>().is_err(), "{bad}");
        }
    }
}
