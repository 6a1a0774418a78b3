//! Shell completion. The script that `quipu completions` prints runs this program at each Tab. Jobs, nodes, schedules
//! and tokens are completed by querying the cluster.

use super::{Cli, Terminal, cluster};
use crate::failure::Failure;
use clap::{Arg, Args, Command, CommandFactory, Parser};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate, Shell};
use quipu_api::service::{JobQuery, JobService, JobState, NodeState, ServiceError};
use quipu_calc::formula::FUNCTIONS;
use quipu_node::config::{ConfigSources, Contexts};
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

/// The environment variable that the completion script sets to the name of its shell.
const VARIABLE: &str = "_QUIPU_COMPLETE";
/// Timeout of a completion's query to the cluster.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Number of most recent jobs offered as candidates.
const JOBS_MAX: usize = 30;

/// Print a completion script for a shell
///
/// The script completes commands, options and values, and queries the cluster for jobs, nodes, schedules and tokens.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu completions bash > ~/.local/share/bash-completion/completions/quipu
  echo 'source <(quipu completions zsh)' >> ~/.zshrc
  quipu completions fish > ~/.config/fish/completions/quipu.fish")]
pub(crate) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

impl CompletionsArgs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let shells = Shells::builtins();
        let shell = shells.completer(&self.shell.to_string());
        let shell = shell.ok_or_else(|| Failure::usage(format!("there are no completions for {}", self.shell)))?;
        shell
            .write_registration(VARIABLE, "quipu", "quipu", "quipu", &mut io::stdout())
            .map_err(|error| Failure::write(&error, &"standard output"))
    }
}

/// Prints the completions and exits, if a completion script started this process. Must be called before any other
/// thread starts.
pub(super) fn answer_shell() {
    // Check the variable before calling `CompleteEnv::complete`, which checks it only after setup work that would slow
    // down every command.
    if std::env::var_os(VARIABLE).is_some() {
        CompleteEnv::with_factory(|| with_candidates(Cli::command(), "")).var(VARIABLE).complete();
    }
}

/// Adds completion candidates to `command` and its subcommands. `family` is the name of its top-level command.
fn with_candidates(command: Command, family: &str) -> Command {
    command.mut_args(|option| offer(option, family)).mut_subcommands(|inner| {
        let family = if family.is_empty() { inner.get_name() } else { family }.to_owned();
        with_candidates(inner, &family)
    })
}

fn offer(option: Arg, family: &str) -> Arg {
    let value = option.get_value_names().and_then(<[_]>::first).map_or("", |name| name.trim_end_matches(",.."));
    let list: fn() -> Vec<String> = match (family, option.get_id().as_str(), value) {
        (_, _, "JOB") => || [words(["last", "all"]), ask(jobs)].concat(),
        (_, _, "SCHEDULE") => || ask(schedules),
        (_, _, "NODE") => {
            || ask(async |service| Ok(service.nodes().await?.iter().map(|node| node.id.to_string()).collect()))
        }
        (_, _, "TOKEN") => {
            || ask(async |service| Ok(service.tokens().await?.iter().map(|one| one.id.to_string()).collect()))
        }
        ("function", "name", _) => || {
            ask(async |service| Ok(service.functions(None).await?.into_iter().map(|function| function.name).collect()))
        },
        ("functions", "name", _) => || {
            let windows = quipu_calc::formula::WINDOW_FUNCTIONS.iter().map(|function| function.name);
            words(FUNCTIONS.iter().map(|function| function.name).chain(windows))
        },
        ("node", _, "STATE") => || words(NodeState::ALL.map(NodeState::name)),
        (_, _, "STATE") => || words(JobState::ALL.map(JobState::name)),
        (_, _, "ROLE") if option.get_possible_values().is_empty() => || words(["read", "submit", "operate"]),
        (_, _, "LEVEL") => || words(["off", "error", "warn", "info", "debug", "trace"]),
        (_, "profile", _) => || words(["dev", "prod"]),
        (_, "context", _) | ("context", "name", _) => || {
            Contexts::from_sources(&ConfigSources::from_process()).map(|contexts| contexts.names()).unwrap_or_default()
        },
        (_, "reduce", _) => {
            // The second paragraph of the option's help lists the reductions.
            let help = option.get_long_help().map(ToString::to_string).unwrap_or_default();
            let calls = help.split("\n\n").nth(1).unwrap_or_default().split_whitespace();
            let names = words(calls.filter_map(|call| call.split('(').next()));
            return option.value_delimiter(',').add(ArgValueCandidates::new(move || candidates(names.clone())));
        }
        // With --set or --reduce, this positional argument is the table rather than a formula.
        ("map" | "submit" | "plot", "formula", _) => return option.value_hint(clap::ValueHint::AnyPath),
        _ => return option,
    };
    option.add(ArgValueCandidates::new(move || candidates(list())))
}

