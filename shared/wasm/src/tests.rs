//! Differential tests: instrumented modules on wasmtime against the originals on wasmi, with a fresh instance per row.

use super::runtime::CompilerPermit;
use super::{CallFailure, WasmFunction, instrument, survey};
use cpu_time::ThreadTime;
use quipu_kernel::control::RunControl;
use quipu_spec::job::ColumnType::{Float, Int};
use std::sync::Arc;
use std::time::{Duration, Instant};

const UNITS: u64 = 200_000;
const ROWS: [(i64, f64); 6] = [(0, 0.0), (1, -2.5), (65_528, f64::NAN), (-1, f64::INFINITY), (0, 0.0), (77, 1e-310)];

fn module(items: &str, body: &str) -> Vec<u8> {
    let text = format!("(module {items} (func $f (export \"f\") (param i64 f64) (result i64) {body}))");
    wat::parse_str(text).expect("a module")
}

fn function(wasm: &[u8]) -> Result<WasmFunction, String> {
    WasmFunction::new(wasm, "f", &[Int, Float], Int).map_err(|error| error.to_string())
}

/// Returns wasmi's value for a row, or `None` if it traps.
fn oracle(module: &wasmi::Module, row: (i64, f64)) -> Option<u64> {
    let engine = module.engine();
    let limits = wasmi::StoreLimitsBuilder::new().memory_size(4 << 20).table_elements(10_000).build();
    let mut store = wasmi::Store::new(engine, limits);
    store.limiter(|limits| limits);
    store.set_fuel(1000 * UNITS).unwrap();
    let instance = wasmi::Linker::new(engine).instantiate_and_start(&mut store, module).ok()?;
    instance.get_typed_func::<(i64, f64), u64>(&store, "f").unwrap().call(&mut store, row).ok()
}

/// Returns the values of [`ROWS`], computed as one batch.
fn batch(function: &WasmFunction) -> Vec<Option<u64>> {
    let columns = [ROWS.map(|row| row.0.cast_unsigned()), ROWS.map(|row| row.1.to_bits())];
    let (mut out, mut failed) = ([0; ROWS.len()], Vec::new());
    let argument = |index: usize, column: &mut [u64]| column.copy_from_slice(&columns[index]);
    function.call_rows(argument, &[0; ROWS.len()], &mut out, (UNITS, None), |row| failed.push(row));
    out.iter().enumerate().map(|(row, value)| (!failed.contains(&row)).then_some(*value)).collect()
}

/// Compares batched, single and oracle results. Returns how many rows have a value.
fn compare(function: &WasmFunction, wasm: &[u8], what: &str) -> usize {
    let engine = wasmi::Engine::new(wasmi::Config::default().consume_fuel(true).set_max_recursion_depth(10_000));
    let module = wasmi::Module::new(&engine, wasm).expect("valid");
    let values = batch(function);
    for (row, value) in ROWS.into_iter().zip(&values) {
        let (alone, _) = function.call(&[row.0.cast_unsigned(), row.1.to_bits()], UNITS, None);
        assert_eq!(alone.as_ref().ok(), value.as_ref(), "{what}: {row:?}");
        match alone {
            // The oracle counts fuel and call depth differently.
            Err(CallFailure::OutOfFuel) => {}
            Err(CallFailure::Trapped(why)) if why.contains("call stack") => {}
            alone => assert_eq!(*value, oracle(&module, row), "{what}: {row:?}: {alone:?}"),
        }
    }
    values.iter().flatten().count()
}

