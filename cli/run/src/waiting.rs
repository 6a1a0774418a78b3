//! Tells the user of a command that follows a job when the job waits because no worker is connected.

use crate::Session;
use quipu_api::service::NO_WORKER;
use quipu_net::backoff::Backoff;
use quipu_spec::ids::JobId;
use std::convert::Infallible;
use std::time::Duration;

/// Most jobs have ended before the first look.
const FIRST_LOOK: Duration = Duration::from_secs(1);
/// Before a warning: workers need a moment to go over to a master that has just begun to lead.
const SECOND_LOOK: Duration = Duration::from_secs(2);
/// Time between looks while there are workers.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(60);
/// Time between the first warnings; it doubles.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// Time between warnings at last.
const WARN_EVERY_MAX: Duration = Duration::from_secs(600);

/// Looks again and again why a job stands where it stands, and never ends: whoever follows the job drops it.
pub async fn warn_without_workers(session: &Session, job: JobId) -> Infallible {
    if !session.remote {
        // The worker of an embedded cluster is there.
        std::future::pending::<()>().await;
    }
    let mut looks = Looks::default();
    loop {
        tokio::time::sleep(looks.pause).await;
        // Who follows the job reports a master that is away.
        let Ok(lines) = session.service.explain(job).await else { continue };
        if looks.take(lines.iter().any(|line| line == NO_WORKER)) {
            session.ui.alert(&format!(
                "job {job} waits: {NO_WORKER} to the master (quipu node list names those that it knows; quipu worker starts \
                 one)"
            ));
        }
    }
}

/// When to look next.
struct Looks {
    pause: Duration,
    /// How often in a row there was no worker.
    misses: u32,
    /// Consecutive checks that found a worker, not counting the first one after a miss.
    hits: u32,
}

impl Default for Looks {
    fn default() -> Self {
        Self { pause: FIRST_LOOK, misses: 0, hits: 0 }
    }
}

impl Looks {
    /// Takes what was seen; returns whether to warn.
    fn take(&mut self, is_without_workers: bool) -> bool {
        let misses = std::mem::take(&mut self.misses);
        if is_without_workers {
            self.misses = misses.saturating_add(1);
        }
        self.hits = if misses == 0 && !is_without_workers { self.hits.saturating_add(1) } else { 0 };
        self.pause = match (misses, self.misses) {
            (0, 0) => Backoff::new(FIRST_LOOK, LOOK_EVERY_MAX).delay(self.hits),
            (_, 0) => FIRST_LOOK,
            (_, 1) => SECOND_LOOK,
            _ => Backoff::new(WARN_EVERY, WARN_EVERY_MAX).delay(self.misses - 2),
        };
        self.misses > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_come_within_seconds_and_then_with_growing_pauses() {
        let mut looks = Looks::default();
        let seen = [false, true, true, true, true, false, true].map(|is_without_workers| {
            let warns = looks.take(is_without_workers);
            (warns, looks.pause.as_millis())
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
            looks.take(true);
        }
        assert_eq!(looks.pause, WARN_EVERY_MAX);
    }
}
