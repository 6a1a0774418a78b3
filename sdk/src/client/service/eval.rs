//! The client's methods that evaluate and check formulas synchronously, without a job.

use crate::client::requests::json;
use crate::client::{Busy, HttpClient, eval};
use async_trait::async_trait;
use quipu_api::api::CHECK_PATH;
use quipu_api::eval::{CheckAnswer, CheckRequest, EvalRequest, Evaluated};
use quipu_api::service::{EvalService, ServiceError};
use quipu_spec::access::Caller;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;

#[async_trait]
impl EvalService for HttpClient {
    async fn evaluate_with_notes(&self, _: &Caller, mut request: EvalRequest) -> Result<Evaluated, ServiceError> {
        self.apply_namespace(&mut request.namespace);
        eval::evaluate(self, request).await
    }

    async fn check(&self, _: &Caller, mut request: CheckRequest) -> Result<CheckAnswer, ServiceError> {
        self.apply_namespace(&mut request.namespace);
        let body = json("formula", &request)?;
        let make =
            || self.request(Method::POST, CHECK_PATH).header(CONTENT_TYPE, "application/json").body(body.clone());
        self.ask(make, Busy::Wait).await
    }
}
