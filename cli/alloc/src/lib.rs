//! The global allocator of the `quipu` binary: the system's, which can ask Linux for transparent huge pages.
//!
//! A job that holds many rows or groups spends up to half of its time in page faults, unless its pages are huge. This is
//! a crate of its own so that it is optimised in every profile.

#![warn(missing_docs)]
#![allow(unsafe_code, reason = "implements an allocator")]

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod huge_pages;

/// Backs the large heaps of this process with huge pages from now on, where Linux and glibc allow it. The process may then
/// hold somewhat more memory. Call this before any other thread starts, and after any other `mallopt`.
pub fn use_huge_pages() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    huge_pages::enable();
}
