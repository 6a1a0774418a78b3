//! Endpoints for the details of one job and of one node.

use super::extract::{PathId, VisibleJob};
use super::{ApiState, HttpState, tags};
use crate::web::endpoint::{Access, Endpoint};
use crate::web::refusal::Refusal;
use crate::web::visible::visible_attempts;
use axum::Json;
use axum::extract::{Extension, State};
use quipu_api::detail::{AttemptList, JobDetail, NodeAttemptList, ShardMap};
use quipu_api::service::Code;
use quipu_spec::access::Caller;
use quipu_spec::ids::NodeId;
use utoipa::PartialSchema as _;

pub(super) fn endpoints() -> Vec<Endpoint<HttpState>> {
    vec![
        Endpoint::get("/v1/jobs/{job}/detail", Access::READ, detail)
            .entry("job_detail", tags::JOBS, "Show a job's specification")
            .text(
                "The job's spec (for an `eval` job, only the first hundred formulas) and the intermediate \
                 representation of its formula.",
            )
            .number("job", tags::JOB_ID)
            .gives::<JobDetail>(200, "The specification, and how it is evaluated.")
            .refuses(&[404]),
        Endpoint::get("/v1/jobs/{job}/shards", Access::READ, shards)
            .entry("job_shards", tags::JOBS, "Show the progress of each part of a job")
            .text("The job's rows in at most 320 equal parts, whose rows are counted by the state of their shards.")
            .number("job", tags::JOB_ID)
            .gives::<ShardMap>(200, "The parts, in row order.")
            .refuses(&[404]),
        Endpoint::get("/v1/jobs/{job}/attempts", Access::READ, attempts)
            .entry("job_attempts", tags::JOBS, "List a job's attempts and stages")
            .text(
                "All running attempts, and the most recent finished ones since the master started, with worker, times \
                 and outcome.",
            )
            .number("job", tags::JOB_ID)
            .gives::<AttemptList>(200, "The attempts, by start.")
            .refuses(&[404]),
        Endpoint::get("/v1/nodes/{node}/attempts", Access::READ, node_attempts)
            .entry("node_attempts", tags::CLUSTER, "List a node's last attempts")
            .id("node", "The node's id.", NodeId::schema())
            .gives::<NodeAttemptList>(200, "The attempts, latest start first."),
    ]
}

async fn detail(State(api): ApiState, VisibleJob(view): VisibleJob) -> Result<Json<JobDetail>, Refusal> {
    Ok(Json(api.service.job_detail(view.id).await?))
}

async fn shards(State(api): ApiState, VisibleJob(view): VisibleJob) -> Result<Json<ShardMap>, Refusal> {
    Ok(Json(api.service.job_shards(view.id).await?))
}

async fn attempts(State(api): ApiState, VisibleJob(view): VisibleJob) -> Result<Json<AttemptList>, Refusal> {
    Ok(Json(api.service.job_attempts(view.id).await?))
}

async fn node_attempts(
    State(api): ApiState,
    Extension(caller): Extension<Caller>,
    PathId(id): PathId,
) -> Result<Json<NodeAttemptList>, Refusal> {
    let attempts = visible_attempts(&*api.service, &caller, parse_node(id)?).await?;
    Ok(Json(NodeAttemptList { attempts }))
}

pub(super) fn parse_node(text: String) -> Result<NodeId, Refusal> {
    NodeId::try_from(text).map_err(|error| Refusal::new(Code::BadNodeId, error.to_string()))
}
