//! Webhooks: calls a URL chosen by the submitter when a job ends.
//!
//! The store keeps a row for each such job from submission until the call succeeds or is abandoned, so delivery
//! continues after a restart. One task ([`Notifier::run`]) finds ended jobs and makes the calls, and [`Notices`]
//! decides when. An operator must allow the hosts ([`WebhookHosts`]).

mod notices;
#[cfg(test)]
mod tests;

use notices::Notices;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use quipu_api::service::{ErrorKind, JobView, StatusService};
use quipu_master_access::webhook_hosts::WebhookHosts;
use quipu_master_cluster::leadership::{Lead, Leadership};
use quipu_master_store::Store;
use quipu_master_store::collect::{counters, gauge};
use quipu_master_store::command::Command;
use quipu_master_store::reads::Reads;
use quipu_master_store::sequencer::unix_ms;
use quipu_net::trust::WebhookKey;
use quipu_node::config::LimitsConfig;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use serde::Serialize;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

/// The polling interval for ended jobs.
const PERIOD: Duration = Duration::from_secs(1);

/// A function that returns the key that signs a namespace's webhook calls.
pub type KeyOf = Arc<dyn Fn(&Namespace) -> WebhookKey + Send + Sync>;
/// Returns whether a job has ended, or `None` if it was forgotten.
pub type HasEnded = Box<dyn Fn(JobId) -> Option<bool> + Send + Sync>;

pub struct Notifier {
    pub store: Arc<Store>,
    pub service: Arc<dyn StatusService>,
    /// The current leadership. Only the leader makes calls.
    pub leadership: Leadership,
    pub has_ended: HasEnded,
    pub hosts: Arc<WebhookHosts>,
    pub key_of: KeyOf,
    pub limits: LimitsConfig,
    pub counts: Arc<NoticeCounts>,
}

#[derive(Debug, Default)]
pub struct NoticeCounts {
    waiting: AtomicU64,
    delivered: AtomicU64,
    failed: AtomicU64,
    given_up: AtomicU64,
}

/// The JSON body of a webhook call.
#[derive(Serialize)]
struct JobEnded<'a> {
    event: &'static str,
    job: &'a JobView,
    /// The leader's term, if the job log is replicated. A webhook call with a lower term than an earlier call comes
    /// from a deposed leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
}

/// The outcome of a webhook call.
#[derive(Debug)]
enum Called {
    Delivered,
    /// The job was forgotten, so there is nothing to report.
    Gone,
    /// The URL is not allowed, so a retry would fail too.
    Refused(String),
    Failed {
        problem: String,
        ended_at_ms: u64,
    },
}

struct Call {
    job: JobId,
    tries: u32,
    called: Called,
}

impl Notifier {
    /// Delivers webhooks until the task is aborted.
    pub async fn run(self) {
        let http = match self.client() {
            Ok(http) => http,
            Err(error) => return tracing::error!(%error, "webhooks can't be called"),
        };
        let me = Arc::new(self);
        loop {
            let term = me.leadership.won().await;
            let lead = Lead::Here { term };
            tokio::select! {
                () = me.call_all(&http, term) => {}
                // Abort the webhook calls in progress. The next leader finds them still pending in the store.
                () = me.leadership.over(&lead) => {}
            }
        }
    }

