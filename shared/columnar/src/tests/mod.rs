//! Tests on files from other writers, both intact and corrupt.

mod bounds;
mod charges;
mod datasets;
mod decoders;
mod footers;
mod ipc;
mod packing;
mod pages;
mod sharing;
mod wide;

use super::{
    Codec, ColumnarFile, ColumnarReader, ColumnarSchema, Decode, KeptPages, RowsRequest, Source, check_columnar,
    closed_chunk,
};
use arrow_array::builder::{ListBuilder, StringBuilder};
use arrow_array::types::Int32Type;
use arrow_array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, DictionaryArray, Float32Array, Float64Array, Int8Array,
    Int64Array, LargeStringArray, ListArray, NullArray, RecordBatch, StringArray, TimestampMicrosecondArray,
    UInt64Array,
};
use arrow_buffer::OffsetBuffer;
use arrow_ipc::CompressionType;
use arrow_schema::{DataType, Field};
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, Encoding};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterVersion};
use parquet::file::writer::{SerializedFileWriter, SerializedPageWriter, TrackedWrite};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::SchemaDescriptor;
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::calendar::{date_text, timestamp_text};
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column};
use quipu_spec::job::{ColumnType, TableFormat, TableSchema};
use quipu_table_base::TableError;
use std::ops::Range;
use std::sync::Arc;

/// Returns a table of every type, with nulls in every column but the first.
fn table(rows: i64) -> RecordBatch {
    let some = |row: &i64| row % 5 != 2;
    let opt = |row: i64| some(&row).then_some(row);
    let mut lists = ListBuilder::new(StringBuilder::new());
    for row in 0..rows {
        lists.append_option(opt(row).map(|row| (0..row % 4).map(|item| Some(format!("{item}"))).collect::<Vec<_>>()));
    }
    let lists: ListArray = lists.finish();
    let dictionary: DictionaryArray<Int32Type> =
        (0..rows).map(|row| some(&row).then_some(["red", "green", "blue"][row as usize % 3])).collect();
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(Int64Array::from_iter_values(0..rows))),
        ("tiny", Arc::new((0..rows).map(|row| opt(row).map(|row| (row % 100) as i8)).collect::<Int8Array>())),
        ("huge", Arc::new((0..rows).map(|row| opt(row).map(|row| row as u64)).collect::<UInt64Array>())),
        ("half", Arc::new((0..rows).map(|row| opt(row).map(|row| row as f32 / 8.0)).collect::<Float32Array>())),
        ("x", Arc::new((0..rows).map(|row| opt(row).map(|row| (row as f64).sqrt())).collect::<Float64Array>())),
        ("flag", Arc::new((0..rows).map(|row| opt(row).map(|row| row % 3 == 0)).collect::<BooleanArray>())),
        ("text", Arc::new((0..rows).map(|row| opt(row).map(|row| format!("text {row}"))).collect::<StringArray>())),
        (
            "long",
            Arc::new((0..rows).map(|row| opt(row).map(|row| format!("{}", row % 7))).collect::<LargeStringArray>()),
        ),
        ("colour", Arc::new(dictionary)),
        ("day", Arc::new((0..rows).map(|row| opt(row).map(|row| row as i32 - 9)).collect::<Date32Array>())),
        (
            "at",
            Arc::new((0..rows).map(|row| opt(row).map(|row| row * 1_000_003)).collect::<TimestampMicrosecondArray>()),
        ),
        (
            "price",
            Arc::new(
                (0..rows)
                    .map(|row| opt(row).map(i128::from))
                    .collect::<Decimal128Array>()
                    .with_precision_and_scale(12, 2)
                    .unwrap(),
            ),
        ),
        ("tags", Arc::new(lists)),
        ("nothing", Arc::new(NullArray::new(rows as usize))),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, name != "id")))
        .unwrap()
}

fn written(batch: &RecordBatch, properties: WriterProperties) -> Bytes {
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties)).unwrap();
    writer.write(batch).unwrap();
    writer.into_inner().unwrap().into()
}

/// Returns writer settings that cover how real writers differ.
fn writer_settings(group_rows: usize) -> Vec<WriterProperties> {
    let builder = || WriterProperties::builder().set_max_row_group_row_count(Some(group_rows));
    vec![
        builder().build(),
        builder().set_compression(Compression::SNAPPY).set_data_page_row_count_limit(700).build(),
        builder().set_writer_version(WriterVersion::PARQUET_2_0).set_dictionary_enabled(false).build(),
        builder()
            .set_compression(Compression::ZSTD(Default::default()))
            .set_dictionary_enabled(false)
            .set_column_encoding("text".into(), Encoding::DELTA_LENGTH_BYTE_ARRAY)
            .set_column_encoding("id".into(), Encoding::DELTA_BINARY_PACKED)
            .set_column_encoding("x".into(), Encoding::BYTE_STREAM_SPLIT)
            .set_column_encoding("half".into(), Encoding::BYTE_STREAM_SPLIT)
            .set_offset_index_disabled(true)
            .build(),
        builder().set_compression(Compression::LZ4_RAW).set_data_page_size_limit(3_000).build(),
        builder()
            .set_compression(Compression::GZIP(Default::default()))
            .set_writer_version(WriterVersion::PARQUET_2_0)
            .set_column_compression("x".into(), Compression::BROTLI(Default::default()))
            .set_column_compression("text".into(), Compression::LZ4)
            .build(),
    ]
}

