use super::*;
use crate::link::PeerChannel;
use crate::ticket::RunTicket;
use crate::trust::{ClusterSecret, NodeName, NodeTrust, Pki, node_name};
use crate::wire::{CHUNK_BYTES, PeerAccess, RunAnswer, RunPart};
use quipu_spec::access::Namespace;
use quipu_spec::ids::{JobId, NodeId, Role};
use quipu_spec::stage::StageRun;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::net::TcpListener;

const RUN: StageRun = StageRun { first_row: 0, index_offset: 0, bytes: u64::MAX, checksum: 0 };
const PART: RunPart = RunPart { run: RUN, offset: 5, len: 2 * CHUNK_BYTES as u64 + 7 };

fn bytes_of(part: RunPart) -> Vec<u8> {
    (part.offset..part.offset + part.len).map(|offset| (offset % 251) as u8).collect()
}

fn worker(secret: u8) -> (NodeName, PeerChannel) {
    let name = node_name(Role::Worker, &NodeId::random(Role::Worker), uuid::Uuid::new_v4());
    let secret = ClusterSecret::from_bytes([secret; 32]);
    let trust = NodeTrust::new(&secret, "exchange", name.clone(), &Pki::Derived, SystemTime::now()).unwrap();
    (name, PeerChannel::new(Arc::new(trust), PROTOCOL).unwrap())
}

/// Returns a server that holds every job's runs, and a reader with a ticket for it.
async fn holder_and_reader(reader_secret: u8) -> (ExchangeServer, PeerChannel, PeerAccess) {
    let ((holder, serving), (reader, reading)) = (worker(1), worker(reader_secret));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let read = |_: &Namespace, _, part: RunPart| (part.run == RUN).then(|| bytes_of(part));
    let server = ExchangeServer::start(listener, serving, Arc::new(read));
    let ticket = server.rotate_key().issue(&reader, &Namespace::default(), JobId(1), 1);
    (server, reading, PeerAccess { name: holder.to_string(), address, ticket })
}

#[tokio::test]
async fn ticket_is_valid_on_only_one_connection() {
    let (_server, channel, access) = holder_and_reader(1).await;
    let client = ExchangeClient::new(channel.clone());
    let missing = RunPart { run: StageRun { checksum: 1, ..RUN }, ..PART };
    assert_eq!(client.fetch(access.clone(), missing).await, RunAnswer::Missing);
    assert!(client.fetch(access.clone(), PART).await == RunAnswer::Found(bytes_of(PART).into()));
    assert!(ExchangeClient::new(channel).fetch(access, PART).await == RunAnswer::Refused);
}

#[tokio::test]
async fn ticket_is_bound_to_its_job() {
    let (_server, channel, access) = holder_and_reader(1).await;
    let client = ExchangeClient::new(channel);
    let changes: [fn(&mut RunTicket); 2] =
        [|ticket| ticket.job = JobId(2), |ticket| ticket.namespace = "other".parse().unwrap()];
    for change in changes {
        let mut access = access.clone();
        change(&mut access.ticket);
        assert!(client.fetch(access, PART).await == RunAnswer::Refused);
    }
}

#[tokio::test]
async fn ticket_is_useless_to_another_worker() {
    let (_server, _, access) = holder_and_reader(1).await;
    assert!(ExchangeClient::new(worker(1).1).fetch(access, PART).await == RunAnswer::Refused);
}

#[tokio::test]
async fn key_rotation_invalidates_tickets() {
    let (server, channel, access) = holder_and_reader(1).await;
    server.rotate_key();
    assert!(ExchangeClient::new(channel).fetch(access, PART).await == RunAnswer::Refused);
}

#[tokio::test]
async fn worker_of_another_cluster_cannot_connect() {
    let (_server, channel, access) = holder_and_reader(2).await;
    assert!(ExchangeClient::new(channel).fetch(access, PART).await == RunAnswer::Unreachable);
}

#[tokio::test]
async fn worker_is_unreachable_if_another_worker_has_its_address() {
    let (_server, channel, access) = holder_and_reader(1).await;
    let access = PeerAccess { name: worker(1).0.to_string(), ..access };
    assert!(ExchangeClient::new(channel).fetch(access, PART).await == RunAnswer::Unreachable);
}
