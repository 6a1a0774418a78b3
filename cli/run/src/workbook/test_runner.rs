//! `quipu run --test`: runs a workbook on the input rows of each of its tests, and compares the results with the
//! expected results.

use super::run::BookJobs;
use super::{OpenBook, print, require_valid};
use crate::failure::{Exit, Failure, sanitise};
use quipu_api::driver::{PassRunner, WorkbookRun};
use quipu_api::workbook::WorkbookTables;
use quipu_calc::calendar::timestamp_text;
use quipu_calc::formula::become_type;
use quipu_plan::fit_empty_workbook_columns;
use quipu_spec::access::Namespace;
use quipu_spec::error::Code;
use quipu_spec::ids::JobId;
use quipu_spec::job::{ColumnType, JobSpec, Scalar, TableInput};
use quipu_workbook::{BookPass, BookTest, Workbook};
use serde_json::Value;

pub(super) async fn run_all(open: &OpenBook, jobs: &mut BookJobs<'_>) -> Result<(), Failure> {
    require_valid(jobs.session, &open.plan(jobs.session, None))?;
    if open.book.tests.is_empty() {
        return Err(Failure::new(Exit::Data, "the workbook has no test").hint("add one as [test.NAME]"));
    }
    let mut failed = 0;
    for (name, test) in &open.book.tests {
        let problems = match run_one(open, test, jobs).await {
            Err(failure) if matches!(failure.exit, Exit::Evaluation | Exit::Data | Exit::Usage) => {
                vec![failure.message]
            }
            problems => problems?,
        };
        failed += usize::from(!problems.is_empty());
        print(&format_args!("{:<7} {}", if problems.is_empty() { "ok" } else { "FAILED" }, sanitise(name)))?;
        problems
            .iter()
            .flat_map(|text| text.lines())
            .try_for_each(|line| print(&format_args!("  {}", sanitise(line))))?;
    }
    print(&format_args!("{} passed, {failed} failed", open.book.tests.len() - failed))?;
    if failed == 0 { Ok(()) } else { Err(Failure::silent(Exit::Evaluation)) }
}

/// Runs one test. Returns a message for each difference from the expected results.
async fn run_one(open: &OpenBook, test: &BookTest, jobs: &mut BookJobs<'_>) -> Result<Vec<String>, Failure> {
    let (session, mut book) = (jobs.session, open.book.clone());
    for (name, value) in &test.variables {
        book.assign(name, value.clone()).map_err(|error| Failure::usage(error.to_string()))?;
    }
    if let Some(name) = test.lookups.keys().find(|name| !book.lookups.contains_key(*name)) {
        return Err(Failure::usage(format!("the workbook has no lookup {name}")));
    }
    let (mut tables, mut files) = (WorkbookTables::default(), Vec::new());
    for (name, table) in book.tables().into_iter().filter(|(name, _)| name.is_some() || !book.generates_rows()) {
        if let Some(text) = name.as_ref().map_or(Some(&test.input), |name| test.lookups.get(name)) {
            tables
                .add_inline(name.as_deref(), &table, text.clone())
                .map_err(|error| Failure::usage(error.to_string()))?;
            continue;
        }
        let file = open.open_table(session, &table, &[]).await?;
        tables.schemas.insert(name.as_deref(), file.schema.clone());
        tables.empty.insert(name.clone(), file.empty.clone());
        tables.lookups.insert(
            name.unwrap_or_default(),
            session.signals.interruptible(session.planner.provide_lookup(&file)).await?,
        );
        files.push(file);
    }
    fit_empty_workbook_columns(&book, &mut tables.schemas, &tables.empty, &session.formula_limits);
    let wanted: Vec<String> = test.expected.keys().cloned().collect();
    let plan = book.plan(&tables.schemas, &wanted, &session.formula_limits);
    let run = WorkbookRun::start(session.service.clone(), Namespace::default(), &plan, tables).await?;
    let results = run.run(&plan.passes, &mut ResultChecker { jobs, book: &book, test }).await?;
    Ok(results.into_iter().flat_map(|(_, problems)| problems).collect())
}

