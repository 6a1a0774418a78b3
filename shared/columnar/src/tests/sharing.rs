//! Tests that readers of the same pages share their work.

use super::*;
use crate::{ColumnBounds, RowPredicate};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use parking_lot::Mutex;
use quipu_spec::dataset::ByteRanges;

const ROWS: i64 = 100_000;
/// Shorter reads are those of footers and page headers.
const PAGE_BYTES_MIN: usize = 20_000;

/// A file that records the offsets of the pages that are read.
#[derive(Debug)]
struct RecordingFile(Bytes, Mutex<Vec<u64>>);

impl ByteRanges for RecordingFile {
    fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    fn read(&self, offset: u64, len: usize) -> std::io::Result<Vec<u8>> {
        self.1.lock().extend((len >= PAGE_BYTES_MIN).then_some(offset));
        Ok(self.0[offset as usize..][..len].to_vec())
    }
}

/// Returns a file in which column `a` has the row numbers, and `b` their negations.
fn two_columns() -> Bytes {
    let column = |sign: i64| Arc::new(Int64Array::from_iter_values((0..ROWS).map(|row| sign * row))) as ArrayRef;
    let properties =
        WriterProperties::builder().set_compression(Compression::SNAPPY).set_max_row_group_row_count(Some(60_000));
    written(&RecordBatch::try_from_iter([("a", column(1)), ("b", column(-1))]).unwrap(), properties.build())
}

