//! Tests of projection and dictionaries in Arrow IPC files and tables in memory.

use super::{arrow_stream, random, survives, table};
use crate::{ColumnarFile, Decode, KeptPages, MemoryTable, RowsRequest, Source};
use arrow_array::cast::AsArray;
use arrow_array::ffi_stream::{FFI_ArrowArrayStream, RecordBatchStreamReader};
use arrow_array::types::Int32Type;
use arrow_array::{
    Array, ArrayRef, DictionaryArray, FixedSizeBinaryArray, FixedSizeListArray, Int32Array, Int64Array, LargeListArray,
    ListArray, ListViewArray, MapArray, NullArray, RecordBatch, RecordBatchIterator, RunArray, StringArray,
    StringViewArray, StructArray, UnionArray,
};
use arrow_buffer::OffsetBuffer;
use arrow_ipc::writer::{DictionaryHandling, FileWriter, IpcWriteOptions};
use arrow_ipc::{CompressionType, MetadataVersion};
use arrow_schema::{Field, FieldRef};
use bytes::Bytes;
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::Block;
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use std::sync::Arc;

/// Returns a batch whose columns all have the same name, and are nullable only if they have null keys or values.
fn batch(columns: &[ArrayRef]) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable(columns.iter().map(|own| ("v", Arc::clone(own), own.null_count() > 0)))
        .unwrap()
}

fn split(batch: &RecordBatch, len: usize) -> Vec<RecordBatch> {
    (0..batch.num_rows()).step_by(len).map(|at| batch.slice(at, len.min(batch.num_rows() - at))).collect()
}

fn written(batches: &[RecordBatch], options: IpcWriteOptions) -> Vec<u8> {
    let mut writer = FileWriter::try_new_with_options(Vec::new(), &batches[0].schema(), options).unwrap();
    batches.iter().for_each(|batch| writer.write(batch).unwrap());
    writer.into_inner().unwrap()
}

fn open(bytes: impl Into<Bytes>) -> ColumnarFile {
    ColumnarFile::open(TableFormat::Arrow, Source::bytes(bytes.into())).unwrap()
}

fn stored(batches: &[RecordBatch]) -> ColumnarFile {
    open(written(batches, IpcWriteOptions::default()))
}

/// Attaches batches that have passed through the Arrow C interface, as those from Python do.
fn attached(batches: &[RecordBatch]) -> (Arc<MemoryTable>, ColumnarFile) {
    let exported = RecordBatchIterator::new(Vec::from_iter(batches.iter().cloned().map(Ok)), batches[0].schema());
    let imported = RecordBatchStreamReader::try_new(FFI_ArrowArrayStream::new(Box::new(exported))).unwrap();
    let batches = &Vec::from_iter(imported.map(Result::unwrap));
    let file = FileWriter::try_new(tempfile::tempfile().unwrap(), &batches[0].schema()).unwrap().into_inner().unwrap();
    let table = MemoryTable::attach(&file, batches[0].schema(), batches, Vec::new()).unwrap();
    (table, ColumnarFile::open(TableFormat::Arrow, Source::file(file).unwrap()).unwrap())
}

/// The memory and the cache that the readers of one file share.
struct Worker(Arc<RunMemory>, Arc<KeptPages>);

impl Worker {
    fn new(bytes_max: u64) -> Self {
        let worker = Self(RunMemory::new(ByteBudget::new("memory", bytes_max)), Arc::default());
        worker.0.keep(&worker.1);
        worker
    }

    fn read(&self, file: &ColumnarFile, columns: &[usize]) -> Result<Vec<ArrayRef>, TableError> {
        let (rows, decode) = (0..file.rows(), Decode::AllTyped);
        let request = RowsRequest {
            wanted: &[],
            decode,
            kept: Some(columns.to_vec()),
            whole_blocks: true,
            rows,
            predicates: &[],
        };
        let mut reader = file.read(&file.schema()?.schema, request, &self.0, &self.1)?;
        let mut parts = Vec::new();
        while let Some(part) = reader.next_block(&mut Block::default())? {
            parts.push(part);
        }
        Ok(arrow_select::concat::concat_batches(&parts[0].schema(), &parts).unwrap().columns().to_vec())
    }
}

fn read(file: &ColumnarFile, columns: &[usize]) -> Vec<ArrayRef> {
    Worker::new(u64::MAX).read(file, columns).unwrap()
}

fn ints(first: i64, len: i64) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(first..first + len))
}

fn texts(first: usize, len: usize) -> ArrayRef {
    Arc::new(StringArray::from_iter_values((first..first + len).map(|row| format!("a long text {row}"))))
}

/// Returns a dictionary array that has each entry once.
fn coded(values: ArrayRef) -> ArrayRef {
    Arc::new(DictionaryArray::new(Int32Array::from_iter_values(0..values.len() as i32), values))
}

fn item(values: &ArrayRef) -> FieldRef {
    Arc::new(Field::new("item", values.data_type().clone(), true))
}

