//! Runs the fleet, which is the set of nodes that one `quipu up` starts. The masters start first and stop last.

use crate::up::hosts::Host;
use crate::up::launch::{Common, Invocation, MasterPlan, QuoteError, WorkerPlan, over_ssh};
use crate::up::logs::{NodeLog, NodeLogFormat, SharedStderr};
use crate::up::node::{Launch, NodeEvent, NodeOrder, SupervisedNode};
use crate::up::policy::RestartPolicy;
use crate::up::ready::Ready;
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use zeroize::Zeroizing;

/// Capacity of the event channel: a few events per node.
const EVENTS_MAX: usize = 256;

pub(crate) enum WorkerLocation {
    Here,
    Host {
        host: Host,
        ssh: Vec<String>,
        /// The path of the `quipu` binary on the remote host.
        remote_quipu: String,
    },
}

pub(crate) struct WorkerSpec {
    pub(crate) node_id: String,
    pub(crate) location: WorkerLocation,
    /// The address at which other nodes reach the worker.
    pub(crate) advertise: IpAddr,
    /// Number of slots. Defaults to one per core.
    pub(crate) slots: Option<u32>,
    pub(crate) zone: Option<String>,
}

pub(crate) enum LogTarget {
    Stderr { json: bool },
    Dir(PathBuf),
}

pub(crate) struct FleetPlan {
    pub(crate) program: PathBuf,
    /// The settings that all nodes share.
    pub(crate) common: Common,
    /// One master, or several that share a job log.
    pub(crate) masters: Vec<MasterPlan>,
    pub(crate) workers: Vec<WorkerSpec>,
    /// Additional workers, which run only while autoscaling wants them.
    pub(crate) spare_workers: Vec<WorkerSpec>,
    /// The total number of workers that autoscaling currently wants.
    pub(crate) wanted: watch::Receiver<usize>,
    /// The cluster's secrets, one on each line.
    pub(crate) secret: Arc<Zeroizing<String>>,
    pub(crate) policy: RestartPolicy,
    /// How long all nodes together may take to become ready.
    pub(crate) start_timeout: Duration,
    /// Time limit for a node to drain and exit.
    pub(crate) stop_timeout: Duration,
    pub(crate) log: LogTarget,
    /// The masters' temporary data directory, which is removed on drop.
    pub(crate) _temporary: Option<tempfile::TempDir>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FleetError {
    #[error("write the log of {node}: {source}")]
    Log { node: String, source: io::Error },
    /// The remote command can't be quoted.
    #[error(transparent)]
    Quote(#[from] QuoteError),
    /// The master listens on all addresses and advertises none, so workers would not know which address to contact.
    #[error("the master gossips on {0}, which is not an address that other nodes can reach; give --advertise IP")]
    NoSeed(SocketAddr),
    /// A node has failed, and is not restarted.
    #[error("{node} {why}{}", said(.tail))]
    GaveUp { node: String, why: String, tail: Vec<String> },
    #[error("{node} is not ready after {time_limit:?}{}{}", last_death(.death.as_deref()), said(.tail))]
    NotUp { node: String, time_limit: Duration, death: Option<String>, tail: Vec<String> },
}

fn said(tail: &[String]) -> String {
    if tail.is_empty() { "; it printed nothing".into() } else { format!("; its last lines:\n  {}", tail.join("\n  ")) }
}

fn last_death(death: Option<&str>) -> String {
    death.map_or_else(String::new, |death| format!(", it died last with {death}"))
}

pub(crate) struct Up {
    /// URLs of the masters, joined by commas.
    pub(crate) http: Option<String>,
    /// The address at which others reach the first master's gossip.
    pub(crate) gossip: SocketAddr,
    /// The ready lines of the nodes, the masters first.
    pub(crate) nodes: Vec<Ready>,
}

/// How a fleet ended without a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FleetEnd {
    /// The fleet was interrupted, and every node has exited.
    Clean,
    /// The fleet was interrupted before all nodes were ready.
    BeforeUp,
    /// The fleet was interrupted twice, and its nodes were killed.
    Killed,
}

/// Runs the nodes of `plan` until the number of stop requests in `interrupts` increases. Calls `on_up` once, when all
/// nodes are ready. No child process outlives this function, whatever the outcome.
pub(crate) async fn run(
    plan: FleetPlan,
    mut interrupts: watch::Receiver<u32>,
    on_up: impl FnOnce(&Up),
) -> Result<FleetEnd, FleetError> {
    let mut fleet = Fleet::new(&plan).await?;
    let outcome = fleet.operate(&plan, &mut interrupts, on_up).await;
    if let Err(error) = &outcome {
        tracing::error!(%error, "stopping all nodes");
    }
    let killed = fleet.take_down(&mut interrupts).await;
    outcome.map(|end| if killed { FleetEnd::Killed } else { end })
}

/// The state that `quipu up` tracks for one of its nodes.
struct FleetNode {
    name: String,
    log: Arc<NodeLog>,
    ready: Option<Ready>,
    left: bool,
    death: Option<String>,
}

struct Fleet {
    /// All nodes, the masters first.
    nodes: Vec<FleetNode>,
    events: mpsc::Receiver<NodeEvent>,
    sender: mpsc::Sender<NodeEvent>,
    masters: JoinSet<()>,
    master_orders: watch::Sender<NodeOrder>,
    workers: JoinSet<()>,
    worker_orders: watch::Sender<NodeOrder>,
    /// The channel for commands to each spare worker. A channel without a receiver means that the worker is not
    /// running.
    spare_orders: Vec<watch::Sender<NodeOrder>>,
}

impl Fleet {
    async fn new(plan: &FleetPlan) -> Result<Self, FleetError> {
        let masters = plan.masters.iter().map(|master| &master.node_id);
        let names: Vec<&String> =
            masters.chain(plan.workers.iter().chain(&plan.spare_workers).map(|worker| &worker.node_id)).collect();
        let width = names.iter().map(|name| name.len()).max().unwrap_or_default();
        let stderr = SharedStderr::new();
        let mut nodes = Vec::new();
        for name in names {
            let log = match &plan.log {
                LogTarget::Stderr { json } => {
                    let format = if *json { NodeLogFormat::Json } else { NodeLogFormat::Text { width } };
                    NodeLog::to_stderr(name, stderr.clone(), format)
                }
                LogTarget::Dir(dir) => {
                    NodeLog::to_dir(name, dir).await.map_err(|source| FleetError::Log { node: name.clone(), source })?
                }
            };
            nodes.push(FleetNode { name: name.clone(), log: Arc::new(log), ready: None, left: false, death: None });
        }
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        Ok(Self {
            nodes,
            events,
            sender,
            masters: JoinSet::new(),
            master_orders: watch::Sender::new(NodeOrder::Run),
            workers: JoinSet::new(),
            worker_orders: watch::Sender::new(NodeOrder::Run),
            spare_orders: plan.spare_workers.iter().map(|_| watch::Sender::new(NodeOrder::Drain)).collect(),
        })
    }

