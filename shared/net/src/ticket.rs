//! Tickets, by which a master lets one worker read the runs of one job from another worker.
//!
//! The worker that holds the runs gives its master a random key. A ticket is a MAC under that key, so only that worker
//! accepts it, and only until that worker reconnects to a master and replaces its key.

use crate::trust::NodeName;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The number of used tickets that a worker remembers. Tickets that are older than all remembered ones are refused.
const REDEEMED_MAX: usize = 1 << 16;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct TicketKey(pub [u8; 32]);

impl fmt::Debug for TicketKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketKey")
    }
}

impl TicketKey {
    /// Issues a ticket for `reader`. `serial` must increase with each ticket that is issued with this key.
    pub fn issue(&self, reader: &NodeName, namespace: &Namespace, job: JobId, serial: u64) -> RunTicket {
        // Serialising to memory cannot fail.
        let claims = postcard::to_stdvec(&(reader.as_str(), namespace, job, serial)).unwrap_or_default();
        RunTicket { namespace: namespace.clone(), job, serial, mac: blake3::keyed_hash(&self.0, &claims).into() }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunTicket {
    pub namespace: Namespace,
    pub job: JobId,
    serial: u64,
    mac: [u8; 32],
}

/// Checks the tickets that other workers present when they fetch this worker's runs.
#[derive(Debug, Default)]
pub(crate) struct TicketGate {
    key: Option<TicketKey>,
    /// Maps the serial number of each used ticket to the connection on which the ticket was first presented.
    redeemed: BTreeMap<u64, u64>,
}

impl TicketGate {
    /// Invalidates all tickets, and returns the key for new ones.
    pub(crate) fn rotate(&mut self) -> TicketKey {
        self.redeemed.clear();
        self.key.insert(TicketKey(rand::random())).clone()
    }

    /// Whether the ticket was issued to `reader`, and has not been used on another connection.
    pub(crate) fn admits(&mut self, ticket: &RunTicket, reader: &NodeName, connection: u64) -> bool {
        let Some(key) = &self.key else { return false };
        // Comparing BLAKE3 hashes takes constant time.
        if blake3::Hash::from(key.issue(reader, &ticket.namespace, ticket.job, ticket.serial).mac) != ticket.mac {
            return false;
        }
        self.redeemed.entry(ticket.serial).or_insert(connection);
        if self.redeemed.len() > REDEEMED_MAX {
            self.redeemed.pop_first();
        }
        self.redeemed.get(&ticket.serial) == Some(&connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trust::node_name;
    use quipu_spec::ids::{NodeId, Role};

    #[test]
    fn used_ticket_is_refused_even_after_its_record_is_evicted() {
        let reader = node_name(Role::Worker, &NodeId::random(Role::Worker), uuid::Uuid::nil());
        let mut gate = TicketGate::default();
        let key = gate.rotate();
        let ticket = |serial| key.issue(&reader, &Namespace::default(), JobId(1), serial);
        assert!((0..=REDEEMED_MAX as u64).all(|serial| gate.admits(&ticket(serial), &reader, 1)));
        assert!(!gate.admits(&ticket(0), &reader, 2));
    }
}
