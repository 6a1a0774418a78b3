//! `--where` skips Parquet row groups and pages by their statistics.

use super::datasets::Files;
use arrow_array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int32Array, RecordBatch, StringViewArray,
    StructArray, TimestampMillisecondArray, UInt32Array,
};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::metadata::ParquetMetaData;
use parquet::file::page_index::index_reader::decode_offset_index;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder};
use std::ops::Range;
use std::sync::Arc;

const ROWS: i32 = 20_000;
/// Rows per row group, deliberately not a multiple of the block size.
const GROUP_ROWS: usize = 3_000;
const PAGE_ROWS: usize = 500;

/// Returns a table with ascending columns, in which the pages of the row groups in `damaged` are overwritten.
fn table(statistics: EnabledStatistics, damaged: &[usize]) -> Vec<u8> {
    with_damaged_groups(written(WriterProperties::builder().set_statistics_enabled(statistics)), damaged)
}

fn with_damaged_groups((mut bytes, footer): (Vec<u8>, ParquetMetaData), damaged: &[usize]) -> Vec<u8> {
    for (start, len) in
        damaged.iter().flat_map(|group| footer.row_group(*group).columns()).map(|chunk| chunk.byte_range())
    {
        bytes[start as usize..(start + len) as usize].fill(0xff);
    }
    bytes
}

/// Returns the table with pages of [`PAGE_ROWS`] rows. Pages outside `read` are corrupted after their headers.
fn paged_table(read: &Range<i64>) -> Vec<u8> {
    let properties = WriterProperties::builder()
        .set_dictionary_enabled(false)
        .set_compression(Compression::GZIP(Default::default()));
    let (mut bytes, footer) =
        written(properties.set_write_batch_size(PAGE_ROWS).set_data_page_row_count_limit(PAGE_ROWS));
    for (group, first_row) in footer.row_groups().iter().zip((0..).step_by(GROUP_ROWS)) {
        for index in group.columns().iter().map(|chunk| chunk.offset_index_range().unwrap()) {
            let index = decode_offset_index(&bytes[index.start as usize..index.end as usize]).unwrap();
            for page in index.page_locations().iter().filter(|page| !read.contains(&(first_row + page.first_row_index)))
            {
                let end = page.offset as usize + page.compressed_page_size as usize;
                bytes[end - 16..end].fill(0xff);
            }
        }
    }
    bytes
}

fn written(properties: WriterPropertiesBuilder) -> (Vec<u8>, ParquetMetaData) {
    let float = |id: i32| match id % 1_000 {
        7 => None,
        8 => Some(f64::NAN),
        _ => Some(f64::from(id) / 4.0),
    };
    let decimals = |digits| {
        let units = Decimal128Array::from_iter_values((0..ROWS).map(|id| i128::from(id) - 10_000));
        Arc::new(units.with_precision_and_scale(digits, 2).unwrap())
    };
    let columns: [(&str, ArrayRef); 9] = [
        ("price", decimals(12)),
        ("wide", decimals(38)),
        ("big", Arc::new(UInt32Array::from_iter_values((0..ROWS as u32).map(|id| id * 200_000)))),
        ("late", Arc::new(BooleanArray::from_iter((0..ROWS).map(|id| Some(id > 19_000))))),
        ("id", Arc::new(Int32Array::from_iter_values(0..ROWS))),
        ("x", Arc::new(Float64Array::from_iter((0..ROWS).map(float)))),
        ("day", Arc::new(Date32Array::from_iter_values((0..ROWS).map(|id| id / 1_000)))),
        ("at", Arc::new(TimestampMillisecondArray::from_iter_values((0..ROWS).map(|id| i64::from(id) * 1_000)))),
        ("name", Arc::new(StringViewArray::from_iter_values((0..ROWS).map(|id| format!("n{id:05} of a long name"))))),
    ];
    file_of(&RecordBatch::try_from_iter(columns).unwrap(), properties)
}

