//! Tests that a job with several formulas gives identical output on every tier and with any sharding.

use super::super::{CompileError, JobProgram, ProgramInput, RunControl};
use cpu_time::ThreadTime;
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::RowError;
use quipu_spec::error::Code;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobSpec, OnError};
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

const TIERS: [TierChoice; 4] = [TierChoice::Auto, TierChoice::Evalexpr, TierChoice::Interpreter, TierChoice::Jit];

/// Returns a sweep over the int `i` and the float `x`.
fn sweep(set: &[(&str, &str)], rest: &str) -> JobSpec {
    let set: serde_json::Map<_, _> = set.iter().map(|(name, text)| ((*name).to_owned(), (*text).into())).collect();
    let axes = r#"[{"name":"i","values":{"int_range":{"start":-40,"stop":60,"step":1}}},
        {"name":"x","values":{"linspace":{"start":{"float":-2},"stop":{"float":3},"count":130}}}]"#;
    let set = serde_json::Value::Object(set);
    serde_json::from_str(&format!(r#"{{"kind":{{"sweep":{{"axes":{axes}}}}},"set":{set}{rest}}}"#)).unwrap()
}

fn compile(spec: &JobSpec, tier: TierChoice) -> Result<JobProgram, CompileError> {
    JobProgram::compile(spec, &FormulaLimits::default(), tier)
}

fn message(spec: &JobSpec) -> (Code, String) {
    match compile(spec, TierChoice::Auto).unwrap_err() {
        CompileError::Formula { error, .. } => (error.code, error.message),
        CompileError::Spec { code, message } => (code, message),
    }
}

/// Runs `program` in shards of `blocks` blocks. Returns the output, the number of failed rows and their first errors.
fn run(program: &JobProgram, input: &ProgramInput, rows: u64, blocks: u64) -> (String, u64, Vec<RowError>) {
    let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 1 << 30));
    let (mut text, mut failed, mut errors) = (String::new(), 0, Vec::new());
    for start in (0..rows).step_by((blocks * BLOCK_ROWS) as usize) {
        let range = start..rows.min(start + blocks * BLOCK_ROWS);
        let output = program.run(range, input, &Arc::new(RunControl::default()), &memory).unwrap();
        text.push_str(std::str::from_utf8(&output.bytes).unwrap());
        failed += output.failed;
        errors.extend(output.errors);
    }
    errors.truncate(quipu_spec::block::ERRORS_KEPT_MAX);
    (text, failed, errors)
}

const FORMULAS: [(&str, &str); 9] = [
    ("square", "x * x"),
    ("wave", "math::sin(square) + shift"),
    ("shift", "if(i > 3, square, 0.5)"),
    ("whole", "i * 7 - 3"),
    ("share", "whole / (i % 5)"),
    ("name", "if(even, \"even\", \"odd\")"),
    ("even", "i % 2 == 0"),
    ("long", "len(name) + whole"),
    ("least", "min(wave, square, shift)"),
];

#[test]
fn output_is_independent_of_tier_or_sharding() {
    for on_error in [OnError::Null, OnError::Skip] {
        // The formula `share` divides by 0 in some rows.
        let spec = JobSpec { on_error, ..sweep(&FORMULAS, "") };
        let expected = run(&compile(&spec, TierChoice::Evalexpr).unwrap(), &ProgramInput::Generated, 13_000, 4);
        assert_eq!((expected.1, expected.2[0].row), (20 * 130, 0));
        assert!(expected.2[0].message.starts_with("share: "), "{:?}", expected.2[0]);
        for tier in TIERS {
            let program = compile(&spec, tier).unwrap();
            for blocks in [1, 3] {
                let found = run(&program, &ProgramInput::Generated, 13_000, blocks);
                assert!(found == expected, "{tier:?} {on_error:?} {blocks}");
            }
        }
    }
}

