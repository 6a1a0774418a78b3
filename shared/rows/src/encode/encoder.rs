//! Streaming encoders that turn the results of a job into one file: joined Parquet or Arrow, a JSON array, compressed text.

use super::error::EncodeError;
use super::fields::valid_json;
use crate::tasks::OrderedTasks;
use bytes::Bytes;
use quipu_calc::render::{IpcJoiner, ParquetJoiner};
use quipu_calc::table::TableError;
use quipu_calc::table::columnar::Codec;
use std::io::{self, Write};

/// Encodes the results of a job, which arrive in chunks of any size.
pub trait Encoder: Send {
    /// Encodes the next chunk.
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()>;

    /// Like [`Self::push`], but the encoder may keep `bytes` instead of copying them.
    fn push_shared(&mut self, bytes: Bytes, out: &mut dyn Write) -> io::Result<()> {
        self.push(&bytes, out)
    }
    /// Writes any buffered data, followed by the end of the output.
    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()>;
}

/// Returns an encoder that joins a job's Parquet results into one Parquet file.
pub fn parquet(codec: Option<Codec>) -> Box<dyn Encoder> {
    parquet_on(1, codec)
}

/// Like [`parquet()`], on at most `slots` cores, or on all if it is 0. The bytes are the same.
#[doc(hidden)]
pub fn parquet_on(slots: u32, codec: Option<Codec>) -> Box<dyn Encoder> {
    let joiner = codec.map_or_else(ParquetJoiner::default, ParquetJoiner::with_codec);
    Box::new(Joined(Some(joiner.with_threads(compressing_threads(slots)))))
}

fn compressing_threads(slots: u32) -> usize {
    COMPRESSING_THREADS_MAX.min(if slots == 0 { quipu_calc::cores() } else { slots as usize })
}

/// Returns an encoder that joins a job's Arrow IPC results into one uncompressed Arrow file.
pub fn arrow() -> Box<dyn Encoder> {
    Box::new(Joined(Some(IpcJoiner::default())))
}

/// Like [`arrow`], with compression. Returns `None` if Arrow IPC does not support the codec.
pub fn compressed_arrow(codec: Codec) -> Option<Box<dyn Encoder>> {
    Some(Box::new(Joined(Some(IpcJoiner::with_codec(codec)?))))
}

/// Returns an encoder that converts NDJSON results to one JSON array.
pub fn json_array() -> Box<dyn Encoder> {
    Box::new(ByLine::new(JsonArray { rows: 0 }))
}

/// Compresses the output of `plain`. Returns `None` unless the codec is gzip or Zstandard.
pub fn compressed_text(plain: Box<dyn Encoder>, codec: Codec) -> Option<Box<dyn Encoder>> {
    compressed_text_on(1, plain, codec)
}

/// Like [`compressed_text`], on at most `slots` cores, or on all if it is 0. The bytes are the same.
#[doc(hidden)]
pub fn compressed_text_on(slots: u32, plain: Box<dyn Encoder>, codec: Codec) -> Option<Box<dyn Encoder>> {
    let members = OrderedTasks::new(compressing_threads(slots));
    match codec {
        Codec::Gzip | Codec::Zstd => Some(Box::new(CompressedText { plain, codec, text: Vec::new(), members })),
        _ => None,
    }
}

/// Each thread holds a member and its compressor's state, a few MiB in all.
const COMPRESSING_THREADS_MAX: usize = 8;
/// The number of uncompressed bytes in each gzip member or Zstandard frame. A fixed size makes the file independent of
/// how the results are chunked.
const MEMBER_BYTES: usize = 1 << 20;

struct CompressedText {
    plain: Box<dyn Encoder>,
    codec: Codec,
    text: Vec<u8>,
    members: OrderedTasks<Vec<u8>>,
}

impl Encoder for CompressedText {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.plain.push(bytes, &mut self.text)?;
        let whole = self.text.drain(..self.text.len() / MEMBER_BYTES * MEMBER_BYTES);
        whole.as_slice().chunks(MEMBER_BYTES).try_for_each(|member| {
            let (codec, member) = (self.codec, member.to_vec());
            let oldest = self.members.push(Box::new(move || codec.compress(&member)))?;
            out.write_all(&oldest.unwrap_or_default())
        })
    }
    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.plain.finish(&mut self.text)?;
        let last = self.codec.compress(&self.text)?;
        while let Some(member) = self.members.pop()? {
            out.write_all(&member)?;
        }
        out.write_all(&last)
    }
}

/// An encoder that joins columnar results into one file, using the Parquet or Arrow joiner `J`.
struct Joined<J>(Option<J>);

