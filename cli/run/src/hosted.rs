//! Runs a command inside a host program such as Python, and returns the output as values. The command prints nothing
//! and installs no signal handler.

use crate::failure::{Exit, Failure};
use crate::host::{CommandHost, RowLayout};
use crate::output::capture::{Capture, CapturedOutput};
use crate::waiting::warn_while_blocked;
use crate::workbook::WorkbookCommand;
use crate::{
    ClientOptions, Context, EndCommand, OutputOptions, QueryRun, QuerySubmit, Session, Sources, Terminal, partitions,
    runner, shadowing,
};
use arrow_array::RecordBatch;
use arrow_buffer::BooleanBuffer;
use arrow_schema::SchemaRef;
use futures_util::StreamExt;
use quipu_api::service::JobView;
use quipu_dataset::encode::{decode_arrow, reduction_columns};
use quipu_node::config::{ContextUse, Loaded};
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobSpec, ResultFormat, TableColumn};
use quipu_spec::query::Query;
use std::sync::Arc;

/// A command from a host program.
pub enum HostedCommand {
    Run(Box<QueryRun>),
    /// Aggregates one partition of a table, and returns the partial result.
    Partial(Box<Query>),
    Workbook(Box<WorkbookCommand>),
    /// Submits a job. With an [`EndCommand`], also waits for the job to end.
    Submit(Box<QuerySubmit>, Option<EndCommand>),
    Result(JobId, OutputOptions),
    Show(JobId),
    Wait(JobId),
    Cancel(JobId),
}

/// The output of a command.
pub enum HostedOutput {
    /// The command wrote its output to files.
    Written,
    /// The output in the format that the command's options select, or the partial result of one partition.
    Bytes(Vec<u8>),
    Rows(SchemaRef, Vec<RecordBatch>, Option<RowLayout>),
    /// The rows of a job that has run without a cluster, and neither sorts nor limits them.
    Collected(CollectedRows, RowLayout),
    /// The aggregates as a JSON document, and the name and type of each aggregate whose value has a column type.
    Aggregates(Vec<u8>, Vec<TableColumn>),
    Job(Box<JobView>),
}

/// The rows of a job, in input order.
pub struct CollectedRows {
    /// The rows. Numeric columns share no memory with other columns, and a null float is stored as NaN.
    pub batch: RecordBatch,
    /// For each input row, whether it is in the output. This replaces the column of row numbers.
    pub mask: Option<BooleanBuffer>,
}

impl HostedOutput {
    pub(crate) fn from_results(spec: &JobSpec, bytes: Vec<u8>, layout: Option<RowLayout>) -> Result<Self, Failure> {
        if spec.result_format() == ResultFormat::Json {
            return Ok(Self::Aggregates(bytes, reduction_columns(spec, &FormulaLimits::CEILING)));
        }
        let (types, batches) =
            decode_arrow(bytes).map_err(|error| Failure::new(Exit::Internal, format!("read results: {error}")))?;
        Ok(Self::Rows(types, batches, layout))
    }
}

/// Runs a command on this thread. It uses process-wide locks and threads, so a process that is forked during or after a
/// command needs another instance of this library to run one.
// `#[inline]` defers code generation to the calling crate, so the `quipu` binary, which never calls this function, does
// not compile it.
#[inline]
pub fn run(command: HostedCommand, options: &ClientOptions, host: &Arc<CommandHost>) -> Result<HostedOutput, Failure> {
    let (sources, loaded) = load_config(options, host.options.is_remote)?;
    let ui = terminal_of(options, &loaded, host);
    let mut context = context_of(sources, loaded, ui, host);
    if host.options.is_remote {
        context.require_cluster()?;
    }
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
            HostedOutput::from_results(&spec, bytes, host.layout.get().cloned())
        }
        CapturedOutput { bytes: Some(bytes), spec: None } => Ok(HostedOutput::Bytes(bytes)),
        _ => Ok(host.job.get().cloned().map(Box::new).map_or(HostedOutput::Written, HostedOutput::Job)),
    }
}

