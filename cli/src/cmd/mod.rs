//! Commands: one file for each. This file has the options of all commands, and their session.

mod args;
mod argv;
mod cluster;
mod command;
mod completions;
mod config;
mod context;
mod dataset;
mod describe;
mod documents;
mod eval;
mod explain;
mod fmt;
mod formulas;
mod function;
mod functions;
#[cfg(test)]
mod harness;
mod health;
mod heap;
mod help;
mod input;
mod job;
mod join;
mod limit;
mod lookup;
mod lsp;
mod map;
mod master;
mod node;
mod on_end;
mod output_args;
mod parse;
mod patience;
mod pause;
mod plot;
mod profile_hint;
mod queue;
mod rejects;
mod reload;
mod rows;
mod runner;
mod sample;
mod schedule;
mod secret;
mod select;
mod serve;
mod service_manager;
mod signals;
mod status;
mod store;
mod submit;
mod submit_many;
mod sweep;
mod token;
#[cfg(feature = "top")]
mod top;
mod totals;
mod up;
mod waiting;
mod warnings;
mod workbook;
mod worker;

use self::reload::Sources;
use crate::failure::{self, Exit, Failure};
use crate::init;
use crate::output::progress::{ProgressDisplay, ProgressMode};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use nix::sys::stat::{Mode, umask};
use quipu_api::service::JobService;
use quipu_node::config::{Config, ContextUse, Loaded, LogFormat, Overrides, Surroundings};
use quipu_node::telemetry::{self};
use quipu_sdk::Cluster;
use quipu_spec::access::Namespace;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::trace::TraceParent;
use signals::Signals;
use std::fmt::Arguments;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// Evaluate formulas over tables, parameter grids and random samples, locally or on a cluster
///
/// Without --cluster, jobs run in-process, with no setup and no open ports.
/// With it, the same command runs on a cluster over HTTP and gives bit-identical output.
#[derive(Debug, Parser)]
#[command(name = "quipu", version, propagate_version = true, max_term_width = 110, after_long_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    command: Command,
}

const EXIT_CODES: &str = "\
Examples:
  quipu eval '10 + 2 * 3'
  quipu map 'price * qty' sales.csv --as revenue -o revenue.csv
  quipu sweep 'math::exp(-x * x)' --over x=-6.0:6.0/10000000 --reduce mean
  quipu sample 'if(x*x + y*y <= 1.0, 4.0, 0.0)' -n 10000000 --draw 'x=uniform(0,1)' \\
      --draw 'y=uniform(0,1)' --seed 7 --reduce mean

Exit codes:
    0  success
    1  a row failed (without --on-error null or skip), or one of several formulas failed
    2  invalid command line
   65  invalid formula, invalid input data, or a job is in the wrong state
   66  input or job not found
   69  no master is reachable
   70  internal or system error
   75  a limit was reached (with --no-wait); try again later
   77  permission denied
   78  invalid configuration
  124  deadline exceeded
  130  interrupted
  141  broken pipe (the job is cancelled)";

/// Options of every command. They override the environment (`QUIPU_...`), which overrides configuration files.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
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
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto")]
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
    fn load(&self, command: &Command) -> Result<(Sources, Loaded), Failure> {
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
            .context(command.contexts(), self.context.clone())
            .file(self.config.clone());
        match command {
            Command::Master(args) => args.override_config(&mut overrides),
            Command::Worker(args) => args.override_config(&mut overrides),
            Command::Up(args) => args.override_config(&mut overrides),
            Command::Store(command) => command.override_config(&mut overrides),
            _ => {}
        }
        let sources = Sources { surroundings: Surroundings::of_process(), overrides };
        let loaded = sources.load().map_err(|error| Failure::new(Exit::Config, error.to_string()))?;
        Ok((sources, loaded))
    }
}

pub(crate) struct Context {
    loaded: Loaded,
    sources: Sources,
    ui: Terminal,
    /// The file of `--config`; nodes that a command starts read it too.
    config_file: Option<PathBuf>,
    /// The trace of the command's requests and jobs.
    trace: TraceParent,
    signals: Signals,
}

impl Context {
    pub(crate) fn config(&self) -> &Config {
        &self.loaded.config
    }

