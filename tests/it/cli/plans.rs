//! A job's result must not depend on its plan: the file's encoding, the order of filters, or the kind of index.

use crate::support::command::run_in;
use std::fmt::Write;
use std::fs;
use std::sync::Arc;
use tempfile::TempDir;

const TYPES: [&str; 2] = ["--types", "price=decimal(2),rate=decimal(3)"];

/// Writes one table with nulls as `in.parquet`, which Quipu's page decoder reads, and as `in.arrow`, which bypasses it.
fn dir(rows: u64) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut table = String::from("id,k,price,rate,x,day,mode,note\n");
    for row in 0..rows {
        let mixed = row.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        let unless = |one_in: u64, text: String| if row % one_in == 1 { String::new() } else { text };
        let k = unless(13, (mixed % 50).to_string());
        let price = unless(17, format!("{}.{:02}", mixed % 9_000, mixed % 97));
        let day = unless(19, format!("2024-{:02}-{:02}", 1 + mixed % 12, 1 + row % 28));
        let mode = unless(23, ["AIR", "Rail", "ship", "R\u{f6}ad"][(mixed % 4) as usize].to_owned());
        let x = (mixed % 100_003) as f64 / 7.0;
        let _ = writeln!(table, "{row},{k},{price},0.{:03},{x:?},{day},{mode},note {}", mixed % 11, mixed % 20_011);
    }
    fs::write(dir.path().join("in.csv"), table).unwrap();
    for file in ["in.parquet", "in.arrow"] {
        run_in(dir.path(), &[&["map", "in.csv", "--set", "one=1", "-o", file], &TYPES[..]].concat()).ok();
    }
    dir
}

#[test]
fn filter_pushdown_does_not_change_results() {
    let dir = dir(20_000);
    let conditions = [
        "day >= date(\"2024-03-01\") && k < 7 && day < date(\"2024-09-01\") && rate > dec(\"0.002\")",
        "like(note, \"%1%7\") && mode != \"AIR\"",
        // Only rows that pass the first conjunct may fail in the second.
        "k > 40 && 100 / (id % 500) > 1",
        "100 / (id % 500) > 1 && k > 40",
        "k > 100",
    ];
    let jobs: [&[&str]; 5] = [
        &["--select", "note,day,price,x,k", "-O", "ndjson"],
        &["--set", "result=divide(price * (1 - rate), k, 2)", "--select", "id,mode,result", "-O", "csv"],
        &["--set", "y=x * 1.1", "--reduce", "count(y),sum(y),variance(y),argmax(y),sum(price)"],
        &["--by", "mode,k", "--reduce", "s=sum(price * rate),m=mean(x),n=count(day)", "-O", "csv"],
        &["--by", "to_lowercase(mode) + left(note, 6)", "--reduce", "n=count(*),top=max(price)", "-O", "csv"],
    ];
    for (condition, job) in conditions.into_iter().flat_map(|condition| jobs.map(|job| (condition, job))) {
        let run =
            |input: &[&str]| run_in(dir.path(), &[&["map"], job, input, &["--on-error", "skip"]].concat()).ends(0);
        // A condition that reads a computed column is evaluated as a whole, with the other formulas. There, only
        // false ends an `&&` early; in `--where`, null does too.
        let keep = format!("keep={}", condition.replace("k > 40 &&", "coalesce(k > 40, false) &&"));
        let expected = run(&["in.arrow", "--set", &keep, "--where", "keep"]).0;
        for input in [&["in.parquet"][..], &["in.arrow"], &["in.csv", TYPES[0], TYPES[1]]] {
            assert!(run(&[input, &["--where", condition]].concat()).0 == expected, "{condition} {job:?} {input:?}");
        }
    }
    let failure = |file| run_in(dir.path(), &["map", "x", file, "--where", conditions[2], "--reduce", "sum"]).ends(1).1;
    assert_eq!(failure("in.parquet"), failure("in.arrow"));
}

#[test]
fn dense_and_sparse_integer_keys_give_the_same_groups_and_joins() {
    let dir = dir(20_000);
    let run = |args: &[&str]| run_in(dir.path(), args).ok();
    let scattered = "k * 1000000007000";
    let values = |csv: String| Vec::from_iter(csv.lines().map(|line| line.split_once(',').unwrap().1.to_owned()));
    let grouped = |key: &str| {
        values(run(&["map", "in.parquet", "--by", key, "--reduce", "s=sum(price),n=count(*)", "-O", "csv"]))
    };
    assert_eq!(grouped("k").len(), 52, "a header, 50 keys and null");
    assert_eq!(grouped("k"), grouped(scattered));
    let joined = |factor: i64, key: &str| {
        // The keys are shuffled, and omit the multiples of 5.
        let keys = (0..50).map(|row| row * 7 % 50).filter(|k| k % 5 != 0);
        let rows: String = keys.map(|k| format!("{},name {k}\n", k * factor)).collect();
        fs::write(dir.path().join("names.csv"), format!("key,name\n{rows}")).unwrap();
        let key = format!("key={key}");
        run(&[
            "map",
            "in.parquet",
            "--lookup",
            "n=names.csv:key",
            "--set",
            &key,
            "--by",
            "k,n.name",
            "--reduce",
            "c=count(*)",
            "-O",
            "csv",
        ])
    };
    let dense = joined(1, "k");
    assert!(dense.contains("\n7,name 7,") && dense.contains("\n10,,"), "{dense}");
    assert_eq!(dense, joined(1_000_000_007_000, scattered));
}

