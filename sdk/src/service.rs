//! [`JobService`], the interface between clients and a cluster, and the views that it returns.

pub(crate) mod flat;

pub use flat::FlatService as JobService;
pub use quipu_api::service::{
    BreakerState, Code, CodeText, EndedRun, ErrorKind, FormulaPosition, JobQuery, JobState, JobView, MasterChange,
    MasterView, NO_WORKER, NamespaceStorage, NodeState, NodeView, RefusedRun, ScheduleChange, ScheduleView,
    ServiceError, ShardCounts, StagedProgress, SubmitRequest, Upload, no_backup,
};
// An alias that is kept for compatibility with an earlier release.
#[doc(hidden)]
pub use quipu_api::service::FormulaPosition as Place;
