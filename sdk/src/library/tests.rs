//! Tests the driver of `quipu-api` on an embedded cluster.

use crate::{Cluster, Error, WorkbookRequest};
use quipu_api::driver::{self, EvalRunner, PassRunner, SYNCHRONOUS_FORMULAS_MAX, WorkbookRun};
use quipu_api::eval::Outcome;
use quipu_api::service::{Code, ServiceError};
use quipu_spec::access::Namespace;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::ids::JobId;
use quipu_spec::job::{JobKind, JobSpec, Scalar, TableInput};
use quipu_workbook::BookPass;
use serde_json::json;
use std::sync::Arc;

/// A workbook whose `rows` read the total that `reduce` computes.
fn shares(results: &[&str]) -> WorkbookRequest {
    WorkbookRequest {
        workbook: "input.paths = 'a.csv'\nset.share = 'x / total'\nreduce.total = 'sum(x)'".into(),
        files: [("a.csv".into(), "x\n1.0\n3.0\n".into())].into(),
        results: results.iter().map(ToString::to_string).collect(),
        ..WorkbookRequest::default()
    }
}

fn sums(count: usize) -> JobSpec {
    JobSpec::new(JobKind::Eval { formulas: vec!["1 + 2".into(); count] })
}

/// Records the calls of the driver.
struct Recorder {
    cluster: Cluster,
    calls: Vec<String>,
    /// The call that fails.
    failing: Option<&'static str>,
    needs_job: bool,
    is_interrupted: bool,
}

impl Recorder {
    async fn new() -> Self {
        let cluster = Cluster::embedded(1).await.unwrap();
        Self { cluster, calls: Vec::new(), failing: None, needs_job: false, is_interrupted: false }
    }

    fn record(&mut self, call: String) -> Result<(), Error> {
        let fails = self.failing == Some(call.as_str());
        self.calls.push(call);
        if fails { Err(Error::Results("injected".into())) } else { Ok(()) }
    }

    /// Returns the names of the results.
    async fn run_workbook(&mut self, request: WorkbookRequest) -> Result<Vec<String>, Error> {
        let (plan, tables) = request.plan(&FormulaLimits::default(), |_| {});
        let run = WorkbookRun::start(Arc::clone(self.cluster.parts()), Namespace::default(), &plan, tables).await?;
        Ok(run.run(&plan.passes, self).await?.into_iter().map(|(name, ())| name).collect())
    }

    async fn evaluate(&mut self, spec: JobSpec) -> Result<(), Error> {
        let service = Arc::clone(self.cluster.parts());
        driver::evaluate(&*service, spec, self).await
    }
}

impl PassRunner for Recorder {
    type Output = ();
    type Collected = ();
    type Error = Error;

    async fn totals(&self, _pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>), Error> {
        let output = self.cluster.run(spec).await?;
        Ok((output.job().id, output.text().into()))
    }

    async fn run(&mut self, pass: &BookPass, spec: JobSpec) -> Result<(), Error> {
        self.record(format!("run {}", pass.result))?;
        self.cluster.run(spec).await.map(drop)
    }

    async fn collect(&mut self, pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>, ()), Error> {
        self.record(format!("collect {}", pass.result))?;
        let (job, output) = self.totals(pass, spec).await?;
        Ok((job, output, ()))
    }

    async fn deliver(&mut self, pass: &BookPass, (): (), _table: TableInput) -> Result<(), Error> {
        self.record(format!("deliver {}", pass.result))
    }
}

impl EvalRunner for Recorder {
    type Output = ();
    type Error = Error;

    fn allows_synchronous(&self) -> bool {
        !self.needs_job
    }

    async fn interrupted(&self) -> Error {
        if !self.is_interrupted {
            std::future::pending::<()>().await;
        }
        Error::Results("interrupted".into())
    }

    fn accept(&mut self, _spec: &JobSpec, outcomes: Vec<Outcome>) -> Result<(), Error> {
        self.record(format!("accept {}", outcomes.len()))
    }

    async fn run_job(&mut self, _spec: JobSpec) -> Result<(), Error> {
        self.record("job".into())
    }
}

#[tokio::test]
async fn workbook_returns_only_the_requested_results() {
    let mut recorder = Recorder::new().await;
    assert_eq!(recorder.run_workbook(shares(&["rows"])).await.unwrap(), ["rows"]);
    assert_eq!(recorder.calls, ["collect reduce", "run rows"]);
}

#[tokio::test]
async fn pass_needed_as_both_result_and_input_runs_once() {
    let mut recorder = Recorder::new().await;
    assert_eq!(recorder.run_workbook(shares(&["rows", "reduce"])).await.unwrap(), ["reduce", "rows"]);
    assert_eq!(recorder.calls, ["collect reduce", "deliver reduce", "run rows"]);
}

