use super::state::CallState;
use super::*;
use arrow_array::Int64Array;
use arrow_array::types::Int64Type;
use arrow_schema::DataType;
use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::RunMemory;
use quipu_calc::program::{JobProgram, ProgramInput};
use quipu_calc::windows::{WindowCall, WindowFunction};
use quipu_calc::{FormulaLimits, TierChoice};
use quipu_spec::job::{Axis, AxisValues, JobKind, JobSpec};

const ROWS: usize = 200;

fn value(row: usize) -> Option<i64> {
    (row % 7 > 1).then_some(row as i64 * 7919 % 101 - 50)
}

fn group(row: usize) -> u32 {
    (row * row % 5) as u32
}

/// Computes a call in batches of 25 rows.
fn computed(function: WindowFunction, rows: usize) -> Vec<Option<i64>> {
    let call = WindowCall { rows, ..WindowCall::new("", function) };
    let (mut state, mut all) = (CallState::new(&call), vec![None; ROWS]);
    for step in (0..ROWS).step_by(25) {
        let first = if function == WindowFunction::Lead { ROWS - 25 - step } else { step };
        let batch = first..first + 25;
        let arguments: ArrayRef = Arc::new(Int64Array::from_iter(batch.clone().map(value)));
        let values = state
            .compute(&arguments, (&Vec::from_iter(batch.clone().map(group)), 5), &DataType::Int64)
            .unwrap()
            .unwrap();
        all.splice(batch, values.as_primitive::<Int64Type>());
    }
    all
}

fn rows_before(last: usize) -> impl Iterator<Item = usize> {
    (0..=last).rev().filter(move |row| group(*row) == group(last))
}

#[test]
fn moving_windows_match_their_definition() {
    let add: fn(i64, i64) -> i64 = |a, b| a + b;
    for (function, combine) in
        [(WindowFunction::Sum, add), (WindowFunction::Min, i64::min), (WindowFunction::Max, i64::max)]
    {
        for rows in [1, 2, 3, 16, 40, 41, usize::MAX] {
            let expected = (0..ROWS).map(|last| rows_before(last).take(rows).filter_map(value).reduce(combine));
            assert_eq!(computed(function, rows), Vec::from_iter(expected), "{function:?} of {rows} rows");
        }
    }
}

#[test]
fn fill_forward_repeats_the_last_value_of_its_group() {
    let expected = (0..ROWS).map(|last| rows_before(last).find_map(value));
    assert_eq!(computed(WindowFunction::FillForward, usize::MAX), Vec::from_iter(expected));
}

#[test]
fn row_number_also_counts_rows_with_nulls() {
    let expected = (0..ROWS).map(|last| Some(rows_before(last).count() as i64));
    assert_eq!(computed(WindowFunction::RowNumber, usize::MAX), Vec::from_iter(expected));
}

#[test]
fn lag_and_lead_match_their_definition() {
    for rows in [0, 1, 2, 39, 40, usize::MAX] {
        let lag = (0..ROWS).map(|last| value(rows_before(last).nth(rows)?));
        assert_eq!(computed(WindowFunction::Lag, rows), Vec::from_iter(lag), "{rows}");
        let lead = (0..ROWS).map(|first| value((first..ROWS).filter(|row| group(*row) == group(first)).nth(rows)?));
        assert_eq!(computed(WindowFunction::Lead, rows), Vec::from_iter(lead), "{rows}");
    }
}

/// How a test passes arguments and values between the stages.
#[derive(Clone, Copy, Debug)]
enum Route {
    Encoded,
    /// As columns, with this much memory for the values.
    Partitions(u64),
    Whole,
}

/// Computes the window function of a sweep in two shards, and returns the output for the rows after the first block.
fn swept(formula: &str, route: Route) -> Bytes {
    let axes = vec![Axis { name: "i".into(), values: AxisValues::IntRange { start: 0, stop: 10_000, step: 1 } }];
    let spec = JobSpec::new(JobKind::Sweep { formula: formula.into(), name: "result".into(), axes });
    let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
    let memory = RunMemory::new(ByteBudget::new("memory", 1 << 30));
    let run = |program: &JobProgram, rows, lookups: &[_]| {
        program.run_with(rows, &ProgramInput::Generated, lookups, &Arc::default(), &memory).unwrap()
    };
    let pass = &program.window_passes()[0];
    let scan = &pass.scans[0];
    let mut shards = [0..8_192, 8_192..10_000].map(|rows| {
        let output = run(&pass.arguments, rows, &[]);
        (partition(pass, &output).unwrap(), HeldArguments::new(pass, &output, memory.budget()).unwrap().unwrap())
    });
    if scan.is_reversed {
        shards.reverse();
    }
    let (partitions, budget) = match route {
        Route::Encoded => (scan.partitions.clone().map(Some).collect(), None),
        Route::Partitions(bytes) => {
            (scan.partitions.clone().map(Some).collect(), Some(ByteBudget::new("values", bytes)))
        }
        Route::Whole => (vec![None], Some(Arc::clone(memory.budget()))),
    };
    let (mut chunks, mut held) = (Vec::new(), Vec::new());
    for number in partitions {
        let read = |take: ChunkSink<'_, WindowError>| {
            shards.iter().try_for_each(|(encoded, columns)| match route {
                Route::Encoded => {
                    let own = encoded.iter().find(|(key, _)| Some(*key) == number);
                    own.map_or(Ok(()), |(_, chunk)| take(ScanInput::Encoded(chunk)))
                }
                _ => take(ScanInput::Held(columns, number)),
            })
        };
        let values = PartitionScan::new(pass, scan).unwrap().holding(budget.as_ref()).run(&read, &mut |more, _| {
            chunks.extend(more.into_iter().map(|(_, chunk)| Bytes::from(chunk)));
            Ok(())
        });
        held.extend(values.unwrap().map(Arc::new));
    }
    assert_eq!(chunks.is_empty(), matches!(route, Route::Whole | Route::Partitions(u64::MAX)));
    let rows = BLOCK_ROWS..10_000;
    let values = values_within(scan, &rows, (&chunks, &held), &Arc::default()).unwrap();
    run(&program, rows, &[values]).bytes
}

#[test]
fn window_values_from_in_memory_columns_match_encoded_chunks() {
    for formula in [
        "cumsum(i * 0.1, i % 7 * 4096)",
        "lead(str(i), 2, str(i % 50))",
        "moving_mean(i, 3)",
        "rank(i % 13, i % 3, i % 2)",
        "over(sum(i * 0.1), i % 100)",
    ] {
        let expected = swept(formula, Route::Encoded);
        for route in [Route::Partitions(u64::MAX), Route::Partitions(50_000), Route::Whole] {
            assert!(swept(formula, route) == expected, "{formula}, {route:?}");
        }
    }
}
