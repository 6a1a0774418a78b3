//! Options that several commands share.

pub(crate) use crate::cmd::output_args::OutputArgs;

use crate::cmd::lookup::LookupArgs;
use crate::cmd::output_args::{DatasetArgs, LimitArgs};
use crate::cmd::parse::{Definitions, Formulas, Named, Reductions, Renames, VarsOnly};
use crate::cmd::{Context, parse};
use crate::failure::Failure;
use clap::{Args, ValueEnum};
use quipu_calc::column_list::split_headers;
use quipu_calc::formula::{FunctionLibrary, add_needed, defined_name};
use quipu_run::{JobOptions, QueryRun};
use quipu_spec::error::Code;
use quipu_spec::job::{Aggregate, Division, FunctionSet, OnError, QueueOptions, Scalar, SortKey, SymbolPolicy};
use quipu_spec::query::{Query, QueryFormula};
use std::time::Duration;

/// The variables and functions that a formula may name.
#[derive(Debug, Args)]
#[command(next_help_heading = "Formula")]
pub(crate) struct FormulaArgs {
    /// Set a variable to one value for all rows; repeatable
    ///
    /// The value is a literal: 3, -0.5, true, "text", (1, 2).
    #[arg(short = 'v', long = "var", value_name = "NAME=VALUE", value_parser = parse::binding)]
    vars: Vec<(String, Scalar)>,

    /// Allow only these variables, and these types where given
    ///
    /// A type is that of a column, or a list such as list(int).
    #[arg(long, value_name = "NAME[:TYPE],..", value_parser = parse::vars_only)]
    vars_only: Option<VarsOnly>,

    /// Allow only these functions
    #[arg(long, value_name = "SET", default_value = "all")]
    functions: FunctionsArg,

    /// What / gives for two ints: 7 / 2 is the int 3 or the float 3.5
    ///
    /// The default is int, with a warning.
    #[arg(long, value_name = "TYPE", value_parser = ["int", "float"])]
    division: Option<String>,

    /// Use the profile for formulas that end users write
    ///
    /// Assignments, semicolons, calls without parentheses, warnings about a formula and division by zero are errors,
    /// and / always gives a float.
    #[arg(long)]
    pub(crate) end_user: bool,

    /// Define a function for formulas to call, such as 'bmi(kg, m) = kg / (m * m)'; repeatable
    ///
    /// 'steps(int) -> int = "steps.wasm"' declares a function that a WebAssembly module exports.
    #[arg(long = "define", value_name = "DEFINITION", value_parser = parse::definition)]
    definitions: Vec<String>,

    /// Read function definitions from a file, one per line; repeatable
    ///
    /// An indented line continues the previous definition, and a line that starts with // is a comment. Precedence:
    /// --define, then the file, then the configuration (functions.define).
    #[arg(long, value_name = "FILE", value_parser = parse::definitions)]
    functions_from: Vec<Definitions>,
}

/// A job's name, and its order among other jobs.
#[derive(Debug, Args)]
#[command(next_help_heading = "Job")]
pub(crate) struct JobArgs {
    /// Stop the job after this time, such as 90s, 5m or 1h30m (exit code 124)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    deadline: Option<Duration>,

    /// Name the job for `quipu job list`
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,

    /// Add a label for selecting the job later; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels: Vec<(String, String)>,

    /// Priority from -100 to 100; higher runs first
    #[arg(
        long, value_name = "N", default_value = "0", allow_negative_numbers = true, value_parser = parse::priority
    )]
    priority: i8,

    /// Submit at most once per key: the same command returns the same job, and a different one is rejected
    ///
    /// By default each command generates its own key, so a lost connection cannot create a duplicate job. If a command
    /// creates several jobs, their keys get the suffixes -2, -3 and so on. With -o DIR/, the dataset remembers the key,
    /// and a repeated command adds nothing.
    #[arg(long, value_name = "KEY", value_parser = parse::idempotency_key)]
    pub(crate) idempotency_key: Option<String>,

    /// Cache the outputs of shards, and reuse those that earlier jobs have cached
    ///
    /// A shard is identified by its formulas, options and input rows, so after an append only the end of a table is
    /// recomputed. The directory is worker.cache_dir; without a cluster it defaults to ~/.cache/quipu.
    #[arg(long)]
    cache: bool,

    /// Fail with exit code 75 instead of waiting when the cluster's queue is full
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// [`FunctionSet`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum FunctionsArg {
    /// No functions
    None,
    /// All except text, formatting and hash functions: numbers, decimals, dates, conversions, if, try and lookup
    Math,
    /// All functions
    All,
}