/// Generates a module with wasm-smith, and adds `f`, which calls the first function and mixes its results with all
/// globals.
fn generated(seed: u64) -> Option<Vec<u8>> {
    use wasm_encoder::{Encode, ExportKind, ExportSection, InstructionSink, Module, RawSection};
    use wasmparser::ValType;
    let mut bytes = vec![0; 4096];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    let config = wasm_smith::Config {
        allow_start_export: false,
        disallow_traps: seed.is_multiple_of(2),
        exceptions_enabled: false,
        gc_enabled: false,
        memory64_enabled: false,
        reference_types_enabled: false,
        relaxed_simd_enabled: false,
        simd_enabled: false,
        threads_enabled: false,
        wide_arithmetic_enabled: false,
        max_imports: 0,
        min_exports: 1,
        min_types: 1,
        min_funcs: 1,
        max_funcs: 3,
        min_memories: 1,
        max_memory32_bytes: 4 << 16,
        max_table_elements: 100,
        ..wasm_smith::Config::default()
    };
    let wasm = wasm_smith::Module::new(config, &mut arbitrary::Unstructured::new(&bytes)).ok()?.to_bytes();
    let survey = survey::ModuleSurvey::new(&wasm).ok()?;
    let types = wasmparser::Validator::new().validate_all(&wasm).expect("valid");
    let mut body = vec![0];
    let code = &mut InstructionSink::new(&mut body);
    let mix = |code: &mut InstructionSink<'_>, ty: ValType| {
        match ty {
            ValType::I32 => code.i64_extend_i32_u(),
            ValType::F32 => code.i32_reinterpret_f32().i64_extend_i32_u(),
            ValType::F64 => code.i64_reinterpret_f64(),
            _ => code.nop(),
        };
        code.local_get(0).i64_const(31).i64_mul().i64_add().local_set(0);
    };
    for ty in survey.type_of(0).params() {
        match ty {
            ValType::I32 => code.local_get(0).i32_wrap_i64(),
            ValType::F32 => code.local_get(1).f32_demote_f64(),
            ValType::F64 => code.local_get(1),
            _ => code.local_get(0),
        };
    }
    code.call(0);
    survey.type_of(0).results().iter().rev().for_each(|ty| mix(code, *ty));
    for global in 0..survey.globals.len() as u32 {
        mix(code.global_get(global), types.as_ref().global_at(global).content_type);
    }
    code.local_get(0).end();
    let mut module = Module::new();
    for (id, contents) in &survey.sections {
        let mut item = Vec::new();
        match id {
            1 => item.extend([0x60, 2, 0x7e, 0x7c, 1, 0x7e]),
            3 => survey.types.len().encode(&mut item),
            7 => {
                module.section(ExportSection::new().export("f", ExportKind::Func, survey.functions.len() as u32));
                continue;
            }
            10 => body.as_slice().encode(&mut item),
            _ => {}
        }
        let data = instrument::appended(Some(contents), Some(item).filter(|item| !item.is_empty()));
        module.section(&RawSection { id: *id, data: &data });
    }
    Some(module.finish())
}

#[test]
fn generated_modules_give_the_same_results_as_in_wasmi() {
    let count = std::env::var("QUIPU_WASM_MODULES").map_or(100, |count| count.parse().expect("a number"));
    let (mut modules, mut values) = (0, 0);
    for seed in 0..count {
        let Some(wasm) = generated(seed) else { continue };
        let Ok(function) = function(&wasm) else { continue };
        values += compare(&function, &wasm, &format!("seed {seed}")) as u64;
        modules += 1;
    }
    assert!(modules > count / 2 && values > count, "{modules} modules, {values} values");
}

