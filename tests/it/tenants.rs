//! Isolation of tenants. Apart from timing, one tenant's responses do not depend on another's requests. Quotas apply to
//! every kind of submission, and named namespaces are exempt from the limit on the number of namespaces.

use crate::support::http::{Answer, Client};
use crate::support::{Cluster, wait_for};
use serde_json::{Value, json};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(90);
/// JSON members that differ between runs: times, and the trace that a request starts.
const TIMES: [&str; 8] = [
    "submitted_at_ms",
    "elapsed_ms",
    "ended_at_ms",
    "next_at_ms",
    "last_at_ms",
    "traceparent",
    "created_at_ms",
    "retry_after_s",
];
/// JSON members other than `id` that hold a job id.
const JOB_IDS: [&str; 4] = ["job", "next", "last_job", "retry_of"];
/// A job id that no test reaches.
const UNUSED_ID: u64 = 999_999_999;

fn client(cluster: &Cluster, token: &str) -> Client {
    let address = cluster.master.address("http");
    Client::new(address.trim_start_matches("http://").parse().expect("an address"), token)
}

fn token(cluster: &Cluster, name: &str) -> String {
    cluster.output(&["token", "new", name, "--role", "submit", "--in", name]).trim_end().to_owned()
}

/// JSON members that change while a job runs or when it ends. A table's rows are counted after its job is accepted.
const PROGRESS: [&str; 8] =
    ["state", "shards", "rows_total", "rows_done", "rows_failed", "row_errors", "error", "ended_at_ms"];

/// A deterministic pseudo-random generator.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ (mixed >> 29)) % sides
    }
}

/// A tenant's request. The numbers select among its own jobs, and among a few formulas, keys and tables that all
/// tenants use.
#[derive(Clone, Copy, Debug)]
enum Action {
    Submit { text: u64, key: u64 },
    SubmitForLater,
    Batch { text: u64, key: u64 },
    Schedule { text: u64, key: u64 },
    Upload { table: u64 },
    ReadTable { table: u64 },
    OfJob { job: u64, what: u64 },
    OfAnother { what: u64 },
    List { how: u64 },
    Schedules,
    Evaluate { text: u64 },
}

impl Action {
    fn random(dice: &mut Dice) -> Self {
        let (text, key, table) = (dice.roll(5), dice.roll(4), dice.roll(4));
        match dice.roll(16) {
            0..=2 => Self::Submit { text, key },
            3 => Self::SubmitForLater,
            4 => Self::Batch { text, key },
            5 => Self::Schedule { text, key },
            6 => Self::Upload { table },
            7 => Self::ReadTable { table },
            8..=10 => Self::OfJob { job: dice.roll(100), what: dice.roll(9) },
            11..=12 => Self::OfAnother { what: dice.roll(9) },
            13 => Self::List { how: dice.roll(4) },
            14 => Self::Schedules,
            _ => Self::Evaluate { text },
        }
    }
}

/// Formulas to submit, including one that fails and one that does not parse.
const FORMULAS: [&str; 5] = ["1 + 1", "math::sqrt(2.0)", "1 / 0", "2 +", "str::to_uppercase(\"a\")"];
const JOB_ROUTES: [(&str, &str); 9] = [
    ("GET", ""),
    ("GET", "/explain"),
    ("GET", "/results"),
    ("GET", "/events"),
    ("GET", "/detail"),
    ("GET", "/shards"),
    ("POST", ":cancel"),
    ("POST", ":retry"),
    ("DELETE", ""),
];

/// A namespace's client, with the responses that it has received.
struct Tenant {
    name: String,
    client: Client,
    jobs: Vec<u64>,
    schedules: Vec<u64>,
    responses: Vec<String>,
}

impl Tenant {
    fn new(cluster: &Cluster, name: &str) -> Self {
        let client = client(cluster, &token(cluster, name));
        Self { name: name.into(), client, jobs: Vec::new(), schedules: Vec::new(), responses: Vec::new() }
    }

    fn ask(&mut self, method: &str, path: &str, key: u64, body: &str) -> Answer {
        let key = format!("key-{key}");
        let media_type = if path.ends_with(":batch") { "application/x-ndjson" } else { "application/json" };
        let mut headers = vec![("content-type", media_type)];
        if key != "key-0" {
            headers.push(("idempotency-key", &key));
        }
        self.client.ask(method, path, &headers, body.as_bytes()).expect("an answer")
    }

    /// Waits until a new job has settled, so that later responses about it do not depend on timing.
    fn follow(&mut self, job: u64) {
        if !self.jobs.contains(&job) {
            self.jobs.push(job);
        }
        self.until(job, |state| !matches!(state, "queued" | "running" | "waiting"));
    }

