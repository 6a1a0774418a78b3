use super::state::CallState;
use super::*;
use arrow_array::Int64Array;
use arrow_array::types::Int64Type;
use arrow_schema::DataType;
use quipu_calc::budget::ByteBudget;
use quipu_calc::memory::RunMemory;
use quipu_calc::program::{JobProgram, ProgramInput};
use quipu_calc::table::{TableFile, columnar::infer_types};
use quipu_calc::windows::{WindowCall, WindowFunction, WindowPass};
use quipu_calc::{FormulaLimits, TierChoice};
use quipu_spec::block::{Column, RowState, Values};
use quipu_spec::job::{Axis, AxisValues, JobKind, JobSpec, OnError, RowFormat, SortKey, TableFormat, TableInput};

const ROWS: usize = 200;

fn value(row: usize) -> Option<i64> {
    (row % 7 > 1).then_some(row as i64 * 7919 % 101 - 50)
}

fn group(row: usize) -> u32 {
    (row * row % 5) as u32
}

/// Computes a call in batches of 25 rows.
fn computed(function: WindowFunction, rows: usize) -> Vec<Option<i64>> {
    let call = WindowCall { rows, keys: vec!["group".into()], ..WindowCall::new("", function) };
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
fn moving_max_of_many_groups_keeps_nan_within_its_window() {
    const GROUPS: usize = 8_000;
    let call = WindowCall { rows: 2, ..WindowCall::new("", WindowFunction::Max) };
    let (mut state, groups) = (CallState::new(&call), Vec::from_iter(0..GROUPS as u32));
    let array = |value| Arc::new(arrow_array::Float64Array::from(vec![value; GROUPS])) as ArrayRef;
    for (value, expected) in [(1.0, 1.0), (f64::NAN, f64::NAN), (-0.0, f64::NAN), (0.0, -0.0), (2.0, 2.0)] {
        let values = state.compute(&array(value), (&groups, GROUPS), &DataType::Float64).unwrap().unwrap();
        assert!(values == array(expected), "after {value}");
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

#[test]
fn lag_and_fill_forward_of_strings_match_their_definition() {
    use WindowFunction::{FillForward, Lag};
    let text = |row| value(row).map(|value| "é".repeat(value.unsigned_abs() as usize % 20));
    let all: ArrayRef = Arc::new(arrow_array::StringArray::from_iter((0..ROWS).map(text)));
    for (function, rows) in [(Lag, 1), (Lag, 2), (FillForward, usize::MAX)] {
        let call = WindowCall { rows, keys: vec!["group".into()], ..WindowCall::new("", function) };
        let mut state = CallState::new(&call);
        for first in (0..ROWS).step_by(25) {
            let groups = Vec::from_iter((first..first + 25).map(group));
            let values = state.compute(&all.slice(first, 25), (&groups, 5), &DataType::Utf8).unwrap().unwrap();
            let expected = (first..first + 25).map(|last| match function {
                Lag => text(rows_before(last).nth(rows)?),
                _ => rows_before(last).find_map(text),
            });
            assert_eq!(*values.as_string::<i32>(), expected.collect());
        }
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

fn sweep(formula: &str, rows: i64, descending_by: Option<&str>) -> JobSpec {
    let axes = vec![Axis { name: "i".into(), values: AxisValues::IntRange { start: 0, stop: rows, step: 1 } }];
    let order_by = Vec::from_iter(descending_by.map(|key| SortKey { column: key.into(), descending: true }));
    JobSpec { order_by, ..JobSpec::new(JobKind::Sweep { formula: formula.into(), name: "result".into(), axes }) }
}

/// Computes the window function of a sweep in two shards, and returns the output for the rows after the first block.
fn swept(spec: &JobSpec, rows: u64, route: Route) -> Result<Bytes, WindowError> {
    output_of(spec, &ProgramInput::Generated, rows, route)
}

/// Like [`swept`], for any input.
fn output_of(spec: &JobSpec, input: &ProgramInput, rows: u64, route: Route) -> Result<Bytes, WindowError> {
    let program = JobProgram::compile(spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
    let memory = RunMemory::new(ByteBudget::new("memory", 1 << 30));
    let run = |program: &JobProgram, rows, lookups: &[_]| {
        program.run_with(rows, input, lookups, &Arc::default(), &memory).unwrap()
    };
    let pass = &program.window_passes()[0];
    let scan = &pass.scans[0];
    let mut failures = Vec::new();
    let mut shards = [0..8_192, 8_192..rows].map(|rows| {
        let mut arguments = arguments_of(pass, rows, input);
        failures.extend(arguments.output.errors.iter().cloned());
        let held = HeldArguments::new(pass, &arguments, memory.budget()).unwrap().unwrap();
        (arguments.partition(pass).unwrap(), held)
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
        let mut keys = Vec::new();
        let threads = if budget.is_some() { 3 } else { 1 };
        let values = PartitionScan::new(pass, scan).unwrap().holding(budget.as_ref()).with_threads(threads).run(
            &read,
            &mut |more, _| {
                keys.extend(more.iter().map(|(key, _)| *key));
                chunks.extend(more.into_iter().map(|(_, chunk)| Bytes::from(chunk)));
                Ok(())
            },
        );
        held.extend(values?.map(Arc::new));
        assert!(scan.is_reversed || keys.is_sorted());
    }
    assert_eq!(chunks.is_empty(), matches!(route, Route::Whole | Route::Partitions(u64::MAX)));
    let rows = BLOCK_ROWS..rows;
    let values = values_within(scan, &rows, (&chunks, &held), &failures.into()).unwrap();
    Ok(run(&program, rows, &[values]).bytes)
}

#[test]
fn window_values_from_in_memory_columns_match_encoded_chunks() {
    for formula in [
        "cumsum(i * 0.1, i % 7 * 4096)",
        "lead(str(i), 2, str(i % 50))",
        "moving_mean(i, 3)",
        "lag(i) + lag(i * 0.5, 5000) + cumsum(i)",
        "lead(str(i), 3)",
        "rank(i % 13, i % 3, i % 2)",
        "over(sum(i * 0.1), i % 100)",
    ] {
        let spec = sweep(formula, 10_000, None);
        let expected = swept(&spec, 10_000, Route::Encoded).unwrap();
        for route in [Route::Partitions(u64::MAX), Route::Partitions(50_000), Route::Whole] {
            assert!(swept(&spec, 10_000, route).unwrap() == expected, "{formula}, {route:?}");
        }
    }
}

#[test]
fn encoded_keys_and_group_values_match_encoded_chunks() {
    let text = r#"if(i % 7 == 0, null, if(i % 7 == 1, "", "é, longer than a word " + str(i % 7)))"#;
    for formula in [
        format!("over(mean(if(i % 7 == 2, null, i * 0.1)), {text})"),
        format!("over(max(str(i)), {text})"),
        format!("rank(i % 13, {text}, i % 2)"),
        format!("lead({text}, 2, {text})"),
        "over(median(i), i - i % 1000) + over(min(i), i - i % 1000)".into(),
        r#"over(sum(dec("0.25") * i))"#.into(),
        // Only the second shard has few keys.
        "cumsum(i, if(i < 8192, i, i % 9))".into(),
        "rank(i % 5, if(i < 8192, i, i % 9))".into(),
        // Four rows fail.
        "over(sum(i + 0 % (i % 9000)), (i % 3 - 1) * 0.0)".into(),
    ] {
        let spec = JobSpec { on_error: OnError::Skip, ..sweep(&formula, 36_000, None) };
        let expected = swept(&spec, 36_000, Route::Encoded).unwrap();
        for route in [Route::Partitions(u64::MAX), Route::Partitions(30_000), Route::Whole] {
            assert!(swept(&spec, 36_000, route).unwrap() == expected, "{formula}, {route:?}");
        }
    }
}

#[test]
fn held_arguments_keep_the_first_row_of_each_key_in_order() {
    let order = "if(i % 3 == 0, null, i - i % 500)";
    let unique = Some(vec!["if(i % 7 == 0, null, str(i % 7))".into()]);
    let spec = JobSpec { unique, on_error: OnError::Fail, ..sweep("i", 20_000, Some(order)) };
    let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
    let (pass, memory) = (&program.window_passes()[0], RunMemory::new(ByteBudget::new("memory", 1 << 30)));
    let arguments = arguments_of(pass, 0..20_000, &ProgramInput::Generated);
    let held = HeldArguments::new(pass, &arguments, memory.budget()).unwrap().unwrap();
    let (batch, _) = held.batch(&pass.scans[0], None, &mut groups::ScanGroups::default()).unwrap();
    let mut seen = std::collections::HashSet::new();
    let expected = Vec::from_iter((19_500..20_000).filter(|i| i % 3 > 0 && seen.insert(i % 7)).map(|i| i + 1));
    assert_eq!(batch.column(0).as_primitive::<Int64Type>().values()[..], expected);
}

/// Evaluates the arguments of a pass, and checks that they give the same chunks as encoded arguments.
fn arguments_of(pass: &WindowPass, rows: Range<u64>, input: &ProgramInput) -> ShardArguments {
    let (control, memory) = (Arc::default(), RunMemory::new(ByteBudget::new("memory", 1 << 30)));
    let (output, batches) = pass.arguments.run_unencoded(rows.clone(), (input, &[]), &control, &memory).unwrap();
    let encoded = pass.arguments.run(rows, input, &control, &memory).unwrap();
    let mut arguments = ShardArguments { output, batches: batches.clone() };
    assert!(partition(pass, &encoded).unwrap() == arguments.partition(pass).unwrap());
    ShardArguments { batches, ..arguments }
}

fn argument_rows(arguments: &ShardArguments) -> usize {
    arguments.readable_rows().unwrap().iter().map(RecordBatch::num_rows).sum()
}

/// Returns the last column of each output row.
fn results(spec: &JobSpec, rows: u64, route: Route) -> Vec<i64> {
    let text = String::from_utf8(swept(spec, rows, route).unwrap().into()).unwrap();
    text.lines().map(|line| line.trim_end_matches('}').rsplit([',', ':']).next().unwrap().parse().unwrap()).collect()
}

#[test]
fn unique_keeps_the_first_row_on_every_route() {
    let text = r#"if(i % 5 == 0, null, if(i % 5 == 1, "", "é" + str(i % 5)))"#;
    // With a width of 1, all keys are distinct. With `Skip`, four rows fail.
    let cases = [(1, false), (900, false), (900, true), (20_000, true)];
    for ((width, is_ordered), on_error) in
        cases.into_iter().flat_map(|case| [(case, OnError::Skip), (case, OnError::Fail)])
    {
        let shift = i64::from(on_error == OnError::Fail);
        let mut spec = sweep("i", 36_000, is_ordered.then_some("i % 11"));
        (spec.unique, spec.on_error) =
            (Some(vec![text.into(), format!("i - i % {width} + 0 % (i % 9000 + {shift})")]), on_error);
        let mut expected = Vec::from_iter((0..36_000).filter(|i| i % 9_000 + shift > 0));
        expected.sort_by_key(|i| if is_ordered { -(i % 11) } else { 0 });
        let mut seen = std::collections::HashSet::new();
        expected.retain(|i| seen.insert((i % 5, i / width)) && *i >= BLOCK_ROWS as i64);
        expected.sort_unstable();
        for route in [Route::Encoded, Route::Partitions(u64::MAX), Route::Partitions(2_000), Route::Whole] {
            assert!(results(&spec, 36_000, route) == expected, "{width}, {is_ordered}, {on_error:?}, {route:?}");
        }
    }
}

#[test]
fn skipping_blocks_of_duplicates_keeps_the_output() {
    // Keys begin in the last and in the first row of a block, and some blocks have no new key.
    let key = |row: i64| [12_287, 20_480, 30_001].partition_point(|first| *first <= row) as i64;
    let column =
        |value: &dyn Fn(i64) -> i64| Arc::new(Int64Array::from_iter_values((0..40_000).map(value))) as ArrayRef;
    let table = RecordBatch::try_from_iter([("i", column(&|row| row)), ("k", column(&key))]).unwrap();
    let mut writer = parquet::arrow::ArrowWriter::try_new(tempfile::tempfile().unwrap(), table.schema(), None).unwrap();
    writer.write(&table).unwrap();
    let file = writer.into_inner().unwrap();
    let len = file.metadata().unwrap().len();
    let input =
        ProgramInput::File { file: Arc::new(TableFile::new(String::new(), file, None).unwrap()), offset: 0, len };
    for (condition, order) in [(None, None), (Some("i % 3 == 1"), None), (None, Some("i"))] {
        let kind = JobKind::Map {
            formula: "i + 1".into(),
            condition: condition.map(str::to_owned),
            name: "result".into(),
            schema: infer_types(TableFormat::Parquet, table.schema_ref(), 0).unwrap().schema,
            input: TableInput::Shared { path: "/table".into(), version: None },
        };
        let spec = JobSpec { kind, unique: Some(vec!["k".into()]), ..sweep("i", 1, order) };
        // Blocks are skipped only with `Fail`.
        let [skipped, plain] = [OnError::Fail, OnError::Skip]
            .map(|on_error| output_of(&JobSpec { on_error, ..spec.clone() }, &input, 40_000, Route::Whole).unwrap());
        assert!(!plain.is_empty());
        assert_eq!(skipped, plain, "{condition:?}, {order:?}");
    }
}

#[test]
fn every_tier_omits_the_same_duplicates_from_the_arguments_of_unique() {
    let keys = [
        "i % 2",
        "i % 2 == 0",
        "str(i % 2)",
        "i % 2 * 0.5",
        "if(i % 2 == 0, 1, 2.5)",
        r#"dec("0.25") * (i % 2)"#,
        r#"date("2024-01-01") + i % 2"#,
        "from_unix_time(i % 2)",
    ];
    for key in keys {
        // The second block has only nulls.
        let unique = Some(vec![format!("if(i > 4000 && i < 8500, null, {key})")]);
        let spec = JobSpec { unique, on_error: OnError::Fail, ..sweep("i", 9_000, None) };
        let [typed, tree] = [TierChoice::Auto, TierChoice::Evalexpr].map(|tier| {
            let program = JobProgram::compile(&spec, &FormulaLimits::default(), tier).unwrap();
            let arguments = arguments_of(&program.window_passes()[0], 0..9_000, &ProgramInput::Generated);
            assert_eq!(argument_rows(&arguments), 3, "{key}");
            arguments.batches
        });
        assert_eq!(typed, tree, "{key}");
    }
}

#[test]
fn shard_omits_duplicates_beyond_the_limits_on_keys_while_that_pays() {
    // Two rows per key add 2,048 keys to a block. Block 49 exceeds 100,000 keys, and block 3 exceeds 4 MiB.
    let long = format!(r#""{}" + str(i - i % 2)"#, "x".repeat(800));
    let rows = |blocks: u64| blocks * BLOCK_ROWS;
    for (key, seen, expected) in [
        ("i - i % 2".to_owned(), rows(51), rows(51) / 2),
        (long, rows(7), rows(7) / 2),
        // The key of the first row is forgotten, and so kept again.
        (format!("if(i == {}, 0, i - i % 2)", rows(50)), rows(51), rows(51) / 2 + 1),
        // The search ends after its trial, before the duplicates begin.
        (format!("min(i, {})", rows(9)), rows(11), rows(11)),
    ] {
        let spec = JobSpec { unique: Some(vec![key]), on_error: OnError::Fail, ..sweep("i", seen as i64, None) };
        let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
        let kept = argument_rows(&arguments_of(&program.window_passes()[0], 0..seen, &ProgramInput::Generated));
        assert_eq!(kept as u64, expected);
    }
}

#[test]
fn ordered_calls_match_their_definition() {
    let rank: fn(i64) -> i64 = |i| 1 + i % 10 * 600;
    for (formula, model) in [
        ("rank(i % 10, str(i % 3))", rank),
        ("lead(i, 2, i % 3)", |i| i - 6),
        ("over(first(i), i % 3)", |i| 17_997 + i % 3),
    ] {
        let expected = Vec::from_iter((BLOCK_ROWS as i64..18_000).map(model));
        for route in [Route::Encoded, Route::Whole] {
            assert!(results(&sweep(formula, 18_000, Some("i")), 18_000, route) == expected, "{formula}, {route:?}");
        }
    }
}

#[test]
fn ordered_overflow_names_the_input_row() {
    let spec = sweep("cumsum(if(i < 100, 9223372036854775807, 0))", 18_000, Some("i"));
    assert!(matches!(swept(&spec, 18_000, Route::Encoded), Err(WindowError::Overflow(_, 99))));
}

/// Returns a job over a Parquet file with the row indexes `i` and the strings `s`.
fn text_job(formula: &str, texts: impl Iterator<Item = Option<String>>) -> (JobSpec, ProgramInput) {
    let texts: ArrayRef = Arc::new(arrow_array::StringArray::from_iter(texts));
    let indexes: ArrayRef = Arc::new(Int64Array::from_iter_values(0..texts.len() as i64));
    let table = RecordBatch::try_from_iter([("i", indexes), ("s", texts)]).unwrap();
    let mut writer = parquet::arrow::ArrowWriter::try_new(tempfile::tempfile().unwrap(), table.schema(), None).unwrap();
    writer.write(&table).unwrap();
    let file = writer.into_inner().unwrap();
    let len = file.metadata().unwrap().len();
    let kind = JobKind::Map {
        formula: formula.into(),
        condition: None,
        name: "result".into(),
        schema: infer_types(TableFormat::Parquet, table.schema_ref(), 0).unwrap().schema,
        input: TableInput::Shared { path: "/table".into(), version: None },
    };
    let file = Arc::new(TableFile::new(String::new(), file, None).unwrap());
    (JobSpec { format: RowFormat::Csv, ..JobSpec::new(kind) }, ProgramInput::File { file, offset: 0, len })
}

#[test]
fn keys_that_keep_their_dictionaries_match_encoded_chunks() {
    // The blocks in the middle have too many strings to keep a dictionary.
    let text = |row: usize| (row % 7 != 3).then(|| format!("é{}", if row / 9_000 == 2 { row % 600 } else { row % 5 }));
    let key = r#"if(i < 13000, if(i % 3 == 0, "", "x"), s)"#;
    for formula in [
        format!("cumsum(i, {key})"),
        format!("over(max({key}), {key}, i % 2)"),
        format!("rank(i % 13, {key}, dec(i % 2))"),
        format!("lead({key}, 2)"),
        "row_number(s)".into(),
    ] {
        let (spec, input) = text_job(&formula, (0..36_000).map(text));
        let expected = output_of(&spec, &input, 36_000, Route::Encoded).unwrap();
        for route in [Route::Partitions(u64::MAX), Route::Whole] {
            assert!(output_of(&spec, &input, 36_000, route).unwrap() == expected, "{formula}, {route:?}");
        }
    }
}

#[test]
fn few_distinct_strings_keep_their_dictionary() {
    let (spec, input) = text_job("cumsum(i, s)", (0..5_000).map(|row| Some((row % 5).to_string())));
    let program = JobProgram::compile(&spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
    let arguments = arguments_of(&program.window_passes()[0], 0..5_000, &input);
    assert!(is_coded(arguments.batches[0].column(2)));
}

/// Runs a job's first stage over one block in `mebibytes` of memory. Returns the first string column of its output.
fn first_stage_texts(spec: &JobSpec, input: &ProgramInput, mebibytes: u64) -> Vec<Option<String>> {
    let job = JobProgram::compile(spec, &FormulaLimits::default(), TierChoice::Auto).unwrap();
    let program = job.window_passes().first().map_or(&job, |pass| &pass.arguments);
    let (memory, mut texts) = (RunMemory::new(ByteBudget::new("memory", mebibytes << 20)), Vec::new());
    let mut next = 0;
    while next < BLOCK_ROWS {
        let output = program.run(next..BLOCK_ROWS, input, &Arc::default(), &memory).unwrap();
        next = BLOCK_ROWS - output.rows_left;
        for batch in decode_messages(&[Bytes::copy_from_slice(program.header()), output.bytes]).unwrap().1 {
            let column = batch.columns().iter().find_map(|column| column.as_string_opt::<i32>()).unwrap();
            texts.extend(column.iter().map(|text| text.map(str::to_owned)));
        }
    }
    texts
}

fn long_texts() -> impl Iterator<Item = Option<String>> {
    (0..BLOCK_ROWS).map(|row| Some(row.to_string() + &"x".repeat(12_000)))
}

#[test]
fn arrow_output_is_not_charged_twice() {
    let (spec, input) = text_job("i", long_texts());
    let spec = JobSpec { format: RowFormat::Arrow, ..spec };
    assert!(first_stage_texts(&spec, &input, 256).into_iter().eq(long_texts()));
}

#[test]
fn null_arguments_are_not_charged_as_strings() {
    let texts = (0..BLOCK_ROWS).map(|row| (row == 0).then(|| "x".repeat(2_000)));
    let (spec, input) = text_job("fill_forward(s)", texts.clone());
    assert!(first_stage_texts(&spec, &input, 8).into_iter().eq(texts));
}

#[test]
fn repeated_long_values_are_stored_once() {
    let text = |row: i64| (row % 7 != 3).then(|| (row / 50).to_string().repeat(1_000));
    let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(1..=200));
    let texts: ArrayRef = Arc::new(arrow_array::StringArray::from_iter((0..200).map(text)));
    let batch = RecordBatch::try_from_iter([("row", numbers), ("s", texts)]).unwrap();
    let [late, early] = [100, 0].map(|first| NumberedRows::new(&[batch.slice(first, 100)]).unwrap().unwrap());
    let values = window_values(batch.schema_ref(), &[&late, &early], &(10..190));
    let Values { column: Column::String(texts), states, .. } = &values.calls[0] else { panic!("no strings") };
    let found = |at: &u32| (states[*at as usize] == RowState::Valid).then(|| texts[*at as usize].to_owned());
    assert!(values.positions.iter().map(found).eq((10..190).map(text)));
    assert!(texts.memory_bytes() < 6_000);
}
