//! Endpoints with streams: events, results, uploads.

use super::arrival::Arrival;
use super::body::content_length;
use super::decompress::UploadDecoder;
use super::extract::{ListQuery, VisibleJob};
use super::{Api, ApiState, HttpState, callers, memory, tags};
use crate::feed;
use crate::web::endpoint::{Access, BodyLimit, Endpoint, binary, integer, string, text};
use crate::web::events::{event_stream, streamed};
use crate::web::headers::{accepts, single};
use crate::web::limiter::{Connection, StreamKind, StreamPermit, stopped, stopping};
use crate::web::refusal::{Refusal, bad_query};
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use futures_util::future::{BoxFuture, pending};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use quipu_api::api::{UPLOADS_PATH, result_media_type};
use quipu_api::client_rows;
use quipu_api::service::{Code, JobView, ServiceError, Upload};
use quipu_spec::access::{Caller, Namespace};
use quipu_spec::ids::JobId;
use quipu_spec::job::ResultFormat;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use utoipa::PartialSchema;
use utoipa::openapi::{Content, ContentBuilder, ObjectBuilder, Required, Schema, Type};

pub(super) const RESULTS_PATH: &str = "/v1/jobs/{job}/results";

/// How long to wait for the first results of a finished job, so that a failure becomes an error response and not a
/// broken stream.
const FIRST_CHUNK_TIMEOUT: Duration = Duration::from_millis(500);

/// How many bytes of results are compressed before the task yields. Compressing this many takes a fraction of a
/// millisecond.
const TURN_BYTES: usize = 16 << 10;

/// The suffix of the id of a job's last event. An `EventSource` always reconnects and sends the last id back, so the
/// suffix lets the server tell it to stop.
const FINAL_EVENT_SUFFIX: &str = "-final";

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let watched = "Server-sent events: a `JobView` now and at each change, at most ten per second. The id of the last \
                   event ends in `-final`; a stream that ends without it was interrupted. A client that reconnects \
                   with `Last-Event-ID` gets the job's current state.";
    let read = "Streams results in row order as they become available, in the format of the job's spec. The stream is \
                aborted if the job fails (the job then holds the error) or the master stops.";
    let formats = [
        (ResultFormat::Csv, text()),
        (ResultFormat::Ndjson, text()),
        (ResultFormat::Plain, text()),
        (ResultFormat::Json, ContentBuilder::new().build()),
        (ResultFormat::Arrow, binary()),
        (ResultFormat::Parquet, binary()),
    ];
    vec![
        Endpoint::get("/v1/jobs/{job}/events", Access::READ, events)
            .entry("watch_job", tags::JOBS, "Watch a job")
            .text(watched)
            .number("job", tags::JOB_ID)
            .header("Last-Event-ID", "The id of the last event that was seen.", string())
            .gives_content(200, "A stream of job states.", [("text/event-stream", event())])
            .gives_content(204, "`Last-Event-ID` was the last event.", [])
            .refuses(&[404]),
        Endpoint::get(RESULTS_PATH, Access::READ, results)
            .entry("job_results", tags::JOBS, "Read a job's results")
            .text(read)
            .number("job", tags::JOB_ID)
            .query("offset", "Bytes that the client has already; the stream begins after them.", integer())
            .gives_content(
                200,
                "The results, in the media type of the job's format.",
                formats.map(|(format, content)| (essence(format), content)),
            )
            .refuses(&[404, 406, 409, 422, 505]),
        Endpoint::put(UPLOADS_PATH, Access::SUBMIT, upload)
            .limited(BodyLimit::Upload)
            .entry("upload", tags::JOBS, "Upload a table")
            .text(
                "Its digest names it in the spec of a `map` job of the same namespace. The body may have \
                 `Content-Encoding: zstd`, with a window of at most 512 KiB.",
            )
            .query("namespace", "The namespace whose jobs may read the upload.", Namespace::schema())
            .query(
                "digest",
                "The expected BLAKE3 digest. With it, a single master lets one `map` job on a text table start while \
                 the upload is in progress.",
                Schema::Object(
                    ObjectBuilder::new().schema_type(Type::String).pattern(Some("^[0-9a-fA-F]{64}$")).build(),
                ),
            )
            // An upload without a body is valid: it is an empty table.
            .takes_content("application/octet-stream", binary(), "The table's bytes.", Required::False)
            .gives::<Upload>(200, "The digest of the uploaded bytes."),
    ]
}

