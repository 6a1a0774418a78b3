//! Metrics of nodes, links and gossip, read at each scrape.

use crate::nodes::NodeTable;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use quipu_api::service::{BreakerState, NodeState, NodeView};
use quipu_master_store::collect::{counter, counters, gauge, gauges};
use quipu_net::link::MasterLink;
use quipu_net::membership::{GossipHandle, GossipStats};
use quipu_net::trust::NodeTrust;
use quipu_spec::ids::Role;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::SystemTime;

/// The maximum number of workers that get per-worker metrics (ten lines each). Further workers appear only in the
/// totals.
const NODES_EXPORTED_MAX: usize = 1_000;

#[derive(Debug)]
pub struct NodesCollector {
    pub nodes: Arc<NodeTable>,
}

impl Collector for NodesCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let nodes = self.nodes.all();
        let mut by_state: BTreeMap<(&str, &str), i64> = BTreeMap::new();
        for role in [Role::Master, Role::Worker] {
            for state in NodeState::ALL.into_iter().filter(|state| !state.is_gone()) {
                by_state.insert((role_name(role), state.name()), 0);
            }
        }
        // Departed workers are counted by `quipu_workers_lost` and `quipu_workers_left`.
        for node in nodes.iter().filter(|node| !node.state.is_gone()) {
            *by_state.entry((role_name(node.role), node.state.name())).or_default() += 1;
        }
        let by_state = by_state.into_iter().map(|((role, state), count)| ([("role", role), ("state", state)], count));
        gauges(encoder, "quipu_nodes", "Nodes, by role and state", by_state)?;
        let conflicts = i64::try_from(self.nodes.conflicts().len()).unwrap_or(i64::MAX);
        gauge(encoder, "quipu_rival_masters", "Masters with this cluster id that lead a different job log", conflicts)?;
        let has_leader = i64::from(self.nodes.has_leader());
        gauge(encoder, "quipu_leader_known", "Whether this master can reach a leader", has_leader)?;
        let workers: Vec<&NodeView> = nodes
            .iter()
            .filter(|node| node.role == Role::Worker && matches!(node.state, NodeState::Up | NodeState::Draining))
            .take(NODES_EXPORTED_MAX)
            .collect();
        let info = workers.iter().map(|node| {
            let labels = [
                ("node_id", node.id.as_str()),
                ("zone", node.zone.as_str()),
                ("version", node.version.as_str()),
                ("state", node.state.name()),
            ];
            (labels, 1_i64)
        });
        gauges(encoder, "quipu_node_info", "A connected worker", info)?;
        let each = |value: fn(&NodeView) -> f64| {
            workers.iter().map(move |node| ([("node_id", node.id.as_str())], value(node))).collect::<Vec<_>>()
        };
        gauges(encoder, "quipu_node_slots", "Slots of a worker", each(|node| f64::from(node.slots)))?;
        gauges(
            encoder,
            "quipu_node_leased",
            "Attempts that a worker runs or has queued",
            each(|node| f64::from(node.leased)),
        )?;
        gauges(
            encoder,
            "quipu_node_rows_per_second",
            "Rows per second of a worker with all slots busy, measured over its recent shards; 0 before its first \
             shard",
            each(|node| node.rows_per_s),
        )?;
        let known = |value: fn(&NodeView) -> Option<f64>| {
            let known = workers.iter().filter_map(move |node| Some(([("node_id", node.id.as_str())], value(node)?)));
            known.collect::<Vec<_>>()
        };
        gauges(
            encoder,
            "quipu_node_cpu_pressure_ratio",
            "Fraction of time in which tasks on a worker's host waited for CPU",
            known(|node| node.cpu_pressure.map(|percent| f64::from(percent) / 100.0)),
        )?;
        gauges(
            encoder,
            "quipu_node_memory_pressure_ratio",
            "Fraction of time in which tasks on a worker's host waited for memory",
            known(|node| node.memory_pressure.map(|percent| f64::from(percent) / 100.0)),
        )?;
        gauges(
            encoder,
            "quipu_node_memory_available_bytes",
            "Available memory on a worker's host",
            known(|node| node.memory_available_bytes.map(|bytes| bytes as f64)),
        )?;
        gauges(
            encoder,
            "quipu_node_quarantined",
            "1 if a worker is quarantined because its attempts kept failing",
            each(|node| f64::from(u8::from(node.breaker != BreakerState::Closed))),
        )?;
        counters(
            encoder,
            "quipu_node_shards_completed",
            "Shards that a worker has completed",
            workers.iter().map(|node| ([("node_id", node.id.as_str())], node.shards_done)),
        )
    }
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Master => "master",
        Role::Worker => "worker",
    }
}

