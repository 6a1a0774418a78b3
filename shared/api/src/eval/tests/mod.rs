//! Tests of the JSON formats of evaluation and check requests.

mod bodies;
mod documents;

use super::{CheckAnswer, CheckRequest, EvalRequest, EvalSubject, Numbers, Variables};
use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};
use quipu_calc::program::JobProgram;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, Scalar};

fn read(json: &str) -> Result<EvalRequest, String> {
    serde_json::from_str(json).map_err(|error| error.to_string())
}

fn variables(json: &str) -> Vec<(String, Scalar)> {
    serde_json::from_str::<Variables>(json).unwrap().0
}

#[test]
fn json_numbers_keep_their_type() {
    let read = variables(
        r#"{"a":2,"b":2.0,"c":2e0,"d":-9223372036854775808,"e":9223372036854775808,"f":true,"g":"NaN","h":null,
            "i":[1,[2.5,"x"]],"j":{"float":2},"k":{"float":"-inf"},"l":{"int":3},"m":{"tuple":[{"float":1}]},"n":{"date":"2024-02-29"}}"#,
    );
    let float = Scalar::Float;
    let expected = [
        Scalar::Int(2),
        float(2.0),
        float(2.0),
        Scalar::Int(i64::MIN),
        float(9_223_372_036_854_775_808.0),
        Scalar::Boolean(true),
        Scalar::String("NaN".into()),
        Scalar::Empty,
        Scalar::Tuple(vec![Scalar::Int(1), Scalar::Tuple(vec![float(2.5), Scalar::String("x".into())])]),
        float(2.0),
        float(f64::NEG_INFINITY),
        Scalar::Int(3),
        Scalar::Tuple(vec![float(1.0)]),
        Scalar::Date(19_782),
    ];
    assert_eq!(read.into_iter().map(|(_, value)| value).collect::<Vec<_>>(), expected);
}

