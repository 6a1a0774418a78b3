//! Describes what a store holds, and discards a store that holds nothing.

use crate::reads::Reads;
use crate::{Layout, Store, StoreError};
use quipu_spec::calendar::timestamp_text;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

impl Store {
    /// Returns whether the store has ever had a job, schedule or token, or has a function.
    pub fn is_used(&self) -> Result<bool, StoreError> {
        let has_issued_ids = self.meta()?.is_some_and(|meta| meta.last_job + meta.last_schedule + meta.last_token > 0);
        Ok(has_issued_ids || !self.functions()?.is_empty())
    }

    /// Describes the store's contents for an operator who must choose between stores.
    pub fn contents(&self) -> Result<String, StoreError> {
        let mut jobs = 0_u64;
        self.jobs(&mut |_, _| {
            jobs += 1;
            true
        })?;
        let (schedules, tokens, functions) = (self.schedules()?.len(), self.tokens()?.len(), self.functions()?.len());
        let written = time_text(self.meta()?.map_or(0, |meta| meta.last_ms));
        Ok(format!(
            "jobs: {jobs}, schedules: {schedules}, tokens: {tokens}, functions: {functions}, last write: {written}"
        ))
    }
}

/// Formats the time of a store's last command. Returns "unknown" for 0, which is the value in stores written by release
/// 7276611.
pub fn time_text(unix_ms: u64) -> String {
    match i64::try_from(unix_ms / 1_000) {
        Ok(seconds @ 1..) => timestamp_text(seconds.saturating_mul(1_000_000)),
        _ => "unknown".into(),
    }
}

/// The entries of a data directory before a master opened it.
pub struct DirectoryBefore {
    layout: Layout,
    /// The directory's entries; `None` if the directory did not exist.
    entries: Option<BTreeSet<PathBuf>>,
}

fn entries_of(directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}

impl DirectoryBefore {
    pub fn read(data_dir: &Path) -> Self {
        Self { layout: Layout::new(data_dir), entries: entries_of(data_dir).ok() }
    }

    /// Removes a store that was never used, and everything else that its master created. The store must take no more
    /// commands. Returns false, and changes nothing, if it was used or has an upload.
    pub fn discard_unused(&self, store: &Store) -> Result<bool, StoreError> {
        let Layout { data_dir } = &self.layout;
        let failed = |error| StoreError::io("remove an unused store", data_dir, error);
        let is_upload = |path: &PathBuf| name_of(path).is_some_and(crate::upload_names::is_upload_name);
        if store.is_used()? || entries_of(&self.layout.uploads()).map_err(failed)?.iter().any(is_upload) {
            return Ok(false);
        }
        for path in entries_of(data_dir).map_err(failed)? {
            let is_new = self.entries.as_ref().is_none_or(|entries| !entries.contains(&path));
            let is_own =
                name_of(&path).is_some_and(|name| Layout::has(name) && !name.starts_with(crate::FURTHER_MASTER));
            if path == self.layout.store() || is_new && is_own {
                if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }.map_err(failed)?;
            }
        }
        if self.entries.is_none() {
            // Ignore the error if the data directory is not empty, because another program has put a file there.
            let _ = fs::remove_dir(data_dir);
        }
        Ok(true)
    }
}

fn name_of(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}
