//! The clients of the simulated masters, and the responses that they received.

use super::super::SharedRng;
use super::super::network::Rafts;
use super::runtime::SimRuntime;
use super::{SimTypes, pause, records, seconds, states};
use crate::raft::Proposal;
use openraft::async_runtime::AsyncRuntime;
use openraft::type_config::alias::JoinHandleOf;
use parking_lot::Mutex;
use quipu_api::service::JobState;
use quipu_master_store::command::{Command, CommandOutcome, LogEntry};
use quipu_master_store::kv::Kv;
use quipu_master_store::record::{KeyRecord, OutputRecord, Table, decode};
use quipu_master_store::testing::{complete, conclude, new_job, submit, waiting_job};
use quipu_spec::ids::{Epoch, JobId};
use quipu_spec::job::DependencyEnd;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const SUBMITTERS: u64 = 4;
/// Maximum difference between the clocks of masters.
const SKEW_MAX_MS: u64 = 600_000;

/// The responses that clients have received.
#[derive(Default)]
pub(super) struct Observations {
    submitted: BTreeMap<String, JobId>,
    ended: BTreeMap<JobId, JobState>,
    /// Jobs that are forgotten, or may be.
    forgotten: BTreeSet<JobId>,
    last_epoch: Option<Epoch>,
    problems: Vec<String>,
    acknowledged: u64,
}

#[derive(Clone)]
struct Client {
    rafts: Rafts<SimTypes>,
    rng: SharedRng,
    observed: Arc<Mutex<Observations>>,
    is_over: Arc<Mutex<bool>>,
    begun: Instant,
}

pub(super) struct Clients {
    client: Client,
    tasks: Vec<JoinHandleOf<SimTypes, ()>>,
}

impl Clients {
    pub(super) fn start(rafts: &Rafts<SimTypes>, rng: &SharedRng) -> Self {
        let client = Client {
            rafts: rafts.clone(),
            rng: rng.clone(),
            observed: Arc::default(),
            is_over: Arc::default(),
            begun: Instant::now(),
        };
        let mut tasks: Vec<_> =
            (0..SUBMITTERS).map(|number| SimRuntime::spawn(client.clone().submit_jobs(number))).collect();
        tasks.push(SimRuntime::spawn(client.clone().lead()));
        Self { client, tasks }
    }

    /// Lets the clients finish their requests without faults, and returns their responses.
    pub(super) async fn stop(self) -> Result<Observations, String> {
        SimRuntime::sleep(seconds(3)).await;
        let before = self.client.observed.lock().acknowledged;
        SimRuntime::sleep(seconds(5)).await;
        *self.client.is_over.lock() = true;
        for task in self.tasks {
            SimRuntime::timeout(seconds(30), task).await.map_err(|_| "a client hangs")?.map_err(|_| "a panic")?;
        }
        let observed = std::mem::take(&mut *self.client.observed.lock());
        if observed.acknowledged == before {
            Err("no command is accepted after the faults ended".into())
        } else {
            Ok(observed)
        }
    }
}

impl Client {
    fn is_over(&self) -> bool {
        *self.is_over.lock()
    }

    fn random_job(&self) -> Option<JobId> {
        let observed = self.observed.lock();
        if observed.submitted.is_empty() {
            return None;
        }
        observed.submitted.values().nth(self.rng.below(observed.submitted.len() as u64) as usize).copied()
    }

    /// Proposes a command once. Returns `None` if no leader accepted it, or its outcome is unknown.
    async fn try_ask(&self, command: Command) -> Option<CommandOutcome> {
        let Some((_, leader)) = self.rafts.leader() else {
            pause(&self.rng, Duration::from_millis(40)).await;
            return None;
        };
        let now = self.begun.elapsed();
        let mut commands = vec![command];
        let mut outcome = None;
        // The proposer of an entry also proposes the entries that settle its dependents.
        while !commands.is_empty() {
            let now_ms = now.as_millis() as u64 + self.rng.below(SKEW_MAX_MS);
            let entry = LogEntry { now_ms, commands: std::mem::take(&mut commands) };
            let asked = leader.client_write(Proposal(entry.to_bytes().into()));
            let Ok(Ok(response)) = SimRuntime::timeout(seconds(2), asked).await else {
                pause(&self.rng, Duration::from_millis(40)).await;
                break;
            };
            outcome = outcome.or(response.data.outcomes.into_iter().next());
            commands = response.data.to_settle.into_iter().map(|job| Command::Settle { job }).collect();
        }
        self.observed.lock().acknowledged += u64::from(outcome.is_some());
        outcome
    }

