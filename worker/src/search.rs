//! Warnings that a worker logs while it has no master.

use quipu_net::backoff::Backoff;
use quipu_net::membership::probe::probe_seed;
use quipu_net::membership::{GossipHandle, Member, Membership};
use quipu_spec::ids::Role;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

/// The interval between warnings. A worker that can reach its master connects before the first warning.
const WARNING_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// Where a worker looks for masters.
pub(crate) enum SearchTarget {
    Gossip { gossip: GossipHandle, seeds: Vec<String> },
    Links(Vec<String>),
}

/// Logs warnings with exponential backoff while the worker has no master. Returns when the worker stops.
pub(crate) async fn warn_while_alone(target: SearchTarget, mut linked: watch::Receiver<bool>) {
    loop {
        let begun = Instant::now();
        let mut warnings = 0_u32;
        while timeout(WARNING_BACKOFF.delay(warnings), linked.wait_for(|linked| *linked)).await.is_err() {
            let why = target.why_not().await;
            tracing::warn!(waited_s = begun.elapsed().as_secs(), why, "this worker has no master");
            warnings = warnings.saturating_add(1);
        }
        // Check for a closed channel first: after the worker ends without a master, both waits return at once and the
        // loop would spin.
        if linked.has_changed().is_err() || linked.wait_for(|linked| !*linked).await.is_err() {
            return;
        }
    }
}

impl SearchTarget {
    /// Returns the likely reason why no master is found.
    async fn why_not(&self) -> String {
        let (gossip, seeds) = match self {
            Self::Links(masters) => {
                return format!(
                    "no link to a leader through {}: is that a master's RPC address (master --rpc, by default port 7401), \
                     is it reachable from here, and is there a leader? See the `dial a master` log lines",
                    masters.join(", ")
                );
            }
            Self::Gossip { gossip, seeds } => (gossip, seeds),
        };
        if let Some(known) = reason_from_members(&gossip.members()) {
            return known;
        }
        let mut found = Vec::with_capacity(seeds.len());
        for seed in seeds {
            found.push(format!("{seed}: {}", probe_seed(seed).await));
        }
        format!("no node has answered. {}", found.join("; "))
    }
}

/// Explains from the known gossip members why the worker has no master. Returns `None` if no member is known.
fn reason_from_members(members: &[Member]) -> Option<String> {
    let masters: Vec<String> = members
        .iter()
        .filter(|member| member.identity.role == Role::Master)
        .map(|master| format!("{} at {}", master.id(), master.identity.rpc.unwrap_or(master.gossip)))
        .collect();
    if members.is_empty() {
        None
    } else if masters.is_empty() {
        Some(format!("{} nodes have answered, and none of them knows a master", members.len()))
    } else {
        Some(format!(
            "gossip knows {}, which has not accepted this worker: is that address reachable from here (master \
             --advertise)? See the preceding log lines",
            masters.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::{SearchTarget, reason_from_members, warn_while_alone};
    use quipu_net::membership::{Identity, Member};
    use quipu_spec::ids::{Generation, NodeId, Role};
    use std::time::Duration;
    use tokio::sync::watch;
    use tokio::time::timeout;

    fn member(id: &str, role: Role) -> Member {
        let identity = Identity {
            node_id: NodeId::try_from(id.to_owned()).unwrap(),
            generation: Generation(1),
            role,
            rpc: (role == Role::Master).then(|| "10.0.0.1:7401".parse().unwrap()),
            http: None,
            store: None,
            slots: 0,
            zone: String::new(),
            version: String::new(),
            boot_id: uuid::Uuid::nil(),
            log: None,
            leads: None,
        };
        Member { identity, gossip: "10.0.0.1:7400".parse().unwrap() }
    }

    #[tokio::test]
    async fn warnings_about_a_missing_master_stop_when_the_worker_exits() {
        let (worker, linked) = watch::channel(false);
        let warnings = tokio::spawn(warn_while_alone(SearchTarget::Links(Vec::new()), linked));
        drop(worker);
        timeout(Duration::from_secs(10), warnings).await.expect("an end").expect("no panic");
    }

    #[test]
    fn diagnosis_of_a_missing_master_depends_on_the_known_members() {
        assert_eq!(reason_from_members(&[]), None);
        let mut members = vec![member("w1", Role::Worker), member("w2", Role::Worker)];
        assert!(reason_from_members(&members).unwrap().starts_with("2 nodes have answered, and none"));
        members.push(member("m", Role::Master));
        assert!(reason_from_members(&members).unwrap().contains("m at 10.0.0.1:7401"));
    }
}