    /// Starts the nodes and keeps them running until an interrupt.
    async fn operate(
        &mut self,
        plan: &FleetPlan,
        interrupts: &mut watch::Receiver<u32>,
        on_up: impl FnOnce(&Up),
    ) -> Result<FleetEnd, FleetError> {
        let deadline = Instant::now() + plan.start_timeout;
        for (number, master) in plan.masters.iter().enumerate() {
            let (program, common) = (plan.program.clone(), plan.common.clone());
            let node = self.node(plan, number, Launch::Master { program, plan: Box::new(master.clone()), common });
            self.masters.spawn(node.supervise(self.master_orders.subscribe(), self.sender.clone()));
        }
        let count = plan.masters.len();
        let Some(()) = self.until_ready(count, deadline, plan, interrupts).await? else {
            return Ok(FleetEnd::BeforeUp);
        };
        // `until_ready` has returned, so every master has a ready line.
        let ready: Vec<Ready> = self.nodes[..count].iter().filter_map(|node| node.ready.clone()).collect();
        let seed = |(master, ready): (&MasterPlan, &Ready)| master.seed(ready).ok_or(FleetError::NoSeed(ready.gossip));
        let seeds = plan.masters.iter().zip(&ready).map(seed).collect::<Result<Vec<_>, _>>()?;
        for (number, worker) in (count..).zip(&plan.workers) {
            let launch = launch(plan, worker, &seeds)?;
            let node = self.node(plan, number, launch);
            self.workers.spawn(node.supervise(self.worker_orders.subscribe(), self.sender.clone()));
        }
        let Some(()) = self.until_ready(count + plan.workers.len(), deadline, plan, interrupts).await? else {
            return Ok(FleetEnd::BeforeUp);
        };
        let nodes = self.nodes.iter().filter_map(|node| node.ready.clone()).collect();
        let urls: Vec<String> = ready.into_iter().filter_map(|master| master.http).collect();
        on_up(&Up { http: (!urls.is_empty()).then(|| urls.join(",")), gossip: seeds[0], nodes });
        let mut wanted = plan.wanted.clone();
        loop {
            tokio::select! {
                () = interrupted(interrupts) => return Ok(FleetEnd::Clean),
                event = self.events.recv() => self.take(event)?,
                Ok(()) = wanted.changed() => {}
                // A spare worker has finished draining. If autoscaling wants it again, it can now be restarted.
                Some(_) = self.workers.join_next() => {}
            }
            let spares = wanted.borrow().saturating_sub(plan.workers.len());
            self.run_spares(plan, spares, &seeds)?;
        }
    }

