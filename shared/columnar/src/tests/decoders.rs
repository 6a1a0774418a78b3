//! The page decoder against the Arrow reader, for the encodings of version 2 and for the fields of structs.

use super::*;
use arrow_array::{Int32Array, StructArray, UInt16Array, UInt32Array};
use arrow_buffer::NullBuffer;

const ROWS: u64 = 13_000;

/// Checks that the `variables` within the only column are decoded for selected rows, and equal the Arrow reader's values.
fn assert_decoders_agree(bytes: Bytes, variables: &[&str]) {
    let schema = schema(&bytes);
    let nested = crate::nested_variables(&schema, variables.iter().copied()).unwrap();
    let typed = |name: &&str| (name.to_string(), nested.get(name).map_or(schema.columns[0].ty, |(_, ty)| *ty));
    let (variables, wanted) = (Vec::from_iter(variables.iter().map(typed)), vec![0; variables.len()]);
    let file = ColumnarFile::open(schema.format, Source::bytes(bytes)).unwrap();
    for (start, step) in [(0, 1), (BLOCK_ROWS, 3), (0, 97), (2 * BLOCK_ROWS, 4_000)] {
        let [mut own, mut arrow] = [file.clone(), file.without_page_decoder()].map(|file| {
            let (decode, rows) = (Decode::Wanted, start..ROWS);
            let request =
                RowsRequest { wanted: &wanted, decode, kept: None, whole_blocks: true, rows, predicates: &[] };
            let memory = RunMemory::new(ByteBudget::new("none", u64::MAX));
            file.read_variables(&schema, (request, &variables), &memory, &Arc::default()).unwrap()
        });
        let (mut block, mut whole) = (Block::default(), Block::default());
        while arrow.next_block(&mut whole).unwrap().is_some() {
            own.begin_block(&mut block).unwrap().unwrap();
            let offsets = Vec::from_iter((0..whole.len as u32).step_by(step));
            for (index, variable) in variables.iter().enumerate() {
                assert!(own.is_deferred(index), "{variable:?}");
                own.load(index, Some(&offsets), &mut block).unwrap();
                let expected = leading_cells(&whole, index, whole.len).into_iter().step_by(step);
                assert!(expected.eq(leading_cells(&block, index, offsets.len())), "{variable:?}, step {step}");
            }
        }
    }
}

/// Returns numbers whose differences have more bits in later rows, from 0 to 64.
fn bits() -> impl Iterator<Item = Option<u64>> {
    let value =
        |row: u64| row.wrapping_mul(row).wrapping_mul(0x9e37_79b9_7f4a_7c15).unbounded_shr(64 - row as u32 / 201);
    (0..ROWS).map(move |row| (row % 7 != 3 && !(3_000..4_500).contains(&row)).then(|| value(row)))
}

fn encoded(column: ArrayRef, encoding: Encoding, version: WriterVersion) -> Bytes {
    let settings = WriterProperties::builder().set_dictionary_enabled(false).set_encoding(encoding);
    let settings = settings.set_writer_version(version).set_data_page_row_count_limit(700).set_write_batch_size(100);
    written(&RecordBatch::try_from_iter([("v", column)]).unwrap(), settings.build())
}

fn int_columns() -> [ArrayRef; 5] {
    let decimals = Decimal128Array::from_iter(bits().map(|bits| bits.map(|bits| (bits as i16).into())));
    [
        Arc::new(Int64Array::from_iter(bits().map(|bits| bits.map(u64::cast_signed)))),
        Arc::new(Int32Array::from_iter(bits().map(|bits| bits.map(|bits| bits as i32)))),
        Arc::new(UInt32Array::from_iter(bits().map(|bits| bits.map(|bits| bits as u32)))),
        Arc::new(UInt16Array::from_iter(bits().map(|bits| bits.map(|bits| bits as u16)))),
        Arc::new(decimals.with_precision_and_scale(7, 2).unwrap()),
    ]
}

#[test]
fn delta_encoded_ints_match_arrow_reader() {
    for version in [WriterVersion::PARQUET_1_0, WriterVersion::PARQUET_2_0] {
        for column in int_columns() {
            assert_decoders_agree(encoded(column, Encoding::DELTA_BINARY_PACKED, version), &["v"]);
        }
    }
}

#[test]
fn strings_after_their_lengths_match_arrow_reader() {
    let texts =
        StringArray::from_iter(bits().map(|bits| bits.map(|bits| "aé€".repeat([0, 1, 1, 2, 23][bits as usize % 5]))));
    for version in [WriterVersion::PARQUET_1_0, WriterVersion::PARQUET_2_0] {
        assert_decoders_agree(encoded(Arc::new(texts.clone()), Encoding::DELTA_LENGTH_BYTE_ARRAY, version), &["v"]);
    }
}