impl Encoder for Joined<ParquetJoiner> {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |joiner| joiner.push_into(bytes, out)).map_err(blame_input)
    }
    fn push_shared(&mut self, bytes: Bytes, out: &mut dyn Write) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |joiner| joiner.push_shared(bytes, out)).map_err(blame_input)
    }
    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.0.take().map_or(Ok(Vec::new()), ParquetJoiner::finish).and_then(|bytes| out.write_all(&bytes))
    }
}

/// Attributes an error to the input if a page that was copied from it is damaged.
fn blame_input(error: io::Error) -> io::Error {
    let is_of_input = error.get_ref().is_some_and(|cause| cause.is::<TableError>());
    if is_of_input { EncodeError::DamagedInput(error.to_string()).into() } else { error }
}

impl Encoder for Joined<IpcJoiner> {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.push_shared(Bytes::copy_from_slice(bytes), out)
    }
    fn push_shared(&mut self, bytes: Bytes, out: &mut dyn Write) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), |joiner| joiner.push_shared(bytes, out))
    }
    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.0.take().map_or(Ok(Vec::new()), IpcJoiner::finish).and_then(|bytes| out.write_all(&bytes))
    }
}

/// Copies results unchanged.
pub struct Verbatim;

impl Encoder for Verbatim {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        out.write_all(bytes)
    }
    fn finish(&mut self, _out: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}

/// Encodes results line by line; [`ByLine`] makes it an [`Encoder`].
pub trait LineEncoder: Send {
    /// Encodes one line, given without its line terminator.
    fn line(&mut self, line: &[u8], out: &mut dyn Write) -> io::Result<()>;
    /// Writes any buffered data, followed by the end of the output.
    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()>;
}

/// Adapts a [`LineEncoder`] to [`Encoder`] by splitting the incoming chunks into lines.
pub struct ByLine<L> {
    lines: L,
    /// The incomplete last line.
    partial: Vec<u8>,
}

impl<L: LineEncoder> ByLine<L> {
    /// Creates an encoder that passes each complete line to `lines`.
    pub fn new(lines: L) -> Self {
        Self { lines, partial: Vec::new() }
    }

    /// Returns the wrapped encoder.
    pub fn inner_mut(&mut self) -> &mut L {
        &mut self.lines
    }

    /// Unwraps the encoder, and discards an incomplete last line.
    pub fn into_inner(self) -> L {
        self.lines
    }
}

impl<L: LineEncoder> Encoder for ByLine<L> {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        push_lines(&mut self.lines, &mut self.partial, bytes, out)
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if !self.partial.is_empty() {
            let line = std::mem::take(&mut self.partial);
            self.lines.line(&line, out)?;
        }
        self.lines.finish(out)
    }
}

/// Passes each complete line of `bytes` to `lines`, and keeps the rest in `partial`. This function is not generic, so
/// that its loop is compiled with this crate's optimisation level.
fn push_lines(lines: &mut dyn LineEncoder, partial: &mut Vec<u8>, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
    let mut start = 0;
    for end in memchr::memchr_iter(b'\n', bytes) {
        let line = &bytes[std::mem::replace(&mut start, end + 1)..end];
        if partial.is_empty() {
            lines.line(line, out)?;
        } else {
            partial.extend_from_slice(line);
            lines.line(&std::mem::take(partial), out)?;
        }
    }
    partial.extend_from_slice(&bytes[start..]);
    Ok(())
}

/// Converts NDJSON lines to the elements of one JSON array.
struct JsonArray {
    rows: u64,
}

impl LineEncoder for JsonArray {
    fn line(&mut self, line: &[u8], out: &mut dyn Write) -> io::Result<()> {
        let json = valid_json(line)?;
        out.write_all(if self.rows == 0 { b"[\n" } else { b",\n" })?;
        self.rows += 1;
        out.write_all(&json)
    }
    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(if self.rows == 0 { b"[]\n" } else { b"\n]\n" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_text_is_the_same_on_any_number_of_cores() {
        let text = Vec::from_iter((0..4 * MEMBER_BYTES + 5).map(|at| (at / 1_000) as u8));
        let [one, three] = [1, 3].map(|slots| {
            let (mut encoder, mut out) =
                (compressed_text_on(slots, Box::new(Verbatim), Codec::Zstd).unwrap(), Vec::new());
            text.chunks(700_000).for_each(|chunk| encoder.push(chunk, &mut out).unwrap());
            encoder.finish(&mut out).unwrap();
            out
        });
        assert!(one == three);
    }
}