fn describe(format: TableFormat, source: Source) -> Result<ColumnarSchema, TableError> {
    ColumnarSchema::new(format, ColumnarFile::open(format, source)?.types())
}

/// Gives a column another type. `given` is `NAME=TYPE`.
fn declare(schema: &mut TableSchema, given: &str) -> Result<(), TableError> {
    let (name, ty) = given.split_once('=').unwrap();
    schema.columns.iter_mut().find(|column| column.name == name).unwrap().ty = ColumnType::named(ty).unwrap();
    check_columnar(schema)
}

fn schema(bytes: &Bytes) -> TableSchema {
    describe(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap().schema
}

/// Returns a reader of whole blocks without a memory limit.
fn reader(
    file: &ColumnarFile,
    schema: &TableSchema,
    wanted: &[usize],
    decode: Decode,
    rows: Range<u64>,
) -> Result<ColumnarReader, TableError> {
    let request = RowsRequest { wanted, decode, kept: None, whole_blocks: true, rows, predicates: &[] };
    file.read(schema, request, &RunMemory::new(ByteBudget::new("none", u64::MAX)), &Arc::new(KeptPages::default()))
}

/// Reads the wanted columns of these rows into blocks.
fn read(
    bytes: &Bytes,
    schema: &TableSchema,
    wanted: &[usize],
    decode: Decode,
    first_row: u64,
    rows: u64,
) -> Vec<Block> {
    let file = ColumnarFile::open(schema.format, Source::bytes(bytes.clone())).unwrap();
    let mut reader = reader(&file, schema, wanted, decode, first_row..first_row + rows).unwrap();
    let mut blocks = Vec::new();
    let mut block = Block::default();
    while let Some(batch) = reader.next_block(&mut block).unwrap() {
        assert_eq!(batch.num_rows(), block.len);
        assert!(decode == Decode::Wanted || batch.num_columns() == schema.columns.len());
        blocks.push(block.clone());
    }
    blocks
}

/// Returns one column of the blocks as text, with `None` for nulls.
fn cells(blocks: &[Block], slot: usize) -> Vec<Option<String>> {
    blocks.iter().flat_map(|block| leading_cells(block, slot, block.len)).collect()
}

/// Returns the first `len` cells of a block's column as text, with `None` for nulls.
fn leading_cells(block: &Block, slot: usize, len: usize) -> Vec<Option<String>> {
    let mut cells = Vec::with_capacity(len);
    for row in 0..len {
        let null = block.nulls[slot].as_ref().is_some_and(|nulls| nulls[row]);
        cells.push((!null).then(|| match &block.columns[slot] {
            Column::Int(values) => values[row].to_string(),
            Column::Float(values) => values[row].to_string(),
            Column::Boolean(values) => values[row].to_string(),
            Column::String(values) => values[row].to_owned(),
            Column::Date(values) => date_text(values[row]),
            Column::Timestamp(values) => timestamp_text(values[row]),
            Column::Decimal(values) => values.get(row).to_string(),
            Column::Mixed(_) => unreachable!("inputs have types"),
        }));
    }
    cells
}

#[test]
fn every_type_is_read_as_documented() {
    let bytes = written(&table(10), WriterProperties::default());
    let schema = schema(&bytes);
    let types: Vec<_> = schema.columns.iter().map(|column| column.ty).collect();
    use ColumnType::{Boolean as B, Date as D, Float as F, Int as I, String as S, Timestamp as T};
    assert_eq!(types, [I, I, I, F, F, B, S, S, S, D, T, ColumnType::Decimal(Some(2)), S, S]);
    let blocks = read(&bytes, &schema, &(0..12).collect::<Vec<_>>(), Decode::All, 0, 10);
    let row = |number: usize| -> Vec<String> {
        (0..12).map(|slot| cells(&blocks, slot)[number].clone().unwrap_or("null".into())).collect()
    };
    let x = 8.0_f64.sqrt().to_string();
    assert_eq!(
        row(8),
        ["8", "8", "8", "1", &x, "false", "text 8", "1", "blue", "1969-12-31", "1970-01-01T00:00:08.000024Z", "0.08"]
    );
    assert_eq!(row(7)[1..], ["null"; 11]);
    assert_eq!(row(7)[0], "7");
}

#[test]
fn rows_do_not_depend_on_file_layout() {
    let rows = 20_000;
    let batch = table(rows);
    let wanted = [6, 0, 3, 8];
    let mut expected: Option<Vec<Vec<Option<String>>>> = None;
    for group_rows in [1_000, 7_777, 1 << 20] {
        for properties in writer_settings(group_rows) {
            let bytes = written(&batch, properties);
            let schema = schema(&bytes);
            let shards = [(BLOCK_ROWS, Decode::Wanted), (3 * BLOCK_ROWS, Decode::AllTyped), (1 << 20, Decode::All)];
            for (shard_rows, decode) in shards {
                let mut blocks = Vec::new();
                let mut first = 0;
                while first < rows as u64 {
                    let len = shard_rows.min(rows as u64 - first);
                    blocks.extend(read(&bytes, &schema, &wanted, decode, first, len));
                    first += len;
                }
                assert!(blocks.iter().all(|block| block.first_row.is_multiple_of(BLOCK_ROWS)));
                let found: Vec<_> = (0..wanted.len()).map(|slot| cells(&blocks, slot)).collect();
                assert_eq!(found[1].len(), rows as usize);
                assert!(*expected.get_or_insert_with(|| found.clone()) == found, "{group_rows} {shard_rows}");
            }
        }
    }
}

#[test]
fn direct_decoder_matches_arrow_reader() {
    let (rows, wanted) = (13_000, Vec::from_iter(0..12));
    let batch = table(rows as i64);
    // The last writer fills its dictionaries in the middle of a chunk, and falls back to plain pages.
    let small_dictionaries =
        WriterProperties::builder().set_dictionary_page_size_limit(2_000).set_write_batch_size(100);
    for properties in writer_settings(5_000).into_iter().chain([small_dictionaries.build()]) {
        let bytes = written(&batch, properties);
        let schema = schema(&bytes);
        let as_text =
            |block: &Block| Vec::from_iter((0..wanted.len()).map(|slot| leading_cells(block, slot, block.len)));
        let file = ColumnarFile::open(schema.format, Source::bytes(bytes)).unwrap();
        let mut arrow = reader(&file.without_page_decoder(), &schema, &wanted, Decode::Wanted, 0..rows).unwrap();
        let (mut block, mut whole) = (Block::default(), Vec::new());
        while arrow.next_block(&mut block).unwrap().is_some() {
            whole.push(as_text(&block));
        }
        let selections: [fn(u64) -> bool; 5] =
            [|_| true, |row| row % 7 != 3, |row| row % 11 == 0, |row| row % 2_999 < 2, |row| row > 12_990];
        for is_selected in selections {
            let mut reader = reader(&file, &schema, &wanted, Decode::Wanted, 0..rows).unwrap();
            let (mut block, mut deferred) = (Block::default(), 0);
            for expected in &whole {
                reader.begin_block(&mut block).unwrap().unwrap();
                let offsets: Vec<u32> =
                    (0..block.len as u32).filter(|row| is_selected(block.first_row + u64::from(*row))).collect();
                for (column, all) in expected.iter().enumerate() {
                    let expected: Vec<&Option<String>> = if reader.is_deferred(column) {
                        deferred += 1;
                        reader.load(column, Some(&offsets), &mut block).unwrap();
                        offsets.iter().map(|row| &all[*row as usize]).collect()
                    } else {
                        all.iter().collect()
                    };
                    assert_eq!(block.columns[column].len(), expected.len());
                    let found = leading_cells(&block, column, expected.len());
                    assert!(found.iter().eq(expected), "column {column} at row {}", block.first_row);
                }
            }
            assert!(deferred >= whole.len(), "no column was decoded from its pages");
        }
    }
}

fn arrow_file(batches: &[RecordBatch]) -> Bytes {
    let mut writer = arrow_ipc::writer::FileWriter::try_new(Vec::new(), &batches[0].schema()).unwrap();
    batches.iter().for_each(|batch| writer.write(batch).unwrap());
    writer.into_inner().unwrap().into()
}

#[test]
fn arrow_rows_match_parquet_rows() {
    let rows = 10_000;
    let batch = table(rows);
    let wanted: Vec<usize> = (0..12).collect();
    let parquet = written(&batch, WriterProperties::default());
    let parquet_schema = schema(&parquet);
    let expected = read(&parquet, &parquet_schema, &wanted, Decode::Wanted, 0, rows as u64);
    let expected = Vec::from_iter((0..wanted.len()).map(|slot| cells(&expected, slot)));
    for batch_rows in [1_000, 1_001, 4_096, 5_000, 9_999, 10_000] {
        let batches: Vec<_> = (0..rows as usize)
            .step_by(batch_rows)
            .map(|first| batch.slice(first, batch_rows.min(rows as usize - first)))
            .collect();
        let file = match batch_rows {
            1_001 => arrow_stream(&batches, CompressionType::LZ4_FRAME),
            5_000 => arrow_stream(&batches, CompressionType::ZSTD),
            _ => arrow_file(&batches),
        };
        let schema = describe(TableFormat::Arrow, Source::bytes(file.clone())).unwrap().schema;
        assert_eq!(schema.columns, parquet_schema.columns);
        for (decode, shard_rows) in [(Decode::Wanted, BLOCK_ROWS), (Decode::AllTyped, 2 * BLOCK_ROWS)] {
            let firsts = (0..rows as u64).step_by(shard_rows as usize);
            let blocks: Vec<Block> = firsts
                .flat_map(|first| read(&file, &schema, &wanted, decode, first, shard_rows.min(rows as u64 - first)))
                .collect();
            for (slot, expected) in expected.iter().enumerate() {
                assert!(cells(&blocks, slot) == *expected, "{batch_rows} {slot}");
            }
        }
    }
}

#[test]
fn corrupt_arrow_files_never_panic() {
    let batches = [table(400), table(300)];
    let files = [arrow_file(&batches), arrow_stream(&batches, CompressionType::LZ4_FRAME)];
    assert!(files.iter().all(|file| survives(TableFormat::Arrow, file.clone())));
    let mut random = random();
    let mut broken = 0;
    for round in 0..2_000 {
        let mut bytes = files[round % 2].to_vec();
        if round % 3 == 0 {
            bytes.truncate(random(bytes.len()));
        } else {
            for _ in 0..=random(4) {
                let reach = if round % 3 == 1 { bytes.len().min(3_000) } else { bytes.len() };
                let at = bytes.len() - 1 - random(reach);
                bytes[at] = random(256) as u8;
            }
        }
        broken += usize::from(!survives(TableFormat::Arrow, bytes.into()));
    }
    assert!(broken > 700, "{broken} of 2000 files were detected as corrupt");
    let stream = describe(TableFormat::Arrow, Source::bytes(Bytes::from_static(&[0xff; 64])));
    assert!(stream.unwrap_err().to_string().contains("stream"));
}

/// Returns a deterministic generator of numbers below a bound.
fn random() -> impl FnMut(usize) -> usize {
    let mut state = 7_u64;
    move |below: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % below
    }
}

