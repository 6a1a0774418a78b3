//! Tests of WebAssembly functions: isolation, cost limits and hostile modules.

use crate::program::{JobProgram, ProgramInput, RunControl};
use quipu_engine::{Engine, Plan};
use quipu_formula::{Definitions, Evaluator, Formula, FormulaError, Symbols};
use quipu_formula::{define_module, shown_definition};
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobSpec, OnError, Scalar};
use std::sync::Arc;

/// Returns the definition of a function that `module` exports. `module` is in the WebAssembly text format.
fn define(signature: &str, module: &str) -> String {
    define_module(signature, &wat::parse_str(module).expect("a module"))
}

fn parsed(formula: &str, definitions: &[String]) -> Result<Formula, FormulaError> {
    let limits = FormulaLimits::default();
    let definitions = Definitions::parse(definitions, &limits, &[])?;
    let formula = Formula::parse_with(formula, &limits, &definitions)?;
    formula.check(&Symbols::default())?;
    Ok(formula)
}

fn value(formula: &str, definitions: &[String]) -> Result<Scalar, FormulaError> {
    Evaluator::new(&parsed(formula, definitions)?, &[], &[], &FormulaLimits::default()).evaluate_once()
}

/// Defines a function from int to int with this body, in a module with one page of memory.
fn define_with_body(body: &str) -> String {
    define("f(int) -> int", &format!("(module (memory 1) (func (export \"f\") (param i64) (result i64) {body}))"))
}

/// A module whose function counts its own calls, both in a global and in memory.
const COUNTER: &str = r#"(module (memory 1) (global $calls (mut i64) (i64.const 0))
    (func (export "count") (param i64) (result i64)
        (global.set $calls (i64.add (global.get $calls) (i64.const 1)))
        (i64.store (i32.const 8) (i64.add (i64.load (i32.const 8)) (i64.const 10)))
        (i64.add (local.get 0) (i64.add (global.get $calls) (i64.load (i32.const 8))))))"#;

#[test]
fn wasm_functions_are_called_like_other_functions() {
    let module = r#"(module
        (func (export "hypot") (param f64 f64) (result f64)
            (f64.sqrt (f64.add (f64.mul (local.get 0) (local.get 0)) (f64.mul (local.get 1) (local.get 1)))))
        (func (export "odd") (param i64) (result i32) (i32.wrap_i64 (i64.and (local.get 0) (i64.const 1)))))"#;
    let definitions = [
        define("geo::hypot(float, float) -> float", module),
        define("odd(int) -> boolean", module),
        "twice(x) = geo::hypot(x, 0) * 2".to_owned(),
    ];
    let value = |formula| value(formula, &definitions);
    assert_eq!(value("geo::hypot(3, 4.0)"), Ok(Scalar::Float(5.0)));
    assert_eq!(value("if(odd(7), twice(2), 0.0)"), Ok(Scalar::Float(4.0)));
    assert_eq!(value("is_null(odd(null))"), Ok(Scalar::Boolean(true)));
    assert_eq!(value("odd(1.5)").expect_err("a float").code.as_str(), "wrong_type");
    assert_eq!(value("odd(1, 2)").expect_err("two").code.as_str(), "wrong_argument_count");
    assert_eq!(value("odd(1) + 1").expect_err("a boolean").code.as_str(), "wrong_type");
    assert_eq!(shown_definition(&definitions[1]).split(", about").next(), Some("odd(int) -> boolean = wasm"));
}

#[test]
fn wasm_calls_share_no_state() {
    let definitions = [define("count(int) -> int", COUNTER)];
    assert_eq!(value("count(0) + count(0)", &definitions), Ok(Scalar::Int(22)));
    let spec = serde_json::json!({
        "kind": { "sweep": { "formula": "if(x % 3 == 0, count(x), x)", "name": "y",
            "axes": [{ "name": "x", "values": { "int_range": { "start": 0, "stop": 9_000, "step": 1 } } }] } },
        "symbols": { "definitions": definitions }
    });
    let spec: JobSpec = serde_json::from_value(spec).expect("a spec");
    let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).expect("compiles");
    let run = |rows: std::ops::Range<u64>| {
        let memory = RunMemory::new(ByteBudget::new("memory", 1 << 30));
        let control = Arc::new(RunControl::default());
        program.run(rows, &ProgramInput::Generated, &control, &memory).expect("runs").bytes.to_vec()
    };
    let whole = run(0..9_000);
    assert_eq!([run(0..4_096), run(4_096..8_192), run(8_192..9_000)].concat(), whole);
    assert!(String::from_utf8(whole).expect("text").ends_with("\n8997,9008\n8998,8998\n8999,8999\n"));
}

#[test]
fn wasm_call_that_runs_out_of_fuel_fails_its_row() {
    for body in [
        "(loop $again (br $again)) (i64.const 0)",
        "(loop $again (drop (memory.grow (i32.const 1))) (br $again)) (i64.const 0)",
        "(loop $again (memory.fill (i32.const 0) (i32.const 7) (i32.const 65536)) (br $again)) (i64.const 0)",
    ] {
        let error = value("try(f(1), 0)", &[define_with_body(body)]).expect_err(body);
        assert!(error.code.as_str() == "too_much_work" && error.message.contains("fuel_max"), "{body}: {error}");
    }
    // All calls in a row share the row's fuel.
    let some = "(local $n i64) (loop $again (local.set $n (i64.add (local.get $n) (i64.const 1)))
        (br_if $again (i64.lt_s (local.get $n) (i64.const 50000)))) (local.get $n)";
    assert_eq!(value("f(1)", &[define_with_body(some)]), Ok(Scalar::Int(50_000)));
    let formula = vec!["f(1)"; 30].join(" + ");
    assert_eq!(value(&formula, &[define_with_body(some)]).expect_err("too much").code.as_str(), "too_much_work");
}

