//! Checks that the cache, the inline path and the compiled tiers give the outcomes of the tree-walking evaluator.

use super::{engine, limited, outcomes, request};
use crate::prepared::{COMPILED_FROM_ROWS, PreparedFormula};
use crate::scope::VariableScope;
use crate::{EvalEngine, Payer};
use quipu_api::eval::{EvalRequest, EvalSubject, Evaluated, Evaluation, Outcome, Variables};
use quipu_calc::formula::{Evaluator, FormulaLimits};
use quipu_master_access::tokens::TokenTable;
use quipu_node::config::LimitsConfig;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{Scalar, SymbolPolicy};
use serde_json::json;
use std::sync::Arc;

const FORMULAS: [&str; 20] = [
    "x * i * (1.0 - x)",
    "i * i + 7 / i",
    "x + 1 / i",
    "s == \"NL\" && x > 1.0 && !b",
    "b || 6 / i > 1",
    "if(i > 1, x * 0.9, 0)",
    "if(b, d, 0)",
    "round(d * i, 1) + d",
    "coalesce(s, \"none\") + s",
    "coalesce(x, i, 3)",
    "is_null(s)",
    "nullif(i, 2)",
    "try(10 / i, -1)",
    "lookup(s, (\"NL\", 21), (\"\", i), null)",
    "contains((1, 2, 3), i)",
    "len(str::to_uppercase(s)) + i",
    "try(str::regex_matches(s, \"^N\"), false)",
    "i = i + 1; x = 2.0; i * x + pi",
    "(s, i)",
    "t = 0; for(k, i, t += k); t",
];

async fn answer(engine: &Arc<EvalEngine>, request: EvalRequest) -> Evaluated {
    engine.evaluate(Payer { token: None, tokens: &TokenTable::default() }, request).await.unwrap()
}

/// Returns the variables of a row. The first 140 rows have one type each; later ones also have nulls and other types.
fn variables(row: usize) -> Vec<(String, Scalar)> {
    let decimal = |text: &str| Scalar::Decimal(Decimal::parse(text.as_bytes()).unwrap());
    let text = |text: &str| Scalar::String(text.into());
    let columns = [
        ("x", [2.5, -0.0, f64::NAN, 0.1, 1e308].map(Scalar::Float).to_vec(), text("x")),
        ("i", [2, 0, -1, 3, 1, i64::MAX, 9].map(Scalar::Int).to_vec(), Scalar::Tuple(vec![Scalar::Int(1)])),
        ("b", [true, false].map(Scalar::Boolean).to_vec(), Scalar::Int(1)),
        (
            "s",
            ["NL", "", "Straße am langen Kanal, hinter der alten Mühle 12"].map(text).to_vec(),
            text(&"ß".repeat(1_500)),
        ),
        ("d", ["19.99", "-0.05", "0.00", "90000000000000000.00"].map(decimal).to_vec(), decimal("1.005")),
    ];
    let value = |(index, (name, usual, other)): (usize, (&str, Vec<Scalar>, Scalar))| {
        let value = match (row + index) % (5 + index) {
            0 | 1 if row >= 140 => Scalar::Empty,
            2 if row >= 170 => other,
            _ => usual[row % usual.len()].clone(),
        };
        (name.to_owned(), value)
    };
    columns.into_iter().enumerate().map(value).collect()
}

fn prepare(
    text: &str,
    variables: &[(String, Scalar)],
    limits: &FormulaLimits,
) -> Result<PreparedFormula, quipu_calc::FormulaError> {
    let scope = VariableScope { shared: variables, own: &[], columns: &[] };
    PreparedFormula::new(text, scope, 0, &SymbolPolicy::default(), &Arc::default(), limits)
}

fn walked(text: &str, variables: &[(String, Scalar)], limits: &FormulaLimits) -> Outcome {
    let evaluate =
        |prepared: PreparedFormula| Evaluator::new(&prepared.formula, &[], variables, limits).evaluate_once();
    prepare(text, variables, limits).and_then(evaluate).map_err(|error| (&error).into())
}

