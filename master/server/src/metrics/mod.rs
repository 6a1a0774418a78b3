//! The metrics of a master for Prometheus.
//!
//! Frequent events are counted where they happen, with atomics: [`DispatchMetrics`], [`StoreMetrics`], [`HttpMetrics`].
//! State that is tracked anyway is read by a collector at each scrape: jobs, nodes, links, gossip, the process. A
//! component with its own metrics adds a collector with [`Metrics::add`].
//!
//! The number of values of every label is bounded: by the code, or by a constant beside the label. docs/MONITORING.md
//! lists all metrics, and a test compares the two.

mod http;
mod process;

pub use http::{HttpMetrics, Open};
pub(crate) use http::{StreamsCollector, UNMATCHED_ROUTE};

use parking_lot::RwLock;
use process::ProcessCollector;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use quipu_master_core::metrics::DispatchMetrics;
use quipu_master_store::metrics::StoreMetrics;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exposition {
    OpenMetrics,
    /// The Prometheus text format 0.0.4.
    Prometheus,
}

impl Exposition {
    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => prometheus_text::CONTENT_TYPE,
        }
    }
}

#[derive(Debug)]
pub struct Metrics {
    pub dispatch: DispatchMetrics,
    pub store: StoreMetrics,
    pub http: HttpMetrics,
    registry: RwLock<Registry>,
}

impl Default for Metrics {
    fn default() -> Self {
        let (dispatch, store, http) = Default::default();
        let metrics = Self { dispatch, store, http, registry: RwLock::default() };
        {
            let mut registry = metrics.registry.write();
            let build = [
                ("version", env!("CARGO_PKG_VERSION").to_owned()),
                ("protocol", quipu_net::PROTOCOL_VERSION.to_string()),
                ("numerics", quipu_calc::NUMERICS_VERSION.to_string()),
            ];
            registry.register("quipu_build", "Build information of this master", Info::new(build.to_vec()));
            metrics.dispatch.register(&mut registry);
            metrics.store.register(&mut registry);
            metrics.http.register(&mut registry);
            registry.register_collector(Box::new(ProcessCollector));
        }
        metrics
    }
}

impl Metrics {
    /// Adds a collector that runs at each scrape. It must not block for long, and must not scrape.
    pub fn add(&self, collector: impl Collector) {
        self.registry.write().register_collector(Box::new(collector));
    }

    /// Encodes all metrics as text. Returns `None` if a collector failed.
    pub(crate) fn encode(&self, exposition: Exposition) -> Option<String> {
        let registry = self.registry.read();
        let mut out = String::new();
        let written = match exposition {
            Exposition::OpenMetrics => text::encode(&mut out, &registry),
            Exposition::Prometheus => prometheus_text::encode(&mut out, &registry),
        };
        written.is_ok().then_some(out)
    }
}
