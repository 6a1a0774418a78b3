use super::state::CallState;
use super::*;
use arrow_array::Int64Array;
use arrow_array::types::Int64Type;
use arrow_schema::DataType;
use quipu_calc::windows::{WindowCall, WindowFunction};

const ROWS: usize = 200;

fn value(row: usize) -> Option<i64> {
    (row % 7 > 1).then_some(row as i64 * 7919 % 101 - 50)
}

fn group(row: usize) -> usize {
    row * row % 5
}

/// Computes a call in batches of 25 rows.
fn computed(function: WindowFunction, rows: usize) -> Vec<Option<i64>> {
    let call = WindowCall { rows, ..WindowCall::new("", function) };
    let (mut state, mut all) = (CallState::new(&call), vec![None; ROWS]);
    for step in (0..ROWS).step_by(25) {
        let first = if function == WindowFunction::Lead { ROWS - 25 - step } else { step };
        let batch = first..first + 25;
        let arguments: ArrayRef = Arc::new(Int64Array::from_iter(batch.clone().map(value)));
        let values =
            state.compute(&arguments, &Vec::from_iter(batch.clone().map(group)), &DataType::Int64).unwrap().unwrap();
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
