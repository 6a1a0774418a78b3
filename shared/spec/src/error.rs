//! Errors: their kinds, their codes, and their serialised form.
//!
//! [`Code`] lists every code. A code has a kind, which determines the HTTP status and the exit code. docs/ERRORS.md is
//! generated from this list.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::str::FromStr;

/// The kind of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// The request is malformed (HTTP 400, exit 2).
    Usage,
    /// A formula does not parse or is refused, or data does not match its declared format (422, exit 65).
    Invalid,
    /// No such job, upload or node (404, exit 66).
    NotFound,
    /// An idempotency key was reused with another body, or the current state forbids the request (409, exit 65).
    Conflict,
    /// A row failed, which failed the job (exit 1).
    Evaluation,
    /// The job was cancelled (exit 130).
    Cancelled,
    /// The deadline passed (exit 124).
    Deadline,
    /// Over a limit; try again (429, exit 75).
    Busy,
    /// Larger than a limit allows (413, exit 65).
    TooLarge,
    /// The token is missing or invalid (401, exit 77).
    Unauthenticated,
    /// Not allowed (403, exit 77).
    Forbidden,
    /// The cluster can't be reached (exit 69).
    Unreachable,
    /// A bug or an internal failure of the service (500, exit 70).
    Internal,
}

impl ErrorKind {
    /// Returns the HTTP status.
    pub fn status(self) -> u16 {
        match self {
            Self::Usage => 400,
            Self::Unauthenticated => 401,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::Conflict | Self::Cancelled => 409,
            Self::TooLarge => 413,
            // A deadline is the client's error (422, not 504): the client must raise the deadline or simplify the
            // formula.
            Self::Invalid | Self::Evaluation | Self::Deadline => 422,
            Self::Busy => 429,
            Self::Internal => 500,
            Self::Unreachable => 503,
        }
    }

    /// Returns the exit code of a command that fails with this kind of error.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Evaluation => 1,
            Self::Usage => 2,
            Self::Invalid | Self::Conflict | Self::TooLarge => 65,
            Self::NotFound => 66,
            Self::Unreachable => 69,
            Self::Internal => 70,
            Self::Busy => 75,
            Self::Unauthenticated | Self::Forbidden => 77,
            Self::Deadline => 124,
            Self::Cancelled => 130,
        }
    }
}

macro_rules! codes {
    ($($section:literal { $($variant:ident, $text:literal, $kind:ident, $meaning:literal, $advice:literal;)+ })+) => {
        /// A machine-readable error code. It is serialised as its text. Codes of newer versions pass through as
        /// [`CodeText`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Code {
            $($(#[doc = $meaning] $variant,)+)+
        }

        impl Code {
            /// Every code, grouped by subject.
            pub const SECTIONS: &'static [(&'static str, &'static [Self])] = &[
                $(($section, &[$(Self::$variant,)+]),)+
            ];

            /// Returns the code's text, which never changes.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($(Self::$variant => $text,)+)+
                }
            }

            /// Returns the code's default kind, which [`ServiceError::with_kind`] can override.
            pub fn kind(self) -> ErrorKind {
                match self {
                    $($(Self::$variant => ErrorKind::$kind,)+)+
                }
            }

            /// Returns the code's meaning.
            pub fn meaning(self) -> &'static str {
                match self {
                    $($(Self::$variant => $meaning,)+)+
                }
            }

            /// Returns the remedy.
            pub fn advice(self) -> &'static str {
                match self {
                    $($(Self::$variant => $advice,)+)+
                }
            }
        }

        impl FromStr for Code {
            type Err = UnknownCode;

            fn from_str(text: &str) -> Result<Self, UnknownCode> {
                match text {
                    $($($text => Ok(Self::$variant),)+)+
                    _ => Err(UnknownCode),
                }
            }
        }
    };
}

