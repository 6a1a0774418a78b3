//! Writes objects, with single requests, multipart uploads and conditional writes.

use super::reason::deletion_error;
use super::{Client, ObjectError, ObjectStores, ObjectUrl, PendingResponse, wait};
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutMode, PutPayload, UpdateVersion};
use std::collections::{HashSet, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const SMALL_PART_BYTES: u64 = 8 * 1024 * 1024;
const LARGE_PART_BYTES: u64 = 80 * 1024 * 1024;
/// The number of parts at the start of a multipart upload that are small, to save memory. Stores accept 10,000 parts
/// per upload, so the later parts are larger, which raises the maximum object size to 429 GiB.
const SMALL_PARTS: u64 = 5000;
/// The maximum size of an in-memory object that is uploaded in a single request. It is limited because a retry sends
/// the whole object again.
const WHOLE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Returns the size of part `number` of a multipart upload. Parts are numbered from 0.
fn part_bytes(number: u64, needs_equal_parts: bool) -> u64 {
    if needs_equal_parts || number >= SMALL_PARTS { LARGE_PART_BYTES } else { SMALL_PART_BYTES }
}

/// The ETag and version id by which a store distinguishes the versions of an object.
#[derive(Clone, Debug)]
pub struct ObjectVersion(UpdateVersion);

/// An upload that is invisible until [`Self::finish`]. Dropping it aborts the upload and discards its parts.
pub struct StagedObject {
    stores: Arc<ObjectStores>,
    url: String,
    parts: Option<Box<dyn MultipartUpload>>,
    /// The whole content, if the object is too small for a multipart upload.
    whole: Vec<u8>,
}

/// Reads the concatenation of its segments.
struct SegmentReader(VecDeque<Bytes>);

impl Read for SegmentReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.0.front().is_some_and(Bytes::is_empty) {
            self.0.pop_front();
        }
        self.0.front_mut().map_or(Ok(0), |segment| segment.reader().read(buffer))
    }
}

impl ObjectStores {
    /// Uploads all of `source` without publishing it, with one part in memory at a time.
    pub fn stage(self: &Arc<Self>, url: &str, mut source: impl Read) -> io::Result<StagedObject> {
        let mut staged = StagedObject { stores: Arc::clone(self), url: url.to_owned(), parts: None, whole: Vec::new() };
        let needs_equal_parts = self.client(&ObjectUrl::parse(url)?)?.needs_equal_parts;
        for number in 0_u64.. {
            let part_bytes = part_bytes(number, needs_equal_parts);
            let len = source.by_ref().take(part_bytes).read_to_end(&mut staged.whole)? as u64;
            let parts = match &mut staged.parts {
                None if len < part_bytes => break,
                Some(_) if len == 0 => break,
                Some(parts) => parts,
                none => none.insert(self.ask(url, |store, key| async move { Ok(store.put_multipart(&key).await?) })?),
            };
            let sent = parts.put_part(std::mem::take(&mut staged.whole).into());
            wait(url, async { Ok(sent.await?) })?;
        }
        Ok(staged)
    }

    /// Writes an object from memory. Up to `WHOLE_BYTES_MAX` it is sent in one request, which leaves no orphaned
    /// multipart upload if this process dies.
    pub fn put(self: &Arc<Self>, url: &str, bytes: &[u8]) -> io::Result<()> {
        Ok(self.start_put_copy(url, bytes)?.map_or(Ok(()), PendingResponse::wait)?)
    }

    /// Starts [`Self::put`]. Returns `None` if the object is already written.
    pub(super) fn start_put_copy(
        self: &Arc<Self>,
        url: &str,
        bytes: &[u8],
    ) -> Result<Option<PendingResponse<()>>, ObjectError> {
        if bytes.len() > WHOLE_BYTES_MAX {
            return self.put_in_parts(url, bytes).map(|()| None);
        }
        self.start_put(url, vec![Bytes::copy_from_slice(bytes)])
    }

    fn put_in_parts(self: &Arc<Self>, url: &str, source: impl Read) -> Result<(), ObjectError> {
        let cause =
            |error: io::Error| error.downcast().unwrap_or_else(|other| ObjectError::Unavailable(other.to_string()));
        self.stage(url, source).map_err(cause)?.finish()
    }

