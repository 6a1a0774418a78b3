//! Pins the encoding of every message. `golden.txt` has the protocol version, and then one message per line: its name
//! and its bytes in hex.

use super::*;
use crate::PROTOCOL_VERSION;
use crate::ticket::TicketKey;
use quipu_spec::block::RowError;
use quipu_spec::error::Code;
use quipu_spec::ids::{AttemptId, ShardId};
use quipu_spec::job::{
    Aggregate, Axis, AxisValues, ColumnType, Correlation, Dependency, DependencyEnd, Distribution, Draw, FileVersion,
    FunctionSet, JobKind, OnError, QueueOptions, Reduction, RowFormat, SampleMethod, Scalar, SymbolPolicy, TableColumn,
    TableFormat, TableInput, TableSchema,
};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupKey, LookupTable, OnMissing};
use quipu_spec::stage::{Stage, StageRun, WindowStep};
use quipu_spec::storage::{ListingDigest, PinnedInput, ProbeFindings, ProbeMark, StorageContent, StorageProblem};
use std::collections::BTreeSet;
use std::fmt::Write;

const GOLDEN: &str = include_str!("golden.txt");
const LEASE: Lease = Lease { epoch: Epoch(1), job: JobId(300), shard: ShardId(3), attempt: AttemptId(4) };
const KEY: TicketKey = TicketKey([7; 32]);
const RUN: StageRun = StageRun { first_row: 4_096, index_offset: 300, bytes: 301, checksum: 7 };
const PART: RunPart = RunPart { run: RUN, offset: 1, len: 300 };
const SOURCE: RunSource = RunSource { stage: Stage::Window(1, WindowStep::Scan), run: RUN, holder: Some(0), losses: 2 };
const STORE: uuid::Uuid = uuid::Uuid::from_u128(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);

/// Appends a line for each message, and checks that every variant is covered.
fn add<T: Serialize + DeserializeOwned + Clone + Send + 'static>(written: &mut String, name: &str, messages: &[T]) {
    let mut variants = BTreeSet::new();
    for message in messages {
        let bytes = Wire::new(message.clone()).into_bytes();
        let again = Wire::<T>::from_bytes(bytes.clone()).into_bytes();
        assert_eq!(again, bytes, "{name} reads back");
        variants.insert(bytes[0]);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let _ = writeln!(written, "{name} {hex}");
    }
    let count = variants.len() as u8;
    assert!(variants.into_iter().eq(0..count), "a variant of {name} has no line");
    let next = [&[count][..], &[0; 100]].concat();
    assert!(Wire::<T>::from_bytes(next).0.is_err(), "the last variant of {name} has no line");
}

fn lookup() -> JobLookup {
    let schema = TableSchema { format: TableFormat::Csv, delimiter: b',', columns: Vec::new(), arrow: None };
    let table = LookupTable { schema, digest: "d".into(), bytes: 300, path: Some("/t".into()) };
    let (keys, as_of) = (vec![LookupKey::parse("a=b")], Some(LookupKey::parse("c=d")));
    JobLookup {
        table,
        join: LookupJoin { keys, as_of, to: Some("e".into()), columns: vec!["f".into()], missing: OnMissing::Error },
    }
}

fn spec(kind: JobKind) -> JobSpec {
    JobSpec {
        set: [("s".to_owned(), "1".to_owned())].into(),
        lets: [("l".to_owned(), "2".to_owned())].into(),
        lookups: [("t".to_owned(), lookup())].into(),
        draws: Some(quipu_spec::job::RowDraws { seed: 7, variables: Vec::new() }),
        select: vec!["s".into()],
        aggregates: vec![Aggregate {
            reduction: Reduction::Sum,
            of: Some("s".into()),
            with: Some("w".into()),
            name: Some("t".into()),
        }],
        by: vec!["k".into()],
        ..JobSpec::new(kind)
    }
}

