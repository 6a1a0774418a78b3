//! Manifest lookups for readers: which files are committed, in which version, and with which types.

use super::layout::{absolute, dataset_dirs};
use super::manifest::OTHER_TYPE;
use super::{DatasetDir, DatasetRun, Manifest, StrayFiles};
use crate::error::DatasetError;
use crate::storage::SharedStorage;
use quipu_calc::table::dataset::{WrittenColumn, written_delimiter};
use quipu_node::files::SharedDirs;
use quipu_node::objects::ObjectStores;
use quipu_spec::dataset::run_of;
use quipu_spec::job::{ColumnType, Spelling};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

/// The column types and the notation that each run of a dataset recorded in the manifest.
#[derive(Default)]
pub(crate) struct WrittenTypes {
    /// Each run, without its files, and the delimiter of its dataset.
    by_run: BTreeMap<String, (DatasetRun, Option<u8>)>,
    /// The recorded spellings of each dataset, by trimmed lowercase name.
    spellings: Vec<BTreeMap<String, Spelling>>,
    /// The size of each text file, by its absolute path. Unlike Parquet, text does not show that it was cut off.
    text_bytes: HashMap<String, u64>,
    /// The partition columns of all datasets.
    pub(crate) partition_by: Vec<String>,
}

impl WrittenTypes {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_run.is_empty()
    }

    pub(crate) fn is_one_dataset(&self) -> bool {
        self.spellings.len() == 1
    }

    /// Returns the type of `column` in the file at `path`, if the run that wrote the file recorded the type.
    pub(crate) fn get(&self, path: &str, column: &str) -> Option<ColumnType> {
        ColumnType::named(self.by_run.get(run_of(path)?)?.0.columns.get(column)?)
    }

    /// Returns whether `column` is a string if its files disagree: if the runs that recorded its type all recorded the
    /// same, or one recorded strings.
    pub(crate) fn may_be_string(&self, column: &str) -> bool {
        let recorded = self.by_run.values().filter_map(|(run, _)| run.columns.get(column));
        let types = BTreeSet::from_iter(recorded.filter(|ty| *ty != OTHER_TYPE));
        !self.is_empty() && (types.len() < 2 || types.iter().any(|ty| *ty == ColumnType::String.name()))
    }

    /// Returns whether `ty` is the only type other than string that runs recorded for `column`.
    pub(crate) fn is_only_type(&self, column: &str, ty: ColumnType) -> bool {
        let mut recorded = self.by_run.values().filter_map(|(run, _)| ColumnType::named(run.columns.get(column)?));
        ty != ColumnType::String && recorded.all(|own| own == ColumnType::String || own == ty)
    }

    /// Returns the names that differ from another column of their run only in letter case or blanks. A file of JSON lines
    /// may have only one of them.
    pub(crate) fn distinct_spellings(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for (run, _) in self.by_run.values() {
            let mut seen = HashMap::new();
            for name in run.columns.keys() {
                if let Some(other) = seen.insert(name.trim().to_lowercase(), name.as_str()) {
                    names.extend([other, name]);
                }
            }
        }
        names
    }

    /// Like [`Self::get`], with the column's spelling.
    pub(crate) fn column(&self, path: &str, column: &str) -> Option<WrittenColumn> {
        self.by_run.get(run_of(path)?)?.0.column(column)
    }

    /// Returns the delimiter of the file at `path`, which begins with `head`, if it is a CSV file of a dataset.
    pub(crate) fn delimiter(&self, path: &str, head: &[u8], is_whole: bool) -> Option<u8> {
        let (run, recorded) = self.by_run.get(run_of(path.strip_suffix(".csv")?)?)?;
        Some(recorded.unwrap_or_else(|| written_delimiter(head, is_whole, &run.columns, None)))
    }

    /// Returns a warning if the file at `path` is a text file that was committed with another size than `bytes`.
    pub(crate) fn size_warning(&self, path: &str, bytes: u64) -> Option<String> {
        if self.text_bytes.is_empty() {
            return None;
        }
        let committed = self.text_bytes.get(&absolute(path)).filter(|committed| **committed != bytes)?;
        Some(format!("{path} has {bytes} bytes, but was committed with {committed}, so it is cut off or was edited"))
    }

    /// Returns whether the run of the file at `path` recorded a spelling for `column`.
    pub(crate) fn has_spelling(&self, path: &str, column: &str) -> bool {
        run_of(path).and_then(|id| self.by_run.get(id)).is_some_and(|(run, _)| run.spellings.contains_key(column))
    }

    /// Returns the trimmed lowercase names of the columns that some run wrote as dates or timestamps.
    pub(crate) fn date_columns(&self) -> HashSet<String> {
        let columns = self.by_run.values().flat_map(|(run, _)| &run.columns);
        let dates = columns.filter(|(_, ty)| matches!(ty.as_str(), "date" | "timestamp"));
        dates.map(|(name, _)| name.trim().to_lowercase()).collect()
    }

    /// Returns the spellings that are recorded for all files at `paths`, by trimmed lowercase name, and whether the
    /// files are of one dataset.
    pub(crate) fn spellings<'p>(&self, mut paths: impl Iterator<Item = &'p str>) -> (BTreeMap<String, Spelling>, bool) {
        if !paths.all(|path| run_of(path).is_some_and(|id| self.by_run.contains_key(id))) {
            return (BTreeMap::new(), false);
        }
        let mut common = self.spellings.first().cloned().unwrap_or_default();
        common.retain(|name, first| {
            let is_alike = |own: &Spelling| (own.numbers, own.dates) == (first.numbers, first.dates);
            self.spellings.iter().all(|dataset| dataset.get(name).is_some_and(is_alike))
        });
        (common, self.is_one_dataset())
    }
}