fn event() -> Content {
    let event = ObjectBuilder::new()
        .description(Some("One event: its data is a `JobView` as JSON."))
        .property("id", string())
        .property("event", string())
        .property("data", string())
        .required("data");
    ContentBuilder::new().schema(Some(event.build())).build()
}

fn essence(format: ResultFormat) -> &'static str {
    result_media_type(format).split(';').next().unwrap_or_default()
}

/// Streams the job's view now and at each change as server-sent events, up to its final state. A client that reconnects
/// gets the current view, so no event is replayed. `Last-Event-ID` continues the numbering, and stops a client that has
/// seen the final state.
async fn events(
    State(api): ApiState,
    VisibleJob(JobView { id: job, .. }): VisibleJob,
    Extension(caller): Extension<Caller>,
    Extension(connection): Extension<Connection>,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    let last = single(&headers, &HeaderName::from_static("last-event-id"))?.unwrap_or_default();
    if last.ends_with(FINAL_EVENT_SUFFIX) {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let permit = api.streams.enter(StreamKind::Events, &caller, &connection)?;
    let views = changes(&api, job, permit).await?;
    let (mut seen, open) = (last.parse::<u64>().unwrap_or(0), api.metrics.http.event_stream());
    let events = views.map(move |view| {
        let (view, _open) = (view?, &open);
        seen = seen.saturating_add(1);
        let suffix = if view.state.is_final() { FINAL_EVENT_SUFFIX } else { "" };
        let json = serde_json::to_string(&view).map_err(|error| ServiceError::new(Code::List, error.to_string()))?;
        Ok(feed::event(format_args!("{seen}{suffix}"), &json))
    });
    Ok(event_stream(events, api.protocol.keep_alive_interval))
}

/// Streams the job's view now and at each change, up to its final state. Ends with an error if the updates stop early.
pub(super) async fn changes(
    api: &Api,
    job: JobId,
    permit: StreamPermit,
) -> Result<BoxStream<'static, Result<JobView, ServiceError>>, ServiceError> {
    let views = stream::unfold(Some(api.service.watch(job).await?), move |views| async move {
        let mut views = views?;
        Some(match views.next().await {
            Some(view) => {
                let rest = (!view.state.is_final()).then_some(views);
                (Ok(view), rest)
            }
            None => {
                let message = format!("updates of job {job} stopped before it ended; try again");
                (Err(ServiceError::new(Code::WatchLost, message)), None)
            }
        })
    });
    Ok(permit.hold(views.boxed(), stopped(&api.stop), |error| error).boxed())
}

/// Returns a future that completes if the master stops before the job has finished, so that no more results will come.
/// The results of a finished job are streamed to their end.
pub(super) fn results_interrupted(api: &Arc<Api>, job: JobId) -> BoxFuture<'static, ServiceError> {
    let api = Arc::clone(api);
    async move {
        api.stop.cancelled().await;
        match api.service.job(job).await {
            Ok(view) if view.state.is_final() => pending().await,
            _ => stopping(),
        }
    }
    .boxed()
}

