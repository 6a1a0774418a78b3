//! The endpoint that streams snapshots of the cluster as server-sent events.

use super::{ApiState, HttpState, tags};
use crate::web::endpoint::{Access, Endpoint, text};
use crate::web::events::{event_stream, snapshots};
use crate::web::limiter::{Connection, StreamKind, stopped};
use crate::web::refusal::Refusal;
use axum::Json;
use axum::extract::{Extension, State};
use axum::response::Response;
use futures_util::StreamExt;
use quipu_api::api::{CLUSTER_PATH, EVENTS_PATH};
use quipu_api::detail::ClusterView;
use quipu_spec::access::Caller;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let watched = "Server-sent events: a `ClusterView` now and at each change, at most twice per second. Events \
                   become less frequent as more clients watch. An idle cluster sends only comments.";
    vec![
        Endpoint::get(CLUSTER_PATH, Access::READ, cluster)
            .entry("show_cluster", tags::CLUSTER, "Show the cluster")
            .gives::<ClusterView>(200, "The current nodes and running jobs."),
        Endpoint::get(EVENTS_PATH, Access::READ, events)
            .entry("watch_cluster", tags::CLUSTER, "Watch the cluster")
            .text(watched)
            .gives_content(200, "A stream of cluster states.", [("text/event-stream", text())]),
    ]
}

async fn cluster(State(api): ApiState, Extension(caller): Extension<Caller>) -> Result<Json<ClusterView>, Refusal> {
    let view = api.service.cluster().await?;
    Ok(Json(crate::feed::seen(&*api.service, &view, &caller.namespace).await?))
}

/// Streams cluster snapshots. Each event is a whole [`ClusterView`], so none has to be replayed.
async fn events(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    Extension(connection): Extension<Connection>,
) -> Result<Response, Refusal> {
    let permit = api.streams.enter(StreamKind::Watch, &caller, &connection)?;
    let events = snapshots(api.feed.watch(caller.namespace)).map(|snapshot| Ok(snapshot.json()));
    let events = permit.hold(events.boxed(), stopped(&api.stop), |error| error);
    Ok(event_stream(events, api.protocol.keep_alive_interval))
}