#[test]
fn json_fields_determine_the_kind_of_evaluation_request() {
    let one = read(r#"{"formula":"a","variables":{"a":1}}"#).unwrap();
    assert_eq!((&one.subject, one.evaluations()), (&EvalSubject::One("a".into()), 1));
    let rows = read(r#"{"formula":"a+b","columns":{"a":[1,2],"b":[0.5,1.5]}}"#).unwrap();
    assert!(matches!(rows.subject, EvalSubject::Rows(..)) && rows.evaluations() == 2);
    let many = read(r#"{"evaluations":[{"formula":"1"},{"formula":"a","variables":{"a":1}}],"cache":true}"#).unwrap();
    assert!(many.cache && many.evaluations() == 2);
    for (json, said) in [
        ("{}", "give `formula`"),
        (r#"{"formula":"1","evaluations":[]}"#, "give `formula`"),
        (r#"{"columns":{"a":[1]}}"#, "give `formula`"),
        (r#"{"formula":"1","columns":{}}"#, "no column"),
        (r#"{"formula":"1","columns":{"a":[1],"b":[]}}"#, "one length"),
        (r#"{"formula":"1","variables":{"a":1,"b":2,"a":3}}"#, "\"a\" is given twice"),
        (r#"{"formula":"1","variables":{"a":{"b":3},"a.b":4}}"#, "twice"),
        (r#"{"formula":"1","variables":[]}"#, "an object of names and values"),
        (r#"{"formula":"1","formulas":[]}"#, "formulas"),
    ] {
        let error = read(json).unwrap_err();
        assert!(error.contains(said), "{json}: {error}");
    }
}

#[test]
fn values_are_converted_to_their_declared_types() {
    let read_all = |members: &str| {
        let json = format!(r#"{{"formula":"a","columns":{{"a":[1,2]}},"variables":{{"b":3,"c":"x"}}{members}}}"#);
        read(&json).map(|request| match request.subject {
            EvalSubject::Rows(_, columns) => (columns[0].1.clone(), request.variables.0[0].1.clone()),
            other => panic!("{other:?}"),
        })
    };
    let (ints, floats) = (vec![Scalar::Int(1), Scalar::Int(2)], vec![Scalar::Float(1.0), Scalar::Float(2.0)]);
    assert_eq!(read_all(""), Ok((ints.clone(), Scalar::Int(3))));
    assert_eq!(read_all(r#","numbers":"float""#), Ok((floats.clone(), Scalar::Float(3.0))));
    assert_eq!(read_all(r#","types":{"a":"float"}"#), Ok((floats, Scalar::Int(3))));
    assert_eq!(read_all(r#","numbers":"float","types":{"a":"int"}"#), Ok((ints, Scalar::Float(3.0))));
    let error = read_all(r#","types":{"c":"float"}"#).unwrap_err();
    assert!(error.contains("\"c\" must be float, but is string"), "{error}");
}

#[test]
fn variable_count_is_bounded() {
    let object = |count: usize| {
        let members: Vec<String> = (0..count).map(|index| format!("\"v{index}\":1")).collect();
        format!("{{{}}}", members.join(","))
    };
    assert_eq!(variables(&object(super::VARIABLES_MAX)).len(), super::VARIABLES_MAX);
    let error = serde_json::from_str::<Variables>(&object(super::VARIABLES_MAX + 1)).unwrap_err().to_string();
    assert!(error.contains("more than 1000 names"), "{error}");
}

fn scalars() -> impl Strategy<Value = Scalar> {
    let flat = prop_oneof![
        any::<i64>().prop_map(Scalar::Int),
        any::<f64>().prop_filter("NaN does not equal itself", |x| !x.is_nan()).prop_map(Scalar::Float),
        any::<bool>().prop_map(Scalar::Boolean),
        any::<String>().prop_map(Scalar::String),
        Just(Scalar::Empty),
    ];
    flat.prop_recursive(3, 16, 4, |inner| proptest::collection::vec(inner, 0..4).prop_map(Scalar::Tuple))
}

proptest! {
    #[test]
    fn requests_round_trip(value in scalars(), column in proptest::collection::vec(scalars(), 0..4)) {
        let variables = Variables(vec![("a".into(), value.clone()), ("b".into(), Scalar::Int(1))]);
        let one = EvalRequest::one("a+b", variables.clone());
        let rows = EvalRequest { subject: EvalSubject::Rows("c".into(), vec![("c".into(), column)]), ..one.clone() };
        for request in [one, rows] {
            let json = serde_json::to_string(&request).unwrap();
            prop_assert_eq!(read(&json).unwrap(), request);
        }
    }
}

fn check(json: &str) -> CheckAnswer {
    let request: CheckRequest = serde_json::from_str(json).unwrap();
    CheckAnswer::new(&request, &FormulaLimits::default())
}

#[test]
fn formula_check_reports_result_type_and_used_columns_and_cost() {
    let answer = check(r#"{"formula":"n / 2 + b","types":{"n":"int"},"variables":{"b":3}}"#);
    assert!(answer.valid && answer.errors.is_empty());
    assert_eq!((answer.ty, answer.columns.len()), (Some(ColumnType::Int), 1));
    assert!(answer.notes[0].contains("drops the fraction"), "{:?}", answer.notes);
    assert!(answer.cost_ns_per_row.unwrap() > 0.0 && answer.typed_form.unwrap().len() > 2);
    let text = check(r#"{"formula":"str::to_uppercase(name)","types":{"name":"string"}}"#);
    assert!(text.valid && text.ty == Some(ColumnType::String) && text.because.is_none() && text.typed_form.is_some());
    let tuple = check(r#"{"formula":"len((x, 2))"}"#);
    assert!(tuple.valid && tuple.because.is_some() && tuple.typed_form.is_none());
}

#[test]
fn checking_a_formula_gives_the_same_analysis_as_compiling_its_job() {
    // The last formula needs more live values than the interpreter can hold.
    let wide = (0..300).rev().fold("0".to_owned(), |rest, n| format!("x * {n} + ({rest})"));
    for formula in ["7 / 2", "x / 2", "2 ^ x ^ 2", "x * 0.5 + math::sin(x)", "len(str::from(x)) > 1", &wide[..]] {
        let axes = r#"[{"name":"x","values":{"int_range":{"start":0,"stop":9,"step":1}}}]"#;
        let spec = format!(r#"{{"kind":{{"sweep":{{"formula":"{formula}","name":"y","axes":{axes}}}}}}}"#);
        let limits = FormulaLimits::CEILING;
        let job = JobProgram::compile(&serde_json::from_str(&spec).unwrap(), &limits, TierChoice::Auto).unwrap();
        let request = format!(r#"{{"formula":"{formula}","types":{{"x":"int"}}}}"#);
        let answer = CheckAnswer::new(&serde_json::from_str(&request).unwrap(), &limits);
        let (facts, _) = job.facts().unwrap();
        assert_eq!((answer.ty, answer.because), (facts.result_type, facts.because), "{formula}");
        assert_eq!((answer.cost_ns_per_row, answer.typed_form), (Some(facts.cost_ns), facts.instructions), "{formula}");
        assert_eq!(answer.notes, job.notes(), "{formula}");
    }
}

#[test]
fn check_response_reports_type_errors() {
    let code = |json: &str| check(json).errors.first().map(|error| error.code.to_string());
    assert_eq!(code(r#"{"formula":"name > 3","types":{"name":"string"}}"#).as_deref(), Some("wrong_type"));
    assert_eq!(code(r#"{"formula":"x * 2","must_be":"boolean"}"#).as_deref(), Some("wrong_type"));
    assert_eq!(code(r#"{"formula":"x * 2 > 1","must_be":"boolean"}"#), None);
    let declared = check(r#"{"formula":"b / 2","variables":{"b":3},"symbols":{"vars_only":[["b","float"]]}}"#);
    assert_eq!((declared.errors, declared.ty), (Vec::new(), Some(ColumnType::Float)));
}

#[test]
fn error_for_an_assignment_as_condition_suggests_equality() {
    let error = check(r#"{"formula":" x = 5 ","must_be":"boolean"}"#).errors.remove(0);
    assert_eq!((error.column, error.length), (Some(2), Some(5)));
    assert!(error.message.contains("write == to compare"), "{}", error.message);
}

#[test]
fn disallowed_variable_causes_exactly_one_error() {
    let errors = check(r#"{"formula":"nmae == \"a\"","symbols":{"vars_only":[["name","string"]]}}"#).errors;
    assert_eq!(errors.iter().map(|error| error.code.as_str()).collect::<Vec<_>>(), ["variable_not_allowed"]);
}

#[test]
fn check_response_reports_error_positions() {
    let answer = check(r#"{"formula":"1 +"}"#);
    let error = &answer.errors[0];
    assert_eq!(
        (answer.valid, error.code.as_str(), error.column, error.length),
        (false, "unexpected_end", Some(4), Some(0))
    );
    let answer = check(r#"{"formula":"(\"é\" * a) + foo(1) + floor(2, 3, 4)"}"#);
    let positions: Vec<_> =
        answer.errors.iter().map(|error| (error.code.as_str(), error.column, error.length)).collect();
    let wanted = [
        ("wrong_type", Some(6), Some(1)),
        ("unknown_function", Some(13), Some(3)),
        ("wrong_argument_count", Some(22), Some(5)),
    ];
    assert_eq!((positions, answer.columns[0].name.as_str()), (wanted.to_vec(), "a"));
    let answer = check(r#"{"formula":"a + math::sin(1.0)","symbols":{"functions":"none"}}"#);
    assert_eq!(answer.errors[0].code, "function_not_allowed");
}

#[test]
fn strings_declared_as_dates_are_converted() {
    let types = [("d".to_owned(), ColumnType::Date), ("t".to_owned(), ColumnType::Timestamp)].into();
    let mut request =
        read(r#"{"formula":"d","variables":{"d":"2024-02-29","t":"1970-01-01T01:00:00+01:00"}}"#).unwrap();
    request.apply_types(Numbers::Written, &types).unwrap();
    assert_eq!(request.variables.0[0].1, Scalar::Date(19_782));
    assert_eq!(request.variables.0[1].1, Scalar::Timestamp(0));
    let mut request = read(r#"{"formula":"d","variables":{"d":"29.2.2024"}}"#).unwrap();
    assert!(request.convert(Numbers::Written, &types).unwrap_err().contains("must be date"));
    let symbols = r#"{"vars_only":[["d","date"]]}"#;
    let mut request =
        read(&format!(r#"{{"formula":"d","columns":{{"d":["1970-01-02",null]}},"symbols":{symbols}}}"#)).unwrap();
    request.declare();
    let EvalSubject::Rows(_, columns) = request.subject else { panic!("columns are rows") };
    assert_eq!(columns[0].1, [Scalar::Date(1), Scalar::Empty]);
}

#[test]
fn error_field_of_a_check_response_holds_the_first_error() {
    let answer = serde_json::to_value(check(r#"{"formula":"flor(1) + celi(2)"}"#)).unwrap();
    assert_eq!(answer["error"]["code"], "unknown_function");
    assert_eq!(answer["error"], answer["errors"][0]);
}

#[test]
fn json_objects_are_flattened_into_dotted_variable_names() {
    let text = r#"{"order":{"qty":3,"date":"x","ship":{"on":{"date":"1970-01-02"}}},"n":{"float":2}}"#;
    let Variables(read) = serde_json::from_str(text).unwrap();
    let expected = [
        ("order.qty", Scalar::Int(3)),
        ("order.date", "x".into()),
        ("order.ship.on", Scalar::Date(1)),
        ("n", 2.0.into()),
    ];
    assert_eq!(read, expected.map(|(name, value)| (name.to_owned(), value)));
}
