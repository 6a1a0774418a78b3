//! Every integer in every request schema: its bounds are accepted, and values beyond them are refused.

use super::raw::{TOKEN, exchange, request};
use crate::http::{HttpConfig, serve};
use quipu_master_access::tokens::TokenTable;
use quipu_master_cluster::joined_workers::JoinedWorkers;
use quipu_master_core::local::{LocalMaster, LocalMasterArgs};
use quipu_master_jobs::admission::Admission;
use quipu_master_store::Opened;
use quipu_node::config::LimitsConfig;
use quipu_node::files::SharedDirs;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

/// Starts a master with an on-disk store and no worker, behind HTTP.
async fn start(dir: &std::path::Path) -> (SocketAddr, LocalMaster) {
    let limits =
        LimitsConfig { rows_max: u64::MAX, tokens_max: 10_000, jobs_pending_max: 100_000, ..Default::default() };
    let stores =
        quipu_node::objects::ObjectStores::for_node(&limits, [Vec::new(), vec!["s3://lake/out".into()]], Vec::new());
    let mut admission = Admission::new(&limits, &BTreeMap::new(), SharedDirs::Any);
    admission.stores = stores.into();
    admission.tokens = Arc::new(TokenTable::new(Vec::new(), 10_000, 10_000));
    let args = LocalMasterArgs { store: Opened::on_disk(dir).unwrap(), ..LocalMasterArgs::in_memory(admission) };
    let (master, mut service) = LocalMaster::start(args).await.unwrap();
    let joined = JoinedWorkers::new(
        Arc::clone(&service.opener.store),
        Arc::clone(&service.nodes),
        "0".repeat(64).parse().ok(),
        &limits,
    );
    service.joined = Some(Arc::new(joined));
    let mut config = HttpConfig::new("127.0.0.1:0".parse().unwrap(), Arc::new(|token| token == TOKEN));
    config.limits.refusals_per_s_max = 1_000_000;
    let service = Arc::new(service);
    let (address, _) = serve(config, service, std::future::pending()).await.unwrap();
    (address, master)
}

