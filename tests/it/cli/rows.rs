//! `quipu sweep` and `quipu sample` end to end, on the embedded cluster.

use crate::support::command::{PROFILE_HINT, finish, interrupt, names, quipu, run, run_in, until, wait};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

fn json_of(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn last_axis_varies_fastest() {
    let args = ["sweep", "a * 10 + b", "--over", "a=1,2", "--over", "b=0:3:1"];
    assert_eq!(run(&args).ok(), "a,b,result\n1,0,10\n1,1,11\n1,2,12\n2,0,20\n2,1,21\n2,2,22\n");
}

#[test]
fn rows_render_in_every_format() {
    let sweep = |format| run(&["sweep", "x * x", "--over", "x=0.0:1.0/3", "--as", "y", "-O", format]).ok();
    assert_eq!(sweep("ndjson").lines().count(), 3);
    assert_eq!(json_of(&sweep("json")), json!([{"x":0.0,"y":0.0},{"x":0.5,"y":0.25},{"x":1.0,"y":1.0}]));
    assert_eq!(sweep("plain"), "0\n0.25\n1\n");
    let table = sweep("table");
    assert_eq!(table.lines().next().map(|l| l.split_whitespace().collect::<Vec<_>>()), Some(vec!["x", "y"]));
    assert_eq!(table.lines().count(), 4, "{table}");
}

#[test]
fn reductions_are_printed_as_versioned_json_to_a_pipe() {
    let out = run(&["sweep", "x * x", "--over", "x=0:10:1", "--reduce", "sum,count", "--reduce", "argmax"]).ok();
    assert_eq!(
        json_of(&out),
        json!({"version":1,"rows":10,"failed":0,
               "result":{"sum":285,"count":10,"argmax":{"value":81,"row":9,"inputs":{"x":9}}}})
    );
    let plain = run(&["sweep", "x * x", "--over", "x=0:10:1", "--reduce", "sum,mean", "-O", "plain"]).ok();
    assert_eq!(plain, "285\n28.5\n");
    let csv = run(&["sweep", "x * x", "--over", "x=0:10:1", "--reduce", "sum,mean", "-O", "csv"]).ok();
    assert_eq!(csv, "reduction,value\nsum,285\nmean,28.5\n");
}

#[test]
fn exact_reductions_are_rounded_once() {
    let args = ["sweep", "x", "--over", "x=1e16,0.1,0.2,-1e16", "-O", "csv", "--reduce"];
    let exact = |reductions| run(&[&args[..], &[reductions, "--exact"]].concat());
    // The exact sum is 0.1 + 0.2, rounded once.
    assert_eq!(exact("sum,count").ok(), "reduction,value\nsum,0.30000000000000004\ncount,4\n");
    assert_ne!(run(&[&args[..], &["sum"]].concat()).ok(), "reduction,value\nsum,0.30000000000000004\n");
    assert_eq!(exact("quantile(0.5,lower)").ok(), "reduction,value\n\"quantile(0.5,lower)\",0.1\n");
    let err = run(&["sweep", "x", "--over", "x=1,2", "--exact"]).fails(2);
    assert!(err.contains("--reduce"), "{err}");
    let sample =
        ["sample", "1.0 / u", "-n", "300000", "--draw", "u=uniform(0,1)", "--reduce", "sum,mean,variance,stddev"];
    let sample = |slots| run(&[&sample[..], &["--exact", "--slots", slots]].concat()).ok();
    assert_eq!(sample("1"), sample("4"));
}

#[test]
fn failed_job_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["sweep", "10 / (x - 3)", "--over", "x=0:6:1"];
    let ran = run_in(dir.path(), &[&args[..], &["-o", "out.csv"]].concat());
    let err = ran.fails(1);
    assert!(err.contains("row 4: 10 / 0"), "{err}");
    assert_eq!(names(dir.path()), Vec::<String>::new());
}