#[test]
fn tiers_agree_on_failing_wasm_calls() {
    // Loops as many times as its argument says, forever for 0. Traps for 7.
    let body = "(local $n i64) (loop $again (br_if $again (i64.ne (local.get 0) (local.tee $n (i64.add (local.get $n) (i64.const 1))))))
        (i64.div_s (i64.const 1000000) (i64.sub (local.get 0) (i64.const 7)))";
    let rows = vec![1, 7, 0, 50_000, 100_000, 130_000, 2, 7, 9];
    let block = Block { len: rows.len(), columns: vec![Column::Int(rows)], nulls: vec![None], ..Block::default() };
    let limits = FormulaLimits::default();
    let definitions = Definitions::parse(&[define_with_body(body)], &limits, &[]).expect("a module");
    for (text, failed) in [
        ("f(x)", 4),
        ("f(x) + f(1)", 4),
        ("f(x) + f(x)", 5),
        ("try(f(x), null)", 2),
        ("if(x > 0, try(f(x), 0.5), 3)", 1),
        ("nullif(f(x), 10) + f(1)", 4),
    ] {
        let formula = Formula::parse_with(text, &limits, &definitions).expect(text);
        let [tree, vectorised] = [TierChoice::Evalexpr, TierChoice::Auto].map(|tier| {
            let plan = Plan::new(&formula, &[("x".into(), ColumnType::Int)], &[], &limits, tier);
            assert_eq!(plan.facts().because, None);
            let mut values = Values::default();
            Engine::new(&Arc::new(plan)).evaluate(&block, None, OnError::Null, &mut values);
            let value = |row: usize| (values.states[row] == RowState::Valid).then(|| values.column.get(row));
            ((0..block.len).map(value).collect::<Vec<_>>(), values.errors)
        });
        assert_eq!(vectorised, tree, "{text}");
        assert_eq!(tree.1.len(), failed, "{text}");
    }
}

#[test]
fn wasm_trap_fails_its_row_with_the_reason() {
    for (body, why) in [
        ("(i64.div_s (i64.const 1) (i64.const 0))", "integer divide by zero"),
        ("unreachable", "unreachable"),
        ("(call 0 (local.get 0))", "call stack exhausted"),
        ("(i64.load (i32.const 70000))", "out of bounds"),
    ] {
        let definitions = [define_with_body(body)];
        let error = value("f(1)", &definitions).expect_err(body);
        assert!(error.code.as_str() == "function_failed" && error.message.contains(why), "{body}: {error}");
        assert_eq!(value("try(f(1), 7)", &definitions), Ok(Scalar::Int(7)), "{body}");
    }
}

#[test]
fn invalid_wasm_module_is_rejected_with_a_reason() {
    let many: String = (0..12_000).map(|_| "(func)").collect();
    let export = "(func (export \"f\") (param i64) (result i64) (local.get 0))";
    for (module, why) in [
        (format!("(module (import \"env\" \"now\" (func)) {export})"), "imports env.now"),
        (format!("(module (func $s) (start $s) {export})"), "start function"),
        (format!("(module (memory 65536) {export})"), "memory"),
        (format!("(module (table 1000000000 funcref) {export})"), "table"),
        (format!("(module {many} {export})"), "functions"),
        (format!("(module {} {export})", "(func)".repeat(100_000)), "the limit is"),
        ("(module (func (export \"g\")))".into(), "exports no function \"f\", but g"),
        ("(module (func (export \"f\") (param i32) (result i64) (i64.const 0)))".into(), "an int is i64"),
        (format!("(module (memory 1) (data (i32.const 0) \"{}\") {export})", "x".repeat(300_000)), "the limit is"),
    ] {
        let error = parsed("f(1)", &[define("f(int) -> int", &module)]).expect_err(why);
        assert!(error.code.as_str() == "bad_function" && error.message.contains(why), "{why}: {error}");
    }
    for (definition, why) in [
        ("f(int) -> int = \"geo.wasm\"", "names a file"),
        ("f(int) -> int = wasm", "no module"),
        ("f(int) -> int = wasm AAAA", "refused"),
        ("f(word) -> int = wasm AAAA", "not a signature"),
        ("f(int) -> = wasm AAAA", "not a signature"),
        ("f(string) -> int = wasm AGFzbQEAAAA=", "exports no function"),
        ("sqrt -> int = wasm AAAA", "not a signature"),
    ] {
        let error = parsed("1", &[definition.to_owned()]).expect_err(why);
        assert!(error.message.contains(why), "{definition}: {error}");
    }
}

#[test]
fn wasm_nans_are_canonical() {
    let module = "(module (func (export \"bits\") (param f64) (result i64)
        (i64.reinterpret_f64 (f64.div (local.get 0) (f64.const 0)))))";
    let definitions = [define("bits(float) -> int", module)];
    assert_eq!(value("bits(0.0)", &definitions), Ok(Scalar::Int(0x7ff8_0000_0000_0000)));
}
