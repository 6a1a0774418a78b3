//! `--lookup` end to end.

use crate::support::Cluster;
use crate::support::command::{Ran, quipu, run_in};
use std::fmt::Write as _;
use std::fs;

const FILES: [(&str, &str); 8] = [
    (
        "sales.csv",
        "currency,day,price\nEUR,2024-01-15,10.0\nGBP,2024-02-01,99.5\nEUR,2024-02-01,100.0\nISK,2023-01-01,-1.0\n\"\",,\n",
    ),
    ("rates.csv", "currency,rate\nEUR,2.0\nGBP,4.0\n"),
    ("dated.csv", "code,since,rate,by\nEUR,2024-02-01,3.0,b\nEUR,2024-01-01,2.0,a\nGBP,2024-02-02,4.0,c\n"),
    ("bands.csv", "from,to,name\n100,,high\n0,10,low\n20,100,middle\n"),
    ("open.csv", "from,to,name\n50,,high\n"),
    ("twice.csv", "currency,rate\nEUR,2.0\nGBP,4.0\nEUR,2.5\n"),
    ("overlap.csv", "from,to,name\n0,21,low\n20,100,middle\n"),
    ("pairs.csv", "a,b,v\nx,yz,1\nxy,z,2\n"),
];

fn dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    FILES.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
    dir
}

fn map(options: &str) -> Ran {
    run_in(dir().path(), &format!("map sales.csv -O ndjson --select v {options}").split(' ').collect::<Vec<_>>())
}

fn values(out: &str) -> String {
    out.lines().map(|line| &line[5..line.len() - 1]).collect::<Vec<_>>().join(" ").replace('"', "")
}

#[test]
fn lookups_support_equality_as_of_and_range_joins() {
    for (options, expected) in [
        ("--set v=price*rate --lookup rate=rates.csv:currency", "20.0 398.0 200.0 null null"),
        ("--set v=coalesce(currency.rate,1.0) --lookup currency=rates.csv:currency", "2.0 4.0 2.0 1.0 1.0"),
        ("--set v=fx.by --lookup fx=dated.csv:code=currency,since<=day", "a null b null null"),
        ("--set v=fx.by --lookup fx=dated.csv:code=currency,since=day", "null null b null null"),
        (
            "--set v=f.by --lookup f=dated.csv:since<=day --types day=date --lookup-types f.since=date",
            "a b b null null",
        ),
        ("--set v=band --lookup band=bands.csv:from..to=price", "null middle high null null"),
        ("--set v=band --lookup band=open.csv:from..to=price", "null high high null null"),
        ("--set v=band.name --lookup band=bands.csv:from=price", "null null high null null"),
        ("--set v=a --lookup a=bands.csv:from..to=price*z --lookup z=rates.csv:currency", "middle high high null null"),
        ("--set v=price --where rate>3.0 --lookup rate=rates.csv:currency", "99.5"),
        ("--set v=p --where price>99.9 --lookup p=pairs.csv:a=\"xy\",b=\"z\"", "2"),
        ("--set v=rate --where price>0.0 --lookup rate=rates.csv:currency --on-missing error", "2.0 4.0 2.0"),
    ] {
        assert_eq!(values(&map(options).ok()), expected, "{options}");
    }
}

#[test]
fn lookup_errors_name_their_cause() {
    for (lookup, code, part) in [
        ("twice.csv:currency", 65, "lookup r: rows 1 and 3 have the same key (\"EUR\")"),
        ("overlap.csv:from..to=price", 65, "rows 1 and 2 overlap (20)"),
        ("rates.csv:currency --on-missing error", 1, "sales.csv:5: lookup r: its table has no row for \"ISK\""),
        ("rates.csv:code", 2, "no column code, only currency, rate"),
        ("rates.csv:currency=price", 2, "its column currency is string, but price is float"),
        ("bands.csv:from..to=v", 2, "in a cycle"),
        ("rates.csv:currency --lookup-types r.rate=int", 65, "--lookup-types r.rate=float"),
        ("rates.csv:currency --lookup-types r.none=int", 2, "--lookup-types: the table has no column"),
        ("rates.csv", 2, "NAME=FILE:KEY"),
        ("none.csv:currency", 66, "none.csv"),
    ] {
        let error = map(&format!("--set v=r --lookup r={lookup}")).fails(code);
        assert!(error.contains(part), "{lookup}: {error}");
    }
    let rejects = "--set v=r --lookup r=rates.csv:currency --on-missing error --on-error skip --rejects -";
    assert!(map(rejects).ends(0).0.contains("sales.csv,5,4,missing_key"));
    let (out, warning) = map("--set v=r --lookup r=rates.csv:currency --on-missing error --on-error skip").ends(0);
    assert!(values(&out) == "2.0 4.0 2.0" && warning.contains("2 of 5 rows failed"), "{out} {warning}");
}

