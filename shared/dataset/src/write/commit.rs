//! Commits a run: computes the new manifest, replaces the stored manifest by compare-and-swap, and publishes the run's
//! files.

use super::enums::keeps_rows;
use super::overlap::NearbyData;
use super::{DatasetWriter, RunWarnings, typed_program};
use crate::dir::layout::{PRIVATE_DIR, commit_marker, staged_path};
use crate::dir::{COMMIT_TRIES_MAX, DatasetRun, Manifest, Selection, StoredFile, back_off, marked_runs};
use crate::error::DatasetError;
use crate::read::selects_rows;
use quipu_calc::run_ids::identity_of;
use quipu_calc::table::columnar::same_name;
use quipu_calc::table::dataset::may_append;
use quipu_node::objects::{ObjectError, is_url};
use quipu_spec::dataset::{CommitMode, DatasetFile, DatasetRead, run_of};
use std::collections::{BTreeSet, HashSet};
use std::io;

/// The maximum number of manifest writes without a response from the object store, after which the commit gives up.
const UNANSWERED_WRITES_MAX: usize = 3;

/// The files in the directory before a commit.
struct Inventory {
    private: Vec<StoredFile>,
    /// The published files. They are listed only if some files of the run are not staged.
    published: Vec<StoredFile>,
}

impl DatasetWriter {
    /// Checks that the directory's current contents allow this run, and returns warnings about them. Returns `None` if
    /// the run is already committed.
    pub(super) fn check(&self) -> Result<Option<RunWarnings>, DatasetError> {
        self.check_nested_partitions()?;
        let dir = &self.dir;
        let (seen, (nearby, private)) =
            dir.run_both(|| dir.manifest(), || dir.run_both(|| self.nearby_data(), || dir.list(Selection::Private)));
        let manifest = seen?.manifest;
        if self.is_in(&manifest)? {
            return Ok(None);
        }
        self.manifest_after(&manifest)?;
        let (nearby, private) = (nearby?, private.unwrap_or_default());
        let mut warnings = self.check_overlap(&manifest, &nearby)?;
        if self.mode != CommitMode::Overwrite {
            warnings.advisories.extend(dir.hide_restored(&manifest, &nearby.visible, &private)?);
        }
        let (advisories, may_drift) = self.review_columns(&manifest);
        warnings.advisories.extend(advisories);
        warnings.may_drift = may_drift;
        // Workers test conditional writes themselves. If this client were killed during that test, no job would exist
        // to remove the test's object.
        if self.options.direct && !self.is_on_worker {
            self.dir.check_writable(&self.run.id)?;
        } else {
            self.check_conditions()?;
        }
        // Ignore errors in removing the files of dead runs: this run does not depend on their removal, and
        // `quipu dataset clean` reports the errors.
        let _ = dir.reclaim_among(&manifest, &private);
        Ok(Some(warnings))
    }

    /// Fails if the commit needs conditional writes and the object store does not support them.
    pub(super) fn check_conditions(&self) -> Result<(), DatasetError> {
        // Ignore a failed probe if another attempt has committed the run, because that commit removes the probe's
        // object.
        if let Err(error) = self.dir.probe(&self.run.id)
            && (matches!(error, DatasetError::Object { error: ObjectError::Unavailable(_), .. })
                || !self.is_in(&self.dir.manifest()?.manifest)?)
        {
            return Err(error);
        }
        Ok(())
    }

