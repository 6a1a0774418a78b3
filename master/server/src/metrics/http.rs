//! Metrics of the HTTP API: requests by route, method and status, their latency, and open connections and streams.

use crate::web::limiter::{StreamKind, StreamLimiter};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::EncodeLabel;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::LabelSetEncoder;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quipu_api::api::EVAL_PATH;
use quipu_master_store::collect::gauge;
use quipu_master_store::histogram::{AtomicHistogram, Buckets};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The route label of requests that no route matches.
pub(crate) const UNMATCHED_ROUTE: &str = "unmatched";

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct RouteLabels {
    route: Arc<str>,
    method: &'static str,
}

impl EncodeLabelSet for RouteLabels {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        ("route", &*self.route).encode(encoder.encode_label())?;
        ("method", self.method).encode(encoder.encode_label())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct RequestLabels {
    route: RouteLabels,
    status: u16,
}

impl EncodeLabelSet for RequestLabels {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        self.route.encode(encoder)?;
        ("status", u32::from(self.status)).encode(encoder.encode_label())
    }
}

type Latencies = Family<RouteLabels, AtomicHistogram, fn() -> AtomicHistogram>;

/// The server's metrics; clones share their counters. Label values are bounded: routes are the router's patterns, and
/// methods and statuses come from fixed sets.
#[derive(Clone, Debug)]
pub struct HttpMetrics {
    requests: Family<RequestLabels, Counter>,
    latency: Latencies,
    /// The cached series for successful evaluations. Looking them up would take almost as long as an evaluation.
    evaluations: OnceLock<(AtomicHistogram, Counter)>,
    in_flight: Gauge,
    connections: Gauge,
    event_streams: Gauge,
    result_streams: Gauge,
}

impl Default for HttpMetrics {
    fn default() -> Self {
        Self {
            requests: Family::default(),
            latency: Family::new_with_constructor(|| AtomicHistogram::new(Buckets::LATENCY)),
            evaluations: OnceLock::new(),
            in_flight: Gauge::default(),
            connections: Gauge::default(),
            event_streams: Gauge::default(),
            result_streams: Gauge::default(),
        }
    }
}

/// A guard that increments a gauge, and decrements it when dropped.
#[derive(Debug)]
pub struct Open(Gauge);

impl Open {
    fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl HttpMetrics {
    /// Records a request whose response head is ready.
    pub fn answered(&self, route: &str, method: &'static str, status: u16, time: Duration) {
        let find = || {
            let route = RouteLabels { route: route.into(), method };
            let latency = self.latency.get_or_create(&route).clone();
            (latency, self.requests.get_or_create(&RequestLabels { route, status }).clone())
        };
        let is_evaluation = (route, method, status) == (EVAL_PATH, "POST", 200);
        let (latency, requests) = if is_evaluation { self.evaluations.get_or_init(find) } else { &find() };
        latency.observe_time(time);
        requests.inc();
    }

    pub fn request(&self) -> Open {
        Open::new(&self.in_flight)
    }

    pub fn connection(&self) -> Open {
        Open::new(&self.connections)
    }

    pub(crate) fn event_stream(&self) -> Open {
        Open::new(&self.event_streams)
    }

    pub(crate) fn result_stream(&self) -> Open {
        Open::new(&self.result_streams)
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("quipu_http_requests", "HTTP requests by route, method and status", self.requests.clone());
        registry.register(
            "quipu_http_request_duration_seconds",
            "Time from the request headers to the response headers",
            self.latency.clone(),
        );
        registry.register(
            "quipu_http_requests_in_flight",
            "HTTP requests whose response has not started",
            self.in_flight.clone(),
        );
        registry.register("quipu_http_connections", "Client connections", self.connections.clone());
        registry.register("quipu_http_event_streams", "Open streams of server-sent events", self.event_streams.clone());
        registry.register("quipu_http_result_streams", "Open streams of results", self.result_streams.clone());
    }
}

/// Reports how many stream permits are in use.
#[derive(Debug)]
pub(crate) struct StreamsCollector(pub(crate) Arc<StreamLimiter>);

impl Collector for StreamsCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let [events, results, watchers] =
            [StreamKind::Events, StreamKind::Results, StreamKind::Watch].map(|kind| self.0.count(kind) as i64);
        let streams = events + results;
        gauge(encoder, "quipu_http_streams", "Open streams of a job or of gRPC", streams)?;
        gauge(encoder, "quipu_http_watchers", "Open streams that watch the cluster", watchers)
    }
}
