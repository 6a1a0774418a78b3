//! Runs a command on a thread of its own, so that Python can show its progress and handle Ctrl-C.

use crate::arrow::{ArrowStream, TablePath};
use crate::error::{invalid, raised};
use crate::keywords::{KeywordValue, Keywords};
use crate::morsels::lock;
use crate::pool::assisted;
use crate::query::CallInputs;
use crate::take::KeptRows;
use crate::{call, scalar};
use arrow_array::RecordBatch;
use arrow_schema::{ArrowError, Schema};
use arrow_select::concat::concat_batches;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::pybacked::{PyBackedBytes, PyBackedStr};
use quipu_run::failure::{Exit, Failure};
use quipu_run::host::{ColumnCaveat, CommandHost, HostOptions, ReportedProgress, RowLayout};
use quipu_run::hosted::{self, CollectedRows, HostedCommand, HostedOutput};
use quipu_run::in_memory::{self, column_needs, plain_query};
use quipu_run::{ClientOptions, partitions};
use quipu_spec::error::{Code, ServiceError};
use quipu_spec::job::OnError;
use quipu_spec::query::Query;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The stack size of a command's thread. It matches the main thread's stack, on which the `quipu` binary runs commands.
const STACK_BYTES: usize = 8 << 20;
/// How long a brief job is attempted on the caller's thread, which cannot handle Ctrl-C meanwhile. Another thread
/// would cost more than most such jobs.
const BRIEF_TIMEOUT: Duration = Duration::from_millis(100);
/// The row limit of a brief job that sorts, groups or joins. The run time of such a job is hard to estimate.
const BRIEF_ROWS_MAX: u64 = 32_768;
/// The row limit of any other brief job.
const BRIEF_STREAMED_ROWS_MAX: u64 = 4 << 20;

/// The fields of a [`ColumnCaveat`], in declaration order.
type CaveatFields = (Option<String>, String, String, bool, bool);

/// A command whose arguments are valid. Its table need not exist yet.
#[pyclass(module = "quipu._native")]
pub(crate) struct ParsedCommand {
    /// `None` once the command has been started on a cluster.
    command: Option<HostedCommand>,
    client: ClientOptions,
}

impl ParsedCommand {
    fn query(&self) -> Option<&Query> {
        self.command.as_ref()?.query()
    }
}

