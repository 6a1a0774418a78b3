//! Recognises the tables of other programs in a run's directory, as readers of the directory would.

use super::{DatasetWriter, output_types, typed_program};
use crate::read::{decoded_head, detect_format, format_of_name, is_spreadsheet};
use quipu_node::objects::is_url;
use quipu_spec::job::{JobKind, RowFormat, TableFormat};
use std::cell::OnceCell;
use std::collections::HashSet;
use std::ffi::OsString;
use std::path::Path;

/// The maximum number of files that are opened, because their names show no format.
const OPENED_MAX: usize = 32;
/// The same for one extension, so that many images or logs do not hide a table.
const OPENED_PER_EXTENSION_MAX: usize = 8;
/// The number of lines in which a header is looked for, because a title may precede it.
const HEADER_LINES_MAX: usize = 20;

/// The format of another program's table, compared with that of the run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ForeignTable {
    /// It has another format, or is a text that may be a log or metadata.
    Different,
    Alike,
}

pub(super) struct ForeignFormats<'a> {
    writer: &'a DatasetWriter,
    /// The extension of each file that was opened.
    opened: Vec<OsString>,
    /// The trimmed lowercase names of the job's input and output columns.
    columns: OnceCell<HashSet<String>>,
}

impl<'a> ForeignFormats<'a> {
    pub(super) fn new(writer: &'a DatasetWriter) -> Self {
        Self { writer, opened: Vec::new(), columns: OnceCell::new() }
    }

    /// Classifies the file at the relative `path`. Returns `None` if it is not known to be a table.
    pub(super) fn classify(&mut self, path: &str) -> Option<ForeignTable> {
        let named = format_of_name(path);
        // JSON is as often metadata as it is a table.
        let head = if named.is_none() || path.ends_with(".json") { self.head(path) } else { None };
        let Some(head) = head else { return named.map(|format| self.compare(format)) };
        if is_spreadsheet(&head) {
            return Some(self.compare(TableFormat::Csv));
        }
        let text = String::from_utf8_lossy(&head).to_lowercase();
        let is_json = text.trim_start_matches(['[', ' ', '\t', '\r', '\n']).starts_with('{');
        let lines = text.split(['\r', '\n']).filter(|line| !line.is_empty());
        match detect_format("", &head).ok()? {
            format if format.is_columnar() => Some(self.compare(format)),
            _ if is_json && self.has_known_key(&text) => Some(self.compare(TableFormat::Ndjson)),
            _ if is_json => Some(ForeignTable::Different),
            _ => lines.take(HEADER_LINES_MAX).filter_map(|line| self.classify_header(line)).max(),
        }
    }

    fn compare(&self, format: TableFormat) -> ForeignTable {
        match (format, self.writer.splitter.format) {
            (TableFormat::Csv, RowFormat::Csv)
            | (TableFormat::Ndjson, RowFormat::Ndjson)
            | (TableFormat::Parquet, RowFormat::Parquet) => ForeignTable::Alike,
            _ => ForeignTable::Different,
        }
    }

    fn head(&mut self, path: &str) -> Option<Vec<u8>> {
        let (dir, extension) = (&self.writer.dir, Path::new(path).extension().unwrap_or_default());
        let alike = self.opened.iter().filter(|other| *other == extension).count();
        // Opening a link to a pipe would block.
        let is_regular = || is_url(&dir.root) || Path::new(&dir.at(path)).is_file();
        if self.opened.len() == OPENED_MAX || alike == OPENED_PER_EXTENSION_MAX || !is_regular() {
            return None;
        }
        self.opened.push(extension.into());
        decoded_head(dir.open_file(path).ok()??).ok()
    }

    fn is_column(&self, name: &str) -> bool {
        let columns = self.columns.get_or_init(|| {
            let DatasetWriter { spec, limits, .. } = self.writer;
            let inputs = if let JobKind::Map { schema, .. } = &spec.kind { &schema.columns[..] } else { &[] };
            let outputs = output_types(typed_program(spec, limits).as_ref(), &[]);
            inputs
                .iter()
                .map(|column| &column.name)
                .chain(outputs.keys())
                .map(|name| name.trim().to_lowercase())
                .collect()
        });
        columns.contains(name.trim_matches(['"', ' ']))
    }

    fn has_known_key(&self, json: &str) -> bool {
        let mut keys = json.split(':').filter_map(|before| before.trim_end().strip_suffix('"')?.rsplit('"').next());
        keys.any(|key| self.is_column(key))
    }

    /// Classifies a text by one of its lines. Readers skip a text that has no column in common with the other files.
    fn classify_header(&self, line: &str) -> Option<ForeignTable> {
        // A Markdown table may describe the columns.
        if line.starts_with('|') {
            return None;
        }
        let names = line.split([',', ';', '\t', '|']);
        match names.clone().filter(|name| self.is_column(name)).count() {
            0 => None,
            known if 2 * known > names.count() => Some(self.compare(TableFormat::Csv)),
            _ => Some(ForeignTable::Different),
        }
    }
}
