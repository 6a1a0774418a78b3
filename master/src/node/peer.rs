//! Checks a worker's messages against its certificate and its rate limit.

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use quipu_net::membership::LABEL_BYTES_MAX;
use quipu_net::trust::{JoinedWorker, NodeName, node_name};
use quipu_net::wire::{Hello, WorkerEvent};
use quipu_node::config::{SLOTS_MAX, WEIGHT_MAX};
use quipu_spec::ids::{NodeId, Role};
use std::num::NonZeroU32;

/// Why a worker's link is closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerViolation {
    #[error("it sends more messages than limits.worker_messages_per_s_max")]
    RateExceeded,
    #[error("it claims to be {claimed}, but is {certified}")]
    WrongIdentity { claimed: NodeId, certified: String },
    #[error("its version or zone is longer than {} bytes", LABEL_BYTES_MAX)]
    LabelTooLong,
}

/// The identity of a link's peer, from its certificate.
pub(super) struct CertifiedPeer {
    pub(super) name: NodeName,
    /// Set for a worker that used a join token in place of the cluster secret.
    joined: Option<JoinedWorker>,
    /// Limits the messages of a worker that used a join token.
    rate: Option<DefaultDirectRateLimiter>,
}

impl CertifiedPeer {
    pub(super) fn new(name: NodeName, joined: Option<JoinedWorker>, messages_per_s_max: u32) -> Self {
        let quota = Quota::per_second(NonZeroU32::new(messages_per_s_max).unwrap_or(NonZeroU32::MIN));
        let rate = joined.as_ref().map(|_| RateLimiter::direct(quota));
        Self { name, joined, rate }
    }

    /// Returns true if this is the worker `node_id`, and it used a join token.
    pub(super) fn has_joined_as(&self, node_id: &NodeId) -> bool {
        self.joined.as_ref().is_some_and(|joined| joined.node_id == *node_id)
    }

    /// Returns the event to forward, or the reason to close the link: too many messages, or an invalid `Hello`.
    pub(super) fn admit(&self, event: WorkerEvent) -> Result<WorkerEvent, PeerViolation> {
        if self.rate.as_ref().is_some_and(|rate| rate.check().is_err()) {
            return Err(PeerViolation::RateExceeded);
        }
        match event {
            WorkerEvent::Joined(hello) => self.check_hello(hello).map(WorkerEvent::Joined),
            event => Ok(event),
        }
    }

    /// Checks a worker's `Hello` against its certificate. A worker that used a join token gets the token's zone, and
    /// its slots and weight are capped at the largest valid values.
    fn check_hello(&self, mut hello: Hello) -> Result<Hello, PeerViolation> {
        if node_name(Role::Worker, &hello.node_id, hello.boot_id) != self.name {
            return Err(PeerViolation::WrongIdentity { claimed: hello.node_id, certified: self.name.to_string() });
        }
        if hello.version.len().max(hello.zone.len()) > LABEL_BYTES_MAX {
            return Err(PeerViolation::LabelTooLong);
        }
        if let Some(joined) = &self.joined {
            if hello.node_id != joined.node_id {
                return Err(PeerViolation::WrongIdentity {
                    claimed: hello.node_id,
                    certified: joined.node_id.to_string(),
                });
            }
            hello.zone.clone_from(&joined.zone);
            hello.slots = hello.slots.min(SLOTS_MAX);
            hello.weight = hello.weight.min(WEIGHT_MAX);
        }
        Ok(hello)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_net::host::HostLoad;
    use quipu_net::wire::{HeldShard, Lease};
    use quipu_spec::ids::{AttemptId, Epoch, Generation, JobId, ShardId};
    use uuid::Uuid;

    fn node(id: &str) -> NodeId {
        NodeId::try_from(id.to_owned()).unwrap()
    }

    fn hello(id: &str, boot_id: Uuid) -> Hello {
        let lease = Lease { epoch: Epoch(1), job: JobId(1), shard: ShardId(1), attempt: AttemptId(1) };
        Hello {
            node_id: node(id),
            generation: Generation(1),
            boot_id,
            slots: u32::MAX,
            credits: u32::MAX,
            zone: "throne".into(),
            weight: u32::MAX,
            version: "test".into(),
            protocol: quipu_net::PROTOCOL_VERSION,
            numerics: quipu_calc::NUMERICS_VERSION,
            store: None,
            held: vec![HeldShard { lease, first_row: 0, rows: 10 }],
        }
    }

    fn certified(id: &str, boot_id: Uuid, is_joined: bool) -> CertifiedPeer {
        let joined = JoinedWorker { node_id: node(id), number: 1, zone: "rack-2".into() };
        CertifiedPeer::new(node_name(Role::Worker, &node(id), boot_id), is_joined.then_some(joined), 100)
    }

    #[test]
    fn hello_message_must_match_the_worker_certificate() {
        let boot_id = Uuid::new_v4();
        for is_joined in [true, false] {
            let certified = certified("guest", boot_id, is_joined);
            assert!(certified.check_hello(hello("guest", boot_id)).is_ok());
            assert!(certified.check_hello(hello("victim", boot_id)).is_err());
            assert!(certified.check_hello(hello("guest", Uuid::new_v4())).is_err());
            let endless = Hello { version: "v".repeat(1 << 20), ..hello("guest", boot_id) };
            assert!(certified.check_hello(endless).is_err());
        }
        // Both ids map to the same link name, but they are different nodes.
        assert!(certified("guest", boot_id, true).check_hello(hello("worker-guest", boot_id)).is_err());
    }

    #[test]
    fn worker_with_a_join_token_cannot_choose_its_zone_or_exceed_limits() {
        let boot_id = Uuid::new_v4();
        let vetted = certified("guest", boot_id, true).check_hello(hello("guest", boot_id)).unwrap();
        assert_eq!((vetted.zone.as_str(), vetted.slots, vetted.weight), ("rack-2", SLOTS_MAX, WEIGHT_MAX));
        let own = certified("guest", boot_id, false).check_hello(hello("guest", boot_id)).unwrap();
        assert_eq!(own.zone, "throne");
    }

    #[test]
    fn worker_with_a_join_token_is_rate_limited() {
        let load = || WorkerEvent::HostReported(HostLoad::default());
        let guest = certified("guest", Uuid::new_v4(), true);
        let heard = (0..100_000).take_while(|_| guest.admit(load()).is_ok()).count();
        assert!((100..100_000).contains(&heard), "{heard}");
        let own = certified("own", Uuid::new_v4(), false);
        assert!((0..1_000).all(|_| own.admit(load()).is_ok()));
    }
}
