//! A model of a cluster: the checks, the real scheduler, and nodes that each see one of several disks.

use crate::sim::rng::SimRng;
use crate::storage::{ProbedNode, StorageChecks, StorageEffect, StorageEvent, TICK_MS};
use crate::{Effect, JobOutcome, JobPlan, Millis, Scheduler, SchedulerConfig, SchedulerEvent, WorkerFacts};
use quipu_spec::error::Code;
use quipu_spec::ids::{Epoch, JobId, NodeId, WorkerId};
use quipu_spec::scheduling::Lease;
use quipu_spec::storage::{
    Listings, Mount, PinnedInput, ProbeAnswer, ProbeFindings, ProbeId, ProbeMark, ProbeRequest, StorageContent,
    StorageFault, StorageNeeds, StorageProblem, UsedMount,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const DIR: &str = "/out/d/";
pub(super) const BUCKET: &str = "s3://lake/";
pub(super) const INPUT: &str = "/in/t.csv";
/// The disk that all nodes should have.
pub(super) const SHARED: u64 = 0;

#[derive(Default)]
pub(super) struct Disk {
    pub marks: BTreeSet<(ProbeId, u64)>,
    pub content: StorageContent,
    pub is_accepted: bool,
}

/// The storage that one node sees under the job's paths.
#[derive(Clone, Debug)]
pub(super) struct Site {
    pub disk: u64,
    pub point: &'static str,
    pub is_network: bool,
    /// Whether the node also sees the files of [`SHARED`], as on an overlay.
    pub is_overlay: bool,
    pub write_problem: Option<StorageProblem>,
    pub read_problem: Option<StorageProblem>,
    pub listings: Listings,
    /// Time until which the node's messages are delayed.
    pub stopped_until: Millis,
}

impl Site {
    pub(super) fn on(disk: u64) -> Self {
        let (is_network, is_overlay, write_problem, read_problem, listings, stopped_until) = Default::default();
        Self { disk, point: "/out/", is_network, is_overlay, write_problem, read_problem, listings, stopped_until }
    }

    /// Returns a site with only the empty mount point.
    pub(super) fn unmounted(disk: u64) -> Self {
        Self { point: "/", ..Self::on(disk) }
    }

    pub(super) fn in_store(disk: u64) -> Self {
        Self { point: BUCKET, is_network: true, ..Self::on(disk) }
    }

    pub(super) fn read_only(self) -> Self {
        Self { write_problem: Some(StorageProblem::Denied("read-only".into())), ..self }
    }

    fn mount(&self) -> Mount {
        // All stores have the same endpoint name.
        let source = if self.point == BUCKET { "minio".into() } else { self.disk.to_string() };
        Mount { point: self.point.into(), source, is_network: self.is_network }
    }
}

enum Message {
    Probe(ProbeId, ProbeRequest),
    Lease(Lease, Option<Mount>),
    Answer(ProbeId, ProbeAnswer),
}

#[derive(Default)]
pub(super) struct Run {
    needs: StorageNeeds,
    pub leased_to: BTreeSet<WorkerId>,
    /// The disks on which the job's completed shards have written.
    pub written: BTreeSet<u64>,
    pub end: Option<Result<(), (Code, String)>>,
}

pub(super) struct World {
    pub now: Millis,
    pub rng: SimRng,
    pub checks: StorageChecks,
    scheduler: Scheduler,
    pub dir: &'static str,
    pub roots: Vec<String>,
    pub recorded: Vec<UsedMount>,
    pub disks: BTreeMap<u64, Disk>,
    pub sites: BTreeMap<ProbedNode, Site>,
    pub runs: BTreeMap<JobId, Run>,
    pub master_probes: u64,
    pub confirms_versions: bool,
    /// Messages in flight, by delivery time and serial number.
    messages: BTreeMap<(Millis, u64), (ProbedNode, Message)>,
    /// When the last message to or from each node arrives. Links keep the order.
    arrivals: BTreeMap<ProbedNode, Millis>,
    serial: u64,
    connections: u64,
}

fn input() -> PinnedInput {
    PinnedInput::File { path: INPUT.into(), version: None }
}

impl World {
    /// Creates a world with a master that sees `site`, and no worker.
    pub(super) fn new(seed: u64, site: Site) -> Self {
        let (roots, recorded, disks, runs, messages, arrivals) = Default::default();
        Self {
            now: 0,
            rng: SimRng::new(seed),
            checks: StorageChecks::new(seed, Vec::new(), Vec::new()),
            scheduler: Scheduler::new(Epoch(1), SchedulerConfig::default()),
            sites: [(ProbedNode::Master, site)].into(),
            dir: DIR,
            master_probes: 0,
            confirms_versions: false,
            serial: 0,
            connections: 0,
            roots,
            recorded,
            disks,
            runs,
            messages,
            arrivals,
        }
    }

    pub(super) fn disk(&mut self, disk: u64) -> &mut Disk {
        self.disks.entry(disk).or_default()
    }

    pub(super) fn workers(&self) -> Vec<WorkerId> {
        self.sites.keys().filter_map(|node| if let ProbedNode::Worker(id) = node { Some(*id) } else { None }).collect()
    }

    pub(super) fn set(&mut self, worker: WorkerId, site: Site) {
        self.sites.insert(ProbedNode::Worker(worker), site);
    }

    pub(super) fn join(&mut self, site: Site) -> WorkerId {
        self.connections += 1;
        let (worker, node) = (WorkerId(self.connections), NodeId::try_from(format!("w{}", self.connections)).unwrap());
        self.set(worker, site);
        let facts = WorkerFacts { node: node.clone(), slots: 1, credits: 2, zone: String::new(), weight: 1 };
        self.schedule(SchedulerEvent::WorkerJoined { worker, facts, held: Vec::new() });
        self.step(StorageEvent::WorkerJoined { worker, node });
        worker
    }

    pub(super) fn lose(&mut self, worker: WorkerId) {
        self.sites.remove(&ProbedNode::Worker(worker));
        // A worker removes its marks when its link closes.
        self.disks.values_mut().for_each(|disk| disk.marks.retain(|(_, number)| *number != worker.0));
        self.schedule(SchedulerEvent::WorkerLost { worker });
        self.step(StorageEvent::WorkerLost { worker });
    }

    /// Starts a new master, which has only the job log. Its workers are gone, and its unfinished jobs start again.
    pub(super) fn restart(&mut self) {
        self.workers().into_iter().for_each(|worker| self.lose(worker));
        self.messages.clear();
        self.checks = StorageChecks::new(self.rng.within(0..u64::MAX), self.recorded.clone(), self.roots.clone());
        self.scheduler = Scheduler::new(Epoch(self.scheduler.epoch.0 + 1), SchedulerConfig::default());
        for job in Vec::from_iter(self.runs.iter().filter(|(_, run)| run.end.is_none()).map(|(job, _)| *job)) {
            self.begin(job);
        }
    }

    pub(super) fn submit(&mut self, reads: bool, writes: bool) -> JobId {
        let listings = self.sites[&ProbedNode::Master].listings.clone();
        let needs = StorageNeeds {
            inputs: Vec::from_iter(reads.then(input)),
            listings,
            confirms_versions: self.confirms_versions,
            nested_mounts: Vec::new(),
            output: writes.then(|| self.dir.into()),
        };
        let job = JobId(self.runs.len() as u64 + 1);
        self.runs.insert(job, Run { needs, ..Run::default() });
        self.begin(job);
        job
    }

    fn begin(&mut self, job: JobId) {
        self.step(StorageEvent::JobStarted { job, needs: self.runs[&job].needs.clone() });
        let plan = JobPlan { shard_rows_max: 100, ..crate::tests::plan(2_000) };
        self.schedule(SchedulerEvent::JobSubmitted { job, plan });
    }

    /// Runs until the job ends.
    pub(super) fn finish(&mut self, job: JobId) -> &Run {
        let deadline = self.now + 120_000;
        while self.runs[&job].end.is_none() {
            assert!(self.now < deadline, "job {job} does not end: {:?}", self.checks.explain(job));
            self.pass(10);
        }
        &self.runs[&job]
    }

    pub(super) fn pass(&mut self, ms: Millis) {
        let end = self.now + ms;
        loop {
            let tick_at = (self.now / TICK_MS + 1) * TICK_MS;
            let next = self.messages.first_entry().filter(|next| next.key().0 < tick_at && next.key().0 <= end);
            if let Some(((at, _), (node, message))) = next.map(|next| next.remove_entry()) {
                self.now = self.now.max(at);
                self.deliver(node, message);
            } else if tick_at <= end {
                self.now = tick_at;
                self.schedule(SchedulerEvent::TimerFired);
                self.step(StorageEvent::Tick);
            } else {
                return self.now = end;
            }
        }
    }

    /// Returns the workers that the status names.
    pub(super) fn blamed(&self) -> BTreeSet<String> {
        self.checks.faults().into_iter().map(|(node, ..)| node.to_string()).collect()
    }

    fn send(&mut self, node: ProbedNode, message: Message) {
        let Some(site) = self.sites.get(&node) else { return };
        let at = self.arrivals.entry(node).or_default();
        *at = (self.now.max(site.stopped_until) + self.rng.within(1..30)).max(*at);
        self.serial += 1;
        self.messages.insert((*at, self.serial), (node, message));
    }

    pub(super) fn step(&mut self, event: StorageEvent) {
        for effect in self.checks.step(self.now, event) {
            match effect {
                StorageEffect::Probe { to, probe, request } => {
                    self.master_probes += u64::from(to == ProbedNode::Master);
                    self.send(to, Message::Probe(probe, request));
                }
                StorageEffect::Schedule(event) => self.schedule(event),
                StorageEffect::FailJob { job, code, message } => {
                    self.runs.get_mut(&job).unwrap().end.get_or_insert(Err((code, message)));
                    self.schedule(SchedulerEvent::JobCancelled { job });
                }
                StorageEffect::RecordMounts(used) => self.recorded = used,
                StorageEffect::ShowFaults => {}
            }
        }
    }

    fn schedule(&mut self, event: SchedulerEvent) {
        let mut effects = Vec::new();
        self.scheduler.step(self.now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::LeaseShard { worker, lease, .. } => {
                    self.runs.get_mut(&lease.job).unwrap().leased_to.insert(worker);
                    let mount = self.checks.mount_of(lease.job, worker).cloned();
                    self.send(ProbedNode::Worker(worker), Message::Lease(lease, mount));
                }
                Effect::EndJob { job, outcome } => {
                    let other = (Code::PoisonShard, format!("{outcome:?}"));
                    let end = if outcome == JobOutcome::Succeeded { Ok(()) } else { Err(other) };
                    self.runs.get_mut(&job).unwrap().end.get_or_insert(end);
                    self.step(StorageEvent::JobEnded { job });
                }
                _ => {}
            }
        }
    }

    fn deliver(&mut self, node: ProbedNode, message: Message) {
        let Some(site) = self.sites.get(&node).cloned() else { return };
        match (message, node) {
            (Message::Answer(probe, answer), from) => self.step(StorageEvent::Answered { from, probe, answer }),
            (Message::Probe(probe, request), _) => {
                if let Some(answer) = self.probe(node, &site, probe, request) {
                    self.send(node, Message::Answer(probe, answer));
                }
            }
            (Message::Lease(lease, mount), ProbedNode::Worker(worker)) => self.execute(worker, &site, lease, mount),
            (Message::Lease(..), ProbedNode::Master) => unreachable!("a master gets no lease"),
        }
    }

    fn probe(&mut self, node: ProbedNode, site: &Site, probe: ProbeId, request: ProbeRequest) -> Option<ProbeAnswer> {
        Some(match request {
            ProbeRequest::Read(_) => ProbeAnswer::Read(site.read_problem.clone().map(|problem| (input(), problem))),
            ProbeRequest::List(_) => ProbeAnswer::List(site.listings.clone()),
            ProbeRequest::Mark { number, .. } => ProbeAnswer::Mark(site.write_problem.clone().map_or_else(
                || {
                    self.disk(site.disk).marks.insert((probe, number));
                    Ok((0, site.mount()))
                },
                Err,
            )),
            ProbeRequest::Look { marks, own, .. } => {
                let visible = [site.disk, if site.is_overlay { SHARED } else { site.disk }];
                let exists = |mark: &ProbeMark| {
                    visible.iter().any(|disk| self.disk(*disk).marks.contains(&(probe, mark.number)))
                };
                let mut seen = Vec::from_iter(marks.into_iter().filter(exists));
                if seen.first() != own.as_ref() {
                    seen.truncate(1);
                }
                let Disk { content, is_accepted, .. } = *self.disk(site.disk);
                ProbeAnswer::Look(Ok(ProbeFindings {
                    seen,
                    mount: site.mount(),
                    content,
                    is_accepted,
                    nested_mounts: Vec::new(),
                }))
            }
            ProbeRequest::Clean { is_accepted, .. } => {
                let ProbedNode::Worker(worker) = node else { unreachable!("a master has no mark") };
                for disk in self.disks.values_mut() {
                    disk.marks.remove(&(probe, worker.0));
                }
                self.disk(site.disk).is_accepted &= !is_accepted;
                return None;
            }
        })
    }

    fn execute(&mut self, worker: WorkerId, site: &Site, lease: Lease, mount: Option<Mount>) {
        let needs = &self.runs[&lease.job].needs;
        let (reads, writes) = (!needs.inputs.is_empty(), needs.output.is_some());
        let remounted = (mount != Some(site.mount())).then_some(StorageProblem::Remounted);
        let output_fault =
            if writes { remounted.or(site.write_problem.clone()).map(StorageFault::Output) } else { None };
        let input_fault =
            if reads { site.read_problem.clone().map(|problem| StorageFault::Input(input(), problem)) } else { None };
        if let Some(fault) = output_fault.or(input_fault) {
            self.step(StorageEvent::AttemptFailed { worker, job: lease.job, fault });
            return self.schedule(SchedulerEvent::ShardRejected { worker, lease });
        }
        if writes {
            self.runs.get_mut(&lease.job).unwrap().written.insert(site.disk);
            self.disk(site.disk).content = StorageContent::Dataset;
        }
        let (busy_us, failed_row, digest, rows_left) = (10_000, None, [0; 32], 0);
        self.schedule(SchedulerEvent::ShardCompleted { worker, lease, busy_us, failed_row, digest, rows_left });
    }
}