fn file_of(batch: &RecordBatch, properties: WriterPropertiesBuilder) -> (Vec<u8>, ParquetMetaData) {
    let properties = properties.set_max_row_group_row_count(Some(GROUP_ROWS));
    let mut bytes = Vec::new();
    let mut writer = ArrowWriter::try_new(&mut bytes, batch.schema(), Some(properties.build())).unwrap();
    writer.write(batch).unwrap();
    let footer = writer.close().unwrap();
    (bytes, footer)
}

#[test]
fn pruned_pages_are_not_read() {
    let files = Files::new(&[]);
    files.write("whole.parquet", table(EnabledStatistics::None, &[]));
    for (condition, read) in [
        ("id >= 2600 && id < 4100", 2_500..4_500),
        ("id == 8192", 8_000..8_500),
        ("x > 3200.0 && id < 14000", 12_500..14_000),
        (r#"day == "1970-01-11""#, 10_000..11_000),
        (r#"at > "1970-01-01T05:30:00Z""#, 19_500..20_000),
        (r#"name < "n00700""#, 0..1_000),
        ("price >= 0 && wide < 5", 10_000..10_500),
        ("id > 900 && id < 400", 0..0),
    ] {
        files.write("cut.parquet", paged_table(&read));
        for output in ["-O csv", "--reduce count,variance,argmin"] {
            let run = |file: &str| files.run(&format!("map 'x * id' {file} --where '{condition}' {output}")).ok();
            assert!(run("cut.parquet") == run("whole.parquet"), "{condition} {output}");
        }
        files.run("map 'x * id' cut.parquet").fails(65);
    }
}

#[test]
fn output_pages_of_rows_that_a_computed_condition_rejects_are_not_read() {
    let files = Files::new(&[]);
    files.write("whole.parquet", table(EnabledStatistics::None, &[]));
    files.write("cut.parquet", paged_table(&(8_000..8_500)));
    // The second formula could overflow, so it is evaluated for every row.
    for (formula, condition) in [("row_number()", "n > 8100 && n < 8300"), ("row_number() * 3", "n == 24600")] {
        let run = |file: &str| files.run(&format!("map {file} --set 'n={formula}' --where '{condition}' -O csv")).ok();
        assert!(run("cut.parquet") == run("whole.parquet"), "{formula}");
    }
}

#[test]
fn row_groups_are_pruned_by_struct_fields() {
    let ids: ArrayRef = Arc::new(Int32Array::from_iter_values(0..ROWS));
    let fields = StructArray::try_from(vec![("id", ids)]).unwrap();
    let batch = RecordBatch::try_from_iter([("a", Arc::new(fields) as ArrayRef)]).unwrap();
    let files = Files::new(&[]);
    files.write("cut.parquet", with_damaged_groups(file_of(&batch, WriterProperties::builder()), &[0, 1, 2, 3, 4, 5]));
    assert_eq!(files.run("map a.id cut.parquet --where 'a.id > 19998' -O plain").ok(), "19999\n");
    files.run("map a.id cut.parquet -O plain").fails(65);
}

#[test]
fn pruned_row_groups_are_not_read() {
    let files = Files::new(&[]);
    files.write("whole/k=1/t.parquet", table(EnabledStatistics::None, &[]));
    for (condition, unread) in [
        ("id >= 6000 && id < 9001", &[0, 1, 4, 5, 6][..]),
        ("(12000 <= id) && floor_div(12, id - 5) < 1", &[0, 1, 2, 3]),
        ("id != 5 && id == 2999", &[1, 2, 3, 4, 5, 6]),
        ("x > 749.75 && x <= limit", &[0, 3, 4, 5, 6]),
        ("id < -1", &[0, 1, 2, 3, 4, 5, 6]),
        (r#"day == "1970-01-10""#, &[0, 1, 2, 4, 5, 6]),
        (r#"at > "1970-01-01T04:59:59Z""#, &[0, 1, 2, 3, 4, 5]),
        (r#"name < "n03000""#, &[1, 2, 3, 4, 5, 6]),
        (r#"at >= timestamp("1970-01-01T05:00:00")"#, &[0, 1, 2, 3, 4, 5]),
        (r#"day > date("1970-01-20") - 2"#, &[0, 1, 2, 3, 4, 5]),
        ("id < 2 * limit", &[1, 2, 3, 4, 5, 6]),
        ("x * x > 4.0 && id < 3000", &[1, 2, 3, 4, 5, 6]),
        ("(id > 5 && id < 9) || (x > 4900 && x < 4901)", &[1, 2, 3, 4, 5]),
        ("contains((7, 9001), id)", &[1, 2, 4, 5, 6]),
        ("price < -70.0", &[1, 2, 3, 4, 5, 6]),
        ("wide >= -10 && wide < 20", &[0, 1, 2, 4, 5, 6]),
        ("big > 3599999999", &[0, 1, 2, 3, 4, 5]),
        ("late", &[0, 1, 2, 3, 4, 5]),
        (r#"id % 2 == 0 && id * id > 4 && day in ("1970-01-10", "1971-01-01")"#, &[0, 1, 2, 4, 5, 6]),
        (r#"name like "n01%5""#, &[1, 2, 3, 4, 5, 6]),
    ] {
        files.write("cut/k=1/t.parquet", table(EnabledStatistics::Chunk, unread));
        for (path, output) in [("", "-O csv"), ("", "--reduce count,variance,argmin"), ("/k=1/t.parquet", "-O ndjson")]
        {
            let run = |dir: &str| {
                files.run(&format!("map 'x * id' {dir}{path} --where '{condition}' -v limit=1500 {output}")).ok()
            };
            assert!(run("cut") == run("whole"), "{condition} of {path} {output}");
        }
    }
    files.write("cut/k=1/t.parquet", table(EnabledStatistics::Chunk, &[0, 2, 3, 4, 5, 6]));
    for format in ["parquet", "arrow"] {
        let run = |dir: &str| {
            files.run(&format!("map x {dir}/k=1/t.parquet --where 'id > 2999 && id < 6000' -o out.{format}")).ok();
            files.read(&format!("out.{format}"))
        };
        assert!(run("cut") == run("whole"), "{format}");
    }
}

#[test]
fn pruning_keeps_rows_that_may_pass_or_fail() {
    let files = Files::new(&[]);
    files.write("whole.parquet", table(EnabledStatistics::None, &[]));
    files.write("statistics.parquet", table(EnabledStatistics::Chunk, &[]));
    for options in [
        "--where 'id > 19990 || id < 3'",
        "--where '12 / (id - 5) < 100 && id > 19990' --on-error null",
        "--where 'x > 4990' --null-as x=5000.0",
        "--where '!(x > -1.0)'",
        "--where 'is_null(x)'",
        "--where 'coalesce(x, 9000.0) > 4999.0'",
        "--where 'x != 0.25 && id < 10'",
        "--where 'id > 19990 && q < 100' --let 'q=12 / (id - 5)' --on-error null",
    ] {
        let run = |file: &str| files.run(&format!("map id {file} {options}")).ends(0).0;
        assert!(run("statistics.parquet") == run("whole.parquet"), "{options}");
    }
}

#[test]
fn null_conjunct_short_circuits_filter() {
    let files = Files::new(&[]);
    files.write("whole.parquet", table(EnabledStatistics::None, &[]));
    files.write("statistics.parquet", table(EnabledStatistics::Chunk, &[]));
    // `x` is null where `id % 1000` is 7. Skipped rows are read as nulls, so `coalesce` makes them fail too.
    let fails_at = |id| format!("0 % (coalesce(id, 7) % 1000 - 7) + 0 % (id - {id}) == 0");
    // Three cases: the first conjunct is pushed down, it cannot be pushed down, and nothing is pushed down.
    for (first, options) in
        [("x > 4999.3", ""), ("x + (id - id) > 4999.3", ""), ("y > 4999.3", "--let 'y=x + (id - id)'")]
    {
        for file in ["whole.parquet", "statistics.parquet"] {
            let run =
                |id| files.run(&format!("map id {file} -O plain {options} --where '{first} && {}'", fails_at(id)));
            assert_eq!(run(5).ok(), "19998\n19999\n", "{first} in {file}");
            let error = run(19_999).ends(1).1;
            assert!(error.contains("row 20000") && error.contains("0 % 0"), "{first} in {file}: {error}");
        }
    }
}
