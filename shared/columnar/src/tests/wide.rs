//! The page decoder against the Arrow reader, for stored values that may not fit a 64-bit int.

use super::*;
use arrow_array::UInt32Array;
use parquet::data_type::{Int96, Int96Type};

const ROWS: u64 = 13_000;

/// Returns the cells, the row errors and the arrays of the first column. Arrays are read for every `step`-th row.
fn contents(file: &ColumnarFile, schema: &TableSchema, decode: Decode, step: usize) -> impl PartialEq + use<> {
    let (mut block, mut found) = (Block::default(), Vec::new());
    let mut blocks = reader(file, schema, &[0], decode, 0..ROWS).unwrap();
    while let Some(batch) = blocks.next_block(&mut block).unwrap() {
        let offsets = Vec::from_iter((0..block.len as u32).step_by(step));
        let batch = match decode {
            Decode::Selected => blocks.read_selected(Some(&offsets)).unwrap(),
            _ => None,
        }
        .map_or_else(
            || arrow_select::take::take_record_batch(&batch, &UInt32Array::from(offsets)).unwrap(),
            |parts| arrow_select::concat::concat_batches(&parts[0].schema(), &parts).unwrap(),
        );
        found.push((leading_cells(&block, 0, block.len), block.bad_rows.clone(), batch.columns().to_vec()));
    }
    found
}

fn assert_decoders_agree(bytes: Bytes) {
    let schema = schema(&bytes);
    let file = ColumnarFile::open(schema.format, Source::bytes(bytes)).unwrap();
    for (decode, step) in [(Decode::All, 1), (Decode::Selected, 1), (Decode::Selected, 97)] {
        let expected = contents(&file.without_page_decoder(), &schema, Decode::All, step);
        assert!(contents(&file, &schema, decode, step) == expected, "{:?}, step {step}", file.types());
    }
}

fn assert_decoders_agree_on(column: ArrayRef) {
    let batch = RecordBatch::try_from_iter([("v", column)]).unwrap();
    writer_settings(5_000).into_iter().for_each(|settings| assert_decoders_agree(written(&batch, settings)));
}

#[test]
fn decimals_of_every_width_match_arrow_reader() {
    for precision in [19, 22, 24, 27, 29, 32, 34, 38] {
        // The first block fits 64 bits, and the second stops fitting within a page.
        let units = |row: u64| match row {
            6_000 | 9_000.. => (10_i128.pow(precision.into()) - 1 - i128::from(row % 50)) * (1 - i128::from(row & 2)),
            _ => i128::from(row % 700) - 350,
        };
        let column = Decimal128Array::from_iter((0..ROWS).map(|row| (row % 7 != 3).then(|| units(row))));
        assert_decoders_agree_on(Arc::new(column.with_precision_and_scale(precision, 4).unwrap()));
    }
}

#[test]
fn decimal_of_39_digits_matches_arrow_reader() {
    let column = Decimal128Array::from_iter_values((0..ROWS).map(|row| if row == 7_000 { i128::MAX } else { 1 }));
    assert_decoders_agree_on(Arc::new(column.with_precision_and_scale(38, 0).unwrap()));
}

#[test]
fn unsigned_ints_match_arrow_reader() {
    let value = |row: u64| if row > 6_000 && row % 1_000 < 5 { u64::MAX - row } else { row };
    assert_decoders_agree_on(Arc::new(UInt64Array::from_iter((0..ROWS).map(|row| (row % 7 != 3).then(|| value(row))))));
}

#[test]
fn int96_timestamps_match_arrow_reader() {
    let levels = Vec::from_iter((0..ROWS).map(|row| i16::from(row % 7 != 3)));
    // The days range from before the year 1 to after 9999.
    let timestamp = |row: u64| {
        let nanos = row * 6_000_000_007;
        Int96::from(vec![nanos as u32, (nanos >> 32) as u32, 1_700_000 + 350 * row as u32])
    };
    let values = Vec::from_iter((0..ROWS).filter(|row| row % 7 != 3).map(timestamp));
    for settings in writer_settings(1 << 20) {
        let types = Arc::new(parse_message_type("message m { optional int96 t; }").unwrap());
        let mut writer = SerializedFileWriter::new(Vec::new(), types, Arc::new(settings)).unwrap();
        let mut group = writer.next_row_group().unwrap();
        let mut column = group.next_column().unwrap().unwrap();
        column.typed::<Int96Type>().write_batch(&values, Some(&levels), None).unwrap();
        column.close().unwrap();
        group.close().unwrap();
        assert_decoders_agree(writer.into_inner().unwrap().into());
    }
}

#[test]
fn wide_columns_are_decoded_only_for_selected_rows() {
    let decimals = Decimal128Array::from(vec![1; 10]).with_precision_and_scale(38, 4).unwrap();
    let columns: [(_, ArrayRef); 2] = [("d", Arc::new(decimals)), ("u", Arc::new(UInt64Array::from(vec![1; 10])))];
    let bytes = written(&RecordBatch::try_from_iter(columns).unwrap(), WriterProperties::default());
    let schema = schema(&bytes);
    let file = ColumnarFile::open(schema.format, Source::bytes(bytes)).unwrap();
    let mut reader = reader(&file, &schema, &[0, 1], Decode::Wanted, 0..10).unwrap();
    reader.begin_block(&mut Block::default()).unwrap().unwrap();
    assert_eq!([reader.is_deferred(0), reader.is_deferred(1)], [true; 2]);
}
