//! Tests that the shards of an ordered table drop most rows, but none within the limit.

use crate::program::{JobProgram, KeyEncoder, ProgramInput, ProgramOutput, RunError};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray};
use parking_lot::Mutex;
use quipu_spec::dataset::{PartLocation, TablePart};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, OnError, RowFormat, Scalar, SortKey, TableFormat, TableInput};
use quipu_table::columnar::{MemoryTable, infer_types};
use quipu_table::dataset::{DatasetIndex, PartBytes, PartOpener};
use quipu_table::render::IpcJoiner;
use quipu_table::{TableError, TableFile};
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

const ROWS: i64 = 32_768;
const ALL: Range<u64> = 0..ROWS as u64;
const LIMIT: usize = 100;

fn table(keys: &ArrayRef) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable([("i", ints(Some), true), ("k", Arc::clone(keys), true)]).unwrap()
}

/// Returns a job that sorts by `k`. Its formula fails from row 20,000 on.
fn sort(table: &RecordBatch, descending: bool) -> JobSpec {
    let kind = JobKind::Map {
        formula: "1 / (i / 20000 - 1)".into(),
        condition: None,
        name: "result".into(),
        schema: infer_types(TableFormat::Arrow, table.schema_ref(), 0).unwrap().schema,
        input: TableInput::Shared { path: "/table".into(), version: None },
    };
    JobSpec {
        format: RowFormat::Arrow,
        sort_columns: vec![SortKey { column: "k".into(), descending }],
        client_limit: Some(LIMIT as u64),
        on_error: OnError::Null,
        ..JobSpec::new(kind)
    }
}

fn compile(spec: &JobSpec) -> JobProgram {
    JobProgram::compile(spec, &FormulaLimits::default(), TierChoice::Auto).unwrap()
}

/// Returns the indexes `i` of the rows that four shards keep for a sort by `keys`, which form the column `k`.
fn kept(keys: &ArrayRef, descending: bool, edit: impl Fn(&mut JobSpec)) -> Vec<i64> {
    let table = table(keys);
    let mut spec = sort(&table, descending);
    let attached = attach(&table);
    let file = Arc::new(TableFile::new(String::new(), attached.file().try_clone().unwrap(), None).unwrap());
    edit(&mut spec);
    let program = compile(&spec);
    let (input, memory, mut rows) =
        (ProgramInput::File { file, offset: 0, len: 0 }, super::memory(1 << 30), Vec::new());
    for start in (0..ROWS as u64).step_by(8_192) {
        let mut sink = |batch: RecordBatch| rows.extend(batch.column(0).as_primitive::<Int64Type>().values());
        program.run_into(start..start + 8_192, (&input, &[]), &Arc::default(), &memory, &mut sink).unwrap();
    }
    rows
}

fn attach(table: &RecordBatch) -> Arc<MemoryTable> {
    let mut joiner = IpcJoiner::default();
    let header =
        joiner.push(compile(&JobSpec { select: vec!["i".into(), "k".into()], ..sort(table, true) }).header()).unwrap();
    let path = std::env::temp_dir().join(format!("quipu-cutoff-{}-{table:p}", std::process::id()));
    let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
    std::fs::remove_file(path).unwrap();
    (&file).write_all(&[header, joiner.finish().unwrap()].concat()).unwrap();
    MemoryTable::attach(&file, table.schema(), std::slice::from_ref(table), Vec::new()).unwrap()
}

/// The files of a dataset, named by their indexes.
#[derive(Debug)]
struct Parts {
    tables: Vec<Arc<MemoryTable>>,
    /// The error of the next attempt to open the last file.
    fault: Mutex<Option<TableError>>,
}

impl PartOpener for Parts {
    fn open(&self, part: &TablePart, _: Option<&str>) -> Result<PartBytes, TableError> {
        let index: usize = part.name.parse().unwrap();
        match self.fault.lock().take_if(|_| index + 1 == self.tables.len()) {
            Some(error) => Err(error),
            None => PartBytes::from_file(self.tables[index].file().try_clone()?, None),
        }
    }
}

/// Runs the shard `rows` of a descending sort of seven files whose keys ascend.
fn run_dataset(
    rows: Range<u64>,
    fault: Option<TableError>,
    edit: impl Fn(&mut JobSpec),
) -> Result<ProgramOutput, RunError> {
    let table = table(&ints(Some));
    let file = |start| attach(&table.slice(start, 5_000.min(table.num_rows() - start)));
    let opener =
        Arc::new(Parts { tables: (0..table.num_rows()).step_by(5_000).map(file).collect(), fault: Mutex::default() });
    let part = |index: usize| {
        let place = PartLocation::Shared { path: String::new(), version: None };
        TablePart { name: index.to_string(), place, values: Vec::new(), rewritten: false, counted: None }
    };
    let schema = infer_types(TableFormat::Arrow, table.schema_ref(), 0).unwrap().schema;
    let index = DatasetIndex::new((0..opener.tables.len()).map(part).collect(), schema, opener.clone());
    index.build(|_, _| ()).unwrap();
    *opener.fault.lock() = fault;
    let (input, mut spec) = (ProgramInput::Dataset(Arc::new(index.slices(&rows).unwrap())), sort(&table, true));
    edit(&mut spec);
    compile(&spec).run(rows, &input, &Arc::default(), &super::memory(1 << 30))
}

