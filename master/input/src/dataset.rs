//! The row index of a job's table, which is one file or a dataset. This module also opens the files of a dataset.

use super::assembly::IndexAssembly;
use super::index_cache::{INDEXES, ROW_COUNTS, dataset_identity};
use super::table_index::{IndexProgress, PulledShard, TableIndex, TableLocation, table_code};
use quipu_api::service::ServiceError;
use quipu_calc::table::dataset::{DatasetIndex, PartBytes, PartOpener};
use quipu_calc::table::{TableError, TableFile};
use quipu_node::files::{SharedDirs, SharedFileError, retry_revalidated};
use quipu_node::objects::{ObjectError, ObjectStores};
use quipu_spec::dataset::{ByteRanges, Dataset, PartLocation, TablePart};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The minimum size of a table that workers index. The master indexes a smaller table faster than workers would.
const WORKERS_BYTES_MIN: u64 = 4 << 20;
/// Maximum number of objects checked for changes while a client waits. Each check takes one request.
const OBJECTS_CHECKED_MAX: usize = 100;

/// The row index of a file or a dataset. [`TableIndex`] documents the methods of the same names.
#[derive(Debug)]
pub enum RowIndex {
    File(Box<TableIndex>),
    /// A table of several files. Workers pull the list of their byte ranges, wherever the files are stored.
    Dataset(Box<DatasetIndex>),
}

impl RowIndex {
    pub fn as_file(&self) -> Option<&TableIndex> {
        if let Self::File(index) = self { Some(index) } else { None }
    }

    pub fn measure(&self) {
        if let Self::File(index) = self {
            index.measure();
        }
    }

    pub fn memory_bytes(&self) -> u64 {
        match self {
            Self::File(index) => index.memory_bytes(),
            Self::Dataset(index) => index.memory_bytes(),
        }
    }

    pub fn rows_known(&self) -> u64 {
        match self {
            Self::File(index) => index.rows_known(),
            Self::Dataset(index) => index.rows_known(),
        }
    }

    pub fn stop(&self) {
        match self {
            Self::File(index) => index.stop(),
            Self::Dataset(index) => index.stop(),
        }
    }

    /// Unless the master `is_embedded`, an error of an object store names it: it has its own endpoint and credentials.
    pub fn build(&self, is_embedded: bool, report: impl FnMut(IndexProgress)) -> Result<(), ServiceError> {
        match self {
            Self::File(index) => index.build(report),
            Self::Dataset(index) => build_dataset(index, is_embedded, report),
        }
    }

    pub fn is_built(&self) -> bool {
        match self {
            Self::File(index) => index.is_built(),
            Self::Dataset(index) => index.is_built(),
        }
    }

    /// Returns the length of each file, if all are text files that workers can open.
    fn shared_text_bytes(&self) -> Option<Vec<u64>> {
        let (parts, schema, _) = match self {
            Self::File(index) => return Some(vec![index.shared_text_bytes()?]),
            Self::Dataset(index) => index.table(),
        };
        let bytes = |part: &TablePart| match &part.place {
            _ if schema.format.is_columnar() => None,
            PartLocation::Shared { version, .. } => version.map(|version| version.bytes),
            PartLocation::Object(object) => Some(object.bytes),
            PartLocation::Uploaded { .. } => None,
        };
        parts.iter().map(bytes).collect()
    }

    /// Returns an empty index if workers should build it: the table consists of shared text files, is large enough, and
    /// is neither indexed nor cached. Otherwise [`Self::build`] does the remaining work. This call blocks.
    pub fn assembly_for_workers(&self) -> Result<Option<IndexAssembly>, ServiceError> {
        let lengths = self.shared_text_bytes().unwrap_or_default();
        if self.is_built() || lengths.iter().copied().fold(0, u64::saturating_add) < WORKERS_BYTES_MIN {
            return Ok(None);
        }
        let identity = match self {
            Self::File(index) => index.identity()?,
            Self::Dataset(index) => dataset_identity(index),
        };
        let Some(cached) = identity.and_then(|identity| INDEXES.get(&identity)) else {
            return Ok(IndexAssembly::new(&lengths, identity));
        };
        self.take_blocks(&cached);
        Ok(None)
    }

    fn take_blocks(&self, assembly: &IndexAssembly) {
        match self {
            Self::File(index) => index.adopt(assembly),
            Self::Dataset(index) => index.adopt(assembly.parts(), assembly.blocks()),
        }
    }

