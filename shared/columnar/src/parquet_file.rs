//! Opens a Parquet file, and locates its row groups and columns.

use super::FOOTER_BYTES_MAX;
use super::footers::Footer;
use super::guard::invalid;
use super::logical::annotated;
use arrow_schema::{Schema, SchemaRef};
use parquet::file::metadata::ParquetMetaData;
use parquet::schema::types::SchemaDescriptor;
use quipu_pages::{ChunkFacts, PageMap, SharedSource, Source};
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

const FORMAT: TableFormat = TableFormat::Parquet;
/// The magic bytes at the start and the end of a Parquet file.
const MAGIC: &[u8] = b"PAR1";
/// The last bytes of a file with an encrypted footer.
const MAGIC_ENCRYPTED: &[u8] = b"PARE";
/// Size of a file's trailer: the footer's length and the magic.
const TAIL_BYTES: usize = 8;
/// Size of the first read from the end of a local file, which holds the whole footer of most small files.
const END_BYTES: u64 = 4096;
/// A smaller column chunk is sent whole to every shard that has some of its rows.
const MAPPED_BYTES_MIN: u64 = 64 * 1024;

#[derive(Debug)]
pub(super) struct ParquetFile {
    source: Arc<Source>,
    pub(super) footer: Arc<Footer>,
    /// The result of [`Self::map_pages`], by row group and leaf column.
    page_maps: OnceLock<BTreeMap<(usize, usize), PageMap>>,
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
        Ok(Self { source: Arc::new(source), footer, page_maps: OnceLock::new() })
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
        self.leaves_in(column).next()
    }

    /// Returns the Parquet leaf columns within the top-level column `column`.
    pub(super) fn leaves_in(&self, column: usize) -> Range<usize> {
        let roots = &self.footer.columns.roots;
        roots.partition_point(|root| *root < column)..roots.partition_point(|root| *root <= column)
    }

    /// Returns the leaf at a `path` of struct fields, such as `.geo.lat`, within the top-level column `column`.
    pub(super) fn leaf_at(&self, column: usize, path: &str) -> Option<usize> {
        let (leaves, fields) = (self.leaves().columns(), path.split('.').skip(1));
        let count = fields.clone().count();
        let mut inner = self.leaves_in(column).map(|leaf| (leaf, &leaves[leaf].path().parts()[1..]));
        // A name means the first field that has it, even if that is no leaf.
        let (leaf, parts) = inner.find(|(_, parts)| parts.iter().take(count).eq(fields.clone()))?;
        (parts.len() == count).then_some(leaf)
    }

    /// Returns the leaves of the sorted top-level `columns`, or all leaves.
    pub(super) fn leaves_of(&self, columns: Option<&[usize]>) -> Vec<usize> {
        let leaves = self.leaves();
        let is_read = |leaf: &usize| {
            columns.is_none_or(|columns| columns.binary_search(&leaves.get_column_root_idx(*leaf)).is_ok())
        };
        (0..leaves.num_columns()).filter(is_read).collect()
    }

    /// See [`super::ColumnarFile::map_pages`].
    pub(super) fn map_pages(&self, columns: Option<&[usize]>) -> u64 {
        let (source, leaves) = (self.shared_source(), self.leaves_of(columns));
        let groups = 0..self.footer.row_groups.groups.len();
        let chunks = groups.flat_map(|group| leaves.iter().map(move |leaf| (group, *leaf)));
        let map = |(group, leaf)| {
            let chunk = Some(self.chunk(group, leaf)).filter(|chunk| chunk.len >= MAPPED_BYTES_MIN)?;
            Some(((group, leaf), PageMap::scan(&source, chunk, &self.leaves().columns()[leaf])?))
        };
        self.page_maps.get_or_init(|| chunks.filter_map(map).collect()).values().map(PageMap::memory_bytes).sum()
    }

    /// Returns the byte ranges needed to read `rows`: their pages, or else the chunks of their row groups; the page
    /// indexes; and the footer.
    pub(super) fn parts_of(&self, rows: &Range<u64>, columns: Option<&[usize]>) -> Vec<Range<u64>> {
        let index = |start: Option<i64>, len: Option<i32>| {
            let (start, len) = (u64::try_from(start?).ok()?, u64::try_from(len?).ok()?);
            Some(start..start + len).filter(|index| index.end <= self.bytes())
        };
        let (leaves, mut parts) = (self.leaves_of(columns), Vec::new());
        // A damaged footer is sent alone, and its reader fails.
        let groups = self.metadata().map(ParquetMetaData::row_groups).unwrap_or_default();
        for (number, group) in self.groups_of(rows).filter_map(|number| Some((number, groups.get(number)?))) {
            let first = self.rows_of_group(number).start;
            let own = rows.start.saturating_sub(first)..rows.end.saturating_sub(first);
            for (leaf, chunk) in leaves.iter().filter_map(|leaf| Some((*leaf, group.columns().get(*leaf)?))) {
                let (start, len) = chunk.byte_range();
                match self.page_maps.get().and_then(|maps| maps.get(&(number, leaf))) {
                    Some(pages) => parts.extend(pages.parts_of(&own)),
                    None => parts.push(start..start.saturating_add(len)),
                }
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