#[test]
fn rows_after_failure_are_never_written() {
    let dir = tempfile::tempdir().unwrap();
    let rows: String = (0..200_000).map(|row| format!("{row},{}\n", u8::from(row != 3))).collect();
    fs::write(dir.path().join("in.csv"), format!("i,a\n{rows}")).unwrap();
    // Repeat, because a later shard finishes first only in some runs.
    for _ in 0..5 {
        let job = ["map", "in.csv", "--set", "z=i % a", "-O", "csv", "--slots", "4"];
        assert_eq!(run_in(dir.path(), &job).ends(1).0.lines().nth(1), None);
        assert!(run_in(dir.path(), &[&job[..], &["--limit", "10"]].concat()).ends(1).1.contains("row 4"));
    }
    let limited = |limit| {
        let job = ["map", "i % a", "in.csv", "--on-error", "skip", "--strict", "--limit", limit];
        run_in(dir.path(), &job)
    };
    assert_eq!(limited("3").ok().lines().count(), 4);
    assert!(limited("4").fails(65).contains("rows failed"));
}

#[test]
fn job_that_starts_during_decompression_reads_all_rows() {
    let dir = tempfile::tempdir().unwrap();
    // 60 MB of rows, in gzip members of 1,000 rows each.
    let member = |text: String| {
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        std::io::Write::write_all(&mut packed, text.as_bytes()).unwrap();
        packed.finish().unwrap()
    };
    let rows = member(format!("{},3\n", "a".repeat(997)).repeat(1_000)).repeat(60);
    let whole = [member("item,qty\n".into()), rows, member("Total,180000\n".into())].concat();
    let job = ["map", "in.csv.gz", "--reduce", "sum(qty)", "-O", "plain"];
    fs::write(dir.path().join("in.csv.gz"), &whole).unwrap();
    let (sum, warning) = run_in(dir.path(), &job).ends(0);
    assert!(sum == "360000\n" && warning.contains("--skip-footer"), "{sum} {warning}");
    fs::write(dir.path().join("in.csv.gz"), &whole[..whole.len() - 100]).unwrap();
    let error = run_in(dir.path(), &job).fails(65);
    assert_eq!(error, run_in(dir.path(), &[&job[..], &["--strict"]].concat()).fails(65));
    assert!(error.contains("in.csv.gz"), "{error}");
}

#[test]
fn column_chunks_copied_to_parquet_output_keep_their_values() {
    let dir = dir(150_000);
    let run = |args: &[&str]| run_in(dir.path(), args).ok();
    let text = |file: &str| run(&["map", file, "--set", "two=2", "-O", "csv"]);
    run(&["map", "price * rate", "in.arrow", "-o", "expected.arrow"]);
    let expected = text("expected.arrow");
    for codec in ["snappy", "zstd"] {
        let bytes = ["1", "3"].map(|slots| {
            run(&["map", "price * rate", "in.parquet", "-o", "out.parquet", "--compression", codec, "--slots", slots]);
            fs::read(dir.path().join("out.parquet")).unwrap()
        });
        assert!(bytes[0] == bytes[1] && text("out.parquet") == expected, "{codec}");
    }
}

#[test]
fn filtered_output_keeps_very_long_strings_intact() {
    let (dir, long) = (tempfile::tempdir().unwrap(), "x".repeat(40_000));
    let run = |args: &[&str]| run_in(dir.path(), args).ok();
    // The text is a single dictionary entry. Expanded, a block's selected rows are too large for one part.
    let texts = arrow_array::StringArray::from_iter_values(std::iter::repeat_n(&long, 600));
    let columns: [(_, arrow_array::ArrayRef); 2] =
        [("n", Arc::new(arrow_array::Int64Array::from_iter_values(0..600))), ("text", Arc::new(texts))];
    let batch = arrow_array::RecordBatch::try_from_iter(columns).unwrap();
    let file = fs::File::create(dir.path().join("in.parquet")).unwrap();
    let mut writer = parquet::arrow::ArrowWriter::try_new(file, batch.schema(), None).unwrap();
    writer.write(&batch).and_then(|()| writer.close()).unwrap();
    let rows: String = (0..600).step_by(2).map(|n| format!("{n},{long},{}\n", 3 * n)).collect();
    for file in ["out.csv", "out.parquet"] {
        run(&["map", "in.parquet", "--where", "n % 2 == 0", "--set", "m=3 * n", "-o", file]);
    }
    let written = fs::read_to_string(dir.path().join("out.csv")).unwrap();
    assert!(written == format!("n,text,m\n{rows}") && written == run(&["map", "out.parquet", "-O", "csv"]));
}
