//! Exchanges the bytes of columns through Python's buffer protocol, which costs less per column than Arrow's interface.

use crate::arrays::Dtype;
use crate::error::invalid;
use arrow_array::types::{Float32Type, Float64Type, Int32Type, Int64Type};
use arrow_array::{ArrayRef, PrimitiveArray};
use arrow_buffer::Buffer;
use pyo3::buffer::PyUntypedBuffer;
use pyo3::ffi::{Py_buffer, PyBuffer_FillInfo};
use pyo3::prelude::*;
use quipu_run::in_memory::ResultBuffer;
use quipu_spec::error::Code;
use std::ffi::c_int;
use std::panic::AssertUnwindSafe;
use std::ptr::NonNull;
use std::sync::Arc;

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

    /// Returns an array that holds this buffer, if it has aligned ints or floats of 32 or 64 bits in native byte order.
    pub(crate) fn into_array(self) -> Option<ArrayRef> {
        let ([code] | [b'@' | b'=' | b'<', code]) = *self.0.format().to_bytes() else { return None };
        let dtype = Dtype::from_code(code, self.width())?;
        let start = NonNull::new(self.0.buf_ptr().cast::<u8>())
            .filter(|start| start.addr().get().is_multiple_of(dtype.size()))?;
        #[allow(unsafe_code, reason = "the buffer protocol")]
        // SAFETY: as in `bytes`.
        let values =
            unsafe { Buffer::from_custom_allocation(start, self.0.len_bytes(), Arc::new(AssertUnwindSafe(self))) };
        Some(match dtype {
            Dtype::Int32 => Arc::new(PrimitiveArray::<Int32Type>::new(values.into(), None)),
            Dtype::Int64 => Arc::new(PrimitiveArray::<Int64Type>::new(values.into(), None)),
            Dtype::Float32 => Arc::new(PrimitiveArray::<Float32Type>::new(values.into(), None)),
            Dtype::Float64 => Arc::new(PrimitiveArray::<Float64Type>::new(values.into(), None)),
            _ => return None,
        })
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
pub(crate) struct OwnedBuffer(pub(crate) Buffer);

impl OwnedBuffer {
    pub(crate) fn new(values: ResultBuffer) -> Self {
        Self(values.finish())
    }
}

#[pymethods]
#[allow(unsafe_code, reason = "the buffer protocol")]
impl OwnedBuffer {
    unsafe fn __getbuffer__(owner: Bound<'_, Self>, view: *mut Py_buffer, flags: c_int) -> PyResult<()> {
        let (start, len) = (owner.get().0.as_ptr().cast_mut().cast(), owner.get().0.len().cast_signed());
        // SAFETY: Python passes a valid view, which then keeps the owner alive. No Rust code reads the bytes.
        let status = unsafe { PyBuffer_FillInfo(view, owner.as_ptr(), start, len, 0, flags) };
        if status == 0 { Ok(()) } else { Err(PyErr::fetch(owner.py())) }
    }
}
