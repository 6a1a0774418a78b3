//! Rate-limits log lines that unauthenticated peers can cause, and counts the suppressed ones.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// A limit on log lines per second.
#[derive(Debug)]
pub struct LogRateLimiter {
    lines_per_s: u32,
    window: Mutex<Window>,
}

#[derive(Debug, Default)]
struct Window {
    begun: Option<Instant>,
    lines: u32,
    left_out: u64,
}

impl LogRateLimiter {
    pub fn new(lines_per_s: u32) -> Self {
        Self { lines_per_s, window: Mutex::default() }
    }

    /// Returns `None` if a log line must be suppressed now. Otherwise returns the number of lines suppressed since the
    /// last line that was logged.
    pub fn pass(&self, now: Instant) -> Option<u64> {
        let mut window = self.window.lock();
        if window.begun.is_none_or(|begun| now.duration_since(begun) >= Duration::from_secs(1)) {
            (window.begun, window.lines) = (Some(now), 0);
        }
        if window.lines >= self.lines_per_s {
            window.left_out += 1;
            return None;
        }
        window.lines += 1;
        Some(std::mem::take(&mut window.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_log_line_gets_the_count_of_suppressed_lines() {
        let limiter = LogRateLimiter::new(2);
        let now = Instant::now();
        let passed: Vec<_> = (0..2_000).filter_map(|_| limiter.pass(now)).collect();
        assert_eq!(passed, [0, 0]);
        let later = now + Duration::from_secs(1);
        assert_eq!([limiter.pass(later), limiter.pass(later), limiter.pass(later)], [Some(1_998), Some(0), None]);
    }
}