    /// Copies the block offsets that workers have found so far into this index, and caches the index once it is
    /// complete.
    pub fn adopt(&self, assembly: &IndexAssembly) -> IndexProgress {
        self.take_blocks(assembly);
        if let Some(identity) = assembly.identity
            && assembly.rows().is_some()
        {
            INDEXES.insert(identity, Arc::new(assembly.clone()));
        }
        // Read `last` before the rows, because a sequential pass may end between the two calls.
        let last = self.is_built();
        IndexProgress { rows: self.rows_known(), last }
    }

    pub fn pulled_bytes(&self, shard: &PulledShard) -> Option<u64> {
        match self {
            Self::File(index) => index.pulled_bytes(shard),
            Self::Dataset(index) => index.input_bytes_for(&shard.range(), &shard.columns),
        }
    }

    pub fn read_pulled(&self, shard: &PulledShard, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        match self {
            Self::File(index) => index.read_pulled(shard, offset, len),
            Self::Dataset(index) => index.read_input_for(&shard.range(), &shard.columns, offset, len),
        }
    }
}

fn build_dataset(
    index: &DatasetIndex,
    is_embedded: bool,
    mut report: impl FnMut(IndexProgress),
) -> Result<(), ServiceError> {
    let (parts, schema, opener) = index.table();
    let is_cached = parts.iter().all(|part| match part.place {
        // The master needs the footer of an uploaded part to send its row groups.
        PartLocation::Uploaded { .. } => false,
        // Skip the cache for files outside shared directories, which only an embedded master reads. Its client has just
        // decoded their footers, so reading them again costs little more than computing the cache key, which would
        // delay the first shard.
        PartLocation::Shared { .. } => opener.dir(part).is_some(),
        PartLocation::Object(_) => true,
    });
    let identity = (schema.format.is_columnar() && is_cached).then(|| dataset_identity(index)).flatten();
    let cached = identity.and_then(|identity| ROW_COUNTS.get(&identity)).inspect(|parts| index.adopt(parts, &[]));
    let built = index.build(|rows, last| report(IndexProgress { rows, last }));
    if let (Some(identity), None) = (identity, cached)
        && let Some(parts) = index.counted_parts()
    {
        ROW_COUNTS.insert(identity, parts.into());
    }
    built.map_err(|error| {
        let is_from_store = matches!(error.cause(), TableError::Io(_) | TableError::Changed)
            && parts.iter().any(|part| matches!(part.place, PartLocation::Object(_)));
        let node = if is_from_store && !is_embedded { "on the master: " } else { "" };
        ServiceError::new(table_code(&error), format!("{node}{error}"))
    })
}

/// Returns the URL of an object that was replaced or removed, checking only a dataset's first objects. A job fails when
/// it reads such an object, so this only finds the failure earlier. This call blocks.
pub fn changed_object<'a>(stores: &ObjectStores, dataset: &'a Dataset) -> Option<&'a str> {
    let objects = dataset.parts.iter().filter_map(|part| match &part.place {
        PartLocation::Object(object) => Some(object),
        PartLocation::Shared { .. } | PartLocation::Uploaded { .. } => None,
    });
    for object in objects.take(OBJECTS_CHECKED_MAX) {
        match stores.head(&object.url) {
            // Some object stores list ETags without their quotes.
            Ok(current) if current.etag.trim_matches('"') == object.etag.trim_matches('"') => {}
            Ok(_) | Err(ObjectError::NotFound) => return Some(&object.url),
            Err(_) => return None,
        }
    }
    None
}

/// Opens the parts of an admitted job.
#[derive(Debug)]
pub struct AdmittedParts {
    /// The shared directories of the job's namespace.
    dirs: SharedDirs,
    stores: Arc<ObjectStores>,
    upload: Option<Arc<TableFile>>,
}

impl AdmittedParts {
    pub fn new(
        dirs: SharedDirs,
        stores: Arc<ObjectStores>,
        upload: Option<TableLocation>,
    ) -> Result<Self, ServiceError> {
        Ok(Self { dirs, stores, upload: upload.map(|location| location.open().map(Arc::new)).transpose()? })
    }
}

