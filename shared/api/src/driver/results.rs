//! Reads the whole output of a job into memory.

use crate::service::{DataService, ServiceError};
use futures_util::TryStreamExt;
use quipu_spec::ids::JobId;

/// Returns the output of `job` once it has ended.
///
/// `reserve` is called with the size of each chunk, in bytes, before the chunk is buffered. Its error stops the read.
pub async fn collect_results<E: From<ServiceError>>(
    service: &dyn DataService,
    job: JobId,
    mut reserve: impl FnMut(u64) -> Result<(), E>,
) -> Result<Vec<u8>, E> {
    let mut chunks = service.results(job).await?;
    let mut output = Vec::new();
    while let Some(chunk) = chunks.try_next().await? {
        reserve(chunk.len() as u64)?;
        output.extend_from_slice(&chunk);
    }
    Ok(output)
}
