//! Supervises one node across restarts, with one process at a time. The `fleet` module, which manages all nodes, owns
//! each supervisor, receives its [`NodeEvent`]s and sends it [`NodeOrder`]s. [`policy`](crate::up::policy) decides
//! whether a dead process is restarted.

use crate::up::launch::{Common, Invocation, MasterPlan};
use crate::up::logs::NodeLog;
use crate::up::policy::{Death, ExitClass, ExitContext, RestartPolicy, Restarts, Verdict, classify_exit};
use crate::up::ready::Ready;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use quipu_net::tasks;
use quipu_spec::ids::Role;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use zeroize::Zeroizing;

/// Timeout after which a node's start counts as failed. It is ten times the start-up time on a busy machine, or over a
/// slow ssh connection.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the last output of a dead process. Another process that it has started may keep its pipes open.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a process to exit after SIGKILL. A process that takes longer is stuck in the kernel, and cannot
/// be stopped.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NodeOrder {
    /// Run the node, and restart it if its process dies.
    Run,
    /// Finish the running work and exit.
    Drain,
    Kill,
}

#[derive(Debug)]
pub(crate) enum NodeEvent {
    /// The node's current process has become ready.
    Ready { node: usize, ready: Ready },
    /// The node died, and will be started again.
    Died { node: usize, how: String },
    /// The node exited because a user or another program asked it to, and is not restarted.
    Left { node: usize },
    /// The node failed, and is not restarted.
    GaveUp { node: usize, why: String },
}

pub(crate) enum Launch {
    Master {
        program: PathBuf,
        /// The master's plan, whose ports are pinned after the first start.
        plan: Box<MasterPlan>,
        common: Common,
    },
    Worker {
        invocation: Invocation,
        over_ssh: bool,
    },
}

pub(crate) struct SupervisedNode {
    /// The node's index in the fleet.
    pub(crate) number: usize,
    pub(crate) name: String,
    pub(crate) launch: Launch,
    pub(crate) log: Arc<NodeLog>,
    /// The cluster's secrets, one on each line.
    pub(crate) secret: Arc<Zeroizing<String>>,
    pub(crate) policy: RestartPolicy,
    pub(crate) stop_timeout: Duration,
    /// Whether any start of the node has become ready.
    pub(crate) ever_ready: bool,
}

struct Process {
    child: Child,
    pid: u32,
    /// The process's standard input, or `None` once it has been closed. Closing standard input makes the process exit.
    stdin: Option<ChildStdin>,
    ready: oneshot::Receiver<Ready>,
    followers: [JoinHandle<()>; 2],
}

enum ProcessEnd {
    /// The fleet ordered the process to stop.
    Ordered,
    Died {
        death: Death,
        was_ready: bool,
    },
}

impl SupervisedNode {
    /// Runs the node until the fleet stops it, it exits on request, or the restart policy gives up.
    pub(crate) async fn supervise(mut self, mut orders: watch::Receiver<NodeOrder>, events: mpsc::Sender<NodeEvent>) {
        let mut restarts = Restarts::new(self.policy);
        let began = Instant::now();
        loop {
            if *orders.borrow_and_update() != NodeOrder::Run {
                return;
            }
            let (death, was_ready, pid) = match self.start().await {
                Err(error) => (Death::NotStarted(error.to_string()), false, None),
                Ok(process) => {
                    let pid = process.pid;
                    match self.watch(process, &mut orders, &events).await {
                        ProcessEnd::Ordered => return,
                        ProcessEnd::Died { death, was_ready } => (death, was_ready, Some(pid)),
                    }
                }
            };
            let verdict = restarts.died(began.elapsed(), rand::random());
            let (event, delay) = self.judge(&death, was_ready, pid, verdict);
            // Ignore a send error: the fleet stops receiving events only just before it orders the nodes to stop.
            let _ = events.send(event).await;
            let Some(delay) = delay else { return };
            tokio::select! {
                () = sleep(delay) => {}
                () = at_least(&mut orders, NodeOrder::Drain) => return,
            }
        }
    }

