//! Validates the footer of a Parquet file, and reads its rows with the Arrow reader.

use super::guard::{guarded, invalid};
use super::logical::{annotated, with_int96_as_microseconds, with_logical_types, with_validated_text};
use super::metadata::with_retained_metadata;
use super::schema::{map_types, without_dictionaries};
use super::{
    ColumnBound, FOOTER_BYTES_MAX, KeptPages, NESTED_VALUES_AT_ONCE, NESTED_VALUES_MAX, ROW_BYTES_AT_ONCE, RowsRequest,
    part_of_block,
};
use arrow_array::{RecordBatch, RecordBatchReader, new_null_array};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::concat::concat_batches;
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, RowSelection, RowSelector};
use parquet::arrow::{ProjectionMask, parquet_to_arrow_field_levels, parquet_to_arrow_schema};
use parquet::basic::Compression;
use parquet::bloom_filter::Sbbf;
use parquet::column::page::PageReader;
use parquet::errors::Result as ParquetResult;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataBuilder, RowGroupMetaData};
use parquet::file::reader::{FileReader, RowGroupReader};
use parquet::record::reader::RowIter;
use parquet::schema::types::Type as SchemaType;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_pages::{
    CheckedPages, PageCharges, SharedSource, Source, ThriftError, check_footer, decode_footer, general, value_bytes,
};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

const FORMAT: TableFormat = TableFormat::Parquet;
/// The magic bytes at the start and the end of a Parquet file.
const MAGIC: &[u8] = b"PAR1";
/// The last bytes of a file with an encrypted footer.
const MAGIC_ENCRYPTED: &[u8] = b"PARE";
/// Size of a file's trailer: the footer's length and the magic.
const TAIL_BYTES: usize = 8;

#[derive(Debug)]
pub(super) struct ParquetFile {
    source: Arc<Source>,
    metadata: Arc<ParquetMetaData>,
    footer_at: u64,
    /// The types of the columns, with each dictionary type replaced by the type of its values.
    types: SchemaRef,
    /// The column types before [`annotated`] and [`with_logical_types`] were applied to them.
    plain_types: Schema,
    /// The first row of each row group, followed by the total number of rows.
    pub(super) starts: Vec<u64>,
}

impl ParquetFile {
    pub(super) fn open(source: Source) -> Result<Self, TableError> {
        let bad = |reason: String| invalid(FORMAT, reason);
        let read = |offset, len| source.read(offset, len).map_err(|error| bad(error.to_string()));
        let tail_at = source.len().checked_sub(TAIL_BYTES as u64).ok_or_else(|| bad("it is too short".into()))?;
        let tail = read(tail_at, TAIL_BYTES)?;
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
        let footer = read(footer_at, footer_bytes as usize)?;
        let metadata = super::footers::decoded(&footer, footer_at, || {
            check_footer(&footer).map_err(|error| match error {
                ThriftError::Short => bad("its footer is cut off".into()),
                ThriftError::Bad(reason) => bad(format!("its footer: {reason}")),
            })?;
            guarded(FORMAT, || decode_footer(&footer, footer_at))
        })?;
        let starts = check_size(&metadata, footer_at)?;
        let file = metadata.file_metadata();
        let stored = guarded(FORMAT, || parquet_to_arrow_schema(file.schema_descr(), file.key_value_metadata()))?;
        let plain_types = with_int96_as_microseconds(&without_dictionaries(&stored), file.schema_descr());
        let types = annotated(&plain_types, file.schema_descr());
        let types = guarded(FORMAT, || with_logical_types(&types, file.schema_descr(), stored.metadata()))?;
        let types = Arc::new(with_retained_metadata(types, stored.metadata(), FORMAT));
        Ok(Self { source: Arc::new(source), metadata, footer_at, types, plain_types, starts })
    }

    /// Returns whether `types` equals the schema that an earlier release derived from this file and stored in its jobs.
    pub(super) fn had_types(&self, types: &Schema) -> bool {
        types.fields() == self.plain_types.fields()
            || types.fields() == annotated(&self.plain_types, self.metadata.file_metadata().schema_descr()).fields()
    }

    pub(super) fn types(&self) -> &SchemaRef {
        &self.types
    }

    pub(super) fn bytes(&self) -> u64 {
        self.source.len()
    }