#[pymethods]
impl ParsedCommand {
    #[new]
    fn new(
        command: String,
        first: Option<OsString>,
        paths: Vec<PathBuf>,
        keywords: BTreeMap<String, Option<Vec<KeywordValue>>>,
        lookups: Vec<(String, PathBuf, String)>,
        variables: Vec<(String, Bound<'_, PyAny>)>,
    ) -> PyResult<Self> {
        let convert = |(name, value): (String, Bound<'_, PyAny>)| match scalar::from_python(&name, &value)? {
            Some(value) => Ok((name, value)),
            None => Err(invalid(Code::WrongVariableType, format!("var: {name} must be a single value or a tuple"))),
        };
        let variables = variables.into_iter().map(convert).collect::<PyResult<_>>()?;
        let inputs = CallInputs { paths, variables, lookups };
        let (command, client) = call::command(&command, first, inputs, Keywords::new(keywords)).map_err(raised)?;
        Ok(Self { command: Some(command), client })
    }

    /// Whether the command can be attempted without a cluster.
    #[getter]
    fn is_plain(&self) -> bool {
        self.command.as_ref().and_then(plain_query).is_some()
    }

    #[getter]
    fn reduces(&self) -> bool {
        self.query().is_some_and(Query::reduces)
    }

    /// Whether the output has only the input columns that the command names.
    #[getter]
    fn selects(&self) -> bool {
        self.query().is_some_and(|query| !query.select.is_empty())
    }

    /// Whether the output has the rows in which the condition fails.
    #[getter]
    fn keeps_failed_conditions(&self) -> bool {
        self.query().is_some_and(|query| query.filter.is_some() && query.on_error == OnError::Null && !query.reduces())
    }

    /// Returns the `ColumnNeed` of each column that the command may refer to, or `None` if it needs whole rows.
    fn column_needs(&self, names: Vec<PyBackedStr>) -> Option<BTreeMap<usize, u8>> {
        let needs = column_needs(self.query()?, &Vec::from_iter(names.iter().map(|name| &**name)));
        Some(needs.into_iter().map(|(index, need)| (index, need as u8)).collect())
    }
}

/// The output of a command, or `None` if an attempt without a cluster has given up.
type Outcome = Result<Option<HostedOutput>, Failure>;

#[pyclass(frozen, module = "quipu._native")]
pub(crate) struct RunningCommand {
    host: Arc<CommandHost>,
    outcome: Mutex<Receiver<Outcome>>,
}

#[pymethods]
impl RunningCommand {
    #[new]
    #[allow(clippy::too_many_arguments, reason = "Python passes them as keywords")]
    fn new(
        py: Python<'_>,
        parsed: &mut ParsedCommand,
        attempted: Option<&Bound<'_, TablePath>>,
        is_remote: bool,
        token: Option<String>,
        is_in_memory: bool,
        keeps_input: bool,
        numbers_rows: bool,
        is_partition: bool,
        warnings: Vec<String>,
        caveats: Vec<CaveatFields>,
    ) -> PyResult<Self> {
        let caveat = |(lookup, column, message, is_error, applies_to_text): CaveatFields| ColumnCaveat {
            lookup,
            column,
            message,
            is_error,
            applies_to_text,
        };
        let caveats = caveats.into_iter().map(caveat).collect();
        let options =
            HostOptions { is_remote, token, is_in_memory, keeps_input, numbers_rows, is_partition, warnings, caveats };
        let (sender, outcome) = channel();
        let table = attempted.and_then(|path| path.get().attached());
        let command = if table.is_some() { None } else { parsed.command.take() };
        let (plain, client) = (parsed.command.as_ref().and_then(plain_query).zip(table), &parsed.client);
        if let Some((query, table)) = plain.clone().filter(|(query, table)| may_be_brief(query, table.rows())) {
            let host = Arc::new(CommandHost::with_deadline(options.clone(), Instant::now() + BRIEF_TIMEOUT));
            let attempt = AssertUnwindSafe(|| in_memory::attempt(query, table, client, &host, on_pool));
            let output = py.detach(|| catch_unwind(attempt).ok().flatten());
            if output.is_some() || !host.needs_more_time() {
                drop(sender.send(Ok(output)));
                return Ok(Self { host, outcome: Mutex::new(outcome) });
            }
        }
        let host = Arc::new(CommandHost::new(options));
        let shared = Arc::clone(&host);
        let (plain, client) = (plain.map(|(query, table)| (query.clone(), table)), client.clone());
        let run = move || match command {
            Some(command) => hosted::run(command, &client, &shared).map(Some),
            None => {
                Ok(plain.and_then(|(query, table)| in_memory::attempt(&query, table, &client, &shared, on_new_threads)))
            }
        };
        let started = new_thread().spawn(move || drop(sender.send(run())));
        started.map_err(|error| raised(Failure::new(Exit::Internal, format!("start a thread: {error}"))))?;
        Ok(Self { host, outcome: Mutex::new(outcome) })
    }

    /// Returns the kind of the output followed by its parts, or `None` if the command is still running.
    fn wait<'py>(&self, py: Python<'py>, milliseconds: u64) -> PyResult<Option<Bound<'py, PyAny>>> {
        match py.detach(|| lock(&self.outcome).recv_timeout(Duration::from_millis(milliseconds))) {
            Ok(Ok(Some(output))) => to_python(py, output).map(Some),
            Ok(Ok(None)) => ("declined",).into_bound_py_any(py).map(Some),
            Ok(Err(failure)) => Err(raised(failure)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => {
                Err(raised(ServiceError::new(Code::Panic, "the command crashed; please report it")))
            }
        }
    }

    fn interrupt(&self) {
        self.host.interrupt();
    }

    fn progress(&self) -> ReportedProgress {
        self.host.progress()
    }

