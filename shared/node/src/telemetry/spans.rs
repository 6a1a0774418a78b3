//! Spans that are exported to a collector. Unlike the spans of the `tracing` crate, they are plain values: an actor
//! keeps a span in its state from one message to the next, and parents are passed explicitly instead of found on a
//! stack.

use super::export::tracer;
use opentelemetry::trace::{
    Span as _, SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId, TraceState, Tracer,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::Span;
use quipu_spec::trace::TraceParent;
use std::borrow::Cow;
use std::time::SystemTime;

pub use opentelemetry::Value;
pub use opentelemetry::trace::SpanKind;

/// A span that ends when it is dropped. Without an exporter, it only carries its parent's context.
#[must_use = "a span ends when it is dropped"]
#[derive(Debug, Default)]
pub struct TraceSpan {
    span: Option<Box<Span>>,
    context: Option<TraceParent>,
}

impl TraceSpan {
    /// Begins a child span of `parent`, or a new trace if there is no parent.
    pub fn begin(name: impl Into<Cow<'static, str>>, kind: SpanKind, parent: Option<TraceParent>) -> Self {
        Self::at(name, kind, parent, None)
    }

    /// Like [`Self::begin`], with an earlier start time.
    pub fn begun_at(
        name: impl Into<Cow<'static, str>>,
        kind: SpanKind,
        parent: Option<TraceParent>,
        at: SystemTime,
    ) -> Self {
        Self::at(name, kind, parent, Some(at))
    }

    /// Begins a child span of `parent`. Without a parent, the span does nothing.
    pub fn within(name: impl Into<Cow<'static, str>>, kind: SpanKind, parent: Option<TraceParent>) -> Self {
        if parent.is_none() { Self::default() } else { Self::at(name, kind, parent, None) }
    }

    fn at(
        name: impl Into<Cow<'static, str>>,
        kind: SpanKind,
        parent: Option<TraceParent>,
        at: Option<SystemTime>,
    ) -> Self {
        let Some(tracer) = tracer() else { return Self { span: None, context: parent } };
        let mut builder = tracer.span_builder(name).with_kind(kind);
        builder.start_time = at;
        let context =
            parent.map_or_else(Context::new, |parent| Context::new().with_remote_span_context(span_context(parent)));
        let span = tracer.build_with_context(builder, &context);
        let context = trace_parent(span.span_context());
        Self { span: span.is_recording().then(|| Box::new(span)), context: Some(context) }
    }

    /// Returns the trace context to pass as the parent to all work that is done on behalf of this span.
    pub fn context(&self) -> Option<TraceParent> {
        self.context
    }

    /// Whether the span is exported.
    pub fn is_recording(&self) -> bool {
        self.span.is_some()
    }

    /// Sets an attribute whose value is cheap to compute.
    pub fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        if let Some(span) = &mut self.span {
            span.set_attribute(KeyValue::new(key, value));
        }
    }

    /// Sets an attribute whose value is only computed if the span is exported.
    pub fn set_with<V: Into<Value>>(&mut self, key: &'static str, value: impl FnOnce() -> V) {
        if let Some(span) = &mut self.span {
            span.set_attribute(KeyValue::new(key, value()));
        }
    }

    /// Sets a numeric attribute. The value saturates at `i64::MAX`, because OpenTelemetry has only signed integers.
    pub fn set_number(&mut self, key: &'static str, number: u64) {
        self.set(key, i64::try_from(number).unwrap_or(i64::MAX));
    }

    /// Adds an event at the current time.
    pub fn event(&mut self, name: &'static str) {
        if let Some(span) = &mut self.span {
            span.add_event(name, Vec::new());
        }
    }

    /// Marks the span as failed. `code` is a machine-readable error code from a small fixed set, and `message` is a
    /// human-readable description.
    pub fn fail(&mut self, code: &str, message: &str) {
        if let Some(span) = &mut self.span {
            span.set_attribute(KeyValue::new("error.type", code.to_owned()));
            span.set_status(Status::error(message.to_owned()));
        }
    }
}

fn span_context(parent: TraceParent) -> SpanContext {
    let TraceParent { trace_id, parent_id, flags } = parent;
    let (trace_id, span_id) =
        (TraceId::from_bytes(trace_id.to_be_bytes()), SpanId::from_bytes(parent_id.to_be_bytes()));
    SpanContext::new(trace_id, span_id, TraceFlags::new(flags), true, TraceState::NONE)
}

fn trace_parent(context: &SpanContext) -> TraceParent {
    TraceParent {
        trace_id: u128::from_be_bytes(context.trace_id().to_bytes()),
        parent_id: u64::from_be_bytes(context.span_id().to_bytes()),
        flags: context.trace_flags().to_u8(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_context_round_trips() {
        for text in [
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-00000000000000ff-00",
        ] {
            let parent: TraceParent = text.parse().unwrap();
            let context = span_context(parent);
            assert!(context.is_valid() && context.is_remote());
            assert_eq!(context.is_sampled(), parent.is_sampled());
            assert_eq!(trace_parent(&context), parent);
        }
    }

    #[test]
    fn unexported_spans_are_cheap() {
        const COUNT: u32 = 1_000_000;
        let parent = Some(crate::telemetry::new_trace(1.0));
        let begun = std::time::Instant::now();
        for number in 0..COUNT {
            let mut span = TraceSpan::within("x", SpanKind::Internal, std::hint::black_box(parent));
            span.set_number("key", u64::from(number));
            std::hint::black_box(&span);
        }
        // A few nanoseconds each in an optimised build; an exported span takes some hundred times as long.
        let each_ns = begun.elapsed().as_nanos() / u128::from(COUNT);
        assert!(each_ns < 500, "{each_ns} ns");
    }

    #[test]
    fn unexported_span_keeps_parent_context() {
        let parent = crate::telemetry::new_trace(1.0);
        let mut span = TraceSpan::begin("x", SpanKind::Internal, Some(parent));
        span.set_with("key", || -> i64 { panic!("the value of an unrecorded span is not computed") });
        assert_eq!((span.context(), span.is_recording()), (Some(parent), false));
        assert_eq!(TraceSpan::begin("x", SpanKind::Internal, None).context(), None);
    }
}
