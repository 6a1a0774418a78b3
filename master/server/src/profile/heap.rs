//! Heap profiles of this process.

use procfs::ProcResult;
use procfs::process::{MMapPath, Process};
use serde::Serialize;
use utoipa::ToSchema;

/// Memory as the kernel and the allocator account for it, in bytes. A value that this system does not report is null.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct HeapReport {
    /// Version of this report's format.
    pub version: u32,
    /// Resident memory, as the kernel counts it.
    pub resident_bytes: Option<u64>,
    /// Peak resident memory.
    pub resident_peak_bytes: Option<u64>,
    /// Proportional set size: shared pages are divided among their processes.
    pub proportional_bytes: Option<u64>,
    /// Resident memory that no file backs: heaps, stacks, JIT code.
    pub anonymous_bytes: Option<u64>,
    /// Resident memory that files back.
    pub file_bytes: Option<u64>,
    /// Memory in swap.
    pub swap_bytes: Option<u64>,
    /// The allocator's own statistics.
    pub allocator: Option<AllocatorReport>,
}

/// The C library's allocator, all its arenas together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct AllocatorReport {
    #[schema(value_type = String)]
    pub name: &'static str,
    /// Memory in use by the program.
    pub in_use_bytes: u64,
    /// Free memory that the allocator holds for later use.
    pub free_bytes: u64,
    /// Free bytes that could be returned to the system immediately.
    pub releasable_bytes: u64,
    /// Memory obtained from the system for arenas.
    pub arena_bytes: u64,
    /// Memory mapped separately for large blocks. It is included in `in_use_bytes`.
    pub mapped_bytes: u64,
}

impl HeapReport {
    /// Takes a report of this process. It reads `/proc/self`, and so may take a few milliseconds.
    pub(crate) fn take() -> Self {
        let mut report = Self { version: 1, allocator: allocator(), ..Self::default() };
        // Values that can't be read stay null.
        let _ = report.read_proc();
        report
    }

    fn read_proc(&mut self) -> ProcResult<()> {
        let process = Process::myself()?;
        let status = process.status()?;
        let bytes = |kilobytes: Option<u64>| kilobytes.map(|kilobytes| kilobytes * 1024);
        self.resident_bytes = bytes(status.vmrss);
        self.resident_peak_bytes = bytes(status.vmhwm);
        self.anonymous_bytes = bytes(status.rssanon);
        self.file_bytes = bytes(status.rssfile);
        self.swap_bytes = bytes(status.vmswap);
        let rollup = process.smaps_rollup()?;
        let maps = rollup.memory_map_rollup.iter().filter(|map| matches!(map.pathname, MMapPath::Rollup));
        self.proportional_bytes = maps.filter_map(|map| map.extension.map.get("Pss").copied()).next();
        Ok(())
    }
}

/// Reads glibc's allocator statistics. This is the master's only `unsafe` code, since there is no safe interface. An
/// allocator with its own statistics would avoid it, but would lengthen every build.
///
/// `mallinfo2` is looked up at run time, because glibc before 2.33 lacks it.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "a function of the C library without arguments and conditions")]
fn allocator() -> Option<AllocatorReport> {
    type Mallinfo2 = unsafe extern "C" fn() -> libc::mallinfo2;
    // SAFETY: The name is a C string. The symbol is null or a function of this type, which takes no argument, returns a
    // plain struct by value, and takes the arenas' locks itself.
    let info = unsafe {
        let symbol = libc::dlsym(libc::RTLD_DEFAULT, c"mallinfo2".as_ptr());
        std::mem::transmute::<*mut libc::c_void, Option<Mallinfo2>>(symbol)?()
    };
    Some(AllocatorReport {
        name: "glibc",
        in_use_bytes: info.uordblks as u64 + info.hblkhd as u64,
        free_bytes: info.fordblks as u64,
        releasable_bytes: info.keepcost as u64,
        arena_bytes: info.arena as u64,
        mapped_bytes: info.hblkhd as u64,
    })
}

#[cfg(not(target_env = "gnu"))]
fn allocator() -> Option<AllocatorReport> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heap_report_includes_a_large_allocation() {
        const BYTES: usize = 256 << 20;
        let before = HeapReport::take();
        let block = std::hint::black_box(vec![1_u8; BYTES]);
        let held = HeapReport::take();
        // Other tests allocate memory at the same time, but far less.
        let grown =
            |field: fn(&HeapReport) -> Option<u64>| field(&held).expect("known") - field(&before).expect("known");
        assert!(grown(|report| report.resident_bytes) > BYTES as u64 / 2);
        assert!(grown(|report| report.anonymous_bytes) > BYTES as u64 / 2);
        assert!(held.resident_peak_bytes >= held.resident_bytes.map(|bytes| bytes / 2));
        #[cfg(target_env = "gnu")]
        assert!(grown(|report| report.allocator.as_ref().map(|allocator| allocator.in_use_bytes)) > BYTES as u64 / 2);
        drop(block);
    }
}