codes! {
    "Requests" {
        BadHeader, "bad_header", Usage, "A header is repeated or has an invalid value.", "Correct the header.";
        BadHost, "bad_host", Usage, "The `Host` header is missing or invalid.", "Send the URL's host and port.";
        HostNotAllowed, "host_not_allowed", Forbidden, "The master does not serve this host name.", "Add the name to `master.host_names`.";
        BadPath, "bad_path", Usage, "The request path is malformed.", "Correct the path.";
        BadQuery, "bad_query", Usage, "A query parameter is unknown or invalid.", "Correct the parameter.";
        BadJson, "bad_json", Usage, "The body, or a line of a batch, is not valid JSON.", "Correct it at the reported position.";
        BodyBroken, "body_broken", Usage, "The request body was truncated.", "Send it again.";
        BodyStalled, "body_stalled", Busy, "The request body timed out.", "Retry over a faster connection.";
        RequestTooLarge, "request_too_large", TooLarge, "The body exceeds `limits.request_bytes_max` or `limits.eval_bytes_max`.", "Split the request, or upload the table.";
        TooManyHeaders, "too_many_headers", TooLarge, "The headers are too many or too large.", "Send fewer headers.";
        MethodNotAllowed, "method_not_allowed", Usage, "The path does not support this method.", "Use a method from the `Allow` header.";
        NotAcceptable, "not_acceptable", Usage, "The `Accept` header excludes the result's format.", "Accept the job's media type.";
        HttpVersion, "http_version", Usage, "The request needs another HTTP version.", "Use the version in the message.";
        NoSuchRoute, "no_such_route", NotFound, "The path does not exist.", "See `/openapi.json`.";
        NoSuchAction, "no_such_action", NotFound, "The action after the colon does not exist.", "See `/openapi.json`.";
        BadIdempotencyKey, "bad_idempotency_key", Usage, "The idempotency key is not 1 to 128 visible ASCII characters.", "Choose another key.";
        IdempotencyKeyReused, "idempotency_key_reused", Conflict, "The idempotency key was used with a different body.", "Use a new key for a new request.";
        TooManyRequests, "too_many_requests", Busy, "`limits.requests_in_flight_max` is reached.", "Wait for `Retry-After`.";
        BodyMemory, "body_memory", Busy, "`limits.body_memory_bytes_max`, or the namespace's share of it, is reached.", "Wait for `Retry-After`.";
        TooManyRequestsOfClient, "too_many_requests_of_client", Busy, "This address has reached `limits.requests_per_client_max`.", "Send fewer concurrent requests.";
        TooManyConnections, "too_many_connections", Busy, "`limits.connections_max` is reached.", "Retry, and reuse connections.";
        TooManyStreams, "too_many_streams", Busy, "Too many result or event streams are open.", "Close a stream, or retry.";
        TooManyWatchers, "too_many_watchers", Busy, "Too many clients are watching the cluster.", "Close a stream, or retry.";
        TokenRate, "token_rate", Busy, "The token exceeded its rate limit.", "Wait for `Retry-After`.";
        NotJson, "not_json", Usage, "The body is not `application/json`.", "Send that `Content-Type`.";
        NotNdjson, "not_ndjson", Usage, "The body is not `application/x-ndjson`.", "Send that `Content-Type`.";
        NotAForm, "not_a_form", Usage, "The body is not `application/x-www-form-urlencoded`.", "Send that `Content-Type`.";
        NoSubject, "no_subject", Usage, "A gRPC evaluation request is empty.", "Set a formula, rows or evaluations.";
        BadField, "bad_field", Usage, "A JSON field is unknown, missing or invalid.", "Correct the field.";
    }
    "Access" {
        NoToken, "no_token", Unauthenticated, "The request has no token.", "Send `Authorization: Bearer`, or pass `--token-file`.";
        WrongToken, "wrong_token", Unauthenticated, "The token is unknown, revoked or expired.", "Create one with `quipu token new`.";
        OtherClusterId, "other_cluster_id", Unauthenticated, "The token was derived for another cluster id.", "Pass the right `--cluster-id`.";
        Role, "role", Forbidden, "The token's role does not allow this.", "Use a token with the required role.";
        OtherNamespace, "other_namespace", Forbidden, "The token is scoped to another namespace.", "Use a token for that namespace, or an unscoped one.";
        NoOrigin, "no_origin", Forbidden, "A write with a session cookie did not come from the dashboard.", "Use the dashboard, or a bearer token.";
        OriginNotAllowed, "origin_not_allowed", Forbidden, "The `Origin` header does not match the host.", "Add it to `master.cors_origins`. Behind a proxy, forward `Host`.";
        NoTokens, "no_tokens", Usage, "An embedded cluster has no tokens.", "Connect to a master.";
        BadTokenId, "bad_token_id", Usage, "The token id is not a number.", "See `quipu token list`.";
        BadTokenName, "bad_token_name", Usage, "The token name is empty, too long or not printable.", "Choose another name.";
        BadTokenRate, "bad_token_rate", Usage, "The token's rate is out of range.", "Use a rate in the reported range.";
        BadTokenExpiry, "bad_token_expiry", Usage, "The token's expiry is in the past or too far ahead.", "Choose another expiry.";
        UnknownToken, "unknown_token", NotFound, "There is no such token.", "See `quipu token list`.";
        BadToken, "bad_token", Usage, "The client's token is not visible ASCII.", "Use the token exactly as it was printed.";
        TooManyLogins, "too_many_logins", Busy, "`limits.logins_per_minute_max` is reached.", "Wait for `Retry-After`.";
        BadJoinToken, "bad_join_token", Usage, "A join token's zone, number of uses or expiry is invalid.", "Correct the value.";
        NoJoining, "no_joining", Usage, "The cluster is embedded or uses its own CA, so join tokens are unavailable.", "Start workers with the secret.";
        NotJoined, "not_joined", NotFound, "The node did not join with a token, or is already revoked.", "To expel a node that has the secret, rotate the secret.";
        BadCookie, "bad_cookie", Internal, "The session cookie could not be created.", "Report a bug.";
        NoCaller, "no_caller", Internal, "A handler received a request without an identity.", "Report a bug.";
        NoRandom, "no_random", Internal, "The system's random number generator failed.", "Check the master's host.";
    }
    "Jobs" {
        UnknownJob, "unknown_job", NotFound, "The job does not exist, or was deleted.", "See `quipu job list`.";
        BadJobId, "bad_job_id", Usage, "The job id is not a number.", "See `quipu job list`.";
        NoJob, "no_job", Usage, "A gRPC submission is empty.", "Set one field of `job`.";
        JobNotEnded, "job_not_ended", Conflict, "The job has not finished.", "Cancel it, or wait.";
        JobEnded, "job_ended", Conflict, "The job has finished and cannot be changed.", "Resubmit it with `quipu job retry`.";
        Cancelled, "cancelled", Cancelled, "The job was cancelled.", "Resubmit it with `quipu job retry`.";
        DeadlinePassed, "deadline_passed", Deadline, "The job or request exceeded its deadline.", "Allow more time, or make it smaller.";
        DependencyFailed, "dependency_failed", Conflict, "A job that this one depends on did not succeed.", "Run `quipu job retry --with-dependents` on that job.";
        UnknownDependency, "unknown_dependency", NotFound, "A job that this one depends on does not exist.", "See `quipu job list`.";
        TooManyDependencies, "too_many_dependencies", Usage, "The job exceeds `limits.dependencies_max`.", "Depend on an intermediate job.";
        TooManyDependents, "too_many_dependents", TooLarge, "A dependency has reached `limits.dependents_max`.", "Depend on an intermediate job.";
        TooManyJobs, "too_many_jobs", Busy, "`limits.jobs_pending_max` or `limits.pending_bytes_max` is reached.", "Retry when jobs have finished.";
        TooManyNamespaces, "too_many_namespaces", Busy, "`limits.namespaces_max` or `limits.namespaces_per_token_max` is reached.", "Use an existing namespace, or declare this one in the configuration.";
        NamespaceJobs, "namespace_jobs", Busy, "The namespace has reached its quota of unfinished jobs.", "Retry when some have finished.";
        NamespaceBytes, "namespace_bytes", Busy, "The specs of the namespace's unfinished jobs exceed its quota.", "Retry when some have finished.";
        NamespaceStorage, "namespace_storage", Busy, "The namespace's results or uploads exceed its quota.", "Delete finished jobs with `quipu job forget`.";
        TooManyFormulas, "too_many_formulas", TooLarge, "The job exceeds `limits.formulas_per_job_max`.", "Split the job.";
        TooManyRows, "too_many_rows", TooLarge, "The job exceeds `limits.rows_max`.", "Split the job.";
        TooManyRetries, "too_many_retries", Usage, "The job requests too many retries.", "Request fewer.";
        BadPriority, "bad_priority", Usage, "The priority is out of range.", "Use -100 to 100.";
        BadLabel, "bad_label", Usage, "A label is too long, or there are too many.", "Shorten or remove labels.";
        BadName, "bad_name", Usage, "A result, column or variable name is invalid.", "Use letters, digits and underscores.";
        NameTooLong, "name_too_long", Usage, "The job name is too long.", "Shorten it.";
        BoundTwice, "bound_twice", Usage, "A variable is given two values.", "Remove one.";
        FormulaCycle, "formula_cycle", Usage, "Formulas refer to each other in a cycle.", "Break the cycle.";
        BadLookup, "bad_lookup", Usage, "A lookup names a missing column, or its key has the wrong type.", "Correct the lookup.";
        DuplicateKey, "duplicate_key", Invalid, "A lookup has duplicate keys or overlapping ranges.", "Remove a row, or add a key column.";
        LookupTooLarge, "lookup_too_large", TooLarge, "The lookups exceed `limits.formula.lookup_bytes_max`.", "Remove rows or columns.";
        BadWorkbook, "bad_workbook", Invalid, "The workbook is invalid.", "Run `quipu check` to list the errors.";
        BadAxis, "bad_axis", Usage, "A sweep axis is empty or invalid.", "Correct the axis.";
        BadDraw, "bad_draw", Usage, "A distribution has invalid parameters.", "Correct the draw.";
        BadVariableName, "bad_variable_name", Usage, "An axis, draw or column name is not an identifier.", "Use letters, digits and underscores.";
        RepeatedVariable, "repeated_variable", Usage, "Two axes, draws or columns have the same name.", "Rename one.";
        MissingVariable, "missing_variable", Usage, "A sweep has no axis, or a sample has no draw.", "Add one.";
        BadSchema, "bad_schema", Usage, "The table's columns do not match the job.", "Correct the schema.";
        ColumnWithoutForm, "column_without_form", Usage, "An input column cannot be written in the output format.", "Choose another format, or omit the column.";
        ColumnWithoutText, "column_without_text", Usage, "An input column cannot be written as text.", "Write Parquet or Arrow, or omit the column.";
        UnreadableColumn, "unreadable_column", Usage, "A formula reads a column of an unsupported type.", "Convert the column first.";
        BadReduction, "bad_reduction", Usage, "A reduction is malformed or has invalid arguments.", "Correct the reduction.";
        NoReductions, "no_reductions", Usage, "`exact` is set without a reduction.", "Add a reduction, or remove `exact`.";
        NeverExact, "never_exact", Usage, "The reduction cannot be computed exactly.", "Remove `exact`.";
        TooManyGroups, "too_many_groups", TooLarge, "The job exceeds `limits.formula.groups_max`.", "Raise the limit, or use keys with fewer values.";
        UnknownReduction, "unknown_reduction", Usage, "There is no such reduction.", "See docs/REDUCTIONS.md.";
        RepeatedReduction, "repeated_reduction", Usage, "A reduction is requested twice.", "Remove one.";
        SharedPathsOff, "shared_paths_off", Forbidden, "The table is outside the namespace's shared directories.", "Omit `--shared`, or add the directory to `cluster.shared_paths`.";
        UrlNotAllowed, "url_not_allowed", Forbidden, "The namespace may not read or write this URL, or write this directory.", "Add its prefix to `cluster.shared_urls`, `cluster.output_urls` or `cluster.output_paths`.";
        TooManyFiles, "too_many_files", TooLarge, "The table exceeds `limits.table_files_max`.", "Narrow the glob, filter by partition, or merge files.";
        RowFailed, "row_failed", Evaluation, "A row failed, so the job failed.", "Correct the row, or use `--on-error null` or `skip`.";
        FormulasFailed, "formulas_failed", Evaluation, "Some formulas of an `eval` job failed.", "Read their errors with `quipu job result`.";
        BadSpec, "bad_spec", Internal, "A job spec could not be encoded or decoded.", "Run `quipu store verify`, and report a bug.";
        BadPartial, "bad_partial", Internal, "A worker's partial does not match the job's reductions.", "Report a bug.";
        NoInput, "no_input", Internal, "A shard's position in the table is unknown.", "Report a bug.";
        OutputTooLarge, "output_too_large", Internal, "A shard produced more output than a worker may send.", "Select fewer columns, or use a reduction.";
        JobMemory, "job_memory", TooLarge, "The job exceeds its namespace's share of `limits.job_memory_bytes_max`.", "Run fewer such jobs, write fewer row groups, or raise the limit.";
        WorkerMemory, "worker_memory", TooLarge, "A shard needs more than `worker.memory_bytes_max`.", "Write smaller pages, select fewer columns, or raise the limit.";
        PoisonShard, "poison_shard", Internal, "Every attempt at a shard crashed.", "Check the logs of the reported workers.";
        StorageUnavailable, "storage_unavailable", Internal, "No worker has the job's shared input or output, or workers see different storage under its path.", "Repair the mounts of the reported workers; see `quipu status`.";
        ResultsDiffer, "results_differ", Internal, "Two workers computed different results for a shard.", "Remove the reported worker, and resubmit the job.";
        NotVerifiable, "not_verifiable", Conflict, "The job has no result to verify.", "Verify a job that succeeded on a cluster.";
        BadVerify, "bad_verify", Usage, "The fraction to verify is out of range.", "Use 0 to 1.";
        BadWebhook, "bad_webhook", Usage, "The webhook URL is invalid.", "Use `https://HOST/PATH`.";
        WebhookNotAllowed, "webhook_not_allowed", Forbidden, "The webhook's host is not in `master.webhook_hosts`.", "Add it, or use `--wait --on-end`.";
        ResultsTaken, "results_taken", Conflict, "The results of an embedded job were already read.", "Run the job again.";
        OffsetBeyondEnd, "offset_beyond_end", Usage, "The offset is past the end of the results.", "Use a smaller offset.";
        UnknownNode, "unknown_node", NotFound, "There is no such node.", "See `quipu node list`.";
        NodeIsThere, "node_is_there", Conflict, "A running node cannot be forgotten.", "Drain or stop it first.";
        MastersStay, "masters_stay", Conflict, "This change to the set of masters is not allowed.", "See `quipu master list`.";
        BadNodeId, "bad_node_id", Usage, "The node id is invalid.", "See `quipu node list`.";
    }
    "Schedules" {
        UnknownSchedule, "unknown_schedule", NotFound, "There is no such schedule.", "See `quipu schedule list`.";
        BadScheduleId, "bad_schedule_id", Usage, "The schedule id is not a number.", "See `quipu schedule list`.";
        BadSchedule, "bad_schedule", Usage, "The schedule's options conflict, or its job has a start time or dependencies.", "Remove the reported option.";
        BadCron, "bad_cron", Usage, "The cron pattern or time zone is invalid.", "Correct it.";
        TooManySchedules, "too_many_schedules", TooLarge, "The namespace or cluster has reached its limit of schedules.", "Remove schedules, or raise the limit.";
        NoSchedules, "no_schedules", Usage, "An embedded cluster has no schedules.", "Connect to a master.";
    }
    "Namespace functions" {
        UnknownLibraryFunction, "unknown_library_function", NotFound, "The namespace has no such function.", "See `quipu function list`.";
        FunctionInUse, "function_in_use", Conflict, "Other functions call the function to be removed.", "Remove or change them first.";
        TooManyFunctions, "too_many_functions", TooLarge, "`limits.library_functions_max` or `limits.library_bytes_max` is reached.", "Remove unused functions.";
        NoLibrary, "no_library", Usage, "An embedded cluster has no namespace functions.", "Use `--define`, or connect to a master.";
    }
    "Tables" {
        UnknownUpload, "unknown_upload", NotFound, "The upload does not exist, or was deleted.", "Upload the table again.";
        NoUploads, "no_uploads", Usage, "An embedded cluster does not accept uploads.", "Pass the file's path.";
        UploadBroken, "upload_broken", Usage, "The upload was truncated or has the wrong digest.", "Upload the table again.";
        UploadTooLarge, "upload_too_large", TooLarge, "The upload exceeds `limits.upload_bytes_max`.", "Split the table, or raise the limit.";
        UploadSource, "upload_source", Invalid, "The file to upload could not be read.", "Check the file.";
        UnreadableTable, "unreadable_table", Invalid, "The table could not be read.", "Check the file.";
        CommitRefused, "commit_refused", Invalid, "A worker cannot add the job's files to the output dataset, or another commit has changed the dataset that the job read and overwrites.", "Give `--append` or `--overwrite`, or write to another directory. After a conflict, submit the job again.";
        TableChanged, "table_changed", Conflict, "A shared table or object changed after submission.", "Resubmit. Write new versions under another name, then rename them.";
    }
    "Synchronous evaluation" {
        BatchTooLarge, "batch_too_large", TooLarge, "The request has too many evaluations or jobs.", "Split the request.";
        TooManyVariables, "too_many_variables", TooLarge, "An evaluation has too many variables.", "Pass fewer variables.";
        EvalBusy, "eval_busy", Busy, "`limits.eval_queue_max` is reached.", "Retry, or submit a job.";
        NoOutcome, "no_outcome", Internal, "A formula produced neither a value nor an error.", "Report a bug.";
    }
    "Formulas" {
        FormulaTooLong, "formula_too_long", Invalid, "The formula exceeds `limits.formula.formula_bytes_max`.", "Split it, or move data into variables.";
        TooManyTokens, "too_many_tokens", Invalid, "The formula exceeds `limits.formula.tokens_max`. With HTTP 413, the cluster has reached `limits.tokens_max`.", "Shorten the formula; for 413, revoke unused access tokens.";
        NestedTooDeep, "nested_too_deep", Invalid, "Parentheses are nested too deeply.", "Assign parts to variables.";
        RunTooLong, "run_too_long", Invalid, "There are too many consecutive unary operators, calls without parentheses, or assignments.", "Add parentheses, or split the statement.";
        TooManyNodes, "too_many_nodes", Invalid, "The syntax tree has too many nodes.", "Shorten the formula.";
        TreeTooDeep, "tree_too_deep", Invalid, "The syntax tree is too deep.", "Group long chains: `(a + b) + (c + d)`.";
        UnexpectedEnd, "unexpected_end", Invalid, "The formula ends where a value is expected.", "Complete the formula.";
        MissingOperand, "missing_operand", Invalid, "An operator or parenthesis appears where a value is expected.", "Add the value.";
        MissingOperator, "missing_operator", Invalid, "Two values have no operator between them.", "Add one, such as `*`.";
        UnmatchedParenthesis, "unmatched_parenthesis", Invalid, "A parenthesis is unmatched.", "Add or remove one.";
        UnmatchedQuote, "unmatched_quote", Invalid, "A string is not terminated.", "Add the closing quote.";
        UnmatchedComment, "unmatched_comment", Invalid, "A `/*` comment is not terminated.", "Add `*/`.";
        IllegalEscape, "illegal_escape", Invalid, "A string has an unsupported escape sequence.", "Write `\\\\` for a backslash.";
        UnexpectedCharacter, "unexpected_character", Invalid, "The formula has an invalid character, such as a single `&`.", "Remove it, or write `&&`.";
        InvalidAssignment, "invalid_assignment", Invalid, "The target of an assignment is not a name.", "Assign to a name, or compare with `==`.";
        MixedSequence, "mixed_sequence", Invalid, "A `;` follows a tuple without parentheses.", "Put the tuple in parentheses.";
        Malformed, "malformed", Invalid, "The formula has another syntax error.", "See the message.";
        UnknownVariable, "unknown_variable", Invalid, "A name is neither an input nor assigned earlier.", "Correct the name, or give it a value.";
        UnknownFunction, "unknown_function", Invalid, "There is no such function.", "See `quipu functions`.";
        FunctionNotAllowed, "function_not_allowed", Invalid, "The function is outside the allowed set.", "Use another, or allow it with `--functions`.";
        VariableNotAllowed, "variable_not_allowed", Invalid, "The variable is outside the allowed set.", "Use another, or allow it with `--vars-only`.";
        SyntaxNotAllowed, "syntax_not_allowed", Invalid, "The profile for end users forbids assignments, `;` and calls without parentheses.", "Write one expression, with `==` to compare.";
        WrongVariableType, "wrong_variable_type", Invalid, "A variable does not have its declared type.", "Pass a value of that type.";
        WrongArgumentCount, "wrong_argument_count", Invalid, "A call has too few or too many arguments.", "See `quipu functions NAME`.";
        NotALiteral, "not_a_literal", Invalid, "An expression appears where only a literal is allowed.", "Write the value, with strings in double quotes.";
        FormulaWarning, "formula_warning", Invalid, "The formula has a warning, and the request is strict or has the profile for end users.", "Apply the remedy that the message names.";
        WrongType, "wrong_type", Evaluation, "An operator or function got a value of the wrong type.", "Convert it, for example with `float` or `str`.";
        IntOverflow, "int_overflow", Evaluation, "An integer result exceeds 64 bits.", "Make one operand a float.";
        DecimalOverflow, "decimal_overflow", Evaluation, "A decimal result exceeds 38 digits.", "Round the operands.";
        DivisionByZero, "division_by_zero", Evaluation, "An int or decimal is divided by zero, or a float with the profile for end users.", "Test the divisor, or use `try`.";
        ShiftOutOfRange, "shift_out_of_range", Evaluation, "A shift is outside 0 to 63 bits.", "Mask the count with `bitand(n, 63)`.";
        UnreadableText, "unreadable_text", Evaluation, "A string cannot be parsed as the requested type.", "Correct it, or use `try`.";
        ArgumentOutOfRange, "argument_out_of_range", Evaluation, "An argument is outside the function's domain.", "Keep to the reported range.";
        SubstringOutOfRange, "substring_out_of_range", Evaluation, "An index is outside the string or inside a character.", "Check against `len`, which counts bytes.";
        ValueTooLarge, "value_too_large", Evaluation, "A value exceeds `limits.formula.value_bytes_max`.", "Shorten the string or tuple.";
        ValueTooDeep, "value_too_deep", Evaluation, "A tuple exceeds `limits.formula.value_depth_max`.", "Flatten it.";
        TooMuchWork, "too_much_work", Evaluation, "A row exceeds `limits.formula.fuel_max`.", "Use shorter values, or raise the limit.";
        FunctionFailed, "function_failed", Evaluation, "A Rust function returned an error, or a WebAssembly function trapped.", "See the message.";
        VariableFailed, "variable_failed", Evaluation, "The embedding program could not supply a variable.", "See the message.";
        BadFunction, "bad_function", Invalid, "A user-defined function is invalid, defined twice or recursive.", "Correct the definition.";
    }
    "Rows" {
        CellType, "cell_type", Evaluation, "A cell does not match its column's type.", "Correct the cell, or use `--types` or `--null`.";
        MissingCell, "missing_cell", Evaluation, "A CSV record has fewer fields than the header.", "Correct the record, or use `--pad`.";
        ExtraCells, "extra_cells", Evaluation, "A CSV record has more fields than the header.", "Correct the record.";
        UnclosedQuote, "unclosed_quote", Evaluation, "A quoted field is open at the end of the file.", "Add the closing quote.";
        InvalidUtf8, "invalid_utf8", Invalid, "The text is not valid UTF-8.", "Pass `--encoding`.";
        CellTooLong, "cell_too_long", Evaluation, "A cell is longer than a formula may read.", "Shorten it.";
        BadRecord, "bad_record", Evaluation, "A line is not a JSON object.", "Correct the line.";
        NewKey, "new_key", Evaluation, "A JSON key has no column in the output.", "Declare it with `--types`, or write NDJSON.";
        NameTaken, "name_taken", Evaluation, "A JSON key has the same name as the result.", "Rename the result with `--as`.";
        MissingKey, "missing_key", Evaluation, "A row has no match in a lookup.", "Add the key, or omit `--on-missing error`.";
        ConditionNotBoolean, "condition_not_boolean", Evaluation, "The filter is not a boolean.", "Use a comparison.";
        TiersDisagree, "internal", Evaluation, "The execution tiers disagree about a row.", "Report a bug, with the formula and row.";
        RepeatedRows, "repeated_rows", Evaluation, "A reduction received the same rows twice.", "Report a bug.";
        NotANumber, "not_a_number", Evaluation, "A numeric reduction got another type.", "Convert the value.";
        NotABoolean, "not_a_boolean", Evaluation, "A boolean reduction got another type.", "Use a comparison.";
    }
    "Master" {
        Starting, "starting", Busy, "The master is starting.", "Retry.";
        Restarting, "restarting", Busy, "The master's dispatcher is restarting.", "Retry.";
        Stopping, "stopping", Unreachable, "The master is stopping.", "Retry after it restarts.";
        NotReady, "not_ready", Unreachable, "The master is not accepting work.", "See the message.";
        MasterStopped, "master_stopped", Unreachable, "The master stopped before the job finished.", "Wait for the job after it restarts.";
        DiskFull, "disk_full", Busy, "Free disk space is below `limits.disk_free_min_bytes`.", "Free some space; the master recovers by itself.";
        StoreBusy, "store_busy", Busy, "Too many writes are waiting for the disk.", "Retry.";
        StoreStopped, "store_stopped", Internal, "The store stopped after a disk error.", "Fix the disk, and restart the master.";
        Store, "store", Internal, "The store cannot be read or written.", "Run `quipu store verify`.";
        NoLeader, "no_leader", Unreachable, "No leader is reachable. Nothing was done.", "Retry. If it persists, restart the masters that are down.";
        Undecided, "undecided", Unreachable, "The outcome is unknown, because the leader changed or the store did not respond.", "Retry with the same idempotency key.";
        TooFewCopies, "too_few_copies", Unreachable, "A result or upload could not be replicated or fetched.", "Retry, and check `quipu master status`.";
        OutputLost, "output_lost", NotFound, "No master has the job's complete results.", "Recompute them with `quipu job retry --lost`.";
        OlderMaster, "older_master", Conflict, "One of the masters is too old for this operation.", "Upgrade all masters.";
        NoBackup, "no_backup", Conflict, "The cluster has no data directory to back up.", "Connect to a master that has one.";
        SpoolFull, "spool_full", Internal, "The results exceed `limits.job_spool_bytes_max`.", "Use a reduction, or raise the limit.";
        SpoolWrite, "spool_write", Internal, "A result or upload could not be written.", "Check the master's disk.";
        SpoolRead, "spool_read", Internal, "A result could not be read.", "Check the master's disk.";
        Panic, "panic", Internal, "A request handler panicked, or a supervisor of the embedded cluster gave up.", "Report a bug.";
        List, "list", Internal, "The jobs could not be listed.", "Report a bug.";
        BatchAnswers, "batch_answers", Internal, "A batch response could not be encoded.", "Report a bug.";
        BadLocation, "bad_location", Internal, "The `Location` header could not be encoded.", "Report a bug.";
        Metrics, "metrics", Internal, "The metrics could not be encoded.", "Report a bug.";
        Profile, "profile", Internal, "Profiling failed.", "See the message.";
        ProfileRunning, "profile_running", Busy, "Another profile is running.", "Retry when it ends.";
        Heap, "heap", Internal, "Heap statistics are unavailable.", "See the message.";
        Threads, "threads", Internal, "The threads could not be listed.", "See the message.";
    }
    "Clients" {
        Unreachable, "unreachable", Unreachable, "The cluster is unreachable.", "Check the URL, and that a master is running.";
        NoAnswer, "no_answer", Unreachable, "The request timed out.", "Retry.";
        WatchLost, "watch_lost", Unreachable, "A job's event stream could not be reopened.", "Retry.";
        BadAnswer, "bad_answer", Internal, "The response could not be decoded.", "Use a client of the master's version.";
        AnswerTooLarge, "answer_too_large", Internal, "The response is too large for the client.", "Request less.";
        BadUrl, "bad_url", Usage, "The cluster URL is invalid.", "Use `https://HOST:PORT`.";
        PlainHttp, "plain_http", Usage, "Plain HTTP beyond loopback would expose the token.", "Use `https://`.";
        BadCa, "bad_ca", Usage, "The CA file contains no valid certificate.", "Pass a PEM file.";
        BadClient, "bad_client", Usage, "The client's settings are invalid.", "See the message.";
        ForeignAnswer, "foreign_answer", Internal, "The server is not a Quipu master.", "Check the URL.";
        ResultsInterrupted, "results_interrupted", Unreachable, "A result stream could not be reopened.", "Run `quipu job result` again.";
    }
}