#[test]
fn rows_are_counted_when_no_column_is_read() {
    let bytes = written(&table(5_000), WriterProperties::default());
    let blocks = read(&bytes, &schema(&bytes), &[], Decode::Wanted, 4_096, 904);
    assert_eq!(blocks.iter().map(|block| (block.first_row, block.len)).collect::<Vec<_>>(), [(4_096, 904)]);
}

#[test]
fn oversized_cells_fail_their_rows() {
    let values: ArrayRef = Arc::new(UInt64Array::from(vec![Some(7), None, Some(u64::MAX), Some(1 << 63)]));
    let texts: ArrayRef = Arc::new(StringArray::from(vec!["", "b", "c", &"x".repeat(40_000)]));
    let bytes =
        written(&RecordBatch::try_from_iter([("n", values), ("t", texts)]).unwrap(), WriterProperties::default());
    let mut schema = schema(&bytes);
    let blocks = read(&bytes, &schema, &[0, 1], Decode::Wanted, 0, 4);
    let bad: Vec<_> = blocks[0].bad_rows.iter().map(|bad| (bad.row, bad.code.as_str())).collect();
    assert_eq!(bad, [(2, "cell_type"), (3, "cell_type")]);
    assert!(blocks[0].bad_rows[0].message.contains("--types n=float"), "{}", blocks[0].bad_rows[0].message);
    // An empty string is not a null.
    assert_eq!(cells(&blocks, 1)[0], Some(String::new()));
    declare(&mut schema, "n=float").unwrap();
    let blocks = read(&bytes, &schema, &[0, 1], Decode::Wanted, 0, 4);
    assert_eq!(cells(&blocks, 0)[3], Some(2.0_f64.powi(63).to_string()));
    let bad: Vec<_> = blocks[0].bad_rows.iter().map(|bad| (bad.row, bad.code.as_str())).collect();
    assert_eq!(bad, [(3, "cell_too_long")]);
}