    /// Returns the manifest with this run added.
    fn manifest_after(&self, old: &Manifest) -> Result<Manifest, DatasetError> {
        let (format, partition_by) = (self.splitter.format, self.splitter.partition_by.clone());
        if old.has_aborted(&self.run.id) {
            return Err(self.dir.aborted(&self.run.id));
        }
        let (mut run, mut new) = (self.run.clone(), old.clone());
        self.check_decimal_partitions(&run)?;
        self.correct_partition_types(&mut run);
        let is_alike = (old.format, &old.partition_by) == (format, &partition_by);
        if is_alike && keeps_rows(self.mode) {
            run.share_date_order(&partition_by, &mut new.runs);
        }
        let replaced: HashSet<String> = match self.mode {
            CommitMode::OverwritePartitions => {
                run.files_beside(|file| file.rows > 0, &partition_by, &new.runs).into_iter().map(Into::into).collect()
            }
            _ => HashSet::new(),
        };
        let replaces = |path: &str| self.mode == CommitMode::Overwrite || replaced.contains(path);
        let read = if self.mode.replaces_rows() { self.read.as_ref() } else { None };
        let conflicts = |read: &DatasetRead| {
            read.patterns.iter().any(|pattern| selects_rows(pattern, old))
                || (!read.is_search() && new.has_changed(read, |file| replaces(&file.path)))
        };
        if read.is_some_and(conflicts) {
            return Err(DatasetError::InvalidData {
                message: format!("conflict: another commit has changed {} since this job read it", self.dir.root),
                hint: Some(
                    "nothing was overwritten; run the command again, so that it reads the current rows. If that fails \
                     too, check that the client has the same mount as the workers",
                ),
            });
        }
        (new.format, new.partition_by) = (format, partition_by);
        match self.mode {
            _ if !old.has_dataset() => {}
            CommitMode::Create if is_alike && !old.partition_by.is_empty() => {
                let hint = "give --append, --overwrite-partitions, or --overwrite to replace all partitions";
                return Err(self.refusal("already", hint));
            }
            CommitMode::Create => return Err(self.refusal("already", "give --overwrite or --append")),
            CommitMode::Overwrite => new.remove_runs(),
            CommitMode::Append | CommitMode::OverwritePartitions if !is_alike => {
                let hint = match self.mode {
                    CommitMode::Append => {
                        "--append needs the same format (-O, or --rows-as of submit) and --partition-by"
                    }
                    _ => "--overwrite-partitions needs the same format and --partition-by",
                };
                return Err(
                    self.refusal(&format!("as {:?} with the partitions {:?}", old.format, old.partition_by), hint)
                );
            }
            CommitMode::Append | CommitMode::OverwritePartitions => new.remove_files(|file| replaces(&file.path)),
        }
        if self.mode == CommitMode::OverwritePartitions {
            self.check_partitions(&run, &new)?;
        }
        self.check_durations(&run, &new)?;
        // Leave `ENUM` columns that were written as binary out of `columns`, because binary columns have no formula
        // type.
        let is_bytes = |ty: &String| matches!(ty.as_str(), "Binary" | "LargeBinary" | "BinaryView");
        run.columns.retain(|name, _| !self.run.types.get(name).is_some_and(is_bytes));
        // The types of earlier files without rows may be only guesses, which other programs would apply to the new rows.
        let is_guess = |old: &DatasetRun| {
            (&old.types, &old.columns) != (&run.types, &run.columns)
                && matches!(&old.files[..], [file] if file.rows == 0)
        };
        if run.has_rows() && new.runs.iter().any(is_guess) {
            new.remove_files(|file| file.rows == 0);
        }
        match self.check_types(&new) {
            // The types conflict, but the run has no rows, so its types may be only guesses. Drop the types and the
            // run's empty file instead of failing.
            Err(_) if !run.has_rows() => {
                (run.files, run.types, run.columns) = Default::default();
            }
            checked => checked?,
        }
        if !new.partition_by.is_empty() {
            // Do not mix a file without rows with partitioned files. That file is in no partition directory, and other
            // programs fail to read the mixture.
            if run.has_rows() {
                new.remove_files(|file| file.rows == 0);
            } else if new.files().next().is_some() {
                run.files.clear();
            }
        }
        new.runs.push(run);
        Ok(new)
    }

    pub(super) fn refusal(&self, what: &str, hint: &'static str) -> DatasetError {
        DatasetError::InvalidData { message: format!("{} holds a dataset {what}", self.dir.root), hint: Some(hint) }
    }

    /// Fails if a partition in `kept` may be one that `run` should replace.
    fn check_partitions(&self, run: &DatasetRun, kept: &Manifest) -> Result<(), DatasetError> {
        let decimals = typed_program(&self.spec, &self.limits).map(|own| own.varying_decimals()).unwrap_or_default();
        for (level, name) in kept.partition_by.iter().enumerate() {
            let is_decimal = decimals.iter().any(|own| same_name(own, name));
            if let Some([old, new]) =
                kept.runs.iter().find_map(|old| run.incomparable_types(old, (level, name), is_decimal))
            {
                let (old, new) = (old.name(), new.name());
                return Err(self.refusal(
                    &format!(
                        "whose partition column {name:?} is {old}, and not {new}, so the partitions cannot be compared"
                    ),
                    "nothing was overwritten; give the column the same type, with --types or --date-order; decimals need \
                     a fixed number of places, such as decimal(2)",
                ));
            }
        }
        Ok(())
    }

