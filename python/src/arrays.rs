//! Borrows the memory of plain NumPy arrays: contiguous, aligned, in native byte order and not empty.
//!
//! As in NumPy's own functions, the GIL is released during evaluation, and the caller must not write to the arrays from
//! another thread.

#![allow(unsafe_code, reason = "the buffer protocol gives pointers")]

use bytemuck::cast_slice;
use pyo3::buffer::PyUntypedBuffer;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyTuple;
use quipu_calc::ColumnType;
use quipu_calc::engine::InputSlice;
use std::ops::Range;

/// Returns whether the type of `value` is exactly `ndarray`. Borrowing a subclass would lose its additions, such as a
/// mask.
fn is_ndarray(value: &Bound<'_, PyAny>) -> bool {
    static NDARRAY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let py = value.py();
    // SAFETY: the object is alive, and this thread is attached to the Python interpreter.
    let has_buffer = unsafe { pyo3::ffi::PyObject_CheckBuffer(value.as_ptr()) } != 0;
    has_buffer && NDARRAY.import(py, "numpy", "ndarray").is_ok_and(|ndarray| value.get_type().is(ndarray))
}

pub(crate) fn empty<'py>(py: Python<'py>, shape: &[usize], ty: ColumnType) -> PyResult<Bound<'py, PyAny>> {
    static EMPTY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let dtype = match ty {
        ColumnType::Int => "i8",
        ColumnType::Boolean => "?",
        _ => "d",
    };
    EMPTY.import(py, "numpy", "empty")?.call1((PyTuple::new(py, shape)?, dtype))
}

pub(crate) struct PlainArray {
    buffer: PyUntypedBuffer,
    pub(crate) ty: ColumnType,
}

impl PlainArray {
    pub(crate) fn from_python(value: &Bound<'_, PyAny>) -> Option<Self> {
        let buffer = is_ndarray(value).then(|| PyUntypedBuffer::get(value))?.ok()?;
        let ty = match buffer.format().to_bytes() {
            b"d" | b"f" => ColumnType::Float,
            b"q" | b"l" | b"i" => ColumnType::Int,
            b"?" => ColumnType::Boolean,
            _ => return None,
        };
        let is_aligned = buffer.buf_ptr().addr().is_multiple_of(buffer.item_size());
        let has_rows = buffer.dimensions() > 0 && buffer.len_bytes() > 0;
        (is_aligned && has_rows && buffer.is_c_contiguous()).then_some(Self { buffer, ty })
    }

    pub(crate) fn shape(&self) -> &[usize] {
        self.buffer.shape()
    }

    fn addresses(&self) -> Range<usize> {
        let start = self.buffer.buf_ptr().addr();
        start..start + self.buffer.len_bytes()
    }

    pub(crate) fn values(&self) -> InputSlice<'_> {
        // SAFETY: the exported buffer keeps these contiguous bytes alive, and `as_output` never borrows them mutably.
        let bytes: &[u8] = unsafe { std::slice::from_raw_parts(self.buffer.buf_ptr().cast(), self.buffer.len_bytes()) };
        match (self.ty, self.buffer.item_size()) {
            (ColumnType::Boolean, _) => InputSlice::Boolean(bytes),
            (ColumnType::Float, 4) => InputSlice::Float32(cast_slice(bytes)),
            (_, 4) => InputSlice::Int32(cast_slice(bytes)),
            _ => InputSlice::Bits(cast_slice(bytes)),
        }
    }

    /// Returns the array's bytes if it can hold the results of type `ty` for `inputs`, and overlaps no input.
    pub(crate) fn as_output(&mut self, ty: ColumnType, inputs: &[&Self]) -> Option<&mut [u8]> {
        let own = self.addresses();
        let is_apart = |other: Range<usize>| other.end <= own.start || own.end <= other.start;
        let fits = self.ty == ty && self.buffer.item_size() != 4 && !self.buffer.readonly();
        let fits = fits && inputs.iter().all(|input| input.shape() == self.shape() && is_apart(input.addresses()));
        // SAFETY: the exported buffer keeps these contiguous, writable bytes alive, and no input refers to them.
        fits.then(|| unsafe { std::slice::from_raw_parts_mut(self.buffer.buf_ptr().cast(), own.len()) })
    }
}
