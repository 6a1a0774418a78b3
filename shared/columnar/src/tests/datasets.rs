//! Compares the scan of several files with the Arrow reader's scan of one file with the same rows.

use super::{cells, leading_cells, reader, schema, table, writer_settings, written};
use crate::{ColumnBounds, RowPredicate, common_field, conflict_in, converted};
use crate::{ColumnOrigin, ColumnarFile, ColumnarReader, Decode, FileSlice, ReadCheck, RowsRequest, Source};
use arrow_array::{
    ArrayRef, DurationMillisecondArray, Float32Array, Int16Array, Int32Array, Int64Array, RecordBatch, StringArray,
    Time32MillisecondArray, UInt8Array, UInt16Array, UInt32Array, UInt64Array,
};
use arrow_schema::{DataType, Field};
use bytes::Bytes;
use parquet::file::properties::WriterProperties;
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Column, Texts};
use quipu_spec::job::{Scalar, TableFormat, TableSchema};
use quipu_table_base::TableError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

fn open(bytes: &Bytes) -> ColumnarFile {
    ColumnarFile::open(TableFormat::Parquet, Source::bytes(bytes.clone())).unwrap()
}

fn one_column(array: ArrayRef) -> Bytes {
    written(&RecordBatch::try_from_iter([("c", array)]).unwrap(), WriterProperties::default())
}

/// Returns all rows of a file, and its first `columns` columns.
fn slice(bytes: &Bytes, columns: usize) -> FileSlice {
    let (file, origins) = (open(bytes), (0..columns).map(ColumnOrigin::Stored).collect());
    FileSlice { rows: 0..file.rows(), file, origins, kept: Arc::default(), check: Some(Box::new(|read| read)) }
}

fn dataset(files: Vec<FileSlice>, schema: &TableSchema, wanted: &[usize], decode: Decode) -> ColumnarReader {
    let rows = 0..files.iter().map(|file| file.rows.end).sum();
    let request = RowsRequest { wanted, decode, kept: None, whole_blocks: true, rows, predicates: &[] };
    let memory = RunMemory::new(ByteBudget::new("none", u64::MAX));
    ColumnarReader::from_files(Box::new(files.into_iter().map(Ok)), schema, request, &memory).unwrap()
}

fn first_block(files: Vec<FileSlice>, schema: &TableSchema) -> Block {
    let mut block = Block::default();
    dataset(files, schema, &[0], Decode::Wanted).next_block(&mut block).unwrap();
    block
}

#[test]
fn dataset_of_mixed_encodings_reads_like_a_single_file() {
    let (batch, wanted) = (table(13_000), Vec::from_iter(0..12));
    let whole = written(&batch, WriterProperties::default());
    let (schema, whole) = (schema(&whole), open(&whole).without_page_decoder());
    let cuts = [0, 700, 1_900, 6_500, 6_501, 6_600, 8_192, 13_000].windows(2);
    let files = cuts.zip(writer_settings(2_500).into_iter().cycle());
    let files =
        Vec::from_iter(files.map(|(rows, settings)| written(&batch.slice(rows[0], rows[1] - rows[0]), settings)));
    for (eager, step) in [(Decode::All, 1), (Decode::AllTyped, 3), (Decode::All, 1_500)] {
        let mut reference = reader(&whole, &schema, &wanted, eager, 0..13_000).unwrap();
        let [mut all, mut late] = [eager, eager.deferred()]
            .map(|decode| dataset(files.iter().map(|file| slice(file, 14)).collect(), &schema, &wanted, decode));
        let (mut expected, mut block) = (Block::default(), Block::default());
        while let Some(arrays) = reference.next_block(&mut expected).unwrap() {
            assert!(all.next_block(&mut block).unwrap().unwrap() == arrays, "{eager:?} at row {}", block.first_row);
            late.begin_block(&mut block).unwrap();
            let offsets = Vec::from_iter((0..block.len as u32).step_by(step));
            for column in 0..wanted.len() {
                let step = if late.is_deferred(column) { step } else { 1 };
                let cells = Vec::from_iter(leading_cells(&expected, column, expected.len).into_iter().step_by(step));
                late.load(column, Some(&offsets), &mut block).unwrap();
                assert!(leading_cells(&block, column, block.columns[column].len()) == cells, "column {column}");
            }
            let selected = late.read_selected(Some(&offsets)).unwrap().unwrap();
            assert!(selected == [arrow_select::take::take_record_batch(&arrays, &UInt32Array::from(offsets)).unwrap()]);
        }
    }
}

