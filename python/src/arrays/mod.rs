//! Borrows NumPy arrays of numbers and booleans in any layout, and reads and writes them tile by tile.
//!
//! As in NumPy's own functions, the GIL is released during evaluation, and the caller must not write to the arrays from
//! another thread.

mod dtype;
mod strided;
mod tiling;

pub(crate) use dtype::{Dtype, bytes_of};
pub(crate) use strided::{TileBuffer, TiledArray};
pub(crate) use tiling::{ArrayTile, LoopOrder, Tiling};

use crate::imports::LazyImport;
use pyo3::buffer::PyUntypedBuffer;
use pyo3::prelude::*;
use pyo3::types::PyTuple;
use smallvec::SmallVec;
use std::ops::Range;

/// One value for each axis.
pub(crate) type PerAxis<T> = SmallVec<[T; 4]>;

static NDARRAY: LazyImport = LazyImport::new("numpy", "ndarray");

fn has_buffer(value: &Bound<'_, PyAny>) -> bool {
    #[allow(unsafe_code, reason = "PyO3 can test for a buffer only by raising an exception")]
    // SAFETY: the object is alive, and this thread is attached to the Python interpreter.
    let flag = unsafe { pyo3::ffi::PyObject_CheckBuffer(value.as_ptr()) };
    flag != 0
}

/// Returns whether `value` is a NumPy scalar whose `item()` is a bool, an int or a float of the same value.
pub(crate) fn is_numpy_number(value: &Bound<'_, PyAny>) -> bool {
    static GENERIC: LazyImport = LazyImport::new("numpy", "generic");
    let code = || -> PyResult<char> { value.getattr("dtype")?.getattr("char")?.extract() };
    has_buffer(value)
        && GENERIC.get(value.py()).and_then(|generic| value.is_instance(generic)).unwrap_or(false)
        && code().is_ok_and(|code| "?bhilqBHIef".contains(code))
}

/// Returns whether the type of `value` is exactly `ndarray`. Borrowing a subclass would lose its additions, such as a
/// mask.
fn is_ndarray(value: &Bound<'_, PyAny>) -> bool {
    has_buffer(value) && NDARRAY.get(value.py()).is_ok_and(|ndarray| value.get_type().is(ndarray))
}

/// Allocates an uninitialised array that is contiguous in `order`.
pub(crate) fn empty<'py>(py: Python<'py>, order: &LoopOrder, dtype: Dtype) -> PyResult<Bound<'py, PyAny>> {
    static EMPTY: LazyImport = LazyImport::new("numpy", "empty");
    let shape = PyTuple::new(py, order.shape())?;
    if order.is_row_major() {
        return EMPTY.get(py)?.call1((shape, dtype.code()));
    }
    let strides = PyTuple::new(py, order.dense_strides(dtype.size()))?;
    NDARRAY.get(py)?.call1((shape, dtype.code(), py.None(), 0, strides))
}

/// An array with at least one axis and one element.
pub(crate) struct BorrowedArray {
    buffer: PyUntypedBuffer,
    pub(crate) dtype: Dtype,
    /// Whether the byte order is not this machine's.
    is_swapped: bool,
}

impl BorrowedArray {
    pub(crate) fn from_python(value: &Bound<'_, PyAny>) -> Option<Self> {
        let buffer = is_ndarray(value).then(|| PyUntypedBuffer::get(value))?.ok()?;
        let (code, is_swapped) = match *buffer.format().to_bytes() {
            [code] | [b'@' | b'=' | b'^', code] => (code, false),
            [b'<', code] => (code, cfg!(target_endian = "big")),
            [b'>' | b'!', code] => (code, cfg!(target_endian = "little")),
            _ => return None,
        };
        let dtype = Dtype::from_code(code, buffer.item_size())?;
        (buffer.dimensions() > 0 && buffer.len_bytes() > 0).then_some(Self { buffer, dtype, is_swapped })
    }

    pub(crate) fn shape(&self) -> &[usize] {
        self.buffer.shape()
    }

    /// Returns the stride in bytes along `axis`, or 0 if the array is broadcast along it. Axes are numbered from the
    /// last, which is how broadcasting aligns them.
    fn stride(&self, axis: usize) -> isize {
        match self.shape().len().checked_sub(axis + 1) {
            Some(own) if self.shape()[own] > 1 => self.buffer.strides()[own],
            _ => 0,
        }
    }

    fn is_aligned(&self) -> bool {
        let offsets = self.buffer.strides().iter().fold(0, |all, stride| all | stride.unsigned_abs());
        (self.buffer.buf_ptr().addr() | offsets).is_multiple_of(self.dtype.size())
    }

    /// Returns the address range that `axes` cover, starting from the first element. Each axis is a length and a
    /// stride.
    fn span(&self, axes: impl Iterator<Item = (usize, isize)>) -> Range<isize> {
        let first = self.buffer.buf_ptr().addr().cast_signed();
        let element = first..first + self.dtype.size().cast_signed();
        let offsets = axes.map(|(len, stride)| (len - 1).cast_signed() * stride);
        offsets.fold(element, |all, offset| all.start + offset.min(0)..all.end + offset.max(0))
    }

    fn addresses(&self) -> Range<isize> {
        self.span(self.shape().iter().copied().zip(self.buffer.strides().iter().copied()))
    }

    pub(crate) fn may_overlap(&self, other: &Self) -> bool {
        let (own, other) = (self.addresses(), other.addresses());
        own.start < other.end && other.start < own.end
    }

    /// Returns whether the array is writable, and its elements are known not to overlap each other.
    pub(crate) fn is_writable(&self) -> bool {
        let axes = self.buffer.strides().iter().zip(self.shape()).filter(|(_, len)| **len > 1);
        let mut axes: PerAxis<_> = axes.map(|(stride, len)| (stride.unsigned_abs(), *len)).collect();
        axes.sort_unstable();
        let nest = |span: usize, &(stride, len): &(usize, usize)| (stride >= span).then(|| span + stride * (len - 1));
        !self.buffer.readonly() && axes.iter().try_fold(self.dtype.size(), nest).is_some()
    }
}
