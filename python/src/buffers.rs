//! Exchanges the bytes of columns through Python's buffer protocol, which costs less per column than Arrow's interface.

use crate::error::invalid;
use arrow_buffer::Buffer;
use pyo3::buffer::PyUntypedBuffer;
use pyo3::ffi::{Py_buffer, PyBuffer_FillInfo};
use pyo3::prelude::*;
use quipu_run::in_memory::ResultBuffer;
use quipu_spec::error::Code;
use std::ffi::c_int;

/// The borrowed values of a contiguous array.
pub(crate) struct ColumnBuffer(PyUntypedBuffer);

impl ColumnBuffer {
    pub(crate) fn new(array: &Bound<'_, PyAny>) -> PyResult<Self> {
        let buffer = Some(PyUntypedBuffer::get(array)?).filter(|own| own.is_c_contiguous() && !own.buf_ptr().is_null());
        buffer.map(Self).ok_or_else(|| invalid(Code::UnreadableColumn, "a column is not contiguous"))
    }

    /// Returns the bytes of one value.
    pub(crate) fn width(&self) -> usize {
        self.0.item_size()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        #[allow(unsafe_code, reason = "the buffer protocol")]
        // SAFETY: the bytes are contiguous, and stay valid while the buffer is held. As with NumPy's own functions, the
        // caller must not write to the array from another thread.
        unsafe {
            std::slice::from_raw_parts(self.0.buf_ptr().cast(), self.0.len_bytes())
        }
    }
}

/// Writable memory that only Python uses.
#[pyclass(frozen, module = "quipu._native")]
pub(crate) struct OwnedBuffer(Buffer);

impl OwnedBuffer {
    pub(crate) fn new(values: ResultBuffer) -> Self {
        Self(values.finish())
    }
}

#[pymethods]
#[allow(unsafe_code, reason = "the buffer protocol")]
impl OwnedBuffer {
    unsafe fn __getbuffer__(owner: Bound<'_, Self>, view: *mut Py_buffer, flags: c_int) -> PyResult<()> {
        let (start, len) = (owner.get().0.data_ptr().as_ptr().cast(), owner.get().0.len().cast_signed());
        // SAFETY: Python passes a valid view, which then keeps the owner alive. No Rust code reads the bytes.
        let status = unsafe { PyBuffer_FillInfo(view, owner.as_ptr(), start, len, 0, flags) };
        if status == 0 { Ok(()) } else { Err(PyErr::fetch(owner.py())) }
    }
}