/// Reads `a` for a filter, and both columns for one row of every `step` blocks. Returns the offsets of the pages read.
fn filtered(bytes: &Bytes, step: u64, kept: &Arc<KeptPages>) -> Result<Vec<u64>, TableError> {
    let source = Arc::new(RecordingFile(bytes.clone(), Mutex::default()));
    let file = ColumnarFile::open(TableFormat::Parquet, Source::Ranges(source.clone()))?;
    let memory = RunMemory::new(ByteBudget::new("none", u64::MAX));
    let (rows, decode) = (0..ROWS as u64, Decode::Selected);
    let request = RowsRequest { wanted: &[0], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
    let (mut reader, mut block) = (file.read(&schema(bytes), request, &memory, kept)?, Block::default());
    while reader.next_block(&mut block)?.is_some() {
        assert_eq!(leading_cells(&block, 0, 1), [Some(block.first_row.to_string())]);
        if block.first_row % (step * BLOCK_ROWS) == 0 {
            let batch = reader.read_selected(Some(&[7]))?.unwrap().remove(0);
            let row = block.first_row as i64 + 7;
            assert_eq!([0, 1].map(|column| batch.column(column).as_primitive::<Int64Type>().value(0)), [row, -row]);
        }
    }
    drop(reader);
    assert_eq!(memory.budget().used(), 0);
    Ok(source.1.lock().clone())
}

#[test]
fn pages_of_a_filtered_output_column_are_read_once() {
    let mut pages = filtered(&two_columns(), 1, &Arc::default()).unwrap();
    pages.sort_unstable();
    assert!(pages.len() >= 14 && pages.is_sorted_by(|one, next| one < next), "{pages:?}");
}

#[test]
fn output_that_lags_a_page_behind_its_filter_has_the_right_rows() {
    let (bytes, kept) = (two_columns(), Arc::default());
    for step in [4, 7, 9, 14] {
        assert!(!filtered(&bytes, step, &kept).unwrap().is_empty());
    }
}

#[test]
fn successive_scans_read_in_opposite_orders_and_fail_alike() {
    let (mut bytes, kept) = (two_columns().to_vec(), Arc::<KeptPages>::default());
    let schema = schema(&bytes.clone().into());
    let first_block = |bytes: &[u8]| {
        let source = Arc::new(RecordingFile(Bytes::copy_from_slice(bytes), Mutex::default()));
        let file = ColumnarFile::open(TableFormat::Parquet, Source::Ranges(source.clone()))?;
        let (rows, decode) = (0..ROWS as u64, Decode::All);
        let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
        let mut reader = file.read(&schema, request, &RunMemory::new(ByteBudget::new("none", u64::MAX)), &kept)?;
        Ok::<_, TableError>((reader.next_block(&mut Block::default())?, source.1.lock().clone()))
    };
    let [(rows, forward), (same_rows, backward)] = [(); 2].map(|()| first_block(&bytes).unwrap());
    assert_eq!(rows, same_rows);
    assert!(forward[0] < backward[0], "{forward:?}, {backward:?}");
    forward.iter().for_each(|page| bytes[*page as usize..][..100].fill(0xff));
    for _ in 0..2 {
        let error = first_block(&bytes).unwrap_err().to_string();
        assert!(error.contains("column \"a\""), "{error}");
    }
}

/// Reads blocks of a column of strings out of order, each as a shard, and checks that they hold only their own strings.
/// Returns the offsets of the pages read.
fn scattered_shards(properties: parquet::file::properties::WriterPropertiesBuilder) -> Vec<u64> {
    let text = |row: u64| (row % 7 != 3).then(|| format!("{:é>30}", row % 90_000));
    let column: ArrayRef = Arc::new(arrow_array::StringArray::from_iter((0..ROWS as u64).map(text)));
    let properties = properties.set_compression(Compression::SNAPPY).build();
    let bytes = written(&RecordBatch::try_from_iter([("s", column)]).unwrap(), properties);
    let source = Arc::new(RecordingFile(bytes.clone(), Mutex::default()));
    let file = ColumnarFile::open(TableFormat::Parquet, Source::Ranges(source.clone())).unwrap();
    let (memory, kept) = (RunMemory::new(ByteBudget::new("none", u64::MAX)), Arc::default());
    for first in [0, 18, 23, 17, 20, 7].map(|block| block * BLOCK_ROWS) {
        let (rows, decode) = (first..first + BLOCK_ROWS, Decode::Selected);
        let expected = Vec::from_iter(rows.clone().map(text));
        let request = RowsRequest { wanted: &[0], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
        let (mut reader, mut block) = (file.read(&schema(&bytes), request, &memory, &kept).unwrap(), Block::default());
        reader.next_block(&mut block).unwrap();
        assert!(matches!(block.columns[0], Column::String(quipu_spec::block::Texts::Plain(_))));
        let batch = reader.read_selected(None).unwrap().unwrap().remove(0);
        assert!(batch.column(0).as_string_view().iter().eq(expected.iter().map(Option::as_deref)));
    }
    source.1.lock().clone()
}

#[test]
fn shards_of_a_wide_table_read_each_page_once() {
    const COLUMNS: i64 = 300;
    const BLOCKS: u64 = 5;
    let column = |index: i64| {
        let values = Int64Array::from_iter_values((0..(BLOCKS * BLOCK_ROWS) as i64).map(|row| row * index));
        (format!("c{index}"), Arc::new(values) as ArrayRef)
    };
    let table = RecordBatch::try_from_iter((1..=COLUMNS).map(column)).unwrap();
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).set_dictionary_enabled(false);
    let bytes = written(&table, properties.set_data_page_row_count_limit(usize::MAX).build());
    let (schema, source) = (schema(&bytes), Arc::new(RecordingFile(bytes, Mutex::default())));
    let file = ColumnarFile::open(TableFormat::Parquet, Source::Ranges(source.clone())).unwrap();
    let (memory, kept) = (RunMemory::new(ByteBudget::new("none", u64::MAX)), Arc::default());
    source.1.lock().clear();
    for (first, selects_one) in (0..BLOCKS).map(|block| (block * BLOCK_ROWS, block % 2 == 0)) {
        let (rows, decode) = (first..first + BLOCK_ROWS, Decode::Selected);
        let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: false, rows, predicates: &[] };
        let mut reader = file.read(&schema, request, &memory, &kept).unwrap();
        reader.next_block(&mut Block::default()).unwrap();
        let (offsets, len) = if selects_one { (Some(&[0][..]), 1) } else { (None, BLOCK_ROWS as usize) };
        let batch = reader.read_selected(offsets).unwrap().unwrap().remove(0);
        assert!(batch.columns() == table.slice(first as usize, len).columns());
    }
    assert_eq!(source.1.lock().len(), COLUMNS as usize);
    assert_eq!(memory.budget().used(), 0);
}

