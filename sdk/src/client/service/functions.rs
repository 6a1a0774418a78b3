//! The client's methods that manage user-defined functions.

use crate::client::requests::json;
use crate::client::{Busy, HttpClient};
use async_trait::async_trait;
use quipu_api::api::LIBRARY_PATH;
use quipu_api::library::{FunctionView, LibraryList, NewFunctions};
use quipu_api::service::{FunctionService, ServiceError};
use quipu_spec::access::{Caller, Namespace};
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;

#[async_trait]
impl FunctionService for HttpClient {
    async fn add_functions(&self, _: &Caller, mut functions: NewFunctions) -> Result<Vec<FunctionView>, ServiceError> {
        self.apply_namespace(&mut functions.namespace);
        let body = json("functions", &functions)?;
        let make =
            || self.request(Method::POST, LIBRARY_PATH).header(CONTENT_TYPE, "application/json").body(body.clone());
        Ok(self.ask::<LibraryList>(make, Busy::Wait).await?.functions)
    }

    async fn functions(&self, namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError> {
        let scope = namespace.or(self.namespace.as_ref()).map(|namespace| format!("?namespace={namespace}"));
        Ok(self.get::<LibraryList>(&format!("{LIBRARY_PATH}{}", scope.unwrap_or_default())).await?.functions)
    }

    async fn remove_function(&self, namespace: &Namespace, name: &str) -> Result<FunctionView, ServiceError> {
        let mut namespace = namespace.clone();
        self.apply_namespace(&mut namespace);
        let path = format!("{LIBRARY_PATH}/{name}?namespace={namespace}");
        self.ask(|| self.request(Method::DELETE, &path), Busy::Wait).await
    }
}