#[test]
fn incompatible_type_error_names_column() {
    let bytes = written(&table(3), WriterProperties::default());
    for types in ["x=int", "text=float", "flag=string", "day=string", "tags=int"] {
        let message = declare(&mut schema(&bytes), types).unwrap_err().to_string();
        assert!(message.contains(types.split('=').next().unwrap()), "{message}");
    }
    for types in ["id=float", "day=float", "at=float", "price=float", "tags=string"] {
        declare(&mut schema(&bytes), types).unwrap();
    }
    let inputs = |name: &str| super::check_formula_inputs(&schema(&bytes), &[name.to_string()]);
    assert!(inputs("tags").unwrap_err().to_string().contains("List"));
    assert!(inputs("price").is_ok());
}

#[test]
fn read_that_does_not_match_the_file_is_refused() {
    let bytes = written(&table(5_000), WriterProperties::default());
    let other = written(&table(3).project(&[0, 1]).unwrap(), WriterProperties::default());
    let file = ColumnarFile::open(TableFormat::Parquet, Source::bytes(other)).unwrap();
    let refused = |file: &ColumnarFile, wanted: &[usize], rows| {
        reader(file, &schema(&bytes), wanted, Decode::Wanted, rows).err().expect("the read is refused").to_string()
    };
    assert!(refused(&file, &[0], 0..3).contains("changed"));
    let file = ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap();
    assert!(refused(&file, &[0], 4_096..5_001).contains("too few rows"));
    assert!(refused(&file, &[0], 1..2).contains("does not begin a block"));
    assert!(refused(&file, &[99], 0..1).contains("no column 99"));
}

