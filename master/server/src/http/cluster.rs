//! Endpoints for the cluster and the master itself: nodes, drain, version, probes.

use super::detail::parse_node;
use super::extract::{ListQuery, PathId};
use super::relay::{NO_LEADER, Relay};
use super::{Api, ApiState, HttpState, tags};
use crate::web::endpoint::{Access, Endpoint, binary, text};
use crate::web::headers::BUSY_RETRY_AFTER_S;
use crate::web::refusal::{Refusal, bad_query};
use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use quipu_api::api::{
    BACKUP_PATH, HEALTH_PATH, MASTERS_PATH, MasterList, NODES_PATH, NodeList, QUEUE_PATH, READY_PATH, SCALE_PATH,
    VERSION_PATH, VersionView,
};
use quipu_api::scale::{ScaleBounds, ScaleView};
use quipu_api::service::{Code, MasterChange, NodeState};
use quipu_master_cluster::leadership::{Lead, ReplicaState};
use quipu_spec::access::Namespace;
use quipu_spec::ids::NodeId;
use serde::Deserialize;
use utoipa::PartialSchema as _;
use utoipa::openapi::schema::Type;
use utoipa::openapi::{ArrayBuilder, ObjectBuilder};

/// The media type of a backup. It is not `application/x-tar`, because OpenAPI client generators do not support that
/// type.
const TAR: &str = "application/octet-stream";
const PAUSED: &str = "The namespace; all namespaces if omitted.";

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    let probes = tags::PROBES;
    let states = NodeState::ALL.map(NodeState::name).to_vec();
    let states = ObjectBuilder::new().schema_type(Type::String).enum_values(Some(states));
    vec![
        Endpoint::get(NODES_PATH, Access::READ, nodes)
            .entry("list_nodes", tags::CLUSTER, "List nodes")
            .text("Nodes that have left or were lost stay listed for `limits.nodes_gone_ms`.")
            .query("state", "Only nodes in one of these states.", ArrayBuilder::new().items(states.build()).build())
            .stale()
            .gives::<NodeList>(200, "The nodes, by id."),
        // Draining a node affects all namespaces, so a caller that is limited to one namespace may not do it.
        Endpoint::post("/v1/nodes/{node}:drain", Access::OPERATE, drain)
            .entry("drain_node", tags::CLUSTER, "Drain a worker")
            .text("The worker finishes its running shards and leaves.")
            .id("node", "The worker's id.", NodeId::schema())
            .gives_content(204, "It drains.", [])
            .refuses(&[404]),
        Endpoint::post("/v1/nodes/{node}:forget", Access::OPERATE, forget)
            .entry("forget_node", tags::CLUSTER, "Forget a node that has left or was lost")
            .id("node", "The node's id.", NodeId::schema())
            .gives_content(204, "The node is no longer listed.", [])
            .refuses(&[404, 409]),
        Endpoint::post("/v1/nodes/{node}:revoke", Access::OPERATE, revoke)
            .entry("revoke_node", tags::CLUSTER, "Expel a worker")
            .text(
                "For a worker that joined with a token: its certificate is no longer accepted, and its shards run \
                 elsewhere.",
            )
            .id("node", "The worker's id.", NodeId::schema())
            .gives_content(204, "The worker is revoked.", [])
            .refuses(&[404]),
        Endpoint::post("/v1/nodes/{node}", Access::OPERATE, no_action).refusal(),
        Endpoint::get(MASTERS_PATH, Access::READ, masters)
            .entry("list_masters", tags::CLUSTER, "List the masters that share the job log")
            .stale()
            .gives::<MasterList>(200, "The masters; empty if the job log is not replicated."),
        Endpoint::get(SCALE_PATH, Access::READ, scale)
            .entry("scale", tags::CLUSTER, "Show how many workers the cluster wants")
            .text("For autoscalers. Every master returns the leader's answer.")
            .query("min", "The fewest workers; `scale.workers_min` if omitted.", u32::schema())
            .query("max", "The most workers; `scale.workers_max` if omitted.", u32::schema())
            .gives::<ScaleView>(200, "The number of workers, and the reason."),
        Endpoint::post(BACKUP_PATH, Access::OPERATE, backup)
            .entry("backup", tags::CLUSTER, "Create a backup")
            .text(
                "A consistent snapshot of jobs, results, uploads, schedules, functions and tokens, taken while the \
                 cluster runs.",
            )
            .gives_content(200, "An archive for `quipu store import`.", [(TAR, binary())])
            .refuses(&[409]),
        Endpoint::post("/v1/masters/{master}:add", Access::OPERATE, add_master)
            .entry("add_master", tags::CLUSTER, "Promote a standby master to a voter")
            .id("master", "The master's node.", NodeId::schema())
            .gives_content(204, "The master has caught up, and votes.", [])
            .refuses(&[404, 409]),
        Endpoint::post("/v1/masters/{master}:remove", Access::OPERATE, remove_master)
            .entry("remove_master", tags::CLUSTER, "Remove a master from the cluster")
            .text("Works whether or not the master is running. Its data directory can't be used to rejoin.")
            .id("master", "The master's node.", NodeId::schema())
            .gives_content(204, "The master is removed.", [])
            .refuses(&[404, 409]),
        Endpoint::post("/v1/masters/{master}:lead", Access::OPERATE, let_lead)
            .entry("let_master_lead", tags::CLUSTER, "Transfer leadership to another master")
            .id("master", "The master's node.", NodeId::schema())
            .gives_content(204, "The transfer was requested.", [])
            .refuses(&[404, 409]),
        Endpoint::post(&format!("{QUEUE_PATH}:pause"), Access::OPERATE, pause)
            .entry("pause_queue", tags::JOBS, "Pause the queue, or a namespace")
            .text("Running shards finish, and no new ones are leased. Jobs can still be submitted.")
            .query("namespace", PAUSED, Namespace::schema())
            .gives_content(204, "Paused.", []),
        Endpoint::post(&format!("{QUEUE_PATH}:resume"), Access::OPERATE, resume)
            .entry("resume_queue", tags::JOBS, "Resume the queue, or a namespace")
            .query("namespace", PAUSED, Namespace::schema())
            .gives_content(204, "Resumed.", []),
        Endpoint::get(VERSION_PATH, Access::READ, version)
            .anywhere()
            .entry("version", tags::CLUSTER, "Show the master's version")
            .gives::<VersionView>(200, "Versions of the product, its protocol and its numerics."),
        Endpoint::get(HEALTH_PATH, Access::Probe, health)
            .anywhere()
            .entry("health", probes, "Liveness: whether the process is running")
            .gives_content(200, "It does.", [("text/plain", text())]),
        Endpoint::get(READY_PATH, Access::Probe, ready)
            .anywhere()
            .entry("ready", probes, "Readiness: whether jobs are accepted")
            .gives_content(200, "They are.", [("text/plain", text())])
            .refuses(&[503]),
    ]
}