/// Returns specs that cover every variant of every part of a spec.
fn specs() -> Vec<JobSpec> {
    let scalars = vec![
        Scalar::Int(-2),
        Scalar::Float(0.5),
        Scalar::Boolean(true),
        Scalar::String("é".into()),
        Scalar::Tuple(vec![Scalar::Empty]),
    ];
    let named = |values: &[Scalar]| values.iter().map(|value| ("v".to_owned(), value.clone())).collect();
    let types = [ColumnType::Int, ColumnType::Float, ColumnType::Boolean, ColumnType::String];
    let eval = JobSpec {
        bindings: named(&scalars),
        symbols: SymbolPolicy {
            vars_only: Some([None].into_iter().chain(types.map(Some)).map(|ty| ("a".to_owned(), ty)).collect()),
            lists: Vec::new(),
            functions: FunctionSet::None,
            definitions: vec!["f(x) = x".into()],
            division: Some(quipu_spec::job::Division::Float),
            end_user: false,
        },
        deadline_ms: Some(300),
        name: Some("name".into()),
        queue: QueueOptions {
            namespace: "team-a".parse().expect("a namespace"),
            labels: [("team".to_owned(), "red".to_owned())].into(),
            priority: -3,
            after: [DependencyEnd::Success, DependencyEnd::Any].map(|on| Dependency { job: JobId(7), on }).into(),
            not_before_ms: Some(1),
            retries: 2,
            retention_ms: Some(3),
            verify_permille: 10,
            cache: true,
            limits: [("license".into(), 5)].into(),
            notify: Some("https://a.example".into()),
        },
        ..spec(JobKind::Eval { formulas: vec!["1 + 2".into()] })
    };
    let columns = types.map(|ty| TableColumn::new("A", "a", ty));
    let tables = [
        (TableFormat::Csv, RowFormat::Csv, OnError::Fail),
        (TableFormat::Ndjson, RowFormat::Ndjson, OnError::Null),
        (TableFormat::Parquet, RowFormat::Parquet, OnError::Skip),
        (TableFormat::Arrow, RowFormat::Arrow, OnError::Fail),
    ];
    let maps = tables.map(|(table, format, on_error)| {
        let is_shared = table == TableFormat::Csv;
        let input = if is_shared {
            TableInput::Shared { path: "/t".into(), version: Some(FileVersion { bytes: 300, modified_us: 1 }) }
        } else {
            TableInput::Uploaded { digest: "d".into() }
        };
        let arrow = (!is_shared).then(|| "types".to_owned());
        let schema = TableSchema { format: table, delimiter: b',', columns: columns.to_vec(), arrow };
        let condition = is_shared.then(|| "a > 1".to_owned());
        let kind = JobKind::Map { formula: "a".into(), condition, name: "y".into(), schema, input };
        JobSpec { format, on_error, ..spec(kind) }
    });
    let (start, stop, step) = (Scalar::Float(0.0), Scalar::Float(1.0), Scalar::Float(0.25));
    let axes = [
        AxisValues::IntRange { start: 0, stop: 9, step: 3 },
        AxisValues::FloatRange { start: start.clone(), stop: stop.clone(), step },
        AxisValues::Linspace { start, stop, count: 5 },
        AxisValues::List(scalars.clone()),
    ];
    let axes = axes.map(|values| Axis { name: "x".into(), values }).into();
    let sweep = JobSpec {
        reductions: vec![
            Reduction::Count,
            Reduction::Sum,
            Reduction::Mean,
            Reduction::Min,
            Reduction::Max,
            Reduction::Argmin,
            Reduction::Argmax,
            Reduction::Variance,
            Reduction::Stddev,
            Reduction::Any,
            Reduction::All,
            Reduction::Histogram { lo: 0.0, hi: 1.0, bins: 300 },
            Reduction::Quantile(0.5),
            Reduction::QuantileBy { p: 0.5, method: quipu_spec::job::QuantileMethod::Nearest, exact: true },
            Reduction::AutoHistogram { bins: 300 },
        ],
        exact: true,
        format: RowFormat::Plain,
        symbols: SymbolPolicy { functions: FunctionSet::Math, ..SymbolPolicy::default() },
        ..spec(JobKind::Sweep { formula: "x".into(), name: "y".into(), axes })
    };
    let draws = [
        Distribution::Uniform(0.0, 1.0),
        Distribution::Normal(0.0, 1.0),
        Distribution::Exponential(2.0),
        Distribution::Bernoulli(0.5),
        Distribution::Integer(-1, 6),
        Distribution::Choice(scalars),
        Distribution::LogNormal(0.0, 0.5),
        Distribution::Triangular(0.0, 1.0, 4.0),
        Distribution::Pert(0.0, 1.0, 4.0),
        Distribution::Beta(2.0, 3.0),
        Distribution::Gamma(2.0, 3.0),
        Distribution::Weibull(1.5, 1.0),
        Distribution::Student(5.0),
        Distribution::Poisson(3.0),
        Distribution::Binomial { n: 300, p: 0.5 },
        Distribution::Geometric(0.5),
        Distribution::Discrete(vec![1.0, 3.0]),
    ];
    let draws = draws
        .map(|distribution| Draw { name: "x".into(), distribution, lo: None, hi: Some(2.0), formula: None })
        .to_vec();
    let samples = [SampleMethod::Random, SampleMethod::Latin, SampleMethod::Sobol].map(|method| {
        let draws = if method == SampleMethod::Random { draws.clone() } else { draws[..1].to_vec() };
        let correlations = vec![Correlation { first: "x".into(), second: "z".into(), r: 0.5 }];
        let (formula, name) = ("x".into(), "y".into());
        spec(JobKind::Sample { formula, name, rows: 300, seed: 7, draws, correlations, method })
    });
    [eval, sweep].into_iter().chain(samples).chain(maps).collect()
}