impl FormulaArgs {
    pub(crate) fn bindings(&self) -> Result<Vec<(String, Scalar)>, Failure> {
        for (i, (name, _)) in self.vars.iter().enumerate() {
            if self.vars[..i].iter().any(|(earlier, _)| earlier == name) {
                return Err(
                    Failure::usage(format!("variable {name} is given twice with -v")).with_code(Code::BoundTwice)
                );
            }
        }
        Ok(self.vars.clone())
    }

    /// Returns the symbol policy for `formulas`, including the configured functions that they need.
    pub(crate) fn symbols<'f>(&self, context: &Context, formulas: impl Iterator<Item = &'f str>) -> SymbolPolicy {
        let mut symbols = self.own_symbols();
        add_needed(&mut symbols.definitions, &[&FunctionLibrary::read(&context.config().functions.define)], formulas);
        symbols
    }

    /// Returns the symbol policy from the command line alone, without the functions that the configuration defines.
    fn own_symbols(&self) -> SymbolPolicy {
        let is_given = |name: &str| self.definitions.iter().any(|definition| defined_name(definition) == name);
        let from_files = self.functions_from.iter().flat_map(|definitions| definitions.iter());
        let from_files = from_files.filter(|definition| !is_given(defined_name(definition)));
        SymbolPolicy {
            definitions: self.definitions.iter().chain(from_files).cloned().collect(),
            division: self.division.as_deref().map(|ty| if ty == "float" { Division::Float } else { Division::Int }),
            end_user: self.end_user,
            functions: match self.functions {
                FunctionsArg::None => FunctionSet::None,
                FunctionsArg::Math => FunctionSet::Math,
                FunctionsArg::All => FunctionSet::All,
            },
            ..SymbolPolicy::default()
        }
        .with_vars_only(self.vars_only.as_deref().map(Vec::from))
    }
}

impl JobArgs {
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.deadline.map(|d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
    }

    pub(crate) fn name(&self) -> Option<String> {
        self.name.clone()
    }

    /// Returns the job's queue options: labels, priority and caching.
    pub(crate) fn queue(&self) -> Result<QueueOptions, Failure> {
        Ok(QueueOptions {
            labels: parse::labels(&self.labels)?,
            priority: self.priority,
            cache: self.cache,
            ..QueueOptions::default()
        })
    }

    /// Returns whether formulas can be evaluated without submitting a job, which is so if no deadline, name, label,
    /// priority or idempotency key is given.
    pub(crate) fn needs_no_job(&self) -> bool {
        let Self { deadline, name, labels, priority, idempotency_key, cache: _, no_wait: _ } = self;
        (deadline.is_none() && name.is_none() && labels.is_empty() && *priority == 0) && idempotency_key.is_none()
    }

    pub(crate) fn options(&self) -> JobOptions {
        JobOptions { idempotency_key: self.idempotency_key.clone(), no_wait: self.no_wait }
    }

    /// Returns the idempotency key of the command's n-th job, counted from 1.
    pub(crate) fn key(&self, number: u64) -> String {
        self.options().key(number)
    }
}

/// The options that `map`, `sweep` and `sample` share: every job option except those that define the input rows.
#[derive(Debug, Args)]
pub(crate) struct RowJobArgs {
    #[command(flatten)]
    pub(crate) columns: ColumnArgs,

    #[command(flatten)]
    pub(crate) lookups: LookupArgs,
    #[command(flatten)]
    pub(crate) rows: RowArgs,
    #[command(flatten)]
    formula: FormulaArgs,
    #[command(flatten)]
    pub(crate) job: JobArgs,
}

