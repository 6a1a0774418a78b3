//! The clients of a run: lanes submit the planned jobs, and observers poll them. They record everything that they see,
//! and leave the checks to other modules.

use super::catalogue::Catalogue;
use super::events::{Event, FailedRows, JobObservation, Moment, Recorder};
use super::plan::{JobOperation, JobPlan, Submission};
use crate::support::clock::Clock;
use crate::support::http::{Answer, Client};
use crate::support::wait_for;
use parking_lot::Mutex;
use quipu::spec::{Dependency, DependencyEnd, JobSpec, QueueOptions};
use quipu_api::api::{BATCH_PATH, IDEMPOTENCY_KEY_HEADER, JOBS_PATH, JobPage, NDJSON_MEDIA_TYPE, UPLOADS_PATH};
use quipu_api::selection::ChangedJobs;
use quipu_api::service::{JobState, JobView};
use quipu_spec::ids::JobId;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// Timeout for a request and its retries: ten times the longest planned fault.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// Pause before a request is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Pause between two polling rounds of an observer.
const LOOK_PAUSE: Duration = Duration::from_millis(if cfg!(debug_assertions) { 600 } else { 40 });
/// Number of jobs that an observer polls before it refreshes the list of open jobs.
const LOOKS: usize = 40;
const JSON: (&str, &str) = ("content-type", "application/json");

/// Returns the idempotency key for the retry of the job with `key`.
pub(super) fn again(key: &str) -> String {
    format!("{key}-again")
}

/// Returns the idempotency key that a job was submitted with.
fn key_of(view: &JobView) -> String {
    let name = view.name.clone().unwrap_or_default();
    if view.retry_of.is_some() { again(&name) } else { name }
}

pub(super) struct Clients<'a> {
    /// The template from which each client is copied.
    model: Client,
    pub clock: Clock,
    pub catalogue: &'a Catalogue,
    pub recorder: &'a Recorder,
    /// Acknowledged jobs that no observer has seen finish.
    open: Mutex<BTreeSet<u64>>,
    /// Jobs whose final state and result were seen in this round. `settled` has those of earlier rounds.
    ended: Mutex<BTreeMap<u64, JobView>>,
    settled: Mutex<BTreeMap<u64, JobView>>,
    /// Keys of the jobs that were retried.
    retried: Mutex<BTreeSet<String>>,
    forgotten: AtomicUsize,
    ids: Mutex<BTreeMap<String, u64>>,
    /// Whether the observers should stop.
    stop: AtomicBool,
}

pub(super) fn wait_until(moment: Instant) {
    while let Some(left) = moment.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
        std::thread::park_timeout(left);
    }
}

impl<'a> Clients<'a> {
    pub(super) fn new(model: Client, clock: Clock, catalogue: &'a Catalogue, recorder: &'a Recorder) -> Self {
        let (open, ended, settled, retried, forgotten, ids, stop) = Default::default();
        Self { model, clock, catalogue, recorder, open, ended, settled, retried, forgotten, ids, stop }
    }

    pub(super) fn client(&self) -> Client {
        self.model.another()
    }

    /// Allows finished jobs to be forgotten, since no request of the new round refers to them.
    pub(super) fn begin_round(&self) {
        let mut ended = std::mem::take(&mut *self.ended.lock());
        self.settled.lock().append(&mut ended);
    }

    pub(super) fn retried(&self) -> BTreeSet<String> {
        self.retried.lock().clone()
    }

    pub(super) fn forgotten(&self) -> usize {
        self.forgotten.load(Ordering::Relaxed)
    }

    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub(super) fn open(&self) -> BTreeSet<u64> {
        self.open.lock().clone()
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.ids.lock().values().copied().collect()
    }

    fn odd(&self, what: String) {
        eprintln!("odd: {what}");
        self.recorder.record(Event::Odd { what });
    }

