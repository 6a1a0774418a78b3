//! The temporary file of a sort, which holds pages of sorted runs as Arrow IPC messages.

use super::rows::SortRows;
use super::space::SortSpace;
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_ipc::reader::StreamDecoder;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use std::fs::File;
use std::io;
use std::iter::once;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

pub(super) struct SortFile {
    file: File,
    bytes: u64,
    types: SchemaRef,
    writer: StreamWriter<Vec<u8>>,
    decoder: StreamDecoder,
}

impl SortFile {
    /// Creates a file for pages with the column types of `sample`.
    pub(super) fn new(sample: &SortRows, space: &mut dyn SortSpace) -> io::Result<Self> {
        let types = sample.columns.iter().map(|column| column.data_type().clone()).chain(once(DataType::LargeBinary));
        let types = Arc::new(Schema::new(Vec::from_iter(types.map(|ty| Field::new("", ty, true)))));
        let mut writer = StreamWriter::try_new(Vec::new(), &types).map_err(io::Error::other)?;
        let mut decoder = StreamDecoder::new();
        decoder.decode(&mut std::mem::take(writer.get_mut()).into()).map_err(io::Error::other)?;
        Ok(Self { file: space.create_file()?, bytes: 0, types, writer, decoder })
    }

    /// Appends a page, and returns its location.
    pub(super) fn write(&mut self, page: SortRows, space: &mut dyn SortSpace) -> io::Result<Range<u64>> {
        let columns = page.columns.into_iter().chain(once(Arc::new(page.keys) as ArrayRef)).collect();
        let batch = RecordBatch::try_new(Arc::clone(&self.types), columns);
        self.writer.get_mut().clear();
        batch.and_then(|batch| self.writer.write(&batch)).map_err(io::Error::other)?;
        let (start, encoded) = (self.bytes, self.writer.get_ref());
        space.reserve(encoded.len() as u64)?;
        self.file.write_all_at(encoded, start)?;
        self.bytes += encoded.len() as u64;
        Ok(start..self.bytes)
    }

    pub(super) fn read(&mut self, location: Range<u64>) -> io::Result<SortRows> {
        let mut bytes = vec![0_u8; (location.end - location.start) as usize];
        self.file.read_exact_at(&mut bytes, location.start)?;
        let batch = self.decoder.decode(&mut bytes.into()).map_err(io::Error::other)?;
        let columns = batch.as_ref().and_then(|batch| batch.columns().split_last());
        let (keys, columns) = columns.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(SortRows { keys: keys.as_binary().clone(), columns: columns.to_vec() })
    }
}
