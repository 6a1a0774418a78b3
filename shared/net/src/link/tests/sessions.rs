use super::support::{
    Cluster, LONG_TIMEOUTS_ID, WorkerProcess, bulk, lease, long_timeouts, ping, ran_as_worker, trust_of, until, within,
};
use crate::link::{LinkConfig, LinkError, LinkEvent, LinkLimits, MasterLink, SendError};
use crate::trust::{ClusterSecret, node_name};
use crate::wire::{WorkerCommand, WorkerEvent};
use nix::sys::signal::Signal;
use quipu_spec::ids::{NodeId, Role};
use ractor::message::SerializedMessage;
use std::time::Duration;
use uuid::Uuid;

// The first line makes this test the main function of worker processes.
#[test]
fn inconsistent_limits_are_refused() {
    if ran_as_worker() {
        return;
    }
    assert!(LinkLimits::default().check().is_ok());
    let bad = [
        LinkLimits { message_bytes_max: 16 << 20, ..LinkLimits::default() },
        LinkLimits { outbound_bytes_max: 1 << 20, ..LinkLimits::default() },
        LinkLimits { handshakes_max: 0, ..LinkLimits::default() },
        LinkLimits { redial_pause_min: Duration::from_secs(60), ..LinkLimits::default() },
    ];
    for limits in bad {
        assert!(matches!(limits.check(), Err(LinkError::Limit { .. })), "{limits:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_arrive_in_order_after_connect() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let boot = Uuid::new_v4();
    let _worker = WorkerProcess::start(&cluster, "worker-a", boot);
    let (peer, name) = cluster.connected().await;
    assert_eq!(name.as_str(), format!("worker-a-{boot}"));
    for attempt in 0..10_000 {
        cluster.master.send(peer, ping(attempt)).unwrap();
    }
    for attempt in 0..10_000 {
        cluster.accepted(peer, attempt).await;
    }
    assert!(within("flush", cluster.master.flush(peer)).await);
    let stats = cluster.master.stats();
    assert_eq!((stats.peers, stats.frames_received, stats.outbound_bytes), (1, 10_000, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_detects_a_killed_worker_at_once() {
    let cluster = Cluster::start(long_timeouts()).await;
    let worker = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (peer, _) = cluster.connected().await;
    cluster.round_trip(peer, 1).await;
    worker.signal(Signal::SIGKILL);
    cluster.disconnected(peer).await;
    assert_eq!(cluster.master.send(peer, ping(2)), Err(SendError::NotConnected(peer)));
    assert!(!within("flush", cluster.master.flush(peer)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_learn_of_leader_change_without_a_timeout() {
    let cluster = Cluster::start(long_timeouts()).await;
    let _worker = WorkerProcess::start(&cluster, LONG_TIMEOUTS_ID, Uuid::new_v4());
    let (mut peer, _) = cluster.connected().await;
    cluster.round_trip(peer, 1).await;
    for (leads, expected) in [(Some(7), 7), (None, 0), (Some(9), 9)] {
        *cluster.leads.lock() = leads;
        cluster.master.close_all();
        cluster.disconnected(peer).await;
        (peer, _) = cluster.connected().await;
        match cluster.event().await {
            LinkEvent::Frame { message: WorkerEvent::ShardProgressed { rows_done, .. }, .. } => {
                assert_eq!(rows_done, expected);
            }
            other => panic!("expected the status that the worker received, got {other:?}"),
        }
    }
}

// The idle timeout closes the link. The worker then redials, and its new port is found.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_worker_reconnects_after_timeout() {
    // Above the longest pause between two pings, which is 5 s.
    let limits = LinkLimits { idle_timeout: Duration::from_millis(5500), ..LinkLimits::default() };
    let cluster = Cluster::start(limits).await;
    let worker = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (old, name) = cluster.connected().await;
    cluster.round_trip(old, 1).await;
    worker.signal(Signal::SIGSTOP);
    cluster.disconnected(old).await;
    worker.signal(Signal::SIGCONT);
    let (new, again) = cluster.connected().await;
    assert!(new > old);
    assert_eq!(again, name);
    cluster.round_trip(new, 2).await;
    assert_eq!(cluster.master.send(old, ping(3)), Err(SendError::NotConnected(old)));
}

// The outbound queue is bounded, and the write stall closes the link.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_queue_for_a_stalled_worker_is_bounded() {
    let limits = LinkLimits {
        write_stall_timeout: Duration::from_millis(500),
        outbound_bytes_max: 20 << 20,
        ..LinkLimits::default()
    };
    let cluster = Cluster::start(limits).await;
    let worker = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (peer, _) = cluster.connected().await;
    worker.signal(Signal::SIGSTOP);
    let mut sent = 0;
    let refused = loop {
        match cluster.master.send(peer, bulk(1 << 20)) {
            Ok(()) => sent += 1,
            Err(error) => break error,
        }
        assert!(sent < 100, "the queue has no bound");
    };
    assert!(matches!(refused, SendError::QueueFull { queued_bytes, .. } if queued_bytes <= 20 << 20), "{refused}");
    cluster.disconnected(peer).await;
    worker.signal(Signal::SIGCONT);
    let (peer, _) = cluster.connected().await;
    cluster.round_trip(peer, 1).await;
}

// An owner that is busy for a long time neither loses its link nor accumulates unbounded messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_stops_reading_while_its_messages_are_not_consumed() {
    let limits = LinkLimits {
        message_bytes_max: 1 << 20,
        inbound_bytes_max: 2 << 20,
        idle_timeout: Duration::from_secs(6),
        ..LinkLimits::default()
    };
    let cluster = Cluster::start(limits).await;
    let _worker = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (peer, _) = cluster.connected().await;
    // Request 60 MiB at once, which is more than the sockets buffer.
    for _ in 0..240 {
        cluster.master.send(peer, WorkerCommand::FetchOutput { lease: lease(0), offset: 256 << 10 }).unwrap();
    }
    until("the budget to be full", || cluster.master.stats().frames_received >= 8).await;
    // Without backpressure, all frames would arrive within this time.
    let flood = until("more than the budget", || cluster.master.stats().frames_received > 40);
    assert!(tokio::time::timeout(Duration::from_secs(2), flood).await.is_err(), "messages accumulate without bound");
    for taken in 0..240_u64 {
        let stats = cluster.master.stats();
        // Allow for the frames within the budget, and those that were read together with the last one.
        assert!(stats.frames_received <= taken + 32, "{} came while {taken} were taken", stats.frames_received);
        match cluster.event().await {
            LinkEvent::Frame { message: WorkerEvent::OutputDelivered { bytes, .. }, .. } => {
                assert_eq!(bytes.len(), 256 << 10);
            }
            other => panic!("{other:?}"),
        }
    }
    cluster.round_trip(peer, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_closed_by_either_end_reconnects() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let _worker = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (first, _) = cluster.connected().await;
    cluster.round_trip(first, 1).await;
    cluster.master.close(first);
    cluster.disconnected(first).await;
    let (second, _) = cluster.connected().await;
    cluster.round_trip(second, 2).await;
    cluster.master.send(second, WorkerCommand::CancelAttempt { lease: lease(0) }).unwrap();
    cluster.disconnected(second).await;
    let (third, _) = cluster.connected().await;
    cluster.round_trip(third, 3).await;
}

// The old process is stopped, so its session is half open. The new process must not wait for its timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_worker_connects_despite_its_half_open_session() {
    let cluster = Cluster::start(long_timeouts()).await;
    let old_process = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (old, old_name) = cluster.connected().await;
    old_process.signal(Signal::SIGSTOP);
    let _new_process = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (new, new_name) = cluster.connected().await;
    assert_eq!(old_name.without_boot(), new_name.without_boot());
    assert_ne!(old_name, new_name);
    cluster.round_trip(new, 1).await;
    drop(old_process);
    cluster.disconnected(old).await;
    cluster.round_trip(new, 2).await;
}

// A worker has one session per master, however many addresses the master has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_with_two_addresses_is_linked_once() {
    let cluster = Cluster::start_at("0.0.0.0:0", LinkLimits::default()).await;
    let port = cluster.address().port();
    let addresses = [([127, 0, 0, 1], port).into(), ([127, 0, 0, 2], port).into()];
    let _worker = WorkerProcess::start_with(&cluster, "worker-a", Uuid::new_v4(), &addresses);
    let (first, name) = cluster.connected().await;
    until("the second dial to be given up", || cluster.master.stats().handshakes_failed == 1).await;
    cluster.round_trip(first, 1).await;
    assert_eq!(cluster.master.stats().peers, 1);
    cluster.master.close(first);
    cluster.disconnected(first).await;
    let (second, again) = cluster.connected().await;
    assert_eq!(again, name);
    cluster.round_trip(second, 2).await;
}

// An oversized message is the sender's error, and does not affect the link.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_message_is_refused_by_send() {
    let limits = LinkLimits { message_bytes_max: 1 << 20, ..LinkLimits::default() };
    let cluster = Cluster::start(limits).await;
    let _worker = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (peer, _) = cluster.connected().await;
    let refused = cluster.master.send(peer, bulk(1 << 20)).unwrap_err();
    assert!(matches!(refused, SendError::TooLarge { bytes, max } if bytes > max && max == 1 << 20), "{refused}");
    cluster.master.send(peer, bulk((1 << 20) - 100)).unwrap();
    cluster.round_trip(peer, 1).await;
}

// Every peer can call any remotable actor, so the port must be the only one, and must tolerate garbage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_remotable_actor_survives_malformed_messages() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let _worker = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (peer, _) = cluster.connected().await;
    let remotable: Vec<_> = ractor::registry::pid_registry::get_all_pids()
        .into_iter()
        .filter(|cell| cell.get_id().is_local() && cell.supports_remoting())
        .collect();
    assert_eq!(remotable.len(), 1, "{remotable:?}");
    let cast = |variant: &str, metadata: Option<Vec<u8>>| SerializedMessage::Cast {
        variant: variant.to_owned(),
        args: vec![0xff; 100],
        metadata,
    };
    let (reply, _) = ractor::concurrency::oneshot();
    let garbage = [
        cast("frame", None),
        cast("frame", Some(vec![1, 2, 3])),
        cast("other", Some(vec![0; 16])),
        SerializedMessage::Call { variant: "frame".to_owned(), args: vec![], reply: reply.into(), metadata: None },
        SerializedMessage::CallReply(7, vec![]),
        // A well-formed frame that belongs to no session.
        cast("frame", Some(vec![0; 16])),
    ];
    for message in garbage {
        remotable[0].send_serialized(message).unwrap();
    }
    until("the count", || cluster.master.stats().frames_stale == 1).await;
    assert_eq!(cluster.master.stats().frames_undecodable, 5);
    cluster.round_trip(peer, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_link_in_the_same_process_is_refused() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let _worker = WorkerProcess::start(&cluster, "worker-a", Uuid::new_v4());
    let (peer, _) = cluster.connected().await;
    let config = LinkConfig::new(trust_of(&cluster.secret, cluster.name.clone()));
    let second = MasterLink::start("127.0.0.1:0".parse().unwrap(), config.clone()).await;
    assert!(matches!(second, Err(LinkError::AlreadyRunning)));
    cluster.round_trip(peer, 1).await;

    within("the stop", cluster.master.stop()).await;
    assert!(matches!(cluster.master.recv().await, Some(LinkEvent::Disconnected { peer: last, .. }) if last == peer));
    assert!(cluster.master.recv().await.is_none());
    // Restart at the same address, where the worker finds the master again.
    let (second, _) = MasterLink::start(cluster.address(), config).await.unwrap();
    let event = within("the worker", second.recv()).await;
    assert!(matches!(event, Some(LinkEvent::Connected { .. })), "{event:?}");
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bind_error_names_the_address_that_is_in_use() {
    let cluster = Cluster::start(LinkLimits::default()).await;
    let name = node_name(Role::Master, &NodeId::random(Role::Master), Uuid::new_v4());
    let config = LinkConfig::new(trust_of(&ClusterSecret::generate().unwrap(), name));
    let taken = MasterLink::start(cluster.address(), config).await.err().unwrap();
    assert!(taken.to_string().contains(&cluster.address().to_string()), "{taken}");
}