#[test]
fn very_wide_table_is_decoded_in_parts_of_blocks() {
    let column = |index: i64| {
        (format!("c{index}"), Arc::new(Int64Array::from_iter_values((0..5_000).map(|row| row % index))) as ArrayRef)
    };
    let table = RecordBatch::try_from_iter((1..=1_100).map(column)).unwrap();
    let bytes = written(&table, WriterProperties::builder().set_dictionary_enabled(false).build());
    let file = ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap();
    let (memory, mut block) = (RunMemory::new(ByteBudget::new("memory", 80 << 20)), Block::default());
    let (rows, decode) = (0..5_000, Decode::All);
    let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: false, rows, predicates: &[] };
    let mut reader = file.read(&schema(&bytes), request, &memory, &Arc::default()).unwrap();
    for (first, len) in [(0, 2_048), (2_048, 2_048), (4_096, 904)] {
        assert!(reader.next_block(&mut block).unwrap().unwrap().columns() == table.slice(first, len).columns());
    }
}

#[test]
fn shards_share_a_large_dictionary() {
    let properties = WriterProperties::builder().set_dictionary_page_size_limit(1 << 30);
    let pages = scattered_shards(properties.set_data_page_row_count_limit(1_024));
    assert_eq!(pages.iter().filter(|offset| **offset < 100).count(), 1);
}

