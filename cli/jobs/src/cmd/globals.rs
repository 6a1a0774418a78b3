//! The flags that every command takes.

use crate::cmd::flags::{choice, options_from_flags};
use crate::output::progress::ProgressMode;
use quipu_node::config::LogFormat;
use quipu_run::{ClientOptions, LOG_FORMATS};
use quipu_spec::access::Namespace;
use std::path::PathBuf;

/// Options of every command. They override the environment (`QUIPU_...`), which overrides configuration files.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
struct GlobalFlags {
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
    config: Option<PathBuf>,

    /// Configuration profile: dev, prod, or one defined in a file [env: QUIPU_PROFILE]
    #[arg(long, global = true, value_name = "NAME")]
    profile: Option<String>,

    /// Show progress on standard error
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto", value_parser = choice(ProgressMode::CHOICES))]
    progress: ProgressMode,

    /// Print only errors on standard error
    #[arg(short, long, global = true)]
    quiet: bool,

    /// Fail with exit code 65 on a warning about a result, such as an integer division or a guess about a file
    #[arg(long, global = true)]
    strict: bool,

    /// Log to standard error: off, error, warn, info, debug, trace [env: QUIPU_LOG_LEVEL]
    #[arg(long, global = true, value_name = "LEVEL")]
    log_level: Option<String>,

    /// Log format [env: QUIPU_LOG_FORMAT] [default: text]
    #[arg(long, global = true, value_name = "FORMAT", value_parser = choice(LOG_FORMATS))]
    log_format: Option<LogFormat>,

    /// Export traces to this collector (OTLP over gRPC) [env: QUIPU_OTLP_ENDPOINT, OTEL_EXPORTER_OTLP_ENDPOINT]
    #[arg(long, global = true, value_name = "URL")]
    otlp_endpoint: Option<String>,
}

options_from_flags!(Globals(ClientOptions) from GlobalFlags { cluster, context, cluster_id, secret_file, token_file, ca_file, namespace, slots, config, profile, progress, quiet, strict, log_level, log_format, otlp_endpoint });