    /// Like [`Self::start_put_copy`], for an object that consists of `segments`. A single request does not copy them.
    pub(super) fn start_put(
        self: &Arc<Self>,
        url: &str,
        segments: Vec<Bytes>,
    ) -> Result<Option<PendingResponse<()>>, ObjectError> {
        let len = segments.iter().map(Bytes::len).sum();
        if len > WHOLE_BYTES_MAX {
            return self.put_in_parts(url, SegmentReader(segments.into())).map(|()| None);
        }
        let parsed = ObjectUrl::parse(url)?;
        let Client { store, unsigned, .. } = self.client(&parsed)?;
        let unsigned = unsigned.filter(|unsigned| unsigned.takes(len));
        let is_first_unsigned = unsigned.as_ref().is_some_and(|unsigned| unsigned.is_untried());
        let (payload, len) = (PutPayload::from_iter(segments), len as u64);
        let uploading_bytes = Arc::clone(&self.uploading_bytes);
        uploading_bytes.fetch_add(len, Ordering::Relaxed);
        let response = PendingResponse::new(url, async move {
            let signed = async { Ok(store.put(&parsed.key, payload.clone()).await.map(drop)?) };
            let written = match unsigned {
                Some(unsigned) => unsigned.put(&parsed.key, payload.clone(), signed).await,
                None => signed.await,
            };
            uploading_bytes.fetch_sub(len, Ordering::Relaxed);
            written
        })?;
        // Learn whether the store accepts unsigned bodies before more of them are sent.
        if is_first_unsigned { response.wait().map(|()| None) } else { Ok(Some(response)) }
    }

    /// Downloads a small object, and returns it with its version.
    pub fn get(&self, url: &str, bytes_max: u64) -> Result<(Vec<u8>, ObjectVersion), ObjectError> {
        self.ask(url, |store, key| async move {
            let answer = store.get(&key).await?;
            if answer.meta.size > bytes_max {
                return Err(ObjectError::Unavailable(format!("the object has more than {bytes_max} bytes")));
            }
            let version = UpdateVersion { e_tag: answer.meta.e_tag.clone(), version: answer.meta.version.clone() };
            Ok((answer.bytes().await?.into(), ObjectVersion(version)))
        })
    }

    /// Writes an object only if its current version is `version`. If `version` is `None`, writes the object only if it
    /// does not exist. Otherwise fails with [`ObjectError::Changed`].
    pub fn put_if(&self, url: &str, bytes: Vec<u8>, version: Option<ObjectVersion>) -> Result<(), ObjectError> {
        let mode = version.map_or(PutMode::Create, |ObjectVersion(version)| PutMode::Update(version));
        self.ask(url, |store, key| async move { Ok(store.put_opts(&key, bytes.into(), mode.into()).await.map(drop)?) })
    }

    /// Deletes an object. A missing object is not an error, because only some stores report it.
    pub fn delete(&self, url: &str) -> Result<(), ObjectError> {
        self.ask(url, |store, key| async move {
            store.delete(&key).await.err().and_then(deletion_error).map_or(Ok(()), Err)
        })
    }

    /// Deletes objects of one bucket, with batch requests if the store supports them. Returns the index in `urls` and
    /// the error of each object that may not have been deleted.
    pub fn delete_all(&self, urls: &[String]) -> Vec<(usize, ObjectError)> {
        let Some(first) = urls.first() else { return Vec::new() };
        let keys: Vec<_> = urls.iter().map(|url| ObjectUrl::parse(url).map(|url| url.key)).collect();
        let valid: Vec<_> = keys.iter().flatten().cloned().collect();
        let answer = self.ask(first, |store, _| async move {
            let (mut gone, mut failure) = (HashSet::new(), None);
            let mut results = store.delete_stream(stream::iter(valid).map(Ok).boxed());
            while let Some(result) = results.next().await {
                match result {
                    Ok(key) => drop(gone.insert(key)),
                    Err(error) => failure = failure.or(deletion_error(error)),
                }
            }
            Ok((gone, failure))
        });
        let (gone, failure) = answer.unwrap_or_else(|error| (HashSet::new(), Some(error)));
        let error_of = |key: Result<Path, ObjectError>| match key {
            Ok(key) if gone.contains(&key) => None,
            Ok(_) => failure.clone(),
            Err(error) => Some(error),
        };
        keys.into_iter().enumerate().filter_map(|(index, key)| Some((index, error_of(key)?))).collect()
    }

