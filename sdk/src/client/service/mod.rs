//! The client's implementation of [`JobService`], one file for each part.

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

/// Makes the methods of every part of [`JobService`] callable without importing that part. Programs that import only
/// `JobService` depend on this.
impl Deref for HttpClient {
    type Target = dyn JobService;

    fn deref(&self) -> &Self::Target {
        self
    }
}
