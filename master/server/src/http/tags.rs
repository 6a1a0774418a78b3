//! The tags that group endpoints in the OpenAPI document, and the descriptions that several endpoints share.

pub(super) const EVALUATE: &str = "Evaluate at once";
pub(super) const JOBS: &str = "Jobs";
pub(super) const SCHEDULES: &str = "Schedules";
pub(super) const FUNCTIONS: &str = "Functions";
pub(super) const CLUSTER: &str = "Cluster";
pub(super) const ACCESS: &str = "Access";
pub(super) const INSIGHT: &str = "Insight";
pub(super) const PROBES: &str = "Probes";
pub(super) const DOCUMENTATION: &str = "Documentation";

/// Describes the path parameter `job`.
pub(super) const JOB_ID: &str = "The job's id.";

/// Every tag with its description, in the order of the document.
pub(super) const ALL: [(&str, &str); 9] = [
    (EVALUATE, "Formulas that are answered without a job."),
    (JOBS, "Work over many rows: submitted, watched, read, cancelled."),
    (SCHEDULES, "Jobs that recur."),
    (FUNCTIONS, "What the formulas of a namespace may call beside the built-in functions."),
    (CLUSTER, "Nodes and versions."),
    (ACCESS, "Tokens and sessions."),
    (INSIGHT, "Figures and profiles of the master."),
    (PROBES, "For whoever looks after the process."),
    (DOCUMENTATION, "This document."),
];
