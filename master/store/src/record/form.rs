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
pub enum StateForm {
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
pub enum ScheduleChangeForm {
    Pause,
    Resume,
    Remove,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ResultFormat")]
pub enum FormatForm {
    Csv,
    Ndjson,
    Plain,
    Parquet,
    Arrow,
    Json,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "AccessRole")]
pub enum RoleForm {
    Read,
    Submit,
    Operate,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ErrorKind")]
pub enum KindForm {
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
enum DependencyEndForm {
    Success,
    Any,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Dependency")]
struct DependencyForm {
    job: JobId,
    #[serde(with = "DependencyEndForm")]
    on: DependencyEnd,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "RowError")]
struct RowErrorForm {
    row: u64,
    code: CodeText,
    message: String,
}

/// Declares a serde module for a list of items that have a stored representation here.
macro_rules! list {
    ($name:ident, $item:ident, $form:literal) => {
        pub mod $name {
            use super::*;
            use serde::{Deserializer, Serializer};

            pub fn serialize<S: Serializer>(items: &[$item], to: S) -> Result<S::Ok, S::Error> {
                #[derive(Serialize)]
                struct Written<'a>(#[serde(with = $form)] &'a $item);
                to.collect_seq(items.iter().map(Written))
            }

            pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<$item>, D::Error> {
                #[derive(Deserialize)]
                struct Read(#[serde(with = $form)] $item);
                Ok(Vec::<Read>::deserialize(from)?.into_iter().map(|Read(item)| item).collect())
            }
        }
    };
}
list!(dependencies, Dependency, "DependencyForm");
list!(row_errors, RowError, "RowErrorForm");
