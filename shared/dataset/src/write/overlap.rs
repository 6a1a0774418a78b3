//! Finds overlaps: existing rows that readers would get together with a run's rows. They come from a dataset above or
//! below the run's directory, or from another program's files.

use super::foreign::{ForeignFormats, ForeignTable};
use super::replaced::ReplacedPartitions;
use super::{DatasetWriter, RunWarnings};
use crate::dir::layout::{MANIFEST, PRIVATE_DIR, is_final_path, is_hidden, name_of, partition_key};
use crate::dir::{DatasetDir, Manifest, Selection, StoredFile, StrayFile, StrayFiles};
use crate::error::DatasetError;
use crate::read::format_of_name;
use quipu_calc::table::dataset::in_parallel;
use quipu_node::config::LimitsConfig;
use quipu_node::objects::is_url;
use quipu_spec::dataset::{CommitMode, directory_of};
use std::cell::LazyCell;
use std::collections::HashSet;

/// The number of ancestor directories whose manifests are requested from an object store concurrently.
const MANIFESTS_AT_ONCE: usize = 4;

/// The severity of an overlap between a run's rows and other rows that readers would also get.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// The overlap may be intended.
    Advisory,
    /// The overlap is probably a mistake. A client only warns, but a worker refuses the run, because it cannot show the
    /// user a warning.
    Suspect,
    /// The run is always refused, because rows that it should replace would remain.
    Error,
}

struct Overlap {
    severity: Severity,
    message: String,
    hint: &'static str,
}

/// Returns whether `name` looks like the name of a table file. Some names without an extension count too, because Hive
/// writes its files without extensions.
fn is_table(name: &str) -> bool {
    if name.contains('.') {
        format_of_name(name).is_some()
    } else {
        name.starts_with("part-") || name.starts_with(|first: char| first.is_ascii_digit())
    }
}

/// A dataset whose readers would also read a directory below it.
struct OuterDataset {
    root: String,
    /// The path from `root` to the directory.
    path: String,
    manifest: Manifest,
}

/// The existing data that may overlap a run's directory: an enclosing dataset, and the files in the directory.
pub(super) struct NearbyData {
    outer: Option<OuterDataset>,
    /// The files that readers would find in the directory. Empty if the run does not look for them.
    pub(super) visible: Vec<StoredFile>,
}

fn starts_with_partition(path: &str) -> bool {
    path.split('/').next().is_some_and(|name| name.contains('='))
}

/// Returns the innermost dataset above `dir` whose readers would also read `dir`, or whose `_quipu/` contains it.
fn dataset_above(dir: &DatasetDir) -> Result<Option<OuterDataset>, DatasetError> {
    let mut above = dir.ancestors();
    above.retain(|(_, path)| path.starts_with(PRIVATE_DIR) || !path.split('/').any(is_hidden));
    let read = |(outer, path): &(DatasetDir, String)| {
        let manifest = match outer.manifest() {
            Ok(seen) if seen.manifest.has_dataset() => seen.manifest,
            // A damaged or oversized manifest still marks a dataset.
            Err(DatasetError::InvalidData { .. }) => Manifest::default(),
            // The directory may be a partition of this dataset, in which no run may write.
            Err(error) if error.is_storage_failure() && starts_with_partition(path) => return Some(Err(error)),
            // Ignore other errors, because the user may have no access to the parent directories.
            _ => return None,
        };
        Some(Ok(OuterDataset { root: outer.root.clone(), path: path.clone(), manifest }))
    };
    let at_once = if is_url(&dir.root) { MANIFESTS_AT_ONCE } else { 1 };
    above.chunks(at_once).find_map(|some| in_parallel(some, at_once, read).into_iter().flatten().next()).transpose()
}