    /// Without a cluster, lookups may use more of this machine's memory than a shared node allows by default.
    fn fit_limits_to_machine(&mut self) {
        let is_set =
            self.loaded.sources.get("limits.formula.lookup_bytes_max").is_some_and(|source| source != "default");
        if self.config().client.cluster.is_none() && !is_set {
            self.loaded.config.limits.formula.lookup_bytes_max = quipu_sdk::embedded::lookup_bytes_max();
        }
    }

    /// For commands that need a cluster outside this process: an embedded one has nothing to show.
    fn require_cluster(&self) -> Result<(), Failure> {
        match self.config().client.cluster {
            Some(_) => Ok(()),
            None => Err(Failure::usage("no cluster is given, and the embedded cluster exits with its command")
                .hint("give --cluster URL, choose one with `quipu context use`, or start one with `quipu up`")),
        }
    }
}

// Each command is described on its own type. A doc comment on a variant would replace that text.
#[derive(Debug, Subcommand)]
enum Command {
    Eval(eval::EvalArgs),
    Map(Box<map::MapArgs>),
    Describe(describe::DescribeArgs),
    #[command(subcommand)]
    Dataset(dataset::DatasetCommand),
    Sweep(sweep::SweepArgs),
    Sample(sample::SampleArgs),
    Run(workbook::WorkbookArgs),
    Check(workbook::CheckArgs),
    Explain(explain::ExplainArgs),
    #[command(subcommand)]
    Plot(plot::PlotCommand),
    Functions(functions::FunctionsArgs),
    Fmt(fmt::FmtArgs),
    Lsp(lsp::LspArgs),
    #[command(subcommand)]
    Submit(Box<submit::SubmitCommand>),
    #[command(subcommand)]
    Job(job::JobCommand),
    #[command(subcommand)]
    Queue(pause::QueueCommand),
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    #[command(subcommand)]
    Function(function::FunctionCommand),
    #[command(subcommand)]
    Node(node::NodeCommand),
    Status(status::StatusArgs),
    #[cfg(feature = "top")]
    Top(top::TopArgs),
    Master(master::MasterArgs),
    Worker(worker::WorkerArgs),
    Up(up::UpArgs),
    #[command(subcommand)]
    Store(store::StoreCommand),
    #[command(subcommand)]
    Config(config::ConfigCommand),
    #[command(subcommand)]
    Context(context::ContextCommand),
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    #[command(subcommand)]
    Token(token::TokenCommand),
    Completions(completions::CompletionsArgs),
    Man(help::ManArgs),
    Health(health::HealthArgs),
}

