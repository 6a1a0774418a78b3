//! Multi-file tables, spreadsheets and nested JSON, and the diagnostics about tables and their failed rows.

use crate::support::Cluster;
use crate::support::command::{Ran, finish, quipu};
use arrow_array::{ArrayRef, Int32Array, Int64Array, LargeStringArray, NullArray, RecordBatch, StringArray};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use parquet::file::properties::WriterProperties;
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::sync::Arc;

pub(super) struct Files(pub tempfile::TempDir);

impl Files {
    pub(super) fn new(files: &[(&str, &str)]) -> Self {
        let dir = Self(tempfile::tempdir().unwrap());
        files.iter().for_each(|(name, text)| dir.write(name, text));
        dir
    }

    pub(super) fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    pub(super) fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(name)).unwrap()
    }

    /// Runs `line`, split as a shell would. Leading `QUIPU_*=..` words set environment variables.
    pub(super) fn run(&self, line: &str) -> Ran {
        let words = shlex::split(line).unwrap();
        let (variables, args) = words.split_at(words.iter().take_while(|word| word.starts_with("QUIPU_")).count());
        let variables = variables.iter().filter_map(|variable| variable.split_once('='));
        finish(quipu(&[]).args(args).envs(variables).current_dir(self.0.path()).spawn().unwrap(), Vec::new())
    }

    pub(super) fn run_on(&self, cluster: &Cluster, line: &str) -> Ran {
        let words = shlex::split(line).unwrap();
        let mut command = cluster.client(&words.iter().map(String::as_str).collect::<Vec<_>>());
        let output = command.current_dir(self.0.path()).output().unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        Ran { code: output.status.code(), out, err }
    }

    fn write_parquet(&self, name: &str, columns: Vec<(&str, ArrayRef)>) {
        let columns = columns.into_iter().map(|(name, array)| (name, array.clone(), array.logical_null_count() > 0));
        let batch = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
        let mut writer = parquet::arrow::ArrowWriter::try_new(Vec::new(), batch.schema(), None).unwrap();
        writer.write(&batch).unwrap();
        self.write(name, writer.into_inner().unwrap());
    }
}

#[track_caller]
pub(super) fn says(text: String, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

pub(super) fn rows(ids: std::ops::Range<u32>) -> String {
    let rows = ids.map(|id| format!("{id},{:?},\"n,{}\"\n", 1e6 / f64::from(id + 3), id % 7));
    "id,x,name\n".to_owned() + &rows.collect::<String>()
}

fn gzip(text: &str) -> Vec<u8> {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(text.as_bytes()).unwrap();
    packed.finish().unwrap()
}

#[test]
fn table_split_into_files_gives_the_same_result_as_one_file() {
    let files = Files::new(&[("all.csv", &rows(0..21_000))]);
    // Files end inside a block, at its boundary, and one row past it.
    for (number, ends) in [0, 1, 4096, 4097, 4097, 17_000, 21_000].windows(2).enumerate() {
        files.write(&format!("csv/{number}.csv"), rows(ends[0]..ends[1]).trim_end());
        for format in ["ndjson", "parquet", "arrow"] {
            files.write(&format!("{format}/_SUCCESS"), "no table");
            let types = "--types id=int,x=float --select id,x,name";
            files.run(&format!("map csv/{number}.csv --set y=1 {types} -o {format}/{number}.{format}")).ok();
        }
    }
    let cluster = Cluster::start(2);
    for options in ["--reduce sum,variance,argmin", "--where 'id % 3 == 0' -O ndjson"] {
        let expected = files.run(&format!("map 'x * 1.1' all.csv {options}")).ok();
        for input in ["csv", "'ndjson/*'", "'**/*.parquet'", "arrow/5.arrow 'arrow/[0-5].*'"] {
            let line = format!("map 'x * 1.1' {input} {options}");
            assert!(files.run(&line).ok() == expected, "{line}");
            assert!(files.run_on(&cluster, &line).ok() == expected, "on a cluster: {line}");
        }
    }
    files.run("map x parquet -o one.pq --slots 1").ok();
    files.run_on(&cluster, "map x parquet -o other.pq").ok();
    assert!(files.read("one.pq") == files.read("other.pq"));
    says(files.run_on(&cluster, "map '1 / (id - 9000)' csv --reduce sum").fails(1), &["row 9001: csv/4.csv:4905: "]);
    says(files.run("map '1 / (id - 9000)' parquet").fails(1), &["parquet/4.parquet, record 4904: "]);
    says(files.run("map '1 / (id - 9000)' all.csv").fails(1), &["row 9001: all.csv:9002: "]);
    says(files.run_on(&cluster, "map x csv --shared").fails(77), &["cluster.shared_paths"]);
    says(files.run("QUIPU_LIMITS__TABLE_FILES_MAX=5 map x csv").fails(65), &["limits.table_files_max"]);
    says(files.run("map x 'csv/*.tsv'").fails(66), &["csv/*.tsv"]);
    says(files.run("map csv/0.csv csv/2.csv --reduce 'n=sum(id)'").ok(), &["4096"]);
}

/// Rewrites a file of `batch` for each size of row groups, and returns the output's footer.
fn rewritten(batch: &RecordBatch, group_rows: &[usize]) -> ParquetMetaData {
    let files = Files::new(&[]);
    for (number, rows) in group_rows.iter().enumerate() {
        let properties = WriterProperties::builder().set_compression(Compression::SNAPPY);
        let properties = properties.set_max_row_group_row_count(Some(*rows)).build();
        let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties)).unwrap();
        writer.write(batch).unwrap();
        files.write(&format!("in/{number}.parquet"), writer.into_inner().unwrap());
    }
    files.run("map in -o out.parquet").ok();
    ParquetMetaDataReader::new().parse_and_finish(&bytes::Bytes::from(files.read("out.parquet"))).unwrap()
}

