//! The trace span of a whole command, which follows OpenTelemetry's conventions for command line programs.

use super::Command;
use crate::failure::{Exit, Failure};
use quipu_node::config::Config;
use quipu_node::telemetry::export::{self, Service};
use quipu_node::telemetry::spans::{SpanKind, TraceSpan};

/// The environment variable that holds the trace context of the program that started this command.
const TRACEPARENT_VARIABLE: &str = "TRACEPARENT";

/// Begins the trace span of a client command that uses a cluster. Must be called within the Tokio runtime. A command
/// that runs a node gets an empty span: the node starts its trace exporter later, once it knows its node ID.
pub(super) fn begin(config: &Config, command: &Command) -> Result<TraceSpan, Failure> {
    if command.is_node() || !command.needs_runtime() {
        return Ok(TraceSpan::default());
    }
    export::start(&config.telemetry, Service::Client, &config.cluster.id, None)
        .map_err(|error| Failure::new(Exit::Config, error.to_string()))?;
    let parent = std::env::var(TRACEPARENT_VARIABLE).ok().and_then(|text| text.parse().ok());
    let mut span = TraceSpan::begin(format!("quipu {}", command.name()), SpanKind::Internal, parent);
    span.set("process.executable.name", "quipu");
    // The span does not record the command's arguments, because they contain formulas and paths.
    Ok(span)
}

pub(super) fn end(span: &mut TraceSpan, result: &Result<(), Failure>) {
    let exit = result.as_ref().map_or_else(|failure| failure.exit as u8, |()| 0);
    span.set("process.exit.code", i64::from(exit));
    if let Err(failure) = result {
        span.fail(&exit.to_string(), &failure.message);
    }
}
