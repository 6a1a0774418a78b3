//! `quipu status`: prints a summary of the cluster.

use crate::cmd::flags::choice;
use crate::cmd::{Context, Session};
use crate::failure::{Failure, sanitise};
use crate::output::Format;
use crate::output::progress::rate;
use crate::output::safe_json::write_json_line;
use clap::Args;
use quipu_api::detail::{JobTally, PausedView, StateCounts, StorageFaultView};
use quipu_api::service::{NodeState, NodeView};
use quipu_spec::access::Namespace;
use quipu_spec::ids::{NodeId, Role};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{self, Write};

/// Show a summary of the cluster
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu status --cluster https://10.0.0.1:7402
  quipu status -O json --cluster https://10.0.0.1:7402")]
pub(crate) struct StatusArgs {
    /// Output format: table or json
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

/// The summary of a cluster. Its JSON is stable, but fields may be added.
#[derive(Debug, Default, PartialEq, Serialize)]
struct Status {
    version: u32,
    cluster: String,
    /// The name of the context that selected the cluster.
    context: Option<String>,
    masters: u64,
    leader: Option<NodeId>,
    workers_up: u64,
    workers_draining: u64,
    workers_down: u64,
    slots: u64,
    leased: u64,
    rows_per_s: f64,
    jobs_scheduled: u64,
    jobs_waiting: u64,
    jobs_queued: u64,
    jobs_running: u64,
    jobs_succeeded: u64,
    jobs_failed: u64,
    jobs_cancelled: u64,
    /// Job counts of the namespaces with the most unfinished jobs.
    namespaces: BTreeMap<Namespace, StateCounts>,
    paused: PausedView,
    /// The number of jobs that are waiting for disk space for their results.
    jobs_held: u64,
    /// Free space on the master's disk. `None` if the token is scoped to one namespace.
    disk_free_bytes: Option<u64>,
    /// Size of the results and uploads on the master's disk.
    stored_bytes: u64,
    /// Warnings for an operator.
    warnings: Vec<String>,
    /// The shared storage paths that workers cannot use. Each also appears in `warnings`.
    storage_faults: Vec<StorageFaultView>,
}

impl StatusArgs {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        context.require_cluster()?;
        let session = Session::open(context).await?;
        let nodes = session.service.nodes().await?;
        let jobs = session.service.count_jobs(None).await?;
        let mut status = count(context.config().client.cluster.clone().unwrap_or_default(), &nodes, jobs);
        status.context.clone_from(&context.loaded.context);
        let view = session.service.cluster().await?;
        let storage = view.storage;
        status.warnings = view.warnings;
        status.warnings.extend(view.storage_faults.iter().map(ToString::to_string));
        status.storage_faults = view.storage_faults;
        status.jobs_held = storage.jobs_held;
        status.disk_free_bytes = storage.disk_free_bytes;
        status.stored_bytes = storage.result_bytes + storage.upload_bytes;
        print(self.format, &status, &mut io::stdout().lock())
            .map_err(|error| Failure::write(&error, &"standard output"))
    }
}

fn count(cluster: String, nodes: &[NodeView], JobTally { total: jobs, namespaces, paused }: JobTally) -> Status {
    let mut status = Status {
        version: 1,
        cluster,
        jobs_scheduled: jobs.scheduled,
        jobs_waiting: jobs.waiting,
        jobs_queued: jobs.queued,
        jobs_running: jobs.running,
        jobs_succeeded: jobs.succeeded,
        jobs_failed: jobs.failed,
        jobs_cancelled: jobs.cancelled,
        namespaces,
        paused,
        ..Status::default()
    };
    for node in nodes {
        if node.leader {
            status.leader = Some(node.id.clone());
        }
        match (node.role, node.state) {
            (_, NodeState::Left) | (Role::Master, NodeState::Lost) => {}
            (Role::Master, _) => status.masters += 1,
            (Role::Worker, NodeState::Up) => status.workers_up += 1,
            (Role::Worker, NodeState::Draining) => status.workers_draining += 1,
            (Role::Worker, NodeState::Lost | NodeState::Known) => status.workers_down += 1,
        }
        if node.role == Role::Worker && node.state == NodeState::Up {
            status.slots += u64::from(node.slots);
            status.rows_per_s += node.rows_per_s;
        }
        status.leased += u64::from(node.leased);
    }
    status
}

