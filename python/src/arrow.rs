//! Exchanges record batches through the Arrow PyCapsule interface, without copying them.

use crate::buffers::{ColumnBuffer, OwnedBuffer};
use crate::error::{invalid, raised};
use crate::morsels::lock;
use arrow_array::cast::AsArray;
use arrow_array::ffi_stream::{FFI_ArrowArrayStream, RecordBatchStreamReader};
use arrow_array::types::{Float64Type, Int64Type};
use arrow_array::{Array, ArrayRef, NullArray, RecordBatch, RecordBatchIterator, RecordBatchReader};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use pyo3::prelude::*;
use pyo3::types::PyCapsule;
use quipu_calc::table::columnar::MemoryTable;
use quipu_dataset::{DatasetError, memory_file, write_table};
use quipu_spec::error::Code;
use std::ffi::{CStr, OsString};
use std::fs::File;
use std::io::{self, Seek};
use std::sync::{Arc, Mutex};

const STREAM: &CStr = c"arrow_array_stream";

#[derive(Clone)]
#[pyclass(frozen, module = "quipu._native")]
pub(crate) struct ArrowStream {
    pub(crate) types: SchemaRef,
    pub(crate) batches: Vec<RecordBatch>,
}

impl ArrowStream {
    /// Returns a stream with one column.
    pub(crate) fn from_chunks(ty: &DataType, chunks: Vec<ArrayRef>) -> PyResult<Self> {
        let types = Arc::new(Schema::new(vec![Field::new("", ty.clone(), true)]));
        let batches = chunks.into_iter().map(|chunk| RecordBatch::try_new(Arc::clone(&types), vec![chunk]));
        let batches = batches.collect::<Result<_, _>>().map_err(|error| invalid(Code::UnreadableColumn, error))?;
        Ok(Self { types, batches })
    }

    pub(crate) fn read(table: &Bound<'_, PyAny>) -> PyResult<Self> {
        if let Ok(own) = table.cast_exact::<Self>() {
            return Ok(own.get().clone());
        }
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
    /// Makes a table that reads NumPy arrays in place. `None` stands for a column of nulls.
    #[new]
    fn new(rows: usize, names: Vec<String>, columns: Vec<Option<Bound<'_, PyAny>>>) -> PyResult<Self> {
        let mut named = Vec::with_capacity(names.len());
        for (name, column) in names.into_iter().zip(columns) {
            let array = match column {
                Some(numbers) => ColumnBuffer::new(&numbers)?.into_array(),
                None => Some(Arc::new(NullArray::new(rows)) as ArrayRef),
            };
            let array =
                array.ok_or_else(|| invalid(Code::UnreadableColumn, format!("{name} cannot be read in place")))?;
            named.push((name, array, true));
        }
        let batch =
            RecordBatch::try_from_iter_with_nullable(named).map_err(|error| invalid(Code::UnreadableTable, error))?;
        Ok(Self { types: batch.schema(), batches: vec![batch] })
    }

    /// Returns the name, the NumPy dtype and the memory of each collected column, if all are numbers without nulls.
    /// With `nan_is_null`, floats may have nulls. The stream must not be read afterwards.
    fn numbers(&self, nan_is_null: bool) -> Option<Vec<(&str, &str, OwnedBuffer)>> {
        let [batch] = &self.batches[..] else { return None };
        let mut columns = Vec::new();
        for (field, array) in self.types.fields().iter().zip(batch.columns()) {
            let (dtype, values) = match (array.data_type(), array.null_count()) {
                (DataType::Int64, 0) => ("i8", array.as_primitive::<Int64Type>().values().inner()),
                (DataType::Float64, nulls) if nulls == 0 || nan_is_null => {
                    ("f8", array.as_primitive::<Float64Type>().values().inner())
                }
                _ => return None,
            };
            columns.push((field.name().as_str(), dtype, OwnedBuffer(values.clone())));
        }
        Some(columns)
    }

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

/// The path of an anonymous file in memory, at which this process can read an Arrow table.
#[pyclass(frozen, module = "quipu._native")]
pub(crate) struct TablePath {
    #[pyo3(get)]
    path: OsString,
    /// `None` once the path is closed.
    contents: Mutex<Option<PathContents>>,
}

struct PathContents {
    file: File,
    /// The file's schema, if it has no rows of its own.
    placeholder: Option<SchemaRef>,
    attached: Option<Arc<MemoryTable>>,
}

impl PathContents {
    /// Removes any earlier table, and returns the file.
    fn emptied(&mut self) -> PyResult<File> {
        (self.placeholder, self.attached) = (None, None);
        self.file.set_len(0).and_then(|()| self.file.rewind()).and_then(|()| self.file.try_clone()).map_err(unwritable)
    }
}

fn closed() -> PyErr {
    unwritable(io::ErrorKind::NotFound.into())
}

fn unwritable(error: io::Error) -> PyErr {
    raised(DatasetError::Write { path: "a table in memory".into(), error })
}

#[pymethods]
impl TablePath {
    #[new]
    fn new() -> PyResult<Self> {
        let (file, path) = memory_file().map_err(unwritable)?;
        Ok(Self {
            path: path.into(),
            contents: Mutex::new(Some(PathContents { file, placeholder: None, attached: None })),
        })
    }

    /// Copies a table into the file.
    fn write(&self, table: &Bound<'_, PyAny>) -> PyResult<()> {
        let ArrowStream { types, batches } = ArrowStream::read(table)?;
        let file = lock(&self.contents).as_mut().ok_or_else(closed)?.emptied()?;
        table.py().detach(|| write_table(&file, &types, &batches)).map_err(io::Error::other).map_err(unwritable)
    }

    /// Writes only the schema of a table, whose rows are read in place. In the columns `nan_as_null`, NaN is null.
    fn attach(&self, table: &Bound<'_, PyAny>, nan_as_null: Vec<usize>) -> PyResult<()> {
        let ArrowStream { types, batches } = ArrowStream::read(table)?;
        let mut contents = lock(&self.contents);
        let contents = contents.as_mut().ok_or_else(closed)?;
        contents.attached = None;
        if contents.placeholder.as_ref() != Some(&types) {
            write_table(&contents.emptied()?, &types, &[]).map_err(io::Error::other).map_err(unwritable)?;
            contents.placeholder = Some(Arc::clone(&types));
        }
        let rows = MemoryTable::attach(&contents.file, types, &batches, nan_as_null);
        contents.attached = Some(rows.map_err(DatasetError::Table).map_err(raised)?);
        Ok(())
    }

    /// Releases the attached rows, and keeps the path.
    fn detach(&self) {
        if let Some(contents) = lock(&self.contents).as_mut() {
            contents.attached = None;
        }
    }

    fn close(&self) {
        lock(&self.contents).take();
    }
}

impl TablePath {
    pub(crate) fn attached(&self) -> Option<Arc<MemoryTable>> {
        lock(&self.contents).as_ref()?.attached.clone()
    }
}
