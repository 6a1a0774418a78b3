//! `quipu map` end to end, on the embedded cluster, with realistic tables.

use crate::support::command::{names, run_in, run_with};
use std::fmt::Write;
use std::fs;
use tempfile::TempDir;

fn dir(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        fs::write(dir.path().join(name), text).unwrap();
    }
    dir
}

fn map(table: &str, formula: &str, options: &[&str]) -> String {
    let dir = dir(&[("in.csv", table)]);
    run_in(dir.path(), &[&["map", formula, "in.csv"], options].concat()).ok()
}

#[test]
fn formula_reads_columns_as_variables() {
    let sales = "item,price,qty\npen,1.5,4\ncup,3.0,2\n";
    assert_eq!(
        map(sales, "price * qty", &["--as", "revenue"]),
        "item,price,qty,revenue\npen,1.5,4,6.0\ncup,3.0,2,6.0\n"
    );
    assert_eq!(map(sales, "qty + n", &["-v", "n=1", "-O", "plain"]), "5\n3\n");
    assert_eq!(map(sales, "qty", &["--where", "price > 2.0", "-O", "plain"]), "2\n");
    assert!(map(sales, "price * qty", &["--reduce", "sum,count"]).contains(r#""result":{"sum":12.0,"count":2}"#));
}

#[test]
fn quoted_text_round_trips() {
    let table = "name,\"a \"\"b\"\"\",n\n\"x,y\",\"line\nbreak\",1\n\"q\"\"q\",\u{e9}\u{6570},2\n";
    let out = map(table, "n * 2", &[]);
    assert_eq!(out, "name,\"a \"\"b\"\"\",n,result\n\"x,y\",\"line\nbreak\",1,2\n\"q\"\"q\",\u{e9}\u{6570},2,4\n");
}

#[test]
fn crlf_with_bom_is_accepted() {
    assert_eq!(map("\u{feff}x\r\n1\r\n2\r\n", "x + 1", &["-O", "plain"]), "2\n3\n");
    assert_eq!(map("x\n1\n2", "x + 1", &["-O", "plain"]), "2\n3\n");
    assert_eq!(map("x\n", "x + 1", &["-O", "plain"]), "");
}

#[test]
fn empty_column_takes_type_from_formula() {
    let table = "x,y\n,1\n";
    assert_eq!(map(table, "coalesce(x, 0.5) + 1.0", &["-O", "plain"]), "1.5\n");
    assert_eq!(map(table, r#"coalesce(x, "none")"#, &["-O", "plain"]), "none\n");
}

#[test]
fn empty_cells_are_null() {
    assert_eq!(map("x,y\n1,2\n,3\n4,\n", "x + y", &[]), "x,y,result\n1,2,3\n,3,\n4,,\n");
    assert_eq!(map("x,y\n1,2\n,3\n", "y", &["-O", "plain"]), "2\n3\n");
}

#[test]
fn nulls_can_be_tested_or_replaced() {
    let table = "x,y\n1,2\n,3\n4,\n";
    let plain = |formula: &str, options: &[&str]| map(table, formula, &[&["-O", "plain"], options].concat());
    assert_eq!(plain("coalesce(x, 0) + coalesce(y, 0)", &[]), "3\n3\n4\n");
    assert_eq!(plain("x + y", &["--null-as", "x=10", "--null-as", "y=20"]), "3\n13\n24\n");
    assert_eq!(plain("y", &["--where", "is_null(x)"]), "3\n");
    assert_eq!(plain("1", &["--where", "x > 0"]), "1\n1\n");
    let dir = dir(&[("in.csv", table)]);
    for options in [["-v", "x=1"], ["--null-as", "z=1"]] {
        run_in(dir.path(), &[&["map", "x + y", "in.csv"], &options[..]].concat()).fails(2);
    }
}

#[test]
fn mistyped_cell_fails_its_row() {
    let mut table = String::from("x\n");
    for i in 0..10_000 {
        let _ = writeln!(table, "{i}");
    }
    table.push_str("oops\n7\n");
    let dir = dir(&[("in.csv", &table)]);
    let err = run_in(dir.path(), &["map", "x + 1", "in.csv", "-o", "out.csv"]).fails(1);
    assert!(err.contains("row 10001") && err.contains("--types"), "{err}");
    assert_eq!(names(dir.path()), ["in.csv"]);
    let args = ["map", "x + 1", "in.csv", "-o", "out.csv", "--on-error", "skip"];
    let (_, err) = run_in(dir.path(), &args).ends(0);
    assert!(err.contains("1 of 10002 rows failed; first: row 10001:"), "{err}");
    let out = fs::read_to_string(dir.path().join("out.csv")).unwrap();
    assert_eq!((out.lines().count(), out.lines().last()), (10_002, Some("7,8")));
}

#[test]
fn types_option_overrides_the_inferred_column_type() {
    assert_eq!(map("x\n1\n2\n", "x / 2", &["-O", "plain", "--division", "int"]), "0\n1\n");
    assert_eq!(map("x\n1\n2\n", "x / 2", &["-O", "plain", "--types", "x=float"]), "0.5\n1\n");
    let dir = dir(&[("in.csv", "x\n1\n")]);
    let err = run_in(dir.path(), &["map", "x", "in.csv", "--types", "y=int"]).fails(2);
    assert!(err.contains("\"y\""), "{err}");
}

#[test]
fn tsv_ndjson_and_custom_delimiters_are_read() {
    let dir = dir(&[
        ("a.tsv", "x\ty\n1\t2\n"),
        ("b.txt", "x;y\n1;2\n"),
        ("c.ndjson", "{\"x\":1,\"y\":2}\n\n{\"y\":3,\"x\":null}\n"),
    ]);
    let map = |args: &[&str]| run_in(dir.path(), &[&["map", "x + y"], args, &["-O", "plain"]].concat()).ok();
    assert_eq!(map(&["a.tsv"]), "3\n");
    assert_eq!(map(&["b.txt", "--delimiter", ";"]), "3\n");
    assert_eq!(map(&["c.ndjson"]), "3\n\n");
}

#[test]
fn table_is_read_from_stdin() {
    assert_eq!(run_with(&["map", "x * x", "-"], "x\n3\n4\n").ok(), "x,result\n3,9\n4,16\n");
    assert_eq!(run_with(&["map", "x * x", "-", "-O", "plain"], "{\"x\":3}\n").ok(), "9\n");
    run_with(&["map", "x", "-"], "").fails(65);
}

#[test]
fn output_file_may_overwrite_the_input_file() {
    let dir = dir(&[("t.csv", "x\n1\n2\n")]);
    run_in(dir.path(), &["map", "x + 1", "t.csv", "-o", "t.csv"]).ok();
    assert_eq!(fs::read_to_string(dir.path().join("t.csv")).unwrap(), "x,result\n1,2\n2,3\n");
    assert_eq!(names(dir.path()), ["t.csv"]);
}

#[test]
fn each_kind_of_invalid_input_has_its_exit_code() {
    let dir = dir(&[("in.csv", "x,y\n1,2\n"), ("p.parquet", "PAR1"), ("d.json", "[]")]);
    let run = |args: &[&str]| run_in(dir.path(), args);
    assert!(run(&["map", "x", "missing.csv"]).fails(66).contains("missing.csv"));
    assert!(run(&["map", "x", "p.parquet"]).fails(65).contains("Parquet"));
    run(&["map", "x", "d.json"]).fails(65);
    assert!(run(&["map", "x + z", "in.csv"]).fails(65).contains('z'));
    run(&["map", "x +", "in.csv"]).fails(65);
    run(&["map", "x", "in.csv", "--where", "y >"]).fails(65);
    assert!(run(&["map", "x", "in.csv", "--as", "y"]).fails(2).contains("--as"));
    run(&["map", "x", "in.csv", "-o", "no/such/directory.csv"]).fails(2);
    assert_eq!(names(dir.path()), ["d.json", "in.csv", "p.parquet"]);
}

#[test]
fn verbose_flag_prints_the_column_types() {
    let dir = dir(&[("in.csv", "x,y z\n1,2.5\n")]);
    let (out, err) = run_in(dir.path(), &["map", "x", "in.csv", "-O", "plain", "--verbose"]).ends(0);
    assert_eq!(out, "1\n");
    assert!(err.starts_with("columns: x int, y_z float\n"), "{err}");
}

#[test]
fn row_order_is_the_same_for_any_slot_count() {
    let table = (0..200_000).fold(String::from("x\n"), |mut table, i| {
        let _ = writeln!(table, "{i}");
        table
    });
    let dir = dir(&[("in.csv", &table)]);
    for slots in ["1", "4"] {
        run_in(dir.path(), &["map", "x % 97", "in.csv", "-o", "out.csv", "--slots", slots]).ok();
        let out = fs::read_to_string(dir.path().join("out.csv")).unwrap();
        let mut lines = out.lines();
        assert_eq!(lines.next(), Some("x,result"));
        for i in 0..200_000 {
            assert_eq!(lines.next(), Some(format!("{i},{}", i % 97).as_str()), "{slots} slots");
        }
        assert_eq!(lines.next(), None);
    }
}

#[test]
fn dialect_options_read_messy_tables() {
    use std::io::Write as _;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    packed.write_all("preis;anzahl;ort\n1.234,5;2;Köln\n7,25;NA;Bonn\n".as_bytes()).expect("written");
    fs::write(dir.path().join("verkauf.csv.gz"), packed.finish().expect("packed")).expect("a file");
    let options = ["--decimal", ",", "--null", "NA", "--as", "summe", "-O", "csv"];
    let found = run_in(dir.path(), &[&["map", "preis * anzahl", "verkauf.csv.gz"], &options[..]].concat()).ok();
    assert_eq!(found, "preis;anzahl;ort;summe\n1.234,5;2;Köln;2469,0\n7,25;;Bonn;\n");

    let latin = run_with(&["map", "len(s)", "-", "--encoding", "latin1", "--names", "s", "-O", "plain"], *b"caf\xe9\n");
    assert_eq!(latin.ok(), "5\n", "bytes of UTF-8");
    let array = run_with(&["map", "a + 1", "-", "-O", "plain"], *b"[{\"a\": 1},\n {\"a\": 2}]");
    assert_eq!(array.ok(), "2\n3\n");
    let numbers = run_with(&["map", "c1 + c2", "-", "-O", "plain"], *b"1,2\n3,4\n");
    assert!(numbers.fails(65).contains("--no-header takes it as data"));
    let numbers = run_with(&["map", "c1 + c2", "-", "--no-header", "-O", "plain"], *b"1,2\n3,4\n");
    assert_eq!(numbers.ok(), "3\n7\n");
}

#[test]
fn cell_that_cannot_be_read_exactly_fails_its_row() {
    let ids = *b"id\n3266119658877827603\n11898508762506083287\n";
    let refused = run_with(&["map", "id", "-", "-O", "plain"], ids).fails(1);
    assert!(refused.contains("row 2") && refused.contains("--types id=string keeps it"), "{refused}");
    assert_eq!(run_with(&["map", "id", "-", "-O", "plain", "--types", "id=string"], ids).ok().lines().count(), 2);
    let bytes = run_with(&["map", "a", "-", "-O", "ndjson"], *b"a,s\n1,caf\xe9\n").fails(1);
    assert!(bytes.contains("not UTF-8; set the encoding with --encoding"), "{bytes}");
}