/// Returns a warning if the output file or object `path` is inside a dataset, whose readers would then read it too, or
/// if it has the name of a dataset. This function blocks.
pub fn output_file_warning(path: &str) -> Option<String> {
    // The write itself retries, and reports an unavailable store.
    let dir = DatasetDir::new(path, &LimitsConfig { object_retry_ms: 0, ..LimitsConfig::default() }).ok()?;
    if is_url(path) && dir.has_manifest().unwrap_or(false) {
        return Some(format!(
            "{path} is one object, which hides the dataset in {path}/; to write to that dataset, end the URL with a slash"
        ));
    }
    if !is_table(name_of(path)) {
        return None;
    }
    let outer = dataset_above(&dir).ok()??;
    Some(format!(
        "{path} is inside the dataset in {}, whose readers would get its rows too; write to a file outside it, or add \
         the rows to that dataset with --append",
        outer.root
    ))
}

impl DatasetWriter {
    /// Reads what [`Self::check_overlap`] needs from the storage.
    pub(super) fn nearby_data(&self) -> Result<NearbyData, DatasetError> {
        if !self.lists_other_files {
            return Ok(NearbyData { outer: dataset_above(&self.dir)?, visible: Vec::new() });
        }
        let list = || self.dir.list_data(Selection::Visible, &self.splitter.partition_by);
        let (outer, visible) = self.dir.run_both(|| dataset_above(&self.dir), list);
        Ok(NearbyData { outer: outer?, visible: visible? })
    }

    /// Checks for other tables that overlap the run's directory. Fails if readers would get wrong rows after the
    /// commit, and returns warnings for less severe overlaps.
    pub(super) fn check_overlap(&self, manifest: &Manifest, found: &NearbyData) -> Result<RunWarnings, DatasetError> {
        let mut overlaps = Vec::from_iter(found.outer.as_ref().map(|outer| self.overlap_with(outer, manifest)));
        overlaps.extend(self.other_files(manifest, &found.visible)?);
        let mut warnings = RunWarnings::default();
        for overlap in overlaps {
            if self.refuses(&overlap) {
                return Err(DatasetError::InvalidData { message: overlap.message, hint: Some(overlap.hint) });
            }
            let texts =
                if overlap.severity == Severity::Advisory { &mut warnings.advisories } else { &mut warnings.suspect };
            texts.push(format!("{}; {}", overlap.message, overlap.hint));
        }
        Ok(warnings)
    }

    fn refuses(&self, overlap: &Overlap) -> bool {
        overlap.severity >= if self.dir.is_confined() { Severity::Suspect } else { Severity::Error }
    }

    /// Returns whether no run has written to the directory yet, and it lies inside another dataset in a way that
    /// forbids writing to it.
    pub(super) fn is_off_limits(&self) -> bool {
        let is_used = |file: &StoredFile| file.path == MANIFEST || file.run().is_some();
        self.dir.list(Selection::Private).is_ok_and(|files| !files.iter().any(is_used))
            && dataset_above(&self.dir)
                .ok()
                .flatten()
                .is_some_and(|outer| self.refuses(&self.overlap_with(&outer, &Manifest::default())))
    }

    fn overlap_with(&self, outer: &OuterDataset, own: &Manifest) -> Overlap {
        let OuterDataset { path, manifest, .. } = outer;
        let (root, key) = (&self.dir.root, partition_key(path));
        if path.starts_with(PRIVATE_DIR) {
            return Overlap {
                severity: Severity::Error,
                message: format!(
                    "{root} is reserved for the manifest and the staged files of the dataset in {}",
                    outer.root
                ),
                hint: "write to a directory outside that dataset",
            };
        }
        let has_rows_here = manifest.paths().any(|file| partition_key(directory_of(file)).starts_with(&key));
        if has_rows_here || (starts_with_partition(path) && !own.has_dataset()) {
            return Overlap {
                severity: Severity::Error,
                message: format!("{root} is a partition of the dataset in {}", outer.root),
                hint: "write to that dataset, with --partition-by and either --overwrite-partitions or --append",
            };
        }
        Overlap {
            severity: if own.has_dataset() { Severity::Advisory } else { Severity::Suspect },
            message: format!("{root} is inside the dataset in {}, whose readers would get its rows too", outer.root),
            hint: "write to a directory outside that dataset",
        }
    }