impl Command {
    async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Eval(args) => args.run(context).await,
            Self::Map(args) => args.run(context).await,
            Self::Describe(args) => args.run(context).await,
            Self::Dataset(command) => command.run(context),
            Self::Sweep(args) => args.run(context).await,
            Self::Sample(args) => args.run(context).await,
            Self::Run(args) => args.run(context).await,
            Self::Check(args) => args.run(context).await,
            Self::Explain(args) => args.run(context).await,
            Self::Functions(args) => args.run(),
            Self::Plot(command) => command.run(context).await,
            Self::Fmt(args) => args.run(context),
            Self::Lsp(args) => args.run(context),
            Self::Submit(command) => command.run(context).await,
            Self::Job(command) => command.run(context).await,
            Self::Queue(command) => command.run(context).await,
            Self::Schedule(command) => command.run(context).await,
            Self::Function(command) => command.run(context).await,
            Self::Node(command) => command.run(context).await,
            Self::Status(args) => args.run(context).await,
            #[cfg(feature = "top")]
            Self::Top(args) => args.run(context).await,
            Self::Master(args) => args.run(context).await,
            Self::Worker(args) => args.run(context).await,
            Self::Up(args) => args.run(context).await,
            Self::Store(command) => command.run(context),
            Self::Config(command) => command.run(context),
            Self::Context(command) => command.run(context),
            Self::Secret(command) => command.run(context.config()),
            Self::Token(command) => command.run(context).await,
            Self::Completions(args) => args.run(),
            Self::Man(args) => args.run(),
            Self::Health(args) => args.run().await,
        }
    }

    /// The name on the command line, without those of subcommands.
    fn name(&self) -> &'static str {
        match self {
            Self::Eval(_) => "eval",
            Self::Map(_) => "map",
            Self::Plot(_) => "plot",
            Self::Describe(_) => "describe",
            Self::Dataset(_) => "dataset",
            Self::Sweep(_) => "sweep",
            Self::Sample(_) => "sample",
            Self::Run(_) => "run",
            Self::Check(_) => "check",
            Self::Explain(_) => "explain",
            Self::Functions(_) => "functions",
            Self::Function(_) => "function",
            Self::Fmt(_) => "fmt",
            Self::Lsp(_) => "lsp",
            Self::Submit(_) => "submit",
            Self::Job(_) => "job",
            Self::Queue(_) => "queue",
            Self::Schedule(_) => "schedule",
            Self::Node(_) => "node",
            Self::Status(_) => "status",
            Self::Master(_) => "master",
            Self::Worker(_) => "worker",
            Self::Up(_) => "up",
            Self::Store(_) => "store",
            Self::Config(_) => "config",
            Self::Context(_) => "context",
            Self::Secret(_) => "secret",
            Self::Completions(_) => "completions",
            Self::Man(_) => "man",
            Self::Health(_) => "health",
            Self::Token(_) => "token",
            #[cfg(feature = "top")]
            Self::Top(_) => "top",
        }
    }

    /// Whether it runs a node, which also logs normal events.
    fn is_node(&self) -> bool {
        match self {
            Self::Master(args) => args.manage.is_none(),
            Self::Worker(_) | Self::Up(_) => true,
            _ => false,
        }
    }

    /// How it uses contexts.
    fn contexts(&self) -> ContextUse {
        match self {
            _ if self.is_node() => ContextUse::Never,
            // Those of contexts must also work where the one in use has gone.
            Self::Store(_) | Self::Secret(_) | Self::Context(_) => ContextUse::Never,
            Self::Submit(_) | Self::Job(_) | Self::Queue(_) | Self::Schedule(_) | Self::Function(_) => {
                ContextUse::OrLocal
            }
            Self::Node(_) | Self::Status(_) | Self::Token(_) | Self::Master(_) => ContextUse::OrLocal,
            #[cfg(feature = "top")]
            Self::Top(_) => ContextUse::OrLocal,
            _ => ContextUse::Chosen,
        }
    }

    fn may_have_lookups(&self) -> bool {
        match self {
            Self::Map(args) => !args.job.common.lookups.is_empty(),
            Self::Sweep(args) => !args.job.common.lookups.is_empty(),
            Self::Sample(args) => !args.job.common.lookups.is_empty(),
            _ => matches!(self, Self::Run(_) | Self::Check(_)),
        }
    }

    /// Whether it writes what a cluster keeps.
    fn keeps_data(&self) -> bool {
        self.is_node() || matches!(self, Self::Store(_))
    }

    /// Whether it uses a cluster; other commands need no threads of a runtime.
    fn needs_runtime(&self) -> bool {
        !matches!(
            self,
            Self::Explain(_)
                | Self::Functions(_)
                | Self::Fmt(_)
                | Self::Lsp(_)
                | Self::Store(_)
                | Self::Config(_)
                | Self::Context(_)
                | Self::Secret(_)
                | Self::Completions(_)
                | Self::Man(_)
                | Self::Health(_)
        )
    }
}

/// Threads of the runtime: formulas run on executors of their own, so these only carry messages.
const RUNTIME_THREADS: usize = 2;
/// The default log level of client commands: only errors that a person must act on.
const LOG_LEVEL: &str = "error";
/// The same where a person watches, who should know why nothing happens.
const WATCHED_LOG_LEVEL: &str = "error,quipu_node::objects=warn";

