//! Workbooks end to end, including hostile ones.

use crate::support::Cluster;
use crate::support::command::{Ran, names, run_in, until, wait};
use proptest::prelude::{Just, ProptestConfig, Strategy, prop_assert_eq, proptest};
use serde_json::Value;
use std::fmt::Write as _;
use std::fs;

const TABLE: &str = "k,x,day\na,1.0,2024-01-31\n,4.0,2024-02-01\na,3.0,2024-02-02\nb,,2023-01-01\n,8.0,2024-02-03\n";

/// A directory with the table `t.csv` and a workbook `b.toml` that reads it.
struct Desk(tempfile::TempDir);

impl Desk {
    fn new(book: &str) -> Self {
        let desk = Self(tempfile::tempdir().unwrap());
        desk.with("t.csv", TABLE).with("b.toml", &format!("input.paths = 't.csv'\n{book}"))
    }

    fn with(self, name: &str, text: &str) -> Self {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, text)).unwrap();
        self
    }

    fn run(&self, line: &str) -> Ran {
        run_in(self.0.path(), &line.split(' ').collect::<Vec<_>>())
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(name)).unwrap()
    }

    fn passes(&self) -> String {
        let plan: Value = serde_json::from_str(&self.run("explain b.toml -O json").ok()).unwrap();
        let passes = plan["passes"].as_array().unwrap().iter().map(|pass| pass["makes"].to_string());
        passes.collect::<String>().replace('"', "")
    }
}

#[test]
fn aggregates_keep_types_across_passes() {
    let desk = Desk::new(
        "set = { share = 'x / total', off = 'x - k.mean', nothing = 'none + 1.0', is_last = 'day == m.last' }
         input.types.day = 'date'
         reduce = { total = 'sum(x)', none = 'mean(if(x > 9.0, x, null))' }
         group.k.mean = 'mean(x)'
         group.m = { by = ['year(day)', 'month(day)'], last = 'max(day)' }
         output.select = ['share', 'off', 'nothing', 'is_last']",
    );
    let rows = "0.0625,-1.0,,true\n0.25,-2.0,,false\n0.1875,1.0,,false\n,,,true\n0.5,2.0,,true\n";
    assert_eq!(desk.run("run b.toml").ok(), format!("share,off,nothing,is_last\n{rows}"));
    assert_eq!(desk.run("run b.toml --show k").ok(), "k,mean\na,2.0\nb,\n,6.0\n");
    assert!(desk.run("explain b.toml -O dot").ok().contains("\"k.mean\" -> \"off\";"));
    assert!(desk.run("explain b.toml -O table").ok().contains("The table is read 4 times."));
}

#[test]
fn ints_mixed_with_floats_become_floats_in_grouped_results() {
    let desk = Desk::new("group.k.all = 'sum(coalesce(x, 1))'\nset.twice = 'k.all * 2'\noutput.select = ['twice']");
    assert_eq!(desk.run("run b.toml --show k").ok(), "k,all\na,4.0\nb,1.0\n,12.0\n");
    assert!(desk.run("run b.toml").ok().starts_with("twice\n8.0\n"));
}

#[test]
fn workbook_computes_aggregates_in_no_more_passes_than_needed() {
    let book = "reduce = { all = 'sum(x)', unread = 'max(x)' }\ngroup.k = { n = 'count', part = 'sum(x / all)' }\n";
    assert_eq!(Desk::new(&format!("{book}set.y = 'k.part / k.n'")).passes(), "[all][k.n,k.part][y]");
    assert_eq!(Desk::new(&format!("{book}set.y = 'x'")).passes(), "[y]");
    let deep = Desk::new("reduce = { mid = 'mean(x)', off = 'max(x - mid)' }");
    assert_eq!(deep.passes(), "[mid][mid,off]");
    assert_eq!(deep.run("run b.toml -O plain").ok(), "4.0\n4.0\n");
}

