//! The commands, one file each. This file parses the command line, and sets up logging and the runtime.

mod command;
mod completions;
mod config;
mod context;
mod documents;
mod fmt;
mod function;
mod functions;
mod health;
mod heap;
mod help;
mod join;
mod lsp;
mod master;
mod masters;
mod node;
mod pause;
mod refusal;
mod reload;
mod schedule;
mod secret;
mod serve;
mod service_manager;
mod status;
mod store;
mod token;
#[cfg(feature = "top")]
mod top;
mod up;
mod worker;

use crate::failure::{self, Exit, Failure};
use crate::init;
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use nix::sys::stat::{Mode, umask};
use quipu_cli_jobs::cmd::common::{self, CommonCommand};
use quipu_cli_jobs::cmd::{
    Context, Globals, Session, Sources, Terminal, argv, cluster, dataset, describe, eval, explain, flags, job, map,
    parse, plot, queue, sample, signals, submit, submit_retry, sweep, wants_colour, workbook,
};
use quipu_node::config::{ContextUse, Loaded, LogFormat};
use quipu_node::telemetry::{self};
use std::io;
use std::path::Path;
use std::process::ExitCode;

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

impl Cli {
    fn load_config(&self) -> Result<(Sources, Loaded), Failure> {
        self.globals.load(self.command.contexts(), &|overrides| match &self.command {
            Command::Master(args) => args.override_config(overrides),
            Command::Worker(args) => args.override_config(overrides),
            Command::Up(args) => args.override_config(overrides),
            Command::Store(command) => command.override_config(overrides),
            _ => {}
        })
    }
}

// Each command's help text is the doc comment of its argument type. Do not add doc comments to these variants, because
// clap would show them instead.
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

    /// Returns the command's name on the command line, without subcommands.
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

    /// Returns whether the command runs a node. A node logs routine events as well as errors.
    fn is_node(&self) -> bool {
        match self {
            Self::Master(args) => args.manage.is_none(),
            Self::Worker(_) | Self::Up(_) => true,
            _ => false,
        }
    }

    /// Returns how the command uses saved contexts.
    fn contexts(&self) -> ContextUse {
        match self {
            _ if self.is_node() => ContextUse::Never,
            // `quipu context` must work even if the selected context no longer exists.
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
            Self::Map(args) => args.may_have_lookups(),
            Self::Sweep(args) => args.may_have_lookups(),
            Self::Sample(args) => args.may_have_lookups(),
            _ => matches!(self, Self::Run(_) | Self::Check(_)),
        }
    }

    /// Returns whether the command writes a cluster's persistent data.
    fn keeps_data(&self) -> bool {
        self.is_node() || matches!(self, Self::Store(_))
    }

    /// Returns whether the command uses a cluster. Other commands need no multi-threaded runtime.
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

/// The number of Tokio worker threads. They only send and receive messages; formulas run on the executors' threads.
const RUNTIME_THREADS: usize = 2;
/// The default log level of client commands: only errors that a person must act on.
const LOG_LEVEL: &str = "error";
/// The default log level of client commands on a terminal. It includes the warnings of object storage, which tell the
/// user why a command stalls.
const WATCHED_LOG_LEVEL: &str = "error,quipu_node::objects=warn";

