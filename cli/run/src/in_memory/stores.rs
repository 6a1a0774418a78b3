//! Writes whole cache lines with non-temporal stores, which do not load the old contents from memory first.

#![allow(unsafe_code, reason = "non-temporal stores have no safe interface")]

use quipu_calc::prefetch::LINE_BYTES;
use std::marker::PhantomData;

/// Issues non-temporal stores, and a store fence when it is dropped.
#[derive(Default)]
pub struct UncachedStores<'a>(PhantomData<*mut &'a mut u8>);

impl<'a> UncachedStores<'a> {
    /// Writes an aligned line.
    #[inline(always)]
    pub fn write(&mut self, line: &'a mut [u8; LINE_BYTES], bytes: [u8; LINE_BYTES]) {
        assert!(line.as_ptr().addr().is_multiple_of(LINE_BYTES));
        #[cfg(not(target_arch = "x86_64"))]
        line.copy_from_slice(&bytes);
        #[cfg(target_arch = "x86_64")]
        for (cell, vector) in line.as_chunks_mut::<16>().0.iter_mut().zip(bytes.as_chunks::<16>().0) {
            // SAFETY: the cell is aligned, and borrowed exclusively until the fence, which also runs on a panic.
            unsafe { std::arch::x86_64::_mm_stream_si128(cell.as_mut_ptr().cast(), bytemuck::cast(*vector)) }
        }
    }
}

#[cfg(target_arch = "x86_64")]
impl Drop for UncachedStores<'_> {
    fn drop(&mut self) {
        // SAFETY: every x86-64 processor has SSE.
        unsafe { std::arch::x86_64::_mm_sfence() }
    }
}
