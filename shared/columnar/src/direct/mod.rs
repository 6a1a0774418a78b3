//! Decodes the requested rows of flat Parquet columns, and of the fields of structs, from their pages straight into a block.
//!
//! Lists, strings in `DELTA_BYTE_ARRAY` and rare types go through the `parquet` crate's Arrow reader, which cannot cheaply decode
//! scattered rows or keep their strings dictionary-encoded, as this module does.

mod output;

use super::cells::{Faults, check_unsigned, finish_moments, is_valid_moment, too_long};
use super::guard::guarded;
use super::nested::type_at;
use super::parquet_file::ParquetFile;
use super::statistics::{covers, ends};
use arrow_schema::DataType;
use parquet::basic::EncodingMask;
use quipu_kernel::columns::make_canonical;
use quipu_pages::{
    CheckedPages, ChunkReader, DecodedCells, KeptPages, PageCharges, SharedSource, Storage, small_chunks,
};
use quipu_spec::block::Column;
use quipu_spec::job::{TableColumn, TableFormat};
use quipu_table_base::{STRING_CELL_BYTES_MAX, TableError, shorten};
use std::ops::Range;
use std::sync::Arc;

pub(super) use output::{OutputColumn, has_short_rows};

/// Maximum total size of the chunks that are read together under a predicate, which may leave no row that needs most of
/// them. Copying this much takes about as long as a few system calls.
const FILTERED_CHUNKS_BYTES_MAX: u64 = 64 * 1024;

/// A reader of one column over the rows of a shard.
pub(super) struct DirectColumn {
    file: Arc<ParquetFile>,
    /// The file's bytes, or a copy that includes the column's only chunk.
    source: SharedSource,
    leaf: usize,
    stored: DataType,
    storage: Storage,
    /// Maximum length of a string; a longer one fails its row.
    text_bytes_max: usize,
    /// The rows of the shard, and their row groups.
    rows: Range<u64>,
    groups: Range<usize>,
    /// The sorted row ranges in which, according to Parquet statistics, no row passes the filter. They are not decoded,
    /// and are returned as nulls.
    gaps: Arc<[Range<u64>]>,
    charges: Arc<PageCharges>,
    /// The pages that are shared with the column's other reader, if it has two.
    latest: Option<Arc<KeptPages>>,
    /// The open column chunk, with the number of its row group.
    chunk: Option<(usize, ChunkReader)>,
}

impl DirectColumn {
    /// Creates a reader for `rows` of the column `index`, or of its field at `path`. Returns `None` if the type or
    /// encoding requires the `parquet` crate's Arrow reader.
    pub(super) fn new(
        file: &Arc<ParquetFile>,
        (index, path): (usize, &str),
        (rows, gaps): (&Range<u64>, &Arc<[Range<u64>]>),
        charges: &Arc<PageCharges>,
        latest: Option<Arc<KeptPages>>,
    ) -> Option<Self> {
        let stored = type_at(file.types().fields().get(index)?, path)?.clone();
        let leaf = file.leaf_at(index, path)?;
        let storage = Storage::for_column(&file.leaves().columns()[leaf], &stored)?;
        let groups = file.groups_of(rows);
        let is_supported = |used: EncodingMask| used.as_i32() != 0 && used.encodings().all(|own| storage.decodes(own));
        if !groups.clone().all(|group| is_supported(file.chunk(group, leaf).encodings)) {
            return None;
        }
        // Sixteen bytes can hold more digits than a decimal has. Only the Arrow reader passes such values on.
        let has_invalid_ends = |group| {
            let statistics = file.footer.statistics(group, leaf);
            statistics.is_some_and(|own| own.min_bytes_opt().is_some() && ends(&own, &stored).is_none())
        };
        if matches!(storage, Storage::WideDecimal { width: 16, .. }) && groups.clone().any(has_invalid_ends) {
            return None;
        }
        let (file, gaps, charges) = (Arc::clone(file), Arc::clone(gaps), Arc::clone(charges));
        Some(Self {
            source: file.shared_source(),
            file,
            leaf,
            stored,
            storage,
            text_bytes_max: STRING_CELL_BYTES_MAX,
            rows: rows.clone(),
            groups,
            gaps,
            charges,
            latest,
            chunk: None,
        })
    }

