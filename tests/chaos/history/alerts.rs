//! Checks the alerts of `deploy/prometheus` during a run: every alert needs a cause, and every fault that needs an
//! operator must raise an alert.
//!
//! The master's metrics are scraped every [`READ_PERIOD`], which stands for [`STEP_S`] seconds, so a fault of seconds
//! appears to last minutes. promtool then reports which alerts fire when. Rates per second (`QuipuGossipRejected`) are
//! scaled down too, so the check can detect a false alert of that kind, but not a missed one.

use super::clients::{Clients, wait_until};
use parking_lot::Mutex;
use quipu_api::api::METRICS_PATH;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

const READ_PERIOD: Duration = Duration::from_millis(300);
/// The simulated scrape interval, in seconds.
const STEP_S: u32 = 15;
/// A slower response counts as a failed scrape. This is not scaled down, because the machine runs at normal speed.
const LATE: Duration = Duration::from_secs(1);
/// Number of steps that a fault may outlast its alert's delay before the alert counts as missed.
const SLACK: usize = 5;

/// A fault that the test has injected, and that may explain an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The master is killed or stopped.
    MasterAway,
    /// No worker is available.
    WorkersAway,
    /// A worker was killed, stopped or partitioned without a drain.
    WorkerHarmed,
    DiskFilled,
}

use Fault::{DiskFilled, MasterAway, WorkerHarmed, WorkersAway};

const fn minutes(minutes: usize) -> usize {
    minutes * 60 / STEP_S as usize
}

/// An alert's name; the faults that may raise it; the number of steps for which it may fire after such a fault; and the
/// number of steps after which the first of those faults must raise it.
type Rule = (&'static str, &'static [Fault], usize, Option<usize>);

/// The alerts that a fault can explain. Any other alert is a false alarm.
const RULES: [Rule; 8] = [
    ("QuipuMasterDown", &[MasterAway], minutes(3), Some(minutes(1))),
    ("QuipuDiskAlmostFull", &[DiskFilled], minutes(1), Some(minutes(5))),
    // Workers need real seconds to find a restarted master, which are simulated minutes.
    ("QuipuNoWorkers", &[WorkersAway, MasterAway], minutes(8), Some(minutes(2))),
    ("QuipuWorkersLost", &[WorkerHarmed], minutes(16), None),
    ("QuipuAttemptsFail", &[WorkerHarmed], minutes(6), None),
    // Requests and commits wait for disk space.
    ("QuipuHttpErrors", &[DiskFilled], minutes(6), None),
    ("QuipuCommitsSlow", &[DiskFilled, MasterAway], minutes(6), None),
    // A scheduled run is refused while the disk is full, and the next run is a day later.
    ("QuipuScheduleFails", &[DiskFilled], minutes(15), None),
];

/// The interval during which a fault was present.
#[derive(Clone, Copy)]
struct Span {
    fault: Fault,
    from: Instant,
    to: Option<Instant>,
}

/// The shared record of injected faults.
#[derive(Clone, Default)]
pub(super) struct FaultLog(Arc<Mutex<Vec<Span>>>);

impl FaultLog {
    /// Records whether `fault` is present from now on.
    pub(super) fn note(&self, fault: Fault, is_there: bool) {
        let mut spans = self.0.lock();
        let open = spans.iter_mut().rev().find(|span| span.fault == fault).filter(|span| span.to.is_none());
        match (open, is_there) {
            (Some(span), false) => span.to = Some(Instant::now()),
            (None, true) => spans.push(Span { fault, from: Instant::now(), to: None }),
            _ => {}
        }
    }

    pub(super) fn note_moment(&self, fault: Fault) {
        self.note(fault, true);
        self.note(fault, false);
    }
}

/// The value of each series in one scrape, or `None` if the scrape failed.
type Read = Option<Arc<BTreeMap<String, f64>>>;

pub(super) struct Alerts {
    begun: Instant,
    reads: Mutex<Vec<Read>>,
    faults: FaultLog,
    /// Names of the metrics that the rules use.
    asked: BTreeSet<String>,
}

