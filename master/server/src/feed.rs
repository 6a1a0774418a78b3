//! Broadcasts snapshots of the cluster state to watchers.
//!
//! While there are watchers, one task takes at most two snapshots a second, and all watchers get the same bytes, so a
//! watcher costs one write per change. The rate drops as watchers are added, which bounds the writes. The task has no
//! supervisor: if it ends early, the next watcher restarts it.

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_api::detail::{ClusterView, JobTally, RUNNING_REPORTED_MAX, RunningJob, StorageView};
use quipu_api::service::{JobService, ServiceError};
use quipu_net::tasks;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Minimum interval between two snapshots.
const PERIOD: Duration = Duration::from_millis(500);
/// With many watchers, the interval between snapshots is this duration times the number of watchers. That caps the
/// writes to all watchers at a thousand a second.
const PERIOD_PER_WATCHER: Duration = Duration::from_millis(1);
/// Memory and disk sizes in a snapshot are rounded down to a multiple of this many bytes.
const MEMORY_STEP_BYTES: u64 = 512 << 20;
/// The row rate of a job is averaged over about this many seconds.
const RATE_SECONDS: f64 = 3.0;

/// One snapshot of the cluster, filtered for one namespace.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) view: ClusterView,
    number: u64,
    json: OnceLock<Bytes>,
    page: OnceLock<Bytes>,
}

impl Snapshot {
    /// Returns the snapshot as an event of `GET /v1/events`; serialised once for all watchers.
    pub(crate) fn json(&self) -> Bytes {
        self.json
            .get_or_init(|| match serde_json::to_string(&self.view) {
                Ok(json) => event(self.number, &json),
                Err(error) => {
                    tracing::error!(error = %error, "write the cluster's state");
                    Bytes::new()
                }
            })
            .clone()
    }

    /// Returns the snapshot as an event of the dashboard; rendered once for all watchers.
    pub(crate) fn page(&self, write: impl FnOnce(&ClusterView) -> String) -> Bytes {
        self.page.get_or_init(|| event(self.number, &write(&self.view))).clone()
    }
}

/// Formats a server-sent event. `data` must have no line breaks, as compact JSON has none.
pub(crate) fn event(id: impl fmt::Display, data: &str) -> Bytes {
    Bytes::from(format!("id: {id}\ndata: {data}\n\n"))
}

/// The namespace that a watcher may see; `None` means everything.
type Scope = Option<Namespace>;
type SnapshotSender = watch::Sender<Option<Arc<Snapshot>>>;

/// Takes snapshots of the cluster for all watchers.
pub(crate) struct ClusterFeed {
    service: Arc<dyn JobService>,
    stop: CancellationToken,
    watched: Mutex<Watched>,
}

#[derive(Default)]
struct Watched {
    scopes: BTreeMap<Scope, SnapshotSender>,
    /// Whether the snapshot task is running.
    is_running: bool,
}

impl ClusterFeed {
    pub(crate) fn new(service: Arc<dyn JobService>, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self { service, stop, watched: Mutex::default() })
    }

    /// Subscribes to snapshots of the cluster, now and at each change, filtered for `scope`.
    pub(crate) fn watch(self: &Arc<Self>, scope: Scope) -> watch::Receiver<Option<Arc<Snapshot>>> {
        let mut watched = self.watched.lock();
        let snapshots = watched.scopes.entry(scope).or_insert_with(|| watch::channel(None).0);
        let mut receiver = snapshots.subscribe();
        // Send the current snapshot to a new watcher at once.
        receiver.mark_changed();
        if !std::mem::replace(&mut watched.is_running, true) {
            tasks::spawn(Arc::clone(self).run());
        }
        receiver
    }

    fn watchers(&self) -> (Vec<Scope>, usize) {
        let mut watched = self.watched.lock();
        watched.scopes.retain(|_, snapshots| snapshots.receiver_count() > 0);
        let count = watched.scopes.values().map(watch::Sender::receiver_count).sum();
        if count == 0 {
            watched.is_running = false;
        }
        (watched.scopes.keys().cloned().collect(), count)
    }

    async fn run(self: Arc<Self>) {
        let (mut number, mut rates) = (0, Rates::default());
        let mut task = FeedTask { feed: &self, has_ended: false };
        loop {
            let (scopes, count) = self.watchers();
            if count == 0 {
                task.has_ended = true;
                return;
            }
            match self.service.cluster().await {
                Ok(mut view) => {
                    rates.fill(&mut view, Instant::now());
                    coarsen(&mut view);
                    for scope in &scopes {
                        number += 1;
                        match seen(&*self.service, &view, scope).await {
                            Ok(view) => self.publish(scope, number, view),
                            Err(error) => tracing::debug!(error = %error, "count the jobs of a namespace"),
                        }
                    }
                }
                Err(error) => tracing::debug!(error = %error, "take a snapshot of the cluster"),
            }
            let pause = PERIOD.max(PERIOD_PER_WATCHER.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX)));
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.stop.cancelled() => return,
            }
        }
    }

    /// Sends a snapshot to the watchers of a scope, if it differs from the last one.
    fn publish(&self, scope: &Scope, number: u64, view: ClusterView) {
        let watched = self.watched.lock();
        let Some(snapshots) = watched.scopes.get(scope) else { return };
        snapshots.send_if_modified(|last| {
            let news = last.as_ref().is_none_or(|last| last.view != view);
            if news {
                *last = Some(Arc::new(Snapshot { view, number, json: OnceLock::new(), page: OnceLock::new() }));
            }
            news
        });
    }
}

