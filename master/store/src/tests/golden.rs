//! Pins the stored bytes of every record: `golden.txt` has one record per line, with its name and its bytes in hex. A
//! changed line is a new format, which needs a new [`FORMAT_VERSION`] and a reader for the old one, unless it only
//! appends a field that older records may lack.

use super::*;
use crate::command::{CheckpointChunk, JoinCommand, LeftOut, LogEntry, Logout, NewJob, PlanStep, VerifiedCounts};
use crate::progress::{Checkpoint, Progress, StoredRuns};
use crate::record::{
    ErrorRecord, FORMAT_VERSION, FunctionRecord, JoinTokenRecord, JoinedRecord, KeyRecord, LogoutRecord, Meta,
    NoticeRecord, OutputState, RecheckRecord, ResultChunkRecord, RunEnd, RunHistory, ScheduleRecord, SessionId,
    ShardRecord, SpoolRecord, Table, TokenRecord, VerifiedRecord, decode, encode,
};
use crate::shard_key::ChunkId;
use quipu_api::service::{Code, ErrorKind, ScheduleChange};
use quipu_spec::access::AccessRole;
use quipu_spec::block::RowError;
use quipu_spec::ids::{NodeId, ScheduleId, TokenId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::{Debug, Write};

const GOLDEN: &str = include_str!("golden.txt");
/// Entries with one command each, as masters send them.
const ENTRIES: &str = include_str!("entries.txt");

struct Golden {
    lines: std::str::Lines<'static>,
    differences: String,
}

impl Golden {
    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(&mut self, name: &str, record: T) {
        let bytes = encode(&record);
        let written = format!("{name} {}", hex(&bytes));
        let line = self.lines.next().unwrap_or_default();
        if line != written {
            let _ = writeln!(self.differences, "{written}\n  and not {line}");
        }
        assert_eq!(decode::<T>(Table::Meta, &bytes).expect("reads"), record, "{name}");
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn row_error() -> RowError {
    RowError::new(300, Code::IntOverflow, "too large")
}

fn error_record(kind: ErrorKind) -> ErrorRecord {
    ErrorRecord { kind, code: "c".into(), message: "m".into(), position: None }
}

#[test]
fn records_match_golden_bytes() {
    let mut golden = Golden { lines: GOLDEN.lines(), differences: String::new() };
    golden.check(
        "meta",
        Meta {
            id: uuid::Uuid::from_u128(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef),
            last_applied: 1,
            epoch: 2,
            last_job: 300,
            last_schedule: 4,
            last_token: 5,
            last_ms: 300,
        },
    );
    let mut facts = job_facts();
    facts.namespace = "team-a".parse().expect("a namespace");
    facts.name = Some("name".into());
    facts.deadline_at_ms = Some(2_000);
    facts.traceparent = Some("00-trace".into());
    facts.labels = [("team".to_owned(), "red".to_owned())].into();
    facts.priority = -3;
    facts.after = [DependencyEnd::Success, DependencyEnd::Any].map(|on| Dependency { job: JobId(7), on }).into();
    facts.retries_max = 2;
    facts.retention_ms = Some(9);
    facts.idempotency_key = Some("k".into());
    facts.upload = Some("digest".into());
    facts.retry_of = Some(JobId(8));
    facts.schedule = Some(ScheduleId(9));
    let full = JobRecord {
        fixed: facts,
        not_before_ms: Some(1_500),
        retries: 1,
        error: Some(ErrorRecord { position: Some(("1 +".into(), 1, 4)), ..error_record(ErrorKind::Invalid) }),
        ended_at_ms: Some(3_000),
        rows_total: Some(10),
        rows_done: 9,
        rows_failed: 1,
        row_errors: vec![row_error()],
        shards_done: 2,
        ..job_record(JobState::Failed)
    };
    golden.check("job-full", full);
    for state in JobState::ALL {
        golden.check(&format!("job-{}", state.name()), job_record(state));
    }
    golden.check("job-paused", JobRecord { paused: true, ..job_record(JobState::Queued) });
    for format in [
        ResultFormat::Csv,
        ResultFormat::Ndjson,
        ResultFormat::Plain,
        ResultFormat::Parquet,
        ResultFormat::Arrow,
        ResultFormat::Json,
    ] {
        let mut facts = job_facts();
        facts.format = format;
        golden.check(&format!("facts-{format:?}"), facts);
    }
    for kind in [
        ErrorKind::Usage,
        ErrorKind::Invalid,
        ErrorKind::NotFound,
        ErrorKind::Conflict,
        ErrorKind::Evaluation,
        ErrorKind::Cancelled,
        ErrorKind::Deadline,
        ErrorKind::Busy,
        ErrorKind::TooLarge,
        ErrorKind::Unauthenticated,
        ErrorKind::Forbidden,
        ErrorKind::Unreachable,
        ErrorKind::Internal,
    ] {
        golden.check(&format!("error-{kind:?}"), error_record(kind));
    }
    golden.check("key", KeyRecord { id: 300, digest: [7; 32] });
    golden.check(
        "progress",
        Progress {
            ranges: vec![(0, 300), (400, 500)],
            shards: 2,
            next_shard: 3,
            failed: 1,
            errors: vec![row_error()],
            partial: Some(Bytes::from_static(b"partial")),
            unmerged: 4,
            runs: None,
        },
    );
    let (present, coming) = (
        Checkpoint { rows: 300, chunks: ChunkId(1)..ChunkId(3) },
        Checkpoint { rows: 301, chunks: ChunkId(3)..ChunkId(4) },
    );
    golden.check("progress-runs", Progress { runs: Some(StoredRuns { present, coming }), ..Progress::default() });
    let outputs = [
        OutputRecord::None,
        OutputRecord::Partial(Bytes::from_static(b"partial")),
        OutputRecord::Inline(Bytes::from_static(b"rows")),
        OutputRecord::Spooled { offset: 300, len: 4, digest: [7; 32] },
        OutputRecord::Filed { len: 4, digest: [7; 32] },
        OutputRecord::Run(Bytes::from_static(b"partial")),
    ];
    for (number, output) in outputs.into_iter().enumerate() {
        golden.check(&format!("shard-{number}"), ShardRecord { shard: ShardId(300), rows: 9, output, made_by: None });
    }
    let made_by = Some("w-1".to_owned().try_into().expect("a node id"));
    golden.check("shard-made-by", ShardRecord { shard: ShardId(300), rows: 9, output: OutputRecord::None, made_by });
    let recheck = Some(RecheckRecord { job: JobId(7), permille: Some(10), key: 300 });
    let verified = Some(VerifiedRecord { shards: 300, alone: 4, recheck });
    golden.check("job-verified", JobRecord { verified, ..job_record(JobState::Queued) });
    golden.check("job-opened-by", JobRecord { opened_by: Some(300), ..job_record(JobState::Queued) });
    golden.check("result-rows", ResultHead::Rows { header: Bytes::from_static(b"a,b"), rows: 300 });
    golden.check("result-document", ResultHead::Document(Bytes::from_static(b"{}")));
    let chunk = ResultChunkRecord { output: OutputRecord::Filed { len: 300, digest: [7; 32] }, spool: None };
    golden.check("result-chunks", ResultHead::Chunks(vec![chunk]));
    golden.check(
        "schedule",
        ScheduleRecord {
            spec: Bytes::from_static(b"{}"),
            created_at_ms: 300,
            paused: true,
            decided_ms: 1,
            last_at_ms: Some(2),
            last_job: Some(JobId(3)),
            runs: 4,
            missed: 5,
            idempotency_key: Some("k".into()),
            refused: Some((6, error_record(ErrorKind::Busy))),
            history: RunHistory {
                succeeded: 7,
                failed: 8,
                cancelled: 9,
                refused: 10,
                overlapped: 11,
                failures_in_a_row: 12,
                last_end: Some(RunEnd {
                    job: JobId(300),
                    state: JobState::Failed,
                    at_ms: 13,
                    error: Some(error_record(ErrorKind::Busy)),
                }),
            },
        },
    );
    for role in AccessRole::ALL {
        golden.check(
            &format!("token-{role}"),
            TokenRecord {
                name: "name".into(),
                role,
                namespace: Some(Namespace::default()),
                digest: [7; 32],
                created_at_ms: 300,
                expires_at_ms: Some(1),
                requests_per_s: Some(2),
            },
        );
    }
    golden.check(
        "join-token",
        JoinTokenRecord { digest: [7; 32], zone: "rack".into(), uses_left: 3, created_at_ms: 300, expires_at_ms: 301 },
    );
    golden.check(
        "joined-worker",
        JoinedRecord { number: 300, token: TokenId(4), zone: "rack".into(), request: [8; 32], expires_at_ms: 301 },
    );
    golden.check("notice", NoticeRecord { url: "https://a.example".into() });
    golden.check("spool", SpoolRecord { offset: 300 });
    golden.check("logout", LogoutRecord { ends_at_ms: 300 });
    golden.check("function", function());
    assert!(golden.differences.is_empty(), "version {FORMAT_VERSION} has other bytes:\n{}", golden.differences);
    assert_eq!(golden.lines.next(), None, "a line without a record");
}

fn function() -> FunctionRecord {
    FunctionRecord {
        namespace: "team-a".parse().expect("a namespace"),
        name: "f".into(),
        version: 300,
        definition: "f(x) = x".into(),
        note: "reviewed".into(),
        added_by: "ci".into(),
        added_at_ms: 301,
    }
}

#[test]
fn old_schedule_record_without_the_refused_field_is_decoded() {
    let older = [FORMAT_VERSION, 2, b'{', b'}', 0xac, 2, 1, 1, 1, 2, 1, 3, 4, 5, 1, 1, b'k'];
    let record: ScheduleRecord = decode(Table::Schedules, &older).expect("reads");
    assert_eq!((record.missed, record.idempotency_key.as_deref(), record.refused), (5, Some("k"), None));
    assert_eq!(record.history, RunHistory::default());
    assert!(decode::<ScheduleRecord>(Table::Schedules, &older[..older.len() - 1]).is_err());
}

#[test]
fn old_metadata_record_without_a_timestamp_is_decoded() {
    let id = uuid::Uuid::from_u128(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
    let mut older = vec![FORMAT_VERSION, 16];
    older.extend_from_slice(id.as_bytes());
    older.extend_from_slice(&[1, 2, 3, 4, 5]);
    let head: Meta = decode(Table::Meta, &older).expect("reads");
    assert_eq!((head.id, head.last_token, head.last_ms), (id, 5, 0));
}

/// Returns one command of each kind.
fn commands() -> Vec<Command> {
    let (job, epoch, schedule) = (JobId(300), Epoch(4), ScheduleId(5));
    let node = || NodeId::try_from("w-1".to_owned()).expect("a node id");
    let token =
        || JoinTokenRecord { digest: [7; 32], zone: "z".into(), uses_left: 3, created_at_ms: 1, expires_at_ms: 2 };
    let mut new = new_job(Some("k"));
    (new.not_before_ms, new.due_ms, new.opened_by) = (Some(2_000), Some(3), Some(4));
    (new.notify, new.limits) = (Some("https://a.example".into()), [("license".to_owned(), 5)].into());
    new.recheck = Some(RecheckRecord { job, permille: Some(10), key: 300 });
    vec![
        Command::BeginLeader,
        Command::Submit(Box::new(new)),
        Command::Complete(Box::new(Completion {
            job,
            epoch,
            shard: ShardId(1),
            first_row: 2,
            rows: 3,
            failed: 4,
            errors: vec![row_error()],
            output: OutputRecord::Inline(Bytes::from_static(b"rows")),
            made_by: Some(node()),
            spool: None,
        })),
        Command::Conclude(Box::new(Conclusion {
            job,
            epoch,
            state: JobState::Failed,
            error: Some(error_record(ErrorKind::Busy)),
            only_row: Some(1),
            result: Some(ResultHead::Document(Bytes::from_static(b"{}"))),
            verified: Some(VerifiedCounts { job, shards: 2, alone: 1 }),
            estimates: None,
            committed_rows: None,
        })),
        Command::Postpone { job, epoch, not_before_ms: 9, error: error_record(ErrorKind::Busy) },
        Command::Release { job },
        Command::Settle { job },
        Command::ChangeJob { job, paused: Some(true), priority: Some(-3) },
        Command::PauseQueue { namespace: Some(Namespace::default()), paused: true },
        Command::DropNotice { job },
        Command::Forget { job },
        Command::AddSchedule { spec: Bytes::from_static(b"{}"), key: Some(("k".into(), [7; 32])) },
        Command::EditSchedule { schedule, spec: Bytes::from_static(b"{}"), decided_ms: Some(9) },
        Command::ChangeSchedule { schedule, change: ScheduleChange::Resume },
        Command::AddToken(Box::new(TokenRecord {
            name: "name".into(),
            role: AccessRole::Submit,
            namespace: None,
            digest: [7; 32],
            created_at_ms: 300,
            expires_at_ms: None,
            requests_per_s: Some(2),
        })),
        Command::RevokeToken(TokenId(6)),
        Command::AddJoinToken(Box::new(token())),
        Command::Join(Box::new(JoinCommand {
            token: TokenId(6),
            node_id: node(),
            request: [8; 32],
            workers_max: 9,
            expires_at_ms: 300,
        })),
        Command::RenewWorker { node_id: node(), number: 6, expires_at_ms: 300 },
        Command::RevokeWorker(node()),
        Command::SkipRuns { schedule, up_to_ms: 9, runs: 2, reason: LeftOut::Refused(error_record(ErrorKind::Busy)) },
        Command::LogOut(Box::new(Logout {
            session: SessionId { token: Some(TokenId(6)), number: [9; 16] },
            ends_at_ms: 300,
            kept_max: 2,
        })),
        Command::AddFunction(Box::new(function())),
        Command::RemoveFunction { namespace: Namespace::default(), name: "f".into() },
        Command::RunAgain { job: JobId(1), epoch: Epoch(2), shards: vec![0, 300] },
        Command::AddChunk(Box::new(CheckpointChunk {
            job: JobId(1),
            epoch: Epoch(2),
            ranges: vec![(0, 300)],
            number: 4,
            is_last: true,
            partial: Bytes::from_static(b"p"),
        })),
        Command::RecordMounts(vec![crate::record::MountRecord {
            dir: "f".into(),
            point: "p".into(),
            source: "s".into(),
            is_network: true,
        }]),
        Command::SetOutput {
            job: JobId(1),
            epoch: Epoch(2),
            state: Some(OutputState::Aborting { error: error_record(ErrorKind::Busy), may_be_committed: true }),
        },
        Command::Plan(Box::new(PlanStep {
            job: JobId(1),
            epoch: Epoch(2),
            spec: Bytes::from_static(b"{}"),
            totals: None,
        })),
    ]
}

#[test]
fn log_entries_match_golden_bytes() {
    let (mut lines, mut differences) = (ENTRIES.lines(), String::new());
    for (number, command) in commands().into_iter().enumerate() {
        let entry = LogEntry { now_ms: 300, commands: vec![command] };
        let bytes = entry.to_bytes();
        let variant = postcard::to_extend(&entry.commands[0], Vec::<u8>::new()).expect("in memory")[0];
        assert_eq!(usize::from(variant), number, "one of each kind, in their order");
        let name: String = format!("{:?}", entry.commands[0]).chars().take_while(char::is_ascii_alphanumeric).collect();
        let written = format!("{name} {}", hex(&bytes));
        let line = lines.next().unwrap_or_default();
        if line != written {
            let _ = writeln!(differences, "{written}\n  and not {line}");
        }
        assert_eq!(LogEntry::from_bytes(&bytes).expect("reads"), entry);
    }
    assert!(differences.is_empty(), "entries have other bytes:\n{differences}");
    assert_eq!(lines.next(), None, "a line without a command");
    let next = postcard::from_bytes::<Command>(&[commands().len() as u8]);
    assert!(matches!(next, Err(postcard::Error::SerdeDeCustom)), "a command without a line: {next:?}");
    let all = LogEntry { now_ms: 300, commands: commands() };
    assert_eq!(LogEntry::from_bytes(&all.to_bytes()).expect("reads"), all);
}

#[test]
fn old_conclude_command_without_estimates_is_decoded() {
    let command = commands().into_iter().find(|command| matches!(command, Command::Conclude(_))).expect("one of each");
    let bytes = postcard::to_extend(&command, Vec::<u8>::new()).expect("in memory");
    assert_eq!(postcard::from_bytes(&bytes[..bytes.len() - 2]), Ok(command));
}

#[test]
fn old_progress_record_with_a_file_length_is_decoded() {
    let older = [FORMAT_VERSION, 1, 0, 9, 2, 3, 0, 0, 0, 0, 5];
    let progress: Progress = decode(Table::Progress, &older).expect("reads");
    assert_eq!(progress, Progress { ranges: vec![(0, 9)], shards: 2, next_shard: 3, ..Progress::default() });
}

#[test]
fn old_submit_command_without_an_owner_is_decoded() {
    let submit = |owner| Command::Submit(Box::new(NewJob { owner, ..new_job(None) }));
    let bytes = postcard::to_extend(&submit(Some(TokenId(6))), Vec::<u8>::new()).expect("in memory");
    assert_eq!(postcard::from_bytes(&bytes), Ok(submit(Some(TokenId(6)))));
    assert_eq!(postcard::from_bytes(&bytes[..bytes.len() - 2]), Ok(submit(None)));
}

#[test]
fn log_entry_that_needs_a_higher_feature_level_is_refused() {
    let mut bytes = LogEntry { now_ms: 1, commands: vec![Command::BeginLeader] }.to_bytes();
    assert_eq!(bytes[..2], [1, 1], "version and level");
    let refusal = |bytes: &[u8]| LogEntry::from_bytes(bytes).expect_err("refused").to_string();
    bytes[1] = 99;
    assert!(refusal(&bytes).contains("needs feature level 99"), "{}", refusal(&bytes));
    // The level is checked before the rest is decoded.
    assert!(refusal(&[1, 99]).contains("needs feature level 99"));
    assert!(
        refusal(&[2, 1]).contains("version 2") && refusal(&[]).contains("empty") && refusal(&[1, 1]).contains("read")
    );
}

#[test]
fn record_with_an_unknown_enum_variant_is_refused() {
    let mut bytes = encode(&job_record(JobState::Queued));
    assert_eq!(bytes[1], 2, "the state comes first");
    bytes[1] = JobState::ALL.len() as u8;
    assert!(decode::<JobRecord>(Table::Jobs, &bytes).is_err());
}
