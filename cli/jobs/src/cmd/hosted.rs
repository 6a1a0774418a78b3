//! Runs a command within another program, and returns its output as values. It prints nothing and handles no signal.

use crate::cmd::host::{CommandHost, RowLayout};
use crate::cmd::job::result::ResultArgs;
use crate::cmd::{Context, Globals, Session, Terminal, map, partitions, sample, submit, sweep, workbook};
use crate::failure::{Exit, Failure};
use crate::output::capture::{Capture, CapturedOutput};
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use clap::{Parser, Subcommand};
use futures_util::StreamExt;
use quipu_api::service::JobView;
use quipu_dataset::encode::{decode_arrow, reduction_columns};
use quipu_node::config::ContextUse;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, ResultFormat, TableColumn};
use std::ffi::OsString;
use std::sync::Arc;

#[derive(Parser)]
#[command(no_binary_name = true)]
struct HostedLine {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    command: HostedCommand,
}

#[derive(Subcommand)]
enum HostedCommand {
    Map(Box<map::MapArgs>),
    /// Like `map`, with the partial of its aggregates as output.
    Partial(Box<map::MapArgs>),
    Sweep(Box<sweep::SweepArgs>),
    Sample(Box<sample::SampleArgs>),
    Run(Box<workbook::WorkbookArgs>),
    #[command(subcommand)]
    Submit(Box<submit::SubmitCommand>),
    Result(ResultArgs),
    Show {
        job: u64,
    },
    Wait {
        job: u64,
    },
    Cancel {
        job: u64,
    },
}

/// The output of a command.
pub enum HostedOutput {
    /// It has written files.
    Written,
    /// Output in the format that its options name, or a partial.
    Bytes(Vec<u8>),
    Rows(SchemaRef, Vec<RecordBatch>, Option<RowLayout>),
    /// The JSON document of aggregates, and the types of those that have one.
    Aggregates(Vec<u8>, Vec<TableColumn>),
    Job(Box<JobView>),
}

impl HostedOutput {
    pub(super) fn of_results(spec: &JobSpec, bytes: Vec<u8>, layout: Option<RowLayout>) -> Result<Self, Failure> {
        if spec.result_format() == ResultFormat::Json {
            return Ok(Self::Aggregates(bytes, reduction_columns(spec, &FormulaLimits::CEILING)));
        }
        let (types, batches) =
            decode_arrow(bytes).map_err(|error| Failure::new(Exit::Internal, format!("read results: {error}")))?;
        Ok(Self::Rows(types, batches, layout))
    }
}

/// Runs the command of these arguments on this thread. No thread outlives it for long, so the host may fork afterwards.
// Only the caller compiles an inline function. The binary has its own copy of every command.
#[inline]
pub fn run(arguments: Vec<OsString>, host: &Arc<CommandHost>) -> Result<HostedOutput, Failure> {
    let HostedLine { globals, command } = HostedLine::try_parse_from(arguments).map_err(usage_failure)?;
    let mut context = context_of(&globals, host)?;
    if command.may_have_lookups() {
        context.fit_limits_to_machine();
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(Exit::Internal, format!("start the runtime: {error}")))?;
    let capture = Capture::default();
    let outcome = runtime.block_on(context.signals.supervise(command.run(&context, host, capture.clone())));
    runtime.block_on(host.stop_clusters());
    runtime.shutdown_background();
    outcome.and_then(|()| context.ui.check_strict())?;
    match capture.take() {
        CapturedOutput { bytes: Some(bytes), spec: Some(spec) } => {
            HostedOutput::of_results(&spec, bytes, host.layout.get().cloned())
        }
        CapturedOutput { bytes: Some(bytes), spec: None } => Ok(HostedOutput::Bytes(bytes)),
        _ => Ok(host.job.get().cloned().map(Box::new).map_or(HostedOutput::Written, HostedOutput::Job)),
    }
}

fn usage_failure(error: clap::Error) -> Failure {
    let text = error.to_string();
    let problem = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
    let hint = error.get(clap::error::ContextKind::SuggestedArg).map(|option| format!("did you mean {option}?"));
    Failure { hint, ..Failure::usage(problem) }
}

fn context_of(globals: &Globals, host: &Arc<CommandHost>) -> Result<Context, Failure> {
    let is_remote = host.options.is_remote;
    let (sources, mut loaded) =
        globals.load(if is_remote { ContextUse::OrLocal } else { ContextUse::Never }, &|_| {})?;
    loaded.config.client.cluster.take_if(|_| !is_remote);
    let ui = Terminal {
        stdout_terminal: false,
        stderr_terminal: false,
        host: Some(Arc::clone(host)),
        ..Terminal::detect(globals)
    };
    loaded.warnings.iter().for_each(|warning| ui.alert(warning));
    host.options.warnings.iter().for_each(|warning| ui.warn(warning));
    let trace = quipu_node::telemetry::new_trace(loaded.config.telemetry.sample_ratio);
    let context = Context { loaded, sources, ui, config_file: None, trace, signals: host.signals.clone() };
    if is_remote {
        context.require_cluster()?;
    }
    Ok(context)
}

impl HostedCommand {
    fn may_have_lookups(&self) -> bool {
        match self {
            Self::Map(args) | Self::Partial(args) => args.may_have_lookups(),
            Self::Sweep(args) => args.may_have_lookups(),
            Self::Sample(args) => args.may_have_lookups(),
            _ => matches!(self, Self::Run(_)),
        }
    }

    async fn run(self, context: &Context, host: &CommandHost, capture: Capture) -> Result<(), Failure> {
        match self {
            Self::Map(mut args) => {
                args.output.capture = Some(capture);
                args.run(context).await
            }
            Self::Partial(args) => {
                capture.commit(partitions::partial(*args, context).await?);
                Ok(())
            }
            Self::Sweep(mut args) => {
                args.output.capture = Some(capture);
                args.run(context).await
            }
            Self::Sample(mut args) => {
                args.output.capture = Some(capture);
                args.run(context).await
            }
            Self::Run(mut args) => {
                args.output.capture = Some(capture);
                args.vars.extend(host.options.variables.iter().cloned());
                args.run(context).await
            }
            Self::Submit(command) => command.run(context).await,
            Self::Result(mut args) => {
                args.output.capture = Some(capture);
                args.run(&Session::open(context).await?).await
            }
            Self::Show { job } | Self::Wait { job } | Self::Cancel { job } => {
                let service = Session::open(context).await?.service;
                if matches!(self, Self::Cancel { .. }) {
                    service.cancel(JobId(job)).await?;
                }
                let mut view = service.job(JobId(job)).await?;
                while !matches!(self, Self::Show { .. }) && !view.state.is_final() {
                    let mut progress = context.ui.progress(false);
                    let mut views = service.watch(view.id).await?;
                    while let Some(view) = views.next().await {
                        progress.update(&view);
                    }
                    view = service.job(view.id).await?;
                }
                host.job.get_or_init(|| view);
                Ok(())
            }
        }
    }
}
