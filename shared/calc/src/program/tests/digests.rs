//! Checks that results are bit-identical on every tier and processor. `scripts/platforms` runs this for aarch64.
//!
//! `QUIPU_WRITE_DOCS=1` records the digests. A digest may change only together with `NUMERICS_VERSION`.

use crate::program::{JobProgram, ProgramInput};
use crate::result_list::{parse_results, set_results};
use crate::{FormulaLimits, Scalar, TierChoice};
use quipu_engine::source::parse_draw;
use quipu_formula::FUNCTIONS;
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_reduce::JobReducers;
use quipu_spec::evaluation::EvalTier;
use quipu_spec::job::{Axis, AxisValues, JobKind, JobSpec, OnError, RowFormat};
use std::sync::Arc;

const EDGES: [f64; 10] = [0.0, -0.0, 1.0, 2.5, 5e-324, 1e300, -9.3e18, f64::INFINITY, f64::NEG_INFINITY, f64::NAN];
const AGGREGATES: &str = "sum(x),mean(x),variance(x),min(x),median(x),geomean(abs(x)),corr(x, x * x),distinct(x)";
const DRAWS: &str = "uniform(0,1) normal(0,1) lognormal(0,1) exponential(2) gamma(2,3) beta(2,3) weibull(2,3) student(5) \
                     pert(0,1,3) poisson(7) binomial(20,0.3) geometric(0.1)";

/// Returns two sweeps: one over all pairs of sample floats, and one over all pairs of sample ints.
fn sweeps(formula: &str) -> [JobSpec; 2] {
    let floats = (-6..8).map(|step| f64::from(step * step * step) * 0.0371 + 0.013).chain(EDGES).map(Scalar::Float);
    let ints = [0, 1, -1, 2, -7, 63, 1 << 33, i64::MAX, i64::MIN].map(Scalar::Int);
    [floats.collect(), ints.to_vec()].map(|values: Vec<Scalar>| {
        let axes = ["x", "y"].map(|name| Axis { name: name.into(), values: AxisValues::List(values.clone()) }).to_vec();
        JobSpec::new(JobKind::Sweep { formula: formula.into(), name: "result".into(), axes })
    })
}

fn sample(draw: &str, rows: u64) -> JobSpec {
    let draws = vec![parse_draw(&format!("x={draw}")).unwrap()];
    let (formula, name) = ("x".into(), "result".into());
    JobSpec::new(JobKind::Sample {
        formula,
        name,
        rows,
        seed: 1,
        draws,
        correlations: Vec::new(),
        method: Default::default(),
    })
}

fn cases() -> Vec<(String, Vec<JobSpec>)> {
    // Two-argument calls of these functions have separate digests, which are added below.
    let rounding = ["floor", "ceil", "trunc"];
    let calls = |name| {
        let lists = ["x", "x, y", "x, y, 2"].iter().take(if rounding.contains(&name) { 1 } else { 3 });
        lists.flat_map(|list| sweeps(&format!("{name}({list})"))).collect()
    };
    let mut cases: Vec<_> = FUNCTIONS.iter().map(|function| (function.name.to_owned(), calls(function.name))).collect();
    for formula in ["x * y + x", "x - y", "x / y", "x % y", "x ^ y", "if(x < y, -x, y)", "x == y", "int(x) * 0.5"] {
        cases.push((formula.into(), sweeps(formula).to_vec()));
    }
    cases.extend(rounding.map(|name| format!("{name}(x, y)")).map(|call| (call.clone(), sweeps(&call).to_vec())));
    cases.extend(DRAWS.split_whitespace().map(|draw| (draw.into(), vec![sample(draw, 500)])));
    for (name, exact, by) in [("aggregates", false, None), ("exact", true, None), ("groups", false, Some("x > 1"))] {
        let mut spec =
            JobSpec { exact, by: by.map(String::from).into_iter().collect(), ..sample("student(2)", 10_000) };
        set_results(&mut spec, &parse_results(AGGREGATES).unwrap());
        cases.push((name.into(), vec![spec]));
    }
    cases
}

/// Runs a job and returns its output and tier. Returns `None` if it does not compile, as when arguments are invalid.
fn run(spec: JobSpec, tier: TierChoice) -> Option<(Vec<u8>, EvalTier)> {
    let spec = JobSpec { on_error: OnError::Null, format: RowFormat::Ndjson, ..spec };
    let program = JobProgram::compile(&spec, &FormulaLimits::default(), tier).ok()?;
    let memory = RunMemory::new(ByteBudget::new("test", 1 << 30));
    let output = program.run(0..program.rows()?, &ProgramInput::Generated, &Arc::default(), &memory).unwrap();
    let finish = || JobReducers::from_bytes(&output.bytes).unwrap().finish(output.rows, output.failed).unwrap();
    Some((if spec.reduces() { finish() } else { output.bytes.to_vec() }, output.tier))
}

fn check(choice: TierChoice, tier: EvalTier) {
    let mut lines = Vec::new();
    let mut jobs_on_tier = 0;
    for (name, specs) in cases() {
        let mut hasher = blake3::Hasher::new();
        for (bytes, used) in specs.into_iter().filter_map(|spec| run(spec, choice)) {
            hasher.update(&bytes);
            jobs_on_tier += usize::from(used == tier);
        }
        lines.extend((hasher.count() > 0).then(|| format!("{:.16} {name}", hasher.finalize().to_hex().as_str())));
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/program/tests/digests.txt");
    if std::env::var_os("QUIPU_WRITE_DOCS").is_some() {
        std::fs::write(path, lines.join("\n") + "\n").unwrap();
    }
    let recorded = std::fs::read_to_string(path).unwrap();
    let differing: Vec<_> = lines.iter().zip(recorded.lines()).filter(|(own, recorded)| own != recorded).collect();
    assert_eq!(differing, []);
    assert_eq!(lines.len(), recorded.lines().count());
    assert!(jobs_on_tier > 50, "only {jobs_on_tier} jobs ran on {tier:?}");
}

#[test]
fn tree_walker_results_match_the_recorded_digests() {
    check(TierChoice::Evalexpr, EvalTier::Evalexpr);
}

#[test]
fn interpreter_results_match_the_recorded_digests() {
    check(TierChoice::Interpreter, EvalTier::Interpreter);
}

#[test]
#[cfg(feature = "jit")]
fn jit_results_match_the_recorded_digests() {
    check(TierChoice::Jit, EvalTier::Jit);
}