fn filter(text: &str) -> impl Fn(&mut JobSpec) {
    move |spec| {
        if let JobKind::Map { condition, .. } = &mut spec.kind {
            *condition = Some(text.into());
        }
    }
}

fn ints(key: impl Fn(i64) -> Option<i64>) -> ArrayRef {
    Arc::new(Int64Array::from_iter((0..ROWS).map(key)))
}

#[test]
fn ordered_file_yields_only_the_limit() {
    assert_eq!(kept(&ints(Some), true, |_| ()), Vec::from_iter(ROWS - 100..ROWS));
    assert_eq!(kept(&ints(Some), false, |_| ()), Vec::from_iter(0..100));
}

#[test]
fn cutoff_keeps_the_rows_within_the_limit() {
    let floats = (0..ROWS).map(|row| if row % 999 == 500 { f64::NAN } else { row as f64 });
    let all: [ArrayRef; 8] = [
        ints(|row| Some(row / 3_000)),
        ints(|row| Some(row % 13_000)),
        ints(|row| Some(i64::MAX - row)),
        ints(|row| (row % 3 > 0).then_some(row)),
        ints(|row| (4_250..20_000).contains(&row).then_some(row)),
        ints(|row| Some(if row % 700 == 699 { (15_000 - row) * 9 } else { row })),
        Arc::new(Float64Array::from_iter_values(floats)),
        Arc::new(StringArray::from_iter_values((0..ROWS).map(|row| format!("key {row:05}")))),
    ];
    for (keys, descending) in all.iter().flat_map(|keys| [(keys, false), (keys, true)]) {
        let encoder = KeyEncoder::new(vec![(keys.data_type().clone(), descending)]).unwrap();
        let encoded = encoder.encode(std::slice::from_ref(keys)).unwrap();
        let [mut own, mut expected] = [kept(keys, descending, |_| ()), Vec::from_iter(0..ROWS)];
        own.sort_by_key(|row| encoded.row(*row as usize));
        expected.sort_by_key(|row| encoded.row(*row as usize));
        assert_eq!(own[..LIMIT], expected[..LIMIT], "{keys:?}");
    }
}

#[test]
fn cutoff_sees_replaced_nulls() {
    let keys = ints(|row| (row != 5_000).then_some(row));
    assert!(kept(&keys, true, |spec| spec.bindings.push(("k".into(), Scalar::Int(ROWS)))).contains(&5_000));
}

#[test]
fn dropped_rows_give_no_cutoff() {
    let edits: [fn(&mut JobSpec); 3] =
        [|spec| spec.on_error = OnError::Skip, |spec| spec.end_row = Some(20_000), |spec| filter("i < 20000")(spec)];
    for edit in edits {
        assert!(kept(&ints(Some), true, edit).ends_with(&Vec::from_iter(19_900..20_000)));
    }
}

#[test]
fn filtered_file_yields_only_the_limit() {
    assert_eq!(kept(&ints(Some), true, filter("i % 8 == 0")), Vec::from_iter((ROWS - 800..ROWS).step_by(8)));
}

#[test]
fn shard_of_a_dataset_yields_only_the_rows_of_its_last_block() {
    let bytes = |rows| run_dataset(rows, None, filter("i % 8 == 0")).unwrap().bytes;
    assert_eq!(bytes(8_192..28_672), bytes(24_576..28_672));
}

fn damage() -> TableError {
    TableError::Parts("damaged".into())
}

fn timeout() -> TableError {
    TableError::Io(std::io::ErrorKind::TimedOut.into())
}

#[test]
fn failed_probe_does_not_hide_an_earlier_failed_row() {
    for fault in [damage(), timeout()] {
        let output = run_dataset(ALL, Some(fault), |spec| spec.on_error = OnError::Fail).unwrap();
        assert_eq!(output.errors[0].row, 20_000);
    }
}

#[test]
fn transient_error_of_a_probe_retries_the_shard() {
    assert_eq!(run_dataset(ALL, Some(timeout()), |_| ()).unwrap_err().code(), None);
}

#[test]
fn shard_that_ends_early_can_be_recomputed() {
    let long_rows = |spec: &mut JobSpec| {
        spec.client_limit = Some(8_192);
        spec.bindings.push(("long".into(), Scalar::String("x".repeat(9_000))));
        if let JobKind::Map { formula, .. } = &mut spec.kind {
            *formula = r#"if(i / 4096 == 6, long, "")"#.into();
        }
    };
    let first = run_dataset(ALL, None, long_rows).unwrap();
    assert!(first.rows_left > 0);
    assert!(first.bytes == run_dataset(0..ALL.end - first.rows_left, None, long_rows).unwrap().bytes);
}