#[tokio::test]
async fn failed_pass_stops_workbook() {
    let mut recorder = Recorder { failing: Some("collect reduce"), ..Recorder::new().await };
    let error = recorder.run_workbook(shares(&["rows"])).await.unwrap_err();
    assert_eq!(error.to_string(), "read results: injected");
    assert_eq!(recorder.calls, ["collect reduce"]);
}

#[tokio::test]
async fn small_batch_needs_no_job() {
    let mut recorder = Recorder::new().await;
    recorder.evaluate(sums(2)).await.unwrap();
    assert_eq!(recorder.calls, ["accept 2"]);
}

#[tokio::test]
async fn large_batch_runs_as_job() {
    let mut recorder = Recorder::new().await;
    recorder.evaluate(sums(SYNCHRONOUS_FORMULAS_MAX + 1)).await.unwrap();
    assert_eq!(recorder.calls, ["job"]);
}

#[tokio::test]
async fn single_formula_runs_as_a_job_if_the_runner_requires_it() {
    let mut recorder = Recorder { needs_job: true, ..Recorder::new().await };
    recorder.evaluate(sums(1)).await.unwrap();
    assert_eq!(recorder.calls, ["job"]);
}

#[tokio::test]
async fn interrupted_evaluation_submits_no_job() {
    let mut recorder = Recorder { is_interrupted: true, ..Recorder::new().await };
    assert_eq!(recorder.evaluate(sums(1)).await.unwrap_err().to_string(), "read results: interrupted");
    assert_eq!(recorder.calls, [""; 0]);
}

#[tokio::test]
async fn collecting_results_fails_when_memory_cannot_be_reserved() {
    let cluster = Cluster::embedded(1).await.unwrap();
    let job = cluster.submit(sums(1)).await.unwrap().id();
    let refusal = ServiceError::new(Code::RequestTooLarge, "no memory");
    let output = driver::collect_results(&**cluster.parts(), job, |_| Err(refusal.clone())).await;
    assert_eq!(output, Err(refusal));
}

// The next two tests spawn the library's futures, which therefore have to stay `Send`.

#[tokio::test]
async fn workbook_returns_each_result() {
    let cluster = Cluster::embedded(1).await.unwrap();
    let task = tokio::spawn(async move { cluster.run_workbook(shares(&["rows", "reduce"])).await });
    let results = task.await.unwrap().unwrap();
    assert_eq!(results["reduce"].reduction("total"), Some(json!(4.0)));
    let shares: Vec<_> = results["rows"].rows().map(|row| row.unwrap()["share"].clone()).collect();
    assert_eq!(shares, [json!(0.25), json!(0.75)]);
}

#[tokio::test]
async fn workbook_sorts_windowed_rows() {
    let workbook =
        "input.paths = 'a.csv'\nset.share = 'cumsum(x) / sum(x)'\noutput = { sort = ['share:desc'], limit = 1 }";
    let request = WorkbookRequest { workbook: workbook.into(), ..shares(&[]) };
    let results = Cluster::embedded(1).await.unwrap().run_workbook(request).await.unwrap();
    assert_eq!(results["rows"].text(), "{\"x\":3.0,\"share\":1.0}\n");
}

#[tokio::test]
async fn formulas_give_the_same_values_in_a_job_as_synchronously() {
    let cluster = Cluster::embedded(1).await.unwrap();
    for count in [1, SYNCHRONOUS_FORMULAS_MAX + 1] {
        let cluster = cluster.clone();
        let outcomes = tokio::spawn(async move { cluster.eval(vec![String::from("1 + 2"); count]).await });
        let values: Vec<_> = outcomes.await.unwrap().unwrap().into_iter().map(|one| one.into_result()).collect();
        assert_eq!(values, vec![Some(Ok(Scalar::Int(3))); count]);
    }
}

#[tokio::test]
async fn job_is_kept_as_long_as_its_handle() {
    let cluster = Cluster::embedded(1).await.unwrap();
    let until_forgotten = async |job| {
        let forgotten = async {
            while cluster.parts().job(job).await.is_ok() {
                cluster.run(sums(1)).await.unwrap();
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(120), forgotten).await.unwrap();
    };
    let unread = cluster.submit(sums(1)).await.unwrap();
    let read = cluster.submit(sums(1)).await.unwrap();
    let output = read.output().await.unwrap();
    let dropped = cluster.submit(sums(1)).await.unwrap();
    dropped.output().await.unwrap();
    let job = dropped.id();
    drop(dropped);
    until_forgotten(job).await;
    assert!(read.view().await.is_ok());
    assert_eq!(unread.output().await.unwrap().text(), output.text());
    cluster.stop().await;
}