#[test]
fn workbook_writes_all_of_its_output_files_or_none() {
    let desk = Desk::new(
        "vars.less = 0\nset.y = 'floor_div(n, k.n - less)'\nreduce.n = 'count'\ngroup.k.n = 'count'
         output = { rows = 'rows.csv', reduce = 'all.csv', k = 'k.csv' }",
    );
    assert!(desk.run("run b.toml -v less=1").fails(1).contains("row 4"));
    assert!(desk.run("run b.toml -v les=1").fails(65).contains("no variable les"));
    assert_eq!(names(desk.0.path()), ["b.toml", "t.csv"]);
    assert_eq!(desk.run("run b.toml").ok(), "");
    assert_eq!(desk.read("all.csv"), b"reduction,value\nn,5\n");
    assert_eq!(desk.read("k.csv"), desk.run("run b.toml --show k").ok().as_bytes());
    assert_eq!(desk.read("rows.csv"), desk.run("run b.toml t.csv -O csv").ok().as_bytes());
}

#[test]
fn workbook_check_also_reports_the_error_code_of_the_query_api() {
    let desk = Desk::new("[reduce]\nu = 'mode(x)'\n");
    let found: Value = serde_json::from_str(&desk.run("check b.toml -O json").ends(65).0).unwrap();
    assert_eq!(found["errors"][0]["code"], "bad_reduction");
    assert_eq!(found["errors"][0]["query_code"], "unknown_reduction");
}

#[test]
fn check_reports_all_errors_with_positions() {
    let book = "include = 'lib/more.toml'\ncolour = 1\n[set]\na = 'x + dayy'\nb = '''\nx +\n  * 2'''\ne = '1'\nc = 'd'\nd = 'c'\n\
                fine = 'a + b + c'\n[reduce]\nt = 'sum(x + nope)'\nu = 'summ(x)'\n[lookup.l]\nfile = 't.csv'\nkey = 'k'\n";
    let desk = Desk::new(book).with("lib/more.toml", "let.e = 'k * 2'");
    let found: Value = serde_json::from_str(&desk.run("check b.toml -O json").ends(65).0).unwrap();
    let position = |error: &Value| format!("{}:{}:{} {}", error["file"], error["line"], error["column"], error["code"]);
    let found: Vec<_> =
        found["errors"].as_array().unwrap().iter().map(|error| position(error).replace('"', "")).collect();
    let expected = [
        "b.toml:3:1 bad_workbook",
        "b.toml:5:10 unknown_variable",
        "b.toml:8:3 ",
        "b.toml:9:5 bad_name",
        "b.toml:10:5 formula_cycle",
        "b.toml:14:14 unknown_variable",
        "b.toml:15:5 bad_reduction",
        "b.toml:16:9 duplicate_key",
        "lib/more.toml:1:12 wrong_type",
    ];
    let agree = found.iter().zip(expected).all(|(found, expected)| found.starts_with(expected));
    assert!(agree && found.len() == expected.len(), "{found:#?}");
}

#[test]
fn failed_workbook_test_reports_the_cell_that_differs() {
    let test =
        |name: &str, rest: &str| format!("[test.{name}]\ninput = \"k,x\\na,1.0\"\nlookup.l = \"k,v\\na,3\"\n{rest}\n");
    let tests = [
        test("a", "expect.rows = \"y\\n0.3333\"\ntolerance = 1e-3"),
        test("b", "expect.rows = \"y\\n0.3333\""),
        test("c", "expect.rows = \"y\""),
        test("d", "expect.rows = \"z\\n1\""),
    ];
    let desk =
        Desk::new(&format!("set.y = 'x / l'\nlookup.l = {{ file = 'none.csv', key = 'k' }}\n{}", tests.concat()));
    let (out, _) = desk.run("run b.toml --test").ends(1);
    let differs = "b.toml:12:15: rows: row 1, y: expected 0.3333, found 0.3333333333333333";
    for part in ["ok      a", differs, "expected 0 rows, found 1", "no column z", "1 passed, 3 failed"] {
        assert!(out.contains(part), "{part}: {out}");
    }
}