/// Reads as much of the file as possible. Returns whether all of it could be read.
fn survives(format: TableFormat, bytes: Bytes) -> bool {
    let Ok(file) = ColumnarFile::open(format, Source::bytes(bytes)) else { return false };
    let Ok(inferred) = ColumnarSchema::new(format, file.types()) else { return false };
    let wanted: Vec<usize> = (0..inferred.schema.columns.len()).collect();
    let rows = file.rows().min(10_000);
    let Ok(mut reader) = reader(&file, &inferred.schema, &wanted, Decode::All, 0..rows) else { return false };
    let mut block = Block::default();
    loop {
        match reader.next_block(&mut block) {
            Ok(Some(batch)) => assert_eq!(batch.num_rows(), block.len),
            Ok(None) => return true,
            Err(error) => {
                assert!(!error.to_string().is_empty());
                return false;
            }
        }
    }
}

#[test]
fn corrupt_parquet_files_never_panic() {
    let batch = table(400);
    let files: Vec<Bytes> = writer_settings(150).into_iter().map(|properties| written(&batch, properties)).collect();
    assert!(files.iter().all(|file| survives(TableFormat::Parquet, file.clone())));
    let mut random = random();
    let mut broken = 0;
    for round in 0..2_000 {
        let file = &files[round / 3 % files.len()];
        let mut bytes = file.to_vec();
        match round % 3 {
            0 => bytes.truncate(random(bytes.len())),
            // Corrupt the footer, which decoders trust.
            1 => {
                for _ in 0..=random(3) {
                    let at = bytes.len() - 1 - random(bytes.len().min(6_000));
                    bytes[at] = random(256) as u8;
                }
            }
            _ => {
                for _ in 0..=random(8) {
                    let at = random(bytes.len());
                    bytes[at] ^= 1 << random(8);
                }
            }
        }
        broken += usize::from(!survives(TableFormat::Parquet, bytes.into()));
    }
    assert!(broken > 1_000, "{broken} of 2000 files were detected as corrupt");
}

#[test]
fn error_says_why_a_file_is_not_valid_parquet() {
    let message = |bytes: &[u8]| {
        let source = Source::bytes(Bytes::copy_from_slice(bytes));
        describe(TableFormat::Parquet, source).unwrap_err().to_string()
    };
    assert!(message(b"").contains("too short"));
    assert!(message(b"a,b\n1,2\n3,4\n").contains("not valid Parquet"));
    assert!(message(b"PAR1\xff\xff\xff\xffPAR1").contains("over"));
    assert!(message(b"PAR1\xff\xff\0\0PAR1").contains("more than the file"));
    assert!(message(b"PAR1\0\0\0\0PAR1").contains("cut off"));
    assert!(message(b"PARE\0\0\0\0PARE").contains("encrypted"));
}

/// Returns a file with a thousand rows of one long text, which is stored once. The pages are built directly, because a
/// writer would hash the text for every row.
fn repeated_text() -> Bytes {
    let entry = [&1_000_000_u32.to_le_bytes()[..], &vec![b'x'; 1_000_000]].concat();
    // The bit width 1, and a run of 1,000 times the index 0.
    let indexes = [1, 0xd0, 0x0f, 0];
    let packed = |bytes: &[u8]| Bytes::from(Codec::Snappy.compress(bytes).unwrap());
    let dictionary =
        Page::DictionaryPage { buf: packed(&entry), num_values: 1, encoding: Encoding::PLAIN, is_sorted: false };
    let data = Page::DataPage {
        buf: packed(&indexes),
        num_values: 1_000,
        encoding: Encoding::RLE_DICTIONARY,
        def_level_encoding: Encoding::RLE,
        rep_level_encoding: Encoding::RLE,
        statistics: None,
    };
    let mut pages = TrackedWrite::new(Vec::new());
    let [dictionary, data] = [(dictionary, entry.len()), (data, indexes.len())]
        .map(|(page, len)| SerializedPageWriter::new(&mut pages).write_page(CompressedPage::new(page, len)).unwrap());
    let types = Arc::new(parse_message_type("message m { required binary t (STRING); }").unwrap());
    let chunk = ColumnChunkMetaData::builder(SchemaDescriptor::new(Arc::clone(&types)).column(0))
        .set_compression(Compression::SNAPPY)
        .set_encodings(vec![Encoding::PLAIN, Encoding::RLE, Encoding::RLE_DICTIONARY])
        .set_num_values(1_000)
        .set_dictionary_page_offset(Some(0))
        .set_data_page_offset(data.offset as i64)
        .set_total_compressed_size(pages.bytes_written() as i64)
        .set_total_uncompressed_size((dictionary.uncompressed_size + data.uncompressed_size) as i64);
    let mut writer = SerializedFileWriter::new(Vec::new(), types, Arc::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    let pages = Bytes::from(pages.into_inner().unwrap());
    group.append_column(&pages, closed_chunk(chunk.build().unwrap(), 1_000)).unwrap();
    group.close().unwrap();
    let bytes = Bytes::from(writer.into_inner().unwrap());
    assert!(bytes.len() < 1_000_000, "{} bytes", bytes.len());
    bytes
}

#[test]
fn selected_rows_match_arrow_reader() {
    let batch = table(24_000);
    for properties in writer_settings(5_000) {
        let bytes = written(&batch, properties);
        let (schema, mut block) = (schema(&bytes), Block::default());
        let file = ColumnarFile::open(schema.format, Source::bytes(bytes)).unwrap();
        let [mut all, mut late] = [(file.without_page_decoder(), Decode::All), (file, Decode::Selected)]
            .map(|(file, decode)| reader(&file, &schema, &[0, 5, 7], decode, 4_096..24_000).unwrap());
        for (count, step) in [(9_999, 7), (0, 1), (9_999, 1), (1, 1), (9_999, 2)] {
            let [whole, begun] = [&mut all, &mut late].map(|reader| reader.next_block(&mut block).unwrap().unwrap());
            assert!(begun.num_columns() < whole.num_columns());
            let offsets = Vec::from_iter((0..block.len as u32).step_by(step).take(count));
            let parts = late.read_selected((offsets.len() < block.len).then_some(&offsets)).unwrap().unwrap();
            assert_eq!(parts.len(), count.min(1));
            let expected =
                arrow_select::take::take_record_batch(&whole, &arrow_array::UInt32Array::from(offsets)).unwrap();
            parts.iter().for_each(|part| assert_eq!(part.columns(), expected.columns()));
        }
    }
}

#[test]
fn rows_with_long_text_are_read_in_small_batches() {
    let bytes = repeated_text();
    let schema = schema(&bytes);
    let file = ColumnarFile::open(schema.format, Source::bytes(bytes)).unwrap();
    let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 16_000_000));
    let request = RowsRequest {
        wanted: &[],
        decode: Decode::All,
        kept: None,
        whole_blocks: false,
        rows: 0..1_000,
        predicates: &[],
    };
    let mut reader = file.read(&schema, request, &memory, &Arc::default()).unwrap();
    let (mut block, mut rows) = (Block::default(), 0);
    while let Some(batch) = reader.next_block(&mut block).unwrap() {
        assert_eq!((block.first_row, block.len), (rows, batch.num_rows()));
        assert!(batch.num_rows() <= 8, "{} rows of a megabyte each", batch.num_rows());
        rows += batch.num_rows() as u64;
    }
    assert_eq!(rows, 1_000);
    drop(reader);
    assert_eq!(memory.budget().used(), 0, "every charge is released");
}

