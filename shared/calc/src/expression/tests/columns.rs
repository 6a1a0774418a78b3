//! Tests of evaluating and reducing slices and batches.

use crate::{Column, ColumnError, ColumnRef, ColumnType, Compiler, Scalar};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int32Type};
use arrow_array::{Array, ArrayRef, DictionaryArray, Float32Array, Float64Array, Int32Array, RecordBatch, StringArray};
use arrow_schema::DataType;
use std::sync::Arc;

fn compiler() -> Compiler {
    Compiler::new().column("x", ColumnType::Float).column("n", ColumnType::Int).column("name", ColumnType::String)
}

fn batch(columns: &[(&str, ArrayRef)]) -> RecordBatch {
    RecordBatch::try_from_iter(columns.iter().cloned()).unwrap()
}

#[test]
fn failed_row_in_a_later_block_is_reported_with_its_row_number() {
    let x: Vec<f64> = (0..10_000).map(f64::from).collect();
    let n: Vec<i64> = (0..10_000).collect();
    let nulls: Vec<bool> = n.iter().map(|n| n % 1000 == 1).collect();
    let expression = compiler().compile("100 / (n - 5000) + floor(x)").unwrap();
    let columns = [ColumnRef::from(&x).with_nulls(&nulls), (&n).into()];
    let result = expression.column_evaluator().evaluate(&columns).unwrap();
    assert_eq!(result.valid.iter().filter(|valid| !**valid).count(), 11);
    assert_eq!((result.errors[0].row, result.errors[0].code.as_str()), (5000, "division_by_zero"));
    assert_eq!((result.get(5002), result.get(1), result.get(10_000)), (Some(Scalar::Float(5052.0)), None, None));
    let array = result.into_arrow().unwrap();
    assert_eq!((array.null_count(), array.as_primitive::<Float64Type>().value(9999)), (11, 9999.0));
}

#[test]
fn batch_columns_are_matched_by_name() {
    let keys: DictionaryArray<Int32Type> = vec![Some("a"), None, Some("b")].into_iter().collect();
    let batch = batch(&[
        ("unread", Arc::new(StringArray::from(vec!["", "", ""]))),
        ("name", Arc::new(keys)),
        ("n", Arc::new(Int32Array::from(vec![1, 2, 3]))),
        ("x", Arc::new(Float32Array::from(vec![0.5, 1.5, 2.5]))),
    ]);
    let mut sum = compiler().compile("x + n").unwrap().column_evaluator();
    assert_eq!(sum.evaluate_batch(&batch).unwrap().values, Column::Float(vec![1.5, 3.5, 5.5]));
    let mut text = compiler().compile("name + \"!\"").unwrap().column_evaluator();
    let array = text.evaluate_batch(&batch).unwrap().into_arrow().unwrap();
    let texts: Vec<Option<&str>> = array.as_string::<i32>().iter().collect();
    assert_eq!(texts, [Some("a!"), None, Some("b!")]);
    let by_schema = Compiler::new().arrow_columns(&batch.schema()).compile("len(name) + n").unwrap();
    let result = by_schema.column_evaluator().evaluate_batch(&batch).unwrap();
    assert_eq!((result.get(2), result.get(1)), (Some(Scalar::Int(4)), None));
}

#[test]
fn mismatched_columns_are_rejected() {
    let expression = compiler().compile("x + n").unwrap();
    let mut evaluator = expression.column_evaluator();
    let (x, n) = ([1.0, 2.0], [1_i64]);
    let error = evaluator.evaluate(&[(&x).into(), (&n).into()]).unwrap_err();
    assert_eq!(error, ColumnError::WrongLength { name: "n".into(), wanted: 2, given: 1 });
    assert_eq!(evaluator.evaluate(&[(&x).into()]).unwrap_err(), ColumnError::Missing("n".into()));
    let nulls = [false];
    let short = ColumnRef::from(&[1_i64, 2]).with_nulls(&nulls);
    assert!(matches!(evaluator.evaluate(&[(&x).into(), short]), Err(ColumnError::WrongLength { given: 1, .. })));
    assert!(matches!(evaluator.evaluate(&[(&x).into(), (&x).into()]), Err(ColumnError::WrongType { .. })));
    let batch =
        batch(&[("x", Arc::new(Float64Array::from(vec![1.0]))), ("n", Arc::new(Float64Array::from(vec![1.0])))]);
    assert!(matches!(evaluator.evaluate_batch(&batch), Err(ColumnError::WrongType { .. })));
    assert!(evaluator.evaluate(&[(&[] as &[f64]).into(), (&[] as &[i64]).into()]).unwrap().valid.is_empty());
}