#[test]
fn workbook_tests_compare_timestamps_as_instants() {
    let test = |name: &str, at: &str| format!("[test.{name}]\ninput = \"x\\n1\"\nexpect.rows = \"t\\n{at}\"\n");
    let tests = [test("a", "2024-02-29T10:00:00+01:00"), test("b", "2024-02-29T10:00:00Z")].concat();
    let desk = Desk::new(&format!("set.t = 'timestamp(\"2024-02-29T09:00:00Z\")'\n{tests}"));
    let (out, _) = desk.run("run b.toml --test").ends(1);
    assert!(out.contains("ok      a") && out.contains("FAILED  b"), "{out}");
}

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn hostile_workbooks_are_refused() {
    // Many short formulas reach the limit of nodes sooner than a few long ones, which are slow to parse.
    let [short, long] = [20, 400].map(|terms| vec!["x"; terms].join(" + "));
    for (book, part) in [
        (lines(100_000, |at| format!("let.c{at} = 'x'")), "limits.formula.workbook_bytes_max"),
        (lines(3_000, |at| format!("let.c{at} = '{short}'")), "limits.formula.job_nodes_max"),
        (lines(10_000, |at| format!("let.c{at} = 'c{}'", (at + 1) % 10_000)), "c0 reads c1 reads c2"),
        (lines(70, |at| format!("reduce.r{at} = 'max(x + r{})'", at + 1)) + "\nvars.r70 = 1", "more than 64 passes"),
        (lines(5_000, |at| format!("let.c{at} = 'len(v)'")) + "\nvars.v = '" + &long + "'", "job_nodes_max"),
        (format!("vars.a = {}", "[".repeat(100_000)), "recursion"),
        ("where = 'x > m'\nreduce.m = 'mean(x)'".into(), "(where) reads m reads (where)"),
        ("let.a = '1'\nreduce.a = 'count'".into(), "a is a name of [let] already"),
        ("vars.x = 1".into(), "x is a name of [input] already"),
        ("let.'k.n' = '1'".into(), "a name begins with a letter"),
        ("set.y = 'h + 1'\nreduce.h = 'argmax(x)'".into(), "h can't be read"),
        ("include = 'lib/loop.toml'".into(), "b.toml includes lib/loop.toml includes b.toml"),
        ("include = 'lib/../../x.toml'".into(), "not in the directory"),
        ("include = 'link/passwd'".into(), "link that leads out"),
        ("lookup.l = { file = '/etc/passwd', key = 'k' }".into(), "not in the directory"),
        ("lookup.l = { file = 'link/passwd', key = 'k' }".into(), "link that leads out"),
        ("output.rows = '../out.csv'".into(), "not in the directory"),
        ("output.rows = 'link/out.csv'".into(), "link that leads out"),
        ("output.rows = '.vscode/tasks.json'".into(), "hidden"),
        ("output.rows = './t.csv'".into(), "is an input"),
    ] {
        let outside = Desk::new("").with("passwd", "k,v\na,1\n");
        let desk = Desk::new(&book).with("lib/loop.toml", "include = '../b.toml'");
        std::os::unix::fs::symlink(outside.0.path(), desk.0.path().join("link")).unwrap();
        let error = desk.run("run b.toml").fails(65);
        assert!(error.contains(part), "{book:.80}: {error:.500}");
    }
}

#[test]
#[ignore = "long: scripts/nightly runs it"]
fn long_cell_chain_runs_with_enough_memory() {
    let chain = lines(10_000, |at| format!("let.c{at} = 'c{} + 1.0'", at + 1));
    let desk = Desk::new(&format!("{chain}\nlet.c10000 = 'x'\nreduce.most = 'max(c0)'"));
    // Without a cluster, the memory of a workbook grows with the limit for lookups.
    let desk = desk.with("less.toml", "limits.formula.lookup_bytes_max = 1000000");
    assert!(desk.run("run b.toml --slots 1 --config less.toml").fails(65).contains("worker.memory_bytes_max"));
    let desk = desk.with("more.toml", "worker.memory_bytes_max = 500000000");
    assert_eq!(desk.run("run b.toml -O plain --config more.toml").ok(), "10008.0\n");
}

const ENTRIES: [&str; 6] = [
    "a = 'x * 0.1'",
    "b = 'a / all'",
    "c = 'math::sin(a) + b'",
    "d = 'if(c > 0.5, k, \"-\")'",
    "e = 'len(d)'",
    "f = 'c * e'",
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn order_of_entries_does_not_affect_output(entries in Just(ENTRIES.to_vec()).prop_shuffle(), cut in 0..6_usize) {
        let run = |own: &[&str], included: &[&str]| {
            let desk = Desk::new(&format!("include = 'i.toml'\nreduce.all = 'sum(a)'\n[set]\n{}", own.join("\n")));
            desk.with("i.toml", &format!("[set]\n{}", included.join("\n"))).run("run b.toml").ok()
        };
        prop_assert_eq!(run(&entries[..cut], &entries[cut..]), run(&ENTRIES, &[]));
    }
}