#[test]
fn dictionary_entries_are_not_copied_per_row() {
    let text: ArrayRef = Arc::new(StringArray::from_iter_values((0..4_096).map(|_| "x".repeat(20_000))));
    let bytes = written(&RecordBatch::try_from_iter([("t", text)]).unwrap(), WriterProperties::default());
    let schema = schema(&bytes);
    let file = ColumnarFile::open(schema.format, Source::bytes(bytes)).unwrap();
    let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 16_000_000));
    let open = || {
        let request = RowsRequest {
            wanted: &[0],
            decode: Decode::Wanted,
            kept: None,
            whole_blocks: true,
            rows: 0..4_096,
            predicates: &[],
        };
        file.read(&schema, request, &memory, &Arc::default()).unwrap()
    };
    let mut block = Block::default();
    assert_eq!(
        open().next_block(&mut block).unwrap().unwrap().num_rows(),
        4_096,
        "80 MB of text fit in a budget of 16 MB"
    );
    let Column::String(texts) = &block.columns[0] else { panic!("expected a string column") };
    assert!(texts.len() == 4_096 && texts.iter().all(|text| text.len() == 20_000));
}

#[test]
fn decompressed_pages_count_against_budget() {
    let numbers = |rows: i64| Arc::new(Int64Array::from_iter_values((0..rows).map(|_| 0))) as ArrayRef;
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(Default::default()))
        .set_dictionary_enabled(false)
        .set_data_page_size_limit(usize::MAX)
        .set_data_page_row_count_limit(usize::MAX)
        .set_write_batch_size(1 << 20)
        .build();
    let bytes = written(&RecordBatch::try_from_iter([("n", numbers(1_000_000))]).unwrap(), properties);
    assert!(bytes.len() < 10_000, "{} bytes", bytes.len());
    let schema = schema(&bytes);
    let file = ColumnarFile::open(schema.format, Source::bytes(bytes)).unwrap();
    let read = |bytes_max, first_row| {
        let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", bytes_max));
        let kept = Arc::new(KeptPages::default());
        memory.keep(&kept);
        let rows = first_row..first_row + BLOCK_ROWS;
        let request =
            RowsRequest { wanted: &[0], decode: Decode::Wanted, kept: None, whole_blocks: true, rows, predicates: &[] };
        let rows = file.read(&schema, request, &memory, &kept)?.next_block(&mut Block::default())?;
        Ok::<_, TableError>((rows.map(|rows| rows.num_rows()), memory, kept))
    };
    let Err(TableError::Memory(over)) = read(4_000_000, 0) else {
        panic!("a page of 8 MB must exceed a budget of 4 MB")
    };
    assert!(over.wanted >= 8_000_000, "{over}");
    let (rows, memory, _kept) = read(16_000_000, 10 * BLOCK_ROWS).unwrap();
    assert_eq!(rows, Some(4_096));
    assert!(memory.budget().used() >= 8_000_000, "the page is cached");
    assert!(memory.charge(15_000_000).is_ok(), "the page is evicted when memory is short");
}

