//! Bulk frames: chunks of tables and outputs that share the link's stream, but bypass ractor_cluster, which would copy
//! them several times.
//!
//! A bulk frame has the length prefix of ractor_cluster with the top bit set, the encoded message without its chunk,
//! and the chunk. Each bulk frame is followed by an actor message without a payload, a placeholder that keeps the bulk
//! frame in order with the other messages.

use super::frames::{FrameWalk, HEADER_BYTES};
use super::guard::Gate;
use crate::wire::{WireDecodeError, WireMessage};
use bytes::buf::Chain;
use bytes::{Buf, BufMut, Bytes};
use std::io::{ErrorKind, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};
use tokio_util::io::poll_read_buf;

/// The minimum size of a chunk that is sent in a bulk frame. A shorter chunk is sent inside its actor message.
const BULK_BYTES_MIN: usize = 16 << 10;
const BULK_FLAG: u64 = 1 << 63;

pub(super) type BulkFrame = Chain<Bytes, Bytes>;

/// Moves the chunk out of a message, if it is long enough for a bulk frame.
pub(super) fn take_chunk(message: &mut impl WireMessage) -> Option<Bytes> {
    message.chunk_mut().filter(|chunk| chunk.len() >= BULK_BYTES_MIN).map(std::mem::take)
}

pub(super) fn encode(message: &[u8], chunk: Bytes) -> BulkFrame {
    let header = BULK_FLAG | (message.len() + chunk.len()) as u64;
    Bytes::from([&header.to_be_bytes(), message].concat()).chain(chunk)
}

/// Decodes a bulk frame without its length prefix.
pub(super) fn decode<T: WireMessage>(body: &Bytes) -> std::result::Result<T, WireDecodeError> {
    let (mut message, chunk) = postcard::take_from_bytes::<T>(body).map_err(WireDecodeError::Malformed)?;
    *message.chunk_mut().ok_or(WireDecodeError::NoChunk)? = body.slice_ref(chunk);
    Ok(message)
}

/// A reader that diverts the bulk frames of a stream to its [`Gate`], and passes all other frames through.
pub(super) struct BulkReader<R> {
    stream: R,
    gate: Arc<Gate>,
    bytes_max: usize,
    frames: FrameWalk,
    /// The bytes received so far of the current bulk frame, including its length prefix.
    bulk: Option<Vec<u8>>,
}

impl<R> BulkReader<R> {
    pub(super) fn new(stream: R, gate: Arc<Gate>, bytes_max: usize) -> Self {
        Self { stream, gate, bytes_max, frames: FrameWalk::default(), bulk: None }
    }
}

impl<R: AsyncBufRead + Unpin> AsyncRead for BulkReader<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let Self { stream, gate, bytes_max, frames, bulk } = self.get_mut();
        let mut stream = Pin::new(stream);
        loop {
            while let Some(frame) = bulk {
                let len = frame.first_chunk().map(|header| u64::from_be_bytes(*header) & !BULK_FLAG);
                if len.is_some_and(|len| len < BULK_BYTES_MIN as u64 || len > *bytes_max as u64) {
                    return gate.fail(ErrorKind::InvalidData, "a bulk frame has an invalid length");
                }
                let missing = HEADER_BYTES + len.unwrap_or(0) as usize - frame.len();
                frame.reserve_exact(missing);
                if missing == 0 {
                    gate.add_bulk_body(Bytes::from(std::mem::take(frame)).slice(HEADER_BYTES..));
                    *bulk = None;
                } else if ready!(poll_read_buf(stream.as_mut(), cx, &mut frame.limit(missing)))? == 0 {
                    return Poll::Ready(Err(ErrorKind::UnexpectedEof.into()));
                }
            }
            let bytes = ready!(stream.as_mut().poll_fill_buf(cx))?;
            if frames.is_between_frames() && bytes.first().is_some_and(|byte| *byte >= BULK_FLAG.to_be_bytes()[0]) {
                *bulk = Some(Vec::new());
                continue;
            }
            let len = frames.rest_of_frame(bytes).len().min(out.remaining());
            frames.advance(&bytes[..len]);
            out.put_slice(&bytes[..len]);
            stream.consume(len);
            return Poll::Ready(Ok(()));
        }
    }
}
