//! Gives the warnings that depend on which rows a run has written, and so follow its commit.

use super::DatasetWriter;
use super::drift::committed_drift;
use crate::dir::layout::name_of;
use crate::dir::{DatasetDir, Manifest};
use quipu_spec::dataset::{CommitMode, directory_of};
use std::collections::{BTreeSet, HashSet};

/// The checks to make after a run's commit.
pub struct CommitReview {
    dir: DatasetDir,
    run: String,
    /// Whether the run may have another schema than the rows that its commit keeps.
    may_drift: bool,
    /// The names of the input columns without a value in the sampled rows.
    untyped: Vec<String>,
    /// The names of the files that the job has read, if it replaces some partitions of its own input.
    rewritten: HashSet<String>,
}

impl CommitReview {
    /// Returns the warnings. Call it after the commit. This method blocks.
    pub fn warnings(&self) -> Vec<String> {
        let Ok(manifest) = self.dir.manifest().map(|seen| seen.manifest) else { return Vec::new() };
        let mut warnings = Vec::from_iter(self.kept_input(&manifest));
        if self.may_drift {
            warnings.extend(committed_drift(&self.run, &self.untyped, manifest, &self.dir));
        }
        warnings
    }

    /// Warns if a rewrite has removed or moved all rows of a partition, which therefore was not replaced.
    fn kept_input(&self, manifest: &Manifest) -> Option<String> {
        let kept = manifest.files().filter(|file| file.rows > 0 && self.rewritten.contains(name_of(&file.path)));
        let kept = BTreeSet::from_iter(kept.map(|file| directory_of(&file.path)));
        let more = if kept.len() > 1 { format!(" (and {} more)", kept.len() - 1) } else { String::new() };
        Some(format!(
            "{}{more} keeps its old rows, because the job read that partition but wrote no rows to it; to remove such \
             rows, rewrite the whole dataset with --overwrite",
            self.dir.at(kept.first()?)
        ))
    }
}

impl DatasetWriter {
    /// Takes the checks to make after the commit, if any can give a warning.
    pub fn take_review(&mut self) -> Option<CommitReview> {
        let is_rewrite = self.mode == CommitMode::OverwritePartitions && self.has_read_output() && !self.is_repeat;
        let rewritten = if is_rewrite { std::mem::take(&mut self.input_files) } else { HashSet::new() };
        let may_drift = self.warnings.may_drift;
        (may_drift || !rewritten.is_empty()).then(|| CommitReview {
            dir: self.dir.clone(),
            run: self.run.id.clone(),
            may_drift,
            untyped: self.empty_columns.clone(),
            rewritten,
        })
    }
}
