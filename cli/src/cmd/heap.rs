//! Controls when the allocator returns freed memory to the operating system. A node returns memory periodically, but
//! keeps it between the shards of a job.
//!
//! glibc keeps freed memory in per-thread arenas that other threads can't use, so the peaks of different tasks would
//! add up.

use std::time::{Duration, Instant};

/// The interval at which the resident memory is polled while it changes. While it is stable, the interval doubles up to
/// [`IDLE_PERIOD`].
const BUSY_PERIOD: Duration = Duration::from_millis(250);
const IDLE_PERIOD: Duration = Duration::from_secs(2);
/// Smallest change in resident memory between two polls that counts as activity.
const CHANGE_BYTES_MIN: u64 = 256 << 10;
/// Growth of the resident memory after which freed memory is released.
const GROWTH_BYTES: u64 = 32 << 20;
/// Interval at which a master returns freed memory to the system even if its resident memory has not grown, because the
/// work that used the memory may have ended.
pub(crate) const MASTER_TRIM_PERIOD: Duration = Duration::from_secs(10);
/// Interval at which a worker returns freed memory to the system. It is longer than a master's interval, because the
/// next job usually needs the same buffers.
pub(crate) const WORKER_TRIM_PERIOD: Duration = Duration::from_secs(60);
/// Approximate size of the chunks that an upload or a shard's input holds in memory at once.
const TRANSFER_BYTES: usize = 2 << 20;
/// The maximum bytes of freed memory that the allocator keeps at the end of an arena, for reuse by later shards.
const KEPT_BYTES_MAX: u64 = 64 << 20;

/// Makes the allocator keep freed buffers for the next shard, because getting new pages from the system takes longer
/// than computing the values that fill them. Each thread keeps only a small part of `memory_bytes_max`, unless that is 0.
pub(crate) fn keep_freed_buffers(memory_bytes_max: u64) {
    #[cfg_attr(not(target_env = "gnu"), expect(unused_variables))]
    let kept_bytes =
        if memory_bytes_max == 0 { KEPT_BYTES_MAX } else { KEPT_BYTES_MAX.min(memory_bytes_max / 64) } as i32;
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "a function of the C library")]
    // SAFETY: `mallopt` takes two numbers, and is called before the process has a second thread.
    unsafe {
        nix::libc::mallopt(nix::libc::M_MMAP_THRESHOLD, kept_bytes / 4);
        nix::libc::mallopt(nix::libc::M_TRIM_THRESHOLD, kept_bytes);
        // Otherwise a thread's arena grows by one page for each system call.
        nix::libc::mallopt(nix::libc::M_TOP_PAD, kept_bytes / 4);
    }
}

/// Starts a thread that returns freed memory to the system for the life of the process.
pub(crate) fn keep_trimmed(trim_period: Duration) {
    // Allocate and free one block of `TRANSFER_BYTES`. Freeing it raises glibc's dynamic thresholds to that size, so
    // glibc then reuses such buffers instead of unmapping them. See mallopt(3).
    drop(std::hint::black_box(Vec::<u8>::with_capacity(TRANSFER_BYTES)));
    let work = move || {
        let mut period = BUSY_PERIOD;
        loop {
            let (trimmed, trimmed_at) = (resident_bytes(), Instant::now());
            let mut resident = trimmed;
            while resident <= trimmed + GROWTH_BYTES && trimmed_at.elapsed() < trim_period {
                std::thread::sleep(period);
                let change = std::mem::replace(&mut resident, resident_bytes()).abs_diff(resident);
                period = if change < CHANGE_BYTES_MIN { IDLE_PERIOD.min(2 * period) } else { BUSY_PERIOD };
            }
            trim();
        }
    };
    if let Err(error) = std::thread::Builder::new().name("heap".into()).spawn(work) {
        tracing::warn!(%error, "start the thread that releases freed memory");
    }
}

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).map_or(0, |kib: u64| kib << 10)
}

fn trim() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "a function of the C library without conditions")]
    // SAFETY: `malloc_trim` takes a number, touches only memory that is free, and takes the arenas' locks itself.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use super::*;

    #[test]
    fn heap_trim_releases_free_memory_between_live_allocations() {
        let mut blocks: Vec<Vec<u8>> = (0..4_000).map(|_| vec![1; 64 << 10]).collect();
        let mut number = 0;
        blocks.retain(|_| {
            number += 1;
            number % 100 == 0
        });
        let before = resident_bytes();
        trim();
        assert!(resident_bytes() + (100 << 20) < before, "{} of {before} bytes are left", resident_bytes());
        std::hint::black_box(blocks);
    }
}