pub(crate) fn load_config(globals: &ClientOptions, is_remote: bool) -> Result<(Sources, Loaded), Failure> {
    // `slots` is set afterwards, because a configuration without overrides loads much faster.
    let (sources, mut loaded) = ClientOptions { slots: None, ..globals.clone() }
        .load(if is_remote { ContextUse::OrLocal } else { ContextUse::Never }, &|_| {})?;
    loaded.config.worker.slots = globals.slots.unwrap_or(loaded.config.worker.slots);
    if !is_remote {
        loaded.config.client.cluster = None;
    }
    Ok((sources, loaded))
}

/// Returns a terminal that writes to `host`, and gives the warnings about the configuration and the arguments.
pub(crate) fn terminal_of(globals: &ClientOptions, loaded: &Loaded, host: &Arc<CommandHost>) -> Terminal {
    let ui = Terminal { host: Some(Arc::clone(host)), ..Terminal::plain(globals) };
    loaded.warnings.iter().for_each(|warning| ui.alert(warning));
    host.options.warnings.iter().for_each(|warning| ui.warn(warning));
    ui
}

pub(crate) fn context_of(sources: Sources, loaded: Loaded, ui: Terminal, host: &CommandHost) -> Context {
    let trace = quipu_node::telemetry::new_trace(loaded.config.telemetry.sample_ratio);
    Context { loaded, sources, ui, config_file: None, trace, signals: host.signals.clone() }
}

impl HostedCommand {
    /// Returns the query, unless the command has none, or needs whole rows of the table for its rejects.
    pub fn query(&self) -> Option<&Query> {
        match self {
            Self::Run(run) if !run.rejects.reads_table() => Some(&run.query),
            Self::Partial(query) => Some(query),
            Self::Submit(submit, _) => Some(&submit.query),
            _ => None,
        }
    }

    fn may_have_lookups(&self) -> bool {
        match self {
            Self::Run(run) => !run.query.lookups.is_empty(),
            Self::Partial(query) => !query.lookups.is_empty(),
            _ => matches!(self, Self::Workbook(_)),
        }
    }

    async fn run(self, context: &Context, host: &CommandHost, capture: Capture) -> Result<(), Failure> {
        let job = match self {
            Self::Run(mut run) => {
                shadowing::check_query(context, &run.query);
                run.output.capture = Some(capture);
                return run.run(context).await;
            }
            Self::Partial(query) => {
                shadowing::check_query(context, &query);
                return partitions::partial(*query, context).await.map(|bytes| capture.commit(bytes));
            }
            Self::Workbook(mut command) => {
                command.output.capture = Some(capture);
                return command.run(context).await;
            }
            Self::Result(job, output) => {
                let output = OutputOptions { capture: Some(capture), ..output };
                return output.write_result(&Session::open(context).await?, job).await;
            }
            Self::Submit(submit, on_end) => submitted(context, *submit, on_end).await?,
            Self::Show(job) => Session::open(context).await?.service.job(job).await?,
            Self::Wait(job) => ended(&Session::open(context).await?, job).await?,
            Self::Cancel(job) => {
                let session = Session::open(context).await?;
                session.service.cancel(job).await?;
                ended(&session, job).await?
            }
        };
        host.job.get_or_init(|| job);
        Ok(())
    }
}

async fn submitted(context: &Context, submit: QuerySubmit, on_end: Option<EndCommand>) -> Result<JobView, Failure> {
    shadowing::check_query(context, &submit.query);
    let (queue, options) = (submit.queue.clone(), submit.job.clone());
    let (session, spec) = submit.prepare(context).await?;
    let job = queue.submit(&session, spec, options.key(1), options.no_wait).await?;
    if let Some(on_end) = on_end {
        let last = tokio::select! {
            last = ended(&session, job.id) => last?,
            never = warn_while_blocked(&session, job.id) => match never {},
        };
        on_end.run(&session, &last).await;
        runner::verdict(&session, &last)?;
    }
    Ok(job)
}

/// Waits for the end of a job, and reports its progress.
async fn ended(session: &Session, job: JobId) -> Result<JobView, Failure> {
    let mut view = session.service.job(job).await?;
    while !view.state.is_final() {
        let mut progress = session.ui.progress(false);
        let mut views = session.service.watch(job).await?;
        while let Some(view) = views.next().await {
            progress.update(&view);
        }
        view = session.service.job(job).await?;
    }
    Ok(view)
}
