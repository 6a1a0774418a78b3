//! The temporary file of a sort, which holds pages of sorted runs as Arrow IPC messages, each after its length. The
//! pages of a run are adjacent, so a range of bytes locates a run of any size.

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

const LENGTH_BYTES: usize = size_of::<u64>();

pub(super) struct SortFile {
    file: File,
    bytes: u64,
    pages: u64,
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
        Ok(Self { file: space.create_file()?, bytes: 0, pages: 0, types, writer, decoder })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn mean_page_bytes(&self) -> usize {
        (self.bytes / self.pages.max(1)) as usize
    }

    /// Appends a page.
    pub(super) fn write(&mut self, page: SortRows, space: &mut dyn SortSpace) -> io::Result<()> {
        let columns = page.columns.into_iter().chain(once(Arc::new(page.keys) as ArrayRef)).collect();
        let batch = RecordBatch::try_new(Arc::clone(&self.types), columns);
        self.writer.get_mut().resize(LENGTH_BYTES, 0);
        batch.and_then(|batch| self.writer.write(&batch)).map_err(io::Error::other)?;
        let encoded = self.writer.get_mut();
        let length = (encoded.len() - LENGTH_BYTES) as u64;
        encoded[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        space.reserve(encoded.len() as u64)?;
        self.file.write_all_at(encoded, self.bytes)?;
        self.bytes += encoded.len() as u64;
        self.pages += 1;
        Ok(())
    }

    /// Reads the first page of `run`, and removes it from that range.
    pub(super) fn read(&mut self, run: &mut Range<u64>) -> io::Result<SortRows> {
        let (mut length, start) = ([0; LENGTH_BYTES], run.start + LENGTH_BYTES as u64);
        self.file.read_exact_at(&mut length, run.start)?;
        let end = start.checked_add(u64::from_le_bytes(length)).filter(|end| *end <= run.end);
        run.start = end.ok_or(io::ErrorKind::InvalidData)?;
        let mut bytes = vec![0_u8; (run.start - start) as usize];
        self.file.read_exact_at(&mut bytes, start)?;
        let batch = self.decoder.decode(&mut bytes.into()).map_err(io::Error::other)?;
        let columns = batch.as_ref().and_then(|batch| batch.columns().split_last());
        let (keys, columns) = columns.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(SortRows { keys: keys.as_binary().clone(), columns: columns.to_vec() })
    }
}
