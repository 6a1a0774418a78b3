//! Tests of workers without the secret: how they join, and what a hostile one can't do.

use super::attacks::{challenge, closed, insider, link_tls};
use super::support::{Cluster, DEADLINE, MASTER_ZONE, within};
use crate::link::handshake::{Channel, read_preface, write_preface};
use crate::link::join::{JoinError, JoinRefusal, join, renew};
use crate::link::node::cluster_name;
use crate::link::{LinkLimits, WorkerRegistry};
use crate::trust::proof::Side;
use crate::trust::{ClusterSecret, Fingerprint, JoinToken, JoinedWorker, NodeTrust, WorkerCredentials, node_name};
use quipu_spec::ids::{NodeId, Role, TokenId};
use rustls_pki_types::ServerName;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use uuid::Uuid;

fn node(id: &str) -> NodeId {
    NodeId::try_from(id.to_owned()).unwrap()
}

async fn join_as(cluster: &Cluster, token: &JoinToken, id: &str) -> Result<WorkerCredentials, JoinError> {
    within("the answer", join(&[cluster.address().to_string()], token, &node(id))).await
}

fn trust_of(credentials: &WorkerCredentials) -> Arc<NodeTrust> {
    Arc::new(NodeTrust::for_joined_worker(credentials, Uuid::new_v4()).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_use_token_cannot_be_replayed() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let token = cluster.join_token(1);
    let guest = join_as(&cluster, &token, "guest").await.unwrap();
    assert_eq!((guest.worker().node_id.as_str(), guest.worker().zone.as_str()), ("guest", MASTER_ZONE));
    let trust = trust_of(&guest);
    let mut stream = insider(&cluster, &trust).await;
    within("the challenge", challenge(&mut stream, &cluster_name(trust.name()))).await.unwrap();

    let replayed = join_as(&cluster, &token, "other").await.unwrap_err();
    assert!(matches!(replayed, JoinError::Refused(JoinRefusal::BadToken)), "{replayed}");
    let guessed = JoinToken { secret: JoinToken::new_secret().unwrap(), ..cluster.join_token(5) };
    let guessed = join_as(&cluster, &guessed, "other").await.unwrap_err();
    assert!(matches!(guessed, JoinError::Refused(JoinRefusal::BadToken)), "{guessed}");
    let taken = join_as(&cluster, &cluster.join_token(5), "guest").await.unwrap_err();
    assert!(matches!(taken, JoinError::Refused(JoinRefusal::NodeTaken(_))), "{taken}");
    cluster.still_serves().await;
}

// The token's secret must not be sent to an impostor at the master's address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_token_is_not_sent_to_a_master_with_another_ca() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let foreign = ClusterSecret::generate().unwrap().ca_pem("test").unwrap();
    let foreign = rustls_pki_types::pem::PemObject::from_pem_slice(foreign.as_bytes()).unwrap();
    let token = JoinToken { authority: Fingerprint::from_certificate(&foreign), ..cluster.join_token(1) };
    let address = [cluster.address().to_string()];
    let wanted = node("guest");
    tokio::select! {
        joined = join(&address, &token, &wanted) => panic!("{joined:?}"),
        () = async { super::support::until("two tries", || cluster.master.stats().handshakes_failed >= 2).await } => {}
    }
    assert!(cluster.members.all().is_empty());
    assert!(join_as(&cluster, &cluster.join_token(1), "guest").await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joined_worker_cannot_impersonate_others() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let guest = join_as(&cluster, &cluster.join_token(1), "guest").await.unwrap();
    join_as(&cluster, &cluster.join_token(1), "victim").await.unwrap();
    let trust = trust_of(&guest);
    let boot_id = Uuid::new_v4();
    let others = [
        node_name(Role::Worker, &node("victim"), boot_id),
        node_name(Role::Master, &node("guest"), boot_id),
        cluster.name.clone(),
        cluster.worker_trust().name().clone(),
    ];
    for (refused, other) in others.into_iter().enumerate() {
        let mut stream = link_tls(&cluster, &trust).await.unwrap();
        let channel = Channel::from_client(stream.get_ref().1).unwrap();
        within("the preface", read_preface(&mut stream, Side::Server, &channel, &trust)).await.unwrap();
        // The worker presents its own certificate, but its preface names another node.
        let posing = trust.posing_as(other);
        write_preface(&mut stream, Side::Client, &channel, &posing).await.unwrap();
        closed(&mut stream).await;
        super::support::until("the count", || cluster.master.stats().handshakes_failed == refused as u64 + 1).await;
    }
    assert_eq!(cluster.master.stats().peers, 0);
    cluster.still_serves().await;
}

// No worker, with or without the secret, accepts a joined worker as its master.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joined_worker_cannot_pose_as_master() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let guest = join_as(&cluster, &cluster.join_token(1), "guest").await.unwrap();
    let other = join_as(&cluster, &cluster.join_token(1), "other").await.unwrap();
    let rogue = trust_of(&guest);
    for victim in [cluster.worker_trust(), trust_of(&other)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let acceptor = TlsAcceptor::from(rogue.link_server_config().unwrap());
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            acceptor.accept(stream).await.map(drop)
        });
        let stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let connector = TlsConnector::from(victim.link_client_config().unwrap());
        let name = ServerName::IpAddress(address.ip().into());
        let shaken = within("TLS", connector.connect(name, stream)).await;
        assert!(shaken.is_err(), "a worker accepts another worker as its master");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_worker_stays_disconnected() {
    let cluster = Cluster::start(LinkLimits { preauth_timeout: 10 * DEADLINE, ..LinkLimits::default() }).await;
    let guest = join_as(&cluster, &cluster.join_token(1), "guest").await.unwrap();
    let trust = trust_of(&guest);
    let mut stream = insider(&cluster, &trust).await;
    within("the challenge", challenge(&mut stream, &cluster_name(trust.name()))).await.unwrap();
    cluster.members.revoke(&node("guest"));
    cluster.master.close_joined(&node("guest"));
    closed(&mut stream).await;

    let mut again = insider(&cluster, &trust).await;
    closed(&mut again).await;
    let renewed = renew(cluster.address(), &trust, &node("guest")).await.unwrap_err();
    assert!(matches!(renewed, JoinError::Refused(JoinRefusal::NotMember(_))), "{renewed}");
    // A new worker with the same name gets its own certificate, and the old one stays invalid.
    let heir = join_as(&cluster, &cluster.join_token(1), "guest").await.unwrap();
    let mut again = insider(&cluster, &trust).await;
    closed(&mut again).await;
    let heir = trust_of(&heir);
    let mut stream = insider(&cluster, &heir).await;
    within("the challenge", challenge(&mut stream, &cluster_name(heir.name()))).await.unwrap();
    cluster.still_serves().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_is_renewable_until_expiry() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let guest = join_as(&cluster, &cluster.join_token(1), "guest").await.unwrap();
    let renewed = renew(cluster.address(), &trust_of(&guest), &node("guest")).await.unwrap();
    assert_eq!(renewed.worker(), guest.worker());
    assert_ne!(renewed.to_pem(), guest.to_pem());
    insider(&cluster, &trust_of(&renewed)).await;

    // Signed two days ago, for a day.
    let day = Duration::from_secs(24 * 3600);
    let expired = cluster.members.sign(&cluster, guest.worker(), SystemTime::now() - 2 * day, day);
    let trust = trust_of(&expired);
    assert!(renew(cluster.address(), &trust, &node("guest")).await.is_err());
    let mut stream = link_tls(&cluster, &trust).await.unwrap();
    closed(&mut stream).await;
    assert!(cluster.members.has(guest.worker()), "no worker was revoked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_join_requests_are_dropped() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let tls = crate::trust::tls::join_client_config(cluster.join_token(1).authority).unwrap();
    for (request, refused) in [(&u32::MAX.to_be_bytes()[..], 1), (&[0, 0, 0, 2, 0xff, 0xff], 2), (&[0, 0, 0, 0], 3)] {
        let mut stream = super::attacks::tls(cluster.address(), tls.clone()).await.unwrap();
        stream.write_all(request).await.unwrap();
        stream.flush().await.unwrap();
        closed(&mut stream).await;
        super::support::until("the count", || cluster.master.stats().handshakes_failed == refused).await;
    }
    cluster.still_serves().await;
}

#[test]
fn certificate_identifies_joined_worker() {
    let worker = |id: &str| JoinedWorker { node_id: node(id), number: 7, zone: "a zone".into() };
    let secret = ClusterSecret::generate().unwrap();
    let authority = crate::trust::Authority::derive_all(&secret, "test").unwrap().remove(0);
    let request = crate::trust::CertificateRequest::new().unwrap();
    for id in ["a", "worker-a", &"z".repeat(64)] {
        let signed =
            authority.sign_worker(&request.der, &worker(id), SystemTime::now(), Duration::from_secs(60)).unwrap();
        assert_eq!(JoinedWorker::from_certificate(&signed), Some(worker(id)));
    }
    let own = authority.sign_node("worker-a", SystemTime::now()).unwrap();
    assert_eq!(JoinedWorker::from_certificate(&own.certificate), None);
    assert!(authority.sign_worker(b"no request", &worker("a"), SystemTime::now(), Duration::ZERO).is_err());
}

#[test]
fn join_token_text_round_trips() {
    let foreign = ClusterSecret::generate().unwrap().ca_pem("test").unwrap();
    let authority = rustls_pki_types::pem::PemObject::from_pem_slice(foreign.as_bytes()).unwrap();
    let secret = JoinToken::new_secret().unwrap();
    let token = JoinToken { id: TokenId(7), authority: Fingerprint::from_certificate(&authority), secret };
    let text = token.to_text();
    let read = JoinToken::parse(&format!(" {}\n", *text)).unwrap();
    assert_eq!((read.id, read.authority, &read.secret), (token.id, token.authority, &token.secret));
    assert!(!format!("{token:?}").contains(token.secret.as_str()));
    for bad in ["", "qp_abc", "qpj.7.00.x", &text[..text.len() - 44], &text.replace("qpj.", "qpj.x")] {
        assert!(JoinToken::parse(bad).is_err(), "{bad}");
    }
}
