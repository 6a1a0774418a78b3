//! Opens arbitrary bytes as a file, without options.
//!
//! Detection must not panic, the index and the reader must agree on the rows, and a detected spelling must read every
//! cell that it was detected from.

#![no_main]

use quipu_dataset::{Cancel, Config, ReadOptions, open};
use quipu_spec::job::{ColumnType, TableFormat};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let mut options = ReadOptions::default();
    options.limits.table_copy_bytes_max = 16 << 20;
    options.limits.sheet_bytes_max = 16 << 20;
    let Ok(dataset) = open(&[file.path().to_owned()], &options, &Cancel::default()) else { return };
    if dataset.schema.format != TableFormat::Csv {
        return;
    }
    let mut table = dataset.local(&Config::default());
    let Ok(rows) = table.count_rows() else { return };
    let rows = rows.min(2 * quipu_spec::BLOCK_ROWS);
    let Ok(summary) = table.summarise(rows) else { return };
    if let Some(error) = summary.first_error {
        assert!(error.code != "cell_type" || dataset.notes.iter().any(|note| note.contains("64 bits")), "{error}");
    }
    // As booleans, nearly all cells fail, so that each row that the reader sees is counted once.
    table.schema.columns.iter_mut().for_each(|column| column.ty = ColumnType::Boolean);
    let Ok(summary) = table.summarise(rows) else { return };
    let first = summary.columns[0].as_ref().unwrap();
    let counted = summary.failed + first.nulls;
    assert!(counted == rows || (counted < rows && first.range.is_some()), "{counted} of {rows} rows");
});