    /// Proposes a command until it has an outcome, or the clients are stopped.
    async fn ask(&self, command: &Command) -> Option<CommandOutcome> {
        while !self.is_over() {
            if let Some(outcome) = self.try_ask(command.clone()).await {
                return Some(outcome);
            }
        }
        None
    }

    async fn submit_jobs(self, number: u64) {
        let mut last = None::<JobId>;
        for job in 0.. {
            let key = format!("{number}-{job}");
            let mut new = new_job(Some(&key));
            if let Some(last) = last
                && self.rng.one_in(4)
            {
                new.facts.after = waiting_job(&[(last.0, DependencyEnd::Success)]).facts.after;
            }
            let Some(outcome) = self.ask(&submit(new)).await else { return };
            let accepted = match outcome {
                CommandOutcome::Accepted(job) => Some(job),
                CommandOutcome::Known(job) => Some(JobId(job)),
                // The job's dependency was forgotten.
                CommandOutcome::Unknown => None,
                other => return self.observed.lock().problems.push(format!("{key}: {other:?}")),
            };
            if let Some(job) = accepted {
                self.observed.lock().submitted.insert(key.clone(), job);
                last = accepted;
            }
            if let Some(job) = accepted
                && self.rng.one_in(8)
            {
                let Some(again) = self.ask(&submit(new_job(Some(&key)))).await else { return };
                let mut observed = self.observed.lock();
                if again != CommandOutcome::Known(job.0) && !observed.forgotten.contains(&job) {
                    observed.problems.push(format!("{key} was job {job}, and then {again:?}"));
                }
            }
            pause(&self.rng, Duration::from_millis(60)).await;
        }
    }

    /// Works on jobs like a dispatcher, which begins a new epoch whenever the leader changes.
    async fn lead(self) {
        let mut leading = None;
        while !self.is_over() {
            pause(&self.rng, Duration::from_millis(40)).await;
            let Some((leader, _)) = self.rafts.leader() else { continue };
            let epoch = match leading {
                Some((known, epoch)) if known == leader && !self.rng.one_in(50) => epoch,
                _ => {
                    let Some(CommandOutcome::Leading(epoch)) = self.try_ask(Command::BeginLeader).await else {
                        continue;
                    };
                    let mut observed = self.observed.lock();
                    if let Some(last) = observed.last_epoch.replace(epoch).filter(|last| *last >= epoch) {
                        observed.problems.push(format!("epoch {epoch} comes after {last}"));
                    }
                    drop(observed);
                    leading = Some((leader, epoch));
                    epoch
                }
            };
            let Some(job) = self.random_job() else { continue };
            let ended = self.observed.lock().ended.get(&job).copied();
            if ended.is_some() {
                if self.rng.one_in(8) {
                    self.observed.lock().forgotten.insert(job);
                    self.try_ask(Command::Forget { job }).await;
                }
                continue;
            }
            let output = OutputRecord::Inline(b"rows"[..].into());
            self.try_ask(complete(job.0, epoch, self.rng.below(5), 2, output)).await;
            if self.rng.one_in(3) {
                let state = if self.rng.one_in(3) { JobState::Failed } else { JobState::Succeeded };
                if self.try_ask(conclude(job.0, epoch, state)).await == Some(CommandOutcome::Done) {
                    self.observed.lock().ended.insert(job, state);
                }
            }
        }
    }
}

impl Observations {
    /// Checks the responses against a master's tables. Returns the number of acknowledged commands.
    pub(super) fn check(self, kv: &dyn Kv) -> Result<u64, String> {
        if let Some(problem) = self.problems.first() {
            return Err(problem.clone());
        }
        let states = states(kv);
        let mut keys = BTreeSet::new();
        for (job, key) in records(kv, |record| record.fixed.idempotency_key.clone()) {
            if let Some(key) = key.filter(|key| !keys.insert(key.clone())) {
                return Err(format!("job {job} is the second one with the key {key}"));
            }
        }
        let mut jobs = BTreeSet::new();
        for (key, job) in &self.submitted {
            if !jobs.insert(job) {
                return Err(format!("job {job} was given to two clients"));
            }
            if self.forgotten.contains(job) {
                continue;
            }
            let known = kv.get(Table::Keys, key.as_bytes()).map_err(|error| error.to_string())?;
            let known = known.map(|bytes| decode::<KeyRecord>(Table::Keys, &bytes).expect("a key").id);
            if known != Some(job.0) || !states.contains_key(job) {
                return Err(format!("job {job} was acknowledged and is not there; its key has {known:?}"));
            }
        }
        for (job, state) in self.ended.iter().filter(|(job, _)| !self.forgotten.contains(job)) {
            if states.get(job) != Some(state) {
                return Err(format!("job {job} has ended as {state:?}, and is {:?}", states.get(job)));
            }
        }
        Ok(self.acknowledged)
    }
}
