//! Combines files into one table: turns partitions into columns, prunes files, and unifies their schemas.

use super::find::{FileOrigin, FoundFile, find, too_many_files};
use super::part::{PartReader, ReadyPart};
use crate::error::DatasetError;
use crate::folder::dataset_folders;
use quipu_calc::table::dataset::{OPENED_AT_ONCE, PathColumn, in_parallel, unite};
use quipu_calc::table::{INFER_ROWS_MAX, Inferred, TableError};
use quipu_spec::job::{ColumnType, Scalar};
use std::path::PathBuf;

/// Rows that are sampled from every file, in addition to the first rows of the table.
const ROWS_OF_EACH: u64 = 100;

/// A file with the values of the columns that come from its path.
type Valued = (FoundFile, Vec<Option<String>>);

impl PartReader<'_> {
    /// Returns the parts of the table and its schema.
    pub(super) fn table(&self, paths: &[PathBuf]) -> Result<(Vec<ReadyPart>, Inferred), DatasetError> {
        let (files, is_one) = find(paths, &self.storage.stores, self.options.limits.table_files_max)?;
        let listed = files.len();
        let (columns, files) = self.path_columns(files, !(is_one || self.options.no_partitions));
        if let ([(file, _)], []) = (&files[..], &columns[..]) {
            let failure = |error: TableError| DatasetError::Table(error.in_part(&file.name));
            let ready = self.prepare(file, Vec::new())?;
            let mut inferred = self.infer(&ready, INFER_ROWS_MAX).map_err(failure)?;
            inferred.apply_types(&self.options.types_text()).map_err(failure)?;
            return Ok((vec![ready], inferred));
        }
        let files = self.prune(files, &columns)?;
        if files.len() > self.options.limits.table_files_max {
            return Err(too_many_files(self.options.limits.table_files_max));
        }
        let parts =
            self.look_at(&files, &columns[..columns.len() - usize::from(self.options.file_column.is_some())])?;
        let named: Vec<_> = parts.iter().map(|(ready, inferred)| (ready.part.name.as_str(), inferred)).collect();
        self.check_file_column(&named, &columns)?;
        let mut united = unite(&named, &columns, &self.options.types_text())?;
        if files.len() < listed {
            united.notes.insert(0, format!("--where leaves {} of {listed} files to read", files.len()));
        }
        Ok((parts.into_iter().map(|(ready, _)| ready).collect(), united))
    }

    fn path_columns(&self, files: Vec<FoundFile>, has_partitions: bool) -> (Vec<PathColumn>, Vec<Valued>) {
        let (mut keys, mut valued) = (Vec::<String>::new(), Vec::<Valued>::new());
        for file in files {
            let mut values = vec![None; keys.len()];
            for (key, value) in if has_partitions { file.partitions() } else { Vec::new() } {
                match keys.iter().position(|known| *known == key) {
                    Some(place) => values[place] = value,
                    None => {
                        keys.push(key);
                        values.push(value);
                    }
                }
            }
            valued.push((file, values));
        }
        for (file, values) in &mut valued {
            values.resize(keys.len(), None);
            values.extend(self.options.file_column.as_ref().map(|_| Some(file.name.clone())));
        }
        // Quipu never pads numbers, so in its own datasets a leading zero means text.
        let may_pad = valued.iter().all(|(file, _)| dataset_folders(&file.name).is_empty());
        let types = self.options.types_text();
        let column = |(place, key): (usize, &String)| {
            let values = valued.iter().filter_map(|(_, values)| values[place].as_deref()).collect();
            PathColumn::new(key, &values, may_pad, &types)
        };
        let mut columns: Vec<_> = keys.iter().chain(&self.options.file_column).enumerate().map(column).collect();
        if let Some(PathColumn(of_names)) = columns.get_mut(keys.len()) {
            of_names.ty = ColumnType::String;
        }
        (columns, valued)
    }

    /// Drops the files whose partition values rule out the condition. If none is left, keeps the first for its schema.
    fn prune(&self, files: Vec<Valued>, columns: &[PathColumn]) -> Result<Vec<Valued>, DatasetError> {
        let mut kept = Vec::new();
        let are_alike = |one: &Valued, other: &Valued| one.1 == other.1 && one.0.partitions() == other.0.partitions();
        for alike in files.chunk_by(are_alike) {
            let ((file, values), mut known) = (&alike[0], self.options.usage.bindings.clone());
            for (column, text) in columns.iter().zip(values) {
                let value =
                    column.value(text.as_deref()).map_err(|error| DatasetError::Table(error.in_part(&file.name)))?;
                let is_null =
                    || file.is_below(&column.0.name) && !self.options.usage.replaced_nulls.contains(&column.0.variable);
                if value != Scalar::Empty || is_null() {
                    known.push((column.0.variable.clone(), value));
                }
            }
            if !self.options.usage.condition.excludes(&known) {
                kept.extend_from_slice(alike);
            }
        }
        Ok(if kept.is_empty() { files.into_iter().take(1).collect() } else { kept })
    }

    fn look_at(&self, files: &[Valued], keys: &[PathColumn]) -> Result<Vec<(ReadyPart, Inferred)>, DatasetError> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let is_far = files.iter().any(|(file, _)| matches!(file.origin, FileOrigin::Object(_)));
        let threads = if is_far { cores.max(OPENED_AT_ONCE) } else { cores };
        let has_failed = std::sync::OnceLock::new();
        let look = |(file, values): &Valued| -> Result<_, DatasetError> {
            let ready = self.prepare(file, values.clone())?;
            let Some(inferred) = self.infer_unless_empty(&ready, ROWS_OF_EACH)? else { return Ok(None) };
            check_own_columns(file, &inferred, keys)?;
            Ok(Some((ready, inferred)))
        };
        let looked = in_parallel(files, threads, |file| match has_failed.get() {
            Some(()) => Ok(None),
            None => look(file).inspect_err(|_| *has_failed.get_or_init(|| ())),
        });
        let mut parts: Vec<_> = looked.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?;
        let mut lacking = INFER_ROWS_MAX;
        for (ready, inferred) in &mut parts {
            if !inferred.is_whole && inferred.rows_seen < lacking {
                *inferred =
                    self.infer(ready, lacking).map_err(|error| DatasetError::Table(error.in_part(&ready.part.name)))?;
            }
            lacking = lacking.saturating_sub(inferred.rows_seen);
        }
        if parts.is_empty() { Err(DatasetError::data("all files of the table are empty")) } else { Ok(parts) }
    }

    fn check_file_column(&self, parts: &[(&str, &Inferred)], of_paths: &[PathColumn]) -> Result<(), DatasetError> {
        let Some(name) = &self.options.file_column else { return Ok(()) };
        let all =
            parts.iter().flat_map(|(_, part)| &part.schema.columns).chain(of_paths.iter().map(|column| &column.0));
        match all.filter(|column| column.name == *name).count() {
            1 => Ok(()),
            _ => Err(DatasetError::options(format!("--file-column: the table has a column {name:?} already"))),
        }
    }
}

/// Refuses a file whose own column would be hidden by a partition column that its path lacks.
fn check_own_columns(file: &FoundFile, own: &Inferred, keys: &[PathColumn]) -> Result<(), DatasetError> {
    let is_own = |key: &str| own.rows_seen > 0 && own.schema.columns.iter().any(|column| column.name == key);
    let Some(key) = keys.iter().map(|key| &key.0.name).find(|key| is_own(key) && !file.is_below(key)) else {
        return Ok(());
    };
    let message = format!("{} has a column {key:?}, which other files get from their directories {key}=..", file.name);
    Err(DatasetError::InvalidData {
        message,
        hint: Some(
            "move its rows into such directories, or read it separately; --no-partitions takes no column from directories",
        ),
    })
}
