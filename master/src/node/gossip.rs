//! Keeps the node table in step with gossip.

use quipu_master_cluster::nodes::{GossipNode, NodeTable};
use quipu_net::membership::{DownReason, GossipHandle, Member, MemberEvent, Membership};
use std::sync::Arc;

/// Records this node, and then every membership event until gossip stops.
pub(super) async fn follow_gossip(gossip: GossipHandle, nodes: Arc<NodeTable>) {
    nodes.gossiped(&gossip_node(&gossip.me()));
    let on_event = move |event| match event {
        Some(MemberEvent::Up(member) | MemberEvent::NewGeneration { member, .. } | MemberEvent::Changed(member)) => {
            nodes.gossiped(&gossip_node(&member));
        }
        Some(MemberEvent::Down(member, reason)) => nodes.gossiped_down(member.id(), reason == DownReason::Left),
        Some(MemberEvent::ClockSkew { .. } | MemberEvent::Stranger { .. }) | None => {}
    };
    gossip.follow(on_event).await;
}

fn gossip_node(member: &Member) -> GossipNode {
    let identity = &member.identity;
    GossipNode {
        id: identity.node_id.clone(),
        role: identity.role,
        slots: identity.slots,
        zone: identity.zone.clone(),
        version: identity.version.clone(),
        gossip: member.gossip.to_string(),
    }
}
