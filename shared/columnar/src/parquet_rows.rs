//! Reads rows of a Parquet file with the `parquet` crate's Arrow reader.

use super::guard::{guarded, invalid};
use super::logical::with_validated_text;
use super::parquet_file::ParquetFile;
use super::schema::map_types;
use super::{KeptPages, NESTED_VALUES_AT_ONCE, ROW_BYTES_AT_ONCE, part_of_block};
use arrow_array::cast::AsArray;
use arrow_array::{Array, RecordBatch, RecordBatchReader, make_array, new_null_array};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use arrow_select::concat::concat_batches;
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, RowSelection, RowSelector};
use parquet::arrow::{ProjectionMask, parquet_to_arrow_field_levels};
use parquet::bloom_filter::Sbbf;
use parquet::column::page::PageReader;
use parquet::errors::Result as ParquetResult;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataBuilder, RowGroupMetaData};
use parquet::file::reader::{FileReader, RowGroupReader};
use parquet::record::reader::RowIter;
use parquet::schema::types::Type as SchemaType;
use quipu_kernel::budget::Charge;
use quipu_kernel::memory::RunMemory;
use quipu_pages::{CheckedPages, PageCharges, SharedSource, general, value_bytes};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

const FORMAT: TableFormat = TableFormat::Parquet;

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
    /// Creates a decoder for `rows`, of which those in `excluded` are not read. `columns` must be non-empty and in the
    /// file's order. Without `whole_blocks`, the decoder may yield less than a block at a time to limit memory.
    pub(super) fn new(
        file: &ParquetFile,
        (rows, excluded): (&Range<u64>, &[Range<u64>]),
        (types, columns): (&Schema, &[usize]),
        whole_blocks: bool,
        resources: (&Arc<RunMemory>, &Arc<KeptPages>),
    ) -> Result<Self, TableError> {
        let metadata = file.metadata()?;
        let (mut groups, mut spans, mut selectors) = (Vec::new(), VecDeque::new(), Vec::new());
        let mut group_rows = Vec::new();
        for number in file.groups_of(rows) {
            let (group, start) = (metadata.row_group(number), file.rows_of_group(number).start);
            let own = rows.start.max(start)..file.rows_of_group(number).end.min(rows.end);
            let own_spans = spans_of(&own, excluded);
            if own_spans.iter().any(|span| span.is_read) {
                groups.push(group.clone());
                group_rows.push(file.rows_of_group(number));
                selectors.push(RowSelector::skip((own.start - start) as usize));
                let selector = |span: &RowSpan| RowSelector { row_count: span.rows as usize, skip: !span.is_read };
                selectors.extend(own_spans.iter().map(selector));
            }
            spans.extend(own_spans);
        }
        let footer = metadata.file_metadata().clone();
        let descriptor = metadata.file_metadata().schema_descr();
        let mask = ProjectionMask::roots(descriptor, columns.iter().copied());
        let row_bytes = row_bytes(file, &file.leaves_of(Some(columns)));
        let batch_rows = if whole_blocks { BLOCK_ROWS } else { batch_rows_of(file, columns) };
        let (memory, kept) = resources;
        // Charge two batches, because the caller may still use one batch while the next is decoded.
        let rows_charge = memory.charge((2 * row_bytes).saturating_mul(batch_rows.min(rows.end - rows.start)))?;
        let charges = PageCharges::new(Arc::clone(memory), Arc::clone(kept), batch_rows);
        let window: Arc<dyn FileReader> = Arc::new(GroupWindow {
            source: file.shared_source(),
            metadata: ParquetMetaDataBuilder::new(footer).set_row_groups(groups).build(),
            group_rows,
            rows: rows.clone(),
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
        Ok(Self { reader, charges, batch_rows, gaps, _rows_charge: rows_charge })
    }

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
        let batch = batch.map_err(|error| self.charges.take_refused().map_or(error, TableError::Memory))?;
        if batch.iter().flat_map(RecordBatch::columns).any(|column| splits_character(column)) {
            return Err(invalid(FORMAT, "a page has text that is not UTF-8"));
        }
        Ok(batch)
    }
}

/// Returns whether a string in `array` starts inside a UTF-8 character. In the delta encodings, the `parquet` crate
/// validates only the concatenation of the strings.
fn splits_character(array: &dyn Array) -> bool {
    // The fifth byte of a view is the first of its string, or zero.
    let is_continuation = |view: &u128| (*view >> 32) as u8 & 0xc0 == 0x80;
    match array.data_type() {
        DataType::Utf8View => array.as_string_view().views().iter().any(is_continuation),
        ty if ty.is_nested() => {
            array.to_data().child_data().iter().any(|own| splits_character(&make_array(own.clone())))
        }
        _ => false,
    }
}

