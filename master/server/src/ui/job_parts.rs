//! A job's formula, its intermediate representation and its settings.

use super::{format, job};
use maud::{Markup, html};
use quipu_api::detail::{FormulaPlanView, JobDetail};
use quipu_api::service::JobView;
use quipu_calc::calendar::{date_text, timestamp_text};
use quipu_calc::formula::shown_definition;
use quipu_calc::reduce::{aggregate_name, reduction_name};
use quipu_calc::source::{correlation_text, draw_text};
use quipu_spec::job::{
    Axis, AxisValues, DependencyEnd, FunctionSet, JobKind, JobSpec, OnError, RowFormat, SampleMethod, Scalar, SortKey,
    TableInput,
};
use quipu_spec::trace::trace_id_of;

const FORMULAS_SHOWN_MAX: usize = 20;
const VALUES_SHOWN_MAX: usize = 12;

pub(super) fn detail(view: &JobView, detail: &JobDetail) -> Markup {
    let spec = &detail.spec;
    html! {
        div.card {
            @match &spec.kind {
                JobKind::Eval { formulas } => { (several(formulas, detail.formulas)) }
                JobKind::Map { formula, condition, .. } => {
                    (named(spec, formula))
                    @if let Some(condition) = condition { p.note { "where" } (code(condition)) }
                }
                JobKind::Sweep { formula, .. } | JobKind::Sample { formula, .. } => { (named(spec, formula)) }
            }
            @for warning in &detail.warnings { p.note { strong { "Warning: " } (warning) } }
            @if let Some(form) = &detail.form { (typed(form, has_several_formulas(spec))) }
            (settings(view, spec))
        }
    }
}

fn code(formula: &str) -> Markup {
    html! { pre.formula { code { (formula) } } }
}

/// Renders a job's main formula and its named formulas, computed columns first.
fn named(spec: &JobSpec, formula: &str) -> Markup {
    let all =
        spec.set.iter().map(|formula| (formula, "column")).chain(spec.lets.iter().map(|formula| (formula, "let")));
    let more = (spec.set.len() + spec.lets.len()).saturating_sub(FORMULAS_SHOWN_MAX);
    html! {
        @if !formula.is_empty() { (code(formula)) }
        @if !(spec.set.is_empty() && spec.lets.is_empty()) {
            dl.settings {
                @for ((name, formula), what) in all.take(FORMULAS_SHOWN_MAX) {
                    (setting(name, html! { code { (formula) } @if what == "let" { " " span.tag { "let" } } }))
                }
            }
            @if more > 0 { p.note { "and " (format::count(more as u64)) " more formulas" } }
        }
    }
}

fn several(formulas: &[String], total: u64) -> Markup {
    let shown = formulas.len().min(FORMULAS_SHOWN_MAX);
    html! {
        @if total == 1 {
            @for formula in formulas { (code(formula)) }
        } @else {
            ol.formulas start="0" { @for formula in formulas.iter().take(FORMULAS_SHOWN_MAX) { li { code { (formula) } } } }
            @if total > shown as u64 { p.note { "The first " (shown) " of " (format::count(total)) " formulas." } }
        }
    }
}

/// Returns whether the job computes more than its main formula, and so has no single result type.
fn has_several_formulas(spec: &JobSpec) -> bool {
    !(spec.set.is_empty() && spec.lets.is_empty() && spec.by.is_empty() && spec.aggregates.is_empty())
        || matches!(spec.kind, JobKind::Map { condition: Some(_), .. })
}

fn typed(form: &FormulaPlanView, has_several: bool) -> Markup {
    html! {
        div.verdict {
            p.fine {
                @match &form.value_type {
                    _ if has_several => {}
                    Some(ty) => { span { "returns " span.tag { (ty) } } }
                    None => { span { "type depends on the row" } }
                }
                span.note { "estimated cost: " (format::short(form.cost_ns)) "\u{202f}ns per row on one core" }
            }
        }
        @if let Some(because) = &form.because { p.note { "evaluated row by row: " (because) } }
        @if !form.lines.is_empty() {
            details {
                summary { "Intermediate representation, " (form.lines.len().saturating_sub(1)) " instructions" }
                @if !form.columns.is_empty() {
                    p.note {
                        "Columns: "
                        @for (at, column) in form.columns.iter().enumerate() { @if at > 0 { ", " } (at) " is " code { (column) } }
                    }
                }
                pre.listing tabindex="0" role="region" aria-label="Intermediate representation" { code { (form.lines.join("\n")) } }
            }
        }
    }
}