    pub(super) fn rows(&self) -> u64 {
        self.starts.last().copied().unwrap_or(0)
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    pub(super) fn shared_source(&self) -> SharedSource {
        SharedSource(Arc::clone(&self.source))
    }

    pub(super) fn metadata(&self) -> &ParquetMetaData {
        &self.metadata
    }

    pub(super) fn rows_of_group(&self, group: usize) -> Range<u64> {
        self.starts[group]..self.starts[group + 1]
    }

    /// Returns the index of the first Parquet leaf column within the top-level column `column`.
    pub(super) fn leaf_of(&self, column: usize) -> Option<usize> {
        let leaves = self.metadata.file_metadata().schema_descr();
        (0..leaves.num_columns()).find(|leaf| leaves.get_column_root_idx(*leaf) == column)
    }

    /// Returns the row ranges in which, according to the statistics, no row satisfies all `bounds`. Only the row groups
    /// that overlap `rows` are examined. The ranges are sorted and disjoint.
    pub(super) fn gaps(&self, rows: &Range<u64>, bounds: &[ColumnBound]) -> Arc<[Range<u64>]> {
        if bounds.is_empty() {
            return Vec::new().into();
        }
        let mut gaps = Vec::new();
        for number in self.groups_of(rows) {
            let (group, mut next) = (self.metadata.row_group(number), self.starts[number]);
            for span in spans_of(&(0..group.num_rows().cast_unsigned()), self.excluded_rows(group, bounds)) {
                gaps.extend((!span.is_read).then_some(next..next + span.rows));
                next += span.rows;
            }
        }
        gaps.into()
    }

    /// Returns the byte ranges needed to read `rows`: the chunks of their row groups, the page indexes, and the footer.
    pub(super) fn parts_of(&self, rows: &Range<u64>, columns: Option<&[usize]>) -> Vec<Range<u64>> {
        let index = |start: Option<i64>, len: Option<i32>| {
            let (start, len) = (u64::try_from(start?).ok()?, u64::try_from(len?).ok()?);
            Some(start..start + len).filter(|index| index.end <= self.bytes())
        };
        let leaves = self.metadata.file_metadata().schema_descr();
        let is_read =
            |leaf| columns.is_none_or(|columns| columns.binary_search(&leaves.get_column_root_idx(leaf)).is_ok());
        let mut parts = Vec::new();
        for group in self.metadata.row_groups().get(self.groups_of(rows)).unwrap_or_default() {
            for (_, chunk) in (0..leaves.num_columns()).zip(group.columns()).filter(|(leaf, _)| is_read(*leaf)) {
                let (start, len) = chunk.byte_range();
                parts.push(start..start.saturating_add(len));
                parts.extend(index(chunk.column_index_offset(), chunk.column_index_length()));
                parts.extend(index(chunk.offset_index_offset(), chunk.offset_index_length()));
            }
        }
        parts.push(self.footer_at..self.bytes());
        parts
    }

    /// Returns the row groups that overlap `rows`.
    pub(super) fn groups_of(&self, rows: &Range<u64>) -> Range<usize> {
        let first = self.starts.partition_point(|start| *start <= rows.start).saturating_sub(1);
        let end = self.starts.partition_point(|start| *start < rows.end).min(self.starts.len().saturating_sub(1));
        first..end.max(first)
    }

    /// Creates a decoder for the requested rows. `columns` must be non-empty and in the file's order. Unless the
    /// request asks for whole blocks, the decoder may yield less than a block at a time to limit memory.
    pub(super) fn rows_of(
        &self,
        &RowsRequest { ref rows, whole_blocks, bounds, .. }: &RowsRequest<'_>,
        types: &Schema,
        columns: &[usize],
        resources: (&Arc<RunMemory>, &Arc<KeptPages>),
    ) -> Result<ParquetRows, TableError> {
        let is_flat = columns.iter().all(|column| !self.types.field(*column).data_type().is_nested());
        let (mut groups, mut spans, mut selectors) = (Vec::new(), VecDeque::new(), Vec::new());
        for number in self.groups_of(rows) {
            let (group, start) = (self.metadata.row_group(number), self.starts[number]);
            let own = rows.start.saturating_sub(start)..self.starts[number + 1].min(rows.end) - start;
            let own_spans = spans_of(&own, self.excluded_rows(group, if is_flat { bounds } else { &[] }));
            if own_spans.iter().any(|span| span.is_read) {
                groups.push(group.clone());
                selectors.push(RowSelector::skip(own.start as usize));
                let selector = |span: &RowSpan| RowSelector { row_count: span.rows as usize, skip: !span.is_read };
                selectors.extend(own_spans.iter().map(selector));
            }
            spans.extend(own_spans);
        }
        let file = self.metadata.file_metadata().clone();
        let descriptor = self.metadata.file_metadata().schema_descr();
        let mask = ProjectionMask::roots(descriptor, columns.iter().copied());
        let leaves: Vec<usize> = (0..descriptor.num_columns()).filter(|leaf| mask.leaf_included(*leaf)).collect();
        let row_bytes: u64 = leaves.iter().map(|leaf| value_bytes(&descriptor.column(*leaf))).sum::<u64>().max(1);
        let batch_rows = if whole_blocks {
            BLOCK_ROWS
        } else {
            part_of_block((ROW_BYTES_AT_ONCE / row_bytes).min(rows_at_once(&groups, &leaves)))
        };
        let (memory, kept) = resources;
        // Charge two batches, because the caller may still use one batch while the next is decoded.
        let rows_charge = memory.charge((2 * row_bytes).saturating_mul(batch_rows.min(rows.end - rows.start)))?;
        let charges = PageCharges::new(Arc::clone(memory), Arc::clone(kept), batch_rows);
        let window: Arc<dyn FileReader> = Arc::new(GroupWindow {
            source: self.shared_source(),
            metadata: ParquetMetaDataBuilder::new(file).set_row_groups(groups).build(),
            charges: Arc::clone(&charges),
        });
        // Decode text and bytes as views into their pages, which avoids a copy.
        let decoded = map_types(types, &|ty| match ty {
            DataType::Utf8 | DataType::LargeUtf8 => Some(DataType::Utf8View),
            DataType::Binary | DataType::LargeBinary => Some(DataType::BinaryView),
            _ => None,
        });
        let selection = RowSelection::from(selectors);
        let reader = guarded(FORMAT, || {
            let validated = with_validated_text(types, descriptor)?;
            let descriptor = validated.as_ref().unwrap_or(descriptor);
            let levels = parquet_to_arrow_field_levels(descriptor, mask, Some(decoded.fields()))?;
            ParquetRecordBatchReader::try_new_with_row_groups(&levels, &window, batch_rows as usize, Some(selection))
        });
        let reader = reader.map_err(|error| charges.take_refused().map_or(error, TableError::Memory))?;
        let mut gaps = None;
        if spans.iter().any(|span| !span.is_read) {
            let (types, len) = (nullable(&reader.schema()), batch_rows.min(rows.end - rows.start));
            let charge = memory.charge((2 * row_bytes).saturating_mul(len))?;
            let nulls = types.fields().iter().map(|field| new_null_array(field.data_type(), len as usize)).collect();
            let nulls = RecordBatch::try_new(types, nulls).map_err(|error| invalid(FORMAT, error))?;
            gaps = Some(RowGaps { spans, nulls, rest: None, _charge: charge });
        }
        Ok(ParquetRows { reader, charges, batch_rows, gaps, _rows_charge: rows_charge })
    }

    /// Returns the row ranges of a row group in which, according to the statistics, no row satisfies all `bounds`. The
    /// ranges may overlap.
    fn excluded_rows(&self, group: &RowGroupMetaData, bounds: &[ColumnBound]) -> Vec<Range<u64>> {
        let chunks = bounds.iter().filter_map(|bound| {
            let leaf = self.leaf_of(bound.column)?;
            Some((bound, group.column(leaf), self.types.field(bound.column).data_type()))
        });
        if chunks.clone().any(|(bound, chunk, ty)| chunk.statistics().is_some_and(|all| bound.excludes(all, ty))) {
            return std::iter::once(0..group.num_rows().cast_unsigned()).collect();
        }
        chunks.filter_map(|(bound, chunk, ty)| bound.excluded_pages(&self.source, chunk, ty)).flatten().collect()
    }
}

/// Splits `rows` into alternating spans of read and excluded rows.
fn spans_of(rows: &Range<u64>, mut excluded: Vec<Range<u64>>) -> Vec<RowSpan> {
    excluded.sort_unstable_by_key(|gap| gap.start);
    let (mut spans, mut next) = (Vec::<RowSpan>::new(), rows.start);
    let ends = excluded.into_iter().flat_map(|gap| [(true, gap.start), (false, gap.end)]);
    for (is_read, end) in ends.chain([(true, rows.end)]) {
        let len = end.clamp(next, rows.end) - next;
        match spans.last_mut() {
            Some(last) if last.is_read == is_read => last.rows += len,
            _ if len > 0 => spans.push(RowSpan { is_read, rows: len }),
            _ => {}
        }
        next += len;
    }
    spans
}

/// Returns the schema with every column nullable.
pub(super) fn nullable(types: &Schema) -> SchemaRef {
    let fields: Vec<Field> = types.fields().iter().map(|field| Field::clone(field).with_nullable(true)).collect();
    Arc::new(Schema::new_with_metadata(fields, types.metadata().clone()))
}

/// Returns the number of rows that, on average, hold [`NESTED_VALUES_AT_ONCE`] values of a nested column.
fn rows_at_once(groups: &[RowGroupMetaData], leaves: &[usize]) -> u64 {
    let chunk_rows = |group: &RowGroupMetaData, leaf: usize| {
        let chunk = group.columns().get(leaf).filter(|chunk| chunk.column_descr().max_rep_level() > 0)?;
        let (rows, values) = (group.num_rows().cast_unsigned(), chunk.num_values().cast_unsigned());
        Some(NESTED_VALUES_AT_ONCE.saturating_mul(rows) / values.max(1))
    };
    let rows = groups.iter().flat_map(|group| leaves.iter().filter_map(move |leaf| chunk_rows(group, *leaf)));
    rows.min().unwrap_or(u64::MAX)
}

pub(super) struct ParquetRows {
    reader: ParquetRecordBatchReader,
    charges: Arc<PageCharges>,
    batch_rows: u64,
    gaps: Option<RowGaps>,
    _rows_charge: Charge,
}

/// State for skipping row groups or pages. Skipped rows are returned as nulls, so that every other row keeps its row
/// number and its position in a block.
struct RowGaps {
    spans: VecDeque<RowSpan>,
    nulls: RecordBatch,
    /// Decoded rows that belong to the next batch.
    rest: Option<RecordBatch>,
    _charge: Charge,
}

/// A run of consecutive rows that are all read or all skipped.
struct RowSpan {
    is_read: bool,
    rows: u64,
}

impl ParquetRows {
    /// Returns the number of rows that are decoded together.
    pub(super) fn batch_rows(&self) -> u64 {
        self.batch_rows
    }

