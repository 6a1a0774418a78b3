//! Job builders. Their arguments are strings in the syntax of the command line's options. A parse error is deferred until
//! `run`, so that calls can be chained.

use crate::library::cluster::{Cluster, Running};
use crate::library::error::Error;
use crate::library::output::Output;
use quipu_api::driver::bind_totals;
use quipu_calc::result_list::{ResultEntry, parse_results, set_results};
use quipu_spec::job::{
    Axis, Correlation, Division, Draw, FunctionSet, JobKind, JobSpec, OnError, RowFormat, SampleMethod, Scalar,
    SortKey, SymbolPolicy,
};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

/// A formula over the product of axes: `Sweep::new("x * x").over("x=0:10:1")`.
pub type Sweep = Job<Grid>;
/// A formula over random draws: `Sample::new("u * u", 1000).draw("u=uniform(0,1)").seed(7)`.
pub type Sample = Job<Draws>;

/// A builder of a job over many rows.
#[derive(Clone, Debug)]
#[must_use = "a job does nothing before it is run"]
pub struct Job<Rows> {
    formula: String,
    column: String,
    rows: Rows,
    bindings: Vec<(String, Scalar)>,
    symbols: SymbolPolicy,
    on_error: OnError,
    results: Vec<ResultEntry>,
    sort: Vec<SortKey>,
    by: Vec<String>,
    exact: bool,
    deadline: Option<Duration>,
    name: Option<String>,
    set: BTreeMap<String, String>,
    lets: BTreeMap<String, String>,
    select: Vec<String>,
    /// The first argument that could not be read.
    trouble: Option<(&'static str, String, String)>,
}

/// Rows of a [`Sweep`].
#[derive(Clone, Debug, Default)]
pub struct Grid {
    axes: Vec<Axis>,
}

/// Rows of a [`Sample`].
#[derive(Clone, Debug)]
pub struct Draws {
    rows: u64,
    seed: u64,
    draws: Vec<Draw>,
    correlations: Vec<Correlation>,
    method: SampleMethod,
}

/// Rows of a job.
pub trait Rows {
    #[doc(hidden)]
    fn kind(self, formula: String, name: String) -> JobKind;
}

impl Rows for Grid {
    fn kind(self, formula: String, name: String) -> JobKind {
        JobKind::Sweep { formula, name, axes: self.axes }
    }
}

impl Rows for Draws {
    fn kind(self, formula: String, name: String) -> JobKind {
        let Self { rows, seed, draws, correlations, method } = self;
        JobKind::Sample { formula, name, rows, seed, draws, correlations, method }
    }
}

impl Sweep {
    /// A grid without a formula: [`Job::set`] gives it columns.
    pub fn of_columns() -> Self {
        Self::new("")
    }

    /// A formula without axes; give at least one.
    pub fn new(formula: impl Into<String>) -> Self {
        Self::with(formula.into(), Grid::default())
    }

    /// Adds an axis, in the form of `--over`: `x=0:10:1`, `x=0.0:1.0/5`, `x=1,2,3`. The last one is the fastest.
    pub fn over(mut self, axis: impl AsRef<str>) -> Self {
        if let Some(axis) = self.read("axis", axis.as_ref(), quipu_calc::source::parse_axis) {
            self.rows.axes.push(axis);
        }
        self
    }
}

impl Sample {
    /// So many draws without a formula: [`Job::set`] gives them columns.
    pub fn of_columns(rows: u64) -> Self {
        Self::new("", rows)
    }

    /// A formula for `rows` draws; give at least one random variable.
    pub fn new(formula: impl Into<String>, rows: u64) -> Self {
        Self::with(
            formula.into(),
            Draws { rows, seed: 0, draws: Vec::new(), correlations: Vec::new(), method: SampleMethod::Random },
        )
    }

    /// Adds a random variable, in the form of `--draw`: `u=uniform(0,1)`.
    pub fn draw(mut self, draw: impl AsRef<str>) -> Self {
        if let Some(draw) = self.read("draw", draw.as_ref(), quipu_calc::source::parse_draw) {
            self.rows.draws.push(draw);
        }
        self
    }

