//! Opens the table that a [`TableSource`] names.

use crate::{PlanError, PlanObserver};
use quipu_dataset::{Cancel, Dialect, OpenDataset, Quote, ReadOptions, SharedStorage, TableUse, TextEncoding};
use quipu_node::config::LimitsConfig;
use quipu_spec::error::Code;
use quipu_spec::query::{AsciiChar, TableSource};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// Opens tables, restricted to the directories and URLs that `storage` allows. Its methods block.
#[derive(Clone)]
pub struct TableOpener {
    /// The storage that may be read.
    pub storage: SharedStorage,
    /// Limits on files, copies and formulas.
    pub limits: Arc<LimitsConfig>,
    /// Cancels the opening of tables, and removes temporary copies.
    pub cancel: Cancel,
    /// Receives the warnings.
    pub observer: Arc<dyn PlanObserver>,
}

/// An open dataset, with a flag for whether the cluster reads it in place or needs an upload. The dataset may be a
/// temporary copy that is deleted on drop, so this value must outlive the job.
pub struct OpenTable {
    dataset: OpenDataset,
    /// Whether the nodes open the table's files by path, so that nothing is uploaded.
    pub(crate) shared: bool,
    /// Whether the table was specified as a directory or a glob pattern, which may match more files later.
    pub(crate) is_listed: bool,
}

impl Deref for OpenTable {
    type Target = OpenDataset;

    fn deref(&self) -> &OpenDataset {
        &self.dataset
    }
}

impl DerefMut for OpenTable {
    fn deref_mut(&mut self) -> &mut OpenDataset {
        &mut self.dataset
    }
}

impl TableOpener {
    /// Returns an opener with the permissions of this process's user.
    pub fn for_user(limits: &LimitsConfig, cancel: Cancel, observer: Arc<dyn PlanObserver>) -> Self {
        Self { storage: SharedStorage::for_user(limits), limits: Arc::new(limits.clone()), cancel, observer }
    }

    /// Opens a table, without reporting its warnings.
    ///
    /// # Errors
    /// An input is missing, malformed or not allowed, or the read options are not valid for the input.
    pub fn open(&self, source: &TableSource, usage: TableUse) -> Result<OpenTable, PlanError> {
        let options = read_options(source, usage, &self.limits)?;
        let dataset = quipu_dataset::open_within(&source.paths, &options, self.storage.clone(), &self.cancel)?;
        Ok(OpenTable { dataset, shared: source.shared, is_listed: !source.paths.iter().all(|path| path.is_file()) })
    }

    /// Opens a table, and reports its warnings prefixed with the table's name. It is used for all tables except the
    /// input of a `map` job.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_and_warn(&self, source: &TableSource, usage: TableUse) -> Result<OpenTable, PlanError> {
        let table = self.open(source, usage)?;
        table.advisories.iter().for_each(|text| self.observer.advise(text));
        for warning in table.warnings.iter().chain(&table.untyped_columns(&table.schema)) {
            self.observer.warn(&format!("{}: {warning}", table.name));
        }
        Ok(table)
    }
}

/// Parses the `encoding` option of a table, if it is set.
pub(crate) fn encoding(source: &TableSource) -> Result<Option<TextEncoding>, PlanError> {
    let known = |name: &String| {
        TextEncoding::for_label(name).ok_or_else(|| {
            let known = "use one such as auto, latin1, windows-1252, utf-16le or shift_jis";
            PlanError::new(Code::BadField, format!("{name:?} is not a known encoding; {known}"))
        })
    };
    source.encoding.as_ref().map(known).transpose()
}

fn read_options(source: &TableSource, usage: TableUse, limits: &LimitsConfig) -> Result<ReadOptions, PlanError> {
    let byte = |character: Option<AsciiChar>| character.map(|character| character.0);
    // The list of types is split at commas, and its names are trimmed.
    let is_plain = |name: &str| name.trim() == name && !name.contains([',', '`']);
    let column = |name: &str| if is_plain(name) { name.to_owned() } else { quipu_calc::syntax::quoted(name) };
    Ok(ReadOptions {
        format: source.format,
        delimiter: byte(source.delimiter),
        types: source.types.iter().map(|(name, ty)| format!("{}={}", column(name), ty.name())).collect(),
        dialect: Dialect {
            no_header: source.no_header,
            names: source.names.clone(),
            skip_lines: source.skip_lines,
            skip_footer: source.skip_footer,
            comment: byte(source.comment),
            quote: source.quote.map(|quote| Quote(byte(quote.0))),
            pad: source.pad,
            null: source.null.clone(),
            decimal: byte(source.decimal),
            thousands: byte(source.thousands),
            date_order: source.date_order,
            trim: source.trim,
            json_key: source.json_key.clone(),
            encoding: encoding(source)?,
        },
        sheet: source.sheet.clone(),
        file_column: source.file_column.clone(),
        no_partitions: source.no_partitions,
        shared: source.shared,
        usage,
        limits: limits.clone(),
    })
}
