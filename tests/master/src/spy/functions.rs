//! Forwards the calls for the functions that formulas may call.

use super::ServiceSpy;
use async_trait::async_trait;
use quipu_api::library::{FunctionView, NewFunctions};
use quipu_api::service::{FunctionService, ServiceError};
use quipu_spec::access::{Caller, Namespace};
use quipu_spec::job::FunctionSet;

#[async_trait]
impl FunctionService for ServiceSpy {
    async fn add_functions(&self, caller: &Caller, functions: NewFunctions) -> Result<Vec<FunctionView>, ServiceError> {
        self.service()?.add_functions(caller, functions).await
    }

    async fn functions(&self, namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError> {
        self.service()?.functions(namespace).await
    }

    async fn remove_function(&self, namespace: &Namespace, name: &str) -> Result<FunctionView, ServiceError> {
        self.service()?.remove_function(namespace, name).await
    }

    fn function_set(&self, namespace: &Namespace) -> FunctionSet {
        self.real.function_set(namespace)
    }
}