#[test]
fn rewrite_keeps_the_row_groups_unless_many_are_small() {
    let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..20_000));
    let batch = RecordBatch::try_from_iter_with_nullable([("id", ids, true)]).unwrap();
    assert_eq!(rewritten(&batch, &[20_000; 4]).num_row_groups(), 4);
    assert_eq!(rewritten(&batch, &[20_000, 20_000, 20_000, 100]).num_row_groups(), 1);
}

#[test]
fn pruned_partitions_are_not_opened() {
    let files = Files::new(&[
        ("s/month=03/city=New%20York/a.csv", "x\n1\n2\n"),
        ("s/month=11/city=__HIVE_DEFAULT_PARTITION__/a.csv", "month,x\n11,3\n"),
        ("s/month=12/city=Oslo/a.csv", "%PDF-"),
        ("j/k=1/a.json", "{\"k\":1,\"x\":1.50}\n{}\n"),
    ]);
    let out = files.run("map 'x * month' s --where 'x > 1 && (month < last && true)' -v last=12").ok();
    assert_eq!(out, "x,month,city,result\n2,3,New York,6\n3,11,,33\n");
    assert_eq!(files.run("map x s --where 'month > 12'").ok(), "x,month,city,result\n");
    assert_eq!(files.run(r#"map x s --where 'city == "?"' --null-as 'city="?"' -O plain"#).ok(), "3\n");
    for condition in ["month < 12 && x > 1 || x == 0", "!(month < 12 && x > 1)", "try(x > 0, false)"] {
        says(files.run(&format!("map x s --where '{condition}'")).fails(65), &["Oslo/a.csv is a PDF"]);
    }
    let out = files.run("map k j --file-column f -O ndjson").ok();
    let values = r#""k":1,"f":"j/k=1/a.json","result":1"#;
    assert_eq!(out, format!("{{\"x\":1.50,{values}}}\n{{{values}}}\n"));
    assert_eq!(files.run("map x s/month=03 --no-partitions").ok(), "x,result\n1,1\n2,2\n");
    says(files.run("map x j --file-column x").fails(2), &["--file-column"]);
}

#[test]
fn partition_columns_lose_no_values() {
    let files = Files::new(&[("in.csv", "k,x\n03,1\n3,2\n"), ("a/k=03/a.csv", "x\n1\n"), ("a/k=3/a.csv", "x\n2\n")]);
    assert_eq!(files.run("map k a -O plain").ok(), "03\n3\n");
    files.run("map x in.csv --where 'x == 1' -o out/ -O parquet --partition-by k").ok();
    assert_eq!(files.run("map k out --as again -O plain").ok(), "03\n");

    files.write("b/k=1/a.csv", "x\n1\n");
    files.write("b/bare.csv", "x\n2\n");
    assert_eq!(files.run("map x b").ok(), "x,k,result\n2,,2\n1,1,1\n");
    files.write("b/own.csv", "k,x\n7,3\n");
    for line in ["map x b", "map x b --where 'k == 7'"] {
        says(files.run(line).fails(65), &["b/own.csv has a column \"k\"", "--no-partitions"]);
    }
    files.write("j/k=1/a.ndjson", "{\"x\":1}\n");
    files.write("j/late.ndjson", "{\"x\":0}\n".repeat(10_100) + "{\"x\":5,\"k\":7}\n");
    assert_eq!(files.run("map k j --where 'x > 0' -O plain").ok(), "1\n7\n");
}

#[test]
fn partition_value_beyond_its_type_is_kept_as_text_with_a_warning() {
    let dir = Files::new(&[]);
    let days = Arc::new(arrow_array::Date32Array::from(vec![0, i32::MAX]));
    let numbers = Arc::new(arrow_array::UInt64Array::from(vec![9, u64::MAX]));
    dir.write_parquet("t.parquet", vec![("id", Arc::new(Int64Array::from(vec![1, 2]))), ("d", days), ("u", numbers)]);
    for format in ["parquet", "csv"] {
        for (key, ty, value) in [("d", "date", "+5881580-07-11"), ("u", "int", "18446744073709551615")] {
            let out = format!("{key}-{format}/");
            dir.run(&format!("map t.parquet --select id,{key} --partition-by {key} -O {format} -o {out}")).ok();
            let read = dir.run(&format!("map {out} --where 'id == 2' -O csv"));
            says(read.err.clone(), &[&format!("was written as {ty}, but is read as text"), value]);
            assert_eq!((read.code, read.out), (Some(0), format!("id,{key}\n2,{value}\n")));
            dir.run(&format!("map {out} --types {key}=string --strict")).ok();
        }
    }
    let sorted = dir.run("map u-parquet/ --types u=string --sort 'dec(u)' --select id -O csv --strict");
    assert_eq!(sorted.ok(), "id\n1\n2\n");
}

#[test]
fn lossy_type_inference_warns_even_when_stderr_is_not_a_terminal() {
    let files = Files::new(&[("t.csv", "at,id,x\n2024-02-29T10:00:00,9007199254740993,1\n,0.5,2\n")]);
    files.write("latin.csv", b"name,x\nG\xf6del,1\n");
    says(files.run("map 'hour(at)' t.csv").ends(0).1, &["taken as UTC"]);
    says(files.run("map id t.csv").ends(0).1, &["rounds whole numbers"]);
    says(files.run("map x latin.csv --encoding auto").ends(0).1, &["is read as windows-1252"]);
    files.write("u/a.csv", "id\n9007199254740993\n");
    files.write("u/b.csv", "id\n0.5\n");
    let renamed: String = (0..60).map(|number| format!("c {number},")).collect();
    files.write("wide.csv", format!("{renamed}id\n{0}9007199254740993\n{0}0.5\n", "1,".repeat(60)));
    for line in ["map id u", "map id wide.csv", "map x t.csv -o t.parquet", "map x t.csv --lookup l=t.csv:x"] {
        says(files.run(line).ends(0).1, &["rounds whole numbers"]);
    }
    for line in ["map x t.csv", "map id t.csv -q", "map id t.csv --types id=float"] {
        assert_eq!(files.run(line).ends(0).1, "", "{line}");
    }
}

#[test]
fn range_lookup_accepts_parquet_upper_bounds_that_are_all_null() {
    let files = Files::new(&[("t.csv", "x\n1\n5\n")]);
    let int = |value| -> ArrayRef { Arc::new(Int64Array::from(vec![value])) };
    files.write_parquet("l.parquet", vec![("lo", int(3)), ("hi", Arc::new(NullArray::new(1))), ("v", int(7))]);
    assert_eq!(files.run("map l t.csv --lookup l=l.parquet:lo..hi=x").ok(), "x,result\n1,\n5,7\n");
}

#[test]
fn missing_utc_offset_in_the_last_row_of_a_long_lookup_is_reported() {
    let files = Files::new(&[("t.csv", "x\n2024-02-01T00:00:00Z\n")]);
    let open: String = (0..10_100).map(|key| format!("{key},2024-01-01T00:00:00+01:00,,7\n")).collect();
    files.write("l.csv", format!("k,lo,hi,v\n{open}-1,2024-01-01T00:00:00+01:00,2025-01-01T00:00:00,8\n"));
    says(files.run("map l t.csv --let k=0 --lookup l=l.csv:k,lo..hi=x --strict").fails(65), &["without an offset"]);
}

#[test]
fn null_markers_apply_to_csv_lookups() {
    let files = Files::new(&[("t.csv", "k,x\n1,NA\n2,5\n"), ("l.csv", "k,v\n1,2001\n2,NA\n")]);
    files.write("l.json", "{\"k\":1,\"v\":\"NA\"}\n");
    assert_eq!(files.run("map 'l + 1' t.csv --null NA --lookup l=l.csv:k").ok(), "k,x,result\n1,,2002\n2,5,\n");
    assert_eq!(files.run("map l t.csv --null NA --lookup l=l.json:k").ok(), "k,x,result\n1,,NA\n2,5,\n");
}

#[test]
fn estimated_quantile_prints_a_warning() {
    let files = Files::new(&[]);
    let line =
        |rest: &str| format!("sample z --draw 'z=normal(1000,0.01)' --seed 1 --reduce 'median(estimate)' {rest}");
    says(files.run(&line("-n 70000")).ends(0).1, &["is an estimate", "--exact"]);
    for rest in ["-n 60000", "-n 70000 --exact", "-n 70000 -q"] {
        files.run(&line(rest)).ok();
    }
}

#[test]
fn schemas_are_merged_by_column_name() {
    let files = Files::new(&[
        ("t/a.csv", "\u{feff}x,y\r\n1,a\r\n"),
        ("t/c.csv", ""),
        ("u.csv", "x\nno\n"),
        ("a.csv", "x\n\"1"),
    ]);
    files.write("t/b.csv.gz", gzip("z,x\ntrue,2.5\nfalse\n"));
    let (out, err) = files.run("map x t --on-error skip").ends(0);
    assert_eq!(out, "x,y,z,result\n1,a,,1.0\n2.5,,true,2.5\n");
    says(err, &["t/b.csv.gz:3", "missing_cell"]);
    says(files.run("map x t/a.csv u.csv").fails(65), &["int in t/a.csv", "string in u.csv", "--types x=string"]);
    assert_eq!(files.run("map x t/a.csv u.csv --types x=string -O plain").ok(), "1\nno\n");
    says(files.run("map x a.csv t/a.csv").fails(65), &["a.csv", "never closed"]);

    let text: ArrayRef = Arc::new(StringArray::from(vec!["a"]));
    files.write_parquet("p/k=1/a.parquet", vec![("x", Arc::new(Int32Array::from(vec![1]))), ("s", text.clone())]);
    let wide: ArrayRef = Arc::new(LargeStringArray::from(vec!["b"]));
    files.write_parquet(
        "p/k=2/a.parquet",
        vec![("t", text.clone()), ("s", wide), ("x", Arc::new(Int64Array::from(vec![2])))],
    );
    assert_eq!(files.run("map 'x + k' p").ok(), "x,s,t,k,result\n1,a,,1,2\n2,b,a,2,4\n");
    assert_eq!(files.run("map k p -O plain").ok(), "1\n2\n");
    files.write_parquet("q.parquet", vec![("x", text)]);
    says(files.run("map x p q.parquet").fails(65), &["p/k=1/a.parquet", "Utf8 in q.parquet"]);
    says(files.run("map x q.parquet u.csv").fails(65), &["one form"]);
}

#[test]
fn rejects_file_lists_every_failed_row() {
    let files = Files::new(&[("a.csv", "x,y\n1,\"two\nlines\"\n\n0,b\n2\n"), ("long.csv", &rows(0..20_000))]);
    let (out, _) = files.run("map '6 / x' a.csv --on-error skip --rejects r.csv --strict-exit -O plain").ends(1);
    assert_eq!(out, "6\n");
    let rejects = || csv::Reader::from_reader(&files.read("r.csv")[..]).records().flatten().collect::<Vec<_>>();
    let rejected: Vec<_> = rejects().iter().map(|row| [0, 1, 2, 3, 5].map(|field| &row[field]).join(" ")).collect();
    assert_eq!(rejected, ["a.csv 5 2 division_by_zero 0,b", "a.csv 6 3 missing_cell 2"]);
    files.run("map '6 / x' a.csv --sort x --on-error skip --rejects sorted.csv").ends(0);
    assert_eq!(files.read("sorted.csv"), files.read("r.csv"));
    files.run("map '1 / (id % 2)' long.csv --reduce sum --on-error null --rejects r.csv").ends(0);
    assert_eq!(rejects().iter().filter(|row| &row[3] == "division_by_zero").count(), 10_000);
    files.run("map id long.csv --reduce sum --on-error null --rejects r.csv --strict-exit").ok();
    assert!(rejects().is_empty());
    says(files.run("map x a.csv --rejects r.csv").fails(2), &["--on-error"]);
}

#[test]
fn describe_suggests_reading_options() {
    let files =
        Files::new(&[("a.csv", "n;day;ok\n10;2024-02-29;yes\n9;;0\nNA;2023-01-01;\n"), ("long.csv", &rows(0..40_000))]);
    let describe =
        |line: &str| serde_json::from_str::<Value>(&files.run(&format!("describe {line} -O json")).ok()).unwrap();
    let facts =
        |table: &Value, column: usize| json!(["type", "nulls", "min", "max"].map(|key| &table["columns"][column][key]));
    assert_eq!(describe("a.csv")["options"], json!(["--null=NA"]));
    let better = describe("a.csv --null=NA --types=ok=boolean");
    assert_eq!(json!([better["delimiter"], better["rows"], better["options"]]), json!([";", 3, []]));
    assert_eq!(facts(&better, 0), json!(["int", 1, 9, 10]));
    assert_eq!(facts(&better, 1), json!(["date", 1, "2023-01-01", "2024-02-29"]));
    assert_eq!(facts(&better, 2), json!(["boolean", 1, false, true]));
    files.run("map id long.csv -o long.parquet").ok();
    for long in ["long.csv", "long.parquet"] {
        assert_eq!(facts(&describe(long), 0), json!(["int", 0, 0, 39_999]));
    }
    says(files.run("map 'n * 2' a.csv").err, &["row 3 holds \"NA\"; --null NA reads it as missing"]);
    files.write("b.csv", "Prices of May\n\nitem;price\npen;1,5\n");
    says(files.run("map 'price * 2' b.csv --skip-lines 0").fails(65), &["--skip-lines 2"]);
    assert_eq!(files.run("map 'price * 2' b.csv -O plain --skip-lines 2").ok(), "3\n");
    says(files.run("map day a.csv --delimiter ,").fails(65), &["--delimiter ';'"]);
}

#[test]
fn nested_json_values_have_dotted_names() {
    let first = r#"{"geo":{"lat":1.5},"tags":["a",{"n":2}]"#;
    let files = Files::new(&[("a.json", &format!("\u{feff}[{first}}},\n{{\"geo\":null,\"tags\":[]}}]"))]);
    let out = files.run("map a.json --set 'y=geo.lat * tags.1.n' --select tags.0,y").ok();
    assert_eq!(out, "tags.0,y\na,3.0\n\"\",\n");
    assert!(files.run("map geo.lat a.json -O ndjson").ok().starts_with(&format!("{first},\"result\":1.5}}\n")));
    says(files.run("describe a.json -O csv").ok(), &["geo,-,", "geo.lat,float,1,1.5,1.5,1.5"]);
}

#[test]
fn spreadsheets_are_read_within_limits() {
    let files = Files::new(&[("page.csv", "<!DOCTYPE html>\n<p>404")]);
    for name in ["book.xlsx", "book.ods", "repeats.ods"] {
        files.write(name, fs::read(format!("{}/fuzz/seeds/sheet/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap());
    }
    for book in ["book.xlsx", "book.ods"] {
        let out = files.run(&format!("map 'price * 2' {book}")).ok();
        assert_eq!(out, "item,price,day,result\n\"a, \"\"b\"\"\",1.5,2024-02-29,3.0\n007,2,,4.0\n", "{book}");
        assert_eq!(files.run(&format!("map 'price * 2' {book} --decimal , --encoding utf-16le")).ok(), out);
        assert_eq!(files.run(&format!("map ok {book} --sheet Other --skip-lines 2 -O plain")).ok(), "true\n");
        says(files.run(&format!("map x {book} --sheet 3")).fails(65), &["Sales, Other"]);
        says(files.run(&format!("QUIPU_LIMITS__SHEET_BYTES_MAX=500 map x {book}")).fails(65), &["sheet_bytes_max"]);
    }
    says(files.run("map x repeats.ods").fails(65), &["limits.sheet_bytes_max"]);
    files.write("a.gz", gzip(&"x\n".repeat(100_000)));
    says(files.run("QUIPU_LIMITS__TABLE_COPY_BYTES_MAX=100000 map x a.gz").fails(65), &["table_copy_bytes_max"]);
    says(files.run("map x page.csv").fails(65), &["a web page"]);
}

#[test]
fn dataset_holds_only_committed_rows() {
    let files = Files::new(&[("a.csv", "id,city\n1,a/b\n2,\n3,a/b\n"), ("long.csv", &rows(0..9_000))]);
    for format in ["parquet", "csv", "ndjson"] {
        let write =
            |more: &str| files.run(&format!("map id a.csv -o {format}/ -O {format} --partition-by city {more}"));
        let read = || files.run(&format!("map {format} --reduce 's=sum(result)' --by city"));
        write("").ok();
        assert_eq!(read().ok(), "city,s\na/b,4\n,2\n");
        says(write("").fails(65), &["--overwrite"]);
        write("--append").ok();
        assert_eq!(read().ok(), "city,s\na/b,8\n,4\n");
        write("--overwrite --where 'id == 1'").ok();
        says(write("--overwrite --partition-by nothing").fails(65), &["no column nothing"]);
        let left = format!("{format}/city=x/quipu-{:032}-0.{format}", 7);
        files.write(&left, "half a file");
        let warned = read();
        assert_eq!((warned.code, warned.out.as_str()), (Some(0), "city,s\na/b,1\n"));
        says(warned.err, &[&left, "is not in the manifest"]);
        assert_eq!(files.run(&format!("dataset clean {format}")).ok(), "", "a recent file is kept");
        assert_eq!(files.run(&format!("dataset clean {format} --older-than 1ms")).ok().trim(), left);
        assert_eq!(read().ok(), "city,s\na/b,1\n");
    }
    files.run("map '1 / (8999 - id)' long.csv -o out/ -O csv --file-rows 2000").fails(1);
    files.run("map id out").fails(66);
    for line in ["-o whole/", "-o out/ -O csv --file-rows 2000"] {
        files.run(&format!("map id long.csv --as y {line}")).ok();
    }
    assert!(files.run("map x out").ok() == files.run("map x whole").ok());
    let written = crate::support::command::names(&files.0.path().join("out"));
    assert_eq!(written.len(), 1 + 5, "{written:?}");
    fs::remove_file(files.0.path().join("out").join(&written[2])).unwrap();
    says(files.run("map x out").fails(66), &[&written[2], "is missing", "restore it"]);
    fs::remove_dir_all(files.0.path().join("out/_quipu")).unwrap();
    says(files.run("dataset clean out --older-than 1ms").fails(66), &["--without-manifest"]);
    assert_eq!(files.run("dataset clean out --older-than 1ms --without-manifest").ok().lines().count(), 4);
}

#[test]
fn rows_of_other_types_are_not_appended() {
    let files = Files::new(&[("a.csv", "x,day\n1,2024-02-29\n"), ("b.csv", "x,day\n2,\n")]);
    files.run("map x a.csv -o out/").ok();
    says(files.run("map x b.csv -o out/ --append --types day=string").fails(65), &["\"day\" is Date32", "--types"]);
    says(files.run("map 'x * 1.5' a.csv -o out/ --append").fails(65), &["\"result\" is Int64"]);
    files.run("map x b.csv -o out/ --append --types day=date").ok();
    assert_eq!(files.run("map x out/ --as y --reduce sum -O plain").ok().trim(), "3");
}

#[test]
#[ignore = "long: scripts/nightly runs it"]
fn readers_of_corrupt_dataset_files_never_panic() {
    use crate::support::tables::read_dataset;
    for format in ["csv", "json", "parquet", "arrow", "codecs", "stream"] {
        let seed = fs::read(format!("{}/fuzz/seeds/dataset/{format}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        read_dataset(&seed).unwrap();
        let others: &[u8] = if seed.is_ascii() { b"\",\n\r{}k \xef" } else { b"\x01\xff" };
        for (offset, other) in (0..seed.len()).flat_map(|offset| others.iter().map(move |other| (offset, other))) {
            let mut damaged = seed.clone();
            damaged[offset] = *other;
            let _ = read_dataset(&damaged);
        }
    }
}

#[test]
fn total_of_a_column_named_like_a_constant_reads_every_partition() {
    let dir = tempfile::tempdir().unwrap();
    for (year, rows) in [(1, "e\n0\n0\n"), (2, "e\n4\n8\n")] {
        let partition = dir.path().join(format!("t/year={year}"));
        std::fs::create_dir_all(&partition).unwrap();
        std::fs::write(partition.join("a.csv"), rows).unwrap();
    }
    let job = ["map", "t", "--where", "year == 2 && e > mean(e)", "--select", "e"];
    assert_eq!(crate::support::command::run_in(dir.path(), &job).ok(), "e\n4\n8\n");
}

#[test]
fn rows_survive_read_buffer_boundaries() {
    let files = Files::new(&[]);
    let text = |i: usize| format!("\"{}\r\n,\"\"\n.\"", "x".repeat(if i == 20_000 { 600_000 } else { i % 23 }));
    let rows = |rows: std::ops::Range<usize>, row: &dyn Fn(usize) -> String| Vec::from_iter(rows.map(row)).join("\r\n");
    let (plain, swapped) = (|i| format!("{i},{}", text(i)), |i| format!("{},{i}", text(i)));
    files.write("one.csv", format!("i,t\n{}", rows(0..90_000, &plain)));
    for [a, b, c] in [["flat/a", "flat/b", "flat/c"], ["keyed/p=1/a", "keyed/p=2/b", "keyed/p=3/c"]] {
        files.write(&format!("{a}.csv"), format!("\u{feff}i,t\r\n{}", rows(0..30_000, &plain)));
        files.write(&format!("{b}.csv"), format!("t,i\n{}\n\n", rows(30_000..60_000, &swapped)));
        files.write(&format!("{c}.csv"), format!("i,t\n{}", rows(60_000..90_000, &plain)));
    }
    for dir in ["flat", "keyed"] {
        for job in ["'len(t) * 0.1 * i' --reduce sum,count --on-error null", "--select i,t -O ndjson"] {
            let [many, one] = [dir, "one.csv"].map(|table| files.run(&format!("map {job} {table}")));
            assert!(many.code == Some(0) && many.out == one.out, "{dir} {job}: {}", many.err);
        }
        let failed = files.run(&format!("map '1 % (i - 59000)' {dir} --reduce sum"));
        assert!(failed.err.contains("b.csv:87002: "), "{}", failed.err);
    }
}
