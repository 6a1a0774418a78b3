//! Lists the objects below a prefix.

use super::{ObjectError, ObjectStores, ObjectUrl, pinned, wait, xml};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use parking_lot::Mutex;
use quipu_spec::dataset::PinnedObject;
use std::sync::Arc;

/// The XML element names for the entries of a listing, as (entry, key, size). The first two tuples are for S3 and
/// Google, and the last two for Azure.
const ENTRIES: [(&str, &str, &str); 4] = [
    ("Contents", "Key", "Size"),
    ("CommonPrefixes", "Prefix", "Size"),
    ("Blob", "Name", "Content-Length"),
    ("BlobPrefix", "Name", "Content-Length"),
];
/// The maximum number of matching directories that are listed one by one. If more directories match, a single recursive
/// listing is used, because it takes fewer requests.
const DIRS_MAX: usize = 16;

/// An entry of a listing.
#[derive(Clone, Debug)]
pub struct ListedObject {
    pub object: PinnedObject,
    /// The modification time, in Unix milliseconds.
    pub modified_ms: i64,
}

/// Hints that narrow a listing to the part of a prefix that can contain wanted objects.
#[derive(Clone, Debug, Default)]
pub struct ListScope {
    /// The text that follows the prefix in every wanted key.
    pub stem: String,
    /// Whether the listing may skip a subdirectory whose own URL is not wanted, because it then contains no wanted
    /// objects.
    pub is_shallow: bool,
}

/// A request extension that collects the invalid keys in a page of a listing. They must be removed from the page,
/// because `object_store` would otherwise reject the whole page.
#[derive(Clone, Debug, Default)]
pub(super) struct UnreadableKeys(Arc<Mutex<Vec<String>>>);

impl UnreadableKeys {
    /// Returns the XML `page` without the entries whose keys `object_store` cannot parse, and records those keys. Keys
    /// of empty objects are not recorded, because empty objects are directory markers.
    pub(super) fn take_from(&self, page: &str) -> String {
        let mut keys = self.0.lock();
        let mut page = page.to_owned();
        for (entry, key, size) in ENTRIES {
            page = xml::retain(&page, entry, &mut |entry| {
                let Some(key) = xml::text_of(entry, key) else { return true };
                let is_readable = !key.starts_with('/') && Path::parse(&key).is_ok();
                if !is_readable && xml::text_of(entry, size).as_deref() != Some("0") {
                    keys.push(key);
                }
                is_readable
            });
        }
        page
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

struct Listing {
    store: Arc<dyn PaginatedListStore>,
    /// The scheme and the bucket, exactly as the caller wrote them in the URL.
    root: String,
    count_max: usize,
    is_wanted: Box<dyn Fn(&str) -> bool + Send>,
    found: Vec<ListedObject>,
}

impl Listing {
    /// Lists the keys that begin with `prefix`, and adds the wanted objects to `found`. If `is_shallow`, returns the
    /// wanted subdirectories without entering them, and stops once there are more than [`DIRS_MAX`] of them.
    async fn add(&mut self, prefix: &str, is_shallow: bool) -> Result<Vec<String>, ObjectError> {
        let unreadable = UnreadableKeys::default();
        let mut options = PaginatedListOptions { delimiter: is_shallow.then(|| "/".into()), ..Default::default() };
        options.extensions.insert(unreadable.clone());
        let mut dirs = Vec::new();
        while self.found.len() < self.count_max && dirs.len() <= DIRS_MAX {
            let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
            let page = self.store.list_paginated(prefix, options.clone()).await?;
            let wanted_url = |key: &str| Some(format!("{}/{key}", self.root)).filter(|url| (self.is_wanted)(url));
            if let Some(key) = unreadable.take().into_iter().find(|key| wanted_url(key).is_some()) {
                return Err(ObjectError::UnreadableKey(key));
            }
            let prefixes = page.result.common_prefixes.iter().filter(|dir| wanted_url(dir.as_ref()).is_some());
            dirs.extend(prefixes.map(|dir| format!("{dir}/")));
            for meta in page.result.objects {
                if let Some(url) = wanted_url(meta.location.as_ref()) {
                    let modified_ms = meta.last_modified.timestamp_millis();
                    self.found.push(ListedObject { object: pinned(url, meta), modified_ms });
                }
            }
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                break;
            }
        }
        self.found.truncate(self.count_max);
        Ok(dirs)
    }
}

impl ObjectStores {
    /// Like [`Self::list_within`], with the default scope. Kept for backward compatibility.
    #[doc(hidden)]
    pub fn list(
        &self,
        prefix: &str,
        count_max: usize,
        is_wanted: impl Fn(&str) -> bool + Send + 'static,
    ) -> Result<Vec<ListedObject>, ObjectError> {
        self.list_within(prefix, &ListScope::default(), count_max, Box::new(is_wanted))
    }

    /// Lists the objects below `prefix`, and returns up to `count_max` of those whose URL satisfies `is_wanted`, in any
    /// order. Only the keys within `scope` are requested from the store.
    pub fn list_within(
        &self,
        prefix: &str,
        scope: &ListScope,
        count_max: usize,
        is_wanted: Box<dyn Fn(&str) -> bool + Send>,
    ) -> Result<Vec<ListedObject>, ObjectError> {
        let url = ObjectUrl::parse(prefix)?;
        let store =
            self.client(&url)?.lister.ok_or(ObjectError::BadUrl("is of a web server, which has no listings"))?;
        let root = prefix.split('/').take(3).collect::<Vec<_>>().join("/");
        let mut listing = Listing { store, root, count_max, is_wanted, found: Vec::new() };
        let separator = if url.key.as_ref().is_empty() { "" } else { "/" };
        // Drop the stem's last character, because the Azure client omits a key that is equal to the listing's prefix.
        let mut stem = scope.stem.clone();
        stem.pop();
        let start = format!("{}{separator}{stem}", url.key);
        let is_shallow = scope.is_shallow;
        wait(prefix, async move {
            let mut dirs = listing.add(&start, is_shallow).await?;
            if dirs.len() > DIRS_MAX {
                listing.found.clear();
                dirs = vec![start];
            }
            for dir in dirs {
                listing.add(&dir, false).await?;
            }
            Ok(listing.found)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_object_keys_are_removed_from_a_listing_page() {
        let blob = |name: &str, bytes: u8| {
            format!("<Blob><Name>{name}</Name><Properties><Content-Length>{bytes}</Content-Length></Properties></Blob>")
        };
        let page = [blob("a//b", 1), blob("a&amp;b", 1), blob("a&#x1;", 1), blob("/a", 1), blob("a//", 0)].concat();
        let unreadable = UnreadableKeys::default();
        let kept = unreadable.take_from(&format!("<Blobs>{page}</Blobs>"));
        assert_eq!(kept, format!("<Blobs>{}</Blobs>", blob("a&amp;b", 1)));
        assert_eq!(unreadable.take(), ["a//b", "a\u{1}", "/a"]);
    }
}