#[test]
fn output_is_identical_on_every_cluster() {
    let mut table = String::from("k,x\n");
    (0..30_000_u32).for_each(|row| writeln!(table, "{},{:?}", row % 97, f64::from(row).sin()).unwrap());
    let book = "set.z = '(x - k.mean) / sd * band'\nreduce.sd = 'stddev(x - k.mean)'\ngroup.k.mean = 'mean(x)'
                lookup.band = { file = 'bands.csv', as_of = 'from = x' }\noutput = { rows = 'r.ndjson', k = 'k.parquet' }";
    let desk = Desk::new(book).with("t.csv", &table).with("bands.csv", "from,by\n-1,0.3\n0,0.7\n");
    let taken =
        || ["r.ndjson", "k.parquet"].map(|name| (desk.read(name), fs::remove_file(desk.0.path().join(name)).is_ok()));
    desk.run("run b.toml --slots 1").ok();
    let expected = taken();
    let mut cluster = Cluster::master();
    for workers in [1, 2, 4] {
        while cluster.workers.len() < workers {
            cluster.add_worker();
        }
        cluster.wait_for_workers(workers);
        cluster.output(&["run", desk.0.path().join("b.toml").to_str().unwrap()]);
        assert!(taken() == expected, "{workers} workers");
    }
    // All workers die during a pass.
    cluster.workers.iter().for_each(|worker| worker.signal(nix::sys::signal::Signal::SIGSTOP));
    let mut client = cluster.client(&["run", desk.0.path().join("b.toml").to_str().unwrap()]).spawn().unwrap();
    until("a shard is leased", || cluster.jobs().iter().any(|job| job["state"] == "running"));
    cluster.workers.iter_mut().for_each(|worker| worker.kill());
    cluster.add_worker();
    assert!(wait(&mut client).success() && taken() == expected);
    let text = |name: &str| String::from_utf8(desk.read(name)).unwrap();
    let files = ["t.csv", "bands.csv"].map(|name| (name.to_owned(), text(name))).into();
    let request = quipu::WorkbookRequest { workbook: text("b.toml"), files, ..Default::default() };
    let run = async { quipu::Cluster::embedded(3).await?.run_workbook(request).await };
    let results = tokio::runtime::Runtime::new().unwrap().block_on(run).unwrap();
    assert!(results["rows"].text().as_bytes() == expected[0].0);
}

#[test]
fn workbook_json_schema_lists_exactly_the_accepted_keys() {
    let schema: Value = serde_json::from_str(&Desk::new("").run("check --schema").ok()).unwrap();
    let each = |name: &str| &schema["properties"][name]["additionalProperties"];
    let input = &schema["properties"]["input"];
    for (path, section) in [
        ("", &schema),
        ("input.", input),
        ("sample.", &schema["properties"]["sample"]),
        ("lookup.l.", each("lookup")),
        ("test.t.", each("test")),
    ] {
        let keys: Vec<&str> = section["properties"].as_object().unwrap().keys().map(String::as_str).collect();
        let error = Desk::new(&format!("{path}other = 1")).run("check b.toml").fails(65);
        assert!(error.contains(&format!("known here: {}\n", keys.join(", "))), "{keys:?}: {error}");
    }
}

#[test]
fn dialect_options_may_be_lists_or_false() {
    let options = "input.delimiter = [';']\ninput.null = ['NA,none', '-']\ninput.names = ['a,b', 'c']
                   input.skip_lines = false\ninput.sheet = false\ninput.pad = []";
    let desk = Desk::new(&format!("{options}\nreduce = {{ cells = 'count(b)', total = 'sum(b)' }}"));
    let desk = desk.with("t.csv", "p;1;q\np;NA;q\np;none;q\np;-;q\np;2;q\n");
    assert_eq!(desk.run("run b.toml -O plain").ok(), "2\n3\n");
}

#[test]
fn sum_of_empty_column_is_numeric() {
    let desk = Desk::new("set.y = 'x + sum(extra)'").with("t.csv", "x,extra\n1,\n2,\n");
    assert_eq!(desk.run("run b.toml").ok(), "x,extra,y\n1,,1\n2,,2\n");
}