pub struct LinkCollector {
    /// A weak reference, so that a stopped link's metrics are no longer exported.
    pub link: Weak<MasterLink>,
}

impl fmt::Debug for LinkCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkCollector").finish_non_exhaustive()
    }
}

impl Collector for LinkCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let Some(link) = self.link.upgrade() else { return Ok(()) };
        let stats = link.stats();
        gauge(encoder, "quipu_link_peers", "Connected workers", stats.peers as i64)?;
        let queued = stats.outbound_bytes as f64;
        gauge(encoder, "quipu_link_queued_bytes", "Bytes of messages queued for a worker", queued)?;
        let by_direction = |sent, received| [([("direction", "sent")], sent), ([("direction", "received")], received)];
        counters(
            encoder,
            "quipu_link_messages",
            "Messages over all links",
            by_direction(stats.frames_sent, stats.frames_received),
        )?;
        counters(
            encoder,
            "quipu_link_bytes",
            "Bytes of link messages, before TLS and framing",
            by_direction(stats.bytes_sent, stats.bytes_received),
        )?;
        let rejected = [
            ("undecodable", stats.frames_undecodable),
            ("stale", stats.frames_stale),
            ("queue_full", stats.frames_refused),
            ("handshake_failed", stats.handshakes_failed),
            ("handshake_evicted", stats.handshakes_evicted),
            ("impostor", stats.impostors),
        ];
        let rejected = rejected.map(|(reason, count)| ([("reason", reason)], count));
        counters(encoder, "quipu_link_rejected", "Rejected messages and connections, by reason", rejected)
    }
}

pub struct CertificateCollector {
    pub trust: Arc<NodeTrust>,
}

impl fmt::Debug for CertificateCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateCollector").finish_non_exhaustive()
    }
}

impl Collector for CertificateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let lives = self.trust.lives(SystemTime::now()).into_iter().map(|life| {
            let source = if life.is_own { "file" } else { "cluster" };
            ([("certificate", life.certificate), ("source", source)], life.days_left * 86_400.0)
        });
        let help = "Time until a certificate of this master expires; those issued by the cluster renew automatically";
        gauges(&mut encoder, "quipu_certificate_left_seconds", help, lives)
    }
}

pub struct GossipCollector {
    pub gossip: GossipHandle,
}

impl fmt::Debug for GossipCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipCollector").finish_non_exhaustive()
    }
}

impl Collector for GossipCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let GossipStats { driver, members, sent, sent_bytes, send_errors, received, receive_errors } =
            self.gossip.stats();
        let by_state = [("alive", members.alive), ("suspect", members.suspect), ("down", members.down)];
        let by_state = by_state.map(|(state, count)| ([("state", state)], count as i64));
        gauges(encoder, "quipu_gossip_members", "Other nodes as gossip sees them, by state", by_state)?;
        let by_direction = [([("direction", "sent")], sent), ([("direction", "received")], received)];
        counters(encoder, "quipu_gossip_datagrams", "Gossip datagrams, valid and invalid", by_direction)?;
        counter(
            encoder,
            "quipu_gossip_sent_bytes",
            "Bytes of datagrams sent, excluding UDP and IP headers",
            sent_bytes,
        )?;
        let errors = [([("direction", "sent")], send_errors), ([("direction", "received")], receive_errors)];
        counters(encoder, "quipu_gossip_socket_errors", "Socket errors while sending or receiving", errors)?;
        let seal = driver.seal;
        let rejected = [
            ("bad_format", seal.bad_format),
            ("unknown_key", seal.unknown_key),
            ("forged", seal.forged),
            ("stale", seal.stale),
            ("replayed", seal.replayed),
            ("own", seal.own),
            ("full", seal.full),
            ("malformed", driver.refused_messages),
        ];
        let rejected = rejected.map(|(reason, count)| ([("reason", reason)], count));
        counters(encoder, "quipu_gossip_rejected", "Datagrams that were received and dropped, by reason", rejected)?;
        counter(
            encoder,
            "quipu_gossip_renewals",
            "Times this node rejoined after other nodes declared it down",
            driver.renewals,
        )?;
        counter(encoder, "quipu_gossip_pauses", "Detected pauses of this process", driver.pauses)
    }
}
