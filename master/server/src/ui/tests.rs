//! Renders pages from constructed views, and checks their HTML.

use super::{grid, job_parts, jobs, overview, schedules, stages, timeline};
use quipu_api::detail::{
    AttemptList, AttemptOutcome, AttemptView, ClusterView, JobDetail, PausedView, RunningJob, ShardMap, StorageView,
};
use quipu_api::service::{BreakerState, JobState, JobView, NodeState, NodeView, ShardCounts};
use quipu_api::stages::{ShardTimes, StageState, StageView, StagedProgress};
use quipu_spec::ids::{AttemptId, JobId, NodeId, Role, ShardId};
use quipu_spec::job::{JobSpec, ResultFormat};

const HOSTILE: &str = "<script>alert(1)</script>\"'&";

fn job(name: &str) -> JobView {
    JobView {
        id: JobId(7),
        kind: "sweep".into(),
        name: Some(name.into()),
        namespace: Default::default(),
        format: ResultFormat::Csv,
        state: JobState::Running,
        submitted_at_ms: 1_700_000_000_000,
        elapsed_ms: 5_000,
        rows_total: Some(1_000),
        rows_estimate: None,
        rows_done: 250,
        rows_failed: 1,
        row_errors: Vec::new(),
        shards: ShardCounts { leased: 2, done: 3, ..ShardCounts::default() },
        error: None,
        traceparent: None,
        labels: [(name.to_owned(), name.to_owned())].into(),
        priority: 0,
        paused: false,
        after: Vec::new(),
        not_before_ms: None,
        ended_at_ms: None,
        retries: 0,
        retry_of: None,
        schedule: None,
        owner: None,
        warnings: Vec::new(),
        estimates: Default::default(),
        progress: None,
    }
}

fn node(id: &str, role: Role, state: NodeState, note: Option<&str>) -> NodeView {
    NodeView {
        id: NodeId::try_from(id.to_owned()).unwrap(),
        role,
        state,
        since_ms: 1_700_000_000_000,
        slots: 4,
        leased: 5,
        zone: HOSTILE.into(),
        version: "1".into(),
        gossip: None,
        rows_per_s: 1e6,
        shards_done: 9,
        note: note.map(Into::into),
        leader: false,
        breaker: Default::default(),
        cpu_pressure: None,
        memory_pressure: None,
        memory_available_bytes: None,
    }
}

fn cluster() -> ClusterView {
    ClusterView {
        nodes: vec![
            node("master-1", Role::Master, NodeState::Up, None),
            node("worker-1", Role::Worker, NodeState::Up, None),
            node("worker-2", Role::Worker, NodeState::Draining, None),
            node("worker-3", Role::Worker, NodeState::Lost, None),
            node("worker-4", Role::Worker, NodeState::Left, None),
            node("worker-5", Role::Worker, NodeState::Known, Some(HOSTILE)),
            NodeView { breaker: BreakerState::Open, ..node("worker-6", Role::Worker, NodeState::Up, None) },
        ],
        nodes_total: 7,
        jobs: vec![RunningJob { view: job(HOSTILE), rows_per_s: 1234.0 }],
        jobs_running: 1,
        jobs_pending: 3,
        paused: PausedView { jobs: 2, ..PausedView::default() },
        storage: StorageView {
            disk_free_bytes: Some(100 << 20),
            disk_free_min_bytes: Some(256 << 20),
            jobs_held: 2,
            ..StorageView::default()
        },
        warnings: vec![format!("two masters: {HOSTILE}")],
        storage_faults: vec![quipu_api::detail::StorageFaultView {
            node_id: "worker-1".to_owned().try_into().expect("a node id"),
            path: HOSTILE.into(),
            problem: HOSTILE.into(),
        }],
    }
}

fn written(view: &ClusterView) -> String {
    overview::parts(view).into_iter().map(|(_, markup)| markup.into_string()).collect()
}

fn assert_harmless(html: &str) {
    assert!(html.contains("&lt;script&gt;alert(1)&lt;/script&gt;&quot;"), "{html}");
    assert!(!html.contains("<script") && !html.contains("style=") && !html.contains("onclick"), "{html}");
}

#[test]
fn list_pages_escape_user_input() {
    assert_harmless(&written(&cluster()));
    assert_harmless(&jobs::table(&[job(HOSTILE)]).into_string());
    let error = serde_json::json!({ "kind": "invalid", "code": "c", "message": HOSTILE });
    let schedule = serde_json::json!({ "id": 3, "paused": false, "runs": 1, "missed": 0, "failures_in_a_row": 2,
        "spec": { "cron": HOSTILE, "time_zone": HOSTILE, "job": { "name": HOSTILE, "kind": { "eval": { "formulas": ["1"] } } } },
        "last_end": { "job": 7, "state": "failed", "at_ms": 1, "error": error } });
    let html = schedules::table(&[serde_json::from_value(schedule).unwrap()], true).into_string();
    assert_harmless(&html);
    assert!(html.contains("2 consecutive failures") && html.contains("/jobs?schedule=3"), "{html}");
}