/// Compares a workbook's results with the expected results of one test.
struct ResultChecker<'a, 'session> {
    jobs: &'a mut BookJobs<'session>,
    book: &'a Workbook,
    test: &'a BookTest,
}

impl ResultChecker<'_, '_> {
    /// Compares a pass's `output` with the test's expected result. Returns one message for each difference, with the
    /// position of the expected result in the workbook.
    fn check(&self, pass: &BookPass, output: Vec<u8>) -> Vec<String> {
        let Some(expected) = self.test.expected.get(&pass.result) else { return Vec::new() };
        let rows = pass.rows_of(output).map_err(anyhow::Error::from);
        let found = rows.and_then(|rows| differences(&expected.text, &rows, self.test.tolerance));
        let found = found.unwrap_or_else(|error| vec![error.to_string()]);
        let located =
            |text: String| self.book.error(&expected.at, Code::BadWorkbook, format!("{}: {text}", pass.result));
        found.into_iter().map(|text| located(text).to_string()).collect()
    }
}

impl PassRunner for ResultChecker<'_, '_> {
    type Output = Vec<String>;
    type Collected = Vec<u8>;
    type Error = Failure;

    async fn totals(&self, _pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>), Failure> {
        self.jobs.totals(spec).await
    }

    async fn run(&mut self, pass: &BookPass, spec: JobSpec) -> Result<Vec<String>, Failure> {
        let (_, output) = self.jobs.collect(pass, spec).await?;
        Ok(self.check(pass, output))
    }

    async fn collect(&mut self, pass: &BookPass, spec: JobSpec) -> Result<(JobId, Vec<u8>, Vec<u8>), Failure> {
        let (job, output) = self.jobs.collect(pass, spec).await?;
        Ok((job, output.clone(), output))
    }

    async fn deliver(&mut self, pass: &BookPass, output: Vec<u8>, _table: TableInput) -> Result<Vec<String>, Failure> {
        Ok(self.check(pass, output))
    }
}

/// Compares the `expected` CSV with the `found` NDJSON rows, in the columns that the CSV has. Returns a message for
/// each cell that differs.
fn differences(expected: &str, found: &[u8], tolerance: f64) -> anyhow::Result<Vec<String>> {
    let found = quipu_calc::table::standard_json(found);
    let found: Vec<Value> = serde_json::Deserializer::from_slice(&found).into_iter().collect::<Result<_, _>>()?;
    let mut reader = csv::ReaderBuilder::new().trim(csv::Trim::All).from_reader(expected.trim().as_bytes());
    let names = reader.headers()?.clone();
    let expected: Vec<csv::StringRecord> = reader.records().collect::<Result<_, _>>()?;
    anyhow::ensure!(expected.len() == found.len(), "expected {} rows, found {}", expected.len(), found.len());
    let mut differences = Vec::new();
    for (row, (expected, found)) in (1..).zip(expected.iter().zip(&found)) {
        for (name, expected) in names.iter().zip(expected) {
            let found = found.get(name).ok_or_else(|| anyhow::anyhow!("there is no column {name}"))?;
            if !is_as_expected(expected, found, tolerance) {
                let expected = if expected.is_empty() { "null" } else { expected };
                differences.push(format!("row {row}, {name}: expected {expected}, found {found}"));
            }
        }
    }
    Ok(differences)
}

fn is_as_expected(expected: &str, found: &Value, tolerance: f64) -> bool {
    match (found, found.as_f64().zip(expected.parse::<f64>().ok().filter(|x| x.is_finite()))) {
        (Value::Null, _) => expected.is_empty(),
        (Value::String(text), _) => text == expected || is_same_moment(expected, text),
        (_, Some((x, expected))) if found.is_f64() => (x - expected).abs() <= tolerance * expected.abs(),
        _ => serde_json::from_str::<Value>(expected).is_ok_and(|expected| expected == *found),
    }
}

/// Returns whether `expected` parses as a timestamp whose canonical text is `found`.
fn is_same_moment(expected: &str, found: &str) -> bool {
    let mut moment = Scalar::String(expected.to_owned());
    become_type(&mut moment, ColumnType::Timestamp);
    matches!(moment, Scalar::Timestamp(moment) if timestamp_text(moment) == found)
}
