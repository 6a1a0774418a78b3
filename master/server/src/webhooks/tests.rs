//! Tests of webhook delivery to a real listener, from an in-memory master.

use super::*;
use quipu_api::service::{JobState, QueueService, SubmitRequest};
use quipu_master_core::local::{LocalMaster, LocalMasterArgs};
use quipu_master_jobs::admission::Admission;
use quipu_node::files::SharedDirs;
use quipu_spec::job::{JobKind, JobSpec};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(20);

/// Answers one call with this status line, and returns the request's text.
async fn answer(listener: &TcpListener, status: &str) -> String {
    let (mut socket, _) = timeout(DEADLINE, listener.accept()).await.expect("a call comes").unwrap();
    let (mut text, mut whole) = (Vec::new(), None);
    while whole.is_none_or(|whole| text.len() < whole) {
        assert_ne!(socket.read_buf(&mut text).await.unwrap(), 0, "it is complete");
        let received = String::from_utf8_lossy(&text);
        whole = received.split_once("\r\n\r\n").map(|(head, _)| {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
            head.len() + 4 + length.parse::<usize>().unwrap()
        });
    }
    let answer =
        format!("HTTP/1.1 {status}\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    socket.write_all(answer.as_bytes()).await.unwrap();
    String::from_utf8(text).unwrap()
}

#[tokio::test]
async fn webhook_is_retried_until_delivered() {
    quipu_net::trust::install_crypto_provider();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hosts = Arc::new(WebhookHosts::new(&["127.0.0.1".into()]));
    let mut admission = Admission::new(&LimitsConfig::default(), &Default::default(), SharedDirs::Any);
    admission.webhooks = Arc::clone(&hosts);
    let (_master, service) = LocalMaster::start(LocalMasterArgs::in_memory(admission)).await.unwrap();
    for notify in [Some(format!("http://{}/hook", listener.local_addr().unwrap())), None] {
        // A job without rows succeeds without a worker.
        let mut spec = JobSpec::new(JobKind::Eval { formulas: Vec::new() });
        spec.queue.notify = notify;
        service.submit(SubmitRequest { spec, traceparent: None, idempotency_key: None, token: None }).await.unwrap();
    }
    let store = Arc::clone(&service.opener.store);
    let jobs = Arc::clone(&service.jobs);
    let key = |_: &Namespace| quipu_net::trust::ClusterSecret::from_bytes([7; 32]).webhook_key("test", "default");
    let (lead, leads) = tokio::sync::watch::channel(Lead::Unknown);
    let notifier = Notifier {
        store: Arc::clone(&store),
        service: Arc::new(service),
        leadership: Leadership::following(leads),
        has_ended: Box::new(move |job| jobs.index(|index| index.state(job)).map(JobState::is_final)),
        hosts,
        key_of: Arc::new(key),
        limits: LimitsConfig::default(),
        counts: Arc::default(),
    };
    let counts = Arc::clone(&notifier.counts);
    let running = tokio::spawn(notifier.run());
    assert!(timeout(2 * PERIOD, listener.accept()).await.is_err(), "a follower calls no webhook");
    lead.send_replace(Lead::Here { term: 7 });
    // A redirect is not followed, and a failure is tried again.
    answer(&listener, "307 Temporary Redirect").await;
    let call = answer(&listener, "204 No Content").await;
    assert!(call.starts_with("POST /hook HTTP/1.1"), "{call}");
    let (head, body) = call.split_once("\r\n\r\n").unwrap();
    let payload: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(
        (&payload["event"], &payload["job"]["id"], &payload["job"]["state"], &payload["term"]),
        (&"job_ended".into(), &1.into(), &"succeeded".into(), &7.into())
    );
    let signature = head.lines().find_map(|line| line.strip_prefix("quipu-signature: t=")).unwrap();
    let (at_s, signature) = signature.split_once(",v1=").unwrap();
    assert_eq!(signature, key(&Namespace::default()).sign(at_s.parse().unwrap(), body.as_bytes()));
    let dropped = async {
        while store.notice(JobId(1)).unwrap().is_some() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, dropped).await.expect("the notice is dropped");
    assert_eq!((counts.failed.load(Ordering::Relaxed), counts.delivered.load(Ordering::Relaxed)), (1, 1));
    running.abort();
}