#[test]
fn empty_columns_take_type_from_formula() {
    let dir = dir();
    fs::write(dir.path().join("none.csv"), "currency,since,rate\n").unwrap();
    fs::write(dir.path().join("blank.csv"), "currency,rate\nEUR,\n").unwrap();
    for (formula, lookup) in [
        ("v=price*r.rate", "r=none.csv:currency"),
        ("v=price*r.rate", "r=none.csv:currency,since<=day"),
        ("v=price*r.rate", "r=none.csv:since=price"),
        ("v=price*r", "r=blank.csv:currency"),
    ] {
        let args = ["map", "sales.csv", "-O", "ndjson", "--select", "v", "-q", "--set", formula, "--lookup", lookup];
        assert_eq!(values(&run_in(dir.path(), &args).ok()), "null null null null null", "{lookup}");
    }
    let sweep = ["sweep", "r.rate * 2", "--over", "k=1:3", "--lookup", "r=none.csv:currency=k", "--strict"];
    assert!(run_in(dir.path(), &sweep).fails(65).contains("has no rows"));
}

#[test]
fn unaligned_row_groups_keep_row_order() {
    let dir = dir();
    let run = |line: &str| run_in(dir.path(), &line.split(' ').collect::<Vec<_>>()).ok();
    run("sweep --over id=0:400000 --set s=str::from(id%11) --set b=id%3==0 -o all.parquet");
    for file in ["odd.parquet", "odd.arrow"] {
        // The condition leaves row groups and record batches that are not whole blocks.
        run(&format!("map all.parquet --where id%7>0 -o {file}"));
        let same = "t.s==str::from(id%11)&&t.b==(id%3==0)";
        let line = format!("sweep {same} --over id=1:400000:70 --lookup t={file}:id --reduce all,count -O plain");
        assert_eq!(run(&line), "true\n5715\n");
    }
}

#[test]
fn long_parquet_table_keeps_its_rows_in_order() {
    let dir = dir();
    let make = ["sweep", "id * 3", "--over", "id=0:2300000:1", "--as", "v", "-o", "long.parquet"];
    run_in(dir.path(), &make).ok();
    let line = "sweep t-3*id==0 --over id=0:2300000:997 --lookup t=long.parquet:id --reduce all,count -O plain";
    assert_eq!(run_in(dir.path(), &line.split(' ').collect::<Vec<_>>()).ok(), "true\n2307\n");
}

#[test]
fn lookup_size_limit_is_enforced() {
    let dir = dir();
    for limit in [10, 100] {
        fs::write(dir.path().join("small.toml"), format!("limits.formula.lookup_bytes_max = {limit}")).unwrap();
        let args = ["map", "r", "sales.csv", "--lookup", "r=rates.csv:currency", "--config", "small.toml"];
        let error = run_in(dir.path(), &args).fails(65);
        assert!(error.contains("limits.formula.lookup_bytes_max"), "{error}");
    }
}

#[test]
fn workers_fetch_multi_chunk_lookups() {
    let cluster = Cluster::start(2);
    let dir = cluster.dir.path();
    let mut table = String::from("id,next\n");
    (0..60_000).for_each(|id| writeln!(table, "{id},{}", id * 7 % 60_000).unwrap());
    fs::write(dir.join("a.csv"), table).unwrap();
    run_in(dir, &["map", "a.csv", "--set", "square=id * id", "--select", "id,square", "-o", "b.parquet"]).ok();
    let line = "sweep b --over id=0:70000:1 --lookup a=a.csv:id --lookup b=b.parquet:id=a --reduce sum,count -O plain";
    let args: Vec<&str> = line.split(' ').collect();
    let expected = format!("{}\n60000\n", (0..60_000_i64).map(|id| id * id).sum::<i64>());
    for mut command in [cluster.client(&args), quipu(&args)] {
        let output = command.current_dir(dir).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
    }
}