impl Code {
    /// Returns the HTTP status, which for some codes is more specific than that of their kind.
    pub fn status(self) -> u16 {
        match self {
            Self::MethodNotAllowed => 405,
            Self::NotAcceptable => 406,
            Self::BodyStalled => 408,
            Self::NotJson | Self::NotNdjson | Self::NotAForm => 415,
            Self::TooManyHeaders => 431,
            Self::HttpVersion => 505,
            _ => self.kind().status(),
        }
    }

    /// Returns whether a job that failed with this code may be retried: the cause is outside the job, and may be
    /// transient.
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            Self::PoisonShard | Self::StorageUnavailable | Self::SpoolWrite | Self::SpoolRead | Self::DiskFull
        )
    }

    /// An alias of [`Self::is_transient`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn is_passing(self) -> bool {
        self.is_transient()
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Serialises the code as its text in every format.
impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Code {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        CodeText::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

/// The text of a [`Code`] in a serialised error, which may be a code that only newer versions know. Local errors
/// convert their `Code` with `into`. The text is empty for an error that is only counted.
///
/// Only the text is compared and serialised.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CodeText {
    text: Box<str>,
    /// This is not a field of [`ServiceError`], because programs build that with struct expressions.
    #[serde(skip)]
    query_code: Option<Code>,
}