#[test]
fn result_column_takes_the_type_of_its_valid_values() {
    let names: Vec<String> = (0..9000).map(|row| format!("n{row}")).collect();
    let n: Vec<i64> = (0..9000).collect();
    let evaluate = |text: &str, nulls: &[bool]| {
        let columns = [(&[0.0_f64; 9000]).into(), ColumnRef::from(&n).with_nulls(nulls), (&names).into()];
        compiler().compile(text).unwrap().column_evaluator().evaluate(&columns).unwrap()
    };
    // The first block has no value, so the second one determines the type.
    let late: Vec<bool> = n.iter().map(|n| *n < 5000).collect();
    let result = evaluate("str::from(n)", &late);
    assert_eq!((result.get(4999), result.get(5000)), (None, Some(Scalar::String("5000".into()))));
    assert!(matches!(result.values, Column::String(ref values) if values.len() == 9000));
    let early: Vec<bool> = n.iter().map(|n| *n >= 4096).collect();
    let result = evaluate("str::from(n)", &early);
    assert_eq!((result.get(4095), result.get(4096)), (Some(Scalar::String("4095".into())), None));
    assert_eq!(result.into_arrow().unwrap().null_count(), 9000 - 4096);
    let mixed = evaluate("if(n < 4500, n, name)", &[false; 9000]);
    assert_eq!(mixed.get(4499), Some(Scalar::Int(4499)));
    assert_eq!(mixed.get(8999), Some(Scalar::String("n8999".into())));
    assert_eq!(mixed.into_arrow().unwrap_err(), ColumnError::Mixed);
}

#[test]
fn aggregates_do_not_depend_on_chunking() {
    let x: Vec<f64> = (0..20_000).map(|row| f64::from(row).sin() * 1e3).collect();
    let n: Vec<i64> = (0..20_000).collect();
    let names = vec![""; 20_000];
    let nulls: Vec<bool> = n.iter().map(|n| n % 977 == 3).collect();
    let expression = compiler().compile("x + 1000 / (n - 7000)").unwrap();
    let reduce = |chunk_rows: usize| {
        let mut reducer = expression.reducer("count,sum,mean,stddev,min,argmax,quantile(0.9)").unwrap();
        for start in (0..n.len()).step_by(chunk_rows) {
            let rows = start..n.len().min(start + chunk_rows);
            // Chunks without nulls have no flags.
            let mut x = ColumnRef::from(&x[rows.clone()]);
            if nulls[rows.clone()].contains(&true) {
                x = x.with_nulls(&nulls[rows.clone()]);
            }
            reducer.push(&[x, (&n[rows.clone()]).into(), (&names[rows]).into()]).unwrap();
        }
        reducer.finish().unwrap()
    };
    let (whole, errors) = reduce(20_000);
    assert_eq!((whole["rows"].as_u64(), whole["failed"].as_u64(), errors[0].row), (Some(20_000), Some(1), 7000));
    assert_eq!(whole["result"]["count"].as_u64(), Some(20_000 - 21 - 1));
    for chunk_rows in [1, 333, 4095, 4097] {
        assert_eq!(reduce(chunk_rows), (whole.clone(), errors.clone()), "{chunk_rows}");
    }
}

#[test]
fn value_that_cannot_be_aggregated_fails_its_row() {
    let expression = compiler().compile("if(n == 2, name, n)").unwrap();
    let mut reducer = expression.reducer("sum").unwrap();
    let names = ["a"; 3];
    reducer.push(&[(&[0.0_f64; 3]).into(), (&[1_i64, 2, 3]).into(), (&names).into()]).unwrap();
    let (figures, errors) = reducer.finish().unwrap();
    assert_eq!((figures["result"]["sum"].as_i64(), figures["failed"].as_u64()), (Some(4), Some(1)));
    assert_eq!(errors[0].row, 1);
    assert!(expression.reducer("sum,nonsense").is_err());
}

#[test]
fn out_of_range_date_fails_its_row() {
    let compiler = Compiler::new().column("d", ColumnType::Date).column("t", ColumnType::Timestamp);
    let (days, moments) = ([0, i64::MAX, 31, i64::MIN], [-1, 0, i64::MAX, 0]);
    let nulls = [false, false, false, true];
    let columns = [ColumnRef::dates(&days).with_nulls(&nulls), ColumnRef::timestamps(&moments)];
    let later = compiler.compile("date_add(d, 1, \"month\")").unwrap().column_evaluator().evaluate(&columns).unwrap();
    assert_eq!((later.get(0), later.get(2)), (Some(Scalar::Date(31)), Some(Scalar::Date(59))));
    // An out-of-range value fails its row, as in a table, unless it is null.
    assert_eq!(later.errors.iter().map(|error| error.row).collect::<Vec<_>>(), [1]);
    let array = later.into_arrow().unwrap();
    assert_eq!((array.data_type(), array.null_count()), (&DataType::Date32, 2));
    let batch = batch(&[("d", array)]);
    let again = Compiler::new().arrow_columns(&batch.schema()).compile("d - 1").unwrap();
    assert_eq!(again.column_evaluator().evaluate_batch(&batch).unwrap().get(0), Some(Scalar::Date(30)));
}