#[test]
fn job_page_escapes_user_input() {
    let scalar = serde_json::json!({ "string": HOSTILE });
    for kind in [
        serde_json::json!({ "eval": { "formulas": [HOSTILE, HOSTILE] } }),
        serde_json::json!({ "sweep": { "formula": HOSTILE, "name": HOSTILE, "axes": [{ "name": HOSTILE, "values": { "list": [scalar] } }] } }),
        serde_json::json!({ "sample": { "formula": HOSTILE, "name": HOSTILE, "rows": 1, "seed": 1,
            "draws": [{ "name": HOSTILE, "distribution": { "choice": [scalar] } }],
            "correlations": [{ "first": HOSTILE, "second": HOSTILE, "r": 0.5 }], "method": "latin" } }),
        serde_json::json!({ "map": { "formula": HOSTILE, "condition": HOSTILE, "name": HOSTILE,
            "schema": { "format": "csv", "delimiter": 44, "columns": [{ "name": HOSTILE, "variable": HOSTILE, "ty": "int" }] },
            "input": { "shared": { "path": HOSTILE } } } }),
    ] {
        let spec: JobSpec = serde_json::from_value(serde_json::json!({ "kind": kind, "bindings": [[HOSTILE, scalar]],
                "symbols": { "definitions": [HOSTILE] } }))
        .unwrap();
        let detail = JobDetail { spec, formulas: 2, form: None, warnings: vec![HOSTILE.into()] };
        assert_harmless(&job_parts::detail(&job(HOSTILE), &detail).into_string());
    }
    let attempt = AttemptView {
        attempt: AttemptId(1),
        shard: ShardId(1),
        node: NodeId::try_from("worker-1".to_owned()).unwrap(),
        first_row: 0,
        rows: 10,
        rows_done: 0,
        speculative: true,
        started_at_ms: 1_700_000_000_500,
        ended_at_ms: Some(1_700_000_001_000),
        outcome: AttemptOutcome::Failed,
        note: Some(HOSTILE.into()),
        stage: None,
    };
    let list = AttemptList { total: 1, attempts: vec![attempt], ..AttemptList::default() };
    assert_harmless(&timeline::timeline(&list, 1_700_000_000_000, 1_700_000_002_000).into_string());
}

#[test]
fn progress_bar_shows_the_progress_over_all_stages() {
    let progress = Some(StagedProgress { stage: "merge".into(), number: 2, stages: 3, permille: 600 });
    let html = overview::progress(&JobView { rows_done: 1_000, progress, ..job("a") }).into_string();
    assert!(html.contains("value=\"600\""), "{html}");
}

#[test]
fn stage_with_skewed_partitions_is_highlighted() {
    let scan = StageView {
        name: "window scan".into(),
        state: StageState::Finished,
        started_at_ms: Some(5),
        shard_times: Some(ShardTimes { min_ms: 0, median_ms: 0, p90_ms: 0, max_ms: 0 }),
        skew_percent: Some(90),
        ..StageView::default()
    };
    let html = stages::table(&[scan, StageView::default()]).into_string();
    assert!(html.contains("one partition has 90 % of its input"), "{html}");
    assert_eq!(html.matches("uneven").count(), 1);
}

#[test]
fn job_page_shows_the_settings_of_a_direct_write() {
    let spec = serde_json::json!({ "kind": { "sweep": { "formula": "x", "name": "r", "axes": [] } }, "format": "parquet",
        "sort": [{ "column": "r", "descending": true }], "sink": { "folder": "/out/" } });
    let detail =
        JobDetail { spec: serde_json::from_value(spec).unwrap(), formulas: 1, form: None, warnings: Vec::new() };
    let html = job_parts::detail(&JobView { format: ResultFormat::Ndjson, ..job("a") }, &detail).into_string();
    for expected in ["Parquet", "r:desc", "/out/"] {
        assert!(html.contains(expected), "{expected}: {html}");
    }
}

#[test]
fn node_states_have_text_labels() {
    let html = written(&cluster());
    for (class, word) in [
        ("node up", "up"),
        ("node draining", "draining"),
        ("node lost", "lost"),
        ("node left", "left"),
        ("node quarantined", "quarantined"),
    ] {
        assert!(html.contains(class) && html.contains(&format!("{word}</span>")), "{word}: {html}");
    }
    assert!(html.contains("2 of 5 workers up, 1 draining, lost: worker-3; running jobs: 1."), "{html}");
    assert!(html.contains("4 of 4 slots busy, 1 waiting"), "{html}");
    assert!(html.contains("2 waiting"), "jobs that wait: {html}");
    assert!(html.contains("2 paused"), "{html}");
    let listed = jobs::table(&[JobView { paused: true, ..job("a") }]).into_string();
    assert!(listed.contains("paused</span>"), "{listed}");
}

#[test]
fn overview_of_an_empty_cluster_suggests_next_steps() {
    let html = written(&ClusterView::default());
    assert!(!html.contains("-0"), "{html}");
    assert!(html.contains("No worker has joined yet") && html.contains("quipu worker --seed"), "{html}");
    assert!(html.contains("No jobs are running.") && html.contains("href=\"/try\""), "{html}");
}

#[test]
fn departed_nodes_beyond_the_limit_are_counted_but_not_listed() {
    let nodes: Vec<NodeView> =
        (0..40).map(|at| node(&format!("worker-{at}"), Role::Worker, NodeState::Lost, None)).collect();
    let html = written(&ClusterView { nodes, nodes_total: 100, ..ClusterView::default() });
    assert!(html.contains("88 more departed nodes are not shown."), "{html}");
}

#[test]
fn shard_grid_has_a_text_description() {
    let mut map = ShardMap::new(1_000, 1);
    map.count(0, 250, |cell| &mut cell.done);
    let html = grid::grid(&job("a"), &map).into_string();
    assert!(
        html.contains("aria-label=\"250 of 1000 rows done; 2 shards leased, 0 requeued, 0 extra attempts\""),
        "{html}"
    );
    let unknown = grid::grid(&job("a"), &ShardMap { rows: 9, ..ShardMap::default() }).into_string();
    assert!(unknown.contains("is not kept"), "{unknown}");
}