#[test]
fn narrow_types_match_arrow_reader() {
    let bits = || (0..600_u32).map(|row| (row % 7 != 0).then(|| row.wrapping_mul(0x9e37_79b9)));
    let arrays: [ArrayRef; 7] = [
        Arc::new(UInt8Array::from_iter(bits().map(|bits| Some(bits? as u8)))),
        Arc::new(UInt16Array::from_iter(bits().map(|bits| Some(bits? as u16)))),
        Arc::new(UInt32Array::from_iter(bits())),
        Arc::new(Int16Array::from_iter(bits().map(|bits| Some(bits? as i16)))),
        Arc::new(Float32Array::from_iter(bits().map(|bits| Some(f32::from_bits(bits? | 0x7f00_0000))))),
        Arc::new(Time32MillisecondArray::from_iter(bits().map(|bits| Some((bits? >> 8) as i32)))),
        Arc::new(DurationMillisecondArray::from_iter(bits().map(|bits| Some(-i64::from(bits?))))),
    ];
    for bytes in arrays.map(one_column) {
        for decode in [Decode::Wanted, Decode::AllTyped] {
            let [own, arrow] = [open(&bytes), open(&bytes).without_page_decoder()].map(|file| {
                let mut block = Block::default();
                let batch = reader(&file, &schema(&bytes), &[0], decode, 0..600).unwrap().next_block(&mut block);
                (batch.unwrap(), cells(&[block], 0))
            });
            assert!(own == arrow, "{}", open(&bytes).types());
        }
    }
}

#[test]
fn strings_stay_encoded_across_files() {
    let [a, b] = ["a", "b"].map(|text| one_column(Arc::new(StringArray::from(vec![text; 1_000]))));
    let partition = FileSlice { origins: vec![ColumnOrigin::Constant(Scalar::String("p".into()))], ..slice(&a, 1) };
    let block = first_block(vec![slice(&a, 1), slice(&b, 1), partition], &schema(&a));
    let Column::String(Texts::Coded { dictionary, .. }) = &block.columns[0] else { panic!("the strings are copied") };
    assert_eq!(Vec::from_iter(dictionary.iter()), ["a", "b", "p"]);
}

#[test]
fn narrow_and_missing_columns_get_the_type_of_the_table() {
    let wide = one_column(Arc::new(Int64Array::from(vec![1 << 40; 600])));
    let narrow = one_column(Arc::new(Int32Array::from(vec![-7; 600])));
    let expected = Int64Array::from([Some(-7), None, Some(1 << 40)].map(|value| [value; 600]).concat());
    let missing = FileSlice { origins: vec![ColumnOrigin::Constant(Scalar::Empty)], ..slice(&wide, 1) };
    let mut reader = dataset(vec![slice(&narrow, 1), missing, slice(&wide, 1)], &schema(&wide), &[0], Decode::Selected);
    let mut block = Block::default();
    reader.next_block(&mut block).unwrap();
    assert!(cells(&[block], 0).into_iter().eq(expected.iter().map(|value| Some(value?.to_string()))));
    assert_eq!(**reader.read_selected(None).unwrap().unwrap()[0].column(0), expected);
}

/// Returns 600 rows that store the integer 5 as the type `ty`.
fn fives(ty: &str) -> ArrayRef {
    let ty: DataType = ty.parse().unwrap();
    let bytes = 5_i128.to_le_bytes()[..ty.primitive_width().unwrap()].repeat(600);
    let data =
        arrow_array::new_empty_array(&ty).to_data().into_builder().len(600).buffers(vec![bytes.as_slice().into()]);
    arrow_array::make_array(data.build().unwrap())
}

/// Excludes rows unless their bounds are unknown, or equal to the first ones that it has seen.
#[derive(Debug, Default)]
struct FirstBounds(std::sync::OnceLock<[Scalar; 2]>);

impl RowPredicate for FirstBounds {
    fn columns(&self) -> &[usize] {
        &[0]
    }

    fn excludes(&self, bounds: &[ColumnBounds]) -> bool {
        match &bounds[0] {
            ColumnBounds::Between(ends) => self.0.get_or_init(|| ends.clone()) != ends,
            other => *other == ColumnBounds::Null,
        }
    }
}