/// Returns valid request bodies. Each integer of the schemas occurs in at least one, in a context that allows its
/// minimum and its maximum.
fn bodies() -> Vec<(&'static str, Value)> {
    let job = |kind: Value| json!({ "kind": kind });
    let eval = job(json!({ "eval": { "formulas": ["1"] } }));
    let with = |mut body: Value, name: &str, value: Value| {
        body[name] = value;
        body
    };
    let axis = |values: Value| {
        job(json!({ "sweep": { "formula": "1", "name": "y", "axes": [{ "name": "x", "values": values }] } }))
    };
    let draw = |distribution: Value| {
        job(json!({ "sample": { "formula": "1", "name": "y", "rows": 1, "seed": 1,
                                "draws": [{ "name": "x", "distribution": distribution }] } }))
    };
    let spelling = json!({ "numbers": { "decimal": 44, "thousands": 46 } });
    let column = json!({ "name": "a", "variable": "a", "ty": "int", "spelling": spelling });
    let table = json!({ "format": "ndjson", "delimiter": 44, "columns": [column] });
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    let shared = json!({ "path": file, "version": { "bytes": 1, "modified_us": 1 } });
    let map = job(json!({ "map": { "formula": "a", "name": "y", "schema": table, "input": { "shared": shared } } }));
    let with_part = |location: Value| {
        // This object is not allowed, but that refusal is unrelated to the numbers.
        let object = json!({ "object": { "url": "s3://lake/a", "bytes": 1, "etag": "1" } });
        let parts = json!([{ "name": "a", "place": location }, { "name": "b", "place": object }]);
        let input = json!({ "dataset": { "parts": parts, "upload": "d" } });
        job(json!({ "map": { "formula": "a", "name": "y", "schema": table, "input": input } }))
    };
    let queue = json!({ "priority": 1, "after": [{ "job": 1, "on": "any" }], "not_before_ms": 1, "retries": 1, "retention_ms": 1, "verify_permille": 1, "limits": { "license": 1 } });
    let histogram = json!([{ "histogram": { "lo": 0.0, "hi": 1.0, "bins": 2 } }, { "top": { "rows": 1 } }, { "bottom": { "rows": 1 } }]);
    let lookup = json!({ "schema": table, "digest": "d", "bytes": 1, "path": file });
    let ints = |int: i64| json!([{ "int": int }]);
    let grouped = with(axis(json!({ "list": ints(1) })), "by", json!(["x"]));
    let jobs = vec![
        with(
            with(with(eval.clone(), "queue", queue), "deadline_ms", json!(1)),
            "bindings",
            json!([["k", { "int": 1 }]]),
        ),
        // One ascending and one descending axis.
        axis(json!({ "int_range": { "start": 0, "stop": 10, "step": i64::MAX } })),
        axis(json!({ "int_range": { "start": 10, "stop": 0, "step": i64::MIN } })),
        with(
            axis(json!({ "linspace": { "start": { "float": 0 }, "stop": { "float": 1 }, "count": 2 } })),
            "reductions",
            histogram,
        ),
        with(axis(json!({ "list": ints(1) })), "reductions", json!([{ "auto_histogram": { "bins": 2 } }])),
        with(axis(json!({ "list": ints(1) })), "end_row", json!(1)),
        with(axis(json!({ "list": ints(1) })), "copied_group_rows", json!(1)),
        with(with(grouped, "reductions", json!(["count"])), "limit", json!(1)),
        with(axis(json!({ "list": ints(1) })), "client_limit", json!(1)),
        draw(json!({ "integer": [0, 0] })),
        draw(json!({ "integer": [-1, -1] })),
        draw(json!({ "choice": ints(1) })),
        {
            let mut sample = draw(json!({ "bernoulli": 0.5 }));
            sample["kind"]["sample"]["rows"] = json!(1_024);
            let until = json!({ "condition": "true", "tested_rows": 1 });
            with(sample, "uncertainty", json!({ "sensitivity": true, "replicates": 2, "until": until }))
        },
        draw(json!({ "binomial": { "n": 1, "p": 0.0 } })),
        with(
            map.clone(),
            "draws",
            json!({ "seed": 1, "variables": [{ "name": "x", "distribution": { "bernoulli": 0.5 } }] }),
        ),
        with(map.clone(), "lookups", json!({ "l": { "table": lookup, "join": {} } })),
        map,
        with_part(json!({ "shared": shared })),
        with_part(json!({ "uploaded": { "offset": 0, "bytes": 1 } })),
    ];
    let mut bodies: Vec<(&str, Value)> = jobs.iter().map(|job| ("/v1/jobs", job.clone())).collect();
    bodies.extend(jobs.into_iter().map(|mut job| {
        // A scheduled job may have neither dependencies nor a start time.
        if let Some(queue) = job.get_mut("queue").and_then(Value::as_object_mut) {
            queue.retain(|name, _| name != "after" && name != "not_before_ms");
        }
        ("/v1/schedules", json!({ "cron": "@daily", "missed": "run", "missed_within_ms": 1, "job": job }))
    }));
    let tagged = json!({ "x": 1, "y": { "int": 1 }, "z": [1, { "tuple": ints(1) }] });
    let sink = json!({ "folder": "s3://lake/out/", "run": "0".repeat(32), "file_rows": 1 });
    let draws = json!([{ "name": "x", "distribution": { "bernoulli": 0.5 } }]);
    let query = json!({ "rows": 1, "seed": 1, "draws": draws, "formula": "1", "deadline_ms": 1 });
    bodies.extend([
        ("/v1/queries", with(query.clone(), "output", json!({ "directory": "s3://lake/out/", "file_rows": 1 }))),
        ("/v1/queries", json!({ "rows": 1, "draws": draws, "by": ["x"], "reduce": ["count"], "limit": 1 })),
        // This URL is not allowed, which says nothing about the numbers.
        ("/v1/queries", json!({ "table": { "paths": ["s3://lake/a"], "skip_lines": 1, "skip_footer": 1 } })),
        ("/v1/queries", query),
        ("/v1/queries", json!({ "rows": 1_024, "draws": draws, "reduce": ["mean(x)"], "replicates": 2 })),
        ("/v1/jobs", with(with(draw(json!({ "bernoulli": 0.5 })), "format", json!("csv")), "sink", sink)),
        ("/v1/tokens", json!({ "name": "t", "role": "read", "expires_in_ms": 1, "requests_per_s": 1 })),
        ("/v1/jobs:forget", json!({ "jobs": "all", "schedule": 1 })),
        ("/v1/join-tokens", json!({ "uses": 1, "expires_in_ms": 1 })),
        ("/v1/eval", json!({ "formula": "(y, z)", "variables": tagged })),
        (
            "/v1/eval",
            json!({ "formula": "(a, y, z)", "columns": { "a": [1, { "int": 1 }, [1]] }, "variables": tagged }),
        ),
        ("/v1/eval", json!({ "evaluations": [{ "formula": "(y, z)", "variables": tagged }], "variables": tagged })),
        ("/v1/check", json!({ "formula": "(y, z)", "variables": tagged })),
    ]);
    bodies
}

