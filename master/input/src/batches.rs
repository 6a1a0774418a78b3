//! Collects the chunks of a request body, so that an upload is hashed and written in large steps without being copied.

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt};
use std::io::{self, IoSlice, Write};
use std::time::Duration;
use tokio::time::timeout;

const BATCH_BYTES: usize = 512 << 10;
/// The maximum number of chunks in a batch, since a short chunk may keep a much larger buffer alive.
const BATCH_CHUNKS_MAX: usize = 32;
/// Maximum wait for a batch to fill, because a job may be reading the upload as it arrives.
const DELAY_MAX: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct UploadBatch {
    chunks: Vec<Bytes>,
    pub bytes: usize,
}

impl UploadBatch {
    /// Appends the next bytes of a fused stream. Appends nothing only at the end of the stream.
    pub(crate) async fn read(&mut self, body: &mut (impl Stream<Item = io::Result<Bytes>> + Unpin)) -> io::Result<()> {
        self.fill(body, 1).await?;
        timeout(DELAY_MAX, self.fill(body, BATCH_BYTES)).await.unwrap_or(Ok(()))
    }

    async fn fill(
        &mut self,
        body: &mut (impl Stream<Item = io::Result<Bytes>> + Unpin),
        bytes: usize,
    ) -> io::Result<()> {
        while self.bytes < bytes
            && self.chunks.len() < BATCH_CHUNKS_MAX
            && let Some(chunk) = body.next().await.transpose()?
        {
            self.bytes += chunk.len();
            self.chunks.extend((!chunk.is_empty()).then_some(chunk));
        }
        Ok(())
    }

    pub(crate) fn store(self, hasher: &mut blake3::Hasher, file: &mut impl Write) -> io::Result<()> {
        for chunk in &self.chunks {
            hasher.update(chunk);
        }
        let mut rest = &mut Vec::from_iter(self.chunks.iter().map(|chunk| IoSlice::new(chunk)))[..];
        let written = file.write_vectored(rest)?;
        IoSlice::advance_slices(&mut rest, written);
        rest.iter().try_for_each(|chunk| file.write_all(chunk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;

    #[tokio::test(start_paused = true)]
    async fn batch_ends_when_it_is_full_or_times_out() {
        let chunks = [0, BATCH_BYTES - 1].into_iter().chain([1; 1 + BATCH_CHUNKS_MAX]).chain([7]);
        let mut body = stream::iter(chunks.map(|len| Ok(Bytes::from(vec![0; len])))).chain(stream::pending());
        for len in [BATCH_BYTES, BATCH_CHUNKS_MAX, 7] {
            let mut batch = UploadBatch::default();
            batch.read(&mut body).await.unwrap();
            assert_eq!(batch.bytes, len);
        }
    }

    #[test]
    fn storing_a_batch_fails_on_a_short_write() {
        let batch = UploadBatch { chunks: vec!["ab".into(), "cd".into()], bytes: 4 };
        assert!(batch.store(&mut blake3::Hasher::new(), &mut &mut [0; 3][..]).is_err());
    }
}