#[test]
fn large_dictionary_with_a_long_entry_is_not_copied() {
    let texts = (0..ROWS).map(|row| if row == 0 { "x".repeat(1_900) } else { format!("{row:030}") });
    let column: ArrayRef = Arc::new(arrow_array::StringArray::from_iter_values(texts));
    let properties = WriterProperties::builder().set_dictionary_page_size_limit(1 << 30).build();
    let bytes = written(&RecordBatch::try_from_iter([("s", column)]).unwrap(), properties);
    let file = ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap();
    let (rows, decode) = (0..BLOCK_ROWS, Decode::Selected);
    let request = RowsRequest { wanted: &[0], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
    let (memory, mut block) = (RunMemory::new(ByteBudget::new("none", u64::MAX)), Block::default());
    file.read(&schema(&bytes), request, &memory, &Arc::default()).unwrap().next_block(&mut block).unwrap();
    assert!(matches!(block.columns[0], Column::String(quipu_spec::block::Texts::Coded { .. })));
}

#[test]
fn shards_resume_within_a_long_page() {
    let properties = WriterProperties::builder().set_dictionary_enabled(false).set_data_page_size_limit(1 << 30);
    assert_eq!(scattered_shards(properties.set_data_page_row_count_limit(1 << 30)).len(), 1);
}

#[derive(Debug)]
struct HasId;

impl RowPredicate for HasId {
    fn columns(&self) -> &[usize] {
        &[0]
    }

    fn excludes(&self, bounds: &[ColumnBounds]) -> bool {
        bounds == [ColumnBounds::Null]
    }
}

#[test]
fn small_chunks_are_read_together_under_a_predicate() {
    let bytes = written(&table(700), writer_settings(700).remove(1));
    let (schema, mut stored) = (schema(&bytes), tempfile::tempfile().unwrap());
    std::io::Write::write_all(&mut stored, &bytes).unwrap();
    let file = ColumnarFile::open(schema.format, Source::file(stored.try_clone().unwrap()).unwrap()).unwrap();
    let (wanted, decode, predicates) = (&[0, 4, 6, 9, 10], Decode::Wanted, &[Arc::new(HasId) as _]);
    let request = RowsRequest { wanted, decode, kept: None, whole_blocks: true, rows: 0..700, predicates };
    let memory = RunMemory::new(ByteBudget::new("none", u64::MAX));
    let (mut reader, mut block) = (file.read(&schema, request, &memory, &Arc::default()).unwrap(), Block::default());
    stored.set_len(0).unwrap();
    reader.next_block(&mut block).unwrap();
    let expected = read(&bytes, &schema, wanted, decode, 0, 700).remove(0);
    assert_eq!((block.columns, block.nulls), (expected.columns, expected.nulls));
}

/// Reads a file in shards of `shard_rows`, one after another. Returns the most memory that stays charged between two of
/// them, and that after the last.
fn cached_bytes(bytes: Bytes, shard_rows: u64, uses_page_decoder: bool) -> (u64, u64) {
    let format = if bytes.starts_with(b"PAR1") { TableFormat::Parquet } else { TableFormat::Arrow };
    let mut file = ColumnarFile::open(format, Source::bytes(bytes)).unwrap();
    let schema = file.schema().unwrap().schema;
    file.uses_page_decoder = uses_page_decoder;
    let (memory, kept, mut most) = (RunMemory::new(ByteBudget::new("none", u64::MAX)), Arc::default(), 0);
    for first in (0..file.rows()).step_by(shard_rows as usize) {
        let (rows, decode) = (first..file.rows().min(first + shard_rows), Decode::All);
        let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
        let mut reader = file.read(&schema, request, &memory, &kept).unwrap();
        while reader.next_block(&mut Block::default()).unwrap().is_some() {}
        drop(reader);
        most = most.max(memory.budget().used());
    }
    (most, memory.budget().used())
}

/// Returns distinct strings of `len` bytes.
fn long_texts(rows: u64, len: usize) -> RecordBatch {
    let texts = arrow_array::StringArray::from_iter_values((0..rows).map(|row| format!("{row:0len$}")));
    RecordBatch::try_from_iter([("s", Arc::new(texts) as ArrayRef)]).unwrap()
}

#[test]
fn large_pages_are_dropped_after_their_rows() {
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_dictionary_enabled(false)
        .set_data_page_size_limit(1 << 30)
        .set_data_page_row_count_limit(3 * BLOCK_ROWS as usize)
        .set_max_row_group_row_count(Some(6 * BLOCK_ROWS as usize));
    let bytes = written(&long_texts(9 * BLOCK_ROWS, 400), properties.build());
    for uses_page_decoder in [true, false] {
        let (most, last) = cached_bytes(bytes.clone(), 2 * BLOCK_ROWS, uses_page_decoder);
        assert_eq!(most / (3 * BLOCK_ROWS * 400), 1, "{most} bytes");
        assert_eq!(last, 0);
    }
}

#[test]
fn dictionary_that_later_shards_skip_is_dropped_after_its_row_group() {
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_dictionary_page_size_limit(200_000)
        .set_max_row_group_row_count(Some(4 * BLOCK_ROWS as usize));
    let (most, last) = cached_bytes(written(&long_texts(12 * BLOCK_ROWS, 100), properties.build()), BLOCK_ROWS, true);
    assert!((200_000..2_000_000).contains(&most), "{most} bytes");
    assert_eq!(last, 0);
}

#[test]
fn record_batches_are_dropped_after_their_rows() {
    let batch = long_texts(3 * BLOCK_ROWS, 100);
    let bytes = arrow_stream(&vec![batch; 6], CompressionType::LZ4_FRAME);
    let (most, last) = cached_bytes(bytes, 7 * BLOCK_ROWS, true);
    assert_eq!(most / (3 * BLOCK_ROWS * 100), 1, "{most} bytes");
    assert_eq!(last, 0);
}

/// Returns a file with one column of these lists, in version 1 pages of `page_values` that may end inside a list.
fn split_lists(lists: &[Vec<i64>], page_values: usize) -> Bytes {
    let cells = lists.iter().flat_map(|list| list.iter().enumerate().map(|(at, value)| (u8::from(at > 0), *value)));
    let (cells, mut pages) = (Vec::from_iter(cells), TrackedWrite::new(Vec::new()));
    for own in cells.chunks(page_values) {
        // Each level is a run of its own.
        let length = (2 * own.len() as u32).to_le_bytes();
        let mut body = Vec::from_iter(length.into_iter().chain(own.iter().flat_map(|(level, _)| [2, *level])));
        body.extend(length.into_iter().chain([2, 1].repeat(own.len())));
        body.extend(own.iter().flat_map(|(_, value)| value.to_le_bytes()));
        let (len, num_values) = (body.len(), own.len() as u32);
        let (encoding, def_level_encoding, rep_level_encoding) = (Encoding::PLAIN, Encoding::RLE, Encoding::RLE);
        let (buf, statistics) = (body.into(), None);
        let page = Page::DataPage { buf, num_values, encoding, def_level_encoding, rep_level_encoding, statistics };
        SerializedPageWriter::new(&mut pages).write_page(CompressedPage::new(page, len)).unwrap();
    }
    let types = Arc::new(parse_message_type("message m { repeated int64 l; }").unwrap());
    let chunk = ColumnChunkMetaData::builder(SchemaDescriptor::new(Arc::clone(&types)).column(0))
        .set_encodings(vec![Encoding::PLAIN, Encoding::RLE])
        .set_num_values(cells.len() as i64)
        .set_total_compressed_size(pages.bytes_written() as i64)
        .set_total_uncompressed_size(pages.bytes_written() as i64);
    let mut writer = SerializedFileWriter::new(Vec::new(), types, Arc::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    let pages = Bytes::from(pages.into_inner().unwrap());
    group.append_column(&pages, closed_chunk(chunk.build().unwrap(), lists.len() as u64)).unwrap();
    group.close().unwrap();
    writer.into_inner().unwrap().into()
}

#[test]
fn shards_read_a_page_of_lists_once() {
    const BLOCKS: u64 = 5;
    let list = |row: i64| Some((0..row % 5).map(move |at| Some(row * at)));
    let lists =
        arrow_array::ListArray::from_iter_primitive::<Int64Type, _, _>((0..(BLOCKS * BLOCK_ROWS) as i64).map(list));
    let table = RecordBatch::try_from_iter([("l", Arc::new(lists) as ArrayRef)]).unwrap();
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).set_dictionary_enabled(false);
    let bytes = written(&table, properties.set_data_page_row_count_limit(usize::MAX).build());
    let (schema, source) = (schema(&bytes), Arc::new(RecordingFile(bytes, Mutex::default())));
    let file = ColumnarFile::open(TableFormat::Parquet, Source::Ranges(source.clone())).unwrap();
    let (memory, kept) = (RunMemory::new(ByteBudget::new("none", u64::MAX)), Arc::default());
    source.1.lock().clear();
    for first in (0..BLOCKS).map(|block| block * BLOCK_ROWS) {
        let (rows, decode) = (first..first + BLOCK_ROWS, Decode::AllTyped);
        let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
        let batch = file.read(&schema, request, &memory, &kept).unwrap().next_block(&mut Block::default()).unwrap();
        assert!(batch.unwrap().columns() == table.slice(first as usize, BLOCK_ROWS as usize).columns());
    }
    assert_eq!(source.1.lock().len(), 1);
    assert_eq!(memory.budget().used(), 0);
}

#[test]
fn nested_pages_that_an_earlier_shard_has_counted_are_not_read() {
    const SHARDS: u64 = 12;
    // The lists end with their pages, or inside them, or span several pages at the start of a shard.
    let lengths: [fn(u64) -> u64; 3] =
        [|_| 4, |row| 1 + row * 7919 % 9, |row| if (row + 1) % BLOCK_ROWS < 2 { 10_000 } else { 3 }];
    for length in lengths {
        let list = |row| Vec::from_iter((0..length(row)).map(|at| (row << 20 | at) as i64));
        let lists = Vec::from_iter((0..SHARDS * BLOCK_ROWS).map(list));
        let bytes = split_lists(&lists, 4_096);
        let source = Arc::new(RecordingFile(bytes.clone(), Mutex::default()));
        let file = ColumnarFile::open(TableFormat::Parquet, Source::Ranges(source.clone())).unwrap();
        let (memory, kept) = (RunMemory::new(ByteBudget::new("memory", 64 << 20)), Arc::default());
        for shard in [0, 1, 2, 5, 4, 3, 11, 6, 7, 8, 9, 10] {
            let rows = shard * BLOCK_ROWS..(shard + 1) * BLOCK_ROWS;
            let (expected, decode) = (&lists[rows.start as usize..rows.end as usize], Decode::AllTyped);
            let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
            let mut reader = file.read(&schema(&bytes), request, &memory, &kept).unwrap();
            let batch = reader.next_block(&mut Block::default()).unwrap().unwrap();
            let values = |list: ArrayRef| list.as_primitive::<Int64Type>().values().to_vec();
            assert!(Vec::from_iter(batch.column(0).as_list::<i32>().iter().flatten().map(values)) == expected);
        }
        let pages = lists.concat().len().div_ceil(4_096);
        assert!((pages..3 * pages).contains(&source.1.lock().len()), "{} of {pages}", source.1.lock().len());
    }
}