/// An integer within a body, with its schema.
struct Number<'a> {
    /// The JSON pointer of the schema in the document.
    schema: String,
    /// The JSON pointer of the integer in the body.
    pointer: String,
    bounds: &'a Map<String, Value>,
}

struct Document(Value);

impl Document {
    fn resolve<'a>(&'a self, schema: &'a Value, at: &str) -> (&'a Value, String) {
        match schema["$ref"].as_str() {
            Some(target) => self.resolve(self.0.pointer(&target[1..]).unwrap(), target),
            None => (schema, at.to_owned()),
        }
    }

    /// Returns the alternatives (`oneOf`, `anyOf`) of a schema.
    fn variants<'a>(&'a self, schema: &'a Value, at: &str) -> Vec<(&'a Value, String)> {
        let listed_in = |member: &str| {
            let variants = schema[member].as_array().into_iter().flatten().enumerate();
            variants
                .map(|(index, variant)| self.resolve(variant, &format!("{at}/{member}/{index}")))
                .collect::<Vec<_>>()
        };
        [listed_in("oneOf"), listed_in("anyOf")].concat()
    }

    /// Returns whether a value matches a schema, checked just far enough to distinguish alternatives.
    fn fits(&self, schema: &Value, value: &Value) -> bool {
        let variants = self.variants(schema, "");
        if !variants.is_empty() {
            return variants.iter().any(|(variant, _)| self.fits(variant, value));
        }
        let ty = |ty: &str| {
            schema["type"] == ty || schema["type"].as_array().is_some_and(|types| types.contains(&ty.into()))
        };
        match value {
            Value::Null => ty("null"),
            Value::Bool(_) => ty("boolean"),
            Value::Number(number) => {
                if number.is_f64() {
                    ty("number")
                } else {
                    ty("integer")
                }
            }
            Value::String(_) => ty("string"),
            Value::Array(_) => ty("array"),
            Value::Object(members) => {
                let required = schema["required"].as_array().cloned().unwrap_or_default();
                let known = |name: &String| {
                    schema["properties"].get(name).is_some()
                        || schema.get("additionalProperties").is_some_and(Value::is_object)
                };
                ty("object")
                    && required.iter().all(|name| members.contains_key(name.as_str().unwrap()))
                    && members.keys().all(known)
            }
        }
    }

    fn numbers<'a>(&'a self, schema: &'a Value, at: &str, value: &Value, pointer: &str, found: &mut Vec<Number<'a>>) {
        let (schema, at) = self.resolve(schema, at);
        for (variant, at) in self.variants(schema, &at).into_iter().filter(|(variant, _)| self.fits(variant, value)) {
            self.numbers(variant, &at, value, pointer, found);
        }
        match value {
            Value::Number(number) if !number.is_f64() && is_integer(schema) => {
                let bounds = schema.as_object().unwrap();
                found.push(Number { schema: at, pointer: pointer.to_owned(), bounds });
            }
            Value::Array(elements) => {
                for (index, element) in elements.iter().enumerate() {
                    let (part, name) = match schema["prefixItems"].get(index) {
                        Some(part) => (part, format!("prefixItems/{index}")),
                        None => (&schema["items"], "items".to_owned()),
                    };
                    self.numbers(part, &format!("{at}/{name}"), element, &format!("{pointer}/{index}"), found);
                }
            }
            Value::Object(members) => {
                for (name, member) in members {
                    let (part, subpath) = match schema["properties"].get(name) {
                        Some(part) => (part, format!("properties/{name}")),
                        None => (&schema["additionalProperties"], "additionalProperties".to_owned()),
                    };
                    self.numbers(part, &format!("{at}/{subpath}"), member, &format!("{pointer}/{name}"), found);
                }
            }
            _ => {}
        }
    }

    /// Collects the pointers of all integer schemas that are reachable from `schema`.
    fn schemas(&self, schema: &Value, at: &str, seen: &mut BTreeSet<String>, integers: &mut BTreeSet<String>) {
        let (schema, at) = self.resolve(schema, at);
        if !seen.insert(at.clone()) {
            return;
        }
        if is_integer(schema) {
            integers.insert(at.clone());
        }
        for (variant, at) in self.variants(schema, &at) {
            self.schemas(variant, &at, seen, integers);
        }
        let parts = schema["properties"].as_object().into_iter().flatten();
        let parts = parts.map(|(name, part)| (format!("properties/{name}"), part));
        let prefix = schema["prefixItems"].as_array().into_iter().flatten().enumerate();
        let prefix = prefix.map(|(index, part)| (format!("prefixItems/{index}"), part));
        let others =
            ["items", "additionalProperties"].into_iter().filter_map(|name| Some((name.to_owned(), schema.get(name)?)));
        for (name, part) in parts.chain(prefix).chain(others) {
            self.schemas(part, &format!("{at}/{name}"), seen, integers);
        }
    }
}

