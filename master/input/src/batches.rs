//! Joins the small chunks of a request body, so that an upload is hashed and written in large steps.

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt};
use std::io;
use std::time::Duration;
use tokio::time::timeout;

const BATCH_BYTES: usize = 512 << 10;
/// How long bytes wait for more. A job may be reading the upload as it arrives.
const DELAY_MAX: Duration = Duration::from_millis(20);

/// Replaces `batch` with the next bytes of a fused stream. It is empty only at the end.
pub(crate) async fn read_batch(
    chunks: &mut (impl Stream<Item = io::Result<Bytes>> + Unpin),
    batch: &mut Vec<u8>,
) -> io::Result<()> {
    batch.clear();
    fill(chunks, batch, 1).await?;
    timeout(DELAY_MAX, fill(chunks, batch, BATCH_BYTES)).await.unwrap_or(Ok(()))
}

async fn fill(
    chunks: &mut (impl Stream<Item = io::Result<Bytes>> + Unpin),
    batch: &mut Vec<u8>,
    len: usize,
) -> io::Result<()> {
    while batch.len() < len
        && let Some(chunk) = chunks.next().await
    {
        batch.extend_from_slice(&chunk?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;

    #[tokio::test(start_paused = true)]
    async fn batches_end_when_full_or_late() {
        let chunks = [0, BATCH_BYTES - 1, 1, 7].map(|len| Ok(Bytes::from(vec![0; len])));
        let (mut chunks, mut batch) = (stream::iter(chunks).chain(stream::pending()), Vec::new());
        for len in [BATCH_BYTES, 7] {
            read_batch(&mut chunks, &mut batch).await.unwrap();
            assert_eq!(batch.len(), len);
        }
    }
}