/// Returns a list, a large list, a fixed-size list, a map and a struct of strings, which pass through `encode`.
fn nested(rows: usize, encode: fn(ArrayRef) -> ArrayRef) -> Vec<ArrayRef> {
    let [a, b, c, d, e] = [0, 1, 2, 3, 4].map(|first| encode(texts(first, 2 * rows)));
    let offsets = Vec::from_iter((0..=rows as u32).map(|row| 2 * row));
    let nulls = Some((0..rows).map(|row| row % 3 != 1).collect());
    vec![
        Arc::new(ListArray::new(item(&a), OffsetBuffer::from_lengths((0..rows).map(|row| row % 3)), a, nulls)),
        Arc::new(LargeListArray::new(item(&b), OffsetBuffer::from_lengths(vec![2; rows]), b, None)),
        Arc::new(FixedSizeListArray::new(item(&c), 2, c, None)),
        Arc::new(MapArray::new_from_strings(["x", "y"].repeat(rows).into_iter(), &d, &offsets).unwrap()),
        Arc::new(StructArray::from(vec![(item(&e), e.slice(0, rows))])),
    ]
}

#[test]
fn dictionary_is_charged_once_and_only_if_read() {
    let file = stored(&split(&batch(&[coded(texts(0, 50_000)), ints(0, 50_000)]), 100));
    assert_eq!(Worker::new(200_000).read(&file, &[1]).unwrap(), [ints(0, 50_000)]);
    assert!(matches!(Worker::new(1_000_000).read(&file, &[0]), Err(TableError::Memory(_))));
    let worker = Worker::new(3_000_000);
    assert_eq!(worker.read(&file, &[0]).unwrap(), [texts(0, 50_000)]);
    assert!(worker.0.budget().used() > 1_800_000, "the dictionary is cached");
    assert!(worker.0.charge(3_000_000).is_ok(), "the dictionary is evicted when memory is short");
    assert_eq!(worker.read(&file, &[0]).unwrap(), [texts(0, 50_000)]);
}

#[test]
fn batches_in_memory_share_converted_dictionaries() {
    let all = texts(0, 9);
    let parts = [(0, 3), (3, 3), (0, 4), (0, 3)].map(|(first, len)| all.slice(first, len));
    let (table, file) = attached(&parts.clone().map(|part| batch(&[coded(part)])));
    let views = |number: usize| table.batches[number].column(0).as_any_dictionary().values();
    assert!(Arc::ptr_eq(views(0), views(3)));
    assert_eq!(read(&file, &[0]), [arrow_select::concat::concat(&parts.each_ref().map(AsRef::as_ref)).unwrap()]);
}

#[test]
fn dictionary_deltas_are_joined() {
    let batches = [batch(&[coded(texts(0, 2))]), batch(&[coded(texts(0, 5))]).slice(2, 3)];
    let options = IpcWriteOptions::default().with_dictionary_handling(DictionaryHandling::Delta);
    assert_eq!(read(&open(written(&batches, options)), &[0]), [texts(0, 5)]);
}

#[test]
fn unread_columns_take_no_memory() {
    let wide = [batch(&Vec::from_iter((0..40).map(|first| ints(first, 10_000))))];
    for file in [stored(&wide), open(arrow_stream(&wide, CompressionType::LZ4_FRAME))] {
        assert_eq!(Worker::new(300_000).read(&file, &[3, 31]).unwrap(), [ints(3, 10_000), ints(31, 10_000)]);
    }
}

#[test]
fn cached_batch_serves_only_the_same_columns() {
    let (file, worker) = (stored(&[batch(&[ints(0, 9), ints(1, 9)])]), Worker::new(u64::MAX));
    let _other_shard = worker.1.begin_scan(0..9);
    worker.read(&file, &[0]).unwrap();
    assert_eq!(worker.read(&file, &[1]).unwrap(), [ints(1, 9)]);
    worker.0.budget().set_max(worker.0.budget().used());
    let _held = Vec::from_iter((0..file.bytes()).filter_map(|offset| worker.1.get(offset)));
    assert_eq!(worker.read(&file, &[1]).unwrap(), [ints(1, 9)], "there is no memory to decode the batch again");
}

#[test]
fn reader_decodes_its_next_batch_while_it_waits_for_one() {
    let file = stored(&[batch(&[ints(0, 9)]), batch(&[ints(9, 9)])]);
    let (probe, worker) = (Worker::new(u64::MAX), Worker::new(u64::MAX));
    let _other_shard = probe.1.begin_scan(0..18);
    probe.read(&file, &[0]).unwrap();
    let offsets = Vec::from_iter((0..file.bytes()).filter(|offset| probe.1.get(*offset).is_some()));
    std::thread::scope(|scope| {
        let reader = worker.1.after_first_reader(offsets[0], || {
            let reader = scope.spawn(|| worker.read(&file, &[0]));
            let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
            while worker.1.get(offsets[1]).is_none() {
                assert!(std::time::Instant::now() < deadline, "the reader only waited");
                std::thread::yield_now();
            }
            reader
        });
        assert_eq!(reader.join().unwrap().unwrap(), [ints(0, 18)]);
    });
}

