//! Sends spans to a collector over OTLP (gRPC); off unless an endpoint is set.
//!
//! The SDK's batch processor exports on its own thread, from a bounded queue: ending a span never waits, and spans that
//! do not fit the queue are dropped. A collector that is dead, slow or silent holds up only that thread. The process
//! that begins a trace decides whether it is sampled; all other processes follow that decision.

use super::TelemetryError;
use crate::config::TelemetryConfig;
use opentelemetry::trace::TracerProvider;
use opentelemetry::{Key, KeyValue};
use opentelemetry_otlp::{RetryPolicy, SpanExporter, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanLimits,
};
use quipu_spec::ids::NodeId;
use std::num::NonZeroU32;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Default timeout for exporting a batch. After it, the batch's spans are lost.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long spans are collected into one batch.
const EXPORT_PERIOD: Duration = Duration::from_secs(1);
/// Maximum number of spans per request.
const BATCH_SPANS_MAX: usize = 512;
/// How long an exiting process waits for its last spans to be sent.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of attributes, and of events, per span. Quipu's spans have about a dozen.
const PER_SPAN_MAX: u32 = 32;

/// The file with this machine's name.
const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";

static EXPORT: OnceLock<(SdkTracerProvider, SdkTracer)> = OnceLock::new();

/// The kind of process, which determines the service name of its spans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// A command, with its embedded cluster if it has one.
    Client,
    Master,
    Worker,
}

impl Service {
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "quipu-client",
            Self::Master => "quipu-master",
            Self::Worker => "quipu-worker",
        }
    }
}

/// Returns whether spans are exported. If they are not, this check is the only cost of creating a span.
pub fn is_on() -> bool {
    EXPORT.get().is_some()
}

pub(super) fn tracer() -> Option<&'static SdkTracer> {
    EXPORT.get().map(|(_, tracer)| tracer)
}

/// Starts exporting, if an endpoint is set. Call it once per process, within the runtime. Nothing is sent before the
/// first span, so the collector may start later. Fails if the endpoint is invalid.
pub fn start(
    config: &TelemetryConfig,
    service: Service,
    cluster: &str,
    node_id: Option<&NodeId>,
) -> Result<(), TelemetryError> {
    let Some(endpoint) = config.otlp_endpoint.as_deref() else { return Ok(()) };
    // Disable retries in a client command, so that it does not wait for a collector that is down.
    let retries = if service == Service::Client { RetryPolicy::disabled() } else { RetryPolicy::recommended() };
    let built = SpanExporter::builder()
        .with_tonic()
        .with_endpoint(endpoint)
        .with_timeout(export_timeout())
        .with_retry_policy(retries)
        .build();
    let exporter = match built {
        Ok(exporter) => exporter,
        // The exporter reads the `OTEL_*` variables itself. Only log the error, because an invalid value in them must
        // not stop a command.
        Err(error) if std::env::vars_os().any(|(name, _)| name.as_encoded_bytes().starts_with(b"OTEL_")) => {
            tracing::error!(%error, "traces are not exported; check the OTEL_* variables");
            return Ok(());
        }
        Err(error) => return Err(TelemetryError::Collector { endpoint: endpoint.into(), problem: error.to_string() }),
    };
    let batches = BatchConfigBuilder::default()
        .with_max_queue_size(config.queue_spans_max)
        .with_max_export_batch_size(BATCH_SPANS_MAX.min(config.queue_spans_max))
        .with_scheduled_delay(EXPORT_PERIOD)
        .build();
    let processor = BatchSpanProcessor::builder(WatchedExporter::new(exporter)).with_batch_config(batches).build();
    let mut limits = SpanLimits::default();
    (limits.max_attributes_per_span, limits.max_events_per_span) = (PER_SPAN_MAX, PER_SPAN_MAX);
    let sampler = Sampler::TraceIdRatioBased(config.sample_ratio);
    let builder = SdkTracerProvider::builder();
    let builder = if follows_parent() {
        builder.with_sampler(Sampler::parent_based(sampler))
    } else {
        builder.with_sampler(sampler)
    };
    let provider = builder
        .with_span_processor(processor)
        .with_span_limits(limits)
        .with_resource(resource(service, cluster, node_id))
        .build();
    let tracer = provider.tracer("quipu");
    if EXPORT.set((provider, tracer)).is_ok() {
        tracing::info!(endpoint, sample_ratio = config.sample_ratio, "traces are exported");
    }
    Ok(())
}

/// Exports the remaining spans, blocking for up to a second. Call it before the Tokio runtime shuts down.
pub fn stop() {
    if let Some((provider, _)) = EXPORT.get()
        && let Err(error) = provider.shutdown_with_timeout(STOP_TIMEOUT)
    {
        tracing::debug!(%error, "the last spans were not exported");
    }
}

/// Returns the timeout for exporting a batch, which the standard variables give in milliseconds.
fn export_timeout() -> Duration {
    let names = ["OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "OTEL_EXPORTER_OTLP_TIMEOUT"];
    let given = names.into_iter().find_map(|name| std::env::var(name).ok()?.trim().parse::<NonZeroU32>().ok());
    given.map_or(EXPORT_TIMEOUT, |ms| Duration::from_millis(ms.get().into()))
}

/// Returns whether a span inherits its parent's sampling decision. `OTEL_TRACES_SAMPLER` can name a sampler that
/// ignores the parent.
fn follows_parent() -> bool {
    let sampler = std::env::var("OTEL_TRACES_SAMPLER").unwrap_or_default().trim().to_ascii_lowercase();
    !["always_on", "always_off", "traceidratio"].contains(&sampler.as_str())
}

fn resource(service: Service, cluster: &str, node_id: Option<&NodeId>) -> Resource {
    let mut facts = vec![
        KeyValue::new("service.namespace", cluster.to_owned()),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        KeyValue::new("process.pid", i64::from(std::process::id())),
    ];
    if let Some(node_id) = node_id {
        facts.push(KeyValue::new("service.instance.id", node_id.to_string()));
    }
    if let Ok(host) = std::fs::read_to_string(HOST_NAME_FILE) {
        facts.push(KeyValue::new("host.name", host.trim().to_owned()));
    }
    // The resource builder reads `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES`, and uses the placeholder
    // `unknown_service` if neither sets a service name.
    let given = Resource::builder().build().get(&Key::new("service.name"));
    let given = given.filter(|name| !name.as_str().starts_with("unknown_service"));
    let name = std::env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.is_empty()).map(Into::into).or(given);
    Resource::builder().with_service_name(name.unwrap_or(service.name().into())).with_attributes(facts).build()
}

/// An exporter that logs once when it fails, and once when it works again.
#[derive(Debug)]
struct WatchedExporter {
    exporter: SpanExporter,
    failing: AtomicBool,
}

impl WatchedExporter {
    fn new(exporter: SpanExporter) -> Self {
        Self { exporter, failing: AtomicBool::new(false) }
    }
}

impl opentelemetry_sdk::trace::SpanExporter for WatchedExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        let exported = self.exporter.export(batch).await;
        match &exported {
            Ok(()) if self.failing.swap(false, Ordering::Relaxed) => {
                tracing::info!("the collector accepts spans again");
            }
            Err(error) if !self.failing.swap(true, Ordering::Relaxed) => {
                tracing::warn!(%error, spans, "spans not exported; not logged again until the export recovers");
            }
            _ => {}
        }
        exported
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}