/// Streams the job's results. If the stream is aborted, the job's view has the reason. `offset=N` skips the first N
/// bytes, so that a client can resume.
async fn results(
    State(api): ApiState,
    VisibleJob(view): VisibleJob,
    Extension(caller): Extension<Caller>,
    Extension(connection): Extension<Connection>,
    query: ListQuery,
    version: Version,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    let job = view.id;
    let Query(members) = query.map_err(|rejection| bad_query(rejection.body_text()))?;
    let offset = parse_offset(&members)?;
    check_version(version)?;
    let media_type = result_media_type(view.format);
    if !accepts(&headers, media_type) {
        let message = format!(
            "the results of job {job} are {media_type}, as its spec says, and the Accept header does not allow that"
        );
        let refusal = Refusal::new(Code::NotAcceptable, message);
        return Err(refusal);
    }
    let permit = api.streams.enter(StreamKind::Results, &caller, &connection)?;
    let warning = client_rows::read_warning(&*api.service, &view).await?;
    let (open, budget) = (api.metrics.http.result_stream(), memory::budget(&api, Some(&caller)));
    let rows = api.service.results_from(job, offset).await?;
    let rows = rows.map(move |chunk| chunk.and_then(|chunk| memory::charge_chunk(&budget, chunk))).boxed();
    let mut rows = permit.hold(rows, results_interrupted(&api, job), |error| error).fuse();
    // Wait briefly for the first chunk, so that a job that fails immediately gets a problem document and not a broken
    // stream.
    let time_limit = if view.state.is_final() { FIRST_CHUNK_TIMEOUT } else { api.protocol.small_job_timeout };
    // With a zero timeout, poll the stream once instead of starting a timer, because timers have a resolution of a
    // millisecond.
    let first = match time_limit {
        Duration::ZERO => rows.next().now_or_never(),
        time_limit => timeout(time_limit, rows.next()).await.ok(),
    };
    let first = match first {
        Some(Some(Err(error))) => return Err(error.into()),
        first => first.flatten(),
    };
    let rows = stream::iter(first).chain(rows).map(move |chunk| {
        let _open = &open;
        chunk
    });
    let mut response = if headers.contains_key(header::ACCEPT_ENCODING) {
        let rows = rows.flat_map(|chunk| stream::iter(turns(chunk))).then(|part| async move {
            if part.as_ref().is_ok_and(|part| part.len() == TURN_BYTES) {
                tokio::task::yield_now().await;
            }
            part
        });
        streamed(media_type, rows)
    } else {
        streamed(media_type, rows)
    };
    // Send the warning as a header instead of refusing the request, because the client that submitted the job also
    // reads its rows through this endpoint.
    if let Some(warning) = warning.and_then(|text| HeaderValue::from_str(&text).ok()) {
        response.headers_mut().insert(HeaderName::from_static("quipu-warning"), warning);
    }
    Ok(response)
}

/// Refuses HTTP/1.0. Without chunked encoding, a broken connection would look like the end of the results.
pub(super) fn check_version(version: Version) -> Result<(), Refusal> {
    if version < Version::HTTP_11 {
        let message = "results need HTTP/1.1, which can tell their end from a broken connection";
        return Err(Refusal::new(Code::HttpVersion, message));
    }
    Ok(())
}

fn turns<E>(chunk: Result<Bytes, E>) -> Vec<Result<Bytes, E>> {
    match chunk {
        Ok(bytes) => {
            let parts = (0..bytes.len()).step_by(TURN_BYTES);
            parts.map(|start| Ok(bytes.slice(start..bytes.len().min(start + TURN_BYTES)))).collect()
        }
        Err(error) => vec![Err(error)],
    }
}

fn parse_offset(members: &[(String, String)]) -> Result<u64, Refusal> {
    match members {
        [] => Ok(0),
        [(name, value)] if name == "offset" => {
            value.parse().map_err(|_| bad_query(format!("offset={value:?} is not a number of bytes")))
        }
        _ => Err(bad_query("the query takes `offset`, once, and nothing else".into())),
    }
}