/// A guard that detects a panic of the snapshot task, so that the next watcher restarts it.
struct FeedTask<'a> {
    feed: &'a ClusterFeed,
    /// Whether the snapshot task ended normally, in which case a new snapshot task may already be running.
    has_ended: bool,
}

impl Drop for FeedTask<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.feed.watched.lock().is_running = false;
        }
    }
}

/// Returns the part of the cluster that a scope may see: all nodes, and the jobs of its namespace.
pub(crate) async fn seen(
    service: &dyn JobService,
    view: &ClusterView,
    scope: &Scope,
) -> Result<ClusterView, ServiceError> {
    let is_seen = |job: &&RunningJob| scope.as_ref().is_none_or(|namespace| job.view.namespace == *namespace);
    let jobs: Vec<RunningJob> = view.jobs.iter().filter(is_seen).take(RUNNING_REPORTED_MAX).cloned().collect();
    let Some(namespace) = scope else { return Ok(ClusterView { jobs, ..view.clone() }) };
    // Count only this namespace's jobs, so that the totals reveal nothing about other namespaces.
    let JobTally { total, paused, .. } = service.count_jobs(Some(namespace)).await?;
    let (jobs_running, jobs_pending) = (total.running, total.pending());
    // Omit the storage figures and faults, which would reveal the paths that other namespaces use.
    let (storage, storage_faults) = (StorageView::default(), Vec::new());
    Ok(ClusterView { jobs_running, jobs_pending, jobs, paused, storage, storage_faults, ..view.clone() })
}

/// Rounds memory and disk figures, which change constantly, so that an idle cluster sends no events.
fn coarsen(view: &mut ClusterView) {
    for node in &mut view.nodes {
        node.memory_available_bytes = node.memory_available_bytes.map(|bytes| bytes - bytes % MEMORY_STEP_BYTES);
    }
    let storage = &mut view.storage;
    storage.disk_free_bytes = storage.disk_free_bytes.map(|bytes| bytes - bytes % MEMORY_STEP_BYTES);
    storage.result_bytes -= storage.result_bytes % MEMORY_STEP_BYTES;
}

/// The row rates of jobs, measured between snapshots of the cluster.
#[derive(Default)]
struct Rates(BTreeMap<JobId, JobRate>);

/// The rate of a job at its last measurement.
pub(crate) struct JobRate {
    pub(crate) at: Instant,
    pub(crate) rows: u64,
    pub(crate) rows_per_s: f64,
}

impl Rates {
    /// Replaces each job's average rate since acceptance with its recent rate, once it has two measurements.
    fn fill(&mut self, view: &mut ClusterView, now: Instant) {
        let mut next = BTreeMap::new();
        for job in &mut view.jobs {
            let rows = job.view.rows_done;
            let rows_per_s = match self.0.remove(&job.view.id) {
                Some(before) => before.next(rows, now),
                None => job.rows_per_s,
            };
            job.rows_per_s = rows_per_s;
            next.insert(job.view.id, JobRate { at: now, rows, rows_per_s });
        }
        self.0 = next;
    }
}

impl JobRate {
    /// Returns the moving average of the rate after a new measurement. The measurement's weight depends on the elapsed
    /// time relative to [`RATE_SECONDS`].
    pub(crate) fn next(&self, rows: u64, now: Instant) -> f64 {
        let seconds = now.duration_since(self.at).as_secs_f64();
        let weight = 1.0 - (-seconds / RATE_SECONDS).exp();
        let measured = rows.saturating_sub(self.rows) as f64 / seconds.max(1e-3);
        self.rows_per_s + weight * (measured - self.rows_per_s)
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterFeed, JobRate};
    use quipu_test_master::TestMaster;
    use std::sync::Arc;
    use std::time::{Duration, Instant};
    use tokio_util::sync::CancellationToken;

    #[tokio::test(start_paused = true)]
    async fn snapshot_task_stops_when_it_has_no_watchers() {
        let master = TestMaster::start().await;
        let polls = || master.spy.calls().cluster_reads;
        let feed = ClusterFeed::new(master.spy.clone(), CancellationToken::new());
        let second = Duration::from_secs(1);
        let watchers = (feed.watch(None), feed.watch(None));
        while polls() < 2 {
            tokio::time::advance(second).await;
        }
        drop(watchers);
        // The task holds the feed for as long as it runs.
        while Arc::strong_count(&feed) > 1 {
            tokio::time::advance(second).await;
        }
        let before = polls();
        let _again = feed.watch(None);
        while polls() == before {
            tokio::time::advance(second).await;
        }
    }

    #[test]
    fn smoothed_row_rate_converges_to_the_measured_rate() {
        let begun = Instant::now();
        let mut rate = JobRate { at: begun, rows: 0, rows_per_s: 0.0 };
        for poll in 1..=40 {
            let (at, rows) = (begun + Duration::from_millis(500 * poll), 1_000 * poll);
            rate = JobRate { at, rows, rows_per_s: rate.next(rows, at) };
        }
        assert!((rate.rows_per_s - 2_000.0).abs() < 20.0, "{}", rate.rows_per_s);
        let still = rate.next(rate.rows, rate.at + Duration::from_secs(60));
        assert!(still < 1.0, "{still}");
    }
}