    /// Delivers webhooks for as long as the future is polled.
    async fn call_all(self: &Arc<Self>, http: &reqwest::Client, term: u64) {
        let term = self.leadership.is_shared().then_some(term);
        let mut notices = Notices::new();
        let mut calls = JoinSet::new();
        let mut tick = interval(PERIOD);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = tick.tick() => self.poll(&mut notices),
                Some(call) = calls.join_next() => match call {
                    Ok(call) => self.settle(&mut notices, call),
                    // The webhook stays pending in the store, so the call is repeated after the next start.
                    Err(error) => tracing::error!(%error, "webhook call interrupted"),
                },
            }
            while calls.len() < self.limits.webhooks_in_flight_max
                && let Some((job, tries)) = notices.next(unix_ms())
            {
                let (me, http) = (Arc::clone(self), http.clone());
                calls.spawn(async move { Call { job, tries, called: me.call(&http, job, term).await } });
            }
        }
    }

    fn client(&self) -> reqwest::Result<reqwest::Client> {
        let time_limit = Duration::from_millis(self.limits.webhook_ms);
        reqwest::Client::builder()
            .user_agent(concat!("quipu/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .no_proxy()
            .timeout(time_limit)
            .dns_resolver(Arc::clone(&self.hosts))
            .build()
    }

    /// Loads the webhooks of the jobs submitted since the last poll, and finds the jobs that have ended.
    fn poll(&self, notices: &mut Notices) {
        if let Err(error) = self.store.notices(notices.newest(), &mut |job| notices.add(job)) {
            tracing::error!(%error, "notifications can't be read");
        }
        for job in notices.find_ended(&self.has_ended, unix_ms()) {
            self.drop_row(job);
        }
        self.counts.waiting.store(notices.count() as u64, Ordering::Relaxed);
    }

    async fn call(&self, http: &reqwest::Client, job: JobId, term: Option<u64>) -> Called {
        let failed = |problem: String| Called::Failed { problem, ended_at_ms: unix_ms() };
        let view = match self.service.job(job).await {
            Ok(view) => view,
            Err(error) if error.kind == ErrorKind::NotFound => return Called::Gone,
            Err(error) => return failed(error.message),
        };
        let url = match self.store.notice(job) {
            Ok(Some(url)) => url,
            Ok(None) => return Called::Gone,
            Err(error) => return failed(error.to_string()),
        };
        // Check the URL against the allowed hosts again, because they may have changed since the job was submitted.
        let url = match self.hosts.check(&url) {
            Ok(url) => url,
            Err(error) => return Called::Refused(error.message),
        };
        let ended_at_ms = view.ended_at_ms.unwrap_or(view.submitted_at_ms);
        let body = match serde_json::to_vec(&JobEnded { event: "job_ended", job: &view, term }) {
            Ok(body) => body,
            Err(error) => return failed(error.to_string()),
        };
        // Confirm the leadership first. A leader that was suspended may not know yet that it was deposed, and that the
        // new leader also calls this webhook.
        if let Err(error) = self.store.confirm_lead().await {
            return failed(error.to_string());
        }
        let at_s = unix_ms() / 1_000;
        let signature = (self.key_of)(&view.namespace).sign(at_s, &body);
        let request = http
            .post(url)
            .header("content-type", "application/json")
            .header("quipu-signature", format!("t={at_s},v1={signature}"))
            .header("quipu-delivery", format!("{}-{job}", self.store.id()))
            .body(body);
        let problem = match request.send().await {
            Ok(answer) if answer.status().is_success() => return Called::Delivered,
            Ok(answer) => format!("it answered {}", answer.status()),
            Err(error) => root_cause(&error.without_url()),
        };
        Called::Failed { problem, ended_at_ms }
    }

    fn settle(&self, notices: &mut Notices, Call { job, tries, called }: Call) {
        let count = |count: &AtomicU64| count.fetch_add(1, Ordering::Relaxed);
        match called {
            Called::Delivered => {
                count(&self.counts.delivered);
                tracing::debug!(job_id = %job, tries, "webhook called");
            }
            Called::Gone => {}
            Called::Refused(error) => {
                count(&self.counts.given_up);
                tracing::warn!(job_id = %job, error, "webhook not called");
            }
            Called::Failed { problem, ended_at_ms } => {
                let now_ms = unix_ms();
                count(&self.counts.failed);
                if now_ms.saturating_sub(ended_at_ms) < self.limits.webhook_retry_ms {
                    tracing::debug!(job_id = %job, tries, error = problem, "webhook failed, retrying");
                    return notices.again(job, tries, now_ms, rand::random());
                }
                count(&self.counts.given_up);
                tracing::warn!(job_id = %job, tries, error = problem, "webhook abandoned");
            }
        }
        self.drop_row(job);
    }

    fn drop_row(&self, job: JobId) {
        self.store.propose(vec![Command::DropNotice { job }], Box::new(|_| {}));
    }
}

fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

#[derive(Debug)]
pub struct NoticeCollector(pub Arc<NoticeCounts>);

impl Collector for NoticeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let NoticeCounts { waiting, delivered, failed, given_up } = &*self.0;
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        gauge(
            &mut encoder,
            "quipu_webhooks_waiting",
            "Jobs with a pending webhook notification",
            load(waiting) as i64,
        )?;
        let calls = [("delivered", delivered), ("failed", failed), ("given_up", given_up)];
        let calls = calls.map(|(outcome, count)| ([("outcome", outcome)], load(count)));
        counters(&mut encoder, "quipu_webhook_calls", "Webhook calls, by outcome", calls)
    }
}
