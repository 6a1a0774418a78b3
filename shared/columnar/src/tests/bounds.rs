//! Tests the bounds with which a limited sort skips its key.

use super::*;

#[test]
fn output_bounds_are_the_extremes_of_a_blocks_row_groups() {
    let table = table(9_000);
    let bytes = written(&table, writer_settings(3_000).remove(0));
    let file = ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap();
    let mut reader = reader(&file, &schema(&bytes), &[], Decode::AllTyped.deferred(), BLOCK_ROWS..9_000).unwrap();
    reader.begin_block(&mut Block::default()).unwrap();
    let bounds = |name| reader.output_bounds(table.schema().index_of(name).unwrap());
    let rows = UInt64Array::from(vec![3_000, 5_999, 6_000, 8_999]);
    for name in ["id", "day", "at", "price"] {
        assert_eq!(bounds(name), arrow_select::take::take(&table[name], &rows, None).ok(), "{name}");
    }
    // Statistics omit NaN, and order unsigned integers and strings differently in old files.
    for name in ["half", "x", "huge", "text"] {
        assert_eq!(bounds(name), None, "{name}");
    }
}
