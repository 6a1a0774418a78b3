//! Embedded jobs read local CSV files once.

use crate::support::command::{finish, quipu, run_in};
use std::fmt::Write;
use std::fs;
use std::io::Read;
use std::ops::Range;

const ROWS: u64 = 100_000;

/// Returns a table whose records have two lines each.
fn table(rows: Range<u64>) -> String {
    let (mut text, note) = ("id,key,note\n".to_owned(), "n".repeat(60));
    for row in rows {
        writeln!(text, "{row},{},\"{note}\n1,2,3\"", row % 3).expect("written");
    }
    text
}

/// Runs a command that prints little, and returns the number of bytes that it has read.
#[cfg(target_os = "linux")]
fn bytes_read(dir: &std::path::Path, args: &[&str]) -> usize {
    use crate::support::command::DEADLINE;
    // A shell's I/O counters include those of its finished children.
    let own = quipu(args);
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", &format!("timeout {} \"$@\" && cat /proc/$$/io", DEADLINE.as_secs()), "sh"]);
    shell.arg(own.get_program()).args(own.get_args()).current_dir(dir);
    for (name, value) in own.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    let output = shell.output().expect("start quipu");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).split_whitespace().nth(1).and_then(|own| own.parse().ok()).expect("rchar")
}

#[cfg(target_os = "linux")]
#[test]
fn jobs_read_their_csv_files_once() {
    let (dir, text) = (tempfile::tempdir().unwrap(), table(0..ROWS));
    fs::write(dir.path().join("all.csv"), &text).unwrap();
    fs::write(dir.path().join("part-1.csv"), table(0..30_001)).unwrap();
    fs::write(dir.path().join("part-2.csv"), table(30_001..ROWS)).unwrap();
    for (job, expected) in [
        ("all.csv --reduce sum(id),last(id)", "reduction,value\nsum(id),4999950000\nlast(id),99999\n".to_owned()),
        ("part-*.csv --by key --reduce count", "key,count\n0,33334\n1,33333\n2,33333\n".to_owned()),
        ("part-*.csv --where id>99990", table(99_991..ROWS)),
        ("all.csv --where id>=0", text.clone()),
    ] {
        let line = format!("map {job} -o out.csv --slots 3");
        let read = bytes_read(dir.path(), &Vec::from_iter(line.split(' ')));
        assert!(fs::read_to_string(dir.path().join("out.csv")).unwrap() == expected, "{job}");
        // Types are inferred from the first rows beforehand.
        assert!((text.len()..text.len() * 4 / 3).contains(&read), "{job}: {read} of {} bytes", text.len());
    }
}

#[test]
fn reduction_reports_the_first_failed_row_of_all_shards() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("all.csv"), table(0..ROWS)).unwrap();
    let args = ["map", "all.csv", "--reduce", "sum(1 % if(id < 40959, 1, 0))", "--slots", "4"];
    let error = run_in(dir.path(), &args).fails(1);
    assert!(error.contains("all.csv:81920"), "{error}");
}

#[test]
fn unreadable_file_fails_a_job_only_after_the_earlier_rows() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("1.csv"), table(0..20_000)).unwrap();
    fs::write(dir.path().join("2.csv"), table(20_000..30_000) + "1,1,\"open").unwrap();
    let run = |line: String| run_in(dir.path(), &Vec::from_iter(line.split(' ')));
    for output in ["--reduce sum", "-o out.parquet", "-o out/ --direct"] {
        let failed_row = run(format!("map 1%(id-19999) ?.csv --slots 7 {output}")).fails(1);
        assert!(failed_row.contains("1.csv:40000"), "{output}: {failed_row}");
        let unreadable = run(format!("map id+1 ?.csv --slots 7 {output}")).fails(65);
        assert!(unreadable.contains("never closed"), "{output}: {unreadable}");
    }
    assert!(!dir.path().join("out.parquet").exists() && !dir.path().join("out/_quipu/manifest.json").exists());
    assert_eq!(run("map ?.csv --limit 19000 -o first.csv".into()).code, Some(0));
}

#[test]
fn job_fails_if_its_input_file_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (path, other) = (dir.path().join("all.csv"), dir.path().join("other.csv"));
    fs::write(&path, "x\n".to_owned() + &"1\n".repeat(2_000_000)).unwrap();
    fs::write(&other, "x\n1\n").unwrap();
    // The job waits for its output to be read.
    let mut child = quipu(&["map", "all.csv", "--where", "x > 0"]).current_dir(dir.path()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0; 100]).unwrap();
    fs::rename(other, path).unwrap();
    let ran = finish(child, Vec::new());
    assert_ne!(ran.code, Some(0));
    assert!(ran.err.contains("written to after"), "{}", ran.err);
}
