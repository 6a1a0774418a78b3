//! Row groups of Parquet that `--where` rules out by their statistics.

use super::datasets::Files;
use arrow_array::{
    ArrayRef, Date32Array, Float64Array, Int32Array, RecordBatch, StringViewArray, TimestampMillisecondArray,
};
use parquet::arrow::ArrowWriter;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use std::sync::Arc;

const ROWS: i32 = 20_000;
/// No multiple of a block.
const GROUP_ROWS: usize = 3_000;

/// A table whose columns grow with its rows. The pages of the row groups in `damaged` are overwritten.
fn table(statistics: EnabledStatistics, damaged: &[usize]) -> Vec<u8> {
    let float = |id: i32| match id % 1_000 {
        7 => None,
        8 => Some(f64::NAN),
        _ => Some(f64::from(id) / 4.0),
    };
    let columns: [(&str, ArrayRef); 5] = [
        ("id", Arc::new(Int32Array::from_iter_values(0..ROWS))),
        ("x", Arc::new(Float64Array::from_iter((0..ROWS).map(float)))),
        ("day", Arc::new(Date32Array::from_iter_values((0..ROWS).map(|id| id / 1_000)))),
        ("at", Arc::new(TimestampMillisecondArray::from_iter_values((0..ROWS).map(|id| i64::from(id) * 1_000)))),
        ("name", Arc::new(StringViewArray::from_iter_values((0..ROWS).map(|id| format!("n{id:05} of a long name"))))),
    ];
    let batch = RecordBatch::try_from_iter(columns).unwrap();
    let properties =
        WriterProperties::builder().set_max_row_group_row_count(Some(GROUP_ROWS)).set_statistics_enabled(statistics);
    let mut bytes = Vec::new();
    let mut writer = ArrowWriter::try_new(&mut bytes, batch.schema(), Some(properties.build())).unwrap();
    writer.write(&batch).unwrap();
    let footer = writer.close().unwrap();
    for (start, len) in damaged.iter().flat_map(|group| footer.row_group(*group).columns()).map(|of| of.byte_range()) {
        bytes[start as usize..(start + len) as usize].fill(0xff);
    }
    bytes
}

#[test]
fn row_groups_that_are_ruled_out_are_not_read_and_no_bit_changes() {
    let files = Files::of(&[]);
    files.write("whole/k=1/t.parquet", table(EnabledStatistics::None, &[]));
    for (condition, unread) in [
        ("id >= 6000 && id < 9001", &[0, 1, 4, 5, 6][..]),
        ("(12000 <= id) && 12 / (id - 5) < 1", &[0, 1, 2, 3]),
        ("id != 5 && id == 2999", &[1, 2, 3, 4, 5, 6]),
        ("x > 749.75 && x <= limit", &[0, 3, 4, 5, 6]),
        ("id < -1", &[0, 1, 2, 3, 4, 5, 6]),
        (r#"day == "1970-01-10""#, &[0, 1, 2, 4, 5, 6]),
        (r#"at > "1970-01-01T04:59:59Z""#, &[0, 1, 2, 3, 4, 5]),
        (r#"name < "n03000""#, &[1, 2, 3, 4, 5, 6]),
    ] {
        files.write("cut/k=1/t.parquet", table(EnabledStatistics::Chunk, unread));
        for (path, output) in [("", "-O csv"), ("", "--reduce count,variance,argmin"), ("/k=1/t.parquet", "-O ndjson")]
        {
            let run = |folder: &str| {
                files.run(&format!("map 'x * id' {folder}{path} --where '{condition}' -v limit=1500 {output}")).ok()
            };
            assert!(run("cut") == run("whole"), "{condition} of {path} {output}");
        }
    }
    files.write("cut/k=1/t.parquet", table(EnabledStatistics::Chunk, &[0, 2, 3, 4, 5, 6]));
    for form in ["parquet", "arrow"] {
        let run = |folder: &str| {
            files.run(&format!("map x {folder}/k=1/t.parquet --where 'id > 2999 && id < 6000' -o out.{form}")).ok();
            files.read(&format!("out.{form}"))
        };
        assert!(run("cut") == run("whole"), "{form}");
    }
}

#[test]
fn row_groups_are_read_where_a_row_could_pass_or_fail() {
    let files = Files::of(&[]);
    files.write("whole.parquet", table(EnabledStatistics::None, &[]));
    files.write("told.parquet", table(EnabledStatistics::Chunk, &[]));
    for options in [
        "--where 'id > 19990 || id < 3'",
        "--where '12 / (id - 5) < 100 && id > 19990' --on-error null",
        "--where 'x > 4990' --null-as x=5000.0",
        "--where 'x != 0.25 && id < 10'",
        "--where 'id > 19990 && q < 100' --let 'q=12 / (id - 5)' --on-error null",
    ] {
        let run = |file: &str| files.run(&format!("map id {file} {options}")).ends(0).0;
        assert!(run("told.parquet") == run("whole.parquet"), "{options}");
    }
}