#[test]
fn page_of_two_shards_is_cached_until_both_have_read_it() {
    let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..20_000));
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
    let bytes = written(&RecordBatch::try_from_iter([("n", numbers)]).unwrap(), properties);
    let (schema, file) = (schema(&bytes), ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes)).unwrap());
    let (memory, kept) = (RunMemory::new(ByteBudget::new("none", u64::MAX)), Arc::<KeptPages>::default());
    for (rows, is_cached) in [(BLOCK_ROWS..20_000, true), (0..BLOCK_ROWS, false)] {
        let (first, mut block) = (rows.start.to_string(), Block::default());
        let request =
            RowsRequest { wanted: &[0], decode: Decode::Wanted, kept: None, whole_blocks: true, rows, predicates: &[] };
        file.read(&schema, request, &memory, &kept).unwrap().next_block(&mut block).unwrap();
        assert_eq!(leading_cells(&block, 0, 1), [Some(first)]);
        assert_eq!(memory.budget().used() > 0, is_cached);
    }
}

#[test]
fn long_lists_are_read_row_by_row() {
    let item = Arc::new(Field::new_list_field(DataType::Int64, true));
    let values = Arc::new(Int64Array::from(vec![0; 8_000_000]));
    let lists: ArrayRef = Arc::new(ListArray::new(item, OffsetBuffer::from_lengths([1_000_000; 8]), values, None));
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_statistics_enabled(EnabledStatistics::None)
        .build();
    let bytes = written(&RecordBatch::try_from_iter([("l", lists)]).unwrap(), properties);
    let schema = schema(&bytes);
    let file = ColumnarFile::open(schema.format, Source::bytes(bytes)).unwrap();
    let read = |whole_blocks| {
        let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 60_000_000));
        let request =
            RowsRequest { wanted: &[], decode: Decode::All, kept: None, whole_blocks, rows: 0..8, predicates: &[] };
        let mut reader = file.read(&schema, request, &memory, &Arc::default())?;
        let mut batches = Vec::new();
        while let Some(batch) = reader.next_block(&mut Block::default())? {
            batches.push(batch.num_rows());
        }
        Ok::<_, TableError>(batches)
    };
    assert_eq!(read(false).unwrap(), [1; 8]);
    assert!(matches!(read(true), Err(TableError::Memory(_))), "64 MB of values, and half as much for their levels");
}

fn arrow_stream(batches: &[RecordBatch], codec: CompressionType) -> Bytes {
    let options = arrow_ipc::writer::IpcWriteOptions::default().try_with_compression(Some(codec)).unwrap();
    let mut writer =
        arrow_ipc::writer::StreamWriter::try_new_with_options(Vec::new(), &batches[0].schema(), options).unwrap();
    batches.iter().for_each(|batch| writer.write(batch).unwrap());
    writer.into_inner().unwrap().into()
}

#[test]
fn batch_over_memory_budget_is_refused_before_decompression() {
    let zeros: ArrayRef = Arc::new(Int64Array::from(vec![0; 1_000_000]));
    let stream = arrow_stream(&[RecordBatch::try_from_iter([("n", zeros)]).unwrap()], CompressionType::ZSTD);
    let refusal = |bytes: Bytes| {
        let schema = describe(TableFormat::Arrow, Source::bytes(bytes.clone())).unwrap().schema;
        let file = ColumnarFile::open(TableFormat::Arrow, Source::bytes(bytes)).unwrap();
        let request = RowsRequest {
            wanted: &[0],
            decode: Decode::Wanted,
            kept: None,
            whole_blocks: true,
            rows: 0..9,
            predicates: &[],
        };
        let reader =
            file.read(&schema, request, &RunMemory::new(ByteBudget::new("small budget", 4 << 20)), &Arc::default());
        reader.unwrap().next_block(&mut Block::default()).unwrap_err()
    };
    assert!(matches!(refusal(stream.clone()), TableError::Memory(_)));
    let mut lying = stream.to_vec();
    lying[memchr::memmem::rfind(&stream, &8_000_000_u64.to_le_bytes()).unwrap() + 6] = 1;
    assert!(refusal(lying.into()).to_string().contains("when it is unpacked"));
}

#[test]
fn arrow_stream_that_replaces_a_dictionary_is_refused() {
    let batches = ["a", "b"].map(|text| {
        let texts: ArrayRef = Arc::new(DictionaryArray::<Int32Type>::from_iter([text]));
        RecordBatch::try_from_iter([("t", texts)]).unwrap()
    });
    let opened = ColumnarFile::open(TableFormat::Arrow, Source::bytes(arrow_stream(&batches, CompressionType::ZSTD)));
    assert!(opened.unwrap_err().to_string().contains("replaces a dictionary"));
}

