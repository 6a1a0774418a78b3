//! When a job runs: queue options and dependencies.

use crate::access::Namespace;
use crate::ids::JobId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// When a job runs relative to time and to other jobs, and what happens after it ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct QueueOptions {
    /// The job's namespace; by default the one that the token is scoped to.
    pub namespace: Namespace,
    /// Key-value pairs for describing and selecting jobs; at most `limits.labels_max` (16), of at most 128 bytes each.
    pub labels: BTreeMap<String, String>,
    /// The priority, from -100 to 100. Higher priorities are served first, and jobs of equal priority get equal shares.
    #[cfg_attr(feature = "openapi", schema(minimum = -100, maximum = 100))]
    pub priority: i8,
    /// Jobs that must finish before this one starts; at most `limits.dependencies_max` (1,000).
    pub after: Vec<Dependency>,
    /// Unix time before which the job does not run.
    pub not_before_ms: Option<u64>,
    /// How often the job is retried after an infrastructure failure, such as a shard that crashed too often or a full
    /// disk.
    #[cfg_attr(feature = "openapi", schema(maximum = 100))]
    pub retries: u32,
    /// How long a finished job is kept. The master's configuration sets the default and the maximum.
    pub retention_ms: Option<u64>,
    /// Shards per thousand that are executed a second time on another worker, to compare their results.
    #[cfg_attr(feature = "openapi", schema(maximum = 1000))]
    pub verify_permille: u32,
    /// Whether workers with a cache store the outputs of the job's shards there, and reuse cached ones. Ignored while
    /// the job is verified.
    pub cache: bool,
    /// Named concurrency limits, such as `license`: how many of the namespace's jobs with that limit may run
    /// concurrently. A limit of 0 blocks all such jobs. At most `limits.labels_max` names.
    pub limits: BTreeMap<String, u32>,
    /// The webhook URL that is called when the job has finished. An operator must allow its host.
    pub notify: Option<String>,
}

/// A job that another one waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Dependency {
    /// The job to wait for. It must have been submitted earlier, which rules out cycles.
    pub job: JobId,
    /// Which outcome of that job is required.
    #[serde(default)]
    pub on: DependencyEnd,
}

/// Which outcome of a job lets a dependent job run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum DependencyEnd {
    /// Success; with any other outcome the dependent job fails.
    #[default]
    Success,
    /// Any outcome.
    Any,
}