    fn until(&mut self, job: u64, is_there: impl Fn(&str) -> bool) {
        wait_for("the end of a job", TIMEOUT, || {
            let view = self.client.get(&format!("/v1/jobs/{job}")).expect("an answer").json();
            is_there(view["state"].as_str().unwrap_or("forgotten")).then_some(())
        });
    }

    /// Performs `action`, and records the masked response. `tables` has the uploadable tables with their digests, and
    /// `others` is the id of another tenant's job.
    fn act(&mut self, action: Action, tables: &[(String, String)], others: u64) {
        let job = |text: u64| json!({ "kind": { "eval": { "formulas": [FORMULAS[text as usize]] } } });
        let answer = match action {
            Action::Submit { text, key } => self.ask("POST", "/v1/jobs", key, &job(text).to_string()),
            Action::SubmitForLater => {
                let mut later = job(0);
                later["queue"] = json!({ "not_before_ms": 4_102_444_800_000_u64 });
                self.ask("POST", "/v1/jobs", 0, &later.to_string())
            }
            Action::Batch { text, key } => {
                let lines =
                    [json!({ "spec": job(text), "idempotency_key": format!("key-{key}") }), json!({ "spec": 1 })];
                self.ask("POST", "/v1/jobs:batch", 0, &lines.map(|line| line.to_string()).join("\n"))
            }
            Action::Schedule { text, key } => {
                let spec = json!({ "cron": "0 0 1 1 *", "job": job(text) });
                self.ask("POST", "/v1/schedules", key, &spec.to_string())
            }
            Action::Upload { table } => self.ask("PUT", "/v1/uploads", 0, &tables[table as usize].0),
            Action::ReadTable { table } => {
                let columns = [json!({ "name": "x", "variable": "x", "ty": "int" })];
                let schema = json!({ "format": "csv", "delimiter": 44, "columns": columns });
                let input = json!({ "uploaded": { "digest": tables[table as usize].1 } });
                let map = json!({ "formula": "x + 1", "name": "y", "schema": schema, "input": input });
                self.ask("POST", "/v1/jobs", 0, &json!({ "kind": { "map": map } }).to_string())
            }
            Action::OfJob { job, what } => {
                let Some(job) = self.jobs.get(job as usize % self.jobs.len().max(1)).copied() else { return };
                let (method, rest) = JOB_ROUTES[what as usize];
                if matches!(rest, "/events" | "/results" | ":cancel") {
                    // Cancel first and wait for the end, because the streams of a scheduled job would never end.
                    self.ask("POST", &format!("/v1/jobs/{job}:cancel"), 0, "");
                    self.until(job, |state| matches!(state, "succeeded" | "failed" | "cancelled" | "forgotten"));
                }
                self.ask(method, &format!("/v1/jobs/{job}{rest}"), 0, "")
            }
            Action::OfAnother { what } => {
                let (method, rest) = JOB_ROUTES[what as usize];
                self.ask(method, &format!("/v1/jobs/{others}{rest}"), 0, "")
            }
            Action::List { how } => {
                let query = ["", "?order=newest&limit=2", "?state=succeeded", "?state=failed,cancelled"][how as usize];
                self.client.get(&format!("/v1/jobs{query}")).expect("an answer")
            }
            Action::Schedules => self.client.get("/v1/schedules").expect("an answer"),
            Action::Evaluate { text } => {
                self.ask("POST", "/v1/eval", 0, &json!({ "formula": FORMULAS[text as usize] }).to_string())
            }
        };
        self.remember(action, &answer);
        let mut text = String::from_utf8(answer.body).expect("UTF-8");
        // A job may already have started, or even finished, when its acknowledgement is sent.
        if answer.status == 202
            && let Ok(Value::Object(mut members)) = serde_json::from_str(&text)
        {
            members.retain(|name, _| !PROGRESS.contains(&name.as_str()));
            text = Value::Object(members).to_string();
        }
        let responses =
            text.lines().map(|line| self.masked(line.trim_start_matches("data: "), others)).collect::<Vec<_>>();
        self.responses.push(format!("{action:?}: {} {} {}", answer.status, answer.media_type, responses.join("\n")));
    }

    /// Records the ids of the jobs and schedules that a response created.
    fn remember(&mut self, action: Action, answer: &Answer) {
        let made = answer.json();
        match action {
            Action::Schedule { .. } => self.schedules.extend(made["id"].as_u64()),
            Action::Batch { .. } => {
                let first = answer.body.split(|byte| *byte == b'\n').next().unwrap_or_default();
                let line: Value = serde_json::from_slice(first).unwrap_or_default();
                line["job"].as_u64().into_iter().for_each(|job| self.follow(job));
            }
            Action::Submit { .. } | Action::SubmitForLater | Action::ReadTable { .. } | Action::OfJob { .. } => {
                made["id"].as_u64().into_iter().for_each(|job| self.follow(job));
            }
            _ => {}
        }
    }

