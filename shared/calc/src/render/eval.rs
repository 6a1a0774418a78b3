//! Formats the results of `eval`: as one JSON object per formula, and as the other formats that are derived from that
//! JSON.

use quipu_formula::FormulaError;
use quipu_kernel::calendar::{parse_date, parse_timestamp};
use quipu_spec::decimal::Decimal;
use quipu_spec::error::{Code, CodeText, ErrorKind};
use quipu_spec::job::{Scalar, named_float};
use quipu_table::render::{Cell, end_csv_line, write_csv_text, write_json, write_json_text, write_plain};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Why a formula has no value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EvalFailure {
    /// Stable code, such as `unknown_variable`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub code: CodeText,
    /// Human-readable message.
    pub message: String,
    /// Line in the formula, from 1, where known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<u32>,
    /// Column in characters, from 1, where known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub column: Option<u32>,
}

impl From<&FormulaError> for EvalFailure {
    fn from(error: &FormulaError) -> Self {
        Self { code: error.code.into(), message: error.message.clone(), line: error.line, column: error.column }
    }
}

impl EvalFailure {
    /// Whether the formula was rejected before evaluation, for example because it does not parse.
    pub fn is_refusal(&self) -> bool {
        self.code.parse::<Code>().map_or(true, |code| code.kind() != ErrorKind::Evaluation)
    }
}

/// The type of a value in the results of `eval`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum ValueType {
    Int,
    Float,
    Boolean,
    String,
    Tuple,
    Empty,
    Date,
    Timestamp,
    Decimal,
}

impl ValueType {
    fn from_scalar(value: &Scalar) -> Self {
        match value {
            Scalar::Int(_) => Self::Int,
            Scalar::Float(_) => Self::Float,
            Scalar::Boolean(_) => Self::Boolean,
            Scalar::String(_) => Self::String,
            Scalar::Tuple(_) => Self::Tuple,
            Scalar::Empty => Self::Empty,
            Scalar::Date(_) => Self::Date,
            Scalar::Timestamp(_) => Self::Timestamp,
            Scalar::Decimal(_) => Self::Decimal,
        }
    }

    /// Returns the type's name, as evalexpr's `typeof` reports it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Int => "int",
            Self::Float => "float",
            Self::Boolean => "boolean",
            Self::String => "string",
            Self::Tuple => "tuple",
            Self::Empty => "empty",
            Self::Date => "date",
            Self::Timestamp => "timestamp",
            Self::Decimal => "decimal",
        }
    }
}

/// A parsed line of `eval`'s results.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EvalOutcome {
    /// The index of the formula, from 0.
    pub index: u64,
    /// The formula's value or failure.
    #[serde(flatten)]
    pub result: EvalResult,
}

impl EvalOutcome {
    /// Creates the outcome of formula `index`.
    pub fn new(index: u64, result: Result<Scalar, EvalFailure>) -> Self {
        let result = match result {
            Ok(value) => {
                let mut json = Vec::new();
                write_json(&mut json, &value);
                // The default is never used, because `write_json` always writes valid JSON.
                EvalResult::Value {
                    ty: ValueType::from_scalar(&value),
                    value: serde_json::from_slice(&json).unwrap_or_default(),
                }
            }
            Err(error) => EvalResult::Failed { error },
        };
        Self { index, result }
    }

    /// Returns the value or the failure, or `None` if the value does not match its type. Within a tuple, the strings
    /// `"NaN"` and `"inf"` are read as floats, because JSON output does not distinguish them from those floats.
    pub fn into_result(self) -> Option<Result<Scalar, EvalFailure>> {
        match self.result {
            EvalResult::Value { ty, value } => scalar_of(ty, &value).map(Ok),
            EvalResult::Failed { error } => Some(Err(error)),
        }
    }
}

/// The outcome of a formula.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum EvalResult {
    /// The formula has a value.
    Value {
        /// The value's type.
        #[serde(rename = "type")]
        ty: ValueType,
        /// The value as JSON.
        value: Value,
    },
    /// The formula failed.
    Failed {
        /// The reason for the failure.
        error: EvalFailure,
    },
}

