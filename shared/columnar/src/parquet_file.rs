//! Opens a Parquet file, and locates its row groups and columns.

use super::FOOTER_BYTES_MAX;
use super::footers::Footer;
use super::guard::invalid;
use super::logical::annotated;
use arrow_schema::{Schema, SchemaRef};
use parquet::file::metadata::ParquetMetaData;
use parquet::schema::types::SchemaDescriptor;
use quipu_pages::{ChunkFacts, SharedSource, Source};
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

const FORMAT: TableFormat = TableFormat::Parquet;
/// The magic bytes at the start and the end of a Parquet file.
const MAGIC: &[u8] = b"PAR1";
/// The last bytes of a file with an encrypted footer.
const MAGIC_ENCRYPTED: &[u8] = b"PARE";
/// Size of a file's trailer: the footer's length and the magic.
const TAIL_BYTES: usize = 8;
/// Size of the first read from the end of a local file, which holds the whole footer of most small files.
const END_BYTES: u64 = 4096;

#[derive(Debug)]
pub(super) struct ParquetFile {
    source: Arc<Source>,
    pub(super) footer: Arc<Footer>,
}

impl ParquetFile {
    pub(super) fn open(source: Source) -> Result<Self, TableError> {
        let bad = |reason: String| invalid(FORMAT, reason);
        let read = |offset, len| source.read(offset, len).map_err(|error| bad(error.to_string()));
        let tail_at = source.len().checked_sub(TAIL_BYTES as u64).ok_or_else(|| bad("it is too short".into()))?;
        let end_at = if let Source::File { len, .. } = source { len.saturating_sub(END_BYTES) } else { tail_at };
        let mut end = read(end_at, (source.len() - end_at) as usize)?;
        let tail = end.split_off(end.len().saturating_sub(TAIL_BYTES));
        if tail.ends_with(MAGIC_ENCRYPTED) {
            return Err(bad("it is encrypted, and such files are not read".into()));
        }
        if !tail.ends_with(MAGIC) {
            return Err(bad("it does not end as such files do; is it cut off?".into()));
        }
        let footer_bytes = u64::from(u32::from_le_bytes([tail[0], tail[1], tail[2], tail[3]]));
        if footer_bytes > FOOTER_BYTES_MAX {
            return Err(bad(format!("its footer has {footer_bytes} bytes, over {FOOTER_BYTES_MAX}")));
        }
        let footer_at = tail_at
            .checked_sub(footer_bytes)
            .ok_or_else(|| bad(format!("its footer has {footer_bytes} bytes, more than the file")))?;
        let footer = match footer_at.checked_sub(end_at) {
            Some(start) => end.split_off(start as usize),
            None => read(footer_at, footer_bytes as usize)?,
        };
        let footer = Footer::decode(&footer, footer_at)?;
        Ok(Self { source: Arc::new(source), footer })
    }

    /// Returns whether `types` equals the schema that an earlier release derived from this file and stored in its jobs.
    pub(super) fn had_types(&self, types: &Schema) -> bool {
        types.fields() == self.footer.columns.plain_types.fields()
            || types.fields() == annotated(&self.footer.columns.plain_types, self.leaves()).fields()
    }

    pub(super) fn types(&self) -> &SchemaRef {
        &self.footer.columns.types
    }

    pub(super) fn bytes(&self) -> u64 {
        self.source.len()
    }

    pub(super) fn rows(&self) -> u64 {
        self.footer.starts.last().copied().unwrap_or(0)
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    pub(super) fn shared_source(&self) -> SharedSource {
        SharedSource(Arc::clone(&self.source))
    }

    /// Decodes the whole footer on first use, so prefer [`Self::leaves`] and [`Self::chunk`].
    pub(super) fn metadata(&self) -> Result<&ParquetMetaData, TableError> {
        self.footer.metadata()
    }

    pub(super) fn leaves(&self) -> &SchemaDescriptor {
        &self.footer.columns.leaves
    }

    pub(super) fn chunk(&self, group: usize, leaf: usize) -> &ChunkFacts {
        &self.footer.row_groups.groups[group].1[leaf]
    }

    pub(super) fn rows_of_group(&self, group: usize) -> Range<u64> {
        self.footer.starts[group]..self.footer.starts[group + 1]
    }

    /// Returns the index of the first Parquet leaf column within the top-level column `column`.
    pub(super) fn leaf_of(&self, column: usize) -> Option<usize> {
        let leaves = self.leaves();
        (0..leaves.num_columns()).find(|leaf| leaves.get_column_root_idx(*leaf) == column)
    }

    /// Returns the byte ranges needed to read `rows`: the chunks of their row groups, the page indexes, and the footer.
    pub(super) fn parts_of(&self, rows: &Range<u64>, columns: Option<&[usize]>) -> Vec<Range<u64>> {
        let index = |start: Option<i64>, len: Option<i32>| {
            let (start, len) = (u64::try_from(start?).ok()?, u64::try_from(len?).ok()?);
            Some(start..start + len).filter(|index| index.end <= self.bytes())
        };
        let leaves = self.leaves();
        let is_read =
            |leaf| columns.is_none_or(|columns| columns.binary_search(&leaves.get_column_root_idx(leaf)).is_ok());
        let mut parts = Vec::new();
        // A damaged footer is sent alone, and its reader fails.
        let groups = self.metadata().map(ParquetMetaData::row_groups).unwrap_or_default();
        for group in groups.get(self.groups_of(rows)).unwrap_or_default() {
            for (_, chunk) in (0..leaves.num_columns()).zip(group.columns()).filter(|(leaf, _)| is_read(*leaf)) {
                let (start, len) = chunk.byte_range();
                parts.push(start..start.saturating_add(len));
                parts.extend(index(chunk.column_index_offset(), chunk.column_index_length()));
                parts.extend(index(chunk.offset_index_offset(), chunk.offset_index_length()));
            }
        }
        parts.push(self.footer.offset..self.bytes());
        parts
    }

    /// Returns the row groups that overlap `rows`.
    pub(super) fn groups_of(&self, rows: &Range<u64>) -> Range<usize> {
        let first = self.footer.starts.partition_point(|start| *start <= rows.start).saturating_sub(1);
        let end = self
            .footer
            .starts
            .partition_point(|start| *start < rows.end)
            .min(self.footer.starts.len().saturating_sub(1));
        first..end.max(first)
    }
}
