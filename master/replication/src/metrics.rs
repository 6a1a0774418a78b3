//! Metrics of the replicated log's members, as this master sees them.

use crate::members::Members;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use quipu_master_store::collect::{gauge, gauges};
use std::fmt;
use std::sync::Weak;

/// Collects the metrics of the members. The reference is empty if the log is not replicated.
#[derive(Debug)]
pub struct MastersCollector(pub Weak<Members>);

impl Collector for MastersCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (mut healthy, mut degraded, mut unreachable, mut term, mut missing) = (1, 0, 0, 0, 0);
        if let Some(members) = self.0.upgrade() {
            let views = members.views();
            unreachable = views.iter().filter(|master| !master.up).count();
            degraded = views.iter().filter(|master| master.trouble.is_some()).count();
            (healthy, term, missing) =
                (views.len() - unreachable - degraded, members.log().term(), members.repair.missing());
        }
        let states = [("well", healthy), ("troubled", degraded), ("away", unreachable)];
        let states = states.map(|(state, count)| ([("state", state)], count as f64));
        gauges(&mut encoder, "quipu_masters", "Masters of the job log, by state", states)?;
        gauge(&mut encoder, "quipu_leader_term", "Raft term, which increases with each election", term as f64)?;
        gauge(&mut encoder, "quipu_copies_missing", "Outputs and uploads that this master lacks", missing as f64)
    }
}