    /// Finds the tables among `files` that the manifest does not list, and returns the most severe overlap.
    fn other_files(&self, earlier: &Manifest, files: &[StoredFile]) -> Result<Option<Overlap>, DatasetError> {
        let listed: HashSet<&str> = earlier.paths().chain([MANIFEST]).collect();
        let unlisted = Vec::from_iter(files.iter().filter(|file| !listed.contains(file.path.as_str())));
        if unlisted.is_empty() {
            return Ok(None);
        }
        // Read the manifest again after the listing, so that it includes the run of every published file that was
        // listed.
        let manifest = self.dir.manifest()?.manifest;
        let strays = StrayFiles::new(&manifest);
        let nested = files.iter().filter_map(|file| file.path.strip_suffix(MANIFEST)).filter(|root| !root.is_empty());
        let nested = Vec::from_iter(nested);
        let written = self.run.files.iter().filter(|file| file.rows > 0).map(|file| file.path.as_str());
        let partitions = ReplacedPartitions::new(&self.splitter.partition_by, written.clone());
        let replaces = |path: &str| match self.mode {
            CommitMode::Create | CommitMode::Append => false,
            CommitMode::Overwrite => true,
            CommitMode::OverwritePartitions => partitions.may_contain(path),
        };
        // Unlike `replaces`, this follows the recorded types, for which `k=01` and `k=1` may be different partitions.
        let removed = LazyCell::new(|| {
            let listed = self.run.files_beside(|file| file.rows > 0, &self.splitter.partition_by, &manifest.runs);
            let all = listed.into_iter().chain(written.clone());
            all.map(|path| partition_key(directory_of(path))).collect::<HashSet<_>>()
        });
        let removes = |path: &str| match self.mode {
            CommitMode::OverwritePartitions => removed.contains(&partition_key(directory_of(path))),
            _ => replaces(path),
        };
        let mut formats = ForeignFormats::new(self);
        let classify = |file: &StoredFile| {
            let stray = strays.classify(&file.path);
            let is_known = match stray {
                None => is_final_path(&file.path),
                Some(StrayFile::Moved(_)) => self.mode == CommitMode::Overwrite && !self.has_read_output(),
                Some(StrayFile::Replaced) => true,
                Some(StrayFile::Unknown) => file.run() == Some(&self.run.id),
            };
            if is_known || file.bytes == 0 || file.path.ends_with(MANIFEST) {
                return None;
            }
            let has_own_format = match formats.classify(&file.path) {
                None if !is_table(name_of(&file.path)) => return None,
                table => table == Some(ForeignTable::Alike),
            };
            let severity = match self.mode {
                _ if has_own_format && replaces(&file.path) => Severity::Error,
                CommitMode::Create if has_own_format => Severity::Suspect,
                _ => Severity::Advisory,
            };
            let (root, whole) = (&self.dir.root, self.dir.at(&file.path));
            Some(match (nested.iter().find(|inner| file.path.starts_with(**inner)), stray) {
                (Some(inner), _) => Overlap {
                    severity,
                    message: format!("{root}{inner} is another dataset, whose rows would be read with those in {root}"),
                    hint: "move or remove it, or write to another directory",
                },
                (None, Some(stray)) => {
                    // A moved file's rows would be lost or duplicated if only one of its two partitions were replaced,
                    // and lost by a rewrite, which has not read it.
                    let is_unsafe = match stray {
                        StrayFile::Moved(listed) if removes(listed) => self.has_read_output() || !removes(&file.path),
                        StrayFile::Moved(_) => replaces(&file.path),
                        _ => false,
                    };
                    let (message, hint) = stray.describe(&whole);
                    Overlap { severity: if is_unsafe { Severity::Error } else { Severity::Advisory }, message, hint }
                }
                (None, None) => Overlap {
                    severity,
                    message: format!(
                        "{whole} is not part of the dataset: it is never replaced, and is read with the new rows"
                    ),
                    hint: "move such files out of the directory, remove them, or write to another directory",
                },
            })
        };
        // Only a few files are opened, so begin with those that could make the run fail.
        let (replaced, kept): (Vec<_>, Vec<_>) = unlisted.into_iter().partition(|file| replaces(&file.path));
        let found = replaced.into_iter().chain(kept).filter_map(classify);
        Ok(found.min_by(|one, other| other.severity.cmp(&one.severity).then_with(|| one.message.cmp(&other.message))))
    }
}