fn settings(view: &JobView, spec: &JobSpec) -> Markup {
    html! {
        dl.settings {
            @match &spec.kind {
                JobKind::Eval { .. } => {}
                JobKind::Map { formula, name, schema, input, .. } => {
                    (setting("Table", match input {
                        TableInput::Shared { path, .. } => html! { code { (path) } },
                        TableInput::Dataset(dataset) => html! {
                            @if let [first, others @ ..] = &dataset.parts[..] {
                                code { (first.name) } @if !others.is_empty() { " and " (others.len()) " more" }
                            }
                        },
                        TableInput::Uploaded { digest } => html! { span title={ "BLAKE3 digest: " (digest) } { "uploaded file" } },
                    }))
                    (setting("Columns", html! {
                        ul.columns {
                            @for column in &schema.columns { li { code { (column.variable) } " " span.tag { (column.ty.name()) } } }
                        }
                    }))
                    @if !formula.is_empty() { (setting("Result", html! { code { (name) } })) }
                }
                JobKind::Sweep { formula, name, axes } => {
                    @for axis in axes { (setting("Axis", html! { code { (axis_text(axis)) } })) }
                    @if !formula.is_empty() { (setting("Result", html! { code { (name) } })) }
                }
                JobKind::Sample { formula, name, rows, seed, draws, correlations, method, .. } => {
                    (setting("Rows", html! { (format::count(*rows)) }))
                    @for draw in draws { (setting("Draw", html! { code { (draw_text(draw, VALUES_SHOWN_MAX)) } })) }
                    @if !correlations.is_empty() {
                        (setting("Correlations", html! {
                            @for (at, correlation) in correlations.iter().take(VALUES_SHOWN_MAX).enumerate() {
                                @if at > 0 { "; " }
                                code { (correlation_text(correlation)) }
                            }
                            @if correlations.len() > VALUES_SHOWN_MAX { " and " (correlations.len() - VALUES_SHOWN_MAX) " more" }
                        }))
                    }
                    @match method {
                        SampleMethod::Random => {}
                        SampleMethod::Latin => { (setting("Method", html! { "Latin hypercube" })) }
                        SampleMethod::Sobol => { (setting("Method", html! { "Sobol sequence" })) }
                    }
                    @if let Some(count) = spec.uncertainty.replicate_count() { (setting("Replicates", html! { (count) })) }
                    @if let Some(rule) = &spec.uncertainty.until { (setting("Until", html! { code { (rule.condition) } })) }
                    (setting("Seed", html! { (seed) }))
                    @if !formula.is_empty() { (setting("Result", html! { code { (name) } })) }
                }
            }
            @if !spec.select.is_empty() { (setting("Selected", html! { code { (spec.select.join(", ")) } })) }
            @for (name, value) in &spec.bindings { (setting("Variable", html! { code { (name) " = " (scalar(value)) } })) }
            @if spec.reduces() {
                (setting("Reduce", html! {
                    @for (at, reduction) in spec.reductions.iter().enumerate() {
                        @if at > 0 { ", " }
                        code { (reduction_name(reduction)) }
                    }
                    @for (at, aggregate) in spec.aggregates.iter().enumerate() {
                        @if at > 0 || !spec.reductions.is_empty() { ", " }
                        code { (aggregate_name(aggregate)) }
                    }
                    @if spec.uncertainty.sensitivity { "Sobol indices" }
                    @if spec.uncertainty.shows_errors() { " with errors" }
                    @if !spec.by.is_empty() { " by " code { (spec.by.join(", ")) } }
                    @if spec.exact { " (exact)" }
                }))
            }
            @if !spec.order_by.is_empty() { (setting("Window order", sort_keys(&spec.order_by))) }
            @if !spec.sort.is_empty() { (setting("Sort", sort_keys(&spec.sort))) }
            @if let Some(limit) = spec.limit { (setting("Limit", html! { (format::count(limit)) })) }
            @if let Some(sink) = &spec.sink {
                (setting("Output", html! { code { (sink.folder) } }))
                @if !sink.partition_by.is_empty() { (setting("Partitioned by", html! { code { (sink.partition_by.join(", ")) } })) }
            }
            @if !spec.reduces() || spec.sink.is_some() { (setting("Format", html! { (format_name(spec)) })) }
            (setting("Failed rows", html! {
                @match spec.on_error {
                    OnError::Fail => "fail the job",
                    OnError::Null => "become null",
                    OnError::Skip => "are skipped",
                }
            }))
            @match spec.symbols.functions {
                FunctionSet::All => {}
                FunctionSet::Math => { (setting("Functions", html! { "math set only" })) }
                FunctionSet::None => { (setting("Functions", html! { "none" })) }
            }
            @for definition in spec.symbols.definitions.iter().take(VALUES_SHOWN_MAX) {
                (setting("Function", html! { code { (shown_definition(definition)) } }))
            }
            @if let Some(ms) = spec.deadline_ms { (setting("Deadline", html! { (format::duration(ms)) })) }
            @if view.priority != 0 { (setting("Priority", html! { (view.priority) })) }
            @if spec.queue.retries > 0 { (setting("Retries", html! { (view.retries) " of " (spec.queue.retries) })) }
            @for (key, value) in &view.labels { (setting("Label", html! { code { (key) "=" (value) } })) }
            @if !view.after.is_empty() {
                (setting("After", html! {
                    @for (at, dependency) in view.after.iter().take(VALUES_SHOWN_MAX).enumerate() {
                        @if at > 0 { ", " }
                        (job::link(dependency.job))
                        @if dependency.on == DependencyEnd::Any { " (any outcome)" }
                    }
                    @if view.after.len() > VALUES_SHOWN_MAX { " and " (view.after.len() - VALUES_SHOWN_MAX) " more" }
                }))
            }
            @if let Some(job) = view.retry_of { (setting("Retry of", job::link(job))) }
            @if let Some(schedule) = view.schedule { (setting("Schedule", html! { a href={ "/jobs?schedule=" (schedule) } { (schedule) } })) }
            @if !view.namespace.is_default() { (setting("Namespace", html! { code { (view.namespace) } })) }
            @if let Some(owner) = view.owner {
                (setting("Owner", html! { a href={ "/jobs?owner=" (owner) } { "token " (owner) } }))
            }
            @let trace = trace_id_of(view.traceparent.as_deref());
            @if !trace.is_empty() { (setting("Trace", html! { code.trace { (trace) } })) }
        }
    }
}