#[test]
fn named_formula_equals_its_inlined_text() {
    let spec = sweep(&FORMULAS[..4], r#","select":["wave","whole"],"format":"plain""#);
    let found = run(&compile(&spec, TierChoice::Auto).unwrap(), &ProgramInput::Generated, 13_000, 4).0;
    let one = |formula: &str| {
        let mut spec = sweep(&[], r#","format":"plain""#);
        if let quipu_spec::job::JobKind::Sweep { formula: text, .. } = &mut spec.kind {
            *text = formula.into();
        }
        run(&compile(&spec, TierChoice::Auto).unwrap(), &ProgramInput::Generated, 13_000, 4).0
    };
    let wave = one("s = x * x; math::sin(s) + if(i > 3, s, 0.5)");
    let whole = one("i * 7 - 3");
    let mut expected = String::new();
    wave.lines().zip(whole.lines()).for_each(|(wave, whole)| writeln!(expected, "{wave}\t{whole}").unwrap());
    assert!(found == expected);
}

#[test]
fn nulls_propagate_through_named_formulas() {
    let mut table = String::new();
    for row in 0..6_000 {
        let price = if row % 7 == 0 { String::new() } else { format!("{row}.5") };
        let qty = if row % 11 == 0 { String::new() } else { (row % 5).to_string() };
        writeln!(table, "{price},{qty},t{row}").unwrap();
    }
    let spec: JobSpec = serde_json::from_str(
        r#"{"kind":{"map":{"condition":"half > 10.0","schema":{"format":"csv","delimiter":44,"columns":[
            {"name":"Price","variable":"price","ty":"float"},{"name":"qty","variable":"qty","ty":"int"},
            {"name":"note","variable":"note","ty":"string"}]},"input":{"uploaded":{"digest":"d"}}}},
          "set":{"total":"price * float(qty)","known":"coalesce(total, -1.0)","none":"is_null(total)","half":"price / 2.0"},
          "select":["Price","total","known","none"]}"#,
    )
    .unwrap();
    let input = ProgramInput::Records(table.into_bytes().into());
    let memory = RunMemory::new(ByteBudget::new("worker.memory_bytes_max", 1 << 30));
    let output = |tier| {
        let program = compile(&spec, tier).unwrap();
        let names: Vec<&str> = program.columns().iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!((names, program.header()), (vec!["price", "qty"], &b"Price,total,known,none\n"[..]));
        program.run(0..6_000, &input, &Arc::new(RunControl::default()), &memory).unwrap().bytes
    };
    let expected = output(TierChoice::Evalexpr);
    let text = std::str::from_utf8(&expected).unwrap();
    assert_eq!(text.lines().next(), Some("20.5,0.0,0.0,false"));
    // Row 33 has no quantity.
    assert!(text.lines().any(|line| line == "33.5,,-1.0,true"), "{}", &text[..300]);
    for tier in TIERS {
        assert!(output(tier) == expected, "{tier:?}");
    }
}

#[test]
fn plan_omits_duplicate_or_unused_work() {
    let set = [("a", "math::exp(x) + 1.0"), ("b", "math::exp(x) * 2.0"), ("c", "a + b"), ("d", "1 / (i - i)")];
    let spec = sweep(&set, r#","let":{"e":"i","f":"e"},"select":["c","b"]"#);
    let program = compile(&spec, TierChoice::Auto).unwrap();
    let (facts, _) = program.facts().unwrap();
    let lines = facts.instructions.unwrap();
    assert_eq!(lines.iter().filter(|line| line.contains("Exp")).count(), 1, "{lines:?}");
    assert_eq!(lines[0], "b, c of (x)", "{lines:?}");
    assert_eq!(run(&program, &ProgramInput::Generated, 13_000, 4).1, 0, "d would fail");
    assert_eq!(program.notes()[0], "no formula reads e, so it is not computed");
}

#[test]
fn invalid_named_formulas_have_specific_errors() {
    let refused = |set: &[(&str, &str)], rest: &str| message(&sweep(set, rest));
    let (code, message) = refused(&[("a", "b + 1"), ("b", "c"), ("c", "a * 2"), ("d", "a")], "");
    assert_eq!(
        (code, message.as_str()),
        (Code::FormulaCycle, "formulas read each other in a cycle: a reads b reads c reads a")
    );
    assert_eq!(refused(&[("a", "a + 1")], "").0, Code::FormulaCycle);
    let (code, message) = refused(&[("total", "x + 1.0"), ("y", "totl * 2")], "");
    assert_eq!(code, Code::UnknownVariable);
    assert!(message.starts_with("y: ") && message.contains("did you mean total?"), "{message}");
    assert_eq!(refused(&[("x", "1")], "").0, Code::BadName);
    assert_eq!(refused(&[("a", "1")], r#","bindings":[["a",{"int":1}]]"#).0, Code::BoundTwice);
    assert_eq!(refused(&[("a", "1")], r#","select":["b"]"#).0, Code::BadName);
    assert_eq!(refused(&[("a", "1")], r#","select":["a","i","a"]"#).0, Code::RepeatedVariable);
    let (code, message) = refused(&[("a", "if(i > 0, 1, 2.0)"), ("b", "a + 1")], "");
    assert_eq!(code, Code::WrongType);
    assert!(message.starts_with("b: a can't be read"), "{message}");
}

#[test]
fn job_with_thousands_of_formulas_fits_the_default_limits() {
    let mut spec = sweep(&[], r#","select":["last"]"#);
    spec.lets.insert("v0".into(), "i".into());
    spec.lets.extend((1..10_000).map(|at| (format!("v{at}"), format!("v{} + 1", at - 1))));
    spec.set.insert("last".into(), "v9999".into());
    let begun = ThreadTime::now();
    let program = compile(&spec, TierChoice::Interpreter).unwrap();
    assert_eq!(run(&program, &ProgramInput::Generated, 130, 1).0.lines().next(), Some("9959"));
    let limits = FormulaLimits { job_nodes_max: 1_000, ..FormulaLimits::default() };
    let error = JobProgram::compile(&spec, &limits, TierChoice::Auto).unwrap_err();
    assert_eq!(error.code(), Code::TooManyNodes);
    assert!(error.to_string().contains("limits.formula.job_nodes_max"), "{error}");
    assert!(begun.elapsed() < Duration::from_secs(60), "{:?}", begun.elapsed());
}