fn open_job(spec: JobSpec) -> WorkerCommand {
    let (limits, traceparent) = (FormulaLimits::default(), Some("00-trace".into()));
    WorkerCommand::OpenJob { job: JobId(300), spec: Arc::new(spec), limits, traceparent, is_recheck: true }
}

fn commands() -> Vec<WorkerCommand> {
    let mut commands = vec![
        WorkerCommand::Welcome { epoch: Epoch(1), lease_ttl_ms: 10_000, store: STORE },
        WorkerCommand::AdoptShard { held: LEASE, lease: Lease { epoch: Epoch(2), ..LEASE } },
        WorkerCommand::Refuse { reason: "old".into() },
    ];
    commands.push(open_job(JobSpec::new(JobKind::Eval { formulas: Vec::new() })));
    commands.push(WorkerCommand::CloseJob { job: JobId(300) });
    let (path, dir) = ("/t".into(), Some("/".into()));
    let range = FileRange { path, dir, version: None, offset: 1, len: 300, records_after: [2, 3] };
    let (node, address): (NodeId, _) = ("worker-1".to_owned().try_into().unwrap(), ([10, 0, 0, 1], 300).into());
    let name = crate::trust::node_name(quipu_spec::ids::Role::Worker, &node, STORE);
    let ticket = KEY.issue(&name, &Default::default(), JobId(300), 1);
    let holders = vec![RunHolder { node, access: Some(PeerAccess { name: "w".into(), address, ticket }) }];
    let mut runs = RunSources { runs: vec![SOURCE], holders };
    let inputs = [
        ShardInput::Generated,
        ShardInput::Formulas(vec!["1 + 2".into()]),
        ShardInput::File(range.clone()),
        ShardInput::Pulled { len: 300 },
        ShardInput::Unindexed(range),
        ShardInput::Groups(vec![KeyRange { number: 3, start: vec![1], end: Some(vec![2]), runs: vec![4_096] }]),
    ];
    commands.extend(inputs.map(|input| WorkerCommand::LeaseShard {
        lease: LEASE,
        first_row: 4_096,
        rows: 300,
        input,
        runs: std::mem::take(&mut runs),
        deadline_ms: Some(5),
        trace: Some(TraceParent { trace_id: 1, parent_id: 2, flags: 1 }),
        proof: Some(Box::new(OutputProof {
            mount: mount(),
            mark: Some((ProbeId(1), 300)),
            nested_mounts: vec!["p".into()],
        })),
    }));
    commands.extend([
        WorkerCommand::CancelAttempt { lease: LEASE },
        WorkerCommand::AcknowledgeShard { lease: LEASE },
        WorkerCommand::FetchOutput { lease: LEASE, offset: 300 },
        WorkerCommand::DeliverInput { lease: LEASE, offset: 300, bytes: Bytes::from_static(b"rows") },
        WorkerCommand::DrainWorker,
        WorkerCommand::BeginPass { job: JobId(300), start: Bytes::from_static(b"start") },
        WorkerCommand::DeliverLookup { lease: LEASE, offset: 300, bytes: Bytes::from_static(b"rows") },
        WorkerCommand::WriteFiles {
            job: JobId(300),
            sink: Box::new(DatasetSink {
                folder: "f".into(),
                run: "r".into(),
                partition_by: vec!["p".into()],
                file_rows: Some(300),
                compression: Some("c".into()),
            }),
        },
        WorkerCommand::DialLeader { address },
        WorkerCommand::Exchange(ExchangeCommand::ReadRun {
            request: 1,
            namespace: Default::default(),
            job: JobId(300),
            part: PART,
        }),
        WorkerCommand::Exchange(ExchangeCommand::DeliverRun { request: 1, answer: RunAnswer::Found("run".into()) }),
        WorkerCommand::Exchange(ExchangeCommand::DropRuns { jobs: vec![JobId(300)] }),
    ]);
    let requests = [
        ProbeRequest::Read(vec![input()]),
        ProbeRequest::Mark { dir: "f".into(), number: 300 },
        ProbeRequest::Look { dir: "f".into(), marks: vec![MARK], own: Some(MARK) },
        ProbeRequest::Clean { orphans: vec![300], is_accepted: true },
        ProbeRequest::List(vec!["f".into()]),
    ];
    commands.extend(requests.map(|request| WorkerCommand::ProbeStorage { probe: ProbeId(1), request }));
    commands
}

const MARK: ProbeMark = ProbeMark { levels_up: 1, number: 300 };

fn mount() -> Mount {
    Mount { point: "/".into(), source: "s".into(), is_network: true }
}