    /// Classifies the exit of the node's process. Returns the event for the fleet and, if the node is to be restarted,
    /// the delay before the restart.
    fn judge(
        &self,
        death: &Death,
        was_ready: bool,
        pid: Option<u32>,
        verdict: Verdict,
    ) -> (NodeEvent, Option<Duration>) {
        let (node, name) = (self.number, self.name.as_str());
        let class = classify_exit(
            death,
            ExitContext { role: self.role(), over_ssh: self.over_ssh(), was_ready, ever_ready: self.ever_ready },
        );
        let how = match class {
            ExitClass::Transient(Some(hint)) | ExitClass::Fatal(hint) => format!("{death} ({hint})"),
            ExitClass::Transient(None) | ExitClass::Requested => death.to_string(),
        };
        match (class, verdict) {
            (ExitClass::Requested, _) => {
                tracing::info!(node = name, pid, "node has left and will not be restarted");
                (NodeEvent::Left { node }, None)
            }
            (ExitClass::Fatal(_), _) => {
                tracing::error!(node = name, pid, status = %how, "node can't run");
                (NodeEvent::GaveUp { node, why: format!("ended with {how}") }, None)
            }
            (ExitClass::Transient(_), Verdict::GiveUp) => {
                tracing::error!(node = name, pid, status = %how, "node died too often");
                let RestartPolicy { restarts_max, window, .. } = self.policy;
                let why = format!("died again after {restarts_max} restarts within {window:?}, this time with {how}");
                (NodeEvent::GaveUp { node, why }, None)
            }
            (ExitClass::Transient(_), Verdict::RestartAfter(delay)) => {
                let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
                tracing::warn!(node = name, pid, status = %how, delay_ms, "node died, starting it again");
                (NodeEvent::Died { node, how }, Some(delay))
            }
        }
    }

    fn role(&self) -> Role {
        match self.launch {
            Launch::Master { .. } => Role::Master,
            Launch::Worker { .. } => Role::Worker,
        }
    }

    fn over_ssh(&self) -> bool {
        matches!(self.launch, Launch::Worker { over_ssh: true, .. })
    }

    async fn start(&self) -> io::Result<Process> {
        let invocation = match &self.launch {
            Launch::Master { program, plan, common } => {
                Invocation { program: program.clone().into_os_string(), args: plan.args(common) }
            }
            Launch::Worker { invocation, .. } => invocation.clone(),
        };
        let mut child = Command::new(&invocation.program)
            .args(&invocation.args)
            // Only `quipu up` reports to the service manager; its nodes must not.
            .env_remove("NOTIFY_SOCKET")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Ctrl-C goes to the terminal's whole foreground group, but only `up` should stop the nodes.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", invocation.program.display())))?;
        let pid = child.id().unwrap_or_default();
        tracing::info!(node = self.name, pid, "node started");
        let missing = || io::Error::other("a pipe is missing");
        let mut stdin = child.stdin.take().ok_or_else(missing)?;
        let stdout = child.stdout.take().ok_or_else(missing)?;
        let stderr = child.stderr.take().ok_or_else(missing)?;
        // The secret is smaller than a pipe's buffer, so this write does not block. Write errors are ignored, because
        // `watch` detects a process that has already exited.
        let _ = stdin.write_all(self.secret.as_bytes()).await;
        let _ = stdin.write_all(b"\n").await;
        let _ = stdin.flush().await;
        let (said, ready) = oneshot::channel();
        let mut said = Some(said);
        let log = Arc::clone(&self.log);
        let out = tasks::spawn(async move {
            let hear = |line: &[u8]| match Ready::parse(line) {
                // Report the first ready line to the supervisor. Sending fails if the process is already being stopped,
                // because the receiver has then been dropped.
                Some(ready) => said.take().is_none_or(|said| said.send(ready).is_ok()),
                None => false,
            };
            log.follow(BufReader::new(stdout), hear).await;
        });
        let log = Arc::clone(&self.log);
        let err = tasks::spawn(async move { log.follow(BufReader::new(stderr), |_| false).await });
        Ok(Process { child, pid, stdin: Some(stdin), ready, followers: [out, err] })
    }

