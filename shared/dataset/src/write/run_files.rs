//! Reads the text files of a dataset's runs, for checks that the manifest alone cannot decide.

use super::DatasetWriter;
use crate::dir::DatasetRun;
use crate::dir::layout::staged_path;
use crate::error::DatasetError;
use parking_lot::Mutex;
use quipu_calc::table::columnar::same_name;
use quipu_calc::table::{InferOptions, InferRules, Inferred, RECORD_BYTES_MAX, infer_with, standard_json};
use quipu_spec::dataset::DatasetFile;
use quipu_spec::job::TableFormat;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::Arc;

/// The number of bytes of a file from which an unrecorded notation is inferred.
const SAMPLE_BYTES: usize = 256 * 1024;

/// Infers the schema of a file that a run wrote.
pub(super) fn infer_written(head: &[u8], is_whole: bool, options: InferOptions) -> Option<Inferred> {
    infer_with(head, is_whole, options, Arc::new(InferRules { has_header: true, ..InferRules::default() })).ok()
}

/// The first failure of the storage during a check. The checks pass over missing and malformed files, but must not
/// pass over a file that a later reader can read.
#[derive(Default)]
pub(super) struct ReadFailure(Mutex<Option<DatasetError>>);

impl ReadFailure {
    fn record(&self, path: &str, error: io::Error) -> io::Error {
        let kind = error.kind();
        if kind != io::ErrorKind::Interrupted {
            self.0.lock().get_or_insert(DatasetError::read(path, error));
        }
        kind.into()
    }
}

struct WatchedFile<'w> {
    source: Box<dyn Read>,
    path: String,
    failure: &'w ReadFailure,
}

impl Read for WatchedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.source.read(buffer).map_err(|error| self.failure.record(&self.path, error))
    }
}

impl DatasetWriter {
    /// Opens a run's file, staged or published. [`Self::unless_read_failed`] reports its errors.
    pub(super) fn open_file(&self, file: &DatasetFile) -> Option<impl Read> {
        // The file may be published between the first two attempts.
        [&file.path, &staged_path(&file.path), &file.path].into_iter().find_map(|relative| {
            let (path, failure) = (self.dir.at(relative), &self.read_failure);
            let source = self.dir.open_run_file(relative).map_err(|error| failure.record(&path, error)).ok()??;
            Some(WatchedFile { source, path, failure })
        })
    }

    /// Returns the outcome of a check, unless the storage failed while the check read a file.
    pub(super) fn unless_read_failed(&self, checked: Result<(), DatasetError>) -> Result<(), DatasetError> {
        self.read_failure.0.lock().take().map_or(checked, Err)
    }

    /// Returns the start of the run's largest file, and whether that is the whole file.
    pub(super) fn sample(&self, run: &DatasetRun) -> Option<(Vec<u8>, bool)> {
        let (file, mut head) = (run.files.iter().max_by_key(|file| file.rows)?, Vec::new());
        let is_whole = self.open_file(file)?.take(SAMPLE_BYTES as u64).read_to_end(&mut head).ok()? < SAMPLE_BYTES;
        Some((head, is_whole))
    }

    /// Returns the first result of `find` for the records of a CSV file, from its header on. The outer `None` means that
    /// the file cannot be read.
    pub(super) fn first_record<T>(
        &self,
        file: &DatasetFile,
        delimiter: u8,
        find: &mut dyn FnMut(&csv::ByteRecord) -> Option<T>,
    ) -> Option<Option<T>> {
        let (source, mut record) = (self.open_file(file)?.take(RECORD_BYTES_MAX), csv::ByteRecord::new());
        let mut reader =
            csv::ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(source);
        while reader.read_byte_record(&mut record).ok()? && reader.get_ref().limit() > 0 {
            if let Some(found) = find(&record) {
                return Some(Some(found));
            }
            reader.get_mut().set_limit(RECORD_BYTES_MAX);
        }
        (reader.get_ref().limit() > 0).then_some(None)
    }

    /// Like [`Self::first_record`], for the cells of the column `name`. `find` also gets whether the cell is text,
    /// which alone has a spelling: any cell of CSV, or a JSON string.
    pub(super) fn first_cell(
        &self,
        file: &DatasetFile,
        name: &str,
        options: InferOptions,
        find: &mut dyn FnMut(&str, bool) -> Option<bool>,
    ) -> Option<Option<bool>> {
        if options.format == TableFormat::Csv {
            let mut position = None;
            return self.first_record(file, options.delimiter, &mut |record| {
                let Some(index) = position else {
                    position = record.iter().position(|header| same_name(&String::from_utf8_lossy(header), name));
                    return position.is_none().then_some(false);
                };
                find(str::from_utf8(record.get(index)?).ok()?, true)
            });
        }
        let (mut lines, mut line) = (BufReader::new(self.open_file(file)?), Vec::new());
        while (&mut lines).take(RECORD_BYTES_MAX).read_until(b'\n', &mut line).ok()? > 0 {
            let json = standard_json(&line);
            let object: BTreeMap<String, &RawValue> = serde_json::from_slice(&json).ok()?;
            let mut cells = object.iter().filter(|(key, _)| same_name(key, name));
            let found = cells.find_map(|(_, cell)| match serde_json::from_str::<Option<String>>(cell.get()) {
                Ok(text) => find(&text?, true),
                Err(_) => find(cell.get(), false),
            });
            if let Some(found) = found {
                return Some(Some(found));
            }
            line.clear();
        }
        Some(None)
    }
}