#[test]
fn on_error_option_turns_failed_rows_into_nulls_or_skips_them() {
    let args = ["sweep", "10 / (x - 3)", "--over", "x=2:5:1", "--on-error"];
    let (out, err) = run(&[&args[..], &["null"]].concat()).ends(0);
    assert_eq!(out, "x,result\n2,-10\n3,\n4,10\n");
    assert!(err.contains("1 of 3 rows failed; first: row 2:") && err.contains("division_by_zero"), "{err}");
    let (out, _) = run(&[&args[..], &["skip"]].concat()).ends(0);
    assert_eq!(out, "x,result\n2,-10\n4,10\n");
}

#[test]
fn output_file_is_replaced_atomically() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out.csv");
    std::fs::write(&path, "old").unwrap();
    let failing = ["sweep", "10 / x", "--over", "x=0:3:1", "-o", "out.csv"];
    run_in(dir.path(), &failing).fails(1);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "old");
    run_in(dir.path(), &["sweep", "x", "--over", "x=0:2:1", "-o", "out.csv"]).ok();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "x,result\n0,0\n1,1\n");
    assert_eq!(names(dir.path()), ["out.csv"]);
}

#[test]
fn invalid_formulas_exit_with_65() {
    let err = run(&["sweep", "x +", "--over", "x=0:2:1"]).fails(65);
    assert!(err.contains(" | x +\n"), "{err}");
    run(&["sweep", "x + y", "--over", "x=0:2:1"]).fails(65);
    run(&["sample", "u + w", "-n", "5", "--draw", "u=uniform(0,1)"]).fails(65);
}

#[test]
fn samples_depend_only_on_seed() {
    let run = |args: &[&str]| {
        let base = ["sample", "a + b", "-n", "10000", "--on-error", "fail"];
        run(&[&base[..], args].concat()).ok()
    };
    let (a, b) = ("a=uniform(0,1)", "b=normal(0,2)");
    let one = run(&["--draw", a, "--draw", b, "--seed", "7", "--slots", "1", "-O", "plain"]);
    assert_eq!(one.lines().count(), 10_000);
    assert_eq!(one, run(&["--draw", b, "--draw", a, "--seed", "7", "--slots", "3", "-O", "plain"]));
    assert_ne!(one, run(&["--draw", a, "--draw", b, "--seed", "8", "-O", "plain"]));
    let reduce = ["--draw", a, "--draw", b, "--seed", "7", "--reduce", "sum,mean,variance,quantile(0.5)"];
    let few = run(&[&reduce[..], &["--slots", "1"]].concat());
    assert_eq!(few, run(&[&reduce[..], &["--slots", "4"]].concat()));
    for method in ["latin", "sobol"] {
        let args = ["--draw", "a=truncated(gamma(2,3),4,)", "--draw", b, "--correlate", "a,b=0.7", "--method", method];
        // `-q` hides the warning about correlations in a Latin hypercube.
        let one = run(&[&args[..], &["--slots", "1", "-O", "plain", "-q"]].concat());
        assert_eq!(one, run(&[&args[..], &["--slots", "3", "-O", "plain", "-q"]].concat()));
        assert_eq!(one.lines().count(), 10_000);
    }
}

