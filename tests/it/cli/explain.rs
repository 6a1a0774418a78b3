//! `quipu explain` and `quipu functions` end to end.

use crate::support::command::{finish, quipu, run, run_with};
use serde_json::Value;

fn explained(args: &[&str]) -> Value {
    let out = run(&[&["explain", "-O", "json"], args].concat()).ok();
    serde_json::from_str(&out).unwrap_or_else(|error| panic!("{out}: {error}"))
}

#[test]
fn explain_shows_plan_of_typed_formula() {
    let shown = explained(&["a * x + b", "--types", "a=int,x=float", "-v", "b=2.5"]);
    assert_eq!(shown["type"], "float");
    assert_ne!(shown["tier"], "evalexpr");
    assert_eq!(shown["because"], Value::Null);
    assert!(shown["cost_ns_per_row"].as_f64().is_some_and(|cost| cost > 0.0 && cost < 10.0), "{shown}");
    let ir = shown["typed_form"].to_string();
    assert!(ir.contains("IntToFloat") && ir.contains("MulFloat") && ir.contains("2.5: float"), "{ir}");
}

#[test]
fn explain_says_why_a_formula_falls_back_to_evalexpr() {
    assert_eq!(explained(&["x * len(name)", "--types", "name=string"])["tier"], "interpreter");
    let shown = explained(&["x * len((x, 2))"]);
    assert_eq!(shown["tier"], "evalexpr");
    assert_eq!(shown["because"], "len is not computed by the engine at character 5");
    assert_eq!(shown["type"], "float");
    assert_eq!(explained(&["if(x > 0, x, name)", "--types", "name=string"])["type"], Value::Null);
    let plain = run(&["explain", "x * len((x, 2))"]).ok();
    assert!(plain.contains("because  len is not computed by the engine at character 5"), "{plain}");
}

#[test]
fn tier_can_be_forced_by_configuration() {
    let mut command = quipu(&["explain", "x + 1", "-O", "json"]);
    command.env("QUIPU_WORKER__TIER", "interpreter");
    let out = finish(command.spawn().expect("start quipu"), Vec::new()).ok();
    assert!(out.contains("\"tier\":\"interpreter\""), "{out}");
}

#[test]
fn explain_rejects_invalid_input() {
    run(&["explain", "x +"]).fails(65);
    run(&["explain", "nothing(x)"]).fails(65);
    run(&["explain", "x", "--types", "x=money"]).fails(2);
    run(&["explain", "x", "--types", "x=int,x=int"]).fails(2);
}

#[test]
fn functions_are_found_by_common_names() {
    assert!(run(&["functions"]).ok().lines().any(|line| line.starts_with("math::sqrt ")));
    let shown = run(&["functions", "sqrt"]).ok();
    assert!(shown.starts_with("math::sqrt(x: number) -> float\n") && shown.contains("sqrt(9) is 3.0"), "{shown}");
    let document: Value = serde_json::from_str(&run(&["functions", "round", "-O", "json"]).ok()).expect("a document");
    assert_eq!(document["errors"][0], "argument_out_of_range");
    let refused = run(&["functions", "AVERAGE"]).fails(66);
    assert!(refused.contains("did you mean mean?"), "{refused}");
}

#[test]
fn fmt_normalises_formulas() {
    assert_eq!(run(&["fmt", "-a+b*  2"]).ok(), "-a + b * 2\n");
    assert_eq!(run_with(&["fmt"], *b"min( 1,2 )\n").ok(), "min(1, 2)\n");
    run(&["fmt", "--check", "a + b"]).ok();
    run(&["fmt", "--check", "a+b"]).fails(1);
    run(&["fmt", "a +"]).fails(65);
}
