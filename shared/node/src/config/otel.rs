//! Maps OpenTelemetry's standard variables to configuration keys.
//!
//! They are often set for a whole host, so a value that Quipu cannot honour gives a warning, never an error.

use super::layers::ConfigSources;
use super::validate::is_collector_url;
use super::{Loaded, TelemetryConfig};

const ENDPOINT: &str = "telemetry.otlp_endpoint";
const RATIO: &str = "telemetry.sample_ratio";
const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
const EXPORTER: &str = "OTEL_TRACES_EXPORTER";

/// Applies the `OTEL_*` environment variables. They override configuration files, but not flags or `QUIPU_*` variables.
pub(super) fn apply(config_sources: &ConfigSources, loaded: &mut Loaded) {
    let Loaded { config, sources, warnings, .. } = loaded;
    let is_own = |key: &str| sources.get(key).is_some_and(|from| from.starts_with("QUIPU_") || from.starts_with("--"));
    let (has_own_endpoint, has_own_ratio) = (is_own(ENDPOINT), is_own(RATIO));
    let mut variables = Variables { config_sources, warnings };
    let telemetry = &mut config.telemetry;
    if !has_own_endpoint && let Some(name) = variables.set_endpoint(telemetry) {
        sources.insert(ENDPOINT.into(), name);
    }
    if !has_own_ratio && let Some(ratio) = variables.sample_ratio(telemetry.otlp_endpoint.is_some()) {
        telemetry.sample_ratio = ratio;
        sources.insert(RATIO.into(), SAMPLER.into());
    }
}

struct Variables<'a> {
    config_sources: &'a ConfigSources,
    warnings: &'a mut Vec<String>,
}

impl<'a> Variables<'a> {
    fn lowercase(&self, name: &str) -> Option<String> {
        self.config_sources.variable(name).map(|value| value.trim().to_ascii_lowercase())
    }

    /// Returns the name and value of the environment variable that sets an OTLP exporter option.
    /// `OTEL_EXPORTER_OTLP_TRACES_*` overrides `OTEL_EXPORTER_OTLP_*`.
    fn exporter_option(&self, option: &str) -> Option<(String, &'a str)> {
        let names = ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{option}"));
        names.into_iter().find_map(|name| self.config_sources.variable(&name).map(|value| (name, value.trim())))
    }

    /// Sets or clears the OTLP endpoint according to the `OTEL_*` variables. Returns the name of the variable that
    /// decided it, if any.
    fn set_endpoint(&mut self, telemetry: &mut TelemetryConfig) -> Option<String> {
        if self.lowercase("OTEL_SDK_DISABLED").as_deref() == Some("true") {
            telemetry.otlp_endpoint = None;
            return Some("OTEL_SDK_DISABLED".into());
        }
        let endpoint = self.exporter_option("ENDPOINT");
        if let Some(exporters) = self.lowercase(EXPORTER)
            && !exporters.split(',').any(|exporter| exporter.trim() == "otlp")
        {
            if (telemetry.otlp_endpoint.take().is_some() || endpoint.is_some()) && exporters != "none" {
                self.warnings
                    .push(format!("traces are not exported: {EXPORTER}={exporters} is not supported; use otlp"));
            }
            return Some(EXPORTER.into());
        }
        let (name, url) = endpoint?;
        let is_insecure = self.exporter_option("INSECURE").is_some_and(|(_, value)| value.eq_ignore_ascii_case("true"));
        let url = if is_insecure && !url.contains("://") { format!("http://{url}") } else { url.to_owned() };
        let problem = match self.exporter_option("PROTOCOL") {
            Some((name, protocol)) if !protocol.eq_ignore_ascii_case("grpc") => format!("{name} is {protocol}"),
            _ if url.starts_with("https:") => "it needs TLS".into(),
            // The warning does not quote the URL, because the URL may contain a password.
            _ if !is_collector_url(&url) => "it is not of the form http://HOST:PORT".into(),
            _ => {
                telemetry.otlp_endpoint = Some(url);
                return Some(name);
            }
        };
        self.warnings.push(format!(
            "{name} is ignored: {problem}, and traces are exported only by gRPC without TLS; set QUIPU_OTLP_ENDPOINT \
             to such a collector, or OTEL_SDK_DISABLED=true"
        ));
        None
    }

    fn sample_ratio(&mut self, is_exporting: bool) -> Option<f64> {
        let sampler = self.lowercase(SAMPLER)?;
        let problem = match sampler.trim_start_matches("parentbased_") {
            "always_on" => return Some(1.0),
            "always_off" => return Some(0.0),
            "traceidratio" => match self.lowercase("OTEL_TRACES_SAMPLER_ARG").map_or(Ok(1.0), |text| text.parse()) {
                Ok(ratio) if (0.0..=1.0).contains(&ratio) => return Some(ratio),
                _ => "OTEL_TRACES_SAMPLER_ARG must be 0.0 to 1.0",
            },
            _ => "use always_on, always_off or traceidratio, with or without the prefix parentbased_",
        };
        if is_exporting {
            self.warnings.push(format!("{SAMPLER}={sampler} is ignored: {problem}"));
        }
        None
    }
}