    /// Lets two random variables depend on each other, in the form of `--correlate`: `x,y=0.7`.
    pub fn correlate(mut self, correlation: impl AsRef<str>) -> Self {
        let parse = quipu_calc::source::parse_correlation;
        if let Some(correlation) = self.read("correlation", correlation.as_ref(), parse) {
            self.rows.correlations.push(correlation);
        }
        self
    }

    /// How draws are spread; at random if not given.
    pub fn method(mut self, method: SampleMethod) -> Self {
        self.rows.method = method;
        self
    }

    /// The seed; 0 if not given.
    pub fn seed(mut self, seed: u64) -> Self {
        self.rows.seed = seed;
        self
    }
}

impl<R> Job<R> {
    fn with(formula: String, rows: R) -> Self {
        Self {
            formula,
            column: "result".into(),
            rows,
            bindings: Vec::new(),
            symbols: SymbolPolicy::default(),
            on_error: OnError::default(),
            results: Vec::new(),
            sort: Vec::new(),
            by: Vec::new(),
            exact: false,
            deadline: None,
            name: None,
            set: BTreeMap::new(),
            lets: BTreeMap::new(),
            select: Vec::new(),
            trouble: None,
        }
    }

    /// Parses an argument, or keeps its error.
    fn read<T, E: Display>(
        &mut self,
        what: &'static str,
        text: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        match parse(text) {
            Ok(value) => Some(value),
            Err(error) => {
                self.trouble.get_or_insert_with(|| (what, text.to_owned(), error.to_string()));
                None
            }
        }
    }

    /// Adds a column, computed by a formula that may read the inputs and other formulas by their names. All formulas are one
    /// program, whatever their order.
    pub fn set(mut self, name: impl Into<String>, formula: impl Into<String>) -> Self {
        self.set.insert(name.into(), formula.into());
        self
    }

    /// Adds a formula that others may read by its name, and that is no column.
    pub fn define_value(mut self, name: impl Into<String>, formula: impl Into<String>) -> Self {
        self.lets.insert(name.into(), formula.into());
        self
    }

    /// Adds a column to those of the output, which are then no others, in this order.
    pub fn select(mut self, name: impl Into<String>) -> Self {
        self.select.push(name.into());
        self
    }

    /// Adds reductions, in the form of `--reduce`: `sum,mean,quantile(0.5)`, `sum(price * qty) / count`.
    pub fn reduce(mut self, reductions: impl AsRef<str>) -> Self {
        let parsed = self.read("reductions", reductions.as_ref(), parse_results);
        self.results.extend(parsed.into_iter().flatten());
        self
    }

    /// Reduces by group: rows with equal values of this formula, such as a name, make a row of the result.
    pub fn by(mut self, key: impl Into<String>) -> Self {
        self.by.push(key.into());
        self
    }

    /// Sorts groups by a column, in the form of `--sort`: `total:desc`. Later calls break ties.
    pub fn sort(mut self, key: impl AsRef<str>) -> Self {
        self.sort.push(SortKey::parse(key.as_ref()));
        self
    }

    /// Sets what `/` gives for two ints; by default an int.
    pub fn division(mut self, division: Division) -> Self {
        self.symbols.division = Some(division);
        self
    }

    /// Makes `sum`, `mean`, `variance` and `stddev` the floats next to the true values, rounded once, and quantiles
    /// exact.
    pub fn exact(mut self) -> Self {
        self.exact = true;
        self
    }

    /// Gives a variable one value for all rows.
    pub fn var(mut self, name: impl Into<String>, value: Scalar) -> Self {
        self.bindings.push((name.into(), value));
        self
    }

    /// Names the computed column; `result` if not given.
    pub fn column(mut self, name: impl Into<String>) -> Self {
        self.column = name.into();
        self
    }

    /// Sets the effect of a failed row; by default the job fails with it.
    pub fn on_error(mut self, on_error: OnError) -> Self {
        self.on_error = on_error;
        self
    }