fn setting(name: &str, value: Markup) -> Markup {
    html! { div { dt { (name) } dd { (value) } } }
}

fn sort_keys(keys: &[SortKey]) -> Markup {
    let text = |key: &SortKey| format!("{}{}", key.column, if key.descending { ":desc" } else { "" });
    html! { code { (keys.iter().map(text).collect::<Vec<_>>().join(", ")) } }
}

/// Returns the name of the format of the job's rows. If workers write them, the job's result only lists their files.
fn format_name(spec: &JobSpec) -> &'static str {
    match spec.format {
        _ if matches!(spec.kind, JobKind::Eval { .. }) => "JSON lines",
        RowFormat::Csv => "CSV",
        RowFormat::Ndjson => "JSON lines",
        RowFormat::Plain => "plain values",
        RowFormat::Parquet => "Parquet",
        RowFormat::Arrow => "Arrow",
    }
}

/// Formats a value as a literal of a formula.
fn scalar(value: &Scalar) -> String {
    match value {
        Scalar::Int(x) => x.to_string(),
        Scalar::Float(x) => format!("{x:?}"),
        Scalar::Boolean(x) => x.to_string(),
        Scalar::String(text) => format!("{text:?}"),
        Scalar::Tuple(values) => format!("({})", listed(values)),
        Scalar::Empty => "()".into(),
        Scalar::Date(days) => format!("date({:?})", date_text(*days)),
        Scalar::Timestamp(moment) => format!("timestamp({:?})", timestamp_text(*moment)),
        Scalar::Decimal(decimal) => format!("dec(\"{decimal}\")"),
    }
}

fn listed(values: &[Scalar]) -> String {
    let mut texts: Vec<String> = values.iter().take(VALUES_SHOWN_MAX).map(scalar).collect();
    if values.len() > VALUES_SHOWN_MAX {
        texts.push("…".into());
    }
    texts.join(", ")
}

/// Formats an axis in the syntax of the command line.
fn axis_text(axis: &Axis) -> String {
    let values = match &axis.values {
        AxisValues::IntRange { start, stop, step: 1 } => format!("{start}:{stop}"),
        AxisValues::IntRange { start, stop, step } => format!("{start}:{stop}:{step}"),
        AxisValues::FloatRange { start, stop, step } => {
            format!("{}:{}:{}", scalar(start), scalar(stop), scalar(step))
        }
        AxisValues::Linspace { start, stop, count } => format!("{}:{}/{count}", scalar(start), scalar(stop)),
        AxisValues::List(values) => listed(values),
    };
    format!("{} = {values}", axis.name)
}
