//! Compresses an upload as long as compression makes it faster.
//!
//! Each chunk is a separate zstd frame. A chunk is compressed if the time saved on the link exceeds the time spent
//! compressing, both as measured on earlier chunks. The other chunks use zstd's fastest level, which only copies them.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use std::io;
use std::time::Instant;
use zstd::bulk::Compressor;

/// Interval, in chunks, at which a chunk is always compressed to detect changes in the data.
const PROBE_CHUNKS: u64 = 64;
/// Decay factor per chunk of the moving averages. It is close to 1 because socket writes are bursty.
const DECAY: f64 = 0.98;

/// A throughput estimate: exponentially decaying sums of bytes and of seconds.
#[derive(Clone, Copy, Default)]
struct ByteRate {
    bytes: f64,
    seconds: f64,
}

impl ByteRate {
    fn add(&mut self, bytes: usize, seconds: f64) {
        *self = Self { bytes: self.bytes * DECAY + bytes as f64, seconds: self.seconds * DECAY + seconds };
    }
}

#[derive(Default)]
struct CompressionPolicy {
    chunks: u64,
    /// Bytes sent, and the time spent waiting for the link.
    link: ByteRate,
    /// Bytes saved by compression, and the time spent compressing.
    saved: ByteRate,
}

impl CompressionPolicy {
    fn compresses_next(&mut self) -> bool {
        self.chunks += 1;
        self.chunks % PROBE_CHUNKS == 1 || self.saved.bytes * self.link.seconds > self.link.bytes * self.saved.seconds
    }
}

type UploadChunks = BoxStream<'static, io::Result<Bytes>>;

/// Encodes chunks for `Content-Encoding: zstd`.
pub(super) fn compressed(chunks: UploadChunks) -> UploadChunks {
    let start = (chunks, Compressor::default(), CompressionPolicy::default(), (0, Instant::now()));
    stream::try_unfold(start, |(mut chunks, mut compressor, mut policy, (sent, sent_at))| async move {
        policy.link.add(sent, sent_at.elapsed().as_secs_f64());
        let Some(chunk) = chunks.next().await.transpose()? else { return Ok(None) };
        let compresses = policy.compresses_next();
        let begun = Instant::now();
        compressor.set_compression_level(if compresses { 1 } else { *zstd::compression_level_range().start() })?;
        let frame = compressor.compress(&chunk)?;
        if compresses {
            policy.saved.add(chunk.len().saturating_sub(frame.len()), begun.elapsed().as_secs_f64());
        }
        let sent = (frame.len(), Instant::now());
        Ok(Some((frame.into(), (chunks, compressor, policy, sent))))
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 640 chunks of 1 MB are compressed, if compressing one takes 3 ms.
    fn compressed_chunks(link_bytes_per_s: f64, saved_bytes: usize) -> usize {
        let mut policy = CompressionPolicy::default();
        let send = |_: &u32| {
            let compresses = policy.compresses_next();
            let mut sent = 1_000_000;
            if compresses {
                policy.saved.add(saved_bytes, 0.003);
                sent -= saved_bytes;
            }
            policy.link.add(sent, sent as f64 / link_bytes_per_s);
            compresses
        };
        (0..640).filter(send).count()
    }

    #[test]
    fn text_on_slow_link_is_compressed() {
        assert_eq!(compressed_chunks(12e6, 600_000), 640);
    }

    #[test]
    fn few_chunks_are_compressed_when_compression_saves_no_time() {
        assert_eq!(compressed_chunks(1e9, 600_000), 10);
        assert_eq!(compressed_chunks(12e6, 1_000), 10);
    }
}
