//! The service trait for the functions that formulas may call.

use crate::library::{FunctionView, NewFunctions};
use async_trait::async_trait;
use quipu_spec::access::{Caller, Namespace};
use quipu_spec::error::ServiceError;
use quipu_spec::job::FunctionSet;

/// Manages the functions that formulas may call.
#[async_trait]
pub trait FunctionService: Send + Sync + 'static {
    /// Atomically adds functions, or new versions of them, to a namespace. `caller` is recorded as their author.
    async fn add_functions(&self, caller: &Caller, functions: NewFunctions) -> Result<Vec<FunctionView>, ServiceError>;
    /// Returns the functions of one namespace or of all, sorted by name.
    async fn functions(&self, namespace: Option<&Namespace>) -> Result<Vec<FunctionView>, ServiceError>;
    /// Removes and returns a function that no other function calls. Jobs that have started keep it.
    async fn remove_function(&self, namespace: &Namespace, name: &str) -> Result<FunctionView, ServiceError>;
    /// Returns the built-in functions that formulas of a namespace may call.
    fn function_set(&self, _namespace: &Namespace) -> FunctionSet {
        FunctionSet::All
    }
}
