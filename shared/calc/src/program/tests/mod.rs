//! Tests of shards with unexpectedly long rows under a small memory budget.

mod cutoffs;
mod digests;
mod loops;
#[cfg(feature = "wasm")]
mod modules;
mod plans;
mod pruning;
mod reductions;
mod uncertainty;

use super::{JobProgram, ProgramInput, ProgramOutput, RunControl, RunError};
use quipu_kernel::budget::ByteBudget;
use quipu_kernel::memory::RunMemory;
use quipu_spec::error::Code;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{Axis, AxisValues, JobKind, JobSpec, QueueOptions, Reduction, RowFormat, Scalar};
use std::sync::Arc;
use std::time::{Duration, Instant};

const MEGABYTE: u64 = 1_000_000;

/// Returns a sweep whose rows have a 30 kB text and a number.
fn long_rows(rows: i64, formula: &str, format: RowFormat, reductions: Vec<Reduction>) -> JobProgram {
    let axis = |name: &str, values| Axis { name: name.into(), values };
    let axes = vec![
        axis("text", AxisValues::List(vec![Scalar::String("x".repeat(30_000))])),
        axis("n", AxisValues::IntRange { start: 0, stop: rows, step: 1 }),
    ];
    let spec = JobSpec {
        kind: JobKind::Sweep { formula: formula.into(), name: "result".into(), axes },
        bindings: Vec::new(),
        symbols: Default::default(),
        on_error: Default::default(),
        reductions,
        exact: false,
        format,
        deadline_ms: None,
        name: None,
        ..JobSpec::new(JobKind::Eval { formulas: Vec::new() })
    };
    JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap()
}

fn memory(bytes: u64) -> Arc<RunMemory> {
    RunMemory::new(ByteBudget::new("worker.memory_bytes_max", bytes))
}

fn run(program: &JobProgram, rows: std::ops::Range<u64>, memory: &Arc<RunMemory>) -> Result<ProgramOutput, RunError> {
    program.run(rows, &ProgramInput::Generated, &Arc::new(RunControl::default()), memory)
}

#[test]
fn shard_is_split_when_its_output_is_too_long() {
    let (rows, memory) = (5_000, memory(160 * MEGABYTE));
    let program = long_rows(5_000, "n", RowFormat::Csv, Vec::new());
    let (mut next, mut lines, mut shards) = (0, 0, 0);
    while next < rows {
        let output = run(&program, next..rows, &memory).unwrap();
        assert_eq!(output.rows + output.rows_left, rows - next);
        assert!(output.bytes.len() < 50_000_000, "{} bytes", output.bytes.len());
        assert_eq!(memory.budget().used(), output.bytes.len() as u64, "the output is charged, and nothing else");
        for line in output.bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            assert!(line.ends_with(format!(",{lines},{lines}").as_bytes()), "row {lines}");
            lines += 1;
        }
        next = rows - output.rows_left;
        shards += 1;
    }
    assert_eq!((lines, shards), (rows, 4), "150 MB in shards of about 40 MB");
    assert_eq!(memory.budget().used(), 0);
}

#[test]
fn shard_with_a_fixed_end_keeps_a_full_row_group() {
    let rows = 25 * quipu_spec::BLOCK_ROWS;
    let axes = vec![Axis { name: "n".into(), values: AxisValues::IntRange { start: 0, stop: rows as i64, step: 1 } }];
    let spec = JobSpec {
        format: RowFormat::Parquet,
        set: (0..50).map(|column| (format!("c{column}"), format!("math::sqrt(n + 0.{column}1)"))).collect(),
        ..JobSpec::new(JobKind::Sweep { formula: String::new(), name: "result".into(), axes })
    };
    let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
    let memory = memory(1_000 * MEGABYTE);
    assert!(run(&program, 0..rows, &memory).unwrap().rows_left > 0);
    let control = Arc::new(RunControl::default().with_fixed_end(true));
    let output = program.run(0..rows, &ProgramInput::Generated, &control, &memory).unwrap();
    assert_eq!(output.rows_left, 0);
    let (first_length, groups) = output.bytes.split_first_chunk().unwrap();
    assert_eq!(u64::from_le_bytes(*first_length), groups.len() as u64);
}

#[test]
fn unencoded_output_is_charged_and_split() {
    let (program, memory) = (long_rows(5_000, "n", RowFormat::Arrow, Vec::new()), memory(1_000 * MEGABYTE));
    let input = (&ProgramInput::Generated, &[][..]);
    let (output, batches) = program.run_unencoded(0..5_000, input, &Arc::default(), &memory).unwrap();
    assert_eq!(batches.iter().map(|batch| batch.num_rows() as u64).sum::<u64>(), output.rows);
    assert_eq!((output.rows, output.rows_left), (4_096, 904));
    assert_eq!(memory.budget().used() / MEGABYTE, 4_096 * 30_000 / MEGABYTE);
}

#[test]
fn spec_for_workers_keeps_the_namespace_but_not_the_priority() {
    let namespace = "team-a".parse::<quipu_spec::access::Namespace>().unwrap();
    let queue = QueueOptions { namespace: namespace.clone(), priority: 7, ..QueueOptions::default() };
    let spec = JobSpec { queue, ..JobSpec::clone(long_rows(1, "n", RowFormat::Csv, Vec::new()).spec()) };
    let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
    let queue_options = &program.spec().queue;
    assert_eq!((&queue_options.namespace, queue_options.priority), (&namespace, 0));
}

#[test]
fn out_of_memory_error_names_its_limit() {
    for (format, reductions) in [(RowFormat::Plain, vec![Reduction::Count]), (RowFormat::Arrow, Vec::new())] {
        let program = long_rows(5_000, "len(text)", format, reductions);
        let error = run(&program, 0..5_000, &memory(50 * MEGABYTE)).unwrap_err();
        assert_eq!(error.code(), Some(Code::WorkerMemory));
        assert!(error.to_string().contains("worker.memory_bytes_max"), "{error}");
    }
}

#[test]
fn computed_strings_count_against_the_memory_budget() {
    // The result fits the budget, because a function of a column with one distinct string is computed only once.
    let program = long_rows(4_096, "str::to_uppercase(text)", RowFormat::Plain, vec![Reduction::Count]);
    assert_eq!(run(&program, 0..4_096, &memory(150 * MEGABYTE)).unwrap().rows, 4_096);
    let program = long_rows(4_096, "text + str::from(n)", RowFormat::Plain, vec![Reduction::Count]);
    // The block's input strings take 123 MB, and the computed strings take another 123 MB.
    assert!(run(&program, 0..4_096, &memory(150 * MEGABYTE)).is_err());
    assert_eq!(run(&program, 0..4_096, &memory(260 * MEGABYTE)).unwrap().rows, 4_096);
}

#[test]
fn deadline_interrupts_expensive_block() {
    // Each row uses almost all its fuel, so a block takes half a minute, or minutes in an unoptimised build.
    let formula = format!("{}len(text)", "str::to_lowercase(text); ".repeat(60));
    let program = long_rows(4_096, &formula, RowFormat::Csv, vec![Reduction::Sum]);
    let start = Instant::now();
    let control = Arc::new(RunControl::new(Some(start + Duration::from_millis(50))));
    let ended = program.run(0..4_096, &ProgramInput::Generated, &control, &memory(200 * MEGABYTE));
    assert!(matches!(ended, Err(RunError::DeadlinePassed)), "{ended:?}");
    assert_eq!(control.rows_done(), 0, "within the first block");
}