    /// Fails if one of this run's column types cannot be read together with the same column of the runs in `kept`.
    fn check_types(&self, kept: &Manifest) -> Result<(), DatasetError> {
        let stored_types: BTreeSet<_> =
            kept.runs.iter().filter(|run| !run.files.is_empty()).flat_map(|run| &run.types).collect();
        for (name, old) in stored_types {
            let respelled = || self.run.types.iter().find(|(own, _)| same_name(own, name)).map(|(_, new)| new);
            if let Some(new) = self.run.types.get(name).or_else(respelled).filter(|new| !are_read_together(old, new)) {
                return Err(self.type_conflict(name, old, new));
            }
        }
        Ok(())
    }

    pub(super) fn type_conflict(&self, column: &str, old: &str, new: &str) -> DatasetError {
        let hint = if [old, new].contains(&"Utf8") {
            "nothing was appended; give the column the same type, with a conversion in --set or with --types; a column \
             without values in CSV or NDJSON may be taken as Utf8"
        } else {
            "nothing was appended; give the column the same type, with a conversion in --set or with --types"
        };
        self.refusal(&format!("whose column {column:?} is {old}, and not {new}"), hint)
    }

    /// Lists the files in the dataset's directory. In an object store, it first writes the commit marker, which a
    /// concurrent abort looks for.
    fn take_inventory(&self) -> Result<Inventory, DatasetError> {
        if is_url(&self.dir.root) && !self.dir.is_unconditional {
            self.dir.mark(&commit_marker(&self.run.id))?;
        }
        let mut inventory = Inventory { private: self.dir.list(Selection::Private)?, published: Vec::new() };
        if self.staged_files(&inventory).len() < self.run.files.len() {
            inventory.published = self.dir.list(Selection::Published)?;
        }
        Ok(inventory)
    }

    fn staged_files(&self, inventory: &Inventory) -> Vec<&DatasetFile> {
        let private: HashSet<&str> = inventory.private.iter().map(|file| file.path.as_str()).collect();
        self.run.files.iter().filter(|file| private.contains(staged_path(&file.path).as_str())).collect()
    }

    fn missing_files(&self, inventory: &Inventory) -> Vec<&DatasetFile> {
        // Accept a file that exists under its final name too. Workers write final names directly if they run an earlier
        // release, or if the client commits the job.
        let staged = self.staged_files(inventory);
        let published = inventory.published.iter().map(|file| file.path.as_str());
        let found: HashSet<&str> = staged.iter().map(|file| file.path.as_str()).chain(published).collect();
        self.run.files.iter().filter(|file| !found.contains(file.path.as_str())).collect()
    }

    /// Returns the paths of the run's files that exist neither as staged nor as published files.
    pub(super) fn missing_paths(&self) -> Result<Vec<String>, DatasetError> {
        Ok(self.missing_files(&self.take_inventory()?).into_iter().map(|file| file.path.clone()).collect())
    }

    /// Checks that the run is not aborted, and that all its files exist and can be published.
    fn prepare(
        &self,
        inventory: &Inventory,
        manifest: &Manifest,
        nearby: Option<Result<NearbyData, DatasetError>>,
    ) -> Result<(), DatasetError> {
        if marked_runs(&inventory.private).contains(&self.run.id) {
            return Err(self.dir.aborted(&self.run.id));
        }
        // A written file can be missing here if the writer's machine has a different directory under the same path.
        if let Some(missing) = self.missing_files(inventory).first() {
            let writer = if self.options.direct { "a worker" } else { "this command" };
            return Err(DatasetError::InvalidData {
                message: format!("{writer} wrote {}, which is not there", self.dir.at(&missing.path)),
                hint: Some("nothing was committed; --direct needs a directory that this machine and all workers share"),
            });
        }
        if let Some(nearby) = nearby {
            self.check_overlap(manifest, &nearby?)?;
        }
        self.dir.prepare_publication(&self.staged_files(inventory))
    }