    /// Starts the first `count` spare workers, and drains the others.
    fn run_spares(&mut self, plan: &FleetPlan, count: usize, seeds: &[SocketAddr]) -> Result<(), FleetError> {
        let first = plan.masters.len() + plan.workers.len();
        for (index, worker) in plan.spare_workers.iter().enumerate() {
            let orders = &self.spare_orders[index];
            if index >= count {
                orders.send_replace(NodeOrder::Drain);
            } else if orders.is_closed() && !self.nodes[first + index].left {
                orders.send_replace(NodeOrder::Run);
                let node = self.node(plan, first + index, launch(plan, worker, seeds)?);
                self.workers.spawn(node.supervise(orders.subscribe(), self.sender.clone()));
            }
        }
        Ok(())
    }

    fn node(&self, plan: &FleetPlan, number: usize, launch: Launch) -> SupervisedNode {
        let node = &self.nodes[number];
        SupervisedNode {
            number,
            name: node.name.clone(),
            launch,
            log: Arc::clone(&node.log),
            secret: Arc::clone(&plan.secret),
            policy: plan.policy,
            stop_timeout: plan.stop_timeout,
            ever_ready: false,
        }
    }

    /// Waits until each of the first `count` nodes has become ready at least once. Returns `None` after an interrupt.
    async fn until_ready(
        &mut self,
        count: usize,
        deadline: Instant,
        plan: &FleetPlan,
        interrupts: &mut watch::Receiver<u32>,
    ) -> Result<Option<()>, FleetError> {
        loop {
            let Some(waiting) = self.nodes[..count].iter().find(|node| node.ready.is_none() && !node.left) else {
                return Ok(Some(()));
            };
            tokio::select! {
                () = interrupted(interrupts) => return Ok(None),
                () = sleep_until(deadline) => {
                    return Err(FleetError::NotUp {
                        node: waiting.name.clone(),
                        time_limit: plan.start_timeout,
                        death: waiting.death.clone(),
                        tail: waiting.log.tail(),
                    });
                }
                event = self.events.recv() => self.take(event)?,
            }
        }
    }

    fn take(&mut self, event: Option<NodeEvent>) -> Result<(), FleetError> {
        match event {
            Some(NodeEvent::Ready { node, ready }) => self.nodes[node].ready = Some(ready),
            Some(NodeEvent::Died { node, how }) => self.nodes[node].death = Some(how),
            Some(NodeEvent::Left { node }) => self.nodes[node].left = true,
            Some(NodeEvent::GaveUp { node, why }) => {
                let FleetNode { name, log, .. } = &self.nodes[node];
                return Err(FleetError::GaveUp { node: name.clone(), why, tail: log.tail() });
            }
            // The event channel never closes, because the fleet itself holds a sender.
            None => {}
        }
        Ok(())
    }

    /// Drains the workers, then the masters. If another interrupt arrives, kills the remaining nodes and returns
    /// `true`.
    async fn take_down(mut self, interrupts: &mut watch::Receiver<u32>) -> bool {
        // Close the event channel, so that nodes cannot block on sending their last events to a full channel.
        self.events.close();
        tracing::info!("draining the workers, then stopping the masters");
        let mut killed = false;
        self.spare_orders.push(self.worker_orders);
        for (nodes, orders) in [(&mut self.workers, self.spare_orders), (&mut self.masters, vec![self.master_orders])] {
            let order = |order| orders.iter().for_each(|orders| _ = orders.send_replace(order));
            order(if killed { NodeOrder::Kill } else { NodeOrder::Drain });
            loop {
                tokio::select! {
                    ended = nodes.join_next() => match ended {
                        None => break,
                        Some(Ok(())) => {}
                        Some(Err(error)) => tracing::error!(%error, "the task of a node failed"),
                    },
                    () = interrupted(interrupts), if !killed => {
                        tracing::warn!("second signal, killing the nodes");
                        killed = true;
                        order(NodeOrder::Kill);
                    }
                }
            }
        }
        killed
    }
}

/// Resolves at the next interrupt.
async fn interrupted(interrupts: &mut watch::Receiver<u32>) {
    if interrupts.changed().await.is_err() {
        // The signal handler has ended, so no further interrupt can come.
        std::future::pending::<()>().await;
    }
}

fn launch(plan: &FleetPlan, worker: &WorkerSpec, seeds: &[SocketAddr]) -> Result<Launch, QuoteError> {
    let args = WorkerPlan {
        node_id: worker.node_id.clone(),
        seeds: seeds.to_vec(),
        advertise: worker.advertise,
        slots: worker.slots,
        zone: worker.zone.clone(),
    }
    .args(&plan.common);
    Ok(match &worker.location {
        WorkerLocation::Here => {
            let args = args.into_iter().map(OsString::from).chain(plan.common.args_here()).collect();
            let invocation = Invocation { program: plan.program.clone().into_os_string(), args };
            Launch::Worker { invocation, over_ssh: false }
        }
        WorkerLocation::Host { host, ssh, remote_quipu } => {
            Launch::Worker { invocation: over_ssh(ssh, host, remote_quipu, &args)?, over_ssh: true }
        }
    })
}
