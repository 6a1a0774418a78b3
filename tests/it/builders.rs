//! The library's `Map` gives the values, warnings and error codes of `quipu map`, embedded and on a cluster.

use crate::support::Cluster;
use crate::support::command::run_in;
use quipu::client::ClientConfig;
use quipu::spec::{Division, FunctionSet, OnError, Scalar};
use quipu::{Error, Map, Output};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;

#[derive(Debug, PartialEq)]
enum MapAnswer {
    /// The rows as JSON lines, and the warnings.
    Rows(String, BTreeSet<String>),
    /// An error code.
    Refused(String),
}

/// Returns builders with the arguments of the same command. Each method that takes part in a result occurs.
fn cases(directory: &Path) -> Vec<(Map, &'static str)> {
    let map = || Map::new(directory.join("t.csv"));
    let rates = || directory.join("rates.csv");
    vec![
        (map().formula("x / 2").column("half").filter("x > 1"), "'x / 2' t.csv --as half --where 'x > 1'"),
        (map().formula("x / 2").division(Division::Float).drop("k"), "'x / 2' t.csv --division float --drop k"),
        (
            map()
                .set("w", "twice(z) + c")
                .define_value("z", "x + 1")
                .define("twice(n) = n * 2")
                .var("c", Scalar::Int(5)),
            "t.csv --set 'w=twice(z) + c' --let 'z=x + 1' --define 'twice(n) = n * 2' --var c=5",
        ),
        (
            map().formula("x + u").draw("u=uniform(0,1)").seed(7).select("result").select("k"),
            "'x + u' t.csv --draw 'u=uniform(0,1)' --seed 7 --select result,k",
        ),
        (map().formula("x * r").lookup("r", rates(), &["k"]), "'x * r' t.csv --lookup r=rates.csv:k"),
        (map().formula("y + 1").null_as("y", Scalar::Int(0)), "'y + 1' t.csv --null-as y=0"),
        (
            map().formula("1.0 * cumsum(x) / sum(x)").order_by("x:desc").sort("k").limit(3),
            "'1.0 * cumsum(x) / sum(x)' t.csv --order-by x:desc --sort k --limit 3",
        ),
        (map().unique(&["k"]).rename("x", "first"), "t.csv --unique k --rename x=first"),
        (
            map().by("key=k").reduce("m=median(x),n=count").exact().having("max(x) > 1").sort("m:desc"),
            "t.csv --by key=k --reduce 'm=median(x),n=count' --exact --having 'max(x) > 1' --sort m:desc",
        ),
        (map().formula("6 % (x - 2)").on_error(OnError::Skip), "'6 % (x - 2)' t.csv --on-error skip"),
        (map().formula("6 % (x - 2)"), "'6 % (x - 2)' t.csv"),
        (map().formula("abs(x)").functions(FunctionSet::None), "abs(x) t.csv --functions none"),
        (map().formula("z + 1"), "'z + 1' t.csv"),
        (map().sort("z"), "t.csv --sort z"),
        (map().formula("x * 2").lookup("r", rates(), &["x"]), "'x * 2' t.csv --lookup r=rates.csv:x"),
        (Map::new(directory.join("missing.csv")).formula("x * 2"), "'x * 2' missing.csv"),
    ]
}

fn command_answer(directory: &Path, arguments: &str) -> MapAnswer {
    let words = shlex::split(&format!("map {arguments} --format ndjson --log-format json")).expect("balanced quotes");
    let ran = run_in(directory, &Vec::from_iter(words.iter().map(String::as_str)));
    if ran.code == Some(0) {
        let warnings = ran.err.lines().filter_map(|line| line.strip_prefix("warning: "));
        // The library reports the number of failed rows instead of this warning.
        let warnings = warnings.filter(|text| !text.contains(" rows failed"));
        return MapAnswer::Rows(ran.out.clone(), warnings.map(str::to_owned).collect());
    }
    let event = ran.err.lines().find_map(|line| serde_json::from_str::<Value>(line).ok()).expect("a JSON event");
    MapAnswer::Refused(event["code"].as_str().expect("a code").to_owned())
}

fn builder_answer(outcome: Result<Output, Error>) -> MapAnswer {
    match outcome {
        Ok(output) => MapAnswer::Rows(output.text().to_owned(), output.job().warnings.iter().cloned().collect()),
        Err(error) => MapAnswer::Refused(error.code().expect("a code").to_string()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn map_builder_agrees_with_the_command() {
    let nodes = Cluster::start(1);
    let directory = nodes.dir.path();
    fs::write(directory.join("t.csv"), "k,x,y\nb,1,\na,2,5\nb,7,6\nc,1,\n").expect("a table");
    fs::write(directory.join("rates.csv"), "k,r\na,2\nb,30\n").expect("a lookup");
    let token = nodes.output(&["secret", "token"]).trim().to_owned();
    let remote = quipu::Cluster::connect(ClientConfig::new(nodes.master.address("http"), Some(token))).expect("a URL");
    let embedded = quipu::Cluster::embedded(1).await.expect("it starts");
    for (map, arguments) in cases(directory) {
        let expected = command_answer(directory, arguments);
        assert_eq!(builder_answer(map.clone().run(&embedded).await), expected, "embedded: {arguments}");
        assert_eq!(builder_answer(map.clone().run(&remote).await), expected, "remote: {arguments}");
        let submitted = async { map.submit(&remote).await?.output().await };
        assert_eq!(builder_answer(submitted.await), expected, "submitted: {arguments}");
    }
}

#[test]
fn public_api_keeps_its_error_types_and_unwind_safety() {
    fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}
    fn in_namespace(name: &str) -> Result<ClientConfig, String> {
        Ok(ClientConfig { namespace: Some(name.parse()?), ..ClientConfig::new("http://127.0.0.1:1", None) })
    }
    is_unwind_safe::<quipu::dataset::OpenDataset>();
    is_unwind_safe::<quipu::dataset::SharedStorage>();
    assert!(in_namespace("team-a").is_ok());
    assert!(in_namespace("Team A").is_err_and(|error| error.contains("not a valid namespace")));
}