    /// Copies an object within its bucket with a server-side copy. The caller must check the size of the copy, because
    /// some stores answer before the copy is complete, or mistake the request for the upload of an empty object.
    pub fn copy(&self, from: &str, to: &str) -> Result<(), ObjectError> {
        let target = ObjectUrl::parse(to)?.key;
        self.ask(from, |store, key| async move { Ok(store.copy(&key, &target).await?) })
    }

    /// Copies an object of `bytes` bytes by downloading and uploading it.
    pub fn copy_through_memory(&self, from: &str, to: &str, bytes: u64) -> Result<(), ObjectError> {
        let (content, _) = self.get(from, bytes)?;
        self.ask(to, |store, key| async move { Ok(store.put(&key, content.into()).await.map(drop)?) })
    }

    /// Tests whether the store enforces the conditions of [`Self::put_if`], by writing a temporary object at the unused
    /// `url`. A bucket that has passed the test is tested again after a minute, because its gateway may be replaced.
    pub fn keeps_conditions(&self, url: &str) -> Result<bool, ObjectError> {
        let tested_at = self.client(&ObjectUrl::parse(url)?)?.conditions_tested_at;
        if tested_at.lock().is_some_and(|at| at.elapsed() < Duration::from_mins(1)) {
            return Ok(true);
        }
        let kept = match self.is_accepted(url, 0, None) {
            // Skip deleting the test object: nothing was written, and the deletion would run into the same timeout.
            Err(error @ ObjectError::Unavailable(_)) => return Err(error),
            Ok(true) => self.try_replacing(url),
            refused => refused,
        };
        // Ignore a failed deletion, so that a user without delete permission can still append to a dataset.
        let _ = self.delete(url);
        match kept {
            Err(ObjectError::NoConditions) => Ok(false),
            kept => kept.inspect(|kept| *tested_at.lock() = kept.then(Instant::now)),
        }
    }

    /// Returns whether a conditional write of one byte succeeds.
    fn is_accepted(&self, url: &str, byte: u8, version: Option<ObjectVersion>) -> Result<bool, ObjectError> {
        match self.put_if(url, vec![byte], version) {
            // If the response to a successful write is lost, its retry fails with a conflict. Read the object to see
            // whether the write succeeded.
            Err(ObjectError::Changed) => match self.get(url, 1) {
                Err(ObjectError::NotFound) => Ok(false),
                read => Ok(read?.0 == [byte]),
            },
            written => written.map(|()| true),
        }
    }

    /// Returns whether the store replaces an existing object only when the write's precondition holds.
    fn try_replacing(&self, url: &str) -> Result<bool, ObjectError> {
        let (_, first) = self.get(url, 1)?;
        let is_accepted = |byte, version| self.is_accepted(url, byte, version);
        Ok(is_accepted(1, Some(first.clone()))? && !is_accepted(2, None)? && !is_accepted(3, Some(first))?)
    }
}

impl StagedObject {
    /// Publishes the object, replacing any existing one.
    pub fn finish(mut self) -> Result<(), ObjectError> {
        let (parts, whole) = (self.parts.take(), std::mem::take(&mut self.whole));
        self.stores.ask(&self.url, |store, key| async move {
            let Some(mut parts) = parts else { return Ok(store.put(&key, whole.into()).await.map(drop)?) };
            let completed = parts.complete().await;
            if completed.is_err() {
                // The abort has no effect if only the response was lost.
                let _ = parts.abort().await;
            }
            Ok(completed.map(drop)?)
        })
    }
}

impl Drop for StagedObject {
    fn drop(&mut self) {
        if let Some(mut parts) = self.parts.take() {
            // Ignore a failed abort: the caller reports the error that ended the upload.
            let _ = wait(&self.url, async move { Ok(parts.abort().await?) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_parts_have_equal_size_if_the_store_requires_it() {
        assert!((0..10_000).all(|number| part_bytes(number, true) == part_bytes(0, true)));
    }

    #[test]
    fn segments_are_read_in_order_past_empty_ones() {
        let segments = [0, 3, 0, 0, 20_000, 1, 0].map(|len| Bytes::from_iter((0..len).map(|at: u32| at as u8)));
        let mut read = Vec::new();
        SegmentReader(segments.clone().into()).read_to_end(&mut read).unwrap();
        assert_eq!(read, segments.concat());
    }

    #[test]
    fn ten_thousand_upload_parts_hold_429_gib() {
        assert_eq!((0..10_000).map(|number| part_bytes(number, false)).sum::<u64>() >> 30, 429);
    }
}
