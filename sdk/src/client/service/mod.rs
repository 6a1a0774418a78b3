//! The client's implementation of [`JobService`], with one file for each of its supertraits.

mod cluster;
mod data;
mod eval;
mod functions;
mod queue;
mod schedules;
mod status;
mod tokens;

use super::HttpClient;
use quipu_api::service::JobService;
use std::ops::Deref;

impl JobService for HttpClient {}

/// Lets callers use the methods of every supertrait of [`JobService`] without importing those traits. Programs that
/// import only `JobService` depend on this.
impl Deref for HttpClient {
    type Target = dyn JobService;

    fn deref(&self) -> &Self::Target {
        self
    }
}