#[test]
fn projection_skips_every_layout() {
    let values = ints(0, 300);
    let union = |offsets| -> ArrayRef {
        let fields = [(0, item(&values))].into_iter().collect();
        Arc::new(UnionArray::try_new(fields, vec![0; 300].into(), offsets, vec![Arc::clone(&values)]).unwrap())
    };
    let mut columns = nested(300, |plain| plain);
    columns.extend([
        union(None),
        union(Some((0..300).collect())),
        Arc::new(StringViewArray::from_iter(texts(0, 300).as_string::<i32>())),
        Arc::new(ListViewArray::new(item(&values), (0..300).collect(), vec![1; 300].into(), ints(0, 300), None)),
        Arc::new(NullArray::new(300)),
        ints(7, 300),
    ]);
    for version in [MetadataVersion::V4, MetadataVersion::V5] {
        if version == MetadataVersion::V5 {
            columns.insert(0, Arc::new(RunArray::<Int32Type>::try_new(&vec![300].into(), &ints(0, 1)).unwrap()));
        }
        let file = open(written(&[batch(&columns)], IpcWriteOptions::try_new(8, false, version).unwrap()));
        let last = columns.len() - 1;
        for (index, column) in columns[..last].iter().enumerate() {
            assert_eq!(read(&file, &[index, last]), [Arc::clone(column), ints(7, 300)]);
        }
    }
}

#[test]
fn nested_dictionaries_are_read_as_values() {
    let batches = split(&batch(&nested(5_000, coded)), 3_000);
    let (_table, in_memory) = attached(&batches);
    for file in [stored(&batches), in_memory] {
        assert_eq!(read(&file, &[0, 1, 2, 3, 4]), nested(5_000, |plain| plain));
    }
}

#[test]
fn nested_dictionary_is_charged_before_it_is_expanded() {
    let entry = Arc::new(FixedSizeBinaryArray::new(100_000, vec![0_u8; 100_000].into(), None));
    let keys: ArrayRef = Arc::new(DictionaryArray::new(Int32Array::from(vec![0; 1_000]), entry));
    let file = stored(&[batch(&[Arc::new(FixedSizeListArray::new(item(&keys), 1_000, keys, None))])]);
    assert!(matches!(Worker::new(1_000_000).read(&file, &[0]), Err(TableError::Memory(_))));
}

#[test]
fn dictionary_of_lists_fails_only_if_read() {
    let file = stored(&[batch(&[coded(nested(3, |plain| plain).remove(1)), ints(0, 3)])]);
    assert_eq!(read(&file, &[1]), [ints(0, 3)]);
    assert!(Worker::new(u64::MAX).read(&file, &[0]).unwrap_err().to_string().contains("leave it out"));
}

#[test]
fn null_entry_makes_its_column_nullable() {
    let values: ArrayRef = Arc::new(StringArray::from(vec![Some("a"), None]));
    let batches = [batch(&[coded(Arc::clone(&values)), coded(texts(0, 2))])];
    let (table, in_memory) = attached(&batches);
    assert!(table.types().field(0).is_nullable(), "plans are cached by these types");
    for file in [stored(&batches), in_memory] {
        assert_eq!([0, 1].map(|column| file.types().field(column).is_nullable()), [true, false]);
        assert_eq!(read(&file, &[0]), [Arc::clone(&values)]);
    }
}

#[test]
fn footer_may_have_a_newer_version_than_messages() {
    let options = IpcWriteOptions::try_new(8, false, MetadataVersion::V4).unwrap();
    let mut bytes = written(&[batch(&[coded(texts(0, 3))])], options);
    let start = bytes.len() - 10 - arrow_ipc::reader::read_footer_length(*bytes.last_chunk().unwrap()).unwrap();
    let footer = arrow_ipc::root_as_footer(&bytes[start..]).unwrap()._tab;
    let version = start + footer.loc() + usize::from(footer.vtable().get(arrow_ipc::Footer::VT_VERSION));
    bytes[version] = MetadataVersion::V5.0 as u8;
    assert_eq!(read(&open(bytes), &[0]), [texts(0, 3)]);
}

#[test]
fn corrupt_arrow_files_never_panic() {
    let mut random = random();
    for batches in [split(&table(20), 12), split(&batch(&nested(20, coded)), 12)] {
        let files =
            [written(&batches, IpcWriteOptions::default()), arrow_stream(&batches, CompressionType::ZSTD).into()];
        for round in 0..600 {
            let mut bytes = files[round % 2].clone();
            let at = random(bytes.len());
            bytes[at] ^= 1 << random(8);
            survives(TableFormat::Arrow, bytes.clone().into());
            if let Ok(file) = ColumnarFile::open(TableFormat::Arrow, Source::bytes(bytes.into()))
                && file.rows() > 0
            {
                drop(Worker::new(1 << 20).read(&file, &[1, 4]));
            }
        }
    }
}