    /// Repeats a request until it gets a response other than "busy". Returns `None` after a timeout.
    pub(super) fn insist(
        &self,
        client: &mut Client,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Option<Answer> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match client.ask(method, path, headers, body) {
                Ok(answer) if !answer.is_busy() => return Some(answer),
                _ if Instant::now() > deadline => {
                    self.odd(format!("{method} {path} was not answered for {TIMEOUT:?}"));
                    return None;
                }
                _ => std::thread::park_timeout(RETRY_PAUSE),
            }
        }
    }

    /// Uploads the table, and returns its digest.
    pub(super) fn upload(mut client: Client, table: &[u8]) -> String {
        let headers = [("content-type", "application/octet-stream")];
        let answer = wait_for("an upload", TIMEOUT, || {
            client.ask("PUT", UPLOADS_PATH, &headers, table).ok().filter(|answer| !answer.is_busy())
        });
        answer.json()["digest"].as_str().unwrap_or_else(|| panic!("{answer:?}")).to_owned()
    }

    /// Submits one lane's jobs of a round at their planned times.
    pub(super) fn submit_all(&self, begun: Instant, submissions: &[Submission]) {
        let mut client = self.client();
        let mut repeats = Vec::new();
        for submission in submissions {
            wait_until(begun + submission.at);
            let specs: Vec<Value> = submission.jobs.iter().map(|plan| self.spec(plan)).collect();
            for plan in &submission.jobs {
                self.recorder.record(Event::Submitted { key: plan.key.clone() });
            }
            match (&submission.jobs[..], &specs[..]) {
                ([plan], [spec]) => {
                    if let Some(id) = self.submit(&mut client, &plan.key, spec) {
                        self.go_on(&mut client, plan, id);
                    }
                }
                (plans, specs) => self.submit_batch(&mut client, plans, specs),
            }
            repeats.extend(submission.jobs.iter().zip(specs).filter(|(plan, _)| plan.again));
        }
        // Resubmit some keys, to check idempotency across the faults since their first submission.
        for (plan, spec) in repeats {
            self.submit(&mut client, &plan.key, &spec);
        }
    }

    fn spec(&self, plan: &JobPlan) -> Value {
        let known = self.catalogue.job(plan);
        let now = self.clock.now().duration_since(SystemTime::UNIX_EPOCH).expect("a clock");
        let after = plan.after.iter().filter_map(|(key, success)| {
            let on = if *success { DependencyEnd::Success } else { DependencyEnd::Any };
            Some(Dependency { job: JobId(*self.ids.lock().get(key)?), on })
        });
        let queue = QueueOptions {
            namespace: Default::default(),
            labels: BTreeMap::new(),
            priority: plan.priority,
            after: after.collect(),
            not_before_ms: plan.delay.map(|delay| (now + delay).as_millis() as u64),
            retries: plan.retries,
            retention_ms: None,
            verify_permille: 0,
            cache: false,
            limits: BTreeMap::new(),
            notify: None,
        };
        let spec = JobSpec { name: Some(plan.key.clone()), queue, ..known.spec.clone() };
        serde_json::to_value(spec).expect("JSON")
    }

    fn submit(&self, client: &mut Client, key: &str, spec: &Value) -> Option<u64> {
        let asked = self.recorder.now();
        let headers = [JSON, (IDEMPOTENCY_KEY_HEADER, key)];
        let answer = self.insist(client, "POST", JOBS_PATH, &headers, spec.to_string().as_bytes())?;
        self.accepted(asked, key, &answer)
    }

    /// Records the response to a submission, and returns the job's id.
    fn accepted(&self, asked: Moment, key: &str, answer: &Answer) -> Option<u64> {
        match (answer.status, serde_json::from_slice::<JobView>(&answer.body)) {
            (202, Ok(view)) => {
                self.acknowledged(key, view.id.0);
                self.seen(asked, &view);
                Some(view.id.0)
            }
            _ => {
                self.odd(format!("{key} was answered {} {}", answer.status, String::from_utf8_lossy(&answer.body)));
                None
            }
        }
    }

    fn submit_batch(&self, client: &mut Client, plans: &[JobPlan], specs: &[Value]) {
        let lines = plans
            .iter()
            .zip(specs)
            .map(|(plan, spec)| json!({"spec": spec, "idempotency_key": plan.key}).to_string() + "\n");
        let body: String = lines.collect();
        let headers = [("content-type", NDJSON_MEDIA_TYPE)];
        let Some(answer) = self.insist(client, "POST", BATCH_PATH, &headers, body.as_bytes()) else { return };
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        if answer.status != 202 || text.lines().count() != plans.len() {
            return self.odd(format!("a batch of {} was answered {} {text}", plans.len(), answer.status));
        }
        for ((plan, spec), line) in plans.iter().zip(specs).zip(text.lines()) {
            let line: Value = serde_json::from_str(line).unwrap_or_default();
            match line["job"].as_u64() {
                Some(id) => self.acknowledged(&plan.key, id),
                // Submit a refused job alone, which either succeeds or records the error.
                None => {
                    self.submit(client, &plan.key, spec);
                }
            }
        }
    }

    fn acknowledged(&self, key: &str, id: u64) {
        self.recorder.record(Event::Acknowledged { key: key.to_owned(), id });
        if self.ids.lock().insert(key.to_owned(), id).is_none() {
            self.open.lock().insert(id);
        }
    }

    /// Streams the result of a submitted job, or cancels it, as its plan says.
    fn go_on(&self, client: &mut Client, plan: &JobPlan, id: u64) {
        if plan.stream {
            // If the stream breaks or is refused, an observer fetches the result later.
            self.try_result(client, id);
        }
        if let Some(after) = plan.cancel_after {
            wait_until(Instant::now() + after);
            self.recorder.record(Event::Cancelling { id });
            let asked = self.recorder.now();
            let answer = self.insist(client, "POST", &format!("{JOBS_PATH}/{id}:cancel"), &[], b"");
            match answer {
                Some(answer) if answer.status == 202 => {
                    self.recorder.record(Event::Cancelled { id });
                    if let Ok(view) = serde_json::from_slice(&answer.body) {
                        self.seen(asked, &view);
                    }
                }
                Some(answer) => self.odd(format!("cancelling {id} was answered {answer:?}")),
                None => {}
            }
        }
    }

    fn seen(&self, asked: Moment, view: &JobView) {
        let sight = JobObservation {
            key: key_of(view),
            state: view.state,
            code: view.error.as_ref().map(|error| error.code.to_string()),
            failed: FailedRows::from_view(view),
        };
        self.recorder.record(Event::Seen { asked, id: view.id.0, sight });
    }

    /// Performs a round's operator actions on jobs at their planned times.
    pub(super) fn run_operations(&self, begun: Instant, operations: &[(Duration, JobOperation)]) {
        let mut client = self.client();
        for (at, operation) in operations {
            wait_until(begun + *at);
            match *operation {
                JobOperation::Retry(pick) => self.retry(&mut client, pick),
                JobOperation::Forget => self.forget(&mut client),
                JobOperation::Pause(pick, milliseconds) => self.pause(&mut client, pick, milliseconds),
            }
        }
    }

    fn retry(&self, client: &mut Client, pick: u64) {
        let view = {
            let mut settled = self.settled.lock();
            // Skip jobs with dependencies, which would be retried with them, and jobs that are retries already.
            let fits =
                |view: &&JobView| view.state != JobState::Succeeded && view.after.is_empty() && view.retry_of.is_none();
            let count = settled.values().filter(fits).count();
            let Some(id) = settled.values().filter(fits).nth(pick as usize % count.max(1)).map(|view| view.id.0) else {
                return;
            };
            // The job must never be forgotten, because its retry refers to it.
            settled.remove(&id)
        };
        let Some(view) = view else { return };
        let name = key_of(&view);
        let key = again(&name);
        self.recorder.record(Event::Submitted { key: key.clone() });
        self.retried.lock().insert(name);
        let (asked, path) = (self.recorder.now(), format!("{JOBS_PATH}/{}:retry", view.id.0));
        if let Some(answer) = self.insist(client, "POST", &path, &[(IDEMPOTENCY_KEY_HEADER, &key)], b"") {
            self.accepted(asked, &key, &answer);
        }
    }

    fn forget(&self, client: &mut Client) {
        let ids: BTreeSet<u64> = {
            let mut settled = self.settled.lock();
            let half = settled.len() / 2;
            (0..half).filter_map(|_| settled.pop_first()).map(|(id, _)| id).collect()
        };
        if ids.is_empty() {
            return;
        }
        let jobs: Vec<String> = ids.iter().map(ToString::to_string).collect();
        let body = json!({"jobs": jobs.join(",")}).to_string();
        self.recorder.record(Event::Forgetting { ids: ids.clone() });
        let answer = self.insist(client, "POST", &format!("{JOBS_PATH}:forget"), &[JSON], body.as_bytes());
        let Some(answer) = answer else { return };
        match serde_json::from_slice::<ChangedJobs>(&answer.body) {
            // Jobs are unknown if an earlier attempt removed them but its response was lost.
            Ok(changed) if changed.refused.iter().all(|refused| refused.error.code == "unknown_job") => {
                self.forgotten.fetch_add(ids.len(), Ordering::Relaxed);
                self.recorder.record(Event::Forgotten { ids });
            }
            _ => self.odd(format!("to forget {} jobs was answered {answer:?}", ids.len())),
        }
    }

    fn pause(&self, client: &mut Client, pick: u64, milliseconds: u64) {
        let open = self.open();
        let Some(id) = open.iter().nth(pick as usize % open.len().max(1)) else { return };
        for action in ["pause", "resume"] {
            let answer = self.insist(client, "POST", &format!("{JOBS_PATH}/{id}:{action}"), &[], b"");
            match answer {
                Some(answer) if answer.status == 200 => {}
                // The job has already finished.
                Some(answer) if answer.status == 409 => return,
                Some(answer) => return self.odd(format!("to {action} job {id} was answered {answer:?}")),
                None => return,
            }
            wait_until(Instant::now() + Duration::from_millis(milliseconds));
        }
    }

    /// Fetches and records a job's state. Returns `None` if the master does not return the job.
    fn look(&self, client: &mut Client, id: u64) -> Option<JobView> {
        let asked = self.recorder.now();
        let answer = client.get(&format!("{JOBS_PATH}/{id}")).ok().filter(|answer| !answer.is_busy())?;
        match (answer.status, serde_json::from_slice::<JobView>(&answer.body)) {
            (200, Ok(view)) if view.id.0 == id => {
                self.seen(asked, &view);
                Some(view)
            }
            (404, _) => {
                self.recorder.record(Event::Missing { asked, id });
                None
            }
            _ => {
                self.odd(format!("job {id} was answered {} {}", answer.status, String::from_utf8_lossy(&answer.body)));
                None
            }
        }
    }

    /// Requests a job's result, and records it on success. Returns the response, if there is one.
    fn try_result(&self, client: &mut Client, id: u64) -> Option<Answer> {
        let answer = client.get(&format!("{JOBS_PATH}/{id}/results")).ok()?;
        if answer.status == 200 {
            self.recorder.record_result(id, &answer.body);
        }
        Some(answer)
    }

    /// Reads the result of a job that has succeeded. Returns false if the caller should retry.
    pub(super) fn read_result(&self, client: &mut Client, id: u64) -> bool {
        match self.try_result(client, id) {
            None => false,
            Some(answer) if answer.status == 200 => true,
            Some(answer) if answer.is_busy() => false,
            Some(answer) => {
                self.odd(format!("job {id} succeeded, and its result is {} {}", answer.status, answer.code()));
                true
            }
        }
    }

    /// Polls the open jobs until the clients stop, and reads the result of each job that has succeeded.
    pub(super) fn observe(&self, mut client: Client, number: usize) {
        let mut round = number;
        while !self.is_stopped() {
            let open: Vec<u64> = self.open().into_iter().collect();
            // Observers start at different offsets.
            let from = if open.is_empty() { 0 } else { round * LOOKS % open.len() };
            round += 1;
            for &id in open.iter().cycle().skip(from).take(LOOKS.min(open.len())) {
                let Some(view) = self.look(&mut client, id).filter(|view| view.state.is_final()) else { continue };
                let is_closed = view.state != JobState::Succeeded || self.read_result(&mut client, id);
                if is_closed && self.open.lock().remove(&id) {
                    self.ended.lock().insert(id, view);
                }
            }
            std::thread::park_timeout(LOOK_PAUSE);
        }
    }

    /// Lists all pages of jobs, and returns those that clients submitted. Returns `None` if the listing fails.
    pub(super) fn list(&self) -> Option<BTreeMap<u64, JobState>> {
        let mut client = self.client();
        let mut states = BTreeMap::new();
        let asked = self.recorder.now();
        let mut after = String::new();
        loop {
            let page_asked = self.recorder.now();
            let answer = self.insist(&mut client, "GET", &format!("{JOBS_PATH}?limit=1000{after}"), &[], b"")?;
            let Ok(page) = serde_json::from_slice::<JobPage>(&answer.body) else {
                self.odd(format!("the list of jobs was answered {}", answer.status));
                return None;
            };
            for view in page.jobs.iter().filter(|view| view.schedule.is_none()) {
                self.seen(page_asked, view);
                states.insert(view.id.0, view.state);
            }
            match page.next {
                Some(next) => after = format!("&after={next}"),
                None => break,
            }
        }
        self.recorder.record(Event::Listed { asked, ids: states.keys().copied().collect() });
        Some(states)
    }
}