/// Splits `rows` into alternating spans of read and excluded rows.
fn spans_of(rows: &Range<u64>, excluded: &[Range<u64>]) -> Vec<RowSpan> {
    let later = excluded[excluded.partition_point(|gap| gap.end <= rows.start)..].iter();
    let (mut spans, mut next) = (Vec::<RowSpan>::new(), rows.start);
    let ends = later.take_while(|gap| gap.start < rows.end).flat_map(|gap| [(true, gap.start), (false, gap.end)]);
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
fn nullable(types: &Schema) -> SchemaRef {
    let fields: Vec<Field> = types.fields().iter().map(|field| Field::clone(field).with_nullable(true)).collect();
    Arc::new(Schema::new_with_metadata(fields, types.metadata().clone()))
}

fn row_bytes(file: &ParquetFile, leaves: &[usize]) -> u64 {
    leaves.iter().map(|leaf| value_bytes(&file.leaves().columns()[*leaf])).sum::<u64>().max(1)
}

/// Returns how many rows of the ascending `columns` may be decoded together: on average, they hold at most
/// [`NESTED_VALUES_AT_ONCE`] values of a nested column. All row groups count, so that the batches do not depend on where a
/// shard begins or ends.
pub(super) fn batch_rows_of(file: &ParquetFile, columns: &[usize]) -> u64 {
    let leaves = file.leaves_of(Some(columns));
    let chunk_rows = |group: usize, leaf: usize| {
        let (rows, values) = (file.rows_of_group(group), file.chunk(group, leaf).values.cast_unsigned());
        NESTED_VALUES_AT_ONCE.saturating_mul(rows.end - rows.start) / values.max(1)
    };
    let nested = leaves.iter().filter(|leaf| file.leaves().columns()[**leaf].max_rep_level() > 0);
    let groups = 0..file.footer.row_groups.groups.len();
    let rows = nested.flat_map(|leaf| groups.clone().map(|group| chunk_rows(group, *leaf)));
    part_of_block(rows.fold(ROW_BYTES_AT_ONCE / row_bytes(file, &leaves), u64::min))
}

/// Presents some row groups to the `parquet` crate as if they were a whole file.
struct GroupWindow {
    source: SharedSource,
    metadata: ParquetMetaData,
    /// The rows of each row group within the real file.
    group_rows: Vec<Range<u64>>,
    /// The rows that are read.
    rows: Range<u64>,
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
        let shared_rows = if is_outer { self.group_rows.get(group).cloned() } else { None };
        let group = self.metadata.row_groups().get(group).ok_or_else(|| general("there is no such row group"))?;
        Ok(Box::new(Group { window: self, group, shared_rows }))
    }

    fn get_row_iter(&self, _projection: Option<SchemaType>) -> ParquetResult<RowIter<'_>> {
        Err(general("rows are read by column"))
    }
}

/// One row group of a [`GroupWindow`].
struct Group<'a> {
    window: &'a GroupWindow,
    group: &'a RowGroupMetaData,
    /// The group's rows within the real file, if it is the first or the last of its [`GroupWindow`].
    shared_rows: Option<Range<u64>>,
}

impl RowGroupReader for Group<'_> {
    fn metadata(&self) -> &RowGroupMetaData {
        self.group
    }

    fn num_columns(&self) -> usize {
        self.group.num_columns()
    }

    fn get_column_page_reader(&self, column: usize) -> ParquetResult<Box<dyn PageReader>> {
        let chunk = self.group.columns().get(column).ok_or_else(|| general("there is no such column"))?;
        let pages = CheckedPages::open(
            &self.window.source,
            &chunk.into(),
            chunk.column_descr(),
            self.shared_rows.clone(),
            Arc::clone(&self.window.charges),
        )?;
        let (Some(group), rows) = (&self.shared_rows, &self.window.rows) else { return Ok(Box::new(pages)) };
        Ok(Box::new(pages.for_rows(rows, group).skipping(rows.start.saturating_sub(group.start))))
    }

    fn get_column_bloom_filter(&self, _column: usize) -> Option<&Sbbf> {
        None
    }

    fn get_row_iter(&self, _projection: Option<SchemaType>) -> ParquetResult<RowIter<'_>> {
        Err(general("rows are read by column"))
    }
}