fn words<'w>(words: impl IntoIterator<Item = &'w str>) -> Vec<String> {
    words.into_iter().map(str::to_owned).collect()
}

/// Turns words into candidates, without duplicates. Other users choose the names and a shell inserts them unquoted, so
/// words with special characters are dropped.
fn candidates(words: Vec<String>) -> Vec<CompletionCandidate> {
    let is_plain = |word: &String| {
        word.starts_with(char::is_alphanumeric) && word.chars().all(|c| c.is_alphanumeric() || "-_.:".contains(c))
    };
    let mut seen = BTreeSet::new();
    words.into_iter().filter(|word| is_plain(word) && seen.insert(word.clone())).map(Into::into).collect()
}

type Words = Result<Vec<String>, ServiceError>;

async fn jobs(service: &dyn JobService) -> Words {
    let jobs = service.jobs(JobQuery { limit: JOBS_MAX, newest_first: true, ..JobQuery::default() }).await?;
    Ok(jobs.into_iter().flat_map(|job| [Some(job.id.to_string()), job.name]).flatten().collect())
}

async fn schedules(service: &dyn JobService) -> Words {
    let schedules = service.schedules(None).await?;
    Ok(schedules.into_iter().flat_map(|one| [Some(one.id.to_string()), one.spec.job.name]).flatten().collect())
}

/// Sends `question` to the cluster that the partly typed command line would use, and returns the completion candidates.
/// On any error, returns no candidates and prints nothing.
fn ask(question: impl AsyncFnOnce(&dyn JobService) -> Words) -> Vec<String> {
    let answer = async {
        let cli = Cli::try_parse_from([words(["quipu", "status", "--quiet"]), typed_globals()].concat()).ok()?;
        let config = cli.load_config().ok()?.1.config;
        config.client.cluster.as_ref()?;
        let trace = quipu_node::telemetry::new_trace(0.0);
        let cluster = cluster::open(&config, Terminal::detect(&cli.globals), trace).await.ok()?;
        tokio::time::timeout(TIMEOUT, question(&**cluster.parts())).await.ok()?.ok()
    };
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return Vec::new() };
    let words = runtime.block_on(answer);
    runtime.shutdown_background();
    words.unwrap_or_default()
}

/// Returns the global options of the command line being typed, with their values.
fn typed_globals() -> Vec<String> {
    // Bash splits words at equals signs and at the colons of a URL, so join them again.
    let line: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let line = line.join("\0").replace("\0:\0", ":").replace("\0=\0", "=");
    let root = Cli::command();
    let globals = root.get_arguments().filter(|option| option.get_action().takes_values()).filter_map(Arg::get_long);
    let typed = |name: &str| {
        let (_, rest) = ['\0', '='].iter().find_map(|sign| line.split_once(&format!("\0--{name}{sign}")))?;
        Some(format!("--{name}={}", rest.split('\0').next()?))
    };
    globals.filter_map(typed).collect()
}
