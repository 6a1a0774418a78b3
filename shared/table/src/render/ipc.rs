//! Output as Arrow IPC. A result is a stream of encapsulated messages, the schema first, then a record batch for each
//! block of rows; [`IpcJoiner`] turns them into the file format.

use super::compacted;
use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::CompressionType;
use arrow_ipc::reader::StreamDecoder;
use arrow_ipc::writer::{FileWriter, IpcWriteOptions, StreamWriter};
use arrow_schema::{ArrowError, SchemaRef};
use bytes::Bytes;
use quipu_columnar::Codec;
use std::io::{self, Write};

/// The end-of-stream marker of Arrow IPC.
const END: [u8; 8] = [0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];

pub(super) struct IpcBatches {
    writer: StreamWriter<Vec<u8>>,
}

impl IpcBatches {
    pub(super) fn new(schema: &SchemaRef) -> Result<Self, ArrowError> {
        let mut writer = StreamWriter::try_new(Vec::new(), schema)?;
        // Discard the schema message, which the output's header already has.
        writer.get_mut().clear();
        Ok(Self { writer })
    }

    /// Returns the first bytes of the output: the schema message.
    pub(super) fn header(schema: &SchemaRef) -> Result<Vec<u8>, ArrowError> {
        let mut writer = StreamWriter::try_new(Vec::new(), schema)?;
        Ok(std::mem::take(writer.get_mut()))
    }

    pub(super) fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>) -> Result<(), ArrowError> {
        if batch.num_rows() > 0 {
            // Lend `out` to the writer, which saves a copy of the message.
            std::mem::swap(out, self.writer.get_mut());
            let written = compacted(batch).and_then(|batch| self.writer.write(&batch));
            std::mem::swap(out, self.writer.get_mut());
            written?;
        }
        Ok(())
    }
}

/// Assembles the messages of a result into an Arrow IPC file.
#[derive(Default)]
pub struct IpcJoiner {
    decoder: StreamDecoder,
    options: IpcWriteOptions,
    /// Its buffer holds one batch at a time, and so stays in the CPU cache.
    file: Option<FileWriter<Vec<u8>>>,
}

impl IpcJoiner {
    /// Creates a joiner that compresses with `codec`. Returns `None` if Arrow IPC does not support it.
    pub fn with_codec(codec: Codec) -> Option<Self> {
        let compression = match codec {
            Codec::None => None,
            Codec::Lz4 => Some(CompressionType::LZ4_FRAME),
            Codec::Zstd => Some(CompressionType::ZSTD),
            Codec::Snappy | Codec::Gzip | Codec::Brotli => return None,
        };
        Some(Self { options: IpcWriteOptions::default().try_with_compression(compression).ok()?, ..Self::default() })
    }

    /// Consumes the next chunk of a result, of any size. Returns the next bytes of the file.
    ///
    /// # Errors
    /// The bytes are not valid IPC messages.
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        self.push_shared(Bytes::copy_from_slice(bytes), &mut out).map(|()| out)
    }

    /// Like [`Self::push`], but decodes `bytes` in place, and writes the next bytes of the file to `out`.
    ///
    /// # Errors
    /// As [`Self::push`], or writing to `out` fails.
    pub fn push_shared(&mut self, bytes: Bytes, out: &mut dyn Write) -> io::Result<()> {
        // Arrays need aligned buffers.
        let is_aligned = bytes.as_ptr().cast::<u128>().is_aligned();
        let mut bytes = if is_aligned { Buffer::from(bytes) } else { Buffer::from(&bytes[..]) };
        while !bytes.is_empty() {
            let batch = self.decoder.decode(&mut bytes).map_err(broken)?;
            self.begin()?;
            let Some(file) = &mut self.file else { continue };
            if let Some(batch) = batch {
                file.write(&batch).map_err(broken)?;
            }
            out.write_all(file.get_ref())?;
            file.get_mut().clear();
        }
        Ok(())
    }

    fn begin(&mut self) -> io::Result<()> {
        if let (None, Some(schema)) = (&self.file, self.decoder.schema()) {
            self.file =
                Some(FileWriter::try_new_with_options(Vec::new(), &schema, self.options.clone()).map_err(broken)?);
        }
        Ok(())
    }

    /// Ends the result, and returns the rest of the file.
    ///
    /// # Errors
    /// The result is not complete.
    pub fn finish(mut self) -> io::Result<Vec<u8>> {
        // Push the end-of-stream marker, which also makes the decoder finish the schema message if no batch follows it.
        let mut last = self.push(&END)?;
        self.decoder.finish().map_err(broken)?;
        let cut_off = || io::Error::new(io::ErrorKind::UnexpectedEof, "the result is cut off");
        last.extend(self.file.ok_or_else(cut_off)?.into_inner().map_err(broken)?);
        Ok(last)
    }
}

fn broken(error: ArrowError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{ArrayRef, Decimal128Array, StringArray};
    use std::sync::Arc;

    #[test]
    fn joined_file_does_not_depend_on_chunks() {
        let texts = StringArray::from_iter((0..96).map(|row| (row % 7 != 3).then(|| "é".repeat(row % 5))));
        let columns = [("s", Arc::new(texts) as ArrayRef), ("x", Arc::new(Decimal128Array::from_iter_values(0..96)))];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let mut result = IpcBatches::header(&batch.schema()).unwrap();
        let mut expected = FileWriter::try_new(Vec::new(), &batch.schema()).unwrap();
        for _ in 0..3 {
            IpcBatches::new(&batch.schema()).unwrap().write(&batch, &mut result).unwrap();
            expected.write(&batch).unwrap();
        }
        let (result, expected) = (Bytes::from(result), expected.into_inner().unwrap());
        for len in [1, 64, 3001, result.len()] {
            let (mut joiner, mut file) = (IpcJoiner::default(), Vec::new());
            result.chunks(len).for_each(|chunk| joiner.push_shared(result.slice_ref(chunk), &mut file).unwrap());
            assert!([file, joiner.finish().unwrap()].concat() == expected, "{len}");
        }
    }
}