    /// Returns `line` without times, and with ids replaced by names that are relative to this tenant.
    fn masked(&self, line: &str, others: u64) -> String {
        match serde_json::from_str::<Value>(line) {
            Ok(mut value) => {
                self.mask(&mut value, others);
                value.to_string()
            }
            Err(_) => self.masked_text(line, others),
        }
    }

    fn mask(&self, value: &mut Value, others: u64) {
        match value {
            Value::Object(members) => {
                let is_schedule = members.contains_key("spec");
                for (name, member) in members {
                    match (name.as_str(), member.as_u64()) {
                        (name, _) if TIMES.contains(&name) => *member = Value::Null,
                        // The compared tenants have different tokens.
                        ("owner", Some(_)) => *member = "its token".into(),
                        ("id", Some(id)) if is_schedule => *member = self.schedule_name(id).into(),
                        ("schedule", Some(id)) => *member = self.schedule_name(id).into(),
                        ("id", Some(id)) => *member = self.job_name(id, others).into(),
                        (name, Some(id)) if JOB_IDS.contains(&name) => *member = self.job_name(id, others).into(),
                        _ => self.mask(member, others),
                    }
                }
            }
            Value::Array(elements) => elements.iter_mut().for_each(|element| self.mask(element, others)),
            Value::String(text) => *text = self.masked_text(text, others),
            _ => {}
        }
    }

    /// Names a job by its position among this tenant's jobs, because one counter numbers the jobs of all namespaces.
    fn job_name(&self, id: u64, others: u64) -> String {
        match self.jobs.iter().position(|own| *own == id) {
            Some(own) => format!("own {own}"),
            None if id == others => "the other's".into(),
            None => format!("unknown {id}"),
        }
    }

    fn schedule_name(&self, id: u64) -> String {
        let own = self.schedules.iter().position(|own| *own == id);
        own.map_or_else(|| format!("unknown {id}"), |own| format!("own {own}"))
    }

    fn masked_text(&self, text: &str, others: u64) -> String {
        if text.starts_with("scheduled to start in") {
            return "scheduled to start in".into();
        }
        let mut masked = String::new();
        let (mut last, mut rest) = (String::new(), text);
        while !rest.is_empty() {
            let end = rest.find(|letter: char| !letter.is_alphanumeric()).unwrap_or(rest.len()).max(1);
            let end = (end..=rest.len()).find(|end| rest.is_char_boundary(*end)).unwrap_or(rest.len());
            let (word, after) = rest.split_at(end);
            match (last.as_str(), word.parse()) {
                ("job" | "jobs", Ok(id)) => masked += &self.job_name(id, others),
                ("schedule" | "schedules", Ok(id)) => masked += &self.schedule_name(id),
                _ => masked += word,
            }
            if word.chars().all(char::is_alphanumeric) {
                last = word.to_owned();
            }
            rest = after;
        }
        masked.replace(&self.name, "this namespace")
    }
}

#[test]
fn responses_to_a_tenant_are_independent_of_other_tenants() {
    let cluster = Cluster::start(1);
    let mut operator = client(&cluster, cluster.output(&["secret", "token"]).trim_end());
    for seed in 1..=6 {
        let mut dice = Dice(seed);
        let actions: Vec<Action> = (0..60).map(|_| Action::random(&mut dice)).collect();
        // All tenants use the same tables, which already exist as uploads of the operator.
        let tables = [0, 1, 2, 3].map(|number| {
            let table = format!("x\n{seed}\n{number}\n");
            let taken = operator.ask("PUT", "/v1/uploads", &[], table.as_bytes()).expect("an answer").json();
            (table, taken["digest"].as_str().expect("a digest").to_owned())
        });
        // These names occur in no response by chance, so they are safe to mask.
        let mut alone = Tenant::new(&cluster, &format!("tenant-x{seed}"));
        actions.iter().for_each(|action| alone.act(*action, &tables, UNUSED_ID));
        let mut beside = Tenant::new(&cluster, &format!("tenant-y{seed}"));
        let mut other = Tenant::new(&cluster, &format!("tenant-z{seed}"));
        for action in &actions {
            for _ in 0..dice.roll(4) {
                other.act(Action::random(&mut dice), &tables, beside.jobs.last().copied().unwrap_or(UNUSED_ID));
            }
            beside.act(*action, &tables, other.jobs.last().copied().unwrap_or(UNUSED_ID));
        }
        for (number, (alone, beside)) in alone.responses.iter().zip(&beside.responses).enumerate() {
            assert_eq!(alone, beside, "seed {seed}, action {number}");
        }
        assert_eq!(alone.responses.len(), beside.responses.len());
    }
}

