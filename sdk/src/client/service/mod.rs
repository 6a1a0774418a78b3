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

impl JobService for HttpClient {}
