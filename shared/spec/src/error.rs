//! Why something was not done: sorts of errors, the code of each error, and how one is told.
//!
//! [`Code`] is the one list of codes. A code has its kind, and the kind its HTTP status and its exit code; docs/ERRORS.md is
//! made from it.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

/// Sorts of errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// The request is malformed (HTTP 400, exit 2).
    Usage,
    /// A formula does not parse or is refused, or data is not what it says (422, exit 65).
    Invalid,
    /// No such job, upload or node (404, exit 66).
    NotFound,
    /// The same idempotency key with another body, or an illegal state (409, exit 65).
    Conflict,
    /// A row failed, and so the job (exit 1).
    Evaluation,
    /// The job was cancelled (exit 130).
    Cancelled,
    /// Its deadline passed (exit 124).
    Deadline,
    /// Over a limit; try again (429, exit 75).
    Busy,
    /// Larger than a limit allows (413, exit 65).
    TooLarge,
    /// No token, or a wrong one (401, exit 77).
    Unauthenticated,
    /// Not allowed (403, exit 77).
    Forbidden,
    /// The cluster can't be reached (exit 69).
    Unreachable,
    /// A defect or trouble of the service (500, exit 70).
    Internal,
}

impl ErrorKind {
    /// Its HTTP status.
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

    /// The exit code of a command that ends with it.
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
        /// Kind of fault, for programs. On wires, disks and in answers a code is its text; those of newer versions are
        /// kept as text where they pass through ([`CodeText`]).
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Code {
            $($(#[doc = $meaning] $variant,)+)+
        }

        impl Code {
            /// Every code, by what it is about.
            pub const SECTIONS: &'static [(&'static str, &'static [Self])] = &[
                $(($section, &[$(Self::$variant,)+]),)+
            ];

            /// Its text, which never changes.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($(Self::$variant => $text,)+)+
                }
            }

            /// The sort of error that it is unless it is told as another one ([`ServiceError::of_kind`]).
            pub fn kind(self) -> ErrorKind {
                match self {
                    $($(Self::$variant => ErrorKind::$kind,)+)+
                }
            }

