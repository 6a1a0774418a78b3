//! Compares the reading of a request in one pass with serde_json.

use crate::eval::EvalRequest;
use quipu_spec::job::Scalar;
use serde_json::Value;

/// Reads `json` in one pass, and checks that deserialising it gives the same request.
fn read(json: &[u8]) -> Option<EvalRequest> {
    let request = EvalRequest::from_valid_json(json)?;
    let deserialised = serde_json::from_slice::<EvalRequest>(json);
    assert_eq!(format!("Ok({request:?})"), format!("{deserialised:?}"), "{}", String::from_utf8_lossy(json));
    Some(request)
}

fn scalar(value: Value) -> Scalar {
    match value {
        Value::Number(number) => number.as_i64().map_or_else(|| number.as_f64().unwrap().into(), Scalar::Int),
        Value::Bool(boolean) => boolean.into(),
        Value::String(text) => text.into(),
        Value::Array(values) => Scalar::Tuple(values.into_iter().map(scalar).collect()),
        Value::Null | Value::Object(_) => Scalar::Empty,
    }
}

/// Returns numbers of 1 to 20 digits, with the point at each position.
fn numbers() -> Vec<String> {
    let mut numbers = Vec::new();
    for seed in 1..300_u64 {
        let digits = (seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (seed % 50)).to_string();
        numbers.extend((1..digits.len()).map(|point| format!("{}.{}", &digits[..point], &digits[point..])));
        numbers.extend([format!("-0.{digits}"), format!("-{digits}"), digits]);
    }
    numbers
}

#[test]
fn untagged_values_are_parsed_like_serde_json() {
    let edges = "0 -0 -0.0 0.0 1e3 1E+3 -2.5e-320 1e-999 9223372036854775807 9223372036854775808 -9223372036854775808 \
                 -9223372036854775809 18446744073709551617 0.00000000000001 true false null \"\" \"é,]}\"";
    for value in edges.split(' ').map(str::to_owned).chain(numbers()) {
        let json = format!("{{ \"a\" : {value} ,\"b\":[{value},\n{value}\t],\"c\":[ ],\"d\":{value}}}");
        let request = read(format!(r#"{{"formula":"a","variables":{json}}}"#).as_bytes()).unwrap();
        let members: serde_json::Map<_, _> = serde_json::from_str(&json).unwrap();
        let expected = Vec::from_iter(members.into_iter().map(|(name, value)| (name, scalar(value))));
        assert_eq!(format!("{:?}", request.variables.0), format!("{expected:?}"));
    }
}

#[test]
fn decimals_stay_exact_when_types_are_declared_after_the_values() {
    for number in numbers().into_iter().chain(["100.0", "0.00", "0.00000000000001"].map(str::to_owned)) {
        let json = format!(r#"{{"formula":"a","variables":{{"a":{number}}},"types":{{"a":"decimal"}}}}"#);
        let Scalar::Decimal(decimal) = read(json.as_bytes()).unwrap().variables.0[0].1 else { panic!("{number}") };
        let expected = if number.contains('.') { number.trim_end_matches('0').trim_end_matches('.') } else { &number };
        assert_eq!(decimal.to_string(), expected);
    }
}

#[test]
fn request_fields_are_accepted_in_any_order() {
    let (long, types) = ("1.000000000000000001", r#""types":{"v.a":"decimal","v-":"decimal"}"#);
    for (formula, value) in [
        ("v", r#"{"date":"2024-02-29"}"#),
        ("v.date", r#"{"date":"2024-02-29"}"#),
        ("v.date", r#"{"date":"soon"}"#),
        ("v.a", &format!(r#"{{"b":[{{}}],"a":{long}}}"#)),
        ("v", long),
    ] {
        let formula = format!(r#""formula":"{formula}""#);
        let (variables, columns) =
            (format!(r#""variables":{{"v":{value}}}"#), format!(r#""columns":{{"v":[{value}]}}"#));
        for members in [
            format!("{formula},{variables}"),
            format!("{variables},{formula}"),
            format!("{formula},{columns}"),
            format!("{columns},{formula}"),
            format!(r#""evaluations":[{{{formula},{variables}}},{{{variables},{formula}}}]"#),
            format!(r#""evaluations":[{{{formula}}}],{variables}"#),
        ] {
            assert!(read(format!("{{{members},{types}}}").as_bytes()).is_some(), "{members}");
        }
    }
}

#[test]
fn fast_reader_agrees_with_serde_on_every_mutated_request_it_accepts() {
    for json in [
        r#"{"formula":"a\"é","columns":{"a":[-10.5,2e99,0],"b":[true,null,"x\n"]},"variables":{"c":false}}"#,
        r#"{"variables":{"a":"1.5","b":1.10},"types":{"a":"decimal"},"numbers":"float","cache":true,"formula":"a"}"#,
        r#"{"formula":"a","symbols":{"vars_only":[["b","list(decimal)"]]},"variables":{"a":[1.10]},"strict":true,"namespace":"n"}"#,
        r#"{"evaluations":[{"formula":"a.b","variables":{"a":[{"b":{"int":1},"c":-1e2,"d":[null],"e":"x"},[]]}}]}"#,
    ] {
        let json = json.as_bytes();
        assert!(read(json).is_some());
        for at in 0..json.len() {
            for new in b" \n\x0c,:[]{}\"\\-+.09eab\xff".chunks(1).chain([&b""[..], &b"\"formula\":\"b\","[..]]) {
                read(&[&json[..at], new, &json[at + 1..]].concat());
                read(&[&json[..=at], new, &json[at + 1..]].concat());
            }
            assert!(read(&json[..at]).is_none());
        }
    }
}