/// Runs the command line.
pub(crate) fn main() -> ExitCode {
    completions::answer_shell();
    if let Some(cli) = parse_common() {
        return start(cli);
    }
    // To build and to free all commands takes longer than a formula, so one is done once and the other never.
    let commands = Box::leak(Box::new(Cli::command()));
    let arguments = argv::mark_formulas(std::env::args_os(), commands);
    let matches = commands.try_get_matches_from_mut(&arguments);
    let cli = match matches
        .and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(commands)))
    {
        Ok(cli) => cli,
        Err(error) => {
            // Help and version are also errors of clap. If the reader has gone, there is nothing to do.
            let _ = match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => help::print(arguments),
                ErrorKind::UnknownArgument if argv::submits_with_output(&arguments) => {
                    let failure = Failure::usage("a submitted job has no output file, so there is no option -o");
                    failure::print(
                        &failure.hint("fetch its result with: quipu job result ID -o FILE"),
                        &mut io::stderr(),
                        false,
                    );
                    Ok(())
                }
                _ => error.print(),
            };
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(Exit::Usage as u8));
        }
    };
    start(cli)
}

/// Parses `quipu eval` and `quipu map` without building the other commands, which takes milliseconds. Returns `None` for
/// other commands, for help and for errors.
fn parse_common() -> Option<Cli> {
    use clap::{Args, Command};
    let command = match std::env::args_os().nth(1)?.to_str()? {
        "eval" => eval::EvalArgs::augment_args(Command::new("eval")),
        "map" => map::MapArgs::augment_args(Command::new("map")),
        _ => return None,
    };
    let root = Globals::augment_args(Command::new("quipu")).subcommand(command);
    let arguments = argv::mark_formulas(std::env::args_os(), &root);
    Cli::from_arg_matches_mut(&mut root.try_get_matches_from(arguments).ok()?).ok()
}

fn start(cli: Cli) -> ExitCode {
    let ui = Terminal::detect(&cli.globals);
    if cli.command.is_node() && init::is_first_process() {
        return init::run_in_child().unwrap_or_else(|error| {
            let failure = Failure::new(Exit::Internal, format!("start the node in a separate process: {error}"));
            failure::print(&failure, &mut io::stderr(), ui.colour);
            ExitCode::from(failure.exit as u8)
        });
    }
    match run(cli, ui) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure::print(&failure, &mut io::stderr(), ui.colour);
            ExitCode::from(failure.exit as u8)
        }
    }
}

fn run(cli: Cli, ui: Terminal) -> Result<(), Failure> {
    if matches!(cli.command, Command::Map(_)) {
        heap::keep_freed_buffers();
    }
    let (sources, loaded) = cli.globals.load(&cli.command)?;
    for warning in &loaded.warnings {
        ui.alert(warning);
    }
    let has_file = cli.command.is_node() && !matches!(cli.command, Command::Up(_));
    start_log(&loaded, cli.command.is_node(), has_file, ui)?;
    if cli.command.keeps_data() {
        // Jobs, results and secrets are their owner's alone, in every file that is made from now on.
        umask(Mode::S_IRWXG | Mode::S_IRWXO);
    }
    let trace = quipu_node::telemetry::new_trace(loaded.config.telemetry.sample_ratio);
    let mut context =
        Context { loaded, sources, ui, config_file: cli.globals.config.clone(), trace, signals: Signals::default() };
    if let Command::Eval(args) = &cli.command
        && let Some(result) = args.run_directly(&context)
    {
        return result;
    }
    if cli.command.may_have_lookups() {
        context.fit_limits_to_machine();
    }
    let mut runtime = if cli.command.needs_runtime() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(RUNTIME_THREADS);
        builder
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    let runtime = runtime
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::Internal, format!("start the runtime: {error}")))?;
    // Nodes start to export when they know their names.
    let mut span = {
        let _within = runtime.enter();
        command::begin(context.config(), &cli.command)?
    };
    context.trace = span.context().unwrap_or(trace);
    let result =
        runtime.block_on(context.signals.supervise(cli.command.run(&context))).and_then(|()| ui.check_strict());
    command::end(&mut span, &result);
    drop(span);
    telemetry::export::stop();
    // A thread that still reads standard input must not delay the end of the process.
    runtime.shutdown_background();
    result
}