fn is_integer(schema: &Value) -> bool {
    schema["type"] == "integer" || schema["type"].as_array().is_some_and(|types| types.contains(&"integer".into()))
}

fn bound(bounds: &Map<String, Value>, name: &str) -> Option<i128> {
    let bound = bounds.get(name)?;
    Some(bound.as_i64().map(i128::from).or_else(|| bound.as_u64().map(i128::from)).expect("a whole number"))
}

/// Returns `body` with `number` at `pointer`. The result is text, because the number may exceed 64 bits.
fn body_with(body: &Value, pointer: &str, number: i128) -> String {
    let mut body = body.clone();
    *body.pointer_mut(pointer).unwrap() = "NUMBER".into();
    body.to_string().replace("\"NUMBER\"", &number.to_string())
}

#[tokio::test]
async fn body_integers_match_documented_bounds() {
    let dir = tempfile::tempdir().unwrap();
    let (address, master) = start(dir.path()).await;
    let document = exchange(address, &request("GET", "/openapi.json", &[], "")).await;
    let document = Document(document.json());
    let schema_of = |path: &str| {
        let name = path.replace('/', "~1");
        let at = format!("/paths/{name}/post/requestBody/content/application~1json/schema");
        (document.0.pointer(&at).unwrap(), format!("#{at}"))
    };
    let (mut seen, mut integers) = (BTreeSet::new(), BTreeSet::new());
    for (path, item) in document.0["paths"].as_object().unwrap() {
        if item["post"]["requestBody"]["content"].get("application/json").is_some() {
            let (schema, at) = schema_of(path);
            document.schemas(schema, &at, &mut seen, &mut integers);
        }
    }
    let ask = async |path: &str, body: &str| {
        let answer = exchange(address, &request("POST", path, &[("Content-Type", "application/json")], body)).await;
        // Only these statuses refuse a number. Other limits and missing jobs do not count.
        let taken = !matches!(answer.status, 400 | 422);
        assert!(answer.status < 500 && answer.status != 429, "{path} {body}: {answer:?}");
        (taken, answer)
    };
    // The bounds that were accepted at least once, by schema and value.
    let (mut taken_ends, mut ends) = (BTreeSet::new(), BTreeMap::new());
    for (path, body) in bodies() {
        let (schema, at) = schema_of(path);
        let (as_it_is, answer) = ask(path, &body.to_string()).await;
        assert!(as_it_is, "{path} {body}: {answer:?}");
        let mut numbers = Vec::new();
        document.numbers(schema, &at, &body, "", &mut numbers);
        for Number { schema, pointer, bounds } in numbers {
            integers.remove(&schema);
            let range = (bound(bounds, "minimum"), bound(bounds, "maximum"));
            // A plain JSON value has no bounds: it becomes an int or a float, whatever its size.
            let (inside, outside) = match range {
                (Some(min), Some(max)) => ([min, max], vec![min - 1, max + 1]),
                (None, None) => ([-(1 << 100), 1 << 100], vec![]),
                _ => panic!("{schema} has one bound"),
            };
            for end in inside {
                let text = body_with(&body, &pointer, end);
                let (taken, answer) = ask(path, &text).await;
                ends.insert((schema.clone(), end), format!("{path} {text}: {answer:?}"));
                if taken {
                    taken_ends.insert((schema.clone(), end));
                }
            }
            for beyond in outside {
                let text = body_with(&body, &pointer, beyond);
                let (taken, answer) = ask(path, &text).await;
                assert!(!taken, "{schema} has no {beyond}: {path} {text}: {answer:?}");
            }
        }
    }
    assert!(integers.is_empty(), "no body has numbers of {integers:#?}");
    let refused: Vec<_> = ends.iter().filter(|(end, _)| !taken_ends.contains(end)).collect();
    assert!(refused.is_empty(), "the document has them, and they are refused: {refused:#?}");
    assert!(ends.len() >= 40, "{}", ends.len());
    master.stop().await;
}