impl RowJobArgs {
    /// Returns the query for these options and `formula`, without a source of rows.
    pub(crate) fn query(&self, formula: Option<&String>) -> Result<Query, Failure> {
        let variables = self.formula.bindings()?;
        let (set, lets) = self.columns.named(&self.rows.column)?;
        let SymbolPolicy { vars_only: _, lists: _, functions, definitions, division, end_user } =
            self.formula.own_symbols();
        Ok(Query {
            lookups: self.lookups.named()?,
            variables,
            formula: formula.cloned(),
            column: Some(self.rows.column.clone()),
            set,
            lets,
            select: self.columns.select.iter().flat_map(|list| split_headers(list)).collect(),
            by: self.rows.by().into_iter().map(QueryFormula::from).collect(),
            reduce: self.rows.reduce.iter().flat_map(|list| list.iter()).map(|(result, _)| result.clone()).collect(),
            having: self.rows.having.clone(),
            unique: parse::unique_keys(self.rows.unique.concat())?,
            order_by: sort_keys(&self.rows.order_by),
            sort: sort_keys(&self.rows.sort),
            drop: self.columns.drop.concat(),
            rename: parse::unique_renames(self.columns.rename.concat())?,
            define: definitions,
            functions,
            vars_only: self.formula.vars_only.as_deref().map(Vec::from),
            division,
            end_user,
            exact: self.rows.exact,
            on_error: self.rows.on_error(),
            name: self.job.name(),
            deadline_ms: self.job.deadline_ms(),
            queue: self.job.queue()?,
            ..Query::default()
        })
    }
}

/// The options of `map`, `sweep` or `sample` that describe its job.
pub(crate) trait QueryArgs {
    fn query(&self) -> Result<Query, Failure>;

    fn job(&self) -> &JobArgs;

    /// Returns whether to list the table's columns even if standard error is not a terminal.
    fn is_verbose(&self) -> bool {
        false
    }

    /// Builds the [`QueryRun`] that runs this job and writes its results.
    fn command(&self, limit: LimitArgs, output: OutputArgs, dataset: DatasetArgs) -> Result<QueryRun, Failure> {
        Ok(QueryRun {
            query: Query { limit: limit.limit, ..self.query()? },
            job: self.job().options(),
            output: output.0,
            dataset: dataset.0,
            is_verbose: self.is_verbose(),
            ..QueryRun::default()
        })
    }
}

/// Options that compute, select and rename columns.
#[derive(Debug, Args)]
#[command(next_help_heading = "Columns")]
pub(crate) struct ColumnArgs {
    /// Compute a named column instead of FORMULA; repeatable
    ///
    /// Formulas can refer to columns, variables and each other by name, in any order. Computed columns come last in the
    /// output, sorted by name. One with the name of an input column replaces it, and only its own formula reads the
    /// input. Common subexpressions are computed once.
    #[arg(long, value_name = "NAME=FORMULA", value_parser = parse::named_formula)]
    set: Vec<(String, String)>,

    /// Name an intermediate formula that is not written as a column; repeatable
    #[arg(long = "let", value_name = "NAME=FORMULA", value_parser = parse::named_formula)]
    lets: Vec<(String, String)>,

    /// Read formulas from a file instead of FORMULA; repeatable
    ///
    /// Each line is `NAME = FORMULA`, as for --set, or `let NAME = FORMULA`. An indented line continues the previous
    /// one, and a line that starts with // is a comment. A file named *.formula holds one unnamed formula.
    #[arg(short = 'f', long, value_name = "FILE", value_parser = parse::formula_file)]
    file: Vec<parse::FormulaFile>,

    /// Write only these columns, in this order
    ///
    /// Formulas and input columns that the selection does not need are skipped.
    #[arg(long, value_name = "NAME,..")]
    select: Vec<String>,

    /// Leave these columns out of the output; repeatable
    ///
    /// Formulas, conditions and sort keys can still read them.
    #[arg(long, value_name = "NAME,..", value_parser = parse::names)]
    drop: Vec<Formulas>,

    /// Rename a column of the output; repeatable
    ///
    /// Formulas and --select use the old name, and --partition-by the new one. Sort keys take either.
    #[arg(long, value_name = "OLD=NEW", value_parser = parse::renames)]
    rename: Vec<Renames>,
}

impl ColumnArgs {
    /// Returns the formulas of output columns and the intermediate formulas. `unnamed` is the column name for a formula
    /// that has no name.
    fn named(&self, unnamed: &str) -> Result<(Named, Named), Failure> {
        parse::named_formulas(self.set.clone(), self.lets.clone(), &self.file, unnamed)
    }

    /// Returns whether these options make the FORMULA argument optional. `has_none` is true if none of the positional
    /// arguments could be a formula.
    pub(crate) fn may_stand_alone(&self, has_none: bool) -> bool {
        !self.file.is_empty() || (has_none && !self.select.is_empty())
    }

    /// Returns the names of the `--set` columns.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.set.iter().map(|(name, _)| name)
    }
}

/// Options for the output of rows.
#[derive(Debug, Args)]
#[command(next_help_heading = "Rows")]
pub(crate) struct RowArgs {
    /// Name the computed column
    #[arg(long = "as", value_name = "NAME", default_value = "result", conflicts_with = "set")]
    pub(crate) column: String,