fn input() -> PinnedInput {
    PinnedInput::File { path: "/t".into(), version: None }
}

fn events() -> Vec<WorkerEvent> {
    let hello = Hello {
        node_id: NodeId::try_from("worker-1".to_owned()).expect("a node's id"),
        generation: Generation(300),
        boot_id: STORE,
        slots: 2,
        credits: 4,
        zone: "north".into(),
        weight: 1,
        version: "1.2.3".into(),
        protocol: 4,
        numerics: 2,
        store: Some(STORE),
        held: vec![HeldShard { lease: LEASE, first_row: 4_096, rows: 300 }],
    };
    let completed = |tier, payload| WorkerEvent::ShardCompleted {
        lease: LEASE,
        busy_us: 300,
        output: ShardOutput {
            tier,
            rows: 300,
            rows_left: 4_096,
            failed: 1,
            errors: vec![RowError::new(4_100, Code::IntOverflow, "too large")],
            payload,
            run_bytes: RunBytes { read: 4, fetched: 3, written: 2, spilled: 1 },
        },
    };
    let rows = Payload::Inline(Bytes::from_static(b"rows"));
    let probed = |answer| WorkerEvent::StorageProbed { probe: ProbeId(1), answer };
    let listing = ListingDigest { groups: [(1, (2, 300))].into(), mounts: 7, is_network: true };
    let findings = ProbeFindings {
        seen: vec![MARK],
        mount: mount(),
        content: StorageContent::Dataset,
        is_accepted: true,
        nested_mounts: vec!["p".into()],
    };
    vec![
        WorkerEvent::Joined(hello.clone()),
        WorkerEvent::ShardAccepted(LEASE),
        WorkerEvent::ShardRejected { lease: LEASE, reason: "full".into() },
        WorkerEvent::ShardProgressed { lease: LEASE, rows_done: 300 },
        completed(EvalTier::Evalexpr, rows.clone()),
        completed(EvalTier::Interpreter, rows),
        completed(EvalTier::Jit, Payload::Ready { len: 300, digest: [7; 32] }),
        WorkerEvent::ShardFailed { lease: LEASE, reason: "died".into(), code: None },
        WorkerEvent::ShardFailed { lease: LEASE, reason: "large".into(), code: Some(Code::WorkerMemory.into()) },
        WorkerEvent::InputWanted { lease: LEASE, offset: 300 },
        WorkerEvent::OutputDelivered { lease: LEASE, offset: 300, bytes: Bytes::from_static(b"rows") },
        WorkerEvent::HostReported(HostLoad { cpu_pressure: 1, memory_pressure: 2, memory_available_bytes: Some(300) }),
        WorkerEvent::DrainStarted { returned: vec![LEASE] },
        WorkerEvent::LookupWanted { lease: LEASE, offset: 300 },
        WorkerEvent::LeaderWanted,
        WorkerEvent::RunLost { lease: LEASE, source: SOURCE },
        WorkerEvent::Exchange(ExchangeEvent::PortOpened { address: ([10, 0, 0, 1], 300).into(), key: KEY }),
        WorkerEvent::Exchange(ExchangeEvent::RunWanted { lease: LEASE, request: 1, holder: hello.node_id, part: PART }),
        WorkerEvent::Exchange(ExchangeEvent::RunRead { request: 1, bytes: Some("run".into()) }),
        WorkerEvent::Exchange(ExchangeEvent::RunsHeld { jobs: vec![JobId(300)] }),
        probed(ProbeAnswer::Read(Some((input(), StorageProblem::OtherVersion)))),
        probed(ProbeAnswer::Mark(Ok((1, mount())))),
        probed(ProbeAnswer::Look(Ok(findings))),
        probed(ProbeAnswer::List([("f".into(), listing)].into())),
        WorkerEvent::StorageFailed { lease: LEASE, fault: StorageFault::Output(StorageProblem::Remounted) },
        WorkerEvent::FilesLost { lease: LEASE, positions: vec![4_096], reason: "gone".into() },
    ]
}

#[test]
fn job_specs_round_trip_through_the_wire_format() {
    for sent in specs() {
        let arrived = Wire::<WorkerCommand>::from_bytes(Wire::new(open_job(sent.clone())).into_bytes()).0;
        let Ok(WorkerCommand::OpenJob { spec, .. }) = arrived else { panic!("{sent:?} does not decode") };
        assert_eq!(*spec, sent);
    }
}

#[test]
fn messages_match_golden_bytes() {
    let mut written = format!("PROTOCOL_VERSION {PROTOCOL_VERSION}\n");
    add(&mut written, "WorkerCommand", &commands());
    add(&mut written, "WorkerEvent", &events());
    assert!(written == GOLDEN, "other bytes need another PROTOCOL_VERSION; golden.txt is then\n{written}");
}