    /// Narrows the functions that the formula may call.
    pub fn functions(mut self, functions: FunctionSet) -> Self {
        self.symbols.functions = functions;
        self
    }

    /// Adds a function that the formula may call, as `bmi(kg, m) = kg / (m * m)`.
    pub fn define(mut self, definition: impl Into<String>) -> Self {
        self.symbols.definitions.push(definition.into());
        self
    }

    /// How long the job may take, counted from its submission.
    pub fn deadline(mut self, time: Duration) -> Self {
        self.deadline = Some(time);
        self
    }

    /// A name for people.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }
}

impl<R: Rows> Job<R> {
    /// The job as plain data; rows are rendered as one JSON object a line.
    pub fn spec(self) -> Result<JobSpec, Error> {
        if let Some((what, text, problem)) = self.trouble {
            return Err(Error::Argument { what, text, problem });
        }
        let mut spec = JobSpec {
            bindings: self.bindings,
            symbols: self.symbols,
            on_error: self.on_error,
            exact: self.exact,
            format: RowFormat::Ndjson,
            deadline_ms: self.deadline.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            name: self.name,
            set: self.set,
            lets: self.lets,
            select: self.select,
            by: self.by,
            sort: self.sort,
            ..JobSpec::new(self.rows.kind(self.formula, self.column))
        };
        set_results(&mut spec, &self.results);
        Ok(spec)
    }

    /// Submits the job without waiting for it. Totals in its formulas, as in `x / sum(x)`, are computed first.
    pub async fn submit(self, cluster: &Cluster) -> Result<Running, Error> {
        cluster.submit(bind_totals(&**cluster.service(), self.spec()?).await?).await
    }

    /// Runs the job to its end.
    pub async fn run(self, cluster: &Cluster) -> Result<Output, Error> {
        cluster.run(bind_totals(&**cluster.service(), self.spec()?).await?).await
    }
}

#[cfg(test)]
mod tests {
    use super::{Error, Sample, Sweep};
    use quipu_spec::job::{JobKind, OnError, Scalar};
    use std::time::Duration;

    #[test]
    fn builders_make_the_spec_that_they_were_told() {
        let spec = Sweep::new("a * x")
            .over("x=0:3:1")
            .over("y=1.5,2.5")
            .var("a", Scalar::Int(2))
            .column("z")
            .on_error(OnError::Skip)
            .reduce("sum")
            .reduce("mean,quantile(0.5)")
            .exact()
            .deadline(Duration::from_secs(2))
            .name("test")
            .spec()
            .unwrap();
        assert!(matches!(&spec.kind, JobKind::Sweep { axes, name, .. } if axes.len() == 2 && name == "z"));
        assert_eq!((spec.reductions.len(), spec.deadline_ms, spec.on_error), (3, Some(2000), OnError::Skip));
        assert!(spec.exact);
        let spec = Sample::new("u", 5).draw("u=uniform(0,1)").seed(9).spec().unwrap();
        assert!(!spec.exact);
        assert!(matches!(&spec.kind, JobKind::Sample { rows: 5, seed: 9, draws, .. } if draws.len() == 1));
    }

    #[test]
    fn columns_need_no_formula_of_the_job() {
        let spec = Sweep::of_columns().over("x=1,2").set("b", "a + 1").define_value("a", "x * 2").select("b").spec();
        let spec = spec.unwrap();
        assert_eq!(
            (spec.set["b"].as_str(), spec.lets["a"].as_str(), &spec.select[..]),
            ("a + 1", "x * 2", &["b".into()][..])
        );
        assert!(matches!(&spec.kind, JobKind::Sweep { formula, .. } if formula.is_empty()));
    }

    #[test]
    fn first_argument_that_cannot_be_read_is_named() {
        let error = Sweep::new("x").over("x").reduce("mode").spec().unwrap_err();
        assert!(matches!(&error, Error::Argument { what: "axis", text, .. } if text == "x"), "{error}");
        assert!(Sample::new("u", 5).draw("u=zipf(1)").spec().is_err());
        assert!(Sample::new("u", 5).draw("u=normal(0,1)").correlate("u=1").spec().is_err());
    }
}