#[test]
fn int96_timestamps_never_wrap_around() {
    use parquet::data_type::{Int96, Int96Type};
    let file = |days: [u32; 2]| {
        let types = parse_message_type("message m { required int96 t; }").unwrap();
        let mut writer = SerializedFileWriter::new(Vec::new(), types.into(), Arc::default()).unwrap();
        let mut group = writer.next_row_group().unwrap();
        let mut column = group.next_column().unwrap().unwrap();
        column.typed::<Int96Type>().write_batch(&days.map(|day| Int96::from(vec![0, 0, day])), None, None).unwrap();
        column.close().unwrap();
        group.close().unwrap();
        Bytes::from(writer.into_inner().unwrap())
    };
    let ends = file([1_721_426, 5_373_484]);
    let found = cells(&read(&ends, &schema(&ends), &[0], Decode::All, 0, 2), 0);
    assert_eq!(found, [Some("0001-01-01T00:00:00Z".into()), Some("9999-12-31T00:00:00Z".into())]);
    // Stored jobs of earlier releases have the column without a zone.
    let naive = DataType::Timestamp(arrow_schema::TimeUnit::Microsecond, None);
    let types = arrow_schema::Schema::new(vec![Field::new("t", naive, false)]);
    let stored = TableSchema { arrow: Some(super::encode_types(&types)), ..schema(&ends) };
    assert_eq!(cells(&read(&ends, &stored, &[0], Decode::AllTyped, 0, 2), 0), found);
    // The second day, in microseconds, would wrap to 1970.
    assert!(!survives(TableFormat::Parquet, file([1_721_426, 215_944_571])));
}

#[test]
fn out_of_range_times_are_written_exactly() {
    use quipu_spec::calendar::{write_time, write_timestamp};
    let mut out = Vec::new();
    write_time(&mut out, -1_500, 1_000);
    write_time(&mut out, i64::from(i32::MIN), 1);
    write_timestamp(&mut out, i64::MAX, 1, false);
    write_timestamp(&mut out, i64::MIN, 1_000, false);
    let expected = ["-00:00:01.500", "-596523:14:08", "+292277026596-12-04T15:30:07", "-292275055-05-16T16:47:04.192"];
    assert_eq!(String::from_utf8(out).unwrap(), expected.concat());
}

#[test]
fn file_packed_for_a_shard_omits_unread_columns() {
    let (rows, wanted) = (BLOCK_ROWS..2 * BLOCK_ROWS, [0, 6]);
    let bytes = written(&table(10_000), writer_settings(3_000).remove(0));
    let (schema, file) =
        (schema(&bytes), ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap());
    let packing = file.packing(&rows, Some(&wanted));
    assert!(2 * packing.bytes() < file.packing(&rows, None).bytes());
    let packed = packing.read(file.source(), 0, usize::MAX).unwrap().into();
    let part = ColumnarFile::open(schema.format, super::unpack(schema.format, &packed).unwrap()).unwrap();
    let mut block = Block::default();
    reader(&part, &schema, &wanted, Decode::Wanted, rows).unwrap().next_block(&mut block).unwrap();
    assert_eq!(read(&bytes, &schema, &wanted, Decode::Wanted, BLOCK_ROWS, BLOCK_ROWS)[0].columns, block.columns);
}

#[test]
fn packed_file_omits_page_indexes_of_unread_row_groups() {
    let bytes = written(&table(9_000), writer_settings(3_000).remove(1));
    let file = ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes)).unwrap();
    let packed = file.packing(&(3_000..6_000), None).read(file.source(), 0, usize::MAX).unwrap().into();
    let part = super::unpack(TableFormat::Parquet, &packed).unwrap();
    for (group, is_packed) in [false, true, false].into_iter().enumerate() {
        let chunk = file.parquet().unwrap().metadata().unwrap().row_group(group).column(0);
        for offset in [chunk.column_index_offset(), chunk.offset_index_offset()] {
            assert_eq!(part.read(offset.unwrap() as u64, 1).is_ok(), is_packed);
        }
    }
}

#[test]
fn streaming_snappy_pages_gives_same_values_as_decompressing() {
    let noise =
        std::iter::successors(Some(7_i64), |state| Some(state.wrapping_mul(6_364_136_223_846_793_005) ^ state >> 29));
    // Some pages have only literals, some also copies, and some nulls. The first has one short copy after its first literal.
    let cell = |(row, value)| match row {
        8_192 | 8_193 => Some(0x0123_4567_89ab_cdef),
        30_000..30_100 => Some(0),
        _ => (row != 70_000).then_some(value),
    };
    let column: ArrayRef = Arc::new((0..100_000).zip(noise).map(cell).collect::<Int64Array>());
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).set_dictionary_enabled(false);
    let bytes = written(&RecordBatch::try_from_iter([("x", column)]).unwrap(), properties.build());
    let (schema, mut file) = (schema(&bytes), tempfile::tempfile().unwrap());
    std::io::Write::write_all(&mut file, &bytes).unwrap();
    let file = ColumnarFile::open(schema.format, Source::file(file).unwrap()).unwrap();
    for (decode, first) in [(Decode::Wanted, 0), (Decode::Wanted, 12_288), (Decode::Wanted, 73_728), (Decode::All, 0)] {
        let (mut reader, mut block) = (reader(&file, &schema, &[0], decode, first..100_000).unwrap(), Block::default());
        for expected in read(&bytes, &schema, &[0], decode, first, 100_000 - first) {
            reader.next_block(&mut block).unwrap();
            assert!(
                (&block.columns, &block.nulls) == (&expected.columns, &expected.nulls),
                "row {}",
                expected.first_row
            );
        }
    }
}
