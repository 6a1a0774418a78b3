//! Tests of formulas over nested JSON documents.

use super::{check, read};
use crate::eval::EvalSubject;
use quipu_calc::formula::{Definitions, Evaluator, Formula, FormulaError, FormulaLimits, Symbols};
use quipu_spec::job::Scalar;

/// Evaluates a formula in a request with the further `members`. Returns each row's value as text, or its error.
fn rows(formula: &str, members: &str) -> Vec<String> {
    let text = format!(r#"coalesce(str({formula}), "null")"#);
    let mut request = read(&format!(r#"{{"formula":{text:?},{members}}}"#)).unwrap();
    request.declare();
    let limits = FormulaLimits::default();
    let evaluate = |row: usize| -> Result<Scalar, FormulaError> {
        let mut values = request.variables.0.clone();
        if let EvalSubject::Rows(_, columns) = &request.subject {
            values.extend(columns.iter().map(|(name, column)| (name.clone(), column[row].clone())));
        }
        let formula = Formula::parse_with(&text, &limits, &Definitions::from_policy(&request.symbols, &limits, &[])?)?;
        formula.check(&Symbols::new(&[], &values, &request.symbols))?;
        Evaluator::new(&formula, &[], &values, &limits).evaluate_once()
    };
    let shown = |row| match evaluate(row) {
        Ok(Scalar::String(text)) => text,
        other => other.unwrap_err().message,
    };
    (0..request.evaluations()).map(shown).collect()
}

/// Each case has a formula, the JSON of `v`, and the result.
fn assert_values(declarations: &str, cases: &[(&str, &str, &str)]) {
    for (formula, json, expected) in cases {
        assert_eq!(
            rows(formula, &format!(r#""variables":{{"v":{json}}}{declarations}"#)),
            [*expected],
            "{formula} {json:.80}"
        );
    }
}

#[test]
fn tagged_values_accept_common_client_encodings() {
    assert_values(
        "",
        &[
            ("v", r#"{"timestamp":"2024-02-28T00:00:00.123456789+01:00"}"#, "2024-02-27T23:00:00.123456Z"),
            (
                "v[0]",
                r#"{"tuple":[{"timestamp":"2024-02-28T00:00:00.123456789-00:30"}]}"#,
                "2024-02-28T00:30:00.123456Z",
            ),
            ("v[0]", r#"[{"empty": null}]"#, "null"),
            ("v", r#"{"int":"9007199254740993"}"#, "9007199254740993"),
            ("v", r#"{"decimal":1.000000000000000001}"#, "1.000000000000000001"),
        ],
    );
}

#[test]
fn object_key_may_have_the_same_name_as_a_type_tag() {
    assert_values(
        "",
        &[
            ("1", r#"{"date":"soon"}"#, "1"),
            ("v.timestamp", r#"{"timestamp":1700000000}"#, "1700000000"),
            ("v.date", r#"{"date":"2024-02-29"}"#, "2024-02-29"),
            ("v[1].date", r#"[{"date":"2024-02-29"},{"date":"soon"}]"#, "soon"),
        ],
    );
}

#[test]
fn object_members_unused_by_the_formula_are_not_validated() {
    let wide = Vec::from_iter((0..3_000).map(|index| format!(r#""k{index}":1"#))).join(",");
    let deep = format!(r#""deep":{}1e999{}"#, "[".repeat(500), "]".repeat(500));
    for unread in [wide, deep, r#""items":[{"sku":"a"},7,[{}]],"":{"int":"x"}"#.into()] {
        assert_values("", &[("v.total", &format!(r#"{{{unread},"total":5}}"#), "5")]);
    }
}

#[test]
fn member_lookup_handles_quoted_escaped_or_dotted_keys() {
    let json = r#"{"unit price":1,"gr\u00f6\u00dfe":2,"a.b":3,"total":0,"total":4,"l":[{"a.b":5}]}"#;
    assert_values("", &[("v.`unit price` + v.größe + v.a.b + v.l[0].a.b", json, "11"), ("v.to/**/tal", json, "4")]);
}

#[test]
fn misspelled_member_gets_a_suggestion() {
    assert_values("", &[("v.totl", r#"{"total":5}"#, "unknown variable v.totl: did you mean v.total?")]);
}

#[test]
fn declared_decimals_keep_all_digits() {
    assert_values(
        r#","types":{"v.a":"decimal","v.l.p":"list(decimal(2))"}"#,
        &[
            ("v.a", r#"{"a":10000000000000000001}"#, "10000000000000000001"),
            ("v.a", r#"{"a":1.000000000000000001}"#, "1.000000000000000001"),
            ("v.a", r#"{"a":1.50e1}"#, "15"),
            ("sum(v.l.p)", r#"{"l":[{"p":0.1},{"p":"0.2"},{"p":100000000000000000.01}]}"#, "100000000000000000.31"),
        ],
    );
}

#[test]
fn numbers_option_applies_only_to_lists_without_a_declared_type() {
    assert_values(r#","numbers":"float""#, &[("sum(v) / 2", "[3,4]", "3.5")]);
    assert_values(r#","numbers":"float","types":{"v":"list(int)"}"#, &[("sum(v) / 2", "[3,4]", "3")]);
}

#[test]
fn variable_declared_as_a_list_rejects_values_of_the_wrong_type() {
    assert_values(
        r#","symbols":{"vars_only":[["v","list(date)"]]}"#,
        &[
            ("v[0] + 1", r#"["2024-02-28",null]"#, "2024-02-29"),
            ("v", r#"["28.2.2024"]"#, "the variable v must be list(date), but has an element of type string"),
            ("v", "5", "the variable v must be list(date), but is int"),
        ],
    );
}

#[test]
fn declared_variable_without_a_value_is_null() {
    for declared in [r#""types":{"x":"int"}"#, r#""types":{"x":"list"}"#, r#""symbols":{"vars_only":[["x",null]]}"#] {
        assert_eq!(rows("coalesce(x, 0)", declared), ["0"], "{declared}");
    }
    assert_values(r#","types":{"v.off":"list(int)"}"#, &[("len(v.off)", r#"[{"a":1},{}]"#, "2")]);
}

#[test]
fn unused_members_are_skipped_even_if_a_declared_member_is_missing() {
    let request = read(r#"{"formula":"v.a + v.b","variables":{"v":{"a":1,"c":2}},"types":{"v.b":"int"}}"#).unwrap();
    assert_eq!(request.variables.0, [("v.a".to_owned(), Scalar::Int(1)), ("v.b".to_owned(), Scalar::Empty)]);
}

#[test]
fn any_member_can_be_read_from_an_empty_list_or_null() {
    assert_values(
        "",
        &[
            ("sum(v.items.qty)", r#"{"items":[]}"#, "0"),
            ("all(o, v, any(i, o.items, i.qty > 1))", "[]", "true"),
            ("if(len(v) > 0, v[0].qty, -1)", "[]", "-1"),
            ("any(v.qty > 1 && v.gift)", "[]", "false"),
            ("coalesce(v.address.zip, 0)", "null", "0"),
        ],
    );
}

#[test]
fn column_may_hold_objects() {
    let columns = r#""columns":{"o":[{"items":[{"qty":2},{},{"qty":7}]},{"items":[]},null]}"#;
    assert_eq!(rows("sum(o.items.qty)", columns), ["9", "0", "null"]);
    assert_eq!(rows("any(o.items.qty > 5)", columns), ["true", "false", "null"]);
}

#[test]
fn variable_with_brackets_in_its_name_shadows_an_index() {
    assert_eq!(rows("a[0]", r#""variables":{"a":[1],"a[0]":2}"#), ["2"]);
}

#[test]
fn error_for_an_invalid_variable_or_column_names_the_cause() {
    let sparse = Vec::from_iter((1..200).map(|count| format!(r#""{}":1"#, "-".repeat(count)))).join(",");
    for (members, message) in [
        (r#""variables":{"v":{"date":"soon"}}"#, "invalid tagged value"),
        (r#""variables":{"v":[{"int":"9223372036854775808"}]}"#, "invalid tagged value"),
        (r#""variables":{"v":1e40},"types":{"v":"decimal"}"#, "must be decimal"),
        (r#""columns":{"v":[{"flaot":2}]}"#, "has objects"),
        (r#""columns":{"v":5}"#, "must be an array"),
        (r#""columns":{"v":[1,"x"]},"types":{"v":"int"}"#, "index 1"),
        (&format!(r#""variables":{{"v":[{{{sparse}}}{}]}}"#, ",0".repeat(5_000)), "too few members in common"),
        (&format!(r#""variables":{{"v":{}1{}}}"#, r#"{"":"#.repeat(500), "}".repeat(500)), "recursion limit"),
    ] {
        let error = read(&format!(r#"{{"formula":"v",{members}}}"#)).unwrap_err();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn check_request_uses_declared_list_types() {
    let is_valid =
        |formula: &str| check(&format!(r#"{{"formula":{formula:?},"types":{{"xs":"list(string)"}}}}"#)).valid;
    assert!(is_valid(r#"any(xs == "a") && xs[0] != "b""#));
    assert!(!is_valid("any(x, xs, x > 1)"));
}

#[test]
fn check_request_converts_values_to_their_declared_types() {
    for value in [r#""19.99""#, "19.99", "1.000000000000000001", "null"] {
        let members = format!(r#""variables":{{"net":{value}}},"types":{{"net":"decimal"}}"#);
        assert!(check(&format!(r#"{{"formula":"round(net * 1.19, 2)",{members}}}"#)).valid, "{value}");
        assert!(!check(&format!(r#"{{"formula":"len(net)",{members}}}"#)).valid, "{value}");
    }
}

#[test]
fn declared_variable_shadows_a_constant_in_a_check_request() {
    assert!(check(r#"{"formula":"len(e)","symbols":{"vars_only":[["e","string"]]}}"#).valid);
}

#[test]
fn declared_variable_that_is_an_object_is_not_null() {
    let any = r#","symbols":{"vars_only":[["v",null]]}"#;
    assert_values(any, &[("is_null(v)", r#"{"code":"X"}"#, "false"), ("is_null(v)", "{}", "false")]);
    assert_eq!(rows("is_null(v)", &format!(r#""columns":{{"v":[{{}},null]}}{any}"#)), ["false", "true"]);
    let float = r#","symbols":{"vars_only":[["v","float"]]}"#;
    assert_values(float, &[("coalesce(v, 0)", r#"{"amount":5}"#, "the variable v must be float, but is boolean")]);
}

#[test]
fn deeply_nested_type_tags_are_refused() {
    let value = format!("{}1{}", r#"{"date":"#.repeat(20), "}".repeat(20));
    let error = read(&format!(r#"{{"formula":"v.date","variables":{{"v":{value}}}}}"#)).unwrap_err();
    assert!(error.contains("nested too deeply"), "{error}");
}

#[test]
fn variable_assigned_before_it_is_read_gets_no_implicit_input_value() {
    let cases = [("v.a = 2; v.a", "[]", 1), ("n = 1; v = 5; v", r#"{"v":1}"#, 1), ("v.a = len(v.a); 1", "[]", 2)];
    for (formula, json, count) in cases {
        let members = format!(r#""variables":{{"v":{json}}},"symbols":{{"vars_only":[["v",null]]}}"#);
        let mut request = read(&format!(r#"{{"formula":"{formula}",{members}}}"#)).unwrap();
        request.declare();
        assert_eq!(request.variables.0.iter().filter(|(_, value)| *value != Scalar::Empty).count(), count, "{formula}");
    }
}

#[test]
fn reading_a_member_of_a_missing_variable_is_an_error() {
    let result = rows("v.a", r#""types":{"v":"int"}"#).remove(0);
    assert!(result.starts_with("unknown variable v.a"), "{result}");
}
