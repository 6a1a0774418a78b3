//! Warns the user when the job that a command waits for can't proceed, because no worker is connected or its
//! dataset's storage fails.

use crate::Session;
use quipu_api::service::{NO_WORKER, STORAGE_FAILED};
use quipu_net::backoff::Backoff;
use quipu_spec::ids::JobId;
use std::convert::Infallible;
use std::time::Duration;

/// Delay before the first check for connected workers. Most jobs have ended by then.
const FIRST_CHECK: Duration = Duration::from_secs(1);
/// Delay before a second check confirms that no worker is connected. Workers need a moment to connect to a new leader.
const SECOND_CHECK: Duration = Duration::from_secs(2);
/// Maximum interval between checks for connected workers, while the checks keep finding a worker.
const CHECK_EVERY_MAX: Duration = Duration::from_secs(60);
/// Initial interval between warnings that no worker is connected. It doubles after each warning.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// Maximum interval between warnings.
const WARN_EVERY_MAX: Duration = Duration::from_secs(600);

/// Polls `explain` for the job, and prints warnings while no worker is connected, and once if its storage fails. The
/// future never completes: the caller drops it when the job ends.
pub async fn warn_while_blocked(session: &Session, job: JobId) -> Infallible {
    if !session.remote {
        // An embedded cluster always has a worker, so there is nothing to check.
        std::future::pending::<()>().await;
    }
    let (mut checks, mut has_reported_storage) = (CheckSchedule::default(), false);
    loop {
        tokio::time::sleep(checks.pause).await;
        // Ignore errors here, because the caller, which waits for the job, reports an unreachable master itself.
        let Ok(lines) = session.service.explain(job).await else { continue };
        if !has_reported_storage && let Some(reason) = lines.iter().find_map(|line| line.strip_prefix(STORAGE_FAILED)) {
            has_reported_storage = true;
            session.ui.alert(&format!("job {job} waits for its dataset's storage: {reason}"));
        }
        if checks.take(lines.iter().any(|line| line == NO_WORKER)) {
            session.ui.alert(&format!(
                "job {job} waits: {NO_WORKER} to the master (quipu node list names those that it knows; quipu worker starts \
                 one)"
            ));
        }
    }
}

/// Decides when to check for connected workers next, and when to warn.
struct CheckSchedule {
    pause: Duration,
    /// Consecutive checks that found no worker.
    misses: u32,
    /// Consecutive checks that found a worker, not counting the first success after a check that found no worker.
    hits: u32,
}

impl Default for CheckSchedule {
    fn default() -> Self {
        Self { pause: FIRST_CHECK, misses: 0, hits: 0 }
    }
}

impl CheckSchedule {
    /// Records whether a check found no connected worker, sets the pause before the next check, and returns whether to
    /// warn.
    fn take(&mut self, is_without_workers: bool) -> bool {
        let misses = std::mem::take(&mut self.misses);
        if is_without_workers {
            self.misses = misses.saturating_add(1);
        }
        self.hits = if misses == 0 && !is_without_workers { self.hits.saturating_add(1) } else { 0 };
        self.pause = match (misses, self.misses) {
            (0, 0) => Backoff::new(FIRST_CHECK, CHECK_EVERY_MAX).delay(self.hits),
            (_, 0) => FIRST_CHECK,
            (_, 1) => SECOND_CHECK,
            _ => Backoff::new(WARN_EVERY, WARN_EVERY_MAX).delay(self.misses - 2),
        };
        self.misses > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_worker_warning_starts_at_second_check_and_backs_off() {
        let mut checks = CheckSchedule::default();
        let seen = [false, true, true, true, true, false, true].map(|is_without_workers| {
            let warns = checks.take(is_without_workers);
            (warns, checks.pause.as_millis())
        });
        let expected = [
            (false, 2_000),
            (false, 2_000),
            (true, 10_000),
            (true, 20_000),
            (true, 40_000),
            (false, 1_000),
            (false, 2_000),
        ];
        assert_eq!(seen, expected);
        for _ in 0..20 {
            checks.take(true);
        }
        assert_eq!(checks.pause, WARN_EVERY_MAX);
    }
}