#[test]
fn split_numbers_match_arrow_reader() {
    let decimals = Decimal128Array::from_iter(bits().map(|bits| bits.map(|bits| -3 * i128::from(bits))));
    let others: [ArrayRef; 3] = [
        Arc::new(Float64Array::from_iter(bits().map(|bits| bits.map(|bits| bits as f64 / 7.0)))),
        Arc::new(Float32Array::from_iter(bits().map(|bits| bits.map(|bits| bits as f32 / -7.0)))),
        Arc::new(decimals.with_precision_and_scale(25, 2).unwrap()),
    ];
    for column in int_columns().into_iter().chain(others) {
        assert_decoders_agree(encoded(column, Encoding::BYTE_STREAM_SPLIT, WriterVersion::PARQUET_2_0), &["v"]);
    }
}

#[test]
fn fields_of_structs_match_arrow_reader() {
    let wrapped = |batch: RecordBatch, null_step: Option<u64>| {
        let (fields, columns, _) = StructArray::from(batch).into_parts();
        let nulls = null_step.map(|step| NullBuffer::from_iter((0..ROWS).map(|row| row % step != 1 || row > 9_000)));
        Arc::new(StructArray::new(fields, columns, nulls)) as ArrayRef
    };
    // The list precedes the other fields, so that their indexes differ from those of their leaves.
    let fields = table(ROWS as i64).project(&[12, 0, 4, 5, 7, 9, 11]).unwrap();
    for (outer, inner) in [(None, None), (Some(3), None), (None, Some(4)), (Some(11), Some(13))] {
        let id = Arc::clone(fields.column(2));
        let batch = RecordBatch::try_from_iter([("a", wrapped(fields.clone(), inner)), ("id", id)]).unwrap();
        let batch = RecordBatch::try_from_iter([("v", wrapped(batch, outer))]).unwrap();
        let version_2 = WriterProperties::builder().set_writer_version(WriterVersion::PARQUET_2_0);
        for settings in [WriterProperties::builder().set_compression(Compression::SNAPPY), version_2] {
            let bytes = written(&batch, settings.set_data_page_row_count_limit(700).build());
            assert_decoders_agree(bytes, &["v.id", "v.a.id", "v.a.x", "v.a.flag", "v.a.long", "v.a.day", "v.a.price"]);
        }
    }
}

/// Returns the selected rows of all columns, and all rows of the `key`, for each block but the first.
fn selected_rows(file: &ColumnarFile, schema: &TableSchema, key: Option<usize>, step: u64) -> Vec<Vec<ArrayRef>> {
    let mut reader = reader(file, schema, &[], Decode::SelectedTyped, BLOCK_ROWS..file.rows()).unwrap();
    let (mut block, mut found) = (Block::default(), Vec::new());
    while reader.begin_block(&mut block).unwrap().is_some() {
        found.extend(key.map(|slot| vec![reader.read_output(slot).unwrap()]));
        let offsets =
            Vec::from_iter((0..block.len as u32).filter(|row| (block.first_row + u64::from(*row)) % step == 5));
        found.extend(
            reader.read_selected(Some(&offsets)).unwrap().unwrap().iter().map(|batch| batch.columns().to_vec()),
        );
    }
    found
}

#[test]
fn lists_of_scattered_rows_match_those_of_all_rows() {
    let batch = table(120_000).project(&[0, 6, 12]).unwrap();
    for (version, group_rows) in [(WriterVersion::PARQUET_1_0, 1 << 20), (WriterVersion::PARQUET_2_0, 45_000)] {
        let settings = WriterProperties::builder().set_writer_version(version).set_dictionary_enabled(false);
        let bytes = written(&batch, settings.set_max_row_group_row_count(Some(group_rows)).build());
        let (schema, file) = (schema(&bytes), ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes)).unwrap());
        for (key, step) in [(None, 9_001), (None, 39_001), (Some(1), 50_001)] {
            let expected = selected_rows(&file.without_page_decoder(), &schema, key, step);
            assert!(selected_rows(&file, &schema, key, step) == expected, "{version:?}, step {step}");
        }
    }
}

#[test]
fn lists_are_not_read_in_row_groups_without_selected_rows() {
    let settings = WriterProperties::builder().set_max_row_group_row_count(Some(40_000));
    let intact = written(&table(120_000).project(&[12]).unwrap(), settings.build());
    let (schema, file) =
        (schema(&intact), ColumnarFile::open(TableFormat::Parquet, Source::bytes(intact.clone())).unwrap());
    let (chunk, mut bytes) = (*file.parquet().unwrap().chunk(1, 0), intact.to_vec());
    bytes[chunk.start as usize..][..chunk.len as usize].fill(0xff);
    let damaged = ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.into())).unwrap();
    assert!(selected_rows(&damaged, &schema, None, 100_000) == selected_rows(&file, &schema, None, 100_000));
}