/// The outcome of comparing the alerts that fired with the injected faults.
#[derive(Debug, Default)]
pub(super) struct Judgement {
    /// Number of steps at which each alert fired.
    pub fired: BTreeMap<String, usize>,
    /// Number of faults that had to raise an alert.
    pub due: usize,
    pub wrong: Vec<String>,
}

fn rules(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/prometheus").join(file)
}

impl Alerts {
    pub(super) fn new(faults: FaultLog) -> Self {
        let text = ["alerts.yml", "recording.yml"].map(|file| std::fs::read_to_string(rules(file)).expect("rules"));
        let text = text.concat();
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let asked = words.filter(|word| word.starts_with("quipu_") || word.starts_with("process_"));
        let asked = asked.map(str::to_owned).collect();
        Self { begun: Instant::now(), reads: Mutex::default(), faults, asked }
    }

    /// Scrapes the metrics until the clients stop.
    pub(super) fn watch(&self, clients: &Clients<'_>) {
        let mut client = clients.client();
        while !clients.is_stopped() {
            let step = self.reads.lock().len();
            wait_until(self.begun + READ_PERIOD * u32::try_from(step).expect("a run has an end"));
            let asked = Instant::now();
            let answer = client.ask("GET", METRICS_PATH, &[("accept", "text/plain")], b"");
            let answer = answer.ok().filter(|answer| answer.status == 200 && asked.elapsed() < LATE);
            let read = answer.map(|answer| Arc::new(self.parse(&String::from_utf8_lossy(&answer.body))));
            // A slow scrape also fills the steps that passed meanwhile.
            let steps = self.step(Instant::now()).max(step) + 1;
            self.reads.lock().resize(steps, read);
        }
    }

    fn step(&self, at: Instant) -> usize {
        (at.saturating_duration_since(self.begun).as_millis() / READ_PERIOD.as_millis()) as usize
    }

