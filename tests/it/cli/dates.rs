//! Dates and timestamps in every table format.

use super::datasets::{Files, says};
use crate::support::command::run_in;
use std::fs;
use tempfile::TempDir;

const TABLE: &str = "day,at\n2024-02-28,2024-02-28T23:30:00Z\n\"\",\n9999-12-30,0001-01-01T00:00:00.000001Z\n";

fn dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("in.csv"), TABLE).unwrap();
    dir
}

const TYPES: [&str; 2] = ["--types", "day=date,at=timestamp"];

#[test]
fn dates_round_trip_in_every_format() {
    let dir = dir();
    let run = |args: &[&str]| run_in(dir.path(), args).ok();
    let map = |formula: &str, table: &str, more: &[&str]| run(&[&["map", formula, table, "--as", "r"], more].concat());
    assert_eq!(map("day + 1", "in.csv", &[&TYPES[..], &["-O", "plain"]].concat()), "2024-02-29\n\n9999-12-31\n");
    for file in ["t.parquet", "t.arrow", "t.ndjson", "t.csv"] {
        map("trunc(at, \"hour\")", "in.csv", &[&TYPES[..], &["-o", file]].concat());
        let again = |formula: &str| run(&["map", formula, file, "--as", "again", "-O", "plain"]);
        assert_eq!(again("r"), "2024-02-28T23:00:00Z\n\n0001-01-01T00:00:00Z\n", "{file}");
        assert_eq!(again("date(at, \"Europe/Berlin\") - day"), "1\n\n-3652057\n", "{file}");
        assert_eq!(
            again("if(day > \"2024-02-28\", at, r)"),
            "2024-02-28T23:00:00Z\n\n0001-01-01T00:00:00.000001Z\n",
            "{file}"
        );
    }
    let lines = map("day", "in.csv", &[&TYPES[..], &["-O", "ndjson"]].concat());
    let first = r#"{"day":"2024-02-28","at":"2024-02-28T23:30:00Z","r":"2024-02-28"}"#;
    assert_eq!(lines.lines().next(), Some(first));
    let reduced = map("day", "in.csv", &[&TYPES[..], &["--reduce", "min,max,count"]].concat());
    assert!(reduced.contains(r#""min":"2024-02-28""#) && reduced.contains(r#""max":"9999-12-30""#), "{reduced}");
}

#[test]
fn date_inference_needs_all_cells_to_match() {
    for (cells, ty, note) in [
        ("2024-02-29\n 0001-01-01 ", "date", ""),
        ("2024-02-29T10:00:00+01:00\n2024-02-29 10:00:00.123456000Z", "timestamp", ""),
        ("2024-02-29\n2024-02-29 10:00", "timestamp", "taken as UTC"),
        ("2024-02-29T10:00Z\n2024-02-29T10:00", "string", "row 2 holds"),
        ("2024-02-29T10:00:00.123456789Z", "string", ""),
        ("2024-02-29\nNA", "string", "--null NA"),
        ("2024-02-29\n2023-02-29", "string", "row 2 holds"),
        ("2024-02-29\n7", "string", "cells are numbers"),
        ("2024-02-29T10", "string", ""),
        ("20240229T100000Z", "string", ""),
    ] {
        let rows: String = cells.lines().map(|cell| format!("{cell},1\n")).collect();
        let files = Files::new(&[("a.csv", &format!("d,n\n{rows}"))]);
        let (out, err) = files.run("map n a.csv --select d,result --verbose").ends(0);
        says(err, &[&format!("columns: d {ty},"), note]);
        assert_eq!(out, format!("d,result\n{rows}"));
    }
}

#[test]
fn date_types_are_unified_across_files() {
    let files = Files::new(&[
        ("t/on=2024-02-29/a.csv", "d,e,f\n2024-01-01,2024-01-01,2024-01-01T10:00\n"),
        ("t/on=2024-03-01/a.csv", "d,e,f\n2024-01-01T10:00,soon,2024-01-01T10:00+02:00\n"),
    ]);
    let (out, err) = files.run("map 'day(on) + hour(d)' t --where 'on > \"2024-01-01\"' -O plain --verbose").ends(0);
    says(err, &["columns: d timestamp, e string, f string, on date"]);
    assert_eq!(out, "29\n11\n");
}

#[test]
fn text_formulas_accept_date_columns() {
    let files = Files::new(&[("a.csv", TABLE)]);
    assert_eq!(files.run("map 'date(day) - date(timestamp(at))' a.csv -O plain").ok().lines().next(), Some("0"));
    assert_eq!(files.run("map 'str::left(day, 4)' a.csv -O plain").ok(), "2024\n\n9999\n");
    files.run("map 'coalesce(day, \"never\")' a.csv -o a.parquet").warns("result is output as text");
    assert_eq!(files.run("map result a.parquet --as r -O plain").ok(), "2024-02-28\nnever\n9999-12-30\n");
}

#[test]
fn date_errors_suggest_fixes() {
    let dir = dir();
    let run = |args: &[&str]| run_in(dir.path(), args);
    let map = |formula: &str| run(&[&["map", formula, "in.csv"], &TYPES[..]].concat());
    assert!(map("day * 2").fails(65).contains("date_add"));
    assert!(map("day > \"soon\"").fails(65).contains("2024-02-29"));
    assert!(map("hour(at, \"Berlin\")").fails(65).contains("Europe/Berlin"));
    assert!(map("day + 2").fails(1).contains("years 1 to 9999"));
    assert!(run(&["map", "day", "in.csv", "--types", "at=date"]).ok().contains("2024-02-28"));
    assert!(run(&["map", "at", "in.csv", "--types", "at=date"]).fails(1).contains("at=string"));
    assert!(run(&["map", "day", "in.csv", "--types", "day=datum"]).fails(2).contains("date, timestamp"));
    assert!(run(&["map", "day", "in.csv", "--types", "day=date", "--reduce", "sum"]).fails(1).contains("a date"));
}

#[test]
fn variables_can_be_dates() {
    let dir = dir();
    let run = |args: &[&str]| run_in(dir.path(), args).ok();
    let since = ["-v", "since=\"2024-03-01\"", "-O", "plain"];
    assert_eq!(run(&[&["map", "day >= since", "in.csv"], &TYPES[..], &since].concat()), "false\n\ntrue\n");
    assert_eq!(run(&["eval", "d + 1", "-v", "d=\"2024-02-28\"", "--vars-only", "d:date"]), "2024-02-29\n");
    assert_eq!(run(&["eval", "timestamp(date(2024, 7), \"Asia/Tokyo\")"]), "2024-06-30T15:00:00Z\n");
    let nulls = ["--null-as", "day=\"2000-01-01\"", "-O", "plain"];
    assert_eq!(run(&[&["map", "year(day)", "in.csv"], &TYPES[..], &nulls].concat()), "2024\n2000\n9999\n");
}

#[test]
fn timestamp_without_utc_offset_after_type_inference_fails_its_row() {
    let text = format!("at\n{}2024-02-29T10:00:00\n", "2024-02-29T10:00:00+01:00\n".repeat(10_001));
    let files = Files::new(&[("t/a.csv", &text), ("t/b.csv", "at\n2024-02-29T09:00:00Z\n")]);
    for table in ["t/a.csv", "t"] {
        let latest = |options: &str| files.run(&format!("map 'hour(at)' {table} --reduce max -O plain {options}"));
        says(latest("").fails(1), &["without the offset", "--types at=timestamp"]);
        assert_eq!(latest("--types at=timestamp").ok(), "10\n");
    }
}

#[test]
fn nullif_coerces_text_to_date() {
    let files = Files::new(&[("t.csv", "day,other\n2024-02-29,x\n2024-03-01,2024-03-01\n")]);
    for tier in ["evalexpr", "interpreter", "jit"] {
        let line = format!(r#"QUIPU_WORKER__TIER={tier} map 'nullif(day, "2024-02-29")' t.csv -O plain"#);
        assert_eq!(files.run(&line).ok(), "\n2024-03-01\n", "{tier}");
    }
    says(files.run(r#"map 'nullif(day, "2023-02-29")' t.csv"#).fails(65), &["2023-02-29"]);
    assert_eq!(files.run("map 'nullif(day, other)' t.csv -O plain --on-error skip").ends(0).0, "\n");
}