#[tokio::test]
async fn batches_and_single_requests_agree_with_the_tree_walker() {
    let rows: Vec<_> = (0..200).map(variables).collect();
    let column = |index: usize| (rows[0][index].0.clone(), rows.iter().map(|row| row[index].1.clone()).collect());
    for limits in [FormulaLimits::default(), FormulaLimits { value_bytes_max: 40, ..FormulaLimits::default() }] {
        let config = LimitsConfig { formula: limits.clone(), eval_deadline_ms: 600_000, ..LimitsConfig::default() };
        let engine = EvalEngine::new(limited(config));
        for text in FORMULAS {
            let subject = EvalSubject::Rows(text.into(), (0..5).map(column).collect());
            let batch = answer(&engine, EvalRequest { subject, ..EvalRequest::one("", Variables::default()) }).await;
            let one = |row: &Vec<_>| Evaluation { formula: text.into(), variables: Variables(row.clone()) };
            let subject = EvalSubject::Many(rows.iter().map(one).collect());
            let many = answer(&engine, EvalRequest { subject, ..EvalRequest::one("", Variables::default()) }).await;
            assert_eq!(format!("{:?}", many.outcomes), format!("{:?}", batch.outcomes), "{text}");
            assert_eq!(many.distinct_notes(), batch.distinct_notes(), "{text}");
            assert!(
                limits.value_bytes_max == 40 || batch.outcomes.iter().any(Result::is_ok),
                "{text}: {:?}",
                batch.outcomes[0]
            );
            for (index, row) in rows.iter().enumerate() {
                // The debug form tells -0.0 from 0.0 and decimals of different scales apart, and equates NaNs.
                let expected = format!("{:?}", walked(text, row, &limits));
                assert_eq!(format!("{:?}", batch.outcomes[index]), expected, "{text}, row {index}");
                let single = answer(&engine, EvalRequest::one(text, Variables(row.clone()))).await;
                assert_eq!(format!("{:?}", single.outcomes[0]), expected, "{text}, alone {index}");
            }
        }
    }
}

#[test]
fn formula_compiled_for_nulls_agrees_with_the_tree_walker() {
    let (limits, mut compared) = (FormulaLimits::default(), 0);
    for (text, shared) in FORMULAS.iter().flat_map(|text| (140..170).map(move |row| (text, variables(row)))) {
        let Ok(prepared) = prepare(text, &shared, &limits) else { continue };
        prepared.compile(&limits);
        let read = VariableScope { shared: &shared, own: &[], columns: &[] }.relevant(text, &prepared.names);
        if let Some(value) = prepared.compiled().and_then(|own| own.row(&mut own.registers(), &read, 0)) {
            assert_eq!(format!("{:?}", Outcome::Ok(value)), format!("{:?}", walked(text, &shared, &limits)), "{text}");
            compared += usize::from(read.iter().any(|variable| *variable.at(0) == Scalar::Empty));
        }
    }
    assert!(compared > 50, "{compared}");
}