#[tokio::test]
async fn integer_parameters_outside_openapi_bounds_are_rejected() {
    let server = super::start(|_| {}).await;
    server.master.add_cancelled(&quipu_test_master::eval_spec()).await;
    let document = Document(server.get("/openapi.json").await.json());
    let mut asked = 0;
    for (path, item) in document.0["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let (schema, _) = document.resolve(&parameter["schema"], "");
                if !is_integer(schema) {
                    continue;
                }
                let bounds = schema.as_object().unwrap();
                let (min, max) = (bound(bounds, "minimum").unwrap(), bound(bounds, "maximum").unwrap());
                for (number, inside) in [(min - 1, false), (min, true), (max, true), (max + 1, false)] {
                    // An accepted profile would take from a second to minutes.
                    if inside && path.ends_with("/profile") {
                        continue;
                    }
                    let name = parameter["name"].as_str().unwrap();
                    let (id, query) = if parameter["in"] == "path" {
                        (number.to_string(), String::new())
                    } else {
                        ("1".to_owned(), format!("?{name}={number}"))
                    };
                    let segments: Vec<String> = path
                        .split('/')
                        .map(|segment| match segment.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
                            Some((_, action)) => format!("{id}{action}"),
                            None => segment.to_owned(),
                        })
                        .collect();
                    let target = segments.join("/") + &query;
                    let headers = [("Last-Event-ID", "9-final"), ("Content-Type", "application/json")];
                    let body = match &**method {
                        "put" => r#"{"cron":"@daily","job":{"kind":{"eval":{"formulas":["1"]}}}}"#,
                        _ if path.starts_with("/v1/jobs:") => r#"{"jobs":"all"}"#,
                        _ => "",
                    };
                    let answer = server.ask(&method.to_uppercase(), &target, &headers, body).await;
                    assert_eq!(!matches!(answer.status, 400 | 422), inside, "{method} {target}: {answer:?}");
                    asked += 1;
                }
            }
        }
    }
    assert!(asked > 60, "{asked}");
}
