//! Indexed draws in the loops of a job.

use crate::program::{JobProgram, ProgramInput};
use crate::{FormulaLimits, Scalar, TierChoice};
use quipu_engine::source::{parse_axis, parse_draw};
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_spec::job::{JobKind, JobSpec, RowFormat, SampleMethod};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

const ROWS: u64 = 256;

fn sample(formula: &str, draws: &[&str], method: SampleMethod) -> JobSpec {
    let draws = draws.iter().map(|draw| parse_draw(draw).unwrap()).collect();
    let (formula, name) = (formula.into(), "result".into());
    let kind = JobKind::Sample { formula, name, rows: ROWS, seed: 3, draws, correlations: Vec::new(), method };
    JobSpec { format: RowFormat::Plain, bindings: vec![("two".into(), Scalar::Int(2))], ..JobSpec::new(kind) }
}

fn run(spec: &JobSpec, tier: TierChoice, rows: Range<u64>) -> String {
    let program = JobProgram::compile(spec, &FormulaLimits::default(), tier).unwrap();
    let memory = RunMemory::new(ByteBudget::new("test", 1 << 30));
    let output = program.run(rows, &ProgramInput::Generated, &Arc::default(), &memory).unwrap();
    assert_eq!(output.errors, []);
    String::from_utf8(output.bytes.to_vec()).unwrap()
}

#[test]
fn indexed_draws_are_independent_of_tier_or_sharding() {
    let formula = "s = 0.0; for(k, 30, s += float(z[k]) - float(z[n % 30]), k < n); s";
    for method in [SampleMethod::Random, SampleMethod::Latin, SampleMethod::Sobol] {
        for draw in ["normal(0,1)", "lognormal(0,two)", "exponential(2)", "integer(1,6)", "bernoulli(0.3)"] {
            let mut spec = sample(formula, &["n=geometric(0.3)", &format!("z[30]={draw}")], method);
            spec.over = vec![parse_axis("a=1,2").unwrap()];
            let expected = run(&spec, TierChoice::Evalexpr, 0..300);
            for tier in [TierChoice::Interpreter, TierChoice::Jit] {
                assert_eq!(
                    run(&spec, tier, 0..241) + &run(&spec, tier, 241..300),
                    expected,
                    "{method:?} {draw} {tier:?}"
                );
            }
        }
    }
}

#[test]
fn indexed_draw_equals_separately_declared_elements() {
    let values = |draws| run(&sample("z[0] - z[1]", draws, SampleMethod::Random), TierChoice::Auto, 0..ROWS);
    assert_eq!(values(&["z[two]=gamma(two,1/2)"][..]), values(&["z[0]=gamma(2,0.5)", "z[1]=gamma(2,0.5)"]));
}

#[test]
fn element_of_an_indexed_draw_is_stratified() {
    for method in [SampleMethod::Latin, SampleMethod::Sobol] {
        let strata = run(&sample("int(z[700] * 256)", &["z[1200]=uniform(0,1)"], method), TierChoice::Auto, 0..ROWS);
        assert_eq!(BTreeSet::from_iter(strata.lines()).len(), 256, "{method:?}");
    }
}

#[test]
fn draw_is_an_output_column_unless_it_is_indexed() {
    for (formula, header) in [("z[3]", "z[3],result\n"), ("z[2]", "result\n")] {
        let spec = JobSpec { format: RowFormat::Csv, ..sample(formula, &["z[3]=normal(0,1)"], SampleMethod::Random) };
        assert_eq!(
            JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap().header(),
            header.as_bytes()
        );
    }
}

#[test]
fn invalid_indexed_draws_are_refused() {
    for (formula, draw, message) in [
        ("z[0]", "z[20001]=normal(0,1)", "elements of indexed draws"),
        ("z[0]", "z[3]=normal(u,1)", "only literals and constants"),
        ("z[0]", "z[3]=choice(\"a\",\"b\")", "numbers or booleans"),
        ("z[0] + z", "z[3]=normal(0,1)", "only read its elements"),
        ("z = 5; z[0]", "z[3]=normal(0,1)", "only read its elements"),
        ("z[u]", "z[3]=normal(0,1)", "an index takes an int"),
    ] {
        let spec = sample(formula, &["u=uniform(0,1)", draw], SampleMethod::Random);
        let error = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap_err().to_string();
        assert!(error.contains(message), "{formula} with {draw}: {error}");
    }
}