    /// Decodes the next batch of rows.
    pub(super) fn next_batch(&mut self) -> Result<Option<RecordBatch>, TableError> {
        let Some(mut gaps) = self.gaps.take() else { return self.decode() };
        let (mut parts, mut lacking) = (Vec::new(), self.batch_rows);
        while lacking > 0
            && let Some(span) = gaps.spans.front_mut()
        {
            let mut len = span.rows.min(lacking) as usize;
            if span.is_read && len > 0 {
                let Some(decoded) = gaps.rest.take().map_or_else(|| self.decode(), |rest| Ok(Some(rest)))? else {
                    break;
                };
                len = len.min(decoded.num_rows());
                gaps.rest = (len < decoded.num_rows()).then(|| decoded.slice(len, decoded.num_rows() - len));
                parts.push(decoded.slice(0, len));
            } else {
                parts.push(gaps.nulls.slice(0, len));
            }
            (span.rows, lacking) = (span.rows - len as u64, lacking - len as u64);
            gaps.spans.pop_front_if(|span| span.rows == 0);
        }
        let batch = concat_batches(gaps.nulls.schema_ref(), &parts).map_err(|error| invalid(FORMAT, error));
        self.gaps = Some(gaps);
        batch.map(Some)
    }

    fn decode(&mut self) -> Result<Option<RecordBatch>, TableError> {
        self.charges.begin();
        let batch = guarded(FORMAT, || self.reader.next().transpose());
        batch.map_err(|error| self.charges.take_refused().map_or(error, TableError::Memory))
    }
}

/// Validates the footer's row groups against the file's size and the footer's totals. Returns the first row of each
/// group, followed by the number of rows.
fn check_size(metadata: &ParquetMetaData, data_end: u64) -> Result<Vec<u64>, TableError> {
    let file = metadata.file_metadata();
    let columns = file.schema_descr().num_columns();
    let mut starts = vec![0_u64];
    let mut next = 0_u64;
    for (number, group) in metadata.row_groups().iter().enumerate() {
        let bad = |reason: String| invalid(FORMAT, format!("row group {number}: {reason}"));
        let rows = u64::try_from(group.num_rows()).map_err(|_| bad("it has a negative row count".into()))?;
        next = next.checked_add(rows).ok_or_else(|| bad("there are too many rows".into()))?;
        if group.columns().len() != columns {
            return Err(bad(format!("it has {} of {columns} columns", group.columns().len())));
        }
        for chunk in group.columns() {
            let name = chunk.column_path().string();
            let start = chunk.dictionary_page_offset().unwrap_or_else(|| chunk.data_page_offset());
            let extent = u64::try_from(start).ok().zip(u64::try_from(chunk.compressed_size()).ok());
            let within = extent.and_then(|(start, len)| start.checked_add(len)).is_some_and(|end| end <= data_end);
            if !within || chunk.file_path().is_some() {
                return Err(bad(format!("column {name:?} does not lie in this file")));
            }
            if chunk.compression() == Compression::LZO {
                return Err(bad(format!("column {name:?} is compressed with LZO, which is not read")));
            }
            let nested = chunk.column_descr().max_rep_level() > 0;
            if nested && chunk.num_values() > NESTED_VALUES_MAX {
                let values = chunk.num_values();
                return Err(bad(format!("column {name:?} has {values} values, over {NESTED_VALUES_MAX}")));
            }
            if !nested && chunk.num_values() != group.num_rows() {
                return Err(bad(format!("column {name:?} has {} values", chunk.num_values())));
            }
        }
        starts.push(next);
    }
    // Early versions of parquet-rs left the total at 0.
    if !i64::try_from(next).is_ok_and(|rows| [rows, 0].contains(&file.num_rows())) {
        return Err(invalid(FORMAT, format!("it says {} rows, and its row groups have {next}", file.num_rows())));
    }
    Ok(starts)
}

/// Presents some row groups to the `parquet` crate as if they were a whole file.
struct GroupWindow {
    source: SharedSource,
    metadata: ParquetMetaData,
    charges: Arc<PageCharges>,
}

impl FileReader for GroupWindow {
    fn metadata(&self) -> &ParquetMetaData {
        &self.metadata
    }

