//! The options of every command, and the configuration that they override.

use crate::failure::{Exit, Failure};
use crate::output::progress::ProgressMode;
use quipu_node::config::{Config, ConfigError, ContextUse, Loaded, LogFormat, Overrides, Surroundings};
use quipu_spec::access::Namespace;
use std::path::PathBuf;

/// Options of every command. They override the environment (`QUIPU_...`), which overrides configuration files.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct Globals {
    /// Run on the cluster at this URL instead of in-process; several URLs, separated by commas, are tried in order
    /// [env: QUIPU_CLUSTER]
    #[arg(long, global = true, value_name = "URL")]
    cluster: Option<String>,

    /// Use a cluster saved with `quipu context add` [env: QUIPU_CONTEXT]
    #[arg(long, global = true, value_name = "NAME", conflicts_with = "cluster")]
    context: Option<String>,

    /// Name of the cluster, as configured on its nodes [env: QUIPU_CLUSTER_ID] [default: quipu]
    #[arg(long, global = true, value_name = "NAME")]
    cluster_id: Option<String>,

    /// File with the cluster secret, from which the token and CA are derived [env: QUIPU_SECRET_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    secret_file: Option<PathBuf>,

    /// File with a token for the cluster's HTTP API [env: QUIPU_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,

    /// File with the CA certificate of the cluster's HTTP API [env: QUIPU_CA_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,

    /// Namespace to submit to and list from [env: QUIPU_NAMESPACE]
    #[arg(long, global = true, value_name = "NAME")]
    namespace: Option<Namespace>,

    /// Shards to run concurrently, in-process or on a worker; 0 means one per core [env: QUIPU_SLOTS] [default: 0]
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1024))]
    slots: Option<u32>,

    /// Read this configuration file instead of the default ones [env: QUIPU_CONFIG]
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Configuration profile: dev, prod, or one defined in a file [env: QUIPU_PROFILE]
    #[arg(long, global = true, value_name = "NAME")]
    profile: Option<String>,

    /// Show progress on standard error
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto")]
    pub progress: ProgressMode,

    /// Print only errors on standard error
    #[arg(short, long, global = true)]
    pub quiet: bool,

    /// Fail with exit code 65 on a warning about a result, such as an integer division or a guess about a file
    #[arg(long, global = true)]
    pub strict: bool,

    /// Log to standard error: off, error, warn, info, debug, trace [env: QUIPU_LOG_LEVEL]
    #[arg(long, global = true, value_name = "LEVEL")]
    log_level: Option<String>,

    /// Log format [env: QUIPU_LOG_FORMAT] [default: text]
    #[arg(long, global = true, value_name = "FORMAT")]
    log_format: Option<LogFormatArg>,

    /// Export traces to this collector (OTLP over gRPC) [env: QUIPU_OTLP_ENDPOINT, OTEL_EXPORTER_OTLP_ENDPOINT]
    #[arg(long, global = true, value_name = "URL")]
    otlp_endpoint: Option<String>,
}

/// [`LogFormat`] on the command line.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum LogFormatArg {
    /// Human-readable lines
    Text,
    /// One JSON object per line
    Json,
}

impl Globals {
    /// Loads the configuration; these options and those of the command have the highest priority.
    pub fn load(
        &self,
        contexts: ContextUse,
        of_command: &dyn Fn(&mut Overrides),
    ) -> Result<(Sources, Loaded), Failure> {
        let format = self.log_format.map(|format| match format {
            LogFormatArg::Text => LogFormat::Text,
            LogFormatArg::Json => LogFormat::Json,
        });
        let mut overrides = Overrides::new();
        overrides
            .set("--cluster", "client.cluster", self.cluster.as_ref())
            .set("--cluster-id", "cluster.id", self.cluster_id.as_ref())
            .set("--secret-file", "cluster.secret_file", self.secret_file.as_ref())
            .set("--token-file", "client.token_file", self.token_file.as_ref())
            .set("--ca-file", "client.ca_file", self.ca_file.as_ref())
            .set("--namespace", "client.namespace", self.namespace.as_ref())
            .set("--slots", "worker.slots", self.slots)
            .set("--log-level", "log.level", self.log_level.as_ref())
            .set("--log-format", "log.format", format)
            .set("--otlp-endpoint", "telemetry.otlp_endpoint", self.otlp_endpoint.as_ref())
            .profile(self.profile.clone())
            .context(contexts, self.context.clone())
            .file(self.config.clone());
        of_command(&mut overrides);
        let sources = Sources { surroundings: Surroundings::of_process(), overrides };
        let loaded = sources.load().map_err(|error| Failure::new(Exit::Config, error.to_string()))?;
        Ok((sources, loaded))
    }
}

/// The sources of a configuration, from which it can be loaded again.
#[derive(Clone, Debug)]
pub struct Sources {
    pub surroundings: Surroundings,
    pub overrides: Overrides,
}

impl Sources {
    pub fn load(&self) -> Result<Loaded, ConfigError> {
        Config::load(&self.surroundings, &self.overrides)
    }
}
