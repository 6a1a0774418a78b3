//! Decimals in every table format.

use crate::support::command::run_in;
use std::fs;
use tempfile::TempDir;

const TABLE: &str = "price,qty\n0.10,3\n,1\n12345678901234567890.05,2\n-1.5,1\n";
const TYPES: [&str; 2] = ["--types", "price=decimal(2)"];

fn dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("in.csv"), TABLE).unwrap();
    dir
}

#[test]
fn decimals_round_trip_in_every_format() {
    let dir = dir();
    let run = |args: &[&str]| run_in(dir.path(), args).ok();
    let map = |formula: &str, table: &str, more: &[&str]| run(&[&["map", formula, table, "--as", "r"], more].concat());
    let total = "0.30\n\n24691357802469135780.10\n-1.50\n";
    assert_eq!(map("price * qty", "in.csv", &[&TYPES[..], &["-O", "plain"]].concat()), total);
    for file in ["t.parquet", "t.arrow", "t.ndjson", "t.csv"] {
        map("price * qty", "in.csv", &[&TYPES[..], &["-o", file]].concat());
        // Columnar formats store the decimal type, but text formats need `--types`.
        let types =
            if file.starts_with("t.p") || file.starts_with("t.a") { "qty=int" } else { "price=decimal(2),r=decimal" };
        let again = |formula: &str| run(&["map", formula, file, "--types", types, "--as", "again", "-O", "plain"]);
        assert_eq!(again("r"), total, "{file}");
        assert_eq!(again("r - price * qty == 0"), "true\n\ntrue\ntrue\n", "{file}");
    }
    let lines = map("price", "in.csv", &[&TYPES[..], &["-O", "ndjson"]].concat());
    assert_eq!(lines.lines().next(), Some(r#"{"price":"0.10","qty":3,"r":"0.10"}"#));
    let lines = run(&["map", "price", "t.parquet", "--as", "p", "-O", "ndjson"]);
    assert_eq!(lines.lines().next(), Some(r#"{"price":"0.10","qty":3,"r":"0.30","p":"0.10"}"#));
    let own = map("price", "in.csv", &["--types", "price=decimal", "-O", "plain"]);
    assert_eq!(own, "0.10\n\n12345678901234567890.05\n-1.5\n");
}

#[test]
fn decimal_sums_are_exact() {
    let dir = dir();
    let run = |args: &[&str]| run_in(dir.path(), args);
    let reduce = |formula: &str, reductions: &str| {
        run(&[&["map", formula, "in.csv", "--reduce", reductions], &TYPES[..]].concat())
    };
    let reduced = reduce("price * qty", "sum,mean,min,max,count").ok();
    for part in [
        r#""sum":"24691357802469135778.90""#,
        r#""min":"-1.50""#,
        r#""max":"24691357802469135780.10""#,
        r#""mean":8.230452600823045e+18"#,
        r#""count":3"#,
    ] {
        assert!(reduced.contains(part), "{part} in {reduced}");
    }
    assert!(reduce("if(qty == 1, price, 0.5)", "sum").fails(1).contains("decimals and floats"));
    assert!(reduce("if(qty == 1, price, 1)", "sum").ok().contains(r#""sum":"0.50""#));
}

#[test]
fn grouped_sum_promotes_ints_to_decimals() {
    let job = ["map", "-", "--types", "p=decimal(2)", "--by", "k", "--reduce", "s=sum(if(p > 1, p, 0))", "-O", "csv"];
    let table = "k,p\n".to_owned() + &"a,0.50\n".repeat(5_000) + &"b,1.25\nb,0.75\nc,\n".repeat(5_000);
    assert_eq!(crate::support::command::run_with(&job, table).ok(), "k,s\na,0.00\nb,6250.00\nc,0.00\n");
}

#[test]
fn sums_of_ints_among_decimals_are_exact() {
    // Blocks of only decimals, of decimals and ints, of only ints, and of both with a value beyond 64 bits.
    let rows = ["a,1.25\n", "a,-2.50\nb,0.00\na,0.00\n", "b,0.00\n", "b,0.01\n"].map(|rows| rows.repeat(10_000));
    let table = format!("k,p\n{}b,0.00\nb,100000000000000000000.00\n", rows.concat());
    let job = ["map", "-", "--types", "p=decimal(2)", "--reduce", "s=sum(if(p != 0, p, -3))", "-O", "csv"];
    let sums = |more: &[&str]| crate::support::command::run_with(&[&job, more].concat(), table.clone()).ok();
    assert_eq!(sums(&["--by", "k"]), "k,s\na,-42500.00\nb,99999999999999940097.00\n");
    assert!(sums(&[]).contains("99999999999999897597.00"));
}

#[test]
fn decimal_errors_suggest_fixes() {
    let dir = dir();
    let run = |args: &[&str]| run_in(dir.path(), args);
    let typed = |types: &str, formula: &str| run(&["map", formula, "in.csv", "--types", types]);
    assert!(typed("price=decimal(2)", "price / qty").fails(65).contains("divide(a, b, 2)"));
    assert!(typed("price=decimal(1)", "price").fails(1).contains("--types price=decimal reads it"));
    assert!(typed("price=decimal(99)", "price").fails(2).contains("decimal(2)"));
    let beyond = typed("price=decimal(2)", "price * price * price * price").fails(1);
    assert!(beyond.contains("38 digits"), "{beyond}");
    assert_eq!(run(&["eval", "p * 2", "-v", "p=\"0.10\"", "--vars-only", "p:decimal"]).ok(), "0.20\n");
}