/// Writes a line: `{"index":0,"type":"int","value":16}` or
/// `{"index":3,"error":{"code":"..","message":"..","line":1,"column":3}}`.
pub fn write_eval_line(out: &mut Vec<u8>, index: u64, result: &Result<Scalar, EvalFailure>) {
    write_eval_object(out, index, result);
    out.push(b'\n');
}

/// Writes the JSON object of [`write_eval_line`], without the line end.
pub fn write_eval_object(out: &mut Vec<u8>, index: u64, result: &Result<Scalar, EvalFailure>) {
    out.extend_from_slice(b"{\"index\":");
    out.extend_from_slice(itoa::Buffer::new().format(index).as_bytes());
    out.push(b',');
    match result {
        Ok(value) => write_typed_value(out, value),
        Err(EvalFailure { code, message, line, column }) => {
            out.extend_from_slice(b"\"error\":{\"code\":");
            write_json_text(out, code);
            out.extend_from_slice(b",\"message\":");
            write_json_text(out, message);
            for (key, number) in [("line", line), ("column", column)] {
                if let Some(number) = number {
                    out.extend_from_slice(format!(",\"{key}\":{number}").as_bytes());
                }
            }
            out.push(b'}');
        }
    }
    out.push(b'}');
}

/// Writes the JSON members for a value's type and content, as in `"type":"int","value":16`, without braces.
pub fn write_typed_value(out: &mut Vec<u8>, value: &Scalar) {
    // Write each common type as one literal. A constant-length copy avoids a `memcpy` call, which speeds up long
    // batches.
    match value {
        Scalar::Int(_) => out.extend_from_slice(br#""type":"int","value":"#),
        Scalar::Float(_) => out.extend_from_slice(br#""type":"float","value":"#),
        Scalar::Boolean(true) => return out.extend_from_slice(br#""type":"boolean","value":true"#),
        Scalar::Boolean(false) => return out.extend_from_slice(br#""type":"boolean","value":false"#),
        _ => {
            out.extend_from_slice(b"\"type\":\"");
            out.extend_from_slice(quipu_table::render::type_name(value).as_bytes());
            out.extend_from_slice(b"\",\"value\":");
        }
    }
    write_json(out, value);
}

/// Converts the JSON `value` of a result line to a scalar. Returns `None` if the value does not match `ty`.
fn scalar_of(ty: ValueType, value: &Value) -> Option<Scalar> {
    match ty {
        ValueType::Int => value.as_i64().map(Scalar::Int),
        ValueType::Float => float_of(value).map(Scalar::Float),
        ValueType::Boolean => value.as_bool().map(Scalar::Boolean),
        ValueType::String => value.as_str().map(|text| Scalar::String(text.to_string())),
        ValueType::Tuple => value.as_array().map(|values| Scalar::Tuple(values.iter().map(element_of).collect())),
        ValueType::Empty => value.is_null().then_some(Scalar::Empty),
        ValueType::Date => parse_date(value.as_str()?.as_bytes()).map(Scalar::Date),
        ValueType::Timestamp => parse_timestamp(value.as_str()?.as_bytes()).map(Scalar::Timestamp),
        ValueType::Decimal => Decimal::parse(value.as_str()?.as_bytes()).map(Scalar::Decimal),
    }
}

fn float_of(value: &Value) -> Option<f64> {
    match value.as_str() {
        Some(name) => named_float(name),
        None => value.as_f64(),
    }
}

/// Converts a tuple's element by its JSON type. The ambiguous texts `NaN` and `inf` are read as floats.
fn element_of(value: &Value) -> Scalar {
    match value {
        Value::Null | Value::Object(_) => Scalar::Empty,
        Value::Bool(value) => Scalar::Boolean(*value),
        Value::Array(values) => Scalar::Tuple(values.iter().map(element_of).collect()),
        Value::Number(number) if number.is_i64() => Scalar::Int(number.as_i64().unwrap_or_default()),
        Value::Number(number) => Scalar::Float(number.as_f64().unwrap_or(f64::NAN)),
        Value::String(text) => match float_of(value) {
            Some(float) => Scalar::Float(float),
            None => Scalar::String(text.clone()),
        },
    }
}

/// Returns the value as human-readable text without a line end, or an empty string for a failed formula.
pub fn plain_of(outcome: &EvalOutcome) -> String {
    let EvalResult::Value { ty, value } = &outcome.result else { return String::new() };
    let Some(scalar) = scalar_of(*ty, value) else { return value.to_string() };
    let mut out = Vec::new();
    write_plain(&mut out, &scalar);
    String::from_utf8_lossy(&out).into_owned()
}

/// The header line of results as CSV.
pub const EVAL_CSV_HEADER: &str = "index,type,value,code,message\n";

/// Returns the outcome as a CSV record with a line end: index, type, value, error code and error message.
pub fn csv_of(outcome: &EvalOutcome) -> String {
    let mut out = outcome.index.to_string().into_bytes();
    out.push(b',');
    match &outcome.result {
        EvalResult::Value { ty, value } => {
            out.extend_from_slice(ty.name().as_bytes());
            out.push(b',');
            match scalar_of(*ty, value) {
                Some(scalar) => Cell::from(&scalar).csv(&mut out, b','),
                None => write_csv_text(&mut out, value.to_string().as_bytes(), b','),
            }
            out.extend_from_slice(b",,");
        }
        EvalResult::Failed { error } => {
            out.extend_from_slice(b",,");
            write_csv_text(&mut out, error.code.as_bytes(), b',');
            out.push(b',');
            write_csv_text(&mut out, error.message.as_bytes(), b',');
        }
    }
    end_csv_line(&mut out, 0);
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::{EvalFailure, EvalOutcome, EvalResult, ValueType, csv_of, plain_of, write_eval_line};
    use proptest::prelude::{any, prop_assert_eq, proptest};
    use quipu_spec::error::CodeText;
    use quipu_spec::job::Scalar;

    fn line(index: u64, result: Result<Scalar, EvalFailure>) -> String {
        let mut out = Vec::new();
        write_eval_line(&mut out, index, &result);
        String::from_utf8(out).unwrap()
    }

    fn outcome(result: Result<Scalar, EvalFailure>) -> EvalOutcome {
        serde_json::from_str(&line(7, result)).unwrap()
    }

    fn failure(line: Option<u32>, column: Option<u32>) -> EvalFailure {
        EvalFailure { code: CodeText::received("div_by_zero"), message: "1/0, \"really\"".into(), line, column }
    }

    #[test]
    fn eval_results_are_written_as_the_documented_json_lines() {
        assert_eq!(line(0, Ok(Scalar::Int(16))), "{\"index\":0,\"type\":\"int\",\"value\":16}\n");
        assert_eq!(line(1, Ok(Scalar::Float(1.0))), "{\"index\":1,\"type\":\"float\",\"value\":1.0}\n");
        assert_eq!(line(2, Ok(Scalar::Empty)), "{\"index\":2,\"type\":\"empty\",\"value\":null}\n");
        assert_eq!(
            line(3, Err(failure(Some(1), Some(3)))),
            "{\"index\":3,\"error\":{\"code\":\"div_by_zero\",\"message\":\"1/0, \\\"really\\\"\",\"line\":1,\"column\":3}}\n"
        );
        assert!(line(3, Err(failure(None, None))).ends_with("really\\\"\"}}\n"));
    }

    #[test]
    fn eval_result_lines_are_parsed_back() {
        let value = outcome(Ok(Scalar::Float(f64::INFINITY)));
        assert_eq!(value.result, EvalResult::Value { ty: ValueType::Float, value: "inf".into() });
        assert_eq!(outcome(Ok(Scalar::Empty)).index, 7);
        let failed = outcome(Err(failure(Some(2), None)));
        assert_eq!(failed.result, EvalResult::Failed { error: failure(Some(2), None) });
        let again: EvalOutcome = serde_json::from_str(&serde_json::to_string(&failed).unwrap()).unwrap();
        assert_eq!(again, failed);
        assert!(serde_json::from_str::<EvalOutcome>("{\"index\":1}").is_err());
    }

    #[test]
    fn eval_outcome_round_trips_through_json() {
        let tuple =
            vec![Scalar::Int(-1), Scalar::Float(2.0), Scalar::String("NaN".into()), Scalar::Tuple(vec![Scalar::Empty])];
        let values = [
            Scalar::Int(i64::MIN),
            Scalar::Float(1e16),
            Scalar::Float(5e-324),
            Scalar::Float(-0.0),
            Scalar::Float(f64::NAN),
            Scalar::Float(f64::NEG_INFINITY),
            Scalar::Boolean(true),
            Scalar::String("NaN".into()),
            Scalar::Tuple(tuple),
            Scalar::Empty,
        ];
        let results = values.into_iter().map(Ok).chain([Err(failure(Some(1), Some(3))), Err(failure(None, None))]);
        for result in results {
            let read = outcome(result.clone());
            assert_eq!(EvalOutcome::new(7, result.clone()), read);
            assert_eq!(line(7, read.into_result().expect("fits its type")), line(7, result));
        }
    }

    proptest! {
        #[test]
        fn floats_round_trip_bit_identically(bits in any::<u64>()) {
            let float = f64::from_bits(bits);
            if let Some(Ok(Scalar::Float(read))) = outcome(Ok(Scalar::Float(float))).into_result() {
                prop_assert_eq!(read.to_bits(), if float.is_nan() { f64::NAN.to_bits() } else { bits });
            } else {
                panic!("{float} was not read back as a float");
            }
        }
    }

    #[test]
    fn plain_and_csv_output_are_derived_from_the_json_line() {
        let tuple = Scalar::Tuple(vec![
            Scalar::Int(1),
            Scalar::Float(2.0),
            Scalar::Float(f64::NAN),
            Scalar::String("a\"b".into()),
            Scalar::Tuple(vec![Scalar::Empty]),
        ]);
        let table = [
            (Scalar::Int(i64::MIN), "-9223372036854775808", "-9223372036854775808"),
            (Scalar::Float(8.0), "8", "8.0"),
            (Scalar::Float(-0.0), "-0", "-0.0"),
            (Scalar::Float(f64::NAN), "NaN", "NaN"),
            (Scalar::Float(f64::NEG_INFINITY), "-inf", "-inf"),
            (Scalar::Boolean(true), "true", "true"),
            (Scalar::String("NaN".into()), "NaN", "NaN"),
            (Scalar::String("a,b".into()), "a,b", "\"a,b\""),
            (Scalar::Empty, "", ""),
            (tuple, "(1, 2, NaN, \"a\\\"b\", (()))", "\"(1, 2, NaN, \"\"a\\\"\"b\"\", (()))\""),
        ];
        for (value, plain, csv) in table {
            let ty = quipu_table::render::type_name(&value);
            let outcome = outcome(Ok(value));
            assert_eq!(plain_of(&outcome), plain);
            assert_eq!(csv_of(&outcome), format!("7,{ty},{csv},,\n"));
        }
        let failed = outcome(Err(failure(None, None)));
        assert_eq!(plain_of(&failed), "");
        assert_eq!(csv_of(&failed), "7,,,div_by_zero,\"1/0, \"\"really\"\"\"\n");
    }

    #[test]
    fn mistyped_value_is_shown_as_json() {
        let outcome: EvalOutcome = serde_json::from_str(r#"{"index":0,"type":"int","value":"x"}"#).unwrap();
        assert_eq!(plain_of(&outcome), "\"x\"");
        assert_eq!(csv_of(&outcome), "0,int,\"\"\"x\"\"\",,\n");
    }

    proptest! {
        #[test]
        fn numbers_in_plain_output_round_trip_bit_identically(int in any::<i64>(), float in any::<f64>()) {
            prop_assert_eq!(plain_of(&outcome(Ok(Scalar::Int(int)))), int.to_string());
            let plain: f64 = plain_of(&outcome(Ok(Scalar::Float(float)))).parse().unwrap();
            prop_assert_eq!(plain.is_nan(), float.is_nan());
            prop_assert!(float.is_nan() || plain.to_bits() == float.to_bits());
        }

        #[test]
        fn strings_in_plain_output_are_unchanged(text in any::<String>()) {
            prop_assert_eq!(plain_of(&outcome(Ok(Scalar::String(text.clone())))), text);
        }
    }

    use proptest::prelude::prop_assert;
}
