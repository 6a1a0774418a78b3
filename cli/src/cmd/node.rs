//! `quipu node`: the cluster's nodes.

use crate::cmd::flags::choice;
use crate::cmd::job::print_list;
use crate::cmd::{Context, Session};
use crate::failure::{Exit, Failure, sanitise};
use crate::output::Format;
use crate::output::progress::rate;
use crate::output::safe_json::write_pretty_json;
use clap::{Args, Subcommand};
use quipu_api::calendar::rfc3339;
use quipu_api::service::{BreakerState, NodeState, NodeView};
use quipu_spec::ids::NodeId;
use std::io::{self, Write};

/// List, drain, forget and revoke nodes
#[derive(Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu node list
  quipu node list --state up,draining -O json
  quipu node show worker-1
  quipu node drain worker-1
  quipu node forget worker-2
  quipu node revoke worker-1a2b3c4d")]
pub(crate) enum NodeCommand {
    /// List nodes
    List(ListArgs),
    /// Show the details of a node
    Show(ShowArgs),
    /// Ask a worker to finish its running shards and leave
    Drain {
        /// The worker's node ID
        #[arg(value_name = "NODE", value_parser = node_id)]
        node: NodeId,
    },
    /// Remove departed or lost nodes from the list
    ///
    /// The master does this automatically after limits.nodes_gone_ms.
    Forget {
        /// The nodes
        #[arg(value_name = "NODE", required = true, value_parser = node_id)]
        nodes: Vec<NodeId>,
    },
    /// Permanently revoke a worker that joined with a token
    ///
    /// Its certificate and its join token become invalid immediately. Its shards are retried on other workers.
    Revoke {
        /// The worker's node ID
        #[arg(value_name = "NODE", value_parser = node_id)]
        node: NodeId,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only nodes in these states: known, up, draining, left, lost
    #[arg(long = "state", value_name = "STATE,..", value_delimiter = ',', value_parser = node_state)]
    states: Vec<NodeState>,
    /// Output format
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// The node
    #[arg(value_name = "NODE", value_parser = node_id)]
    node: NodeId,
    /// Output format
    #[arg(short = 'O', long, value_name = "FORMAT", default_value = "table", value_parser = choice(Format::CHOICES))]
    format: Format,
}

fn node_id(text: &str) -> Result<NodeId, String> {
    NodeId::try_from(text.to_owned()).map_err(|error| error.to_string())
}

fn node_state(text: &str) -> Result<NodeState, String> {
    let known = || format!("there are {}", NodeState::ALL.map(NodeState::name).join(", "));
    NodeState::ALL.into_iter().find(|state| state.name() == text).ok_or_else(known)
}

const HEADER: [&str; 9] = ["node", "role", "state", "since", "slots", "leased", "rows/s", "zone", "version"];

impl NodeCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        context.require_cluster()?;
        let session = Session::open(context).await?;
        let mut out = io::stdout().lock();
        let written = match self {
            Self::List(args) => {
                let mut nodes = session.service.nodes().await?;
                nodes.retain(|node| args.states.is_empty() || args.states.contains(&node.state));
                print_list(args.format, &nodes, &HEADER, cells, &mut out)
            }
            Self::Show(args) => {
                let nodes = session.service.nodes().await?;
                let node = nodes.into_iter().find(|n| n.id == args.node).ok_or_else(|| {
                    Failure::new(Exit::NoInput, format!("the cluster has no node {}", args.node))
                        .hint("quipu node list names them")
                })?;
                show(args.format, &node, &mut out)
            }
            Self::Drain { node } => {
                session.service.drain(node).await?;
                Ok(())
            }
            Self::Forget { nodes } => {
                for node in nodes {
                    session.service.forget_node(node).await?;
                }
                Ok(())
            }
            Self::Revoke { node } => {
                session.service.revoke_node(node).await?;
                Ok(())
            }
        };
        written.map_err(|error| Failure::write(&error, &"standard output"))
    }
}

fn cells(node: &NodeView) -> Vec<String> {
    vec![
        node.id.to_string(),
        node.role.to_string(),
        state_name(node).to_owned(),
        // Truncate to whole seconds.
        rfc3339(node.since_ms / 1000 * 1000),
        node.slots.to_string(),
        node.leased.to_string(),
        rate(node.rows_per_s),
        node.zone.clone(),
        node.version.clone(),
    ]
}

fn show(format: Format, node: &NodeView, out: &mut dyn Write) -> io::Result<()> {
    match format {
        Format::Json => write_pretty_json(out, node),
        Format::Table => {
            for (name, value) in HEADER.into_iter().zip(cells(node)).chain([
                ("leads", if node.leader { "yes" } else { "" }.to_owned()),
                ("shards done", node.shards_done.to_string()),
                ("gossip", node.gossip.clone().unwrap_or_default()),
                ("cpu", percent(node.cpu_pressure)),
                ("memory", percent(node.memory_pressure)),
                ("available", node.memory_available_bytes.map(bytes).unwrap_or_default()),
                ("note", node.note.clone().unwrap_or_default()),
            ]) {
                writeln!(out, "{name:<12} {}", sanitise(&value))?;
            }
            Ok(())
        }
        Format::Plain
        | Format::Ndjson
        | Format::Csv
        | Format::Tsv
        | Format::Xlsx
        | Format::Parquet
        | Format::Arrow
        | Format::Chart
        | Format::Svg => print_list(format, std::slice::from_ref(node), &HEADER, cells, out),
    }
}

fn percent(pressure: Option<u8>) -> String {
    pressure.map(|percent| format!("{percent} % waiting")).unwrap_or_default()
}

fn bytes(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}

/// Returns the name of a node's state. A quarantined worker is not shown as up.
fn state_name(node: &NodeView) -> &'static str {
    match (node.state, node.breaker) {
        (NodeState::Up, BreakerState::Open) => "quarantined",
        (NodeState::Up, BreakerState::HalfOpen) => "on trial",
        (state, _) => state.name(),
    }
}
