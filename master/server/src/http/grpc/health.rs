//! The gRPC health service. It reports the same readiness as `/readyz`, for the whole server and for each of its
//! services.

use super::super::Api;
use super::super::cluster::readiness;
use super::convert::status_of;
use super::proto::quipu_server;
use super::quipu::stream_permit;
use crate::web::limiter::{StreamKind, stopped};
use futures_util::stream::{self, BoxStream, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

/// The interval at which readiness is polled for a client that watches the health service.
const WATCH_PERIOD: Duration = Duration::from_secs(1);

pub(super) struct Probes {
    api: Arc<Api>,
}

impl Probes {
    pub(super) fn new(api: Arc<Api>) -> Self {
        Self { api }
    }

    fn status(&self) -> ServingStatus {
        status(&self.api)
    }
}

fn status(api: &Api) -> ServingStatus {
    if readiness(api).is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing }
}

/// Returns whether `service` names the Quipu service or, if it is empty, the whole server.
fn is_known(service: &str) -> bool {
    let ours = <quipu_server::QuipuServer<()> as NamedService>::NAME;
    service.is_empty() || service == ours
}

#[tonic::async_trait]
impl Health for Probes {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if !is_known(&request.get_ref().service) {
            return Err(Status::not_found("there is no such service; the empty name is that of the server"));
        }
        Ok(Response::new(HealthCheckResponse { status: self.status().into() }))
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let known = is_known(&request.get_ref().service);
        let permit = stream_permit(&self.api, StreamKind::Watch, request.extensions())?;
        let watching = HealthWatch { api: Arc::clone(&self.api), known, last_sent: None };
        let states = stream::unfold(watching, |mut watching| async {
            let status = watching.next().await;
            Some((Ok(HealthCheckResponse { status: status.into() }), watching))
        });
        let states = permit.hold(states.boxed(), stopped(&self.api.stop), |error| status_of(&error));
        Ok(Response::new(states.boxed()))
    }
}

struct HealthWatch {
    api: Arc<Api>,
    known: bool,
    last_sent: Option<ServingStatus>,
}

impl HealthWatch {
    async fn next(&mut self) -> ServingStatus {
        loop {
            let status = if self.known { status(&self.api) } else { ServingStatus::ServiceUnknown };
            if self.last_sent != Some(status) {
                self.last_sent = Some(status);
                return status;
            }
            tokio::time::sleep(WATCH_PERIOD).await;
        }
    }
}
