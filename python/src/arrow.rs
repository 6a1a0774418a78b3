//! Exchanges record batches through the Arrow PyCapsule interface, without copying them.

use crate::error::{invalid, raised};
use crate::morsels::lock;
use arrow_array::ffi_stream::{FFI_ArrowArrayStream, RecordBatchStreamReader};
use arrow_array::{RecordBatch, RecordBatchIterator, RecordBatchReader};
use arrow_schema::SchemaRef;
use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use quipu_calc::table::columnar::MemoryTable;
use quipu_dataset::{DatasetError, temporary_table};
use quipu_spec::error::Code;
use std::ffi::{CStr, OsString};
use std::sync::{Arc, Mutex};
use tempfile::NamedTempFile;

const STREAM: &CStr = c"arrow_array_stream";

#[pyclass(frozen, module = "quipu._native")]
pub(crate) struct ArrowStream {
    pub(crate) types: SchemaRef,
    pub(crate) batches: Vec<RecordBatch>,
}

impl ArrowStream {
    pub(crate) fn read(table: &Bound<'_, PyAny>) -> PyResult<Self> {
        let capsule = table.call_method0("__arrow_c_stream__")?.cast_into::<PyCapsule>()?;
        let stream = capsule.pointer_checked(Some(STREAM))?;
        #[allow(unsafe_code, reason = "the Arrow C stream interface")]
        // SAFETY: a capsule of this name holds a stream. Moving it out leaves a released stream for the destructor.
        let reader = unsafe { RecordBatchStreamReader::from_raw(stream.as_ptr().cast()) };
        let read =
            reader.and_then(|reader| Ok(Self { types: reader.schema(), batches: reader.collect::<Result<_, _>>()? }));
        read.map_err(|error| invalid(Code::UnreadableTable, error))
    }
}

#[pymethods]
impl ArrowStream {
    #[pyo3(signature = (requested_schema=None))]
    fn __arrow_c_stream__<'py>(
        &self,
        py: Python<'py>,
        requested_schema: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyCapsule>> {
        // The Arrow PyCapsule interface allows a producer to ignore the requested schema.
        drop(requested_schema);
        let reader = RecordBatchIterator::new(self.batches.clone().into_iter().map(Ok), Arc::clone(&self.types));
        PyCapsule::new_with_value(py, FFI_ArrowArrayStream::new(Box::new(reader)), STREAM)
    }
}

/// Makes an Arrow table readable at a temporary path until `close` is called. With `in_place`, the rows stay in memory,
/// where only this process can read them.
#[pyclass(frozen, module = "quipu._native")]
pub(crate) struct TablePath {
    #[pyo3(get)]
    path: OsString,
    table: Mutex<Option<(NamedTempFile, Option<Arc<MemoryTable>>)>>,
}

#[pymethods]
impl TablePath {
    #[new]
    fn new(table: &Bound<'_, PyAny>, in_place: bool) -> PyResult<Self> {
        let ArrowStream { types, batches } = ArrowStream::read(table)?;
        let file =
            table.py().detach(|| temporary_table(&types, if in_place { &[] } else { &batches })).map_err(raised)?;
        let rows = in_place.then(|| MemoryTable::attach(file.as_file(), &batches)).transpose();
        let rows = rows.map_err(DatasetError::Table).map_err(raised)?;
        Ok(Self { path: file.path().into(), table: Mutex::new(Some((file, rows))) })
    }

    fn close(&self) {
        lock(&self.table).take();
    }
}