            /// Its meaning.
            pub fn meaning(self) -> &'static str {
                match self {
                    $($(Self::$variant => $meaning,)+)+
                }
            }

            /// The remedy.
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
        BadHeader, "bad_header", Usage, "A header of the request is not text, stands twice, or has a value that it can't have.", "Correct the header that the message names.";
        BadHost, "bad_host", Usage, "The `Host` header is missing or is no host.", "Send the host and port that the URL has.";
        HostNotAllowed, "host_not_allowed", Forbidden, "The `Host` header names a host that this master does not answer for.", "Use an address of the master, or add the name to `master.host_names`.";
        BadPath, "bad_path", Usage, "The path of the request does not read.", "Correct the path.";
        BadQuery, "bad_query", Usage, "A parameter of the query is unknown or has a value that it can't have.", "Correct the parameter that the message names.";
        BadJson, "bad_json", Usage, "The body of a request, or a line of a batch, is no JSON.", "Correct the place that the message names.";
        BodyBroken, "body_broken", Usage, "The body of the request ended early.", "Send the request again.";
        BodyStalled, "body_stalled", Busy, "The body of the request did not come in time.", "Send the request again, over a connection that keeps up.";
        RequestTooLarge, "request_too_large", TooLarge, "The body of the request is larger than `limits.request_bytes_max` or `limits.eval_bytes_max`.", "Split the request, or upload the table.";
        TooManyHeaders, "too_many_headers", TooLarge, "The headers of the request are more, or larger, than the master takes.", "Send fewer headers.";
        MethodNotAllowed, "method_not_allowed", Usage, "There is such a path, which does not take this method.", "Use a method of the `Allow` header.";
        NotAcceptable, "not_acceptable", Usage, "The results can't be given in a form that the `Accept` header takes.", "Accept the media type of the job's results.";
        HttpVersion, "http_version", Usage, "What was asked for needs another version of HTTP.", "Use the version that the message names.";
        NoSuchRoute, "no_such_route", NotFound, "There is nothing at this path.", "See `/openapi.json` for the paths.";
        NoSuchAction, "no_such_action", NotFound, "There is no such action after the colon of the path.", "See `/openapi.json` for the actions.";
        BadIdempotencyKey, "bad_idempotency_key", Usage, "An idempotency key is not 1 to 128 visible ASCII characters.", "Choose another key.";
        IdempotencyKeyReused, "idempotency_key_reused", Conflict, "The idempotency key was used for another body.", "Choose a new key for a new request.";
        TooManyRequests, "too_many_requests", Busy, "More requests are being answered than `limits.requests_in_flight_max`.", "Try again after the time in `Retry-After`.";
        BodyMemory, "body_memory", Busy, "The bodies of requests and of answers that are not sent yet take more memory than `limits.body_memory_bytes_max`, or more than one namespace may.", "Try again after the time in `Retry-After`.";
        TooManyRequestsOfClient, "too_many_requests_of_client", Busy, "More requests of this client's address are being answered than `limits.requests_per_client_max`.", "Send fewer requests at once.";
        TooManyConnections, "too_many_connections", Busy, "More connections are open than `limits.connections_max`.", "Try again, and keep connections open.";
        TooManyStreams, "too_many_streams", Busy, "More results and events are being streamed than the limit that the message names.", "Close a stream, or try again.";
        TooManyWatchers, "too_many_watchers", Busy, "More clients watch than the limit that the message names.", "Close a watch, or try again.";
        TokenRate, "token_rate", Busy, "The token has sent more requests than it may.", "Try again after the time in `Retry-After`.";
        NotJson, "not_json", Usage, "The body is not `application/json`.", "Send that `Content-Type`.";
        NotNdjson, "not_ndjson", Usage, "The body is not `application/x-ndjson`.", "Send that `Content-Type`.";
        NotAForm, "not_a_form", Usage, "The body is not `application/x-www-form-urlencoded`.", "Send that `Content-Type`.";
        NoSubject, "no_subject", Usage, "A request of gRPC to evaluate has nothing to evaluate.", "Give a formula, rows, or evaluations.";
        BadField, "bad_field", Usage, "A field of the JSON of a request is unknown, missing, or has a value that it can't have.", "Correct the field that the message names.";
    }
    "Access" {
        NoToken, "no_token", Unauthenticated, "The request has no token.", "Send `Authorization: Bearer`, or give `--token-file` or `--secret-file`.";
        WrongToken, "wrong_token", Unauthenticated, "The token is none of this cluster, was revoked, or has expired.", "Get a new one with `quipu token new`.";
        OtherClusterId, "other_cluster_id", Unauthenticated, "The token was made from this cluster's secret for another cluster id.", "Give the cluster's id: `--cluster-id`.";
        Role, "role", Forbidden, "The token's role does not allow this.", "Use a token with the role that the message names.";
        OtherNamespace, "other_namespace", Forbidden, "The token is kept to another namespace.", "Use a token of that namespace, or one of no namespace.";
        NoOrigin, "no_origin", Forbidden, "A browser's session may only change things from the master's own pages.", "Use the dashboard, or a token.";
        OriginNotAllowed, "origin_not_allowed", Forbidden, "The `Origin` header is that of another site than the host that the request names.", "Behind a proxy, see docs/PROXY.md; for pages of another site, add the origin to `master.cors_origins`.";
        NoTokens, "no_tokens", Usage, "An embedded cluster has no tokens.", "Make tokens at a master.";
        BadTokenId, "bad_token_id", Usage, "The id of a token is no number.", "See `quipu token list`.";
        BadTokenName, "bad_token_name", Usage, "The name of a token is empty, too long, or not printable.", "Choose another name.";
        BadTokenRate, "bad_token_rate", Usage, "The rate of a token is out of its range.", "Choose a rate within the range that the message names.";
        BadTokenExpiry, "bad_token_expiry", Usage, "The end of a token is in the past or too far away.", "Choose a later, or an earlier, end.";
        UnknownToken, "unknown_token", NotFound, "There is no such token.", "See `quipu token list`.";
        BadToken, "bad_token", Usage, "The client's token is not visible ASCII.", "Give the token as `quipu token new` printed it.";
        TooManyLogins, "too_many_logins", Busy, "There were more logins of one address or token than `limits.logins_per_minute_max`.", "Try again after the time in `Retry-After`.";
        BadJoinToken, "bad_join_token", Usage, "A join token is to have a zone, a number of uses or an end that it can't have.", "Correct what the message names.";
        NoJoining, "no_joining", Usage, "Workers can't join this cluster with a token: it is embedded, or has certificates of an authority of its own.", "Give workers what the message names.";
        NotJoined, "not_joined", NotFound, "The node has not joined with a token, or was revoked before.", "See `quipu node list`; for a node that holds the secret, replace the secret.";
        BadCookie, "bad_cookie", Internal, "The cookie of a session could not be written.", "Report it with the master's log.";
        NoCaller, "no_caller", Internal, "A request came to its handler without who asks.", "This is a defect of the master: report it.";
        NoRandom, "no_random", Internal, "The system gave no random bytes.", "Look at the machine of the master.";
    }
    "Jobs" {
        UnknownJob, "unknown_job", NotFound, "There is no such job, or none any more.", "See `quipu job list`.";
        BadJobId, "bad_job_id", Usage, "The id of a job is no number.", "See `quipu job list`.";
        NoJob, "no_job", Usage, "A submission over gRPC has no job.", "Set one of the fields of `job`.";
        JobNotEnded, "job_not_ended", Conflict, "The job has not ended.", "Cancel it, or wait for its end.";
        JobEnded, "job_ended", Conflict, "The job has ended, and can't be changed any more.", "Submit it again: `quipu job retry`.";
        Cancelled, "cancelled", Cancelled, "The job was cancelled.", "Submit it again, if it is still wanted: `quipu job retry`.";
        DeadlinePassed, "deadline_passed", Deadline, "The job or the request did not end within its deadline.", "Give it more time, or make it smaller.";
        DependencyFailed, "dependency_failed", Conflict, "A job that this one waited for did not succeed.", "Look at that job; then `quipu job retry --with-dependents` it.";
        UnknownDependency, "unknown_dependency", NotFound, "A job that this one is to wait for is not there.", "See `quipu job list`.";
        TooManyDependencies, "too_many_dependencies", Usage, "A job is to wait for more jobs than `limits.dependencies_max`.", "Wait for fewer, or for one that waits for the others.";
        TooManyDependents, "too_many_dependents", TooLarge, "More jobs wait for one job than `limits.dependents_max`.", "Let some wait for another job.";
        TooManyJobs, "too_many_jobs", Busy, "More jobs have not ended, or their specs take more bytes, than `limits.jobs_pending_max` and `limits.pending_bytes_max` allow.", "Try again when jobs have ended.";
        TooManyNamespaces, "too_many_namespaces", Busy, "More namespaces that no operator has named have jobs than `limits.namespaces_max`, or than one token may open (`limits.namespaces_per_token_max`).", "Use a namespace that is there, or have this one named in the configuration or by a token.";
        NamespaceJobs, "namespace_jobs", Busy, "More jobs of the namespace have not ended than its quota.", "Try again when jobs of it have ended.";
        NamespaceBytes, "namespace_bytes", Busy, "The specs of the namespace's jobs that have not ended take more bytes than its quota.", "Try again when jobs of it have ended.";
        NamespaceStorage, "namespace_storage", Busy, "The results or uploads of a namespace take more bytes on the disk than its quota.", "Forget ended jobs of it, and try again.";
        TooManyFormulas, "too_many_formulas", TooLarge, "A job has more formulas than `limits.formulas_per_job_max`.", "Split the job, or make its formulas the rows of a table.";
        TooManyRows, "too_many_rows", TooLarge, "A job has more rows than `limits.rows_max`.", "Split the job.";
        TooManyRetries, "too_many_retries", Usage, "A job is to be tried again more often than it may.", "Ask for fewer retries.";
        BadPriority, "bad_priority", Usage, "A priority is out of its range.", "Choose one within the range that the message names.";
        BadLabel, "bad_label", Usage, "A label is too long, or there are too many.", "Shorten or drop labels.";
        BadName, "bad_name", Usage, "A name of a result, a column or a variable is none.", "Choose a name of letters, digits and underscores.";
        NameTooLong, "name_too_long", Usage, "The name of a job is too long.", "Choose a shorter name.";
        BoundTwice, "bound_twice", Usage, "A variable has a value twice.", "Drop one of both.";
        FormulaCycle, "formula_cycle", Usage, "Formulas of a job read each other in a circle.", "Write one of them without the others.";
        BadLookup, "bad_lookup", Usage, "A lookup names a column that its table lacks, or a key of another type.", "Correct the lookup that the message names.";
        DuplicateKey, "duplicate_key", Invalid, "Two rows of a lookup have the same key, or ranges that overlap.", "Remove one of both, or add a column to the key.";
        LookupTooLarge, "lookup_too_large", TooLarge, "The lookups of a job take more than `limits.formula.lookup_bytes_max`.", "Leave out rows or columns of their tables.";
        BadWorkbook, "bad_workbook", Invalid, "A workbook is no TOML, or says something that a workbook can't.", "`quipu check` lists every error with its place.";
        BadAxis, "bad_axis", Usage, "An axis of a sweep has no values, or none that can be counted.", "Correct the axis that the message names.";
        BadDraw, "bad_draw", Usage, "A distribution of a sample has parameters that it can't have.", "Correct the draw that the message names.";
        BadVariableName, "bad_variable_name", Usage, "The name of an axis, a draw or a column is none that a formula can read.", "Choose a name of letters, digits and underscores.";
        RepeatedVariable, "repeated_variable", Usage, "Two axes, draws or columns have the same name.", "Rename one of both.";
        MissingVariable, "missing_variable", Usage, "A row source has no axis or draw.", "Give at least one.";
        BadSchema, "bad_schema", Usage, "The columns of a table do not fit the job.", "Correct the schema that the message names.";
        ColumnWithoutForm, "column_without_form", Usage, "A column of the input can't be written in the form of the output.", "Choose another format, or leave the column out.";
        ColumnWithoutText, "column_without_text", Usage, "A column of the input has no text for a format of rows.", "Choose Parquet or Arrow, or leave the column out.";
        UnreadableColumn, "unreadable_column", Usage, "The formula reads a column of a type that formulas don't have.", "Convert the column before.";
        BadReduction, "bad_reduction", Usage, "A reduction does not parse or has arguments that it can't have.", "Correct the reduction that the message names.";
        NoReductions, "no_reductions", Usage, "`exact` is set without a reduction.", "Ask for a reduction, or leave `exact` out.";
        NeverExact, "never_exact", Usage, "The reduction has no exact form.", "Leave `exact` out, or ask for another reduction.";
        TooManyGroups, "too_many_groups", TooLarge, "A job that reduces by group has more groups than `limits.formula.groups_max`.", "Group by something that has fewer values.";
        UnknownReduction, "unknown_reduction", Usage, "There is no such reduction.", "See docs/REDUCTIONS.md.";
        RepeatedReduction, "repeated_reduction", Usage, "A reduction is asked for twice.", "Drop one of both.";
        SharedPathsOff, "shared_paths_off", Forbidden, "The table is in no folder whose files the namespace may open by their paths, or a link leads out of it.", "Upload the table (leave out `--shared`), or have its folder added to `cluster.shared_paths`.";
        UrlNotAllowed, "url_not_allowed", Forbidden, "A part of the table is at a URL that the namespace may not have nodes read, or workers may not write to the folder of the output.", "Have its prefix added to `cluster.shared_urls` or `cluster.output_urls`; or download the table and upload it, or leave out `--direct`.";
        TooManyFiles, "too_many_files", TooLarge, "A table has more files than `limits.table_files_max`.", "Choose fewer with a pattern or with `--where` on partitions, or write larger files.";
        RowFailed, "row_failed", Evaluation, "A row of the job failed, and so the job.", "Correct the row, or use `--on-error null` or `skip`.";
        FormulasFailed, "formulas_failed", Evaluation, "Formulas of an `eval` have no value, and so the job failed; its results are there, with an outcome for each formula.", "Read the results (`quipu job result`), and correct those formulas.";
        BadSpec, "bad_spec", Internal, "A stored spec does not read, or a spec could not be written.", "Run `quipu store verify`; report it with the log.";
        BadPartial, "bad_partial", Internal, "A worker's partial result does not fit the job's reductions.", "Report it with the log of the worker that the message names.";
        NoInput, "no_input", Internal, "The rows of a shard have no known place in the table.", "Report it with the master's log.";
        OutputTooLarge, "output_too_large", Internal, "A shard made more output than a worker may send.", "Use fewer columns, or reduce on the cluster.";
        JobMemory, "job_memory", TooLarge, "What the master keeps of the job while it runs is more than `limits.job_memory_bytes_max` leaves to its namespace: merged quantiles and histograms, or the footer of its table.", "Run fewer such jobs at once, write the table with fewer row groups, or raise the limit.";
        WorkerMemory, "worker_memory", TooLarge, "Rows of the job need more memory at once than `worker.memory_bytes_max` allows: pages, texts or lists of the table are too large, or values too long.", "Write the table with smaller pages or shorter rows, leave columns out, or raise the limit.";
        PoisonShard, "poison_shard", Internal, "A shard took too many workers along.", "Look at the logs of the workers that the message names.";
        ResultsDiffer, "results_differ", Internal, "A shard that was verified has different results on two workers.", "Take the worker that the message names out of the cluster, and submit the job again.";
        NotVerifiable, "not_verifiable", Conflict, "The job has no result of its own that could be verified.", "Verify a job that has succeeded, on a cluster.";
        BadVerify, "bad_verify", Usage, "More than all shards of a job are to be verified.", "Ask for a share from 0 to 1.";
        BadWebhook, "bad_webhook", Usage, "The URL to notify at a job's end is none that can be called.", "Give `https://HOST/PATH`.";
        WebhookNotAllowed, "webhook_not_allowed", Forbidden, "The host of the URL to notify is not in `master.webhook_hosts`.", "Ask an operator to add it, or use `--wait --on-end`.";
        ResultsTaken, "results_taken", Conflict, "The results of an embedded job can be read once.", "Run the job again.";
        OffsetBeyondEnd, "offset_beyond_end", Usage, "The results are shorter than the offset to begin at.", "Begin at an offset within the results.";
        UnknownNode, "unknown_node", NotFound, "There is no such node.", "See `quipu node list`.";
        NodeIsThere, "node_is_there", Conflict, "A node that has neither left nor was lost can't be forgotten.", "Drain it first, or stop it.";
        MastersStay, "masters_stay", Conflict, "The masters that share the job log can't be changed so.", "See `quipu master list`.";
        BadNodeId, "bad_node_id", Usage, "The id of a node does not read.", "See `quipu node list`.";
    }
    "Schedules" {
        UnknownSchedule, "unknown_schedule", NotFound, "There is no such schedule.", "See `quipu schedule list`.";
        BadScheduleId, "bad_schedule_id", Usage, "The id of a schedule is no number.", "See `quipu schedule list`.";
        BadSchedule, "bad_schedule", Usage, "The options of a schedule contradict each other, or its job waits for a time or for jobs as well.", "Correct what the message names.";
        BadCron, "bad_cron", Usage, "The pattern of a schedule, or its time zone, does not read.", "Correct what the message names.";
        TooManySchedules, "too_many_schedules", TooLarge, "There are as many schedules as may be, of the namespace or in all.", "Remove schedules that nobody needs, or raise the limit that the message names.";
        NoSchedules, "no_schedules", Usage, "An embedded cluster has no schedules.", "Use a master, with `--cluster`.";
    }
    "Functions of namespaces" {
        UnknownLibraryFunction, "unknown_library_function", NotFound, "The library of the namespace has no such function.", "See `quipu function list`.";
        FunctionInUse, "function_in_use", Conflict, "Other functions of the namespace call the one that is to be removed.", "Remove or change those first.";
        TooManyFunctions, "too_many_functions", TooLarge, "The functions of namespaces are more than `limits.library_functions_max`, or take more bytes than `limits.library_bytes_max`.", "Remove functions that nobody calls.";
        NoLibrary, "no_library", Usage, "An embedded cluster keeps no functions.", "Define them with `--define` or `--functions-from`, or use a master, with `--cluster`.";
    }
    "Tables" {
        UnknownUpload, "unknown_upload", NotFound, "There is no such upload, or none any more.", "Upload the table again.";
        NoUploads, "no_uploads", Usage, "An embedded cluster takes no uploads.", "Give the path of the file.";
        UploadBroken, "upload_broken", Usage, "An upload ended early, or does not have the digest that was named.", "Upload the table again.";
        UploadTooLarge, "upload_too_large", TooLarge, "An upload is larger than `limits.upload_bytes_max`.", "Split the table, or raise the limit.";
        UploadSource, "upload_source", Invalid, "The file to upload could not be read.", "Look at the file that the message names.";
        UnreadableTable, "unreadable_table", Invalid, "The table of a job could not be read.", "Look at the file that the message names.";
        TableChanged, "table_changed", Conflict, "A table that nodes open by its path was written to after the job was submitted: the result would mix two versions.", "Submit the job again once the file is complete; write new versions beside it, and rename them.";
    }
    "Formulas at once" {
        BatchTooLarge, "batch_too_large", TooLarge, "A request has more evaluations, or a batch more jobs, than its limit.", "Split the request.";
        TooManyVariables, "too_many_variables", TooLarge, "An evaluation has more variables than it may.", "Pass fewer variables.";
        EvalBusy, "eval_busy", Busy, "As many requests wait to be evaluated as `limits.eval_queue_max`.", "Try again, or submit a job.";
        NoOutcome, "no_outcome", Internal, "A formula has no outcome.", "Report it with the master's log.";
    }
    "Formulas" {
        FormulaTooLong, "formula_too_long", Invalid, "A formula has more bytes than `limits.formula.formula_bytes_max`.", "Split it, or assign parts to variables of a table.";
        TooManyTokens, "too_many_tokens", Invalid, "A formula has more tokens than its limit; with HTTP 413, there are as many access tokens as may be.", "Make the formula shorter; revoke tokens that nobody uses.";
        NestedTooDeep, "nested_too_deep", Invalid, "Parentheses are open deeper than the limit.", "Use fewer levels.";
        RunTooLong, "run_too_long", Invalid, "A run of unary operators, of functions without parentheses, or of assignments is longer than the limit.", "Use parentheses, or several statements.";
        TooManyNodes, "too_many_nodes", Invalid, "The tree of a formula has more nodes than its limit.", "Make it shorter.";
        TreeTooDeep, "tree_too_deep", Invalid, "The tree of a formula has more levels than its limit.", "Use fewer levels.";
        UnexpectedEnd, "unexpected_end", Invalid, "The text ends where a value is needed.", "Complete the formula.";
        MissingOperand, "missing_operand", Invalid, "An operator, a separator or a parenthesis stands where a value is needed.", "Write the value.";
        MissingOperator, "missing_operator", Invalid, "Two values stand without an operator between them.", "Write the operator.";
        UnmatchedParenthesis, "unmatched_parenthesis", Invalid, "A parenthesis has no partner.", "Close or drop it.";
        UnmatchedQuote, "unmatched_quote", Invalid, "A string does not end.", "Close it.";
        UnmatchedComment, "unmatched_comment", Invalid, "A `/*` comment does not end.", "Close it.";
        IllegalEscape, "illegal_escape", Invalid, "A backslash in a string stands before something else than `\"` and `\\`.", "Write `\\\\` for a backslash.";
        UnexpectedCharacter, "unexpected_character", Invalid, "A character begins no token.", "Drop it.";
        InvalidAssignment, "invalid_assignment", Invalid, "Something else than a name stands left of an assignment.", "Assign to a name, or compare with `==`.";
        MixedSequence, "mixed_sequence", Invalid, "A `;` follows a `,` without parentheses around the tuple.", "Write the parentheses.";
        Malformed, "malformed", Invalid, "The parser refuses the formula for another reason.", "See the message.";
        UnknownVariable, "unknown_variable", Invalid, "A name is neither an input nor assigned before.", "Correct the name, or give it a value.";
        UnknownFunction, "unknown_function", Invalid, "A name is no function.", "See docs/FORMULAS.md for the functions.";
        FunctionNotAllowed, "function_not_allowed", Invalid, "A function is outside of the allowed set.", "Use another, or allow it with `--functions`.";
        VariableNotAllowed, "variable_not_allowed", Invalid, "A variable is outside of the allowed ones.", "Use another, or allow it with `--vars-only`.";
        WrongVariableType, "wrong_variable_type", Invalid, "A variable has another type than the allowed one.", "Give a value of the type that the message names.";
        WrongArgumentCount, "wrong_argument_count", Invalid, "A function has too few or too many arguments.", "Give as many as the message names.";
        NotALiteral, "not_a_literal", Invalid, "Something else than a literal stands where only a literal is taken.", "Write a literal.";
        WrongType, "wrong_type", Evaluation, "A value has a type that the operator or function does not take.", "Convert it.";
        IntOverflow, "int_overflow", Evaluation, "An integer result is outside of 64 bits.", "Use floats.";
        DecimalOverflow, "decimal_overflow", Evaluation, "A decimal would need more than 38 digits.", "Round operands to the decimal places that count, or use floats.";
        DivisionByZero, "division_by_zero", Evaluation, "An integer or a decimal is divided by 0.", "Test the divisor, or use floats.";
        ShiftOutOfRange, "shift_out_of_range", Evaluation, "A shift is by less than 0 or more than 63 bits.", "Shift by less.";
        UnreadableText, "unreadable_text", Evaluation, "A text does not say the value that it is converted to.", "Correct the text, which the message shows, or test it first.";
        ArgumentOutOfRange, "argument_out_of_range", Evaluation, "A function has no value for an argument, though its type is right.", "Keep to the range that the message names.";
        SubstringOutOfRange, "substring_out_of_range", Evaluation, "A substring is outside of the string, or not on the boundary of a character.", "Test the length.";
        ValueTooLarge, "value_too_large", Evaluation, "A value is larger than `limits.formula.value_bytes_max`.", "Make smaller values.";
        ValueTooDeep, "value_too_deep", Evaluation, "Tuples are nested deeper than `limits.formula.value_depth_max`.", "Use fewer levels.";
        TooMuchWork, "too_much_work", Evaluation, "An evaluation needs more work than `limits.formula.fuel_max`.", "Make it cheaper.";
        FunctionFailed, "function_failed", Evaluation, "A function that the program has added says that it has no value, or one in WebAssembly has trapped.", "See the message, which is the function's.";
        VariableFailed, "variable_failed", Evaluation, "The program could not give the value of a variable.", "See the message, which is the program's.";
        BadFunction, "bad_function", Invalid, "A function of one's own has a name, parameters or a form that it can't have, is defined twice, or calls itself.", "Correct the definition that the message names.";
    }
    "Rows" {
        CellType, "cell_type", Evaluation, "A cell does not fit the type of its column.", "Correct the cell, or give the column another type.";
        MissingCell, "missing_cell", Evaluation, "A record of a CSV file has fewer fields than its header.", "Correct the record.";
        ExtraCells, "extra_cells", Evaluation, "A record of a CSV file has more fields than its header.", "Correct the record.";
        UnclosedQuote, "unclosed_quote", Evaluation, "A quote is open at the end of a file.", "Close it.";
        InvalidUtf8, "invalid_utf8", Invalid, "Text is not UTF-8.", "Say what it is with `--encoding`, or convert the file.";
        CellTooLong, "cell_too_long", Evaluation, "The text of a cell is longer than a formula may read.", "Shorten it.";
        BadRecord, "bad_record", Evaluation, "A line is no JSON object.", "Correct the line.";
        NewKey, "new_key", Evaluation, "An object has a key that the output has no column for.", "Declare it with `--types NAME=TYPE`, leave it out, or write NDJSON.";
        NameTaken, "name_taken", Evaluation, "An object has a key with the name of the result.", "Choose another name with `--name`.";
        MissingKey, "missing_key", Evaluation, "A row finds nothing in a lookup whose missing keys are errors.", "Add the key to the table of the lookup, or take nulls.";
        ConditionNotBoolean, "condition_not_boolean", Evaluation, "The condition of a row gives no boolean.", "Compare something.";
        TiersDisagree, "internal", Evaluation, "The tiers of the engine disagree about a row, which is a defect.", "Report it with the formula and the row.";
        RepeatedRows, "repeated_rows", Evaluation, "A reduction met the same rows twice.", "Report it with the log of the worker.";
        NotANumber, "not_a_number", Evaluation, "A reduction of numbers met something else.", "Reduce numbers, or convert the value.";
        NotABoolean, "not_a_boolean", Evaluation, "A reduction of booleans met something else.", "Compare something.";
    }
    "The master" {
        Starting, "starting", Busy, "The master is starting.", "Try again.";
        Restarting, "restarting", Busy, "The dispatcher of the master is being started again.", "Try again.";
        Stopping, "stopping", Unreachable, "The master is being stopped.", "Try again when it is back.";
        NotReady, "not_ready", Unreachable, "The master takes nothing now.", "See what the message names.";
        MasterStopped, "master_stopped", Unreachable, "The master was stopped before the job had ended.", "Wait for the job when the master is back.";
        DiskFull, "disk_full", Busy, "The disk of the master has less room than `limits.disk_free_min_bytes`; a job fails with it after `limits.disk_wait_ms`.", "Make room; it passes by itself.";
        StoreBusy, "store_busy", Busy, "More waits to be written than the store takes.", "Try again.";
        StoreStopped, "store_stopped", Internal, "The store of the master has stopped after a fault of its disk.", "Look at the master's log, make room, and start it again.";
        Store, "store", Internal, "The store of the master can't be read or written.", "Run `quipu store verify`.";
        NoLeader, "no_leader", Unreachable, "No master leads, or the one that does can't be reached. Nothing was done.", "Try again: another one leads within seconds. If none does, most masters are away: start them.";
        Undecided, "undecided", Unreachable, "It is not known whether this was done: another master leads since, or the store gave no answer.", "Send the request again with the same idempotency key.";
        TooFewCopies, "too_few_copies", Unreachable, "Results or an upload could not be copied to most masters, or from one of them.", "Try again; `quipu master status` says which master is away or has no room.";
        OutputLost, "output_lost", NotFound, "The job has succeeded, but no master has all of its results any more.", "`quipu job retry --lost` computes them again, with the same bits.";
        OlderMaster, "older_master", Conflict, "One of the masters runs a version that could not follow this.", "Upgrade all masters first.";
        NoBackup, "no_backup", Conflict, "This cluster has no data folder to make a backup of.", "Give `--cluster`.";
        SpoolFull, "spool_full", Internal, "The results of the job are larger than `limits.job_spool_bytes_max`.", "Reduce on the cluster, or raise the limit.";
        SpoolWrite, "spool_write", Internal, "Results or an upload could not be written.", "Look at the disk of the master.";
        SpoolRead, "spool_read", Internal, "Results could not be read.", "Look at the disk of the master.";
        Panic, "panic", Internal, "The request met a defect.", "Report it with the master's log.";
        List, "list", Internal, "The jobs could not be listed.", "Report it with the master's log.";
        BatchAnswers, "batch_answers", Internal, "The answers of a batch could not be written.", "Report it with the master's log.";
        BadLocation, "bad_location", Internal, "The place of a new job could not be written.", "Report it with the master's log.";
        Metrics, "metrics", Internal, "The figures could not be written.", "Report it with the master's log.";
        Profile, "profile", Internal, "A profile could not be taken.", "Look at the message.";
        ProfileRunning, "profile_running", Busy, "A profile is being taken already.", "Try again when it has ended.";
        Heap, "heap", Internal, "The figures of the heap could not be read.", "Look at the message.";
        Threads, "threads", Internal, "The threads could not be listed.", "Look at the message.";
    }
    "Clients" {
        Unreachable, "unreachable", Unreachable, "The cluster could not be reached.", "Check the URL, and whether a master runs there.";
        NoAnswer, "no_answer", Unreachable, "The cluster gave no answer in time.", "Try again.";
        WatchLost, "watch_lost", Unreachable, "The stream of a job's changes ended, and could not be opened again.", "Try again.";
        BadAnswer, "bad_answer", Internal, "An answer of the cluster does not read.", "Use a client of the version of the master.";
        AnswerTooLarge, "answer_too_large", Internal, "An answer of the cluster is larger than a client takes.", "Ask for less at once.";
        BadUrl, "bad_url", Usage, "The URL of the cluster is none.", "Give `https://HOST:PORT`.";
        PlainHttp, "plain_http", Usage, "The URL is `http://` beyond loopback, where a token would be readable.", "Use `https://`.";
        BadCa, "bad_ca", Usage, "The file of authorities has no certificate that reads.", "Give a PEM file.";
        BadClient, "bad_client", Usage, "The client could not be made from its settings.", "Correct what the message names.";
        ForeignAnswer, "foreign_answer", Internal, "The server answered, and not as a master does.", "Check the URL.";
        ResultsInterrupted, "results_interrupted", Unreachable, "The stream of a job's results ended early, and could not be opened again.", "Read them again: `quipu job result`.";
    }
}