    /// Aggregate the rows with a list of reductions, such as sum,mean,median; repeatable
    ///
    /// count sum mean min max argmin argmax variance stddev any all
    /// median first last distinct product geomean top(K) bottom(K)
    /// histogram(LO,HI,BINS) histogram(auto,BINS) quantile(P) quantile(P,exact|estimate)
    /// skewness kurtosis shortfall(P) interval(P) interval(P,low|high)
    ///
    /// Each can take a formula and a name: sum(price * qty),share=mean(paid)
    /// histogram(X,LO,HI,BINS) quantile(X,P) quantile(X,P,lower|higher|nearest) top(K,X)
    /// With two formulas: mean(X,WEIGHT) cov(Y,X) corr(Y,X) slope(Y,X) intercept(Y,X)
    /// Formulas over them: sum(a) / count(*),avg=round(mean(a), 2)
    #[arg(long, value_name = "LIST", value_parser = parse::reductions, verbatim_doc_comment)]
    reduce: Vec<Reductions>,

    /// Group by a list of columns or formulas, such as region,y=year(date); repeatable
    ///
    /// The output has one row per group, sorted by key. Null keys form the last group.
    #[arg(long, alias = "group-by", value_name = "[NAME=]KEY,..", value_parser = parse::formulas, requires = "reduce")]
    by: Vec<Formulas>,

    /// Keep only groups for which this formula is true, such as 'sum(qty) > 50'
    ///
    /// It can read the keys, the results, and aggregates that are not in the output. It applies before --sort and --limit.
    #[arg(long, value_name = "CONDITION", requires = "by")]
    having: Option<String>,

    /// Remove duplicate rows, comparing these columns or formulas; with no keys or '*', compare the whole row
    ///
    /// It applies after --where, and keeps the first of the duplicates, as ordered by --order-by. Totals, window
    /// functions and reductions see the rows that remain.
    #[arg(long, value_name = "KEY,..", num_args = 0..=1, default_missing_value = "*", value_parser = parse::formulas)]
    unique: Vec<Formulas>,

    /// Sort rows or groups by columns or formulas, such as total:desc,region; repeatable
    ///
    /// A key need not be in the output. Nulls come last. Ties keep the order of their keys or rows. Rows that do not
    /// fit in memory are sorted in temporary files in worker.spill_dir, which is usually $TMPDIR.
    #[arg(long, value_name = "KEY[:desc],..", value_parser = parse::formulas)]
    sort: Vec<Formulas>,

    /// Order the rows for window functions and --unique; without --sort, also sort the output; repeatable
    ///
    /// Keys are columns or formulas. Nulls come last, and ties keep the order of the input.
    #[arg(long, value_name = "KEY[:desc],..", value_parser = parse::formulas)]
    order_by: Vec<Formulas>,

    /// Compute sum, mean, variance and stddev exactly, and round only the result
    ///
    /// This is slower, but avoids cancellation errors on ill-conditioned data. Quantiles are exact too, as they are
    /// by default in a sweep or sample, which can take up to four passes over the rows; and distinct fails instead of estimating.
    #[arg(long, requires = "reduce")]
    pub(crate) exact: bool,

    /// What to do when a row fails
    ///
    /// With null or skip the job succeeds (exit code 0) and the output is complete. Failed rows are reported on
    /// standard error.
    #[arg(long, value_name = "WHAT", default_value = "fail")]
    on_error: OnErrorArg,
}

/// [`OnError`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum OnErrorArg {
    /// Fail the job, and report the first failing row
    Fail,
    /// Use null as the row's value
    Null,
    /// Omit the row
    Skip,
}

fn sort_keys(lists: &[Formulas]) -> Vec<SortKey> {
    lists.iter().flat_map(|list| list.iter()).map(|key| SortKey::parse(key)).collect()
}

impl RowArgs {
    pub(crate) fn aggregates(&self) -> Vec<Aggregate> {
        self.reduce.iter().flat_map(|list| list.iter()).flat_map(|(_, entry)| entry.aggregates.clone()).collect()
    }

    pub(crate) fn by(&self) -> Vec<String> {
        self.by.iter().flat_map(|list| list.iter().cloned()).collect()
    }

    pub(crate) fn on_error(&self) -> OnError {
        match self.on_error {
            OnErrorArg::Fail => OnError::Fail,
            OnErrorArg::Null => OnError::Null,
            OnErrorArg::Skip => OnError::Skip,
        }
    }
}
