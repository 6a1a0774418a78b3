//! [`JobService`], the interface between clients and a cluster, its parts, and the views that they return.
//!
//! The master implements the traits, the HTTP API exposes them, and the HTTP client implements them again. A command
//! therefore works the same on an embedded and on a remote cluster.

mod cluster;
mod data;
mod eval;
mod functions;
mod queue;
mod schedules;
mod status;
mod tokens;

pub use crate::job::{JobQuery, JobState, JobView, SubmitRequest};
pub use crate::node::{MasterChange, MasterView, NodeState, NodeView};
pub use crate::schedule::{EndedRun, RefusedRun, ScheduleChange, ScheduleView};
pub use crate::stages::StagedProgress;
pub use crate::storage::{NamespaceStorage, Upload};
pub use cluster::{ClusterService, no_backup};
pub use data::DataService;
pub use eval::EvalService;
pub use functions::FunctionService;
pub use queue::QueueService;
pub use quipu_spec::error::{Code, CodeText, ErrorKind, FormulaPosition, ServiceError};
pub use quipu_spec::scheduling::{BreakerState, NO_WORKER, STORAGE_FAILED, ShardCounts};
pub use schedules::ScheduleService;
pub use status::StatusService;
pub use tokens::TokenService;

/// Everything that a client can ask of a cluster.
///
/// A `dyn JobService` has the methods of all parts without an import, and coerces to each part. Code that needs only
/// one part takes that part.
pub trait JobService:
    ClusterService
    + DataService
    + EvalService
    + FunctionService
    + QueueService
    + ScheduleService
    + StatusService
    + TokenService
{
}