impl PartOpener for AdmittedParts {
    fn open(&self, part: &TablePart, _dir: Option<&str>) -> Result<PartBytes, TableError> {
        match part.place {
            PartLocation::Shared { ref path, version } => retry_revalidated(Path::new(path), || {
                PartBytes::from_file(
                    self.dirs.open(None, Path::new(path)).map_err(SharedFileError::with_path)?,
                    version,
                )
            }),
            PartLocation::Object(ref object) => Ok(PartBytes::Ranges(self.stores.open(object))),
            PartLocation::Uploaded { offset, bytes } => {
                let upload = self.upload.clone().filter(|file| offset.saturating_add(bytes) <= file.version().bytes);
                let upload = upload.ok_or_else(|| TableError::Parts("it is not within the upload".into()))?;
                Ok(PartBytes::Ranges(Arc::new(UploadedBytes { upload, offset, bytes })))
            }
        }
    }

    fn dir(&self, part: &TablePart) -> Option<String> {
        let PartLocation::Shared { path, .. } = &part.place else { return None };
        Some(self.dirs.dir_of(Path::new(path)).ok()??.to_str()?.to_owned())
    }
}

#[derive(Debug)]
struct UploadedBytes {
    upload: Arc<TableFile>,
    offset: u64,
    bytes: u64,
}

impl ByteRanges for UploadedBytes {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        std::os::unix::fs::FileExt::read_exact_at(self.upload.file(), &mut bytes, self.offset + offset)?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_calc::table::columnar::{Source, infer_columnar};
    use quipu_spec::dataset::PinnedObject;
    use quipu_spec::job::TableFormat;
    use std::fs::File;
    use std::sync::atomic::{AtomicUsize, Ordering};

    const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/it/cli/groups/table.parquet");

    /// Opens the same file for every object.
    #[derive(Debug, Default)]
    struct CountingOpener(AtomicUsize);

    impl PartOpener for CountingOpener {
        fn open(&self, _: &TablePart, _: Option<&str>) -> Result<PartBytes, TableError> {
            self.0.fetch_add(1, Ordering::Relaxed);
            PartBytes::from_file(File::open(TABLE)?, None)
        }
    }

    #[derive(Debug)]
    struct DeniedOpener;

    impl PartOpener for DeniedOpener {
        fn open(&self, _: &TablePart, _: Option<&str>) -> Result<PartBytes, TableError> {
            Err(io::Error::from(ObjectError::Denied("no".into())).into())
        }
    }

    fn two_objects(etags: [&str; 2], opener: Arc<dyn PartOpener>) -> DatasetIndex {
        let source = Source::file(File::open(TABLE).unwrap()).unwrap();
        let (bytes, schema) = (source.len(), infer_columnar(TableFormat::Parquet, source).unwrap().schema);
        let parts = ["s3://lake/a", "s3://lake/b"].into_iter().zip(etags).map(|(url, etag)| {
            let location = PartLocation::Object(PinnedObject { url: url.into(), bytes, etag: etag.into() });
            TablePart { name: url.into(), place: location, values: Vec::new(), rewritten: false, counted: None }
        });
        DatasetIndex::new(parts.collect(), schema, opener)
    }

    /// Returns the number of opened objects, the last report, and the input of a shard of all rows.
    fn index_objects(etags: [&str; 2]) -> (usize, IndexProgress, Vec<u8>) {
        let (opener, mut last) = (Arc::new(CountingOpener::default()), None);
        let index = two_objects(etags, opener.clone());
        build_dataset(&index, false, |progress| last = Some(progress)).unwrap();
        let input = index.read_input(&(0..index.rows_known()), 0, 1 << 20).unwrap();
        (opener.0.load(Ordering::Relaxed), last.unwrap(), input)
    }

    #[test]
    fn store_error_names_the_master_unless_it_is_embedded() {
        for (is_embedded, start) in [(false, "on the master: s3://lake/"), (true, "s3://lake/")] {
            let index = two_objects(["8", "9"], Arc::new(DeniedOpener));
            let error = build_dataset(&index, is_embedded, |_| {}).unwrap_err();
            assert!(error.message.starts_with(start), "{error}");
        }
    }

    #[test]
    fn file_footers_are_read_again_only_if_the_dataset_changed() {
        let (opened, progress, input) = index_objects(["1", "2"]);
        assert!(opened == 2 && progress.last && progress.rows > 0);
        assert_eq!(index_objects(["1", "2"]), (0, progress, input));
        assert_eq!(index_objects(["1", "3"]).0, 2);
    }
}
