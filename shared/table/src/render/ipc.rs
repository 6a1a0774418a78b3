//! Output as Arrow IPC. A result is a stream of encapsulated messages, the schema first, then a record batch for each
//! block of rows; [`IpcJoiner`] turns them into the file format.

use super::compacted;
use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::CompressionType;
use arrow_ipc::reader::StreamDecoder;
use arrow_ipc::writer::{FileWriter, IpcWriteOptions, StreamWriter};
use arrow_schema::{ArrowError, SchemaRef};
use parking_lot::Mutex;
use quipu_columnar::Codec;
use std::io::{self, Write};
use std::sync::Arc;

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
    file: Option<FileWriter<Written>>,
    written: Written,
}

/// A shared buffer of bytes that were written but not yet taken.
#[derive(Clone, Default)]
struct Written(Arc<Mutex<Vec<u8>>>);

impl Written {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl Write for Written {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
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
        let mut bytes = Buffer::from(bytes);
        while !bytes.is_empty() {
            let batch = self.decoder.decode(&mut bytes).map_err(broken)?;
            self.begin()?;
            if let (Some(batch), Some(file)) = (batch, &mut self.file) {
                file.write(&batch).map_err(broken)?;
            }
        }
        Ok(self.written.take())
    }

    fn begin(&mut self) -> io::Result<()> {
        if let (None, Some(schema)) = (&self.file, self.decoder.schema()) {
            self.file = Some(
                FileWriter::try_new_with_options(self.written.clone(), &schema, self.options.clone())
                    .map_err(broken)?,
            );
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
        self.file.take().ok_or_else(cut_off)?.finish().map_err(broken)?;
        last.append(&mut self.written.take());
        Ok(last)
    }
}

fn broken(error: ArrowError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
