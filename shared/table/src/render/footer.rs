//! Writes the footer of a Parquet file whose column chunks are already encoded.
//!
//! The `parquet` crate copies each appended chunk twice, although it only needs the chunk's size. Here it gets
//! placeholder bytes, which are discarded. The caller assembles the file from [`MAGIC`], the chunks and the footer.

use bytes::Bytes;
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::properties::WriterProperties;
use parquet::file::reader::{ChunkReader, Length};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{ColumnDescPtr, TypePtr};
use quipu_columnar::closed_chunk;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::Arc;

/// The first bytes of a Parquet file.
pub(super) const MAGIC: &[u8] = b"PAR1";

pub(super) struct FooterWriter(SerializedFileWriter<FooterBytes>);

impl FooterWriter {
    pub(super) fn new(schema: TypePtr, properties: WriterProperties) -> Result<Self> {
        SerializedFileWriter::new(FooterBytes(None), schema, Arc::new(properties)).map(Self)
    }

    pub(super) fn leaves(&self) -> &[ColumnDescPtr] {
        self.0.schema_descr().columns()
    }

    /// Records a row group whose `chunks` follow the earlier ones in the file, without gaps.
    pub(super) fn add_group(&mut self, chunks: Vec<ColumnChunkMetaData>, rows: u64) -> Result<()> {
        let mut group = self.0.next_row_group()?;
        for chunk in chunks {
            group.append_column(&Placeholder, closed_chunk(chunk, rows))?;
        }
        group.close().map(drop)
    }

    /// Returns the bytes that follow the last column chunk.
    pub(super) fn finish(mut self) -> Result<Vec<u8>> {
        self.0.flush()?;
        self.0.inner_mut().0 = Some(Vec::new());
        Ok(self.0.into_inner()?.0.unwrap_or_default())
    }
}

/// Returns the byte range of a column chunk. Fails if it is not within `file`.
pub(super) fn chunk_range(file: &[u8], chunk: &ColumnChunkMetaData) -> Result<Range<usize>> {
    let start = chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset());
    match (usize::try_from(start), usize::try_from(chunk.compressed_size())) {
        (Ok(start), Ok(len)) if start.saturating_add(len) <= file.len() => Ok(start..start + len),
        _ => Err(ParquetError::General("a column chunk is outside its file".into())),
    }
}

/// Discards what is written until it has a buffer.
struct FooterBytes(Option<Vec<u8>>);

impl Write for FooterBytes {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.as_mut().map_or(Ok(bytes.len()), |footer| footer.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An endless source of arbitrary bytes.
struct Placeholder;

impl Read for Placeholder {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(buffer.len())
    }
}

impl Length for Placeholder {
    fn len(&self) -> u64 {
        u64::MAX
    }
}

impl ChunkReader for Placeholder {
    type T = Self;

    fn get_read(&self, _: u64) -> Result<Self> {
        Ok(Self)
    }

    fn get_bytes(&self, _: u64, length: usize) -> Result<Bytes> {
        Ok(vec![0; length].into())
    }
}
