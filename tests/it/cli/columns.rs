//! Parquet and Arrow files, written by one command and read by the next.

use crate::support::command::{names, run_in};
use std::fmt::Write;
use std::fs;
use tempfile::TempDir;

fn dir(rows: usize) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut table = String::from("id,x,name,flag\n");
    for row in 0..rows {
        let name = if row % 7 == 3 { String::new() } else { format!("name {}", row % 100) };
        let x = if row % 5 == 1 { String::new() } else { format!("{}.5", row % 1000) };
        let _ = writeln!(table, "{row},{x},{name},{}", row % 2 == 0);
    }
    fs::write(dir.path().join("in.csv"), table).unwrap();
    dir
}

const FORMATS: [&str; 2] = ["parquet", "arrow"];

#[test]
fn columnar_files_round_trip() {
    let dir = dir(10_000);
    let run = |args: &[&str]| run_in(dir.path(), args).ok();
    let expected = run(&["map", "x * 2.0 + id", "in.csv", "-O", "csv"]);
    let expected = expected.lines().map(|line| format!("{line},true\n")).collect::<String>();
    let expected = expected.replacen("result,true", "result,again", 1);
    for format in FORMATS {
        let file = format!("out.{format}");
        run(&["map", "x * 2.0 + id", "in.csv", "-o", &file]);
        assert!(run(&["map", "true", &file, "--as", "again", "-O", "csv"]) == expected, "{format}");
        // Convert to the same columnar format, and to the other one.
        for other in FORMATS {
            let copy = format!("copy.{other}");
            run(&["map", "true", &file, "--as", "again", "-o", &copy]);
            let one = ["map", "1", &copy, "--as", "one", "-O", "csv"];
            assert!(run(&one) == run(&[&one[..], &["--slots", "3"]].concat()), "{format} {other}");
            let both = run(&["map", "result == x * 2.0 + id", &copy, "--as", "same", "--reduce", "all,count"]);
            assert!(both.contains(r#""all":true"#) && both.contains(r#""count":8000"#), "{both}");
        }
    }
    assert_eq!(names(dir.path()), ["copy.arrow", "copy.parquet", "in.csv", "out.arrow", "out.parquet"]);
}

#[test]
fn columnar_output_is_the_same_for_any_slot_count() {
    let dir = dir(300_000);
    let sweep = ["sweep", "math::sin(x) * y", "--over", "y=1,2", "--over", "x=0.0:1.0/200001"];
    let sample = ["sample", "u > 0.5", "-n", "150000", "--seed", "3", "--draw", "u=uniform(0,1)"];
    let map = ["map", "x / 3.0", "in.csv", "--where", "id % 3 != 1", "--as", "third"];
    for format in FORMATS {
        for (name, job) in [("sweep", &sweep[..]), ("sample", &sample[..]), ("map", &map[..])] {
            let bytes = ["1", "2", "5"].map(|slots| {
                let file = format!("{name}.{format}");
                run_in(dir.path(), &[job, &["-o", &file, "--slots", slots]].concat()).ok();
                fs::read(dir.path().join(file)).unwrap()
            });
            assert!(bytes[0].len() > 10_000 && bytes[0] == bytes[1] && bytes[0] == bytes[2], "{name}.{format}");
        }
        let mapped = format!("map.{format}");
        let again = ["1", "4"].map(|slots| {
            let file = format!("again.{format}");
            run_in(dir.path(), &["map", "third + 1.0", &mapped, "-o", &file, "--slots", slots]).ok();
            fs::read(dir.path().join(file)).unwrap()
        });
        assert!(again[0] == again[1], "{format}");
        let counted = run_in(dir.path(), &["map", "id", &mapped, "--reduce", "count,sum"]).ok();
        assert!(counted.contains(r#""count":200000"#), "{counted}");
    }
}

#[test]
fn computed_columns_keep_formula_types() {
    let dir = dir(10);
    let run = |args: &[&str]| run_in(dir.path(), args);
    let written_type = || {
        let (_, err) = run(&["map", "1", "t.parquet", "--as", "one", "-O", "plain", "--verbose"]).ends(0);
        let line = err.lines().next().unwrap_or_default().to_owned();
        line.rsplit("result ").next().unwrap_or_default().to_owned()
    };
    let types = |formula: &str| {
        run(&["map", formula, "in.csv", "-o", "t.parquet"]).ok();
        written_type()
    };
    assert_eq!(types("id + 1"), "int");
    assert_eq!(types("id / 2.0"), "float");
    assert_eq!(types("id > 3"), "boolean");
    assert_eq!(types("name + \"!\""), "string");
    // Formulas that are evaluated row by row must keep their type too.
    assert_eq!(types("len(name)"), "int");
    assert_eq!(types("x * len(name)"), "float");
    assert_eq!(types("step(len(name), 0, (2, 1))"), "int");
    assert_eq!(types("str::regex_matches(name, \"a+\")"), "boolean");
    assert_eq!(types("date_parse(\"29.02.24\" + str::left(name, 0), \"%d.%m.%y\")"), "date");
    assert_eq!(types("if(id > 3, len(name), 2.5)"), "float");
    let values = || run(&["map", "result", "t.parquet", "--as", "r", "-O", "csv", "--select", "r"]).ok();
    assert_eq!(types("if(id > 3, 1, 2.5)"), "float");
    assert!(values().starts_with("r\n2.5\n2.5\n2.5\n2.5\n1.0\n"), "{}", values());
    // A formula with mixed types is written as text.
    run(&["map", "if(id > 3, true, 2.5)", "in.csv", "-o", "t.parquet"]).warns("result is output as text");
    assert_eq!(written_type(), "string");
    assert!(values().starts_with("r\n2.5\n2.5\n2.5\n2.5\ntrue\n"), "{}", values());
    let rounded = run(&["map", "if(id > 3, 9007199254740993, 2.5)", "in.csv", "-o", "t.parquet"]).fails(1);
    assert!(rounded.contains("9007199254740993") && rounded.contains("str(..)"), "{rounded}");
}

#[test]
fn empty_or_partial_results_are_valid_files() {
    let dir = dir(20);
    let run = |args: &[&str]| run_in(dir.path(), args);
    for format in FORMATS {
        let file = format!("e.{format}");
        run(&["map", "id", "in.csv", "--where", "id < 0", "-o", &file]).ok();
        assert_eq!(run(&["map", "id", &file, "--as", "r", "-O", "csv"]).ok(), "id,x,name,flag,result,r\n");
        let (_, skip) = run(&["map", "12 / (id - 3)", "in.csv", "--on-error", "skip", "-o", &file]).ends(0);
        assert!(skip.contains("1 of 20 rows failed"), "{skip}");
        assert!(run(&["map", "id", &file, "--as", "r", "--reduce", "count"]).ok().contains(r#""count":19"#));
        run(&["map", "12 / (id - 3)", "in.csv", "-o", "new.parquet"]).fails(1);
    }
    assert_eq!(names(dir.path()), ["e.arrow", "e.parquet", "in.csv"]);
}

#[test]
fn invalid_columnar_jobs_are_refused() {
    let dir = dir(20);
    let run = |args: &[&str]| run_in(dir.path(), args);
    run(&["map", "id", "in.csv", "--reduce", "sum", "-o", "r.parquet"]).fails(2);
    run(&["eval", "1", "-o", "r.parquet"]).fails(2);
    for format in FORMATS {
        let file = format!("t.{format}");
        run(&["map", "id", "in.csv", "-o", &file]).ok();
        assert!(run(&["map", "id", &file, "--as", "r", "--types", "name=int"]).fails(2).contains("name"));
        assert!(run(&["map", "id", &file]).fails(2).contains("--as"));
        let bytes = fs::read(dir.path().join(&file)).unwrap();
        fs::write(dir.path().join(&file), &bytes[..bytes.len() - 20]).unwrap();
        assert!(run(&["map", "id", &file, "--as", "r"]).fails(65).contains("cut off"));
        // The format is detected from the content, whatever the file's name.
        fs::write(dir.path().join("noname"), &bytes).unwrap();
        assert!(run(&["map", "id", "noname", "--as", "r", "-O", "plain"]).ok().starts_with("0\n1\n2\n"));
    }
}

#[test]
fn corrupt_pages_fail_job() {
    let dir = dir(20);
    let run = |args: &[&str]| run_in(dir.path(), args);
    run(&["map", "id", "in.csv", "-o", "t.parquet"]).ok();
    let mut bytes = fs::read(dir.path().join("t.parquet")).unwrap();
    // Corrupt the pages, but leave the footer intact.
    bytes[8..200].fill(0xa5);
    fs::write(dir.path().join("t.parquet"), &bytes).unwrap();
    let (out, err) = run(&["map", "id + 1", "t.parquet", "--as", "r"]).ends(65);
    assert!(out.is_empty() && err.contains("t.parquet: the table is not valid Parquet"), "{err}");
}

#[test]
fn every_output_codec_round_trips() {
    let dir = dir(5_000);
    let run = |args: &[&str]| run_in(dir.path(), args);
    let write = |file: &str, more: &[&str]| {
        run(&[&["map", "x * 2.0", "in.csv", "-o", file], more].concat()).ok();
        (fs::metadata(dir.path().join(file)).unwrap().len(), run(&["map", "id", file, "--as", "again"]).ok())
    };
    for (file, codecs) in
        [("o.parquet", "snappy gzip brotli lz4 zstd"), ("o.arrow", "lz4 zstd"), ("o.csv", "gzip zstd")]
    {
        let (plain_bytes, expected) = write(file, &["--compression", "none"]);
        for codec in codecs.split(' ') {
            let (bytes, rows) = write(file, &["--compression", codec]);
            assert!(bytes < plain_bytes && rows == expected, "{file} {codec}");
        }
    }
    for (target, more) in [("all/", &[][..]), ("parts/", &["--partition-by", "flag"][..])] {
        let bytes = |codec: &str| {
            run(&[&["map", "x", "in.csv", "-o", target, "--overwrite", "--compression", codec], more].concat()).ok();
            let files = walkdir::WalkDir::new(dir.path().join(target)).into_iter();
            files.map(|file| file.unwrap().metadata().unwrap().len()).sum::<u64>()
        };
        assert!(bytes("zstd") + 10_000 < bytes("none"), "{target}");
    }
    assert!(write("o.csv.gz", &[]) == write("o.csv", &["--compression", "gzip"]));
    assert!(run(&["map", "x", "in.csv", "-o", "o.arrow", "--compression", "gzip"]).fails(2).contains("lz4 or zstd"));
}

#[test]
fn nested_values_have_dotted_names() {
    use arrow_array::types::Int64Type;
    use arrow_array::{ArrayRef, Float64Array, ListArray, RecordBatch, StringArray, StructArray};
    use std::sync::Arc;
    let tags = [Some(vec![Some(1), Some(2)]), Some(vec![Some(3), Some(4)]), Some(vec![Some(5)]), None];
    let tags: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(tags));
    let lat: ArrayRef = Arc::new(Float64Array::from(vec![0.5, 1.5, 2.5, 3.5]));
    let city: ArrayRef = Arc::new(StringArray::from(vec!["a", "b", "a", "c"]));
    let (fields, columns, _) =
        StructArray::try_from(vec![("lat", lat), ("city", city), ("tags", tags.clone())]).unwrap().into_parts();
    let geo: ArrayRef = Arc::new(StructArray::new(fields, columns, Some(vec![true, false, true, true].into())));
    let batch = RecordBatch::try_from_iter([("geo", geo), ("tags", tags)]).unwrap();
    let mut stream = arrow_ipc::writer::StreamWriter::try_new(Vec::new(), &batch.schema()).unwrap();
    stream.write(&batch).unwrap();
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("stream"), stream.into_inner().unwrap()).unwrap();
    let run = |args: &[&str]| run_in(dir.path(), args);
    run(&["map", "tags.0", "stream", "--as", "first", "-o", "in.parquet"]).ok();
    assert!(run(&["map", "geo.lat", "in.parquet"]).ok().starts_with("geo,tags,first,result\n"));
    for file in ["stream", "in.parquet"] {
        let columns =
            ["--set", "a=geo.lat + tags.0", "--set", "b=tags.1", "--set", "c=geo.tags.1", "--select", "a,b,c"];
        assert_eq!(run(&[&["map", file], &columns[..]].concat()).ok(), "a,b,c\n1.5,2,2\n,4,\n7.5,,\n\"\",,\n");
        let groups = run(&["map", file, "--where", "geo.lat > 0", "--by", "geo.city", "--reduce", "s=sum(geo.lat)"]);
        assert_eq!(groups.ok(), "geo.city,s\na,3.0\nc,3.5\n");
        assert!(run(&["map", "geo.lon", file]).fails(65).contains("geo.lon"));
    }
}