#[test]
fn module_writes_are_undone_even_after_a_trap() {
    let items = r#"(memory 1) (table 1 funcref) (data $d "abcdefgh") (data (i32.const 65530) "end") (global $g (mut i64) (i64.const 5))"#;
    let at = "(i32.wrap_i64 (local.get 0))";
    // The state that the row reads stays on the stack during its write, and becomes its result.
    let found = "(i64.load (i32.const 0)) (i64.load (i32.const 9)) i64.add (i64.load (i32.const 65528)) i64.add
        (global.get $g) i64.add (i64.extend_i32_u (i32.add (memory.size) (ref.is_null (table.get (i32.const 0))))) i64.add";
    for write in [
        format!("(i64.store {at} (i64.const -1)) (i32.store8 offset=7 {at} (i32.const 3))"),
        format!("(f32.store {at} (f32.const 1.5)) (f64.store offset=1 {at} (f64.const 0.1))"),
        format!("(global.set $g (i64.const 9)) (memory.fill {at} (i32.const 1) (i32.const 11))"),
        format!("(memory.copy {at} (i32.const 65530) (i32.const 3))"),
        format!("(memory.init $d {at} (i32.const 0) (i32.const 8)) (data.drop $d)"),
        "(drop (memory.grow (i32.const 1)))".into(),
        "(table.set (i32.const 0) (ref.func $f))".into(),
        // Overflows the undo log.
        "(memory.fill (i32.const 100) (i32.const 1) (i32.const 60000))".repeat(9)
            + "(i32.store (i32.const 0) (i32.const 1))",
    ] {
        let wasm = module(items, &format!("{found} {write}"));
        assert!(compare(&function(&wasm).unwrap(), &wasm, &write) >= 4, "{write}");
    }
    let vectors = module("(memory 1)", "(i64.load (i32.const 8)) (v128.store (i32.const 0) (v128.const i64x2 1 2))");
    assert_eq!(batch(&function(&vectors).unwrap()), [Some(0); 6]);
}

#[test]
fn fuel_metering_is_deterministic() {
    let body = "(loop $again (br_if $again (i64.ne (local.tee 0 (i64.sub (local.get 0) (i64.const 1))) (i64.const 0)))) (i64.const 7)";
    let passes = function(&module("", body)).unwrap();
    assert_eq!(passes.call(&[100, 0], 805, None), (Ok(7), 805));
    assert_eq!(passes.call(&[100, 0], 804, None), (Err(CallFailure::OutOfFuel), 804));
    let body = "(if (result i64) (i64.eqz (local.get 0)) (then (i64.const 7))
        (else (call $f (i64.sub (local.get 0) (i64.const 1)) (local.get 1))))";
    let nested = function(&module("", body)).unwrap();
    assert_eq!(nested.call(&[1092, 0], UNITS, None).0, Ok(7));
    assert_eq!(nested.call(&[1093, 0], UNITS, None).0, Err(CallFailure::Trapped("call stack exhausted".into())));
}

#[test]
fn endless_call_stops_at_deadline() {
    for body in ["(loop $again (br $again)) (i64.const 0)", "(return_call $f (local.get 0) (local.get 1))"] {
        let endless = function(&module("", body)).unwrap();
        assert_eq!(endless.call(&[0, 0], 100, None).0, Err(CallFailure::OutOfFuel));
        let begun = ThreadTime::now();
        let deadline = Instant::now() + Duration::from_millis(50);
        let control = Arc::new(RunControl::new(Some(deadline)));
        assert_eq!(endless.call(&[0, 0], 1 << 60, Some(&control)).0, Err(CallFailure::Interrupted));
        assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
    }
}

#[test]
fn overly_complex_modules_are_rejected() {
    let table = format!("(block (br_table {} (i32.const 0))) (i64.const 0)", "0 ".repeat(20_000));
    let locals = format!("(local {}) {} (i64.const 0)", "i64 ".repeat(5_000), "(block)".repeat(1_000));
    for (body, why) in [(table, "branches and calls"), (locals, "locals times branches")] {
        assert!(function(&module("", &body)).unwrap_err().contains(why), "{why}");
    }
}

#[test]
fn compiling_a_module_waits_only_for_modules_of_the_same_owner() {
    let [own, others] = [1, 2].map(|number| function(&module("", &format!("(i64.const 7700{number})"))).unwrap());
    let deadline = Instant::now() + Duration::from_secs(60);
    let until = |is_there: &mut dyn FnMut() -> bool| {
        while !is_there() {
            assert!(Instant::now() < deadline, "no compiler is free");
        }
    };
    let mut busy = None;
    until(&mut || {
        busy = CompilerPermit::take("a");
        busy.is_some()
    });
    assert!(!own.is_compiled("a", Duration::ZERO));
    until(&mut || others.is_compiled("b", Duration::from_millis(20)));
    assert!(!own.is_compiled("a", Duration::ZERO), "it was not queued");
    drop(busy);
    until(&mut || own.is_compiled("a", Duration::from_millis(20)));
}
