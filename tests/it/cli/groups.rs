//! Reductions of named columns and by group, end to end.

use crate::support::command::{Ran, run_in};
use std::fs;

const SALES: &str = "region,month,price,qty,paid\nnorth,1,1.5,4,true\nsouth,1,3.0,2,false\nnorth,2,7.0,1,true\n,2,1.0,1,true\nnorth,1,2.0,,false\n";

fn map(options: &[&str]) -> Ran {
    map_of(&["sales.csv"], options)
}

/// Runs `map` with the positional arguments `positions`: an optional formula, then the table.
fn map_of(positions: &[&str], options: &[&str]) -> Ran {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("sales.csv"), SALES).unwrap();
    run_in(dir.path(), &[&["map"], positions, options].concat())
}

#[test]
fn reductions_take_formula_arguments() {
    let out = map(&[
        "--set",
        "revenue=price * float(qty)",
        "--reduce",
        "sum(revenue),share=mean(paid),count,max(price * 2.0)",
    ]);
    let expected = r#"{"version":1,"rows":5,"failed":0,"result":{"sum(revenue)":20.0,"share":0.6,"count":4,"max(price * 2.0)":14.0}}"#;
    assert_eq!(out.ok().trim_end(), expected);
    let whole = map_of(&["price * 2.0", "sales.csv"], &["--reduce", "sum,mean", "-O", "plain"]).ok();
    assert_eq!(whole, map(&["--reduce", "sum(price * 2.0),mean(price * 2.0)", "-O", "plain"]).ok());
}

#[test]
fn groups_are_sorted_by_key() {
    let sums = ["--reduce", "n=count,sum(price * float(qty)),mean(paid)"];
    assert_eq!(
        map(&[&sums[..], &["--by", "region,month"]].concat()).ok(),
        "region,month,n,sum(price * float(qty)),mean(paid)\nnorth,1,2,6.0,0.5\nnorth,2,1,7.0,1.0\nsouth,1,1,6.0,0.0\n,2,1,1.0,1.0\n"
    );
    assert_eq!(
        map_of(
            &["price", "sales.csv"],
            &["--reduce", "sum", "--by", "month % 2 == 0", "--where", "paid", "-O", "ndjson"]
        )
        .ok(),
        "{\"month % 2 == 0\":false,\"sum\":1.5}\n{\"month % 2 == 0\":true,\"sum\":8.0}\n"
    );
    for (options, part) in [
        (&["--reduce", "sum(region)", "--by", "month"][..], "sum: the argument of sum(region) has type string"),
        (&["--reduce", "argmax(price)", "--by", "month"], "it is not available by group"),
        (&["--set", "a=price", "--set", "b=price", "--reduce", "sum"], "sum of what?"),
    ] {
        let error = map(options).fails(2);
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn grouped_results_are_reproducible() {
    let dir = tempfile::tempdir().unwrap();
    let run_here = |args: &[&str]| run_in(dir.path(), args);
    let sweep = ["sweep", "x / 3.0", "--over", "i=0:40:1", "--over", "x=0.0:1.0/5001", "--reduce", "sum,stddev,max"];
    let by = [&sweep[..], &["--by", "i % 7,x > 0.5"]].concat();
    let one = run_here(&[&by[..], &["--slots", "1"]].concat()).ok();
    assert_eq!(one.lines().count(), 15);
    assert_eq!(one, run_here(&[&by[..], &["--slots", "3"]].concat()).ok());
    run_here(&[&by[..], &["-o", "groups.parquet"]].concat()).ok();
    let first =
        run_here(&["map", "groups.parquet", "--set", "odd=is_null(sum)", "--select", "sum,odd", "-O", "csv"]).ok();
    let sum = one.lines().nth(1).unwrap().split(',').nth(2).unwrap().to_owned();
    assert_eq!(first.lines().nth(1), Some(format!("{sum},false").as_str()));
    fs::write(dir.path().join("few.toml"), "limits.formula.groups_max = 1000").unwrap();
    let many =
        run_here(&["sweep", "x", "--over", "x=0:1001:1", "--reduce", "count", "--by", "x", "--config", "few.toml"])
            .fails(65);
    assert!(many.contains("limits.formula.groups_max"), "{many}");
}

#[test]
fn decimals_can_be_aggregated_and_used_as_group_keys() {
    let sums = ["--types", "price=decimal", "--reduce", "s=sum(price),m=max(price),f=first(region)", "--by"];
    assert_eq!(map(&[&sums[..], &["month"]].concat()).ok(), "month,s,m,f\n1,6.5,3.0,north\n2,8.0,7.0,north\n");
    let keys = map(&["--types", "price=decimal", "--reduce", "count", "--by", "price - 2"]).ok();
    assert_eq!(keys, "price - 2,count\n-1,1\n-0.5,1\n0,1\n1,1\n5,1\n");
}

#[test]
fn top_reduction_returns_rows_with_the_selected_columns() {
    let out = map(&["--reduce", "top(1,price)", "--select", "region", "-O", "table"]).ok();
    assert!(
        out.lines().any(|line| line.starts_with("top(1,price).1.inputs.region") && line.ends_with("north")),
        "{out}"
    );
}

/// `scripts/reductions --record` wrote the table and DuckDB's results for it.
#[test]
fn reductions_match_duckdb() {
    use serde_json::Value;
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/cli/groups");
    let cases = fs::read_to_string(dir.join("duckdb.ndjson")).unwrap();
    assert!(cases.lines().count() >= 20);
    for line in cases.lines() {
        let (options, expected): (Vec<String>, Vec<Vec<Value>>) = serde_json::from_str(line).unwrap();
        let args: Vec<&str> =
            ["map", "table.parquet", "-O", "ndjson"].into_iter().chain(options.iter().map(String::as_str)).collect();
        let out = run_in(&dir, &args).ok();
        assert_eq!(out.lines().count(), expected.len(), "{options:?}");
        for (line, expected) in out.lines().zip(expected) {
            let row: Value = serde_json::from_str(line).unwrap();
            let row = row.get("result").unwrap_or(&row).as_object().unwrap();
            assert_eq!(row.len(), expected.len());
            for ((name, found), expected) in row.iter().zip(expected) {
                let agrees = match (found.as_f64(), &expected) {
                    (Some(x), Value::Number(y)) if y.is_f64() => {
                        (x - y.as_f64().unwrap()).abs() <= 1e-9 * x.abs() + 1e-12
                    }
                    (_, Value::Array(rows)) => {
                        let ranked: Value = found.as_str().map_or(found.clone(), |text| text.parse().unwrap());
                        ranked.as_array().unwrap().iter().map(|ranked| &ranked["row"]).eq(rows)
                    }
                    _ => *found == expected,
                };
                assert!(agrees, "{name} is {found} and not {expected} in {line} of {options:?}");
            }
        }
    }
}

#[test]
fn ints_among_floats_are_reduced_as_floats() {
    let files = super::datasets::Files::new(&[("t.csv", "k,f\na,1.5\na,\nb,\n")]);
    for tier in ["evalexpr", "interpreter"] {
        let line = format!("QUIPU_WORKER__TIER={tier} map t.csv --by k --reduce 's=sum(coalesce(f, 1))' -O csv");
        assert_eq!(files.run(&line).ok(), "k,s\na,2.5\nb,1.0\n", "{tier}");
    }
}