#[tokio::test]
async fn cache_key_ignores_variable_order_and_unread_variables() {
    let engine = engine();
    let unread: String = (0..100).map(|index| format!(r#""field_{index}":"text","#)).collect();
    for variables in [
        r#""price":2,"qty":3"#,
        r#""qty":3,"price":2"#,
        r#""p":[1],"qty":3,"note":null,"price":2"#,
        &format!(r#"{unread}"qty":3,"price":2"#),
    ] {
        let json = format!(r#"{{"formula":"price * qty","variables":{{{variables}}},"cache":true}}"#);
        assert_eq!(outcomes(&engine, &json).await, [Ok(Scalar::Int(6))]);
    }
    let stats = engine.stats();
    assert_eq!((stats.formula_misses, stats.value_misses, stats.pooled), (1, 1, 0));
}

#[tokio::test]
async fn cache_key_includes_each_variable_that_affects_the_formula() {
    for (text, name) in [
        ("a // b", "b"),
        ("a + 2024", "2024"),
        ("a * pi", "pi"),
        ("t = 1.5; a", "t"),
        ("True", "True"),
        ("a×a", "a×a"),
        ("a + prise", "price"),
    ] {
        let bodies = [json!({"a": 7}), json!({"a": 7, name: 2})];
        let requests =
            bodies.map(|own| request(&json!({"formula": text, "variables": own, "cache": true}).to_string()));
        let fresh = [answer(&engine(), requests[0].clone()).await, answer(&engine(), requests[1].clone()).await];
        assert_ne!(fresh[0], fresh[1], "{text}");
        for order in [[0, 1, 0, 1], [1, 0, 1, 0]] {
            let engine = engine();
            for index in order {
                assert_eq!(answer(&engine, requests[index].clone()).await, fresh[index], "{text}");
            }
        }
    }
}

#[tokio::test]
async fn request_continues_in_the_pool_when_its_inline_fuel_ends() {
    let engine = engine();
    let evaluations = json!([{"formula": "1"}, {"formula": "try(len(s + s + s), 0)"}, {"formula": "3"}]);
    let json = json!({"evaluations": evaluations, "variables": {"s": "x".repeat(1_000)}}).to_string();
    assert_eq!(outcomes(&engine, &json).await, [1, 3_000, 3].map(|int| Ok(Scalar::Int(int))));
    assert_eq!((engine.stats().inline, engine.stats().pooled, engine.stats().evaluations), (0, 1, 3));
}

#[tokio::test]
async fn long_batch_keeps_its_warnings() {
    for strict in [false, true] {
        let json = json!({"formula": "i / 2", "columns": {"i": vec![7; 200]}, "strict": strict});
        let done = answer(&engine(), request(&json.to_string())).await;
        assert_eq!(done.notes.len(), 1);
        assert!(done.outcomes.iter().all(|outcome| outcome.is_err() == strict));
    }
}

#[tokio::test]
async fn compiled_formula_counts_against_the_size_of_the_cache() {
    let engine = engine();
    let mut weights = Vec::new();
    for _ in 0..COMPILED_FROM_ROWS {
        outcomes(&engine, r#"{"formula":"a + 1","variables":{"a":1}}"#).await;
        weights.push(engine.caches.formulas.weight());
    }
    assert!(weights.first() < weights.last(), "{weights:?}");
}

#[tokio::test]
async fn formulas_are_compiled_only_in_the_pool() {
    let engine = engine();
    for _ in 0..2 * COMPILED_FROM_ROWS {
        outcomes(&engine, r#"{"formula":"a + 1","variables":{"a":1}}"#).await;
    }
    assert_eq!(engine.stats().pooled, 1);
}

#[tokio::test]
async fn compiled_batch_runs_inline_while_it_is_cheap() {
    for (formula, rows, is_inline) in [
        ("x * i * (1.0 - x)", 1_000, true),
        ("s == \"NL\" && x > 100.0 && !b", 1_000, true),
        ("x * i", 100, true),
        ("7 / (i - 150)", 200, true),
        ("7 / (i % 2)", 200, false),
        ("len(s + s)", 1_000, false),
        ("t = 0; for(k, 3, t += i); t", 100, false),
    ] {
        let columns = json!({"i": Vec::from_iter(0..rows), "x": vec![0.5; rows], "s": vec!["NL"; rows]});
        let json = json!({"formula": formula, "columns": columns, "variables": {"b": false}}).to_string();
        let engine = engine();
        assert_eq!(answer(&engine, request(&json)).await, answer(&engine, request(&json)).await, "{formula}");
        assert_eq!(engine.stats().inline, u64::from(is_inline), "{formula}");
    }
}

#[tokio::test]
async fn declared_variable_without_a_value_is_an_error_only_if_required() {
    let evaluations = json!([
        {"formula": "coalesce(a, 2) * b", "variables": {"b": 3}},
        {"formula": "coalesce(a, 2) * b", "variables": {"b": null}},
        {"formula": "coalesce(a, 2) * b"},
        {"formula": "a = 4; a"},
    ]);
    let expected =
        [Ok(Scalar::Int(6)), Ok(Scalar::Empty), Err(("unknown_variable".into(), Some(18))), Ok(Scalar::Int(4))];
    for declared in [r#""types":{"a":"int","b":"int"}"#, r#""symbols":{"vars_only":[["a",null],["b","int"]]}"#] {
        let json = format!(r#"{{"evaluations":{evaluations},{declared},"cache":true}}"#);
        let brief = |outcome: Outcome| outcome.map_err(|failure| (failure.code.to_string(), failure.column));
        assert_eq!(Vec::from_iter(outcomes(&engine(), &json).await.into_iter().map(brief)), expected);
    }
}

#[tokio::test]
async fn cache_key_includes_every_field_of_the_policy() {
    let shared = engine();
    for symbols in [
        json!({}),
        json!({"division": "float"}),
        json!({"end_user": true}),
        json!({"functions": "none"}),
        json!({"definitions": ["power(a, b) = 1"]}),
        json!({"vars_only": []}),
        json!({"lists": [{"name": "a"}]}),
    ] {
        let json = json!({"formula": "(a / 2, power(abs(a), 2) / 0.0, power(a, 1))", "variables": {"a": 7}, "symbols": symbols, "cache": true});
        let request = request(&json.to_string());
        assert_eq!(answer(&shared, request.clone()).await, answer(&engine(), request).await, "{symbols}");
    }
    assert_eq!(shared.stats().formula_hits, 0);
}

#[tokio::test]
async fn null_or_list_variable_of_one_evaluation_overrides_the_shared_variable() {
    let own = [json!({}), json!({"items": null}), json!({"items": []}), json!({"items": [{"sku": 1}]})];
    let evaluations = own.map(|own| json!({"formula": "sum(items.qty)", "variables": own}));
    let json = json!({"evaluations": evaluations, "variables": {"items": [{"qty": 5}]}}).to_string();
    assert_eq!(outcomes(&engine(), &json).await, [5.into(), Scalar::Empty, 0.into(), 0.into()].map(Ok));
}