#[test]
fn scheduled_runs_obey_namespace_quota() {
    let cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.env("QUIPU_NAMESPACES__B__JOBS_PENDING_MAX", "1").env("QUIPU_NAMESPACES__B__FUNCTIONS", "none");
        command
    });
    let mut client = client(&cluster, &token(&cluster, "b"));
    let mut add = |formula: &str| {
        let spec = json!({ "cron": "* * * * * *", "overlap": "allow", "job": { "kind": { "sweep": {
            "formula": formula, "name": "y",
            "axes": [{ "name": "x", "values": { "int_range": { "start": 0, "stop": 9, "step": 1 } } }] } } } });
        client.ask("POST", "/v1/schedules", &[("content-type", "application/json")], spec.to_string().as_bytes())
    };
    let refused = add("math::sqrt(16.0)").expect("an answer");
    assert_eq!((refused.status, refused.code().as_str()), (422, "function_not_allowed"));
    assert_eq!(add("x + 1").expect("an answer").status, 201);
    // Without a worker, the first run stays pending, and each later run is refused.
    let mut schedule = || client.get("/v1/schedules/1").expect("an answer").json();
    let view = wait_for("a refused run", TIMEOUT, || Some(schedule()).filter(|view| view["refused"].is_object()));
    assert_eq!((view["runs"].as_u64(), view["refused"]["error"]["code"].as_str()), (Some(1), Some("namespace_jobs")));
    let shown = cluster.output(&["schedule", "show", "1"]);
    assert!(shown.contains("namespaces.b.jobs_pending_max"), "{shown}");
    cluster.output(&["job", "cancel", "1"]);
    let next = wait_for("the next run", TIMEOUT, || Some(schedule()).filter(|view| view["runs"] == 2));
    assert!(next["last_job"].as_u64() > Some(1), "{next}");
}

#[test]
fn namespace_limit_exempts_configured_and_token_namespaces() {
    let cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.env("QUIPU_LIMITS__NAMESPACES_PER_TOKEN_MAX", "3").env("QUIPU_LIMITS__NAMESPACES_MAX", "5");
        command.env("QUIPU_NAMESPACES__CONFIGURED__JOBS_PENDING_MAX", "9");
        command
    });
    let [mut first, mut second, mut third] = ["one", "two", "three"].map(|name| {
        let text = cluster.output(&["token", "new", name, "--role", "submit"]);
        client(&cluster, text.trim_end())
    });
    let submit = |client: &mut Client, namespace: &str| {
        let spec = json!({ "kind": { "eval": { "formulas": ["1"] } }, "queue": { "namespace": namespace } });
        let headers = [("content-type", "application/json")];
        let answer = client.ask("POST", "/v1/jobs", &headers, spec.to_string().as_bytes()).expect("an answer");
        (answer.status, answer.json()["id"].as_u64())
    };
    let lines: Vec<String> = (0..100)
        .map(|number| {
            let kind = json!({ "eval": { "formulas": ["1"] } });
            json!({ "spec": { "kind": kind, "queue": { "namespace": format!("n-{number}") } } }).to_string()
        })
        .collect();
    let headers = [("content-type", "application/x-ndjson")];
    let flood = first.ask("POST", "/v1/jobs:batch", &headers, lines.join("\n").as_bytes()).expect("an answer");
    assert_eq!((flood.status, flood.code().as_str()), (429, "too_many_namespaces"));
    let opened = [0, 1, 2, 3].map(|number| submit(&mut first, &format!("n-{number}")));
    assert_eq!(opened.map(|(status, _)| status), [202, 202, 202, 429], "none is held by what was refused");
    assert_eq!(submit(&mut first, "n-0").0, 202, "one that is there takes more");
    // Other tokens can open namespaces up to the total of five. Named namespaces are always admitted.
    assert_eq!(
        [submit(&mut second, "m-0").0, submit(&mut second, "m-1").0, submit(&mut third, "m-2").0],
        [202, 202, 429]
    );
    let mut tenant = client(&cluster, &token(&cluster, "named"));
    assert_eq!([submit(&mut tenant, "named").0, submit(&mut third, "named").0], [202, 202]);
    assert_eq!([submit(&mut third, "configured").0, submit(&mut third, "default").0], [202, 202]);
    // A namespace stops counting once its jobs have ended.
    cluster.output(&["job", "cancel", &opened[1].1.expect("a job").to_string()]);
    wait_for("the namespace to be admitted", TIMEOUT, || (submit(&mut first, "n-3").0 == 202).then_some(()));
}