fn start_log(loaded: &Loaded, is_node: bool, has_file: bool, ui: Terminal) -> Result<(), Failure> {
    // The events of an embedded cluster are not logged, whichever profile is set.
    let built_in = |source: &String| source == "default" || source.starts_with("profile ");
    let chosen = loaded.sources.get("log.level").is_some_and(|source| !built_in(source));
    let own = if ui.takes_notes() { WATCHED_LOG_LEVEL } else { LOG_LEVEL };
    let level = if chosen || is_node { &loaded.config.log.level } else { own };
    let mut log = loaded.config.log.clone();
    // What a command says is for who gave it, and `quipu up` shows what its nodes say.
    log.file = log.file.filter(|path| has_file && path != Path::new(serve::STDIN));
    telemetry::init(&log, level).map_err(|error| Failure::new(Exit::Config, error.to_string()))
}

fn wants_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// The abilities of the terminal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terminal {
    stdout_terminal: bool,
    stderr_terminal: bool,
    colour: bool,
    quiet: bool,
    warnings: &'static warnings::Warnings,
    progress: ProgressMode,
}

impl Terminal {
    fn detect(globals: &Globals) -> Self {
        let stderr_terminal = io::stderr().is_terminal();
        Self {
            stdout_terminal: io::stdout().is_terminal(),
            stderr_terminal,
            colour: stderr_terminal && wants_colour(),
            quiet: globals.quiet,
            warnings: warnings::Warnings::leaked(globals.strict),
            progress: globals.progress,
        }
    }

    fn progress(&self, rows_to_stdout: bool) -> ProgressDisplay {
        ProgressDisplay::new(self.progress, self.quiet, self.stderr_terminal, rows_to_stdout && self.stdout_terminal)
    }

    /// Whether notes are shown: on a terminal only.
    fn takes_notes(&self) -> bool {
        self.stderr_terminal && !self.quiet
    }

    /// Prints a note on standard error, if notes are shown.
    fn note(&self, text: Arguments<'_>) {
        if self.takes_notes() {
            self.say(text);
        }
    }

    fn say_unless_quiet(&self, text: Arguments<'_>) {
        if !self.quiet {
            self.say(text);
        }
    }

    /// Prints a line on standard error, whether or not it is a terminal.
    fn say(&self, text: Arguments<'_>) {
        use std::io::Write;
        let _ = writeln!(io::stderr(), "{}", failure::sanitise(&text.to_string()));
    }
}

/// A running command: its cluster, its terminal, its interrupts.
pub(crate) struct Session {
    service: Arc<dyn JobService>,
    /// Keeps an embedded cluster alive.
    _cluster: Option<Cluster>,
    remote: bool,
    ui: Terminal,
    signals: Signals,
    traceparent: String,
    /// Under which this side reads formulas.
    formula_limits: FormulaLimits,
    /// Under which it reads tables.
    table_limits: quipu_node::config::LimitsConfig,
    /// Set where the upload of its job's table may not have ended.
    upload: std::sync::OnceLock<patience::UploadEnd>,
}

impl Session {
    async fn open(context: &Context) -> Result<Self, Failure> {
        let signals = context.signals.listen()?;
        let cluster = cluster::open(context.config(), context.ui, context.trace).await?;
        Ok(Self {
            service: Arc::clone(cluster.service()),
            _cluster: Some(cluster),
            remote: context.config().client.cluster.is_some(),
            ui: context.ui,
            signals,
            traceparent: context.trace.to_string(),
            table_limits: context.config().limits.clone(),
            upload: Default::default(),
            formula_limits: context.config().limits.formula.clone(),
        })
    }

    fn note(&self, text: Arguments<'_>) {
        self.ui.note(text);
    }
}

#[cfg(test)]
mod tests {
    use super::Cli;
    use clap::CommandFactory;

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_and_option_has_help() {
        fn check(command: &clap::Command, path: &str) {
            for option in command.get_arguments().filter(|a| !["help", "version"].contains(&a.get_id().as_str())) {
                assert!(option.get_help().is_some(), "{path} {} has no help", option.get_id());
                assert!(!option.is_hide_set(), "{path} {} is hidden", option.get_id());
            }
            for inner in command.get_subcommands() {
                let path = format!("{path} {}", inner.get_name());
                assert!(inner.get_about().is_some(), "{path} has no help");
                let leads_on = path == "quipu" || inner.has_subcommands();
                assert!(leads_on || path.matches(' ').count() > 1 || inner.get_after_long_help().is_some(), "{path}");
                check(inner, &path);
            }
        }
        check(&Cli::command(), "quipu");
    }
}
