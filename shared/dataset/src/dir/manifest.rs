//! The data model of a dataset's manifest. This module does no I/O.

use super::layout::partition_key;
use quipu_calc::run_ids::identity_of;
use quipu_calc::table::dataset::WrittenColumn;
use quipu_spec::dataset::{DatasetFile, DatasetRead, directory_of};
use quipu_spec::job::{ColumnType, RowFormat, Spelling};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};

/// The recorded type of lists, structs, bytes and null columns in text. Readers infer such a column.
pub(crate) const OTHER_TYPE: &str = "other";

/// The maximum number of run IDs that a manifest keeps in each of `replaced` and `aborted`, once the runs' files are
/// gone.
const ENDED_RUNS_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) format: RowFormat,
    pub(crate) partition_by: Vec<String>,
    /// The ASCII code of the delimiter of all CSV files. Absent for a comma, and after a commit by an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) delimiter: Option<u8>,
    /// The runs in commit order. Empty if the manifest was written only to abort a run.
    pub(crate) runs: Vec<DatasetRun>,
    /// The IDs of the most recently overwritten runs, kept so that a repeated commit cannot add an overwritten run
    /// again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaced: Vec<String>,
    /// The IDs of the most recently aborted runs, kept so that a late attempt cannot commit an aborted run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) aborted: Vec<String>,
    /// The directories with files that were mount points for some commit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) mounts: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct DatasetRun {
    pub(crate) id: String,
    /// The version of Quipu that wrote the run.
    pub(crate) quipu: String,
    pub(crate) formulas: Vec<String>,
    /// The Arrow type of each column, for Parquet files.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) types: BTreeMap<String, String>,
    /// The formula type of each output column, including partition columns. It is recorded because directory names and
    /// text files do not preserve types. A column in text files that has none is [`OTHER_TYPE`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) columns: BTreeMap<String, String>,
    /// The spellings of the text columns that are floats or decimals, or are not plain. Empty if all are plain and the
    /// delimiter is a comma, and after a commit by an earlier release.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) spellings: BTreeMap<String, Spelling>,
    /// The Arrow type of each column of durations in text files, which hold them as ints without a unit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) durations: BTreeMap<String, String>,
    /// Digests of the run's job and input. They distinguish a repeat of the same job from a different job with the same
    /// idempotency key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) fingerprint: BTreeMap<String, String>,
    /// The absolute directory in which the run was committed. It leads from a copy of the dataset to the original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) directory: Option<String>,
    /// Whether the run only removed missing files from the manifest. It has no files and no columns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_deletion: bool,
    /// The run's files that have not been replaced.
    pub(crate) files: Vec<DatasetFile>,
}

impl DatasetRun {
    pub(crate) fn has_rows(&self) -> bool {
        self.files.iter().any(|file| file.rows > 0)
    }

    /// Returns the type and spelling of a column, if its type is recorded.
    pub(crate) fn column(&self, name: &str) -> Option<WrittenColumn> {
        // The names of a padded header are recorded without their blanks.
        let (name, ty) = self.columns.get_key_value(name).or_else(|| self.columns.get_key_value(name.trim()))?;
        Some(WrittenColumn::new(ColumnType::named(ty)?, self.spellings.get(name).copied().unwrap_or_default()))
    }
}

/// The manifest of a directory without a dataset.
impl Default for Manifest {
    fn default() -> Self {
        let (partition_by, runs, replaced, aborted) = Default::default();
        Self {
            format: RowFormat::default(),
            partition_by,
            delimiter: None,
            runs,
            replaced,
            aborted,
            mounts: Vec::new(),
        }
    }
}

impl Manifest {
    /// Returns whether any run was committed.
    pub(crate) fn has_dataset(&self) -> bool {
        !self.runs.is_empty()
    }

    /// Returns whether a run was committed, even if it was overwritten since.
    pub(crate) fn has_committed(&self, id: &str) -> bool {
        self.runs.iter().map(|run| &run.id).chain(&self.replaced).any(|known| known == id)
    }

    /// Returns the identities (see `identity_of`) of all committed runs, including overwritten runs. A new run with the
    /// same identity cannot be committed.
    pub(crate) fn identities(&self) -> HashSet<&str> {
        self.runs.iter().map(|run| &run.id).chain(&self.replaced).map(|id| identity_of(id)).collect()
    }

    /// Returns the committed, not overwritten run that has the same identity as the run `id`.
    pub(crate) fn run_like(&self, id: &str) -> Option<&DatasetRun> {
        self.runs.iter().find(|run| identity_of(&run.id) == identity_of(id))
    }