impl CodeText {
    /// Wraps a code received from another process.
    pub fn received(text: impl Into<String>) -> Self {
        Self { text: text.into().into_boxed_str(), query_code: None }
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Sets [`Self::query_code`].
    pub fn with_query_code(self, query_code: Option<Code>) -> Self {
        Self { query_code, ..self }
    }

    /// If this is the code of a refused workbook, returns the code that its first mistake has in a query.
    pub fn query_code(&self) -> Option<Code> {
        self.query_code
    }
}

impl PartialEq for CodeText {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for CodeText {}

impl PartialOrd for CodeText {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for CodeText {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl Hash for CodeText {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl From<Code> for CodeText {
    fn from(code: Code) -> Self {
        Self { text: code.as_str().into(), query_code: None }
    }
}

impl From<CodeText> for String {
    fn from(code: CodeText) -> Self {
        code.text.into_string()
    }
}

impl Deref for CodeText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq<&str> for CodeText {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}

impl fmt::Display for CodeText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for CodeText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// A code that this version does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no code of this version")]
pub struct UnknownCode;

/// The error of a failed request.
#[derive(Clone, Debug, PartialEq, thiserror::Error, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[error("{message}")]
pub struct ServiceError {
    /// The error's kind, which determines the HTTP status and the exit code.
    pub kind: ErrorKind,
    /// Stable code, such as `unknown_variable`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub code: CodeText,
    /// Human-readable message that names the input, the position and the fix.
    pub message: String,
    /// The formula, line and column of the error, if it has a position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<FormulaPosition>,
    /// Seconds to wait before retrying, if a retry can help.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
}

impl ServiceError {
    /// Creates an error of the code's kind.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { kind: code.kind(), code: code.into(), message: message.into(), place: None, retry_after_s: None }
    }