    /// Commits and publishes the run. Returns a manifest that was read after the commit.
    pub(super) fn commit(&mut self) -> Result<Manifest, DatasetError> {
        // List the files before reading the manifest, so that the manifest records any listed file that another attempt
        // has published.
        let inventory = self.take_inventory()?;
        self.dir.record_directory(&mut self.run);
        // `replaced` is the manifest that the last write tried to replace. `errors` holds the errors of writes that may
        // nevertheless have succeeded.
        let (mut replaced, mut errors) = (Manifest::default(), Vec::new());
        // Check for overlaps here, because only now are the replaced partitions known. In an object store,
        // `WorkerRun::recheck` skips its own overlap check and relies on this one.
        let checks_overlap = self.mode.replaces_rows() || (self.is_on_worker && is_url(&self.dir.root));
        // Other files never prevent an append.
        self.lists_other_files = self.mode != CommitMode::Append;
        for tries in 0..COMMIT_TRIES_MAX {
            back_off(tries);
            let nearby = || (checks_overlap && tries == 0).then(|| self.nearby_data());
            let (seen, nearby) = self.dir.run_both(|| self.dir.manifest(), nearby);
            let seen = seen.map_err(|error| self.in_doubt(error))?;
            // Check whether the run is already committed: an earlier write may have succeeded although its response was
            // lost, or although its own retry reported a conflict.
            if self.is_in(&seen.manifest)? {
                self.may_count = true;
                return self.publish(&replaced);
            }
            let is_unanswered =
                |error: &_| matches!(error, DatasetError::Object { error: ObjectError::Unavailable(_), .. });
            self.may_count = errors.iter().any(is_unanswered);
            let is_last = errors.len() == UNANSWERED_WRITES_MAX;
            if let Some(error) = errors.pop_if(|error| is_last || !is_unanswered(error)) {
                return Err(self.in_doubt(error));
            }
            let mut new = self.manifest_after(&seen.manifest)?;
            self.unless_read_failed(self.unite_text(&mut new)).map_err(|error| self.in_doubt(error))?;
            self.dir.track_mounts(&seen.manifest, &mut new).map_err(|error| self.in_doubt(error))?;
            if tries == 0 {
                self.dir.check_linked_partitions(&self.run)?;
                self.prepare(&inventory, &seen.manifest, nearby)?;
            }
            if self.mode.replaces_rows() && !self.may_count {
                self.dir.check_removal(&seen.manifest, &new, &self.run.id)?;
            }
            new.abort(&marked_runs(&inventory.private));
            if self.mode.replaces_rows() && new.excess_replaced() > 0 {
                let published = self.dir.list(Selection::Published).map_err(|error| self.in_doubt(error))?;
                let stored = inventory.private.iter().chain(&published).filter_map(StoredFile::run);
                let stored: HashSet<&str> = stored.chain(seen.manifest.paths().filter_map(run_of)).collect();
                new.forget_replaced(|run| stored.contains(run));
            }
            self.may_count = true;
            // Retrying the write is safe, because at most one of two conditional writes against the same version
            // succeeds.
            match self.dir.replace_manifest(&seen, &new, &self.run.id) {
                Ok(true) => return self.publish(&seen.manifest),
                Ok(false) => {}
                Err(error) => errors.push(error),
            }
            replaced = seen.manifest;
        }
        Err(DatasetError::Contended { root: self.dir.root.clone() })
    }

    /// Extends an error of the storage to say that the manifest may have been written anyway, if that is so.
    fn in_doubt(&self, error: DatasetError) -> DatasetError {
        let note = format!("the rows may be committed: repeat the run only if the manifest lacks {}", self.run.id);
        match error {
            _ if !self.may_count => error,
            DatasetError::Object { url, error } => DatasetError::Object { url, error: error.with_note(&note) },
            DatasetError::Read { path, error } => {
                DatasetError::Read { path, error: io::Error::new(error.kind(), format!("{error}; {note}")) }
            }
            error => error,
        }
    }

    /// Publishes the committed run's files, and removes the files that it replaces. `replaced` is the manifest from
    /// before the commit. Returns a manifest that was read after it.
    pub(super) fn publish(&self, replaced: &Manifest) -> Result<Manifest, DatasetError> {
        let cleanup = |error| DatasetError::Cleanup(Box::new(error));
        let (failures, latest) =
            self.dir.reconcile_replacing(&[], &Vec::from_iter(replaced.paths())).map_err(cleanup)?;
        // Ignore failures for files in `_quipu/`, because those files do not affect what readers see. An append only
        // warns of failures for the files of other runs.
        let is_own = |path: &str| run_of(path).map(identity_of) == Some(identity_of(&self.run.id));
        for (path, error) in failures.into_iter().filter(|(path, _)| !path.starts_with(PRIVATE_DIR)) {
            if self.mode.replaces_rows() || is_own(&path) {
                return Err(cleanup(error));
            }
            self.warnings.unfinished.get_or_init(|| {
                format!(
                    "{error}; the new rows are committed, but another run's commit could not be completed, so other \
                     programs may read wrong rows; `quipu dataset clean` completes it"
                )
            });
        }
        Ok(latest)
    }
}

/// Returns whether a column of the Arrow type named `other` may be appended to a column of the type named `one`.
pub(super) fn are_read_together(one: &str, other: &str) -> bool {
    one == other || one.parse().ok().zip(other.parse().ok()).is_some_and(|(one, other)| may_append(&one, &other))
}