    /// Reads the chunks of `columns`, which cover the same rows of a file, if they are small and in one row group.
    pub(super) fn read_together<'c>(columns: impl Iterator<Item = &'c mut Self>, has_predicate: bool) {
        let columns = Vec::from_iter(columns.filter(|column| column.groups.len() == 1 && column.chunk.is_none()));
        let [Self { file, groups, charges, .. }, _, ..] = &columns[..] else { return };
        let mut chunks = Vec::from_iter(columns.iter().map(|column| *file.chunk(groups.start, column.leaf)));
        if has_predicate
            && chunks.iter().map(|chunk| chunk.len).fold(0, u64::saturating_add) > FILTERED_CHUNKS_BYTES_MAX
        {
            return;
        }
        chunks.sort_unstable_by_key(|chunk| chunk.start);
        if let Some(source) = small_chunks(file.source(), &chunks, true, charges) {
            columns.into_iter().for_each(|column| column.source = source.clone());
        }
    }

    /// Returns whether the metadata proves that no cell in `rows` is an out-of-range date or int, or an overlong string.
    /// Only then may the reader skip cells, because skipping an invalid cell would hide its error.
    pub(super) fn is_faultless(&mut self, rows: &Range<u64>) -> Result<bool, TableError> {
        let groups = self.file.groups_of(rows);
        match self.stored {
            _ if covers(&self.gaps, rows) => Ok(true),
            DataType::Date32 | DataType::Timestamp(..) | DataType::UInt64 => Ok(groups.into_iter().all(|group| {
                let ends = self.file.footer.statistics(group, self.leaf).and_then(|all| ends(&all, &self.stored));
                // Unsigned ints have ends only if both are in the range of an int.
                ends.is_some_and(|ends| self.stored == DataType::UInt64 || ends.iter().all(is_valid_moment))
            })),
            _ if self.storage != Storage::Text => Ok(true),
            _ if groups.len() != 1 || self.gaps.iter().any(|gap| gap.contains(&rows.start)) => Ok(false),
            _ => self.guarded(|this| Ok(this.open(groups.start)?.longest_text_bound() <= STRING_CELL_BYTES_MAX as u64)),
        }
    }

    /// Returns whether the column's strings are short enough that no block has to be split to limit its memory.
    pub(super) fn has_short_texts(&mut self) -> bool {
        let groups = if self.storage == Storage::Text { self.groups.clone() } else { 0..0 };
        // Visit the row groups in reverse, so that the column chunk left open is the first one that will be read.
        groups.rev().all(|group| {
            let is_short = |this: &mut Self| this.open(group)?.has_short_texts(super::ROW_BYTES_AT_ONCE);
            covers(&self.gaps, &self.file.rows_of_group(group)) || self.guarded(is_short).unwrap_or(false)
        })
    }

    /// Returns whether the rest of the column is in memory.
    pub(super) fn is_in_memory(&self) -> bool {
        let is_copied = !std::ptr::eq(&*self.source.0, self.file.source());
        is_copied
            || self.chunk.as_ref().is_some_and(|(group, chunk)| group + 1 == self.groups.end && chunk.is_in_memory())
    }

    /// Replaces `values` and `nulls` with the cells of `rows`, or only the cells at `offsets` within `rows`. Successive
    /// calls must request ascending rows. `first_row` is the table's number of the first of `rows`.
    pub(super) fn read(
        &mut self,
        (column, first_row): (&TableColumn, u64),
        (rows, offsets): (&Range<u64>, Option<&[u32]>),
        (values, nulls): (&mut Column, &mut Option<Vec<bool>>),
        faults: &mut Faults,
    ) -> Result<(), TableError> {
        values.reset(column.ty);
        let mut flags = nulls.take().unwrap_or_default();
        flags.clear();
        let mut out = DecodedCells { values, nulls: &mut flags, too_long: Vec::new() };
        self.guarded(|this| this.read_rows(rows, offsets, &mut out))?;
        let has_nulls = out.spread();
        faults.extend(out.too_long.into_iter().map(|(row, len)| (row, too_long(column, first_row + row as u64, len))));
        *nulls = has_nulls.then_some(flags);
        match values {
            Column::Float(floats) => make_canonical(bytemuck::cast_slice_mut(floats)),
            Column::Date(ints) | Column::Timestamp(ints) => {
                finish_moments(&self.stored, column, first_row, ints, nulls.as_deref(), faults);
            }
            Column::Int(ints) if self.stored == DataType::UInt64 => {
                check_unsigned(column, first_row, ints, nulls.as_deref(), faults);
            }
            _ => {}
        }
        Ok(())
    }

    fn read_rows(
        &mut self,
        rows: &Range<u64>,
        mut offsets: Option<&[u32]>,
        out: &mut DecodedCells<'_>,
    ) -> parquet::errors::Result<()> {
        let mut next = rows.start;
        while next < rows.end {
            let gap =
                self.gaps.get(self.gaps.partition_point(|gap| gap.end <= next)).cloned().unwrap_or(rows.end..rows.end);
            let group = self.file.groups_of(&(next..next + 1)).start;
            let end = rows.end.min(if gap.start <= next {
                gap.end
            } else {
                gap.start.min(self.file.rows_of_group(group).end)
            });
            let own = offsets
                .as_mut()
                .and_then(|all| all.split_off(..all.partition_point(|offset| rows.start + u64::from(*offset) < end)));
            let count = own.map_or((end - next) as usize, <[u32]>::len);
            if gap.start <= next {
                out.nulls.resize(out.nulls.len() + count, true);
            } else if count > 0 {
                self.open(group)?.read(next..end, (rows.start, own), out)?;
            }
            next = end;
        }
        Ok(())
    }

    fn open(&mut self, number: usize) -> parquet::errors::Result<&mut ChunkReader> {
        let chunk = match self.chunk.take_if(|(open, _)| *open == number) {
            Some(open) => open,
            None => {
                self.chunk = None;
                let descriptor = &self.file.leaves().columns()[self.leaf];
                let is_shared = number == self.groups.start || number + 1 == self.groups.end;
                let pages = CheckedPages::open(
                    &self.source,
                    self.file.chunk(number, self.leaf),
                    descriptor,
                    is_shared.then(|| self.file.rows_of_group(number)),
                    Arc::clone(&self.charges),
                )?
                .sharing(self.latest.clone());
                let group = self.file.rows_of_group(number);
                let pages = pages.for_rows(&self.rows, &group);
                (number, ChunkReader::new(pages, self.storage, self.text_bytes_max, group.start))
            }
        };
        Ok(&mut self.chunk.insert(chunk).1)
    }

    fn guarded<T>(&mut self, read: impl FnOnce(&mut Self) -> parquet::errors::Result<T>) -> Result<T, TableError> {
        self.charges.begin();
        let result = guarded(TableFormat::Parquet, || {
            read(self).map_err(|error| {
                let column = self.file.leaves().column(self.leaf);
                format!("column {}: {error}", shorten(column.name().as_bytes()))
            })
        });
        result.map_err(|error| self.charges.take_refused().map_or(error, TableError::Memory))
    }
}
