//! Tests that the shards of an ordered file drop most rows, but none within the limit.

use crate::program::{JobProgram, KeyEncoder, ProgramInput};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, OnError, RowFormat, Scalar, SortKey, TableFormat, TableInput};
use quipu_table::TableFile;
use quipu_table::columnar::{MemoryTable, infer_types};
use quipu_table::render::IpcJoiner;
use std::fs::File;
use std::io::Write;
use std::sync::Arc;

const ROWS: i64 = 32_768;
const LIMIT: usize = 100;

/// Returns the indexes `i` of the rows that four shards keep for a sort by `keys`, which form the column `k`.
fn kept(keys: &ArrayRef, descending: bool, edit: impl Fn(&mut JobSpec)) -> Vec<i64> {
    let table =
        RecordBatch::try_from_iter_with_nullable([("i", ints(Some), true), ("k", Arc::clone(keys), true)]).unwrap();
    let kind = JobKind::Map {
        formula: "1 / (i / 20000 - 1)".into(),
        condition: None,
        name: "result".into(),
        schema: infer_types(TableFormat::Arrow, table.schema_ref(), 0).unwrap().schema,
        input: TableInput::Shared { path: "/table".into(), version: None },
    };
    let mut spec = JobSpec {
        format: RowFormat::Arrow,
        sort_columns: vec![SortKey { column: "k".into(), descending }],
        client_limit: Some(LIMIT as u64),
        on_error: OnError::Null,
        ..JobSpec::new(kind)
    };
    let compile = |spec: &JobSpec| JobProgram::compile(spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
    let mut joiner = IpcJoiner::default();
    let header =
        joiner.push(compile(&JobSpec { select: vec!["i".into(), "k".into()], ..spec.clone() }).header()).unwrap();
    let path = std::env::temp_dir().join(format!("quipu-cutoff-{}-{:p}", std::process::id(), &table));
    let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
    std::fs::remove_file(path).unwrap();
    (&file).write_all(&[header, joiner.finish().unwrap()].concat()).unwrap();
    let _attached = MemoryTable::attach(&file, table.schema(), std::slice::from_ref(&table), Vec::new()).unwrap();
    let file = Arc::new(TableFile::new(String::new(), file, None).unwrap());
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
fn job_that_drops_rows_has_no_cutoff() {
    let edits: [fn(&mut JobSpec); 3] = [
        |spec| spec.on_error = OnError::Skip,
        |spec| spec.end_row = Some(20_000),
        |spec| {
            if let JobKind::Map { condition, .. } = &mut spec.kind {
                *condition = Some("i < 20000".into());
            }
        },
    ];
    for edit in edits {
        assert!(kept(&ints(Some), true, edit).ends_with(&Vec::from_iter(19_900..20_000)));
    }
}