#[test]
fn random_variable_may_depend_on_another_random_variable() {
    let sample = |formula: &str, draws: &[&str], more: &[&str]| {
        let draws = draws.iter().flat_map(|draw| ["--draw", draw]).collect::<Vec<_>>();
        run(&[&["sample", formula, "-n", "9000", "--seed", "5"], &draws[..], more].concat())
    };
    let (m, x) = ("m=normal(5,1)", "x=normal(m, 0.5 * m)");
    let rows = sample("x", &[m, x], &["--slots", "1"]).ok();
    // The column `x` holds the final draw, so it equals the result.
    assert!(
        rows.lines()
            .all(|line| line.split(',').nth(1).map(|x| x.replace('x', "result")).as_deref() == line.split(',').nth(2))
    );
    let plain = ["-O", "plain", "--slots", "3"];
    let by_hand = sample("m + 0.5 * m * x", &[m, "x=normal(0,1)"], &plain).ok();
    assert_eq!(sample("x", &[x, m], &plain).ok(), by_hand);
    let reduce = |formula: &str, draws: &[&str]| {
        let out = sample(formula, draws, &["--reduce", "mean"]).ok();
        let document: serde_json::Value = serde_json::from_str(&out).unwrap();
        document["result"]["mean"].as_f64().unwrap()
    };
    // Each distribution's expected mean follows from the mean of its parameter.
    let p = "p=uniform(0.25,0.75)";
    for (draw, mean) in [
        ("x=bernoulli(p)", 0.5),
        ("x=uniform(p, p + 1)", 1.0),
        ("x=exponential(2 * p / p)", 0.5),
        ("x=triangular(p, p + 0.5, p + 2)", 0.5 + 2.5 / 3.0),
        ("x=integer(if(p < 0.5, 1, 2), 6)", 3.75),
        ("x=geometric(0.5 * p / p)", 2.0),
        ("x=weibull(p / p, 2)", 2.0),
        ("x=lognormal(p - p, 0.1)", 1.005),
    ] {
        let found = reduce("float(x)", &[draw, p]);
        assert!((found - mean).abs() < 0.1, "{draw}: {found}");
    }
    assert!(sample("a", &["a=normal(b,1)", "b=normal(a,1)"], &[]).fails(2).contains("depend on it"));
    assert!(sample("a", &["a=normal(c,1)"], &[]).fails(65).contains('c'));
    let nulls = ["--on-error", "null", "-O", "plain"];
    let (failed, _) = sample("k", &["n=integer(0,1)", "k=uniform(0, 1 / n)"], &nulls).ends(0);
    assert!(failed.lines().any(str::is_empty) && failed.lines().any(|line| !line.is_empty()));
}

#[test]
fn missed_deadline_exits_with_124() {
    let args = ["sweep", "math::exp(x * y)", "--over", "x=0:1000000:1", "--over", "y=0:1000000:1", "--reduce", "sum"];
    let err = run(&[&args[..], &["--deadline", "300ms"]].concat()).fails(124);
    assert!(err.contains("deadline"), "{err}");
}

/// A sweep that no test waits to finish.
const ENDLESS: [&str; 6] = ["sweep", "x + y", "--over", "x=0:1000000:1", "--over", "y=0:1000000:1"];

#[test]
fn dev_build_prints_release_hint_once() {
    let output = quipu(&ENDLESS).args(["--reduce", "sum", "--deadline", "5s", "--slots", "1"]).output().unwrap();
    let err = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(124), "{err}");
    assert_eq!(err.matches(PROFILE_HINT).count(), usize::from(cfg!(debug_assertions)), "{err}");
}

#[test]
fn closed_stdout_exits_quietly() {
    let mut child = quipu(&ENDLESS).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    out.read_line(&mut line).unwrap();
    assert_eq!(line, "x,y,result\n");
    drop(out);
    let mut err = String::new();
    child.stderr.take().unwrap().read_to_string(&mut err).unwrap();
    assert_eq!((wait(&mut child).code(), err.as_str()), (Some(141), ""));
}

#[test]
fn interrupt_leaves_no_partial_file() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("out.csv"), "old").unwrap();
    let child = quipu(&ENDLESS).args(["-o", "out.csv"]).current_dir(dir.path()).spawn().unwrap();
    until("the output is begun", || names(dir.path()).len() > 1);
    interrupt(&child);
    let (_, err) = finish(child, Vec::new()).ends(130);
    assert!(err.contains("interrupted"), "{err}");
    assert_eq!(names(dir.path()), ["out.csv"]);
    assert_eq!(std::fs::read_to_string(dir.path().join("out.csv")).unwrap(), "old");
}

#[test]
fn second_interrupt_ends_blocked_command() {
    // The test stops reading stdout, so the command blocks in a write.
    let mut child = quipu(&ENDLESS).stderr(Stdio::null()).spawn().unwrap();
    let mut first = [0; 1];
    let mut out = child.stdout.take().unwrap();
    out.read_exact(&mut first).unwrap();
    let ended = std::cell::Cell::new(None);
    until("interrupts end it", || {
        interrupt(&child);
        ended.set(child.try_wait().unwrap());
        ended.get().is_some()
    });
    assert_eq!(ended.get().and_then(|status| status.code()), Some(130));
}
