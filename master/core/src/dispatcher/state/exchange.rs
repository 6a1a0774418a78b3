//! Handles workers' messages about intermediate data (runs): relays chunks between workers, and schedules lost runs for
//! recomputation.

use super::DispatcherState;
use quipu_api::detail::AttemptOutcome;
use quipu_master_stages::holders::Addressed;
use quipu_net::wire::{ExchangeCommand, ExchangeEvent, Lease, RunAnswer, RunSource, WorkerCommand};
use quipu_scheduler::{Millis, SchedulerEvent};
use quipu_spec::ids::WorkerId;

/// How long a new leader waits for the workers that hold runs to reconnect, before it counts their runs as lost.
const RELINK_MS: Millis = 3_000;

impl DispatcherState {
    pub(super) fn send_exchange(&self, (worker, command): Addressed) {
        self.peers.send(worker, WorkerCommand::Exchange(command));
    }

    pub(super) fn exchange_event(&mut self, worker: WorkerId, event: ExchangeEvent) {
        let command = match event {
            ExchangeEvent::PortOpened { address, key } => return self.holders.open_port(worker, address, key),
            ExchangeEvent::RunWanted { lease, request, holder, part } => {
                let entry = if self.core.wants(&lease) { self.ctx.job(lease.job) } else { None };
                let relayed = match entry {
                    None => Err(RunAnswer::Refused),
                    Some(_) if !self.holders.is_linked(&holder) && self.core.now() < RELINK_MS => {
                        Err(RunAnswer::Unreachable)
                    }
                    Some(entry) => {
                        let owner = (entry.admitted.spec.queue.namespace.clone(), entry.id);
                        self.holders.relay((worker, request), &holder, owner, part)
                    }
                };
                self.ctx.args.metrics.relayed_bytes.inc_by(if relayed.is_ok() { part.len } else { 0 });
                Some(relayed.unwrap_or_else(|answer| (worker, ExchangeCommand::DeliverRun { request, answer })))
            }
            ExchangeEvent::RunRead { request, bytes } => self.holders.deliver(worker, request, bytes),
            ExchangeEvent::RunsHeld { mut jobs } => {
                jobs.retain(|job| self.ctx.args.jobs.is_over(*job));
                (!jobs.is_empty()).then_some((worker, ExchangeCommand::DropRuns { jobs }))
            }
        };
        command.into_iter().for_each(|command| self.send_exchange(command));
    }

    /// Handles an attempt whose input run is lost. Its shard is requeued without counting a failure, and waits until
    /// the run is recomputed.
    pub(super) fn run_lost(&mut self, worker: WorkerId, lease: Lease, source: &RunSource) {
        self.attempt_ended(&lease, AttemptOutcome::Returned, Some("a run that it reads is lost"));
        if self.core.wants(&lease)
            && let Some(entry) = self.ctx.job(lease.job)
            && let Some(graph) = self.stages.get_mut(&entry.id)
        {
            match graph.lose(source, |node| !self.holders.is_linked(node)) {
                Ok(0) => {}
                Ok(runs) => {
                    tracing::warn!(job_id = %entry.id, stage = ?source.stage, runs, "runs are lost, computing them again");
                    self.ctx.args.metrics.runs_lost.inc_by(runs as u64);
                }
                Err(error) => self.fail_job(entry.id, error),
            }
            self.follow_stages(&entry);
        }
        self.step(SchedulerEvent::ShardRejected { worker, lease });
    }
}
