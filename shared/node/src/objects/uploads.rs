//! Uploads objects in the background, so that a writer computes its next file while the store receives earlier ones.

use super::{ObjectError, ObjectStores, PendingResponse};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The maximum number of concurrent uploads of one writer.
const UPLOADS_MAX: usize = 8;

/// An object that could not be written.
#[derive(Debug)]
pub struct FailedUpload {
    /// The URL of the object.
    pub url: String,
    /// The error of the request.
    pub error: ObjectError,
}

/// The unfinished uploads of one writer. Dropping it waits for them, so that a later listing finds every object.
pub struct UploadQueue {
    stores: Arc<ObjectStores>,
    bytes_max: u64,
    pending: VecDeque<PendingResponse<()>>,
}

impl UploadQueue {
    /// Creates a queue whose writer waits while the uploads of all writers to `stores` hold more than `bytes_max`.
    pub fn new(stores: &Arc<ObjectStores>, bytes_max: u64) -> Self {
        Self { stores: Arc::clone(stores), bytes_max, pending: VecDeque::new() }
    }

    /// Starts to upload the concatenation of `segments`. The object exists after [`Self::finish`].
    ///
    /// # Errors
    /// If this upload or an earlier one has failed.
    pub fn push(&mut self, url: &str, segments: Vec<Bytes>) -> Result<(), FailedUpload> {
        self.enqueue(url, self.stores.start_put(url, segments))
    }

    /// Like [`Self::push`], but copies `bytes` if the upload outlasts the call.
    pub fn push_copy(&mut self, url: &str, bytes: &[u8]) -> Result<(), FailedUpload> {
        self.enqueue(url, self.stores.start_put_copy(url, bytes))
    }

    fn enqueue(
        &mut self,
        url: &str,
        started: Result<Option<PendingResponse<()>>, ObjectError>,
    ) -> Result<(), FailedUpload> {
        self.pending.extend(started.map_err(|error| FailedUpload { url: url.to_owned(), error })?);
        self.wait_while(|queue| {
            queue.pending.len() >= UPLOADS_MAX || queue.stores.uploading_bytes.load(Ordering::Relaxed) > queue.bytes_max
        })
    }

    /// Waits until all objects exist.
    ///
    /// # Errors
    /// The error of the earliest upload that has failed.
    pub fn finish(&mut self) -> Result<(), FailedUpload> {
        self.wait_while(|_| true)
    }

    /// Waits until all uploads have ended, and ignores their errors.
    pub fn drain(&mut self) {
        while self.finish().is_err() {}
    }

    fn wait_while(&mut self, is_full: impl Fn(&Self) -> bool) -> Result<(), FailedUpload> {
        while is_full(self)
            && let Some(oldest) = self.pending.pop_front()
        {
            let url = oldest.url.clone();
            oldest.wait().map_err(|error| FailedUpload { url, error })?;
        }
        Ok(())
    }
}

impl Drop for UploadQueue {
    fn drop(&mut self) {
        self.drain();
    }
}
