//! A preview of a job's results: the first rows, the reductions, and a plot where one is possible.

use super::estimates::Estimates;
use super::plot;
use super::{Ui, UiState, Who, format, layout};
use axum::extract::{Extension, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use maud::{Markup, html};
use quipu_api::service::JobView;
use quipu_calc::render::delimited::{CsvRewriter, FormulaCells, csv_delimiter};
use quipu_chart::{ChartKeys, charts_of};
use quipu_spec::dataset::{DatasetFile, ShardFiles};
use quipu_spec::job::{JobSpec, ResultFormat};
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

/// The content security policy of an HTML fragment. It may load nothing, since the page that embeds it has the styles.
const FRAGMENT_POLICY: &str = "default-src 'none'; frame-ancestors 'none'; base-uri 'none'";
pub(super) const PLOT_ROWS_MAX: u64 = 5_000;
/// Maximum bytes of a result that are read for a plot or a document.
const WHOLE_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes of a result that are read for its first rows.
const FIRST_BYTES_MAX: usize = 16 << 10;
const ROWS_SHOWN_MAX: usize = 20;
const FILES_SHOWN_MAX: usize = 10;
/// Timeout for reading the results, which are on disk.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// How the result of a job is presented.
#[derive(Default)]
struct PreviewPlan {
    /// The axes of the charts, if the rows are groups or the points of a small sweep.
    keys: Option<ChartKeys>,
    is_grouped: bool,
    /// The directory to which workers wrote the rows, if any. The result then lists their files.
    directory: Option<String>,
    estimates: Estimates,
    /// The delimiter of results in CSV, unless it is a comma.
    delimiter: Option<u8>,
}

impl PreviewPlan {
    fn new(view: &JobView, spec: &JobSpec) -> Self {
        let is_grouped = !spec.by.is_empty();
        let is_sweep = view.kind == "sweep" && view.rows_total.is_some_and(|rows| (2..=PLOT_ROWS_MAX).contains(&rows));
        let keys = (is_sweep || is_grouped).then(|| ChartKeys::from_spec(spec));
        let delimiter =
            Some(csv_delimiter(spec)).filter(|delimiter| view.format == ResultFormat::Csv && *delimiter != b',');
        let directory = spec.sink.as_ref().map(|sink| sink.folder.clone());
        Self { keys, is_grouped, directory, estimates: Estimates::new(&view.estimates), delimiter }
    }
}

pub(super) async fn fragment(State(ui): UiState, Extension(caller): Who, Path(id): Path<String>) -> Response {
    match ui.job(&caller, &id).await {
        Ok(view) => {
            let html = preview(&ui, &view).await;
            layout::respond(StatusCode::OK, &html, FRAGMENT_POLICY)
        }
        Err(error) => (StatusCode::NOT_FOUND, error.message).into_response(),
    }
}

pub(super) fn file_name(view: &JobView) -> String {
    let extension = match view.format {
        ResultFormat::Csv => "csv",
        ResultFormat::Ndjson => "ndjson",
        ResultFormat::Plain => "txt",
        ResultFormat::Json => "json",
        ResultFormat::Parquet => "parquet-parts",
        ResultFormat::Arrow => "arrows",
    };
    format!("quipu-job-{}.{extension}", view.id)
}

pub(super) async fn preview(ui: &Ui, view: &JobView) -> Markup {
    html! { div.card.results { (shown(ui, view).await) } }
}

async fn shown(ui: &Ui, view: &JobView) -> Markup {
    if !view.has_results() {
        return html! { p.note { "There are no results: the job is " (view.state.name()) "." } };
    }
    // Do not fetch the spec of an eval job: the spec can be large, and such a job has neither charts nor reductions.
    let detail = if view.kind == "eval" { None } else { ui.service.job_detail(view.id).await.ok() };
    if detail.is_none() && view.kind != "eval" {
        return html! { p.note { "The preview is unavailable. Reload the page to try again." } };
    }
    if let Some(warning) = detail.as_ref().and_then(|detail| quipu_api::client_rows::warning(view, &detail.spec)) {
        return html! { p.note { strong { "Warning: " } (warning) } };
    }
    let plan = detail.map(|detail| PreviewPlan::new(view, &detail.spec)).unwrap_or_default();
    let max = match view.format {
        ResultFormat::Parquet | ResultFormat::Arrow => {
            return html! { p.note { "Parquet and Arrow results have no preview. Download them instead." } };
        }
        ResultFormat::Json => WHOLE_BYTES_MAX,
        ResultFormat::Csv | ResultFormat::Ndjson if plan.keys.is_some() || plan.directory.is_some() => WHOLE_BYTES_MAX,
        _ => FIRST_BYTES_MAX,
    };
    let permit = ui.permits.take(Some(&view.namespace)).await;
    let Ok(Some((bytes, whole))) = timeout(READ_TIMEOUT, read(ui, view, max)).await else {
        return html! { p.note { "The preview is unavailable. Download the results instead." } };
    };
    let format = view.format;
    let drawn = permit.run(move || drawn(&bytes, whole, format, &plan)).await;
    drawn.unwrap_or_else(|error| html! { p.error { (error.message) } })
}

/// Renders `bytes`, the beginning of a result, as rows. Adds charts if `whole` says that `bytes` is the entire result.
fn drawn(bytes: &[u8], whole: bool, format: ResultFormat, plan: &PreviewPlan) -> Markup {
    let converted = plan.delimiter.map(|delimiter| with_commas(bytes, delimiter));
    let bytes = converted.as_deref().unwrap_or(bytes);
    let text = String::from_utf8_lossy(bytes);
    if let Some(listed) = plan.directory.as_ref().and_then(|directory| files(&text, whole, directory)) {
        return listed;
    }
    let estimates = &plan.estimates;
    let rows = match format {
        ResultFormat::Json => return document(&text, estimates),
        ResultFormat::Ndjson => objects(&text, whole, estimates),
        format => first_lines(&text, whole, format == ResultFormat::Csv, estimates),
    };
    let can_plot = plan.keys.is_some() && whole && text.lines().count() as u64 <= PLOT_ROWS_MAX + 1;
    let keys = if can_plot { plan.keys.as_ref() } else { None };
    let charts = keys.and_then(|keys| charts_of(bytes, format, keys).ok()).unwrap_or_default();
    let figures = html! { @for chart in &charts { (plot::figure(chart)) } };
    html! {
        @if plan.is_grouped {
            div.groups { (rows) (estimates.legend()) }
            (figures)
        } @else if charts.is_empty() {
            (rows)
        } @else {
            (figures)
            details { summary { "First rows" } (rows) }
        }
    }
}

/// Renders the list of the files that workers have written. Returns `None` if the text is something else.
fn files(text: &str, whole: bool, directory: &str) -> Option<Markup> {
    let mut files: Vec<DatasetFile> = Vec::new();
    for line in whole_lines(text, whole).into_iter().filter(|line| !line.is_empty()) {
        files.extend(serde_json::from_str::<ShardFiles>(line).ok()?.files);
    }
    let sum = |count: fn(&DatasetFile) -> u64| files.iter().map(count).fold(0, u64::saturating_add);
    let (rows, bytes) = (sum(|file| file.rows), sum(|file| file.bytes));
    Some(html! {
        div.groups {
            p {
                @if whole {
                    (format::counted(rows, "row")) " in " (format::counted(files.len() as u64, "file")) " of " (format::bytes(bytes))
                } @else { "Files" }
                " in " code { (directory) }
            }
            @if !files.is_empty() {
                div.scroll tabindex="0" role="region" aria-label="First files" {
                    table.data {
                        thead { tr { th scope="col" { "File" } th.num scope="col" { "Rows" } th.num scope="col" { "Size" } } }
                        tbody {
                            @for file in files.iter().take(FILES_SHOWN_MAX) {
                                tr { td { code { (file.path) } } td.num { (format::count(file.rows)) } td.num { (format::bytes(file.bytes)) } }
                            }
                        }
                    }
                }
            }
            @if !whole || files.len() > FILES_SHOWN_MAX { p.note { "Download the results for the list of all files." } }
        }
    })
}

/// Converts the complete CSV records in `bytes` from `delimiter` to commas.
fn with_commas(bytes: &[u8], delimiter: u8) -> Vec<u8> {
    let mut out = Vec::new();
    // Writing into a Vec does not fail.
    let _ = CsvRewriter::new(delimiter, b',', FormulaCells::Keep).push(bytes, &mut out);
    out
}

/// Reads at most `max` bytes of the results. Returns them, and whether they are the whole result.
async fn read(ui: &Ui, view: &JobView, max: usize) -> Option<(Vec<u8>, bool)> {
    let mut bytes = Vec::new();
    let mut chunks = ui.service.results(view.id).await.ok()?;
    while let Some(chunk) = chunks.next().await {
        let Ok(chunk) = chunk else { return Some((bytes, false)) };
        let remaining = max - bytes.len();
        bytes.extend_from_slice(&chunk[..chunk.len().min(remaining)]);
        if chunk.len() > remaining {
            return Some((bytes, false));
        }
    }
    Some((bytes, true))
}

/// Returns the complete lines of a text that may be truncated.
fn whole_lines(text: &str, whole: bool) -> Vec<&str> {
    let end = if whole { text.len() } else { text.rfind('\n').map_or(0, |end| end + 1) };
    text[..end].lines().collect()
}

fn first_lines(text: &str, whole: bool, header: bool, estimates: &Estimates) -> Markup {
    let lines = whole_lines(text, whole);
    let max = ROWS_SHOWN_MAX + usize::from(header);
    let more = !whole || lines.len() > max;
    html! {
        @if lines.is_empty() { p.note { "There are no rows." } } @else {
            @if header { (super::rows::csv_table(&lines.join("\n"), ROWS_SHOWN_MAX, estimates)) } @else {
                pre.listing tabindex="0" role="region" aria-label="First rows" {
                    code { (lines[..lines.len().min(max)].join("\n")) }
                }
            }
            @if more { p.note { "Showing the first " (ROWS_SHOWN_MAX) " rows." } }
        }
    }
}

fn objects(text: &str, whole: bool, estimates: &Estimates) -> Markup {
    let lines = whole_lines(text, whole);
    let rows: Vec<serde_json::Map<String, Value>> =
        lines.iter().take(ROWS_SHOWN_MAX).filter_map(|line| serde_json::from_str(line).ok()).collect();
    let mut names: Vec<&String> = Vec::new();
    for name in rows.iter().flat_map(serde_json::Map::keys) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let typed =
        |value: Option<&Value>| value.map(|value| (cell(value), super::rows::type_of(value))).unwrap_or_default();
    let rows: Vec<Vec<_>> = rows.iter().map(|row| names.iter().map(|name| typed(row.get(*name))).collect()).collect();
    html! {
        @if rows.is_empty() { p.note { "There are no rows." } } @else {
            (super::rows::table(&names, &rows, estimates))
            @if !whole || lines.len() > ROWS_SHOWN_MAX { p.note { "Showing the first " (rows.len()) " rows." } }
        }
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Object(error) => {
            error.get("message").and_then(Value::as_str).map_or_else(|| value.to_string(), Into::into)
        }
        value => value.to_string(),
    }
}

fn document(text: &str, estimates: &Estimates) -> Markup {
    let parsed: Value = serde_json::from_str(text).unwrap_or_default();
    let Some(result) = parsed["result"].as_object() else { return first_lines(text, true, false, estimates) };
    let charts = charts_of(text.as_bytes(), ResultFormat::Json, &ChartKeys::default()).unwrap_or_default();
    let histograms = result.iter().filter(|(_, value)| value.get("edges").is_some());
    let plain = result.iter().filter(|(_, value)| value.get("edges").is_none());
    html! {
        @for chart in charts.iter().filter(|chart| chart.is_histogram()) { (plot::figure(chart)) }
        @for (name, value) in histograms {
            p.note {
                code { (name) }
                @for (key, word) in [("under", "below the range"), ("over", "above the range"), ("nan", "NaN")] {
                    @if let Some(count) = value[key].as_u64().filter(|count| *count > 0) { ", " (format::count(count)) " " (word) }
                }
            }
        }
        dl.wide-facts.values {
            div { dt { "rows" } dd { (parsed["rows"].as_u64().map_or_else(|| "–".into(), format::count)) } }
            @for (name, value) in plain {
                div {
                    dt { (name) }
                    dd.mono { @if value.is_number() { (estimates.value(name, &cell(value))) } @else { (reduced(value)) } }
                }
            }
        }
        (estimates.legend())
    }
}

fn reduced(value: &Value) -> Markup {
    if let Some(rows) = value.as_array() {
        return html! { ol { @for row in rows { li { (reduced(row)) } } } };
    }
    match value.as_object() {
        Some(extreme) => html! {
            (extreme.get("value").map_or_else(String::new, cell))
            @if let Some(row) = extreme.get("row").and_then(Value::as_u64) { span.of { " at row " (format::count(row)) } }
            @if let Some(inputs) = extreme.get("inputs").and_then(Value::as_object) {
                @for (name, input) in inputs { span.sub { (name) " = " (cell(input)) } }
            }
        },
        None => html! { (cell(value)) },
    }
}

#[cfg(test)]
mod tests {
    use super::{Estimates, document, files, first_lines, objects};

    #[test]
    fn result_preview_escapes_html() {
        let hostile = "<script>alert(1)</script>";
        let json = serde_json::json!({ "index": 0, "value": hostile, hostile: 1 }).to_string();
        let reduced = serde_json::json!({ "rows": 1, "result": { hostile: { "value": hostile } } }).to_string();
        for shown in [
            objects(&json, true, &Estimates::default()).into_string(),
            document(&reduced, &Estimates::default()).into_string(),
            document(hostile, &Estimates::default()).into_string(),
            first_lines(hostile, true, false, &Estimates::default()).into_string(),
        ] {
            assert!(shown.contains("&lt;script&gt;") && !shown.contains("<script"), "{shown}");
        }
    }

    #[test]
    fn written_files_are_listed_with_totals() {
        let line = r#"{"files":[{"path":"a.parquet","rows":2,"bytes":30,"blake3":""}]}"#;
        let shown = files(&format!("{line}\n{line}\n"), true, "/out/").unwrap().into_string();
        assert!(shown.contains("4 rows in 2 files of 60"), "{shown}");
        assert!(shown.contains("<code>a.parquet</code>"), "{shown}");
    }

    #[test]
    fn result_preview_omits_a_truncated_last_line() {
        let shown = first_lines("1\n2\n3", false, false, &Estimates::default()).into_string();
        assert!(shown.contains("1\n2<") && !shown.contains('3'), "{shown}");
    }
}
