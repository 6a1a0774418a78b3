//! Drives the [`StorageChecks`] state machine and executes its effects. It decides which workers may run jobs that read
//! or write shared storage.

use super::DispatcherState;
use crate::dispatcher::{Context, DispatcherMessage};
use quipu_api::detail::{AttemptOutcome, StorageFaultView};
use quipu_api::service::{Code, ServiceError};
use quipu_dataset::listings;
use quipu_master_store::command::Command;
use quipu_master_store::record::MountRecord;
use quipu_net::wire::{Lease, WorkerCommand};
use quipu_node::files::SharedDirs;
use quipu_node::probe::{ProbedStorage, Prober, nested_mounts};
use quipu_scheduler::SchedulerEvent;
use quipu_scheduler::storage::{ProbedNode, StorageChecks, StorageEffect, StorageEvent, TICK_MS};
use quipu_spec::ids::{JobId, WorkerId};
use quipu_spec::job::JobSpec;
use quipu_spec::stage::Stage;
use quipu_spec::storage::{PinnedInput, StorageFault, StorageNeeds, normalized_dir};
use std::sync::Arc;
use std::time::Duration;

pub(super) struct CheckedStorage {
    pub checks: StorageChecks,
    /// Runs the storage probes that are addressed to the master itself.
    prober: Prober,
    /// Whether a [`DispatcherMessage::StorageTick`] is pending.
    is_tick_armed: bool,
}

impl CheckedStorage {
    pub(super) fn new(ctx: &Context, recorded: Vec<MountRecord>) -> Self {
        let used = recorded.into_iter().map(Into::into).collect();
        let roots = match &ctx.args.opener.admission.get().output_dirs {
            SharedDirs::Below(roots) => roots.iter().map(|root| normalized_dir(&root.to_string_lossy())).collect(),
            SharedDirs::Any => Vec::new(),
        };
        Self {
            checks: StorageChecks::new(rand::random(), used, roots),
            prober: Prober::default(),
            is_tick_armed: false,
        }
    }
}

impl DispatcherState {
    /// Restricts a job or stage to the workers that can access its shared storage. Call it before `id` is submitted to
    /// the scheduler. If the job `has_run`, workers have already confirmed its listings.
    pub(super) fn require_storage(&mut self, id: JobId, spec: &JobSpec, writes: bool, has_run: bool) {
        // An embedded worker runs in this process, so it always shares the storage.
        if !self.ctx.args.shared_files {
            let mut needs = StorageNeeds::from_spec(spec);
            if has_run {
                needs.listings.clear();
            } else if let Some(entry) = self.ctx.job(id) {
                let view = entry.view();
                let is_resolved_here =
                    view.schedule.is_some() || view.retry_of.is_some() || !spec.queue.after.is_empty();
                let reads_files = needs.inputs.iter().any(|input| matches!(input, PinnedInput::File { .. }));
                needs.confirms_versions = is_resolved_here && reads_files;
            }
            if !writes {
                needs.output = None;
            }
            // The master is not probed for every job, and reading its mount table cannot hang.
            needs.nested_mounts = needs.output.as_ref().map(|dir| nested_mounts(dir.as_ref())).unwrap_or_default();
            if let Some(dir) = &needs.output {
                // Resolving a link can hang, so neither the dispatcher nor the job waits for it.
                let dispatcher = self.ctx.myself.clone();
                self.storage.prober.find_linked_mounts(&self.own_storage(), dir, move |points| {
                    let found = Box::new(StorageEvent::MountsFound { job: id, points });
                    let _ = dispatcher.cast(DispatcherMessage::StorageProbed(found));
                });
            }
            self.step_storage(StorageEvent::JobStarted { job: id, needs });
        }
    }

    pub(crate) fn storage_tick(&mut self) {
        self.storage.is_tick_armed = false;
        self.step_storage(StorageEvent::Tick);
    }