    /// Overrides the kind, for example when an evaluation error causes a formula to be refused.
    pub fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// An alias of [`Self::with_kind`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn of_kind(self, kind: ErrorKind) -> Self {
        self.with_kind(kind)
    }

    /// Sets the delay after which to retry.
    pub fn retry_after(self, seconds: u64) -> Self {
        Self { retry_after_s: Some(seconds), ..self }
    }

    /// Sets the position in a formula.
    pub fn at(self, position: Option<FormulaPosition>) -> Self {
        Self { place: position, ..self }
    }

    /// Returns the HTTP status: that of the code, unless the code is unknown or its kind was overridden.
    pub fn status(&self) -> u16 {
        self.known_code().filter(|code| code.kind() == self.kind).map_or_else(|| self.kind.status(), Code::status)
    }

    /// Returns the code, if this version knows it.
    pub fn known_code(&self) -> Option<Code> {
        self.code.parse().ok()
    }
}

/// A position in a formula.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = Place))]
pub struct FormulaPosition {
    /// The formula.
    pub formula: String,
    /// Line, from 1.
    pub line: u32,
    /// Column in characters, from 1.
    pub column: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::fmt::Write;

    fn all() -> impl Iterator<Item = Code> {
        Code::SECTIONS.iter().flat_map(|(_, codes)| codes.iter().copied())
    }