    fn num_row_groups(&self) -> usize {
        self.metadata.num_row_groups()
    }

    fn get_row_group(&self, group: usize) -> ParquetResult<Box<dyn RowGroupReader + '_>> {
        let is_outer = group == 0 || group + 1 == self.num_row_groups();
        let group = self.metadata.row_groups().get(group).ok_or_else(|| general("there is no such row group"))?;
        Ok(Box::new(Group { window: self, group, is_outer }))
    }

    fn get_row_iter(&self, _projection: Option<SchemaType>) -> ParquetResult<RowIter<'_>> {
        Err(general("rows are read by column"))
    }
}

/// One row group of a [`GroupWindow`].
struct Group<'a> {
    window: &'a GroupWindow,
    group: &'a RowGroupMetaData,
    /// Whether this is the first or last row group of its [`GroupWindow`].
    is_outer: bool,
}

impl RowGroupReader for Group<'_> {
    fn metadata(&self) -> &RowGroupMetaData {
        self.group
    }

    fn num_columns(&self) -> usize {
        self.group.num_columns()
    }

    fn get_column_page_reader(&self, column: usize) -> ParquetResult<Box<dyn PageReader>> {
        let pages = CheckedPages::open(
            &self.window.source,
            self.group,
            column,
            self.is_outer,
            Arc::clone(&self.window.charges),
        )?;
        Ok(Box::new(pages))
    }

    fn get_column_bloom_filter(&self, _column: usize) -> Option<&Sbbf> {
        None
    }

    fn get_row_iter(&self, _projection: Option<SchemaType>) -> ParquetResult<RowIter<'_>> {
        Err(general("rows are read by column"))
    }
}
