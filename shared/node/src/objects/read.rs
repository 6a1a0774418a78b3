//! Reads one version of an object through a block cache. The cache is needed because decoders read a few bytes at a
//! time, and many shards read the same file footer.

use super::{ObjectError, ObjectStores, ObjectUrl, read_options, wait};
use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use object_store::GetOptions;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use quipu_spec::dataset::{ByteRanges, PinnedObject};
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;

/// The size of a cached block. It is about the number of bytes that a store can send during the latency of one request.
const BLOCK_BYTES: u64 = 1024 * 1024;
/// The size of an object's first and last blocks. They are short, because often only the header or footer of an object
/// is read.
const EDGE_BYTES: u64 = 64 * 1024;
/// The maximum number of blocks per request, so that a request does not time out on a slow connection.
const REQUEST_BLOCKS_MAX: usize = 10;

/// The object and the offset of a block.
type BlockKey = (Arc<PinnedObject>, u64);
pub(super) type BlockCache = Cache<BlockKey, Bytes, BlockWeight>;

#[derive(Clone)]
pub(super) struct BlockWeight;

impl Weighter<BlockKey, Bytes> for BlockWeight {
    fn weight(&self, (object, _): &BlockKey, block: &Bytes) -> u64 {
        (size_of::<(PinnedObject, Bytes)>() + object.url.len() + object.etag.len() + block.len()) as u64
    }
}

/// Returns the block that contains `offset` in an object of `bytes` bytes.
fn block_around(offset: u64, bytes: u64) -> Range<u64> {
    let tail = if bytes > 2 * EDGE_BYTES { bytes - EDGE_BYTES } else { 0 };
    let start = offset / BLOCK_BYTES * BLOCK_BYTES;
    match offset {
        _ if offset >= tail => tail..bytes,
        ..EDGE_BYTES => 0..EDGE_BYTES,
        _ => start.max(EDGE_BYTES)..start.saturating_add(BLOCK_BYTES).min(tail),
    }
}

impl ObjectStores {
    /// Opens an object for random access. The caller must have checked that reading the object is allowed.
    pub fn open(self: &Arc<Self>, object: &PinnedObject) -> Arc<dyn ByteRanges> {
        Arc::new(OpenObject { stores: Arc::clone(self), object: Arc::new(object.clone()), failure: Mutex::default() })
    }

    /// Fails unless the store has this version of an object. Reads one byte, bypassing the cache.
    pub(crate) fn check_version(self: &Arc<Self>, object: &PinnedObject) -> Result<(), ObjectError> {
        if object.bytes == 0 {
            return self.head(&object.url).map(drop);
        }
        let open = OpenObject { stores: Arc::clone(self), object: Arc::new(object.clone()), failure: Mutex::default() };
        open.fetch(0..1).map(drop)
    }

    /// Returns a reader that streams the whole object.
    pub fn download(&self, url: &str) -> Result<impl Read + use<>, ObjectError> {
        let options = read_options(&ObjectUrl::parse(url)?);
        let stream =
            self.ask(url, |store, key| async move { Ok(store.get_opts(&key, options).await?.into_stream()) })?;
        Ok(Download { url: url.to_owned(), stream: Some(stream), chunk: Bytes::new() })
    }

    fn cache(&self) -> &BlockCache {
        // Underestimate the number of items, so that the cache splits itself into few internal shards, each large
        // enough for many blocks.
        let blocks = (self.cache_bytes / BLOCK_BYTES).clamp(1, 1024) as usize;
        self.cache.get_or_init(|| Cache::with_weighter(blocks, self.cache_bytes, BlockWeight))
    }
}

#[derive(Debug)]
struct OpenObject {
    stores: Arc<ObjectStores>,
    object: Arc<PinnedObject>,
    failure: Mutex<Option<ObjectError>>,
}

