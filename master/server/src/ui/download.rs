//! Downloads of results in CSV. Users open the file in a spreadsheet program, so cells that the program would run as
//! formulas are escaped.

use super::{UiState, Who};
use crate::web::events::streamed;
use crate::web::limiter::{Connection, StreamKind};
use crate::web::refusal::Refusal;
use axum::extract::{Extension, Path, State};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::pending;
use futures_util::{FutureExt, StreamExt, stream};
use quipu_api::api::result_media_type;
use quipu_api::service::{Code, JobView, ServiceError};
use quipu_calc::render::delimited::{CsvRewriter, FormulaCells, csv_delimiter, rewrite_csv};
use quipu_spec::job::ResultFormat;

/// Returns the address from which the dashboard downloads a job's results.
pub(super) fn path(view: &JobView) -> String {
    match view.format {
        ResultFormat::Csv => format!("/ui/jobs/{}/results.csv", view.id),
        _ => format!("/v1/jobs/{}/results", view.id),
    }
}

/// Returns a small CSV document with those cells escaped that a spreadsheet program would run as formulas.
pub(super) fn escaped(csv: &str) -> String {
    String::from_utf8_lossy(&rewrite_csv(csv.as_bytes(), b',', b',', FormulaCells::Escape)).into_owned()
}

pub(super) async fn csv(
    State(ui): UiState,
    Extension(caller): Who,
    Extension(connection): Extension<Connection>,
    Path(id): Path<String>,
) -> Result<Response, Refusal> {
    let view = ui.job(&caller, &id).await?;
    if view.format != ResultFormat::Csv || !view.has_results() {
        return Err(Refusal::new(Code::NotAcceptable, format!("job {} has no results in CSV", view.id)));
    }
    let spec = ui.service.job_detail(view.id).await?.spec;
    if let Some(warning) = quipu_api::client_rows::warning(&view, &spec) {
        return Err(Refusal::new(Code::NotAcceptable, warning));
    }
    let permit = ui.streams.enter(StreamKind::Results, &caller, &connection)?;
    let delimiter = csv_delimiter(&spec);
    let mut rewriter = CsvRewriter::new(delimiter, delimiter, FormulaCells::Escape);
    let chunks = ui.service.results(view.id).await?.map(Some).chain(stream::iter([None]));
    let escaped = chunks.map(move |chunk| -> Result<Bytes, ServiceError> {
        let mut out = Vec::new();
        // Writing into a Vec does not fail.
        let _ = match chunk {
            Some(chunk) => rewriter.push(&chunk?, &mut out),
            None => rewriter.finish(&mut out),
        };
        Ok(out.into())
    });
    // The stream is never interrupted (`pending()`), because the results of a finished job are sent in full even while
    // the master stops.
    Ok(streamed(result_media_type(view.format), permit.hold(escaped.boxed(), pending().boxed(), |error| error)))
}
