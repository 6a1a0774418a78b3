//! Streams a backup of a running master.

use super::MasterService;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use quipu_api::service::{Code, ServiceError, no_backup};
use quipu_master_jobs::errors::store_error;
use quipu_master_jobs::opening::ResultStorage;
use quipu_master_store::backup::LiveBackup;
use quipu_master_store::blobs::CHUNK_BYTES;
use quipu_net::tasks;
use std::io::{self, BufWriter, Write};
use tokio::sync::{Semaphore, mpsc};

/// The maximum number of chunks buffered for the client.
const CHUNKS_MAX: usize = 4;
/// Limits concurrent backups. Each backup takes a thread, and pins the disk space of jobs that are forgotten meanwhile.
static BACKUPS: Semaphore = Semaphore::const_new(2);

struct ChunkSender(mpsc::Sender<Result<Bytes, ServiceError>>);

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes))).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MasterService {
    pub(super) async fn stream_backup(&self) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        let ResultStorage::Disk { dir, .. } = &self.opener.results else { return Err(no_backup()) };
        let data_dir = dir.parent().ok_or_else(no_backup)?.to_owned();
        let busy = |_| ServiceError::new(Code::TooManyRequests, "two backups are already in progress").retry_after(5);
        let turn = BACKUPS.try_acquire().map_err(busy)?;
        let begin = move |service: &Self| LiveBackup::begin(service.store(), &data_dir).map_err(store_error);
        let backup = self.on_blocking_thread(begin).await?;
        if let Some(members) = &self.masters {
            members.fetch_missing().await?;
        }
        let (chunks, mut written) = mpsc::channel(CHUNKS_MAX);
        tasks::spawn_blocking(move || {
            let _turn = turn;
            if let Err(error) = backup.write(BufWriter::with_capacity(CHUNK_BYTES, ChunkSender(chunks.clone()))) {
                // The send fails only if the client has disconnected.
                let _ = chunks.blocking_send(Err(ServiceError::new(Code::Store, format!("write the backup: {error}"))));
            }
        });
        Ok(stream::poll_fn(move |context| written.poll_recv(context)).boxed())
    }
}
