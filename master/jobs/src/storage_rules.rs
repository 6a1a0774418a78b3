//! Decides which directories and URLs the jobs of a namespace may read and write, and validates their sinks.

use super::admission::{Admission, NAME_BYTES_MAX};
use quipu_api::service::{Code, NamespaceStorage, ServiceError};
use quipu_calc::table::columnar::Codec;
use quipu_master_input::table_index::shared_file_error;
use quipu_node::files::SharedDirs;
use quipu_node::objects::{SharedUrls, is_url};
use quipu_plan::TableAccess;
use quipu_spec::access::Namespace;
use quipu_spec::dataset::{CommitMode, Dataset, DatasetSink, FILE_ROWS, PartLocation};
use quipu_spec::job::{JobKind, JobSpec, RowFormat};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of columns by which a dataset is partitioned.
const PARTITION_COLUMNS_MAX: usize = 16;

impl Admission {
    /// Returns the shared directories and URLs that the jobs of a namespace may read.
    pub fn table_access(&self, namespace: &Namespace) -> TableAccess {
        let (dirs, urls) = (self.dirs_of(namespace), self.urls_of(namespace));
        TableAccess { dirs, urls, stores: Arc::clone(&self.stores), limits: self.limits.clone() }
    }

    /// Refuses a dataset with parts at paths or URLs that the namespace may not read.
    pub(crate) fn check_parts(&self, namespace: &Namespace, dataset: &Dataset) -> Result<(), ServiceError> {
        let urls = self.urls_of(namespace);
        dataset.parts.iter().try_for_each(|part| match &part.place {
            PartLocation::Shared { path, .. } => self.dir_of(namespace, path).map(drop),
            PartLocation::Object(object) => urls
                .check(&object.url, "cluster.shared_urls")
                .map_err(|error| ServiceError::new(Code::UrlNotAllowed, error.to_string())),
            PartLocation::Uploaded { .. } => Ok(()),
        })
    }

    /// Refuses a sink that the namespace may not write to, or whose options are invalid for the job.
    pub(crate) fn check_sink(&self, spec: &JobSpec, sink: &DatasetSink) -> Result<(), ServiceError> {
        self.check_output(&spec.queue.namespace, &sink.folder)?;
        let has_rows = !matches!(spec.kind, JobKind::Eval { .. });
        let has_run = sink.run.len() == 32 && sink.run.bytes().all(|digit| digit.is_ascii_hexdigit());
        let gets_run = sink.run.is_empty() && spec.worker_commits();
        let problem = if !has_rows || !matches!(spec.format, RowFormat::Parquet | RowFormat::Csv | RowFormat::Ndjson) {
            "takes the rows or groups of a map, sweep or sample as parquet, csv or ndjson".into()
        } else if spec.reduces() && !spec.has_groups() {
            "takes rows or groups, and --reduce without --by has one result".into()
        } else if !sink.folder.ends_with('/') || sink.folder.starts_with("http") {
            "is a shared directory or one in object storage, with a trailing slash".into()
        } else if !has_run && !gets_run {
            "needs a `commit` in the spec, or has a run of 32 hexadecimal digits".into()
        } else if sink.file_rows.is_some_and(|rows| !(1..=FILE_ROWS).contains(&rows)) {
            format!("has files of 1 to {FILE_ROWS} rows")
        } else if sink.partition_by.len() > PARTITION_COLUMNS_MAX
            || sink.partition_by.iter().any(|name| name.len() > NAME_BYTES_MAX)
        {
            format!(
                "has partitions by at most {PARTITION_COLUMNS_MAX} columns, with names of at most {NAME_BYTES_MAX} bytes"
            )
        } else if sink.partition_by.is_empty()
            && spec.commit.is_some_and(|own| own.mode == CommitMode::OverwritePartitions)
        {
            "needs partition_by to overwrite partitions".into()
        } else if sink.compression.as_deref().is_some_and(|name| Codec::named(name).is_none()) {
            format!("is compressed with one of {}", Codec::NAMES.map(|(name, _)| name).join(", "))
        } else {
            return Ok(());
        };
        Err(ServiceError::new(Code::BadField, format!("a dataset that workers write {problem}")))
    }

    /// Refuses a directory or URL that the namespace's jobs may not write to.
    fn check_output(&self, namespace: &Namespace, location: &str) -> Result<(), ServiceError> {
        let quota = self.namespaces.get(namespace);
        let allowed = if is_url(location) {
            let own = quota.and_then(|quota| quota.output_urls.clone());
            let urls = own.map_or_else(|| self.stores.outputs.clone(), SharedUrls::Below);
            urls.check(location, "cluster.output_urls, or those of the namespace").map_err(|error| error.to_string())
        } else {
            let own = quota.and_then(|quota| quota.output_paths.clone());
            let dirs = own.map_or_else(|| self.output_dirs.clone(), SharedDirs::Below);
            dirs.dir_of(Path::new(location)).map(drop).map_err(|_| {
                format!(
                    "{location:.300} is not below a directory in cluster.output_paths, or in those of the namespace"
                )
            })
        };
        allowed.map_err(|message| ServiceError::new(Code::UrlNotAllowed, message))
    }

    /// Returns the directories and URLs that are configured for a namespace.
    pub fn storage_of(&self, namespace: &Namespace) -> NamespaceStorage {
        let own = self.namespaces.get(namespace).cloned().unwrap_or_default();
        let paths = |own: Option<Vec<PathBuf>>, all: &SharedDirs| {
            let all = if let SharedDirs::Below(all) = all { &all[..] } else { &[] };
            own.as_deref().unwrap_or(all).iter().map(|path| path.display().to_string()).collect()
        };
        let urls = |own: Option<Vec<String>>, all: &SharedUrls| {
            own.unwrap_or_else(|| if let SharedUrls::Below(all) = all { all.clone() } else { Vec::new() })
        };
        NamespaceStorage {
            shared_paths: paths(own.shared_paths, &self.dirs),
            shared_urls: urls(own.shared_urls, &self.stores.inputs),
            output_paths: paths(own.output_paths, &self.output_dirs),
            output_urls: urls(own.output_urls, &self.stores.outputs),
        }
    }

    fn urls_of(&self, namespace: &Namespace) -> SharedUrls {
        let own = self.namespaces.get(namespace).and_then(|quota| quota.shared_urls.clone());
        own.map_or_else(|| self.stores.inputs.clone(), SharedUrls::Below)
    }

    pub(crate) fn dirs_of(&self, namespace: &Namespace) -> SharedDirs {
        let own = self.namespaces.get(namespace).and_then(|quota| quota.shared_paths.clone());
        own.map_or_else(|| self.dirs.clone(), SharedDirs::Below)
    }

    /// Returns the allowed directory below which a table must be opened. Fails if the namespace may not read the path.
    pub(crate) fn dir_of(&self, namespace: &Namespace, path: &str) -> Result<Option<PathBuf>, ServiceError> {
        let dirs = self.dirs_of(namespace);
        let dir = dirs.dir_of(Path::new(path)).map(|dir| dir.map(Path::to_owned));
        dir.map_err(|error| shared_file_error(&error))
    }
}