    async fn watch(
        &mut self,
        mut process: Process,
        orders: &mut watch::Receiver<NodeOrder>,
        events: &mpsc::Sender<NodeEvent>,
    ) -> ProcessEnd {
        let time_limit = sleep(READY_TIMEOUT);
        tokio::pin!(time_limit);
        let (mut was_ready, mut listening) = (false, true);
        let death = loop {
            tokio::select! {
                status = process.child.wait() => break death_of(status),
                said = &mut process.ready, if listening => {
                    listening = false;
                    // An error means that the process closed its standard output, so it can't become ready.
                    if let Ok(ready) = said {
                        was_ready = true;
                        self.became_ready(ready, events).await;
                    }
                }
                () = &mut time_limit, if !was_ready => {
                    process.kill().await;
                    break Death::NotReady(READY_TIMEOUT);
                }
                () = at_least(orders, NodeOrder::Drain) => {
                    self.stop(&mut process, orders).await;
                    process.drain_output().await;
                    return ProcessEnd::Ordered;
                }
            }
        };
        process.drain_output().await;
        if listening && let Ok(ready) = process.ready.try_recv() {
            was_ready = true;
            self.became_ready(ready, events).await;
        }
        ProcessEnd::Died { death, was_ready }
    }

    async fn became_ready(&mut self, ready: Ready, events: &mpsc::Sender<NodeEvent>) {
        tracing::info!(node = self.name, pid = ready.pid, gossip = %ready.gossip, "node ready");
        self.ever_ready = true;
        if let Launch::Master { plan, .. } = &mut self.launch {
            plan.pin(&ready);
        }
        let _ = events.send(NodeEvent::Ready { node: self.number, ready }).await;
    }

    /// Asks a process to drain, and kills it after the stop timeout or on an order to kill.
    async fn stop(&self, process: &mut Process, orders: &mut watch::Receiver<NodeOrder>) {
        if *orders.borrow() == NodeOrder::Drain {
            if self.over_ssh() {
                // Drain a remote worker by closing its standard input. A signal would only kill ssh, and with it the
                // connection to the worker.
                process.stdin = None;
            } else if let Some(pid) = process.child.id().and_then(|pid| i32::try_from(pid).ok()) {
                // Sending the signal fails only if the process has already exited.
                let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
            }
            tokio::select! {
                _ = process.child.wait() => return,
                () = sleep(self.stop_timeout) => {
                    let timeout_ms = u64::try_from(self.stop_timeout.as_millis()).unwrap_or(u64::MAX);
                    tracing::warn!(node = self.name, pid = process.pid, timeout_ms, "node did not exit, killing it");
                }
                () = at_least(orders, NodeOrder::Kill) => {}
            }
        }
        process.kill().await;
    }
}

impl Process {
    async fn kill(&mut self) {
        // Killing the process fails only if it has already exited.
        let _ = self.child.start_kill();
        let _ = timeout(KILL_TIMEOUT, self.child.wait()).await;
    }

    async fn drain_output(&mut self) {
        self.stdin = None;
        for follower in &mut self.followers {
            if timeout(LAST_OUTPUT_TIMEOUT, &mut *follower).await.is_err() {
                follower.abort();
            }
        }
    }
}

/// Waits until the fleet orders `least` or a stronger action, or until the fleet is dropped: a node must not outlive
/// its fleet.
async fn at_least(orders: &mut watch::Receiver<NodeOrder>, least: NodeOrder) {
    let _ = orders.wait_for(|order| *order >= least).await;
}

fn death_of(status: io::Result<ExitStatus>) -> Death {
    match status {
        Ok(status) => match (status.code(), status.signal()) {
            (Some(code), _) => Death::Exited(code),
            (None, signal) => Death::Signalled(signal.unwrap_or_default()),
        },
        Err(error) => Death::NotStarted(format!("wait for it: {error}")),
    }
}

#[cfg(test)]
mod tests;
