//! Recognises the tables of other programs in a run's directory, as readers of the directory would.

use super::{DatasetWriter, output_types, typed_program};
use crate::read::{decompressed_head, detect_format, format_of_name};
use quipu_node::objects::is_url;
use quipu_spec::job::TableFormat;
use std::cell::OnceCell;
use std::collections::HashSet;
use std::ffi::OsString;
use std::path::Path;

/// The maximum number of files that are opened, because their names show no format.
const OPENED_MAX: usize = 32;
/// The same for one extension, so that many images or logs do not hide a table.
const OPENED_PER_EXTENSION_MAX: usize = 8;

pub(super) struct ForeignFormats<'a> {
    writer: &'a DatasetWriter,
    /// The extension of each file that was opened.
    opened: Vec<OsString>,
    /// The trimmed lowercase names of the run's columns.
    columns: OnceCell<HashSet<String>>,
}

impl<'a> ForeignFormats<'a> {
    pub(super) fn new(writer: &'a DatasetWriter) -> Self {
        Self { writer, opened: Vec::new(), columns: OnceCell::new() }
    }

    /// Returns the format of the file at the relative `path`, or `None` if it is not known to be a table.
    pub(super) fn format(&mut self, path: &str) -> Option<TableFormat> {
        format_of_name(path).or_else(|| {
            let head = self.head(path)?;
            detect_format("", &head).ok().filter(|format| *format != TableFormat::Csv || self.shares_a_column(&head))
        })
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
        decompressed_head(dir.open_file(path).ok()??).ok()
    }

    /// Returns whether the first line of a text names a column of the run. Readers skip other texts.
    fn shares_a_column(&self, head: &[u8]) -> bool {
        let fold = |name: &str| name.trim_matches(['\u{feff}', '"', ' ']).to_lowercase();
        let columns = self.columns.get_or_init(|| {
            let program = typed_program(&self.writer.spec, &self.writer.limits);
            output_types(program.as_ref()).keys().map(|name| fold(name)).collect()
        });
        let text = String::from_utf8_lossy(head);
        let header = text.trim_start().lines().next().unwrap_or_default();
        header.split([',', ';', '\t', '|']).any(|name| columns.contains(&fold(name)))
    }
}