fn print(format: Format, s: &Status, out: &mut dyn Write) -> io::Result<()> {
    if matches!(format, Format::Parquet | Format::Arrow | Format::Xlsx | Format::Chart | Format::Svg) {
        return Err(io::Error::other("a status can't be written in a binary format or as a chart; give -O json"));
    }
    if format != Format::Table && format != Format::Plain {
        return write_json_line(out, s);
    }
    for warning in &s.warnings {
        writeln!(out, "WARNING  {}", sanitise(warning))?;
    }
    match &s.context {
        Some(context) => writeln!(out, "cluster  {} (context {context})", s.cluster)?,
        None => writeln!(out, "cluster  {}", s.cluster)?,
    }
    write!(out, "masters  {}", s.masters)?;
    if s.masters > 1 {
        match &s.leader {
            Some(leader) => write!(out, ", {leader} leads")?,
            None => write!(out, ", and there is no leader")?,
        }
    }
    writeln!(out)?;
    write!(out, "workers  {} up", s.workers_up)?;
    for (n, what) in [(s.workers_draining, "draining"), (s.workers_down, "not in the schedule")] {
        if n > 0 {
            write!(out, ", {n} {what}")?;
        }
    }
    writeln!(out, "\nslots    {} ({} shards leased, {} rows/s)", s.slots, s.leased, rate(s.rows_per_s))?;
    write!(out, "jobs     ")?;
    for (n, what) in [(s.jobs_scheduled, "scheduled"), (s.jobs_waiting, "waiting")] {
        if n > 0 {
            write!(out, "{n} {what}, ")?;
        }
    }
    writeln!(
        out,
        "{} queued, {} running, {} succeeded, {} failed, {} cancelled",
        s.jobs_queued, s.jobs_running, s.jobs_succeeded, s.jobs_failed, s.jobs_cancelled
    )?;
    let PausedView { queue, namespaces, jobs } = &s.paused;
    let mut paused: Vec<String> = queue.then(|| "the queue".into()).into_iter().collect();
    paused.extend(namespaces.iter().map(|namespace| format!("namespace {namespace}")));
    paused.extend((*jobs > 0).then(|| format!("{jobs} jobs")));
    if !paused.is_empty() {
        writeln!(out, "paused   {}", paused.join(", "))?;
    }
    if let Some(free) = s.disk_free_bytes {
        let held = if s.jobs_held > 0 { format!("; {} jobs wait for disk space", s.jobs_held) } else { String::new() };
        let (free, stored) = (rate(free as f64), rate(s.stored_bytes as f64));
        writeln!(out, "disk     {free}B free, {stored}B of results and uploads{held}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master(id: &str, leader: bool) -> NodeView {
        NodeView {
            id: NodeId::try_from(id.to_owned()).unwrap(),
            role: Role::Master,
            state: NodeState::Up,
            since_ms: 1_700_000_000_000,
            slots: 0,
            leased: 0,
            zone: "a".into(),
            version: "0.1.0".into(),
            gossip: None,
            rows_per_s: 0.0,
            shards_done: 0,
            note: None,
            leader,
            breaker: Default::default(),
            cpu_pressure: None,
            memory_pressure: None,
            memory_available_bytes: None,
        }
    }

    #[test]
    fn status_shows_which_of_several_masters_is_the_leader() {
        let printed = |leader: Option<&str>| {
            let nodes = ["m1", "m2", "m3"].map(|id| master(id, leader == Some(id)));
            let mut out = Vec::new();
            print(Format::Table, &count("c".into(), &nodes, JobTally::default()), &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert!(printed(Some("m2")).contains("masters  3, m2 leads\n"));
        assert!(printed(None).contains("masters  3, and there is no leader\n"));
    }
}
