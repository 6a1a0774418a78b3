//! The stored representations of other crates' types. A variant is stored as its position in these lists, so add new
//! ones at the end, and never remove one.

use quipu_api::service::{CodeText, ErrorKind, JobState, ScheduleChange};
use quipu_spec::access::AccessRole;
use quipu_spec::block::RowError;
use quipu_spec::ids::JobId;
use quipu_spec::job::{Dependency, DependencyEnd, ResultFormat};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(remote = "JobState")]
pub(crate) enum StateDef {
    Scheduled,
    Waiting,
    Queued,
    Running,
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ScheduleChange")]
pub(crate) enum ScheduleChangeDef {
    Pause,
    Resume,
    Remove,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ResultFormat")]
pub(crate) enum FormatDef {
    Csv,
    Ndjson,
    Plain,
    Parquet,
    Arrow,
    Json,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "AccessRole")]
pub(crate) enum RoleDef {
    Read,
    Submit,
    Operate,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ErrorKind")]
pub(crate) enum KindDef {
    Usage,
    Invalid,
    NotFound,
    Conflict,
    Evaluation,
    Cancelled,
    Deadline,
    Busy,
    TooLarge,
    Unauthenticated,
    Forbidden,
    Unreachable,
    Internal,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "DependencyEnd")]
enum DependencyEndDef {
    Success,
    Any,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Dependency")]
struct DependencyDef {
    job: JobId,
    #[serde(with = "DependencyEndDef")]
    on: DependencyEnd,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "RowError")]
struct RowErrorDef {
    row: u64,
    code: CodeText,
    message: String,
}

/// Declares a serde module for a list of items that have a stored representation here.
macro_rules! list {
    ($name:ident, $item:ident, $def:literal) => {
        pub(crate) mod $name {
            use super::*;
            use serde::{Deserializer, Serializer};

            pub(crate) fn serialize<S: Serializer>(items: &[$item], to: S) -> Result<S::Ok, S::Error> {
                #[derive(Serialize)]
                struct Written<'a>(#[serde(with = $def)] &'a $item);
                to.collect_seq(items.iter().map(Written))
            }

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<$item>, D::Error> {
                #[derive(Deserialize)]
                struct Read(#[serde(with = $def)] $item);
                Ok(Vec::<Read>::deserialize(from)?.into_iter().map(|Read(item)| item).collect())
            }
        }
    };
}
list!(dependencies, Dependency, "DependencyDef");
list!(row_errors, RowError, "RowErrorDef");