    #[test]
    fn every_error_code_has_a_unique_string() {
        let mut seen = BTreeSet::new();
        for code in all() {
            assert_eq!(code.as_str().parse(), Ok(code));
            assert!(seen.insert(code.as_str()), "{code} is listed twice");
            assert!(
                code.as_str().bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_'),
                "{code}"
            );
        }
        assert_eq!("future_code".parse::<Code>(), Err(UnknownCode));
    }

    #[test]
    fn error_codes_are_serialised_as_text_in_every_format() {
        for code in all() {
            assert_eq!(serde_json::to_value(code).unwrap(), code.as_str());
            let bytes = postcard::to_stdvec(&code).unwrap();
            assert_eq!(bytes, postcard::to_stdvec(code.as_str()).unwrap());
            assert_eq!(bytes, postcard::to_stdvec(&CodeText::from(code)).unwrap());
            assert_eq!(postcard::from_bytes(&bytes), Ok(code));
        }
        assert!(serde_json::from_str::<Code>("\"future_code\"").is_err());
    }

    #[test]
    fn error_codes_of_newer_versions_are_preserved_as_text() {
        let text = r#"{"kind":"internal","code":"future_code","message":"m"}"#;
        let error: ServiceError = serde_json::from_str(text).unwrap();
        assert_eq!(error.known_code(), None);
        assert_eq!(serde_json::to_string(&error).unwrap(), text);
        let known = ServiceError::new(Code::StoreBusy, "m").retry_after(1);
        let text = serde_json::to_string(&known).unwrap();
        assert_eq!(text, r#"{"kind":"busy","code":"store_busy","message":"m","retry_after_s":1}"#);
        assert_eq!(serde_json::from_str::<ServiceError>(&text).unwrap().known_code(), Some(Code::StoreBusy));
    }

    const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/ERRORS.md");
    /// Separates the page's introduction from its generated tables.
    const MARK: &str = "<!-- the rest is generated from shared/spec/src/error.rs -->\n";

    fn read() -> String {
        std::fs::read_to_string(PATH).unwrap()
    }

    /// Returns docs/ERRORS.md with current tables.
    fn page() -> String {
        let mut page = format!("{}{MARK}", read().split(MARK).next().unwrap());
        for (section, codes) in Code::SECTIONS {
            let _ =
                write!(page, "\n## {section}\n\n| code | HTTP | exit | meaning | action |\n|---|---|---|---|---|\n");
            for code in *codes {
                let star = if code.is_transient() { " *" } else { "" };
                let (status, exit) = (code.status(), code.kind().exit_code());
                let (meaning, advice) = (code.meaning(), code.advice());
                let _ = writeln!(page, "| `{code}`{star} | {status} | {exit} | {meaning} | {advice} |");
            }
        }
        page
    }

    #[test]
    fn error_documentation_matches_the_list_of_codes() {
        let page = page();
        if std::env::var_os("QUIPU_WRITE_DOCS").is_some() {
            std::fs::write(PATH, &page).unwrap();
        }
        assert_eq!(read(), page, "write it again with QUIPU_WRITE_DOCS=1");
    }
}
