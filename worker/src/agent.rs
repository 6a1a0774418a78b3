//! The agent: the only actor of a worker that talks to the master.
//!
//! The worker's supervisor owns the agent. The agent converts messages, calls [`WorkerCore::step`] and carries out the
//! effects. If it dies, its attempts are lost: the node drops the link, and the master leases their shards again.

use crate::core::{CoreEffect, CoreEvent, Retirement, WorkerCore, WorkerIdentity};
use crate::exchange::RunExchange;
use crate::message::{AgentMessage, ExecutorMessage, SendToMaster};
use quipu_net::host::measure_load;
use quipu_net::wire::{SPARE_SLOTS, WorkerCommand, WorkerEvent};
use quipu_node::probe::{ProbedStorage, Prober};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How often leases are renewed.
const PROGRESS_PERIOD: Duration = Duration::from_secs(1);
/// An idle worker measures its host's load once in this many progress periods.
const IDLE_PERIODS: u64 = 5;

#[derive(Clone)]
pub(crate) struct AgentArgs {
    pub identity: WorkerIdentity,
    /// Whether the master is in this process.
    pub embedded: bool,
    pub retirement: Retirement,
    pub exchange: Arc<RunExchange>,
    pub storage: ProbedStorage,
    /// The storage prober. It outlives a restart of the agent, so that its marker files are still removed.
    pub prober: Prober,
    /// The maximum total bytes of lookup files.
    pub lookup_bytes_max: u64,
    /// Set to true when the worker has drained and left.
    pub left: watch::Sender<bool>,
}

pub(crate) struct Agent;

pub(crate) struct AgentState {
    core: WorkerCore,
    exchange: Arc<RunExchange>,
    storage: ProbedStorage,
    prober: Prober,
    executors: Vec<Option<ActorRef<ExecutorMessage>>>,
    master: Option<SendToMaster>,
    left: watch::Sender<bool>,
    embedded: bool,
    /// The number of progress periods since the last event other than the progress timer.
    idle_periods: u64,
    effects: Vec<CoreEffect>,
}

impl AgentState {
    fn execute(&mut self) {
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                CoreEffect::Send(event) => {
                    if let Some(master) = &self.master {
                        master(event);
                    }
                }
                CoreEffect::Execute { slot, task } => {
                    if let Some(executor) = &self.executors[slot] {
                        // If the executor has stopped, the supervisor restarts it, and the agent then reports this
                        // attempt as failed.
                        let _ = executor.cast(ExecutorMessage::Execute(Box::new(task)));
                    }
                }
                // The write ends before more chunks are requested, so a slow disk slows the transfer.
                CoreEffect::Spill(input, chunk) => input.append(&self.exchange.store, &chunk),
                CoreEffect::Leave => {
                    self.left.send_replace(true);
                }
            }
        }
    }
}

impl Actor for Agent {
    type Msg = AgentMessage;
    type State = AgentState;
    type Arguments = AgentArgs;

    async fn pre_start(
        &self,
        myself: ActorRef<AgentMessage>,
        args: AgentArgs,
    ) -> Result<AgentState, ActorProcessingErr> {
        myself.send_interval(PROGRESS_PERIOD, || AgentMessage::Core(CoreEvent::ProgressDue));
        let executors = (0..args.identity.slots + SPARE_SLOTS).map(|_| None).collect();
        Ok(AgentState {
            core: WorkerCore::new(args.identity, args.retirement, args.embedded, args.lookup_bytes_max),
            exchange: args.exchange,
            storage: args.storage,
            prober: args.prober,
            executors,
            master: None,
            left: args.left,
            embedded: args.embedded,
            idle_periods: 0,
            effects: Vec::new(),
        })
    }

    async fn handle(
        &self,
        _myself: ActorRef<AgentMessage>,
        message: AgentMessage,
        state: &mut AgentState,
    ) -> Result<(), ActorProcessingErr> {
        let event = match message {
            AgentMessage::Connected(master) => {
                state.master = Some(master);
                CoreEvent::Connected
            }
            AgentMessage::ExecutorReady { slot, executor } => {
                state.executors[slot] = Some(executor);
                CoreEvent::ExecutorReady(slot)
            }
            AgentMessage::Core(CoreEvent::Commanded(WorkerCommand::Exchange(command))) => {
                state.exchange.handle_command(command);
                return Ok(());
            }
            AgentMessage::Core(CoreEvent::Commanded(WorkerCommand::ProbeStorage { probe, request })) => {
                if let Some(master) = state.master.clone() {
                    let answer = move |answer| master(WorkerEvent::StorageProbed { probe, answer });
                    state.prober.start(&state.storage, probe, request, answer);
                }
                return Ok(());
            }
            AgentMessage::Core(event) => event,
        };
        match event {
            CoreEvent::Commanded(WorkerCommand::Welcome { store, .. }) => {
                state.exchange.welcomed(store, state.master.clone());
            }
            CoreEvent::Connected => state.prober.clean_all(&state.storage),
            CoreEvent::Disconnected => {
                state.exchange.disconnected();
                state.prober.clean_all(&state.storage);
            }
            CoreEvent::ProgressDue if state.exchange.tick() => {
                state.core.step(Instant::now(), CoreEvent::RunsNeeded, &mut state.effects);
            }
            _ => {}
        }
        match event {
            CoreEvent::Disconnected => state.master = None,
            // In an embedded cluster there is only this worker, so its load does not matter.
            CoreEvent::ProgressDue if !state.embedded => {
                if state.core.is_busy() || state.idle_periods.is_multiple_of(IDLE_PERIODS) {
                    state.core.step(Instant::now(), CoreEvent::HostMeasured(measure_load()), &mut state.effects);
                }
                state.idle_periods += 1;
            }
            _ => state.idle_periods = 0,
        }
        state.core.step(Instant::now(), event, &mut state.effects);
        state.execute();
        Ok(())
    }
}
