//! Compares the page reader with that of the `parquet` crate.

use super::*;
use parquet::column::page::PageReader;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::serialized_reader::SerializedPageReader;
use quipu_pages::{CheckedPages, PageCharges, SharedSource};

/// Describes each page, with the number of rows that is announced for it in a nested column.
fn described(mut pages: impl PageReader, is_nested: bool) -> Option<Vec<String>> {
    let mut all = Vec::new();
    while let Some(next) = pages.peek_next_page().ok()? {
        let rows = is_nested.then_some(next.num_rows);
        all.push(format!("{:?}", (next.is_dict, next.num_levels, rows, pages.get_next_page().ok()?)));
    }
    Some(all)
}

#[test]
fn accepted_pages_equal_those_of_the_parquet_crate() {
    let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 1 << 30));
    for properties in writer_settings(20) {
        let intact = written(&table(20), properties);
        let file = SerializedFileReader::new(intact.clone()).unwrap();
        let group = file.metadata().row_group(0);
        for (leaf, chunk) in group.columns().iter().enumerate() {
            let is_nested = chunk.column_descr().max_rep_level() > 0;
            let starts = chunk.dictionary_page_offset().into_iter().chain([chunk.data_page_offset()]);
            let len = if chunk.compression() == Compression::UNCOMPRESSED { 24 } else { 0 };
            let bits = starts.flat_map(|start| 8 * start as usize..8 * (start as usize + len));
            for flipped in bits.map(Some).chain([None]) {
                let mut bytes = intact.to_vec();
                flipped.into_iter().for_each(|bit| bytes[bit / 8] ^= 1 << (bit % 8));
                let source = SharedSource(Arc::new(Source::bytes(bytes.into())));
                let charges = PageCharges::new(Arc::clone(&memory), Arc::default(), BLOCK_ROWS);
                let pages = CheckedPages::open(&source, &chunk.into(), chunk.column_descr(), None, charges);
                let pages = pages.ok().and_then(|pages| described(pages, is_nested));
                assert!(pages.is_some() || flipped.is_some(), "intact column {leaf} is rejected");
                if pages.is_some() {
                    let expected = SerializedPageReader::new(Arc::new(source), chunk, 20, None).unwrap();
                    assert_eq!(pages, described(expected, is_nested), "column {leaf}, bit {flipped:?}");
                }
            }
        }
    }
}