    fn parse(&self, text: &str) -> BTreeMap<String, f64> {
        let line = |line: &str| {
            let (series, value) = line.rsplit_once(' ')?;
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            let comma = if labels == "}" { "" } else { "," };
            let series = format!(r#"{name}{{job="quipu",instance="m"{comma}{labels}"#);
            self.asked.contains(name).then_some((series, value.parse().ok()?))
        };
        text.lines().filter(|text| !text.starts_with('#')).filter_map(line).collect()
    }

    /// Runs promtool on the scrapes and checks the alerts that fire. Fails if promtool is unavailable.
    pub(super) fn judge(&self, dir: &Path) -> Result<Judgement, String> {
        let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/promtool");
        let path = Command::new(tool).arg("path").output().map_err(|error| error.to_string())?;
        if !path.status.success() {
            return Err(String::from_utf8_lossy(&path.stderr).trim().to_owned());
        }
        let reads = self.reads.lock();
        let file = dir.join("alerts.json");
        std::fs::write(&file, test_file(&reads).to_string()).map_err(|error| error.to_string())?;
        let promtool = String::from_utf8_lossy(&path.stdout).trim().to_owned();
        let output = Command::new(promtool).args(["test", "rules"]).arg(&file).output();
        let output = output.map_err(|error| error.to_string())?;
        let said = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        let firing = firing(&said);
        if firing.is_empty() && !output.status.success() {
            return Err(said);
        }
        Ok(self.hold(&firing, &reads))
    }

    fn hold(&self, firing: &BTreeSet<(String, usize)>, reads: &[Read]) -> Judgement {
        let mut judgement = Judgement::default();
        // The first and the last step of each fault.
        let spans: Vec<(Fault, usize, usize)> = self
            .faults
            .0
            .lock()
            .iter()
            .map(|span| (span.fault, self.step(span.from), span.to.map_or(reads.len(), |to| self.step(to))))
            .collect();
        let mut reported = BTreeSet::new();
        for (alert, step) in firing {
            *judgement.fired.entry(alert.clone()).or_default() += 1;
            let rule = RULES.iter().find(|(name, ..)| name == alert);
            let has_reason = rule.is_some_and(|(_, faults, linger, _)| {
                spans.iter().any(|(fault, from, to)| faults.contains(fault) && (*from..=to + linger).contains(step))
            });
            if !has_reason && reported.insert(alert) {
                judgement.wrong.push(format!("the alert {alert} had no reason at step {step}"));
            }
        }
        let pending = |step: usize| {
            let read = reads.get(step).and_then(Option::as_ref);
            read.is_some_and(|read| {
                read.get(r#"quipu_jobs_pending{job="quipu",instance="m"}"#).is_some_and(|n| *n > 0.0)
            })
        };
        for (alert, faults, _, after) in RULES {
            let Some(after) = after else { continue };
            for &(_, from, to) in spans.iter().filter(|(fault, ..)| *fault == faults[0]) {
                // The number of workers is unknown while the master is down.
                let is_known = |step| faults[0] == MasterAway || reads.get(step).is_some_and(Option::is_some);
                let matters = |step| faults[0] != WorkersAway || pending(step);
                let is_due = to > from + after + SLACK && (from..to).all(|step| is_known(step) && matters(step));
                judgement.due += usize::from(is_due);
                if is_due && !(from..=to).any(|step| firing.contains(&(alert.to_owned(), step))) {
                    judgement.wrong.push(format!("the alert {alert} was missed from step {from} to {to}"));
                }
            }
        }
        judgement
    }
}

/// Returns a promtool test that expects no alert at any step, so that its failures list the alerts that fire.
fn test_file(reads: &[Read]) -> Value {
    let names: BTreeSet<&String> = reads.iter().flatten().flat_map(|read| read.keys()).collect();
    let series = names.into_iter().map(|name| {
        let values = reads.iter().map(|read| read.as_ref().and_then(|read| read.get(name).copied()));
        json!({"series": name, "values": values_text(values)})
    });
    let up = reads.iter().map(|read| Some(f64::from(u8::from(read.is_some()))));
    let up = json!({"series": r#"up{job="quipu",instance="m"}"#, "values": values_text(up)});
    let steps = (0..reads.len()).map(|step| {
        // The sample's value encodes the step.
        let expr = format!(r#"sum by (alertname) (ALERTS{{alertstate="firing"}}) * 0 + {step}"#);
        json!({"expr": expr, "eval_time": format!("{}s", step * STEP_S as usize), "exp_samples": []})
    });
    let interval = format!("{STEP_S}s");
    json!({
        "rule_files": [rules("alerts.yml"), rules("recording.yml")],
        "evaluation_interval": interval,
        "tests": [{
            "interval": interval,
            "input_series": series.chain([up]).collect::<Vec<_>>(),
            "promql_expr_test": steps.collect::<Vec<_>>(),
        }],
    })
}

/// Formats values in promtool's notation. A series that disappears goes stale at once, as after a failed scrape.
fn values_text(values: impl Iterator<Item = Option<f64>>) -> String {
    let mut words: Vec<(String, usize)> = Vec::new();
    let mut is_there = false;
    for value in values {
        let word = match value {
            Some(value) => value.to_string(),
            None if is_there => "stale".to_owned(),
            None => "_".to_owned(),
        };
        is_there = value.is_some();
        match words.last_mut() {
            Some((last, times)) if *last == word => *times += 1,
            _ => words.push((word, 1)),
        }
    }
    let text = words.into_iter().map(|(word, times)| match (&*word, times) {
        (_, 1) => word,
        ("_", times) => format!("_x{times}"),
        // `VxN` means the value followed by N repetitions.
        (_, times) => format!("{word}x{}", times - 1),
    });
    text.collect::<Vec<_>>().join(" ")
}

/// Parses promtool's failures into alerts and the steps at which they fired.
fn firing(said: &str) -> BTreeSet<(String, usize)> {
    let samples = said.split(r#"{alertname=""#).skip(1);
    let sample = |text: &str| {
        let (name, rest) = text.split_once(r#""}"#)?;
        let value: f64 = rest.split_whitespace().next()?.trim_end_matches(',').parse().ok()?;
        Some((name.to_owned(), value as usize))
    };
    samples.filter_map(sample).collect()
}
