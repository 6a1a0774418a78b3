//! Tests of the parts of a Parquet file that are sent to a shard.

use super::{reader, schema, table, writer_settings, written};
use crate::{ColumnarFile, CopyTarget, Decode, ShardColumns, Source, unpack};
use arrow_array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray};
use bytes::Bytes;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::Block;
use quipu_spec::job::{TableFormat, TableSchema};
use std::ops::Range;
use std::sync::Arc;

const ROWS: u64 = 16 * BLOCK_ROWS;

fn open(bytes: &Bytes) -> ColumnarFile {
    ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap()
}

fn mapped(bytes: &Bytes) -> ColumnarFile {
    let file = open(bytes);
    file.map_pages(None);
    file
}

/// Returns the file as a worker sees it.
fn received(file: &ColumnarFile, packing: &crate::Packing) -> ColumnarFile {
    let packed = packing.read(file.source(), 0, usize::MAX).unwrap().into();
    ColumnarFile::open(TableFormat::Parquet, unpack(TableFormat::Parquet, &packed).unwrap()).unwrap()
}

fn batches(file: &ColumnarFile, schema: &TableSchema, rows: &Range<u64>) -> Vec<RecordBatch> {
    let (mut reader, mut block) =
        (reader(file, schema, &[0], Decode::AllTyped, rows.clone()).unwrap(), Block::default());
    std::iter::from_fn(|| reader.next_block(&mut block).unwrap()).collect()
}

/// Returns one row group of distinct values, whose dictionaries overflow.
fn distinct_values(page_rows: usize) -> Bytes {
    let noise = |row: u64| row.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 1;
    let columns: [(&str, ArrayRef); 3] = [
        ("id", Arc::new(Int64Array::from_iter_values((0..ROWS).map(|row| noise(row).cast_signed())))),
        ("x", Arc::new(Float64Array::from_iter((0..ROWS).map(|row| (row % 9 > 0).then(|| noise(row) as f64))))),
        ("text", Arc::new(StringArray::from_iter_values((0..ROWS).map(|row| noise(row).to_string())))),
    ];
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_dictionary_page_size_limit(20_000)
        .set_write_batch_size(page_rows)
        .set_data_page_row_count_limit(page_rows);
    written(&RecordBatch::try_from_iter(columns).unwrap(), properties.build())
}

#[test]
fn shard_reads_the_same_rows_from_its_pages_as_from_the_file() {
    let every_type = table(ROWS.cast_signed());
    let mut files = Vec::from_iter(writer_settings(50_000).into_iter().map(|own| written(&every_type, own)));
    files.extend([1_000, BLOCK_ROWS as usize].map(distinct_values));
    for (number, bytes) in files.iter().enumerate() {
        let (file, schema) = (mapped(bytes), schema(bytes));
        // The first pages, those around the end of a dictionary, a change of row group, and the last pages.
        for blocks in [0..1, 1..2, 5..7, 12..13, 15..16] {
            let rows = blocks.start * BLOCK_ROWS..blocks.end * BLOCK_ROWS;
            let (part, expected) = (received(&file, &file.packing(&rows, None)), batches(&file, &schema, &rows));
            assert_eq!(batches(&part, &schema, &rows), expected, "file {number}, rows {rows:?}");
            assert_eq!(batches(&part.without_page_decoder(), &schema, &rows), expected, "file {number}, rows {rows:?}");
        }
    }
}

#[test]
fn shards_of_one_row_group_receive_each_page_about_once() {
    let bytes = distinct_values(1_000);
    let sent = |file: ColumnarFile| {
        let shards = (0..8).map(|shard| shard * ROWS / 8..(shard + 1) * ROWS / 8);
        shards.map(|rows| file.packing(&rows, None).bytes()).sum::<u64>() as f64 / bytes.len() as f64
    };
    assert!(sent(open(&bytes)) > 7.9);
    assert!(sent(mapped(&bytes)) < 1.4, "{}", sent(mapped(&bytes)));
}

#[test]
fn copied_chunks_are_sent_whole_to_the_shard_in_which_they_begin() {
    let bytes = distinct_values(1_000);
    let file = mapped(&bytes);
    let target =
        CopyTarget { cells: vec![Some(0), Some(1), Some(2)], types: Arc::clone(file.types()), takes_zstd: true };
    let columns = ShardColumns { all: vec![0, 1, 2], wanted: vec![0], copy_to: Some(target) };
    assert!(columns.packing(&file, &(0..BLOCK_ROWS)).bytes() >= bytes.len() as u64 - 4);
    assert!(columns.packing(&file, &(BLOCK_ROWS..2 * BLOCK_ROWS)).bytes() < bytes.len() as u64 / 10);
}

#[test]
fn damaged_page_header_fails_the_shard_as_it_fails_the_file() {
    let intact = distinct_values(1_000);
    let start = open(&intact).parquet().unwrap().metadata().unwrap().row_group(0).column(0).data_page_offset();
    let mut damaged = intact.to_vec();
    damaged[start as usize..][..8].fill(0xff);
    let (file, rows) = (mapped(&damaged.into()), 8 * BLOCK_ROWS..9 * BLOCK_ROWS);
    let error = |file: &ColumnarFile| {
        let read = reader(file, &schema(&intact), &[0], Decode::Wanted, rows.clone())
            .and_then(|mut reader| reader.next_block(&mut Block::default()));
        read.unwrap_err().to_string()
    };
    assert_eq!(error(&received(&file, &file.packing(&rows, None))), error(&file));
}