impl OpenObject {
    fn fetch(&self, range: Range<u64>) -> Result<Vec<u8>, ObjectError> {
        let object = Arc::clone(&self.object);
        let options = read_options(&ObjectUrl::parse(&object.url)?);
        let fetched = self.stores.ask(&self.object.url, |store, key| async move {
            let len = (range.end - range.start) as usize;
            let if_match = Some(object.etag.clone());
            let answer = store.get_opts(&key, GetOptions { if_match, range: Some(range.into()), ..options });
            let answer = answer.await?;
            // Compare the ETag here too, because some stores ignore `If-Match`. Ignore quotes, because some stores omit
            // them from the ETags in listings.
            let etag = answer.meta.e_tag.as_deref().unwrap_or_default().trim_matches('"');
            if etag != object.etag.trim_matches('"') || answer.meta.size != object.bytes {
                return Err(ObjectError::Changed);
            }
            let (mut stream, mut bytes) = (answer.into_stream(), Vec::with_capacity(len));
            while bytes.len() <= len {
                let Some(chunk) = stream.next().await else { break };
                bytes.extend_from_slice(&chunk?);
            }
            let wrong = || ObjectError::Unavailable("it sent a different byte range than was requested".into());
            (bytes.len() == len).then_some(bytes).ok_or_else(wrong)
        });
        fetched.inspect_err(|error| *self.failure.lock() = Some(error.clone()))
    }

    /// Returns the offset and the bytes of the block that contains `wanted.start`. On a cache miss, the following
    /// uncached blocks within `wanted` are fetched in the same request, and included in the returned bytes.
    fn blocks(&self, wanted: Range<u64>) -> Result<(u64, Bytes), ObjectError> {
        let (cache, bytes) = (self.stores.cache(), self.object.bytes);
        let key = |block: &Range<u64>| (Arc::clone(&self.object), block.start);
        let first = block_around(wanted.start, bytes);
        if let Some(kept) = cache.get(&key(&first)) {
            return Ok((first.start, kept));
        }
        let next = |last: &Range<u64>| {
            Some(block_around(last.end, bytes)).filter(|next| last.end < wanted.end && !cache.contains_key(&key(next)))
        };
        let start = first.start;
        let blocks: Vec<_> = std::iter::successors(Some(first), next).take(REQUEST_BLOCKS_MAX).collect();
        let fetched = self.fetch(start..blocks.last().map_or(start, |last| last.end))?;
        for block in &blocks {
            // Copy the block, because a slice would keep the whole response in memory.
            let own = &fetched[(block.start - start) as usize..(block.end - start) as usize];
            cache.insert(key(block), Bytes::copy_from_slice(own));
        }
        Ok((start, fetched.into()))
    }

    fn last_failure(&self) -> Option<ObjectError> {
        self.failure.lock().clone()
    }
}

impl ByteRanges for OpenObject {
    fn bytes(&self) -> u64 {
        self.object.bytes
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let end = offset.checked_add(len as u64).filter(|end| *end <= self.bytes());
        let end = end.ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut out = Vec::with_capacity(len);
        while out.len() < len {
            let at = offset + out.len() as u64;
            let (start, blocks) = self.blocks(at..end)?;
            out.extend_from_slice(&blocks[(at - start) as usize..blocks.len().min((end - start) as usize)]);
        }
        Ok(out)
    }

    fn has_changed(&self) -> bool {
        matches!(self.last_failure(), Some(ObjectError::Changed | ObjectError::NotFound))
    }

    fn failure(&self) -> Option<io::Error> {
        self.last_failure().map(io::Error::from)
    }
}

struct Download {
    url: String,
    /// The remaining chunks of the response body; `None` once the download has ended.
    stream: Option<BoxStream<'static, object_store::Result<Bytes>>>,
    chunk: Bytes,
}

impl Read for Download {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(stream) = self.stream.take() else { return Ok(0) };
            if let (Some(chunk), rest) = wait(&self.url, async { Ok(StreamExt::into_future(stream).await) })? {
                (self.chunk, self.stream) = (chunk.map_err(ObjectError::from)?, Some(rest));
            }
        }
        (&mut self.chunk).reader().read(out)
    }
}
