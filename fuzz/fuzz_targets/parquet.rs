//! Reads arbitrary bytes as Parquet. Our page decoder must not panic, and must give the values of the Arrow reader.

#![no_main]

use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::RunMemory;
use quipu_calc::table::columnar::{ColumnarFile, Decode, KeptPages, RowsRequest, Source};
use quipu_calc::table::infer_columnar;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::Block;
use quipu_spec::job::{TableFormat, TableSchema};
use std::sync::Arc;

/// Returns the first values of a column as text, or `None` if the file or a row is refused.
fn values(file: &ColumnarFile, schema: &TableSchema, column: usize, decode: Decode) -> Option<Vec<Option<String>>> {
    let (memory, pages) = (RunMemory::new(ByteBudget::new("memory", 64 << 20)), Arc::<KeptPages>::default());
    let rows = 0..file.rows().min(2 * BLOCK_ROWS);
    let request = RowsRequest { wanted: &[column], decode, kept: None, whole_blocks: true, rows, predicates: &[] };
    let mut reader = file.read(schema, request, &memory, &pages).ok()?;
    let (mut block, mut values) = (Block::default(), Vec::new());
    while reader.next_block(&mut block).ok()?.is_some() {
        block.bad_rows.is_empty().then_some(())?;
        let is_null = |row: usize| block.nulls[0].as_ref().is_some_and(|nulls| nulls[row]);
        values.extend((0..block.len).map(|row| (!is_null(row)).then(|| format!("{:?}", block.columns[0].get(row)))));
    }
    Some(values)
}

// The readers turn panics of the Arrow decoder into errors, and libFuzzer's panic hook would abort before that.
libfuzzer_sys::fuzz_target!(init: drop(std::panic::take_hook()), |bytes: &[u8]| {
    let source = || Source::bytes(bytes.to_vec().into());
    let Ok(inferred) = infer_columnar(TableFormat::Parquet, source()) else { return };
    let Ok(file) = ColumnarFile::open(TableFormat::Parquet, source()) else { return };
    for column in 0..inferred.schema.columns.len().min(8) {
        let arrow = values(&file.without_page_decoder(), &inferred.schema, column, Decode::Wanted);
        for decode in [Decode::Wanted, Decode::All] {
            if let (Some(own), Some(arrow)) = (&values(&file, &inferred.schema, column, decode), &arrow) {
                assert!(own == arrow, "column {column} differs");
            }
        }
    }
});
