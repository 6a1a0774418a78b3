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
    (EVALUATE, "Evaluate formulas without a job."),
    (JOBS, "Submit, watch, read and cancel jobs over many rows."),
    (SCHEDULES, "Recurring jobs."),
    (FUNCTIONS, "User-defined functions of a namespace."),
    (CLUSTER, "Nodes and versions."),
    (ACCESS, "Tokens and sessions."),
    (INSIGHT, "Metrics and profiles of the master."),
    (PROBES, "Probes for process supervisors and load balancers."),
    (DOCUMENTATION, "This document."),
];
