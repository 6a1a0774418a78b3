//! Tests of the memory that dictionaries are charged.

use super::*;
use arrow_array::StringArray;
use quipu_kernel::memory::BudgetGrowth;
use std::ops::Range;

const COLUMNS: u64 = 6;
const GROUP_ROWS: u64 = 10 * BLOCK_ROWS;

fn copies(column: ArrayRef, dictionary_bytes: u64) -> Bytes {
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_dictionary_page_size_limit(dictionary_bytes as usize)
        .set_data_page_row_count_limit(1_024)
        .set_max_row_group_row_count(Some(GROUP_ROWS as usize));
    let columns = (0..COLUMNS).map(|index| (format!("c{index}"), Arc::clone(&column)));
    written(&RecordBatch::try_from_iter(columns).unwrap(), properties.build())
}

fn numbers(rows: u64) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(0..rows as i64))
}

fn texts(rows: u64) -> ArrayRef {
    Arc::new(StringArray::from_iter_values((0..rows).map(|row| format!("{row:060}"))))
}

/// Reads a shard within a budget of `bytes_max` per column. Returns the bytes per column in use after each block.
fn charged(bytes: &Bytes, rows: Range<u64>, uses_page_decoder: bool, bytes_max: u64) -> Vec<u64> {
    let mut file = ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap();
    file.uses_page_decoder = uses_page_decoder;
    let (memory, kept) = (RunMemory::new(ByteBudget::new("memory", COLUMNS * bytes_max)), Arc::default());
    memory.keep(&kept);
    let request =
        RowsRequest { wanted: &[0], decode: Decode::All, kept: None, whole_blocks: true, rows, predicates: &[] };
    let mut reader = file.read(&schema(bytes), request, &memory, &kept).unwrap();
    let (mut block, mut used) = (Block::default(), Vec::new());
    while reader.next_block(&mut block).unwrap().is_some() {
        assert_eq!(leading_cells(&block, 0, 1).remove(0).unwrap().trim_matches('"').parse(), Ok(block.first_row));
        used.push(memory.budget().used() / COLUMNS);
    }
    used
}

#[test]
fn dictionary_of_numbers_is_charged_once() {
    let bytes = copies(numbers(2 * GROUP_ROWS), 1 << 30);
    for uses_page_decoder in [true, false] {
        let used = charged(&bytes, 0..2 * GROUP_ROWS, uses_page_decoder, 12 * GROUP_ROWS);
        assert!(used.iter().all(|used| *used >= 8 * GROUP_ROWS), "{used:?}");
    }
}

#[test]
fn converted_dictionary_is_charged_with_its_spans() {
    let bytes = copies(texts(GROUP_ROWS), 1 << 30);
    for uses_page_decoder in [true, false] {
        let used = charged(&bytes, 0..GROUP_ROWS, uses_page_decoder, 1 << 30);
        assert!(used.iter().all(|used| *used >= (64 + 16) * GROUP_ROWS), "{used:?}");
    }
}

#[test]
fn only_the_page_decoder_frees_a_dictionary_after_fallback() {
    for (column, dictionary_bytes) in [(numbers(GROUP_ROWS), 200_000), (texts(GROUP_ROWS), 1_600_000)] {
        let bytes = copies(column, dictionary_bytes);
        for uses_page_decoder in [true, false] {
            let used = charged(&bytes, 0..GROUP_ROWS, uses_page_decoder, 1 << 30);
            assert_eq!(used[9] < dictionary_bytes, uses_page_decoder, "{used:?}");
        }
    }
}

#[test]
fn cached_dictionaries_of_the_previous_row_group_are_evicted() {
    let rows = GROUP_ROWS - BLOCK_ROWS..GROUP_ROWS + BLOCK_ROWS;
    assert_eq!(charged(&copies(texts(2 * GROUP_ROWS), 1 << 30), rows, true, 110 * GROUP_ROWS).len(), 2);
}

#[test]
fn budget_grows_for_a_large_page_or_batch_unless_it_is_a_bomb() {
    const ROWS: u64 = 25 * BLOCK_ROWS;
    let constant: ArrayRef = Arc::new(StringArray::from_iter_values((0..ROWS).map(|_| "0".repeat(60))));
    for (column, fits) in [(texts(ROWS), true), (constant, false)] {
        let properties = WriterProperties::builder()
            .set_compression(if fits { Compression::SNAPPY } else { Compression::ZSTD(Default::default()) })
            .set_dictionary_enabled(false)
            .set_data_page_size_limit(usize::MAX)
            .set_data_page_row_count_limit(usize::MAX);
        let batch = RecordBatch::try_from_iter([("s", column)]).unwrap();
        let mut files = vec![(TableFormat::Parquet, written(&batch, properties.build()))];
        files.extend(fits.then(|| (TableFormat::Arrow, arrow_stream(&[batch], CompressionType::LZ4_FRAME))));
        for (format, bytes) in files {
            let file = ColumnarFile::open(format, Source::bytes(bytes)).unwrap();
            let growth = BudgetGrowth { slots: 1, bytes_max: 1 << 30 };
            let memory = RunMemory::growing(ByteBudget::new("memory", 4 << 20), growth);
            let (rows, decode) = (0..BLOCK_ROWS, Decode::All);
            let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
            let reader = file.read(&file.schema().unwrap().schema, request, &memory, &Arc::default());
            let read = reader.and_then(|mut reader| reader.next_block(&mut Block::default()));
            assert_eq!(matches!(read, Err(TableError::Memory(_))), !fits, "{format:?}");
            assert_eq!(read.is_ok(), fits, "{format:?}");
        }
    }
}

#[test]
fn skipped_pages_of_a_nested_column_do_not_stay_charged() {
    const ROWS: u64 = 20 * BLOCK_ROWS;
    let item = Arc::new(Field::new_list_field(DataType::Int64, true));
    let lists = ListArray::new(item, OffsetBuffer::from_lengths(vec![10; ROWS as usize]), numbers(10 * ROWS), None);
    let batch = RecordBatch::try_from_iter([("l", Arc::new(lists) as ArrayRef)]).unwrap();
    let properties = WriterProperties::builder().set_dictionary_enabled(false).set_data_page_row_count_limit(1_024);
    let bytes = written(&batch, properties.build());
    let file = ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap();
    let memory = RunMemory::new(ByteBudget::new("memory", 4 << 20));
    let (rows, decode) = (ROWS - BLOCK_ROWS..ROWS, Decode::AllTyped);
    let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
    let mut reader = file.read(&schema(&bytes), request, &memory, &Arc::default()).unwrap();
    let read = reader.next_block(&mut Block::default()).unwrap().unwrap();
    assert_eq!(read.columns(), batch.slice((ROWS - BLOCK_ROWS) as usize, BLOCK_ROWS as usize).columns());
    assert!(memory.budget().used() > 80 * BLOCK_ROWS, "the pages of the block are charged");
}