    pub(crate) fn has_aborted(&self, id: &str) -> bool {
        self.aborted.iter().any(|known| known == id)
    }

    /// Returns the IDs of the committed, overwritten and aborted runs. If the manifest does not list a file of one of
    /// these runs now, it never will.
    pub(crate) fn ended_runs(&self) -> HashSet<&str> {
        self.runs.iter().map(|run| &run.id).chain(&self.replaced).chain(&self.aborted).map(String::as_str).collect()
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &DatasetFile> {
        self.runs.iter().flat_map(|run| &run.files)
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.files().map(|file| file.path.as_str())
    }

    /// Removes all runs, and records them as replaced.
    pub(crate) fn remove_runs(&mut self) {
        self.replaced.extend(self.runs.drain(..).map(|run| run.id));
    }

    /// Removes the files that `is_removed` selects. A run that loses its last file is removed too, and recorded as
    /// replaced.
    pub(crate) fn remove_files(&mut self, is_removed: impl Fn(&DatasetFile) -> bool) {
        let loses_all = |run: &mut DatasetRun| {
            let had_files = !run.files.is_empty();
            run.files.retain(|file| !is_removed(file));
            had_files && run.files.is_empty()
        };
        self.replaced.extend(self.runs.extract_if(.., loses_all).map(|run| run.id));
    }

    /// Returns the spellings of the columns in the files, by trimmed lowercase name. Commits keep them equal in all runs
    /// with numbers, and in all runs with dates. A column has both if it has no values in one of the two kinds.
    pub(crate) fn spellings(&self) -> BTreeMap<String, Spelling> {
        let all = self.runs.iter().filter(|run| run.has_rows()).flat_map(|run| &run.spellings);
        let in_files = all.filter(|(name, _)| !self.partition_by.iter().any(|key| key.trim() == name.trim()));
        let mut merged = BTreeMap::<_, Spelling>::new();
        for (name, own) in in_files {
            let known = merged.entry(name.trim().to_lowercase()).or_default();
            let dated = if own.dates.is_some() { *own } else { *known };
            *known = Spelling { numbers: own.numbers.or(known.numbers), trim: own.trim, ..dated };
        }
        merged
    }

    /// Records each of `runs` as aborted, unless it has already ended.
    pub(crate) fn abort(&mut self, runs: &[String]) {
        let ended = self.ended_runs();
        let new: Vec<String> = runs.iter().filter(|id| !ended.contains(id.as_str())).cloned().collect();
        self.aborted.drain(..self.aborted.len().saturating_sub(ENDED_RUNS_MAX));
        self.aborted.extend(new);
    }

    /// Returns by how many entries the list of overwritten runs exceeds its limit. That many may be forgotten once
    /// their files are gone.
    pub(crate) fn excess_replaced(&self) -> usize {
        self.replaced.len().saturating_sub(ENDED_RUNS_MAX)
    }

    /// Trims the list of overwritten runs to its limit, oldest first, but keeps the runs whose files still have to be
    /// removed.
    pub(crate) fn forget_replaced(&mut self, has_files: impl Fn(&str) -> bool) {
        let excess = self.excess_replaced();
        self.replaced.extract_if(..excess, |id| !has_files(id)).for_each(drop);
    }

    /// Returns whether a commit has changed the dataset since a job read it. `is_replaced` selects the files that the
    /// job would remove.
    pub(crate) fn has_changed(&self, read: &DatasetRead, is_replaced: impl Fn(&DatasetFile) -> bool) -> bool {
        let is_read = |run: &DatasetRun| read.runs.contains(&run.id);
        if self.runs.iter().filter(|run| is_read(run)).count() < read.runs.len() {
            return true;
        }
        let partitions: HashSet<_> = read.partitions.iter().map(|directory| partition_key(directory)).collect();
        let is_in_read_partition =
            |file: &DatasetFile| partitions.is_empty() || partitions.contains(&partition_key(directory_of(&file.path)));
        let (known, added) = self.runs.split_at(self.runs.iter().rposition(is_read).map_or(0, |last| last + 1));
        // A read with partitions names the runs of its files, which does not show whether it preceded a deletion.
        if partitions.is_empty() && added.iter().any(|run| run.is_deletion) {
            return true;
        }
        let shares_partition =
            |run: &DatasetRun| !run.files_beside(is_in_read_partition, &self.partition_by, added).is_empty();
        let mut files = added.iter().flat_map(|run| &run.files);
        files.any(|file| file.rows > 0 && (is_in_read_partition(file) || is_replaced(file)))
            || (added.iter().any(DatasetRun::has_rows) && known.iter().filter(|run| is_read(run)).any(shares_partition))
    }
}
