//! Decodes an upload with `Content-Encoding: zstd` in steps of bounded time and memory.

use crate::web::refusal::Refusal;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_ENCODING;
use bytes::{Buf, Bytes};
use quipu_api::service::Code;
use zstd::stream::raw::{DParameter, Decoder, InBuffer, Operation, OutBuffer};

/// Maximum number of bytes that one step returns.
const STEP_BYTES: usize = 128 << 10;
/// Base-2 logarithm of the largest zstd window that an upload may use: 512 KiB, the window of compression level 1.
const WINDOW_LOG_MAX: u32 = 19;

pub(super) struct UploadDecoder {
    decoder: Decoder<'static>,
    input: Bytes,
    is_within_frame: bool,
}

fn invalid(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(
        Code::UploadBroken,
        format!("the upload is not zstd with a window of at most 512 KiB (zstd -1): {error}"),
    )
}

impl UploadDecoder {
    /// Creates a decoder, or returns `None` if the body is not encoded with zstd.
    pub(super) fn from_headers(headers: &HeaderMap) -> Result<Option<Self>, Refusal> {
        if !headers.get(CONTENT_ENCODING).is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"zstd")) {
            return Ok(None);
        }
        let mut decoder = Decoder::new().map_err(invalid)?;
        decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX)).map_err(invalid)?;
        Ok(Some(Self { decoder, input: Bytes::new(), is_within_frame: false }))
    }

    /// Gives the decoder the next chunk of the body. Call this only after [`Self::step`] has returned `None`.
    pub(super) fn push(&mut self, input: Bytes) {
        self.input = input;
    }

    /// Returns the next decoded bytes, or `None` if more input is needed.
    pub(super) fn step(&mut self) -> Result<Option<Bytes>, Refusal> {
        let mut decoded = Vec::with_capacity(STEP_BYTES);
        // Empty input means that no output is pending, because zstd does not consume the last byte of a frame until it
        // has returned all of that frame's output.
        while !self.input.is_empty() && decoded.len() < decoded.capacity() {
            let mut input = InBuffer::around(&self.input);
            let filled = decoded.len();
            let wanted =
                self.decoder.run(&mut input, &mut OutBuffer::around_pos(&mut decoded, filled)).map_err(invalid)?;
            self.is_within_frame = wanted != 0;
            let read = input.pos();
            self.input.advance(read);
        }
        Ok((!decoded.is_empty()).then(|| decoded.into()))
    }

    /// Checks that the body ended at a frame boundary.
    pub(super) fn finish(&self) -> Result<(), Refusal> {
        if self.is_within_frame { Err(invalid("it is truncated")) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(body: &[u8], chunk_bytes: usize) -> Option<Vec<u8>> {
        let mut decoder =
            UploadDecoder::from_headers(&HeaderMap::from_iter([(CONTENT_ENCODING, "zstd".parse().unwrap())]))
                .ok()??;
        let mut all = Vec::new();
        for chunk in body.chunks(chunk_bytes) {
            decoder.push(Bytes::copy_from_slice(chunk));
            while let Some(bytes) = decoder.step().ok()? {
                assert!(bytes.len() <= STEP_BYTES);
                all.extend_from_slice(&bytes);
            }
        }
        decoder.finish().ok().map(|()| all)
    }

    #[test]
    fn zstd_body_is_decoded_at_any_chunk_size() {
        let text = b"1,2\n".repeat(300_001);
        let body = zstd::encode_all(&text[..], 1).unwrap().repeat(2);
        for chunk_bytes in [1, 7, body.len()] {
            assert!(decode(&body, chunk_bytes) == Some(text.repeat(2)), "chunks of {chunk_bytes}");
        }
    }

    #[test]
    fn invalid_zstd_bodies_are_refused() {
        let frame = |level| zstd::encode_all(&vec![0; 1 << 20][..], level).unwrap();
        assert!(decode(b"a,b\n1,2\n", 100).is_none());
        assert!(decode(frame(1).split_last().unwrap().1, 100).is_none());
        assert!(decode(&frame(9), 100).is_none(), "its window is too large");
    }
}