#[test]
fn file_of_another_type_is_read_and_pruned_like_its_conversion() {
    let types = "Int8;UInt32;Int64;UInt64;Float32;Float64;Decimal128(9, 2);Decimal128(30, 4);Date32;Timestamp(s);\
                 Timestamp(ms);Timestamp(ns);Time32(s);Time32(ms);Time64(us);Time64(ns);Duration(s);Duration(ms);Duration(ns)";
    let arrays = Vec::from_iter(types.split(';').map(fives));
    let field = |array: &ArrayRef| Field::new("c", array.data_type().clone(), true);
    let memory = RunMemory::new(ByteBudget::new("none", u64::MAX));
    for (own, other) in arrays.iter().flat_map(|own| arrays.iter().map(move |other| (own, other))) {
        let common = common_field(&field(own), &field(other), &|_, _| String::new());
        if conflict_in(&common).is_some() {
            continue;
        }
        let files = [converted(own, &common, &mut |_| Ok(())).unwrap(), Arc::clone(own)].map(one_column);
        let predicates: &[Arc<dyn RowPredicate>] = &[Arc::new(FirstBounds::default())];
        let (wanted, decode) = (&[0], Decode::Wanted);
        let request = RowsRequest { wanted, decode, kept: None, whole_blocks: true, rows: 0..1_200, predicates };
        let slices = Box::new(files.each_ref().map(|file| Ok(slice(file, 1))).into_iter());
        let mut block = Block::default();
        ColumnarReader::from_files(slices, &schema(&files[0]), request, &memory)
            .unwrap()
            .next_block(&mut block)
            .unwrap();
        let cells = cells(&[block], 0);
        assert_eq!(cells[1_199], cells[0], "{} as {}", own.data_type(), common.data_type());
    }
}

#[test]
fn invalid_cell_has_its_row_number_in_the_table() {
    let [valid, invalid] = [1, u64::MAX].map(|last| one_column(Arc::new(UInt64Array::from(vec![1, 1, last]))));
    let block = first_block(vec![slice(&valid, 1), slice(&invalid, 1)], &schema(&valid));
    assert_eq!(Vec::from_iter(block.bad_rows.iter().map(|error| error.row)), [5]);
}

#[test]
fn file_that_changes_before_a_deferred_read_is_reported() {
    let (bytes, has_changed) = (one_column(Arc::new(Int64Array::from(vec![1; 600]))), Arc::new(AtomicBool::new(false)));
    let seen = Arc::clone(&has_changed);
    let check: ReadCheck =
        Box::new(move |read| if seen.load(Ordering::Relaxed) { Err(TableError::Changed) } else { read });
    let files = vec![FileSlice { check: Some(check), ..slice(&bytes, 1) }];
    let (mut reader, mut block) = (dataset(files, &schema(&bytes), &[0], Decode::Wanted), Block::default());
    reader.begin_block(&mut block).unwrap();
    has_changed.store(true, Ordering::Relaxed);
    assert!(matches!(reader.load(0, None, &mut block), Err(TableError::Changed)));
}

#[test]
fn file_is_checked_again_only_after_another_access() {
    let batch = RecordBatch::try_from_iter([("c", Arc::new(Int64Array::from(vec![1; 6_000])) as ArrayRef)]).unwrap();
    // With the smaller row groups, the last block opens another column chunk.
    for (group_rows, expected) in [(6_000, 1), (5_000, 2)] {
        let bytes = written(&batch, WriterProperties::builder().set_max_row_group_row_count(Some(group_rows)).build());
        let (checked, checks) = std::sync::mpsc::channel();
        let check: ReadCheck = Box::new(move |read| read.map(|()| checked.send(()).unwrap()));
        let files = vec![FileSlice { check: Some(check), ..slice(&bytes, 1) }];
        let mut reader = dataset(files, &schema(&bytes), &[0], Decode::Wanted);
        while reader.next_block(&mut Block::default()).unwrap().is_some() {}
        assert_eq!(checks.try_iter().count(), expected);
    }
}

#[test]
fn tiny_files_of_a_block_do_not_stay_open() {
    let (bytes, handle) = (one_column(Arc::new(Int64Array::from(vec![1]))), Arc::new(()));
    let file = |handle: Arc<()>| {
        let check: ReadCheck = Box::new(move |read| read.map(|()| *handle));
        FileSlice { check: Some(check), ..slice(&bytes, 1) }
    };
    let files = (0..100).map(|_| file(Arc::clone(&handle))).collect();
    let mut reader = dataset(files, &schema(&bytes), &[0], Decode::Selected);
    assert_eq!(reader.begin_block(&mut Block::default()).unwrap().unwrap().num_rows(), 100);
    assert_eq!(Arc::strong_count(&handle), 1);
}

