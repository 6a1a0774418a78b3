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
        let (mut well, mut troubled, mut away, mut term, mut missing) = (1, 0, 0, 0, 0);
        if let Some(members) = self.0.upgrade() {
            let views = members.views();
            away = views.iter().filter(|master| !master.up).count();
            troubled = views.iter().filter(|master| master.trouble.is_some()).count();
            (well, term, missing) = (views.len() - away - troubled, members.log().term(), members.repair.missing());
        }
        let states = [("well", well), ("troubled", troubled), ("away", away)];
        let states = states.map(|(state, count)| ([("state", state)], count as f64));
        gauges(&mut encoder, "quipu_masters", "Masters of the job log, by state", states)?;
        gauge(&mut encoder, "quipu_leader_term", "Raft term, which increases with each election", term as f64)?;
        gauge(&mut encoder, "quipu_copies_missing", "Outputs and uploads that this master lacks", missing as f64)
    }
}