impl Code {
    /// Its HTTP status, where that of its kind says less.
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

    /// Whether a job that failed with it may be tried again: the trouble is not its own, and may pass.
    pub fn is_passing(self) -> bool {
        matches!(self, Self::PoisonShard | Self::SpoolWrite | Self::SpoolRead | Self::DiskFull)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// As its text, whatever the format.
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

/// The text of a [`Code`] in an error that travels, or of one that only newer versions know. What this process finds
/// wrong has a `Code`, and becomes its text by `into`. Empty where an error is only counted.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CodeText(Cow<'static, str>);

impl CodeText {
    /// A code as another process has written it.
    pub fn received(text: impl Into<String>) -> Self {
        Self(Cow::Owned(text.into()))
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<Code> for CodeText {
    fn from(code: Code) -> Self {
        Self(Cow::Borrowed(code.as_str()))
    }
}

impl From<CodeText> for String {
    fn from(code: CodeText) -> Self {
        code.0.into_owned()
    }
}

impl Deref for CodeText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl PartialEq<&str> for CodeText {
    fn eq(&self, other: &&str) -> bool {
        self.0 == *other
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

/// Why a request was not done.
#[derive(Clone, Debug, PartialEq, thiserror::Error, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[error("{message}")]
pub struct ServiceError {
    /// Its kind, which decides HTTP status and exit code.
    pub kind: ErrorKind,
    /// Stable code, such as `unknown_variable`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub code: CodeText,
    /// For people: names the input, the place and the fix.
    pub message: String,
    /// Formula, line and column, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    /// Seconds after which to try again, where that helps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
}

impl ServiceError {
    /// An error of the code's kind.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { kind: code.kind(), code: code.into(), message: message.into(), place: None, retry_after_s: None }
    }

    /// The same as another sort of error: the code of a formula's evaluation, for example, in a formula that is refused.
    pub fn of_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// The same with a time after which to try again.
    pub fn retry_after(self, seconds: u64) -> Self {
        Self { retry_after_s: Some(seconds), ..self }
    }

    /// The same with a place in a formula.
    pub fn at(self, place: Option<Place>) -> Self {
        Self { place, ..self }
    }

    /// Its HTTP status: that of its kind, or where the code has one that says more, that.
    pub fn status(&self) -> u16 {
        self.known_code().filter(|code| code.kind() == self.kind).map_or_else(|| self.kind.status(), Code::status)
    }

    /// Its code, where this version knows it.
    pub fn known_code(&self) -> Option<Code> {
        self.code.parse().ok()
    }
}

/// Where in a formula.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Place {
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
    fn codes_read_back_and_none_stands_twice() {
        let mut seen = BTreeSet::new();
        for code in all() {
            assert_eq!(code.as_str().parse(), Ok(code));
            assert!(seen.insert(code.as_str()), "{code} stands twice");
            assert!(
                code.as_str().bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_'),
                "{code}"
            );
        }
        assert_eq!("of_tomorrow".parse::<Code>(), Err(UnknownCode));
    }

    #[test]
    fn codes_are_written_as_text_in_every_format() {
        for code in all() {
            assert_eq!(serde_json::to_value(code).unwrap(), code.as_str());
            let bytes = postcard::to_stdvec(&code).unwrap();
            assert_eq!(bytes, postcard::to_stdvec(code.as_str()).unwrap());
            assert_eq!(bytes, postcard::to_stdvec(&CodeText::from(code)).unwrap());
            assert_eq!(postcard::from_bytes(&bytes), Ok(code));
        }
        assert!(serde_json::from_str::<Code>("\"of_tomorrow\"").is_err());
    }

    #[test]
    fn codes_of_newer_versions_pass_through_as_text() {
        let text = r#"{"kind":"internal","code":"of_tomorrow","message":"m"}"#;
        let error: ServiceError = serde_json::from_str(text).unwrap();
        assert_eq!(error.known_code(), None);
        assert_eq!(serde_json::to_string(&error).unwrap(), text);
        let known = ServiceError::new(Code::StoreBusy, "m").retry_after(1);
        let text = serde_json::to_string(&known).unwrap();
        assert_eq!(text, r#"{"kind":"busy","code":"store_busy","message":"m","retry_after_s":1}"#);
        assert_eq!(serde_json::from_str::<ServiceError>(&text).unwrap().known_code(), Some(Code::StoreBusy));
    }

    /// docs/ERRORS.md as it should be.
    fn page() -> String {
        let mut page = String::from(
            "# Errors\n\nMade from the list of codes in `shared/spec/src/error.rs`; a test compares them. An error has a \
             kind, a code and a message. The\nkind decides the HTTP status and the exit code; the code says what went \
             wrong, and never changes its meaning; the message names\nthe input and the fix. A formula's code of an \
             evaluation has the kind `invalid` where the formula is refused before it runs.\n\nA job that failed with a \
             code marked with * is tried again, where it has retries left: the trouble is not its own.\n\nWhat a failed row \
             means for its job, and for the exit code: [JOBS.md](JOBS.md#what-success-is).\n",
        );
        for (section, codes) in Code::SECTIONS {
            let _ =
                write!(page, "\n## {section}\n| code | HTTP | exit | meaning | what to do |\n|---|---|---|---|---|\n");
            for code in *codes {
                let star = if code.is_passing() { " *" } else { "" };
                let (status, exit) = (code.status(), code.kind().exit_code());
                let (meaning, advice) = (code.meaning(), code.advice());
                let _ = writeln!(page, "| `{code}`{star} | {status} | {exit} | {meaning} | {advice} |");
            }
        }
        page
    }

    #[test]
    fn the_page_of_errors_is_made_from_the_codes() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/ERRORS.md");
        let page = page();
        if std::env::var_os("QUIPU_WRITE_DOCS").is_some() {
            std::fs::write(path, &page).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), page, "write it again with QUIPU_WRITE_DOCS=1");
    }
}
