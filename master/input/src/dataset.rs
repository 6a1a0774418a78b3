//! The row index of a job's table, which is one file or a dataset, and the opening of a dataset's parts.

use super::assembly::IndexAssembly;
use super::index_cache::{INDEXES, dataset_identity};
use super::table_index::{IndexProgress, PulledShard, TableIndex, TablePlace, table_code};
use quipu_api::service::ServiceError;
use quipu_calc::table::dataset::{DatasetIndex, PartBytes, PartOpener};
use quipu_calc::table::{TableError, TableFile};
use quipu_node::files::SharedFolders;
use quipu_node::objects::ObjectStores;
use quipu_spec::dataset::{ByteRanges, PartPlace, TablePart};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A shorter table is indexed by the master in less time than a stage takes.
const WORKERS_BYTES_MIN: u64 = 4 << 20;

/// [`TableIndex`] documents the methods that it shares.
#[derive(Debug)]
pub enum RowIndex {
    File(Box<TableIndex>),
    /// Workers pull the list of their pieces, wherever the bytes are.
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

    pub fn build(&self, mut report: impl FnMut(IndexProgress)) -> Result<(), ServiceError> {
        match self {
            Self::File(index) => index.build(report),
            Self::Dataset(index) => index
                .build(|rows, last| report(IndexProgress { rows, last }))
                .map_err(|error| ServiceError::new(table_code(&error), error.to_string())),
        }
    }

    pub fn is_built(&self) -> bool {
        match self {
            Self::File(index) => index.is_built(),
            Self::Dataset(index) => index.is_built(),
        }
    }

    /// The length of each file, if all are text that workers can open.
    fn shared_text_bytes(&self) -> Option<Vec<u64>> {
        let (parts, schema, _) = match self {
            Self::File(index) => return Some(vec![index.shared_text_bytes()?]),
            Self::Dataset(index) => index.table(),
        };
        let bytes = |part: &TablePart| match &part.place {
            _ if schema.format.is_columnar() => None,
            PartPlace::Shared { version, .. } => version.map(|version| version.bytes),
            PartPlace::Object(object) => Some(object.bytes),
            PartPlace::Uploaded { .. } => None,
        };
        parts.iter().map(bytes).collect()
    }

    /// Returns an empty index if workers should build it: the table is shared text, long enough, and neither indexed nor
    /// cached. Otherwise [`Self::build`] does what is left. Blocks.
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
        self.adopt(&cached);
        Ok(None)
    }

    /// Takes the blocks that workers have found so far, and caches them once they are all.
    pub fn adopt(&self, assembly: &IndexAssembly) -> IndexProgress {
        match self {
            Self::File(index) => index.adopt(assembly),
            Self::Dataset(index) => index.adopt(assembly.parts(), assembly.blocks()),
        }
        if let Some(identity) = assembly.identity.filter(|_| assembly.rows().is_some()) {
            INDEXES.insert(identity, Arc::new(assembly.clone()));
        }
        // In this order, because a sequential pass may end in between.
        let last = self.is_built();
        IndexProgress { rows: self.rows_known(), last }
    }

    pub fn pulled_bytes(&self, shard: &PulledShard) -> Option<u64> {
        match self {
            Self::File(index) => index.pulled_bytes(shard),
            Self::Dataset(index) => index.input_bytes(&shard.range()),
        }
    }

    pub fn read_pulled(&self, shard: &PulledShard, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        match self {
            Self::File(index) => index.read_pulled(shard, offset, len),
            Self::Dataset(index) => index.read_input(&shard.range(), offset, len),
        }
    }
}

/// Opens the parts of a job that is admitted.
#[derive(Debug)]
pub struct AdmittedParts {
    /// Those of its namespace.
    pub folders: SharedFolders,
    pub stores: Arc<ObjectStores>,
    pub upload: Option<Arc<TableFile>>,
}

impl AdmittedParts {
    pub fn new(
        folders: SharedFolders,
        stores: Arc<ObjectStores>,
        upload: Option<TablePlace>,
    ) -> Result<Self, ServiceError> {
        Ok(Self { folders, stores, upload: upload.map(|place| place.open().map(Arc::new)).transpose()? })
    }
}

impl PartOpener for AdmittedParts {
    fn open(&self, part: &TablePart, _folder: Option<&str>) -> Result<PartBytes, TableError> {
        match part.place {
            PartPlace::Shared { ref path, version } => {
                PartBytes::of_file(self.folders.open(None, Path::new(path)).map_err(io::Error::other)?, version)
            }
            PartPlace::Object(ref object) => Ok(PartBytes::Ranges(self.stores.open(object))),
            PartPlace::Uploaded { offset, bytes } => {
                let upload = self.upload.clone().filter(|file| offset.saturating_add(bytes) <= file.version().bytes);
                let upload = upload.ok_or_else(|| TableError::Parts("it is not within the upload".into()))?;
                Ok(PartBytes::Ranges(Arc::new(UploadedBytes { upload, offset, bytes })))
            }
        }
    }

    fn folder(&self, part: &TablePart) -> Option<String> {
        let PartPlace::Shared { path, .. } = &part.place else { return None };
        Some(self.folders.folder_of(Path::new(path)).ok()??.to_str()?.to_owned())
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