/// Runs the command line.
pub(crate) fn main(version: &'static str) -> ExitCode {
    completions::answer_shell();
    if let Some((globals, command)) = common::parse() {
        let command = match command {
            CommonCommand::Eval(args) => Command::Eval(*args),
            CommonCommand::Map(args) => Command::Map(args),
            CommonCommand::Sweep(args) => Command::Sweep(*args),
            CommonCommand::Sample(args) => Command::Sample(*args),
            CommonCommand::Submit(args) => Command::Submit(args),
        };
        return start(Cli { globals, command });
    }
    // Building or freeing clap's command tree takes longer than evaluating a formula, so build the tree once and leak
    // it.
    let commands = Box::leak(Box::new(Cli::command().version(version)));
    let arguments = argv::mark_formulas(std::env::args_os(), commands);
    let matches = commands.try_get_matches_from_mut(&arguments);
    let cli = match matches
        .and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(commands)))
    {
        Ok(cli) => cli,
        Err(error) => {
            if error.use_stderr() && error.kind() != ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
                refusal::log(&arguments, &error);
            }
            let exit_code = u8::try_from(error.exit_code()).unwrap_or(Exit::Usage as u8);
            // clap also reports help and version as errors. A write error, such as a closed pipe, is ignored.
            let _ = match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => help::print(arguments),
                ErrorKind::UnknownArgument if argv::refuses_submit_output(&arguments, &error) => {
                    let failure = Failure::usage("this submitted job has no output file, so there is no option -o");
                    failure::print(
                        &failure.hint("fetch its result with: quipu job result ID -o FILE"),
                        &mut io::stderr(),
                        false,
                    );
                    Ok(())
                }
                _ => refusal::with_tip(error).print(),
            };
            return ExitCode::from(exit_code);
        }
    };
    start(cli)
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
    match run(cli, &ui) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure::print(&failure, &mut io::stderr(), ui.colour);
            ExitCode::from(failure.exit as u8)
        }
    }
}

fn run(cli: Cli, ui: &Terminal) -> Result<(), Failure> {
    let (sources, loaded) = cli.load_config()?;
    match cli.command {
        Command::Map(_) => {
            let memory_bytes_max = loaded.config.worker.memory_bytes_max;
            heap::keep_freed_buffers(memory_bytes_max);
            // Huge pages also hold memory that is unused or freed, which a configured limit does not allow for.
            if memory_bytes_max == 0 {
                quipu_alloc::use_huge_pages();
            }
        }
        Command::Worker(_) => heap::keep_freed_buffers(0),
        _ => {}
    }
    for warning in &loaded.warnings {
        ui.alert(warning);
    }
    let has_file = cli.command.is_node() && !matches!(cli.command, Command::Up(_));
    start_log(&loaded, cli.command.is_node(), has_file, ui)?;
    if cli.command.keeps_data() {
        // Jobs, results and secrets are private, so only the owner may access files created from now on.
        umask(Mode::S_IRWXG | Mode::S_IRWXO);
    }
    let logs_failure = loaded.config.log.format == LogFormat::Json && !cli.command.is_node();
    let log = |failure: &Failure| {
        if logs_failure {
            log_failure(failure);
        }
    };
    let context = Context::new(loaded, sources, ui, &cli.globals);
    if let Command::Eval(args) = &cli.command
        && let Some(result) = args.run_directly(&context)
    {
        // Skip the destructors: the process is about to exit, and their code is not paged in yet.
        std::mem::forget((cli, context));
        return result.inspect_err(log);
    }
    run_async(cli, context, ui).inspect_err(log)
}

fn log_failure(failure: &Failure) {
    let (code, exit_code) = (failure.code.as_deref(), failure.exit as u8);
    tracing::error!(code, exit_code, error = failure.message.as_str(), "command failed");
}

// This function is not inlined, because the command's future takes tens of kilobytes of stack. Inlining would cause
// page faults for that stack even in a `quipu eval` that needs no runtime.
#[inline(never)]
fn run_async(cli: Cli, mut context: Context, ui: &Terminal) -> Result<(), Failure> {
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
    // `command::begin` starts the telemetry export only for client commands. A node starts it later, once the node
    // knows its ID.
    let mut span = {
        let _within = runtime.enter();
        command::begin(context.config(), &cli.command)?
    };
    context.trace = span.context().unwrap_or(context.trace);
    // Each function that takes the large future by value would copy it to new pages of the stack.
    let running = Box::pin(cli.command.run(&context));
    let result = runtime.block_on(context.signals.supervise(running)).and_then(|()| ui.check_strict());
    command::end(&mut span, &result);
    drop(span);
    telemetry::export::stop();
    // Do not wait for the runtime's threads: one may still be reading standard input, and must not delay the exit.
    runtime.shutdown_background();
    result
}