    pub(crate) fn step_storage(&mut self, event: StorageEvent) {
        for effect in self.storage.checks.step(self.core.now(), event) {
            self.execute_for_storage(effect);
        }
        if !self.storage.checks.is_idle() && !std::mem::replace(&mut self.storage.is_tick_armed, true) {
            self.ctx.myself.send_after(Duration::from_millis(TICK_MS), || DispatcherMessage::StorageTick);
        }
    }

    /// Handles an attempt that failed because of its worker's storage. The failure does not count against the shard.
    pub(super) fn storage_failed(&mut self, worker: WorkerId, lease: Lease, fault: StorageFault) {
        let reason = match &fault {
            StorageFault::Input(input, problem) => format!("it cannot use {:.300}: {problem}", input.path()),
            StorageFault::Output(problem) => format!("it cannot use the output: {problem}"),
        };
        if !self.storage.checks.is_checked(lease.job) {
            return self.attempt_failed(worker, lease, reason);
        }
        self.attempt_ended(&lease, AttemptOutcome::Returned, Some(&reason));
        if self.core.wants(&lease) {
            self.step_storage(StorageEvent::AttemptFailed { worker, job: lease.job, fault });
        }
        self.step(SchedulerEvent::ShardRejected { worker, lease });
    }

    fn execute_for_storage(&mut self, effect: StorageEffect) {
        match effect {
            StorageEffect::Probe { to: ProbedNode::Worker(worker), probe, request } => {
                self.peers.send(worker, WorkerCommand::ProbeStorage { probe, request });
            }
            StorageEffect::Probe { to: from @ ProbedNode::Master, probe, request } => {
                let dispatcher = self.ctx.myself.clone();
                self.storage.prober.start(&self.own_storage(), probe, request, move |answer| {
                    let answered = Box::new(StorageEvent::Answered { from, probe, answer });
                    // If the dispatcher has stopped, its successor probes again.
                    let _ = dispatcher.cast(DispatcherMessage::StorageProbed(answered));
                });
            }
            StorageEffect::Schedule(event) => self.step(event),
            StorageEffect::FailJob { job, mut code, message } => {
                // Write access may come back, so an abort is repeated later unless the job's end waits for it.
                let is_cleanup =
                    Stage::from_id(job) == Some(Stage::Abort) && self.outputs.explain(job.owner()).is_none();
                if is_cleanup && code == Code::UrlNotAllowed {
                    code = Code::StorageUnavailable;
                }
                if self.core.job_counts(job).is_some() || !self.stages_of(job).is_empty() {
                    self.fail_job(job, ServiceError::new(code, message));
                }
            }
            StorageEffect::RecordMounts(used) => {
                let command = Command::RecordMounts(used.into_iter().map(Into::into).collect());
                // Ignore errors: the command fails only if an older master is a member, or if all commands fail. The
                // next dataset records the mounts again.
                self.ctx.store().propose(vec![command], Box::new(drop));
            }
            StorageEffect::ShowFaults => {
                let faults = self.storage.checks.faults().into_iter().map(|(node, path, problem)| StorageFaultView {
                    node_id: node.clone(),
                    path: format!("{path:.1000}"),
                    problem: problem.to_string(),
                });
                self.ctx.args.nodes.set_storage_faults(faults.collect());
            }
        }
    }

    /// Returns the directories and object stores of all namespaces, for probing from this master.
    fn own_storage(&self) -> ProbedStorage {
        let admission = self.ctx.args.opener.admission.get();
        let (mut inputs, mut outputs) = (admission.dirs.clone(), admission.output_dirs.clone());
        if let (SharedDirs::Below(inputs), SharedDirs::Below(outputs)) = (&mut inputs, &mut outputs) {
            for quota in admission.namespaces.values() {
                inputs.extend(quota.shared_paths.iter().flatten().cloned());
                outputs.extend(quota.output_paths.iter().flatten().cloned());
            }
        }
        ProbedStorage { inputs, outputs, stores: Arc::clone(&admission.stores), checks_urls: false, list: listings }
    }
}