    fn take_messages(&self) -> Vec<String> {
        self.host.take_messages()
    }
}

fn may_be_brief(query: &Query, rows: u64) -> bool {
    let is_streamed = !query.reduces() && query.sort.is_empty() && query.unique.is_none() && query.lookups.is_empty();
    rows <= if is_streamed { BRIEF_STREAMED_ROWS_MAX } else { BRIEF_ROWS_MAX }
}

fn new_thread() -> std::thread::Builder {
    std::thread::Builder::new().name("quipu".into()).stack_size(STACK_BYTES)
}

/// Spreads the shards of a job that runs on its caller's thread.
fn on_pool(others: usize, task: &(dyn Fn() + Sync)) {
    Python::attach(|py| assisted(py, others, task, |_| task()));
}

/// Runs the shards of a background job on new threads. The pool needs the interpreter, which the job may outlive.
fn on_new_threads(others: usize, task: &(dyn Fn() + Sync)) {
    std::thread::scope(|scope| {
        for _ in 0..others {
            // If a thread cannot start, the others do its work.
            let _ = new_thread().spawn_scoped(scope, task);
        }
        task();
    });
}

#[pyfunction]
pub(crate) fn merge_partials(
    py: Python<'_>,
    partials: Vec<PyBackedBytes>,
) -> PyResult<(Bound<'_, PyAny>, Vec<String>)> {
    let partials: Vec<&[u8]> = partials.iter().map(AsRef::as_ref).collect();
    let (output, warnings) = py.detach(|| partitions::merge(&partials)).map_err(raised)?;
    Ok((to_python(py, output)?, warnings))
}

fn to_python(py: Python<'_>, output: HostedOutput) -> PyResult<Bound<'_, PyAny>> {
    match output {
        HostedOutput::Written => ("written",).into_bound_py_any(py),
        HostedOutput::Bytes(bytes) => ("bytes", bytes).into_bound_py_any(py),
        HostedOutput::Rows(types, batches, None) => {
            ("rows", ArrowStream { types, batches }, None::<()>).into_bound_py_any(py)
        }
        HostedOutput::Rows(types, batches, Some(layout)) => {
            let rows = layout.has_row_numbers.then(|| KeptRows::from_result(&batches));
            let computed = py.detach(|| computed_columns(&types, &batches, &layout))?;
            ("rows", computed, (layout.columns, layout.new_names, rows, false)).into_bound_py_any(py)
        }
        HostedOutput::Collected(CollectedRows { batch, mask }, layout) => {
            let rows = mask.map(|mask| KeptRows::from_mask(mask, batch.num_rows()));
            let computed = computed_columns(&batch.schema(), &[batch], &layout)?;
            ("rows", computed, (layout.columns, layout.new_names, rows, true)).into_bound_py_any(py)
        }
        HostedOutput::Aggregates(document, columns) => {
            let types: Vec<_> = columns.into_iter().map(|column| (column.name, column.ty.name())).collect();
            ("aggregates", document, types).into_bound_py_any(py)
        }
        HostedOutput::Job(view) => ("job", serde_json::json!(view).to_string()).into_bound_py_any(py),
    }
}

/// Returns the computed columns of a result, as one batch if they fit.
fn computed_columns(types: &Schema, batches: &[RecordBatch], layout: &RowLayout) -> PyResult<ArrowStream> {
    let unreadable = |error: ArrowError| invalid(Code::UnreadableTable, error);
    let count = layout.columns.iter().filter(|input| input.is_none()).count();
    let (columns, batches) = (Vec::from_iter(0..count), if count == 0 { &[] } else { batches });
    let types = Arc::new(types.project(&columns).map_err(unreadable)?);
    let batches =
        batches.iter().map(|batch| batch.project(&columns)).collect::<Result<Vec<_>, _>>().map_err(unreadable)?;
    if batches.len() == 1 {
        return Ok(ArrowStream { types, batches });
    }
    Ok(ArrowStream { batches: concat_batches(&types, &batches).map_or(batches, |whole| vec![whole]), types })
}
