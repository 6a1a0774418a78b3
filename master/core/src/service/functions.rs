//! The master's service for the functions that formulas may call.

use super::{MasterService, run_to_completion};
use async_trait::async_trait;
use quipu_api::library::{FunctionView, NewFunctions};
use quipu_api::service::{FunctionService, ServiceError};
use quipu_spec::access::{Caller, Namespace};
use quipu_spec::job::FunctionSet;

#[async_trait]
impl FunctionService for MasterService {
    async fn add_functions(&self, caller: &Caller, functions: NewFunctions) -> Result<Vec<FunctionView>, ServiceError> {
        let (service, caller) = (self.clone(), caller.clone());
        let permit = self.admission().library.permits.take(Some(&functions.namespace)).await;
        let add = async move {
            let _permit = permit;
            let admission = service.admission();
            admission.library.add(service.store(), &admission.limits, &caller, functions).await
        };
        run_to_completion(add).await
    }

    async fn functions(&self, namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError> {
        Ok(self.admission().library.all(namespace))
    }

    async fn remove_function(&self, namespace: &Namespace, name: &str) -> Result<FunctionView, ServiceError> {
        let (service, namespace, name) = (self.clone(), namespace.clone(), name.to_owned());
        let permit = self.admission().library.permits.take(Some(&namespace)).await;
        let remove = async move {
            let _permit = permit;
            let admission = service.admission();
            admission.library.remove(service.store(), &admission.limits, &namespace, &name).await
        };
        run_to_completion(remove).await
    }

    fn function_set(&self, namespace: &Namespace) -> FunctionSet {
        self.admission().function_set(namespace)
    }
}