async fn nodes(State(api): ApiState, query: ListQuery) -> Result<Json<NodeList>, Refusal> {
    let Query(members) = query.map_err(|rejection| bad_query(rejection.body_text()))?;
    let mut states = Vec::new();
    for (name, value) in &members {
        if name != "state" {
            return Err(bad_query(format!("the query takes `state`, not `{name}`")));
        }
        for name in value.split(',') {
            let state = NodeState::ALL.into_iter().find(|state| state.name() == name);
            states.push(state.ok_or_else(|| {
                let known = NodeState::ALL.map(NodeState::name).join(", ");
                bad_query(format!("state={name:?} is not a node state; the states are {known}"))
            })?);
        }
    }
    let mut nodes = api.service.nodes().await?;
    nodes.retain(|node| states.is_empty() || states.contains(&node.state));
    Ok(Json(NodeList { nodes }))
}

async fn drain(State(api): ApiState, PathId(id): PathId) -> Result<StatusCode, Refusal> {
    api.service.drain(parse_node(id)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn forget(State(api): ApiState, PathId(id): PathId) -> Result<StatusCode, Refusal> {
    api.service.forget_node(parse_node(id)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn masters(State(api): ApiState) -> Result<Json<MasterList>, Refusal> {
    Ok(Json(MasterList { masters: api.service.masters().await? }))
}

async fn scale(
    State(api): ApiState,
    bounds: Result<Query<ScaleBounds>, QueryRejection>,
) -> Result<Json<ScaleView>, Refusal> {
    let Query(bounds) =
        bounds.map_err(|_| bad_query("the only parameters are min and max, each a number of workers".into()))?;
    Ok(Json(api.service.scale(bounds).await?))
}

async fn backup(State(api): ApiState, version: Version) -> Result<Response, Refusal> {
    super::streams::check_version(version)?;
    Ok(([(header::CONTENT_TYPE, TAR)], Body::from_stream(api.service.backup().await?)).into_response())
}

async fn add_master(State(api): ApiState, PathId(id): PathId) -> Result<StatusCode, Refusal> {
    api.service.change_master(id, MasterChange::Add).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn remove_master(State(api): ApiState, PathId(id): PathId) -> Result<StatusCode, Refusal> {
    api.service.change_master(id, MasterChange::Remove).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn let_lead(State(api): ApiState, PathId(id): PathId) -> Result<StatusCode, Refusal> {
    api.service.change_master(id, MasterChange::Lead).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn revoke(State(api): ApiState, PathId(id): PathId) -> Result<StatusCode, Refusal> {
    api.service.revoke_node(parse_node(id)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the error response for a POST to a node whose path names no known action, such as `:drain`.
async fn no_action(PathId(segment): PathId) -> Refusal {
    match segment.split_once(':') {
        Some((_, action)) => {
            let message = format!("nodes have no action {action:?}; there are `drain`, `forget` and `revoke`");
            Refusal::new(Code::NoSuchAction, message)
        }
        None => Refusal::new(
            Code::NoSuchRoute,
            format!("nodes are at {NODES_PATH}; to drain this one, POST to {NODES_PATH}/{segment}:drain"),
        ),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QueueQuery {
    namespace: Option<Namespace>,
}

type QueueScope = Result<Query<QueueQuery>, QueryRejection>;

async fn pause(api: ApiState, scope: QueueScope) -> Result<StatusCode, Refusal> {
    pause_queue(api, scope, true).await
}

async fn resume(api: ApiState, scope: QueueScope) -> Result<StatusCode, Refusal> {
    pause_queue(api, scope, false).await
}

async fn pause_queue(State(api): ApiState, scope: QueueScope, paused: bool) -> Result<StatusCode, Refusal> {
    let Query(QueueQuery { namespace }) = scope.map_err(|rejection| bad_query(rejection.body_text()))?;
    api.service.pause_queue(namespace.as_ref(), paused).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn version() -> Json<VersionView> {
    Json(VersionView {
        version: env!("CARGO_PKG_VERSION").into(),
        protocol: quipu_net::PROTOCOL_VERSION,
        numerics: quipu_calc::NUMERICS_VERSION,
    })
}

async fn health() -> Response {
    probe_ok()
}

async fn ready(State(api): ApiState) -> Response {
    match readiness(&api) {
        Ok(()) => match api.service.warnings().len() {
            0 => probe_ok(),
            // The probe needs no token, so it reports only the number of warnings: their text would reveal node names.
            count => format!("ok; warnings, which `quipu status` has: {count}\n").into_response(),
        },
        Err(reason) => {
            let refusal = Refusal::new(Code::NotReady, reason.to_string());
            refusal.retry_after_s(BUSY_RETRY_AFTER_S).into_response()
        }
    }
}

/// Why a master does not accept jobs.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadinessError {
    #[error("this master was removed from the cluster")]
    Removed,
    #[error("this master has not joined the others yet")]
    Joining,
    #[error("this master has not caught up with the leader yet")]
    CatchingUp,
    #[error("{}", NO_LEADER)]
    NoLeader,
    #[error("the master takes no jobs now")]
    NotAccepting,
    /// The job service is not ready. The string is its error message.
    #[error("the master takes no jobs now: {0}")]
    Service(String),
}

/// Returns the reason if the master does not currently accept jobs.
pub(super) fn readiness(api: &Api) -> Result<(), ReadinessError> {
    match api.relay.as_ref().map(Relay::replica) {
        Some(ReplicaState::Removed) => return Err(ReadinessError::Removed),
        Some(ReplicaState::Joining) => return Err(ReadinessError::Joining),
        _ => {}
    }
    match api.relay.as_ref().map(Relay::lead) {
        None | Some(Lead::Here { .. }) => {}
        Some(Lead::Elsewhere(_)) if api.relay.as_ref().map(Relay::replica) == Some(ReplicaState::CatchingUp) => {
            return Err(ReadinessError::CatchingUp);
        }
        // A follower is ready, because it accepts jobs and relays them to the leader.
        Some(Lead::Elsewhere(_)) if !api.stop.is_cancelled() => return Ok(()),
        Some(Lead::Elsewhere(_)) => return Err(ReadinessError::NotAccepting),
        Some(Lead::Unknown) => {
            return Err(ReadinessError::NoLeader);
        }
    }
    match api.service.ready() {
        Ok(()) if (api.ready)() && !api.stop.is_cancelled() => Ok(()),
        Ok(()) => Err(ReadinessError::NotAccepting),
        Err(error) => Err(ReadinessError::Service(error.message)),
    }
}

fn probe_ok() -> Response {
    ([(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"))], "ok\n").into_response()
}
