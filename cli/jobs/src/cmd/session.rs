//! What a command runs with: its configuration, and its connection to a cluster.

use crate::cmd::signals::Signals;
use crate::cmd::{Sources, Terminal, cluster, patience};
use crate::failure::Failure;
use quipu_api::service::JobService;
use quipu_calc::formula::FunctionLibrary;
use quipu_node::config::{Config, Loaded};
use quipu_sdk::Cluster;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::trace::TraceParent;
use std::fmt::Arguments;
use std::path::PathBuf;
use std::sync::Arc;

pub struct Context {
    pub loaded: Loaded,
    pub sources: Sources,
    pub ui: Terminal,
    /// The file of `--config`; nodes that a command starts read it too.
    pub config_file: Option<PathBuf>,
    /// The trace of the command's requests and jobs.
    pub trace: TraceParent,
    pub signals: Signals,
}

impl Context {
    pub fn new(loaded: Loaded, sources: Sources, ui: &Terminal, globals: &super::Globals) -> Self {
        let trace = quipu_node::telemetry::new_trace(loaded.config.telemetry.sample_ratio);
        Self {
            loaded,
            sources,
            ui: ui.clone(),
            config_file: globals.config.clone(),
            trace,
            signals: Signals::default(),
        }
    }

    pub fn config(&self) -> &Config {
        &self.loaded.config
    }

    /// Without a cluster, lookups may use more of this machine's memory than a shared node allows by default.
    pub fn fit_limits_to_machine(&mut self) {
        let is_set = self.loaded.source("limits.formula.lookup_bytes_max") != "default";
        if self.config().client.cluster.is_none() && !is_set {
            self.loaded.config.limits.formula.lookup_bytes_max = quipu_sdk::embedded::lookup_bytes_max();
        }
    }

    /// For commands that need a cluster outside this process: an embedded one has nothing to show.
    pub fn require_cluster(&self) -> Result<(), Failure> {
        match self.config().client.cluster {
            Some(_) => Ok(()),
            None => Err(Failure::usage("no cluster is given, and the embedded cluster exits with its command")
                .hint("give --cluster URL, choose one with `quipu context use`, or start one with `quipu up`")),
        }
    }
}

/// A running command: its cluster, its terminal, its interrupts.
pub struct Session {
    pub service: Arc<dyn JobService>,
    /// Keeps an embedded cluster alive.
    pub(crate) _cluster: Option<Cluster>,
    pub remote: bool,
    pub ui: Terminal,
    pub signals: Signals,
    pub traceparent: String,
    /// Under which this side reads formulas.
    pub(crate) formula_limits: FormulaLimits,
    /// Under which it reads tables.
    pub(crate) table_limits: quipu_node::config::LimitsConfig,
    /// Set where the upload of its job's table may not have ended.
    pub(crate) upload: std::sync::OnceLock<patience::UploadEnd>,
}

impl Session {
    /// Returns the user-defined functions that a remote cluster has for the command's namespace.
    pub(crate) async fn cluster_functions(&self, context: &Context) -> Result<FunctionLibrary, Failure> {
        let namespace = context.config().client.namespace.clone().unwrap_or_default();
        let functions = if self.remote { self.service.functions(Some(&namespace)).await? } else { Vec::new() };
        Ok(functions.into_iter().map(|function| function.definition).collect())
    }

    pub async fn open(context: &Context) -> Result<Self, Failure> {
        let signals = match context.ui.host {
            // Signal handlers belong to the host program.
            Some(_) => context.signals.clone(),
            None => context.signals.listen()?,
        };
        let cluster = cluster::open(context.config(), context.ui.clone(), context.trace).await?;
        context.ui.host.iter().for_each(|host| host.stop_later(&cluster));
        Ok(Self {
            service: Arc::clone(cluster.service()),
            _cluster: Some(cluster),
            remote: context.config().client.cluster.is_some(),
            ui: context.ui.clone(),
            signals,
            traceparent: context.trace.to_string(),
            table_limits: context.config().limits.clone(),
            upload: Default::default(),
            formula_limits: context.config().limits.formula.clone(),
        })
    }

    pub fn note(&self, text: Arguments<'_>) {
        self.ui.note(text);
    }
}