/// Stores a table, and responds with its digest and size.
async fn upload(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    query: ListQuery,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Upload>, Refusal> {
    let Query(members) = query.map_err(|rejection| bad_query(rejection.body_text()))?;
    let (mut namespace, mut digest) = (None, None);
    for (name, value) in &members {
        match name.as_str() {
            "namespace" if namespace.is_none() => {
                namespace = Some(value.parse().map_err(|problem| bad_query(format!("namespace: {problem}")))?);
            }
            "digest" if digest.is_none() => {
                let hash = blake3::Hash::from_hex(value).map_err(|problem| bad_query(format!("digest: {problem}")))?;
                digest = Some(hash.to_string());
            }
            _ => return Err(bad_query("the query takes `namespace` and `digest`, each once, and nothing else".into())),
        }
    }
    let mut namespace: Namespace = namespace.unwrap_or_default();
    callers::assign_namespace(&caller, &mut namespace)?;
    if content_length(&headers).is_some_and(|length| length > api.limits.upload_bytes_max) {
        return Err(upload_too_large(&api));
    }
    let fault = UploadFault::default();
    let arrival = Arrival::new(&api.limits, None, Instant::now());
    let decoder = UploadDecoder::from_headers(&headers)?;
    let incoming = Incoming {
        api: api.clone(),
        chunks: body.into_data_stream(),
        arrival,
        decoder,
        received: 0,
        taken: 0,
        fault: fault.clone(),
    };
    let chunks = stream::unfold(Some(incoming), |incoming| async {
        let mut incoming = incoming?;
        match incoming.next().await.transpose()? {
            Ok(chunk) => Some((Ok(chunk), Some(incoming))),
            Err(refusal) => Some((Err(incoming.fail(refusal)), None)),
        }
    });
    match (api.service.upload_announced(&namespace, digest.as_deref(), chunks.boxed()).await, fault.take()) {
        // If reading the request body failed, report that error. The job service's error only says that its input ended
        // early.
        (_, Some(refusal)) => Err(refusal),
        (taken, None) => Ok(Json(taken?)),
    }
}

fn upload_too_large(api: &Api) -> Refusal {
    let message = format!(
        "the upload is larger than {} bytes; put the file into a directory that every worker can read",
        api.limits.upload_bytes_max
    );
    Refusal::new(Code::UploadTooLarge, message)
}

/// Passes the error that ended an upload's body from the body stream to the handler, which is waiting for the job
/// service.
#[derive(Clone, Default)]
struct UploadFault(Arc<Mutex<Option<Refusal>>>);

impl UploadFault {
    fn set(&self, refusal: Refusal) {
        *self.0.lock() = Some(refusal);
    }

    fn take(&self) -> Option<Refusal> {
        self.0.lock().take()
    }
}

struct Incoming {
    api: Arc<Api>,
    chunks: axum::body::BodyDataStream,
    arrival: Arrival,
    decoder: Option<UploadDecoder>,
    /// The upload's size before decompression; `taken` is its size afterwards. The size limit applies to both.
    received: u64,
    taken: u64,
    fault: UploadFault,
}

impl Incoming {
    async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        let chunk = loop {
            if let Some(decoded) = self.decoder.as_mut().map_or(Ok(None), UploadDecoder::step)? {
                break decoded;
            }
            let Some(chunk) = self.arrival.next(&mut self.chunks).await.transpose()? else {
                return self.decoder.iter().try_for_each(UploadDecoder::finish).map(|()| None);
            };
            self.received = self.counted(self.received, &chunk)?;
            match &mut self.decoder {
                Some(decoder) => decoder.push(chunk),
                None => break chunk,
            }
        };
        self.taken = self.counted(self.taken, &chunk)?;
        Ok(Some(chunk))
    }

    fn counted(&self, before: u64, chunk: &[u8]) -> Result<u64, Refusal> {
        let total = before.saturating_add(chunk.len() as u64);
        if total > self.api.limits.upload_bytes_max { Err(upload_too_large(&self.api)) } else { Ok(total) }
    }

    fn fail(&self, refusal: Refusal) -> io::Error {
        self.fault.set(refusal);
        io::Error::other("the upload was interrupted")
    }
}