struct KnownDataset {
    manifest: Manifest,
    paths: BTreeSet<String>,
    read_at: Instant,
}

/// Looks up whether files are committed. It reads each manifest once, so all answers refer to a single version of each
/// dataset.
pub(crate) struct CommittedFiles {
    storage: SharedStorage,
    by_dir: HashMap<String, Option<KnownDataset>>,
    /// The roots of the datasets whose manifests list a file that was passed to [`Self::has`].
    used: HashSet<String>,
    /// The roots of the datasets in which a pattern has selected a file that is missing or not in the manifest.
    skipped: HashSet<String>,
}

impl CommittedFiles {
    pub(crate) fn new(stores: &Arc<ObjectStores>) -> Self {
        let (inputs, outputs) = (SharedDirs::Any, SharedDirs::Any);
        Self::within(&SharedStorage { folders: inputs, output_folders: outputs, stores: Arc::clone(stores) })
    }

    /// Creates a lookup that ignores datasets outside `storage`.
    pub(crate) fn within(storage: &SharedStorage) -> Self {
        Self { storage: storage.clone(), by_dir: HashMap::new(), used: HashSet::new(), skipped: HashSet::new() }
    }

    /// Returns the relative paths in the manifest of the absolute directory `root`, or `None` if it holds no dataset.
    pub(crate) fn paths_in(&mut self, root: &str) -> Result<Option<&BTreeSet<String>>, DatasetError> {
        if !self.by_dir.contains_key(root) {
            if self.storage.is_confined() && self.storage.check_input(root).is_err() {
                return Ok(None);
            }
            let manifest = DatasetDir::for_reader(root, &self.storage).manifest()?.manifest;
            let known = manifest.has_dataset().then(|| KnownDataset {
                paths: manifest.paths().map(Into::into).collect(),
                manifest,
                read_at: Instant::now(),
            });
            self.by_dir.insert(root.to_owned(), known);
        }
        Ok(self.by_dir[root].as_ref().map(|known| &known.paths))
    }

    /// Returns whether a manifest lists the file, or `None` if the file is not in a dataset.
    pub(crate) fn has(&mut self, path: &str) -> Result<Option<bool>, DatasetError> {
        let (path, mut found) = (absolute(path), None);
        for root in dataset_dirs(&path).into_iter().rev() {
            found = self.paths_in(root)?.map(|paths| paths.contains(&path[root.len()..])).or(found);
            if found == Some(true) {
                if !self.used.contains(root) {
                    self.used.insert(root.to_owned());
                }
                break;
            }
        }
        Ok(found)
    }

    /// Returns the root of the dataset in which [`Self::has`] has found the file at the absolute `path`.
    pub(crate) fn root_of<'p>(&self, path: &'p str) -> Option<&'p str> {
        dataset_dirs(path).into_iter().rev().find(|root| self.used.contains(*root))
    }

    /// Counts the dataset at `root` as read, although the files that a pattern selects in it may all be skipped.
    pub(crate) fn note_skipped(&mut self, root: &str) {
        self.skipped.insert(root.to_owned());
    }

    /// Returns a warning about a file for which [`Self::has`] has returned false.
    pub(crate) fn stray_warning(&self, name: &str) -> Option<String> {
        let path = absolute(name);
        dataset_dirs(&path).into_iter().find_map(|root| {
            let manifest = &self.by_dir.get(root)?.as_ref()?.manifest;
            let (message, hint) = StrayFiles::new(manifest).classify(&path[root.len()..])?.describe(name);
            Some(format!("{message}; {hint}"))
        })
    }

    pub(crate) fn has_any(&mut self, paths: impl Iterator<Item = String>) -> Result<bool, DatasetError> {
        for path in paths {
            if self.has(&path)? == Some(true) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn used(&self) -> impl Iterator<Item = &KnownDataset> {
        self.used.iter().filter_map(|root| self.by_dir.get(root)?.as_ref())
    }

    /// Returns the root of each dataset that was read, its last run, and the time at which its manifest was read.
    pub(crate) fn last_runs(&self) -> impl Iterator<Item = (&str, &str, Instant)> {
        self.used.union(&self.skipped).filter_map(|root| {
            let known = self.by_dir.get(root)?.as_ref()?;
            Some((root.as_str(), known.manifest.runs.last()?.id.as_str(), known.read_at))
        })
    }

    /// Returns the column types of the datasets in which [`Self::has`] has found files.
    pub(crate) fn types(&self) -> WrittenTypes {
        let mut by_run = BTreeMap::new();
        for KnownDataset { manifest, .. } in self.used() {
            for run in manifest.runs.iter().filter(|run| !(run.files.is_empty() && run.columns.is_empty())) {
                let spellings = if run.has_rows() { run.spellings.clone() } else { BTreeMap::new() };
                let recorded = DatasetRun { columns: run.columns.clone(), spellings, ..DatasetRun::default() };
                by_run.insert(run.id.clone(), (recorded, manifest.delimiter));
            }
        }
        let spellings = self.used().map(|known| known.manifest.spellings()).collect();
        let partition_by = self.used().flat_map(|known| known.manifest.partition_by.clone()).collect();
        let mut text_bytes = HashMap::new();
        for root in &self.used {
            let manifests = self.by_dir.get(root).into_iter().flatten().map(|known| &known.manifest);
            let files = manifests.filter(|manifest| !manifest.format.is_columnar()).flat_map(Manifest::files);
            text_bytes.extend(files.map(|file| (format!("{root}{}", file.path), file.bytes)));
        }
        WrittenTypes { by_run, spellings, text_bytes, partition_by }
    }
}
