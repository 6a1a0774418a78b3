//! The section `limits`: bounds on what a node accepts and keeps.

use quipu_spec::evaluation::FormulaLimits;
use serde::{Deserialize, Serialize};

/// Limits on the work that a node accepts. A request that exceeds a limit is refused with an error that names the
/// limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// Jobs of one priority that run concurrently, divided equally among namespaces. Others wait.
    pub jobs_active_max: usize,
    /// Unfinished jobs. Further submissions are asked to retry.
    pub jobs_pending_max: usize,
    /// Total size of the specs of unfinished jobs.
    pub pending_bytes_max: u64,
    /// Finished jobs that are retained. Those closest to expiry are deleted first.
    pub jobs_kept_max: usize,
    /// Default retention of a finished job.
    pub retention_ms: u64,
    /// Longest retention that a job can get.
    pub retention_max_ms: u64,
    /// Time a departed node stays listed.
    pub nodes_gone_ms: u64,
    /// Jobs that can depend on one job.
    pub dependents_max: u32,
    /// Jobs that one job can depend on.
    pub dependencies_max: usize,
    /// Labels per job.
    pub labels_max: usize,
    /// Missed runs that a schedule catches up on. Older ones are skipped.
    pub catch_up_max: u32,
    /// Disk space that results and uploads must leave free. New work is rejected when the free space falls below half
    /// of this value.
    pub disk_free_min_bytes: u64,
    /// Time a job waits for disk space before it fails.
    pub disk_wait_ms: u64,
    /// Formulas in one `eval` job.
    pub formulas_per_job_max: usize,
    /// Rows per job. The default keeps row numbers exact in any JSON parser.
    pub rows_max: u64,
    /// Maximum files per table after partition pruning. Before pruning, a command lists up to 20 times this number.
    pub table_files_max: usize,
    /// Size of the client's temporary copies of decompressed, converted or piped input.
    pub table_copy_bytes_max: u64,
    /// Size of a spreadsheet after decompression.
    pub sheet_bytes_max: u64,
    /// Time for which a failed object storage request is retried.
    pub object_retry_ms: u64,
    /// Size of each process's cache of object storage reads.
    pub object_cache_bytes_max: u64,
    /// Size of a request body, except uploads.
    pub request_bytes_max: usize,
    /// Size of one upload.
    pub upload_bytes_max: u64,
    /// Size of one job's results.
    pub job_spool_bytes_max: u64,
    /// Default quota for a namespace's retained results.
    pub namespace_result_bytes_max: u64,
    /// Default quota for a namespace's uploads.
    pub namespace_upload_bytes_max: u64,
    /// Default quota for the specs of a namespace's schedules.
    pub namespace_schedule_bytes_max: u64,
    /// Maximum number of schedules per namespace.
    pub namespace_schedules_max: usize,
    /// Maximum number of schedules in the cluster.
    pub schedules_max: usize,
    /// Total size of the specs of all schedules.
    pub schedule_bytes_max: u64,
    /// Maximum namespace functions in the cluster. One namespace can use half of this limit.
    pub library_functions_max: usize,
    /// Total size of namespace functions, including WebAssembly modules.
    pub library_bytes_max: u64,
    /// Concurrent requests. Further ones are asked to retry.
    pub requests_in_flight_max: usize,
    /// Memory for request and response bodies; a parsed body counts four times. One namespace can use half.
    pub body_memory_bytes_max: u64,
    /// Memory for shard outputs that are not yet on disk. Further outputs wait.
    pub output_memory_bytes_max: u64,
    /// Memory for the merged partials and table indexes of running jobs. One namespace can use half. When this memory
    /// is exhausted, jobs with groups spill to disk and other jobs fail.
    pub job_memory_bytes_max: u64,
    /// Concurrent requests per client address.
    pub requests_per_client_max: usize,
    /// Namespaces with unfinished jobs, not counting those named in the configuration or by a token.
    pub namespaces_max: usize,
    /// Namespaces that one token can create under `limits.namespaces_max`.
    pub namespaces_per_token_max: usize,
    /// Access tokens. The same limit applies to join tokens.
    pub tokens_max: usize,
    /// Workers that have joined with a token.
    pub joined_workers_max: u32,
    /// Lifetime of the certificate of a worker that joined with a token. The worker renews the certificate after half
    /// this time.
    pub worker_certificate_ms: u64,
    /// Messages per second from a joined worker before it is disconnected.
    pub worker_messages_per_s_max: u32,
    /// Default rate limit and burst size per token. The admin token is exempt.
    pub token_requests_per_s_max: u32,
    /// Maximum rejected requests per second per token. Above this rate, each rejection is delayed by a second.
    /// Unauthenticated requests share one limit.
    pub refusals_per_s_max: u32,
    /// Concurrent job event streams.
    pub event_streams_max: usize,
    /// Concurrent result streams and gRPC evaluation streams.
    pub result_streams_max: usize,
    /// Concurrent cluster streams, such as dashboard tabs.
    pub watchers_max: usize,
    /// Concurrent requests and streams that a follower forwards to the leader.
    pub passed_on_max: usize,
    /// Additional concurrent requests reserved for operators.
    pub operator_requests_max: usize,
    /// Concurrent logins and gRPC health checks.
    pub anonymous_requests_max: usize,
    /// Logins per minute, per address and per token.
    pub logins_per_minute_max: u32,
    /// Timeout for a request body, except uploads.
    pub body_ms: u64,
    /// Timeout for the body of an unauthenticated request.
    pub anonymous_body_ms: u64,
    /// Minimum transfer rate of any request body.
    pub body_bytes_per_s_min: u64,
    /// Time window over which `limits.body_bytes_per_s_min` is measured.
    pub body_idle_ms: u64,
    /// Log lines per second caused by unauthenticated peers.
    pub stranger_logs_per_s_max: u32,
    /// Logouts remembered per token. The oldest is dropped first.
    pub logouts_max: u32,
    /// Idle timeout of a dashboard session.
    pub session_idle_ms: u64,
    /// Timeout of one webhook call.
    pub webhook_ms: u64,
    /// Time after a job finishes for which its webhook is retried.
    pub webhook_retry_ms: u64,
    /// Concurrent webhook calls.
    pub webhooks_in_flight_max: usize,
    /// Size at which the audit log rotates. Eight files are kept.
    pub audit_bytes_max: u64,
    /// Jobs per batch.
    pub batch_jobs_max: usize,
    /// Client connections. At the limit, an idle connection of the busiest address is closed.
    pub connections_max: usize,
    /// Evaluations per synchronous request.
    pub eval_batch_max: usize,
    /// Body size of a synchronous request.
    pub eval_bytes_max: usize,
    /// Size of the cache of parsed formulas, and of the cache of values.
    pub eval_cache_bytes_max: u64,
    /// Maximum synchronous requests waiting for a thread. When the queue is full, the token with the most queued
    /// requests is asked to retry.
    pub eval_queue_max: usize,
    /// Timeout of a synchronous request.
    pub eval_deadline_ms: u64,
    /// Maximum estimated cost of a synchronous request that is evaluated without the thread pool; 0 sends all requests
    /// to the pool.
    pub eval_inline_cost_ns_max: u32,
    /// Limits per formula. They cannot exceed [`FormulaLimits::CEILING`].
    pub formula: FormulaLimits,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            jobs_active_max: 1_000,
            jobs_pending_max: 1_000_000,
            pending_bytes_max: 4 << 30,
            jobs_kept_max: 1_000_000,
            retention_ms: 7 * 24 * 3_600_000,
            retention_max_ms: 90 * 24 * 3_600_000,
            nodes_gone_ms: 24 * 3_600_000,
            dependents_max: 1_000,
            table_files_max: 50_000,
            table_copy_bytes_max: 64 << 30,
            sheet_bytes_max: 1 << 30,
            object_retry_ms: 60_000,
            object_cache_bytes_max: 64 << 20,
            dependencies_max: 1_000,
            labels_max: 16,
            catch_up_max: 100,
            disk_free_min_bytes: 256 << 20,
            disk_wait_ms: 3_600_000,
            formulas_per_job_max: 1_000_000,
            rows_max: 1 << 53,
            request_bytes_max: 16 << 20,
            upload_bytes_max: 64 << 30,
            job_spool_bytes_max: 64 << 30,
            namespace_result_bytes_max: 256 << 30,
            namespace_upload_bytes_max: 128 << 30,
            namespace_schedule_bytes_max: 2 << 20,
            namespace_schedules_max: 1_000,
            schedules_max: 10_000,
            schedule_bytes_max: 32 << 20,
            library_functions_max: 10_000,
            library_bytes_max: 64 << 20,
            requests_in_flight_max: 128,
            body_memory_bytes_max: 256 << 20,
            output_memory_bytes_max: 192 << 20,
            job_memory_bytes_max: 192 << 20,
            // This allows one request on each of a client's 64 connections, plus some for interactive use.
            requests_per_client_max: 96,
            namespaces_max: 10_000,
            namespaces_per_token_max: 1_000,
            tokens_max: 10_000,
            joined_workers_max: 10_000,
            worker_certificate_ms: 24 * 3_600_000,
            // This is several times the message rate of a worker with a hundred slots that runs the smallest shards.
            worker_messages_per_s_max: 20_000,
            token_requests_per_s_max: 10_000,
            refusals_per_s_max: 500,
            event_streams_max: 512,
            result_streams_max: 512,
            watchers_max: 2_048,
            passed_on_max: 4_096,
            operator_requests_max: 16,
            anonymous_requests_max: 64,
            logins_per_minute_max: 60,
            // This is the time to send a body of 16 MiB at 1 Mbit/s.
            body_ms: 135_000,
            anonymous_body_ms: 5_000,
            body_bytes_per_s_min: 128,
            body_idle_ms: 30_000,
            stranger_logs_per_s_max: 5,
            logouts_max: 1_000,
            session_idle_ms: 12 * 3_600_000,
            webhook_ms: 10_000,
            webhook_retry_ms: 24 * 3_600_000,
            webhooks_in_flight_max: 32,
            audit_bytes_max: 64 << 20,
            batch_jobs_max: 10_000,
            // Each idle connection uses 20 to 30 kB of memory.
            connections_max: 8_192,
            eval_batch_max: 1_000,
            eval_bytes_max: 1 << 20,
            eval_cache_bytes_max: 32 << 20,
            eval_queue_max: 256,
            eval_deadline_ms: 2_000,
            // This is about the cost of handing a request to another thread and getting the result back.
            eval_inline_cost_ns_max: 20_000,
            formula: FormulaLimits::default(),
        }
    }
}