fn start_log(loaded: &Loaded, is_node: bool, has_file: bool, ui: &Terminal) -> Result<(), Failure> {
    // A client command ignores a log level that comes from a profile, so that the events of its embedded cluster are
    // not logged.
    let source = loaded.source("log.level");
    let chosen = source != "default" && !source.starts_with("profile ");
    let own = if ui.takes_notes() { WATCHED_LOG_LEVEL } else { LOG_LEVEL };
    let level = if chosen || is_node { &loaded.config.log.level } else { own };
    let mut log = loaded.config.log.clone();
    // Only masters and workers write to the log file. Client commands log to standard error for their user, and so does
    // `quipu up`, which shows the logs of its nodes there.
    log.file = log.file.filter(|path| has_file && path != Path::new(serve::STDIN));
    telemetry::init(&log, level).map_err(|error| Failure::new(Exit::Config, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::{Cli, argv};
    use clap::CommandFactory;

    fn marked(arguments: &[&str]) -> Vec<bool> {
        let arguments = arguments.iter().map(std::ffi::OsString::from);
        argv::mark_formulas(arguments, &Cli::command())
            .iter()
            .map(|a| argv::misplaced(&a.to_string_lossy()).is_some())
            .collect()
    }

    #[test]
    fn formulas_are_distinguished_from_options() {
        for (argument, formula) in [
            ("-2^2", true),
            ("-(x)", true),
            ("-x", true),
            ("-f(3)", true),
            ("-vx=f(3)", false),
            ("--1", true),
            ("1 - 2", false),
            ("-", false),
            ("-Ojson", false),
            ("-vx=3", false),
            ("-q", false),
            ("-h", false),
            ("--quite", false),
            ("--output=x", false),
        ] {
            assert_eq!(marked(&["quipu", "eval", argument]), [false, false, formula], "{argument}");
        }
        assert!(marked(&["quipu", "-q", "sweep", "-x", "--over", "x=1"])[3]);
        assert_eq!(marked(&["quipu", "submit", "eval", "-2", "-q"]), [false, false, false, true, false]);
        assert_eq!(marked(&["quipu", "submit", "sweep", "-x", "--cron", "x"])[3..], [true, false, false]);
    }

    #[test]
    fn no_option_receives_the_escape_of_a_minus_sign() {
        let (root, mut built) = (Cli::command(), Cli::command());
        built.build();
        let mut pending = vec![(vec!["quipu"], &built)];
        while let Some((path, command)) = pending.pop() {
            pending.extend(command.get_subcommands().map(|own| ([&path[..], &[own.get_name()]].concat(), own)));
            let escaped = |rest: &[&str]| argv::mark_formulas(path.iter().chain(rest).map(Into::into), &root);
            if escaped(&["-1"])[path.len()] == "-1" {
                continue;
            }
            for option in command.get_arguments() {
                let longs = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
                let shorts = option.get_short().into_iter().chain(option.get_all_short_aliases().unwrap_or_default());
                let shorts = shorts.flat_map(|short| [format!("-{short}"), format!("-q{short}")]);
                for name in longs.map(|long| format!("--{long}")).chain(shorts) {
                    let expected = if option.get_action().takes_values() { format!("{name}=-1") } else { name.clone() };
                    assert_eq!(escaped(&[&name, "-1"])[path.len()], *expected, "{path:?}");
                }
            }
        }
    }

    #[test]
    fn leading_minus_is_escaped_only_where_a_formula_is_expected() {
        assert_eq!(marked(&["quipu", "eval", "--", "-2"]), [false; 4]);
        assert_eq!(marked(&["quipu", "job", "show", "-2"]), [false; 4]);
        assert_eq!(marked(&["quipu", "-2"]), [false; 2]);
        assert_eq!(marked(&["quipu", "job", "list", "--name", "eval", "-n", "5"]), [false; 7]);
    }

    #[test]
    fn command_definitions_pass_the_assertions_of_clap() {
        Cli::command().debug_assert();
    }

    #[test]
    fn all_commands_are_fully_documented() {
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
