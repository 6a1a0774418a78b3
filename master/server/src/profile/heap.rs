//! Heap profiles of this process.

use procfs::ProcResult;
use procfs::process::{MMapPath, Process};
use serde::Serialize;
use utoipa::ToSchema;

/// Memory as the kernel and the allocator account for it, in bytes. A value that this system does not report is null.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct HeapReport {
    /// Version of this report's format.
    pub version: u32,
    /// Resident, as the kernel counts it.
    pub resident_bytes: Option<u64>,
    /// Peak resident memory.
    pub resident_peak_bytes: Option<u64>,
    /// Proportional set size: shared pages are divided among their processes.
    pub proportional_bytes: Option<u64>,
    /// Resident and backed by no file: heaps, stacks, JIT code.
    pub anonymous_bytes: Option<u64>,
    /// Resident and backed by files.
    pub file_bytes: Option<u64>,
    /// In swap.
    pub swap_bytes: Option<u64>,
    /// The allocator's own statistics.
    pub allocator: Option<AllocatorReport>,
}

/// The C library's allocator, all its arenas together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct AllocatorReport {
    #[schema(value_type = String)]
    pub name: &'static str,
    /// In use by the program.
    pub in_use_bytes: u64,
    /// Held for later use.
    pub free_bytes: u64,
    /// Free bytes that could be returned to the system immediately.
    pub releasable_bytes: u64,
    /// Taken from the system for arenas.
    pub arena_bytes: u64,
    /// Taken from the system for large blocks, each on its own; in use too.
    pub mapped_bytes: u64,
}

impl HeapReport {
    /// The report of this process. It reads `/proc/self` and so may take a few milliseconds.
    pub fn take() -> Self {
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

/// The only `unsafe` code of the master: there is no other way to ask glibc for its use of memory. An allocator with
/// statistics of its own would be an alternative, but would make every build longer.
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
    fn a_large_block_shows_while_it_is_held() {
        const BYTES: usize = 256 << 20;
        let before = HeapReport::take();
        let block = std::hint::black_box(vec![1_u8; BYTES]);
        let held = HeapReport::take();
        // Other tests allocate memory at the same time, but far less.
        let grown = |of: fn(&HeapReport) -> Option<u64>| of(&held).expect("known") - of(&before).expect("known");
        assert!(grown(|report| report.resident_bytes) > BYTES as u64 / 2);
        assert!(grown(|report| report.anonymous_bytes) > BYTES as u64 / 2);
        assert!(held.resident_peak_bytes >= held.resident_bytes.map(|bytes| bytes / 2));
        #[cfg(target_env = "gnu")]
        assert!(grown(|report| report.allocator.as_ref().map(|allocator| allocator.in_use_bytes)) > BYTES as u64 / 2);
        drop(block);
    }
}