#[test]
fn large_dictionary_serves_sparse_and_dense_selections() {
    let texts = StringArray::from_iter((0..16_384).map(|row| (row % 7 != 0).then(|| format!("é{row}"))));
    let batch = RecordBatch::try_from_iter([("c", Arc::new(texts) as ArrayRef)]).unwrap();
    // The dictionary overflows in the third block, and plain pages follow.
    let bytes = written(&batch, WriterProperties::builder().set_dictionary_page_size_limit(80_000).build());
    for counts in [[2, 4_096, 64, 2], [64; 4], [0, 0, 0, 64], [300, 4_096, 300, 300]] {
        let mut reader = dataset(vec![slice(&bytes, 1)], &schema(&bytes), &[], Decode::AllTyped.deferred());
        for (block, count) in counts.into_iter().enumerate() {
            reader.begin_block(&mut Block::default()).unwrap();
            let offsets = UInt32Array::from_iter_values((0..count).map(|index| index * 4_096 / count));
            let expected = arrow_select::take::take(&batch["c"].slice(4_096 * block, 4_096), &offsets, None).unwrap();
            let selected = reader.read_selected(Some(offsets.values())).unwrap().unwrap();
            assert_eq!(selected.first().map(|part| part.column(0)), (count > 0).then_some(&expected), "{counts:?}");
        }
    }
}

#[test]
fn small_chunks_are_read_together_before_the_first_block() {
    let (bytes, wanted) = (written(&table(900), WriterProperties::default()), [6, 0, 1, 4, 7]);
    let (schema, mut file) = (schema(&bytes), tempfile::tempfile().unwrap());
    std::io::Write::write_all(&mut file, &bytes).unwrap();
    let local = ColumnarFile::open(schema.format, Source::file(file.try_clone().unwrap()).unwrap()).unwrap();
    let readers = [local, open(&bytes)].map(|file| reader(&file, &schema, &wanted, Decode::Wanted, 0..900).unwrap());
    file.set_len(0).unwrap();
    let [own, expected] = readers.map(|mut reader| {
        let mut block = Block::default();
        reader.next_block(&mut block).unwrap();
        (block.columns, block.nulls)
    });
    assert!(own == expected);
}

/// A predicate on the first column, given by the bounds that it excludes.
#[derive(Debug)]
struct Excludes(fn(&ColumnBounds) -> bool);

impl RowPredicate for Excludes {
    fn columns(&self) -> &[usize] {
        &[0]
    }

    fn excludes(&self, bounds: &[ColumnBounds]) -> bool {
        self.0(&bounds[0])
    }
}

/// Reads `copies` of a table with row groups of 5,000 rows. Returns the blocks that are not pruned, by their numbers.
fn unpruned(table: &RecordBatch, copies: usize, predicate: Excludes) -> (Vec<u64>, Vec<RecordBatch>) {
    let bytes = written(table, writer_settings(5_000).remove(1));
    let files = Vec::from_iter((0..copies).map(|_| Ok(slice(&bytes, table.num_columns()))));
    let (rows, predicates) = (0..(copies * table.num_rows()) as u64, &[Arc::new(predicate) as _]);
    let request =
        RowsRequest { wanted: &[0], decode: Decode::AllTyped, kept: None, whole_blocks: true, rows, predicates };
    let memory = RunMemory::new(ByteBudget::new("none", u64::MAX));
    let mut reader =
        ColumnarReader::from_files(Box::new(files.into_iter()), &schema(&bytes), request, &memory).unwrap();
    let (mut block, mut kept) = (Block::default(), Vec::new());
    while let Some(batch) = reader.next_block(&mut block).unwrap() {
        kept.extend((!reader.is_pruned()).then_some((block.first_row / quipu_spec::BLOCK_ROWS, batch)));
    }
    kept.into_iter().unzip()
}

#[test]
fn nested_column_is_pruned_by_row_groups() {
    let table = table(19_000).project(&[0, 12]).unwrap();
    let has_id = Excludes(|bounds| !matches!(bounds, ColumnBounds::Between([Scalar::Int(5_000), _])));
    let (blocks, batches) = unpruned(&table, 2, has_id);
    assert!(blocks.starts_with(&[1, 2]) && blocks.ends_with(&[5, 6, 7]) && !blocks.contains(&3), "{blocks:?}");
    assert_eq!(batches[0].slice(904, 3_192).columns(), table.slice(5_000, 3_192).columns());
}

#[test]
fn block_of_selected_rows_ends_after_files_of_long_strings() {
    let bytes = one_column(Arc::new(StringArray::from_iter_values((0..600).map(|row| format!("{row:8000}")))));
    let files = Vec::from_iter((0..7).map(|_| Ok(slice(&bytes, 1))));
    let (decode, rows) = (Decode::Selected, 0..4_200);
    let request = RowsRequest { wanted: &[], decode, kept: None, whole_blocks: false, rows, predicates: &[] };
    let (memory, mut block) = (RunMemory::new(ByteBudget::new("none", u64::MAX)), Block::default());
    let mut reader =
        ColumnarReader::from_files(Box::new(files.into_iter()), &schema(&bytes), request, &memory).unwrap();
    reader.begin_block(&mut block).unwrap();
    assert_eq!(block.len, 1_200);
}
